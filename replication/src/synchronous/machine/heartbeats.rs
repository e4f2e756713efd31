//! Heartbeats, from which a member learns which primary to follow and whether to ask for a
//! failover.

use super::{Machine, Role};
use crate::synchronous::action::{Action, Facts};
use crate::synchronous::election::{Election, Outcome, Phase, Round};
use crate::synchronous::membership::{Address, Membership};
use crate::synchronous::message::{Ask, Heartbeat, Report, Request};
use crate::synchronous::term::MemberId;

/// The pause between the probes of a replica that has no primary.
const PROBE_PAUSE_MS: u64 = 500;

/// How long a node that has just started tries its configured primary, which may be another name of
/// the elected one.
const STARTUP_PATIENCE_MS: u64 = 1000;

/// How long a former primary that has followed its successor without a REPLICAOF looks failed to the
/// sentinels that were connected before, unless one of them announces the successor.
const REPLACED_MS: u64 = 60_000;

/// A replica's search for an available primary, while it gets no heartbeats from one.
#[derive(Debug, Default)]
pub(super) struct Watch {
    probe: Option<Round>,
    next_probe_ms: u64,
    /// The last probe has found members that could elect this node, and none that has a primary.
    needs_primary: bool,
}

impl Watch {
    pub fn probe(&mut self, round: u64) -> Option<&mut Round> {
        self.probe.as_mut().filter(|probe| probe.number == round)
    }
}

impl Machine {
    pub(super) fn send_heartbeats(&mut self, facts: &Facts) {
        let is_available = !self.should_be_replaced();
        let from = self.state.id;
        let shard = self.state.shard;
        let term = self.state.term;
        let Role::Leader(leadership) = &mut self.role else { return };
        if !leadership.has_begun() {
            return;
        }
        for (to, round) in leadership.poll_heartbeats(&mut self.rounds, facts.now_ms) {
            let address = leadership.address().clone();
            let ask = Ask::Heartbeat(Heartbeat { term, address, is_available });
            self.actions.push_back(Action::Send {
                to,
                round,
                request: Request { from, shard, ask },
            });
        }
    }

    /// Returns the time until which this primary may answer reads without asking its replicas.
    pub fn lease_until_ms(&self) -> Option<u64> {
        let Role::Leader(leadership) = &self.role else { return None };
        Some(leadership.lease_until_ms())
    }

    pub(super) fn handle_heartbeat(&mut self, from: MemberId, heartbeat: &Heartbeat, now_ms: u64) {
        if heartbeat.term >= self.state.term {
            self.heartbeats.grant(Some(from), heartbeat.is_available, now_ms);
        }
        if let Role::Replica(following) = &mut self.role {
            following.first_heartbeat_ms.get_or_insert(now_ms);
        }
    }

    /// Returns whether this node should replicate from the sender of `request` without an order. In
    /// a cluster it never does, because the cluster orders that itself. Nor does a heartbeat
    /// override an order that was given in the sender's term.
    pub fn should_follow(&self, request: &Request, facts: &Facts) -> bool {
        let Ask::Heartbeat(Heartbeat { term, address, is_available }) = &request.ask else {
            return false;
        };
        let is_current = *term >= self.state.term;
        if facts.is_in_cluster || self.refusal(request).is_some() || !(is_current || *is_available)
        {
            return false;
        }
        match &self.role {
            Role::Asynchronous => false,
            Role::Leader(_) => *term > self.state.term,
            Role::Candidate(election) => {
                !election.is_fresh(facts.now_ms) && !election.is_under_way()
            }
            Role::Replica(following) => {
                let is_overdue = |since_ms| facts.now_ms >= since_ms + STARTUP_PATIENCE_MS;
                following.primary != *address
                    && following.joined.is_none_or(|(joined, _)| joined < *term)
                    && match following.ordered_in {
                        Some(ordered_in) => ordered_in < *term,
                        None => following.first_heartbeat_ms.is_some_and(is_overdue),
                    }
            }
        }
    }

    /// Records that this former primary or nominee follows the elected primary without a REPLICAOF.
    pub fn handle_replaced_as_primary(&mut self, now_ms: u64) {
        if let Role::Replica(following) = &mut self.role {
            following.replaced_ms = Some(now_ms);
        }
    }

    /// Handles a sentinel's announcement of `primary`, which the other sentinels will adopt.
    pub fn handle_hello(&mut self, primary: &Address) {
        if let Role::Replica(following) = &mut self.role
            && following.primary == *primary
        {
            following.replaced_ms = None;
        }
    }

    /// Returns whether this node was told to be the primary, cannot commit writes, and is not
    /// making progress towards that. A full sync may take any time, and another primary would
    /// repeat it.
    pub fn should_be_replaced(&self) -> bool {
        let Facts { now_ms, can_write, is_sending_snapshot, .. } = self.facts;
        if !self.state.membership.as_ref().is_some_and(Membership::needs_replicas) {
            return false;
        }
        match &self.role {
            Role::Asynchronous | Role::Replica(_) => false,
            Role::Candidate(Election { phase: Phase::Fetching(fetch), .. }) => {
                fetch.has_failed || !can_write
            }
            Role::Candidate(election) => election.obstacle.is_some(),
            Role::Leader(leadership) => {
                let is_syncing = is_sending_snapshot && leadership.awaits_full_sync(now_ms);
                !can_write
                    || !(leadership.is_established() && leadership.has_quorum(0) || is_syncing)
            }
        }
    }

