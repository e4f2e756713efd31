//! The number formats of a vector's elements. All are little-endian.

use ringfort_collections::float16::{to_bf16, to_f16};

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
            ElementType::BFloat16 => out.extend(to_bf16(value).to_le_bytes()),
            ElementType::Float16 => out.extend(to_f16(value).to_le_bytes()),
            ElementType::Int8 => out.push(value as i8 as u8),
            ElementType::Uint8 => out.push(value as u8),
        }
    }
}

#[inline(always)]
pub fn widen_bfloat16(bytes: [u8; 2]) -> f32 {
    f32::from_bits(u32::from(u16::from_le_bytes(bytes)) << 16)
}

/// Unlike `half`, uses only operations that the compiler can vectorize.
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
            let brain = widen_bfloat16(bytes);
            let half = widen_float16(bytes);
            assert!(brain.is_nan() || to_bf16(brain.into()).to_bits() == bits, "{bits:x}");
            assert!(half.is_nan() || to_f16(half.into()).to_bits() == bits, "{bits:x}");
        }
    }
}
