//! An alternative name, or the base of a name constraint. Source: RFC 5280 section 4.2.1.6.

use super::Name;
use crate::asn1::{self, Reader, constructed};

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
    Opaque(u8),
}

impl GeneralName {
    pub fn read(input: &mut Reader) -> Option<GeneralName> {
        let (tag, content) = input.any()?;
        let mut fields = Reader(content);
        let name = match tag {
            0xa0 => {
                let oid = fields.oid()?;
                fields.enter(constructed(0))?.any()?;
                GeneralName::Other(oid)
            }
            0xa4 => GeneralName::Directory(Name::read(&mut fields)?),
            0x81 => return Some(GeneralName::Email(content.to_vec())),
            0x82 => return Some(GeneralName::Dns(content.to_vec())),
            0x86 => return Some(GeneralName::Uri(content.to_vec())),
            0x87 => return Some(GeneralName::Ip(content.to_vec())),
            0xa3 => return Some(GeneralName::Opaque(tag)),
            0xa5 => {
                let _assigner = fields.take(constructed(0));
                fields.take(constructed(1)).map(|_party| GeneralName::Opaque(tag))?
            }
            0x88 => return asn1::dotted(content).map(|_| GeneralName::Opaque(tag)),
            _ => return None,
        };
        fields.end().map(|()| name)
    }
}
