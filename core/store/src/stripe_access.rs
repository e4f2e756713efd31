//! One worker's access to the stripes of a database, which requires holding their locks.
//!
//! Without the lock, a worker can only read a stripe's counters and the addresses of its tables,
//! which it uses for point reads and to prefetch ([`StripeAccess::published_buckets`]).
//!
//! Memory is allocated on first use: 6 KB for a database's [`StripeDirectory`], and 128 bytes for
//! each stripe that has had a key. Other workers read both without a lock, so neither is freed.

use std::cell::UnsafeCell;
use std::ops::{Deref, Range};
use std::ptr;
use std::rc::Rc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, LazyLock, OnceLock};

use once_cell::race::OnceBox;
use ringfort_resp::slot::{STRIPE_SLOTS, STRIPES, Slot};

use super::buckets::BucketAddress;
use super::counters::{StripeCounters, add_dataset_bytes};
use super::epoch::{self, EpochGuard};
use super::locks::LockSet;
use super::stripe_data::StripeData;
use super::stripe_tables::StripeTables;
use super::table::SlotTable;
use super::table_address::TableAddress;
use crate::Key;
use crate::number_set::NumberSet;
use ringfort_heap::prefetch::prefetch;

/// The storage of one database, which the workers of a node share. It is allocated when the
/// database gets its first key.
#[derive(Default)]
pub struct SharedDatabase(OnceLock<Arc<StripeDirectory>>);

/// The array of a database's stripes (groups of hash slots), which all workers share. It is
/// allocated when the database gets its first key.
struct StripeDirectory {
    stripes: [OnceBox<StripeCell>; STRIPES],
    /// A bitmap of the database's stripes that are allocated, because they have had a key.
    used: [AtomicU64; STRIPES / 64],
    /// The addresses of each stripe's hash tables, published for reads without a lock: 0 if
    /// the stripe is empty, the address of its tables if it has one per slot, or else the flag
    /// [`COMPACT`] and the [`TableAddress`] of its single table.
    tables: [AtomicU64; STRIPES],
    /// The [`TableAddress`] of each slot. It is 0 unless the slot's stripe has a table per slot.
    buckets: [OnceBox<[AtomicU64; STRIPE_SLOTS]>; STRIPES],
    /// The memory of the directory and of the parts allocated for it, which counts as part of the
    /// dataset.
    bytes: AtomicUsize,
}

/// The flag in a stripe's published address (`StripeDirectory::tables`) that marks the stripe as
/// compact: it has one hash table for all its slots. No user-space address has this bit set.
const COMPACT: u64 = 1 << 63;

const NO_BUCKETS: (BucketAddress, u32) = (BucketAddress::NO_BUCKETS, 0);

/// An empty array of stripes that stands in for a database that never had a key, so that lookups
/// need no branch for that case.
static NO_STRIPES: LazyLock<Arc<StripeDirectory>> = LazyLock::new(StripeDirectory::new);

impl StripeDirectory {
    fn new() -> Arc<StripeDirectory> {
        Arc::new(StripeDirectory {
            stripes: [const { OnceBox::new() }; STRIPES],
            used: [const { AtomicU64::new(0) }; STRIPES / 64],
            tables: [const { AtomicU64::new(0) }; STRIPES],
            buckets: [const { OnceBox::new() }; STRIPES],
            bytes: AtomicUsize::new(0),
        })
    }

    /// Counts the memory of a part that has just been allocated.
    fn charge<P: Deref<Target: Sized>>(&self, part: P) -> P {
        self.bytes.fetch_add(size_of::<P::Target>(), Relaxed);
        add_dataset_bytes(size_of::<P::Target>() as isize);
        part
    }

