//! One node's state machine for synchronous replication.
//!
//! The node's role follows its latest order: to replicate from an address, or to be the
//! primary. In a shard, the latter makes it a candidate until it is elected, and again whenever it
//! is deposed.
//!
//! Inputs that take [`Facts`] may queue [`Action`]s. The node serializes them: it performs the
//! actions before it passes the next such input. The other inputs may come at any time.

mod candidate;
mod heartbeats;
mod leader;
mod replica;
mod requests;
mod restarts;
mod snapshots;
mod status;

use std::collections::VecDeque;

use replica::Following;

use super::action::{Action, Facts, Status};
use super::election::Election;
use super::leadership::Leadership;
use super::lease::Received;
use super::membership::Address;
use super::message::Slots;
use super::state::State;
use super::term::{MemberId, Random, Term};

/// The pause after the state file could not be written.
const STORE_RETRY_MS: u64 = 1000;

/// One node's role and stored state in synchronous replication.
#[derive(Debug)]
pub struct Machine {
    state: State,
    /// The last state that is known to be on disk.
    stored: State,
    /// Set while the last attempt to store the state has failed.
    store_failure: Option<StoreFailure>,
    role: Role,
    stage: Stage,
    /// Whether the node has everything that it acknowledged under its ID (rule 15).
    is_complete: bool,
    /// The position of the complete log that a snapshot is replacing.
    replaced: Option<(Term, u64)>,
    /// The node had no data of its own when it became its shard's only member. It may have been
    /// wiped, so it serves nothing, and takes over the shard of a replica that asks to follow it.
    is_blank: bool,
    /// An operator allows writes until the membership has enough replicas.
    is_forced: bool,
    /// The log may be shorter than the one that this node has reported with its last promise.
    has_crashed_since_promise: bool,
    /// Whether this process has followed or led a term.
    has_joined: bool,
    /// The slots of the last record in the log.
    slots: Option<Slots>,
    /// The node is elected, but the cluster has not adopted those slots yet.
    awaits_slots: bool,
    heartbeats: Received,
    /// The facts of the last tick.
    facts: Facts,
    /// The highest term that another member has reported.
    highest_term: Term,
    rounds: u64,
    random: Random,
    actions: VecDeque<Action>,
}

#[derive(Debug)]
struct StoreFailure {
    reason: String,
    retry_at_ms: u64,
}

#[derive(Debug)]
enum Role {
    /// A primary without a shard.
    Asynchronous,
    /// A replica, with or without a shard.
    Replica(Following),
    Candidate(Election),
    Leader(Leadership),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Loading,
    Running,
    /// The node is about to exit, and its state must not change any more.
    Sealed,
}

