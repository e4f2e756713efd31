//! A barrier with a deadline. If one thread of a test fails, the others fail too instead of waiting
//! forever.

use std::sync::{Condvar, Mutex};

use super::node::DEADLINE;

pub struct TimedBarrier {
    expected: usize,
    /// The number of threads that are waiting at the barrier, and how many times it has released
    /// them.
    state: Mutex<(usize, usize)>,
    complete: Condvar,
}

impl TimedBarrier {
    pub fn of(expected: usize) -> TimedBarrier {
        TimedBarrier { expected, state: Mutex::new((0, 0)), complete: Condvar::new() }
    }

    /// Blocks until the expected number of threads have reached this barrier. Panics if that takes
    /// longer than the tests' deadline.
    pub fn wait(&self) {
        let mut state = self.state.lock().unwrap();
        state.0 += 1;
        if state.0 == self.expected {
            *state = (0, state.1 + 1);
            self.complete.notify_all();
            return;
        }
        let held = state.1;
        let waiting = |state: &mut (usize, usize)| state.1 == held;
        let (_state, timeout) = self.complete.wait_timeout_while(state, DEADLINE, waiting).unwrap();
        assert!(!timeout.timed_out(), "another test thread did not reach the barrier");
    }
}
