//! The buckets of a segment: an open-addressing hash table of 64-bit words. This file moves words and does not know that they own
//! entries.
//!
//! A bucket is a cache line of eight words, filled from the front; 0 is an empty word. A word holds
//!
//! | bits | what |
//! | --- | --- |
//! | 49…63 | tag: 15 bits of the entry's position |
//! | 48 | the entry expires |
//! | 3…47 | pointer to the entry, which is aligned to 8 |
//! | 0…2 | displacement: how many buckets after its home the word lies |
//!
//! A **position** is an entry's place in the order of hashes, a fraction of 2³². The **home bucket** is that fraction of the
//! bucket count. So home buckets are in the order of the hash whatever the bucket count, on which scans rely.
//!
//! A full home bucket overflows into the next ones, round the end to the first, at most seven further. Between a word and its
//! home all buckets are full, so a search ends at the first that is not. A removal from a full bucket pulls a later word back to
//! keep that true.
//!
//! Only the leading bits of a position count ([`position_bits`], more of them the more buckets there are). Home and tag together
//! give all of them, so growing and shrinking need not read the entries. Only past 16 and past 256 buckets, where more bits begin
//! to count, are the keys hashed again.
//!
//! Words are atomic because other cores read them to prefetch entries ([`Whereabouts`]). All else is done by one thread, so their
//! order among each other does not matter.

use super::prefetch::prefetch;
use std::ptr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::lookers;
use crate::maintenance::defrag::Mover;

/// Words of a bucket.
pub(super) const WORDS: usize = 8;

/// Bucket counts in use: four per doubling.
const BUCKET_COUNTS: [u16; 33] = [
    0, 1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 14, 16, 20, 24, 28, 32, 40, 48, 56, 64, 80, 96, 112, 128,
    160, 192, 224, 256, 320, 384, 448, 512,
];

/// The most entries that a segment holds.
pub(super) const ENTRIES_MAX: usize = capacity(BUCKET_COUNTS[BUCKET_COUNTS.len() - 1] as usize);

/// The word's payload: what buckets carry without looking at it.
pub(super) const PAYLOAD: u64 = POINTER | EXPIRES;
pub(super) const POINTER: u64 = (1 << 48) - 8;
pub(super) const EXPIRES: u64 = 1 << 48;

const TAG_BITS: u32 = 15;
const TAG_MASK: u32 = (1 << TAG_BITS) - 1;
const TAG_SHIFT: u32 = 49;
const DISPLACEMENT: u64 = 7;
const MATCH: u64 = (TAG_MASK as u64) << TAG_SHIFT | DISPLACEMENT;

/// Buckets in which an entry may lie: its home and seven more.
const REACH: usize = DISPLACEMENT as usize + 1;

/// A word that owns an entry, or 0.
pub(super) struct Word(AtomicU64);

impl Word {
    #[inline]
    pub(super) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    #[inline]
    fn set(&mut self, word: u64) {
        self.0.store(word, Relaxed);
    }
}

#[repr(C, align(64))]
struct Bucket([Word; WORDS]);

impl Bucket {
    fn empty() -> Bucket {
        Bucket([const { Word(AtomicU64::new(0)) }; WORDS])
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.0[WORDS - 1].get() != 0
    }

    /// Those before the first that is empty.
    #[inline]
    fn filled(&self) -> impl Iterator<Item = &Word> {
        self.0.iter().take_while(|word| word.get() != 0)
    }
}

/// Where a word lies, until words move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    bucket: u16,
    word: u16,
}

#[derive(Default)]
pub(super) struct Buckets {
    buckets: Box<[Bucket]>,
}

impl Buckets {
    pub(super) fn new(count: usize) -> Buckets {
        // Tables also shrink during expiry and eviction, outside any write command.
        let _scope = ringfort_heap::Scope::data();
        Buckets { buckets: (0..count).map(|_| Bucket::empty()).collect() }
    }

