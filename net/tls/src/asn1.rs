//! Splits ASN.1 into tags and contents. Every function returns `None` for malformed input.
//!
//! The `der` and `x509-cert` crates reject certificates that OpenSSL accepts and CAs issue: object
//! identifiers made from a UUID, non-ASCII alternative names, path lengths above 255. This reader
//! interprets only the values that verification needs. Source: ITU-T X.690.

use pkcs8::der::DateTime;

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const UTF8_STRING: u8 = 0x0c;
pub(crate) const IA5_STRING: u8 = 0x16;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;

/// Returns the ASN.1 context-specific tag `[number]` for a primitive value.
pub(crate) const fn primitive(number: u8) -> u8 {
    0x80 | number
}

/// Returns the ASN.1 context-specific tag `[number]` for a value that contains other values.
pub(crate) const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

/// A parser for a series of DER values. Holds the unread bytes.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads the next DER value, and returns its tag and content. Consumes nothing if it fails.
    pub fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let [tag, first, rest @ ..] = self.0 else { return None };
        let (length, rest) = match first {
            // Certificates have no multi-byte tags.
            _ if tag & 0x1f == 0x1f => return None,
            0..=0x7f => (usize::from(*first), rest),
            0x81..=0x84 => {
                let (length, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                (length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((*tag, content))
    }

    /// Reads the next DER value and returns its content, if it has this tag. Consumes nothing
    /// otherwise, so it also reads optional fields.
    pub fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        (self.0.first() == Some(&tag)).then(|| self.any())?.map(|(_, content)| content)
    }

    /// Reads the next DER value if it has this tag, like [`Reader::take`], but returns it with its
    /// tag and length.
    pub fn take_encoded(&mut self, tag: u8) -> Option<&'a [u8]> {
        let before = self.0;
        self.take(tag)?;
        Some(&before[..before.len() - self.0.len()])
    }

    pub fn enter(&mut self, tag: u8) -> Option<Reader<'a>> {
        self.take(tag).map(Reader)
    }

    /// Reads all remaining DER values with `read`, which must consume input or fail.
    pub fn all<T>(mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut values = Vec::new();
        while !self.0.is_empty() {
            values.push(read(&mut self)?);
        }
        Some(values)
    }

    /// Returns `None` if any DER input is left unread.
    pub fn end(self) -> Option<()> {
        self.0.is_empty().then_some(())
    }

    /// Reads an optional DER BOOLEAN. Returns `false` if it is absent, and `None` if it is
    /// malformed.
    pub fn flag(&mut self) -> Option<bool> {
        match self.take(BOOLEAN) {
            None => Some(false),
            Some([value]) => Some(*value != 0),
            Some(_) => None,
        }
    }

    /// Reads an object identifier, and returns it in dotted form.
    pub fn oid(&mut self) -> Option<String> {
        dotted(self.take(OID)?)
    }

    /// Reads an ASN.1 UTCTime or GeneralizedTime as seconds since the Unix epoch; earlier times
    /// give 0. Source: RFC 5280 section 4.1.2.5.
    pub fn time_s(&mut self) -> Option<u64> {
        let (tag, [digits @ .., b'Z']) = self.any()? else { return None };
        let pairs = digits.chunks(2).map(|pair| match pair {
            [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => Some((tens - b'0') * 10 + (ones - b'0')),
            _ => None,
        });
        let pairs: Vec<u8> = pairs.collect::<Option<_>>()?;
        let (century, rest) = match (tag, &pairs[..]) {
            (UTC_TIME, all @ [year, ..]) => (if *year < 50 { 20 } else { 19 }, all),
            (GENERALIZED_TIME, [century, rest @ ..]) => (*century, rest),
            _ => return None,
        };
        let [year, month, day, hour, minute, second] = rest.try_into().ok()?;
        match u16::from(century) * 100 + u16::from(year) {
            ..1970 => Some(0),
            year => {
                let time = DateTime::new(year, month, day, hour, minute, second).ok()?;
                Some(time.unix_duration().as_secs())
            }
        }
    }
}

/// Converts the content bytes of an object identifier to dotted form.
pub(crate) fn dotted(content: &[u8]) -> Option<String> {
    content.last().filter(|last| **last < 0x80)?;
    let mut arcs = content.split_inclusive(|byte| *byte < 0x80).map(|digits| {
        let add = |sum: u128, digit: &u8| Some(sum.checked_mul(128)? | u128::from(digit & 127));
        digits.iter().try_fold(0, add).filter(|_| digits[0] != 0x80)
    });
    let first = arcs.next()??;
    let root = (first / 40).min(2);
    let start = format!("{root}.{}", first - root * 40);
    arcs.try_fold(start, |text, arc| Some(text + "." + &arc?.to_string()))
}

/// Decodes the content of a non-negative INTEGER, saturating at `usize::MAX`.
pub(crate) fn unsigned(content: &[u8]) -> Option<usize> {
    let add = |sum: usize, byte: &u8| sum.saturating_mul(256).saturating_add(usize::from(*byte));
    (is_minimal_integer(content) && content[0] < 0x80).then(|| content.iter().fold(0, add))
}

pub(crate) fn is_minimal_integer(content: &[u8]) -> bool {
    !matches!(content, [] | [0, 0..=0x7f, ..] | [0xff, 0x80..=0xff, ..])
}

/// Encodes one value in DER.
pub(crate) fn encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let length = &length[content.len().leading_zeros() as usize / 8..];
    match content.len() {
        short @ ..0x80 => [&[tag, short as u8], content].concat(),
        _ => [&[tag, 0x80 | length.len() as u8], length, content].concat(),
    }
}
