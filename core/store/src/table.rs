//! The hash table of one slot: a single segment, or many with extendible hashing.
//!
//! A slot usually holds at most a few thousand entries, which fit in one segment. A single hash
//! tag, however, can put millions of keys into a slot. A directory then maps the leading bits of a
//! position to the segment for that range. A full segment is split in two, and two nearly empty
//! neighbours are merged. No resize therefore moves more than a few thousand entries, however large
//! the slot is. (Doubling the directory copies twelve bytes per segment.)

use std::ops::Range;

use ringfort_collections::defrag::Mover;

use super::buckets::{BucketAddress, ENTRIES_MAX, WordLocation};
use super::entry::{EntryRef, OwnedEntry};
use super::expiry_queue::ExpiryStep;
use super::segment::Segment;
use super::table_address::{SegmentAddresses, TableAddress};
use crate::position::Positions;
use crate::random::{below, next_random};

/// The maximum depth of extendible hashing: the number of times that a hash table segment's range
/// of hashes is halved. Further splits would be needed only for many nearly identical hashes, which
/// a secretly seeded hash does not produce.
const DEPTH_MAX: u32 = 24;

/// Two neighbouring segments of a hash table are merged if together they hold at most this many
/// entries. This is well below the size at which a segment splits.
const MERGE_LEN_MAX: usize = 1_024;

/// The number of removals between two attempts to merge a hash table segment with its buddy, the
/// segment that it was split from.
const MERGE_EVERY: usize = 32;

/// The hash table for the keys of one slot, or of a whole stripe that has few keys. This header
/// fills an aligned half of a cache line, so reading it costs at most one cache miss.
#[repr(align(32))]
pub(super) struct SlotTable(TableForm);

const _: () = assert!(size_of::<SlotTable>() == 32);

enum TableForm {
    /// A hash table that consists of a single segment (bucket array), which may be empty.
    Single(Segment),
    Split(Box<SegmentDirectory>),
}

/// The location of an entry in a hash table: its segment, and its bucket cell there. It is valid
/// until the table is modified.
#[derive(Clone, Copy)]
pub(super) struct TableLocation {
    segment: u32,
    place: WordLocation,
}

impl TableLocation {
    /// Returns the location that stands for a point read's copy number `index`.
    pub(super) fn of_copy(index: usize) -> TableLocation {
        TableLocation { segment: index as u32, place: WordLocation::default() }
    }

    pub(super) fn copy_index(self) -> usize {
        self.segment as usize
    }
}

/// The segments of a table that has been split, with the sums of their counters.
struct SegmentDirectory {
    /// The directory of an extendible hash table: maps the leading `depth` bits of a key's hash
    /// position to the index of its segment in `parts`. Has `2^depth` elements.
    index: Vec<u32>,
    depth: u32,
    parts: Vec<SegmentRange>,
    /// `index` in the form that other workers read.
    addresses: SegmentAddresses,
    len: usize,
    expiring: usize,
    bucket_bytes: usize,
}

/// A segment of an extendible hash table, and the range of key hashes (positions) that it holds:
/// those whose leading `depth` bits equal `prefix`.
struct SegmentRange {
    segment: Segment,
    prefix: u32,
    depth: u32,
}

/// The entry and byte counts of one hash table, which are added to its stripe's counters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TableCounts {
    pub(super) len: usize,
    pub(super) expiring: usize,
    pub(super) table_bytes: usize,
}

impl SlotTable {
    pub(super) fn new() -> SlotTable {
        SlotTable(TableForm::Single(Segment::new()))
    }

