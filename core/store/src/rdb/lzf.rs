//! LZF, the string compression in RDB.
//!
//! The compressed data is a sequence of runs. A control byte n below 32 is followed by n + 1
//! literal bytes. Any other control byte starts a back reference. Its upper three bits are the
//! length minus 2, or 7 if another length byte follows. Its lower five bits and the next byte are
//! the distance minus 1.
//!
//! Source: Marc Lehmann's description of the LibLZF format; `src/rdb.c` of Redis 7.0 for when to
//! compress.

/// Strings of up to this many bytes are not LZF-compressed.
const INPUT_BYTES_MIN: usize = 20;
/// The minimum number of bytes that LZF compression must save for a string to be stored compressed.
const SAVING_BYTES_MIN: usize = 4;

const LITERALS_MAX: usize = 32;
/// The shortest match to encode. The format allows three bytes, but such a match saves at most a
/// byte, and takes as long as any other.
const MATCH_BYTES_MIN: usize = 4;
/// The search skips one more byte at a time after this many without a match.
const MISSES_PER_STRIDE: usize = 64;
const MATCH_BYTES_MAX: usize = 7 + 255 + 2;
pub(super) const DISTANCE_MAX: usize = 1 << 13;

/// Compresses `input` with LZF. Returns `None` if it has at most 20 bytes or compression would save
/// fewer than 4.
pub fn compress(input: &[u8]) -> Option<Vec<u8>> {
    if input.len() <= INPUT_BYTES_MIN || u32::try_from(input.len()).is_err() {
        return None;
    }
    let bytes_max = input.len() - SAVING_BYTES_MIN;
    let mut out = Vec::with_capacity(bytes_max.min(1 << 16));
    let mut recent = MatchTable::new(input.len());
    let mut at = 0;
    let mut literals_from = 0;
    while let Some(found) = recent.next_match(input, at) {
        let length = match_length(&input[found.earlier..], &input[found.at..]);
        write_literals(&mut out, &input[literals_from..found.at]);
        write_reference(&mut out, length, found.at - found.earlier);
        at = found.at + length;
        // Index the end of the match, where the next match is likely to start.
        if let Some(word) = word_at(input, at - 1) {
            recent.replace(word, at - 1);
        }
        literals_from = at;
    }
    if out.len() + (input.len() - literals_from) > bytes_max {
        return None;
    }
    write_literals(&mut out, &input[literals_from..]);
    (out.len() <= bytes_max).then_some(out)
}

/// The LZF compressor's hash table from four-byte words to their most recent position in the
/// input.
struct MatchTable {
    /// The low bits of each position. A wrong one is harmless, because the bytes are compared.
    positions: Vec<u16>,
    shift: u32,
}

impl MatchTable {
    /// Creates the LZF compressor's match table, sized by the input, so that short inputs do not
    /// pay for clearing a large one.
    fn new(input_bytes: usize) -> Self {
        let bits = input_bytes.ilog2().clamp(7, 14);
        MatchTable { positions: vec![0; 1 << bits], shift: u32::BITS - bits }
    }

    /// Records `at` as the latest position of `word`. Returns the distance to the position that it
    /// replaces, modulo 65,536.
    #[inline]
    fn replace(&mut self, word: u32, at: usize) -> usize {
        // The product's upper bits depend on all input bits. The usual golden ratio would give
        // "abcd" and "bcde" the same ones.
        let hash = word.wrapping_mul(0x85eb_ca6b) >> self.shift;
        let before = std::mem::replace(&mut self.positions[hash as usize], at as u16);
        (at as u16).wrapping_sub(before).into()
    }

    /// Finds the first word from `start` on that has occurred near enough for a back reference.
    #[inline]
    fn next_match(&mut self, input: &[u8], start: usize) -> Option<Match> {
        let mut at = start;
        loop {
            let word = word_at(input, at)?;
            let distance = self.replace(word, at);
            // Each recorded position is at most `at`. Comparing the words first leaves only one
            // branch that is hard to predict.
            let earlier = at - distance;
            if word_at(input, earlier) == Some(word) && (1..=DISTANCE_MAX).contains(&distance) {
                return Some(Match { earlier, at });
            }
            at += 1 + (at - start) / MISSES_PER_STRIDE;
        }
    }
}

/// Two positions of the same word.
struct Match {
    earlier: usize,
    at: usize,
}

