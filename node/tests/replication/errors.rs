//! Replicated writes that fail on this node, from a primary and from an AOF.

use crate::common::check::CheckDirectory;
use crate::common::client::{frame, words};
use crate::common::fake_primary::{
    FakePrimary, MockPsyncReply, OFFSET, REPLID, counted, snapshot, wait_for_offset,
};
use crate::common::replication::{
    Server, assert_same_data, config_set, follow_port, number, offset, replica_of, wait_for_link,
    wait_for_link_down,
};
use crate::common::{Node, Reply, Start};

/// Write commands with keys and with an unknown option or an invalid payload. Tests put them in a
/// replication stream or an AOF, where they must not be silently skipped.
const UNSUPPORTED: [&str; 9] = [
    "SET counter 5 NEW",
    "BITOP NEW counter new",
    "ZUNIONSTORE counter 1 none AGGREGATE NEW",
    "HSETEX hash FIELDS 1 field value NEW",
    "HPEXPIREAT hash 1 FIELDS 1 field NEW",
    "GEOSEARCHSTORE counter none BYNEW 1 2 3 4",
    "RESTORE counter 0 payload REPLACE",
    "PEXPIREAT counter 1 NEW",
    "XADD stream NEW 1-1 field value",
];

/// Write commands without keys and with an unknown option or an invalid payload, for tests of the
/// replication stream and the AOF. The server runs such commands as an asynchronous task.
const UNSUPPORTED_KEYLESS: [&str; 3] =
    ["FLUSHALL NEW", "FUNCTION RESTORE payload", "FUNCTION LOAD \"#!new name=library\\n\""];

/// A valid write command that fails only because its key holds another type.
const WRONG_TYPE: &str = "LPUSH counter element";

fn frames(lines: &[&str]) -> Vec<u8> {
    lines.iter().flat_map(|line| frame(&words(line))).collect()
}

fn in_transaction(line: &str) -> [&str; 4] {
    ["MULTI", "INCR counter", line, "EXEC"]
}

/// Starts a mock primary that accepts only the first PSYNC, and a connected replica.
fn linked_once(workers: usize) -> (FakePrimary, Node) {
    let primary = FakePrimary::start(|number, _| match number {
        1 => MockPsyncReply::KeepOpen(counted(&snapshot())),
        _ => MockPsyncReply::ThenClose(b"-LOADING later\r\n".to_vec()),
    });
    let replica = Server::Ours(workers).node();
    follow_port(&replica, primary.port);
    wait_for_link(&replica);
    (primary, replica)
}

/// Makes a mock primary send a valid write, then the commands `bad`, then another write unless
/// `is_last`, to a replica with `workers` workers. Asserts that the link breaks and that only the
/// first write is applied and acknowledged.
fn check_link_breaks(workers: usize, bad: &[&str], is_last: bool) {
    let (primary, mut replica) = linked_once(workers);
    let good = frames(&["SET counter 1"]);
    let after: &[&str] = if is_last { &[] } else { &["INCR counter", "REPLCONF GETACK *"] };
    primary.send(&[good.clone(), frames(bad), frames(after)].concat());
    wait_for_link_down(&replica);
    let expected = OFFSET + good.len() as i64;
    assert_eq!(offset(&replica), expected, "{bad:?}");
    assert_eq!(replica.connect().run("GET counter"), Reply::bulk("1"), "{bad:?}");
    assert!(replica.wait_for_log("cannot be applied"), "{bad:?}");
}

/// Regression: a write with unknown options breaks the link instead of being acknowledged. No part
/// of a transaction that contains one is applied.
#[test]
fn a_write_that_is_not_understood_breaks_the_link() {
    for (number, bad) in UNSUPPORTED.into_iter().enumerate() {
        let workers = [1, 4][number % 2];
        check_link_breaks(workers, &[bad], number % 3 == 0);
        check_link_breaks(workers, &in_transaction(bad), number % 3 == 1);
    }
    for (number, bad) in UNSUPPORTED_KEYLESS.into_iter().enumerate() {
        check_link_breaks(4, &[bad], number == 1);
    }
}

/// A replicated transaction that fails halfway forces a full sync, because resuming at its offset
/// would apply its first half again.
#[test]
fn a_transaction_that_fails_halfway_forces_a_full_sync() {
    let (primary, replica) = linked_once(4);
    primary.send(&frames(&in_transaction("FLUSHALL NEW")));
    let (replid, _) = primary.wait_for_psync(2);
    assert_ne!(replid, REPLID);
    assert_eq!(offset(&replica), OFFSET);
}

