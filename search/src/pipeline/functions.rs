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

pub struct Function {
    pub name: &'static str,
    arguments: RangeInclusive<usize>,
    pub run: fn(&[Value]) -> Evaluated,
}

/// The longest text that `format` builds. Repeated calls could otherwise double it each time.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The longest layout of `timefmt`, which can also lengthen a text, and the most parts of `split`.
const SHORT_MAX: usize = 1024;

const fn function(
    name: &'static str,
    arguments: RangeInclusive<usize>,
    run: fn(&[Value]) -> Evaluated,
) -> Function {
    Function { name, arguments, run }
}

static FUNCTIONS: [Function; 31] = [
    function("exists", 1..=1, |it| Ok(Value::boolean(!it[0].is_absent()))),
    function("case", 3..=3, |it| Ok(it[if it[0].is_true() { 1 } else { 2 }].clone())),
    function("abs", 1..=1, |it| math(it, f64::abs)),
    function("ceil", 1..=1, |it| math(it, f64::ceil)),
    function("floor", 1..=1, |it| math(it, f64::floor)),
    function("exp", 1..=1, |it| math(it, f64::exp)),
    function("log", 1..=1, |it| math(it, f64::ln)),
    function("log2", 1..=1, |it| math(it, f64::log2)),
    function("sqrt", 1..=1, |it| math(it, f64::sqrt)),
    function("to_number", 1..=1, |it| {
        let error = || {
            Error::text(format!("to_number: cannot convert string '{}'", shown(&it[0].to_text())))
        };
        it[0].to_number().map(Value::Number).ok_or_else(error)
    }),
    function("to_str", 1..=1, |it| Ok(Value::text(it[0].to_text()))),
    function("lower", 1..=1, |it| of_text(it, |text| Value::text(text.to_ascii_lowercase()))),
    function("upper", 1..=1, |it| of_text(it, |text| Value::text(text.to_ascii_uppercase()))),
    function("strlen", 1..=1, |it| of_text(it, |text| Value::Number(text.len() as f64))),
    function("startswith", 2..=2, |it| {
        of_text(it, |text| Value::boolean(text.starts_with(&it[1].to_text())))
    }),
    function("contains", 2..=2, |it| {
        let count = |text: &[u8]| {
            String::from_utf8_lossy(text)
                .matches(&*String::from_utf8_lossy(&it[1].to_text()))
                .count()
        };
        of_text(it, |text| Value::Number(count(text) as f64))
    }),
    function("substr", 3..=3, substr),
    function("format", 1..=usize::MAX, format),
    function("split", 1..=3, split),
    function("geodistance", 2..=4, geodistance),
    function("timefmt", 1..=2, |it| {
        let layout = it.get(1).map_or(b"%FT%TZ"[..].into(), Value::to_text);
        let zoned = timestamp(&it[0])
            .filter(|_| layout.len() <= SHORT_MAX)
            .map(|time| time.to_zoned(jiff::tz::TimeZone::UTC));
        Ok(zoned
            .and_then(|it| jiff::fmt::strtime::format(&layout, &it).ok())
            .map_or(Value::Null, Value::text))
    }),
    function("parsetime", 2..=2, |it| {
        let parsed = jiff::fmt::strtime::parse(it[1].to_text(), it[0].to_text())
            .and_then(|it| it.to_datetime());
        Ok(parsed.ok().and_then(seconds).map_or(Value::Null, |it| Value::Number(it as f64)))
    }),
    function("minute", 1..=1, |it| of_time(it, |time| Some(seconds(time)?.div_euclid(60) * 60))),
    function("hour", 1..=1, |it| of_time(it, |time| Some(seconds(time)?.div_euclid(3600) * 3600))),
    function("day", 1..=1, |it| of_time(it, |time| seconds(time.start_of_day()))),
    function("month", 1..=1, |it| {
        of_time(it, |time| seconds(time.first_of_month().start_of_day()))
    }),
    function("year", 1..=1, |it| of_time(it, |time| Some(time.year().into()))),
    function("monthofyear", 1..=1, |it| of_time(it, |time| Some((time.month() - 1).into()))),
    function("dayofyear", 1..=1, |it| of_time(it, |time| Some((time.day_of_year() - 1).into()))),
    function("dayofmonth", 1..=1, |it| of_time(it, |time| Some(time.day().into()))),
    function("dayofweek", 1..=1, |it| {
        of_time(it, |time| Some(time.weekday().to_sunday_zero_offset().into()))
    }),
];

/// Returns the function `name`, for a call with this many arguments.
pub fn find(name: &[u8], arguments: usize) -> Result<&'static Function, Error> {
    let function = FUNCTIONS.iter().find(|function| is(name, function.name));
    let function =
        function.ok_or_else(|| invalid(format!("Unknown function name '{}'", shown(name))))?;
    match function.arguments.contains(&arguments) {
        true => Ok(function),
        false => {
            Err(invalid(format!("Invalid number of arguments for function '{}'", function.name)))
        }
    }
}

fn math(arguments: &[Value], compute: fn(f64) -> f64) -> Evaluated {
    Ok(Value::Number(arguments[0].to_number().map_or(f64::NAN, compute)))
}

fn of_text(arguments: &[Value], compute: impl FnOnce(&[u8]) -> Value) -> Evaluated {
    Ok(if let Value::Text(text) = &arguments[0] { compute(text) } else { Value::Null })
}

fn timestamp(value: &Value) -> Option<Timestamp> {
    Timestamp::from_second(value.to_number().filter(|it| it.is_finite())?.floor() as i64).ok()
}

fn seconds(time: DateTime) -> Option<i64> {
    Some(Offset::UTC.to_timestamp(time).ok()?.as_second())
}

fn of_time(arguments: &[Value], compute: fn(DateTime) -> Option<i64>) -> Evaluated {
    let number = timestamp(&arguments[0]).and_then(|time| compute(Offset::UTC.to_datetime(time)));
    Ok(number.map_or(Value::Null, |it| Value::Number(it as f64)))
}

/// A negative offset counts from the end, and a negative length leaves out that many bytes.
fn substr(arguments: &[Value]) -> Evaluated {
    let numbers = arguments[1].to_number().zip(arguments[2].to_number());
    let (offset, len) =
        numbers.ok_or(Error::new("Invalid type for an argument of substr. Expected number"))?;
    let within = |number: f64, len: usize| {
        (if number < 0.0 { len as f64 + number } else { number } as usize).min(len)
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
        match (byte == b'%').then(|| bytes.next()) {
            None | Some(Some(b'%')) => out.push(byte),
            Some(Some(b's')) => {
                match values.next().ok_or(Error::new("Not enough arguments for format"))? {
                    value if value.is_absent() => out.extend(b"(null)"),
                    value => out.extend_from_slice(&value.to_text()),
                }
            }
            Some(Some(_)) => return Err(Error::new("Unknown format specifier passed")),
            Some(None) => return Err(Error::new("Bad format string!")),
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
        Some(Value::text(
            &part[part.iter().position(is_content)?..=part.iter().rposition(is_content)?],
        ))
    };
    of_text(arguments, |text| {
        Value::List(
            text.split(|it| separators[usize::from(*it)])
                .filter_map(trimmed)
                .take(SHORT_MAX)
                .collect(),
        )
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
