//! The target's side of a slot migration, which decides who owns the slots.
//!
//! The target claims the slots that the source has granted. A claim can be lost until a majority has
//! heard of it: the target may fail, or a node that does not know of the claim may win an election.
//! So the target pauses its writes until a majority has confirmed the claim, and only then *accepts*
//! the slots. If it restarts before that, it returns them.
//!
//! Only the node that has received the keys can accept them. Any primary of its shard *refuses* a
//! migration that has not been accepted, and that it cannot accept. In a synchronous shard, both
//! decisions are in the log, and the source hears of them once they are committed. A deposed primary
//! therefore decides nothing.
//!
//! An asynchronous target has no such log. See `unreplicated` for what it does instead.

use std::collections::BTreeSet;

use super::heartbeat::HeartbeatKind;
use super::slot_moves::MigrationStage;
use super::{LinkId, Machine, Peer};
use crate::id::NodeId;
use crate::message::{Body, Header};
use crate::slots::SlotSet;
use crate::state::UnreplicatedImport;

/// A migration whose slots the target has claimed, but not accepted yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClaimedMove {
    name: NodeId,
    source_shard: NodeId,
    /// The replication offset at the claim, which is past all imported keys.
    offset: u64,
}

impl Machine {
    /// Handles the source's permission to claim the slots of migration `name` under config epoch
    /// `epoch`, or its question about the outcome.
    pub(super) fn handle_grant(&mut self, link: LinkId, header: &Header, name: NodeId, epoch: u64) {
        if self.myself().is_replica() || self.is_unelected() {
            return;
        }
        let sender = header.sender;
        let known = self
            .slot_moves
            .iter()
            .find(|migration| migration.name == name && migration.source == sender);
        let known =
            known.map(|migration| (migration.stage, migration.updated_ms, migration.slots.clone()));
        let timeout_ms = self.config.node_timeout_ms / 2;
        let is_claimed = self.claimed_move.is_some_and(|claimed| claimed.name == name);
        match known {
            // The source has not heard of the claim, or of its confirmation.
            _ if is_claimed || self.decisions.has_accepted(name) => {
                self.send_heartbeat(link, HeartbeatKind::Pong);
            }
            // Two nodes have granted each other slots and each waits for the other's claim. The one
            // with the smaller ID yields.
            Some((MigrationStage::Ready, ..))
                if self.my_id() < sender && self.has_granted() && self.has_given_to(sender) =>
            {
                self.fail_move(name, "Slots were granted to the source as well");
                self.refuse_grant(link, header, name, epoch);
            }
            // The claim's newer epoch would undo this node's own grant, or another claim must be
            // confirmed first. The source will retry.
            Some((MigrationStage::Ready, ..))
                if self.has_granted() || self.state.taken.is_some() => {}
            Some((stage, since_ms, slots))
                if stage == MigrationStage::Ready && self.now_ms - since_ms <= timeout_ms
                    || self.claims_without_keys() =>
            {
                let is_new = epoch > self.greatest_config_epoch()
                    && epoch > self.state.last_vote_epoch
                    && epoch >= self.state.current_epoch;
                if is_new {
                    self.claim_granted(name, epoch, &slots);
                } else {
                    // The source learns a usable epoch from our message header.
                    self.state.current_epoch = self.state.current_epoch.max(epoch + 1);
                    self.todo.persist = true;
                    self.send(link, Body::EndMove { name, epoch });
                }
            }
            _ => {
                self.fail_move(name, "The source granted the slots too late");
                self.refuse_grant(link, header, name, epoch);
            }
        }
    }

    /// Records that migration `name` will never be accepted. A failover could undo a refusal that
    /// is not committed, so the source is told only once it is. Until then it repeats its grant.
    fn refuse_grant(&mut self, link: LinkId, header: &Header, name: NodeId, epoch: u64) {
        if !self.decisions.has_refused(name) {
            self.forget_old_decisions();
            self.decisions.refused.insert(self.shard_of(header.sender), name);
            self.log_slots();
        }
        if self.has_committed(|record| record.decisions.has_refused(name)) {
            // An asynchronous shard may have accepted the slots, passed them on, and forgotten
            // that. So name any newer owner first, or the source would take them back.
            self.correct_claims(link, header.sender, header);
            self.send(link, Body::EndMove { name, epoch });
        }
    }

    /// Returns the shard ID of node `id`, or `id` itself if the node is unknown.
    pub(super) fn shard_of(&self, id: NodeId) -> NodeId {
        self.state.node(&id).map_or(id, |node| node.shard_id)
    }

    /// Forgets the decisions for shards that have left the cluster.
    fn forget_old_decisions(&mut self) {
        // A node's shard ID is its own ID until it has announced another.
        let known: BTreeSet<NodeId> =
            self.state.nodes().flat_map(|node| [node.id, node.shard_id]).collect();
        self.decisions.accepted.retain(|shard, _| known.contains(shard));
        self.decisions.refused.retain(|shard, _| known.contains(shard));
    }