    /// Number of buckets.
    #[inline]
    pub(super) fn count(&self) -> usize {
        self.buckets.len()
    }

    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.buckets)
    }

    /// Home bucket of a position, and what a word there must match.
    #[inline]
    fn home_and_match(&self, position: u32) -> (usize, u64) {
        home_and_match(position, self.count())
    }

    #[inline]
    fn after(&self, bucket: usize) -> usize {
        if bucket + 1 == self.count() { 0 } else { bucket + 1 }
    }

    /// The bucket `steps` after another, `steps` being at most the count.
    #[inline]
    fn ahead(&self, bucket: usize, steps: usize) -> usize {
        let ahead = bucket + steps;
        if ahead >= self.count() { ahead - self.count() } else { ahead }
    }

    #[inline]
    fn reach(&self) -> usize {
        self.count().min(REACH)
    }

    /// The first word for this position's tag that `is_it` accepts.
    #[inline]
    pub(super) fn find(
        &self,
        position: u32,
        mut is_it: impl FnMut(&Word) -> bool,
    ) -> Option<Place> {
        let (mut bucket, mut wanted) = self.home_and_match(position);
        for _ in 0..self.reach() {
            let here = &self.buckets[bucket];
            for (index, word) in here.0.iter().enumerate() {
                let bits = word.get();
                if bits & MATCH == wanted && bits != 0 && is_it(word) {
                    return Some(Place { bucket: bucket as u16, word: index as u16 });
                }
            }
            if !here.is_full() {
                return None;
            }
            bucket = self.after(bucket);
            wanted += 1;
        }
        None
    }

    /// The word at a place that holds one.
    ///
    /// # Panics
    /// If it does not.
    #[inline]
    pub(super) fn word(&self, place: Place) -> &Word {
        let word = &self.buckets[place.bucket as usize].0[place.word as usize];
        assert_ne!(word.get(), 0, "a place is used after its entry was removed");
        word
    }

    /// Replaces pointer and expiry flag of the word at a place.
    #[inline]
    pub(super) fn set_payload(&mut self, place: Place, payload: u64) {
        let word = &mut self.buckets[place.bucket as usize].0[place.word as usize];
        word.set(word.get() & MATCH | payload);
    }

    /// Puts a word where a position belongs, or returns `None` when there is no room in reach.
    #[inline]
    pub(super) fn place(&mut self, position: u32, payload: u64) -> Option<Place> {
        let (mut bucket, mut word) = self.home_and_match(position);
        word |= payload;
        for _ in 0..self.reach() {
            let here = &mut self.buckets[bucket];
            if !here.is_full() {
                let index = here.filled().count();
                here.0[index].set(word);
                return Some(Place { bucket: bucket as u16, word: index as u16 });
            }
            bucket = self.after(bucket);
            word += 1;
        }
        None
    }

    /// Removes a word and fills the hole: with the last of its bucket, or, when that was full, with one that had to
    /// pass it by. Other places are no longer valid.
    pub(super) fn remove(&mut self, place: Place) {
        let mut hole = place;
        'pull: loop {
            let bucket = hole.bucket as usize;
            let here = &mut self.buckets[bucket];
            let was_full = here.is_full();
            let last = here.filled().count().checked_sub(1).expect("the word is still there");
            let moved = here.0[last].get();
            here.0[hole.word as usize].set(moved);
            here.0[last].set(0);
            if !was_full {
                return;
            }
            for steps in 1..self.reach() {
                let later = self.ahead(bucket, steps);
                let there = &self.buckets[later];
                let passed_by = there.filled().position(|word| displacement(word.get()) >= steps);
                if let Some(index) = passed_by {
                    let pulled = there.0[index].get() - steps as u64;
                    self.buckets[bucket].0[last].set(pulled);
                    hole = Place { bucket: later as u16, word: index as u16 };
                    continue 'pull;
                }
                if !there.is_full() {
                    // Nothing passed this one by, so nothing beyond passed the hole by.
                    return;
                }
            }
            return;
        }
    }

    /// Moves all words to `count` new buckets; `None` if they do not fit there. `position_of` tells the position of a
    /// word's entry.
    pub(super) fn resized(
        &self,
        count: usize,
        position_of: impl Fn(&Word) -> u32,
    ) -> Option<Buckets> {
        let mut resized = Buckets::new(count);
        let known = position_bits(self.count()) >= position_bits(count);
        for (bucket, words) in self.buckets.iter().enumerate() {
            for word in words.filled() {
                let bits = word.get();
                let position =
                    if known { self.position_of_word(bucket, bits) } else { position_of(word) };
                resized.place(position, bits & PAYLOAD)?;
            }
        }
        Some(resized)
    }

    /// Moves the buckets out of sparse memory. Other workers may be prefetching from the old ones,
    /// so those are retired like any others.
    pub(super) fn defragment(&mut self, mover: &mut Mover) {
        if mover.wants_value(&*self.buckets) {
            let copy = |bucket: &Bucket| {
                Bucket(bucket.0.each_ref().map(|word| Word(AtomicU64::new(word.get()))))
            };
            *self = Buckets { buckets: self.buckets.iter().map(copy).collect() };
        }
    }

    /// The leading bits of the position of a word in this bucket.
    #[inline]
    fn position_of_word(&self, bucket: usize, word: u64) -> u32 {
        let displacement = displacement(word);
        let home = if displacement <= bucket {
            bucket - displacement
        } else {
            bucket + self.count() - displacement
        };
        // Less than one full round of tags lies in a bucket, so the tag says which of its positions it is.
        let first = self.first_leading(home);
        let tag = (word >> TAG_SHIFT) as u32;
        let leading = first + (tag.wrapping_sub(first) & TAG_MASK);
        leading << (u32::BITS - position_bits(self.count()))
    }

    /// The least leading bits of a position whose home is this bucket.
    #[inline]
    fn first_leading(&self, home: usize) -> u32 {
        (home << position_bits(self.count())).div_ceil(self.count()) as u32
    }

    /// The home bucket of a position.
    pub(super) fn home(&self, position: u32) -> usize {
        self.home_and_match(position).0
    }

    /// The least position whose home is this bucket.
    pub(super) fn first_position(&self, home: usize) -> u32 {
        self.first_leading(home) << (u32::BITS - position_bits(self.count()))
    }

    /// The words whose home is this bucket.
    pub(super) fn words_of_home(&self, home: usize) -> impl Iterator<Item = &Word> {
        let mut passed_by = true;
        (0..self.reach())
            .map(move |steps| (steps, &self.buckets[self.ahead(home, steps)]))
            .take_while(move |(_, bucket)| std::mem::replace(&mut passed_by, bucket.is_full()))
            .flat_map(|(steps, bucket)| {
                bucket.filled().filter(move |word| displacement(word.get()) == steps)
            })
    }

    /// The words of one bucket, whatever their home.
    #[inline]
    pub(super) fn words_in(&self, bucket: usize) -> impl Iterator<Item = &Word> {
        self.buckets[bucket].filled()
    }

    /// A place by its numbers, if a word lies there.
    #[inline]
    pub(super) fn place_at(&self, bucket: usize, word: usize) -> Option<Place> {
        let lies_there = word < WORDS && self.buckets[bucket].0[word].get() != 0;
        lies_there.then_some(Place { bucket: bucket as u16, word: word as u16 })
    }

    /// All words, in the order of their buckets.
    pub(super) fn words(&self) -> impl Iterator<Item = &Word> {
        self.buckets.iter().flat_map(Bucket::filled)
    }

    /// Where they are, for prefetching.
    #[inline]
    pub(super) fn whereabouts(&self) -> Whereabouts {
        Whereabouts { first: self.buckets.as_ptr(), count: self.buckets.len() }
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        for (number, bucket) in self.buckets.iter().enumerate() {
            let filled = bucket.filled().count();
            assert!(bucket.0[filled..].iter().all(|word| word.get() == 0), "hole in {number}");
            for word in bucket.filled() {
                for steps in 1..=displacement(word.get()) {
                    let before = (number + self.count() - steps) % self.count();
                    let was_full = self.buckets[before].is_full();
                    assert!(was_full, "bucket {before} was passed by, but is not full");
                }
            }
        }
    }
}

