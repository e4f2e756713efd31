//! The fields of an X.509 certificate that are looked at here. Source: RFC 5280 section 4.

use std::ops::RangeInclusive;

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use x509_cert::Version;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::der::{AnyRef, Decode, Encode, Reader, SliceReader};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, SubjectAltName};

#[derive(Debug)]
pub struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    parsed: CertificateInner<Raw>,
}

/// When a certificate ends, and which one it is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// Seconds since the Unix epoch.
    pub at_s: u64,
    /// In hexadecimal, as `openssl x509 -serial` shows it.
    pub serial: String,
}

impl Certificate {
    pub(crate) fn parse(der: CertificateDer) -> Option<Certificate> {
        let parsed = CertificateInner::from_der(&der).ok()?;
        Some(Certificate { der: der.into_owned(), parsed })
    }

    /// The first one of the subject.
    pub fn common_name(&self) -> Option<String> {
        Some(self.fields().subject().common_name().ok()??.value().into_owned())
    }

    /// Those among the subject's alternative names.
    pub fn uris(&self) -> Vec<String> {
        let names = self.fields().get_extension::<SubjectAltName>().ok().flatten();
        let uris = names.into_iter().flat_map(|(_, names)| names.0).filter_map(|name| match name {
            GeneralName::UniformResourceIdentifier(uri) => Some(uri.to_string()),
            _ => None,
        });
        uris.collect()
    }

    pub(crate) fn expiry(&self) -> Expiry {
        let number = match self.fields().serial_number().as_bytes() {
            // It only keeps the number positive.
            [0, rest @ ..] if !rest.is_empty() => rest,
            number => number,
        };
        let serial = number.iter().map(|byte| format!("{byte:02X}")).collect();
        Expiry { at_s: *self.validity_s().end(), serial }
    }

    /// In seconds since the Unix epoch.
    pub(crate) fn validity_s(&self) -> RangeInclusive<u64> {
        let validity = self.fields().validity();
        let [from, to] = [validity.not_before, validity.not_after].map(|it| it.to_unix_duration());
        from.as_secs()..=to.as_secs()
    }

    pub(crate) fn public_key(&self) -> SubjectPublicKeyInfoDer<'static> {
        self.fields().subject_public_key_info().to_der().unwrap_or_default().into()
    }

    /// Such a one has no extensions, so nothing limits its use.
    pub(crate) fn is_version_1(&self) -> bool {
        self.fields().version() == Version::V1 && self.fields().extensions().is_none()
    }

    pub(crate) fn names_as_issuer(&self, issuer: &Certificate) -> bool {
        self.fields().issuer() == issuer.fields().subject()
    }

    /// Whether it may issue others. Old roots say so by the usage of their key, or are of version 1 and cannot.
    pub(crate) fn is_authority(&self) -> bool {
        match self.fields().get_extension::<BasicConstraints>() {
            Ok(Some((_, constraints))) => constraints.ca,
            Ok(None) => {
                let usage = self.fields().get_extension::<KeyUsage>().ok().flatten();
                let signs = usage.is_some_and(|(_, usage)| usage.key_cert_sign());
                self.names_as_issuer(self) && (signs || self.is_version_1())
            }
            Err(_) => false,
        }
    }

    pub(crate) fn is_signed_by(
        &self,
        issuer: &Certificate,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        let Some([signed, algorithm, signature]) = self.signed_parts() else { return false };
        let mut named = algorithms.iter().filter(|it| *it.signature_alg_id() == *algorithm);
        named.any(|algorithm| issuer.has_signed(signed, signature, *algorithm))
    }

    /// Whether the key of this certificate has made `signature`.
    pub(crate) fn has_signed(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithm: &dyn SignatureVerificationAlgorithm,
    ) -> bool {
        webpki::RawPublicKeyEntity::try_from(&self.public_key())
            .is_ok_and(|key| key.verify_signature(algorithm, message, signature).is_ok())
    }

    /// What was signed, byte for byte; with which algorithm; the signature.
    fn signed_parts(&self) -> Option<[&[u8]; 3]> {
        let mut parts = SliceReader::new(AnyRef::from_der(&self.der).ok()?.value()).ok()?;
        let signed = parts.tlv_bytes().ok()?;
        let algorithm = AnyRef::decode(&mut parts).ok()?.value();
        Some([signed, algorithm, self.parsed.signature().as_bytes()?])
    }

    fn fields(&self) -> &TbsCertificateInner<Raw> {
        self.parsed.tbs_certificate()
    }
}
