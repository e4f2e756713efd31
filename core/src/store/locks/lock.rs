//! The lock of one stripe: an atomic word used as a try-lock.
//!
//! This file is compiled twice: with std's atomics for production, and with loom's in `model`.

use super::sync::AtomicU8;
use super::sync::Ordering::{Acquire, Relaxed, Release};

const FREE: u8 = 0;
const TAKEN: u8 = 1;
const PARKED: u8 = 2;
/// The state of a stripe lock that a suspended task holds (has parked) while a worker is waiting
/// for it.
const WANTED: u8 = 3;

/// A stripe lock. It has its own cache line, because workers contend for it.
#[repr(align(64))]
pub struct StripeLock(AtomicU8);

impl StripeLock {
    pub fn new() -> StripeLock {
        StripeLock(AtomicU8::new(FREE))
    }

    /// Tries once to take the lock. Returns `false` if it is already held.
    #[inline]
    pub fn try_lock(&self) -> bool {
        // Load first: unlike a failed exchange, a load does not take the cache line away from the
        // holder.
        self.0.load(Relaxed) == FREE
            && self.0.compare_exchange(FREE, TAKEN, Acquire, Relaxed).is_ok()
    }

    /// Releases a lock taken with [`StripeLock::try_lock`].
    #[inline]
    pub fn unlock(&self) {
        self.0.store(FREE, Release);
    }

    /// Marks the held stripe lock as parked: it stays locked for a suspended task, which may be
    /// resumed on another thread.
    pub fn park(&self) {
        self.0.store(PARKED, Release);
    }

    pub fn is_parked(&self) -> bool {
        self.0.load(Relaxed) >= PARKED
    }

    /// Registers a waiter on a stripe lock that a suspended task holds (has parked), which
    /// [`StripeLock::free`] will report. Returns `false` if the stripe is not parked.
    pub fn want(&self) -> bool {
        match self.0.compare_exchange(PARKED, WANTED, Relaxed, Relaxed) {
            Ok(_) => true,
            Err(state) => state == WANTED,
        }
    }

    /// Releases a stripe lock that was held for a suspended task (parked). Returns whether a worker
    /// is waiting for it.
    pub fn free(&self) -> bool {
        self.0.swap(FREE, Release) == WANTED
    }
}
