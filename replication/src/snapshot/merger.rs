//! Merges the workers' chunks into one RDB for several *sinks*, which are replicas or files. It
//! adds the framing, keeps the parts of a split entry together, and returns credit to a worker once
//! the slowest sink has sent its chunk.
//!
//! A chunk costs at most 1.6 µs for the checksum, because chunks are references and the workers
//! have computed their checksums. The same references go to all sinks.
//!
//! A worker's *credit* is the number of bytes that it may still produce. Without that limit, a slow
//! sink would make the chunks pile up in memory.

use std::collections::VecDeque;

use bytes::Bytes;
use ringfort_core::keyspace::snapshot::DatabaseSize;
use ringfort_store::SnapshotPart;
use ringfort_store::rdb::crc64;

use super::PATIENCE_MS;
use crate::interleaved::Progress;
use crate::rdb::writer;

/// A piece of one worker's part of the snapshot.
pub struct Chunk {
    pub worker: usize,
    pub part: SnapshotPart,
    /// The CRC-64 of the part's bytes, or 0 if RDB checksums are disabled.
    pub crc: u64,
}

/// The next bytes of a snapshot's RDB.
#[derive(Clone, Debug)]
pub struct SnapshotOutput {
    pub pieces: Vec<Bytes>,
    pub progress: Progress,
    /// Whether overwrites have made the snapshot omit more than one in 16 of its keys so far.
    pub is_shrinking: bool,
    /// Set with the last bytes: the offset up to which the log must be applied to make the data
    /// consistent. That is the snapshot point, unless keys were omitted.
    pub consistent_at: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SinkKind {
    /// A stalled replica would hold up the other sinks, so it is dropped if they wait for it.
    Replica,
    File,
}

/// Sinks are identified by their position in the list given to [`Merger::new`].
#[derive(Debug)]
pub enum MergerAction {
    Send {
        sink: usize,
        output: SnapshotOutput,
    },
    /// Let `worker` produce this many more bytes.
    Credit {
        worker: usize,
        bytes: usize,
    },
    /// Disconnect the replica, or delete the file.
    Drop {
        sink: usize,
        is_stalled: bool,
    },
    /// No sink is left. Tell the workers to finish their scan without output.
    StopOutput,
    /// All workers have delivered their part.
    Done,
}

struct Sink {
    kind: SinkKind,
    sent_bytes: u64,
    /// When the sink last took bytes or had none to take.
    active_ms: u64,
    has_failed: bool,
}

/// A chunk that still counts against its worker's credit.
struct Debt {
    /// Its end in the RDB.
    end: u64,
    worker: usize,
    bytes: usize,
}

/// The state of one snapshot's RDB, and of each sink that receives it.
#[derive(Default)]
pub struct Merger {
    sinks: Vec<Sink>,
    workers_left: usize,
    /// The worker whose last chunk ended inside an entry. Meanwhile, other workers' chunks wait.
    open: Option<usize>,
    waiting: VecDeque<Chunk>,
    /// The database that is selected in the RDB.
    database: Option<usize>,
    /// The sizes of the databases that have not been selected yet.
    sizes: Vec<Option<DatabaseSize>>,
    checksum: Option<u64>,
    total_bytes: u64,
    debts: VecDeque<Debt>,
    /// The offset of the snapshot point.
    offset: u64,
    keys_total: u64,
    /// The keys that were written or omitted so far.
    keys_done: u64,
    keys_omitted: u64,
    has_omitted: bool,
    actions: VecDeque<MergerAction>,
}

impl Merger {
    /// Creates the merger of a snapshot whose point is at `offset`, with databases of these
    /// `sizes`.
    pub fn new(
        sinks: impl Iterator<Item = SinkKind>,
        workers: usize,
        sizes: Vec<DatabaseSize>,
        has_checksum: bool,
        offset: u64,
        now_ms: u64,
    ) -> Merger {
        let sink = |kind| Sink { kind, sent_bytes: 0, active_ms: now_ms, has_failed: false };
        Merger {
            sinks: sinks.map(sink).collect(),
            workers_left: workers,
            keys_total: sizes.iter().map(|size| size.keys).sum(),
            sizes: sizes.into_iter().map(Some).collect(),
            checksum: has_checksum.then_some(0),
            offset,
            ..Merger::default()
        }
    }

    pub fn poll_action(&mut self) -> Option<MergerAction> {
        self.actions.pop_front()
    }

    /// Writes bytes that are not part of a chunk, such as the header.
    pub fn write(&mut self, bytes: Vec<u8>) {
        self.checksum = self.checksum.map(|crc| crc64::checksum(crc, &bytes));
        self.send(vec![bytes.into()], None);
    }

