//! Key locks: a suspended unit keeps only its own keys from other clients.
//!
//! A stripe that has key locks is **shared**. It stays parked, so code that knows only stripes, such
//! as a snapshot or expiry, waits as for any task. Code that names its keys may **visit** it, one
//! worker at a time: the locks' holders, and **guests** whose keys are not locked. A visit is part of
//! the worker's guard, and ends with it. The visit that removes a stripe's last key lock frees it.
//!
//! A worker waits for another's visit only while it has none itself, so there are no deadlocks.
//! Nothing here is touched until a stripe turns out to be parked.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use ahash::HashSet;

use super::{LockSet, WaitList, Waiter};
use crate::number_set::NumberSet;
use crate::{Fingerprint, Priority};

/// Key names, each of which stands for the keys with that name in all databases.
#[derive(Default)]
pub struct KeySet {
    stripes: NumberSet,
    hashes: HashSet<u64>,
}

impl KeySet {
    pub fn stripes(&self) -> NumberSet {
        self.stripes
    }

    /// Adds one of `stripes` if the set is empty, so that a request for all stripes waits even for a
    /// unit without keys.
    pub fn or_one_of(mut self, stripes: NumberSet) -> KeySet {
        if self.stripes.is_empty() {
            self.stripes = stripes.iter().take(1).collect();
        }
        self
    }
}

impl Extend<Fingerprint> for KeySet {
    fn extend<I: IntoIterator<Item = Fingerprint>>(&mut self, keys: I) {
        for key in keys {
            self.stripes.insert(key.slot.stripe());
            self.hashes.insert(key.hash);
        }
    }
}

/// Identifies a key lock, and orders it among the tickets of waiting requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyLockId(Priority);

/// Why [`LockSet::try_lock_keys`] has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// Another worker is running a command in one of the stripes. Nothing reports its end.
    Busy,
    /// A task has parked one of the stripes. Its release will wake this worker.
    Parked,
    /// One of the keys is locked.
    Locked,
}

/// A node's key locks.
#[derive(Default)]
pub(super) struct KeyLocks {
    table: Mutex<Table>,
    visit_ended: Condvar,
}

#[derive(Default)]
struct Table {
    locks: Vec<(KeyLockId, KeySet)>,
    shared: NumberSet,
    visited: NumberSet,
    /// The visited stripes in which a key lock has ended.
    unlocked: NumberSet,
    /// The number of workers that wait for a visit to end.
    waiting: usize,
    /// How many of them hold key locks. They go first, because they may need many stripes at once.
    waiting_holders: usize,
    /// The workers whose requests depend on key locks, with the stripes of those.
    waiters: Vec<(Arc<Waiter>, NumberSet)>,
}

impl Table {
    fn keys_of(&mut self, id: KeyLockId) -> &mut KeySet {
        let lock = self.locks.iter_mut().find(|(own, _)| *own == id);
        &mut lock.expect("the keys are still locked").1
    }

    /// Returns the workers to wake when a key lock in `stripes` begins or ends.
    fn waiters_of(&self, stripes: &NumberSet) -> WaitList {
        let mut list = WaitList::default();
        let concerned = self.waiters.iter().filter(|(_, awaited)| awaited.meets(stripes));
        concerned.for_each(|(waiter, _)| list.add(waiter));
        list
    }

    /// Whether a lock other than `own` has one of the keys, which are in `stripes`.
    fn has_any(
        &self,
        stripes: &NumberSet,
        mut hashes: impl Iterator<Item = u64>,
        own: Option<KeyLockId>,
    ) -> bool {
        let others = || {
            let others = self.locks.iter().filter(|(id, _)| Some(*id) != own);
            others.map(|(_, keys)| keys).filter(|keys| keys.stripes.meets(stripes))
        };
        others().next().is_some()
            && hashes.any(|hash| others().any(|keys| keys.hashes.contains(&hash)))
    }
}

impl KeyLocks {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&self, mut table: MutexGuard<'a, Table>) -> MutexGuard<'a, Table> {
        table.waiting += 1;
        let mut table = self.visit_ended.wait(table).unwrap_or_else(PoisonError::into_inner);
        table.waiting -= 1;
        table
    }

    pub(super) fn set_waiter(&self, waiter: &Arc<Waiter>, stripes: NumberSet) {
        let mut table = self.table();
        table.waiters.retain(|(other, _)| !Arc::ptr_eq(other, waiter));
        if !stripes.is_empty() {
            table.waiters.push((Arc::clone(waiter), stripes));
        }
    }

