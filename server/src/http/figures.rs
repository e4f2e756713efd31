//! The statistics behind the metrics and the dashboard, collected from all workers and filtered by
//! the HTTP client's permissions.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::ProcessRole;
use ringfort_sort::ColdSort;

use super::HttpClient;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::service::{Description, Observer};
use crate::role::tasks::on_worker;
use crate::stats::command_log::{CommandLogEntry, CommandLogKind};
use crate::stats::command_stats::CommandTotals;
use crate::stats::counters::ServerStats;
use crate::stats::history::Period;
use crate::stats::latency::LatencyMonitor;
use crate::stats::waits::WaitHistograms;
use crate::support::events::{self, Event};
use crate::support::executor::next_iteration;
use crate::support::mutex::lock;

/// The number of slow log entries shown on the dashboard.
const SLOW_ENTRIES: usize = 20;
/// The number of events shown on the dashboard.
const EVENTS: usize = 50;

#[derive(Default)]
pub struct MonitoringData {
    pub description: Description,
    pub started_ms: i64,
    pub databases: usize,
    pub workers: Vec<WorkerLoad>,
    pub commands: CommandTotals,
    /// The latency percentiles to report, from `latency-tracking-info-percentiles`.
    pub percentiles: Vec<f64>,
    pub shows_histograms: bool,
    pub latency: LatencyMonitor,
    /// The latest slow log entries, newest first. `None` if the user may not read them.
    pub slow: Option<Vec<CommandLogEntry>>,
    pub slow_length: Option<usize>,
    pub waits: WaitHistograms,
    /// The latest long waits, newest first. `None` for metrics, or if the user may not read them.
    pub long_waits: Option<Vec<CommandLogEntry>>,
    /// Likewise the latest events.
    pub events: Option<Vec<Event>>,
    /// The last hour, as in [`History::periods`](crate::stats::history::History::periods).
    pub history: Vec<(Period, u64)>,
}

/// The load of one worker. Rates are averaged over its last 16 maintenance ticks.
pub struct WorkerLoad {
    pub stats: ServerStats,
    pub connections: usize,
    /// The recent fraction of time that the worker spent working, from 0 to 1.
    pub busy: f64,
    pub commands_per_second: f64,
    pub commands_per_iteration: f64,
}

impl MonitoringData {
    pub(super) async fn gather<R: Role>(http_client: &HttpClient<R>) -> MonitoringData {
        let mut figures = MonitoringData {
            description: R::describe(http_client).await,
            shows_histograms: http_client.may_run("LATENCY HISTOGRAM"),
            slow: http_client.may_run("SLOWLOG GET").then(Vec::new),
            slow_length: http_client.may_run("SLOWLOG LEN").then_some(0),
            ..MonitoringData::default()
        };
        if http_client.is_page() {
            figures.long_waits = http_client.may_run("COMMANDLOG GET -1 wait").then(Vec::new);
            figures.events = http_client.may_run("EVENTLOG").then(|| events::latest(EVENTS));
        }
        let worker = &http_client.client.worker;
        let workers = figures.add_process(worker.borrow().server());
        let slow_entries = if http_client.is_page() { SLOW_ENTRIES } else { 1 };
        // Merging all statistics on one worker would delay its clients, so each worker in sequence
        // merges its own part.
        for to in 0..workers {
            next_iteration().await;
            figures =
                on_worker(worker, to, move |role| figures.with_worker(role.server(), slow_entries))
                    .await;
        }
        next_iteration().await;
        if !http_client.may_run("LATENCY LATEST") {
            figures.latency.events.clear();
        }
        figures
    }

    /// Adds the process-wide values to the data for metrics and the dashboard. Returns the number
    /// of workers.
    fn add_process<R: Role>(&mut self, server: &Server<R>) -> usize {
        self.started_ms = server.shared().started_ms;
        self.percentiles.clone_from(&server.settings().latency_percentiles);
        self.databases =
            if R::AUDIENCE == ProcessRole::OfData { server.settings().databases } else { 0 };
        self.history = lock(&server.shared().history).periods(server.now().mono_ms());
        server.workers()
    }

    fn with_worker<R: Role>(mut self, server: &Server<R>, slow_entries: usize) -> MonitoringData {
        let [commands, _, _, iterations, busy_us] = server.meter().rates();
        self.workers.push(WorkerLoad {
            stats: *server.stats(),
            connections: server.shared().workers[server.id()].connections.load(Relaxed),
            busy: (busy_us / 1e6).min(1.0),
            commands_per_second: commands,
            commands_per_iteration: commands / iterations.max(1.0),
        });
        self.commands.add_commands(server.command_stats());
        self.commands.add_errors(server.command_stats().errors());
        self.latency.merge(server.latency());
        let log = server.command_logs().entries(CommandLogKind::Slow);
        let length_max = server.settings().slow_log.entries_max;
        self.slow_length = self.slow_length.map(|length| (length + log.len()).min(length_max));
        if let Some(slow) = &mut self.slow {
            merge(slow, log, slow_entries.min(length_max));
        }
        self.waits.add(server.waits());
        if let Some(waits) = &mut self.long_waits {
            merge(waits, server.command_logs().entries(CommandLogKind::Wait), slow_entries);
        }
        self
    }
}

/// Keeps the newest `count` entries of `merged` and one worker's `log`.
fn merge(merged: &mut Vec<CommandLogEntry>, log: &VecDeque<CommandLogEntry>, count: usize) {
    merged.extend(log.iter().take(count).cloned());
    merged.cold_sort_by_key(|entry| Reverse(entry.id));
    merged.truncate(count);
}
