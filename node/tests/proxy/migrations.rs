//! Commands on all keys, while the slots of a cluster migrate.

use crate::common::cluster::{
    OURS, begin_move, cluster, id, meet, member, outcome, wait_until_all_know,
};
use crate::common::proxy::proxy_for_cluster;
use crate::common::{Client, Node, Reply, eventually, transcript};

/// The slot of the hash tag `{b}`.
const SLOT: u16 = 3300;

/// Starts a cluster of two primaries, of which the second has no slots.
fn cluster_with_a_new_node() -> Vec<Node> {
    let mut nodes = cluster(&[OURS], &[]);
    nodes.push(member(OURS).node());
    meet(&nodes[0], &nodes[1]);
    wait_until_all_know(&nodes, 2);
    let mut new = nodes[1].connect();
    eventually("the new node knows the slots", || {
        new.run("CLUSTER INFO").text().contains("cluster_state:ok").then_some(())
    });
    nodes
}

fn open_slot(source: &Node, target: &Node) {
    let importing = format!("CLUSTER SETSLOT {SLOT} IMPORTING {}", id(source));
    assert_eq!(target.connect().run(&importing), Reply::ok());
    let migrating = format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", id(target));
    assert_eq!(source.connect().run(&migrating), Reply::ok());
}

fn migrate(source: &Node, target: &Node, key: &str, option: &str) {
    let line = format!("MIGRATE 127.0.0.1 {} {key} 0 60000 {option}", target.port());
    assert_eq!(source.connect().run(line.trim_end()), Reply::ok());
}

fn check_only_key(client: &mut Client, key: &str) {
    assert_eq!(client.run("DBSIZE"), Reply::Integer(1));
    assert_eq!(client.run("KEYS *").texts(), [key]);
    assert_eq!(client.run("RANDOMKEY").text(), key);
}

/// Regression: commands on all keys reach a node that is importing its first slot.
#[test]
fn keys_at_a_node_without_slots_are_found() {
    let nodes = cluster_with_a_new_node();
    let proxy = proxy_for_cluster(&nodes[..1], &["timeout 60000"]);
    let mut client = proxy.connect();
    assert_eq!(client.run("SET {b}key 1"), Reply::ok());
    open_slot(&nodes[0], &nodes[1]);
    migrate(&nodes[0], &nodes[1], "{b}key", "");
    check_only_key(&mut client, "{b}key");
    transcript(&mut client, "> FLUSHALL\n+OK\n> EXISTS {b}key\n:0");
}

/// Regression: commands on all keys reach a node that has received its first slot since the proxy
/// last refreshed its topology.
#[test]
fn keys_at_a_new_shard_are_found_at_once() {
    let nodes = cluster_with_a_new_node();
    let proxy = proxy_for_cluster(&nodes[..1], &["timeout 60000"]);
    let mut client = proxy.connect();
    assert_eq!(client.run("SET {b}key 1"), Reply::ok());
    begin_move(&nodes[0], &nodes[1], SLOT, SLOT);
    assert_eq!(outcome(&nodes[0]).0, "success");
    check_only_key(&mut client, "{b}key");
}

/// Regression: KEYS lists a key once while both ends of its migration have it.
#[test]
fn a_key_in_transit_is_listed_once() {
    let nodes = cluster(&[OURS; 2], &[]);
    let proxy = proxy_for_cluster(&nodes, &["timeout 60000"]);
    let mut client = proxy.connect();
    assert_eq!(client.run("SET {b}key 1"), Reply::ok());
    open_slot(&nodes[0], &nodes[1]);
    migrate(&nodes[0], &nodes[1], "{b}key", "COPY");
    assert_eq!(client.run("KEYS *").texts(), ["{b}key"]);
}

#[test]
fn scan_fails_while_a_new_node_imports_its_first_slot_key_by_key() {
    let nodes = cluster_with_a_new_node();
    let proxy = proxy_for_cluster(&nodes[..1], &["timeout 500"]);
    let mut client = proxy.connect();
    assert_eq!(nodes[0].connect().run("SET {b}key 1"), Reply::ok());
    eventually("SCAN succeeds", || (!client.run("SCAN 0").is_error()).then_some(()));
    open_slot(&nodes[0], &nodes[1]);
    migrate(&nodes[0], &nodes[1], "{b}key", "");
    // On a busy machine, the error can also be a timeout.
    eventually("SCAN names the import", || {
        client.run("SCAN 0 COUNT 100000").error().contains("importing its first slot").then_some(())
    });
}
