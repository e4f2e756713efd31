//! Prevents split brain: a primary that returns after an absence accepts no writes until a majority
//! confirms that it is still the primary.
//!
//! The primary may have been down, frozen, or on the minority side of a partition, and a replica
//! may have been elected in its place. So it pings the voters and waits until a majority has
//! answered a ping sent since its return. If a replica has taken over, the primary learns of the
//! newer claim and follows that node (see `succession`).
//!
//! - Ringfort nodes send slot ownership updates before such an answer, on the same link.
//! - Redis and Valkey nodes send the updates on another link. Their answers count only after a
//!   delay, as they do among themselves.
//!
//! If a primary crashes and returns within the node timeout, no other node notices, but it may have
//! lost writes that were not on disk. So it announces its restart and its offset, and a replica
//! with a higher offset starts an election (see `election`). No replica may sync from the restarted
//! primary until that election is won, or all replicas have answered and none has more data. The
//! primary does not wait for a replica that cannot win: one with `cluster-replica-no-failover`, or
//! one that has failed since it answered.

use super::{Machine, Peer};
use crate::id::NodeId;
use crate::message::NodeFlags;
use crate::state::{ClusterState, Node};

/// A primary's wait for a majority to answer pings that were sent at or after `since_ms`.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingConfirmation {
    since_ms: u64,
    /// Whether the primary has restarted, so that its data may be older than its replicas'.
    has_restarted: bool,
    /// When a majority of primaries confirmed that this restarted node is still a primary, or
    /// `None` until then. Its wait for replicas with more data is timed from here.
    confirmed_ms: Option<u64>,
}

/// The delay, from a primary's return after an absence, before the pongs of Redis and Valkey nodes
/// count as confirmation that it has not been replaced.
const REDIS_DELAY_MS: u64 = 2000;

/// A restarted primary stops waiting for a replica that has not answered its ping within this time.
const SILENCE_MS: u64 = 2000;

/// How many node timeouts a restarted primary waits for a replica with more data to take over.
const TIMEOUTS_FOR_REPLICAS: u64 = 10;
/// The shortest pause that counts as a freeze, however short the node timeout is.
const FREEZE_MS_MIN: u64 = 250;

/// Returns how long a primary must have been frozen to suspect that it was replaced. The other
/// nodes may have last heard from it up to half a node timeout earlier. Shorter pauses are normal
/// on a busy machine.
pub fn missed_after_ms(node_timeout_ms: u64) -> u64 {
    (node_timeout_ms / 2).max(FREEZE_MS_MIN)
}

impl PendingConfirmation {
    /// Creates the state of a primary that waits for a majority to confirm its role, by answering
    /// pings sent from `now_ms` on.
    pub(super) fn begin(now_ms: u64) -> PendingConfirmation {
        PendingConfirmation { since_ms: now_ms, has_restarted: false, confirmed_ms: None }
    }

    /// Returns the confirmation that a node needs after a restart. It needs none if it is alone, or
    /// is not a primary with slots.
    pub(super) fn at_start(state: &ClusterState, now_ms: u64) -> Option<PendingConfirmation> {
        let is_concerned = state.myself().may_vote() && state.nodes_len() > 1;
        is_concerned.then_some(PendingConfirmation {
            has_restarted: true,
            ..PendingConfirmation::begin(now_ms)
        })
    }
}

impl Machine {
    /// Whether replicas may sync from this node. They may not while it is a restarted primary that
    /// could have less data than they do.
    pub fn feeds_replicas(&self) -> bool {
        !self.pending_confirmation.is_some_and(|pending| pending.has_restarted)
    }

    /// Whether this primary must abstain because it may have been replaced. Once a majority has
    /// confirmed it, it votes even while it waits for a successor: otherwise primaries that restart
    /// together would leave each other's replicas without a majority.
    pub(super) fn must_abstain(&self) -> bool {
        self.pending_confirmation.is_some_and(|pending| !self.is_confirmed(pending))
    }

    /// Makes this primary refuse writes until a majority confirms its role, if the cluster state
    /// machine did not run for `frozen_ms`, long enough to suggest that the process or its host was
    /// frozen.
    pub(super) fn note_freeze(&mut self, frozen_ms: u64) {
        if frozen_ms >= missed_after_ms(self.config.node_timeout_ms)
            && self.myself().may_vote()
            && self.state.nodes_len() > 1
        {
            self.restart_confirmation();
            self.todo.health = true;
        }
    }

