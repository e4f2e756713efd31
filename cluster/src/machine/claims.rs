//! Slot ownership. If two nodes claim a slot, the claim with the higher config epoch wins.
//!
//! Each heartbeat carries its sender's role, epochs and slots. A sender that claims a slot with a
//! lower config epoch than the owner's is sent an UPDATE message about the owner.

use ringfort_resp::slot::Slot;

use super::{LinkId, Machine};
use crate::id::NodeId;
use crate::message::{Body, Header, NodeFlags};
use crate::slots::SlotSet;
use crate::state::{ClusterState, Node};

impl Machine {
    /// Makes this cluster node the owner of `slots`, under its current config epoch, and schedules
    /// a write of nodes.conf.
    pub(super) fn take_slots(&mut self, slots: &SlotSet) {
        let myself = self.my_id();
        self.state.assign_all(slots, Some(myself));
        self.disclaimed = self.disclaimed.without(slots);
        self.forget_strays(slots);
        self.todo.persist_slot_map();
    }

    /// Updates what this node knows of the member `sender` (epochs, flags, offset, last contact)
    /// from a bus message header. If it is this node's primary, also notes a restart with lost data
    /// or a write pause for a manual failover.
    pub(super) fn update_from_header(&mut self, sender: NodeId, header: &Header) {
        let now_ms = self.now_ms;
        let peer = self.peer_mut(sender);
        peer.heard_ms = now_ms;
        peer.is_ringfort = header.is_ringfort;
        if header.current_epoch > self.state.current_epoch {
            self.state.current_epoch = header.current_epoch;
            self.todo.persist = true;
        }
        let node = self.state.node_mut(&sender).expect("a member");
        let before = node.flags;
        let told = NodeFlags::NO_FAILOVER
            .union(NodeFlags::LIGHT_PUBLISH)
            .union(NodeFlags::LIGHT_MODULE)
            .union(NodeFlags::MY_PRIMARY_FAILED)
            .union(NodeFlags::AUTH_NACK);
        node.flags = (node.flags - told) | (header.flags & told);
        // Redis sets this flag only in heartbeats, so its absence means nothing.
        if header.reads_extensions {
            node.flags.set(NodeFlags::EXTENSIONS, true);
        }
        node.offset = header.offset;
        let has_changed = node.flags != before;
        if header.primary.is_none() && header.config_epoch > node.config_epoch {
            node.config_epoch = header.config_epoch;
            // The new epoch applies only to these slots. The node may have owned others when it was
            // last heard from. Nodes that learn its new epoch from us before its next heartbeat
            // must not treat it as the owner of those.
            let given_up = node.slots().without(&header.slots);
            given_up.iter().for_each(|slot| self.disclaimed.insert(slot));
            self.todo.persist = true;
            self.give_up_election_won_by(header.config_epoch);
        }
        let is_my_primary = self.myself().primary == Some(sender);
        // The rank and readiness of the other replicas determine when our election starts.
        self.todo.election |= has_changed && self.is_candidate();
        if is_my_primary {
            self.update_primary_lost_data(header);
            self.handle_paused_offset(header);
        }
    }

    /// Whether a bus message's current epoch is below the sender's known config epoch. Such stale
    /// messages arrive when a partition heals, or when a message on one link is overtaken by newer
    /// ones on another.
    pub(super) fn is_stale_message(&self, sender: NodeId, header: &Header) -> bool {
        self.state.node(&sender).is_some_and(|node| header.current_epoch < node.config_epoch)
    }

    /// Applies the role and slots that `sender` claims in a heartbeat, sends an UPDATE on `link` if
    /// the claim is outdated, and resolves config epoch collisions. Returns `false` if the message
    /// is stale and must be ignored entirely.
    pub(super) fn apply_claims(&mut self, link: LinkId, sender: NodeId, header: &Header) -> bool {
        let node = self.state.node(&sender).expect("a member");
        let was_replica = node.is_replica();
        match header.primary {
            None => self.set_as_primary(sender),
            Some(primary) => {
                if !self.update_replica(sender, primary, header) {
                    return false;
                }
            }
        }
        if header.primary.is_none()
            && (!self.state.owns_exactly(sender, &header.slots) || was_replica)
        {
            self.take_claims(sender, header.config_epoch, &header.slots);
            self.correct_claims(link, sender, header);
        }
        if header.primary.is_none() {
            self.update_awaited_keys(sender, header);
        }
        self.resolve_collision(sender, header);
        self.follow_heir(sender, header);
        self.settle_strays(sender, header);
        true
    }

