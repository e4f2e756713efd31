//! Epoch-based reclamation: defers freeing memory that other workers may still be reading.
//!
//! A worker prefetches the entries of its next commands from stripes that it has not locked yet. To
//! do so it reads buckets, which the lock holder may replace at any time. Replaced buckets are
//! therefore *retired*, and freed only after every epoch guard that existed at that time has been
//! dropped. A guard ([`EpochGuard`]) is held for one batch of commands.
//!
//! The order of operations makes this safe:
//!
//! - A reader publishes its guard, then reads the address of the buckets.
//! - A writer publishes the address of the new buckets, then reads which threads hold guards
//!   ([`free_retired`]).
//!
//! Each has a fence between its two steps, so at least one of them sees the other.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicUsize, fence};
use std::sync::{Arc, Mutex, PoisonError};

use counter::EpochCounter;

mod counter;
mod sync {
    pub(super) use std::sync::atomic::{AtomicU64, Ordering, fence};
}

// Includes `counter.rs` a second time, to build it with loom's atomics.
#[cfg(test)]
#[allow(clippy::duplicate_mod)]
mod model;

static ALL: Mutex<Vec<Arc<EpochCounter>>> = Mutex::new(Vec::new());
/// The number of threads registered for epoch-based reclamation: the length of `ALL`. While it is
/// 0, retired memory is freed immediately, without taking the mutex.
static COUNT: AtomicUsize = AtomicUsize::new(0);

/// A thread's counter for epoch-based memory reclamation. It is registered in the global list `ALL`
/// from the thread's first guard until the thread exits.
struct ThreadEpoch(Arc<EpochCounter>);

impl ThreadEpoch {
    fn new() -> ThreadEpoch {
        let counter = Arc::new(EpochCounter::new());
        ALL.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::clone(&counter));
        COUNT.fetch_add(1, SeqCst);
        ThreadEpoch(counter)
    }
}

impl Drop for ThreadEpoch {
    fn drop(&mut self) {
        let mut all = ALL.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|counter| !Arc::ptr_eq(counter, &self.0));
        COUNT.fetch_sub(1, SeqCst);
    }
}

thread_local! {
    static OWN: ThreadEpoch = ThreadEpoch::new();
    static RETIRED: RefCell<RetiredMemory> = const { RefCell::new(RetiredMemory { now: Vec::new(), waiting: VecDeque::new() }) };
}

/// A guard for epoch-based memory reclamation. Shared memory, such as hash buckets, that any thread
/// retires after the guard's creation is not freed until the guard is dropped.
pub struct EpochGuard {
    is_told: bool,
}

impl EpochGuard {
    #[inline]
    pub(super) fn begin() -> EpochGuard {
        OWN.with(|ThreadEpoch(counter)| counter.begin());
        EpochGuard { is_told: true }
    }

    /// Creates an epoch guard that protects nothing, for memory that no other thread can replace.
    #[inline]
    pub(super) fn alone() -> EpochGuard {
        EpochGuard { is_told: false }
    }
}

impl Drop for EpochGuard {
    #[inline]
    fn drop(&mut self) {
        if self.is_told {
            OWN.with(|ThreadEpoch(counter)| counter.end());
        }
    }
}

type Memory = Box<dyn Send>;

/// The threads that held a guard when some memory was retired, each with its epoch at that time.
type ActiveGuards = Vec<(Arc<EpochCounter>, u64)>;

struct RetiredMemory {
    now: Vec<Memory>,
    waiting: VecDeque<(ActiveGuards, Vec<Memory>)>,
}

impl Drop for RetiredMemory {
    fn drop(&mut self) {
        // The process is exiting with this thread. Leak the memory, because other threads may still
        // read it.
        self.now.drain(..).for_each(std::mem::forget);
        self.waiting.drain(..).flat_map(|(_, memory)| memory).for_each(std::mem::forget);
    }
}

/// Frees `memory` once no thread can be reading it, or immediately if no thread has registered for
/// epoch guards.
pub(super) fn retire(memory: impl Send + 'static) {
    // As in `free_retired`: a thread that takes its first guard is either counted or sees the new
    // tables.
    fence(SeqCst);
    if COUNT.load(SeqCst) == 0 {
        return;
    }
    // An exiting thread frees the memory immediately, because its address is no longer published.
    let _ = RETIRED.try_with(|retired| retired.borrow_mut().now.push(Box::new(memory)));
}

/// Frees retired memory that no epoch guard protects any more. Call it between commands, after the
/// addresses of the new tables have been published.
pub fn free_retired() {
    let unseen = RETIRED.with_borrow_mut(|retired| {
        if !retired.now.is_empty() {
            fence(SeqCst);
            let all = ALL.lock().unwrap_or_else(PoisonError::into_inner);
            let seen =
                all.iter().filter_map(|counter| Some((Arc::clone(counter), counter.under_way()?)));
            let seen = seen.collect();
            retired.waiting.push_back((seen, std::mem::take(&mut retired.now)));
        }
        let mut unseen = Vec::new();
        while let Some((seen, _)) = retired.waiting.front()
            && seen.iter().all(|(counter, epoch)| counter.has_ended(*epoch))
        {
            unseen.extend(retired.waiting.pop_front().into_iter().flat_map(|(_, memory)| memory));
        }
        unseen
    });
    drop(unseen);
}

/// Whether this thread has retired memory, such as replaced hash buckets, that epoch-based
/// reclamation has not freed yet.
pub fn has_retired() -> bool {
    RETIRED.with_borrow(|retired| !retired.now.is_empty() || !retired.waiting.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;

    struct Tells(Arc<AtomicUsize>);

    impl Drop for Tells {
        fn drop(&mut self) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    #[test]
    fn retired_memory_is_freed_after_earlier_guards_are_dropped() {
        let (looking, looked) = (Arc::new(Barrier::new(2)), Arc::new(Barrier::new(2)));
        let theirs = (Arc::clone(&looking), Arc::clone(&looked));
        let other = std::thread::spawn(move || {
            let epoch_guard = EpochGuard::begin();
            theirs.0.wait();
            theirs.1.wait();
            drop(epoch_guard);
            // A guard taken later does not protect memory that was retired earlier.
            let _guard = EpochGuard::begin();
            theirs.0.wait();
            theirs.1.wait();
        });
        let freed = Arc::new(AtomicUsize::new(0));
        looking.wait();
        retire(Tells(Arc::clone(&freed)));
        free_retired();
        assert!(freed.load(SeqCst) == 0 && has_retired());
        looked.wait();
        looking.wait();
        free_retired();
        assert!(freed.load(SeqCst) == 1 && !has_retired());
        looked.wait();
        other.join().unwrap();
    }
}
