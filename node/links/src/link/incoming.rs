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
use ringfort_persistence::PersistenceError;
use ringfort_persistence::file_sink::{FileResult, FileSink};
use ringfort_persistence::load::{LoadGuard, LoadPass, Loader, drop_load, try_begin_load};
use ringfort_process::temporary_files;
use ringfort_replication::bulk::{BulkReader, PayloadProgress, check_length};
use ringfort_replication::history::SyncPoint;
use ringfort_replication::identity::Replid;
use ringfort_replication::interleaved::{Part, Progress, Receiver, ResumePoint};
use ringfort_replication::replica::BodyTimer;
use ringfort_resp::log_text;
use ringfort_server::holds::Cause;
use ringfort_server::lock;
use ringfort_server::tasks::{Reply, ReplyTo};

use crate::Context;
use crate::link::buffer::{BufferLimits, StreamBuffer};
use crate::link::install::finish_sync;
use crate::link::{
    LinkPhase, PrimaryLink, close_channel, close_link, send_cancel, update_follower,
};

/// Backpressure: a replica stops receiving a full sync while more than this many bytes wait to be
/// written to the RDB file.
const FILE_QUEUE_BYTES_MAX: usize = 8 << 20;

/// The memory for the buffered log with `replica-full-sync-buffer-limit 0`.
const DEFAULT_BUFFER_BYTES: usize = 32 << 20;

/// A full sync that this replica is receiving or installing.
pub struct IncomingSync {
    /// The number of its load.
    load: u64,
    replid: Replid,
    offset: u64,
    framing: Framing,
    body_timer: BodyTimer,
    /// `None` once the whole RDB has arrived.
    receive: Option<Receive>,
    /// The loading mode while the RDB arrives.
    loading_mode: Option<Cause>,
    snapshot_bytes: u64,
    /// `None` if the log follows the RDB on the link.
    buffer: Option<StreamBuffer>,
    /// Whether a task will resume receiving when the loader has room.
    awaits_loader: bool,
}

/// The decoder of the bytes that carry the RDB.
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
    /// The bytes of the RDB that have arrived.
    pub read_bytes: u64,
    /// The part of the RDB that has arrived.
    pub progress: Progress,
    /// The bytes of the log that wait for the RDB to be loaded.
    pub buffered_bytes: u64,
}

impl Receive {
    fn write(&mut self, cx: &mut impl Context, bytes: &[u8]) -> Result<(), PersistenceError> {
        if let Some(file) = &self.file {
            file.sink.write([bytes::Bytes::copy_from_slice(bytes)]);
        }
        self.loader.as_mut().map_or(Ok(()), |loader| loader.feed(cx, bytes))
    }

    fn is_ahead(&self) -> bool {
        self.loader.as_ref().is_some_and(Loader::is_ahead)
            || self
                .file
                .as_ref()
                .is_some_and(|file| file.sink.queued_bytes() > FILE_QUEUE_BYTES_MAX)
    }

    fn log_start(&self, announced_bytes: Option<u64>) {
        let is_parsed = self.file.is_none();
        let to = if is_parsed { "the parser" } else { "disk" };
        match announced_bytes {
            Some(bytes) => {
                ringfort_server::notice!(
                    "Full sync: receiving a snapshot of {bytes} bytes, to {to}"
                )
            }
            None => {
                ringfort_server::notice!("Full sync: receiving a snapshot of unknown size, to {to}")
            }
        }
        if self.loader.is_some() {
            if !is_parsed {
                // There is nothing to flush, but Redis logs this for an empty replica too.
                ringfort_server::notice!("Full sync: discarding the previous data");
            }
            ringfort_server::notice!("{}", log_text::FULL_SYNC_LOADING);
        }
    }
}

impl IncomingSync {
    /// Consumes bytes that carry the RDB. Returns how many, which is all of them unless a log that
    /// is not buffered follows.
    fn receive(
        &mut self,
        cx: &mut impl Context,
        mut data: &[u8],
    ) -> Result<usize, PersistenceError> {
        let length = data.len();
        if matches!(self.framing, Framing::Bulk(_)) {
            return self.receive_bulk(cx, data);
        }
        while let Framing::Interleaved(receiver) = &mut self.framing
            && let Some(part) = receiver.next(&mut data)?
        {
            match (part, &mut self.receive) {
                (Part::Log(bytes), _) => self.buffer_log(cx, bytes)?,
                (Part::Snapshot(bytes), Some(receive)) => {
                    self.snapshot_bytes += bytes.len() as u64;
                    receive.write(cx, bytes)?;
                }
                (Part::Snapshot(_), None) => unreachable!("only the log follows the end"),
                (Part::End { consistent_at }, _) => {
                    if let Some(ended) = self.loader().and_then(Loader::take_end) {
                        check_length(self.snapshot_bytes, ended)?;
                    }
                    self.install(cx, consistent_at);
                }
            }
        }
        Ok(length)
    }

