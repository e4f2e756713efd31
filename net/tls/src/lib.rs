//! TLS 1.2 and 1.3 on rustls, configured like Redis.
//!
//! [`TlsOptions`] name the files from which a [`TlsContext`] is loaded. A context starts a
//! [`Handshake`] for each connection. That results in a [`Cipher`], which encrypts and decrypts
//! records. rustls and AWS-LC provide all cryptography.
//!
//! This crate has no sockets or threads. A handshake is given a reader and writer, and a cipher is
//! given bytes.
#![forbid(unsafe_code)]

mod asn1;
mod certificate;
mod cipher;
mod cipher_list;
mod context;
mod error;
mod files;
mod handshake;
mod p521;
mod private_key;
mod record;
mod sni;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod tickets;
mod traffic_keys;
mod trust;

pub use certificate::{Certificate, Expiry};
pub use cipher::{Cipher, Decrypted, InputEnd};
pub use context::{
    ClientAuth, ClientContext, Expiries, Identity, PeerKind, TlsContext, TlsOptions,
};
pub use error::TlsError;
pub use files::{FileStamps, LoadError};
pub use handshake::{Established, Handshake, HandshakeProgress};
pub use record::{PLAIN_BYTES_MAX, looks_like_tls};
#[doc(hidden)]
pub use trust::fuzzing::inspect_certificates;
