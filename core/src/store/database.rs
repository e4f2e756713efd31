//! One worker's handle to a database.
//!
//! - Access by key works on any stripe that the worker has locked ([`super::claims`]).
//! - Operations on the whole database (counts, snapshots, random keys) cover the stripes that the
//!   worker owns. A single worker owns all stripes.

use std::rc::Rc;
use std::sync::Arc;

use super::capture::CapturedBlock;
use super::claims::{LockSet, StripeLocks};
use super::counters::StripeCounters;
use super::detached::DetachedTables;
use super::entry::{EntryRef, OwnedEntry};
use super::epoch::EpochGuard;
use super::key::{Fingerprint, Hasher, Key};
use super::segment::prefetch_entry;
use super::stripe_access::{OwnedStripes, SharedDatabase, StripeAccess};
use super::stripe_data::{StripeContext, StripeData};
use super::stripe_tables::ExpiryIndexes;
use super::table::{TableLocation, part_with};
use crate::clients::observers::KeyObservers;
use crate::keyspace::view::below;
use crate::slot::Slot;

/// How a write changes the key's expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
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

/// The databases and related state that all workers of a node share. Each worker creates its own
/// handles from this.
pub struct Databases {
    claims: Arc<StripeLocks>,
    all: Vec<Arc<SharedDatabase>>,
    pub followers: Arc<KeyObservers>,
    pub tracking: Arc<crate::tracking::SharedTracking>,
}

impl Databases {
    pub fn new(count: usize) -> Databases {
        let all = (0..count).map(|_| Arc::default()).collect();
        Databases {
            claims: Arc::default(),
            all,
            followers: Arc::default(),
            tracking: Arc::default(),
        }
    }

    /// Creates the lock set and database handles for the worker that owns the stripes `own`. Call
    /// it on that worker's thread.
    pub fn reach(&self, hasher: &Hasher, own: OwnedStripes) -> (Rc<LockSet>, Vec<Database>) {
        let hold = Rc::new(LockSet::new(Arc::clone(&self.claims)));
        let reach = |all: &Arc<SharedDatabase>| {
            let sections = StripeAccess::new(Arc::clone(all), Rc::clone(&hold), own);
            Database::with(hasher.clone(), sections)
        };
        let databases = self.all.iter().map(reach).collect();
        (hold, databases)
    }
}

/// The state in which [`Database::set_string_with`] found the key.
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

/// The access clock of the entry that a write replaces, read only on demand.
pub struct OldAccess<'a> {
    section: &'a StripeData,
    slot: Slot,
    place: Option<TableLocation>,
}

impl OldAccess<'_> {
    /// Returns the old entry's access clock, or `None` if the key is new.
    #[inline]
    pub fn get(&self) -> Option<u32> {
        self.place.map(|place| self.section.entry(self.slot, place).access())
    }
}

pub struct Database {
    pub(super) hasher: Hasher,
    pub(super) sections: StripeAccess,
    /// The owned stripes whose snapshot is still in progress.
    pub(super) captured: Vec<CapturedBlock>,
    prefetch_bytes: usize,
}

/// The initial prefetch length, enough for an entry with a 16-byte key and a 64-byte value.
const PREFETCH_BYTES: usize = 95;

impl Database {
    /// Creates a database that is not shared with other workers.
    pub fn new(hasher: Hasher) -> Database {
        Database::of_only_core(hasher, Rc::new(LockSet::of_all()))
    }

    /// Creates a database for a node's only worker. It still needs `hold`, to stay out of stripes
    /// that a task has parked, such as a script between two time slices.
    pub(crate) fn of_only_core(hasher: Hasher, hold: Rc<LockSet>) -> Database {
        Database::with(hasher, StripeAccess::alone(hold))
    }

    fn with(hasher: Hasher, sections: StripeAccess) -> Database {
        Database { hasher, sections, captured: Vec::new(), prefetch_bytes: PREFETCH_BYTES }
    }

    /// Returns the hasher for this database's keys.
    #[inline]
    pub fn hasher(&self) -> &Hasher {
        &self.hasher
    }

    // --- Counts, which need no lock ---

