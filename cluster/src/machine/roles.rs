//! Roles: which nodes are primaries, which primary each replica follows, and which shard each node
//! is in.

use super::strays::StrayKeys;
use super::{Action, Machine};
use crate::id::NodeId;
use crate::message::{Header, NodeFlags};
use crate::slots::SlotSet;
use crate::state::ClusterState;

impl Machine {
    /// Makes this cluster node a replica of `primary`: joins its shard, ends any failover attempt,
    /// starts replication and tells the other nodes.
    pub(super) fn follow(&mut self, primary: NodeId) {
        let shard_id = self.state.node(&primary).expect("a member").shard_id;
        let keeps_history = shard_id == self.myself().shard_id;
        if !keeps_history {
            self.state.migrating.clear();
            self.state.importing.clear();
            self.state.awaited_keys.clear();
            self.begin_copy();
            self.strays = StrayKeys::default();
            self.state.given = SlotSet::default();
        }
        let myself = self.state.myself_mut();
        myself.flags -= NodeFlags::PRIMARY | NodeFlags::MIGRATE_TO;
        myself.flags |= NodeFlags::REPLICA;
        myself.primary = Some(primary);
        myself.shard_id = shard_id;
        self.end_election();
        self.strays.forget_found();
        self.forget_inherited_imports();
        self.forget_unreplicated();
        self.heir = None;
        self.pending_confirmation = None;
        self.needs_primary_ms = None;
        self.has_taken_over = false;
        self.primary_lost_data = false;
        self.todo.persist_slot_map();
        self.todo.broadcast = true;
        let named = self.named(primary);
        self.notice(format!("The slot map has changed. This node becomes a replica of {named}"));
        // Clients must be redirected before the data side refuses their writes, and without waiting
        // for the commands that delay its change of role.
        self.push(Action::SlotsChanged);
        self.follow_at_its_address(primary);
        self.end_manual_failover();
    }

    /// Records that `sender` is a replica of `primary`. Returns `false` if the message is stale and
    /// must be ignored.
    pub(super) fn update_replica(
        &mut self,
        sender: NodeId,
        primary: NodeId,
        header: &Header,
    ) -> bool {
        let was_primary = self.state.node(&sender).expect("a member").is_primary();
        if was_primary && !self.demote(sender, primary, header) {
            return false;
        }
        let node = self.state.node_mut(&sender).expect("a member");
        node.flags.set(NodeFlags::REPLICA, true);
        let Some(followed) = self.state.member(&primary) else { return true };
        let shard_id = followed.shard_id;
        let node = self.state.node_mut(&sender).expect("a member");
        let is_news = node.primary != Some(primary);
        if is_news {
            node.primary = Some(primary);
            node.shard_id = shard_id;
            self.state.node_mut(&primary).expect("a member").flags.set(NodeFlags::MIGRATE_TO, true);
            self.todo.note_node_change();
        }
        // A third node's outdated view may have made this node follow a node that it already knew
        // to be a replica. So check even if the heartbeat changes nothing.
        if is_news || self.myself().primary == Some(sender) {
            self.leave_replica();
        }
        true
    }

    /// Records that the primary `sender` now follows `primary`. Its slots pass to that node after a
    /// failover within the shard, and are otherwise unassigned. Returns `false` if the message must
    /// be ignored.
    fn demote(&mut self, sender: NodeId, primary: NodeId, header: &Header) -> bool {
        let node = self.state.node(&sender).expect("a member");
        let slots = node.slots().clone();
        let is_failover =
            self.state.member(&primary).is_some_and(|followed| followed.shard_id == node.shard_id);
        if !is_failover {
            self.state.assign_all(&slots, None);
        } else if !self.record_failover(sender, primary, &slots, header) {
            return false;
        }
        let node = self.state.node_mut(&sender).expect("a member");
        node.flags -= NodeFlags::PRIMARY | NodeFlags::MIGRATE_TO;
        self.todo.persist_slot_map();
        true
    }

