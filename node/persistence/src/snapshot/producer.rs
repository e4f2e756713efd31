//! Each worker's side of a snapshot: serializes the worker's keys, and sends them to the streamer.
//!
//! Without a fork, clients keep changing the data that is being saved. The snapshot must still
//! contain each entry once, as it was at the snapshot point. So the store marks an entry when it is
//! first serialized ([`ringfort_core::keyspace::snapshot`]), by whichever of these reaches it first:
//!
//! - The **sweep** is a worker's walk through the stripes that it owns.
//! - A write to an unmarked entry first **hands over** the old value, which the owner then sends.
//! - The **segment scan** is the streamer's sequential read of the tier's file. It precedes the
//!   sweeps, and takes most cold values (see [`cold`](super::cold)).
//!
//! Each of them yields **parts**: RDB-encoded entries of one database. A large collection spans
//! several parts. A part is sent to the streamer as a [`Chunk`], with its checksum.
//!
//! A worker takes one step per event loop iteration, unless its [`Progress`] forbids that. A step sends
//! the cold values that have been read, and then one part from the first source that has any left:
//!
//! 1. the keys that slot migrations have staged;
//! 2. the handed-over values and the sweep;
//! 3. once all cold values have been sent too, the graphs of vector indexes.
//!
//! When none is left, the worker reports its end and drops its [`Producer`].

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::select;
use ringfort_core::keyspace::guards::ParkedRef;
use ringfort_core::keyspace::snapshot;
use ringfort_engine::background::{self, BackgroundWork};
use ringfort_replication::rdb::writer;
use ringfort_replication::snapshot::Chunk;
use ringfort_resp::error::Error;
use ringfort_search::contents::graphs;
use ringfort_server::lock;
use ringfort_server::tasks::sleep_ms;
use ringfort_store::SnapshotPart;

use crate::Context;
use crate::snapshot::chunk_size::{CHUNK_BYTES, CHUNK_ENTRIES, ChunkSize};
use crate::snapshot::cold::{ColdEntries, Parts};
use crate::snapshot::progress::{Progress, Stage};
use crate::snapshot::reservation::{abort_without_stopping_writes, drop_cancelled_sinks};
use crate::snapshot::sinks::update_merger;

/// The longest wait for a read from the tier. Writes may hand over values meanwhile, which take
/// memory until they are sent.
const READ_WAIT_MS_MAX: u64 = 1;

/// The steps that a worker takes after one wait in the lock queue, about a millisecond in all.
const STEPS_PER_LOCK_WAIT: usize = 64;

/// A worker's state from the start of a snapshot until it has sent its last part.
pub(super) struct Producer {
    /// The worker that merges the chunks into one RDB.
    streamer: usize,
    pub(super) progress: Progress,
    chunk_size: ChunkSize,
    /// `None` if no value can be cold, and once the output is discarded.
    cold: Option<ColdEntries>,
}

impl Producer {
    pub(super) fn new(cx: &impl Context, streamer: usize, credit: i64, first: Stage) -> Producer {
        let mut progress = Progress::new(first, credit);
        let mut segments = None;
        if first == Stage::SegmentScan && cx.id() == streamer {
            progress.borrow_credit();
            segments = cx.cold_segments();
        }
        let cold = cx.cold_reads().map(|reads| ColdEntries::new(reads.clone(), segments));
        Producer { streamer, progress, chunk_size: ChunkSize::new(cx.now().mono_ms()), cold }
    }

    /// Lets the sweep of a cancelled snapshot run to its end without delays or reads.
    pub(super) fn discard(&mut self) {
        self.progress.discard();
        self.cold = None;
    }

    fn has_cold_left(&self) -> bool {
        self.cold.as_ref().is_some_and(|cold| !cold.is_done())
    }

    /// Whether so many cold entries await their reads that no more should be collected.
    fn is_backlogged(&self) -> bool {
        self.cold.as_ref().is_some_and(ColdEntries::is_backlogged)
    }

    fn may_sweep(&self) -> bool {
        self.progress.stage() != Stage::SegmentScan && !self.is_backlogged()
    }
}

/// Takes the next step of the running snapshot. Call this only if
/// [`WorkerSnapshot::has_work`](super::WorkerSnapshot::has_work) is true.
#[cold]
pub fn produce_chunk(cx: &mut impl Context) {
    for part in cx.persistence_mut().snapshot.early_parts.take().unwrap_or_default() {
        send_part(cx, part);
    }
    let parked_ref = cx.persistence().snapshot.parked_ref.clone();
    step(cx, parked_ref.as_ref());
    // A step skips the stripes that other workers have locked. Busy ones would never get a turn.
    background::queue_for_missed_stripes(cx, BackgroundWork::Snapshot, |cx, parked_ref| {
        for _ in 0..STEPS_PER_LOCK_WAIT {
            if cx.persistence().snapshot.has_work() {
                step(cx, Some(parked_ref));
            }
        }
    });
}