    /// Returns the number of entries in the owned stripes.
    pub fn len(&self) -> usize {
        self.sections.own_sums().map(|sums| sums.len.get()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.sections.own_sums().all(|sums| sums.len.get() == 0)
    }

    /// Returns the number of entries with a TTL in the owned stripes.
    pub fn expiring_len(&self) -> usize {
        self.sections.own_sums().map(|sums| sums.expiring.get()).sum()
    }

    /// Returns the number of entries in a stripe. With `expiring_only`, counts only those with a
    /// TTL.
    #[inline]
    pub fn block_len(&self, block: usize, expiring_only: bool) -> usize {
        let len = |sums: &StripeCounters| {
            if expiring_only { sums.expiring.get() } else { sums.len.get() }
        };
        self.sections.sums(block).map_or(0, len)
    }

    /// Iterates over all stripes, owned or not, whose [`Self::block_len`] is not 0. Yields each
    /// stripe with that length.
    pub fn block_lens(&self, expiring_only: bool) -> impl Iterator<Item = (usize, usize)> {
        let with_len = move |block| (block, self.block_len(block, expiring_only));
        self.sections.used().iter().map(with_len).filter(|(_, len)| *len > 0)
    }

    /// Returns the bytes used by the entries of the owned stripes, including their values.
    pub fn entry_bytes(&self) -> usize {
        self.sections.own_sums().map(|sums| sums.entry_bytes.get()).sum()
    }

    /// Returns the bytes used by the hash tables of the owned stripes.
    pub fn table_bytes(&self) -> usize {
        self.sections.own_sums().map(|sums| sums.table_bytes.get()).sum()
    }

    /// Returns the bytes used by the entries and hash tables of the owned stripes.
    pub fn memory_bytes(&self) -> usize {
        self.entry_bytes() + self.table_bytes()
    }

    /// Returns the number of hashes that have fields with a TTL.
    pub fn field_expiries(&self) -> usize {
        self.sections.own_sums().map(|sums| sums.field_expiries.get()).sum()
    }

    /// Returns the number of keys that this replica must expire itself, because its own clients set
    /// their TTL and the primary does not know them.
    pub fn own_expiries(&self) -> usize {
        self.sections.own_sums().map(|sums| sums.own_expiries.get()).sum()
    }

    // --- Access by key ---

    /// Whether any entry in the key's stripe may have a TTL.
    #[inline]
    pub fn may_expire(&self, key: &Key<'_>) -> bool {
        self.sections.get(key.slot.block()).is_some_and(|section| section.may_expire)
    }

    /// Whether any hash in the key's stripe has fields with a TTL.
    #[inline]
    pub fn may_expire_fields(&self, key: &Key<'_>) -> bool {
        self.sections.sums(key.slot.block()).is_some_and(|sums| sums.field_expiries.get() > 0)
    }

    /// Number of entries of a slot.
    pub fn slot_len(&self, slot: Slot) -> usize {
        self.sections.filled(slot.block()).map_or(0, |block| block.slot_len(slot))
    }

    /// Looks up a key. The entry does not move until it or its table is modified.
    #[inline]
    pub fn get(&self, key: &Key<'_>) -> Option<EntryRef<'_>> {
        self.find(key).map(|(_, entry)| entry)
    }

    /// Looks up a key and also returns its location, which is valid until the entry or its table is
    /// modified.
    #[inline]
    pub fn find(&self, key: &Key<'_>) -> Option<(EntryLocation, EntryRef<'_>)> {
        let (place, entry) = self.sections.get(key.slot.block())?.find(key)?;
        Some((EntryLocation { slot: key.slot, place }, entry))
    }

    /// The entry of a key that has this fingerprint.
    pub fn find_by_fingerprint(&self, fingerprint: Fingerprint) -> Option<EntryRef<'_>> {
        let Fingerprint { hash, slot } = fingerprint;
        let stripe = &self.sections.get(slot.block())?.block;
        let (table, position) = stripe.locate(&Key { bytes: &[], slot, hash })?;
        let place = table.find_by(position, |entry| self.hasher.hash(entry.key()) == hash)?;
        Some(table.entry(place))
    }

    /// Returns the entry at a location from [`Self::find`].
    #[inline]
    pub fn entry(&self, found: EntryLocation) -> EntryRef<'_> {
        let section =
            self.sections.get(found.slot.block()).expect("the stripe of a found entry exists");
        section.entry(found.slot, found.place)
    }

    /// Returns the stripe of a slot for modification, allocating it if necessary.
    #[inline]
    fn section_mut(&mut self, slot: Slot) -> (&mut StripeData, StripeContext<'_>) {
        let (section, sums) = self.sections.get_or_create(slot.block());
        (section, StripeContext { hasher: &self.hasher, sums })
    }

