//! One worker's handle to a database.
//!
//! - Access by key works on any stripe that the worker has locked ([`super::locks`]).
//! - During a point read, lookups return copies instead ([`super::point_read`]).
//! - Operations on the whole database (counts, snapshots, random keys) cover the stripes that the
//!   worker owns. A single worker owns all stripes.

use std::rc::Rc;
use std::sync::Arc;

use ringfort_resp::slot::{STRIPES, Slot};

use super::buckets::HomeBucket;
use super::capture::CapturedStripe;
use super::changes::ChangeFeed;
use super::counters::StripeCounters;
use super::detached::DetachedTables;
use super::entry::{EntryRef, OwnedEntry};
use super::epoch::EpochGuard;
use super::locks::Version;
use super::locks::{LockSet, StripeLocks};
use super::point_read::Copies;
use super::stripe_access::{OwnedStripes, SharedDatabase, StripeAccess};
use super::stripe_data::{StripeContext, StripeData};
use super::stripe_tables::StripeTables;
use super::table::{TableLocation, part_with};
use crate::Fingerprint;
use crate::Hasher;
use crate::Key;
use crate::counters::DatabaseTotals;
use crate::number_set::NumberSet;
use crate::random::below;

/// How a write changes the key's expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// Keep the current expiry time, if there is one.
    Keep,
    Clear,
    /// Expire at this time, in milliseconds since the Unix epoch.
    At(i64),
}

impl Expiry {
    #[inline]
    fn after(self, before: Option<i64>) -> Option<i64> {
        match self {
            Expiry::Keep => before,
            Expiry::Clear => None,
            Expiry::At(at) => Some(at),
        }
    }
}

/// The databases and locks that all workers of a node share. Each worker creates its own
/// handles from this.
pub struct Databases {
    locks: Arc<StripeLocks>,
    all: Vec<Arc<SharedDatabase>>,
}

impl Databases {
    /// Creates `count` empty databases.
    pub fn new(count: usize) -> Databases {
        let all = (0..count).map(|_| Arc::default()).collect();
        Databases { locks: Arc::default(), all }
    }

    /// Creates the lock set and database handles for the worker that owns the stripes `own`. Call
    /// it on that worker's thread.
    pub fn reach(&self, hasher: &Hasher, own: OwnedStripes) -> (Rc<LockSet>, Vec<Database>) {
        let lock_set = Rc::new(LockSet::new(Arc::clone(&self.locks)));
        let reach = |all: &Arc<SharedDatabase>| {
            let stripes = StripeAccess::new(Arc::clone(all), Rc::clone(&lock_set), own);
            Database::with(hasher.clone(), stripes)
        };
        let databases = self.all.iter().map(reach).collect();
        (lock_set, databases)
    }
}

/// The state in which a string write ([`Database::set_string_with`]) found the key: whether it
/// existed, and whether it had expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreviousKeyState {
    Absent,
    Live,
    /// The key had expired, so nothing was written.
    Expired,
}

/// The location of an entry that a lookup found.
#[derive(Clone, Copy)]
pub struct EntryLocation {
    slot: Slot,
    place: TableLocation,
}

/// A handle that reads, only on demand, the access clock (LRU time or LFU counter) of the entry
/// that a write replaces.
pub struct OldAccess<'a> {
    data: &'a StripeData,
    slot: Slot,
    place: Option<TableLocation>,
}

impl OldAccess<'_> {
    /// Returns the access clock (LRU time or LFU counter) of the entry that a write replaces, or
    /// `None` if the key is new.
    #[inline]
    pub fn get(&self) -> Option<u32> {
        self.place.map(|place| self.data.entry(self.slot, place).access())
    }
}

/// One worker's handle to a database. It panics on access to a key whose stripe the worker has not
/// locked, unless a point read has copied that key.
pub struct Database {
    pub(super) hasher: Hasher,
    pub(super) stripes: StripeAccess,
    /// The owned stripes whose snapshot is still in progress.
    pub(super) captured: Vec<CapturedStripe>,
    /// The entries of the running point read. `None` until this worker's first one.
    pub(super) copies: Option<Box<Copies>>,
    pub(super) feed: Option<Box<ChangeFeed>>,
    prefetch_bytes: usize,
}

/// The initial number of bytes to prefetch from an entry before a lookup, enough for a 16-byte key
/// and a 64-byte value.
const PREFETCH_BYTES: usize = 95;

/// The most bytes to prefetch from an entry: four cache lines.
const PREFETCH_BYTES_MAX: usize = 256;

