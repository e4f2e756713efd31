//! Commands that concern the node do not split a transaction.

use std::net::TcpListener;
use std::thread;

use crate::common::append_only::run_all;
use crate::common::client::{frame, words};
use crate::common::cluster::{cluster, wait_until_replica_of};
use crate::common::long_running::HeldScript;
use crate::common::replication::{
    Server, assert_same_data, config_set, number, promote, replica_of, wait_until_caught_up,
};
use crate::common::{Client, Node, Reply, eventually, scaled};

const OURS: Server = Server::Ours(4);

/// Runs `lines` as a transaction, and returns the reply to EXEC.
fn exec(client: &mut Client, lines: &[&str]) -> Reply {
    let lines = [&["MULTI"], lines, &["EXEC"]].concat();
    let mut replies = client.pipeline(&lines.into_iter().map(words).collect::<Vec<_>>());
    replies.pop().expect("a reply")
}

/// Repeats a transfer with `middle` between its two writes, while another client checks the sum.
fn assert_transfer_is_atomic(node: &Node, middle: &str) {
    let mut client = node.connect();
    run_all(&mut client, &["MSET {b}from 0 {b}to 0"]);
    thread::scope(|scope| {
        let transfers = scope.spawn(|| {
            for count in 1..=scaled(200) as i64 {
                let reply = exec(&mut client, &["DECR {b}from", middle, "INCR {b}to"]);
                let [from, reply, to] = reply.members() else { panic!("{reply}") };
                assert_eq!([from.integer(), to.integer()], [-count, count]);
                assert!(!reply.is_error(), "{middle}: {reply}");
            }
        });
        let mut reader = node.connect();
        while !transfers.is_finished() {
            let values = reader.run("MGET {b}from {b}to");
            assert_eq!(values.members().iter().map(Reply::number).sum::<i64>(), 0, "{middle}");
        }
    });
}

/// Regression: the transaction unlocked for each of these, and readers saw its first half.
#[test]
fn cluster_and_replicaof_do_not_split_a_transaction() {
    let nodes = cluster(&[OURS], &[]);
    for middle in ["CLUSTER KEYSLOT key", "CLUSTER COUNTKEYSINSLOT 1", "CLUSTER BUMPEPOCH"] {
        assert_transfer_is_atomic(&nodes[0], middle);
    }
    assert_transfer_is_atomic(&OURS.node(), "REPLICAOF NO ONE");
}

/// Regression: paused writes ran between the two commands, and were lost.
#[test]
fn paused_writes_are_refused_after_unpause_and_replicaof() {
    let mut old = OURS.node();
    let mut new = replica_of(&old, OURS);
    for _ in 0..scaled(20) {
        let mut admin = old.connect();
        let mut writers = [(); 8].map(|()| old.connect());
        run_all(&mut admin, &["CLIENT PAUSE 600000 WRITE"]);
        writers.iter_mut().for_each(|writer| writer.send(&frame(&["INCR", "orders"])));
        eventually("the writes wait", || (number(&old, "blocked_clients") == 8).then_some(()));
        wait_until_caught_up(&old, &new);
        promote(&new);
        let replicaof = format!("REPLICAOF 127.0.0.1 {}", new.port());
        assert_eq!(exec(&mut admin, &["CLIENT UNPAUSE", &replicaof]).to_string(), "[+OK, +OK]");
        for mut writer in writers {
            let reply = writer.read();
            assert!(reply.is_error(), "{reply}");
        }
        wait_until_replica_of(&old, &new);
        std::mem::swap(&mut old, &mut new);
    }
}

/// Regression: the script was killed, and only the transaction's first write remained.
#[test]
fn script_kill_spares_a_transaction_that_has_written() {
    let node = OURS.node();
    let script = HeldScript::pause_transaction(&node, &["DECR {b}from"], &["INCR {b}to"]);
    eventually("the script is registered", || {
        let reply = node.connect().run("SCRIPT KILL");
        assert!(reply.is_error(), "{reply}");
        reply.error().starts_with("UNKILLABLE").then_some(())
    });
    assert_eq!(script.release().read().to_string(), "[:-1, +OK, :1]");
}

