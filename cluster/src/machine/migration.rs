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

/// The replicas of one primary that are neither `PFAIL` nor `FAIL`.
struct HealthyReplicas {
    count: usize,
    lowest_id: NodeId,
}

impl Machine {
    pub(super) fn check_replica_migration(&mut self) {
        let is_concerned = self.myself().is_replica() && self.config.allow_replica_migration;
        if !self.ticks.is_multiple_of(TICKS) || !is_concerned || self.state.health != Health::Ok {
            return;
        }
        let mut replicas: BTreeMap<NodeId, HealthyReplicas> = BTreeMap::new();
        for node in self.state.nodes().filter(|node| !node.is_suspect()) {
            if let Some(primary) = node.primary {
                let first = HealthyReplicas { count: 0, lowest_id: node.id };
                replicas.entry(primary).or_insert(first).count += 1;
            }
        }
        let Some(target) = self.orphan(&replicas) else { return };
        let Some(mine) = self.myself().primary.and_then(|id| replicas.get(&id)) else { return };
        let most = replicas.values().map(|healthy| healthy.count).max().unwrap_or(0);
        // If every spare replica moved, their own primaries could be left without one. So all nodes
        // choose the same replica: the one with the lowest ID in the largest shards.
        let largest = replicas.values().filter(|healthy| healthy.count == most);
        let chosen = largest.map(|healthy| healthy.lowest_id).min();
        if mine.count > self.config.migration_barrier
            && mine.count == most
            && most > 1
            && chosen == Some(self.my_id())
        {
            let named = self.named(target);
            self.notice(format!("Becoming a replica of {named}, which has no working replica"));
            self.follow(target);
        }
    }

    /// Returns a primary with slots that once had replicas and has had no healthy one for
    /// `ORPHANED_MS`, if any. The keys of `replicas` are the primaries that have healthy replicas.
    fn orphan(&mut self, replicas: &BTreeMap<NodeId, HealthyReplicas>) -> Option<NodeId> {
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
