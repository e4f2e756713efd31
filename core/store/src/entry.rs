//! Entries: a key with its value, expiry and access clock, in one allocation.
//!
//! Only this module and [`super::point_read`] dereference entry pointers. [`super::layout`]
//! describes the layout. An entry is modified only through `&mut`, except for its access clock and
//! snapshot phase. Those are in its first four bytes, which are atomic, because point reads update
//! the clock without a lock.

use std::alloc::handle_alloc_error;
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use ringfort_collections::defrag::Mover;
use ringfort_collections::key::same_bytes;
use ringfort_collections::{Buffer, Hash, List, Set, SortedSet, Stream};
use ringfort_resp::text::number::parse_integer;
use ringfort_tier::{Extent, ExtentId, Record};

use super::cold;
use super::epoch::retire_entry;
use super::expiry_index::Deadline;
use super::extension::ExtensionValue;
use super::garbage;
use super::large_string::{self, Large};
use super::layout::{
    ACCESS_MAX, EXPIRES_BIT, EntryShape, Footprint, HEADER_BYTES, HEADER_MASK, KEY_LENGTH_FOLLOWS,
    KEY_LENGTH_SHIFT, KIND_SHIFT, PHASE_BIT, StorageKind, VALUE_LENGTH_FOLLOWS, VALUE_LENGTH_SHIFT,
    fits_inline, integer_bytes,
};
use super::prefetch::{LINE_BYTES, prefetch};
use super::value::{
    Collection, EMBSTR_BYTES_MAX, Encoding, LargeValue, Packing, StringValue, Type, Value,
};

/// A copy of an entry shares a string of at least this many bytes.
const SHARED_BYTES_MIN: usize = 256 << 10;

/// The size of an entry's value field when the value is stored out of line.
const POINTER_BYTES: usize = size_of::<*const ()>();

#[inline]
fn boxed_kind(large: &LargeValue) -> StorageKind {
    match large {
        LargeValue::List(_) => StorageKind::List,
        LargeValue::Set(_) => StorageKind::Set,
        LargeValue::Hash(_) => StorageKind::Hash,
        LargeValue::SortedSet(_) => StorageKind::SortedSet,
        LargeValue::Stream(_) => StorageKind::Stream,
        LargeValue::Extension(_) => StorageKind::Extension,
    }
}

