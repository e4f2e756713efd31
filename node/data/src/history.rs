//! Which replication history the data belongs to, and how exactly. Replication advances it, and
//! persistence stores it with the data.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use ringfort_engine::{Restrictions, restriction};
use ringfort_replication::identity::{Identity, Replid};
use ringfort_replication::log::Log;
use ringfort_server::{lock, log};

use crate::worker::Worker;

pub struct History {
    pub log: Arc<Log>,
    identity: Mutex<Identity>,
    /// Whether this node is a replica.
    is_replica: AtomicBool,
    /// The data is a complete copy of a primary's dataset at some point: from a finished sync, from
    /// a file with a replication offset, or from this node's own time as a primary. False while the
    /// data is being replaced.
    pub is_whole: AtomicBool,
    /// A client has written to this node since it became a replica (`replica-read-only no`). Such
    /// writes are in neither the log nor the AOF. Only a promotion clears this.
    pub has_local_writes: AtomicBool,
    /// This replica has evicted keys since its last full sync; see
    /// [`super::replication::eviction`].
    pub has_evicted: AtomicBool,
    pub restrictions: Arc<Restrictions>,
}

impl History {
    pub fn new(replid: &str, engine: &ringfort_engine::Shared) -> History {
        let replid =
            Replid::parse(replid.as_bytes()).expect("a replication ID has 40 hexadecimal digits");
        History {
            log: Arc::clone(&engine.log),
            identity: Mutex::new(Identity::new(replid)),
            is_replica: AtomicBool::new(false),
            is_whole: AtomicBool::new(false),
            has_local_writes: AtomicBool::new(false),
            has_evicted: AtomicBool::new(false),
            restrictions: Arc::clone(&engine.restrictions),
        }
    }

    pub fn identity(&self) -> MutexGuard<'_, Identity> {
        lock(&self.identity)
    }

    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Relaxed)
    }

    pub fn set_replica(&self, is_replica: bool) {
        self.restrictions.set(restriction::REPLICA, is_replica);
        self.is_replica.store(is_replica, Relaxed);
        log::set_role(if is_replica { log::Role::Replica } else { log::Role::Primary });
    }

    /// Whether this replica has applied some writes of its primary without earlier ones. Such data is
    /// neither served nor saved.
    pub fn is_inconsistent(&self) -> bool {
        self.restrictions.has(restriction::INCONSISTENT)
    }

    pub fn set_inconsistent(&self, is_inconsistent: bool) {
        self.restrictions.set(restriction::INCONSISTENT, is_inconsistent);
    }

    /// Whether this replica has accepted client writes or evicted keys, so that its data differs
    /// from what its replication log describes.
    pub fn has_diverged(&self) -> bool {
        self.has_local_writes.load(Relaxed) || self.has_evicted.load(Relaxed)
    }

    /// Whether the data is exactly the result of the replication log, apart from a running load.
    pub fn data_matches_log(&self) -> bool {
        !self.is_inconsistent() && !self.has_diverged()
    }

    /// Starts the replication log, if it is not active.
    pub fn start_log(&self) {
        if !self.log.is_active() {
            // Earlier writes were not logged, so this is a new history and needs a new replid.
            self.identity().replace(ringfort_process::random::replid());
            self.log.start(self.log.end());
            let identity = self.identity();
            let replid2 = identity.replid2().map_or(Replid::NONE, |(replid2, _)| replid2);
            ringfort_server::notice!(
                "Replication backlog created, my new replication IDs are '{}' and '{replid2}'",
                identity.replid()
            );
        }
    }
}

/// Restarts the replication log at startup from the replication ID, offset and database stored
/// with the data, to allow partial resynchronization. A replica adopts the ID; a primary keeps
/// it as its secondary ID.
pub fn resume_replication_at(worker: &mut Worker, replid: Replid, offset: u64, database: u32) {
    let shared = Arc::clone(&worker.node().shared);
    // The cluster may have made this node a replica meanwhile.
    let follows = shared.history.is_replica();
    let mut identity = shared.history.identity();
    shared.history.log.start(offset);
    shared.history.is_whole.store(true, Relaxed);
    if follows {
        identity.replace(replid);
        worker.node_mut().stream_database = database as usize;
    } else {
        let own = identity.replid();
        identity.replace(replid);
        identity.shift(own, offset);
    }
}

/// Enables propagation of this worker's writes to the replication log if the node is a primary
/// with an active log, and disables it otherwise. All stripes must be locked, to exclude a role
/// change.
pub fn log_own_writes(worker: &mut Worker) {
    let is_logged = worker.node().shared.history.log.is_active();
    worker.keyspace_mut().propagated.enabled = is_logged && !worker.keyspace().settings.is_replica;
}
