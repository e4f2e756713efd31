//! Copies long values without the instruction `rep movsb`.
//!
//! glibc 2.36 uses it for copies above about 2 KiB. On AMD's Zen 3, it takes five times as long as
//! a loop to copy a 100 KB value out of a request.

/// A copy of this size is still a loop.
pub const PIECE_BYTES: usize = 2048;

/// Longer copies bypass the cache, which pieces would prevent.
const PIECEWISE_BYTES_MAX: usize = 512 << 10;

/// Like [`Vec::extend_from_slice`].
#[inline]
pub fn extend(to: &mut Vec<u8>, bytes: &[u8]) {
    if bytes.len() <= PIECE_BYTES { to.extend_from_slice(bytes) } else { extend_long(to, bytes) }
}

fn extend_long(to: &mut Vec<u8>, bytes: &[u8]) {
    to.reserve(bytes.len());
    let piece_bytes = if bytes.len() <= PIECEWISE_BYTES_MAX { PIECE_BYTES } else { bytes.len() };
    bytes.chunks(piece_bytes).for_each(|piece| to.extend_from_slice(piece));
}

/// Like [`slice::to_vec`].
pub fn to_vec(bytes: &[u8]) -> Vec<u8> {
    let mut copy = Vec::with_capacity(bytes.len());
    extend(&mut copy, bytes);
    copy
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_any_length_is_exact_and_has_no_spare_capacity() {
        let bytes: Vec<u8> = (0..=PIECEWISE_BYTES_MAX).map(|at| (at % 251) as u8).collect();
        for len in [0, PIECE_BYTES, PIECE_BYTES + 1, 100_000, bytes.len()] {
            let copy = to_vec(&bytes[..len]);
            assert!(copy == bytes[..len] && copy.capacity() == len);
        }
    }
}
