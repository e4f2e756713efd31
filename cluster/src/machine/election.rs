//! Automatic failover: a replica takes over from its failed primary when a majority of the
//! primaries with slots votes for it.
//!
//! 1. The primary is marked as failed (see `failure`).
//! 2. Its replicas start elections, the one with the most data first. Each election has its own
//!    epoch. A replica without a complete copy of the data does not take part (see `copy`).
//! 3. Each voter votes once per epoch. The vote is on disk before it is sent (see `voting`).
//! 4. The winner owns its primary's slots. Its config epoch is the election's epoch, which is
//!    higher than any other. Its data side becomes a primary, and all nodes are notified.
//!
//! Once all replicas of a failed primary have reported it as failed, their offsets are final, and
//! the replica with the highest offset starts its election without delay. Otherwise each replica
//! waits according to its rank. Valkey 9 does the same, but it staggers the elections for several
//! failed primaries by half seconds, and waits four node timeouts after a lost election. Here the
//! next election follows within the time that a vote takes.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_resp::log_text;

use super::confirmation::PendingConfirmation;
use super::{Action, LinkId, Machine};
use crate::id::NodeId;
use crate::message::{Body, Header, NodeFlags};
use crate::state::Node;

/// This replica's progress in a failover: no election is needed, it waits for its delay to pass, or
/// it has asked for votes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Candidacy {
    None,
    Waiting {
        since_ms: u64,
        /// A random delay before this replica starts a failover election. It is chosen once, so
        /// that two equal candidates do not keep colliding.
        random_ms: u64,
    },
    Asking {
        epoch: u64,
        since_ms: u64,
        /// The voters that have not answered, and the link on which each was asked.
        awaited: BTreeMap<NodeId, LinkId>,
    },
}

/// The votes received in one election. Late votes count for twice the node timeout, because a voter
/// may have to write its vote to a slow disk first, and a Redis node votes only once per shard in
/// that time.
#[derive(Clone, Debug)]
pub(super) struct Ballot {
    asked_ms: u64,
    votes: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ElectionCause {
    PrimaryFailed,
    /// The primary restarted with less data than this replica has, and asks for a successor.
    PrimaryLostData,
    /// The primary has not failed, but it cannot commit writes in its synchronous shard.
    NoQuorum,
    Manual,
}

/// The spacing between the elections for primaries that failed together: enough time to write a
/// vote to disk and send it.
const SPACING_MS: u64 = 10;
/// The unit of a replica's election delay is the node timeout divided by this, but at most
/// `STEP_MS_MAX`.
const STEPS_PER_TIMEOUT: u64 = 30;
const STEP_MS_MAX: u64 = 500;
/// An extra election delay for a replica without data, which may not know the other replicas yet.
const EMPTY_REPLICA_MS: u64 = 500;
/// The time within which a failover election normally finishes. A replica that takes longer to win
/// must have a majority confirm that no other node has won a newer election.
const VOTES_MS: u64 = 500;
/// The minimum time for which a replica's failover election accepts votes. See [`Ballot`].
const OPEN_MS_MIN: u64 = 2000;

/// The reason reported when a replica cannot fail over because it has no complete copy of the data.
pub(super) const NO_COPY: &str = "this replica has not finished a sync with its primary yet";

impl Machine {
    pub(super) fn is_candidate(&self) -> bool {
        self.candidacy != Candidacy::None
    }

    /// Returns when this replica's election delay ends, if it is waiting.
    pub(super) fn election_due_ms(&self) -> Option<u64> {
        let Candidacy::Waiting { since_ms, random_ms } = self.candidacy else { return None };
        Some((since_ms + self.delay_ms(self.cause().ok()??, random_ms)).max(self.now_ms + 1))
    }

