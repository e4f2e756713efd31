//! Commands that Redis 8 and Valkey 9 add. The differential tests compare most replies with those
//! servers where they are installed. These tests cover the rest: time, events and propagation.

use ringfort_core::keyspace::view::MaxmemoryPolicy;
use ringfort_resp::Protocol;
use ringfort_store::rdb::{NewerVersions, dump};

use super::replay;
use crate::testing::{NOW, TestKeyspace};

const SYNTAX: &str = "-ERR syntax error";

fn keyspace_with(lines: &[&str]) -> TestKeyspace {
    let mut test = TestKeyspace::with_events("KEA");
    for line in lines {
        assert!(!test.run(line).starts_with('-'), "{line}");
    }
    test
}

/// A stream `s` with the entries 1-0 to 4-0, of which the consumer `c` of group `g` has read three.
fn stream() -> TestKeyspace {
    keyspace_with(&[
        "XADD s 1 f v",
        "XADD s 2 f v",
        "XADD s 3 f v",
        "XADD s 4 f v",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c COUNT 3 STREAMS s >",
    ])
}

/// The expected events are those of redis-server 8.8.
#[test]
fn replacing_a_value_has_its_own_events() {
    for (line, events) in [
        ("SET k v", &["overwritten k", "set k"][..]),
        ("SET new v", &["set new"]),
        ("SETEX l 10 v", &["overwritten l", "type_changed l", "set l", "expire l"]),
        ("INCR k", &["incrby k"]),
        ("APPEND k 0", &["append k"]),
        ("BITOP NOT l k", &["overwritten l", "type_changed l", "set l"]),
        ("RENAME l k", &["rename_from l", "rename_to k", "overwritten k", "type_changed k"]),
        ("COPY s z REPLACE", &["copy_to z", "overwritten z", "type_changed z"]),
        ("SUNIONSTORE s s", &["overwritten s", "sunionstore s"]),
        ("SINTERSTORE k s none", &["del k"]),
        ("ZRANGESTORE k z 0 -1", &["overwritten k", "type_changed k", "zrangestore k"]),
        ("SORT l STORE l", &["overwritten l", "sortstore l"]),
    ] {
        let mut test = TestKeyspace::with_events("EAoc");
        for setup in ["SET k 1", "RPUSH l 1", "SADD s 1", "ZADD z 1 a"] {
            test.run(setup);
        }
        test.check_events(line, events);
    }
}

/// The expected idle times are those of redis-server 8.8.
#[test]
fn only_a_modification_counts_under_lrm() {
    for (line, key, idle) in [
        ("GET k", "k", "7"),
        ("TOUCH k", "k", "7"),
        ("SETNX k 2", "k", "7"),
        ("SADD s 1", "s", "7"),
        ("COPY k other", "k", "7"),
        ("INCR k", "k", "0"),
        ("EXPIRE k 100", "k", "0"),
        ("SADD s 2", "s", "0"),
        ("RENAME k other", "other", "0"),
    ] {
        let mut test = keyspace_with(&["SET k 1", "SADD s 1"]);
        test.keyspace.settings.maxmemory_policy = MaxmemoryPolicy::AllKeysLrm;
        test.now += 7000;
        test.run(line);
        assert_eq!(test.run(&format!("OBJECT IDLETIME {key}")), idle, "{line}");
    }
}

#[test]
fn a_stream_adopts_the_configured_limits_at_its_first_idempotent_message() {
    let mut test = keyspace_with(&[]);
    test.keyspace.settings.producer_limits.records_max = 1;
    let [first, second] = [0, 1].map(|sequence| format!("{NOW}-{sequence}"));
    test.check_propagated(
        "XADD s IDMP p a * f v",
        &[
            &format!("XADD s {first} f v"),
            "XCFGSET s IDMP-DURATION 100 IDMP-MAXSIZE 1",
            &format!("XIDMPRECORD s p a {first}"),
        ],
    );
    test.check_propagated(
        "XADD s IDMP p b * f v",
        &[&format!("XADD s {second} f v"), &format!("XIDMPRECORD s p b {second}")],
    );
    test.run("XADD s IDMP p a * f v");
    test.check(&[("XLEN s", "3")]);
}

