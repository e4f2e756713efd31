//! The hash tables of one stripe in one database, with the indexes for active expiry.
//!
//! A block has one of three forms, so that its memory is proportional to its keys:
//!
//! - **Empty**: no tables.
//! - **Compact**: one table for all 64 slots. A position there starts with the six bits of the
//!   slot, so the table has the same order as 64 tables, and scan cursors work for both forms.
//! - **Per slot**: a table for each slot.
//!
//! A change of form moves about [`COMPACT_LEN_MAX`] entries at most.

use std::ops::Range;

use super::due_times::DueTimes;
use super::entry::EntryRef;
use super::expiry_queue::ExpiryQueue;
use super::key::{Hasher, Key, Positions, compact_position, split_compact_position};
use super::sums::Sums;
use super::table::{SlotTable, part_with};
use crate::slot::{BLOCK_SLOTS, Slot, slot_of};

/// A compact block with this many entries gets a table per slot.
const COMPACT_LEN_MAX: usize = 512;

/// A block with this few entries is compact. They fit one table even if all are of one slot.
const COMPACT_LEN_ALWAYS: usize = 32;

#[derive(Default)]
pub(super) struct Block {
    /// None, one, or [`BLOCK_SLOTS`].
    pub(super) tables: Box<[SlotTable]>,
    pub(super) due_keys: Option<Box<DueKeys>>,
    /// Refers to entries by table and position, so a change of form discards it.
    pub(super) expiry_queue: Option<Box<ExpiryQueue>>,
}

/// See [`super::due_times`].
#[derive(Default)]
pub(super) struct DueKeys {
    pub(super) field_expiries: DueTimes,
    pub(super) own_expiries: DueTimes,
}

impl Block {
    #[inline]
    pub(super) fn is_per_slot(&self) -> bool {
        self.tables.len() == BLOCK_SLOTS
    }

    /// The index in `tables` for the keys of a slot.
    #[inline]
    pub(super) fn table_number(&self, slot: Slot) -> usize {
        if self.is_per_slot() { slot.place_in_block() } else { 0 }
    }

    /// The table for the keys of a slot. In a compact block it has those of other slots too.
    #[inline]
    pub(super) fn table(&self, slot: Slot) -> Option<&SlotTable> {
        if self.is_per_slot() {
            return Some(&self.tables[slot.place_in_block()]);
        }
        self.tables.first()
    }

    #[inline]
    pub(super) fn table_mut(&mut self, slot: Slot) -> Option<&mut SlotTable> {
        if self.is_per_slot() {
            return Some(&mut self.tables[slot.place_in_block()]);
        }
        self.tables.first_mut()
    }

    /// The table of a key, and the key's position in it.
    #[inline]
    pub(super) fn locate(&self, key: &Key<'_>) -> Option<(&SlotTable, u32)> {
        if self.is_per_slot() {
            return Some((&self.tables[key.slot.place_in_block()], key.position()));
        }
        Some((self.tables.first()?, key.compact_position()))
    }

    #[inline]
    pub(super) fn positions<'a>(&self, hasher: &'a Hasher) -> Positions<'a> {
        Positions { hasher, is_compact: !self.is_per_slot() }
    }

    /// Changes a table, and updates the sums except for the entries' bytes and expiry times.
    #[inline]
    pub(super) fn change<R>(
        &mut self,
        sums: &Sums,
        number: usize,
        f: impl FnOnce(&mut SlotTable) -> R,
    ) -> R {
        let table = &mut self.tables[number];
        let before = table.counts();
        let result = f(table);
        let after = table.counts();
        sums.len.change(before.len, after.len);
        sums.expiring.change(before.expiring, after.expiring);
        sums.table_bytes.change(before.table_bytes, after.table_bytes);
        result
    }

    /// The number of tables that the block needs before an insertion, if it has another number.
    #[inline]
    pub(super) fn tables_to_grow(&self) -> Option<usize> {
        if self.is_per_slot() {
            return None;
        }
        let Some(table) = self.tables.first() else { return Some(1) };
        let counts = table.counts();
        // The keys of one hash tag crowd into 1/64 of the positions, which inflates the table. An
        // ordinary table shrinks before it reaches 40 bytes per entry.
        let is_crowded = counts.table_bytes > 40 * counts.len + 256;
        let is_full = counts.len >= COMPACT_LEN_MAX;
        (is_full || is_crowded && counts.len > COMPACT_LEN_ALWAYS).then_some(BLOCK_SLOTS)
    }

    /// The number of tables that are enough for `len` entries, if the block has more.
    #[inline]
    pub(super) fn tables_to_shrink(&self, len: usize) -> Option<usize> {
        let enough = len.min(1);
        (len <= COMPACT_LEN_ALWAYS && self.tables.len() > enough).then_some(enough)
    }

    /// Changes the form: moves all entries to `count` new tables.
    pub(super) fn rebuild(&mut self, hasher: &Hasher, sums: &Sums, count: usize) {
        let old =
            std::mem::replace(&mut self.tables, (0..count).map(|_| SlotTable::new()).collect());
        let positions = self.positions(hasher);
        for entry in old.into_iter().flat_map(SlotTable::into_entries) {
            let key = entry.get().key();
            let (number, position) = (self.table_number(slot_of(key)), positions.of(key));
            self.tables[number].insert(position, entry, positions);
        }
        self.expiry_queue = None;
        if count == 0 {
            self.due_keys = None;
        }
        sums.table_bytes.set(self.memory_bytes());
    }

    /// Bytes of the tables and the expiry queue.
    pub(super) fn memory_bytes(&self) -> usize {
        let buckets: usize = self.tables.iter().map(|table| table.counts().table_bytes).sum();
        size_of_val(&*self.tables) + buckets + self.expiry_queue_bytes()
    }

    pub(super) fn expiry_queue_bytes(&self) -> usize {
        self.expiry_queue.as_ref().map_or(0, |queue| queue.memory_bytes())
    }

    /// Records when the next field of the hash at `key` expires.
    pub(super) fn set_field_expiry(&mut self, sums: &Sums, key: &[u8], next: Option<i64>) {
        let field_expiries = &mut self.due_keys.get_or_insert_default().field_expiries;
        field_expiries.set(key, next);
        sums.field_expiries.set(field_expiries.len());
    }

    /// Visits the entries of a range of slots, given by their places in the block, from a position
    /// in the first slot on, until `visited` reaches `limit`. Returns the place and position to
    /// continue from, or `None` at the end of the range. The block must not be empty.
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
                if places.contains(&slot_of(entry.key()).place_in_block()) {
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

    /// Number of entries of a slot. The block must not be empty.
    pub(super) fn slot_len(&self, slot: Slot) -> usize {
        let place = slot.place_in_block();
        if self.is_per_slot() {
            return self.tables[place].len();
        }
        let mut len = 0;
        self.scan_compact(place..place + 1, 0, usize::MAX, &mut len, &mut |_| {});
        len
    }

    /// Visits `count` consecutive entries, wrapping around at the end of the block. `count` and
    /// `index` must not exceed the number of eligible entries. If `index` is uniform, every entry
    /// is equally likely to be visited: see [`SlotTable::entries_from_random`].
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
