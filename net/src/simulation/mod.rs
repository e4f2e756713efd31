//! A simulated clock and network, for tests that run several workers in one thread.
//!
//! [`begin`] affects only the calling thread. There, the clocks move only when they are read or
//! told to, and blocking jobs run at once instead of on their own threads.

mod network;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

pub use network::{Network, PipeId};

/// The wall clock when the simulated monotonic clock reads zero, in Unix microseconds.
const WALL_CLOCK_START_US: i64 = 1_800_000_000_000_000;

thread_local! {
    static NOW_US: Cell<Option<u64>> = const { Cell::new(None) };
    static PREEMPTION: RefCell<Option<Rc<dyn Fn()>>> = const { RefCell::new(None) };
}

/// Switches the calling thread to simulated time, for the rest of its life.
pub fn begin() {
    NOW_US.set(Some(1_000_000));
}

/// Returns the simulated monotonic time, or `None` outside a simulation.
#[inline]
pub fn now_us() -> Option<u64> {
    NOW_US.get()
}

/// Converts a simulated monotonic time to Unix microseconds.
pub fn wall_clock_us(monotonic_us: u64) -> i64 {
    WALL_CLOCK_START_US + monotonic_us as i64
}

/// Lets simulated time pass. Does nothing outside a simulation.
pub fn advance_us(us: u64) {
    NOW_US.set(now_us().map(|now_us| now_us + us));
}

/// Reads the clock for the code under test. That takes time, so that loops with a deadline end.
#[inline]
pub(crate) fn read_clock_us() -> Option<u64> {
    now_us().inspect(|_| advance_us(1))
}

/// Sets the function that [`preempt`] calls.
pub fn on_preemption(run_others: impl Fn() + 'static) {
    PREEMPTION.set(Some(Rc::new(run_others)));
}

/// Marks a point in the code under test at which other workers may run. The caller must hold no
/// mutex and no epoch guard.
pub fn preempt() {
    if let Some(run_others) = PREEMPTION.with_borrow(Clone::clone) {
        run_others();
    }
}
