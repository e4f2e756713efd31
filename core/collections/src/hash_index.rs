//! A hash index of record numbers that grows in bounded steps, using extendible hashing (Fagin,
//! Nievergelt, Pippenger and Strong, 1979).
//!
//! Entries are stored in segments of at most 256 buckets. Each segment covers the hashes with a
//! common prefix, and a directory maps prefixes to segments. A full segment is split in two, and
//! two nearly empty siblings are merged, so no step moves more than a few thousand entries.
//! (Doubling the directory copies four bytes per segment.) An index of a million entries has a few
//! hundred segments, so it is freed in few steps.
//!
//! As in the store's tables, entries are in hash order at any size. A scan cursor, which is a hash
//! prefix, therefore stays valid across resizes. SSCAN, HSCAN and ZSCAN rely on this.
//!
//! Deliberately absent: records and their keys. The caller supplies closures that compare and hash
//! the key of a record number.

use super::buckets::{BUCKETS_MAX, Buckets, SLOTS, bucket_counts, capacity};
use crate::defrag::{Defragment, Mover};

/// The maximum length in bits of the hash prefix that selects a segment of an extendible hash
/// index.
const DEPTH_MAX: u32 = 28;

/// Two sibling segments of an extendible hash index are merged when they have at most this many
/// entries in total. It is well below the size at which a segment splits.
const MERGE_LEN_MAX: usize = 600;

/// The width in bits of an SSCAN, HSCAN or ZSCAN cursor. It exceeds the hash bits that select a
/// segment of the index plus those used within it, and is small enough for any client: Lua formats
/// integers of up to 46 bits exactly.
const CURSOR_BITS: u32 = 46;

#[derive(Clone, Default)]
pub(super) struct HashIndex {
    segments: Vec<Segment>,
    /// Maps each hash prefix of `depth` bits to a segment index. Empty when `depth` is 0.
    directory: Vec<u32>,
    depth: u32,
    len: usize,
    bucket_bytes: usize,
}

/// One segment of an extendible hash index: the entries whose hashes start with the `depth` bits of
/// `prefix`.
#[derive(Clone)]
struct Segment {
    buckets: Buckets,
    len: u32,
    prefix: u32,
    depth: u32,
}

impl HashIndex {
    /// Creates an index that skips the resizes on the way to `len` entries, up to one full segment.
    /// It is never larger than an index that grew to `len`.
    pub(super) fn with_capacity(len: usize) -> HashIndex {
        let count = bucket_counts().find(|&count| capacity(count) >= len).unwrap_or(BUCKETS_MAX);
        let first = Segment { buckets: Buckets::new(count), len: 0, prefix: 0, depth: 0 };
        let bucket_bytes = first.buckets.memory_bytes();
        HashIndex { segments: vec![first], bucket_bytes, ..HashIndex::default() }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bucket_bytes
            + self.segments.capacity() * size_of::<Segment>()
            + self.directory.capacity() * size_of::<u32>()
    }

    /// Returns the index of the segment that covers `hash`, or 0 if the table has no segments.
    #[inline]
    fn segment_of(&self, hash: u64) -> usize {
        if self.depth == 0 {
            0
        } else {
            self.directory[(hash >> (u64::BITS - self.depth)) as usize] as usize
        }
    }

    /// Returns the first record number stored under `hash` for which `is_it` returns true. `is_it`
    /// is occasionally called for entries with other hashes.
    #[inline]
    pub(super) fn find(&self, hash: u64, is_it: impl FnMut(u32) -> bool) -> Option<u32> {
        let segment = self.segments.get(self.segment_of(hash))?;
        segment.buckets.find(segment.local(hash), is_it)
    }

    /// Inserts a record number. `hash_of` returns the hash of any number in the index, for
    /// resizing.
    #[inline]
    pub(super) fn insert(&mut self, hash: u64, number: u32, hash_of: impl Fn(u32) -> u64) {
        loop {
            let index = self.segment_of(hash);
            if let Some(segment) = self.segments.get_mut(index)
                && segment.insert(hash, number)
            {
                self.len += 1;
                return;
            }
            self.make_room(index, &hash_of);
        }
    }

