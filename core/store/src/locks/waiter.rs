//! The signal with which a release tells a worker to retry its waiting requests.
//!
//! This file is compiled twice: with std's atomics for production, and with loom's in `model`.

use std::sync::{Arc, OnceLock};

use super::sync::AtomicBool;
use super::sync::Ordering::{Acquire, Relaxed, Release};

/// A worker's wake-up flag. The locks and tickets that the worker waits for each keep a reference
/// to it.
#[derive(Default)]
#[repr(align(64))]
pub struct Waiter {
    is_woken: AtomicBool,
    interrupt: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Waiter {
    /// Sets the function that ends the worker's sleep. A wake-up that comes just before the sleep
    /// would be lost, so the worker must check [`Waiter::is_woken`] after it has announced a sleep.
    pub fn set_interrupt(&self, interrupt: impl Fn() + Send + Sync + 'static) {
        assert!(self.interrupt.set(Box::new(interrupt)).is_ok(), "a waiter has one worker");
    }

    /// Sets the flag and, unless it was set already, interrupts the worker's sleep.
    pub fn wake(&self) {
        let was_woken = self.is_woken.swap(true, Release);
        if !was_woken && let Some(interrupt) = self.interrupt.get() {
            interrupt();
        }
    }

    /// Whether the flag is set. Unlike [`Waiter::take_woken`], this leaves it set.
    #[inline]
    pub fn is_woken(&self) -> bool {
        self.is_woken.load(Relaxed)
    }

    /// Returns whether the worker has been woken since the last call.
    #[inline]
    pub fn take_woken(&self) -> bool {
        self.is_woken() && self.is_woken.swap(false, Acquire)
    }
}

/// Workers in the order in which they began to wait, each at most once.
#[derive(Default)]
pub struct WaitList(Vec<Arc<Waiter>>);

impl WaitList {
    pub fn add(&mut self, waiter: &Arc<Waiter>) {
        if !self.0.iter().any(|other| Arc::ptr_eq(other, waiter)) {
            self.0.push(Arc::clone(waiter));
        }
    }

    pub fn remove(&mut self, waiter: &Arc<Waiter>) {
        self.0.retain(|other| !Arc::ptr_eq(other, waiter));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn take_first(&mut self) -> Option<Arc<Waiter>> {
        (!self.is_empty()).then(|| self.0.remove(0))
    }

    /// Wakes all the workers. A woken thread may preempt this one, so unlock the mutex that
    /// protected the list first.
    pub fn wake_all(self) {
        self.0.iter().for_each(|waiter| waiter.wake());
    }
}
