//! The messages of the cluster bus as values. Their binary encoding is in `wire`.
//!
//! Source: Valkey 9.1 `src/cluster_legacy.h` (`clusterMsg`), and the cluster specification on
//! redis.io.

use std::net::IpAddr;

use ringfort_resp::slot::Slot;

use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::slots::SlotSet;

/// A cluster bus message: a header that describes the sender, and a body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub header: Header,
    pub body: Body,
}

impl Message {
    /// Swaps the plain and TLS client ports, converting to or from the order used on a TLS link.
    pub fn swap_ports_for_tls(&mut self) {
        self.header.ports.swap_for_tls();
        if let Body::Ping(gossip) | Body::Pong(gossip) | Body::Meet(gossip) = &mut self.body {
            gossip.nodes.iter_mut().for_each(|node| node.ports.swap_for_tls());
        }
    }
}

/// The header of every cluster bus message, in which the sender describes itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    pub sender: NodeId,
    pub current_epoch: u64,
    /// The sender's config epoch, or its primary's if it is a replica.
    pub config_epoch: u64,
    /// The sender's replication offset.
    pub offset: u64,
    /// The sender's slots, or its primary's if it is a replica.
    pub slots: SlotSet,
    /// The sender's primary, if it is a replica.
    pub primary: Option<NodeId>,
    /// The address that the sender of a bus message announces, or `None` if it is to be taken from
    /// the connection.
    pub ip: Option<IpOrName>,
    pub ports: Ports,
    pub flags: NodeFlags,
    /// Whether the sender sees the cluster state as `ok`.
    pub is_ok: bool,
    /// Whether the sender has paused writes for a manual failover.
    pub is_paused: bool,
    /// Asks voters to grant their vote even though the primary has not failed.
    pub force_ack: bool,
    /// Whether the sender supports heartbeat extensions. Redis signals this only here, Valkey also
    /// in its node flags.
    pub reads_extensions: bool,
    /// Whether the sender is a Ringfort node: bit 7 of the third byte of the message flags. Redis
    /// and Valkey leave that byte 0 and ignore it.
    pub is_ringfort: bool,
    /// Whether the sender is a restarted primary that serves nothing until a majority confirms it.
    /// A replica with a higher offset should take over. Bit 0 of the third flags byte.
    pub is_returning: bool,
    /// Whether the sender's slots may be wrong, because a majority has not confirmed them or its
    /// synchronous shard has not committed them. Bit 1 of the third flags byte.
    pub is_unconfirmed: bool,
    /// Whether the sender has voted in a failover election whose epoch is at least that of the
    /// receiver's unconfirmed slot claim, so that the winner may own the same slots. Set in the
    /// answer to such a claim. Bit 2 of the third flags byte.
    pub outvotes: bool,
    /// Whether the sender's synchronous shard has elected it, so that no earlier primary of that
    /// shard can serve. Bit 3 of the third flags byte.
    pub is_elected: bool,
    /// Whether the sender may still have all keys of slots that another node has claimed, so that
    /// it would take those back. Bit 4 of the third flags byte.
    pub keeps_lost_keys: bool,
}

/// The default offset of the bus port from the client port.
pub(crate) const BUS_PORT_OFFSET: u16 = 10_000;

/// The ports at which clients and other nodes reach a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ports {
    /// The client port without TLS. For this and `client_tls`, 0 means none.
    pub client: u16,
    pub client_tls: u16,
    pub bus: u16,
}

impl Ports {
    /// Returns the TLS or the plain client port, which is 0 if the node has none.
    pub fn for_clients(self, is_tls: bool) -> u16 {
        if is_tls { self.client_tls } else { self.client }
    }

    /// Swaps the plain and TLS client ports. In formats with one client port, or two in a row, a
    /// cluster with TLS on its bus puts the TLS port first.
    pub fn swap_for_tls(&mut self) {
        std::mem::swap(&mut self.client, &mut self.client_tls);
    }
}

/// The consecutive ports of `cluster-shard-ports`. Each worker of a node has its own port, to which
/// clients are directed for the slots that the worker owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardPorts {
    first: u16,
    workers: u16,
}

impl ShardPorts {
    /// Creates the range of per-worker client ports that starts at `first` and has one port for
    /// each of `workers`. Returns `None` if either is 0, or if the range extends past port 65535.
    pub fn new(first: u16, workers: u16) -> Option<ShardPorts> {
        (first > 0 && first.checked_add(workers.checked_sub(1)?).is_some())
            .then_some(ShardPorts { first, workers })
    }

    pub fn first(self) -> u16 {
        self.first
    }

    pub fn workers(self) -> u16 {
        self.workers
    }

    /// Returns the port of the worker that owns `slot`.
    pub fn of(self, slot: Slot) -> u16 {
        self.first + slot.worker(self.workers.into()) as u16
    }
}

