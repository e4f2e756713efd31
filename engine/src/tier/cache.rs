//! Evicts cold keys before the tier is full, if `maxmemory-policy` allows eviction.
//!
//! A cache would otherwise always be full. The collector would then rewrite several bytes for each
//! new one, and hot values could hardly change places with cold ones.

use ringfort_core::maintenance::eviction;
use ringfort_tier::Tier;

use crate::node::Node;
use crate::worker::Worker;

/// A worker evicts this many times what it demotes, so that an excess shrinks.
const EVICTED_FACTOR: u64 = 2;

#[derive(Default)]
pub(super) struct CacheEviction {
    /// The bytes that this worker should evict for its demotions.
    owed_bytes: u64,
    /// The worker's count of changes after its last check.
    seen_changes: u64,
}

impl CacheEviction {
    pub(super) fn note_demoted(&mut self, bytes: u64, tier: &Tier) {
        let owed_bytes = self.owed_bytes + EVICTED_FACTOR * bytes;
        self.owed_bytes = owed_bytes.min(tier.cache_excess_bytes());
    }
}

impl<N: Node> Worker<N> {
    /// Runs in every iteration. Reads cause demotions too, so it evicts only after a write.
    pub(super) fn evict_cold_if_due(&mut self) {
        let changes = self.keyspace().stats.dirty;
        let cache = &self.own_tier().cache;
        if cache.owed_bytes > 0 && changes != cache.seen_changes {
            self.evict_owed();
        }
        self.own_tier().cache.seen_changes = self.keyspace().stats.dirty;
    }

    fn evict_owed(&mut self) {
        let tier = self.own_tier();
        // Other workers and deletions may have made room meanwhile.
        let bytes = tier.cache.owed_bytes.min(tier.shared.tier().cache_excess_bytes());
        tier.cache.owed_bytes = 0;
        if !self.is_cache() || self.pubsub().are_events_backlogged() {
            return;
        }
        let evicted_bytes = self.evict_step(eviction::evict_cold, bytes as usize);
        if let Some(evicted_bytes) = evicted_bytes {
            self.own_tier().cache.owed_bytes = bytes.saturating_sub(evicted_bytes as u64);
        }
    }

    /// Whether the node may evict keys now.
    pub(super) fn is_cache(&self) -> bool {
        self.settings().maxmemory > 0
            && self.can_evict()
            && !self.is_eviction_held()
            && !self.leaves_memory_to_primary()
            && !N::is_data_partial(self)
    }
}