    /// Returns the buckets that would hold a key, and the key's position in them.
    ///
    /// # Safety
    /// The caller holds an epoch guard, and has seen since taking it that the key's stripe was not
    /// being changed.
    #[inline(always)]
    unsafe fn buckets_of(&self, key: &Key<'_>) -> (BucketAddress, u32) {
        let stripe = key.slot.stripe();
        let (word, position) = match self.tables[stripe].load(Acquire) {
            word if word & COMPACT != 0 => {
                (word & !COMPACT, crate::position::compact_position_of(key))
            }
            _ => {
                let slots = self.buckets[stripe].get();
                (
                    slots.map_or(0, |slots| slots[key.slot.place_in_stripe()].load(Acquire)),
                    key.position(),
                )
            }
        };
        // SAFETY: addresses are current whenever the stripe is not being changed, so this one was
        // current after the caller took its guard.
        unsafe { TableAddress(word).buckets(position) }
    }
}

impl Drop for StripeDirectory {
    fn drop(&mut self) {
        add_dataset_bytes(-(self.bytes.load(Relaxed) as isize));
    }
}

struct StripeCell {
    counters: StripeCounters,
    data: UnsafeCell<StripeData>,
}

// SAFETY: only the thread that holds a stripe's lock accesses its data ([`StripeAccess::get`]).
// Locks are taken with Acquire and released with Release, so each holder sees the previous holder's
// writes.
unsafe impl Sync for StripeCell {}

/// The stripes that a worker owns: every `step`-th one, starting at `first`.
#[derive(Clone, Copy, Debug)]
pub struct OwnedStripes {
    first: usize,
    step: usize,
}

impl OwnedStripes {
    /// The stripes of a node's only worker.
    pub const ALL: OwnedStripes = OwnedStripes { first: 0, step: 1 };

    /// Returns the stripes owned by worker number `worker` out of `workers`.
    pub fn of_worker(worker: usize, workers: usize) -> OwnedStripes {
        OwnedStripes { first: worker, step: workers }
    }

    /// Whether the worker owns `stripe`.
    #[inline]
    pub fn has(self, stripe: usize) -> bool {
        self.step == 1 || stripe % self.step == self.first
    }

    pub fn count(self) -> usize {
        (STRIPES - self.first).div_ceil(self.step)
    }

    /// Returns the number of the `index`-th stripe that this worker owns, wrapping around at the
    /// end.
    pub fn at(self, index: usize) -> usize {
        self.first + index % self.count() * self.step
    }

    pub fn iter(self) -> impl Iterator<Item = usize> + Clone {
        (self.first..STRIPES).step_by(self.step)
    }
}

/// One worker's handle to the stripes (groups of hash slots) of a database. It gives access to a
/// stripe's keys only while the worker holds that stripe's lock.
pub(super) struct StripeAccess {
    all: Arc<SharedDatabase>,
    /// This worker's cached pointer to the shared database's array of stripes, or the empty
    /// [`NO_STRIPES`] until the next write or [`StripeAccess::refresh`].
    directory: Arc<StripeDirectory>,
    lock_set: Rc<LockSet>,
    pub(super) own: OwnedStripes,
    /// Whether other workers access this database too.
    pub(super) is_shared: bool,
    /// The phase bit, with which snapshots mark entries as serialized, for newly allocated stripes.
    /// It is the same on all workers, because they change it while one task has locked all stripes.
    pub(super) phase: bool,
}

impl StripeAccess {
    /// Creates the stripes of a database that is not shared with other workers.
    pub(super) fn alone(lock_set: Rc<LockSet>) -> StripeAccess {
        let all = Arc::default();
        let directory = Arc::clone(&NO_STRIPES);
        let own = OwnedStripes::ALL;
        StripeAccess { all, directory, lock_set, own, is_shared: false, phase: false }
    }

    /// Creates a worker's handle to the stripes of the shared database `all`. `own` is the stripes
    /// that the worker owns. At most one handle may exist for each pair of `all` and `lock_set`.
    pub(super) fn new(
        all: Arc<SharedDatabase>,
        lock_set: Rc<LockSet>,
        own: OwnedStripes,
    ) -> StripeAccess {
        epoch::enable();
        let directory = Arc::clone(&NO_STRIPES);
        StripeAccess { all, directory, lock_set, own, is_shared: true, phase: false }
    }

    #[inline]
    pub(super) fn lock_set(&self) -> &LockSet {
        &self.lock_set
    }

