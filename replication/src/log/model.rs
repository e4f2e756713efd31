//! Model-checks the chain with loom: all interleavings of a writer that commits appends across
//! blocks, and readers that follow it.
//!
//! Every byte is tracked. The model fails if a byte is read before its write is visible, or written
//! while another thread may read it.

mod sync {
    use loom::cell::UnsafeCell;
    use std::cell::Cell;

    pub(super) use loom::sync::atomic::{AtomicU64, Ordering};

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

use chain::Chain;
use loom::sync::{Arc, Mutex};
use loom::thread;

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
fn readers_see_complete_appends_in_order() {
    loom::model(|| {
        let mut chain = Chain::new(0, Default::default());
        // The number of reads per reader. More would slow the model down without finding anything
        // new.
        let readers = [2, 1].map(|looks| {
            let mut reader = chain.reader_at(0).unwrap();
            thread::spawn(move || {
                for _ in 0..looks {
                    follow(&mut reader);
                    let seen = reader.offset();
                    assert!([0, 1, 5].contains(&seen), "a partial append was visible: {seen}");
                }
            })
        });
        chain.write(&[1]);
        chain.commit();
        // Abandon one append, then write one that spans three blocks, in two calls.
        chain.write(&[9, 9, 9]);
        chain.abandon();
        chain.write(&[2, 3]);
        chain.write(&[4, 5]);
        assert_eq!(chain.commit(), 5);
        drop(chain.trim(0));
        drop(chain);
        readers.into_iter().for_each(|reader| reader.join().unwrap());
    });
}

#[test]
fn appends_of_locked_writers_are_atomic_for_a_reader() {
    loom::model(|| {
        let chain = Chain::new(0, Default::default());
        let mut reader = chain.reader_at(0).unwrap();
        let chain = Arc::new(Mutex::new(chain));
        let writers: Vec<_> = (0..2)
            .map(|_| {
                let chain = chain.clone();
                thread::spawn(move || {
                    let mut chain = chain.lock().unwrap();
                    let from = chain.commit() as u8;
                    chain.write(&[from + 1, from + 2, from + 3]);
                    chain.commit();
                })
            })
            .collect();
        let seen = follow(&mut reader);
        assert!(seen.is_multiple_of(3), "a partial append was visible: {seen}");
        writers.into_iter().for_each(|writer| writer.join().unwrap());
        follow(&mut reader);
        assert_eq!(reader.offset(), 6);
    });
}