    fn notify(&self, table: &Table) {
        if table.waiting > 0 {
            self.visit_ended.notify_all();
        }
    }
}

impl LockSet {
    /// Whether this worker is in a stripe of which some keys may be locked.
    #[inline]
    pub fn is_visiting(&self) -> bool {
        self.is_visiting.get()
    }

    /// Whether this worker holds all stripes, with all their keys.
    #[inline]
    pub fn holds_node(&self) -> bool {
        self.held() == NumberSet::FULL && !self.is_visiting()
    }

    /// Returns the stripes that have key locks.
    pub fn shared(&self) -> NumberSet {
        self.key_locks.table().shared
    }

    /// Whether one of the keys with these `hashes`, which are in `stripes`, is locked.
    pub fn is_any_locked(&self, stripes: &NumberSet, hashes: impl Iterator<Item = u64>) -> bool {
        self.key_locks.table().has_any(stripes, hashes, None)
    }

    /// Adds `stripes` to the current guard for the keys with these `hashes`, and visits the shared
    /// ones. It ignores the lock `own` and all reservations. After a failure, the guard may have
    /// some of the stripes.
    pub fn try_lock_keys(
        &self,
        stripes: &NumberSet,
        hashes: impl Iterator<Item = u64>,
        own: Option<KeyLockId>,
    ) -> Result<(), Refusal> {
        if !self.is_visiting() && !self.is_any_parked(stripes) {
            return if self.try_lock_all(stripes) { Ok(()) } else { Err(Refusal::Busy) };
        }
        let mut table = self.key_locks.table();
        let wanted = loop {
            let wanted = stripes.within(&table.shared).without(&self.visiting.get());
            let is_busy = wanted.meets(&table.visited);
            match self.is_visiting() {
                true if is_busy => return Err(Refusal::Busy),
                false if is_busy || table.waiting_holders > 0 => table = self.key_locks.wait(table),
                _ => break wanted,
            }
        };
        if table.has_any(stripes, hashes, own) {
            return Err(Refusal::Locked);
        }
        self.begin_visit(&mut table, wanted);
        drop(table);
        match stripes.iter().find(|stripe| !self.try_lock(*stripe)) {
            None => Ok(()),
            // A stripe that has become shared meanwhile may stay parked for long.
            Some(stripe) if self.shared().contains(stripe) => Err(Refusal::Busy),
            Some(stripe) if self.is_parked(stripe) && self.wait_for_stripe(stripe) => {
                Err(Refusal::Parked)
            }
            Some(_) => Err(Refusal::Busy),
        }
    }

    /// Visits the stripes of the lock `id`, as part of the current guard.
    pub fn visit(&self, id: KeyLockId) {
        assert!(!self.is_visiting(), "a visitor waits for no other");
        let mut table = self.key_locks.table();
        let stripes = table.keys_of(id).stripes;
        table.waiting_holders += 1;
        while stripes.meets(&table.visited) {
            table = self.key_locks.wait(table);
        }
        table.waiting_holders -= 1;
        self.begin_visit(&mut table, stripes);
    }

    fn begin_visit(&self, table: &mut Table, stripes: NumberSet) {
        debug_assert!(self.guards.get() > 0, "stripes are visited outside a guard");
        table.visited = table.visited.union(stripes);
        self.set_visiting(self.visiting.get().union(stripes));
        self.set_held(self.held().union(stripes));
    }

    fn set_visiting(&self, stripes: NumberSet) {
        self.visiting.set(stripes);
        self.is_visiting.set(!stripes.is_empty());
    }

    /// Locks `keys`, whose stripes this worker holds. It visits them from now on.
    pub fn lock_keys(&self, keys: KeySet) -> KeyLockId {
        let id = KeyLockId(self.reservations.next_priority());
        let mut table = self.key_locks.table();
        self.share(&mut table, keys.stripes);
        let waiters = table.waiters_of(&keys.stripes);
        table.locks.push((id, keys));
        drop(table);
        waiters.wake_all();
        id
    }

    /// Adds `keys` to the lock `id`, like [`LockSet::lock_keys`]. Returns how many it has now.
    pub fn lock_more_keys(&self, id: KeyLockId, keys: &[Fingerprint]) -> usize {
        let mut table = self.key_locks.table();
        self.share(&mut table, keys.iter().map(|key| key.slot.stripe()).collect());
        let locked = table.keys_of(id);
        locked.extend(keys.iter().copied());
        locked.hashes.len()
    }

