//! The random IDs of members and shards, and terms.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use super::words::one_word;

/// Identifies a node together with its stored state. A node that loses the state gets a new ID
/// (rule 16).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberId(pub u64);

/// Identifies a primary and its replicas across failovers. Terms of different shards are unrelated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShardId(pub u64);

macro_rules! hexadecimal {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, ParseIntError> {
                u64::from_str_radix(text, 16).map($name)
            }
        }
    )*};
}

hexadecimal!(MemberId, ShardId);

/// The period of at most one primary. The nonce makes the terms of simultaneous candidates differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term {
    pub counter: u64,
    pub nonce: u64,
}

impl Term {
    /// Returns a higher term. The lower half of its nonce is that of the `candidate`'s ID.
    pub(super) fn next(self, candidate: MemberId, random: u64) -> Term {
        let nonce = random << 32 | u64::from(candidate.0 as u32);
        Term { counter: self.counter.saturating_add(1), nonce }
    }

    pub(super) fn was_begun_by(self, candidate: MemberId) -> bool {
        self.nonce as u32 == candidate.0 as u32
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.counter, self.nonce)
    }
}

impl FromStr for Term {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        let (counter, nonce) = text.split_once('-').unwrap_or((text, ""));
        Ok(Term { counter: counter.parse()?, nonce: u64::from_str_radix(nonce, 16)? })
    }
}

one_word!(MemberId, ShardId, Term);

/// A SplitMix64 generator, so that one seed determines all IDs, nonces and delays.
#[derive(Debug)]
pub(super) struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}
