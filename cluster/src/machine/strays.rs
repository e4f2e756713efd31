//! Decides when to delete stray keys: keys on this node whose slots another node owns. They have
//! three causes:
//!
//! - Another node has just claimed the slots.
//! - The keys were loaded from a file.
//! - A slot migration was in progress when this node took over from its primary.
//!
//! The keys are deleted when the owner itself reports that it owns the slots and that this is
//! confirmed. Until then the owner may fail or be replaced, and this node may have the only copy.
//! The keys of a migrating or importing slot are [kept](super::draining).
//!
//! Only the shard that last owned the slots is known to have all their keys. If their new owner
//! gives them up, it claims them again under its existing config epoch, so that a node that knows a
//! newer owner can object. It accepts no writes until a majority has answered without objecting.
//! Any other keys may be incomplete, so they wait for an owner or an operator.
//!
//! Source for keys that were loaded from a file: Valkey 9.1 `src/cluster_legacy.c`
//! (`verifyClusterConfigWithData`).

use std::collections::BTreeMap;

use ringfort_resp::slot::Slot;

use super::confirmation::PendingConfirmation;
use super::{Action, Machine};
use crate::id::NodeId;
use crate::message::Header;
use crate::slots::SlotSet;

/// The slots in which this node may have keys that it does not serve.
#[derive(Debug, Default)]
pub(super) struct StrayKeys {
    /// Slots that this node's shard owned until another node claimed them. This node has all their
    /// keys. A replica keeps this set in case it takes over.
    lost: SlotSet,
    /// The config epoch under which the shard last owned each of those. A claim that is not newer
    /// is a late message of an earlier owner.
    owned_epochs: BTreeMap<Slot, u64>,
    /// The other slots of other nodes in which this node has found keys.
    found: SlotSet,
    /// The slots in which any keys are known to be leftovers, such as those of an interrupted
    /// import. They are not claimed even if they are unassigned.
    leftovers: SlotSet,
    /// Since when an unelected primary of this node's synchronous shard has claimed lost slots.
    contested_ms: Option<u64>,
    /// Since when some of the slots have had no working owner.
    unserved_ms: Option<u64>,
    has_warned: bool,
}

/// How long an elected primary leaves its slots to another member that claims them, so that the
/// member can be elected. It may never be, if it is a former primary.
const CONTEST_MS: u64 = 5000;

impl StrayKeys {
    fn all(&self) -> SlotSet {
        self.lost.with(&self.found)
    }

    fn is_empty(&self) -> bool {
        self.lost.is_empty() && self.found.is_empty()
    }

    fn remove(&mut self, slots: &SlotSet) {
        self.lost = self.lost.without(slots);
        self.owned_epochs.retain(|slot, _| !slots.contains(*slot));
        self.found = self.found.without(slots);
        if self.lost.is_empty() {
            self.contested_ms = None;
        }
    }

    /// Records that another node has claimed these slots, which this node's shard has owned under
    /// the config epoch `owned_epoch`.
    pub(super) fn add_lost(&mut self, slots: &SlotSet, owned_epoch: u64) {
        self.owned_epochs.extend(slots.without(&self.lost).iter().map(|slot| (slot, owned_epoch)));
        self.lost = self.lost.with(slots);
        self.leftovers = self.leftovers.without(slots);
    }

    /// Returns the config epoch under which the shard last owned a lost slot.
    pub(super) fn owned_epoch(&self, slot: Slot) -> Option<u64> {
        self.owned_epochs.get(&slot).copied()
    }

    /// Forgets the keys that this node has found, because it is becoming a replica and its primary
    /// now determines its keys.
    pub(super) fn forget_found(&mut self) {
        self.found = SlotSet::default();
        self.leftovers = SlotSet::default();
    }

    pub(super) fn add_leftovers(&mut self, slots: &SlotSet) {
        self.remove(slots);
        self.leftovers = self.leftovers.with(slots);
    }

    pub(super) fn lost(&self) -> &SlotSet {
        &self.lost
    }

