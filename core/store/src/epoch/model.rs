//! Model-checks epoch guards with loom: one worker reads buckets while another replaces them, and
//! they must not be freed during the read.

mod sync {
    pub(super) use loom::sync::atomic::{AtomicU64, Ordering, fence};
}
#[path = "counter.rs"]
mod counter;

use counter::EpochCounter;
use loom::cell::UnsafeCell;
use loom::sync::Arc;
use loom::sync::atomic::Ordering::{Acquire, Release, SeqCst};
use loom::sync::atomic::{AtomicUsize, fence};
use loom::thread;

struct Table {
    counter: EpochCounter,
    /// In the loom model of memory reclamation, the index of the bucket array, out of two, that
    /// readers currently use.
    at: AtomicUsize,
    buckets: [UnsafeCell<()>; 2],
}

// SAFETY: loom runs its threads one at a time, and fails on unsynchronized access to `buckets`.
unsafe impl Sync for Table {}

#[test]
fn buckets_are_not_freed_while_being_read() {
    loom::model(|| {
        let table = Arc::new(Table {
            counter: EpochCounter::new(),
            at: AtomicUsize::new(0),
            buckets: Default::default(),
        });
        let theirs = Arc::clone(&table);
        let looker = thread::spawn(move || {
            for _ in 0..2 {
                theirs.counter.begin();
                theirs.buckets[theirs.at.load(Acquire)].with(|_| ());
                theirs.counter.end();
            }
        });
        table.at.store(1, Release);
        fence(SeqCst);
        let epoch = table.counter.under_way();
        if epoch.is_none_or(|epoch| table.counter.has_ended(epoch)) {
            // This write stands in for freeing the buckets: no other thread may be reading them.
            table.buckets[0].with_mut(|_| ());
        }
        looker.join().unwrap();
    });
}
