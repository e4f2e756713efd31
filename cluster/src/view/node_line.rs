//! The one-line description of a node that is used by CLUSTER NODES, CLUSTER REPLICAS and
//! nodes.conf:
//!
//! `<id> <ip>:<port>@<bus port>[,<names>] <flags> <primary or -> <ping sent> <pong received>
//! <config epoch> <link> <slots>`

use std::fmt::{self, Display, Formatter};

use ringfort_sort::ColdSort;

use crate::ip_or_name::IpOrName;
use crate::message::NodeFlags;
use crate::state::{ClusterState, Node};

/// Displays a node's line. The caller chooses the address, because clients and nodes.conf may need
/// different ones.
pub struct NodeLine<'a, Names> {
    pub state: &'a ClusterState,
    pub node: &'a Node,
    pub ip: Option<IpOrName>,
    pub port: u16,
    /// The host name and auxiliary fields that follow a node's address in a CLUSTER NODES or
    /// nodes.conf line, including their commas.
    pub names: Names,
}

/// The name of each node flag, in the order in which CLUSTER NODES lists them.
pub const FLAG_WORDS: [(NodeFlags, &str); 8] = [
    (NodeFlags::MYSELF, "myself"),
    (NodeFlags::PRIMARY, "master"),
    (NodeFlags::REPLICA, "slave"),
    (NodeFlags::MAYBE_FAILED, "fail?"),
    (NodeFlags::FAILED, "fail"),
    (NodeFlags::HANDSHAKE, "handshake"),
    (NodeFlags::NO_ADDRESS, "noaddr"),
    (NodeFlags::NO_FAILOVER, "nofailover"),
];

/// Returns the config epoch to show for a node, which for a replica is its primary's.
pub fn config_epoch(state: &ClusterState, node: &Node) -> u64 {
    node.primary.and_then(|id| state.node(&id)).unwrap_or(node).config_epoch
}

impl<Names: Display> Display for NodeLine<'_, Names> {
    fn fmt(&self, out: &mut Formatter) -> fmt::Result {
        let NodeLine { state, node, ip, port, names } = self;
        write!(out, "{} ", node.id)?;
        if let Some(ip) = ip {
            write!(out, "{ip}")?;
        }
        write!(out, ":{port}@{}{names} ", node.ports.bus)?;
        let flags = FLAG_WORDS.iter().filter(|(flag, _)| node.flags.contains(*flag));
        let flags = flags.map(|(_, word)| *word).collect::<Vec<_>>().join(",");
        out.write_str(if flags.is_empty() { "noflags" } else { &flags })?;
        match node.primary {
            Some(primary) => write!(out, " {primary}")?,
            None => out.write_str(" -")?,
        }
        let unix_ms = |time_ms: Option<u64>| time_ms.map_or(0, |time_ms| state.unix_ms(time_ms));
        let is_connected = node.is_connected || node.flags.contains(NodeFlags::MYSELF);
        write!(
            out,
            " {} {} {} {}",
            unix_ms(node.ping_sent_ms),
            unix_ms(node.pong_received_ms),
            config_epoch(state, node),
            if is_connected { "connected" } else { "disconnected" },
        )?;
        for (first, last) in node.slots().ranges() {
            write!(out, " {}", first.number())?;
            if last > first {
                write!(out, "-{}", last.number())?;
            }
        }
        if node.flags.contains(NodeFlags::MYSELF) {
            write_open_slots(out, state)?;
        }
        Ok(())
    }
}

/// Writes the slots that SETSLOT has marked as migrating or importing. A slot that is both is shown
/// as migrating.
fn write_open_slots(out: &mut Formatter, state: &ClusterState) -> fmt::Result {
    let going = state.migrating.iter().map(|(slot, id)| (slot, '>', id));
    let coming = state.importing.iter().map(|(slot, id)| (slot, '<', id));
    let mut open: Vec<_> =
        going.chain(coming.filter(|(slot, ..)| !state.migrating.contains_key(slot))).collect();
    open.cold_sort_by_key(|(slot, ..)| **slot);
    for (slot, direction, id) in open {
        write!(out, " [{}-{direction}-{id}]", slot.number())?;
    }
    Ok(())
}
