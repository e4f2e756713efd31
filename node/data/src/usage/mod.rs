//! Attributes the cost of commands to slots and keys, for CLUSTER SLOT-STATS and HOTKEYS.
//!
//! Each worker counts the commands that it runs, and those two commands add up the workers' counts.
//! While both are off, the server does not report commands at all.

pub mod hot_keys;
pub mod slots;
mod top_keys;

use hot_keys::HotKeyCounts;
use ringfort_commands::table::{Command, Flags};
use ringfort_server::{CommandCost, lock};
use slots::SlotUsage;

use crate::worker::Worker;

#[derive(Default)]
pub struct WorkerUsage {
    /// `None` unless `cluster-slot-stats-enabled` is on in a cluster.
    pub slots: Option<SlotUsage>,
    /// This worker's part of the current or last HOTKEYS session.
    pub hot_keys: Option<HotKeyCounts>,
}

/// Starts or stops measuring on this worker, to match the configuration and the node's HOTKEYS
/// session.
pub fn update_measuring(worker: &mut Worker) {
    let (node, server, _) = worker.parts();
    let metrics = node.config.valkey.cluster_slot_stats_enabled;
    let usage = &mut node.usage;
    if node.cluster.is_some() && (metrics.cpu || metrics.net) {
        let replicas = node.shared.replication.replicas().len();
        usage.slots.get_or_insert_with(SlotUsage::new).set_replicas(replicas);
    } else {
        usage.slots = None;
    }
    let session = lock(&node.shared.hot_keys).clone();
    let old = usage.hot_keys.take();
    usage.hot_keys = session.map(|session| {
        old.filter(|counts| counts.is_of(&session)).unwrap_or_else(|| HotKeyCounts::new(session))
    });
    let tracks_keys = usage.hot_keys.as_ref().is_some_and(|counts| counts.session().is_active());
    server.measure_commands(usage.slots.is_some() || tracks_keys);
}

/// Notices the end of a HOTKEYS session's DURATION, and changes in the number of replicas. Called
/// periodically.
pub fn watch_measuring(worker: &mut Worker) {
    if worker.server().measures_commands() {
        update_measuring(worker);
    }
}

/// Counts a command that has just run on this worker.
pub fn count_usage(worker: &mut Worker, command: &Command, cost: &CommandCost) {
    let (node, _, keyspace) = worker.parts();
    // A replica's writes come from its primary, which gets no replies.
    let is_answered = !(keyspace.settings.is_replica && command.spec.flags.contains(Flags::WRITE));
    let cost = CommandCost { reply_bytes: if is_answered { cost.reply_bytes } else { 0 }, ..*cost };
    if let Some(slots) = &mut node.usage.slots {
        slots.add_command(command, cost);
    }
    if let Some(counts) = &mut node.usage.hot_keys {
        counts.add_command(command, cost, || keyspace.next_random());
    }
}

/// Counts the worker's pending propagated commands as traffic to the replicas.
#[inline]
pub fn count_propagated(worker: &mut Worker) {
    let (node, _, keyspace) = worker.parts();
    if let Some(slots) = &mut node.usage.slots {
        slots.add_propagated(&keyspace.propagated);
    }
}
