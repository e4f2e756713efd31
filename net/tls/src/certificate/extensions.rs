//! The extensions that OpenSSL evaluates when it verifies a TLS peer.
//!
//! Source: RFC 5280 section 4.2, RFC 3779 sections 2.2.3 and 3.2.3, x509v3_config(5).

use bcder::Tag;

use super::{GeneralName, Name};
use crate::asn1::{self, Content, Reader, Result, malformed};

/// Bits of `keyUsage`.
pub(crate) mod key_usage {
    pub const DIGITAL_SIGNATURE: u16 = 0x8000;
    pub const KEY_ENCIPHERMENT: u16 = 0x2000;
    pub const KEY_AGREEMENT: u16 = 0x0800;
    pub const KEY_CERT_SIGN: u16 = 0x0400;
}

/// Bits of `nsCertType`.
pub(crate) mod netscape_type {
    pub const CLIENT: u16 = 0x8000;
    pub const SERVER: u16 = 0x4000;
    pub const SSL_CA: u16 = 0x0400;
    pub const ANY_CA: u16 = 0x0700;
}

/// A certificate's parsed extensions. A field is `None` or empty if its extension is absent.
#[derive(Debug, Default)]
pub(crate) struct Extensions {
    pub is_ca: Option<bool>,
    pub path_length_max: Option<usize>,
    pub key_usage: Option<u16>,
    /// The purposes that a certificate's extended key usage allows, as object identifiers. `None`
    /// if the extension is absent.
    pub extended_key_usage: Option<Vec<String>>,
    pub netscape_type: Option<u16>,
    pub key_id: Option<Vec<u8>>,
    pub authority_key: AuthorityKey,
    pub alternative_names: Vec<GeneralName>,
    pub name_constraints: Option<NameConstraints>,
    /// Whether the certificate lists IP address blocks or AS numbers (RFC 3779).
    pub has_resources: bool,
    /// The OID of a certificate extension that is malformed or repeated, if any. The other parsed
    /// extensions may then be incomplete.
    pub defect: Option<String>,
    /// The OID of an extension that a verifier must understand, but that is not supported.
    pub unsupported: Option<String>,
}

/// The X.509 authority key identifier extension, which identifies the issuer's certificate.
#[derive(Debug, Default)]
pub(crate) struct AuthorityKey {
    pub id: Option<Vec<u8>>,
    pub issuer: Option<Name>,
    pub serial: Option<Vec<u8>>,
}

#[derive(Debug)]
pub(crate) struct NameConstraints {
    pub permitted: Vec<Subtree>,
    pub excluded: Vec<Subtree>,
}

#[derive(Debug)]
pub(crate) struct Subtree {
    pub base: GeneralName,
    /// Whether this subtree of an X.509 name constraint has a minimum or a maximum, which RFC 5280
    /// forbids.
    pub has_bounds: bool,
}

const BASIC_CONSTRAINTS: &str = "2.5.29.19";
const KEY_USAGE: &str = "2.5.29.15";
const EXTENDED_KEY_USAGE: &str = "2.5.29.37";
const NETSCAPE_TYPE: &str = "2.16.840.1.113730.1.1";
const SUBJECT_KEY_ID: &str = "2.5.29.14";
const AUTHORITY_KEY_ID: &str = "2.5.29.35";
const ALTERNATIVE_NAMES: &str = "2.5.29.17";
const NAME_CONSTRAINTS: &str = "2.5.29.30";
const CRL_DISTRIBUTION_POINTS: &str = "2.5.29.31";
const IP_ADDRESS_BLOCKS: &str = "1.3.6.1.5.5.7.1.7";
const AS_NUMBERS: &str = "1.3.6.1.5.5.7.1.8";
const PROXY_CERTIFICATE: &str = "1.3.6.1.5.5.7.1.14";