bitflags::bitflags! {
    /// A node's flags, with the bit values of the wire format.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct NodeFlags: u16 {
        const PRIMARY = 1 << 0;
        const REPLICA = 1 << 1;
        /// The node does not answer the reporting node (`PFAIL`, shown as `fail?`).
        const MAYBE_FAILED = 1 << 2;
        /// A majority of primaries reports that the node does not answer.
        const FAILED = 1 << 3;
        const MYSELF = 1 << 4;
        /// The handshake is in progress, so the node's real ID is not known yet.
        const HANDSHAKE = 1 << 5;
        const NO_ADDRESS = 1 << 6;
        /// The cluster node must be sent a MEET instead of a PING, because it may not know this
        /// node yet.
        const MEET = 1 << 7;
        /// A primary that has had replicas, which makes it eligible for replica migration.
        const MIGRATE_TO = 1 << 8;
        /// A replica that does not take part in automatic failover.
        const NO_FAILOVER = 1 << 9;
        /// The node supports heartbeat extensions.
        const EXTENSIONS = 1 << 10;
        /// The cluster node accepts PUBLISH bus messages with the light header, a short one that
        /// does not describe the sender.
        const LIGHT_PUBLISH = 1 << 11;
        /// The node supports module messages with a light header, and accepts a MEET from a node
        /// that it already knows.
        const LIGHT_MODULE = 1 << 12;
        /// A replica that sees its primary as failed.
        const MY_PRIMARY_FAILED = 1 << 13;
        /// The node wants to be told when a vote is refused.
        const AUTH_NACK = 1 << 14;
    }
}

/// The type of a cluster bus message, with the fields that only this type has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    Ping(Gossip),
    Pong(Gossip),
    /// A PING that asks the receiver to add the sender to its cluster.
    Meet(Gossip),
    /// The FAIL message: a majority of primaries agrees that the node with this ID has failed.
    Fail(NodeId),
    Publish {
        channel: Vec<u8>,
        message: Vec<u8>,
    },
    PublishShard {
        channel: Vec<u8>,
        message: Vec<u8>,
    },
    /// Tells the receiver that slots it has claimed are owned by node `id` under a newer config
    /// epoch.
    Update {
        config_epoch: u64,
        id: NodeId,
        slots: SlotSet,
    },
    /// A replica requests a vote for the election in the header's current epoch.
    AuthRequest,
    /// A primary grants its vote for the election in the header's current epoch.
    AuthAck,
    /// Refuses a replica's request for a failover vote. Sent only to nodes that are known to
    /// understand it.
    AuthNack {
        epoch: u64,
        reason: u8,
    },
    /// A replica asks its primary to pause writes for a manual failover.
    ManualFailoverStart,
    /// The source of a slot migration allows the receiver to claim the slots under this config
    /// epoch. Only Ringfort nodes send this message and `EndMove`.
    GrantSlots {
        name: NodeId,
        epoch: u64,
    },
    /// The sender has abandoned a slot migration, and the slots stay where they were. The target
    /// also sends it to refuse to claim the slots.
    EndMove {
        name: NodeId,
        /// The config epoch under which a slot migration's target refuses to claim the slots, or 0
        /// if it was offered none.
        epoch: u64,
    },
}

/// The payload of a heartbeat: entries about other nodes, and extensions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gossip {
    pub nodes: Vec<GossipNode>,
    pub extensions: Vec<Extension>,
}

impl Gossip {
    /// Returns the sender's shard, if it has announced that.
    pub fn shard_id(&self) -> Option<NodeId> {
        self.extensions.iter().find_map(|extension| match extension {
            Extension::ShardId(id) => Some(*id),
            _ => None,
        })
    }
}

/// A gossip entry: another node as the sender sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipNode {
    pub id: NodeId,
    /// When the gossip's sender sent the described node a ping that is still unanswered, in Unix
    /// seconds, or 0 if none is pending.
    pub ping_sent_s: u32,
    pub pong_received_s: u32,
    pub ip: Option<IpOrName>,
    pub ports: Ports,
    pub flags: NodeFlags,
}

/// An optional record at the end of a heartbeat. Most describe the sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extension {
    HostName(String),
    HumanName(String),
    /// Propagates CLUSTER FORGET: the node must not be readmitted for `ttl_s` seconds. The highest
    /// bit, used only between Ringfort nodes, means the opposite: the node was met again and is a
    /// member.
    Forgotten {
        id: NodeId,
        ttl_s: u64,
    },
    ShardId(NodeId),
    /// The IPv4 or IPv6 address that the node announces to clients.
    ClientIp(IpAddr),
    ClientPort(u16),
    ClientTlsPort(u16),
    AvailabilityZone(String),
    /// The node's per-worker ports. Sent only between Ringfort nodes, because others would not
    /// understand it.
    ShardPorts(ShardPorts),
    /// A cluster heartbeat extension that this version does not know. It is ignored.
    Unknown {
        kind: u16,
        body: Vec<u8>,
    },
}