    /// Records a failover that `former`, the owner of `slots`, reports in `header`. This node may
    /// not have heard from the `winner` yet. Returns `false` if the report must be ignored.
    fn record_failover(
        &mut self,
        former: NodeId,
        winner: NodeId,
        slots: &SlotSet,
        header: &Header,
    ) -> bool {
        let is_outdated = self.epoch_of(former).max(self.epoch_of(winner)) > header.config_epoch;
        // A primary without slots may have had a higher epoch than the node that it now follows.
        if is_outdated && !slots.is_empty() {
            return false;
        }
        let is_news = !is_outdated && self.state.node(&winner).expect("a member").is_replica();
        if is_news && winner == self.my_id() {
            // Two nodes follow each other. This one has won no election, and may lack the keys, so
            // it takes over only an empty shard.
            if !slots.is_empty() {
                return false;
            }
            self.become_primary();
        }
        if is_news {
            self.set_as_primary(winner);
            let node = self.state.node_mut(&winner).expect("a member");
            node.config_epoch = node.config_epoch.max(header.config_epoch);
            self.end_moves(slots, winner);
            self.state.assign_all(slots, Some(winner));
        }
        // An operator may have named the former primary in SETSLOT after it had lost its slots. ASK
        // would then send clients to a replica, so name its primary instead.
        let ClusterState { migrating, importing, .. } = &mut self.state;
        let ends = migrating.values_mut().chain(importing.values_mut());
        ends.filter(|id| **id == former).for_each(|id| *id = winner);
        true
    }

    /// If this node's primary has itself become a replica, follows that node's primary instead.
    fn leave_replica(&mut self) {
        let next = self.my_primary().and_then(|primary| primary.primary);
        if let Some(next) = next.filter(|next| *next != self.my_id()) {
            self.follow(next);
        }
    }

    pub(super) fn set_as_primary(&mut self, id: NodeId) {
        let node = self.state.node_mut(&id).expect("a member");
        if node.is_primary() {
            return;
        }
        let had_primary = node.primary.take().is_some();
        node.flags = node.flags.difference(NodeFlags::REPLICA).union(NodeFlags::PRIMARY);
        node.flags.set(NodeFlags::MIGRATE_TO, had_primary);
        self.todo.health = true;
        self.todo.note_node_change();
    }

    /// Records the shard of `sender`. `told` is the shard ID in its heartbeat, if there is one.
    pub(super) fn update_shard_id(&mut self, sender: NodeId, told: Option<NodeId>) {
        let node = self.state.node(&sender).expect("a member");
        // A replica has its primary's shard ID. It may announce its old one until it has heard from
        // the primary.
        let of_primary =
            node.primary.and_then(|id| self.state.node(&id)).map(|primary| primary.shard_id);
        let Some(shard_id) = of_primary.or(told) else { return };
        let is_my_primary = self.myself().primary == Some(sender);
        // A nodes.conf from Redis or Valkey may give this replica a shard ID of its own.
        if node.shard_id != shard_id || is_my_primary && self.myself().shard_id != shard_id {
            self.state.node_mut(&sender).expect("a member").shard_id = shard_id;
            if is_my_primary {
                self.state.myself_mut().shard_id = shard_id;
            }
            self.todo.note_node_change();
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use ringfort_resp::slot::Slot;

    use super::*;
    use crate::machine::{Config, DataFacts};
    use crate::state::Node;

    pub fn node(id: NodeId, flags: NodeFlags, shard_id: NodeId, primary: Option<NodeId>) -> Node {
        let mut node = Node::new(id, flags);
        node.shard_id = shard_id;
        node.primary = primary;
        node
    }

    /// Regression: a replica that starts with another shard ID than its primary's adopts the
    /// primary's.
    #[test]
    fn replica_adopts_the_shard_id_of_its_primary() {
        let [myself, primary] = [1, 2].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::REPLICA, myself, Some(primary)));
        state.insert(node(primary, NodeFlags::PRIMARY, primary, None));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.update_shard_id(primary, Some(primary));
        assert_eq!(machine.myself().shard_id, primary);
    }