/// The number of keys that go through the stages of a prefetch together.
const PREFETCH_GROUP_KEYS: usize = 32;

/// 2⁶⁴ divided by the golden ratio. Multiplying by it spreads low bits over the whole word.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

impl Database {
    /// Creates a database that is not shared with other workers.
    pub fn new(hasher: Hasher) -> Database {
        Database::of_only_worker(hasher, Rc::new(LockSet::of_all()))
    }

    /// Creates a database for a node's only worker. It still needs `lock_set`, to stay out of
    /// stripes that a suspended task keeps locked, such as a script between two time slices.
    pub fn of_only_worker(hasher: Hasher, lock_set: Rc<LockSet>) -> Database {
        Database::with(hasher, StripeAccess::alone(lock_set))
    }

    fn with(hasher: Hasher, stripes: StripeAccess) -> Database {
        Database {
            hasher,
            stripes,
            captured: Vec::new(),
            copies: None,
            feed: None,
            prefetch_bytes: PREFETCH_BYTES,
        }
    }

    /// Returns the hasher for this database's keys.
    #[inline]
    pub fn hasher(&self) -> &Hasher {
        &self.hasher
    }

    // --- Counts, which need no lock ---

    /// Returns the database's number of keys in the stripes that this worker owns.
    pub fn len(&self) -> usize {
        self.stripes.own_counters().map(|counters| counters.len.get()).sum()
    }

    /// Whether the stripes that this worker owns have no keys.
    pub fn is_empty(&self) -> bool {
        self.stripes.own_counters().all(|counters| counters.len.get() == 0)
    }

    /// Returns the database's number of keys with a TTL in the stripes that this worker owns.
    pub fn expiring_len(&self) -> usize {
        self.stripes.own_counters().map(|counters| counters.expiring.get()).sum()
    }

    /// Returns the number of entries in a stripe. With `expiring_only`, counts only those with a
    /// TTL.
    #[inline]
    pub fn stripe_len(&self, stripe: usize, expiring_only: bool) -> usize {
        let len = |counters: &StripeCounters| {
            if expiring_only { counters.expiring.get() } else { counters.len.get() }
        };
        self.stripes.counters(stripe).map_or(0, len)
    }

    /// Iterates over all stripes, owned or not, whose [`Self::stripe_len`] is not 0. Yields each
    /// stripe with that length.
    pub fn stripe_lens(&self, expiring_only: bool) -> impl Iterator<Item = (usize, usize)> {
        let with_len = move |stripe| (stripe, self.stripe_len(stripe, expiring_only));
        self.stripes.used().iter().map(with_len).filter(|(_, len)| *len > 0)
    }

    /// Returns the number of keys in all stripes. It is exact only if they are all locked.
    pub fn total_len(&self) -> usize {
        self.stripes.lens().sum()
    }

    /// Picks a stripe with a probability proportional to its number of keys, without any lock.
    /// Returns `None` if all seem to be empty.
    pub fn random_stripe(&self, random: u64) -> Option<usize> {
        let mut ends = [0; STRIPES];
        let mut total = 0;
        for (end, len) in ends.iter_mut().zip(self.stripes.lens()) {
            total += len;
            *end = total;
        }
        let index = below(random, total);
        (total > 0).then(|| ends.partition_point(|end| *end <= index))
    }

    /// Returns the number of keys in all stripes at an instant when no atomic unit was changing
    /// any. Returns `None` if there was no such instant during the call, or the database is not
    /// shared.
    pub fn consistent_len(&self) -> Option<usize> {
        let locks = self.stripes.lock_set();
        let mut versions = [Version::default(); STRIPES];
        for (stripe, version) in versions.iter_mut().enumerate() {
            *version = locks.lock_of(stripe)?.begin_read()?;
        }
        let reservations = locks.reservations();
        let len = self.total_len();
        let is_settled = reservations.is_empty()
            || !(0..STRIPES).any(|stripe| reservations.is_for_blocked_clients(stripe));
        let is_unchanged = |(stripe, version)| {
            locks.lock_of(stripe).is_some_and(|lock| lock.is_unchanged(version))
        };
        (is_settled && versions.into_iter().enumerate().all(is_unchanged)).then_some(len)
    }

    /// Returns whether a stripe, which need not be locked, was empty at an instant when no atomic
    /// unit was changing it.
    pub fn is_consistently_empty(&self, stripe: usize) -> bool {
        let locks = self.stripes.lock_set();
        let is_empty = || self.stripe_len(stripe, false) == 0;
        match locks.lock_of(stripe) {
            Some(lock) => {
                lock.begin_read().is_some_and(|version| is_empty() && lock.is_unchanged(version))
            }
            None => locks.has(stripe) && is_empty(),
        }
    }

