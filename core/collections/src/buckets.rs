//! The buckets of a hash index: an open-addressing hash table of record numbers. It does not access
//! the records.
//!
//! A bucket is one cache line with twelve slots, filled from the front. Each slot has a record
//! number, an 8-bit tag taken from the entry's position, and a 2-bit displacement: its distance in
//! buckets from its home. A **position** is a hash read as a fraction of 2⁶⁴, and the **home
//! bucket** is that fraction of the bucket count. Home buckets are therefore in position order for
//! any count, which scans rely on.
//!
//! A full home bucket overflows into the next three buckets, wrapping around. If those are full
//! too, their entries are moved further on to make room. Each bucket counts the entries that
//! overflowed past it, so a lookup knows where to stop and a removal need not fill its hole.
//!
//! Only the leading bits of a position are used: eight more than are needed to index the buckets,
//! so that home and tag together determine them. The bucket count can therefore change between two
//! powers of two without reading the records.

use crate::cow::CopyOnWrite;
use crate::defrag::{Defragment, Mover};

/// The number of entries per bucket of a collection's hash index.
pub(super) const SLOTS: usize = 12;

/// The allowed bucket counts for a hash index segment. Their sizes in bytes are allocator size
/// classes, so no memory is wasted.
const BUCKET_COUNTS: [u16; 28] = [
    1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 14, 16, 20, 24, 28, 32, 40, 48, 56, 64, 80, 96, 112, 128, 160,
    192, 224, 256,
];

/// The largest bucket count of a hash index segment. It limits any operation on a whole segment to
/// a few thousand entries.
pub(super) const BUCKETS_MAX: usize = BUCKET_COUNTS[BUCKET_COUNTS.len() - 1] as usize;

const TAG_BITS: u32 = 8;

/// The number of hash table buckets that may hold an entry: the one that it hashes to (its home)
/// and the next three.
const REACH: usize = 4;

/// How many hash table buckets an insert searches for a free slot when the entry's own bucket is
/// full.
const SEARCH: usize = 48;

/// The byte offset in a hash bucket's `tags_and_info` at which the entries' hash tags end and their
/// displacements (distances from their home buckets) start.
const INFO: usize = SLOTS;
const DISPLACEMENT_BITS: usize = 2;
const COUNT_SHIFT: usize = SLOTS * DISPLACEMENT_BITS;
const PASSED_SHIFT: usize = COUNT_SHIFT + 4;

/// A hash bucket's count of the entries that overflowed past it saturates at this value and then
/// never changes, because the true count is unknown.
const PASSED_MAX: u32 = 15;

#[derive(Clone, Copy)]
#[repr(C, align(64))]
struct Bucket {
    numbers: [u32; SLOTS],
    /// A hash bucket's metadata: twelve 8-bit hash tags, followed by 32 bits: each entry's distance
    /// from its home bucket (0…23), the number of used slots (24…27), and the number of entries
    /// that overflowed past this bucket (28…31).
    tags_and_info: [u8; 16],
}

const _: () = assert!(size_of::<Bucket>() == 64);

/// The bucket of a hash index entry, and its slot within that bucket. Valid until entries move.
#[derive(Clone, Copy)]
struct SlotAddress {
    bucket: usize,
    slot: usize,
}

#[derive(Clone, Default)]
pub(super) struct Buckets {
    buckets: CopyOnWrite<[Bucket]>,
    /// The number of leading bits of an entry's hash (its position) that this table uses for the
    /// bucket and the tag.
    bits: u32,
}

impl Bucket {
    const EMPTY: Bucket = Bucket { numbers: [0; SLOTS], tags_and_info: [0; 16] };

    #[inline]
    fn info(&self) -> u32 {
        (u128::from_le_bytes(self.tags_and_info) >> (INFO * 8)) as u32
    }

    #[inline]
    fn set_info(&mut self, info: u32) {
        self.tags_and_info[INFO..].copy_from_slice(&info.to_le_bytes());
    }

    #[inline]
    fn count(&self) -> usize {
        (self.info() >> COUNT_SHIFT) as usize & 15
    }

