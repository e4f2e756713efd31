//! DUMP and RESTORE: serialize a value to a portable payload and back.
//!
//! Source: redis.io, "Commands", group generic. The order of checks and the propagated commands
//! follow `restoreCommand` in Redis 7.2. The payload format is in `ringfort_store::rdb::dump`.

use std::cell::Cell;

use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_core::maintenance::eviction;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::EntryRef;
use ringfort_store::rdb::dump::{self, LoadError, LoadedPayload};
use ringfort_store::rdb::{AccessHint, DecodeError, NewerVersions, StoredValue};
use ringfort_store::{Key, OwnedEntry};

use crate::cost;
use crate::handlers::context::Cx;
use crate::handlers::hashes::restored::FieldTtls;

/// The rough time to encode and compress one byte of a value, in nanoseconds.
const NS_PER_BYTE: usize = 4;

/// Checks the [`cost`] of serializing an entry's value.
pub fn check_cost(entry: &EntryRef) -> CommandResult {
    cost::check(entry.memory_bytes(), NS_PER_BYTE)
}

/// Implements `DUMP key`.
pub fn dump(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let settings = &cx.keys.keyspace.settings;
    let (format, newer) = (settings.dump_format(), settings.dump_newer_versions);
    let entry = cx.keys.read(&key);
    entry.iter().try_for_each(check_cost)?;
    let payload = entry.map(|entry| dump::dump_for(&entry, format, newer));
    cx.reply.or_null(payload.as_deref(), Reply::bulk);
    Ok(())
}

/// Implements `RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds]
/// [FREQ frequency]`.
///
/// Two further options are for MIGRATE. `RESERVE` stores nothing, and replies with a ticket.
/// `TICKET number` fails if the key has been written since then. They are options rather than a
/// command so that they need no further permission, and other servers reject them without effect.
pub fn restore(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = RestoreOptions::parse(args)?;
    let keys = &mut cx.keys;
    let key = keys.key(args.at(1));
    if !options.replace && keys.write(&key).is_some() {
        return Err(Error::BUSY_KEY);
    }
    if options.reserves {
        let new_number = (keys.keyspace.next_random() >> 1) as i64;
        cx.reply.int(keys.keyspace.followers.issue_ticket(
            keys.database,
            &key,
            new_number,
            keys.now,
        ));
        return Ok(());
    }
    // A job's key has been locked since the handler's first run checked the ticket.
    if let Some(ticket) = options.ticket
        && !keys.keyspace.is_private
        && !keys.keyspace.followers.is_ticket_valid(keys.database, &key, ticket)
    {
        return Err(Error::STALE_TICKET);
    }
    let expire_at = match number::integer(args.at(2))? {
        ..0 => return Err(Error::new("ERR Invalid TTL value, must be >= 0")),
        0 => None,
        at if options.absolute => Some(at),
        // A TTL that overflows saturates, so the key effectively never expires.
        ttl => Some(keys.now.saturating_add(ttl)),
    };
    let payload = args.at(3);
    // A short payload can expand to many elements.
    cost::check(payload.len(), 8 * NS_PER_BYTE)?;
    // Compression can hide 88 times the payload's size, which must be refused before it exists.
    let replacement = super::Replacement::of(keys, &key);
    let expanded_bytes = Cell::new(0usize);
    let reserve = || replacement.reserve(expanded_bytes.get());
    let may_expand = |bytes| {
        expanded_bytes.set(expanded_bytes.get() + bytes);
        reserve().is_ok()
    };
    let loaded = dump::load_within(payload, &keys.keyspace.builder(), &may_expand);
    let LoadedPayload { value, version } =
        loaded.map_err(|error| reserve().err().unwrap_or_else(|| refusal(error)))?;
    let value_bytes = match &value {
        StoredValue::String(bytes) => bytes.len(),
        StoredValue::Integer(_) => 0,
        StoredValue::Collection(collection) => collection.memory_bytes(),
    };
    // The payload counts already, as the client's input.
    replacement.reserve(value_bytes.saturating_sub(payload.len()))?;

    let old = keys.before_replacement(&key);
    let replaced = options.replace && keys.remove(&key);
    // On a replica this is never true: as with any expired key, it waits for the primary's DEL.
    if expire_at.is_some_and(|at| keys.is_past(at)) {
        if replaced {
            keys.changed(&key, EventClasses::GENERIC, "del");
            keys.propagate_removal(&key, false);
        }
        cx.reply.ok();
        return Ok(());
    }
    let access = eviction::restored_access(options.access, &keys.keyspace.settings, keys.now);
    let entry = match value {
        StoredValue::String(bytes) => OwnedEntry::string(key.bytes, &bytes, expire_at, access),
        StoredValue::Integer(number) => OwnedEntry::integer(key.bytes, number, expire_at, access),
        StoredValue::Collection(collection) => {
            OwnedEntry::collection(key.bytes, collection, expire_at, access)
        }
    };
    let settings = &keys.keyspace.settings;
    let is_propagated = keys.keyspace.propagated.enabled;
    let field_ttls =
        if is_propagated { FieldTtls::of(key.bytes, entry.get().value()) } else { None };
    let rewritten = if field_ttls.is_some() {
        Some(dump::dump_for(&entry.get(), settings.dump_format(), NewerVersions::empty()))
    } else if is_propagated && version > settings.dump_version {
        // Replicas may not understand a payload of a newer RDB version.
        Some(settings.dump(&entry.get()))
    } else {
        None
    };
    keys.put(&key, entry);
    keys.notify(&key, EventClasses::NEW, "new");
    keys.changed(&key, EventClasses::GENERIC, "restore");
    keys.notify_replaced(&key, old);
    let ticket_words = if options.ticket.is_some() { 2 } else { 0 };
    let propagated_options = args.from(4 + ticket_words);
    let payload = rewritten.as_deref().unwrap_or(payload);
    propagate(keys, &key, expire_at, payload, &propagated_options);
    if let Some(field_ttls) = field_ttls {
        field_ttls.propagate(keys, &key);
    }
    cx.reply.ok();
    Ok(())
}

