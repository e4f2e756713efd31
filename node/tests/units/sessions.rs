//! A transaction or script that runs as a task treats its connection, and the node's other commands,
//! like one that runs at once.

use crate::common::append_only::run_all;
use crate::common::long_running::HeldScript;
use crate::common::replication::number;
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
