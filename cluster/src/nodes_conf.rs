//! The nodes.conf format, in which a node persists its view of the cluster across restarts.
//!
//! Redis 7.2 and Valkey can read files written here, and their files can be read here. The
//! exception is a node that announces client names or addresses that only Valkey supports: Redis
//! then cannot read the file, as with files that Valkey writes.
//!
//! This module does no file IO. The caller must replace the file atomically. The last line shows
//! whether a file was truncated.
//!
//! Source: Valkey 9.1 `src/cluster_legacy.c` (`clusterLoadConfig`), and files written by Redis 7.0,
//! Redis 8.0 and Valkey 9.1.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter, Write};
use std::str::FromStr;
use std::sync::Arc;

use ringfort_resp::slot::Slot;

use crate::announce::{is_host_name, is_name};
use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::message::{BUS_PORT_OFFSET, NodeFlags, Ports};
use crate::slots::SlotSet;
use crate::state::{Announced, ClusterState, Node, UnreplicatedImport};
use crate::view::node_line::{FLAG_WORDS, NodeLine};

/// An error in a nodes.conf file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {wrong}")]
pub struct Error {
    /// The number of the invalid line in nodes.conf, starting at 1.
    pub line: usize,
    pub wrong: String,
}

/// Returns the contents of nodes.conf for `state`. Nodes still in their handshake are omitted.
pub fn write(state: &ClusterState) -> String {
    let mut text = String::new();
    for node in state.nodes().filter(|node| !node.is_in_handshake()) {
        let line = NodeLine {
            state,
            node,
            ip: node.ip,
            port: node.ports.client,
            names: NodeAuxFields(node),
        };
        writeln!(text, "{line}").expect("writing to a String cannot fail");
    }
    let current = state.current_epoch;
    let voted = state.last_vote_epoch;
    text += &format!("vars currentEpoch {current} lastVoteEpoch {voted}");
    let forgotten: Vec<&str> = state.forgotten.iter().map(NodeId::as_str).collect();
    if !forgotten.is_empty() {
        text += &format!(" forgotten {}", forgotten.join(","));
    }
    if state.gives_slots {
        text.push_str(" givesSlots 1");
    }
    if state.awaits_sync {
        text.push_str(" awaitsSync 1");
    }
    if let Some((from, slots)) = &state.taken {
        text += &format!(" takenFrom {from}:{}", slots.ranges_text(","));
    }
    if !state.given.is_empty() {
        text += &format!(" givenSlots {}", state.given.ranges_text(","));
    }
    for (source, slots) in &state.awaited_keys {
        text += &format!(" awaitsKeys {source}:{}", slots.ranges_text(","));
    }
    for (source, UnreplicatedImport { slots, offset }) in &state.unreplicated {
        text += &format!(" unreplicatedImport {source}:{offset}:{}", slots.ranges_text(","));
    }
    for (source, slots) in &state.imported_from {
        text += &format!(" importedFrom {source}:{}", slots.ranges_text(","));
    }
    text.push('\n');
    text
}

fn parse_ranges(text: &str) -> Parsed<SlotSet> {
    let mut slots = SlotSet::default();
    for range in text.split(',') {
        slot_range(range)?.for_each(|slot| slots.insert(slot));
    }
    Ok(slots)
}

/// A `Display` wrapper that writes a node's host name and auxiliary fields (such as `shard-id=…`)
/// for nodes.conf, in the order that Valkey writes them.
struct NodeAuxFields<'a>(&'a Node);

impl Display for NodeAuxFields<'_> {
    fn fmt(&self, out: &mut Formatter) -> fmt::Result {
        let Node { announced, ports, shard_id, .. } = self.0;
        write!(out, ",{}", announced.host_name)?;
        if !announced.availability_zone.is_empty() {
            write!(out, ",availability-zone={}", announced.availability_zone)?;
        }
        if let Some(port) = announced.client_tls_port {
            write!(out, ",client-tls-port={port}")?;
        }
        if let Some(port) = announced.client_port {
            write!(out, ",client-tcp-port={port}")?;
        }
        if let Some(ip) = announced.client_ipv6 {
            write!(out, ",client-ipv6={ip}")?;
        }
        if let Some(ip) = announced.client_ipv4 {
            write!(out, ",client-ipv4={ip}")?;
        }
        write!(out, ",tls-port={}", ports.client_tls)?;
        if !announced.human_name.is_empty() {
            write!(out, ",nodename={}", announced.human_name)?;
        }
        write!(out, ",shard-id={shard_id}")
    }
}

