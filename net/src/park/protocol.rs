//! The parked flag, which prevents lost wake-ups between a sleeper and its wakers.
//!
//! The sleeper calls [`Parked::prepare`], checks for work, and then sleeps (or calls
//! [`Parked::finish`] immediately). A waker publishes the work and calls [`Parked::take_wake`]. If
//! that returns `true`, it writes the eventfd that ends the sleep. Each side stores, fences, and
//! then loads what the other stored, so at least one of them sees the other.
//!
//! This file is compiled twice: with std's atomics for production, and with loom's in the model
//! test of `park`.

use super::sync::{AtomicBool, Ordering, fence};

pub(crate) struct Parked(AtomicBool);

impl Parked {
    pub(crate) fn new() -> Parked {
        Parked(AtomicBool::new(false))
    }

    /// Announces that this thread is about to sleep. Afterwards it sees the work of every waker
    /// that did not see the announcement.
    pub(crate) fn prepare(&self) {
        self.0.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Announces that this thread is awake.
    pub(crate) fn finish(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    /// Returns whether the caller must wake the sleeper, and clears the flag. Call it after
    /// publishing work.
    pub(crate) fn take_wake(&self) -> bool {
        fence(Ordering::SeqCst);
        // Load first, so that the common case (awake) does not write to the sleeper's cache line.
        self.0.load(Ordering::Relaxed) && self.0.swap(false, Ordering::Relaxed)
    }
}
