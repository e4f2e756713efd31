//! Keeps the slots of a synchronous shard in its replication log, because a successor that had
//! missed a change on the cluster bus would otherwise serve the wrong slots.
//!
//! The primary logs its slots ([`SlotRecord`]) before it serves clients under them. A node that the
//! cluster has promoted may have missed any of that, and adopts the logged slots once the shard has
//! elected it. Its heartbeats count as unconfirmed unless they agree with its committed log, so no
//! node deletes keys or takes slots because of a state that a failover can undo.

use std::collections::BTreeMap;

use ringfort_resp::slot::Slot;

use super::slot_record::{Loss, SlotRecord};
use super::strays::StrayKeys;
use super::{Action, Machine};
use crate::id::NodeId;
use crate::slots::SlotSet;
use crate::state::Node;

impl Machine {
    /// Whether this node is a primary for the cluster, and its synchronous shard has elected it
    /// too.
    pub(super) fn is_elected(&self) -> bool {
        self.myself().is_primary()
            && self.elected_in.is_some()
            && self.elected_in == self.facts.period
    }

    /// Whether this node is a primary for the cluster, but not for its synchronous shard.
    pub(super) fn is_unelected(&self) -> bool {
        self.myself().is_primary() && self.facts.is_synchronous() && !self.is_elected()
    }

    /// Whether this primary may act on something that its successors must know too: its committed
    /// log `contains` it, or its shard is asynchronous.
    pub(super) fn has_committed(&self, contains: impl FnOnce(&SlotRecord) -> bool) -> bool {
        !self.facts.is_synchronous()
            || self.is_elected() && self.committed.as_ref().is_some_and(contains)
    }

    /// Whether this primary's config epoch and slots are those of its committed log.
    pub(super) fn has_committed_slots(&self) -> bool {
        let myself = self.myself();
        self.has_committed(|record| {
            let offered = record.offer.as_ref().map(|offer| offer.slots.clone());
            record.config_epoch == myself.config_epoch
                && record.owned == myself.slots().without(&offered.unwrap_or_default())
        })
    }

    /// Returns the period of this elected primary, and the text that its log must have before the
    /// current slots are used. Call [`Machine::handle_slots_committed`] once that is committed.
    pub fn logged_slots(&self) -> Option<(u64, String)> {
        if !self.is_elected() {
            return None;
        }
        let period = self.elected_in?;
        let offer = self.offer();
        let offered = offer.as_ref().map(|offer| offer.slots.clone()).unwrap_or_default();
        let mut record = SlotRecord {
            config_epoch: self.myself().config_epoch,
            owned: self.myself().slots().without(&offered),
            migrating: self.state.migrating.clone(),
            importing: self.state.importing.clone(),
            offer,
            decisions: self.decisions.clone(),
            ..SlotRecord::default()
        };
        if let Some((_, unaccepted)) = &self.state.taken {
            record.owned = record.owned.without(unaccepted);
        }
        for slot in self.strays.lost().without(&offered).iter() {
            match self.state.owner(slot).filter(|owner| !self.is_in_own_shard(owner.id)) {
                Some(claimant) => {
                    let owned_epoch = self.strays.owned_epoch(slot).unwrap_or_default();
                    let loss = Loss { claimant: claimant.id, owned_epoch };
                    record.lost.entry(loss).or_default().insert(slot);
                }
                None => record.owned.insert(slot),
            }
        }
        Some((period, record.encode()))
    }

    /// Asks the data side to log [`Machine::logged_slots`], if they have changed, before the next
    /// action.
    pub(super) fn log_slots(&mut self) {
        if self.is_elected() {
            self.push(Action::SlotsChanged);
        }
    }

    /// Handles the commit of `slots`, which [`Machine::logged_slots`] has returned with `period`.
    pub fn handle_slots_committed(&mut self, now_ms: u64, period: u64, slots: &str) {
        self.advance_to(now_ms);
        if self.elected_in != Some(period) {
            return;
        }
        let was_committed = self.has_committed_slots();
        self.committed = SlotRecord::decode(slots);
        self.todo.broadcast |= !was_committed && self.has_committed_slots();
        self.settle();
        self.send_grant();
    }

