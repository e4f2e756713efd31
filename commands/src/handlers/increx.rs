//! INCREX: increments a number within bounds and sets its expiry, as a rate limiter needs.
//!
//! It is propagated as a SET of the result. Source: redis.io, "INCREX", checked against
//! redis-server 8.8; valkey.io for NX and XX.

use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::long_double::LongDouble;
use ringfort_resp::text::number::parse_integer;
use ringfort_store::{Expiry, Key, StringValue};

use super::string_options::{ExpiryFormat, deadline};
use crate::handlers::context::Cx;

/// Implements `INCREX key [NX | XX] [BYINT n | BYFLOAT x] [LBOUND min] [UBOUND max] [SATURATE]
/// [EX s | PX ms | EXAT s | PXAT ms | PERSIST] [ENX]`. Replies with the value and the increment
/// that was applied.
pub fn increx(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = IncrexOptions::parse(&args.from(2))?;
    let key = cx.keys.key(args.at(1));
    match options.is_float {
        true => increment::<LongDouble>(cx, &key, &options),
        false => increment::<i64>(cx, &key, &options),
    }
}

/// The options of INCREX. The numbers stay unparsed, because their type depends on BYFLOAT.
#[derive(Default)]
struct IncrexOptions<'a> {
    /// `Some(true)` for XX, and `Some(false)` for NX.
    must_exist: Option<bool>,
    increment: Option<&'a [u8]>,
    is_float: bool,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    time: Option<(ExpiryFormat, &'a [u8])>,
    persists: bool,
    /// ENX: an existing TTL is kept.
    only_new_ttl: bool,
}

impl<'a> IncrexOptions<'a> {
    fn parse(args: &Args<'a>) -> Result<Self, Error> {
        let mut options = IncrexOptions::default();
        let mut words = args.iter();
        while let Some(word) = words.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            let mut value = || words.next().ok_or(Error::SYNTAX);
            let is_repeated = if is("nx") || is("xx") {
                options.must_exist.replace(is("xx")).is_some()
            } else if is("byint") || is("byfloat") {
                options.is_float = is("byfloat");
                let text = value()?;
                // As in Redis, an invalid increment takes precedence over later syntax errors.
                if options.increment.is_none() && options.is_float {
                    parse_increment::<LongDouble>(text)?;
                } else if options.increment.is_none() {
                    parse_increment::<i64>(text)?;
                }
                options.increment.replace(text).is_some()
            } else if is("lbound") {
                options.lower.replace(value()?).is_some()
            } else if is("ubound") {
                options.upper.replace(value()?).is_some()
            } else if is("saturate") {
                std::mem::replace(&mut options.saturates, true)
            } else if is("persist") {
                std::mem::replace(&mut options.persists, true)
            } else if is("enx") {
                std::mem::replace(&mut options.only_new_ttl, true)
            } else {
                let format = ExpiryFormat::of_word(word).ok_or(Error::SYNTAX)?;
                options.time.replace((format, value()?)).is_some()
            };
            if is_repeated || options.persists && (options.time.is_some() || options.only_new_ttl) {
                return Err(Error::SYNTAX);
            }
        }
        Ok(options)
    }
}

/// A number type that INCREX calculates with.
trait Number: Copy + PartialOrd + From<i64> {
    const MIN: Self;
    const MAX: Self;
    const EVENT: &'static str;
    /// Completes the error for an invalid argument.
    const INVALID: &'static str;
    const DIFFERENCE_TOO_LARGE: Error;

    fn parse(text: &[u8]) -> Option<Self>;
    /// Converts a stored value.
    fn of_value(value: StringValue) -> Result<Self, Error>;
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn write(self, reply: &mut Reply);
    /// Stores the number at `key`, keeping its TTL, and returns its text.
    fn store(self, keys: &mut Keys, key: &Key) -> String;
}

fn increment<N: Number>(cx: &mut Cx, key: &Key, options: &IncrexOptions) -> CommandResult {
    let zero = N::from(0);
    let by = options.increment.map_or(Ok(N::from(1)), parse_increment::<N>)?;
    let lower = options.lower.map_or(Ok(N::MIN), |text| parse_argument::<N>(text, "LBOUND"))?;
    let upper = options.upper.map_or(Ok(N::MAX), |text| parse_argument::<N>(text, "UBOUND"))?;
    if lower > upper {
        return Err(Error::new("ERR LBOUND can't be greater than UBOUND"));
    }
    let expire_at = match options.time {
        Some((format, text)) => Some(deadline(text, format, cx.keys.now, "increx")?),
        None if options.only_new_ttl => {
            return Err(Error::new("ERR ENX flag requires an expiration"));
        }
        None => None,
    };
    let stored = cx.keys.write_string(key)?.map(N::of_value).transpose()?;
    let old = stored.unwrap_or(zero);
    let outcome = match old.plus(by) {
        _ if options.must_exist.is_some_and(|wanted| wanted != stored.is_some()) => None,
        Some(sum) if lower <= sum && sum <= upper => Some(sum),
        sum if options.saturates => {
            Some(if sum.map_or(by > zero, |sum| sum > upper) { upper } else { lower })
        }
        _ => None,
    };
    let value = outcome.unwrap_or(old);
    // This differs from the requested increment after saturation or rounding.
    let applied = value.minus(old).ok_or(N::DIFFERENCE_TOO_LARGE)?;
    if let Some(new) = outcome {
        store(&mut cx.keys, key, new, expire_at, options);
    }
    cx.reply.array(2);
    value.write(&mut cx.reply);
    applied.write(&mut cx.reply);
    Ok(())
}

