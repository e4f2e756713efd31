//! Heartbeats: pings and pongs. They detect which nodes are alive, introduce new nodes, and carry
//! each node's own state.
//!
//! **Pings.** A node is pinged when, according to gossip, no member has had a pong from it for half
//! the node timeout. One more node is pinged at random each second. Redis nodes all notice the same
//! silence at the same moment and ping together. Ringfort nodes ping each other up to a quarter of
//! the timeout earlier, by a random amount for each pair, so the first pong saves the others most
//! of their pings.
//!
//! **Unknown senders.** The cluster bus has no authentication, so any host that can reach the port
//! can send messages. This node does little for a sender that is not a member:
//!
//! - The sender becomes a member only if it answers at the address that it announces.
//! - Its gossip about other nodes is ignored. Its heartbeats repeat that gossip once it is a
//!   member.
//! - There are limits on its links (`links`), on handshakes in progress (`handshake`), and, in
//!   `node/control`, on buffered bytes (`bus`) and on connections being opened (`connecting`).
//!   Log lines about such senders are rate-limited too.

use super::{Action, LinkId, Machine, Peer, gossip};
use crate::id::NodeId;
use crate::message::{Body, Gossip, Header, NodeFlags};
use crate::state::Node;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeartbeatKind {
    Ping,
    Pong,
    Meet,
}

/// An action that the cluster's periodic check finds due for another node, such as connecting,
/// pinging or marking it `PFAIL`.
enum PeerAction {
    /// Remove the cluster node, because its handshake has timed out.
    GiveUp,
    Connect,
    /// Resolve the node's host name, because its address may have changed.
    LookUp,
    /// Reopen the cluster bus link to the node, because the link may be broken even though the node
    /// is healthy.
    Reconnect,
    Ping,
    /// Mark the node as `PFAIL`: it has not answered for the node timeout.
    Suspect,
}

/// How many cluster nodes are sampled for the periodic random ping. The one that has been silent
/// longest is pinged.
const RANDOM_PICKS: usize = 5;
const RANDOM_PING_TICKS: u64 = 10;

/// How long a cluster node must be unreachable before its host name is resolved anew. The lookup is
/// then repeated after each node timeout.
const LOST_MS: u64 = 1000;
/// A handshake times out after the node timeout, but no sooner than this.
const HANDSHAKE_MS_MIN: u64 = 1000;
/// The maximum number of attempts to connect to one node within the node timeout.
const CONNECTS_PER_TIMEOUT: u64 = 20;

impl Machine {
    /// The periodic check of all other nodes: connects, pings and suspects them as due.
    pub(super) fn check_nodes(&mut self) {
        let mut due = Vec::new();
        let mut next_ms = self.next_tick_ms;
        for (node, peer) in self.state.nodes().zip(self.peers.values()) {
            if !node.flags.contains(NodeFlags::MYSELF) {
                self.examine(node, peer, |action| due.push((node.id, action)));
                if let Some(fails_ms) = self.fails_ms(node, peer)
                    && !node.is_suspect()
                {
                    next_ms = next_ms.min(fails_ms.max(self.now_ms + 1));
                }
            }
        }
        self.next_tick_ms = next_ms;
        let mut suspects = Vec::new();
        for (id, action) in due {
            match action {
                PeerAction::GiveUp => self.remove_node(id),
                PeerAction::Connect => self.connect(id),
                PeerAction::LookUp => {
                    self.peer_mut(id).looked_up_ms = Some(self.now_ms);
                    let host_name =
                        self.state.node(&id).expect("a member").announced.host_name.clone();
                    self.push(Action::Resolve { node: id, host_name });
                }
                PeerAction::Reconnect => self.disconnect_peer(id),
                PeerAction::Ping => self.send_heartbeat_to(id, HeartbeatKind::Ping),
                PeerAction::Suspect => suspects.push(id),
            }
        }
        self.suspect(suspects);
        if self.pings_at_random && self.ticks.is_multiple_of(RANDOM_PING_TICKS) {
            self.ping_one_at_random();
        }
    }