    /// Returns the bytes used by the entries of the owned stripes, including their values.
    pub fn entry_bytes(&self) -> usize {
        self.stripes.own_counters().map(|counters| counters.entry_bytes.get()).sum()
    }

    /// Returns the bytes used by the hash tables of the owned stripes.
    pub fn table_bytes(&self) -> usize {
        self.stripes.own_counters().map(|counters| counters.table_bytes.get()).sum()
    }

    /// Returns the bytes used by the entries and hash tables of the owned stripes.
    pub fn memory_bytes(&self) -> usize {
        self.entry_bytes() + self.table_bytes()
    }

    /// Returns the bytes used by the directory of stripes, which stays allocated when the database
    /// is emptied.
    pub fn directory_bytes(&self) -> usize {
        self.stripes.directory_bytes()
    }

    /// Returns the number of hash keys that have fields with a TTL, in the stripes that this worker
    /// owns.
    pub fn field_expiries(&self) -> usize {
        self.stripes.own_counters().map(|counters| counters.field_expiries.get()).sum()
    }

    /// Returns the counts of all stripes, from one pass over them. They are exact only if no other
    /// worker is writing.
    pub fn totals(&self) -> DatabaseTotals {
        let counters =
            self.stripes.used().iter().filter_map(|stripe| self.stripes.counters(stripe));
        counters.fold(DatabaseTotals::default(), DatabaseTotals::with)
    }

    /// Returns the number of streams that need RDB 14, in the stripes that this worker owns.
    pub fn extended_streams(&self) -> usize {
        self.stripes.own_counters().map(|counters| counters.extended_streams.get()).sum()
    }

    // --- Access by key ---

    /// Whether any entry in the key's stripe may have a TTL.
    #[inline]
    pub fn may_expire(&self, key: &Key<'_>) -> bool {
        self.stripes.get(key.slot.stripe()).is_some_and(|data| data.may_expire)
    }

    /// Whether a lookup of `key` may find an expired entry. A point read copies no such entry.
    #[inline]
    pub fn may_find_expired(&self, key: &Key<'_>) -> bool {
        self.stripes.lock_set().has(key.slot.stripe()) && self.may_expire(key)
    }

    /// Whether any hash in the key's stripe has fields with a TTL.
    #[inline]
    pub fn may_expire_fields(&self, key: &Key<'_>) -> bool {
        self.stripes
            .counters(key.slot.stripe())
            .is_some_and(|counters| counters.field_expiries.get() > 0)
    }

    /// Whether the key's stripe has any key that this replica must expire itself.
    pub fn has_own_expiries(&self, key: &Key<'_>) -> bool {
        self.stripes
            .counters(key.slot.stripe())
            .is_some_and(|counters| counters.own_expiries.get() > 0)
    }

    /// Returns the database's number of keys in a hash slot.
    pub fn slot_len(&self, slot: Slot) -> usize {
        self.stripes.filled(slot.stripe()).map_or(0, |stripe| stripe.slot_len(slot))
    }

    /// Returns a key's entry, even if it has expired, or `None` if it is not stored. The entry does
    /// not move until it or its table is modified.
    #[inline]
    pub fn get(&self, key: &Key<'_>) -> Option<EntryRef<'_>> {
        self.find(key).map(|(_, entry)| entry)
    }

    /// Looks up a key and also returns its location, which is valid until the entry or its table is
    /// modified.
    pub fn find(&self, key: &Key<'_>) -> Option<(EntryLocation, EntryRef<'_>)> {
        self.find_inline(key)
    }

    /// Like [`Self::find`], but always inlined, for the hottest callers.
    #[inline(always)]
    pub fn find_inline(&self, key: &Key<'_>) -> Option<(EntryLocation, EntryRef<'_>)> {
        let (place, entry) = match self.stripes.lock_set().has(key.slot.stripe()) {
            true => self.stripes.get(key.slot.stripe())?.find(key)?,
            false => self.find_copy(key)?,
        };
        Some((EntryLocation { slot: key.slot, place }, entry))
    }

    /// Looks up a key's entry by its fingerprint, which identifies the key by its hash instead of
    /// its bytes.
    pub fn find_by_fingerprint(&self, fingerprint: Fingerprint) -> Option<EntryRef<'_>> {
        let Fingerprint { hash, slot } = fingerprint;
        let stripe = &self.stripes.get(slot.stripe())?.stripe;
        let (table, position) = stripe.locate(&Key { bytes: &[], slot, hash })?;
        let place = table.find_by(position, |entry| self.hasher.hash(entry.key()) == hash)?;
        Some(table.entry(place))
    }