/// A value that is about to be stored in an entry.
enum Content<'a> {
    Inline(&'a [u8]),
    Integer(i64),
    Large(Arc<Large>),
    Packed(Packing, &'a [u8]),
    Boxed(LargeValue),
    /// With the earliest field expiry time of a hash that has one, which follows the record.
    Cold(Record, Option<i64>),
}

impl Content<'_> {
    /// Prepares the string value `bytes` for an entry whose key is `key_bytes` long: borrowed if it
    /// fits in the entry's own allocation, otherwise copied to a separate one.
    #[inline]
    fn string(key_bytes: usize, bytes: &[u8]) -> Content<'_> {
        if fits_inline(key_bytes, bytes.len()) {
            Content::Inline(bytes)
        } else {
            Content::Large(Arc::new(ringfort_resp::copy::to_vec(bytes)))
        }
    }

    #[inline]
    fn shape(&self, key_bytes: usize, expires: bool, phase: bool) -> EntryShape {
        let (kind, value_bytes) = match self {
            Content::Inline(bytes) => (StorageKind::Inline, bytes.len()),
            Content::Integer(number) => (StorageKind::Integer, integer_bytes(*number)),
            Content::Large(_) => (StorageKind::Large, POINTER_BYTES),
            Content::Packed(packing, packed) => (StorageKind::packed(*packing), packed.len()),
            Content::Boxed(LargeValue::Extension(_)) => {
                (StorageKind::Extension, size_of::<*mut dyn ExtensionValue>())
            }
            Content::Boxed(large) => (boxed_kind(large), POINTER_BYTES),
            Content::Cold(_, None) => (StorageKind::Cold, size_of::<Record>()),
            Content::Cold(_, Some(at)) => {
                (StorageKind::Cold, size_of::<Record>() + size_of_val(at))
            }
        };
        EntryShape { kind, expires, phase, key_bytes, value_bytes }
    }
}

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
    pub(super) unsafe fn from_raw(start: NonNull<u8>) -> EntryRef<'a> {
        EntryRef { start, owner: PhantomData }
    }

    /// Returns the first four bytes of the header.
    #[inline]
    pub(super) fn shared_header(&self) -> &'a AtomicU32 {
        // SAFETY: every entry is aligned to 8 and at least 8 bytes long, all of them initialised by
        // `allocate`. No other reference covers these bytes.
        unsafe { self.start.cast::<AtomicU32>().as_ref() }
    }

    #[inline]
    fn header(&self) -> u64 {
        // SAFETY: as in `shared_header`.
        let last = unsafe { self.start.add(4).read() };
        u64::from(self.shared_header().load(Relaxed)) | u64::from(last) << 32
    }

    #[inline]
    pub(super) fn shape(&self) -> EntryShape {
        let header = self.header();
        let mut key_bytes = (header >> KEY_LENGTH_SHIFT) as usize & KEY_LENGTH_FOLLOWS;
        let mut value_bytes = (header >> VALUE_LENGTH_SHIFT) as usize & VALUE_LENGTH_FOLLOWS;
        let mut offset = HEADER_BYTES;
        if key_bytes == KEY_LENGTH_FOLLOWS {
            // SAFETY: this marker in the header means that the length follows it (`write_front`).
            key_bytes = unsafe { self.start.add(offset).cast::<u32>().read_unaligned() } as usize;
            offset += 4;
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
    pub(super) fn has_key(&self, key: &[u8]) -> bool {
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
                Value::SortedSet(unsafe { &*self.pointer::<SortedSet>(shape) })
            }
            // SAFETY: as above.
            StorageKind::Stream => Value::Stream(unsafe { &*self.pointer::<Stream>(shape) }),
            StorageKind::Extension => {
                // SAFETY: as above.
                Value::Extension(unsafe { &*self.pointer::<dyn ExtensionValue>(shape) })
            }
        }
    }

    /// Whether the value is in the tier. Only its type is known then.
    #[inline]
    pub fn is_cold(&self) -> bool {
        StorageKind::from_bits(self.header() >> KIND_SHIFT) == StorageKind::Cold
    }

    /// Returns what to read for a cold value.
    pub fn extent(&self) -> Option<Extent> {
        self.with_record(Record::extent)
    }

    pub fn record_id(&self) -> Option<ExtentId> {
        self.with_record(Record::id)
    }

    /// Calls `f` with the record of a cold value.
    #[inline]
    pub(super) fn with_record<R>(&self, f: impl FnOnce(&Record) -> R) -> Option<R> {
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

    /// Returns the value's size in memory. A string counts without its spare capacity, and a sparse
    /// value in full.
    pub fn value_bytes(&self) -> usize {
        match self.value() {
            Value::String(string) => string.len(),
            Value::Packed(_, packed) => packed.len(),
            Value::Extension(value) => size_of_val(value) + value.expanded_bytes(),
            large => large.outside_bytes(),
        }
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
    pub(super) fn prefetch_large(&self) {
        let shape = self.shape();
        if shape.kind == StorageKind::Large {
            prefetch(self.large(shape));
        }
    }

    /// Prefetches the start of a string or packed collection. The hardware prefetcher handles the
    /// rest.
    #[inline]
    pub(super) fn prefetch_value(&self) {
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
        struct Shared(Arc<Large>);
        impl AsRef<[u8]> for Shared {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        self.share_from(bytes_min).map(|large| Bytes::from_owner(Shared(large)))
    }

    /// Returns how many bytes changing the string in place would copy or clear, if its length
    /// becomes `len`.
    #[inline]
    pub fn bytes_to_resize(&self, len: usize) -> usize {
        let Some(large) = self.share_from(SHARED_BYTES_MIN) else { return len };
        let is_moved = Arc::strong_count(&large) > 2 || len > large.capacity();
        if is_moved { len } else { len.saturating_sub(large.len()) }
    }

    #[inline]
    fn share_from(&self, bytes_min: usize) -> Option<Arc<Large>> {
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
    /// serialized the entry. See [`super::capture`].
    #[inline]
    pub(super) fn phase(&self) -> bool {
        self.header() & PHASE_BIT != 0
    }

    /// Sets the entry's phase bit, which tells a running snapshot whether it has already serialized
    /// the entry.
    #[inline]
    pub(super) fn set_phase(&self, phase: bool) {
        let low = self.header() as u32;
        let bit = PHASE_BIT as u32;
        let changed = if phase { low | bit } else { low & !bit };
        if changed != low {
            self.shared_header().store(changed, Relaxed);
        }
    }

    /// Returns the earliest field expiry time, if the value is a hash with field TTLs.
    #[inline]
    pub fn next_field_expiry(&self) -> Option<i64> {
        self.field_deadline().map(|deadline| deadline.at)
    }

    #[inline]
    pub(super) fn field_deadline(&self) -> Option<Deadline> {
        match StorageKind::from_bits(self.header() >> KIND_SHIFT) {
            StorageKind::Hash => {
                let Value::Hash(hash) = self.value() else { return None };
                Some(Deadline { at: hash.next_expiry()?, is_cold: false })
            }
            StorageKind::Cold => self.cold_field_deadline(),
            _ => None,
        }
    }

    #[cold]
    fn cold_field_deadline(&self) -> Option<Deadline> {
        let after_record = &self.inline_value(self.shape())[size_of::<Record>()..];
        let at = i64::from_le_bytes(after_record.try_into().ok()?);
        Some(Deadline { at, is_cold: true })
    }

    /// Whether the value is a stream that needs RDB 14 ([`Stream::is_extended`]).
    #[inline]
    pub(super) fn is_extended_stream(&self) -> bool {
        match StorageKind::from_bits(self.header() >> KIND_SHIFT) {
            StorageKind::Stream => matches!(self.value(), Value::Stream(it) if it.is_extended()),
            StorageKind::Cold => self.with_record(Record::tag) == Some(cold::EXTENDED_STREAM_TAG),
            _ => false,
        }
    }

    /// Returns the encoding that OBJECT ENCODING reports.
    pub fn encoding(&self) -> Encoding {
        let shape = self.shape();
        match shape.kind {
            StorageKind::Integer => Encoding::Int,
            StorageKind::Inline if shape.value_bytes <= EMBSTR_BYTES_MAX => Encoding::Embstr,
            StorageKind::Inline | StorageKind::InlineRaw | StorageKind::Large => Encoding::Raw,
            _ => self.value().collection_encoding(),
        }
    }

    #[inline]
    pub fn value_type(&self) -> Type {
        let kind = StorageKind::from_bits(self.header() >> KIND_SHIFT);
        kind.value_type().unwrap_or_else(|| self.cold_type())
    }

    #[cold]
    fn cold_type(&self) -> Type {
        cold::type_of_tag(self.with_record(Record::tag).expect("the entry is cold"))
    }

    /// Returns the name that TYPE reports.
    pub fn type_name(&self) -> &'static str {
        match self.with_record(Record::tag) {
            Some(tag) => cold::type_name_of_tag(tag),
            None => self.value().type_name(),
        }
    }

    /// Returns the bytes used by the entry and its value, excluding the hash table.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.footprint().bytes()
    }

    /// Returns the entry's layout and the size of any out-of-line value, which determine
    /// [`Self::memory_bytes`]. Used for comparison before and after a write.
    #[inline(always)]
    pub(super) fn footprint(&self) -> Footprint {
        let shape = self.shape();
        let outside_bytes = if shape.kind.is_outside() { self.outside_bytes() } else { 0 };
        Footprint { shape, outside_bytes }
    }

    /// Returns the size of a value that is stored out of line. Not inlined, so that writes of small
    /// values do not save registers for it.
    #[inline(never)]
    fn outside_bytes(&self) -> usize {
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
    pub(super) fn may_be_worth_moving(&self) -> bool {
        let shape = self.shape();
        shape.kind.is_outside() && shape.kind != StorageKind::Cold
            || ringfort_heap::is_worth_moving(self.start.addr().get(), shape.layout())
    }

    /// Copies the entry under another key, with the same expiry and access clock. Large strings and
    /// collections are shared copy-on-write, even across workers, and both
    /// entries count a shared part in [`Self::memory_bytes`].
    ///
    /// # Panics
    /// If the value is cold and `key` is another one, because a record contains its key.
    pub fn copy_as(&self, key: &[u8]) -> OwnedEntry {
        if let Some(record) = self.with_record(Record::clone) {
            assert!(self.has_key(key), "a cold value is renamed");
            let content = Content::Cold(record, self.next_field_expiry());
            return OwnedEntry::new(key, content, self.expire_at(), self.access());
        }
        let shape = self.shape();
        let content = match self.value() {
            Value::String(StringValue::Integer(number)) => Content::Integer(number),
            Value::String(StringValue::Bytes(bytes)) => match self.share_from(SHARED_BYTES_MIN) {
                Some(large) => Content::Large(large),
                None => Content::string(key.len(), bytes),
            },
            Value::Packed(packing, packed) => Content::Packed(packing, packed),
            Value::List(list) => Content::Boxed(LargeValue::List(Box::new(list.clone()))),
            Value::Set(set) => Content::Boxed(LargeValue::Set(Box::new(set.clone()))),
            Value::Hash(hash) => Content::Boxed(LargeValue::Hash(Box::new(hash.clone()))),
            Value::SortedSet(sorted_set) => {
                Content::Boxed(LargeValue::SortedSet(Box::new(sorted_set.clone())))
            }
            Value::Stream(stream) => Content::Boxed(LargeValue::Stream(Box::new(stream.clone()))),
            Value::Extension(value) => Content::Boxed(LargeValue::Extension(value.duplicate())),
        };
        let mut copy = OwnedEntry::new(key, content, self.expire_at(), self.access());
        if shape.kind == StorageKind::InlineRaw {
            copy.mark_raw();
        }
        copy
    }

    #[inline]
    fn inline_value(&self, shape: EntryShape) -> &'a [u8] {
        // SAFETY: as for `key`.
        unsafe {
            std::slice::from_raw_parts(
                self.start.add(shape.value_offset()).as_ptr(),
                shape.value_bytes,
            )
        }
    }

    #[inline]
    fn large(&self, shape: EntryShape) -> *const Large {
        debug_assert_eq!(shape.kind, StorageKind::Large);
        self.pointer(shape)
    }

    /// Returns the pointer that the entry stores to its out-of-line value, a large string or
    /// collection. `shape` is the entry's layout. The caller must choose the correct `T`.
    #[inline]
    fn pointer<T: ?Sized>(&self, shape: EntryShape) -> *mut T {
        debug_assert!(shape.kind.is_outside());
        // SAFETY: the value of an entry of these kinds is a pointer (`write_content`).
        unsafe { self.start.add(shape.value_offset()).cast::<*mut T>().read_unaligned() }
    }
}

impl std::fmt::Debug for EntryRef<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut entry = f.debug_struct("Entry");
        entry.field("key", &self.key().escape_ascii().to_string());
        match self.record_id() {
            Some(record) => entry.field("record", &record),
            None => entry.field("value", &self.value()),
        };
        entry.field("expire_at", &self.expire_at()).field("access", &self.access()).finish()
    }
}