/// Propagates a RESTORE of `payload` at `key` with the client's `options`. The TTL is
/// replaced by the absolute time `expire_at`, in Unix milliseconds, with ABSTTL.
fn propagate(keys: &mut Keys, key: &Key, expire_at: Option<i64>, payload: &[u8], options: &Args) {
    if !keys.keyspace.propagated.enabled {
        return;
    }
    let mut digits = itoa::Buffer::new();
    let at = digits.format(expire_at.unwrap_or(0));
    let mut parts = vec![&b"RESTORE"[..], key.bytes, at.as_bytes(), payload];
    parts.extend(options.iter());
    if expire_at.is_some() && !(0..options.len()).any(|index| options.is(index, "absttl")) {
        parts.push(b"ABSTTL");
    }
    keys.propagate(&parts);
}

#[derive(Default)]
struct RestoreOptions {
    replace: bool,
    /// Whether the TTL argument is a Unix time in milliseconds (ABSTTL).
    absolute: bool,
    access: AccessHint,
    reserves: bool,
    ticket: Option<i64>,
}

impl RestoreOptions {
    /// Parses the options of RESTORE. IDLETIME and FREQ are mutually exclusive. TICKET comes first.
    fn parse(args: &Args) -> Result<RestoreOptions, Error> {
        let mut options = RestoreOptions::default();
        let mut at = 4;
        while at < args.len() {
            let value = args.get(at + 1);
            if args.is(at, "replace") {
                options.replace = true;
            } else if args.is(at, "absttl") {
                options.absolute = true;
            } else if args.is(at, "reserve") {
                options.reserves = true;
            } else if let (true, Some(value), 4) = (args.is(at, "ticket"), value, at) {
                options.ticket = Some(number::integer(value)?);
                at += 1;
            } else if let (true, Some(value), AccessHint::None | AccessHint::IdleSeconds(_)) =
                (args.is(at, "idletime"), value, options.access)
            {
                let seconds = u64::try_from(number::integer(value)?)
                    .map_err(|_| Error::new("ERR Invalid IDLETIME value, must be >= 0"))?;
                options.access = AccessHint::IdleSeconds(seconds);
                at += 1;
            } else if let (true, Some(value), AccessHint::None | AccessHint::Frequency(_)) =
                (args.is(at, "freq"), value, options.access)
            {
                let frequency = u8::try_from(number::integer(value)?)
                    .map_err(|_| Error::new("ERR Invalid FREQ value, must be >= 0 and <= 255"))?;
                options.access = AccessHint::Frequency(frequency);
                at += 1;
            } else {
                return Err(Error::SYNTAX);
            }
            at += 1;
        }
        Ok(options)
    }
}

