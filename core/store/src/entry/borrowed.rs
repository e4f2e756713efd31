//! Reads an entry's fields from its allocation.
//!
//! Every `unsafe` block here relies on two invariants. The header describes the allocation, which
//! [`super::owned`] maintains. And while an [`EntryRef`] exists, the entry is neither freed nor
//! modified, except for its access clock and snapshot phase.

use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use ringfort_collections::key::same_bytes;
use ringfort_collections::{Hash, LargeSortedSet, List, Set, Stream};
use ringfort_tier::{Extent, ExtentId, Record};

use super::OwnedEntry;
use crate::extension::ExtensionValue;
use crate::large_string::{self, Large};
use crate::layout::{
    ACCESS_MAX, EXPIRES_BIT, EntryShape, HEADER_BYTES, KEY_LENGTH_FOLLOWS, KEY_LENGTH_SHIFT,
    KIND_SHIFT, LENGTH_BYTES, PHASE_BIT, StorageKind, VALUE_LENGTH_FOLLOWS, VALUE_LENGTH_SHIFT,
};
use crate::value::{Packing, StringValue, Type, Value};
use ringfort_heap::prefetch::{LINE_BYTES, prefetch};

/// Copying a long string would stall the worker. So a copy of an entry shares a string of at least
/// this many bytes with the original.
pub(super) const SHARED_BYTES_MIN: usize = 256 << 10;

/// A borrowed entry (a key with its value and metadata), valid as long as its hash table is not
/// modified.
#[derive(Clone, Copy)]
pub struct EntryRef<'a> {
    start: NonNull<u8>,
    owner: PhantomData<&'a OwnedEntry>,
}

