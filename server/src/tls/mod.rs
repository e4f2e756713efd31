//! TLS as far as a server knows of it: which certificates hold, and how an accepted socket becomes a stream. Behind that a
//! connection is like any other.

mod certificates;
mod complaints;
mod handshakes;

pub use certificates::Certificates;
pub(crate) use complaints::Complaints;
pub(crate) use handshakes::{Handshakes, begin_handshake};

/// For the log, of a peer whose first bytes are a handshake.
pub const AT_PLAIN_PORT: &str = "the peer speaks TLS at a port that expects plain text";
