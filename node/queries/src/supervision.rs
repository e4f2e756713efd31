//! Ends a query on another thread if the query is cancelled or takes too much memory.
//!
//! Its memory is what the allocator has counted for that thread. A query on a worker ends within a
//! time slice, so it needs no supervision.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicIsize};

use ringfort_heap::background_thread_bytes;
use ringfort_resp::error::Error;
use ringfort_search::budget::{Budget, CANCELLED, Supervisor};

use crate::memory::Charge;

/// The state that a worker shares with the thread of one query.
pub struct Supervision {
    is_cancelled: AtomicBool,
    memory: Charge,
    /// The count of the query's thread when the query began.
    start_bytes: AtomicIsize,
}

impl Supervision {
    pub fn new(memory: Charge) -> Arc<Supervision> {
        let is_cancelled = AtomicBool::new(false);
        Arc::new(Supervision { is_cancelled, memory, start_bytes: AtomicIsize::new(0) })
    }

    /// Makes the query fail with [`CANCELLED`] soon.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Relaxed);
    }

    /// Runs the query on the calling thread.
    pub fn run<T>(self: Arc<Self>, budget: &Budget, work: impl FnOnce(&mut Budget) -> T) -> T {
        self.start_bytes.store(background_thread_bytes(), Relaxed);
        let result = work(&mut budget.with_supervisor(self.clone()));
        self.memory.clear();
        result
    }
}

impl Supervisor for Supervision {
    fn check(&self) -> Result<(), Error> {
        if self.is_cancelled.load(Relaxed) {
            return Err(CANCELLED);
        }
        self.memory.set((background_thread_bytes() - self.start_bytes.load(Relaxed)).max(0))
    }
}