/// The OIDs of X.509 extensions that are ignored even if critical, because Redis checks neither
/// certificate policies nor OCSP.
const IGNORED: [&str; 5] = [
    "2.5.29.32",            // certificatePolicies
    "2.5.29.33",            // policyMappings
    "2.5.29.36",            // policyConstraints
    "2.5.29.54",            // inhibitAnyPolicy
    "1.3.6.1.5.5.7.48.1.5", // noCheck
];

impl Extensions {
    pub fn read(input: &mut Reader) -> Result<Extensions> {
        let list = input.take_sequence(|list| {
            asn1::sequences(list, |fields| {
                let oid = asn1::oid(fields)?;
                let is_critical = fields.take_opt_bool()?.unwrap_or(false);
                Ok((oid, is_critical, asn1::required(fields, Tag::OCTET_STRING)?))
            })
        })?;
        let mut found = Extensions::default();
        let mut seen = Vec::new();
        for (oid, is_critical, value) in list {
            // OpenSSL also ignores bytes after the value.
            let is_understood = match asn1::parse(&value, |value| found.read_value(&oid, value)) {
                Some(false) => IGNORED.contains(&&*oid),
                Some(true) if !seen.contains(&oid) => {
                    seen.push(oid.clone());
                    // OpenSSL reads the key identifiers, but rejects critical ones.
                    ![SUBJECT_KEY_ID, AUTHORITY_KEY_ID].contains(&&*oid)
                }
                _ => {
                    found.defect = Some(oid.clone());
                    true
                }
            };
            if (is_critical && !is_understood) || oid == PROXY_CERTIFICATE {
                found.unsupported = Some(oid);
            }
        }
        Ok(found)
    }

    /// Whether `keyUsage` is absent or has any of these bits.
    pub fn allows_key_usage(&self, any_of: u16) -> bool {
        self.key_usage.is_none_or(|bits| bits & any_of != 0)
    }

