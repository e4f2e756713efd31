//! The buckets of a segment: an open-addressing hash table of 64-bit words. This module only moves
//! words; it does not know that they own entries.
//!
//! A bucket is a cache line of eight words, filled from the front. An empty word is 0. The layout
//! of a word:
//!
//! | bits | contents |
//! | --- | --- |
//! | 49…63 | tag: 15 bits of the entry's position |
//! | 48 | set if the entry has a TTL |
//! | 3…47 | pointer to the entry, which is aligned to 8 |
//! | 0…2 | displacement: the word's distance from its home bucket |
//!
//! A **position** is an entry's rank in hash order, as a fraction of 2³². The **home bucket** is
//! that fraction of the bucket count. Home buckets are therefore in hash order for any bucket
//! count, which scans rely on.
//!
//! A full home bucket overflows into at most the next seven buckets, wrapping around at the end.
//! All buckets between a word and its home are full, so a search ends at the first bucket that is
//! not. To maintain this, a removal from a full bucket shifts a later word back.
//!
//! Only the leading bits of a position are significant ([`position_bits`]; larger tables use more).
//! The home bucket and the tag together determine all of them, so resizing does not read the
//! entries. Keys are rehashed only when growing past 16 and past 256 buckets, where more bits
//! become significant.
//!
//! Words are atomic because other workers read them without the lock ([`BucketAddress`]). The
//! stripe's version tells those workers whether the words were consistent, so relaxed ordering is
//! enough.

use std::ptr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_collections::defrag::Mover;

use super::epoch;
use ringfort_heap::prefetch::{LINE_BYTES, prefetch};

/// The number of 64-bit words, each of which can point to one entry, in a hash table bucket.
pub(super) const WORDS: usize = 8;

/// The bucket counts that a hash table segment may have: four sizes per doubling.
const BUCKET_COUNTS: [u16; 33] = [
    0, 1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 14, 16, 20, 24, 28, 32, 40, 48, 56, 64, 80, 96, 112, 128,
    160, 192, 224, 256, 320, 384, 448, 512,
];
const BUCKETS_MAX: usize = BUCKET_COUNTS[BUCKET_COUNTS.len() - 1] as usize;

/// The maximum number of entries in a segment, the bounded part of a hash table that is resized as
/// a unit.
pub(super) const ENTRIES_MAX: usize = capacity(BUCKETS_MAX);

/// The mask of the payload in a hash bucket's word: the entry pointer and the TTL flag, which this
/// module does not interpret.
pub(super) const PAYLOAD: u64 = POINTER | EXPIRES;
pub(super) const POINTER: u64 = (1 << 48) - 8;
pub(super) const EXPIRES: u64 = 1 << 48;

const TAG_BITS: u32 = 15;
const TAG_MASK: u32 = (1 << TAG_BITS) - 1;
const TAG_SHIFT: u32 = 49;
const DISPLACEMENT: u64 = 7;
const MATCH: u64 = (TAG_MASK as u64) << TAG_SHIFT | DISPLACEMENT;

/// The number of buckets that may contain a given entry: its home bucket and the next seven.
const REACH: usize = DISPLACEMENT as usize + 1;

/// One cell of a hash table bucket: a tagged pointer that owns an entry, or 0 if empty.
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

    /// Iterates over the occupied words (entry pointers) of a hash bucket, which precede the first
    /// empty one.
    #[inline]
    fn filled(&self) -> impl Iterator<Item = &Word> {
        self.0.iter().take_while(|word| word.get() != 0)
    }
}

