//! The AVX2 versions of the functions in [`super`].
//!
//! Vectors are converted from and to byte arrays by value, so there are no raw pointers.
//!
//! Source: Muła, Kurz and Lemire, "Faster Population Counts Using AVX2 Instructions" (2018), for
//! counting bits by table lookup.

use std::arch::x86_64::*;

use super::{RunStart, scalar};

const LANES: usize = 32;

/// The size of one vector of six-bit values when they are packed.
const PACKED_BYTES: usize = LANES * 6 / 8;

#[target_feature(enable = "avx2,popcnt")]
pub(super) fn count_ones(bytes: &[u8]) -> usize {
    /// Each vector adds at most 8 to a lane, which must stay below 256.
    const BLOCK_VECTORS: usize = 16;
    let ones_of_nibble = load([
        0, 1, 1, 2, 1, 2, 2, 3, 1, 2, 2, 3, 2, 3, 3, 4, //
        0, 1, 1, 2, 1, 2, 2, 3, 1, 2, 2, 3, 2, 3, 3, 4,
    ]);
    let look_up = |nibbles| _mm256_shuffle_epi8(ones_of_nibble, and(nibbles, splat(0x0f)));
    let (vectors, _) = bytes.as_chunks::<LANES>();
    let (blocks, _) = vectors.as_chunks::<BLOCK_VECTORS>();
    let mut total = splat(0);
    for block in blocks {
        let mut ones = splat(0);
        for vector in block {
            let vector = load(*vector);
            let both = _mm256_add_epi8(look_up(vector), look_up(_mm256_srli_epi16::<4>(vector)));
            ones = _mm256_add_epi8(ones, both);
        }
        total = _mm256_add_epi64(total, word_sums(ones));
    }
    sum_words(total) + scalar::count_ones(&bytes[size_of_val(blocks)..])
}

#[target_feature(enable = "avx2,popcnt")]
pub(super) fn find_other_byte(bytes: &[u8], skipped: u8) -> Option<usize> {
    let (vectors, _) = bytes.as_chunks::<LANES>();
    let mut start = 0;
    for block in vectors.as_chunks::<4>().0 {
        let mut differences = splat(0);
        for vector in block {
            differences = or(differences, _mm256_xor_si256(load(*vector), splat(skipped)));
        }
        if _mm256_testz_si256(differences, differences) == 0 {
            break;
        }
        start += size_of_val(block);
    }
    Some(start + scalar::find_other_byte(&bytes[start..], skipped)?)
}

/// The compiler vectorizes the scalar loop, here with 32-byte vectors.
#[target_feature(enable = "avx2,popcnt")]
pub(super) fn pairwise(result: &mut [u8], source: &[u8], operation: impl Fn(u8, u8) -> u8) {
    scalar::pairwise(result, source, operation)
}

#[target_feature(enable = "avx2,popcnt")]
pub(super) fn max_with_packed(values: &mut [u8], packed: &[u8]) {
    // A shuffle cannot cross the halves of a vector. So the low half gets packed bytes 0 to 15 and
    // the high half 8 to 23, and the shuffle gives each group of three bytes a 32-bit word.
    let spread = load([
        0, 1, 2, 0, 3, 4, 5, 0, 6, 7, 8, 0, 9, 10, 11, 0, //
        4, 5, 6, 0, 7, 8, 9, 0, 10, 11, 12, 0, 13, 14, 15, 0,
    ]);
    let byte_of = |words, byte: i32| and(words, _mm256_set1_epi32(0x3f << (8 * byte)));
    let mut done = 0;
    let vectors = values.as_chunks_mut::<LANES>().0.iter_mut();
    for (vector, bytes) in vectors.zip(packed.as_chunks::<PACKED_BYTES>().0) {
        let (low, high) = (load_half(&bytes[..16]), load_half(&bytes[8..]));
        let words = _mm256_shuffle_epi8(_mm256_set_m128i(high, low), spread);
        let unpacked = or(
            or(byte_of(words, 0), byte_of(_mm256_slli_epi32::<2>(words), 1)),
            or(
                byte_of(_mm256_slli_epi32::<4>(words), 2),
                byte_of(_mm256_slli_epi32::<6>(words), 3),
            ),
        );
        *vector = store(_mm256_max_epu8(load(*vector), unpacked));
        done += 1;
    }
    scalar::max_with_packed(&mut values[done * LANES..], &packed[done * PACKED_BYTES..])
}

