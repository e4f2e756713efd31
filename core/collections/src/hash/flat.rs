//! The form of a hash with few fields: their records in one allocation.

use super::{FieldExpiry, FieldRef};
use crate::cow::SharedSlice;
use crate::defrag::Mover;
use crate::flat::{FlatRecords, Place, RECORDS_MAX};
use crate::key::same_bytes;
use crate::records::{Field, Layout};

/// An index of expiry times adds so much that a hash with any stays flat for longer, like Redis's
/// listpack.
pub(super) const EXPIRING_FIELDS_MAX: usize = 128;

/// Stands for no expiry time. A field with this time needs a table.
const NEVER: i64 = i64::MAX;

#[derive(Clone)]
pub(super) struct FlatFields {
    records: FlatRecords,
    /// The earliest expiry time, which every read checks.
    next_expiry: i64,
}

impl Default for FlatFields {
    fn default() -> FlatFields {
        FlatFields { records: FlatRecords::default(), next_expiry: NEVER }
    }
}

impl FlatFields {
    /// Appends a field that may exceed the usual number. Returns `false` if it does not fit.
    pub fn push(&mut self, name: &[u8], value: &[u8]) -> bool {
        self.len() < EXPIRING_FIELDS_MAX
            && self.find(name).is_none()
            && self.records.put(None, Field::parts(name, value, None).slices())
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.records.len()
    }

    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.records.memory_bytes()
    }

    #[inline]
    pub fn records(&self) -> impl Iterator<Item = &[u8]> {
        self.records.iter()
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = FieldRef<'_>> {
        self.records().map(FieldRef::of)
    }

    pub fn get(&self, name: &[u8]) -> Option<FieldRef<'_>> {
        self.records().find(|record| same_bytes(Field::key(record), name)).map(FieldRef::of)
    }

    pub fn share(&self, name: &[u8]) -> Option<SharedSlice> {
        Some(self.records.share(self.get(name)?.value))
    }

    pub fn random(&self, random: u64) -> Option<FieldRef<'_>> {
        self.records.random(random).map(FieldRef::of)
    }

    #[inline]
    pub fn next_expiry(&self) -> Option<i64> {
        Some(self.next_expiry).filter(|at| *at != NEVER)
    }

    #[inline]
    pub fn due_len(&self, time: i64) -> usize {
        if self.next_expiry >= time { 0 } else { self.times().filter(|at| *at < time).count() }
    }

    pub fn expiring_len(&self) -> usize {
        self.next_expiry().map_or(0, |_| self.times().count())
    }

    fn times(&self) -> impl Iterator<Item = i64> {
        self.records().filter_map(Field::expire_at)
    }

    #[inline]
    fn find(&self, name: &[u8]) -> Option<Place> {
        self.records.find(|record| same_bytes(Field::key(record), name))
    }

    /// Returns whether the field is new, or `None`, without a change, if it does not fit.
    pub fn set(&mut self, name: &[u8], value: &[u8], expiry: FieldExpiry) -> Option<bool> {
        let place = self.find(name);
        let is_new = place.is_none();
        let before = place.as_ref().and_then(|place| Field::expire_at(self.records.get(place)));
        let after = expiry.applied_to(before);
        let expires = after.is_some() || self.next_expiry != NEVER;
        let len_max = if expires { EXPIRING_FIELDS_MAX } else { RECORDS_MAX };
        if is_new && self.len() >= len_max || after == Some(NEVER) {
            return None;
        }
        let parts = Field::parts(name, value, after);
        let [head, ..] = parts.slices();
        match place {
            Some(place)
                if self.records.get(&place).len() == head.len() + name.len() + value.len() =>
            {
                let (old_head, rest) = self.records.get_mut(&place).split_at_mut(head.len());
                old_head.copy_from_slice(head);
                rest[..name.len()].copy_from_slice(name);
                rest[name.len()..].copy_from_slice(value);
            }
            place => self.records.put(place, parts.slices()).then_some(())?,
        }
        self.note_expiry(before, after);
        Some(is_new)
    }

    /// Returns whether the field exists, or `None`, without a change, if the time does not fit.
    pub fn set_expiry(&mut self, name: &[u8], expire_at: Option<i64>) -> Option<bool> {
        let Some(place) = self.find(name) else { return Some(false) };
        let record = self.records.get(&place);
        match (Field::expire_at(record), expire_at) {
            (None, None) => {}
            (before @ Some(_), Some(at)) if at != NEVER => {
                Field::set_expire_at(self.records.get_mut(&place), at);
                self.note_expiry(before, expire_at);
            }
            _ => {
                let value = self.records.share(Field::value(record));
                self.set(name, &value, expire_at.map_or(FieldExpiry::Clear, FieldExpiry::At))?;
            }
        }
        Some(true)
    }

    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.find(name).map(|place| self.take_out(place)).is_some()
    }

    pub fn take_due(&mut self, time: i64) -> Option<Vec<u8>> {
        let due = self.next_expiry().filter(|at| *at < time)?;
        let place = self.records.find(|record| Field::expire_at(record) == Some(due))?;
        let name = Field::key(self.records.get(&place)).to_vec();
        self.take_out(place);
        Some(name)
    }

    fn take_out(&mut self, place: Place) {
        let before = Field::expire_at(self.records.get(&place));
        self.records.remove(place);
        self.note_expiry(before, None);
    }

    /// Updates the earliest time after one field's time has changed.
    #[inline]
    fn note_expiry(&mut self, before: Option<i64>, after: Option<i64>) {
        let after = after.unwrap_or(NEVER);
        if after <= self.next_expiry {
            self.next_expiry = after;
        } else if before == Some(self.next_expiry) {
            self.next_expiry = self.times().min().unwrap_or(NEVER);
        }
    }

    pub fn defragment(&mut self, mover: &mut Mover) {
        self.records.defragment(mover);
    }
}
