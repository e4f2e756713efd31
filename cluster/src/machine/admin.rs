//! CLUSTER subcommands that change a node's state. Read-only subcommands are answered by `view`.
//!
//! Error messages and the order of checks match Redis.

use std::net::IpAddr;

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;
use ringfort_resp::text::number;

use super::election::NO_COPY;
use super::heartbeat::HeartbeatKind;
use super::slot_record::Decisions;
use super::strays::StrayKeys;
use super::{Action, Machine};
use crate::id::NodeId;
use crate::message::{BUS_PORT_OFFSET, NodeFlags, Ports};
use crate::slots::{SlotSet, parse_slot};
use crate::state::ClusterState;

/// The facts about the key space that CLUSTER subcommands need: whether it is empty, and whether a
/// given slot has keys.
pub struct KeyspaceInfo<'a> {
    pub is_empty: bool,
    pub has_keys_in: &'a dyn Fn(Slot) -> bool,
}

/// The successful reply to a state-changing CLUSTER subcommand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Ok,
    /// A RESP simple string as the reply to a CLUSTER subcommand.
    Status(String),
    Integer(u64),
}

pub(super) fn error<T>(text: impl AsRef<str>) -> Result<T, Error> {
    Err(Error::text(format!("ERR {}", text.as_ref())))
}

