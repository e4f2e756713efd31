//! Receives the payload of a full sync on the replica. `repl-diskless-load` selects how it is
//! loaded:
//!
//! | value | payload | old data |
//! | --- | --- | --- |
//! | `disabled` | written to a temporary file, verified, then loaded | served until verification ends, then flushed |
//! | `swapdb` | parsed as it arrives | served until the new data is complete |
//! | `on-empty-db` | like `swapdb` on a node without keys, otherwise like `disabled` | |
//!
//! With `swapdb`, memory must hold both datasets, and an incomplete payload leaves the old data
//! intact.
//!
//! Once the new data is installed, the node adopts the primary's replid, starts its log at the
//! primary's offset, and disconnects its own replicas ([`take_over`]). A temporary file then
//! becomes the AOF base or is renamed to `dbfilename`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_replication::bulk::{BulkReader, PayloadProgress};
use ringfort_replication::identity::Replid;
use ringfort_server::pause::{self, PauseBy, PauseMode};
use ringfort_server::tasks::{Reply, ReplyTo, blocking, on_all_workers, sleep_ms};
use ringfort_server::{ConnectionId, Role};

use crate::config::DisklessLoad;
use crate::data::persistence::append_only::rewrite::rewrite_if_due;
use crate::data::persistence::file_sink::{FileResult, FileSink};
use crate::data::persistence::load::{
    self, Duplicates, Loader, StreamPosition, drop_load, try_begin_load,
};
use crate::data::persistence::{Loading, PersistenceError, snapshot, stored};
use crate::data::replication::link::{LinkPhase, LinkState, become_streaming, set_state};
use crate::data::replication::serve::close_replicas;
use crate::data::worker::{Connection, Worker, WorkerHandle};
use crate::startup::temporary_files;

pub(super) struct Receive {
    pub(super) load_guard: load::LoadGuard,
    bulk: BulkReader,
    pub(super) sink: Sink,
    replid: Replid,
    offset: u64,
}

pub(super) enum Sink {
    Workers(Box<Loader>),
    /// The RDB of a full sync goes to a file. It keeps a temporary name until its data is
    /// installed, because a save may overwrite `dbfilename` at any time.
    File {
        sink: FileSink,
        done: Reply<FileResult>,
        path: PathBuf,
    },
}

/// Backpressure: a replica stops receiving a full sync while more than this many bytes wait to be
/// written to the RDB file.
const FILE_QUEUE_BYTES_MAX: usize = 8 << 20;

impl Receive {
    /// Returns whether the RDB of a full sync arrives faster than it can be loaded or written to
    /// disk.
    pub(super) fn is_ahead(&self) -> bool {
        match &self.sink {
            Sink::Workers(loader) => loader.is_ahead(),
            Sink::File { sink, .. } => sink.queued_bytes() > FILE_QUEUE_BYTES_MAX,
        }
    }
}

/// Prepares to receive the RDB of a full sync, which corresponds to the primary's `replid` and
/// `offset`. Returns `None` if another load is in progress.
pub(super) fn begin_receive(
    worker: &mut Worker,
    connection: &mut Connection,
    replid: Replid,
    offset: u64,
) -> Option<()> {
    let shared = Arc::clone(&worker.node().shared);
    let Some(load_guard) = try_begin_load(worker) else {
        let fault = "another load is in progress";
        crate::warning!("Cannot accept the MASTER synchronization DB: {fault}");
        shared.replication.link().last_fault = fault.to_owned();
        return None;
    };
    set_state(&shared, LinkState::Sync);
    let is_empty = worker.shared().workers.iter().all(|worker| worker.keys.load(Relaxed) == 0)
        && worker.keyspace().is_empty();
    let by_file = match worker.node().config.replication.repl_diskless_load {
        DisklessLoad::Disabled => true,
        DisklessLoad::OnEmptyDb => !is_empty,
        _ => false,
    };
    let now_s = worker.server().now().wall_ms / 1000;
    let sink = if by_file {
        let path = temporary_files::name_for_sync();
        let ((reply_to, done), load) = (ReplyTo::new(worker.server().id()), load_guard.number);
        let sink = FileSink::create(
            worker,
            path.clone(),
            |worker, _| resume_link_if_taken(worker),
            move |worker, done| {
                file_ended(worker, load, &done);
                reply_to.send(worker, done);
            },
        );
        Sink::File { sink, done, path }
    } else {
        let mode = if is_empty { Loading::REFUSING } else { Loading::SERVING };
        shared.persistence.loading.begin(mode, 0, now_s);
        shared.persistence.update_loading();
        Sink::Workers(Box::new(Loader::new(worker, &load_guard, false, false)))
    };
    let link = connection.kind_mut().link_mut()?;
    let bulk = BulkReader::new();
    link.phase = LinkPhase::Receive(Box::new(Receive { load_guard, bulk, sink, replid, offset }));
    Some(())
}

