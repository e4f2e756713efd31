//! Segments: hash tables of at most 512 buckets, which own their entries. The arrangement of the words is that of [`Buckets`].

use super::buckets::{
    Buckets, EXPIRES, POINTER, Place, WORDS, Whereabouts, Word, bucket_counts, capacity,
};
use super::entry::{EntryRef, OwnedEntry};
use super::prefetch::{LINE_BYTES, prefetch};
use crate::keyspace::shard::{below, next_random};
use crate::maintenance::defrag::Mover;
use std::mem::ManuallyDrop;
use std::ptr::{self, NonNull};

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

    /// Entries that expire.
    #[inline]
    pub(super) fn expiring(&self) -> usize {
        self.expiring as usize
    }

    /// Entries that a sample may have.
    #[inline]
    pub(super) fn eligible(&self, expiring_only: bool) -> usize {
        if expiring_only { self.expiring() } else { self.len() }
    }

    /// Bytes of the buckets.
    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        self.buckets.memory_bytes()
    }

    #[inline]
    pub(super) fn find(&self, position: u32, key: &[u8]) -> Option<Place> {
        self.find_by(position, |entry| entry.has_key(key))
    }

    /// The first entry with this position's tag that `is_it` accepts.
    #[inline(always)]
    pub(super) fn find_by(
        &self,
        position: u32,
        mut is_it: impl FnMut(EntryRef<'_>) -> bool,
    ) -> Option<Place> {
        if self.len == 0 {
            return None;
        }
        self.buckets.find(position, |word| is_it(entry(word)))
    }

    /// The entry at a place that [`Self::find`] or [`Self::insert`] gave, nothing having moved since.
    #[inline]
    pub(super) fn entry(&self, place: Place) -> EntryRef<'_> {
        entry(self.buckets.word(place))
    }

    /// Lets `f` change the entry, its key excepted.
    #[inline]
    pub(super) fn update<R>(&mut self, place: Place, f: impl FnOnce(&mut OwnedEntry) -> R) -> R {
        /// Puts the entry back into its word, also when `f` panics.
        struct Taken<'a> {
            segment: &'a mut Segment,
            place: Place,
            expired: bool,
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
                segment.expiring = segment.expiring + u16::from(expires) - u16::from(self.expired);
            }
        }
        let word = self.buckets.word(place).get();
        // SAFETY: the word owns the entry, and nobody looks at the word before it is written again.
        let entry = ManuallyDrop::new(unsafe { OwnedEntry::from_raw(pointer(word)) });
        let mut taken = Taken { segment: self, place, expired: word & EXPIRES != 0, entry };
        f(&mut taken.entry)
    }

    /// As [`OwnedEntry::overwrite_same_shape`].
    #[inline]
    pub(super) fn overwrite_same_shape(&mut self, place: Place, value: &[u8], access: u32) -> bool {
        let word = self.buckets.word(place).get();
        // SAFETY: the word stays the owner; the entry stays where it is, whatever the answer.
        let mut entry = ManuallyDrop::new(unsafe { OwnedEntry::from_raw(pointer(word)) });
        entry.overwrite_same_shape(value, access)
    }

    /// The bytes of the string at a place; see [`OwnedEntry::string_mut`].
    pub(super) fn string_mut(&mut self, place: Place) -> &mut [u8] {
        let mut bytes: *mut [u8] = &mut [];
        self.update(place, |entry| bytes = entry.string_mut());
        // SAFETY: the bytes belong to the entry, which stays as it is while the segment is borrowed mutably.
        unsafe { &mut *bytes }
    }

    /// Puts in an entry whose key is not there yet, or gives it back when there is no room: then the segment must
    /// grow.
    #[inline]
    pub(super) fn insert(&mut self, position: u32, entry: OwnedEntry) -> Result<Place, OwnedEntry> {
        if self.len() >= capacity(self.buckets.count()) {
            return Err(entry);
        }
        let expires = entry.get().expires();
        let Some(place) = self.buckets.place(position, payload(&entry)) else { return Err(entry) };
        // The word owns it now.
        let _ = entry.into_raw();
        self.count(expires);
        Ok(place)
    }

    #[inline]
    fn count(&mut self, expires: bool) {
        self.len += 1;
        self.expiring += u16::from(expires);
    }

    /// Takes an entry out. Places are no longer valid.
    pub(super) fn remove(&mut self, place: Place) -> OwnedEntry {
        let word = self.buckets.word(place).get();
        self.buckets.remove(place);
        self.len -= 1;
        self.expiring -= u16::from(word & EXPIRES != 0);
        // SAFETY: the word owned the entry, and is gone.
        unsafe { OwnedEntry::from_raw(pointer(word)) }
    }

    /// Whether so few entries are left that [`Self::shrink`] is worth it.
    #[inline]
    pub(super) fn is_sparse(&self) -> bool {
        let count = self.buckets.count();
        if self.len == 0 { count > 0 } else { count > 1 && self.len() * 4 <= capacity(count) }
    }

    /// Takes the next larger bucket count that works, or returns false when even the largest does not: then the
    /// segment must be split. `position_of` tells an entry's position in this segment.
    pub(super) fn grow(&mut self, position_of: impl Fn(EntryRef<'_>) -> u32) -> bool {
        let now = self.buckets.count();
        bucket_counts().filter(|&count| count > now).any(|count| self.resize(count, &position_of))
    }

    /// Gives back buckets, keeping some room for new entries.
    pub(super) fn shrink(&mut self, position_of: impl Fn(EntryRef<'_>) -> u32) {
        let now = self.buckets.count();
        let wanted = self.len() + self.len() / 2;
        let enough = bucket_counts().filter(|&count| capacity(count) >= wanted);
        enough.take_while(|&count| count < now).any(|count| self.resize(count, &position_of));
    }

    fn resize(&mut self, count: usize, position_of: impl Fn(EntryRef<'_>) -> u32) -> bool {
        let resized = self.buckets.resized(count, |word| position_of(entry(word)));
        resized.map(|buckets| self.buckets = buckets).is_some()
    }

    /// Takes over the entries of `other`, with some room for more. `false`, and nothing has changed: they crowd so much in
    /// one place that even the largest bucket count has no room there. `position_of` tells their positions from now on.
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
        // The old words, which owned the entries till now, go without them.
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

    /// Takes all entries out, in no order.
    pub(super) fn take_all(&mut self) -> Vec<OwnedEntry> {
        let segment = std::mem::replace(self, Segment::new());
        // Not dropped, so that the entries have one owner; the buckets are freed below.
        let segment = ManuallyDrop::new(segment);
        // SAFETY: the field is read out of a segment that is not used again.
        let buckets = unsafe { ptr::read(&raw const segment.buckets) };
        // SAFETY: the words owned the entries, and nobody looks at the words again.
        buckets.words().map(|word| unsafe { OwnedEntry::from_raw(pointer(word.get())) }).collect()
    }

    /// A segment of these entries with their positions, with some room for more; or the entries back, if even the
    /// largest cannot hold them.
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
                    // The word owns it now.
                    let _ = entry.into_raw();
                }
                return Ok(segment);
            }
        }
        Err(entries)
    }

    /// Visits the entries of whole home buckets, beginning with that of a position, until `visited` reaches `limit`.
    /// Returns the least position not visited, or `None` at the end.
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
        /// A scan reads every entry. Its cache lines are prefetched so many buckets ahead.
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

    /// Fetches the first two lines of each entry in a bucket, if there is such a one.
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

    /// The eligible entries from the word at `offset` on, each prefetched.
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

    /// The offset of the word of an eligible entry. All are equally likely if `index` is uniform
    /// below their number. A large segment first probes random words, which is as uniform and
    /// faster than counting up to `index`.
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
        probed.or_else(counted).expect("the index is that of an eligible entry")
    }

    /// Moves the entries that expire before `now` to `removed`, and shows the others that expire
    /// to `keep`, with their times. Returns the cost, in entries looked at.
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
        // A removal fills its hole with words of later buckets, or, round the end, with words looked at before: none
        // slips through.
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

    /// `check` checks an entry and tells its position.
    #[cfg(test)]
    pub(super) fn check_invariants(&self, check: impl Fn(EntryRef<'_>) -> u32) {
        self.buckets.check_invariants();
        assert_eq!(self.len(), self.buckets.words().count());
        let expiring = self.buckets.words().filter(|word| word.get() & EXPIRES != 0).count();
        assert_eq!(self.expiring(), expiring);
        for word in self.buckets.words() {
            let entry = entry(word);
            assert_eq!(word.get() & EXPIRES != 0, entry.expires());
            let place =
                self.find(check(entry), entry.key()).expect("every entry is found by its key");
            assert!(std::ptr::eq(self.buckets.word(place), word), "a key is there twice");
        }
    }

    /// Where its buckets are, for prefetching.
    #[inline]
    pub(super) fn whereabouts(&self) -> Whereabouts {
        self.buckets.whereabouts()
    }
}

