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

    /// Sets the flag that says this thread is about to sleep. Afterwards the thread sees the work
    /// published by every waking thread that missed the flag.
    #[inline]
    pub(crate) fn prepare(&self) {
        self.0.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Clears the flag that says this thread is asleep, so that other threads no longer try to wake
    /// it.
    pub(crate) fn finish(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    /// Returns whether the target thread is asleep or about to sleep, so that the caller must wake
    /// it, and clears its sleep flag. Call it after publishing work.
    pub(crate) fn take_wake(&self) -> bool {
        fence(Ordering::SeqCst);
        // Load first, so that the common case (awake) does not write to the sleeper's cache line.
        self.0.load(Ordering::Relaxed) && self.0.swap(false, Ordering::Relaxed)
    }
}
