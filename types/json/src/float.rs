//! The narrow float types in which Redis stores arrays of numbers.
//!
//! Documents here hold only 64-bit floats. A narrow one becomes the number that Redis prints for it.

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum FloatType {
    Bf16,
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
                let mut spellings = (0..5).map(|places| parsed(format!("{beyond_tie:.places$e}")));
                spellings.find(|it| self.round(*it) == Some(rounded)).unwrap_or(rounded)
            }
            _ => rounded,
        })
    }

    fn round(self, number: f64) -> Option<f64> {
        let (fraction_bits, exponent_max) = match self {
            FloatType::Bf16 => (7, 127),
            FloatType::F16 => (10, 15),
            FloatType::F32 => (23, 127),
            FloatType::F64 => return number.is_finite().then_some(number),
        };
        let exponent = (number.to_bits() >> 52 & 0x7ff) as i32 - 1023;
        let unit = 2f64.powi(exponent.max(1 - exponent_max) - fraction_bits);
        let rounded = (number / unit).round_ties_even() * unit;
        (rounded.abs() < 2f64.powi(exponent_max + 1)).then_some(rounded)
    }
}

pub fn from_f16_bits(bits: u16) -> f64 {
    let fraction = f64::from(bits & 0x3ff);
    let magnitude = match bits >> 10 & 0x1f {
        0 => fraction * 2f64.powi(-24),
        31 => f64::NAN,
        exponent => (1024.0 + fraction) * 2f64.powi(i32::from(exponent) - 25),
    };
    if bits >> 15 == 0 { magnitude } else { -magnitude }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_f16_is_narrowed_to_a_spelling_of_itself() {
        for number in (0..=u16::MAX).step_by(7).map(from_f16_bits).filter(|it| it.is_finite()) {
            let spelling = FloatType::F16.narrow(number).unwrap();
            assert_eq!(FloatType::F16.round(spelling), Some(number));
        }
        assert_eq!(FloatType::F16.narrow(0.3330078125), Some(0.333));
        assert_eq!(FloatType::F16.narrow(65520.0), None);
    }
}
