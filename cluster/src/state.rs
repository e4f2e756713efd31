//! A node's view of its cluster: the members, the owner of each slot, and the epochs. This is plain
//! data. The state machine changes it, nodes.conf stores it, and CLUSTER replies are generated from
//! it.
//!
//! Times are in milliseconds on the node's own clock, which starts at zero.
//! [`ClusterState::unix_ms`] converts them to Unix time.

mod owners;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use owners::Owners;
use ringfort_resp::slot::Slot;

use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::message::{NodeFlags, Ports, ShardPorts};
use crate::slots::SlotSet;

/// An accepted migration whose source still has the keys. See [`ClusterState::unreplicated`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreplicatedImport {
    pub slots: SlotSet,
    /// The target's replication offset at its claim, which is past all imported keys.
    pub offset: u64,
}

/// Everything that a node knows about its cluster. The nodes and the slot table are private,
/// because each node's slots must agree with the table.
#[derive(Clone, Debug)]
pub struct ClusterState {
    myself: NodeId,
    pub current_epoch: u64,
    /// The epoch of the last election in which this node voted.
    pub last_vote_epoch: u64,
    /// Nodes removed by CLUSTER FORGET. Gossip does not readmit them, but CLUSTER MEET does. Stored
    /// in nodes.conf as the extra variable `forgotten <id>[,<id>…]` if not empty. Redis and Valkey
    /// skip variables that they do not know.
    pub forgotten: BTreeSet<NodeId>,
    /// Whether a slot migration from this node is in progress. Stored in nodes.conf as
    /// `givesSlots 1`, because a node that restarts during one has forgotten which slots it allowed
    /// the target to claim.
    pub gives_slots: bool,
    /// The source and slots of a migration that this node has claimed but a majority has not yet
    /// confirmed. Stored in nodes.conf as `takenFrom <id>:<first>-<last>[,…]`: a node that restarts
    /// in this state has lost the keys, and has accepted no writes to them.
    pub taken: Option<(NodeId, SlotSet)>,
    /// The migrated slots whose target has not reported that its claim is confirmed. Stored in
    /// nodes.conf as `givenSlots <first>-<last>[,…]`, because this node must take back even those
    /// without keys if the target returns them.
    pub given: SlotSet,
    /// The slots that have migrated to this node's asynchronous shard, but whose keys its
    /// replication stream may not have delivered, by source. Stored in nodes.conf as one
    /// `awaitsKeys <id>:<first>-<last>[,…]` per source, because a restart does not bring the keys.
    pub awaited_keys: BTreeMap<NodeId, SlotSet>,
    /// The migrations that this asynchronous primary has accepted, but whose keys a replica may
    /// lack, by source. Stored in nodes.conf as one `unreplicatedImport
    /// <id>:<offset>:<first>-<last>[,…]` per source, because a crash may lose the keys here too.
    pub unreplicated: BTreeMap<NodeId, UnreplicatedImport>,
    /// The slots that this node's shard has imported key by key, by source. Stored in nodes.conf as
    /// one `importedFrom <id>:<first>-<last>[,…]` per source, because a source that takes a slot back
    /// lacks the keys that have moved.
    pub imported_from: BTreeMap<NodeId, SlotSet>,
    /// Whether this replica has yet to finish its first sync with its shard. Stored in nodes.conf
    /// as `awaitsSync 1`, because the data on its disk may belong to another shard.
    pub awaits_sync: bool,
    /// Slots marked with SETSLOT … MIGRATING, each with its target node.
    pub migrating: BTreeMap<Slot, NodeId>,
    /// Slots marked with SETSLOT … IMPORTING, each with its source node.
    pub importing: BTreeMap<Slot, NodeId>,
    pub health: Health,
    /// The reason why this replica cannot replace its failed primary, as shown in CLUSTER INFO.
    /// Empty if there is none.
    pub why_no_failover: String,
    pub traffic: Traffic,
    /// The Unix time, in milliseconds, that corresponds to zero on the clock of the cluster state's
    /// timestamps.
    pub unix_zero_ms: u64,
    nodes: BTreeMap<NodeId, Node>,
    owners: Owners,
}

