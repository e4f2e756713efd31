//! The machine's inputs as a candidate: it sends an [`Election`]'s requests and acts on its
//! outcome.

use super::{Machine, Role, Stage};
use crate::synchronous::action::{Action, Facts};
use crate::synchronous::election::{Election, Fetch, Outcome, Phase, Round};
use crate::synchronous::membership::{Address, Membership};
use crate::synchronous::message::{Ask, Reply, Report, Request, Ticket};
use crate::synchronous::term::{MemberId, Term};

/// The pause after a failed attempt is between this and twice as long, so that rivals drift apart.
const REST_MS: u64 = 100;

impl Machine {
    /// Handles the reply to an [`Action::Send`], or `None` if the request failed.
    pub fn handle_reply(&mut self, from: Address, round: u64, reply: Option<Reply>, facts: &Facts) {
        let is_dissolved = reply == Some(Reply::Dissolved);
        let report = match reply {
            Some(Reply::Report(report)) => Some(report),
            _ => None,
        };
        let election = match &mut self.role {
            Role::Asynchronous => return,
            Role::Leader(leadership) => {
                return leadership.handle_heartbeat_reply(round, report.as_ref());
            }
            Role::Replica(following) => {
                let Some(probe) = following.watch.probe(round) else { return };
                return probe.handle_reply(from, report, facts.now_ms);
            }
            Role::Candidate(election) => election,
        };
        let is_current = match &election.phase {
            Phase::Asking(current) => current.number == round,
            Phase::Fetching(fetch) => fetch.round == round,
            Phase::Resting { .. } => false,
        };
        if !is_current || self.stage != Stage::Running {
            return;
        }
        if is_dissolved {
            return self.dissolve_as_primary();
        }
        if let Some(report) = &report {
            self.highest_term = self.highest_term.max(report.term);
        }
        match &mut election.phase {
            Phase::Asking(round) => {
                // The member may know of others that this node does not.
                let named =
                    addresses(report.as_ref().map(|report| &report.membership), self.state.id);
                round.handle_reply(from, report, facts.now_ms);
                self.ask(named);
            }
            Phase::Fetching(fetch) => {
                if let Some(report) = &report {
                    fetch.handle_report(report, facts.now_ms);
                }
            }
            Phase::Resting { .. } => {}
        }
    }

    /// Returns the ticket for the link of an [`Action::Fetch`], while that lasts.
    pub fn fetch_ticket(&self) -> Option<Ticket> {
        matches!(self.role, Role::Candidate(Election { phase: Phase::Fetching(_), .. }))
            .then_some(Ticket { id: self.state.id, term: self.state.term, is_fetch: true })
    }

    pub(super) fn tick_candidate(&mut self, facts: &Facts) {
        let own = self.report(facts);
        let now_ms = facts.now_ms;
        let has_other_members = !addresses(Some(&self.state.membership), self.state.id).is_empty();
        let Role::Candidate(election) = &mut self.role else { return };
        if let Some(address) = election.successor(now_ms) {
            let reason = format!("another node has been elected, according to {address}");
            return self.rest(reason, now_ms);
        }
        let is_fresh = election.is_fresh(now_ms);
        match &mut election.phase {
            Phase::Resting { until_ms } if now_ms < *until_ms => {}
            // The other members are in another cluster or shard. If this node won, it would take
            // their slots away from there, so it does not stand for election.
            Phase::Resting { .. } if facts.is_alone_in_cluster_shard && has_other_members => {
                let reason = "the other members are not in this node's cluster shard; restore its \
                              cluster config file if that was lost, or else delete its files and \
                              add it as a new node";
                self.rest(reason.to_owned(), now_ms)
            }
            Phase::Resting { .. } if !facts.may_lead && !is_fresh => {
                self.rest("the cluster has not confirmed this primary".to_owned(), now_ms)
            }
            Phase::Resting { .. } => {
                let mut members = addresses(Some(&self.state.membership), self.state.id);
                members.extend(election.joiners.values().cloned());
                self.begin_round(None, members, now_ms);
                if self.actions.is_empty() {
                    // No replies are outstanding.
                    self.tick_candidate(facts);
                }
            }
            Phase::Asking(round) => {
                match round.decide(&own, is_fresh && round.term.is_none(), now_ms) {
                    Outcome::Undecided => {}
                    Outcome::Failed(reason) => self.rest(reason, now_ms),
                    // The only member needs no promises. It stores its term together with its log
                    // term, because a crash in between would leave it incomplete.
                    Outcome::Quorum { best, source: None }
                        if round.term.is_none() && self.state.is_solitary() =>
                    {
                        self.begin_term();
                        self.win(*best, facts);
                    }
                    Outcome::Quorum { .. } if round.term.is_none() => {
                        let members = round.asked().cloned().collect();
                        let term = self.begin_term();
                        self.store();
                        self.begin_round(Some(term), members, now_ms);
                    }
                    Outcome::Quorum { best, source: None } => self.win(*best, facts),
                    Outcome::Quorum { best, source: Some(source) } => {
                        let fetch = Fetch::new(round.number, source.clone(), *best, now_ms);
                        election.phase = Phase::Fetching(fetch);
                        self.log(format!("Fetching the most recent log from {source}"));
                        self.actions.push_back(Action::Fetch(source));
                    }
                }
            }
            Phase::Fetching(_) => self.tick_fetch(facts),
        }
    }

