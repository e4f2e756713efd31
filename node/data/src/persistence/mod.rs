//! Snapshots, the AOF and loading.
//!
//! | module | purpose |
//! | --- | --- |
//! | `snapshot` | takes a snapshot, for a file or for replicas |
//! | `append_only` | the AOF |
//! | `schedule` | who gets the next snapshot |
//! | `load`, `loading` | loads an RDB into the databases, and reports the progress |
//! | `stored` | selects the files to load at startup |
//! | `file_sink`, `file_source`, `rdb_source` | file I/O that does not block a worker |
//! | `pace` | artificial delays |
//!
//! Replication and slot migration are built on this. The few calls in the other direction are in
//! [`Dependents`].

pub mod append_only;
mod dependents;
mod error;
pub mod file_sink;
pub mod file_source;
pub mod load;
mod loading;
pub mod pace;
mod rdb_source;
mod schedule;
pub mod snapshot;
pub mod stored;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use append_only::{AofProgress, AppendOnly};
pub use dependents::{CommandReplay, Dependents, ReplayError, ReplicaAddress};
pub use error::PersistenceError;
use load::{LoadTarget, Loader};
pub use loading::Loading;
use ringfort_engine::{Restrictions, restriction};
use snapshot::{SnapshotState, WorkerSnapshot};

/// The persistence state that all workers share.
pub struct Persistence {
    pub append_only: AppendOnly,
    pub snapshot: Mutex<SnapshotState>,
    pub loading: Loading,
    restrictions: Arc<Restrictions>,
}

impl Persistence {
    /// Returns the state of a node that has yet to load its files, and refuses commands until then.
    pub fn new(restrictions: &Arc<Restrictions>, now_s: i64) -> Persistence {
        let loading = Loading::default();
        loading.begin(Loading::REFUSING, 0, now_s);
        restrictions.set(restriction::LOADING, true);
        Persistence {
            append_only: AppendOnly::new(Arc::clone(restrictions)),
            snapshot: Mutex::new(SnapshotState::new(now_s)),
            loading,
            restrictions: Arc::clone(restrictions),
        }
    }

    /// Rejects or allows commands after a load has begun or ended.
    pub fn update_loading(&self) {
        self.restrictions.set(restriction::LOADING, self.loading.mode.load(Relaxed) != Loading::NO);
    }
}

/// One worker's persistence state.
#[derive(Default)]
pub struct WorkerPersistence {
    snapshot: WorkerSnapshot,
    pub aof: AofProgress,
    /// This worker's part of the databases that a load is filling. `None` if there is no load.
    load: Option<LoadTarget>,
    file_loader: Option<Loader>,
    /// Whether the link to the primary is suspended because the AOF is failing or far behind.
    is_held_for_file: bool,
}

impl WorkerPersistence {
    #[inline]
    pub fn snapshot(&self) -> &WorkerSnapshot {
        &self.snapshot
    }
}
