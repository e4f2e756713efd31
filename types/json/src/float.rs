//! The narrow float types in which Redis stores arrays of numbers.
//!
//! Documents here hold only 64-bit floats. A narrow one becomes the number that Redis prints for it.

use ringfort_collections::float16::{f16, to_bf16, to_f16};

/// The most significant digits with which a 16-bit float is printed.
const DIGITS_MAX: usize = 5;

/// The precision of an array of numbers, as the FPHA option of JSON.SET or a CBOR tag gives it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum FloatType {
    /// bfloat16: the range of `F32`, with 7 bits of fraction.
    Bf16,
    /// IEEE 754 binary16.
    F16,
    F32,
    F64,
}

impl FloatType {
    /// Rounds to this type, and returns the result as Redis prints it, unless it overflows.
    pub fn narrow(self, number: f64) -> Option<f64> {
        let rounded = self.round(number)?;
        let parsed = |text: String| text.parse().expect("a printed float");
        Some(match self {
            FloatType::F32 => parsed(format!("{:e}", rounded as f32)),
            FloatType::Bf16 | FloatType::F16 if rounded.fract() != 0.0 => {
                // Unlike `format!`, Redis rounds a tie away from zero.
                let beyond_tie = rounded * (1.0 + 4.0 * f64::EPSILON);
                let mut spellings =
                    (0..DIGITS_MAX).map(|places| parsed(format!("{beyond_tie:.places$e}")));
                spellings.find(|spelling| self.round(*spelling) == Some(rounded)).unwrap_or(rounded)
            }
            _ => rounded,
        })
    }

    fn round(self, number: f64) -> Option<f64> {
        let rounded = match self {
            FloatType::Bf16 => to_bf16(number).to_f64(),
            FloatType::F16 => to_f16(number).to_f64(),
            FloatType::F32 => f64::from(number as f32),
            FloatType::F64 => number,
        };
        Some(rounded).filter(|rounded| rounded.is_finite())
    }
}

pub fn from_f16_bits(bits: u16) -> f64 {
    f16::from_bits(bits).to_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_f16_is_narrowed_to_a_spelling_of_itself() {
        for number in (0..=u16::MAX).step_by(7).map(from_f16_bits).filter(|it| it.is_finite()) {
            let spelling = FloatType::F16.narrow(number).unwrap();
            assert_eq!(FloatType::F16.round(spelling), Some(number), "spelled as {spelling}");
        }
        assert_eq!(FloatType::F16.narrow(0.3330078125), Some(0.333), "the shortest spelling");
        assert_eq!(FloatType::F16.narrow(65520.0), None, "65520 must overflow");
    }

    #[test]
    fn a_number_next_to_a_tie_rounds_to_the_nearer_value() {
        for (float_type, step) in [(FloatType::F16, 1.0 / 1024.0), (FloatType::Bf16, 1.0 / 128.0)] {
            let (down_to_even, up_to_even): (f64, f64) = (1.0 + 0.5 * step, 1.0 + 1.5 * step);
            assert_eq!(float_type.round(down_to_even), Some(1.0));
            assert_eq!(float_type.round(down_to_even.next_up()), Some(1.0 + step));
            assert_eq!(float_type.round(-up_to_even.next_down()), Some(-1.0 - step));
            assert_eq!(float_type.round(1e-300), Some(0.0));
            assert_eq!(float_type.round(1e300), None);
        }
    }
}
