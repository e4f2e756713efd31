//! Converts an entry to the commands that create it, for AOFs and slot migration.
//!
//! Strings, lists, sets, sorted sets and hashes use ordinary client commands. Streams, extensions
//! and hashes with field TTLs cannot be expressed that way, so each becomes one RESTORE payload.

use std::borrow::Cow;

use ringfort_collections::listpack::Element;
use ringfort_resp::encode::write_command;
use ringfort_resp::text::score;
use ringfort_store::rdb::{Format, dump, value};
use ringfort_store::values::hash::HashView;
use ringfort_store::values::list::ListRef;
use ringfort_store::values::set::SetView;
use ringfort_store::values::sorted_set::SortedSetView;
use ringfort_store::{Type, Value};

/// The RDB format of the RESTORE payloads that recreate keys for an AOF or a slot migration. It is
/// uncompressed, and Redis 7.0 and later can read it.
pub const FORMAT: Format = Format { version: dump::VERSION, compress: false };

/// The maximum number of elements in each command that recreates a collection. A field with its
/// value counts as one element, and so does a member with its score.
const ELEMENTS_MAX: usize = 64;

/// Returns the name of the command that adds elements to a value of this type. Returns `None` for
/// strings, streams and hashes with field TTLs.
pub fn verb_of(value: &Value) -> Option<&'static [u8]> {
    match value.value_type() {
        Type::List => Some(b"RPUSH"),
        Type::Set => Some(b"SADD"),
        Type::SortedSet => Some(b"ZADD"),
        Type::Hash if !has_field_times(value) => Some(b"HSET"),
        Type::Hash | Type::String | Type::Stream | Type::Extension => None,
    }
}

/// Returns whether `value` is a hash in which a field has a TTL.
pub fn has_field_times(value: &Value) -> bool {
    matches!(value, Value::Hash(hash) if hash.next_expiry().is_some())
}

/// Returns the arguments of a RESTORE that replaces `key` with `payload`. `time` is the expiry time
/// in milliseconds since the Unix epoch, or 0 for none.
pub fn restore<'a>(key: &'a [u8], time: &'a [u8], payload: &'a [u8]) -> [&'a [u8]; 6] {
    [b"RESTORE", key, time, payload, b"REPLACE", b"ABSTTL"]
}

/// Appends a SELECT of database `to`, unless that equals the current database `from`.
pub fn select(commands: &mut Vec<u8>, from: usize, to: usize) {
    if from != to {
        let number = to.to_string();
        write_command(commands, [&b"SELECT"[..], number.as_bytes()].into_iter());
    }
}

/// Calls `run` with the arguments of each command needed to recreate `key` with `value`, such as
/// SET, RPUSH or RESTORE, assuming that the key does not exist. `expire_at` is its expiry time, in
/// milliseconds since the Unix epoch.
pub fn each_command(
    key: &[u8],
    value: &Value,
    expire_at: Option<i64>,
    mut run: impl FnMut(&[&[u8]]),
) {
    let mut digits = itoa::Buffer::new();
    let time = digits.format(expire_at.unwrap_or(0)).as_bytes();
    match (value, verb_of(value)) {
        (Value::String(string), _) => string.with_bytes(|bytes| run(&[b"SET", key, bytes])),
        (_, Some(verb)) => each_addition(verb, key, value, &mut run),
        (_, None) => {
            let format = dump::format_of(value, FORMAT);
            let mut body = vec![value::type_byte_of(value, format)];
            value::write(&mut body, value, format);
            return run(&restore(key, time, &dump::sealed(body, format.version)));
        }
    }
    if expire_at.is_some() {
        run(&[b"PEXPIREAT", key, time]);
    }
}

fn each_addition<'v>(
    verb: &'v [u8],
    key: &'v [u8],
    value: &Value<'v>,
    run: &mut impl FnMut(&[&[u8]]),
) {
    let mut words: Vec<Cow<'v, [u8]>> = vec![verb.into(), key.into()];
    let mut count = 0;
    let mut run = |words: &[Cow<[u8]>]| run(&words.iter().map(|word| &**word).collect::<Vec<_>>());
    let mut add = |one: Cow<'v, [u8]>, other: Option<Cow<'v, [u8]>>| {
        words.push(one);
        words.extend(other);
        count += 1;
        if count % ELEMENTS_MAX == 0 {
            run(&words);
            words.truncate(2);
        }
    };
    match value.value_type() {
        Type::List => ListRef::of(*value).for_each(|element| add(element.to_vec().into(), None)),
        Type::Set => SetView::of(*value).for_each(|member| add(text(member), None)),
        Type::SortedSet => {
            let view = SortedSetView::of(*value);
            view.walk(0..view.len(), false, |member, score| {
                add(score::format(score).to_vec().into(), Some(text(member)));
            });
        }
        Type::Hash => {
            let view = HashView::whole(*value).expect("a hash");
            view.for_each(|name, found| add(text(name), Some(text(found.value))));
        }
        Type::String | Type::Stream | Type::Extension => {
            unreachable!("strings and streams have no command that adds elements")
        }
    }
    if words.len() > 2 {
        run(&words);
    }
}

fn text(element: Element) -> Cow<[u8]> {
    match element {
        Element::Bytes(bytes) => bytes.into(),
        Element::Integer(_) => element.to_vec().into(),
    }
}
