//! Clusters: nodes of ours and Debian's redis-server that are joined, what they say of who owns what, and an application
//! that writes through redis-py's cluster client while the test does things to the nodes.

use std::process::Command;

use super::client::Client;
use super::node::{Node, Process, Start, eventually, free_port};
use super::replication::Server;
use super::reply::Reply;

/// Longer than a busy machine keeps a node from answering, as a rule.
const NODE_TIMEOUT_MS: &str = "4000";

/// A node in cluster mode that is alone as yet.
pub fn member(kind: Server) -> Start {
    let bus_port = free_port().to_string();
    let start =
        kind.start().words(&["--cluster-enabled", "yes"]).option("--cluster-port", &bus_port);
    // CLUSTER SLOTS of Redis leaves a replica out until it has received something.
    let start = start.option("--repl-ping-replica-period", "1").in_memory();
    start.option("--cluster-node-timeout", NODE_TIMEOUT_MS)
}

pub fn members(kinds: &[Server]) -> Vec<Node> {
    kinds.iter().map(|kind| member(*kind).node()).collect()
}

/// One shard each: tests start many nodes.
pub const OURS: Server = Server::Ours(1);

/// A cluster of nodes that share the slots, and of replicas: `(kind, index of its primary)`.
pub fn cluster(primaries: &[Server], replicas: &[(Server, usize)]) -> Vec<Node> {
    let kinds = primaries.iter().copied().chain(replicas.iter().map(|(kind, _)| *kind));
    let nodes = members(&kinds.collect::<Vec<_>>());
    let followed: Vec<usize> = replicas.iter().map(|(_, primary)| *primary).collect();
    join(&nodes, &followed);
    nodes
}

/// Makes a cluster of nodes that are alone. The last of them become replicas, of the nodes with these indexes.
pub fn join(nodes: &[Node], followed: &[usize]) {
    let (primaries, replicas) = nodes.split_at(nodes.len() - followed.len());
    for (number, node) in nodes.iter().enumerate() {
        let mut client = node.connect();
        if number < primaries.len() {
            let from = number * 16384 / primaries.len();
            let to = (number + 1) * 16384 / primaries.len() - 1;
            let add = ["CLUSTER", "ADDSLOTSRANGE", &from.to_string(), &to.to_string()];
            assert_eq!(client.call(&add), Reply::ok());
        }
        let epoch = (number + 1).to_string();
        assert_eq!(client.call(&["CLUSTER", "SET-CONFIG-EPOCH", &epoch]), Reply::ok());
        meet(node, &nodes[0]);
    }
    wait_until_all_know(nodes, nodes.len());
    for (replica, primary) in replicas.iter().zip(followed) {
        replicate(replica, &nodes[*primary]);
    }
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
}

pub fn meet(node: &Node, other: &Node) {
    if node.port() == other.port() {
        return;
    }
    let bus_port = other.connect().run("CONFIG GET cluster-port").field("cluster-port").text();
    let meet = ["CLUSTER", "MEET", &other.ip().to_string(), &other.port().to_string(), &bus_port];
    assert_eq!(node.connect().call(&meet), Reply::ok());
}

pub fn replicate(replica: &Node, primary: &Node) {
    let reply = replica.connect().call(&["CLUSTER", "REPLICATE", &id(primary)]);
    assert_eq!(reply, Reply::ok(), "CLUSTER REPLICATE");
}

fn wait_until_all_know(nodes: &[Node], count: usize) {
    for node in nodes {
        eventually("all know each other", || {
            let known = node.connect().run("CLUSTER NODES").text();
            let is_done = known.lines().count() == count && !known.contains("handshake");
            is_done.then_some(())
        });
    }
}

pub fn id(node: &Node) -> String {
    node.connect().run("CLUSTER MYID").text()
}

/// A field of CLUSTER INFO.
pub fn cluster_field(client: &mut Client, field: &str) -> String {
    let info = client.run("CLUSTER INFO").text();
    let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("CLUSTER INFO has no field {field}:\n{info}")).to_owned()
}

/// Who owns what by CLUSTER SLOTS: ranges of slots with the ids of the primary and of its replicas, which come in no order.
pub fn slots(node: &Node) -> Vec<String> {
    let owned = |range: &Reply| {
        let range = range.members();
        let mut ids: Vec<String> = range[2..].iter().map(|node| node.members()[2].text()).collect();
        ids[1..].sort();
        (range[0].integer(), range[1].integer(), ids.join(" "))
    };
    let answer = node.connect().run("CLUSTER SLOTS");
    let mut owned: Vec<(i64, i64, String)> = answer.members().iter().map(owned).collect();
    owned.sort();
    // Cores with ports of their own are listed apart.
    owned.dedup_by(|next, range| {
        let goes_on = range.1 + 1 == next.0 && range.2 == next.2;
        if goes_on {
            range.1 = next.1;
        }
        goes_on
    });
    owned.into_iter().map(|(first, last, ids)| format!("{first}-{last} {ids}")).collect()
}