    /// Regression: a replica leaves a primary that it already knew to be a replica.
    #[test]
    fn replica_does_not_keep_following_a_replica() {
        let [myself, old, new] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::REPLICA, old, Some(old)));
        state.insert(node(old, NodeFlags::REPLICA, old, Some(new)));
        state.insert(node(new, NodeFlags::PRIMARY, old, None));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        let header = Header { sender: old, primary: Some(new), ..machine.header() };
        assert!(machine.update_replica(old, new, &header));
        assert_eq!(machine.myself().primary, Some(new));
    }

    /// Regression: a heartbeat alone gave a replica its primary's slots, while it kept replicating.
    #[test]
    fn replica_takes_no_slots_from_a_primary_that_claims_to_follow_it() {
        let [myself, primary] = [1, 2].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::REPLICA, primary, Some(primary)));
        state.insert(node(primary, NodeFlags::PRIMARY, primary, None));
        state.assign(Slot::new(0).unwrap(), Some(primary));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        let header = Header { sender: primary, primary: Some(myself), ..machine.header() };
        assert!(!machine.update_replica(primary, myself, &header));
        assert_eq!(machine.myself().primary, Some(primary));
        assert_eq!(machine.myself().slots_len(), 0);
    }

    /// Regression: a node that has changed its shard may leave its synchronous one, even if the new
    /// shard fails over before the first sync.
    #[test]
    fn a_change_of_shard_lasts_until_the_first_sync() {
        let [myself, old, new] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::PRIMARY, myself, None));
        for id in [old, new] {
            let mut primary = node(id, NodeFlags::PRIMARY, old, None);
            primary.ip = Some([127, 0, 0, 1].into());
            state.insert(primary);
        }
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        let keeps_history_with = |machine: &mut Machine, primary| {
            machine.follow(primary);
            std::iter::from_fn(|| machine.poll_action()).find_map(|action| match action {
                Action::Follow { keeps_history, .. } => Some(keeps_history),
                _ => None,
            })
        };
        assert_eq!(keeps_history_with(&mut machine, old), Some(false));
        assert_eq!(keeps_history_with(&mut machine, new), Some(false));
        machine.set_facts(1, DataFacts { in_step_ms: Some(1), ..DataFacts::default() });
        assert_eq!(keeps_history_with(&mut machine, old), Some(true));
    }

    /// Regression: migrating and importing slots follow a failover of the other shard, even if the
    /// former primary reports it first. ASK would otherwise keep sending clients to a replica.
    #[test]
    fn open_slots_follow_a_failover_that_the_former_primary_reports() {
        [false, true].into_iter().for_each(check_open_slots_follow);
    }

    fn check_open_slots_follow(is_successor_known: bool) {
        let [myself, old, new] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::PRIMARY, myself, None));
        state.insert(node(old, NodeFlags::PRIMARY, old, None));
        state.insert(match is_successor_known {
            true => node(new, NodeFlags::PRIMARY, old, None),
            false => node(new, NodeFlags::REPLICA, old, Some(old)),
        });
        let [ours, theirs] = [0, 1].map(|number| Slot::new(number).unwrap());
        state.assign_all(&SlotSet::from_iter([ours]), Some(myself));
        state.assign_all(
            &SlotSet::from_iter([theirs]),
            Some(if is_successor_known { new } else { old }),
        );
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.state.migrating.insert(ours, old);
        machine.state.importing.insert(theirs, old);

        let header =
            Header { sender: old, primary: Some(new), config_epoch: 5, ..machine.header() };
        assert!(machine.update_replica(old, new, &header));
        assert_eq!(machine.state.migrating.get(&ours), Some(&new));
        assert_eq!(machine.state.importing.get(&theirs), Some(&new));
    }
}
