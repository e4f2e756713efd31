//! Helpers to build clusters of Ringfort and Redis nodes, query slot ownership, and run an
//! application that writes through redis-py's cluster client during a test.

use std::process::Command;
use std::time::{Duration, Instant};

use super::client::Client;
use super::node::{Node, Process, Start, eventually, field_in};
use super::ports::free_port;
use super::replication::Server;
use super::reply::Reply;

/// The `cluster-node-timeout` of test clusters: longer than a node usually stalls on a busy
/// machine.
const NODE_TIMEOUT_MS: &str = "4000";

/// Configures a node in cluster mode that has not joined a cluster yet.
pub fn member(kind: Server) -> Start {
    in_cluster_mode(kind.start())
}

/// Like [`member`], for any server.
pub fn in_cluster_mode(start: Start) -> Start {
    let bus_port = free_port().to_string();
    let start = start.words(&["--cluster-enabled", "yes"]).option("--cluster-port", &bus_port);
    // Redis omits a replica from CLUSTER SLOTS until it has received some replication data.
    let start = start.option("--repl-ping-replica-period", "1").in_memory();
    start.option("--cluster-node-timeout", NODE_TIMEOUT_MS)
}

pub fn members(kinds: &[Server]) -> Vec<Node> {
    kinds.iter().map(|kind| member(*kind).node()).collect()
}

/// The kind of server that cluster tests start by default: Ringfort with a single worker, because
/// they start many nodes.
pub const OURS: Server = Server::Ours(1);

/// Starts a cluster whose slots are divided evenly among `primaries`. Each replica is given as
/// `(kind, index of its primary)`. Returns the primaries, then the replicas.
pub fn cluster(primaries: &[Server], replicas: &[(Server, usize)]) -> Vec<Node> {
    let kinds = primaries.iter().copied().chain(replicas.iter().map(|(kind, _)| *kind));
    let nodes = members(&kinds.collect::<Vec<_>>());
    let followed: Vec<usize> = replicas.iter().map(|(_, primary)| *primary).collect();
    join(&nodes, &followed);
    nodes
}

/// Joins fresh nodes into a cluster and waits until it is up. The last `followed.len()` nodes
/// become replicas, each of the node whose index `followed` gives. The others share the slots
/// evenly.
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

/// Adds a shard without slots to the cluster of `nodes`, and waits until all know its roles.
pub fn add_empty_shard(nodes: &[Node], primary: &Node, replica: &Node) {
    meet(primary, &nodes[0]);
    meet(replica, &nodes[0]);
    let all: Vec<&Node> = nodes.iter().chain([primary, replica]).collect();
    wait_until_all_know(all.iter().copied(), all.len());
    replicate(replica, primary);
    wait_until_replica_of(replica, primary);
    let role = format!("slave {}", id(primary));
    for node in all {
        eventually("the node knows of the replica", || {
            node.connect().run("CLUSTER NODES").text().contains(&role).then_some(())
        });
    }
}

pub fn wait_until_all_know<'a>(nodes: impl IntoIterator<Item = &'a Node>, count: usize) {
    for node in nodes {
        eventually("all nodes know each other", || {
            let known = node.connect().run("CLUSTER NODES").text();
            let is_done = known.lines().count() == count && !known.contains("handshake");
            is_done.then_some(())
        });
    }
}

pub fn id(node: &Node) -> String {
    node.connect().run("CLUSTER MYID").text()
}

/// Returns a field of CLUSTER INFO.
pub fn cluster_field(client: &mut Client, field: &str) -> String {
    let info = client.run("CLUSTER INFO").text();
    let value = field_in(&info, field);
    value.unwrap_or_else(|| panic!("CLUSTER INFO has no field {field}:\n{info}")).to_owned()
}

/// Returns the node's CLUSTER SLOTS as sorted lines: a slot range, the primary's ID, and the sorted
/// replica IDs.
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
    // Merge adjacent ranges: with per-worker ports, each worker's slots are listed separately.
    owned.dedup_by(|next, range| {
        let goes_on = range.1 + 1 == next.0 && range.2 == next.2;
        if goes_on {
            range.1 = next.1;
        }
        goes_on
    });
    owned.into_iter().map(|(first, last, ids)| format!("{first}-{last} {ids}")).collect()
}

