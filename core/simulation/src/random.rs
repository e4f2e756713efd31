//! Seeded random numbers.

use std::ops::RangeInclusive;

/// SplitMix64 (Steele, Lea and Flood, 2014).
pub type Random = Generator<false>;

/// `xorshift64*` (Vigna, 2016), on which the pinned seeds of the data node's simulations depend.
pub type Xorshift = Generator<true>;

pub struct Generator<const IS_XORSHIFT: bool>(u64);

impl Default for Random {
    fn default() -> Random {
        Random::new(0)
    }
}

const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

impl<const IS_XORSHIFT: bool> Generator<IS_XORSHIFT> {
    pub fn new(seed: u64) -> Self {
        // Xorshift's state must not be zero, and neighbouring seeds differ in few bits at first.
        let scramble = || Self((seed + 1).wrapping_mul(GOLDEN_RATIO) | 1).next() | 1;
        Self(if IS_XORSHIFT { scramble() } else { seed })
    }

    #[allow(clippy::should_implement_trait, reason = "the sequence never ends")]
    pub fn next(&mut self) -> u64 {
        if IS_XORSHIFT {
            self.0 ^= self.0 >> 12;
            self.0 ^= self.0 << 25;
            self.0 ^= self.0 >> 27;
            return self.0.wrapping_mul(0x2545_f491_4f6c_dd1d);
        }
        self.0 = self.0.wrapping_add(GOLDEN_RATIO);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub fn fork(&mut self) -> Self {
        Self::new(self.next() >> 1)
    }

    /// Returns 0 if `bound` is 0. Xorshift uses only its upper 32 bits, which are the better ones.
    pub fn below(&mut self, bound: u64) -> u64 {
        let bits = if IS_XORSHIFT { self.next() >> 32 } else { self.next() };
        bits.checked_rem(bound).unwrap_or(0)
    }

    pub fn up_to(&mut self, max: u64) -> u64 {
        self.below(max + 1)
    }

    pub fn one_in(&mut self, cases: u64) -> bool {
        self.below(cases) == 0
    }

    pub fn per_mille(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    pub fn within(&mut self, range: RangeInclusive<usize>) -> usize {
        range.start() + self.index(range.end() - range.start() + 1)
    }

    pub fn percent(&mut self, percent: usize) -> bool {
        self.index(100) < percent
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }

    pub fn below_one_of(&mut self, bounds: &[u64]) -> u64 {
        let bound = self.pick(bounds);
        self.below(bound)
    }

    pub fn bytes<const N: usize>(&mut self) -> [u8; N] {
        let mut bytes = [0; N];
        for part in bytes.chunks_mut(8) {
            part.copy_from_slice(&self.next().to_le_bytes()[..part.len()]);
        }
        bytes
    }
}
