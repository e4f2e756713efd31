//! The frame of a record: a type, a version, a length. Source: RFC 8446 section 5, RFC 5246 section 6.2.

use rustls::{ContentType, Error};

pub(crate) const HEADER_BYTES: usize = 5;

/// Plain text in one record.
pub const PLAIN_BYTES_MAX: usize = 1 << 14;

/// With all that encryption may add.
const PAYLOAD_BYTES_MAX: usize = PLAIN_BYTES_MAX + 2048;

/// Whether the first bytes of a connection are those of a handshake, or of the alert that refuses one. No command begins so,
/// no reply, and no message of the cluster bus.
pub fn looks_like_tls(first: &[u8]) -> bool {
    let [kind, rest @ ..] = first else { return false };
    matches!(ContentType::from(*kind), ContentType::Handshake | ContentType::Alert)
        && matches!(rest, [] | [3, ..])
}

/// The length of the record that `bytes` begin with, or that of a header while they are too few to tell. So the record is
/// whole when there are as many bytes as this says.
pub(crate) fn wanted_bytes(bytes: &[u8]) -> Result<usize, Error> {
    let [_, _, _, high, low, ..] = *bytes else { return Ok(HEADER_BYTES) };
    match usize::from(u16::from_be_bytes([high, low])) {
        payload @ ..=PAYLOAD_BYTES_MAX => Ok(HEADER_BYTES + payload),
        _ => Err(Error::PeerSentOversizedRecord),
    }
}
