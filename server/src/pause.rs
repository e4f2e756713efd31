//! CLIENT PAUSE, and the pauses of a failover and of a shutdown: until when commands wait, and which.

use ringfort_core::command_table::{Command, Flags, Handler, NodeCommand, SessionCommand};

use crate::connection::{Connection, Wait};
use crate::role::Role;

/// From mild to strict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseMode {
    /// Commands that write, and those that may replicate.
    Write,
    All,
}

/// Whose pause it is: each ends only its own, so that CLIENT UNPAUSE lets no write slip in before the last save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseBy {
    Client,
    Failover,
    Shutdown,
    /// This node may have been replaced in its cluster while it stood still.
    Doubt,
    /// Slots are being handed over to another node.
    SlotMove,
    /// A replica puts other data in the place of its own. Commands wait that would be refused for that.
    Loading,
    /// A writable replica stores its clients' writes before it becomes a primary.
    Promotion,
}

#[derive(Debug, Default)]
pub struct Pause {
    /// Of each [`PauseBy`]: until which time of the monotonic clock, in milliseconds.
    by: [Option<(u64, PauseMode)>; 7],
    /// Whether there is any, which every command asks.
    is_active: bool,
    /// Connections that wait for its end.
    pub(crate) waiters: Vec<u32>,
}

impl Pause {
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Begins or prolongs a pause; of two by the same the longer and stricter holds.
    fn start(&mut self, by: PauseBy, until_ms: u64, mode: PauseMode, now_ms: u64) {
        let own = &mut self.by[by as usize];
        // One that is over may still be here: nobody has looked at the clock since.
        let (until, strictest) =
            own.filter(|(until, _)| now_ms < *until).unwrap_or((until_ms, mode));
        *own = Some((until.max(until_ms), strictest.max(mode)));
        self.is_active = true;
    }

    /// Whether writes are held back: then nothing else may write either, expiry and eviction included.
    pub fn holds_writes(&self) -> bool {
        self.is_active
    }

    /// Whether somebody goes by the stream's end while writes are held back: a failover or an operator, who compare offsets, or a
    /// shutdown, whose file says how much it has. Then not even what writes nothing may be appended.
    pub fn holds_stream(&self) -> bool {
        [PauseBy::Failover, PauseBy::Client, PauseBy::Shutdown].into_iter().any(|by| self.is_by(by))
    }

    pub fn is_by(&self, by: PauseBy) -> bool {
        self.by[by as usize].is_some()
    }

    /// Whether this command has to wait.
    pub fn holds<R: Role>(&self, role: &R, command: &Command, connection: &Connection<R>) -> bool {
        let (spec, now_ms) = (command.spec, role.server().now.mono_ms());
        let mut pauses = self.by;
        if matches!(spec.handler, Handler::Node(NodeCommand::Cluster)) {
            // Two nodes that give each other slots would each hold what the other one sends.
            pauses[PauseBy::SlotMove as usize] = None;
        }
        if connection.session.caller.is_primary || !connection.purpose.is_client() {
            return false;
        }
        let concerns = |test: &dyn Fn(&Command) -> bool| match spec.handler {
            Handler::Session(SessionCommand::Exec) => {
                let transaction = connection.session.transaction.as_ref();
                transaction.is_some_and(|it| it.queued.iter().any(|it| test(&it.get())))
            }
            _ => test(command),
        };
        let goes_on = |(until, _): &(u64, PauseMode)| now_ms < *until;
        let loading = pauses[PauseBy::Loading as usize].take();
        if loading.is_some_and(|pause| goes_on(&pause))
            && concerns(&|command| !command.spec.flags.has(Flags::LOADING))
        {
            return true;
        }
        let modes = pauses.into_iter().flatten().filter(goes_on).map(|(_, mode)| mode);
        match modes.max() {
            None => false,
            Some(PauseMode::Write) => concerns(&|command| role.may_write(command)),
            // Or nobody could end the pause.
            Some(PauseMode::All) => {
                !matches!(spec.handler, Handler::Node(NodeCommand::ClientUnpause))
            }
        }
    }
}

/// Holds commands back on this core until `until_ms` of the monotonic clock.
pub fn start<R: Role>(role: &mut R, by: PauseBy, until_ms: u64, mode: PauseMode) {
    let now_ms = ringfort_net::clock::monotonic_us() / 1000;
    role.server_mut().pause.start(by, until_ms, mode, now_ms);
    role.paused(true);
}

/// Ends one's own pause on this core.
pub fn end<R: Role>(role: &mut R, by: PauseBy) {
    role.server_mut().pause.by[by as usize] = None;
    ended(role);
}

pub(crate) fn end_if_due<R: Role>(role: &mut R) {
    let server = role.server_mut();
    let now_ms = server.now.mono_ms();
    let mut is_over = false;
    for pause in &mut server.pause.by {
        is_over |= pause.take_if(|(until, _)| now_ms >= *until).is_some();
    }
    if is_over {
        ended(role);
    }
}

/// Those who waited try again: if another pause goes on, it may hold others.
fn ended<R: Role>(role: &mut R) {
    let server = role.server_mut();
    server.pause.is_active = server.pause.by.iter().any(Option::is_some);
    for index in std::mem::take(&mut server.pause.waiters) {
        server.end_wait(index, Wait::Paused);
    }
    let is_active = server.pause.is_active;
    role.paused(is_active);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pause that was over, and had not been cleared away, made the next one as strict as itself: with writes paused
    /// INFO waited too.
    #[test]
    fn a_pause_has_nothing_of_one_that_is_over() {
        let mut pause = Pause::default();
        let own = |pause: &Pause| pause.by[PauseBy::Client as usize];
        pause.start(PauseBy::Client, 100, PauseMode::All, 0);
        pause.start(PauseBy::Client, 50, PauseMode::Write, 10);
        assert_eq!(own(&pause), Some((100, PauseMode::All)));
        pause.start(PauseBy::Client, 300, PauseMode::Write, 100);
        assert_eq!(own(&pause), Some((300, PauseMode::Write)));
    }
}
