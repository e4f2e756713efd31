//! The counters of epoch-based reclamation. A thread's counter is incremented when the thread takes
//! or drops an epoch guard, so it is odd while a guard is held.
//!
//! This file is compiled twice: with std's atomics for production, and with loom's in `model`.

use super::sync::Ordering::{Acquire, Relaxed, Release, SeqCst};
use super::sync::{AtomicU64, fence};

#[repr(align(64))]
pub struct EpochCounter(AtomicU64);

impl EpochCounter {
    pub fn new() -> EpochCounter {
        EpochCounter(AtomicU64::new(0))
    }

    /// Marks the thread as holding an epoch guard, which defers the freeing of shared memory. The
    /// owning thread must call this before it reads any shared address.
    #[inline]
    pub fn begin(&self) {
        // Release: a thread that sees this increment concludes that the previous guard was dropped.
        self.0.store(self.0.load(Relaxed) + 1, Release);
        fence(SeqCst);
    }

    #[inline]
    pub fn end(&self) {
        self.0.store(self.0.load(Relaxed) + 1, Release);
    }

    /// For memory reclamation, returns the thread's current epoch if it holds an epoch guard,
    /// otherwise `None`. Call it after publishing the new memory and issuing a fence.
    pub fn under_way(&self) -> Option<u64> {
        Some(self.0.load(Acquire)).filter(|counter| counter % 2 == 1)
    }

    /// Whether the thread has dropped the memory reclamation guard that it held in `epoch`.
    pub fn has_ended(&self, epoch: u64) -> bool {
        self.0.load(Acquire) != epoch
    }
}

/// Numbers the scans of all threads' counters.
#[repr(align(64))]
pub struct Scans {
    begun: AtomicU64,
    finished: AtomicU64,
}

impl Scans {
    pub fn new() -> Scans {
        Scans { begun: AtomicU64::new(0), finished: AtomicU64::new(0) }
    }

    /// Returns the number of the first scan that may free the memory which this thread has
    /// unlinked.
    ///
    /// A scan that has already begun may have missed a guard that can reach that memory. The next
    /// one sees every such guard: the load here has missed its increment, so its fence follows this
    /// one.
    pub fn next(&self) -> u64 {
        fence(SeqCst);
        self.begun.load(Relaxed) + 1
    }

    /// Returns the number of a new scan. The caller then reads the counters.
    pub fn begin(&self) -> u64 {
        let number = self.begun.fetch_add(1, Relaxed) + 1;
        fence(SeqCst);
        number
    }

    /// Records that the guards which scan `number` saw have been dropped.
    pub fn finish(&self, number: u64) {
        self.finished.fetch_max(number, Release);
    }

    /// Whether scan `number`, or a later one, has finished.
    pub fn has_finished(&self, number: u64) -> bool {
        self.finished.load(Acquire) >= number
    }
}
