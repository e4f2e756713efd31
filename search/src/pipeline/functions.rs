//! The functions of expressions.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use ringfort_collections::geo::{Position, distance};
use ringfort_resp::error::Error;

use crate::text::parse_position;
use crate::value::Value;
use crate::words::{invalid, is, shown};

type Evaluated = Result<Value, Error>;

/// A built-in function. Times are Unix seconds, and dates are in UTC.
pub struct Function {
    /// In lower case. A call may use any case.
    pub name: &'static str,
    arguments: RangeInclusive<usize>,
    /// It may panic for a number of arguments that [`find`] rejects.
    pub run: fn(&[Value]) -> Evaluated,
}

/// The longest text that `format` builds. Repeated calls could otherwise double it each time.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The longest layout of `timefmt`, which can also lengthen a text, and the most parts of `split`.
const SHORT_MAX: usize = 1024;

const MINUTE_SECONDS: i64 = 60;
const HOUR_SECONDS: i64 = 3600;

const fn function(
    name: &'static str,
    arguments: RangeInclusive<usize>,
    run: fn(&[Value]) -> Evaluated,
) -> Function {
    Function { name, arguments, run }
}

static FUNCTIONS: [Function; 31] = [
    function("exists", 1..=1, |args| Ok(Value::boolean(!args[0].is_absent()))),
    function("case", 3..=3, |args| Ok(args[if args[0].is_true() { 1 } else { 2 }].clone())),
    function("abs", 1..=1, |args| math(args, f64::abs)),
    function("ceil", 1..=1, |args| math(args, f64::ceil)),
    function("floor", 1..=1, |args| math(args, f64::floor)),
    function("exp", 1..=1, |args| math(args, f64::exp)),
    function("log", 1..=1, |args| math(args, f64::ln)),
    function("log2", 1..=1, |args| math(args, f64::log2)),
    function("sqrt", 1..=1, |args| math(args, f64::sqrt)),
    function("to_number", 1..=1, to_number),
    function("to_str", 1..=1, |args| Ok(Value::text(args[0].to_text()))),
    function("lower", 1..=1, |args| of_text(args, |text| Value::text(text.to_ascii_lowercase()))),
    function("upper", 1..=1, |args| of_text(args, |text| Value::text(text.to_ascii_uppercase()))),
    function("strlen", 1..=1, |args| of_text(args, |text| Value::Number(text.len() as f64))),
    function("startswith", 2..=2, |args| {
        of_text(args, |text| Value::boolean(text.starts_with(&args[1].to_text())))
    }),
    function("contains", 2..=2, contains),
    function("substr", 3..=3, substr),
    function("format", 1..=usize::MAX, format),
    function("split", 1..=3, split),
    function("geodistance", 2..=4, geodistance),
    function("timefmt", 1..=2, timefmt),
    function("parsetime", 2..=2, parsetime),
    function("minute", 1..=1, |args| of_time(args, |time| rounded_down(time, MINUTE_SECONDS))),
    function("hour", 1..=1, |args| of_time(args, |time| rounded_down(time, HOUR_SECONDS))),
    function("day", 1..=1, |args| of_time(args, |time| seconds(time.start_of_day()))),
    function("month", 1..=1, |args| {
        of_time(args, |time| seconds(time.first_of_month().start_of_day()))
    }),
    function("year", 1..=1, |args| of_time(args, |time| Some(time.year().into()))),
    function("monthofyear", 1..=1, |args| of_time(args, |time| Some((time.month() - 1).into()))),
    function("dayofyear", 1..=1, |args| {
        of_time(args, |time| Some((time.day_of_year() - 1).into()))
    }),
    function("dayofmonth", 1..=1, |args| of_time(args, |time| Some(time.day().into()))),
    function("dayofweek", 1..=1, |args| {
        of_time(args, |time| Some(time.weekday().to_sunday_zero_offset().into()))
    }),
];

/// Returns the function `name`, for a call with this many arguments.
pub fn find(name: &[u8], arguments: usize) -> Result<&'static Function, Error> {
    let function = FUNCTIONS.iter().find(|function| is(name, function.name));
    let function =
        function.ok_or_else(|| invalid(format!("Unknown function name '{}'", shown(name))))?;
    if !function.arguments.contains(&arguments) {
        let name = function.name;
        return Err(invalid(format!("Invalid number of arguments for function '{name}'")));
    }
    Ok(function)
}

fn math(arguments: &[Value], compute: fn(f64) -> f64) -> Evaluated {
    Ok(Value::Number(arguments[0].to_number().map_or(f64::NAN, compute)))
}

fn of_text(arguments: &[Value], compute: impl FnOnce(&[u8]) -> Value) -> Evaluated {
    Ok(if let Value::Text(text) = &arguments[0] { compute(text) } else { Value::Null })
}

fn timestamp(value: &Value) -> Option<Timestamp> {
    let seconds = value.to_number().filter(|number| number.is_finite())?;
    Timestamp::from_second(seconds.floor() as i64).ok()
}

fn seconds(time: DateTime) -> Option<i64> {
    Some(Offset::UTC.to_timestamp(time).ok()?.as_second())
}

