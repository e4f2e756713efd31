//! Why a handshake or an encrypted connection has failed, in words for a log.

use std::{fmt, io};

use rustls::{AlertDescription, CertificateError, Error};

pub(crate) const UNTRUSTED: &str =
    "the peer's certificate is from no authority that is trusted here";

#[derive(Debug)]
pub enum Fault {
    /// The peer has gone before its first byte, as a health check does.
    Silent,
    /// It has gone in the middle of the handshake.
    Closed,
    PlainText,
    /// Its part of the handshake is longer than any chain of certificates needs.
    TooLong,
    TimedOut,
    Io(io::Error),
    Protocol(Box<Error>),
}

impl From<Error> for Fault {
    fn from(error: Error) -> Fault {
        Fault::Protocol(Box::new(error))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str(match self {
            Fault::Silent => "the peer closed the connection without a word of TLS",
            Fault::Closed => "the peer closed the connection during the handshake",
            Fault::PlainText => "the peer sends plain text where TLS is expected",
            Fault::TooLong => "the peer's handshake is too long",
            Fault::TimedOut => "the peer did not finish the handshake in time",
            Fault::Io(error) => return error.fmt(out),
            Fault::Protocol(error) => return describe(error, out),
        })
    }
}

impl std::error::Error for Fault {}

/// What operators meet, with the side that has to be mended.
fn describe(error: &Error, out: &mut fmt::Formatter) -> fmt::Result {
    use AlertDescription::*;
    out.write_str(match error {
        Error::NoCertificatesPresented => "the peer has shown no certificate",
        Error::InvalidCertificate(why) => match why {
            CertificateError::Expired => "the peer's certificate has expired",
            CertificateError::NotValidYet => "the peer's certificate is not valid yet",
            CertificateError::UnknownIssuer => UNTRUSTED,
            CertificateError::BadSignature => {
                "the peer's handshake signature does not match its certificate"
            }
            CertificateError::BadEncoding => "the peer sent a malformed certificate",
            CertificateError::Other(rejection) => return write!(out, "{rejection}"),
            _ => return write!(out, "the peer's certificate is refused: {why}"),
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
