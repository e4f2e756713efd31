//! Takes snapshots for full syncs, SAVE and BGSAVE, one at a time and without forking.
//!
//! 1. **Wait.** Replicas that need a full sync are collected, and all of them get the same
//!    snapshot.
//! 2. **Snapshot point.** One worker, the *streamer*, briefly locks all stripes. Each worker starts
//!    its capture ([`ringfort_core::keyspace::snapshot`]), and the log's end is read as the offset for
//!    FULLRESYNC. Clients are blocked only for this step, even during SAVE, which replies at the
//!    end.
//! 3. **Produce.** In each event loop iteration, after sending its replies, every worker serializes
//!    a chunk of one database (see `producer`).
//! 4. **Merge.** The streamer adds the RDB framing to the chunks ([`Merger`]) and passes them to
//!    the *sinks*: the workers of the replicas, which send them on their own sockets, and at most
//!    one file. Chunks are passed by reference, so only the kernel copies them.
//!
//! **Backpressure.** The workers may have [`CREDIT_BYTES`] in flight. A worker regains credit when
//! the slowest sink has sent the bytes.
//!
//! **Memory.** A snapshot costs that credit, the overwritten entries that `core::store::capture`
//! retains and, for a replica, the part of the log since the snapshot point that it has not
//! received.
//!
//! **Failure.** A failed sink is dropped. When none is left, the workers still finish the sweep
//! without producing output. Otherwise the unvisited entries would keep the old phase bit, and the
//! next snapshot would skip them.
//!
//! `rdbcompression` applies to saves and AOF bases. A snapshot for replicas is not compressed.

mod chunk_size;
mod cold;
mod point;
mod producer;
mod progress;
mod reservation;
pub mod save;
pub mod sinks;
pub(crate) mod timeline;

use std::path::PathBuf;

pub use point::{
    FrozenDataset, LogEnd, SnapshotOptions, SnapshotPoint, begin_log, rdb_version, take_point,
};
use point::{capture_options, snapshot_frozen};
pub use producer::{capture_imports, keep_pace, produce_chunk, publish_handed_over_bytes};
pub(crate) use reservation::SnapshotState;
pub use reservation::{
    abort, abort_without_stopping_writes, cancel, cancel_background_save, forget_sink, interrupt,
    release, try_reserve, wait_for_cancelled,
};
use ringfort_core::keyspace::guards::ParkedRef;
use ringfort_replication::snapshot::Merger;
use ringfort_search::indexes::GraphParts;
use ringfort_server::Handle;
use ringfort_server::tasks::{Reply, ReplyTo, on_all_workers};
use ringfort_store::SnapshotPart;
pub use save::{AtSnapshotPoint, save, save_at_shutdown, save_before_all, save_locked, write_base};

use crate::Context;
use crate::file_sink::{FileResult, FileSink};
use crate::snapshot::producer::Producer;
use crate::snapshot::progress::Stage;
use crate::snapshot::reservation::drop_cancelled_sinks;
use crate::snapshot::sinks::{Sink, Streamer, sink_failed, sink_sent, update_merger};

/// The bytes of snapshot data that all workers together may have produced but not yet sent. This
/// allows several chunks each, so that one is always ready to send.
const CREDIT_BYTES: i64 = 1 << 20;

/// One worker's snapshot state: for serializing its own keys and, on the worker that coordinates
/// the snapshot, for merging the output of all workers.
pub struct WorkerSnapshot<C> {
    producer: Option<Producer>,
    streamer: Option<Streamer<C>>,
    /// A task has locked all stripes, and lets this worker read the ones it owns for the running
    /// snapshot.
    parked_ref: Option<ParkedRef>,
    /// The parts that were captured before this worker's producer could send them. Set from the
    /// snapshot point until the producer's first chunk.
    early_parts: Option<Vec<SnapshotPart>>,
    /// The number of snapshot files that are being written for this worker.
    open_files: usize,
    /// The graphs of vector indexes, which the streamer writes after its keys.
    graphs: GraphParts,
}

