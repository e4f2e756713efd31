//! Gossip: the information about other nodes in heartbeats, and the extensions in which a node
//! announces its own names and ports.
//!
//! A heartbeat describes some randomly chosen members, and all members that its sender suspects. A
//! node need not ping a member that has just answered another node, which saves most pings in a
//! large cluster. Ringfort nodes gossip only recent answers to each other, so half as many entries
//! as Redis sends have more effect.

use std::net::IpAddr;
use std::sync::Arc;

use crate::id::NodeId;
use crate::message::{Extension, Gossip, GossipNode, NodeFlags};
use crate::state::{Announced, Node};

use super::{LinkId, Machine};

/// The number of nodes that a heartbeat tries to describe even in a small cluster.
const ENTRIES_MIN: usize = 3;
/// The divisor for gossip to Redis and Valkey nodes: each heartbeat to one describes a tenth of the
/// cluster's nodes.
const REDIS_GOSSIP_DIVISOR: usize = 10;
/// The same for heartbeats to Ringfort nodes.
const RINGFORT_GOSSIP_DIVISOR: usize = 20;

/// A flag in the TTL of an [`Extension::Forgotten`], meaning that CLUSTER MEET has readmitted the
/// forgotten node. Used only between Ringfort nodes.
const MET_AGAIN: u64 = 1 << 63;

/// How long heartbeats announce that a node was removed by CLUSTER FORGET or readmitted by CLUSTER
/// MEET.
const NEWS_MS: i64 = 60_000;
/// Gossip gives an event's TTL in whole seconds, so times that differ by no more than this may
/// belong to the same event.
const TTL_RESOLUTION_MS: i64 = 1000;
/// How far in the future a gossiped pong time may be, because the sender's clock may be ahead.
const CLOCK_SKEW_MS: u64 = 500;

/// The removal of a node by CLUSTER FORGET, or its readmission by CLUSTER MEET.
pub(super) struct MembershipEvent {
    is_forgotten: bool,
    /// When it happened. Negative if that was before this node started.
    since_ms: i64,
}

/// Whether the gossip's extensions are all host names, which identifies Redis 7.0. That version
/// logs a warning for every other extension it receives. All other versions also send their shard
/// ID, or send no extensions yet.
pub(super) fn has_names_only(gossip: &Gossip) -> bool {
    let is_name = |extension: &Extension| matches!(extension, Extension::HostName(_));
    !gossip.extensions.is_empty() && gossip.extensions.iter().all(is_name)
}

impl Machine {
    /// Returns the gossip for a heartbeat on `link`, with the extensions that its receiver
    /// supports.
    pub(super) fn gossip_for(&mut self, link: LinkId) -> Gossip {
        let first = self.random_start();
        let known = &self.links[&link];
        let receiver = known.node;
        let node = receiver.and_then(|id| self.state.node(&id));
        let peer = receiver.and_then(|id| self.peers.get(&id));
        let is_ringfort = peer.is_some_and(|peer| peer.is_ringfort);
        let names_only = known.reads_names_only || peer.is_some_and(|peer| peer.reads_names_only);
        let reads_extensions = known.reads_extensions
            || node.is_some_and(|node| node.flags.contains(NodeFlags::EXTENSIONS));
        let divisor = if is_ringfort { RINGFORT_GOSSIP_DIVISOR } else { REDIS_GOSSIP_DIVISOR };
        let wanted = (self.state.nodes_len() / divisor).max(ENTRIES_MIN);
        let is_of_interest = |node: &&Node| {
            let hidden = NodeFlags::MYSELF.union(NodeFlags::HANDSHAKE).union(NodeFlags::NO_ADDRESS);
            !node.flags.intersects(hidden.union(NodeFlags::MAYBE_FAILED))
                && Some(node.id) != receiver
                && (node.is_connected || node.slots_len() > 0)
        };
        // An old answer saves the receiver no ping. The first few nodes are always included, so
        // that unknown nodes are discovered.
        let fresh_ms = self.now_ms.saturating_sub(self.config.node_timeout_ms / 4);
        let is_news = |node: &Node| {
            !is_ringfort || node.pong_received_ms.is_some_and(|pong_ms| pong_ms > fresh_ms)
        };
        let looked_at = if is_ringfort { 4 * wanted } else { wanted + 2 };
        let candidates =
            self.state.nodes_from(&first).take(looked_at).filter(is_of_interest).enumerate();
        let told = candidates.filter(|(at, node)| *at < ENTRIES_MIN || is_news(node)).take(wanted);
        let picked = told.map(|(_, node)| node);
        let mut nodes: Vec<GossipNode> = picked.map(|node| self.entry(node)).collect();
        if self.has_suspects() {
            let suspects =
                self.state.nodes().filter(|node| node.flags.contains(NodeFlags::MAYBE_FAILED));
            nodes.extend(suspects.map(|node| self.entry(node)));
        }
        let mut extensions =
            if reads_extensions { self.extensions(is_ringfort) } else { Vec::new() };
        extensions.retain(|extension| !names_only || matches!(extension, Extension::HostName(_)));
        Gossip { nodes, extensions }
    }

