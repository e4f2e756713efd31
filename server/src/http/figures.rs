//! What metrics and page are made of, gathered from all cores, and without what the visitor may not see.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::command_table::{Audience, rows};

use super::{Description, Visitor};
use crate::command_stats::{CommandCounter, CommandStats};
use crate::role::Role;
use crate::server::{Server, ServerStats};
use crate::slow::{LatencyMonitor, SlowEntry};
use crate::tasks::{next_round, on_core};

/// The page shows so many entries of the slow log.
const SLOW_ENTRIES: usize = 20;

#[derive(Default)]
pub struct Figures {
    pub description: Description,
    pub started_ms: i64,
    pub databases: usize,
    pub cores: Vec<Load>,
    pub commands: CommandStats,
    /// `latency-tracking-info-percentiles`.
    pub percentiles: Vec<f64>,
    pub shows_histograms: bool,
    pub latency: LatencyMonitor,
    /// The newest, and that one first.
    pub slow: Option<Vec<SlowEntry>>,
    pub slow_length: Option<usize>,
}

/// Of one core. Rates are those of the last 16 turns of its upkeep.
pub struct Load {
    pub stats: ServerStats,
    pub connections: usize,
    /// 0 to 1.
    pub busy: f64,
    pub commands_per_second: f64,
    pub commands_per_round: f64,
}

impl Figures {
    pub async fn gather<R: Role>(visitor: &Visitor<R>) -> Figures {
        let mut figures = Figures {
            description: R::describe(visitor).await,
            shows_histograms: visitor.may_run("LATENCY HISTOGRAM"),
            slow: visitor.may_run("SLOWLOG GET").then(Vec::new),
            slow_length: visitor.may_run("SLOWLOG LEN").then_some(0),
            ..Figures::default()
        };
        let core = &visitor.client.core;
        let cores = figures.add_process(core.borrow().server());
        let slow_entries = if visitor.is_page() { SLOW_ENTRIES } else { 1 };
        // From core to core, so that each adds its own and none has the work of all.
        for to in 0..cores {
            next_round().await;
            figures =
                on_core(core, to, move |role| figures.with_core(role.server(), slow_entries)).await;
        }
        next_round().await;
        if !visitor.may_run("LATENCY LATEST") {
            figures.latency.events.clear();
        }
        figures
    }

    /// Returns how many cores it has.
    fn add_process<R: Role>(&mut self, server: &Server<R>) -> usize {
        self.started_ms = server.shared.started_ms;
        self.percentiles.clone_from(&server.settings.latency_percentiles);
        self.databases =
            if R::AUDIENCE == Audience::OfData { server.settings.databases } else { 0 };
        server.cores
    }

    fn with_core<R: Role>(mut self, server: &Server<R>, slow_entries: usize) -> Figures {
        let [commands, _, _, rounds, busy_us] = server.upkeep.rates();
        self.cores.push(Load {
            stats: server.stats,
            connections: server.shared.cores[server.id].connections.load(Relaxed),
            busy: (busy_us / 1e6).min(1.0),
            commands_per_second: commands,
            commands_per_round: commands / rounds.max(1.0),
        });
        self.commands.merge(&server.command_stats);
        self.latency.merge(&server.latency);
        let (log, length_max) = (&server.slow.entries, server.settings.slowlog_max);
        self.slow_length = self.slow_length.map(|length| (length + log.len()).min(length_max));
        if let Some(slow) = &mut self.slow {
            slow.extend(log.iter().take(slow_entries).cloned());
            slow.sort_by_key(|entry| Reverse(entry.id));
            slow.truncate(slow_entries.min(length_max));
        }
        self
    }

    /// Those that have been sent, by name.
    pub fn used_commands(&self) -> impl Iterator<Item = (&'static str, &CommandCounter)> {
        let all = rows::ALL.iter().map(|spec| spec.name).zip(&self.commands.commands);
        all.filter(|(_, counter)| counter.calls + counter.rejected > 0)
    }
}