/// Passes bytes of a full sync's RDB to the loader or the temporary file, and starts installing
/// the data once it is complete. Returns the number of bytes consumed, or `None` if the RDB is
/// invalid.
pub(super) fn receive_snapshot(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &mut Connection,
    data: &[u8],
) -> Option<usize> {
    let link = connection.kind_mut().link_mut()?;
    let LinkPhase::Receive(receive) = &mut link.phase else { return Some(0) };
    let Receive { load_guard, bulk, sink, replid, .. } = &mut **receive;
    let had_begun = bulk.has_begun();
    let mut fault = None;
    let mut pushed = bulk.push(data, &mut |payload| match sink {
        Sink::Workers(loader) => {
            if fault.is_none() {
                fault = loader.feed(worker, payload).err();
            }
        }
        Sink::File { sink, .. } => sink.write([bytes::Bytes::copy_from_slice(payload)]),
    });
    if let Sink::Workers(loader) = sink
        && let Some(ended) = loader.take_end()
        && pushed.is_ok()
        && let Err(error) = bulk.payload_ended(ended)
    {
        pushed = Err(error);
    }
    if !had_begun && bulk.has_begun() {
        log_payload_start(bulk, sink);
    }
    let mut report = worker.node().shared.replication.link();
    report.sync_total_bytes = bulk.announced_bytes().unwrap_or(0);
    report.sync_read_bytes = bulk.passed_bytes();
    drop(report);
    let progress = match (fault, pushed) {
        (Some(fault), _) => Err(fault),
        (None, Err(error)) => Err(error.into()),
        (None, Ok(progress)) => Ok(progress),
    };
    match progress {
        Err(fault) => {
            refuse_sync(worker, load_guard.number, *replid, &fault);
            None
        }
        Ok(PayloadProgress::More) => Some(data.len()),
        Ok(PayloadProgress::Done { consumed }) => {
            let phase = std::mem::replace(&mut link.phase, LinkPhase::Finishing);
            // Set this now, because other code may check it before the task below runs.
            worker.node_mut().replication.finishing_sync = true;
            let LinkPhase::Receive(receive) = phase else { unreachable!("matched above") };
            let handle = worker.server().handle();
            let generation = worker.server().generation(index);
            worker.server_mut().spawn(finish_sync(handle, index, generation, *receive));
            Some(consumed)
        }
    }
}

/// Fails a full sync from the primary with ID `replid`, and discards the data of load number
/// `load`. If the primary's data can never be loaded here, the sync is not retried, because
/// each attempt costs the primary a snapshot.
fn refuse_sync(worker: &mut Worker, load: u64, replid: Replid, fault: &PersistenceError) {
    fail_sync(worker, load, &fault.to_string());
    if fault.is_permanent() {
        worker.node().shared.replication.link().refused = Some(replid);
        crate::warning!(
            "This node cannot load the data of its MASTER. It will retry when the MASTER's \
             replication ID changes, or after a REPLICAOF command"
        );
    }
}

pub(super) fn fail_sync(worker: &mut Worker, load: u64, fault: &str) {
    crate::warning!("Failed trying to load the MASTER synchronization DB: {fault}");
    let shared = Arc::clone(&worker.node().shared);
    shared.replication.link().last_fault = fault.to_owned();
    shared.persistence.loading.end();
    shared.persistence.update_loading();
    drop_load(worker, load);
    if let Some(following) = &mut worker.node_mut().replication.following {
        following.at_fault = true;
    }
}

/// Records that another worker has inserted a batch of parsed keys of size `bytes` for load
/// `number`, and resumes receiving the RDB from the primary if possible.
pub fn load_settled(worker: &mut Worker, number: u64, bytes: usize) {
    let Some(index) = worker.node().replication.link_index else { return };
    let Some(connection) = worker.server_mut().connection(index) else { return };
    let Some(loader) = connection.kind_mut().link_mut().and_then(|link| link.loader()) else {
        return;
    };
    loader.settled(number, bytes);
    resume_link_if_taken(worker);
}

