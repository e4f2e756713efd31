//! A primary that has lost contact with the majority, or was suspended, rejects writes until it has
//! confirmed that it is still the primary.

use crate::common::cluster::{
    OURS, cluster, cluster_field, id, wait_until_primary, wait_until_replica_of, wait_until_settled,
};
use crate::common::replication::Stopped;
use crate::common::{Reply, eventually};

#[test]
fn primary_in_a_minority_rejects_writes() {
    let nodes = cluster(&[OURS; 3], &[]);
    // The first node owns slots 0 to 5460.
    let mut client = nodes[0].connect();
    assert_eq!(client.run("SET {06S}key before"), Reply::ok());
    let others = [Stopped::stop(&nodes[1]), Stopped::stop(&nodes[2])];
    eventually("the primary rejects writes", || {
        let answer = client.run("SET {06S}key during");
        (answer != Reply::ok())
            .then(|| assert_eq!(answer.error(), "CLUSTERDOWN The cluster is down"))
    });
    assert_eq!(client.run("GET {06S}key").error(), "CLUSTERDOWN The cluster is down");
    let info = client.run("CLUSTER INFO").text();
    assert!(info.contains("a majority of the primaries is unreachable"), "{info}");
    drop(others);
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    assert_eq!(cluster_field(&mut client, "cluster_state"), "ok");
    assert_eq!(client.run("SET {06S}key after"), Reply::ok());
}

/// The DEBUG subcommands with which Valkey's tests and other suites simulate partitions work: they
/// close cluster bus links, prevent reconnection and drop messages.
#[test]
fn debug_commands_drop_bus_messages_and_links() {
    let nodes = cluster(&[OURS; 3], &[]);
    let mut client = nodes[0].connect();
    let other = id(&nodes[1]);
    let has_link = |client: &mut crate::common::Client, direction: &str| {
        let links = client.run("CLUSTER LINKS");
        let is_it = |link: &Reply| {
            link.field("direction").text() == direction && link.field("node").text() == other
        };
        links.members().iter().any(is_it)
    };
    assert!(has_link(&mut client, "to"));
    client.run("DEBUG DISABLE-CLUSTER-RECONNECTION 1");
    assert_eq!(client.run(&format!("DEBUG CLUSTERLINK KILL ALL {other}")), Reply::ok());
    eventually("the peer reopens its link", || has_link(&mut client, "from").then_some(()));
    assert!(!has_link(&mut client, "to"));
    client.run("DEBUG DISABLE-CLUSTER-RECONNECTION 0");
    eventually("the outgoing link is restored", || has_link(&mut client, "to").then_some(()));

    client.run("DEBUG CLOSE-CLUSTER-LINK-ON-PACKET-DROP 1");
    client.run("DEBUG DROP-CLUSTER-PACKET-FILTER -2");
    let state = |client: &mut _, state: &str| {
        (cluster_field(client, "cluster_state") == state).then_some(())
    };
    eventually("the cluster state is fail", || state(&mut client, "fail"));
    client.run("DEBUG DROP-CLUSTER-PACKET-FILTER -1");
    eventually("the cluster state is ok again", || state(&mut client, "ok"));
    let unknown = client.run(&format!("DEBUG CLUSTERLINK KILL ALL {}", "0".repeat(40)));
    assert_eq!(unknown.error(), format!("ERR Unknown node {}", "0".repeat(40)));
}

/// Regression: writes that arrived while a primary was suspended must not be acknowledged if it has
/// been replaced in the meantime.
#[test]
fn replaced_primary_rejects_writes_after_being_suspended() {
    let nodes = cluster(&[OURS; 3], &[(OURS, 0)]);
    let mut client = nodes[0].connect();
    assert_eq!(client.run("SET {06S}key before"), Reply::ok());
    let stopped = Stopped::stop(&nodes[0]);
    wait_until_primary(&nodes[3]);
    client.send_command(&["SET", "{06S}key", "during"]);
    drop(stopped);
    let refused = client.read();
    assert!(refused.is_error(), "{refused:?}");
    wait_until_replica_of(&nodes[0], &nodes[3]);
    assert_eq!(nodes[3].connect().run("GET {06S}key"), Reply::bulk("before"));
}
