//! The actions that a cluster node's state machine asks its caller to carry out.

use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::message::{Message, Ports};
use crate::slots::SlotSet;

use super::LinkId;

/// An action for the caller of the state machine. Actions must be carried out one at a time, in
/// order. This matters most for [`Action::Persist`]: if a vote is sent before it is on disk, a node
/// that crashes can vote twice in one epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Write nodes.conf from the cluster state as it is when this action is carried out.
    Persist {
        /// If `true`, nodes.conf must be fsynced before the next cluster action is carried out. If
        /// `false`, it is fsynced soon afterwards and later actions need not wait.
        synced: bool,
    },
    /// Connect to a node's bus port, and report the result with `link_up` or `link_down`.
    Connect {
        link: LinkId,
        node: NodeId,
        ip: IpOrName,
        bus_port: u16,
    },
    /// Close a cluster bus link. The caller need not report `link_down` for it.
    Disconnect(LinkId),
    /// Send a message on a cluster bus link that is up.
    Send {
        link: LinkId,
        message: Message,
    },
    /// Slot owners, addresses, roles or the cluster's health have changed. Route clients by the new
    /// state.
    SlotsChanged,
    /// Start replicating from this primary, or follow it to a new address.
    Follow {
        primary: NodeId,
        ip: IpOrName,
        ports: Ports,
        /// Whether this node's data is from its new primary's shard, so that a partial sync may
        /// work. Otherwise their replication histories are unrelated, and equal offsets
        /// mean nothing.
        keeps_history: bool,
    },
    /// Stop replicating and start accepting writes, because this cluster node is now a primary.
    BecomePrimary,
    /// Pause all writes for a manual failover, until `until_ms` at the latest. Then call
    /// `writes_paused` with the final replication offset.
    PauseWrites {
        until_ms: u64,
    },
    ResumeWrites,
    /// Send the keys of these slots to a node, followed by later changes to them, for the slot
    /// migration whose ID is `name`. Report progress with `report_copy_progress`. Call
    /// `slots_copied` once the target has everything and writes are paused, or `copy_failed` on
    /// failure.
    CopySlots {
        name: NodeId,
        slots: SlotSet,
        ip: IpOrName,
        ports: Ports,
    },
    /// Stop sending data for this slot migration, and end its write pause.
    EndCopy {
        name: NodeId,
    },
    /// Treat the keys received for this slot migration like all others. That normally happens when
    /// the data side sees the slots in a new slot map. But the claim may be withdrawn while it is
    /// being saved, and then no map ever has the slots.
    KeepReceived {
        name: NodeId,
    },
    /// Delete the keys received for this slot migration.
    DropReceived {
        name: NodeId,
    },
    /// Delete the keys of these slots, which another node owns.
    DropKeys(SlotSet),
    /// Stop replicating and delete all keys, because this replica is about to become an empty
    /// primary. If it kept the keys, it would claim their slots.
    DropAllKeys,
    /// Resolve the host name of a node that no longer answers at its address, and pass the result
    /// to `handle_resolved`.
    Resolve {
        node: NodeId,
        host_name: String,
    },
    /// Deliver a Pub/Sub message to this node's subscribers.
    Deliver {
        channel: Vec<u8>,
        message: Vec<u8>,
        is_sharded: bool,
    },
    Log {
        level: Level,
        text: String,
    },
}

/// The severity of a log line, as in `loglevel`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Verbose,
    Notice,
    Warning,
}
