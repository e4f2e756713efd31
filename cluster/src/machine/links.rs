//! Connections to other nodes (links), and sending messages on them.
//!
//! Each node opens a link to every other node and sends its pings there. Pongs return on the same
//! link. So each pair of nodes has two links.

use std::net::IpAddr;

use super::heartbeat::HeartbeatKind;
use super::{Action, Machine};
use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::message::{Body, Header, Message, NodeFlags};

/// The maximum number of inbound links whose sender is not known to be a member. All nodes of a
/// cluster may connect at once to one that has just started, but they soon identify themselves.
const UNIDENTIFIED_MAX: usize = 200;

/// The minimum interval between warnings about too many cluster bus links from unidentified
/// senders.
const WARNING_INTERVAL_MS: u64 = 60_000;

/// Identifies one connection of the cluster bus. IDs are not reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(u64);

/// The state of one cluster bus connection.
#[derive(Debug)]
pub(super) struct Link {
    /// The node at the other end of the cluster bus link, or `None` until it is identified.
    pub(super) node: Option<NodeId>,
    pub(super) is_inbound: bool,
    pub(super) is_up: bool,
    pub(super) since_ms: u64,
    pub(super) peer_ip: IpOrName,
    /// The local address of the connection, at which the other end reaches this node.
    pub(super) local_ip: Option<IpAddr>,
    pub(super) reads_extensions: bool,
    /// Whether the node at the other end of the bus link supports no heartbeat extension but the
    /// host name, like Redis 7.0. See [`super::gossip::has_names_only`].
    pub(super) reads_names_only: bool,
    /// Whether the node at the other end of this bus link is known to associate it with this node:
    /// it has answered a ping sent after it learned this node's ID.
    pub(super) is_recognised: bool,
    /// Whether a MEET has been sent on this link. Valkey 8.0 crashes if a second one arrives during
    /// its handshake.
    pub(super) has_met: bool,
    /// Whether a heartbeat has arrived on this link.
    pub(super) has_heartbeat: bool,
}

/// Returns the type number that a cluster bus message has in the wire format.
pub fn number_of(body: &Body) -> usize {
    match body {
        Body::Ping(_) => 0,
        Body::Pong(_) => 1,
        Body::Meet(_) => 2,
        Body::Fail(_) => 3,
        Body::Publish { .. } => 4,
        Body::AuthRequest => 5,
        Body::AuthAck => 6,
        Body::Update { .. } => 7,
        Body::ManualFailoverStart => 8,
        // These use the type that Redis and Valkey use for module messages.
        Body::GrantSlots { .. } | Body::EndMove { .. } => 9,
        Body::PublishShard { .. } => 10,
        Body::AuthNack { .. } => 11,
    }
}

impl Machine {
    /// Registers an inbound cluster bus connection, and returns the link ID to pass with its
    /// messages. Closes the oldest unidentified link if there are too many.
    pub fn accept(&mut self, now_ms: u64, peer_ip: IpAddr, local_ip: IpAddr) -> LinkId {
        self.advance_to(now_ms);
        self.limit_unidentified_links();
        let link = Link {
            is_inbound: true,
            is_up: true,
            local_ip: Some(local_ip),
            ..self.new_link(peer_ip.into())
        };
        self.insert_link(link)
    }

    /// Closes the oldest link whose sender is still unknown, if there are too many such links.
    fn limit_unidentified_links(&mut self) {
        let unidentified =
            self.links.iter().filter(|(_, link)| link.is_inbound && link.node.is_none());
        let unidentified: Vec<_> = unidentified.map(|(id, link)| (*id, link.peer_ip)).collect();
        if unidentified.len() < UNIDENTIFIED_MAX {
            return;
        }
        let (oldest, peer_ip) = unidentified[0];
        self.disconnect(oldest);
        if self.links_warned_ms.is_none_or(|told_ms| self.now_ms >= told_ms + WARNING_INTERVAL_MS) {
            self.links_warned_ms = Some(self.now_ms);
            self.warning(format!(
                "More than {UNIDENTIFIED_MAX} cluster bus connections are from unknown nodes, including one from \
                 {peer_ip}; closing the oldest"
            ));
        }
    }

