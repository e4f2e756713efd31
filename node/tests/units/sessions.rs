//! A transaction or script that runs as a task treats its connection, and the node's other commands,
//! like one that runs at once.

use crate::common::append_only::run_all;
use crate::common::long_running::{HeldScript, first_error};
use crate::common::replication::{Server, config_set, follow, number, replica_of};
use crate::common::{Node, Reply, Start, eventually};

/// Regression: the commands after HELLO kept the former protocol.
#[test]
fn a_change_of_the_session_applies_to_the_rest_of_a_transaction() {
    let queued = [
        "SMEMBERS set",
        "HELLO 3",
        "GET missing",
        "SELECT 1",
        "SMEMBERS set",
        "AUTH reader any",
        "SET key value",
        "EVAL \"return redis.pcall('SET', 'key', 'value')\" 0",
    ];
    let replies = ["0", "-1"].map(|threshold_us| {
        let node = Start::ringfort(2).option("--long-command-threshold", threshold_us).node();
        let mut client = node.connect();
        run_all(
            &mut client,
            &["ACL SETUSER reader on nopass ~* +@all -set", "SADD set a", "MULTI"],
        );
        run_all(&mut client, &queued);
        let mut replies = client.run("EXEC").members().to_vec();
        // It has the client's ID.
        replies.remove(1);
        assert_eq!(replies[1], client.run("GET missing"));
        assert!(replies[5].is_error() && replies[6].is_error(), "{replies:?}");
        replies
    });
    assert_eq!(replies[0], replies[1]);
}

#[test]
fn a_transaction_keeps_its_session_after_its_client_has_left() {
    let node = Node::ringfort(2);
    let mut admin = node.connect();
    let script = HeldScript::start_in_transaction_before(&node, &["SELECT 1", "SET key value"]);
    assert_eq!(admin.run("CLIENT KILL TYPE normal SKIPME yes"), Reply::Integer(1));
    script.release();
    admin.run("SELECT 1");
    assert_eq!(admin.run("GET key").text(), "value");
}

/// Regression: SHUTDOWN got BUSY from a script that was not busy yet.
#[test]
fn shutdown_waits_for_a_script_that_is_not_busy() {
    for workers in [1, 4] {
        let mut node = Node::ringfort(workers);
        let script = HeldScript::start(&node);
        let mut admin = node.connect();
        admin.send_command(&["SHUTDOWN", "SAVE"]);
        eventually("SHUTDOWN waits", || (number(&node, "blocked_clients") == 1).then_some(()));
        script.release_unchecked();
        assert_eq!(admin.read_to_close(), b"");
        assert!(node.wait().success());
        node.start_again();
        assert_eq!(node.connect().run("MGET {b}from {b}to").texts(), ["-1", "1"]);
    }
}

/// Regression: the script's next read got LOADING.
#[test]
fn a_full_sync_does_not_fail_a_script_that_is_reading() {
    const SCRIPT: &str = "redis.log(redis.LOG_WARNING, 'the script has started')
        repeat until redis.call('INFO', 'memory'):find('volatile-lfu', 1, true)
        return redis.call('GET', KEYS[1])";
    let [first, second] = [(); 2].map(|()| Server::Ours(1).node());
    second.connect().run("SET key new");
    // An empty replica loads the snapshot as it arrives.
    let mut replica = replica_of(&first, Server::Ours(2));
    config_set(&replica, "busy-reply-threshold", "0");
    config_set(&replica, "read-conflict-timeout", "600000");
    config_set(&replica, "repl-diskless-load", "on-empty-db");
    let mut client = replica.connect();
    client.send_command(&["EVAL_RO", SCRIPT, "1", "key"]);
    assert!(replica.wait_for_log("the script has started"));
    follow(&replica, &second);
    assert!(first_error(&mut replica.connect(), "GET other").starts_with("LOADING"));
    config_set(&replica, "maxmemory-policy", "volatile-lfu");
    assert!(client.read().is_nothing());
}

/// Regression: a lower limit on strings failed the rest of a transaction that had begun. It applies
/// only if the transaction has set it.
#[test]
fn a_transaction_keeps_the_limit_on_strings_that_it_began_with() {
    const WRITE: &str = "SETRANGE {b}string 2000000 x";
    const LOWER: &str = "CONFIG SET proto-max-bulk-len 1mb";
    let node = Node::ringfort(2);
    let mut admin = node.connect();
    let script = HeldScript::start_in_transaction_before(&node, &[WRITE]);
    run_all(&mut admin, &[LOWER]);
    script.release().read();
    assert_eq!(admin.run("STRLEN {b}string"), Reply::Integer(2_000_001));
    assert!(admin.run(WRITE).is_error());

    run_all(&mut admin, &["CONFIG SET proto-max-bulk-len 512mb", "MULTI", WRITE, LOWER, WRITE]);
    let replies = admin.run("EXEC");
    let errors: Vec<bool> = replies.members().iter().map(Reply::is_error).collect();
    assert_eq!(errors, [false, false, true]);
}

/// Regression: with one worker, the message overtook the event.
#[test]
fn a_message_of_a_script_follows_the_events_of_its_earlier_writes() {
    const SOURCE: &str = "redis.call('SET', KEYS[1], 1) redis.call('PUBLISH', 'done', 'message')";
    let node = Start::ringfort(1).option("--notify-keyspace-events", "EA").node();
    let mut subscriber = node.connect();
    subscriber.run("PSUBSCRIBE *");
    node.connect().call(&["EVAL", SOURCE, "1", "key"]);
    let channels = [(); 2].map(|()| subscriber.read().members()[2].text());
    assert_eq!(channels, ["__keyevent@0__:set", "done"]);
}