    /// Like [`Self::section_mut`], but returns `None` instead of allocating a stripe that never had
    /// a key.
    #[inline]
    fn used_section_mut(&mut self, slot: Slot) -> Option<(&mut StripeData, StripeContext<'_>)> {
        let (section, sums) = self.sections.get_mut(slot.block())?;
        Some((section, StripeContext { hasher: &self.hasher, sums }))
    }

    /// Stores a string, replacing any existing value. The canonical form of an integer is stored as
    /// an integer.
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
        let (section, beside) = self.section_mut(key.slot);
        let place = section.place_of(key);
        let access = access(OldAccess { section, slot: key.slot, place });
        let Some(place) = place else {
            let entry = OwnedEntry::string(key.bytes, value, expiry.after(None), access);
            section.insert_new(beside, key, entry);
            self.sections.tell(key.slot);
            return PreviousKeyState::Absent;
        };
        section.hand_over(key.slot, place);
        let sets_expiry = matches!(expiry, Expiry::At(_));
        let table = section.block.table_mut(key.slot).expect("the table of a found entry exists");
        if sets_expiry || !table.overwrite_same_shape(place, value, access) {
            let old_expiry = table.entry(place).expire_at();
            if old_expiry.is_some_and(is_expired) {
                return PreviousKeyState::Expired;
            }
            section.update(beside, key.slot, place, |entry, _| {
                entry.set_string(value, expiry.after(old_expiry), access);
            });
        }
        PreviousKeyState::Live
    }

    /// Like [`Self::set_string`], but stores the string as bytes even if it looks like an integer.
    /// `access` applies only to a new key.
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

    /// Stores an integer, replacing any existing value. `access` applies only to a new key.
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

    /// Resizes a string value to `bytes` bytes, padding with zeros, and returns it for writing. An
    /// integer is first converted to its decimal string. A missing key is created without a TTL,
    /// with the access clock `access`. Repeated growth costs amortised constant time per byte.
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
        let (section, _) = self.section_mut(key.slot);
        section.block.table_mut(key.slot).expect("the entry was just inserted").string_mut(place)
    }

    #[inline]
    fn upsert(
        &mut self,
        key: &Key<'_>,
        update: impl FnOnce(&mut OwnedEntry),
        create: impl FnOnce() -> OwnedEntry,
    ) -> TableLocation {
        let (section, beside) = self.section_mut(key.slot);
        match section.place_of(key) {
            Some(place) => {
                section.update(beside, key.slot, place, |entry, _| update(entry));
                place
            }
            None => {
                let place = section.insert_new(beside, key, create());
                self.sections.tell(key.slot);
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
        let (section, beside) = self.used_section_mut(key.slot)?;
        let place = section.place_of(key)?;
        Some(section.update(beside, key.slot, place, f))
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
        let (section, beside) = self.section_mut(key.slot);
        let old = section.insert(beside, key, entry);
        self.sections.tell(key.slot);
        old
    }

    /// Removes a key's entry and returns it.
    pub fn remove(&mut self, key: &Key<'_>) -> Option<OwnedEntry> {
        let (section, beside) = self.used_section_mut(key.slot)?;
        let removed = section.remove(beside, key);
        self.sections.tell(key.slot);
        removed
    }

    // --- Operations on the stripes that the worker owns ---
    //
    // They cover only the owned stripes that the worker has locked. That is all of them when a task
    // has locked every stripe and lends each worker its own.

    /// Copies the snapshot phase of `other`, so that `other` can later [`Self::absorb`] this
    /// database. This database must be empty.
    pub fn begin_in_phase_of(&mut self, other: &Database) {
        assert!(
            self.is_empty() && !self.is_captured(),
            "the database must be empty and without a snapshot"
        );
        self.sections.phase = other.sections.phase;
        for block in self.sections.own_used() {
            self.sections.get_or_create(block).0.phase = other.sections.phase;
        }
    }

    /// Moves all entries of `other` into this database, replacing those with the same key. `other`
    /// must have been prepared with [`Self::begin_in_phase_of`]. The cost per stripe is bounded if
    /// this database has no keys in the affected slots.
    ///
    /// # Panics
    /// If a snapshot of `other` is in progress.
    pub fn absorb(&mut self, mut other: Database) {
        let own = self.sections.own;
        for block in other.sections.used().iter().filter(|block| own.has(*block)) {
            if other.block_len(block, false) == 0 {
                continue;
            }
            let (theirs, their_sums) = other.sections.get_or_create(block);
            let (section, sums) = self.sections.get_or_create(block);
            let beside = StripeContext { hasher: &self.hasher, sums };
            section.absorb(beside, std::mem::take(theirs), their_sums);
            their_sums.copy_counts_from(&StripeCounters::default());
            self.sections.publish_stripe_buckets(block);
        }
    }

    /// Replaces the contents of this database with those of `other`.
    pub fn replace(&mut self, mut other: Database) {
        assert!(
            !self.is_captured() && !other.is_captured(),
            "cannot replace a database during a snapshot"
        );
        self.exchange(&mut other);
    }

    /// Swaps the contents of two databases, including any snapshots in progress.
    pub fn exchange(&mut self, other: &mut Database) {
        std::mem::swap(&mut self.captured, &mut other.captured);
        let (own, used) = (self.sections.own, self.sections.used().union(other.sections.used()));
        for block in used.iter().filter(|block| own.has(*block)) {
            let (section, sums) = self.sections.get_or_create(block);
            let (theirs, their_sums) = other.sections.get_or_create(block);
            std::mem::swap(section, theirs);
            sums.exchange(their_sums);
            self.sections.publish_stripe_buckets(block);
            other.sections.publish_stripe_buckets(block);
        }
        std::mem::swap(&mut self.sections.phase, &mut other.sections.phase);
    }

    /// Empties the database immediately. Returns the number of removed entries, and the old
    /// contents so that they can be freed later.
    pub fn clear(&mut self) -> (usize, DetachedTables) {
        let (mut all, mut detached) = (0, DetachedTables::default());
        for number in self.sections.own_used() {
            let (section, sums) = self.sections.get_or_create(number);
            let len = sums.len.get();
            if len == 0 {
                continue;
            }
            all += len;
            let block = std::mem::take(&mut section.block);
            match &mut section.capture {
                Some(capture) => capture.keep(block),
                None => detached.add(block, len, sums.memory_bytes()),
            }
            sums.copy_counts_from(&StripeCounters::default());
            self.sections.publish_stripe_buckets(number);
        }
        (all, detached)
    }

    /// Returns the key of a hash with a field that expired before `now`, if any.
    pub fn field_due(&self, now: i64) -> Option<&[u8]> {
        self.own_due(|sums| sums.field_expiries.get(), |keys| keys.field_expiries.due(now))
    }

    /// Returns a key that expired before `now` and that this replica must delete itself, if any.
    pub fn own_expiry_due(&self, now: i64) -> Option<&[u8]> {
        self.own_due(|sums| sums.own_expiries.get(), |keys| keys.own_expiries.due(now))
    }

    fn own_due<'a>(
        &'a self,
        count: impl Fn(&StripeCounters) -> usize,
        due: impl Fn(&'a ExpiryIndexes) -> Option<&'a [u8]>,
    ) -> Option<&'a [u8]> {
        let sections = &self.sections;
        let may_have = |block: &usize| {
            sections.sums(*block).is_some_and(|sums| count(sums) > 0) && sections.try_take(*block)
        };
        let mut blocks = sections.own_used().filter(may_have);
        blocks.find_map(|block| due(sections.get(block)?.block.due_keys.as_deref()?))
    }

    /// Returns a uniformly random entry. `random` must be uniform over all `u64` values.
    pub fn random(&self, random: u64) -> Option<EntryRef<'_>> {
        let mut found = None;
        self.sample(random, 1, false, |entry| found = Some(entry));
        found
    }

    /// Visits up to `limit` consecutive entries, starting at a uniformly random one, and returns
    /// their number. With `expiring_only`, visits only entries with a TTL. Skips stripes that other
    /// workers have locked.
    pub fn sample<'a>(
        &'a self,
        random: u64,
        limit: usize,
        expiring_only: bool,
        mut f: impl FnMut(EntryRef<'a>),
    ) -> usize {
        let is_own = |(block, _): &(usize, usize)| self.sections.own.has(*block);
        let blocks: Vec<_> = self.block_lens(expiring_only).filter(is_own).collect();
        let lens = || blocks.iter().map(|(_, len)| *len);
        if blocks.is_empty() {
            return 0;
        }
        let mut index = below(random, lens().sum());
        let (before, behind) = blocks.split_at(part_with(&mut index, lens()));
        let mut visited = 0;
        for &(block, _) in behind.iter().chain(before) {
            if visited < limit && self.sections.try_take(block) {
                let left = limit - visited;
                let start = |_| std::mem::take(&mut index);
                visited += self.sample_from(block, start, random, left, expiring_only, &mut f);
            }
        }
        visited
    }

    /// Like [`Self::sample`], but within one locked stripe, whichever worker owns it. Used for
    /// eviction.
    pub fn sample_block<'a>(
        &'a self,
        block: usize,
        random: u64,
        limit: usize,
        expiring_only: bool,
        mut f: impl FnMut(EntryRef<'a>),
    ) -> usize {
        self.sample_from(block, |len| below(random, len), random, limit, expiring_only, &mut f)
    }

    /// Samples one stripe. `start` chooses the first index, given the number of eligible entries.
    fn sample_from<'a>(
        &'a self,
        block: usize,
        start: impl FnOnce(usize) -> usize,
        random: u64,
        limit: usize,
        expiring_only: bool,
        f: &mut impl FnMut(EntryRef<'a>),
    ) -> usize {
        let len = self.block_len(block, expiring_only);
        let Some(block) = self.sections.filled(block).filter(|_| len > 0) else { return 0 };
        // Further draws must not depend on the leading bits, which chose the index.
        let mut state = random.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        // The stripe may have shrunk between the choice of the index and the lock.
        let (index, count) = (start(len).min(len - 1), limit.min(len));
        block.sample(index, count, expiring_only, &mut state, f);
        count
    }

    /// Visits all entries of the owned stripes.
    pub fn for_each<'a>(&'a self, mut f: impl FnMut(EntryRef<'a>)) {
        for block in self.sections.own_filled() {
            block.tables.iter().for_each(|table| table.for_each(&mut f));
        }
    }

    /// Records, after a write on a replica, whether the replica must delete `key` itself when it
    /// expires.
    pub fn note_own_expiry(&mut self, key: &Key<'_>, is_own: bool) {
        if let Some((section, beside)) = self.used_section_mut(key.slot) {
            section.note_own_expiry(beside.sums, key, is_own);
        }
    }

    /// Clears the index of keys that a replica expires itself. Called on promotion, because a
    /// primary expires all keys.
    pub fn forget_own_expiries(&mut self) {
        for block in self.sections.own_used() {
            let (section, sums) = self.sections.get_or_create(block);
            if let Some(due_keys) = &mut section.block.due_keys {
                due_keys.own_expiries = Default::default();
                sums.own_expiries.set(0);
            }
        }
    }

    // --- Prefetching ---

    /// Returns an epoch guard. Hold it during all prefetch stages of a batch.
    #[inline]
    pub fn look(&self) -> EpochGuard {
        if self.sections.is_shared { EpochGuard::begin() } else { EpochGuard::alone() }
    }

    /// The first of three stages that prefetch the memory that [`Self::get`] will read. Run each
    /// stage for all keys of a batch before the next, so that it finds the previous stage's data in
    /// the cache. No stage needs a lock.
    #[inline]
    pub fn prefetch_table(&self, key: &Key<'_>) {
        self.sections.prefetch_table(key.slot);
    }

    /// The second prefetch stage: the key's home bucket.
    #[inline]
    pub fn prefetch_bucket(&self, key: &Key<'_>) {
        let (buckets, position) = self.sections.whereabouts(key);
        buckets.prefetch(position);
    }

    /// The third prefetch stage: the first `bytes` bytes of the key's entry. `_look` comes from
    /// [`Self::look`].
    #[inline]
    pub fn prefetch_entry(&self, key: &Key<'_>, bytes: usize, _look: &EpochGuard) {
        let (buckets, position) = self.sections.whereabouts(key);
        // SAFETY: the caller took the epoch guard before the buckets' address was read.
        unsafe { prefetch_entry(buckets, position, bytes) };
    }

    /// Returns how many bytes of an entry to prefetch: up to the last byte of an average entry, but
    /// at most four cache lines. Updated by [`Self::measure`].
    #[inline]
    pub fn prefetch_bytes(&self) -> usize {
        self.prefetch_bytes
    }

    /// Adjusts the prefetch length to the average entry size. Call it periodically.
    pub fn measure(&mut self) {
        self.sections.refresh();
        let add = |(bytes, len), sums: &StripeCounters| {
            (bytes + sums.entry_bytes.get(), len + sums.len.get())
        };
        let (bytes, len): (usize, usize) = self.sections.own_sums().fold((0, 0), add);
        if let Some(average) = bytes.checked_div(len) {
            self.prefetch_bytes = average.clamp(1, 256) - 1;
        }
    }

    #[cfg(test)]
    pub(crate) fn check_invariants(&self) {
        for block in self.sections.own_used() {
            let (section, sums) = self.sections.get(block).zip(self.sections.sums(block)).unwrap();
            section.check_invariants(StripeContext { hasher: &self.hasher, sums });
        }
    }
}