fn step(cx: &mut impl Context, parked_ref: Option<&ParkedRef>) {
    let scale = chunk_scale(cx);
    let has_advanced_cold = advance_cold(cx, parked_ref, scale * CHUNK_BYTES);
    let may_sweep = producer_of(cx).may_sweep();
    let part = next_key_part(cx, parked_ref, scale);
    // On an idle worker, no write hands over a value, so a count of 0 stays valid.
    if scale == 1 || cx.counters()[cx.id()].handed_over_bytes.load(Relaxed) > 0 {
        publish_handed_over_bytes(cx);
    }
    let needs_read = match part {
        Some(part) => {
            let is_empty = part.bytes.is_empty() && !part.is_open;
            send_part(cx, part);
            is_empty && !may_sweep
        }
        None if producer_of(cx).has_cold_left() => true,
        None => return send_graph_or_end(cx),
    };
    if needs_read && !has_advanced_cold {
        wait_for_read(cx);
    }
}

fn producer_of<C: Context>(cx: &mut C) -> &mut Producer {
    cx.persistence_mut().snapshot.producer.as_mut().expect("a producer ends after its last part")
}

fn chunk_scale(cx: &mut impl Context) -> usize {
    // `rdb-key-save-delay` is checked only between chunks, so they stay small while it is set.
    if cx.config().persistence.rdb_key_save_delay != 0 {
        return 1;
    }
    let stats = &cx.keyspace().stats;
    let accesses = stats.keyspace_hits + stats.keyspace_misses + stats.dirty;
    let now_ms = cx.now().mono_ms();
    producer_of(cx).chunk_size.scale(accesses, now_ms)
}

/// Returns the next part of the keys in memory, or `None` once all have been visited. While the
/// sweep must wait, a step examines no entries, and so returns only the handed-over values.
fn next_key_part(
    cx: &mut impl Context,
    parked_ref: Option<&ParkedRef>,
    scale: usize,
) -> Option<SnapshotPart> {
    let producer = producer_of(cx);
    let imported_entries = if producer.is_backlogged() { 0 } else { CHUNK_ENTRIES };
    let swept_entries = if producer.may_sweep() { CHUNK_ENTRIES } else { 0 };
    if let Some(part) = next_imported_part(cx, imported_entries) {
        return Some(part);
    }
    background::step(cx, parked_ref, |cx| {
        snapshot::step_scaled(cx.keyspace_mut(), swept_entries, scale)
    })
}

/// Returns the next part of the keys that slot migrations have staged. Those key spaces come first,
/// and one after the other, because a part may end in the middle of an entry.
fn next_imported_part(cx: &mut impl Context, entries_max: usize) -> Option<SnapshotPart> {
    cx.imported_keys().find_map(|keyspace| snapshot::step(keyspace, entries_max))
}

/// Gives the running snapshot, if any, the rest of the imported keys. Call it before the key space
/// of an import disappears.
pub fn capture_imports(cx: &mut impl Context) {
    while let Some(part) = next_imported_part(cx, CHUNK_ENTRIES) {
        send_part(cx, part);
    }
}

/// Sends about `bytes_max` of cold values: those whose own reads are done, and then those of the
/// segment scan. Returns whether it has made progress.
fn advance_cold(cx: &mut impl Context, parked_ref: Option<&ParkedRef>, bytes_max: usize) -> bool {
    let producer = producer_of(cx);
    if producer.progress.is_inside_entry() {
        return false;
    }
    let Some(mut cold) = producer.cold.take() else { return false };
    let mut parts = Parts::default();
    if let Err(error) = cold.serialize_read(&cx.keyspace().builder(), bytes_max, &mut parts) {
        fail(cx, &error);
        return true;
    }
    let mut has_scanned = false;
    if cold.is_scanning() {
        has_scanned = background::step(cx, parked_ref, |cx| {
            cold.continue_scan(cx.keyspace_mut(), bytes_max, &mut parts)
        });
        if !cold.is_scanning() {
            start_all_sweeps(cx);
        }
    }
    producer_of(cx).cold = Some(cold);
    let has_advanced = has_scanned || !parts.list.is_empty();
    for part in parts.list {
        send_part(cx, part);
    }
    has_advanced
}

/// Ends the streamer's segment scan.
fn start_all_sweeps(cx: &mut impl Context) {
    producer_of(cx).progress.repay_credit();
    cx.post_all(|cx| {
        if let Some(producer) = &mut cx.persistence_mut().snapshot.producer {
            producer.progress.start_sweep();
        }
    });
}