    /// Calls `needs` with each action that is due for `node`.
    fn examine(&self, node: &Node, peer: &Peer, mut needs: impl FnMut(PeerAction)) {
        let timeout_ms = self.config.node_timeout_ms;
        let age_ms = |since_ms: u64| self.now_ms.saturating_sub(since_ms);
        let handshake_ms = timeout_ms.max(HANDSHAKE_MS_MIN);
        if node.is_in_handshake() && age_ms(peer.since_ms) > handshake_ms {
            return needs(PeerAction::GiveUp);
        }
        if !node.is_suspect()
            && self.fails_ms(node, peer).is_some_and(|fails_ms| self.now_ms >= fails_ms)
        {
            needs(PeerAction::Suspect);
        }
        let is_lost = !node.is_connected
            && node.ping_sent_ms.is_some_and(|since_ms| age_ms(since_ms) > LOST_MS);
        let may_look_up = peer.looked_up_ms.is_none_or(|last_ms| age_ms(last_ms) > timeout_ms);
        // A host name that is used as the address is already resolved on every connection.
        let has_name = node.ip.is_some_and(|ip| ip.is_name());
        if is_lost && may_look_up && !has_name && !node.announced.host_name.is_empty() {
            needs(PeerAction::LookUp);
        }
        let Some(link) = peer.link else {
            let retry_ms = (timeout_ms / CONNECTS_PER_TIMEOUT).max(super::TICK_MS);
            if node.ip.is_some()
                && peer.connect_tried_ms.is_none_or(|tried_ms| age_ms(tried_ms) >= retry_ms)
            {
                needs(PeerAction::Connect);
            }
            return;
        };
        let waits_ms = node.ping_sent_ms.map(age_ms);
        // A node that is busy with Pub/Sub messages may answer slowly, but not this slowly.
        let is_stuck = waits_ms.is_some_and(|waits_ms| {
            (waits_ms > timeout_ms / 2 && age_ms(peer.heard_ms) > timeout_ms / 2)
                || waits_ms > 2 * timeout_ms
        });
        if is_stuck && age_ms(self.links[&link].since_ms) > timeout_ms / 2 {
            return needs(PeerAction::Reconnect);
        }
        // The node answers but may not know us, so meet it again on a new link. Its own handshake
        // must have timed out by then, or the MEET would start no new one.
        if node.flags.contains(NodeFlags::MEET)
            && node.is_connected
            && node.ping_sent_ms.is_none()
            && age_ms(self.links[&link].since_ms) > handshake_ms + handshake_ms / 2
        {
            return needs(PeerAction::Reconnect);
        }
        let is_due = match node.ping_sent_ms {
            None => {
                let eagerness = if peer.is_ringfort { u64::from(peer.eagerness) } else { 0 };
                let early_ms = timeout_ms / 4 * eagerness / 256;
                age_ms(node.pong_received_ms.unwrap_or(0)) > timeout_ms / 2 - early_ms
                    || self.asks_whether_still_primary(node, peer)
                    || self.asks_about_awaited_keys(node)
                    || self.lacks_imported_keys(node)
            }
            Some(_) => self.is_paused_for(node.id),
        };
        if is_due && node.is_connected {
            needs(PeerAction::Ping);
        }
    }

    /// Returns the time at which a cluster node becomes `PFAIL`: one node timeout after the pending
    /// ping or its last message, whichever is later. `None` if no ping is pending or it is in its
    /// handshake.
    fn fails_ms(&self, node: &Node, peer: &Peer) -> Option<u64> {
        let silent_since_ms = node.ping_sent_ms?.max(peer.heard_ms);
        (!node.is_in_handshake()).then_some(silent_since_ms + self.config.node_timeout_ms + 1)
    }

    fn ping_one_at_random(&mut self) {
        let mut oldest: Option<&Node> = None;
        let starts: [NodeId; RANDOM_PICKS] = std::array::from_fn(|_| self.random_start());
        for first in starts {
            let picked = self.state.nodes_from(&first).next().expect("a node knows itself");
            let is_idle =
                picked.is_connected && picked.ping_sent_ms.is_none() && !picked.is_in_handshake();
            if is_idle
                && oldest.is_none_or(|oldest| picked.pong_received_ms < oldest.pong_received_ms)
            {
                oldest = Some(picked);
            }
        }
        if let Some(id) = oldest.map(|node| node.id) {
            self.send_heartbeat_to(id, HeartbeatKind::Ping);
        }
    }

