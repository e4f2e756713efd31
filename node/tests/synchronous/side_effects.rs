//! Blocked clients, expiry, eviction and keyspace events reveal no write before it is committed.

use super::shard::{assert_replies, assert_silent, held, pair, submit};
use crate::common::append_only::{run_all, wait_for_info};
use crate::common::replication::{Stopped, assert_same_data, config_set, number};
use crate::common::{Client, Node, Reply, eventually};

/// Subscribes several connections to a keyspace event, so that they belong to different workers.
fn subscribers(node: &Node, event: &str) -> [Client; 4] {
    config_set(node, "notify-keyspace-events", "EA");
    [0, 1, 2, 3].map(|number| {
        let mut client = if number < 2 { node.connect() } else { node.connect_resp3() };
        let command = if number % 2 == 0 { "SUBSCRIBE" } else { "PSUBSCRIBE" };
        run_all(&mut client, &[&format!("{command} __keyevent@0__:{event}")]);
        client
    })
}

fn next_key(subscriber: &mut Client) -> String {
    subscriber.read().members().last().unwrap().text()
}

/// Sets a key whose time to live has ended, but which has not been deleted.
fn set_overdue_key(node: &Node) {
    let mut client = node.connect();
    run_all(&mut client, &["DEBUG SET-ACTIVE-EXPIRE 0", "SET key value PX 1"]);
    let mut now_us = || {
        let time = client.run("TIME");
        time.members()[0].number() * 1_000_000 + time.members()[1].number()
    };
    let set_us = now_us();
    eventually("the key is overdue", || (now_us() > set_us + 5000).then_some(()));
}

/// Asserts that neither `read` nor an event reveals the deletion of `key` before the commit.
#[track_caller]
fn assert_deletion_waits(
    primary: &Node,
    frozen: Stopped,
    mut subscribers: [Client; 4],
    read: &str,
    reply: Reply,
) {
    let mut reader = held(primary, read);
    subscribers.iter_mut().for_each(assert_silent);
    drop(frozen);
    assert_eq!(reader.read(), reply);
    assert_eq!(subscribers.each_mut().map(next_key), ["key"; 4]);
}

/// Regression: a script's message must not announce a write that a failover can still lose.
#[test]
fn the_messages_of_a_script_wait_for_its_commit() {
    let [primary, replica] = pair();
    let mut subscribers = [(); 4].map(|()| primary.connect());
    subscribers.iter_mut().for_each(|subscriber| run_all(subscriber, &["SUBSCRIBE news"]));
    let frozen = Stopped::stop(&replica);
    let script = "redis.call('SET', KEYS[1], 1) return redis.call('PUBLISH', 'news', 'done')";
    let mut writer = held(&primary, &format!("EVAL \"{script}\" 1 key"));
    subscribers.iter_mut().for_each(assert_silent);
    drop(frozen);
    assert_eq!(writer.read(), Reply::Integer(4));
    assert_eq!(subscribers.each_mut().map(next_key), ["done"; 4]);
}

