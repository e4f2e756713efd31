//! Point reads: commands such as GET that read a few small entries without locking their stripes.
//!
//! [`Database::begin_point_read`] copies the entries into a buffer of the worker, and checks that
//! the versions of their stripes have not changed meanwhile. The command's ordinary handler then
//! runs on the copies, so it never sees memory that is changing. On a conflict, the caller locks
//! the stripes instead. The only shared memory that a read writes is an access clock that has
//! changed.
//!
//! Two rules keep the copying safe:
//!
//! - Everything that a reader can reach is retired instead of freed ([`super::epoch`]), and the
//!   read holds an epoch guard.
//! - No pointer or length is used before the version has been checked again.
//!
//! The copy itself may race with a writer. Rust has no per-byte atomic copy yet, so this is how
//! seqlocks are written; crossbeam's `AtomicCell` does the same.

use std::cell::Cell;
use std::mem::MaybeUninit;
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::buckets::POINTER;
use super::database::Database;
use super::entry::EntryRef;
use super::epoch::EpochGuard;
use super::large_string::{self, Large};
use super::layout::{
    ACCESS_MAX, EntryShape, KIND_MASK, KIND_SHIFT, StorageKind, VALUE_LENGTH_BITS, has_long_lengths,
};
use super::locks::{StripeLock, Version};
use super::stripe_access::StripeAccess;
use super::table::TableLocation;
use crate::Key;

/// The most bytes that one point read copies, over all its keys.
pub const POINT_READ_BYTES_MAX: usize = 64 << 10;

/// The most keys of one point read, which bounds how long it holds its epoch guard.
pub const POINT_READ_KEYS_MAX: usize = 1024;

/// The part of its entries that a point read uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointRead {
    /// Only the existence and the expiry time, as for EXISTS and TTL. The value may have any size.
    Key,
    /// The value too, which must be a string or a packed collection.
    Value,
}

/// The conditions under which a point read succeeds.
#[derive(Clone, Copy, Debug)]
pub struct PointReadLimits {
    pub part: PointRead,
    /// The size of the largest entry to copy.
    pub entry_bytes_max: usize,
    /// The command's time in Unix milliseconds. Deleting an expired key needs the lock.
    pub now: i64,
}

/// The stripe has changed, or an entry is beyond the limits.
struct NeedsLock;

/// Eight bytes of a copied entry. An entry's padding is not initialised.
type CopiedWord = Cell<MaybeUninit<u64>>;

/// One worker's copies of the entries that its running point read uses. Between reads it is empty.
#[derive(Default)]
pub(super) struct Copies {
    epoch_guard: Option<EpochGuard>,
    keys: Vec<CopiedKey>,
    /// The index in `keys` at which the next lookup starts. Handlers read their keys in order.
    next: Cell<usize>,
    words: Vec<CopiedWord>,
    /// The copies of out-of-line strings, to which the copied entries point.
    strings: Vec<Arc<Large>>,
    string_bytes: usize,
}

struct CopiedKey {
    /// The address of the command's argument, which together with the hash identifies the key.
    argument: usize,
    hash: u64,
    stripe: usize,
    version: Version,
    /// `None` if the key does not exist.
    entry: Option<CopiedEntry>,
}

#[derive(Clone, Copy)]
struct CopiedEntry {
    original: NonNull<u8>,
    /// The index of the copy's first word in [`Copies::words`].
    start: usize,
    access: u32,
}

/// A stripe that is being read without its lock.
#[derive(Clone, Copy)]
struct UnlockedStripe<'a> {
    lock: &'a StripeLock,
    version: Version,
}

impl UnlockedStripe<'_> {
    #[inline]
    fn validate(self) -> Result<(), NeedsLock> {
        self.lock.is_unchanged(self.version).then_some(()).ok_or(NeedsLock)
    }
}

