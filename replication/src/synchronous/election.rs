//! A candidate's progress towards being elected (rules 7 to 10).
//!
//! A candidate first *probes*: it asks the members for their status, which changes nothing. Only if
//! those that answer could elect it does it ask for promises, which depose the current primary.
//!
//! A nomination is *fresh* for a few seconds. Afterwards, and after a restart or after being
//! deposed, a candidate yields to a successor. Otherwise two nodes that were both told to be the
//! primary would depose each other forever.

use std::collections::{BTreeMap, BTreeSet};

use super::lease::{Lease, lease_in};
use super::membership::{Address, Membership};
use super::message::{Activity, Report};
use super::term::{MemberId, Term};

const FRESH_MS: u64 = 3000;

/// How long a round waits for a quorum. A promise includes an fsync.
const PROBE_MS: u64 = 500;
const PROMISE_MS: u64 = 2000;

/// How long a round with a quorum waits for the other members. One may report a successor, or a
/// longer log, which spares it a full sync.
const GRACE_MS: u64 = 50;

/// How often a fetch is checked for its end, and its source for being alive.
const FETCH_CHECK_MS: u64 = 5;
const SOURCE_CHECK_MS: u64 = 250;
const SOURCE_TIMEOUT_MS: u64 = 2000;

/// The state of a node that was told to be the primary, and has not been elected yet.
#[derive(Debug)]
pub(super) struct Election {
    fresh_until_ms: u64,
    /// The last term in which this node led or followed. A member that follows a later one has a
    /// successor.
    base_term: Term,
    pub phase: Phase,
    /// Why the last attempt failed.
    pub obstacle: Option<String>,
    /// The addresses of the nodes that have asked to follow this one, which may be newer than those
    /// in any membership.
    pub joiners: BTreeMap<MemberId, Address>,
}

#[derive(Debug)]
pub(super) enum Phase {
    Resting { until_ms: u64 },
    Asking(Round),
    Fetching(Fetch),
}

impl Election {
    pub fn new(base_term: Term, start_ms: u64) -> Election {
        Election {
            fresh_until_ms: 0,
            base_term,
            phase: Phase::Resting { until_ms: start_ms },
            obstacle: None,
            joiners: BTreeMap::new(),
        }
    }

    /// Handles an order to be the primary, which makes the nomination fresh and ends any pause.
    pub fn nominate(&mut self, now_ms: u64) {
        self.fresh_until_ms = now_ms + FRESH_MS;
        if let Phase::Resting { until_ms } = &mut self.phase {
            *until_ms = now_ms;
        }
    }

    pub fn is_fresh(&self, now_ms: u64) -> bool {
        now_ms < self.fresh_until_ms
    }

    /// Returns whether the candidate has asked for promises, and may still win with them.
    pub fn is_under_way(&self) -> bool {
        match &self.phase {
            Phase::Resting { .. } => false,
            Phase::Asking(round) => round.term.is_some(),
            Phase::Fetching(_) => true,
        }
    }

    /// Returns the address of a member that has reported a successor, unless the nomination is
    /// fresh.
    pub fn successor(&self, now_ms: u64) -> Option<&Address> {
        let Phase::Asking(round @ Round { term: None, .. }) = &self.phase else { return None };
        let is_evidence = |report: &Report| match report.activity {
            Activity::Leading => true,
            Activity::Following => report.term > self.base_term,
            Activity::Idle => false,
        };
        let found = round.reports.values().find(|(_, report)| is_evidence(report));
        if self.is_fresh(now_ms) { None } else { found.map(|(address, _)| address) }
    }

    pub fn next_timeout_ms(&self) -> u64 {
        match &self.phase {
            Phase::Resting { until_ms } => *until_ms,
            Phase::Asking(round) => round.deadline_ms,
            Phase::Fetching(fetch) => fetch.check_ms,
        }
    }
}

/// One request to all members, and their replies.
#[derive(Debug)]
pub(super) struct Round {
    pub number: u64,
    /// The term to be promised, or `None` in a probe.
    pub term: Option<Term>,
    asked: BTreeSet<Address>,
    outstanding: usize,
    reports: BTreeMap<MemberId, (Address, Report)>,
    /// The read lease in each report.
    leases: Vec<Lease>,
    deadline_ms: u64,
}

pub(super) enum Outcome {
    Undecided,
    /// The replies are a promise quorum of the best log. `source` has it, or else the candidate.
    Quorum {
        best: Box<Report>,
        source: Option<Address>,
    },
    Failed(String),
}

impl Round {
    pub fn new(number: u64, term: Option<Term>, now_ms: u64) -> Round {
        let deadline_ms = now_ms + if term.is_some() { PROMISE_MS } else { PROBE_MS };
        Round {
            number,
            term,
            asked: BTreeSet::new(),
            outstanding: 0,
            reports: BTreeMap::new(),
            leases: Vec::new(),
            deadline_ms,
        }
    }

