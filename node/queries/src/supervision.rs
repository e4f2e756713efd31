//! Ends a query on another thread if it is no longer wanted or takes too much memory.
//!
//! Its memory is what the allocator has counted for that thread. A query on a worker ends within a
//! time slice, so it needs no supervision.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicIsize};

use ringfort_heap::background_thread_bytes;
use ringfort_resp::error::Error;
use ringfort_search::budget::{Budget, CANCELLED, Supervisor};

const NO_ROOM: Error = Error::new("OOM the query needs more memory than 'maxmemory' leaves for it");

/// A query that takes no more than this does not fail because of the others.
const SMALL_BYTES: isize = 1 << 20;

/// The state that a worker shares with the thread of one query.
pub struct Supervision {
    is_cancelled: AtomicBool,
    /// The memory of all running queries, which includes `own_bytes`.
    all_bytes: Arc<AtomicIsize>,
    all_bytes_max: AtomicIsize,
    own_bytes: AtomicIsize,
    /// The count of the query's thread when the query began.
    start_bytes: AtomicIsize,
}

impl Supervision {
    pub fn new(all_bytes: &Arc<AtomicIsize>, all_bytes_max: isize) -> Arc<Supervision> {
        Arc::new(Supervision {
            is_cancelled: AtomicBool::new(false),
            all_bytes: Arc::clone(all_bytes),
            all_bytes_max: AtomicIsize::new(all_bytes_max),
            own_bytes: AtomicIsize::new(0),
            start_bytes: AtomicIsize::new(0),
        })
    }

    /// Makes the query fail with [`CANCELLED`] soon.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Relaxed);
    }

    /// Changes the limit, which follows the node's free memory.
    pub fn set_limit(&self, all_bytes_max: isize) {
        self.all_bytes_max.store(all_bytes_max, Relaxed);
    }

    /// Counts `own_bytes` as the query's memory until the next call or the drop. Fails if that is too
    /// much.
    pub fn hold(&self, own_bytes: isize) -> Result<(), Error> {
        let all_bytes = self.set_own_bytes(own_bytes);
        if own_bytes > SMALL_BYTES && all_bytes > self.all_bytes_max.load(Relaxed) {
            return Err(NO_ROOM);
        }
        Ok(())
    }

    /// Runs the query on the calling thread.
    pub fn run<T>(self: Arc<Self>, budget: &Budget, work: impl FnOnce(&mut Budget) -> T) -> T {
        self.start_bytes.store(background_thread_bytes(), Relaxed);
        let result = work(&mut budget.with_supervisor(self.clone()));
        self.set_own_bytes(0);
        result
    }

    /// Returns the memory of all queries.
    fn set_own_bytes(&self, bytes: isize) -> isize {
        let growth = bytes - self.own_bytes.swap(bytes, Relaxed);
        self.all_bytes.fetch_add(growth, Relaxed) + growth
    }
}

impl Supervisor for Supervision {
    fn check(&self) -> Result<(), Error> {
        if self.is_cancelled.load(Relaxed) {
            return Err(CANCELLED);
        }
        self.hold((background_thread_bytes() - self.start_bytes.load(Relaxed)).max(0))
    }
}

impl Drop for Supervision {
    fn drop(&mut self) {
        self.set_own_bytes(0);
    }
}
