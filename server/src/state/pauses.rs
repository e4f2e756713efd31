//! Pauses of clients, by CLIENT PAUSE, a failover, a shutdown and others: which commands wait, and
//! until when.

use ringfort_commands::table::{Command, Flags, Handler, NodeCommand};

use crate::connection::id::ConnectionId;
use crate::connection::peer_handler::Peers;
use crate::connection::state::Connection;

/// Which commands a pause delays, ordered from least to most strict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseMode {
    /// The pause delays only commands that write or may be propagated.
    Write,
    All,
}

/// The cause of a pause of client commands, such as CLIENT PAUSE, a failover or a shutdown. Each
/// cause ends only its own pause, so that CLIENT UNPAUSE cannot let a write through before the
/// final save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseBy {
    Client,
    Failover,
    Shutdown,
    /// Writes are paused because this node was frozen and may have been replaced in its cluster
    /// meanwhile.
    Doubt,
    /// Writes are paused until the node has run the other input that arrived while it was frozen.
    Freeze,
    /// Writes are paused because slots are being handed over to another node. A synchronous
    /// primary also pauses reads of the dataset during the last step.
    SlotMove,
    /// Clients are paused while a replica replaces its data. Their commands would otherwise get
    /// LOADING errors.
    Loading,
    /// Writes are paused while a replica is promoted to primary, including while a writable replica
    /// stores its clients' earlier writes in its AOF.
    Promotion,
    /// Commands on the dataset wait briefly for an election or a quorum of synchronous replicas,
    /// before they get errors.
    Quorum,
    /// Commands on the dataset wait while a replica that its cluster has promoted changes its role.
    /// They would otherwise be redirected to the former primary.
    Takeover,
}

impl PauseBy {
    const ALL: [PauseBy; 10] = [
        PauseBy::Client,
        PauseBy::Failover,
        PauseBy::Shutdown,
        PauseBy::Doubt,
        PauseBy::Freeze,
        PauseBy::SlotMove,
        PauseBy::Loading,
        PauseBy::Promotion,
        PauseBy::Quorum,
        PauseBy::Takeover,
    ];

    /// Returns the `paused_reason` of INFO, which is Valkey's word where it has one.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            PauseBy::Client => "client_pause",
            PauseBy::Failover | PauseBy::Promotion | PauseBy::Takeover => "failover_in_progress",
            PauseBy::Shutdown => "shutdown_in_progress",
            PauseBy::Doubt | PauseBy::Freeze => "role_unconfirmed",
            PauseBy::SlotMove => "slot_migration_in_progress",
            PauseBy::Loading => "loading",
            PauseBy::Quorum => "awaiting_quorum",
        }
    }
}

#[derive(Debug, Default)]
pub struct Pause {
    /// For each [`PauseBy`], the end of its pause in monotonic milliseconds, and its mode.
    by: [Option<(u64, PauseMode)>; PauseBy::ALL.len()],
    /// Whether client commands are paused for any cause. Cached, because every command checks it.
    is_active: bool,
    /// The connections that wait for a pause to end.
    waiters: Vec<ConnectionId>,
}

impl Pause {
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Starts or extends a pause of client commands. Of two pauses with the same cause, the later
    /// end and the stricter mode apply.
    pub(crate) fn start(&mut self, by: PauseBy, until_ms: u64, mode: PauseMode, now_ms: u64) {
        let own = &mut self.by[by as usize];
        // Ignore an expired pause that has not been cleared yet.
        let (until, strictest) =
            own.filter(|(until, _)| now_ms < *until).unwrap_or((until_ms, mode));
        *own = Some((until.max(until_ms), strictest.max(mode)));
        self.is_active = true;
    }

    pub(crate) fn add_waiter(&mut self, index: ConnectionId) {
        self.waiters.push(index);
    }

    pub(crate) fn take_waiters(&mut self) -> Vec<ConnectionId> {
        std::mem::take(&mut self.waiters)
    }

    /// Ends the pauses for which `is_over` returns true, given their cause's index and their end.
    /// Returns the waiting connections, or `None` if nothing has changed.
    fn end_where(&mut self, is_over: impl Fn(usize, u64) -> bool) -> Option<Vec<ConnectionId>> {
        let mut has_changed = false;
        for (by, pause) in self.by.iter_mut().enumerate() {
            has_changed |= pause.take_if(|(until_ms, _)| is_over(by, *until_ms)).is_some();
        }
        self.is_active = self.by.iter().any(Option::is_some);
        has_changed.then(|| self.take_waiters())
    }

    /// Ends the pause with this cause. Returns the waiting connections, if there was one.
    ///
    /// After a failover, they keep waiting for the end of CLIENT PAUSE. A retry would fail with
    /// READONLY, which a sentinel prevents by pausing the clients until it disconnects them.
    pub(crate) fn end(&mut self, by: PauseBy) -> Option<Vec<ConnectionId>> {
        let waiters = self.end_where(|cause, _| cause == by as usize)?;
        if by == PauseBy::Failover && self.is_by(PauseBy::Client) {
            self.waiters = waiters;
            return Some(Vec::new());
        }
        Some(waiters)
    }

