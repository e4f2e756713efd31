//! The entry point for fuzzing the X.509 reader and chain verification.

use std::hint::black_box;

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::UnixTime;

use super::{Purpose, Store, name_constraints};
use crate::asn1;
use crate::certificate::Certificate;

/// For fuzzing: parses consecutive DER certificates, leaf first, and verifies them with the last
/// one as the trusted CA, discarding the result. Returns the number of certificates that parsed.
pub fn inspect_certificates(bytes: &[u8], now: UnixTime) -> usize {
    black_box(Certificate::parse_with_trust_settings(bytes));
    let mut input = bytes;
    let next = || {
        let (der, rest) = asn1::split_first(input)?;
        input = rest;
        Certificate::parse(der.into())
    };
    let mut certificates: Vec<_> = std::iter::from_fn(next).collect();
    let count = certificates.len();
    for certificate in &certificates {
        black_box((certificate.common_name(), certificate.uris(), certificate.expiry()));
        black_box((certificate.subject.to_string(), certificate.subject.file_hash()));
    }
    // A mutated certificate has an invalid signature, so verification stops before these checks.
    let path: Vec<_> = certificates.iter().collect();
    for depth in 0..count {
        black_box(name_constraints::check(&path, depth).is_ok());
    }
    let store = Store::new(certificates.pop().into_iter().collect());
    if let [leaf, sent @ ..] = &certificates[..] {
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms.all;
        for purpose in Purpose::BOTH {
            let verified = store.build_chain(leaf, sent, now).verify(purpose, now, algorithms);
            black_box(verified.map_err(|error| error.to_string()).is_ok());
        }
    }
    count
}