    /// Replaces the record number `old` with `new`, which has the same hash.
    ///
    /// # Panics
    /// If `old` is not in the index.
    #[inline]
    pub(super) fn replace(&mut self, hash: u64, old: u32, new: u32) {
        let index = self.segment_of(hash);
        let segment = &mut self.segments[index];
        assert!(segment.buckets.replace(segment.local(hash), old, new), "record is not indexed");
    }

    /// Removes the record number stored under `hash`, and shrinks the index if it becomes sparse.
    /// `hash_of` returns the hash of any number in the index.
    ///
    /// # Panics
    ///
    /// If `number` is not in the index.
    pub(super) fn remove(&mut self, hash: u64, number: u32, hash_of: impl Fn(u32) -> u64) {
        let index = self.segment_of(hash);
        let segment = &mut self.segments[index];
        assert!(segment.buckets.remove(segment.local(hash), number), "record is not indexed");
        segment.len -= 1;
        self.len -= 1;
        if segment.is_sparse() || segment.len() <= MERGE_LEN_MAX / 2 && segment.depth > 0 {
            self.tidy(index, &hash_of);
        }
    }

    /// Visits record numbers in hash order, whole buckets at a time, until at least `limit` were
    /// visited. Starts at `cursor` (initially 0) and returns the next cursor, which is 0 at the
    /// end.
    ///
    /// An entry that is present for the whole scan is visited at least once, regardless of changes
    /// between calls.
    pub(super) fn scan(&self, cursor: u64, limit: usize, mut f: impl FnMut(u32)) -> u64 {
        if self.len == 0 {
            return 0;
        }
        let mut from = cursor << (u64::BITS - CURSOR_BITS);
        let mut visited = 0;
        loop {
            let segment = &self.segments[self.segment_of(from)];
            let buckets = &segment.buckets;
            for home in buckets.home(segment.local(from))..buckets.count() {
                if visited >= limit.max(1) {
                    return segment.global(buckets.first_position(home))
                        >> (u64::BITS - CURSOR_BITS);
                }
                for number in buckets.of_home(home) {
                    visited += 1;
                    f(number);
                }
            }
            match segment.end() {
                Some(end) => from = end,
                None => return 0,
            }
            if visited >= limit.max(1) {
                return from >> (u64::BITS - CURSOR_BITS);
            }
        }
    }

    /// Picks a record number approximately uniformly, using the bits of `random`.
    pub(super) fn random(&self, mut random: u64) -> Option<u32> {
        if self.len == 0 {
            return None;
        }
        loop {
            // Pick a segment by its share of the hash space, which approximates its share of the
            // entries, and then a slot uniformly. Segments are well filled, so a few attempts
            // suffice.
            random = mixed(random);
            let buckets = &self.segments[self.segment_of(random)].buckets;
            let place = mixed(random) as u32;
            let bucket = (u64::from(place) * buckets.count() as u64) >> 32;
            let within = place.wrapping_mul(buckets.count() as u32);
            let slot = (u64::from(within) * SLOTS as u64) >> 32;
            if let Some(number) = buckets.at(bucket as usize, slot as usize) {
                return Some(number);
            }
        }
    }

    /// Frees up to `budget` segments of the hash index, to drop it incrementally. Returns whether
    /// any remain.
    pub(super) fn drop_some(&mut self, budget: usize) -> bool {
        self.segments.truncate(self.segments.len().saturating_sub(budget));
        let is_left = !self.segments.is_empty();
        if !is_left {
            *self = HashIndex::default();
        }
        is_left
    }

