//! Stripe locks: each stripe is used by one worker at a time.
//!
//! Any worker may lock any stripe. A lock is one atomic word, used as a try-lock: a worker that
//! fails to get it spins for about a microsecond and then does other work, but never sleeps. A lock
//! is normally held briefly, to run commands or a step of maintenance.
//!
//! A task that needs stripes for longer **parks** them while it is suspended. Other workers then
//! know that spinning is useless, and can ask to be woken when the stripes are unlocked
//! ([`LockSet::want`]).
//!
//! Requests that fail to lock wait in a [`lock_queue`](super::lock_queue), which makes locking
//! fair.
//!
//! A [`LockSet`] is the set of stripes that one worker has currently locked. Every access to keys
//! checks it.
//!
//! Reads lock too. Lock-free reads, validated like a seqlock, would save an atomic exchange, but
//! would read tables while they change. The upper bound of the gain (no lock and no validation) was
//! measured on two CPUs. At pipeline depths 16 and 100, a GET of random keys took 1.05 and 1.12
//! times the CPU, and a GET of one key shared by all clients 1.11 and 0.88 times. That is not worth
//! the complexity.

use std::cell::Cell;
use std::hint::spin_loop;
use std::sync::Arc;

use super::prefetch::prefetch_to_write;
use super::reservations::{Priority, Reservations};
use crate::slot::STRIPES;
use crate::store::number_set::{NumberCells, NumberSet};
use lock::StripeLock;

mod lock;
mod sync {
    pub(super) use std::sync::atomic::{AtomicU8, Ordering};
}

// Includes `lock.rs` a second time, to build it with loom's atomics.
#[cfg(test)]
#[allow(clippy::duplicate_mod)]
mod model;

/// A node's stripe locks, one per stripe.
pub struct StripeLocks {
    stripes: Box<[StripeLock]>,
    reservations: Arc<Reservations>,
}

impl StripeLocks {
    pub fn new() -> StripeLocks {
        let stripes = (0..STRIPES).map(|_| StripeLock::new()).collect();
        StripeLocks { stripes, reservations: Arc::default() }
    }
}

impl Default for StripeLocks {
    fn default() -> StripeLocks {
        StripeLocks::new()
    }
}

/// The set of stripes that one worker has currently locked.
pub struct LockSet {
    /// The node's stripe locks, or `None` if this is the only worker. It then has access to all
    /// stripes except those that its suspended tasks keep locked (have parked).
    locks: Option<Arc<StripeLocks>>,
    reservations: Arc<Reservations>,
    has: NumberCells,
    /// Whether the worker is using stripes that an async task keeps locked (has parked). They stay
    /// locked afterwards. See [`LockSet::enter`].
    is_inside: Cell<bool>,
}

/// A worker's locking state ([`LockSet`]), saved while it uses the stripes that an async task keeps
/// locked. [`LockSet::enter`] returns it, and [`LockSet::leave`] restores it.
pub struct SavedLockSet {
    has: NumberSet,
    entered: NumberSet,
    was_inside: bool,
}

/// The number of attempts to take a busy stripe lock in one burst of spinning, which takes about a
/// microsecond.
const SPINS_MAX: u32 = 50;

impl LockSet {
    /// Creates the lock set for a node's only worker, which has access to all stripes from the
    /// start and needs no locks.
    pub fn of_all() -> LockSet {
        LockSet {
            locks: None,
            reservations: Arc::default(),
            has: NumberCells::new(NumberSet::all(STRIPES)),
            is_inside: Cell::new(false),
        }
    }

    /// Creates the lock set for one of several workers, with none of the node's stripe `locks` held
    /// yet.
    pub fn new(locks: Arc<StripeLocks>) -> LockSet {
        LockSet {
            reservations: Arc::clone(&locks.reservations),
            locks: Some(locks),
            has: NumberCells::default(),
            is_inside: Cell::new(false),
        }
    }

    #[inline]
    pub fn has(&self, stripe: usize) -> bool {
        self.has.contains(stripe)
    }

    /// Whether locking can be skipped: this is the only worker, and no stripe is locked by a
    /// suspended task or reserved.
    #[inline]
    pub fn has_everything(&self) -> bool {
        self.locks.is_none() && self.has.get() == NumberSet::FULL && self.reservations.is_empty()
    }

