//! Accounts for the memory of invalidations that have not been sent yet. It must not count towards
//! `maxmemory`: with a few clients, an evicted key's invalidations use more memory than the
//! eviction freed, so each eviction would trigger further ones. The same holds for keyspace events
//! and other messages between workers.
//!
//! The bytes are counted per thread, like allocations, so that a worker can publish the difference.
//! Only the sum over all workers is meaningful.

use std::cell::Cell;

thread_local! {
    static BYTES: Cell<isize> = const { Cell::new(0) };
}

/// A guard that counts a number of bytes as unsent invalidations or messages, which are
/// exempt from `maxmemory`, until it is dropped.
#[derive(Debug, Default)]
pub struct InFlightBytes(usize);

impl InFlightBytes {
    /// Returns the bytes of unsent invalidations or messages that this thread has added,
    /// minus those it has removed. Only the sum over all workers is meaningful.
    #[inline]
    pub fn thread_bytes() -> isize {
        BYTES.get()
    }

    /// Replaces [`Self::thread_bytes`], for a simulation in which workers take turns on one thread.
    pub fn swap_thread_bytes(bytes: isize) -> isize {
        BYTES.replace(bytes)
    }

    pub fn bytes(&self) -> usize {
        self.0
    }

    pub fn set(&mut self, bytes: usize) {
        BYTES.set(BYTES.get() + bytes as isize - self.0 as isize);
        self.0 = bytes;
    }
}

impl Drop for InFlightBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}
