//! The messages of the cluster bus as values. Their binary encoding is in `wire`.
//!
//! Source: Valkey 9.1 `src/cluster_legacy.h` (`clusterMsg`), and the cluster specification on redis.io.

use std::net::IpAddr;

use ringfort_core::slot::Slot;

use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::slots::SlotSet;

/// A message and what every one of them says of its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub header: Header,
    pub body: Body,
}

impl Message {
    /// Between a message as it is meant and as it stands on a link with TLS, either way.
    pub fn swap_ports_for_tls(&mut self) {
        self.header.ports.swap_for_tls();
        if let Body::Ping(gossip) | Body::Pong(gossip) | Body::Meet(gossip) = &mut self.body {
            gossip.nodes.iter_mut().for_each(|node| node.ports.swap_for_tls());
        }
    }
}

/// The sender as it sees itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    pub sender: NodeId,
    pub current_epoch: u64,
    /// A replica tells its primary's.
    pub config_epoch: u64,
    /// Bytes of the replication stream that it has.
    pub offset: u64,
    /// Its own slots; a replica tells its primary's.
    pub slots: SlotSet,
    /// The primary that it follows.
    pub primary: Option<NodeId>,
    /// Where it wants to be reached, if that is not where it connects from.
    pub ip: Option<IpOrName>,
    pub ports: Ports,
    pub flags: NodeFlags,
    /// It sees the cluster as able to serve.
    pub is_ok: bool,
    /// A manual failover has paused its writes.
    pub is_paused: bool,
    /// Voters must not refuse a vote because the primary is well.
    pub force_ack: bool,
    /// It reads extensions of heartbeats. Redis says so only here, Valkey in its node flags too.
    pub reads_extensions: bool,
    /// A Ringfort node: bit 7 of the third byte of message flags. Redis and Valkey leave that byte at 0 and do not read it.
    pub is_ringfort: bool,
    /// Bit 0 of that byte. A primary has restarted, and serves nothing until a majority has confirmed it. A replica with a
    /// greater offset than this one shall take over.
    pub is_returning: bool,
    /// Bit 1 of that byte. A primary has claimed slots, and does not know yet whether a majority has heard of it: it may lose
    /// them again.
    pub is_unconfirmed: bool,
    /// Bit 2 of that byte, in the answer to an unconfirmed claim. The sender has voted in an election whose epoch is not
    /// older than the claim: the winner may own the same slots.
    pub outvotes: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ports {
    /// For clients without TLS, and with it; 0: there is none.
    pub client: u16,
    pub client_tls: u16,
    pub bus: u16,
}

impl Ports {
    pub fn for_clients(self, is_tls: bool) -> u16 {
        if is_tls { self.client_tls } else { self.client }
    }

    /// Where one port for clients is named, or two in a row, a cluster with TLS on its bus has that for TLS first.
    pub fn swap_for_tls(&mut self) {
        std::mem::swap(&mut self.client, &mut self.client_tls);
    }
}

/// `cluster-shard-ports`: each core of a node has a port of its own, where clients find the slots that the core looks after.
/// The ports follow each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardPorts {
    first: u16,
    shards: u16,
}

impl ShardPorts {
    /// `None`: no shards, or more than there are ports.
    pub fn new(first: u16, shards: u16) -> Option<ShardPorts> {
        (first > 0 && first.checked_add(shards.checked_sub(1)?).is_some())
            .then_some(ShardPorts { first, shards })
    }

    pub fn first(self) -> u16 {
        self.first
    }

    pub fn shards(self) -> u16 {
        self.shards
    }

    pub fn of(self, slot: Slot) -> u16 {
        self.first + slot.shard(self.shards.into()) as u16
    }
}

/// Bits as on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeFlags(pub u16);

