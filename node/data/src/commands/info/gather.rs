//! Collects a summary from each worker for INFO and adds them up.

use std::collections::BTreeMap;

use ringfort_core::keyspace::snapshot::handed_over_bytes;
use ringfort_core::keyspace::view::KeyspaceStats;
use ringfort_core::tracking;
use ringfort_engine::WorkerStats;
use ringfort_engine::pubsub::PubSubFigures;
use ringfort_engine::tier::TierCounters;
use ringfort_heap::thread_bytes;
use ringfort_server::command_stats::CommandTotals;
use ringfort_server::tasks::{Steps, call_on, sum_over_workers, tasks_on_all_workers};
use ringfort_server::{Charge, METERS, ServerStats};
use ringfort_store::{Database, DatabaseTotals};

use crate::commands::control_thread;
use crate::worker::{Connection, Worker, WorkerHandle};

/// For how long a client counts in `active_clients`. The value is that of Redis.
const ACTIVE_WINDOW_MS: u64 = 512;

/// The key counts of one database.
#[derive(Clone, Copy, Debug, Default)]
pub struct DatabaseSummary {
    pub keys: usize,
    pub expires: usize,
    /// The number of hashes that have fields with an expiry time.
    pub with_field_expiries: usize,
    /// An estimate from a sample.
    pub average_ttl_ms: u64,
    /// Bytes of the hash tables and the active expiry queues.
    pub table_bytes: usize,
}

impl DatabaseSummary {
    fn of(database: &Database, totals: &DatabaseTotals, now: i64) -> Self {
        let expires = totals.expiring;
        DatabaseSummary {
            keys: totals.len,
            expires,
            with_field_expiries: totals.field_expiries,
            table_bytes: totals.table_bytes,
            average_ttl_ms: if expires == 0 { 0 } else { average_ttl_ms(database, now) },
        }
    }
}

/// Estimates the average TTL in milliseconds by sampling keys at a few positions.
fn average_ttl_ms(database: &Database, now: i64) -> u64 {
    const PLACES: u64 = 4;
    const KEYS_PER_PLACE: usize = 16;
    let (mut sum, mut count) = (0.0, 0u32);
    for place in 0..PLACES {
        let random = u64::MAX / PLACES * place + now as u64 % (u64::MAX / PLACES);
        database.sample(random, KEYS_PER_PLACE, true, |entry| {
            if let Some(left_ms @ 1..) = entry.expire_at().map(|at| at.saturating_sub(now)) {
                sum += left_ms as f64;
                count += 1;
            }
        });
    }
    (sum / f64::from(count.max(1))).round() as u64
}

/// One worker's counters, for the `ringfort` section of INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkerSummary {
    pub stats: WorkerStats,
    pub server: ServerStats,
    pub enters: u64,
    pub memory_bytes: i64,
    pub keys: usize,
    pub clients: usize,
    pub error_replies: u64,
    /// The total execution time of the worker's commands, in nanoseconds.
    pub commands_ns: u64,
    pub log_offset: u64,
}

/// The statistics that INFO reports, for one worker or for the whole node.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub workers: Vec<WorkerSummary>,
    pub keyspace: KeyspaceStats,
    pub tier: TierCounters,
    pub databases: Vec<DatabaseSummary>,
    pub rates: [f64; METERS],
    /// Bytes of keys, values and tables.
    pub dataset_bytes: usize,
    pub clients: usize,
    pub clients_bytes: usize,
    /// The clients that were active within [`ACTIVE_WINDOW_MS`].
    pub active_clients: usize,
    /// The memory of the clients that count against `maxmemory`.
    pub client_charge: Charge,
    pub tier_read_bytes: usize,
    /// The bytes queued on cluster bus links. 0 without [`Summary::add_cluster_links`].
    pub cluster_links_bytes: u64,
    pub pubsub: PubSubFigures,
    pub pubsub_clients: usize,
    pub blocked_clients: usize,
    /// Client tracking statistics for the whole node.
    pub tracking: tracking::TrackingStats,
    pub watching_clients: usize,
    pub watched_keys: usize,
    /// The number of keys that clients are blocked on. `waited_keys_of_groups` counts those with an
    /// XREADGROUP client.
    pub waited_keys: usize,
    pub waited_keys_of_groups: usize,
    /// The number of keys that a writable replica expires by itself, without a DEL from its primary
    /// (`slave_expires_tracked_keys`).
    pub own_expiries: usize,
    pub input_bytes_max: usize,
    pub output_bytes_max: usize,
    pub detached_tables: usize,
    /// The memory used by the workers' Lua states.
    pub scripts_bytes: usize,
    /// The bytes of old values that writes have buffered for the running snapshot and that it has
    /// not taken yet; see [`ringfort_core::keyspace::snapshot::handed_over_bytes`].
    pub handed_over_bytes: usize,
    /// The highest CPU budget, in percent of a worker's time, among the running defragmentation
    /// passes. `defrag_running_ms` is their longest duration.
    pub defrag_cpu_percent: u32,
    pub defrag_running_ms: u64,
    pub commands: CommandTotals,
    /// How often each command has locked all stripes.
    pub node_locks: BTreeMap<&'static str, u64>,
}

