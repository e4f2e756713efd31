//! Helpers to start and query Ringfort and Redis sentinels.

use super::node::{Node, Start, eventually};
use super::replication::Server;
use super::reply::Reply;

/// The name under which the sentinels monitor the primary.
pub const GROUP: &str = "group";

/// The test sentinels' `down-after-milliseconds`: long enough that a node on a busy machine is not
/// considered down.
pub const DOWN_AFTER_MS: u64 = 4000;

/// The configuration of a test sentinel: its quorum, its `down-after-milliseconds` and extra
/// configuration lines.
#[derive(Clone, Debug)]
pub struct Settings {
    pub quorum: usize,
    pub down_after_ms: u64,
    /// Extra lines for the sentinel's configuration file.
    pub lines: String,
}

impl Settings {
    pub fn with_quorum(quorum: usize) -> Settings {
        Settings { quorum, down_after_ms: DOWN_AFTER_MS, lines: String::new() }
    }
}

/// Starts a sentinel that monitors the primary on loopback port `port`.
pub fn watch(kind: Server, port: u16, settings: &Settings) -> Node {
    let start = match kind {
        Server::Ours(_) => Start::ringfort(1),
        Server::Redis => Start::redis(),
    };
    watch_as(start, port, settings)
}

pub fn watch_as(start: Start, port: u16, settings: &Settings) -> Node {
    let Settings { quorum, down_after_ms, lines } = settings;
    let text = format!(
        "# The first line stays.\nbind 127.0.0.1\nsentinel monitor {GROUP} 127.0.0.1 {port} {quorum}\n\
         sentinel down-after-milliseconds {GROUP} {down_after_ms}\nsentinel failover-timeout {GROUP} 30000\n{lines}"
    );
    let start = start.configuration(&text).keeping_configuration().words(&["--sentinel"]);
    start.node_after_log_line(&format!("+monitor master {GROUP}"))
}

/// Starts a primary and two replicas, returned in that order.
pub fn group(kind: Server) -> [Node; 3] {
    let primary = kind.start().configuration("").node();
    let replicas = [0; 2].map(|_| {
        let replica = kind.start().configuration("").node();
        super::replication::follow(&replica, &primary);
        super::replication::wait_for_link(&replica);
        replica
    });
    let [one, other] = replicas;
    [primary, one, other]
}

pub fn ask(sentinel: &Node, question: &str) -> Reply {
    sentinel.connect().run(&format!("SENTINEL {question} {GROUP}"))
}

/// Returns the primary's port according to `sentinel`.
pub fn primary_port(sentinel: &Node) -> u16 {
    ask(sentinel, "GET-MASTER-ADDR-BY-NAME").texts()[1].parse().expect("a port")
}

/// Waits until each sentinel knows all other sentinels and `replicas` replicas.
pub fn wait_until_met(sentinels: &[&Node], replicas: usize) {
    for sentinel in sentinels {
        eventually("the sentinels know each other and the replicas", || {
            let others = ask(sentinel, "SENTINELS").members().len();
            let known = ask(sentinel, "REPLICAS").members().len();
            let ready = ask(sentinel, "CKQUORUM");
            ((others, known) == (sentinels.len() - 1, replicas) && !ready.is_error()).then_some(())
        });
    }
}

/// Waits until all sentinels agree on a primary other than the one on `old_port`, and returns its
/// port.
pub fn wait_for_switch(sentinels: &[&Node], old_port: u16) -> u16 {
    eventually("the sentinels agree on another primary", || {
        let ports: Vec<u16> = sentinels.iter().map(|sentinel| primary_port(sentinel)).collect();
        let is_agreed = ports[0] != old_port && ports.iter().all(|port| *port == ports[0]);
        is_agreed.then_some(ports[0])
    })
}

/// Waits until the node replicates the primary on `port`. Reconnects each time, because sentinels
/// disconnect the clients of a node that they reconfigure.
pub fn wait_until_follows(node: &Node, port: u16) {
    eventually("the node replicates the new primary", || {
        let mut client = node.try_connect().ok()?;
        let info = client.try_call(&["INFO", "replication"]).ok()?.text();
        let follows = info.contains(&format!("master_port:{port}\r\n"));
        (follows && info.contains("master_link_status:up")).then_some(())
    });
}

/// Waits until a client can write to the node.
pub fn wait_until_writable(node: &Node) {
    eventually("the node accepts writes", || {
        let mut client = node.try_connect().ok()?;
        let reply = client.try_call(&["SET", "after", "failover"]).ok()?;
        (reply == Reply::ok()).then_some(())
    });
}
