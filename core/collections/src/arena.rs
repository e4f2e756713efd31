//! A log-structured arena that stores all records of one collection.
//!
//! A record is a byte string that gets a [`RecordId`] when it is pushed. Records are stored
//! consecutively in pages of 64 KiB. A collection of a million short members therefore needs only a
//! few hundred allocations, is iterated in memory order, and is freed quickly.
//!
//! **Garbage collection.** Freeing a record only marks it as dead. [`Arena::tidy`] reclaims the
//! memory of dead records and reports the new IDs of the records that it moves. This is a
//! single-threaded form of log-structured memory (Rumble, Kejriwal and Ousterhout, FAST '14).
//!
//! **Limit.** A record ID has 32 bits: a page number and an offset in units of four bytes. This
//! limits an arena to 16 GiB of records. Payloads over 1 KiB do not count towards the limit: each
//! is a separate allocation (an *external* payload) that the page refers to.
//!
//! **Clones** share all pages and external payloads with the original, copy-on-write. Cloning costs
//! one step per page and per 64 external payloads. Random writes would soon copy every page, so a
//! large shared page is *frozen*: freeing a record sets a bit beside the page, and a replacement is
//! appended. Only the page that is appended to is copied, and those that [`Arena::get_mut`] changes.
//!
//! A record consists of a header of one or two bytes, the payload, and zero padding to a multiple
//! of four bytes:
//!
//! | bits of the first byte | meaning |
//! | --- | --- |
//! | 7 | the record is dead |
//! | 6 | a second byte holds bits 6…13 of the length |
//! | 0…5 | the low bits of the payload's length |
//!
//! A length of 16,383 marks an external payload, whose index follows in bytes 4…7.
//!
//! Deliberately absent: the meaning of the bytes, and lookup by content. See
//! [`records`](super::records).

mod gc;
mod iter;
mod page;

use gc::CollectorState;
use iter::LiveRecords;
use page::{
    EXTERNAL_RECORD_BYTES, Header, PAGE_BYTES, PAGE_RECORDS_BYTES, PAYLOAD_MAX, Page, UNIT_BYTES,
    capacity_for,
};

use super::cow::{COUNTS_BYTES, CopyOnWrite};
use super::pool::Pool;
use crate::defrag::{Defragment, Mover};

/// The number of low bits of an arena record's ID that hold its offset in its page. The page number
/// is in the remaining bits.
const UNITS_BITS: u32 = (PAGE_BYTES / UNIT_BYTES).trailing_zeros();

/// The maximum number of pages in the arena that stores one large collection's members, as limited
/// by 32-bit record IDs.
const PAGES_MAX: usize = 1 << (u32::BITS - UNITS_BITS);

/// The bytes of a collection's arena that commands may fill. The rest is reserved for garbage
/// collection, which opens a page before it frees one, and for the unused end of the last page.
pub const USABLE_BYTES: usize = (PAGES_MAX - 16) * PAGE_BYTES;

/// An upper bound on the arena page bytes needed to store `count` records whose payloads total
/// `payload_bytes`, including headers and wasted space.
#[inline]
pub fn bytes_for(count: usize, payload_bytes: usize) -> usize {
    let record_bytes = payload_bytes.min(count * PAYLOAD_MAX) + count * EXTERNAL_RECORD_BYTES;
    // A page is closed when the next record does not fit, which wastes less than a fourteenth.
    record_bytes + record_bytes / 8
}

/// Identifies a record (one member or field) in a collection's arena. It is valid until the record
/// is freed or [`Arena::tidy`] reports a new ID for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordId(u32);

impl RecordId {
    /// Returns the ID as a plain integer, for compact storage.
    #[inline]
    pub fn to_bits(self) -> u32 {
        self.0
    }

    /// Converts an integer from [`Self::to_bits`] back to an ID. With any other integer the arena
    /// panics or returns garbage.
    #[inline]
    pub fn from_bits(bits: u32) -> RecordId {
        RecordId(bits)
    }

    #[inline]
    fn new(page: usize, at: usize) -> RecordId {
        RecordId((page as u32) << UNITS_BITS | (at / UNIT_BYTES) as u32)
    }

    #[inline]
    fn page(self) -> usize {
        (self.0 >> UNITS_BITS) as usize
    }

    /// The byte offset in its arena page of the record that this ID identifies.
    #[inline]
    fn at(self) -> usize {
        (self.0 & ((1 << UNITS_BITS) - 1)) as usize * UNIT_BYTES
    }
}

