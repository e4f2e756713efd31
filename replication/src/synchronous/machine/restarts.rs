//! How a member proves after a restart that it is still complete (rule 15): with the seal of a
//! clean shutdown, or by acknowledging only what its AOF has synced.

use super::{Machine, Role, Stage};
use crate::synchronous::action::{Action, Facts};
use crate::synchronous::message::LogSummary;
use crate::synchronous::state::State;
use crate::synchronous::term::Term;

impl Machine {
    /// Handles an AOF that a tool has truncated, before [`Machine::handle_recovered`]. It may lack
    /// writes that the node has acknowledged, so it does not prove a complete log.
    pub fn handle_truncated_log(&mut self) {
        self.state.synced_from = None;
    }

    /// Handles the summary in the last checkpoint of the AOF, before [`Machine::handle_loaded`].
    /// The log must have been started at the checkpoint's offset.
    pub fn handle_recovered(&mut self, summary: LogSummary, facts: &Facts) {
        // The stored membership may have more members than the AOF's, and they may have elected a
        // primary. So a summary in which this node commits alone is not trusted.
        if Some(summary.shard) != self.state.shard
            || self.state.is_solitary()
            || !summary.membership.needs_replicas()
        {
            return;
        }
        let position = (summary.log_term, facts.offset);
        // An AOF that ends before the last clean shutdown has been restored or truncated since.
        let sealed_at = self.state.seal.map(|(_, offset)| (self.state.log_term, offset));
        let is_rolled_back = sealed_at.is_some_and(|sealed_at| position < sealed_at);
        self.state.log_term = summary.log_term;
        if !is_rolled_back && self.state.synced_from.is_some_and(|from| from <= position) {
            self.state.membership = Some(summary.membership);
            self.slots = summary.slots;
            self.is_complete = true;
            self.has_crashed_since_promise = true;
        }
    }

    /// Handles the end of loading the stored data at startup.
    pub fn handle_loaded(&mut self, facts: &Facts) {
        self.stage = Stage::Running;
        let slots = self.state.sealed_slots.take();
        if self.state.seal.take() == Some((facts.replid, facts.offset)) {
            self.is_complete = true;
            self.slots = slots;
        }
        // No other node depends on a solitary primary's acknowledgements. A replica does not
        // store a membership before it acknowledges it, so its stored one may be out of date.
        let State { id, term, log_term, .. } = self.state;
        let is_alone = self.state.is_solitary() && log_term == term && term.was_begun_by(id);
        self.is_complete |= is_alone;
        self.is_blank = is_alone && facts.is_empty;
        if !self.is_complete {
            self.state.synced_from = None;
        }
        if self.has_shard() {
            self.heartbeats.grant(None, true, facts.now_ms);
        }
        self.tick(facts);
    }

    /// Handles the term of data that no AOF has provided, after [`Machine::handle_loaded`]. The stored
    /// term may be later, and would mislead an operator who chooses a node for QUORUM FORCE.
    pub fn handle_term_of_data(&mut self, term: Term) {
        if !self.is_complete {
            self.state.log_term = term;
        }
    }

    /// Handles a shutdown whose data is saved, and can no longer change. Further inputs are
    /// ignored.
    pub fn handle_shutdown(&mut self, facts: &Facts) {
        if self.stage == Stage::Running && self.has_shard() && self.is_complete && facts.is_exact {
            self.state.seal = Some((facts.replid, facts.offset));
            self.state.sealed_slots = self.slots.clone();
            self.store();
        }
        self.stage = Stage::Sealed;
    }

    /// Returns whether the node must not acknowledge more than its AOF has synced.
    pub fn acknowledges_only_synced(&self) -> bool {
        self.state.synced_from.is_some() || self.stored.synced_from.is_some()
    }

    /// Returns whether the node could vote after a crash, if it has an AOF.
    pub fn survives_crash(&self) -> bool {
        self.is_complete && self.stored.synced_from.is_some()
    }

    /// Handles the offset that the AOF has synced, if there is one. Returns whether a tick is due.
    pub fn handle_synced(&mut self, synced: Option<u64>) -> bool {
        let own = if self.acknowledges_only_synced() { synced.unwrap_or(0) } else { u64::MAX };
        let Role::Leader(leadership) = &mut self.role else { return false };
        leadership.handle_synced(own)
    }

    /// Starts or stops acknowledging only synced data, as the configuration says.
    pub(super) fn review_syncing(&mut self, facts: &Facts) {
        // Writes must not wait for a member that is still writing its first AOF.
        let is_needed = self
            .state
            .membership
            .as_ref()
            .is_some_and(|membership| membership.contains(self.state.id));
        if !facts.syncs_each_write {
            self.state.synced_from = None;
        } else if self.state.synced_from.is_none()
            && self.is_complete
            && (facts.synced.is_some() || !is_needed)
        {
            self.state.synced_from = Some((self.state.log_term, facts.offset));
            // The node may have acknowledged more since `facts` were read. A crash must not lose
            // that, so the AOF is synced first.
            self.actions.push_back(Action::SyncLog);
        }
        self.handle_synced(facts.synced);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synchronous::testing::{address, facts, membership, term};
    use crate::synchronous::{MemberId, ShardId};

    /// Restarts a replica of shard 1 from an AOF whose last checkpoint has `shard` and `position`.
    fn restart(synced_from: Option<(Term, u64)>, shard: u64, position: (Term, u64)) -> Machine {
        let membership = membership(1, &[1, 2, 3]);
        let state = State {
            shard: Some(ShardId(1)),
            term: term(9),
            log_term: term(9),
            membership: Some(membership.clone()),
            synced_from,
            ..State::new(MemberId(2))
        };
        let mut machine = Machine::new(Some(state), Some(address(1)), 1, 0);
        let facts = Facts { syncs_each_write: true, ..facts(0, position.1) };
        let shard = ShardId(shard);
        let log_term = position.0;
        machine.handle_recovered(LogSummary { shard, log_term, membership, slots: None }, &facts);
        machine.handle_loaded(&facts);
        machine
    }

    #[test]
    fn only_an_aof_of_the_shard_that_has_reached_the_stored_position_is_complete() {
        let from = Some((term(5), 10));
        assert!(restart(from, 1, (term(5), 10)).is_complete());
        assert!(restart(from, 1, (term(6), 3)).is_complete());
        for (from, shard, offset) in [(from, 1, 9), (from, 2, 10), (None, 1, 10)] {
            let machine = restart(from, shard, (term(5), offset));
            assert!(!machine.is_complete() && machine.state().synced_from.is_none());
        }
    }

    #[test]
    fn an_incomplete_member_reports_the_log_term_of_its_aof() {
        assert_eq!(restart(None, 1, (term(5), 10)).state().log_term, term(5));
    }
}