#[test]
fn propagation_error_behavior_governs_other_errors_of_a_primary() {
    for (behavior, read_only, exits) in [
        ("ignore", "yes", false),
        ("panic", "yes", true),
        ("panic", "no", false),
        ("panic-on-replicas", "yes", true),
        ("panic-on-replicas", "no", false),
    ] {
        let (primary, mut replica) = linked_once(2);
        config_set(&replica, "propagation-error-behavior", behavior);
        config_set(&replica, "replica-read-only", read_only);
        let stream = frames(&["SET counter 1", WRONG_TYPE, "INCR counter"]);
        primary.send(&stream);
        assert!(replica.wait_for_log("after processing the command 'lpush'"));
        if exits {
            assert_eq!(replica.wait().code(), Some(1), "{behavior}");
        } else {
            wait_for_offset(&replica, OFFSET + stream.len() as i64);
            assert_eq!(replica.connect().run("GET counter"), Reply::bulk("2"));
        }
    }
}

fn with_aof(bytes: &[u8]) -> Start {
    Start::ringfort(4).option("--appendonly", "yes").with_file("appendonly.aof", bytes)
}

/// Regression: an AOF with an unsupported write must stop startup and fail `ringfort check`. Both
/// report the offset of the write, or of its transaction.
#[test]
fn a_write_that_is_not_understood_stops_an_aof_load() {
    let good = frames(&["SET counter 1"]);
    let alone = UNSUPPORTED.into_iter().chain(UNSUPPORTED_KEYLESS).map(|bad| frames(&[bad]));
    for (number, bad) in alone.chain([frames(&in_transaction(UNSUPPORTED[0]))]).enumerate() {
        let after = if number % 2 == 0 { frames(&["INCR counter"]) } else { Vec::new() };
        let file = [good.clone(), bad, after].concat();
        let (status, log) = with_aof(&file).refused();
        assert_eq!(status.code(), Some(1), "{log}");
        let offset = format!("offset {}", good.len());
        assert!(log.contains("cannot be applied") && log.contains(&offset), "{log}");
        CheckDirectory::new().check("appendonly.aof", &file).is(1, &["cannot be applied"]);
    }
}

#[test]
fn propagation_error_behavior_governs_other_errors_of_an_aof() {
    let file = frames(&["SET counter 1", WRONG_TYPE, "INCR counter"]);
    for behavior in ["ignore", "panic-on-replicas"] {
        let node = with_aof(&file).option("--propagation-error-behavior", behavior).node();
        assert_eq!(node.connect().run("GET counter"), Reply::bulk("2"));
        assert!(node.log().contains("Skipping the command 'lpush'"), "{}", node.log());
    }
    let (_, log) = with_aof(&file).option("--propagation-error-behavior", "panic").refused();
    assert!(log.contains("'lpush' failed"), "{log}");
}

/// Writes with the options of Redis 8.8 and Valkey 9, as those propagate them.
const NEWER_OPTIONS: [&str; 13] = [
    "MSET a abc b bcd",
    "BITOP DIFF diff a b",
    "BITOP ONE one a b",
    "SET a new IFNE other",
    "SET b new IFDNE 78af5f94892f3950 KEEPTTL",
    "ZADD z 1.5 a 2 b",
    "ZUNIONSTORE counts 2 z z AGGREGATE COUNT",
    "GEOADD places 13 38 a 15 37 b 19 44 outside",
    "GEOSEARCHSTORE inside places BYPOLYGON 3 10 30 20 30 14 45 STOREDIST",
    "HSETEX hash FIELDS 1 field value FNX",
    "MULTI",
    "BITOP ANDOR andor a b",
    "EXEC",
];

/// Regression: a replica must apply `NEWER_OPTIONS`, and a Redis 7.0 replica must be able to follow
/// a node that runs them.
#[test]
fn newer_options_are_applied_and_propagated_to_older_replicas() {
    let node = Server::Ours(4).node();
    let older = replica_of(&node, Server::Redis);
    let mut client = node.connect();
    for line in NEWER_OPTIONS {
        assert!(!client.run(line).is_error(), "{line}");
    }
    assert_same_data(&[&node, &older]);

    let (primary, replica) = linked_once(4);
    let stream = frames(&[&["FLUSHALL"], &NEWER_OPTIONS[..]].concat());
    primary.send(&stream);
    wait_for_offset(&replica, OFFSET + stream.len() as i64);
    assert_eq!(number(&replica, "unexpected_error_replies"), 0);
    assert_eq!(replica.connect().run("DEBUG DIGEST"), client.run("DEBUG DIGEST"));
}
