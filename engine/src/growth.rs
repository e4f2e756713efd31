//! Decides how much a large write or a background task may add under `maxmemory`.

use ringfort_core::command::growth::GrowthLimit;
use ringfort_core::keyspace::view::MaxmemoryPolicy;

use crate::execute::CommandContext;
use crate::node::Node;
use crate::tier::WorkerTier;
use crate::worker::Worker;

/// An index may exceed `maxmemory` by this fraction, because its size varies when it is built
/// again.
const REBUILD_FRACTION: u64 = 16;

/// Whether a background task may add data under `maxmemory`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RoomToGrow {
    Free,
    /// Eviction or the tier is making room.
    Later,
    None,
}

impl<N: Node> Worker<N> {
    /// Returns the limit on what a command adds at once.
    pub(crate) fn growth_limit(&self, context: &CommandContext) -> GrowthLimit {
        let account = &self.shared().growth;
        let maxmemory = self.settings().maxmemory;
        let must_run = context.caller.is_primary || context.must_run;
        if maxmemory == 0 || must_run || self.leaves_memory_to_primary() {
            return GrowthLimit::new(account, usize::MAX);
        }
        let ledger = self.ledger();
        let mut kept_bytes = ledger.counted_bytes();
        if self.does_tier_prevent_eviction() || self.can_evict() {
            kept_bytes -= ledger.keys + ledger.indexes;
        }
        GrowthLimit::new(account, maxmemory.saturating_sub(kept_bytes) as usize)
    }

    /// Returns whether a background task, such as the scan for an index, may add data. If it may
    /// not, starts to make room. What it adds `is_restored` if it has fitted before.
    pub fn room_to_grow(&mut self, is_restored: bool) -> RoomToGrow {
        let maxmemory = self.settings().maxmemory;
        if maxmemory == 0 {
            return RoomToGrow::Free;
        }
        let ledger = self.ledger();
        let is_exempt = self.leaves_memory_to_primary();
        // Evicting cold keys frees so little that a new index would empty the tier. So no key is
        // evicted for it while the tier has room.
        let spares_tier =
            !is_restored && !is_exempt && self.tier().is_some_and(|tier| !tier.is_full());
        let limit_bytes = match spares_tier {
            true => maxmemory - self.margin_bytes() / 2,
            false => maxmemory + maxmemory / REBUILD_FRACTION,
        };
        if ledger.counted_bytes() - ledger.bytes_of_readers() <= limit_bytes {
            return RoomToGrow::Free;
        }
        if self.tier().is_some_and(WorkerTier::can_demote) {
            self.demote_if_due();
            return RoomToGrow::Later;
        }
        if is_exempt {
            return RoomToGrow::Free;
        }
        if spares_tier || !self.can_evict() {
            return RoomToGrow::None;
        }
        // An eviction that cannot run must not keep the worker awake.
        if self.may_evict_early() && !self.is_eviction_held() {
            self.cron_mut().request_eviction();
        }
        RoomToGrow::Later
    }

    pub(crate) fn can_evict(&self) -> bool {
        self.keyspace().settings.maxmemory_policy != MaxmemoryPolicy::NoEviction
            && !self.is_eviction_forbidden()
            && self.has_victims()
    }
}
