//! The state of an index that writers, queries and indexing threads share under one lock.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};

use futures_channel::oneshot;
use ringfort_core::signal::Signal;
use ringfort_store::Hasher;

use super::batch::Batch;
use super::compaction::Compaction;
use super::pace::{Backlog, Pace};
use super::scan::Scan;
use crate::contents::snapshot::ALL_REMOVED;
use crate::contents::{Change, Contents, Statistics};
use crate::schema::Definition;

/// The memory of all indexes of a node, less what their queued removals and compactions will free.
pub type MemoryGauge = Arc<AtomicI64>;

/// The contents after a batch.
pub struct Applied {
    pub batch_number: u64,
    pub contents: Arc<Contents>,
}

/// Completes when a batch has been applied, or with [`Index::wake`](super::Index::wake).
pub struct Progress(pub(super) oneshot::Receiver<Applied>);

/// A summary of the batch that a thread is applying.
#[derive(Clone, Copy, Default)]
struct InProgress {
    work: usize,
    removals: u64,
    freed_bytes: usize,
    ends_scan: bool,
    /// Whether the contents will have all documents after it.
    is_complete: bool,
}

pub struct Queue {
    /// With the fields of all FT.ALTER commands so far.
    pub definition: Arc<Definition>,
    pub pending: Batch,
    /// The number of batches that have been taken. `pending` is the next.
    pub taken: u64,
    in_progress: Option<InProgress>,
    pub scan: Scan,
    pub compaction: Option<Compaction>,
    pace: Pace,
    /// Whether the index has been dropped. It then has no work, and no task waits for it.
    is_retired: bool,
    waiters: Vec<oneshot::Sender<Applied>>,
    /// Raised when `pending` has been taken or dropped.
    pub emptied: Signal,
    /// These two are as of the last change of the contents.
    pub statistics: Statistics,
    pub has_graph_work: bool,
    /// The part of the contents at which a defragmentation pass continues.
    pub defrag_part: Option<usize>,
    gauge: MemoryGauge,
    /// This index's part of `gauge`.
    published_bytes: i64,
    /// See [`Contents::removal_counter`].
    removal_counter: Arc<AtomicU64>,
}

impl Queue {
    pub fn new(contents: &Contents, gauge: MemoryGauge) -> Queue {
        Queue {
            definition: Arc::clone(&contents.definition),
            pending: Batch::default(),
            taken: 0,
            in_progress: None,
            scan: Scan::default(),
            compaction: None,
            pace: Pace::default(),
            is_retired: false,
            waiters: Vec::new(),
            emptied: Signal::default(),
            statistics: Statistics::default(),
            has_graph_work: false,
            defrag_part: None,
            gauge,
            published_bytes: 0,
            removal_counter: contents.removal_counter(),
        }
    }

    pub fn is_applying(&self) -> bool {
        self.in_progress.is_some()
    }

    pub fn is_retired(&self) -> bool {
        self.is_retired
    }

    pub fn retire(&mut self) {
        self.is_retired = true;
        self.compaction = None;
        self.emptied.raise();
        self.wake();
        self.publish();
    }

    /// One large document does not fill the queue. Its further writes only replace it there, and
    /// the writers of all other keys would wait for a thread after each of them.
    pub fn backlog(&self) -> Backlog {
        let Batch { work, largest_work, .. } = self.pending;
        let of_others = self.pace.backlog(work.saturating_sub(largest_work));
        self.pace.backlog(work).min(Backlog::Large).max(of_others)
    }

    /// Whether the last keys of a scan are not in the contents yet.
    pub fn is_scanning_or_ending(&self) -> bool {
        !self.scan.is_done()
            || self.pending.scanned_fields_len.is_some()
            || self.in_progress.is_some_and(|batch| batch.ends_scan)
    }

    /// Whether a query would wait no longer than it does under a steady load of writes.
    pub fn has_caught_up(&self) -> bool {
        let work = self.pending.work + self.in_progress.unwrap_or_default().work;
        !self.is_scanning_or_ending() && self.pace.backlog(work / 4) < Backlog::Full
    }