fn refusal(error: LoadError) -> Error {
    match error {
        LoadError::VersionOrChecksum => Error::BAD_PAYLOAD,
        // Append the reason after the standard text, which clients match on.
        LoadError::Value(
            error @ (DecodeError::NotSupported { .. } | DecodeError::ModuleValue { .. }),
        ) => Error::text(format!("ERR Bad data format: {error}")),
        LoadError::Value(_) => Error::new("ERR Bad data format"),
    }
}

#[cfg(test)]
mod tests {
    use ringfort_core::keyspace::view::MaxmemoryPolicy;
    use ringfort_store::rdb::dump::sealed;

    use crate::testing::{NOW, TestKeyspace};

    fn payload(version: u16) -> Vec<u8> {
        sealed(b"\x00\x05hello".to_vec(), version)
    }

    /// Runs the RESTORE command in `line`, with `payload` substituted for the argument `$`. Returns
    /// the reply as text.
    fn restore(test: &mut TestKeyspace, line: &str, payload: &[u8]) -> String {
        let words: Vec<&[u8]> = line
            .split(' ')
            .map(|word| if word == "$" { payload } else { word.as_bytes() })
            .collect();
        test.run_words(&words)
    }

    #[track_caller]
    fn check(test: &mut TestKeyspace, line: &str, reply: &str) {
        assert_eq!(restore(test, line, &payload(10)), reply, "{line}");
    }

    /// Takes the only command propagated so far, such as a RESTORE. Returns its text without the
    /// fourth argument, and that argument (the DUMP payload), which is empty if there is none.
    fn propagate(test: &mut TestKeyspace) -> (String, Vec<u8>) {
        let mut propagated = test.take_propagated();
        assert_eq!(propagated.len(), 1, "{propagated:?}");
        let mut words = propagated.remove(0).1;
        let payload = if words.len() > 3 { words.remove(3) } else { Vec::new() };
        let line = words.join(&b' ');
        (String::from_utf8(line).expect("arguments are valid UTF-8"), payload)
    }

    #[test]
    fn dump_round_trips_and_is_null_for_a_missing_key() {
        let mut test = TestKeyspace::default();
        test.check(&[("DUMP a", "nil"), ("SET a 12", "OK")]);
        assert_eq!(
            (test.keyspace.stats.keyspace_hits, test.keyspace.stats.keyspace_misses),
            (0, 1)
        );
        let dumped = test.run("DUMP a");
        assert_eq!(test.keyspace.stats.keyspace_hits, 1);
        assert_eq!(test.run(&format!("RESTORE b 0 {dumped}").replace("\\n", "\\x0a")), "OK");
        test.check(&[("GET b", "\"12\""), ("OBJECT ENCODING b", "\"int\""), ("TTL b", "-1")]);
        test.keyspace.settings.dump_version = 9;
        assert!(test.run("DUMP a").starts_with("\"\\x00\\xc0\\x0c\\t\\x00"));
        test.run(&format!("SET a {}", "a".repeat(30)));
        assert!(test.run("DUMP a").starts_with("\"\\x00\\xc3"));
        test.keyspace.settings.dump_compress = false;
        assert!(test.run("DUMP a").starts_with("\"\\x00\\x1eaaa"));
    }