impl Database {
    /// Copies the entries of a command's keys as they all were at one instant. Lookups of these
    /// keys return the copies until [`Self::end_point_read`], which must follow.
    ///
    /// Returns `false` if the command must lock its stripes instead: one is being changed, an entry
    /// is beyond the `limits`, or the database is not shared.
    #[inline]
    pub fn begin_point_read<'k>(
        &mut self,
        mut keys: impl Iterator<Item = Key<'k>>,
        limits: PointReadLimits,
    ) -> bool {
        if !self.stripes.is_shared {
            return false;
        }
        let stripes = &self.stripes;
        let copies = self.copies.get_or_insert_default();
        assert!(copies.epoch_guard.is_none(), "the previous point read has not ended");
        copies.epoch_guard = Some(EpochGuard::begin());
        // A write between two copies could make the command see half a transaction. So all versions
        // are checked again after the last copy, which shows that the entries were all current at
        // that instant.
        let is_copied = keys.try_for_each(|key| copies.add(stripes, &key, limits)).is_ok()
            && copies.keys.iter().all(|key| {
                let lock = stripes.lock_set().lock_of(key.stripe);
                lock.is_some_and(|lock| lock.is_unchanged(key.version))
            });
        if !is_copied {
            copies.clear();
        }
        is_copied
    }

    /// Ends a point read, and stores the access clocks that the command has changed in its copies.
    #[inline]
    pub fn end_point_read(&mut self) {
        let Some(copies) = &mut self.copies else { return };
        for copied in copies.keys.iter().filter_map(|key| key.entry) {
            let access = copies.entry(copied.start).access();
            if access != copied.access {
                // SAFETY: the epoch guard keeps the allocation, and only its atomic part is used.
                let header = unsafe { EntryRef::from_raw(copied.original) }.shared_header();
                // If another worker has changed the clock meanwhile, its access is just as recent,
                // so the update is dropped.
                #[allow(deprecated, reason = "its new name, `try_update`, needs Rust 1.95")]
                let _ = header.fetch_update(Relaxed, Relaxed, |bits| {
                    (bits & ACCESS_MAX == copied.access).then_some(bits & !ACCESS_MAX | access)
                });
            }
        }
        copies.clear();
    }

    /// Looks up a key of the running point read.
    ///
    /// # Panics
    /// If it is not one of the read's keys.
    #[inline(never)]
    pub(super) fn find_copy(&self, key: &Key<'_>) -> Option<(TableLocation, EntryRef<'_>)> {
        let found = self.copies.as_ref().and_then(|copies| Some((copies, copies.index_of(key)?)));
        let Some((copies, index)) = found else {
            panic!("stripe {} is accessed without its lock", key.slot.stripe());
        };
        let start = copies.keys[index].entry?.start;
        Some((TableLocation::of_copy(index), copies.entry(start)))
    }

    /// Returns the entry at a location from [`Self::find_copy`].
    #[inline(never)]
    pub(super) fn copy_at(&self, place: TableLocation) -> EntryRef<'_> {
        let copies = self.copies.as_ref().expect("a stripe is accessed without its lock");
        copies.entry(copies.keys[place.copy_index()].entry.expect("the key was found").start)
    }
}

impl Copies {
    pub(super) fn is_in_use(&self) -> bool {
        self.epoch_guard.is_some()
    }

    #[inline]
    fn clear(&mut self) {
        self.epoch_guard = None;
        self.keys.clear();
        self.next.set(0);
        self.words.clear();
        if self.string_bytes > 0 {
            self.strings = Vec::new();
            self.string_bytes = 0;
        }
    }

    #[inline]
    fn index_of(&self, key: &Key<'_>) -> Option<usize> {
        let is_match = |index: &usize| {
            let copied = &self.keys[*index];
            copied.hash == key.hash && copied.argument == key.bytes.as_ptr().addr()
        };
        let index = (self.next.get()..self.keys.len()).chain(0..self.next.get()).find(is_match)?;
        self.next.set(index);
        Some(index)
    }

