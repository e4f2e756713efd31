//! Periodic work: timeouts, heartbeats for replicas, and freeing the backlog.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_persistence::snapshot::sinks::drop_stalled_replicas;
use ringfort_server::lock;

use crate::barrier::fail_uncommitted;
use crate::full_sync::start_sync_if_due;
use crate::link::incoming::throttle_link_load;
use crate::link::watch_link;
use crate::progress::measure_rate;
use crate::publish::{append_keyless, has_backlog_expired, trim_backlog};
use crate::role::update_restrictions;
use crate::serve::{close_replicas, watch_replicas};
use crate::synchronous::{driver, gate};
use crate::{Context, channels, monitoring, restart, transfers};

/// Sends replicas a PING every `repl-ping-replica-period`, so that they do not time out on an
/// idle primary.
fn ping_replicas(cx: &mut impl Context) {
    let period_ms = u64::from(cx.config().replication.repl_ping_replica_period_seconds) * 1000;
    let shared = Arc::clone(&cx.replication().shared);
    let now_ms = cx.now().mono_ms();
    // A cluster advertises only replicas with a nonzero offset, so ping at once if the stream
    // is still empty.
    let is_stream_empty = cx.config().cluster.cluster_enabled
        && shared.history.log.is_active()
        && shared.history.log.end() == 0;
    let is_due =
        is_stream_empty || now_ms.saturating_sub(shared.pinged_ms.load(Relaxed)) >= period_ms;
    if shared.history.is_replica() || !is_due || shared.replicas().is_empty() {
        return;
    }
    shared.pinged_ms.store(now_ms, Relaxed);
    append_keyless(cx, b"*1\r\n$4\r\nPING\r\n");
}

/// Trims the backlog to its size, and frees it after `repl-backlog-ttl` without replicas.
/// Writes are not logged after that, so the replication ID changes. A slot export needs the log.
fn trim_log(cx: &mut impl Context, is_exporting: bool) {
    let shared = Arc::clone(&cx.replication().shared);
    let config = &cx.config().replication;
    trim_backlog(cx);
    let now_ms = cx.now().mono_ms().max(1);
    let needed = shared.history.is_replica()
        || is_exporting
        || shared.synchronous.is_member()
        || !shared.replicas().is_empty()
        || !lock(&shared.waiting).is_empty()
        || !transfers::all(cx).is_empty()
        || channels::has_reservations(cx);
    shared.was_backlog_needed.fetch_or(needed, Relaxed);
    if needed || !shared.history.log.is_active() {
        shared.idle_since_ms.store(0, Relaxed);
        return;
    }
    let _ = shared.idle_since_ms.compare_exchange(0, now_ms, Relaxed, Relaxed);
    if !has_backlog_expired(cx) || cx.config().persistence.appendonly {
        return;
    }
    ringfort_server::notice!(
        "Freed the backlog, which no replica has used for {} seconds",
        config.repl_backlog_ttl_seconds
    );
    shared.history.update(|history| history.stop_log(ringfort_process::random::replid()));
    cx.post_all(|cx| {
        cx.keyspace_mut().propagated.enabled = false;
        cx.keyspace_mut().propagated.clear();
        // A replica that has just connected would wait for a log that has ended.
        close_replicas(cx);
    });
}

/// Runs ten times per second on each worker. `is_exporting` keeps the backlog from being freed,
/// because a slot export reads the log.
pub fn run_periodic_work(cx: &mut impl Context, is_exporting: bool) {
    watch_replicas(cx);
    fail_uncommitted(cx, cx.now().mono_ms(), gate::Failure::TimedOut);
    let has_waiting_replicas = !lock(&cx.replication().shared.waiting).is_empty();
    drop_stalled_replicas(cx, has_waiting_replicas);
    throttle_link_load(cx);
    if cx.id() == 0 {
        watch_link(cx);
        driver::tick_if_enabled(cx);
        transfers::expire_transfers(cx);
        channels::watch_channels(cx);
        measure_rate(cx);
        start_sync_if_due(cx);
        update_restrictions(cx);
        restart::tick(cx);
        monitoring::update_file(cx);
        ping_replicas(cx);
        trim_log(cx, is_exporting);
    }
}
