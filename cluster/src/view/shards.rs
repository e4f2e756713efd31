//! CLUSTER SHARDS: each shard with its slots and all its nodes. If the primary has per-worker
//! ports, there is one entry per worker.

use std::collections::BTreeMap;

use ringfort_resp::Reply;
use ringfort_resp::slot::Slot;
use ringfort_sort::ColdSort;

use super::{View, plain_port, tls_port};
use crate::id::NodeId;
use crate::state::Node;

impl View<'_> {
    /// Writes the reply to CLUSTER SHARDS, ordered by shard ID, with each shard's primary first.
    pub fn write_shards(&self, reply: &mut Reply) {
        let mut shards: BTreeMap<NodeId, Vec<&Node>> = BTreeMap::new();
        for node in self.state.nodes().filter(|node| !node.is_in_handshake()) {
            shards.entry(node.shard_id).or_default().push(node);
        }
        let shards: Vec<_> = shards
            .into_iter()
            .map(|(id, mut nodes)| {
                nodes.cold_sort_by_key(|node| (node.is_replica(), node.id));
                let owner = nodes.iter().copied().find(|node| node.slots_len() > 0);
                let parts = owner.map_or_else(|| vec![Vec::new()], |owner| self.by_port(owner));
                (id, owner, nodes, parts)
            })
            .collect();
        reply.array(shards.iter().map(|(.., parts)| parts.len()).sum());
        for (id, owner, nodes, slots) in shards.iter().flat_map(|(id, owner, nodes, parts)| {
            parts.iter().map(move |slots| (id, owner, nodes, slots))
        }) {
            let port = |node| match (owner, slots.first()) {
                (Some(owner), Some((first, _))) => self.port_of(*first, owner, node),
                _ => plain_port(node),
            };
            reply.map(3);
            reply.field("slots").array(slots.len() * 2);
            for (first, last) in slots {
                reply.int(first.number().into());
                reply.int(last.number().into());
            }
            reply.field("nodes").array(nodes.len());
            nodes.iter().for_each(|node| self.write_member(reply, node, port(node)));
            reply.field("id").text(id.as_str());
        }
    }

    /// Returns a node's slot ranges, grouped by the port at which clients reach them.
    fn by_port(&self, owner: &Node) -> Vec<Vec<(Slot, Slot)>> {
        let mut ports: BTreeMap<u16, Vec<(Slot, Slot)>> = BTreeMap::new();
        for (first, last) in self.port_ranges(owner) {
            ports.entry(self.port_of(first, owner, owner)).or_default().push((first, last));
        }
        ports.into_values().collect()
    }

    fn write_member(&self, reply: &mut Reply, node: &Node, port: u16) {
        let offset = self.offset(node);
        let health = if node.has_failed() {
            "fail"
        } else if node.is_replica() && offset == 0 {
            "loading"
        } else {
            "online"
        };
        let has_port = node.ports.client > 0;
        let has_tls_port = node.ports.client_tls > 0;
        let host_name = &node.announced.host_name;
        let zone = &node.announced.availability_zone;
        let optional = [has_port, has_tls_port, !host_name.is_empty(), !zone.is_empty()];
        reply.map(6 + optional.into_iter().map(usize::from).sum::<usize>());
        reply.field("id").text(node.id.as_str());
        if has_port {
            reply.field("port").int(port.into());
        }
        if has_tls_port {
            reply.field("tls-port").int(tls_port(node).into());
        }
        reply.field("ip").text(&self.ip(node));
        reply.field("endpoint").text(&self.endpoint(node));
        if !host_name.is_empty() {
            reply.field("hostname").text(host_name);
        }
        reply.field("role").text(if node.is_replica() { "replica" } else { "master" });
        reply.field("replication-offset").int(offset as i64);
        reply.field("health").text(health);
        if !zone.is_empty() {
            reply.field("availability-zone").text(zone);
        }
    }
}
