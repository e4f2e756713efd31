//! Converts an entry to the commands that create it, for AOFs and slot migration.
//!
//! Strings, lists, sets, sorted sets and hashes use ordinary client commands. Streams and hashes
//! with field TTLs cannot be expressed that way, so each becomes one RESTORE payload.

use std::borrow::Cow;

use crate::collections::listpack::Element;
use crate::propagation::commands::write_command;
use crate::rdb::{Format, dump, value};
use crate::store::{Type, Value};
use crate::text::score;
use crate::values::hash::HashView;
use crate::values::list::ListRef;
use crate::values::set::SetView;
use crate::values::sorted_set::SortedSetView;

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
        Type::Hash | Type::String | Type::Stream => None,
    }
}

fn has_field_times(value: &Value) -> bool {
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
        Type::List => ListRef::of(*value).iter().for_each(|element| add(text(element), None)),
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
        Type::String | Type::Stream => {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::replay::{self, Step};
    use crate::commands::testing::{TestKeyspace, words_as_text};
    use proptest::prelude::*;

    /// Returns the commands that recreate all of the source's data, each with its database.
    fn commands(source: &TestKeyspace) -> Vec<(usize, Vec<Vec<u8>>)> {
        let mut commands = Vec::new();
        for (number, database) in source.keyspace.databases.iter().enumerate() {
            database.for_each(|entry| {
                each_command(entry.key(), &entry.value(), entry.expire_at(), |words| {
                    commands.push((number, words.iter().map(|word| word.to_vec()).collect()));
                });
            });
        }
        commands
    }

    /// Runs the commands in `lines` on an empty keyspace, then asserts that the commands generated
    /// to recreate the resulting data, as for an AOF rewrite, are those in `expected`.
    #[track_caller]
    fn check(lines: &[&str], expected: &[&str]) {
        let mut source = TestKeyspace::default();
        lines.iter().for_each(|line| assert!(!source.run(line).starts_with('-'), "{line}"));
        let found: Vec<String> =
            commands(&source).iter().map(|(_, words)| words_as_text(words)).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn values_are_recreated_with_client_commands() {
        check(&["SET a b"], &["SET a b"]);
        check(&["SET a 17 PXAT 1700000009999"], &["SET a 17", "PEXPIREAT a 1700000009999"]);
        check(&["RPUSH a 1 x -3"], &["RPUSH a 1 x -3"]);
        check(&["SADD a 3 1 2"], &["SADD a 1 2 3"]);
        check(&["SADD a x 1"], &["SADD a x 1"]);
        check(&["ZADD a 2 b 0.1 c -inf d"], &["ZADD a -inf d 0.1 c 2 b"]);
        check(&["HSET a f 1 g x"], &["HSET a f 1 g x"]);
        check(
            &["HSET a f 1", "PEXPIREAT a 1700000009999"],
            &["HSET a f 1", "PEXPIREAT a 1700000009999"],
        );
    }

    #[test]
    fn no_command_adds_more_than_64_elements() {
        for (template, width) in [("RPUSH a", 1), ("SADD a", 1), ("ZADD a", 2), ("HSET a", 2)] {
            for (count, sizes) in
                [(64, vec![64]), (65, vec![64, 1]), (1000, [vec![64; 15], vec![40]].concat())]
            {
                let mut source = TestKeyspace::default();
                let numbers = (0..count * width).map(|number| format!(" {number}"));
                source.run(&(template.to_owned() + &numbers.collect::<String>()));
                let commands = commands(&source);
                let found = commands.iter().map(|(_, words)| (words.len() - 2) / width);
                assert_eq!(found.collect::<Vec<_>>(), sizes, "{template} {count}");
            }
        }
    }

    fn check_steps(templates: &[&[&str]], steps: &[Step]) {
        let templates = templates.concat();
        let mut source = TestKeyspace::default();
        for (template, draws, database, elapsed_ms) in steps {
            source.database = *database;
            source.now += elapsed_ms;
            source.run(&replay::filled(templates[template.index(templates.len())], draws));
        }
        // The target's clock is ahead, but it is loading, so nothing must expire.
        let mut target = TestKeyspace { now: source.now + 10_000, ..TestKeyspace::default() };
        target.caller.is_primary = true;
        target.keyspace.settings.is_replica = true;
        for (database, words) in commands(&source) {
            target.database = database;
            let reply = target.run_words(&words);
            assert!(!reply.starts_with('-'), "{reply} in reply to {}", words_as_text(&words));
        }
        assert_eq!(source.contents(), target.contents());
        assert_eq!(replay::groups(&source), replay::groups(&target));
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        prop::collection::vec(replay::step(), 1..80)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..Default::default() })]

        #[test]
        fn strings_round_trip(steps in steps()) {
            check_steps(&[replay::STRINGS, replay::BITS, replay::KEYS, replay::DATABASES], &steps);
        }

        #[test]
        fn hashes_round_trip(steps in steps()) {
            check_steps(&[replay::HASHES, replay::KEYS], &steps);
        }

        #[test]
        fn lists_round_trip(steps in steps()) {
            check_steps(&[replay::LISTS, replay::KEYS], &steps);
        }

        #[test]
        fn sorted_sets_round_trip(steps in steps()) {
            check_steps(&[replay::SORTED_SETS, replay::PLACES, replay::KEYS], &steps);
        }

        #[test]
        fn sets_round_trip(steps in steps()) {
            check_steps(&[replay::SETS, replay::KEYS], &steps);
        }

        #[test]
        fn streams_round_trip(steps in steps()) {
            check_steps(&[replay::STREAMS, replay::KEYS], &steps);
        }
    }
}
