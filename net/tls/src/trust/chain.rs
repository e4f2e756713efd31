//! Checks a certificate chain. The constraints of every certificate apply, including the root's.

use rustls::CertificateError;
use rustls::pki_types::UnixTime;

use super::rejection::RejectionReason;
use super::{check_time, name_constraints};
use crate::certificate::{Algorithms, Certificate, key_usage, netscape_type};

const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";
const ANY_PURPOSE: &str = "2.5.29.37.0";
/// The extended key usage OIDs of Netscape's and Microsoft's "server gated cryptography". They are
/// accepted in place of `serverAuth`, because old CAs use them.
const GATED_SERVER: [&str; 2] = ["2.16.840.1.113730.4.1", "1.3.6.1.4.1.311.10.3.3"];

/// Whether a peer's certificate is verified as that of a TLS client or of a TLS server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Client,
    Server,
}

pub(crate) struct Chain<'a> {
    /// The leaf certificate, followed by its issuer, that one's issuer and so on.
    pub certificates: Vec<&'a Certificate>,
    /// How many certificates of the chain came from the peer. The rest are from the local CA store.
    pub sent_count: usize,
    /// Whether the chain ends in a self-signed certificate, and the local CA store has a different
    /// one with the same name.
    pub is_shadowed: bool,
}

impl Chain<'_> {
    /// Verifies a certificate chain up to a trust anchor for use by a TLS client or server
    /// (`purpose`): signatures, extensions, validity periods, key usage and name constraints.
    pub fn verify(
        &self,
        purpose: Purpose,
        now: UnixTime,
        algorithms: Algorithms,
    ) -> Result<(), CertificateError> {
        let path = &self.certificates[..=self.find_anchor(purpose)?];
        // From the anchor down, so that a forged chain costs one failed signature.
        for (depth, certificate) in path.iter().enumerate().rev() {
            check_signature(certificate, path.get(depth + 1).copied(), algorithms)
                .and_then(|()| check_extensions(path, depth))
                .and_then(|()| match check_time(certificate, now) {
                    Ok(()) => Ok(()),
                    Err(CertificateError::Expired) => Err(RejectionReason::Expired),
                    Err(_) => Err(RejectionReason::NotValidYet),
                })
                .and_then(|()| purpose.check(certificate, depth == 0))
                .and_then(|()| name_constraints::check(path, depth))
                .map_err(|reason| reason.of(certificate))?;
        }
        Ok(())
    }

    /// Returns the index in the chain (0 is the leaf) of the first certificate from the CA store
    /// that is a root or explicitly trusted for `purpose`. An intermediate CA in the store is not
    /// trusted by itself.
    fn find_anchor(&self, purpose: Purpose) -> Result<usize, CertificateError> {
        for (depth, certificate) in self.certificates.iter().enumerate().skip(self.sent_count) {
            match purpose.trust_setting(certificate) {
                Some(false) => return Err(RejectionReason::TrustSettings(purpose).of(certificate)),
                None if !certificate.is_self_signed() => {}
                _ => return Ok(depth),
            }
        }
        Err(match self.certificates[..] {
            [.., last] if self.is_shadowed => RejectionReason::Shadowed.of(last),
            [.., last] if self.sent_count < self.certificates.len() => {
                RejectionReason::NoRoot.of(last)
            }
            _ => CertificateError::UnknownIssuer,
        })
    }
}

/// Checks that `issuer` signed `certificate` with a supported algorithm, and that the certificate's
/// key is supported. For the trust anchor, `issuer` is `None` and only the key is checked, because
/// its signature proves nothing.
fn check_signature(
    certificate: &Certificate,
    issuer: Option<&Certificate>,
    algorithms: Algorithms,
) -> Result<(), RejectionReason> {
    match issuer {
        Some(_) if !certificate.has_supported_signature(algorithms) => {
            Err(RejectionReason::UnsupportedSignature)
        }
        Some(issuer) if !certificate.is_signed_by(issuer, algorithms) => {
            Err(RejectionReason::BadSignature)
        }
        _ if !certificate.key.is_supported(algorithms) => Err(RejectionReason::UnsupportedKey),
        _ => Ok(()),
    }
}