    #[inline]
    fn passed(&self) -> u32 {
        self.info() >> PASSED_SHIFT
    }

    #[inline]
    fn displacement(&self, slot: usize) -> usize {
        (self.info() >> (slot * DISPLACEMENT_BITS)) as usize & (REACH - 1)
    }

    /// Iterates over this hash bucket's slots whose entries have the given 8-bit hash tag and
    /// distance from their home bucket.
    #[inline]
    fn matching(&self, tag: u8, displacement: usize) -> impl Iterator<Item = usize> {
        let tags = u128::from_le_bytes(self.tags_and_info);
        // All twelve slots share a word: slot n sets bit 8n + 7, and slot 8 + n sets bit 8n + 3.
        let of_first_eight = equal_bytes(tags as u64, tag);
        let of_last_four = equal_bytes((tags >> 64) as u64, tag) & u64::from(u32::MAX);
        let mut same = of_first_eight | of_last_four >> 4;
        std::iter::from_fn(move || {
            if same == 0 {
                return None;
            }
            let bit = same.trailing_zeros() as usize;
            same &= same - 1;
            Some(bit / 8 + if bit % 8 == 3 { 8 } else { 0 })
        })
        .filter(move |&slot| slot < self.count() && self.displacement(slot) == displacement)
    }

    /// Adds a record number to this hash bucket, with its hash tag and its distance from its home
    /// bucket. The bucket must not be full.
    #[inline]
    fn push(&mut self, number: u32, tag: u8, displacement: usize) {
        let slot = self.count();
        self.numbers[slot] = number;
        self.tags_and_info[slot] = tag;
        let info = self.info() | (displacement as u32) << (slot * DISPLACEMENT_BITS);
        self.set_info(info + (1 << COUNT_SHIFT));
    }

    /// Removes the entry in `slot` of this hash bucket and moves the bucket's last entry into it.
    #[inline]
    fn take(&mut self, slot: usize) {
        let last = self.count() - 1;
        self.numbers[slot] = self.numbers[last];
        self.tags_and_info[slot] = self.tags_and_info[last];
        let moved = self.displacement(last) as u32;
        let info = self.info() & !(3 << (slot * DISPLACEMENT_BITS));
        let info =
            (info | moved << (slot * DISPLACEMENT_BITS)) & !(3 << (last * DISPLACEMENT_BITS));
        self.set_info(info - (1 << COUNT_SHIFT));
    }

    /// Increments this hash bucket's count of entries that overflowed past it into later buckets,
    /// unless the count is saturated.
    #[inline]
    fn count_passed(&mut self) {
        if self.passed() < PASSED_MAX {
            self.set_info(self.info() + (1 << PASSED_SHIFT));
        }
    }

    /// Decrements this hash bucket's count of entries that overflowed past it, after one of them
    /// was removed. A saturated count stays unchanged.
    #[inline]
    fn uncount_passed(&mut self) {
        if self.passed() < PASSED_MAX {
            self.set_info(self.info() - (1 << PASSED_SHIFT));
        }
    }
}

/// Returns a word with the top bit set in each byte in which `word` has the value `byte`.
#[inline]
fn equal_bytes(word: u64, byte: u8) -> u64 {
    const LOW_BITS: u64 = u64::from_ne_bytes([0x7f; 8]);
    let differences = word ^ u64::from_ne_bytes([byte; 8]);
    !(((differences & LOW_BITS) + LOW_BITS) | differences | LOW_BITS)
}

impl Buckets {
    /// Creates an empty hash table of `count` buckets.
    ///
    /// # Panics
    ///
    /// If `count` is 0.
    pub(super) fn new(count: usize) -> Buckets {
        let bits = TAG_BITS + if count > 1 { (count - 1).ilog2() } else { 0 };
        Buckets { buckets: CopyOnWrite::filled(Bucket::EMPTY, count), bits }
    }

    /// The number of buckets in the hash table.
    #[inline]
    pub(super) fn count(&self) -> usize {
        self.buckets.len()
    }