    /// Records that this node has keys in these slots, which other nodes own.
    pub(super) fn find(&mut self, slots: &SlotSet) {
        self.found = self.found.with(slots);
    }

    /// Whether another node has taken any of `slots` from this node's shard, and its keys may not
    /// have been deleted here yet.
    pub(super) fn has_any_of(&self, slots: &SlotSet) -> bool {
        slots.without(&self.lost) != *slots
    }
}

impl Machine {
    /// Tells the state machine that this node's former primary had not finished importing `slots`.
    /// Call it before [`Machine::keys_found`].
    pub fn imports_interrupted(&mut self, slots: &SlotSet) {
        self.strays.add_leftovers(&slots.without(self.strays.lost()));
    }

    /// Tells the cluster state machine which slots have keys on this node. It claims the unassigned
    /// ones, and marks the keys in other nodes' slots for deletion once their owners confirm. Call
    /// it after loading the data at startup, and after this node takes over from its primary. A
    /// replica ignores it, because its primary determines its keys.
    pub fn keys_found(&mut self, now_ms: u64, slots: &SlotSet) {
        self.advance_to(now_ms);
        if self.claimed_ms.is_none() && self.state.taken.take().is_some() {
            // `Machine::new` has returned the slots of a claim that a restart interrupted, so
            // remove that claim from nodes.conf.
            self.todo.write = true;
        }
        self.note_end_of_stream();
        // An unelected primary does not know its slots yet. The data side reports the keys again
        // after the election.
        if self.myself().is_replica() || self.is_unelected() {
            return self.settle();
        }
        self.check_unreplicated_keys(slots);
        let foreign = slots.without(self.myself().slots()).without(&self.offered_slots());
        let (unowned, others): (Vec<Slot>, Vec<Slot>) = foreign
            .iter()
            .filter(|slot| !self.state.importing.contains_key(slot))
            .filter(|slot| !self.is_open(*slot) || self.state.owner(*slot).is_none())
            .partition(|slot| {
                self.state.owner(*slot).is_none() && !self.strays.leftovers.contains(*slot)
            });
        if !unowned.is_empty() {
            self.notice(format!(
                "Found keys in {} unassigned slots; claiming these slots",
                unowned.len()
            ));
            self.take_slots(&unowned.into_iter().collect());
            // Another node may have claimed the slots while this node was down.
            self.pending_confirmation = self
                .pending_confirmation
                .or(PendingConfirmation::at_start(&self.state, self.now_ms));
        }
        if !others.is_empty() {
            self.warning(format!(
                "Found keys in {} slots owned by other nodes; they will be deleted once the owners confirm",
                others.len()
            ));
            self.strays.find(&others.into_iter().collect());
        }
        self.settle();
    }

    /// For slots in which this node has keys but which it does not own, deletes the keys or
    /// reclaims the slots, based on what a member claims in `header`.
    pub(super) fn settle_strays(&mut self, sender: NodeId, header: &Header) {
        if self.strays.is_empty() || self.is_unelected() {
            return;
        }
        // A replica repeats its primary's former slots until another node claims them, so only a
        // primary's heartbeat counts as a claim.
        let claimed = match header.primary {
            None => self.strays.all().within(&header.slots),
            Some(_) => SlotSet::default(),
        };
        let owned: SlotSet =
            claimed.iter().filter(|slot| self.primary_for(*slot) == Some(sender)).collect();
        let is_confirmed = !header.is_unconfirmed;
        #[cfg(test)]
        let is_confirmed = is_confirmed || self.has_fault(super::InjectedBug::KeysRemovedAtClaim);
        // The claim of another member of this synchronous shard deletes no keys. Its own come from
        // the same log, or will be replaced with this node's.
        let is_member = self.is_elected() && self.is_in_own_shard(sender);
        if is_member && !is_confirmed {
            self.contest(&owned);
        } else if !is_member && is_confirmed {
            let is_newer = |slot: &Slot| {
                self.myself().is_replica()
                    || self.strays.owned_epoch(*slot) < Some(header.config_epoch)
            };
            self.drop_strays(&owned.iter().filter(is_newer).collect());
        }
        // The message may predate the sender's later claims.
        let known_epoch = self.state.node(&sender).map_or(0, |node| node.config_epoch);
        let is_latest = header.primary.is_some() || header.config_epoch >= known_epoch;
        if self.myself().is_replica() || !is_latest {
            return;
        }
        let is_given_up = |slot: &Slot| match self.primary_for(*slot) {
            Some(primary) if primary == sender => is_confirmed || is_member,
            primary => primary.is_none_or(|primary| primary == self.my_id()),
        };
        // A migration's target may have accepted writes without this node knowing. So offered slots
        // come back only if it refuses them.
        let unclaimed = self.strays.lost.without(&claimed).without(&self.offered_slots());
        let given_up: SlotSet = unclaimed.iter().filter(is_given_up).collect();
        if !given_up.is_empty() && self.knows_all_owners() {
            self.reclaim(&given_up);
        }
    }

