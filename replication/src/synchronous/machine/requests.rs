//! The machine's answers to other nodes: status, promises and joins.
//!
//! A request takes two calls. [`Machine::handle_request`] queues the actions that must precede the
//! reply, and [`Machine::reply`] describes the state after them.

use super::{Machine, Role, Stage};
use crate::synchronous::action::{Action, Facts};
use crate::synchronous::membership::{Member, Membership};
use crate::synchronous::message::{Activity, Ask, JoinRequest, Reply, Report, Request};
use crate::synchronous::term::Term;

impl Machine {
    /// Handles a request. One for the status and a heartbeat cause no actions.
    pub fn handle_request(&mut self, request: &Request, facts: &Facts) {
        match (&request.ask, self.refusal(request)) {
            (Ask::Heartbeat(heartbeat), None) => {
                self.handle_heartbeat(request.from, heartbeat, facts.now_ms)
            }
            (Ask::Promise(term), None) => self.promise(*term, facts.now_ms),
            (Ask::Join(join), None) => self.handle_join(request, join, facts),
            (Ask::Join(join), Some(Reply::Stranger)) => self.adopt_shard(request, join, facts),
            _ => {}
        }
    }

    pub fn reply(&self, request: &Request, facts: &Facts) -> Reply {
        if let Some(refusal) = self.refusal(request) {
            return refusal;
        }
        match (&request.ask, &self.role, self.state.shard) {
            (Ask::Promise(_), ..) if !self.is_durable() => Reply::Waiting,
            (Ask::Status | Ask::Heartbeat(_) | Ask::Promise(_), ..) => {
                Reply::Report(self.report(facts))
            }
            (_, Role::Leader(_), _) if self.refuses_new_shard() => Reply::Waiting,
            (_, Role::Leader(leadership), Some(shard)) if leadership.has_begun() => {
                // The election may have ended after the request was handled.
                if !leadership.has_joined(request.from) {
                    return Reply::Electing;
                }
                Reply::Joined { shard, term: self.state.term, serial: leadership.serial() }
            }
            (_, Role::Candidate(election), _)
                if election.is_under_way() || election.is_fresh(facts.now_ms) =>
            {
                Reply::Electing
            }
            (_, Role::Replica(following), _) if facts.is_linked => {
                Reply::Redirect(following.primary.clone())
            }
            _ => Reply::Waiting,
        }
    }

    /// Returns the reply if the request does not come from this node's shard, or comes too early.
    pub(super) fn refusal(&self, request: &Request) -> Option<Reply> {
        let is_join = matches!(request.ask, Ask::Join(_));
        if self.stage != Stage::Running || request.from == self.state.id {
            return Some(Reply::Waiting);
        }
        match (self.state.shard, request.shard) {
            (_, Some(shard)) if self.state.dissolved.contains(&shard) => Some(Reply::Dissolved),
            (None, _) if self.facts.k > 0 && matches!(self.role, Role::Asynchronous) => {
                Some(Reply::Waiting)
            }
            (None, _) => Some(Reply::Asynchronous),
            (_, None) if is_join => None,
            (own, shard) => (own != shard).then_some(Reply::Stranger),
        }
    }

    pub(super) fn request(&self, ask: Ask) -> Request {
        Request { from: self.state.id, shard: self.state.shard, ask }
    }

    pub(super) fn report(&self, facts: &Facts) -> Report {
        let activity = match &self.role {
            Role::Leader(_) => Activity::Leading,
            Role::Candidate(election) if election.is_under_way() => Activity::Leading,
            Role::Replica(_) if facts.is_linked => Activity::Following,
            _ => Activity::Idle,
        };
        let mut contact = self.heartbeats.contact(facts.now_ms);
        contact.has_primary |= activity == Activity::Leading && !self.should_be_replaced();
        contact.is_syncing = facts.is_receiving_snapshot
            || facts.is_linked && facts.syncs_each_write && facts.synced.is_none();
        Report {
            id: self.state.id,
            term: self.state.term,
            activity,
            is_complete: self.is_complete && facts.is_exact,
            log_term: self.state.log_term,
            replid: facts.replid,
            offset: facts.offset,
            membership: self.state.membership.clone(),
            slots: self.slots.clone(),
            contact: Some(contact),
        }
    }

    /// Stops taking part in any term before `term` (rule 8).
    fn promise(&mut self, term: Term, now_ms: u64) {
        self.has_crashed_since_promise &= term < self.state.term;
        if term <= self.state.term {
            // The last attempt to store this term may have failed.
            return self.store();
        }
        let reason = format!("another node has started term {term}");
        match &mut self.role {
            Role::Leader(_) => self.step_down(reason, now_ms),
            Role::Candidate(_) => self.rest(reason, now_ms),
            Role::Replica(_) => self.actions.push_back(Action::Freeze),
            Role::Asynchronous => {}
        }
        self.state.term = term;
        self.store();
        if matches!(self.role, Role::Replica(_)) {
            self.actions.push_back(Action::Resume);
        }
    }

    fn handle_join(&mut self, request: &Request, join: &JoinRequest, facts: &Facts) {
        let replica = Member { id: request.from, address: join.address.clone() };
        self.highest_term = self.highest_term.max(join.term);
        let refuses_new_shard = self.refuses_new_shard();
        match &mut self.role {
            Role::Leader(_) if refuses_new_shard => {}
            // The replica cannot follow this term. A new election has a higher one.
            Role::Leader(_) if join.term > self.state.term => {
                self.step_down(format!("a replica has promised term {}", join.term), facts.now_ms)
            }
            Role::Leader(leadership) => {
                leadership.handle_join(replica, join.primary.clone(), facts.now_ms)
            }
            Role::Candidate(election) => {
                election.joiners.insert(replica.id, replica.address);
            }
            Role::Replica(_) if join.asks_takeover && join.term >= self.state.term => {
                self.log(format!("{} asks this node to take over", replica.address));
                self.handle_nomination(facts);
            }
            Role::Replica(_) | Role::Asynchronous => {}
        }
    }

    /// Returns whether this empty primary takes no replicas, because an absent node may have the
    /// data.
    pub(super) fn refuses_new_shard(&self) -> bool {
        self.is_blank && !self.facts.allows_new_shard
    }

    /// Lets a primary that has lost its data and state stand for election in the shard of a replica
    /// that still follows it. It takes a new ID, and fetches the data (rule 16).
    fn adopt_shard(&mut self, request: &Request, join: &JoinRequest, facts: &Facts) {
        let has_commits = join.membership.as_ref().is_some_and(Membership::needs_replicas);
        if !self.is_blank || !has_commits || !matches!(self.role, Role::Leader(_)) {
            return;
        }
        // A node that has lost its cluster identity too only has the former primary's address. It
        // is not part of that cluster shard, so it must not take over.
        if facts.is_alone_in_cluster_shard {
            return;
        }
        self.leave_shard(false);
        self.state.shard = request.shard;
        self.state.term = join.term;
        self.state.membership = join.membership.clone();
        self.step_down("this node has lost its data and must fetch it".to_owned(), facts.now_ms);
        self.store();
    }
}
