//! The field expiry commands: HEXPIRE, HPEXPIRE, HEXPIREAT, HPEXPIREAT, HPERSIST, HTTL, HPTTL,
//! HEXPIRETIME and HPEXPIRETIME.
//!
//! They are propagated with absolute times, and only for the fields that changed. Redis before 7.4
//! has none of these commands, so it cannot be a replica of a node that uses them.

use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number::integer;
use ringfort_store::values::hash;
use ringfort_store::{Key, Type};

use super::{check_room_to_rewrite, delete_expired, view};
use crate::cost;
use crate::handlers::context::Cx;
use crate::handlers::expire::{Conditions, remaining, seconds};

/// The reply code of HEXPIRE, HTTL and related commands for a hash field that does not exist. The
/// other per-field codes follow.
const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const REFUSED: i64 = 0;
const DONE: i64 = 1;
const REMOVED: i64 = 2;

pub(super) const WRONG_NUMBER_OF_FIELDS: Error =
    Error::new("ERR numfields should be greater than 0 and match the provided number of fields");

/// Implements `HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field …]`.
pub fn hexpire(cx: &mut Cx, args: &Args) -> CommandResult {
    set_expiry(cx, args, "hexpire", cx.keys.now, 1000)
}

/// Implements `HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field …]`.
pub fn hpexpire(cx: &mut Cx, args: &Args) -> CommandResult {
    set_expiry(cx, args, "hpexpire", cx.keys.now, 1)
}

/// Implements `HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field
/// [field …]`.
pub fn hexpireat(cx: &mut Cx, args: &Args) -> CommandResult {
    set_expiry(cx, args, "hexpireat", 0, 1000)
}

/// Implements `HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field
/// [field …]`.
pub fn hpexpireat(cx: &mut Cx, args: &Args) -> CommandResult {
    set_expiry(cx, args, "hpexpireat", 0, 1)
}

/// Returns the hash field names after `key FIELDS numfields`. Fails with `wrong_number` unless
/// `numfields` matches the remaining arguments exactly.
pub(super) fn fields_after_key<'a>(
    args: &Args<'a>,
    wrong_number: Error,
) -> Result<Args<'a>, Error> {
    cost::check(args.len(), cost::EDIT)?;
    if !args.is(2, "fields") {
        return Err(Error::SYNTAX);
    }
    match split_fields(args, 2, 1)? {
        Some((fields, rest)) if rest.is_empty() => Ok(fields),
        _ => Err(wrong_number),
    }
}

/// Splits the arguments after a hash command's `FIELDS numfields`, which is at `position`, into the
/// fields (`arguments_each` arguments per field) and the rest. Returns `None` if `numfields` is not
/// positive or exceeds the arguments given.
fn split_fields<'a>(
    args: &Args<'a>,
    position: usize,
    arguments_each: usize,
) -> Result<Option<(Args<'a>, Args<'a>)>, Error> {
    let count = integer(args.get(position + 1).ok_or(Error::SYNTAX)?)?;
    let rest = args.from(position + 2);
    let len = usize::try_from(count).ok().and_then(|count| count.checked_mul(arguments_each));
    let len = len.filter(|len| (1..=rest.len()).contains(len));
    Ok(len.map(|len| (rest.first(len), rest.from(len))))
}

/// Parses `[options] FIELDS numfields fields… [options]` of a hash field expiry command, from
/// argument `from` on. Returns the options, as `parse` reads them, and the fields, which have
/// `arguments_each` arguments each.
///
/// Redis 8.6 accepts options on both sides and propagates them in the client's order. As in Valkey,
/// trailing arguments that are not valid options are reported as a wrong `numfields`.
pub(super) fn options_and_fields<'a, T>(
    args: &Args<'a>,
    from: usize,
    arguments_each: usize,
    parse: impl Fn(&mut dyn Iterator<Item = &'a [u8]>) -> Result<T, Error>,
) -> Result<(T, Args<'a>), Error> {
    cost::check(args.len(), cost::EDIT)?;
    let position = (from..args.len() - 1).find(|index| args.is(*index, "fields"));
    let position = position.ok_or(WRONG_NUMBER_OF_FIELDS)?;
    let leading = args.first(position).from(from);
    let mut options = parse(&mut leading.iter())?;
    let (fields, trailing) =
        split_fields(args, position, arguments_each)?.ok_or(WRONG_NUMBER_OF_FIELDS)?;
    if !trailing.is_empty() {
        let all = parse(&mut leading.iter().chain(trailing.iter()));
        options = all.map_err(|_| WRONG_NUMBER_OF_FIELDS)?;
    }
    Ok((options, fields))
}

