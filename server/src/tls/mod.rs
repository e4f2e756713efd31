//! The server's side of TLS: the current certificates, and the handshake that turns an accepted
//! socket into a stream. After that, a TLS connection is like any other.

mod certificates;
mod failure_log;
mod handshakes;

pub use certificates::Certificates;
pub(crate) use failure_log::WarningLimiter;
pub(crate) use handshakes::{Handshakes, begin_handshake};

/// The log message for a peer that starts a TLS handshake on a plain-text port.
pub const AT_PLAIN_PORT: &str = "the peer speaks TLS at a port that expects plain text";