/// Handles `done`, the result of writing the RDB file of full sync number `load`. A write error
/// closes the link immediately, without waiting for the rest of the payload.
fn file_ended(worker: &mut Worker, load: u64, done: &FileResult) {
    if let Err(error) = done
        && let Some(index) = worker.node().replication.link_index
        && let Some(link) =
            worker.server_mut().connection(index).and_then(|connection| connection.kind().link())
        && let LinkPhase::Receive(receive) = &link.phase
        && receive.load_guard.number == load
    {
        fail_sync(worker, load, &error.to_string());
        worker.close_connection(index);
    }
}

/// Throttles or resumes the diskless load of a full sync according to `delay`, the value of
/// `key-load-delay`.
pub fn throttle_link_load(worker: &mut Worker, delay: i32) {
    let Some(index) = worker.node().replication.link_index else { return };
    let Some(connection) = worker.server_mut().connection(index) else { return };
    let Some(loader) = connection.kind_mut().link_mut().and_then(|link| link.loader()) else {
        return;
    };
    loader.keep_pace(delay);
    resume_link_if_taken(worker);
}

/// Resumes receiving a full sync from the primary, if that was paused and enough of the RDB has
/// been loaded or written to disk.
fn resume_link_if_taken(worker: &mut Worker) {
    let Some(index) = worker.node().replication.link_index else { return };
    let Some(mut connection) = worker.server_mut().take_connection(index) else { return };
    if connection.kind().link().is_some_and(|link| !link.is_ahead()) {
        connection.pause_receiving(worker.server_mut().sockets_mut(), false);
    }
    worker.server_mut().put_connection(index, connection);
}

/// Installs the completely received RDB of a full sync as the dataset, then starts applying the
/// primary's stream on the connection identified by `index` and `generation`. A failure closes that
/// connection.
async fn finish_sync(worker: WorkerHandle, index: ConnectionId, generation: u32, receive: Receive) {
    let Receive { load_guard, mut sink, replid, offset, .. } = receive;
    // A small snapshot arrives in one read, but must still honour `key-load-delay`.
    while let Sink::Workers(loader) = &mut sink
        && loader.rests()
        && worker.borrow_mut().server_mut().connection_of(index, generation).is_some()
    {
        sleep_ms(&worker, 10).await;
        loader.keep_pace(worker.borrow().node().config.persistence.key_load_delay);
    }
    let shared = Arc::clone(&worker.borrow().node().shared);
    let result = put_in_place(&worker, &load_guard, sink, replid, offset).await;
    let mut worker = worker.borrow_mut();
    worker.node_mut().replication.finishing_sync = false;
    shared.persistence.loading.end();
    shared.persistence.update_loading();
    worker.post_all(|worker| pause::end(worker, PauseBy::Loading));
    rewrite_if_due(&mut worker);
    if worker.server_mut().connection_of(index, generation).is_none() {
        // The link has closed. The next one resumes from the data's current offset.
        if let Err(fault) = result {
            refuse_sync(&mut worker, load_guard.number, replid, &fault);
        }
        return;
    }
    match result {
        Err(fault) => {
            refuse_sync(&mut worker, load_guard.number, replid, &fault);
            worker.close_connection(index);
        }
        Ok(()) => {
            crate::notice!("MASTER <-> REPLICA sync: Finished with success");
            let Some(mut connection) = worker.server_mut().take_connection(index) else { return };
            become_streaming(&mut worker, index, &mut connection);
            if let Some(following) = &mut worker.node_mut().replication.following {
                following.backoff.succeeded();
            }
            worker.server_mut().put_connection(index, connection);
            worker.server_mut().list_dirty(index);
            worker.server_mut().connections_mut().resume(index);
        }
    }
}

async fn put_in_place(
    worker: &WorkerHandle,
    load_guard: &load::LoadGuard,
    sink: Sink,
    replid: Replid,
    offset: u64,
) -> Result<(), PersistenceError> {
    match sink {
        Sink::Workers(mut loader) => {
            loader.finish(&mut worker.borrow_mut())?;
            snapshot::interrupt(worker).await;
            let position = loader.position;
            let result =
                take_over(worker, load_guard, Duplicates::Refuse, position, replid, offset).await;
            snapshot::release(worker);
            result
        }
        Sink::File { sink, done, path } => {
            sink.finish();
            done.await?;
            let result = load_received(worker, load_guard, &path, replid, offset).await;
            if result.is_err() {
                let _ = blocking(worker, move || std::fs::remove_file(&path)).await;
            }
            result
        }
    }
}

