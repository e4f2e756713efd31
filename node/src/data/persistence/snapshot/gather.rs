//! Merges the workers' chunks into one RDB: adds the framing, keeps the parts of a split entry
//! together, and returns credit to the workers.
//!
//! One worker, the streamer, does this for all. A chunk costs it one message and at most 1.6 µs for
//! the checksum, because chunks are references and the producers have computed their checksums. The
//! same references go to all sinks, whether replicas or a file.
//!
//! This module neither sets the snapshot point nor sends data.

use std::collections::VecDeque;

use bytes::Bytes;
use ringfort_core::keyspace::snapshot::{self, DatabaseSize};
use ringfort_core::rdb::crc64;
use ringfort_core::store::SnapshotPart;
use ringfort_replication::interleaved::Progress;
use ringfort_replication::rdb::writer;
use ringfort_server::Role;

use crate::data::persistence::file_sink::FileSink;
use crate::data::persistence::snapshot::PATIENCE_MS;
use crate::data::persistence::{Dependents, ReplicaAddress, SnapshotOutput};
use crate::data::worker::{DataNode, Worker};

/// Merges the chunks of all workers into one RDB stream.
pub(super) struct ChunkMerger {
    sinks: Vec<Sink>,
    workers_left: usize,
    /// The worker whose last snapshot chunk ended inside an RDB entry, if any. Meanwhile, other
    /// workers' chunks queue in `waiting`.
    open: Option<usize>,
    waiting: VecDeque<Chunk>,
    /// The database currently selected in the RDB stream.
    database: Option<usize>,
    sizes: Vec<DatabaseSize>,
    sized: Vec<bool>,
    checksum: Option<u64>,
    /// The number of RDB bytes passed so far to the replicas and the file that receive the
    /// snapshot.
    total_bytes: u64,
    /// For each snapshot chunk that still counts against its worker's limit of bytes in flight: its
    /// end offset in the RDB, its worker, and its size.
    owed: VecDeque<(u64, usize, i64)>,
    /// The offset of the snapshot point.
    offset: u64,
    keys_total: u64,
    /// The keys that were written or omitted so far.
    keys_done: u64,
    has_omitted: bool,
    /// The ID of the one-shot wait to complete when all workers have delivered their part of the
    /// snapshot.
    done: u64,
}

/// A piece of one worker's part of the snapshot.
pub(super) struct Chunk {
    pub(super) worker_id: usize,
    pub(super) captured: SnapshotPart,
    /// The CRC-64 of this snapshot chunk's bytes, or 0 if RDB checksums are disabled.
    pub(super) crc: u64,
}

struct Sink {
    kind: SinkKind,
    sent_bytes: u64,
    /// When the sink last took bytes or had none to take, in monotonic milliseconds.
    active_ms: u64,
    failed: bool,
}

pub enum SinkKind {
    Replica(ReplicaAddress),
    File(Option<FileSink>),
}

impl SinkKind {
    pub(super) fn is_replica(&self, replica: ReplicaAddress) -> bool {
        matches!(self, SinkKind::Replica(own) if *own == replica)
    }
}

impl ChunkMerger {
    /// Creates a merger of snapshot chunks into one RDB for `sinks`. It completes the one-shot wait
    /// with ID `done` when all `workers` have finished. `checksum` is the initial CRC, or `None` to
    /// disable checksums. `offset` is that of the snapshot point.
    pub(super) fn new(
        sinks: Vec<SinkKind>,
        workers: usize,
        sizes: Vec<DatabaseSize>,
        checksum: Option<u64>,
        offset: u64,
        done: u64,
        now_ms: u64,
    ) -> ChunkMerger {
        let sink = |kind| Sink { kind, sent_bytes: 0, active_ms: now_ms, failed: false };
        ChunkMerger {
            sinks: sinks.into_iter().map(sink).collect(),
            workers_left: workers,
            open: None,
            waiting: VecDeque::new(),
            database: None,
            sized: vec![false; sizes.len()],
            keys_total: sizes.iter().map(|size| size.keys).sum(),
            keys_done: 0,
            has_omitted: false,
            sizes,
            checksum,
            total_bytes: 0,
            owed: VecDeque::new(),
            offset,
            done,
        }
    }

