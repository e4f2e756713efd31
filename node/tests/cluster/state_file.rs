//! nodes.conf restores a node's identity and slots after a restart. A node refuses to start if the
//! file is corrupt or in use by another node.

use std::fs;

use crate::common::cluster::{OURS, cluster, id, member, slots, wait_until_settled};
use crate::common::{Node, Reply, eventually};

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
