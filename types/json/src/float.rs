//! The narrow float types in which Redis stores arrays of numbers.
//!
//! Documents here hold only 64-bit floats. A narrow one becomes the number that Redis prints for it.

// The fields of IEEE 754's binary64 and binary16 formats.
const F64_FRACTION_BITS: i32 = 52;
const F64_EXPONENT_MASK: u64 = 0x7ff;
const F64_EXPONENT_BIAS: i32 = 1023;
const F16_FRACTION_BITS: i32 = 10;
const F16_FRACTION_MASK: u16 = 0x3ff;
const F16_EXPONENT_MASK: u16 = 0x1f;
const F16_EXPONENT_BIAS: i32 = 15;
const F16_SIGN_MASK: u16 = 0x8000;
/// The leading 1 of a normal number, which is not stored, in units of the fraction's last bit.
const F16_IMPLICIT_ONE: f64 = 1024.0;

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
        let (fraction_bits, exponent_max) = match self {
            FloatType::Bf16 => (7, 127),
            FloatType::F16 => (10, 15),
            FloatType::F32 => (23, 127),
            FloatType::F64 => return if number.is_finite() { Some(number) } else { None },
        };
        let biased_exponent = (number.to_bits() >> F64_FRACTION_BITS) & F64_EXPONENT_MASK;
        let exponent = biased_exponent as i32 - F64_EXPONENT_BIAS;
        let unit = 2f64.powi(exponent.max(1 - exponent_max) - fraction_bits);
        let rounded = (number / unit).round_ties_even() * unit;
        if rounded.abs() < 2f64.powi(exponent_max + 1) { Some(rounded) } else { None }
    }
}

/// Converts an IEEE 754 binary16 exactly, except that an infinity becomes NaN.
pub fn from_f16_bits(bits: u16) -> f64 {
    let fraction = f64::from(bits & F16_FRACTION_MASK);
    let unit = |exponent: i32| 2f64.powi(exponent - F16_EXPONENT_BIAS - F16_FRACTION_BITS);
    let magnitude = match (bits >> F16_FRACTION_BITS) & F16_EXPONENT_MASK {
        // A subnormal number has the scale of the smallest normal one.
        0 => fraction * unit(1),
        F16_EXPONENT_MASK => f64::NAN,
        exponent => (F16_IMPLICIT_ONE + fraction) * unit(i32::from(exponent)),
    };
    if bits & F16_SIGN_MASK == 0 { magnitude } else { -magnitude }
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
}
