//! RDB's string encodings: plain bytes, an integer of 1, 2 or 4 bytes, or LZF-compressed.

use std::borrow::Cow;

use ringfort_collections::listpack::Element;
use ringfort_resp::text::number::parse_integer;

use super::input::{DecodeError, Input};
use super::length::{self, Length, SPECIAL};
use super::lzf;
use super::value::StoredValue;

/// The maximum length of a string in an RDB, both before and after compression.
pub const BYTES_MAX: u64 = 512 << 20;

/// Three bytes of LZF expand to at most 264.
pub(super) const EXPANSION_MAX: usize = 88;

const INT8: u8 = 0;
const INT16: u8 = 1;
const INT32: u8 = 2;
const LZF: u8 = 3;

/// The length of the longest decimal text that an RDB stores in an integer encoding: `-2147483648`.
const DIGITS_MAX: usize = 11;

/// Appends `bytes` as an RDB string. It is encoded as an integer if it is a canonical `i32`,
/// otherwise LZF-compressed if `compress` is set and that saves space, otherwise plain.
#[inline]
pub fn write(out: &mut Vec<u8>, bytes: &[u8], compress: bool) {
    if bytes.len() <= DIGITS_MAX
        && let Some(number) = parse_integer(bytes)
        && let Ok(number) = i32::try_from(number)
    {
        return write_int32(out, number);
    }
    if compress && write_compressed(out, bytes) {
        return;
    }
    write_plain(out, bytes);
}

/// Appends a collection element as an RDB string, integer-encoded or compressed as in [`write()`].
pub fn write_element(out: &mut Vec<u8>, element: Element, compress: bool) {
    match element {
        Element::Bytes(bytes) => write(out, bytes, compress),
        Element::Integer(number) => write_integer(out, number),
    }
}

/// Appends an RDB string as its length and bytes, without integer encoding or compression.
#[inline]
pub fn write_plain(out: &mut Vec<u8>, bytes: &[u8]) {
    length::write(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends `number` as an RDB string: in an integer encoding if it fits 32 bits, otherwise as
/// decimal text.
#[inline]
pub fn write_integer(out: &mut Vec<u8>, number: i64) {
    match i32::try_from(number) {
        Ok(number) => write_int32(out, number),
        Err(_) => write_plain(out, itoa::Buffer::new().format(number).as_bytes()),
    }
}

#[inline]
fn write_int32(out: &mut Vec<u8>, number: i32) {
    if let Ok(number) = i8::try_from(number) {
        out.extend_from_slice(&[SPECIAL | INT8, number as u8]);
    } else if let Ok(number) = i16::try_from(number) {
        out.push(SPECIAL | INT16);
        out.extend_from_slice(&number.to_le_bytes());
    } else {
        out.push(SPECIAL | INT32);
        out.extend_from_slice(&number.to_le_bytes());
    }
}

/// Appends `bytes` as an LZF-compressed RDB string. Returns `false` and writes nothing if
/// compression would not save enough.
fn write_compressed(out: &mut Vec<u8>, bytes: &[u8]) -> bool {
    let Some(compressed) = lzf::compress(bytes) else { return false };
    out.push(SPECIAL | LZF);
    length::write(out, compressed.len() as u64);
    length::write(out, bytes.len() as u64);
    out.extend_from_slice(&compressed);
    true
}

/// The decoded header of an RDB string: the lengths of a plain or compressed one, or the value of
/// an integer-encoded one. No length exceeds [`BYTES_MAX`].
pub(super) enum Header {
    Plain { length: usize },
    Compressed { stored_bytes: usize, length: usize },
    Integer(i64),
}

#[inline]
pub(super) fn parse_header(input: &mut Input) -> Result<Header, DecodeError> {
    let at = input.position();
    let checked =
        |bytes: u64| if bytes > BYTES_MAX { Err(too_long(at)) } else { Ok(bytes as usize) };
    Ok(match length::parse(input)? {
        Length::Plain(length) => Header::Plain { length: checked(length)? },
        Length::Special(LZF) => {
            let stored_bytes = length::parse_plain(input)?;
            let length = length::parse_plain(input)?;
            Header::Compressed { stored_bytes: checked(stored_bytes)?, length: checked(length)? }
        }
        Length::Special(encoding) => Header::Integer(integer(input, at, encoding)?),
    })
}

/// Reads the next RDB string. A plain one is borrowed from the input, a compressed one is
/// decompressed, and an integer-encoded one is returned as an integer.
#[inline]
pub fn parse<'a>(input: &mut Input<'a>) -> Result<StoredValue<'a>, DecodeError> {
    let at = input.position();
    match parse_header(input)? {
        Header::Plain { length } => Ok(StoredValue::String(Cow::Borrowed(input.take(length)?))),
        Header::Compressed { stored_bytes, length } => {
            let compressed = input.take(stored_bytes)?;
            // A length that the compressed data cannot reach must be reported as corrupt, not as
            // too long. So it skips this check, and fails below.
            let growth = length.saturating_sub(stored_bytes);
            if growth <= stored_bytes * EXPANSION_MAX && !input.may_expand(growth) {
                return Err(too_long(at));
            }
            let string = lzf::decompress(compressed, length);
            Ok(StoredValue::String(Cow::Owned(string.map_err(|_| corrupt(at))?)))
        }
        Header::Integer(number) => Ok(StoredValue::Integer(number)),
    }
}

