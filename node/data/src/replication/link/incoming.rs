//! Receives a full sync on the replica. `repl-diskless-load` selects where its RDB goes:
//!
//! | value | RDB | old data |
//! | --- | --- | --- |
//! | `disabled` | written to a temporary file, verified, then loaded | served until verification ends, then flushed |
//! | `swapdb` | parsed as it arrives | served until the new data is complete |
//! | `on-empty-db` | like `swapdb` on a node without keys, otherwise like `disabled` | |
//!
//! With `disabled`, a node without keys also parses the RDB as it arrives, and need not read the
//! file. With `swapdb`, memory must hold both datasets, and an incomplete RDB leaves the old data
//! intact.
//!
//! The sync belongs to worker 0, not to a connection. It may be fed by two connections, or, if it
//! is interleaved, by one after another. It lasts until [`install`](super::install) has finished.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_config::DisklessLoad;
use ringfort_process::temporary_files;
use ringfort_replication::bulk::{BulkReader, PayloadProgress};
use ringfort_replication::history::SyncPoint;
use ringfort_replication::identity::Replid;
use ringfort_replication::interleaved::{Part, Progress, Receiver, ResumePoint};
use ringfort_server::lock;
use ringfort_server::tasks::{Reply, ReplyTo};

use crate::persistence::file_sink::{FileResult, FileSink};
use crate::persistence::load::{LoadGuard, Loader, drop_load, try_begin_load};
use crate::persistence::{Loading, PersistenceError};
use crate::replication::link::buffer::{BufferLimits, StreamBuffer};
use crate::replication::link::install::finish_sync;
use crate::replication::link::{
    LinkPhase, PrimaryLink, close_channel, close_link, send_cancel, update_follower,
};
use crate::worker::Worker;

/// Backpressure: a replica stops receiving a full sync while more than this many bytes wait to be
/// written to the RDB file.
const FILE_QUEUE_BYTES_MAX: usize = 8 << 20;

/// The memory for the buffered log with `replica-full-sync-buffer-limit 0`.
const DEFAULT_BUFFER_BYTES: usize = 32 << 20;

pub struct IncomingSync {
    /// The number of its load.
    load: u64,
    replid: Replid,
    offset: u64,
    framing: Framing,
    /// `None` once the whole RDB has arrived.
    receive: Option<Receive>,
    /// The value of [`Loading::mode`] while the RDB arrives.
    loading_mode: u8,
    snapshot_bytes: u64,
    /// `None` if the log follows the RDB on the link.
    buffer: Option<StreamBuffer>,
    /// Commands from the buffer have started, and are not yet in this node's log.
    is_replaying: bool,
}

pub(super) enum Framing {
    Bulk(BulkReader),
    Interleaved(Receiver),
}

/// Where the RDB goes: to the workers, to a file, or to both.
pub(super) struct Receive {
    pub load_guard: LoadGuard,
    pub loader: Option<Loader>,
    pub file: Option<ReceivedFile>,
}

/// The RDB keeps a temporary name until its data is installed, because a save may overwrite
/// `dbfilename` at any time.
pub(super) struct ReceivedFile {
    pub sink: FileSink,
    pub done: Reply<FileResult>,
    pub path: PathBuf,
}

/// The state of a full sync from the primary, for INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct SyncReport {
    /// The RDB's length, or 0 if it is unknown.
    pub total_bytes: u64,
    pub read_bytes: u64,
    pub progress: Progress,
    pub buffered_bytes: u64,
}

impl Receive {
    fn write(&mut self, worker: &mut Worker, bytes: &[u8]) -> Result<(), PersistenceError> {
        self.file.iter().for_each(|file| file.sink.write([bytes::Bytes::copy_from_slice(bytes)]));
        self.loader.as_mut().map_or(Ok(()), |loader| loader.feed(worker, bytes))
    }

