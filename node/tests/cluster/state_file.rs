//! nodes.conf restores a node's identity and slots after a restart. A node refuses to start if the
//! file is corrupt or in use by another node.

use std::fs;

use crate::common::append_only::wait_for_info;
use crate::common::cluster::{
    OURS, cluster, cluster_field, id, join, member, slots, wait_until_settled,
};
use crate::common::disk::InjectedDiskFault::ClusterStateSyncHangs;
use crate::common::disk::on_faulty_disk;
use crate::common::replication::config_set;
use crate::common::{Client, Node, Reply, eventually};

#[test]
fn node_keeps_its_id_and_slots_after_a_restart() {
    let mut nodes = cluster(&[OURS; 3], &[(OURS, 1)]);
    let (name, owned) = (id(&nodes[0]), slots(&nodes[0]));
    for number in [0, 3] {
        nodes[number].signal(15);
        nodes[number].wait();
        nodes[number].start_again();
        wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    }
    assert_eq!(id(&nodes[0]), name);
    assert_eq!(slots(&nodes[0]), owned);
}

/// Regression: a primary that stopped after losing a slot, but before deleting its keys, must
/// delete them at startup. If no node owns their slots, it claims the slots instead. The test
/// simulates this with another node's RDB.
#[test]
fn startup_deletes_keys_of_foreign_slots_and_claims_unowned_slots() {
    let mut nodes = cluster(&[OURS; 2], &[]);
    let keys_of = |node: &Node| node.connect().run("DBSIZE").integer();
    // Slots 12182 and 15495.
    for key in ["foo", "a"] {
        assert_eq!(nodes[1].connect().call(&["SET", key, "1"]), Reply::ok());
    }
    assert_eq!(nodes[1].connect().run("SAVE"), Reply::ok());
    let file = nodes[1].directory().join("dump.rdb");
    nodes[0].signal(9);
    nodes[0].wait();
    fs::copy(&file, nodes[0].directory().join("dump.rdb")).expect("copy it");
    nodes[0].start_again();
    assert!(nodes[0].wait_for_log("keys in 2 slots owned by other nodes"));
    eventually("the keys are deleted", || (keys_of(&nodes[0]) == 0).then_some(()));
    assert_eq!(keys_of(&nodes[1]), 2);

    let mut new = member(OURS).node();
    new.signal(9);
    new.wait();
    fs::copy(&file, new.directory().join("dump.rdb")).expect("copy it");
    new.start_again();
    eventually("the new node owns the slots", || (slots(&new).len() == 2).then_some(()));
    assert_eq!(keys_of(&new), 2);
}

#[test]
fn truncated_nodes_conf_stops_startup_with_advice() {
    let mut node = cluster(&[OURS], &[]).remove(0);
    node.signal(9);
    node.wait();
    let path = node.directory().join("nodes.conf");
    let whole = fs::read(&path).expect("read nodes.conf");
    fs::write(&path, &whole[..whole.len() / 2]).expect("write it");
    let (status, log) = member(OURS).in_directory_of(&node).refused();
    assert!(!status.success());
    assert!(log.contains("nodes.conf' is corrupt"), "{log}");
    assert!(log.contains("Restore it from a backup, or remove it"), "{log}");
    assert_eq!(fs::read(&path).expect("read nodes.conf again"), &whole[..whole.len() / 2]);
}

#[test]
fn nodes_conf_is_locked_by_its_node() {
    let node = cluster(&[OURS], &[]).remove(0);
    // SAVECONFIG replaces the file. The new file must be locked too.
    assert_eq!(node.connect().run("CLUSTER SAVECONFIG"), Reply::ok());
    let (status, log) = member(OURS).in_directory_of(&node).refused();
    assert!(!status.success());
    assert!(log.contains("Another node has locked"), "{log}");
}

/// Makes the node's next fsync of nodes.conf hang. Returns the client that waits for it.
fn hang_in_fsync(node: &Node) -> Client {
    ClusterStateSyncHangs.begin(node);
    let mut client = node.connect();
    client.send_command(&["CLUSTER", "SAVECONFIG"]);
    let mark = node.directory().join("ClusterStateSyncIsHanging");
    eventually("the fsync hangs", || mark.exists().then_some(()));
    client
}

#[test]
fn a_slow_fsync_of_nodes_conf_stops_heartbeats_and_pauses_writes() {
    let nodes = [on_faulty_disk(member(OURS)).node(), member(OURS).node()];
    join(&nodes, &[]);
    for node in &nodes {
        config_set(node, "cluster-node-timeout", "500");
    }
    let mut saver = hang_in_fsync(&nodes[0]);
    wait_for_info(&nodes[0], "paused_reason", "role_unconfirmed");
    assert_eq!(nodes[0].info("paused_actions"), "write");
    let mut observer = nodes[1].connect();
    eventually("the other node misses the heartbeats", || {
        observer.run("CLUSTER NODES").text().contains("master,fail").then_some(())
    });
    config_set(&nodes[1], "cluster-node-timeout", "60000");
    ClusterStateSyncHangs.end(&nodes[0]);
    assert_eq!(saver.read(), Reply::ok());
    wait_for_info(&nodes[0], "paused_reason", "none");
}

/// Regression: such a message was only logged.
#[test]
fn a_message_that_is_dropped_during_a_slow_fsync_of_nodes_conf_is_counted() {
    let mut nodes = [on_faulty_disk(member(OURS)).node(), member(OURS).node()];
    join(&nodes, &[]);
    // PUBLISH would wait once the slow fsync has paused writes.
    config_set(&nodes[0], "cluster-node-timeout", "600000");
    let mut client = nodes[0].connect();
    let mut saver = hang_in_fsync(&nodes[0]);
    // A shard's messages use no link here, so no link can drop them.
    let filler = "x".repeat(64 << 20);
    for message in [&filler, "dropped"] {
        assert_eq!(client.call(&["SPUBLISH", "{b}news", message]), Reply::Integer(0));
    }
    assert!(nodes[0].wait_for_log("Dropping Pub/Sub messages of the cluster bus"));
    ClusterStateSyncHangs.end(&nodes[0]);
    assert_eq!(saver.read(), Reply::ok());
    assert_eq!(cluster_field(&mut client, "total_cluster_links_buffer_limit_exceeded"), "1");
}
