//! A reply waits until the writes that it reveals are committed. Frozen replicas delay the commit.

use std::net::TcpListener;

use super::shard::{
    assert_replies, assert_silent, field, held, member, pair, shard_of, submit, trio,
    wait_for_field,
};
use crate::common::append_only::{LOAD_FUNCTION, run_all, wait_for_info};
use crate::common::replication::{Stopped, Writer, assert_same_data, config_set, offset};
use crate::common::{Node, Reply, eventually, transcript};

#[test]
fn a_write_waits_for_any_one_of_two_replicas() {
    let [primary, one, other] = trio();
    for (number, (thawed, absent)) in [(&one, &other), (&other, &one)].into_iter().enumerate() {
        let (frozen, _absent) = (Stopped::stop(thawed), Stopped::stop(absent));
        let mut writer = held(&primary, "INCR count");
        assert!(field(&primary, "quorum_commit_offset").parse::<i64>().unwrap() < offset(&primary));
        drop(frozen);
        let count = writer.read().integer();
        assert_eq!(count, number as i64 + 1);
        assert_eq!(thawed.connect().run("GET count").number(), count);
    }
}

#[test]
fn a_write_waits_for_both_replicas_if_two_are_required() {
    let [primary, one, other] =
        shard_of([4, 1, 1].map(|workers| member(workers).option("--min-sync-replicas", "2")));
    let frozen = Stopped::stop(&other);
    let mut writer = held(&primary, "SET key value");
    eventually("one replica has the write", || {
        (one.connect().run("GET key") == Reply::bulk("value")).then_some(())
    });
    assert_silent(&mut writer);
    drop(frozen);
    assert_eq!(writer.read(), Reply::ok());
}

#[test]
fn only_reads_that_can_see_a_pending_write_wait() {
    let [primary, replica] = pair();
    // A busy machine may not finish within the read lease.
    config_set(&primary, "quorum-allow-stale-reads", "yes");
    run_all(&mut primary.connect(), &["MSET dirty old clean 1 tidy 2 gone 3"]);
    let frozen = Stopped::stop(&replica);
    let mut waiting = [
        ("SET dirty new", "+OK"),
        ("DEL gone", ":1"),
        ("GET dirty", "\"new\""),
        ("EXISTS gone", ":0"),
        ("MGET clean dirty", "[\"1\", \"new\"]"),
        ("DBSIZE", ":3"),
        ("KEYS g*", "[]"),
        ("OBJECT ENCODING gone", "$-1"),
        ("EVAL_RO \"return redis.call('GET', 'dirty')\" 0", "\"new\""),
    ]
    .map(|(line, reply)| (held(&primary, line), reply));
    // Successive connections belong to different workers.
    for _ in 0..8 {
        transcript(
            &mut primary.connect(),
            r#"
            > GET clean
            "1"
            > MGET clean tidy missing
            ["1", "2", $-1]
            > PING
            +PONG
            "#,
        );
    }
    drop(frozen);
    for (client, reply) in &mut waiting {
        assert_replies(client, &[reply]);
    }
}

#[test]
fn writes_to_whole_databases_hold_every_read() {
    let [primary, replica] = pair();
    for line in ["FLUSHALL", "FLUSHDB ASYNC", "SWAPDB 0 1"] {
        run_all(&mut primary.connect(), &["SET key value"]);
        let frozen = Stopped::stop(&replica);
        let mut waiting =
            [(line, "+OK"), ("GET key", "$-1"), ("MGET key other", "[$-1, $-1]"), ("DBSIZE", ":0")]
                .map(|(line, reply)| (held(&primary, line), reply));
        drop(frozen);
        for (client, reply) in &mut waiting {
            assert_replies(client, &[reply]);
        }
    }
}

#[test]
fn a_read_waits_for_keys_that_a_command_names_indirectly() {
    let [primary, replica] = pair();
    run_all(&mut primary.connect(), &["RPUSH list a", "SET weight:a old", "SET from value"]);
    let frozen = Stopped::stop(&replica);
    let mut waiting = [
        ("SET weight:a new", "+OK"),
        ("SORT_RO list BY nosort GET weight:*", "[\"new\"]"),
        ("SORT list ALPHA STORE sorted", ":1"),
        ("LLEN sorted", ":1"),
        ("RENAME from to", "+OK"),
        ("GET from", "$-1"),
        ("GET to", "\"value\""),
    ]
    .map(|(line, reply)| (held(&primary, line), reply));
    drop(frozen);
    for (client, reply) in &mut waiting {
        assert_replies(client, &[reply]);
    }
}

