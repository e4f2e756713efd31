//! A worker of the data role: its view of the key space, its pending work and its replication
//! state. Client handling is in its [`Server`].
//!
//! The state belongs to one thread. The event loop borrows it for an iteration, and tasks borrow it
//! between awaits, never across one.

use std::sync::Arc;

use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::store::{Hasher, OwnedStripes};
use ringfort_server::facts::Version;
use ringfort_server::{ConnectionId, Server, tasks};

use super::background::QueuedWork;
use super::cluster::WorkerCluster;
use super::cron::CronState;
use super::defrag::DefragSchedule;
use super::locks::StripeWaits;
use super::memory_use::MemoryUse;
use super::pubsub::PubSub;
use super::replication::WorkerReplication;
use super::scripts::Scripts;
use super::settings::Settings;
use super::shared::Shared;
use crate::config::Config;

/// A handle to the worker that a task runs on.
pub type WorkerHandle = tasks::Handle<Worker>;

pub type Connection = ringfort_server::Connection<Worker>;

/// One worker's counters for INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkerStats {
    /// The number of commands that had to wait for a stripe lock.
    pub lock_waits: u64,
    /// The number of transactions and scripts that held their locks as a task.
    pub transactions: u64,
    pub pubsub_messages: u64,
}

pub struct Worker {
    pub server: Server<Worker>,
    pub shared: Arc<Shared>,
    pub config: Arc<Version<Config>>,
    /// The configuration values that the hot paths need, precomputed.
    pub settings: Settings,
    pub stats: WorkerStats,

    pub keyspace: Keyspace,
    /// Set while the running code is part of an unfinished atomic unit, such as a transaction or
    /// script.
    pub is_inside: bool,
    pub stripe_waits: StripeWaits,
    pub queued_work: QueuedWork,
    /// The indexes of the connections whose PUBLISH waits because the mailbox of some worker is
    /// full.
    pub backlogged: Vec<ConnectionId>,

    pub pubsub: PubSub,
    pub cron: CronState,
    pub memory_use: MemoryUse,
    pub defrag: DefragSchedule,
    pub replication: WorkerReplication,
    pub scripts: Scripts,
    /// This worker's cluster state. `None` if cluster mode is off.
    pub cluster: Option<WorkerCluster>,
}

impl Worker {
    pub fn new(server: Server<Worker>, shared: Arc<Shared>, config: Arc<Version<Config>>) -> Self {
        let (id, workers) = (server.id(), server.workers());
        let hasher = Hasher::new(shared.hash_seeds);
        let seed = shared.hash_seeds[0] ^ (id as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let settings = Settings::from_config(&config);
        let mut keyspace = match workers {
            1 => Keyspace::new(hasher, settings.databases, seed),
            _ => Keyspace::of_worker(
                hasher,
                &shared.databases,
                OwnedStripes::of_worker(id, workers),
                seed,
            ),
        };
        keyspace.settings = settings.keyspace.clone();
        keyspace.settings.is_replica = shared.replication.is_replica();
        keyspace.tracking.set_limit(config.clients.tracking_table_max_keys as usize);
        Worker {
            server,
            shared,
            config,
            settings,
            stats: WorkerStats::default(),
            keyspace,
            is_inside: false,
            stripe_waits: StripeWaits::default(),
            queued_work: QueuedWork::default(),
            backlogged: Vec::new(),
            pubsub: PubSub::default(),
            cron: CronState::default(),
            memory_use: MemoryUse::default(),
            defrag: DefragSchedule::default(),
            replication: WorkerReplication::default(),
            scripts: Scripts::default(),
            cluster: None,
        }
    }

    /// Applies a changed configuration.
    pub fn configure(&mut self, config: Arc<Version<Config>>) {
        self.server.configure(config.server_settings());
        self.settings = Settings::from_config(&config);
        let old = std::mem::replace(&mut self.keyspace.settings, self.settings.keyspace.clone());
        // These settings come from DEBUG, the role and CLIENT PAUSE, not from the configuration.
        self.keyspace.settings.active_expire = old.active_expire;
        self.keyspace.settings.is_replica = old.is_replica;
        self.keyspace.settings.writes_held = old.writes_held;
        self.keyspace.tracking.set_limit(config.clients.tracking_table_max_keys as usize);
        (self.cron.eviction_is_due, self.cron.unevicted_bytes) = (true, None);
        self.config = config;
        self.configure_cluster();
    }

    /// Performs CONFIG RESETSTAT on this worker.
    pub fn reset_statistics(&mut self) {
        self.server.reset_statistics();
        self.stats = WorkerStats::default();
        self.keyspace.stats = ringfort_core::keyspace::view::KeyspaceStats {
            dirty: self.keyspace.stats.dirty,
            ..Default::default()
        };
    }

    /// Returns the bytes allocated by the node, including the replication log. Only this worker's
    /// share is exactly current.
    pub fn memory_bytes(&self) -> u64 {
        self.server.memory_bytes() + self.shared.replication.log.memory_bytes()
    }
}
