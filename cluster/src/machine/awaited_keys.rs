//! Keeps a replica of an asynchronous shard from serving migrated slots without their keys.
//!
//! A replica learns of its primary's new slots from the cluster bus, but gets their keys from the
//! replication stream, which may be behind or broken. If it took over and confirmed that claim, the
//! source would delete the only copy. So the replica *awaits* the keys until its stream shows the
//! end of the import, or reaches the offset of a heartbeat with the claim.
//!
//! A replica that takes over meanwhile inherits the slots, so that the failed primary keeps none.
//! But it does not serve them, its heartbeats are unconfirmed, and it asks the source's shard:
//!
//! - If that shard still has keys, this node gives the slots up. The source takes them back, as
//!   after any withdrawn claim (see `slot_grants` and `strays`).
//! - Otherwise no better copy is left, and this node serves the slots.
//!
//! The target makes the second case rare: its heartbeats stay unconfirmed, and so the source keeps
//! its keys, until the replicas have them too (see `unreplicated`).
//!
//! A synchronous shard needs none of this, because its log has its slots (see `logged_slots`).

use std::collections::BTreeMap;

use ringfort_resp::slot::Slot;

use super::Machine;
use crate::id::NodeId;
use crate::message::Header;
use crate::slots::SlotSet;
use crate::state::Node;

/// What a node knows about its primary's imports, besides the awaited slots in nodes.conf.
#[derive(Debug, Default)]
pub(super) struct InheritedImports {
    /// The last import from each source. Earlier ones cannot return, because a source hands over no
    /// slots until it has deleted the keys of its previous migration.
    latest: BTreeMap<NodeId, ClaimedImport>,
    /// The slots whose import the stream has completed before the bus has brought the claim.
    unclaimed: SlotSet,
    /// Whether this primary has applied all that it has received of its predecessor's stream.
    has_applied_stream: bool,
}

#[derive(Debug)]
struct ClaimedImport {
    slots: SlotSet,
    /// The primary's replication offset in its first heartbeat with the claim, which is past all
    /// imported keys. `None` if only other nodes have reported the claim.
    offset: Option<u64>,
}

impl Machine {
    /// Tells a replica that its stream has delivered all keys that its primary imported to `slots`.
    pub fn import_streamed(&mut self, now_ms: u64, slots: &SlotSet) {
        self.advance_to(now_ms);
        let claimed = self.my_primary().unwrap_or(self.myself()).slots().clone();
        self.inherited.unclaimed = self.inherited.unclaimed.with(&slots.without(&claimed));
        self.stop_awaiting_keys(slots);
        self.settle();
    }

    /// Notes that `claimant` is about to become the owner of `slots`.
    pub(super) fn note_new_owner(&mut self, claimant: NodeId, slots: &SlotSet) {
        let streamed = self.inherited.unclaimed.within(slots);
        self.inherited.unclaimed = self.inherited.unclaimed.without(slots);
        if !self.is_in_own_shard(claimant) {
            return self.stop_awaiting_keys(slots);
        }
        let is_asynchronous_replica = self.myself().is_replica() && !self.facts.is_synchronous();
        if !is_asynchronous_replica || !self.may_be_ringfort(claimant) {
            return;
        }
        // Two kinds of slots need no wait. If the shard takes back its own slots, this node still
        // has their keys. The keys of a migrating or importing slot move one by one, so its source
        // keeps no copy to fall back on.
        let foreign = slots.without(self.strays.lost());
        let imported: SlotSet = foreign.iter().filter(|slot| !self.is_open(*slot)).collect();
        for (source, slots) in self.state.split_by_owner(&imported) {
            let Some(source) = source else { continue };
            if self.is_in_own_shard(source) || !self.may_be_ringfort(source) {
                continue;
            }
            self.set_awaited(source, slots.without(&streamed));
            self.inherited.latest.insert(source, ClaimedImport { slots, offset: None });
        }
    }

