//! A reply whose write may or may not survive becomes an UNCOMMITTED error.

use super::shard::{
    assert_error, assert_silent, field, follow_as_member, following, held, member, pair,
    run_when_served, shard_of, submit, wait_for_members, wait_for_status,
};
use crate::common::append_only::{run_all, wait_for_info};
use crate::common::client::{frame, words};
use crate::common::proxy::proxy_for_servers;
use crate::common::relay::PausableRelay;
use crate::common::replication::{Stopped, assert_same_data, config_set, promote};
use crate::common::{Client, Node, Reply, eventually};

const TIMED_OUT: &str = "UNCOMMITTED Too few replicas confirmed within min-sync-replicas-timeout";
const DEPOSED: &str = "UNCOMMITTED This node is no longer the primary";

/// Asserts that a connection gets `count` errors and is then closed.
#[track_caller]
fn assert_fails(client: &mut Client, count: usize, error: &str) {
    for _ in 0..count {
        assert_error(&client.read(), error);
    }
    assert_eq!(String::from_utf8_lossy(&client.read_to_close()), "");
}

#[test]
fn a_timeout_fails_each_reply_from_the_first_write_on() {
    let [primary, replica] = pair();
    config_set(&primary, "min-sync-replicas-timeout", "1000");
    let lines = ["PING", "SET a 1", "GET a", "PING", "SET b 2", "MGET a b"];
    let (mut client, first, frozen) = eventually("the primary accepts the write", || {
        wait_for_status(&primary, "ok");
        let (mut client, frozen) = (primary.connect(), Stopped::stop(&replica));
        client.send(&lines.map(|line| frame(&words(line))).concat());
        assert_eq!(client.read().text(), "PONG");
        // On a slow machine, the primary may miss its replica before the write arrives.
        let first = client.read();
        (!first.error().starts_with("NOREPLICAS")).then_some((client, first, frozen))
    });
    assert_error(&first, TIMED_OUT);
    assert_fails(&mut client, 4, TIMED_OUT);
    assert_eq!(field(&primary, "quorum_uncommitted_replies"), "5");
    wait_for_info(&primary, "errorstat_UNCOMMITTED", "count=5");

    // The write stays invisible, and takes effect when the replica returns.
    config_set(&primary, "quorum-allow-stale-reads", "yes");
    assert_error(&run_when_served(&primary, "GET a"), TIMED_OUT);
    config_set(&primary, "min-sync-replicas-timeout", "60000");
    drop(frozen);
    assert_eq!(run_when_served(&primary, "INCR a"), Reply::Integer(2));
}

#[test]
fn a_demoted_primary_fails_its_held_replies() {
    let [primary, replica] = pair();
    config_set(&primary, "notify-keyspace-events", "EA");
    let [mut subscriber, mut idle, mut pipeline] = [0; 3].map(|_| primary.connect());
    run_all(&mut idle, &["SET clean 1"]);
    run_all(&mut subscriber, &["SUBSCRIBE __keyevent@0__:set"]);
    let mut blocked = held(&primary, "BLPOP list 0");
    wait_for_info(&primary, "blocked_clients", "1");
    let _frozen = Stopped::stop(&replica);
    let mut writer = held(&primary, "RPUSH list a");
    let lines = ["SET a 1", "MULTI", "INCR a", "EXEC", "GET clean", "ECHO end"];
    submit(&primary, &mut pipeline, &lines);
    let mut reader = held(&primary, "GET a");
    follow_as_member(&primary, &replica);
    assert_fails(&mut pipeline, lines.len(), DEPOSED);
    for client in [&mut writer, &mut reader, &mut blocked] {
        assert_fails(client, 1, DEPOSED);
    }
    assert_fails(&mut subscriber, 0, DEPOSED);
    assert_error(&idle.run("SET a 1"), "READONLY");
}

