//! The byte layouts of records.
//!
//! | layout | bytes of a record |
//! | --- | --- |
//! | [`Member`] | the key |
//! | [`Scored`] | the score (an `f64`, little-endian), the key |
//! | [`Field`] | a header, the expiry time if there is one (an `i64`, little-endian), the key, the value |
//!
//! A field's header is a LEB128 integer: twice the key's length, plus 1 if the field has an expiry
//! time.

/// Defines where the lookup key (the member or field name) is within a record of a large set, hash
/// or sorted set.
pub trait Layout {
    /// Returns the lookup key (the member or field name) within the bytes of a record that has this
    /// layout.
    fn key(record: &[u8]) -> &[u8];
}

/// The record layout of a large set: only the member's bytes.
pub enum Member {}

/// The record layout of a large sorted set: a score, then the member's bytes.
pub enum Scored {}

/// The record layout of a large hash: a field's name, its value, and an optional expiry time.
pub enum Field {}

impl Layout for Member {
    #[inline]
    fn key(record: &[u8]) -> &[u8] {
        record
    }
}

const SCORE_BYTES: usize = 8;

impl Scored {
    /// Returns the slices whose concatenation is a sorted set member's record: `score`, which is
    /// `score.to_le_bytes()`, and the member `key`.
    #[inline]
    pub fn parts<'a>(score: &'a [u8; SCORE_BYTES], key: &'a [u8]) -> [&'a [u8]; 2] {
        [score, key]
    }

    /// Returns the score of a record.
    ///
    /// # Panics
    /// If the record is too short, which means that it has another layout.
    #[inline]
    pub fn score(record: &[u8]) -> f64 {
        f64::from_le_bytes(*record.first_chunk().expect("a scored record has a score"))
    }

    #[inline]
    pub(super) fn set_score(record: &mut [u8], score: f64) {
        record[..SCORE_BYTES].copy_from_slice(&score.to_le_bytes());
    }
}

impl Layout for Scored {
    #[inline]
    fn key(record: &[u8]) -> &[u8] {
        &record[SCORE_BYTES..]
    }
}

/// The slices that make up a hash field's record.
pub struct FieldParts<'a> {
    head: [u8; HEAD_MAX],
    head_len: usize,
    key: &'a [u8],
    value: &'a [u8],
}

const VARINT_MAX: usize = 10;
const EXPIRY_BYTES: usize = 8;
const HEAD_MAX: usize = VARINT_MAX + EXPIRY_BYTES;

impl FieldParts<'_> {
    #[inline]
    pub fn slices(&self) -> [&[u8]; 3] {
        [&self.head[..self.head_len], self.key, self.value]
    }
}

/// The decoded header of the record that stores a hash field.
#[derive(Clone, Copy)]
struct Head {
    expires: bool,
    /// The offset after the header in a hash field's record: that of the expiry time if there is
    /// one, otherwise that of the field name.
    at: usize,
    key_len: usize,
}

impl Head {
    #[inline]
    fn read(record: &[u8]) -> Head {
        let first = record[0];
        if first < 0x80 {
            return Head { expires: first & 1 == 1, at: 1, key_len: first as usize >> 1 };
        }
        let mut number = 0;
        let mut at = 0;
        loop {
            let byte = record[at];
            number |= (byte as usize & 0x7f) << (7 * at);
            at += 1;
            if byte < 0x80 {
                return Head { expires: number & 1 == 1, at, key_len: number >> 1 };
            }
        }
    }

    #[inline]
    fn key_at(self) -> usize {
        self.at + if self.expires { EXPIRY_BYTES } else { 0 }
    }

    #[inline]
    fn value_at(self) -> usize {
        self.key_at() + self.key_len
    }
}

impl Field {
    /// Encodes a hash field, with the name `key`, as the slices that make up its record.
    /// `expire_at` is stored as is, so the caller chooses its unit.
    #[inline]
    pub fn parts<'a>(key: &'a [u8], value: &'a [u8], expire_at: Option<i64>) -> FieldParts<'a> {
        let mut head = [0; HEAD_MAX];
        let mut head_len = 0;
        let mut number = key.len() << 1 | usize::from(expire_at.is_some());
        while number >= 0x80 {
            head[head_len] = number as u8 | 0x80;
            head_len += 1;
            number >>= 7;
        }
        head[head_len] = number as u8;
        head_len += 1;
        if let Some(at) = expire_at {
            head[head_len..head_len + EXPIRY_BYTES].copy_from_slice(&at.to_le_bytes());
            head_len += EXPIRY_BYTES;
        }
        FieldParts { head, head_len, key, value }
    }

    #[inline]
    pub fn value(record: &[u8]) -> &[u8] {
        &record[Head::read(record).value_at()..]
    }

    #[inline]
    pub(super) fn value_mut(record: &mut [u8]) -> &mut [u8] {
        let at = Head::read(record).value_at();
        &mut record[at..]
    }

    #[inline]
    pub fn expire_at(record: &[u8]) -> Option<i64> {
        let head = Head::read(record);
        if !head.expires {
            return None;
        }
        record[head.at..].first_chunk().map(|bytes| i64::from_le_bytes(*bytes))
    }

    /// Overwrites the expiry time in the record of a field that has one.
    #[inline]
    pub(crate) fn set_expire_at(record: &mut [u8], at: i64) {
        let head = Head::read(record);
        debug_assert!(head.expires);
        record[head.at..][..EXPIRY_BYTES].copy_from_slice(&at.to_le_bytes());
    }

    /// Extracts the name and value from a hash field's encoded record.
    #[inline]
    pub fn key_and_value(record: &[u8]) -> (&[u8], &[u8]) {
        let head = Head::read(record);
        record[head.key_at()..].split_at(head.key_len)
    }
}

impl Layout for Field {
    #[inline]
    fn key(record: &[u8]) -> &[u8] {
        Field::key_and_value(record).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_round_trips() {
        for key_len in [0, 1, 31, 63, 64, 65, 8_191, 8_192, 3_000_000] {
            for expire_at in [None, Some(0), Some(i64::MIN), Some(i64::MAX)] {
                for value in [&b""[..], b"value"] {
                    let key = vec![b'k'; key_len];
                    let record = Field::parts(&key, value, expire_at).slices().concat();
                    assert_eq!(Field::key(&record), key);
                    assert_eq!(Field::value(&record), value);
                    assert_eq!(Field::key_and_value(&record), (&key[..], value));
                    assert_eq!(Field::expire_at(&record), expire_at);
                }
            }
        }
    }

    #[test]
    fn short_field_has_one_byte_of_overhead() {
        assert_eq!(Field::parts(b"key", b"value", None).slices().concat().len(), 9);
    }
}