/// Parses a field's expiry as `base + text * unit_ms`, in Unix milliseconds. `name` is the command
/// name for errors.
pub(super) fn expiry_ms(text: &[u8], unit_ms: i64, base: i64, name: &str) -> Result<i64, Error> {
    let ms = integer(text)?.checked_mul(unit_ms).filter(|ms| *ms >= 0);
    ms.and_then(|ms| ms.checked_add(base)).ok_or_else(|| Error::invalid_expire(name))
}

/// Implements the HEXPIRE family. The expiry is `base + argument * unit_ms`, in Unix milliseconds.
/// `name` is the command name for errors.
fn set_expiry(cx: &mut Cx, args: &Args, name: &str, base: i64, unit_ms: i64) -> CommandResult {
    let (conditions, fields) = options_and_fields(args, 3, 1, |words| Conditions::parse(words))?;
    let at = expiry_ms(args.at(2), unit_ms, base, name)?;

    let keys = &mut cx.keys;
    let key = keys.key(args.at(1));
    delete_expired(keys, &key, fields.iter());
    if !keys.is_past(at) {
        check_room_to_rewrite(keys, &key, fields.len())?;
    }
    cx.reply.array_of(change_expiries(keys, &key, &fields, Some(at), &conditions)?, Reply::int);
    Ok(())
}

/// Makes the hash `fields` expire at `at`, in Unix milliseconds, as far as `conditions` allow, or
/// removes their TTLs if it is `None`. Records and propagates the changes, and returns each field's
/// reply code.
pub(super) fn change_expiries(
    keys: &mut Keys,
    key: &Key,
    fields: &Args,
    at: Option<i64>,
    conditions: &Conditions,
) -> Result<Vec<i64>, Error> {
    let is_past = at.is_some_and(|at| keys.is_past(at));
    let mut done: Vec<&[u8]> = Vec::new();
    let edited = keys.edit(key, Type::Hash, |entry, hasher| {
        let answer = |name| {
            let Some(found) = hash::get(entry, hasher, name) else { return NO_FIELD };
            match at {
                Some(at) if !conditions.allow(found.expire_at, at) => return REFUSED,
                None if found.expire_at.is_none() => return NO_EXPIRY,
                _ => done.push(name),
            }
            if is_past {
                hash::remove(entry, hasher, name);
                return REMOVED;
            }
            hash::set_expiry(entry, hasher, name, at);
            DONE
        };
        fields.iter().map(answer).collect::<Vec<i64>>()
    })?;
    let Some(edited) = edited else { return Ok(vec![NO_FIELD; fields.len()]) };
    match at {
        _ if done.is_empty() => {}
        Some(_) if is_past => fields_removed_by_time(keys, key, &done, &done, edited.removed),
        Some(at) => fields_expire_at(keys, key, &done, at),
        None => fields_persist(keys, key, &done),
    }
    Ok(edited.result)
}

/// Records that the hash fields `names` were given an expiry in the past: updates statistics, emits
/// events and propagates HDEL. `removed` lists the fields that existed. Only those count as
/// changes. `hash_removed` means that the hash is now gone, which also emits `del`.
pub(super) fn fields_removed_by_time(
    keys: &mut Keys,
    key: &Key,
    removed: &[&[u8]],
    names: &[&[u8]],
    hash_removed: bool,
) {
    keys.keyspace.stats.expired_fields += names.len() as u64;
    keys.changed_many(key, EventClasses::HASH, "hexpired", removed.len() as u64);
    keys.name_subkeys(names.iter().copied());
    keys.notify_if_emptied(key, hash_removed);
    if !removed.is_empty() {
        keys.propagate_list(&[b"HDEL", key.bytes], removed.iter().copied());
    }
}

