//! Defines which memory counts against `maxmemory`.
//!
//! Allocated memory has two parts: the *dataset* (keys, values, their tables and their search
//! indexes) and the *overhead* (everything else, such as client buffers). Normally both count, as in
//! Redis.
//!
//! At times the overhead holds values that have left the dataset: a snapshot or a slot migration
//! has yet to send them, a long command is using them, or they are being freed in steps. Evicting a
//! key then frees nothing at first, so eviction would continue until the cache is empty. While any
//! worker *retains* values like this, the overhead counts only up to its previous size. This rule
//! covers every buffer without listing them.
//!
//! Some memory never counts, because evicting keys for it would gain nothing: running scripts,
//! queued invalidations and messages, input that the node has deferred, the tier's buffers,
//! and the replication log beyond the backlog.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::tracking::InFlightBytes;
use ringfort_store::{garbage, thread_dataset_bytes};

use crate::node::Node;
use crate::worker::Worker;

/// How many milliseconds a finished snapshot or slot migration still counts as running for
/// `maxmemory` accounting. Its last buffers are sent and freed later, partly by other threads.
const LINGER_MS: u64 = 300;

/// One worker's share of the node's memory. Any worker frees what another allocated, so a share may
/// be negative.
#[derive(Debug, Default)]
pub struct PublishedUse {
    dataset_bytes: AtomicI64,
    /// The worker's bytes outside the dataset, shifted left by one. The low bit is set while they
    /// may include removed values that are yet to be sent or freed. In one word, so that no reader
    /// sees such a value without the flag.
    overhead: AtomicI64,
}

impl PublishedUse {
    #[inline]
    fn store(&self, share: Sample) {
        self.dataset_bytes.store(share.dataset_bytes, Relaxed);
        self.overhead.store(share.overhead_bytes << 1 | i64::from(share.is_retaining), Relaxed);
    }

    fn add_to(&self, sum: &mut Sample) {
        let overhead = self.overhead.load(Relaxed);
        sum.dataset_bytes += self.dataset_bytes.load(Relaxed);
        sum.overhead_bytes += overhead >> 1;
        sum.is_retaining |= overhead & 1 == 1;
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    dataset_bytes: i64,
    overhead_bytes: i64,
    is_retaining: bool,
}

/// The memory that one worker has allocated, minus what it has freed and what never counts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OwnBytes {
    pub(crate) total: isize,
    pub(crate) dataset: isize,
}

/// A worker's private memory accounting state.
#[derive(Debug, Default)]
pub struct MemoryUse {
    /// The net growth of the stateful libraries' interpreter while it ran on this worker.
    pub stateful_libraries_bytes: isize,
    /// The baseline of the node's memory outside the dataset, sampled while no removed values were
    /// waiting to be sent or freed. While some are, only this much counts against `maxmemory`.
    /// `None` before the first sample.
    normal_overhead_bytes: Cell<Option<i64>>,
    /// For `maxmemory` accounting, a snapshot or slot migration counts as running until this time
    /// on the monotonic clock.
    transfers_until_ms: Cell<u64>,
    /// Each long command has a clone while it computes or frees values, which it retains so long.
    pub jobs: Arc<()>,
    /// The size of the entries that long writes have taken out of the databases, less that of the
    /// copies that units read.
    pub job_entry_bytes: isize,
}

/// The node's memory in bytes, split by whether it counts against `maxmemory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccountedMemory {
    pub counted_bytes: u64,
    /// The part of that in keys, values, tables and indexes.
    pub dataset_bytes: u64,
    /// The growth of memory outside the dataset since workers began to retain removed values, for
    /// example for a snapshot. It does not count against `maxmemory`.
    pub retained_bytes: u64,
    /// The bytes of the replication log that are kept for lagging replicas, beyond the backlog.
    pub lagging_log_bytes: u64,
}

impl MemoryUse {
    fn account(&self, node: Sample, log_bytes: u64, backlog_bytes: u64) -> AccountedMemory {
        let overhead_bytes = match self.normal_overhead_bytes.get() {
            Some(normal_bytes) if node.is_retaining => {
                // The normal overhead only falls now, or retained values would count in place of
                // buffers that have drained. It does not follow below zero: a COPY causes that, as
                // the dataset counts shared parts twice, and the sharing may end at any time.
                let lowest_bytes = normal_bytes.min(node.overhead_bytes.max(0));
                self.normal_overhead_bytes.set(Some(lowest_bytes));
                normal_bytes.min(node.overhead_bytes)
            }
            _ => {
                self.normal_overhead_bytes.set(Some(node.overhead_bytes));
                node.overhead_bytes
            }
        };
        let counted_bytes = (node.dataset_bytes + overhead_bytes).max(0) as u64;
        AccountedMemory {
            counted_bytes: counted_bytes + log_bytes.min(backlog_bytes),
            dataset_bytes: node.dataset_bytes.max(0) as u64,
            retained_bytes: (node.overhead_bytes - overhead_bytes) as u64,
            lagging_log_bytes: log_bytes.saturating_sub(backlog_bytes),
        }
    }
}