    /// Returns the gossip entry that describes `node`.
    pub(super) fn entry(&self, node: &Node) -> GossipNode {
        let unix_s = |time_ms: Option<u64>| {
            time_ms.map_or(0, |time_ms| (self.state.unix_ms(time_ms) / 1000) as u32)
        };
        GossipNode {
            id: node.id,
            ping_sent_s: unix_s(node.ping_sent_ms),
            pong_received_s: unix_s(node.pong_received_ms),
            ip: node.ip,
            ports: node.ports,
            // MEET means that the node may not know this one. That says nothing about whether it
            // knows the receiver, so the flag is not passed on.
            flags: node.flags - NodeFlags::MEET,
        }
    }

    fn extensions(&mut self, is_ringfort: bool) -> Vec<Extension> {
        let now_ms = self.now_ms as i64;
        self.membership_events.retain(|_, event| now_ms < event.since_ms + NEWS_MS);
        let myself = self.state.myself();
        let announced = &*myself.announced;
        let text = |text: &String, make: fn(String) -> Extension| {
            (!text.is_empty()).then(|| make(text.clone()))
        };
        let news = self.membership_events.iter().filter_map(|(id, event)| {
            let MembershipEvent { is_forgotten, since_ms } = *event;
            // Round down: an event that appeared newer with each hop would override later events.
            let left_s = (since_ms + NEWS_MS - now_ms) as u64 / 1000;
            let ttl_s = if is_forgotten { left_s } else { MET_AGAIN | left_s };
            (is_forgotten || is_ringfort).then_some(Extension::Forgotten { id: *id, ttl_s })
        });
        let of_itself = [
            text(&announced.host_name, Extension::HostName),
            text(&announced.human_name, Extension::HumanName),
            text(&announced.availability_zone, Extension::AvailabilityZone),
            announced.client_ipv4.map(|ip| Extension::ClientIp(ip.into())),
            announced.client_ipv6.map(|ip| Extension::ClientIp(ip.into())),
            announced.client_port.map(Extension::ClientPort),
            announced.client_tls_port.map(Extension::ClientTlsPort),
            if is_ringfort { announced.shard_ports.map(Extension::ShardPorts) } else { None },
            Some(Extension::ShardId(myself.shard_id)),
        ];
        of_itself.into_iter().flatten().chain(news).collect()
    }

    /// Applies the gossip in a heartbeat from the member `sender`: failure reports, newly
    /// discovered nodes and extensions. The caller ignores gossip from non-members: it could name a
    /// thousand nodes that do not exist, and this node would try to connect to all of them.
    pub(super) fn apply_gossip(&mut self, sender: NodeId, gossip: Gossip) {
        for entry in gossip.nodes {
            if entry.id == self.my_id() {
                continue;
            }
            let has_failed =
                entry.flags.intersects(NodeFlags::FAILED.union(NodeFlags::MAYBE_FAILED));
            match self.state.node(&entry.id) {
                Some(node) if node.is_in_handshake() => {}
                Some(_) if has_failed => self.add_failure_report(sender, entry.id),
                Some(_) => self.handle_healthy_gossip(sender, &entry),
                None => self.add_gossiped_node(entry),
            }
        }
        self.apply_extensions(sender, gossip.extensions);
    }

    fn handle_healthy_gossip(&mut self, sender: NodeId, entry: &GossipNode) {
        // This is a hot path, and there are hardly ever any reports.
        if !self.reports.is_empty() {
            self.withdraw_report(sender, entry.id);
        }
        let has_reports = !self.reports.is_empty() && self.reports.contains_key(&entry.id);
        let pong_ms = u64::from(entry.pong_received_s)
            .saturating_mul(1000)
            .checked_sub(self.state.unix_zero_ms);
        let now_ms = self.now_ms;
        let node = self.state.node_mut(&entry.id).expect("a member");
        if !node.is_suspect() {
            // Another node's recent pong saves us a ping. Allow for a little clock skew.
            let is_newer = pong_ms.is_some_and(|pong_ms| pong_ms <= now_ms + CLOCK_SKEW_MS)
                && pong_ms > node.pong_received_ms;
            if is_newer && node.ping_sent_ms.is_none() && !has_reports {
                node.pong_received_ms = pong_ms;
            }
            return;
        }
        // The sender can reach the node and we cannot, so its address may have changed.
        if let Some(ip) = entry.ip
            && !entry.flags.contains(NodeFlags::NO_ADDRESS)
        {
            self.move_node(entry.id, ip, entry.ports);
        }
    }

