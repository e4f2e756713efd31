//! Lets a client send a server name (SNI) that is not a DNS name, such as `redis:6379`. Redis
//! ignores the name and so do we, but rustls 0.23 always aborts the handshake.
//!
//! Before rustls reads such a ClientHello, the extension's type is changed to a private one, which
//! rustls skips. The transcript must cover the bytes that the client sent, so the server's cipher
//! suites change the type back as they hash the message. Both steps are the same swap, which is its
//! own inverse and needs no state. Any other ClientHello passes unchanged.
//!
//! The extension must be in the first record of the ClientHello; otherwise the handshake fails.
//! `InvalidSniPolicy` in rustls 0.24 will replace this module.

use std::borrow::Cow;
use std::sync::LazyLock;

use rustls::crypto::CipherSuiteCommon;
use rustls::crypto::aws_lc_rs::ALL_CIPHER_SUITES;
use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::pki_types::ServerName;
use rustls::{ContentType, SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};

use crate::record::HEADER_BYTES;

const CLIENT_HELLO: u8 = 1;
const SERVER_NAME: [u8; 2] = [0, 0];
/// The TLS extension type that replaces that of an invalid server name (SNI), to hide it from
/// rustls. It is from the range for private use (RFC 8446 section 11).
const MASKED: [u8; 2] = [0xff, 0x53];

/// Hides an invalid server name (SNI) in a ClientHello from rustls, which would reject it, by
/// changing the extension's type in place. `record` must be a complete TLS record from a client.
pub(crate) fn mask_in_record(record: &mut [u8]) {
    if ContentType::from(record[0]) == ContentType::Handshake {
        let message = &mut record[HEADER_BYTES..];
        if let Some(at) = find_invalid_name(message) {
            swap_type(message, at);
        }
    }
}

/// Returns TLS handshake bytes as the client sent them, restoring a server name (SNI) extension
/// that was hidden from rustls.
pub(crate) fn unmasked(transcript: &[u8]) -> Cow<'_, [u8]> {
    let mut bytes = Cow::Borrowed(transcript);
    if let Some(at) = find_invalid_name(transcript) {
        swap_type(bytes.to_mut(), at);
    }
    bytes
}

/// Returns the same cipher suite with a transcript hash that covers the original ClientHello, from
/// before [`mask_in_record`] hid its invalid server name.
pub(crate) fn unmasking(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    // rustls needs `'static` suites, so they are built once.
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> =
        LazyLock::new(|| ALL_CIPHER_SUITES.iter().map(wrap).collect());
    *SUITES
        .iter()
        .find(|known| known.suite() == suite.suite())
        .expect("all suites are the provider's")
}

fn swap_type(message: &mut [u8], at: usize) {
    let other = if message[at..at + 2] == MASKED { SERVER_NAME } else { MASKED };
    message[at..at + 2].copy_from_slice(&other);
}

/// Returns the offset of the server name (SNI) extension in the ClientHello at the start of
/// `message`, if the name is invalid. Also finds an extension whose type was changed to hide it.
/// The ClientHello may be truncated. Source: RFC 8446 section 4.1.2.
fn find_invalid_name(message: &[u8]) -> Option<usize> {
    let [CLIENT_HELLO, high, middle, low, ..] = *message else { return None };
    let length = 4 + u32::from_be_bytes([0, high, middle, low]) as usize;
    let hello = message.get(..length).unwrap_or(message);
    // Skip the header, version and random; then session ID, cipher suites and compression methods.
    let mut rest = hello.get(4 + 2 + 32..)?;
    for length_bytes in [1, 2, 1] {
        take_vector(&mut rest, length_bytes)?;
    }
    rest = rest.get(2..)?;
    loop {
        let at = hello.len() - rest.len();
        let extension_type = rest.split_off(..2)?;
        let body = take_vector(&mut rest, 2)?;
        if (extension_type == SERVER_NAME || extension_type == MASKED)
            && only_host_name(body).is_some_and(|name| ServerName::try_from(name).is_err())
        {
            return Some(at);
        }
    }
}

/// Returns the host name if it is the only entry of a server name extension. Source: RFC 6066
/// section 3.
fn only_host_name(mut extension: &[u8]) -> Option<&[u8]> {
    let mut entry = take_vector(&mut extension, 2)?.strip_prefix(&[0])?;
    let name = take_vector(&mut entry, 2)?;
    if entry.is_empty() && extension.is_empty() { Some(name) } else { None }
}

fn take_vector<'a>(input: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let length = input.split_off(..length_bytes)?;
    input.split_off(..length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
}

fn wrap(suite: &SupportedCipherSuite) -> SupportedCipherSuite {
    let common = |old: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(UnmaskingHash(old.hash_provider))),
        ..*old
    };
    match *suite {
        SupportedCipherSuite::Tls12(old) => {
            let new = Tls12CipherSuite { common: common(&old.common), ..*old };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(new)))
        }
        SupportedCipherSuite::Tls13(old) => {
            let new = Tls13CipherSuite { common: common(&old.common), ..*old };
            SupportedCipherSuite::Tls13(Box::leak(Box::new(new)))
        }
    }
}

struct UnmaskingHash(&'static dyn Hash);

struct UnmaskingContext(Box<dyn Context>);

impl Hash for UnmaskingHash {
    fn start(&self) -> Box<dyn Context> {
        Box::new(UnmaskingContext(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

impl Context for UnmaskingContext {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(UnmaskingContext(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    /// Adds `data` to the TLS transcript hash, restoring a hidden server name extension. rustls
    /// makes a separate call for each message from the peer, so a ClientHello starts at `data[0]`.
    fn update(&mut self, data: &[u8]) {
        self.0.update(&unmasked(data));
    }
}
