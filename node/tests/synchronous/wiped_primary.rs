//! A cluster primary that returns without its files is a new node, outside the cluster.

use std::fs;

use super::clusters::shard_with_voters;
use super::shard::{assert_keys, field, run_when_served, write_keys};
use crate::common::append_only::kill;
use crate::common::cluster::{OURS, cluster_field, id, meet, replicate, wait_until_replica_of};
use crate::common::replication::assert_same_data;
use crate::common::{Node, Reply, eventually};

#[track_caller]
fn assert_empty(node: &Node) {
    assert_eq!(cluster_field(&mut node.connect(), "cluster_slots_assigned"), "0");
    assert!(!node.connect().run("INFO keyspace").text().contains("keys="));
}

/// Regression: a wiped primary that is back before the failover must not adopt the keys and slots
/// of its former replicas. It could then never join the cluster again.
#[test]
fn a_wiped_primary_that_returns_at_once_stays_empty_and_can_rejoin() {
    let ([mut wiped, one, other], _voters) = shard_with_voters(OURS);
    assert_eq!(run_when_served(&wiped, "SET {b}ready 1"), Reply::ok());
    write_keys(&wiped, "kept");
    kill(&mut wiped);
    for entry in fs::read_dir(wiped.directory()).unwrap() {
        fs::remove_file(entry.unwrap().path()).unwrap();
    }
    wiped.start_again();

    let leader = eventually("the shard fails over", || {
        assert_empty(&wiped);
        [&one, &other].into_iter().find(|node| field(node, "quorum_status") == "ok")
    });
    assert_keys(leader, "kept");
    write_keys(leader, "later");
    assert_empty(&wiped);

    meet(&wiped, leader);
    eventually("the node knows the new primary", || {
        let known = wiped.connect().run("CLUSTER NODES").text();
        let is_primary = |line: &str| line.starts_with(&id(leader)) && line.contains(" master ");
        known.lines().any(is_primary).then_some(())
    });
    replicate(&wiped, leader);
    wait_until_replica_of(&wiped, leader);
    assert_same_data(&[leader, &wiped]);
}
