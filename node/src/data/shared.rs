//! The state of the data role that all workers share. Everything else is exchanged by message.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use crossbeam_utils::CachePadded;
use ringfort_core::store::Databases;
use ringfort_net::files::FileExecutor;
use ringfort_server::facts::Fact;

use super::key_wait::KeyWaits;
use super::memory_use::PublishedUse;
use super::replication::Replication;
use super::scripts;
use super::settings::Settings;
use super::shutdown::Shutdown;
use crate::config::Config;
use crate::startup::Signals;

/// The counters that one worker publishes and all workers read. Aligned to avoid false sharing.
#[repr(align(128))]
#[derive(Debug, Default)]
pub struct KeyspaceCounters {
    /// The number of keys in the worker's stripes, over all databases.
    pub keys: AtomicU64,
    /// The number of changes to the dataset that this worker has made since startup.
    pub changes: AtomicU64,
    /// The size of the old values that a snapshot has copied from this worker's stripes and not yet
    /// sent.
    pub handed_over_bytes: AtomicUsize,
    pub memory: PublishedUse,
}

pub struct Shared {
    pub server: Arc<ringfort_server::Shared>,
    pub workers: Vec<KeyspaceCounters>,
    pub config: Arc<Fact<Config>>,
    pub scripts: scripts::Cache,
    pub functions: Arc<Fact<scripts::Functions>>,
    pub stateful_libraries: scripts::StatefulLibraries,
    /// The long-running scripts.
    pub running: Mutex<scripts::Running>,
    /// The peak of the node's allocated memory.
    pub peak_memory_bytes: AtomicI64,
    /// Whether some worker is evicting keys in the background.
    pub is_evicting: CachePadded<AtomicBool>,
    /// The number of channel and pattern subscriptions of all clients. While it is zero, keyspace
    /// events need not be published.
    pub subscriptions: AtomicUsize,
    /// The sequence number of the next keyspace event.
    pub event_stamps: AtomicU64,
    /// The state of a requested shutdown.
    pub shutdown: Mutex<Shutdown>,
    /// Reports the OS signals that request a shutdown: SIGTERM and SIGINT.
    pub signals: Signals,
    /// The background executor that writes files, such as RDB snapshots, for the workers.
    pub files: FileExecutor,
    /// The node's replication state. In its own `Arc`, so that it can outlive a borrow of the
    /// worker.
    pub replication: Arc<Replication>,
    /// The seeds of the key hash, which are the same on every worker.
    pub hash_seeds: [u64; 4],
    /// The databases that all workers share. Empty with a single worker, which keeps its own.
    pub databases: Databases,
    pub key_waits: KeyWaits,
}

impl Shared {
    pub fn new(
        server: Arc<ringfort_server::Shared>,
        workers: usize,
        config: Config,
        hash_seeds: [u64; 4],
        replid: &str,
        signals: Signals,
        files: FileExecutor,
    ) -> Self {
        // A single worker keeps its databases to itself.
        let databases = if workers > 1 { Settings::from_config(&config).databases } else { 0 };
        Shared {
            server,
            workers: (0..workers).map(|_| KeyspaceCounters::default()).collect(),
            config: Arc::new(Fact::new(config)),
            scripts: scripts::Cache::default(),
            functions: Arc::new(Fact::new(scripts::Functions::default())),
            stateful_libraries: scripts::StatefulLibraries::default(),
            running: Mutex::default(),
            replication: Arc::new(Replication::new(replid, workers)),
            peak_memory_bytes: AtomicI64::new(0),
            is_evicting: CachePadded::default(),
            subscriptions: AtomicUsize::new(0),
            event_stamps: AtomicU64::new(0),
            shutdown: Mutex::default(),
            signals,
            files,
            hash_seeds,
            databases: Databases::new(databases),
            key_waits: KeyWaits::default(),
        }
    }
}