impl Machine {
    /// Creates the machine of a node that is starting. `stored` is the content of its state file,
    /// `primary` its configured primary, and `k` its `min-sync-replicas`.
    pub fn new(stored: Option<State>, primary: Option<Address>, k: usize, seed: u64) -> Machine {
        let mut random = Random(seed);
        let state = stored.unwrap_or_else(|| State::new(MemberId(random.next())));
        let role = match primary {
            Some(primary) => Role::Replica(Following::new(primary, false, None)),
            // Another primary may have been elected meanwhile, so a restarted one must be elected
            // again (rule 14).
            None if state.shard.is_some() => Role::Candidate(Election::new(state.log_term, 0)),
            None => Role::Asynchronous,
        };
        Machine {
            stored: state.clone(),
            state,
            store_failure: None,
            role,
            stage: Stage::Loading,
            is_complete: false,
            replaced: None,
            is_blank: false,
            is_forced: false,
            has_crashed_since_promise: false,
            has_joined: false,
            slots: None,
            awaits_slots: false,
            heartbeats: Received::default(),
            facts: Facts { k, ..Facts::default() },
            highest_term: Term::default(),
            rounds: 0,
            random,
            actions: VecDeque::new(),
        }
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns whether the node belongs to a synchronous shard.
    pub fn has_shard(&self) -> bool {
        self.state.shard.is_some()
    }

    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Handles an order to be the primary. Returns false if the node replicates asynchronously, so
    /// that the caller must promote it.
    pub fn handle_nomination(&mut self, facts: &Facts) -> bool {
        self.facts = *facts;
        match &mut self.role {
            Role::Leader(_) => {}
            Role::Candidate(election) => election.nominate(facts.now_ms),
            _ if self.state.shard.is_none() => {
                self.is_blank |= facts.k > 0 && matches!(self.role, Role::Replica(_));
                self.role = Role::Asynchronous;
                return false;
            }
            _ => {
                let mut election = Election::new(self.state.term, facts.now_ms);
                election.nominate(facts.now_ms);
                self.role = Role::Candidate(election);
                self.actions.push_back(Action::Freeze);
            }
        }
        true
    }

    /// Handles an order to replicate from `primary`. The caller connects after the actions. With
    /// `may_leave`, the node leaves its shard if that primary does not belong to it.
    pub fn handle_follow(&mut self, primary: Address, may_leave: bool) {
        if !matches!(self.status(), Status::Off | Status::Replica) {
            self.actions.push_back(Action::Freeze);
        }
        // After loading its data, a node repeats the order that it got meanwhile. The repeated
        // order must not revoke `may_leave`.
        let may_leave = may_leave
            || matches!(&self.role, Role::Replica(following) if following.may_leave_for(&primary));
        let ordered_in = self.has_joined.then_some(self.state.term);
        self.role = Role::Replica(Following::new(primary, may_leave, ordered_in));
        self.is_forced = false;
    }

    /// Does the work that is due. Call it about ten times per second, at
    /// [`Machine::next_timeout_ms`], after the actions of any other input, and when an input asks
    /// for it.
    pub fn tick(&mut self, facts: &Facts) {
        self.facts = *facts;
        let may_store =
            self.store_failure.as_ref().is_none_or(|failure| facts.now_ms >= failure.retry_at_ms);
        if self.stage != Stage::Running {
            return;
        }
        self.review_syncing(facts);
        match self.role {
            Role::Leader(_) => self.tick_leader(facts, may_store),
            _ if !may_store => {}
            Role::Asynchronous if facts.k > 0 && facts.may_lead => self.found_shard(facts),
            Role::Candidate(_) => self.tick_candidate(facts),
            Role::Replica(_) => self.watch_primary(facts),
            Role::Asynchronous => {}
        }
        if may_store && self.actions.is_empty() {
            self.store();
            if self.actions.is_empty() {
                self.store_failure = None;
            }
        }
        self.send_heartbeats(facts);
    }

    /// Returns when an election needs a tick.
    pub fn next_timeout_ms(&self) -> Option<u64> {
        let Role::Candidate(election) = &self.role else { return None };
        let retry_ms = self.store_failure.as_ref().map_or(0, |failure| failure.retry_at_ms);
        (self.stage == Stage::Running).then(|| election.next_timeout_ms().max(retry_ms))
    }

    /// Returns whether periodic ticks have nothing to do while `min-sync-replicas` is 0.
    pub fn is_idle(&self) -> bool {
        !self.has_shard() && self.facts.k == 0 && self.is_stored()
    }

    /// Returns whether the state file has the current state.
    pub fn is_stored(&self) -> bool {
        self.state == self.stored
    }

    /// Handles a successful [`Action::Store`] of `state`.
    pub fn handle_stored(&mut self, state: State) {
        self.stored = state;
        self.store_failure = None;
    }

    /// Handles a failed [`Action::Store`], and drops the actions that depend on it.
    pub fn handle_store_failed(&mut self, error: &str, now_ms: u64) {
        let reason = format!("the state file cannot be written: {error}");
        self.actions.retain(|action| matches!(action, Action::Resume | Action::Release));
        if matches!(self.role, Role::Candidate(_)) {
            self.rest(reason.clone(), now_ms);
            // Joining a primary with a higher term would depose that primary. No other node has
            // heard of the term that could not be stored, so it is withdrawn.
            if self.state.shard == self.stored.shard && self.state.term.was_begun_by(self.state.id)
            {
                self.state.term = self.stored.term;
            }
        }
        self.store_failure = Some(StoreFailure { reason, retry_at_ms: now_ms + STORE_RETRY_MS });
    }

    /// Queues a write of the state, if it has changed or a member's last write has failed.
    fn store(&mut self) {
        if self.state != self.stored || self.store_failure.is_some() && self.has_shard() {
            self.actions.push_back(Action::Store(self.state.clone()));
        }
    }

    /// Returns whether the state that other nodes rely on is on disk.
    fn is_durable(&self) -> bool {
        let relied_on = |state: &State| (state.id, state.shard, state.term, state.seal);
        relied_on(&self.state) == relied_on(&self.stored)
            && (self.state.synced_from.is_some() || self.stored.synced_from.is_none())
    }

    fn log(&mut self, text: String) {
        self.actions.push_back(Action::Log(text));
    }

    /// Forgets the shard, which has ended if it `is_dissolved`.
    fn leave_shard(&mut self, is_dissolved: bool) {
        let id = MemberId(self.random.next());
        if is_dissolved {
            self.state.dissolve(id)
        } else {
            self.state.leave(id)
        }
        self.handle_data_lost();
        self.is_blank = false;
        self.is_forced = false;
        self.highest_term = Term::default();
        self.slots = None;
    }

    /// Turns a candidate or a leader into an asynchronous primary.
    fn dissolve_as_primary(&mut self) {
        self.leave_shard(true);
        self.role = Role::Asynchronous;
        self.store();
        self.actions.push_back(Action::Release);
    }

    fn begin_term(&mut self) -> Term {
        let highest = self.state.term.max(self.highest_term);
        self.state.term = highest.next(self.state.id, self.random.next());
        self.state.term
    }
}
