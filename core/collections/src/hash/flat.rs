//! The form of a hash with few fields, none of which expires: their records in one allocation.
//!
//! The allocation starts with the number of records. Each record follows its length, in two bytes.

use super::FieldRef;
use crate::cow::{COUNTS_BYTES, CopyOnWrite, SharedSlice};
use crate::defrag::Mover;
use crate::key::same_bytes;
use crate::records::Field;

pub(super) const FIELDS_MAX: usize = 16;

/// A write that changes a length copies all fields. Beyond this size, a table adds less than 8 %.
const BYTES_MAX: usize = 8 << 10;

const LENGTH_BYTES: usize = 2;

#[derive(Clone)]
pub(super) struct FlatFields(CopyOnWrite<[u8]>);

impl Default for FlatFields {
    fn default() -> Self {
        FlatFields(CopyOnWrite::filled(0, 1))
    }
}

impl FlatFields {
    #[inline]
    pub fn len(&self) -> usize {
        self.0[0].into()
    }

    #[inline]
    pub fn memory_bytes(&self) -> usize {
        COUNTS_BYTES + self.0.len()
    }

    #[inline]
    pub fn records(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.0[1..];
        std::iter::from_fn(move || {
            let (length, record) = rest.split_first_chunk::<LENGTH_BYTES>()?;
            rest = record;
            rest.split_off(..usize::from(u16::from_le_bytes(*length)))
        })
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = FieldRef<'_>> {
        self.records().map(FieldRef::of)
    }

    pub fn get(&self, name: &[u8]) -> Option<FieldRef<'_>> {
        self.iter().find(|field| same_bytes(field.name, name))
    }

    pub fn share(&self, name: &[u8]) -> Option<SharedSlice> {
        Some(SharedSlice::new(&self.0, self.get(name)?.value))
    }

    pub fn random(&self, random: u64) -> Option<FieldRef<'_>> {
        self.iter().nth(((u128::from(random) * self.len() as u128) >> u64::BITS) as usize)
    }

    /// Returns the range of a field's record with its length.
    fn find(&self, name: &[u8]) -> Option<std::ops::Range<usize>> {
        let mut end = 1;
        self.records().find_map(|record| {
            let start = end;
            end += LENGTH_BYTES + record.len();
            same_bytes(FieldRef::of(record).name, name).then_some(start..end)
        })
    }

    /// Returns whether the field is new, or `None`, without a change, if it does not fit.
    pub fn set(&mut self, name: &[u8], value: &[u8]) -> Option<bool> {
        let (found, end) = (self.find(name), self.0.len());
        let (is_new, old) = (found.is_none(), found.unwrap_or(end..end));
        let parts = Field::parts(name, value, None);
        let [head, ..] = parts.slices();
        let (len, record_bytes) =
            (self.len() + usize::from(is_new), head.len() + name.len() + value.len());
        if old.len() == LENGTH_BYTES + record_bytes {
            self.0.to_mut()[old.end - value.len()..old.end].copy_from_slice(value);
            return Some(false);
        }
        if len > FIELDS_MAX || end - old.len() + LENGTH_BYTES + record_bytes > BYTES_MAX {
            return None;
        }
        let (before, after) = (&self.0[1..old.start], &self.0[old.end..]);
        let length = (record_bytes as u16).to_le_bytes();
        self.0 =
            CopyOnWrite::from_parts(&[&[len as u8], before, &length, head, name, value, after]);
        Some(is_new)
    }

    pub fn remove(&mut self, name: &[u8]) -> bool {
        let Some(old) = self.find(name) else { return false };
        let (before, after) = (&self.0[1..old.start], &self.0[old.end..]);
        self.0 = CopyOnWrite::from_parts(&[&[self.0[0] - 1], before, after]);
        true
    }

    pub fn defragment(&mut self, mover: &mut Mover) {
        self.0.defragment(mover);
    }
}