    fn add_gossiped_node(&mut self, entry: GossipNode) {
        let hidden = NodeFlags::NO_ADDRESS.union(NodeFlags::HANDSHAKE);
        if entry.ip.is_none()
            || entry.flags.intersects(hidden)
            || self.state.forgotten.contains(&entry.id)
        {
            return;
        }
        // The node reports its other details itself once we have connected.
        let role = entry.flags & (NodeFlags::PRIMARY | NodeFlags::REPLICA);
        let mut node = Node::new(entry.id, role);
        node.ip = entry.ip;
        node.ports = entry.ports;
        self.insert_node(node);
        self.todo.save = true;
    }

    fn apply_extensions(&mut self, sender: NodeId, extensions: Vec<Extension>) {
        if extensions.is_empty() {
            // The sender does not know yet that we support extensions.
            return;
        }
        let mut announced = Announced::default();
        let mut shard_id = None;
        for extension in extensions {
            match extension {
                Extension::HostName(name) => announced.host_name = name,
                Extension::HumanName(name) => announced.human_name = name,
                Extension::AvailabilityZone(zone) => announced.availability_zone = zone,
                Extension::ClientIp(IpAddr::V4(ip)) => announced.client_ipv4 = Some(ip),
                Extension::ClientIp(IpAddr::V6(ip)) => announced.client_ipv6 = Some(ip),
                Extension::ClientPort(port) => announced.client_port = Some(port),
                Extension::ClientTlsPort(port) => announced.client_tls_port = Some(port),
                Extension::ShardPorts(ports) => announced.shard_ports = Some(ports),
                Extension::ShardId(id) => shard_id = Some(id),
                Extension::Forgotten { id, ttl_s } => {
                    self.apply_membership_event(sender, id, ttl_s)
                }
                Extension::Unknown { .. } => {}
            }
        }
        // An extension may have said that the sender itself is forgotten.
        let Some(node) = self.state.node_mut(&sender) else { return };
        if *node.announced != announced {
            node.announced = Arc::new(announced);
            self.todo.note_node_change();
        }
        self.update_shard_id(sender, shard_id);
    }

    /// Applies gossip that node `id` was forgotten or, if `ttl_s` has the `MET_AGAIN` bit, met
    /// again. The most recent event wins, wherever it happened; its time is derived from the
    /// remaining TTL.
    fn apply_membership_event(&mut self, sender: NodeId, id: NodeId, ttl_s: u64) {
        let is_forgotten = ttl_s & MET_AGAIN == 0;
        let left_ms = ((ttl_s & !MET_AGAIN) as i64).saturating_mul(1000).min(NEWS_MS);
        let since_ms = self.now_ms as i64 + left_ms - NEWS_MS;
        let known_ms = self.membership_events.get(&id).map(|event| event.since_ms);
        let is_news =
            left_ms > 0 && known_ms.is_none_or(|known_ms| since_ms > known_ms + TTL_RESOLUTION_MS);
        let is_ringfort = self.peers.get(&sender).is_some_and(|peer| peer.is_ringfort);
        if !is_news || !(is_forgotten || is_ringfort) {
            return;
        }
        if !is_forgotten {
            self.readmit(id);
        } else if id != self.my_id() && self.myself().primary != Some(id) {
            self.forget_node(id);
        }
        self.membership_events.insert(id, MembershipEvent { is_forgotten, since_ms });
    }

    /// Implements CLUSTER FORGET: the node stays out of the cluster until it is met again. Redis
    /// and Valkey readmit it after a minute if any node still knows it.
    pub(super) fn forget_node(&mut self, id: NodeId) {
        if self.state.node(&id).is_some() {
            self.remove_node(id);
            self.state.forgotten.insert(id);
            let event = MembershipEvent { is_forgotten: true, since_ms: self.now_ms as i64 };
            self.membership_events.insert(id, event);
            self.todo.persist = true;
        }
    }

