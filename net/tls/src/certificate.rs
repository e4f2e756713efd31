//! Parses the fields of an X.509 certificate that this crate uses. Source: RFC 5280 section 4.

mod extensions;
mod general_name;
mod key;
mod name;

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm};

pub(crate) use self::extensions::{Extensions, NameConstraints, key_usage, netscape_type};
pub(crate) use self::general_name::GeneralName;
pub(crate) use self::key::{KeyType, PublicKey};
pub(crate) use self::name::Name;
use crate::asn1::{self, BIT_STRING, INTEGER, OCTET_STRING, Reader, SEQUENCE, UTF8_STRING};
use crate::asn1::{constructed, primitive};

pub(crate) type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

#[derive(Debug)]
pub struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) is_version_1: bool,
    serial: Vec<u8>,
    issuer: Name,
    pub(crate) subject: Name,
    /// The start of the certificate's validity period. This and `not_after_s` are in seconds since
    /// the Unix epoch.
    pub(crate) not_before_s: u64,
    pub(crate) not_after_s: u64,
    pub(crate) key: PublicKey,
    pub(crate) extensions: Box<Extensions>,
    pub(crate) trust_settings: TrustSettings,
    /// The content of the signature's AlgorithmIdentifier.
    signature_algorithm: Vec<u8>,
}

/// The purposes, as object identifiers, for which a certificate is explicitly trusted or rejected.
/// `openssl x509 -addtrust` and `-addreject` store them after the certificate. They come only from
/// local files, never from a peer.
#[derive(Debug, Default)]
pub(crate) struct TrustSettings {
    /// The purposes, as object identifiers, for which a certificate is explicitly trusted. If
    /// present, all other purposes are rejected.
    pub trusted: Option<Vec<String>>,
    pub rejected: Vec<String>,
}

/// A certificate's expiry time and serial number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// When the certificate expires, in seconds since the Unix epoch.
    pub at_s: u64,
    /// The serial number in hexadecimal, as `openssl x509 -serial` prints it.
    pub serial: String,
}

impl Certificate {
    /// Parses a DER certificate. A malformed extension is not an error here (see
    /// [`Extensions::defect`]), so that one such certificate does not make a whole CA file
    /// unusable.
    pub(crate) fn parse(der: CertificateDer) -> Option<Certificate> {
        let [signed, ..] = signed_parts(&der)?;
        let mut fields = Reader(signed).enter(SEQUENCE)?;
        let version = match fields.enter(constructed(0)) {
            Some(mut version) => asn1::unsigned(version.take(INTEGER)?)?,
            None => 0,
        };
        let serial = fields.take(INTEGER).filter(|it| asn1::is_minimal_integer(it))?.to_vec();
        let signature_algorithm = fields.take(SEQUENCE)?;
        let issuer = Name::read(&mut fields)?;
        let mut validity = fields.enter(SEQUENCE)?;
        let (not_before_s, not_after_s) = (validity.time_s()?, validity.time_s()?);
        validity.end()?;
        let subject = Name::read(&mut fields)?;
        let key = PublicKey::read(&mut fields)?;
        let _unique_ids = (fields.take(primitive(1)), fields.take(primitive(2)));
        let extensions = match fields.enter(constructed(3)) {
            Some(mut list) => Extensions::read(&mut list)?,
            None => Extensions::default(),
        };
        fields.end()?;
        Some(Certificate {
            is_version_1: version == 0,
            serial,
            issuer,
            subject,
            not_before_s,
            not_after_s,
            key,
            extensions: Box::new(extensions),
            trust_settings: TrustSettings::default(),
            signature_algorithm: signature_algorithm.to_vec(),
            der: der.into_owned(),
        })
    }

    /// Parses the DER content of a `TRUSTED CERTIFICATE` PEM section: a certificate, optionally
    /// followed by the purposes for which OpenSSL should trust or reject it. Returns `None` if it
    /// is malformed.
    pub(crate) fn parse_with_trust_settings(bytes: &[u8]) -> Option<Certificate> {
        let mut input = Reader(bytes);
        let mut certificate = Certificate::parse(input.take_encoded(SEQUENCE)?.into())?;
        if let Some(mut fields) = input.enter(SEQUENCE) {
            let settings = &mut certificate.trust_settings;
            if let Some(purposes) = fields.enter(SEQUENCE) {
                settings.trusted = Some(purposes.all(Reader::oid)?);
            }
            if let Some(purposes) = fields.enter(constructed(0)) {
                settings.rejected = purposes.all(Reader::oid)?;
            }
            let _alias_key_id_other =
                [UTF8_STRING, OCTET_STRING, constructed(1)].map(|tag| fields.take(tag));
            fields.end()?;
        }
        input.end().map(|()| certificate)
    }

