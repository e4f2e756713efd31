//! A script that has written runs to its end, whatever happens to the slot map meanwhile.

use crate::common::append_only::run_all;
use crate::common::cluster::{OURS, cluster, id, wait_until_settled};
use crate::common::long_running::{HeldScript, first_error};
use crate::common::replication::{Server, assert_same_data};
use crate::common::{Node, Reply};

/// The slot of the script's keys.
const SLOT: u16 = 3300;

/// Runs `change` between the script's two writes, and `undo` after the script. `refusal` is the
/// error code that shows the change to other clients of the slot.
fn check_script_is_whole(nodes: &[Node], change: &str, refusal: &str, undo: &str) {
    let owner = &nodes[0];
    let mut client = owner.connect();
    let script = HeldScript::start(owner);
    let mut admin = owner.connect();
    admin.send_command(&change.split(' ').collect::<Vec<_>>());
    let error = first_error(&mut client, "GET {b}missing");
    assert!(error.starts_with(refusal), "{error}");
    assert_eq!(script.release().read(), Reply::ok());
    assert_eq!(admin.read(), Reply::ok());
    run_all(&mut admin, &[undo]);
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    assert_eq!(client.run("MGET {b}from {b}to").texts(), ["-1", "1"]);
    assert_same_data(&[owner, &nodes[2]]);
}

/// Starts the owner of [`SLOT`], another primary, and the owner's replica.
fn start_cluster() -> Vec<Node> {
    cluster(&[Server::Ours(4), OURS], &[(OURS, 0)])
}

/// Regression: a script that has written can create a key in a slot that has begun to migrate.
#[test]
fn opening_its_slot_does_not_cut_a_script_in_half() {
    let nodes = start_cluster();
    let change = format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", id(&nodes[1]));
    check_script_is_whole(&nodes, &change, "ASK", &format!("CLUSTER SETSLOT {SLOT} STABLE"));
}

/// Regression: a script that has written continues while the cluster is down.
#[test]
fn a_cluster_outage_does_not_cut_a_script_in_half() {
    let nodes = start_cluster();
    check_script_is_whole(&nodes, "CLUSTER DELSLOTS 0", "CLUSTERDOWN", "CLUSTER ADDSLOTS 0");
}
