//! Shares the node's [`history::History`] between threads. Replication advances it, and persistence
//! stores it with the data. Commands read copies of its flags, which [`History::update`] derives.

use std::ops::Deref;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8};
use std::sync::{Arc, Mutex, MutexGuard};

use ringfort_core::propagation::dialect::Dialect;
use ringfort_core::propagation::doubts::Doubts;
use ringfort_core::propagation::filter_defaults::FilterDefaults;
use ringfort_engine::Restrictions;
use ringfort_replication::history;
use ringfort_replication::identity::{Identity, Replid};
use ringfort_replication::log::Log;
use ringfort_server::holds::Cause;
use ringfort_server::{lock, log};

use crate::Context;

/// The node's role, its replication IDs, and whether its data matches the replication log.
/// [`history::Condition`] explains the flags.
pub struct History {
    /// The node's replication log.
    pub log: Arc<Log>,
    /// The node's holds, which include whether it is a replica and whether its data is
    /// inconsistent.
    pub restrictions: Arc<Restrictions>,
    machine: Mutex<history::History>,
    is_whole: AtomicBool,
    has_local_writes: AtomicBool,
    /// See [`History::take_new_local_write`].
    has_new_local_write: AtomicBool,
    has_evicted: AtomicBool,
    /// An index into [`Dialect::ALL`].
    dialect: AtomicU8,
}

/// Gives access to the replication IDs under the history's lock. A transition could otherwise
/// change them, and the caller would pair an offset of the log with the wrong ID.
pub struct IdentityGuard<'a>(MutexGuard<'a, history::History>);

impl IdentityGuard<'_> {
    /// Returns how the commands in the log are evaluated.
    pub fn log_dialect(&self) -> history::LogDialect {
        self.0.log_dialect()
    }
}

impl Deref for IdentityGuard<'_> {
    type Target = Identity;

    fn deref(&self) -> &Identity {
        self.0.identity()
    }
}

impl History {
    /// Creates the history of a node that is starting. Panics unless `replid` has 40 hexadecimal
    /// digits.
    pub fn new(replid: &str, engine: &ringfort_engine::EngineShared) -> History {
        let replid =
            Replid::parse(replid.as_bytes()).expect("a replication ID has 40 hexadecimal digits");
        History {
            log: Arc::clone(&engine.log),
            restrictions: Arc::clone(&engine.restrictions),
            machine: Mutex::new(history::History::new(replid, Arc::clone(&engine.log))),
            is_whole: AtomicBool::new(false),
            has_local_writes: AtomicBool::new(false),
            has_new_local_write: AtomicBool::new(false),
            has_evicted: AtomicBool::new(false),
            dialect: AtomicU8::new(Dialect::default() as u8),
        }
    }

    /// Runs `transition` under the lock, and then updates the copies of the flags.
    pub fn update<T>(&self, transition: impl FnOnce(&mut history::History) -> T) -> T {
        let mut machine = lock(&self.machine);
        let result = transition(&mut machine);
        self.publish(machine.condition());
        self.dialect.store(machine.log_dialect().dialect as u8, Relaxed);
        result
    }

    fn publish(&self, condition: history::Condition) {
        self.is_whole.store(condition.is_whole, Relaxed);
        self.has_local_writes.store(condition.has_local_writes, Relaxed);
        self.has_evicted.store(condition.has_evicted, Relaxed);
        self.restrictions.set(Cause::Inconsistent, condition.is_inconsistent);
        self.restrictions.set(Cause::Replica, condition.is_replica);
        log::set_role(if condition.is_replica { log::Role::Replica } else { log::Role::Primary });
    }