#[derive(Clone, Debug, Default)]
pub struct Arena {
    pages: Vec<Page>,
    /// The indexes of the arena's freed pages, for reuse.
    free_pages: Vec<u32>,
    /// The index of the arena page that new records are appended to. Meaningless while there are no
    /// pages.
    head: usize,
    /// The record payloads that are too long for an arena page, each in its own allocation. Freed
    /// entries are empty.
    away: Pool<CopyOnWrite<[u8]>>,
    free_external: Vec<u32>,
    /// Bytes of the arena's records that have not been freed.
    live: usize,
    /// Bytes of all records in the arena's pages, including freed ones that are not yet garbage
    /// collected.
    used: usize,
    /// Bytes allocated for the arena's pages and for the long payloads stored outside them.
    allocated: usize,
    tidying: CollectorState,
}

impl Arena {
    /// Whether the arena has room for another record of any length. If not, [`Self::push`] may
    /// panic.
    pub fn has_room(&self) -> bool {
        self.pages.len() < PAGES_MAX - 1 || !self.free_pages.is_empty()
    }

    /// Bytes of the arena's 16 GiB address space in use, counted in whole pages.
    #[inline]
    pub fn arena_bytes(&self) -> usize {
        (self.pages.len() - self.free_pages.len()) * PAGE_BYTES
    }

