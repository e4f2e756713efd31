//! A live index: its contents, and the queue of changes that they lack.
//!
//! Writers only append to the queue, while they hold their keys' locks. One thread at a time takes
//! the whole queue as a batch and applies it. A query **catches up** first: it waits until all
//! batches up to the current queue have been applied, and gets a snapshot from between two batches.
//! It therefore sees every earlier write, and no part of a transaction.
//!
//! Existing keys are added by a **scan**, which the node runs. Queries wait for that too.

mod batch;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use batch::Batch;
use futures_channel::oneshot;
use ringfort_resp::slot::{SLOTS, STRIPE_SLOTS, Slot};
use ringfort_store::{Cursor, Hasher, ReleasedBytes};

use crate::contents::graphs::SavedGraphs;
use crate::contents::{Change, Contents, Statistics};
use crate::lock;
use crate::schema::Definition;

/// How full the queue is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backlog {
    /// A query applies it on its own worker. No thread is worth waking for it.
    Small,
    Medium,
    /// A scan waits.
    Large,
    /// Clients that write the index's keys wait.
    Full,
}

/// The number of changes and the bytes at which each level after the first begins.
const LEVELS: [(Backlog, usize, usize); 3] = [
    (Backlog::Full, 16_384, 32 << 20),
    (Backlog::Large, 4096, 8 << 20),
    (Backlog::Medium, 64, 16 << 10),
];

pub struct Index {
    pub definition: Arc<Definition>,
    hasher: Hasher,
    queue: Mutex<Queue>,
    /// Locked for long only while [`Queue::is_applying`] is set.
    contents: Mutex<Arc<Contents>>,
    uses: AtomicU64,
}

#[derive(Default)]
struct Queue {
    pending: Batch,
    /// The number of batches that have been taken. `pending` is the next.
    taken: u64,
    is_applying: bool,
    /// The ranges of slots, each within one stripe, and how far the scan has come in them.
    unscanned: VecDeque<(Range<usize>, Cursor)>,
    has_scanner: bool,
    /// Whether the index has been dropped. It then has no work, and keeps nobody waiting.
    is_retired: bool,
    waiters: Vec<oneshot::Sender<Applied>>,
    /// These two are as of the last change of the contents.
    statistics: Statistics,
    has_graph_work: bool,
}

/// The contents after the batch with this number.
type Applied = (u64, Arc<Contents>);

/// One query's attempts to catch up.
#[derive(Default)]
pub struct CatchUp {
    /// The batch that has the last write before the query.
    needed: Option<u64>,
}

/// Completes when a batch has been applied, or with [`Index::wake`].
pub struct Progress(oneshot::Receiver<Applied>);

impl Progress {
    pub async fn wait(self) {
        let _ = self.0.await;
    }
}

impl CatchUp {
    /// Returns the contents if that needs no wait. Applies a small queue on the calling thread.
    pub fn attempt(&mut self, index: &Index) -> Result<Arc<Contents>, Progress> {
        let mut queue = lock(&index.queue);
        if queue.unscanned.is_empty() && !queue.is_retired {
            let last = queue.taken + u64::from(!queue.pending.is_empty());
            self.needed = self.needed.or(Some(last));
            if !queue.is_applying && queue.pending.is_empty() {
                return Ok(Arc::clone(&lock(&index.contents)));
            }
            // These two take time in proportion to the contents.
            let is_long = queue.pending.is_reset || queue.pending.ends_scan && queue.taken > 0;
            if !queue.is_applying && queue.backlog() == Backlog::Small && !is_long {
                return Ok(index.apply(queue, 1));
            }
        }
        Err(queue.progress())
    }

    /// Waits for `progress`. Returns the contents if they are then recent enough.
    pub async fn wait(&self, progress: Progress) -> Option<Arc<Contents>> {
        let (number, contents) = progress.0.await.ok()?;
        (number >= self.needed?).then_some(contents)
    }
}

impl Queue {
    fn backlog(&self) -> Backlog {
        let is_reached = |it: &&(_, usize, usize)| {
            self.pending.changes.len() >= it.1 || self.pending.bytes >= it.2
        };
        LEVELS.iter().find(is_reached).map_or(Backlog::Small, |it| it.0)
    }

    fn progress(&mut self) -> Progress {
        let (sender, receiver) = oneshot::channel();
        self.waiters.extend((!self.is_retired).then_some(sender));
        Progress(receiver)
    }

    fn note_facts(&mut self, contents: &Contents) {
        (self.statistics, self.has_graph_work) = (contents.statistics(), contents.has_graph_work());
    }