    fn is_ahead(&self) -> bool {
        self.loader.as_ref().is_some_and(Loader::is_ahead)
            || self.file.as_ref().is_some_and(|it| it.sink.queued_bytes() > FILE_QUEUE_BYTES_MAX)
    }

    fn log_start(&self, announced_bytes: Option<u64>) {
        let is_parsed = self.file.is_none();
        let to = if is_parsed { "parser" } else { "disk" };
        match announced_bytes {
            Some(bytes) => {
                ringfort_server::notice!(
                    "MASTER <-> REPLICA sync: receiving {bytes} bytes from master to {to}"
                )
            }
            None => ringfort_server::notice!(
                "MASTER <-> REPLICA sync: receiving streamed RDB from master with EOF to {to}"
            ),
        }
        if self.loader.is_some() {
            if !is_parsed {
                // There is nothing to flush, but Redis logs this for an empty replica too.
                ringfort_server::notice!("MASTER <-> REPLICA sync: Flushing old data");
            }
            ringfort_server::notice!("MASTER <-> REPLICA sync: Loading DB in memory");
        }
    }
}

impl IncomingSync {
    /// Consumes bytes that carry the RDB. Returns how many, which is all of them unless a log that
    /// is not buffered follows.
    fn receive(&mut self, worker: &mut Worker, mut data: &[u8]) -> Result<usize, PersistenceError> {
        let length = data.len();
        if matches!(self.framing, Framing::Bulk(_)) {
            return self.receive_bulk(worker, data);
        }
        while let Framing::Interleaved(receiver) = &mut self.framing
            && let Some(part) = receiver.next(&mut data)?
        {
            match (part, &mut self.receive) {
                (Part::Log(bytes), _) => self.buffer_log(worker, bytes)?,
                (Part::Snapshot(bytes), Some(receive)) => {
                    self.snapshot_bytes += bytes.len() as u64;
                    receive.write(worker, bytes)?;
                }
                (Part::Snapshot(_), None) => unreachable!("only the log follows the end"),
                (Part::End { consistent_at }, _) => self.install(worker, consistent_at),
            }
        }
        Ok(length)
    }

    fn receive_bulk(
        &mut self,
        worker: &mut Worker,
        data: &[u8],
    ) -> Result<usize, PersistenceError> {
        let (Framing::Bulk(bulk), Some(receive)) = (&mut self.framing, &mut self.receive) else {
            return Ok(data.len());
        };
        let (had_begun, mut written) = (bulk.has_begun(), Ok(()));
        let pushed = bulk.push(data, &mut |payload| {
            if written.is_ok() {
                written = receive.write(worker, payload);
            }
        });
        if !had_begun && bulk.has_begun() {
            receive.log_start(bulk.announced_bytes());
        }
        self.snapshot_bytes = bulk.passed_bytes();
        written?;
        let progress = pushed?;
        if let Some(ended) = receive.loader.as_mut().and_then(Loader::take_end) {
            bulk.payload_ended(ended)?;
        }
        let PayloadProgress::Done { consumed } = progress else { return Ok(data.len()) };
        self.install(worker, self.offset);
        Ok(consumed)
    }

    fn buffer_log(&mut self, worker: &mut Worker, bytes: &[u8]) -> Result<(), PersistenceError> {
        let Some(buffer) = &self.buffer else { return Ok(()) };
        buffer.push(worker, bytes, resume_receiving);
        match self.overflow() {
            Some(error) => {
                Err(PersistenceError::BufferedLog(format!("it cannot be stored: {error}")))
            }
            None => Ok(()),
        }
    }

    /// Returns the disk's error if more of the log must fail the sync. Pausing the link would also
    /// stop the RDB, without which the buffer is never read.
    fn overflow(&self) -> Option<String> {
        let blocks_rdb = self.receive.is_some() && matches!(self.framing, Framing::Interleaved(_));
        self.buffer.as_ref().filter(|_| blocks_rdb)?.overflow()
    }

