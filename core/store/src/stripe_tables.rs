//! The hash tables of one stripe in one database, with the indexes for active expiry.
//!
//! A stripe's tables take one of three forms, so that memory use is proportional to the number of
//! keys:
//!
//! - **Empty**: no tables.
//! - **Compact**: one table for all 64 slots. A position there starts with the six bits of the
//!   slot, so the table has the same order as 64 tables, and scan cursors work for both forms.
//! - **Per slot**: a table for each slot.
//!
//! A change of form moves at most about [`COMPACT_LEN_MAX`] entries.

use std::ops::Range;

use ringfort_resp::slot::{STRIPE_SLOTS, Slot, slot_of};

use super::counters::StripeCounters;
use super::entry::EntryRef;
use super::expiry_queue::ExpiryQueue;
use super::field_expiries::{Deadline, FieldExpiries, KeyId};
use super::label_index::LabelIndex;
use super::own_expiries::OwnExpiries;
use super::table::{SlotTable, part_with};
use crate::Descriptor;
use crate::Hasher;
use crate::Key;
use crate::position::Positions;
use crate::position::compact_position;
use crate::position::split_compact_position;

/// A compact stripe, which has one hash table for all its slots, is converted to one table per slot
/// when it reaches this many entries.
const COMPACT_LEN_MAX: usize = 512;

/// A stripe with at most this many entries is always compact: it has one hash table for all its
/// slots. They fit even if they all have the same slot.
const COMPACT_LEN_ALWAYS: usize = 32;

/// The keys of one hash tag crowd into 1/64 of a compact table's positions, which inflates the
/// table. An ordinary table shrinks before it reaches this many bytes per entry, so one that
/// exceeds that by more than the slack is converted early.
const CROWDED_BYTES_PER_ENTRY: usize = 40;
const CROWDED_SLACK_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct StripeTables {
    /// The stripe's hash tables: none if it is empty, one for all its slots if it has few keys, or
    /// one per slot ([`STRIPE_SLOTS`]).
    pub(super) tables: Box<[SlotTable]>,
    pub(super) due_keys: Option<Box<ExpiryIndexes>>,
    pub(super) labels: Option<Box<LabelIndex>>,
    /// The stripe's queue of soon-expiring keys, if active expiry has built one. It refers to
    /// entries by hash table and position, so it is discarded when the number of tables changes.
    pub(super) expiry_queue: Option<Box<ExpiryQueue>>,
}

/// A stripe's two indexes of keys by expiry time: the hashes that have fields with a TTL, and the
/// keys that a writable replica must expire itself.
#[derive(Default)]
pub(super) struct ExpiryIndexes {
    pub(super) field_expiries: FieldExpiries,
    pub(super) own_expiries: OwnExpiries,
}

impl ExpiryIndexes {
    fn memory_bytes(&self) -> usize {
        self.field_expiries.memory_bytes() + self.own_expiries.memory_bytes()
    }

    /// Runs `change`, and updates the stripe's counters for it.
    pub(super) fn change(&mut self, counters: &StripeCounters, change: impl FnOnce(&mut Self)) {
        let bytes_before = self.memory_bytes();
        change(self);
        counters.table_bytes.change(bytes_before, self.memory_bytes());
        counters.field_expiries.set(self.field_expiries.len());
        counters.own_expiries.set(self.own_expiries.len());
    }
}

impl StripeTables {
    #[inline]
    pub(super) fn is_per_slot(&self) -> bool {
        self.tables.len() == STRIPE_SLOTS
    }

    /// Returns the index in `tables` of the table that stores a slot's keys.
    #[inline]
    pub(super) fn table_number(&self, slot: Slot) -> usize {
        if self.is_per_slot() { slot.place_in_stripe() } else { 0 }
    }

    /// Returns the stripe's hash table that stores a slot's keys, or `None` if the stripe is empty.
    /// In a compact stripe, that table also stores the keys of all other slots.
    #[inline]
    pub(super) fn table(&self, slot: Slot) -> Option<&SlotTable> {
        if self.is_per_slot() {
            return Some(&self.tables[slot.place_in_stripe()]);
        }
        self.tables.first()
    }

    #[inline]
    pub(super) fn table_mut(&mut self, slot: Slot) -> Option<&mut SlotTable> {
        if self.is_per_slot() {
            return Some(&mut self.tables[slot.place_in_stripe()]);
        }
        self.tables.first_mut()
    }

    /// Returns the stripe's hash table for a key, and the key's hash position in it. Returns `None`
    /// if the stripe has no tables.
    #[inline]
    pub(super) fn locate(&self, key: &Key<'_>) -> Option<(&SlotTable, u32)> {
        if self.is_per_slot() {
            return Some((&self.tables[key.slot.place_in_stripe()], key.position()));
        }
        Some((self.tables.first()?, crate::position::compact_position_of(key)))
    }