/// Fetches the lines of an entry of `bytes` bytes that a position's home bucket seems to hold.
///
/// # Safety
/// As for [`Whereabouts::likely_word`].
#[inline(always)]
pub(super) unsafe fn prefetch_entry(buckets: Whereabouts, position: u32, bytes: usize) {
    // SAFETY: the caller's promise.
    if let Some(word) = unsafe { buckets.likely_word(position) } {
        let start: *const u8 = ptr::with_exposed_provenance((word & POINTER) as usize);
        for line in (0..bytes).step_by(LINE_BYTES) {
            prefetch(start.wrapping_add(line));
        }
        // An entry of 48 bytes more often than not lies across two lines.
        prefetch(start.wrapping_add(bytes));
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        for word in self.buckets.words() {
            // SAFETY: the word owned the entry, which nobody reaches through it any more.
            drop(unsafe { OwnedEntry::from_raw(pointer(word.get())) });
        }
    }
}

#[inline]
fn pointer(word: u64) -> NonNull<u8> {
    let pointer = ptr::with_exposed_provenance_mut((word & POINTER) as usize);
    NonNull::new(pointer).expect("only words that hold an entry are asked for it")
}

/// The entry of a word that is not 0.
#[inline]
fn entry(word: &Word) -> EntryRef<'_> {
    // SAFETY: such a word owns an entry, which is neither changed nor freed but through `&mut` of the segment; the
    // words are borrowed from it.
    unsafe { EntryRef::from_raw(pointer(word.get())) }
}

/// Pointer and expiry flag of an entry. A caller that puts them into a word must give up the entry.
#[inline]
fn payload(entry: &OwnedEntry) -> u64 {
    let address = entry.as_raw().as_ptr().expose_provenance() as u64;
    assert_eq!(address & !POINTER, 0, "an address in user space has 48 bits");
    address | if entry.get().expires() { EXPIRES } else { 0 }
}

#[inline]
fn into_payload(entry: OwnedEntry) -> u64 {
    let payload = payload(&entry);
    let _ = entry.into_raw();
    payload
}
