//! The machine's inputs as an elected primary: its records, its replicas' acknowledgements, and the
//! operator's commands.

use super::{Machine, Role, Stage};
use crate::synchronous::action::{Action, Facts, Status};
use crate::synchronous::election::Election;
use crate::synchronous::leadership::{ForgetError, Leadership};
use crate::synchronous::membership::{Address, Member, MemberSet, Membership};
use crate::synchronous::message::{Record, Slots, Ticket};
use crate::synchronous::state::State;
use crate::synchronous::term::{MemberId, ShardId};

impl Machine {
    /// Returns the offset up to which this node's log is committed, or `None` unless it leads. It
    /// is `u64::MAX` while the node is the only member.
    pub fn commit_offset(&self) -> Option<u64> {
        let Role::Leader(leadership) = &self.role else { return None };
        Some(leadership.commit_offset())
    }

    /// Returns whether a PSYNC with `ticket` may be served (rules 10 and 11).
    pub fn admits(&self, ticket: &Ticket) -> bool {
        let has_role = match &self.role {
            Role::Leader(leadership) => !ticket.is_fetch && leadership.has_begun(),
            // After a crash, this node no longer has the log that it reported. The candidate would
            // replace its own complete log with it, so one failure would cost two votes.
            _ => ticket.is_fetch && self.is_complete && !self.has_crashed_since_promise,
        };
        has_role
            && self.stage == Stage::Running
            && self.has_shard()
            && ticket.term == self.state.term
    }

    /// Handles an acknowledgement from a replica that was admitted with `ticket`, and has loaded
    /// any snapshot. `link` identifies its connection, and is higher for later ones. Returns
    /// whether a tick is due.
    pub fn handle_ack(&mut self, ticket: &Ticket, link: u64, offset: u64, now_ms: u64) -> bool {
        self.leadership_for(ticket)
            .is_some_and(|leadership| leadership.handle_ack(ticket.id, link, offset, now_ms))
    }

    /// Handles the end of a replica's connection. A tick is due.
    pub fn handle_link_closed(&mut self, ticket: &Ticket, link: u64) {
        if let Some(leadership) = self.leadership_for(ticket) {
            leadership.handle_link_closed(ticket.id, link);
        }
    }

    fn leadership_for(&mut self, ticket: &Ticket) -> Option<&mut Leadership> {
        let Role::Leader(leadership) = &mut self.role else { return None };
        (ticket.term == self.state.term && !ticket.is_fetch).then_some(leadership)
    }

    /// Handles a record that is about to be appended at `offset`, or later. This may lower the
    /// commit offset from `u64::MAX`.
    pub fn handle_appending(&mut self, record: &Record, offset: u64) {
        let Role::Leader(leadership) = &mut self.role else { return };
        leadership.handle_appending(record, offset);
        self.state.log_term = record.term;
        self.state.membership = Some(record.membership.clone());
        self.is_complete = true;
        self.slots = record.slots.clone();
        if record.membership.k() > 0 {
            self.is_blank = false;
            self.is_forced = false;
        }
    }

    /// Handles the record that now ends at offset `end`.
    pub fn handle_appended(&mut self, end: u64, now_ms: u64) {
        if let Role::Leader(leadership) = &mut self.role {
            leadership.handle_appended(end, now_ms);
        }
    }

    /// Returns the slots of the last record in the log.
    pub fn slots(&self) -> Option<&Slots> {
        self.slots.as_ref()
    }

    /// Returns whether the node is elected, and serves nothing until the cluster has its slots.
    pub fn awaits_slots(&self) -> bool {
        self.awaits_slots
    }

    /// Logs the slots of this primary, before any client is served under them (rule 21).
    pub fn handle_slots(&mut self, slots: Slots) {
        if let Role::Leader(leadership) = &self.role
            && leadership.has_begun()
            && self.stage != Stage::Sealed
        {
            let record = leadership.record(leadership.membership().clone(), Some(slots));
            self.actions.push_back(Action::Append(record));
        }
    }

    /// Handles the workers' use of slots that the cluster has reported since this node was elected.
    pub fn handle_slots_in_force(&mut self) {
        self.awaits_slots = false;
    }

    /// Makes this node the only member, and lets it serve with the data that it has. Returns false
    /// unless it was told to be the primary and lacks a quorum.
    pub fn handle_force(&mut self, facts: &Facts) -> bool {
        let is_stuck =
            matches!(self.status(), Status::Candidate | Status::Waiting | Status::NoQuorum);
        if !is_stuck || self.stage != Stage::Running || !self.has_shard() {
            return false;
        }
        self.is_forced = true;
        self.is_blank = false;
        if matches!(&self.role, Role::Leader(leadership) if leadership.has_begun()) {
            self.append(self.solitary());
        } else {
            self.actions.push_back(Action::Freeze);
            self.begin_term();
            if !self.is_complete {
                self.slots = None;
            }
            self.lead(self.solitary(), facts);
        }
        true
    }

