//! Reads and writes times and values as RedisTimeSeries does.

use ringfort_resp::Reply;
use ringfort_resp::text::number::{parse_double, parse_integer};
use ringfort_store::Label;

use crate::samples::{Sample, Time};

/// The longest reply element for a number, with the header of its array.
const NUMBER_BYTES_MAX: usize = 40;

pub fn parse_time(text: &[u8]) -> Option<Time> {
    parse_integer(text)?.try_into().ok()
}

/// Parses a finite number in JSON's syntax, or NaN. A Redis replica would refuse any other.
pub fn parse_value(text: &[u8]) -> Option<f64> {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    if !is_json_number(unsigned) {
        let unsigned = text.strip_prefix(b"+").unwrap_or(unsigned);
        return unsigned.eq_ignore_ascii_case(b"nan").then_some(f64::NAN);
    }
    // The second parser also accepts a number that is too small for a double.
    let value = parse_double(text).or_else(|| str::from_utf8(text).ok()?.parse().ok())?;
    value.is_finite().then_some(value)
}

/// Checks the digits before and after the point. The parsers check the exponent.
fn is_json_number(unsigned: &[u8]) -> bool {
    let digits = unsigned.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let has_leading_zero = digits > 1 && unsigned[0] == b'0';
    let has_valid_rest = match &unsigned[digits..] {
        [b'.', next, ..] => next.is_ascii_digit(),
        rest => matches!(rest, [] | [b'e' | b'E', ..]),
    };
    digits > 0 && !has_leading_zero && has_valid_rest
}

/// Writes a double in RESP3, and a simple string in RESP2. That has an exponent below 1 and from
/// 10¹⁶ on.
pub fn write_value(reply: &mut Reply, value: f64) {
    if reply.is_resp3() {
        return reply.double(value);
    }
    if !value.is_finite() {
        let name = if value > 0.0 { "Infinity" } else { "-Infinity" };
        return reply.simple(if value.is_nan() { "NaN" } else { name });
    }
    reply.raw(if value.is_sign_negative() { b"+-" } else { b"+" });
    write_magnitude(reply, value.abs());
    reply.raw(b"\r\n");
}

fn write_magnitude(reply: &mut Reply, value: f64) {
    let mut buffer = zmij::Buffer::new();
    let text = buffer.format_finite(value);
    if value == 0.0 || (1.0..1e16).contains(&value) {
        return reply.raw(text.strip_suffix(".0").unwrap_or(text).as_bytes());
    }
    if let Some((digits, exponent)) = text.split_once('e') {
        reply.raw(digits.as_bytes());
        reply.raw(b"E");
        return reply.raw(exponent.trim_start_matches('+').as_bytes());
    }
    let digits = text.trim_start_matches(['0', '.']).as_bytes();
    reply.raw(&digits[..1]);
    if digits.len() > 1 {
        reply.raw(b".");
        reply.raw(&digits[1..]);
    }
    reply.raw(b"E-");
    reply.raw(itoa::Buffer::new().format(text.len() - digits.len() - 1).as_bytes());
}

/// Writes a time with its values. Returns `false` if the reply has been cut off.
pub fn write_row(reply: &mut Reply, time: Time, values: &[f64]) -> bool {
    if !reserve_row(reply, values.len()) {
        return false;
    }
    reply.array(1 + values.len());
    reply.int(time as i64);
    values.iter().for_each(|value| write_value(reply, *value));
    true
}

/// Makes room for a row with `width` values. Returns `false` if the reply has been cut off.
pub fn reserve_row(reply: &mut Reply, width: usize) -> bool {
    reply.reserve((1 + width) * NUMBER_BYTES_MAX)
}

/// Writes a sample, or an empty array.
pub fn write_sample(reply: &mut Reply, sample: Option<Sample>) {
    match sample {
        Some(Sample { time, value }) => _ = write_row(reply, time, &[value]),
        None => reply.array(0),
    }
}

/// Writes the header of `len` entries, which are a map in RESP3 and an array of arrays in RESP2.
pub fn begin_entries(reply: &mut Reply, len: usize) {
    if reply.is_resp3() { reply.map(len) } else { reply.array(len) }
}

/// Begins one of those entries, after whose name come `len` elements.
pub fn begin_entry(reply: &mut Reply, name: &[u8], len: usize) {
    if reply.is_resp3() {
        reply.bulk(name);
        reply.array(len);
    } else {
        reply.array(1 + len);
        reply.bulk(name);
    }
}

/// Writes one entry of a list of labels.
pub fn write_label(reply: &mut Reply, name: &[u8], value: Option<&[u8]>) {
    if !reply.is_resp3() {
        reply.array(2);
    }
    reply.bulk(name);
    reply.or_null(value, Reply::bulk);
}

pub fn write_labels<'a>(reply: &mut Reply, labels: impl Iterator<Item = Label<'a>> + Clone) {
    begin_entries(reply, labels.clone().count());
    labels.for_each(|(name, value)| write_label(reply, name, Some(value)));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_resp::Protocol;

    use super::*;

    fn written(value: f64) -> String {
        let mut out = Vec::new();
        write_value(&mut Reply::new(&mut out, Protocol::Resp2), value);
        String::from_utf8(out).unwrap()[1..].trim_end().to_owned()
    }

    #[test]
    fn values_are_written_as_in_redis() {
        let texts = "0 -0 100 123.456 5E-1 -2.5E-1 1.234E-3 1E-7 1000000000000000 1E16 1.25E21 NaN";
        for text in texts.split(' ') {
            assert_eq!(written(parse_value(text.as_bytes()).unwrap()), text);
        }
        assert_eq!(written(f64::NEG_INFINITY), "-Infinity");
    }

    #[test]
    fn only_the_numbers_of_json_are_values() {
        for text in
            ["", "-", "+1", ".5", "1.", "1.e3", "01", "1e", "1e400", "0x10", "inf", " 1", "+-nan"]
        {
            assert_eq!(parse_value(text.as_bytes()), None, "{text}");
        }
        assert_eq!(parse_value(b"1e-400"), Some(0.0));
    }

    proptest! {
        #[test]
        fn a_written_value_reads_back_exactly(value in prop_oneof![any::<f64>(), -2.0..2.0, 0.0..1e-4, 1e15..2e16]) {
            prop_assert_eq!(parse_value(written(value).as_bytes()).map(f64::to_bits), Some(value.to_bits()));
        }
    }
}
