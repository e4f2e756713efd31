//! The lock of one stripe, an atomic word used as a try-lock, and the stripe's version.
//!
//! The version makes the stripe a seqlock for point reads. It is odd from the holder's first change
//! until it unlocks. The fences are those of Boehm, "Can Seqlocks Get Along with Programming
//! Language Memory Models?" (2012).
//!
//! This file is compiled twice: with std's atomics for production, and with loom's in `model`.

use super::sync::Ordering::{Acquire, Relaxed, Release};
use super::sync::{AtomicU8, AtomicU64, fence};

const FREE: u8 = 0;
const TAKEN: u8 = 1;
const PARKED: u8 = 2;
/// The state of a stripe lock that a suspended task holds (has parked) while a worker is waiting
/// for it.
const WANTED: u8 = 3;

/// A stripe lock. It has its own cache line, because workers contend for it.
#[repr(align(64))]
pub struct StripeLock {
    state: AtomicU8,
    /// Only the holder of the lock writes it.
    version: AtomicU64,
}

/// A stripe's version at a time when it was not being changed.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Version(u64);

impl StripeLock {
    pub fn new() -> StripeLock {
        StripeLock { state: AtomicU8::new(FREE), version: AtomicU64::new(0) }
    }

    /// Tries once to take the lock. Returns `false` if it is already held.
    #[inline]
    pub fn try_lock(&self) -> bool {
        // Load first: unlike a failed exchange, a load does not take the cache line away from the
        // holder.
        self.state.load(Relaxed) == FREE
            && self.state.compare_exchange(FREE, TAKEN, Acquire, Relaxed).is_ok()
    }

    /// Releases a lock taken with [`StripeLock::try_lock`].
    #[inline]
    pub fn unlock(&self) {
        self.end_change();
        self.state.store(FREE, Release);
    }

    /// Marks the held stripe lock as parked: it stays locked for a suspended task, which may be
    /// resumed on another thread.
    ///
    /// This counts as a change. A task's messages, such as those of PUBLISH, may leave before its
    /// first write, and a client that has received one must not read the old value.
    pub fn park(&self) {
        self.begin_change();
        self.state.store(PARKED, Release);
    }

    pub fn is_parked(&self) -> bool {
        self.state.load(Relaxed) >= PARKED
    }

    /// Registers a waiter on a stripe lock that a suspended task holds (has parked), which
    /// [`StripeLock::free`] will report. Returns `false` if the stripe is not parked.
    pub fn want(&self) -> bool {
        match self.state.compare_exchange(PARKED, WANTED, Relaxed, Relaxed) {
            Ok(_) => true,
            Err(state) => state == WANTED,
        }
    }

    /// Releases a stripe lock that was held for a suspended task (parked). Returns whether a worker
    /// is waiting for it.
    pub fn free(&self) -> bool {
        self.end_change();
        self.state.swap(FREE, Release) == WANTED
    }

    /// Keeps point reads out until the lock is released. The holder must call this before it
    /// changes anything that they read.
    #[inline]
    pub fn begin_change(&self) {
        let version = self.version.load(Relaxed);
        if version.is_multiple_of(2) {
            self.version.store(version + 1, Relaxed);
        }
        // Also if the version was odd, because another thread may have parked the lock.
        fence(Release);
    }

    #[inline]
    fn end_change(&self) {
        let version = self.version.load(Relaxed);
        if !version.is_multiple_of(2) {
            self.version.store(version + 1, Release);
        }
    }

    /// Starts a read without the lock. Returns `None` while the stripe is being changed.
    #[inline]
    pub fn begin_read(&self) -> Option<Version> {
        let version = self.version.load(Acquire);
        version.is_multiple_of(2).then_some(Version(version))
    }

    /// Whether everything read since [`StripeLock::begin_read`] returned `version` is consistent.
    #[inline]
    pub fn is_unchanged(&self, version: Version) -> bool {
        fence(Acquire);
        self.version.load(Relaxed) == version.0
    }
}