    #[inline]
    pub(super) fn positions<'a>(&self, hasher: &'a Hasher) -> Positions<'a> {
        Positions { hasher, is_compact: !self.is_per_slot() }
    }

    /// Calls `f` to modify the stripe's hash table with index `number`, and updates the key counts
    /// and table bytes in `counters`. The caller must update the counters for entry bytes and
    /// expiry times.
    #[inline]
    pub(super) fn change<R>(
        &mut self,
        counters: &StripeCounters,
        number: usize,
        f: impl FnOnce(&mut SlotTable) -> R,
    ) -> R {
        let table = &mut self.tables[number];
        let before = table.counts();
        let result = f(table);
        let after = table.counts();
        counters.len.change(before.len, after.len);
        counters.expiring.change(before.expiring, after.expiring);
        counters.table_bytes.change(before.table_bytes, after.table_bytes);
        result
    }

    /// Sizes a slot's table like those of the two slots before it, if it is still empty.
    #[inline]
    pub(super) fn reserve_like_neighbors(&mut self, counters: &StripeCounters, slot: Slot) {
        let place = slot.place_in_stripe();
        if self.is_per_slot() && place >= 2 && self.tables[place].len() == 0 {
            let len = self.tables[place - 1].len().min(self.tables[place - 2].len());
            self.change(counters, place, |table| table.reserve(len));
        }
    }

    /// Returns the number of hash tables that a stripe must be rebuilt with before an insertion
    /// (one, or one per slot), or `None` if its current tables are sufficient.
    #[inline]
    pub(super) fn tables_to_grow(&self) -> Option<usize> {
        if self.is_per_slot() {
            return None;
        }
        let Some(table) = self.tables.first() else { return Some(1) };
        let counts = table.counts();
        let is_crowded =
            counts.table_bytes > CROWDED_BYTES_PER_ENTRY * counts.len + CROWDED_SLACK_BYTES;
        let is_full = counts.len >= COMPACT_LEN_MAX;
        (is_full || is_crowded && counts.len > COMPACT_LEN_ALWAYS).then_some(STRIPE_SLOTS)
    }

    /// Returns the smaller number of hash tables (zero or one) to rebuild a stripe of `len` entries
    /// with, or `None` if it should not shrink.
    #[inline]
    pub(super) fn tables_to_shrink(&self, len: usize) -> Option<usize> {
        let enough = len.min(1);
        (len <= COMPACT_LEN_ALWAYS && self.tables.len() > enough).then_some(enough)
    }

    /// Moves all of a stripe's entries into `count` new hash tables: none, one for the whole
    /// stripe, or one per slot.
    pub(super) fn rebuild(&mut self, hasher: &Hasher, counters: &StripeCounters, count: usize) {
        let old =
            std::mem::replace(&mut self.tables, (0..count).map(|_| SlotTable::new()).collect());
        let positions = self.positions(hasher);
        for entry in old.into_iter().flat_map(SlotTable::into_entries) {
            let key = entry.get().key();
            let number = self.table_number(slot_of(key));
            let position = positions.of(key);
            self.tables[number].insert(position, entry, positions);
        }
        self.expiry_queue = None;
        if count == 0 {
            self.due_keys = None;
            self.labels = None;
        }
        counters.table_bytes.set(self.memory_bytes());
    }

    /// Returns the bytes used by a stripe's hash tables, its active expiry queue and its
    /// indexes, excluding the entries.
    pub(super) fn memory_bytes(&self) -> usize {
        let buckets: usize = self.tables.iter().map(|table| table.counts().table_bytes).sum();
        let index_bytes = self.due_keys.as_deref().map_or(0, ExpiryIndexes::memory_bytes);
        let label_bytes = self.labels.as_deref().map_or(0, LabelIndex::memory_bytes);
        size_of_val(&*self.tables) + buckets + self.expiry_queue_bytes() + index_bytes + label_bytes
    }

    pub(super) fn expiry_queue_bytes(&self) -> usize {
        self.expiry_queue.as_ref().map_or(0, |queue| queue.memory_bytes())
    }

    /// Adds a hash to the index of field expiry times.
    pub(super) fn add_field_expiry(
        &mut self,
        counters: &StripeCounters,
        id: KeyId,
        next: Deadline,
    ) {
        let due = self.due_keys.get_or_insert_default();
        due.change(counters, |due| due.field_expiries.change(id, None, Some(next)));
    }

    /// Replaces or removes the descriptor of a key in the label index.
    #[cold]
    pub(super) fn set_descriptor(
        &mut self,
        hasher: &Hasher,
        counters: &StripeCounters,
        id: KeyId,
        descriptor: Option<&Descriptor>,
    ) {
        let index = self.labels.get_or_insert_default();
        let bytes_before = index.memory_bytes();
        index.set(hasher, id, descriptor);
        counters.table_bytes.change(bytes_before, index.memory_bytes());
    }

    /// Returns the hot or the cold hashes with a field that expired before `now`, the earliest first.
    pub(super) fn fields_due<'a>(
        &'a self,
        hasher: &'a Hasher,
        now: i64,
        is_cold: bool,
    ) -> impl Iterator<Item = EntryRef<'a>> {
        let ids = self.due_keys.iter().flat_map(move |due| due.field_expiries.due(now, is_cold));
        ids.filter_map(|id| self.entry_with_id(hasher, id))
    }

    fn entry_with_id(&self, hasher: &Hasher, id: KeyId) -> Option<EntryRef<'_>> {
        let (table, position) = match self.is_per_slot() {
            true => (&self.tables[id.place_in_stripe()], id.position()),
            false => (self.tables.first()?, compact_position(id.place_in_stripe(), id.position())),
        };
        let place = table.find_by(position, |entry| id.has_hash(hasher.hash(entry.key())))?;
        Some(table.entry(place))
    }

    /// Visits the entries of a range of slots, given as indexes within the stripe, until `visited`
    /// reaches `limit`. Starts at position `from` in the first slot. Returns the slot index and
    /// position to continue from, or `None` at the end of the range. The stripe must not be empty.
    pub(super) fn scan<'a>(
        &'a self,
        places: Range<usize>,
        mut from: u32,
        limit: usize,
        visited: &mut usize,
        f: &mut impl FnMut(EntryRef<'a>),
    ) -> Option<(usize, u32)> {
        if !self.is_per_slot() {
            return self.scan_compact(places, from, limit, visited, f);
        }
        for place in places.clone() {
            if place > places.start && *visited >= limit {
                return Some((place, 0));
            }
            if let Some(position) = self.tables[place].scan(from, limit, visited, f) {
                return Some((place, position));
            }
            from = 0;
        }
        None
    }

    fn scan_compact<'a>(
        &'a self,
        places: Range<usize>,
        from: u32,
        limit: usize,
        visited: &mut usize,
        f: &mut impl FnMut(EntryRef<'a>),
    ) -> Option<(usize, u32)> {
        let mut at = compact_position(places.start, from);
        loop {
            // One bucket at a time, as it may hold keys of slots outside the range.
            at = self.tables[0].scan(at, 1, &mut 0, &mut |entry| {
                if places.contains(&slot_of(entry.key()).place_in_stripe()) {
                    *visited += 1;
                    f(entry);
                }
            })?;
            let (place, position) = split_compact_position(at);
            if place >= places.end {
                return None;
            }
            if *visited >= limit {
                return Some((place, position));
            }
        }
    }

    /// Returns the number of entries in a slot. The stripe must not be empty.
    pub(super) fn slot_len(&self, slot: Slot) -> usize {
        let place = slot.place_in_stripe();
        if self.is_per_slot() {
            return self.tables[place].len();
        }
        let mut len = 0;
        self.scan_compact(place..place + 1, 0, usize::MAX, &mut len, &mut |_| {});
        len
    }

    /// Samples a stripe: calls `f` for `count` consecutive entries, only those with a TTL if
    /// `expiring_only`, wrapping around at the end. `index` picks the start and must be below the
    /// number of eligible entries, which `count` must not exceed. If `index` is uniform, every
    /// entry is equally likely to be visited: see [`SlotTable::entries_from_random`]. `random` is
    /// the state of the random generator.
    pub(super) fn sample<'a>(
        &'a self,
        mut index: usize,
        count: usize,
        expiring_only: bool,
        random: &mut u64,
        f: &mut impl FnMut(EntryRef<'a>),
    ) {
        let eligible = self.tables.iter().map(|table| table.eligible(expiring_only));
        let first = part_with(&mut index, eligible);
        let others = self.tables[first + 1..].iter().chain(&self.tables);
        let mut entries = self.tables[first]
            .entries_from_random(index, expiring_only, random)
            .chain(others.flat_map(|table| table.entries(expiring_only)))
            .take(count);
        // The iterator prefetches each entry, so the cache misses of a batch overlap.
        const BATCH: usize = 8;
        for _ in 0..count.div_ceil(BATCH) {
            let batch: [_; BATCH] = std::array::from_fn(|_| entries.next());
            batch.into_iter().flatten().for_each(&mut *f);
        }
    }
}
