//! Decides whether an action may happen now. A **hold** is a temporary ban on some actions, such as
//! that of CLIENT PAUSE on writes. Each hold has a [`Cause`], and one table says which [`Actions`]
//! each cause forbids. Code that is about to perform an action asks [`Causes::forbidding`].
//!
//! The holds of a worker ([`Holds`]) make an action wait. Those of the whole node, which the engine
//! keeps, make a command fail. A [`Throttle`] makes single writes wait, depending on their keys.

use ringfort_commands::table::{Flags, Handler, NodeCommand, SessionCommand, Spec};

use ringfort_core::signal::Signal;

bitflags::bitflags! {
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Actions: u32 {
        /// Any command of a client, except the CLIENT UNPAUSE that ends its pause.
        const COMMAND = 1;
        const PING = 1 << 1;
        /// A command on keys or functions.
        const READ = 1 << 2;
        /// A command that may change keys or functions, such as a script.
        const CHANGE = 1 << 3;
        /// A command with the `write` flag.
        const WRITE = 1 << 4;
        /// A command that is replicated, but uses no data.
        const PUBLISH = 1 << 5;
        /// A command without the `stale` flag.
        const FRESH_DATA = 1 << 6;
        /// A command without the `loading` flag.
        const LOADED_DATA = 1 << 7;
        /// A command with the `no_async_loading` flag.
        const FINAL_DATA = 1 << 8;
        /// A CLUSTER subcommand that counts or lists keys.
        const SLOT_READ = 1 << 9;
        /// A CLUSTER subcommand that delivers keys.
        const SLOT_TRANSFER = 1 << 10;
        /// A CLUSTER subcommand that assigns slots.
        const SLOT_CHANGE = 1 << 11;
        /// Refusing a command because of the node's state. If that state is about to change, the
        /// client is better off waiting.
        const REFUSAL = 1 << 12;
        /// Referring a client to the primary, which may still be a replica and send it back.
        const REDIRECT = 1 << 13;
        /// Expiry and eviction.
        const EXPIRY = 1 << 14;
        /// Appending a PING or another command of the node's own to the replication log. That would
        /// move the offset while a failover or an operator compares it, or after a shutdown has
        /// stored it.
        const APPEND = 1 << 15;
        /// Appending the request for acknowledgements with which a shutdown begins.
        const LAST_APPEND = 1 << 16;
        /// Deleting a slot's keys for a command.
        const SLOT_FLUSH = 1 << 17;
        /// Deleting a slot's keys in the background.
        const SLOT_CLEANUP = 1 << 18;
        /// Storing the keys of a slot that is being imported.
        const IMPORT = 1 << 19;
        /// Starting a command of the primary's stream.
        const STREAM = 1 << 20;
        /// Like `STREAM`, except on a link that is ending and only has to apply what has arrived.
        const STREAM_INTAKE = 1 << 21;
        /// Any write outside the primary's stream, even one admitted before the node was demoted.
        const LOCAL_WRITE = 1 << 22;
        /// A command that needs the keys of a script.
        const SCRIPT_KEYS = 1 << 23;
        /// Acknowledging a write that has already run.
        const ACKNOWLEDGEMENT = 1 << 24;
        /// Answering a sentinel's PING.
        const SENTINEL_PING = 1 << 25;
        /// Keeping the node's own work waiting for a script or transaction that has not written.
        const DELAY = 1 << 26;
        /// Promising the other members of a synchronous shard to store their writes.
        const PERSIST = 1 << 27;
        /// Waiting for a quorum to confirm a write.
        const COMMIT = 1 << 28;
        /// Telling clients that the node is a replica.
        const SHOW_REPLICA = 1 << 29;
        /// Admitting a new write from a replica's client.
        const REPLICA_CLIENT_WRITE = 1 << 30;

        /// The actions that every pause of clients forbids.
        const WRITES = Self::CHANGE.bits() | Self::EXPIRY.bits();
        const ALL_WRITES = Self::WRITES.bits() | Self::PUBLISH.bits() | Self::SLOT_TRANSFER.bits();
        const READS = Self::READ.bits() | Self::SLOT_READ.bits();
        /// The actions for which a client may have to wait.
        const OF_CLIENTS = Self::REDIRECT.bits() - 1;
    }
}

/// The effect of one cause.
#[derive(Clone, Copy)]
struct Rule {
    cause: Cause,
    forbidden: Actions,
    /// The `paused_reason` in INFO. Empty if INFO does not report the cause.
    paused_reason: &'static [&'static str],
}

