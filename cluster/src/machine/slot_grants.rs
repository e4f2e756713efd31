//! The source's side of a slot migration from the grant on, while it does not know who owns the
//! slots. It keeps writes paused briefly, and then replies TRYAGAIN.
//!
//! The source repeats the grant to the latest primary of the target's shard, which makes it a
//! question as well. It keeps the keys, and does not serve them, until one of these happens:
//!
//! - Another shard's claim is confirmed. The keys are deleted (see `strays`).
//! - The target's shard refuses the slots. The source takes them back.
//! - An operator has removed all nodes of that shard. The source takes the slots back.
//!
//! No timer decides, because a target that is silent may have accepted writes. A synchronous source
//! commits the grant as an [`Offer`] before it sends it, and its successors ask in the same way.

use ringfort_resp::slot::Slot;

use super::confirmation::PendingConfirmation;
use super::slot_moves::{MigrationStage, SlotMove};
use super::slot_record::Offer;
use super::{Action, Machine};
use crate::id::NodeId;
use crate::message::{Body, Header};
use crate::slots::SlotSet;

/// How long the source keeps writes paused after the grant. After that, clients get TRYAGAIN.
const WITHHOLD_MS: u64 = 200;

impl Machine {
    /// Returns the migration whose outcome this source does not know. There is at most one; see
    /// [`Machine::may_hold_writes`].
    fn given_move(&self) -> Option<&SlotMove> {
        self.slot_moves.iter().find(|migration| migration.stage.is_given())
    }

    fn given_move_mut(&mut self) -> &mut SlotMove {
        let given = self.slot_moves.iter_mut().find(|migration| migration.stage.is_given());
        given.expect("checked by the caller")
    }

    /// Returns the granted slots whose keys this node still has.
    pub(super) fn offered_slots(&self) -> SlotSet {
        let Some(given) = self.given_move() else { return SlotSet::default() };
        given.slots.within(&self.myself().slots().with(self.strays.lost()))
    }

    /// Returns the pending grant in the form in which a synchronous shard logs it.
    pub(super) fn offer(&self) -> Option<Offer> {
        let SlotMove { name, target, target_shard, .. } = *self.given_move()?;
        let slots = self.offered_slots();
        // The config epoch does not change while this node claims the slots.
        let lost_in = self.strays.owned_epoch(slots.iter().next()?);
        let owned_epoch = lost_in.unwrap_or(self.myself().config_epoch);
        Some(Offer { name, slots, target, target_shard, owned_epoch })
    }

    /// Returns the slots that must not be served: granted ones that the target is overdue in
    /// claiming, because it may already have done so, and inherited ones whose keys are missing.
    pub fn withheld(&self) -> SlotSet {
        let withheld = self.given_move().filter(|given| given.is_withheld);
        let granted = withheld.map(|given| given.slots.clone()).unwrap_or_default();
        granted.with(&self.slots_without_keys())
    }

    /// Whether this node still claims slots that it has granted. Meanwhile it must not take a newer
    /// config epoch, which would reclaim them.
    pub(super) fn has_granted(&self) -> bool {
        self.given_move().is_some_and(|given| given.stage == MigrationStage::Granted)
    }

    pub(super) fn has_given_to(&self, target: NodeId) -> bool {
        self.given_move().is_some_and(|given| given.target == target)
    }

    /// Returns this node's wait for a majority to confirm its role, which it needs before it takes
    /// back refused slots.
    pub(super) fn confirmation_after_refusal(&self) -> Option<PendingConfirmation> {
        self.given_move()?.pending_confirmation
    }

    /// Reports that the target of slot migration `name` has all data and that writes are paused,
    /// and grants the slots. Fails the migration if the target has failed.
    pub fn slots_copied(&mut self, now_ms: u64, name: NodeId) {
        self.advance_to(now_ms);
        let running = self
            .slot_moves
            .iter()
            .find(|migration| migration.name == name && !migration.stage.has_ended());
        let Some(running) = running else { return };
        let target = self.state.node(&running.target).filter(|target| !target.has_failed());
        match target.map(|target| target.shard_id) {
            None => self.fail_move(name, "The target is marked as failed"),
            Some(target_shard) => {
                let migration = self.move_mut(name).expect("just seen");
                migration.stage = MigrationStage::Granted;
                migration.updated_ms = now_ms;
                migration.target_shard = target_shard;
                self.log_slots();
                self.grant();
            }
        }
        self.settle();
    }

    /// Continues the migration that a former primary of this shard has logged as `offer`.
    pub(super) fn resume_offer(&mut self, offer: Offer) {
        let Offer { name, slots, target, target_shard, .. } = offer;
        let text = format!("Slot migration {name}: asking the target's shard for the outcome");
        self.notice(text);
        self.slot_moves.retain(|migration| migration.name != name);
        self.remember(name, slots, self.my_id(), target, MigrationStage::Claimed);
        let given = self.given_move_mut();
        given.target_shard = target_shard;
        given.is_withheld = true;
        if self.myself().slots_len() == 0 {
            self.heir = self.latest_primary_of(target_shard);
        }
    }

    /// Allows the target to claim the slots, under a config epoch that no node is known to have
    /// used.
    fn grant(&mut self) {
        let current_epoch = self.state.current_epoch;
        let used_epoch = self.myself().config_epoch.max(self.state.last_vote_epoch);
        let given = self.given_move_mut();
        if given.epoch < current_epoch || given.epoch <= used_epoch {
            given.epoch = current_epoch + 1;
            self.state.current_epoch = current_epoch + 1;
            self.todo.persist = true;
        }
        self.send_grant();
    }

