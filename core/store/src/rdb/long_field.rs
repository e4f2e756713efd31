//! Decodes a long string field of an extension value into pages, as its input arrives.

use super::input::{DecodeError, Input};
use super::length;
use super::lzf;
use super::module::item_opcode;
use super::string;
use super::string_reader::StringReader;
use crate::extension::{PAGE_BYTES, Pages};

/// A shorter string is parsed in one piece.
const BYTES_MIN: usize = 64 << 10;

pub(super) struct LongField {
    reader: StringReader,
    pages: Pages,
    /// The output after the pages. It is long enough for any back reference.
    tail: Vec<u8>,
}

impl LongField {
    /// Reads the header of the next field if that is a long string. Otherwise, and if the header is
    /// invalid or incomplete, leaves `input` unchanged.
    pub(super) fn begin(input: &mut Input) -> Option<LongField> {
        let mut ahead = input.clone();
        length::parse_plain(&mut ahead).ok().filter(|opcode| *opcode == item_opcode::STRING)?;
        let reader = StringReader::begin(&mut ahead)?;
        let growth = reader.length().saturating_sub(reader.unread_bytes());
        if reader.length() < BYTES_MIN
            || growth > reader.unread_bytes() * string::EXPANSION_MAX
            || growth > 0 && !input.may_expand(growth)
        {
            return None;
        }
        *input = ahead;
        input.set_checkpoint();
        Some(LongField { reader, pages: Pages::default(), tail: Vec::new() })
    }

    /// Returns the string once it is complete, and a `CutShort` error until then.
    pub(super) fn resume(&mut self, input: &mut Input) -> Result<Pages, DecodeError> {
        while self.reader.unread_bytes() > 0 {
            let step_bytes = self.reader.unread_bytes().min(PAGE_BYTES);
            self.reader.read(input, step_bytes, Some(&mut self.tail))?;
            let whole_bytes = self.tail.len().saturating_sub(lzf::DISTANCE_MAX);
            self.add_pages(whole_bytes / PAGE_BYTES * PAGE_BYTES);
        }
        self.add_pages(self.tail.len());
        Ok(std::mem::take(&mut self.pages))
    }

    fn add_pages(&mut self, bytes: usize) {
        self.tail[..bytes].chunks(PAGE_BYTES).for_each(|page| self.pages.push(page));
        self.tail.drain(..bytes);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::rdb::decoder::testing::in_pieces;

    /// Generates runs of zeros, of a pattern, and of noise.
    fn text(length: usize, mut seed: u64) -> Vec<u8> {
        let byte = |at: usize| {
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            [0, (at % 251) as u8, (seed >> 56) as u8][at / 20_000 % 3]
        };
        (0..length).map(byte).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..Default::default() })]

        #[test]
        fn split_input_matches_the_one_piece_parser(
            length in BYTES_MIN..200_000,
            seed: u64,
            compress: bool,
            piece_bytes in prop_oneof![1usize..40, 1usize..200_000],
            damage in prop::option::of((any::<prop::sample::Index>(), any::<u8>())),
        ) {
            let mut bytes = vec![item_opcode::STRING as u8];
            string::write(&mut bytes, &text(length, seed), compress);
            if let Some((index, byte)) = damage {
                // The header stays intact.
                let at = 12 + index.index(bytes.len() - 12);
                bytes[at] = byte;
            }
            let end = bytes.len();
            bytes.extend_from_slice(b"the next field");
            let expected = string::parse_bytes(&mut Input::at_offset(&bytes[1..], 1)).map(Vec::from);
            let mut input = Input::new(&bytes);
            let mut field = LongField::begin(&mut input).expect("it is long");
            let (found, position) = in_pieces(&input, piece_bytes, |input| field.resume(input));
            prop_assert!(found.is_err() || position == end);
            prop_assert!(found.map(Pages::into_vec) == expected);
        }
    }
}
