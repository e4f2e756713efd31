//! What the state machine of a cluster node wants done.

use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::message::{Message, Ports};
use crate::slots::SlotSet;

use super::LinkId;

/// Actions are carried out one after the other, in order. That matters most for [`Action::Persist`]: if a vote is sent before
/// it is on disk, a node that crashes can vote twice in one epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Write nodes.conf from the machine's state as it is when this is carried out.
    Persist {
        /// `true`: the file must be synced before the next action is carried out. `false`: it is synced soon after, and the
        /// next actions need not wait.
        synced: bool,
    },
    /// Connect to a node's bus port and say how it went: `link_up` or `link_down`.
    Connect {
        link: LinkId,
        node: NodeId,
        ip: IpOrName,
        bus_port: u16,
    },
    /// Close a link. Nothing needs to be said of it any more.
    Disconnect(LinkId),
    Send {
        link: LinkId,
        message: Message,
    },
    /// Owners of slots, addresses, roles or the health have changed: clients are to be answered by the new state.
    SlotsChanged,
    /// The data becomes a replica of this primary, or follows it to a new address.
    Follow {
        primary: NodeId,
        ip: IpOrName,
        ports: Ports,
        /// They were in one replica group before, so a partial sync may do. Otherwise the histories have nothing in
        /// common, and equal offsets mean nothing.
        keeps_history: bool,
    },
    /// The data takes writes from now on.
    BecomePrimary,
    /// Pause all writes, then call `writes_paused` with the offset at which the replication stream stands.
    PauseWrites {
        until_ms: u64,
    },
    ResumeWrites,
    /// Send the keys of these slots to a node, and then what changes. Call `copy_goes_on` meanwhile. Then call `slots_copied`
    /// when the target has everything and writes are paused, or `copy_failed`.
    CopySlots {
        name: NodeId,
        slots: SlotSet,
        ip: IpOrName,
        ports: Ports,
    },
    /// Send nothing more, and end the pause of writes that belongs to this copy.
    EndCopy {
        name: NodeId,
    },
    /// Delete what has been received for this slot migration.
    DropReceived {
        name: NodeId,
    },
    /// Delete the keys of these slots: another node owns them.
    DropKeys(SlotSet),
    /// Stop following and delete all keys: a replica is about to be an empty primary. As one with keys it would take their slots.
    DropAllKeys,
    /// Look the name up, and call `handle_resolved` with what it says: the node does not answer where it was.
    Resolve {
        node: NodeId,
        host_name: String,
    },
    /// A message for those who have subscribed here.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Verbose,
    Notice,
    Warning,
}