    /// Starts, advances or ends this replica's election. A lost one is retried in a new epoch.
    pub(super) fn pursue_election(&mut self) {
        let cause = match self.cause() {
            // Keep the reason while an election is running, because the election may set its own.
            Ok(cause) => {
                if cause.is_none() {
                    self.explain(String::new());
                }
                cause
            }
            Err(reason) => {
                self.explain(reason);
                None
            }
        };
        let Some(cause) = cause else { return self.end_election() };
        if self.candidacy == Candidacy::None {
            let random_ms = self.random.below(self.step_ms());
            self.candidacy = Candidacy::Waiting { since_ms: self.now_ms, random_ms };
            if !matches!(cause, ElectionCause::Manual | ElectionCause::NoQuorum) {
                self.announce_primary_failure();
            }
            let delay_ms = self.delay_ms(cause, random_ms);
            let rank = self.rank();
            self.notice(format!(
                "{} {delay_ms} milliseconds (rank #{rank}, offset {}).",
                log_text::ELECTION_DELAYED,
                self.offset()
            ));
        }
        let now_ms = self.now_ms;
        let open_ms = self.open_ms();
        self.ballots.retain(|_, ballot| now_ms < ballot.asked_ms + open_ms);
        let won = self.ballots.iter().rev().find(|(_, ballot)| ballot.votes.len() >= self.quorum());
        if let Some((epoch, asked_ms)) = won.map(|(epoch, ballot)| (*epoch, ballot.asked_ms)) {
            return self.win(epoch, asked_ms);
        }
        match &self.candidacy {
            Candidacy::None => {}
            Candidacy::Waiting { since_ms, random_ms } => {
                if self.now_ms >= since_ms + self.delay_ms(cause, *random_ms) {
                    self.ask_for_votes(cause);
                }
            }
            Candidacy::Asking { epoch, since_ms, awaited } => {
                let votes = self.ballots.get(epoch).map_or(0, |ballot| ballot.votes.len());
                let is_over = self.now_ms >= since_ms + open_ms;
                if is_over || votes + self.votes_to_come(awaited) < self.quorum() {
                    self.explain(format!("received {votes} of the {} votes needed", self.quorum()));
                    // Add jitter, so that two candidates that split the votes do not collide again.
                    let random_ms = self.random.below(VOTES_MS / 2);
                    self.candidacy =
                        Candidacy::Waiting { since_ms: self.now_ms + random_ms, random_ms: 0 };
                }
            }
        }
    }

    /// Returns why this replica should run a failover election now, or `None` if none is needed.
    /// Returns `Err` with an explanation if one is needed but not possible.
    fn cause(&self) -> Result<Option<ElectionCause>, String> {
        let Some(primary) = self.my_primary() else { return Ok(None) };
        if !self.myself().is_replica() {
            return Ok(None);
        }
        let is_manual = self.is_taking_over();
        let is_overdue = |since_ms| self.now_ms >= since_ms + self.config.node_timeout_ms;
        let lacks_quorum = !primary.has_failed() && self.needs_primary_ms.is_some_and(is_overdue);
        if !primary.is_suspect() && !self.primary_lost_data && !is_manual && !lacks_quorum {
            return Ok(None);
        }
        if !self.has_copy() {
            return Err(NO_COPY.to_owned());
        }
        if is_manual {
            return Ok(Some(ElectionCause::Manual));
        }
        if self.config.replica_no_failover {
            return Err("cluster-replica-no-failover is set".to_owned());
        }
        // The target of the shard's last migration may need a primary to return the slots to.
        let may_get_slots_back = self.keeps_lost_keys() && !self.facts.is_synchronous();
        if primary.slots_len() == 0 && !may_get_slots_back {
            return Err("the primary owns no slots".to_owned());
        }
        if self.primary_lost_data {
            return Ok(Some(ElectionCause::PrimaryLostData));
        }
        let voters =
            self.state.nodes().filter(|node| node.may_vote() && !node.is_suspect()).count();
        if voters < self.quorum() {
            return Err(format!(
                "only {voters} of {} primaries with slots are reachable, and {} must agree",
                self.voters_len,
                self.quorum()
            ));
        }
        if lacks_quorum {
            return Ok(Some(ElectionCause::NoQuorum));
        }
        if !primary.has_failed() {
            return Err(
                "a majority of primaries has not yet reported the primary as failed".to_owned()
            );
        }
        if self.data_is_too_old() {
            return Err("the data is older than cluster-replica-validity-factor allows".to_owned());
        }
        Ok(Some(ElectionCause::PrimaryFailed))
    }

    /// Returns how long an election accepts votes. See [`Ballot`].
    pub(super) fn open_ms(&self) -> u64 {
        (2 * self.config.node_timeout_ms).max(OPEN_MS_MIN)
    }