    /// Makes room for an insert into the hash index's segment `index`, by growing or splitting it,
    /// or by creating the first segment. `hash_of` returns the hash of a record number.
    #[cold]
    fn make_room(&mut self, index: usize, hash_of: &impl Fn(u32) -> u64) {
        let Some(segment) = self.segments.get(index) else {
            *self = HashIndex::with_capacity(1);
            return;
        };
        let count = segment.buckets.count();
        if count == BUCKETS_MAX || !self.resize(index, count + 1, hash_of) {
            self.split(index, hash_of);
        }
    }

    /// Rebuilds the hash index's segment `index` with the smallest bucket count, at least
    /// `count_min`, that holds its entries. Returns `false` if none does. `hash_of` returns the
    /// hash of a record number.
    fn resize(&mut self, index: usize, count_min: usize, hash_of: &impl Fn(u32) -> u64) -> bool {
        let segment = &self.segments[index];
        let Segment { prefix, depth, .. } = *segment;
        let known = depth + segment.buckets.bits();
        let resized = Segment::of(&segment.entries(), known, prefix, depth, count_min, hash_of);
        resized.map(|resized| self.put(index, resized)).is_some()
    }

    /// Replaces the hash index's segment at `index`.
    fn put(&mut self, index: usize, segment: Segment) {
        self.bucket_bytes += segment.buckets.memory_bytes();
        let old = std::mem::replace(&mut self.segments[index], segment);
        self.bucket_bytes -= old.buckets.memory_bytes();
    }

    /// Splits the extendible hash index's segment `index` in two by the next bit of the hash,
    /// doubling the directory if necessary. `hash_of` returns the hash of a record number.
    fn split(&mut self, index: usize, hash_of: &impl Fn(u32) -> u64) {
        let Segment { prefix, depth, .. } = self.segments[index];
        assert!(depth < DEPTH_MAX, "too many hash collisions despite the secret seed");
        if depth == self.depth {
            self.directory = match self.depth {
                0 => vec![0, 0],
                _ => self.directory.iter().flat_map(|&index| [index, index]).collect(),
            };
            self.depth += 1;
        }
        let entries = self.segments[index].buckets.iter();
        let entries = entries.map(|(_, number)| (hash_of(number), number));
        let (upper, lower): (Vec<_>, Vec<_>) =
            entries.partition(|(hash, _)| hash << depth >> (u64::BITS - 1) == 1);
        let half = |entries: Vec<(u64, u32)>, prefix| {
            let count_min = bucket_count_with_headroom(entries.len());
            Segment::of(&entries, u64::BITS, prefix, depth + 1, count_min, hash_of)
                .expect("too many hash collisions despite the secret seed")
        };
        self.put(index, half(lower, prefix << 1));
        let upper = half(upper, prefix << 1 | 1);
        self.bucket_bytes += upper.buckets.memory_bytes();
        self.segments.push(upper);
        self.point_to(self.segments.len() - 1);
    }

    /// Points all of the extendible hash index's directory entries in the hash range of segment
    /// `index` to that segment.
    fn point_to(&mut self, index: usize) {
        let Segment { prefix, depth, .. } = self.segments[index];
        let width = 1 << (self.depth - depth);
        let first = prefix as usize * width;
        if self.depth > 0 {
            self.directory[first..first + width].fill(index as u32);
        }
    }

    /// Shrinks the hash index's segment `index` after removals, by merging it with its siblings or
    /// reducing its bucket count. `hash_of` returns the hash of a record number.
    fn tidy(&mut self, mut index: usize, hash_of: &impl Fn(u32) -> u64) {
        while let Some(merged) = self.merge(index, hash_of) {
            index = merged;
        }
        let segment = &self.segments[index];
        if segment.is_sparse() {
            self.resize(index, bucket_count_with_headroom(segment.len()), hash_of);
        }
    }