    /// Handles an election that this node has won in its synchronous shard, which begins `period`.
    /// The log has no `slots` if the shard is new, or its last primary ran an earlier release.
    pub fn handle_elected(&mut self, now_ms: u64, period: u64, slots: Option<&str>) {
        self.advance_to(now_ms);
        self.elected_in = Some(period);
        self.facts.period = Some(period);
        self.committed = None;
        self.state.awaited_keys.clear();
        let has_taken_over = std::mem::take(&mut self.has_taken_over);
        let record = slots.and_then(SlotRecord::decode);
        if let Some(record) = record
            && self.is_elected()
        {
            self.adopt(record, !has_taken_over);
        }
        self.todo.slots_changed = true;
        self.todo.broadcast = true;
        self.settle();
    }

    /// Makes this node's slots and migrations those of its log. `is_verified` says that a majority
    /// has had no objection to its claim.
    fn adopt(&mut self, record: SlotRecord, is_verified: bool) {
        self.abandon_slot_moves("The shard has had an election");
        self.state.taken = None;
        self.strays = StrayKeys::default();
        self.decisions = record.decisions.clone();
        // A late heartbeat of the former primary could outrank this node's next grant. So take at
        // least that primary's config epoch.
        let config_epoch = self.myself().config_epoch.max(record.config_epoch);
        self.state.myself_mut().config_epoch = config_epoch;
        self.state.current_epoch = self.state.current_epoch.max(config_epoch);
        self.state.migrating = self.with_latest_primaries(record.migrating.clone());
        self.state.importing = self.with_latest_primaries(record.importing.clone());
        let removed = self.return_unlogged_slots(&record, is_verified);
        let added = self.claim_logged_slots(&record);
        self.outrank_other_primaries();
        self.import_sources.extend(&self.state.importing);
        if let Some(offer) = record.offer {
            self.resume_offer(offer);
        }
        if added > 0 || removed > 0 {
            let text = format!("Adopting the slots in the log: {added} more and {removed} fewer");
            self.warning(text);
        }
        self.todo.persist = true;
        self.todo.health = true;
    }

    /// Takes a new config epoch if the shard has no slots and another of its primaries has an epoch
    /// at least as high. The members would otherwise not follow this node, because without slots
    /// only the epoch shows which primary is the latest.
    fn outrank_other_primaries(&mut self) {
        let myself = self.myself();
        let is_rival = |node: &Node| {
            node.id != myself.id
                && node.is_primary()
                && node.shard_id == myself.shard_id
                && node.config_epoch >= myself.config_epoch
        };
        if myself.slots_len() == 0 && self.state.nodes().any(is_rival) {
            self.take_new_epoch();
        }
    }

    /// Gives up the claims to slots that the shard does not own, and returns their number.
    fn return_unlogged_slots(&mut self, record: &SlotRecord, is_verified: bool) -> usize {
        let mut complete = BTreeMap::new();
        let offered = record.offer.iter().map(|offer| {
            (Loss { claimant: offer.target, owned_epoch: offer.owned_epoch }, &offer.slots)
        });
        for (loss, slots) in record.lost.iter().map(|(loss, slots)| (*loss, slots)).chain(offered) {
            self.strays.add_lost(slots, loss.owned_epoch);
            complete.extend(slots.iter().map(|slot| (slot, loss.claimant)));
        }
        let complete = self.with_latest_primaries(complete);
        let undecided = record.undecided.iter();
        let undecided = undecided.flat_map(|(id, slots)| slots.iter().map(|slot| (slot, *id)));
        let undecided = self.with_latest_primaries(undecided.collect());
        let mut returned = SlotSet::default();
        let mut leftovers = SlotSet::default();
        for slot in Slot::all().filter(|slot| !record.owned.contains(*slot)) {
            let is_lost = self.strays.lost().contains(slot);
            let arriving = undecided.get(&slot).or(self.state.importing.get(&slot)).copied();
            // The log does not show whether this import has ended. But a majority has voted for
            // this node's claim to the slot, so it keeps the slot.
            if is_verified && arriving.is_some() && !is_lost && self.myself().slots().contains(slot)
            {
                let source = self.state.importing.remove(&slot);
                self.import_sources.extend(source.map(|source| (slot, source)));
                continue;
            }
            if !is_lost && !self.is_open(slot) {
                leftovers.insert(slot);
            }
            if self.state.owner(slot).is_some_and(|owner| self.is_in_own_shard(owner.id)) {
                let leaving = self.state.migrating.get(&slot).copied();
                self.state.assign(slot, complete.get(&slot).copied().or(arriving).or(leaving));
                returned.insert(slot);
            }
        }
        self.strays.add_leftovers(&leftovers);
        self.strays.find(&returned);
        returned.len()
    }