/// Parses nodes.conf. Returns `None` if the file is empty, as it is between its creation and the
/// first write. The state's clock is Unix time until [`ClusterState::unix_zero_ms`] is set. Redis
/// 7.0 files have a single client port, which is taken as the TLS port if `tls_bus` is set.
pub fn parse(file: &[u8], tls_bus: bool) -> Result<Option<ClusterState>, Error> {
    if file.iter().all(|byte| *byte == b'\n') {
        return Ok(None);
    }
    let mut found = ParsedFile::default();
    let mut line = 0;
    for bytes in file.split_inclusive(|byte| *byte == b'\n') {
        line += 1;
        let error = |wrong: String| Error { line, wrong };
        let text = std::str::from_utf8(bytes).map_err(|_| error("invalid UTF-8".into()))?;
        match text.strip_suffix('\n') {
            Some(text) => found.take_line(text, tls_bus).map_err(error)?,
            None => found.take_unterminated_line(text, tls_bus).map_err(error)?,
        }
    }
    found.finish().map(Some).map_err(|wrong| Error { line, wrong })
}

/// A value parsed from nodes.conf, or an error message.
type Parsed<T> = Result<T, String>;

/// The lines of nodes.conf that have been read so far.
#[derive(Default)]
struct ParsedFile {
    nodes: BTreeMap<NodeId, ParsedNode>,
    myself: Option<NodeId>,
    migrating: BTreeMap<Slot, NodeId>,
    importing: BTreeMap<Slot, NodeId>,
    assigned: SlotSet,
    /// Nodes without a shard ID, as in files written by Redis 7.0.
    without_shard: Vec<NodeId>,
    vars: Option<Vars>,
}

/// A node's line. Its slots are assigned once the state exists, at the end of the file.
struct ParsedNode {
    node: Node,
    slots: SlotSet,
}

/// The variables on the `vars` line. The fields of [`ClusterState`] describe them.
#[derive(Default)]
struct Vars {
    current_epoch: u64,
    last_vote_epoch: u64,
    forgotten: BTreeSet<NodeId>,
    gives_slots: bool,
    taken: Option<(NodeId, SlotSet)>,
    given: SlotSet,
    awaited_keys: BTreeMap<NodeId, SlotSet>,
    unreplicated: BTreeMap<NodeId, UnreplicatedImport>,
    imported_from: BTreeMap<NodeId, SlotSet>,
    awaits_sync: bool,
}

impl ParsedFile {
    /// Takes a last line that lacks its newline, as an editor or a shell's `$(…)` may leave it. Only
    /// a `vars` line that parses and has both epochs counts as complete.
    fn take_unterminated_line(&mut self, text: &str, tls_bus: bool) -> Parsed<()> {
        let mut words = text.split_ascii_whitespace();
        let has_epochs = words.next() == Some("vars") && words.any(|word| word == "lastVoteEpoch");
        if !has_epochs || self.take_line(text, tls_bus).is_err() {
            return Err("truncated line: missing newline".into());
        }
        // The number may have lost digits, and the node must not vote twice in an epoch.
        if let Some(vars) = &mut self.vars {
            vars.last_vote_epoch = vars.last_vote_epoch.max(vars.current_epoch);
        }
        Ok(())
    }

    fn take_line(&mut self, text: &str, tls_bus: bool) -> Parsed<()> {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        match words[..] {
            [] => Ok(()),
            [first, ..] if first.starts_with('#') => Ok(()),
            ["vars", ref pairs @ ..] => {
                self.vars = Some(vars(pairs)?);
                Ok(())
            }
            [id, address, flags, primary, ping, pong, config_epoch, link, ref slots @ ..] => {
                let mut node = Node::new(node_id(id)?, node_flags(flags)?);
                let has_shard_id = take_address(&mut node, address, tls_bus)?;
                if !has_shard_id {
                    self.without_shard.push(node.id);
                }
                node.primary = if primary == "-" { None } else { Some(node_id(primary)?) };
                let time = |text| number(text, "time").map(|ms: u64| Some(ms).filter(|ms| *ms > 0));
                node.ping_sent_ms = time(ping)?;
                node.pong_received_ms = time(pong)?;
                node.is_connected = link == "connected" && !node.flags.contains(NodeFlags::MYSELF);
                let config_epoch = number(config_epoch, "config epoch")?;
                // A replica's line shows its primary's config epoch.
                node.config_epoch = if node.primary.is_some() { 0 } else { config_epoch };
                self.take_node(node, slots)
            }
            _ => Err(format!("expected at least 8 fields, found {}", words.len())),
        }
    }

