//! Evicts cold keys before the tier is full, if `maxmemory-policy` allows eviction.
//!
//! A cache would otherwise always be full. The collector would then rewrite several bytes for each
//! new one, and hot values could hardly change places with cold ones.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::maintenance::eviction::Victims;

use super::SharedTier;
use crate::node::Node;
use crate::worker::Worker;

/// The node evicts this many times what it demotes, so that an excess shrinks.
const EVICTED_FACTOR: u64 = 2;

#[derive(Default)]
pub(super) struct CacheEviction {
    /// The bytes that this worker has yet to evict.
    due_bytes: u64,
}

impl CacheEviction {
    pub(super) fn is_evicting(&self) -> bool {
        self.due_bytes > 0
    }
}

impl SharedTier {
    pub(super) fn note_demoted(&self, bytes: u64) {
        if self.tier().cache_excess_bytes() > 0 {
            self.owed_eviction_bytes.fetch_add(EVICTED_FACTOR * bytes, Relaxed);
        }
    }
}

impl<N: Node> Worker<N> {
    /// Runs in every iteration. Reads cause demotions too, so only a write starts an eviction.
    pub(super) fn evict_cold_if_due(&mut self, has_written: bool) {
        let tier = self.own_tier();
        let owed_bytes = &tier.shared.owed_eviction_bytes;
        if has_written && owed_bytes.load(Relaxed) > 0 {
            tier.cache.due_bytes += owed_bytes.swap(0, Relaxed);
        }
        if tier.cache.is_evicting() {
            self.evict_due();
        }
    }

    fn evict_due(&mut self) {
        let tier = self.own_tier();
        // Other workers and deletions may have made room meanwhile.
        let bytes = tier.cache.due_bytes.min(tier.shared.tier().cache_excess_bytes());
        tier.cache.due_bytes = 0;
        if !self.is_cache() || self.pubsub().are_events_backlogged() {
            return;
        }
        if let Some(evicted_bytes) = self.evict_step(Victims::Cold, bytes as usize) {
            self.own_tier().cache.due_bytes = bytes.saturating_sub(evicted_bytes as u64);
        }
    }

    /// Whether the node may evict keys now.
    pub(super) fn is_cache(&self) -> bool {
        self.settings().maxmemory > 0
            && self.can_evict()
            && !self.keyspace().settings.writes_held
            && !self.leaves_memory_to_primary()
            && !N::is_data_partial(self)
    }
}
