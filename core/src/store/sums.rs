//! Sums over the tables of one block: entries, bytes, expiries.
//!
//! The core that has claimed the block updates them. Any core may read them at any time, so a node counts its keys without a
//! claim.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// All zeros for an empty block. On a cache line of its own, as other cores may be writing those of neighbouring blocks.
#[repr(align(64))]
#[derive(Debug, Default)]
pub(super) struct Sums {
    pub(super) len: Sum,
    pub(super) expiring: Sum,
    pub(super) entry_bytes: DatasetBytes,
    pub(super) table_bytes: DatasetBytes,
    /// Hashes with fields that expire.
    pub(super) field_expiries: Sum,
    /// Keys whose time a replica keeps itself.
    pub(super) own_expiries: Sum,
    /// How long before the end of time the first entry expires, or earlier.
    earliness: AtomicU64,
}

#[derive(Debug, Default)]
pub(super) struct Sum(AtomicUsize);

impl Sum {
    #[inline]
    pub(super) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    #[inline]
    pub(super) fn set(&self, sum: usize) {
        self.0.store(sum, Relaxed);
    }

    /// What was `before` is `after` now. One thread changes it, so that need not be one step.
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

/// The bytes of entries and tables that this thread added to any database, minus those that it
/// removed. The sum over all workers is the size of the dataset. A removed value no longer counts
/// here, even while a snapshot or lazy freeing keeps it in memory.
#[inline]
pub fn thread_dataset_bytes() -> isize {
    DATASET_BYTES.get()
}

/// A [`Sum`] that is part of [`thread_dataset_bytes`].
#[derive(Debug, Default)]
pub(super) struct DatasetBytes(Sum);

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
            DATASET_BYTES.set(DATASET_BYTES.get() + after as isize - before as isize);
        }
    }
}

impl Drop for DatasetBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Sums {
    /// No entry expires earlier.
    #[inline]
    pub(super) fn next_expiry(&self) -> i64 {
        i64::MAX.wrapping_sub(self.earliness.load(Relaxed) as i64)
    }

    pub(super) fn set_next_expiry(&self, at: i64) {
        self.earliness.store(i64::MAX.wrapping_sub(at) as u64, Relaxed);
    }

    /// Some entry expires then.
    #[inline]
    pub(super) fn expires_at(&self, at: i64) {
        if at < self.next_expiry() {
            self.set_next_expiry(at);
        }
    }

    /// Bytes of entries and tables.
    pub(super) fn memory_bytes(&self) -> usize {
        self.entry_bytes.get() + self.table_bytes.get()
    }

    /// The block has nothing any more, or what another one had.
    pub(super) fn become_those_of(&self, other: &Sums) {
        // Destructured, so that a new field cannot be forgotten here.
        let Sums {
            len,
            expiring,
            entry_bytes,
            table_bytes,
            field_expiries,
            own_expiries,
            earliness,
        } = other;
        self.len.set(len.get());
        self.expiring.set(expiring.get());
        self.entry_bytes.set(entry_bytes.get());
        self.table_bytes.set(table_bytes.get());
        self.field_expiries.set(field_expiries.get());
        self.own_expiries.set(own_expiries.get());
        self.earliness.store(earliness.load(Relaxed), Relaxed);
    }

    pub(super) fn exchange(&self, other: &Sums) {
        let kept = Sums::default();
        kept.become_those_of(self);
        self.become_those_of(other);
        other.become_those_of(&kept);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bound_of_an_empty_block_is_the_end_of_time() {
        let sums = Sums::default();
        assert_eq!(sums.next_expiry(), i64::MAX);
        for at in [5, i64::MIN, 7, 0] {
            sums.set_next_expiry(at);
            assert_eq!(sums.next_expiry(), at);
            sums.expires_at(at);
            assert_eq!(sums.next_expiry(), at);
        }
    }
}
