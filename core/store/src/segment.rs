//! Segments: hash tables of at most 512 buckets that own their entries. [`Buckets`] defines the
//! layout.

use std::mem::ManuallyDrop;
use std::ptr::{self, NonNull};

use ringfort_collections::defrag::Mover;

use super::buckets::{
    BucketAddress, Buckets, ENTRIES_MAX, EXPIRES, POINTER, WORDS, Word, WordLocation,
    bucket_counts, capacity,
};
use super::entry::{EntryRef, OwnedEntry};
use crate::random::{below, next_random};
use ringfort_heap::prefetch::{LINE_BYTES, prefetch};

/// A bounded part of a hash table, which is resized as a whole. It owns its entries.
pub(super) struct Segment {
    buckets: Buckets,
    len: u16,
    expiring: u16,
}

// SAFETY: a segment owns its entries, and `OwnedEntry` is `Send`.
unsafe impl Send for Segment {}

impl Segment {
    pub(super) fn new() -> Segment {
        Segment { buckets: Buckets::default(), len: 0, expiring: 0 }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    /// Returns the number of entries with a TTL.
    #[inline]
    pub(super) fn expiring(&self) -> usize {
        self.expiring as usize
    }

    /// Returns the number of entries eligible for sampling: all, or only those with a TTL.
    #[inline]
    pub(super) fn eligible(&self, expiring_only: bool) -> usize {
        if expiring_only { self.expiring() } else { self.len() }
    }

    /// Gives an empty segment the buckets for `len` entries, or as many as it can have.
    pub(super) fn reserve(&mut self, len: usize) {
        let enough = bucket_counts().find(|&count| capacity(count) >= len.min(ENTRIES_MAX));
        if let (0, Some(count)) = (self.len, enough) {
            self.buckets = Buckets::new(count);
        }
    }

    /// Returns the bytes used by a hash table segment's bucket array, excluding its entries.
    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        self.buckets.memory_bytes()
    }

    /// Returns the location and the entry of `key`, whose hash is `position`.
    #[inline(always)]
    pub(super) fn get(&self, position: u32, key: &[u8]) -> Option<(WordLocation, EntryRef<'_>)> {
        if self.len == 0 {
            return None;
        }
        let mut last = None;
        let place = self.buckets.find(
            position,
            #[inline(always)]
            |word| last.insert(entry(word)).has_key(key),
        )?;
        Some((place, last?))
    }

    /// Probes a hash table segment for the first entry whose tag matches the key hash `position`
    /// and for which `is_match` returns `true`.
    #[inline(always)]
    pub(super) fn find_by(
        &self,
        position: u32,
        mut is_match: impl FnMut(EntryRef<'_>) -> bool,
    ) -> Option<WordLocation> {
        if self.len == 0 {
            return None;
        }
        self.buckets.find(position, |word| is_match(entry(word)))
    }

    /// Returns the entry at a location from [`Self::get`] or [`Self::insert`]. No entry may have
    /// moved since.
    #[inline]
    pub(super) fn entry(&self, place: WordLocation) -> EntryRef<'_> {
        entry(self.buckets.word(place))
    }