pub(super) fn text(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

impl Machine {
    /// Runs a state-changing CLUSTER subcommand. `args` starts with CLUSTER. Returns `None` if the
    /// subcommand is not handled here or has the wrong number of arguments.
    pub fn command(
        &mut self,
        now_ms: u64,
        args: &Args<'_>,
        data: &KeyspaceInfo<'_>,
    ) -> Option<Result<Reply, Error>> {
        self.advance_to(now_ms);
        let name = args.get(1)?.to_ascii_lowercase();
        let reply = match (&name[..], args.len()) {
            (b"meet", 4 | 5) => self.meet(args),
            (b"forget", 3) => self.forget(args.at(2)),
            (b"replicate", 3) => self.replicate(args.at(2), data),
            (b"replicate", 4) if args.is(2, "no") && args.is(3, "one") => self.replicate_no_one(),
            (b"reset", 2 | 3) => self.reset(args, data),
            (b"addslots" | b"delslots", 3..) => {
                let ranges = args
                    .from(2)
                    .iter()
                    .map(|slot| parse_slot(slot).map(|slot| (slot, slot)))
                    .collect();
                self.change_slots(ranges, name.starts_with(b"del"))
            }
            (b"addslotsrange" | b"delslotsrange", 4..) if args.len().is_multiple_of(2) => {
                self.change_slots(parse_ranges(&args.from(2)), name.starts_with(b"del"))
            }
            (b"flushslots", 2) => self.flush_slots(data),
            (b"setslot", 4..) => self.set_slot(args, data),
            (b"set-config-epoch", 3) => self.set_config_epoch(args.at(2)),
            (b"bumpepoch", 2) => Ok(self.bump_epoch()),
            (b"count-failure-reports", 3) => {
                self.member(args.at(2)).map(|id| Reply::Integer(self.reports_len(id) as u64))
            }
            (b"failover", 2..) => self.fail_over(args),
            (b"migrateslots", 4..) => self.move_slots(args),
            (b"cancelslotmigrations", 2) => self.cancel_moves(),
            _ => return None,
        };
        self.settle();
        Some(reply)
    }

    fn member(&self, name: &[u8]) -> Result<NodeId, Error> {
        let known = NodeId::parse(name).filter(|id| self.state.node(id).is_some());
        known.map_or_else(|| error(format!("Unknown node {}", text(name))), Ok)
    }

    fn meet(&mut self, args: &Args<'_>) -> Result<Reply, Error> {
        let Some(port) = number::parse_integer(args.at(3)) else {
            return error(format!("Invalid base port specified: {}", text(args.at(3))));
        };
        let is_port = |port: i64| (1..=65_535).contains(&port);
        if !is_port(port) {
            return error("Port number is out of range");
        }
        let bus = match args.get(4) {
            None => port + i64::from(BUS_PORT_OFFSET),
            Some(told) => match number::parse_integer(told) {
                Some(bus) => bus,
                None => return error(format!("Invalid bus port specified: {}", text(told))),
            },
        };
        if !is_port(bus) {
            return error("Cluster bus port number is out of range");
        }
        let Ok(ip) = text(args.at(2)).parse::<IpAddr>() else {
            return error(format!(
                "Invalid node address specified: {}:{}",
                text(args.at(2)),
                text(args.at(3))
            ));
        };
        let mut ports = Ports { client: port as u16, client_tls: 0, bus: bus as u16 };
        if self.config.tls_bus {
            ports.swap_for_tls();
        }
        self.start_handshake(ip.into(), ports, NodeFlags::MEET);
        Ok(Reply::Ok)
    }

    fn forget(&mut self, name: &[u8]) -> Result<Reply, Error> {
        if NodeId::parse(name).is_some_and(|id| self.state.forgotten.contains(&id)) {
            // Gossip has already delivered this FORGET from another node.
            return Ok(Reply::Ok);
        }
        let id = self.member(name)?;
        if id == self.my_id() {
            return error("I tried hard but I can't forget myself...");
        }
        if self.myself().primary == Some(id) {
            return error("Can't forget my master!");
        }
        self.forget_node(id);
        // Tell all nodes, so that none gossips the node back in.
        self.todo.broadcast = true;
        Ok(Reply::Ok)
    }

    fn replicate(&mut self, name: &[u8], data: &KeyspaceInfo<'_>) -> Result<Reply, Error> {
        let id = self.member(name)?;
        let myself = self.myself();
        if id == myself.id {
            return error("Can't replicate myself");
        }
        if self.state.node(&id).is_some_and(|node| node.is_replica()) {
            return error("I can only replicate a master, not a replica.");
        }
        if myself.is_primary() && (myself.slots_len() > 0 || !data.is_empty) {
            return error("To set a master the node must be empty and without assigned slots.");
        }
        if myself.primary != Some(id) {
            self.follow(id);
        }
        Ok(Reply::Ok)
    }

    fn replicate_no_one(&mut self) -> Result<Reply, Error> {
        if self.myself().is_replica() {
            self.state.migrating.clear();
            self.state.importing.clear();
            self.state.myself_mut().shard_id = self.random.id();
            self.push(Action::DropAllKeys);
            self.become_primary();
        }
        Ok(Reply::Ok)
    }

    fn reset(&mut self, args: &Args<'_>, data: &KeyspaceInfo<'_>) -> Result<Reply, Error> {
        let is_hard = args.len() == 3 && args.is(2, "hard");
        if args.len() == 3 && !is_hard && !args.is(2, "soft") {
            return Err(Error::SYNTAX);
        }
        if self.myself().is_primary() && !data.is_empty {
            return error("CLUSTER RESET can't be called with master nodes containing keys");
        }
        self.abandon_slot_moves("This node was reset");
        let others: Vec<NodeId> =
            self.state.nodes().map(|node| node.id).filter(|id| *id != self.my_id()).collect();
        others.into_iter().for_each(|id| self.remove_node(id));
        if self.myself().is_replica() {
            self.push(Action::DropAllKeys);
            self.become_primary();
        }
        let mut state = ClusterState::new({
            let mut myself = self.myself().clone();
            myself.flags = myself.flags.difference(NodeFlags::MIGRATE_TO);
            myself.shard_id = self.random.id();
            if is_hard {
                myself.id = self.random.id();
                myself.config_epoch = 0;
            }
            myself
        });
        if !is_hard {
            state.current_epoch = self.state.current_epoch;
            state.last_vote_epoch = self.state.last_vote_epoch;
        }
        state.unix_zero_ms = self.state.unix_zero_ms;
        state.traffic = self.state.traffic;
        let (_, peer) = self.peers.pop_first().expect("a node knows itself");
        self.peers.insert(state.myself().id, peer);
        self.state = state;
        self.disclaimed = SlotSet::default();
        self.strays = StrayKeys::default();
        self.decisions = Decisions::default();
        self.membership_events.clear();
        self.pending_confirmation = None;
        self.primary_lost_data = false;
        // Inbound links have no node until their senders are members again.
        self.links.values_mut().for_each(|link| link.node = None);
        self.end_manual_failover();
        self.todo.persist_slot_map();
        let kind = if is_hard { "hard" } else { "soft" };
        self.notice(format!("Node {kind} reset, now I'm {}", self.my_id()));
        Ok(Reply::Ok)
    }

    /// Assigns the inclusive slot `ranges` to this node, or unassigns them if `is_removal` is set.
    /// Fails without any change if `ranges` is a parse error, or a slot is repeated or is already
    /// assigned (or unassigned).
    fn change_slots(
        &mut self,
        ranges: Result<Vec<(Slot, Slot)>, Error>,
        is_removal: bool,
    ) -> Result<Reply, Error> {
        let mut slots = SlotSet::default();
        for (first, last) in ranges? {
            for slot in (first.number()..=last.number()).filter_map(Slot::new) {
                let is_owned = self.state.owner(slot).is_some();
                if is_removal && !is_owned {
                    return error(format!("Slot {} is already unassigned", slot.number()));
                }
                if !is_removal && is_owned {
                    return error(format!("Slot {} is already busy", slot.number()));
                }
                if slots.contains(slot) {
                    return error(format!("Slot {} specified multiple times", slot.number()));
                }
                slots.insert(slot);
            }
        }
        // Redis accepts this, but no other node believes a replica's claim.
        if !is_removal && self.myself().is_replica() {
            return error("Please use ADDSLOTS only with masters.");
        }
        let owner = (!is_removal).then(|| self.my_id());
        for slot in slots.iter() {
            self.state.importing.remove(&slot);
            self.give_slot(slot, owner);
        }
        if !is_removal {
            // A replica that takes over inherits only the slots that it knows of.
            self.tell_replicas();
        }
        Ok(Reply::Ok)
    }

    fn tell_replicas(&mut self) {
        let replicas: Vec<NodeId> =
            self.state.replicas_of(self.my_id()).map(|node| node.id).collect();
        replicas.into_iter().for_each(|id| self.send_heartbeat_to(id, HeartbeatKind::Pong));
    }

    /// Assigns or unassigns a slot as a command has asked, without comparing config epochs.
    pub(super) fn give_slot(&mut self, slot: Slot, owner: Option<NodeId>) {
        self.keep_keys_if_open(slot);
        self.state.assign(slot, owner);
        if self.disclaimed.contains(slot) {
            self.disclaimed.remove(slot);
        }
        self.todo.write = true;
        self.todo.health = true;
        self.todo.slots_changed = true;
    }

    fn flush_slots(&mut self, data: &KeyspaceInfo<'_>) -> Result<Reply, Error> {
        if !data.is_empty {
            return error("DB must be empty to perform CLUSTER FLUSHSLOTS.");
        }
        let slots = self.myself().slots().clone();
        slots.iter().for_each(|slot| self.give_slot(slot, None));
        Ok(Reply::Ok)
    }

    fn set_slot(&mut self, args: &Args<'_>, data: &KeyspaceInfo<'_>) -> Result<Reply, Error> {
        if self.myself().is_replica() {
            return error("Please use SETSLOT only with masters.");
        }
        let slot = parse_slot(args.at(2))?;
        let under_way = self.slot_moves.iter().find(|migration| !migration.stage.has_ended());
        match under_way.map(|migration| migration.source == self.my_id()) {
            Some(true) => return error("Slot export in progress."),
            Some(false) => return error("Slot import in progress."),
            None => {}
        }
        if self.has_granted() {
            return error("Slot ownership is being transferred, try again");
        }
        let is_mine = self.state.owner(slot).is_some_and(|owner| owner.id == self.my_id());
        let action = args.at(3).to_ascii_lowercase();
        match (&action[..], args.get(4)) {
            (b"migrating", Some(_)) if !is_mine => {
                return error(format!("I'm not the owner of hash slot {}", slot.number()));
            }
            (b"importing", Some(_)) if is_mine => {
                return error(format!("I'm already the owner of hash slot {}", slot.number()));
            }
            (b"migrating" | b"importing", Some(name)) => {
                let Ok(other) = self.member(name) else {
                    return error(format!("I don't know about node {}", text(name)));
                };
                if other == self.my_id() {
                    return error("Target node is myself");
                }
                self.refuse_replica(other)?;
                if is_mine {
                    self.state.migrating.insert(slot, other);
                } else {
                    self.begin_key_import(slot, other);
                }
            }
            (b"stable", _) => {
                if !is_mine && self.state.migrating.contains_key(&slot) {
                    let text = format!(
                        "Closing slot {}, which another node owns. Its keys here are unreachable, and a restart deletes them",
                        slot.number()
                    );
                    self.warning(text);
                }
                self.keep_keys_if_open(slot);
                self.state.migrating.remove(&slot);
                self.state.importing.remove(&slot);
            }
            (b"node", Some(name)) => {
                let owner = self.member(name)?;
                self.refuse_replica(owner)?;
                if is_mine && owner != self.my_id() && (data.has_keys_in)(slot) {
                    return error(format!(
                        "Can't assign hashslot {} to a different node while I still hold keys for this hash slot.",
                        slot.number()
                    ));
                }
                if owner == self.my_id() || !(data.has_keys_in)(slot) {
                    self.state.migrating.remove(&slot);
                }
                self.end_slot_move(slot, owner, is_mine);
            }
            _ => {
                return error(
                    "Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
                );
            }
        }
        self.todo.write = true;
        self.todo.slots_changed = true;
        Ok(Reply::Ok)
    }

    fn refuse_replica(&self, id: NodeId) -> Result<(), Error> {
        let is_replica = self.state.node(&id).is_some_and(|node| node.is_replica());
        if is_replica { error("Target node is not a master") } else { Ok(()) }
    }

    /// Implements CLUSTER SETSLOT … NODE, which ends a key-by-key migration.
    fn end_slot_move(&mut self, slot: Slot, owner: NodeId, was_mine: bool) {
        self.give_slot(slot, Some(owner));
        if was_mine && self.myself().slots_len() == 0 && self.may_leave_shard() {
            self.follow(owner);
        }
        if owner == self.my_id() && self.state.importing.remove(&slot).is_some() {
            // Other nodes accept the new owner only if it has a higher config epoch.
            self.raise_epoch();
            self.todo.broadcast = true;
        }
    }

    fn set_config_epoch(&mut self, told: &[u8]) -> Result<Reply, Error> {
        let told = number::integer(told)?;
        let Ok(epoch) = u64::try_from(told) else {
            return error(format!("Invalid config epoch specified: {told}"));
        };
        if self.state.nodes_len() > 1 {
            return error(
                "The user can assign a config epoch only when the node does not know any other node.",
            );
        }
        if self.myself().config_epoch != 0 {
            return error("Node config epoch is already non-zero");
        }
        self.state.myself_mut().config_epoch = epoch;
        self.state.current_epoch = self.state.current_epoch.max(epoch);
        self.todo.slots_changed |= self.is_elected();
        self.todo.persist = true;
        Ok(Reply::Ok)
    }

    fn bump_epoch(&mut self) -> Reply {
        let word = if self.raise_epoch() { "BUMPED" } else { "STILL" };
        Reply::Status(format!("{word} {}", self.myself().config_epoch))
    }

    /// Takes a new config epoch, unless this node's is already the highest or it is waiting for a
    /// migration's target to claim slots. Returns whether it did.
    fn raise_epoch(&mut self) -> bool {
        if self.has_granted() {
            return false;
        }
        let greatest = self.greatest_config_epoch();
        let mine = self.myself().config_epoch;
        let is_due = mine == 0 || mine < greatest.max(self.state.current_epoch);
        if is_due {
            self.take_highest_epoch();
        }
        is_due
    }

    fn fail_over(&mut self, args: &Args<'_>) -> Result<Reply, Error> {
        let mut is_forced = false;
        let mut takes_over = false;
        for at in 2..args.len() {
            if args.is(at, "force") {
                is_forced = true;
            } else if args.is(at, "takeover") {
                is_forced = true;
                takes_over = true;
            } else {
                return Err(Error::SYNTAX);
            }
        }
        if self.myself().is_primary() {
            return error("You should send CLUSTER FAILOVER to a replica");
        }
        let Some(primary) = self.my_primary() else {
            return error("I'm a replica but my master is unknown to me");
        };
        if !is_forced && (primary.has_failed() || !primary.is_connected) {
            return error("Master is down or failed, please use CLUSTER FAILOVER FORCE");
        }
        if is_forced && !self.has_copy() {
            return error(format!("No failover: {NO_COPY}"));
        }
        let text = match (takes_over, is_forced) {
            (true, _) => "CLUSTER FAILOVER TAKEOVER: replacing the primary without an election",
            (false, true) => {
                "CLUSTER FAILOVER FORCE: starting an election without waiting for the primary"
            }
            (false, false) => "CLUSTER FAILOVER: asking the primary to pause writes",
        };
        self.notice(text.to_owned());
        if takes_over {
            // This replica's own epoch may be the highest, but equal to its primary's.
            self.take_highest_epoch();
            self.replace_primary();
            self.has_taken_over = true;
        } else {
            self.start_taking_over(is_forced);
        }
        Ok(Reply::Ok)
    }
}

fn parse_ranges(args: &Args<'_>) -> Result<Vec<(Slot, Slot)>, Error> {
    let mut ranges = Vec::new();
    for at in (0..args.len()).step_by(2) {
        let first = parse_slot(args.at(at))?;
        let last = parse_slot(args.at(at + 1))?;
        if first > last {
            let first = first.number();
            let last = last.number();
            return error(format!(
                "start slot number {first} is greater than end slot number {last}"
            ));
        }
        ranges.push((first, last));
    }
    Ok(ranges)
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;
    use crate::machine::{Config, DataFacts};
    use crate::state::Node;

    const OTHER: &str = "00000000000000000000000000000000000000aa";

    fn run(machine: &mut Machine, line: &str, is_empty: bool) -> String {
        let words = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        let reply = machine.command(
            1,
            &words.args(),
            &KeyspaceInfo { is_empty, has_keys_in: &|_| !is_empty },
        );
        match reply.expect("a command") {
            Ok(Reply::Ok) => "OK".to_owned(),
            Ok(Reply::Status(text)) => text,
            Ok(Reply::Integer(number)) => number.to_string(),
            Err(error) => error.0.into_owned(),
        }
    }

    /// Checks the replies to state-changing CLUSTER subcommands against those of valkey-server 9.1.
    #[test]
    fn replies_match_valkey() {
        let mut node = Node::new(NodeId::from_random([1; 20]), NodeFlags::PRIMARY);
        node.shard_id = node.id;
        let myself = node.id;
        let mut machine =
            Machine::new(ClusterState::new(node), Config::default(), DataFacts::default(), 1, 0);
        let mine = format!("CLUSTER SETSLOT 9 NODE {myself}");
        for (line, expected) in [
            ("CLUSTER SET-CONFIG-EPOCH -1", "ERR Invalid config epoch specified: -1"),
            ("CLUSTER SET-CONFIG-EPOCH 5", "OK"),
            ("CLUSTER SET-CONFIG-EPOCH 5", "ERR Node config epoch is already non-zero"),
            ("CLUSTER BUMPEPOCH", "STILL 5"),
            ("CLUSTER ADDSLOTS 1 2 1", "ERR Slot 1 specified multiple times"),
            ("CLUSTER ADDSLOTS 1 16384", "ERR Invalid or out of range slot"),
            ("CLUSTER ADDSLOTS 1 2", "OK"),
            ("CLUSTER ADDSLOTSRANGE 0 5", "ERR Slot 1 is already busy"),
            (
                "CLUSTER ADDSLOTSRANGE 5 3",
                "ERR start slot number 5 is greater than end slot number 3",
            ),
            ("CLUSTER DELSLOTS 3", "ERR Slot 3 is already unassigned"),
            ("CLUSTER DELSLOTSRANGE 1 1", "OK"),
            (&mine, "OK"),
            ("CLUSTER SETSLOT 9 NODE abc", "ERR Unknown node abc"),
            ("CLUSTER SETSLOT 3 MIGRATING abc", "ERR I'm not the owner of hash slot 3"),
            ("CLUSTER SETSLOT 9 IMPORTING abc", "ERR I'm already the owner of hash slot 9"),
            ("CLUSTER SETSLOT 9 MIGRATING abc", "ERR I don't know about node abc"),
            (
                "CLUSTER SETSLOT 9 ELSEWHERE",
                "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
            ),
            ("CLUSTER MEET ::x 1", "ERR Invalid node address specified: ::x:1"),
            ("CLUSTER MEET 127.0.0.1 0", "ERR Port number is out of range"),
            ("CLUSTER MEET 127.0.0.1 x", "ERR Invalid base port specified: x"),
            ("CLUSTER MEET 127.0.0.1 60000", "ERR Cluster bus port number is out of range"),
            ("CLUSTER FORGET abc", "ERR Unknown node abc"),
            ("CLUSTER COUNT-FAILURE-REPORTS abc", "ERR Unknown node abc"),
            ("CLUSTER FAILOVER", "ERR You should send CLUSTER FAILOVER to a replica"),
            ("CLUSTER FAILOVER NOW", "ERR syntax error"),
            ("CLUSTER REPLICATE NO ONE", "OK"),
            ("CLUSTER RESET MILDLY", "ERR syntax error"),
            ("CLUSTER MEET 127.0.0.1 7000", "OK"),
        ] {
            assert_eq!(run(&mut machine, line, true), expected, "{line}");
        }
        let myself = myself.to_string();
        machine
            .insert_node(Node::new(NodeId::parse(OTHER.as_bytes()).unwrap(), NodeFlags::PRIMARY));
        for (line, expected) in [
            (format!("CLUSTER FORGET {myself}"), "ERR I tried hard but I can't forget myself..."),
            (format!("CLUSTER REPLICATE {myself}"), "ERR Can't replicate myself"),
            (
                format!("CLUSTER REPLICATE {OTHER}"),
                "ERR To set a master the node must be empty and without assigned slots.",
            ),
            (
                format!("CLUSTER SETSLOT 9 NODE {OTHER}"),
                "ERR Can't assign hashslot 9 to a different node while I still hold keys for this hash slot.",
            ),
            (
                "CLUSTER FLUSHSLOTS".to_owned(),
                "ERR DB must be empty to perform CLUSTER FLUSHSLOTS.",
            ),
            (
                "CLUSTER RESET".to_owned(),
                "ERR CLUSTER RESET can't be called with master nodes containing keys",
            ),
        ] {
            assert_eq!(run(&mut machine, &line, false), expected, "{line}");
        }
    }

    /// Returns the state of a replica whose primary has the same config epoch, and no slots.
    fn replica_state() -> ClusterState {
        let mut primary = Node::new(NodeId::from_random([2; 20]), NodeFlags::PRIMARY);
        primary.config_epoch = 7;
        let mut myself = Node::new(NodeId::from_random([1; 20]), NodeFlags::REPLICA);
        myself.primary = Some(primary.id);
        myself.config_epoch = 7;
        let mut state = ClusterState::new(myself);
        state.insert(primary);
        state.current_epoch = 7;
        state
    }

    fn start(state: ClusterState) -> Machine {
        let facts = DataFacts { is_whole: true, ..DataFacts::default() };
        Machine::new(state, Config::default(), facts, 1, 0)
    }

    /// Regression: a replica gets no slots, from a command or from nodes.conf.
    #[test]
    fn a_replica_owns_no_slots() {
        let mut state = replica_state();
        state.assign(Slot::new(0).unwrap(), Some(state.myself().id));
        let mut machine = start(state);
        for line in ["CLUSTER ADDSLOTS 1", "CLUSTER ADDSLOTSRANGE 1 2"] {
            assert_eq!(run(&mut machine, line, true), "ERR Please use ADDSLOTS only with masters.");
        }
        assert_eq!(machine.myself().slots_len(), 0);
    }

    /// Regression: under an equal epoch, the primary with the smaller ID would win the slots back.
    #[test]
    fn takeover_takes_a_higher_epoch_than_the_primary_has() {
        let mut machine = start(replica_state());
        assert_eq!(run(&mut machine, "CLUSTER FAILOVER TAKEOVER", true), "OK");
        assert_eq!(machine.myself().config_epoch, 8);
    }
}
