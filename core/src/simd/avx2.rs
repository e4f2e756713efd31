//! The AVX2 versions of the functions in [`super`].
//!
//! Vectors are converted from and to byte arrays by value, so there are no raw pointers.
//!
//! Source: Muła, Kurz and Lemire, "Faster Population Counts Using AVX2 Instructions" (2018), for
//! counting bits by table lookup.

use super::scalar;
use std::arch::x86_64::*;

const LANES: usize = 32;

#[target_feature(enable = "avx2,popcnt")]
pub(super) fn count_ones(bytes: &[u8]) -> usize {
    /// Each vector adds at most 8 to a lane, which must stay below 256.
    const BLOCK_VECTORS: usize = 16;
    let ones_of_nibble = load(std::array::from_fn(|lane| (lane % 16).count_ones() as u8));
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
