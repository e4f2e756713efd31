//! The commands that read and write whole strings: GET, SET, their variants, MGET and MSET.
//!
//! Replies, keyspace events and propagated commands follow the redis.io command reference, and were
//! checked against redis-server 7.0.15.

use ringfort_core::keyspace::key_list::KeyList;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_core::propagation::commands::LONG_BYTES_MIN;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error, ErrorKind};
use ringfort_resp::text::number::parse_integer;
use ringfort_resp::{INSERTED_BYTES_MIN, Reply};
use ringfort_store::{Expiry, Key, StringValue};

use super::string_options::{
    Comparison, ExpiryFormat, GetexOptions, SetOptions, deadline, digest_of,
};
use crate::cost;
use crate::handlers::context::Cx;

/// Implements `GET key`.
pub fn get(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    reply_current(cx, &key)?;
    Ok(())
}

/// Implements `SET key value [condition] [GET] [expiry]`.
///
/// - The condition is `NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest`.
/// - The expiry is `EX s | PX ms | EXAT s | PXAT ms | KEEPTTL`.
pub fn set(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    if args.len() == 3 {
        cx.keys.set(&key, args.at(2), Expiry::Clear);
        cx.keys.changed(&key, EventClasses::STRING, "set");
        if !propagate_long(cx, &key, args.at(2), &[]) {
            cx.keys.propagate_verbatim(args);
        }
        cx.reply.ok();
        return Ok(());
    }
    set_with_options(cx, &key, args)
}

fn set_with_options(cx: &mut Cx, key: &Key, args: &Args) -> CommandResult {
    let options = SetOptions::parse(&args.from(3))?;
    let expire_at = match options.time {
        Some(time) => Some(time.deadline(cx.keys.now, "set")?),
        None => None,
    };
    let differs = match options.comparison {
        Some((comparison, operand)) => !comparison.holds(cx.keys.read_string(key)?, operand)?,
        None => false,
    };
    if options.get {
        reply_before_write(cx, key)?;
    }
    let is_conditional = options.only_absent || options.only_present;
    let exists = is_conditional && cx.keys.write(key).is_some();
    if options.only_absent && exists || options.only_present && !exists || differs {
        if !options.get {
            cx.reply.null();
        }
        return Ok(());
    }
    set_until(cx, key, args.at(2), expire_at, options.keep_ttl);
    if !options.get {
        cx.reply.ok();
    }
    Ok(())
}

fn set_until(cx: &mut Cx, key: &Key, value: &[u8], expire_at: Option<i64>, keep_ttl: bool) {
    match expire_at {
        Some(at) => set_expiring(cx, key, value, at),
        None if keep_ttl => {
            cx.keys.set(key, value, Expiry::Keep);
            cx.keys.changed(key, EventClasses::STRING, "set");
            if !propagate_long(cx, key, value, &[b"KEEPTTL"]) {
                cx.keys.propagate(&[b"SET", key.bytes, value, b"KEEPTTL"]);
            }
        }
        None => set_plain(cx, key, value),
    }
}

/// Stores the string `value` at `key` without a TTL, emits the `set` event, and propagates a plain
/// SET.
fn set_plain(cx: &mut Cx, key: &Key, value: &[u8]) {
    cx.keys.set(key, value, Expiry::Clear);
    cx.keys.changed(key, EventClasses::STRING, "set");
    if !propagate_long(cx, key, value, &[]) {
        cx.keys.propagate(&[b"SET", key.bytes, value]);
    }
}

/// Stores the string `value` at `key` to expire at `expire_at`, in Unix milliseconds. Emits `set`
/// and `expire`, and propagates a SET with PXAT. The key is stored even if that time is in the
/// past, and then expires on its next access.
fn set_expiring(cx: &mut Cx, key: &Key, value: &[u8], expire_at: i64) {
    cx.keys.set(key, value, Expiry::At(expire_at));
    cx.keys.changed(key, EventClasses::STRING, "set");
    cx.keys.notify(key, EventClasses::GENERIC, "expire");
    let mut digits = itoa::Buffer::new();
    let digits = digits.format(expire_at).as_bytes();
    if !propagate_long(cx, key, value, &[b"PXAT", digits]) {
        cx.keys.propagate(&[b"SET", key.bytes, value, b"PXAT", digits]);
    }
}

