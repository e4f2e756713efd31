//! Each worker's side of a snapshot: serializes its keys in chunks, and sends them to the streamer.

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
use crate::pace::Pace;
use crate::snapshot::CREDIT_BYTES;
use crate::snapshot::cold::{ColdEntries, Parts};
use crate::snapshot::reservation::{abort_without_stopping_writes, drop_cancelled_sinks};
use crate::snapshot::sinks::update_merger;

/// The size of a snapshot chunk in bytes; `CHUNK_ENTRIES` limits the entries examined for one. A
/// chunk is a worker's snapshot work per iteration, about 10 µs, and clients wait for it and for
/// its send.
pub(super) const CHUNK_BYTES: usize = 8 << 10;
const CHUNK_ENTRIES: usize = 1024;

/// A worker whose keys no client has used for `IDLE_MS` produces chunks of `IDLE_SCALE` times the
/// size. That keeps their buffers below 64 KiB, where the allocator is fastest.
const IDLE_MS: u64 = 10;
const IDLE_SCALE: usize = 6;

/// While a worker waits for cold values, it looks this often for old values that writes have handed
/// over.
const WAIT_MS_MAX: u64 = 1;

/// A worker's progress through its part of the running snapshot.
pub(super) struct Producer {
    streamer: usize,
    /// The bytes that this worker may still send before the sinks have caught up.
    pub credit: i64,
    pace: Pace,
    /// Serializing keys for the snapshot is paused to honour `rdb-key-save-delay`.
    pub is_paused: bool,
    /// The snapshot's output is discarded, so this worker ignores `rdb-key-save-delay`.
    pub is_discarded: bool,
    /// The worker's count of key reads and writes at the last chunk.
    uses: u64,
    /// When that count last changed, in monotonic milliseconds.
    used_ms: u64,
    /// `None` if no value can be cold, and once the output is discarded.
    cold: Option<ColdEntries>,
    /// Whether the sweep waits for the end of the streamer's [pass](super::cold).
    awaits_pass: bool,
    /// Whether there is nothing to do until a read or the pass ends.
    is_waiting: bool,
    /// Whether the last part ended in the middle of an entry, so that no cold entry may follow.
    is_open: bool,
}

