//! Handshakes, through which an unknown node becomes a member.
//!
//! CLUSTER MEET gives an address. The node there has a random placeholder ID until it answers with
//! its own. Each side has its own handshake, and one may time out alone. So a node repeats its MEET
//! until the other shows that it knows the sender, by a second heartbeat on a link of its own: a
//! handshake sends only one. Valkey instead meets any member that has no link to it, which would
//! undo CLUSTER FORGET and CLUSTER RESET.

use super::heartbeat::HeartbeatKind;
use super::{LinkId, Machine};
use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::message::{Gossip, Header, NodeFlags, Ports};
use crate::state::Node;

/// The maximum number of handshakes in progress; further MEET senders must retry. It equals the
/// size of the largest clusters.
pub(super) const HANDSHAKES_MAX: usize = 1000;

impl Machine {
    /// Starts a handshake with the node at this address and returns its placeholder ID. `flags` are
    /// set in addition to HANDSHAKE. If a handshake with the address is already in progress, only
    /// adds the flags and returns `None`.
    pub(super) fn start_handshake(
        &mut self,
        ip: IpOrName,
        ports: Ports,
        flags: NodeFlags,
    ) -> Option<NodeId> {
        let is_same = |node: &Node| {
            node.is_in_handshake() && node.ip == Some(ip) && node.ports.bus == ports.bus
        };
        let under_way = self.state.nodes().find(|node| is_same(node)).map(|node| node.id);
        if let Some(under_way) = under_way {
            let node = self.state.node_mut(&under_way).expect("found");
            node.flags = node.flags.union(flags);
            return None;
        }
        let mut node = Node::new(self.random.id(), flags.union(NodeFlags::HANDSHAKE));
        node.ip = Some(ip);
        node.ports = ports;
        let id = node.id;
        self.insert_node(node);
        self.connect(id);
        Some(id)
    }

    /// Probes an address for an existing member, for example after a restart in which all nodes got
    /// new addresses. An unknown node that answers there does not become a member.
    pub fn search(&mut self, now_ms: u64, ip: IpOrName, ports: Ports) {
        self.advance_to(now_ms);
        if let Some(id) = self.start_handshake(ip, ports, NodeFlags::default()) {
            self.peer_mut(id).is_search = true;
        }
        self.settle();
    }

    /// Whether to accept a MEET from an unknown node. It is refused if too many handshakes are in
    /// progress, or if it is an unsolicited one from a forgotten Valkey node.
    pub(super) fn accepts_meet(&self, header: &Header, gossip: &Gossip) -> bool {
        // A Valkey node that finds itself forgotten sends an unsolicited MEET, with gossip about
        // other nodes. A node that was reset in order to be met again knows no other nodes.
        let is_unasked = self.state.forgotten.contains(&header.sender)
            && !header.is_ringfort
            && !gossip.nodes.is_empty();
        let met = self.state.nodes().filter(|node| node.is_in_handshake());
        !is_unasked && met.count() < HANDSHAKES_MAX
    }

    /// Whether the sender of a bus message is a node removed by CLUSTER FORGET that claims slots
    /// under a newer config epoch, which shows that Redis or Valkey nodes have readmitted it.
    pub(super) fn was_readmitted(&self, header: &Header) -> bool {
        self.state.forgotten.contains(&header.sender) && self.owns_by_newer_epoch(header)
    }

    /// Returns the ID of the node that answered on an outbound bus link, completing its handshake
    /// if it is new. If it is not the expected node, closes the link, corrects the recorded
    /// addresses and returns `None`.
    pub(super) fn recognise(&mut self, link: LinkId, header: &Header) -> Option<NodeId> {
        let expected = self.links[&link].node.expect("an outbound link has a node");
        if expected == header.sender {
            return Some(expected);
        }
        let answering = header.sender;
        let peer_ip = self.links[&link].peer_ip;
        let is_search = self.peers[&expected].is_search;
        let node = self.state.node(&expected).expect("a node's links are removed with it");
        if !node.is_in_handshake() {
            self.notice(format!(
                "Node {answering} answered at the address of {expected}, whose address is now unknown"
            ));
            self.lose_address(expected);
            if answering != self.my_id() && self.state.member(&answering).is_some() {
                self.move_node(answering, header.ip.unwrap_or(peer_ip), header.ports);
            }
            return None;
        }
        let was_to_be_met = node.flags.contains(NodeFlags::MEET);
        let is_known = self.state.node(&answering).is_some();
        if is_known || is_search || (!was_to_be_met && self.state.forgotten.contains(&answering)) {
            self.remove_node(expected);
            if is_known && answering != self.my_id() {
                self.move_node(answering, header.ip.unwrap_or(peer_ip), header.ports);
                // The node was to be met, so it may not know us yet.
                self.state
                    .node_mut(&answering)
                    .expect("known")
                    .flags
                    .set(NodeFlags::MEET, was_to_be_met);
            }
            return None;
        }
        if was_to_be_met {
            self.readmit(answering);
        }
        self.name_node(expected, header);
        self.update_from_header(answering, header);
        self.confirm_handshake(answering);
        Some(answering)
    }

    /// Completes a handshake by replacing the placeholder ID `placeholder` with the real ID of the
    /// sender of `header`.
    fn name_node(&mut self, placeholder: NodeId, header: &Header) {
        let mut peer = self.peers.remove(&placeholder).expect("each node has a peer entry");
        let mut node = self.state.remove(&placeholder).expect("the node exists");
        let role = NodeFlags::PRIMARY.union(NodeFlags::REPLICA);
        node.id = header.sender;
        node.shard_id = header.sender;
        node.flags = (node.flags - NodeFlags::HANDSHAKE) | (header.flags & role);
        if header.is_ringfort {
            // Even if the node sent the MEET, its own handshake may fail, and it would not know
            // this node. So keep sending it MEET until it confirms a success.
            node.flags.set(NodeFlags::MEET, true);
        }
        for link in [peer.link, peer.inbound].into_iter().flatten() {
            self.links.get_mut(&link).expect("a peer's links exist").node = Some(node.id);
        }
        peer.heard_ms = self.now_ms;
        self.notice(format!("Met node {}", node.id));
        self.note_number(peer.number, node.id);
        self.peers.insert(node.id, peer);
        self.state.insert(node);
        self.todo.note_node_change();
    }

    /// Shows a Ringfort node at once that this node knows it. Until our next ping, it would
    /// otherwise mistake a CLUSTER FORGET for a failed handshake, and meet us again.
    pub(super) fn confirm_handshake(&mut self, id: NodeId) {
        if self.peers[&id].is_ringfort {
            self.send_heartbeat_to(id, HeartbeatKind::Pong);
        }
    }
}