/// Records that the hash fields `names` were set to expire at `at`, in Unix milliseconds: counts
/// the changes, emits `hexpire` and propagates HPEXPIREAT.
fn fields_expire_at(keys: &mut Keys, key: &Key, names: &[&[u8]], at: i64) {
    keys.changed_many(key, EventClasses::HASH, "hexpire", names.len() as u64);
    keys.name_subkeys(names.iter().copied());
    let mut digits = itoa::Buffer::new();
    super::propagate_ttls(keys, &[b"HPEXPIREAT", key.bytes, digits.format(at).as_bytes()], names);
}

/// Records that the TTLs of the hash fields `names` were removed: counts the changes, emits
/// `hpersist` and propagates HPERSIST.
fn fields_persist(keys: &mut Keys, key: &Key, names: &[&[u8]]) {
    keys.changed_many(key, EventClasses::HASH, "hpersist", names.len() as u64);
    keys.name_subkeys(names.iter().copied());
    super::propagate_ttls(keys, &[b"HPERSIST", key.bytes], names);
}

/// Implements `HPERSIST key FIELDS numfields field [field …]`.
pub fn hpersist(cx: &mut Cx, args: &Args) -> CommandResult {
    let fields = fields_after_key(args, WRONG_NUMBER_OF_FIELDS)?;
    let keys = &mut cx.keys;
    let key = keys.key(args.at(1));
    delete_expired(keys, &key, fields.iter());
    check_room_to_rewrite(keys, &key, fields.len())?;
    let answers = change_expiries(keys, &key, &fields, None, &Conditions::default())?;
    cx.reply.array_of(answers, Reply::int);
    Ok(())
}

/// Implements `HTTL key FIELDS numfields field [field …]`.
pub fn httl(cx: &mut Cx, args: &Args) -> CommandResult {
    let now = cx.keys.now;
    reply_expiries(cx, args, |at| seconds(remaining(at, now)))
}

/// Implements `HPTTL key FIELDS numfields field [field …]`.
pub fn hpttl(cx: &mut Cx, args: &Args) -> CommandResult {
    let now = cx.keys.now;
    reply_expiries(cx, args, |at| remaining(at, now))
}

/// Implements `HEXPIRETIME key FIELDS numfields field [field …]`.
pub fn hexpiretime(cx: &mut Cx, args: &Args) -> CommandResult {
    reply_expiries(cx, args, |at| seconds(at.max(0)))
}

/// Implements `HPEXPIRETIME key FIELDS numfields field [field …]`.
pub fn hpexpiretime(cx: &mut Cx, args: &Args) -> CommandResult {
    reply_expiries(cx, args, |at| at.max(0))
}

