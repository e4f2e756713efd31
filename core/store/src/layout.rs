//! The memory layout of an entry. This module only computes lengths and offsets; [`super::entry`]
//! accesses the memory.
//!
//! All fields are little-endian and packed:
//!
//! | bytes | contents |
//! | --- | --- |
//! | 5 | header: access clock 21 bits, kind 4, expires 1, snapshot phase 1, key length 6, value length 7 |
//! | 0 or 4 | key length, if the header's field is 63 |
//! | 0 or 4 | value length, if the header's field is 127 |
//! | 0 or 8 | expiry, in milliseconds since the Unix epoch |
//! | … | key |
//! | … | value, a pointer to a large string or collection, or a cold value's record |
//!
//! An 11-byte key with a 32-byte value thus takes 48 bytes. The allocation's size is not stored: it
//! follows from the header ([`EntryShape::allocated_bytes`]). A value is overwritten in place if
//! that size does not change.

use std::alloc::Layout;

use super::value::{Packing, Type};

/// The width in bits of the access clock in an entry's header. It holds seconds for LRU, or 13 bits
/// of minutes and an 8-bit counter for LFU. The store does not interpret it.
const ACCESS_BITS: u32 = 21;

/// The largest access clock (LRU time or LFU counter) that an entry can hold. Larger values are
/// truncated to their low bits.
pub const ACCESS_MAX: u32 = (1 << ACCESS_BITS) - 1;

pub(super) const KIND_SHIFT: u32 = 21;
pub(super) const KIND_MASK: u64 = 15;
pub(super) const EXPIRES_BIT: u64 = 1 << 25;
/// The bit in an entry's header that tells a running snapshot whether it has already serialized the
/// entry. See [`super::capture`].
pub(super) const PHASE_BIT: u64 = 1 << 26;
pub(super) const KEY_LENGTH_SHIFT: u32 = 27;
pub(super) const KEY_LENGTH_FOLLOWS: usize = 63;
pub(super) const VALUE_LENGTH_SHIFT: u32 = 33;
pub(super) const VALUE_LENGTH_FOLLOWS: usize = 127;
pub(super) const VALUE_LENGTH_BITS: u64 = (VALUE_LENGTH_FOLLOWS as u64) << VALUE_LENGTH_SHIFT;
pub(super) const HEADER_BYTES: usize = 5;
pub(super) const HEADER_MASK: u64 = (1 << 40) - 1;

/// The size of a key or value length that is too large for the header, and follows it.
pub(super) const LENGTH_BYTES: usize = size_of::<u32>();
const EXPIRY_BYTES: usize = size_of::<i64>();

/// If key and value together exceed this many bytes, the value gets its own allocation, unless it
/// is too short for that to help.
const INLINE_BYTES_MAX: usize = ringfort_heap::SMALL_BYTES_MAX - FRONT_BYTES_MAX;
/// The maximum size in bytes of the fields before the key in an entry's allocation: the header, the
/// extra length fields of a long key and a long value, and the expiry time.
const FRONT_BYTES_MAX: usize = HEADER_BYTES + 2 * LENGTH_BYTES + EXPIRY_BYTES;
const SHORT_VALUE_BYTES: usize = 64;

/// The alignment of every entry. It leaves the low three bits of an entry pointer unused.
const ENTRY_ALIGN: usize = 8;

/// How an entry's value is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum StorageKind {
    /// A string value stored in the same allocation as its key.
    Inline = 0,
    /// An integer stored inline, in 1, 2, 4 or 8 bytes.
    Integer = 1,
    /// A string in its own allocation. It is reference-counted, so that it can still be sent after
    /// the key is overwritten.
    Large = 2,
    /// A value of any type that is in the tier. The entry stores its record.
    Cold = 3,
    /// A string stored in its key's allocation, like `Inline`, but modified by APPEND or a similar
    /// command. OBJECT ENCODING reports `raw` at any length.
    InlineRaw = 4,
    // Packed collections, which are always stored inline, whatever their length.
    PackedList = 5,
    PackedIntset = 6,
    PackedSet = 7,
    PackedHash = 8,
    PackedSortedSet = 9,
    // Large collections: the entry stores a pointer to a box.
    List = 10,
    Set = 11,
    Hash = 12,
    SortedSet = 13,
    Stream = 14,
    /// The entry stores a wide pointer, with its table of methods.
    Extension = 15,
}

impl StorageKind {
    #[inline]
    pub(super) fn from_bits(bits: u64) -> StorageKind {
        match bits & KIND_MASK {
            0 => StorageKind::Inline,
            1 => StorageKind::Integer,
            2 => StorageKind::Large,
            3 => StorageKind::Cold,
            4 => StorageKind::InlineRaw,
            5 => StorageKind::PackedList,
            6 => StorageKind::PackedIntset,
            7 => StorageKind::PackedSet,
            8 => StorageKind::PackedHash,
            9 => StorageKind::PackedSortedSet,
            10 => StorageKind::List,
            11 => StorageKind::Set,
            12 => StorageKind::Hash,
            13 => StorageKind::SortedSet,
            14 => StorageKind::Stream,
            15 => StorageKind::Extension,
            _ => unreachable!("invalid kind in an entry header"),
        }
    }

    #[inline]
    pub(super) fn packed(packing: Packing) -> StorageKind {
        match packing {
            Packing::List => StorageKind::PackedList,
            Packing::Intset => StorageKind::PackedIntset,
            Packing::Set => StorageKind::PackedSet,
            Packing::Hash => StorageKind::PackedHash,
            Packing::SortedSet => StorageKind::PackedSortedSet,
        }
    }

    #[inline]
    fn is_packed(self) -> bool {
        (StorageKind::PackedList as u8..=StorageKind::PackedSortedSet as u8).contains(&(self as u8))
    }