    fn install(&mut self, worker: &mut Worker, consistent_at: u64) {
        let Some(receive) = self.receive.take() else { return };
        update_follower(worker, |follower, _| follower.handle_rdb_received());
        let point = SyncPoint { replid: self.replid, offset: self.offset, consistent_at };
        let task = finish_sync(worker.server().handle(), receive, point, self.buffer.clone());
        worker.server_mut().spawn(task);
    }

    fn report(&self) -> SyncReport {
        let (total_bytes, progress) = match &self.framing {
            Framing::Interleaved(receiver) => (0, receiver.progress()),
            Framing::Bulk(bulk) => {
                let total_bytes = bulk.announced_bytes().unwrap_or(0);
                (total_bytes, Progress::of(self.snapshot_bytes, total_bytes))
            }
        };
        SyncReport {
            total_bytes,
            read_bytes: self.snapshot_bytes,
            progress: if self.receive.is_some() { progress } else { Progress::COMPLETE },
            buffered_bytes: self.buffer.as_ref().map_or(0, StreamBuffer::len),
        }
    }

    pub(super) fn replid(&self) -> Replid {
        self.replid
    }

    pub(super) fn is_installing(&self) -> bool {
        self.receive.is_none()
    }

    pub(super) fn is_replaying(&self) -> bool {
        self.is_replaying
    }

    /// Returns where the next link would resume this sync, if it is interleaved.
    pub(super) fn resume_point(&self) -> Option<ResumePoint> {
        let Framing::Interleaved(receiver) = &self.framing else { return None };
        Some(receiver.resume_point())
    }

    /// Returns the position to confirm to the primary: always if `is_due`, otherwise once enough
    /// has arrived.
    pub(super) fn poll_confirmation(&mut self, is_due: bool) -> Option<u64> {
        let Framing::Interleaved(receiver) = &mut self.framing else { return None };
        if is_due { Some(receiver.confirm()) } else { receiver.poll_confirmation() }
    }

    fn loader(&mut self) -> Option<&mut Loader> {
        self.receive.as_mut()?.loader.as_mut()
    }
}

pub(super) fn incoming(worker: &mut Worker) -> Option<&mut IncomingSync> {
    worker.node_mut().replication.incoming.as_deref_mut()
}

fn publish_report(worker: &Worker) {
    let report = worker.node().replication.incoming.as_ref().map(|sync| sync.report());
    worker.node().shared.replication.is_syncing.store(report.is_some(), Relaxed);
    *lock(&worker.node().shared.replication.incoming) = report;
}

fn set_loading(worker: &Worker, mode: u8) {
    let persistence = &worker.node().shared.persistence;
    persistence.loading.mode.store(mode, Relaxed);
    persistence.update_loading();
}

/// Prepares to receive an RDB that corresponds to the primary's `replid` and `offset`. With
/// `buffers_log`, the log arrives at the same time. Returns `None` if another load is in progress.
pub(super) fn begin_sync(
    worker: &mut Worker,
    (replid, offset): (Replid, u64),
    framing: Framing,
    buffers_log: bool,
) -> Option<()> {
    ringfort_server::notice!("Full resync from master: {replid}:{offset}");
    let shared = Arc::clone(&worker.node().shared);
    let Some(load_guard) = try_begin_load(worker) else {
        let fault = "another load is in progress";
        ringfort_server::warning!("Cannot accept the MASTER synchronization DB: {fault}");
        update_follower(worker, |follower, _| follower.handle_handshake_error(fault.to_owned()));
        return None;
    };
    let is_empty = worker.shared().workers.iter().all(|worker| worker.keys.load(Relaxed) == 0)
        && worker.keyspace().is_empty();
    let loading_mode = match (worker.node().config.replication.repl_diskless_load, is_empty) {
        (DisklessLoad::Disabled, _) | (DisklessLoad::OnEmptyDb, false) => Loading::NO,
        (_, true) => Loading::REFUSING,
        (_, false) => Loading::SERVING,
    };
    let (load, is_diskless) = (load_guard.number, loading_mode != Loading::NO);
    // With `key-load-delay`, tests expect a load after the transfer.
    let is_parsed = is_diskless || is_empty && worker.node().config.persistence.key_load_delay == 0;
    if is_parsed {
        shared.persistence.loading.begin(loading_mode, 0, worker.server().now().wall_ms / 1000);
        shared.persistence.update_loading();
    }
    let loader = is_parsed.then(|| Loader::new(worker, &load_guard, false, false));
    let receive =
        Receive { load_guard, loader, file: (!is_diskless).then(|| new_file(worker, load)) };
    let is_interleaved = matches!(framing, Framing::Interleaved(_));
    if is_interleaved {
        receive.log_start(None);
    }
    update_follower(worker, |follower, _| follower.handle_sync_began(is_interleaved, is_parsed));
    let buffer = buffers_log.then(|| new_buffer(worker));
    worker.node_mut().replication.incoming = Some(Box::new(IncomingSync {
        load,
        replid,
        offset,
        framing,
        receive: Some(receive),
        loading_mode,
        snapshot_bytes: 0,
        buffer,
        is_replaying: false,
    }));
    publish_report(worker);
    Some(())
}