    /// Whether the injected bug of claiming slots without their keys is active. Always false
    /// outside tests.
    fn claims_without_keys(&self) -> bool {
        #[cfg(test)]
        return self.has_fault(super::InjectedBug::SlotsTakenWithoutKeys);
        #[cfg(not(test))]
        false
    }

    /// Claims the slots of migration `name` under the granted config epoch, and starts to wait for
    /// a majority to confirm that.
    fn claim_granted(&mut self, name: NodeId, epoch: u64, slots: &SlotSet) {
        self.state.current_epoch = epoch;
        self.state.myself_mut().config_epoch = epoch;
        self.take_slots(slots);
        self.todo.broadcast = true;
        self.claimed_ms = Some(self.now_ms);
        let source = self.move_mut(name).expect("the migration exists").source;
        self.state.taken = Some((source, slots.clone()));
        let source_shard = self.shard_of(source);
        self.claimed_move = Some(ClaimedMove { name, source_shard, offset: self.facts.offset });
        self.end_move(name, MigrationStage::Done, "");
    }

    /// Whether this node has claimed slots, such as migrated ones, and is waiting for a majority of
    /// primaries to confirm the claim. Writes are paused meanwhile.
    pub fn is_unconfirmed(&self) -> bool {
        self.claimed_ms.is_some()
    }

    /// Withdraws this node's unconfirmed claim to migrated slots, because a failover election with
    /// at least the same epoch may override it (see `Header::outvotes`). The slots go back to the
    /// source, which still has all their keys.
    pub(super) fn withdraw_claim(&mut self) {
        if !self.is_unconfirmed() {
            return;
        }
        let Some((source, slots)) = self.state.taken.take() else { return };
        self.claimed_ms = None;
        let ours = slots.within(self.myself().slots());
        if let Some(claimed) =
            self.claimed_move.take().and_then(|claimed| self.move_mut(claimed.name))
        {
            claimed.stage = MigrationStage::Failed;
            claimed.message = "Outvoted by an election".to_owned();
        }
        self.warning(format!("Returning {} claimed slots to {source}", ours.len()));
        self.return_slots(&ours, source);
    }

    /// Stops claiming `slots`. Their keys here are deleted once `source` has taken them back.
    pub(super) fn return_slots(&mut self, slots: &SlotSet, source: NodeId) {
        if self.state.node(&source).is_some() {
            self.state.assign_all(slots, Some(source));
        }
        self.strays.add_leftovers(slots);
        self.strays.find(slots);
        self.todo.persist_slot_map();
        self.todo.broadcast = true;
    }

    /// Confirms this node's pending claim to migrated slots, once a majority of primaries has
    /// answered a ping sent after the claim.
    pub(super) fn review_claim(&mut self) {
        // Wait while this node may have been replaced as the primary.
        if self.pending_confirmation.is_some() {
            return;
        }
        let Some(claimed_ms) = self.claimed_ms else { return };
        let has_heard =
            |peer: &Peer| peer.answered_ms.is_some_and(|asked_ms| asked_ms >= claimed_ms);
        let voters =
            self.state.nodes().zip(self.peers.values()).filter(|(node, _)| node.may_vote());
        let myself = self.my_id();
        let informed = voters.filter(|(node, peer)| node.id == myself || has_heard(peer)).count();
        if informed >= self.quorum() || !self.myself().is_primary() {
            self.claimed_ms = None;
            self.todo.persist = true;
            self.todo.slots_changed = true;
            self.accept_claimed_move();
            match self.state.taken.take() {
                Some((source, slots)) => self.confirm_import(source, &slots),
                // The slots were reclaimed (see `strays`). Supersede any claims of former owners
                // that are still in flight.
                None if !self.has_granted() => self.take_new_epoch(),
                None => {}
            }
        }
    }

    /// Records the decision that this shard owns the slots of the pending claim.
    fn accept_claimed_move(&mut self) {
        let Some(claimed) = self.claimed_move.take() else { return };
        self.forget_old_decisions();
        self.decisions.accepted.insert(claimed.source_shard, claimed.name);
        if let Some((source, slots)) = self.state.taken.clone()
            && !self.facts.is_synchronous()
        {
            self.wait_for_replicas(source, UnreplicatedImport { slots, offset: claimed.offset });
        }
    }

    /// Tells the `source` of `slots`, which keeps its keys until then, that the claim is confirmed.
    fn confirm_import(&mut self, source: NodeId, slots: &SlotSet) {
        self.migrated_from.values_mut().for_each(|imported| *imported = imported.without(slots));
        let from_source = self.migrated_from.entry(source).or_default();
        *from_source = from_source.with(slots);
        self.send_heartbeat_to(source, HeartbeatKind::Pong);
    }
}
