//! The checksum of RDB files and DUMP payloads: CRC-64 with Jones's polynomial, reflected, starting
//! at zero.
//!
//! Source: David T. Jones, "An Improved 64-bit Cyclic Redundancy Check for Protein Sequences";
//! `src/crc64.c` of Redis for the check value.

use crc_fast::{CrcAlgorithm, Digest};

/// Continues the CRC-64 checksum `seed` over `bytes`. Use a seed of 0 to start.
pub fn checksum(seed: u64, bytes: &[u8]) -> u64 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Redis, seed);
    digest.update(bytes);
    digest.finalize()
}

/// Computes the checksum of two concatenated parts from the checksum of each. Takes about 0.1 µs
/// per set bit in `second_bytes`, the length of the second part.
///
/// A checksum is the remainder of a polynomial whose coefficients are the input bits. Appending
/// bytes multiplies it by a power of x, which is composed from the repeated squares in [`POWERS`].
/// (`crc_fast::checksum_combine` uses matrix multiplication instead, and takes 190 µs.)
pub fn combine(first: u64, second: u64, second_bytes: u64) -> u64 {
    let mut shifted = first;
    let mut bytes = second_bytes;
    while bytes != 0 {
        shifted = multiply(shifted, POWERS[bytes.trailing_zeros() as usize]);
        bytes &= bytes - 1;
    }
    shifted ^ second
}

/// The CRC-64 polynomial without its highest term, reflected: the lowest bit is the coefficient of
/// x^63.
const POLYNOMIAL: u64 = 0xad93_d235_94c9_35a9_u64.reverse_bits();

/// Factors for combining CRC-64 checksums. Entry n is x^(8 * 2^n) modulo the CRC polynomial, the
/// factor for appending 2^n bytes.
const POWERS: [u64; 64] = {
    // x^8; x^0 is the highest bit.
    let mut power = 1 << (63 - 8);
    let mut powers = [power; 64];
    let mut index = 1;
    while index < powers.len() {
        power = multiply(power, power);
        powers[index] = power;
        index += 1;
    }
    powers
};

/// Multiplies two polynomials modulo the CRC polynomial.
const fn multiply(one: u64, mut other: u64) -> u64 {
    let mut product = 0;
    let mut bit = u64::BITS;
    while bit > 0 {
        bit -= 1;
        // Use a mask of all ones if the bit is set. A branch would be mispredicted half the time.
        product ^= other & (one >> bit & 1).wrapping_neg();
        other = other >> 1 ^ POLYNOMIAL & (other & 1).wrapping_neg();
    }
    product
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Continues the CRC-64 `seed` over `bytes` bit by bit, from its definition, as a reference for
    /// tests.
    fn model(seed: u64, bytes: &[u8]) -> u64 {
        bytes.iter().fold(seed, |checksum, byte| {
            (0..8).fold(checksum ^ u64::from(*byte), |state, _| {
                (state >> 1) ^ if state & 1 == 1 { POLYNOMIAL } else { 0 }
            })
        })
    }

    #[test]
    fn check_value_matches_redis() {
        assert_eq!(checksum(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(checksum(0, b""), 0);
        assert_eq!(combine(7, 0, 0), 7);
    }

    #[test]
    fn combine_handles_long_parts() {
        let long = vec![1; 3 << 20];
        let whole = checksum(checksum(0, b"front"), &long);
        assert_eq!(combine(checksum(0, b"front"), checksum(0, &long), 3 << 20), whole);
    }

    proptest! {
        #[test]
        fn checksum_matches_the_bitwise_definition(
            seed: u64, bytes in prop::collection::vec(any::<u8>(), 0..2000),
        ) {
            prop_assert_eq!(checksum(seed, &bytes), model(seed, &bytes));
        }

        #[test]
        fn checksums_of_parts_combine(
            first in prop::collection::vec(any::<u8>(), 0..600),
            second in prop::collection::vec(any::<u8>(), 0..600),
        ) {
            let whole = checksum(0, &[&first[..], &second].concat());
            prop_assert_eq!(checksum(checksum(0, &first), &second), whole);
            let parts = (checksum(0, &first), checksum(0, &second));
            prop_assert_eq!(combine(parts.0, parts.1, second.len() as u64), whole);
        }
    }
}
