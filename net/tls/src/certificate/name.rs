//! A distinguished name. Names compare as in OpenSSL: the string type, ASCII case and repeated or
//! surrounding white space do not matter. Source: RFC 5280 sections 4.1.2.4 and 7.1.

use std::fmt;

use ringfort_sort::ColdSort;
use sha1::{Digest, Sha1};

use crate::asn1::{self, BIT_STRING, IA5_STRING, OID, Reader, SEQUENCE, SET, UTF8_STRING};

const NUMERIC_STRING: u8 = 0x12;
const PRINTABLE_STRING: u8 = 0x13;
const TELETEX_STRING: u8 = 0x14;
const UNIVERSAL_STRING: u8 = 0x1c;
const BMP_STRING: u8 = 0x1e;

const COMMON_NAME: &str = "2.5.4.3";
const EMAIL_ADDRESS: &str = "1.2.840.113549.1.9.1";

#[derive(Clone, Debug)]
pub(crate) struct Name {
    attributes: Vec<Attribute>,
    /// The components of an X.509 distinguished name in DER, one after the other, with every string
    /// normalized.
    canonical: Vec<u8>,
}

#[derive(Clone, Debug)]
struct Attribute {
    oid: String,
    tag: u8,
    /// The value of an X.509 name attribute, or `None` if it is not text.
    text: Option<String>,
}

impl Name {
    pub fn read(input: &mut Reader) -> Option<Name> {
        let mut attributes = Vec::new();
        let relative_names = input.enter(SEQUENCE)?.all(|input| {
            let members = input.enter(SET)?.all(Attribute::read)?;
            let (members, mut encoded): (Vec<_>, Vec<_>) = members.into_iter().unzip();
            attributes.extend(members);
            encoded.cold_sort();
            Some(asn1::encode(SET, &encoded.concat()))
        })?;
        Some(Name { attributes, canonical: relative_names.concat() })
    }

    pub fn is_empty(&self) -> bool {
        self.attributes.is_empty()
    }

    pub fn starts_with(&self, base: &Name) -> bool {
        self.canonical.starts_with(&base.canonical)
    }

    /// Iterates over the common name (CN) attributes of an X.509 distinguished name. Yields `None`
    /// for a value that is not text.
    pub fn common_names(&self) -> impl Iterator<Item = Option<&str>> {
        self.attributes.iter().filter(|it| it.oid == COMMON_NAME).map(|it| it.text.as_deref())
    }

    /// Iterates over the email address attributes of an X.509 distinguished name. Yields `None` for
    /// a value that is not an IA5String.
    pub fn email_addresses(&self) -> impl Iterator<Item = Option<&str>> {
        let addresses = self.attributes.iter().filter(|it| it.oid == EMAIL_ADDRESS);
        addresses.map(|it| it.text.as_deref().filter(|_| it.tag == IA5_STRING))
    }

    /// Returns the name's hash as `openssl x509 -hash` prints it.
    pub fn file_hash(&self) -> String {
        Sha1::digest(&self.canonical)[..4].iter().rev().map(|byte| format!("{byte:02x}")).collect()
    }
}

impl PartialEq for Name {
    fn eq(&self, other: &Name) -> bool {
        self.canonical == other.canonical
    }
}

/// Formats an X.509 distinguished name for the log: its common name, or else all values. A peer
/// chooses the text, so it is escaped and truncated.
impl fmt::Display for Name {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let text = match self.common_names().flatten().next() {
            Some(name) => name.to_owned(),
            None => Vec::from_iter(self.attributes.iter().flat_map(|it| it.text.clone())).join("/"),
        };
        write!(out, "{:?}", text.chars().take(64).collect::<String>())
    }
}

impl Attribute {
    /// Reads one attribute of an X.509 distinguished name, and returns it with its canonical
    /// encoding.
    fn read(input: &mut Reader) -> Option<(Attribute, Vec<u8>)> {
        let mut fields = input.enter(SEQUENCE)?;
        let oid = fields.take_encoded(OID)?;
        let (tag, content) = fields.any()?;
        fields.end()?;
        let text = match tag {
            BIT_STRING | SEQUENCE => None,
            _ => Some(decode(tag, content)?),
        };
        let value = match text.as_ref().filter(|_| tag != NUMERIC_STRING) {
            Some(text) => asn1::encode(UTF8_STRING, normalize(text).as_bytes()),
            None => asn1::encode(tag, content),
        };
        let canonical = asn1::encode(SEQUENCE, &[oid, &value].concat());
        Some((Attribute { oid: Reader(oid).oid()?, tag, text }, canonical))
    }
}

fn decode(tag: u8, content: &[u8]) -> Option<String> {
    let width = match tag {
        UTF8_STRING => return String::from_utf8(content.to_vec()).ok(),
        NUMERIC_STRING | PRINTABLE_STRING | TELETEX_STRING | IA5_STRING => 1,
        BMP_STRING => 2,
        UNIVERSAL_STRING => 4,
        _ => return None,
    };
    let characters = content.chunks(width).map(|bytes| {
        let code = bytes.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte));
        char::from_u32(code).filter(|_| bytes.len() == width)
    });
    characters.collect()
}

fn normalize(text: &str) -> String {
    let words = text.split([' ', '\t', '\n', '\x0b', '\x0c', '\r']).filter(|it| !it.is_empty());
    Vec::from_iter(words).join(" ").to_ascii_lowercase()
}
