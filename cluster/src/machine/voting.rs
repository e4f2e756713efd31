//! The voter's side of a failover election. The candidate's side is in `election`.
//!
//! Two winners in one epoch would own the same slots under the same config epoch. So a primary
//! votes once per epoch, and the vote is on disk before it is sent. A candidate with outdated slots
//! is refused, and is told the newer owner.

use ringfort_resp::slot::Slot;

use super::{LinkId, Machine};
use crate::id::NodeId;
use crate::message::{Body, Header};

/// The reason code sent with a refused vote, as numbered by Valkey 9.2 and later. Ringfort only
/// counts refusals and ignores the code.
const REFUSED: u8 = 0;

impl Machine {
    /// Handles a replica's request for this node's failover vote, if this node is a voter. Grants
    /// the vote, or refuses it and sends an UPDATE if the candidate's slot information is outdated.
    pub(super) fn handle_auth_request(&mut self, link: LinkId, candidate: NodeId, header: &Header) {
        if !self.myself().may_vote() {
            return;
        }
        let epoch = header.current_epoch;
        match self.why_no_vote(candidate, header) {
            None => self.vote(link, candidate, epoch),
            Some(reason) => {
                self.notice(format!("Refusing to vote for {}: {reason}", self.named(candidate)));
                // Without this update, the candidate would retry forever if the owner is down too.
                let behind = self.outdated_primary(candidate, header);
                if let Some(owner) = self.newer_owner(header).or(behind) {
                    self.send_update(link, owner);
                }
                if header.is_ringfort {
                    self.send(link, Body::AuthNack { epoch, reason: REFUSED });
                }
            }
        }
    }

    /// Returns the reason to refuse the candidate's request, or `None` if this node votes for it.
    fn why_no_vote(&self, candidate: NodeId, header: &Header) -> Option<String> {
        let node = self.state.node(&candidate).expect("a member");
        let primary = node.primary.and_then(|id| self.state.node(&id));
        let asked = header.current_epoch;
        let current = self.state.current_epoch;
        let reason = if self.must_abstain() {
            Some("this node is not yet confirmed as a primary")
        } else if asked < current {
            return Some(format!("its epoch {asked} is older than the current epoch {current}"));
        } else if self.state.last_vote_epoch >= asked {
            return Some(format!("this node has voted in epoch {}", self.state.last_vote_epoch));
        } else if self.greatest_config_epoch() >= asked {
            Some("this epoch is already in use as a config epoch")
        } else if !node.is_replica() {
            Some("it is not a replica")
        } else if primary.is_none() {
            Some("its primary is unknown")
        } else if !header.force_ack && primary.is_some_and(|primary| !primary.has_failed()) {
            Some("its primary has not failed")
        } else if self.newer_owner(header).is_some() {
            Some("its slots have a newer owner")
        } else if self.outdated_primary(candidate, header).is_some() {
            Some("its primary has claimed slots that it does not know of")
        } else {
            None
        };
        reason.map(str::to_owned)
    }

    /// Returns the candidate's primary if it has a newer config epoch than the candidate knows. The
    /// primary may have claimed more slots in a slot migration. If the candidate won now, it would
    /// not own those slots, and the writes to them would be lost. The refusal therefore includes an
    /// UPDATE about the primary, and the candidate retries.
    fn outdated_primary(&self, candidate: NodeId, header: &Header) -> Option<NodeId> {
        let primary = self.state.node(&self.state.node(&candidate)?.primary?)?;
        (primary.config_epoch > header.config_epoch).then_some(primary.id)
    }

    /// Returns a node that still claims one of the candidate's slots under a higher config epoch.
    fn newer_owner(&self, header: &Header) -> Option<NodeId> {
        let is_newer = |slot: &Slot| !self.disclaimed.contains(*slot);
        let mut owners =
            header.slots.iter().filter(is_newer).filter_map(|slot| self.state.owner(slot));
        owners.find(|owner| owner.config_epoch > header.config_epoch).map(|owner| owner.id)
    }

    fn vote(&mut self, link: LinkId, candidate: NodeId, epoch: u64) {
        self.state.last_vote_epoch = epoch;
        self.todo.persist = true;
        if self.state.node(&candidate).is_some_and(|node| node.primary == Some(self.my_id())) {
            self.voted_for_own_replica_ms = Some(self.now_ms);
        }
        let named = self.named(candidate);
        self.notice(format!("Voting for {named} in epoch {epoch}"));
        #[cfg(test)]
        if self.has_fault(super::InjectedBug::VoteSentBeforePersisted) {
            self.todo.persist = false;
            self.send(link, Body::AuthAck);
            self.todo.persist = true;
            return;
        }
        self.send(link, Body::AuthAck);
    }

    /// Whether this node recently voted for one of its own replicas, which may still win that
    /// election.
    pub(super) fn may_have_successor(&self) -> bool {
        self.voted_for_own_replica_ms.is_some_and(|ms| self.now_ms < ms + self.open_ms())
    }
}