    /// Writes RDB framing bytes, such as the header, to all replicas and the file that receive the
    /// snapshot, and adds them to the checksum.
    pub(super) fn write(&mut self, worker: &mut Worker, bytes: Vec<u8>) {
        self.checksum = self.checksum.map(|crc| crc64::checksum(crc, &bytes));
        self.hand_over(worker, vec![bytes.into()], None);
    }

    fn hand_over(&mut self, worker: &mut Worker, pieces: Vec<Bytes>, consistent_at: Option<u64>) {
        let progress = Progress::of(self.keys_done, self.keys_total);
        self.total_bytes += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        for sink in self.sinks.iter_mut().filter(|sink| !sink.failed) {
            match &sink.kind {
                SinkKind::Replica(replica) => {
                    let (replica, streamer) = (*replica, worker.server().id());
                    let output = SnapshotOutput { pieces: pieces.clone(), progress, consistent_at };
                    worker.post(replica.worker, move |worker| {
                        DataNode::send_snapshot(worker, replica, output, streamer);
                    });
                }
                SinkKind::File(Some(file)) => file.write(pieces.iter().cloned()),
                SinkKind::File(None) => {}
            }
        }
        if consistent_at.is_some() {
            for sink in &mut self.sinks {
                if let SinkKind::File(file) = &mut sink.kind
                    && let Some(file) = file.take()
                {
                    file.finish();
                }
            }
        }
    }

    /// Writes a snapshot chunk to the RDB stream, or queues it while another worker's entry is
    /// incomplete.
    pub(super) fn chunk(&mut self, worker: &mut Worker, chunk: Chunk) {
        self.waiting.push_back(chunk);
        self.write_waiting(worker);
    }

    /// Writes the queued snapshot chunks that would not interrupt an incomplete RDB entry. If no
    /// replica or file is left to receive them, all are drained.
    fn write_waiting(&mut self, worker: &mut Worker) {
        let is_wanted = self.is_wanted();
        let can_go = |open: Option<usize>, chunk: &Chunk| {
            !is_wanted || open.is_none_or(|worker_id| worker_id == chunk.worker_id)
        };
        while let Some(at) = self.waiting.iter().position(|chunk| can_go(self.open, chunk)) {
            let chunk = self.waiting.remove(at).expect("the index was just found");
            self.open = chunk.captured.is_open.then_some(chunk.worker_id);
            self.write_chunk(worker, chunk);
        }
        self.give_back(worker);
    }

    fn is_wanted(&self) -> bool {
        self.sinks.iter().any(|sink| !sink.failed)
    }

    fn write_chunk(&mut self, worker: &mut Worker, chunk: Chunk) {
        let Chunk { worker_id, captured, crc } = chunk;
        let SnapshotPart { database, bytes, entries, omitted, .. } = captured;
        self.keys_done += entries + omitted;
        self.has_omitted |= omitted > 0;
        let length = bytes.len();
        if self.database != Some(database) {
            self.database = Some(database);
            let mut frame = Vec::new();
            writer::write_select(&mut frame, database as u32);
            if !std::mem::replace(&mut self.sized[database], true) {
                let size = self.sizes[database];
                writer::write_resize(&mut frame, size.keys, size.expiring);
            }
            self.write(worker, frame);
        }
        self.checksum = self.checksum.map(|sum| crc64::combine(sum, crc, length as u64));
        self.hand_over(worker, bytes.into_list(), None);
        self.owed.push_back((self.total_bytes, worker_id, length as i64));
    }

    /// Lets the workers produce as many more snapshot bytes as the slowest replica or file has
    /// consumed.
    fn give_back(&mut self, worker: &mut Worker) {
        let alive = self.sinks.iter().filter(|sink| !sink.failed);
        let sent = alive.map(|sink| sink.sent_bytes).min().unwrap_or(u64::MAX);
        while let Some((end, worker_id, bytes)) = self.owed.front().copied()
            && end <= sent
        {
            self.owed.pop_front();
            worker.post(worker_id, move |worker| {
                if let Some(producer) = &mut worker.node_mut().persistence.snapshot.producer {
                    producer.credit += bytes;
                }
            });
        }
    }