impl Summary {
    /// Collects the INFO statistics of the whole node. If `is_by_command` is set,
    /// [`Summary::commands`] includes per-command counters. `steps` decides whether the work yields
    /// to the event loop.
    pub async fn of_node(
        worker: &WorkerHandle,
        is_by_command: bool,
        steps: fn() -> Steps,
    ) -> Summary {
        let block = worker.borrow().server().shared().block_moves();
        let parts =
            tasks_on_all_workers(worker, move |worker| Summary::of_worker(worker, steps())).await;
        drop(block);
        let tracking = worker.borrow().keyspace().tracking.figures();
        let pubsub = worker.borrow().pubsub_figures();
        let databases = Summary::of_databases(worker, steps()).await;
        let mut whole = Summary { tracking, pubsub, ..databases };
        let mut steps = steps();
        // These counts are node-wide, so one worker reports them.
        whole.waited_keys = worker.borrow().keyspace().followers.waited_keys();
        whole.waited_keys_of_groups = worker.borrow().shared().key_waits.keys_of_groups();
        for part in parts {
            whole.add(&part);
            steps.next().await;
        }
        if is_by_command {
            let add = |totals: &mut CommandTotals, worker: &Worker| {
                totals.add_commands(worker.server().command_stats());
            };
            whole.commands = sum_over_workers(worker, whole.commands, add).await;
        }
        whole
    }

    /// Collects only the databases' counts, which any worker can read.
    pub async fn of_databases(worker: &WorkerHandle, mut steps: Steps) -> Summary {
        let mut summary = Summary::default();
        let databases = worker.borrow().keyspace().databases.len();
        for number in 0..databases {
            steps.next().await;
            // Sampling for the average TTL locks a few stripes.
            let mut worker = worker.borrow_mut();
            let worker = worker.guard();
            summary
                .add_database(&worker.keyspace().databases[number], worker.server().now().wall_ms);
        }
        summary
    }

    /// Samples the TTLs again. The keys of a transaction or script are accessible only under its locks.
    pub fn resample_ttls(&mut self, worker: &Worker) {
        let now = worker.server().now().wall_ms;
        for (summary, database) in self.databases.iter_mut().zip(worker.keyspace().databases.iter())
        {
            if summary.expires > 0 {
                summary.average_ttl_ms = average_ttl_ms(database, now);
            }
        }
    }

    /// Asks a cluster node's control thread for the bytes queued on its links.
    pub async fn add_cluster_links(&mut self, worker: &WorkerHandle) {
        if let Some(control) = control_thread(worker) {
            self.cluster_links_bytes = call_on(worker, control, |it| it.queued_bytes()).await;
        }
    }

    async fn of_worker(worker: WorkerHandle, mut steps: Steps) -> Summary {
        let mut summary = Summary::of_counters(&worker.borrow());
        summary.commands.add_errors(worker.borrow().server().command_stats().errors());
        let now_ms = worker.borrow().server().now().mono_ms();
        steps
            .each_connection(&worker, |connection| summary.add_connection(connection, now_ms))
            .await;
        worker.borrow().publish_balances();
        worker.borrow().server().publish_memory();
        summary
    }