    /// Ends the pauses whose time is up. Returns the waiting connections, if there were any such.
    pub(crate) fn end_due(&mut self, now_ms: u64) -> Option<Vec<ConnectionId>> {
        self.end_where(|_, until_ms| now_ms >= until_ms)
    }

    /// Returns whether writes are paused, which they are during any pause. Callers also stop expiry
    /// and eviction then.
    pub fn holds_writes(&self) -> bool {
        self.is_active
    }

    /// Returns whether a failover, CLIENT PAUSE or a shutdown is pausing clients. The replication
    /// offset must then not advance, so that not even a PING may be appended: a failover and an
    /// operator compare offsets, and a shutdown stores the offset in its file.
    pub fn holds_stream(&self) -> bool {
        [PauseBy::Failover, PauseBy::Client, PauseBy::Shutdown].into_iter().any(|by| self.is_by(by))
    }

    pub fn is_by(&self, by: PauseBy) -> bool {
        self.by[by as usize].is_some()
    }

    /// Returns the mode, the remaining milliseconds and the cause of the strictest pause. Among
    /// equally strict ones, it is the one that ends last.
    pub(crate) fn strictest(&self, now_ms: u64) -> Option<(PauseMode, u64, PauseBy)> {
        let active = PauseBy::ALL.into_iter().filter_map(|by| {
            let (until_ms, mode) = self.by[by as usize]?;
            (now_ms < until_ms).then(|| (mode, until_ms - now_ms, by))
        });
        active.max_by_key(|(mode, left_ms, _)| (*mode, *left_ms))
    }

    /// Returns whether a pause, such as CLIENT PAUSE, delays this command of this connection. EXEC
    /// is judged by its queued commands. The primary and replicas are never delayed.
    /// `may_write` tells which commands a pause of writes delays.
    pub(crate) fn holds<R: Peers>(
        &self,
        command: &Command,
        connection: &Connection<R>,
        now_ms: u64,
        may_write: &dyn Fn(&Command) -> bool,
    ) -> bool {
        if connection.session().caller.is_primary || !connection.kind().is_client() {
            return false;
        }
        let handler = command.spec.handler;
        let concerns =
            |test: &dyn Fn(&Command) -> bool| connection.session().runs_any(command, test);
        PauseBy::ALL.into_iter().any(|by| {
            let active = self.by[by as usize].filter(|(until_ms, _)| now_ms < *until_ms);
            let Some((_, mode)) = active else { return false };
            match (by, mode) {
                // Otherwise two nodes that migrate slots to each other would each delay the other's
                // commands.
                (PauseBy::SlotMove, _)
                    if matches!(handler, Handler::Node(NodeCommand::Cluster)) =>
                {
                    false
                }
                (PauseBy::Loading, _) => concerns(&|it| !it.spec.flags.contains(Flags::LOADING)),
                (PauseBy::Quorum, PauseMode::Write) => {
                    concerns(&|it| it.spec.uses_data() && may_write(it))
                }
                (PauseBy::Quorum, PauseMode::All) => concerns(&|it| it.spec.uses_data()),
                (PauseBy::SlotMove | PauseBy::Takeover, PauseMode::All) => {
                    concerns(&|it| it.spec.uses_data() || may_write(it))
                }
                (_, PauseMode::Write) => concerns(may_write),
                // CLIENT UNPAUSE must run, or the pause could not be ended.
                (_, PauseMode::All) => {
                    !matches!(handler, Handler::Node(NodeCommand::ClientUnpause))
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strictest_pause_is_reported_until_it_ends() {
        let mut pause = Pause::default();
        pause.start(PauseBy::Client, 100, PauseMode::All, 0);
        pause.start(PauseBy::Shutdown, 200, PauseMode::Write, 0);
        pause.start(PauseBy::Failover, 300, PauseMode::Write, 0);
        assert_eq!(pause.strictest(40), Some((PauseMode::All, 60, PauseBy::Client)));
        assert_eq!(pause.strictest(100), Some((PauseMode::Write, 200, PauseBy::Failover)));
        assert_eq!(pause.strictest(300), None);
    }

    /// Regression: a new pause must not inherit the mode of an expired pause that has not been
    /// cleared yet.
    #[test]
    fn new_pause_does_not_inherit_from_an_expired_one() {
        let mut pause = Pause::default();
        let own = |pause: &Pause| pause.by[PauseBy::Client as usize];
        pause.start(PauseBy::Client, 100, PauseMode::All, 0);
        pause.start(PauseBy::Client, 50, PauseMode::Write, 10);
        assert_eq!(own(&pause), Some((100, PauseMode::All)));
        pause.start(PauseBy::Client, 300, PauseMode::Write, 100);
        assert_eq!(own(&pause), Some((300, PauseMode::Write)));
    }
}
