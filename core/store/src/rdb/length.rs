//! RDB's length encoding: a big-endian number of 6, 14, 32 or 64 bits. In place of a string's
//! length, it can instead select a special string encoding.
//!
//! | first byte | meaning |
//! | --- | --- |
//! | `00xxxxxx` | the length |
//! | `01xxxxxx` | its upper bits; one more byte follows |
//! | `10000000` | four bytes follow |
//! | `10000001` | eight bytes follow |
//! | `11xxxxxx` | a special encoding, not a length |

use super::input::{DecodeError, Input};

/// The maximum size of a length in RDB encoding, in bytes.
pub const BYTES_MAX: usize = 9;

/// The two top bits of an RDB length field that mark an integer or compressed string instead of a
/// length.
pub const SPECIAL: u8 = 0b1100_0000;

/// The first bytes of 32-bit and 64-bit lengths.
const FOUR_BYTES_FOLLOW: u8 = 0x80;
const EIGHT_BYTES_FOLLOW: u8 = 0x81;

/// A decoded RDB length field: a length, or a marker for an integer or compressed string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    Plain(u64),
    /// An RDB length field that selects a special string encoding (integer or compressed), with the
    /// [`SPECIAL`] bits cleared.
    Special(u8),
}

/// Appends `length` in its shortest RDB encoding.
#[inline]
pub fn write(out: &mut Vec<u8>, length: u64) {
    if length < 1 << 6 {
        out.push(length as u8);
    } else if length < 1 << 14 {
        out.extend_from_slice(&(length as u16 | 1 << 14).to_be_bytes());
    } else if let Ok(length) = u32::try_from(length) {
        out.push(FOUR_BYTES_FOLLOW);
        out.extend_from_slice(&length.to_be_bytes());
    } else {
        out.push(EIGHT_BYTES_FOLLOW);
        out.extend_from_slice(&length.to_be_bytes());
    }
}

/// Reads an RDB length field, which may instead select a special string encoding (integer or
/// compressed).
#[inline]
pub fn parse(input: &mut Input) -> Result<Length, DecodeError> {
    let first = input.byte()?;
    let length = match first >> 6 {
        0 => u64::from(first),
        1 => u64::from(first & 0x3f) << 8 | u64::from(input.byte()?),
        3 => return Ok(Length::Special(first & !SPECIAL)),
        _ if first == FOUR_BYTES_FOLLOW => u64::from(u32::from_be_bytes(input.array()?)),
        _ if first == EIGHT_BYTES_FOLLOW => u64::from_be_bytes(input.array()?),
        _ => {
            let at = input.position() - 1;
            return Err(Input::malformed(at, "invalid length encoding"));
        }
    };
    Ok(Length::Plain(length))
}

/// Reads an RDB length. A marker for a special string encoding is an error.
#[inline]
pub fn parse_plain(input: &mut Input) -> Result<u64, DecodeError> {
    let at = input.position();
    match parse(input)? {
        Length::Plain(length) => Ok(length),
        Length::Special(_) => {
            Err(Input::malformed(at, "expected a length, found a special string encoding"))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(length: u64, bytes: &[u8]) {
        let mut out = Vec::new();
        write(&mut out, length);
        assert_eq!(out, bytes, "{length}");
        assert_eq!(parse_plain(&mut Input::new(bytes)), Ok(length));
        for end in 0..bytes.len() {
            let cut = parse(&mut Input::new(&bytes[..end]));
            assert!(
                matches!(cut, Err(DecodeError::CutShort { needs }) if needs > end && needs <= bytes.len())
            );
        }
    }

    #[test]
    fn lengths_take_the_shortest_form() {
        check(0, &[0]);
        check(63, &[63]);
        check(64, &[0x40, 64]);
        check(0x3fff, &[0x7f, 0xff]);
        check(0x4000, &[0x80, 0, 0, 0x40, 0]);
        check(0xffff_ffff, &[0x80, 0xff, 0xff, 0xff, 0xff]);
        check(1 << 32, &[0x81, 0, 0, 0, 1, 0, 0, 0, 0]);
        check(u64::MAX, &[0x81, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]);
    }

    #[test]
    fn special_encodings_are_not_lengths() {
        assert_eq!(parse(&mut Input::new(&[0xc3])), Ok(Length::Special(3)));
        assert!(matches!(
            parse_plain(&mut Input::new(&[0xc3])),
            Err(DecodeError::Malformed { at: 0, .. })
        ));
        assert!(matches!(
            parse(&mut Input::new(&[0x82, 0, 0])),
            Err(DecodeError::Malformed { at: 0, .. })
        ));
    }

    proptest! {
        #[test]
        fn lengths_round_trip(length: u64, shift in 0u32..64) {
            let mut out = Vec::new();
            write(&mut out, length >> shift);
            prop_assert!(out.len() <= BYTES_MAX);
            let mut input = Input::new(&out);
            prop_assert_eq!(parse_plain(&mut input), Ok(length >> shift));
            prop_assert_eq!(input.position(), out.len());
        }
    }
}