#[cold]
fn used_while_cold() -> ! {
    panic!("a cold value is used before it has been loaded")
}

#[inline]
fn read_integer(bytes: &[u8]) -> i64 {
    match *bytes {
        [a] => i64::from(a as i8),
        [a, b] => i64::from(i16::from_le_bytes([a, b])),
        [a, b, c, d] => i64::from(i32::from_le_bytes([a, b, c, d])),
        _ => i64::from_le_bytes(bytes.try_into().expect("integers have 1, 2, 4 or 8 bytes")),
    }
}

/// An entry (a key with its value and metadata) that is not stored in a hash table. Dropping it
/// frees it.
pub struct OwnedEntry {
    start: NonNull<u8>,
}

// SAFETY: the entry is the only owner of its allocation. A large string is an `Arc` of bytes, which
// may be shared between threads, and a large collection is a box that is `Send` (checked below).
unsafe impl Send for OwnedEntry {}

const _: fn() = || {
    fn is_send<T: Send>() {}
    is_send::<LargeValue>();
    is_send::<Record>();
};

impl OwnedEntry {
    /// Creates a string entry, with an expiry time in Unix milliseconds and the access clock (LRU
    /// time or LFU counter) `access`. The canonical form of an integer is stored as an integer.
    #[inline]
    pub fn string(key: &[u8], value: &[u8], expire_at: Option<i64>, access: u32) -> OwnedEntry {
        match parse_integer(value) {
            Some(number) => OwnedEntry::integer(key, number, expire_at, access),
            None => OwnedEntry::plain_string(key, value, expire_at, access),
        }
    }