fn new_file(worker: &mut Worker, load: u64) -> ReceivedFile {
    let (path, (reply_to, done)) =
        (temporary_files::name_for_sync(), ReplyTo::new(worker.server().id()));
    let sink = FileSink::create(
        worker,
        path.clone(),
        |worker, _| resume_receiving(worker),
        move |worker, done| {
            file_ended(worker, load, &done);
            reply_to.send(worker, done);
        },
    );
    ReceivedFile { sink, done, path }
}

fn new_buffer(worker: &Worker) -> StreamBuffer {
    let memory_bytes = match worker.node().config.replication.replica_full_sync_buffer_limit_bytes {
        0 => DEFAULT_BUFFER_BYTES,
        bytes => bytes as usize,
    };
    // Without a disk, hold as much as a primary with this node's settings would have held.
    let memory_bytes_without_file = match worker.server().settings().output_replica.hard_bytes {
        0 => usize::MAX,
        bytes => bytes.max(memory_bytes),
    };
    StreamBuffer::new(BufferLimits { memory_bytes, memory_bytes_without_file })
}

/// Passes bytes to the sync: the plain log if `is_log`, otherwise the framed RDB. Returns the
/// number consumed, or `None` if the sync has failed or is gone.
pub(super) fn receive_sync(worker: &mut Worker, is_log: bool, data: &[u8]) -> Option<usize> {
    let mut sync = worker.node_mut().replication.incoming.take()?;
    let result = match is_log {
        true => sync.buffer_log(worker, data).map(|()| data.len()),
        false => sync.receive(worker, data),
    };
    let replid = sync.replid;
    worker.node_mut().replication.incoming = Some(sync);
    worker.node().shared.replication.counters.sync_bytes.fetch_add(data.len() as u64, Relaxed);
    publish_report(worker);
    result.map_err(|fault| refuse_sync(worker, replid, &fault)).ok()
}

/// Returns whether `link` should stop receiving, because the sync cannot take more for now.
pub fn is_ahead(worker: &Worker, link: &PrimaryLink) -> bool {
    let Some(sync) = &worker.node().replication.incoming else {
        return !link.early_log.is_empty();
    };
    let is_sink_ahead = || sync.receive.as_ref().is_some_and(Receive::is_ahead);
    let is_buffer_full = || sync.buffer.as_ref().is_some_and(StreamBuffer::is_full);
    match link.phase {
        LinkPhase::Snapshot => is_sink_ahead(),
        LinkPhase::Buffering => is_buffer_full(),
        LinkPhase::Interleaved => is_sink_ahead() || is_buffer_full() && sync.overflow().is_none(),
        _ => false,
    }
}