#[inline]
fn word_at(input: &[u8], at: usize) -> Option<u32> {
    input.get(at..)?.first_chunk().copied().map(u32::from_le_bytes)
}

/// The length of the common prefix of two slices whose first four bytes match, up to the maximum
/// match length. `earlier` must be the longer slice.
fn match_length(earlier: &[u8], later: &[u8]) -> usize {
    let bytes_max = later.len().min(MATCH_BYTES_MAX);
    let mut length = MATCH_BYTES_MIN;
    while let (Some(one), Some(other)) =
        (earlier[length..].first_chunk::<8>(), later[length..bytes_max].first_chunk::<8>())
    {
        let differing = u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other);
        if differing != 0 {
            return length + differing.trailing_zeros() as usize / 8;
        }
        length += 8;
    }
    while length < bytes_max && earlier[length] == later[length] {
        length += 1;
    }
    length
}

fn write_literals(out: &mut Vec<u8>, literals: &[u8]) {
    for run in literals.chunks(LITERALS_MAX) {
        out.push(run.len() as u8 - 1);
        out.extend_from_slice(run);
    }
}

fn write_reference(out: &mut Vec<u8>, length: usize, distance: usize) {
    let length = length - 2;
    let distance = distance - 1;
    let upper = (distance >> 8) as u8;
    if length < 7 {
        out.push((length as u8) << 5 | upper);
    } else {
        out.extend_from_slice(&[7 << 5 | upper, (length - 7) as u8]);
    }
    out.push(distance as u8);
}

/// The error for invalid LZF data, or data that does not decompress to the declared length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corrupt;

/// Decompresses the LZF data `input` to exactly `length` bytes. It checks that length against the
/// data before its single allocation, so a false length cannot reserve memory.
pub fn decompress(input: &[u8], length: usize) -> Result<Vec<u8>, Corrupt> {
    if decompressed_bytes(input) != Some(length) {
        return Err(Corrupt);
    }
    let mut out = Vec::with_capacity(length);
    Decompressor::new(length).feed(input, true, Some(&mut out))?;
    Ok(out)
}

/// Decompresses LZF data that arrives in pieces.
pub(super) struct Decompressor {
    /// The declared length of the decompressed data.
    length: usize,
    produced_bytes: usize,
}

impl Decompressor {
    pub(super) fn new(length: usize) -> Decompressor {
        Decompressor { length, produced_bytes: 0 }
    }

    /// Decodes the complete LZF runs at the start of `input` and returns the number of bytes
    /// consumed. `out` ends with the output of earlier calls, of which it needs the last
    /// [`DISTANCE_MAX`] bytes. If it is `None`, the runs are only validated. If `is_last`, the data
    /// must end here with the declared length.
    #[inline]
    pub(super) fn feed(
        &mut self,
        input: &[u8],
        is_last: bool,
        mut out: Option<&mut Vec<u8>>,
    ) -> Result<usize, Corrupt> {
        let mut rest = input;
        while let Some((run, behind)) = Run::split(rest) {
            rest = behind;
            let before = self.produced_bytes;
            self.produced_bytes += run.length();
            if self.produced_bytes > self.length {
                return Err(Corrupt);
            }
            match (run, &mut out) {
                (Run::Reference { distance, .. }, _) if distance > before => return Err(Corrupt),
                (_, None) => {}
                (Run::Literals(bytes), Some(out)) => out.extend_from_slice(bytes),
                (Run::Reference { length, distance }, Some(out)) => {
                    let start = out.len() - distance;
                    if distance >= length {
                        out.extend_from_within(start..start + length);
                    } else {
                        repeat(out, start, length);
                    }
                }
            }
        }
        if is_last && (!rest.is_empty() || self.produced_bytes != self.length) {
            return Err(Corrupt);
        }
        Ok(input.len() - rest.len())
    }
}

/// Expands an LZF back reference that overlaps its own output, by repeating the bytes of `out` from
/// `start` until `length` bytes are appended.
fn repeat(out: &mut Vec<u8>, start: usize, length: usize) {
    let end = out.len() + length;
    while out.len() < end {
        let count = (out.len() - start).min(end - out.len());
        out.extend_from_within(start..start + count);
    }
}

/// Computes the decompressed size of the LZF data `input` without decompressing it. Returns `None`
/// if it is truncated.
fn decompressed_bytes(input: &[u8]) -> Option<usize> {
    let mut bytes = 0;
    let mut rest = input;
    while !rest.is_empty() {
        let (run, behind) = Run::split(rest)?;
        rest = behind;
        bytes += run.length();
    }
    Some(bytes)
}

