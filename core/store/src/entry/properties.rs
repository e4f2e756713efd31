//! The properties that follow from an entry's fields: its type, its encoding, its memory use and
//! the expiry times of its hash fields.

#![forbid(unsafe_code)]

use ringfort_tier::Record;

use super::EntryRef;
use crate::Descriptor;
use crate::cold;
use crate::field_expiries::Deadline;
use crate::label_index::DescriptorState;
use crate::layout::{Footprint, KIND_SHIFT, StorageKind};
use crate::value::{EMBSTR_BYTES_MAX, Encoding, Type, Value};

impl EntryRef<'_> {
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

    /// Returns the value's type, which is known even if the value is cold.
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
    pub(crate) fn footprint(&self) -> Footprint {
        let shape = self.shape();
        let outside_bytes = if shape.kind.is_outside() { self.outside_bytes() } else { 0 };
        Footprint { shape, outside_bytes }
    }

    /// Returns the value's size in memory. A string counts without its spare capacity, and a sparse
    /// or compressed value in full.
    pub fn value_bytes(&self) -> usize {
        match self.value() {
            Value::String(string) => string.len(),
            Value::Packed(_, packed) => packed.len(),
            Value::Extension(value) => size_of_val(value) + value.expanded_bytes(),
            Value::List(list) => size_of_val(list) + list.expanded_bytes(),
            large => large.outside_bytes(),
        }
    }

    /// Returns the earliest field expiry time, if the value is a hash with field TTLs.
    #[inline]
    pub fn next_field_expiry(&self) -> Option<i64> {
        self.field_deadline().map(|deadline| deadline.at)
    }

    /// Like [`Self::next_field_expiry`], but also tells whether the hash is cold.
    #[inline]
    pub(crate) fn field_deadline(&self) -> Option<Deadline> {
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

    #[inline]
    pub(crate) fn descriptor_state(&self) -> DescriptorState {
        match StorageKind::from_bits(self.header() >> KIND_SHIFT) {
            StorageKind::Extension => self
                .descriptor()
                .map_or(DescriptorState::None, |it| DescriptorState::At(it.address())),
            StorageKind::Cold if self.cold_type() == Type::Extension => DescriptorState::Cold,
            _ => DescriptorState::None,
        }
    }

    /// Returns the descriptor of a value that is in memory.
    #[inline]
    pub(crate) fn descriptor(&self) -> Option<&Descriptor> {
        if StorageKind::from_bits(self.header() >> KIND_SHIFT) != StorageKind::Extension {
            return None;
        }
        let Value::Extension(value) = self.value() else { return None };
        value.descriptor()
    }

    /// Whether the value is a stream that needs RDB 14 ([`ringfort_collections::Stream::is_extended`]).
    #[inline]
    pub(crate) fn is_extended_stream(&self) -> bool {
        match StorageKind::from_bits(self.header() >> KIND_SHIFT) {
            StorageKind::Stream => {
                matches!(self.value(), Value::Stream(stream) if stream.is_extended())
            }
            StorageKind::Cold => self.with_record(Record::tag) == Some(cold::EXTENDED_STREAM_TAG),
            _ => false,
        }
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
