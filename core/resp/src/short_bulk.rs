//! Encodes short bulk strings, such as the elements of a collection, with copies of fixed sizes.
//! That takes a quarter less time than calling `memcpy` and updating the buffer's length three
//! times.

use std::ops::RangeInclusive;

use crate::reply::BULK_FRAME_BYTES;

const LENGTHS: RangeInclusive<usize> = 4..=32;

/// The room that the general path needs for the longest string, so that both paths accept the same
/// replies at a size limit.
const FRAME_BYTES: usize = *LENGTHS.end() + BULK_FRAME_BYTES;

/// Appends `bytes` to `out` as a bulk string, if it is short and `out` need not grow. Returns
/// whether it has.
#[inline]
pub(crate) fn append(out: &mut Vec<u8>, bytes: &[u8]) -> bool {
    let len = bytes.len();
    if !LENGTHS.contains(&len) || out.capacity() - out.len() < FRAME_BYTES {
        return false;
    }
    let start = out.len();
    out.extend_from_slice(&[0; FRAME_BYTES]);
    let frame = &mut out[start..][..FRAME_BYTES];
    let header_bytes = write_header(frame, len as u8);
    let body = &mut frame[header_bytes..];
    match len {
        16.. => copy_both_ends::<16>(body, bytes),
        8.. => copy_both_ends::<8>(body, bytes),
        _ => copy_both_ends::<4>(body, bytes),
    }
    body[len..len + 2].copy_from_slice(b"\r\n");
    out.truncate(start + header_bytes + len + 2);
    true
}

/// Writes the header for a length below 100, and returns its size.
#[inline(always)]
fn write_header(frame: &mut [u8], len: u8) -> usize {
    if len < 10 {
        frame[..4].copy_from_slice(&[b'$', b'0' + len, b'\r', b'\n']);
        return 4;
    }
    frame[..5].copy_from_slice(&[b'$', b'0' + len / 10, b'0' + len % 10, b'\r', b'\n']);
    5
}

/// Copies `N` to `2 * N` bytes to the start of `to`, as two parts that may overlap.
#[inline(always)]
fn copy_both_ends<const N: usize>(to: &mut [u8], bytes: &[u8]) {
    let last = bytes.len() - N;
    to[..N].copy_from_slice(&bytes[..N]);
    to[last..][..N].copy_from_slice(&bytes[last..][..N]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_of_any_length_is_encoded_exactly_or_not_at_all() {
        for len in 0..FRAME_BYTES {
            let text: String = ('A'..).take(len).collect();
            let mut out = Vec::with_capacity(1 + FRAME_BYTES);
            out.push(b'x');
            assert_eq!(append(&mut out, text.as_bytes()), LENGTHS.contains(&len));
            let expected = match LENGTHS.contains(&len) {
                true => format!("x${len}\r\n{text}\r\n"),
                false => "x".to_owned(),
            };
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }

    /// A reply checks its size limit only when its buffer grows.
    #[test]
    fn the_buffer_never_grows() {
        let mut out = Vec::with_capacity(100);
        let capacity = out.capacity();
        let appended = (0..capacity).take_while(|_| append(&mut out, b"value")).count();
        assert!(appended > 0);
        assert_eq!(out.capacity(), capacity);
    }
}
