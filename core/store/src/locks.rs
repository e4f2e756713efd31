//! Stripe locks: each stripe is used by one worker at a time.
//!
//! Any worker may lock any stripe. A lock is one atomic word, used as a try-lock: a worker that
//! fails to get it spins for about a microsecond and then does other work, until a release wakes it
//! ([`waiting`]). A lock is normally held briefly, to run commands or a step of maintenance.
//! Forwarding a command to the stripe's owner instead cost 1.5 to 4 times as much.
//!
//! A task that needs stripes for longer **parks** them while it is suspended. Other workers then
//! know that spinning is useless.
//!
//! A suspended command, transaction or script locks only its [`keys`] instead, if it can.
//!
//! Requests that fail to lock wait in a [`lock_queue`](super::lock_queue), which makes locking
//! fair.
//!
//! A [`LockSet`] is the set of stripes that one worker has currently locked. Every access to keys
//! checks it. Only the guards in `ringfort_core::keyspace::guards` release locks, which
//! `clippy.toml` enforces.
//!
//! Each lock has a version, which lets point reads detect a change without locking
//! ([`super::point_read`]).

use std::cell::Cell;
use std::hint::spin_loop;
use std::sync::Arc;

use keys::KeyLocks;
pub use keys::{KeyLockId, KeySet, Refusal};
pub(super) use lock::{StripeLock, Version};
use ringfort_resp::slot::STRIPES;
pub(super) use waiter::WaitList;
pub use waiter::Waiter;
pub(super) use waiting::Awaited;

use super::reservations::{Priority, Reservations};
use crate::number_set::{NumberCells, NumberSet};
use ringfort_heap::prefetch::{prefetch, prefetch_to_write};

mod keys;
mod lock;
mod waiter;
mod waiting;
mod sync {
    pub(super) use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering, fence};
    pub(super) use std::sync::{Mutex, MutexGuard};
}

// Includes `lock.rs` and `waiter.rs` a second time, to build them with loom's atomics.
#[cfg(test)]
#[allow(clippy::duplicate_mod)]
mod model;

/// A node's stripe locks, one per stripe.
pub struct StripeLocks {
    stripes: Box<[StripeLock]>,
    exclusive: Arc<StripeLock>,
    reservations: Arc<Reservations>,
    key_locks: Arc<KeyLocks>,
}

impl Default for StripeLocks {
    fn default() -> StripeLocks {
        let stripes = (0..STRIPES).map(|_| StripeLock::new()).collect();
        StripeLocks {
            stripes,
            exclusive: Arc::new(StripeLock::new()),
            reservations: Arc::default(),
            key_locks: Arc::default(),
        }
    }
}

/// The set of stripes that one worker has currently locked.
pub struct LockSet {
    /// The node's stripe locks, or `None` if this is the only worker. It then has access to all
    /// stripes except those that its suspended tasks keep locked (have parked).
    locks: Option<Arc<StripeLocks>>,
    /// See [`Exclusive`].
    exclusive: Arc<StripeLock>,
    reservations: Arc<Reservations>,
    key_locks: Arc<KeyLocks>,
    /// The stripes that this worker may access now.
    has: NumberCells,
    /// The stripes in `has` that this worker holds through a latch ([`keys`]), and whether there
    /// are any.
    latched: NumberCells,
    holds_latch: Cell<bool>,
    /// Whether this is the only worker and no stripe is parked. Cached, because every command asks.
    is_unrestricted: Cell<bool>,
    /// Whether [`LockSet::exclude_point_reads`] has covered all held stripes.
    has_excluded_reads: Cell<bool>,
    /// See [`LockSet::take_missed`].
    missed: NumberCells,
    /// The number of this worker's nested guards. Only the outermost one unlocks.
    guards: Cell<u32>,
    waiter: Arc<Waiter>,
    /// The locks whose release wakes `waiter`. Reservations keep their own lists of waiters.
    awaited: Cell<Awaited>,
}