    fn share(&self, table: &mut Table, stripes: NumberSet) {
        assert!(self.has_all(&stripes), "only a holder locks keys");
        let added = stripes.without(&self.visiting.get());
        if let Some(locks) = &self.locks {
            added.iter().for_each(|stripe| locks.stripes[stripe].park());
        }
        table.shared = table.shared.union(added);
        self.begin_visit(table, added);
    }

    /// Returns the stripes of the lock `id`.
    pub fn stripes_of(&self, id: KeyLockId) -> NumberSet {
        self.key_locks.table().keys_of(id).stripes
    }

    /// Removes the lock `id`, whose stripes this worker is visiting. The waiting workers are woken only
    /// at the end of the visit. While the stripes are still parked, their units could pass a request
    /// that waits for those stripes, and starve it.
    pub fn unlock_keys(&self, id: KeyLockId) {
        let mut table = self.key_locks.table();
        let stripes = table.keys_of(id).stripes;
        table.locks.retain(|(own, _)| *own != id);
        table.unlocked = table.unlocked.union(stripes);
    }

    /// Exchanges the lock `id`, whose stripes this worker is visiting, for all stripes. Returns
    /// whether it could. The caller must then park them.
    pub fn try_widen(&self, id: KeyLockId) -> bool {
        let has_others = self.key_locks.table().locks.iter().any(|(own, _)| *own != id);
        if has_others || !self.try_lock_all(&NumberSet::FULL) {
            return false;
        }
        let mut table = self.key_locks.table();
        table.locks.clear();
        table.shared = NumberSet::default();
        table.visited = NumberSet::default();
        self.key_locks.notify(&table);
        self.set_visiting(NumberSet::default());
        true
    }

    /// Has the end of an obstacle to [`LockSet::try_widen`] wake this worker. Returns `false` if it
    /// has found none.
    pub fn wait_for_all_stripes(&self) -> bool {
        self.wait_for_key_locks(NumberSet::FULL);
        if self.key_locks.table().locks.len() > 1 {
            return true;
        }
        let locked = self.find_locked(&NumberSet::FULL.without(&self.shared()));
        locked.is_some_and(|stripe| self.wait_for_stripe(stripe))
    }

    #[cold]
    pub(super) fn end_visit(&self) {
        let stripes = self.visiting.get();
        self.set_visiting(NumberSet::default());
        self.set_held(self.held().without(&stripes));
        let mut table = self.key_locks.table();
        let unused =
            table.locks.iter().fold(stripes, |rest, (_, keys)| rest.without(&keys.stripes));
        table.shared = table.shared.without(&unused);
        table.visited = table.visited.without(&stripes);
        self.free(&unused);
        self.key_locks.notify(&table);
        let waiters = table.waiters_of(&table.unlocked.within(&stripes));
        table.unlocked = table.unlocked.without(&stripes);
        drop(table);
        waiters.wake_all();
    }

    /// Whether a unit with `priority` may start in `stripes`, although it may turn out to be long.
    ///
    /// It may pass an earlier request only while that is waiting for a task anyway, and no unit that
    /// has passed it before is still running. So short units do not wait for unrelated long ones, and
    /// a stream of long ones delays a request by only one of them.
    #[inline]
    pub fn admits_unit(&self, stripes: &NumberSet, priority: Priority) -> bool {
        self.reservations.is_empty() || self.ticket_in_the_way(stripes, priority).is_none()
    }

