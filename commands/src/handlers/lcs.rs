//! LCS: the longest common subsequence of two strings, by bit-parallel dynamic programming
//! (Crochemore, Iliopoulos, Pinzon and Reid, 2001).
//!
//! Ties between subsequences and the split into match ranges follow Redis: the backtrace from the
//! end prefers to shorten the second string.

use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number::integer;

use crate::cost;
use crate::handlers::context::Cx;

#[derive(Default)]
struct LcsOptions {
    len: bool,
    idx: bool,
    with_match_len: bool,
    min_match_len: i64,
}

impl LcsOptions {
    fn parse(args: &Args) -> Result<LcsOptions, Error> {
        let mut options = LcsOptions::default();
        let mut words = args.from(3).iter();
        while let Some(word) = words.next() {
            if word.eq_ignore_ascii_case(b"IDX") {
                options.idx = true;
            } else if word.eq_ignore_ascii_case(b"LEN") {
                options.len = true;
            } else if word.eq_ignore_ascii_case(b"WITHMATCHLEN") {
                options.with_match_len = true;
            } else if word.eq_ignore_ascii_case(b"MINMATCHLEN") {
                options.min_match_len = integer(words.next().ok_or(Error::SYNTAX)?)?.max(0);
            } else {
                return Err(Error::SYNTAX);
            }
        }
        if options.len && options.idx {
            return Err(Error::new(
                "ERR If you want both the length and indexes, please just use IDX.",
            ));
        }
        Ok(options)
    }
}

