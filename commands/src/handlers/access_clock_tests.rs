//! Tests how write commands update a key's LRU or LFU data.
//!
//! Valkey 9.1 differs: it counts two accesses if a command looks up its key twice (GETSET, SET GET,
//! PFMERGE, XREADGROUP), and it resets the counter in RENAME and MOVE.

use ringfort_core::keyspace::view::MaxmemoryPolicy;
use ringfort_core::maintenance::eviction::restored_access;
use ringfort_store::rdb::AccessHint;
use ringfort_store::rdb::dump::dump;

use crate::testing::TestKeyspace;

const PENDING: &str = "XADD k 1 a b; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >";

/// Test cases, as pairs: the setup commands, separated by `;`, that create the key `k`, and one
/// command that then accesses it, usually to write.
const WRITES: &[(&str, &str)] = &[
    ("SET k 1", "SET k 2"),
    ("SET k 1", "SET k abc"),
    ("SET k abc", "SET k xyz"),
    ("SET k 1", "SET k 2 EX 100"),
    ("SET k 1", "SET k 2 XX"),
    ("SET k 1", "SET k 2 NX"),
    ("SET k 1", "SET k 2 GET"),
    ("SET k 1", "SET k 2 KEEPTTL"),
    ("SET k 1", "SET k 2 IFEQ 1"),
    ("RPUSH k a", "SET k 2"),
    ("SET k 1", "SETNX k 2"),
    ("SET k 1", "SETEX k 100 2"),
    ("SET k 1", "PSETEX k 100000 2"),
    ("SET k 1", "GETSET k 2"),
    ("SET k 1", "GETEX k EX 100"),
    ("SET k 1 EX 100", "GETEX k PERSIST"),
    ("SET k 1", "MSET k 2 j 3"),
    ("SET k 1", "MSETNX k 2 j 3"),
    ("SET k 1", "MSETEX 1 k 2 EX 100"),
    ("SET k 1", "INCR k"),
    ("SET k 1", "DECRBY k 3"),
    ("SET k 1", "INCRBYFLOAT k 1.5"),
    ("SET k 1", "APPEND k x"),
    ("SET k 1", "SETRANGE k 3 x"),
    ("SET k 1", "SETBIT k 30 1"),
    ("SET k 1", "BITFIELD k SET u8 8 1"),
    ("SET k 1; SET j 2", "BITOP OR k j"),
    ("SET k 1; SET j 2", "BITOP OR k k j"),
    ("PFADD k a", "PFADD k b"),
    ("PFADD k a", "PFCOUNT k"),
    ("PFADD k a; PFADD j b", "PFMERGE k j"),
    ("SET k 1", "EXPIRE k 100"),
    ("SET k 1 EX 100", "PERSIST k"),
    ("SADD k a; SADD j b", "SUNIONSTORE k j"),
    ("SADD k a; SADD j b", "SUNIONSTORE k k j"),
    ("SET k a; SADD j b", "SINTERSTORE k j"),
    ("SADD k a; SADD j b", "SDIFFSTORE k j"),
    ("ZADD k 1 a; ZADD j 1 b", "ZUNIONSTORE k 1 j"),
    ("ZADD k 1 a; ZADD j 1 b", "ZINTERSTORE k 1 j"),
    ("ZADD k 1 a; ZADD j 1 b", "ZDIFFSTORE k 1 j"),
    ("ZADD k 1 a; ZADD j 1 b", "ZRANGESTORE k j 0 -1"),
    ("ZADD k 1 a; GEOADD j 1 1 b", "GEOSEARCHSTORE k j FROMLONLAT 1 1 BYRADIUS 1 km"),
    ("RPUSH k a; RPUSH j 1", "SORT j STORE k"),
    ("SET k 1; SET j 2", "RENAMENX j k"),
    ("SET k 1", "COPY k j"),
    ("RPUSH k a", "RPUSH k b"),
    ("RPUSH k a b", "LPOP k"),
    ("RPUSH k a b", "LPOP k 1"),
    ("RPUSH k a b", "LSET k 0 c"),
    ("RPUSH k a b", "LINSERT k BEFORE a c"),
    ("RPUSH k a b", "LTRIM k 0 0"),
    ("RPUSH k a b", "LREM k 0 a"),
    ("RPUSH k a b", "LMOVE k j LEFT LEFT"),
    ("RPUSH k a b; RPUSH j c", "LMOVE j k LEFT LEFT"),
    ("RPUSH k a b", "LMOVE k k LEFT RIGHT"),
    ("RPUSH k a b", "LMPOP 1 k LEFT"),
    ("RPUSH k a b", "BLPOP k 1"),
    ("SADD k a b", "SADD k c"),
    ("SADD k a b", "SREM k a"),
    ("SADD k a b", "SPOP k"),
    ("SADD k a b c", "SPOP k 1"),
    ("SADD k a b", "SMOVE k j a"),
    ("SADD k a; SADD j b", "SMOVE j k b"),
    ("HSET k a 1", "HSET k b 2"),
    ("HSET k a 1", "HSETNX k b 2"),
    ("HSET k a 1", "HINCRBY k a 2"),
    ("HSET k a 1", "HINCRBYFLOAT k a 2"),
    ("HSET k a 1 b 2", "HDEL k a"),
    ("HSET k a 1", "HEXPIRE k 100 FIELDS 1 a"),
    ("HSET k a 1", "HPERSIST k FIELDS 1 a"),
    ("HSET k a 1", "HSETEX k EX 100 FIELDS 1 a 2"),
    ("HSET k a 1", "HGETEX k EX 100 FIELDS 1 a"),
    ("HSET k a 1 b 2", "HGETDEL k FIELDS 1 a"),
    ("ZADD k 1 a", "ZADD k 2 b"),
    ("ZADD k 1 a", "ZINCRBY k 2 a"),
    ("ZADD k 1 a 2 b", "ZREM k a"),
    ("ZADD k 1 a 2 b", "ZPOPMIN k"),
    ("ZADD k 1 a 2 b", "ZMPOP 1 k MIN"),
    ("ZADD k 1 a 2 b", "BZPOPMIN k 1"),
    ("ZADD k 1 a 2 b", "ZREMRANGEBYRANK k 0 0"),
    ("GEOADD k 1 1 a", "GEOADD k 2 2 b"),
    ("XADD k 1 a b", "XADD k 2 a b"),
    ("XADD k 1 a b", "XDEL k 1"),
    ("XADD k 1 a b", "XTRIM k MAXLEN 0"),
    ("XADD k 1 a b", "XSETID k 5"),
    ("XADD k 1 a b", "XGROUP CREATE k g 0"),
    ("XADD k 1 a b; XGROUP CREATE k g 0", "XREADGROUP GROUP g c STREAMS k >"),
    (PENDING, "XACK k g 1"),
    (PENDING, "XCLAIM k g d 0 1"),
    (PENDING, "XAUTOCLAIM k g d 0 0"),
    ("MSET k 1 i 1 j 1", "MSETEX 3 k 2 i 2 j 2 EX 100"),
];