    /// Counts the `awaited` voters that may still grant their vote. An answer returns on the link of
    /// its request.
    fn votes_to_come(&self, awaited: &BTreeMap<NodeId, LinkId>) -> usize {
        let connected = awaited.iter().filter(|(_, link)| self.links.contains_key(link));
        let voters = connected.filter_map(|(id, _)| self.state.node(id));
        voters.filter(|node| node.may_vote() && !node.is_suspect()).count()
    }

    /// Records why this replica cannot take over, for CLUSTER INFO, and logs each new reason. An
    /// empty one clears it.
    fn explain(&mut self, reason: String) {
        if self.state.why_no_failover != reason {
            if !reason.is_empty() {
                self.notice(format!("This replica cannot take over yet: {reason}"));
            }
            self.state.why_no_failover = reason;
        }
    }

    fn step_ms(&self) -> u64 {
        (self.config.node_timeout_ms / STEPS_PER_TIMEOUT).clamp(1, STEP_MS_MAX)
    }

    /// Returns how long this replica waits before it asks for votes. Simultaneous elections would
    /// split the votes, so replicas with more data and shards with smaller IDs go first.
    fn delay_ms(&self, cause: ElectionCause, random_ms: u64) -> u64 {
        if cause == ElectionCause::Manual {
            return 0;
        }
        let queue_ms = self.failed_shards_before_ours() * SPACING_MS;
        if self.is_best() {
            return queue_ms;
        }
        let empty_delay_ms = if self.offset() == 0 { EMPTY_REPLICA_MS } else { 0 };
        self.step_ms() * (1 + 2 * self.rank()) + random_ms + empty_delay_ms + queue_ms
    }

    /// Returns the other replicas of this node's primary that are eligible for failover.
    fn siblings(&self) -> impl Iterator<Item = &Node> {
        let myself = self.myself();
        let siblings = self
            .state
            .nodes()
            .filter(|node| node.primary == myself.primary && node.id != myself.id);
        siblings.filter(|node| {
            node.is_replica() && !node.is_suspect() && !node.flags.contains(NodeFlags::NO_FAILOVER)
        })
    }

    /// Returns this replica's rank: the number of sibling replicas with more data, or with as much
    /// data and a smaller ID. A stalled replica ranks behind all that are not.
    fn rank(&self) -> u64 {
        let mine = (std::cmp::Reverse(self.offset()), self.my_id());
        let ahead = self.siblings().filter(|node| (std::cmp::Reverse(node.offset), node.id) < mine);
        // The siblings do not know of the stall, and may each count this replica as ahead of them.
        let penalty = if self.facts.is_stalled { 2 * self.siblings().count() } else { 0 };
        (ahead.count() + penalty) as u64
    }

    /// Whether this replica is certain to be the best candidate: all siblings see the primary as
    /// failed, so their offsets are final, and none ranks ahead of it.
    fn is_best(&self) -> bool {
        let agree = self.siblings().all(|node| node.flags.contains(NodeFlags::MY_PRIMARY_FAILED));
        agree && self.offset() > 0 && self.rank() == 0
    }

    /// Counts the failed shards whose elections go before ours. Simultaneous elections would split
    /// the votes of an epoch, so they are ordered by shard ID.
    fn failed_shards_before_ours(&self) -> u64 {
        let ours = self.myself().shard_id;
        let failed = self.state.nodes().filter(|node| node.has_failed() && node.may_vote());
        let has_chance = |node: &&Node| {
            let validity_ms =
                self.config.node_timeout_ms * self.config.replica_validity_factor.max(1);
            node.flags.contains(NodeFlags::MIGRATE_TO)
                && node.failed_ms.is_some_and(|failed_ms| self.now_ms - failed_ms <= validity_ms)
        };
        failed.filter(|node| node.shard_id < ours).filter(has_chance).count() as u64
    }

    /// Tells the sibling replicas, once, that this node sees its primary as failed. This is sent
    /// even if this replica is not a candidate, because the others skip their election delay only
    /// once all have reported it.
    pub(super) fn announce_primary_failure(&mut self) {
        let flags = &mut self.state.myself_mut().flags;
        if !flags.contains(NodeFlags::MY_PRIMARY_FAILED) {
            flags.set(NodeFlags::MY_PRIMARY_FAILED, true);
            self.tell_siblings();
        }
    }