    /// Records a request to `address`. Returns false if none is to be sent.
    pub fn ask(&mut self, address: &Address) -> bool {
        let is_new = address.is_known() && self.asked.insert(address.clone());
        self.outstanding += usize::from(is_new);
        is_new
    }

    pub fn asked(&self) -> impl Iterator<Item = &Address> {
        self.asked.iter()
    }

    /// Records the end of a request, with the report if there was one.
    pub fn handle_reply(&mut self, from: Address, report: Option<Report>, now_ms: u64) {
        self.outstanding = self.outstanding.saturating_sub(1);
        if let Some(report) =
            report.filter(|report| self.term.is_none_or(|term| report.term == term))
        {
            self.leases.push(lease_in(&report, now_ms));
            self.reports.insert(report.id, (from, report));
        }
    }

    /// Returns whether a member is an available primary, or has heard from one.
    pub fn has_primary(&self) -> bool {
        self.reports.values().any(|(_, report)| report.has_primary())
    }

    /// Returns when no former primary can serve reads any more. A holder that has promised the new
    /// term has stepped down, so its lease is not waited for (rule 20).
    fn leases_end_ms(&self, own: &Report, membership: &Membership, now_ms: u64) -> u64 {
        let has_promised = |id| id == own.id || self.reports.contains_key(&id);
        let is_void = |holder: Option<MemberId>| {
            holder.map_or_else(
                || membership.members().all(|member| has_promised(member.id)),
                has_promised,
            )
        };
        let leases = self.leases.iter().copied().chain([lease_in(own, now_ms)]);
        leases.filter(|lease| !is_void(lease.holder)).map(|lease| lease.end_ms).max().unwrap_or(0)
    }

    /// Applies rule 9 to the replies so far and the candidate's `own` report. With `hurries`, a
    /// quorum does not wait for the other members.
    pub fn decide(&mut self, own: &Report, hurries: bool, now_ms: u64) -> Outcome {
        let others = self.reports.values().map(|(address, report)| (report, Some(address)));
        // The last of equal logs is chosen, so the candidate prefers its own.
        let complete: Vec<_> =
            others.chain([(own, None)]).filter(|(report, _)| report.is_complete).collect();
        let best = complete.iter().max_by_key(|(report, _)| report.position());
        let has_promised = |id| complete.iter().any(|(report, _)| report.id == id);
        let membership = best.map_or(&own.membership, |(best, _)| &best.membership).as_ref();
        let has_quorum =
            membership.is_some_and(|membership| membership.missing_promises(has_promised) == 0);
        if let Some(membership) = membership
            && has_quorum
        {
            let leases_end_ms = self.leases_end_ms(own, membership, now_ms);
            if self.term.is_some() && now_ms < leases_end_ms {
                self.deadline_ms = leases_end_ms;
                return Outcome::Undecided;
            }
            self.deadline_ms = self.deadline_ms.min(now_ms + if hurries { 0 } else { GRACE_MS });
        }
        match best {
            _ if self.outstanding > 0 && now_ms < self.deadline_ms => Outcome::Undecided,
            Some((best, source)) if has_quorum => {
                Outcome::Quorum { best: Box::new((*best).clone()), source: source.cloned() }
            }
            _ => Outcome::Failed(self.describe_failure(own, membership, has_promised)),
        }
    }

    fn describe_failure(
        &self,
        own: &Report,
        membership: Option<&Membership>,
        has_promised: impl Fn(MemberId) -> bool,
    ) -> String {
        let Some(membership) = membership else {
            return "this node has no complete log, and has reached no member that has one".into();
        };
        let absent = membership.members().filter(|member| !has_promised(member.id)).map(|member| {
            let has_answered = member.id == own.id || self.reports.contains_key(&member.id);
            let why = if has_answered { "may have lost writes" } else { "is unreachable" };
            format!("{} {why}", member.address)
        });
        let absent = absent.collect::<Vec<_>>().join(" and ");
        let missing = membership.missing_promises(&has_promised);
        format!(
            "an election needs {missing} more of the members but {absent}; if they cannot return \
             with their data then run QUORUM FORCE on the member with the most recent data"
        )
    }
}

/// The transfer of the best log to the candidate.
#[derive(Debug)]
pub(super) struct Fetch {
    pub round: u64,
    pub source: Address,
    pub best: Report,
    /// An attempt has failed. The next may fail too, such as on a disk too small for the snapshot.
    pub has_failed: bool,
    check_ms: u64,
    asked_ms: u64,
    confirmed_ms: u64,
}

impl Fetch {
    pub fn new(round: u64, source: Address, best: Report, now_ms: u64) -> Fetch {
        let check_ms = now_ms + FETCH_CHECK_MS;
        let asked_ms = now_ms;
        let confirmed_ms = now_ms;
        Fetch { round, source, best, has_failed: false, check_ms, asked_ms, confirmed_ms }
    }

