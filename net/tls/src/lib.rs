//! TLS 1.2 and 1.3 on rustls, configured as Redis is.
//!
//! [`Options`] name files, from which a [`Context`] is loaded. A context begins a [`Handshake`] for each connection, and that
//! ends in a [`Cipher`], which turns records into plain text and back. All cryptography is rustls's.
//!
//! Absent: sockets and threads. A handshake is given something to read and write, a cipher is given bytes.
#![forbid(unsafe_code)]

mod asn1;
mod certificate;
mod cipher;
mod cipher_list;
mod context;
mod fault;
mod files;
mod handshake;
mod private_key;
mod record;
mod sni;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod tickets;
mod traffic_keys;
mod trust;

pub use certificate::{Certificate, Expiry};
pub use cipher::{Cipher, End, Opened};
pub use context::{Callers, ClientAuth, Context, Expiries, Identity, Options};
pub use fault::Fault;
pub use files::{LoadError, Stamps};
pub use handshake::{Established, Handshake, Progress};
pub use record::{PLAIN_BYTES_MAX, looks_like_tls};