    /// Sizes an empty table for `len` entries.
    pub(super) fn reserve(&mut self, len: usize) {
        if let TableForm::Single(segment) = &mut self.0 {
            segment.reserve(len);
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        match &self.0 {
            TableForm::Single(segment) => segment.len(),
            TableForm::Split(directory) => directory.len,
        }
    }

    #[inline]
    pub(super) fn counts(&self) -> TableCounts {
        match &self.0 {
            TableForm::Single(segment) => TableCounts {
                len: segment.len(),
                expiring: segment.expiring(),
                table_bytes: segment.memory_bytes(),
            },
            TableForm::Split(directory) => TableCounts {
                len: directory.len,
                expiring: directory.expiring,
                table_bytes: directory.memory_bytes(),
            },
        }
    }

    /// Returns the number of entries eligible for sampling: all, or only those with a TTL.
    #[inline]
    pub(super) fn eligible(&self, expiring_only: bool) -> usize {
        match &self.0 {
            TableForm::Single(segment) => segment.eligible(expiring_only),
            TableForm::Split(directory) if expiring_only => directory.expiring,
            TableForm::Split(directory) => directory.len,
        }
    }

    pub(super) fn find(&self, position: u32, key: &[u8]) -> Option<TableLocation> {
        self.get(position, key).map(|(place, _)| place)
    }

    #[inline(always)]
    pub(super) fn get(&self, position: u32, key: &[u8]) -> Option<(TableLocation, EntryRef<'_>)> {
        let (number, segment, local) = self.segment_of(position);
        let (place, entry) = segment.get(local, key)?;
        Some((TableLocation { segment: number, place }, entry))
    }

    /// Returns the number of the segment that covers the key hash `position`, the segment, and the
    /// position within it.
    #[inline(always)]
    fn segment_of(&self, position: u32) -> (u32, &Segment, u32) {
        match &self.0 {
            TableForm::Single(segment) => (0, segment, position),
            TableForm::Split(directory) => {
                let (number, part) = directory.part(position);
                (number, &part.segment, part.local(position))
            }
        }
    }

    /// Finds the first entry whose tag matches the key hash `position` and for which `is_match`
    /// returns `true`. See [`Segment::find_by`].
    pub(super) fn find_by(
        &self,
        position: u32,
        is_match: impl FnMut(EntryRef<'_>) -> bool,
    ) -> Option<TableLocation> {
        let (number, segment, local) = self.segment_of(position);
        Some(TableLocation { segment: number, place: segment.find_by(local, is_match)? })
    }

    #[inline]
    pub(super) fn entry(&self, place: TableLocation) -> EntryRef<'_> {
        match &self.0 {
            TableForm::Single(segment) => segment.entry(place.place),
            TableForm::Split(directory) => {
                directory.parts[place.segment as usize].segment.entry(place.place)
            }
        }
    }

    /// Calls `f` to modify the entry. `f` must not change its key.
    #[inline]
    pub(super) fn update<R>(
        &mut self,
        place: TableLocation,
        f: impl FnOnce(&mut OwnedEntry) -> R,
    ) -> R {
        match &mut self.0 {
            TableForm::Single(segment) => segment.update(place.place, f),
            TableForm::Split(directory) => {
                directory.change(place.segment, |part| part.segment.update(place.place, f))
            }
        }
    }

    /// Overwrites the short string at `place` with `value` without reallocating, and sets its
    /// access clock. Returns `false` and changes nothing if [`OwnedEntry::overwrite_same_shape`]
    /// does not apply, for example because the lengths differ.
    #[inline]
    pub(super) fn overwrite_same_shape(
        &mut self,
        place: TableLocation,
        value: &[u8],
        access: u32,
    ) -> bool {
        self.segment_mut(place).overwrite_same_shape(place.place, value, access)
    }

    pub(super) fn string_mut(&mut self, place: TableLocation) -> &mut [u8] {
        self.segment_mut(place).string_mut(place.place)
    }

    #[inline]
    fn segment_mut(&mut self, place: TableLocation) -> &mut Segment {
        match &mut self.0 {
            TableForm::Single(segment) => segment,
            TableForm::Split(directory) => &mut directory.parts[place.segment as usize].segment,
        }
    }

    /// Inserts an entry whose key is not present yet under the key hash `position`, and returns its
    /// location. Grows the hash table if needed, using `positions` to rehash keys.
    #[inline]
    pub(super) fn insert(
        &mut self,
        position: u32,
        mut entry: OwnedEntry,
        positions: Positions<'_>,
    ) -> TableLocation {
        loop {
            match &mut self.0 {
                TableForm::Single(segment) => match segment.insert(position, entry) {
                    Ok(place) => return TableLocation { segment: 0, place },
                    Err(back) => {
                        entry = back;
                        if !segment.grow(|entry| positions.of(entry.key())) {
                            let whole = std::mem::replace(segment, Segment::new());
                            let mut directory = Box::new(SegmentDirectory::new(whole));
                            directory.split(0, positions);
                            self.0 = TableForm::Split(directory);
                        }
                    }
                },
                TableForm::Split(directory) => {
                    let (number, _) = directory.part(position);
                    let inserted = directory.change(number, |part| {
                        let local = part.local(position);
                        part.segment.insert(local, entry)
                    });
                    match inserted {
                        Ok(place) => return TableLocation { segment: number, place },
                        Err(back) => {
                            entry = back;
                            if !directory.change(number, |part| part.grow(positions)) {
                                directory.split(number, positions);
                            }
                        }
                    }
                }
            }
        }
    }

    /// Removes the entry at `place` and returns it. May shrink the hash table, using `positions` to
    /// rehash keys. Invalidates the locations of all other entries.
    pub(super) fn remove(&mut self, place: TableLocation, positions: Positions<'_>) -> OwnedEntry {
        let entry = match &mut self.0 {
            TableForm::Single(segment) => segment.remove(place.place),
            TableForm::Split(directory) => {
                directory.change(place.segment, |part| part.segment.remove(place.place))
            }
        };
        self.tidy(place.segment, positions);
        entry
    }

    /// Releases memory after removals from a hash table's segment `number`: shrinks the segment,
    /// merges it with its neighbour, or drops the directory of segments.
    fn tidy(&mut self, number: u32, positions: Positions<'_>) {
        match &mut self.0 {
            TableForm::Single(segment) => {
                if segment.is_sparse() {
                    segment.shrink(|entry| positions.of(entry.key()));
                }
            }
            TableForm::Split(directory) => {
                directory.tidy(number, positions);
                if let [part] = &mut directory.parts[..] {
                    self.0 =
                        TableForm::Single(std::mem::replace(&mut part.segment, Segment::new()));
                }
            }
        }
    }

    /// Calls `f` for a hash table's entries in the order of their home buckets, starting at the key
    /// hash (position) `from`. Counts them in `visited`, and stops once that reaches `limit`.
    /// Returns the first position not visited, or `None` at the end.
    pub(super) fn scan<'a>(
        &'a self,
        from: u32,
        limit: usize,
        visited: &mut usize,
        f: &mut impl FnMut(EntryRef<'a>),
    ) -> Option<u32> {
        match &self.0 {
            TableForm::Single(segment) => segment.scan(from, limit, visited, f),
            TableForm::Split(directory) => {
                let mut from = from;
                loop {
                    let (_, part) = directory.part(from);
                    if let Some(local) = part.segment.scan(part.local(from), limit, visited, f) {
                        return Some(part.global(local));
                    }
                    from = part.end()?;
                    if *visited >= limit {
                        return Some(from);
                    }
                }
            }
        }
    }

    /// Visits all entries.
    pub(super) fn for_each<'a>(&'a self, f: &mut impl FnMut(EntryRef<'a>)) {
        self.segments().for_each(|segment| segment.for_each(f));
    }

    /// Iterates over a hash table's entries, or only those with a TTL if `expiring_only`. The order
    /// is stable while the table is not modified.
    pub(super) fn entries(&self, expiring_only: bool) -> impl Iterator<Item = EntryRef<'_>> {
        self.segments().flat_map(move |segment| segment.entries_from(0, expiring_only))
    }

