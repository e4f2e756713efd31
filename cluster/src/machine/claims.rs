//! Roles and slot ownership: which nodes are primaries, which slots they own, and which primary
//! each replica follows. If two nodes claim a slot, the claim with the higher config epoch wins.
//!
//! Each heartbeat carries its sender's role, epochs and slots. A sender that claims a slot with a
//! lower config epoch than the owner's is sent an UPDATE message about the owner.

use ringfort_resp::slot::Slot;

use super::strays::StrayKeys;
use super::{Action, LinkId, Machine};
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

    /// Handles a heartbeat from the primary that the synchronous shard `shard_id` has elected. Any
    /// other primary of that shard cannot commit writes, so it loses its slots, and it and its
    /// replicas follow the elected one.
    pub(super) fn handle_leader(&mut self, sender: NodeId, shard_id: NodeId, header: &Header) {
        let leader = self.state.node(&sender);
        if !leader.is_some_and(|node| node.is_primary() && node.shard_id == shard_id) {
            return;
        }
        self.void_former_claims(sender, shard_id, header);
        // A primary and its replicas normally learn of a successor when it takes their slots. That
        // never happens if the primary has none, so compare the config epochs.
        let ours = self.my_primary().unwrap_or(self.myself());
        let is_superseded = ours.config_epoch < header.config_epoch
            || ours.config_epoch == header.config_epoch && self.is_unelected();
        if self.is_in_own_shard(sender)
            && ours.id != sender
            && ours.slots_len() == 0
            && is_superseded
        {
            self.follow(sender);
        }
    }

    /// Follows `sender` if it has replaced the primary of this asynchronous shard. A primary and
    /// its replicas normally learn of a successor when it takes their slots. But the primary may
    /// have none, because it has returned its first slots or a replica has missed their arrival.
    /// Then the config epoch alone decides. `told_shard` is the shard ID in the heartbeat.
    pub(super) fn follow_newer_primary(
        &mut self,
        sender: NodeId,
        told_shard: Option<NodeId>,
        header: &Header,
    ) {
        if header.primary.is_some() || self.facts.is_synchronous() {
            return;
        }
        // An empty node may have sent this before it became a replica here, which changes no epoch.
        if header.slots.is_empty() && told_shard != Some(self.myself().shard_id) {
            return;
        }
        let ours = self.my_primary().unwrap_or(self.myself());
        let is_superseded = ours.is_primary()
            && ours.id != sender
            && ours.slots_len() == 0
            && ours.config_epoch < header.config_epoch;
        if is_superseded && self.is_successor(sender) {
            self.follow(sender);
        }
    }

    /// Takes the remaining slots from the shard's earlier primaries. With even one slot, a dead
    /// primary would keep its replicas and count as a voter. Its claim was never committed, or else
    /// `leader` would claim the slot too.
    fn void_former_claims(&mut self, leader: NodeId, shard_id: NodeId, header: &Header) {
        let is_former = |node: &&Node| {
            node.shard_id == shard_id
                && node.id != leader
                && node.config_epoch < header.config_epoch
        };
        let former = self.state.nodes().filter(is_former).filter(|node| node.slots_len() > 0);
        let void = former.fold(SlotSet::default(), |slots, node| slots.with(node.slots()));
        if !void.is_empty() {
            self.take_claims(leader, header.config_epoch, &header.slots.with(&void));
            self.disclaimed = self.disclaimed.with(&void);
        }
    }

    /// Records that `sender` is a replica of `primary`. If it was a primary, its slots pass to
    /// `primary` after a failover within the shard, and are otherwise unassigned. Returns `false`
    /// if the message is stale and must be ignored.
    fn update_replica(&mut self, sender: NodeId, primary: NodeId, header: &Header) -> bool {
        let node = self.state.node(&sender).expect("a member");
        let followed = self.state.member(&primary);
        if node.is_primary() {
            let slots = node.slots().clone();
            match followed.filter(|followed| followed.shard_id == node.shard_id) {
                // The sender was failed over within its shard. We may not have heard from the
                // winner yet.
                Some(followed) => {
                    let known_epoch = self.epoch_of(sender).max(self.epoch_of(primary));
                    // An older epoch shows that the message is stale, unless the sender had no
                    // slots. Such a primary may have had a higher epoch than the node that it now
                    // follows.
                    if !slots.is_empty() && known_epoch > header.config_epoch {
                        return false;
                    }
                    if followed.is_replica() && known_epoch <= header.config_epoch {
                        // Two nodes follow each other. This one has won no election, and may lack
                        // the keys, so it takes over only an empty shard.
                        if primary == self.my_id() {
                            if !slots.is_empty() {
                                return false;
                            }
                            self.become_primary();
                        }
                        self.set_as_primary(primary);
                        let winner = self.state.node_mut(&primary).expect("a member");
                        winner.config_epoch = winner.config_epoch.max(header.config_epoch);
                        self.end_moves(&slots, primary);
                        self.state.assign_all(&slots, Some(primary));
                    }
                    // An operator may have named the sender in SETSLOT after it had lost its slots.
                    // ASK would then send clients to a replica, so name its primary instead.
                    let ClusterState { migrating, importing, .. } = &mut self.state;
                    let ends = migrating.values_mut().chain(importing.values_mut());
                    ends.filter(|id| **id == sender).for_each(|id| *id = primary);
                }
                None => self.state.assign_all(&slots, None),
            }
            let node = self.state.node_mut(&sender).expect("a member");
            node.flags -= NodeFlags::PRIMARY | NodeFlags::MIGRATE_TO;
            self.todo.persist_slot_map();
        }
        let node = self.state.node_mut(&sender).expect("a member");
        node.flags.set(NodeFlags::REPLICA, true);
        let Some(followed) = self.state.member(&primary) else { return true };
        let shard_id = followed.shard_id;
        let node = self.state.node_mut(&sender).expect("a member");
        let is_news = node.primary != Some(primary);
        if is_news {
            node.primary = Some(primary);
            node.shard_id = shard_id;
            self.state.node_mut(&primary).expect("a member").flags.set(NodeFlags::MIGRATE_TO, true);
            self.todo.note_node_change();
        }
        // A third node's outdated view may have made this node follow a node that it already knew
        // to be a replica. So check even if the heartbeat changes nothing.
        if is_news || self.myself().primary == Some(sender) {
            self.leave_replica();
        }
        true
    }

    /// If this node's primary has itself become a replica, follows that node's primary instead.
    fn leave_replica(&mut self) {
        let next = self.my_primary().and_then(|primary| primary.primary);
        if let Some(next) = next.filter(|next| *next != self.my_id()) {
            self.follow(next);
        }
    }

    fn set_as_primary(&mut self, id: NodeId) {
        let node = self.state.node_mut(&id).expect("a member");
        if node.is_primary() {
            return;
        }
        let had_primary = node.primary.take().is_some();
        node.flags = node.flags.difference(NodeFlags::REPLICA).union(NodeFlags::PRIMARY);
        node.flags.set(NodeFlags::MIGRATE_TO, had_primary);
        self.todo.health = true;
        self.todo.note_node_change();
    }

    /// Returns the config epoch of the node's shard: its primary's if it is a replica, otherwise
    /// its own.
    pub(super) fn epoch_of(&self, id: NodeId) -> u64 {
        let node = self.state.node(&id).expect("a member");
        node.primary.and_then(|primary| self.state.node(&primary)).unwrap_or(node).config_epoch
    }

    /// Applies a primary's claim to `slots`. It gets each slot that is unowned, no longer claimed
    /// by its owner, or owned under a lower config epoch.
    fn take_claims(&mut self, claimant: NodeId, config_epoch: u64, slots: &SlotSet) {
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

    /// Reacts to a slot claim by `claimant`. `lost` has the slots that it took from this node's
    /// shard. If this shard has none left, this node becomes a replica of the new owner, now or
    /// once the claim is confirmed.
    fn reconfigure_after_claim(&mut self, claimant: NodeId, config_epoch: u64, lost: SlotSet) {
        let is_same_shard =
            self.state.node(&claimant).expect("a member").shard_id == self.myself().shard_id;
        if !lost.is_empty() && is_same_shard {
            self.withdraw_claim();
        }
        let myself = self.myself();
        let my_primary = myself.primary.unwrap_or(myself.id);
        let shard_is_empty =
            self.state.node(&my_primary).is_none_or(|primary| primary.slots_len() == 0);
        let lost_the_last = !lost.is_empty() && shard_is_empty;
        // A former replica of ours may have taken most slots earlier, and another shard the last
        // ones.
        let successor = self.state.nodes().find(|node| {
            node.shard_id == myself.shard_id && node.slots_len() > 0 && node.is_primary()
        });
        let successor = successor.map(|node| node.id);
        if lost_the_last && self.is_successor(claimant) {
            return self.follow(claimant);
        }
        // Only a claim above `owned_epoch` deletes the keys. A claim with a lower epoch than the
        // shard's can win slots that a replica's primary has given up, so stay below the claim's.
        let owned_epoch = self.epoch_of(self.my_id()).min(config_epoch.saturating_sub(1));
        self.strays.add_lost(&lost, owned_epoch);
        if lost_the_last {
            self.heir = successor.or(Some(claimant));
        }
    }

    /// Whether the primary `id` got its slots by a failover in this shard. It is followed before its
    /// claim is confirmed, because it may need this node to commit that claim.
    fn is_successor(&self, id: NodeId) -> bool {
        self.is_in_own_shard(id) && !self.has_given_to(id)
    }

    /// Handles a heartbeat from `sender`: if that node took this shard's last slots, becomes its
    /// replica. This needs its claim to be confirmed and replica migration to be allowed, unless the
    /// node is a successor in this shard, which may take a while to learn.
    fn follow_heir(&mut self, sender: NodeId, header: &Header) {
        let shard_of = |id| self.state.node(&id).map(|node| node.shard_id);
        // The heir may have failed for good before its claim was confirmed. Another primary of its
        // shard that has slots then takes its place.
        let has_replaced = |heir| {
            header.primary.is_none()
                && !header.slots.is_empty()
                && shard_of(heir) == shard_of(sender)
        };
        if !self.heir.is_some_and(|heir| heir == sender || has_replaced(heir)) {
            return;
        }
        if header.is_unconfirmed && !self.is_successor(sender) {
            return;
        }
        if header.primary.is_some() {
            // The node was failed over before its claim was confirmed.
            self.heir = header.primary;
            return;
        }
        let myself = self.myself();
        let ours = myself.primary.and_then(|id| self.state.node(&id)).unwrap_or(myself);
        let shard_id = self.state.node(&sender).expect("a member").shard_id;
        if ours.slots_len() > 0 || ours.id == sender {
            self.heir = None;
        } else if shard_id == myself.shard_id
            // The node may have returned the slots, and following it would delete their keys.
            || self.may_leave_shard() && self.strays.lost().without(&header.slots).is_empty()
        {
            self.follow(sender);
        }
    }

    /// Updates manual migrations (SETSLOT MIGRATING and IMPORTING) after `owner` has claimed
    /// `slots`. An import ends, unless this was a failover within a shard, which only changes the
    /// node at the other end. A migrating slot stays open until it is [drained](super::draining).
    fn end_moves(&mut self, slots: &SlotSet, owner: NodeId) {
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

    /// Resolves a config epoch collision between two primaries: the one with the smaller ID takes a
    /// new epoch.
    fn resolve_collision(&mut self, sender: NodeId, header: &Header) {
        #[cfg(test)]
        if self.has_fault(super::InjectedBug::CollisionsStay) {
            return;
        }
        let myself = self.myself();
        let collides = myself.is_primary()
            && header.primary.is_none()
            && header.config_epoch == myself.config_epoch;
        let must_yield = header.is_elected
            && self.is_unelected()
            && self.is_in_own_shard(sender)
            && myself.slots_len() == 0;
        // A new epoch would take back slots that this node has granted to a migration's target. So
        // while a grant is pending, a later heartbeat resolves the collision.
        if collides && myself.id < sender && !self.has_granted() && !must_yield {
            self.take_new_epoch();
            self.notice(format!(
                "Node {} has the same config epoch, so this node changes its own to {}",
                self.named(sender),
                self.myself().config_epoch
            ));
        }
    }

    pub(super) fn greatest_config_epoch(&self) -> u64 {
        self.state.nodes().map(|node| node.config_epoch).max().unwrap_or(0)
    }

    /// Takes a new config epoch without consensus. If another node takes the same one, the
    /// collision is resolved when they exchange heartbeats.
    pub(super) fn take_new_epoch(&mut self) {
        self.state.current_epoch += 1;
        self.state.myself_mut().config_epoch = self.state.current_epoch;
        // A synchronous shard logs its config epoch with its slots, so they must be logged again.
        self.todo.slots_changed |= self.is_elected();
        self.todo.persist = true;
        self.todo.broadcast = true;
    }

    /// Records the shard of `sender`. `told` is the shard ID in its heartbeat, if there is one.
    pub(super) fn update_shard_id(&mut self, sender: NodeId, told: Option<NodeId>) {
        let node = self.state.node(&sender).expect("a member");
        // A replica has its primary's shard ID. It may announce its old one until it has heard from
        // the primary.
        let of_primary =
            node.primary.and_then(|id| self.state.node(&id)).map(|primary| primary.shard_id);
        let Some(shard_id) = of_primary.or(told) else { return };
        let is_my_primary = self.myself().primary == Some(sender);
        // A nodes.conf from Redis or Valkey may give this replica a shard ID of its own.
        if node.shard_id != shard_id || is_my_primary && self.myself().shard_id != shard_id {
            self.state.node_mut(&sender).expect("a member").shard_id = shard_id;
            if is_my_primary {
                self.state.myself_mut().shard_id = shard_id;
            }
            self.todo.note_node_change();
        }
    }

    /// Makes this cluster node a replica of `primary`: joins its shard, ends any failover attempt,
    /// starts replication and tells the other nodes.
    pub(super) fn follow(&mut self, primary: NodeId) {
        let shard_id = self.state.node(&primary).expect("a member").shard_id;
        let keeps_history = shard_id == self.myself().shard_id;
        if !keeps_history {
            self.state.migrating.clear();
            self.state.importing.clear();
            self.state.awaited_keys.clear();
            self.begin_copy();
            self.strays = StrayKeys::default();
            self.state.given = SlotSet::default();
        }
        let myself = self.state.myself_mut();
        myself.flags -= NodeFlags::PRIMARY | NodeFlags::MIGRATE_TO;
        myself.flags |= NodeFlags::REPLICA;
        myself.primary = Some(primary);
        myself.shard_id = shard_id;
        self.end_election();
        self.strays.forget_found();
        self.forget_inherited_imports();
        self.heir = None;
        self.pending_confirmation = None;
        self.needs_primary_ms = None;
        self.has_taken_over = false;
        self.primary_lost_data = false;
        self.todo.persist_slot_map();
        self.todo.broadcast = true;
        let named = self.named(primary);
        self.notice(format!("The slot map has changed. This node becomes a replica of {named}"));
        // Clients must be redirected before the data side refuses their writes, and without waiting
        // for the commands that delay its change of role.
        self.push(Action::SlotsChanged);
        self.follow_at_its_address(primary);
        self.end_manual_failover();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{Config, DataFacts};

    fn node(id: NodeId, flags: NodeFlags, shard_id: NodeId, primary: Option<NodeId>) -> Node {
        let mut node = Node::new(id, flags);
        node.shard_id = shard_id;
        node.primary = primary;
        node
    }

    /// Regression: a replica that starts with another shard ID than its primary's adopts the
    /// primary's.
    #[test]
    fn replica_adopts_the_shard_id_of_its_primary() {
        let [myself, primary] = [1, 2].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::REPLICA, myself, Some(primary)));
        state.insert(node(primary, NodeFlags::PRIMARY, primary, None));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.update_shard_id(primary, Some(primary));
        assert_eq!(machine.myself().shard_id, primary);
    }

    /// Regression: a replica leaves a primary that it already knew to be a replica.
    #[test]
    fn replica_does_not_keep_following_a_replica() {
        let [myself, old, new] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::REPLICA, old, Some(old)));
        state.insert(node(old, NodeFlags::REPLICA, old, Some(new)));
        state.insert(node(new, NodeFlags::PRIMARY, old, None));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        let header = Header { sender: old, primary: Some(new), ..machine.header() };
        assert!(machine.update_replica(old, new, &header));
        assert_eq!(machine.myself().primary, Some(new));
    }

    /// Regression: a heartbeat alone gave a replica its primary's slots, while it kept replicating.
    #[test]
    fn replica_takes_no_slots_from_a_primary_that_claims_to_follow_it() {
        let [myself, primary] = [1, 2].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::REPLICA, primary, Some(primary)));
        state.insert(node(primary, NodeFlags::PRIMARY, primary, None));
        state.assign(Slot::new(0).unwrap(), Some(primary));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        let header = Header { sender: primary, primary: Some(myself), ..machine.header() };
        assert!(!machine.update_replica(primary, myself, &header));
        assert_eq!(machine.myself().primary, Some(primary));
        assert_eq!(machine.myself().slots_len(), 0);
    }

    /// Regression: a primary that has lost its last slots becomes a replica even if the node that
    /// took them is failed over first.
    #[test]
    fn emptied_primary_follows_the_successor_of_the_node_that_took_its_slots() {
        let [myself, old, new] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::PRIMARY, myself, None));
        state.insert(node(old, NodeFlags::REPLICA, old, Some(new)));
        state.insert(node(new, NodeFlags::PRIMARY, old, None));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.heir = Some(old);
        machine.follow_heir(old, &Header { sender: old, primary: Some(new), ..machine.header() });
        machine.follow_heir(new, &Header { sender: new, primary: None, ..machine.header() });
        assert_eq!(machine.myself().primary, Some(new));
    }

    /// Regression: the same if that node is never heard of again.
    #[test]
    fn emptied_primary_follows_the_successor_of_a_dead_node_but_no_other_shard() {
        let [myself, old, new, other] =
            [1, 2, 3, 4].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::PRIMARY, myself, None));
        for (id, shard) in [(old, old), (new, old), (other, other)] {
            state.insert(node(id, NodeFlags::PRIMARY, shard, None));
        }
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.heir = Some(old);
        for (sender, expected) in [(other, None), (new, Some(new))] {
            let slots = Slot::new(0).into_iter().collect();
            machine.follow_heir(sender, &Header { sender, slots, ..machine.header() });
            assert_eq!(machine.myself().primary, expected);
        }
    }

    /// Regression: the successor could not commit its claim without this replica, which waited for
    /// that, because another shard had taken the former primary's last slot.
    #[test]
    fn replica_follows_an_unconfirmed_successor_but_no_other_shard() {
        let [myself, old, new, other] =
            [1, 2, 3, 4].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::REPLICA, old, Some(old)));
        for (id, shard) in [(old, old), (new, old), (other, other)] {
            state.insert(node(id, NodeFlags::PRIMARY, shard, None));
        }
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        for (sender, expected) in [(other, old), (new, new)] {
            machine.heir = Some(sender);
            let header = Header { sender, primary: None, is_unconfirmed: true, ..machine.header() };
            machine.follow_heir(sender, &header);
            assert_eq!(machine.myself().primary, Some(expected));
        }
    }

    /// Regression: a dead primary kept a slot that it had claimed without a commit, and with it a
    /// replica that its successor needed for a quorum.
    #[test]
    fn an_elected_successor_leaves_no_slot_with_the_former_primary() {
        let [myself, old, new] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let [inherited, uncommitted] = [0, 1].map(|number| Slot::new(number).unwrap());
        for has_slots in [false, true] {
            let mut state = ClusterState::new(node(myself, NodeFlags::REPLICA, old, Some(old)));
            state.insert(node(old, NodeFlags::PRIMARY, old, None));
            state.insert(node(new, NodeFlags::PRIMARY, old, None));
            state.assign(inherited, has_slots.then_some(new));
            state.assign(uncommitted, Some(old));
            let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
            let header = leader_header(&machine, new, 2);
            // The node has led a shard of its own before it joined this one.
            machine.handle_leader(new, new, &header);
            assert_eq!(machine.myself().primary, Some(old));
            machine.handle_leader(new, old, &header);
            assert_eq!(machine.myself().primary, Some(new));
            assert_eq!(machine.state.owner(uncommitted).unwrap().id, new);
            assert!(machine.disclaimed.contains(uncommitted));
        }
    }

    fn leader_header(machine: &Machine, sender: NodeId, config_epoch: u64) -> Header {
        let slots = machine.state.node(&sender).unwrap().slots().clone();
        Header { sender, primary: None, config_epoch, slots, is_elected: true, ..machine.header() }
    }

    /// Regression: a shard without slots kept two primaries, of which neither had a quorum.
    #[test]
    fn an_unelected_primary_without_slots_follows_a_leader_that_is_not_older() {
        let [myself, leader] = [1, 2].map(|number| NodeId::from_random([number; 20]));
        for (leader_epoch, expected) in [(6, None), (7, Some(leader)), (8, Some(leader))] {
            let mut state = ClusterState::new(node(myself, NodeFlags::PRIMARY, myself, None));
            state.myself_mut().config_epoch = 7;
            state.current_epoch = 8;
            state.insert(node(leader, NodeFlags::PRIMARY, myself, None));
            let facts = DataFacts { period: Some(2), ..DataFacts::default() };
            let mut machine = Machine::new(state, Config::default(), facts, 1, 0);
            let header = leader_header(&machine, leader, leader_epoch);
            machine.resolve_collision(leader, &header);
            machine.handle_leader(leader, myself, &header);
            assert_eq!(machine.myself().primary, expected, "epoch {leader_epoch}");
        }
    }

    /// Regression: a replica joined the source's shard when a refused migration's slots returned.
    #[test]
    fn a_synchronous_member_leaves_its_shard_only_as_or_with_its_leader() {
        let [myself, own, other] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let roles = [(NodeFlags::REPLICA, Some(own)), (NodeFlags::PRIMARY, None)];
        for (flags, primary) in roles {
            let mut state = ClusterState::new(node(myself, flags, own, primary));
            state.insert(node(own, NodeFlags::PRIMARY, own, None));
            state.insert(node(other, NodeFlags::PRIMARY, other, None));
            let facts = DataFacts { period: Some(2), ..DataFacts::default() };
            let config = Config { allow_replica_migration: true, ..Config::default() };
            let mut machine = Machine::new(state, config, facts, 1, 0);
            let header = Header { is_unconfirmed: false, ..leader_header(&machine, other, 9) };
            machine.heir = Some(other);
            machine.follow_heir(other, &header);
            assert_eq!(machine.myself().primary, primary);
            machine.handle_elected(1, 3, None);
            machine.follow_heir(other, &header);
            assert_eq!(machine.myself().primary, primary.or(Some(other)));
        }
    }

    /// Regression: an emptied primary that restarts follows the new owner, once that claims the slots.
    #[test]
    fn restarted_source_follows_the_owner_of_its_last_slots() {
        let [myself, target] = [1, 2].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::PRIMARY, myself, None));
        state.insert(node(target, NodeFlags::PRIMARY, target, None));
        let given: SlotSet = Slot::new(0).into_iter().collect();
        state.assign_all(&given, Some(target));
        state.given = given.clone();
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        for (slots, expected) in [(SlotSet::default(), None), (given, Some(target))] {
            machine.follow_heir(target, &Header { sender: target, slots, ..machine.header() });
            assert_eq!(machine.myself().primary, expected);
        }
    }

    /// Regression: a node that has changed its shard may leave its synchronous one, even if the new
    /// shard fails over before the first sync.
    #[test]
    fn a_change_of_shard_lasts_until_the_first_sync() {
        let [myself, old, new] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::PRIMARY, myself, None));
        for id in [old, new] {
            let mut primary = node(id, NodeFlags::PRIMARY, old, None);
            primary.ip = Some([127, 0, 0, 1].into());
            state.insert(primary);
        }
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        let keeps_history_with = |machine: &mut Machine, primary| {
            machine.follow(primary);
            std::iter::from_fn(|| machine.poll_action()).find_map(|action| match action {
                Action::Follow { keeps_history, .. } => Some(keeps_history),
                _ => None,
            })
        };
        assert_eq!(keeps_history_with(&mut machine, old), Some(false));
        assert_eq!(keeps_history_with(&mut machine, new), Some(false));
        machine.set_facts(1, DataFacts { in_step_ms: Some(1), ..DataFacts::default() });
        assert_eq!(keeps_history_with(&mut machine, old), Some(true));
    }

    /// Regression: migrating and importing slots follow a failover of the other shard, even if the
    /// former primary reports it first. ASK would otherwise keep sending clients to a replica.
    #[test]
    fn open_slots_follow_a_failover_that_the_former_primary_reports() {
        [false, true].into_iter().for_each(check_open_slots_follow);
    }

    fn check_open_slots_follow(is_successor_known: bool) {
        let [myself, old, new] = [1, 2, 3].map(|number| NodeId::from_random([number; 20]));
        let mut state = ClusterState::new(node(myself, NodeFlags::PRIMARY, myself, None));
        state.insert(node(old, NodeFlags::PRIMARY, old, None));
        state.insert(match is_successor_known {
            true => node(new, NodeFlags::PRIMARY, old, None),
            false => node(new, NodeFlags::REPLICA, old, Some(old)),
        });
        let [ours, theirs] = [0, 1].map(|number| Slot::new(number).unwrap());
        state.assign_all(&SlotSet::from_iter([ours]), Some(myself));
        state.assign_all(
            &SlotSet::from_iter([theirs]),
            Some(if is_successor_known { new } else { old }),
        );
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), 1, 0);
        machine.state.migrating.insert(ours, old);
        machine.state.importing.insert(theirs, old);

        let header =
            Header { sender: old, primary: Some(new), config_epoch: 5, ..machine.header() };
        assert!(machine.update_replica(old, new, &header));
        assert_eq!(machine.state.migrating.get(&ours), Some(&new));
        assert_eq!(machine.state.importing.get(&theirs), Some(&new));
    }
}
