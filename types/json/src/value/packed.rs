//! The byte encoding of a value: a tag, followed by little-endian contents.
//!
//! It exists only in memory. A container's body is its items, each as a name (in an object) and a
//! value.

use super::{Kind, Number};

/// Up to this, the tag is the length of a string that JSON can quote without escapes.
const SHORT_STRING_MAX: u8 = 0x7f;
/// Plus a non-negative integer below `SMALL_END`.
const SMALL: u8 = 0x80;
const SMALL_END: i64 = 64;
/// Plus the number of bytes, less one, of a signed integer.
const INTEGER: u8 = 0xc0;
const UNSIGNED: u8 = 0xc8;
const FLOAT: u8 = 0xc9;
const NULL: u8 = 0xca;
const FALSE: u8 = 0xcb;
const TRUE: u8 = 0xcc;
/// These two are followed by a 32-bit length.
const STRING: u8 = 0xcd;
const PLAIN_STRING: u8 = 0xce;
/// The tag of an array. Like `OBJECT`, it is followed by the 16-bit length of the body.
pub const ARRAY: u8 = 0xd0;
/// The tag of an object, whose items each start with a packed name.
pub const OBJECT: u8 = 0xd1;
/// A float that is a short decimal, such as a price or a coordinate. Three bits hold the number of
/// decimal places, and the lowest two the bytes of its digits as a signed integer, each less one.
const DECIMAL: u8 = 0xe0;
const DECIMAL_BYTES_MASK: u8 = 0b11;
const DECIMAL_PLACES_SHIFT: u8 = 2;
const DECIMAL_PLACES_MASK: u8 = 0b111;
/// A float of a smaller magnitude is printed with an exponent, so it is not stored as a decimal.
const DECIMAL_MAGNITUDE_MIN: f64 = 1e-5;

/// A string's length must fit in 32 bits.
pub const STRING_BYTES_MAX: usize = u32::MAX as usize;
/// A tag and the 16-bit length of the body.
pub const CONTAINER_HEAD_BYTES: usize = 3;
const STRING_HEAD_BYTES: usize = 5;
const POWERS_OF_TEN: [f64; 8] = [1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8];

/// The size of a value by its tag, or 0 if a length follows.
static SIZES: [u8; 256] = {
    let mut sizes = [0; 256];
    let mut index = 0;
    while index < sizes.len() {
        sizes[index] = match index as u8 {
            tag @ 0..=SHORT_STRING_MAX => 1 + tag,
            SMALL..INTEGER | NULL | FALSE | TRUE => 1,
            tag @ INTEGER..UNSIGNED => 2 + (tag - INTEGER),
            UNSIGNED | FLOAT => 9,
            tag @ DECIMAL.. => 2 + (tag & DECIMAL_BYTES_MASK),
            _ => 0,
        };
        index += 1;
    }
    sizes
};

/// Returns the size in bytes, with the tag, of the first value in `bytes`.
#[inline(always)]
pub fn size(bytes: &[u8]) -> usize {
    match SIZES[usize::from(bytes[0])] {
        0 if bytes[0] >= ARRAY => {
            CONTAINER_HEAD_BYTES + usize::from(u16::from_le_bytes([bytes[1], bytes[2]]))
        }
        0 => STRING_HEAD_BYTES + signed(&bytes[1..STRING_HEAD_BYTES]) as u32 as usize,
        size => size.into(),
    }
}

/// Decodes a value. `value` must hold exactly one, without bytes after it.
#[inline(always)]
pub fn kind(value: &[u8]) -> Kind<'_> {
    let contents = &value[1..];
    Kind::Number(match value[0] {
        0..=SHORT_STRING_MAX | STRING | PLAIN_STRING => return Kind::String(string(value)),
        tag @ SMALL..INTEGER => Number::Integer((tag - SMALL).into()),
        INTEGER..UNSIGNED => Number::Integer(signed(contents)),
        UNSIGNED => Number::Unsigned(signed(contents) as u64),
        FLOAT => Number::Float(f64::from_bits(signed(contents) as u64)),
        FALSE | TRUE => return Kind::Boolean(value[0] == TRUE),
        ARRAY => return Kind::Array,
        OBJECT => return Kind::Object,
        _ => match decimal(value) {
            Some((digits, places)) => Number::Float(digits as f64 / POWERS_OF_TEN[places - 1]),
            None => return Kind::Null,
        },
    })
}

