//! Registers a worker with whatever its requests wait for, so that no other release wakes it.
//!
//! Each request waits for one thing: a lock that is held, or the last ticket ahead of it. A request
//! that may be able to latch its stripes ([`super::keys`]) also waits for changes of the key locks
//! in its stripes.

use std::sync::Arc;

use super::{LockSet, Waiter};
use crate::number_set::NumberSet;

/// The locks that a worker is registered with.
#[derive(Clone, Copy, Default)]
pub struct Awaited {
    pub stripes: NumberSet,
    pub exclusive: bool,
    /// The stripes in which a key lock wakes the worker when it begins or ends.
    pub key_locks: NumberSet,
}

impl LockSet {
    #[inline]
    pub fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// Returns one of `stripes` that is locked, and a parked one if possible.
    pub fn find_locked(&self, stripes: &NumberSet) -> Option<usize> {
        let is_held = |stripe: &usize| self.lock_of(*stripe).is_some_and(|lock| lock.is_held());
        let parked = stripes.iter().find(|stripe| self.is_parked(*stripe));
        parked.or_else(|| stripes.iter().find(is_held))
    }

    pub fn is_exclusive_held(&self) -> bool {
        self.exclusive.is_held()
    }

    /// Registers this worker to be woken when `stripe` is released. Returns `false` if the stripe
    /// is free.
    pub(crate) fn wait_for_stripe(&self, stripe: usize) -> bool {
        let mut awaited = self.awaited.get();
        awaited.stripes.insert(stripe);
        self.awaited.set(awaited);
        self.lock_of(stripe).map_or(!self.has(stripe), |lock| lock.wait(&self.waiter))
    }

    /// Like [`LockSet::wait_for_stripe`], for the [`Exclusive`](super::Exclusive) lock.
    pub(crate) fn wait_for_exclusive(&self) -> bool {
        self.awaited.set(Awaited { exclusive: true, ..self.awaited.get() });
        self.exclusive.wait(&self.waiter)
    }

    /// Registers this worker to be woken whenever a key lock begins or ends in `stripes`. Returns
    /// `false` if it was not registered for all of them yet, and so may have missed a change.
    pub(crate) fn wait_for_key_locks(&self, stripes: NumberSet) -> bool {
        let awaited = self.awaited.get();
        let was_waiting = awaited.key_locks.has_all(&stripes);
        if !was_waiting {
            let key_locks = awaited.key_locks.union(stripes);
            self.awaited.set(Awaited { key_locks, ..awaited });
            self.key_locks.set_waiter(&self.waiter, key_locks);
        }
        was_waiting
    }

    /// Ends the registrations that are not `still` needed. A release wakes only the first worker,
    /// and the others would sleep forever unless that one passed the wake-up on. So call this after
    /// every attempt that a wake-up has caused.
    pub(crate) fn keep_waiting_for(&self, still: Awaited) {
        let before = self.awaited.get();
        let leaving = |stays: bool| (!stays).then_some(&self.waiter);
        for stripe in before.stripes.iter() {
            if let Some(lock) = self.lock_of(stripe) {
                lock.pass_on(leaving(still.stripes.contains(stripe)));
            }
        }
        if before.exclusive {
            self.exclusive.pass_on(leaving(still.exclusive));
        }
        let key_locks = before.key_locks.within(&still.key_locks);
        if key_locks != before.key_locks {
            self.key_locks.set_waiter(&self.waiter, key_locks);
        }
        self.awaited.set(Awaited {
            stripes: before.stripes.within(&still.stripes),
            exclusive: before.exclusive && still.exclusive,
            key_locks,
        });
    }
}
