//! With `cluster-shard-ports`, each worker has its own port, and cluster clients are directed to
//! the worker that owns a slot.

use crate::common::cluster::{Application, OURS, join, member, wait_until_settled};
use crate::common::replication::Server;
use crate::common::{Client, Node, Reply, eventually};

fn with_shard_ports(workers: usize) -> Node {
    member(Server::Ours(workers)).option("--cluster-shard-ports", "yes").node()
}

/// Returns the port of the primary that serves `slot`, according to CLUSTER SLOTS on `node`.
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
fn cluster_clients_are_directed_to_the_slots_worker() {
    // `bar` is in slot 5061 (stripe 79), and `foo` is in slot 12182 (stripe 190).
    let nodes = [with_shard_ports(2), with_shard_ports(3), member(OURS).node()];
    join(&nodes, &[1]);
    let (bar, foo) = (nodes[0].port() + 1 + 79 % 2, nodes[1].port() + 1 + 190 % 3);
    for node in &nodes {
        eventually("the node knows all worker ports", || {
            (port_of(node, 5061) == bar && port_of(node, 12182) == foo).then_some(())
        });
        let listed = node.connect().run("CLUSTER NODES").text();
        assert!(listed.contains(&format!(":{}@", nodes[0].port())), "{listed}");
    }
    let moved = format!("MOVED 12182 {}:{foo}", nodes[1].ip());
    eventually("redirections name the port too", || {
        (nodes[0].connect().run("GET foo").error() == moved).then_some(())
    });

    // Any port of the right node works, but the owner's port needs no cross-worker hop.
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
fn stock_client_uses_worker_ports_in_a_cluster_with_redis() {
    let nodes = [with_shard_ports(2), with_shard_ports(2), member(Server::Redis).node()];
    join(&nodes, &[]);
    wait_until_settled(&[&nodes[0], &nodes[1]]);
    let mut application = Application::start(&nodes[0], 0);
    application.wait_for_more();
    application.assert_confirmed_writes_survive();
}

#[test]
fn port_cannot_change_with_worker_ports() {
    let node = with_shard_ports(2);
    let refused = node.connect().run("CONFIG SET port 1");
    assert!(refused.error().contains("cluster-shard-ports"), "{refused}");
}
