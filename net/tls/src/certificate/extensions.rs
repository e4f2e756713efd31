//! The extensions that OpenSSL evaluates when it verifies a TLS peer.
//!
//! Source: RFC 5280 section 4.2, x509v3_config(5).

use super::{GeneralName, Name};
use crate::asn1::{self, BIT_STRING, INTEGER, OCTET_STRING, Reader, SEQUENCE};
use crate::asn1::{constructed, primitive};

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
    pub fn read(input: &mut Reader) -> Option<Extensions> {
        let mut found = Extensions::default();
        let mut seen = Vec::new();
        input.enter(SEQUENCE)?.all(|input| {
            let mut fields = input.enter(SEQUENCE)?;
            let (oid, is_critical) = (fields.oid()?, fields.flag()?);
            let is_understood = match found.read_value(&oid, fields.enter(OCTET_STRING)?) {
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
            fields.end()
        })?;
        input.end().map(|()| found)
    }

    /// Whether `keyUsage` is absent or has any of these bits.
    pub fn allows_key_usage(&self, any_of: u16) -> bool {
        self.key_usage.is_none_or(|bits| bits & any_of != 0)
    }

    /// Parses the value of the X.509 extension `oid` and stores it in `self`. Returns whether the
    /// extension is known, or `None` if its value is malformed.
    fn read_value(&mut self, oid: &str, mut value: Reader) -> Option<bool> {
        match oid {
            BASIC_CONSTRAINTS => {
                let mut fields = value.enter(SEQUENCE)?;
                self.is_ca = Some(fields.flag()?);
                if let Some(length) = fields.take(INTEGER) {
                    self.path_length_max = Some(asn1::unsigned(length)?);
                }
                fields.end()?;
            }
            KEY_USAGE => self.key_usage = Some(read_bits(&mut value).filter(|bits| *bits != 0)?),
            EXTENDED_KEY_USAGE => {
                self.extended_key_usage = Some(value.enter(SEQUENCE)?.all(Reader::oid)?);
            }
            NETSCAPE_TYPE => self.netscape_type = Some(read_bits(&mut value)?),
            SUBJECT_KEY_ID => self.key_id = Some(value.take(OCTET_STRING)?.to_vec()),
            AUTHORITY_KEY_ID => self.authority_key = AuthorityKey::read(&mut value)?,
            ALTERNATIVE_NAMES => {
                self.alternative_names = value.enter(SEQUENCE)?.all(GeneralName::read)?;
            }
            NAME_CONSTRAINTS => {
                let mut fields = value.enter(SEQUENCE)?;
                let permitted = optional_list(&mut fields, 0, Subtree::read)?;
                let excluded = optional_list(&mut fields, 1, Subtree::read)?;
                fields.end()?;
                self.name_constraints = Some(NameConstraints { permitted, excluded });
            }
            CRL_DISTRIBUTION_POINTS => {
                value.enter(SEQUENCE)?.all(skip_distribution_point)?;
            }
            IP_ADDRESS_BLOCKS | AS_NUMBERS => {
                value.enter(SEQUENCE)?.all(Reader::any)?;
                self.has_resources = true;
            }
            _ => return Some(false),
        }
        Some(true)
    }
}

impl AuthorityKey {
    fn read(input: &mut Reader) -> Option<AuthorityKey> {
        let mut fields = input.enter(SEQUENCE)?;
        let id = fields.take(primitive(0)).map(<[u8]>::to_vec);
        let names = optional_list(&mut fields, 1, GeneralName::read)?;
        let issuer = names.into_iter().find_map(|name| match name {
            GeneralName::Directory(name) => Some(name),
            _ => None,
        });
        let serial = fields.take(primitive(2)).map(<[u8]>::to_vec);
        fields.end().map(|()| AuthorityKey { id, issuer, serial })
    }
}

impl Subtree {
    fn read(input: &mut Reader) -> Option<Subtree> {
        let mut fields = input.enter(SEQUENCE)?;
        let base = GeneralName::read(&mut fields)?;
        let (minimum, maximum) = (fields.take(primitive(0)), fields.take(primitive(1)));
        let has_bounds = minimum.is_some_and(|it| it != [0]) || maximum.is_some();
        fields.end().map(|()| Subtree { base, has_bounds })
    }
}

/// Reads each member of the optional ASN.1 field `[number]` with `read`. Returns an empty list if
/// the field is absent.
fn optional_list<T>(
    fields: &mut Reader,
    number: u8,
    read: fn(&mut Reader) -> Option<T>,
) -> Option<Vec<T>> {
    fields.enter(constructed(number)).map_or(Some(Vec::new()), |list| list.all(read))
}

/// Reads the first 16 bits of a BIT STRING, with the first bit as the most significant.
fn read_bits(input: &mut Reader) -> Option<u16> {
    match *input.take(BIT_STRING)? {
        [] | [8..=u8::MAX, ..] => None,
        [_] => Some(0),
        [unused, only] => Some(u16::from_be_bytes([only & 0xff << unused, 0])),
        [unused, first, last] => Some(u16::from_be_bytes([first, last & 0xff << unused])),
        [_, first, second, ..] => Some(u16::from_be_bytes([first, second])),
    }
}

/// Validates and skips a CRL distribution point. No CRL is read, but OpenSSL rejects a certificate
/// in which one is malformed.
fn skip_distribution_point(input: &mut Reader) -> Option<()> {
    let mut fields = input.enter(SEQUENCE)?;
    let name = fields.enter(constructed(0));
    if let Some(mut name) = name {
        if name.take(constructed(1)).is_none() {
            name.enter(constructed(0))?.all(GeneralName::read)?;
        }
        name.end()?;
    }
    let _reasons = fields.take(primitive(1));
    let issuers = optional_list(&mut fields, 2, GeneralName::read)?;
    fields.end().filter(|()| name.is_some() || !issuers.is_empty())
}