    /// Cancels the snapshot: disconnects the replicas that receive it, discards its file, and tells
    /// the workers to discard their output.
    pub(super) fn abandon(&mut self, worker: &mut Worker) {
        for sink in self.sinks.iter_mut().filter(|sink| !sink.failed) {
            sink.failed = true;
            match &mut sink.kind {
                SinkKind::Replica(replica) => {
                    let replica = *replica;
                    worker.post(replica.worker, move |worker| {
                        DataNode::fail_snapshot(worker, replica)
                    });
                }
                SinkKind::File(file) => drop(file.take()),
            }
        }
        self.discard_output(worker);
    }

    /// Disconnects the replicas that have taken nothing for [`PATIENCE_MS`], if another sink is
    /// waiting for them, or if `has_waiting_replicas` for the next snapshot.
    pub(super) fn drop_stalled(&mut self, worker: &mut Worker, has_waiting_replicas: bool) {
        let now_ms = worker.server().now().mono_ms();
        let mut is_awaited = has_waiting_replicas;
        for sink in self.sinks.iter_mut().filter(|it| !it.failed) {
            if sink.sent_bytes >= self.total_bytes {
                (sink.active_ms, is_awaited) = (now_ms, true);
            }
        }
        let is_stalled = |sink: &&Sink| !sink.failed && now_ms - sink.active_ms > PATIENCE_MS;
        let stalled = self.sinks.iter().filter(|_| is_awaited).filter(is_stalled);
        let replicas = stalled.filter_map(|sink| match sink.kind {
            SinkKind::Replica(replica) => Some(replica),
            SinkKind::File(_) => None,
        });
        for replica in replicas.collect::<Vec<_>>() {
            crate::warning!("Disconnecting a stalled replica, because it delays other replicas");
            worker.post(replica.worker, move |worker| DataNode::fail_snapshot(worker, replica));
            self.sink_sent(worker, usize::MAX, |kind| kind.is_replica(replica));
        }
    }

    /// Tells all workers to discard their snapshot output, because the last replica or file that
    /// received it has failed.
    fn discard_output(&mut self, worker: &mut Worker) {
        worker.post_all(|worker| {
            snapshot::give_up(worker.keyspace_mut());
            worker.node_mut().persistence.snapshot.hurry();
        });
        self.write_waiting(worker);
    }

    /// Records that the snapshot recipient (a replica or file) matched by `is_it` has consumed
    /// `bytes`. `usize::MAX` means that it has failed.
    pub(super) fn sink_sent(
        &mut self,
        worker: &mut Worker,
        bytes: usize,
        is_it: impl Fn(&SinkKind) -> bool,
    ) {
        let Some(sink) = self.sinks.iter_mut().find(|sink| is_it(&sink.kind)) else { return };
        if bytes == usize::MAX {
            sink.failed = true;
        } else {
            sink.sent_bytes += bytes as u64;
            sink.active_ms = worker.server().now().mono_ms();
        }
        if self.is_wanted() {
            self.give_back(worker);
        } else {
            self.discard_output(worker);
        }
    }

    /// Records that one worker has delivered its whole part of the snapshot. After the last one,
    /// ends the RDB and wakes the waiting task.
    pub(super) fn worker_ended(&mut self, worker: &mut Worker) {
        self.workers_left -= 1;
        if self.workers_left == 0 {
            self.end(worker);
            worker.server_mut().calls_mut().finish(self.done, ());
        }
    }

    fn end(&mut self, worker: &mut Worker) {
        let mut frame = Vec::new();
        writer::write_end(&mut frame, self.checksum);
        // Each omitting write was logged before its stripe's scan could end. Only a single worker
        // keeps writes after unlocking.
        worker.publish_propagated();
        let log_end = worker.node().shared.history.log.end();
        let consistent_at = if self.has_omitted { log_end } else { self.offset };
        self.hand_over(worker, vec![frame.into()], Some(consistent_at));
    }
}
