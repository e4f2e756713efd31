//! The number formats of a vector's elements. All are little-endian.

/// The number format of a vector's elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElementType {
    // Saved graphs contain these numbers.
    Float32 = 0,
    Float64 = 1,
    BFloat16 = 2,
    Float16 = 3,
    Int8 = 4,
    Uint8 = 5,
}

impl ElementType {
    /// The size of one element.
    pub fn bytes(self) -> usize {
        match self {
            ElementType::Float64 => 8,
            ElementType::Float32 => 4,
            ElementType::BFloat16 | ElementType::Float16 => 2,
            ElementType::Int8 | ElementType::Uint8 => 1,
        }
    }

    /// Appends `value` to `out`. Floats round to nearest; integers truncate and saturate.
    pub fn push(self, value: f64, out: &mut Vec<u8>) {
        match self {
            ElementType::Float32 => out.extend((value as f32).to_le_bytes()),
            ElementType::Float64 => out.extend(value.to_le_bytes()),
            ElementType::BFloat16 => out.extend(narrow(value, 7).to_le_bytes()),
            ElementType::Float16 => out.extend(narrow(value, 10).to_le_bytes()),
            ElementType::Int8 => out.push(value as i8 as u8),
            ElementType::Uint8 => out.push(value as u8),
        }
    }
}

/// Rounds `value` to a 16-bit IEEE 754 format with `fraction_bits`, ties to even. `half` would
/// round some values twice, and a saved graph would then no longer recognise their vectors.
fn narrow(value: f64, fraction_bits: i32) -> u16 {
    let infinity = (0x7fff >> fraction_bits) << fraction_bits;
    if value.is_nan() {
        return infinity | 1 << (fraction_bits - 1);
    }
    let bias = (1 << (14 - fraction_bits)) - 1;
    let exponent = ((value.abs().to_bits() >> 52) as i32 - 1023).clamp(1 - bias, bias);
    let significand = (value.abs() * 2f64.powi(fraction_bits - exponent)).round_ties_even();
    // The significand's leading one carries into the exponent field. Subnormals lack that one.
    let magnitude = f64::from((exponent + bias - 1) << fraction_bits) + significand;
    u16::from(value.is_sign_negative()) << 15 | (magnitude as u16).min(infinity)
}

#[inline(always)]
pub fn widen_bfloat16(bytes: [u8; 2]) -> f32 {
    f32::from_bits(u32::from(u16::from_le_bytes(bytes)) << 16)
}

/// Uses only operations that the compiler can vectorize.
#[inline(always)]
pub fn widen_float16(bytes: [u8; 2]) -> f32 {
    let bits = u32::from(u16::from_le_bytes(bytes));
    let magnitude = bits & 0x7fff;
    let subnormal = (magnitude as i32 as f32 / (1 << 24) as f32).to_bits();
    let rebias = if magnitude >= 0x7c00 { 255 - 31 } else { 127 - 15 };
    let normal = (magnitude << 13) + (rebias << 23);
    f32::from_bits((bits & 0x8000) << 16 | if magnitude < 0x400 { subnormal } else { normal })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_16_bit_float_survives_a_round_trip() {
        for bits in 0..=u16::MAX {
            let bytes = bits.to_le_bytes();
            for (value, fraction_bits) in [(widen_bfloat16(bytes), 7), (widen_float16(bytes), 10)] {
                assert!(value.is_nan() || narrow(value.into(), fraction_bits) == bits, "{bits:x}");
            }
        }
    }

    #[test]
    fn values_round_to_even_and_overflow_to_infinity() {
        let step = 2f64.powi(-10);
        for (value, bits) in [
            (1.0, 0x3c00),
            (1.0 + step / 2.0, 0x3c00),
            (1.0 + step * 1.5, 0x3c02),
            (65519.0, 0x7bff),
            (65520.0, 0x7c00),
            (-1e300, 0xfc00),
            (1e-300, 0),
            (f64::NAN, 0x7e00),
        ] {
            assert_eq!(narrow(value, 10), bits, "{value}");
        }
        assert_eq!(narrow(-2.0, 7), 0xc000);
    }
}