    /// Sends a heartbeat on the outbound cluster bus link to node `id`, if there is one, and
    /// records when a ping was sent. The first ping on a link to a node that is to be met becomes a
    /// MEET.
    pub(super) fn send_heartbeat_to(&mut self, id: NodeId, kind: HeartbeatKind) {
        let now_ms = self.now_ms;
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(link) = peer.link else { return };
        let node = self.state.node_mut(&id).expect("each peer is a node");
        let is_to_be_met = node.flags.contains(NodeFlags::MEET) && kind != HeartbeatKind::Pong;
        let known = self.links.get_mut(&link).expect("a peer's links exist");
        let is_first = is_to_be_met && !std::mem::replace(&mut known.has_met, true);
        let kind = match kind {
            HeartbeatKind::Pong => HeartbeatKind::Pong,
            HeartbeatKind::Ping | HeartbeatKind::Meet if is_first => HeartbeatKind::Meet,
            HeartbeatKind::Ping | HeartbeatKind::Meet => HeartbeatKind::Ping,
        };
        if kind != HeartbeatKind::Pong {
            // The next pong may answer a ping that is already in flight.
            if node.ping_sent_ms.is_none() {
                peer.asked_ms = now_ms;
            }
            node.ping_sent_ms = Some(now_ms);
        }
        self.send_heartbeat(link, kind);
    }

    /// Sends a PING, PONG or MEET with gossip on a cluster bus link, unless the link has been
    /// closed in the meantime.
    pub(super) fn send_heartbeat(&mut self, link: LinkId, kind: HeartbeatKind) {
        if !self.links.contains_key(&link) {
            return;
        }
        let gossip = self.gossip_for(link);
        let body = match kind {
            HeartbeatKind::Ping => Body::Ping(gossip),
            HeartbeatKind::Pong => Body::Pong(gossip),
            HeartbeatKind::Meet => Body::Meet(gossip),
        };
        self.send(link, body);
    }

    /// Handles a PING, PONG or MEET from a member or an unknown node, and answers a PING or MEET.
    pub(super) fn handle_heartbeat(
        &mut self,
        link: LinkId,
        kind: HeartbeatKind,
        header: &Header,
        gossip: Gossip,
    ) {
        let known = self.links.get_mut(&link).expect("the message arrived on this link");
        known.reads_names_only = gossip::has_names_only(&gossip);
        let reads_names_only = known.reads_names_only;
        let is_inbound = known.is_inbound;
        let peer_ip = known.peer_ip;
        let local_ip = known.local_ip;
        let knows_us = std::mem::replace(&mut known.has_heartbeat, true) && is_inbound;
        // Only a node that was given our address sends MEET, so the link's local address is ours.
        // After a restart the address may have changed, and the first ping reveals it.
        if kind == HeartbeatKind::Meet || (kind == HeartbeatKind::Ping && !self.has_learnt_ip) {
            self.learn_own_ip(local_ip);
        }
        let mut sender = self.state.member(&header.sender).map(|node| node.id);
        if header.sender == self.my_id() {
            sender = None;
        }
        if !is_inbound {
            sender = self.recognise(link, header);
            if sender.is_none() {
                return;
            }
        }
        if let Some(id) = sender {
            self.peer_mut(id).reads_names_only = reads_names_only;
            let flags = &mut self.state.node_mut(&id).expect("a member").flags;
            if knows_us && flags.contains(NodeFlags::MEET) {
                flags.set(NodeFlags::MEET, false);
                // Our first confirmation may have arrived before the node's handshake ended.
                self.confirm_handshake(id);
            }
            if !is_inbound && kind == HeartbeatKind::Pong {
                if header.outvotes {
                    self.withdraw_claim();
                }
                self.handle_answer(id);
            }
            if !self.is_stale_message(id, header) {
                if is_inbound && kind != HeartbeatKind::Pong {
                    self.move_node(id, header.ip.unwrap_or(peer_ip), header.ports);
                }
                if self.apply_claims(link, id, header) {
                    let told_shard = gossip.shard_id();
                    self.apply_gossip(id, gossip);
                    self.follow_new_leader(id, told_shard, header);
                    self.undo_empty_takeover(id, header);
                }
            }
        } else if kind == HeartbeatKind::Meet && self.accepts_meet(header, &gossip)
            || self.was_readmitted(header)
        {
            // The sender becomes a member if it answers at the address it announces.
            self.readmit(header.sender);
            self.start_handshake(header.ip.unwrap_or(peer_ip), header.ports, NodeFlags::default());
        }
        // The pong must follow any UPDATE, because the sender treats it as confirmation: see
        // `confirmation`.
        if kind != HeartbeatKind::Pong && self.links.contains_key(&link) {
            let outvotes =
                header.is_unconfirmed && self.state.last_vote_epoch >= header.config_epoch;
            let gossip = self.gossip_for(link);
            self.send_with(link, Body::Pong(gossip), |header| header.outvotes = outvotes);
            if let Some(peer) = sender.and_then(|id| self.peers.get_mut(&id)) {
                peer.greeted_ms.get_or_insert(self.now_ms);
            }
        }
    }

