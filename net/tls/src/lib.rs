//! TLS 1.2 and 1.3 on rustls, configured like Redis.
//!
//! [`Options`] name the files from which a [`Context`] is loaded. A context starts a [`Handshake`]
//! for each connection. That results in a [`Cipher`], which encrypts and decrypts records. rustls
//! provides all cryptography.
//!
//! This crate has no sockets or threads. A handshake is given a reader and writer, and a cipher is
//! given bytes.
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
