//! Parses the fields of an X.509 certificate that this crate uses. Source: RFC 5280 section 4.

mod algorithm;
mod extensions;
mod general_name;
mod key;
mod name;

use std::net::IpAddr;

use bcder::Tag;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm};

pub(crate) use self::extensions::{Extensions, NameConstraints, key_usage, netscape_type};
pub(crate) use self::general_name::GeneralName;
pub(crate) use self::key::{KeyType, PublicKey};
pub(crate) use self::name::Name;
use crate::asn1::{self, Reader, Result};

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
        let der = der.into_owned();
        asn1::parse(&signed, |input| input.take_sequence(|fields| Certificate::read(fields, der)))
    }

    /// Reads the fields of the signed part of `der`.
    fn read(fields: &mut Reader, der: CertificateDer<'static>) -> Result<Certificate> {
        let version = fields
            .take_opt_constructed_if(Tag::CTX_0, |content| asn1::required(content, Tag::INTEGER))?;
        let serial = asn1::required(fields, Tag::INTEGER)?;
        let signature_algorithm = algorithm::read(fields)?;
        let issuer = Name::read(fields)?;
        let (not_before_s, not_after_s) = fields
            .take_sequence(|validity| Ok((asn1::time_s(validity)?, asn1::time_s(validity)?)))?;
        let subject = Name::read(fields)?;
        let key = PublicKey::read(fields)?;
        for unique_id in [Tag::CTX_1, Tag::CTX_2] {
            asn1::optional(fields, unique_id, Tag::BIT_STRING)?;
        }
        let extensions = fields.take_opt_constructed_if(Tag::CTX_3, Extensions::read)?;
        Ok(Certificate {
            is_version_1: version.is_none_or(|version| version == [0]),
            serial,
            issuer,
            subject,
            not_before_s,
            not_after_s,
            key,
            extensions: Box::new(extensions.unwrap_or_default()),
            trust_settings: TrustSettings::default(),
            signature_algorithm,
            der,
        })
    }

    /// Parses the DER content of a `TRUSTED CERTIFICATE` PEM section: a certificate, optionally
    /// followed by the purposes for which OpenSSL should trust or reject it. Returns `None` if it
    /// is malformed.
    pub(crate) fn parse_with_trust_settings(bytes: &[u8]) -> Option<Certificate> {
        let (der, settings) = asn1::split_first(bytes)?;
        let mut certificate = Certificate::parse(der.into())?;
        if !settings.is_empty() {
            let parsed = asn1::parse(settings, |input| input.take_sequence(TrustSettings::read));
            certificate.trust_settings = parsed?;
            if !asn1::is_one_value(settings) {
                return None;
            }
        }
        Some(certificate)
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
        let wanted = algorithm::normalize(&self.signature_algorithm);
        algorithms.iter().any(|algorithm| *algorithm.signature_alg_id() == *wanted)
    }

    pub(crate) fn is_signed_by(&self, issuer: &Certificate, algorithms: Algorithms) -> bool {
        let Some([signed, algorithm, signature]) = signed_parts(&self.der) else { return false };
        // The first byte of a BIT STRING counts its unused bits.
        let [0, signature @ ..] = &signature[..] else { return false };
        let wanted = algorithm::normalize(&self.signature_algorithm);
        let mut named =
            algorithms.iter().filter(|algorithm| *algorithm.signature_alg_id() == *wanted);
        algorithm == self.signature_algorithm
            && named.any(|algorithm| issuer.key.has_signed(&signed, signature, *algorithm))
    }
}

impl TrustSettings {
    fn read(fields: &mut Reader) -> Result<TrustSettings> {
        let trusted = fields.take_opt_sequence(asn1::oids)?;
        let rejected = fields.take_opt_constructed_if(Tag::CTX_0, asn1::oids)?.unwrap_or_default();
        let _alias = asn1::optional(fields, Tag::UTF8_STRING, Tag::UTF8_STRING)?;
        let _key_id = asn1::optional(fields, Tag::OCTET_STRING, Tag::OCTET_STRING)?;
        fields.take_opt_constructed_if(Tag::CTX_1, |other| {
            asn1::sequences(other, algorithm::skip_fields)
        })?;
        Ok(TrustSettings { trusted, rejected })
    }
}

/// Splits a DER certificate into the signed bytes, the signature algorithm and the signature.
fn signed_parts(der: &[u8]) -> Option<[Vec<u8>; 3]> {
    asn1::parse(der, |input| {
        asn1::require(asn1::is_one_value(der))?;
        input.take_sequence(|fields| {
            let signed = fields.capture_one()?.to_vec();
            Ok([signed, algorithm::read(fields)?, asn1::required(fields, Tag::BIT_STRING)?])
        })
    })
}
