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
use ringfort_replication::rdb::writer;
use ringfort_server::Role;

use crate::data::core::Core;
use crate::data::file_sink::FileSink;
use crate::data::replication::serve::WaitingReplica;

/// Merges the chunks of all workers into one RDB stream.
pub(super) struct ChunkMerger {
    takers: Vec<Taker>,
    shards_left: usize,
    /// The worker whose last chunk ended inside an entry. Meanwhile, other workers' chunks queue in
    /// `waiting`.
    open: Option<usize>,
    waiting: VecDeque<Chunk>,
    /// The database currently selected in the RDB stream.
    database: Option<usize>,
    sizes: Vec<DatabaseSize>,
    sized: Vec<bool>,
    checksum: Option<u64>,
    /// The number of bytes passed to the sinks so far.
    total_bytes: u64,
    /// For each chunk whose credit has not been returned: its end in `total_bytes`, its worker, and
    /// its size.
    owed: VecDeque<(u64, usize, i64)>,
    mark: [u8; 40],
    /// The call to complete when all workers have finished.
    done: u64,
}

/// A piece of one worker's part of the snapshot.
pub(super) struct Chunk {
    pub(super) shard: usize,
    pub(super) captured: SnapshotPart,
    /// The CRC of the chunk's bytes, if checksums are enabled.
    pub(super) crc: u64,
}

struct Taker {
    kind: TakerKind,
    sent_bytes: u64,
    failed: bool,
}

pub(super) enum TakerKind {
    Replica(WaitingReplica),
    File(Option<FileSink>),
}

impl ChunkMerger {
    /// Creates a merger that completes the call `done` when `shards` workers have finished.
    /// `checksum` is the initial CRC, or `None` to disable checksums.
    pub(super) fn new(
        takers: Vec<TakerKind>,
        shards: usize,
        sizes: Vec<DatabaseSize>,
        checksum: Option<u64>,
        mark: [u8; 40],
        done: u64,
    ) -> ChunkMerger {
        let taker = |kind| Taker { kind, sent_bytes: 0, failed: false };
        ChunkMerger {
            takers: takers.into_iter().map(taker).collect(),
            shards_left: shards,
            open: None,
            waiting: VecDeque::new(),
            database: None,
            sized: vec![false; sizes.len()],
            sizes,
            checksum,
            total_bytes: 0,
            owed: VecDeque::new(),
            mark,
            done,
        }
    }

    /// Writes framing bytes, such as the RDB header, to all sinks.
    pub(super) fn write(&mut self, core: &mut Core, bytes: Vec<u8>) {
        self.checksum = self.checksum.map(|crc| crc64::checksum(crc, &bytes));
        self.hand_over(core, vec![bytes.into()], false);
    }

    fn hand_over(&mut self, core: &mut Core, pieces: Vec<Bytes>, ended: bool) {
        self.total_bytes += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        for taker in self.takers.iter_mut().filter(|taker| !taker.failed) {
            match &taker.kind {
                TakerKind::Replica(waiting) => {
                    let (waiting, mut pieces, streamer) =
                        (waiting.clone(), pieces.clone(), core.server.id);
                    if ended {
                        pieces.push(self.mark.to_vec().into());
                    }
                    core.post(waiting.core, move |core| {
                        core.add_payload(&waiting, pieces, ended, streamer);
                    });
                }
                TakerKind::File(Some(sink)) => sink.write(pieces.iter().cloned()),
                TakerKind::File(None) => {}
            }
        }
        if ended {
            for taker in &mut self.takers {
                if let TakerKind::File(sink) = &mut taker.kind
                    && let Some(sink) = sink.take()
                {
                    sink.finish();
                }
            }
        }
    }

    /// Writes a chunk, or queues it while another worker's entry is incomplete.
    pub(super) fn chunk(&mut self, core: &mut Core, chunk: Chunk) {
        self.waiting.push_back(chunk);
        self.write_waiting(core);
    }