    /// Undoes CLUSTER FORGET for node `id`, and gossips that so that the other nodes do the same.
    pub(super) fn readmit(&mut self, id: NodeId) {
        if self.state.forgotten.remove(&id) {
            let event = MembershipEvent { is_forgotten: false, since_ms: self.now_ms as i64 };
            self.membership_events.insert(id, event);
            self.todo.save = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::machine::{Config, DataFacts};
    use crate::message::{Body, Message};
    use crate::state::ClusterState;

    use super::*;

    fn node(number: u8) -> Node {
        Node::new(NodeId::from_random([number; 20]), NodeFlags::PRIMARY)
    }

    /// Whether a node that was forgotten `since_ms` ago stays forgotten after a member gossips a
    /// `Forgotten` extension with `ttl_s` about it. `is_ringfort` says whether that member is a
    /// Ringfort node.
    fn stays_forgotten(since_ms: i64, ttl_s: u64, is_ringfort: bool) -> bool {
        let forgotten = node(3).id;
        let mut state = ClusterState::new(node(1));
        state.insert(node(2));
        state.forgotten.insert(forgotten);
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        let event = MembershipEvent { is_forgotten: true, since_ms: -since_ms };
        machine.membership_events.insert(forgotten, event);
        let mut sender = ClusterState::new(node(2));
        sender.insert(node(1));
        let mut header =
            Machine::new(sender, Config::default(), DataFacts::default(), 2, 0).header();
        header.is_ringfort = is_ringfort;
        let extensions = vec![Extension::Forgotten { id: forgotten, ttl_s }];
        let link = machine.accept(0, [127, 0, 0, 1].into(), [127, 0, 0, 1].into());
        let body = Body::Ping(Gossip { nodes: Vec::new(), extensions });
        machine.handle_message(0, link, Message { header, body });
        machine.state.forgotten.contains(&forgotten)
    }

    /// Regression: Redis 7.0 is sent only host name extensions, because it logs a warning for each
    /// other one.
    #[test]
    fn redis_7_0_receives_only_host_name_extensions() {
        let announced = Announced { host_name: "here".to_owned(), ..Announced::default() };
        let config = Config { announced, ..Config::default() };
        let mut machine =
            Machine::new(ClusterState::new(node(1)), config, DataFacts::default(), 1, 0);
        let theirs =
            Machine::new(ClusterState::new(node(2)), Config::default(), DataFacts::default(), 2, 0);
        let link = machine.accept(0, [127, 0, 0, 1].into(), [127, 0, 0, 1].into());
        let name = || Extension::HostName("there".to_owned());
        let mut answer = |extensions: Vec<Extension>| {
            let body = Body::Ping(Gossip { nodes: Vec::new(), extensions });
            machine.handle_message(0, link, Message { header: theirs.header(), body });
            machine.gossip_for(link).extensions
        };
        let ours = Extension::HostName("here".to_owned());
        assert_eq!(answer(vec![name()]), std::slice::from_ref(&ours));
        let shard = Extension::ShardId(node(1).id);
        for extensions in [vec![], vec![name(), Extension::ShardId(node(2).id)]] {
            assert_eq!(answer(extensions), [ours.clone(), shard.clone()]);
        }
    }

    /// Regression: gossip covers all members even if their IDs are not hexadecimal.
    #[test]
    fn gossip_covers_members_with_any_id() {
        let id = |number: usize| NodeId::parse(format!("{number:z>40}").as_bytes()).unwrap();
        let mut state = ClusterState::new(node(1));
        (0..50).for_each(|number| state.insert(Node::new(id(number), NodeFlags::PRIMARY)));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        for number in 0..50 {
            machine.state.node_mut(&id(number)).unwrap().is_connected = true;
        }
        let link = machine.accept(0, [127, 0, 0, 1].into(), [127, 0, 0, 1].into());
        let told = (0..200).flat_map(|_| machine.gossip_for(link).nodes);
        let told: std::collections::BTreeSet<NodeId> = told.map(|entry| entry.id).collect();
        assert_eq!(told.len(), 50);
    }

    /// Regression: only a newer "met again" event from a Ringfort node readmits a forgotten node.
    /// Neither a Valkey TTL that has counted down to 0 nor gossip about an earlier meeting does.
    #[test]
    fn only_newer_ringfort_gossip_readmits_a_forgotten_node() {
        assert!(stays_forgotten(50_000, 0, false));
        assert!(stays_forgotten(50_000, MET_AGAIN | 60, false));
        assert!(stays_forgotten(10_000, MET_AGAIN | 30, true));
        assert!(!stays_forgotten(50_000, MET_AGAIN | 30, true));
    }
}
