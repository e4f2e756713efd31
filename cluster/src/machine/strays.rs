//! Decides when to delete stray keys: keys on this node whose slots another node owns. They have
//! three causes:
//!
//! - Another node has just claimed the slots.
//! - The keys were loaded from a file.
//! - A slot migration was in progress when this node took over from its primary.
//!
//! The keys are deleted when the owner itself reports that it owns the slots and that a majority
//! has confirmed this. Until then the owner may fail or be replaced, and this node may have the
//! only copy. The keys of a migrating or importing slot are [kept](super::draining).
//!
//! If no node claims the slots, this node claims them under its existing config epoch, so that a
//! node that knows a newer owner can object. It accepts no writes until a majority has answered
//! without objecting. The shard that last owned the slots claims them first, because it has all
//! their keys.
//!
//! Source for keys that were loaded from a file: Valkey 9.1 `src/cluster_legacy.c`
//! (`verifyClusterConfigWithData`).

use std::collections::BTreeMap;

use ringfort_resp::slot::Slot;

use super::confirmation::PendingConfirmation;
use super::{Action, Level, Machine};
use crate::id::NodeId;
use crate::message::Header;
use crate::slots::SlotSet;

#[derive(Debug, Default)]
pub(super) struct StrayKeys {
    /// Slots that this node's shard owned until another node claimed them. This node has all their
    /// keys, so it reclaims them without delay. A replica keeps this set in case it takes over.
    lost: SlotSet,
    /// The slots of other nodes in which this node has found keys, other than those it handed over.
    /// Each has the time since which no node claims it, or `None` while one does.
    found: BTreeMap<Slot, Option<u64>>,
    /// The slots that the log of this node's synchronous shard does not mention. Keys there are
    /// leftovers, and no reason to claim them.
    foreign: SlotSet,
}

/// How long this node waits before claiming a slot for which it may have only some of the keys, so
/// that a node with all of them claims it first.
const UNCLAIMED_MS: u64 = 5000;

impl StrayKeys {
    fn is_empty(&self) -> bool {
        self.lost.is_empty() && self.found.is_empty()
    }

    pub(super) fn remove(&mut self, slots: &SlotSet) {
        self.lost = self.lost.without(slots);
        self.found.retain(|slot, _| !slots.contains(*slot));
    }

    /// Records that another node has claimed these slots from this node's shard.
    pub(super) fn add_lost(&mut self, slots: &SlotSet) {
        self.lost = self.lost.with(slots);
        self.foreign = self.foreign.without(slots);
    }

    /// Forgets in which foreign slots this node has found keys, because it is becoming a replica
    /// and its primary now determines its keys.
    pub(super) fn forget_found(&mut self) {
        self.found.clear();
        self.foreign = SlotSet::default();
    }

    pub(super) fn set_foreign(&mut self, slots: SlotSet) {
        self.remove(&slots);
        self.foreign = slots;
    }

    pub(super) fn lost(&self) -> &SlotSet {
        &self.lost
    }

    /// Returns the slots that this node claims if their owners do not.
    pub(super) fn claimable(&self) -> SlotSet {
        self.lost.with(&self.found.keys().copied().collect::<SlotSet>().without(&self.foreign))
    }

    /// Records that this node has keys in these slots, which other nodes own.
    pub(super) fn find(&mut self, slots: &SlotSet) {
        for slot in slots.without(&self.lost).iter() {
            self.found.entry(slot).or_default();
        }
    }

    /// Whether another node has taken any of `slots` from this node's shard, and its keys may not
    /// have been deleted here yet.
    pub(super) fn has_any_of(&self, slots: &SlotSet) -> bool {
        slots.without(&self.lost) != *slots
    }
}

