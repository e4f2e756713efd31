//! Parses numbers as Redis does.
//!
//! Only the canonical decimal form of an `i64` is an integer: no `+`, leading zeros or spaces. This
//! ensures that the original text can be rebuilt from the number.

use crate::error::Error;

/// Parses `text` as a canonical decimal `i64`, as Redis does. Returns `None` for a `+`, leading
/// zeros, spaces, `-0` or overflow.
#[inline]
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [] => return None,
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [] => return None,
        [b'0'] => return (!negative).then_some(0),
        [b'0', ..] => return None,
        _ if digits.len() > 19 => return None,
        _ => {}
    }
    let mut value: u64 = 0;
    for &digit in digits {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        // 19 digits fit into a u64.
        value = value * 10 + u64::from(digit);
    }
    if negative {
        (value <= 1 << 63).then(|| (value as i64).wrapping_neg())
    } else {
        i64::try_from(value).ok()
    }
}

/// Parses a command's integer argument, or returns Redis's error reply.
pub fn integer(text: &[u8]) -> Result<i64, Error> {
    parse_integer(text).ok_or(Error::NOT_AN_INTEGER)
}

/// Parses a command's integer argument that must fit 32 bits, such as a database number.
pub fn int32(text: &[u8]) -> Result<i32, Error> {
    i32::try_from(integer(text)?).map_err(|_| out_of_range(i32::MIN.into(), i32::MAX.into()))
}

/// Parses a command's integer argument whose sign selects a mode, so that it must be negatable.
pub fn negatable(text: &[u8]) -> Result<i64, Error> {
    let number = integer(text)?;
    if number == i64::MIN { Err(out_of_range(-i64::MAX, i64::MAX)) } else { Ok(number) }
}

fn out_of_range(min: i64, max: i64) -> Error {
    Error::text(format!("ERR value is out of range, value must between {min} and {max}"))
}

/// Parses a floating-point number as `strtod` does: decimal, exponent, hexadecimal or `inf`.
/// Rejects NaN, surrounding spaces, and digits that overflow to infinity.
pub fn parse_double(text: &[u8]) -> Option<f64> {
    // Most scores are integers, and the cast rounds as parsing would.
    if let Some(integer) = parse_integer(text) {
        return Some(integer as f64);
    }
    if let Some(value) = parse_short_decimal(text) {
        return Some(value);
    }
    let text = std::str::from_utf8(text).ok()?;
    if text.is_empty() || text.len() > 5 * 1024 {
        return None;
    }
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let value = if let Some(hex) = unsigned.strip_prefix("0x").or(unsigned.strip_prefix("0X")) {
        let magnitude = parse_hex_double(hex)?;
        if text.starts_with('-') { -magnitude } else { magnitude }
    } else {
        // Rust accepts the same decimal syntax as strtod. NaN is rejected below.
        text.parse::<f64>().ok()?
    };
    if value.is_nan() {
        return None;
    }
    // strtod reports ERANGE for digits that overflow to infinity, but accepts the word "inf".
    if value.is_infinite() && !unsigned.as_bytes()[0].eq_ignore_ascii_case(&b'i') {
        return None;
    }
    Some(value)
}

/// Parses up to 15 digits with a point and an optional minus sign. The digits and the power of ten
/// are exact as doubles, so their quotient is correctly rounded.
#[inline]
pub fn parse_short_decimal(text: &[u8]) -> Option<f64> {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    if !(2..=16).contains(&unsigned.len()) {
        return None;
    }
    let mut digits = 0i64;
    let mut divisor = None;
    for &byte in unsigned {
        match byte {
            b'0'..=b'9' => {
                digits = digits * 10 + i64::from(byte - b'0');
                divisor = divisor.map(|divisor: i64| divisor * 10);
            }
            b'.' if divisor.is_none() => divisor = Some(1),
            _ => return None,
        }
    }
    let magnitude = digits as f64 / divisor? as f64;
    Some(if unsigned.len() < text.len() { -magnitude } else { magnitude })
}

fn parse_hex_double(text: &str) -> Option<f64> {
    let (mantissa, exponent) = match text.find(['p', 'P']) {
        Some(at) => (&text[..at], text[at + 1..].parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let mut value = 0f64;
    for digit in whole.chars().chain(fraction.chars()) {
        value = value * 16.0 + f64::from(digit.to_digit(16)?);
    }
    Some(value * 2f64.powi(exponent.saturating_sub(4 * fraction.len() as i32)))
}

/// Parses a non-negative integer, in the form that [`parse_integer`] accepts.
#[inline]
pub fn parse_count(text: &[u8]) -> Option<usize> {
    usize::try_from(parse_integer(text)?).ok()
}

/// Formats `bytes` as two lowercase hexadecimal digits each.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: parsing a double must not panic on multi-byte characters or extreme exponents.
    #[test]
    fn unusual_text_is_parsed_as_a_double_without_a_panic() {
        for text in ["€", "-€", "0€", "0x€", "0x1p€", "0x"] {
            assert_eq!(parse_double(text.as_bytes()), None, "{text}");
        }
        assert_eq!(parse_double(b"0x1.0p-2147483648"), Some(0.0));
    }

    #[test]
    fn only_canonical_integers_are_integers() {
        for (text, value) in [
            ("0", Some(0)),
            ("-1", Some(-1)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("-9223372036854775809", None),
            ("99999999999999999999", None),
            ("18446744073709551616", None),
            ("100000000000000000000", None),
            ("-9223372036854775807", Some(i64::MIN + 1)),
            ("00", None),
            ("1.0", None),
            ("", None),
            ("-", None),
            ("-0", None),
            ("+1", None),
            ("01", None),
            (" 1", None),
            ("1 ", None),
            ("1a", None),
        ] {
            assert_eq!(parse_integer(text.as_bytes()), value, "{text:?}");
        }
    }

    #[test]
    fn doubles_read_as_strtod_reads_them() {
        for (text, value) in [
            ("1.5", Some(1.5)),
            ("-12", Some(-12.0)),
            ("9007199254740995", Some(9_007_199_254_740_996.0)),
            ("-1e3", Some(-1000.0)),
            (".5", Some(0.5)),
            ("5.", Some(5.0)),
            ("inf", Some(f64::INFINITY)),
            ("-Infinity", Some(f64::NEG_INFINITY)),
            ("0x10", Some(16.0)),
            ("0x1.8p1", Some(3.0)),
            ("nan", None),
            (" 1", None),
            ("1 ", None),
            ("", None),
            ("1e400", None),
            ("abc", None),
        ] {
            assert_eq!(parse_double(text.as_bytes()), value, "{text:?}");
        }
    }
}