    /// Removes a disconnected member, with the next tick.
    pub fn handle_forget(&mut self, id: MemberId) -> Result<(), ForgetError> {
        let Role::Leader(leadership) = &mut self.role else { return Err(ForgetError::NoQuorum) };
        leadership.forget(id, self.facts.k)
    }

    fn solitary(&self) -> Membership {
        if let Role::Leader(leadership) = &self.role {
            return Membership::of(leadership.solitary());
        }
        let mut members = self.state.membership.iter().flat_map(Membership::members);
        let own = members.find(|member| member.id == self.state.id).cloned();
        let unlisted = || Member { id: self.state.id, address: Address::unknown() };
        Membership::of(MemberSet::solitary(own.unwrap_or_else(unlisted)))
    }

    /// Makes this asynchronous primary the only member of a new shard.
    pub(super) fn found_shard(&mut self, facts: &Facts) {
        self.state.shard = Some(ShardId(self.random.next()));
        self.state.membership = Some(self.solitary());
        self.state.log_term = self.begin_term();
        self.is_complete = true;
        self.is_blank = self.is_blank || facts.is_empty;
        self.lead(self.solitary(), facts);
    }

    /// Becomes the leader of the stored term.
    pub(super) fn lead(&mut self, membership: Membership, facts: &Facts) {
        let id = self.state.id;
        let term = self.state.term;
        self.role = Role::Leader(Leadership::new(id, term, membership, facts.now_ms));
        self.has_joined = true;
        self.awaits_slots = facts.is_in_cluster;
        self.append_first_record(facts);
    }

    fn append_first_record(&mut self, facts: &Facts) {
        let Role::Leader(leadership) = &self.role else { return };
        let record = leadership.record(leadership.membership().clone(), self.slots.clone());
        self.store_for(&record);
        if facts.k == 0 && record.membership.k() > 0 {
            self.actions.push_back(Action::Configure(record.membership.k()));
        }
        self.log(format!("Leading term {} with the members {}", record.term, record.membership));
        self.actions.extend([Action::Lead, Action::Append(record)]);
    }

    fn append(&mut self, membership: Membership) {
        let Role::Leader(leadership) = &self.role else { return };
        let is_change = membership != *leadership.membership();
        let record = leadership.record(membership, self.slots.clone());
        if is_change {
            self.store_for(&record);
            self.log(format!("The members are now {}", record.membership));
        }
        self.actions.push_back(Action::Append(record));
    }

    /// Stores the state that `record` leads to. Otherwise a restarted primary could take itself for
    /// the only member after it has added others.
    fn store_for(&mut self, record: &Record) {
        let membership = Some(record.membership.clone());
        let state = State { log_term: record.term, membership, ..self.state.clone() };
        self.actions.push_back(Action::Store(state));
    }

    pub(super) fn tick_leader(&mut self, facts: &Facts, may_store: bool) {
        let Role::Leader(leadership) = &mut self.role else { return };
        // This comes first, so that a node that cannot store its first term can be turned off.
        if facts.k == 0 && leadership.membership().is_only(self.state.id) {
            self.dissolve_as_primary();
        } else if !leadership.has_begun() {
            if may_store {
                self.append_first_record(facts);
            }
        } else if let Some(membership) = leadership.tick(facts)
            && (may_store || membership == *leadership.membership())
        {
            self.append(membership);
        }
    }

    /// Turns a leader into a candidate that yields to its successor (rule 6).
    pub(super) fn step_down(&mut self, reason: String, now_ms: u64) {
        self.role = Role::Candidate(Election::new(self.state.term, now_ms));
        self.actions.push_back(Action::Freeze);
        self.rest(reason, now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Replid;
    use crate::synchronous::testing::{address, facts, membership, term};

    #[test]
    fn a_member_that_has_crashed_since_its_promise_does_not_serve_a_fetch() {
        for (seal, is_served) in [(Some((Replid::NONE, 10)), true), (None, false)] {
            let state = State {
                shard: Some(ShardId(1)),
                term: term(9),
                membership: Some(membership(1, &[1, 2, 3])),
                seal,
                ..State::new(MemberId(2))
            };
            let mut machine = Machine::new(Some(state), Some(address(1)), 1, 0);
            machine.handle_loaded(&facts(0, 10));
            let ticket = Ticket { id: MemberId(1), term: term(9), is_fetch: true };
            assert_eq!(machine.admits(&ticket), is_served);
        }
    }
}
