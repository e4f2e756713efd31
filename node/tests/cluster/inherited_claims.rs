//! Failovers of an asynchronous shard while it receives slots with CLUSTER MIGRATESLOTS.

use crate::common::append_only::run_all;
use crate::common::cluster::{
    OURS, add_empty_shard, begin_move, cluster, id, join, member, outcome, slots,
    wait_until_primary, wait_until_replica_of,
};
use crate::common::replication::{config_set, wait_until_caught_up};
use crate::common::{Node, Reply, eventually};

/// The slot of the key `b`, which the first node of a cluster with up to four primaries owns.
const SLOT: u16 = 3300;

/// The type number of a pong on the cluster bus.
const PONG: u16 = 1;

/// Makes `target` claim the slot, and keeps it from hearing a confirmation.
fn claim_without_confirmation(source: &Node, target: &Node, replica: &Node) {
    // Without pongs, the target would soon consider itself partitioned.
    config_set(target, "cluster-node-timeout", "60000");
    let filter = format!("DEBUG DROP-CLUSTER-PACKET-FILTER {PONG}");
    assert_eq!(target.connect().run(&filter), Reply::ok());
    begin_move(source, target, SLOT, SLOT);
    wait_for_claim(replica, target);
}

fn wait_for_claim(observer: &Node, claimant: &Node) {
    let claim = format!("{SLOT}-{SLOT} {}", id(claimant));
    eventually("the node hears of the claim", || {
        slots(observer).iter().any(|range| range.starts_with(&claim)).then_some(())
    });
}

fn wait_until_key_is_served(node: &Node) {
    let reply = eventually("the node serves the slot", || {
        let reply = node.connect().run("GET b");
        (!reply.is_error()).then_some(reply)
    });
    assert_eq!(reply, Reply::bulk("value"));
}

fn kill(node: &mut Node) {
    node.signal(9);
    node.wait();
}

/// Regression: the primary of a new shard becomes a replica of its successor, also if it crashed
/// before its claim to the first slots was confirmed.
#[test]
fn restarted_primary_of_a_new_shard_follows_its_successor() {
    let nodes = cluster(&[OURS; 3], &[]);
    let mut target = member(OURS).node();
    let replica = member(OURS).node();
    add_empty_shard(&nodes, &target, &replica);
    assert_eq!(nodes[0].connect().run("SET b value"), Reply::ok());
    claim_without_confirmation(&nodes[0], &target, &replica);
    wait_until_caught_up(&target, &replica);
    kill(&mut target);
    wait_until_primary(&replica);
    wait_until_key_is_served(&replica);
    target.start_again();
    wait_until_replica_of(&target, &replica);
}

/// Returns three primaries and a replica of the second, whose replication link is down. The first
/// primary has the key `b`.
fn cluster_with_a_broken_link() -> Vec<Node> {
    let nodes = cluster(&[OURS; 3], &[(OURS, 1)]);
    let [source, target, _, replica] = &nodes[..] else { unreachable!() };
    assert_eq!(source.connect().run("SET b value"), Reply::ok());
    assert_eq!(target.connect().run("SET c value"), Reply::ok());
    wait_until_caught_up(target, replica);
    config_set(replica, "cluster-replica-validity-factor", "0");
    config_set(replica, "masteruser", "nobody");
    config_set(replica, "masterauth", "wrong");
    replica.connect().run("CLIENT KILL TYPE master");
    eventually("the link is down", || (replica.info("master_link_status") == "down").then_some(()));
    nodes
}

/// Kills the target, and asserts that the slot returns to the source with its key.
fn check_slot_returns(nodes: &mut [Node]) {
    kill(&mut nodes[1]);
    wait_until_primary(&nodes[3]);
    assert_eq!(outcome(&nodes[0]).0, "failed");
    wait_until_key_is_served(&nodes[0]);
    eventually("the successor redirects to the source", || {
        let reply = nodes[3].connect().run("GET b");
        reply.error().starts_with("MOVED").then_some(())
    });
}

