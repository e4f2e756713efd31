//! Periodic work on the replication log: heartbeats for replicas, and freeing the backlog.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_server::{Role, lock};

use crate::replication::publish::{append_keyless, trim_backlog};
use crate::replication::serve::close_replicas;
use crate::replication::{channels, transfers};
use crate::worker::Worker;

/// Sends replicas a PING every `repl-ping-replica-period`, so that they do not time out on an
/// idle primary.
pub fn ping_replicas(worker: &mut Worker) {
    let period_ms =
        u64::from(worker.node().config.replication.repl_ping_replica_period_seconds) * 1000;
    let shared = Arc::clone(&worker.node().shared);
    let now_ms = worker.server().now().mono_ms();
    // A cluster advertises only replicas with a nonzero offset, so ping at once if the stream
    // is still empty.
    let has_said_nothing = worker.node().config.cluster.cluster_enabled
        && shared.history.log.is_active()
        && shared.history.log.end() == 0;
    let is_due = has_said_nothing
        || now_ms.saturating_sub(shared.replication.pinged_ms.load(Relaxed)) >= period_ms;
    if shared.history.is_replica() || !is_due || shared.replication.replicas().is_empty() {
        return;
    }
    shared.replication.pinged_ms.store(now_ms, Relaxed);
    append_keyless(worker, b"*1\r\n$4\r\nPING\r\n");
}

/// Trims the backlog to its size, and frees it after `repl-backlog-ttl` without replicas.
/// Writes are not logged after that, so the replication ID changes. A slot export needs the log.
pub fn trim_log(worker: &mut Worker, is_exporting: bool) {
    let shared = Arc::clone(&worker.node().shared);
    let config = &worker.node().config.replication;
    trim_backlog(worker);
    let ttl_ms = (config.repl_backlog_ttl_seconds as u64).saturating_mul(1000);
    let now_ms = worker.server().now().mono_ms().max(1);
    let needed = shared.history.is_replica()
        || worker.node().config.persistence.appendonly
        || !shared.history.log.is_active()
        || ttl_ms == 0
        || is_exporting
        || shared.synchronous.is_member()
        || !shared.replication.replicas().is_empty()
        || !lock(&shared.replication.waiting).is_empty()
        || !transfers::all(worker).is_empty()
        || channels::has_reservations(worker);
    if needed {
        shared.replication.idle_since_ms.store(0, Relaxed);
        return;
    }
    let _ = shared.replication.idle_since_ms.compare_exchange(0, now_ms, Relaxed, Relaxed);
    if now_ms - shared.replication.idle_since_ms.load(Relaxed) < ttl_ms {
        return;
    }
    ringfort_server::notice!(
        "Replication backlog freed after {} seconds without connected replicas.",
        config.repl_backlog_ttl_seconds
    );
    shared.history.update(|it| it.stop_log(ringfort_process::random::replid()));
    worker.post_all(|worker| {
        worker.keyspace_mut().propagated.enabled = false;
        worker.keyspace_mut().propagated.clear();
        // A replica that has just connected would wait for a log that has ended.
        close_replicas(worker);
    });
}