/// The location of a word (entry pointer) in a hash table's buckets. It is valid until words are
/// moved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WordLocation {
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

    /// Returns the number of buckets in this hash table segment.
    #[inline]
    pub(super) fn count(&self) -> usize {
        self.buckets.len()
    }

    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.buckets)
    }

    /// Returns the home bucket (the first one probed) for the key hash `position`, and the tag bits
    /// that a word in that bucket must match.
    #[inline]
    fn home_and_match(&self, position: u32) -> (usize, u64) {
        home_and_match(position, self.count())
    }

    #[inline]
    fn after(&self, bucket: usize) -> usize {
        if bucket + 1 == self.count() { 0 } else { bucket + 1 }
    }

    /// Returns the index `steps` buckets after `bucket`, wrapping around. `steps` must not exceed
    /// the bucket count.
    #[inline]
    fn ahead(&self, bucket: usize, steps: usize) -> usize {
        let ahead = bucket + steps;
        if ahead >= self.count() { ahead - self.count() } else { ahead }
    }

    #[inline]
    fn reach(&self) -> usize {
        self.count().min(REACH)
    }

    /// Probes the hash buckets for the first word (entry pointer) whose tag matches the key hash
    /// `position` and for which `is_match` returns `true`.
    #[inline(always)]
    pub(super) fn find<'a>(
        &'a self,
        position: u32,
        mut is_match: impl FnMut(&'a Word) -> bool,
    ) -> Option<WordLocation> {
        let (mut bucket, mut wanted) = self.home_and_match(position);
        for _ in 0..self.reach() {
            let here = &self.buckets[bucket];
            for (index, word) in here.0.iter().enumerate() {
                let bits = word.get();
                if bits & MATCH == wanted && bits != 0 && is_match(word) {
                    return Some(WordLocation { bucket: bucket as u16, word: index as u16 });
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

    /// Returns the hash bucket word (tagged entry pointer) at `place`.
    ///
    /// # Panics
    /// If the word is empty.
    #[inline]
    pub(super) fn word(&self, place: WordLocation) -> &Word {
        let word = &self.buckets[place.bucket as usize].0[place.word as usize];
        assert_ne!(word.get(), 0, "a location is used after its entry was removed");
        word
    }

    /// Replaces the entry pointer and TTL flag in the hash bucket word at `place`.
    #[inline]
    pub(super) fn set_payload(&mut self, place: WordLocation, payload: u64) {
        let word = &mut self.buckets[place.bucket as usize].0[place.word as usize];
        word.set(word.get() & MATCH | payload);
    }

    /// Inserts `payload`, an entry pointer with its TTL flag, under the key hash `position`.
    /// Returns its location, or `None` if the home bucket and its overflow buckets are full.
    #[inline]
    pub(super) fn place(&mut self, position: u32, payload: u64) -> Option<WordLocation> {
        let (mut bucket, mut word) = self.home_and_match(position);
        word |= payload;
        for _ in 0..self.reach() {
            let here = &mut self.buckets[bucket];
            if !here.is_full() {
                let index = here.filled().count();
                here.0[index].set(word);
                return Some(WordLocation { bucket: bucket as u16, word: index as u16 });
            }
            bucket = self.after(bucket);
            word += 1;
        }
        None
    }

    /// Removes the word (entry pointer) at `place` from its hash bucket, without freeing the entry,
    /// and fills the hole with the bucket's last word. If the bucket was full, also shifts back a
    /// word that overflowed past it. Invalidates all other locations.
    pub(super) fn remove(&mut self, place: WordLocation) {
        let mut hole = place;
        'pull: loop {
            let bucket = hole.bucket as usize;
            let here = &mut self.buckets[bucket];
            let was_full = here.is_full();
            let last = here
                .filled()
                .count()
                .checked_sub(1)
                .expect("the bucket contains the word to remove");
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
                    hole = WordLocation { bucket: later as u16, word: index as u16 };
                    continue 'pull;
                }
                if !there.is_full() {
                    // No word overflowed past this bucket, so no later word belongs in the hole.
                    return;
                }
            }
            return;
        }
    }

    /// Copies all words (entry pointers) of a hash table into `count` new buckets. Returns `None`
    /// if they do not fit. `position_of` returns the hash position of a word's entry, and is called
    /// only if rehashing is needed.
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

    /// Reallocates a hash table's buckets if that reduces fragmentation. Other workers may be
    /// reading the old ones, so freeing those is deferred, as for any replaced buckets.
    pub(super) fn defragment(&mut self, mover: &mut Mover) {
        if mover.wants_value(&*self.buckets) {
            let copy = |bucket: &Bucket| {
                Bucket(bucket.0.each_ref().map(|word| Word(AtomicU64::new(word.get()))))
            };
            *self = Buckets { buckets: self.buckets.iter().map(copy).collect() };
        }
    }

    /// Reconstructs the significant leading bits of an entry's key hash (its position) from its
    /// bucket index and the tag in its word.
    #[inline]
    fn position_of_word(&self, bucket: usize, word: u64) -> u32 {
        let displacement = displacement(word);
        let home = if displacement <= bucket {
            bucket - displacement
        } else {
            bucket + self.count() - displacement
        };
        // A bucket covers fewer positions than there are tags, so the tag identifies the position.
        let first = self.first_leading(home);
        let tag = (word >> TAG_SHIFT) as u32;
        let leading = first + (tag.wrapping_sub(first) & TAG_MASK);
        leading << (u32::BITS - position_bits(self.count()))
    }

    /// Returns the significant leading bits of the smallest key hash (position) that maps to the
    /// bucket `home`.
    #[inline]
    fn first_leading(&self, home: usize) -> u32 {
        (home << position_bits(self.count())).div_ceil(self.count()) as u32
    }

    /// Returns the index of the bucket in which probing starts for the key hash `position`.
    pub(super) fn home(&self, position: u32) -> usize {
        self.home_and_match(position).0
    }

    /// Returns the smallest key hash (position) that maps to the bucket `home`.
    pub(super) fn first_position(&self, home: usize) -> u32 {
        self.first_leading(home) << (u32::BITS - position_bits(self.count()))
    }

    /// Iterates over the words (entry pointers) whose keys hash to the bucket `home`, including
    /// those that overflowed into later buckets.
    pub(super) fn words_of_home(&self, home: usize) -> impl Iterator<Item = &Word> {
        let mut passed_by = true;
        (0..self.reach())
            .map(move |steps| (steps, &self.buckets[self.ahead(home, steps)]))
            .take_while(move |(_, bucket)| std::mem::replace(&mut passed_by, bucket.is_full()))
            .flat_map(|(steps, bucket)| {
                bucket.filled().filter(move |word| displacement(word.get()) == steps)
            })
    }

    /// Iterates over the words (entry pointers) stored in one hash bucket, including those that
    /// overflowed into it.
    #[inline]
    pub(super) fn words_in(&self, bucket: usize) -> impl Iterator<Item = &Word> {
        self.buckets[bucket].filled()
    }

    /// Returns the location of cell number `word` in the hash bucket `bucket`, or `None` if that
    /// cell holds no entry pointer.
    #[inline]
    pub(super) fn place_at(&self, bucket: usize, word: usize) -> Option<WordLocation> {
        let lies_there = word < WORDS && self.buckets[bucket].0[word].get() != 0;
        lies_there.then_some(WordLocation { bucket: bucket as u16, word: word as u16 })
    }

    /// Iterates over all words (entry pointers) of a hash table, in the order of their buckets.
    pub(super) fn words(&self) -> impl Iterator<Item = &Word> {
        self.buckets.iter().flat_map(Bucket::filled)
    }

    /// Returns the memory address and length of the hash bucket array, for prefetching.
    #[inline]
    pub(super) fn bucket_address(&self) -> BucketAddress {
        BucketAddress { first: self.buckets.as_ptr(), count: self.buckets.len() }
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn check_invariants(&self) {
        for (number, bucket) in self.buckets.iter().enumerate() {
            let filled = bucket.filled().count();
            assert!(bucket.0[filled..].iter().all(|word| word.get() == 0), "hole in {number}");
            for word in bucket.filled() {
                for steps in 1..=displacement(word.get()) {
                    let before = (number + self.count() - steps) % self.count();
                    let was_full = self.buckets[before].is_full();
                    assert!(was_full, "a word overflowed past bucket {before}, which is not full");
                }
            }
        }
    }
}

impl Drop for Buckets {
    fn drop(&mut self) {
        if !self.buckets.is_empty() {
            let bytes = self.memory_bytes();
            epoch::retire(std::mem::take(&mut self.buckets), bytes);
        }
    }
}

/// The memory address and length of a hash table's bucket array, for reading it without a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BucketAddress {
    first: *const Bucket,
    count: usize,
}