#[test]
fn script_kill_aborts_a_transaction_before_its_first_write() {
    let node = OURS.node();
    let mut client = node.connect();
    run_all(&mut client, &["SET {b}from 1"]);
    let script = HeldScript::pause_transaction(&node, &[], &["INCR {b}to"]);
    eventually("the script is killed", || (client.run("SCRIPT KILL") == Reply::ok()).then_some(()));
    assert!(script.read().error().starts_with("EXECABORT"));
    assert_eq!(client.run("EXISTS {b}to"), Reply::Integer(0));
}

/// Regression: SCRIPT KILL ended every script that had yielded.
#[test]
fn script_kill_spares_a_script_below_the_threshold() {
    let node = OURS.node();
    let mut admin = node.connect();
    run_all(&mut admin, &["SET {b}from 1"]);
    let script = HeldScript::start_around(&node, "", "");
    config_set(&node, "busy-reply-threshold", "3600000");
    admin.send_command(&["SCRIPT", "KILL"]);
    eventually("SCRIPT KILL has arrived", || {
        node.connect().run("CLIENT LIST").text().contains("cmd=script|kill").then_some(())
    });
    assert_eq!(script.release().read(), Reply::ok());
    assert!(admin.read().error().starts_with("NOTBUSY"));
}

/// Regression: the write ran on a replica, so it was missing from the log of the later primary.
#[test]
fn a_write_between_a_demotion_and_a_promotion_is_replicated() {
    let primary = OURS.node();
    let replica = replica_of(&primary, OURS);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let demotion = format!("REPLICAOF 127.0.0.1 {}", silent.local_addr().unwrap().port());
    let reply = exec(&mut primary.connect(), &[&demotion, "INCR count", "REPLICAOF NO ONE"]);
    assert_eq!(reply.to_string(), "[+OK, :1, +OK]");
    assert_same_data(&[&primary, &replica]);
}

#[test]
fn commands_after_a_postponed_one_keep_their_order() {
    let node = OURS.node();
    let client = &mut node.connect();
    let digest = client.run("SCRIPT LOAD \"return 7\"").text();
    let call = format!("EVALSHA {digest} 0");
    let lines =
        ["SCRIPT FLUSH", "INCR count", "REPLICAOF NO ONE", "SCRIPT LOAD \"return 7\"", &call];
    assert_eq!(exec(client, &lines).members().last(), Some(&Reply::Integer(7)));
}

/// Regression: the second write was refused.
#[test]
fn a_transaction_outlasts_the_deletion_of_its_user() {
    let node = OURS.node();
    let mut client = node.connect();
    run_all(&mut client, &["ACL SETUSER ann on nopass +@all ~*", "AUTH ann any"]);
    exec(&mut client, &["INCR first", "ACL DELUSER ann", "INCR second"]);
    assert_eq!(node.connect().run("EXISTS first second"), Reply::Integer(2));
}

/// Regression: the promotion was postponed, and so the script failed with READONLY.
#[test]
fn a_script_can_write_after_a_read_and_a_promotion() {
    let primary = OURS.node();
    run_all(&mut primary.connect(), &["SET count 1"]);
    let replica = replica_of(&primary, OURS);
    wait_until_caught_up(&primary, &replica);
    let script = "EVAL \"return redis.call('INCR', KEYS[1])\" 1 count";
    let reply = exec(&mut replica.connect(), &["STRLEN count", "REPLICAOF NO ONE", script]);
    assert_eq!(reply.to_string(), "[:1, +OK, :2]");
}

#[test]
fn a_script_before_a_promotion_runs_once() {
    let primary = OURS.node();
    let replica = replica_of(&primary, OURS);
    let client = &mut replica.connect();
    let script = "EVAL \"return redis.call('PUBLISH', 'channel', 'message')\" 0";
    exec(client, &[script, "GET first", "REPLICAOF NO ONE", "GET second"]);
    let statistics = client.run("INFO commandstats").text();
    assert!(statistics.contains("cmdstat_publish:calls=1,"), "{statistics}");
}