    /// Claims the shard's slots that this node has not inherited, and returns their number.
    fn claim_logged_slots(&mut self, record: &SlotRecord) -> usize {
        let mut missing = SlotSet::default();
        let mut outranked = SlotSet::default();
        for slot in record.owned.without(self.myself().slots()).iter() {
            match self.state.owner(slot).filter(|owner| !self.is_in_own_shard(owner.id)) {
                // The target of a migrating slot may have claimed it since. Or this node has missed
                // its arrival from there, and claims it once that owner does not.
                Some(_) if self.state.migrating.contains_key(&slot) => outranked.insert(slot),
                // The owner may have accepted writes since, so neither shard's keys are deleted.
                Some(owner) if owner.config_epoch > record.config_epoch => {
                    self.state.importing.insert(slot, owner.primary.unwrap_or(owner.id));
                    outranked.insert(slot);
                }
                _ => missing.insert(slot),
            }
        }
        self.strays.add_lost(&outranked, record.config_epoch);
        if !missing.is_empty() {
            self.take_slots(&missing);
            self.take_new_epoch();
        }
        missing.len()
    }

    /// Replaces each node with the latest primary of its shard, and omits the unknown ones.
    fn with_latest_primaries(&self, nodes: BTreeMap<Slot, NodeId>) -> BTreeMap<Slot, NodeId> {
        let replace = |(slot, id): (Slot, NodeId)| {
            let shard_id = self.state.node(&id)?.shard_id;
            Some((slot, self.latest_primary_of(shard_id).unwrap_or(id)))
        };
        nodes.into_iter().filter_map(replace).collect()
    }