    /// Returns the last of the requests that such a unit may not pass.
    #[cold]
    pub(crate) fn ticket_in_the_way(
        &self,
        stripes: &NumberSet,
        priority: Priority,
    ) -> Option<Priority> {
        let may_pass = |ticket: Priority, awaited: &NumberSet| {
            let is_held_up = awaited.meets(&self.visiting.get()) || self.is_any_parked(awaited);
            let has_passed =
                |(id, keys): &(KeyLockId, KeySet)| id.0 > ticket && keys.stripes.meets(awaited);
            is_held_up && !self.key_locks.table().locks.iter().any(has_passed)
        };
        let ahead = self.reservations.waiting_ahead_of(stripes, priority);
        let last = ahead.into_iter().rfind(|(ticket, awaited)| !may_pass(*ticket, awaited));
        last.map(|(ticket, _)| ticket)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;
    use crate::reservations::TicketKind;
    use crate::{Hasher, StripeLocks};

    /// Returns a key in the stripe of `{a}`.
    fn key(name: &str) -> Fingerprint {
        Hasher::new([1, 2, 3, 4]).key(format!("{{a}}{name}").as_bytes()).fingerprint()
    }

    fn stripe() -> NumberSet {
        NumberSet::of(key("").slot.stripe())
    }

    fn guarded<T>(locks: &LockSet, work: impl FnOnce() -> T) -> T {
        locks.open_guard();
        let result = work();
        locks.unlock();
        locks.close_guard();
        result
    }

    fn try_key(locks: &LockSet, name: &str) -> Result<(), Refusal> {
        locks.try_lock_keys(&stripe(), [key(name).hash].into_iter(), None)
    }

    fn lock_key(locks: &LockSet, name: &str) -> KeyLockId {
        guarded(locks, || {
            assert_eq!(try_key(locks, name), Ok(()));
            let mut keys = KeySet::default();
            keys.extend([key(name)]);
            locks.lock_keys(keys)
        })
    }

    fn unlock_key(locks: &LockSet, id: KeyLockId) {
        guarded(locks, || {
            locks.visit(id);
            locks.unlock_keys(id);
        });
    }

    fn lock_sets() -> [LockSet; 2] {
        [LockSet::of_all(), LockSet::new(Arc::default())]
    }

    #[test]
    fn a_stripe_is_shared_until_its_last_key_is_unlocked() {
        for locks in lock_sets() {
            let is_free = || guarded(&locks, || locks.try_lock_all(&stripe()));
            let first = lock_key(&locks, "first");
            let second = lock_key(&locks, "second");
            assert_eq!(guarded(&locks, || try_key(&locks, "first")), Err(Refusal::Locked));
            unlock_key(&locks, first);
            assert_eq!(guarded(&locks, || try_key(&locks, "first")), Ok(()));
            assert!(!is_free());
            unlock_key(&locks, second);
            assert!(is_free());
        }
    }

    #[test]
    fn a_visitor_checks_each_further_key() {
        for locks in lock_sets() {
            lock_key(&locks, "locked");
            guarded(&locks, || {
                assert_eq!(try_key(&locks, "free"), Ok(()));
                assert_eq!(try_key(&locks, "locked"), Err(Refusal::Locked));
                assert!(!locks.has_everything() && !locks.holds_node());
            });
        }
    }

    #[test]
    fn only_the_last_key_lock_widens() {
        for locks in lock_sets() {
            let first = lock_key(&locks, "first");
            let second = lock_key(&locks, "second");
            let widen = || {
                locks.visit(first);
                locks.try_widen(first) && locks.holds_node()
            };
            assert!(!guarded(&locks, widen));
            unlock_key(&locks, second);
            assert!(guarded(&locks, widen));
        }
    }

    #[test]
    fn one_unit_at_a_time_passes_a_request_that_waits_for_an_older_one() {
        for locks in lock_sets() {
            let admits = || locks.admits_unit(&stripe(), Priority::LAST);
            let older = lock_key(&locks, "older");
            let mut ticket = locks.reservations().ticket(TicketKind::Request);
            ticket.update(NumberSet::FULL, NumberSet::default());
            assert!(admits());
            let passing = lock_key(&locks, "passing");
            assert!(!admits());
            unlock_key(&locks, passing);
            assert!(admits());
            unlock_key(&locks, older);
            assert!(!admits() && locks.admits_unit(&stripe(), ticket.priority()));
            drop(ticket);
            assert!(admits());
        }
    }

    /// The counter is changed in two steps, so it loses updates unless visits exclude each other.
    #[test]
    fn workers_take_turns_in_a_shared_stripe() {
        const ROUNDS: u64 = 2000;
        let node = Arc::new(StripeLocks::default());
        let counter = AtomicU64::new(0);
        let increment = || {
            let before = counter.load(Relaxed);
            std::thread::yield_now();
            counter.store(before + 1, Relaxed);
        };
        let holder = LockSet::new(Arc::clone(&node));
        let id = lock_key(&holder, "locked");
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let guest = LockSet::new(Arc::clone(&node));
                    for _ in 0..ROUNDS {
                        guarded(&guest, || try_key(&guest, "free").map(|()| increment())).unwrap();
                    }
                });
            }
            for _ in 0..ROUNDS {
                guarded(&holder, || {
                    holder.visit(id);
                    increment();
                });
            }
        });
        assert_eq!(counter.load(Relaxed), 4 * ROUNDS);
    }
}