const CREATIONS: &[&str] = &[
    "SET k 1",
    "SET k 1 EX 100",
    "INCR k",
    "APPEND k 1",
    "SETBIT k 1 1",
    "PFADD k a",
    "RPUSH k a",
    "SADD k a",
    "HSET k a 1",
    "ZADD k 1 a",
    "XADD k 1 a b",
];

/// Creates a test keyspace with the eviction `policy` and runs `setup`, commands separated by `;`.
/// Then gives the key `k`, if it exists, an LFU counter of 100 or an idle time of 100 seconds. The
/// LFU log factor is 0, so every access increments the counter.
fn prepared(policy: MaxmemoryPolicy, setup: &str) -> TestKeyspace {
    let mut test = TestKeyspace::default();
    test.keyspace.settings.maxmemory_policy = policy;
    test.keyspace.settings.lfu_log_factor = 0;
    setup.split_terminator(';').for_each(|line| run(&mut test, line));
    let hint =
        if policy.is_lfu() { AccessHint::Frequency(100) } else { AccessHint::IdleSeconds(100) };
    if let Some(entry) = test.keyspace.databases[0].get(&test.keyspace.hasher.key(b"k")) {
        entry.set_access(restored_access(hint, &test.keyspace.settings, test.now));
    }
    test
}