    /// Returns the entry at a location from [`Self::find`].
    #[inline]
    pub fn entry(&self, found: EntryLocation) -> EntryRef<'_> {
        if !self.stripes.lock_set().has(found.slot.stripe()) {
            return self.copy_at(found.place);
        }
        let data =
            self.stripes.get(found.slot.stripe()).expect("the stripe of a found entry exists");
        data.entry(found.slot, found.place)
    }

    /// Returns the stripe of a slot for modification, allocating it if necessary.
    #[inline]
    fn stripe_mut(&mut self, slot: Slot) -> (&mut StripeData, StripeContext<'_>) {
        let (data, counters) = self.stripes.get_or_create(slot.stripe());
        (data, StripeContext { hasher: &self.hasher, counters })
    }

    /// Like [`Self::stripe_mut`], but returns `None` instead of allocating a stripe that never had
    /// a key.
    #[inline]
    pub(super) fn used_stripe_mut(
        &mut self,
        slot: Slot,
    ) -> Option<(&mut StripeData, StripeContext<'_>)> {
        let (data, counters) = self.stripes.get_mut(slot.stripe())?;
        Some((data, StripeContext { hasher: &self.hasher, counters }))
    }

    /// Stores a string, replacing any existing value, with the access clock (LRU time or LFU
    /// counter) `access`. The canonical form of an integer is stored as an integer.
    #[inline]
    pub fn set_string(&mut self, key: &Key<'_>, value: &[u8], expiry: Expiry, access: u32) {
        self.set_string_with(key, value, expiry, |_| access, |_| false);
    }

    /// Like [`Self::set_string`], but does everything SET needs in one lookup. `access` computes
    /// the new access clock and can read the old one. If `is_expired` returns `true` for the old
    /// entry's expiry time, nothing is written.
    #[inline(always)]
    pub fn set_string_with(
        &mut self,
        key: &Key<'_>,
        value: &[u8],
        expiry: Expiry,
        access: impl FnOnce(OldAccess<'_>) -> u32,
        is_expired: impl FnOnce(i64) -> bool,
    ) -> PreviousKeyState {
        self.before_change(key, true);
        let (data, context) = self.stripe_mut(key.slot);
        let place = data.place_of(key);
        let access = access(OldAccess { data, slot: key.slot, place });
        let Some(place) = place else {
            let entry = OwnedEntry::string(key.bytes, value, expiry.after(None), access);
            data.insert_new(context, key, entry);
            self.stripes.publish_slot_buckets(key.slot);
            return PreviousKeyState::Absent;
        };
        data.hand_over(key.slot, place);
        let sets_expiry = matches!(expiry, Expiry::At(_));
        let table = data.stripe.table_mut(key.slot).expect("the table of a found entry exists");
        if sets_expiry || !table.overwrite_same_shape(place, value, access) {
            let old_expiry = table.entry(place).expire_at();
            if old_expiry.is_some_and(is_expired) {
                return PreviousKeyState::Expired;
            }
            data.update(context, key.slot, place, |entry, _| {
                entry.set_string(value, expiry.after(old_expiry), access);
            });
        }
        PreviousKeyState::Live
    }

    /// Like [`Self::set_string`], but stores the string as bytes even if it looks like an integer.
    /// `access` is the access clock (LRU time or LFU counter) for a new key; an existing key keeps
    /// its own.
    #[inline]
    pub fn set_plain_string(&mut self, key: &Key<'_>, value: &[u8], expiry: Expiry, access: u32) {
        self.upsert(
            key,
            |entry| {
                let old = entry.get();
                entry.set_plain_string(value, expiry.after(old.expire_at()), old.access());
            },
            || OwnedEntry::plain_string(key.bytes, value, expiry.after(None), access),
        );
    }

    /// Stores an integer, replacing any existing value. `access` is the access clock (LRU time or
    /// LFU counter) for a new key; an existing key keeps its own.
    #[inline]
    pub fn set_integer(&mut self, key: &Key<'_>, number: i64, expiry: Expiry, access: u32) {
        self.upsert(
            key,
            |entry| {
                let old = entry.get();
                entry.set_integer(number, expiry.after(old.expire_at()), old.access());
            },
            || OwnedEntry::integer(key.bytes, number, expiry.after(None), access),
        );
    }

    /// Resizes the string at `key` to `bytes` bytes, truncating it or padding it with zeros, and
    /// returns it for writing. An integer is first converted to its decimal string. A missing key
    /// is created without a TTL, with the access clock `access`. Repeated growth costs amortised
    /// constant time per byte.
    pub fn resize_string(&mut self, key: &Key<'_>, bytes: usize, access: u32) -> &mut [u8] {
        let place = self.upsert(
            key,
            |entry| entry.resize_string(bytes),
            || {
                let mut entry = OwnedEntry::plain_string(key.bytes, b"", None, access);
                entry.resize_string(bytes);
                entry
            },
        );
        let (data, _) = self.stripe_mut(key.slot);
        data.stripe.table_mut(key.slot).expect("the entry was just inserted").string_mut(place)
    }

    /// Calls `update` with the entry of `key`, or inserts the one from `create` if there is none.
    #[inline]
    fn upsert(
        &mut self,
        key: &Key<'_>,
        update: impl FnOnce(&mut OwnedEntry),
        create: impl FnOnce() -> OwnedEntry,
    ) -> TableLocation {
        self.before_change(key, true);
        let (data, context) = self.stripe_mut(key.slot);
        match data.place_of(key) {
            Some(place) => {
                data.update(context, key.slot, place, |entry, _| update(entry));
                place
            }
            None => {
                let place = data.insert_new(context, key, create());
                self.stripes.publish_slot_buckets(key.slot);
                place
            }
        }
    }

    /// Calls `f` to modify a key's entry, but not the key itself. Returns `None` if the key does
    /// not exist. A snapshot in progress first receives the entry's old state.
    #[inline]
    pub fn edit<R>(
        &mut self,
        key: &Key<'_>,
        f: impl FnOnce(&mut OwnedEntry, &Hasher) -> R,
    ) -> Option<R> {
        self.before_change(key, false);
        let (data, context) = self.used_stripe_mut(key.slot)?;
        let place = data.place_of(key)?;
        Some(data.update(context, key.slot, place, f))
    }

    /// Sets or clears a key's expiry time. Returns whether the key exists.
    pub fn set_expiry(&mut self, key: &Key<'_>, expire_at: Option<i64>) -> bool {
        self.edit(key, |entry, _| entry.set_expiry(expire_at)).is_some()
    }

    /// Inserts an entry, and returns the one it replaces, if any.
    ///
    /// # Panics
    /// If the entry's key differs from `key`.
    pub fn insert(&mut self, key: &Key<'_>, entry: OwnedEntry) -> Option<OwnedEntry> {
        assert_eq!(
            entry.get().key(),
            key.bytes,
            "the entry's key differs from the key it is inserted under"
        );
        self.before_change(key, true);
        if let Some(feed) = &mut self.feed {
            feed.record(entry.get(), false);
        }
        let (data, context) = self.stripe_mut(key.slot);
        let old = data.insert(context, key, entry);
        self.stripes.publish_slot_buckets(key.slot);
        old
    }

    /// Like [`Database::insert`], for the entries of a snapshot that is being loaded. In a snapshot
    /// from Ringfort or from a cluster node, the entries arrive slot by slot. So each table starts
    /// at the size of those before it, which saves growing it step by step.
    pub fn insert_loaded(&mut self, key: &Key<'_>, entry: OwnedEntry) -> Option<OwnedEntry> {
        let (data, context) = self.stripe_mut(key.slot);
        data.stripe.reserve_like_neighbors(context.counters, key.slot);
        self.insert(key, entry)
    }

    /// Removes a key's entry and returns it.
    pub fn remove(&mut self, key: &Key<'_>) -> Option<OwnedEntry> {
        self.before_change(key, true);
        let (data, context) = self.used_stripe_mut(key.slot)?;
        let removed = data.remove(context, key);
        self.stripes.publish_slot_buckets(key.slot);
        removed
    }

    // --- Operations on the stripes that the worker owns ---
    //
    // They cover only the owned stripes that the worker has locked. That is all of them when a task
    // has locked every stripe and gives each worker access to those that it owns.

    /// Prepares this empty database to be merged into `other` with [`Self::absorb`]: copies the
    /// phase bit with which snapshots of `other` mark entries as serialized.
    pub fn begin_in_phase_of(&mut self, other: &Database) {
        assert!(
            self.is_empty() && !self.is_captured(),
            "the database must be empty and without a snapshot"
        );
        self.stripes.phase = other.stripes.phase;
        for stripe in self.stripes.own_used() {
            let (data, _) = self.stripes.get_or_create(stripe);
            data.phase = other.stripes.phase;
        }
    }

    /// Moves all entries of `other` into this database, replacing those with the same key. `other`
    /// must have been prepared with [`Self::begin_in_phase_of`]. The cost per stripe is bounded if
    /// this database has no keys in the affected slots.
    ///
    /// # Panics
    /// If a snapshot of `other` is in progress.
    pub fn absorb(&mut self, mut other: Database) {
        let own = self.stripes.own;
        for stripe in other.stripes.used().iter().filter(|stripe| own.has(*stripe)) {
            if other.stripe_len(stripe, false) == 0 {
                continue;
            }
            self.record_merge(&other, stripe);
            let (theirs, their_counters) = other.stripes.get_or_create(stripe);
            let (data, counters) = self.stripes.get_or_create(stripe);
            let context = StripeContext { hasher: &self.hasher, counters };
            data.absorb(context, std::mem::take(theirs), their_counters);
            their_counters.copy_counts_from(&StripeCounters::default());
            self.stripes.publish_stripe_buckets(stripe);
        }
    }

    /// Replaces this worker's part of the database with that of `other`, and drops the old
    /// contents. Panics if a snapshot of either is in progress.
    pub fn replace(&mut self, mut other: Database) {
        assert!(
            !self.is_captured() && !other.is_captured(),
            "cannot replace a database during a snapshot"
        );
        self.exchange(&mut other);
    }

    /// Swaps this worker's part of two databases, including any snapshots in progress.
    pub fn exchange(&mut self, other: &mut Database) {
        self.record_replacement();
        other.record_replacement();
        std::mem::swap(&mut self.captured, &mut other.captured);
        let own = self.stripes.own;
        let used = self.stripes.used().union(other.stripes.used());
        for stripe in used.iter().filter(|stripe| own.has(*stripe)) {
            let (data, counters) = self.stripes.get_or_create(stripe);
            let (theirs, their_counters) = other.stripes.get_or_create(stripe);
            data.journals = None;
            theirs.journals = None;
            std::mem::swap(data, theirs);
            counters.exchange(their_counters);
            self.stripes.publish_stripe_buckets(stripe);
            other.stripes.publish_stripe_buckets(stripe);
        }
        std::mem::swap(&mut self.stripes.phase, &mut other.stripes.phase);
    }

    /// Empties this worker's part of the database immediately. Returns the number of removed
    /// entries, and the old contents so that they can be freed later. A running snapshot keeps the
    /// entries that it has yet to serialize.
    pub fn clear(&mut self) -> (usize, DetachedTables) {
        self.clear_omitting(false)
    }

    /// Like [`Self::clear`]. With `omits`, a running snapshot leaves out the removed entries.
    pub fn clear_omitting(&mut self, omits: bool) -> (usize, DetachedTables) {
        self.record_replacement();
        let mut all = 0;
        let mut detached = DetachedTables::default();
        for number in self.stripes.own_used() {
            let (data, counters) = self.stripes.get_or_create(number);
            let len = counters.len.get();
            if len == 0 {
                continue;
            }
            all += len;
            data.journals = None;
            let mut stripe = std::mem::take(&mut data.stripe);
            if let Some(capture) = &mut data.capture {
                capture.handle_flush(omits, || detached.share(&mut stripe, data.phase));
            }
            detached.add(stripe);
            counters.copy_counts_from(&StripeCounters::default());
            self.stripes.publish_stripe_buckets(number);
        }
        (all, detached)
    }

    /// Returns the key of a hash in memory with a field that expired before `now`, if any.
    pub fn field_due(&self, now: i64) -> Option<&[u8]> {
        self.fields_due(now, false).next().map(|entry| entry.key())
    }

    /// Returns a key that expired before `now` and that this replica must delete itself, if any.
    pub fn own_expiry_due(&self, now: i64) -> Option<&[u8]> {
        let mut stripes = self.own_stripes_with(|counters| counters.own_expiries.get());
        stripes.find_map(|stripe| stripe.due_keys.as_ref()?.own_expiries.due(now))
    }

    /// Returns the cold hashes with a field that expired before `now`.
    pub fn cold_fields_due(&self, now: i64) -> impl Iterator<Item = EntryRef<'_>> {
        self.fields_due(now, true)
    }

    fn fields_due(&self, now: i64, is_cold: bool) -> impl Iterator<Item = EntryRef<'_>> {
        let stripes = self.own_stripes_with(|counters| counters.field_expiries.get());
        stripes.flat_map(move |stripe| stripe.fields_due(self.hasher(), now, is_cold))
    }

    /// Locks the free stripes of this worker whose `count` is not zero, and returns their tables.
    fn own_stripes_with(
        &self,
        count: impl Fn(&StripeCounters) -> usize,
    ) -> impl Iterator<Item = &StripeTables> {
        let stripes = &self.stripes;
        let may_have = move |stripe: &usize| {
            stripes.counters(*stripe).is_some_and(|counters| count(counters) > 0)
                && stripes.lock_set().try_lock_in_background(*stripe)
        };
        let candidates = stripes.own_used().filter(may_have);
        candidates.filter_map(|stripe| Some(&stripes.get(stripe)?.stripe))
    }

    /// Returns a uniformly random entry of this worker's own stripes. `random` must be uniform over
    /// all `u64` values.
    pub fn random(&self, random: u64) -> Option<EntryRef<'_>> {
        let mut found = None;
        let is_own = |(stripe, _): &(usize, usize)| self.stripes.own.has(*stripe);
        let stripes = self.stripe_lens(false).filter(is_own).collect();
        self.sample_among(stripes, random, 1, false, |entry| found = Some(entry));
        found
    }

    /// Visits up to `limit` consecutive entries, starting at one that the number `random` picks
    /// uniformly, and returns their number. With `expiring_only`, visits only entries with a TTL.
    /// Skips stripes that other workers have locked.
    pub fn sample<'a>(
        &'a self,
        random: u64,
        limit: usize,
        expiring_only: bool,
        f: impl FnMut(EntryRef<'a>),
    ) -> usize {
        let stripes = self.stripe_lens(expiring_only).collect();
        self.sample_among(stripes, random, limit, expiring_only, f)
    }

    /// Like [`Self::sample`], within `stripes`, which are given with their lengths.
    fn sample_among<'a>(
        &'a self,
        stripes: Vec<(usize, usize)>,
        random: u64,
        limit: usize,
        expiring_only: bool,
        mut f: impl FnMut(EntryRef<'a>),
    ) -> usize {
        let lens = || stripes.iter().map(|(_, len)| *len);
        if stripes.is_empty() {
            return 0;
        }
        let mut index = below(random, lens().sum());
        let (before, behind) = stripes.split_at(part_with(&mut index, lens()));
        let mut visited = 0;
        for &(stripe, _) in behind.iter().chain(before) {
            if visited < limit && self.stripes.try_lock(stripe) {
                let left = limit - visited;
                let start = |_| std::mem::take(&mut index);
                visited += self.sample_from(stripe, start, random, left, expiring_only, &mut f);
            }
        }
        visited
    }

    /// Calls `f` for up to `limit` consecutive entries from a random start and returns their
    /// number, like [`Self::sample`], but within one locked stripe, whichever worker owns it. Used
    /// for eviction.
    pub fn sample_stripe<'a>(
        &'a self,
        stripe: usize,
        random: u64,
        limit: usize,
        expiring_only: bool,
        mut f: impl FnMut(EntryRef<'a>),
    ) -> usize {
        self.sample_from(stripe, |len| below(random, len), random, limit, expiring_only, &mut f)
    }

    /// Calls `f` for up to `limit` consecutive entries of one stripe, only those with a TTL if
    /// `expiring_only`, and returns their number. `start` chooses the first index, given the number
    /// of eligible entries. `random` seeds any further random choices.
    fn sample_from<'a>(
        &'a self,
        stripe: usize,
        start: impl FnOnce(usize) -> usize,
        random: u64,
        limit: usize,
        expiring_only: bool,
        f: &mut impl FnMut(EntryRef<'a>),
    ) -> usize {
        let len = self.stripe_len(stripe, expiring_only);
        let Some(stripe) = self.stripes.filled(stripe) else { return 0 };
        if len == 0 {
            return 0;
        }
        // The leading bits of `random` have chosen the index. Further draws from the same bits
        // would bias the sample, so the bits are mixed first.
        let mut state = random.wrapping_mul(GOLDEN_RATIO) | 1;
        // The stripe may have shrunk between the choice of the index and the lock.
        let index = start(len).min(len - 1);
        let count = limit.min(len);
        stripe.sample(index, count, expiring_only, &mut state, f);
        count
    }

    /// Visits all entries of the owned stripes.
    pub fn for_each<'a>(&'a self, mut f: impl FnMut(EntryRef<'a>)) {
        for stripe in self.stripes.own_filled() {
            stripe.tables.iter().for_each(|table| table.for_each(&mut f));
        }
    }

    /// Visits all entries of `stripes`, which must be locked.
    pub fn for_each_in<'a>(&'a self, stripes: &NumberSet, mut f: impl FnMut(EntryRef<'a>)) {
        for stripe in stripes.iter().filter_map(|stripe| self.stripes.filled(stripe)) {
            stripe.tables.iter().for_each(|table| table.for_each(&mut f));
        }
    }

    /// Records, after a write on a replica, whether the replica must delete `key` itself when it
    /// expires. `is_own` is true if the write came from one of its own clients, not from the
    /// primary.
    pub fn note_own_expiry(&mut self, key: &Key<'_>, is_own: bool) {
        if let Some((data, context)) = self.used_stripe_mut(key.slot) {
            data.note_own_expiry(context.counters, key, is_own);
        }
    }

    /// Clears the index of keys that a replica expires itself. Called on promotion, because a
    /// primary expires all keys.
    pub fn forget_own_expiries(&mut self) {
        for stripe in self.stripes.own_used() {
            let (data, counters) = self.stripes.get_or_create(stripe);
            if let Some(due_keys) = &mut data.stripe.due_keys {
                due_keys.change(counters, |due| due.own_expiries = Default::default());
            }
        }
    }

    // --- Prefetching ---

    /// Returns an epoch guard, which keeps the hash buckets that other workers replace from being
    /// freed. Hold it while prefetching the keys of a batch of commands.
    #[inline]
    pub fn epoch_guard(&self) -> EpochGuard {
        if self.stripes.is_shared { EpochGuard::begin() } else { EpochGuard::alone() }
    }

    /// The first of three stages that prefetch a key lookup ([`Self::get`]): loads the header of
    /// the key's hash table into the CPU cache. Run each stage for all keys of a batch before the
    /// next, so that it finds the previous stage's data in the cache. No stage needs a lock.
    /// `will_lock` is false for a point read.
    #[inline]
    pub fn prefetch_table(&self, key: &Key<'_>, will_lock: bool) {
        self.stripes.prefetch_table(key.slot, will_lock);
    }

    /// The second of three stages that prefetch a key lookup: loads the key's hash bucket into the
    /// CPU cache, and returns it for the last stage. `guard` comes from [`Self::epoch_guard`].
    #[inline(always)]
    pub fn prefetch_bucket<'a>(&'a self, key: &Key<'_>, guard: &'a EpochGuard) -> HomeBucket<'a> {
        let (buckets, position) = self.stripes.bucket_address(key, guard);
        // SAFETY: the epoch guard was taken before the buckets' address was read, and this worker
        // changes no table while `self` is borrowed.
        unsafe { buckets.prefetch(position) }
    }

    /// Runs all three stages for several keys, each stage for all keys before the next. Does
    /// nothing during a point read, whose entries are already copied.
    pub fn prefetch_keys(&self, keys: &[Key<'_>], will_lock: bool) {
        if self.copies.as_ref().is_some_and(|copies| copies.is_in_use()) {
            return;
        }
        let guard = self.epoch_guard();
        let mut buckets = [HomeBucket::NONE; PREFETCH_GROUP_KEYS];
        for group in keys.chunks(buckets.len()) {
            group.iter().for_each(|key| self.prefetch_table(key, will_lock));
            for (key, bucket) in group.iter().zip(&mut buckets) {
                *bucket = self.prefetch_bucket(key, &guard);
            }
            buckets[..group.len()]
                .iter()
                .for_each(|bucket| bucket.prefetch_entry(self.prefetch_bytes));
        }
    }

    /// Returns how many bytes of an entry to prefetch: up to the last byte of an average entry, but
    /// at most four cache lines. Updated by [`Self::measure`].
    #[inline]
    pub fn prefetch_bytes(&self) -> usize {
        self.prefetch_bytes
    }

    /// Adjusts the number of bytes that lookups prefetch from an entry to the database's average
    /// entry size, and frees the buffers of point reads. Call it periodically.
    pub fn measure(&mut self) {
        self.copies = None;
        self.stripes.refresh();
        let add = |(bytes, len), counters: &StripeCounters| {
            (bytes + counters.entry_bytes.get(), len + counters.len.get())
        };
        let (bytes, len): (usize, usize) = self.stripes.own_counters().fold((0, 0), add);
        if let Some(average) = bytes.checked_div(len) {
            self.prefetch_bytes = average.clamp(1, PREFETCH_BYTES_MAX) - 1;
        }
    }

    /// Asserts that the counters, tables and expiry indexes of the owned stripes agree.
    #[cfg(any(test, feature = "testing"))]
    pub fn check_invariants(&self) {
        for stripe in self.stripes.own_used() {
            let (data, counters) =
                self.stripes.get(stripe).zip(self.stripes.counters(stripe)).unwrap();
            data.check_invariants(StripeContext { hasher: &self.hasher, counters });
        }
    }
}
