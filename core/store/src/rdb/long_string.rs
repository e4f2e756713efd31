//! Decodes a long string straight into the buffer that the store will keep.
//!
//! The buffer is allocated once, because growing it would hold the old and the new one at the same
//! time. The announced length is not trusted until a part of the string has arrived
//! ([`required_prefix_bytes`]), so a corrupt length reserves at most 64 times the input, in pages
//! that are never touched.

use super::input::{DecodeError, Input};
use super::string_reader::StringReader;

/// An RDB string with at most this many encoded bytes is parsed in one piece instead of
/// incrementally.
const SHORT_BYTES_MAX: usize = 64 << 10;

/// The bytes of a long RDB string that must arrive before its declared `length` is trusted and its
/// buffer allocated: at most 8 MB.
fn required_prefix_bytes(length: usize) -> usize {
    (length / 64).max(SHORT_BYTES_MAX)
}

pub(super) struct LongString {
    reader: StringReader,
    output: Output,
}

enum Output {
    Unallocated,
    Buffer(Vec<u8>),
    Discarded,
}

impl LongString {
    /// Reads the next string's header if the string is long. If it is short, or the header is
    /// invalid or incomplete, returns `None` and leaves `input` unchanged for [`super::string::parse`].
    #[inline]
    pub(super) fn begin(input: &mut Input) -> Option<LongString> {
        let mut ahead = input.clone();
        let reader = StringReader::begin(&mut ahead)?;
        if reader.unread_bytes() <= required_prefix_bytes(reader.length()) {
            return None;
        }
        *input = ahead;
        input.set_checkpoint();
        Some(LongString { reader, output: Output::Unallocated })
    }

    /// Continues decoding a long RDB string, decompressing it if necessary. Returns it once it is
    /// complete, and a `CutShort` error until then.
    pub(super) fn resume(&mut self, input: &mut Input) -> Result<Vec<u8>, DecodeError> {
        if let Output::Unallocated = self.output {
            input.clone().take(required_prefix_bytes(self.reader.length()))?;
            self.output = Output::Buffer(Vec::with_capacity(self.reader.length()));
        }
        let arrived_bytes = input.rest().len().min(self.unread_bytes());
        let is_last = arrived_bytes == self.unread_bytes();
        let needs = input.position() + arrived_bytes + 1;
        let buffer = match &mut self.output {
            Output::Buffer(buffer) => Some(buffer),
            _ => None,
        };
        self.reader.read(input, arrived_bytes, buffer)?;
        if !is_last {
            return Err(DecodeError::CutShort { needs });
        }
        match std::mem::replace(&mut self.output, Output::Discarded) {
            Output::Buffer(buffer) => Ok(buffer),
            _ => Ok(Vec::new()),
        }
    }

    pub(super) fn discard_elements(&mut self) {
        self.output = Output::Discarded;
    }

    pub(super) fn unread_bytes(&self) -> usize {
        self.reader.unread_bytes()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::rdb::decoder::testing::in_pieces;
    use crate::rdb::string;

    /// Generates a string of which about half is compressible.
    fn text(length: usize, mut seed: u64) -> Vec<u8> {
        let byte = |at: usize| {
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            if at % 100 < 50 { (seed >> 56) as u8 } else { b'-' }
        };
        (0..length).map(byte).collect()
    }

    #[test]
    fn buffer_is_not_allocated_until_enough_input_arrives() {
        let bytes = [&b"\x80\x20\0\0\0"[..], &[0; 1 << 20]].concat();
        let mut input = Input::new(&bytes);
        let mut string = LongString::begin(&mut input).unwrap();
        assert_eq!(string.resume(&mut input), Err(DecodeError::CutShort { needs: 5 + (8 << 20) }));
        assert!(matches!(string.output, Output::Unallocated));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..Default::default() })]

        #[test]
        fn split_input_matches_the_one_piece_parser(
            length in 150_000usize..200_000,
            seed: u64,
            compress: bool,
            piece_bytes in prop_oneof![1usize..40, 1usize..200_000],
            damage in prop::option::of((any::<prop::sample::Index>(), any::<u8>())),
        ) {
            let mut bytes = Vec::new();
            string::write(&mut bytes, &text(length, seed), compress);
            if let Some((index, byte)) = damage {
                // Corrupt a byte after the header, so that the string stays long.
                let at = 11 + index.index(bytes.len() - 11);
                bytes[at] = byte;
            }
            let end = bytes.len();
            bytes.extend_from_slice(b"the next key");
            let expected =
                string::parse_bytes(&mut Input::new(&bytes)).map(|text| text.into_owned());
            for discards in [false, true] {
                let mut input = Input::new(&bytes);
                let mut string = LongString::begin(&mut input).expect("it is long");
                if discards {
                    string.discard_elements();
                }
                let (found, position) =
                    in_pieces(&input, piece_bytes, |input| string.resume(input));
                prop_assert_eq!(found.as_ref().err(), expected.as_ref().err());
                if let Ok(found) = found {
                    prop_assert_eq!(position, end);
                    prop_assert_eq!(found.capacity(), if discards { 0 } else { length });
                    prop_assert!(discards || Ok(found) == expected);
                }
            }
        }
    }
}
