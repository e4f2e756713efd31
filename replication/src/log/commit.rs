//! The log's committed end offset, which concurrent appends advance in the order of their ranges.
//! Committed means that all bytes before the offset are written and may be read, not that a replica
//! or a disk has them.
//!
//! An append normally finds the end at the start of its range. If an earlier one is still copying,
//! or has been preempted, the later one spins briefly and then **defers** its range: the earlier
//! one commits both. So no append waits for another to finish. Only a caller that needs to read all
//! finished appends waits.
//!
//! This file is compiled twice: with std's primitives for production, and with loom's in `model`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::PoisonError;

use super::sync::{AtomicU64, Condvar, Mutex, MutexGuard, Ordering, SPINS_MAX, fence, spin_loop};

#[derive(Default)]
#[repr(align(128))]
pub(super) struct CommittedEnd {
    offset: AtomicU64,
    /// The highest end of a range that has been deferred. It changes only under the lock of
    /// `deferred`.
    deferred_end: AtomicU64,
    /// The end of each deferred range, by its start.
    deferred: Mutex<BTreeMap<u64, u64>>,
    advanced: Condvar,
}

impl CommittedEnd {
    #[inline]
    pub(super) fn get(&self) -> u64 {
        self.offset.load(Ordering::Acquire)
    }

    /// Returns an offset that covers all finished appends, but may not be committed yet.
    #[inline]
    pub(super) fn written(&self) -> u64 {
        self.deferred_end.load(Ordering::Acquire).max(self.get())
    }

    /// Returns the committed end, after waiting until it covers all finished appends.
    #[inline]
    pub(super) fn settled(&self) -> u64 {
        let deferred_end = self.deferred_end.load(Ordering::Acquire);
        let end = self.get();
        if end >= deferred_end { end } else { self.wait_for(deferred_end) }
    }

    #[cold]
    fn wait_for(&self, offset: u64) -> u64 {
        let mut deferred = self.lock();
        // After a `reset` to a lower offset, the end may never reach `offset`. So also stop when no
        // range is deferred.
        while self.get() < offset && !deferred.is_empty() {
            deferred = self.advanced.wait(deferred).unwrap_or_else(PoisonError::into_inner);
        }
        self.get()
    }

    /// Moves the end to the start of a new chain, the list of blocks that holds the log's bytes. No
    /// append may be in progress.
    pub(super) fn reset(&self, offset: u64) {
        let _deferred = self.lock();
        self.deferred_end.store(0, Ordering::Release);
        self.offset.store(offset, Ordering::Release);
    }

    /// Publishes the written `range`, now or together with the earlier ones.
    #[inline]
    pub(super) fn commit(&self, range: Range<u64>) {
        if self.get() != range.start && !self.spin_until(range.start) {
            return self.defer(range);
        }
        self.offset.store(range.end, Ordering::Release);
        // If this append and a deferring one missed each other's stores, neither would commit the
        // deferred range. That one stores `deferred_end`, fences and loads the end, so at least one
        // of them sees the other's store.
        fence(Ordering::SeqCst);
        if self.deferred_end.load(Ordering::Relaxed) > range.end {
            self.advance(&mut self.lock());
        }
    }

    #[cold]
    fn spin_until(&self, offset: u64) -> bool {
        (0..SPINS_MAX).any(|_| {
            spin_loop();
            self.get() == offset
        })
    }

    #[cold]
    fn defer(&self, range: Range<u64>) {
        let mut deferred = self.lock();
        deferred.insert(range.start, range.end);
        self.deferred_end.fetch_max(range.end, Ordering::Release);
        fence(Ordering::SeqCst);
        self.advance(&mut deferred);
    }

    /// Commits the deferred ranges that follow the end without a gap.
    #[cold]
    fn advance(&self, deferred: &mut BTreeMap<u64, u64>) {
        let before = self.get();
        let mut end = before;
        while let Some(next) = deferred.remove(&end) {
            end = next;
        }
        if end > before {
            self.offset.store(end, Ordering::Release);
            self.advanced.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.deferred.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