    /// Locks the history, and returns its replication IDs.
    pub fn identity(&self) -> IdentityGuard<'_> {
        IdentityGuard(lock(&self.machine))
    }

    /// Returns whether the node is a replica. A worker follows a change later, in [`adopt_role`].
    pub fn is_replica(&self) -> bool {
        self.restrictions.is_replica()
    }

    /// Returns whether the data is a complete copy of a primary's dataset at some point.
    pub fn is_whole(&self) -> bool {
        self.is_whole.load(Relaxed)
    }

    /// Returns whether this replica has applied some writes of its primary without earlier ones.
    pub fn is_inconsistent(&self) -> bool {
        self.restrictions.is_set(Cause::Inconsistent)
    }

    /// Returns whether this replica has evicted keys since its last full sync.
    pub fn has_evicted(&self) -> bool {
        self.has_evicted.load(Relaxed)
    }

    /// Returns whether a client has written to this replica.
    pub fn has_local_writes(&self) -> bool {
        self.has_local_writes.load(Relaxed)
    }

    /// Returns whether this replica has made changes that its log does not describe.
    pub fn has_diverged(&self) -> bool {
        self.has_local_writes() || self.has_evicted()
    }

    /// Whether the data is exactly the result of the replication log, apart from a running load.
    pub fn data_matches_log(&self) -> bool {
        !self.is_inconsistent() && !self.has_diverged()
    }

    /// Records a client's write to this replica. Only the first one takes the lock.
    #[cold]
    pub fn note_local_write(&self) {
        // Writing this flag in every command would make the workers contend for its cache line.
        if !self.has_new_local_write.load(Relaxed) {
            self.has_new_local_write.store(true, Relaxed);
        }
        if !self.has_local_writes() {
            self.update(|history| history.note_local_write());
        }
    }

    /// Returns whether a client has written to this replica since the last call.
    pub fn take_new_local_write(&self) -> bool {
        self.has_new_local_write.swap(false, Relaxed)
    }

    /// Records an eviction on this replica, and returns whether it is the first.
    pub fn note_eviction(&self) -> bool {
        !self.has_evicted() && self.update(|history| history.note_eviction())
    }

    /// Returns the dialect of the commands in the log, without taking the lock.
    pub fn dialect(&self) -> Dialect {
        Dialect::ALL[usize::from(self.dialect.load(Relaxed))]
    }

    /// Returns the parameters of the filters that commands in the log create implicitly. This takes
    /// the lock.
    pub fn filter_defaults(&self) -> FilterDefaults {
        self.identity().log_dialect().filter_defaults
    }

    /// Starts the replication log, if it is not active.
    pub fn start_log(&self) {
        if !self.log.is_active() {
            let replid = ringfort_process::random::replid();
            self.update(|history| history.start_log(replid));
            ringfort_server::notice!(
                "Created the backlog, with replication ID {replid} and previous ID {}",
                Replid::NONE
            );
        }
    }
}

/// Restarts the replication log at startup from the replication ID, offset and database stored
/// with the data, to allow partial resynchronization.
pub fn resume_replication_at(cx: &mut impl Context, replid: Replid, offset: u64, database: u32) {
    // The cluster may have made this node a replica meanwhile.
    let is_replica = cx.history().update(|history| {
        history.restore(replid, offset);
        history.condition().is_replica
    });
    if is_replica {
        cx.stream_mut().database = database as usize;
    }
}

/// Copies the node's role to this worker. All stripes must be locked, so that a write which has
/// started under the old role also ends under it.
pub fn adopt_role(cx: &mut impl Context) {
    cx.keyspace_mut().settings.is_replica = cx.history().is_replica();
    log_own_writes(cx);
}

/// Copies the stream's dialect to this worker, which is about to apply commands of that stream.
pub fn adopt_dialect(cx: &mut impl Context) {
    let shared = &cx.stream().shared;
    let is_file = shared.is_file.load(Relaxed);
    let doubts = if is_file { &shared.file_doubts } else { &shared.primary_doubts };
    let doubts = Doubts::from_bits_retain(doubts.load(Relaxed));
    cx.keyspace_mut().settings.dialect = cx.history().dialect();
    cx.keyspace_mut().settings.is_dialect_of_file = is_file;
    cx.keyspace_mut().settings.doubts = doubts;
    cx.keyspace_mut().settings.filter_defaults = cx.history().filter_defaults();
}

/// Sets the doubts about the primary's next commands.
pub fn set_primary_doubts(cx: &impl Context, doubts: Doubts) {
    cx.stream().shared.primary_doubts.store(doubts.bits(), Relaxed);
}

/// Sets the doubts about the AOF's next commands, and returns the previous ones.
pub fn replace_file_doubts(cx: &impl Context, doubts: Doubts) -> Doubts {
    Doubts::from_bits_retain(cx.stream().shared.file_doubts.swap(doubts.bits(), Relaxed))
}

/// Enables propagation of this worker's writes to the replication log if the node is a primary
/// with an active log, and disables it otherwise. All stripes must be locked, to exclude a role
/// change.
pub fn log_own_writes(cx: &mut impl Context) {
    let is_logged = cx.history().log.is_active();
    cx.keyspace_mut().propagated.enabled = is_logged && !cx.keyspace().settings.is_replica;
    // The form in which a new filter is propagated depends on these defaults.
    cx.keyspace_mut().settings.filter_defaults = cx.history().filter_defaults();
}
