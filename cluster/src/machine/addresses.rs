//! Keeps the nodes' addresses current.
//!
//! A node keeps its ID across a restart, but may return at another address, as containers do. The
//! new address comes from its own heartbeats, from gossip, or from resolving its host name.

use std::net::IpAddr;

use super::{Action, Machine};
use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::message::{NodeFlags, Ports};

impl Machine {
    /// Updates the address of cluster node `id` to `ip`, which its host name now resolves to,
    /// unless the node is connected.
    pub fn handle_resolved(&mut self, now_ms: u64, id: NodeId, ip: IpAddr) {
        self.advance_to(now_ms);
        if let Some(ports) =
            self.state.node(&id).filter(|node| !node.is_connected).map(|node| node.ports)
        {
            self.move_node(id, ip.into(), ports);
        }
        self.settle();
    }

    /// Updates a cluster node's address, and reconnects if its bus address has changed. If it is
    /// this node's primary, replication follows it to the new address.
    pub(super) fn move_node(&mut self, id: NodeId, ip: IpOrName, ports: Ports) {
        let node = self.state.node_mut(&id).expect("a member");
        if (node.ip, node.ports) == (Some(ip), ports) {
            return;
        }
        let has_moved = (node.ip, node.ports.bus) != (Some(ip), ports.bus);
        node.ip = Some(ip);
        node.ports = ports;
        node.flags.set(NodeFlags::NO_ADDRESS, false);
        self.todo.note_node_change();
        let port = ports.for_clients(self.config.tls_bus);
        self.notice(format!("Node {id} has moved to {ip}:{port}"));
        if has_moved {
            self.disconnect_peer(id);
            self.connect(id);
        }
        if self.myself().primary == Some(id) {
            self.follow_at_its_address(id);
        }
    }

    pub(super) fn lose_address(&mut self, id: NodeId) {
        self.disconnect_peer(id);
        let node = self.state.node_mut(&id).expect("a member");
        node.ip = None;
        node.flags.set(NodeFlags::NO_ADDRESS, true);
        self.todo.note_node_change();
    }

    pub(super) fn learn_own_ip(&mut self, ip: Option<IpAddr>) {
        self.has_learnt_ip = true;
        let ip = ip.map(IpOrName::Ip);
        if self.config.ip.is_none() && ip.is_some() && self.myself().ip != ip {
            self.state.myself_mut().ip = ip;
            self.todo.note_node_change();
        }
    }

    /// Tells the data workers to replicate from `primary` if its address is known. Called again
    /// once the address becomes known.
    pub(super) fn follow_at_its_address(&mut self, primary: NodeId) {
        // Until its first sync, this node has the data of its former shard, whose offsets mean
        // nothing to the new primary.
        let keeps_history = !self.state.awaits_sync;
        if let Some((ip, ports)) =
            self.state.node(&primary).and_then(|node| Some((node.ip?, node.ports)))
        {
            self.push(Action::Follow { primary, ip, ports, keeps_history });
        }
    }
}