impl Producer {
    /// With `has_pass`, the snapshot begins with the streamer's pass over the cold values.
    pub(super) fn new(cx: &impl Context, streamer: usize, credit: i64, has_pass: bool) -> Producer {
        let makes_pass = has_pass && cx.id() == streamer;
        let cold = cx.cold_reads().map(|reads| {
            let segments = if makes_pass { cx.cold_segments() } else { None };
            ColdEntries::new(reads.clone(), segments)
        });
        Producer {
            streamer,
            // The other workers hardly use their credit during the pass.
            credit: if makes_pass { credit + CREDIT_BYTES } else { credit },
            pace: Pace::begin(),
            is_paused: false,
            is_discarded: false,
            uses: 0,
            used_ms: cx.now().mono_ms(),
            cold,
            awaits_pass: has_pass,
            is_waiting: false,
            is_open: false,
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.credit > 0 && !self.is_paused && !self.is_waiting
    }

    /// Lets the sweep of a cancelled snapshot run to its end without delays or reads.
    pub(super) fn discard(&mut self) {
        self.is_discarded = true;
        self.is_paused = false;
        self.cold = None;
        self.awaits_pass = false;
    }

    fn is_backlogged(&self) -> bool {
        self.cold.as_ref().is_some_and(ColdEntries::is_backlogged)
    }

    /// Returns the factor for the size of the next chunk, given the count of key reads and writes.
    fn scale(&mut self, uses: u64, now_ms: u64) -> usize {
        if uses != self.uses {
            self.uses = uses;
            self.used_ms = now_ms;
        }
        if now_ms - self.used_ms >= IDLE_MS { IDLE_SCALE } else { 1 }
    }
}

/// Serializes the next chunk of this worker's keys for the running snapshot and sends it to the
/// merging worker, or reports that none are left. Call this only if
/// [`WorkerSnapshot::has_work`](super::WorkerSnapshot::has_work) is true.
#[cold]
pub fn produce_chunk(cx: &mut impl Context) {
    /// The chunks that are produced after one wait in the lock queue. They take about a
    /// millisecond.
    const CHUNKS_PER_WAIT: usize = 64;
    for part in cx.persistence_mut().snapshot.early_parts.take().unwrap_or_default() {
        submit_chunk(cx, part);
    }
    produce_chunk_with(cx, cx.persistence().snapshot.parked_ref.clone().as_ref());
    background::queue_for_missed_stripes(cx, BackgroundWork::Snapshot, |cx, parked_ref| {
        for _ in 0..CHUNKS_PER_WAIT {
            if cx.persistence().snapshot.has_work() {
                produce_chunk_with(cx, Some(parked_ref));
            }
        }
    });
}

fn produce_chunk_with(cx: &mut impl Context, parked_ref: Option<&ParkedRef>) {
    let stats = &cx.keyspace().stats;
    let now_ms = cx.now().mono_ms();
    let uses = stats.keyspace_hits + stats.keyspace_misses + stats.dirty;
    // `rdb-key-save-delay` is checked only between chunks, so they stay small while it is set.
    let is_paced = cx.config().persistence.rdb_key_save_delay != 0;
    let scale = match &mut cx.persistence_mut().snapshot.producer {
        Some(producer) if !is_paced => producer.scale(uses, now_ms),
        _ => 1,
    };
    let has_cold_progress = produce_cold(cx, parked_ref, scale * CHUNK_BYTES);
    let producer = producer_of(cx);
    // A step over no entries still returns the old values that writes have handed over.
    let imported_entries = if producer.is_backlogged() { 0 } else { CHUNK_ENTRIES };
    let entries = if producer.awaits_pass { 0 } else { imported_entries };
    let has_cold_left = producer.cold.as_ref().is_some_and(|cold| !cold.is_done());
    let captured = next_imported_part(cx, imported_entries).or_else(|| {
        background::step(cx, parked_ref, |cx| {
            snapshot::step_scaled(cx.keyspace_mut(), entries, scale)
        })
    });
    let published = &cx.counters()[cx.id()].handed_over_bytes;
    if scale == 1 || published.load(Relaxed) > 0 {
        publish_handed_over_bytes(cx);
    }
    let is_stalled = match &captured {
        Some(part) => entries == 0 && part.bytes.is_empty() && !part.is_open,
        None => has_cold_left,
    };
    if is_stalled && !has_cold_progress {
        wait_for_reads(cx);
    }
    if captured.is_none() && has_cold_left {
        return;
    }
    match captured.or_else(|| next_graph_part(cx)) {
        Some(captured) => submit_chunk(cx, captured),
        None => {
            let streamer = producer_of(cx).streamer;
            cx.persistence_mut().snapshot.producer = None;
            lock(&cx.persistence().shared.snapshot).since_snapshot_point().swept(cx.id());
            cx.post(streamer, take_end);
        }
    }
}

fn producer_of<C: Context>(cx: &mut C) -> &mut Producer {
    cx.persistence_mut().snapshot.producer.as_mut().expect("a producer ends after its last part")
}

/// Submits about `bytes_max` of the cold entries that have been read. Returns whether it has made
/// progress.
fn produce_cold(cx: &mut impl Context, parked_ref: Option<&ParkedRef>, bytes_max: usize) -> bool {
    let producer = producer_of(cx);
    if producer.is_open {
        return false;
    }
    let Some(mut cold) = producer.cold.take() else { return false };
    let mut parts = Parts::default();
    if let Err(error) = cold.serialize_read(&cx.keyspace().builder(), bytes_max, &mut parts) {
        fail(cx, &error);
        return true;
    }
    let had_pass = cold.has_pass();
    let has_passed = had_pass
        && background::step(cx, parked_ref, |cx| {
            cold.continue_pass(cx.keyspace_mut(), bytes_max, &mut parts)
        });
    let has_pass_ended = had_pass && !cold.has_pass();
    producer_of(cx).cold = Some(cold);
    if has_pass_ended {
        producer_of(cx).credit -= CREDIT_BYTES;
        cx.post_all(|cx| {
            if let Some(producer) = &mut cx.persistence_mut().snapshot.producer {
                producer.awaits_pass = false;
            }
        });
    }
    let has_progress = has_passed || !parts.list.is_empty();
    parts.list.into_iter().for_each(|part| submit_chunk(cx, part));
    has_progress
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

fn wait_for_reads<C: Context>(cx: &mut C) {
    let producer = producer_of(cx);
    if std::mem::replace(&mut producer.is_waiting, true) {
        return;
    }
    let read = producer.cold.as_ref().and_then(ColdEntries::awaited);
    let handle = cx.task_handle();
    cx.spawn(async move {
        let timeout = pin!(sleep_ms(&handle, WAIT_MS_MAX));
        match &read {
            Some(read) => _ = select(pin!(read.done()), timeout).await,
            None => timeout.await,
        }
        if let Some(producer) = &mut handle.borrow_mut().persistence_mut().snapshot.producer {
            producer.is_waiting = false;
        }
    });
}

/// Pauses or resumes this worker's part of the snapshot according to `rdb-key-save-delay`. Call it
/// periodically.
pub fn keep_pace(cx: &mut impl Context) {
    let delay = cx.config().persistence.rdb_key_save_delay;
    if let Some(producer) = &mut cx.persistence_mut().snapshot.producer {
        producer.is_paused = !producer.is_discarded && producer.pace.is_ahead(delay);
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

/// Sends a chunk of the running snapshot to the worker that merges the chunks into one RDB.
fn submit_chunk(cx: &mut impl Context, mut captured: SnapshotPart) {
    // Credit counts the bytes of a chunk, not its buffer. The last chunk of each stripe in each
    // database may be almost empty, so thousands of buffers could wait for a slow sink.
    captured.bytes.shrink_if_sparse();
    let worker_id = cx.id();
    let workers = cx.workers();
    let state = &mut cx.persistence_mut().snapshot;
    if let Some(parts) = &mut state.early_parts {
        return parts.push(captured);
    }
    let producer = state.producer.as_mut().expect("a producer ends after its last part");
    let cold_entries = std::mem::take(&mut captured.cold);
    if let Some(cold) = &mut producer.cold {
        cold.add(cold_entries);
    }
    if captured.bytes.is_empty() && captured.entries + captured.omitted == 0 {
        return;
    }
    producer.is_open = captured.is_open;
    let streamer = producer.streamer;
    producer.credit -= captured.bytes.len() as i64;
    // Scale the count, because all workers produce keys in parallel.
    producer.pace.count(captured.entries * workers as u64);
    keep_pace(cx);
    let wants_crc = cx.config().persistence.rdbchecksum;
    let crc = if wants_crc { captured.bytes.checksum(0) } else { 0 };
    cx.post(streamer, move |cx| take_chunk(cx, Chunk { worker: worker_id, part: captured, crc }));
}

fn take_chunk(cx: &mut impl Context, chunk: Chunk) {
    let mut report = lock(&cx.persistence().shared.snapshot);
    let Chunk { worker: worker_id, part, .. } = &chunk;
    report.keys_done += part.entries + part.omitted;
    report.since_snapshot_point().note_chunk(*worker_id, part.entries, part.bytes.len());
    drop(report);
    update_merger(cx, |merger| merger.handle_chunk(chunk));
}

/// Records that one worker has delivered its whole part of the running snapshot.
fn take_end(cx: &mut impl Context) {
    // A replica needs the log up to the last write that made the snapshot omit a key. With several
    // workers, that write was logged before its stripe was unlocked and its scan could end. A
    // single worker logs once per iteration, so its pending writes are appended first.
    cx.publish_propagated();
    let log_end = cx.history().log.end();
    update_merger(cx, |merger| merger.handle_worker_ended(log_end));
}

fn next_graph_part(cx: &mut impl Context) -> Option<SnapshotPart> {
    let value = cx.persistence_mut().snapshot.graphs.next_part()?;
    let mut part = SnapshotPart::default();
    if !value.is_empty() {
        writer::write_aux(part.bytes.tail(), graphs::AUX_FIELD, &value);
    }
    Some(part)
}

/// Returns the running snapshot's next part from the imports of slot migrations. They come first,
/// and one after the other, because a part may end in the middle of an entry.
fn next_imported_part(cx: &mut impl Context, entries_max: usize) -> Option<SnapshotPart> {
    cx.imported_keys().find_map(|keyspace| snapshot::step(keyspace, entries_max))
}

/// Gives the running snapshot, if any, the rest of the imported keys. Call it before the key space
/// of an import disappears.
pub fn capture_imports(cx: &mut impl Context) {
    while let Some(part) = next_imported_part(cx, CHUNK_ENTRIES) {
        submit_chunk(cx, part);
    }
}