#[target_feature(enable = "avx2,popcnt")]
pub(super) fn pack(values: &[u8], packed: &mut [u8]) {
    let drop_fourth_bytes = load([
        0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, 0, 0, 0, 0, //
        0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, 0, 0, 0, 0,
    ]);
    let join_halves = _mm256_setr_epi32(0, 1, 2, 4, 5, 6, 0, 0);
    let mut done = 0;
    let vectors = values.as_chunks::<LANES>().0.iter();
    for (vector, bytes) in vectors.zip(packed.as_chunks_mut::<PACKED_BYTES>().0) {
        // Multiply-adds join neighbours: 6 and 6 bits, then 12 and 12 bits.
        let vector = and(load(*vector), splat(0x3f));
        let pairs = _mm256_maddubs_epi16(vector, _mm256_set1_epi16(1 << 6 << 8 | 1));
        let words = _mm256_madd_epi16(pairs, _mm256_set1_epi32(1 << 12 << 16 | 1));
        let halves = _mm256_shuffle_epi8(words, drop_fourth_bytes);
        let joined = store(_mm256_permutevar8x32_epi32(halves, join_halves));
        bytes.copy_from_slice(&joined[..PACKED_BYTES]);
        done += 1;
    }
    scalar::pack(&values[done * LANES..], &mut packed[done * PACKED_BYTES..])
}

/// Nearly all registers of a HyperLogLog are close to the smallest one. Comparisons count the
/// values in that window, and the others are counted one by one.
#[target_feature(enable = "avx2,popcnt")]
pub(super) fn count_values(values: &[u8], counts: &mut [usize; 64]) {
    const WINDOW: usize = 12;
    /// Each vector adds at most 1 to a lane, which must stay below 256.
    const BLOCK_VECTORS: usize = 128;
    let (vectors, rest) = values.as_chunks::<LANES>();
    for block in vectors.chunks(BLOCK_VECTORS) {
        let least = block.as_flattened().iter().fold(u8::MAX, |least, value| least.min(*value));
        let mut tallies = [splat(0); WINDOW];
        for vector in block {
            let offsets = _mm256_sub_epi8(load(*vector), splat(least));
            for (offset, tally) in tallies.iter_mut().enumerate() {
                // A lane that compares equal is -1.
                *tally = _mm256_sub_epi8(*tally, _mm256_cmpeq_epi8(offsets, splat(offset as u8)));
            }
            // The addition sets the top bit of each offset beyond the window.
            let mut outliers = top_bits(_mm256_adds_epu8(offsets, splat(0x80 - WINDOW as u8)));
            while outliers != 0 {
                counts[usize::from(vector[outliers.trailing_zeros() as usize] & 0x3f)] += 1;
                outliers &= outliers - 1;
            }
        }
        for (offset, tally) in tallies.into_iter().enumerate() {
            counts[(usize::from(least) + offset) & 0x3f] += sum_words(word_sums(tally));
        }
    }
    scalar::count_values(rest, counts)
}