    fn tick_fetch(&mut self, facts: &Facts) {
        let request = self.request(Ask::Status);
        let Role::Candidate(Election { phase: Phase::Fetching(fetch), .. }) = &mut self.role else {
            return;
        };
        fetch.has_failed |= facts.has_link_failed;
        let is_done = facts.is_linked
            && facts.is_exact
            && (facts.replid, facts.offset) == (fetch.best.replid, fetch.best.offset);
        if is_done {
            let best = fetch.best.clone();
            self.actions.push_back(Action::Freeze);
            self.win(best, facts);
        } else if fetch.has_lost_source(facts.now_ms) {
            let reason = format!("{} stopped sending the most recent log", fetch.source);
            self.rest(reason, facts.now_ms);
        } else if fetch.poll_status(facts.now_ms) {
            let to = fetch.source.clone();
            let round = fetch.round;
            self.actions.push_back(Action::Send { to, round, request });
        }
    }

    fn begin_round(&mut self, term: Option<Term>, members: Vec<Address>, now_ms: u64) {
        self.rounds += 1;
        if let Role::Candidate(election) = &mut self.role {
            election.phase = Phase::Asking(Round::new(self.rounds, term, now_ms));
        }
        self.ask(members);
    }

    /// Sends the current round's request to those `members` that have not had it.
    fn ask(&mut self, members: Vec<Address>) {
        let from = self.state.id;
        let shard = self.state.shard;
        let Role::Candidate(Election { phase: Phase::Asking(round), .. }) = &mut self.role else {
            return;
        };
        for to in members {
            if round.ask(&to) {
                let ask = round.term.map_or(Ask::Status, Ask::Promise);
                let request = Request { from, shard, ask };
                self.actions.push_back(Action::Send { to, round: round.number, request });
            }
        }
    }

    /// Ends an election whose `best` log this node has (rule 10).
    fn win(&mut self, best: Report, facts: &Facts) {
        let membership = best.membership.expect("a log with a quorum has a membership");
        self.state.log_term = best.log_term;
        self.state.membership = Some(membership.clone());
        self.slots = best.slots;
        self.lead(membership, facts);
    }

    /// Gives up the current attempt, and schedules the next.
    pub(super) fn rest(&mut self, obstacle: String, now_ms: u64) {
        let until_ms = now_ms + REST_MS + self.random.next() % REST_MS;
        let Role::Candidate(election) = &mut self.role else { return };
        if matches!(election.phase, Phase::Fetching(_)) {
            self.actions.push_back(Action::Freeze);
        }
        election.phase = Phase::Resting { until_ms };
        election.obstacle = Some(obstacle);
    }
}

/// Returns the addresses of the members other than `own`.
fn addresses(membership: Option<&Option<Membership>>, own: MemberId) -> Vec<Address> {
    let members = membership.into_iter().flatten().flat_map(Membership::members);
    members.filter(|member| member.id != own).map(|member| member.address.clone()).collect()
}
