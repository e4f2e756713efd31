//! Rounds to the 16-bit floats of vectors and JSON arrays: to nearest, with ties to even.
//!
//! `half`'s own conversion from `f64` can mistake a number for a tie, depending on the CPU.
//! Replicas and saved graphs need the same bits on every machine.

pub use half::{bf16, f16};

/// Rounds to IEEE 754 half precision.
pub fn to_f16(number: f64) -> f16 {
    f16::from_f32(round_to_odd(number))
}

/// Rounds to bfloat16, which has the exponent of an `f32`.
pub fn to_bf16(number: f64) -> bf16 {
    bf16::from_f32(round_to_odd(number))
}

/// Rounds so that rounding again, to fewer bits, equals rounding `number` once.
fn round_to_odd(number: f64) -> f32 {
    let nearest = number as f32;
    if f64::from(nearest) == number {
        return nearest;
    }
    let is_rounded_up = f64::from(nearest).abs() > number.abs();
    let truncated = nearest.to_bits() - u32::from(is_rounded_up);
    f32::from_bits(truncated | 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_to_even_and_overflow_to_infinity() {
        let step = 2f64.powi(-10);
        for (value, bits) in [
            (1.0, 0x3c00),
            (1.0 + step / 2.0, 0x3c00),
            ((1.0 + step / 2.0).next_up(), 0x3c01),
            ((1.0 + step * 1.5).next_down(), 0x3c01),
            (1.0 + step * 1.5, 0x3c02),
            (65519.0, 0x7bff),
            (65520.0, 0x7c00),
            (-1e300, 0xfc00),
            (1e-300, 0),
            (f64::NAN, 0x7e00),
        ] {
            assert_eq!(to_f16(value).to_bits(), bits, "{value}");
        }
        assert_eq!(to_bf16(-2.0).to_bits(), 0xc000);
        let tie = 1.0 + 2f64.powi(-8);
        for (value, bits) in
            [(tie, 0x3f80), (tie.next_up(), 0x3f81), (1e300, 0x7f80), (-1e-300, 0x8000)]
        {
            assert_eq!(to_bf16(value).to_bits(), bits, "{value}");
        }
    }
}
