//! A live index: its contents, and the queue of changes that they lack.
//!
//! Writers only append to the queue, while they hold their keys' locks. One thread at a time takes
//! the whole queue as a batch and applies it. A query **catches up** first: it waits until all
//! batches up to the current queue have been applied, and gets a snapshot from between two batches.
//! It therefore sees every earlier write, and no part of a transaction.
//!
//! Existing keys are added by a **scan**, which the node runs. Queries wait for that too, unless it
//! is only for fields that they do not use.

mod batch;
mod compaction;
mod pace;
mod queue;
mod scan;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};

use compaction::{CATCH_UP_ROUNDS_MAX, Compaction, IN_PLACE_DOCUMENTS_MAX};
pub use pace::Backlog;
use queue::Queue;
pub use queue::{MemoryGauge, Progress};
use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_heap::Scope;
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;
use ringfort_store::{Cursor, Hasher};
pub use scan::ScanPosition;

use crate::contents::{Change, Contents, Statistics};
use crate::lock;
use crate::schema::Definition;

pub const OUT_OF_MEMORY: Error = Error::new(
    "OOM the index is incomplete, because it does not fit 'maxmemory'. Raise the limit, delete keys or drop the index",
);

/// An index that workers and indexing threads share.
pub struct Index {
    /// As it was created. FT.ALTER changes neither the name, the key type nor the prefixes.
    pub definition: Arc<Definition>,
    hasher: Hasher,
    /// It is locked before `contents`.
    queue: Mutex<Queue>,
    /// Locked for long only while a batch is being applied.
    contents: Mutex<Arc<Contents>>,
    /// Whether it came with loaded data, and has not caught up with that yet.
    is_restoring: AtomicBool,
    /// Whether its scan has stopped at `maxmemory`.
    is_out_of_memory: AtomicBool,
    uses: AtomicU64,
}

/// Which existing keys a new index or field gets.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Beginning {
    #[default]
    Scan,
    /// SKIPINITIALSCAN
    Empty,
}

/// The fields of an index that a query waits for.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Fields {
    /// Not those for which FT.ALTER's scan is running.
    #[default]
    Built,
    All,
}

/// One query's attempts to catch up.
#[derive(Default)]
pub struct CatchUp {
    fields: Fields,
    /// The batch that has the last write before the query.
    needed: Option<u64>,
}

impl CatchUp {
    /// Begins to wait for these fields.
    pub fn new(fields: Fields) -> CatchUp {
        CatchUp { fields, needed: None }
    }

    /// Returns the contents if that needs no wait. Applies a small queue on the calling thread.
    pub fn attempt(&mut self, index: &Index) -> Result<Arc<Contents>, Progress> {
        let mut queue = lock(&index.queue);
        if queue.is_retired() || awaits_scan(&queue, self.fields) {
            return Err(queue.progress());
        }
        let has_pending = !queue.pending.is_empty();
        self.needed.get_or_insert(queue.taken + u64::from(has_pending));
        if queue.is_applying() {
            return Err(queue.progress());
        }
        if !has_pending {
            return Ok(Arc::clone(&lock(&index.contents)));
        }
        if !index.is_short(&queue) {
            return Err(queue.progress());
        }
        // The pace learns nothing from so small a batch, so no clock is needed.
        Ok(index.apply(queue, 1, || 0))
    }

    /// Waits for `progress`. Returns the contents if they are then recent enough.
    pub async fn wait(&self, progress: Progress) -> Option<Arc<Contents>> {
        let applied = progress.0.await.ok()?;
        if applied.batch_number >= self.needed? { Some(applied.contents) } else { None }
    }
}

fn awaits_scan(queue: &Queue, fields: Fields) -> bool {
    match fields {
        Fields::Built => queue.scan.lacks_documents(),
        Fields::All => !queue.scan.is_done(),
    }
}

impl Index {
    /// `contents` have no documents yet. The index adds its memory to `gauge` until it is retired.
    pub(crate) fn new(contents: Contents, beginning: Beginning, gauge: MemoryGauge) -> Index {
        let mut queue = Queue::new(&contents, gauge);
        if beginning == Beginning::Scan {
            queue.scan.restart();
        }
        Index {
            definition: Arc::clone(&contents.definition),
            hasher: contents.hasher().clone(),
            queue: Mutex::new(queue),
            contents: Mutex::new(Arc::new(contents)),
            is_restoring: AtomicBool::new(false),
            is_out_of_memory: AtomicBool::new(false),
            uses: AtomicU64::new(0),
        }
    }