    /// Reports that an outbound cluster bus link has been established, and sends the first PING or
    /// MEET on it. `local_ip` is the address of its local end.
    pub fn link_up(&mut self, now_ms: u64, link: LinkId, local_ip: IpAddr) {
        self.advance_to(now_ms);
        let Some(known) = self.links.get_mut(&link).filter(|link| !link.is_inbound) else { return };
        known.is_up = true;
        known.since_ms = now_ms;
        known.local_ip = Some(local_ip);
        let id = known.node.expect("an outbound link has a node");
        let node = self.state.node_mut(&id).expect("a node's links are removed with it");
        node.is_connected = true;
        let waiting_since = node.ping_sent_ms;
        let kind = if node.flags.contains(NodeFlags::MEET) {
            HeartbeatKind::Meet
        } else {
            HeartbeatKind::Ping
        };
        self.send_heartbeat_to(id, kind);
        // A pong on this new link cannot answer an earlier ping.
        self.peer_mut(id).asked_ms = now_ms;
        // Keep the earlier time: the node has been silent at least since the last link broke.
        let node = self.state.node_mut(&id).expect("the node exists");
        node.ping_sent_ms = waiting_since.or(node.ping_sent_ms);
        self.settle();
    }

    /// Tells the cluster state machine that a bus link was closed or could not be opened.
    pub fn link_down(&mut self, now_ms: u64, link: LinkId) {
        self.advance_to(now_ms);
        self.forget_link(link);
        self.settle();
    }

    /// Forwards a client's Pub/Sub message to the other nodes. A sharded message goes only to this
    /// node's shard.
    pub fn publish(&mut self, now_ms: u64, channel: &[u8], message: &[u8], is_sharded: bool) {
        self.advance_to(now_ms);
        let shard_id = self.myself().shard_id;
        let concerned = |id: &NodeId| {
            !is_sharded || self.state.node(id).is_some_and(|node| node.shard_id == shard_id)
        };
        let receivers: Vec<NodeId> =
            self.connected_members().into_iter().filter(concerned).collect();
        for id in receivers {
            let channel = channel.to_vec();
            let message = message.to_vec();
            let body = if is_sharded {
                Body::PublishShard { channel, message }
            } else {
                Body::Publish { channel, message }
            };
            self.send_to(id, body);
        }
    }

    /// Whether the peer on this cluster bus link is known to have identified this node, so that the
    /// light header, which does not name the sender, may be used. Valkey closes a link that
    /// delivers such a message before it knows the sender.
    pub fn is_recognised(&self, link: LinkId) -> bool {
        self.links.get(&link).is_some_and(|link| link.is_recognised)
    }

    /// Handles a Pub/Sub message with a light header, attributing it to the member at the other end
    /// of the link. Closes the link if that member is not known yet.
    pub fn handle_published(&mut self, now_ms: u64, link: LinkId, body: Body) {
        self.advance_to(now_ms);
        let sender = self.links.get(&link).and_then(|link| link.node);
        let member = sender.filter(|id| self.state.member(id).is_some());
        let Some(member) = member else { return self.disconnect(link) };
        self.peer_mut(member).heard_ms = now_ms;
        self.state.traffic.received[number_of(&body)] += 1;
        self.deliver(body);
    }

    /// For tests: counts a cluster bus message as received, but drops it.
    pub fn lose(&mut self, body: &Body) {
        self.state.traffic.received[number_of(body)] += 1;
    }

    /// Delivers the Pub/Sub message in `body` to local subscribers.
    pub(super) fn deliver(&mut self, body: Body) {
        let (channel, message, is_sharded) = match body {
            Body::Publish { channel, message } => (channel, message, false),
            Body::PublishShard { channel, message } => (channel, message, true),
            _ => return,
        };
        self.push(Action::Deliver { channel, message, is_sharded });
    }

    /// Returns each link to or from a known node: its ID, the node, and whether it is inbound.
    pub fn links(&self) -> impl Iterator<Item = (LinkId, NodeId, bool)> {
        self.links.iter().filter_map(|(id, link)| Some((*id, link.node?, link.is_inbound)))
    }

    /// Returns the other members to which an outbound link is up.
    pub(super) fn connected_members(&self) -> Vec<NodeId> {
        let members =
            self.state.nodes().filter(|node| node.is_connected && !node.is_in_handshake());
        members.map(|node| node.id).collect()
    }