    /// Allocated memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.allocated
            + self.pages.capacity() * size_of::<Page>()
            + self.away.memory_bytes()
            + (self.free_pages.capacity() + self.free_external.capacity()) * size_of::<u32>()
    }

    /// Returns the payload of a record.
    ///
    /// # Panics
    /// May panic if `id` does not identify a record.
    #[inline(always)]
    pub fn get(&self, id: RecordId) -> &[u8] {
        self.payload(self.pages[id.page()].record(id.at()))
    }

    /// Returns the payload of the record at the start of `record`.
    #[inline(always)]
    fn payload<'a>(&'a self, record: &'a [u8]) -> &'a [u8] {
        match Header::short(record[0]) {
            Some(payload) => &record[payload],
            None => self.get_long(record),
        }
    }

    fn get_long<'a>(&'a self, record: &'a [u8]) -> &'a [u8] {
        let header = Header::read(record);
        match header.away(record) {
            Some(number) => &self.away[number],
            None => &record[header.payload()],
        }
    }

    /// Returns the allocation that contains a record's payload.
    pub(crate) fn allocation(&self, id: RecordId) -> &CopyOnWrite<[u8]> {
        let page = &self.pages[id.page()];
        let record = page.record(id.at());
        Header::read(record).away(record).map_or(page.memory(), |number| &self.away[number])
    }

    /// Whether modifying the record in place would copy a large page.
    #[inline]
    pub fn is_frozen(&self, id: RecordId) -> bool {
        self.pages[id.page()].is_frozen()
    }

    /// Returns the payload of a record for modification in place.
    #[inline]
    pub fn get_mut(&mut self, id: RecordId) -> &mut [u8] {
        let record = self.pages[id.page()].record_mut(id.at());
        let header = Header::read(record);
        match header.away(record) {
            Some(number) => self.away[number].to_mut(),
            None => &mut record[header.payload()],
        }
    }

    /// Appends a record whose payload is the concatenation of `parts`.
    ///
    /// # Panics
    /// If the arena is full. See [`Self::has_room`].
    #[inline]
    pub fn push(&mut self, parts: &[&[u8]]) -> RecordId {
        let length = parts.iter().map(|part| part.len()).sum();
        if length > PAYLOAD_MAX {
            return self.push_external(parts);
        }
        let header = Header::new(length);
        let page = self.page_for(header.size());
        let at = page.push(header, parts);
        self.live += header.size();
        self.used += header.size();
        RecordId::new(self.head, at)
    }

    fn push_external(&mut self, parts: &[&[u8]]) -> RecordId {
        let payload = CopyOnWrite::from_parts(parts);
        self.allocated += external_bytes(&payload);
        let number = match self.free_external.pop() {
            Some(number) => {
                self.away[number] = payload;
                number
            }
            None => self.away.push(payload),
        };
        let at = self.page_for(EXTERNAL_RECORD_BYTES).push_external(number);
        self.live += EXTERNAL_RECORD_BYTES;
        self.used += EXTERNAL_RECORD_BYTES;
        RecordId::new(self.head, at)
    }

    /// Replaces an arena record's payload in place with the concatenation of `parts`. Returns
    /// `false`, leaving it unchanged, if its page is frozen or the new payload needs a record of
    /// another size.
    #[inline]
    pub fn overwrite(&mut self, id: RecordId, parts: &[&[u8]]) -> bool {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let page = &mut self.pages[id.page()];
        if page.is_frozen() {
            return false;
        }
        let record = page.record_mut(id.at());
        let header = Header::read(record);
        if let Some(number) = header.away(record) {
            if length <= PAYLOAD_MAX {
                return false;
            }
            let payload = &mut self.away[number];
            self.allocated = self.allocated - payload.len() + length;
            *payload = CopyOnWrite::from_parts(parts);
            return true;
        }
        if length > PAYLOAD_MAX || Header::new(length).size() != header.size() {
            return false;
        }
        page::write(&mut record[..header.size()], Header::new(length), parts);
        true
    }

    /// Marks an arena record as dead, for later garbage collection. A long payload that is stored
    /// outside the page is freed at once.
    pub fn free(&mut self, id: RecordId) {
        let page = &mut self.pages[id.page()];
        debug_assert!(!page.header(id.at()).is_dead(), "a record was freed twice");
        page.mark_dead(id.at());
        let record = page.record(id.at());
        let header = Header::read(record);
        if let Some(number) = header.away(record) {
            self.allocated -= external_bytes(&std::mem::take(&mut self.away[number]));
            self.free_external.push(number);
        }
        self.count_dead(id.page(), header.size());
        self.owe(header.size());
    }

    /// Accounts for `size` bytes of newly freed records in arena page `number`, and releases the
    /// page if no live records remain.
    fn count_dead(&mut self, number: usize, size: usize) {
        let page = &mut self.pages[number];
        page.count_dead(size);
        self.live -= size;
        if page.live() > 0 {
            return;
        }
        self.used -= page.len();
        if number == self.head {
            page.clear();
        } else {
            self.allocated -= std::mem::take(page).allocated_bytes();
            self.free_pages.push(number as u32);
            self.on_page_freed(number);
        }
    }

    /// Returns the arena page to append records to, after growing it or starting a new one if it
    /// lacks room for `size` bytes.
    #[inline]
    fn page_for(&mut self, size: usize) -> &mut Page {
        if self.pages.get(self.head).is_none_or(|page| page.room() < size) {
            self.make_room(size);
        }
        &mut self.pages[self.head]
    }

    #[cold]
    fn make_room(&mut self, size: usize) {
        // Size pages by the current contents: a page starts at, and grows by, an eighth of the live
        // bytes. Beside long records, that would be most of the overhead.
        const LONG_RECORD_BYTES: usize = 256;
        let ahead = self.live / if size > LONG_RECORD_BYTES { 16 } else { 8 };
        match self.pages.get_mut(self.head) {
            Some(page) if page.len() + size <= PAGE_RECORDS_BYTES => {
                self.allocated -= page.allocated_bytes();
                page.grow(capacity_for(page.len() + size.max(ahead)));
                self.allocated += page.allocated_bytes();
            }
            _ => self.open_page(size.max(ahead)),
        }
    }

    /// Starts a new arena page to append records to, with room for `bytes`, capped at the maximum
    /// page size.
    fn open_page(&mut self, bytes: usize) {
        let mut page = Page::default();
        page.grow(capacity_for(bytes));
        self.allocated += page.allocated_bytes();
        match self.free_pages.pop() {
            Some(number) => {
                self.head = number as usize;
                self.pages[self.head] = page;
            }
            None => {
                assert!(
                    self.pages.len() < PAGES_MAX,
                    "a collection has more than 16 GiB of records"
                );
                self.head = self.pages.len();
                if self.pages.is_empty() {
                    // Most collections never get a second page.
                    self.pages.reserve_exact(1);
                }
                self.pages.push(page);
            }
        }
    }

    /// Iterates over the ID and payload of each live record in the arena, in memory order.
    pub fn iter(&self) -> impl Iterator<Item = (RecordId, &[u8])> {
        self.iter_from(RecordId(0))
    }

    /// Iterates over the ID and payload of the arena's live records in memory order, like
    /// [`Self::iter`], but starts at the record `first`.
    pub fn iter_from(&self, first: RecordId) -> impl Iterator<Item = (RecordId, &[u8])> {
        LiveRecords { arena: self, page: first.page(), at: first.at() }
    }

    /// Frees about `budget` of the arena's pages and separately stored payloads, to drop it
    /// incrementally. Returns whether any remain. All records are invalid after the first call.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.pages.truncate(self.pages.len().saturating_sub(budget));
        for _ in 0..budget {
            if self.away.pop().is_none() {
                break;
            }
        }
        let is_left = !self.pages.is_empty() || !self.away.is_empty();
        if !is_left {
            *self = Arena::default();
        }
        is_left
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        let (mut live, mut used, mut allocated) = (0, 0, 0);
        for (number, page) in self.pages.iter().enumerate() {
            let records = page.all_records().collect::<Vec<_>>();
            let size = |dead| {
                let wanted = records.iter().filter(|(_, header, _)| header.is_dead() == dead);
                wanted.map(|(_, header, _)| header.size()).sum::<usize>()
            };
            assert_eq!(page.live(), size(false));
            assert_eq!(page.len(), size(false) + size(true));
            assert!(page.live() > 0 || page.len() == 0);
            let is_free = self.free_pages.contains(&(number as u32));
            assert_eq!(page.capacity() == 0 && number != self.head, is_free, "page {number}");
            live += page.live();
            used += page.len();
            allocated += page.allocated_bytes();
        }
        allocated +=
            (0..self.away.len()).map(|number| external_bytes(&self.away[number])).sum::<usize>();
        assert_eq!((live, used, allocated), (self.live, self.used, self.allocated));
    }
}

