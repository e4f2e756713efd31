//! Errors of a handshake or an encrypted connection, and their log messages.

use std::{fmt, io};

use rustls::{AlertDescription, CertificateError, Error};

pub(crate) const UNTRUSTED: &str = "the peer's certificate is not issued by a trusted CA";

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The peer closed the connection before sending any byte, as a health check does.
    #[error("the peer closed the connection before starting the TLS handshake")]
    Silent,
    /// The peer closed the connection during the handshake.
    #[error("the peer closed the connection during the handshake")]
    Closed,
    #[error("the peer sends plain text where TLS is expected")]
    PlainText,
    /// The peer sent more handshake data than any certificate chain needs.
    #[error("the peer's handshake is too long")]
    TooLong,
    #[error("the peer did not finish the handshake in time")]
    TimedOut,
    #[error("{0}")]
    Io(io::Error),
    #[error(fmt = describe)]
    Protocol(Box<Error>),
}

impl TlsError {
    /// Whether either side has rejected the other's certificate, or demanded one.
    pub fn is_about_certificate(&self) -> bool {
        use AlertDescription::*;
        let TlsError::Protocol(error) = self else { return false };
        matches!(
            **error,
            Error::InvalidCertificate(_)
                | Error::AlertReceived(
                    BadCertificate
                        | CertificateExpired
                        | CertificateRequired
                        | CertificateRevoked
                        | CertificateUnknown
                        | UnknownCA
                        | UnsupportedCertificate
                )
        )
    }
}

impl From<Error> for TlsError {
    fn from(error: Error) -> TlsError {
        TlsError::Protocol(Box::new(error))
    }
}

/// Writes a message for a rustls error. For the errors that operators commonly see, it says which
/// side must be fixed.
fn describe(error: &Error, out: &mut fmt::Formatter) -> fmt::Result {
    use AlertDescription::*;
    out.write_str(match error {
        Error::NoCertificatesPresented => "the peer did not present a certificate",
        Error::InvalidCertificate(why) => match why {
            CertificateError::Expired => "the peer's certificate has expired",
            CertificateError::NotValidYet => "the peer's certificate is not valid yet",
            CertificateError::UnknownIssuer => UNTRUSTED,
            CertificateError::BadSignature => {
                "the peer's handshake signature does not match its certificate"
            }
            CertificateError::BadEncoding => "the peer sent a malformed certificate",
            CertificateError::Other(rejection) => return write!(out, "{rejection}"),
            _ => return write!(out, "the peer's certificate is rejected: {why}"),
        },
        Error::AlertReceived(alert @ (UnknownCA | BadCertificate | CertificateUnknown)) => {
            return write!(out, "the peer does not trust our certificate ({alert:?})");
        }
        Error::AlertReceived(UnsupportedCertificate) => {
            "the peer rejects the type or the key usage of our certificate"
        }
        Error::AlertReceived(CertificateExpired) => {
            "the peer says that our certificate has expired"
        }
        _ => return write!(out, "{error}"),
    })
}
