//! Formats scores as text, for replies, packed sorted sets and RDB listpacks.
//!
//! A whole number within half the range of an `i64` is written as an integer. Any other score gets
//! the fewest digits that round-trip, in plain notation if that is short and with an exponent
//! otherwise.
//!
//! Source: the replies of Redis 7.2 and Valkey 9, which use fpconv (github.com/night-shift/fpconv).
//! About two in a thousand results differ from theirs in the last digit, where fpconv's output is
//! not the shortest or nearest.

use std::fmt::Write as _;

use super::number;

/// The buffer size for a formatted sorted set score. Enough for the longest text: a sign, 17
/// digits, a point and `e-324`, or 17 digits and the zeros that replace a small exponent.
const TEXT_BYTES: usize = 48;

/// A sorted set score formatted as text, in a fixed-size buffer on the stack.
#[derive(Clone, Copy)]
pub struct ScoreText {
    bytes: [u8; TEXT_BYTES],
    len: usize,
}

impl std::ops::Deref for ScoreText {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl std::fmt::Write for ScoreText {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        let end = self.len + text.len();
        self.bytes.get_mut(self.len..end).ok_or(std::fmt::Error)?.copy_from_slice(text.as_bytes());
        self.len = end;
        Ok(())
    }
}

impl ScoreText {
    fn of(text: &[u8]) -> ScoreText {
        let mut bytes = [0; TEXT_BYTES];
        bytes[..text.len()].copy_from_slice(text);
        ScoreText { bytes, len: text.len() }
    }

    fn push(&mut self, text: &[u8]) {
        self.bytes[self.len..self.len + text.len()].copy_from_slice(text);
        self.len += text.len();
    }

    fn push_zeros(&mut self, count: usize) {
        (0..count).for_each(|_| self.push(b"0"));
    }
}

/// Returns the score as an integer if it is a whole number within half the range of an `i64`.
/// Negative zero becomes zero.
#[inline]
pub fn whole(score: f64) -> Option<i64> {
    const MAX: f64 = (i64::MAX / 2) as f64;
    let number = score as i64;
    (score.abs() <= MAX && number as f64 == score).then_some(number)
}

/// Formats a score as Redis does. NaN becomes `nan`.
pub fn format(score: f64) -> ScoreText {
    if score == 0.0 {
        return ScoreText::of(if score.is_sign_negative() { b"-0" } else { b"0" });
    }
    if let Some(number) = whole(score) {
        return ScoreText::of(itoa::Buffer::new().format(number).as_bytes());
    }
    if score.is_infinite() {
        return ScoreText::of(if score > 0.0 { b"inf" } else { b"-inf" });
    }
    if score.is_nan() {
        return ScoreText::of(b"nan");
    }
    format_short(score).unwrap_or_else(|| format_digits(score))
}

/// Formats a score that is not whole, if it has at most nine digits before the point and six after
/// it. No two decimals of up to 15 digits round to the same double, so this text is the shortest.
fn format_short(score: f64) -> Option<ScoreText> {
    const UNIT: u32 = 1_000_000;
    let magnitude = score.abs();
    let millionths = (magnitude * f64::from(UNIT) + 0.5) as i64;
    // Both operands are exact, so the division rounds as parsing the decimal would.
    if magnitude >= 1e9 || millionths as f64 / f64::from(UNIT) != magnitude {
        return None;
    }
    let mut text = ScoreText::of(if score < 0.0 { b"-" } else { b"" });
    text.push(itoa::Buffer::new().format(millionths / i64::from(UNIT)).as_bytes());
    text.push(b".");
    let mut fraction = (millionths % i64::from(UNIT)) as u32;
    while fraction > 0 {
        fraction *= 10;
        text.push(&[b'0' + (fraction / UNIT) as u8]);
        fraction %= UNIT;
    }
    Some(text)
}

/// Parses a stored score like [`number::parse_double`], but does not try an integer first.
#[inline]
pub fn parse(text: &[u8]) -> Option<f64> {
    number::parse_short_decimal(text).or_else(|| number::parse_double(text))
}

fn format_digits(score: f64) -> ScoreText {
    let mut scientific = ScoreText::of(b"");
    write!(scientific, "{:e}", score.abs()).expect("the buffer fits any double");
    let at = scientific.iter().position(|&byte| byte == b'e').expect("an exponent");
    let (mantissa, exponent) = (&scientific[..at], &scientific[at + 1..]);
    let exponent = number::parse_integer(exponent).expect("an exponent") as i32;
    let mut digits = ScoreText::of(&mantissa[..1]);
    digits.push(mantissa.get(2..).unwrap_or_default());
    // The score is `digits` · 10^`scale`.
    let count = digits.len as i32;
    let scale = exponent - (count - 1);

    let mut text = ScoreText::of(if score < 0.0 { b"-" } else { b"" });
    if scale >= 0 && exponent.abs() < count + 7 {
        text.push(&digits);
        text.push_zeros(scale as usize);
    } else if scale < 0 && (scale > -7 || exponent.abs() < 4) {
        let whole_digits = count + scale;
        let (whole, fraction) = digits.split_at(whole_digits.max(0) as usize);
        text.push(if whole.is_empty() { b"0" } else { whole });
        text.push(b".");
        text.push_zeros((-whole_digits).max(0) as usize);
        text.push(fraction);
    } else {
        text.push(&digits[..1]);
        if count > 1 {
            text.push(b".");
            text.push(&digits[1..]);
        }
        write!(text, "e{exponent:+}").expect("the buffer fits the exponent");
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::text::number::parse_double;

    fn text(score: f64) -> String {
        String::from_utf8(format(score).to_vec()).unwrap()
    }

    /// Checks the formatting of sorted set scores against texts from Valkey 9.
    #[test]
    fn scores_are_formatted_as_in_redis() {
        for (score, expected) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (0.1, "0.1"),
            (3.0, "3"),
            (-2.5, "-2.5"),
            (1e20, "1e+20"),
            (1e22, "1e+22"),
            (1e17, "100000000000000000"),
            (1e16, "10000000000000000"),
            (123456789012345678.0, "123456789012345680"),
            (12345678901234567890.0, "12345678901234567000"),
            (1.5e-7, "1.5e-7"),
            (1e-5, "0.00001"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (1.23456789e-5, "1.23456789e-5"),
            (f64::MAX, "1.7976931348623157e+308"),
            (5e-324, "5e-324"),
            (-1.1e30, "-1.1e+30"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (0.3, "0.3"),
            (1234.5678, "1234.5678"),
        ] {
            assert_eq!(text(score), expected);
        }
    }

    proptest! {
        #[test]
        fn short_decimals_match_the_general_routines(
            text in "-?[0-9]{0,10}[.][0-9]{0,8}|-?0[.]0{0,7}[0-9]|[-+.0-9e]{0,5}",
        ) {
            let expected = parse_double(text.as_bytes());
            prop_assert_eq!(parse(text.as_bytes()).map(f64::to_bits), expected.map(f64::to_bits));
            if let Some(score) = expected.filter(|score| whole(*score).is_none()) {
                prop_assert_eq!(&*format(score), &*format_digits(score));
            }
        }

        #[test]
        fn formatted_scores_round_trip(bits: u64, small in -1_000_000i32..1_000_000) {
            for score in [f64::from_bits(bits), f64::from(small) / 1000.0, f64::from(small) * 1e15] {
                if !score.is_nan() {
                    prop_assert_eq!(parse_double(&format(score)), Some(score));
                }
            }
        }
    }
}
