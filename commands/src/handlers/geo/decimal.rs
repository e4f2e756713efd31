//! Formats distances and coordinates with a fixed number of decimals.
//!
//! The result is that of `format!("{:.*}")`, which allocates and often needs big-number arithmetic.
//! For these small values, one 128-bit product is exact.

/// The most bytes that a sign, a 64-bit number and a point take.
const TEXT_BYTES: usize = 22;

/// Calls `f` with `value` rounded to `DECIMALS` places, which must be 1 to 17.
pub(super) fn with_decimals<const DECIMALS: usize>(value: f64, f: impl FnOnce(&[u8])) {
    let Some(scaled) = scaled(value.abs(), const { 10u64.pow(DECIMALS as u32) }) else {
        return f(format!("{value:.DECIMALS$}").as_bytes());
    };
    let mut digits = itoa::Buffer::new();
    let digits = digits.format(scaled).as_bytes();
    let mut text = [b'0'; TEXT_BYTES];
    text[TEXT_BYTES - digits.len()..].copy_from_slice(digits);
    // Move the digits before the point, at least one, to the left to make room for it.
    let point = TEXT_BYTES - DECIMALS - 1;
    let first = point - digits.len().saturating_sub(DECIMALS).max(1);
    text.copy_within(first + 1..=point, first);
    text[point] = b'.';
    text[first - 1] = b'-';
    f(&text[first - usize::from(value.is_sign_negative())..])
}

/// Returns the exact product of a non-negative `value` and `factor`, rounded half to even, or
/// `None` if `value` is too small or too large.
fn scaled(value: f64, factor: u64) -> Option<u64> {
    const FRACTION_BITS: u32 = f64::MANTISSA_DIGITS - 1;
    const EXPONENT_BIAS: u64 = 1023;
    // The value is `mantissa` / 2^`shift`.
    let bits = value.to_bits();
    let mantissa = bits & ((1 << FRACTION_BITS) - 1) | 1 << FRACTION_BITS;
    let shift = (EXPONENT_BIAS + u64::from(FRACTION_BITS)).checked_sub(bits >> FRACTION_BITS);
    let shift = shift.filter(|shift| (1..128).contains(shift))?;
    let product = u128::from(mantissa) * u128::from(factor);
    let below_half = (1 << (shift - 1)) - 1;
    let is_odd = product >> shift & 1;
    u64::try_from((product + below_half + is_odd) >> shift).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn decimals_match_the_standard_library(
            bits: u64,
            coordinate in -180.0..180.0f64,
            whole in -100_000..100_000i32,
            shift in 0..80,
        ) {
            // Dividing by a power of two gives exact ties.
            let ties = [5, 18, shift].map(|shift| f64::from(whole) / 2f64.powi(shift));
            for value in ties.into_iter().chain([f64::from_bits(bits), coordinate, 0.0, -0.0]) {
                with_decimals::<4>(value, |text| assert_eq!(text, format!("{value:.4}").as_bytes()));
                with_decimals::<17>(value, |text| {
                    assert_eq!(text, format!("{value:.17}").as_bytes());
                });
            }
        }
    }
}
