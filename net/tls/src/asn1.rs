//! Adapts the BER decoder `bcder` to OpenSSL's rules for ASN.1 values. `bcder` decodes tags and
//! lengths, and fails if any part of a constructed value is left unread. Source: ITU-T X.690.
//!
//! The `der` and `x509-cert` crates reject certificates that OpenSSL accepts: dates before 1970,
//! object identifiers made from a UUID, UniversalString, non-ASCII alternative names, path lengths
//! above 255, padded lengths. `x509-parser` leaves parts unchecked that OpenSSL checks.

use std::convert::Infallible;

use bcder::decode::{self, BytesSource, ContentError, DecodeError, Pos};
use bcder::{Integer, Mode, Tag};
use bytes::Bytes;
use pkcs8::der::DateTime;

/// The unread members of a constructed value.
pub(crate) type Reader<'a> = decode::Constructed<'a, BytesSource>;
pub(crate) type Content<'a> = decode::Content<'a, BytesSource>;
pub(crate) type Primitive<'a> = decode::Primitive<'a, BytesSource>;
pub(crate) type Result<T> = std::result::Result<T, DecodeError<Infallible>>;

/// How many levels of constructed segments OpenSSL allows inside a string.
const STRING_DEPTH_MAX: usize = 5;

/// Decodes the start of `bytes` with `read`, and ignores the rest.
pub(crate) fn parse<T>(bytes: &[u8], read: impl FnOnce(&mut Reader) -> Result<T>) -> Option<T> {
    Mode::Ber.decode(BytesSource::new(Bytes::copy_from_slice(bytes)), read).ok()
}

/// Splits `bytes` after the first value.
pub(crate) fn split_first(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    bytes.split_at_checked(parse(bytes, |input| input.capture_one())?.len())
}

/// Whether `bytes` is exactly one value.
pub(crate) fn is_one_value(bytes: &[u8]) -> bool {
    split_first(bytes).is_some_and(|(_, rest)| rest.is_empty())
}

pub(crate) fn malformed() -> DecodeError<Infallible> {
    DecodeError::content("malformed value", Pos::default())
}

pub(crate) fn require(is_valid: bool) -> Result<()> {
    if is_valid { Ok(()) } else { Err(malformed()) }
}

/// Reads consecutive SEQUENCE values, passing the fields of each to `read`.
pub(crate) fn sequences<T>(
    list: &mut Reader,
    read: fn(&mut Reader) -> Result<T>,
) -> Result<Vec<T>> {
    let mut values = Vec::new();
    while let Some(value) = list.take_opt_sequence(read)? {
        values.push(value);
    }
    Ok(values)
}

/// Reads the content of a primitive value, if the next value has this tag. `rules` is its universal
/// type, which differs from `tag` in a field with an implicit tag.
pub(crate) fn optional(fields: &mut Reader, tag: Tag, rules: Tag) -> Result<Option<Vec<u8>>> {
    fields.take_opt_primitive_if(tag, |value| checked(rules, value))
}

/// Reads the content of a primitive value of this universal type.
pub(crate) fn required(fields: &mut Reader, tag: Tag) -> Result<Vec<u8>> {
    optional(fields, tag, tag)?.ok_or_else(malformed)
}

/// Returns the content of `value` if it is valid for the type `tag`. Like OpenSSL, this checks no
/// character sets, and clears the unused bits of a BIT STRING, which its first byte counts.
pub(crate) fn checked(tag: Tag, value: &mut Primitive) -> Result<Vec<u8>> {
    if matches!(tag, Tag::INTEGER | Tag::ENUMERATED) {
        return Ok(Integer::from_primitive(value)?.as_slice().to_vec());
    }
    let mut content = value.take_all()?.to_vec();
    require(match tag {
        Tag::BOOLEAN => content.len() == 1,
        Tag::BIT_STRING => content.first().is_some_and(|unused| *unused < 8),
        Tag::NULL => content.is_empty(),
        Tag::OID => dotted(&content).is_some(),
        Tag::BMP_STRING => content.len().is_multiple_of(2),
        Tag::UNIVERSAL_STRING => content.len().is_multiple_of(4),
        Tag::SEQUENCE | Tag::SET => false,
        _ => true,
    })?;
    if let (Tag::BIT_STRING, [unused, .., last]) = (tag, &mut content[..]) {
        *last &= u8::MAX << *unused;
    }
    Ok(content)
}