    /// Picks up the database's array of stripes if another worker has allocated it. Until then
    /// reads are correct, but slower and not prefetched.
    pub(super) fn refresh(&mut self) {
        if let Some(directory) = self.all.0.get()
            && !Arc::ptr_eq(directory, &self.directory)
        {
            self.directory = Arc::clone(directory);
        }
    }

    #[inline]
    fn cell(&self, stripe: usize) -> Option<&StripeCell> {
        self.directory.stripes[stripe].get().or_else(|| self.stripe_before_refresh(stripe))
    }

    #[cold]
    fn stripe_before_refresh(&self, stripe: usize) -> Option<&StripeCell> {
        self.all.0.get()?.stripes[stripe].get()
    }

    /// Returns the data of a stripe that the worker has locked, or `None` if the stripe never had a
    /// key.
    #[inline]
    pub(super) fn get(&self, stripe: usize) -> Option<&StripeData> {
        assert!(self.lock_set.has(stripe), "stripe {stripe} is accessed without its lock");
        // SAFETY: `lock_set` has the stripe's lock and never leaves its thread, so no other thread
        // accesses the stripe. Locks are released only while the `Keyspace` and all its databases
        // are borrowed mutably, so no reference returned here is alive then. On this thread `self`
        // is the only path to the stripe, and mutable access borrows `self` mutably.
        Some(unsafe { &*self.cell(stripe)?.data.get() })
    }

    /// Checks that the worker has locked the stripe, and keeps point reads out until it unlocks.
    #[inline]
    fn begin_change(&self, stripe: usize) {
        assert!(self.lock_set.has(stripe), "stripe {stripe} is accessed without its lock");
        if let Some(lock) = self.lock_set.lock_of(stripe) {
            lock.begin_change();
        }
    }

    /// Like [`Self::get_mut`], but lets point reads continue. For a snapshot's scan, which changes
    /// only its own state and the entries' phase bits.
    pub(super) fn get_for_snapshot(&mut self, stripe: usize) -> Option<&mut StripeData> {
        assert!(self.lock_set.has(stripe), "stripe {stripe} is accessed without its lock");
        // SAFETY: as in `get`. Point reads reach the tables' memory, but not `StripeData` itself.
        Some(unsafe { &mut *self.cell(stripe)?.data.get() })
    }

    /// Like [`Self::get`], for modification. Keeps point reads out until the stripe is unlocked.
    #[inline]
    pub(super) fn get_mut(&mut self, stripe: usize) -> Option<(&mut StripeData, &StripeCounters)> {
        self.begin_change(stripe);
        let cell = self.cell(stripe)?;
        // SAFETY: as in `get`.
        Some((unsafe { &mut *cell.data.get() }, &cell.counters))
    }

    /// Like [`Self::get_mut`], but allocates a stripe that never had a key.
    #[inline]
    pub(super) fn get_or_create(&mut self, stripe: usize) -> (&mut StripeData, &StripeCounters) {
        self.begin_change(stripe);
        // With a reference, the borrow checker would extend the first borrow over both arms, so
        // this is a pointer.
        let cell: *const StripeCell = match self.directory.stripes[stripe].get() {
            Some(cell) => cell,
            None => self.create(stripe),
        };
        // SAFETY: a stripe lives as long as `self.all`. Access to its data is exclusive, as in
        // `get`.
        unsafe { (&mut *(*cell).data.get(), &(*cell).counters) }
    }

    #[cold]
    fn create(&mut self, stripe: usize) -> &StripeCell {
        let directory = self.all.0.get_or_init(|| {
            let directory = StripeDirectory::new();
            directory.charge(Arc::clone(&directory))
        });
        self.directory = Arc::clone(directory);
        let cell = self.directory.stripes[stripe].get_or_init(|| {
            let data = StripeData { phase: self.phase, ..StripeData::default() };
            directory.charge(Box::new(StripeCell {
                counters: StripeCounters::default(),
                data: UnsafeCell::new(data),
            }))
        });
        self.directory.used[stripe / 64].fetch_or(1 << (stripe % 64), Relaxed);
        cell
    }