    /// Merges the extendible hash index's segment `index` with its sibling. Returns the merged
    /// segment's index, or `None` if there is no sibling of equal depth or they have too many
    /// entries. `hash_of` returns the hash of a record number.
    fn merge(&mut self, index: usize, hash_of: &impl Fn(u32) -> u64) -> Option<usize> {
        let segment = &self.segments[index];
        let Segment { prefix, depth, .. } = *segment;
        if depth == 0 {
            return None;
        }
        let other_index = self.directory[((prefix ^ 1) as usize) << (self.depth - depth)] as usize;
        let other = &self.segments[other_index];
        let len = segment.len() + other.len();
        if other.depth != depth || len > MERGE_LEN_MAX {
            return None;
        }
        let mut entries = segment.entries();
        entries.extend(other.entries());
        let known = depth + segment.buckets.bits().min(other.buckets.bits());
        let count_min = bucket_count_with_headroom(len);
        let merged = Segment::of(&entries, known, prefix >> 1, depth - 1, count_min, hash_of)?;
        self.put(index, merged);
        self.point_to(index);
        // The last segment moves to the freed index.
        let removed = self.segments.swap_remove(other_index);
        self.bucket_bytes -= removed.buckets.memory_bytes();
        let moved = self.segments.len();
        if other_index != moved {
            self.point_to(other_index);
        }
        self.narrow();
        self.shrink_segments();
        Some(if index == moved { other_index } else { index })
    }

    /// Halves the extendible hash index's directory repeatedly, while no segment needs all of the
    /// directory's prefix bits.
    fn narrow(&mut self) {
        while self.depth > 0 && self.directory.chunks_exact(2).all(|pair| pair[0] == pair[1]) {
            self.directory = self.directory.chunks_exact(2).map(|pair| pair[0]).collect();
            self.depth -= 1;
            if self.depth == 0 {
                self.directory = Vec::new();
            }
        }
    }

    fn shrink_segments(&mut self) {
        if self.segments.len() * 4 <= self.segments.capacity() {
            self.segments.shrink_to(self.segments.len() * 2);
        }
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self, hash_of: impl Fn(u32) -> u64) {
        let mut bucket_bytes = 0;
        let mut len = 0;
        for (index, segment) in self.segments.iter().enumerate() {
            segment.buckets.check_invariants();
            assert_eq!(segment.len(), segment.buckets.iter().count());
            for (local, number) in segment.buckets.iter() {
                let known = u64::BITS - segment.depth - segment.buckets.bits();
                assert_eq!(segment.global(local) >> known, hash_of(number) >> known);
            }
            let places = self.directory.iter().filter(|&&other| other == index as u32).count();
            assert_eq!(places, if self.depth == 0 { 0 } else { 1 << (self.depth - segment.depth) });
            assert_eq!(self.segment_of(segment.global(0)), index);
            bucket_bytes += segment.buckets.memory_bytes();
            len += segment.len();
        }
        assert_eq!((len, bucket_bytes), (self.len, self.bucket_bytes));
        assert_eq!(self.directory.len(), if self.depth == 0 { 0 } else { 1 << self.depth });
    }
}

impl Segment {
    #[inline]
    fn len(&self) -> usize {
        self.len as usize
    }

    /// Converts a hash to a position within this hash index segment, by removing the prefix that
    /// all of the segment's hashes share.
    #[inline]
    fn local(&self, hash: u64) -> u64 {
        hash << self.depth
    }

    /// Converts a position within this hash index segment back to a hash, by restoring the
    /// segment's prefix. The inverse of [`Self::local`].
    fn global(&self, position: u64) -> u64 {
        // In two steps, because the depth may be 0.
        u64::from(self.prefix) << (u64::BITS - 1 - self.depth) << 1 | position >> self.depth
    }

    /// The first hash after this segment's range, or `None` for the last segment.
    fn end(&self) -> Option<u64> {
        let end = (u128::from(self.prefix) + 1) << (u64::BITS - self.depth);
        u64::try_from(end).ok()
    }

    #[inline]
    fn insert(&mut self, hash: u64, number: u32) -> bool {
        let fits = self.len() < capacity(self.buckets.count())
            && self.buckets.insert(self.local(hash), number);
        self.len += u32::from(fits);
        fits
    }