    /// Sends the grant, unless a successor of this node might not know of it and serve the slots.
    pub(super) fn send_grant(&mut self) {
        let Some(given) = self.given_move() else { return };
        let SlotMove { name, epoch, .. } = *given;
        let Some(decider) = self.decider_of(given) else { return };
        let is_logged = self
            .has_committed(|record| record.offer.as_ref().is_some_and(|offer| offer.name == name));
        if is_logged && !self.may_have_successor() {
            self.send_to(decider, Body::GrantSlots { name, epoch });
        }
    }

    /// Returns the node that can tell the outcome of a migration.
    fn decider_of(&self, given: &SlotMove) -> Option<NodeId> {
        match self.state.node(&given.target) {
            // See `migrate_to_successor`.
            Some(target) if target.is_primary() && self.is_in_own_shard(target.id) => {
                Some(target.id)
            }
            Some(target) if target.is_primary() => self.latest_primary_of(target.shard_id),
            _ => self.latest_primary_of(given.target_shard),
        }
    }

    /// Handles the target's claim to the slots. Clients are redirected to it from now on.
    pub(super) fn handle_target_claim(&mut self, name: NodeId) {
        let now_ms = self.now_ms;
        let given = self.given_move_mut();
        given.stage = MigrationStage::Claimed;
        given.updated_ms = now_ms;
        let was_withheld = std::mem::take(&mut given.is_withheld);
        let target = given.target;
        // If a third node has claimed only some, the target may still accept the others.
        let rest = self.offered_slots().within(self.myself().slots());
        self.state.assign_all(&rest, self.state.node(&target).map(|node| node.id));
        self.strays.add_lost(&rest, self.myself().config_epoch);
        if was_withheld || !rest.is_empty() {
            self.push(Action::SlotsChanged);
        }
        // The message with the claim may also have confirmed it.
        self.state.given = self.state.given.with(&self.offered_slots());
        self.todo.write = true;
        self.push(Action::EndCopy { name });
        self.todo.moves = true;
    }

    /// Handles the answer that the sender of `header` does not claim the slots of migration `name`
    /// under config epoch `epoch`. If that epoch was merely outdated, a newer one is offered.
    pub(super) fn handle_refusal(&mut self, header: &Header, name: NodeId, epoch: u64) {
        let Some(given) = self.given_move() else { return };
        let is_answer = given.name == name
            && given.epoch == epoch
            && self.decider_of(given) == Some(header.sender);
        if !is_answer {
            return;
        }
        if epoch < self.state.current_epoch {
            return self.grant();
        }
        // A successor without the decision in its log refuses even slots that it has inherited.
        // Taking those back would lose its writes, so a refusal counts only from a confirmed
        // primary that claims none of the slots.
        let is_final = header.primary.is_none()
            && !header.is_unconfirmed
            && given.slots.within(&header.slots).is_empty();
        if is_final {
            self.take_back_granted("The target declined the slots");
        }
    }

    /// Takes the granted slots back under a new config epoch, which supersedes any claim of the
    /// target. That would also supersede a successor of this node, so the first call only starts to
    /// ask a majority about one.
    fn take_back_granted(&mut self, why: &str) {
        let Some(given) = self.given_move() else { return };
        if self.is_unelected() {
            return;
        }
        let Some(pending) = given.pending_confirmation else {
            self.given_move_mut().pending_confirmation =
                Some(PendingConfirmation::begin(self.now_ms));
            return;
        };
        if self.voters_len > 0 && !self.is_confirmed(pending) {
            return;
        }
        // The target may have passed some slots on to a third shard, which keeps them.
        let is_at_either_end = |slot: &Slot| {
            self.state.owner(*slot).is_none_or(|owner| {
                owner.id == given.target
                    || owner.shard_id == given.target_shard
                    || self.is_in_own_shard(owner.id)
            })
        };
        let slots: SlotSet = self.offered_slots().iter().filter(is_at_either_end).collect();
        let name = given.name;
        if !slots.is_empty() {
            self.take_slots(&slots);
            self.take_new_epoch();
        }
        self.fail_move(name, why);
    }

    /// Repeats the grant, and tells clients and the operator if the answer is overdue.
    pub(super) fn check_grant(&mut self) {
        let Some(given) = self.given_move().cloned() else { return };
        let name = given.name;
        let waited_ms = self.now_ms - given.updated_ms;
        #[cfg(test)]
        if self.has_fault(super::InjectedBug::GrantForgotten) && waited_ms > 300 {
            return self.fail_move(name, "");
        }
        self.send_grant();
        if self.has_granted() && !given.is_withheld && waited_ms >= WITHHOLD_MS {
            self.given_move_mut().is_withheld = true;
            self.push(Action::SlotsChanged);
            self.push(Action::EndCopy { name });
        }
        if !given.has_warned && waited_ms > self.config.node_timeout_ms {
            self.given_move_mut().has_warned = true;
            self.warn_of_silent_target(&given);
        }
        let has_nodes = self.state.nodes().any(|node| node.shard_id == given.target_shard);
        if !has_nodes && self.decider_of(&given).is_none() {
            self.take_back_granted("The target's shard has left the cluster");
        }
    }

    fn warn_of_silent_target(&mut self, given: &SlotMove) {
        let SlotMove { name, target, .. } = given;
        let text = format!(
            "Slot migration {name}: waiting for the shard of {target} to accept or refuse {} slots. \
             Their keys are kept, but not served. If that shard serves the slots, it is waiting \
             for a replica to receive them. Otherwise restart its primary or promote a replica. \
             If the shard is lost for good, remove all its nodes with CLUSTER FORGET",
            given.slots.len()
        );
        self.warning(text);
    }
}