fn reply_expiries(cx: &mut Cx, args: &Args, shown: impl Fn(i64) -> i64) -> CommandResult {
    let fields = fields_after_key(args, Error::SYNTAX)?;
    let key = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let hash = view(&mut cx.keys, &key)?;
    cx.reply.array(fields.len());
    for name in fields.iter() {
        let answer = match hash.and_then(|hash| hash.get(&hasher, name)) {
            None => NO_FIELD,
            Some(found) => found.expire_at.map_or(NO_EXPIRY, &shown),
        };
        cx.reply.int(answer);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ringfort_core::maintenance::active_expiry;

    use crate::testing::{NOW, TestKeyspace};

    const WRONG_NUMBER: &str =
        "-ERR numfields should be greater than 0 and match the provided number of fields";
    const SYNTAX: &str = "-ERR syntax error";

    #[test]
    fn field_ttls_are_set_read_and_removed_as_in_valkey() {
        TestKeyspace::default().check(&[
            ("HSET h a 1 b 2 c 3", "3"),
            ("HEXPIRE h 100 FIELDS 2 a x", "[1 -2]"),
            ("OBJECT ENCODING h", "\"hashtable\""),
            ("HTTL h FIELDS 3 a b x", "[100 -1 -2]"),
            ("HPTTL h FIELDS 1 a", "[100000]"),
            ("HEXPIRE h 100 NX FIELDS 2 a b", "[0 1]"),
            ("HEXPIRE h 50 GT FIELDS 2 a c", "[0 0]"),
            ("HEXPIRE h 50 lt fields 2 a c", "[1 1]"),
            ("HEXPIRE h 60 XX GT FIELDS 2 a x", "[1 -2]"),
            ("HPERSIST h FIELDS 3 a a x", "[1 -1 -2]"),
            ("HEXPIRE h 100 FIELDS 2 b b", "[1 1]"),
            ("HEXPIRE none 50 FIELDS 2 a c", "[-2 -2]"),
            ("HTTL none FIELDS 2 a c", "[-2 -2]"),
            ("HPERSIST none FIELDS 2 a c", "[-2 -2]"),
            ("HPEXPIREAT h 281474976710655 FIELDS 1 a", "[1]"),
            ("HPEXPIRETIME h FIELDS 1 a", "[281474976710655]"),
            ("HEXPIRETIME h FIELDS 1 a", "[281474976711]"),
            ("HEXPIREAT h 281474976710 FIELDS 1 a", "[1]"),
            ("HPEXPIRETIME h FIELDS 1 a", "[281474976710000]"),
            ("HMGET h a b c", r#"["1" "2" "3"]"#),
            ("HEXPIRE h 0 FIELDS 2 a a", "[2 -2]"),
            ("HPEXPIREAT h 1 FIELDS 2 b c", "[2 2]"),
            ("EXISTS h", "0"),
        ]);
    }

    #[test]
    fn errors_match_valkey() {
        let mut test = TestKeyspace::default();
        test.run("HSET h a 1 b 2");
        test.run("SET s v");
        let invalid = "-ERR invalid expire time in 'hexpire' command";
        let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        test.check(&[
            ("HEXPIRE h -1 FIELDS 1 b", invalid),
            ("HEXPIRE h 9223372036854775807 FIELDS 1 a", invalid),
            ("HEXPIRE h 9223372036854775 FIELDS 1 a", invalid),
            ("HEXPIRE h 100 FIELDS 3 a b", WRONG_NUMBER),
            ("HEXPIRE h 100 FIELDS 1 a b", WRONG_NUMBER),
            ("HEXPIRE h 100 FIELDS 1 a NEW", WRONG_NUMBER),
            ("HEXPIRE h 100 FIELDS -1 a NX", WRONG_NUMBER),
            ("HEXPIRE h 100 a b c", WRONG_NUMBER),
            ("HEXPIRE h 100 FOO FOO FIELDS", WRONG_NUMBER),
            ("HEXPIRE h x FIELDS 2 a", WRONG_NUMBER),
            ("HEXPIRE h 100 FIELDS x a", "-ERR value is not an integer or out of range"),
            ("HEXPIRE h x FIELDS 1 a", "-ERR value is not an integer or out of range"),
            ("HEXPIRE h 100 FOO FIELDS 1 a", "-ERR Unsupported option FOO"),
            (
                "HEXPIRE h 100 NX XX FIELDS 1 a",
                "-ERR NX and XX, GT or LT options at the same time are not compatible",
            ),
            (
                "HEXPIRE h 100 GT LT FIELDS 1 a",
                "-ERR GT and LT options at the same time are not compatible",
            ),
            ("HEXPIRE s 100 FIELDS 1 a", wrong_type),
            ("HTTL s FIELDS 1 a", wrong_type),
            ("HPERSIST s FIELDS 1 a", wrong_type),
            ("HTTL h FIELDS 2 a", SYNTAX),
            ("HTTL h FIELDS -1 a", SYNTAX),
            ("HTTL h FOO 1 a", SYNTAX),
            ("HTTL h FIELDS x a", "-ERR value is not an integer or out of range"),
            ("HPERSIST h FIELDS 1 a b", WRONG_NUMBER),
            ("HPERSIST h FOO 1 a", SYNTAX),
            ("HGETALL h", r#"["a" "1" "b" "2"]"#),
        ]);
    }

    #[test]
    fn expired_field_is_hidden() {
        let mut test = TestKeyspace::default();
        test.run("HSET h a 1 b 2 c 3");
        test.run("HPEXPIRE h 10 FIELDS 2 a b");
        test.now += 10;
        test.check(&[("HGET h a", "\"1\""), ("HLEN h", "3")]);
        test.now += 1;
        test.check(&[
            ("HGET h a", "nil"),
            ("HMGET h a b c", r#"[nil nil "3"]"#),
            ("HGETALL h", r#"["c" "3"]"#),
            ("HKEYS h", r#"["c"]"#),
            ("HVALS h", r#"["3"]"#),
            ("HEXISTS h a", "0"),
            ("HSTRLEN h a", "0"),
            ("HTTL h FIELDS 2 a c", "[-2 -1]"),
            ("HSCAN h 0", r#"["0" ["c" "3"]]"#),
        ]);
        // A write to an expired field deletes the field first.
        test.check_propagated("HDEL h a", &["HDEL h a"]);
        test.check(&[("HSETNX h b 5", "1"), ("HTTL h FIELDS 1 b", "[-1]")]);
        test.run("HPEXPIRE h 10 FIELDS 2 b c");
        test.now += 11;
        test.check(&[("HDEL h b c", "0"), ("EXISTS h", "0")]);
        assert_eq!(test.keyspace.stats.expired_fields, 4);
    }

    /// Regression: as in Redis 8 and Valkey, HLEN counts an expired field until it is removed.
    #[test]
    fn hlen_counts_expired_fields_that_are_still_stored() {
        let mut test = TestKeyspace::default();
        test.run("HSET h a 1 b 2");
        test.run("HPEXPIRE h 10 FIELDS 1 a");
        test.now += 11;
        test.check(&[("HLEN h", "2"), ("HDEL h a", "0"), ("HLEN h", "1")]);
    }

    #[test]
    fn hset_clears_the_field_ttl_and_increments_keep_it() {
        TestKeyspace::default().check(&[
            ("HSET h a 1 b 2", "2"),
            ("HEXPIRE h 100 FIELDS 2 a b", "[1 1]"),
            ("HSET h a 5", "0"),
            ("HINCRBY h b 1", "3"),
            ("HINCRBYFLOAT h b 1", "\"4\""),
            ("HSETNX h b 1", "0"),
            ("HTTL h FIELDS 2 a b", "[-1 100]"),
        ]);
    }

    #[test]
    fn propagated_times_are_absolute_and_events_match_valkey() {
        let mut test = TestKeyspace::with_events("KEA");
        test.run("HSET h a 1 b 2 c 3");
        let at = |ms: i64, rest: &str| format!("HPEXPIREAT h {} FIELDS {rest}", NOW + ms);
        test.check_propagated("HEXPIRE h 100 FIELDS 2 a x", &[&at(100_000, "1 a")]);
        test.check_propagated("HEXPIRE h 50 NX FIELDS 2 a b", &[&at(50_000, "1 b")]);
        test.check_propagated("HPEXPIRE h 50 GT FIELDS 2 a b", &[]);
        test.check_propagated("HPERSIST h FIELDS 3 a b c", &["HPERSIST h FIELDS 2 a b"]);
        test.check_propagated("HPERSIST h FIELDS 3 a b c", &[]);
        test.check_propagated("HEXPIREAT h 1 FIELDS 2 a x", &["HDEL h a"]);
        test.check_events("HEXPIRE h 9 FIELDS 2 b x", &["hexpire h"]);
        test.check_events("HEXPIRE h 9 FIELDS 1 x", &[]);
        test.check_events("HPERSIST h FIELDS 2 b c", &["hpersist h"]);
        test.check_events("HEXPIRE h 0 FIELDS 1 b", &["hexpired h"]);
        test.check_events("HEXPIRE h 0 FIELDS 1 c", &["hexpired h", "del h"]);
        assert_eq!(test.keyspace.stats.expired_fields, 3);
    }

    #[test]
    fn replica_hides_expired_fields_without_deleting_them() {
        let mut test = TestKeyspace::default();
        test.run("HSET h a 1 b 2");
        test.keyspace.settings.is_replica = true;
        test.caller.is_primary = true;
        // This time was still in the future when the primary set it.
        test.check(&[
            (&format!("HPEXPIREAT h {} FIELDS 1 a", NOW - 5), "[1]"),
            ("HLEN h", "2"),
            ("HGET h a", "\"1\""),
        ]);
        test.caller.is_primary = false;
        test.check(&[("HKEYS h", r#"["b"]"#), ("HGET h a", "nil")]);
        assert!(active_expiry::step(&mut test.keyspace, test.now, 100).finished_pass);
        test.caller.is_primary = true;
        test.check(&[("HLEN h", "2"), ("HDEL h a", "1"), ("HLEN h", "1")]);
    }
}
