//! A primary without a quorum refuses writes and says why, until the replicas return or an operator
//! intervenes.

use std::fs;

use super::shard::{
    assert_error, assert_keys, field, following, held, member, pair, run_when_served, shard_of,
    state_file, trio, wait_for_field, wait_for_members, wait_for_reason, wait_for_status,
    write_keys,
};
use crate::common::append_only::{kill, run_all, wait_for_info};
use crate::common::replication::{
    Server, Stopped, assert_same_data, config_set, follow, promote, wait_until_caught_up,
};
use crate::common::{Node, Reply};

const NO_QUORUM: &str = "NOREPLICAS Synchronous replication has no quorum: ";

fn forget(primary: &Node, id: &str) -> Reply {
    primary.connect().call(&["QUORUM", "FORGET", id])
}

#[test]
fn a_new_primary_refuses_writes_until_a_replica_has_caught_up() {
    let primary = member(4).node();
    let reason = "min-sync-replicas is 1 but 0 Ringfort replicas have caught up";
    wait_for_reason(&primary, reason);
    assert_eq!(primary.connect().run("SET key value").error(), format!("{NO_QUORUM}{reason}"));
    let _replica = following(Server::Ours(1).start(), primary.port());
    assert_eq!(run_when_served(&primary, "SET key value"), Reply::ok());
}

#[test]
fn a_primary_without_its_replica_serves_only_stale_reads_and_says_why() {
    let [mut primary, mut replica] = pair();
    config_set(&primary, "quorum-allow-stale-reads", "yes");
    write_keys(&primary, "kept");
    kill(&mut replica);
    wait_for_status(&primary, "no-quorum");
    let reason = format!("too few members are connected; no answer from {}", replica.address());
    assert_eq!(field(&primary, "quorum_reason"), reason);
    assert!(primary.wait_for_log(&format!("no-quorum, because {reason}")));
    let info = primary.connect().run("INFO replication").text();
    assert!(info.contains(&format!("port={},state=disconnected", replica.port())), "{info}");
    assert_eq!(primary.connect().run("SET key value").error(), format!("{NO_QUORUM}{reason}"));
    for line in [r#"EVAL "return redis.call('SET', 'key', 'value')" 0"#, "FLUSHALL"] {
        assert_error(&primary.connect().run(line), "NOREPLICAS");
    }
    let mut client = primary.connect();
    run_all(&mut client, &["MULTI"]);
    assert_error(&client.run("SET key value"), "NOREPLICAS");
    assert!(client.try_call(&["EXEC"]).is_err(), "the connection is closed");
    assert_eq!(primary.connect().run("GET key"), Reply::NullBulk);
    assert_keys(&primary, "kept");
    replica.start_again();
    assert_eq!(run_when_served(&primary, "SET key value"), Reply::ok());
    assert_same_data(&[&primary, &replica]);
}

/// Regression: a full cache does not answer OOM only because its eviction is suspended.
#[test]
fn a_full_cache_serves_read_only_transactions_while_paused_or_without_a_quorum() {
    let [primary, mut replica] = pair();
    let mut client = primary.connect();
    let overfill = "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1";
    run_all(&mut client, &["SET key value", "CLIENT PAUSE 3600000 WRITE", overfill]);
    let assert_readable = || {
        let mut reader = primary.connect();
        run_all(&mut reader, &["MULTI", "GET key"]);
        assert_eq!(reader.run("EXEC").texts(), ["value"]);
    };
    assert_readable();
    run_all(
        &mut client,
        &["CONFIG SET maxmemory 0 quorum-allow-stale-reads yes", "CLIENT UNPAUSE"],
    );
    kill(&mut replica);
    wait_for_status(&primary, "no-quorum");
    assert_error(&primary.connect().run("SET key other"), "NOREPLICAS");
    run_all(&mut client, &[overfill]);
    assert_readable();
    let script = "return redis.call('SET', KEYS[1], 'other')";
    assert_error(&client.call(&["EVAL", script, "1", "key"]), "NOREPLICAS");
}

#[test]
fn a_silent_replica_stops_counting_after_the_timeout() {
    let [primary, replica] = pair();
    let frozen = Stopped::stop(&replica);
    config_set(&primary, "min-sync-replicas-timeout", "100");
    wait_for_status(&primary, "no-quorum");
    assert_error(&primary.connect().run("SET key value"), NO_QUORUM);
    drop(frozen);
    wait_for_status(&primary, "ok");
}

