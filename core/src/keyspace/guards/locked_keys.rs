//! The guard of a suspended unit that has locked only its keys. Other clients may use the rest of
//! their stripes.

use std::cell::RefCell;

use ringfort_store::number_set::NumberSet;
use ringfort_store::{KeyChanges, KeyLockId, KeySet};

use super::{LockHolder, ParkedStripes, StripeGuard};

/// Keys that stay locked until [`LockedKeys::unlock`].
#[must_use]
pub struct LockedKeys {
    id: KeyLockId,
    /// The unit's part of the change feed.
    changes: RefCell<KeyChanges>,
}

impl<H: LockHolder> StripeGuard<'_, H> {
    /// Keeps `keys` locked beyond this guard, which must hold their stripes. The worker's
    /// unpublished changes go with them.
    pub fn lock_keys(&mut self, keys: KeySet) -> LockedKeys {
        let keyspace = self.0.keyspace_mut();
        let changes = keyspace.observed().take_changes().unwrap_or_default();
        let locks = keyspace.lock_set();
        let id = locks.lock_keys(keys.or_one_of(locks.held()));
        LockedKeys { id, changes: RefCell::new(changes) }
    }
}

impl ParkedStripes {
    /// Unlocks everything but `keys`, among which all changes must be.
    ///
    /// # Panics
    /// If a [`ParkedRef`](super::ParkedRef) is in use.
    pub fn narrow(self, holder: &mut impl LockHolder, keys: KeySet) -> LockedKeys {
        let (stripes, changes) = self.into_parts();
        let keys = keys.or_one_of(stripes);
        let kept = keys.stripes();
        assert!(stripes.has_all(&kept), "only parked stripes can be kept");
        let locks = holder.keyspace_mut().lock_set();
        let before = locks.enter(&kept);
        let id = locks.lock_keys(keys);
        locks.leave(&before);
        locks.free(&stripes.without(&kept));
        LockedKeys { id, changes: RefCell::new(changes) }
    }
}

impl LockedKeys {
    pub fn id(&self) -> KeyLockId {
        self.id
    }

    /// Runs `work` with access to the keys. That latches their stripes, so even commands on other
    /// keys there wait, and `work` must be short. Other stripes that it locks are unlocked
    /// afterwards.
    pub fn with<H: LockHolder, T>(&self, holder: &mut H, work: impl FnOnce(&mut H) -> T) -> T {
        let locks = holder.keyspace_mut().lock_set();
        let before = locks.enter(&NumberSet::default());
        locks.latch(self.id);
        let result = work(holder);
        let keyspace = holder.keyspace_mut();
        if let Some(changes) = keyspace.observed().take_changes() {
            self.changes.borrow_mut().append(changes);
        }
        keyspace.lock_set().leave(&before);
        result
    }

    /// Hands the keys and their changes to a guard, which finishes the unit and unlocks them.
    pub fn unlock<H: LockHolder>(self, holder: &mut H) -> StripeGuard<'_, H> {
        let guard = StripeGuard::new(holder);
        let keyspace = guard.0.keyspace_mut();
        keyspace.lock_set().latch(self.id);
        keyspace.lock_set().unlock_keys(self.id);
        keyspace.observed().restore_changes(self.changes.into_inner());
        guard
    }

    /// Exchanges the keys for all stripes, or returns them if any other lock is held.
    pub fn try_widen(self, holder: &mut impl LockHolder) -> Result<ParkedStripes, LockedKeys> {
        let guard = StripeGuard::new(holder);
        let keyspace = guard.0.keyspace_mut();
        keyspace.lock_set().latch(self.id);
        if !keyspace.lock_set().try_widen(self.id) {
            return Err(self);
        }
        keyspace.observed().restore_changes(self.changes.into_inner());
        Ok(guard.park(NumberSet::FULL))
    }
}
