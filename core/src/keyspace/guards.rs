//! Guards for the locks of stripes, the parts into which the key space is divided. If a stripe were
//! unlocked in the middle of an atomic unit (a command, transaction or script), other clients would
//! see half of its writes. So nothing but a guard releases a lock.
//!
//! - A [`StripeGuard`] borrows a worker for one atomic unit. It owns every stripe that the worker
//!   locks meanwhile, and unlocks them when it is dropped. Code that runs under the guard gets the
//!   worker but not the guard, so it cannot unlock. A guard that such code creates itself, to evict
//!   for example, leaves its stripes to the outer one.
//! - [`ParkedStripes`] stay locked while a task is suspended. The task uses them through a
//!   [`ParkedRef`], which it can also send to other workers.
//! - [`LockedKeys`] do the same for single keys.
//!
//! The change feed is published when stripes are unlocked. Parked stripes collect the changes that
//! are made through their references, so the observer gets those of an atomic unit together.
//!
//! A reference into a stripe borrows the key space, so the stripe cannot be unlocked under it:
//!
//! ```compile_fail,E0505
//! # use ringfort_core::keyspace::{guards::StripeGuard, view::Keyspace};
//! # fn read(keyspace: &mut Keyspace) {
//! let guard = StripeGuard::new(keyspace);
//! let entry = guard.databases[0].get(&guard.hasher.key(b"key"));
//! drop(guard);
//! println!("{entry:?}");
//! # }
//! ```

#![expect(clippy::disallowed_methods, reason = "these are the guards")]

mod locked_keys;

use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

pub use locked_keys::LockedKeys;
use ringfort_store::number_set::NumberSet;
use ringfort_store::{KeyChanges, Reservations, SavedLockSet};

use super::view::Keyspace;

/// The owner of a worker's key space, which a guard borrows.
pub trait LockHolder {
    fn keyspace_mut(&mut self) -> &mut Keyspace;

    /// Finishes an atomic unit just before its stripes are unlocked, for example by logging its
    /// writes.
    fn before_unlock(&mut self) {}

    /// Passes changes of keys whose stripes are still locked to the observer of the change feed.
    fn publish_changes(&mut self, _changes: KeyChanges) {}
}

impl LockHolder for Keyspace {
    fn keyspace_mut(&mut self) -> &mut Keyspace {
        self
    }
}

/// The locks of one atomic unit. It dereferences to the worker.
#[must_use]
pub struct StripeGuard<'a, H: LockHolder>(&'a mut H);

impl<'a, H: LockHolder> StripeGuard<'a, H> {
    /// Creates a guard to which [`LockSet::try_lock`](ringfort_store::LockSet::try_lock) adds
    /// stripes. It starts with those that [`StripeGuard::keep`] has left locked.
    #[inline]
    pub fn new(holder: &'a mut H) -> Self {
        holder.keyspace_mut().lock_set().open_guard();
        StripeGuard(holder)
    }

    /// Tries to lock `stripes`. If one is not available, unlocks the others and returns `None`.
    pub fn try_lock(holder: &'a mut H, stripes: &NumberSet) -> Option<Self> {
        let guard = StripeGuard::new(holder);
        guard.0.keyspace_mut().lock_set().try_lock_all(stripes).then_some(guard)
    }

    /// Does what dropping does, but inlined, which the compiler's drop glue is not.
    #[inline(always)]
    pub fn end(self) {
        ManuallyDrop::new(self).close();
    }

    #[inline(always)]
    fn close(&mut self) {
        if self.0.keyspace_mut().lock_set().has_one_guard() {
            self.0.before_unlock();
            self.0.keyspace_mut().lock_set().unlock();
        }
        self.0.keyspace_mut().lock_set().close_guard();
    }

    /// Leaves the stripes to the worker's next guard, which the caller must create soon.
    #[inline]
    pub fn keep(self) {
        debug_assert!(!self.0.keyspace_mut().lock_set().holds_latch(), "a latch is never kept");
        ManuallyDrop::new(self).0.keyspace_mut().lock_set().close_guard();
    }

