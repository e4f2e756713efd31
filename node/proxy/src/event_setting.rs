//! Gives `notify-keyspace-events` to the nodes that join a cluster, a ring or the groups.
//! Subscribers would otherwise silently miss the events of those nodes' keys.
//!
//! A proxy stores nothing, so it takes the value from the other nodes.

use std::sync::Arc;

use ringfort_resp::Value;
use ringfort_routing::cluster_slots::Address;
use ringfort_server::outgoing::ask;
use ringfort_server::tasks::{join_all, sleep_ms};
use ringfort_server::{notice, warning};

use super::Handle;
use super::backends::BackendTopology;
use super::config::EVENTS;
use super::routing::TopologyView;
use super::topology::{addresses, server_address};

const PERIOD_MS: u64 = 500;
const PATIENCE_MS: u64 = 1000;

/// Runs on worker 0 for the life of the process. At startup, all nodes count as new.
pub async fn watch(worker: Handle) {
    let shared = Arc::clone(&worker.borrow().shared);
    let mut known: Vec<Address> = Vec::new();
    loop {
        sleep_ms(&worker, PERIOD_MS).await;
        let nodes: Vec<Address> = match &**shared.view.current() {
            TopologyView::Cluster { ranges, .. } => addresses(ranges),
            TopologyView::Groups(primaries) => primaries.iter().flatten().cloned().collect(),
            // A ring's servers are fixed, so a single one never has others to agree with.
            TopologyView::Ring(alive) if alive.len() == 1 => return,
            TopologyView::Ring(alive) => live_servers(&shared.backends.kind, alive),
            TopologyView::Unknown => continue,
        };
        let new: Vec<&Address> = nodes.iter().filter(|node| !known.contains(node)).collect();
        let values = join_all(new.iter().map(|node| value_at(&worker, node))).await;
        let mut unset = Vec::new();
        for (node, value) in new.into_iter().zip(values) {
            // A node that does not answer is asked again.
            let Some(value) = value else { continue };
            known.push(node.clone());
            if value.is_empty() {
                unset.push(node);
            }
        }
        // A former primary may be the only node that has the value.
        if !unset.is_empty()
            && let Some(value) = common_value(&worker, &known).await
        {
            join_all(unset.iter().map(|node| set(&worker, node, &value))).await;
        }
        known.retain(|node| nodes.contains(node));
    }
}

/// Leaves out the ejected servers. One that returns may have restarted, so it counts as new.
fn live_servers(topology: &BackendTopology, alive: &[bool]) -> Vec<Address> {
    let BackendTopology::Ring { servers, .. } = topology else { return Vec::new() };
    let live = servers.iter().zip(alive).filter(|(_, is_alive)| **is_alive);
    live.map(|(server, _)| server_address(server)).collect()
}

async fn call(worker: &Handle, node: &Address, words: &[&[u8]]) -> Option<Value> {
    let target = worker.borrow().shared.target(node, 0);
    ask(worker, &target, words.iter().copied(), PATIENCE_MS).await.ok()
}

/// Returns `None` if the node does not answer. The value is empty if the node refuses CONFIG.
async fn value_at(worker: &Handle, node: &Address) -> Option<Vec<u8>> {
    let reply = call(worker, node, &[b"CONFIG", b"GET", EVENTS]).await?;
    Some(reply.members().get(1).and_then(Value::bytes).unwrap_or_default().to_vec())
}

/// Asks the `nodes` for their values, and returns the one that new nodes should get.
async fn common_value(worker: &Handle, nodes: &[Address]) -> Option<Vec<u8>> {
    let replies = join_all(nodes.iter().map(|node| value_at(worker, node))).await;
    let values: Vec<Vec<u8>> = replies.into_iter().flatten().collect();
    let value = prevailing(&values);
    if value.is_none() && values.iter().any(|value| !value.is_empty()) {
        warning!(
            "The backends differ in notify-keyspace-events, so subscribers may miss events; \
             CONFIG SET through the proxy sets it on all of them"
        );
    }
    value.map(<[u8]>::to_vec)
}

/// Returns the value of the nodes that have one, if they agree and are at least half of all nodes.
/// Otherwise an operator's setting for one node would spread to all whenever a proxy starts.
fn prevailing(values: &[Vec<u8>]) -> Option<&[u8]> {
    let set: Vec<&Vec<u8>> = values.iter().filter(|value| !value.is_empty()).collect();
    let first = *set.first()?;
    if set.len() * 2 < values.len() || set.iter().any(|value| *value != first) {
        return None;
    }
    Some(first.as_slice())
}

async fn set(worker: &Handle, node: &Address, value: &[u8]) {
    let reply = call(worker, node, &[b"CONFIG", b"SET", EVENTS, value]).await;
    let value = String::from_utf8_lossy(value);
    if reply.is_some_and(|reply| !reply.is_error()) {
        notice!("Set notify-keyspace-events to {value} on {node}, as on the other nodes");
    } else {
        warning!("Cannot set notify-keyspace-events to {value} on {node}; set it there directly");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(values: &[&str], expected: Option<&str>) {
        let values: Vec<Vec<u8>> = values.iter().map(|value| value.as_bytes().to_vec()).collect();
        assert_eq!(prevailing(&values), expected.map(str::as_bytes), "{values:?}");
    }

    #[test]
    fn a_value_prevails_if_half_of_the_nodes_have_it_and_none_has_another() {
        check(&["xE", ""], Some("xE"));
        check(&["", "xE", "xE"], Some("xE"));
        check(&["xE", "", ""], None);
        check(&["xE", "xE", "AK"], None);
        check(&["", ""], None);
    }
}