    /// Returns the subject's first common name.
    pub fn common_name(&self) -> Option<String> {
        self.subject.common_names().next()?.map(str::to_owned)
    }

    /// Returns the URIs among the subject's alternative names.
    pub fn uris(&self) -> Vec<String> {
        let uris = self.extensions.alternative_names.iter().filter_map(|name| match name {
            GeneralName::Uri(uri) if uri.is_ascii() => String::from_utf8(uri.clone()).ok(),
            _ => None,
        });
        uris.collect()
    }

    /// Whether an alternative name matches `host`, a DNS name or an IP address. A wildcard stands
    /// for the whole first label (RFC 9525 section 6.3).
    pub fn is_for_host(&self, host: &str) -> bool {
        let address = host.parse::<IpAddr>().ok();
        let parent = host.split_once('.').map(|(_, parent)| parent.as_bytes());
        self.extensions.alternative_names.iter().any(|name| match (name, address) {
            (GeneralName::Ip(ip), Some(IpAddr::V4(address))) => *ip == address.octets(),
            (GeneralName::Ip(ip), Some(IpAddr::V6(address))) => *ip == address.octets(),
            (GeneralName::Dns(name), None) => match name.strip_prefix(b"*.") {
                Some(domain) => parent.is_some_and(|parent| parent.eq_ignore_ascii_case(domain)),
                None => name.eq_ignore_ascii_case(host.as_bytes()),
            },
            _ => false,
        })
    }

    pub(crate) fn expiry(&self) -> Expiry {
        let number = match &self.serial[..] {
            // A leading zero byte only keeps the number positive.
            [0, rest @ ..] if !rest.is_empty() => rest,
            number => number,
        };
        let serial = number.iter().map(|byte| format!("{byte:02X}")).collect();
        Expiry { at_s: self.not_after_s, serial }
    }

    /// Whether the subject and the issuer have the same name, as in a root or after a key rollover.
    pub(crate) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    /// Whether the certificate appears to be its own issuer by name, authority key identifier and
    /// key type. Like OpenSSL, this does not verify the signature.
    pub(crate) fn is_self_signed(&self) -> bool {
        self.names_as_issuer(self)
    }

    /// Whether `issuer` could have issued this certificate, judging by name, authority key
    /// identifier and key type. Does not verify the signature.
    pub(crate) fn names_as_issuer(&self, issuer: &Certificate) -> bool {
        fn agree<T: PartialEq>(one: Option<&T>, other: Option<&T>) -> bool {
            one.zip(other).is_none_or(|(one, other)| one == other)
        }
        let wanted = &self.extensions.authority_key;
        self.issuer == issuer.subject
            && agree(wanted.id.as_ref(), issuer.extensions.key_id.as_ref())
            && agree(wanted.serial.as_ref(), Some(&issuer.serial))
            && agree(wanted.issuer.as_ref(), Some(&issuer.issuer))
            && KeyType::of_algorithm(&self.signature_algorithm) == issuer.key.key_type()
    }

    pub(crate) fn has_supported_signature(&self, algorithms: Algorithms) -> bool {
        algorithms.iter().any(|it| *it.signature_alg_id() == *self.signature_algorithm)
    }

    pub(crate) fn is_signed_by(&self, issuer: &Certificate, algorithms: Algorithms) -> bool {
        // The first byte of a BIT STRING counts its unused bits.
        let Some([signed, algorithm, [0, signature @ ..]]) = signed_parts(&self.der) else {
            return false;
        };
        let mut named = algorithms.iter().filter(|it| *it.signature_alg_id() == *algorithm);
        *algorithm == *self.signature_algorithm
            && named.any(|algorithm| issuer.key.has_signed(signed, signature, *algorithm))
    }
}

/// Splits a DER certificate into the signed bytes, the signature algorithm and the signature.
fn signed_parts(der: &[u8]) -> Option<[&[u8]; 3]> {
    let mut input = Reader(der);
    let mut fields = input.enter(SEQUENCE)?;
    let parts = [fields.take_encoded(SEQUENCE)?, fields.take(SEQUENCE)?, fields.take(BIT_STRING)?];
    fields.end().and(input.end()).map(|()| parts)
}