/// A cluster member, or a node in its handshake, which has the HANDSHAKE flag and a placeholder ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub id: NodeId,
    /// The node's address, or `None` if it is unknown or has been lost (the `NO_ADDRESS` flag).
    pub ip: Option<IpOrName>,
    pub ports: Ports,
    pub announced: Arc<Announced>,
    /// The ID that a primary shares with its replicas.
    pub shard_id: NodeId,
    pub flags: NodeFlags,
    /// The node's primary, if it is a replica.
    pub primary: Option<NodeId>,
    /// The node's own config epoch, even for a replica. CLUSTER NODES shows a replica with its
    /// primary's.
    pub config_epoch: u64,
    /// The replication offset that the node last reported.
    pub offset: u64,
    /// Whether the outbound link to the node is up.
    pub is_connected: bool,
    /// When this node sent the cluster peer a ping that is still unanswered, or `None` if none is
    /// pending.
    pub ping_sent_ms: Option<u64>,
    pub pong_received_ms: Option<u64>,
    /// When the cluster node was marked as `FAIL`, if it has been.
    pub failed_ms: Option<u64>,
    slots: SlotSet,
    slots_len: u16,
}

/// The optional names and client addresses that a node announces. Fields that it does not announce
/// are empty or `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announced {
    pub host_name: String,
    pub human_name: String,
    pub availability_zone: String,
    /// The IPv4 address for clients, if it differs from the bus address.
    pub client_ipv4: Option<Ipv4Addr>,
    pub client_ipv6: Option<Ipv6Addr>,
    pub client_port: Option<u16>,
    pub client_tls_port: Option<u16>,
    /// The node's per-worker ports. Not stored in nodes.conf, because Valkey rejects unknown fields
    /// there.
    pub shard_ports: Option<ShardPorts>,
}

/// Whether this node sees the cluster as able to serve clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    Ok,
    Failed(FailReason),
}

/// Why the cluster state is `fail`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailReason {
    /// The cluster state is `fail` because this node has just started or returned, and is waiting
    /// for the others to confirm its role.
    Starting,
    /// The cluster state is `fail` because no slot is assigned, or because full coverage is
    /// required and some slots have no owner or a failed one.
    SlotsUncovered,
    /// A majority of the primaries is unreachable: this node is on the minority side of a
    /// partition.
    NoMajority,
}

/// Counts of bus messages, indexed by their type number in the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub sent: [u64; MESSAGE_TYPES],
    pub received: [u64; MESSAGE_TYPES],
}

/// The number of cluster bus message types that have counters, from PING to FAILOVER_AUTH_NACK.
pub const MESSAGE_TYPES: usize = 12;

impl Node {
    /// Creates a node without an address or slots, in a shard of its own.
    pub fn new(id: NodeId, flags: NodeFlags) -> Node {
        Node {
            id,
            ip: None,
            ports: Ports::default(),
            announced: Arc::default(),
            shard_id: id,
            flags,
            primary: None,
            config_epoch: 0,
            offset: 0,
            is_connected: false,
            ping_sent_ms: None,
            pong_received_ms: None,
            failed_ms: None,
            slots: SlotSet::default(),
            slots_len: 0,
        }
    }

    pub fn slots(&self) -> &SlotSet {
        &self.slots
    }

    pub fn slots_len(&self) -> usize {
        usize::from(self.slots_len)
    }

    pub fn is_primary(&self) -> bool {
        self.flags.contains(NodeFlags::PRIMARY)
    }

    pub fn is_replica(&self) -> bool {
        self.flags.contains(NodeFlags::REPLICA)
    }

    pub fn is_in_handshake(&self) -> bool {
        self.flags.contains(NodeFlags::HANDSHAKE)
    }

    pub fn has_failed(&self) -> bool {
        self.flags.contains(NodeFlags::FAILED)
    }

