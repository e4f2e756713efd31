//! Key locks, with which a suspended unit keeps only its own keys from other clients.
//!
//! A *unit* is a command, transaction or script that runs atomically. If a long one kept its whole
//! stripes, commands on unrelated keys in those stripes would have to wait for it.
//!
//! A stripe that has key locks is *key-locked*. It stays parked, so code that knows only stripes,
//! such as a snapshot or expiry, waits as for any task. Code that names its keys may take the
//! stripe's **latch**, which gives one worker short exclusive access. Both the holders of the key
//! locks and units on other keys do so. A latch is part of the worker's guard, and is released with
//! it. If the stripe has no key lock left by then, it is unlocked too.
//!
//! Two workers would deadlock if each held a latch and waited for the other's. So a worker waits
//! for a latch only while it holds none.
//!
//! Ordinary locking touches nothing here until a stripe turns out to be parked.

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
    /// Returns the stripes that a lock of these keys keeps parked.
    pub fn stripes(&self) -> NumberSet {
        self.stripes
    }

    /// Adds one of `stripes` if the set is empty. A unit without keys would otherwise hold no
    /// stripe, and a request for all stripes would not wait for it.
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
    /// Another worker is running a command in one of the stripes. No wake-up follows when it ends,
    /// so the caller must retry by itself.
    Busy,
    /// A task has parked one of the stripes. Its release will wake this worker.
    Parked,
    /// One of the keys is locked.
    Locked,
}

/// A node's key locks.
#[derive(Default)]
pub(super) struct KeyLocks {
    table: Mutex<KeyLockTable>,
    latch_released: Condvar,
}

#[derive(Default)]
struct KeyLockTable {
    locks: Vec<KeyLock>,
    /// The stripes that have key locks.
    key_locked: NumberSet,
    /// The key-locked stripes whose latch some worker holds.
    latched: NumberSet,
    /// The latched stripes in which a key lock has ended. Their waiters are woken when the latch is
    /// released.
    unlocked: NumberSet,
    /// The number of workers that wait for a latch.
    waiting: usize,
    /// How many of them hold key locks. They go first, because they may need many stripes at once.
    waiting_holders: usize,
    /// The workers whose requests depend on key locks, each with the stripes in which those locks
    /// matter to it.
    waiters: Vec<(Arc<Waiter>, NumberSet)>,
}

struct KeyLock {
    id: KeyLockId,
    keys: KeySet,
}

impl KeyLockTable {
    fn keys_of(&mut self, id: KeyLockId) -> &mut KeySet {
        let lock = self.locks.iter_mut().find(|lock| lock.id == id);
        &mut lock.expect("the keys are still locked").keys
    }

    /// Returns the workers to wake when a key lock in `stripes` begins or ends.
    fn waiters_of(&self, stripes: &NumberSet) -> WaitList {
        let mut list = WaitList::default();
        let concerned = self.waiters.iter().filter(|(_, awaited)| awaited.meets(stripes));
        concerned.for_each(|(waiter, _)| list.add(waiter));
        list
    }

    /// Whether one of the keys, which are in `stripes`, is locked.
    fn has_any(&self, stripes: &NumberSet, mut hashes: impl Iterator<Item = u64>) -> bool {
        let others =
            || self.locks.iter().map(|lock| &lock.keys).filter(|keys| keys.stripes.meets(stripes));
        others().next().is_some()
            && hashes.any(|hash| others().any(|keys| keys.hashes.contains(&hash)))
    }
}

impl KeyLocks {
    fn table(&self) -> MutexGuard<'_, KeyLockTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&self, mut table: MutexGuard<'a, KeyLockTable>) -> MutexGuard<'a, KeyLockTable> {
        table.waiting += 1;
        let mut table = self.latch_released.wait(table).unwrap_or_else(PoisonError::into_inner);
        table.waiting -= 1;
        table
    }

    /// Sets the stripes whose key locks wake `waiter` when they begin or end.
    pub(super) fn set_waiter(&self, waiter: &Arc<Waiter>, stripes: NumberSet) {
        let mut table = self.table();
        table.waiters.retain(|(other, _)| !Arc::ptr_eq(other, waiter));
        if !stripes.is_empty() {
            table.waiters.push((Arc::clone(waiter), stripes));
        }
    }

    fn notify(&self, table: &KeyLockTable) {
        if table.waiting > 0 {
            self.latch_released.notify_all();
        }
    }
}

impl LockSet {
    /// Whether this worker holds a latch. If so, some keys of its stripes may be locked by others.
    #[inline]
    pub fn holds_latch(&self) -> bool {
        self.holds_latch.get()
    }

