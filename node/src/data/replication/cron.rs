//! Periodic replication work, ten times per second. Each worker checks its own replicas; worker 0
//! also does the node-wide work.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_server::Role;

use super::lock;
use crate::data::worker::Worker;

impl Worker {
    pub fn run_replication_cron(&mut self) {
        self.watch_replicas();
        self.run_pace_cron();
        if self.server.id() == 0 {
            self.watch_link();
            self.start_sync_if_due();
            self.update_restrictions();
            self.ping_replicas();
            self.trim_log();
            self.start_scheduled_save();
            self.save_if_due();
            self.watch_append_only();
            self.rewrite_if_due();
        }
    }

    /// Sends replicas a PING every `repl-ping-replica-period`, so that they do not time out on an
    /// idle primary.
    fn ping_replicas(&mut self) {
        let period_ms = u64::from(self.config.replication.repl_ping_replica_period_seconds) * 1000;
        let replication = Arc::clone(&self.shared.replication);
        let now_ms = self.server.now().mono_ms();
        // A cluster advertises only replicas with a nonzero offset, so ping at once if the stream
        // is still empty.
        let has_said_nothing = self.config.cluster.cluster_enabled
            && replication.log.is_active()
            && replication.log.end() == 0;
        let is_due = has_said_nothing
            || now_ms.saturating_sub(replication.pinged_ms.load(Relaxed)) >= period_ms;
        if replication.is_replica() || !is_due || replication.replicas().is_empty() {
            return;
        }
        replication.pinged_ms.store(now_ms, Relaxed);
        self.append_keyless(b"*1\r\n$4\r\nPING\r\n");
    }

    /// Trims the backlog to its size, and frees it after `repl-backlog-ttl` without replicas.
    /// Writes are not logged after that, so the replication ID changes.
    fn trim_log(&mut self) {
        let replication = Arc::clone(&self.shared.replication);
        let config = &self.config.replication;
        self.trim_backlog();
        let ttl_ms = (config.repl_backlog_ttl_seconds as u64).saturating_mul(1000);
        let now_ms = self.server.now().mono_ms().max(1);
        let needed = replication.is_replica()
            || self.config.persistence.appendonly
            || !replication.log.is_active()
            || ttl_ms == 0
            || self.gives_slots()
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
        self.post_all(|worker| {
            worker.keyspace.propagated.enabled = false;
            worker.keyspace.propagated.clear();
            // A replica that has just connected would wait for a log that has ended.
            worker.close_replicas();
        });
    }

    /// Starts a background save if one of the `save` points has been reached.
    fn save_if_due(&mut self) {
        const RETRY_S: i64 = 5;
        let points = &self.config.persistence.save.0;
        if points.is_empty() || self.is_data_partial() {
            return;
        }
        let changes: u64 =
            self.shared.workers.iter().map(|worker| worker.changes.load(Relaxed)).sum();
        let now_s = self.server.now().wall_ms / 1000;
        let due = {
            let report = lock(&self.shared.replication.snapshot);
            let changes = changes.saturating_sub(report.dirty_saved);
            let last_s = report.last_save_s.max(self.shared.server.started_ms / 1000);
            let rests = report.last_save_failed && now_s - report.last_try_s <= RETRY_S;
            points
                .iter()
                .find(|point| changes >= point.changes as u64 && now_s - last_s > point.seconds)
                .filter(|_| !report.busy && !rests)
                .cloned()
        };
        if let Some(point) = due {
            crate::notice!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
            self.start_save();
        }
    }
}