    /// Creates a string entry like [`Self::string`], but takes over `value` without copying it if
    /// it is too large to be stored inline.
    pub fn from_vec(key: &[u8], value: Vec<u8>, expire_at: Option<i64>, access: u32) -> OwnedEntry {
        if fits_inline(key.len(), value.len()) {
            return OwnedEntry::string(key, &value, expire_at, access);
        }
        OwnedEntry::new(key, Content::Large(Arc::new(value)), expire_at, access)
    }

    /// Creates a string entry, stored as bytes even if it looks like an integer. `access` is its
    /// access clock (LRU time or LFU counter).
    #[inline]
    pub fn plain_string(
        key: &[u8],
        value: &[u8],
        expire_at: Option<i64>,
        access: u32,
    ) -> OwnedEntry {
        OwnedEntry::new(key, Content::string(key.len(), value), expire_at, access)
    }

    #[inline]
    pub fn integer(key: &[u8], number: i64, expire_at: Option<i64>, access: u32) -> OwnedEntry {
        OwnedEntry::new(key, Content::Integer(number), expire_at, access)
    }

    /// Creates an entry for `key` with a collection as its value. `access` is its access clock (LRU
    /// time or LFU counter).
    pub fn collection(
        key: &[u8],
        collection: Collection,
        expire_at: Option<i64>,
        access: u32,
    ) -> OwnedEntry {
        match collection {
            Collection::Packed(packing, packed) => {
                OwnedEntry::packed(key, packing, &packed, expire_at, access)
            }
            Collection::Large(large) => {
                OwnedEntry::new(key, Content::Boxed(large), expire_at, access)
            }
        }
    }

    /// Creates an entry for a small collection, whose listpack or intset bytes are `packed`.
    /// `access` is its access clock (LRU time or LFU counter).
    #[inline]
    pub fn packed(
        key: &[u8],
        packing: Packing,
        packed: &[u8],
        expire_at: Option<i64>,
        access: u32,
    ) -> OwnedEntry {
        OwnedEntry::new(key, Content::Packed(packing, packed), expire_at, access)
    }

    #[inline]
    fn new(key: &[u8], content: Content<'_>, expire_at: Option<i64>, access: u32) -> OwnedEntry {
        let shape = content.shape(key.len(), expire_at.is_some(), false);
        let start = allocate(shape);
        // SAFETY: the allocation has the size that the shape requires, and is not shared yet.
        unsafe {
            write_front(start, shape, expire_at, access);
            ptr::copy_nonoverlapping(
                key.as_ptr(),
                start.add(shape.key_offset()).as_ptr(),
                key.len(),
            );
            write_content(start, shape, content);
        }
        OwnedEntry { start }
    }

