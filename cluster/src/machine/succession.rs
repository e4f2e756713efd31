//! Decides when a primary and its replicas start to follow another node.
//!
//! Normally that node has taken their shard's last slots: it is a successor after a failover within
//! the shard, or an heir after a migration to another shard. A shard that has no slots cannot lose
//! any, so its members compare config epochs instead.

use super::Machine;
use crate::id::NodeId;
use crate::message::Header;
use crate::slots::SlotSet;
use crate::state::Node;

impl Machine {
    /// Reacts to a slot claim by `claimant`. `lost` has the slots that it took from this node's
    /// shard. If this shard has none left, this node becomes a replica of the new owner, now or
    /// once the claim is confirmed.
    pub(super) fn reconfigure_after_claim(
        &mut self,
        claimant: NodeId,
        config_epoch: u64,
        lost: SlotSet,
    ) {
        let is_same_shard =
            self.state.node(&claimant).expect("a member").shard_id == self.myself().shard_id;
        if !lost.is_empty() && is_same_shard {
            self.withdraw_claim();
        }
        let myself = self.myself();
        let my_primary = myself.primary.unwrap_or(myself.id);
        let shard_is_empty =
            self.state.node(&my_primary).is_none_or(|primary| primary.slots_len() == 0);
        let lost_the_last = !lost.is_empty() && shard_is_empty;
        // A former replica of ours may have taken most slots earlier, and another shard the last
        // ones.
        let successor = self.state.nodes().find(|node| {
            node.shard_id == myself.shard_id && node.slots_len() > 0 && node.is_primary()
        });
        let successor = successor.map(|node| node.id);
        if lost_the_last && self.is_successor(claimant) {
            return self.follow(claimant);
        }
        // Only a claim above `owned_epoch` deletes the keys. A claim with a lower epoch than the
        // shard's can win slots that a replica's primary has given up, so stay below the claim's.
        let owned_epoch = self.epoch_of(self.my_id()).min(config_epoch.saturating_sub(1));
        self.strays.add_lost(&lost, owned_epoch);
        if lost_the_last {
            self.heir = successor.or(Some(claimant));
        }
    }

    /// Whether the primary `id` got its slots by a failover in this shard. It is followed before
    /// its claim is confirmed, because it may need this node to commit that claim.
    fn is_successor(&self, id: NodeId) -> bool {
        self.is_in_own_shard(id) && !self.has_given_to(id)
    }

    /// Handles a heartbeat from `sender`: if that node took this shard's last slots, becomes its
    /// replica. This needs its claim to be confirmed and replica migration to be allowed, unless
    /// the node is a successor in this shard, which may take a while to learn.
    pub(super) fn follow_heir(&mut self, sender: NodeId, header: &Header) {
        let shard_of = |id| self.state.node(&id).map(|node| node.shard_id);
        // The heir may have failed for good before its claim was confirmed. Another primary of its
        // shard that has slots then takes its place.
        let has_replaced = |heir| {
            header.primary.is_none()
                && !header.slots.is_empty()
                && shard_of(heir) == shard_of(sender)
        };
        if !self.heir.is_some_and(|heir| heir == sender || has_replaced(heir)) {
            return;
        }
        if header.is_unconfirmed && !self.is_successor(sender) {
            return;
        }
        if header.primary.is_some() {
            // The node was failed over before its claim was confirmed.
            self.heir = header.primary;
            return;
        }
        let myself = self.myself();
        let ours = myself.primary.and_then(|id| self.state.node(&id)).unwrap_or(myself);
        let shard_id = self.state.node(&sender).expect("a member").shard_id;
        if ours.slots_len() > 0 || ours.id == sender {
            self.heir = None;
        } else if shard_id == myself.shard_id
            // The node may have returned the slots, and following it would delete their keys.
            || self.may_leave_shard() && self.strays.lost().without(&header.slots).is_empty()
        {
            self.follow(sender);
        }
    }

    /// Follows `sender` if its heartbeat shows that it leads this shard, although it has taken no
    /// slots from this node's primary. That primary may have none, because it has returned its
    /// first slots or a replica has missed their arrival. `told_shard` is the shard ID in the
    /// heartbeat.
    pub(super) fn follow_new_leader(
        &mut self,
        sender: NodeId,
        told_shard: Option<NodeId>,
        header: &Header,
    ) {
        // The heartbeat's own gossip may have said to forget its sender.
        let Some(node) = self.state.node(&sender) else { return };
        let shard_id = node.shard_id;
        // A heartbeat can arrive after its sender has joined another shard, or has become a replica
        // in this one, which changes no epoch.
        let is_in_told_shard = told_shard == Some(shard_id);
        let is_elected = header.is_elected && node.is_primary() && is_in_told_shard;
        if is_elected {
            self.void_former_claims(sender, shard_id, header);
        }
        let ours = self.my_primary().unwrap_or(self.myself());
        if ours.id == sender || ours.slots_len() > 0 || !self.is_in_own_shard(sender) {
            return;
        }
        let is_newer = header.config_epoch > ours.config_epoch;
        let leads = if is_elected {
            // No other primary of a synchronous shard can commit writes.
            is_newer || header.config_epoch == ours.config_epoch && self.is_unelected()
        } else {
            let is_rival =
                header.primary.is_none() && ours.is_primary() && self.is_successor(sender);
            let is_current = is_in_told_shard || !header.slots.is_empty();
            is_newer && is_rival && is_current && !self.facts.is_synchronous()
        };
        if leads {
            self.follow(sender);
        }
    }