enum Run<'a> {
    Literals(&'a [u8]),
    Reference { length: usize, distance: usize },
}

impl<'a> Run<'a> {
    /// The number of bytes that this LZF run (literal or back reference) decompresses to.
    #[inline]
    fn length(&self) -> usize {
        match self {
            Run::Literals(literals) => literals.len(),
            Run::Reference { length, .. } => *length,
        }
    }

    /// Parses the first LZF run (literals or a back reference) and returns it with the rest of
    /// `input`. Returns `None` if `input` is empty or the run is truncated.
    #[inline]
    fn split(input: &'a [u8]) -> Option<(Run<'a>, &'a [u8])> {
        let (&control, rest) = input.split_first()?;
        if usize::from(control) < LITERALS_MAX {
            let (literals, rest) = rest.split_at_checked(usize::from(control) + 1)?;
            return Some((Run::Literals(literals), rest));
        }
        let (more, rest) = match control >> 5 {
            7 => rest.split_first().map(|(more, rest)| (usize::from(*more), rest))?,
            _ => (0, rest),
        };
        let (&lower, rest) = rest.split_first()?;
        let length = usize::from(control >> 5) + more + 2;
        let distance = (usize::from(control & 31) << 8 | usize::from(lower)) + 1;
        Some((Run::Reference { length, distance }, rest))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn compression_must_save_four_bytes() {
        assert_eq!(compress(&[b'a'; 20]), None);
        assert_eq!(compress(&[b'a'; 21]).map(|bytes| bytes.len()), Some(1 + 1 + 3));
        assert_eq!(compress(b"abcdefghijklmnopqrstuvwxyz0123456789"), None);
        // One reference of five bytes saves two.
        assert_eq!(compress(b"abcdefghijklmnopqrstuabcde"), None);
        assert!(compress(b"abcdefghijklmnopqrstuabcdefghij").is_some());
        assert_eq!(compress(b""), None);
    }

    #[test]
    fn references_may_overlap_their_output() {
        // "ab", then a reference of length 7 at distance 2.
        assert_eq!(decompress(&[1, b'a', b'b', 5 << 5, 1], 9).unwrap(), b"ababababa");
    }

    #[test]
    fn invalid_streams_are_rejected() {
        for (stream, length) in [
            (&b""[..], 1),
            (&[0], 1),
            (&[1, b'a'], 2),
            (&[0, b'a'], 2),
            (&[0, b'a'], 0),
            (&[1 << 5, 0], 3),
            (&[0, b'a', 1 << 5, 1], 4),
            (&[0, b'a', 7 << 5, 0], 10),
            (&[0, b'a'], usize::MAX),
        ] {
            assert_eq!(decompress(stream, length), Err(Corrupt), "{stream:?}");
        }
        assert_eq!(decompress(b"", 0).unwrap(), b"");
    }

    #[test]
    fn long_inputs_round_trip() {
        let long: Vec<u8> = (0..300_000u32).flat_map(|n| (n / 7 % 5000).to_le_bytes()).collect();
        let compressed = compress(&long).expect("it repeats");
        assert!(compressed.len() < long.len() / 2, "{}", compressed.len());
        assert!(decompress(&compressed, long.len()).unwrap() == long);
        let zeros = vec![0; 1 << 20];
        let compressed = compress(&zeros).expect("it repeats");
        assert!(compressed.len() < 13_000, "{}", compressed.len());
        assert!(decompress(&compressed, zeros.len()).unwrap() == zeros);
    }

    proptest! {
        #[test]
        fn compression_round_trips(
            input in prop::collection::vec(0u8..4, 0..3000), spread in 1u8..90,
        ) {
            let input: Vec<u8> = input.iter().map(|byte| byte.wrapping_mul(spread)).collect();
            if let Some(compressed) = compress(&input) {
                prop_assert!(compressed.len() + SAVING_BYTES_MIN <= input.len());
                prop_assert_eq!(decompress(&compressed, input.len()), Ok(input));
            }
        }

        #[test]
        fn decompression_never_panics(
            input in prop::collection::vec(any::<u8>(), 0..300), length in 0usize..3000,
        ) {
            for length in [Some(length), decompressed_bytes(&input)].into_iter().flatten() {
                if let Ok(output) = decompress(&input, length) {
                    prop_assert_eq!(output.len(), length);
                }
            }
        }
    }
}