    /// Returns contents without documents, which are not connected to this index.
    pub fn empty_contents(&self) -> Contents {
        Contents::new(Arc::clone(&lock(&self.queue).definition), self.hasher.clone())
    }

    /// Queues the changes of one atomic unit. A key without a document `is_removed`, or has
    /// another type.
    pub fn push(
        &self,
        changes: Vec<Change>,
        released_bytes: usize,
        is_removed: impl Fn(&[u8]) -> bool,
    ) -> Backlog {
        let mut queue = lock(&self.queue);
        for change in changes {
            let is_removed = change.source.is_none() && is_removed(&change.key);
            queue.push(change, is_removed, &self.hasher);
        }
        queue.pending.add_freeing(released_bytes);
        queue.backlog()
    }

    /// Starts again from the keys, which have all been replaced. All stripes must be locked.
    pub fn rebuild(&self) {
        let mut queue = lock(&self.queue);
        queue.reset();
        queue.scan.restart();
    }

    /// Adds the further fields of `definition`. The graphs remain. All stripes must be locked.
    pub(crate) fn extend(&self, definition: &Arc<Definition>, beginning: Beginning) {
        let mut queue = lock(&self.queue);
        queue.definition = Arc::clone(definition);
        queue.pending.extension = Some(Arc::clone(definition));
        if beginning == Beginning::Scan {
            queue.scan.restart_for_new_fields();
        } else if queue.scan.is_done() {
            queue.pending.scanned_fields_len = Some(definition.fields.len());
        }
    }

    /// Adds the keys of `slots` by a scan.
    pub fn scan_slots(&self, slots: &[Slot]) {
        lock(&self.queue).scan.add_slots(slots);
    }

    /// Returns whether a scan is due, in which case the caller must run it: it calls
    /// [`Index::scan_position`] and [`Index::add_scanned`] until the former returns `None`.
    pub fn claim_scan(&self) -> bool {
        let scan = &mut lock(&self.queue).scan;
        let is_due = !scan.is_done() && !scan.has_scanner;
        scan.has_scanner |= is_due;
        is_due
    }

    /// Returns where the scan continues, or ends the caller's claim.
    pub fn scan_position(&self) -> Option<ScanPosition> {
        let mut queue = lock(&self.queue);
        let position = if queue.is_retired() { None } else { queue.scan.position() };
        queue.scan.has_scanner = position.is_some();
        position
    }

    /// Whether the scan continues at `position`. That cannot change while its stripe is locked.
    pub fn is_scan_at(&self, position: ScanPosition) -> bool {
        lock(&self.queue).scan.position() == Some(position)
    }

    /// Queues the documents from the scan's position up to `next`. Their stripe must be locked.
    pub fn add_scanned(&self, changes: Vec<Change>, next: Cursor) {
        let mut queue = lock(&self.queue);
        for change in changes {
            queue.push(change, false, &self.hasher);
        }
        queue.scan.advance(next);
        if queue.scan.is_done() {
            queue.pending.scanned_fields_len = Some(queue.definition.fields.len());
            queue.wake();
        }
    }

    /// Whether a query for these fields would wait for a scan.
    pub fn is_scanning(&self, fields: Fields) -> bool {
        awaits_scan(&lock(&self.queue), fields)
    }

    /// Returns the share of the slots that the scan has finished, or `None` if there is no scan.
    pub fn scanned_share(&self) -> Option<f64> {
        let queue = lock(&self.queue);
        if queue.is_scanning_or_ending() { Some(queue.scan.finished_share()) } else { None }
    }

    /// Records whether the scan has stopped for lack of memory, and returns the previous value.
    pub fn set_out_of_memory(&self, is_out_of_memory: bool) -> bool {
        self.is_out_of_memory.swap(is_out_of_memory, Relaxed)
    }

    pub fn is_out_of_memory(&self) -> bool {
        self.is_out_of_memory.load(Relaxed)
    }

    /// Records that the index comes with data that is being loaded.
    pub fn begin_restoring(&self) {
        self.is_restoring.store(true, Relaxed);
    }

