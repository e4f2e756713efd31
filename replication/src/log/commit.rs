//! The log's committed end offset, which concurrent appends advance in the order of their ranges.
//!
//! An append normally finds the end at the start of its range, or spins until it is. If that takes
//! long, it leaves its range to the append ahead of it, and sleeps. So later appends never wait for
//! a sleeping thread to wake up, which would make all of them sleep in turn.
//!
//! This file is compiled twice: with std's primitives for production, and with loom's in `model`.

use std::ops::Range;
use std::sync::PoisonError;

use super::sync::{AtomicBool, AtomicU64, Condvar, Mutex, Ordering, SPINS_MAX, fence, spin_loop};

#[repr(align(128))]
pub(super) struct CommittedEnd {
    offset: AtomicU64,
    /// Whether `written` is not empty. It changes only under that lock.
    has_sleepers: AtomicBool,
    /// The ranges of the appends that sleep.
    written: Mutex<Vec<Range<u64>>>,
    advanced: Condvar,
}

impl CommittedEnd {
    pub(super) fn new() -> CommittedEnd {
        CommittedEnd {
            offset: AtomicU64::new(0),
            has_sleepers: AtomicBool::new(false),
            written: Mutex::new(Vec::new()),
            advanced: Condvar::new(),
        }
    }

    #[inline]
    pub(super) fn get(&self) -> u64 {
        self.offset.load(Ordering::Acquire)
    }

    /// Moves the end to the start of a new chain. No append may be in progress.
    pub(super) fn reset(&self, offset: u64) {
        self.offset.store(offset, Ordering::Release);
    }

    /// Publishes the written `range`, after all earlier ones. Returns once it is committed.
    pub(super) fn commit(&self, range: Range<u64>) {
        for _ in 0..SPINS_MAX {
            if self.get() == range.start {
                self.offset.store(range.end, Ordering::Release);
                // A sleeper stores the flag, fences and loads the end. So at least one of the two
                // sees the other's store.
                fence(Ordering::SeqCst);
                if self.has_sleepers.load(Ordering::Relaxed) {
                    self.advance(&mut self.written.lock().unwrap_or_else(PoisonError::into_inner));
                }
                return;
            }
            spin_loop();
        }
        self.sleep_until_committed(range);
    }

    #[cold]
    fn sleep_until_committed(&self, range: Range<u64>) {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        written.push(range.clone());
        self.has_sleepers.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.advance(&mut written);
        while written.contains(&range) {
            written = self.advanced.wait(written).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Commits the sleepers' ranges that follow the end without a gap.
    #[cold]
    fn advance(&self, written: &mut Vec<Range<u64>>) {
        let (sleepers, mut end) = (written.len(), self.get());
        while let Some(next) = written.iter().position(|range| range.start == end) {
            end = written.swap_remove(next).end;
        }
        if written.len() < sleepers {
            self.offset.store(end, Ordering::Release);
            self.has_sleepers.store(!written.is_empty(), Ordering::Relaxed);
            self.advanced.notify_all();
        }
    }
}