    pub fn progress(&mut self) -> Progress {
        let (sender, receiver) = oneshot::channel();
        if !self.is_retired {
            self.waiters.push(sender);
        }
        Progress(receiver)
    }

    pub fn wake(&mut self) {
        self.waiters.clear();
    }

    /// Queues a change. If its key `is_removed`, the memory that an average document has in the
    /// index no longer counts. Eviction must see that at once, or it would evict further keys.
    pub fn push(&mut self, change: Change, is_removed: bool, hasher: &Hasher) {
        let is_first_change = self.pending.push(change, &self.definition, hasher);
        if !is_first_change || !is_removed {
            return;
        }
        let documents = self.statistics.documents;
        self.pending.removals += 1;
        if self.queued_removals() <= documents as u64 {
            let average_bytes = self.statistics.lasting_bytes() / documents;
            self.pending.freed_bytes += average_bytes;
            self.publish();
        }
    }

    fn queued_removals(&self) -> u64 {
        self.pending.removals + self.in_progress.unwrap_or_default().removals
    }

    /// Forgets the queued changes, and has the contents emptied.
    pub fn reset(&mut self) {
        let extension = self.pending.extension.take();
        self.pending = Batch::default();
        self.emptied.raise();
        self.pending.extension = extension;
        // A new index has nothing to forget, and must keep its saved graphs.
        self.pending.is_reset = self.taken > 0;
        self.publish();
    }

    /// Takes the queue as the next batch.
    pub fn begin_batch(&mut self) -> Batch {
        let batch = std::mem::take(&mut self.pending);
        self.emptied.raise();
        self.taken += 1;
        self.in_progress = Some(InProgress {
            work: batch.work,
            removals: batch.removals,
            freed_bytes: batch.freed_bytes,
            ends_scan: batch.scanned_fields_len.is_some(),
            is_complete: !self.scan.lacks_documents(),
        });
        batch
    }

    /// Tells a compaction of the `batch` that has begun. Returns the compaction if it has ended:
    /// because it is finished, or because the batch changes more than documents.
    pub fn pass_to_compaction(&mut self, batch: &Batch, hasher: &Hasher) -> Option<Compaction> {
        let compaction = self.compaction.as_mut()?;
        if compaction.is_finished() || !batch.has_only_documents() {
            return self.compaction.take();
        }
        compaction.record(&batch.changes, &self.definition, hasher);
        None
    }

    /// Hands the `contents` after the batch to the queries that wait for it.
    pub fn end_batch(&mut self, contents: &Arc<Contents>, elapsed_us: u64) {
        let batch = self.in_progress.take().expect("a batch has begun");
        self.pace.record(batch.work, elapsed_us);
        self.note_contents(contents);
        for waiter in std::mem::take(&mut self.waiters) {
            if batch.is_complete {
                let contents = Arc::clone(contents);
                let _ = waiter.send(Applied { batch_number: self.taken, contents });
            }
        }
    }

    pub fn note_contents(&mut self, contents: &Contents) {
        self.statistics = contents.statistics();
        let is_compacting = self.compaction.is_some();
        self.has_graph_work = !is_compacting && contents.has_graph_work();
        self.pending.compacts |= !is_compacting && contents.needs_compaction();
        self.publish();
    }

    fn publish(&mut self) {
        let freed_bytes =
            self.pending.freed_bytes + self.in_progress.unwrap_or_default().freed_bytes;
        let mut bytes = self.statistics.lasting_bytes() as i64 - freed_bytes as i64;
        let mut removals = self.statistics.removals + self.queued_removals();
        if self.is_retired {
            bytes = 0;
            removals = ALL_REMOVED;
        }
        self.gauge.fetch_add(bytes - self.published_bytes, Relaxed);
        self.published_bytes = bytes;
        self.removal_counter.store(removals, Relaxed);
    }
}
