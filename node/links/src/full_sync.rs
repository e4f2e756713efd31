//! The primary's side of a full sync: collects the replicas that need one, and sends the same
//! snapshot to all that need the same RDB version.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_persistence::load::{self, is_data_partial};
use ringfort_persistence::snapshot::sinks::Sink;
use ringfort_persistence::snapshot::{
    SnapshotOptions, file_sink, forget_sink, rdb_version, release, stream, take_point, try_reserve,
};
use ringfort_process::temporary_files;
use ringfort_replication::primary::{Framing, SyncSettings};
use ringfort_replication::snapshot::Owner;
use ringfort_server::tasks::blocking;
use ringfort_server::{Handle, lock};
use ringfort_store::rdb::NewerVersions;

use crate::Context;
use crate::payload::{
    PayloadSource, WaitingReplica, begin_payload, deliver, fail_payload, send_file,
};
use crate::session::connection_at;
use crate::synchronous::commit;

/// Returns the directives that decide how and when a full sync starts.
pub fn sync_settings(cx: &impl Context) -> SyncSettings {
    let config = &cx.config();
    SyncSettings {
        is_diskless: config.replication.repl_diskless_sync,
        delay_ms: u64::from(config.replication.repl_diskless_sync_delay_seconds) * 1000,
        replicas_max: config.replication.repl_diskless_sync_max_replicas as usize,
        allows_interleaved: config.replication.repl_interleaved_sync,
        allows_rdb_channel: config.replication.repl_rdb_channel,
        allows_dual_channel: config.valkey.dual_channel_replication,
    }
}

/// Starts a full sync once the first waiting replica has waited for `repl-diskless-sync-delay`,
/// or `repl-diskless-sync-max-replicas` are waiting. With `repl-diskless-sync no` it starts
/// immediately. Runs on worker 0.
pub fn start_sync_if_due(cx: &mut impl Context) {
    let settings = sync_settings(cx);
    let waiters = {
        let mut waiting = lock(&cx.replication().shared.waiting);
        let Some(first) = waiting.first() else { return };
        let waited = cx.now().mono_ms().saturating_sub(first.since_ms);
        // An election or a quorum may be waiting for a synchronous replica, so it skips the delay.
        let is_urgent = waiting.iter().any(|waiting| waiting.replica.ticket.is_some());
        let is_due = (is_urgent || settings.is_due(waiting.len(), waited)) && !is_data_partial(cx);
        let ids = || waiting.iter().map(|waiting| waiting.replica.id).collect();
        if !is_due || !try_reserve(cx, Owner::Replicas(ids())) {
            return;
        }
        std::mem::take(&mut *waiting)
    };
    // The first replica's worker is the streamer, which saves one message per chunk.
    let streamer = waiters[0].address.worker;
    cx.post(streamer, move |cx| {
        let handle = cx.task_handle();
        cx.spawn(sync(handle, waiters, settings.is_diskless));
    });
}

/// Performs one full sync: takes a snapshot and sends it to all `waiters`. With `diskless` it is
/// streamed to the replicas that support this; all others are served from a temporary file.
async fn sync(cx: Handle<impl Context>, mut waiters: Vec<WaitingReplica>, diskless: bool) {
    if !diskless {
        for waiting in &mut waiters {
            waiting.framing = Framing::Length;
        }
    }
    let versions = waiters[0].newer_versions;
    let omits = waiters.iter().all(|waiting| waiting.framing == Framing::Interleaved);
    let options = SnapshotOptions::for_replicas(
        &*cx.borrow(),
        waiters.len(),
        versions,
        omits,
        commit::log_end,
    );
    let mut point = take_point(&cx, options).await;
    let shared = Arc::clone(&cx.borrow().replication().shared);
    // An RDB version that different servers all read may lack data that each could get in its own
    // best version. So replicas that need another version wait for the next snapshot.
    let best_of = |versions: NewerVersions| {
        versions.best_for(point.newer_data).unwrap_or_else(|| rdb_version(&*cx.borrow(), versions))
    };
    for later in
        waiters.extract_if(.., |waiting| best_of(waiting.newer_versions) != best_of(versions))
    {
        forget_sink(&mut *cx.borrow_mut(), later.replica.id);
        cx.borrow_mut().post(later.address.worker, move |cx| {
            if connection_at(cx, later.address).is_some() {
                lock(&cx.replication().shared.waiting).push(later);
            }
        });
    }
    if let Some(omitted) = point.omitted_data() {
        for waiting in &waiters {
            warn_of_omitted_data(&*cx.borrow(), &waiting.replica.name(), omitted);
        }
    }
    let (filed, streamed): (Vec<_>, Vec<_>) =
        waiters.into_iter().partition(|waiting| waiting.framing == Framing::Length);
    let target = if streamed.is_empty() { "disk" } else { "the replicas' sockets" };
    ringfort_server::notice!("Starting a snapshot for a full sync, to {target}");
    let streamer = cx.borrow().id();
    let replid = point.replid;
    let database = point.database.unwrap_or(0);
    for (waiting, reader) in streamed.iter().chain(&filed).cloned().zip(point.readers.drain(..)) {
        shared.counters.sync_full.fetch_add(1, Relaxed);
        let source = reader.map(|reader| PayloadSource { replid, reader, database, streamer });
        cx.borrow_mut().post(waiting.address.worker, move |cx| match source {
            Some(source) => begin_payload(cx, &waiting, source),
            None => fail_payload(cx, waiting.address),
        });
    }
    let mut sinks: Vec<_> =
        streamed.iter().map(|waiting| Sink::Replica(waiting.address, deliver)).collect();
    // Replicas that need a length prefix are served from a temporary file.
    let mut file = None;
    if !filed.is_empty() {
        let (sink, answer, path) = {
            let mut cx = cx.borrow_mut();
            let path = temporary_files::name_for_sync();
            let (sink, answer) = file_sink(&mut *cx, path.clone());
            (sink, answer, path)
        };
        sinks.push(Sink::File(Some(sink)));
        file = Some((answer, path));
    }
    stream(&cx, point, sinks).await;
    let mut is_taken = !shared.persistence.is_snapshot_cancelled();
    if let Some((answer, path)) = file {
        let done = answer.await;
        let opened = match done {
            Ok(_) => load::open(&cx, &path).await,
            Err(error) => Err(error),
        };
        if let Err(error) = &opened {
            ringfort_server::warning!("The snapshot for a full sync failed: {error}");
            is_taken &= !streamed.is_empty();
        }
        for waiting in filed {
            let file = opened.as_ref().ok().cloned();
            cx.borrow_mut().post(waiting.address.worker, move |cx| match file {
                Some(file) => send_file(cx, waiting.address, file),
                None => fail_payload(cx, waiting.address),
            });
        }
        let _ = blocking(&cx, move || std::fs::remove_file(&path)).await;
    }
    shared.persistence.note_snapshot_ended(is_taken);
    release(&cx);
}

/// Warns that the snapshot for `replica` lacks the `omitted` data, which the replica cannot notice.
fn warn_of_omitted_data(cx: &impl Context, replica: &str, omitted: &str) {
    let warning = format!(
        "The full sync of replica {replica} omits {omitted}, which its RDB version cannot store. \
         Upgrade the replica, or set rdb-compat to a version that it reads: 12 for Redis 7.4, or \
         14 for Redis 8.8"
    );
    if lock(&cx.replication().shared.sync_warnings).should_warn(&warning, cx.now().mono_ms()) {
        ringfort_server::warning!("{warning}");
    }
}