    /// Borrows the entry for reading.
    #[inline]
    pub fn get(&self) -> EntryRef<'_> {
        // SAFETY: `self` owns the entry, and stays borrowed for the lifetime of the reference.
        unsafe { EntryRef::from_raw(self.start) }
    }

    /// Renames the entry, keeping its value, expiry and access clock.
    pub fn with_key(mut self, key: &[u8]) -> OwnedEntry {
        let shape = self.get().shape();
        let (expire_at, access) = (self.get().expire_at(), self.get().access());
        // Move an out-of-line value without copying it. The old entry is left as an integer, which
        // owns nothing.
        let content = match shape.kind {
            StorageKind::Large => Content::Large(self.take_large()),
            kind if kind.is_boxed() => Content::Boxed(self.take_boxed()),
            _ => return self.get().copy_as(key),
        };
        OwnedEntry::new(key, content, expire_at, access)
    }

    /// Replaces the value with a string, and sets the expiry and access clock. The canonical form
    /// of an integer is stored as an integer.
    #[inline]
    pub fn set_string(&mut self, value: &[u8], expire_at: Option<i64>, access: u32) {
        match parse_integer(value) {
            Some(number) => self.set_content(Content::Integer(number), expire_at, access),
            None => self.set_plain_string(value, expire_at, access),
        }
    }

    /// The fast path for the most frequent write: overwrites a short string in place with another
    /// of the same length. Returns `false` and changes nothing if the lengths differ, the entry has
    /// a TTL, or either value is an integer.
    #[inline]
    pub(super) fn overwrite_same_shape(&mut self, value: &[u8], access: u32) -> bool {
        let entry = self.get();
        let header = entry.header();
        let key_bytes = (header >> KEY_LENGTH_SHIFT) as usize & KEY_LENGTH_FOLLOWS;
        let phase = header & PHASE_BIT != 0;
        let wanted = EntryShape {
            kind: StorageKind::Inline,
            expires: false,
            phase,
            key_bytes,
            value_bytes: value.len(),
        };
        let is_short = key_bytes < KEY_LENGTH_FOLLOWS && value.len() < VALUE_LENGTH_FOLLOWS;
        if !is_short
            || header & !u64::from(ACCESS_MAX) != wanted.header(0)
            || parse_integer(value).is_some()
        {
            return false;
        }
        entry.set_access(access);
        // SAFETY: according to the header, a value of this length directly follows the key.
        unsafe {
            ptr::copy_nonoverlapping(
                value.as_ptr(),
                self.start.add(HEADER_BYTES + key_bytes).as_ptr(),
                value.len(),
            )
        };
        true
    }

    /// Replaces the value with a string, stored as bytes even if it looks like an integer, and sets
    /// the expiry and access clock.
    #[inline]
    pub fn set_plain_string(&mut self, value: &[u8], expire_at: Option<i64>, access: u32) {
        let key_bytes = self.get().shape().key_bytes;
        self.set_content(Content::string(key_bytes, value), expire_at, access);
    }

    /// Replaces the value with an integer, and sets the expiry and access clock.
    #[inline]
    pub fn set_integer(&mut self, number: i64, expire_at: Option<i64>, access: u32) {
        self.set_content(Content::Integer(number), expire_at, access);
    }

    /// Sets the entry's expiry time, in Unix milliseconds, or removes it for `None`. May reallocate
    /// the entry.
    pub fn set_expiry(&mut self, expire_at: Option<i64>) {
        let old = self.get().shape();
        let new = EntryShape { expires: expire_at.is_some(), ..old };
        let access = self.get().access();
        self.relayout(old, new, old.value_bytes);
        // SAFETY: `relayout` made room for the new shape's header fields.
        unsafe { write_front(self.start, new, expire_at, access) };
    }

    /// Replaces the value with a collection, keeping the expiry and access clock.
    pub fn set_collection(&mut self, collection: Collection) {
        match collection {
            Collection::Packed(packing, packed) => self.set_packed(packing, &packed),
            Collection::Large(large) => {
                let (expire_at, access) = (self.get().expire_at(), self.get().access());
                self.set_content(Content::Boxed(large), expire_at, access);
            }
        }
    }

    /// Replaces the value with a packed collection, keeping the expiry and access clock.
    pub fn set_packed(&mut self, packing: Packing, packed: &[u8]) {
        let (expire_at, access) = (self.get().expire_at(), self.get().access());
        self.set_content(Content::Packed(packing, packed), expire_at, access);
    }

    /// Replaces the value with its record in the tier, keeping the expiry times and access clock.
    pub(super) fn set_cold(&mut self, record: Record) {
        let (expire_at, access) = (self.get().expire_at(), self.get().access());
        let content = Content::Cold(record, self.get().next_field_expiry());
        self.set_content(content, expire_at, access);
    }

    /// Borrows the value mutably. Modifying a packed collection may reallocate the entry.
    #[inline]
    pub fn value_mut(&mut self) -> ValueMut<'_> {
        let entry = self.get();
        let shape = entry.shape();
        let packing = match shape.kind {
            StorageKind::Cold => used_while_cold(),
            StorageKind::Inline
            | StorageKind::InlineRaw
            | StorageKind::Integer
            | StorageKind::Large => {
                return ValueMut::String;
            }
            StorageKind::List => {
                // SAFETY: the kind determines the pointer's type. It is a box that the entry owns,
                // and the entry is borrowed mutably.
                return ValueMut::List(unsafe { &mut *entry.pointer::<List>(shape) });
            }
            // SAFETY: as above.
            StorageKind::Set => return ValueMut::Set(unsafe { &mut *entry.pointer::<Set>(shape) }),
            StorageKind::Hash => {
                // SAFETY: as above.
                return ValueMut::Hash(unsafe { &mut *entry.pointer::<Hash>(shape) });
            }
            StorageKind::SortedSet => {
                // SAFETY: as above.
                return ValueMut::SortedSet(unsafe { &mut *entry.pointer::<SortedSet>(shape) });
            }
            StorageKind::Stream => {
                // SAFETY: as above.
                return ValueMut::Stream(unsafe { &mut *entry.pointer::<Stream>(shape) });
            }
            StorageKind::Extension => {
                // SAFETY: as above.
                return ValueMut::Extension(unsafe {
                    &mut *entry.pointer::<dyn ExtensionValue>(shape)
                });
            }
            StorageKind::PackedList => Packing::List,
            StorageKind::PackedIntset => Packing::Intset,
            StorageKind::PackedSet => Packing::Set,
            StorageKind::PackedHash => Packing::Hash,
            StorageKind::PackedSortedSet => Packing::SortedSet,
        };
        ValueMut::Packed(packing, PackedMut { entry: self })
    }

    /// Resizes a string value to `bytes` bytes, truncating it or padding it with zeros. An integer
    /// is first converted to its decimal string. The encoding becomes `raw`.
    pub fn resize_string(&mut self, bytes: usize) {
        let entry = self.get();
        let (old, access, expire_at) = (entry.shape(), entry.access(), entry.expire_at());
        match old.kind {
            StorageKind::Large => {
                let mut large = self.take_large();
                large_string::resize(&mut large, bytes);
                self.set_content(Content::Large(large), expire_at, access);
            }
            StorageKind::Integer => {
                let number = read_integer(entry.inline_value(old));
                let mut buffer = itoa::Buffer::new();
                let digits = buffer.format(number).as_bytes();
                self.set_content(Content::Inline(digits), expire_at, access);
                self.resize_string(bytes);
            }
            StorageKind::Inline | StorageKind::InlineRaw if !fits_inline(old.key_bytes, bytes) => {
                let mut large = Vec::with_capacity(bytes);
                large.extend_from_slice(entry.inline_value(old));
                large.resize(bytes, 0);
                self.set_content(Content::Large(Arc::new(large)), expire_at, access);
            }
            StorageKind::Inline | StorageKind::InlineRaw => {
                let new = EntryShape { kind: StorageKind::InlineRaw, value_bytes: bytes, ..old };
                let kept = old.value_bytes.min(bytes);
                self.relayout(old, new, kept);
                // SAFETY: `relayout` made room for the new shape, including its header fields and
                // the added bytes.
                unsafe {
                    write_front(self.start, new, expire_at, access);
                    self.start.add(new.value_offset() + kept).write_bytes(0, bytes - kept);
                }
            }
            _ => unreachable!("the caller checked that the value is a string"),
        }
    }

    /// Returns the entry's string value for modification in place, first copying it if it is
    /// shared. Call it after [`Self::resize_string`]. Returns an empty slice for an integer or a
    /// collection.
    pub fn string_mut(&mut self) -> &mut [u8] {
        let shape = self.get().shape();
        match shape.kind {
            StorageKind::Integer => &mut [],
            StorageKind::Inline | StorageKind::InlineRaw => {
                // SAFETY: the value is stored at this offset, and the entry is borrowed mutably for
                // the lifetime of the slice.
                unsafe {
                    std::slice::from_raw_parts_mut(
                        self.start.add(shape.value_offset()).as_ptr(),
                        shape.value_bytes,
                    )
                }
            }
            StorageKind::Large => {
                let mut large = self.take_large();
                let bytes = large_string::bytes_mut(&mut large);
                let (start, length) = (bytes.as_mut_ptr(), bytes.len());
                let (expire_at, access) = (self.get().expire_at(), self.get().access());
                self.set_content(Content::Large(large), expire_at, access);
                // SAFETY: after `bytes_mut` the entry holds the only reference, so nothing else
                // reads these bytes while the entry is borrowed mutably.
                unsafe { std::slice::from_raw_parts_mut(start, length) }
            }
            _ => &mut [],
        }
    }

    /// Reallocates the entry and the parts of its value where that reduces fragmentation. Nothing
    /// else changes.
    pub(super) fn defragment(&mut self, mover: &mut Mover) {
        let entry = self.get();
        let (shape, expire_at, access) = (entry.shape(), entry.expire_at(), entry.access());
        if mover.wants(self.start.addr().get(), shape.layout()) {
            let start = allocate(shape);
            // SAFETY: both allocations have this layout. The copy takes ownership of an out-of-line
            // value, and the original is freed without dropping it.
            unsafe {
                start.copy_from_nonoverlapping(self.start, shape.layout().size());
                retire_entry(self.start, shape.layout());
            }
            self.start = start;
        }
        if shape.kind == StorageKind::Large {
            let mut large = self.take_large();
            large_string::defragment(&mut large, mover);
            self.set_content(Content::Large(large), expire_at, access);
        } else if shape.kind.is_boxed() {
            let large = self.take_boxed().defragment(mover);
            self.set_content(Content::Boxed(large), expire_at, access);
        }
    }

    pub(super) fn mark_raw(&mut self) {
        let shape = self.get().shape();
        if shape.kind == StorageKind::Inline {
            let (expire_at, access) = (self.get().expire_at(), self.get().access());
            // SAFETY: the kind changes no offset.
            unsafe {
                write_front(
                    self.start,
                    EntryShape { kind: StorageKind::InlineRaw, ..shape },
                    expire_at,
                    access,
                )
            };
        }
    }

    #[inline]
    fn set_content(&mut self, content: Content<'_>, expire_at: Option<i64>, access: u32) {
        let old = self.get().shape();
        if old.kind.is_outside() {
            self.drop_outside();
        }
        let new = content.shape(old.key_bytes, expire_at.is_some(), old.phase);
        if old != new {
            self.relayout(old, new, 0);
        }
        // SAFETY: `relayout` made room for the new shape, and the old value no longer owns
        // anything.
        unsafe {
            write_front(self.start, new, expire_at, access);
            write_content(self.start, new, content);
        }
    }

    /// Takes the out-of-line string out of the entry. Until it gets new content, the entry is
    /// marked as an integer, which has the same layout but owns nothing.
    fn take_large(&mut self) -> Arc<Large> {
        let entry = self.get();
        let shape = entry.shape();
        let (large, expire_at, access) = (entry.large(shape), entry.expire_at(), entry.access());
        // SAFETY: the kind changes no offset. The pointer came from `Arc::into_raw`, and its
        // reference passes to the caller.
        unsafe {
            write_front(
                self.start,
                EntryShape { kind: StorageKind::Integer, ..shape },
                expire_at,
                access,
            );
            Arc::from_raw(large)
        }
    }

    /// Takes the large collection out of the entry. As with [`Self::take_large`], the entry owns no
    /// value until it gets new content.
    fn take_boxed(&mut self) -> LargeValue {
        let entry = self.get();
        let shape = entry.shape();
        let (expire_at, access) = (entry.expire_at(), entry.access());
        // SAFETY: the kind changes no offset, and it determines the type of box that
        // `write_content` stored. Ownership of the box passes to the caller.
        unsafe {
            let large = match shape.kind {
                StorageKind::List => LargeValue::List(Box::from_raw(entry.pointer(shape))),
                StorageKind::Set => LargeValue::Set(Box::from_raw(entry.pointer(shape))),
                StorageKind::Hash => LargeValue::Hash(Box::from_raw(entry.pointer(shape))),
                StorageKind::SortedSet => {
                    LargeValue::SortedSet(Box::from_raw(entry.pointer(shape)))
                }
                StorageKind::Stream => LargeValue::Stream(Box::from_raw(entry.pointer(shape))),
                StorageKind::Extension => {
                    LargeValue::Extension(Box::from_raw(entry.pointer(shape)))
                }
                _ => unreachable!("the entry must hold a large collection"),
            };
            write_front(
                self.start,
                EntryShape { kind: StorageKind::Integer, ..shape },
                expire_at,
                access,
            );
            large
        }
    }

    /// Takes the record out of a cold entry. As with [`Self::take_large`], the entry owns no value
    /// until it gets new content.
    fn take_record(&mut self) -> Record {
        let entry = self.get();
        let (shape, expire_at, access) = (entry.shape(), entry.expire_at(), entry.access());
        assert_eq!(shape.kind, StorageKind::Cold);
        // SAFETY: the kind changes no offset. `write_content` has stored a record, whose ownership
        // passes to the caller. Point reads never follow it, so it need not be retired.
        unsafe {
            let emptied = EntryShape { kind: StorageKind::Integer, ..shape };
            write_front(self.start, emptied, expire_at, access);
            self.start.add(shape.value_offset()).cast::<Record>().read_unaligned()
        }
    }

    /// Releases the entry's out-of-line value: drops its reference to a large string or a record, or
    /// discards a large collection, which may be freed incrementally.
    #[cold]
    fn drop_outside(&mut self) {
        match self.get().shape().kind {
            StorageKind::Large => large_string::retire(self.take_large()),
            StorageKind::Cold => drop(self.take_record()),
            _ => garbage::discard(self.take_boxed()),
        }
    }

    /// Resizes an entry's allocation from the layout `old` to `new`, with the same key. Moves the
    /// key and the first `kept` bytes of the value to their new offsets. The caller must write the
    /// header fields.
    #[inline]
    fn relayout(&mut self, old: EntryShape, new: EntryShape, kept: usize) {
        let moved = old.key_bytes + kept;
        if old.allocated_bytes() == new.allocated_bytes() {
            if old.key_offset() != new.key_offset() {
                // SAFETY: both ranges are within the allocation, whose size does not change.
                unsafe {
                    self.start
                        .add(old.key_offset())
                        .copy_to(self.start.add(new.key_offset()), moved)
                };
            }
            return;
        }
        let start = allocate(new);
        // SAFETY: source and target are within the old and the new allocation. `self` owns the old
        // one, and its layout always follows from the entry's shape.
        unsafe {
            self.start
                .add(old.key_offset())
                .copy_to_nonoverlapping(start.add(new.key_offset()), moved);
            retire_entry(self.start, old.layout());
        }
        self.start = start;
    }

    /// Converts the entry into a raw pointer that owns it.
    #[inline]
    pub(super) fn into_raw(self) -> NonNull<u8> {
        ManuallyDrop::new(self).start
    }

    /// Returns the entry's address, without giving up ownership.
    #[inline]
    pub(super) fn as_raw(&self) -> NonNull<u8> {
        self.start
    }

    /// Takes ownership of the key-value entry that a raw pointer points to.
    ///
    /// # Safety
    ///
    /// `start` came from [`Self::into_raw`] and is used only once.
    #[inline]
    pub(super) unsafe fn from_raw(start: NonNull<u8>) -> OwnedEntry {
        OwnedEntry { start }
    }
}