impl<C> WorkerSnapshot<C> {
    pub(crate) fn new() -> Self {
        WorkerSnapshot {
            producer: None,
            streamer: None,
            parked_ref: None,
            early_parts: None,
            open_files: 0,
            graphs: GraphParts::default(),
        }
    }

    /// Whether this worker takes part in a snapshot.
    pub fn is_running(&self) -> bool {
        self.early_parts.is_some() || self.producer.is_some() || self.streamer.is_some()
    }

    /// Whether this worker takes part in a snapshot, or has yet to write the end of one.
    #[inline]
    pub fn holds_data(&self) -> bool {
        self.is_running() || self.open_files > 0
    }

    /// Returns whether this worker can serialize a chunk of the running snapshot now.
    pub fn has_work(&self) -> bool {
        self.producer.as_ref().is_some_and(|producer| producer.progress.may_produce())
    }

    /// Disables `rdb-key-save-delay` for a cancelled snapshot, whose remaining scan of the keys
    /// produces no output.
    fn hurry(&mut self) {
        if let Some(producer) = &mut self.producer {
            producer.discard();
        }
        self.graphs = GraphParts::default();
    }
}

/// Streams the snapshot that began at `point` to the replicas and the file in `sinks`. Returns when
/// every worker has sent its last chunk.
pub async fn stream<C: Context>(cx: &Handle<C>, point: SnapshotPoint, sinks: Vec<Sink<C>>) {
    let answer = {
        let mut cx = cx.borrow_mut();
        let header = point.header(&*cx);
        let has_checksum = cx.config().persistence.rdbchecksum;
        let (done, answer) = cx.calls().expect();
        let workers = cx.workers();
        let now_ms = cx.now().mono_ms();
        let kinds = sinks.iter().map(Sink::kind);
        let merger = Merger::new(kinds, workers, point.sizes, has_checksum, point.offset, now_ms);
        cx.persistence_mut().snapshot.streamer = Some(Streamer { merger, sinks, done });
        cx.persistence_mut().snapshot.graphs = GraphParts::of(&point.indexes);
        drop(point.indexes);
        let streamer = cx.id();
        let credit = CREDIT_BYTES / workers as i64;
        let has_segments = cx.cold_segments().is_some_and(|mut segments| segments.next().is_some());
        let first_stage = if has_segments { Stage::SegmentScan } else { Stage::Sweep };
        cx.post_all(move |cx| {
            let producer = Producer::new(cx, streamer, credit, first_stage);
            cx.persistence_mut().snapshot.producer = Some(producer);
        });
        // If every sink fails at once, the merger tells the workers to discard their output. They
        // must have their producers by then, so the header is written only after that message.
        update_merger(&mut *cx, |merger| merger.write(header));
        drop_cancelled_sinks(&mut *cx);
        answer
    };
    answer.await;
    cx.borrow_mut().persistence_mut().snapshot.streamer = None;
    if cx.borrow().keyspace().snapshot_omits {
        on_all_workers(cx, |cx| cx.keyspace_mut().snapshot_omits = false).await;
    }
}

/// Creates a file sink for a snapshot. Also returns a future for the result of writing the file.
pub fn file_sink(cx: &mut impl Context, path: PathBuf) -> (FileSink, Reply<FileResult>) {
    let (reply_to, answer) = ReplyTo::new(cx.id());
    cx.persistence_mut().snapshot.open_files += 1;
    let sink = FileSink::create(
        cx,
        path,
        |cx, bytes| sink_sent(cx, None, bytes),
        move |cx, done| {
            cx.persistence_mut().snapshot.open_files -= 1;
            if done.is_err() {
                sink_failed(cx, None);
            }
            reply_to.send(cx, done);
        },
    );
    (sink, answer)
}