/// The right to wait for further locks while holding some. A unit (an atomic command, transaction
/// or script) that has it never rolls back to get a lock, so it needs no undo log.
///
/// Two such units could deadlock, so only one has the right at a time. A unit takes the right while
/// it holds a stripe, and drops it before it unlocks its last stripe. A unit that holds all stripes
/// can therefore always get it.
pub struct Exclusive(Arc<StripeLock>);

impl Drop for Exclusive {
    fn drop(&mut self) {
        self.0.unlock();
    }
}

/// The stripes that a worker held before [`LockSet::enter`], and those that the call added.
pub struct SavedLockSet {
    has: NumberSet,
    entered: NumberSet,
}

/// The number of attempts to take a busy stripe lock in one burst of spinning, which takes about a
/// microsecond.
const SPINS_MAX: u32 = 100;

impl StripeLocks {
    /// Unlocks and removes all of `stripes`. Waiting workers are woken only after the last, because
    /// they may need several.
    #[inline(always)]
    fn unlock(&self, stripes: &NumberCells) {
        let mut wanted: Option<NumberSet> = None;
        stripes.drain(|stripe| {
            if self.stripes[stripe].release() {
                wanted.get_or_insert_default().insert(stripe);
            }
        });
        if let Some(wanted) = &wanted {
            self.wake_waiters(wanted);
        }
    }

    #[cold]
    fn wake_waiters(&self, stripes: &NumberSet) {
        stripes.iter().for_each(|stripe| self.stripes[stripe].wake_first());
    }
}

impl LockSet {
    /// Creates the lock set for a node's only worker, which has access to all stripes from the
    /// start and needs no locks.
    pub fn of_all() -> LockSet {
        LockSet {
            locks: None,
            exclusive: Arc::new(StripeLock::new()),
            waiter: Arc::default(),
            awaited: Cell::default(),
            reservations: Arc::default(),
            key_locks: Arc::default(),
            has: NumberCells::new(NumberSet::all(STRIPES)),
            latched: NumberCells::default(),
            holds_latch: Cell::new(false),
            is_unrestricted: Cell::new(true),
            has_excluded_reads: Cell::new(false),
            missed: NumberCells::default(),
            guards: Cell::new(0),
        }
    }

    /// Creates the lock set for one of several workers, with none of the node's stripe `locks` held
    /// yet.
    pub fn new(locks: Arc<StripeLocks>) -> LockSet {
        LockSet {
            reservations: Arc::clone(&locks.reservations),
            key_locks: Arc::clone(&locks.key_locks),
            exclusive: Arc::clone(&locks.exclusive),
            locks: Some(locks),
            waiter: Arc::default(),
            awaited: Cell::default(),
            has: NumberCells::default(),
            latched: NumberCells::default(),
            holds_latch: Cell::new(false),
            is_unrestricted: Cell::new(false),
            has_excluded_reads: Cell::new(false),
            missed: NumberCells::default(),
            guards: Cell::new(0),
        }
    }

    /// Whether this worker may access `stripe` now.
    #[inline]
    pub fn has(&self, stripe: usize) -> bool {
        self.has.contains(stripe)
    }

    /// Whether locking can be skipped: this is the only worker, and no stripe is locked by a
    /// suspended task or reserved.
    #[inline]
    pub fn has_everything(&self) -> bool {
        self.is_unrestricted.get() && self.reservations.is_empty()
    }

    fn set_held(&self, stripes: NumberSet) {
        self.has.set(stripes);
        self.has_excluded_reads.set(false);
        self.is_unrestricted.set(self.locks.is_none() && self.holds_node());
    }

    /// Returns the stripes that this worker may access now.
    pub fn held(&self) -> NumberSet {
        self.has.get()
    }

    /// Returns a stripe's lock, for its version, or `None` if this is the only worker.
    #[inline]
    pub(super) fn lock_of(&self, stripe: usize) -> Option<&StripeLock> {
        self.locks.as_ref().map(|locks| &locks.stripes[stripe])
    }

    /// Records that a guard has been created. Stripes may be locked only while one exists.
    #[inline]
    pub fn open_guard(&self) {
        self.guards.set(self.guards.get() + 1);
    }