/// Bytes allocated for a record payload that is too long for an arena page and is stored
/// separately.
fn external_bytes(payload: &CopyOnWrite<[u8]>) -> usize {
    if payload.is_empty() { 0 } else { payload.len() + COUNTS_BYTES }
}

impl Defragment for Arena {
    fn defragment(&mut self, mover: &mut Mover) {
        mover.vec(&mut self.pages);
        mover.vec(&mut self.free_pages);
        mover.vec(&mut self.free_external);
        mover.parts(self.pages.iter_mut(), |mover, page| page.defragment(mover));
        self.away.defragment(mover, |mover, payload| {
            payload.defragment(mover);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Push(usize, u8),
        Overwrite(usize, usize, u8),
        Free(usize),
    }

    fn length() -> impl Strategy<Value = usize> {
        prop_oneof![20 => 0..70usize, 4 => 0..600usize, 1 => 900..1_200usize]
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (length(), any::<u8>()).prop_map(|(length, byte)| Step::Push(length, byte)),
            1 => (any::<usize>(), length(), any::<u8>())
                .prop_map(|(which, length, byte)| Step::Overwrite(which, length, byte)),
            3 => any::<usize>().prop_map(Step::Free),
        ]
    }

    /// Applies the steps to an arena and to a plain map from ID to bytes, and compares them.
    fn check(steps: &[Step]) {
        let mut arena = Arena::default();
        let mut model: BTreeMap<RecordId, Vec<u8>> = BTreeMap::new();
        for step in steps {
            match *step {
                Step::Push(length, byte) => {
                    let (front, back) = (vec![byte; length / 2], vec![!byte; length - length / 2]);
                    let id = arena.push(&[&front, &back]);
                    assert_eq!(model.insert(id, [front, back].concat()), None);
                }
                Step::Overwrite(which, length, byte) => {
                    let Some((&id, bytes)) = nth(&mut model, which) else { continue };
                    let new = vec![byte; length];
                    if arena.overwrite(id, &[&new]) {
                        *bytes = new;
                    } else {
                        assert_ne!(bytes.len(), length, "the same length always fits");
                    }
                }
                Step::Free(which) => {
                    let Some((&id, _)) = nth(&mut model, which) else { continue };
                    model.remove(&id);
                    arena.free(id);
                }
            }
            arena.tidy(|payload, old, new| {
                let bytes = model.remove(&old).expect("only live records are moved");
                assert_eq!(payload, bytes);
                assert_eq!(model.insert(new, bytes), None);
            });
            arena.check_invariants();
        }
        for (&id, bytes) in &model {
            assert_eq!(arena.get(id), bytes);
            assert_eq!(arena.get_mut(id), bytes);
        }
        let all: BTreeMap<RecordId, Vec<u8>> =
            arena.iter().map(|(id, payload)| (id, payload.to_vec())).collect();
        assert_eq!(all, model);
        assert!(
            model
                .keys()
                .all(|&id| arena.iter_from(id).eq(arena.iter().filter(|each| each.0 >= id)))
        );
        // A clone is unaffected by changes to the original.
        let clone = arena.clone();
        for (number, &id) in model.keys().enumerate() {
            match number % 3 {
                0 => arena.free(id),
                1 => arena.get_mut(id).fill(7),
                _ => drop(arena.overwrite(id, &[&[8; 20]])),
            }
        }
        arena.push(&[&[9; 5000]]);
        arena.tidy(|_, _, _| {});
        arena.check_invariants();
        clone.check_invariants();
        drop(arena);
        assert!(clone.iter().eq(model.iter().map(|(&id, payload)| (id, &payload[..]))));
    }

    fn nth(
        model: &mut BTreeMap<RecordId, Vec<u8>>,
        which: usize,
    ) -> Option<(&RecordId, &mut Vec<u8>)> {
        let index = which.checked_rem(model.len())?;
        model.iter_mut().nth(index)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn arena_behaves_like_a_map(steps in prop::collection::vec(step(), 0..400)) {
            check(&steps);
        }
    }

    #[test]
    fn payloads_near_header_and_page_limits_round_trip() {
        let mut arena = Arena::default();
        let lengths = (0..200).chain(4_000..4_200).chain([65_535, 65_536, 70_000]);
        let payloads: Vec<Vec<u8>> =
            lengths.map(|length| (0..length).map(|index| index as u8 | 1).collect()).collect();
        let ids: Vec<RecordId> = payloads.iter().map(|payload| arena.push(&[payload])).collect();
        arena.check_invariants();
        for (id, payload) in ids.into_iter().zip(&payloads) {
            assert_eq!(arena.get(id), payload);
        }
    }

    #[test]
    fn small_arena_uses_little_memory() {
        let mut arena = Arena::default();
        for number in 0..200u32 {
            arena.push(&[b"member:", &number.to_le_bytes()]);
        }
        assert!(arena.memory_bytes() < 200 * 12 * 5 / 4 + 256, "{}", arena.memory_bytes());
    }

    #[test]
    fn memory_stays_bounded_under_churn() {
        for count in [10, 200, 20_000] {
            let mut arena = Arena::default();
            let mut ids: Vec<RecordId> =
                (0..count).map(|number: u32| arena.push(&[&number.to_le_bytes()[..]; 3])).collect();
            let mut random = 1u64;
            let mut memory_bytes_max = 0;
            for number in 0..count * 5 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let which = (random >> 33) as usize % ids.len();
                arena.free(ids[which]);
                ids[which] =
                    arena.push(&[&number.to_le_bytes(), &(which as u32).to_le_bytes(), b"...."]);
                arena.tidy(|payload, _, new| {
                    let which = u32::from_le_bytes(payload[4..8].try_into().unwrap());
                    // The initial records also hold their index at this offset.
                    ids[which as usize] = new;
                });
                memory_bytes_max = memory_bytes_max.max(arena.memory_bytes());
            }
            arena.check_invariants();
            assert_eq!(arena.iter().count(), count as usize);
            let wanted = count as usize * 16;
            let most = wanted * 4 / 3 + wanted.min(2 << 16) + 4_096;
            assert!(memory_bytes_max < most, "{memory_bytes_max} for {wanted}");
        }
    }

