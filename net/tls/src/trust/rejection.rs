//! Why a chain is rejected, as a log message that names the certificate at fault.

use std::fmt;
use std::sync::Arc;

use rustls::{CertificateError, OtherError};

use super::chain::Purpose;
use crate::certificate::Certificate;
use crate::error::UNTRUSTED;

#[derive(Debug, thiserror::Error)]
pub(super) enum RejectionReason {
    #[error("is among the CA certificates, but its root CA is not")]
    NoRoot,
    #[error("names itself as its issuer, but differs from the CA certificate with that name")]
    Shadowed,
    #[error("has trust settings that exclude {0}")]
    TrustSettings(Purpose),
    #[error("is not signed by the first CA certificate with its issuer's name")]
    BadSignature,
    #[error("is used as an issuer, but lacks CA:TRUE")]
    NotCa,
    #[error("is used as an issuer, but its key usage lacks keyCertSign")]
    NoKeyCertSign,
    #[error("has more CAs below it than pathlen:{0} allows")]
    PathLength(usize),
    #[error("has expired")]
    Expired,
    #[error("is not valid yet")]
    NotValidYet,
    #[error(
        "has a weak or unsupported signature algorithm (use SHA-256, SHA-384, SHA-512 or \
         Ed25519; for RSA-PSS, a salt as long as the hash)"
    )]
    UnsupportedSignature,
    #[error(
        "has a weak or unsupported key (use RSA with 2048 to 8192 bits, ECDSA with P-256, \
         P-384 or P-521, or Ed25519)"
    )]
    UnsupportedKey,
    /// A certificate extension is malformed. Holds its object identifier, as `UnsupportedExtension`
    /// does.
    #[error("has a malformed or repeated extension {0:.64}")]
    MalformedExtension(String),
    #[error("has the unsupported critical extension {0:.64}")]
    UnsupportedExtension(String),
    #[error("has RFC 3779 extensions, which are unsupported in a leaf")]
    Resources,
    #[error("has an extended key usage that excludes {0}")]
    ExtendedKeyUsage(Purpose),
    #[error("has a key usage that excludes {0}")]
    KeyUsage(Purpose),
    #[error("has an nsCertType that excludes {0}")]
    NetscapeType(Purpose),
    /// A certificate has a name that a CA's name constraints forbid. Holds the CA's name, as
    /// `UncheckableName` does.
    #[error("has a name outside the name constraints of {0}")]
    OutsideNameConstraints(String),
    #[error("has a name that cannot be checked against the name constraints of {0}")]
    UncheckableName(String),
}

#[derive(Debug, thiserror::Error)]
struct Rejection {
    subject: String,
    reason: RejectionReason,
}

impl RejectionReason {
    pub fn of(self, certificate: &Certificate) -> CertificateError {
        let rejection = Rejection { subject: certificate.subject.to_string(), reason: self };
        CertificateError::Other(OtherError(Arc::new(rejection)))
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        use RejectionReason::*;
        let summary = match self.reason {
            NoRoot | Shadowed | BadSignature | NotCa | NoKeyCertSign => UNTRUSTED,
            _ => "the peer's certificate chain is rejected",
        };
        write!(out, "{summary}: {} {}", self.subject, self.reason)
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str(match self {
            Purpose::Client => "TLS clients",
            Purpose::Server => "TLS servers",
        })
    }
}
