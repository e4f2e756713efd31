//! The bytes of a record. Numbers are little-endian.
//!
//! | bytes | contents |
//! | --- | --- |
//! | 4 | CRC-32 of the rest, seeded with the record's address |
//! | 2 | key length |
//! | 3 | value length |
//! | 1 | the value's form, which the store defines |
//! | … | key, value |
//!
//! The checksum covers the address, so that an intact record of an earlier segment at the same place
//! counts as damage. A disk that loses a write would otherwise return an old value.

use bytes::{BufMut, Bytes, BytesMut};

use crate::record::ExtentId;

const CHECKSUM_BYTES: usize = 4;
const HEADER_BYTES: usize = 10;

/// The longest key of a record.
pub const KEY_BYTES_MAX: usize = u16::MAX as usize;

/// A record does not match its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its record is damaged")]
pub struct Damaged;

/// The key and value in a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordContent<'a> {
    pub key: &'a [u8],
    pub form: u8,
    pub value: &'a [u8],
}

impl<'a> RecordContent<'a> {
    pub(crate) fn record_bytes(&self) -> usize {
        HEADER_BYTES + self.key.len() + self.value.len()
    }

    /// Appends the record to `segment`, the bytes so far of the segment with this `serial`.
    pub(crate) fn write(&self, serial: u64, segment: &mut BytesMut) {
        let start = segment.len();
        segment.put_bytes(0, CHECKSUM_BYTES);
        segment.put_u16_le(self.key.len() as u16);
        segment.put_uint_le(self.value.len() as u64, 3);
        segment.put_u8(self.form);
        segment.put_slice(self.key);
        segment.put_slice(self.value);
        let (stored, rest) = segment[start..].split_at_mut(CHECKSUM_BYTES);
        stored.copy_from_slice(&checksum(serial, start as u32, rest));
    }

    /// Verifies and parses `bytes`, which were read from the record `id`.
    pub fn parse(id: ExtentId, bytes: &'a [u8]) -> Result<RecordContent<'a>, Damaged> {
        let header = Header::parse(bytes).ok_or(Damaged)?;
        let (stored, rest) = bytes.split_at(CHECKSUM_BYTES);
        if header.record_bytes() != bytes.len() || *stored != checksum(id.serial, id.offset, rest) {
            return Err(Damaged);
        }
        let (key, value) = bytes[HEADER_BYTES..].split_at(header.key_bytes);
        Ok(RecordContent { key, form: header.form, value })
    }
}

struct Header {
    key_bytes: usize,
    value_bytes: usize,
    form: u8,
}

impl Header {
    fn parse(bytes: &[u8]) -> Option<Header> {
        let header = bytes.first_chunk::<HEADER_BYTES>()?;
        Some(Header {
            key_bytes: u16::from_le_bytes([header[4], header[5]]).into(),
            value_bytes: u32::from_le_bytes([header[6], header[7], header[8], 0]) as usize,
            form: header[9],
        })
    }

    fn record_bytes(&self) -> usize {
        HEADER_BYTES + self.key_bytes + self.value_bytes
    }
}

fn checksum(serial: u64, offset: u32, bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    // The factor is odd, so 2^32 segments in a row have different seeds at the same offset.
    let seed = (serial as u32).wrapping_mul(0x9e37_79b1) ^ offset;
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    hasher.update(bytes);
    hasher.finalize().to_le_bytes()
}

/// Walks over the records of a whole segment, live or not.
///
/// It skips a damaged record, and may lose the following ones if the damage is in a length. That is
/// no loss of data: their entries still know where they are.
#[derive(Clone)]
pub struct Records {
    serial: u64,
    bytes: Bytes,
    offset: usize,
    /// The size of the intact records before `offset`.
    intact_bytes: usize,
}

impl Records {
    /// `bytes` were read from `segment`.
    pub fn new(segment: ExtentId, bytes: Bytes) -> Records {
        Records { serial: segment.serial, bytes, offset: 0, intact_bytes: 0 }
    }

    /// Returns the segment's serial number if any of its records is damaged. Call this after
    /// [`Records::next_record`] has returned `None`.
    pub fn damaged_segment(&self) -> Option<u64> {
        (self.intact_bytes < self.bytes.len()).then_some(self.serial)
    }

    /// Returns the keys of the remaining records without verifying them, for prefetching.
    pub fn upcoming_keys(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[self.offset..];
        std::iter::from_fn(move || {
            let header = Header::parse(rest)?;
            let record = rest.split_off(..header.record_bytes())?;
            Some(&record[HEADER_BYTES..][..header.key_bytes])
        })
    }

    /// Returns the next intact record.
    pub fn next_record(&mut self) -> Option<(ExtentId, RecordContent<'_>)> {
        loop {
            let rest = &self.bytes[self.offset..];
            let record = rest.get(..Header::parse(rest)?.record_bytes())?;
            let id = ExtentId {
                serial: self.serial,
                offset: self.offset as u32,
                bytes: record.len() as u32,
            };
            self.offset += record.len();
            if let Ok(content) = RecordContent::parse(id, record) {
                self.intact_bytes += record.len();
                return Some((id, content));
            }
        }
    }
}