    /// Handles the source's status. It must still have the promised term and log (rule 10).
    pub fn handle_report(&mut self, report: &Report, now_ms: u64) {
        let Report { activity, contact, .. } = self.best;
        if (Report { activity, contact, ..report.clone() }) == self.best {
            self.confirmed_ms = now_ms;
        }
    }

    pub fn has_lost_source(&self, now_ms: u64) -> bool {
        now_ms > self.confirmed_ms + SOURCE_TIMEOUT_MS
    }

    /// Schedules the next check. Returns whether to ask for the source's status.
    pub fn poll_status(&mut self, now_ms: u64) -> bool {
        self.check_ms = now_ms + FETCH_CHECK_MS;
        let is_due = now_ms >= self.asked_ms + SOURCE_CHECK_MS;
        if is_due {
            self.asked_ms = now_ms;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synchronous::Contact;
    use crate::synchronous::testing::{address, membership, report, term};

    /// Returns member 1's round for term 9, in which members 2 and 3 have been asked.
    fn round_with(replies: &[Report]) -> Round {
        let mut round = Round::new(1, Some(term(9)), 0);
        assert!(round.ask(&address(2)) && round.ask(&address(3)) && !round.ask(&address(2)));
        for reply in replies {
            round.handle_reply(address(reply.id.0), Some(reply.clone()), 0);
        }
        round
    }

    /// Returns the port of the best log's source, or the reason for a failure, at the deadline.
    fn outcome(own: Report, replies: &[Report]) -> Result<Option<u16>, String> {
        match round_with(replies).decide(&own, false, PROMISE_MS) {
            Outcome::Quorum { source, .. } => Ok(source.map(|address| address.port())),
            Outcome::Failed(reason) => Err(reason),
            Outcome::Undecided => panic!("the round is undecided at its deadline"),
        }
    }

    #[test]
    fn the_best_log_has_the_latest_term_and_then_the_highest_offset() {
        assert_eq!(outcome(report(1, 5, 10), &[report(2, 5, 10)]), Ok(None));
        assert_eq!(outcome(report(1, 5, 10), &[report(2, 5, 11)]), Ok(Some(2)));
        assert_eq!(outcome(report(1, 5, 10), &[report(2, 5, 99), report(3, 6, 1)]), Ok(Some(3)));
    }

    #[test]
    fn incomplete_members_and_other_terms_do_not_count() {
        let crashed = Report { is_complete: false, ..report(2, 5, 10) };
        let reason = "an election needs 1 more of the members but host:2 may have lost writes and \
                      host:3 is unreachable; if they cannot return with their data then run \
                      QUORUM FORCE on the member with the most recent data";
        assert_eq!(outcome(report(1, 5, 10), &[crashed]), Err(reason.to_owned()));
        let refusal = Report { term: term(10), ..report(2, 5, 10) };
        assert!(outcome(report(1, 5, 10), &[refusal]).is_err());
    }

    #[test]
    fn the_quorum_is_that_of_the_best_log() {
        let newer = Report { membership: Some(membership(1, &[2, 3, 4])), ..report(2, 6, 1) };
        assert!(outcome(report(1, 5, 10), std::slice::from_ref(&newer)).is_err());
        assert_eq!(outcome(report(1, 5, 10), &[newer, report(3, 5, 1)]), Ok(Some(2)));
    }

    #[test]
    fn a_quorum_waits_only_briefly_for_the_other_members() {
        let mut round = round_with(&[report(2, 5, 10)]);
        let own = report(1, 5, 10);
        assert!(matches!(round.decide(&own, false, 0), Outcome::Undecided));
        assert!(matches!(round.decide(&own, false, GRACE_MS), Outcome::Quorum { .. }));
    }

    #[test]
    fn a_candidate_waits_for_a_lease_unless_its_holder_has_promised() {
        let granted = |holder| Some(Contact { lease_ms: 300, holder, ..Contact::default() });
        let own = report(1, 5, 10);
        let third = report(3, 5, 10);
        for (contact, end_ms) in [(granted(Some(third.id)), 300), (granted(None), 300), (None, 500)]
        {
            let second = Report { contact, ..report(2, 5, 10) };
            let mut round = round_with(std::slice::from_ref(&second));
            assert!(matches!(round.decide(&own, true, end_ms - 1), Outcome::Undecided));
            assert!(matches!(round.decide(&own, true, end_ms), Outcome::Quorum { .. }));
            let mut round = round_with(&[second, third.clone()]);
            assert!(matches!(round.decide(&own, true, 0), Outcome::Quorum { .. }));
        }
    }

    #[test]
    fn only_a_fresh_nomination_ignores_a_successor() {
        let mut probe = Round::new(1, None, 0);
        let leader = Report { activity: Activity::Leading, ..report(2, 9, 10) };
        probe.handle_reply(address(2), Some(leader), 0);
        let mut election = Election::new(term(5), 0);
        election.nominate(0);
        election.phase = Phase::Asking(probe);
        assert_eq!(election.successor(FRESH_MS - 1), None);
        assert_eq!(election.successor(FRESH_MS), Some(&address(2)));
    }
}
