//! Editable storage for a packed encoding: either a `Vec` or the store entry of its key.
//!
//! Deliberately absent: the meaning of the bytes.

/// A resizable byte buffer in which a packed collection, such as a listpack or intset, is edited in
/// place.
pub trait Buffer {
    fn bytes(&self) -> &[u8];

    fn bytes_mut(&mut self) -> &mut [u8];

    /// Replaces `removed` bytes at offset `at` with `inserted` bytes of unspecified content, which
    /// the caller then overwrites.
    ///
    /// Panics if the removed range is out of bounds.
    fn splice(&mut self, at: usize, removed: usize, inserted: usize);
}

impl Buffer for Vec<u8> {
    #[inline]
    fn bytes(&self) -> &[u8] {
        self
    }

    #[inline]
    fn bytes_mut(&mut self) -> &mut [u8] {
        self
    }

    #[inline]
    fn splice(&mut self, at: usize, removed: usize, inserted: usize) {
        let len = self.len();
        let tail = at + removed;
        assert!(tail <= len, "splice of {removed} bytes at {at} exceeds length {len}");
        if inserted > removed {
            self.resize(len + (inserted - removed), 0);
            self.copy_within(tail..len, at + inserted);
        } else if inserted < removed {
            self.copy_within(tail..len, at + inserted);
            self.truncate(len - (removed - inserted));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn splice_preserves_surrounding_bytes(
            bytes in prop::collection::vec(1u8.., 0..40),
            cut in (0usize..50, 0usize..50),
            inserted in 0usize..50,
        ) {
            let at = cut.0.min(bytes.len());
            let removed = cut.1.min(bytes.len() - at);
            let mut edited = bytes.clone();
            Buffer::splice(&mut edited, at, removed, inserted);
            edited.bytes_mut()[at..at + inserted].fill(0);
            let expected = [&bytes[..at], &vec![0; inserted], &bytes[at + removed..]].concat();
            prop_assert_eq!(edited.bytes(), &expected[..]);
        }
    }

    #[test]
    #[should_panic(expected = "splice of 2 bytes at 2 exceeds length 3")]
    fn splice_past_the_end_panics() {
        Buffer::splice(&mut vec![1u8, 2, 3], 2, 2, 0);
    }
}