/// Reads the next RDB string as bytes. Unlike [`parse`], it formats an integer-encoded one as
/// decimal text.
#[inline]
pub fn parse_bytes<'a>(input: &mut Input<'a>) -> Result<Cow<'a, [u8]>, DecodeError> {
    Ok(match parse(input)? {
        StoredValue::String(bytes) => bytes,
        StoredValue::Integer(number) => Cow::Owned(itoa::Buffer::new().format(number).into()),
        StoredValue::Collection(_) => unreachable!("`parse` never returns a collection"),
    })
}

/// Skips the next RDB string without decompressing it.
pub fn skip(input: &mut Input) -> Result<(), DecodeError> {
    match parse_header(input)? {
        Header::Plain { length: stored_bytes } | Header::Compressed { stored_bytes, .. } => {
            input.take(stored_bytes).map(drop)
        }
        Header::Integer(_) => Ok(()),
    }
}

#[inline]
fn integer(input: &mut Input, at: usize, encoding: u8) -> Result<i64, DecodeError> {
    Ok(match encoding {
        INT8 => i64::from(input.byte()? as i8),
        INT16 => i64::from(i16::from_le_bytes(input.array()?)),
        INT32 => i64::from(i32::from_le_bytes(input.array()?)),
        _ => return Err(Input::malformed(at, "unknown string encoding")),
    })
}

#[cold]
pub(super) fn corrupt(at: usize) -> DecodeError {
    Input::malformed(at, "corrupt LZF-compressed string")
}

#[cold]
fn too_long(at: usize) -> DecodeError {
    Input::malformed(at, "string is longer than 512 MB")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(bytes: &[u8], compress: bool) -> Vec<u8> {
        let mut out = Vec::new();
        write(&mut out, bytes, compress);
        out
    }

    fn read(bytes: &[u8]) -> StoredValue<'_> {
        let mut input = Input::new(bytes);
        let value = parse(&mut input).expect("a string");
        assert_eq!(input.position(), bytes.len());
        value
    }

    #[test]
    fn canonical_32_bit_integers_use_integer_encodings() {
        for (text, bytes) in [
            ("0", &[0xc0, 0][..]),
            ("-128", &[0xc0, 0x80]),
            ("128", &[0xc1, 0x80, 0]),
            ("-32769", &[0xc2, 0xff, 0x7f, 0xff, 0xff]),
            ("2147483647", &[0xc2, 0xff, 0xff, 0xff, 0x7f]),
            ("-2147483648", &[0xc2, 0, 0, 0, 0x80]),
        ] {
            assert_eq!(written(text.as_bytes(), true), bytes, "{text}");
            let number = text.parse().unwrap();
            assert_eq!(read(bytes), StoredValue::Integer(number));
            let mut out = Vec::new();
            write_integer(&mut out, number);
            assert_eq!(out, bytes);
        }
        for text in ["2147483648", "-2147483649", "007", "+1", "", "1.0", "9223372036854775807"] {
            assert_eq!(written(text.as_bytes(), true)[0] as usize, text.len());
        }
        let mut out = Vec::new();
        write_integer(&mut out, i64::MIN);
        assert_eq!(out, b"\x14-9223372036854775808");
    }

    #[test]
    fn strings_are_compressed_only_on_request() {
        let text = [b'a'; 100];
        assert_eq!(written(&text, false).len(), 102);
        let compressed = written(&text, true);
        assert_eq!(compressed[..4], [0xc3, 5, 0x40, 100]);
        assert_eq!(read(&compressed).to_vec().unwrap(), text);
    }

    #[test]
    fn false_lengths_are_rejected_before_allocating() {
        for (bytes, error) in [
            (
                &[0x81, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff][..],
                "string is longer than 512 MB",
            ),
            (&[0x80, 0x20, 0, 0, 1], "string is longer than 512 MB"),
            (&[0xc3, 2, 0x80, 0x20, 0, 0, 1, 0, 0], "string is longer than 512 MB"),
            (&[0xc3, 2, 0x80, 0x20, 0, 0, 0, 0, 0], "corrupt LZF-compressed string"),
            (&[0xc4], "unknown string encoding"),
            (&[0xc3, 0xc0, 1], "expected a length, found a special string encoding"),
        ] {
            assert_eq!(parse(&mut Input::new(bytes)).unwrap_err().to_string(), error);
        }
        let long = [0x80, 0x20, 0, 0, 0];
        let needs = 5 + (512 << 20);
        assert_eq!(parse(&mut Input::new(&long)), Err(DecodeError::CutShort { needs }));
    }

    proptest! {
        #[test]
        fn strings_round_trip(
            bytes in prop_oneof![
                prop::collection::vec(any::<u8>(), 0..100),
                prop::collection::vec(0u8..3, 0..20_000),
                any::<i64>().prop_map(|number| number.to_string().into_bytes()),
                any::<i32>().prop_map(|number| number.to_string().into_bytes()),
            ],
            compress: bool,
        ) {
            let out = written(&bytes, compress);
            prop_assert_eq!(read(&out).to_vec().unwrap(), &bytes[..]);
            prop_assert_eq!(&*parse_bytes(&mut Input::new(&out)).unwrap(), &bytes[..]);
            let mut input = Input::new(&out);
            skip(&mut input).unwrap();
            prop_assert_eq!(input.position(), out.len());
            for end in 0..out.len().min(50) {
                let cut = parse(&mut Input::new(&out[..end]));
                let is_cut = matches!(cut, Err(DecodeError::CutShort { needs }) if needs > end);
                prop_assert!(is_cut, "{:?}", cut);
            }
        }

        #[test]
        fn decoding_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let _ = parse(&mut Input::new(&bytes));
            let _ = skip(&mut Input::new(&bytes));
        }
    }
}
