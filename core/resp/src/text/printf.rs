//! Formats numbers like C's `printf` with `%.Ng`, the format that Lua and its libraries use.

/// Formats `value` like `%.{precision}g`: plain or scientific notation depending on the exponent,
/// without trailing zeros. `precision` is the number of significant digits, usefully 1 to 17.
pub fn general(value: f64, precision: usize) -> String {
    let mut text = Vec::new();
    write_general(&mut text, value, precision);
    String::from_utf8(text).expect("a number is ASCII")
}

/// Appends the text of [`general`] to `out`.
pub fn write_general(out: &mut Vec<u8>, value: f64, precision: usize) {
    if value.to_bits() == 0 {
        return out.push(b'0');
    }
    match Plain::of(value, precision) {
        Some(plain) => plain.write(out),
        None => out.extend_from_slice(any_general(value, precision).as_bytes()),
    }
}

/// A number in plain notation, which is `digits` divided by 10^`decimals`.
struct Plain {
    is_negative: bool,
    digits: u64,
    decimals: usize,
}

impl Plain {
    /// Rounds `value` exactly, with 128-bit integers instead of big numbers. Returns `None` if they
    /// are too small, or if the number may need an exponent.
    fn of(value: f64, precision: usize) -> Option<Plain> {
        /// The negative powers are rounded up, so the comparisons with them are exact too.
        const POWERS: [f64; 20] = [
            1e-4, 1e-3, 1e-2, 1e-1, 1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11,
            1e12, 1e13, 1e14, 1e15,
        ];
        const FRACTION_BITS: u32 = f64::MANTISSA_DIGITS - 1;
        let magnitude = value.abs();
        let above = POWERS.iter().position(|power| magnitude < *power).filter(|at| *at > 0)?;
        // The digits before the point, less the zeros after it, are `above - 4`.
        let decimals = (precision + 4).checked_sub(above).filter(|_| precision <= 17)?;
        let bits = magnitude.to_bits();
        let mantissa = bits & ((1 << FRACTION_BITS) - 1) | 1 << FRACTION_BITS;
        let shift = 1023 + FRACTION_BITS - (bits >> FRACTION_BITS) as u32;
        let scaled = u128::from(mantissa) * 10_u128.pow(decimals as u32);
        // A tie is rounded to the even neighbour.
        let is_odd = scaled >> shift & 1;
        let digits = ((scaled + (1 << (shift - 1)) - 1 + is_odd) >> shift) as u64;
        let fits = precision > 0 && digits < 10_u64.pow(precision as u32);
        fits.then_some(Plain { is_negative: value < 0.0, digits, decimals })
    }

    fn write(&self, out: &mut Vec<u8>) {
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(self.digits).as_bytes();
        let (whole, fraction) = digits.split_at(digits.len().saturating_sub(self.decimals));
        if self.is_negative {
            out.push(b'-');
        }
        out.extend_from_slice(if whole.is_empty() { b"0" } else { whole });
        if let Some(last) = fraction.iter().rposition(|digit| *digit != b'0') {
            out.push(b'.');
            out.resize(out.len() + self.decimals - fraction.len(), b'0');
            out.extend_from_slice(&fraction[..=last]);
        }
    }
}

fn any_general(value: f64, precision: usize) -> String {
    if value.is_nan() {
        return if value.is_sign_negative() { "-nan" } else { "nan" }.to_owned();
    }
    if value.is_infinite() {
        return if value < 0.0 { "-inf" } else { "inf" }.to_owned();
    }
    let precision = precision.max(1);
    let scientific = format!("{:.*e}", precision - 1, value);
    let (digits, exponent) =
        scientific.split_once('e').expect("scientific notation has an exponent");
    let exponent: i32 = exponent.parse().expect("an integer");
    let trimmed = |digits: &str| match digits.contains('.') {
        true => digits.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => digits.to_owned(),
    };
    if exponent < -4 || exponent >= precision as i32 {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{}e{sign}{:02}", trimmed(digits), exponent.abs());
    }
    let decimals = (precision as i32 - 1 - exponent).max(0) as usize;
    trimmed(&format!("{value:.decimals$}"))
}

/// Formats `value` like Lua's `tostring`.
pub fn as_lua(value: f64) -> String {
    general(value, 14)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Decimal fractions, ties, and the neighbours of the powers of ten.
    fn number() -> impl Strategy<Value = f64> {
        let near = |(power, step): (i32, i64)| {
            f64::from_bits(10_f64.powi(power).to_bits().wrapping_add_signed(step))
        };
        prop_oneof![
            any::<f64>(),
            (any::<i32>(), 0..14)
                .prop_map(|(digits, power)| f64::from(digits) / 10_f64.powi(power)),
            (any::<i32>(), 0..30).prop_map(|(digits, power)| f64::from(digits) / 2_f64.powi(power)),
            (-6..18, -3..3_i64).prop_map(near),
        ]
    }

    proptest! {
        #[test]
        fn the_fast_path_has_the_same_text(values in prop::collection::vec(number(), 200)) {
            for value in values {
                for precision in 0..20 {
                    prop_assert_eq!(general(value, precision), any_general(value, precision));
                }
            }
        }
    }

    #[test]
    fn formatting_matches_printf() {
        for (value, precision, text) in [
            (0.0, 14, "0"),
            (-0.0, 14, "-0"),
            (10.0, 14, "10"),
            (0.1, 14, "0.1"),
            (0.1, 17, "0.10000000000000001"),
            (1e14, 14, "1e+14"),
            (123456789012345.0, 14, "1.2345678901234e+14"),
            (12345678901234.0, 14, "12345678901234"),
            (1e100, 14, "1e+100"),
            (0.0001, 14, "0.0001"),
            (0.00001, 14, "1e-05"),
            (-2.5, 14, "-2.5"),
            (99999.5, 5, "1e+05"),
            (f64::INFINITY, 14, "inf"),
        ] {
            assert_eq!(general(value, precision), text);
        }
    }
}