#[test]
fn delex_deletes_by_value_or_digest() {
    let mut test = keyspace_with(&["SET k abc", "RPUSH l a"]);
    test.check(&[
        ("DIGEST k", r#""78af5f94892f3950""#),
        ("DELEX k IFNE abc", "0"),
        ("DELEX l IFEQ a", "-ERR Key should be of string type if conditions are specified"),
        ("BITCOUNT k 1", "7"),
    ]);
    test.check_propagated("DELEX k IFDEQ 78af5f94892f3950", &["DEL k"]);
    test.check_events("DELEX l", &["del l"]);
}

#[test]
fn increx_limits_a_rate() {
    let mut test = keyspace_with(&[]);
    let limited = "INCREX n BYINT 2 UBOUND 5 PX 100 ENX";
    test.check_propagated(limited, &[&format!("SET n 2 PXAT {}", NOW + 100)]);
    test.now += 60;
    test.check_propagated(limited, &["SET n 4 KEEPTTL"]);
    test.check(&[
        (limited, "[4 0]"),
        ("PTTL n", "40"),
        ("INCREX n BYINT 2 UBOUND 5 SATURATE", "[5 1]"),
        ("INCREX n NX", "[5 0]"),
        ("INCREX other XX", "[0 0]"),
        ("INCREX n NX XX", SYNTAX),
    ]);
    test.check_events("INCREX n PERSIST", &["incrby n", "persist n"]);
    test.check_events("INCREX n BYFLOAT 0.5 EX 1", &["incrbyfloat n", "expire n"]);
    test.check(&[("INCREX n BYFLOAT -9 LBOUND -0.25 SATURATE", r#"["-0.25" "-6.75"]"#)]);
    test.check_propagated("INCREX n BYFLOAT 1 PXAT 1", &["DEL n"]);
}

#[test]
fn lmovem_replies_in_the_order_of_the_destination() {
    for (options, moved, list) in [
        ("LEFT LEFT COUNT 2 OBO", r#"["2" "1"]"#, r#"["2" "1" "x"]"#),
        ("LEFT LEFT COUNT 2 BULK", r#"["1" "2"]"#, r#"["1" "2" "x"]"#),
        ("LEFT RIGHT EXACTLY 2 OBO", r#"["1" "2"]"#, r#"["x" "1" "2"]"#),
        ("RIGHT LEFT COUNT 2 BULK", r#"["2" "3"]"#, r#"["2" "3" "x"]"#),
        ("RIGHT RIGHT COUNT 2 OBO", r#"["3" "2"]"#, r#"["x" "3" "2"]"#),
        ("RIGHT RIGHT COUNT 9 BULK", r#"["1" "2" "3"]"#, r#"["x" "1" "2" "3"]"#),
        ("RIGHT LEFT", r#"["3"]"#, r#"["3" "x"]"#),
        ("LEFT LEFT COUNT 2", SYNTAX, r#"["x"]"#),
        ("LEFT LEFT COUNT 0 OBO", "-ERR count should be greater than 0", r#"["x"]"#),
    ] {
        keyspace_with(&["RPUSH a 1 2 3", "RPUSH b x"])
            .check(&[(&format!("LMOVEM a b {options}"), moved), ("LRANGE b 0 -1", list)]);
    }
    let mut test = keyspace_with(&["RPUSH a 1 2 3", "PEXPIRE a 50"]);
    test.protocol = Protocol::Resp3;
    test.check(&[
        ("LMOVEM a b LEFT LEFT EXACTLY 4 OBO", "nil"),
        ("LMOVEM a a LEFT LEFT COUNT 3 OBO", r#"["3" "2" "1"]"#),
        ("PTTL a", "50"),
    ]);
    test.check_propagated("BLMOVEM a b LEFT LEFT 0 COUNT 2 BULK", &["LPOP a 2", "LPUSH b 2 3"]);
    test.check_events("LMOVEM a b LEFT RIGHT", &["rpush b", "lpop a", "del a"]);
}

#[test]
fn unions_and_differences_are_counted() {
    keyspace_with(&["SADD a 1 2 3 x", "SADD b 3 4", "SADD c x y 4", "SET text v"]).check(&[
        ("SUNIONCARD 4 a b c none", "6"),
        ("SUNIONCARD 3 a b c APPROX LIMIT 5", "5"),
        ("SUNIONCARD 2 a a LIMIT 2", "2"),
        ("SUNIONCARD 1 none", "0"),
        ("SDIFFCARD 4 a b none c", "2"),
        ("SDIFFCARD 2 a b LIMIT 1", "1"),
        ("SDIFFCARD 2 none a", "0"),
        ("SDIFFCARD 1 a APPROX", SYNTAX),
        (
            "SUNIONCARD 2 a text",
            "-WRONGTYPE Operation against a key holding the wrong kind of value",
        ),
    ]);
}

#[test]
fn move_replaces_only_on_request() {
    let mut test = keyspace_with(&["SET k old EX 5", "MOVE k 1", "SET k new"]);
    test.check(&[("MOVE k 1", "0"), ("MOVE k 1 OTHER", SYNTAX), ("MOVE none 1 REPLACE", "0")]);
    test.check_propagated("MOVE k 1 REPLACE", &["DEL k", "MOVE k 1"]);
    test.database = 1;
    test.check(&[("GET k", r#""new""#), ("TTL k", "-1")]);
}

#[test]
fn deleting_entries_is_propagated_in_older_commands() {
    stream().check_propagated("XDELEX s DELREF IDS 2 1 4", &["XACK s g 1-0", "XDEL s 1-0 4-0"]);
    stream().check_propagated("XDELEX s ACKED IDS 2 1 4", &[]);
    stream().check_events("XACKDEL s g ACKED IDS 2 1 4", &["xdel s"]);
    stream().check_propagated(
        "XADD s DELREF MAXLEN 3 5 f v",
        &["XADD s 5-0 f v", "XACK s g 1-0 2-0", "XTRIM s MAXLEN 3"],
    );
    let mut test = stream();
    test.run("XACK s g 1 3");
    let effects = ["XTRIM s MAXLEN 3", "XDEL s 3-0", "XSETID s 4-0 MAXDELETEDID 0-0"];
    test.check_propagated("XTRIM s MAXLEN 0 ACKED", &effects);
    test.check_propagated("XSETID s 4-0 MAXDELETEDID 0-0", &["XSETID s 4-0"]);
}

#[test]
fn claim_takes_released_entries_then_idle_ones_then_new_ones() {
    let mut test = stream();
    test.check_propagated(
        "XNACK s g SILENT IDS 1 3",
        &["XCLAIM s g  -1 3-0 TIME 0 RETRYCOUNT 0 FORCE JUSTID"],
    );
    test.check(&[("XPENDING s g 3 3 1", r#"[["3-0" "" -1 0]]"#)]);
    test.now += 5;
    test.run("XCLAIM s g c 0 1");
    test.now += 5;
    let entry = |id, idle, count| format!(r#"["{id}-0" ["f" "v"] {idle} {count}]"#);
    let entries = [entry(3, NOW + 10, 0), entry(2, 10, 1), entry(4, 0, 0)].join(" ");
    test.check(&[(
        "XREADGROUP GROUP g d CLAIM 10 STREAMS s >",
        &format!(r#"[["s" [{entries}]]]"#),
    )]);
    test.check(&[("XPENDING s g", r#"[4 "1-0" "4-0" [["c" "1"] ["d" "3"]]]"#)]);
}

#[test]
fn a_message_is_added_once_until_its_record_expires() {
    let mut test = keyspace_with(&[]);
    let (add, first) = ("XADD s IDMP p i * f v", format!("{NOW}-0"));
    test.check_propagated(
        add,
        &[&format!("XADD s {first} f v"), &format!("XIDMPRECORD s p i {first}")],
    );
    test.now += 99_999;
    test.check_propagated(add, &[]);
    test.check(&[(add, &format!("\"{first}\"")), ("XLEN s", "1")]);
    test.now += 1;
    test.check(&[(add, &format!("\"{}-0\"", test.now)), ("XLEN s", "2")]);
    // Redis propagates duplicates with `*`, and new messages with their ID.
    test.caller.is_primary = true;
    test.run("XADD s IDMP p forgotten * f v");
    test.run(&format!("XADD s IDMP p i {}-1 f v", test.now));
    test.check(&[("XLEN s", "3")]);
}

#[test]
fn payloads_have_the_oldest_version_that_loses_nothing() {
    let mut test = stream();
    let payload = |test: &TestKeyspace, name: &[u8]| {
        let entry = test.keyspace.databases[0].get(&test.keyspace.hasher.key(name));
        test.keyspace.settings.dump(&entry.unwrap())
    };
    let version =
        |test: &TestKeyspace, name: &[u8]| dump::unsealed(&payload(test, name)).unwrap().1;
    let extended = |test: &TestKeyspace| test.keyspace.databases[0].extended_streams();
    test.run("XNACK s g FAIL IDS 2 2 1");
    assert_eq!((version(&test, b"s"), extended(&test)), (14, 1));
    test.run("XACK s g 1 2");
    assert_eq!((version(&test, b"s"), extended(&test)), (10, 0));

    for line in ["XNACK s g FAIL IDS 2 4 3 FORCE", "XADD s IDMPAUTO p * f v"] {
        test.run(line);
    }
    let mut restored = TestKeyspace::default();
    restored.run_words(&[&b"RESTORE"[..], b"s", b"0", &payload(&test, b"s")]);
    assert_eq!(replay::groups(&restored), replay::groups(&test));
    test.run("COPY s copy");
    test.run("SET s overwritten");
    assert_eq!((version(&test, b"copy"), extended(&test)), (14, 1));

    test.run("HSETEX h PX 5 FIELDS 1 f v");
    assert_eq!(version(&test, b"h"), 80);
    test.keyspace.settings.dump_newer_versions = NewerVersions::REDIS_12;
    assert_eq!([version(&test, b"h"), version(&test, b"copy")], [12, 10]);
    let expiry = format!("HPEXPIREAT h {} FIELDS 1 f", NOW + 5);
    test.check_propagated("HSETEX h KEEPTTL FIELDS 2 f 1 g 2", &["HSET h f 1 g 2", &expiry]);
    test.run("DEL copy");
    assert_eq!(extended(&test), 0);
}
