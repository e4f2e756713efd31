//! The machine's inputs around a full sync (rule 12).
//!
//! A node is incomplete while it replaces its data. If only a later record from the sender could
//! make it complete again, a crash of the sender would cost two votes. So the snapshot carries a
//! summary of the log, which can make the node complete by itself.

use super::Machine;
use crate::synchronous::message::LogSummary;

impl Machine {
    /// Returns the summary for a snapshot at the current end of the log, unless the log is
    /// incomplete.
    pub fn log_summary(&self) -> Option<LogSummary> {
        if !self.is_complete {
            return None;
        }
        let shard = self.state.shard?;
        let membership = self.state.membership.clone()?;
        Some(LogSummary {
            shard,
            log_term: self.state.log_term,
            membership,
            slots: self.slots.clone(),
        })
    }

    /// Handles a snapshot that is about to replace the log, which ends at `offset`.
    pub fn handle_replacing(&mut self, offset: u64) {
        let was_complete = std::mem::take(&mut self.is_complete);
        self.replaced = was_complete.then_some((self.state.log_term, offset));
    }

    /// Returns whether the log is complete, or was so before the snapshot that is being loaded.
    pub fn may_vote_after_load(&self) -> bool {
        self.is_complete || self.replaced.is_some()
    }

    /// Handles the snapshot at `offset` that has replaced the log. Unless its position is below the
    /// old log's, it has every write of that log that can be committed.
    pub fn handle_replaced(&mut self, summary: Option<LogSummary>, offset: u64) {
        if let (Some(old_position), Some(summary)) = (self.replaced.take(), summary)
            && Some(summary.shard) == self.state.shard
            && (summary.log_term, offset) >= old_position
        {
            self.state.log_term = summary.log_term;
            self.slots = summary.slots;
            self.state.membership = Some(summary.membership);
            self.is_complete = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Replid;
    use crate::synchronous::testing::{address, facts, membership, term};
    use crate::synchronous::{MemberId, ShardId, State};

    /// Returns a replica in shard 1 with log term 5, whose log is being replaced at offset 10.
    fn replacing(is_complete: bool) -> Machine {
        let state = State {
            shard: Some(ShardId(1)),
            term: term(9),
            log_term: term(5),
            membership: Some(membership(1, &[1, 2, 3])),
            seal: is_complete.then_some((Replid::NONE, 10)),
            ..State::new(MemberId(2))
        };
        let mut machine = Machine::new(Some(state), Some(address(1)), 1, 0);
        machine.handle_loaded(&facts(0, 10));
        machine.handle_replacing(10);
        assert_eq!(machine.log_summary(), None);
        assert_eq!(machine.may_vote_after_load(), is_complete);
        machine
    }

    fn summary(shard: u64, log_term: u64) -> Option<LogSummary> {
        let membership = membership(1, &[1, 2, 4]);
        Some(LogSummary {
            shard: ShardId(shard),
            log_term: term(log_term),
            membership,
            slots: None,
        })
    }

    #[test]
    fn a_snapshot_that_is_not_behind_leaves_the_log_complete() {
        for (log_term, offset) in [(5, 10), (5, 11), (6, 3)] {
            let mut machine = replacing(true);
            machine.handle_replaced(summary(1, log_term), offset);
            assert_eq!(machine.log_summary(), summary(1, log_term));
        }
    }

    #[test]
    fn an_older_foreign_or_unsummarized_snapshot_leaves_the_log_incomplete() {
        let snapshots = [(summary(1, 5), 9), (summary(1, 4), 99), (summary(2, 6), 99), (None, 99)];
        for (summary, offset) in snapshots {
            let mut machine = replacing(true);
            machine.handle_replaced(summary, offset);
            assert!(!machine.is_complete());
        }
    }

    #[test]
    fn a_snapshot_does_not_make_an_incomplete_log_complete() {
        let mut machine = replacing(false);
        machine.handle_replaced(summary(1, 6), 99);
        assert!(!machine.is_complete());
    }
}