    #[test]
    fn a_ticket_allows_one_restore_unless_the_key_is_written_first() {
        const STALE: &str = "-STALETICKET The key has been written since it was reserved";
        let mut test = TestKeyspace::default();
        test.keyspace.propagated.enabled = true;
        let ticket = test.run("RESTORE a 0 none RESERVE");
        assert_eq!(test.run("EXISTS a"), "0");
        let line = format!("RESTORE a 0 $ TICKET {ticket} REPLACE");
        check(&mut test, &line, "OK");
        assert_eq!(propagate(&mut test).0, "RESTORE a 0 REPLACE");
        check(&mut test, &line, STALE);
        assert!(!test.keyspace.followers.are_there());

        check(&mut test, "RESTORE a 0 none RESERVE", "-BUSYKEY Target key name already exists.");
        for write in ["APPEND a more", "DEL a"] {
            let ticket = test.run("RESTORE a 0 none RESERVE REPLACE");
            test.run(write);
            check(&mut test, &format!("RESTORE a 0 $ TICKET {ticket} REPLACE"), STALE);
        }
    }

    #[test]
    fn options_and_time_are_checked_before_the_payload() {
        let mut test = TestKeyspace::default();
        test.run("SET a 1");
        for (line, reply) in [
            ("RESTORE a 0", "-ERR wrong number of arguments for 'restore' command"),
            ("RESTORE a x bad WHAT", "-ERR syntax error"),
            ("RESTORE a x bad IDLETIME", "-ERR syntax error"),
            ("RESTORE a x bad IDLETIME 1 FREQ 1", "-ERR syntax error"),
            ("RESTORE a x bad FREQ 1 IDLETIME 1", "-ERR syntax error"),
            ("RESTORE a x bad IDLETIME y", "-ERR value is not an integer or out of range"),
            ("RESTORE a x bad IDLETIME -1", "-ERR Invalid IDLETIME value, must be >= 0"),
            ("RESTORE a x bad FREQ -1", "-ERR Invalid FREQ value, must be >= 0 and <= 255"),
            ("RESTORE a x bad FREQ 256", "-ERR Invalid FREQ value, must be >= 0 and <= 255"),
            ("RESTORE a x bad", "-BUSYKEY Target key name already exists."),
            ("RESTORE b x bad", "-ERR value is not an integer or out of range"),
            ("RESTORE b -1 bad", "-ERR Invalid TTL value, must be >= 0"),
            ("RESTORE a -1 bad REPLACE", "-ERR Invalid TTL value, must be >= 0"),
            ("RESTORE b 0 bad", "-ERR DUMP payload version or checksum are wrong"),
            ("RESTORE a 0 bad REPLACE", "-ERR DUMP payload version or checksum are wrong"),
        ] {
            check(&mut test, line, reply);
        }
        // Payloads from redis-server 8.8: the DUMP of an array, and the start of the DUMP of a
        // vector set.
        let array = b"\x1c\x01\x00\x00\x03\x01x\x0e\x00\xadV\x8e\x03\x97b\x8e\x9c";
        let vectors = sealed(b"\x07\x81\xbd\xe7\x2d\xa2\xbb\x1e\xb4\x00".to_vec(), 14);
        for (payload, named) in [
            (&array[..], "array (RDB type 28)"),
            (&vectors, "value of the module type 'vectorset' (RDB type 7)"),
        ] {
            assert_eq!(
                restore(&mut test, "RESTORE a 0 $ REPLACE", payload),
                format!("-ERR Bad data format: {named} is not supported yet")
            );
        }
        let empty = sealed(b"\x01\x00".to_vec(), 10);
        assert_eq!(restore(&mut test, "RESTORE a 0 $ REPLACE", &empty), "-ERR Bad data format");
        let cut = sealed(b"\x00\x05hell".to_vec(), 10);
        assert_eq!(restore(&mut test, "RESTORE b 0 $", &cut), "-ERR Bad data format");
        test.check(&[("GET a", "\"1\"")]);
    }