    fn take_node(&mut self, node: Node, slots: &[&str]) -> Parsed<()> {
        let id = node.id;
        if node.flags.contains(NodeFlags::MYSELF) && self.myself.replace(id).is_some() {
            return Err("more than one node has the 'myself' flag".into());
        }
        let mut own = SlotSet::default();
        for text in slots {
            match text.strip_prefix('[') {
                Some(open) => {
                    self.take_open_slot(open.strip_suffix(']').ok_or_else(|| wrong(text, "slot"))?)?
                }
                None => {
                    for slot in slot_range(text)? {
                        if self.assigned.contains(slot) {
                            return Err(format!("slot {} already has an owner", slot.number()));
                        }
                        self.assigned.insert(slot);
                        own.insert(slot);
                    }
                }
            }
        }
        match self.nodes.insert(id, ParsedNode { node, slots: own }) {
            Some(_) => Err(format!("duplicate node {id}")),
            None => Ok(()),
        }
    }

    /// Parses and records a nodes.conf entry for a migrating slot, `<slot>->-<id>`, or an importing
    /// slot, `<slot>-<-<id>`.
    fn take_open_slot(&mut self, text: &str) -> Parsed<()> {
        let (set, (number, id)) = match (text.split_once("->-"), text.split_once("-<-")) {
            (Some(parts), _) => (&mut self.migrating, parts),
            (_, Some(parts)) => (&mut self.importing, parts),
            _ => return Err(wrong(text, "migrating or importing slot")),
        };
        set.insert(slot(number)?, node_id(id)?);
        Ok(())
    }

    fn finish(mut self) -> Parsed<ClusterState> {
        let vars = self.vars.ok_or("truncated file: missing the final 'vars' line")?;
        let myself = self.myself.ok_or("no node has the 'myself' flag")?;
        for id in self.without_shard {
            let primary = self.nodes[&id].node.primary.and_then(|id| self.nodes.get(&id));
            let shard_id = primary.map_or(id, |primary| primary.node.shard_id);
            self.nodes.get_mut(&id).expect("listed").node.shard_id = shard_id;
        }
        let mut state = ClusterState::new(self.nodes[&myself].node.clone());
        let greatest = self.nodes.values().map(|parsed| parsed.node.config_epoch).max();
        // The file may have been edited by hand.
        state.current_epoch = vars.current_epoch.max(greatest.unwrap_or(0));
        state.last_vote_epoch = vars.last_vote_epoch;
        state.forgotten = vars.forgotten;
        state.gives_slots = vars.gives_slots;
        state.taken = vars.taken;
        state.given = vars.given;
        state.awaits_sync = vars.awaits_sync;
        state.awaited_keys = vars.awaited_keys;
        state.unreplicated = vars.unreplicated;
        state.imported_from = vars.imported_from;
        state.migrating = self.migrating;
        state.importing = self.importing;
        for (id, ParsedNode { node, slots }) in self.nodes {
            if id != myself {
                state.insert(node);
            }
            state.assign_all(&slots, Some(id));
        }
        Ok(state)
    }
}

fn vars(pairs: &[&str]) -> Parsed<Vars> {
    let mut vars = Vars::default();
    for pair in pairs.chunks(2) {
        match *pair {
            ["currentEpoch", value] => vars.current_epoch = number(value, "epoch")?,
            ["lastVoteEpoch", value] => vars.last_vote_epoch = number(value, "epoch")?,
            ["forgotten", ids] => {
                vars.forgotten = ids.split(',').map(node_id).collect::<Parsed<_>>()?
            }
            ["takenFrom", value] => {
                let (from, ranges) = value.split_once(':').ok_or_else(|| wrong(value, "move"))?;
                vars.taken = Some((node_id(from)?, parse_ranges(ranges)?));
            }
            ["awaitsKeys", value] => {
                let (from, ranges) = value.split_once(':').ok_or_else(|| wrong(value, "move"))?;
                vars.awaited_keys.insert(node_id(from)?, parse_ranges(ranges)?);
            }
            ["unreplicatedImport", value] => {
                let (from, rest) = value.split_once(':').ok_or_else(|| wrong(value, "move"))?;
                let (offset, ranges) = rest.split_once(':').ok_or_else(|| wrong(value, "move"))?;
                let offset = number(offset, "offset")?;
                let import = UnreplicatedImport { slots: parse_ranges(ranges)?, offset };
                vars.unreplicated.insert(node_id(from)?, import);
            }
            ["importedFrom", value] => {
                let (from, ranges) = value.split_once(':').ok_or_else(|| wrong(value, "move"))?;
                vars.imported_from.insert(node_id(from)?, parse_ranges(ranges)?);
            }
            ["givenSlots", ranges] => vars.given = parse_ranges(ranges)?,
            ["awaitsSync", value] => vars.awaits_sync = value == "1",
            ["givesSlots", value] => vars.gives_slots = value == "1",
            [_, _] => {}
            _ => return Err(format!("'{}' has no value", pair[0])),
        }
    }
    Ok(vars)
}

