//! The state of the engine that all workers share. Everything else is exchanged by message.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use crossbeam_utils::CachePadded;
use ringfort_core::account::Account;
use ringfort_core::clients::pubsub::Directory;
use ringfort_core::keyspace::view::SharedKeyspace;
use ringfort_replication::log::Log;
use ringfort_script::SharedCjsonSettings;
use ringfort_server::facts::Fact;

use crate::admission::Restrictions;
use crate::allowance::SharedFill;
use crate::key_wait::KeyWaits;
use crate::ledger::SharedLedger;
use crate::pubsub::MessageBacklog;
use crate::scripts;
use crate::tier::SharedTier;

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
    /// The heap's waste that a defragmentation pass of this worker could not remove.
    pub(crate) stuck_bytes: AtomicUsize,
}

pub struct EngineShared {
    pub server: Arc<ringfort_server::ServerShared>,
    pub workers: Vec<KeyspaceCounters>,
    /// The replication log, to which the workers append their writes.
    pub log: Arc<Log>,
    pub restrictions: Arc<Restrictions>,
    pub scripts: scripts::Cache,
    pub functions: Arc<Fact<scripts::Functions>>,
    pub stateful_libraries: scripts::StatefulLibraries,
    /// As in Redis, scripts and functions have separate `cjson` settings.
    pub cjson_of_scripts: SharedCjsonSettings,
    pub cjson_of_functions: SharedCjsonSettings,
    /// Whether the log has the warning about floats that Redis may have rounded.
    pub(crate) has_reported_uncertain_float: AtomicBool,
    /// The long-running scripts.
    pub running: Mutex<scripts::Running>,
    /// The peak of the node's allocated memory.
    peak_memory_bytes: AtomicI64,
    /// The Unix time at which that peak was seen.
    pub peak_memory_time_s: AtomicI64,
    pub(crate) ledger: SharedLedger,
    /// What running writes are about to add to the dataset.
    pub(crate) growth: Account,
    pub(crate) fill: CachePadded<SharedFill>,
    /// Whether some worker is evicting keys in the background.
    pub(crate) is_evicting: CachePadded<AtomicBool>,
    pub(crate) subscriptions: Arc<Directory>,
    pub message_backlog: CachePadded<MessageBacklog>,
    /// The memory of the messages from the cluster bus that no worker has published yet.
    pub bus_message_bytes: CachePadded<AtomicUsize>,
    /// The seeds of the key hash, which are the same on every worker.
    pub(crate) hash_seeds: [u64; 4],
    /// The databases that all workers share. Empty with a single worker, which keeps its own.
    pub(crate) databases: SharedKeyspace,
    pub key_waits: KeyWaits,
    pub(crate) tier: Option<Arc<SharedTier>>,
}

impl EngineShared {
    pub fn new(
        server: Arc<ringfort_server::ServerShared>,
        workers: usize,
        databases: usize,
        hash_seeds: [u64; 4],
        tier: Option<Arc<SharedTier>>,
    ) -> Self {
        ringfort_heap::prepare_for_workers(workers);
        ringfort_commands::modules::register_types();
        EngineShared {
            server,
            workers: (0..workers).map(|_| KeyspaceCounters::default()).collect(),
            log: Arc::new(Log::default()),
            restrictions: Arc::default(),
            scripts: scripts::Cache::default(),
            functions: Arc::new(Fact::new(scripts::Functions::default())),
            stateful_libraries: scripts::StatefulLibraries::default(),
            cjson_of_scripts: SharedCjsonSettings::default(),
            cjson_of_functions: SharedCjsonSettings::default(),
            has_reported_uncertain_float: AtomicBool::new(false),
            running: Mutex::default(),
            peak_memory_bytes: AtomicI64::new(0),
            peak_memory_time_s: AtomicI64::new(0),
            ledger: SharedLedger::new(workers),
            growth: Account::default(),
            fill: CachePadded::default(),
            is_evicting: CachePadded::default(),
            subscriptions: Arc::new(Directory::new(workers)),
            message_backlog: CachePadded::default(),
            bus_message_bytes: CachePadded::default(),
            hash_seeds,
            databases: SharedKeyspace::new(if workers > 1 { databases } else { 0 }),
            key_waits: KeyWaits::default(),
            tier,
        }
    }

    /// Records that the node uses `bytes` at the Unix time `now_ms`, and returns the peak so far.
    pub fn raise_memory_peak(&self, bytes: i64, now_ms: i64) -> i64 {
        let earlier_bytes = self.peak_memory_bytes.fetch_max(bytes, Relaxed);
        if bytes > earlier_bytes {
            self.peak_memory_time_s.store(now_ms / 1000, Relaxed);
        }
        earlier_bytes.max(bytes)
    }
}
