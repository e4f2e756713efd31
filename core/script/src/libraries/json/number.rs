//! Parses numbers like C's `strtod`, which accepts more than JSON does: hexadecimal, infinity and
//! NaN.

use ringfort_resp::text::number::{parse_integer, parse_short_decimal};

/// Returns whether `text` starts like a number that is not valid JSON: a leading `+` or zero,
/// hexadecimal, `inf` or `nan`.
pub fn is_foreign(text: &[u8]) -> bool {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    match unsigned {
        _ if text.starts_with(b"+") => true,
        [b'0', second, ..] => matches!(second, b'x' | b'X' | b'0'..=b'9'),
        _ => starts_with(unsigned, b"inf") || starts_with(unsigned, b"nan"),
    }
}

/// Parses the number at the start of `text` like C's `strtod`, including hexadecimal, `inf` and
/// `nan`. Returns its length in bytes and its value, or `None` if there is none.
pub fn read(text: &[u8]) -> Option<(usize, f64)> {
    let sign_length = usize::from(matches!(text.first(), Some(b'+' | b'-')));
    let (sign, text) = text.split_at(sign_length);
    let (length, number) = match text {
        _ if starts_with(text, b"infinity") => (8, f64::INFINITY),
        _ if starts_with(text, b"inf") => (3, f64::INFINITY),
        _ if starts_with(text, b"nan") => (3 + note_length(&text[3..]), f64::NAN),
        [b'0', b'x' | b'X', digits @ ..] => match read_hexadecimal(digits) {
            Some((length, number)) => (2 + length, number),
            None => (1, 0.0),
        },
        _ => read_decimal(text)?,
    };
    Some((sign_length + length, if sign == b"-" { -number } else { number }))
}

/// Returns whether `text` starts with `word`, ignoring ASCII case.
fn starts_with(text: &[u8], word: &[u8]) -> bool {
    text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
}

/// Returns the length of the optional parenthesized suffix after `nan`, or 0 if there is none.
fn note_length(text: &[u8]) -> usize {
    let Some(note) = text.strip_prefix(b"(") else { return 0 };
    let length =
        note.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count();
    if note.get(length) == Some(&b')') { length + 2 } else { 0 }
}

fn read_decimal(text: &[u8]) -> Option<(usize, f64)> {
    let digits = |from: usize| text[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let mut length = digits(0);
    let mut digit_count = length;
    if text.get(length) == Some(&b'.') {
        digit_count += digits(length + 1);
        length = digit_count + 1;
    }
    if digit_count == 0 {
        return None;
    }
    length += exponent_length(&text[length..], b'e');
    let text = &text[..length];
    let short = parse_integer(text).map(|it| it as f64).or_else(|| parse_short_decimal(text));
    let number = short.or_else(|| std::str::from_utf8(text).ok()?.parse().ok())?;
    Some((length, number))
}

/// Returns the length of an exponent such as `e+10` at the start of `text`, or 0 if there is none.
/// `letter` is the exponent marker in lower case.
fn exponent_length(text: &[u8], letter: u8) -> usize {
    if !starts_with(text, &[letter]) {
        return 0;
    }
    let start = 1 + usize::from(matches!(text.get(1), Some(b'+' | b'-')));
    match text[start..].iter().take_while(|byte| byte.is_ascii_digit()).count() {
        0 => 0,
        digits => start + digits,
    }
}

/// Parses the part after `0x`: hex digits, an optional fraction and an optional binary exponent
/// (`p`). Returns its length and value.
fn read_hexadecimal(text: &[u8]) -> Option<(usize, f64)> {
    let (mut mantissa, mut exponent) = (0_u64, 0_i64);
    let (mut length, mut digit_count, mut has_point) = (0, 0, false);
    while let Some(&byte) = text.get(length) {
        match char::from(byte).to_digit(16) {
            Some(digit) => {
                digit_count += 1;
                exponent -= if has_point { 4 } else { 0 };
                if mantissa >> 60 == 0 {
                    mantissa = mantissa << 4 | u64::from(digit);
                } else {
                    // The mantissa is full. Further digits only affect rounding.
                    mantissa |= u64::from(digit != 0);
                    exponent += 4;
                }
            }
            None if byte == b'.' && !has_point => has_point = true,
            None => break,
        }
        length += 1;
    }
    if digit_count == 0 {
        return None;
    }
    let power_length = exponent_length(&text[length..], b'p');
    if power_length > 0 {
        let power = &text[length + 1..length + power_length];
        let is_negative = power[0] == b'-';
        let digits = power.iter().filter(|byte| byte.is_ascii_digit());
        let power = digits.fold(0_i64, |power, digit| {
            power.saturating_mul(10).saturating_add((digit - b'0').into())
        });
        exponent = exponent.saturating_add(if is_negative { -power } else { power });
    }
    let mut number = mantissa as f64;
    // Scale in steps, so that each power of two fits in an `f64`.
    let mut exponent = exponent.clamp(-3000, 3000) as i32;
    while exponent != 0 {
        let step = exponent.clamp(-1000, 1000);
        number *= 2_f64.powi(step);
        exponent -= step;
    }
    Some((length + power_length, number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_matches_strtod() {
        for (text, length, number) in [
            ("12]", 2, 12.0),
            ("-.5e", 3, -0.5),
            ("5.,", 2, 5.0),
            ("1e+2e", 4, 100.0),
            ("1e+", 1, 1.0),
            ("+007", 4, 7.0),
            ("1e999", 5, f64::INFINITY),
            ("0x", 1, 0.0),
            ("0x1.8P-1z", 8, 0.75),
            ("0x.8", 4, 0.5),
            ("0x1234567890abcdef", 18, 1311768467294899712.0),
            ("0x1p-1074", 9, 5e-324),
            ("-infinite", 4, f64::NEG_INFINITY),
            ("INFINITY", 8, f64::INFINITY),
        ] {
            assert_eq!(read(text.as_bytes()), Some((length, number)), "{text}");
        }
        for (text, length) in [("nan", 3), ("NaN(a_1)", 8), ("nan(", 3)] {
            assert!(
                matches!(read(text.as_bytes()), Some((found, number)) if found == length && number.is_nan())
            );
        }
        for text in ["", "-", "+e5", ".", ".e1", "- 1", "in"] {
            assert_eq!(read(text.as_bytes()), None, "{text}");
        }
    }
}
