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
use crate::slot::BLOCKS;
use crate::store::number_set::{NumberCells, NumberSet};
use claim::StripeLock;

mod claim;
mod sync {
    pub(super) use std::sync::atomic::{AtomicU8, Ordering};
}

// Includes `claim.rs` a second time, to build it with loom's atomics.
#[cfg(test)]
#[allow(clippy::duplicate_mod)]
mod model;

/// A node's stripe locks, one per stripe.
pub struct StripeLocks(Box<[StripeLock]>);

impl StripeLocks {
    pub fn new() -> StripeLocks {
        StripeLocks((0..BLOCKS).map(|_| StripeLock::new()).collect())
    }
}

impl Default for StripeLocks {
    fn default() -> StripeLocks {
        StripeLocks::new()
    }
}

/// The set of stripes that one worker has currently locked.
pub struct LockSet {
    /// `None` if this is the only worker. It then has access to all stripes that its tasks have not
    /// parked.
    claims: Option<Arc<StripeLocks>>,
    has: NumberCells,
    /// The worker is using a task's parked stripes, which stay locked afterwards. See
    /// [`LockSet::enter`].
    is_inside: Cell<bool>,
}

/// The state of a [`LockSet`] before [`LockSet::enter`], which [`LockSet::leave`] restores.
pub struct SavedLockSet {
    has: NumberSet,
    entered: NumberSet,
    was_inside: bool,
}

/// The number of lock attempts in one burst of spinning, which takes about a microsecond.
const LOOKS: u32 = 50;

impl LockSet {
    /// Creates the lock set for a node's only worker, which needs no locks.
    pub fn of_all() -> LockSet {
        LockSet {
            claims: None,
            has: NumberCells::new(NumberSet::all(BLOCKS)),
            is_inside: Cell::new(false),
        }
    }

    /// Creates an empty lock set for one of several workers.
    pub fn new(claims: Arc<StripeLocks>) -> LockSet {
        LockSet { claims: Some(claims), has: NumberCells::default(), is_inside: Cell::new(false) }
    }

    #[inline]
    pub fn has(&self, block: usize) -> bool {
        self.has.contains(block)
    }

    /// Whether locking can be skipped: this is the only worker, and no task has parked a stripe.
    #[inline]
    pub fn has_everything(&self) -> bool {
        self.claims.is_none() && self.has.get() == NumberSet::FULL
    }

    pub fn has_all(&self, blocks: &NumberSet) -> bool {
        self.has.get().has_all(blocks)
    }

    /// Tries once to lock a stripe, without spinning. Returns whether this worker now holds the
    /// lock.
    #[inline]
    pub fn try_lock_once(&self, block: usize) -> bool {
        if self.has(block) {
            return true;
        }
        let is_taken = self.claims.as_ref().is_some_and(|claims| claims.0[block].try_take());
        if is_taken {
            self.has.insert(block);
        }
        is_taken
    }

    /// Whether a task has parked the stripe, so that spinning on its lock is useless.
    pub fn is_parked(&self, block: usize) -> bool {
        !self.has(block) && self.claims.as_ref().is_none_or(|claims| claims.0[block].is_parked())
    }

    /// Tries to lock a stripe, spinning briefly if another worker holds it. Returns whether this
    /// worker now holds the lock.
    #[inline]
    pub fn try_take(&self, block: usize) -> bool {
        if self.has(block) {
            return true;
        }
        // With a single worker, a stripe is unavailable only if a task has parked it.
        let Some(claims) = &self.claims else { return false };
        if !claims.0[block].try_take() && !LockSet::look_again(claims, block) {
            return false;
        }
        self.has.insert(block);
        true
    }

    #[cold]
    fn look_again(claims: &StripeLocks, block: usize) -> bool {
        let looks = || {
            (0..LOOKS).any(|_| {
                spin_loop();
                claims.0[block].try_take()
            })
        };
        if claims.0[block].is_parked() {
            return false;
        }
        if looks() {
            return true;
        }
        // The lock holder may be waiting for the CPU that this thread runs on.
        std::thread::yield_now();
        looks()
    }

    /// Locks all of these stripes or none, and returns whether it succeeded. The worker must hold
    /// no other locks. To avoid deadlocks, it locks in ascending order and gives up after spinning
    /// briefly.
    pub fn try_lock_all(&self, blocks: &NumberSet) -> bool {
        if self.claims.is_none() {
            return self.has_all(blocks);
        }
        let has_all = blocks.iter().all(|block| self.try_take(block));
        if !has_all {
            self.give_back();
        }
        has_all
    }

    /// Registers this worker as waiting, if a task has parked one of these stripes: [`LockSet::free`]
    /// will then report a waiter. Returns `false` if none is parked, in which case the caller
    /// should retry soon.
    pub fn want(&self, blocks: &NumberSet) -> bool {
        match &self.claims {
            Some(claims) => blocks.iter().any(|block| claims.0[block].want()),
            None => !self.has_all(blocks),
        }
    }

