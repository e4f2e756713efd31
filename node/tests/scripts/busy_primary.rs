//! A node with a busy script refuses writes exactly if it looks failed to its arbiters.

use crate::common::append_only::run_all;
use crate::common::cluster::cluster;
use crate::common::long_running::{HeldMigrate, first_error, kill_script, start_endless_script};
use crate::common::replication::{Server, config_set};
use crate::common::{Client, Node, Reply};

const WORKERS: usize = 4;

/// Starts a script on `{b}key`, and waits until PING answers BUSY. Returns the script's connection.
fn start_busy_script(node: &Node) -> Client {
    config_set(node, "busy-reply-threshold", "10");
    let script = start_endless_script(node, &["{b}key"]);
    let error = first_error(&mut node.connect(), "PING");
    assert!(error.starts_with("BUSY"), "{error}");
    script
}

/// Regression: sentinels replace a primary whose PING answers BUSY, so it must acknowledge no
/// write, not even to other keys. Reads of other keys continue.
#[test]
fn a_primary_that_looks_failed_to_sentinels_refuses_all_writes() {
    const WRITES: [&str; 5] = [
        "INCR {a}count",
        "SET {b}other 1",
        "DEL {a}count",
        "BLPOP {a}queue 1",
        "EVAL \"return redis.call('INCR', KEYS[1])\" 1 {a}count",
    ];
    let node = Node::ringfort(WORKERS);
    let mut clients: Vec<Client> = (0..2 * WORKERS).map(|_| node.connect()).collect();
    let mut queued = node.connect();
    run_all(&mut queued, &["SET {a}count 1", "MULTI", "INCR {a}count"]);
    let mut script = start_busy_script(&node);
    for client in &mut clients {
        for line in WRITES {
            let reply = client.run(line);
            assert!(reply.to_string().starts_with("-BUSY"), "{line}: {reply}");
        }
        assert_eq!(client.run("GET {a}count"), Reply::bulk("1"));
    }
    assert!(queued.run("EXEC").error().contains("BUSY"));
    kill_script(&node);
    assert!(script.read().is_error());
    assert_eq!(clients[0].run("INCR {a}count"), Reply::Integer(2));
}

/// The write was admitted before the script became busy, so only its reply can be refused.
#[test]
fn a_long_write_is_not_acknowledged_once_a_sentinel_has_been_told_busy() {
    for (name, expected) in [("application", "OK"), ("sentinel-01234567-cmd", "UNCOMMITTED")] {
        let node = Node::ringfort(WORKERS);
        let mut observer = node.connect();
        run_all(&mut observer, &["SET {a}moved 1", &format!("CLIENT SETNAME {name}")]);
        let migrate = HeldMigrate::start(&node, "{a}moved");
        let _script = start_busy_script(&node);
        assert!(observer.run("PING").error().starts_with("BUSY"));
        let reply = migrate.release().read().to_string();
        assert!(reply.contains(expected), "{name}: {reply}");
    }
}

/// The cluster bus keeps answering, so the node does not look failed.
#[test]
fn a_cluster_primary_with_a_busy_script_accepts_writes_to_other_keys() {
    let nodes = cluster(&[Server::Ours(WORKERS)], &[]);
    let mut client = nodes[0].connect();
    let _script = start_busy_script(&nodes[0]);
    assert_eq!(client.run("INCR {a}count"), Reply::Integer(1));
    assert!(client.run("INCR {b}key").error().starts_with("BUSY"));
}