    /// Whether the node is marked as `FAIL` or `PFAIL`.
    pub fn is_suspect(&self) -> bool {
        self.flags.intersects(NodeFlags::FAILED.union(NodeFlags::MAYBE_FAILED))
    }

    /// Whether the node votes on failures and in elections, which only primaries with slots do.
    pub fn may_vote(&self) -> bool {
        self.is_primary() && self.slots_len > 0
    }
}

impl ClusterState {
    /// Creates a single-node cluster in which `node` is this node. Its slots are ignored; add them
    /// with [`ClusterState::assign`].
    pub fn new(mut node: Node) -> ClusterState {
        node.flags = node.flags.union(NodeFlags::MYSELF);
        node.slots = SlotSet::default();
        node.slots_len = 0;
        ClusterState {
            myself: node.id,
            current_epoch: 0,
            last_vote_epoch: 0,
            forgotten: BTreeSet::new(),
            gives_slots: false,
            taken: None,
            given: SlotSet::default(),
            awaited_keys: BTreeMap::new(),
            unreplicated: BTreeMap::new(),
            imported_from: BTreeMap::new(),
            awaits_sync: false,
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
            health: Health::Failed(FailReason::Starting),
            why_no_failover: String::new(),
            traffic: Traffic::default(),
            unix_zero_ms: 0,
            nodes: BTreeMap::from([(node.id, node)]),
            owners: Owners::default(),
        }
    }

    pub fn myself(&self) -> &Node {
        &self.nodes[&self.myself]
    }

    pub fn node(&self, id: &NodeId) -> Option<&Node> {
        self.nodes.get(id)
    }

    /// Returns the node with this ID, unless it is still in its handshake.
    pub fn member(&self, id: &NodeId) -> Option<&Node> {
        self.node(id).filter(|node| !node.is_in_handshake())
    }

    /// Iterates over all nodes in ID order.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    /// Iterates over all nodes in ID order, starting at or after `first` and wrapping around.
    pub fn nodes_from(&self, first: &NodeId) -> impl Iterator<Item = &Node> {
        self.nodes.range(first..).chain(self.nodes.range(..first)).map(|(_, node)| node)
    }

    pub fn nodes_len(&self) -> usize {
        self.nodes.len()
    }

    pub fn owner(&self, slot: Slot) -> Option<&Node> {
        self.nodes.get(self.owners.of(slot)?)
    }

    /// Groups `slots` by owner. Unassigned slots are under the key `None`.
    pub fn split_by_owner(&self, slots: &SlotSet) -> BTreeMap<Option<NodeId>, SlotSet> {
        self.owners.split(slots)
    }

    /// Iterates over the replicas of `primary` in ID order. Cost: linear in the number of nodes.
    pub fn replicas_of(&self, primary: NodeId) -> impl Iterator<Item = &Node> {
        self.nodes().filter(move |node| node.primary == Some(primary))
    }

    /// Returns the number of slots that have an owner, even a failed one.
    pub fn slots_assigned(&self) -> usize {
        self.owners.assigned_len()
    }

    /// Converts a time on this node's clock to Unix time.
    pub fn unix_ms(&self, time_ms: u64) -> u64 {
        self.unix_zero_ms + time_ms
    }

    pub fn node_mut(&mut self, id: &NodeId) -> Option<&mut Node> {
        self.nodes.get_mut(id)
    }

    pub fn myself_mut(&mut self) -> &mut Node {
        self.nodes.get_mut(&self.myself).expect("a node knows itself")
    }

    /// Adds or replaces a node. Its slots are ignored; change them with [`ClusterState::assign`].
    pub fn insert(&mut self, mut node: Node) {
        let known = self.nodes.get(&node.id);
        node.slots = known.map(|known| known.slots.clone()).unwrap_or_default();
        node.slots_len = known.map_or(0, |known| known.slots_len);
        self.nodes.insert(node.id, node);
    }