    /// Applies a primary's claim to `slots`. It gets each slot that is unowned, no longer claimed
    /// by its owner, or owned under a lower config epoch.
    pub(super) fn take_claims(&mut self, claimant: NodeId, config_epoch: u64, slots: &SlotSet) {
        let myself = self.my_id();
        let my_primary = self.myself().primary.unwrap_or(myself);
        let owned = self.state.node(&claimant).expect("a member").slots().clone();
        // The claimant remains the owner until another node claims the slot, because an extra
        // redirect is better than an error.
        self.disclaimed = self.disclaimed.with(&owned.without(slots));
        let wanted = slots.without(&owned);
        let mut gained = SlotSet::default();
        let mut lost = SlotSet::default();
        for (owner, mut part) in self.state.split_by_owner(&wanted) {
            let known = owner.and_then(|id| self.state.node(&id));
            if known.is_some_and(|owner| owner.config_epoch >= config_epoch) {
                part = part.within(&self.disclaimed);
            }
            gained = gained.with(&part);
            if owner == Some(my_primary) {
                lost = part;
            }
        }
        let refused = wanted.without(&gained);
        self.disclaimed = self.disclaimed.without(&slots.without(&refused));
        if !gained.is_empty() {
            self.note_new_owner(claimant, &gained);
            self.end_moves(&gained, claimant);
            self.state.assign_all(&gained, Some(claimant));
            // No need to wait for the fsync: the claimant will repeat its claim.
            self.todo.write = true;
            self.todo.slots_changed = true;
            self.todo.health = true;
        }
        self.reconfigure_after_claim(claimant, config_epoch, lost);
    }

    /// Updates manual migrations (SETSLOT MIGRATING and IMPORTING) after `owner` has claimed
    /// `slots`. An import ends, unless this was a failover within a shard, which only changes the
    /// node at the other end. A migrating slot stays open until it is [drained](super::draining).
    pub(super) fn end_moves(&mut self, slots: &SlotSet, owner: NodeId) {
        let shard_of = |state: &ClusterState, id: &NodeId| state.node(id).map(|node| node.shard_id);
        let new_shard = shard_of(&self.state, &owner);
        if new_shard != Some(self.myself().shard_id) {
            self.reopen_imported(slots, owner);
        }
        let mut migrating = std::mem::take(&mut self.state.migrating);
        for to in migrating.values_mut().filter(|to| shard_of(&self.state, to) == new_shard) {
            *to = owner;
        }
        self.state.migrating = migrating;
        let moving: Vec<(Slot, NodeId)> =
            self.state.importing.iter().map(|(slot, from)| (*slot, *from)).collect();
        for (slot, from) in
            moving.into_iter().filter(|(slot, from)| slots.contains(*slot) && *from != owner)
        {
            if shard_of(&self.state, &from) == new_shard {
                self.state.importing.insert(slot, owner);
            } else {
                self.state.importing.remove(&slot);
            }
        }
    }

    /// Whether the sender claims a slot with a higher config epoch than its owner's, so that other
    /// nodes will accept the claim.
    pub(super) fn owns_by_newer_epoch(&self, header: &Header) -> bool {
        let is_older = |owner: &Node| owner.config_epoch < header.config_epoch;
        header.primary.is_none()
            && header.slots.iter().filter_map(|slot| self.state.owner(slot)).any(is_older)
    }

    /// Sends an UPDATE for each newer owner of slots that the sender still claims. It goes on the
    /// link that the message came on, ahead of our reply, so that the reply cannot confirm an
    /// outdated claim.
    pub(super) fn correct_claims(&mut self, link: LinkId, sender: NodeId, header: &Header) {
        let owned = self.state.node(&sender).expect("a member").slots();
        let foreign = header.slots.without(owned);
        let mut told: Vec<NodeId> = Vec::new();
        for slot in foreign.iter() {
            let Some(owner) =
                self.state.owner(slot).filter(|owner| owner.config_epoch > header.config_epoch)
            else {
                continue;
            };
            if !self.disclaimed.contains(slot) && !told.contains(&owner.id) {
                let id = owner.id;
                told.push(id);
                self.send_update(link, id);
            }
        }
    }

    /// Sends an UPDATE with the config epoch of node `about` and the slots that it still claims.
    pub(super) fn send_update(&mut self, link: LinkId, about: NodeId) {
        let node = self.state.node(&about).expect("a member");
        let slots = node.slots().without(&self.disclaimed);
        let update = Body::Update { config_epoch: node.config_epoch, id: about, slots };
        self.send(link, update);
    }

    /// Applies an UPDATE, in which another node reports that node `id` owns `slots`.
    pub(super) fn handle_update(&mut self, id: NodeId, config_epoch: u64, slots: &SlotSet) {
        let Some(node) = self.state.member(&id) else { return };
        if node.config_epoch == config_epoch && node.is_primary() && id != self.my_id() {
            // The epoch may be known from a message without slots, or from before a restart.
            let slots = slots.with(node.slots());
            return self.take_claims(id, config_epoch, &slots);
        }
        let is_news = node.config_epoch < config_epoch;
        #[cfg(test)]
        let is_news = is_news || self.has_fault(super::InjectedBug::StaleUpdateBelieved);
        if !is_news || id == self.my_id() {
            return;
        }
        self.set_as_primary(id);
        let node = self.state.node_mut(&id).expect("a member");
        node.config_epoch = config_epoch.max(node.config_epoch);
        self.todo.persist = true;
        #[cfg(test)]
        let config_epoch = if self.has_fault(super::InjectedBug::StaleUpdateBelieved) {
            u64::MAX
        } else {
            config_epoch
        };
        self.take_claims(id, config_epoch, slots);
    }
}