    /// If this node must look failed to sentinels, returns a time. That applies to the sentinels
    /// whose connections were opened up to then.
    pub fn looks_failed_until_ms(&self) -> Option<u64> {
        match &self.role {
            Role::Replica(following) => {
                following.replaced_ms.filter(|ms| self.facts.now_ms < ms + REPLACED_MS)
            }
            _ => self.should_be_replaced().then_some(u64::MAX),
        }
    }

    /// Returns whether this replica could be elected, and no member has an available primary.
    pub fn needs_primary(&self) -> bool {
        matches!(&self.role, Role::Replica(following) if following.watch.needs_primary)
    }

    /// Probes the other members while a cluster's replica gets no heartbeats. The other shards may
    /// still hear from its primary, and would not report it as failed.
    pub(super) fn watch_primary(&mut self, facts: &Facts) {
        if !facts.is_in_cluster {
            return;
        }
        let own = self.report(facts);
        let request = self.request(Ask::Status);
        let now_ms = facts.now_ms;
        let Role::Replica(following) = &mut self.role else { return };
        let watch = &mut following.watch;
        let Report { membership: Some(membership), .. } = &own else { return };
        // A primary that runs an earlier release sends no heartbeats.
        let has_primary =
            own.has_primary() || facts.is_linked && following.first_heartbeat_ms.is_none();
        if has_primary || !membership.needs_replicas() || !facts.can_write {
            *watch = Watch::default();
        } else if let Some(probe) = &mut watch.probe {
            let needs_primary = match probe.decide(&own, false, now_ms) {
                Outcome::Undecided => return,
                Outcome::Quorum { .. } => !probe.has_primary(),
                Outcome::Failed(_) => false,
            };
            *watch = Watch { probe: None, next_probe_ms: now_ms + PROBE_PAUSE_MS, needs_primary };
        } else if now_ms >= watch.next_probe_ms {
            self.rounds += 1;
            let probe = watch.probe.insert(Round::new(self.rounds, None, now_ms));
            for member in membership.members().filter(|member| member.id != own.id) {
                if probe.ask(&member.address) {
                    let to = member.address.clone();
                    let request = request.clone();
                    self.actions.push_back(Action::Send { to, round: self.rounds, request });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synchronous::election::Fetch;
    use crate::synchronous::leadership::Leadership;
    use crate::synchronous::message::{Contact, Reply};
    use crate::synchronous::state::State;
    use crate::synchronous::term::ShardId;
    use crate::synchronous::testing::{address, facts, membership, report, term};

    /// Returns member 1 of three, in term 9.
    fn member(primary: Option<Address>) -> Machine {
        let shard = Some(ShardId(1));
        let membership = Some(membership(1, &[1, 2, 3]));
        let state = State { shard, term: term(9), membership, ..State::new(MemberId(1)) };
        let mut machine = Machine::new(Some(state), primary, 1, 0);
        machine.handle_loaded(&Facts::default());
        sent(&mut machine);
        machine
    }

    fn sent(machine: &mut Machine) -> Vec<(Address, u64)> {
        let actions = std::iter::from_fn(|| machine.poll_action());
        let sends = actions.filter_map(|action| match action {
            Action::Send { to, round, .. } => Some((to, round)),
            _ => None,
        });
        sends.collect()
    }

    #[test]
    fn a_primary_waits_for_a_full_sync_only_while_the_member_confirms_it() {
        let mut machine = member(None);
        let members = membership(1, &[1, 2, 3]);
        let mut leadership = Leadership::new(MemberId(1), term(9), members, 0);
        leadership.handle_appended(10, 0);
        machine.role = Role::Leader(leadership);
        for (now_ms, is_syncing) in [(1000, true), (2000, false)] {
            let facts = Facts { is_sending_snapshot: true, ..facts(now_ms, 10) };
            machine.tick(&facts);
            let (to, round) = sent(&mut machine).remove(0);
            let contact = Some(Contact { is_syncing, ..Contact::default() });
            let reply = Reply::Report(Report { contact, ..report(2, 9, 0) });
            machine.handle_reply(to, round, Some(reply), &facts);
            assert_eq!(machine.should_be_replaced(), !is_syncing);
        }
    }

    #[test]
    fn a_nominee_whose_fetch_cannot_finish_is_replaced() {
        let mut machine = member(None);
        let well = facts(0, 0);
        let Role::Candidate(election) = &mut machine.role else { unreachable!() };
        election.phase = Phase::Fetching(Fetch::new(1, address(2), report(2, 8, 100), 0));
        let unwritable = Facts { can_write: false, ..well };
        let cut = Facts { has_link_failed: true, ..well };
        let verdicts = [well, unwritable, well, cut, well].map(|facts| {
            machine.tick(&facts);
            machine.should_be_replaced()
        });
        assert_eq!(verdicts, [false, true, false, true, true]);
    }

    #[test]
    fn the_link_stands_in_for_the_heartbeats_of_an_earlier_release() {
        let mut machine = member(Some(address(2)));
        for (is_linked, probes) in [(true, 0), (false, 2)] {
            machine.tick(&Facts { is_linked, is_in_cluster: true, ..facts(5000, 0) });
            assert_eq!(sent(&mut machine).len(), probes);
        }
    }
}
