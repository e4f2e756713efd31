//! The TLS record header: type, version and length. Source: RFC 8446 section 5, RFC 5246 section
//! 6.2.

use rustls::{ContentType, Error};

pub(crate) const HEADER_BYTES: usize = 5;

/// The maximum number of plaintext bytes in one TLS record.
pub const PLAIN_BYTES_MAX: usize = 1 << 14;

/// The maximum payload of a TLS record, including the largest encryption overhead.
const PAYLOAD_BYTES_MAX: usize = PLAIN_BYTES_MAX + 2048;

/// Whether a connection's first bytes look like a TLS handshake, or like an alert that refuses one.
/// No command, reply or cluster bus message starts that way.
pub fn looks_like_tls(first: &[u8]) -> bool {
    let [kind, rest @ ..] = first else { return false };
    matches!(ContentType::from(*kind), ContentType::Handshake | ContentType::Alert)
        && matches!(rest, [] | [3, ..])
}

/// Returns the length of the TLS record at the start of `bytes`, or the header length if the header
/// is incomplete. The record is complete once `bytes` is at least that long.
pub(crate) fn wanted_bytes(bytes: &[u8]) -> Result<usize, Error> {
    let [_, _, _, high, low, ..] = *bytes else { return Ok(HEADER_BYTES) };
    match usize::from(u16::from_be_bytes([high, low])) {
        payload @ ..=PAYLOAD_BYTES_MAX => Ok(HEADER_BYTES + payload),
        _ => Err(Error::PeerSentOversizedRecord),
    }
}
