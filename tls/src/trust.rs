//! Which certificates of peers are accepted: those that lead to an authority of the configuration and are valid now. As in
//! Redis, no host name is compared: nodes know each other by addresses that change.
//!
//! webpki checks chains. It refuses two kinds of certificates that OpenSSL takes and that fleets of Redis are full of, so these
//! are checked here:
//! - version 1, which `openssl x509 -req` makes up to OpenSSL 3.1. Its issuer must itself be among the trusted ones.
//! - a self-signed one that is among the trusted ones (`openssl req -x509`).
//!
//! And it trusts whatever it is given, so it is given only what is an authority and has not expired.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error};
use rustls::{OtherError, SignatureScheme};
use webpki::{EndEntityCert, KeyUsage};

use crate::certificate::Certificate;

#[derive(Debug)]
pub(crate) struct Trust {
    trusted: Vec<Certificate>,
    /// The authorities among them, each with its place there.
    anchors: Vec<(usize, TrustAnchor<'static>)>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Asks clients for certificates.
#[derive(Debug)]
pub(crate) struct OfClients {
    pub trust: Arc<Trust>,
    pub is_required: bool,
}

impl Trust {
    pub fn new(trusted: Vec<Certificate>, algorithms: WebPkiSupportedAlgorithms) -> Trust {
        let authorities = trusted.iter().enumerate().filter(|(_, it)| it.is_authority());
        let anchors = authorities.filter_map(|(at, authority)| {
            Some((at, webpki::anchor_from_trusted_cert(&authority.der).ok()?.to_owned()))
        });
        Trust { anchors: anchors.collect(), trusted, algorithms }
    }

    fn check(
        &self,
        der: &CertificateDer,
        intermediates: &[CertificateDer],
        usage: KeyUsage,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let peer = parse(der)?;
        check_time(&peer, now)?;
        if peer.names_as_issuer(&peer) && self.trusted.iter().any(|it| it.der == *der) {
            return Ok(());
        }
        let valid =
            self.anchors.iter().filter(|(at, _)| check_time(&self.trusted[*at], now).is_ok());
        let checked = if peer.is_version_1() {
            self.check_version_1(&peer, valid)
        } else {
            let anchors: Vec<_> = valid.map(|(_, anchor)| anchor.clone()).collect();
            let (chain, all) = (EndEntityCert::try_from(der).map_err(reason)?, self.algorithms.all);
            let path = chain.verify_for_usage(all, &anchors, intermediates, now, usage, None, None);
            path.map(drop).map_err(reason)
        };
        checked.map_err(|why| {
            // An issuer that is out of its time is not unknown, to who reads the log.
            let issuer = self.trusted.iter().find(|it| peer.names_as_issuer(it));
            let issuer = issuer.filter(|_| why == CertificateError::UnknownIssuer);
            issuer.and_then(|it| check_time(it, now).err()).unwrap_or(why)
        })
    }

    fn check_version_1<'a>(
        &self,
        peer: &Certificate,
        anchors: impl Iterator<Item = &'a (usize, TrustAnchor<'static>)>,
    ) -> Result<(), CertificateError> {
        // Only webpki could tell whether an authority keeps to the names that it may give.
        let unconstrained = anchors.filter(|(_, anchor)| anchor.name_constraints.is_none());
        let mut issuers = unconstrained.map(|(at, _)| &self.trusted[*at]);
        issuers
            .any(|it| peer.names_as_issuer(it) && peer.is_signed_by(it, self.algorithms.all))
            .then_some(())
            .ok_or(CertificateError::UnknownIssuer)
    }
}

fn parse(der: &CertificateDer) -> Result<Certificate, CertificateError> {
    Certificate::parse(der.clone()).ok_or(CertificateError::BadEncoding)
}

pub(crate) fn check_time(certificate: &Certificate, now: UnixTime) -> Result<(), CertificateError> {
    match certificate.validity_s() {
        valid if now.as_secs() > *valid.end() => Err(CertificateError::Expired),
        valid if now.as_secs() < *valid.start() => Err(CertificateError::NotValidYet),
        _ => Ok(()),
    }
}

/// rustls chooses the alert by it.
fn reason(error: webpki::Error) -> CertificateError {
    use webpki::Error::*;
    match error {
        CertExpired { .. } => CertificateError::Expired,
        CertNotValidYet { .. } => CertificateError::NotValidYet,
        UnknownIssuer | CaUsedAsEndEntity => CertificateError::UnknownIssuer,
        InvalidSignatureForPublicKey => CertificateError::BadSignature,
        RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        other => CertificateError::Other(OtherError(Arc::new(other))),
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
        self.check(peer, intermediates, KeyUsage::server_auth(), now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        peer: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let peer = parse(peer)?;
        // A scheme of TLS 1.2 does not name its curve, so it stands for several algorithms.
        let named = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        named
            .flat_map(|(_, algorithms)| *algorithms)
            .any(|algorithm| peer.has_signed(message, signed.signature(), *algorithm))
            .then(HandshakeSignatureValid::assertion)
            .ok_or(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        peer: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(peer)?.public_key();
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for OfClients {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    /// None, as in Redis: a client shows the certificate that it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        peer: &CertificateDer,
        intermediates: &[CertificateDer],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.check(peer, intermediates, KeyUsage::client_auth(), now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        peer: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls12_signature(message, peer, signed)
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