    fn tell_siblings(&mut self) {
        let siblings: Vec<NodeId> = self.siblings().map(|node| node.id).collect();
        siblings
            .into_iter()
            .for_each(|id| self.send_heartbeat_to(id, super::heartbeat::HeartbeatKind::Pong));
    }

    fn ask_for_votes(&mut self, cause: ElectionCause) {
        self.state.current_epoch += 1;
        self.todo.persist = true;
        let epoch = self.state.current_epoch;
        let why = match cause {
            ElectionCause::PrimaryFailed => "The primary has failed.",
            ElectionCause::PrimaryLostData => "The primary has lost data that this replica has.",
            ElectionCause::NoQuorum => "The primary has no quorum.",
            ElectionCause::Manual => "Requested by an operator.",
        };
        self.notice(format!("Requesting votes for epoch {epoch}. {why}"));
        // Let a voter that has not yet heard of the failure trust the best replica.
        let force_ack = cause != ElectionCause::PrimaryFailed || self.is_best();
        let ballot = Ballot { asked_ms: self.now_ms, votes: BTreeSet::new() };
        self.ballots.insert(epoch, ballot);
        let awaited = self.links_to_voters();
        for link in awaited.values() {
            self.send_with(*link, Body::AuthRequest, |header| header.force_ack = force_ack);
        }
        self.candidacy = Candidacy::Asking { epoch, since_ms: self.now_ms, awaited };
    }

    /// Returns the outbound links to voters that are up.
    fn links_to_voters(&self) -> BTreeMap<NodeId, LinkId> {
        let nodes = self.state.nodes().zip(self.peers.values());
        let voters = nodes.filter(|(node, _)| node.may_vote());
        let links = voters.filter_map(|(node, peer)| Some((node.id, peer.link?)));
        links.filter(|(_, link)| self.links[link].is_up).collect()
    }

    pub(super) fn handle_auth_ack(&mut self, voter: NodeId, epoch: u64) {
        let may_vote = self.state.node(&voter).is_some_and(|node| node.may_vote());
        if may_vote && let Some(ballot) = self.ballots.get_mut(&epoch) {
            ballot.votes.insert(voter);
            self.todo.election = true;
        }
        self.stop_awaiting(voter, epoch);
    }

    /// Records that `voter` has answered in the election for `epoch`, with a vote or a refusal.
    pub(super) fn stop_awaiting(&mut self, voter: NodeId, epoch: u64) {
        if let Candidacy::Asking { epoch: asked, awaited, .. } = &mut self.candidacy
            && *asked == epoch
        {
            awaited.remove(&voter);
            self.todo.election = true;
        }
    }

    /// Abandons this replica's failover elections with epochs up to `config_epoch`. Another node
    /// owns slots under that epoch, so they can no longer be won.
    pub(super) fn give_up_election_won_by(&mut self, config_epoch: u64) {
        self.ballots.retain(|epoch, _| *epoch > config_epoch);
        if matches!(&self.candidacy, Candidacy::Asking { epoch, .. } if *epoch <= config_epoch) {
            self.candidacy = Candidacy::Waiting { since_ms: self.now_ms, random_ms: 0 };
            self.todo.election = true;
        }
    }

    pub(super) fn end_election(&mut self) {
        self.ballots.clear();
        self.candidacy = Candidacy::None;
        let has_failed = self.my_primary().is_some_and(Node::has_failed);
        self.state.myself_mut().flags.set(NodeFlags::MY_PRIMARY_FAILED, has_failed);
    }

    /// Records, from the primary's message header, whether it has restarted with less data than
    /// this replica has.
    pub(super) fn update_primary_lost_data(&mut self, header: &Header) {
        let has_lost_data = header.is_returning && header.offset < self.offset();
        if self.primary_lost_data != has_lost_data {
            self.primary_lost_data = has_lost_data;
            self.todo.election = true;
        }
    }

