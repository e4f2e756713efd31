//! Cold values: those that are in the [tier](ringfort_tier), while their keys stay in memory.
//!
//! A cold entry has a [`Record`] in place of its value, whose tag is the value's type. Moving a
//! value out or back in is not a change: snapshots, the change feed and clients do not notice it.

mod form;
#[cfg(test)]
mod tests;

use ringfort_heap::Scope;
use ringfort_tier::{Damaged, Extent, ExtentId, KEY_BYTES_MAX, Record, RecordContent, Tier};

pub use self::form::restore;
pub(crate) use self::form::{EXTENDED_STREAM_TAG, type_name_of_tag, type_of_tag, write_rdb};
use crate::database::Database;
use crate::entry::{EntryRef, OwnedEntry};
use crate::rdb::{AccessHint, DecodeContext, Format};
use crate::{Fingerprint, Key, field_expiries};

/// The sizes in memory of the values that may move to the tier.
pub type ValueSizes = std::ops::RangeInclusive<usize>;

/// A cold entry that a snapshot has reached. Its record has the key and the value.
#[derive(Debug)]
pub struct CapturedCold {
    pub extent: Extent,
    /// The database's number at the snapshot point.
    pub database: usize,
    pub(crate) expire_at: Option<i64>,
    pub(crate) hint: AccessHint,
    pub(crate) format: Format,
}

impl CapturedCold {
    /// Appends the entry to `out` in RDB format, given what its record contains.
    pub fn write(
        &self,
        content: &RecordContent,
        context: &DecodeContext,
        out: &mut Vec<u8>,
    ) -> Result<(), Damaged> {
        write_rdb(self, content, context, out)
    }
}

impl Database {
    /// Returns the bytes that would be freed if the value of `entry` moved to the tier, or `None` if
    /// it must stay in memory.
    pub fn movable_bytes(&self, entry: EntryRef, sizes: &ValueSizes) -> Option<usize> {
        if entry.is_cold() || entry.key().len() > KEY_BYTES_MAX {
            return None;
        }
        let bytes = entry.value_bytes();
        (sizes.contains(&bytes) && !self.is_document(entry)).then_some(bytes)
    }

    /// Returns the memory of `entry` together with its item in the index of field expiry times.
    pub fn indexed_bytes(entry: EntryRef) -> usize {
        entry.memory_bytes() + entry.next_field_expiry().map_or(0, |_| field_expiries::ITEM_BYTES)
    }

    /// Whether a search index may cover `entry`.
    pub fn is_document(&self, entry: EntryRef) -> bool {
        entry.value_type().can_be_document()
            && self.feed.as_ref().is_some_and(|feed| feed.covers(entry.key()))
    }

    /// Tries to lock a stripe that no task waits for, as part of the current guard.
    pub fn try_lock_unless_reserved(&self, stripe: usize) -> bool {
        self.stripes.lock_set().try_lock_unless_reserved(stripe)
    }

    /// Moves a [movable](Database::movable_bytes) value to `tier`. Returns `false` if it does not
    /// fit in a record. `scratch` is for its encoding.
    pub fn demote(&mut self, key: Fingerprint, tier: &Tier, scratch: &mut Vec<u8>) -> bool {
        let Some(entry) = self.find_by_fingerprint(key) else { return false };
        let content = form::encode(entry, scratch);
        let Some(record) = tier.append(&content, form::tag_of(entry)) else { return false };
        let name = entry.key().to_vec();
        self.make_cold(&Key { bytes: &name, slot: key.slot, hash: key.hash }, record);
        true
    }

    /// Replaces the value of `key` with `record`, which must contain the same value. Does nothing
    /// if the key is missing.
    pub fn make_cold(&mut self, key: &Key, record: Record) {
        self.rearrange(key, |entry| entry.set_cold(record));
    }

    /// Brings a value back into memory, if its key still refers to the record `id`, which has this
    /// `content`. Returns that record.
    pub fn promote(
        &mut self,
        key: &Key,
        id: ExtentId,
        content: &RecordContent,
        context: &DecodeContext,
    ) -> Result<Option<Record>, Damaged> {
        if !self.refers_to(key, id) {
            return Ok(None);
        }
        self.rearrange(key, |entry| restore(entry, content, context)).transpose()
    }

    /// Appends the record `id` to `tier` again, and points `key` to the new copy. Returns `false`
    /// and does nothing if `key` no longer refers to that record.
    pub fn relocate(
        &mut self,
        key: &Key,
        id: ExtentId,
        content: &RecordContent,
        tier: &Tier,
    ) -> bool {
        if !self.refers_to(key, id) {
            return false;
        }
        let tag = self.get(key).and_then(|entry| entry.with_record(Record::tag));
        let record = tier.append(content, tag.expect("the entry is cold"));
        self.make_cold(key, record.expect("the record has fitted before"));
        true
    }

    pub(crate) fn refers_to(&self, key: &Key, id: ExtentId) -> bool {
        self.stripe_len(key.slot.stripe(), false) > 0
            && self.get(key).and_then(|entry| entry.record_id()) == Some(id)
    }

    /// Calls `f` to move the value of `key`, such as to or from the tier. `f` must not change the
    /// value itself, because snapshots and the change feed are not told.
    pub(super) fn rearrange<R>(
        &mut self,
        key: &Key,
        f: impl FnOnce(&mut OwnedEntry) -> R,
    ) -> Option<R> {
        let (data, context) = self.used_stripe_mut(key.slot)?;
        let place = data.place_of(key)?;
        let mut result = None;
        data.update_and_count(context, key.slot, place, |entry| {
            let _scope = Scope::data();
            result = Some(f(entry));
        });
        result
    }
}