    #[test]
    fn restore_honours_replace_and_ttl() {
        let mut test = TestKeyspace::with_events("KEAn");
        check(&mut test, "RESTORE a 0 $", "OK");
        test.check(&[("GET a", "\"hello\""), ("PTTL a", "-1")]);
        check(&mut test, "RESTORE a 5000 $ REPLACE", "OK");
        test.check(&[("PTTL a", "5000")]);
        test.keyspace.events.list.clear();
        check(&mut test, &format!("RESTORE a {} $ replace ABSTTL", NOW + 7), "OK");
        let events: Vec<_> = test.keyspace.events.list.iter().map(|event| event.name).collect();
        assert_eq!(events, ["new", "restore"]);
        test.check(&[("PTTL a", "7")]);
        check(&mut test, &format!("RESTORE b {} $", i64::MAX), "OK");
        test.check(&[("PEXPIRETIME b", &i64::MAX.to_string())]);
    }

    #[test]
    fn past_expiry_creates_no_key_and_deletes_the_replaced_one() {
        let mut test = TestKeyspace::with_events("KEA");
        check(&mut test, "RESTORE a 1 $ ABSTTL", "OK");
        test.check(&[("EXISTS a", "0")]);
        assert!(test.take_propagated().is_empty());
        test.run("SET a 1");
        test.take_propagated();
        test.keyspace.events.list.clear();
        let dirty = test.keyspace.stats.dirty;
        check(&mut test, "RESTORE a 1 $ ABSTTL REPLACE", "OK");
        test.check(&[("EXISTS a", "0")]);
        assert_eq!(test.keyspace.stats.dirty, dirty + 1);
        assert_eq!(test.keyspace.events.list[0].name, "del");
        assert_eq!(propagate(&mut test).0, "DEL a");
        test.keyspace.settings.is_replica = true;
        test.caller.is_primary = true;
        check(&mut test, "RESTORE a 1 $ ABSTTL", "OK");
        test.check(&[("EXISTS a", "1")]);
    }

    #[test]
    fn restore_propagates_an_absolute_ttl_and_a_compatible_version() {
        let mut test = TestKeyspace::default();
        let at = NOW + 5000;
        for (line, expected) in [
            ("RESTORE a 0 $", "RESTORE a 0".to_owned()),
            ("RESTORE b 5000 $ IDLETIME 3", format!("RESTORE b {at} IDLETIME 3 ABSTTL")),
            (&format!("RESTORE b {at} $ REPLACE absttl"), format!("RESTORE b {at} REPLACE absttl")),
        ] {
            for version in [9, 10, 11, 80] {
                test.run("DEL a b");
                test.take_propagated();
                assert_eq!(restore(&mut test, line, &payload(version)), "OK");
                let expected = (expected.clone(), payload(version.min(10)));
                assert_eq!(propagate(&mut test), expected);
            }
        }
    }

    #[test]
    fn idletime_and_freq_apply_only_under_the_matching_policy() {
        let mut test = TestKeyspace::default();
        check(&mut test, "RESTORE a 0 $ IDLETIME 1000", "OK");
        test.check(&[("OBJECT IDLETIME a", "1000")]);
        check(&mut test, "RESTORE a 0 $ REPLACE FREQ 77", "OK");
        test.check(&[("OBJECT IDLETIME a", "0")]);
        let longest = (1 << 21) - 1;
        check(&mut test, &format!("RESTORE a 0 $ REPLACE IDLETIME {}", i64::MAX), "OK");
        test.check(&[("OBJECT IDLETIME a", &longest.to_string())]);
        test.keyspace.settings.maxmemory_policy = MaxmemoryPolicy::AllKeysLfu;
        check(&mut test, "RESTORE a 0 $ REPLACE FREQ 77", "OK");
        test.check(&[("OBJECT FREQ a", "77")]);
        check(&mut test, "RESTORE a 0 $ REPLACE IDLETIME 1000", "OK");
        test.check(&[("OBJECT FREQ a", "5")]);
    }
}
