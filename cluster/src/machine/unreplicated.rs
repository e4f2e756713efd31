//! Makes the source of a slot migration keep its keys until the target's replicas have them.
//!
//! An asynchronous target serves accepted slots at once, although it may have the only copy in its
//! shard. So its heartbeats stay unconfirmed until its replicas have the keys too. If it fails
//! meanwhile, the slots can return to the source (see `awaited_keys`): from a successor that lacks
//! the keys, or from the target itself if it restarts without them.

use super::Machine;
use crate::id::NodeId;
use crate::message::NodeFlags;
use crate::slots::SlotSet;
use crate::state::{ClusterState, Node, UnreplicatedImport};

/// How many node timeouts the source keeps its keys for a replica of the target. By default, a
/// replica whose link is down for longer is about to be too outdated to take over.
const TIMEOUTS_FOR_REPLICATION: u64 = 10;

/// Withholds the unreplicated slots of a node that starts, until its data shows that it has their
/// keys.
pub(super) fn await_keys_at_start(state: &mut ClusterState) {
    for (source, import) in state.unreplicated.clone() {
        let slots = import.slots.within(state.myself().slots());
        if !slots.is_empty() {
            let awaited = state.awaited_keys.entry(source).or_default();
            *awaited = awaited.with(&slots);
        }
    }
}

impl Machine {
    /// Starts to wait for the replicas that lack the keys of an accepted migration, if any do.
    pub(super) fn wait_for_replicas(&mut self, source: NodeId, import: UnreplicatedImport) {
        self.state.unreplicated.insert(source, import);
        self.unreplicated_ms = Some(self.now_ms);
        if self.replica_without_keys().is_none() {
            self.forget_unreplicated();
        }
    }

    /// Serves the unreplicated slots whose keys have survived a restart, and resumes the wait for
    /// them. The others stay awaited. `filled` has the slots that have keys on this node.
    pub(super) fn check_unreplicated_keys(&mut self, filled: &SlotSet) {
        for (source, import) in self.state.unreplicated.clone() {
            // Returning the slots would undo any later writes that the data has, which may have
            // deleted all the keys. After a crash, an AOF does not show its last offset.
            let has_keys = !import.slots.within(filled).is_empty();
            if has_keys || self.facts.offset >= import.offset || self.config.has_aof {
                self.stop_awaiting_keys(&import.slots);
                self.unreplicated_ms = Some(self.now_ms);
            } else {
                self.warning(format!(
                    "The restart has lost the keys of the migrated slots {:?}. They are not served \
                     until the shard of {} answers, which may still have the keys",
                    import.slots,
                    self.named(source)
                ));
                self.state.unreplicated.remove(&source);
                self.todo.write = true;
            }
        }
    }

    /// Lets the sources delete their keys once the replicas have them, or have taken too long.
    pub(super) fn review_unreplicated_import(&mut self) {
        let Some(since_ms) = self.unreplicated_ms else { return };
        if let Some(replica) = self.replica_without_keys() {
            if self.now_ms <= since_ms + TIMEOUTS_FOR_REPLICATION * self.config.node_timeout_ms {
                return;
            }
            self.warning(format!(
                "Replica {} has not received the keys of migrated slots. They will be lost if it \
                 takes over, because their source now deletes them",
                self.named(replica)
            ));
        }
        self.forget_unreplicated();
        self.todo.broadcast = true;
    }

    pub(super) fn forget_unreplicated(&mut self) {
        self.todo.write |= !self.state.unreplicated.is_empty();
        self.state.unreplicated.clear();
        self.unreplicated_ms = None;
    }

    fn replica_without_keys(&self) -> Option<NodeId> {
        self.state.nodes().find(|node| self.lacks_imported_keys(node)).map(|node| node.id)
    }

    /// Whether `node` is a replica that could take over without the keys of an accepted migration.
    /// That includes one at offset 0, which may have a copy of an empty primary, or be about to
    /// finish a sync that began before the migration.
    pub(super) fn lacks_imported_keys(&self, node: &Node) -> bool {
        self.state.unreplicated.values().any(|import| node.offset < import.offset)
            && node.primary == Some(self.my_id())
            && !node.has_failed()
            && !node.flags.contains(NodeFlags::NO_FAILOVER)
    }
}