    fn win(&mut self, epoch: u64, asked_ms: u64) {
        self.notice("This node has won the election and is now a primary".to_owned());
        let myself = self.state.myself_mut();
        myself.config_epoch = myself.config_epoch.max(epoch);
        self.notice(format!("This node's config epoch is now {epoch}"));
        self.replace_primary();
        if self.now_ms >= asked_ms + VOTES_MS {
            // The votes may have been delayed while this node was frozen or partitioned, so the
            // result may be outdated.
            self.pending_confirmation = Some(PendingConfirmation::begin(self.now_ms));
        }
    }

    /// Takes over the primary's slots under this node's current config epoch, and becomes a
    /// primary.
    pub(super) fn replace_primary(&mut self) {
        let Some(primary) = self.myself().primary else { return };
        let slots = self.state.node(&primary).map(|node| node.slots().clone()).unwrap_or_default();
        self.take_slots(&slots);
        self.become_primary();
        self.empty_predecessor = slots.is_empty().then_some(primary);
    }

    pub(super) fn become_primary(&mut self) {
        let myself = self.state.myself_mut();
        myself.primary = None;
        myself.flags = myself.flags.difference(NodeFlags::REPLICA).union(NodeFlags::PRIMARY);
        self.end_election();
        self.end_manual_failover();
        self.primary_lost_data = false;
        self.state.awaits_sync = false;
        self.forget_inherited_imports();
        self.state.why_no_failover.clear();
        self.todo.persist_slot_map();
        self.todo.broadcast = true;
        self.push(Action::BecomePrimary);
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::slot::Slot;

    use super::*;
    use crate::machine::{Config, DataFacts};
    use crate::state::ClusterState;

    fn actions(machine: &mut Machine) -> Vec<Action> {
        std::iter::from_fn(|| machine.poll_action()).collect()
    }

    /// Regression: a replica that does not apply its stream must leave the election to an idle one,
    /// even if it has more data.
    #[test]
    fn a_stalled_replica_waits_longer_than_any_idle_one() {
        let [replica, sibling, primary] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let delay_ms = |offset, is_stalled, random_ms| {
            let [mut myself, mut other] =
                [replica, sibling].map(|id| Node::new(id, NodeFlags::REPLICA));
            myself.primary = Some(primary);
            other.primary = Some(primary);
            other.offset = 10;
            let mut state = ClusterState::new(myself);
            state.insert(other);
            state.insert(Node::new(primary, NodeFlags::PRIMARY));
            let facts = DataFacts { offset, is_whole: true, is_stalled, ..DataFacts::default() };
            let machine = Machine::new(state, Config::default(), facts, 1, 0);
            machine.delay_ms(ElectionCause::PrimaryFailed, random_ms)
        };
        let longest_random_ms = 500;
        assert!(delay_ms(20, true, 0) > delay_ms(5, false, longest_random_ms));
    }

    /// Regression: a link that came up in the millisecond of the request counted as asked, and the
    /// replica waited two node timeouts for that vote.
    #[test]
    fn a_voter_that_connects_after_the_request_is_asked_in_the_next_election() {
        let [replica, primary] = [1, 2].map(|number| NodeId::from_random([number; 20]));
        let mut myself = Node::new(replica, NodeFlags::REPLICA);
        myself.primary = Some(primary);
        let mut state = ClusterState::new(myself);
        let mut voter = Node::new(primary, NodeFlags::PRIMARY);
        voter.ip = Some(std::net::IpAddr::from([127, 0, 0, 1]).into());
        state.insert(voter);
        state.assign_all(&Slot::all().collect(), Some(primary));
        let facts = DataFacts { is_whole: true, ..DataFacts::default() };
        let mut machine = Machine::new(state, Config::default(), facts, 1, 0);
        machine.tick(100);
        let link = machine.peers[&primary].link.expect("it is connecting");
        machine.start_taking_over(true);
        machine.settle();
        assert!(matches!(machine.candidacy, Candidacy::Asking { .. }));
        machine.link_up(100, link, [127, 0, 0, 1].into());
        actions(&mut machine);
        (2..=5).for_each(|tick| machine.tick(tick * 100));
        let is_request = |action: &Action| matches!(action, Action::Send { message, .. } if message.body == Body::AuthRequest);
        assert!(actions(&mut machine).iter().any(is_request));
    }
}