    pub(super) fn directory_bytes(&self) -> usize {
        self.all.0.get().map_or(0, |directory| directory.bytes.load(Relaxed))
    }

    /// The stripes that have had a key, whichever worker owns them.
    #[inline]
    pub(super) fn used(&self) -> NumberSet {
        let Some(directory) = self.all.0.get() else { return NumberSet::default() };
        NumberSet::from_words(directory.used.each_ref().map(|word| word.load(Relaxed)))
    }

    /// Iterates over the stripes that this worker owns and that have had a key.
    #[inline]
    pub(super) fn own_used(&self) -> impl Iterator<Item = usize> + use<> {
        let own = self.own;
        self.used().iter().filter(move |stripe| own.has(*stripe))
    }

    /// Publishes the current address of a slot's buckets, so that other workers can read them.
    /// Call it whenever the buckets may have moved, before the stripe is unlocked.
    #[inline]
    pub(super) fn publish_slot_buckets(&self, slot: Slot) {
        if self.is_shared {
            let place = slot.place_in_stripe();
            self.publish_buckets(slot.stripe(), place..place + 1);
        }
    }

    /// Publishes the current addresses of the hash buckets of all slots of a stripe, so that other
    /// workers can read them. See [`Self::publish_slot_buckets`].
    pub(super) fn publish_stripe_buckets(&self, stripe: usize) {
        if self.is_shared {
            self.publish_buckets(stripe, 0..STRIPE_SLOTS);
        }
    }

    fn publish_buckets(&self, number: usize, mut places: Range<usize>) {
        let (Some(directory), Some(StripeData { stripe, .. })) =
            (self.all.0.get(), self.get(number))
        else {
            return;
        };
        // Write only on change: addresses rarely change, and all workers have the line cached.
        let publish = |place: &AtomicU64, now: u64| {
            let has_changed = place.load(Relaxed) != now;
            if has_changed {
                place.store(now, Release);
            }
            has_changed
        };
        let tables = match &*stripe.tables {
            [] => 0,
            [table] => COMPACT | table.address().0,
            tables => tables.as_ptr().addr() as u64,
        };
        let has_moved = publish(&directory.tables[number], tables);
        if has_moved {
            places = 0..STRIPE_SLOTS;
        }
        let buckets = &directory.buckets[number];
        if stripe.is_per_slot() {
            let buckets = buckets.get_or_init(|| {
                directory.charge(Box::new([const { AtomicU64::new(0) }; STRIPE_SLOTS]))
            });
            for place in places {
                publish(&buckets[place], stripe.tables[place].address().0);
            }
        } else if has_moved {
            for place in buckets.get().into_iter().flatten() {
                publish(place, 0);
            }
        }
    }

    /// Returns a stripe's hash tables for prefetching on a single-worker node. Returns `None` if
    /// the stripe never had a key or a suspended task keeps it locked.
    #[inline]
    fn unshared_tables(&self, stripe: usize) -> Option<&StripeTables> {
        let cell = self.directory.stripes[stripe].get()?;
        if !self.lock_set.has(stripe) {
            return None;
        }
        // SAFETY: as in `get`.
        Some(unsafe { &(*cell.data.get()).stripe })
    }

    /// Prefetches the header of a slot's hash table into the CPU cache and, with several workers,
    /// its stripe's lock and its published bucket address. Does not need the stripe's lock.
    #[inline(always)]
    pub(super) fn prefetch_table(&self, slot: Slot, will_lock: bool) {
        let stripe = slot.stripe();
        let place = slot.place_in_stripe();
        if !self.is_shared {
            if let Some(table) = self.unshared_tables(stripe).and_then(|stripe| stripe.table(slot))
            {
                prefetch(table);
            }
            return;
        }
        self.lock_set.prefetch(stripe, will_lock);
        let Some(buckets) = self.directory.buckets[stripe].get() else { return };
        prefetch(&buckets[place]);
        if !will_lock {
            return;
        }
        // This is not an address if the stripe has become compact again, which is harmless for a
        // prefetch.
        let tables = self.directory.tables[stripe].load(Relaxed) as usize;
        prefetch(ptr::without_provenance::<SlotTable>(tables).wrapping_add(place));
    }

