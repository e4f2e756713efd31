//! Defines which memory counts against `maxmemory`.
//!
//! Allocated memory has two parts: the *dataset* (keys, values and their tables) and the *overhead*
//! (everything else, such as client buffers). Normally both count, as in Redis.
//!
//! At times the overhead holds values that have left the dataset: a snapshot or a slot migration
//! has yet to send them, a long command is using them, or they are being freed in steps. Evicting a
//! key then frees nothing at first, so eviction would continue until the cache is empty. While any
//! worker *retains* values like this, the overhead counts only up to its previous size. This rule
//! covers every buffer without listing them.
//!
//! Some memory never counts, because evicting keys for it would gain nothing: running scripts,
//! queued invalidations and messages, input that waits for its turn or a lock, and the replication
//! log beyond the backlog.
//!
//! A worker adds its changes to the node's sum only once they exceed its **allowance**, and
//! periodically. A write therefore reads one cache line, which rarely changes.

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

/// All allowances together are at most this fraction of `maxmemory`.
const ALLOWANCES_PER_MAXMEMORY: u64 = 1024;
const ALLOWANCE_BYTES_MAX: u64 = 64 << 10;

/// The bits that count the workers which retain values.
const RETAINING_BITS: u32 = 10;

/// The sum of the workers' published shares of the node's memory. Any worker frees what another
/// allocated, so a share may be negative.
#[derive(Debug, Default)]
pub struct PublishedUse {
    dataset_bytes: AtomicI64,
    /// The bytes outside the dataset, shifted left by [`RETAINING_BITS`]. Those count the shares that
    /// may include removed values that are yet to be sent or freed. In one word, so that no reader
    /// sees such a value without the count.
    overhead: AtomicI64,
}

impl PublishedUse {
    fn replace(&self, old: Sample, new: Sample) {
        let word = |it: Sample| it.overhead_bytes << RETAINING_BITS | i64::from(it.is_retaining);
        self.dataset_bytes.fetch_add(new.dataset_bytes - old.dataset_bytes, Relaxed);
        self.overhead.fetch_add(word(new) - word(old), Relaxed);
    }

    fn load(&self) -> Sample {
        let overhead = self.overhead.load(Relaxed);
        Sample {
            dataset_bytes: self.dataset_bytes.load(Relaxed),
            overhead_bytes: overhead >> RETAINING_BITS,
            is_retaining: overhead & ((1 << RETAINING_BITS) - 1) != 0,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sample {
    dataset_bytes: i64,
    overhead_bytes: i64,
    is_retaining: bool,
}

/// A worker's private memory accounting state.
#[derive(Debug, Default)]
pub struct MemoryUse {
    /// This worker's part of [`PublishedUse`].
    published: Cell<Sample>,
    /// How far its share may differ from that. Renewed by [`Worker::publish_memory_use`].
    allowance_bytes: Cell<u64>,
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
    /// The size of the entries that long writes have taken out of the databases.
    pub job_entry_bytes: isize,
}

/// The node's memory in bytes, split by whether it counts against `maxmemory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccountedMemory {
    pub counted_bytes: u64,
    /// The growth of memory outside the dataset since workers began to retain removed values, for
    /// example for a snapshot. It does not count against `maxmemory`.
    pub retained_bytes: u64,
    /// The bytes of the replication log that are kept for lagging replicas, beyond the backlog.
    pub lagging_log_bytes: u64,
}

impl MemoryUse {
    /// Has every change published until the allowance is renewed, as `maxmemory` may have changed.
    pub(crate) fn end_allowance(&self) {
        self.allowance_bytes.set(0);
    }

    /// Publishes the worker's `share` if it has changed by more than `allowance_bytes`. Returns the
    /// change of the dataset and the overhead that stays unpublished.
    #[inline]
    fn publish(&self, node: &PublishedUse, share: Sample, allowance_bytes: u64) -> (i64, i64) {
        let published = self.published.get();
        let dataset = share.dataset_bytes - published.dataset_bytes;
        let overhead = share.overhead_bytes - published.overhead_bytes;
        if dataset.unsigned_abs() + overhead.unsigned_abs() <= allowance_bytes
            && share.is_retaining == published.is_retaining
        {
            return (dataset, overhead);
        }
        node.replace(self.published.replace(share), share);
        (0, 0)
    }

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
            retained_bytes: (node.overhead_bytes - overhead_bytes) as u64,
            lagging_log_bytes: log_bytes.saturating_sub(backlog_bytes),
        }
    }
}