impl<'a> EntryRef<'a> {
    /// Borrows the key-value entry that a raw pointer points to.
    ///
    /// # Safety
    ///
    /// `start` must come from [`OwnedEntry::into_raw`]. During `'a`, the entry must not be freed or
    /// modified, except for its access clock and phase.
    #[inline]
    pub(crate) unsafe fn from_raw(start: NonNull<u8>) -> EntryRef<'a> {
        EntryRef { start, owner: PhantomData }
    }

    /// Returns the first four bytes of the header, which point reads on other workers may write.
    #[inline]
    pub(crate) fn shared_header(&self) -> &'a AtomicU32 {
        // SAFETY: every entry is aligned to 8 and at least 8 bytes long, all of them initialised by
        // `allocate`. No other reference covers these bytes.
        unsafe { self.start.cast::<AtomicU32>().as_ref() }
    }

    /// Returns the five bytes of the header, as [`EntryShape::header`] packs them.
    #[inline]
    pub(super) fn header(&self) -> u64 {
        // SAFETY: as in `shared_header`.
        let last = unsafe { self.start.add(4).read() };
        u64::from(self.shared_header().load(Relaxed)) | u64::from(last) << 32
    }

    /// Decodes the header and the lengths that may follow it.
    #[inline]
    pub(crate) fn shape(&self) -> EntryShape {
        let header = self.header();
        let mut key_bytes = (header >> KEY_LENGTH_SHIFT) as usize & KEY_LENGTH_FOLLOWS;
        let mut value_bytes = (header >> VALUE_LENGTH_SHIFT) as usize & VALUE_LENGTH_FOLLOWS;
        let mut offset = HEADER_BYTES;
        if key_bytes == KEY_LENGTH_FOLLOWS {
            // SAFETY: this marker in the header means that the length follows it (`write_front`).
            key_bytes = unsafe { self.start.add(offset).cast::<u32>().read_unaligned() } as usize;
            offset += LENGTH_BYTES;
        }
        if value_bytes == VALUE_LENGTH_FOLLOWS {
            // SAFETY: as above.
            value_bytes = unsafe { self.start.add(offset).cast::<u32>().read_unaligned() } as usize;
        }
        EntryShape {
            kind: StorageKind::from_bits(header >> KIND_SHIFT),
            expires: header & EXPIRES_BIT != 0,
            phase: header & PHASE_BIT != 0,
            key_bytes,
            value_bytes,
        }
    }

    #[inline(always)]
    pub(crate) fn has_key(&self, key: &[u8]) -> bool {
        same_bytes(self.key(), key)
    }

    #[inline]
    pub fn key(&self) -> &'a [u8] {
        let shape = self.shape();
        // SAFETY: the shape describes the allocation, and the caller of `from_raw` guarantees that
        // the entry is not modified during `'a`. The access clock, which may change, precedes the
        // key.
        unsafe {
            std::slice::from_raw_parts(self.start.add(shape.key_offset()).as_ptr(), shape.key_bytes)
        }
    }

    /// Borrows the value, whatever its type.
    ///
    /// # Panics
    /// If the value [is cold](Self::is_cold).
    #[inline]
    pub fn value(&self) -> Value<'a> {
        let shape = self.shape();
        match shape.kind {
            StorageKind::Cold => used_while_cold(),
            StorageKind::Inline
            | StorageKind::InlineRaw
            | StorageKind::Integer
            | StorageKind::Large => Value::String(self.string_of(shape)),
            StorageKind::PackedList => Value::Packed(Packing::List, self.inline_value(shape)),
            StorageKind::PackedIntset => Value::Packed(Packing::Intset, self.inline_value(shape)),
            StorageKind::PackedSet => Value::Packed(Packing::Set, self.inline_value(shape)),
            StorageKind::PackedHash => Value::Packed(Packing::Hash, self.inline_value(shape)),
            StorageKind::PackedSortedSet => {
                Value::Packed(Packing::SortedSet, self.inline_value(shape))
            }
            // SAFETY: the kind determines the pointer's type. The entry owns the collection, which
            // lives as long as the entry and is modified only through a `&mut` to the entry.
            StorageKind::List => Value::List(unsafe { &*self.pointer::<List>(shape) }),
            // SAFETY: as above.
            StorageKind::Set => Value::Set(unsafe { &*self.pointer::<Set>(shape) }),
            // SAFETY: as above.
            StorageKind::Hash => Value::Hash(unsafe { &*self.pointer::<Hash>(shape) }),
            StorageKind::SortedSet => {
                // SAFETY: as above.
                Value::SortedSet(unsafe { &*self.pointer::<LargeSortedSet>(shape) })
            }
            // SAFETY: as above.
            StorageKind::Stream => Value::Stream(unsafe { &*self.pointer::<Stream>(shape) }),
            StorageKind::Extension => {
                // SAFETY: as above.
                Value::Extension(unsafe { &*self.pointer::<dyn ExtensionValue>(shape) })
            }
        }
    }

    /// Whether the value has moved to the tier on disk. Until it is loaded, only its type is known.
    #[inline]
    pub fn is_cold(&self) -> bool {
        StorageKind::from_bits(self.header() >> KIND_SHIFT) == StorageKind::Cold
    }

    /// Returns the part of the tier to read for a cold value, or `None` if the value is in memory.
    pub fn extent(&self) -> Option<Extent> {
        self.with_record(Record::extent)
    }

    /// Returns the ID of a cold value's record, or `None` if the value is in memory.
    pub fn record_id(&self) -> Option<ExtentId> {
        self.with_record(Record::id)
    }

    /// Calls `f` with the record of a cold value. Returns `None` if the value is in memory.
    #[inline]
    pub(crate) fn with_record<R>(&self, f: impl FnOnce(&Record) -> R) -> Option<R> {
        if !self.is_cold() {
            return None;
        }
        // SAFETY: the value of an entry of this kind is a record (`write_content`), which the entry
        // owns. The aligned copy is never dropped, and a record is not changed through `&`.
        let record = unsafe {
            self.start
                .add(self.shape().value_offset())
                .cast::<ManuallyDrop<Record>>()
                .read_unaligned()
        };
        Some(f(&record))
    }

    /// The value if it is a string.
    ///
    /// # Panics
    /// If the value [is cold](Self::is_cold).
    #[inline(always)]
    pub fn string(&self) -> Option<StringValue<'a>> {
        let shape = self.shape();
        if shape.kind.value_type() == Some(Type::String) {
            return Some(self.string_of(shape));
        }
        if shape.kind == StorageKind::Cold {
            used_while_cold();
        }
        None
    }

    #[inline(always)]
    fn string_of(&self, shape: EntryShape) -> StringValue<'a> {
        match shape.kind {
            StorageKind::Integer => StringValue::Integer(read_integer(self.inline_value(shape))),
            // SAFETY: the entry holds a strong reference to the string, which keeps it alive.
            StorageKind::Large => StringValue::Bytes(unsafe { (*self.large(shape)).as_slice() }),
            _ => StringValue::Bytes(self.inline_value(shape)),
        }
    }

    /// Prefetches the `Arc` of an out-of-line string, which contains the pointer to its bytes.
    #[inline]
    pub(crate) fn prefetch_large(&self) {
        let shape = self.shape();
        if shape.kind == StorageKind::Large {
            prefetch(self.large(shape));
        }
    }

    /// Prefetches the start of a string or packed collection. The hardware prefetcher handles the
    /// rest.
    #[inline]
    pub(crate) fn prefetch_value(&self) {
        const LINES_MAX: usize = 32;
        if self.is_cold() {
            return;
        }
        if let Value::String(StringValue::Bytes(bytes)) | Value::Packed(_, bytes) = self.value() {
            bytes.chunks(LINE_BYTES).take(LINES_MAX).for_each(|line| prefetch(line.as_ptr()));
        }
    }

    /// Returns a shared reference to the value, if it is an out-of-line string of at least
    /// `bytes_min` bytes. The returned bytes do not change when the entry is modified or freed.
    pub fn share_large_from(&self, bytes_min: usize) -> Option<Bytes> {
        /// A wrapper around a reference-counted string value, which lets a `Bytes` own it and keep
        /// it alive without a copy.
        struct StringOwner(Arc<Large>);
        impl AsRef<[u8]> for StringOwner {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        self.share_from(bytes_min).map(|large| Bytes::from_owner(StringOwner(large)))
    }

    /// Returns how many bytes changing the string in place would copy or clear, if its length
    /// becomes `len`.
    #[inline]
    pub fn bytes_to_resize(&self, len: usize) -> usize {
        let Some(large) = self.share_from(SHARED_BYTES_MIN) else { return len };
        // The entry and `large` are two references. With a third, a write must copy the string.
        let is_moved = Arc::strong_count(&large) > 2 || len > large.capacity();
        if is_moved { len } else { len.saturating_sub(large.len()) }
    }

    /// Returns a new reference to the value, if it is an out-of-line string of at least `bytes_min`
    /// bytes.
    #[inline]
    pub(super) fn share_from(&self, bytes_min: usize) -> Option<Arc<Large>> {
        let shape = self.shape();
        if shape.kind != StorageKind::Large {
            return None;
        }
        let large = self.large(shape);
        // SAFETY: the pointer came from `Arc::into_raw`, and the entry holds a strong reference for
        // as long as it lives.
        unsafe {
            if (*large).len() < bytes_min {
                return None;
            }
            Arc::increment_strong_count(large);
            Some(Arc::from_raw(large))
        }
    }

    /// Returns the key's expiry time, in milliseconds since the Unix epoch, or `None` if it has no
    /// TTL.
    #[inline]
    pub fn expire_at(&self) -> Option<i64> {
        if self.header() & EXPIRES_BIT == 0 {
            return None;
        }
        let offset = self.shape().expiry_offset();
        // SAFETY: a header with this bit is followed by the expiry (`write_front`).
        Some(unsafe { self.start.add(offset).cast::<i64>().read_unaligned() })
    }

    /// Whether the key has a TTL.
    #[inline]
    pub fn expires(&self) -> bool {
        self.header() & EXPIRES_BIT != 0
    }

    /// Returns the stored access clock (LRU time or LFU counter).
    #[inline]
    pub fn access(&self) -> u32 {
        self.header() as u32 & ACCESS_MAX
    }

    /// Sets the entry's access clock (LRU time or LFU counter). Skips the write if the value is
    /// unchanged, so that reads within the same second do not dirty the cache line.
    #[inline]
    pub fn set_access(&self, access: u32) {
        let low = self.header() as u32;
        let changed = low & !ACCESS_MAX | access & ACCESS_MAX;
        if changed != low {
            self.shared_header().store(changed, Relaxed);
        }
    }

    /// Returns the entry's phase bit, which tells a running snapshot whether it has already
    /// serialized the entry. See [`crate::capture`].
    #[inline]
    pub(crate) fn phase(&self) -> bool {
        self.header() & PHASE_BIT != 0
    }

    /// Sets the entry's phase bit, which tells a running snapshot whether it has already serialized
    /// the entry.
    #[inline]
    pub(crate) fn set_phase(&self, phase: bool) {
        let low = self.header() as u32;
        let bit = PHASE_BIT as u32;
        let changed = if phase { low | bit } else { low & !bit };
        if changed != low {
            self.shared_header().store(changed, Relaxed);
        }
    }

    /// Returns the size of a value that is stored out of line. Not inlined, so that writes of small
    /// values do not save registers for it.
    #[inline(never)]
    pub(super) fn outside_bytes(&self) -> usize {
        let shape = self.shape();
        if shape.kind == StorageKind::Cold {
            return 0;
        }
        if shape.kind != StorageKind::Large {
            return self.value().outside_bytes();
        }
        // SAFETY: the entry holds a strong reference to the string, which keeps it alive.
        large_string::OVERHEAD_BYTES + unsafe { (*self.large(shape)).capacity() }
    }

    /// Whether active defragmentation ([`OwnedEntry::defragment`]) may find something to move in
    /// this entry: its own allocation is worth moving, or its value is stored out of line.
    pub(crate) fn may_be_worth_moving(&self) -> bool {
        let shape = self.shape();
        shape.kind.is_outside() && shape.kind != StorageKind::Cold
            || ringfort_heap::is_worth_moving(self.start.addr().get(), shape.layout())
    }

    /// Returns the bytes of the value field. `shape` must be the entry's current shape, or the
    /// slice could exceed the allocation.
    #[inline]
    pub(super) fn inline_value(&self, shape: EntryShape) -> &'a [u8] {
        // SAFETY: as for `key`.
        unsafe {
            std::slice::from_raw_parts(
                self.start.add(shape.value_offset()).as_ptr(),
                shape.value_bytes,
            )
        }
    }

    /// Returns the pointer to an out-of-line string. `shape` must be the entry's current shape.
    #[inline]
    pub(super) fn large(&self, shape: EntryShape) -> *const Large {
        debug_assert_eq!(shape.kind, StorageKind::Large);
        self.pointer(shape)
    }

    /// Returns the pointer that the entry stores to its out-of-line value, a large string or
    /// collection. `shape` is the entry's layout. The caller must choose the correct `T`.
    #[inline]
    pub(super) fn pointer<T: ?Sized>(&self, shape: EntryShape) -> *mut T {
        debug_assert!(shape.kind.is_outside());
        // SAFETY: the value of an entry of these kinds is a pointer (`write_content`).
        unsafe { self.start.add(shape.value_offset()).cast::<*mut T>().read_unaligned() }
    }
}

#[cold]
pub(super) fn used_while_cold() -> ! {
    panic!("a cold value is used before it has been loaded")
}

#[inline]
pub(super) fn read_integer(bytes: &[u8]) -> i64 {
    match *bytes {
        [a] => i64::from(a as i8),
        [a, b] => i64::from(i16::from_le_bytes([a, b])),
        [a, b, c, d] => i64::from(i32::from_le_bytes([a, b, c, d])),
        _ => i64::from_le_bytes(bytes.try_into().expect("integers have 1, 2, 4 or 8 bytes")),
    }
}