    /// Returns the primary with the highest config epoch in a shard.
    pub(super) fn latest_primary_of(&self, shard_id: NodeId) -> Option<NodeId> {
        let primaries =
            self.state.nodes().filter(|node| node.shard_id == shard_id && node.is_primary());
        primaries.max_by_key(|node| node.config_epoch).map(|node| node.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{Config, DataFacts};
    use crate::message::NodeFlags;
    use crate::state::ClusterState;

    fn id(number: u8) -> NodeId {
        NodeId::from_random([number; 20])
    }

    /// Elects node 1, which claims slots 0 and 1, with `logged` slots. `B` stands for node 2, which
    /// owns slot 2 under config epoch 5, and `E` for config epoch 4. The log's config epoch is 5
    /// unless it names one. Returns the slots that node 1 then logs.
    fn elect(has_taken_over: bool, logged: &str) -> String {
        let logged = logged.replace("slots,", "slots@5,").replace('B', id(2).as_str());
        let logged = logged.replace('E', &format!("{:040}", 4));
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
        let (period, text) = machine.logged_slots().unwrap();
        assert!(machine.header().is_unconfirmed);
        machine.pending_confirmation = None;
        machine.handle_slots_committed(1, period, &text);
        assert!(!machine.header().is_unconfirmed);
        let text = text.replace(id(2).as_str(), "B").replace(&format!("{:040}", 4), "E");
        format!("slots,{}", text.split_once(',').unwrap_or_default().1)
    }

    #[test]
    fn the_log_decides_which_slots_are_owned_and_open() {
        for logged in ["slots,0-0", "slots,0-2", "slots,0-1,1>B,2<B", "slots,"] {
            assert_eq!([elect(false, logged), elect(true, logged)], [logged; 2]);
        }
    }

    /// The offered and the lost slot are among those that the node has inherited.
    #[test]
    fn offers_and_decisions_survive_any_kind_of_failover() {
        let offered = "slots,0-0,1-1?B,6-0?E,1-0?B,2-0?B";
        for logged in [offered, "slots,0-0,1-1?B,6-0?E,3-0?B", "slots,0-1,1-0?B,4-0?B,1-0?B,5-0?B"]
        {
            assert_eq!([elect(false, logged), elect(true, logged)], [logged; 2]);
        }
    }

    #[test]
    fn only_a_vote_settles_a_migration_whose_end_is_not_logged() {
        for (logged, after_takeover) in
            [("slots,0-0,1-1?B", "slots,0-0"), ("slots,0-0,1<B", "slots,0-0,1<B")]
        {
            assert_eq!(elect(false, logged), "slots,0-1");
            assert_eq!(elect(true, logged), after_takeover);
        }
    }

    /// A deposed primary can take a new config epoch, but must not make others delete keys with it.
    #[test]
    fn a_new_config_epoch_is_unconfirmed_until_it_is_committed() {
        let state = ClusterState::new(Node::new(id(1), NodeFlags::PRIMARY));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.handle_elected(1, 3, None);
        for _ in 0..2 {
            let actions: Vec<Action> = std::iter::from_fn(|| machine.poll_action()).collect();
            assert!(actions.contains(&Action::SlotsChanged) && machine.header().is_unconfirmed);
            let (period, text) = machine.logged_slots().unwrap();
            machine.handle_slots_committed(1, period - 2, &text);
            assert!(machine.header().is_unconfirmed);
            machine.handle_slots_committed(1, period, &text);
            assert!(!machine.header().is_unconfirmed);
            machine.take_new_epoch();
            machine.settle();
        }
    }

    #[test]
    fn a_migrating_slot_is_not_taken_back_from_its_target() {
        assert_eq!(elect(false, "slots@4,0-2,2>B"), "slots,0-1,2-2?B,6-0?E,3-0?B,2>B");
        let at_equal_epochs = elect(false, "slots,0-2,2>B");
        assert!(at_equal_epochs.starts_with("slots,0-1,2-2?B,"), "{at_equal_epochs}");
        assert!(at_equal_epochs.ends_with(",2>B"), "{at_equal_epochs}");
    }

    /// Regression: a successor had missed that a slot had arrived from the shard to which it was
    /// migrating again. Each shard then redirected to the other for good.
    #[test]
    fn a_migrating_slot_is_claimed_if_its_supposed_owner_does_not() {
        let slot = Slot::new(2).unwrap();
        for (target_claims, expected) in [(true, id(2)), (false, id(1))] {
            let mut state = ClusterState::new(Node::new(id(1), NodeFlags::PRIMARY));
            let mut target = Node::new(id(2), NodeFlags::PRIMARY);
            target.config_epoch = 8;
            state.insert(target);
            state.assign(slot, Some(id(2)));
            let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
            machine.handle_elected(1, 3, Some(&format!("slots@9,2-2,2>{}", id(2))));
            machine.peer_mut(id(2)).answered_ms = Some(1);
            let mut header = machine.header();
            header.config_epoch = 8;
            header.is_unconfirmed = false;
            if target_claims {
                header.slots.insert(slot);
            }
            machine.settle_strays(id(2), &header);
            assert_eq!(machine.state.owner(slot).unwrap().id, expected);
            assert!(machine.state.migrating.contains_key(&slot));
        }
    }

    /// An operator may have reassigned the slot while the shard was down.
    #[test]
    fn a_slot_is_not_taken_back_from_a_later_owner() {
        assert_eq!(elect(false, "slots@4,0-2"), "slots,0-1,2-2?B,6-0?E,3-0?B,2<B");
    }

    /// Regression: both nodes stayed primaries, and neither could serve the slot.
    #[test]
    fn a_slot_is_taken_back_from_a_former_primary_that_stays_unelected() {
        let mut state = ClusterState::new(Node::new(id(1), NodeFlags::PRIMARY));
        let mut former = Node::new(id(2), NodeFlags::PRIMARY);
        former.config_epoch = 5;
        former.shard_id = state.myself().shard_id;
        state.current_epoch = 5;
        state.insert(former);
        let slot = Slot::new(1).unwrap();
        state.assign(slot, Some(id(2)));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.handle_elected(1, 3, None);
        let mut header = machine.header();
        header.config_epoch = 5;
        header.is_unconfirmed = true;
        header.slots.insert(slot);
        machine.strays.add_lost(&header.slots, 0);
        for (now_ms, owner) in [(1000, 2), (5999, 2), (6000, 1)] {
            machine.advance_to(now_ms);
            machine.settle_strays(id(2), &header);
            assert_eq!(machine.state.owner(slot).unwrap().id, id(owner));
        }
        assert_eq!(machine.myself().config_epoch, 6);
    }
}
