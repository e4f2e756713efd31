//! AOF maintenance: configuration changes, periodic checks, promotion and shutdown.

use std::sync::Arc;

use ringfort_apply::hold;
use ringfort_config::Config;
use ringfort_net::clock::monotonic_us;
use ringfort_replication::append_only::AofPosition;
use ringfort_resp::log_text;
use ringfort_server::conditions::{until, until_or_deadline};
use ringfort_server::facts::Change;
use ringfort_server::holds::{Cause, FOREVER};
use ringfort_server::tasks::{blocking_io, on_worker};
use ringfort_server::{Handle, lock};

use crate::append_only::rewrite::{Rewrite, rewrite_if_due};
use crate::load::is_data_partial;
use crate::{Context, PersistenceError, snapshot};

/// Records AOF latencies, and suspends applying the primary's stream while the AOF fails or
/// lags. Runs periodically on worker 0.
pub fn watch_append_only<C: Context>(cx: &mut C) {
    let appender = cx.persistence().shared.append_only.appender();
    for (event, took_us) in appender.iter().flat_map(|appender| appender.stats.take_latencies()) {
        cx.note_latency(event, took_us);
    }
    let is_behind = appender.is_some_and(|appender| match appender.is_failing() {
        true => !cx.config().replication.replica_ignore_disk_write_errors,
        false => appender.is_far_behind(),
    });
    match is_behind {
        true => cx.start_hold(Cause::AofBehind, FOREVER),
        false => cx.end_hold(Cause::AofBehind),
    }
}

/// Starts or stops the AOF after `appendonly` has changed. `inside` means that this runs in a
/// transaction, which a rewrite has to wait for. `change` is the lock on configuration changes; it
/// is released before any wait.
pub async fn reconfigure<C: Context>(cx: &Handle<C>, inside: bool, change: Change<Config>) {
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    let file = &shared.append_only;
    let is_wanted = cx.borrow().config().persistence.appendonly;
    lock(&file.rewrites).schedule(is_wanted && file.appender().is_none());
    if is_wanted {
        rewrite_if_due(&mut *cx.borrow_mut());
        if inside || file.rewrite_report().is_scheduled {
            ringfort_server::notice!("{}", log_text::AOF_REWRITE_SCHEDULED);
        }
        return;
    }
    let closed = file.close();
    let under_way = {
        // If the rewrite ended between the check and the cancellation, another snapshot could be
        // cancelled instead. This lock keeps it from ending.
        let rewrites = lock(&file.rewrites);
        let since_ms = rewrites.report().since_ms;
        if since_ms.is_some() {
            ringfort_server::notice!(
                "{}: cancelling its snapshot",
                log_text::AOF_REWRITE_CANCELLING
            );
            snapshot::cancel(&mut *cx.borrow_mut());
        }
        since_ms
    };
    if inside {
        return;
    }
    // The rewrite needs stripe locks to finish, and a transaction that holds them all may be
    // waiting to change the configuration.
    drop(change);
    // Flush before replying, because the client may then copy the files. A failure is logged.
    if let Some(closed) = closed {
        let _ = blocking_io(cx, move || closed.flush()).await;
    }
    if under_way.is_some() {
        until(cx, move |_| shared.append_only.rewrite_report().since_ms != under_way).await;
    }
}

/// Writes the replication log to the AOF, up to its current end, and fsyncs it. Does nothing
/// without an AOF.
pub async fn sync(cx: &Handle<impl Context>) -> Result<(), PersistenceError> {
    let appender = cx.borrow().persistence().shared.append_only.appender();
    let Some(appender) = appender else { return Ok(()) };
    Ok(blocking_io(cx, move || appender.flush()).await?)
}