    /// Writes a worker's chunk, or queues it while another worker's entry is incomplete.
    pub fn handle_chunk(&mut self, chunk: Chunk) {
        self.waiting.push_back(chunk);
        self.write_waiting();
    }

    /// Handles the end of one worker's part. `log_end` must cover every write that has made the
    /// worker omit a key.
    pub fn handle_worker_ended(&mut self, log_end: u64) {
        self.workers_left -= 1;
        if self.workers_left == 0 {
            let mut end = Vec::new();
            writer::write_end(&mut end, self.checksum);
            self.send(vec![end.into()], Some(if self.has_omitted { log_end } else { self.offset }));
            self.actions.push_back(MergerAction::Done);
        }
    }

    /// Handles `bytes` more that `sink` has sent or stored, which may return credit to the workers.
    pub fn handle_sent(&mut self, sink: usize, bytes: usize, now_ms: u64) {
        self.sinks[sink].sent_bytes += bytes as u64;
        self.sinks[sink].active_ms = now_ms;
        self.return_credit();
    }

    /// Stops sending to `sink`, and stops waiting for it.
    pub fn handle_failed(&mut self, sink: usize) {
        if std::mem::replace(&mut self.sinks[sink].has_failed, true) {
            return;
        }
        if self.live_sinks().next().is_none() {
            self.actions.push_back(MergerAction::StopOutput);
        }
        self.write_waiting();
    }

    /// Drops all sinks, because the snapshot is cancelled.
    pub fn cancel(&mut self) {
        (0..self.sinks.len()).for_each(|sink| self.drop_sink(sink, false));
    }

    /// Drops the replicas that have taken nothing for [`PATIENCE_MS`], if another sink is waiting
    /// for them, or if `has_waiting_replicas` for the next snapshot.
    pub fn tick(&mut self, has_waiting_replicas: bool, now_ms: u64) {
        let mut is_awaited = has_waiting_replicas;
        for sink in &mut self.sinks {
            if !sink.has_failed && sink.sent_bytes >= self.total_bytes {
                sink.active_ms = now_ms;
                is_awaited = true;
            }
        }
        if !is_awaited {
            return;
        }
        for sink in 0..self.sinks.len() {
            let Sink { kind, active_ms, .. } = self.sinks[sink];
            if kind == SinkKind::Replica && now_ms - active_ms > PATIENCE_MS {
                self.drop_sink(sink, true);
            }
        }
    }

    fn drop_sink(&mut self, sink: usize, is_stalled: bool) {
        if !self.sinks[sink].has_failed {
            self.actions.push_back(MergerAction::Drop { sink, is_stalled });
            self.handle_failed(sink);
        }
    }

    fn live_sinks(&self) -> impl Iterator<Item = &Sink> {
        self.sinks.iter().filter(|sink| !sink.has_failed)
    }

    /// Writes the waiting chunks that do not interrupt an entry. Once no sink is left, the order
    /// does not matter, and all are written.
    fn write_waiting(&mut self) {
        let is_wanted = self.live_sinks().next().is_some();
        let can_go = |open: Option<usize>, chunk: &Chunk| {
            !is_wanted || open.is_none_or(|worker| worker == chunk.worker)
        };
        while let Some(at) = self.waiting.iter().position(|chunk| can_go(self.open, chunk)) {
            let chunk = self.waiting.remove(at).expect("the index was just found");
            self.open = chunk.part.is_open.then_some(chunk.worker);
            self.write_chunk(chunk);
        }
        self.return_credit();
    }

    fn write_chunk(&mut self, Chunk { worker, part, crc }: Chunk) {
        let SnapshotPart { database, bytes, entries, omitted, .. } = part;
        self.keys_done += entries + omitted;
        self.keys_omitted += omitted;
        self.has_omitted |= omitted > 0;
        if self.database.replace(database) != Some(database) {
            let mut select = Vec::new();
            writer::write_select(&mut select, database as u32);
            if let Some(size) = self.sizes[database].take() {
                writer::write_resize(&mut select, size.keys, size.expiring);
            }
            self.write(select);
        }
        let length = bytes.len();
        self.checksum = self.checksum.map(|sum| crc64::combine(sum, crc, length as u64));
        self.send(bytes.into_list(), None);
        self.debts.push_back(Debt { end: self.total_bytes, worker, bytes: length });
    }

    fn send(&mut self, pieces: Vec<Bytes>, consistent_at: Option<u64>) {
        self.total_bytes += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        let progress = Progress::of(self.keys_done, self.keys_total);
        let is_shrinking = 16 * self.keys_omitted > self.keys_done;
        let output = SnapshotOutput { pieces, progress, is_shrinking, consistent_at };
        for (sink, _) in self.sinks.iter().enumerate().filter(|(_, sink)| !sink.has_failed) {
            self.actions.push_back(MergerAction::Send { sink, output: output.clone() });
        }
    }