    /// Hands `stripes` over to a task, and unlocks any others.
    ///
    /// # Panics
    /// If the guard does not hold them, or is inside another guard.
    pub fn park(self, stripes: NumberSet) -> ParkedStripes {
        let keyspace = self.0.keyspace_mut();
        let parked = ParkedStripes::new(keyspace, stripes, KeyChanges::default());
        parked.0.collect_changes(self.0);
        self.0.keyspace_mut().lock_set().park(&stripes);
        parked
    }
}

impl<H: LockHolder> Deref for StripeGuard<'_, H> {
    type Target = H;

    #[inline]
    fn deref(&self) -> &H {
        self.0
    }
}

impl<H: LockHolder> DerefMut for StripeGuard<'_, H> {
    #[inline]
    fn deref_mut(&mut self) -> &mut H {
        self.0
    }
}

impl<H: LockHolder> Drop for StripeGuard<'_, H> {
    #[inline(always)]
    fn drop(&mut self) {
        self.close();
    }
}

/// Stripes that stay locked for a task until [`ParkedStripes::unlock`]. If this is dropped instead,
/// [`Keyspace::take_abandoned`] returns them, because the worker may be borrowed at that time.
#[must_use]
pub struct ParkedStripes(Arc<Parked>);

struct Parked {
    stripes: NumberSet,
    /// The stripes that some worker is using at the moment.
    in_use: Mutex<NumberSet>,
    changes: Mutex<KeyChanges>,
    /// Identifies the node's locks.
    node: Arc<Reservations>,
    abandoned: Arc<AbandonedStripes>,
}

/// The stripes that one worker has parked for tasks that have dropped them.
#[derive(Default)]
pub(super) struct AbandonedStripes {
    has_any: AtomicBool,
    pending: Mutex<Abandoned>,
}

#[derive(Default)]
struct Abandoned {
    stripes: NumberSet,
    /// The unpublished changes in those stripes.
    changes: KeyChanges,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Parked {
    /// Takes over the worker's changes in these stripes, and publishes the others.
    fn collect_changes(&self, holder: &mut impl LockHolder) {
        let Some(mut changes) = holder.keyspace_mut().observed().take_changes() else { return };
        let others = changes.split_off_outside(&self.stripes);
        lock(&self.changes).append(changes);
        if !others.is_empty() {
            holder.publish_changes(others);
        }
    }
}

impl ParkedStripes {
    fn new(keyspace: &Keyspace, stripes: NumberSet, changes: KeyChanges) -> ParkedStripes {
        let node = Arc::clone(keyspace.lock_set().reservations());
        let abandoned = Arc::clone(&keyspace.abandoned);
        let in_use = Mutex::default();
        let changes = Mutex::new(changes);
        ParkedStripes(Arc::new(Parked { stripes, in_use, changes, node, abandoned }))
    }

    /// Returns a reference through which any worker can use the stripes until they are unlocked.
    pub fn parked_ref(&self) -> ParkedRef {
        ParkedRef { parked: Arc::downgrade(&self.0), stripes: self.0.stripes }
    }

    fn into_parts(self) -> (NumberSet, KeyChanges) {
        let mut parked = Arc::into_inner(self.0).expect("no reference is in use");
        let changes = std::mem::take(&mut *lock(&parked.changes));
        (std::mem::take(&mut parked.stripes), changes)
    }

    /// Publishes the changes that have been made in the stripes. Call it before unlocking them.
    pub fn publish_changes(&self, holder: &mut impl LockHolder) {
        let changes = std::mem::take(&mut *lock(&self.0.changes));
        if !changes.is_empty() {
            self.parked_ref().with(holder, |holder| holder.publish_changes(changes));
        }
    }

    /// Unlocks the stripes, on the worker that parked them. If a reference is in use, they count as
    /// abandoned once that ends.
    pub fn unlock(self, keyspace: &mut Keyspace) {
        assert!(Arc::ptr_eq(&self.0.abandoned, &keyspace.abandoned), "another worker parked them");
        if let Some(mut parked) = Arc::into_inner(self.0) {
            keyspace.lock_set().free(&std::mem::take(&mut parked.stripes));
        }
    }
}

impl Drop for Parked {
    fn drop(&mut self) {
        if !self.stripes.is_empty() {
            let mut abandoned = lock(&self.abandoned.pending);
            abandoned.stripes = abandoned.stripes.union(self.stripes);
            abandoned.changes.append(std::mem::take(&mut lock(&self.changes)));
            self.abandoned.has_any.store(true, Relaxed);
        }
    }
}

impl Keyspace {
    /// Whether [`Keyspace::take_abandoned`] has stripes to return.
    #[inline]
    pub fn has_abandoned(&self) -> bool {
        self.abandoned.has_any.load(Relaxed)
    }

