//! REPLICAOF takes effect at once. Only its reply waits for the commands that are running.

use std::net::TcpListener;

use crate::common::append_only::run_all;
use crate::common::client::{frame, words};
use crate::common::cluster::wait_until_replica_of;
use crate::common::long_running::{
    HeldScript, first_error, kill_script, start_blocked_client, start_delaying_script,
};
use crate::common::replication::{Server, Stopped, assert_same_data, number, promote, replica_of};
use crate::common::{Client, Node, Reply, eventually};

const OURS: Server = Server::Ours(4);

/// Starts two primaries. The first has a configuration file, which CONFIG REWRITE needs.
fn start_primaries() -> [Node; 2] {
    [OURS.start().configuration("").node(), OURS.node()]
}

/// Sends REPLICAOF, alone or in a transaction like a sentinel's. Returns the connection with the
/// last reply unread.
fn demote(old: &Node, new: &Node, is_in_transaction: bool) -> Client {
    let mut admin = old.connect();
    let command = format!("REPLICAOF 127.0.0.1 {}", new.port());
    if is_in_transaction {
        for line in ["MULTI", &command, "CONFIG REWRITE", "CLIENT KILL TYPE pubsub"] {
            let reply = admin.run(line);
            assert!(!reply.is_error(), "{line}: {reply}");
        }
        admin.send(&frame(&["EXEC"]));
    } else {
        admin.send_command(&words(&command));
    }
    admin
}

fn assert_follows(old: &Node, new: &Node, mut admin: Client) {
    let reply = admin.read().to_string();
    assert!(reply == "+OK" || reply == "[+OK, +OK, :0]", "REPLICAOF got {reply}");
    wait_until_replica_of(old, new);
    assert_same_data(&[new, old]);
}

/// Regression: a demoted primary refuses writes and releases its blocked clients while a script is
/// still running. It does not acknowledge the script, whose writes are lost.
#[test]
fn replicaof_takes_effect_while_a_script_runs() {
    for is_in_transaction in [false, true] {
        let [old, new] = start_primaries();
        let mut blocked = start_blocked_client(&old, "{a}queue");
        let mut writer = old.connect();
        let script = HeldScript::start(&old);
        let admin = demote(&old, &new, is_in_transaction);
        assert!(first_error(&mut writer, "INCR {a}count").starts_with("READONLY"));
        assert!(blocked.read().error().starts_with("UNBLOCKED"));
        script.assert_ends_uncommitted();
        assert_follows(&old, &new, admin);
    }
}

/// Regression: a long write that ends after the demotion is lost, so it is not acknowledged.
#[test]
fn a_long_write_that_outlasts_the_demotion_is_uncommitted() {
    const FILL: &str = "EVAL \"for i = 1, 5e4 do redis.call('ZADD', KEYS[1], i, i) end\" 1 source";
    let node = OURS.node();
    // A primary that never answers, so that the node keeps its data.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let replicaof = format!("REPLICAOF 127.0.0.1 {}", silent.local_addr().unwrap().port());
    let mut admin = node.connect();
    run_all(&mut admin, &[FILL]);
    // A busy machine may need several attempts to fit REPLICAOF in.
    let error = eventually("a demotion interrupts the write", || {
        promote(&node);
        run_all(&mut admin, &["DEL copy"]);
        let before = number(&node, "long_commands");
        let mut writer = node.connect();
        writer.send_command(&["ZUNIONSTORE", "copy", "2", "source", "source"]);
        eventually("the write starts", || (number(&node, "long_commands") > before).then_some(()));
        run_all(&mut admin, &[&replicaof]);
        let Reply::Error(text) = writer.read() else { return None };
        assert_eq!(writer.read_to_close(), b"");
        Some(text)
    });
    assert!(error.starts_with("UNCOMMITTED"), "{error}");
    assert_eq!(admin.run("ZCARD copy"), admin.run("ZCARD source"));
}

/// Starts a replica whose promotion waits for a script. Returns it with the connection that has sent
/// REPLICAOF NO ONE.
fn start_delayed_promotion(primary: &Node) -> (Node, Client) {
    let replica = replica_of(primary, OURS);
    start_delaying_script(&replica, &["key"]);
    let mut admin = replica.connect();
    admin.send_command(&["REPLICAOF", "NO", "ONE"]);
    let is_paused = |node: &Node| node.connect().run("INFO clients").text().contains("failover_in");
    eventually("the promotion pauses writes", || is_paused(&replica).then_some(()));
    (replica, admin)
}

/// Regression: the second command reported that the node was already connected, and the first then
/// made it a primary.
#[test]
fn replicaof_undoes_a_promotion_that_a_script_delays() {
    let primary = OURS.node();
    let (replica, mut promoter) = start_delayed_promotion(&primary);
    let admin = demote(&replica, &primary, false);
    kill_script(&replica);
    assert_eq!(promoter.read(), Reply::ok());
    assert_follows(&replica, &primary, admin);
}

/// Regression: after a freeze, other workers ran writes before the REPLICAOF that preceded them.
#[test]
fn a_frozen_primary_refuses_writes_that_follow_replicaof() {
    for workers in [1, 4] {
        let old = Server::Ours(workers).node();
        let new = replica_of(&old, OURS);
        let [mut admin, mut writers @ ..] = [(); 9].map(|()| old.connect());
        writers.iter_mut().for_each(|writer| run_all(writer, &["SET key old"]));
        let frozen = Stopped::freeze(&old);
        promote(&new);
        admin.send_command(&["REPLICAOF", "127.0.0.1", &new.port().to_string()]);
        writers.iter_mut().for_each(|writer| writer.send_command(&["SET", "key", "lost"]));
        drop(frozen);
        for mut writer in writers {
            assert!(writer.read().is_error(), "{workers} workers");
        }
        assert_follows(&old, &new, admin);
    }
}

#[test]
fn a_replica_that_connects_during_a_promotion_has_to_try_again() {
    let primary = OURS.node();
    let (promoted, mut promoter) = start_delayed_promotion(&primary);
    let refusal = promoted.connect().run("PSYNC ? -1");
    assert!(refusal.error().starts_with("NOMASTERLINK"), "{refusal}");
    kill_script(&promoted);
    assert_eq!(promoter.read(), Reply::ok());
    let reply = promoted.connect().run("PSYNC ? -1");
    assert!(reply.text().starts_with("FULLRESYNC"), "{reply}");
}
