//! Lazy freeing: large values that are no longer reachable are freed incrementally.
//!
//! Removing a value (DEL, expiry, eviction, an overwriting SET, FLUSHALL) drops its entry. A large
//! collection is then queued here instead of being freed at once. So are the elements that LTRIM
//! removes, and a snapshot's references to values it has written. Each worker thread has its own
//! queue, and frees part of it in every event loop iteration ([`free_some`]).
//!
//! The queue must not grow faster than it is freed. While it is not empty, a thread therefore also
//! frees as much as it allocates. That costs no more than the allocations did, and deleting many large
//! values at once still causes no stall.

use std::cell::{Cell, RefCell};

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
    /// The thread's allocated bytes above which it must free queued values.
    static CEILING_BYTES: Cell<isize> = const { Cell::new(0) };
}

/// How much a thread may allocate before it frees queued values in exchange.
const GROWTH_BYTES_MAX: isize = 2 << 20;

/// When a value is discarded, this many of its allocations are freed immediately. Only the rest is
/// queued for incremental freeing.
const AT_ONCE: usize = 64;

/// Frees a small value immediately, and queues a large one for incremental freeing.
pub fn discard(mut value: impl DropSome + 'static) {
    if value.drop_some(AT_ONCE) {
        // If the thread is exiting, the value is freed immediately.
        let _ = GARBAGE.try_with(|garbage| {
            let garbage = &mut *garbage.borrow_mut();
            if garbage.is_empty() {
                CEILING_BYTES.set(ringfort_heap::thread_bytes() + GROWTH_BYTES_MAX);
            }
            free(garbage, 0);
            garbage.push(Box::new(value));
        });
    }
}

/// Returns the number of values in this thread's lazy-free queue, which are waiting to be freed
/// incrementally.
#[inline]
pub fn pending() -> usize {
    GARBAGE.with_borrow(Vec::len)
}

/// Frees about `budget` allocations of this thread's lazy-free queue. Returns whether the queue
/// still has anything to free.
#[inline]
pub fn free_some(budget: usize) -> bool {
    GARBAGE.with_borrow_mut(|garbage| !garbage.is_empty() && free(garbage, budget))
}

/// Frees `budget` allocations, and more while the thread is above its ceiling. Returns whether any
/// value is left.
fn free(garbage: &mut Vec<Box<dyn DropSome>>, budget: usize) -> bool {
    const ALLOCATION_BYTES_MIN: usize = 16;
    let excess_bytes = || (ringfort_heap::thread_bytes() - CEILING_BYTES.get()).max(0) as usize;
    // Dropping a value whose parts are shared frees no memory, so the excess might never fall. The
    // extra work therefore has a limit.
    let budget_max = budget.saturating_add(excess_bytes() / ALLOCATION_BYTES_MIN);
    for spent in (0..budget_max).step_by(AT_ONCE) {
        let Some(value) = garbage.last_mut() else { break };
        if spent >= budget && excess_bytes() == 0 {
            break;
        }
        if !value.drop_some(AT_ONCE) {
            garbage.pop();
        }
    }
    CEILING_BYTES.set(CEILING_BYTES.get().max(ringfort_heap::thread_bytes()));
    !garbage.is_empty()
}