    /// Records a pong on the outbound link to node `id`, which shows that the node is alive.
    fn handle_answer(&mut self, id: NodeId) {
        let now_ms = self.now_ms;
        let peer = self.peers.get_mut(&id).expect("each node has a peer entry");
        peer.answered_ms = Some(peer.asked_ms);
        let is_recognised = peer.greeted_ms.is_some_and(|greeted_ms| peer.asked_ms > greeted_ms);
        if let Some(link) = peer.link.and_then(|link| self.links.get_mut(&link)) {
            link.is_recognised |= is_recognised;
        }
        let node = self.state.node_mut(&id).expect("a member");
        node.pong_received_ms = Some(now_ms);
        node.ping_sent_ms = None;
        self.clear_failure(id);
    }

    pub(super) fn disconnect_peer(&mut self, id: NodeId) {
        if let Some(link) = self.peer_mut(id).link {
            self.disconnect(link);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::handshake::HANDSHAKES_MAX;
    use crate::machine::{Config, DataFacts};
    use crate::message::{GossipNode, Message, Ports};
    use crate::state::ClusterState;

    /// Delivers a MEET, or a PING if `is_meet` is `false`, from an unknown sender with bus port
    /// `bus` and gossip about many invented nodes. Then runs the timers.
    fn tell(machine: &mut Machine, link: LinkId, is_meet: bool, bus: u16) {
        let node = |number: u16| {
            let mut id = [9; 20];
            id[..2].copy_from_slice(&number.to_be_bytes());
            Node::new(NodeId::from_random(id), NodeFlags::PRIMARY)
        };
        let stranger =
            Machine::new(ClusterState::new(node(0)), Config::default(), DataFacts::default(), 2, 0);
        let mut header = stranger.header();
        header.ports.bus = bus;
        let invented = (1..500).map(|number| GossipNode {
            ip: Some([10, 0, 0, 1].into()),
            ports: Ports { client: number, client_tls: 0, bus: number },
            ..stranger.entry(&node(number))
        });
        let gossip = Gossip { nodes: invented.collect(), extensions: Vec::new() };
        let body = if is_meet { Body::Meet(gossip) } else { Body::Ping(gossip) };
        machine.handle_message(1, link, Message { header, body });
        machine.tick(200);
    }

    fn connects(machine: &mut Machine) -> Vec<u16> {
        let actions = std::iter::from_fn(|| machine.poll_action());
        let ports = actions.filter_map(|action| match action {
            Action::Connect { bus_port, .. } => Some(bus_port),
            _ => None,
        });
        ports.collect()
    }

    /// Regression: a MEET from an unknown node starts a handshake with that node only, not with the
    /// nodes in its gossip. A PING starts none, and the number of handshakes is limited.
    #[test]
    fn gossip_from_an_unknown_node_is_ignored() {
        let myself = Node::new(NodeId::from_random([1; 20]), NodeFlags::PRIMARY);
        let mut machine =
            Machine::new(ClusterState::new(myself), Config::default(), DataFacts::default(), 1, 0);
        let link = machine.accept(0, [127, 0, 0, 1].into(), [127, 0, 0, 1].into());
        tell(&mut machine, link, false, 7000);
        assert_eq!((connects(&mut machine), machine.state.nodes_len()), (vec![], 1));
        tell(&mut machine, link, true, 7000);
        assert_eq!((connects(&mut machine), machine.state.nodes_len()), (vec![7000], 2));
        for port in 1..1100 {
            tell(&mut machine, link, true, port);
        }
        assert_eq!(machine.state.nodes_len(), 1 + HANDSHAKES_MAX);
    }
}