    /// Whether this worker holds all stripes, with all their keys.
    #[inline]
    pub fn holds_node(&self) -> bool {
        self.held() == NumberSet::FULL && !self.holds_latch()
    }

    /// Returns the stripes that have key locks.
    pub fn shared(&self) -> NumberSet {
        self.key_locks.table().key_locked
    }

    /// Returns the number of units that have locked keys.
    pub fn key_lock_count(&self) -> usize {
        self.key_locks.table().locks.len()
    }

    /// Whether one of the keys with these `hashes`, which are in `stripes`, is locked.
    pub fn is_any_locked(&self, stripes: &NumberSet, hashes: impl Iterator<Item = u64>) -> bool {
        self.key_locks.table().has_any(stripes, hashes)
    }

    /// Adds `stripes` to the current guard for the keys with these `hashes`, and latches the
    /// key-locked ones. It ignores all reservations. After a failure, the guard
    /// may have some of the stripes.
    pub fn try_lock_keys(
        &self,
        stripes: &NumberSet,
        hashes: impl Iterator<Item = u64>,
    ) -> Result<(), Refusal> {
        if !self.holds_latch() && !self.is_any_parked(stripes) {
            return if self.try_lock_all(stripes) { Ok(()) } else { Err(Refusal::Busy) };
        }
        let mut table = self.key_locks.table();
        let wanted = loop {
            let wanted = stripes.within(&table.key_locked).without(&self.latched.get());
            let is_busy = wanted.meets(&table.latched);
            match self.holds_latch() {
                true if is_busy => return Err(Refusal::Busy),
                false if is_busy || table.waiting_holders > 0 => table = self.key_locks.wait(table),
                _ => break wanted,
            }
        };
        if table.has_any(stripes, hashes) {
            return Err(Refusal::Locked);
        }
        self.acquire_latch(&mut table, wanted);
        drop(table);
        match stripes.iter().find(|stripe| !self.try_lock(*stripe)) {
            None => Ok(()),
            // A stripe that has become key-locked meanwhile may stay parked for long.
            Some(stripe) if self.shared().contains(stripe) => Err(Refusal::Busy),
            Some(stripe) if self.is_parked(stripe) && self.wait_for_stripe(stripe) => {
                Err(Refusal::Parked)
            }
            Some(_) => Err(Refusal::Busy),
        }
    }

    /// Latches the stripes of the lock `id`, as part of the current guard. Blocks the thread while
    /// another worker has latched one of them.
    pub fn latch(&self, id: KeyLockId) {
        assert!(!self.holds_latch(), "the holder of a latch must not wait for another");
        let mut table = self.key_locks.table();
        let stripes = table.keys_of(id).stripes;
        table.waiting_holders += 1;
        while stripes.meets(&table.latched) {
            table = self.key_locks.wait(table);
        }
        table.waiting_holders -= 1;
        self.acquire_latch(&mut table, stripes);
    }

    fn acquire_latch(&self, table: &mut KeyLockTable, stripes: NumberSet) {
        debug_assert!(self.guards.get() > 0, "stripes are latched outside a guard");
        table.latched = table.latched.union(stripes);
        self.set_latched(self.latched.get().union(stripes));
        self.set_held(self.held().union(stripes));
    }

    fn set_latched(&self, stripes: NumberSet) {
        self.latched.set(stripes);
        self.holds_latch.set(!stripes.is_empty());
    }

    /// Locks `keys`, whose stripes this worker holds. From now on, the stripes are parked and this
    /// worker holds their latches.
    pub fn lock_keys(&self, keys: KeySet) -> KeyLockId {
        let id = KeyLockId(self.reservations.next_priority());
        let mut table = self.key_locks.table();
        self.park_and_latch(&mut table, keys.stripes);
        let waiters = table.waiters_of(&keys.stripes);
        table.locks.push(KeyLock { id, keys });
        drop(table);
        waiters.wake_all();
        id
    }

    fn park_and_latch(&self, table: &mut KeyLockTable, stripes: NumberSet) {
        assert!(self.has_all(&stripes), "only a holder locks keys");
        let added = stripes.without(&self.latched.get());
        if let Some(locks) = &self.locks {
            added.iter().for_each(|stripe| locks.stripes[stripe].park());
        }
        table.key_locked = table.key_locked.union(added);
        self.acquire_latch(table, added);
    }

    /// Returns the stripes of the lock `id`.
    pub fn stripes_of(&self, id: KeyLockId) -> NumberSet {
        self.key_locks.table().keys_of(id).stripes
    }