impl<N: Node> Worker<N> {
    #[inline]
    pub(crate) fn own_bytes(&self) -> OwnBytes {
        let uncounted_bytes = InFlightBytes::thread_bytes()
            + self.server().connections().deferred_input_bytes() as isize
            + self.scripts().memory_bytes() as isize
            + self.tier().map_or(0, |tier| tier.reads().buffer_bytes() as isize)
            + self.memory_use().stateful_libraries_bytes;
        OwnBytes {
            total: ringfort_heap::thread_bytes() - uncounted_bytes,
            dataset: thread_dataset_bytes() + self.memory_use().job_entry_bytes,
        }
    }

    /// Publishes this worker's memory use to the other workers. Runs at the end of each event loop
    /// iteration.
    #[inline]
    pub fn publish_memory_use(&self) {
        let (state, now_ms) = (self.memory_use(), self.server().now().mono_ms());
        if N::holds_snapshot_data(self) || N::is_exporting(self) {
            state.transfers_until_ms.set(now_ms + LINGER_MS);
        }
        let own = self.own_bytes();
        self.shared().workers[self.server().id()].memory.store(Sample {
            dataset_bytes: own.dataset as i64,
            overhead_bytes: (own.total - own.dataset) as i64,
            is_retaining: now_ms < state.transfers_until_ms.get()
                || Arc::strong_count(&state.jobs) > 1
                || garbage::pending() > 0
                || !self.cron().detached.is_empty(),
        });
    }

    /// Sums up the node's memory for `maxmemory`. This worker's share is current; the others' are
    /// as of their last sum or iteration.
    #[inline]
    pub fn account_memory(&self) -> AccountedMemory {
        self.publish_memory_use();
        let mut node = Sample::default();
        self.shared().workers.iter().for_each(|worker| worker.memory.add_to(&mut node));
        // A cluster's control thread holds no keys.
        let control = self.shared().server.workers[self.shared().workers.len()..].iter();
        let queued_bytes = || self.shared().bus_message_bytes.load(Relaxed) as i64;
        node.overhead_bytes +=
            control.map(|thread| thread.memory_bytes.load(Relaxed) - queued_bytes()).sum::<i64>();
        node.overhead_bytes += ringfort_heap::bytes_of_other_threads() as i64;
        node.overhead_bytes -= self.tier().map_or(0, |it| it.shared().tier().buffer_bytes() as i64);
        let index_bytes = N::index_bytes(self);
        node.dataset_bytes += index_bytes;
        node.overhead_bytes -= index_bytes;
        let backlog_bytes = self.settings().backlog_bytes;
        let log = &self.shared().log;
        node.overhead_bytes -= log.header_bytes() as i64;
        self.memory_use().account(node, log.memory_bytes(), backlog_bytes)
    }

    pub fn counted_memory_bytes(&self) -> u64 {
        self.account_memory().counted_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(dataset_bytes: i64, overhead_bytes: i64, is_retaining: bool) -> Sample {
        Sample { dataset_bytes, overhead_bytes, is_retaining }
    }

    #[test]
    fn overhead_growth_is_not_counted_while_values_are_retained() {
        let state = MemoryUse::default();
        let account = |node| {
            let accounted = state.account(node, 0, 0);
            (accounted.counted_bytes, accounted.retained_bytes)
        };
        assert_eq!(account(sample(100, 10, false)), (110, 0));
        assert_eq!(account(sample(70, 40, true)), (80, 30));
        assert_eq!(account(sample(100, 40, true)), (110, 30));
        assert_eq!(account(sample(100, 5, true)), (105, 0));
        assert_eq!(account(sample(100, 40, true)), (105, 35));
        assert_eq!(account(sample(200, -60, true)), (140, 0));
        assert_eq!(account(sample(100, 40, true)), (100, 40));
        assert_eq!(account(sample(100, 40, false)), (140, 0));
    }

    #[test]
    fn the_log_counts_up_to_the_backlog() {
        let accounted = MemoryUse::default().account(sample(100, 0, false), 50, 20);
        assert_eq!((accounted.counted_bytes, accounted.lagging_log_bytes), (120, 30));
    }

    #[test]
    fn a_negative_share_keeps_its_sign_and_its_flag() {
        for is_retaining in [false, true] {
            let (published, mut sum) = (PublishedUse::default(), sample(10, 10, false));
            published.store(sample(-3, -7, is_retaining));
            published.add_to(&mut sum);
            assert_eq!((sum.dataset_bytes, sum.overhead_bytes), (7, 3));
            assert_eq!(sum.is_retaining, is_retaining);
        }
    }
}