/// A long message is not copied into the output buffer, but counts for the position of later
/// replies.
#[test]
fn a_long_push_before_a_failed_write_arrives_whole() {
    let [primary, replica] = shard_of([member(1), member(1)]);
    let (mut client, message) = (primary.connect_resp3(), "m".repeat(20_000));
    run_all(&mut client, &["SUBSCRIBE news"]);
    let _frozen = Stopped::stop(&replica);
    submit(&primary, &mut client, &[&format!("PUBLISH news {message}"), "SET a 1"]);
    follow_as_member(&primary, &replica);
    let output = String::from_utf8(client.read_to_close()).unwrap();
    let push = format!(">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$20000\r\n{message}\r\n");
    assert_eq!(output.replacen(&push, "<push>", 1).replacen(":1\r\n", "", 1), "<push>");
}

/// Starts a shard, cuts off its primary, and promotes a replica. Returns the old primary, the new
/// one, its replica, and the paused relay between them.
fn cut_off_primary() -> ([Node; 3], PausableRelay) {
    let old = member(4).node();
    let relay = PausableRelay::to(old.port());
    let [new, other] = [4, 1].map(|workers| following(member(workers), relay.port()));
    wait_for_members(&[&old, &new, &other]);
    run_all(&mut old.connect(), &["SET lock taken"]);
    relay.set_shut(true);
    promote(&new);
    follow_as_member(&other, &new);
    assert_eq!(run_when_served(&new, "DEL lock"), Reply::Integer(1));
    ([old, new, other], relay)
}

#[test]
fn a_cut_off_primary_acknowledges_nothing_and_loses_its_pending_writes() {
    let ([old, new, other], relay) = cut_off_primary();
    let mut writer = held(&old, "SET lost value");
    follow_as_member(&old, &new);
    assert_fails(&mut writer, 1, DEPOSED);
    relay.set_shut(false);
    wait_for_members(&[&new, &old, &other]);
    assert_same_data(&[&new, &old, &other]);
    assert_eq!(new.connect().run("DBSIZE"), Reply::Integer(0));
}

#[test]
fn writes_that_change_nothing_do_not_succeed_on_a_cut_off_primary() {
    let ([old, new, _other], _relay) = cut_off_primary();
    let mut clients = [
        "SETNX lock mine",
        "SET lock mine NX",
        "DEL missing",
        "LPOP missing",
        "EVAL \"return redis.call('SETNX', KEYS[1], 'mine')\" 1 lock",
        // DBSIZE makes the script run as a task.
        "EVAL \"redis.call('DBSIZE') return redis.call('SETNX', 'lock', 'mine')\" 0",
    ]
    .map(|line| held(&old, line));
    let mut transaction = old.connect();
    run_all(&mut transaction, &["MULTI", "SETNX lock mine"]);
    submit(&old, &mut transaction, &["EXEC"]);
    follow_as_member(&old, &new);
    for client in clients.iter_mut().chain([&mut transaction]) {
        assert_fails(client, 1, DEPOSED);
    }
}

#[test]
fn the_proxy_passes_on_held_replies_and_uncommitted_errors() {
    let [primary, replica] = pair();
    let proxy = proxy_for_servers(&[&primary], &["timeout 600000"]);
    let mut client = proxy.connect();
    let submit = |client: &mut Client, name: &str| {
        client.send_command(&[name, "count"]);
        eventually("the primary runs the command", || {
            let clients = primary.connect().run("CLIENT LIST").text();
            clients.contains(&format!(" cmd={name} ")).then_some(())
        });
        assert_silent(client);
    };
    let frozen = Stopped::stop(&replica);
    submit(&mut client, "incr");
    drop(frozen);
    assert_eq!(client.read(), Reply::Integer(1));

    let frozen = Stopped::stop(&replica);
    submit(&mut client, "decr");
    follow_as_member(&primary, &replica);
    assert_error(&client.read(), DEPOSED);
    drop(frozen);
    promote(&primary);
    wait_for_members(&[&primary, &replica]);
    // The proxy has kept its client, and has not repeated the write.
    let count = eventually("the proxy reconnects", || {
        Some(client.run("GET count")).filter(|reply| !reply.is_error())
    });
    assert_eq!(count, Reply::bulk("0"));
}
