//! Each core has a port, where clients of the cluster find its slots.

use crate::common::cluster::{Application, OURS, join, member, wait_until_settled};
use crate::common::replication::Server;
use crate::common::{Client, Node, Reply, eventually};

fn with_shard_ports(shards: usize) -> Node {
    member(Server::Ours(shards)).option("--cluster-shard-ports", "yes").node()
}

/// The port where a node sends clients for a slot, by CLUSTER SLOTS.
fn port_of(node: &Node, slot: i64) -> u16 {
    let answer = node.connect().run("CLUSTER SLOTS");
    let holds = |range: &&Reply| {
        let range = range.members();
        (range[0].integer()..=range[1].integer()).contains(&slot)
    };
    let found = answer.members().iter().find(holds).expect("all slots have an owner");
    found.members()[2].members()[1].integer() as u16
}

fn at_port(node: &Node, port: u16) -> Client {
    Client::connect((node.ip(), port).into())
}

#[test]
fn cluster_clients_are_sent_to_the_core_that_has_the_slot() {
    // `bar` is in slot 5061, the 79th block of 64, `foo` in slot 12182, the 190th.
    let nodes = [with_shard_ports(2), with_shard_ports(3), member(OURS).node()];
    join(&nodes, &[1]);
    let (bar, foo) = (nodes[0].port() + 1 + 79 % 2, nodes[1].port() + 1 + 190 % 3);
    for node in &nodes {
        eventually("it has heard of all ports", || {
            (port_of(node, 5061) == bar && port_of(node, 12182) == foo).then_some(())
        });
        let listed = node.connect().run("CLUSTER NODES").text();
        assert!(listed.contains(&format!(":{}@", nodes[0].port())), "{listed}");
    }
    let moved = format!("MOVED 12182 {}:{foo}", nodes[1].ip());
    eventually("redirections name the port too", || {
        (nodes[0].connect().run("GET foo").error() == moved).then_some(())
    });

    // Any port of the right node does, but this one takes no hop.
    for port in nodes[0].port()..nodes[0].port() + 3 {
        assert_eq!(at_port(&nodes[0], port).run("SET bar 1"), Reply::ok());
    }
    let mut client = at_port(&nodes[0], bar);
    let hops = nodes[0].info("hops");
    for _ in 0..100 {
        client.run("INCR bar");
    }
    assert_eq!(nodes[0].info("hops"), hops);
}

#[test]
fn a_stock_client_finds_all_cores_beside_a_genuine_node() {
    let nodes = [with_shard_ports(2), with_shard_ports(2), member(Server::Redis).node()];
    join(&nodes, &[]);
    wait_until_settled(&[&nodes[0], &nodes[1]]);
    let mut application = Application::start(&nodes[0], 0);
    application.wait_for_more();
    application.finds_all_that_was_confirmed();
}

#[test]
fn ports_of_cores_stay_where_they_are() {
    let node = with_shard_ports(2);
    let refused = node.connect().run("CONFIG SET port 1");
    assert!(refused.error().contains("cluster-shard-ports"), "{refused}");
}