/// Resumes receiving on the sync's connections, where there is room again.
pub(super) fn resume_receiving(worker: &mut Worker) {
    let replication = &worker.node().replication;
    for index in [replication.link_index, replication.channel_index].into_iter().flatten() {
        let Some(mut connection) = worker.server_mut().take_connection(index) else { continue };
        let link = connection.kind().link();
        if link.is_some_and(|link| link.phase.feeds_sync() && !is_ahead(worker, link)) {
            connection.pause_receiving(worker.server_mut().sockets_mut(), false);
        }
        worker.server_mut().put_connection(index, connection);
    }
}

pub(super) fn set_replaying(worker: &mut Worker, is_replaying: bool) {
    incoming(worker).into_iter().for_each(|sync| sync.is_replaying = is_replaying);
    publish_report(worker);
}

/// Leaves or reenters the loading state, for a sync whose RDB is incomplete.
pub(super) fn set_load_suspended(worker: &mut Worker, is_suspended: bool) {
    if let Some(mode) = incoming(worker).map(|sync| sync.loading_mode) {
        set_loading(worker, if is_suspended { Loading::NO } else { mode });
    }
}

/// Continues a suspended sync on a new link. Returns `None` if it has ended meanwhile.
pub(super) fn link_resumed(worker: &mut Worker, point: ResumePoint) -> Option<()> {
    incoming(worker).filter(|sync| sync.resume_point() == Some(point))?;
    update_follower(worker, |follower, _| follower.handle_sync_resumed()).then_some(())?;
    ringfort_server::notice!("MASTER <-> REPLICA sync: Resuming at byte {}", point.position);
    worker.node().shared.replication.counters.sync_resumed.fetch_add(1, Relaxed);
    Some(())
}

/// Fails the sync from the primary with ID `replid`.
pub(super) fn refuse_sync(worker: &mut Worker, replid: Replid, fault: &PersistenceError) {
    send_cancel(worker);
    let (reason, refused) = (fault.to_string(), fault.is_permanent().then_some(replid));
    update_follower(worker, |follower, now_ms| {
        follower.handle_sync_failed(&reason, refused, now_ms)
    });
    if fault.is_permanent() {
        ringfort_server::warning!(
            "This node cannot load the data of its MASTER. It will retry when the MASTER's \
             replication ID changes, or after a REPLICAOF command"
        );
    }
}

pub(super) fn discard_sync(worker: &mut Worker, reason: &str) {
    let Some(load) = incoming(worker).map(|sync| sync.load) else { return };
    ringfort_server::warning!("Failed trying to load the MASTER synchronization DB: {reason}");
    set_loading(worker, Loading::NO);
    drop_load(worker, load);
    end_incoming(worker);
}

pub(super) fn end_incoming(worker: &mut Worker) {
    worker.node_mut().replication.incoming = None;
    publish_report(worker);
    close_channel(worker);
}

/// Records that another worker has inserted a batch of parsed keys of size `bytes` for load
/// `number`, and resumes receiving the RDB from the primary if possible.
pub fn load_settled(worker: &mut Worker, number: u64, bytes: usize) {
    if let Some(loader) = incoming(worker).and_then(IncomingSync::loader) {
        loader.settled(number, bytes);
        resume_receiving(worker);
    }
}

/// Throttles or resumes the diskless load of a full sync according to `delay`, the value of
/// `key-load-delay`.
pub fn throttle_link_load(worker: &mut Worker, delay: i32) {
    if let Some(loader) = incoming(worker).and_then(IncomingSync::loader) {
        loader.keep_pace(delay);
        resume_receiving(worker);
    }
}

/// Handles `done`, the result of writing the RDB file of load number `load`. A write error closes
/// the link immediately, without waiting for the rest of the RDB.
fn file_ended(worker: &mut Worker, load: u64, done: &FileResult) {
    let sync = incoming(worker).filter(|sync| sync.load == load && !sync.is_installing());
    if let (Err(error), Some(replid)) = (done, sync.map(|sync| sync.replid)) {
        refuse_sync(worker, replid, error);
        close_link(worker);
    }
}
