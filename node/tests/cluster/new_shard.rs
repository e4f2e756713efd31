//! Manual failovers of a shard that is just getting its first slots.

use crate::common::append_only::run_all;
use crate::common::cluster::{
    OURS, id, meet, member, replicate, slots, wait_until_all_know, wait_until_primary,
    wait_until_replica_of, wait_until_settled,
};
use crate::common::replication::{Server, wait_until_caught_up};
use crate::common::{Node, Reply, eventually};

const ADD_THE_OTHER_SLOTS: &str = "CLUSTER ADDSLOTSRANGE 100 16383";

/// Returns a primary with the first 100 slots, and a primary without slots and its replica.
fn cluster_with_an_empty_shard() -> [Node; 3] {
    let nodes = [OURS, Server::Ours(4), Server::Ours(4)].map(|kind| member(kind).node());
    let [first, primary, replica] = &nodes;
    run_all(&mut first.connect(), &["CLUSTER ADDSLOTSRANGE 0 99"]);
    meet(primary, first);
    meet(replica, first);
    wait_until_all_know(&nodes, 3);
    replicate(replica, primary);
    wait_until_replica_of(replica, primary);
    let role = format!("slave {}", id(primary));
    for node in &nodes {
        eventually("the node knows of the replica", || {
            node.connect().run("CLUSTER NODES").text().contains(&role).then_some(())
        });
    }
    nodes
}

/// Makes `node` ignore the bus messages of one type. -2 stands for all types, and -1 for none.
fn drop_messages(node: &Node, kind: i32) {
    run_all(&mut node.connect(), &[&format!("DEBUG DROP-CLUSTER-PACKET-FILTER {kind}")]);
}

/// Regression: the replaced primary accepted the slots as a replica, and the cluster stayed down.
#[test]
fn a_replaced_primary_refuses_slots() {
    let [first, old, new] = cluster_with_an_empty_shard();
    eventually("the replica can take over", || {
        (new.connect().run("CLUSTER FAILOVER TAKEOVER") == Reply::ok()).then_some(())
    });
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
    eventually("the replica can take over", || {
        (replica.connect().run("CLUSTER FAILOVER TAKEOVER") == Reply::ok()).then_some(())
    });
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