impl BucketAddress {
    pub(super) const NO_BUCKETS: BucketAddress = BucketAddress { first: ptr::null(), count: 0 };

    /// Packs the address and number of a hash table's buckets into one word that workers can share
    /// atomically. The low bits of the address, which are 0 because of alignment, store the count's
    /// index in [`BUCKET_COUNTS`].
    pub(super) fn to_word(self) -> u64 {
        self.first.expose_provenance() as u64 | u64::from(PLACES[self.count])
    }

    #[inline]
    pub(super) fn from_word(word: u64) -> BucketAddress {
        BucketAddress {
            first: ptr::with_exposed_provenance((word & !PLACE_MASK) as usize),
            count: BUCKET_COUNTS[(word & PLACE_MASK) as usize].into(),
        }
    }

    /// Prefetches and returns the bucket in which probing starts for the key hash `position`.
    ///
    /// # Safety
    /// The buckets must not be freed during `'a`. Either the caller has exclusive access to them,
    /// or it has held an [epoch guard](super::epoch) since before it read their address.
    #[inline(always)]
    pub(super) unsafe fn prefetch<'a>(self, position: u32) -> HomeBucket<'a> {
        if self.count == 0 {
            return HomeBucket::NONE;
        }
        let (home, wanted) = home_and_match(position, self.count);
        // SAFETY: `home` is below the count, and the caller keeps the buckets alive. The words are
        // atomic, so concurrent writes are allowed.
        let bucket = unsafe { &*self.first.add(home) };
        prefetch(bucket);
        HomeBucket { bucket: Some(bucket), wanted }
    }

