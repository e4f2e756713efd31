//! Epoch-based reclamation: defers freeing memory that other workers may still be reading.
//!
//! A worker reads stripes that it has not locked, for point reads ([`super::point_read`]) and to
//! prefetch. The lock holder may meanwhile replace buckets, entries and strings. These are
//! therefore *retired*, and freed only after every [`EpochGuard`] that existed at that time has
//! been dropped. A guard is held for one point read, or to prefetch one batch of commands.
//!
//! The order of operations makes this safe:
//!
//! - A reader publishes its guard, then reads a stripe's version or the address of its buckets.
//! - A writer changes that version or address, then reads which threads hold guards ([`collect`]).
//!
//! Each has a fence between its two steps, so at least one of them sees the other.
//!
//! Reading the guards of all threads is a *scan*. Scans are numbered, and a finished one frees the
//! batches that any thread completed before it began. So busy threads share their scans, and the
//! cost per batch does not grow with their number.
//!
//! Retired memory counts as freed at once, so `used_memory` follows the data. A thread
//! normally keeps at most two batches, and more only while another thread is preempted with a
//! guard.
//!
//! `crossbeam-epoch` 0.9.21 would slow down GET and SET: with 4 to 64 threads, a guard takes 28 to
//! 35 instructions instead of 11, and retiring a block 121 to 128 instead of 78 to 81 (callgrind).
//! It also counts blocks, not bytes, so it retains up to 320 values of 1 MiB unless it is flushed.
//! And it frees them on any thread that takes a guard, which makes a reader pay for writes.

use std::alloc::Layout;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ptr::NonNull;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, PoisonError};

use counter::{EpochCounter, Scans};
use crossbeam_utils::sync::ShardedLock;
use ringfort_heap::Scope;

mod counter;
mod sync {
    pub(super) use std::sync::atomic::{AtomicU64, Ordering, fence};
}

// Includes `counter.rs` a second time, to build it with loom's atomics.
#[cfg(test)]
#[allow(clippy::duplicate_mod)]
mod model;

/// A batch of retired memory is complete once it has this many bytes, or this many blocks.
const BATCH_BYTES: usize = 32 << 10;
const BATCH_BLOCKS: usize = 64;

static SCANS: LazyLock<Scans> = LazyLock::new(Scans::new);

/// The counters of all threads that have taken a guard.
static ALL: LazyLock<ShardedLock<Vec<Arc<EpochCounter>>>> = LazyLock::new(ShardedLock::default);

/// Whether the process has databases that several workers share.
static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Makes [`retire`] defer freeing from now on. Call it before sharing a database.
pub(super) fn enable() {
    IS_ENABLED.store(true, Relaxed);
}

#[inline]
pub(super) fn is_enabled() -> bool {
    IS_ENABLED.load(Relaxed)
}

/// A thread's counter, which is in [`ALL`] from the thread's first guard until it exits.
struct ThreadEpoch(Arc<EpochCounter>);

impl ThreadEpoch {
    fn new() -> ThreadEpoch {
        let counter = Arc::new(EpochCounter::new());
        ALL.write().unwrap_or_else(PoisonError::into_inner).push(Arc::clone(&counter));
        ThreadEpoch(counter)
    }
}

impl Drop for ThreadEpoch {
    fn drop(&mut self) {
        let mut all = ALL.write().unwrap_or_else(PoisonError::into_inner);
        all.retain(|counter| !Arc::ptr_eq(counter, &self.0));
    }
}

thread_local! {
    static OWN: ThreadEpoch = ThreadEpoch::new();
    static RETIRED: RefCell<RetiredMemory> = const { RefCell::new(RetiredMemory::new()) };
}

/// Keeps the memory that any thread retires after the guard's creation from being freed. A thread
/// has at most one guard at a time.
pub struct EpochGuard {
    is_published: bool,
}

impl EpochGuard {
    #[inline]
    pub(super) fn begin() -> EpochGuard {
        OWN.with(|ThreadEpoch(counter)| counter.begin());
        EpochGuard { is_published: true }
    }

    /// Creates an epoch guard that protects nothing, for memory that no other thread can replace.
    #[inline]
    pub(super) fn alone() -> EpochGuard {
        EpochGuard { is_published: false }
    }
}

impl Drop for EpochGuard {
    #[inline]
    fn drop(&mut self) {
        if self.is_published {
            OWN.with(|ThreadEpoch(counter)| counter.end());
        }
    }
}

/// A retired allocation, which is freed when this is dropped.
enum Block {
    Entry(NonNull<u8>, Layout),
    Other(#[expect(dead_code, reason = "it is only dropped")] Box<dyn Send>, usize),
}

impl Block {
    fn bytes(&self) -> usize {
        match self {
            Block::Entry(_, layout) => layout.size(),
            Block::Other(_, bytes) => *bytes,
        }
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        ringfort_heap::adjust_count(self.bytes() as isize);
        if let Block::Entry(start, layout) = *self {
            // SAFETY: the caller of `retire_entry` gave up this allocation, and a block is dropped
            // only after the guards that could reach it.
            unsafe { ringfort_heap::deallocate(start.as_ptr(), layout) }
        }
    }
}

/// The threads that held a guard when a scan began, each with its epoch at that time.
struct Scan {
    number: u64,
    guards: Vec<(Arc<EpochCounter>, u64)>,
}

impl Scan {
    fn begin() -> Scan {
        let number = SCANS.begin();
        let all = ALL.read().unwrap_or_else(PoisonError::into_inner);
        let active = all
            .iter()
            .filter_map(|counter| counter.under_way().map(|epoch| (Arc::clone(counter), epoch)));
        Scan { number, guards: active.collect() }
    }