    /// Removes the lock `id`, whose stripes this worker has latched.
    ///
    /// If the waiting workers were woken now, while the stripes are still parked, their units could
    /// pass a request that waits for those stripes, and starve it. So they are woken only when the
    /// latch is released.
    pub fn unlock_keys(&self, id: KeyLockId) {
        let mut table = self.key_locks.table();
        let stripes = table.keys_of(id).stripes;
        table.locks.retain(|lock| lock.id != id);
        table.unlocked = table.unlocked.union(stripes);
    }

    /// Exchanges the lock `id`, whose stripes this worker has latched, for all stripes. Returns
    /// whether it could. The caller must then park them.
    pub fn try_widen(&self, id: KeyLockId) -> bool {
        let has_others = self.key_locks.table().locks.iter().any(|lock| lock.id != id);
        if has_others || !self.try_lock_all(&NumberSet::FULL) {
            return false;
        }
        let mut table = self.key_locks.table();
        table.locks.clear();
        table.key_locked = NumberSet::default();
        table.latched = NumberSet::default();
        self.key_locks.notify(&table);
        self.set_latched(NumberSet::default());
        true
    }

    /// Registers this worker to be woken when a lock that makes [`LockSet::try_widen`] fail is
    /// released. Returns `false` if it finds no such lock.
    pub fn wait_for_all_stripes(&self) -> bool {
        self.wait_for_key_locks(NumberSet::FULL);
        if self.key_locks.table().locks.len() > 1 {
            return true;
        }
        let locked = self.find_locked(&NumberSet::FULL.without(&self.shared()));
        locked.is_some_and(|stripe| self.wait_for_stripe(stripe))
    }

    /// Releases this worker's latches, and unlocks those of their stripes that have no key lock
    /// left.
    #[cold]
    pub(super) fn release_latch(&self) {
        let stripes = self.latched.get();
        self.set_latched(NumberSet::default());
        self.set_held(self.held().without(&stripes));
        let mut table = self.key_locks.table();
        let unused =
            table.locks.iter().fold(stripes, |rest, lock| rest.without(&lock.keys.stripes));
        table.key_locked = table.key_locked.without(&unused);
        table.latched = table.latched.without(&stripes);
        self.free(&unused);
        self.key_locks.notify(&table);
        let waiters = table.waiters_of(&table.unlocked.within(&stripes));
        table.unlocked = table.unlocked.without(&stripes);
        drop(table);
        waiters.wake_all();
    }

    /// Whether a unit with `priority` may start in `stripes`, although it may turn out to be long.
    ///
    /// If units never passed an earlier request, short ones would wait for unrelated long ones. If
    /// they always did, a stream of long ones would starve the request. So a unit may pass a
    /// request only while that is waiting for a task anyway, and no unit that has passed it before
    /// is still running. A request is then delayed by only one long unit.
    #[inline]
    pub fn admits_unit(&self, stripes: &NumberSet, priority: Priority) -> bool {
        self.reservations.is_empty() || self.ticket_in_the_way(stripes, priority).is_none()
    }

    /// Returns the ticket of the last request that a unit with `priority` may not pass in
    /// `stripes`. See [`LockSet::admits_unit`].
    #[cold]
    pub(crate) fn ticket_in_the_way(
        &self,
        stripes: &NumberSet,
        priority: Priority,
    ) -> Option<Priority> {
        let may_pass = |ticket: Priority, awaited: &NumberSet| {
            let is_held_up = awaited.meets(&self.latched.get()) || self.is_any_parked(awaited);
            let has_passed =
                |lock: &KeyLock| lock.id.0 > ticket && lock.keys.stripes.meets(awaited);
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
        locks.try_lock_keys(&stripe(), [key(name).hash].into_iter())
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
            locks.latch(id);
            locks.unlock_keys(id);
        });
    }

    fn lock_sets() -> [LockSet; 2] {
        [LockSet::of_all(), LockSet::new(Arc::default())]
    }

    #[test]
    fn a_stripe_is_parked_until_its_last_key_is_unlocked() {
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
    fn the_holder_of_a_latch_checks_each_further_key() {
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
                locks.latch(first);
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

    /// The counter is changed in two steps, so it loses updates unless latches exclude each other.
    #[test]
    fn one_worker_at_a_time_latches_a_key_locked_stripe() {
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
                    let other = LockSet::new(Arc::clone(&node));
                    for _ in 0..ROUNDS {
                        guarded(&other, || try_key(&other, "free").map(|()| increment())).unwrap();
                    }
                });
            }
            for _ in 0..ROUNDS {
                guarded(&holder, || {
                    holder.latch(id);
                    increment();
                });
            }
        });
        assert_eq!(counter.load(Relaxed), 4 * ROUNDS);
    }
}