/// Returns the Unix time at which the minute or the hour of `time` starts.
fn rounded_down(time: DateTime, unit_seconds: i64) -> Option<i64> {
    Some(seconds(time)?.div_euclid(unit_seconds) * unit_seconds)
}

fn of_time(arguments: &[Value], compute: fn(DateTime) -> Option<i64>) -> Evaluated {
    let number = timestamp(&arguments[0]).and_then(|time| compute(Offset::UTC.to_datetime(time)));
    Ok(number.map_or(Value::Null, |number| Value::Number(number as f64)))
}

fn to_number(arguments: &[Value]) -> Evaluated {
    let value = &arguments[0];
    let error =
        || Error::text(format!("to_number: cannot convert string '{}'", shown(&value.to_text())));
    value.to_number().map(Value::Number).ok_or_else(error)
}

/// Counts the occurrences of the second argument in the first, without overlaps.
fn contains(arguments: &[Value]) -> Evaluated {
    of_text(arguments, |text| {
        let text = String::from_utf8_lossy(text);
        let needle = arguments[1].to_text();
        let count = text.matches(&*String::from_utf8_lossy(&needle)).count();
        Value::Number(count as f64)
    })
}

/// Returns null for an invalid time or layout.
fn timefmt(arguments: &[Value]) -> Evaluated {
    let layout = arguments.get(1).map_or(b"%FT%TZ"[..].into(), Value::to_text);
    let Some(time) = timestamp(&arguments[0]) else { return Ok(Value::Null) };
    if layout.len() > SHORT_MAX {
        return Ok(Value::Null);
    }
    let zoned = time.to_zoned(jiff::tz::TimeZone::UTC);
    Ok(jiff::fmt::strtime::format(&layout, &zoned).map_or(Value::Null, Value::text))
}

/// Returns null unless the first argument has the layout that the second one gives.
fn parsetime(arguments: &[Value]) -> Evaluated {
    let parsed = jiff::fmt::strtime::parse(arguments[1].to_text(), arguments[0].to_text());
    let time = parsed.and_then(|parts| parts.to_datetime()).ok();
    Ok(time.and_then(seconds).map_or(Value::Null, |number| Value::Number(number as f64)))
}

/// A negative offset counts from the end, and a negative length leaves out that many bytes.
fn substr(arguments: &[Value]) -> Evaluated {
    let numbers = arguments[1].to_number().zip(arguments[2].to_number());
    let (offset, len) =
        numbers.ok_or(Error::new("Invalid type for an argument of substr. Expected number"))?;
    let within = |number: f64, len: usize| {
        let from_start = if number < 0.0 { len as f64 + number } else { number };
        (from_start as usize).min(len)
    };
    of_text(arguments, |text| {
        let rest = &text[within(offset, text.len())..];
        Value::text(&rest[..within(len, rest.len())])
    })
}

fn format(arguments: &[Value]) -> Evaluated {
    let layout = arguments[0].to_text();
    let mut values = arguments[1..].iter();
    let mut out = Vec::new();
    let mut bytes = layout.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte == b'%' {
            match bytes.next() {
                Some(b'%') => out.push(byte),
                Some(b's') => {
                    let value =
                        values.next().ok_or(Error::new("Not enough arguments for format"))?;
                    if value.is_absent() {
                        out.extend(b"(null)");
                    } else {
                        out.extend_from_slice(&value.to_text());
                    }
                }
                Some(_) => return Err(Error::new("Unknown format specifier passed")),
                None => return Err(Error::new("Bad format string!")),
            }
        } else {
            out.push(byte);
        }
        if out.len() > TEXT_BYTES_MAX {
            return Err(Error::new("ERR the result of format is longer than 1 MiB"));
        }
    }
    Ok(Value::text(out))
}

fn split(arguments: &[Value]) -> Evaluated {
    let option = |at: usize, default: &[u8]| {
        let bytes = arguments.get(at).map_or(default.into(), Value::to_text);
        bytes.iter().fold([false; 256], |mut set, byte| {
            set[usize::from(*byte)] = true;
            set
        })
    };
    let separators = option(1, b",");
    let padding = option(2, b" ");
    let trimmed = |part: &[u8]| {
        let is_content = |byte: &u8| !padding[usize::from(*byte)];
        let first = part.iter().position(is_content)?;
        let last = part.iter().rposition(is_content)?;
        Some(Value::text(&part[first..=last]))
    };
    of_text(arguments, |text| {
        let parts = text.split(|byte| separators[usize::from(*byte)]);
        Value::List(parts.filter_map(trimmed).take(SHORT_MAX).collect())
    })
}

/// Each position is one text or two numbers.
fn geodistance(mut arguments: &[Value]) -> Evaluated {
    let mut position = || {
        let first = arguments.split_off_first()?;
        let Some(longitude) = first.to_number() else { return parse_position(&first.to_text()) };
        Some(Position { longitude, latitude: arguments.split_off_first()?.to_number()? })
    };
    let meters = position().zip(position()).map_or(f64::NAN, |(one, other)| distance(one, other));
    Ok(Value::Number((meters * 100.0).round() / 100.0))
}
