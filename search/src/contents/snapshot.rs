//! Estimates the memory that a snapshot of an index keeps after the index has moved on.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::Contents;

/// The count of removals of an index that has been dropped.
pub(crate) const ALL_REMOVED: u64 = u64::MAX;

/// The size of a snapshot, and the index's count of removals then and now.
pub(crate) struct SnapshotCost {
    bytes: usize,
    documents: u64,
    removals_before: u64,
    removal_counter: Arc<AtomicU64>,
}

impl SnapshotCost {
    pub fn of(contents: &Contents) -> SnapshotCost {
        let statistics = contents.statistics();
        SnapshotCost {
            bytes: statistics.memory_bytes() + statistics.shared_value_bytes,
            documents: statistics.documents as u64,
            removals_before: statistics.removals,
            removal_counter: contents.removal_counter(),
        }
    }

    pub fn is_index_dropped(&self) -> bool {
        self.removal_counter.load(Relaxed) == ALL_REMOVED
    }

    /// Returns the bytes that only the snapshot keeps, if each removal since has been of another of
    /// its documents, and those are of average size.
    pub fn outdated_bytes(&self) -> usize {
        let removals = self.removal_counter.load(Relaxed).saturating_sub(self.removals_before);
        let average_bytes = self.bytes / self.documents.max(1) as usize;
        removals.min(self.documents) as usize * average_bytes
    }
}