    /// The number of leading bits of each entry's hash (its position) that this table stores.
    #[inline]
    pub(super) fn bits(&self) -> u32 {
        self.bits
    }

    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        // The reference counts are padded to a bucket's alignment.
        if self.buckets.is_empty() { 0 } else { size_of_val(&*self.buckets) + align_of::<Bucket>() }
    }

    #[inline]
    fn home_and_tag(&self, position: u64) -> (usize, u8) {
        let leading = (position >> (u64::BITS - self.bits)) as usize;
        ((leading * self.count()) >> self.bits, leading as u8)
    }

    /// Returns the bucket that the hash `position` maps to: its home bucket.
    #[inline]
    pub(super) fn home(&self, position: u64) -> usize {
        self.home_and_tag(position).0
    }

    /// Returns the bucket `steps` after `bucket`, wrapping around. `steps` must not exceed the
    /// bucket count.
    #[inline]
    fn ahead(&self, bucket: usize, steps: usize) -> usize {
        let ahead = bucket + steps;
        if ahead >= self.count() { ahead - self.count() } else { ahead }
    }

    #[inline]
    fn reach(&self) -> usize {
        self.count().min(REACH)
    }

    #[inline]
    fn find_place(&self, position: u64, mut is_it: impl FnMut(u32) -> bool) -> Option<SlotAddress> {
        let (home, tag) = self.home_and_tag(position);
        for steps in 0..self.reach() {
            let number = self.ahead(home, steps);
            let bucket = &self.buckets[number];
            for slot in bucket.matching(tag, steps) {
                if is_it(bucket.numbers[slot]) {
                    return Some(SlotAddress { bucket: number, slot });
                }
            }
            if bucket.passed() == 0 {
                return None;
            }
        }
        None
    }

    /// Returns the first record number stored under the hash `position` for which `is_it` returns
    /// true.
    #[inline]
    pub(super) fn find(&self, position: u64, is_it: impl FnMut(u32) -> bool) -> Option<u32> {
        self.find_place(position, is_it).map(|place| self.buckets[place.bucket].numbers[place.slot])
    }

    /// Inserts a record number under the hash `position`. Returns `false` if there is no room
    /// within reach of its home bucket.
    #[inline]
    pub(super) fn insert(&mut self, position: u64, number: u32) -> bool {
        let (home, tag) = self.home_and_tag(position);
        let bucket = &mut self.buckets.to_mut()[home];
        if bucket.count() < SLOTS {
            bucket.push(number, tag, 0);
            return true;
        }
        self.insert_overflow(home, tag, number)
    }

    /// Inserts the record `number` with its hash `tag` when its `home` bucket is full, as the slow
    /// path of [`Self::insert`]. Uses a later bucket, moving other entries forward if the free slot
    /// is too far away. Returns `false` if that fails.
    fn insert_overflow(&mut self, home: usize, tag: u8, number: u32) -> bool {
        let looked_at = 1..self.count().min(SEARCH);
        let free = |&steps: &usize| self.buckets[self.ahead(home, steps)].count() < SLOTS;
        let Some(mut steps) = looked_at.into_iter().find(free) else { return false };
        // If the free slot is out of reach, move other entries into it to bring it closer
        // (hopscotch hashing: Herlihy, Shavit and Tzafrir, 2008).
        while steps >= REACH {
            let Some(nearer) = (1..REACH).rev().find(|&back| self.make_hole(home, steps, back))
            else {
                return false;
            };
            steps -= nearer;
        }
        let bucket = self.ahead(home, steps);
        self.buckets.to_mut()[bucket].push(number, tag, steps);
        self.count_passed(home, steps);
        true
    }

    /// One step of hopscotch hashing: moves an entry `back` buckets forward, into the free slot
    /// that is `steps` buckets after bucket `home`, which frees a slot nearer to `home`. Returns
    /// `false` if no entry can move that far.
    fn make_hole(&mut self, home: usize, steps: usize, back: usize) -> bool {
        let (to, from) = (self.ahead(home, steps), self.ahead(home, steps - back));
        let bucket = &mut self.buckets.to_mut()[from];
        let movable = (0..bucket.count()).find(|&slot| bucket.displacement(slot) + back < REACH);
        let Some(slot) = movable else { return false };
        let (number, tag) = (bucket.numbers[slot], bucket.tags_and_info[slot]);
        let displacement = bucket.displacement(slot) + back;
        bucket.take(slot);
        self.buckets.to_mut()[to].push(number, tag, displacement);
        self.count_passed(from, back);
        true
    }

    /// Increments the overflow counters of `steps` consecutive buckets, starting at `bucket`.
    fn count_passed(&mut self, bucket: usize, steps: usize) {
        for passed in 0..steps {
            let passed = self.ahead(bucket, passed);
            self.buckets.to_mut()[passed].count_passed();
        }
    }

    /// Replaces the record number `old`, stored under the hash `position`, with `new`. Returns
    /// `false` if it is not found.
    #[inline]
    pub(super) fn replace(&mut self, position: u64, old: u32, new: u32) -> bool {
        let Some(place) = self.find_place(position, |number| number == old) else { return false };
        self.buckets.to_mut()[place.bucket].numbers[place.slot] = new;
        true
    }

    /// Removes the record number stored under the hash `position`. Returns `false` if it is not
    /// found.
    pub(super) fn remove(&mut self, position: u64, number: u32) -> bool {
        let Some(place) = self.find_place(position, |other| other == number) else { return false };
        let home = self.home(position);
        for steps in 0..self.buckets[place.bucket].displacement(place.slot) {
            let passed = self.ahead(home, steps);
            self.buckets.to_mut()[passed].uncount_passed();
        }
        self.buckets.to_mut()[place.bucket].take(place.slot);
        true
    }

    /// Iterates over all entries of the table: the leading [`bits`](Self::bits) of each entry's
    /// hash, and its record number.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, u32)> {
        self.buckets.iter().enumerate().flat_map(move |(index, bucket)| {
            (0..bucket.count()).map(move |slot| {
                let displacement = bucket.displacement(slot);
                let home = if displacement <= index {
                    index - displacement
                } else {
                    index + self.count() - displacement
                };
                // A bucket is home to at most 256 distinct leading-bit values, so the tag
                // identifies which one this is.
                let first = self.first_leading(home);
                let tag = u64::from(bucket.tags_and_info[slot]);
                let leading = first + (tag.wrapping_sub(first) & ((1 << TAG_BITS) - 1));
                (leading << (u64::BITS - self.bits), bucket.numbers[slot])
            })
        })
    }

    /// The smallest value of a hash's stored leading bits that maps to the bucket `home`.
    #[inline]
    fn first_leading(&self, home: usize) -> u64 {
        (home << self.bits).div_ceil(self.count()) as u64
    }

    /// The smallest hash (position) that maps to the bucket `home`.
    pub(super) fn first_position(&self, home: usize) -> u64 {
        self.first_leading(home) << (u64::BITS - self.bits)
    }

    /// Iterates over the record numbers that hash to the bucket `home`, including those that
    /// overflowed into later buckets.
    pub(super) fn of_home(&self, home: usize) -> impl Iterator<Item = u32> {
        let mut passed = 1;
        (0..self.reach())
            .map(move |steps| (steps, &self.buckets[self.ahead(home, steps)]))
            .take_while(move |(_, bucket)| std::mem::replace(&mut passed, bucket.passed()) > 0)
            .flat_map(|(steps, bucket)| {
                (0..bucket.count())
                    .filter(move |&slot| bucket.displacement(slot) == steps)
                    .map(|slot| bucket.numbers[slot])
            })
    }

    /// Returns the record number in `slot` of a hash table's `bucket`, or `None` if the slot is
    /// empty.
    #[inline]
    pub(super) fn at(&self, bucket: usize, slot: usize) -> Option<u32> {
        let bucket = &self.buckets[bucket];
        (slot < bucket.count()).then(|| bucket.numbers[slot])
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        let mut passed = vec![0; self.count()];
        for (index, bucket) in self.buckets.iter().enumerate() {
            for slot in 0..bucket.count() {
                for steps in 1..=bucket.displacement(slot) {
                    passed[(index + self.count() - steps) % self.count()] += 1;
                }
            }
        }
        for (bucket, passed) in self.buckets.iter().zip(passed) {
            assert!(bucket.passed() == passed || bucket.passed() == PASSED_MAX);
        }
    }
}

