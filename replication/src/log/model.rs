//! Model-checks the chain with loom: all interleavings of writers that commit appends across
//! blocks, and readers that follow them.
//!
//! Every byte is tracked. The model fails if a byte is read before its write is visible, or written
//! while another thread may read it.

mod sync {
    use loom::cell::UnsafeCell;
    use std::cell::Cell;

    pub(super) use loom::sync::atomic::{AtomicU64, Ordering, fence};
    pub(super) use loom::sync::{Condvar, Mutex, MutexGuard};
    pub(super) use std::hint::spin_loop;

    pub(super) const SPINS_MAX: u32 = 1;

    /// The size of a replication log block in the loom model: tiny, so that a few bytes cross a
    /// block boundary.
    pub(super) const PAGE_BYTES: usize = 2;

    /// A test substitute for a replication log block's memory, which reports every access to loom.
    pub(super) struct Page {
        tracked: [UnsafeCell<()>; PAGE_BYTES],
        bytes: [Cell<u8>; PAGE_BYTES],
    }

    // SAFETY: loom runs its threads one at a time, and fails on unsynchronized access to `tracked`.
    unsafe impl Send for Page {}
    // SAFETY: as above.
    unsafe impl Sync for Page {}

    impl Page {
        pub(super) fn new() -> Page {
            Page { tracked: Default::default(), bytes: Default::default() }
        }

        pub(super) unsafe fn write(&self, at: usize, bytes: &[u8]) {
            for (at, byte) in (at..).zip(bytes) {
                self.tracked[at].with_mut(|_| self.bytes[at].set(*byte));
            }
        }

        pub(super) unsafe fn slice(&self, from: usize, to: usize) -> &[u8] {
            self.tracked[from..to].iter().for_each(|byte| byte.with(|_| ()));
            let start = self.bytes[from..to].as_ptr();
            // SAFETY: `Cell<u8>` has the layout of `u8`. Loom has just checked that the bytes were
            // written earlier, and they are not written again.
            unsafe { std::slice::from_raw_parts(start.cast(), to - from) }
        }
    }
}
#[path = "chain.rs"]
mod chain;
#[path = "commit.rs"]
mod commit;

use std::sync::Arc;

use chain::{Chain, Reservation};
use commit::CommittedEnd;
use loom::thread;

fn start() -> (Chain, Arc<CommittedEnd>) {
    let end = Arc::new(CommittedEnd::default());
    (Chain::new(0, end.clone(), &Default::default()), end)
}

/// Fills a range, in two writes, with the bytes that [`follow`] expects, and commits it.
fn append(mut reservation: Reservation, end: &CommittedEnd) {
    let range = reservation.range();
    let bytes: Vec<u8> = range.clone().map(|offset| offset as u8 + 1).collect();
    reservation.write(&bytes[..1]);
    reservation.write(&bytes[1..]);
    reservation.commit(end);
    assert!(end.written() >= range.end, "an append returned before it was written");
}

/// Reads all available bytes of the log, checks that each equals its position in the stream,
/// counted from 1, and returns their number.
fn follow(reader: &mut chain::Reader) -> usize {
    let mut count = 0;
    loop {
        let before = reader.offset();
        let Some(slice) = reader.read(usize::MAX) else { return count };
        for (number, byte) in (before + 1..).zip(slice.as_ref()) {
            assert_eq!(u64::from(*byte), number, "bytes out of place");
        }
        count += slice.as_ref().len();
    }
}

#[test]
fn readers_see_complete_appends_and_nothing_of_a_later_chain() {
    loom::model(|| {
        let (mut chain, end) = start();
        let mut reader = chain.reader_at(0).unwrap();
        let reader = thread::spawn(move || {
            for _ in 0..2 {
                follow(&mut reader);
                let seen = reader.offset();
                assert!([0, 1, 5].contains(&seen), "a partial append was visible: {seen}");
            }
        });
        append(chain.reserve(1), &end);
        append(chain.reserve(4), &end);
        assert!(chain.is_settled());
        drop(chain.trim(0));
        drop(chain);
        let _next = Chain::new(100, end, &Default::default());
        reader.join().unwrap();
    });
}

/// An append returns although an earlier one has yet to begin, and a caller that needs to read it
/// waits for both.
#[test]
fn a_stalled_append_delays_only_readers() {
    loom::model(|| {
        let (mut chain, end) = start();
        let mut reader = chain.reader_at(0).unwrap();
        let stalled = chain.reserve(2);
        append(chain.reserve(2), &end);
        assert_eq!((end.get(), end.written()), (0, 4));
        let theirs = end.clone();
        let writer = thread::spawn(move || append(stalled, &theirs));
        assert_eq!(end.settled(), 4);
        assert_eq!(follow(&mut reader), 4);
        writer.join().unwrap();
    });
}

/// With three writers, one commits for two that have deferred, or for one while the other spins.
#[test]
fn concurrent_appends_are_committed_in_order() {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(2);
    model.check(|| {
        let (mut chain, end) = start();
        let mut reader = chain.reader_at(0).unwrap();
        let writers = [(); 3].map(|()| {
            let reservation = chain.reserve(3);
            let end = end.clone();
            thread::spawn(move || append(reservation, &end))
        });
        let seen = follow(&mut reader);
        assert!(seen.is_multiple_of(3), "a partial append was visible: {seen}");
        writers.into_iter().for_each(|writer| writer.join().unwrap());
        follow(&mut reader);
        assert_eq!(reader.offset(), 9);
    });
}