/// Fails the snapshot, which would otherwise lack a key.
fn fail(cx: &mut impl Context, error: &Error) {
    ringfort_server::warning!("The snapshot has failed: {}", error.0);
    abort_without_stopping_writes(cx);
    // If the streamer learned first that this worker has ended, it could complete the RDB without
    // the key. Messages keep their order, so this one prevents that.
    let streamer = producer_of(cx).streamer;
    cx.post(streamer, drop_cancelled_sinks);
}

/// Pauses this worker until its next read from the tier is done, so that it does not spin.
fn wait_for_read<C: Context>(cx: &mut C) {
    let producer = producer_of(cx);
    if !producer.progress.begin_read_wait() {
        return;
    }
    let read = producer.cold.as_ref().and_then(ColdEntries::awaited);
    let handle = cx.task_handle();
    cx.spawn(async move {
        let timeout = pin!(sleep_ms(&handle, READ_WAIT_MS_MAX));
        match &read {
            Some(read) => _ = select(pin!(read.done()), timeout).await,
            None => timeout.await,
        }
        if let Some(producer) = &mut handle.borrow_mut().persistence_mut().snapshot.producer {
            producer.progress.end_read_wait();
        }
    });
}

/// Sends the next part of the vector indexes' graphs, which only the streamer has. After the last
/// one, it reports this worker's end.
fn send_graph_or_end(cx: &mut impl Context) {
    if let Some(value) = cx.persistence_mut().snapshot.graphs.next_part() {
        let mut part = SnapshotPart::default();
        if !value.is_empty() {
            writer::write_aux(part.bytes.tail(), graphs::AUX_FIELD, &value);
        }
        return send_part(cx, part);
    }
    let streamer = producer_of(cx).streamer;
    cx.persistence_mut().snapshot.producer = None;
    lock(&cx.persistence().shared.snapshot).since_snapshot_point().swept(cx.id());
    cx.post(streamer, receive_end);
}

/// Sends the bytes of `part` to the streamer, and queues the reads of its cold entries.
fn send_part(cx: &mut impl Context, mut part: SnapshotPart) {
    // Credit counts the bytes of a chunk, not its buffer. The last chunk of each stripe in each
    // database may be almost empty, so thousands of buffers could wait for a slow sink.
    part.bytes.shrink_if_sparse();
    if let Some(early_parts) = &mut cx.persistence_mut().snapshot.early_parts {
        return early_parts.push(part);
    }
    let worker = cx.id();
    let workers = cx.workers();
    let producer = producer_of(cx);
    let cold_entries = std::mem::take(&mut part.cold);
    if let Some(cold) = &mut producer.cold {
        cold.add(cold_entries);
    }
    if part.bytes.is_empty() && part.entries + part.omitted == 0 {
        return;
    }
    producer.progress.count(&part, workers);
    let streamer = producer.streamer;
    keep_pace(cx);
    let crc = if cx.config().persistence.rdbchecksum { part.bytes.checksum(0) } else { 0 };
    cx.post(streamer, move |cx| receive_chunk(cx, Chunk { worker, part, crc }));
}

/// Runs on the streamer for each chunk.
fn receive_chunk(cx: &mut impl Context, chunk: Chunk) {
    let mut report = lock(&cx.persistence().shared.snapshot);
    let Chunk { worker: worker_id, part, .. } = &chunk;
    report.keys_done += part.entries + part.omitted;
    report.since_snapshot_point().note_chunk(*worker_id, part.entries, part.bytes.len());
    drop(report);
    update_merger(cx, |merger| merger.handle_chunk(chunk));
}

/// Runs on the streamer after a worker's last chunk.
fn receive_end(cx: &mut impl Context) {
    // A replica needs the log up to the last write that made the snapshot omit a key. With several
    // workers, that write was logged before its stripe was unlocked and its scan could end. A
    // single worker logs once per iteration, so its pending writes are appended first.
    cx.publish_propagated();
    let log_end = cx.history().log.end();
    update_merger(cx, |merger| merger.handle_worker_ended(log_end));
}

/// Pauses or resumes this worker according to `rdb-key-save-delay`. Call it periodically.
pub fn keep_pace(cx: &mut impl Context) {
    let key_delay = cx.config().persistence.rdb_key_save_delay;
    if let Some(producer) = &mut cx.persistence_mut().snapshot.producer {
        producer.progress.keep_pace(key_delay);
    }
}

/// Publishes how many bytes of old values this worker holds for a running snapshot.
pub fn publish_handed_over_bytes(cx: &impl Context) {
    let is_running = cx.persistence().snapshot.is_running();
    let mut bytes = if is_running { snapshot::handed_over_bytes(cx.keyspace()) } else { 0 };
    if let Some(Producer { cold: Some(cold), .. }) = &cx.persistence().snapshot.producer {
        bytes += cold.unread_bytes();
    }
    cx.counters()[cx.id()].handed_over_bytes.store(bytes, Relaxed);
}
