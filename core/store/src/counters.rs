//! The counters of one stripe: entries, bytes and expiries.
//!
//! The worker that holds the stripe's lock updates them. Any worker may read them at any time, so a
//! node can count its keys without locking.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// The key and byte counts of one stripe of a database, all zero if it is empty. They have their
/// own cache line, because other workers may be writing those of neighbouring stripes.
#[repr(align(64))]
#[derive(Debug, Default)]
pub(super) struct StripeCounters {
    pub(super) len: StripeCounter,
    pub(super) expiring: StripeCounter,
    pub(super) entry_bytes: DatasetBytes,
    pub(super) table_bytes: DatasetBytes,
    /// The number of hash keys in a stripe that have fields with a TTL.
    pub(super) field_expiries: StripeCounter,
    /// The number of keys in a stripe that a writable replica must expire itself, because its own
    /// clients set their TTL.
    pub(super) own_expiries: StripeCounter,
    /// The number of streams that need RDB 14 ([`ringfort_collections::Stream::is_extended`]).
    pub(super) extended_streams: StripeCounter,
    /// `i64::MAX` minus a lower bound for the expiry times of a stripe's keys, so that the default
    /// of 0 means "never".
    earliness: AtomicU64,
}

/// The sums of several stripes' [`StripeCounters`].
#[derive(Clone, Copy, Debug, Default)]
pub struct DatabaseTotals {
    pub len: usize,
    pub expiring: usize,
    pub entry_bytes: usize,
    pub table_bytes: usize,
    pub field_expiries: usize,
    pub own_expiries: usize,
}

impl DatabaseTotals {
    pub(super) fn with(self, stripe: &StripeCounters) -> DatabaseTotals {
        DatabaseTotals {
            len: self.len + stripe.len.get(),
            expiring: self.expiring + stripe.expiring.get(),
            entry_bytes: self.entry_bytes + stripe.entry_bytes.get(),
            table_bytes: self.table_bytes + stripe.table_bytes.get(),
            field_expiries: self.field_expiries + stripe.field_expiries.get(),
            own_expiries: self.own_expiries + stripe.own_expiries.get(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct StripeCounter(AtomicUsize);

impl StripeCounter {
    #[inline]
    pub(super) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    #[inline]
    pub(super) fn set(&self, sum: usize) {
        self.0.store(sum, Relaxed);
    }

    /// Adds `after - before` to the counter. There is only one writer at a time, so the update need
    /// not be atomic.
    #[inline]
    pub(super) fn change(&self, before: usize, after: usize) {
        if before != after {
            self.set(self.get().wrapping_add(after).wrapping_sub(before));
        }
    }
}

thread_local! {
    static DATASET_BYTES: Cell<isize> = const { Cell::new(0) };
}

/// Returns the bytes of entries and tables that this thread added to any database, minus those that
/// it removed. The sum over all workers is the size of the dataset. A removed value no longer
/// counts here, even while a snapshot or lazy freeing keeps it in memory.
#[inline]
pub fn thread_dataset_bytes() -> isize {
    DATASET_BYTES.get()
}

#[inline]
pub(super) fn add_dataset_bytes(bytes: isize) {
    DATASET_BYTES.set(DATASET_BYTES.get() + bytes);
}

/// Replaces [`thread_dataset_bytes`], for a simulation that runs several workers on one thread.
/// Returns the old value.
pub fn swap_thread_dataset_bytes(bytes: isize) -> isize {
    DATASET_BYTES.replace(bytes)
}

/// Bytes that count towards the size of the dataset until this is dropped, for state of keys that is
/// outside the databases. A negative charge cancels the count of a private copy of keys.
#[derive(Debug, Default)]
pub struct DatasetCharge(isize);

impl DatasetCharge {
    pub fn new(bytes: isize) -> DatasetCharge {
        let mut charge = DatasetCharge(0);
        charge.add(bytes);
        charge
    }

    /// Increases the charge, or decreases it if `bytes` is negative.
    pub fn add(&mut self, bytes: isize) {
        self.0 += bytes;
        add_dataset_bytes(bytes);
    }
}

impl Drop for DatasetCharge {
    fn drop(&mut self) {
        self.add(-self.0);
    }
}

/// A per-stripe byte count ([`StripeCounter`]) whose changes also count towards the size of the
/// dataset ([`thread_dataset_bytes`]).
#[derive(Debug, Default)]
pub(super) struct DatasetBytes(StripeCounter);

impl DatasetBytes {
    #[inline]
    pub(super) fn get(&self) -> usize {
        self.0.get()
    }

    pub(super) fn set(&self, bytes: usize) {
        self.change(self.get(), bytes);
    }

    #[inline]
    pub(super) fn change(&self, before: usize, after: usize) {
        if before != after {
            self.0.change(before, after);
            add_dataset_bytes(after as isize - before as isize);
        }
    }
}

impl Drop for DatasetBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl StripeCounters {
    /// Returns a lower bound for the expiry times of the stripe's entries.
    #[inline]
    pub(super) fn next_expiry(&self) -> i64 {
        i64::MAX.wrapping_sub(self.earliness.load(Relaxed) as i64)
    }

    pub(super) fn set_next_expiry(&self, at: i64) {
        self.earliness.store(i64::MAX.wrapping_sub(at) as u64, Relaxed);
    }

    /// Records that a key of the stripe expires at `at`: lowers the bound for the stripe's next
    /// expiry, if `at` is earlier.
    #[inline]
    pub(super) fn expires_at(&self, at: i64) {
        if at < self.next_expiry() {
            self.set_next_expiry(at);
        }
    }

    /// Overwrites all counters with those of `other`.
    pub(super) fn copy_counts_from(&self, other: &StripeCounters) {
        // Destructured, so that a new field cannot be forgotten here.
        let StripeCounters {
            len,
            expiring,
            entry_bytes,
            table_bytes,
            field_expiries,
            own_expiries,
            extended_streams,
            earliness,
        } = other;
        self.len.set(len.get());
        self.expiring.set(expiring.get());
        self.entry_bytes.set(entry_bytes.get());
        self.table_bytes.set(table_bytes.get());
        self.field_expiries.set(field_expiries.get());
        self.own_expiries.set(own_expiries.get());
        self.extended_streams.set(extended_streams.get());
        self.earliness.store(earliness.load(Relaxed), Relaxed);
    }

    pub(super) fn exchange(&self, other: &StripeCounters) {
        let kept = StripeCounters::default();
        kept.copy_counts_from(self);
        self.copy_counts_from(other);
        other.copy_counts_from(&kept);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_expiry_defaults_to_never_and_round_trips() {
        let counters = StripeCounters::default();
        assert_eq!(counters.next_expiry(), i64::MAX);
        for at in [5, i64::MIN, 7, 0] {
            counters.set_next_expiry(at);
            assert_eq!(counters.next_expiry(), at);
            counters.expires_at(at);
            assert_eq!(counters.next_expiry(), at);
        }
    }
}
