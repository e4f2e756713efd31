//! The hash functions that a pool can be configured with. They match nutcracker's, which sometimes
//! deviate from the algorithms they are named after. Existing data depends on those quirks, so they
//! are kept.
//!
//! Where nutcracker reads a byte as a C `char`, values above 127 are negative here, as on x86. (On
//! ARM, `char` is unsigned, so nutcracker places such keys differently there.)
//!
//! Sources: twitter/twemproxy 0.5.0, `src/hashkit`, and its observed behaviour; for the algorithms,
//! Bob Jenkins's "Hash Functions for Hash Table Lookup" and `lookup3.c`, Austin Appleby's
//! MurmurHash2, Paul Hsieh's "Hash Functions", and Landon Curt Noll's FNV pages.

use std::num::Wrapping;

use md5::{Digest, Md5};
use ringfort_resp::slot::crc16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HashFunction {
    OneAtATime,
    Md5,
    Crc16,
    /// Fifteen bits of the CRC-32, as in libmemcached. Ketama spreads servers over all 32 bits, so
    /// in combination nearly every key goes to the same server.
    Crc32,
    /// Hash keys with all 32 bits of the CRC-32 (nutcracker's `crc32a`).
    Crc32a,
    Fnv1_64,
    /// Hash keys with 64-bit FNV-1a (`fnv1a_64`), which is nutcracker's default.
    #[default]
    Fnv1a64,
    Fnv1_32,
    Fnv1a32,
    Hsieh,
    Murmur,
    Jenkins,
}

impl HashFunction {
    const NAMES: [(&str, HashFunction); 12] = [
        ("one_at_a_time", HashFunction::OneAtATime),
        ("md5", HashFunction::Md5),
        ("crc16", HashFunction::Crc16),
        ("crc32", HashFunction::Crc32),
        ("crc32a", HashFunction::Crc32a),
        ("fnv1_64", HashFunction::Fnv1_64),
        ("fnv1a_64", HashFunction::Fnv1a64),
        ("fnv1_32", HashFunction::Fnv1_32),
        ("fnv1a_32", HashFunction::Fnv1a32),
        ("hsieh", HashFunction::Hsieh),
        ("murmur", HashFunction::Murmur),
        ("jenkins", HashFunction::Jenkins),
    ];

    /// Returns the hash function whose configuration name is `word`.
    pub fn named(word: &str) -> Option<HashFunction> {
        HashFunction::NAMES.iter().find(|(name, _)| *name == word).map(|(_, function)| *function)
    }

    /// Hashes `key`. An empty key hashes to 0 with every function.
    pub(super) fn hash(self, key: &[u8]) -> u32 {
        if key.is_empty() {
            return 0;
        }
        match self {
            HashFunction::OneAtATime => one_at_a_time(key),
            HashFunction::Md5 => md5_words(key)[0],
            HashFunction::Crc16 => crc16_with_overflow(key),
            HashFunction::Crc32 => crc32fast::hash(key) >> 16 & 0x7fff,
            HashFunction::Crc32a => crc32fast::hash(key),
            HashFunction::Fnv1_64 => fnv1(key, FNV_64),
            HashFunction::Fnv1a64 => fnv1a(key, FNV_64),
            HashFunction::Fnv1_32 => fnv1(key, FNV_32),
            HashFunction::Fnv1a32 => fnv1a(key, FNV_32),
            HashFunction::Hsieh => hsieh(key),
            HashFunction::Murmur => murmur(key),
            HashFunction::Jenkins => jenkins(key),
        }
    }
}

/// An MD5 digest as four little-endian numbers.
pub(super) fn md5_words(bytes: &[u8]) -> [u32; 4] {
    let digest = Md5::digest(bytes);
    std::array::from_fn(|at| little_endian(&digest[at * 4..at * 4 + 4]))
}

/// Reads up to four bytes as a little-endian number. Missing bytes count as 0.
fn little_endian(bytes: &[u8]) -> u32 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u32::from(*byte))
}

/// Sign-extends a byte to 32 bits, like a signed C `char`.
fn signed(byte: u8) -> u32 {
    byte as i8 as u32
}

fn one_at_a_time(key: &[u8]) -> u32 {
    let mut hash = Wrapping(0);
    for byte in key {
        hash += signed(*byte);
        hash += hash << 10;
        hash ^= hash >> 6;
    }
    hash += hash << 3;
    hash ^= hash >> 11;
    hash += hash << 15;
    hash.0
}

/// CRC16-XMODEM computed in 32 bits: bits shifted out of the lower 16 remain in the upper 16.
fn crc16_with_overflow(key: &[u8]) -> u32 {
    key.iter().fold(0, |crc: u32, byte| crc << 8 ^ u32::from(crc16(&[(crc >> 8) as u8 ^ byte])))
}

