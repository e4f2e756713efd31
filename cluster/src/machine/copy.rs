//! Tracks whether a replica has a complete copy of its primary's data, and how old the copy is.
//!
//! A replica that has not finished a sync must not take over. Its shard would lose all keys,
//! because the nodes that still have them would then sync from the new, empty primary.

use super::Machine;

impl Machine {
    /// Records when this replica was last in sync with its primary, and that its first sync is
    /// complete, if the data workers have reported receiving the replication stream.
    pub(super) fn note_copy(&mut self) {
        if self.myself().is_primary() || self.facts.in_step_ms.is_none() {
            return;
        }
        self.in_step_ms = self.facts.in_step_ms;
        if std::mem::take(&mut self.state.awaits_sync) {
            self.todo.write = true;
        }
    }

    /// Marks this new replica as awaiting its first sync, until which its local data does not count
    /// as a copy of the shard's.
    pub(super) fn begin_copy(&mut self) {
        self.state.awaits_sync = true;
        self.in_step_ms = None;
    }

    /// Whether this node has a complete, possibly outdated, copy of its shard's data.
    pub(super) fn has_copy(&self) -> bool {
        #[cfg(test)]
        if self.has_fault(super::InjectedBug::EmptyReplicaStands) {
            return true;
        }
        self.facts.is_whole && !self.state.awaits_sync
    }

    /// Returns this node's replication offset, or 0 for a replica without a complete copy.
    pub(super) fn offset(&self) -> u64 {
        if self.myself().is_primary() || self.has_copy() { self.facts.offset } else { 0 }
    }

    /// Whether this replica's data is too old for an automatic failover under
    /// `cluster-replica-validity-factor`. A link that is up but delivers no data does not count as
    /// fresh.
    pub(super) fn data_is_too_old(&self) -> bool {
        let timeout_ms = self.config.node_timeout_ms;
        // Add one node timeout, the time it takes to detect the primary's failure.
        let allowed_ms = timeout_ms * (self.config.replica_validity_factor + 1)
            + self.config.ping_replica_period_ms;
        // A synchronous member fetches the committed writes that it lacks.
        self.config.replica_validity_factor > 0
            && !self.facts.is_synchronous()
            && self.in_step_ms.is_none_or(|in_step_ms| self.now_ms > in_step_ms + allowed_ms)
    }
}

#[cfg(test)]
mod tests {
    use crate::id::NodeId;
    use crate::machine::{Action, Config, DataFacts, Machine};
    use crate::message::{Body, NodeFlags};
    use crate::state::{ClusterState, Node};

    /// Regression: a replica announces its first data immediately, so that CLUSTER SLOTS lists it
    /// without waiting for the next heartbeats.
    #[test]
    fn replica_announces_its_first_data_immediately() {
        let mut primary = Node::new(NodeId::from_random([2; 20]), NodeFlags::PRIMARY);
        primary.ip = Some([127, 0, 0, 1].into());
        let mut myself = Node::new(NodeId::from_random([1; 20]), NodeFlags::REPLICA);
        myself.primary = Some(primary.id);
        let mut state = ClusterState::new(myself);
        state.insert(primary);
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.tick(0);
        let actions: Vec<Action> = std::iter::from_fn(|| machine.poll_action()).collect();
        let link = actions.iter().find_map(|action| match action {
            Action::Connect { link, .. } => Some(*link),
            _ => None,
        });
        machine.link_up(1, link.expect("the node connects"), [127, 0, 0, 1].into());
        let mut is_told = |offset: u64| {
            while machine.poll_action().is_some() {}
            machine.set_facts(
                2,
                DataFacts { offset, in_step_ms: Some(2), is_whole: true, ..DataFacts::default() },
            );
            let mut actions = std::iter::from_fn(|| machine.poll_action());
            actions.any(|action| {
                matches!(action, Action::Send { message, .. }
                    if matches!(message.body, Body::Pong(_)) && message.header.offset == offset)
            })
        };
        assert_eq!([0, 14, 28].map(&mut is_told), [false, true, false]);
    }

    #[test]
    fn the_validity_factor_does_not_apply_in_a_synchronous_shard() {
        let is_too_old = |period: Option<u64>| {
            let myself = Node::new(NodeId::from_random([1; 20]), NodeFlags::REPLICA);
            let facts = DataFacts { is_whole: true, period, ..DataFacts::default() };
            Machine::new(ClusterState::new(myself), Config::default(), facts, 1, 0)
                .data_is_too_old()
        };
        assert!(is_too_old(None));
        assert!(!is_too_old(Some(1)));
    }
}