#[test]
fn blocked_clients_are_served_after_the_commit() {
    let [primary, replica] = pair();
    for (blocking, write, written, served) in [
        ("BLPOP list 0", "RPUSH list a", ":1", r#"["list", "a"]"#),
        ("BLPOP x y z 0", "RPUSH z a", ":1", r#"["z", "a"]"#),
        ("BLMOVE from to LEFT LEFT 0", "RPUSH from a", ":1", r#""a""#),
        ("BZPOPMIN set 0", "ZADD set 1 a", ":1", r#"["set", "a", "1"]"#),
        (
            "XREAD BLOCK 0 STREAMS stream 0",
            "XADD stream 1-1 f v",
            r#""1-1""#,
            r#"[["stream", [["1-1", ["f", "v"]]]]]"#,
        ),
    ] {
        let mut blocked = held(&primary, blocking);
        wait_for_info(&primary, "blocked_clients", "1");
        let frozen = Stopped::stop(&replica);
        let mut writer = held(&primary, write);
        wait_for_info(&primary, "blocked_clients", "0");
        assert_silent(&mut blocked);
        drop(frozen);
        assert_replies(&mut writer, &[written]);
        assert_replies(&mut blocked, &[served]);
    }
    assert_same_data(&[&primary, &replica]);
}

#[test]
fn a_read_that_expires_a_key_waits_for_the_deletion() {
    let [primary, replica] = pair();
    let subscribers = subscribers(&primary, "expired");
    set_overdue_key(&primary);
    let frozen = Stopped::stop(&replica);
    assert_deletion_waits(&primary, frozen, subscribers, "GET key", Reply::NullBulk);
}

#[test]
fn active_expiry_is_invisible_until_it_is_committed() {
    let [primary, replica] = pair();
    let subscribers = subscribers(&primary, "expired");
    set_overdue_key(&primary);
    let frozen = Stopped::stop(&replica);
    run_all(&mut primary.connect(), &["DEBUG SET-ACTIVE-EXPIRE 1"]);
    wait_for_info(&primary, "expired_keys", "1");
    assert_deletion_waits(&primary, frozen, subscribers, "DBSIZE", Reply::Integer(0));
}

#[test]
fn eviction_is_invisible_until_it_is_committed() {
    let [primary, replica] = pair();
    let subscribers = subscribers(&primary, "evicted");
    run_all(&mut primary.connect(), &["SET key value"]);
    let frozen = Stopped::stop(&replica);
    run_all(&mut primary.connect(), &["CONFIG SET maxmemory-policy allkeys-lru maxmemory 1"]);
    wait_for_info(&primary, "evicted_keys", "1");
    assert_deletion_waits(&primary, frozen, subscribers, "GET key", Reply::NullBulk);
}

#[test]
fn a_primary_at_maxmemory_keeps_committing_writes() {
    let [primary, replica] = pair();
    config_set(&primary, "maxmemory-policy", "allkeys-lru");
    config_set(
        &primary,
        "maxmemory",
        &(number(&primary, "mem_counted_for_evict") + (6 << 20)).to_string(),
    );
    let (mut client, value) = (primary.connect(), "v".repeat(50_000));
    for number in 0..300 {
        assert_eq!(client.call(&["SET", &format!("key:{number}"), &value]), Reply::ok());
    }
    assert!(number(&primary, "evicted_keys") > 0);
    config_set(&primary, "maxmemory", "0");
    assert_same_data(&[&primary, &replica]);
}

#[test]
fn keyspace_events_are_delivered_after_the_commit() {
    const SCRIPT: &str = "EVAL \"redis.call('SET', 'a', 1) redis.call('SET', 'b', 1)\" 0";
    let [primary, replica] = pair();
    let mut subscribers = subscribers(&primary, "set");
    for (lines, keys) in [
        (&["SET a 1"][..], &["a"][..]),
        (&["MSET a 1 b 1"], &["a", "b"]),
        (&[SCRIPT], &["a", "b"]),
        (&["MULTI", "SET a 1", "SET b 1", "EXEC"], &["a", "b"]),
        (&["MULTI", "SET c 1", SCRIPT, "SET d 1", "EXEC"], &["c", "a", "b", "d"]),
    ] {
        let (mut writer, (last, queued)) = (primary.connect(), lines.split_last().unwrap());
        run_all(&mut writer, queued);
        let frozen = Stopped::stop(&replica);
        submit(&primary, &mut writer, &[last]);
        assert_silent(&mut writer);
        subscribers.iter_mut().for_each(assert_silent);
        drop(frozen);
        assert!(!writer.read().is_error());
        for subscriber in &mut subscribers {
            let received: Vec<_> = keys.iter().map(|_| next_key(subscriber)).collect();
            assert_eq!(received, keys, "{lines:?}");
        }
    }
}

#[test]
fn published_messages_do_not_wait_for_unrelated_writes() {
    let [primary, replica] = pair();
    let mut subscriber = primary.connect();
    run_all(&mut subscriber, &["SUBSCRIBE news"]);
    let _frozen = Stopped::stop(&replica);
    let _writer = held(&primary, "SET key value");
    assert_eq!(primary.connect().run("PUBLISH news hello"), Reply::Integer(1));
    assert_eq!(next_key(&mut subscriber), "hello");
}
