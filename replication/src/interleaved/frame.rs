//! The frames of an interleaved sync. All numbers are little-endian.
//!
//! | bytes | header field |
//! | --- | --- |
//! | 1 | the kind: `S` for RDB bytes, `L` for log bytes, `E` for the end |
//! | 2 | the [`Progress`] |
//! | 4 | the frame's number, from 0, wrapping around |
//! | 4 | the length of the body |
//!
//! The body of `E` is an [`End`]. The plain log follows it.

use super::Progress;

pub const HEADER_BYTES: usize = 11;
pub const END_BYTES: usize = 16;
pub const BODY_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    Snapshot = b'S',
    Log = b'L',
    End = b'E',
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub kind: FrameKind,
    pub progress: Progress,
    pub number: u32,
    pub body_bytes: usize,
}

impl Header {
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [self.kind as u8; HEADER_BYTES];
        bytes[1..3].copy_from_slice(&self.progress.0.to_le_bytes());
        bytes[3..7].copy_from_slice(&self.number.to_le_bytes());
        bytes[7..].copy_from_slice(&(self.body_bytes as u32).to_le_bytes());
        bytes
    }

    /// Returns `None` if a field is out of range.
    pub fn decode(bytes: [u8; HEADER_BYTES]) -> Option<Header> {
        let [kind, p0, p1, n0, n1, n2, n3, length @ ..] = bytes;
        let body_bytes = u32::from_le_bytes(length) as usize;
        let kind = match (kind, body_bytes) {
            (b'S', 1..=BODY_BYTES_MAX) => FrameKind::Snapshot,
            (b'L', 1..=BODY_BYTES_MAX) => FrameKind::Log,
            (b'E', END_BYTES) => FrameKind::End,
            _ => return None,
        };
        let progress = Progress(u16::from_le_bytes([p0, p1]));
        let number = u32::from_le_bytes([n0, n1, n2, n3]);
        (progress <= Progress::COMPLETE).then_some(Header { kind, progress, number, body_bytes })
    }
}

/// The body of the last frame. The RDB has a checksum of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// The offset up to which the log must be applied before the data is a state of the primary. It
    /// is the snapshot point, unless the snapshot omits keys that the log overwrites.
    pub consistent_at: u64,
    /// The CRC-64 of the bodies of all log frames, followed by `consistent_at`.
    pub checksum: u64,
}

impl End {
    /// `log_checksum` is the CRC-64 of the bodies of all log frames.
    pub fn new(consistent_at: u64, log_checksum: u64) -> End {
        let checksum =
            ringfort_store::rdb::crc64::checksum(log_checksum, &consistent_at.to_le_bytes());
        End { consistent_at, checksum }
    }

    pub fn encode(&self) -> [u8; END_BYTES] {
        (u128::from(self.checksum) << 64 | u128::from(self.consistent_at)).to_le_bytes()
    }

    pub fn decode(bytes: [u8; END_BYTES]) -> End {
        let both = u128::from_le_bytes(bytes);
        End { consistent_at: both as u64, checksum: (both >> 64) as u64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different releases exchange these bytes.
    #[test]
    fn the_encoding_is_stable() {
        let progress = Progress::of(1, 2);
        let header = Header { kind: FrameKind::Log, progress, number: 7, body_bytes: 0x1234 };
        assert_eq!(header.encode(), *b"L\x88\x13\x07\0\0\0\x34\x12\0\0");
        assert_eq!(Header::decode(header.encode()), Some(header));
        let end = End { consistent_at: 1, checksum: 2 };
        assert_eq!(end.encode(), *b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0");
        assert_eq!(End::decode(end.encode()), end);
    }
}
