//! Writes RDB entries: a key with its value, expiry time and access hint.
//!
//! The layout is `[252 expiry] [248 idle | 249 frequency] type key value`. Writing entries is most
//! of the primary's CPU cost in a full sync, so nothing here allocates except the output buffer.

use super::length;
use super::opcode;
use super::string;
use super::value::{self, Format, STRING};
use crate::{StringValue, Value};

/// A key's LRU idle time or LFU counter as stored in an RDB, or neither, depending on the writer's
/// eviction policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccessHint {
    #[default]
    None,
    /// LRU: seconds since the last access.
    IdleSeconds(u64),
    /// LFU: the logarithmic access counter.
    Frequency(u8),
}

/// An upper bound on the bytes of an RDB entry besides the contents of its key and value: expiry
/// time, idle time, type, and two lengths.
const FRONT_BYTES_MAX: usize = 9 + 1 + length::BYTES_MAX + 1 + 2 * length::BYTES_MAX;

/// The length of the longest `i64` as decimal text, with its sign.
const INTEGER_DIGITS_MAX: usize = 20;

/// Appends a key with its value, expiry time and LRU or LFU hint to `out`, in RDB format.
/// `expire_at` is in milliseconds since the Unix epoch. The key is written as a plain string, which
/// is cheapest and which all readers accept.
#[inline]
pub fn write_entry(
    out: &mut Vec<u8>,
    key: &[u8],
    value: &Value<'_>,
    expire_at: Option<i64>,
    access: AccessHint,
    format: Format,
) {
    let value_bytes = match value {
        Value::String(StringValue::Bytes(bytes)) | Value::Packed(_, bytes) => bytes.len(),
        Value::String(StringValue::Integer(_)) => INTEGER_DIGITS_MAX,
        _ => 0,
    };
    // Reserve once instead of growing several times.
    out.reserve(FRONT_BYTES_MAX + key.len() + value_bytes);
    write_key(out, key, value::type_byte_of(value, format), expire_at, access);
    value::write(out, value, format);
}

/// Appends the RDB entry of a string key up to and including its value's length. The caller must
/// then append the `value_bytes` raw bytes of the value.
#[inline]
pub fn write_entry_header(
    out: &mut Vec<u8>,
    key: &[u8],
    value_bytes: usize,
    expire_at: Option<i64>,
    access: AccessHint,
) {
    out.reserve(FRONT_BYTES_MAX + key.len());
    write_key(out, key, STRING, expire_at, access);
    length::write(out, value_bytes as u64);
}

/// Appends everything that precedes the value in an RDB entry: expiry time, LRU or LFU hint, type
/// byte and key.
#[inline]
pub fn write_key(
    out: &mut Vec<u8>,
    key: &[u8],
    type_byte: u8,
    expire_at: Option<i64>,
    access: AccessHint,
) {
    if let Some(at) = expire_at {
        out.push(opcode::EXPIRE_AT_MS);
        out.extend_from_slice(&at.to_le_bytes());
    }
    match access {
        AccessHint::None => {}
        AccessHint::IdleSeconds(seconds) => {
            out.push(opcode::IDLE);
            length::write(out, seconds);
        }
        AccessHint::Frequency(frequency) => {
            out.extend_from_slice(&[opcode::FREQUENCY, frequency]);
        }
    }
    out.push(type_byte);
    string::write_plain(out, key);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(value: StringValue, expire_at: Option<i64>, access: AccessHint) -> Vec<u8> {
        let mut out = Vec::new();
        let format = Format { version: 10, compress: true };
        write_entry(&mut out, b"key", &Value::String(value), expire_at, access, format);
        out
    }

    #[test]
    fn entry_is_metadata_type_key_and_value() {
        assert_eq!(entry(StringValue::Bytes(b"v"), None, AccessHint::None), b"\x00\x03key\x01v");
        assert_eq!(
            entry(StringValue::Integer(300), Some(0x0102), AccessHint::IdleSeconds(64)),
            b"\xfc\x02\x01\0\0\0\0\0\0\xf8\x40\x40\x00\x03key\xc1\x2c\x01"
        );
        assert_eq!(
            entry(StringValue::Integer(1 << 40), None, AccessHint::Frequency(9)),
            b"\xf9\x09\x00\x03key\x0d1099511627776"
        );
        assert_eq!(
            entry(StringValue::Bytes(b"12"), None, AccessHint::None),
            b"\x00\x03key\xc0\x0c"
        );
    }

    #[test]
    fn entry_front_plus_value_equals_the_entry() {
        let value = vec![b'x'; 70_000];
        let access = AccessHint::Frequency(1);
        let mut whole = Vec::new();
        let format = Format { version: 10, compress: false };
        let bytes = Value::String(StringValue::Bytes(&value));
        write_entry(&mut whole, b"key", &bytes, Some(5), access, format);
        let mut front = Vec::new();
        write_entry_header(&mut front, b"key", value.len(), Some(5), access);
        assert!([front, value].concat() == whole);
    }
}