    /// Returns the address of the hash buckets that would hold a key, and the key's hash position
    /// in them, for prefetching. Does not need the stripe's lock.
    #[inline(always)]
    pub(super) fn bucket_address(
        &self,
        key: &Key<'_>,
        _guard: &EpochGuard,
    ) -> (BucketAddress, u32) {
        let stripe = key.slot.stripe();
        let Some(lock) = self.lock_set.lock_of(stripe) else {
            let found = self.unshared_tables(stripe).and_then(|stripe| stripe.locate(key));
            return found.map_or(NO_BUCKETS, |(table, position)| table.bucket_address(position));
        };
        match lock.begin_read() {
            // SAFETY: the guard is held, and the stripe is not being changed.
            Some(_) => unsafe { self.directory.buckets_of(key) },
            None => self.locked_bucket_address(key),
        }
    }

    /// Like [`Self::bucket_address`], for a stripe that is closed to point reads, as a parked one
    /// is. Finds nothing unless this worker holds the stripe.
    #[cold]
    fn locked_bucket_address(&self, key: &Key<'_>) -> (BucketAddress, u32) {
        let stripe = Some(key.slot.stripe()).filter(|stripe| self.lock_set.has(*stripe));
        let found = stripe.and_then(|stripe| self.get(stripe)?.stripe.locate(key));
        found.map_or(NO_BUCKETS, |(table, position)| table.bucket_address(position))
    }

    /// Returns the buckets of a shared database that would hold a key, and the key's position in
    /// them. The result is right only if the stripe's version has not changed.
    ///
    /// # Safety
    /// The caller holds an epoch guard, and has seen since taking it that the key's stripe was not
    /// being changed.
    #[inline(always)]
    pub(super) unsafe fn published_buckets(&self, key: &Key<'_>) -> (BucketAddress, u32) {
        // SAFETY: guaranteed by the caller.
        self.all.0.get().map_or(NO_BUCKETS, |directory| unsafe { directory.buckets_of(key) })
    }

    /// Returns a stripe's key and byte counters, or `None` if it never had a key. Does not need the
    /// stripe's lock.
    #[inline]
    pub(super) fn counters(&self, stripe: usize) -> Option<&StripeCounters> {
        self.cell(stripe).map(|cell| &cell.counters)
    }

    /// Iterates over the key and byte counters of the stripes that this worker owns and that have
    /// had a key.
    pub(super) fn own_counters(&self) -> impl Iterator<Item = &StripeCounters> {
        self.own_used().filter_map(|stripe| self.counters(stripe))
    }

    /// Iterates over the number of keys in each stripe. Yields nothing if none has had a key.
    #[inline]
    pub(super) fn lens(&self) -> impl Iterator<Item = usize> {
        let stripes = self.all.0.get().map_or(&[][..], |directory| &directory.stripes);
        stripes.iter().map(|cell| cell.get().map_or(0, |cell| cell.counters.len.get()))
    }

    /// Tries to lock a stripe, spinning briefly if another worker holds it. Returns whether it
    /// succeeded.
    #[inline]
    pub(super) fn try_lock(&self, stripe: usize) -> bool {
        self.lock_set.try_lock(stripe)
    }

    /// Returns the tables of a stripe that the worker has locked, or `None` if the stripe is empty.
    pub(super) fn filled(&self, stripe: usize) -> Option<&StripeTables> {
        if self.counters(stripe)?.len.get() == 0 {
            return None;
        }
        self.get(stripe).map(|data| &data.stripe)
    }

    /// Iterates over the tables of the non-empty owned stripes, all of which must be locked.
    pub(super) fn own_filled(&self) -> impl Iterator<Item = &StripeTables> {
        self.own_used().filter_map(|stripe| self.filled(stripe))
    }
}