    fn of_counters(worker: &Worker) -> Summary {
        let commands = worker.server().command_stats();
        let shared_buffer_bytes = worker.server().shared_buffer_bytes();
        Summary {
            workers: vec![WorkerSummary {
                stats: *worker.stats(),
                server: *worker.server().stats(),
                enters: worker.server().sockets().stats().polls,
                memory_bytes: thread_bytes() as i64,
                keys: worker.keyspace().databases.iter().map(Database::len).sum(),
                error_replies: commands.error_replies,
                commands_ns: commands.commands_ns(),
                log_offset: worker.node().replication.log_written_to(),
                ..WorkerSummary::default()
            }],
            keyspace: worker.keyspace().stats,
            tier: worker.tier().map(|tier| tier.reads().counters()).unwrap_or_default(),
            rates: worker.server().meter().rates(),
            detached_tables: worker.tables_to_free(),
            scripts_bytes: worker.scripts().memory_bytes(),
            clients_bytes: shared_buffer_bytes,
            client_charge: Charge { own_bytes: shared_buffer_bytes, referenced_bytes: 0 },
            tier_read_bytes: worker.tier().map_or(0, |tier| tier.reads().buffer_bytes()),
            handed_over_bytes: handed_over_bytes(worker.keyspace()),
            defrag_cpu_percent: worker.defrag().cpu_percent(),
            defrag_running_ms: worker.defrag().running_ms(worker.server().now().mono_ms()),
            node_locks: worker.node_locks().clone(),
            pubsub_clients: worker.pubsub().subscribers.clients(),
            ..Summary::default()
        }
    }

    fn add_database(&mut self, database: &Database, now: i64) {
        let totals = database.totals();
        let summary = DatabaseSummary::of(database, &totals, now);
        self.databases.push(summary);
        self.dataset_bytes += totals.entry_bytes + summary.table_bytes;
        self.own_expiries += totals.own_expiries;
    }

    fn add_connection(&mut self, connection: &Connection, now_ms: u64) {
        let (session, purpose) = (connection.session(), connection.kind());
        self.workers[0].clients += 1;
        if !purpose.is_replica() && !purpose.is_peer() {
            self.clients += 1;
            self.active_clients += usize::from(connection.active_ms() + ACTIVE_WINDOW_MS > now_ms);
        }
        self.blocked_clients += usize::from(connection.is_blocked());
        self.watching_clients += usize::from(!session.watched.is_empty());
        self.watched_keys += session.watched.len();
        self.input_bytes_max = self.input_bytes_max.max(connection.input().capacity());
        self.output_bytes_max = self.output_bytes_max.max(connection.output_memory_bytes());
        self.clients_bytes += connection.memory_bytes();
        self.client_charge += connection.charge();
    }

    fn add(&mut self, other: &Summary) {
        self.workers.extend(&other.workers);
        self.keyspace.add(&other.keyspace);
        self.tier.add(&other.tier);
        for (own, other) in self.rates.iter_mut().zip(other.rates) {
            *own += other;
        }
        self.clients += other.clients;
        self.active_clients += other.active_clients;
        self.clients_bytes += other.clients_bytes;
        self.client_charge += other.client_charge;
        self.tier_read_bytes += other.tier_read_bytes;
        self.pubsub_clients += other.pubsub_clients;
        self.blocked_clients += other.blocked_clients;
        self.watching_clients += other.watching_clients;
        self.watched_keys += other.watched_keys;
        self.input_bytes_max = self.input_bytes_max.max(other.input_bytes_max);
        self.output_bytes_max = self.output_bytes_max.max(other.output_bytes_max);
        self.detached_tables += other.detached_tables;
        self.scripts_bytes += other.scripts_bytes;
        self.handed_over_bytes += other.handed_over_bytes;
        self.defrag_cpu_percent = self.defrag_cpu_percent.max(other.defrag_cpu_percent);
        self.defrag_running_ms = self.defrag_running_ms.max(other.defrag_running_ms);
        self.commands.add_errors(&other.commands.errors);
        for (command, count) in &other.node_locks {
            *self.node_locks.entry(command).or_default() += count;
        }
    }

    /// Returns the sum of one counter over all workers.
    pub fn total(&self, counter: impl Fn(&WorkerSummary) -> u64) -> u64 {
        self.workers.iter().map(counter).sum()
    }
}
