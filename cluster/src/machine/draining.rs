//! Keeps the keys of a slot that changes owner in the middle of a key-by-key migration.
//!
//! `redis-cli --cluster fix` first gives an open slot to the node with the most keys, and then moves
//! the other keys there. The previous owner may hear of that claim at any step. Its slot is then
//! *draining*: it stays MIGRATING, also in nodes.conf, until it has no keys. Clients go to the new
//! owner, MIGRATE still works, and `redis-cli --cluster check` reports the slot as open.
//!
//! Source for the order of the commands: Valkey `src/valkey-cli.c`, `clusterManagerFixOpenSlot`.

use std::collections::BTreeMap;

use ringfort_resp::slot::Slot;

use super::Machine;
use crate::id::NodeId;
use crate::slots::SlotSet;
use crate::state::ClusterState;

/// Returns the node from which each slot was last imported key by key, as far as nodes.conf tells.
pub(super) fn stored_import_sources(state: &ClusterState) -> BTreeMap<Slot, NodeId> {
    let mut sources = BTreeMap::new();
    for (source, slots) in &state.imported_from {
        sources.extend(slots.iter().map(|slot| (slot, *source)));
    }
    sources.extend(&state.importing);
    sources
}

impl Machine {
    /// Tells the state machine that this node has no keys in `slots`. Those that were draining are
    /// no longer open, once their new owner has confirmed its claim. Until then this node may reclaim
    /// them, and would serve the keys that have moved as missing.
    pub fn slots_drained(&mut self, now_ms: u64, slots: &SlotSet) {
        self.advance_to(now_ms);
        let primary = self.myself().primary.unwrap_or(self.my_id());
        for slot in slots.iter() {
            let has_left = self.state.owner(slot).is_some_and(|owner| owner.id != primary);
            let may_return = self.strays.lost().contains(slot);
            if has_left && !may_return && self.state.migrating.remove(&slot).is_some() {
                self.todo.write = true;
                self.todo.slots_changed = true;
            }
        }
        self.settle();
    }

    /// Marks a slot as IMPORTING from `source`. That also keeps the keys of a draining slot.
    pub(super) fn begin_key_import(&mut self, slot: Slot, source: NodeId) {
        self.state.migrating.remove(&slot);
        self.state.importing.insert(slot, source);
        self.import_sources.insert(slot, source);
        // The source keeps no copy of keys that move one by one, so the slot could not be returned
        // to it.
        self.stop_awaiting_keys(&SlotSet::from_iter([slot]));
    }

    /// Updates [`ClusterState::imported_from`] for the next write of nodes.conf.
    pub(super) fn store_import_sources(&mut self) {
        let shard_id = self.myself().shard_id;
        let mut imported: BTreeMap<NodeId, SlotSet> = BTreeMap::new();
        for (&slot, &source) in &self.import_sources {
            if self.state.owner(slot).is_some_and(|owner| owner.shard_id == shard_id) {
                imported.entry(source).or_default().insert(slot);
            }
        }
        // An atomic migration gives its target all keys. After a restart, this node would not know
        // of it, and would keep outdated copies.
        for leaving in self.slot_moves.iter().filter(|migration| !migration.stage.has_ended()) {
            for slots in imported.values_mut() {
                *slots = slots.without(&leaving.slots);
            }
        }
        imported.retain(|_, slots| !slots.is_empty());
        self.state.imported_from = imported;
    }

    /// Whether SETSLOT has marked the slot as MIGRATING or IMPORTING.
    pub(super) fn is_open(&self, slot: Slot) -> bool {
        self.state.migrating.contains_key(&slot) || self.state.importing.contains_key(&slot)
    }

    /// Leaves an open slot to the operator who is reassigning or closing it: its keys are not
    /// deleted, it is not reclaimed while it has no owner, and this primary stays one.
    pub(super) fn keep_keys_if_open(&mut self, slot: Slot) {
        if self.is_open(slot) {
            self.forget_strays(&SlotSet::from_iter([slot]));
            if self.myself().is_primary() {
                self.heir = None;
            }
        }
    }

    /// Marks as migrating or importing those of `slots` that `claimant` takes back after this node
    /// has imported keys from its shard. The claimant lacks those keys, and they would otherwise be
    /// deleted here. A second repair takes a slot back if the source still has most of the keys,
    /// and so does a successor of the source that has missed the end of the migration.
    pub(super) fn reopen_imported(&mut self, slots: &SlotSet, claimant: NodeId) {
        let shard_of = |state: &ClusterState, id| state.node(&id).map(|node| node.shard_id);
        for slot in slots.iter() {
            if !self.myself().slots().contains(slot) {
                continue;
            }
            let by_keys = self.import_sources.remove(&slot);
            let mut sources = self.migrated_from.iter_mut();
            let source = sources.find(|(_, slots)| slots.contains(slot)).map(|(source, slots)| {
                slots.remove(slot);
                *source
            });
            let predecessor = by_keys.into_iter().chain(source).find(|id| {
                *id != claimant && shard_of(&self.state, *id) == shard_of(&self.state, claimant)
            });
            if self
                .slot_moves
                .iter()
                .any(|migration| migration.stage.is_given() && migration.slots.contains(slot))
            {
                continue;
            } else if by_keys == Some(claimant) {
                self.state.migrating.insert(slot, claimant);
            } else if let Some(predecessor) = predecessor
                && !self.is_open(slot)
            {
                self.state.importing.insert(slot, claimant);
                // The slot may return, and a late copy of the claim may take it once more.
                self.import_sources.insert(slot, predecessor);
            }
        }
    }

