//! Allocates, modifies and frees entries.
//!
//! Readers trust an entry's header, so every function here leaves these invariants true:
//!
//! - The allocation has the layout that the header's [`EntryShape`] gives.
//! - The header's kind says what the value field holds. If that is a pointer or a record, the entry
//!   owns it.
//!
//! A point read on another worker may still be reading an allocation that has been replaced. So
//! allocations are retired ([`crate::epoch`]), and never freed directly.

use std::alloc::handle_alloc_error;
use std::mem::ManuallyDrop;
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_collections::defrag::Mover;
use ringfort_collections::{Buffer, Hash, LargeSortedSet, List, Set, Stream};
use ringfort_resp::text::number::parse_integer;
use ringfort_tier::Record;

use super::borrowed::{EntryRef, read_integer, used_while_cold};
use super::content::Content;
use crate::Descriptor;
use crate::epoch::retire_entry;
use crate::extension::ExtensionValue;
use crate::garbage;
use crate::large_string::{self, Large};
use crate::layout::{
    ACCESS_MAX, EntryShape, HEADER_BYTES, HEADER_MASK, KEY_LENGTH_FOLLOWS, KEY_LENGTH_SHIFT,
    LENGTH_BYTES, PHASE_BIT, StorageKind, VALUE_LENGTH_FOLLOWS, fits_inline,
};
use crate::value::{LargeValue, Packing};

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
    #[inline]
    pub(super) fn new(
        key: &[u8],
        content: Content<'_>,
        expire_at: Option<i64>,
        access: u32,
    ) -> OwnedEntry {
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
        let expire_at = self.get().expire_at();
        let access = self.get().access();
        // Move an out-of-line value without copying it. The old entry is left as an integer, which
        // owns nothing.
        let content = match shape.kind {
            StorageKind::Large => Content::Large(self.take_large()),
            kind if kind.is_boxed() => Content::Boxed(self.take_boxed()),
            _ => return self.get().copy_as(key),
        };
        OwnedEntry::new(key, content, expire_at, access).with_own_name()
    }

    /// Gives the value's descriptor, if it has one, the name of this entry.
    pub(super) fn with_own_name(mut self) -> OwnedEntry {
        let entry = self.get();
        if let Some(descriptor) = entry.descriptor().filter(|it| it.key() != entry.key()) {
            let renamed = descriptor.with_key(entry.key());
            self.set_descriptor(renamed);
        }
        self
    }

    /// See [`ExtensionValue::set_descriptor`]. The value must be in memory.
    pub fn set_descriptor(&mut self, descriptor: Descriptor) {
        if let ValueMut::Extension(value) = self.value_mut() {
            value.set_descriptor(descriptor);
        }
    }

    /// The fast path for the most frequent write: overwrites a short string in place with another
    /// of the same length. Returns `false` and changes nothing if the lengths differ, the entry has
    /// a TTL, or either value is an integer.
    #[inline]
    pub(crate) fn overwrite_same_shape(&mut self, value: &[u8], access: u32) -> bool {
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
                return ValueMut::SortedSet(unsafe {
                    &mut *entry.pointer::<LargeSortedSet>(shape)
                });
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
        let old = entry.shape();
        let access = entry.access();
        let expire_at = entry.expire_at();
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
                let start = bytes.as_mut_ptr();
                let length = bytes.len();
                let expire_at = self.get().expire_at();
                let access = self.get().access();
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
    pub(crate) fn defragment(&mut self, mover: &mut Mover) {
        let entry = self.get();
        let shape = entry.shape();
        let expire_at = entry.expire_at();
        let access = entry.access();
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

    /// Makes OBJECT ENCODING report `raw` for an inline string, as it does after APPEND.
    pub(crate) fn mark_raw(&mut self) {
        let shape = self.get().shape();
        if shape.kind == StorageKind::Inline {
            let expire_at = self.get().expire_at();
            let access = self.get().access();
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

    /// Replaces the value, expiry and access clock, keeping the key and the snapshot phase. May
    /// reallocate the entry.
    #[inline]
    pub(super) fn set_content(
        &mut self,
        content: Content<'_>,
        expire_at: Option<i64>,
        access: u32,
    ) {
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
        let large = entry.large(shape);
        let expire_at = entry.expire_at();
        let access = entry.access();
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
        let expire_at = entry.expire_at();
        let access = entry.access();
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
        let shape = entry.shape();
        let expire_at = entry.expire_at();
        let access = entry.access();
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
    pub(crate) fn into_raw(self) -> NonNull<u8> {
        ManuallyDrop::new(self).start
    }

    /// Returns the entry's address, without giving up ownership.
    #[inline]
    pub(crate) fn as_raw(&self) -> NonNull<u8> {
        self.start
    }

    /// Takes ownership of the key-value entry that a raw pointer points to.
    ///
    /// # Safety
    ///
    /// `start` came from [`Self::into_raw`] and is used only once.
    #[inline]
    pub(crate) unsafe fn from_raw(start: NonNull<u8>) -> OwnedEntry {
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

impl std::fmt::Debug for OwnedEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.get().fmt(f)
    }
}

/// A mutable borrow of a value. Strings are modified through the methods of [`OwnedEntry`] instead.
pub enum ValueMut<'a> {
    String,
    Packed(Packing, PackedMut<'a>),
    List(&'a mut List),
    Set(&'a mut Set),
    Hash(&'a mut Hash),
    SortedSet(&'a mut LargeSortedSet),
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
        let expire_at = entry.get().expire_at();
        let access = entry.get().access();
        let behind = old.value_bytes - (at + removed);
        let new = EntryShape { value_bytes: old.value_bytes - removed + inserted, ..old };
        let old_offset = old.value_offset();
        let new_offset = new.value_offset();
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
            offset += LENGTH_BYTES;
        }
        if shape.value_bytes >= VALUE_LENGTH_FOLLOWS {
            start.add(offset).cast::<u32>().write_unaligned(shape.value_bytes as u32);
            offset += LENGTH_BYTES;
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