impl Drop for Buckets {
    fn drop(&mut self) {
        if !self.buckets.is_empty() {
            lookers::retire(std::mem::take(&mut self.buckets));
        }
    }
}

/// Where a table's buckets are, and how many.
#[derive(Clone, Copy, Debug)]
pub(super) struct Whereabouts {
    first: *const Bucket,
    count: usize,
}

impl Whereabouts {
    pub(super) const NOWHERE: Whereabouts = Whereabouts { first: ptr::null(), count: 0 };

    /// In one word, which cores share: the address, and in the bits that are 0 in it the place of the number in
    /// [`BUCKET_COUNTS`].
    pub(super) fn to_word(self) -> u64 {
        self.first.expose_provenance() as u64 | u64::from(PLACES[self.count])
    }

    #[inline]
    pub(super) fn from_word(word: u64) -> Whereabouts {
        Whereabouts {
            first: ptr::with_exposed_provenance((word & !PLACE_MASK) as usize),
            count: BUCKET_COUNTS[(word & PLACE_MASK) as usize].into(),
        }
    }

    /// The home bucket of a position, and what a word there must match.
    #[inline]
    fn home(self, position: u32) -> Option<(*const Bucket, u64)> {
        if self.count == 0 {
            return None;
        }
        let (home, wanted) = home_and_match(position, self.count);
        Some((self.first.wrapping_add(home), wanted))
    }