impl<N: Node> Worker<N> {
    /// Publishes this worker's exact memory use to the other workers, and renews its allowance.
    pub fn publish_memory_use(&self) {
        let allowance_bytes = match self.settings().maxmemory {
            0 => u64::MAX,
            limit => limit / ALLOWANCES_PER_MAXMEMORY / self.shared().workers.len() as u64,
        };
        self.memory_use().allowance_bytes.set(allowance_bytes.min(ALLOWANCE_BYTES_MAX));
        self.memory_use().publish(&self.shared().memory, self.own_share(), 0);
    }

    /// Publishes this worker's memory use if it has changed by more than its allowance. Runs at the
    /// end of each event loop iteration. Returns the same as [`MemoryUse::publish`].
    #[inline]
    pub(crate) fn publish_large_memory_change(&self) -> (i64, i64) {
        let state = self.memory_use();
        state.publish(&self.shared().memory, self.own_share(), state.allowance_bytes.get())
    }

    #[inline]
    fn own_share(&self) -> Sample {
        let (state, now_ms) = (self.memory_use(), self.server().now().mono_ms());
        if N::holds_snapshot_data(self) || N::is_exporting(self) {
            state.transfers_until_ms.set(now_ms + LINGER_MS);
        }
        let dataset_bytes = thread_dataset_bytes() + state.job_entry_bytes;
        let uncounted_bytes = InFlightBytes::thread_bytes()
            + self.server().connections().deferred_input_bytes() as isize
            + self.scripts().memory_bytes() as isize
            + state.stateful_libraries_bytes;
        Sample {
            dataset_bytes: dataset_bytes as i64,
            overhead_bytes: (ringfort_heap::thread_bytes() - dataset_bytes - uncounted_bytes)
                as i64,
            is_retaining: now_ms < state.transfers_until_ms.get()
                || Arc::strong_count(&state.jobs) > 1
                || garbage::pending() > 0
                || !self.cron().detached.is_empty(),
        }
    }

    /// Sums up the node's memory for `maxmemory`. This worker's share is current; the others' are
    /// within their allowances.
    #[inline]
    pub fn account_memory(&self) -> AccountedMemory {
        let (dataset_bytes, overhead_bytes) = self.publish_large_memory_change();
        let mut node = self.shared().memory.load();
        node.dataset_bytes += dataset_bytes;
        node.overhead_bytes += overhead_bytes;
        // A cluster's control thread holds no keys.
        let control = self.shared().server.workers[self.shared().workers.len()..].iter();
        let queued_bytes = || self.shared().bus_message_bytes.load(Relaxed) as i64;
        node.overhead_bytes +=
            control.map(|thread| thread.memory_bytes.load(Relaxed) - queued_bytes()).sum::<i64>();
        node.overhead_bytes += ringfort_heap::bytes_of_other_threads() as i64;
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
    fn shares_add_up_with_their_signs_and_flags() {
        let (node, [first, second]) = (PublishedUse::default(), <[MemoryUse; 2]>::default());
        first.publish(&node, sample(-3, -7, true), 0);
        assert_eq!(node.load(), sample(-3, -7, true));
        second.publish(&node, sample(10, 10, true), 0);
        first.publish(&node, sample(-3, -7, false), 0);
        assert_eq!(node.load(), sample(7, 3, true));
        second.publish(&node, sample(10, 2, false), 0);
        assert_eq!(node.load(), sample(7, -5, false));
    }

    #[test]
    fn a_change_is_published_beyond_the_allowance_or_with_a_new_flag() {
        let (node, worker) = (PublishedUse::default(), MemoryUse::default());
        assert_eq!(worker.publish(&node, sample(60, -40, false), 100), (60, -40));
        assert_eq!(node.load(), Sample::default());
        assert_eq!(worker.publish(&node, sample(60, -41, false), 100), (0, 0));
        assert_eq!(worker.publish(&node, sample(61, -41, true), 100), (0, 0));
        assert_eq!(node.load(), sample(61, -41, true));
    }
}