    /// Removes a node and unassigns its slots.
    ///
    /// # Panics
    ///
    /// Panics if `id` is this node's own ID.
    pub fn remove(&mut self, id: &NodeId) -> Option<Node> {
        assert_ne!(*id, self.myself, "a node does not forget itself");
        let node = self.nodes.remove(id)?;
        self.owners.set_all(&node.slots, None);
        Some(node)
    }

    /// Whether node `id` owns exactly `slots`. If so, the node shares their bitmap from now on, so
    /// that the next comparison is free.
    pub fn owns_exactly(&mut self, id: NodeId, slots: &SlotSet) -> bool {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.slots == *slots) else {
            return false;
        };
        node.slots = slots.clone();
        true
    }

    /// Assigns slots to `owner`, or unassigns them, removing them from their previous owners.
    ///
    /// # Panics
    ///
    /// Panics if the new owner is unknown.
    pub fn assign_all(&mut self, slots: &SlotSet, owner: Option<NodeId>) {
        for (before, slots) in self.split_by_owner(slots) {
            let Some(id) = before else { continue };
            let node = self.nodes.get_mut(&id).expect("owners are known");
            node.slots = node.slots.without(&slots);
            node.slots_len = node.slots.len() as u16;
        }
        if let Some(id) = owner {
            let node = self.nodes.get_mut(&id).expect("a member");
            node.slots = node.slots.with(slots);
            node.slots_len = node.slots.len() as u16;
        }
        self.owners.set_all(slots, owner);
    }

    /// Assigns a slot to `owner`, or unassigns it, removing it from its previous owner.
    ///
    /// # Panics
    ///
    /// Panics if the new owner is unknown.
    pub fn assign(&mut self, slot: Slot, owner: Option<NodeId>) {
        let before = self.owners.of(slot).copied();
        if before == owner {
            return;
        }
        if let Some(node) = before.and_then(|id| self.nodes.get_mut(&id)) {
            node.slots.remove(slot);
            node.slots_len -= 1;
        }
        if let Some(id) = owner {
            let node = self.nodes.get_mut(&id).expect("a member");
            node.slots.insert(slot);
            node.slots_len += 1;
        }
        self.owners.set(slot, owner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn id(number: u32) -> NodeId {
        let mut bytes = [0; 20];
        bytes[..4].copy_from_slice(&number.to_be_bytes());
        NodeId::from_random(bytes)
    }

    pub(super) fn slot(number: u16) -> Slot {
        Slot::new(number).unwrap()
    }

    #[test]
    fn slot_has_one_owner_and_is_unassigned_when_it_is_removed() {
        let mut state = ClusterState::new(Node::new(id(1), NodeFlags::PRIMARY));
        state.insert(Node::new(id(2), NodeFlags::PRIMARY));
        state.assign(slot(7), Some(id(1)));
        state.assign(slot(8), Some(id(2)));
        state.assign(slot(7), Some(id(2)));
        assert_eq!(state.owner(slot(7)).map(|node| node.id), Some(id(2)));
        assert_eq!((state.myself().slots_len(), state.slots_assigned()), (0, 2));
        state.remove(&id(2));
        assert_eq!((state.owner(slot(7)), state.slots_assigned()), (None, 0));
    }

    #[test]
    fn slots_are_split_by_their_owners() {
        let set = |numbers: &[u16]| numbers.iter().copied().map(slot).collect::<SlotSet>();
        let mut state = ClusterState::new(Node::new(id(1), NodeFlags::PRIMARY));
        state.insert(Node::new(id(2), NodeFlags::PRIMARY));
        state.assign_all(&set(&[0, 1, 7, 8, 16_383]), Some(id(1)));
        state.assign_all(&set(&[2, 9]), Some(id(2)));
        let parts = state.split_by_owner(&set(&[1, 2, 3, 7, 8, 9, 16_382, 16_383]));
        let expected = [
            (None, set(&[3, 16_382])),
            (Some(id(1)), set(&[1, 7, 8, 16_383])),
            (Some(id(2)), set(&[2, 9])),
        ];
        assert_eq!(parts, BTreeMap::from(expected));
    }
}
