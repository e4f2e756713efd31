//! nodes.conf: a node that restarts finds its place there, and no node starts with a file that is broken or another's.

use std::fs;

use crate::common::cluster::{OURS, cluster, id, member, slots, wait_until_settled};
use crate::common::{Node, Reply, eventually};

#[test]
fn a_node_restarts_into_its_place() {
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

/// A primary that stopped between a slot's leaving and the removal of its keys kept them for ever. Here it finds the file of
/// another node in place of its own.
#[test]
fn keys_of_other_nodes_slots_are_deleted_after_a_start_and_slots_without_owner_are_taken() {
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
    assert!(nodes[0].wait_for_log("keys of 2 slots that are other nodes'"));
    eventually("they are deleted", || (keys_of(&nodes[0]) == 0).then_some(()));
    assert_eq!(keys_of(&nodes[1]), 2);

    let mut new = member(OURS).node();
    new.signal(9);
    new.wait();
    fs::copy(&file, new.directory().join("dump.rdb")).expect("copy it");
    new.start_again();
    eventually("it owns the slots", || (slots(&new).len() == 2).then_some(()));
    assert_eq!(keys_of(&new), 2);
}

#[test]
fn a_torn_file_is_refused_with_what_to_do() {
    let mut node = cluster(&[OURS], &[]).remove(0);
    node.signal(9);
    node.wait();
    let path = node.directory().join("nodes.conf");
    let whole = fs::read(&path).expect("it was written");
    fs::write(&path, &whole[..whole.len() / 2]).expect("write it");
    let (status, log) = member(OURS).in_directory_of(&node).refused();
    assert!(!status.success());
    assert!(log.contains("corrupted cluster config file"), "{log}");
    assert!(log.contains("Put back a copy of it, or remove it"), "{log}");
    assert_eq!(fs::read(&path).expect("it is left as it was"), &whole[..whole.len() / 2]);
}

#[test]
fn a_file_belongs_to_one_node() {
    let node = cluster(&[OURS], &[]).remove(0);
    // The file has been replaced since the start: the new one is locked too.
    assert_eq!(node.connect().run("CLUSTER SAVECONFIG"), Reply::ok());
    let (status, log) = member(OURS).in_directory_of(&node).refused();
    assert!(!status.success());
    assert!(log.contains("is already used by a different cluster node"), "{log}");
}
