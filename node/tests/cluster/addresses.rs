//! Nodes whose addresses change find each other again.

use std::net::Ipv4Addr;

use crate::common::Node;
use crate::common::cluster::{OURS, join, member, wait_until_settled};
use crate::common::replication::Server;

/// Every node restarts on a new IP address. The nodes reconnect by resolving their announced
/// hostnames.
#[test]
fn cluster_recovers_through_hostnames_after_all_ips_change() {
    let before = Ipv4Addr::new(127, 0, 0, 2);
    let start = || member(OURS).on_ip(before).option("--cluster-announce-hostname", "localhost");
    let mut nodes: Vec<Node> = (0..6).map(|_| start().node()).collect();
    join(&nodes, &[0, 1, 2]);
    for node in &mut nodes {
        node.signal(9);
        node.wait();
    }
    for node in &mut nodes {
        node.restart_on_ip(Ipv4Addr::LOCALHOST);
    }
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    let known = nodes[0].connect().run("CLUSTER NODES").text();
    assert!(!known.contains(&before.to_string()), "{known}");
}

/// Regression: a hostname in `cluster-announce-ip` must be used to reach the peer and in
/// redirections, instead of the link's address.
#[test]
fn all_nodes_report_a_hostname_in_cluster_announce_ip() {
    let start = |kind| member(kind).option("--cluster-announce-ip", "localhost").node();
    let nodes = [OURS, Server::Redis, OURS, Server::Redis].map(start);
    join(&nodes, &[0, 0]);
    for node in &nodes {
        let known = node.connect().run("CLUSTER NODES").text();
        assert_eq!(known.matches(" localhost:").count(), 4, "{known}");
    }
    let moved = nodes[0].connect().run("GET foo").to_string();
    assert!(moved.contains(&format!("MOVED 12182 localhost:{}", nodes[1].port())), "{moved}");
}