    /// Returns the stripes that tasks have dropped without unlocking them.
    pub fn take_abandoned(&mut self) -> ParkedStripes {
        let mut abandoned = lock(&self.abandoned.pending);
        self.abandoned.has_any.store(false, Relaxed);
        let Abandoned { stripes, changes } = std::mem::take(&mut *abandoned);
        ParkedStripes::new(self, stripes, changes)
    }
}

/// The permission for any worker to use [`ParkedStripes`], or some of them, while they are locked.
#[derive(Clone, Debug)]
pub struct ParkedRef {
    parked: Weak<Parked>,
    stripes: NumberSet,
}

impl ParkedRef {
    pub fn stripes(&self) -> NumberSet {
        self.stripes
    }

    /// Returns a reference to only those stripes for which `is_kept` returns true.
    pub fn filter(&self, is_kept: impl Fn(usize) -> bool) -> ParkedRef {
        let stripes = self.stripes.iter().filter(|stripe| is_kept(*stripe)).collect();
        ParkedRef { parked: Weak::clone(&self.parked), stripes }
    }

    /// Like [`ParkedRef::filter`], without a step for each stripe.
    pub fn within(&self, stripes: &NumberSet) -> ParkedRef {
        ParkedRef { parked: Weak::clone(&self.parked), stripes: self.stripes.within(stripes) }
    }

    /// Calls `look` with the changes that have been made in the parked stripes, and are not
    /// published yet.
    pub fn with_changes<T>(&self, look: impl FnOnce(&KeyChanges) -> T) -> T {
        let parked = self.parked.upgrade().expect("the referenced stripes are still locked");
        look(&lock(&parked.changes))
    }

    /// Runs `work` with access to the stripes. Others that it locks are unlocked afterwards.
    ///
    /// # Panics
    /// If the stripes have been unlocked, or another worker is using one of them.
    pub fn with<H: LockHolder, T>(&self, holder: &mut H, work: impl FnOnce(&mut H) -> T) -> T {
        let parked = self.parked.upgrade().expect("the referenced stripes are still locked");
        let locks = holder.keyspace_mut().lock_set();
        assert!(Arc::ptr_eq(&parked.node, locks.reservations()), "the stripes are another node's");
        let added = self.stripes.without(&locks.held());
        {
            let mut in_use = lock(&parked.in_use);
            assert!(!in_use.meets(&added), "two workers use the same parked stripe");
            *in_use = in_use.union(added);
        }
        let before = locks.enter(&added);
        let earlier_changes = holder.keyspace_mut().observed().take_changes();
        let in_use = ParkedAccess { holder, parked, added, before, earlier_changes };
        work(in_use.holder)
    }
}

/// One call of [`ParkedRef::with`]. Dropping it restores the worker's earlier locks and changes.
struct ParkedAccess<'a, H: LockHolder> {
    holder: &'a mut H,
    parked: Arc<Parked>,
    added: NumberSet,
    before: SavedLockSet,
    earlier_changes: Option<KeyChanges>,
}

impl<H: LockHolder> Drop for ParkedAccess<'_, H> {
    fn drop(&mut self) {
        self.parked.collect_changes(self.holder);
        if let Some(changes) = self.earlier_changes.take() {
            self.holder.keyspace_mut().observed().restore_changes(changes);
        }
        self.holder.keyspace_mut().lock_set().leave(&self.before);
        let mut in_use = lock(&self.parked.in_use);
        *in_use = in_use.without(&self.added);
    }
}

#[cfg(test)]
mod tests {
    use ringfort_store::{Hasher, OwnedStripes};

    use super::*;
    use crate::keyspace::view::SharedKeyspace;