    fn scan_everything(&mut self) {
        let starts = (0..SLOTS).step_by(STRIPE_SLOTS);
        self.unscanned =
            starts.map(|first| (first..first + STRIPE_SLOTS, Cursor::at_slot(first))).collect();
    }
}

impl Index {
    pub fn new(
        definition: Arc<Definition>,
        hasher: Hasher,
        graphs: &mut SavedGraphs,
        skips_scan: bool,
    ) -> Index {
        let (mut contents, mut queue) =
            (Contents::new(Arc::clone(&definition), hasher.clone()), Queue::default());
        contents.restore_graphs(graphs);
        if !skips_scan {
            queue.scan_everything();
        }
        let (queue, contents) = (Mutex::new(queue), Mutex::new(Arc::new(contents)));
        Index { definition, hasher, queue, contents, uses: AtomicU64::new(0) }
    }

    /// Returns contents without documents, which are not connected to this index.
    pub fn empty_contents(&self) -> Contents {
        Contents::new(Arc::clone(&self.definition), self.hasher.clone())
    }

    /// Queues the changes of one atomic unit. A key without a document `is_removed`, or has
    /// another type.
    pub fn push(
        &self,
        changes: Vec<Change>,
        released: Option<&Arc<ReleasedBytes>>,
        is_removed: impl Fn(&[u8]) -> bool,
    ) -> Backlog {
        let mut queue = lock(&self.queue);
        let Statistics { documents, document_bytes, inverted_bytes, .. } = queue.statistics;
        let (bytes, batch) = (document_bytes + inverted_bytes, &mut queue.pending);
        for change in changes {
            // Eviction must see at once what a removal will free, or it would evict further keys.
            let frees = change.source.is_none() && is_removed(&change.key);
            if batch.push(change, &self.hasher) && frees && batch.freed.get() < bytes {
                batch.freed.add(bytes / documents.max(1));
            }
        }
        released.inspect(|released| queue.pending.release(released));
        queue.backlog()
    }

    /// Starts again from the keys, which have all been replaced.
    pub fn rebuild(&self) {
        let mut queue = lock(&self.queue);
        // A new index has nothing to forget, and must keep its saved graphs.
        queue.pending = Batch::default();
        queue.pending.is_reset = queue.taken > 0;
        queue.scan_everything();
    }

    /// Adds the keys of `slots` by a scan.
    pub fn scan_slots(&self, slots: &[Slot]) {
        let numbers = slots.iter().map(|slot| usize::from(slot.number()));
        lock(&self.queue).unscanned.extend(numbers.map(|it| (it..it + 1, Cursor::at_slot(it))));
    }

    /// Returns whether a scan is due, in which case the caller must run it: it calls
    /// [`Index::next_stripe`] and [`Index::scan`] until the former returns `None`.
    pub fn claim_scan(&self) -> bool {
        let mut queue = lock(&self.queue);
        !queue.unscanned.is_empty() && !std::mem::replace(&mut queue.has_scanner, true)
    }

    pub fn next_stripe(&self) -> Option<usize> {
        let mut queue = lock(&self.queue);
        queue.has_scanner = !queue.unscanned.is_empty();
        queue
            .unscanned
            .front()
            .filter(|_| !queue.is_retired)
            .map(|(slots, _)| slots.start / STRIPE_SLOTS)
    }

    /// Continues the scan in `stripe`, which must be locked. `step` reads some keys of the slots
    /// from the cursor on, and returns them with the next cursor.
    pub fn scan(
        &self,
        stripe: usize,
        step: impl FnOnce(Range<usize>, Cursor) -> (Vec<Change>, Cursor),
    ) {
        // Only `rebuild` changes the first range otherwise, and its caller holds all stripes.
        let first = lock(&self.queue).unscanned.front().cloned();
        let Some((slots, cursor)) = first.filter(|it| it.0.start / STRIPE_SLOTS == stripe) else {
            return;
        };
        let (changes, cursor) = step(slots.clone(), cursor);
        self.push(changes, None, |_| false);
        let mut queue = lock(&self.queue);
        queue.unscanned[0].1 = cursor;
        if cursor >= Cursor::at_slot(slots.end) {
            queue.unscanned.pop_front();
        }
        if queue.unscanned.is_empty() {
            queue.pending.ends_scan = true;
            queue.waiters.clear();
        }
    }

    pub fn is_scanning(&self) -> bool {
        !lock(&self.queue).unscanned.is_empty()
    }

