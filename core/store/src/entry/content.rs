//! Creates entries and replaces their values.
//!
//! Each function here chooses how a value is stored, as a [`Content`]. [`super::owned`] then writes
//! that to the allocation.

#![forbid(unsafe_code)]

use std::sync::Arc;

use ringfort_resp::text::number::parse_integer;
use ringfort_tier::Record;

use super::borrowed::SHARED_BYTES_MIN;
use super::{EntryRef, OwnedEntry};
use crate::extension::ExtensionValue;
use crate::large_string::Large;
use crate::layout::{EntryShape, StorageKind, fits_inline, integer_bytes};
use crate::value::{Collection, LargeValue, Packing, StringValue, Value};

/// The size of an entry's value field when the value is stored out of line.
const POINTER_BYTES: usize = size_of::<*const ()>();

/// A value that is about to be stored in an entry.
pub(super) enum Content<'a> {
    Inline(&'a [u8]),
    Integer(i64),
    Large(Arc<Large>),
    Packed(Packing, &'a [u8]),
    Boxed(LargeValue),
    /// A value in the tier. Active expiry must find a hash with expired fields without reading the
    /// disk, so the hash's earliest field expiry time is stored after the record.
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

    /// Returns the shape of an entry that has this content.
    #[inline]
    pub(super) fn shape(&self, key_bytes: usize, expires: bool, phase: bool) -> EntryShape {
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

    /// Creates a string entry whose value is the decimal form of `number`, stored as an integer.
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
                OwnedEntry::new(key, Content::Boxed(large), expire_at, access).with_own_name()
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

    /// Replaces the value with a string, and sets the expiry and access clock. The canonical form
    /// of an integer is stored as an integer.
    #[inline]
    pub fn set_string(&mut self, value: &[u8], expire_at: Option<i64>, access: u32) {
        match parse_integer(value) {
            Some(number) => self.set_content(Content::Integer(number), expire_at, access),
            None => self.set_plain_string(value, expire_at, access),
        }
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

    /// Replaces the value with a collection, keeping the expiry and access clock.
    pub fn set_collection(&mut self, collection: Collection) {
        match collection {
            Collection::Packed(packing, packed) => self.set_packed(packing, &packed),
            Collection::Large(large) => {
                let expire_at = self.get().expire_at();
                let access = self.get().access();
                self.set_content(Content::Boxed(large), expire_at, access);
            }
        }
    }

    /// Replaces the value with a packed collection, keeping the expiry and access clock.
    pub fn set_packed(&mut self, packing: Packing, packed: &[u8]) {
        let expire_at = self.get().expire_at();
        let access = self.get().access();
        self.set_content(Content::Packed(packing, packed), expire_at, access);
    }

    /// Replaces the value with its record in the tier, keeping the expiry times and access clock.
    pub(crate) fn set_cold(&mut self, record: Record) {
        let expire_at = self.get().expire_at();
        let access = self.get().access();
        let content = Content::Cold(record, self.get().next_field_expiry());
        self.set_content(content, expire_at, access);
    }
}

impl EntryRef<'_> {
    /// Copies the entry under another key, with the same expiry and access clock. Large strings and
    /// collections are shared copy-on-write, even across workers, and both
    /// entries count a shared part in [`Self::memory_bytes`].
    ///
    /// # Panics
    /// If the value is cold and `key` differs from the entry's key. A record in the tier contains
    /// its key, so it cannot serve another.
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
        copy.with_own_name()
    }
}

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