/// Verifies the RDB file of a full sync and replaces the dataset with it, adopting the primary's
/// `replid` and `offset`. Then keeps the file as the AOF base or as `dbfilename`.
async fn load_received(
    worker: &WorkerHandle,
    load_guard: &load::LoadGuard,
    path: &Path,
    replid: Replid,
    offset: u64,
) -> Result<(), PersistenceError> {
    let file = load::open(worker, path).await?;
    // Verify the whole file before flushing the old data.
    load::read_file(worker, &file, load_guard, false, true).await?;
    // A snapshot taken before the new data is installed would be empty but carry the old
    // replication offset.
    snapshot::interrupt(worker).await;
    let result = replace_data(worker, load_guard, &file, replid, offset).await;
    if result.is_ok() {
        stored::keep_received(worker, path).await;
    }
    snapshot::release(worker);
    result
}

fn log_payload_start(bulk: &BulkReader, sink: &Sink) {
    let is_parsed = matches!(sink, Sink::Workers(_));
    let to = if is_parsed { "parser" } else { "disk" };
    match bulk.announced_bytes() {
        Some(bytes) => {
            crate::notice!("MASTER <-> REPLICA sync: receiving {bytes} bytes from master to {to}")
        }
        None => crate::notice!(
            "MASTER <-> REPLICA sync: receiving streamed RDB from master with EOF to {to}"
        ),
    }
    if is_parsed {
        crate::notice!("MASTER <-> REPLICA sync: Loading DB in memory");
    }
}

/// Flushes the databases and loads the already verified RDB file of a full sync, adopting the
/// primary's `replid` and `offset`. After a failure the old data is gone.
async fn replace_data(
    worker: &WorkerHandle,
    load_guard: &load::LoadGuard,
    file: &Arc<std::fs::File>,
    replid: Replid,
    offset: u64,
) -> Result<(), PersistenceError> {
    /// How long clients are paused while a replica loads a full sync, before they get LOADING
    /// errors instead. A small dataset loads within this time.
    const PATIENCE_MS: u64 = 50;
    crate::notice!("MASTER <-> REPLICA sync: Flushing old data");
    crate::notice!("MASTER <-> REPLICA sync: Loading DB in memory");
    let until_ms = ringfort_net::clock::monotonic_us() / 1000 + PATIENCE_MS;
    let hold = move |worker: &mut Worker| {
        pause::start(worker, PauseBy::Loading, until_ms, PauseMode::Write);
    };
    on_all_workers(worker, hold).await;
    let shared = Arc::clone(&worker.borrow().node().shared);
    let now_s = worker.borrow().server().now().wall_ms / 1000;
    let bytes = file.metadata().map_or(0, |metadata| metadata.len());
    shared.persistence.loading.begin(Loading::REFUSING, bytes, now_s);
    shared.persistence.update_loading();
    shared.history.is_whole.store(false, Relaxed);
    load::empty_data(worker).await;
    match load::read_file(worker, file, load_guard, false, false).await {
        Ok((position, _)) => {
            take_over(worker, load_guard, Duplicates::KeepLast, position, replid, offset).await
        }
        Err(error) => {
            // The old data is gone, so a partial resynchronization must not be attempted.
            shared.history.identity().replace(crate::random::replid());
            shared.persistence.append_only.close();
            Err(error)
        }
    }
}

/// Installs the data loaded in a full sync and adopts the primary's replication ID and offset. Also
/// closes the AOF and disconnects this node's own replicas.
async fn take_over(
    worker: &WorkerHandle,
    load_guard: &load::LoadGuard,
    duplicates: Duplicates,
    position: StreamPosition,
    replid: Replid,
    offset: u64,
) -> Result<(), PersistenceError> {
    load::commit(worker, load_guard, duplicates, |worker| {
        let shared = Arc::clone(&worker.node().shared);
        shared.history.identity().replace(replid);
        shared.persistence.append_only.close();
        shared.history.log.start(offset);
        shared.history.is_whole.store(true, Relaxed);
        shared.history.has_evicted.store(false, Relaxed);
        worker.node_mut().stream_database = position.database.unwrap_or(0) as usize;
        worker.post_all(close_replicas);
    })
    .await
}