fn run(test: &mut TestKeyspace, line: &str) {
    let reply = test.run(line);
    assert!(!reply.starts_with("-ERR") && !reply.starts_with("-WRONG"), "{line}: {reply}");
}

fn check_writes(policy: MaxmemoryPolicy, no_touch: bool, query: &str, expected: &str) {
    let wrong = WRITES.iter().filter_map(|(setup, write)| {
        let mut test = prepared(policy, setup);
        test.caller.no_touch = no_touch;
        run(&mut test, write);
        let found = test.run(query);
        (found != expected).then(|| format!("{write}: {found}"))
    });
    assert_eq!(wrong.collect::<Vec<_>>(), [""; 0], "{query} should be {expected}");
}

/// Regression: a write counts as one use of an existing key, and does not reset its LFU counter.
#[test]
fn write_counts_as_one_access() {
    check_writes(MaxmemoryPolicy::AllKeysLfu, false, "OBJECT FREQ k", "101");
}

#[test]
fn a_write_resets_the_idle_time() {
    check_writes(MaxmemoryPolicy::AllKeysLru, false, "OBJECT IDLETIME k", "0");
}

#[test]
fn write_with_no_touch_keeps_lru_and_lfu_data() {
    check_writes(MaxmemoryPolicy::AllKeysLfu, true, "OBJECT FREQ k", "100");
    check_writes(MaxmemoryPolicy::AllKeysLru, true, "OBJECT IDLETIME k", "100");
}

#[test]
fn each_command_counts_as_one_access() {
    let mut test = prepared(MaxmemoryPolicy::AllKeysLfu, "SET k 1");
    ["GET k", "GET k", "SET k 2", "INCR k"].iter().for_each(|line| run(&mut test, line));
    test.check(&[("OBJECT FREQ k", "104")]);
}

#[test]
fn new_key_has_an_lfu_counter_of_five() {
    for write in CREATIONS {
        let mut test = prepared(MaxmemoryPolicy::AllKeysLfu, "");
        run(&mut test, write);
        assert_eq!(test.run("OBJECT FREQ k"), "5", "{write}");
    }
    let mut test = prepared(MaxmemoryPolicy::AllKeysLfu, "SET k 1 PX 10");
    test.now += 20;
    test.check(&[("SET k 2", "OK"), ("OBJECT FREQ k", "5")]);
}

#[test]
fn the_counter_follows_a_renamed_or_moved_key() {
    let mut test = prepared(MaxmemoryPolicy::AllKeysLfu, "MSET k 1 j 2");
    test.check(&[("RENAME k j", "OK"), ("OBJECT FREQ j", "101"), ("MOVE j 1", "1")]);
    test.database = 1;
    test.check(&[("OBJECT FREQ j", "102")]);
}

/// As in Valkey, COPY and RESTORE with REPLACE create a new key, which does not inherit the old
/// key's LRU or LFU state.
#[test]
fn copy_and_restore_create_new_keys() {
    let mut test = prepared(MaxmemoryPolicy::AllKeysLfu, "MSET k 1 j 2");
    test.check(&[("COPY j k REPLACE", "1"), ("OBJECT FREQ k", "5")]);
    let mut test = prepared(MaxmemoryPolicy::AllKeysLfu, "SET k 1");
    let entry = test.keyspace.databases[0].get(&test.keyspace.hasher.key(b"k")).unwrap();
    let payload = dump(&entry, test.keyspace.settings.dump_format());
    assert_eq!(test.run_words(&[&b"RESTORE"[..], b"k", b"0", &payload, b"REPLACE"]), "OK");
    test.check(&[("OBJECT FREQ k", "5")]);
}