    /// Follows `sender` again if this node has taken over from it as it got the shard's first
    /// slots. It keeps those and accepts writes to them, so the shard would otherwise have two
    /// primaries.
    pub(super) fn undo_empty_takeover(&mut self, sender: NodeId, header: &Header) {
        if self.empty_predecessor != Some(sender) || !self.is_in_own_shard(sender) {
            return;
        }
        // In a synchronous shard, the log decides which slots the shard has.
        if self.facts.is_synchronous() {
            return;
        }
        let has_slots = self.state.node(&sender).is_some_and(|node| node.slots_len() > 0);
        let is_serving =
            header.primary.is_none() && !header.slots.is_empty() && !header.is_unconfirmed;
        // This node may have the only copy of keys that it has imported since.
        if has_slots && is_serving && self.state.importing.is_empty() {
            self.warning(format!(
                "Undoing the failover, because {} has got slots that this node did not know of",
                self.named(sender)
            ));
            self.follow(sender);
        }
    }

    /// Makes a takeover final once this node has a slot, because it may then get keys of its own.
    pub(super) fn review_empty_takeover(&mut self) {
        if self.myself().is_replica() || self.myself().slots_len() > 0 {
            self.empty_predecessor = None;
        }
    }

    /// Takes the remaining slots from the shard's earlier primaries. With even one slot, a dead
    /// primary would keep its replicas and count as a voter. Its claim was never committed, or else
    /// `leader` would claim the slot too.
    fn void_former_claims(&mut self, leader: NodeId, shard_id: NodeId, header: &Header) {
        let is_former = |node: &&Node| {
            node.shard_id == shard_id
                && node.id != leader
                && node.config_epoch < header.config_epoch
        };
        let former = self.state.nodes().filter(is_former).filter(|node| node.slots_len() > 0);
        let void = former.fold(SlotSet::default(), |slots, node| slots.with(node.slots()));
        if !void.is_empty() {
            self.take_claims(leader, header.config_epoch, &header.slots.with(&void));
            self.disclaimed = self.disclaimed.with(&void);
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::slot::Slot;

    use super::*;
    use crate::machine::roles::tests::node;
    use crate::machine::{Config, DataFacts};
    use crate::message::NodeFlags;
    use crate::state::ClusterState;

    /// Regression: a primary that has lost its last slots becomes a replica even if the node that
    /// took them is failed over first.
    #[test]
    fn emptied_primary_follows_the_successor_of_the_node_that_took_its_slots() {
        let [myself, old, new] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::PRIMARY, myself, None));
        state.insert(node(old, NodeFlags::REPLICA, old, Some(new)));
        state.insert(node(new, NodeFlags::PRIMARY, old, None));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.heir = Some(old);
        machine.follow_heir(old, &Header { sender: old, primary: Some(new), ..machine.header() });
        machine.follow_heir(new, &Header { sender: new, primary: None, ..machine.header() });
        assert_eq!(machine.myself().primary, Some(new));
    }

