//! An output buffer that copies small writes and holds large ones by reference.

use bytes::Bytes;

use super::crc64;

/// A byte sequence made of copied bytes and of shared buffers that it references without copying.
/// It keeps those buffers alive.
#[derive(Debug, Default)]
pub struct Pieces {
    /// The parts of the byte sequence that were copied into it, concatenated. Shared buffers are
    /// kept separately.
    tail: Vec<u8>,
    /// The shared buffers that are part of the byte sequence without being copied, each with the
    /// offset in `tail` (the copied bytes) at which it belongs.
    referred: Vec<(usize, Bytes)>,
    /// The total length of the shared buffers that the byte sequence references instead of copying.
    referred_bytes: usize,
}

impl Pieces {
    /// Creates an empty sequence with capacity for `tail_bytes` copied bytes.
    pub fn with_capacity(tail_bytes: usize) -> Pieces {
        Pieces { tail: Vec::with_capacity(tail_bytes), ..Pieces::default() }
    }

    /// Returns the buffer to which small writes are appended.
    #[inline]
    pub fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.tail
    }

    /// Appends `piece` without copying it.
    pub fn refer(&mut self, piece: Bytes) {
        self.referred_bytes += piece.len();
        self.referred.push((self.tail.len(), piece));
    }

    /// The total length, in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.referred_bytes + self.tail.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Frees the buffer's spare capacity if the buffer is over twice as large as the sequence.
    pub fn shrink_if_sparse(&mut self) {
        if self.tail.capacity() > 2 * self.len() {
            self.tail.shrink_to_fit();
        }
    }

    /// Converts the byte sequence into a list of buffers in order, without copying: the shared
    /// buffers, and between them slices of the bytes that were copied in.
    pub fn into_list(self) -> Vec<Bytes> {
        let tail = Bytes::from(self.tail);
        let mut list = Vec::with_capacity(2 * self.referred.len() + 1);
        let mut from = 0;
        for (at, piece) in self.referred {
            if at > from {
                list.push(tail.slice(from..at));
            }
            list.push(piece);
            from = at;
        }
        if tail.len() > from {
            list.push(tail.slice(from..));
        }
        list
    }

    /// Continues the CRC-64 `seed` over all bytes, in order.
    pub fn checksum(&self, seed: u64) -> u64 {
        let mut crc = seed;
        let mut from = 0;
        for (at, piece) in &self.referred {
            crc = crc64::checksum(crc64::checksum(crc, &self.tail[from..*at]), piece);
            from = *at;
        }
        crc64::checksum(crc, &self.tail[from..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Pieces {
        let mut pieces = Pieces::with_capacity(100);
        pieces.refer(Bytes::from_static(b"first "));
        pieces.tail().extend_from_slice(b"small ");
        pieces.refer(Bytes::from_static(b"large "));
        pieces.refer(Bytes::from_static(b"too "));
        pieces.tail().extend_from_slice(b"last");
        pieces
    }

    #[test]
    fn pieces_keep_their_order() {
        let mut pieces = sample();
        assert_eq!((pieces.len(), pieces.is_empty()), (26, false));
        pieces.refer(Bytes::from_static(b", more"));
        pieces.tail().extend_from_slice(b".");
        assert_eq!(pieces.len(), 33);
        let list = pieces.into_list();
        assert_eq!(list.concat(), b"first small large too last, more.");
        assert_eq!(list.len(), 7, "pieces must not be empty, split or merged");
    }

    #[test]
    fn checksum_covers_the_bytes_in_order() {
        let mut pieces = sample();
        let all = b"first small large too last";
        assert_eq!(pieces.checksum(7), crc64::checksum(7, all));
        pieces.tail().extend_from_slice(b"!");
        pieces.refer(Bytes::from_static(b"?"));
        assert_eq!(pieces.checksum(7), crc64::checksum(crc64::checksum(7, all), b"!?"));
        assert!(Pieces::default().into_list().is_empty());
    }
}
