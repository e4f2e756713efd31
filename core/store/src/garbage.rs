//! Lazy freeing: large values that are no longer reachable are freed incrementally.
//!
//! Removing a value (DEL, expiry, eviction, an overwriting SET, FLUSHALL) drops its entry. A large
//! collection is then queued here instead of being freed at once. So are the elements that LTRIM
//! removes, and a snapshot's references to values it has written. Each worker thread has its own
//! queue, and frees part of it in every event loop iteration ([`free_some`]).

use std::cell::RefCell;

/// A value that can be freed incrementally.
pub trait DropSome {
    /// Frees about `budget` of the value's allocations. Returns `true` if more are left, and
    /// `false` once none are. The value must not be read after the first call.
    fn drop_some(&mut self, budget: usize) -> bool;
}

impl<T: DropSome + ?Sized> DropSome for Box<T> {
    fn drop_some(&mut self, budget: usize) -> bool {
        (**self).drop_some(budget)
    }
}

thread_local! {
    static GARBAGE: RefCell<Vec<Box<dyn DropSome>>> = const { RefCell::new(Vec::new()) };
}

/// When a value is discarded, this many of its allocations are freed immediately. Only the rest is
/// queued for incremental freeing.
const AT_ONCE: usize = 64;

/// Frees a small value immediately, and queues a large one for incremental freeing.
pub fn discard(mut value: impl DropSome + 'static) {
    if value.drop_some(AT_ONCE) {
        // If the thread is exiting, the value is freed immediately.
        let _ = GARBAGE.try_with(|garbage| garbage.borrow_mut().push(Box::new(value)));
    }
}

/// Returns the number of values in this thread's lazy-free queue, which are waiting to be freed
/// incrementally.
#[inline]
pub fn pending() -> usize {
    GARBAGE.with_borrow(Vec::len)
}

/// Frees about `budget` allocations of the last value in this thread's lazy-free queue. Returns
/// whether the queue still has anything to free.
#[inline]
pub fn free_some(budget: usize) -> bool {
    GARBAGE.with_borrow_mut(|garbage| {
        if garbage.last_mut().is_some_and(|value| !value.drop_some(budget)) {
            garbage.pop();
        }
        !garbage.is_empty()
    })
}