    /// Regression: the same if that node is never heard of again.
    #[test]
    fn emptied_primary_follows_the_successor_of_a_dead_node_but_no_other_shard() {
        let [myself, old, new, other] =
            [1, 2, 3, 4].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::PRIMARY, myself, None));
        for (id, shard) in [(old, old), (new, old), (other, other)] {
            state.insert(node(id, NodeFlags::PRIMARY, shard, None));
        }
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.heir = Some(old);
        for (sender, expected) in [(other, None), (new, Some(new))] {
            let slots = Slot::new(0).into_iter().collect();
            machine.follow_heir(sender, &Header { sender, slots, ..machine.header() });
            assert_eq!(machine.myself().primary, expected);
        }
    }

    /// Regression: the successor could not commit its claim without this replica, which waited for
    /// that, because another shard had taken the former primary's last slot.
    #[test]
    fn replica_follows_an_unconfirmed_successor_but_no_other_shard() {
        let [myself, old, new, other] =
            [1, 2, 3, 4].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::REPLICA, old, Some(old)));
        for (id, shard) in [(old, old), (new, old), (other, other)] {
            state.insert(node(id, NodeFlags::PRIMARY, shard, None));
        }
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        for (sender, expected) in [(other, old), (new, new)] {
            machine.heir = Some(sender);
            let header = Header { sender, primary: None, is_unconfirmed: true, ..machine.header() };
            machine.follow_heir(sender, &header);
            assert_eq!(machine.myself().primary, Some(expected));
        }
    }

    /// Regression: a dead primary kept a slot that it had claimed without a commit, and with it a
    /// replica that its successor needed for a quorum.
    #[test]
    fn an_elected_successor_leaves_no_slot_with_the_former_primary() {
        let [myself, old, new] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let [inherited, uncommitted] = [0, 1].map(|number| Slot::new(number).unwrap());
        for has_slots in [false, true] {
            let mut state = ClusterState::new(node(myself, NodeFlags::REPLICA, old, Some(old)));
            state.insert(node(old, NodeFlags::PRIMARY, old, None));
            state.insert(node(new, NodeFlags::PRIMARY, old, None));
            state.assign(inherited, has_slots.then_some(new));
            state.assign(uncommitted, Some(old));
            let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
            let header = leader_header(&machine, new, 2);
            // The node has led a shard of its own before it joined this one.
            machine.follow_new_leader(new, Some(new), &header);
            assert_eq!(machine.myself().primary, Some(old));
            machine.follow_new_leader(new, Some(old), &header);
            assert_eq!(machine.myself().primary, Some(new));
            assert_eq!(machine.state.owner(uncommitted).unwrap().id, new);
            assert!(machine.disclaimed.contains(uncommitted));
        }
    }

    /// The former primary of a synchronous shard follows the successor, so both would be replicas.
    #[test]
    fn only_an_asynchronous_shard_undoes_an_empty_takeover() {
        let [myself, old] = [1, 2].map(|number| NodeId::from_random([number; 20]));
        for (period, expected) in [(None, Some(old)), (Some(2), None)] {
            let mut state = ClusterState::new(node(myself, NodeFlags::REPLICA, old, Some(old)));
            state.insert(node(old, NodeFlags::PRIMARY, old, None));
            let facts = DataFacts { period, ..DataFacts::default() };
            let mut machine = Machine::new(state, Config::default(), facts, 1, 0);
            machine.replace_primary();
            machine.state.assign(Slot::new(0).unwrap(), Some(old));
            let header = Header { is_unconfirmed: false, ..leader_header(&machine, old, 0) };
            machine.undo_empty_takeover(old, &header);
            assert_eq!(machine.myself().primary, expected);
        }
    }

    fn leader_header(machine: &Machine, sender: NodeId, config_epoch: u64) -> Header {
        let slots = machine.state.node(&sender).unwrap().slots().clone();
        Header { sender, primary: None, config_epoch, slots, is_elected: true, ..machine.header() }
    }

    /// Regression: a shard without slots kept two primaries, of which neither had a quorum.
    #[test]
    fn an_unelected_primary_without_slots_follows_a_leader_that_is_not_older() {
        let [myself, leader] = [1, 2].map(|number| NodeId::from_random([number; 20]));
        for (leader_epoch, expected) in [(6, None), (7, Some(leader)), (8, Some(leader))] {
            let mut state = ClusterState::new(node(myself, NodeFlags::PRIMARY, myself, None));
            state.myself_mut().config_epoch = 7;
            state.current_epoch = 8;
            state.insert(node(leader, NodeFlags::PRIMARY, myself, None));
            let facts = DataFacts { period: Some(2), ..DataFacts::default() };
            let mut machine = Machine::new(state, Config::default(), facts, 1, 0);
            let header = leader_header(&machine, leader, leader_epoch);
            machine.resolve_collision(leader, &header);
            machine.follow_new_leader(leader, Some(myself), &header);
            assert_eq!(machine.myself().primary, expected, "epoch {leader_epoch}");
        }
    }

    /// Regression: a replica joined the source's shard when a refused migration's slots returned.
    #[test]
    fn a_synchronous_member_leaves_its_shard_only_as_or_with_its_leader() {
        let [myself, own, other] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let roles = [(NodeFlags::REPLICA, Some(own)), (NodeFlags::PRIMARY, None)];
        for (flags, primary) in roles {
            let mut state = ClusterState::new(node(myself, flags, own, primary));
            state.insert(node(own, NodeFlags::PRIMARY, own, None));
            state.insert(node(other, NodeFlags::PRIMARY, other, None));
            let facts = DataFacts { period: Some(2), ..DataFacts::default() };
            let config = Config { allow_replica_migration: true, ..Config::default() };
            let mut machine = Machine::new(state, config, facts, 1, 0);
            let header = Header { is_unconfirmed: false, ..leader_header(&machine, other, 9) };
            machine.heir = Some(other);
            machine.follow_heir(other, &header);
            assert_eq!(machine.myself().primary, primary);
            machine.handle_elected(1, 3, None);
            machine.follow_heir(other, &header);
            assert_eq!(machine.myself().primary, primary.or(Some(other)));
        }
    }

    /// Regression: an emptied primary that restarts follows the new owner, once that claims the
    /// slots.
    #[test]
    fn restarted_source_follows_the_owner_of_its_last_slots() {
        let [myself, target] = [1, 2].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::PRIMARY, myself, None));
        state.insert(node(target, NodeFlags::PRIMARY, target, None));
        let given: SlotSet = Slot::new(0).into_iter().collect();
        state.assign_all(&given, Some(target));
        state.given = given.clone();
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        for (slots, expected) in [(SlotSet::default(), None), (given, Some(target))] {
            machine.follow_heir(target, &Header { sender: target, slots, ..machine.header() });
            assert_eq!(machine.myself().primary, expected);
        }
    }
}