    fn workers() -> [Keyspace; 2] {
        let databases = SharedKeyspace::new(1);
        let own = |id| OwnedStripes::of_worker(id, 2);
        [0, 1].map(|id| Keyspace::of_worker(Hasher::new([1, 2, 3, 4]), &databases, own(id), 1))
    }

    fn is_free(worker: &mut Keyspace, stripe: usize) -> bool {
        StripeGuard::try_lock(worker, &NumberSet::of(stripe)).is_some()
    }

    fn park(worker: &mut Keyspace, stripes: NumberSet) -> ParkedStripes {
        StripeGuard::try_lock(worker, &stripes).unwrap().park(stripes)
    }

    #[test]
    fn only_the_outermost_guard_unlocks() {
        let [mut worker, mut other] = workers();
        let mut outer = StripeGuard::try_lock(&mut worker, &NumberSet::of(1)).unwrap();
        drop(StripeGuard::try_lock(&mut *outer, &NumberSet::of(2)).unwrap());
        assert!(!is_free(&mut other, 1) && !is_free(&mut other, 2));
        drop(outer);
        assert!(is_free(&mut other, 1) && is_free(&mut other, 2));
    }

    #[test]
    fn a_failed_attempt_holds_nothing() {
        let [mut worker, mut other] = workers();
        let guard = StripeGuard::try_lock(&mut other, &NumberSet::of(2)).unwrap();
        assert!(StripeGuard::try_lock(&mut worker, &NumberSet::all(4)).is_none());
        drop(guard);
        assert!(StripeGuard::try_lock(&mut other, &NumberSet::all(4)).is_some());
    }

    #[test]
    fn kept_stripes_are_unlocked_by_the_next_guard() {
        let [mut worker, mut other] = workers();
        StripeGuard::try_lock(&mut worker, &NumberSet::of(1)).unwrap().keep();
        assert!(!is_free(&mut other, 1));
        drop(StripeGuard::new(&mut worker));
        assert!(is_free(&mut other, 1));
    }

    #[test]
    fn parked_stripes_are_reachable_only_through_their_reference() {
        let [mut worker, mut other] = workers();
        let parked = park(&mut worker, NumberSet::all(2));
        assert!(!is_free(&mut worker, 0) && !is_free(&mut other, 1));
        parked.parked_ref().filter(|stripe| stripe == 1).with(&mut other, |other| {
            drop(StripeGuard::new(other));
            assert_eq!(other.lock_set().held(), NumberSet::of(1));
        });
        assert!(other.lock_set().held().is_empty());
        parked.unlock(&mut worker);
        assert!(is_free(&mut other, 0) && !worker.has_abandoned());
    }

    #[test]
    fn dropped_stripes_return_to_their_worker() {
        let [mut worker, mut other] = workers();
        drop(park(&mut worker, NumberSet::of(1)));
        assert!(worker.has_abandoned() && !is_free(&mut other, 1));
        worker.take_abandoned().unlock(&mut worker);
        assert!(!worker.has_abandoned() && is_free(&mut other, 1));
    }

    #[test]
    fn stripes_are_not_unlocked_while_a_reference_is_in_use() {
        let [mut worker, mut other] = workers();
        let parked = park(&mut worker, NumberSet::of(1));
        parked.parked_ref().with(&mut other, |_| {
            parked.unlock(&mut worker);
            assert!(!is_free(&mut worker, 1));
        });
        assert!(worker.has_abandoned());
    }

    #[test]
    #[should_panic(expected = "two workers use the same parked stripe")]
    fn a_parked_stripe_is_used_by_one_worker_at_a_time() {
        let [mut worker, mut other] = workers();
        let parked = park(&mut worker, NumberSet::of(1));
        parked.parked_ref().with(&mut worker, |_| parked.parked_ref().with(&mut other, |_| ()));
    }

    #[test]
    #[should_panic(expected = "still locked")]
    fn a_reference_ends_with_its_lock() {
        let [mut worker, _] = workers();
        let parked = park(&mut worker, NumberSet::of(1));
        let parked_ref = parked.parked_ref();
        parked.unlock(&mut worker);
        parked_ref.with(&mut worker, |_| ());
    }
}