    pub(super) fn connect(&mut self, id: NodeId) {
        let node = self.state.node_mut(&id).expect("a node");
        let Some(ip) = node.ip else { return };
        // Start the failure timer now, because a dead host does not answer connection attempts
        // either.
        node.ping_sent_ms.get_or_insert(self.now_ms);
        let bus_port = node.ports.bus;
        let link = Link { node: Some(id), ..self.new_link(ip) };
        let link = self.insert_link(link);
        let now_ms = self.now_ms;
        let peer = self.peer_mut(id);
        peer.link = Some(link);
        peer.connect_tried_ms = Some(now_ms);
        self.push(Action::Connect { link, node: id, ip, bus_port });
    }

    pub(super) fn disconnect(&mut self, link: LinkId) {
        if self.forget_link(link) {
            self.push(Action::Disconnect(link));
        }
    }

    pub(super) fn send_to(&mut self, id: NodeId, body: Body) {
        if let Some(link) = self.peers.get(&id).and_then(|peer| peer.link) {
            self.send(link, body);
        }
    }

    pub(super) fn send(&mut self, link: LinkId, body: Body) {
        self.send_with(link, body, |_| {});
    }

    /// Sends a message whose header `change` has adjusted. It is dropped unless the link is up.
    pub(super) fn send_with(&mut self, link: LinkId, body: Body, change: impl FnOnce(&mut Header)) {
        if !self.links.get(&link).is_some_and(|link| link.is_up) {
            return;
        }
        self.state.traffic.sent[number_of(&body)] += 1;
        let mut header = self.header();
        change(&mut header);
        self.push(Action::Send { link, message: Message { header, body } });
    }

    /// Returns the header that describes this node in its next message.
    pub(super) fn header(&self) -> Header {
        let myself = self.myself();
        let primary = myself.primary.and_then(|id| self.state.node(&id)).unwrap_or(myself);
        Header {
            sender: myself.id,
            current_epoch: self.state.current_epoch,
            config_epoch: primary.config_epoch,
            offset: self.offset(),
            slots: primary.slots().clone(),
            primary: myself.primary,
            ip: self.config.ip,
            ports: myself.ports,
            flags: myself.flags,
            is_ok: self.state.health == crate::state::Health::Ok,
            is_paused: self.has_paused_writes(),
            force_ack: false,
            reads_extensions: true,
            is_ringfort: true,
            is_returning: !self.feeds_replicas(),
            is_unconfirmed: self.is_unconfirmed()
                || self.pending_confirmation.is_some()
                || !self.state.unreplicated.is_empty()
                || !self.slots_without_keys().is_empty()
                || myself.is_primary() && !self.has_committed_slots(),
            outvotes: false,
            is_elected: self.is_elected(),
            keeps_lost_keys: self.keeps_lost_keys(),
        }
    }

    /// Returns the other cluster member that sent a bus message, or `None` if the sender is not
    /// one. Also makes an inbound `link` that member's, closing its previous one.
    pub(super) fn sender_of(&mut self, link: LinkId, header: &Header) -> Option<NodeId> {
        let id = self.state.member(&header.sender)?.id;
        if id == self.my_id() {
            return None;
        }
        let known = self.links.get_mut(&link)?;
        if known.is_inbound && known.node != Some(id) {
            if let Some(owner) = known.node.replace(id).and_then(|owner| self.peers.get_mut(&owner))
            {
                owner.inbound = None;
            }
            // The previous inbound link is most likely dead without our having noticed.
            if let Some(before) = self.peer_mut(id).inbound.replace(link) {
                self.disconnect(before);
            }
        }
        Some(id)
    }

    fn new_link(&self, peer_ip: IpOrName) -> Link {
        Link {
            node: None,
            is_inbound: false,
            is_up: false,
            since_ms: self.now_ms,
            peer_ip,
            local_ip: None,
            reads_extensions: false,
            reads_names_only: false,
            is_recognised: false,
            has_met: false,
            has_heartbeat: false,
        }
    }

    fn insert_link(&mut self, link: Link) -> LinkId {
        self.last_link += 1;
        self.links.insert(LinkId(self.last_link), link);
        LinkId(self.last_link)
    }