    /// Returns whether all guards that the scan saw have been dropped. If so, records it as
    /// finished, which lets other threads free their batches too.
    fn try_finish(&self) -> bool {
        let have_ended = self.guards.iter().all(|(counter, epoch)| counter.has_ended(*epoch));
        if have_ended {
            SCANS.finish(self.number);
        }
        have_ended
    }

    fn wait(&self) {
        while !self.try_finish() {
            std::thread::yield_now();
        }
    }
}

struct RetiredMemory {
    blocks: VecDeque<Block>,
    /// The complete batches at the front of `blocks`, each as the first scan that frees it and its
    /// number of blocks.
    batches: VecDeque<(u64, usize)>,
    /// The size of the last, incomplete batch.
    open_blocks: usize,
    open_bytes: usize,
    scan: Option<Scan>,
}

impl RetiredMemory {
    const fn new() -> RetiredMemory {
        RetiredMemory {
            blocks: VecDeque::new(),
            batches: VecDeque::new(),
            open_blocks: 0,
            open_bytes: 0,
            scan: None,
        }
    }

    fn push(&mut self, block: Block) {
        self.open_bytes += block.bytes();
        self.open_blocks += 1;
        self.blocks.push_back(block);
        if self.open_blocks >= BATCH_BLOCKS || self.open_bytes >= BATCH_BYTES {
            self.collect(self.open_bytes < 2 * BATCH_BYTES);
        }
    }

    /// Completes the open batch, and frees what it can. If that batch `may_wait` and no other is
    /// left, it begins no scan, because another thread will probably run one soon.
    fn collect(&mut self, may_wait: bool) {
        if self.open_blocks > 0 {
            self.batches.push_back((SCANS.next(), self.open_blocks));
            self.open_blocks = 0;
            self.open_bytes = 0;
        }
        self.free_scanned();
        if self.batches.len() > usize::from(may_wait) && self.scan.is_none() {
            self.scan = Some(Scan::begin());
            self.free_scanned();
        }
    }

    fn free_scanned(&mut self) {
        self.scan.take_if(|scan| scan.try_finish());
        while let Some(&(scan, blocks)) = self.batches.front()
            && SCANS.has_finished(scan)
        {
            self.batches.pop_front();
            self.blocks.drain(..blocks);
        }
    }
}

impl Drop for RetiredMemory {
    fn drop(&mut self) {
        Scan::begin().wait();
    }
}

/// Frees `memory`, which has `bytes` bytes, once no thread can be reading it.
pub(super) fn retire(memory: impl Send + 'static, bytes: usize) {
    if is_enabled() {
        let _scope = Scope::general();
        defer(Block::Other(Box::new(memory), bytes));
    }
}

/// Frees an entry's allocation once no thread can be reading it.
///
/// # Safety
/// As for [`ringfort_heap::deallocate`].
#[inline]
pub(super) unsafe fn retire_entry(start: NonNull<u8>, layout: Layout) {
    if is_enabled() {
        defer(Block::Entry(start, layout));
    } else {
        // SAFETY: guaranteed by the caller, and no other thread reads unshared databases.
        unsafe { ringfort_heap::deallocate(start.as_ptr(), layout) }
    }
}

#[inline(never)]
fn defer(block: Block) {
    let _scope = Scope::general();
    ringfort_heap::adjust_count(-(block.bytes() as isize));
    let mut block = Some(block);
    let _ = RETIRED.try_with(|retired| block.take().map(|block| retired.borrow_mut().push(block)));
    // The thread is exiting and its list is gone, so wait for the readers here before the block is
    // dropped.
    if block.is_some() {
        Scan::begin().wait();
    }
}

/// Frees this thread's retired memory that no epoch guard protects any more. Call it periodically.
pub fn collect() {
    let _scope = Scope::general();
    RETIRED.with_borrow_mut(|retired| {
        retired.collect(false);
        retired.blocks.shrink_to(4 * BATCH_BLOCKS);
    });
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;

    use super::*;

    struct CountsDrops(Arc<AtomicUsize>);

    impl Drop for CountsDrops {
        fn drop(&mut self) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    #[test]
    fn retired_memory_is_freed_after_earlier_guards_are_dropped() {
        let guard_taken = Arc::new(Barrier::new(2));
        let checked = Arc::new(Barrier::new(2));
        let their_guard_taken = Arc::clone(&guard_taken);
        let their_checked = Arc::clone(&checked);
        let other = std::thread::spawn(move || {
            let epoch_guard = EpochGuard::begin();
            their_guard_taken.wait();
            their_checked.wait();
            drop(epoch_guard);
            // A guard taken later does not protect memory that was retired earlier.
            let _guard = EpochGuard::begin();
            their_guard_taken.wait();
            their_checked.wait();
        });
        let freed = Arc::new(AtomicUsize::new(0));
        guard_taken.wait();
        enable();
        retire(CountsDrops(Arc::clone(&freed)), 0);
        collect();
        assert_eq!(freed.load(SeqCst), 0);
        checked.wait();
        guard_taken.wait();
        collect();
        assert_eq!(freed.load(SeqCst), 1);
        checked.wait();
        other.join().unwrap();
    }
}