fn parse_increment<N: Number>(text: &[u8]) -> Result<N, Error> {
    let by = parse_argument::<N>(text, "Increment")?;
    N::from(0).plus(by).ok_or(Error::new("ERR BYFLOAT increment cannot be Infinity"))
}

fn parse_argument<N: Number>(text: &[u8], name: &str) -> Result<N, Error> {
    N::parse(text).ok_or_else(|| Error::text(format!("ERR {name} is not {}", N::INVALID)))
}

/// Stores the result with its expiry, emits the events and propagates the write.
fn store<N: Number>(
    keys: &mut Keys,
    key: &Key,
    new: N,
    expire_at: Option<i64>,
    options: &IncrexOptions,
) {
    let had_ttl = keys.peek(key).is_some_and(|entry| entry.expire_at().is_some());
    let expire_at = expire_at.filter(|_| !(options.only_new_ttl && had_ttl));
    if expire_at.is_some_and(|at| keys.is_past(at)) {
        if keys.remove(key) {
            keys.changed(key, EventClasses::GENERIC, "del");
            keys.propagate_removal(key, keys.keyspace.settings.lazyfree_lazy_expire);
        }
        return;
    }
    let text = new.store(keys, key);
    if expire_at.is_some() || options.persists {
        keys.set_expiry(key, expire_at);
    }
    keys.changed(key, EventClasses::STRING, N::EVENT);
    match expire_at {
        Some(at) => {
            keys.notify(key, EventClasses::GENERIC, "expire");
            let mut digits = itoa::Buffer::new();
            let at = digits.format(at).as_bytes();
            keys.propagate(&[b"SET", key.bytes, text.as_bytes(), b"PXAT", at]);
        }
        None if options.persists => {
            if had_ttl {
                keys.notify(key, EventClasses::GENERIC, "persist");
            }
            keys.propagate(&[b"SET", key.bytes, text.as_bytes()]);
        }
        None => keys.propagate(&[b"SET", key.bytes, text.as_bytes(), b"KEEPTTL"]),
    }
}

impl Number for i64 {
    const MIN: i64 = i64::MIN;
    const MAX: i64 = i64::MAX;
    const EVENT: &'static str = "incrby";
    const INVALID: &'static str = "an integer or out of range";
    const DIFFERENCE_TOO_LARGE: Error = Error::new("ERR applied increment would overflow");

    fn parse(text: &[u8]) -> Option<i64> {
        parse_integer(text)
    }

    fn of_value(value: StringValue) -> Result<i64, Error> {
        match value {
            StringValue::Integer(number) => Ok(number),
            StringValue::Bytes(text) => parse_integer(text).ok_or(Error::NOT_AN_INTEGER),
        }
    }

    fn plus(self, other: i64) -> Option<i64> {
        self.checked_add(other)
    }

    fn minus(self, other: i64) -> Option<i64> {
        self.checked_sub(other)
    }

    fn write(self, reply: &mut Reply) {
        reply.int(self);
    }

    fn store(self, keys: &mut Keys, key: &Key) -> String {
        keys.set_integer(key, self);
        self.to_string()
    }
}

impl Number for LongDouble {
    const MIN: LongDouble = LongDouble::LARGEST.negated();
    const MAX: LongDouble = LongDouble::LARGEST;
    const EVENT: &'static str = "incrbyfloat";
    const INVALID: &'static str = "a valid float";
    const DIFFERENCE_TOO_LARGE: Error = Error::new("ERR applied increment would be Infinity");

    fn parse(text: &[u8]) -> Option<LongDouble> {
        LongDouble::parse(text)
    }

    fn of_value(value: StringValue) -> Result<LongDouble, Error> {
        let number = value.with_bytes(LongDouble::parse).ok_or(Error::NOT_A_FLOAT)?;
        LongDouble::from(0).checked_add(number).ok_or(Error::new("ERR value cannot be Infinity"))
    }

    fn plus(self, other: LongDouble) -> Option<LongDouble> {
        self.checked_add(other)
    }

    fn minus(self, other: LongDouble) -> Option<LongDouble> {
        self.checked_add(other.negated())
    }

    fn write(self, reply: &mut Reply) {
        reply.double_text(&self.to_decimal());
    }

    fn store(self, keys: &mut Keys, key: &Key) -> String {
        let text = self.to_decimal();
        keys.set_text(key, text.as_bytes(), Expiry::Keep);
        text
    }
}
