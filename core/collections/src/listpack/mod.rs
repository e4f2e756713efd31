//! Listpack: a sequence of strings and integers in one byte array, Redis's encoding for small
//! collections.
//!
//! The layout is identical to Redis's, so it is copied to and from RDB files unchanged:
//!
//! ```text
//! total bytes (u32) | number of elements (u16; 65535: must be counted) | element ... | 0xff
//! element: encoding and length (1 to 5 bytes) | content | back-length (1 to 5 bytes)
//! ```
//!
//! The back-length is the size of the element's first two parts, and can be read backwards. An
//! element that is a canonical decimal `i64` is stored as an integer of 1 to 9 bytes. All numbers
//! are little-endian.
//!
//! A *position* is the byte offset of an element. The position after the last element is that of
//! the end byte ([`Listpack::end`]). An edit invalidates all later positions.
//!
//! Reads and edits assume valid bytes, so untrusted input must pass [`validate()`] first. Invalid
//! bytes can cause a panic or wrong results, but no out-of-bounds access.
//!
//! Source: "Listpack specification" by Salvatore Sanfilippo (github.com/antirez/listpack);
//! `src/listpack.c` of Redis 7.2 for the choice between encodings.

mod edit;
mod element;
mod validate;
mod view;

pub use edit::ListpackMut;
pub use element::{Element, Needle};
pub use validate::{Invalid, validate};
pub use view::{Iter, Listpack};

/// The size of a listpack's header, which holds the total size and the element count.
const HEADER_BYTES: usize = 6;

const END: u8 = 0xff;

/// The sentinel in a listpack header's count field that means "too many elements to store; count
/// them by scanning".
const COUNT_UNKNOWN: u16 = u16::MAX;

/// The largest listpack that Redis creates, in bytes.
pub const BYTES_MAX: usize = 1 << 30;

/// The size of an empty listpack, in bytes.
pub const EMPTY_BYTES: usize = HEADER_BYTES + 1;

/// Returns the bytes of an empty listpack.
pub const fn new_empty() -> [u8; EMPTY_BYTES] {
    [EMPTY_BYTES as u8, 0, 0, 0, 0, 0, END]
}

/// Builds a listpack from `texts`.
pub fn from_texts<'t>(texts: impl IntoIterator<Item = &'t [u8]>) -> Vec<u8> {
    let mut bytes = new_empty().to_vec();
    for text in texts {
        ListpackMut::new(&mut bytes).push_back(Element::of(text));
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_matches_redis() {
        // The listpack in redis-server 7.0's DUMP payload after RPUSH of the same elements.
        let texts: [&[u8]; 6] = [b"a", b"5", b"-70000", b"200", b"hello", b"123456789012"];
        assert_eq!(
            from_texts(texts),
            b"%\0\0\0\x06\0\x81a\x02\x05\x01\xf2\x90\xee\xfe\x04\xc0\xc8\x02\x85hello\x06\xf4\x14\x1a\x99\xbe\x1c\0\0\0\t\xff"
        );
        assert_eq!(from_texts([]), new_empty());
    }
}