#[test]
fn a_read_waits_for_the_writes_that_reach_it_through_a_rule() {
    let [primary, replica] = pair();
    let rule = "TS.CREATERULE raw sums AGGREGATION sum 10";
    run_all(&mut primary.connect(), &["TS.ADD raw 1 1", "TS.CREATE sums", rule, "TS.ADD raw 11 2"]);
    let frozen = Stopped::stop(&replica);
    let mut waiting = [
        ("TS.ADD raw 21 3", ":21"),
        ("TS.GET sums", "[:10, +2]"),
        ("TS.GET sums LATEST", "[:20, +3]"),
    ]
    .map(|(line, reply)| (held(&primary, line), reply));
    drop(frozen);
    for (client, reply) in &mut waiting {
        assert_replies(client, &[reply]);
    }
}

#[test]
fn replies_behind_a_held_reply_keep_their_order() {
    let [primary, replica] = pair();
    let frozen = Stopped::stop(&replica);
    let mut client = held(&primary, "SET a 1");
    submit(&primary, &mut client, &["PING", "INCR b", "GET a", "INCR b", "ECHO end"]);
    assert_silent(&mut client);
    drop(frozen);
    assert_replies(&mut client, &["+OK", "+PONG", ":1", "\"1\"", ":2", "\"end\""]);
}

#[test]
fn quit_does_not_release_or_drop_a_held_reply() {
    let [primary, replica] = pair();
    let frozen = Stopped::stop(&replica);
    let mut client = primary.connect();
    submit(&primary, &mut client, &["SET a 1", "QUIT"]);
    assert_silent(&mut client);
    drop(frozen);
    assert_eq!(client.read_to_close(), b"+OK\r\n+OK\r\n");
}

#[test]
fn transactions_wait_for_the_commit() {
    let [primary, replica] = pair();
    let [mut writer, mut reader, mut watcher] = [0; 3].map(|_| primary.connect());
    run_all(&mut writer, &["MULTI", "SET a 1", "SET b 2", "INCR c"]);
    run_all(&mut reader, &["MULTI", "GET a", "GET b"]);
    run_all(&mut watcher, &["WATCH c", "MULTI", "PING"]);
    let frozen = Stopped::stop(&replica);
    let before = offset(&primary);
    for client in [&mut writer, &mut reader, &mut watcher] {
        submit(&primary, client, &["EXEC"]);
        eventually("the transaction is logged", || (offset(&primary) > before).then_some(()));
        assert_silent(client);
    }
    let mut single = held(&primary, "GET b");
    drop(frozen);
    assert_replies(&mut writer, &["[+OK, +OK, :1]"]);
    assert_replies(&mut reader, &["[\"1\", \"2\"]"]);
    assert_replies(&mut watcher, &["*-1"]);
    assert_replies(&mut single, &["\"2\""]);
}

#[test]
fn scripts_and_functions_wait_for_the_commit() {
    let [primary, replica] = pair();
    run_all(&mut primary.connect(), &[LOAD_FUNCTION]);
    let frozen = Stopped::stop(&replica);
    let mut waiting = [
        ("EVAL \"return redis.call('INCR', KEYS[1])\" 1 declared", ":1"),
        ("EVAL \"return redis.call('INCR', 'undeclared')\" 0", ":1"),
        ("EVAL \"redis.call('INCR', 'failed') return {err='ERR late'}\" 0", "-ERR late"),
        ("FCALL count 1 counted", ":1"),
        ("GET declared", "\"1\""),
        ("GET undeclared", "\"1\""),
        ("GET failed", "\"1\""),
        ("GET counted", "\"1\""),
        ("FUNCTION DELETE counting", "+OK"),
        ("FUNCTION LIST", "[]"),
    ]
    .map(|(line, reply)| (held(&primary, line), reply));
    drop(frozen);
    for (client, reply) in &mut waiting {
        assert_replies(client, &[reply]);
    }
}

#[test]
fn reads_without_keys_do_not_see_a_running_transaction() {
    for workers in [1, 4] {
        let [primary, replica] = shard_of([member(workers), member(1)]);
        check_reads_without_keys(&primary);
        config_set(&primary, "min-sync-replicas", "0");
        wait_for_field(&primary, "quorum_status", "");
        drop(replica);
        check_reads_without_keys(&primary);
    }
}

