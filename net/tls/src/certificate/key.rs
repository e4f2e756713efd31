//! The public key of a certificate. Source: RFC 5280 section 4.1.2.7.

use bcder::Tag;
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};

use super::{Algorithms, algorithm};
use crate::asn1::{self, Reader, Result, malformed};

#[derive(Debug)]
pub(crate) struct PublicKey {
    pub info: SubjectPublicKeyInfoDer<'static>,
    /// The content of the public key's AlgorithmIdentifier, which includes the curve.
    algorithm: Vec<u8>,
    bytes: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum KeyType {
    Rsa,
    Ec,
    Dsa,
    /// Any other public key type, by its object identifier. Newer algorithms use the same
    /// identifier for keys and signatures.
    Other(String),
}

impl PublicKey {
    pub fn read(input: &mut Reader) -> Result<PublicKey> {
        let info = input.capture_one()?.to_vec();
        let parts = asn1::parse(&info, |input| {
            input.take_sequence(|fields| {
                Ok((algorithm::read(fields)?, asn1::required(fields, Tag::BIT_STRING)?))
            })
        });
        let (algorithm, bits) = parts.ok_or_else(malformed)?;
        let bytes = bits.strip_prefix(&[0]).ok_or_else(malformed)?.to_vec();
        Ok(PublicKey { info: info.into(), algorithm, bytes })
    }

    pub fn key_type(&self) -> Option<KeyType> {
        KeyType::of_algorithm(&self.algorithm)
    }

    /// Whether the key's algorithm and size are supported. An unsupported key would fail signature
    /// verification anyway, but this check lets the log give the real reason.
    pub fn is_supported(&self, algorithms: Algorithms) -> bool {
        algorithms.iter().any(|algorithm| *algorithm.public_key_alg_id() == *self.algorithm)
            && (self.key_type() != Some(KeyType::Rsa)
                || self.modulus_bits().is_some_and(|bits| (2048..=8192).contains(&bits)))
    }

    pub fn has_signed(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithm: &dyn SignatureVerificationAlgorithm,
    ) -> bool {
        *algorithm.public_key_alg_id() == *self.algorithm
            && algorithm.verify_signature(&self.bytes, message, signature).is_ok()
    }

    fn modulus_bits(&self) -> Option<usize> {
        let modulus = asn1::parse(&self.bytes, |input| {
            input.take_sequence(|fields| {
                let modulus = asn1::required(fields, Tag::INTEGER)?;
                fields.skip_all().map(|()| modulus)
            })
        })?;
        Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
    }
}

impl KeyType {
    /// Returns the key type for `identifier`, the content of the AlgorithmIdentifier of a key or a
    /// signature.
    pub fn of_algorithm(identifier: &[u8]) -> Option<KeyType> {
        let oid = asn1::parse(identifier, asn1::oid)?;
        Some(match oid.rsplit_once('.')? {
            ("1.2.840.113549.1.1", _) | ("1.3.14.3.2", "29") => KeyType::Rsa,
            ("1.2.840.10045.2" | "1.2.840.10045.4" | "1.2.840.10045.4.3", _) => KeyType::Ec,
            ("1.2.840.10040.4", _) => KeyType::Dsa,
            // NIST's signatures with SHA-2 and SHA-3.
            ("2.16.840.1.101.3.4.3", number) => match number.parse() {
                Ok(1..=8) => KeyType::Dsa,
                Ok(9..=12) => KeyType::Ec,
                Ok(13..=16) => KeyType::Rsa,
                _ => KeyType::Other(oid),
            },
            _ => KeyType::Other(oid),
        })
    }
}
