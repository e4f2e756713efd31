//! The primary's side of a full sync: collects the replicas that need one, and sends the same
//! snapshot to all that need the same RDB version.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_process::temporary_files;
use ringfort_replication::primary::{Framing, SyncSettings};
use ringfort_replication::snapshot::Owner;
use ringfort_server::tasks::blocking;
use ringfort_server::{Role, lock};
use ringfort_store::rdb::NewerVersions;

use crate::persistence::load::{self, is_data_partial};
use crate::persistence::snapshot::sinks::Sink;
use crate::persistence::snapshot::{
    SnapshotOptions, cut, file_sink, forget_sink, release, stream, try_reserve,
};
use crate::replication::payload::{
    PayloadSource, WaitingReplica, begin_payload, fail_payload, send_file,
};
use crate::replication::session::connection_at;
use crate::worker::{Worker, WorkerHandle};

pub fn sync_settings(worker: &Worker) -> SyncSettings {
    let config = &worker.node().config;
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
pub fn start_sync_if_due(worker: &mut Worker) {
    let settings = sync_settings(worker);
    let waiters = {
        let mut waiting = lock(&worker.node().shared.replication.waiting);
        let Some(first) = waiting.first() else { return };
        let waited = worker.server().now().mono_ms().saturating_sub(first.since_ms);
        // An election or a quorum may be waiting for a synchronous replica.
        let is_urgent = waiting.iter().any(|waiting| waiting.replica.ticket.is_some());
        let is_due =
            (is_urgent || settings.is_due(waiting.len(), waited)) && !is_data_partial(worker);
        let ids = || waiting.iter().map(|waiting| waiting.replica.id).collect();
        if !is_due || !try_reserve(worker, Owner::Replicas(ids())) {
            return;
        }
        std::mem::take(&mut *waiting)
    };
    // The first replica's worker is the streamer, which saves one message per chunk.
    let streamer = waiters[0].address.worker;
    worker.post(streamer, move |worker| {
        let handle = worker.server().handle();
        worker.server_mut().spawn(sync(handle, waiters, settings.is_diskless));
    });
}

/// Performs one full sync: takes a snapshot and sends it to all `waiters`. With `diskless` it is
/// streamed to the replicas that support this; all others are served from a temporary file.
async fn sync(worker: WorkerHandle, mut waiters: Vec<WaitingReplica>, diskless: bool) {
    for waiting in waiters.iter_mut().filter(|_| !diskless) {
        waiting.framing = Framing::Length;
    }
    let versions = waiters[0].newer_versions;
    let omits = waiters.iter().all(|waiting| waiting.framing == Framing::Interleaved);
    let options = SnapshotOptions::for_replicas(&worker.borrow(), waiters.len(), versions, omits);
    let mut cut = cut(&worker, options).await;
    let shared = Arc::clone(&worker.borrow().node().shared);
    // The version that different servers have in common may lack data that each could read.
    let best_of = |versions: NewerVersions| versions.best_for(cut.newer_data);
    for later in waiters.extract_if(.., |it| best_of(it.newer_versions) != best_of(versions)) {
        forget_sink(&mut worker.borrow_mut(), later.replica.id);
        worker.borrow_mut().post(later.address.worker, move |worker| {
            if connection_at(worker, later.address).is_some() {
                lock(&worker.node().shared.replication.waiting).push(later);
            }
        });
    }
    let (filed, streamed): (Vec<_>, Vec<_>) =
        waiters.into_iter().partition(|waiting| waiting.framing == Framing::Length);
    let target = if streamed.is_empty() { "disk" } else { "replicas sockets" };
    ringfort_server::notice!("Starting BGSAVE for SYNC with target: {target}");
    let streamer = worker.borrow().server().id();
    let (replid, database) = (cut.replid, cut.database.unwrap_or(0));
    for (waiting, reader) in streamed.iter().chain(&filed).cloned().zip(cut.readers.drain(..)) {
        shared.replication.counters.sync_full.fetch_add(1, Relaxed);
        let source = reader.map(|reader| PayloadSource { replid, reader, database, streamer });
        worker.borrow_mut().post(waiting.address.worker, move |worker| match source {
            Some(source) => begin_payload(worker, &waiting, source),
            None => fail_payload(worker, waiting.address),
        });
    }
    let mut sinks: Vec<_> = streamed.iter().map(|it| Sink::Replica(it.address)).collect();
    // Replicas that need a length prefix are served from a temporary file.
    let mut file = None;
    if !filed.is_empty() {
        let (sink, answer, path) = {
            let mut worker = worker.borrow_mut();
            let path = temporary_files::name_for_sync();
            let (sink, answer) = file_sink(&mut worker, path.clone());
            (sink, answer, path)
        };
        sinks.push(Sink::File(Some(sink)));
        file = Some((answer, path));
    }
    stream(&worker, cut, sinks).await;
    let mut is_taken = !lock(&shared.persistence.snapshot).schedule.is_cancelled();
    if let Some((answer, path)) = file {
        let done = answer.await;
        let opened = match done {
            Ok(_) => load::open(&worker, &path).await,
            Err(error) => Err(error),
        };
        if let Err(error) = &opened {
            ringfort_server::warning!("BGSAVE for replication failed: {error}");
            is_taken &= !streamed.is_empty();
        }
        for waiting in filed {
            let file = opened.as_ref().ok().cloned();
            worker.borrow_mut().post(waiting.address.worker, move |worker| match file {
                Some(file) => send_file(worker, waiting.address, file),
                None => fail_payload(worker, waiting.address),
            });
        }
        let _ = blocking(&worker, move || std::fs::remove_file(&path)).await;
    }
    lock(&shared.persistence.snapshot).since_snapshot_point().end(is_taken);
    release(&worker);
}
