//! The driver of a data node's snapshots, AOF and loads.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`snapshot`] | takes a snapshot, for a file or for replicas |
//! | [`append_only`], [`aof`] | writes and loads the AOF; validates its files |
//! | [`load`], `loading` | loads an RDB into the databases, and reports the progress |
//! | [`stored`] | selects the files to load at startup |
//! | [`commands`], [`info`] | SAVE and its relatives; the fields of INFO |
//! | [`file_sink`], [`file_source`], `rdb_source` | file I/O that does not block a worker |
//! | `pace` | artificial delays |
//!
//! Its state is private. It reaches a worker through [`Context`], which has no connections.

#![forbid(unsafe_code)]

pub mod aof;
pub mod append_only;
pub mod commands;
mod error;
pub mod file_sink;
pub mod file_source;
pub mod info;
pub mod load;
mod loading;
mod pace;
mod rdb_source;
pub mod snapshot;
pub mod stored;

use std::sync::{Arc, Mutex};

use append_only::{AofProgress, AppendOnly};
pub use error::PersistenceError;
use load::LoadTarget;
use loading::Loading;
use ringfort_apply::history::History;
use ringfort_config::AppendFsync;
use ringfort_config::Config;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_engine::KeyAccess;
use ringfort_engine::locks::TaskGuard;
use ringfort_engine::scripts::Functions;
use ringfort_net::files::FileExecutor;
use ringfort_replication::append_only::writer::SyncPolicy;
use ringfort_search::indexes::{Blueprint, Indexes};
use ringfort_server::command_stats::CommandStats;
use ringfort_server::facts::Fact;
use ringfort_server::holds::Cause;
use ringfort_server::{Handle, WarningLimiter, lock};
use ringfort_store::DetachedTables;
pub use snapshot::sinks::ReplicaAddress;
use snapshot::{SnapshotState, WorkerSnapshot};

/// All that this crate can reach of a worker.
pub trait Context: ringfort_apply::Context + Host<<Self as KeyAccess>::Node> {}

impl<C: ringfort_apply::Context + Host<C::Node>> Context for C {}

/// What the node `N` provides on its workers.
pub trait Host<N>: Sized {
    /// Returns this worker's persistence state.
    fn persistence(&self) -> &Persistence<Self>;

    /// Like [`Self::persistence`], but mutable.
    fn persistence_mut(&mut self) -> &mut Persistence<Self>;

    /// Returns the node's function libraries, which an RDB stores with the keys.
    fn functions(&self) -> &Arc<Fact<Functions>>;

    /// Returns the node's search indexes, whose definitions an RDB stores with the keys.
    fn indexes(&self) -> &Arc<Indexes>;

    /// Replaces all indexes with those of a load. All stripes are `locked`.
    fn load_indexes(
        cx: &Handle<Self>,
        locked: &TaskGuard,
        blueprint: Blueprint,
    ) -> impl Future<Output = ()>;

    /// Returns this worker's keys of the slots that are being imported, one key space per
    /// migration.
    fn imported_keys(&mut self) -> impl Iterator<Item = &mut Keyspace>;

    /// Frees `tables` in small steps.
    fn free_later(&mut self, tables: impl IntoIterator<Item = DetachedTables>);

    /// Returns the node's used memory, which an RDB records in its header.
    fn memory_bytes(&self) -> u64;

    /// Starts to measure the memory of a snapshot that is about to begin.
    fn note_snapshot_point(&self);

    /// Reports to the latency monitor that `event` took `us` microseconds.
    fn note_latency(&mut self, event: &'static str, us: u64);

    /// Returns this worker's command counters, which also count the commands of a replayed AOF.
    fn command_counters(&self) -> &CommandStats;

    /// Resets this worker's statistics, so that they do not count the commands of a replayed AOF.
    fn reset_statistics(&mut self);

    /// Starts the most urgent of the snapshots that wait. Called on worker 0 when one has ended.
    fn start_next_snapshot(&mut self);
}

/// The state that all workers share.
pub struct PersistenceShared {
    history: Arc<History>,
    config: Arc<Fact<Config>>,
    /// The background executor that writes files, such as RDB snapshots, for the workers.
    files: FileExecutor,
    append_only: AppendOnly,
    snapshot: Mutex<SnapshotState>,
    loading: Loading,
    /// Limits the warnings about data that `rdb-compat` keeps out of files.
    omission_warnings: Mutex<WarningLimiter>,
}

impl PersistenceShared {
    /// Returns the state of a node that has yet to load its files, and refuses commands until then.
    pub fn new(
        history: Arc<History>,
        config: Arc<Fact<Config>>,
        files: FileExecutor,
        now_s: i64,
    ) -> PersistenceShared {
        let shared = PersistenceShared {
            append_only: AppendOnly::new(Arc::clone(&history.restrictions)),
            snapshot: Mutex::new(SnapshotState::new(now_s)),
            loading: Loading::default(),
            omission_warnings: Mutex::default(),
            history,
            config,
            files,
        };
        shared.begin_loading(Some(Cause::Loading), 0, now_s);
        shared
    }

    /// Returns the node's AOF.
    #[inline]
    pub fn aof(&self) -> &AppendOnly {
        &self.append_only
    }
}

/// One worker's state.
pub struct Persistence<C> {
    shared: Arc<PersistenceShared>,
    snapshot: WorkerSnapshot<C>,
    aof: AofProgress,
    /// This worker's part of the databases that a load is filling. `None` if there is no load.
    load: Option<LoadTarget>,
}

impl<C> Persistence<C> {
    /// Creates the state of a worker that takes part in no snapshot or load.
    pub fn new(shared: Arc<PersistenceShared>) -> Self {
        let snapshot = WorkerSnapshot::new();
        let aof = AofProgress::new(Arc::clone(&shared));
        Persistence { shared, snapshot, aof, load: None }
    }

    /// Returns this worker's part in the running snapshot.
    #[inline]
    pub fn snapshot(&self) -> &WorkerSnapshot<C> {
        &self.snapshot
    }

    /// Returns the databases that a load is filling on this worker, if any.
    pub fn loaded_databases(&mut self) -> impl Iterator<Item = &mut ringfort_store::Database> {
        self.load.iter_mut().flat_map(LoadTarget::databases_mut)
    }

    /// Returns this worker's view of the AOF.
    #[inline]
    pub fn aof(&self) -> &AofProgress {
        &self.aof
    }

    /// Like [`Self::aof`], but mutable.
    #[inline]
    pub fn aof_mut(&mut self) -> &mut AofProgress {
        &mut self.aof
    }
}

/// Passes the current fsync and timestamp settings, and whether a snapshot is running, to the
/// AOF appender. Call this when the configuration changes and when a snapshot starts or ends.
pub fn configure_appender(cx: &impl Context) {
    let shared = &cx.persistence().shared;
    let Some(appender) = shared.append_only.appender() else { return };
    // Two workers may get here at once, and the one with stale settings could finish last. So the
    // settings are read and applied under one lock.
    let snapshot = lock(&shared.snapshot);
    let config = shared.config.current();
    let persistence = &config.persistence;
    let is_busy = snapshot.schedule.is_busy();
    let policy = match persistence.appendfsync {
        _ if is_busy && config.suspends_fsync_for_snapshots() => SyncPolicy::Never,
        AppendFsync::Always => SyncPolicy::Always,
        AppendFsync::EverySecond => SyncPolicy::EverySecond,
        AppendFsync::No => SyncPolicy::Never,
    };
    appender.configure(policy, persistence.aof_timestamp_enabled, is_busy);
}