/// Returns whether the first AOF rewrite is still running after a short wait. Used at shutdown:
/// exiting now would leave older files for the next startup to load.
///
/// After a failed rewrite this instead awaits one more attempt, unless `is_forced` (SHUTDOWN
/// FORCE). If that fails too, waiting would not help, and the node may exit.
pub async fn is_awaiting_base<C: Context>(cx: &Handle<C>, is_forced: bool) -> bool {
    const PATIENCE_US: u64 = 2_000_000;
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    if !lacks_base(&*cx.borrow()) {
        return false;
    }
    let failures = {
        let mut rewrites = lock(&shared.append_only.rewrites);
        if rewrites.report().since_ms.is_none() {
            rewrites.schedule(true);
        }
        rewrites.report().failures_in_a_row
    };
    rewrite_if_due(&mut *cx.borrow_mut());
    let has_ended = move |cx: &mut C| {
        !lacks_base(cx)
            || cx.persistence().shared.append_only.rewrite_report().failures_in_a_row > failures
    };
    if failures > 0 && !is_forced {
        until(cx, has_ended).await;
    } else if !until_or_deadline(cx, monotonic_us() + PATIENCE_US, has_ended).await {
        return true;
    }
    if lacks_base(&*cx.borrow()) {
        ringfort_server::warning!(
            "The initial AOF cannot be written, so no AOF has the current data."
        );
    }
    false
}

/// Rewrites the AOF before the promotion of a replica that has evicted keys or accepted writes.
/// Those changes are not in the log, so only a rewrite can store them. Writes must be paused.
pub async fn store_local_writes(cx: &Handle<impl Context>) {
    if !cx.borrow().config().persistence.appendonly {
        return;
    }
    ringfort_server::notice!(
        "The promotion waits for an AOF rewrite that stores this replica's own changes"
    );
    snapshot::interrupt(cx).await;
    let rewrite = Rewrite::begin(&*cx.borrow());
    if rewrite.run(cx).await.is_err() {
        // Commands appended to the old files would be replayed on the wrong data. The rewrite is
        // retried in the background.
        cx.borrow().persistence().shared.append_only.close();
    }
}

/// Rewrites the AOF of a replica with its clients' writes, for a shutdown. Writes must be paused. A
/// failure is logged, and leaves the previous files.
pub async fn store_local_writes_at_shutdown(cx: &Handle<impl Context>) {
    ringfort_server::notice!("The shutdown rewrites the AOF, to store this replica's own writes");
    snapshot::interrupt(cx).await;
    if is_data_partial(&*cx.borrow()) {
        return snapshot::release(cx);
    }
    let rewrite = Rewrite::begin(&*cx.borrow());
    let _ = rewrite.run(cx).await;
}

/// Waits before a promotion until the AOF has a base with the current data; otherwise a crash would
/// lose acknowledged writes. Stops waiting if the rewrite fails, so that a bad disk cannot block a
/// failover.
pub async fn wait_for_base<C: Context>(cx: &Handle<C>) {
    let is_coming = |cx: &C| {
        lacks_base(cx)
            && cx.persistence().shared.append_only.rewrite_report().failures_in_a_row == 0
    };
    if is_coming(&cx.borrow()) {
        ringfort_server::notice!("The promotion waits until the AOF has the current data");
    }
    until(cx, move |cx| !is_coming(cx)).await;
}

fn lacks_base(cx: &impl Context) -> bool {
    cx.config().persistence.appendonly
        && !is_data_partial(cx)
        && cx.persistence().shared.append_only.synced().is_none()
}

/// Flushes the AOF at shutdown and appends the replication position, unless this is a replica whose
/// data has diverged. Client writes must have stopped.
pub async fn end(cx: &Handle<impl Context>) {
    hold::begin(cx).await;
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    // Read these on the link's worker, so that a full sync cannot change them halfway.
    let last = on_worker(cx, 0, move |cx| {
        let identity = shared.history.identity();
        let replid = identity.replid();
        let offset = shared.history.log.end();
        drop(identity);
        let database = cx.stream().database as u32;
        // After its own writes or evictions, a replica's data matches no offset in the stream.
        let is_exact = !shared.history.has_diverged();
        let line = move |checksum| AofPosition { replid, offset, database, checksum }.line();
        let line = if is_exact { Some(line) } else { None };
        Some((shared.append_only.appender()?, line))
    });
    let Some((appender, line)) = last.await else { return };
    ringfort_server::notice!("Flushing the AOF to disk");
    let flush = move || line.map_or_else(|| appender.flush(), |line| appender.flush_with(line));
    if let Err(error) = blocking_io(cx, flush).await {
        ringfort_server::warning!("Cannot fsync the AOF: {error}");
    }
}