    fn return_credit(&mut self) {
        let sent = self.live_sinks().map(|sink| sink.sent_bytes).min().unwrap_or(u64::MAX);
        while let Some(&Debt { end, worker, bytes }) = self.debts.front()
            && end <= sent
        {
            self.debts.pop_front();
            self.actions.push_back(MergerAction::Credit { worker, bytes });
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_store::rdb::pieces::Pieces;

    use super::*;

    const WORKERS: usize = 3;

    fn merger(sinks: &[SinkKind]) -> Merger {
        Merger::new(sinks.iter().copied(), WORKERS, vec![DatabaseSize::default()], true, 7, 0)
    }

    fn chunk(worker: usize, content: &[u8], is_open: bool) -> Chunk {
        let mut bytes = Pieces::with_capacity(0);
        bytes.tail().extend_from_slice(content);
        let crc = bytes.checksum(0);
        let entries = u64::from(!is_open);
        Chunk {
            worker,
            crc,
            part: SnapshotPart { entries, bytes, is_open, ..SnapshotPart::default() },
        }
    }

    fn dropped(merger: &mut Merger) -> Vec<usize> {
        let sink = |action| match action {
            MergerAction::Drop { sink, .. } => Some(sink),
            _ => None,
        };
        std::iter::from_fn(|| merger.poll_action()).filter_map(sink).collect()
    }

    #[test]
    fn a_stalled_replica_is_dropped_only_if_it_delays_others() {
        let mut merger = merger(&[SinkKind::Replica, SinkKind::File, SinkKind::Replica]);
        merger.write(vec![0; 10]);
        merger.tick(false, 2 * PATIENCE_MS);
        assert!(dropped(&mut merger).is_empty());
        merger.handle_sent(2, 10, 0);
        merger.tick(false, 2 * PATIENCE_MS);
        assert_eq!(dropped(&mut merger), [0]);
    }

    #[test]
    fn only_omitted_keys_make_the_snapshot_depend_on_the_log() {
        for (omitted, expected) in [(0, 7), (1, 99)] {
            let mut merger = merger(&[SinkKind::Replica]);
            let mut chunk = chunk(0, b"a", false);
            chunk.part.omitted = omitted;
            merger.handle_chunk(chunk);
            (0..WORKERS).for_each(|_| merger.handle_worker_ended(99));
            let end = merger.actions.iter().find_map(|action| match action {
                MergerAction::Send { output, .. } => output.consistent_at,
                _ => None,
            });
            assert_eq!(end, Some(expected));
        }
    }

    proptest! {
        /// Each worker's entries are runs of its own letter that end with a full stop. Sink 0
        /// takes everything at the end, and sink 1 fails at some point.
        #[test]
        fn entries_stay_whole_and_all_credit_returns(
            chunks in prop::collection::vec((0..WORKERS, any::<bool>()), 0..40),
            fails_at in 0..40usize,
        ) {
            let mut merger = merger(&[SinkKind::File, SinkKind::Replica]);
            let mut owed = [0; WORKERS];
            let last = (0..WORKERS).map(|worker| (worker, false));
            for (at, (worker, is_open)) in chunks.into_iter().chain(last).enumerate() {
                let letter = b'a' + worker as u8;
                merger.handle_chunk(chunk(worker, &[letter, if is_open { letter } else { b'.' }], is_open));
                owed[worker] += 2;
                if at == fails_at {
                    merger.handle_failed(1);
                }
            }
            (0..WORKERS).for_each(|_| merger.handle_worker_ended(0));
            let mut rdb = Vec::new();
            while let Some(action) = merger.poll_action() {
                prop_assert!(!matches!(action, MergerAction::Credit { .. }), "nothing was sent");
                if let MergerAction::Send { sink: 0, output } = action {
                    rdb.extend(output.pieces.concat());
                }
            }
            let (body, checksum) = rdb.split_at(rdb.len() - 8);
            prop_assert_eq!(checksum, crc64::checksum(0, body).to_le_bytes());
            let entries: Vec<u8> = body.iter().copied().filter(u8::is_ascii_graphic).collect();
            prop_assert_eq!(entries.len(), owed.iter().sum::<usize>());
            let is_whole = |entry: &[u8]| entry.iter().all(|letter| *letter == entry[0]);
            prop_assert!(entries.split(|byte| *byte == b'.').all(is_whole));
            merger.handle_sent(0, rdb.len(), 0);
            merger.handle_failed(1);
            while let Some(MergerAction::Credit { worker, bytes }) = merger.poll_action() {
                owed[worker] -= bytes;
            }
            prop_assert_eq!(owed, [0; WORKERS]);
        }
    }
}
