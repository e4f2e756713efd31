//! The slots of a synchronous shard follow its log.
//!
//! The primary logs its slots and migrations before it serves clients under them. A node that the
//! cluster has promoted may have missed any of that. So its claim counts as unconfirmed, and no node
//! deletes keys because of it, until the shard has elected it and it has adopted the logged slots.
//!
//! The text is `slots@`, the primary's config epoch, and a list of entries, each after a comma:
//!
//! | Entry | Meaning |
//! | --- | --- |
//! | `first-last` | The shard owns these slots |
//! | `slot>id`, `slot<id` | The slot is MIGRATING to that node, or IMPORTING from it |
//! | `first-last?id` | The shard has keys of these slots, and either it or that node's shard owns them |

use std::collections::BTreeMap;
use std::fmt::Write;

use ringfort_resp::slot::Slot;

use super::{Action, Level, Machine};
use crate::id::NodeId;
use crate::slots::{SlotSet, parse_slot};

#[derive(Debug, Default, PartialEq)]
struct LoggedSlots {
    config_epoch: u64,
    owned: SlotSet,
    migrating: BTreeMap<Slot, NodeId>,
    importing: BTreeMap<Slot, NodeId>,
    undecided: BTreeMap<NodeId, SlotSet>,
}

impl LoggedSlots {
    fn add_undecided(&mut self, other: NodeId, slots: &SlotSet) {
        if !slots.is_empty() {
            self.owned = self.owned.without(slots);
            let undecided = self.undecided.entry(other).or_default();
            *undecided = undecided.with(slots);
        }
    }

    fn encode(&self) -> String {
        let mut text = format!("slots@{}", self.config_epoch);
        let undecided = self.undecided.iter().map(|(other, slots)| (slots, format!("?{other}")));
        for (slots, suffix) in [(&self.owned, String::new())].into_iter().chain(undecided) {
            for (first, last) in slots.ranges() {
                let _ = write!(text, ",{}-{}{suffix}", first.number(), last.number());
            }
        }
        for (sign, open) in [('>', &self.migrating), ('<', &self.importing)] {
            open.iter().for_each(|(slot, id)| _ = write!(text, ",{}{sign}{id}", slot.number()));
        }
        text
    }

    fn decode(text: &str) -> Option<LoggedSlots> {
        let slot = |text: &str| parse_slot(text.as_bytes()).ok();
        let id = |text: &str| NodeId::parse(text.as_bytes());
        let range = |text: &str| -> Option<SlotSet> {
            let (first, last) = text.split_once('-')?;
            Some((slot(first)?.number()..=slot(last)?.number()).filter_map(Slot::new).collect())
        };
        let mut entries = text.strip_prefix("slots@")?.split_terminator(',');
        let config_epoch = entries.next()?.parse().ok()?;
        let mut logged = LoggedSlots { config_epoch, ..LoggedSlots::default() };
        for entry in entries {
            if let Some((number, other)) = entry.split_once('>') {
                logged.migrating.insert(slot(number)?, id(other)?);
            } else if let Some((number, other)) = entry.split_once('<') {
                logged.importing.insert(slot(number)?, id(other)?);
            } else if let Some((slots, other)) = entry.split_once('?') {
                logged.add_undecided(id(other)?, &range(slots)?);
            } else {
                logged.owned = logged.owned.with(&range(entry)?);
            }
        }
        Some(logged)
    }
}

impl Machine {
    pub(super) fn is_elected(&self) -> bool {
        self.myself().is_primary()
            && self.elected_in.is_some()
            && self.elected_in == self.facts.period
    }

    /// Whether this node is a primary for the cluster, but not for its synchronous shard.
    pub(super) fn is_unelected(&self) -> bool {
        self.myself().is_primary() && self.facts.period.is_some() && !self.is_elected()
    }

    /// Returns the period of this elected primary, and the text that its log must have before the
    /// current slots are used.
    pub fn logged_slots(&self) -> Option<(u64, String)> {
        let period = self.elected_in.filter(|_| self.is_elected())?;
        let mut logged = LoggedSlots {
            config_epoch: self.myself().config_epoch,
            owned: self.myself().slots().clone(),
            migrating: self.state.migrating.clone(),
            importing: self.state.importing.clone(),
            undecided: BTreeMap::new(),
        };
        for each in self.slot_moves.iter().filter(|each| !each.stage.has_ended()) {
            let other = if each.source == self.my_id() { each.target } else { each.source };
            logged.add_undecided(other, &each.slots);
        }
        self.state.taken.iter().for_each(|(source, slots)| logged.add_undecided(*source, slots));
        let strays = self.strays.claimable().without(self.myself().slots());
        for node in self.state.nodes().filter(|_| !strays.is_empty()) {
            logged.add_undecided(node.id, &strays.within(node.slots()));
        }
        Some((period, logged.encode()))
    }