    #[test]
    fn nearly_emptied_arena_releases_memory() {
        let mut arena = Arena::default();
        let mut ids: BTreeMap<u32, RecordId> = (0..50_000)
            .map(|number: u32| (number, arena.push(&[&number.to_le_bytes()[..]; 4])))
            .collect();
        let full = arena.memory_bytes();
        for number in 0..49_900 {
            arena.free(ids.remove(&(number * 7 % 50_000)).unwrap());
            arena.tidy(|payload, old, new| {
                let number = u32::from_le_bytes(payload[..4].try_into().unwrap());
                assert_eq!(ids.insert(number, new), Some(old));
            });
        }
        arena.check_invariants();
        assert!(arena.memory_bytes() < full / 50, "{} of {full}", arena.memory_bytes());
    }

    #[test]
    fn incremental_drop_frees_everything() {
        let mut arena = Arena::default();
        for number in 0..30_000u32 {
            arena.push(&[&number.to_le_bytes()[..]; 4]);
        }
        arena.push(&[&[1; 100_000]]);
        let mut steps = 1;
        while arena.drop_some(2) {
            steps += 1;
        }
        assert!((3..20).contains(&steps), "{steps}");
        assert_eq!(arena.memory_bytes(), 0);
        arena.check_invariants();
    }
}