    #[inline]
    pub fn reservations(&self) -> &Arc<Reservations> {
        &self.reservations
    }

    /// Whether a request with `priority` may keep `stripes`, which it has just locked, because none
    /// is reserved for an earlier request.
    #[inline]
    pub fn is_turn_of(&self, stripes: &NumberSet, priority: Priority) -> bool {
        self.reservations.is_empty() || self.reservations.ahead_of(stripes, priority).is_empty()
    }

    pub fn has_all(&self, stripes: &NumberSet) -> bool {
        self.has.get().has_all(stripes)
    }

    /// Tries once to lock a stripe, without spinning. Returns whether this worker now holds the
    /// lock.
    #[inline]
    pub fn try_lock_once(&self, stripe: usize) -> bool {
        if self.has(stripe) {
            return true;
        }
        let is_taken = self.locks.as_ref().is_some_and(|locks| locks.stripes[stripe].try_lock());
        if is_taken {
            self.has.insert(stripe);
        }
        is_taken
    }

    /// Whether an async task keeps the stripe locked across suspensions (has parked it), so that
    /// spinning on its lock is useless.
    pub fn is_parked(&self, stripe: usize) -> bool {
        !self.has(stripe)
            && self.locks.as_ref().is_none_or(|locks| locks.stripes[stripe].is_parked())
    }

    /// Tries to lock a stripe, spinning briefly if another worker holds it. Returns whether this
    /// worker now holds the lock.
    #[inline]
    pub fn try_lock(&self, stripe: usize) -> bool {
        if self.has(stripe) {
            return true;
        }
        // With a single worker, a stripe is unavailable only if a task has parked it.
        let Some(locks) = &self.locks else { return false };
        if !locks.stripes[stripe].try_lock() && !LockSet::look_again(locks, stripe) {
            return false;
        }
        self.has.insert(stripe);
        true
    }

    #[cold]
    fn look_again(locks: &StripeLocks, stripe: usize) -> bool {
        let counter = || {
            (0..SPINS_MAX).any(|_| {
                spin_loop();
                locks.stripes[stripe].try_lock()
            })
        };
        if locks.stripes[stripe].is_parked() {
            return false;
        }
        if counter() {
            return true;
        }
        // The lock holder may be waiting for the CPU that this thread runs on.
        std::thread::yield_now();
        counter()
    }

    /// Locks all of these stripes or none, and returns whether it succeeded. The worker must hold
    /// no other locks. To avoid deadlocks, it locks in ascending order and gives up after spinning
    /// briefly.
    pub fn try_lock_all(&self, stripes: &NumberSet) -> bool {
        if self.locks.is_none() {
            return self.has_all(stripes);
        }
        let has_all = stripes.iter().all(|stripe| self.try_lock(stripe));
        if !has_all {
            self.unlock();
        }
        has_all
    }

    /// Registers this worker as waiting, if a suspended task keeps one of these stripes locked
    /// (parked): [`LockSet::free`] will then report a waiter. Returns `false` if none is parked, in
    /// which case the caller should retry soon.
    pub fn want(&self, stripes: &NumberSet) -> bool {
        match &self.locks {
            Some(locks) => stripes.iter().any(|stripe| locks.stripes[stripe].want()),
            None => !self.has_all(stripes),
        }
    }

    /// Unlocks all stripes that this worker has locked, unless it is using the stripes of an async
    /// task (between [`LockSet::enter`] and [`LockSet::leave`]). The caller must not keep
    /// references into them.
    #[inline]
    pub(crate) fn unlock(&self) {
        if let Some(locks) = &self.locks
            && !self.is_inside.get()
        {
            self.has.drain(|stripe| locks.stripes[stripe].unlock());
        }
    }

    /// Hands stripes that this worker has locked over to an async task (parks them). They stay
    /// locked while the task is suspended, and even this worker cannot use them outside that task.
    pub(crate) fn park(&self, stripes: &NumberSet) {
        debug_assert!(self.has_all(stripes) && !self.is_inside.get());
        if let Some(locks) = &self.locks {
            stripes.iter().for_each(|stripe| locks.stripes[stripe].park());
        }
        self.has.set(self.has.get().without(stripes));
    }