    /// Whether this hash index segment should shrink: it has several buckets and is at most 40%
    /// full.
    #[inline]
    fn is_sparse(&self) -> bool {
        let count = self.buckets.count();
        count > 1 && self.len() * 5 <= capacity(count) * 2
    }

    /// Returns the entries of this hash index segment: the leading bits that are stored of each
    /// hash, and its record number.
    fn entries(&self) -> Vec<(u64, u32)> {
        let mut entries = Vec::with_capacity(self.len());
        // `collect` would step the nested iterator from outside, which is several times slower.
        self.buckets
            .iter()
            .for_each(|(position, number)| entries.push((self.global(position), number)));
        entries
    }

    /// Builds a hash index segment for the hashes that start with the `depth` bits of `prefix`,
    /// with at least `count_min` buckets, from pairs of hash and record number. Only the leading
    /// `known` bits of those hashes are valid; `hash_of` is used if more are needed. Returns `None`
    /// if the entries do not fit the largest size.
    fn of(
        entries: &[(u64, u32)],
        known: u32,
        prefix: u32,
        depth: u32,
        count_min: usize,
        hash_of: &impl Fn(u32) -> u64,
    ) -> Option<Segment> {
        bucket_counts().filter(|&count| count >= count_min).find_map(|count| {
            let buckets = Buckets::new(count);
            let must_ask = depth + buckets.bits() > known;
            let mut segment = Segment { buckets, len: 0, prefix, depth };
            let all_fit = entries.iter().all(|&(hash, number)| {
                segment.insert(if must_ask { hash_of(number) } else { hash }, number)
            });
            all_fit.then_some(segment)
        })
    }
}

/// The smallest allowed bucket count of a hash index segment that holds `len` entries plus an
/// eighth of headroom, or the largest count if none does.
fn bucket_count_with_headroom(len: usize) -> usize {
    let wanted = len + len / 8;
    bucket_counts().find(|&count| capacity(count) >= wanted).unwrap_or(BUCKETS_MAX)
}