fn check_extensions(path: &[&Certificate], depth: usize) -> Result<(), RejectionReason> {
    let certificate = path[depth];
    let extensions = &path[depth].extensions;
    if let Some(oid) = &extensions.defect {
        return Err(RejectionReason::MalformedExtension(oid.clone()));
    }
    if let Some(oid) = &extensions.unsupported {
        return Err(RejectionReason::UnsupportedExtension(oid.clone()));
    }
    if depth == 0 {
        // OpenSSL requires RFC 3779 resources to be a subset of each issuer's, which is not
        // implemented here.
        return if extensions.has_resources { Err(RejectionReason::Resources) } else { Ok(()) };
    }
    // Old roots have no basic constraints.
    let is_old_root = || {
        (certificate.is_version_1 && certificate.is_self_signed())
            || extensions.key_usage.is_some()
            || extensions.netscape_type.is_some_and(|bits| bits & netscape_type::ANY_CA != 0)
    };
    if !extensions.is_ca.unwrap_or_else(|| depth == path.len() - 1 && is_old_root()) {
        return Err(RejectionReason::NotCa);
    }
    if !extensions.allows_key_usage(key_usage::KEY_CERT_SIGN) {
        return Err(RejectionReason::NoKeyCertSign);
    }
    let cas_below =
        path[1..depth].iter().filter(|certificate| !certificate.is_self_issued()).count();
    match extensions.path_length_max {
        Some(limit) if cas_below > limit => Err(RejectionReason::PathLength(limit)),
        _ => Ok(()),
    }
}

impl Purpose {
    pub const BOTH: [Purpose; 2] = [Purpose::Client, Purpose::Server];

    /// Returns whether the certificate's file explicitly trusts (`true`) or rejects (`false`) it
    /// for this purpose, or `None` if it does neither.
    pub fn trust_setting(self, certificate: &Certificate) -> Option<bool> {
        let covers = |list: &Vec<String>| {
            list.iter().any(|purpose| purpose == self.oid() || purpose == ANY_PURPOSE)
        };
        let settings = &certificate.trust_settings;
        if covers(&settings.rejected) { Some(false) } else { settings.trusted.as_ref().map(covers) }
    }

    fn oid(self) -> &'static str {
        match self {
            Purpose::Client => CLIENT_AUTH,
            Purpose::Server => SERVER_AUTH,
        }
    }

    fn check(self, certificate: &Certificate, is_leaf: bool) -> Result<(), RejectionReason> {
        if self.trust_setting(certificate) == Some(true) {
            return Ok(());
        }
        let extensions = &certificate.extensions;
        // `anyExtendedKeyUsage` does not count here.
        let fits = |oid: &String| {
            oid == self.oid() || (self == Purpose::Server && GATED_SERVER.contains(&oid.as_str()))
        };
        if extensions.extended_key_usage.as_ref().is_some_and(|list| !list.iter().any(fits)) {
            return Err(RejectionReason::ExtendedKeyUsage(self));
        }
        let signs_or_agrees = key_usage::DIGITAL_SIGNATURE | key_usage::KEY_AGREEMENT;
        let (usage, netscape) = match self {
            // `nsCertType` matters for a CA only if nothing else marks it as one.
            _ if !is_leaf => {
                let is_marked = extensions.is_ca.is_some() || extensions.key_usage.is_some();
                (key_usage::KEY_CERT_SIGN, (!is_marked).then_some(netscape_type::SSL_CA))
            }
            Purpose::Client => (signs_or_agrees, Some(netscape_type::CLIENT)),
            Purpose::Server => {
                (signs_or_agrees | key_usage::KEY_ENCIPHERMENT, Some(netscape_type::SERVER))
            }
        };
        if !extensions.allows_key_usage(usage) {
            return Err(RejectionReason::KeyUsage(self));
        }
        match extensions.netscape_type.zip(netscape) {
            Some((bits, needed)) if bits & needed == 0 => Err(RejectionReason::NetscapeType(self)),
            _ => Ok(()),
        }
    }
}