#[test]
fn force_continues_without_replicas_until_one_returns() {
    let [primary, mut replica] = pair();
    let frozen = Stopped::stop(&replica);
    let mut writer = held(&primary, "SET pending value");
    replica.signal(9);
    drop(frozen);
    replica.wait();
    wait_for_status(&primary, "no-quorum");
    run_all(&mut primary.connect(), &["QUORUM FORCE"]);
    assert_eq!(writer.read(), Reply::ok());
    assert_eq!(field(&primary, "quorum_status"), "forced");
    write_keys(&primary, "forced");

    replica.start_again();
    wait_for_members(&[&primary, &replica]);
    assert_same_data(&[&primary, &replica]);
    kill(&mut replica);
    wait_for_status(&primary, "no-quorum");
}

#[test]
fn the_last_of_three_members_serves_only_when_forced() {
    let [mut primary, last, mut other] = trio();
    write_keys(&primary, "kept");
    wait_until_caught_up(&primary, &last);
    kill(&mut other);
    kill(&mut primary);
    promote(&last);
    wait_for_reason(&last, &format!("{} is unreachable", other.address()));
    assert_eq!(field(&last, "role"), "master");
    for line in ["GET key", "SET key value"] {
        assert_error(&last.connect().run(line), NO_QUORUM);
    }
    run_all(&mut last.connect(), &["QUORUM FORCE", "SET key value"]);
    assert_keys(&last, "kept");
}

#[test]
fn forget_removes_only_a_disconnected_member_that_is_not_needed() {
    let [primary, replica, mut gone] = trio();
    let [own_id, replica_id, gone_id] =
        [&primary, &replica, &gone].map(|node| field(node, "quorum_member_id"));
    for (node, id, error) in [
        (&primary, "invalid", "no such member"),
        (&primary, &own_id, "the member is connected"),
        (&primary, &gone_id, "the member is connected"),
        (&replica, &gone_id, "this node is not a primary with a quorum"),
    ] {
        assert_eq!(forget(node, id).error(), format!("ERR Can't forget: {error}"));
    }
    kill(&mut gone);
    wait_for_field(&primary, "quorum_connected_members", "2");
    assert_eq!(forget(&primary, &gone_id), Reply::ok());
    wait_for_members(&[&primary, &replica]);
    assert_eq!(forget(&primary, &gone_id).error(), "ERR Can't forget: no such member");

    drop(replica);
    wait_for_status(&primary, "no-quorum");
    assert_error(&forget(&primary, &replica_id), "ERR Can't forget: this node is not a primary");
}

#[test]
fn a_member_follows_a_stranger_only_after_it_leaves() {
    let [primary, replica] = pair();
    write_keys(&primary, "kept");
    let stranger = Server::Ours(1).node();
    write_keys(&stranger, "foreign");
    follow(&replica, &stranger);
    wait_for_reason(&replica, "QUORUM LEAVE makes this node follow it anyway");
    assert_keys(&replica, "kept");
    run_all(&mut replica.connect(), &["QUORUM LEAVE"]);
    assert_same_data(&[&stranger, &replica]);
    assert_eq!(field(&replica, "quorum_status"), "");
    assert!(!fs::read_to_string(state_file(&replica)).unwrap().contains("127.0.0.1"));
}

#[test]
fn quorum_commands_are_refused_in_the_wrong_role() {
    let [primary, replica] = shard_of([member(1), member(1)]);
    let asynchronous = Server::Ours(1).node();
    for (node, line, error) in [
        (&asynchronous, "QUORUM FORCE", "ERR This node does not replicate synchronously"),
        (&asynchronous, "QUORUM LEAVE", "ERR This node does not replicate synchronously"),
        (&asynchronous, "QUORUM FORGET 1", "ERR This node does not replicate synchronously"),
        (&primary, "QUORUM FORCE", "ERR This node is not a primary that lacks a quorum"),
        (&replica, "QUORUM FORCE", "ERR This node is not a primary that lacks a quorum"),
        (&primary, "QUORUM LEAVE", "ERR Only a replica can leave its shard"),
        (&primary, "QUORUM FORGET", "ERR wrong number of arguments"),
        (&primary, "QUORUM OTHER", "ERR unknown subcommand"),
    ] {
        assert_error(&node.connect().run(line), error);
    }
    assert!(!state_file(&asynchronous).exists());
}

#[test]
fn info_names_a_missing_quorum_as_the_reason_of_a_pause() {
    let primary = member(1).node();
    wait_for_info(&primary, "paused_reason", "awaiting_quorum");
    let _replica = following(member(1), primary.port());
    wait_for_info(&primary, "paused_reason", "none");
}