    /// Whether this node may have all keys of slots that it has lost. Some keys of an open slot
    /// have left, and an unelected primary does not know yet what its log has.
    pub(super) fn keeps_lost_keys(&self) -> bool {
        let lost = &self.strays.lost;
        self.is_unelected() || !lost.is_empty() && lost.iter().any(|slot| !self.is_open(slot))
    }

    /// Whether every working primary has told this node its slots since it started. Otherwise slots
    /// that seem given up may have been passed on.
    fn knows_all_owners(&self) -> bool {
        let myself = self.my_id();
        let mut members = self.state.nodes().zip(self.peers.values());
        members.all(|(node, peer)| {
            node.id == myself
                || node.is_replica()
                || node.is_suspect()
                || peer.answered_ms.is_some()
        })
    }

    /// Returns the slot's owner, or its primary if it has become a replica.
    fn primary_for(&self, slot: Slot) -> Option<NodeId> {
        self.state.owner(slot).map(|owner| owner.primary.unwrap_or(owner.id))
    }

    /// Deletes the keys of `slots`, whose owner is confirmed.
    fn drop_strays(&mut self, slots: &SlotSet) {
        if slots.is_empty() {
            return;
        }
        self.forget_strays(slots);
        if self.myself().is_replica() {
            return;
        }
        self.todo.moves = true;
        self.log_slots();
        let obsolete: SlotSet = slots.iter().filter(|slot| !self.is_open(*slot)).collect();
        if !obsolete.is_empty() {
            self.push(Action::DropKeys(obsolete));
        }
    }

    /// Takes this shard's slots back from a member that has `claimed` them, but is not elected.
    fn contest(&mut self, claimed: &SlotSet) {
        let slots = claimed.within(&self.strays.lost).without(&self.offered_slots());
        if slots.is_empty() {
            return;
        }
        let since_ms = *self.strays.contested_ms.get_or_insert(self.now_ms);
        if self.now_ms >= since_ms + CONTEST_MS && !self.has_granted() {
            self.reclaim(&slots);
            self.take_new_epoch();
        }
    }

    /// Tells the operator, once, about keys here whose slots have had no working owner for a while.
    pub(super) fn warn_of_unserved_strays(&mut self) {
        let is_unserved = |slot: &Slot| match self.state.owner(*slot) {
            Some(owner) if owner.has_failed() => self.strays.lost.contains(*slot),
            Some(_) => self.disclaimed.contains(*slot),
            None => true,
        };
        let mut unserved = SlotSet::default();
        if !self.strays.is_empty() && self.myself().is_primary() {
            let strays = self.strays.all().without(&self.offered_slots());
            unserved = strays.iter().filter(is_unserved).collect();
        }
        if unserved.is_empty() {
            self.strays.unserved_ms = None;
            self.strays.has_warned = false;
            return;
        }
        let since_ms = *self.strays.unserved_ms.get_or_insert(self.now_ms);
        if self.strays.has_warned || self.now_ms <= since_ms + self.config.node_timeout_ms {
            return;
        }
        self.strays.has_warned = true;
        let text = format!(
            "No working node serves the slots {unserved:?}. Their keys here are kept, but may be \
             incomplete or outdated. Restart or replace their last owner. If it is lost for good, \
             serve these keys with CLUSTER SETSLOT <slot> NODE {} and CLUSTER BUMPEPOCH",
            self.my_id()
        );
        self.warning(text);
    }