    /// Whether it has not yet caught up since the load. Call this only after the load has ended.
    pub fn is_restoring(&self) -> bool {
        if self.is_restoring.load(Relaxed) && lock(&self.queue).has_caught_up() {
            self.is_restoring.store(false, Relaxed);
        }
        self.is_restoring.load(Relaxed)
    }

    /// If the queue has reached `level`, returns a future for the time when it may have fallen.
    pub fn wait_if(&self, level: Backlog) -> Option<impl Future<Output = ()> + use<>> {
        let queue = lock(&self.queue);
        (!queue.is_retired() && queue.backlog() >= level).then(|| queue.emptied.next())
    }

    /// Returns how full the queue is.
    pub fn backlog(&self) -> Backlog {
        lock(&self.queue).backlog()
    }

    /// Completes all [`Progress`] futures, so that their tasks can check their deadlines.
    pub fn wake(&self) {
        lock(&self.queue).wake();
    }

    /// Whether [`Index::work`] has something to do.
    pub fn has_work(&self) -> bool {
        let queue = lock(&self.queue);
        !queue.is_retired()
            && !queue.is_applying()
            && (!queue.pending.is_empty() || queue.has_graph_work || queue.defrag_part.is_some())
    }

    /// Applies the queue, for which it may start `threads` threads, or else spends a few
    /// milliseconds on defragmentation and on a graph. Returns whether there was work. It can block, and any number of
    /// threads may call it. `clock` is monotonic, in microseconds.
    pub fn work(&self, threads: usize, clock: fn() -> u64) -> bool {
        let queue = lock(&self.queue);
        if queue.is_retired() {
            return false;
        }
        if !queue.is_applying() && !queue.pending.is_empty() {
            self.apply(queue, threads, clock);
            // A steady load of writes must not keep a pass from ending.
            self.defragment_step();
            return true;
        }
        let has_graph_work = queue.has_graph_work;
        drop(queue);
        let has_defragmented = self.defragment_step();
        has_graph_work && self.work_on_graph() || has_defragmented
    }

    /// Has [`Index::work`] defragment the contents, unless it does so already.
    pub fn request_defragmentation(&self) {
        lock(&self.queue).defrag_part.get_or_insert(0);
    }

    /// Returns whether a pass is in progress.
    fn defragment_step(&self) -> bool {
        /// Some hundreds of microseconds, for which a query may have to wait.
        const STEP_WORK: usize = 4000;
        let Some(part) = lock(&self.queue).defrag_part else { return false };
        let mut mover = Mover::new(STEP_WORK);
        mover.begin_value(part);
        let mut locked = lock(&self.contents);
        let contents = Arc::make_mut(&mut locked);
        Scope::compacting(|| contents.defragment(&mut mover));
        drop(locked);
        lock(&self.queue).defrag_part = mover.unfinished_at();
        true
    }

    fn work_on_graph(&self) -> bool {
        let work = Arc::make_mut(&mut lock(&self.contents)).take_graph_work();
        let has_work = work.is_some();
        if let Some((field, work)) = work {
            let done = work.run();
            Arc::make_mut(&mut lock(&self.contents)).finish_graph_work(field, done);
        }
        let mut queue = lock(&self.queue);
        // A batch does this when it ends.
        if !queue.is_applying() {
            queue.note_contents(&lock(&self.contents));
        }
        has_work
    }

    /// Whether the queue can be applied within a worker's time slice. No batch may be in progress.
    fn is_short(&self, queue: &Queue) -> bool {
        let batch = &queue.pending;
        // These take time in proportion to the contents.
        if batch.is_reset || batch.compacts || batch.scanned_fields_len.is_some() && queue.taken > 0
        {
            return false;
        }
        queue.backlog() == Backlog::Small
            && !queue.definition.has_costly_path()
            && lock(&self.contents).replaced_bytes(&batch.changes) <= pace::SMALL_WORK_MAX
    }

