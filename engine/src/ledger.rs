//! The memory ledger: the named accounts whose sum is compared with `maxmemory`.
//!
//! Only an account can cause eviction. Other memory, such as that of a running command or the old
//! values that a snapshot still needs, would not be freed by evicting keys. It has limits of its
//! own.
//!
//! A value counts once for each key that has it, even if COPY has shared its memory. So data that
//! fits a node also fits its replica, and fits after a restart.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use crossbeam_utils::CachePadded;
use ringfort_server::lock;
use ringfort_store::thread_dataset_bytes;

use crate::node::Node;
use crate::worker::Worker;

/// An estimate of the node's own allocations after startup, such as the statistics of a few
/// commands. A larger one would take room from the keys of a small cache.
const LATER_BYTES: u64 = 16 << 10;
const LATER_BYTES_PER_WORKER: u64 = 16 << 10;

/// The balances of the node's accounts, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    /// Keys, values and their hash tables.
    pub keys: u64,
    pub indexes: u64,
    /// The replication log, up to `repl-backlog-size`.
    pub backlog: u64,
    /// The memory that the node had when it started, and a constant for its statistics.
    pub overhead: u64,
    /// Connections with their buffers, transactions, watches and subscriptions.
    pub clients: u64,
    /// The sources of scripts and functions, the catalog of search, the table of client-side
    /// caching, the command logs, the latency samples and ACL LOG.
    pub caches: u64,
    /// The rest of the replication log, which lagging replicas need. It does not count.
    pub lagging_log: u64,
}

impl Ledger {
    /// Returns the memory that counts against `maxmemory`.
    #[inline]
    pub fn counted_bytes(&self) -> u64 {
        self.keys + self.indexes + self.backlog + self.overhead + self.bytes_of_readers()
    }

    /// Returns the balance of the accounts that reads can raise. Only a write evicts keys for
    /// those.
    #[inline]
    pub(crate) fn bytes_of_readers(&self) -> u64 {
        self.clients + self.caches
    }
}

/// The balances that the workers publish to each other.
pub(crate) struct SharedLedger {
    workers: Box<[CachePadded<WorkerBalances>]>,
    overhead_bytes: AtomicI64,
    cache_bytes: AtomicI64,
    /// The memory outside the accounts at the last snapshot point.
    unaccounted_before_snapshot: AtomicI64,
}

#[derive(Default)]
struct WorkerBalances {
    /// Any worker can delete the keys that another has added, so this may be negative.
    key_bytes: AtomicI64,
    client_bytes: AtomicI64,
    /// See [`Charge::referenced_bytes`](ringfort_server::Charge::referenced_bytes).
    referenced_bytes: AtomicI64,
    command_log_bytes: AtomicI64,
}

impl SharedLedger {
    pub(crate) fn new(workers: usize) -> SharedLedger {
        SharedLedger {
            workers: (0..workers).map(|_| CachePadded::default()).collect(),
            overhead_bytes: AtomicI64::new(0),
            cache_bytes: AtomicI64::new(0),
            unaccounted_before_snapshot: AtomicI64::new(0),
        }
    }
}

impl<N: Node> Worker<N> {
    /// Publishes this worker's balances. Runs at the end of each event loop iteration.
    #[inline]
    pub fn publish_balances(&self) {
        let own = &self.shared().ledger.workers[self.server().id()];
        own.key_bytes.store(thread_dataset_bytes() as i64, Relaxed);
        own.client_bytes.store(self.server().counted_client_bytes() as i64, Relaxed);
        own.referenced_bytes
            .store(self.server().connections().total_charge().referenced_bytes as i64, Relaxed);
        own.command_log_bytes.store(self.server().command_log_bytes() as i64, Relaxed);
    }