    /// Removes a cluster bus link from the state machine, and returns whether it existed. Losing an
    /// outbound link marks its node as disconnected and starts the failure timer.
    fn forget_link(&mut self, link: LinkId) -> bool {
        let Some(ended) = self.links.remove(&link) else { return false };
        let Some((id, peer)) = ended.node.and_then(|id| Some((id, self.peers.get_mut(&id)?)))
        else {
            return true;
        };
        if peer.inbound == Some(link) {
            peer.inbound = None;
        }
        if peer.link == Some(link) {
            peer.link = None;
            let node = self.state.node_mut(&id).expect("each peer is a node");
            node.is_connected = false;
            // A dying process closes its links, so start the failure timer now instead of at the
            // next ping. All its peers then start at the same moment and time out together.
            node.ping_sent_ms.get_or_insert(self.now_ms);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::machine::{Config, DataFacts, Level};
    use crate::message::{Gossip, NodeFlags};
    use crate::state::{ClusterState, Node};

    fn node(number: u8) -> Node {
        Node::new(NodeId::from_random([number; 20]), NodeFlags::PRIMARY)
    }

    const IP: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    /// Returns a test node's cluster state machine, and the inbound link from the only other
    /// member, which has identified itself.
    fn linked() -> (Machine, LinkId) {
        let machine = |nodes: [Node; 2]| {
            let [myself, other] = nodes;
            let mut state = ClusterState::new(myself);
            state.insert(other);
            Machine::new(state, Config::default(), DataFacts::default(), 1, 0)
        };
        let mut ours = machine([node(1), node(2)]);
        let theirs = machine([node(2), node(1)]);
        let link = ours.accept(0, IP, IP);
        let ping = Message { header: theirs.header(), body: Body::Ping(Gossip::default()) };
        ours.handle_message(0, link, ping);
        ours.actions.clear();
        (ours, link)
    }

    #[test]
    fn unidentified_links_are_limited_and_evict_no_member() {
        let (mut ours, _) = linked();
        let unidentified: Vec<LinkId> =
            (0..UNIDENTIFIED_MAX as u64 + 50).map(|ms| ours.accept(ms, IP, IP)).collect();
        let mut closed = Vec::new();
        let mut lines = 0;
        while let Some(action) = ours.poll_action() {
            match action {
                Action::Disconnect(link) => closed.push(link),
                Action::Log { level: Level::Warning, .. } => lines += 1,
                _ => {}
            }
        }
        assert_eq!((&closed[..], lines), (&unidentified[..50], 1));
    }

    /// Regression: a link counts as recognised, which allows light Pub/Sub headers, only once the
    /// peer has answered a ping sent after it learned this node's ID. Valkey otherwise closes the
    /// link and misses later Pub/Sub messages.
    #[test]
    fn node_that_may_not_know_us_gets_full_headers() {
        let mut peer = node(2);
        peer.ip = Some(IP.into());
        let id = peer.id;
        let mut state = ClusterState::new(node(1));
        state.insert(peer);
        let mut ours = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        let theirs =
            Machine::new(ClusterState::new(node(2)), Config::default(), DataFacts::default(), 2, 0);
        let say = |ours: &mut Machine, now_ms: u64, link: LinkId, body: fn(Gossip) -> Body| {
            let header = theirs.header();
            let body = body(Gossip::default());
            ours.handle_message(now_ms, link, Message { header, body });
        };
        ours.tick(0);
        let link = ours.peers[&id].link.expect("the node connects");
        ours.link_up(1, link, IP);
        say(&mut ours, 2, link, Body::Pong);
        assert!(!ours.is_recognised(link), "the peer also answers unknown nodes");
        let inbound = ours.accept(3, IP, IP);
        say(&mut ours, 3, inbound, Body::Ping);
        assert!(!ours.is_recognised(link), "our pong may still be in flight");
        ours.advance_to(4);
        ours.send_heartbeat_to(id, HeartbeatKind::Ping);
        say(&mut ours, 5, link, Body::Pong);
        assert!(ours.is_recognised(link));
    }

    #[test]
    fn light_messages_are_accepted_only_from_members() {
        let (mut ours, link) = linked();
        let body = Body::Publish { channel: b"news".into(), message: b"hello".into() };

        ours.handle_published(1, link, body.clone());
        let channel = b"news".to_vec();
        let message = b"hello".to_vec();
        let delivered = Some(Action::Deliver { channel, message, is_sharded: false });
        assert_eq!((ours.poll_action(), ours.poll_action()), (delivered, None));

        let stranger = ours.accept(2, IP, IP);
        ours.handle_published(3, stranger, body);
        assert_eq!(ours.poll_action(), Some(Action::Disconnect(stranger)));
    }
}