macro_rules! causes {
    ($($(#[$doc:meta])* $cause:ident => [$($action:ident),*] $(as $reason:literal)?;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Cause { $($(#[$doc])* $cause),* }

        /// The rule of each cause, indexed by the cause.
        const TABLE: &[Rule] = &[$(Rule {
            cause: Cause::$cause,
            forbidden: Actions::empty()$(.union(Actions::$action))*,
            paused_reason: &[$($reason)?],
        }),*];
    };
}

causes! {
    // The holds of the node, in the order in which Redis chooses among their errors.
    /// The last snapshot could not be saved (`stop-writes-on-bgsave-error`).
    Unsaved => [WRITE, PING, PERSIST];
    /// The AOF cannot be written or synced.
    Unwritten => [WRITE, PING, PERSIST];
    /// Fewer replicas are up to date than `min-replicas-to-write` requires.
    FewReplicas => [WRITE];
    /// A synchronous primary could not commit a write.
    NoQuorum => [WRITE, COMMIT];
    /// The node is a read-only replica.
    ReadOnly => [WRITE, REPLICA_CLIENT_WRITE];
    /// A replica's data is not a state that its primary has had.
    Inconsistent => [FRESH_DATA];
    /// A primary has restarted with less data than a replica, which the sentinels are to promote.
    Outranked => [FRESH_DATA, PING];
    /// A replica has lost its link, and `replica-serve-stale-data` is off.
    Stale => [FRESH_DATA];
    Loading => [LOADED_DATA];
    /// New data is loaded beside the old, which is still served.
    AsyncLoading => [FINAL_DATA];
    /// The node was told to be a synchronous primary, and presents itself as one, but has yet to
    /// win its election.
    Unelected => [READS, WRITE, SLOT_TRANSFER, SLOT_CHANGE, SHOW_REPLICA];
    /// The node is a replica, so it must notice its clients' writes, and may redirect them.
    Replica => [];
    /// The node is a replica in a synchronous shard, whose data must match its log.
    Member => [LOCAL_WRITE];
    /// A suspended script that cannot restart may need the keys that have expired since it began.
    FrozenClock => [EXPIRY];
    /// A script has exceeded `busy-reply-threshold`.
    Busy => [SCRIPT_KEYS];
    /// A sentinel has been told that a script is busy, and may be replacing this node. A write that
    /// is acknowledged now could be lost.
    BusyForSentinels => [ACKNOWLEDGEMENT];
    /// The node pretends to have failed, so that the sentinels promote another member of its
    /// synchronous shard.
    LooksFailed => [SENTINEL_PING];

    // The holds of a worker.
    ClientPause => [ALL_WRITES, APPEND] as "client_pause";
    ClientPauseAll => [ALL_WRITES, APPEND, READS, COMMAND] as "client_pause";
    Failover => [ALL_WRITES, APPEND, LAST_APPEND, SLOT_FLUSH, SLOT_CLEANUP, REDIRECT, DELAY]
        as "failover_in_progress";
    /// The node is shutting down. Its final files must have every write, and end where the log
    /// does.
    Shutdown => [ALL_WRITES, APPEND, SLOT_CLEANUP, IMPORT, DELAY] as "shutdown_in_progress";
    /// The node was frozen, and its cluster may have replaced it meanwhile.
    Doubt => [ALL_WRITES] as "role_unconfirmed";
    /// A primary has restarted, and a replica with more data may yet reconnect. Hellos must pass.
    Restart => [WRITES] as "role_unconfirmed";
    /// The node has yet to run the input that arrived while it was frozen.
    Freeze => [ALL_WRITES] as "role_unconfirmed";
    /// Slots are being handed over. Transfers continue, or two nodes that migrate slots to each
    /// other would each wait for the other.
    SlotMove => [WRITES, PUBLISH, DELAY] as "slot_migration_in_progress";
    /// The target of a slot migration may accept writes now, so a synchronous primary's reads could
    /// be stale.
    SlotGrant => [WRITES, READ] as "slot_migration_in_progress";
    /// A replica replaces its data, which may be quick enough to spare clients a LOADING error.
    Replacing => [WRITES, LOADED_DATA, DELAY] as "loading";
    Promotion => [ALL_WRITES, DELAY] as "failover_in_progress";
    /// The cluster has promoted this replica, which would still redirect to the former primary.
    Takeover => [ALL_WRITES, READS, REFUSAL, DELAY] as "failover_in_progress";
    /// A transaction has released its locks to change the node's role or its cluster. Other
    /// clients' writes would land in the middle of it.
    Transaction => [ALL_WRITES];
    /// The node lacks a quorum, or has yet to win its election. That often takes only a moment, so
    /// clients wait instead of getting an error.
    AwaitingQuorum => [WRITES, REFUSAL] as "awaiting_quorum";
    AwaitingElection => [WRITES, READS, REFUSAL] as "awaiting_quorum";
    /// Deletions could not be committed, and would keep their slots from being read.
    Uncommitted => [EXPIRY];
    /// The data must match the end of the replication log, as at a snapshot point.
    FrozenDataset => [STREAM, STREAM_INTAKE];
    /// The AOF fails or lags, so the primary's writes would only accumulate in memory.
    AofBehind => [STREAM_INTAKE];
}

/// A consumer of writes that can fall behind. Unlike a hold, it has no start and end: each write asks
/// whether it would add to a full queue. Writes are checked in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Throttle {
    /// The target of a slot migration, for writes to those slots.
    Export,
    /// A replica or the AOF, for all writes.
    LogReader,
    /// A search index, for writes to its documents.
    Index,
    /// The tier's disk, for writes that need memory.
    Tier,
}

impl Throttle {
    pub const ALL: [Throttle; 4] =
        [Throttle::Export, Throttle::LogReader, Throttle::Index, Throttle::Tier];

    pub fn delays(self, actions: Actions) -> bool {
        let delayed = match self {
            // A replica exports nothing, and must not hold up its primary for a replica of its own.
            Throttle::Export | Throttle::LogReader => Actions::CHANGE,
            Throttle::Index | Throttle::Tier => Actions::CHANGE | Actions::STREAM,
        };
        delayed.intersects(actions)
    }
}

impl Actions {
    /// Returns the actions of a client's command. A script's flags can rule out that it `may_write`.
    pub fn of(spec: &Spec, may_write: bool) -> Actions {
        let is_cluster = matches!(spec.handler, Handler::Node(NodeCommand::Cluster));
        let mut actions = match (spec.uses_data(), may_write) {
            (true, true) => Actions::READ | Actions::CHANGE,
            (true, false) if is_cluster => Actions::SLOT_READ,
            (true, false) => Actions::READ,
            (false, true) if is_cluster => Actions::SLOT_TRANSFER,
            (false, true) => Actions::PUBLISH,
            (false, false) => Actions::empty(),
        };
        let is_unpause = matches!(spec.handler, Handler::Node(NodeCommand::ClientUnpause));
        actions.set(Actions::COMMAND, !is_unpause);
        actions.set(Actions::PING, matches!(spec.handler, Handler::Session(SessionCommand::Ping)));
        actions.set(Actions::WRITE, spec.flags.contains(Flags::WRITE));
        actions.set(Actions::FRESH_DATA, !spec.flags.contains(Flags::STALE));
        actions.set(Actions::LOADED_DATA, !spec.flags.contains(Flags::LOADING));
        actions.set(Actions::FINAL_DATA, spec.flags.contains(Flags::NO_ASYNC_LOADING));
        actions
    }
}

/// A set of causes, with one bit for each.
#[derive(Clone, Copy, Debug, Default)]
pub struct Causes(pub u64);

impl Causes {
    /// Returns the causes that forbid anything besides `actions`.
    pub const fn beyond(actions: Actions) -> Causes {
        let mut bits = 0;
        let mut index = 0;
        while index < TABLE.len() {
            bits |= (!actions.contains(TABLE[index].forbidden) as u64) << index;
            index += 1;
        }
        Causes(bits)
    }

    #[inline]
    pub fn of(cause: Cause) -> Causes {
        Causes(1 << cause as u32)
    }

    #[inline]
    pub fn has(self, cause: Cause) -> bool {
        self.0 & Causes::of(cause).0 != 0
    }

    pub fn set(&mut self, cause: Cause, is_active: bool) {
        let Causes(bit) = Causes::of(cause);
        self.0 = if is_active { self.0 | bit } else { self.0 & !bit };
    }

    /// Returns the first of the causes that forbids one of `actions`.
    #[inline]
    pub fn forbidding(self, actions: Actions) -> Option<Cause> {
        let mut rest = self.0;
        while rest != 0 {
            let Rule { cause, forbidden, .. } = TABLE[rest.trailing_zeros() as usize];
            if forbidden.intersects(actions) {
                return Some(cause);
            }
            rest &= rest - 1;
        }
        None
    }

    #[inline]
    pub fn forbid(self, actions: Actions) -> bool {
        self.forbidding(actions).is_some()
    }
}

/// The holds of one worker. With a single pause flag, CLIENT UNPAUSE could let a write through
/// before a shutdown's final save. So each cause has its own hold, which only that cause ends.
#[derive(Debug, Default)]
pub struct Holds {
    active: Vec<Hold>,
    causes: Causes,
    /// The actions that clients must wait for. Cached, because every command checks it.
    paused: Actions,
    /// Makes the paused connections repeat their commands.
    pub(crate) changed: Signal,
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    cause: Cause,
    /// When the hold ends, in monotonic milliseconds.
    end_ms: u64,
}

impl Holds {
    #[inline]
    pub fn causes(&self) -> Causes {
        self.causes
    }

    #[inline]
    pub fn paused(&self) -> Actions {
        self.paused
    }

    /// Starts a hold, or extends the one with the same cause.
    ///
    /// Several tasks can have a `Transaction` or `FrozenDataset` hold at once, and the first to
    /// finish must not end the others' holds, so each gets its own. As in Redis, two CLIENT PAUSEs
    /// become one, with the stricter mode and the later end.
    pub(crate) fn start(&mut self, cause: Cause, until_ms: u64) {
        let extends = |active: Cause| match cause {
            Cause::Transaction | Cause::FrozenDataset => false,
            Cause::ClientPause | Cause::ClientPauseAll => {
                matches!(active, Cause::ClientPause | Cause::ClientPauseAll)
            }
            _ => active == cause,
        };
        match self.active.iter_mut().find(|hold| extends(hold.cause)) {
            Some(hold) => {
                hold.cause = cause.max(hold.cause);
                hold.end_ms = until_ms.max(hold.end_ms);
            }
            None => self.active.push(Hold { cause, end_ms: until_ms }),
        }
        self.summarize();
    }

    /// Ends the first hold that `is_over` accepts by its cause and end. Returns whether there was one.
    pub(crate) fn end(&mut self, is_over: impl Fn(Cause, u64) -> bool) -> bool {
        let found = self.active.iter().position(|hold| is_over(hold.cause, hold.end_ms));
        let Some(index) = found else { return false };
        self.active.remove(index);
        self.summarize();
        true
    }

    fn summarize(&mut self) {
        self.causes = Causes::default();
        self.paused = Actions::empty();
        for &Hold { cause, .. } in &self.active {
            self.causes.set(cause, true);
            self.paused |= TABLE[cause as usize].forbidden & Actions::OF_CLIENTS;
        }
    }

    /// Describes the strictest pause for INFO: whether it includes reads, its remaining milliseconds
    /// and its reason. Among equally strict ones, it is the one that ends last.
    pub(crate) fn strictest(&self, now_ms: u64) -> Option<(bool, u64, &'static str)> {
        let pauses = self.active.iter().filter(|hold| now_ms < hold.end_ms);
        let described = pauses.filter_map(|&Hold { cause, end_ms }| {
            let Rule { forbidden, paused_reason, .. } = TABLE[cause as usize];
            Some((forbidden.contains(Actions::READ), end_ms - now_ms, *paused_reason.first()?))
        });
        described.max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_cause_in_the_table_is_reported() {
        let mut causes = Causes::default();
        causes.set(Cause::Loading, true);
        causes.set(Cause::ReadOnly, true);
        let write = Actions::WRITE | Actions::LOADED_DATA;
        assert_eq!(causes.forbidding(write), Some(Cause::ReadOnly));
        causes.set(Cause::ReadOnly, false);
        assert_eq!(causes.forbidding(write), Some(Cause::Loading));
        assert_eq!(causes.forbidding(Actions::PING), None);
    }

    #[test]
    fn only_counted_holds_must_end_as_often_as_they_began() {
        let mut holds = Holds::default();
        for cause in [Cause::Doubt, Cause::Doubt, Cause::FrozenDataset, Cause::FrozenDataset] {
            holds.start(cause, u64::MAX);
        }
        assert!(holds.end(|cause, _| cause == Cause::Doubt));
        assert!(holds.end(|cause, _| cause == Cause::FrozenDataset));
        assert!(holds.paused().is_empty());
        assert!(holds.causes().forbid(Actions::STREAM));
    }

    #[test]
    fn strictest_pause_is_reported_until_it_ends() {
        let mut holds = Holds::default();
        holds.start(Cause::ClientPauseAll, 50);
        holds.start(Cause::ClientPause, 100);
        holds.start(Cause::Shutdown, 200);
        holds.start(Cause::Failover, 300);
        assert_eq!(holds.strictest(40), Some((true, 60, "client_pause")));
        assert_eq!(holds.strictest(100), Some((false, 200, "failover_in_progress")));
        assert_eq!(holds.strictest(300), None);
    }

    /// A task that is about to write checks only `CHANGE`, so every pause must forbid that action.
    #[test]
    fn every_pause_forbids_changes() {
        for Rule { cause, forbidden, .. } in &TABLE[Cause::ClientPause as usize..] {
            let pauses = forbidden.intersects(Actions::OF_CLIENTS);
            assert_eq!(forbidden.contains(Actions::CHANGE), pauses, "{cause:?}");
        }
    }
}