    /// Records that a guard has been dropped. It unlocks nothing.
    #[inline]
    pub fn close_guard(&self) {
        self.guards.set(self.guards.get() - 1);
    }

    /// Whether the current guard is the outermost one, which must unlock the stripes.
    #[inline]
    pub fn has_one_guard(&self) -> bool {
        self.guards.get() == 1
    }

    /// Records a lock that this worker has just taken.
    #[inline]
    fn add(&self, stripe: usize) {
        debug_assert!(self.guards.get() > 0, "stripe {stripe} is locked outside a guard");
        self.has.insert(stripe);
        self.has_excluded_reads.set(false);
    }

    /// Keeps point reads out of all held stripes, changed or not, until they are unlocked. Call it
    /// before an unfinished atomic unit tells a client anything, or that client could still read
    /// the keys that the unit has yet to write.
    pub fn exclude_point_reads(&self) {
        if let Some(locks) = &self.locks
            && !self.has_excluded_reads.replace(true)
        {
            self.has.get().iter().for_each(|stripe| locks.stripes[stripe].begin_change());
        }
    }

    #[inline]
    pub fn reservations(&self) -> &Arc<Reservations> {
        &self.reservations
    }

    /// Whether a request with `priority` may keep `stripes`, which it has just locked, because none
    /// is reserved for an earlier request. A latched stripe is parked anyway, so using it delays no
    /// such request. Only the reservations for blocked clients apply there.
    #[inline]
    pub fn may_keep(&self, stripes: &NumberSet, priority: Priority) -> bool {
        let may_use = |stripe| match self.latched.contains(stripe) {
            true => !self.reservations.is_for_blocked_clients(stripe),
            false => self.reservations.allow(stripe, priority),
        };
        self.reservations.is_empty() || stripes.iter().all(may_use)
    }

    pub fn has_all(&self, stripes: &NumberSet) -> bool {
        self.has.get().has_all(stripes)
    }

    /// Tries to become [`Exclusive`], spinning briefly if another unit is.
    pub fn try_lock_exclusive(&self) -> Option<Exclusive> {
        let is_locked =
            self.exclusive.try_lock() || self.locks.is_some() && spin_for(&self.exclusive);
        is_locked.then(|| Exclusive(Arc::clone(&self.exclusive)))
    }

    /// Whether an async task keeps the stripe locked across suspensions (has parked it), so that
    /// spinning on its lock is useless.
    pub fn is_parked(&self, stripe: usize) -> bool {
        !self.has(stripe)
            && self.locks.as_ref().is_none_or(|locks| locks.stripes[stripe].is_parked())
    }

    pub fn is_any_parked(&self, stripes: &NumberSet) -> bool {
        stripes.iter().any(|stripe| self.is_parked(stripe))
    }

    /// Tries to lock a stripe, spinning briefly if another worker holds it. Returns whether this
    /// worker now holds the lock. It belongs to the worker's current guard.
    #[inline]
    pub fn try_lock(&self, stripe: usize) -> bool {
        if self.has(stripe) {
            return true;
        }
        // With a single worker, a stripe is unavailable only if a task has parked it.
        let Some(locks) = &self.locks else { return false };
        if !locks.stripes[stripe].try_lock() && !spin_for(&locks.stripes[stripe]) {
            return false;
        }
        self.add(stripe);
        true
    }

    /// Like [`Self::try_lock`], but leaves a reserved stripe alone. For background work that locks
    /// stripes continuously, and would otherwise starve a request for all of them.
    pub fn try_lock_in_background(&self, stripe: usize) -> bool {
        let is_allowed = self.reservations.allow(stripe, Priority::LAST);
        let is_locked = self.has(stripe) || is_allowed && self.try_lock(stripe);
        if !is_locked && (!is_allowed || self.is_parked(stripe)) {
            self.missed.insert(stripe);
        }
        is_locked
    }