    /// Whether the entry stores a pointer to a large collection.
    #[inline]
    pub(super) fn is_boxed(self) -> bool {
        self as u8 >= StorageKind::List as u8
    }

    /// Whether the value is stored out of line, as a large string, a large collection or a record.
    #[inline]
    pub(super) fn is_outside(self) -> bool {
        matches!(self, StorageKind::Large | StorageKind::Cold) || self.is_boxed()
    }

    /// Returns the value's type, which the kind of a cold one does not tell.
    #[inline]
    pub(super) fn value_type(self) -> Option<Type> {
        Some(match self {
            StorageKind::Inline
            | StorageKind::Integer
            | StorageKind::Large
            | StorageKind::InlineRaw => Type::String,
            StorageKind::PackedList | StorageKind::List => Type::List,
            StorageKind::PackedIntset | StorageKind::PackedSet | StorageKind::Set => Type::Set,
            StorageKind::PackedHash | StorageKind::Hash => Type::Hash,
            StorageKind::PackedSortedSet | StorageKind::SortedSet => Type::SortedSet,
            StorageKind::Stream => Type::Stream,
            StorageKind::Extension => Type::Extension,
            StorageKind::Cold => return None,
        })
    }
}

/// Rounds `bytes`, the size of an entry that holds a listpack or intset, up to the size to
/// allocate. There are eight sizes per doubling, so many insertions need no reallocation.
#[inline]
const fn with_room_to_grow(bytes: usize) -> usize {
    if bytes <= 128 {
        bytes.next_multiple_of(16)
    } else {
        bytes.next_multiple_of(1 << ((bytes - 1).ilog2() - 3))
    }
}

/// The kind, flags and lengths that determine an entry's layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryShape {
    pub(super) kind: StorageKind,
    pub(super) expires: bool,
    pub(super) phase: bool,
    pub(super) key_bytes: usize,
    /// The inline size of the value, in bytes. For an out-of-line value, this is the size of the
    /// pointer.
    pub(super) value_bytes: usize,
}

impl EntryShape {
    #[inline]
    pub(super) fn expiry_offset(&self) -> usize {
        HEADER_BYTES
            + if self.key_bytes >= KEY_LENGTH_FOLLOWS { LENGTH_BYTES } else { 0 }
            + if self.value_bytes >= VALUE_LENGTH_FOLLOWS { LENGTH_BYTES } else { 0 }
    }

    #[inline]
    pub(super) fn key_offset(&self) -> usize {
        self.expiry_offset() + if self.expires { EXPIRY_BYTES } else { 0 }
    }

    #[inline]
    pub(super) fn value_offset(&self) -> usize {
        self.key_offset() + self.key_bytes
    }

    #[inline]
    pub(super) fn allocated_bytes(&self) -> usize {
        let bytes = self.value_offset() + self.value_bytes;
        if self.kind.is_packed() {
            with_room_to_grow(bytes)
        } else {
            ringfort_heap::rounded_size(bytes)
        }
    }

    #[inline]
    pub(super) fn layout(&self) -> Layout {
        Layout::from_size_align(self.allocated_bytes(), ENTRY_ALIGN)
            .expect("keys have a bounded length")
    }

    #[inline]
    pub(super) fn header(&self, access: u32) -> u64 {
        u64::from(access & ACCESS_MAX)
            | (self.kind as u64) << KIND_SHIFT
            | if self.expires { EXPIRES_BIT } else { 0 }
            | if self.phase { PHASE_BIT } else { 0 }
            | (self.key_bytes.min(KEY_LENGTH_FOLLOWS) as u64) << KEY_LENGTH_SHIFT
            | (self.value_bytes.min(VALUE_LENGTH_FOLLOWS) as u64) << VALUE_LENGTH_SHIFT
    }
}

/// An entry's memory use: its own allocation and any out-of-line value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Footprint {
    pub(super) shape: EntryShape,
    /// The bytes that an entry's value uses outside the entry's own allocation, or 0 if it is
    /// stored inline.
    pub(super) outside_bytes: usize,
}

impl Footprint {
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.shape.allocated_bytes() + self.outside_bytes
    }

    #[inline]
    pub(super) fn expires(&self) -> bool {
        self.shape.expires
    }
}

/// Whether the length of the key or of the value follows this header.
#[inline]
pub(super) fn has_long_lengths(header: u64) -> bool {
    (header >> KEY_LENGTH_SHIFT) as usize & KEY_LENGTH_FOLLOWS == KEY_LENGTH_FOLLOWS
        || header & VALUE_LENGTH_BITS == VALUE_LENGTH_BITS
}

#[inline]
pub(super) fn fits_inline(key_bytes: usize, value_bytes: usize) -> bool {
    key_bytes + value_bytes <= INLINE_BYTES_MAX || value_bytes <= SHORT_VALUE_BYTES
}

/// Returns the smallest size, out of 1, 2, 4 and 8 bytes, that can hold the number.
#[inline]
pub(super) fn integer_bytes(number: i64) -> usize {
    if i64::from(number as i8) == number {
        1
    } else if i64::from(number as i16) == number {
        2
    } else if i64::from(number as i32) == number {
        4
    } else {
        8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_collections_grow_in_eight_steps_per_doubling() {
        let classes: Vec<usize> = (1..=513).map(with_room_to_grow).collect();
        let mut distinct = classes.clone();
        distinct.dedup();
        assert!(classes.iter().zip(1..).all(|(&class, bytes)| class >= bytes));
        assert_eq!(
            distinct,
            [
                16, 32, 48, 64, 80, 96, 112, 128, 144, 160, 176, 192, 208, 224, 240, 256, 288, 320,
                352, 384, 416, 448, 480, 512, 576
            ]
        );
    }
}
