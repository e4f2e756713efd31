//! The lock of one stripe, an atomic word used as a try-lock, and the stripe's version.
//!
//! The version makes the stripe a seqlock for point reads. It is odd from the holder's first change
//! until it unlocks. The fences are those of Boehm, "Can Seqlocks Get Along with Programming
//! Language Memory Models?" (2012).
//!
//! Waking all waiting workers would make a release slower the more of them wait. So a release wakes
//! only the first. After its attempt to lock, that worker [passes the wake-up
//! on](StripeLock::pass_on).
//!
//! This file is compiled twice: with std's atomics for production, and with loom's in `model`.

use std::sync::{Arc, PoisonError};

use super::sync::Ordering::{Acquire, Relaxed, Release};
use super::sync::{AtomicU8, AtomicU64, Mutex, MutexGuard, fence};
use super::waiter::{WaitList, Waiter};

const FREE: u8 = 0;
const TAKEN: u8 = 1;
const PARKED: u8 = 2;
/// Added to either state while a worker waits for the release.
const WANTED: u8 = 4;

/// A stripe lock. It has its own cache line, because workers contend for it.
#[repr(align(64))]
pub struct StripeLock {
    state: AtomicU8,
    /// Only the holder of the lock writes it.
    version: AtomicU64,
    /// No waiter may be forgotten. So while this list is not empty, either the lock is [`WANTED`],
    /// or a woken worker has yet to pass the wake-up on.
    waiters: Mutex<WaitList>,
}

/// A stripe's version at a time when it was not being changed.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Version(u64);

impl StripeLock {
    pub fn new() -> StripeLock {
        StripeLock {
            state: AtomicU8::new(FREE),
            version: AtomicU64::new(0),
            waiters: Mutex::default(),
        }
    }

    /// Tries once to take the lock. Returns `false` if it is already held. A failure takes the cache
    /// line away from the holder, so a loop should test [`StripeLock::is_held`] first.
    #[inline]
    pub fn try_lock(&self) -> bool {
        self.state.compare_exchange(FREE, TAKEN, Acquire, Relaxed).is_ok()
    }

    #[inline]
    pub fn is_held(&self) -> bool {
        self.state.load(Relaxed) != FREE
    }

    /// Releases the lock, whether it is parked or not.
    pub fn unlock(&self) {
        if self.release() {
            self.wake_first();
        }
    }

    /// Like [`StripeLock::unlock`], but returns whether the caller must call
    /// [`StripeLock::wake_first`].
    #[inline]
    #[must_use]
    pub fn release(&self) -> bool {
        self.end_change();
        self.state.swap(FREE, Release) >= WANTED
    }

    #[cold]
    pub fn wake_first(&self) {
        let first = self.waiters().take_first();
        if let Some(waiter) = &first {
            waiter.wake();
        }
    }

    /// Marks the held stripe lock as parked: it stays locked for a suspended task, which may be
    /// resumed on another thread. All waiting workers are woken, because they have expected a short
    /// wait, and may have reserved other stripes.
    ///
    /// A task's messages may leave before its first write, and a client that has received one must
    /// not read the old value. So parking counts as a change, which keeps point reads out.
    pub fn park(&self) {
        self.begin_change();
        if self.state.swap(PARKED, Release) >= WANTED {
            let waiters = std::mem::take(&mut *self.waiters());
            waiters.wake_all();
        }
    }

    pub fn is_parked(&self) -> bool {
        self.state.load(Relaxed) & PARKED != 0
    }

    /// Queues `waiter` for a release. Returns `false` if the lock is free. In either case, the worker
    /// must call [`StripeLock::pass_on`] after its next attempt.
    pub fn wait(&self, waiter: &Arc<Waiter>) -> bool {
        let mut waiters = self.waiters();
        let state = self.mark_wanted();
        let uninformed =
            if state == PARKED { std::mem::take(&mut *waiters) } else { WaitList::default() };
        if state != FREE {
            waiters.add(waiter);
        }
        drop(waiters);
        uninformed.wake_all();
        state != FREE
    }

    /// Makes sure that the next waiting worker is woken: now if the lock is free, or else by its
    /// release. `leaving` is a worker that no longer waits.
    pub fn pass_on(&self, leaving: Option<&Arc<Waiter>>) {
        let mut waiters = self.waiters();
        if let Some(waiter) = leaving {
            waiters.remove(waiter);
        }
        if waiters.is_empty() {
            return;
        }
        match self.mark_wanted() {
            FREE => {
                drop(waiters);
                self.wake_first();
            }
            PARKED => {
                let uninformed = std::mem::take(&mut *waiters);
                drop(waiters);
                uninformed.wake_all();
            }
            _ => {}
        }
    }

    /// Adds [`WANTED`] unless the lock is free, and returns the previous state. If that is just
    /// [`PARKED`], the lock was parked while the wake-up was being passed on, and the queued
    /// workers have not been told.
    #[allow(deprecated, reason = "its new name, `try_update`, needs Rust 1.95")]
    fn mark_wanted(&self) -> u8 {
        let add_wanted = |state| (state != FREE).then_some(state | WANTED);
        self.state.fetch_update(Relaxed, Relaxed, add_wanted).unwrap_or(FREE)
    }

    fn waiters(&self) -> MutexGuard<'_, WaitList> {
        self.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps point reads out until the lock is released. The holder must call this before it
    /// changes anything that they read.
    #[inline]
    pub fn begin_change(&self) {
        let version = self.version.load(Relaxed);
        if version.is_multiple_of(2) {
            self.version.store(version + 1, Relaxed);
        }
        // The fence is needed even if the version was odd, because another thread may have made it
        // so when it parked the lock.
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
