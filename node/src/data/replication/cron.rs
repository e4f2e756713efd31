//! Periodic replication work, ten times per second. Each worker checks its own replicas; worker 0
//! also does the node-wide work.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_server::Role;

use super::lock;
use crate::data::replication::append_only::maintenance::watch_append_only;
use crate::data::replication::append_only::rewrite::rewrite_if_due;
use crate::data::replication::link::watch_link;
use crate::data::replication::load::is_data_partial;
use crate::data::replication::pace::run_pace_cron;
use crate::data::replication::publish::{append_keyless, trim_backlog};
use crate::data::replication::role::update_restrictions;
use crate::data::replication::serve::{close_replicas, watch_replicas};
use crate::data::replication::snapshot::save::{start_save, start_scheduled_save};
use crate::data::replication::snapshot::start_sync_if_due;
use crate::data::slot_moves::gives_slots;
use crate::data::worker::Worker;

pub fn run_replication_cron(worker: &mut Worker) {
    watch_replicas(worker);
    run_pace_cron(worker);
    if worker.server().id() == 0 {
        watch_link(worker);
        start_sync_if_due(worker);
        update_restrictions(worker);
        ping_replicas(worker);
        trim_log(worker);
        start_scheduled_save(worker);
        save_if_due(worker);
        watch_append_only(worker);
        rewrite_if_due(worker);
    }
}

/// Sends replicas a PING every `repl-ping-replica-period`, so that they do not time out on an
/// idle primary.
fn ping_replicas(worker: &mut Worker) {
    let period_ms =
        u64::from(worker.node().config.replication.repl_ping_replica_period_seconds) * 1000;
    let replication = Arc::clone(&worker.node().shared.replication);
    let now_ms = worker.server().now().mono_ms();
    // A cluster advertises only replicas with a nonzero offset, so ping at once if the stream
    // is still empty.
    let has_said_nothing = worker.node().config.cluster.cluster_enabled
        && replication.log.is_active()
        && replication.log.end() == 0;
    let is_due =
        has_said_nothing || now_ms.saturating_sub(replication.pinged_ms.load(Relaxed)) >= period_ms;
    if replication.is_replica() || !is_due || replication.replicas().is_empty() {
        return;
    }
    replication.pinged_ms.store(now_ms, Relaxed);
    append_keyless(worker, b"*1\r\n$4\r\nPING\r\n");
}

/// Trims the backlog to its size, and frees it after `repl-backlog-ttl` without replicas.
/// Writes are not logged after that, so the replication ID changes.
fn trim_log(worker: &mut Worker) {
    let replication = Arc::clone(&worker.node().shared.replication);
    let config = &worker.node().config.replication;
    trim_backlog(worker);
    let ttl_ms = (config.repl_backlog_ttl_seconds as u64).saturating_mul(1000);
    let now_ms = worker.server().now().mono_ms().max(1);
    let needed = replication.is_replica()
        || worker.node().config.persistence.appendonly
        || !replication.log.is_active()
        || ttl_ms == 0
        || gives_slots(worker)
        || !replication.replicas().is_empty();
    if needed {
        replication.idle_since_ms.store(0, Relaxed);
        return;
    }
    let _ = replication.idle_since_ms.compare_exchange(0, now_ms, Relaxed, Relaxed);
    if now_ms - replication.idle_since_ms.load(Relaxed) < ttl_ms {
        return;
    }
    crate::notice!(
        "Replication backlog freed after {} seconds without connected replicas.",
        config.repl_backlog_ttl_seconds
    );
    replication.identity().replace(crate::random::replid());
    replication.log.stop();
    worker.post_all(|worker| {
        worker.keyspace_mut().propagated.enabled = false;
        worker.keyspace_mut().propagated.clear();
        // A replica that has just connected would wait for a log that has ended.
        close_replicas(worker);
    });
}

/// Starts a background save if one of the `save` points has been reached.
fn save_if_due(worker: &mut Worker) {
    const RETRY_S: i64 = 5;
    let points = &worker.node().config.persistence.save.0;
    if points.is_empty() || is_data_partial(worker) {
        return;
    }
    let changes: u64 =
        worker.shared().workers.iter().map(|worker| worker.changes.load(Relaxed)).sum();
    let now_s = worker.server().now().wall_ms / 1000;
    let due = {
        let report = lock(&worker.node().shared.replication.snapshot);
        let changes = changes.saturating_sub(report.dirty_saved);
        let last_s = report.last_save_s.max(worker.shared().server.started_ms / 1000);
        let rests = report.last_save_failed && now_s - report.last_try_s <= RETRY_S;
        points
            .iter()
            .find(|point| changes >= point.changes as u64 && now_s - last_s > point.seconds)
            .filter(|_| !report.busy && !rests)
            .cloned()
    };
    if let Some(point) = due {
        crate::notice!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
        start_save(worker);
    }
}
