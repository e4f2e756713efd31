//! The commands that change numbers, booleans and strings.

use ringfort_core::command::context::Cx;
use ringfort_core::command::cost;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};

use super::access::{self, APPEND_NS_PER_BYTE, Update, expected};
use super::replies;
use crate::draft::TOO_LARGE;
use crate::path::{earlier, later};
use crate::propagation::common;
use crate::value::{Change, Kind, Number, Value};
use crate::{print, valkey};

/// `JSON.NUMINCRBY key path number`: replies with the new numbers, as JSON text in RESP2. Two
/// signed integers give an integer. Fails if that overflows, or if a float is not finite.
pub fn numincrby(cx: &mut Cx, args: &Args) -> CommandResult {
    if valkey::is_caller(cx) {
        return valkey::run(cx, args, valkey::numincrby);
    }
    let is_common = |args: &Args, change: &Change| is_common_result(args, change, u64::MAX);
    calculate(cx, args, "json.numincrby", i128::checked_add, |a, b| a + b, is_common, true)
}

/// `JSON.NUMMULTBY key path number`: multiplies, with the replies and errors of [`numincrby`].
pub fn nummultby(cx: &mut Cx, args: &Args) -> CommandResult {
    if valkey::is_caller(cx) {
        return valkey::run(cx, args, valkey::nummultby);
    }
    // Valkey multiplies even integers as floats.
    const EXACT_MAX: u64 = (1 << f64::MANTISSA_DIGITS) - 1;
    let is_common = |args: &Args, change: &Change| is_common_result(args, change, EXACT_MAX);
    calculate(cx, args, "json.nummultby", i128::checked_mul, |a, b| a * b, is_common, false)
}

/// `JSON.NUMPOWBY key path number`: raises to a power, with the replies and errors of
/// [`numincrby`]. A negative integer power of an integer is reported as an overflow.
pub fn numpowby(cx: &mut Cx, args: &Args) -> CommandResult {
    let with_integers = |a: i128, b: i128| a.checked_pow(b.try_into().ok()?);
    calculate(cx, args, "json.numpowby", with_integers, f64::powf, |_, _| false, false)
}

/// Whether Redis and Valkey calculate the new number. Both do for an integer up to `integer_max`.
fn is_common_result(args: &Args, change: &Change, integer_max: u64) -> bool {
    match change.values()[0].node().kind() {
        Kind::Number(Number::Integer(new)) => new.unsigned_abs() <= integer_max,
        // Redis may round a float in an array, and Valkey may make an integer of a whole one.
        Kind::Number(Number::Float(new)) => {
            !matches!(args.at(2), [.., b'0'..=b'9', b']'])
                && (new.fract() != 0.0 || new.abs() > i64::MAX as f64)
        }
        _ => false,
    }
}

/// Whether a Redis primary may have rounded the floats that it has computed at `path`.
///
/// Redis rounds an element to its array's type. That type depends on the array's past and is not
/// replicated, so rounding to a guessed one would corrupt other arrays. A Ringfort primary sends
/// such a result as JSON.SET.
fn may_have_rounded(dialect: Dialect, path: &[u8]) -> bool {
    let may_be_element = match path {
        [.., b'\'' | b'"', b']'] => false,
        [.., b']' | b'*'] => true,
        _ => false,
    };
    may_be_element && matches!(dialect, Dialect::Redis | Dialect::EarlyRedis8)
}