    /// Has a change of [`Machine::logged_slots`] logged before the next action.
    pub(super) fn log_slots(&mut self) {
        if self.is_elected() {
            self.push(Action::SlotsChanged);
        }
    }

    /// Handles an election that this node has won in its synchronous shard, which begins `period`.
    /// The log has no `slots` if the shard is new, or its last primary ran an earlier release.
    pub fn handle_elected(&mut self, now_ms: u64, period: u64, slots: Option<&str>) {
        self.advance_to(now_ms);
        (self.elected_in, self.facts.period) = (Some(period), Some(period));
        let has_taken_over = std::mem::take(&mut self.has_taken_over);
        if let Some(logged) = slots.and_then(LoggedSlots::decode).filter(|_| self.is_elected()) {
            self.adopt(logged, !has_taken_over);
        }
        (self.todo.slots_changed, self.todo.tell_all) = (true, true);
        self.settle();
    }

    /// Makes this node's slots those of its log. `is_verified` says that a majority has had no
    /// objection to its claim, which settles the slots whose migration may have ended.
    fn adopt(&mut self, logged: LoggedSlots, is_verified: bool) {
        let LoggedSlots { config_epoch, owned, migrating, importing, undecided } = logged;
        let current = |(slot, id): (Slot, NodeId)| Some((slot, self.primary_of_shard(id)?));
        let migrating: BTreeMap<_, _> = migrating.into_iter().filter_map(current).collect();
        let mut importing: BTreeMap<_, _> = importing.into_iter().filter_map(current).collect();
        let undecided = undecided.iter().flat_map(|(id, slots)| slots.iter().map(|it| (it, *id)));
        let undecided: BTreeMap<_, _> = undecided.filter_map(current).collect();
        let (claimed, mut returned) = (self.myself().slots().clone(), SlotSet::default());
        let mut foreign = SlotSet::default();
        for slot in Slot::all().filter(|slot| !owned.contains(*slot)) {
            let arriving = undecided.get(&slot).or(importing.get(&slot)).copied();
            let other = arriving.or(migrating.get(&slot).copied());
            if other.is_none() {
                foreign.insert(slot);
            }
            if claimed.contains(slot) && is_verified && arriving.is_some() {
                importing.remove(&slot).map(|source| self.import_sources.insert(slot, source));
            } else if self.state.owner(slot).is_some_and(|it| self.is_in_own_shard(it.id)) {
                self.state.assign(slot, other);
                returned.insert(slot);
            }
        }
        let (mut missing, mut outranked) = (SlotSet::default(), SlotSet::default());
        for slot in owned.without(&claimed).iter() {
            match self.state.owner(slot).filter(|it| !self.is_in_own_shard(it.id)) {
                // The target of a migrating slot may have claimed it since.
                Some(_) if migrating.contains_key(&slot) => {}
                // The owner may have accepted writes since, so neither shard's keys are deleted.
                Some(owner) if owner.config_epoch > config_epoch => {
                    importing.insert(slot, owner.primary.unwrap_or(owner.id));
                    outranked.insert(slot);
                }
                _ => missing.insert(slot),
            }
        }
        self.strays.add_lost(&outranked);
        self.import_sources.extend(&importing);
        (self.state.migrating, self.state.importing) = (migrating, importing);
        self.strays.set_foreign(foreign);
        let unsettled = returned.with(&undecided.into_keys().collect());
        self.strays.find(&unsettled.without(self.myself().slots()));
        if !missing.is_empty() {
            self.take_slots(&missing);
            self.take_new_epoch();
        }
        if !returned.is_empty() || !missing.is_empty() {
            let (added, removed) = (missing.len(), returned.len());
            let text = format!("Adopting the slots in the log: {added} more and {removed} fewer");
            self.log(Level::Warning, text);
        }
        (self.todo.persist, self.todo.health) = (true, true);
    }