impl Drop for OwnedEntry {
    #[inline]
    fn drop(&mut self) {
        let shape = self.get().shape();
        if shape.kind.is_outside() {
            self.drop_outside();
        }
        // SAFETY: `self` owns the allocation, which was made with this layout.
        unsafe { retire_entry(self.start, shape.layout()) }
    }
}

/// A mutable borrow of a value. Strings are modified through the methods of [`OwnedEntry`] instead.
pub enum ValueMut<'a> {
    String,
    Packed(Packing, PackedMut<'a>),
    List(&'a mut List),
    Set(&'a mut Set),
    Hash(&'a mut Hash),
    SortedSet(&'a mut SortedSet),
    Stream(&'a mut Stream),
    Extension(&'a mut dyn ExtensionValue),
}

/// Mutable access to the bytes of a packed collection inside its entry.
pub struct PackedMut<'a> {
    entry: &'a mut OwnedEntry,
}

impl Buffer for PackedMut<'_> {
    #[inline]
    fn bytes(&self) -> &[u8] {
        let entry = self.entry.get();
        entry.inline_value(entry.shape())
    }

    #[inline]
    fn bytes_mut(&mut self) -> &mut [u8] {
        let shape = self.entry.get().shape();
        // SAFETY: a packed collection is always stored inline at this offset, and the entry is
        // borrowed mutably for the lifetime of the slice.
        unsafe {
            std::slice::from_raw_parts_mut(
                self.entry.start.add(shape.value_offset()).as_ptr(),
                shape.value_bytes,
            )
        }
    }

    fn splice(&mut self, at: usize, removed: usize, inserted: usize) {
        let entry = &mut *self.entry;
        let old = entry.get().shape();
        let (expire_at, access) = (entry.get().expire_at(), entry.get().access());
        let behind = old.value_bytes - (at + removed);
        let new = EntryShape { value_bytes: old.value_bytes - removed + inserted, ..old };
        let (old_offset, new_offset) = (old.value_offset(), new.value_offset());
        if old.allocated_bytes() == new.allocated_bytes() {
            // SAFETY: all ranges are within the allocation, which has room for both shapes. The
            // range that is further in the direction of the move is copied first, so nothing is
            // overwritten before it has moved, and `copy_to` allows overlap. The gap may be
            // uninitialised, so it is zeroed.
            unsafe {
                let tail_from = entry.start.add(old_offset + at + removed);
                let tail_to = entry.start.add(new_offset + at + inserted);
                if tail_to >= tail_from {
                    tail_from.copy_to(tail_to, behind);
                }
                if new.key_offset() != old.key_offset() {
                    let front = entry.start.add(old.key_offset());
                    front.copy_to(entry.start.add(new.key_offset()), old.key_bytes + at);
                }
                if tail_to < tail_from {
                    tail_from.copy_to(tail_to, behind);
                }
                entry.start.add(new_offset + at).write_bytes(0, inserted);
                write_front(entry.start, new, expire_at, access);
            }
            return;
        }
        let start = allocate(new);
        // SAFETY: source and target are within the old and the new allocation. The entry owns the
        // old one, which was made with this layout.
        unsafe {
            let front = entry.start.add(old.key_offset());
            front.copy_to_nonoverlapping(start.add(new.key_offset()), old.key_bytes + at);
            start.add(new_offset + at).write_bytes(0, inserted);
            let tail = entry.start.add(old_offset + at + removed);
            tail.copy_to_nonoverlapping(start.add(new_offset + at + inserted), behind);
            write_front(start, new, expire_at, access);
            retire_entry(entry.start, old.layout());
        }
        entry.start = start;
    }
}

impl std::fmt::Debug for OwnedEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.get().fmt(f)
    }
}

/// Allocates memory for an entry, and initialises its first 8 bytes.
#[inline]
fn allocate(shape: EntryShape) -> NonNull<u8> {
    let layout = shape.layout();
    // SAFETY: every entry layout has at least 8 bytes.
    unsafe {
        let Some(start) = NonNull::new(ringfort_heap::allocate(layout)) else {
            handle_alloc_error(layout)
        };
        start.cast::<u64>().write(0);
        start
    }
}

/// Writes the fields that precede the key in an entry's allocation: the header, long lengths and
/// the expiry.
///
/// # Safety
///
/// `start` has room for the shape.
#[inline]
unsafe fn write_front(start: NonNull<u8>, shape: EntryShape, expire_at: Option<i64>, access: u32) {
    debug_assert_eq!(shape.expires, expire_at.is_some());
    let header = shape.header(access) & HEADER_MASK;
    let mut offset = HEADER_BYTES;
    // SAFETY: the caller guarantees room for all fields of the shape.
    unsafe {
        start.cast::<AtomicU32>().as_ref().store(header as u32, Relaxed);
        start.add(4).write((header >> 32) as u8);
        if shape.key_bytes >= KEY_LENGTH_FOLLOWS {
            start.add(offset).cast::<u32>().write_unaligned(shape.key_bytes as u32);
            offset += 4;
        }
        if shape.value_bytes >= VALUE_LENGTH_FOLLOWS {
            start.add(offset).cast::<u32>().write_unaligned(shape.value_bytes as u32);
            offset += 4;
        }
        if let Some(at) = expire_at {
            start.add(offset).cast::<i64>().write_unaligned(at);
        }
    }
}

/// Writes `content` into the value field of the entry allocation at `start`.
///
/// # Safety
/// `start` must have room for `shape`, which must match `content`. The old value must own nothing.
#[inline]
unsafe fn write_content(start: NonNull<u8>, shape: EntryShape, content: Content<'_>) {
    // SAFETY: the caller guarantees room for the value.
    unsafe {
        let target = start.add(shape.value_offset());
        match content {
            Content::Inline(bytes) => {
                ptr::copy_nonoverlapping(bytes.as_ptr(), target.as_ptr(), bytes.len());
            }
            Content::Integer(number) => {
                let bytes = number.to_le_bytes();
                ptr::copy_nonoverlapping(bytes.as_ptr(), target.as_ptr(), shape.value_bytes);
            }
            Content::Large(large) => {
                target.cast::<*const Large>().write_unaligned(Arc::into_raw(large))
            }
            Content::Packed(_, packed) => {
                ptr::copy_nonoverlapping(packed.as_ptr(), target.as_ptr(), packed.len());
            }
            Content::Cold(record, next_field_expiry) => {
                target.cast::<Record>().write_unaligned(record);
                if let Some(at) = next_field_expiry {
                    target.add(size_of::<Record>()).cast().write_unaligned(at.to_le_bytes());
                }
            }
            Content::Boxed(large) => {
                let pointer = match large {
                    LargeValue::List(list) => Box::into_raw(list).cast::<()>(),
                    LargeValue::Set(set) => Box::into_raw(set).cast(),
                    LargeValue::Hash(hash) => Box::into_raw(hash).cast(),
                    LargeValue::SortedSet(sorted_set) => Box::into_raw(sorted_set).cast(),
                    LargeValue::Stream(stream) => Box::into_raw(stream).cast(),
                    LargeValue::Extension(value) => {
                        return target
                            .cast::<*mut dyn ExtensionValue>()
                            .write_unaligned(Box::into_raw(value));
                    }
                };
                target.cast::<*mut ()>().write_unaligned(pointer);
            }
        }
    }
}

#[cfg(test)]
mod tests;