    /// Returns the validated copy that starts at word `start`.
    #[inline]
    fn entry(&self, start: usize) -> EntryRef<'_> {
        // SAFETY: the words from `start` hold a consistent entry, and are cells, so its clock can
        // be written. It points to nothing but `self.strings`.
        unsafe { EntryRef::from_raw(NonNull::from(&self.words[start..]).cast()) }
    }

    #[inline]
    fn room_bytes(&self) -> usize {
        POINT_READ_BYTES_MAX.saturating_sub(size_of_val(&*self.words) + self.string_bytes)
    }

    /// Looks up one key and copies its entry. `self.epoch_guard` must be held.
    #[inline(always)]
    fn add(
        &mut self,
        stripes: &StripeAccess,
        key: &Key<'_>,
        limits: PointReadLimits,
    ) -> Result<(), NeedsLock> {
        let stripe = key.slot.stripe();
        let locks = stripes.lock_set();
        let lock = locks.lock_of(stripe).ok_or(NeedsLock)?;
        let version = lock.begin_read().ok_or(NeedsLock)?;
        if locks.reservations().is_for_blocked_clients(stripe)
            || self.keys.len() == POINT_READ_KEYS_MAX
        {
            return Err(NeedsLock);
        }
        let unlocked = UnlockedStripe { lock, version };
        // SAFETY: the epoch guard was taken before `begin_read` found the stripe unchanged. It
        // keeps the buckets, and the entry of each word in them.
        let found = unsafe {
            let (buckets, position) = stripes.published_buckets(key);
            buckets.find_map(position, |word| {
                let original = ptr::with_exposed_provenance_mut((word & POINTER) as usize);
                self.copy_if_key(NonNull::new(original)?, key, unlocked, limits).transpose()
            })
        };
        let argument = key.bytes.as_ptr().addr();
        let hash = key.hash;
        self.keys.push(CopiedKey { argument, hash, stripe, version, entry: found.transpose()? });
        Ok(())
    }

    /// Copies the entry at `original`, and returns the copy if it has `key`.
    ///
    /// # Safety
    /// `original` was read from the stripe's buckets under `self.epoch_guard`.
    #[inline(always)]
    unsafe fn copy_if_key(
        &mut self,
        original: NonNull<u8>,
        key: &Key<'_>,
        stripe: UnlockedStripe<'_>,
        limits: PointReadLimits,
    ) -> Result<Option<CopiedEntry>, NeedsLock> {
        // SAFETY: guaranteed by the caller.
        let shape = unsafe { read_shape(original, stripe)? };
        let is_value_unused = limits.part == PointRead::Key;
        let bytes = shape.value_offset() + if is_value_unused { 0 } else { shape.value_bytes };
        if bytes > limits.entry_bytes_max.min(self.room_bytes()) {
            return Err(NeedsLock);
        }
        let start = self.words.len();
        let words = bytes.div_ceil(8);
        self.words.reserve(words);
        // SAFETY: the shape was validated, and an allocation keeps its size, a multiple of 8. The
        // words may be uninitialised, and are not used before the next validation.
        unsafe {
            original
                .cast::<CopiedWord>()
                .as_ptr()
                .copy_to_nonoverlapping(self.words.as_mut_ptr().add(start), words);
            self.words.set_len(start + words);
        }
        stripe.validate()?;
        if is_value_unused || shape.kind.is_outside() {
            // SAFETY: the copy was validated, and has the pointer if its value is used.
            unsafe { self.detach(start, shape, stripe, limits)? };
        }
        let copy = self.entry(start);
        if !copy.has_key(key.bytes) {
            self.words.truncate(start);
            return Ok(None);
        }
        if copy.expire_at().is_some_and(|at| limits.now > at) {
            return Err(NeedsLock);
        }
        Ok(Some(CopiedEntry { original, start, access: copy.access() }))
    }

    /// Makes the last copy, which starts at word `start`, independent of the original's value. An
    /// unused value becomes an empty string, and an out-of-line string is copied too.
    ///
    /// # Safety
    /// The copy has been validated. Unless its value is unused, it is complete and of a kind that
    /// is stored out of line.
    unsafe fn detach(
        &mut self,
        start: usize,
        shape: EntryShape,
        stripe: UnlockedStripe<'_>,
        limits: PointReadLimits,
    ) -> Result<(), NeedsLock> {
        let copy: NonNull<u8> = NonNull::from(&self.words[start..]).cast();
        if limits.part == PointRead::Key {
            // SAFETY: the copy has everything that precedes the value.
            unsafe { remove_value(copy, shape) };
            return Ok(());
        }
        if shape.kind != StorageKind::Large {
            return Err(NeedsLock);
        }
        let bytes_max = limits.entry_bytes_max.min(self.room_bytes());
        // SAFETY: the value of such an entry is a pointer from `Arc::into_raw`. It was valid under
        // the epoch guard, and its replacement lives as long as the copy.
        unsafe {
            let value = copy.add(shape.value_offset()).cast::<*const Large>();
            let string = Arc::new(copy_string(value.read_unaligned(), stripe, bytes_max)?);
            value.write_unaligned(Arc::as_ptr(&string));
            self.string_bytes += large_string::OVERHEAD_BYTES + string.len();
            self.strings.push(string);
        }
        Ok(())
    }
}