fn check_reads_without_keys(node: &Node) {
    // The transaction runs until this target of its MIGRATE disconnects.
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let migrate = format!("MIGRATE 127.0.0.1 {} b 0 60000", target.local_addr().unwrap().port());
    let mut writer = node.connect();
    run_all(&mut writer, &["MSET a 1 b 1", "MULTI", "DEL a", LOAD_FUNCTION, &migrate]);
    run_all(&mut writer, &["SET a 2", "FUNCTION FLUSH"]);
    writer.send(b"EXEC\r\n");
    let stalled = target.accept().unwrap();
    let [mut scanner, mut lister] =
        ["SCAN 0 MATCH a COUNT 100000", "FUNCTION LIST"].map(|line| held(node, line));
    drop((stalled, target));
    assert_replies(&mut scanner, &[r#"["0", ["a"]]"#]);
    assert_replies(&mut lister, &["[]"]);
    assert_eq!(writer.read().members().len(), 5);
}

#[test]
fn psync_does_not_release_the_reply_to_an_earlier_write() {
    let [primary, replica] = pair();
    let frozen = Stopped::stop(&replica);
    let mut client = primary.connect();
    submit(&primary, &mut client, &["SET a 1", "PSYNC ? -1"]);
    assert_silent(&mut client);
    drop(frozen);
    assert_eq!(client.read(), Reply::ok());
}

#[test]
fn large_values_wait_for_the_commit() {
    let [primary, replica] = pair();
    for bytes in [100 << 10, 6 << 20] {
        let value = "v".repeat(bytes);
        let frozen = Stopped::stop(&replica);
        let before = offset(&primary);
        let mut writer = primary.connect();
        writer.send_command(&["SET", "large", &value]);
        eventually("the write is logged", || {
            (offset(&primary) > before + bytes as i64).then_some(())
        });
        let mut reader = held(&primary, "GET large");
        assert_silent(&mut writer);
        drop(frozen);
        assert_eq!(writer.read(), Reply::ok());
        assert!(reader.read() == Reply::bulk(&value));
    }
}

#[test]
fn a_write_waits_for_both_the_replica_and_the_aof() {
    let [primary, replica] = shard_of([4, 1].map(|workers| {
        member(workers).option("--appendonly", "yes").option("--appendfsync", "always")
    }));
    let frozen = Stopped::stop(&replica);
    let (mut writer, mut reader) = (held(&primary, "SET key value"), held(&primary, "GET key"));
    drop(frozen);
    assert_replies(&mut writer, &["+OK"]);
    assert_replies(&mut reader, &["\"value\""]);
    assert_eq!(writer.run("WAITAOF 1 1 0").to_string(), "[:1, :1]");
    let random = Writer::start(&primary, 1);
    random.wait_for_more(1000);
    random.stop();
    assert_same_data(&[&primary, &replica]);
}

#[test]
fn writes_wait_for_the_commit_during_a_snapshot() {
    let [primary, replica] = pair();
    run_all(&mut primary.connect(), &["MSET a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8"]);
    config_set(&primary, "rdb-key-save-delay", "100000000");
    run_all(&mut primary.connect(), &["BGSAVE"]);
    let frozen = Stopped::stop(&replica);
    let (mut writer, mut reader) = (held(&primary, "INCR h"), held(&primary, "GET h"));
    drop(frozen);
    assert_replies(&mut writer, &[":9"]);
    assert_replies(&mut reader, &["\"9\""]);
    assert_eq!(primary.info("rdb_bgsave_in_progress"), "1");
    config_set(&primary, "rdb-key-save-delay", "0");
    wait_for_info(&primary, "rdb_bgsave_in_progress", "0");
    assert_eq!(primary.info("rdb_last_bgsave_status"), "ok");
}

#[test]
fn random_commands_are_answered_and_replicated() {
    let nodes = trio();
    let writers = [1, 2].map(|seed| Writer::start(&nodes[0], seed));
    for writer in writers {
        writer.wait_for_more(2000);
        writer.stop();
    }
    assert_same_data(&nodes.each_ref());
    assert_eq!(field(&nodes[0], "quorum_uncommitted_replies"), "0");
}