/// Waits until the cluster serves, all replicas follow, and all agree on who owns what.
pub fn wait_until_settled(nodes: &[&Node]) {
    let is_linked = |node: &&Node| {
        let info = node.connect().run("INFO replication").text();
        info.contains("role:master") || info.contains("master_link_status:up")
    };
    eventually("the cluster serves, and all agree on it", || {
        // Who loads what its primary sends answers nothing about the cluster.
        if !nodes.iter().all(is_linked) {
            return None;
        }
        let expected = slots(nodes[0]);
        let is_settled = nodes.iter().all(|node| {
            let info = node.connect().run("CLUSTER INFO").to_string();
            info.contains("cluster_state:ok") && slots(node) == expected
        });
        let in_slots: usize = expected.iter().map(|range| range.split(' ').count() - 1).sum();
        (is_settled && in_slots >= nodes.len()).then_some(())
    });
}

pub fn is_primary(node: &Node) -> bool {
    node.info("role") == "master"
}

pub fn wait_until_primary(node: &Node) {
    eventually("the replica takes over", || is_primary(node).then_some(()));
}

/// Whether a replica follows this primary, the link being up.
pub fn follows(replica: &Node, primary: &Node) -> bool {
    let info = replica.connect().run("INFO replication").text();
    info.contains(&format!("master_port:{}\r\n", primary.port()))
        && info.contains("master_link_status:up")
}

pub fn wait_until_replica_of(replica: &Node, primary: &Node) {
    eventually("it follows the new primary", || follows(replica, primary).then_some(()));
}

/// `redis-cli --cluster`, which must succeed.
pub fn redis_cli_cluster(arguments: &[&str]) -> String {
    let mut command = Command::new("redis-cli");
    command.arg("--cluster").args(arguments);
    let mut process = Process::spawn(command);
    let status = process.wait();
    assert!(status.success(), "redis-cli --cluster {arguments:?}: {}", process.log());
    process.log()
}

pub fn address(node: &Node) -> String {
    node.address().to_string()
}

pub fn begin_move(from: &Node, to: &Node, first: u16, last: u16) {
    let (first, last) = (first.to_string(), last.to_string());
    let to = id(to);
    let order = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &first, &last, "NODE", &to];
    assert_eq!(from.connect().call(&order), Reply::ok());
}

/// The newest move that a node knows of, once it is over: how it ended, and why.
pub fn outcome(node: &Node) -> (String, String) {
    wait_until_no_move(node);
    let moves = node.connect().run("CLUSTER GETSLOTMIGRATIONS");
    let newest = &moves.members()[0];
    (newest.field("state").text(), newest.field("message").text())
}

pub fn wait_until_no_move(node: &Node) {
    eventually("no move is under way", || {
        let moves = node.connect().run("CLUSTER GETSLOTMIGRATIONS");
        let has_ended = |each: &Reply| {
            matches!(&*each.field("state").text(), "success" | "failed" | "cancelled")
        };
        moves.members().iter().all(has_ended).then_some(())
    })
}

/// An application that writes all over the slots through redis-py's RedisCluster until it is stopped.
pub struct Application(Process);

impl Application {
    /// `copies`: a write counts when WAIT has said that so many replicas have it; with 0 when it was answered.
    pub fn start(node: &Node, copies: usize) -> Application {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/python/redis_cluster.py");
        let mut python = Command::new("/usr/bin/python3");
        python.args([script, &node.port().to_string(), &copies.to_string()]);
        let mut application = Application(Process::spawn(python));
        application.wait_for_more();
        application
    }

    /// Waits until some more writes have been confirmed, one of them in each thousand of the slots.
    pub fn wait_for_more(&mut self) {
        let rounds = |log: String| log.matches("round").count();
        let before = rounds(self.0.log());
        eventually("the application goes on writing", || {
            assert!(self.0.is_running(), "it has failed:\n{}", self.0.log());
            // The round that was under way may have begun before.
            (rounds(self.0.log()) >= before + 2).then_some(())
        });
    }

    /// Ends it once it has found all that was confirmed.
    pub fn finds_all_that_was_confirmed(mut self) {
        self.0.signal(15);
        let status = self.0.wait();
        let log = self.0.log();
        assert!(status.success() && log.contains("all there"), "{log}");
    }
}
