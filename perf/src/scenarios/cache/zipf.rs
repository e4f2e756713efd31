//! Seeded Zipf-distributed ranks, in constant time and memory.
//!
//! Rejection-inversion, after Hörmann and Derflinger, "Rejection-inversion to generate variates
//! from monotone discrete distributions" (1996).

use crate::generator::Random;

pub const EXPONENT: f64 = 0.99;

pub struct Zipf {
    random: Random,
    /// The lower bound of the range of [`integral`] from which Zipf ranks are sampled. It gives
    /// rank 1 exactly its weight.
    low: f64,
    high: f64,
}

impl Zipf {
    pub fn new(ranks: u64, seed: u64) -> Zipf {
        let (low, high) = (integral(1.5) - 1.0, integral(ranks as f64 + 0.5));
        Zipf { random: Random::new(seed), low, high }
    }

    /// Draws a Zipf-distributed random rank, from 1 to the number of ranks, with a probability
    /// proportional to `rank ^ -EXPONENT`.
    pub fn draw(&mut self) -> u64 {
        const STEPS: u64 = 1 << 32;
        loop {
            let uniform = self.random.below(STEPS) as f64 / STEPS as f64;
            let area = self.low + uniform * (self.high - self.low);
            let rank = (area * (1.0 - EXPONENT)).powf(1.0 / (1.0 - EXPONENT)).round().max(1.0);
            if area >= integral(rank + 0.5) - rank.powf(-EXPONENT) {
                return rank as u64;
            }
        }
    }
}

/// An antiderivative of `x ^ -EXPONENT`.
fn integral(x: f64) -> f64 {
    x.powf(1.0 - EXPONENT) / (1.0 - EXPONENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_are_drawn_in_proportion_to_their_weights() {
        const DRAWS: usize = 200_000;
        let mut zipf = Zipf::new(10, 1);
        let mut counts = [0; 10];
        (0..DRAWS).for_each(|_| counts[zipf.draw() as usize - 1] += 1);
        let weights = (1..=10).map(|rank| f64::from(rank).powf(-EXPONENT));
        let total: f64 = weights.clone().sum();
        for (count, weight) in counts.into_iter().zip(weights) {
            let ratio = f64::from(count) / (DRAWS as f64 * weight / total);
            assert!((0.95..1.05).contains(&ratio), "{counts:?}");
        }
    }
}