    /// Calls `f` to modify the entry. `f` must not change its key.
    #[inline]
    pub(super) fn update<R>(
        &mut self,
        place: WordLocation,
        f: impl FnOnce(&mut OwnedEntry) -> R,
    ) -> R {
        /// A guard for an entry that is being modified. It stores the entry's pointer back in its
        /// hash bucket when dropped, even after a panic.
        struct Taken<'a> {
            segment: &'a mut Segment,
            place: WordLocation,
            had_ttl: bool,
            entry: ManuallyDrop<OwnedEntry>,
        }
        impl Drop for Taken<'_> {
            #[inline]
            fn drop(&mut self) {
                let expires = self.entry.get().expires();
                // SAFETY: the entry is not used again.
                let entry = unsafe { ManuallyDrop::take(&mut self.entry) };
                let segment = &mut *self.segment;
                segment.buckets.set_payload(self.place, into_payload(entry));
                segment.expiring = segment.expiring + u16::from(expires) - u16::from(self.had_ttl);
            }
        }
        let word = self.buckets.word(place).get();
        // SAFETY: the word owns the entry, and is not read again until the guard has rewritten it.
        let entry = ManuallyDrop::new(unsafe { OwnedEntry::from_raw(pointer(word)) });
        let mut taken = Taken { segment: self, place, had_ttl: word & EXPIRES != 0, entry };
        f(&mut taken.entry)
    }

    /// Overwrites the short string at `place` with `value` without reallocating, and sets its
    /// access clock. Returns `false` and changes nothing if [`OwnedEntry::overwrite_same_shape`]
    /// does not apply, for example because the lengths differ.
    #[inline]
    pub(super) fn overwrite_same_shape(
        &mut self,
        place: WordLocation,
        value: &[u8],
        access: u32,
    ) -> bool {
        let word = self.buckets.word(place).get();
        // SAFETY: the word keeps ownership, and `overwrite_same_shape` never moves the entry.
        let mut entry = ManuallyDrop::new(unsafe { OwnedEntry::from_raw(pointer(word)) });
        entry.overwrite_same_shape(value, access)
    }

    /// Returns the bytes of the string at `place` for writing. See [`OwnedEntry::string_mut`].
    pub(super) fn string_mut(&mut self, place: WordLocation) -> &mut [u8] {
        let mut bytes: *mut [u8] = &mut [];
        self.update(place, |entry| bytes = entry.string_mut());
        // SAFETY: the bytes belong to the entry, which cannot change or move while the segment is
        // borrowed mutably.
        unsafe { &mut *bytes }
    }

    /// Inserts an entry whose key is not present yet into a hash table segment, under the key hash
    /// `position`, and returns its location. If there is no room, returns the entry as the error,
    /// and the caller must grow the segment.
    #[inline]
    pub(super) fn insert(
        &mut self,
        position: u32,
        entry: OwnedEntry,
    ) -> Result<WordLocation, OwnedEntry> {
        if self.len() >= capacity(self.buckets.count()) {
            return Err(entry);
        }
        let expires = entry.get().expires();
        let Some(place) = self.buckets.place(position, payload(&entry)) else { return Err(entry) };
        // The word now owns the entry.
        let _ = entry.into_raw();
        self.count(expires);
        Ok(place)
    }

    #[inline]
    fn count(&mut self, expires: bool) {
        self.len += 1;
        self.expiring += u16::from(expires);
    }

    /// Removes the entry at `place` from a hash table segment and returns it. Invalidates the
    /// locations of all other entries.
    pub(super) fn remove(&mut self, place: WordLocation) -> OwnedEntry {
        let word = self.buckets.word(place).get();
        self.buckets.remove(place);
        self.len -= 1;
        self.expiring -= u16::from(word & EXPIRES != 0);
        // SAFETY: the word owned the entry and has been removed.
        unsafe { OwnedEntry::from_raw(pointer(word)) }
    }

    /// Whether a hash table segment has so few entries left that shrinking it ([`Self::shrink`]) is
    /// worthwhile.
    #[inline]
    pub(super) fn is_sparse(&self) -> bool {
        let count = self.buckets.count();
        if self.len == 0 { count > 0 } else { count > 1 && self.len() * 4 <= capacity(count) }
    }

    /// Grows a hash table segment to the next larger bucket count that fits all entries. Returns
    /// `false` if there is none, in which case the segment must be split. `position_of` returns an
    /// entry's key hash (position) within this segment.
    pub(super) fn grow(&mut self, position_of: impl Fn(EntryRef<'_>) -> u32) -> bool {
        let now = self.buckets.count();
        bucket_counts().filter(|&count| count > now).any(|count| self.resize(count, &position_of))
    }

    /// Shrinks a hash table segment to fewer buckets if its entries fit, leaving some room for new
    /// ones. `position_of` returns an entry's key hash (position) within this segment.
    pub(super) fn shrink(&mut self, position_of: impl Fn(EntryRef<'_>) -> u32) {
        let now = self.buckets.count();
        let wanted = self.len() + self.len() / 2;
        let enough = bucket_counts().filter(|&count| capacity(count) >= wanted);
        enough.take_while(|&count| count < now).any(|count| self.resize(count, &position_of));
    }

    fn resize(&mut self, count: usize, position_of: impl Fn(EntryRef<'_>) -> u32) -> bool {
        let resized = self.buckets.resized(count, |word| position_of(entry(word)));
        let Some(buckets) = resized else { return false };
        self.buckets = buckets;
        true
    }

    /// Moves all entries of the hash table segment `other` into this one, leaving some room for
    /// more. `position_of` returns their key hashes (positions) within the merged segment. Returns
    /// `false` and changes nothing if the positions are so clustered that they do not fit even the
    /// largest bucket count.
    pub(super) fn absorb(
        &mut self,
        other: &mut Segment,
        position_of: impl Fn(EntryRef<'_>) -> u32,
    ) -> bool {
        let len = self.len() + other.len();
        let wanted = len + len / 8;
        let joined = bucket_counts().filter(|&count| capacity(count) >= wanted).find_map(|count| {
            let mut buckets = Buckets::new(count);
            let mut words = self.buckets.words().chain(other.buckets.words());
            let fits = words.all(|word| {
                buckets.place(position_of(entry(word)), word.get() & (POINTER | EXPIRES)).is_some()
            });
            fits.then_some(buckets)
        });
        let Some(buckets) = joined else { return false };
        // The new words own the entries now. Dropping the old buckets does not free them.
        self.buckets = buckets;
        other.buckets = Buckets::default();
        self.len = len as u16;
        self.expiring += std::mem::take(&mut other.expiring);
        other.len = 0;
        true
    }

    pub(super) fn defragment_buckets(&mut self, mover: &mut Mover) {
        self.buckets.defragment(mover);
    }

    /// Removes all entries and returns them in arbitrary order.
    pub(super) fn take_all(&mut self) -> Vec<OwnedEntry> {
        let segment = std::mem::replace(self, Segment::new());
        // Not dropped, so that the entries have one owner; the buckets are freed below.
        let segment = ManuallyDrop::new(segment);
        // SAFETY: the field is read out of a segment that is not used again.
        let buckets = unsafe { ptr::read(&raw const segment.buckets) };
        // SAFETY: the words owned the entries, and are not read again.
        buckets.words().map(|word| unsafe { OwnedEntry::from_raw(pointer(word.get())) }).collect()
    }

    /// Builds a hash table segment from entries and their key hashes (positions), leaving some room
    /// for more. Returns the entries as the error if they do not fit the largest bucket count.
    pub(super) fn from_entries(
        entries: Vec<(u32, OwnedEntry)>,
    ) -> Result<Segment, Vec<(u32, OwnedEntry)>> {
        let wanted = entries.len() + entries.len() / 8;
        for count in bucket_counts().filter(|&count| capacity(count) >= wanted) {
            let mut buckets = Buckets::new(count);
            if entries
                .iter()
                .all(|(position, entry)| buckets.place(*position, payload(entry)).is_some())
            {
                let mut segment = Segment::new();
                segment.buckets = buckets;
                for (_, entry) in entries {
                    segment.count(entry.get().expires());
                    // The word now owns the entry.
                    let _ = entry.into_raw();
                }
                return Ok(segment);
            }
        }
        Err(entries)
    }

    /// Calls `f` for a hash table segment's entries, one home bucket at a time, starting with that
    /// of the key hash (position) `from`. Counts them in `visited`, and stops once that reaches
    /// `limit`. Returns the first position not visited, or `None` at the end.
    pub(super) fn scan<'a>(
        &'a self,
        from: u32,
        limit: usize,
        visited: &mut usize,
        f: &mut impl FnMut(EntryRef<'a>),
    ) -> Option<u32> {
        if self.len == 0 {
            return None;
        }
        /// A scan reads every entry, so it prefetches entries this many buckets ahead.
        const AHEAD: usize = 2;
        let first = self.buckets.home(from);
        (first..first + AHEAD).for_each(|bucket| self.prefetch_entries(bucket));
        for home in first..self.buckets.count() {
            if *visited >= limit {
                return Some(self.buckets.first_position(home));
            }
            self.prefetch_entries(home + AHEAD);
            for word in self.buckets.words_of_home(home) {
                *visited += 1;
                f(entry(word));
            }
        }
        None
    }

    /// Prefetches the first two cache lines of each entry in a bucket. Does nothing if the index is
    /// out of range.
    #[inline]
    fn prefetch_entries(&self, bucket: usize) {
        if bucket < self.buckets.count() {
            for word in self.buckets.words_in(bucket) {
                let start = pointer(word.get()).as_ptr();
                prefetch(start);
                prefetch(start.wrapping_add(LINE_BYTES));
            }
        }
    }

    /// Visits all entries.
    pub(super) fn for_each<'a>(&'a self, f: &mut impl FnMut(EntryRef<'a>)) {
        self.buckets.words().for_each(|word| f(entry(word)));
    }

    /// Iterates over a hash table segment's entries, or only those with a TTL if `expiring_only`,
    /// from bucket word number `offset` onward. Prefetches each one.
    #[inline]
    pub(super) fn entries_from(
        &self,
        offset: usize,
        expiring_only: bool,
    ) -> impl Iterator<Item = EntryRef<'_>> {
        let end = if self.eligible(expiring_only) == 0 { 0 } else { self.buckets.count() * WORDS };
        (offset..end).filter_map(move |offset| {
            let word = self.eligible_word(offset, expiring_only)?;
            prefetch(pointer(word.get()).as_ptr());
            Some(entry(word))
        })
    }

    #[inline]
    fn eligible_word(&self, offset: usize, expiring_only: bool) -> Option<&Word> {
        let word = self.buckets.word(self.buckets.place_at(offset / WORDS, offset % WORDS)?);
        (!expiring_only || word.get() & EXPIRES != 0).then_some(word)
    }

    /// Returns the bucket word number of a random entry of a hash table segment, among those with a
    /// TTL if `expiring_only`. All are equally likely if `index` is uniform below their number. A
    /// large segment first probes random words, which is just as uniform and faster than counting
    /// up to `index`.
    pub(super) fn random_offset(
        &self,
        index: usize,
        expiring_only: bool,
        random: &mut u64,
    ) -> usize {
        const COUNTED_LEN_MAX: usize = 64;
        let words = self.buckets.count() * WORDS;
        let is_eligible = |offset: &usize| self.eligible_word(*offset, expiring_only).is_some();
        let probes = if self.len() > COUNTED_LEN_MAX { self.buckets.count() } else { 0 };
        let probed = (0..probes).map(|_| below(next_random(random), words)).find(is_eligible);
        let counted = || (0..words).filter(is_eligible).nth(index);
        probed.or_else(counted).expect("the index is below the number of eligible entries")
    }

    /// Moves a hash table segment's entries that expired before `now` to `removed`, and calls
    /// `keep` with every other entry that has a TTL and its expiry time. Returns the cost: the
    /// entries examined, plus one per eight buckets read.
    pub(super) fn expire(
        &mut self,
        now: i64,
        removed: &mut Vec<OwnedEntry>,
        keep: &mut impl FnMut(EntryRef<'_>, i64),
    ) -> usize {
        if self.expiring == 0 {
            return 0;
        }
        // Buckets are read in sequence, which is cheap but not free.
        let mut looked_at = self.buckets.count() / 8;
        let prefetch_bucket = |buckets: &Buckets, bucket: usize| {
            if bucket < buckets.count() {
                let expiring = buckets.words_in(bucket).filter(|word| word.get() & EXPIRES != 0);
                expiring.for_each(|word| prefetch(pointer(word.get()).as_ptr()));
            }
        };
        prefetch_bucket(&self.buckets, 0);
        // A removal fills its hole with a word from a later bucket or, after wrapping around, with
        // one that was already examined. So no entry is skipped.
        for bucket in 0..self.buckets.count() {
            prefetch_bucket(&self.buckets, bucket + 1);
            let mut index = 0;
            while let Some(place) = self.buckets.place_at(bucket, index) {
                index += 1;
                if self.buckets.word(place).get() & EXPIRES == 0 {
                    continue;
                }
                looked_at += 1;
                match self.entry(place).expire_at() {
                    Some(at) if at < now => {
                        removed.push(self.remove(place));
                        index -= 1;
                    }
                    Some(at) => keep(self.entry(place), at),
                    None => {}
                }
            }
        }
        looked_at
    }

    /// Asserts a hash table segment's invariants. `check` validates an entry and returns its hash
    /// position within the segment.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn check_invariants(&self, check: impl Fn(EntryRef<'_>) -> u32) {
        self.buckets.check_invariants();
        assert_eq!(self.len(), self.buckets.words().count());
        let expiring = self.buckets.words().filter(|word| word.get() & EXPIRES != 0).count();
        assert_eq!(self.expiring(), expiring);
        for word in self.buckets.words() {
            let entry = entry(word);
            assert_eq!(word.get() & EXPIRES != 0, entry.expires());
            let place = self
                .get(check(entry), entry.key())
                .map(|(place, _)| place)
                .expect("every entry is found by its key");
            assert!(std::ptr::eq(self.buckets.word(place), word), "duplicate key");
        }
    }

    /// Returns the address and number of the buckets, for prefetching.
    #[inline]
    pub(super) fn bucket_address(&self) -> BucketAddress {
        self.buckets.bucket_address()
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        for word in self.buckets.words() {
            // SAFETY: the word owns the entry, and is not used again.
            drop(unsafe { OwnedEntry::from_raw(pointer(word.get())) });
        }
    }
}

#[inline]
fn pointer(word: u64) -> NonNull<u8> {
    let pointer = ptr::with_exposed_provenance_mut((word & POINTER) as usize);
    NonNull::new(pointer).expect("the word is not empty")
}

/// Returns the key-value entry that a non-empty word of a hash bucket points to.
#[inline]
fn entry(word: &Word) -> EntryRef<'_> {
    // SAFETY: a non-empty word owns an entry, which is modified or freed only through a `&mut` to
    // the segment. The word is borrowed from the segment.
    unsafe { EntryRef::from_raw(pointer(word.get())) }
}

/// Returns an entry's address and TTL flag, packed as a hash bucket word stores them. A caller that
/// stores them in a word must give up ownership of the entry.
#[inline]
fn payload(entry: &OwnedEntry) -> u64 {
    let address = entry.as_raw().as_ptr().expose_provenance() as u64;
    assert_eq!(address & !POINTER, 0, "user-space addresses fit in 48 bits");
    address | if entry.get().expires() { EXPIRES } else { 0 }
}

#[inline]
fn into_payload(entry: OwnedEntry) -> u64 {
    let payload = payload(&entry);
    let _ = entry.into_raw();
    payload
}
