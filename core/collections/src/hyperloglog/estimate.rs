//! Estimates the cardinality from the registers, using Ertl's improved raw estimator.

use super::{REGISTERS, Registers, VALUE_BITS};
use crate::simd;

/// The maximum value of a HyperLogLog register, 51.
const VALUE_MAX: usize = VALUE_BITS as usize + 1;

/// The bias correction constant of the HyperLogLog estimator: 1 / (2 ln 2).
const ALPHA: f64 = std::f64::consts::LOG2_E / 2.0;

/// The number of HyperLogLog registers that have each value.
pub(super) struct Histogram {
    counts: [usize; 64],
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram { counts: [0; 64] }
    }
}

impl Histogram {
    pub(super) fn of(registers: &Registers) -> Histogram {
        let mut histogram = Histogram::default();
        simd::count_values(registers, &mut histogram.counts);
        histogram
    }

    /// Adds `registers` to the histogram's count of HyperLogLog registers that have the six-bit
    /// `value`.
    #[inline]
    pub(super) fn add(&mut self, value: u8, registers: usize) {
        self.counts[value as usize & 63] += registers;
    }

    pub(super) fn estimate(&self) -> u64 {
        let registers = REGISTERS as f64;
        let share = |count: usize| count as f64 / registers;
        let mut sum = registers * tau(share(REGISTERS.saturating_sub(self.counts[VALUE_MAX])));
        for value in (1..VALUE_MAX).rev() {
            sum = (sum + self.counts[value] as f64) * 0.5;
        }
        sum += registers * sigma(share(self.counts[0]));
        (ALPHA * registers * registers / sum).round() as u64
    }
}

/// The HyperLogLog estimator's correction term for registers at the maximum value (Ertl's τ).
/// `share` is the fraction of registers below the maximum.
fn tau(share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let (mut root, mut weight, mut sum) = (share, 1.0, 1.0 - share);
    loop {
        root = root.sqrt();
        weight *= 0.5;
        let before = sum;
        sum -= (1.0 - root).powi(2) * weight;
        if sum == before {
            return sum / 3.0;
        }
    }
}

/// The HyperLogLog estimator's correction term for registers that are zero (Ertl's σ). `share` is
/// the fraction of such registers.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight, mut sum) = (share, 1.0, share);
    loop {
        power *= power;
        let before = sum;
        sum += power * weight;
        weight += weight;
        if sum == before {
            return sum;
        }
    }
}