/// Validates and skips a value of type ANY. Like OpenSSL, this does not check its members' types.
pub(crate) fn skip_any(tag: Tag, content: &mut Content) -> Result<()> {
    // OpenSSL would read a padded tag as the type with that number.
    require(tag.encoded_len() == 1)?;
    if content.is_primitive() {
        return checked(tag, content.as_primitive()?).map(drop);
    }
    let depth_max = match tag {
        Tag::BOOLEAN | Tag::INTEGER | Tag::ENUMERATED | Tag::NULL | Tag::OID => {
            return Err(malformed());
        }
        // These could be validated only after joining their segments.
        Tag::BIT_STRING | Tag::BMP_STRING | Tag::UNIVERSAL_STRING => return Err(malformed()),
        _ if matches!(tag, Tag::SEQUENCE | Tag::SET) || !tag.is_universal() => usize::MAX,
        _ => STRING_DEPTH_MAX,
    };
    let check_depth = |_: Tag, is_constructed: bool, depth: usize| {
        if is_constructed && depth >= depth_max {
            return Err(ContentError::from_static("nested too deeply"));
        }
        Ok(())
    };
    let members = content.as_constructed()?;
    while members.skip_opt(check_depth)?.is_some() {}
    Ok(())
}

/// Reads an object identifier, and returns it in dotted form.
pub(crate) fn oid(fields: &mut Reader) -> Result<String> {
    optional_oid(fields)?.ok_or_else(malformed)
}

/// Reads consecutive object identifiers.
pub(crate) fn oids(list: &mut Reader) -> Result<Vec<String>> {
    std::iter::from_fn(|| optional_oid(list).transpose()).collect()
}

fn optional_oid(fields: &mut Reader) -> Result<Option<String>> {
    fields.take_opt_primitive_if(Tag::OID, |value| dotted(&value.take_all()?).ok_or_else(malformed))
}

/// Reads a UTCTime or GeneralizedTime as seconds since the Unix epoch; earlier times give 0.
/// Source: RFC 5280 section 4.1.2.5.
pub(crate) fn time_s(fields: &mut Reader) -> Result<u64> {
    fields.take_primitive(|tag, value| parse_time_s(tag, &value.take_all()?).ok_or_else(malformed))
}

fn parse_time_s(tag: Tag, text: &[u8]) -> Option<u64> {
    let pairs = text.strip_suffix(b"Z")?.chunks(2).map(|pair| match pair {
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => Some((tens - b'0') * 10 + (ones - b'0')),
        _ => None,
    });
    let pairs: Vec<u8> = pairs.collect::<Option<_>>()?;
    let (century, rest) = match (tag, &pairs[..]) {
        (Tag::UTC_TIME, all @ [year, ..]) => (if *year < 50 { 20 } else { 19 }, all),
        (Tag::GENERALIZED_TIME, [century, rest @ ..]) => (*century, rest),
        _ => return None,
    };
    let [year, month, day, hour, minute, second]: [u8; 6] = rest.try_into().ok()?;
    let time_in = |year| DateTime::new(year, month, day, hour, minute, second).ok();
    match u16::from(century) * 100 + u16::from(year) {
        // `DateTime` starts in 1970, but the calendar repeats every 400 years.
        year @ ..1970 => time_in(year + 2000).map(|_| 0),
        year => Some(time_in(year)?.unix_duration().as_secs()),
    }
}

/// Converts the content bytes of an object identifier to dotted form. `bcder` accepts padded arcs
/// and prints only 32 bits of each, so an unknown identifier could pass for a known one.
pub(crate) fn dotted(content: &[u8]) -> Option<String> {
    content.last().filter(|last| **last < 0x80)?;
    let mut arcs = content.split_inclusive(|byte| *byte < 0x80).map(|digits| {
        if digits[0] == 0x80 {
            return None;
        }
        let add = |sum: u128, digit: &u8| Some(sum.checked_mul(128)? | u128::from(digit & 127));
        digits.iter().try_fold(0, add)
    });
    let first = arcs.next()??;
    let root = (first / 40).min(2);
    let start = format!("{root}.{}", first - root * 40);
    arcs.try_fold(start, |text, arc| Some(text + "." + &arc?.to_string()))
}

/// Decodes the content of a non-negative INTEGER, saturating at `usize::MAX`.
pub(crate) fn unsigned(content: &[u8]) -> Option<usize> {
    let add = |sum: usize, byte: &u8| sum.saturating_mul(256).saturating_add(usize::from(*byte));
    (*content.first()? < 0x80).then(|| content.iter().fold(0, add))
}

/// Encodes one value of a universal type in DER.
pub(crate) fn encode(tag: Tag, content: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    let is_constructed = matches!(tag, Tag::SEQUENCE | Tag::SET);
    bcder::encode::write_header(&mut encoded, tag, is_constructed, content.len())
        .expect("writing to a vector cannot fail");
    encoded.extend_from_slice(content);
    encoded
}
