//! A few records in one allocation: the small form of hashes and sets that are not listpacks.
//!
//! The allocation starts with the number of records. Each record follows its length. Both have two bytes.

use std::ops::Range;

use crate::cow::{COUNTS_BYTES, CopyOnWrite, SharedSlice};
use crate::defrag::Mover;

/// Beyond this many records, a table adds less memory than Redis's pointers do.
pub(crate) const RECORDS_MAX: usize = 16;

/// A write that changes a length copies all records. Beyond this size, a table adds less than 6 %.
pub(crate) const BYTES_MAX: usize = 8 << 10;

const LENGTH_BYTES: usize = 2;

#[derive(Clone)]
pub(crate) struct FlatRecords(CopyOnWrite<[u8]>);

/// The place of a record, until the next change.
pub(crate) struct Place(Range<usize>);

impl Default for FlatRecords {
    fn default() -> Self {
        FlatRecords(CopyOnWrite::filled(0, LENGTH_BYTES))
    }
}

impl FlatRecords {
    /// Copies `records`, which must have less than 64 KiB in total.
    pub fn of<'a>(records: impl Iterator<Item = &'a [u8]>) -> FlatRecords {
        let mut len = 0u16;
        let mut body = Vec::new();
        for record in records {
            len += 1;
            body.extend_from_slice(&(record.len() as u16).to_le_bytes());
            body.extend_from_slice(record);
        }
        FlatRecords(CopyOnWrite::from_parts(&[&len.to_le_bytes(), &body]))
    }

    /// Returns the size of `len` records with `record_bytes` in total.
    pub fn bytes_for(len: usize, record_bytes: usize) -> usize {
        (1 + len) * LENGTH_BYTES + record_bytes
    }

    #[inline]
    pub fn len(&self) -> usize {
        u16::from_le_bytes([self.0[0], self.0[1]]).into()
    }

    #[inline]
    pub fn memory_bytes(&self) -> usize {
        COUNTS_BYTES + self.0.len()
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.0[LENGTH_BYTES..];
        std::iter::from_fn(move || {
            let (length, record) = rest.split_first_chunk::<LENGTH_BYTES>()?;
            rest = record;
            rest.split_off(..usize::from(u16::from_le_bytes(*length)))
        })
    }

    pub fn random(&self, random: u64) -> Option<&[u8]> {
        self.iter().nth(((u128::from(random) * self.len() as u128) >> u64::BITS) as usize)
    }

    #[inline]
    pub fn find(&self, is_it: impl Fn(&[u8]) -> bool) -> Option<Place> {
        let mut end = LENGTH_BYTES;
        self.iter().find_map(|record| {
            end += LENGTH_BYTES + record.len();
            is_it(record).then_some(Place(end - record.len()..end))
        })
    }

    #[inline]
    pub fn get(&self, place: &Place) -> &[u8] {
        &self.0[place.0.clone()]
    }

    #[inline]
    pub fn get_mut(&mut self, place: &Place) -> &mut [u8] {
        &mut self.0.to_mut()[place.0.clone()]
    }

    /// Returns `part`, which lies in one of the records, without copying it.
    pub fn share(&self, part: &[u8]) -> SharedSlice {
        SharedSlice::new(&self.0, part)
    }

    /// Replaces the record at `place` with the concatenation of `parts`, or appends that if there is no
    /// place. Returns `false`, without a change, if the size would exceed `bytes_max`, which must be
    /// less than 64 KiB.
    pub fn put(&mut self, place: Option<Place>, parts: [&[u8]; 3], bytes_max: usize) -> bool {
        let end = self.0.len();
        let len = (self.len() as u16 + u16::from(place.is_none())).to_le_bytes();
        let old = place.map_or(end..end, |Place(old)| old.start - LENGTH_BYTES..old.end);
        let record_bytes: usize = parts.iter().map(|part| part.len()).sum();
        if end - old.len() + LENGTH_BYTES + record_bytes > bytes_max {
            return false;
        }
        let before = &self.0[LENGTH_BYTES..old.start];
        let after = &self.0[old.end..];
        let length = (record_bytes as u16).to_le_bytes();
        let [first, second, third] = parts;
        self.0 = CopyOnWrite::from_parts(&[&len, before, &length, first, second, third, after]);
        true
    }

    pub fn remove(&mut self, Place(old): Place) {
        let before = &self.0[LENGTH_BYTES..old.start - LENGTH_BYTES];
        let after = &self.0[old.end..];
        let len = (self.len() as u16 - 1).to_le_bytes();
        self.0 = CopyOnWrite::from_parts(&[&len, before, after]);
    }

    pub fn defragment(&mut self, mover: &mut Mover) {
        self.0.defragment(mover);
    }
}
