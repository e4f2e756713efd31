//! One thread's epoch counter. It is incremented when the thread takes or drops an epoch guard, so
//! it is odd while a guard is held.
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
