//! Verifies the certificates of peers for rustls. As in Redis, no host name is compared: nodes
//! know each other by addresses that change.
//!
//! The rules are OpenSSL's, with the options that Redis uses, so that one set of files admits the
//! same peers in both servers. webpki cannot express them: it drops the constraints of a trust
//! anchor, ignores key usage and the common name, and rejects version 1, `CA:TRUE` in a leaf and
//! critical certificate policies. Signatures are still verified by rustls's crypto provider, so a
//! peer's chain may use any of its algorithms, including ML-DSA.
//!
//! Verification has two steps: [`store`] builds one chain, and [`chain`] checks it.
//!
//! Source: openssl-verification-options(1), RFC 5280 section 6. `node/tests/tls/chains.rs`
//! compares the result with redis-server.

mod chain;
pub(crate) mod fuzzing;
mod name_constraints;
mod rejection;
mod store;

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use self::chain::Purpose;
use self::rejection::RejectionReason;
pub(crate) use self::store::Store;
use crate::certificate::{Certificate, KeyType, key_usage};
use crate::sni;

#[derive(Debug)]
pub(crate) struct Trust {
    store: Store,
    algorithms: WebPkiSupportedAlgorithms,
}

/// The verifier for client certificates. It requests one, and may require it.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub trust: Arc<Trust>,
    pub is_required: bool,
}

impl Trust {
    pub fn new(store: Store, algorithms: WebPkiSupportedAlgorithms) -> Trust {
        Trust { store, algorithms }
    }

    fn check(
        &self,
        peer: &CertificateDer,
        intermediates: &[CertificateDer],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let peer = parse(peer)?;
        check_time(&peer, now)?;
        let sent = intermediates.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        self.store.build_chain(&peer, &sent, now).verify(purpose, now, self.algorithms.all)
    }

    fn check_tls12_signature(
        &self,
        message: &[u8],
        peer: &Certificate,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // A TLS 1.2 signature scheme does not name its curve, so it maps to several algorithms.
        let named = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        named
            .flat_map(|(_, algorithms)| *algorithms)
            .any(|algorithm| peer.key.has_signed(message, signed.signature(), *algorithm))
            .then(HandshakeSignatureValid::assertion)
            .ok_or(CertificateError::BadSignature.into())
    }
}

fn parse(der: &CertificateDer) -> Result<Certificate, CertificateError> {
    Certificate::parse(der.clone()).ok_or(CertificateError::BadEncoding)
}

/// Checks a certificate's validity period. As in OpenSSL 3.0, a certificate expires at the start of
/// its last second.
pub(crate) fn check_time(certificate: &Certificate, now: UnixTime) -> Result<(), CertificateError> {
    match now.as_secs() {
        now_s if now_s >= certificate.not_after_s => Err(CertificateError::Expired),
        now_s if now_s < certificate.not_before_s => Err(CertificateError::NotValidYet),
        _ => Ok(()),
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        peer: &CertificateDer,
        intermediates: &[CertificateDer],
        _name: &ServerName,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(peer, intermediates, Purpose::Server, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        peer: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let peer = parse(peer)?;
        // OpenSSL makes this check for no other key type or TLS version.
        if peer.key.key_type() == Some(KeyType::Ec)
            && !peer.extensions.allows_key_usage(key_usage::DIGITAL_SIGNATURE)
        {
            return Err(RejectionReason::KeyUsage(Purpose::Server).of(&peer).into());
        }
        self.check_tls12_signature(message, &peer, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        peer: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(peer)?.key.info;
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    /// Sends no CA names, like Redis, so that a client presents whichever certificate it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        peer: &CertificateDer,
        intermediates: &[CertificateDer],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.check(peer, intermediates, Purpose::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        peer: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // The message is the whole transcript, which starts with the ClientHello.
        self.trust.check_tls12_signature(&sni::unmasked(message), &parse(peer)?, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        peer: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls13_signature(message, peer, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests;
