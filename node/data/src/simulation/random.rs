//! The simulation's source of randomness.

use std::ops::RangeInclusive;

use ringfort_store::random::next_random;

pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Random {
        let mut random = Random((seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        // Neighbouring seeds differ in few bits at first.
        Random(random.next() | 1)
    }

    pub fn next(&mut self) -> u64 {
        next_random(&mut self.0)
    }

    pub fn fork(&mut self) -> Random {
        Random::new(self.next() >> 1)
    }

    pub fn within(&mut self, range: RangeInclusive<usize>) -> usize {
        range.start() + (self.next() >> 32) as usize % (range.end() - range.start() + 1)
    }

    pub fn percent(&mut self, percent: usize) -> bool {
        self.within(0..=99) < percent
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.within(0..=choices.len() - 1)]
    }
}