/// Propagates the SET of a long `value` by a reference to the stored string. Returns false if the
/// caller must propagate a copy.
#[inline]
fn propagate_long(cx: &mut Cx, key: &Key, value: &[u8], options: &[&[u8]]) -> bool {
    #[cold]
    fn refer(cx: &mut Cx, key: &Key, options: &[&[u8]]) -> Option<()> {
        let (database, keyspace) = (cx.keys.database, &mut *cx.keys.keyspace);
        // A transaction or script would copy it anyway.
        let entry = keyspace.databases[database].get(key).filter(|_| keyspace.allows_insertions);
        let stored = entry?.share_large_from(LONG_BYTES_MIN)?;
        keyspace.propagated.set_by_reference(database, key.bytes, stored, options);
        Some(())
    }
    value.len() >= LONG_BYTES_MIN
        && cx.keys.keyspace.propagated.enabled
        && refer(cx, key, options).is_some()
}

/// Implements `SETNX key value`.
pub fn setnx(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let absent = cx.keys.write(&key).is_none();
    if absent {
        set_plain(cx, &key, args.at(2));
    }
    cx.reply.int(absent.into());
    Ok(())
}

/// Implements `SETEX key seconds value`.
pub fn setex(cx: &mut Cx, args: &Args) -> CommandResult {
    set_with_ttl(cx, args, ExpiryFormat::InSeconds, "setex")
}

/// Implements `PSETEX key milliseconds value`.
pub fn psetex(cx: &mut Cx, args: &Args) -> CommandResult {
    set_with_ttl(cx, args, ExpiryFormat::InMilliseconds, "psetex")
}

fn set_with_ttl(cx: &mut Cx, args: &Args, format: ExpiryFormat, command: &str) -> CommandResult {
    let expire_at = deadline(args.at(2), format, cx.keys.now, command)?;
    let key = cx.keys.key(args.at(1));
    set_expiring(cx, &key, args.at(3), expire_at);
    cx.reply.ok();
    Ok(())
}

/// Implements `GETSET key value`.
pub fn getset(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    reply_before_write(cx, &key)?;
    set_plain(cx, &key, args.at(2));
    Ok(())
}

/// Implements `GETDEL key`.
pub fn getdel(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    if reply_before_write(cx, &key)? {
        cx.keys.remove(&key);
        cx.keys.changed(&key, EventClasses::GENERIC, "del");
        cx.keys.propagate_removal(&key, false);
    }
    Ok(())
}

/// Implements `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`.
pub fn getex(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = GetexOptions::parse(args)?;
    let key = cx.keys.key(args.at(1));
    let now = cx.keys.now;
    // The key's existence and type are checked before the expiry time is parsed.
    let Some(value) = cx.keys.read_string(&key)? else {
        cx.reply.null();
        return Ok(());
    };
    let expire_at = options.time.map(|time| time.deadline(now, "getex")).transpose()?;
    cost::check_bytes(value.len())?;
    reply_value(&mut cx.reply, value);
    match expire_at {
        Some(at) => super::expire::expire_at(&mut cx.keys, &key, at),
        None if options.persist => {
            let expires = cx.keys.peek(&key).is_some_and(|entry| entry.expire_at().is_some());
            if expires {
                cx.keys.set_expiry(&key, None);
                cx.keys.changed(&key, EventClasses::GENERIC, "persist");
                cx.keys.propagate(&[b"PERSIST", key.bytes]);
            }
        }
        None => {}
    }
    Ok(())
}

/// Implements `STRLEN key`.
pub fn strlen(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let bytes = cx.keys.read_string(&key)?.map_or(0, |value| value.len());
    cx.reply.int(bytes as i64);
    Ok(())
}

/// Implements `MGET key [key …]`. A key of another type yields null.
pub fn mget(cx: &mut Cx, args: &Args) -> CommandResult {
    cx.reply.array(args.len() - 1);
    let mut list = KeyList::new(args.from(1).iter());
    while let Some(key) = list.next(&cx.keys) {
        match reply_current(cx, &key) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::Long => return Err(error),
            Err(_) => cx.reply.null(),
        }
    }
    Ok(())
}

/// Implements `MSET key value [key value …]`.
pub fn mset(cx: &mut Cx, args: &Args) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(Error::arity("mset"));
    }
    set_pairs(cx, args);
    cx.reply.ok();
    Ok(())
}