    /// Whether node `id` could take part in an atomic slot migration, which only Ringfort nodes do.
    /// A node's kind is unknown until it has sent a message.
    fn may_be_ringfort(&self, id: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.is_ringfort || peer.answered_ms.is_none())
    }

    /// Handles a heartbeat of the primary `sender`, whose claims have been applied.
    pub(super) fn update_awaited_keys(&mut self, sender: NodeId, header: &Header) {
        if self.myself().primary == Some(sender) {
            return self.note_claims_of_primary(header);
        }
        // A message from before this node's promotion may even predate the migration, so it does
        // not show whether the source still has the keys.
        if self.myself().is_replica() || header.current_epoch < self.myself().config_epoch {
            return;
        }
        let sources: Vec<NodeId> = self.state.awaited_keys.keys().copied().collect();
        for source in sources {
            if self.speaks_for(sender, source) {
                self.handle_answer_of_source(source, sender, header);
            }
        }
    }

    /// Learns from a heartbeat of this replica's primary at which offset the imported keys are
    /// complete, or that the primary has withdrawn its claim.
    fn note_claims_of_primary(&mut self, header: &Header) {
        let Some(primary) = self.my_primary() else { return };
        if header.config_epoch < primary.config_epoch {
            return;
        }
        let owned = primary.slots().clone();
        // After a restart or a failover, an unconfirmed primary may lack the keys as well.
        if !header.is_unconfirmed {
            for (source, slots) in &self.state.awaited_keys {
                let import = ClaimedImport { slots: slots.clone(), offset: None };
                self.inherited.latest.entry(*source).or_insert(import);
            }
        }
        let mut withdrawn = Vec::new();
        for (source, import) in &mut self.inherited.latest {
            let slots = import.slots.within(&owned);
            if !slots.without(&header.slots).is_empty() {
                // The primary deletes the keys, but stays the owner until the source claims them.
                import.offset = None;
                withdrawn.push((*source, slots));
            } else if import.offset.is_none() && !header.is_returning {
                import.offset = Some(header.offset);
            }
        }
        for (source, slots) in withdrawn {
            self.set_awaited(source, slots);
        }
        self.note_streamed_offset();
    }

    /// Stops awaiting the keys that precede this replica's offset.
    pub(super) fn note_streamed_offset(&mut self) {
        if self.state.awaited_keys.is_empty() || self.myself().is_primary() {
            return;
        }
        let applied = self.offset();
        let awaited_len = self.state.awaited_keys.len();
        let latest = &self.inherited.latest;
        self.state.awaited_keys.retain(|source, _| {
            let needed = latest.get(source).and_then(|import| import.offset);
            needed.is_none_or(|needed| applied < needed)
        });
        self.todo.write |= self.state.awaited_keys.len() != awaited_len;
    }

    /// Forgets the former primary's offsets and stream, because this node's role or primary
    /// changes. A new primary awaits only the keys of slots that it has inherited.
    pub(super) fn forget_inherited_imports(&mut self) {
        self.inherited = InheritedImports::default();
        if self.myself().is_primary() {
            let foreign = self.awaited_slots().without(self.myself().slots());
            self.stop_awaiting_keys(&foreign);
        }
    }

    /// Notes that the data side has finished its promotion or its load, so no more keys arrive.
    pub(super) fn note_end_of_stream(&mut self) {
        self.inherited.has_applied_stream = true;
    }

    /// Returns this node's own slots that it must not serve, because it may lack their keys.
    pub(super) fn slots_without_keys(&self) -> SlotSet {
        if self.state.awaited_keys.is_empty() {
            return SlotSet::default();
        }
        self.awaited_slots().within(self.myself().slots())
    }

    fn awaited_slots(&self) -> SlotSet {
        self.state.awaited_keys.values().fold(SlotSet::default(), |all, slots| all.with(slots))
    }

    /// Whether `node` must be pinged ahead of schedule, because this primary needs its answer.
    pub(super) fn asks_about_awaited_keys(&self, node: &Node) -> bool {
        let mut sources = self.state.awaited_keys.keys();
        sources.any(|source| self.myself().is_primary() && self.speaks_for(node.id, *source))
    }

    /// Whether node `id` is the latest primary of the shard of `source`.
    fn speaks_for(&self, id: NodeId, source: NodeId) -> bool {
        let shard_id = self.shard_of(source);
        self.shard_of(id) == shard_id && self.latest_primary_of(shard_id) == Some(id)
    }

    /// Serves or returns the slots from `source` whose keys this primary awaits. `sender` is the
    /// latest primary of the source's shard.
    fn handle_answer_of_source(&mut self, source: NodeId, sender: NodeId, header: &Header) {
        let Some(awaited) = self.state.awaited_keys.get(&source).cloned() else { return };
        let claimed = awaited.within(self.myself().slots());
        let taken_back = awaited.within(&header.slots);
        // A sender that still claims the slots has not heard of this node's claim, so its heartbeat
        // is no answer yet.
        if !claimed.within(&taken_back).is_empty() {
            return;
        }
        self.disclaimed = self.disclaimed.without(&taken_back);
        self.stop_awaiting_keys(&taken_back);
        // A restarted primary may have a replica that has the keys, and later writes to them.
        let may_return = self.inherited.has_applied_stream && self.feeds_replicas();
        if !header.keeps_lost_keys {
            self.accept_without_keys(source);
        } else if !claimed.is_empty() && may_return {
            let text = format!(
                "Returning {} slots to {sender}, because their keys have not reached this node",
                claimed.len()
            );
            self.warning(text);
            self.return_slots(&claimed, sender);
        }
    }

    /// Ends the wait for sources that cannot take slots back: those that have left the cluster, or
    /// have joined this shard.
    pub(super) fn check_awaited_keys(&mut self) {
        let sources: Vec<NodeId> = self.state.awaited_keys.keys().copied().collect();
        for source in sources {
            let is_gone = self.state.node(&source).is_none() || self.is_in_own_shard(source);
            if is_gone && self.myself().is_primary() {
                self.accept_without_keys(source);
            }
        }
    }

    /// Serves the awaited slots from `source` with whatever keys this node has. This node may
    /// already have returned some, because the source reported keys that turned out to be of other
    /// slots. No node would serve those, so it claims them again.
    fn accept_without_keys(&mut self, source: NodeId) {
        let Some(awaited) = self.state.awaited_keys.get(&source).cloned() else { return };
        let source_shard = self.shard_of(source);
        let is_unserved = |slot: &Slot| match self.state.owner(*slot) {
            Some(owner) => owner.shard_id == source_shard && !self.is_in_own_shard(owner.id),
            None => true,
        };
        let unserved: SlotSet = awaited.iter().filter(is_unserved).collect();
        let text = format!(
            "The shard of {source} has no keys of the slots {awaited:?} left. This node may have \
             missed some of them"
        );
        self.warning(text);
        self.set_awaited(source, SlotSet::default());
        if !unserved.is_empty() {
            self.reclaim(&unserved);
        }
    }

    pub(super) fn stop_awaiting_keys(&mut self, slots: &SlotSet) {
        for (source, awaited) in self.state.awaited_keys.clone() {
            self.set_awaited(source, awaited.without(slots));
        }
    }

    fn set_awaited(&mut self, source: NodeId, slots: SlotSet) {
        let before = self.state.awaited_keys.get(&source).cloned().unwrap_or_default();
        if before == slots {
            return;
        }
        if slots.is_empty() {
            self.state.awaited_keys.remove(&source);
        } else {
            self.state.awaited_keys.insert(source, slots);
        }
        self.todo.write = true;
        if self.myself().is_primary() {
            self.todo.slots_changed = true;
            self.todo.broadcast = true;
        }
    }
}
