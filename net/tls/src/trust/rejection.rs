//! Why a chain is rejected, as a log message that names the certificate at fault.

use std::fmt;
use std::sync::Arc;

use rustls::{CertificateError, OtherError};

use super::chain::Purpose;
use crate::certificate::Certificate;
use crate::error::UNTRUSTED;

#[derive(Debug)]
pub(super) enum RejectionReason {
    NoRoot,
    Shadowed,
    TrustSettings(Purpose),
    BadSignature,
    NotCa,
    NoKeyCertSign,
    PathLength(usize),
    Expired,
    NotValidYet,
    UnsupportedSignature,
    UnsupportedKey,
    /// A certificate extension is malformed. Holds its object identifier, as `UnsupportedExtension`
    /// does.
    MalformedExtension(String),
    UnsupportedExtension(String),
    Resources,
    ExtendedKeyUsage(Purpose),
    KeyUsage(Purpose),
    NetscapeType(Purpose),
    /// A certificate has a name that a CA's name constraints forbid. Holds the CA's name, as
    /// `UncheckableName` does.
    OutsideNameConstraints(String),
    UncheckableName(String),
}

#[derive(Debug)]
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

impl std::error::Error for Rejection {}

impl fmt::Display for Rejection {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        use RejectionReason::*;
        let summary = match self.reason {
            NoRoot | Shadowed | BadSignature | NotCa | NoKeyCertSign => UNTRUSTED,
            _ => "the peer's certificate chain is rejected",
        };
        write!(out, "{summary}: {} ", self.subject)?;
        match &self.reason {
            NoRoot => write!(out, "is among the CA certificates, but its root CA is not"),
            Shadowed => write!(
                out,
                "names itself as its issuer, but differs from the CA certificate with that name"
            ),
            TrustSettings(side) => write!(out, "has trust settings that exclude {side}"),
            BadSignature => {
                write!(out, "is not signed by the first CA certificate with its issuer's name")
            }
            NotCa => write!(out, "is used as an issuer, but lacks CA:TRUE"),
            NoKeyCertSign => {
                write!(out, "is used as an issuer, but its key usage lacks keyCertSign")
            }
            PathLength(limit) => write!(out, "has more CAs below it than pathlen:{limit} allows"),
            Expired => write!(out, "has expired"),
            NotValidYet => write!(out, "is not valid yet"),
            UnsupportedSignature => write!(
                out,
                "has a weak or unsupported signature algorithm (use SHA-256, SHA-384, SHA-512 or \
                 Ed25519; for RSA-PSS, a salt as long as the hash)"
            ),
            UnsupportedKey => write!(
                out,
                "has a weak or unsupported key (use RSA with 2048 to 8192 bits, ECDSA with P-256, \
                 P-384 or P-521, or Ed25519)"
            ),
            MalformedExtension(oid) => {
                write!(out, "has a malformed or repeated extension {oid:.64}")
            }
            UnsupportedExtension(oid) => {
                write!(out, "has the unsupported critical extension {oid:.64}")
            }
            Resources => write!(out, "has RFC 3779 extensions, which are unsupported in a leaf"),
            ExtendedKeyUsage(side) => write!(out, "has an extended key usage that excludes {side}"),
            KeyUsage(side) => write!(out, "has a key usage that excludes {side}"),
            NetscapeType(side) => write!(out, "has an nsCertType that excludes {side}"),
            OutsideNameConstraints(ca) => {
                write!(out, "has a name outside the name constraints of {ca}")
            }
            UncheckableName(ca) => {
                write!(
                    out,
                    "has a name that cannot be checked against the name constraints of {ca}"
                )
            }
        }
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