    /// Fetches the line of a position's home bucket.
    #[inline]
    pub(super) fn prefetch(self, position: u32) {
        if let Some((bucket, _)) = self.home(position) {
            prefetch(bucket);
        }
    }

    /// The word that seems to be the position's entry, by home bucket and tag alone.
    ///
    /// # Safety
    /// The buckets have not been freed: they are the caller's own, or the caller has been [looking](super::lookers) since before
    /// it read where they are.
    #[inline]
    pub(super) unsafe fn likely_word(self, position: u32) -> Option<u64> {
        let (bucket, wanted) = self.home(position)?;
        // SAFETY: one of the buckets, which are not freed; and its words are atomic, whoever changes them.
        let words = unsafe { &(*bucket).0 };
        for word in words {
            let bits = word.get();
            if bits & MATCH == wanted && bits != 0 {
                return Some(bits);
            }
        }
        None
    }
}

const PLACE_MASK: u64 = align_of::<Bucket>() as u64 - 1;
const _: () = assert!(BUCKET_COUNTS.len() <= align_of::<Bucket>());

/// The place in [`BUCKET_COUNTS`] of each number there.
static PLACES: [u8; 513] = {
    let (mut places, mut place) = ([0; 513], 0);
    while place < BUCKET_COUNTS.len() {
        places[BUCKET_COUNTS[place] as usize] = place as u8;
        place += 1;
    }
    places
};

#[inline]
fn home_and_match(position: u32, count: usize) -> (usize, u64) {
    let bits = position_bits(count);
    let leading = position >> (u32::BITS - bits);
    ((leading as usize * count) >> bits, u64::from(leading & TAG_MASK) << TAG_SHIFT)
}

/// The bucket counts in use, ascending.
pub(super) fn bucket_counts() -> impl Iterator<Item = usize> {
    BUCKET_COUNTS.iter().map(|&count| count as usize)
}

/// Entries that so many buckets may hold.
#[inline]
pub(super) const fn capacity(buckets: usize) -> usize {
    // A single bucket cannot overflow, so it can as well be full.
    if buckets == 1 { WORDS } else { buckets * (WORDS - 1) }
}

/// How many leading bits of a position count with so many buckets. A tag has 15 bits; the bucket gives the rest, for
/// which a bucket's share of the positions must be less than one round of tags.
#[inline]
const fn position_bits(buckets: usize) -> u32 {
    TAG_BITS + if buckets > 16 { 4 } else { 0 } + if buckets > 256 { 4 } else { 0 }
}

#[inline]
fn displacement(word: u64) -> usize {
    (word & DISPLACEMENT) as usize
}
