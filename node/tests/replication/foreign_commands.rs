//! Non-data commands that Redis and Valkey primaries put into the replication stream: script
//! loading, slot changes and failover requests. A replica runs those that concern it and skips the
//! rest. Breaking the link instead would leave a stale replica that could later be elected.

use crate::common::client::{frame, words};
use crate::common::cluster::{OURS, id, join, member, wait_until_primary};
use crate::common::fake_primary::{FakePrimary, OFFSET, linked, wait_for_offset};
use crate::common::replication::number;
use crate::common::{Node, Reply, eventually};

/// Sends `lines` from the mock primary and waits until the replica has applied them.
fn send(primary: &FakePrimary, replica: &Node, lines: &[&str]) {
    let bytes: Vec<u8> = lines.iter().flat_map(|line| frame(&words(line))).collect();
    let before = number(replica, "master_repl_offset");
    primary.send(&bytes);
    wait_for_offset(replica, before + bytes.len() as i64);
}

/// A replica applies SCRIPT LOAD and SCRIPT FLUSH from its primary. Up to 6.2, Redis replicated
/// EVALSHA, preceded by the script that it refers to.
#[test]
fn scripts_are_loaded_and_flushed() {
    let primary = FakePrimary::honest();
    let replica = linked(&primary);
    let mut client = replica.connect();
    let load = "SCRIPT LOAD \"return redis.call('INCR', KEYS[1])\"";
    let digest = client.run(load).text();
    client.run("SCRIPT FLUSH");
    let run = format!("EVALSHA {digest} 1 counter");
    send(&primary, &replica, &[load, &run, &run]);
    assert_eq!(client.run("GET counter"), Reply::bulk("2"));
    send(&primary, &replica, &["SCRIPT FLUSH"]);
    assert_eq!(client.call(&["SCRIPT", "EXISTS", &digest]).members(), [Reply::Integer(0)]);
}

/// A replica applies TRIMSLOTS, which Redis propagates since 8.4 to delete the keys of migrated
/// slots. The test's keys `a`, `b` and `c` are in slots 15495, 3300 and 7365.
#[test]
fn trimslots_deletes_the_keys_of_its_slots() {
    let primary = FakePrimary::honest();
    let replica = linked(&primary);
    send(&primary, &replica, &["SET a 1", "SET b 1", "SET c 1"]);
    send(&primary, &replica, &["TRIMSLOTS RANGES 2 0 3300 15495 15495", "SET d 1"]);
    let mut client = replica.connect();
    let left = ["a", "b", "c", "d"].map(|key| client.call(&["EXISTS", key]).integer());
    assert_eq!(left, [0, 0, 1, 1]);
    assert_eq!(number(&replica, "unexpected_error_replies"), 0);
}

/// Regression: server and connection commands from a primary must be skipped without breaking the
/// link. If they ran, SAVE and REPLICAOF would deadlock, SHUTDOWN would stop the replica, and
/// SUBSCRIBE or MONITOR would make later writes fail.
#[test]
fn non_data_commands_are_skipped() {
    let primary = FakePrimary::honest();
    let replica = linked(&primary);
    let beside = [
        "SAVE",
        "REPLICAOF NO ONE",
        "SHUTDOWN NOSAVE",
        "DEBUG RELOAD",
        "SUBSCRIBE channel",
        "MONITOR",
        "RESET",
        "QUIT",
        "CONFIG SET maxmemory 1",
        "CLIENT PAUSE 100000",
        "WAIT 1 0",
        "CLUSTER MEET 127.0.0.1 1",
        "CLUSTER SETSLOT 5 STABLE",
        "CLUSTER SYNCSLOTS CONF ASM-TASK what:ever",
        "BLESS SET new NO-EVICT",
    ];
    send(&primary, &replica, &beside);
    let within =
        ["MULTI", "SET a 1", "CONFIG SET maxmemory 1", "BLESS SET a NO-EVICT", "SET b 2", "EXEC"];
    send(&primary, &replica, &within);
    let mut client = replica.connect();
    assert_eq!(client.run("MGET a b new").texts(), ["1", "2", "data"]);
    assert_eq!(client.run("CONFIG GET maxmemory").field("maxmemory"), Reply::bulk("0"));
    assert_eq!(number(&replica, "unexpected_error_replies"), 0);
    assert_eq!(primary.asked().len(), 1, "the link stayed up");
    assert_eq!(replica.log().matches("changes no data").count(), 1, "{}", replica.log());
}

/// A cluster replica applies CLUSTER SETSLOT and a targeted failover from the replication stream.
/// The primary announces a mock primary's port on the cluster bus, so that the test controls the
/// stream.
#[test]
fn cluster_replica_applies_setslot_and_targeted_failover() {
    let stream = FakePrimary::honest();
    let port = stream.port.to_string();
    let primary = member(OURS).option("--cluster-announce-port", &port).node();
    let nodes = [primary, member(OURS).node(), member(OURS).node()];
    join(&nodes, &[0]);
    let [_, other, replica] = &nodes;
    let slots = || {
        let known = replica.connect().run("CLUSTER NODES").text();
        let myself = known.lines().find(|line| line.contains("myself")).expect("itself");
        myself.split(' ').skip(8).collect::<Vec<_>>().join(" ")
    };
    let (theirs, ours) = (id(other), id(replica));
    assert_eq!(number(replica, "master_repl_offset"), OFFSET);
    let open = [
        format!("CLUSTER SETSLOT 7 MIGRATING {theirs} TIMEOUT 100"),
        format!("CLUSTER SETSLOT 16000 IMPORTING {theirs} TIMEOUT 100"),
        format!("CLUSTER SETSLOT 8 MIGRATING {theirs}"),
        "CLUSTER SETSLOT 8 STABLE".to_owned(),
        format!("CLUSTER FAILOVER FORCE REPLICAID {theirs}"),
        "SET {b}1 value".to_owned(),
    ];
    send(&stream, replica, &open.each_ref().map(String::as_str));
    let expected = format!("[7->-{theirs}] [16000-<-{theirs}]");
    assert_eq!(slots(), expected);
    assert_eq!(replica.info("role"), "slave");
    let named = format!("CLUSTER FAILOVER FORCE REPLICAID {ours}");
    stream.send(&frame(&words(&named)));
    wait_until_primary(replica);
    eventually("the promoted replica owns the slots and knows the open ones", || {
        (slots() == format!("0-8191 {expected}")).then_some(())
    });
    eventually("the promoted replica serves the slots", || {
        (replica.connect().run("GET {b}1") == Reply::bulk("value")).then_some(())
    });
}