/// Reads and validates the header of an entry that another worker may be changing.
///
/// # Safety
/// `entry` was read from the stripe's buckets under an epoch guard that is still held.
#[inline(always)]
unsafe fn read_shape(
    entry: NonNull<u8>,
    stripe: UnlockedStripe<'_>,
) -> Result<EntryShape, NeedsLock> {
    stripe.validate()?;
    // SAFETY: the pointer was validated, and every entry has at least one initialised word.
    let mut front = [unsafe { entry.cast::<u64>().read_volatile() }, 0];
    stripe.validate()?;
    if has_long_lengths(front[0]) {
        // SAFETY: the validated header says that the key or the value is longer than two words.
        front[1] = unsafe { entry.cast::<u64>().add(1).read_volatile() };
        stripe.validate()?;
    }
    // SAFETY: `shape` reads only the header and the lengths, which are in the first two words.
    Ok(unsafe { EntryRef::from_raw(NonNull::from(&mut front).cast()) }.shape())
}

/// Gives a copied entry the empty string as its value.
///
/// # Safety
/// `copy` is writable, and has everything that precedes the value in an entry of this `shape`.
unsafe fn remove_value(copy: NonNull<u8>, shape: EntryShape) {
    const _: () = assert!(StorageKind::Inline as u8 == 0);
    let empty = EntryShape { value_bytes: 0, ..shape };
    // SAFETY: guaranteed by the caller. The expiry time and the key only move towards the header.
    unsafe {
        let header = copy.cast::<u64>();
        header.write(header.read() & !(KIND_MASK << KIND_SHIFT | VALUE_LENGTH_BITS));
        let from = copy.add(shape.expiry_offset());
        let to = copy.add(empty.expiry_offset());
        from.copy_to(to, shape.value_offset() - shape.expiry_offset());
    }
}

/// Copies an out-of-line string that another worker may be changing.
///
/// # Safety
/// `string` was validated under an epoch guard that is still held.
#[cold]
unsafe fn copy_string(
    string: *const Large,
    stripe: UnlockedStripe<'_>,
    bytes_max: usize,
) -> Result<Large, NeedsLock> {
    // SAFETY: an entry retires its reference to the string, so the `Vec` is still allocated.
    let header = unsafe { string.cast::<MaybeUninit<Large>>().read_volatile() };
    stripe.validate()?;
    // SAFETY: the header was validated. It is never dropped, and gives only a pointer and lengths.
    let header = unsafe { header.assume_init_ref() };
    if header.len() > bytes_max || header.capacity() > large_string::READABLE_CAPACITY_MAX {
        return Err(NeedsLock);
    }
    let mut copy = Vec::with_capacity(header.len());
    // SAFETY: a buffer of this capacity is retired when it is replaced, and the bytes up to the
    // validated length stay initialised. The copy is not used before the next validation.
    unsafe {
        header.as_ptr().copy_to_nonoverlapping(copy.as_mut_ptr(), header.len());
        copy.set_len(header.len());
    }
    stripe.validate()?;
    Ok(copy)
}