/// Waits until the cluster state is ok, all replicas are connected, and all nodes agree on slot
/// ownership.
pub fn wait_until_settled(nodes: &[&Node]) {
    let is_linked = |node: &&Node| {
        let info = node.connect().run("INFO replication").text();
        info.contains("role:master") || info.contains("master_link_status:up")
    };
    eventually("the cluster is up and all nodes agree on the slots", || {
        // A replica that is loading a full sync rejects CLUSTER commands.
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

/// Promotes `replica` with CLUSTER FAILOVER, which is repeated if it times out.
pub fn fail_over_to(replica: &Node) {
    let mut asked_at = None::<Instant>;
    eventually("the replica takes over", || {
        if asked_at.is_none_or(|at| at.elapsed() > Duration::from_secs(6)) {
            replica.connect().run("CLUSTER FAILOVER");
            asked_at = Some(Instant::now());
        }
        is_primary(replica).then_some(())
    });
}

/// Returns true if `replica` replicates `primary` and the link is up.
pub fn follows(replica: &Node, primary: &Node) -> bool {
    let info = replica.connect().run("INFO replication").text();
    info.contains(&format!("master_port:{}\r\n", primary.port()))
        && info.contains("master_link_status:up")
}

pub fn wait_until_replica_of(replica: &Node, primary: &Node) {
    eventually("the node replicates the new primary", || follows(replica, primary).then_some(()));
}

/// Runs `redis-cli --cluster`, asserts that it succeeds, and returns its output.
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

/// Waits for all slot migrations on the node to end. Returns the state and message of the newest
/// one.
pub fn outcome(node: &Node) -> (String, String) {
    wait_until_no_migration(node);
    let moves = node.connect().run("CLUSTER GETSLOTMIGRATIONS");
    let newest = &moves.members()[0];
    (newest.field("state").text(), newest.field("message").text())
}

pub fn wait_until_no_migration(node: &Node) {
    eventually("no slot migration is in progress", || {
        let moves = node.connect().run("CLUSTER GETSLOTMIGRATIONS");
        let has_ended = |each: &Reply| {
            matches!(&*each.field("state").text(), "success" | "failed" | "cancelled")
        };
        moves.members().iter().all(has_ended).then_some(())
    })
}

/// A Python process that writes to all slots through redis-py's `RedisCluster` until it is stopped.
pub struct Application(Process);

impl Application {
    /// Starts a Python client that keeps writing to the cluster of `node`. A write counts as
    /// confirmed once WAIT reports `copies` replicas, or on its reply if `copies` is 0.
    pub fn start(node: &Node, copies: usize) -> Application {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/python/redis_cluster.py");
        let mut python = Command::new("/usr/bin/python3");
        python.args([script, &node.port().to_string(), &copies.to_string()]);
        let mut application = Application(Process::spawn(python));
        application.wait_for_more();
        application
    }

    /// Waits until the background cluster client has tried more writes, at least one per thousand
    /// slots.
    pub fn wait_for_more(&mut self) {
        self.wait_for_rounds("round");
    }

    /// Like [`Application::wait_for_more`], until all of those writes are confirmed.
    pub fn wait_until_served(&mut self) {
        self.wait_for_rounds("round: complete");
    }

    fn wait_for_rounds(&mut self, line: &str) {
        let rounds = |log: String| log.matches(line).count();
        let before = rounds(self.0.log());
        eventually("the application keeps writing", || {
            assert!(self.0.is_running(), "the application failed:\n{}", self.0.log());
            // The current pass may have started before this call, so wait for two.
            (rounds(self.0.log()) >= before + 2).then_some(())
        });
    }

    /// Stops the background cluster client, and asserts that it can read back every write that was
    /// confirmed to it.
    pub fn assert_confirmed_writes_survive(mut self) {
        self.0.signal(15);
        let status = self.0.wait();
        let log = self.0.log();
        assert!(status.success() && log.contains("all there"), "{log}");
    }
}