fn calculate(
    cx: &mut Cx,
    args: &Args,
    event: &'static str,
    with_integers: fn(i128, i128) -> Option<i128>,
    with_floats: fn(f64, f64) -> f64,
    is_common: fn(&Args, &Change) -> bool,
    creates_paths: bool,
) -> CommandResult {
    let path = access::path(args, 2)?;
    let is_from_primary = cx.keys.caller.is_primary;
    let is_from_earlier_redis = cx.keys.dialect().is_earlier_redis();
    // An invalid operand is an error only if there is a number to change.
    let operand = access::operand(args.at(3)).and_then(|value| match value.node().kind() {
        Kind::Number(number) => Ok(number),
        _ => Err(Error::syntax("bad input number")),
    });
    let update = Update {
        path,
        event,
        applies: |node| matches!(node.kind(), Kind::Number(_)),
        moves_elements: false,
        creates_paths,
        is_common,
    };
    let results = update.run(cx, args, |node| {
        let Kind::Number(old) = node.kind() else { unreachable!("it applies to numbers") };
        let new = match (old, operand.clone()?) {
            (Number::Integer(a), Number::Integer(b)) => {
                let exact = with_integers(a.into(), b.into());
                let signed =
                    exact.and_then(|result| i64::try_from(result).ok()).map(Number::Integer);
                // An earlier Redis wraps around, or fails.
                if signed.is_none() && is_from_earlier_redis {
                    return Err(earlier::UNCERTAIN);
                }
                // Redis allows this in an array of integers, and its replica must follow.
                let unsigned = if is_from_primary {
                    exact.and_then(|result| u64::try_from(result).ok())
                } else {
                    None
                };
                signed
                    .or(unsigned.map(Number::Unsigned))
                    .ok_or(Error::new("ERR numeric overflow"))?
            }
            (a, b) => match with_floats(a.to_float(), b.to_float()) {
                number if number.is_finite() => Number::Float(number),
                _ => return Err(Error::new("ERR result is not a number")),
            },
        };
        Ok((Some(Change::Replace(Value::of(Kind::Number(new)))), new))
    })?;
    if is_from_primary
        && may_have_rounded(cx.keys.dialect(), args.at(2))
        && results.all.iter().any(|number| matches!(number, Some(Number::Float(_))))
    {
        cx.keys.keyspace.has_uncertain_float = true;
    }
    if cx.reply.is_resp3() {
        cx.reply.array_of(results.all, |reply, number| reply.or_null(number, replies::number));
        return Ok(());
    }
    let mut text = Vec::new();
    if path.is_legacy {
        print::number(&mut text, results.into_last("does not contains a number")?);
    } else {
        text.push(b'[');
        for (index, result) in results.all.into_iter().enumerate() {
            if index > 0 {
                text.push(b',');
            }
            match result {
                Some(number) => print::number(&mut text, number),
                None => text.extend_from_slice(b"null"),
            }
        }
        text.push(b']');
    }
    cx.reply.bulk(&text);
    Ok(())
}

/// `JSON.TOGGLE key path`: negates booleans. Replies with `true` or `false` for a legacy path, and
/// otherwise with 1, 0 or null for each selected value.
pub fn toggle(cx: &mut Cx, args: &Args) -> CommandResult {
    if valkey::is_caller(cx) {
        return valkey::run(cx, args, valkey::toggle);
    }
    let path = access::path(args, 2)?;
    let event = "json.toggle";
    let update = Update {
        path,
        event,
        applies: |node| matches!(node.kind(), Kind::Boolean(_)),
        moves_elements: false,
        creates_paths: false,
        is_common: |_, _| true,
    };
    let results = update.run(cx, args, |node| {
        let new = node.kind() == Kind::Boolean(false);
        Ok((Some(Change::Replace(Value::of(Kind::Boolean(new)))), usize::from(new)))
    })?;
    if path.is_legacy {
        cx.reply.text(["false", "true"][results.into_last("not a bool")?]);
    } else {
        replies::counts(&mut cx.reply, results.all.into_iter());
    }
    Ok(())
}

/// `JSON.STRAPPEND key [path] value`: appends a JSON string, and replies with the new lengths in
/// bytes. It copies each whole string, and fails if the document would exceed `proto-max-bulk-len`.
pub fn strappend(cx: &mut Cx, args: &Args) -> CommandResult {
    if valkey::is_caller(cx) {
        return valkey::run(cx, args, valkey::strappend);
    }
    let (path, suffix) = match args.get(3) {
        Some(suffix) => (access::path(args, 2)?, suffix),
        None => (crate::path::Path::DEFAULT, args.at(2)),
    };
    // An argument that is ignored here may be an option of a later release.
    later::require(cx.keys.doubts(), args.len() <= 4)?;
    let suffix = access::operand(suffix);
    let bytes_max = access::limits(&cx.keys).bytes_max;
    let event = "json.strappend";
    let update = Update {
        path,
        event,
        applies: |node| matches!(node.kind(), Kind::String(_)),
        moves_elements: false,
        creates_paths: true,
        is_common: |args, change| {
            let new = change.values()[0].node().kind();
            args.len() <= 4 && matches!(new, Kind::String(it) if common::is_appendable(it))
        },
    };
    let results = update.run(cx, args, |node| {
        let suffix = suffix.as_ref().map_err(Error::clone)?.node();
        let Kind::String(old) = node.kind() else { return Err(expected("string")) };
        let Kind::String(suffix) = suffix.kind() else { return Err(expected("string")) };
        let len = old.len() + suffix.len();
        if len > bytes_max {
            return Err(TOO_LARGE);
        }
        cost::check(len, APPEND_NS_PER_BYTE)?;
        Ok((Some(Change::Replace(Value::of(Kind::String(&[old, suffix].concat())))), len))
    })?;
    results.reply(cx, path, "not a string")
}