    /// Fails if the input that has just arrived is too slow to be a part of the transfer.
    fn check_pace(&mut self, cx: &impl Context) -> Result<(), PersistenceError> {
        let missing = match &self.framing {
            Framing::Bulk(bulk) => bulk.passed_bytes()..bulk.announced_bytes().unwrap_or(0),
            Framing::Interleaved(receiver) => receiver.missing(),
        };
        let timeout_ms = cx.config().replication.timeout_ms();
        if self.body_timer.handle_input(missing, timeout_ms, cx.now().mono_ms()) {
            return Err(PersistenceError::StalledSync);
        }
        Ok(())
    }

    fn receive_bulk(
        &mut self,
        cx: &mut impl Context,
        data: &[u8],
    ) -> Result<usize, PersistenceError> {
        let (Framing::Bulk(bulk), Some(receive)) = (&mut self.framing, &mut self.receive) else {
            return Ok(data.len());
        };
        let had_begun = bulk.has_begun();
        let mut written = Ok(());
        let pushed = bulk.push(data, &mut |payload| {
            if written.is_ok() {
                written = receive.write(cx, payload);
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
        self.install(cx, self.offset);
        Ok(consumed)
    }

    fn buffer_log(&mut self, cx: &mut impl Context, bytes: &[u8]) -> Result<(), PersistenceError> {
        let Some(buffer) = &self.buffer else { return Ok(()) };
        buffer.push(cx, bytes, resume_receiving);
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
        if !blocks_rdb {
            return None;
        }
        self.buffer.as_ref()?.overflow()
    }

    fn install(&mut self, cx: &mut impl Context, consistent_at: u64) {
        let Some(receive) = self.receive.take() else { return };
        update_follower(cx, |follower, _| follower.handle_rdb_received());
        let point = SyncPoint { replid: self.replid, offset: self.offset, consistent_at };
        let task = finish_sync(cx.task_handle(), receive, point, self.buffer.clone());
        cx.spawn(task);
    }

    /// Resumes receiving on the sync's connections once the other workers have caught up with the
    /// loader.
    fn resume_when_loaded<C: Context>(&mut self, cx: &mut C) {
        let in_flight = self.loader().and_then(|loader| loader.in_flight_if_full());
        let Some(in_flight) = in_flight else { return };
        if self.awaits_loader {
            return;
        }
        self.awaits_loader = true;
        let handle = cx.task_handle();
        cx.spawn(async move {
            in_flight.wait(&handle).await;
            let cx = &mut *handle.borrow_mut();
            if let Some(sync) = incoming(cx) {
                sync.awaits_loader = false;
                if let Some(loader) = sync.loader() {
                    loader.note_waited();
                }
            }
            resume_receiving(cx);
        });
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

    /// Returns whether the whole RDB has arrived.
    pub(super) fn is_installing(&self) -> bool {
        self.receive.is_none()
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

/// Returns the full sync from the primary, if there is one and this is worker 0.
pub(super) fn incoming(cx: &mut impl Context) -> Option<&mut IncomingSync> {
    cx.replication_mut().incoming.as_deref_mut()
}

/// Copies the state of the sync to where INFO can read it on any worker.
pub(super) fn publish_report(cx: &impl Context) {
    let report = cx.replication().incoming.as_ref().map(|sync| sync.report());
    cx.replication().shared.is_syncing.store(report.is_some(), Relaxed);
    *lock(&cx.replication().shared.incoming) = report;
}

/// Prepares to receive an RDB that corresponds to the primary's `replid` and `offset`. With
/// `buffers_log`, the log arrives at the same time. Returns `None` if another load is in progress.
pub(super) fn begin_sync(
    cx: &mut impl Context,
    (replid, offset): (Replid, u64),
    framing: Framing,
    buffers_log: bool,
) -> Option<()> {
    ringfort_server::event!(Sync, Notice, "The primary starts a full sync at {replid}:{offset}");
    let shared = Arc::clone(&cx.replication().shared);
    let Some(load_guard) = try_begin_load(cx) else {
        let fault = "another load is in progress";
        ringfort_server::warning!("Cannot accept the primary's snapshot: {fault}");
        update_follower(cx, |follower, _| follower.handle_handshake_error(fault.to_owned()));
        return None;
    };
    // The other workers publish their counts only periodically, so a node with new keys can seem
    // empty. That loses no data: the RDB is then parsed next to those keys, and replaces them only
    // once it is complete. Meanwhile memory holds both, and clients may get LOADING errors. A node
    // that wrongly seems to have keys only takes the path that is safe for any node.
    let is_empty = cx.counters().iter().all(|worker| worker.keys.load(Relaxed) == 0)
        && cx.keyspace().is_empty();
    let loading_mode = match (cx.config().replication.repl_diskless_load, is_empty) {
        (DisklessLoad::Disabled, _) | (DisklessLoad::OnEmptyDb, false) => None,
        (_, true) => Some(Cause::Loading),
        (_, false) => Some(Cause::AsyncLoading),
    };
    if loading_mode == Some(Cause::AsyncLoading) {
        warn_of_other_history(cx, replid);
    }
    let load = load_guard.number();
    let is_diskless = loading_mode.is_some();
    // Tests set `key-load-delay` to observe a load after the transfer, so an empty node then does
    // not parse the RDB as it arrives to disk.
    let is_parsed = is_diskless || is_empty && cx.config().persistence.key_load_delay == 0;
    if is_parsed {
        shared.persistence.begin_loading(loading_mode, 0, cx.now().wall_ms / 1000);
    }
    let loader = is_parsed.then(|| Loader::new(cx, &load_guard, false, LoadPass::Load));
    let receive = Receive { load_guard, loader, file: (!is_diskless).then(|| new_file(cx, load)) };
    let is_interleaved = matches!(framing, Framing::Interleaved(_));
    if is_interleaved {
        receive.log_start(None);
    }
    update_follower(cx, |follower, _| follower.handle_sync_began(is_interleaved, is_parsed));
    let buffer = buffers_log.then(|| new_buffer(cx));
    cx.replication_mut().incoming = Some(Box::new(IncomingSync {
        load,
        replid,
        offset,
        framing,
        body_timer: BodyTimer::default(),
        receive: Some(receive),
        loading_mode,
        snapshot_bytes: 0,
        buffer,
        awaits_loader: false,
    }));
    publish_report(cx);
    Some(())
}

/// Warns if the data that is served during the load is not from the primary's history `replid`.
/// Redis replies LOADING then. But every failover changes the ID, so that would stop the reads for
/// which `swapdb` was chosen.
fn warn_of_other_history(cx: &impl Context, replid: Replid) {
    const WARNING: &str = "Full sync: the primary has another replication ID, so the data that \
        this replica serves until the sync ends may be unrelated to the primary's. To refuse such \
        reads, set replica-serve-stale-data to no";
    let own_replid = cx.history().identity().replid();
    if own_replid == replid || !cx.config().replication.replica_serve_stale_data {
        return;
    }
    if lock(&cx.replication().shared.sync_warnings).should_warn(WARNING, cx.now().mono_ms()) {
        ringfort_server::warning!("{WARNING}");
    }
}

fn new_file(cx: &mut impl Context, load: u64) -> ReceivedFile {
    let path = temporary_files::name_for_sync();
    let (reply_to, done) = ReplyTo::new(cx.id());
    let sink = FileSink::create(
        cx,
        path.clone(),
        |cx, _| resume_receiving(cx),
        move |cx, done| {
            file_ended(cx, load, &done);
            reply_to.send(cx, done);
        },
    );
    ReceivedFile { sink, done, path }
}

/// Returns how much of its primary's log a replica keeps in memory while it cannot apply it.
pub fn buffer_bytes_max(cx: &impl Context) -> usize {
    match cx.config().replication.replica_full_sync_buffer_limit_bytes {
        0 => DEFAULT_BUFFER_BYTES,
        bytes => bytes as usize,
    }
}

fn new_buffer(cx: &impl Context) -> StreamBuffer {
    let memory_bytes = buffer_bytes_max(cx);
    // If the file cannot be written, buffer as much in memory as a primary with this node's output
    // limit would have buffered for the replica.
    let memory_bytes_without_file = match cx.server().settings().output_replica.hard_bytes {
        0 => usize::MAX,
        bytes => bytes.max(memory_bytes),
    };
    StreamBuffer::new(BufferLimits { memory_bytes, memory_bytes_without_file })
}

/// Passes bytes to the sync: the plain log if `is_log`, otherwise the framed RDB. Returns the
/// number consumed, or `None` if the sync has failed or is gone.
pub(super) fn receive_sync(cx: &mut impl Context, is_log: bool, data: &[u8]) -> Option<usize> {
    let mut sync = cx.replication_mut().incoming.take()?;
    let result = match is_log {
        true => sync.buffer_log(cx, data).map(|()| data.len()),
        false => sync.receive(cx, data).and_then(|used| {
            sync.check_pace(cx)?;
            Ok(used)
        }),
    };
    let replid = sync.replid;
    sync.resume_when_loaded(cx);
    cx.replication_mut().incoming = Some(sync);
    cx.replication().shared.counters.sync_bytes.fetch_add(data.len() as u64, Relaxed);
    publish_report(cx);
    result.map_err(|fault| refuse_sync(cx, replid, &fault)).ok()
}

/// Returns whether `link` should stop receiving, because the sync cannot take more for now.
pub fn is_ahead(cx: &impl Context, link: &PrimaryLink) -> bool {
    let Some(sync) = &cx.replication().incoming else {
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
pub(super) fn resume_receiving(cx: &mut impl Context) {
    let replication = &cx.replication();
    for index in [replication.link_index, replication.channel_index].into_iter().flatten() {
        let Some(mut connection) = cx.server_mut().take_connection(index) else { continue };
        let link = connection.kind().link();
        if link.is_some_and(|link| link.phase.feeds_sync() && !is_ahead(cx, link)) {
            connection.pause_receiving(cx.server_mut().sockets_mut(), false);
        }
        cx.server_mut().put_connection(index, connection);
    }
}

/// Leaves or reenters the loading state, for a sync whose RDB is incomplete.
pub(super) fn set_load_suspended(cx: &mut impl Context, is_suspended: bool) {
    if let Some(mode) = incoming(cx).map(|sync| sync.loading_mode) {
        let mode = if is_suspended { None } else { mode };
        cx.replication().shared.persistence.set_loading_mode(mode);
    }
}

/// Continues a suspended sync on a new link. Returns `None` if it has ended meanwhile.
pub(super) fn link_resumed(cx: &mut impl Context, point: ResumePoint) -> Option<()> {
    if incoming(cx)?.resume_point() != Some(point) {
        return None;
    }
    let is_resumed = update_follower(cx, |follower, _| follower.handle_sync_resumed());
    if !is_resumed {
        return None;
    }
    ringfort_server::notice!("Full sync: resuming at byte {}", point.position);
    cx.replication().shared.counters.sync_resumed.fetch_add(1, Relaxed);
    Some(())
}

/// Fails the sync from the primary with ID `replid`.
pub(super) fn refuse_sync(cx: &mut impl Context, replid: Replid, fault: &PersistenceError) {
    send_cancel(cx);
    let reason = fault.to_string();
    let suspected = fault.may_be_permanent().then_some(replid);
    update_follower(cx, |follower, now_ms| follower.handle_sync_failed(&reason, suspected, now_ms));
    if cx.replication().shared.follower().report().refused.is_some() {
        ringfort_server::warning!(
            "This node cannot load the data of its MASTER. It will retry when the MASTER's \
             replication ID changes, or after a REPLICAOF command"
        );
    }
}

/// Logs `reason`, and drops the sync with the data that it has loaded so far.
pub(super) fn discard_sync(cx: &mut impl Context, reason: &str) {
    let Some(load) = incoming(cx).map(|sync| sync.load) else { return };
    ringfort_server::event!(Sync, Warning, "Cannot load the primary's snapshot: {reason}");
    cx.replication().shared.persistence.set_loading_mode(None);
    drop_load(cx, load);
    end_incoming(cx);
}

/// Removes the sync, and closes its second connection.
pub(super) fn end_incoming(cx: &mut impl Context) {
    cx.replication_mut().incoming = None;
    publish_report(cx);
    close_channel(cx);
}

/// Throttles or resumes the diskless load of a full sync according to `key-load-delay`.
pub fn throttle_link_load(cx: &mut impl Context) {
    let delay = cx.config().persistence.key_load_delay;
    if let Some(loader) = incoming(cx).and_then(IncomingSync::loader) {
        loader.keep_pace(delay);
        resume_receiving(cx);
    }
}

/// Handles `done`, the result of writing the RDB file of load number `load`. A write error closes
/// the link immediately, without waiting for the rest of the RDB.
fn file_ended(cx: &mut impl Context, load: u64, done: &FileResult) {
    let sync = incoming(cx).filter(|sync| sync.load == load && !sync.is_installing());
    if let (Err(error), Some(replid)) = (done, sync.map(|sync| sync.replid)) {
        refuse_sync(cx, replid, error);
        close_link(cx);
    }
}