/// Returns the contents of `value`, which must be exactly one packed string.
#[inline(always)]
pub fn string(value: &[u8]) -> &[u8] {
    &value[if value[0] <= SHORT_STRING_MAX { 1 } else { STRING_HEAD_BYTES }..]
}

/// Whether the value is a string that is known to need no escapes.
#[inline(always)]
pub fn is_plain_string(value: &[u8]) -> bool {
    value[0] <= SHORT_STRING_MAX || value[0] == PLAIN_STRING
}

/// Returns the digits and the decimal places of a float that is stored as those.
#[inline]
pub fn decimal(value: &[u8]) -> Option<(i64, usize)> {
    let tag = value[0];
    if tag < DECIMAL {
        return None;
    }
    let digits = signed(&value[1..]);
    let places = usize::from((tag >> DECIMAL_PLACES_SHIFT) & DECIMAL_PLACES_MASK) + 1;
    Some((digits, places))
}

/// Returns the items of a container, or nothing for a scalar.
#[inline(always)]
pub fn body(value: &[u8]) -> &[u8] {
    if matches!(value[0], ARRAY | OBJECT) { &value[CONTAINER_HEAD_BYTES..] } else { &[] }
}

#[inline(always)]
fn signed(bytes: &[u8]) -> i64 {
    let (last, rest) = bytes.split_last().expect("a number has contents");
    rest.iter().rfold(i64::from(*last as i8), |number, byte| number << 8 | i64::from(*byte))
}

/// Appends a scalar or an empty container. Panics for a string above [`STRING_BYTES_MAX`].
#[inline]
pub fn push(out: &mut Vec<u8>, kind: Kind) {
    match kind {
        Kind::Null => out.push(NULL),
        Kind::Boolean(is_true) => out.push(if is_true { TRUE } else { FALSE }),
        Kind::Number(Number::Integer(number @ 0..SMALL_END)) => out.push(SMALL + number as u8),
        Kind::Number(Number::Integer(number)) => push_signed(out, INTEGER, number),
        Kind::Number(Number::Unsigned(number)) => push_word(out, UNSIGNED, number),
        Kind::Number(Number::Float(number)) => push_float(out, number),
        Kind::String(text) => push_string(out, text, !text.iter().copied().any(needs_escape)),
        Kind::Array => out.extend_from_slice(&[ARRAY, 0, 0]),
        Kind::Object => out.extend_from_slice(&[OBJECT, 0, 0]),
    }
}

/// Whether JSON text must escape this byte in a string.
#[inline]
pub fn needs_escape(byte: u8) -> bool {
    byte < b' ' || byte == b'"' || byte == b'\\'
}

/// Appends a string of less than 4 GiB. If it `is_plain`, it must need no escapes.
#[inline]
pub fn push_string(out: &mut Vec<u8>, text: &[u8], is_plain: bool) {
    if is_plain && text.len() <= SHORT_STRING_MAX.into() {
        out.push(text.len() as u8);
    } else {
        out.push(if is_plain { PLAIN_STRING } else { STRING });
        let len = u32::try_from(text.len()).expect("callers limit the length");
        out.extend_from_slice(&len.to_le_bytes());
    }
    out.extend_from_slice(text);
}

fn push_word(out: &mut Vec<u8>, tag: u8, word: u64) {
    out.push(tag);
    out.extend_from_slice(&word.to_le_bytes());
}

/// Appends the fewest bytes that hold `number`, and adds their count, less one, to the tag.
#[inline]
fn push_signed(out: &mut Vec<u8>, tag: u8, number: i64) {
    let more_bytes = (64 - (number ^ number >> 63).leading_zeros()) as usize / 8;
    let end = out.len() + 2 + more_bytes;
    push_word(out, tag + more_bytes as u8, number as u64);
    out.truncate(end);
}

fn push_float(out: &mut Vec<u8>, number: f64) {
    if number.abs() >= DECIMAL_MAGNITUDE_MIN {
        for (places, power) in (0u8..).zip(POWERS_OF_TEN) {
            let digits = (number * power + 0.5f64.copysign(number)) as i32;
            // Division rounds as a parser does, so the digits are a spelling of this very float.
            if f64::from(digits) / power == number {
                let tag = DECIMAL + (places << DECIMAL_PLACES_SHIFT);
                return push_signed(out, tag, digits.into());
            }
        }
    }
    push_word(out, FLOAT, number.to_bits());
}