/// Iterates over the bucket counts that a hash index segment may have, in ascending order.
pub(super) fn bucket_counts() -> impl Iterator<Item = usize> {
    BUCKET_COUNTS.iter().map(|&count| count as usize)
}

/// The number of entries that a hash table of `buckets` buckets may hold before it must grow: 7/8
/// of its slots, or all of them for one bucket.
#[inline]
pub(super) const fn capacity(buckets: usize) -> usize {
    // A single bucket cannot overflow, so it may fill completely.
    if buckets == 1 { SLOTS } else { buckets * SLOTS * 7 / 8 }
}

impl Defragment for Buckets {
    fn defragment(&mut self, mover: &mut Mover) {
        self.buckets.defragment(mover);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Generates hash values with many collisions.
    fn position() -> impl Strategy<Value = u64> {
        prop_oneof![any::<u64>(), (0..6u64).prop_map(|place| place << 61), Just(u64::MAX)]
    }

    proptest! {
        #[test]
        fn buckets_behave_like_a_map(
            count in prop::sample::select(bucket_counts().take(20).collect::<Vec<_>>()),
            steps in prop::collection::vec((position(), any::<usize>(), 0..3u8), 0..600),
        ) {
            let mut buckets = Buckets::new(count);
            let mut model: BTreeMap<u32, u64> = BTreeMap::new();
            for (number, (position, which, what)) in steps.into_iter().enumerate() {
                let number = number as u32;
                let chosen = which.checked_rem(model.len());
                let chosen = chosen.and_then(|index| model.iter().nth(index)).map(|(&n, &p)| (n, p));
                match (what, chosen) {
                    (0, Some((old, position))) => {
                        prop_assert!(buckets.remove(position, old));
                        prop_assert!(!buckets.remove(position, old));
                        model.remove(&old);
                    }
                    (1, Some((old, position))) => {
                        prop_assert!(buckets.replace(position, old, number));
                        model.remove(&old);
                        model.insert(number, position);
                    }
                    _ => {
                        if buckets.insert(position, number) {
                            model.insert(number, position);
                        }
                    }
                }
                buckets.check_invariants();
            }
            let shift = u64::BITS - buckets.bits();
            let found: BTreeMap<u32, u64> =
                buckets.iter().map(|(position, number)| (number, position >> shift)).collect();
            let leading = model.iter().map(|(&number, &position)| (number, position >> shift));
            prop_assert_eq!(&found, &leading.collect());
            for (&number, &position) in &model {
                prop_assert_eq!(buckets.find(position, |other| other == number), Some(number));
                let home = buckets.home(position);
                prop_assert_eq!(buckets.of_home(home).filter(|&other| other == number).count(), 1);
                prop_assert!(buckets.first_position(home) <= position);
            }
            let homes = (0..count).map(|home| buckets.of_home(home).count()).sum::<usize>();
            prop_assert_eq!(homes, model.len());
            let slots = (0..count).flat_map(|bucket| (0..SLOTS).map(move |slot| (bucket, slot)));
            let at = slots.filter_map(|(bucket, slot)| buckets.at(bucket, slot));
            prop_assert_eq!(at.count(), model.len());
        }
    }

    #[test]
    fn uniform_positions_fit_up_to_capacity() {
        for count in bucket_counts() {
            let mut buckets = Buckets::new(count);
            let mut random = 7u64;
            let placed = (0..capacity(count) as u32).take_while(|&number| {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                buckets.insert((random ^ random >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9), number)
            });
            assert_eq!(placed.count(), capacity(count), "in {count} buckets");
            buckets.check_invariants();
        }
    }
}