/// Implements `MSETNX key value [key value …]`. Sets all keys, or none if any of them exists.
pub fn msetnx(cx: &mut Cx, args: &Args) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(Error::arity("msetnx"));
    }
    let mut list = KeyList::new(args.from(1).iter().step_by(2));
    while let Some(key) = list.next(&cx.keys) {
        if cx.keys.write(&key).is_some() {
            cx.reply.int(0);
            return Ok(());
        }
    }
    set_pairs(cx, args);
    cx.reply.int(1);
    Ok(())
}

/// Implements `MSETEX numkeys key value [key value …] [NX | XX] [expiry]`, with the expiry options
/// of SET. Sets all keys, or none if the condition fails for any of them.
///
/// It is propagated as one SET per key, which older replicas also understand.
pub fn msetex(cx: &mut Cx, args: &Args) -> CommandResult {
    const BAD_COUNT: Error = Error::new("ERR invalid numkeys value or out of range");
    let count = parse_integer(args.at(1)).and_then(|count| i32::try_from(count).ok());
    let count = count.filter(|count| *count > 0).ok_or(BAD_COUNT)? as usize;
    let end = 2 + 2 * count;
    if end > args.len() {
        return Err(Error::SYNTAX);
    }
    let options = SetOptions::parse(&args.from(end))?;
    if options.get || options.comparison.is_some() {
        return Err(Error::SYNTAX);
    }
    let expire_at = options.time.map(|time| time.deadline(cx.keys.now, "msetex")).transpose()?;
    let pairs = (2..end).step_by(2);
    for at in pairs.clone() {
        let key = cx.keys.key(args.at(at));
        // Use `peek`, because the write below counts the access.
        let exists = cx.keys.peek(&key).is_some();
        if options.only_absent && exists || options.only_present && !exists {
            cx.reply.int(0);
            return Ok(());
        }
    }
    for at in pairs {
        let key = cx.keys.key(args.at(at));
        set_until(cx, &key, args.at(at + 1), expire_at, options.keep_ttl);
    }
    cx.reply.int(1);
    Ok(())
}

/// Implements `DELIFEQ key value`.
pub fn delifeq(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let holds = Comparison::Equal.holds(cx.keys.read_string(&key)?, args.at(2))?;
    delete_if(cx, &key, holds);
    Ok(())
}

/// Implements `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`. Without a
/// condition, it deletes a key of any type.
pub fn delex(cx: &mut Cx, args: &Args) -> CommandResult {
    const NOT_A_STRING: Error =
        Error::new("ERR Key should be of string type if conditions are specified");
    const CONDITION: Error = Error::new("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    if !matches!(args.len(), 2 | 4) {
        return Err(Error::arity("delex"));
    }
    let key = cx.keys.key(args.at(1));
    let holds = match (cx.keys.write(&key), args.get(2)) {
        (None, _) => false,
        (Some(_), None) => true,
        (Some(entry), Some(word)) => {
            let value = entry.string().ok_or(NOT_A_STRING)?;
            Comparison::of_word(word).ok_or(CONDITION)?.holds(Some(value), args.at(3))?
        }
    };
    delete_if(cx, &key, holds);
    Ok(())
}

/// Deletes `key` if the condition `holds`, and replies with the number of deleted keys.
fn delete_if(cx: &mut Cx, key: &Key, holds: bool) {
    if holds {
        cx.keys.remove(key);
        cx.keys.changed(key, EventClasses::GENERIC, "del");
        cx.keys.propagate_removal(key, false);
    }
    cx.reply.int(holds.into());
}

/// Implements `DIGEST key`.
pub fn digest(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let digest = cx.keys.read_string(&key)?.map(digest_of).transpose()?;
    cx.reply.or_null(digest.as_deref(), Reply::text);
    Ok(())
}

fn set_pairs(cx: &mut Cx, args: &Args) {
    let mut list = KeyList::new(args.from(1).iter().step_by(2));
    for value in args.from(2).iter().step_by(2) {
        let key = list.next(&cx.keys).expect("each value follows a key");
        cx.keys.set(&key, value, Expiry::Clear);
        cx.keys.changed(&key, EventClasses::STRING, "set");
    }
    cx.keys.propagate_verbatim(args);
}

/// Like [`reply_current`], for a write. Its reply is copied if it has to wait for the log.
fn reply_before_write(cx: &mut Cx, key: &Key) -> Result<bool, Error> {
    if cx.keys.keyspace.propagated.enabled {
        let value = cx.keys.peek(key).and_then(|entry| entry.string());
        cost::check_bytes(value.map_or(0, |value| value.len()))?;
    }
    reply_current(cx, key)
}

