//! Tests that every command that grows or builds a set, hash or sorted set respects the collection
//! size limit. The tests lower the limit from 16 GiB.

use ringfort_resp::error::Error;

use crate::testing::TestKeyspace;

const LIMIT_BYTES: usize = 256 << 10;

/// Builds part of a command line: for each number in `range`, a distinct 1,000-byte member,
/// preceded by the argument `before` (such as a score) and followed by `after` (such as a field's
/// value).
fn members(range: std::ops::Range<usize>, before: &str, after: &str) -> String {
    range.map(|number| format!(" {before} {number:x>1000} {after}")).collect()
}

/// Creates a test keyspace with a collection size limit of 256 KiB. It has the sets `s1` and `s2`,
/// the sorted sets `z1` and `z2`, the hash `h` and the geospatial index `g`, of 150 KB each, and
/// the string `destination`.
fn keyspace() -> TestKeyspace {
    let mut test = TestKeyspace::with_events("KEA");
    test.keyspace.settings.limits.collection_bytes_max = LIMIT_BYTES;
    for line in [
        format!("SADD s1 {}", members(0..150, "", "")),
        format!("SADD s2 {}", members(150..300, "", "")),
        format!("ZADD z1 {}", members(0..150, "1", "")),
        format!("ZADD z2 {}", members(150..300, "1", "")),
        format!("HSET h {}", members(0..150, "", "v")),
        format!("GEOADD g {}", members(0..150, "1 1", "")),
    ] {
        assert_eq!(test.run(&line), "150");
    }
    test.run("SET destination old");
    test
}

#[track_caller]
fn assert_refused(test: &mut TestKeyspace, line: &str) {
    let dump = |test: &mut TestKeyspace| {
        let keys = ["s1", "s2", "z1", "z2", "h", "g", "destination", "new"];
        keys.map(|key| test.run(&format!("DUMP {key}")))
    };
    let (before, name) = (dump(test), &line[..line.len().min(40)]);
    test.keyspace.propagated.clear();
    test.keyspace.events.list.clear();
    assert_eq!(test.run(line), format!("-{}", Error::COLLECTION_FULL.0), "{name}");
    assert!(test.keyspace.propagated.is_empty() && test.keyspace.events.list.is_empty(), "{name}");
    assert!(dump(test) == before, "{name} changed a key");
}

/// Regression: a command whose result or addition would exceed the collection size limit fails and
/// changes nothing.
#[test]
fn a_command_that_would_exceed_the_limit_changes_nothing() {
    let mut test = keyspace();
    for line in [
        "SUNION s1 s2".to_owned(),
        "SUNIONSTORE destination s1 s2".to_owned(),
        "SUNIONSTORE s1 s1 s2".to_owned(),
        "ZUNIONSTORE destination 2 z1 z2".to_owned(),
        "ZUNIONSTORE z1 2 z1 s2".to_owned(),
        format!("SADD s1 {}", members(150..300, "", "")),
        format!("SADD new {}", members(0..300, "", "")),
        format!("ZADD z1 {}", members(150..300, "1", "")),
        format!("GEOADD g {}", members(150..300, "1 1", "")),
        format!("HSET h {}", members(150..300, "", "v")),
        format!("HSETEX h EX 100 FIELDS 150 {}", members(150..300, "", "v")),
        format!("HEXPIRE h 100 FIELDS 150 {}", members(0..150, "", "")),
        format!("HGETEX h EX 100 FIELDS 150 {}", members(0..150, "", "")),
    ] {
        assert_refused(&mut test, &line);
    }
    test.check(&[("SUNIONSTORE destination s1 s1", "150"), ("SADD s1 small", "1")]);
}

#[test]
fn full_collection_rejects_additions_but_allows_removals() {
    let mut test = keyspace();
    test.keyspace.settings.limits.collection_bytes_max = LIMIT_BYTES / 2;
    let member = members(0..1, "", "");
    for line in [
        "SINTERSTORE destination s1 s1",
        "SDIFFSTORE destination s1 s2",
        "ZINTERSTORE destination 2 z1 s1",
        "ZDIFFSTORE destination 2 z1 z2",
        "ZRANGESTORE destination z1 0 -1",
        "GEOSEARCHSTORE destination g FROMLONLAT 1 1 BYRADIUS 1 km",
        "GEORADIUS g 1 1 1 km STORE destination",
        &format!("SMOVE s1 s2 {member}"),
        "ZINCRBY z1 1 new",
        "HSETNX h new v",
        "HINCRBY h new 1",
        "HINCRBYFLOAT h new 1",
    ] {
        assert_refused(&mut test, line);
    }
    for removal in ["SREM s1", "ZREM z1", "HDEL h"] {
        assert_eq!(test.run(&format!("{removal} {member}")), "1");
    }
}