    /// Calls `visit` for each word whose tag matches the hash `position`, until it returns a
    /// result. If the buckets are being changed, words may be missed or repeated.
    ///
    /// # Safety
    /// As for [`Self::prefetch`].
    #[inline(always)]
    pub(super) unsafe fn find_map<T>(
        self,
        position: u32,
        mut visit: impl FnMut(u64) -> Option<T>,
    ) -> Option<T> {
        let (mut index, home_match) = home_and_match(position, self.count);
        for wanted in (home_match..).take(self.count.min(REACH)) {
            // SAFETY: `index` is below the count. The rest is as in `prefetch`.
            let bucket = unsafe { &*self.first.add(index) };
            for word in &bucket.0 {
                let bits = word.get();
                if bits & MATCH == wanted
                    && bits != 0
                    && let Some(result) = visit(bits)
                {
                    return Some(result);
                }
            }
            if !bucket.is_full() {
                break;
            }
            index = if index + 1 == self.count { 0 } else { index + 1 };
        }
        None
    }
}

/// The bucket in which the lookup of a key starts, between two stages of its prefetch.
#[derive(Clone, Copy)]
pub struct HomeBucket<'a> {
    bucket: Option<&'a Bucket>,
    /// The tag bits of the key's word.
    wanted: u64,
}

impl HomeBucket<'_> {
    pub const NONE: Self = HomeBucket { bucket: None, wanted: 0 };

    /// The last of three stages that prefetch a key lookup: loads the first `bytes` bytes of the
    /// entry that probably has the key, judging by the tags in this bucket.
    #[inline(always)]
    pub fn prefetch_entry(self, bytes: usize) {
        let Some(bucket) = self.bucket else { return };
        let mut words = bucket.0.iter().map(Word::get);
        let Some(word) = words.find(|bits| bits & MATCH == self.wanted) else { return };
        let start: *const u8 = ptr::without_provenance((word & POINTER) as usize);
        // A 48-byte entry usually spans two cache lines.
        prefetch(start);
        prefetch(start.wrapping_add(bytes));
        let mut line = LINE_BYTES;
        while line < bytes {
            prefetch(start.wrapping_add(line));
            line += LINE_BYTES;
        }
    }
}

const PLACE_MASK: u64 = align_of::<Bucket>() as u64 - 1;
const _: () = assert!(BUCKET_COUNTS.len() <= align_of::<Bucket>());

/// Maps each allowed number of buckets in a hash table segment to its index in [`BUCKET_COUNTS`].
static PLACES: [u8; BUCKETS_MAX + 1] = {
    let mut places = [0; BUCKETS_MAX + 1];
    let mut place = 0;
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

/// Iterates over the bucket counts that a hash table segment may have, in ascending order.
pub(super) fn bucket_counts() -> impl Iterator<Item = usize> {
    BUCKET_COUNTS.iter().map(|&count| count as usize)
}

/// Returns the maximum number of entries in a hash table segment with this many buckets: seven per
/// bucket, or eight if there is only one.
#[inline]
pub(super) const fn capacity(buckets: usize) -> usize {
    // A single bucket cannot overflow, so it may be filled completely.
    if buckets == 1 { WORDS } else { buckets * (WORDS - 1) }
}

/// Returns how many leading bits of a key hash (position) a hash table with this many buckets uses.
/// Each entry's tag stores 15 bits and the bucket index implies the rest, so a bucket must cover
/// fewer positions than there are tags.
#[inline]
const fn position_bits(buckets: usize) -> u32 {
    TAG_BITS + if buckets > 16 { 4 } else { 0 } + if buckets > 256 { 4 } else { 0 }
}

#[inline]
fn displacement(word: u64) -> usize {
    (word & DISPLACEMENT) as usize
}