/// Replies with the string at `key`, or with null. Returns whether the key exists.
#[inline(always)]
fn reply_current(cx: &mut Cx, key: &Key) -> Result<bool, Error> {
    let Some(entry) = cx.keys.read(key) else {
        cx.reply.null();
        return Ok(false);
    };
    let value = entry.string().ok_or(Error::WRONG_TYPE)?;
    if matches!(value, StringValue::Bytes(bytes) if bytes.len() >= INSERTED_BYTES_MIN)
        && let Some(string) = entry.share_large_from(INSERTED_BYTES_MIN)
    {
        if !cx.keys.keyspace.allows_insertions {
            cost::check_bytes(string.len())?;
        }
        cx.reply_shared(string);
    } else {
        reply_value(&mut cx.reply, value);
    }
    Ok(true)
}

#[inline]
fn reply_value(reply: &mut Reply, value: StringValue) {
    match value {
        StringValue::Bytes(bytes) => reply.bulk(bytes),
        StringValue::Integer(number) => reply.bulk_int(number),
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::Protocol;

    use crate::testing::{NOW, TestKeyspace};

    #[track_caller]
    fn check(lines: &[(&str, &str)]) {
        TestKeyspace::default().check(lines);
    }

    const SYNTAX: &str = "-ERR syntax error";
    const NOT_INTEGER: &str = "-ERR value is not an integer or out of range";
    const BAD_TIME: &str = "-ERR invalid expire time in 'set' command";

    #[test]
    fn set_and_get_round_trip() {
        check(&[
            ("GET k", "nil"),
            ("SET k v", "OK"),
            ("GET k", "\"v\""),
            ("SET k 123", "OK"),
            ("GET k", "\"123\""),
            ("STRLEN k", "3"),
            ("STRLEN none", "0"),
            (r#"SET "" "\x00\xff" "#, "OK"),
            (r#"GET """#, r#""\x00\xff""#),
        ]);
    }

    #[test]
    fn set_obeys_its_conditions() {
        check(&[
            ("SET k v XX", "nil"),
            ("SET k v NX", "OK"),
            ("SET k w NX", "nil"),
            ("SET k w XX", "OK"),
            ("SET k x GET", "\"w\""),
            ("SET k y nx get", "\"x\""),
            ("GET k", "\"x\""),
            ("SET new y NX GET", "nil"),
            ("GET new", "\"y\""),
            ("SET none y XX GET", "nil"),
            ("GET none", "nil"),
        ]);
    }

    #[test]
    fn ifeq_and_delifeq_compare_the_value() {
        check(&[
            ("SET k v IFEQ v", "nil"),
            ("SET k 1", "OK"),
            ("SET k 2 IFEQ 1", "OK"),
            ("SET k 3 IFEQ 1 GET", "\"2\""),
            ("GET k", "\"2\""),
            ("SET k 3 IFEQ 2 XX", SYNTAX),
            ("SET k 3 NX IFEQ 2", SYNTAX),
            ("SET k 3 IFEQ", SYNTAX),
            ("DELIFEQ k 1", "0"),
            ("DELIFEQ k 2", "1"),
            ("DELIFEQ k 2", "0"),
            ("SADD set a", "1"),
            ("DELIFEQ set a", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    #[test]
    fn msetex_sets_all_keys_or_none() {
        const BAD_COUNT: &str = "-ERR invalid numkeys value or out of range";
        check(&[
            ("MSETEX 2 a 1 b 2 XX", "0"),
            ("MSETEX 2 a 1 b 2 NX EX 10", "1"),
            ("MSETEX 2 b 3 c 4 NX", "0"),
            ("MGET a b c", "[\"1\" \"2\" nil]"),
            ("TTL b", "10"),
            ("MSETEX 2 a 3 b 4 KEEPTTL", "1"),
            ("TTL b", "10"),
            ("MSETEX 2 a 5 a 6", "1"),
            ("GET a", "\"6\""),
            ("TTL a", "-1"),
            ("MSETEX 0 a 1", BAD_COUNT),
            ("MSETEX 1.5 a 1", BAD_COUNT),
            ("MSETEX 2147483648 a 1", BAD_COUNT),
            ("MSETEX 2147483647 a 1", SYNTAX),
            ("MSETEX 1 a 1 GET", SYNTAX),
            ("MSETEX 1 a 1 b 2", SYNTAX),
            ("MSETEX 1 a 1 EX 0", "-ERR invalid expire time in 'msetex' command"),
        ]);
    }

    /// Regression: the SETs propagated for one MSETEX must be atomic, so that a replica never
    /// exposes only some of the keys.
    #[test]
    fn msetex_is_propagated_atomically() {
        let mut test = TestKeyspace::with_events("KEA");
        test.run("SET z 0");
        test.run("MSETEX 2 a 1 b 2 PX 5");
        test.run("MSETEX 1 c 1");
        test.run("MSETEX 3 a 1 b 2 c 3 XX KEEPTTL");
        assert_eq!(test.keyspace.propagated.joined(), [1..3, 4..7]);
        let (set, at) = (|key: &str| format!("SET {key} PXAT"), NOW + 5);
        let propagated = [format!("{} {at}", set("a 1")), format!("{} {at}", set("b 2"))];
        let propagated: Vec<&str> = propagated.iter().map(String::as_str).collect();
        test.check_propagated("MSETEX 2 a 1 b 2 PX 5", &propagated);
        let events = ["set a", "expire a", "set b", "expire b"];
        test.check_events("MSETEX 2 a 1 b 2 PX 5", &events);
    }

    #[test]
    fn set_rejects_conflicting_options() {
        for options in [
            "NX XX",
            "XX NX",
            "EX 1 PX 1",
            "EX",
            "KEEPTTL EX 1",
            "PXAT 5 KEEPTTL",
            "FOO",
            "PERSIST",
            "EX 1 EXAT 1",
            "GET EX",
        ] {
            check(&[(&format!("SET k v {options}"), SYNTAX), ("GET k", "nil")]);
        }
        check(&[("SET k v EX 1 EX 2 GET GET", "nil"), ("SET k v KEEPTTL KEEPTTL", "OK")]);
    }

    #[test]
    fn expiry_must_be_positive_and_in_range() {
        for (options, error) in [
            ("EX 0", BAD_TIME),
            ("EX -1", BAD_TIME),
            ("EX 9223372036854775", BAD_TIME),
            ("EX 9223372036854776", BAD_TIME),
            ("PX 9223372036854775807", BAD_TIME),
            ("EXAT 9223372036854776", BAD_TIME),
            ("PXAT 0", BAD_TIME),
            ("EX 1.5", NOT_INTEGER),
            ("PX x", NOT_INTEGER),
        ] {
            check(&[(&format!("SET k v {options}"), error), ("GET k", "nil")]);
        }
        check(&[
            ("SET k v EXAT 9223372036854775", "OK"),
            ("SETEX k 0 v", "-ERR invalid expire time in 'setex' command"),
            ("PSETEX k -5 v", "-ERR invalid expire time in 'psetex' command"),
            ("SETEX k x v", NOT_INTEGER),
            ("GETEX k EX 0", "-ERR invalid expire time in 'getex' command"),
            ("GETEX k EX x", NOT_INTEGER),
            ("GETEX none EX 0", "nil"),
        ]);
    }

    #[test]
    fn values_expire_after_their_ttl() {
        let mut test = TestKeyspace::default();
        for line in ["SET a v EX 1", "SET b v PX 1000", "SETEX c 1 v", "PSETEX d 1000 v"] {
            test.run(line);
        }
        test.run(&format!("SET e v PXAT {}", NOW + 1000));
        test.run("SET f v PX 10");
        test.run("SET f w KEEPTTL");
        test.run("SET g v PX 10");
        test.run("SET g v");
        test.now += 1000;
        test.check(&[("MGET a b c d e f g", r#"["v" "v" "v" "v" "v" nil "v"]"#)]);
        test.now += 1;
        test.check(&[("MGET a b c d e f g", r#"[nil nil nil nil nil nil "v"]"#)]);
        test.check(&[("SET h v EXAT 1", "OK"), ("GET h", "nil")]);
    }

    #[test]
    fn getex_changes_the_expiry() {
        let mut test = TestKeyspace::default();
        test.check(&[
            ("GETEX k EX 5", "nil"),
            ("SET k v", "OK"),
            ("GETEX k", "\"v\""),
            ("GETEX k PX 10", "\"v\""),
            ("GETEX k PERSIST", "\"v\""),
            ("GETEX k PERSIST EX 5", SYNTAX),
            ("GETEX k EX 5 PERSIST", SYNTAX),
            ("GETEX k KEEPTTL", SYNTAX),
            ("GETEX k NX", SYNTAX),
        ]);
        test.now += 11;
        test.check(&[("GET k", "\"v\""), ("GETEX k EXAT 1", "\"v\""), ("GET k", "nil")]);
    }

    #[test]
    fn getset_and_getdel_return_the_old_value() {
        check(&[
            ("GETSET k v", "nil"),
            ("GETSET k w", "\"v\""),
            ("GETDEL k", "\"w\""),
            ("GETDEL k", "nil"),
            ("SETNX k v", "1"),
            ("SETNX k w", "0"),
            ("GET k", "\"v\""),
        ]);
    }

    #[test]
    fn mset_msetnx_and_mget_handle_multiple_keys() {
        check(&[
            ("MSET a 1 b two", "OK"),
            ("MGET a b c", r#"["1" "two" nil]"#),
            ("MSETNX c 3 a 4", "0"),
            ("MGET a c", r#"["1" nil]"#),
            ("MSETNX c 3 d 4 c 5", "1"),
            ("MGET c d", r#"["5" "4"]"#),
            ("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command"),
            ("MSETNX a 1 b", "-ERR wrong number of arguments for 'msetnx' command"),
        ]);
    }

    #[test]
    fn missing_values_are_null_in_resp3() {
        let mut test = TestKeyspace { protocol: Protocol::Resp3, ..TestKeyspace::default() };
        test.check(&[("GET k", "nil"), ("MGET k", "[nil]"), ("SET k v XX", "nil")]);
    }

    #[test]
    fn writes_propagate_without_conditions_and_with_absolute_times() {
        let mut test = TestKeyspace::default();
        let at = |ms: i64| format!("SET k v PXAT {}", NOW + ms);
        test.check_propagated("SET k v", &["SET k v"]);
        test.check_propagated("SET k v NX", &[]);
        test.check_propagated("SET k v XX GET", &["SET k v"]);
        test.check_propagated("SET k v EX 5", &[&at(5000)]);
        test.check_propagated("SET k v GET PX 7 XX", &[&at(7)]);
        test.check_propagated("SET k v EXAT 1", &["SET k v PXAT 1000"]);
        test.check_propagated("SET k v KEEPTTL", &["DEL k", "SET k v KEEPTTL"]);
        test.check_propagated("SETEX k 5 v", &[&at(5000)]);
        test.check_propagated("PSETEX k 5 v", &[&at(5)]);
        test.check_propagated("SETNX k v", &[]);
        test.check_propagated("SETNX n v", &["SET n v"]);
        test.check_propagated("GETSET k w", &["SET k w"]);
        test.check_propagated("GETDEL k", &["DEL k"]);
        test.check_propagated("GETDEL k", &[]);
        test.check_propagated("MSET a 1 b 2", &["MSET a 1 b 2"]);
        test.check_propagated("MSETNX a 1 c 2", &[]);
        test.check_propagated("MSETNX c 1 d 2", &["MSETNX c 1 d 2"]);
        test.check_propagated("GETEX a EX 5", &[&format!("PEXPIREAT a {}", NOW + 5000)]);
        test.check_propagated("GETEX a PERSIST", &["PERSIST a"]);
        test.check_propagated("GETEX a PERSIST", &[]);
        test.check_propagated("GETEX a", &[]);
        test.check_propagated("GETEX a PXAT 1", &["DEL a"]);
        test.keyspace.settings.lazyfree_lazy_expire = true;
        test.check_propagated("GETEX b PXAT 1", &["UNLINK b"]);
    }

    #[test]
    fn event_order_matches_redis() {
        let mut test = TestKeyspace::with_events("KEAnm");
        test.check_events("GET k", &["keymiss k"]);
        test.check_events("SET k v", &["new k", "set k"]);
        test.check_events("SET k v EX 5", &["set k", "expire k"]);
        test.check_events("GETEX k PX 5", &["expire k"]);
        test.check_events("GETEX k PERSIST", &["persist k"]);
        test.check_events("GETEX k EXAT 1", &["del k"]);
        test.check_events("SETNX k v", &["new k", "set k"]);
        test.check_events("GETSET k v", &["set k"]);
        test.check_events("GETDEL k", &["del k"]);
        test.check_events("MSET a 1 b 2 a 3", &["new a", "set a", "new b", "set b", "set a"]);
        test.check_events("PSETEX a 1 v", &["set a", "expire a"]);
        test.now += 2;
        test.check_events("SET a v", &["expired a", "new a", "set a"]);
        assert_eq!(test.keyspace.stats.expired_keys, 1);
    }
}
