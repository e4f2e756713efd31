//! The key introspection commands: OBJECT ENCODING, FREQ, IDLETIME and REFCOUNT, and MEMORY USAGE.
//!
//! Source: redis.io, "Commands", groups generic and server.

use ringfort_core::keyspace::debug::reference_count;
use ringfort_core::maintenance::eviction;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::access_clock::idle_seconds;

use crate::handlers::context::Cx;

/// Implements `OBJECT ENCODING key`.
pub fn encoding(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(2));
    let name = cx.keys.inspect_quietly(&key).map(|entry| entry.encoding().name());
    cx.reply.or_null(name, Reply::text);
    Ok(())
}

/// Implements `OBJECT REFCOUNT key`.
pub fn refcount(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(2));
    let count = cx.keys.inspect_quietly(&key).map(|entry| reference_count(&entry));
    cx.reply.or_null(count, Reply::int);
    Ok(())
}

/// Implements `OBJECT IDLETIME key`.
pub fn idletime(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(2));
    let now = cx.keys.now;
    let Some(access) = cx.keys.inspect_quietly(&key).map(|entry| entry.access()) else {
        cx.reply.null();
        return Ok(());
    };
    if cx.keys.keyspace.settings.maxmemory_policy.is_lfu() {
        return Err(Error::IDLE_TIME_NOT_TRACKED);
    }
    cx.reply.int(idle_seconds(access, now) as i64);
    Ok(())
}

/// Implements `OBJECT FREQ key`.
pub fn freq(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(2));
    let Some(access) = cx.keys.inspect_quietly(&key).map(|entry| entry.access()) else {
        cx.reply.null();
        return Ok(());
    };
    let settings = &cx.keys.keyspace.settings;
    if !settings.maxmemory_policy.is_lfu() {
        return Err(Error::FREQUENCY_NOT_TRACKED);
    }
    cx.reply.int(eviction::frequency(access, settings, cx.keys.now).into());
    Ok(())
}

/// Implements `MEMORY USAGE key [SAMPLES count]`. SAMPLES is validated but has no effect.
pub fn memory_usage(cx: &mut Cx, args: &Args) -> CommandResult {
    for at in (3..args.len()).step_by(2) {
        let count = args.get(at + 1).filter(|_| args.is(at, "samples")).ok_or(Error::SYNTAX)?;
        if number::integer(count)? < 0 {
            return Err(Error::SYNTAX);
        }
    }
    let key = cx.keys.key(args.at(2));
    // Bypass the expiry check: an expired key uses memory until it is deleted.
    match cx.keys.keyspace.databases[cx.keys.database].get(&key) {
        None => cx.reply.null(),
        Some(entry) => cx.reply.int((entry.memory_bytes() + size_of::<usize>()) as i64),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ringfort_core::keyspace::view::MaxmemoryPolicy;

    use crate::testing::TestKeyspace;

    #[test]
    fn encodings_and_reference_counts_match_redis() {
        let mut test = TestKeyspace::with_events("KEAm");
        test.run("SET int 9999");
        test.run("SET large 10000");
        test.run("SET short hello");
        test.run(&format!("SET long {}", "x".repeat(45)));
        test.check(&[
            ("OBJECT ENCODING int", "\"int\""),
            ("OBJECT ENCODING short", "\"embstr\""),
            ("OBJECT ENCODING long", "\"raw\""),
            ("OBJECT REFCOUNT int", "2147483647"),
            ("OBJECT REFCOUNT large", "1"),
            ("OBJECT REFCOUNT short", "1"),
            ("OBJECT ENCODING x", "nil"),
            ("OBJECT REFCOUNT x", "nil"),
            ("OBJECT IDLETIME x", "nil"),
            ("OBJECT FREQ x", "nil"),
        ]);
        assert_eq!(
            (test.keyspace.stats.keyspace_hits, test.keyspace.stats.keyspace_misses),
            (6, 4)
        );
        test.check_events("OBJECT ENCODING x", &[]);
    }

    #[test]
    fn idle_time_and_frequency_exclude_each_other() {
        let mut test = TestKeyspace::default();
        test.run("SET a 1");
        test.now += 7_000;
        test.check(&[("OBJECT IDLETIME a", "7")]);
        let refused = test.run("OBJECT FREQ a");
        assert!(refused.starts_with("-ERR An LFU maxmemory policy is not selected, access"));
        test.keyspace.settings.maxmemory_policy = MaxmemoryPolicy::AllKeysLfu;
        // Recreate the key, because a write keeps an existing key's counter.
        test.run("DEL a");
        test.run("SET a 1");
        test.check(&[("OBJECT FREQ a", "5")]);
        let refused = test.run("OBJECT IDLETIME a");
        assert!(refused.starts_with("-ERR An LFU maxmemory policy is selected, idle time not"));
    }

    #[test]
    fn memory_usage_grows_with_the_value() {
        let mut test = TestKeyspace::default();
        test.run("SET small x");
        test.run(&format!("SET large {}", "x".repeat(100_000)));
        let small: usize = test.run("MEMORY USAGE small").parse().unwrap();
        let large: usize = test.run("MEMORY USAGE large SAMPLES 5").parse().unwrap();
        assert!((8..100).contains(&small), "{small}");
        assert!((100_000..110_000).contains(&large), "{large}");
        test.check(&[
            ("MEMORY USAGE x", "nil"),
            ("MEMORY USAGE small SAMPLES", "-ERR syntax error"),
            ("MEMORY USAGE small SAMPLES -1", "-ERR syntax error"),
            ("MEMORY USAGE small SAMPLES abc", "-ERR value is not an integer or out of range"),
            ("MEMORY USAGE small WHAT 1", "-ERR syntax error"),
        ]);
    }
}
