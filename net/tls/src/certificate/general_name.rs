//! An alternative name, or the base of a name constraint. Source: RFC 5280 section 4.2.1.6.

use bcder::Tag;

use super::Name;
use crate::asn1::{self, Content, Reader, Result, malformed};

#[derive(Clone, Debug)]
pub(crate) enum GeneralName {
    Email(Vec<u8>),
    Dns(Vec<u8>),
    Directory(Name),
    Uri(Vec<u8>),
    /// An IP address in an X.509 GeneralName. In a name constraint, a mask follows the address.
    Ip(Vec<u8>),
    /// An X.509 `otherName`, with the object identifier of its type.
    Other(String),
    /// An X.400 address, an EDI party or a registered ID, with its tag.
    Opaque(Tag),
}

impl GeneralName {
    /// Reads all remaining members of `list`.
    pub fn read_all(list: &mut Reader) -> Result<Vec<GeneralName>> {
        std::iter::from_fn(|| list.take_opt_value(GeneralName::read).transpose()).collect()
    }

    pub fn read(tag: Tag, content: &mut Content) -> Result<GeneralName> {
        asn1::require(tag.is_context_specific() && tag.encoded_len() == 1)?;
        if content.is_primitive() {
            let bytes = content.as_primitive()?.take_all()?.to_vec();
            return match tag.number() {
                1 => Ok(GeneralName::Email(bytes)),
                2 => Ok(GeneralName::Dns(bytes)),
                6 => Ok(GeneralName::Uri(bytes)),
                7 => Ok(GeneralName::Ip(bytes)),
                8 if asn1::dotted(&bytes).is_some() => Ok(GeneralName::Opaque(tag)),
                _ => Err(malformed()),
            };
        }
        let fields = content.as_constructed()?;
        match tag.number() {
            0 => {
                let oid = asn1::oid(fields)?;
                fields.take_constructed_if(Tag::CTX_0, |content| {
                    content.take_value(asn1::skip_any)
                })?;
                Ok(GeneralName::Other(oid))
            }
            3 => fields.skip_all().map(|()| GeneralName::Opaque(tag)),
            4 => Name::read(fields).map(GeneralName::Directory),
            5 => {
                fields.take_opt_constructed_if(Tag::CTX_0, skip_directory_string)?;
                fields.take_constructed_if(Tag::CTX_1, skip_directory_string)?;
                Ok(GeneralName::Opaque(tag))
            }
            _ => Err(malformed()),
        }
    }
}

fn skip_directory_string(input: &mut Reader) -> Result<()> {
    input.take_value(|tag, content| match tag {
        Tag::UTF8_STRING
        | Tag::PRINTABLE_STRING
        | Tag::TELETEX_STRING
        | Tag::BMP_STRING
        | Tag::UNIVERSAL_STRING => asn1::skip_any(tag, content),
        _ => Err(malformed()),
    })
}