/// Implements `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]`.
pub fn lcs(cx: &mut Cx, args: &Args) -> CommandResult {
    let mut read = |index: usize| {
        let key = cx.keys.key(args.at(index));
        cx.keys.read_string(&key).map(|value| match value {
            Some(value) => cost::check_bytes(value.len()).map(|()| value.to_vec()),
            None => Ok(Vec::new()),
        })
    };
    let (left, right) = (read(1), read(2));
    let (Ok(left), Ok(right)) = (left, right) else {
        return Err(Error::new("ERR The specified keys must contain string values"));
    };
    let (left, right) = (left?, right?);
    let options = LcsOptions::parse(args)?;
    let too_long = u32::MAX as usize - 1;
    if left.len() >= too_long || right.len() >= too_long {
        return Err(Error::new("ERR String too long for LCS"));
    }
    // This cannot overflow, because both lengths are below 2³².
    let cells = (left.len() as u64 + 1) * (right.len() as u64 + 1);
    let bytes_max = cx.keys.keyspace.settings.string_bytes_max as u64;
    if cells.checked_mul(4).is_none_or(|bytes| bytes > bytes_max) {
        return Err(Error::new(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    cost::check(left.len() * right.len().div_ceil(WORD_BITS) + right.len(), 4)?;
    let table = Table::new(&left, &right);
    if options.len {
        cx.reply.int(table.len().into());
    } else if options.idx {
        reply_matches(&mut cx.reply, &table, &options);
    } else {
        let mut common = Vec::new();
        table.walk(|index, _| common.push(left[index]), |_| {});
        common.reverse();
        cx.reply.bulk(&common);
    }
    Ok(())
}

fn reply_matches(reply: &mut Reply, table: &Table, options: &LcsOptions) {
    reply.map(2);
    reply.text("matches");
    let place = reply.deferred();
    let mut matches = 0;
    let reply_match = |found: Match| {
        if i64::from(found.len) < options.min_match_len {
            return;
        }
        matches += 1;
        reply.array(2 + usize::from(options.with_match_len));
        for start in [found.left, found.right] {
            reply.array(2);
            reply.int(start as i64);
            reply.int(start as i64 + i64::from(found.len) - 1);
        }
        if options.with_match_len {
            reply.int(found.len.into());
        }
    };
    table.walk(|_, _| {}, reply_match);
    reply.finish_array(place, matches);
    reply.field("len").int(table.len().into());
}

/// A run of bytes that LCS matched in both strings: its start offset in each string, and its
/// length.
#[derive(Clone, Copy)]
struct Match {
    left: usize,
    right: usize,
    len: u32,
}

const WORD_BITS: usize = u64::BITS as usize;

/// The dynamic programming table, with one bit for every pair of non-empty prefixes. The bit is
/// clear if the last byte of the right prefix makes their LCS longer.
struct Table<'a> {
    left: &'a [u8],
    right: &'a [u8],
    /// For each 64 bytes of the right string, one word per byte of the left string.
    words: Vec<u64>,
}

impl<'a> Table<'a> {
    fn new(left: &'a [u8], right: &'a [u8]) -> Self {
        let mut words = Vec::with_capacity(left.len() * right.len().div_ceil(WORD_BITS));
        // Each row is one long addition, whose carry passes to the next block of columns.
        let mut carries = vec![false; left.len()];
        for block in right.chunks(WORD_BITS) {
            let mut columns_of = [0u64; 256];
            for (column, &byte) in block.iter().enumerate() {
                columns_of[usize::from(byte)] |= 1 << column;
            }
            let mut word = u64::MAX;
            words.extend(left.iter().zip(&mut carries).map(|(&byte, carry)| {
                let matches = columns_of[usize::from(byte)];
                let sum = u128::from(word) + u128::from(word & matches) + u128::from(*carry);
                *carry = sum >> WORD_BITS != 0;
                word = sum as u64 | word & !matches;
                word
            }));
        }
        Table { left, right, words }
    }

    /// Returns the LCS length of the two strings.
    fn len(&self) -> u32 {
        let blocks = self.words.chunks(self.left.len().max(1));
        blocks.filter_map(<[u64]>::last).map(|word| word.count_zeros()).sum()
    }

    /// Whether the LCS of the prefixes of `left` and `right` bytes, both non-empty, gets shorter
    /// without the last byte of the right one.
    fn needs_right(&self, left: usize, right: usize) -> bool {
        let (block, column) = ((right - 1) / WORD_BITS, (right - 1) % WORD_BITS);
        self.words[block * self.left.len() + left - 1] >> column & 1 == 0
    }

    /// Walks one longest common subsequence backwards. Calls `byte` with the offsets of each
    /// matching byte, and `run` with each run that is contiguous in both strings.
    fn walk(&self, mut byte: impl FnMut(usize, usize), mut run: impl FnMut(Match)) {
        let (mut left, mut right) = (self.left.len(), self.right.len());
        let mut current: Option<Match> = None;
        while left > 0 && right > 0 {
            if self.left[left - 1] == self.right[right - 1] {
                (left, right) = (left - 1, right - 1);
                byte(left, right);
                let len = current.map_or(0, |current| current.len);
                current = Some(Match { left, right, len: len + 1 });
            } else {
                if let Some(current) = current.take() {
                    run(current);
                }
                if self.needs_right(left, right) {
                    left -= 1;
                } else {
                    right -= 1;
                }
            }
        }
        if let Some(current) = current {
            run(current);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use ringfort_resp::Protocol;

    use super::Table;
    use crate::testing::TestKeyspace;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn table_matches_the_textbook_algorithm(
            (left, right) in (1..60u8).prop_flat_map(|end| (vec(0..end, 0..80), vec(0..end, 0..200))),
        ) {
            let table = Table::new(&left, &right);
            let mut above = vec![0; right.len() + 1];
            for (row, byte) in left.iter().enumerate() {
                let mut lengths = vec![0];
                for (column, other) in right.iter().enumerate() {
                    let before = lengths[column];
                    let len = above[column + 1].max(before);
                    let len = if byte == other { above[column] + 1 } else { len };
                    prop_assert_eq!(table.needs_right(row + 1, column + 1), len > before);
                    lengths.push(len);
                }
                above = lengths;
            }
            prop_assert_eq!(table.len(), above[right.len()]);
        }
    }

    fn example() -> TestKeyspace {
        let mut test = TestKeyspace::default();
        test.run("MSET a ohmytext b mynewtext e \"\" n 12345");
        test
    }

    #[test]
    fn returns_the_subsequence_its_length_and_its_ranges() {
        example().check(&[
            ("LCS a b", "\"mytext\""),
            ("LCS a b LEN", "6"),
            ("LCS a b IDX", r#"["matches" [[[4 7] [5 8]] [[2 3] [0 1]]] "len" 6]"#),
            ("LCS a b IDX MINMATCHLEN 4", r#"["matches" [[[4 7] [5 8]]] "len" 6]"#),
            (
                "LCS a b IDX MINMATCHLEN -4 WITHMATCHLEN",
                r#"["matches" [[[4 7] [5 8] 4] [[2 3] [0 1] 2]] "len" 6]"#,
            ),
            ("LCS a b WITHMATCHLEN", "\"mytext\""),
            ("LCS a e", "\"\""),
            ("LCS a none IDX", r#"["matches" [] "len" 0]"#),
            ("LCS n n IDX", r#"["matches" [[[0 4] [0 4]]] "len" 5]"#),
        ]);
        let mut test = TestKeyspace { protocol: Protocol::Resp3, ..example() };
        test.check(&[("LCS n n IDX", r#"{"matches" [[[0 4] [0 4]]] "len" 5}"#)]);
    }

    #[test]
    fn invalid_options_are_rejected() {
        example().check(&[
            ("LCS a b FOO", "-ERR syntax error"),
            ("LCS a b MINMATCHLEN", "-ERR syntax error"),
            ("LCS a b MINMATCHLEN x", "-ERR value is not an integer or out of range"),
            (
                "LCS a b LEN IDX",
                "-ERR If you want both the length and indexes, please just use IDX.",
            ),
        ]);
    }

    #[test]
    fn table_size_is_limited_by_proto_max_bulk_len() {
        let mut test = example();
        test.keyspace.settings.string_bytes_max = 359;
        test.check(&[(
            "LCS a b",
            "-ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        )]);
        test.keyspace.settings.string_bytes_max = 360;
        test.check(&[("LCS a b", "\"mytext\"")]);
    }
}
