//! A writable replica expires the keys of its own clients.

use ringfort_core::maintenance::active_expiry::*;

use crate::testing::TestKeyspace;

/// Regression: a writable replica expires the keys whose TTL its own clients set. The primary
/// does not know these keys and never deletes them.
#[test]
fn replica_expires_keys_written_by_its_own_clients() {
    let mut test = TestKeyspace { now: 1000, ..TestKeyspace::default() };
    test.keyspace.settings.is_replica = true;
    test.caller.is_primary = true;
    test.run("SET primarys v PX 10");
    test.run("SET taken-over v");
    test.caller.is_primary = false;
    test.run("SET own v PX 10");
    test.run("SET kept v PX 10");
    test.run("PERSIST kept");
    test.run("RPUSH list a");
    test.run("PEXPIRE list 5");
    test.run("PEXPIRE taken-over 5");
    test.caller.is_primary = true;
    test.run("SET taken-over v PX 5");
    let done = step(&mut test.keyspace, 1100, 1);
    assert_eq!((done.expired, done.finished_pass), (1, false));
    let done = step(&mut test.keyspace, 1100, 100);
    assert_eq!((done.expired, done.finished_pass), (1, true));
    test.now = 1100;
    test.caller.is_primary = true;
    test.check(&[("EXISTS own list", "0"), ("EXISTS primarys taken-over kept", "3")]);
}

/// Regression: INCR of an expired key on a replica creates a visible key without the old TTL.
#[test]
fn write_on_replica_treats_expired_key_as_missing() {
    let mut test = TestKeyspace::default();
    test.keyspace.settings.is_replica = true;
    test.run("SET n 5 PX 10");
    test.now += 20;
    test.check(&[("GET n", "nil"), ("INCR n", "1"), ("GET n", "\"1\""), ("TTL n", "-1")]);
}
