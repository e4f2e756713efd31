//! Nodes whose addresses change find each other again.

use std::net::Ipv4Addr;

use crate::common::Node;
use crate::common::cluster::{OURS, join, member, wait_until_settled};
use crate::common::replication::Server;

/// Nobody is where the others know him, but they have announced names, which lead to where they are now.
#[test]
fn a_cluster_whose_nodes_have_all_moved_heals_by_their_names() {
    let before = Ipv4Addr::new(127, 0, 0, 2);
    let start = || member(OURS).on_ip(before).option("--cluster-announce-hostname", "localhost");
    let mut nodes: Vec<Node> = (0..6).map(|_| start().node()).collect();
    join(&nodes, &[0, 1, 2]);
    for node in &mut nodes {
        node.signal(9);
        node.wait();
    }
    for node in &mut nodes {
        node.start_again_on_ip(Ipv4Addr::LOCALHOST);
    }
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    let known = nodes[0].connect().run("CLUSTER NODES").text();
    assert!(!known.contains(&before.to_string()), "{known}");
}

/// Ours sent clients to the address of the link, and did not know where a peer was that had announced a name.
#[test]
fn a_host_name_announced_as_the_address_is_what_everybody_tells() {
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
