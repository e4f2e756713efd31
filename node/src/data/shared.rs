//! The few facts about data that all cores of the node share, as atomics. Everything else goes by message.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use crossbeam_utils::CachePadded;
use ringfort_core::store::Databases;
use ringfort_net::files::Files;
use ringfort_server::facts::Fact;

use super::commands::MigrateGate;
use super::key_wait::KeyWaits;
use super::memory_use::PublishedUse;
use super::replication::Replication;
use super::scripts;
use super::settings::Settings;
use super::shutdown::Shutdown;
use crate::config::Config;
use crate::startup::Signals;

/// What a shard publishes. On cache lines of its own: written by one core, read by all.
#[repr(align(128))]
#[derive(Debug, Default)]
pub struct ShardCounters {
    /// Keys in all databases.
    pub keys: AtomicU64,
    /// Changes since the start.
    pub changes: AtomicU64,
    /// The former values that a snapshot has copied from this worker's stripes and not yet sent.
    pub handed_over_bytes: AtomicUsize,
    pub memory: PublishedUse,
}

pub struct Shared {
    pub server: Arc<ringfort_server::Shared>,
    pub shards: Vec<ShardCounters>,
    pub config: Arc<Fact<Config>>,
    pub scripts: scripts::Cache,
    pub functions: Arc<Fact<scripts::Functions>>,
    /// The scripts that have run for long.
    pub running: Mutex<scripts::Running>,
    /// The most memory that the node has had allocated.
    pub peak_memory_bytes: AtomicI64,
    /// A worker is evicting in the background.
    pub is_evicting: CachePadded<AtomicBool>,
    /// Channels and patterns that clients listen to, each counted per client: while there are none, keyspace
    /// events need not be published.
    pub subscriptions: AtomicUsize,
    /// The number of the next keyspace event.
    pub event_stamps: AtomicU64,
    /// How far a shutdown is, from when it is asked for.
    pub shutdown: Mutex<Shutdown>,
    /// Tells of a signal that asks for a shutdown.
    pub signals: Signals,
    /// Writes files.
    pub files: Files,
    /// Shared on its own, for what outlives a borrow of the core.
    pub replication: Arc<Replication>,
    /// Seeds of the key hash, the same on every core.
    pub hash_seeds: [u64; 4],
    /// All keys.
    pub databases: Databases,
    pub key_waits: KeyWaits,
    pub migrate_gate: MigrateGate,
}

impl Shared {
    pub fn new(
        server: Arc<ringfort_server::Shared>,
        shards: usize,
        config: Config,
        hash_seeds: [u64; 4],
        replid: &str,
        signals: Signals,
        files: Files,
    ) -> Self {
        // A core that is alone shares none.
        let databases = if shards > 1 { Settings::from_config(&config).databases } else { 0 };
        Shared {
            server,
            shards: (0..shards).map(|_| ShardCounters::default()).collect(),
            config: Arc::new(Fact::new(config)),
            scripts: scripts::Cache::default(),
            functions: Arc::new(Fact::new(scripts::Functions::default())),
            running: Mutex::default(),
            replication: Arc::new(Replication::new(replid, shards)),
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
            migrate_gate: MigrateGate::default(),
        }
    }
}
