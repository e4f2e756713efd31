//! A replica evaluates JSON writes in the dialect of the server that wrote them. JSON.CLEAR shows
//! which one it uses, because only Valkey's clears a string.

use crate::common::append_only::{appending, assert_survives_a_kill, kill, rewrite};
use crate::common::client::frame;
use crate::common::fake_primary::{
    FakePrimary, MockPsyncReply, REPLID, counted, snapshot, wait_for_offset,
};
use crate::common::replication::{
    Server, assert_same_data, config_set, follow_port, number, offset, promote, replica_of, syncs,
    wait_for_link, wait_until_caught_up,
};
use crate::common::{Node, Reply, eventually};

const CLEARED: &str = r#"[""]"#;
const KEPT: &str = r#"["text"]"#;

pub fn valkey_snapshot() -> Vec<u8> {
    let mut rdb = snapshot();
    rdb.splice(9..9, *b"\xfa\x0avalkey-ver\x059.1.2");
    rdb
}

/// Starts a mock primary that sends `rdb`, and continues on later links. Its handshake is Valkey's.
pub fn primary_with(rdb: Vec<u8>) -> FakePrimary {
    FakePrimary::start(move |_, (replid, _)| {
        MockPsyncReply::KeepOpen(if replid == REPLID {
            b"+CONTINUE\r\n".into()
        } else {
            counted(&rdb)
        })
    })
}

pub fn link(replica: &Node, primary: &FakePrimary) {
    follow_port(replica, primary.port);
    wait_for_link(replica);
    eventually("the mock keeps the link", || primary.link.lock().unwrap().as_ref().map(drop));
}

fn writes_of(key: &str) -> Vec<u8> {
    [frame(&["JSON.SET", key, "$", KEPT]), frame(&["JSON.CLEAR", key, "$[0]"])].concat()
}

/// Sends the writes of `key`, and returns the replica's document.
fn clear(primary: &FakePrimary, replica: &Node, key: &str) -> String {
    let (bytes, before) = (writes_of(key), offset(replica));
    primary.send(&bytes);
    wait_for_offset(replica, before + bytes.len() as i64);
    replica.connect().call(&["JSON.GET", key]).text()
}

#[test]
fn the_dialect_of_a_full_sync_reaches_other_workers_replicas_and_the_aof() {
    let primary = primary_with(valkey_snapshot());
    let mut replica = appending("always").node();
    link(&replica, &primary);
    let second = replica_of(&replica, Server::Ours(2));
    config_set(&replica, "maxmemory-samples", "7");
    assert_eq!(clear(&primary, &replica, "first"), CLEARED);
    replica.connect().run("CLIENT KILL TYPE replica");
    let burst: Vec<_> = (0..5000).flat_map(|key| writes_of(&key.to_string())).collect();
    let end = offset(&replica) + burst.len() as i64;
    primary.send(&burst);
    wait_for_offset(&replica, end);
    let keys: Vec<_> = (0..5000).map(|key| key.to_string()).collect();
    let documents = replica.connect().run(&format!("JSON.MGET {} .", keys.join(" ")));
    assert!(documents.texts().iter().all(|it| it == CLEARED));
    wait_until_caught_up(&replica, &second);
    assert_same_data(&[&replica, &second]);
    assert_eq!(syncs(&replica).full, 1);
    for preamble in ["yes", "no"] {
        config_set(&replica, "aof-use-rdb-preamble", preamble);
        assert_eq!(rewrite(&mut replica.connect()), "ok");
        assert_eq!(clear(&primary, &replica, preamble), CLEARED);
        assert_eq!(replica.connect().run("DEBUG LOADAOF").text(), "OK");
        assert_eq!(replica.connect().call(&["JSON.GET", preamble]).text(), CLEARED);
    }
    assert_survives_a_kill(&mut replica);
}

#[test]
fn a_partial_resync_changes_the_dialect_from_its_offset() {
    let primary = primary_with(snapshot());
    let mut replica = appending("always").node();
    link(&replica, &primary);
    let second = replica_of(&replica, Server::Ours(1));
    assert_eq!(clear(&primary, &replica, "before"), KEPT);
    primary.cut();
    eventually("the replica links again", || primary.link.lock().unwrap().as_ref().map(drop));
    assert_eq!(clear(&primary, &replica, "after"), CLEARED);
    wait_until_caught_up(&replica, &second);
    assert_same_data(&[&replica, &second]);
    eventually("the AOF is written", || (number(&replica, "aof_buffer_length") == 0).then_some(()));
    assert_survives_a_kill(&mut replica);
}

#[test]
fn a_promoted_replica_serves_clients_as_redis_does() {
    let primary = primary_with(valkey_snapshot());
    let mut node = appending("always").node();
    link(&node, &primary);
    let replica = replica_of(&node, Server::Ours(1));
    promote(&node);
    let mut client = node.connect();
    client.call(&["JSON.SET", "k", "$", r#"{"a":["text",1.5,[1,2,3]],"b":1,"c":2,"d":3}"#]);
    for line in
        ["EXPIRE k 1000", "JSON.CLEAR k $.a[:2]", "JSON.ARRTRIM k $.a[2] -2 -1", "JSON.DEL k b"]
    {
        assert!(!client.run(line).is_error(), "{line}");
    }
    let document = r#"{"a":["text",0,[2,3]],"d":3,"c":2}"#;
    assert_eq!(client.run("JSON.GET k").text(), document);
    client.call(&["JSON.SET", "k", "$", document]);
    wait_until_caught_up(&node, &replica);
    assert_same_data(&[&node, &replica]);
    kill(&mut node);
    node.start_again();
    assert!(node.connect().run("TTL k").integer() > 0);
}

#[test]
fn a_write_with_an_uncertain_result_is_not_acknowledged() {
    let primary = primary_with(valkey_snapshot());
    let replica = Server::Ours(2).node();
    link(&replica, &primary);
    assert_eq!(clear(&primary, &replica, "k"), CLEARED);
    let before = offset(&replica);
    primary.send(&frame(&["JSON.MSET", "other", "$", "{}", "other", "$['a/b']", "1"]));
    assert_eq!(primary.wait_for_psync(2).1, before + 1);
    assert_eq!(replica.connect().run("EXISTS other"), Reply::Integer(0));
}

/// Regression: a replica must warn of a result that a Redis primary may have rounded.
#[test]
fn a_float_that_redis_may_have_rounded_is_reported() {
    let primary = primary_with(snapshot());
    let mut replica = Server::Ours(4).node();
    link(&replica, &primary);
    primary.send(&frame(&["JSON.SET", "k", "$", "[0.5]"]));
    primary.send(&frame(&["JSON.NUMINCRBY", "k", "$[0]", "0.1"]));
    assert!(replica.wait_for_log("may have changed a float in an array"));
}
