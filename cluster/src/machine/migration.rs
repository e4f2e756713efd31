//! Replica migration: a primary that has lost all its replicas gets one from a primary that has
//! spare ones.

use std::collections::BTreeMap;

use super::Machine;
use crate::id::NodeId;
use crate::message::NodeFlags;
use crate::state::Health;

/// The number of cluster timer ticks between checks for primaries without replicas, for replica
/// migration.
const TICKS: u64 = 10;

/// How long a primary must be without replicas before it gets one. After a failover, the other
/// replicas need a moment to announce their new primary.
const ORPHANED_MS: u64 = 5000;

impl Machine {
    pub(super) fn check_replica_migration(&mut self) {
        let is_concerned = self.myself().is_replica() && self.config.allow_replica_migration;
        if !self.ticks.is_multiple_of(TICKS) || !is_concerned || self.state.health != Health::Ok {
            return;
        }
        // For each primary, the number of healthy replicas and the lowest ID among them.
        let mut replicas: BTreeMap<NodeId, (usize, NodeId)> = BTreeMap::new();
        for node in self.state.nodes().filter(|node| !node.is_suspect()) {
            if let Some(primary) = node.primary {
                replicas.entry(primary).or_insert((0, node.id)).0 += 1;
            }
        }
        let Some(target) = self.orphan(&replicas) else { return };
        let Some(mine) = self.myself().primary.and_then(|id| replicas.get(&id)) else { return };
        let most = replicas.values().map(|(count, _)| *count).max().unwrap_or(0);
        let spared =
            replicas.values().filter(|(count, _)| *count == most).map(|(_, first)| *first).min();
        if mine.0 > self.config.migration_barrier
            && mine.0 == most
            && most > 1
            && spared == Some(self.my_id())
        {
            self.notice(format!("Becoming a replica of {target}, which has no working replica"));
            self.follow(target);
        }
    }

    /// Returns a primary with slots that once had replicas and has had no healthy one for
    /// `ORPHANED_MS`, if any. The keys of `replicas` are the primaries that have healthy replicas.
    fn orphan(&mut self, replicas: &BTreeMap<NodeId, (usize, NodeId)>) -> Option<NodeId> {
        let mut found = None;
        for (node, peer) in self.state.nodes().zip(self.peers.values_mut()) {
            let is_orphan = node.may_vote()
                && !node.has_failed()
                && node.flags.contains(NodeFlags::MIGRATE_TO)
                && !replicas.contains_key(&node.id);
            peer.orphaned_ms = is_orphan.then(|| peer.orphaned_ms.unwrap_or(self.now_ms));
            if peer.orphaned_ms.is_some_and(|since_ms| self.now_ms - since_ms > ORPHANED_MS) {
                found = found.or(Some(node.id));
            }
        }
        found
    }
}