/// Adds up the run lengths of one vector at a time. The opcodes are `00nnnnnn`, `1vvvvvnn` and the
/// long `01nnnnnn nnnnnnnn`, each for `n + 1` registers.
#[target_feature(enable = "avx2,popcnt")]
pub(super) fn skip_runs(runs: &[u8], index: usize) -> RunStart {
    let mut start = RunStart::default();
    // The extra byte completes a long opcode that starts in the last lane.
    while let Some([bytes @ .., extra]) = runs[start.at..].first_chunk::<{ LANES + 1 }>() {
        let bytes = load(*bytes);
        let long = long_opcodes(top_bits(_mm256_cmpeq_epi8(and(bytes, splat(0xc0)), splat(0x40))));
        let (is_long, is_second) = (lanes_of(long), lanes_of(long << 1));
        let lengths = and(bytes, _mm256_blendv_epi8(splat(0x3f), splat(0x03), bytes));
        let low = _mm256_add_epi8(_mm256_andnot_si256(is_long, lengths), splat(1));
        let low = word_sums(_mm256_blendv_epi8(low, bytes, is_second));
        let high = _mm256_slli_epi64::<8>(word_sums(and(is_long, lengths)));
        let overhang = (long >> (LANES - 1)) as usize;
        let first =
            start.first + sum_words(_mm256_add_epi64(low, high)) + overhang * usize::from(*extra);
        if first > index {
            break;
        }
        let at = start.at + LANES + overhang;
        let last_bytes = if long >> (LANES - 2) == 0 { 1 } else { 2 };
        start = RunStart { first, at, before: at - last_bytes };
    }
    start
}

/// Takes the positions of the bytes that look like the start of a long opcode, and returns those
/// that are. A second byte can look like a first, so among consecutive candidates every other one
/// counts.
#[inline(always)]
fn long_opcodes(candidates: u32) -> u32 {
    const EVEN: u32 = 0x5555_5555;
    let even_starts = candidates & !(candidates << 1) & EVEN;
    // The carry clears each sequence that starts at an even position.
    let from_odd = candidates & candidates.wrapping_add(even_starts);
    (candidates & !from_odd & EVEN) | (from_odd & !EVEN)
}

/// Returns the top bit of each lane.
#[inline]
#[target_feature(enable = "avx2")]
fn top_bits(vector: __m256i) -> u32 {
    _mm256_movemask_epi8(vector) as u32
}

/// Returns a vector that has all ones in the lanes whose bit in `bits` is set.
#[inline]
#[target_feature(enable = "avx2")]
fn lanes_of(bits: u32) -> __m256i {
    const ONES: i64 = 0x0101_0101_0101_0101;
    let byte_of_lane = _mm256_setr_epi64x(0, ONES, 2 * ONES, 3 * ONES);
    let bit_of_lane = _mm256_set1_epi64x(i64::from_le_bytes([1, 2, 4, 8, 16, 32, 64, 128]));
    let bytes = _mm256_shuffle_epi8(_mm256_set1_epi32(bits as i32), byte_of_lane);
    _mm256_cmpeq_epi8(and(bytes, bit_of_lane), bit_of_lane)
}

#[inline(always)]
fn load_half(bytes: &[u8]) -> __m128i {
    let bytes: [u8; 16] = bytes.try_into().expect("half a vector");
    // SAFETY: both types are 16 bytes without padding, and any bit pattern is a valid vector.
    unsafe { std::mem::transmute(bytes) }
}

#[inline(always)]
fn load(bytes: [u8; LANES]) -> __m256i {
    // SAFETY: both types are 32 bytes without padding, and any bit pattern is a valid vector.
    unsafe { std::mem::transmute(bytes) }
}

#[inline(always)]
fn store(vector: __m256i) -> [u8; LANES] {
    // SAFETY: both types are 32 bytes without padding, and any bit pattern is a valid byte array.
    unsafe { std::mem::transmute(vector) }
}

#[inline]
#[target_feature(enable = "avx2")]
fn splat(byte: u8) -> __m256i {
    _mm256_set1_epi8(byte as i8)
}

#[inline]
#[target_feature(enable = "avx2")]
fn and(one: __m256i, other: __m256i) -> __m256i {
    _mm256_and_si256(one, other)
}

#[inline]
#[target_feature(enable = "avx2")]
fn or(one: __m256i, other: __m256i) -> __m256i {
    _mm256_or_si256(one, other)
}

/// Replaces each 64-bit word with the sum of its bytes.
#[inline]
#[target_feature(enable = "avx2")]
fn word_sums(bytes: __m256i) -> __m256i {
    _mm256_sad_epu8(bytes, splat(0))
}

/// Adds up the four 64-bit words.
#[inline(always)]
fn sum_words(words: __m256i) -> usize {
    store(words).as_chunks().0.iter().map(|word| usize::from_le_bytes(*word)).sum()
}