/// An FNV offset basis and prime.
type Fnv = (u32, u32);

const FNV_32: Fnv = (0x811c_9dc5, 0x0100_0193);

/// The 64-bit FNV parameters, truncated. Only the low 32 bits of the hash are used, and they do not
/// depend on the parameters' high bits.
const FNV_64: Fnv = (0xcbf2_9ce4_8422_2325_u64 as u32, 0x0100_0000_01b3_u64 as u32);

fn fnv1(key: &[u8], (start, prime): Fnv) -> u32 {
    key.iter().fold(start, |hash, byte| hash.wrapping_mul(prime) ^ signed(*byte))
}

fn fnv1a(key: &[u8], (start, prime): Fnv) -> u32 {
    key.iter().fold(start, |hash, byte| (hash ^ signed(*byte)).wrapping_mul(prime))
}

/// SuperFastHash with two deviations: the initial value is 0 instead of the key length, and a
/// single trailing byte is unsigned.
fn hsieh(key: &[u8]) -> u32 {
    let mut hash = Wrapping(0);
    let blocks = key.chunks_exact(4);
    let rest = blocks.remainder();
    for block in blocks {
        hash += little_endian(&block[..2]);
        hash ^= hash << 16 ^ Wrapping(little_endian(&block[2..]) << 11);
        hash += hash >> 11;
    }
    match *rest {
        [first, second, third] => {
            hash += little_endian(&[first, second]);
            hash ^= hash << 16;
            hash ^= signed(third) << 18;
            hash += hash >> 11;
        }
        [first, second] => {
            hash += little_endian(&[first, second]);
            hash ^= hash << 11;
            hash += hash >> 17;
        }
        [only] => {
            hash += u32::from(only);
            hash ^= hash << 10;
            hash += hash >> 1;
        }
        _ => {}
    }
    hash ^= hash << 3;
    hash += hash >> 5;
    hash ^= hash << 4;
    hash += hash >> 17;
    hash ^= hash << 25;
    hash += hash >> 6;
    hash.0
}

/// MurmurHash2 with a seed derived from the key length.
fn murmur(key: &[u8]) -> u32 {
    let seed = (key.len() as u32).wrapping_mul(0xdead_beef);
    ringfort_collections::murmur::hash32(key, seed)
}

/// `hashlittle` from lookup3, with an initial value of 13.
///
/// Each step of the original updates one of three variables, and the next step does the same to the
/// next variable. This version rotates the variables instead.
fn jenkins(key: &[u8]) -> u32 {
    let start = 0xdead_beef_u32.wrapping_add(key.len() as u32).wrapping_add(13);
    let [mut a, mut b, mut c] = [start; 3];
    for (at, block) in key.chunks(12).enumerate() {
        if at > 0 {
            for bits in [4, 6, 8, 16, 19, 4] {
                (a, b, c) = (b, c.wrapping_add(b), a.wrapping_sub(c) ^ c.rotate_left(bits));
            }
        }
        let mut words = block.chunks(4).map(little_endian);
        for number in [&mut a, &mut b, &mut c] {
            *number = number.wrapping_add(words.next().unwrap_or(0));
        }
    }
    for bits in [14, 11, 25, 16, 4, 14, 24] {
        (c, a, b) = (a, b, (c ^ b).wrapping_sub(b.rotate_left(bits)));
    }
    b
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(function: HashFunction, key: &str, hash: u32) {
        assert_eq!(function.hash(key.as_bytes()), hash, "{function:?} of {key}");
    }

    /// Checks the published test vectors of the functions that nutcracker did not modify.
    #[test]
    fn hashes_match_published_test_vectors() {
        check(HashFunction::Crc32a, "123456789", 0xcbf4_3926);
        check(HashFunction::Md5, "abc", u32::from_le_bytes([0x90, 0x01, 0x50, 0x98]));
        check(HashFunction::Fnv1a32, "foobar", 0xbf9c_f968);
        check(HashFunction::Fnv1a64, "foobar", 0x8594_4171_f739_67e8_u64 as u32);
        check(HashFunction::Fnv1_32, "foobar", 0x31f0_b262);
        check(HashFunction::Fnv1_64, "foobar", 0x340d_8765_a4dd_a9c2_u64 as u32);
        check(HashFunction::OneAtATime, "a", 0xca2e_9442);
    }

    #[test]
    fn hash_function_names_round_trip() {
        for (name, function) in HashFunction::NAMES {
            assert_eq!(HashFunction::named(name), Some(function));
        }
        assert_eq!(HashFunction::named("FNV1A_64"), None);
    }
}