    /// Parses the value of the X.509 extension `oid` and stores it in `self`. Returns whether the
    /// extension is known.
    fn read_value(&mut self, oid: &str, value: &mut Reader) -> Result<bool> {
        match oid {
            BASIC_CONSTRAINTS => value.take_sequence(|fields| {
                self.is_ca = Some(fields.take_opt_bool()?.unwrap_or(false));
                if let Some(length) = asn1::optional(fields, Tag::INTEGER, Tag::INTEGER)? {
                    self.path_length_max = Some(asn1::unsigned(&length).ok_or_else(malformed)?);
                }
                Ok(())
            })?,
            KEY_USAGE => {
                let bits = read_bits(value)?;
                asn1::require(bits != 0)?;
                self.key_usage = Some(bits);
            }
            EXTENDED_KEY_USAGE => self.extended_key_usage = Some(value.take_sequence(asn1::oids)?),
            NETSCAPE_TYPE => self.netscape_type = Some(read_bits(value)?),
            SUBJECT_KEY_ID => self.key_id = Some(asn1::required(value, Tag::OCTET_STRING)?),
            AUTHORITY_KEY_ID => self.authority_key = value.take_sequence(AuthorityKey::read)?,
            ALTERNATIVE_NAMES => {
                self.alternative_names = value.take_sequence(GeneralName::read_all)?;
            }
            NAME_CONSTRAINTS => {
                self.name_constraints = Some(value.take_sequence(NameConstraints::read)?);
            }
            // The content of these three is unused, but OpenSSL rejects it if it is malformed.
            CRL_DISTRIBUTION_POINTS => {
                value.take_sequence(|list| asn1::sequences(list, skip_distribution_point))?;
            }
            IP_ADDRESS_BLOCKS => {
                value.take_sequence(|list| asn1::sequences(list, skip_address_family))?;
                self.has_resources = true;
            }
            AS_NUMBERS => {
                value.take_sequence(skip_as_numbers)?;
                self.has_resources = true;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl AuthorityKey {
    fn read(fields: &mut Reader) -> Result<AuthorityKey> {
        let id = asn1::optional(fields, Tag::CTX_0, Tag::OCTET_STRING)?;
        let names = fields.take_opt_constructed_if(Tag::CTX_1, GeneralName::read_all)?;
        let issuer = names.into_iter().flatten().find_map(|name| match name {
            GeneralName::Directory(name) => Some(name),
            _ => None,
        });
        let serial = asn1::optional(fields, Tag::CTX_2, Tag::INTEGER)?;
        Ok(AuthorityKey { id, issuer, serial })
    }
}

impl NameConstraints {
    fn read(fields: &mut Reader) -> Result<NameConstraints> {
        let mut subtrees =
            |tag| fields.take_opt_constructed_if(tag, |list| asn1::sequences(list, Subtree::read));
        let permitted = subtrees(Tag::CTX_0)?.unwrap_or_default();
        let excluded = subtrees(Tag::CTX_1)?.unwrap_or_default();
        Ok(NameConstraints { permitted, excluded })
    }
}

impl Subtree {
    fn read(fields: &mut Reader) -> Result<Subtree> {
        let base = fields.take_value(GeneralName::read)?;
        let minimum = asn1::optional(fields, Tag::CTX_0, Tag::INTEGER)?;
        let maximum = asn1::optional(fields, Tag::CTX_1, Tag::INTEGER)?;
        Ok(Subtree {
            base,
            has_bounds: minimum.is_some_and(|minimum| minimum != [0]) || maximum.is_some(),
        })
    }
}

/// Reads the first 16 bits of a BIT STRING, with the first bit as the most significant.
fn read_bits(input: &mut Reader) -> Result<u16> {
    let content = asn1::required(input, Tag::BIT_STRING)?;
    let byte = |at: usize| content.get(at).copied().unwrap_or(0);
    Ok(u16::from_be_bytes([byte(1), byte(2)]))
}

fn skip_distribution_point(fields: &mut Reader) -> Result<()> {
    let name = fields.take_opt_constructed_if(Tag::CTX_0, |name| {
        name.take_constructed(|tag, members| match tag {
            Tag::CTX_0 => GeneralName::read_all(members).map(drop),
            Tag::CTX_1 => Name::default().append_relative(members),
            _ => Err(malformed()),
        })
    })?;
    let _reasons = asn1::optional(fields, Tag::CTX_1, Tag::BIT_STRING)?;
    let issuers = fields.take_opt_constructed_if(Tag::CTX_2, GeneralName::read_all)?;
    asn1::require(name.is_some() || issuers.is_some_and(|issuers| !issuers.is_empty()))
}

fn skip_address_family(fields: &mut Reader) -> Result<()> {
    let _family = asn1::required(fields, Tag::OCTET_STRING)?;
    skip_resources(fields, Tag::BIT_STRING)
}

fn skip_as_numbers(fields: &mut Reader) -> Result<()> {
    for tag in [Tag::CTX_0, Tag::CTX_1] {
        fields.take_opt_constructed_if(tag, |content| skip_resources(content, Tag::INTEGER))?;
    }
    Ok(())
}

/// Validates and skips RFC 3779 resources of the type `element`: either NULL, which inherits the
/// issuer's, or a list of single values and ranges.
fn skip_resources(input: &mut Reader, element: Tag) -> Result<()> {
    if asn1::optional(input, Tag::NULL, Tag::NULL)?.is_some() {
        return Ok(());
    }
    input.take_sequence(|list| {
        while list.take_opt_value(|tag, content| skip_resource(tag, content, element))?.is_some() {}
        Ok(())
    })
}

fn skip_resource(tag: Tag, content: &mut Content, element: Tag) -> Result<()> {
    if tag == element {
        return asn1::skip_any(tag, content);
    }
    asn1::require(tag == Tag::SEQUENCE)?;
    let range = content.as_constructed()?;
    let _bounds = (asn1::required(range, element)?, asn1::required(range, element)?);
    Ok(())
}