    /// Unlocks all stripes, except between [`LockSet::enter`] and [`LockSet::leave`]. The caller must not
    /// keep references into them.
    #[inline]
    pub(crate) fn give_back(&self) {
        if let Some(claims) = &self.claims
            && !self.is_inside.get()
        {
            self.has.drain(|block| claims.0[block].give_back());
        }
    }

    /// Parks locked stripes for a task. They stay locked while the task is suspended.
    pub(crate) fn park(&self, blocks: &NumberSet) {
        debug_assert!(self.has_all(blocks) && !self.is_inside.get());
        if let Some(claims) = &self.claims {
            blocks.iter().for_each(|block| claims.0[block].park());
        }
        self.has.set(self.has.get().without(blocks));
    }

    /// Gives this worker access to a task's parked stripes until [`LockSet::leave`]. Used while the
    /// task runs, or when the task has lent the stripes to this worker.
    pub(crate) fn enter(&self, blocks: &NumberSet) -> SavedLockSet {
        let has = self.has.get();
        self.has.set(has.union(*blocks));
        SavedLockSet { has, entered: *blocks, was_inside: self.is_inside.replace(true) }
    }

    pub(crate) fn leave(&self, before: &SavedLockSet) {
        // Unlock the stripes that were locked since `enter`.
        let taken = self.has.get().without(&before.has).without(&before.entered);
        if let Some(claims) = &self.claims {
            taken.iter().for_each(|block| claims.0[block].give_back());
        }
        self.has.set(before.has);
        self.is_inside.set(before.was_inside);
    }

    /// Unlocks stripes that a task has parked. Returns whether a worker may be waiting for one.
    pub(crate) fn free(&self, blocks: &NumberSet) -> bool {
        let Some(claims) = &self.claims else {
            self.has.set(self.has.get().union(*blocks));
            return true;
        };
        blocks.iter().fold(false, |is_wanted, block| claims.0[block].free() | is_wanted)
    }

    /// Prefetches the lock word of a stripe that will be locked soon.
    #[inline]
    pub(super) fn prefetch(&self, block: usize) {
        if let Some(claims) = &self.claims {
            prefetch_to_write(&claims.0[block]);
        }
    }
}

impl Drop for LockSet {
    fn drop(&mut self) {
        self.is_inside.set(false);
        self.give_back();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(blocks: impl IntoIterator<Item = usize>) -> NumberSet {
        blocks.into_iter().collect()
    }

    fn two() -> (LockSet, LockSet) {
        let claims = Arc::new(StripeLocks::new());
        (LockSet::new(claims.clone()), LockSet::new(claims))
    }

    #[test]
    fn stripe_lock_is_exclusive() {
        let (one, other) = two();
        assert!(one.try_take(3) && one.try_take(200) && one.try_take(3));
        assert!(!other.try_take(3) && other.try_take(4));
        assert!(one.has(3) && !one.has(4) && other.has(4));
        one.give_back();
        assert!(!one.has(3) && other.try_take(3) && other.try_take(200));
    }

    #[test]
    fn multiple_stripes_are_locked_all_or_none() {
        let (one, other) = two();
        assert!(one.try_take(5));
        assert!(!other.try_lock_all(&set([4, 5, 6])));
        assert!(one.try_take(4) && one.try_take(6));
        one.give_back();
        assert!(other.try_lock_all(&set([4, 5, 6])) && other.has_all(&set([4, 6])));
    }

    #[test]
    fn parked_stripes_stay_locked_between_uses() {
        let ((one, other), alone) = (two(), LockSet::of_all());
        let blocks = set([1, 2]);
        for hold in [&one, &alone] {
            assert!(hold.try_lock_all(&blocks));
            hold.park(&blocks);
            assert!(!hold.try_take(1) && hold.want(&blocks));
            assert!(hold.try_take(3));
            let before = hold.enter(&blocks);
            assert!(hold.has_all(&blocks) && hold.try_take(4));
            hold.give_back();
            assert!(hold.has_all(&blocks));
            hold.leave(&before);
            assert!(hold.has(3) && !hold.has(1));
            hold.free(&blocks);
            hold.give_back();
            assert!(!hold.want(&blocks) && hold.try_take(4));
            hold.give_back();
        }
        assert!(other.try_lock_all(&set([1, 2, 3, 4])));
    }

    #[test]
    fn freeing_parked_stripes_reports_waiters() {
        let (one, other) = two();
        let blocks = set([1, 2]);
        for is_wanted in [true, false] {
            assert!(one.try_lock_all(&blocks) && !other.want(&blocks));
            one.park(&blocks);
            assert!(!is_wanted || other.want(&set([2, 3])) && other.want(&set([2])));
            assert_eq!(one.free(&blocks), is_wanted);
        }
    }
}
