//! The form of a hash with few fields: their records in one allocation.

use super::table::FieldTable;
use super::{FieldExpiry, FieldRef};
use crate::cow::SharedSlice;
use crate::defrag::Mover;
use crate::flat::{BYTES_MAX, FlatRecords, Place, RECORDS_MAX};
use crate::key::same_bytes;
use crate::records::{Field, Layout};

/// An index of expiry times adds so much that a hash with any stays flat for longer, like Redis's
/// listpack.
const EXPIRING_FIELDS_MAX: usize = 512;

/// Such a hash may also have this many bytes per field, even beyond [`BYTES_MAX`].
const EXPIRING_FIELD_BYTES: usize = 96;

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
    /// Returns the flat form of `table`, if it is small enough for a hash with expiry times.
    pub fn of_table(table: &FieldTable) -> Option<FlatFields> {
        let len = table.len();
        let bytes = || FlatRecords::bytes_for(len, table.records().map(<[u8]>::len).sum());
        let fits = len <= EXPIRING_FIELDS_MAX
            && bytes() <= expiring_bytes_max(len)
            && table.iter().all(|field| field.expire_at != Some(NEVER));
        let next_expiry = table.next_expiry().unwrap_or(NEVER);
        fits.then(|| FlatFields { records: FlatRecords::of(table.records()), next_expiry })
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
        self.put(self.find(name), name, value, expiry)
    }

    /// Like [`Self::set`], for a field that has been looked up.
    fn put(
        &mut self,
        place: Option<Place>,
        name: &[u8],
        value: &[u8],
        expiry: FieldExpiry,
    ) -> Option<bool> {
        let is_new = place.is_none();
        let before = place.as_ref().and_then(|place| Field::expire_at(self.records.get(place)));
        let after = expiry.applied_to(before);
        let expires = after.is_some() || self.next_expiry != NEVER;
        let len_max = if expires { EXPIRING_FIELDS_MAX } else { RECORDS_MAX };
        if is_new && self.len() >= len_max || after == Some(NEVER) {
            return None;
        }
        let bytes_max = if expires { expiring_bytes_max(self.len()) } else { BYTES_MAX };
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
            place => self.records.put(place, parts.slices(), bytes_max).then_some(())?,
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
                let expiry = expire_at.map_or(FieldExpiry::Clear, FieldExpiry::At);
                self.put(Some(place), name, &value, expiry)?;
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

fn expiring_bytes_max(len: usize) -> usize {
    BYTES_MAX.max(len * EXPIRING_FIELD_BYTES)
}
