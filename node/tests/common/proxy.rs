//! Helpers to start proxies in front of nodes.

use super::node::{Node, Start, eventually};
use super::replication::{Server, follow, wait_for_link, wait_until_caught_up};
use super::reply::Reply;
use super::sentinel::{self, GROUP, Settings};

/// Starts a proxy for the cluster of `nodes`, with `lines` as extra backend options.
pub fn proxy_for_cluster(nodes: &[Node], lines: &[&str]) -> Node {
    let cluster =
        nodes.iter().fold("cluster".to_owned(), |line, node| format!("{line} {}", node.address()));
    proxy(std::iter::once(cluster), lines)
}

/// Starts a proxy for independent servers, with `lines` as extra backend options.
pub fn proxy_for_servers(nodes: &[&Node], lines: &[&str]) -> Node {
    proxy(nodes.iter().map(|node| format!("server {}", node.address())), lines)
}

fn proxy(nodes: impl Iterator<Item = String>, lines: &[&str]) -> Node {
    let lines = nodes.chain(lines.iter().map(|line| line.to_string()));
    Start::proxy(&lines.collect::<Vec<_>>()).node()
}

/// Starts a proxy that divides the slots among groups of one node each. `lines` are extra
/// `--backend` options, such as `timeout 500`.
pub fn proxy_for_groups(nodes: &[&Node], lines: &[&str]) -> Node {
    let groups = nodes.iter().enumerate();
    proxy(groups.map(|(number, node)| format!("group {number} {}", node.address())), lines)
}

/// Waits until the proxy has no connection to `node`. Until then, the proxy cannot tell whether a
/// command sent to that node was executed.
pub fn wait_until_backend_down(proxy: &Node, node: &Node) {
    let address = format!("address={},connections=", node.address());
    eventually("the proxy notices that the node is down", || {
        let info = proxy.connect().run("INFO proxy").text();
        let connections = info.split(&address).nth(1).map(|rest| !rest.starts_with('0'));
        (connections != Some(true)).then_some(())
    });
}

/// Two groups. The second has a replica and a sentinel.
pub struct Groups {
    /// The second group's primary and its replica, and the first group's node.
    pub nodes: [Node; 3],
    sentinel: Node,
}

impl Groups {
    pub fn start(kind: Server) -> Groups {
        let nodes = [0; 3].map(|_| kind.start().configuration("").node());
        follow(&nodes[1], &nodes[0]);
        wait_for_link(&nodes[1]);
        let settings = Settings { down_after_ms: 60_000, ..Settings::with_quorum(1) };
        Groups { sentinel: sentinel::watch(Server::Ours(1), nodes[0].port(), &settings), nodes }
    }

    pub fn proxy(&self) -> Node {
        let sentinels = format!("sentinels {}", self.sentinel.address());
        let groups = [format!("group 0 {}", self.nodes[2].address()), format!("group 1 {GROUP}")];
        proxy(groups.into_iter(), &[&sentinels, "timeout 60000"])
    }

    /// Promotes the replica, and waits until `proxy` uses it. No client may write meanwhile.
    pub fn fail_over(&self, proxy: &Node) {
        let [old, new, _] = &self.nodes;
        wait_until_caught_up(old, new);
        let start = || self.sentinel.connect().call(&["SENTINEL", "FAILOVER", GROUP]);
        eventually("the failover starts", || (start() == Reply::ok()).then_some(()));
        let address = format!("address={},", new.address());
        eventually("the proxy uses the new primary", || {
            proxy.connect().run("INFO proxy").text().contains(&address).then_some(())
        });
    }
}
