//! A primary that returns after an absence takes no writes until a majority confirms that it still is a primary. This
//! prevents a split brain.
//!
//! The primary may have been down, frozen, or on the minority side of a partition. A replica may have been elected in its
//! place. So it pings the voters, and waits until a majority has answered a ping that was sent since its return. If a replica
//! has taken over, the primary hears of the newer claim and follows that node (see `claims`).
//!
//! - Ringfort nodes send news of slot owners before such an answer, on the same link.
//! - Redis and Valkey nodes send the news on another link. Their answers count only after a delay, as they do among
//!   themselves.
//!
//! If a primary crashes and is back within the node timeout, no other node notices. But it may have lost writes that were not
//! on disk. So it announces its restart and its offset. A replica with a greater offset stands for election (see `election`).
//! Until it has won, or all replicas have answered and none has more data, no replica may sync from the restarted primary.
//! The primary does not wait for a replica that cannot win: one with `cluster-replica-no-failover`,
//! or one that has failed since it answered.

use crate::id::NodeId;
use crate::message::NodeFlags;
use crate::state::{Node, State};

use super::{Level, Machine, Peer};

#[derive(Clone, Copy, Debug)]
pub(super) struct Doubt {
    since_ms: u64,
    /// Its data may be older than its replicas'.
    has_restarted: bool,
    /// Since when a majority has confirmed it, after a restart: others could have answered by then, too.
    confirmed_ms: Option<u64>,
}

/// Peers' answers count after so long.
const PEERS_DELAY_MS: u64 = 2000;

/// A replica that has not answered after so long is not there.
const SILENCE_MS: u64 = 2000;

/// After so many node timeouts a replica with more data has had its chance.
const TIMEOUTS_FOR_REPLICAS: u64 = 10;

/// A primary that was frozen for so long may have been replaced: the other nodes last heard of it up to half of the timeout
/// before. Shorter pauses are normal on a busy machine.
pub fn missed_after_ms(node_timeout_ms: u64) -> u64 {
    (node_timeout_ms / 2).max(250)
}

impl Doubt {
    /// About what the others know, from now on.
    pub(super) fn begin(now_ms: u64) -> Doubt {
        Doubt { since_ms: now_ms, has_restarted: false, confirmed_ms: None }
    }

    pub(super) fn at_start(state: &State, now_ms: u64) -> Option<Doubt> {
        let is_concerned = state.myself().may_vote() && state.nodes_len() > 1;
        is_concerned.then_some(Doubt { has_restarted: true, ..Doubt::begin(now_ms) })
    }
}

impl Machine {
    /// Whether replicas may sync from this node. A primary that has just restarted may have less than they.
    pub fn feeds_replicas(&self) -> bool {
        !self.doubt.is_some_and(|doubt| doubt.has_restarted)
    }

    /// A primary that may have been replaced does not vote. Once a majority has confirmed it, it
    /// votes even while it waits for a successor: otherwise primaries that restart together would
    /// leave each other's replicas without a majority.
    pub(super) fn is_too_doubtful_to_vote(&self) -> bool {
        self.doubt.is_some_and(|doubt| !self.is_confirmed(doubt))
    }

    /// The machine was not called for so long: the process or its host was stopped.
    pub(super) fn note_stand_still(&mut self, still_ms: u64) {
        if still_ms >= missed_after_ms(self.config.node_timeout_ms)
            && self.myself().may_vote()
            && self.state.nodes_len() > 1
        {
            let has_restarted = !self.feeds_replicas();
            self.doubt = Some(Doubt { has_restarted, ..Doubt::begin(self.now_ms) });
            self.todo.health = true;
        }
    }

    pub(super) fn review_doubt(&mut self, has_majority: bool) {
        if !self.myself().may_vote() {
            self.doubt = None;
        } else if !has_majority {
            let has_restarted = !self.feeds_replicas();
            self.doubt = Some(Doubt { has_restarted, ..Doubt::begin(self.now_ms) });
        } else if let Some(doubt) = self.doubt.filter(|doubt| self.is_confirmed(*doubt)) {
            let confirmed_ms = doubt.confirmed_ms.unwrap_or(self.now_ms);
            self.doubt = Some(Doubt { confirmed_ms: Some(confirmed_ms), ..doubt });
            if !doubt.has_restarted || self.has_enough_data(doubt, self.now_ms - confirmed_ms) {
                self.doubt = None;
                self.take_back_granted();
            }
        }
    }

    /// Whether a node is pinged because its confirmation is needed, not because a ping is due.
    pub(super) fn asks_whether_still_primary(&self, node: &Node, peer: &Peer) -> bool {
        if let Some(claimed_ms) = self.claimed_ms.filter(|_| node.may_vote()) {
            return peer.answered_ms.is_none_or(|asked_ms| asked_ms < claimed_ms);
        }
        let doubt = self.doubt.or_else(|| self.doubt_of_moves());
        let Some(doubt) = doubt.filter(|_| node.may_vote() || node.primary == Some(self.my_id()))
        else {
            return false;
        };
        !Self::has_answered(peer, doubt) && self.now_ms >= Self::counts_from_ms(peer, doubt)
    }

    fn has_answered(peer: &Peer, doubt: Doubt) -> bool {
        peer.answered_ms.is_some_and(|asked_ms| asked_ms >= Self::counts_from_ms(peer, doubt))
    }

    /// Answers to pings that were sent before do not count.
    fn counts_from_ms(peer: &Peer, doubt: Doubt) -> u64 {
        if peer.is_ringfort { doubt.since_ms } else { doubt.since_ms + PEERS_DELAY_MS }
    }

    pub(super) fn is_confirmed(&self, doubt: Doubt) -> bool {
        let voters =
            self.state.nodes().zip(self.peers.values()).filter(|(node, _)| node.may_vote());
        let myself = self.my_id();
        let confirmed =
            voters.filter(|(node, peer)| node.id == myself || Self::has_answered(peer, doubt));
        confirmed.count() >= self.quorum()
    }

    /// `age_ms`: for how long it has been confirmed.
    fn has_enough_data(&mut self, doubt: Doubt, age_ms: u64) -> bool {
        let myself = self.my_id();
        let replicas = self
            .state
            .nodes()
            .zip(self.peers.values())
            .filter(|(node, _)| node.primary == Some(myself));
        let ours = replicas.filter(|(_, peer)| peer.is_ringfort || peer.answered_ms.is_none());
        let mut ahead: Option<NodeId> = None;
        let mut has_candidate = false;
        for (node, peer) in ours {
            if !Self::has_answered(peer, doubt) {
                if age_ms <= SILENCE_MS {
                    return false;
                }
            } else if node.offset > self.facts.offset {
                ahead = Some(node.id);
                has_candidate |= !node.flags.has(NodeFlags::NO_FAILOVER) && !node.is_suspect();
            }
        }
        let Some(ahead) = ahead else { return true };
        if has_candidate && age_ms <= TIMEOUTS_FOR_REPLICAS * self.config.node_timeout_ms {
            return false;
        }
        self.log(
            Level::Warning,
            format!("{ahead} has more data than we, but did not take over: we go on without it"),
        );
        true
    }
}