/// Mixes the bits so that every output bit depends on every input bit (the SplitMix64 finalizer).
fn mixed(bits: u64) -> u64 {
    let mut bits = bits.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

impl Defragment for HashIndex {
    fn defragment(&mut self, mover: &mut Mover) {
        mover.vec(&mut self.segments);
        mover.vec(&mut self.directory);
        mover.parts(self.segments.iter_mut(), |mover, segment| segment.buckets.defragment(mover));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn insert(index: &mut HashIndex, numbers: impl IntoIterator<Item = u32>) {
        for number in numbers {
            index.insert(hash(number), number, hash);
        }
    }

    fn hash(number: u32) -> u64 {
        mixed(u64::from(number))
    }

    fn scan_all(index: &HashIndex, limit: usize) -> Vec<u32> {
        let mut all = Vec::new();
        let mut cursor = 0;
        loop {
            cursor = index.scan(cursor, limit, |number| all.push(number));
            if cursor == 0 {
                return all;
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn index_behaves_like_a_set(
            steps in prop::collection::vec((any::<bool>(), 0..20_000u32, 0..4_000u32), 0..12),
        ) {
            let mut index = HashIndex::default();
            let mut model = BTreeSet::new();
            for (inserts, from, count) in steps {
                for number in from..from + count {
                    if inserts && model.insert(number) {
                        index.insert(hash(number), number, hash);
                    } else if !inserts && model.remove(&number) {
                        index.remove(hash(number), number, hash);
                    }
                }
                index.check_invariants(hash);
            }
            prop_assert_eq!(index.len(), model.len());
            for number in 0..24_000 {
                let found = index.find(hash(number), |other| other == number);
                prop_assert_eq!(found.is_some(), model.contains(&number));
            }
            let scanned = scan_all(&index, 7);
            prop_assert_eq!(scanned.len(), model.len());
            prop_assert_eq!(scanned.into_iter().collect::<BTreeSet<_>>(), model);
        }

        #[test]
        fn scan_visits_stable_entries_despite_changes(
            stay in 0..3_000u32,
            steps in prop::collection::vec((any::<bool>(), 0..6u32), 1..12),
            limit in 1..2_000usize,
        ) {
            let mut index = HashIndex::default();
            insert(&mut index, 0..stay);
            let mut others = BTreeSet::new();
            let mut seen = BTreeSet::new();
            let mut cursor = 0;
            let mut steps = steps.into_iter().cycle();
            loop {
                cursor = index.scan(cursor, limit, |number| { seen.insert(number); });
                if cursor == 0 {
                    break;
                }
                prop_assert!(cursor < 1 << CURSOR_BITS);
                let (inserts, which) = steps.next().expect("the iterator is infinite");
                for number in stay + which * 2_000..stay + (which + 1) * 2_000 {
                    if inserts && others.insert(number) {
                        index.insert(hash(number), number, hash);
                    } else if !inserts && others.remove(&number) {
                        index.remove(hash(number), number, hash);
                    }
                }
            }
            prop_assert!((0..stay).all(|number| seen.contains(&number)));
        }
    }

    #[test]
    fn scan_follows_hash_order() {
        let mut index = HashIndex::default();
        insert(&mut index, 0..20_000);
        let scanned = scan_all(&index, 1);
        let mut sorted = scanned.clone();
        sorted.sort_by_key(|&number| hash(number) >> 40);
        assert_eq!(scanned.len(), 20_000);
        // The order is exact only up to a bucket, which covers about this much of the hash space.
        assert!(scanned.iter().zip(&sorted).all(|(&number, &other)| {
            (hash(number) >> 50).abs_diff(hash(other) >> 50) < 1 << 5
        }));
    }

    #[test]
    fn random_picks_are_uniform() {
        let mut index = HashIndex::default();
        insert(&mut index, 0..20_000);
        let mut counts = vec![0; 20_000];
        for random in 0..400_000 {
            counts[index.random(random).unwrap() as usize] += 1;
        }
        let (least, most) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
        // The mean is 20. A uniform choice almost never falls outside these bounds.
        assert!(*least > 0 && *most < 60, "{least}…{most}");
        assert_eq!(HashIndex::default().random(1), None);
    }

    #[test]
    fn index_uses_about_seven_bytes_per_entry() {
        let mut index = HashIndex::default();
        for (from, to, most) in [
            (0, 200, 8.5),
            (200, 1_000, 8.0),
            (1_000, 10_000, 7.5),
            (10_000, 100_000, 7.5),
            (100_000, 300_000, 7.5),
        ] {
            insert(&mut index, from..to);
            let each = index.memory_bytes() as f64 / f64::from(to);
            assert!(each < most, "{each} bytes per entry with {to} entries");
        }
    }

    #[test]
    fn presized_index_is_no_larger_than_a_grown_one() {
        for len in (1..5_000).step_by(97) {
            let (mut presized, mut grown) = (HashIndex::with_capacity(len), HashIndex::default());
            insert(&mut presized, 0..len as u32);
            insert(&mut grown, 0..len as u32);
            presized.check_invariants(hash);
            assert!(presized.memory_bytes() <= grown.memory_bytes(), "{len} entries");
        }
    }

    #[test]
    fn emptied_index_releases_memory() {
        let mut index = HashIndex::default();
        insert(&mut index, 0..50_000);
        for number in 0..50_000 - 20 {
            index.remove(hash(number), number, hash);
        }
        index.check_invariants(hash);
        assert!(index.memory_bytes() < 1_000, "{}", index.memory_bytes());
        for number in 50_000 - 20..50_000 {
            index.remove(hash(number), number, hash);
        }
        assert_eq!(index.scan(0, 10, |_| unreachable!()), 0);
        insert(&mut index, [1]);
        assert_eq!(scan_all(&index, 1), [1]);
        let mut index = index.clone();
        insert(&mut index, 2..50_000);
        let mut steps = 1;
        while index.drop_some(3) {
            steps += 1;
        }
        assert!(steps > 3);
        assert_eq!(index.memory_bytes(), 0);
    }
}