    /// Returns the share of the slots that the scan has finished, or `None` if there is no scan.
    pub fn scanned_share(&self) -> Option<f64> {
        let queue = lock(&self.queue);
        let slots: usize = queue.unscanned.iter().map(|(slots, _)| slots.len()).sum();
        (slots > 0 || queue.pending.ends_scan)
            .then(|| 1.0 - slots.clamp(1, SLOTS) as f64 / SLOTS as f64)
    }

    /// Returns a future for the next batch if the queue has reached `level`.
    pub fn wait_if(&self, level: Backlog) -> Option<Progress> {
        let mut queue = lock(&self.queue);
        (queue.backlog() >= level).then(|| queue.progress())
    }

    pub fn backlog(&self) -> Backlog {
        lock(&self.queue).backlog()
    }

    /// Completes all [`Progress`] futures, so that their tasks can check their deadlines.
    pub fn wake(&self) {
        lock(&self.queue).waiters.clear();
    }

    /// Whether [`Index::work`] has something to do.
    pub fn has_work(&self) -> bool {
        let queue = lock(&self.queue);
        !queue.is_retired
            && !queue.is_applying
            && (!queue.pending.is_empty() || queue.has_graph_work)
    }

    /// Applies the queue, for which it may start `threads` threads, or else spends a few
    /// milliseconds on a graph. Returns whether there was work. It can block, and any number of
    /// threads may call it.
    pub fn work(&self, threads: usize) -> bool {
        let queue = lock(&self.queue);
        if queue.is_retired {
            return false;
        }
        if !queue.is_applying && !queue.pending.is_empty() {
            self.apply(queue, threads);
            return true;
        }
        if !queue.has_graph_work {
            return false;
        }
        drop(queue);
        let work = Arc::make_mut(&mut lock(&self.contents)).take_graph_work();
        let done = work.map(|(field, work)| (field, work.run()));
        let (mut contents, has_worked) = (lock(&self.contents), done.is_some());
        if let Some((field, done)) = done {
            Arc::make_mut(&mut contents).finish_graph_work(field, done);
        }
        drop(contents);
        // The order of the locks is the queue's first. A batch updates the facts when it ends.
        let mut queue = lock(&self.queue);
        if !queue.is_applying {
            queue.note_facts(&lock(&self.contents));
        }
        has_worked
    }

    fn apply(&self, mut queue: MutexGuard<Queue>, threads: usize) -> Arc<Contents> {
        let (mut batch, is_complete) =
            (std::mem::take(&mut queue.pending), queue.unscanned.is_empty());
        (queue.is_applying, queue.taken) = (true, queue.taken + 1);
        drop(queue);
        let mut locked = lock(&self.contents);
        if batch.is_reset {
            *locked = Arc::new(self.empty_contents());
        }
        let contents = Arc::make_mut(&mut locked);
        contents.apply(std::mem::take(&mut batch.changes), threads);
        if batch.ends_scan {
            contents.end_restore();
        }
        drop((locked, batch));
        let mut queue = lock(&self.queue);
        let contents = Arc::clone(&lock(&self.contents));
        queue.is_applying = false;
        queue.note_facts(&contents);
        for waiter in std::mem::take(&mut queue.waiters).into_iter().filter(|_| is_complete) {
            let _ = waiter.send((queue.taken, Arc::clone(&contents)));
        }
        contents
    }

    /// Returns the contents without catching up. While a batch is applied, it returns `None`, and
    /// must be called again with the same `awaited`.
    pub fn poll_contents(&self, awaited: &mut Option<Progress>) -> Option<Arc<Contents>> {
        match awaited.as_mut().map(|progress| progress.0.try_recv()) {
            Some(Ok(None)) => return None,
            Some(Ok(Some((_, contents)))) => return awaited.take().and(Some(contents)),
            _ => {}
        }
        let mut queue = lock(&self.queue);
        *awaited = queue.is_applying.then(|| queue.progress());
        awaited.is_none().then(|| Arc::clone(&lock(&self.contents)))
    }

    pub fn retire(&self) {
        let mut queue = lock(&self.queue);
        queue.is_retired = true;
        queue.waiters.clear();
    }

    pub fn is_retired(&self) -> bool {
        lock(&self.queue).is_retired
    }

    /// Whether no query has the current contents.
    pub fn is_unused(&self) -> bool {
        self.poll_contents(&mut None).is_some_and(|contents| Arc::strong_count(&contents) <= 2)
    }

    /// Returns the statistics as of the last batch.
    pub fn statistics(&self) -> Statistics {
        lock(&self.queue).statistics.clone()
    }

    pub fn count_use(&self) {
        self.uses.fetch_add(1, Ordering::Relaxed);
    }

    pub fn uses(&self) -> u64 {
        self.uses.load(Ordering::Relaxed)
    }
}
