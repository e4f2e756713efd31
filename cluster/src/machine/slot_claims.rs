//! The target's side of a slot migration: it claims the slots that the source has granted. Either a
//! majority confirms the claim, or the slots go back to the source.
//!
//! A claim can be lost until a majority has heard of it: the target may fail, or a node that does
//! not know of the claim may win an election. If the source then revoked its grant, two nodes would
//! own the slots. So the target pauses its writes until the claim is confirmed. If it restarts
//! before that, it returns the slots.

use super::heartbeat::HeartbeatKind;
use super::slot_moves::MigrationStage;
use super::{Level, LinkId, Machine, Peer};
use crate::id::NodeId;
use crate::message::Body;
use crate::slots::SlotSet;

impl Machine {
    /// At the target of slot migration `name`: handles the source's permission to claim the slots
    /// under config epoch `epoch`. If they cannot be claimed, refuses, so that the source resumes
    /// serving them.
    pub(super) fn handle_grant(&mut self, link: LinkId, sender: NodeId, name: NodeId, epoch: u64) {
        let known = self.slot_moves.iter().find(|each| each.name == name && each.source == sender);
        let known = known.map(|each| (each.stage, each.updated_ms, each.slots.clone()));
        let patience_ms = self.config.node_timeout_ms / 2;
        match known {
            // Two nodes have granted each other slots and each waits for the other's claim. The one
            // with the smaller ID yields.
            Some((MigrationStage::Ready, ..))
                if self.my_id() < sender && self.has_granted_to(sender) =>
            {
                self.fail_move(name, "Slots were granted to the source as well");
                self.send(link, Body::EndMove { name, epoch });
            }
            // The claim's newer epoch would undo this node's own grant, or another claim must be
            // confirmed first. The source will retry.
            Some((MigrationStage::Ready, ..))
                if self.has_granted() || self.state.taken.is_some() => {}
            // The source has not heard of our claim.
            Some((MigrationStage::Done, ..)) => self.send_heartbeat(link, HeartbeatKind::Pong),
            Some((stage, since_ms, slots))
                if stage == MigrationStage::Ready && self.now_ms - since_ms <= patience_ms
                    || self.takes_too_much() =>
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
                self.send(link, Body::EndMove { name, epoch });
            }
        }
    }

    /// Whether the injected bug of claiming slots without their keys is active. Always false
    /// outside tests.
    fn takes_too_much(&self) -> bool {
        #[cfg(test)]
        return self.has_fault(super::InjectedBug::SlotsTakenWithoutKeys);
        #[cfg(not(test))]
        false
    }

    fn claim_granted(&mut self, name: NodeId, epoch: u64, slots: &SlotSet) {
        self.state.current_epoch = epoch;
        self.state.myself_mut().config_epoch = epoch;
        self.take_slots(slots);
        self.todo.tell_all = true;
        self.claimed_ms = Some(self.now_ms);
        let source = self.move_mut(name).expect("the migration exists").source;
        self.state.taken = Some((source, slots.clone()));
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
        let claimed = self.slot_moves.iter_mut().find(|each| each.slots == slots);
        if let Some(claimed) = claimed {
            (claimed.stage, claimed.message) =
                (MigrationStage::Failed, "Outvoted by an election".to_owned());
        }
        self.log(Level::Warning, format!("Returning {} claimed slots to {source}", ours.len()));
        if self.state.node(&source).is_some() {
            self.state.assign_all(&ours, Some(source));
        }
        self.strays.find(&ours);
        self.todo.persist = true;
        self.todo.health = true;
        self.todo.slots_changed = true;
        self.todo.tell_all = true;
    }

    /// Confirms this node's pending claim to migrated slots, once a majority of primaries has
    /// answered a ping sent after the claim.
    pub(super) fn review_claim(&mut self) {
        // Wait while this node may have been replaced as the primary.
        let Some(claimed_ms) = self.claimed_ms.filter(|_| self.doubt.is_none()) else { return };
        let has_heard =
            |peer: &Peer| peer.answered_ms.is_some_and(|asked_ms| asked_ms >= claimed_ms);
        let voters = self.state.nodes().zip(self.peers.values()).filter(|(it, _)| it.may_vote());
        let myself = self.my_id();
        let informed = voters.filter(|(node, peer)| node.id == myself || has_heard(peer)).count();
        if informed >= self.quorum() || !self.myself().is_primary() {
            self.claimed_ms = None;
            self.todo.persist = true;
            self.todo.slots_changed = true;
            match self.state.taken.take() {
                // The source keeps the keys until it learns of the confirmation.
                Some((source, slots)) => {
                    self.migrated_from.values_mut().for_each(|it| *it = it.without(&slots));
                    let from_source = self.migrated_from.entry(source).or_default();
                    *from_source = from_source.with(&slots);
                    self.send_heartbeat_to(source, HeartbeatKind::Pong);
                }
                // The slots were reclaimed (see `strays`). Supersede any claims of former owners
                // that are still in flight.
                None if !self.has_granted() => self.take_new_epoch(),
                None => {}
            }
        }
    }
}
