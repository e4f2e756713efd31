//! Each worker's side of a snapshot: serializes its keys in chunks, and sends them to the streamer.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::keyspace::guards::Loan;
use ringfort_core::keyspace::snapshot;
use ringfort_engine::background::{self, BackgroundWork};
use ringfort_replication::rdb::writer;
use ringfort_replication::snapshot::Chunk;
use ringfort_search::contents::graphs;
use ringfort_server::lock;
use ringfort_store::SnapshotPart;

use crate::Context;
use crate::pace::Pace;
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

/// A worker's progress through its part of the running snapshot.
pub(super) struct Producer {
    streamer: usize,
    pub credit: i64,
    pace: Pace,
    /// Serializing keys for the snapshot is paused to honour `rdb-key-save-delay`.
    pub is_paused: bool,
    /// The snapshot's output is discarded, so this worker ignores `rdb-key-save-delay`.
    pub is_discarded: bool,
    /// The worker's count of key reads and writes, and when it last changed.
    last_use: (u64, u64),
}

impl Producer {
    pub(super) fn new(streamer: usize, credit: i64, now_ms: u64) -> Producer {
        Producer {
            streamer,
            credit,
            pace: Pace::begin(),
            is_paused: false,
            is_discarded: false,
            last_use: (0, now_ms),
        }
    }

    /// Returns the factor for the size of the next chunk, given the count of key reads and writes.
    fn scale(&mut self, uses: u64, now_ms: u64) -> usize {
        if uses != self.last_use.0 {
            self.last_use = (uses, now_ms);
        }
        if now_ms - self.last_use.1 >= IDLE_MS { IDLE_SCALE } else { 1 }
    }
}

/// Serializes the next chunk of this worker's keys for the running snapshot and sends it to the
/// merging worker, or reports that none are left. Call this only if
/// [`WorkerSnapshot::has_work`](super::WorkerSnapshot::has_work) is true.
#[cold]
pub fn produce_chunk(cx: &mut impl Context) {
    /// The chunks per turn in the lock queue. They take about a millisecond.
    const CHUNKS_PER_TURN: usize = 64;
    for part in cx.persistence_mut().snapshot.early_parts.take().unwrap_or_default() {
        submit_chunk(cx, part);
    }
    produce_chunk_with(cx, cx.persistence().snapshot.loan.clone().as_ref());
    background::queue_for_missed_stripes(cx, BackgroundWork::Snapshot, |cx, loan| {
        for _ in 0..CHUNKS_PER_TURN {
            if cx.persistence().snapshot.has_work() {
                produce_chunk_with(cx, Some(loan));
            }
        }
    });
}

fn produce_chunk_with(cx: &mut impl Context, loan: Option<&Loan>) {
    let (stats, now_ms) = (&cx.keyspace().stats, cx.now().mono_ms());
    let uses = stats.keyspace_hits + stats.keyspace_misses + stats.dirty;
    // `rdb-key-save-delay` is checked between chunks.
    let is_paced = cx.config().persistence.rdb_key_save_delay != 0;
    let producer = cx.persistence_mut().snapshot.producer.as_mut().filter(|_| !is_paced);
    let scale = producer.map_or(1, |producer| producer.scale(uses, now_ms));
    let captured = next_imported_part(cx).or_else(|| {
        background::step(cx, loan, |cx| {
            snapshot::step_scaled(cx.keyspace_mut(), CHUNK_ENTRIES, scale)
        })
    });
    let published = &cx.counters()[cx.id()].handed_over_bytes;
    if scale == 1 || published.load(Relaxed) > 0 {
        publish_handed_over_bytes(cx);
    }
    match captured.or_else(|| next_graph_part(cx)) {
        Some(captured) => submit_chunk(cx, captured),
        None => {
            let producer = cx.persistence_mut().snapshot.producer.take();
            let streamer = producer.expect("the caller checked that there is a producer").streamer;
            lock(&cx.persistence().shared.snapshot).since_snapshot_point().swept(cx.id());
            cx.post(streamer, take_end);
        }
    }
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
    let bytes = if is_running { snapshot::handed_over_bytes(cx.keyspace()) } else { 0 };
    cx.counters()[cx.id()].handed_over_bytes.store(bytes, Relaxed);
}

/// Sends a chunk of the running snapshot to the worker that merges the chunks into one RDB.
fn submit_chunk(cx: &mut impl Context, captured: SnapshotPart) {
    let (worker_id, workers) = (cx.id(), cx.workers());
    let state = &mut cx.persistence_mut().snapshot;
    if let Some(parts) = &mut state.early_parts {
        return parts.push(captured);
    }
    let producer = state.producer.as_mut().expect("a producer ends after its last part");
    if captured.bytes.is_empty() && captured.entries + captured.omitted == 0 {
        return;
    }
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
    // Each omitting write was logged before its stripe's scan could end. Only a single worker
    // keeps writes after unlocking.
    cx.publish_propagated();
    let log_end = cx.history().log.end();
    update_merger(cx, |merger| merger.handle_worker_ended(log_end));
}

fn next_graph_part(cx: &mut impl Context) -> Option<SnapshotPart> {
    let (value, mut part) =
        (cx.persistence_mut().snapshot.graphs.next_part()?, SnapshotPart::default());
    if !value.is_empty() {
        writer::write_aux(part.bytes.tail(), graphs::AUX_FIELD, &value);
    }
    Some(part)
}

/// Returns the running snapshot's next part from the imports of slot migrations. They come first,
/// and one after the other, because a part may end in the middle of an entry.
fn next_imported_part(cx: &mut impl Context) -> Option<SnapshotPart> {
    cx.imported_keys().find_map(|keyspace| snapshot::step(keyspace, CHUNK_ENTRIES))
}

/// Gives the running snapshot, if any, the rest of the imported keys. Call it before the key space
/// of an import disappears.
pub fn capture_imports(cx: &mut impl Context) {
    while let Some(part) = next_imported_part(cx) {
        submit_chunk(cx, part);
    }
}