    /// Iterates over a hash table's entries like [`Self::entries`], but from a random entry to the
    /// end, without wrapping around. Every entry is equally likely to be the first if `index` is
    /// uniform below their number. `random` is the state of the random generator.
    pub(super) fn entries_from_random<'a>(
        &'a self,
        mut index: usize,
        expiring_only: bool,
        random: &mut u64,
    ) -> impl Iterator<Item = EntryRef<'a>> + use<'a> {
        let (first, later): (&Segment, &[SegmentRange]) = match &self.0 {
            TableForm::Single(segment) => (segment, &[]),
            TableForm::Split(directory) => {
                let number = directory.random_part(&mut index, expiring_only, random);
                (&directory.parts[number].segment, &directory.parts[number + 1..])
            }
        };
        let later = later.iter().flat_map(move |part| part.segment.entries_from(0, expiring_only));
        let offset = first.random_offset(index, expiring_only, random);
        first.entries_from(offset, expiring_only).chain(later)
    }

    fn segments(&self) -> impl Iterator<Item = &Segment> {
        let (single, parts): (Option<&Segment>, &[SegmentRange]) = match &self.0 {
            TableForm::Single(segment) => (Some(segment), &[]),
            TableForm::Split(directory) => (None, &directory.parts),
        };
        single.into_iter().chain(parts.iter().map(|part| &part.segment))
    }

    /// Consumes the table and returns its entries in arbitrary order.
    pub(super) fn into_entries(self) -> Vec<OwnedEntry> {
        match self.0 {
            TableForm::Single(mut segment) => segment.take_all(),
            TableForm::Split(mut directory) => {
                directory.parts.iter_mut().flat_map(|part| part.segment.take_all()).collect()
            }
        }
    }

    /// Reallocates the buckets of the hash table segment that holds the key hash `position`, if
    /// that reduces fragmentation.
    pub(super) fn defragment_buckets(&mut self, position: u32, mover: &mut Mover) {
        match &mut self.0 {
            TableForm::Single(segment) => segment.defragment_buckets(mover),
            TableForm::Split(directory) => {
                let (number, _) = directory.part(position);
                directory.change(number, |part| part.segment.defragment_buckets(mover));
            }
        }
    }

    /// Removes the expired entries of the hash table segment that holds the hash position `from`,
    /// and passes its other entries with a TTL to `keep` (see [`Segment::expire`]). Returns the
    /// first position after that segment, or `None` at the end.
    pub(super) fn expire_segment(
        &mut self,
        from: u32,
        positions: Positions<'_>,
        step: &mut ExpiryStep,
        keep: &mut impl FnMut(EntryRef<'_>, i64),
    ) -> Option<u32> {
        let ExpiryStep { now, looked_at, removed, .. } = step;
        let removed_before = removed.len();
        let (number, next) = match &mut self.0 {
            TableForm::Single(segment) => {
                *looked_at += segment.expire(*now, removed, keep);
                (0, None)
            }
            TableForm::Split(directory) => {
                let (number, part) = directory.part(from);
                let next = part.end();
                // A segment without TTLs also counts as work, because there may be thousands.
                *looked_at +=
                    1 + directory.change(number, |part| part.segment.expire(*now, removed, keep));
                (number, next)
            }
        };
        if removed.len() > removed_before {
            // This may merge the segment with a neighbour, which does not change any position.
            self.tidy(number, positions);
        }
        next
    }

    /// Removes a segment from a discarded hash table, or returns `None` if that has no entries.
    pub(super) fn pop_segment(&mut self) -> Option<Segment> {
        match &mut self.0 {
            TableForm::Single(segment) => {
                (segment.len() > 0).then(|| std::mem::replace(segment, Segment::new()))
            }
            TableForm::Split(directory) => {
                let segment = directory.parts.pop()?.segment;
                directory.len -= segment.len();
                Some(segment)
            }
        }
    }

    /// Returns the address of the bucket array of the hash table segment that covers the key hash
    /// `position`, and that hash's position within the segment. Used for prefetching.
    #[inline]
    pub(super) fn bucket_address(&self, position: u32) -> (BucketAddress, u32) {
        match &self.0 {
            TableForm::Single(segment) => (segment.bucket_address(), position),
            TableForm::Split(directory) => {
                let (_, part) = directory.part(position);
                (part.segment.bucket_address(), part.local(position))
            }
        }
    }

    /// Returns the address to publish for other workers.
    #[inline]
    pub(super) fn address(&self) -> TableAddress {
        match &self.0 {
            TableForm::Single(segment) => TableAddress::of_segment(segment.bucket_address()),
            TableForm::Split(directory) => directory.addresses.address(),
        }
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn check_invariants(&self, positions: Positions<'_>) {
        let check = |segment: &Segment, prefix: u32, depth: u32| {
            segment.check_invariants(|entry| {
                let position = positions.of(entry.key());
                assert_eq!(u64::from(position) >> (32 - depth), u64::from(prefix));
                ((u64::from(position)) << depth) as u32
            });
        };
        match &self.0 {
            TableForm::Single(segment) => check(segment, 0, 0),
            TableForm::Split(directory) => {
                assert!(directory.parts.len() > 1);
                for (number, part) in directory.parts.iter().enumerate() {
                    check(&part.segment, part.prefix, part.depth);
                    let places =
                        directory.index.iter().filter(|&&other| other == number as u32).count();
                    assert_eq!(places, 1 << (directory.depth - part.depth));
                    assert_eq!(directory.part(part.global(0)).0, number as u32);
                    for position in [part.global(0), part.end().unwrap_or(0).wrapping_sub(1)] {
                        // SAFETY: the table is borrowed, so nothing is freed.
                        let published = unsafe { self.address().buckets(position) };
                        assert_eq!(published, self.bucket_address(position));
                    }
                }
                assert_eq!(directory.index.len(), 1 << directory.depth);
                assert_eq!(directory.len, self.segments().map(Segment::len).sum());
                assert_eq!(directory.expiring, self.segments().map(Segment::expiring).sum());
                assert_eq!(
                    directory.bucket_bytes,
                    self.segments().map(Segment::memory_bytes).sum()
                );
            }
        }
    }
}

/// Given the lengths of the consecutive parts of a sequence, returns which part contains item
/// `index`. Changes `index` to the item's index within that part.
///
/// # Panics
/// If the sequence is too short.
#[inline]
pub(super) fn part_with(index: &mut usize, lengths: impl Iterator<Item = usize>) -> usize {
    for (number, len) in lengths.enumerate() {
        if *index < len {
            return number;
        }
        *index -= len;
    }
    panic!("the index is beyond the last part");
}

impl SegmentRange {
    /// Converts a key's hash position in the whole table to its position within this segment, whose
    /// range must contain it.
    #[inline]
    fn local(&self, position: u32) -> u32 {
        position << self.depth
    }

    /// Converts a hash position within this segment back to one in the whole table: the smallest
    /// that [`Self::local`] maps to `local` or more.
    fn global(&self, local: u32) -> u32 {
        (u64::from(self.prefix) << (u32::BITS - self.depth)) as u32
            + local.div_ceil(1 << self.depth)
    }

    /// Returns the first hash position after the range of this hash table segment, or `None` if it
    /// is the last segment.
    fn end(&self) -> Option<u32> {
        u32::try_from((u64::from(self.prefix) + 1) << (u32::BITS - self.depth)).ok()
    }

    fn address(&self) -> (BucketAddress, u32) {
        (self.segment.bucket_address(), self.depth)
    }

    fn grow(&mut self, positions: Positions<'_>) -> bool {
        let depth = self.depth;
        self.segment.grow(|entry| positions.of(entry.key()) << depth)
    }

    /// Builds a hash table segment from `entries`, for the range of key hashes whose leading
    /// `depth` bits equal `prefix`.
    fn of(
        entries: Vec<OwnedEntry>,
        prefix: u32,
        depth: u32,
        positions: Positions<'_>,
    ) -> SegmentRange {
        let positioned =
            entries.into_iter().map(|entry| (positions.of(entry.get().key()) << depth, entry));
        let Ok(segment) = Segment::from_entries(positioned.collect()) else {
            panic!("more than 64 keys share 23 bits of a hash with a secret seed");
        };
        SegmentRange { segment, prefix, depth }
    }
}

impl SegmentDirectory {
    fn new(segment: Segment) -> SegmentDirectory {
        SegmentDirectory {
            index: vec![0],
            depth: 0,
            addresses: SegmentAddresses::new([(segment.bucket_address(), 0)].into_iter()),
            len: segment.len(),
            expiring: segment.expiring(),
            bucket_bytes: segment.memory_bytes(),
            parts: vec![SegmentRange { segment, prefix: 0, depth: 0 }],
        }
    }

    fn memory_bytes(&self) -> usize {
        size_of::<SegmentDirectory>()
            + self.index.capacity() * size_of::<u32>()
            + self.parts.capacity() * size_of::<SegmentRange>()
            + self.addresses.memory_bytes()
            + self.bucket_bytes
    }

    #[inline]
    fn part(&self, position: u32) -> (u32, &SegmentRange) {
        let number = self.index[(u64::from(position) >> (u32::BITS - self.depth)) as usize];
        (number, &self.parts[number as usize])
    }

    /// Calls `f` to modify segment `number` of a hash table, and updates the counters in the
    /// table's directory.
    #[inline]
    fn change<R>(&mut self, number: u32, f: impl FnOnce(&mut SegmentRange) -> R) -> R {
        let part = &mut self.parts[number as usize];
        self.len -= part.segment.len();
        self.expiring -= part.segment.expiring();
        self.bucket_bytes -= part.segment.memory_bytes();
        let buckets = part.segment.bucket_address();
        let result = f(part);
        if part.segment.bucket_address() != buckets {
            self.publish(number);
        }
        self.count(number);
        result
    }

    /// Returns the elements of the directory that point to segment `number`.
    fn elements_of(&self, number: u32) -> Range<usize> {
        let SegmentRange { prefix, depth, .. } = self.parts[number as usize];
        let width = 1 << (self.depth - depth);
        prefix as usize * width..(prefix as usize + 1) * width
    }

    /// Updates `addresses` after segment `number` or the size of the directory has changed.
    #[cold]
    fn publish(&mut self, number: u32) {
        let address = |number: &u32| self.parts[*number as usize].address();
        if self.addresses.len() == self.index.len() {
            self.addresses.set(self.elements_of(number), address(&number));
        } else {
            self.addresses = SegmentAddresses::new(self.index.iter().map(address));
        }
    }

    #[inline]
    fn count(&mut self, number: u32) {
        let segment = &self.parts[number as usize].segment;
        self.len += segment.len();
        self.expiring += segment.expiring();
        self.bucket_bytes += segment.memory_bytes();
    }

    /// Returns the index of a random hash table segment, chosen in proportion to its entries (those
    /// with a TTL if `expiring_only`), provided that `index` is uniform below their total. `index`
    /// becomes a uniform index within that segment.
    fn random_part(&self, index: &mut usize, expiring_only: bool, random: &mut u64) -> usize {
        // Rejection sampling takes a few attempts, unless eligible entries are rare.
        for _ in 0..self.parts.len() / 4 {
            let number = below(next_random(random), self.parts.len());
            let drawn = below(next_random(random), ENTRIES_MAX);
            if drawn < self.parts[number].segment.eligible(expiring_only) {
                *index = drawn;
                return number;
            }
        }
        part_with(index, self.parts.iter().map(|part| part.segment.eligible(expiring_only)))
    }

    /// Splits segment `number` of an extendible hash table into two, one for each half of its range
    /// of hashes.
    fn split(&mut self, number: u32, positions: Positions<'_>) {
        let SegmentRange { prefix, depth, .. } = self.parts[number as usize];
        assert!(depth < DEPTH_MAX, "more than 64 keys share 32 bits of a hash with a secret seed");
        if depth == self.depth {
            self.index = self.index.iter().flat_map(|&number| [number, number]).collect();
            self.depth += 1;
        }
        let entries = self.change(number, |part| part.segment.take_all());
        let is_upper = |entry: &OwnedEntry| {
            let position = positions.of(entry.get().key());
            position >> (u32::BITS - 1 - depth) & 1 == 1
        };
        let (upper, lower): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_upper);
        self.parts[number as usize] = SegmentRange::of(lower, prefix << 1, depth + 1, positions);
        self.count(number);
        self.publish(number);
        let new = self.parts.len() as u32;
        self.parts.push(SegmentRange::of(upper, prefix << 1 | 1, depth + 1, positions));
        self.count(new);
        self.point_to(new);
    }

    /// Points all directory elements of an extendible hash table that fall in the range of segment
    /// `number` to that segment.
    fn point_to(&mut self, number: u32) {
        let elements = self.elements_of(number);
        self.index[elements].fill(number);
        self.publish(number);
    }

    /// Shrinks segment `number` of a hash table, or merges it with its buddy, the segment that it
    /// was split from.
    fn tidy(&mut self, number: u32, positions: Positions<'_>) {
        let mut number = number;
        let len = |directory: &SegmentDirectory| directory.parts[number as usize].segment.len();
        // Try to merge only occasionally, because an attempt may fail.
        if len(self) % MERGE_EVERY != 0 {
            return self.shrink(number, positions);
        }
        while self.parts[number as usize].segment.len() <= MERGE_LEN_MAX / 2 {
            let Some(merged) = self.merge(number, positions) else { break };
            number = merged;
        }
        self.shrink(number, positions);
    }

    fn shrink(&mut self, number: u32, positions: Positions<'_>) {
        if self.parts[number as usize].segment.is_sparse() {
            self.change(number, |part| {
                let depth = part.depth;
                part.segment.shrink(|entry| positions.of(entry.key()) << depth);
            });
        }
    }

    /// Merges segment `number` of a hash table with its buddy, the other half of the range they
    /// were split from, and returns the merged segment's index. Returns `None` if they are too
    /// large, or if their entries are too clustered, as happens when keys are deleted in SCAN
    /// order.
    fn merge(&mut self, number: u32, positions: Positions<'_>) -> Option<u32> {
        let SegmentRange { prefix, depth, ref segment } = self.parts[number as usize];
        if depth == 0 {
            return None;
        }
        let other = self.index[((prefix ^ 1) as usize) << (self.depth - depth)];
        let buddy = &self.parts[other as usize];
        if buddy.depth != depth || segment.len() + buddy.segment.len() > MERGE_LEN_MAX {
            return None;
        }
        let mut half =
            self.change(other, |part| std::mem::replace(&mut part.segment, Segment::new()));
        let is_merged = self.change(number, |part| {
            part.segment.absorb(&mut half, |entry| positions.of(entry.key()) << (depth - 1))
        });
        if !is_merged {
            self.change(other, |part| part.segment = half);
            return None;
        }
        let part = &mut self.parts[number as usize];
        part.prefix = prefix >> 1;
        part.depth = depth - 1;
        self.point_to(number);
        // The last segment moves to the freed index, so the directory must point to it there.
        self.parts.swap_remove(other as usize);
        let moved = self.parts.len() as u32;
        let merged = if number == moved { other } else { number };
        if other != moved {
            self.point_to(other);
        }
        self.narrow();
        self.publish(merged);
        Some(merged)
    }

    /// Halves the directory of an extendible hash table repeatedly, while no segment needs its full
    /// depth.
    fn narrow(&mut self) {
        while self.depth > 0 && self.index.chunks_exact(2).all(|pair| pair[0] == pair[1]) {
            self.index = self.index.chunks_exact(2).map(|pair| pair[0]).collect();
            self.depth -= 1;
        }
    }
}