    /// Discards the answers that a restarted primary got while it was loading. It reported no data
    /// then, so a replica may have begun an election, which a ping with the loaded offset ends.
    pub(super) fn note_loaded(&mut self) {
        if let Some(pending) = &mut self.pending_confirmation
            && pending.has_restarted
        {
            // A ping with the old offset may have been sent in this millisecond.
            pending.since_ms = self.now_ms + 1;
            pending.confirmed_ms = None;
        }
    }

    /// Discards the answers so far, because this primary may have been replaced since. A restarted
    /// primary must still compare its data with its replicas' afterwards.
    fn restart_confirmation(&mut self) {
        let has_restarted = !self.feeds_replicas();
        let pending = PendingConfirmation::begin(self.now_ms);
        self.pending_confirmation = Some(PendingConfirmation { has_restarted, ..pending });
    }

    /// Starts, restarts or ends this primary's wait for confirmation. `has_majority` says whether a
    /// majority of the voters is reachable.
    pub(super) fn review_confirmation(&mut self, has_majority: bool) {
        if !self.myself().may_vote() {
            self.pending_confirmation = None;
        } else if !has_majority {
            self.restart_confirmation();
        } else if let Some(pending) =
            self.pending_confirmation.filter(|pending| self.is_confirmed(*pending))
        {
            let confirmed_ms = pending.confirmed_ms.unwrap_or(self.now_ms);
            self.pending_confirmation =
                Some(PendingConfirmation { confirmed_ms: Some(confirmed_ms), ..pending });
            if !pending.has_restarted || self.has_enough_data(pending, self.now_ms - confirmed_ms) {
                self.pending_confirmation = None;
                self.revoke_grants();
            }
        }
    }

    /// Whether `node` must be pinged ahead of schedule, because its answer is needed to confirm
    /// this node's role as a primary or its slots.
    pub(super) fn asks_whether_still_primary(&self, node: &Node, peer: &Peer) -> bool {
        if let Some(claimed_ms) = self.claimed_ms
            && node.may_vote()
        {
            return peer.answered_ms.is_none_or(|asked_ms| asked_ms < claimed_ms);
        }
        let Some(pending) = self.pending_confirmation.or_else(|| self.confirmation_after_refusal())
        else {
            return false;
        };
        let is_own_replica = node.primary == Some(self.my_id());
        if !node.may_vote() && !is_own_replica {
            return false;
        }
        !Self::has_answered(peer, pending) && self.now_ms >= Self::counts_from_ms(peer, pending)
    }

    fn has_answered(peer: &Peer, pending: PendingConfirmation) -> bool {
        peer.answered_ms.is_some_and(|asked_ms| asked_ms >= Self::counts_from_ms(peer, pending))
    }

    /// Returns the earliest send time of a ping whose answer from this peer helps confirm that this
    /// node is still the primary of its slots.
    fn counts_from_ms(peer: &Peer, pending: PendingConfirmation) -> u64 {
        if peer.is_ringfort { pending.since_ms } else { pending.since_ms + REDIS_DELAY_MS }
    }

    /// Whether a majority of the voters, which may include this node, has answered a recent enough
    /// ping.
    pub(super) fn is_confirmed(&self, pending: PendingConfirmation) -> bool {
        let voters =
            self.state.nodes().zip(self.peers.values()).filter(|(node, _)| node.may_vote());
        let myself = self.my_id();
        let confirmed =
            voters.filter(|(node, peer)| node.id == myself || Self::has_answered(peer, pending));
        confirmed.count() >= self.quorum()
    }

    /// Whether a restarted primary may resume with its own data: no replica has more, or waiting
    /// for one to answer or take over has timed out or is pointless. `age_ms` is the time since a
    /// majority confirmed its role.
    fn has_enough_data(&mut self, pending: PendingConfirmation, age_ms: u64) -> bool {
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
            if !Self::has_answered(peer, pending) {
                if age_ms <= SILENCE_MS {
                    return false;
                }
            } else if node.offset > self.facts.offset {
                ahead = Some(node.id);
                has_candidate |= !node.flags.contains(NodeFlags::NO_FAILOVER) && !node.is_suspect();
            }
        }
        let Some(ahead) = ahead else { return true };
        if has_candidate && age_ms <= TIMEOUTS_FOR_REPLICAS * self.config.node_timeout_ms {
            return false;
        }
        self.warning(format!(
            "Replica {ahead} has more data than this node but did not take over; continuing without that data"
        ));
        true
    }
}
