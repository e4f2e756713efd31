//! The primary's side of a full sync: collects the replicas that need one, and sends them all the
//! same snapshot.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_server::tasks::blocking;
use ringfort_server::{Role, lock};

use crate::data::persistence::load::{self, is_data_partial};
use crate::data::persistence::snapshot::gather::SinkKind;
use crate::data::persistence::snapshot::{
    SnapshotOptions, WantedBy, cut, file_sink, release, stream, try_reserve,
};
use crate::data::replication::serve::{
    WaitingReplica, begin_payload, fail_payload, full_resync_line, send_file,
};
use crate::data::worker::{Worker, WorkerHandle};
use crate::startup::temporary_files;

/// Starts a full sync once the first waiting replica has waited for `repl-diskless-sync-delay`,
/// or `repl-diskless-sync-max-replicas` are waiting. With `repl-diskless-sync no` it starts
/// immediately. Runs on worker 0.
pub fn start_sync_if_due(worker: &mut Worker) {
    let config = &worker.node().config.replication;
    let delay_ms = u64::from(config.repl_diskless_sync_delay_seconds) * 1000;
    let enough = config.repl_diskless_sync_max_replicas as usize;
    let diskless = config.repl_diskless_sync;
    let waiters = {
        let mut waiting = lock(&worker.node().shared.replication.waiting);
        let Some(first) = waiting.first() else { return };
        let waited = worker.server().now().mono_ms().saturating_sub(first.since_ms);
        if is_data_partial(worker) {
            return;
        }
        let is_due = !diskless || waited >= delay_ms || enough > 0 && waiting.len() >= enough;
        if !is_due || !try_reserve(worker) {
            return;
        }
        let ids = waiting.iter().map(|waiting| waiting.replica.id).collect();
        lock(&worker.node().shared.persistence.snapshot).wanted_by = WantedBy::Replicas(ids);
        std::mem::take(&mut *waiting)
    };
    // The first replica's worker is the streamer, which saves one message per chunk.
    let streamer = waiters[0].address.worker;
    worker.post(streamer, move |worker| {
        let handle = worker.server().handle();
        worker.server_mut().spawn(sync(handle, waiters, diskless));
    });
}

/// Performs one full sync: takes a snapshot and sends it to all `waiters`. With `diskless` it is
/// streamed to the replicas that support this; all others are served from a temporary file.
async fn sync(worker: WorkerHandle, waiters: Vec<WaitingReplica>, diskless: bool) {
    let (streamed, filed): (Vec<_>, Vec<_>) =
        waiters.into_iter().partition(|waiting| diskless && waiting.eof);
    let target = if streamed.is_empty() { "disk" } else { "replicas sockets" };
    crate::notice!("Starting BGSAVE for SYNC with target: {target}");
    let field_times = streamed.iter().chain(&filed).all(|waiting| waiting.field_times);
    let options =
        SnapshotOptions::for_replicas(&worker.borrow(), streamed.len() + filed.len(), field_times);
    let mut cut = cut(&worker, options).await;
    let mut readers = std::mem::take(&mut cut.readers).into_iter();
    let shared = Arc::clone(&worker.borrow().node().shared);
    let mark = crate::random::hex();
    let mark: [u8; 40] = mark.as_bytes().try_into().expect("the end mark has 40 digits");
    let line = full_resync_line(&cut.replid, cut.offset);
    let mut sinks = Vec::new();
    let streamer = worker.borrow().server().id();
    for waiting in streamed.iter().chain(&filed) {
        shared.replication.counters.sync_full.fetch_add(1, Relaxed);
        let mut first = if waiting.by_sync { Vec::new() } else { line.clone().into_bytes() };
        let by_file = !(diskless && waiting.eof);
        if !by_file {
            first.extend_from_slice(b"$EOF:");
            first.extend_from_slice(&mark);
            first.extend_from_slice(b"\r\n");
            sinks.push(SinkKind::Replica(waiting.address));
        }
        let reader = readers.next().flatten();
        let waiting = waiting.clone();
        worker.borrow_mut().post(waiting.address.worker, move |worker| {
            begin_payload(worker, &waiting, reader, first, streamer, by_file);
        });
    }
    // Replicas that need a length prefix are served from a temporary file.
    let mut file = None;
    if !filed.is_empty() {
        let (sink, answer, path) = {
            let mut worker = worker.borrow_mut();
            let path = temporary_files::name_for_sync();
            let (sink, answer) = file_sink(&mut worker, path.clone());
            (sink, answer, path)
        };
        sinks.push(SinkKind::File(Some(sink)));
        file = Some((answer, path));
    }
    stream(&worker, cut, sinks, mark).await;
    let mut is_taken = !lock(&shared.persistence.snapshot).is_unwanted;
    if let Some((answer, path)) = file {
        let done = answer.await;
        let opened = match done {
            Ok(_) => load::open(&worker, &path).await,
            Err(error) => Err(error),
        };
        if let Err(error) = &opened {
            crate::warning!("BGSAVE for replication failed: {error}");
            is_taken &= !streamed.is_empty();
        }
        for waiting in filed {
            let file = opened.as_ref().ok().cloned();
            worker.borrow_mut().post(waiting.address.worker, move |worker| match file {
                Some(file) => send_file(worker, &waiting, file),
                None => fail_payload(worker, waiting.address),
            });
        }
        let _ = blocking(&worker, move || std::fs::remove_file(&path)).await;
    }
    lock(&shared.persistence.snapshot).since_snapshot_point().end(is_taken);
    release(&worker);
}