    /// Writes the queued chunks that would not interrupt an incomplete entry. If no sink is left,
    /// all are drained.
    fn write_waiting(&mut self, core: &mut Core) {
        let is_wanted = self.is_wanted();
        let can_go = |open: Option<usize>, chunk: &Chunk| {
            !is_wanted || open.is_none_or(|shard| shard == chunk.shard)
        };
        while let Some(at) = self.waiting.iter().position(|chunk| can_go(self.open, chunk)) {
            let chunk = self.waiting.remove(at).expect("the index was just found");
            self.open = chunk.captured.is_open.then_some(chunk.shard);
            self.write_chunk(core, chunk);
        }
        self.give_back(core);
    }

    fn is_wanted(&self) -> bool {
        self.takers.iter().any(|taker| !taker.failed)
    }

    fn write_chunk(&mut self, core: &mut Core, chunk: Chunk) {
        let Chunk { shard, captured: SnapshotPart { database, bytes, .. }, crc } = chunk;
        let length = bytes.len();
        if self.database != Some(database) {
            self.database = Some(database);
            let mut frame = Vec::new();
            writer::write_select(&mut frame, database as u32);
            if !std::mem::replace(&mut self.sized[database], true) {
                let size = self.sizes[database];
                writer::write_resize(&mut frame, size.keys, size.expiring);
            }
            self.write(core, frame);
        }
        self.checksum = self.checksum.map(|sum| crc64::combine(sum, crc, length as u64));
        self.hand_over(core, bytes.into_list(), false);
        self.owed.push_back((self.total_bytes, shard, length as i64));
    }

    /// Returns credit to the workers for the bytes that the slowest sink has sent.
    fn give_back(&mut self, core: &mut Core) {
        let alive = self.takers.iter().filter(|taker| !taker.failed);
        let sent = alive.map(|taker| taker.sent_bytes).min().unwrap_or(u64::MAX);
        while let Some((end, shard, bytes)) = self.owed.front().copied()
            && end <= sent
        {
            self.owed.pop_front();
            core.post(shard, move |core| {
                if let Some(producer) = &mut core.replication.snapshot.producer {
                    producer.credit += bytes;
                }
            });
        }
    }

    /// Cancels the snapshot by failing all sinks.
    pub(super) fn abandon(&mut self, core: &mut Core) {
        for taker in self.takers.iter_mut().filter(|taker| !taker.failed) {
            taker.failed = true;
            match &mut taker.kind {
                TakerKind::Replica(waiting) => {
                    let waiting = waiting.clone();
                    core.post(waiting.core, move |core| core.fail_payload(&waiting));
                }
                TakerKind::File(sink) => drop(sink.take()),
            }
        }
        self.discard_output(core);
    }

    /// Tells all workers to discard their output, because the last sink has failed.
    fn discard_output(&mut self, core: &mut Core) {
        core.post_all(|core| {
            snapshot::give_up(&mut core.shard);
            core.replication.snapshot.hurry();
        });
        self.write_waiting(core);
    }

    /// Records that the sink matched by `is_it` has sent `bytes`. `usize::MAX` means that it has
    /// failed.
    pub(super) fn taker_sent(
        &mut self,
        core: &mut Core,
        bytes: usize,
        is_it: impl Fn(&TakerKind) -> bool,
    ) {
        let Some(taker) = self.takers.iter_mut().find(|taker| is_it(&taker.kind)) else { return };
        if bytes == usize::MAX {
            taker.failed = true;
        } else {
            taker.sent_bytes += bytes as u64;
        }
        if self.is_wanted() {
            self.give_back(core);
        } else {
            self.discard_output(core);
        }
    }

    /// Records that one worker has delivered its whole part, and ends the RDB after the last one.
    pub(super) fn shard_ended(&mut self, core: &mut Core) {
        self.shards_left -= 1;
        if self.shards_left == 0 {
            self.end(core);
            core.server.calls.finish(self.done, Box::new(()));
        }
    }

    fn end(&mut self, core: &mut Core) {
        let mut frame = Vec::new();
        writer::write_end(&mut frame, self.checksum);
        self.hand_over(core, vec![frame.into()], true);
    }
}