    /// Returns the latest primary in the shard of node `id`.
    fn primary_of_shard(&self, id: NodeId) -> Option<NodeId> {
        let shard_id = self.state.node(&id)?.shard_id;
        let primaries = self.state.nodes().filter(|it| it.shard_id == shard_id && it.is_primary());
        Some(primaries.max_by_key(|it| it.config_epoch).map_or(id, |it| it.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{Config, DataFacts};
    use crate::message::NodeFlags;
    use crate::state::{ClusterState, Node};

    fn id(number: u8) -> NodeId {
        NodeId::from_random([number; 20])
    }

    /// Elects node 1, which claims slots 0 and 1, with `logged` slots. `B` stands for node 2, which
    /// owns slot 2 under config epoch 5. Returns the slots that node 1 then logs. A text without a
    /// config epoch has the same.
    fn elect(has_taken_over: bool, logged: &str) -> String {
        let logged = logged.replace("slots,", "slots@5,").replace('B', id(2).as_str());
        let mut state = ClusterState::new(Node::new(id(1), NodeFlags::PRIMARY));
        let mut other = Node::new(id(2), NodeFlags::PRIMARY);
        other.config_epoch = 5;
        state.insert(other);
        for (slot, owner) in [(0, 1), (1, 1), (2, 2)] {
            state.assign(Slot::new(slot).unwrap(), Some(id(owner)));
        }
        let facts = DataFacts { period: Some(2), ..DataFacts::default() };
        let mut machine = Machine::new(state, Config::default(), facts, 1, 0);
        machine.has_taken_over = has_taken_over;
        assert!(machine.header().is_unconfirmed && machine.logged_slots().is_none());
        // Regression: the keys of such an import did not reach the replicas.
        let import = machine.receive_slots(1, id(9), id(2), Slot::new(2).into_iter().collect());
        assert!(format!("{import:?}").contains("has not elected it"), "{import:?}");
        machine.handle_elected(1, 3, Some(&logged));
        assert!(!machine.header().is_unconfirmed);
        let text = machine.logged_slots().unwrap().1.replace(id(2).as_str(), "B");
        format!("slots,{}", text.split_once(',').unwrap_or_default().1)
    }

    #[test]
    fn the_log_decides_which_slots_are_owned_and_open() {
        for logged in ["slots,0-0", "slots,0-2", "slots,0-1,1>B,2<B", "slots,0-1,2-2?B", "slots,"] {
            assert_eq!([elect(false, logged), elect(true, logged)], [logged; 2]);
        }
    }

    #[test]
    fn only_a_vote_settles_a_migration_that_may_have_ended() {
        for logged in ["slots,0-0,1-1?B", "slots,0-0,1<B"] {
            assert_eq!(elect(false, logged), "slots,0-1");
            assert!(elect(true, logged).starts_with("slots,0-0,1-1?B"), "{logged}");
        }
    }

    #[test]
    fn a_migrating_slot_is_not_taken_back_from_its_target() {
        assert_eq!(elect(false, "slots,0-2,2>B"), "slots,0-1,2>B");
    }

    /// An operator may have reassigned the slot while the shard was down.
    #[test]
    fn a_slot_is_not_taken_back_from_a_later_owner() {
        assert_eq!(elect(false, "slots@4,0-2"), "slots,0-1,2-2?B,2<B");
    }

    /// Regression: both nodes stayed primaries, and neither could serve the slot.
    #[test]
    fn a_slot_is_taken_back_from_a_former_primary_that_stays_unelected() {
        let mut state = ClusterState::new(Node::new(id(1), NodeFlags::PRIMARY));
        let mut former = Node::new(id(2), NodeFlags::PRIMARY);
        (former.config_epoch, former.shard_id, state.current_epoch) =
            (5, state.myself().shard_id, 5);
        state.insert(former);
        let slot = Slot::new(1).unwrap();
        state.assign(slot, Some(id(2)));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.handle_elected(1, 3, None);
        let mut header = machine.header();
        (header.config_epoch, header.is_unconfirmed) = (5, true);
        header.slots.insert(slot);
        machine.strays.add_lost(&header.slots);
        for (now_ms, owner) in [(1000, 2), (5999, 2), (6000, 1)] {
            machine.advance_to(now_ms);
            machine.settle_strays(id(2), &header);
            assert_eq!(machine.state.owner(slot).unwrap().id, id(owner));
        }
        assert_eq!(machine.myself().config_epoch, 6);
    }
}
