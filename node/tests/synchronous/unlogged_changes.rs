//! Data must not change, or leave a member, other than through the committed log.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use super::shard::{
    assert_error, assert_silent, held, member, pair, shard_of, submit, wait_for_status, write_keys,
};
use crate::common::append_only::{kill, run_all};
use crate::common::client::{frame, words};
use crate::common::ports::free_port;
use crate::common::replication::{Stopped, config_set};
use crate::common::{Reply, Start, eventually};

#[test]
fn members_refuse_debug_commands_that_bypass_the_log() {
    for node in &pair() {
        for line in ["DEBUG POPULATE 1", "DEBUG RELOAD NOSAVE", "DEBUG LOADAOF"] {
            assert_error(&node.connect().run(line), "ERR A synchronous member");
        }
    }
}

#[test]
fn a_member_does_not_acknowledge_a_write_that_it_cannot_apply() {
    let [primary, _replica] = shard_of([member(4).option("--databases", "32"), member(1)]);
    let mut client = primary.connect();
    assert_eq!(client.run("SET key value"), Reply::ok());
    assert_eq!(client.run("CONFIG SET min-sync-replicas-timeout 300"), Reply::ok());
    assert_error(&client.run("MOVE key 20"), "UNCOMMITTED");
}

#[test]
fn an_unelected_node_does_not_list_its_functions() {
    let [mut primary, mut second, third] = shard_of([member(1), member(1), member(4)]);
    write_keys(&primary, "value");
    kill(&mut primary);
    kill(&mut second);
    assert_eq!(third.connect().run("REPLICAOF NO ONE"), Reply::ok());
    wait_for_status(&third, "waiting");
    assert_error(&third.connect().run("FUNCTION LIST"), "NOREPLICAS");
    assert_error(&third.connect().run("FUNCTION KILL"), "NOTBUSY");
}

#[test]
fn migrate_sends_only_committed_values() {
    let ([primary, replica], target) = (pair(), Start::ringfort(1).node());
    let port = target.port();
    let migrate = format!("MIGRATE 127.0.0.1 {port} key 0 30000");
    let script = format!("EVAL \"redis.call('MIGRATE', '127.0.0.1', {port}, 'key', 0, 1000)\" 0");
    for lines in [&[&*migrate][..], &["MULTI", &migrate, "EXEC"], &[&script]] {
        let (mut mover, (last, queued)) = (primary.connect(), lines.split_last().unwrap());
        run_all(&mut mover, queued);
        let frozen = Stopped::stop(&replica);
        let _writer = held(&primary, "SET key value");
        submit(&primary, &mut mover, &[last]);
        assert_silent(&mut mover);
        assert_eq!(target.connect().run("EXISTS key"), Reply::Integer(0), "{lines:?}");
        drop(frozen);
        assert!(!mover.read().is_error(), "{lines:?}");
        assert_eq!(target.connect().run("GETDEL key"), Reply::bulk("value"), "{lines:?}");
    }
}

#[test]
fn migrate_publishes_no_deletion_while_it_still_sends_keys() {
    let [primary, _replica] = shard_of([member(1), member(1)]);
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let keys: Vec<_> = (0..257).map(|number| format!("{{a}}{number}")).collect();
    let [mut mover, mut subscriber, mut other] = [0; 3].map(|_| primary.connect());
    run_all(&mut mover, &[&format!("MSET {} 1 b 1", keys.join(" 1 "))]);
    config_set(&primary, "notify-keyspace-events", "EA");
    run_all(&mut subscriber, &["SUBSCRIBE __keyevent@0__:del"]);
    let port = target.local_addr().unwrap().port();
    let line = format!("MIGRATE 127.0.0.1 {port} \"\" 0 60000 KEYS {}", keys.join(" "));
    mover.send(&frame(&words(&line)));

    // The target confirms every key but the last, which is in the second batch.
    let mut stream = BufReader::new(target.accept().unwrap().0);
    let mut line = Vec::new();
    while line != b"{a}256\r\n" {
        if line == b"SELECT\r\n" || line.starts_with(b"{a}") {
            stream.get_mut().write_all(b"+OK\r\n").unwrap();
        }
        line.clear();
        assert!(stream.read_until(b'\n', &mut line).unwrap() > 0, "the source has disconnected");
    }
    // Another task unlocks its stripes meanwhile.
    let unused = free_port();
    assert_eq!(other.run(&format!("MIGRATE 127.0.0.1 {unused} missing 0 1000")).text(), "NOKEY");
    assert_eq!(other.run("INCR b"), Reply::Integer(2));
    assert_silent(&mut subscriber);
    stream.get_mut().write_all(b"+OK\r\n").unwrap();
    assert_eq!(mover.read(), Reply::ok());
    let deleted: Vec<_> = keys.iter().map(|_| subscriber.read().members()[2].text()).collect();
    assert_eq!(deleted, keys);
}

#[test]
fn a_script_cannot_keep_its_writes_from_the_replicas() {
    let [primary, replica] = pair();
    for mode in ["REPL_NONE", "REPL_AOF"] {
        let script = format!("redis.set_repl(redis.{mode}) return redis.call('INCR', '{mode}')");
        assert_eq!(primary.connect().call(&["EVAL", &script, "0"]), Reply::Integer(1));
        assert_eq!(replica.connect().call(&["GET", mode]), Reply::bulk("1"));
    }
}

#[test]
fn a_client_whose_write_has_timed_out_does_not_stay_blocked() {
    let [primary, replica] = pair();
    let mut client = primary.connect();
    assert_eq!(client.run("CONFIG SET min-sync-replicas-timeout 2000"), Reply::ok());
    let _frozen = Stopped::stop(&replica);
    submit(&primary, &mut client, &["SET key value", "BLPOP queue 0"]);
    assert_error(&client.read(), "UNCOMMITTED");
    eventually("the client is unblocked", || {
        (primary.info("blocked_clients") == "0").then_some(())
    });
}

#[test]
fn a_write_that_waits_for_a_quorum_does_not_run_when_the_node_is_demoted() {
    let [primary, _replica] = pair();
    for workers in [4, 1] {
        let lone = member(workers).node();
        let mut writer = lone.connect();
        writer.send(b"SET key value\r\n");
        let order = format!("REPLICAOF 127.0.0.1 {}", primary.port());
        assert_eq!(lone.connect().run(&order), Reply::ok());
        let reply = writer.read();
        assert!(reply.is_error(), "the write was acknowledged with {reply}");
    }
}
