//! Decides whether a cold value that a command has only read stays in memory.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::keyspace::keys::Caller;
use ringfort_core::maintenance::demotion::EarlierUse;
use ringfort_server::Scheduler;

use super::loading::Loaded;
use crate::node::Node;
use crate::worker::Worker;

/// If a running snapshot still needs a value that is in memory, a write must copy it, which takes
/// more memory. So reads may bring back only this fraction of `maxmemory` of such values per
/// snapshot.
const SNAPSHOT_FRACTION: u64 = 4;

impl<N: Node> Worker<N> {
    /// Keeps a value that has been read in memory, or returns it to its record.
    pub(super) fn settle(&mut self, mut value: Loaded, caller: Caller) {
        let bytes = value.record.id().bytes() as u64;
        let is_awaited = value.is_awaited_by_snapshot(self.keyspace_mut());
        let fits_snapshot = !is_awaited || self.has_snapshot_room(bytes);
        // A script could otherwise read the value any number of times while it holds its locks.
        let may_stay = fits_snapshot || caller.is_script;
        if !may_stay || !self.deserves_memory(&value, bytes) {
            value.record.mark_read();
            return value.put_back(self.keyspace_mut());
        }
        if !fits_snapshot {
            return self.keep_loaded(value);
        }
        // This frees the record, whose room a displaced value needs. The snapshot does not get it.
        drop(value);
        let tier = self.own_tier();
        tier.reads.count(|counters| counters.promotions += 1);
        if is_awaited {
            tier.shared.kept_for_snapshot_bytes.fetch_add(bytes, Relaxed);
        }
    }

    fn has_snapshot_room(&mut self, bytes: u64) -> bool {
        let bytes_max = match self.settings().maxmemory {
            0 => u64::MAX,
            maxmemory => maxmemory / SNAPSHOT_FRACTION,
        };
        self.own_tier().shared.kept_for_snapshot_bytes.load(Relaxed) + bytes <= bytes_max
    }

    fn deserves_memory(&mut self, value: &Loaded, bytes: u64) -> bool {
        let is_in_unit = self.is_inside();
        if self.settings().tier.is_eager && !is_in_unit {
            return false;
        }
        let threshold = self.own_tier().shared.threshold();
        let earlier = EarlierUse { access: value.access, was_read: value.record.was_read() };
        let is_hot = earlier.is_hot(threshold, &self.keyspace().settings, self.now().wall_ms);
        let tier = self.own_tier();
        if tier.backpressure.take_spare(bytes) {
            return true;
        }
        // A unit may well use the value again, but its values cannot be demoted while it runs.
        if is_in_unit {
            return tier.backpressure.take_excess(bytes);
        }
        if !is_hot || tier.is_resting() {
            return false;
        }
        // A full node stays at its limit, but the value's record makes room for another one.
        if tier.is_full() {
            return tier.backpressure.take_excess(bytes);
        }
        // Nothing delays readers, so they must not add to the excess for which writers wait.
        !tier.backpressure.is_over_limit()
    }
}