    fn apply(
        &self,
        mut queue: MutexGuard<Queue>,
        threads: usize,
        clock: fn() -> u64,
    ) -> Arc<Contents> {
        let mut batch = queue.begin_batch();
        let ended = queue.pass_to_compaction(&batch, &self.hasher);
        // A graph cannot be copied while a scan restores it.
        let may_copy = !queue.is_scanning_or_ending();
        drop(queue);
        let mut locked = lock(&self.contents);
        if let Some(compaction) = ended
            && batch.has_only_documents()
        {
            compaction.install(&mut locked, threads);
        }
        if batch.is_reset {
            *locked = Arc::new(locked.emptied());
        }
        let started_us = clock();
        let contents = Arc::make_mut(&mut locked);
        if let Some(definition) = batch.extension.take() {
            contents.extend(definition);
        }
        contents.apply(std::mem::take(&mut batch.changes), threads);
        let elapsed_us = clock() - started_us;
        if let Some(fields_len) = batch.scanned_fields_len {
            contents.note_built(fields_len);
            contents.end_restore();
        }
        let is_large = contents.all.len() as usize > IN_PLACE_DOCUMENTS_MAX;
        let is_due = batch.compacts && contents.needs_compaction();
        let compacts_apart = is_due && is_large && may_copy;
        if is_due && !compacts_apart {
            contents.compact_vectors();
        }
        drop(locked);
        drop(batch);
        let mut queue = lock(&self.queue);
        let contents = Arc::clone(&lock(&self.contents));
        if compacts_apart && !queue.is_retired() {
            queue.compaction = Some(Compaction::new(queue.taken, Arc::clone(&contents)));
        }
        queue.end_batch(&contents, elapsed_us);
        contents
    }

    /// Whether [`Index::compact`] has something to do.
    pub fn is_compaction_due(&self) -> bool {
        lock(&self.queue).compaction.as_ref().is_some_and(Compaction::is_due)
    }

    /// Compacts a copy of the contents, if that is due. It takes long, so it needs a thread besides
    /// the one that calls [`Index::work`].
    pub fn compact(&self) {
        let mut queue = lock(&self.queue);
        let Some(compaction) = &mut queue.compaction else { return };
        let Some(original) = compaction.begin() else { return };
        let id = compaction.id;
        drop(queue);
        let mut copy = original.into_compacted();
        for round in 0.. {
            let mut queue = lock(&self.queue);
            let Some(compaction) = queue.compaction.as_mut().filter(|current| current.id == id)
            else {
                return;
            };
            let missed =
                if round < CATCH_UP_ROUNDS_MAX { compaction.take_missed() } else { Vec::new() };
            if missed.is_empty() {
                compaction.finish(copy);
                queue.pending.compacts = true;
                return;
            }
            drop(queue);
            copy.apply(missed, 1);
        }
    }

    /// Returns the contents without catching up. While a batch is applied, it returns `None`, and
    /// must be called again with the same `awaited`.
    pub fn poll_contents(&self, awaited: &mut Option<Progress>) -> Option<Arc<Contents>> {
        if let Some(progress) = awaited
            && let Ok(received) = progress.0.try_recv()
        {
            let applied = received?;
            *awaited = None;
            return Some(applied.contents);
        }
        let mut queue = lock(&self.queue);
        if queue.is_applying() {
            *awaited = Some(queue.progress());
            return None;
        }
        *awaited = None;
        Some(Arc::clone(&lock(&self.contents)))
    }

    /// Marks the index as dropped. Its queries end, and its memory leaves the gauge.
    pub fn retire(&self) {
        lock(&self.queue).retire();
    }

    /// Whether the index has been dropped or replaced.
    pub fn is_retired(&self) -> bool {
        lock(&self.queue).is_retired()
    }

    /// Whether no query or cursor has a snapshot, so that dropping the index frees all its memory.
    pub fn is_unused(&self) -> bool {
        /// The index's own, and the one that is being examined.
        const OWN_REFERENCES: usize = 2;
        let Some(contents) = self.poll_contents(&mut None) else { return false };
        Arc::strong_count(&contents) <= OWN_REFERENCES && !contents.has_other_versions()
    }

    /// Returns the statistics as of the last batch.
    pub fn statistics(&self) -> Statistics {
        lock(&self.queue).statistics.clone()
    }

    /// Counts a query.
    pub fn count_use(&self) {
        self.uses.fetch_add(1, Relaxed);
    }

    /// Returns the number of queries so far.
    pub fn uses(&self) -> u64 {
        self.uses.load(Relaxed)
    }
}
