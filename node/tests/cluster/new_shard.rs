//! Manual failovers of a shard that is just getting its first slots.

use crate::common::append_only::run_all;
use crate::common::cluster::{
    OURS, add_empty_shard, id, member, slots, wait_until_primary, wait_until_replica_of,
    wait_until_settled,
};
use crate::common::replication::{Server, wait_until_caught_up};
use crate::common::{Node, Reply, eventually};

const ADD_THE_OTHER_SLOTS: &str = "CLUSTER ADDSLOTSRANGE 100 16383";

/// Returns a primary with the first 100 slots, and a primary without slots and its replica.
fn cluster_with_an_empty_shard() -> [Node; 3] {
    let nodes = [OURS, Server::Ours(4), Server::Ours(4)].map(|kind| member(kind).node());
    let [first, primary, replica] = &nodes;
    run_all(&mut first.connect(), &["CLUSTER ADDSLOTSRANGE 0 99"]);
    add_empty_shard(&nodes[..1], primary, replica);
    nodes
}

/// Runs TAKEOVER, which is refused until the replica has noticed the end of its first sync.
fn take_over(replica: &Node) {
    eventually("the replica can take over", || {
        (replica.connect().run("CLUSTER FAILOVER TAKEOVER") == Reply::ok()).then_some(())
    });
}

/// Makes `node` ignore the bus messages of one type. -2 means all types, and -1 means none.
fn drop_messages(node: &Node, kind: i32) {
    run_all(&mut node.connect(), &[&format!("DEBUG DROP-CLUSTER-PACKET-FILTER {kind}")]);
}

/// Regression: the replaced primary accepted the slots as a replica, and the cluster stayed down.
#[test]
fn a_replaced_primary_refuses_slots() {
    let [first, old, new] = cluster_with_an_empty_shard();
    take_over(&new);
    wait_until_replica_of(&old, &new);
    let refused = old.connect().run(ADD_THE_OTHER_SLOTS);
    assert_eq!(refused.error(), "ERR Please use ADDSLOTS only with masters.");
    run_all(&mut new.connect(), &[ADD_THE_OTHER_SLOTS]);
    wait_until_settled(&[&first, &old, &new]);
}

/// Regression: a replica that takes over without knowing of the slots follows its primary again.
#[test]
fn a_takeover_that_missed_the_first_slots_is_undone() {
    let [first, primary, replica] = cluster_with_an_empty_shard();
    drop_messages(&replica, -2);
    run_all(&mut primary.connect(), &[ADD_THE_OTHER_SLOTS]);
    take_over(&replica);
    wait_until_primary(&replica);
    eventually("the primary accepts writes", || {
        (primary.connect().run("SET b value") == Reply::ok()).then_some(())
    });
    drop_messages(&replica, -1);
    wait_until_replica_of(&replica, &primary);
    wait_until_settled(&[&first, &primary, &replica]);
    wait_until_caught_up(&primary, &replica);
    assert_eq!(slots(&first)[1], format!("100-16383 {} {}", id(&primary), id(&replica)));
    assert_eq!(replica.connect().run("DBSIZE").integer(), 1);
}