    /// Returns whether this node may follow another shard once its own has no slots. That replaces
    /// its keys, including those of open slots.
    pub(super) fn may_leave_shard(&self) -> bool {
        // In a synchronous shard, only the leader knows whether slots are left. A member that left
        // by mistake could cost the leader its quorum.
        let decides = !self.facts.is_synchronous() || self.is_elected();
        self.config.allow_replica_migration
            && decides
            && self.state.migrating.is_empty()
            && self.state.importing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;
    use crate::machine::{Action, Config, DataFacts, KeyspaceInfo};
    use crate::message::{Body, Gossip, Header, Message, NodeFlags};
    use crate::state::{ClusterState, Node};

    fn node(number: u8) -> Node {
        Node::new(NodeId::from_random([number; 20]), NodeFlags::PRIMARY)
    }

    fn slot_0() -> SlotSet {
        Slot::new(0).into_iter().collect()
    }

    fn start(state: ClusterState) -> Machine {
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.keys_found(1, &slot_0());
        machine
    }

    /// Returns node 1, which has keys in its only slot, and is migrating that to node 2.
    fn source() -> Machine {
        let mut state = ClusterState::new(node(1));
        state.insert(node(2));
        state.assign_all(&slot_0(), Some(node(1).id));
        let mut machine = start(state);
        run(&mut machine, "SETSLOT 0 MIGRATING OTHER");
        machine
    }

    fn run(machine: &mut Machine, line: &str) {
        let line = format!("CLUSTER {line}").replace("OTHER", node(2).id.as_str());
        let words = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        let data = KeyspaceInfo { is_empty: false, has_keys_in: &|_| true };
        machine.command(1, &words.args(), &data).unwrap().expect(&line);
    }

    fn hear_claim(machine: &mut Machine, is_unconfirmed: bool) {
        let header = start(ClusterState::new(node(2))).header();
        let header = Header { config_epoch: 9, current_epoch: 9, is_unconfirmed, ..header };
        let link = machine.accept(1, [127, 0, 0, 1].into(), [127, 0, 0, 1].into());
        machine.handle_message(1, link, Message { header, body: Body::Ping(Gossip::default()) });
        assert_eq!(*machine.state.node(&node(2).id).unwrap().slots(), slot_0());
    }

    fn keeps_keys(machine: &mut Machine) -> bool {
        machine.myself().is_primary()
            && !std::iter::from_fn(|| machine.poll_action())
                .any(|action| matches!(action, Action::DropKeys(_)))
    }

    /// Regression: the source keeps its keys, at whichever steps of a repair it hears the new
    /// owner's claim and its confirmation.
    #[test]
    fn a_repair_deletes_no_keys_in_any_order() {
        let steps = ["DELSLOTS 0", "SETSLOT 0 NODE OTHER", "SETSLOT 0 IMPORTING OTHER"];
        for (claimed, confirmed) in (0..=3).flat_map(|at| (at..=3).map(move |later| (at, later))) {
            let mut machine = source();
            for at in 0..=steps.len() {
                if at >= claimed {
                    hear_claim(&mut machine, at < confirmed);
                }
                steps.get(at).into_iter().for_each(|line| run(&mut machine, line));
            }
            assert!(keeps_keys(&mut machine), "claimed at {claimed}, confirmed at {confirmed}");
        }
    }

    /// Regression: after the second claim, the slot stayed MIGRATING to a node that did not import it.
    #[test]
    fn a_repeated_claim_of_the_sources_successor_starts_no_migration() {
        let mut state = ClusterState::new(node(1));
        let mut successor = node(3);
        successor.shard_id = node(2).shard_id;
        [node(2), successor].into_iter().for_each(|node| state.insert(node));
        state.assign_all(&slot_0(), Some(node(1).id));
        let mut machine = start(state);
        machine.import_sources.insert(Slot::new(0).unwrap(), node(2).id);
        for _ in 0..2 {
            machine.reopen_imported(&slot_0(), node(3).id);
            // This node reclaims the slot.
            assert!(machine.state.importing.pop_first().is_some());
            assert!(machine.state.migrating.is_empty());
        }
    }

    /// Regression: the new owner keeps its keys if it restarts between two repairs, of which the
    /// second gives the slot back to the source.
    #[test]
    fn a_restarted_owner_keeps_the_keys_that_it_has_imported() {
        let mut state = ClusterState::new(node(1));
        state.insert(node(2));
        state.assign_all(&slot_0(), Some(node(2).id));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        run(&mut machine, "SETSLOT 0 IMPORTING OTHER");
        run(&mut machine, &format!("SETSLOT 0 NODE {}", node(1).id));
        assert!(machine.state.importing.is_empty());

        let file = crate::nodes_conf::write(&machine.state);
        let mut machine = start(crate::nodes_conf::parse(file.as_bytes(), false).unwrap().unwrap());
        hear_claim(&mut machine, false);
        assert!(keeps_keys(&mut machine));
        assert_eq!(machine.state.migrating.len(), 1);
    }

    #[test]
    fn a_draining_slot_survives_a_restart() {
        let mut machine = source();
        hear_claim(&mut machine, false);
        let mut machine = start(machine.state.clone());
        hear_claim(&mut machine, false);
        assert!(keeps_keys(&mut machine));
    }

    #[test]
    fn a_source_follows_the_owner_of_its_last_slot_once_that_is_drained() {
        let mut machine = source();
        machine.slots_drained(1, &slot_0());
        hear_claim(&mut machine, false);
        assert!(keeps_keys(&mut machine));
        machine.slots_drained(1, &slot_0());
        hear_claim(&mut machine, false);
        assert_eq!(machine.myself().primary, Some(node(2).id));
    }
}