    /// Gives this worker access to the stripes that an async task keeps locked (has parked), until
    /// [`LockSet::leave`] restores the returned state. Used while the task runs, or when the task
    /// has lent the stripes to this worker.
    pub(crate) fn enter(&self, stripes: &NumberSet) -> SavedLockSet {
        let has = self.has.get();
        self.has.set(has.union(*stripes));
        SavedLockSet { has, entered: *stripes, was_inside: self.is_inside.replace(true) }
    }

    pub(crate) fn leave(&self, before: &SavedLockSet) {
        // Unlock the stripes that were locked since `enter`.
        let taken = self.has.get().without(&before.has).without(&before.entered);
        if let Some(locks) = &self.locks {
            taken.iter().for_each(|stripe| locks.stripes[stripe].unlock());
        }
        self.has.set(before.has);
        self.is_inside.set(before.was_inside);
    }

    /// Unlocks stripes that an async task kept locked while suspended (had parked). Returns whether
    /// a worker may be waiting for one.
    pub(crate) fn free(&self, stripes: &NumberSet) -> bool {
        let Some(locks) = &self.locks else {
            self.has.set(self.has.get().union(*stripes));
            return true;
        };
        stripes.iter().fold(false, |is_wanted, stripe| locks.stripes[stripe].free() | is_wanted)
    }

    /// Prefetches the lock word of a stripe that will be locked soon.
    #[inline]
    pub(super) fn prefetch(&self, stripe: usize) {
        if let Some(locks) = &self.locks {
            prefetch_to_write(&locks.stripes[stripe]);
        }
    }
}

impl Drop for LockSet {
    fn drop(&mut self) {
        self.is_inside.set(false);
        self.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(stripes: impl IntoIterator<Item = usize>) -> NumberSet {
        stripes.into_iter().collect()
    }

    fn two() -> (LockSet, LockSet) {
        let locks = Arc::new(StripeLocks::new());
        (LockSet::new(locks.clone()), LockSet::new(locks))
    }

    #[test]
    fn stripe_lock_is_exclusive() {
        let (one, other) = two();
        assert!(one.try_lock(3) && one.try_lock(200) && one.try_lock(3));
        assert!(!other.try_lock(3) && other.try_lock(4));
        assert!(one.has(3) && !one.has(4) && other.has(4));
        one.unlock();
        assert!(!one.has(3) && other.try_lock(3) && other.try_lock(200));
    }

    #[test]
    fn multiple_stripes_are_locked_all_or_none() {
        let (one, other) = two();
        assert!(one.try_lock(5));
        assert!(!other.try_lock_all(&set([4, 5, 6])));
        assert!(one.try_lock(4) && one.try_lock(6));
        one.unlock();
        assert!(other.try_lock_all(&set([4, 5, 6])) && other.has_all(&set([4, 6])));
    }

    #[test]
    fn parked_stripes_stay_locked_between_uses() {
        let ((one, other), alone) = (two(), LockSet::of_all());
        let stripes = set([1, 2]);
        for lock_set in [&one, &alone] {
            assert!(lock_set.try_lock_all(&stripes));
            lock_set.park(&stripes);
            assert!(!lock_set.try_lock(1) && lock_set.want(&stripes));
            assert!(lock_set.try_lock(3));
            let before = lock_set.enter(&stripes);
            assert!(lock_set.has_all(&stripes) && lock_set.try_lock(4));
            lock_set.unlock();
            assert!(lock_set.has_all(&stripes));
            lock_set.leave(&before);
            assert!(lock_set.has(3) && !lock_set.has(1));
            lock_set.free(&stripes);
            lock_set.unlock();
            assert!(!lock_set.want(&stripes) && lock_set.try_lock(4));
            lock_set.unlock();
        }
        assert!(other.try_lock_all(&set([1, 2, 3, 4])));
    }

    #[test]
    fn freeing_parked_stripes_reports_waiters() {
        let (one, other) = two();
        let stripes = set([1, 2]);
        for is_wanted in [true, false] {
            assert!(one.try_lock_all(&stripes) && !other.want(&stripes));
            one.park(&stripes);
            assert!(!is_wanted || other.want(&set([2, 3])) && other.want(&set([2])));
            assert_eq!(one.free(&stripes), is_wanted);
        }
    }
}