impl Machine {
    /// Tells the cluster state machine which slots have keys on this node. It claims the unassigned
    /// ones, and marks the keys in other nodes' slots for deletion once their owners confirm. Call
    /// it after loading the data at startup, and after this node takes over from its primary. A
    /// replica ignores it, because its primary determines its keys.
    pub fn keys_found(&mut self, now_ms: u64, slots: &SlotSet) {
        self.advance_to(now_ms);
        if self.state.taken.take_if(|_| self.claimed_ms.is_none()).is_some() {
            // See `Machine::new`.
            self.todo.write = true;
        }
        // An election reports the keys again.
        if self.myself().is_replica() || self.is_unelected() {
            return self.settle();
        }
        self.strays.find(&self.state.given.without(self.myself().slots()));
        let strange = slots.without(self.myself().slots());
        let (unowned, others): (Vec<Slot>, Vec<Slot>) = strange
            .iter()
            .filter(|slot| !self.state.importing.contains_key(slot))
            .filter(|slot| !self.is_open(*slot) || self.state.owner(*slot).is_none())
            .partition(|slot| {
                self.state.owner(*slot).is_none() && !self.strays.foreign.contains(*slot)
            });
        if !unowned.is_empty() {
            self.log(
                Level::Notice,
                format!("Found keys in {} unassigned slots; claiming these slots", unowned.len()),
            );
            self.take_slots(&unowned.into_iter().collect());
            // Another node may have claimed the slots while this node was down.
            self.doubt = self.doubt.or(PendingConfirmation::at_start(&self.state, self.now_ms));
        }
        if !others.is_empty() {
            self.log(
                Level::Warning,
                format!(
                    "Found keys in {} slots owned by other nodes; they will be deleted once the owners confirm",
                    others.len()
                ),
            );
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
        let myself = self.my_id();
        // The message may predate the sender's later claims.
        let known_epoch = self.state.node(&sender).map_or(0, |node| node.config_epoch);
        let is_latest = header.primary.is_some() || header.config_epoch >= known_epoch;
        let may_be_lost = header.is_unconfirmed;
        #[cfg(test)]
        let may_be_lost = may_be_lost && !self.has_fault(super::InjectedBug::KeysRemovedAtClaim);
        let (mut settled, mut unclaimed) = (SlotSet::default(), SlotSet::default());
        // Its keys would be replaced with this node's.
        let is_deposed = self.is_elected() && self.is_in_own_shard(sender);
        if is_deposed && header.primary.is_none() && header.is_unconfirmed {
            // The sender gets some time to be elected. It may never be, if it is a former primary.
            let kept = self.strays.lost.without(&header.slots);
            let taken = std::mem::replace(&mut self.strays.lost, kept);
            self.strays.find(&taken);
        }
        let found = self.strays.found.keys().copied();
        for slot in self.strays.lost.iter().chain(found) {
            let owner = self.state.owner(slot);
            let claims = header.primary.is_none() && header.slots.contains(slot);
            // A replica owns no slots, so only its primary's claim counts.
            let head = owner.map(|owner| owner.primary.unwrap_or(owner.id));
            if claims && head == Some(sender) {
                if is_deposed && self.strays.found.contains_key(&slot) {
                    unclaimed.insert(slot);
                } else if !may_be_lost {
                    settled.insert(slot);
                }
            } else if is_latest && head.is_none_or(|head| head == sender || head == myself) {
                unclaimed.insert(slot);
            }
        }
        self.forget_strays(&settled);
        if self.myself().is_replica() {
            return;
        }
        self.todo.moves |= !settled.is_empty();
        let obsolete: SlotSet = settled.iter().filter(|slot| !self.is_open(*slot)).collect();
        if !settled.is_empty() {
            self.log_slots();
        }
        if !obsolete.is_empty() {
            self.push(Action::DropKeys(obsolete));
        }
        let now_ms = self.now_ms;
        // Ignore replicas, which repeat their primary's former slots until another node claims
        // them.
        let is_claim = |slot: Slot| header.primary.is_none() && header.slots.contains(slot);
        let early = self.strays.found.iter_mut().filter_map(|(slot, since_ms)| {
            if !unclaimed.contains(*slot) {
                since_ms.take_if(|_| is_claim(*slot));
                return None;
            }
            let since_ms = *since_ms.get_or_insert(now_ms);
            (now_ms < since_ms + UNCLAIMED_MS).then_some(*slot)
        });
        let due = unclaimed.without(&early.collect()).without(&self.strays.foreign);
        let must_outrank = is_deposed && known_epoch >= self.myself().config_epoch;
        if due.is_empty() || must_outrank && self.has_granted() {
            return;
        }
        self.reclaim(&due);
        if must_outrank {
            self.take_new_epoch();
        }
    }

    pub(super) fn forget_strays(&mut self, slots: &SlotSet) {
        self.strays.remove(slots);
        let given = self.state.given.without(slots);
        self.todo.write |= given != self.state.given;
        self.state.given = given;
    }

    fn reclaim(&mut self, slots: &SlotSet) {
        self.log(
            Level::Warning,
            format!(
                "No node claims {} slots that have keys here; claiming these slots",
                slots.len()
            ),
        );
        self.take_slots(slots);
        self.state.importing.retain(|slot, _| !slots.contains(*slot));
        self.claimed_ms = Some(self.now_ms);
        self.todo.tell_all = true;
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
        assert_eq!(outcome(NodeFlags::REPLICA), (None, slots(&[1])));
    }

    /// Regression: after a claim is withdrawn, the slot is reclaimed even though the claimant's
    /// replicas still advertise it.
    #[test]
    fn slots_advertised_only_by_replicas_are_reclaimed() {
        let node = |number: u8, role| Node::new(NodeId::from_random([number; 20]), role);
        let (claimant, mut replica) = (node(2, NodeFlags::PRIMARY), node(3, NodeFlags::REPLICA));
        replica.primary = Some(claimant.id);
        let mut state = ClusterState::new(node(1, NodeFlags::PRIMARY));
        state.assign_all(&slots(&[1]), Some(state.myself().id));
        [&claimant, &replica].into_iter().for_each(|node| state.insert(node.clone()));
        state.assign_all(&slots(&[2]), Some(claimant.id));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.keys_found(1, &slots(&[1, 2]));
        let say = |node: &Node, slots: SlotSet| {
            let state = ClusterState::new(node.clone());
            let header =
                Machine::new(state, Config::default(), DataFacts::default(), 2, 0).header();
            Header { slots, primary: node.primary, ..header }
        };
        let told = [say(&claimant, SlotSet::default()), say(&replica, slots(&[2]))];
        let ip = std::net::IpAddr::from([127, 0, 0, 1]);
        let links = [0; 2].map(|now_ms| machine.accept(now_ms, ip, ip));
        for second in 1..8 {
            for (link, header) in links.into_iter().zip(told.clone()) {
                let body = Body::Ping(Gossip::default());
                machine.handle_message(second * 1000, link, Message { header, body });
            }
        }
        assert_eq!(*machine.state().myself().slots(), slots(&[1, 2]));
    }
}