    pub(super) fn forget_strays(&mut self, slots: &SlotSet) {
        self.strays.remove(slots);
        let given = self.state.given.without(slots);
        self.todo.write |= given != self.state.given;
        self.state.given = given;
    }

    /// Claims `slots` again under the existing config epoch. Writes stay paused until a majority
    /// has answered, because another node may know of a newer owner.
    pub(super) fn reclaim(&mut self, slots: &SlotSet) {
        self.warning(format!(
            "No node claims {} slots that have keys here; claiming these slots",
            slots.len()
        ));
        self.take_slots(slots);
        self.state.importing.retain(|slot, _| !slots.contains(*slot));
        self.claimed_ms = Some(self.now_ms);
        self.todo.broadcast = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;
    use crate::machine::{Config, DataFacts};
    use crate::message::{Body, Gossip, Message, NodeFlags};
    use crate::state::{ClusterState, Node};

    fn slots(numbers: &[u16]) -> SlotSet {
        numbers.iter().filter_map(|number| Slot::new(*number)).collect()
    }

    /// Sets up a node with `role` that owns slot 1, imports slot 3 from the owner of 2 and 3, and
    /// has loaded keys in slots 1 to 4. After heartbeats from that owner, returns the slots whose
    /// keys it drops, if any, and the slots it then owns.
    fn outcome(role: NodeFlags) -> (Option<SlotSet>, SlotSet) {
        let node = |number: u8, role| Node::new(NodeId::from_random([number; 20]), role);
        let other = node(2, NodeFlags::PRIMARY);
        let mut state = ClusterState::new(node(1, role));
        state.assign_all(&slots(&[1]), Some(state.myself().id));
        state.insert(other.clone());
        state.assign_all(&slots(&[2, 3]), Some(other.id));
        state.importing.insert(Slot::new(3).unwrap(), other.id);
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.keys_found(1, &slots(&[1, 2, 3, 4]));
        let dropped = |machine: &mut Machine| {
            std::iter::from_fn(|| machine.poll_action()).find_map(|action| match action {
                Action::DropKeys(slots) => Some(slots),
                _ => None,
            })
        };
        assert_eq!(dropped(&mut machine), None);
        let mut theirs = ClusterState::new(other.clone());
        theirs.assign_all(&slots(&[2, 3]), Some(other.id));
        let mut header =
            Machine::new(theirs, Config::default(), DataFacts::default(), 2, 0).header();
        let link = machine.accept(1, [127, 0, 0, 1].into(), [127, 0, 0, 1].into());
        header.is_unconfirmed = true;
        for is_unconfirmed in [true, false] {
            assert_eq!(dropped(&mut machine), None);
            let header = Header { is_unconfirmed, ..header.clone() };
            let body = Body::Ping(Gossip::default());
            machine.handle_message(1, link, Message { header, body });
        }
        let dropped = dropped(&mut machine);
        (dropped, machine.state().myself().slots().clone())
    }

    #[test]
    fn primary_drops_stray_keys_and_claims_unassigned_slots() {
        assert_eq!(outcome(NodeFlags::PRIMARY), (Some(slots(&[2])), slots(&[1, 4])));
        assert_eq!(outcome(NodeFlags::REPLICA), (None, SlotSet::default()));
    }

    /// A late heartbeat of the previous owner is no proof that it has the keys.
    #[test]
    fn only_a_newer_claim_deletes_the_keys_of_a_lost_slot() {
        let node = |number: u8| Node::new(NodeId::from_random([number; 20]), NodeFlags::PRIMARY);
        for (config_epoch, is_dropped) in [(3, false), (4, false), (5, true)] {
            let mut state = ClusterState::new(node(1));
            state.insert(node(2));
            state.assign_all(&slots(&[2]), Some(node(2).id));
            let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
            machine.strays.add_lost(&slots(&[2]), 4);
            let header = Header { config_epoch, slots: slots(&[2]), ..machine.header() };
            machine.settle_strays(node(2).id, &header);
            let mut actions = std::iter::from_fn(|| machine.poll_action());
            assert_eq!(actions.any(|action| action == Action::DropKeys(slots(&[2]))), is_dropped);
        }
    }

    /// Regression: a stale UPDATE took a slot whose keys had all moved, but whose target did not claim
    /// it yet. The source closed the slot, reclaimed it, and created the keys anew.
    #[test]
    fn a_reclaimed_slot_is_still_migrating() {
        let node = |number: u8| Node::new(NodeId::from_random([number; 20]), NodeFlags::PRIMARY);
        let target = node(2).id;
        let slot = Slot::new(2).unwrap();
        let mut state = ClusterState::new(node(1));
        state.insert(node(2));
        state.assign_all(&slots(&[1, 2]), Some(node(1).id));
        state.migrating.insert(slot, target);
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.peer_mut(target).answered_ms = Some(0);
        machine.handle_update(target, 5, &slots(&[2]));
        assert_eq!(*machine.state().myself().slots(), slots(&[1]));
        machine.slots_drained(1, &slots(&[2]));
        let header = Header { config_epoch: 5, slots: SlotSet::default(), ..machine.header() };
        machine.settle_strays(target, &Header { is_unconfirmed: false, ..header });
        assert_eq!(*machine.state().myself().slots(), slots(&[1, 2]));
        assert_eq!(machine.state().migrating.get(&slot), Some(&target));
    }

    /// Regression: after a claim is withdrawn, the slot is reclaimed even though the claimant's
    /// replicas still advertise it. Keys that may be incomplete never claim theirs.
    #[test]
    fn slots_advertised_only_by_replicas_are_reclaimed() {
        let node = |number: u8, role| Node::new(NodeId::from_random([number; 20]), role);
        let claimant = node(2, NodeFlags::PRIMARY);
        let mut replica = node(3, NodeFlags::REPLICA);
        replica.primary = Some(claimant.id);
        let mut state = ClusterState::new(node(1, NodeFlags::PRIMARY));
        state.assign_all(&slots(&[1]), Some(state.myself().id));
        [&claimant, &replica].into_iter().for_each(|node| state.insert(node.clone()));
        state.assign_all(&slots(&[2, 3]), Some(claimant.id));
        state.given = slots(&[2]);
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.keys_found(1, &slots(&[1, 2, 3]));
        let say = |node: &Node, slots: SlotSet| {
            let state = ClusterState::new(node.clone());
            let header =
                Machine::new(state, Config::default(), DataFacts::default(), 2, 0).header();
            Header { slots, primary: node.primary, ..header }
        };
        let told = [say(&claimant, SlotSet::default()), say(&replica, slots(&[2, 3]))];
        machine.peer_mut(claimant.id).answered_ms = Some(0);
        let ip = std::net::IpAddr::from([127, 0, 0, 1]);
        let links = [0; 2].map(|now_ms| machine.accept(now_ms, ip, ip));
        for second in 1..8 {
            for (link, header) in links.into_iter().zip(told.clone()) {
                let body = Body::Ping(Gossip::default());
                machine.handle_message(second * 1000, link, Message { header, body });
            }
        }
        assert_eq!(*machine.state().myself().slots(), slots(&[1, 2]));
        (8..30).for_each(|second| machine.tick(second * 1000));
        let actions: Vec<Action> = std::iter::from_fn(|| machine.poll_action()).collect();
        assert!(!actions.iter().any(|action| matches!(action, Action::DropKeys(_))));
        assert_eq!(format!("{actions:?}").matches("serves the slots [3..=3]").count(), 1);
    }
}
