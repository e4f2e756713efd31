//! Helpers to start proxies in front of nodes.

use super::node::{Node, Start, eventually};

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
