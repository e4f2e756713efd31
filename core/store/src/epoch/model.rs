//! Model-checks epoch guards with loom: one worker reads buckets, another replaces them and a third
//! scans the guards. They must not be freed during the read.

mod sync {
    pub(super) use loom::sync::atomic::{AtomicU64, Ordering, fence};
}
#[path = "counter.rs"]
mod counter;

use counter::{EpochCounter, Scans};
use loom::cell::UnsafeCell;
use loom::sync::Arc;
use loom::sync::atomic::AtomicUsize;
use loom::sync::atomic::Ordering::{Acquire, Release};
use loom::thread;

struct Table {
    counter: EpochCounter,
    scans: Scans,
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
            scans: Scans::new(),
            at: AtomicUsize::new(0),
            buckets: Default::default(),
        });
        let theirs = Arc::clone(&table);
        let reader = thread::spawn(move || {
            for _ in 0..2 {
                theirs.counter.begin();
                theirs.buckets[theirs.at.load(Acquire)].with(|_| ());
                theirs.counter.end();
            }
        });
        let theirs = Arc::clone(&table);
        let scanner = thread::spawn(move || {
            let number = theirs.scans.begin();
            if theirs.counter.under_way().is_none_or(|epoch| theirs.counter.has_ended(epoch)) {
                theirs.scans.finish(number);
            }
        });
        table.at.store(1, Release);
        let scan = table.scans.next();
        // Lets the scan run, without synchronizing with it.
        thread::yield_now();
        if table.scans.has_finished(scan) {
            // This write stands in for freeing the buckets: no other thread may be reading them.
            table.buckets[0].with_mut(|_| ());
        }
        [reader, scanner].into_iter().for_each(|thread| thread.join().unwrap());
    });
}