    /// Like [`Self::try_lock_in_background`], for work that can skip a stripe. A failure is not
    /// recorded for [`Self::take_missed`].
    pub fn try_lock_unless_reserved(&self, stripe: usize) -> bool {
        self.has(stripe) || self.reservations.allow(stripe, Priority::LAST) && self.try_lock(stripe)
    }

    /// Returns the stripes that background work has found parked or reserved since the last call.
    /// Tasks can pass those on to each other forever, so the work must queue for them.
    pub fn take_missed(&self) -> NumberSet {
        let missed = self.missed.get();
        self.missed.set(NumberSet::default());
        missed
    }

    /// Tries to lock these stripes in ascending order, and returns whether it got them all. If not,
    /// the caller must drop its guard before it waits, or workers could deadlock.
    pub fn try_lock_all(&self, stripes: &NumberSet) -> bool {
        match self.locks {
            None => self.has_all(stripes),
            Some(_) => stripes.iter().all(|stripe| self.try_lock(stripe)),
        }
    }

    /// Unlocks all stripes that this worker has locked. The caller must have no references into
    /// them.
    #[inline]
    pub fn unlock(&self) {
        if self.holds_latch() {
            self.release_latch();
        }
        if let Some(locks) = &self.locks {
            locks.unlock(&self.has);
        }
    }

    /// Hands stripes that this worker has locked over to an async task (parks them). They stay
    /// locked while the task is suspended, and even this worker cannot use them outside that task.
    pub fn park(&self, stripes: &NumberSet) {
        assert!(self.has_all(stripes) && self.has_one_guard(), "only a holder parks stripes");
        assert!(!self.holds_latch(), "a latched stripe is parked already");
        if let Some(locks) = &self.locks {
            stripes.iter().for_each(|stripe| locks.stripes[stripe].park());
        }
        self.set_held(self.has.get().without(stripes));
    }

    /// Gives this worker access to the stripes that an async task keeps locked (has parked), until
    /// [`LockSet::leave`] restores the returned state. Used while the task runs, or when the task
    /// gives this worker access to the stripes.
    pub fn enter(&self, stripes: &NumberSet) -> SavedLockSet {
        assert!(!self.holds_latch(), "a latch is held while parked stripes are entered");
        let has = self.has.get();
        self.set_held(has.union(*stripes));
        self.open_guard();
        SavedLockSet { has, entered: *stripes }
    }

    /// Ends the access that [`LockSet::enter`] gave, and releases all latches. The parked stripes
    /// stay locked.
    pub fn leave(&self, before: &SavedLockSet) {
        let latched = self.latched.get();
        if self.holds_latch() {
            self.release_latch();
        }
        // Unlock the stripes that were locked since `enter`.
        let taken = self.has.get().without(&before.has).without(&before.entered);
        if let Some(locks) = &self.locks {
            locks.unlock(&taken.into());
        }
        self.set_held(before.has.without(&latched));
        self.close_guard();
    }

    /// Unlocks stripes that an async task kept locked while suspended (had parked).
    pub fn free(&self, stripes: &NumberSet) {
        match &self.locks {
            Some(locks) => locks.unlock(&(*stripes).into()),
            None => {
                self.set_held(self.has.get().union(*stripes));
                if stripes.meets(&self.awaited.get().stripes) {
                    self.waiter.wake();
                }
            }
        }
    }

    /// Prefetches the lock of a stripe that will be used soon. A point read leaves the cache line
    /// shared with the other workers.
    #[inline]
    pub(super) fn prefetch(&self, stripe: usize, will_lock: bool) {
        match self.lock_of(stripe) {
            Some(lock) if will_lock => prefetch_to_write(lock),
            Some(lock) => prefetch(lock),
            None => {}
        }
    }
}

/// Tries to take a lock that another worker holds, for about a microsecond.
#[cold]
fn spin_for(lock: &StripeLock) -> bool {
    let try_lock = |_| {
        spin_loop();
        !lock.is_held() && lock.try_lock()
    };
    !lock.is_parked() && (0..SPINS_MAX).any(try_lock)
}

impl Drop for LockSet {
    fn drop(&mut self) {
        self.unlock();
    }
}