/// Regression: a replica that inherits an unconfirmed claim without its keys returns the slot.
#[test]
fn successor_without_the_keys_returns_an_unconfirmed_slot() {
    let mut nodes = cluster_with_a_broken_link();
    claim_without_confirmation(&nodes[0], &nodes[1], &nodes[3]);
    check_slot_returns(&mut nodes);
}

/// Regression: the source keeps the keys of an accepted slot while a replica of the target lacks
/// them, so that the slot can still return.
#[test]
fn successor_without_the_keys_returns_an_accepted_slot() {
    let mut nodes = cluster_with_a_broken_link();
    begin_move(&nodes[0], &nodes[1], SLOT, SLOT);
    eventually("the target accepts writes to the slot", || {
        (nodes[1].connect().run("SET {b}new value") == Reply::ok()).then_some(())
    });
    wait_for_claim(&nodes[3], &nodes[1]);
    check_slot_returns(&mut nodes);
}

/// Returns three primaries, of which the second has accepted the slot and a write to it. Its
/// replica is dead, but does not count as failed, so the source keeps its keys.
fn accepted_without_a_replica(options: &[&str]) -> Vec<Node> {
    let mut nodes: Vec<Node> = (0..4).map(|_| member(OURS).words(options).node()).collect();
    join(&nodes, &[1]);
    assert_eq!(nodes[0].connect().run("SET b value"), Reply::ok());
    for node in &nodes {
        config_set(node, "cluster-node-timeout", "60000");
    }
    kill(&mut nodes[3]);
    begin_move(&nodes[0], &nodes[1], SLOT, SLOT);
    eventually("the target accepts writes to the slot", || {
        (nodes[1].connect().run("SET {b}new value") == Reply::ok()).then_some(())
    });
    nodes
}

/// Regression: the source deleted its keys, because the restarted target still claimed the slot.
#[test]
fn target_that_restarts_without_the_keys_returns_the_slot() {
    let mut nodes = accepted_without_a_replica(&[]);
    kill(&mut nodes[1]);
    nodes[1].start_again();
    assert_eq!(outcome(&nodes[0]).0, "failed");
    wait_until_key_is_served(&nodes[0]);
}

/// The source must not undo the target's saved writes, even if they have deleted all the keys.
#[test]
fn target_that_restarts_with_the_import_keeps_the_slot() {
    check_target_keeps_the_slot(&[], &["SET b newer", "SAVE"], 1);
    check_target_keeps_the_slot(&[], &["DEL b {b}new", "SAVE"], 0);
}

/// Regression: the same for an AOF, which has no offset after a crash.
#[test]
fn target_that_restarts_with_an_aof_keeps_the_slot() {
    let options = ["--appendonly", "yes", "--appendfsync", "always"];
    check_target_keeps_the_slot(&options, &["DEL b {b}new"], 0);
}

/// Restarts the target after `writes`, and asserts that it serves the slot with `keys` keys `b`.
fn check_target_keeps_the_slot(options: &[&str], writes: &[&str], keys: i64) {
    let mut nodes = accepted_without_a_replica(options);
    run_all(&mut nodes[1].connect(), writes);
    kill(&mut nodes[1]);
    nodes[1].start_again();
    let reply = eventually("the target serves the slot", || {
        Some(nodes[1].connect().run("EXISTS b")).filter(|reply| !reply.is_error())
    });
    assert_eq!(reply.integer(), keys, "{writes:?}");
}

#[test]
fn migration_ends_when_the_replica_has_caught_up() {
    let mut nodes = cluster_with_a_broken_link();
    begin_move(&nodes[0], &nodes[1], SLOT, SLOT);
    wait_for_claim(&nodes[3], &nodes[1]);
    config_set(&nodes[3], "masterauth", "");
    config_set(&nodes[3], "masteruser", "");
    assert_eq!(outcome(&nodes[0]).0, "success");
    kill(&mut nodes[1]);
    wait_until_primary(&nodes[3]);
    wait_until_key_is_served(&nodes[3]);
}