impl NodeFlags {
    pub const PRIMARY: NodeFlags = NodeFlags(1 << 0);
    pub const REPLICA: NodeFlags = NodeFlags(1 << 1);
    /// It does not answer the node that says so (`fail?`).
    pub const MAYBE_FAILED: NodeFlags = NodeFlags(1 << 2);
    /// A majority of primaries says that it does not answer.
    pub const FAILED: NodeFlags = NodeFlags(1 << 3);
    pub const MYSELF: NodeFlags = NodeFlags(1 << 4);
    /// Its name is not known yet.
    pub const HANDSHAKE: NodeFlags = NodeFlags(1 << 5);
    pub const NO_ADDRESS: NodeFlags = NodeFlags(1 << 6);
    /// It is to be sent a MEET.
    pub const MEET: NodeFlags = NodeFlags(1 << 7);
    /// A primary that has had replicas, so that it may be given one of another's.
    pub const MIGRATE_TO: NodeFlags = NodeFlags(1 << 8);
    /// A replica that does not stand in elections.
    pub const NO_FAILOVER: NodeFlags = NodeFlags(1 << 9);
    /// It reads extensions of heartbeats.
    pub const EXTENSIONS: NodeFlags = NodeFlags(1 << 10);
    /// It reads PUBLISH with a light header.
    pub const LIGHT_PUBLISH: NodeFlags = NodeFlags(1 << 11);
    /// It reads module messages with a light header, and takes a MEET from a node that it knows.
    pub const LIGHT_MODULE: NodeFlags = NodeFlags(1 << 12);
    /// A replica that sees its primary as failed.
    pub const MY_PRIMARY_FAILED: NodeFlags = NodeFlags(1 << 13);
    /// It wants to hear why it gets no vote.
    pub const AUTH_NACK: NodeFlags = NodeFlags(1 << 14);

    /// All of them are set.
    pub const fn has(self, flags: NodeFlags) -> bool {
        self.0 & flags.0 == flags.0
    }

    /// At least one of them is set.
    pub const fn has_any(self, flags: NodeFlags) -> bool {
        self.0 & flags.0 != 0
    }

    pub const fn with(self, flags: NodeFlags) -> NodeFlags {
        NodeFlags(self.0 | flags.0)
    }

    pub const fn without(self, flags: NodeFlags) -> NodeFlags {
        NodeFlags(self.0 & !flags.0)
    }

    pub fn set(&mut self, flags: NodeFlags, on: bool) {
        *self = if on { self.with(flags) } else { self.without(flags) };
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    Ping(Gossip),
    Pong(Gossip),
    /// A PING that asks to be taken into the cluster.
    Meet(Gossip),
    /// A majority agrees that this node has failed.
    Fail(NodeId),
    Publish {
        channel: Vec<u8>,
        message: Vec<u8>,
    },
    PublishShard {
        channel: Vec<u8>,
        message: Vec<u8>,
    },
    /// The receiver has claimed slots that another node owns by a newer config epoch.
    Update {
        config_epoch: u64,
        id: NodeId,
        slots: SlotSet,
    },
    /// A replica asks for a vote; its epoch is the header's.
    AuthRequest,
    AuthAck,
    /// Why there is no vote (only to who announced that it understands).
    AuthNack {
        epoch: u64,
        reason: u8,
    },
    /// A replica asks its primary to pause writes for a manual failover.
    ManualFailoverStart,
    /// The source of a slot migration allows the receiver to claim the slots, with this config epoch. Only Ringfort nodes
    /// send this message and the next one.
    GrantSlots {
        name: NodeId,
        epoch: u64,
    },
    /// The sender has given up the migration, and the slots stay where they were. Also the answer to a grant that is refused.
    EndMove {
        name: NodeId,
        /// Of that grant; 0: there was none.
        epoch: u64,
    },
}

/// What a heartbeat carries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gossip {
    pub nodes: Vec<GossipNode>,
    pub extensions: Vec<Extension>,
}

/// Another node, as the sender sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipNode {
    pub id: NodeId,
    /// Seconds since the Unix epoch; 0: no ping waits for an answer.
    pub ping_sent_s: u32,
    pub pong_received_s: u32,
    pub ip: Option<IpOrName>,
    pub ports: Ports,
    pub flags: NodeFlags,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extension {
    HostName(String),
    HumanName(String),
    /// CLUSTER FORGET: the node must not become a member again for so many seconds. The highest bit, which only Ringfort
    /// nodes send and only to each other, says the opposite: the node was met again, and is a member.
    Forgotten {
        id: NodeId,
        ttl_s: u64,
    },
    ShardId(NodeId),
    /// Where clients in that network find it.
    ClientIp(IpAddr),
    ClientPort(u16),
    ClientTlsPort(u16),
    AvailabilityZone(String),
    /// Only Ringfort nodes send it, and only to each other: the others would not read it.
    ShardPorts(ShardPorts),
    /// An extension that this version does not know. It is ignored.
    Unknown {
        kind: u16,
        body: Vec<u8>,
    },
}
