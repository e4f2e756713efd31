//! A distinguished name. Names compare as in OpenSSL: the string type, ASCII case and repeated or
//! surrounding white space do not matter. Source: RFC 5280 sections 4.1.2.4 and 7.1.

use std::fmt;

use bcder::Tag;
use ringfort_sort::ColdSort;
use sha1::{Digest, Sha1};

use crate::asn1::{self, Reader, Result, malformed};

const COMMON_NAME: &str = "2.5.4.3";
const EMAIL_ADDRESS: &str = "1.2.840.113549.1.9.1";

#[derive(Clone, Debug, Default)]
pub(crate) struct Name {
    attributes: Vec<Attribute>,
    /// The components of an X.509 distinguished name in DER, one after the other, with every string
    /// normalized.
    canonical: Vec<u8>,
}

#[derive(Clone, Debug)]
struct Attribute {
    oid: String,
    tag: Tag,
    /// The value of an X.509 name attribute, or `None` if it is not text.
    text: Option<String>,
}

impl Name {
    pub fn read(input: &mut Reader) -> Result<Name> {
        input.take_sequence(|list| {
            let mut name = Name::default();
            while list.take_opt_set(|members| name.append_relative(members))?.is_some() {}
            Ok(name)
        })
    }

    /// Reads the members of one relative distinguished name (RDN), and appends it to this name.
    pub fn append_relative(&mut self, members: &mut Reader) -> Result<()> {
        let members = asn1::sequences(members, Attribute::read)?;
        // OpenSSL ignores an empty RDN. Keeping it would let a name escape an excluded subtree.
        if !members.is_empty() {
            let (members, mut encoded): (Vec<_>, Vec<_>) = members.into_iter().unzip();
            self.attributes.extend(members);
            encoded.cold_sort();
            self.canonical.extend(asn1::encode(Tag::SET, &encoded.concat()));
        }
        Ok(())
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
        self.attributes
            .iter()
            .filter(|attribute| attribute.oid == COMMON_NAME)
            .map(|attribute| attribute.text.as_deref())
    }

    /// Iterates over the email address attributes of an X.509 distinguished name. Yields `None` for
    /// a value that is not an IA5String.
    pub fn email_addresses(&self) -> impl Iterator<Item = Option<&str>> {
        let addresses = self.attributes.iter().filter(|attribute| attribute.oid == EMAIL_ADDRESS);
        addresses.map(|attribute| {
            if attribute.tag == Tag::IA5_STRING { attribute.text.as_deref() } else { None }
        })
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
            None => {
                Vec::from_iter(self.attributes.iter().flat_map(|attribute| attribute.text.clone()))
                    .join("/")
            }
        };
        write!(out, "{:?}", text.chars().take(64).collect::<String>())
    }
}

impl Attribute {
    /// Reads one attribute of an X.509 distinguished name, and returns it with its canonical
    /// encoding.
    fn read(fields: &mut Reader) -> Result<(Attribute, Vec<u8>)> {
        let oid = asn1::required(fields, Tag::OID)?;
        let (tag, content) = fields.take_value(|tag, content| match tag {
            Tag::SEQUENCE => Ok((tag, content.as_constructed()?.capture_all()?.to_vec())),
            _ => Ok((tag, asn1::checked(tag, content.as_primitive()?)?)),
        })?;
        let text = match tag {
            Tag::BIT_STRING | Tag::SEQUENCE => None,
            _ => Some(decode(tag, &content).ok_or_else(malformed)?),
        };
        let value = match &text {
            Some(text) if tag != Tag::NUMERIC_STRING => {
                asn1::encode(Tag::UTF8_STRING, normalize(text).as_bytes())
            }
            _ => asn1::encode(tag, &content),
        };
        let canonical =
            asn1::encode(Tag::SEQUENCE, &[asn1::encode(Tag::OID, &oid), value].concat());
        let oid = asn1::dotted(&oid).ok_or_else(malformed)?;
        Ok((Attribute { oid, tag, text }, canonical))
    }
}

fn decode(tag: Tag, content: &[u8]) -> Option<String> {
    let width = match tag {
        Tag::UTF8_STRING => return String::from_utf8(content.to_vec()).ok(),
        Tag::NUMERIC_STRING | Tag::PRINTABLE_STRING | Tag::TELETEX_STRING | Tag::IA5_STRING => 1,
        Tag::BMP_STRING => 2,
        Tag::UNIVERSAL_STRING => 4,
        _ => return None,
    };
    let characters = content.chunks(width).map(|bytes| {
        let code = bytes.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte));
        if bytes.len() == width { char::from_u32(code) } else { None }
    });
    characters.collect()
}

fn normalize(text: &str) -> String {
    let words = text.split([' ', '\t', '\n', '\x0b', '\x0c', '\r']).filter(|word| !word.is_empty());
    Vec::from_iter(words).join(" ").to_ascii_lowercase()
}