    /// Updates the accounts that change slowly and take long to measure. Runs periodically on one
    /// worker.
    pub fn measure_slow_accounts(&self) {
        let shared = self.shared();
        let cache_bytes = shared.scripts.memory_bytes()
            + shared.functions.current().source_bytes()
            + N::catalog_bytes(self)
            + self.keyspace().tracking.table_bytes()
            + lock(&shared.server.refusals).memory_bytes();
        shared.ledger.cache_bytes.store(cache_bytes as i64, Relaxed);
        let later_bytes = LATER_BYTES + LATER_BYTES_PER_WORKER * self.server().workers() as u64;
        shared
            .ledger
            .overhead_bytes
            .store((shared.server.fixed_bytes() + later_bytes) as i64, Relaxed);
    }

    /// Returns the node's balances. This worker's part is current. The others' parts are as of
    /// their last iteration.
    #[inline]
    pub fn ledger(&self) -> Ledger {
        self.publish_balances();
        let shared = &self.shared().ledger;
        let mut key_bytes = 0;
        let mut client_bytes = 0;
        let mut referenced_bytes = 0;
        let mut cache_bytes = shared.cache_bytes.load(Relaxed);
        for worker in &shared.workers {
            cache_bytes += worker.command_log_bytes.load(Relaxed);
            key_bytes += worker.key_bytes.load(Relaxed);
            client_bytes += worker.client_bytes.load(Relaxed);
            referenced_bytes += worker.referenced_bytes.load(Relaxed);
        }
        let log_bytes = self.shared().log.memory_bytes();
        let backlog = log_bytes.min(self.settings().backlog_bytes);
        let mut ledger = Ledger {
            keys: key_bytes.max(0) as u64,
            indexes: N::index_bytes(self).max(0) as u64,
            backlog,
            overhead: shared.overhead_bytes.load(Relaxed) as u64,
            clients: client_bytes as u64,
            caches: cache_bytes as u64,
            lagging_log: log_bytes - backlog,
        };
        if referenced_bytes > 0 {
            self.add_referenced(&mut ledger, referenced_bytes as u64);
        }
        ledger
    }

    /// Adds the strings that clients have yet to receive. Many clients and a key may share one, so
    /// they count only as far as other accounts do not explain the allocated memory.
    #[cold]
    pub fn add_referenced(&self, ledger: &mut Ledger, referenced_bytes: u64) {
        // A snapshot keeps the values of evicted keys. If that memory counted, eviction would cause
        // more eviction, so it is left out.
        let unexplained_bytes = self.unaccounted_bytes(ledger) - self.snapshot_bytes(ledger) as i64;
        ledger.clients += referenced_bytes.min(unexplained_bytes.max(0) as u64);
    }

    pub fn counted_memory_bytes(&self) -> u64 {
        self.ledger().counted_bytes()
    }

    /// Returns what running commands have reserved for their work and their results.
    pub fn reserved_bytes(&self) -> u64 {
        (self.server().shared().executor.memory.bytes() + self.shared().growth.bytes()) as u64
    }

    /// Returns the allocated memory that `ledger` does not explain. It is negative if keys share
    /// more than that.
    pub fn unaccounted_bytes(&self, ledger: &Ledger) -> i64 {
        self.memory_bytes() as i64 - (ledger.counted_bytes() + ledger.lagging_log) as i64
    }

    /// Starts to measure the memory of a new snapshot, such as [`Worker::snapshot_bytes`].
    pub fn note_snapshot_point(&self) {
        let bytes = self.unaccounted_bytes(&self.ledger());
        self.shared().ledger.unaccounted_before_snapshot.store(bytes, Relaxed);
        if let Some(tier) = self.tier() {
            tier.shared().kept_for_snapshot_bytes.store(0, Relaxed);
        }
    }

    /// Estimates the memory of the running snapshot, as the growth outside the accounts.
    pub fn snapshot_bytes(&self, ledger: &Ledger) -> u64 {
        if !N::holds_snapshot_data(self) {
            return 0;
        }
        let before = self.shared().ledger.unaccounted_before_snapshot.load(Relaxed);
        (self.unaccounted_bytes(ledger) - before).max(0) as u64
    }
}