/// Parses a nodes.conf address, `<ip>:<port>[@<bus port>][,<host
/// name>[,<name>=<value>…]]`, into `node`. Returns whether it includes a shard ID. If `tls_bus` is
/// set, a sole client port is taken as the TLS port.
fn take_address(node: &mut Node, text: &str, tls_bus: bool) -> Parsed<bool> {
    let mut parts = text.split(',');
    let address = parts.next().unwrap_or_default();
    let (ip, ports) = address.rsplit_once(':').ok_or_else(|| wrong(address, "address"))?;
    let (port, bus) = match ports.split_once('@') {
        Some((port, bus)) => (port, Some(number(bus, "port")?)),
        None => (ports, None),
    };
    let port: u16 = number(port, "port")?;
    node.ip = IpOrName::parse(ip);

    let mut announced = Announced::default();
    let host_name = parts.next().unwrap_or_default();
    if !is_host_name(host_name) {
        return Err(wrong(host_name, "host name"));
    }
    announced.host_name = host_name.to_owned();
    let mut client = None;
    let mut client_tls = None;
    let mut shard_id = None;
    for field in parts {
        // Redis and earlier releases allow commas and other punctuation in human-readable names.
        // Skip such fragments; the node will announce its name again.
        let Some((name, value)) = field.split_once('=') else { continue };
        let text = || if is_name(value) { value.to_owned() } else { String::new() };
        match name {
            "shard-id" => shard_id = Some(node_id(value)?),
            "nodename" => announced.human_name = text(),
            "availability-zone" => announced.availability_zone = text(),
            "tcp-port" => client = Some(number(value, name)?),
            "tls-port" => client_tls = Some(number(value, name)?),
            "client-ipv4" => announced.client_ipv4 = Some(number(value, name)?),
            "client-ipv6" => announced.client_ipv6 = Some(number(value, name)?),
            "client-tcp-port" => announced.client_port = Some(number(value, name)?),
            "client-tls-port" => announced.client_tls_port = Some(number(value, name)?),
            // Ignore fields added by later versions.
            _ => {}
        }
    }
    node.announced = Arc::new(announced);
    // The leading port is whichever one has no named field. In a TLS cluster that is the TLS port.
    node.ports = match (client, client_tls) {
        (Some(client), None) => Ports { client, client_tls: port, bus: 0 },
        (None, None) if tls_bus => Ports { client: 0, client_tls: port, bus: 0 },
        (_, client_tls) => Ports { client: port, client_tls: client_tls.unwrap_or(0), bus: 0 },
    };
    node.ports.bus = bus.unwrap_or_else(|| port.saturating_add(BUS_PORT_OFFSET));
    node.shard_id = shard_id.unwrap_or(node.id);
    Ok(shard_id.is_some())
}

fn node_flags(text: &str) -> Parsed<NodeFlags> {
    text.split(',').try_fold(NodeFlags::default(), |flags, word| {
        let word = match word {
            "primary" => "master",
            "replica" => "slave",
            "noflags" => return Ok(flags),
            other => other,
        };
        let known = FLAG_WORDS.iter().find(|(_, known)| *known == word);
        known.map(|(flag, _)| flags.union(*flag)).ok_or_else(|| wrong(word, "flag"))
    })
}

fn node_id(text: &str) -> Parsed<NodeId> {
    NodeId::parse(text.as_bytes()).ok_or_else(|| wrong(text, "node id"))
}

fn slot(text: &str) -> Parsed<Slot> {
    Slot::new(number(text, "slot")?).ok_or_else(|| wrong(text, "slot"))
}

/// Parses a slot range, `<first>[-<last>]`, into its slots.
fn slot_range(text: &str) -> Parsed<impl Iterator<Item = Slot>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = slot(first)?;
    let last = slot(last)?;
    if first > last {
        return Err(wrong(text, "slot range"));
    }
    Ok((first.number()..=last.number()).filter_map(Slot::new))
}

fn number<T: FromStr>(text: &str, what: &str) -> Parsed<T> {
    text.parse().map_err(|_| wrong(text, what))
}

/// Returns the error message for a field `text` that is not a valid `what`.
fn wrong(text: &str, what: &str) -> String {
    const QUOTED_CHARS_MAX: usize = 60;
    let text: String = text.chars().take(QUOTED_CHARS_MAX).collect();
    format!("invalid {what} '{text}'")
}

#[cfg(test)]
mod tests;
