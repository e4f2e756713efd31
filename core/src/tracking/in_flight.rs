//! The memory of invalidations that have not left yet. It must not count for `maxmemory`: with a few clients the invalidations of an
//! evicted key take more than the key gave, and each eviction would call for further ones.
//!
//! Counted by thread, as allocations are, so that a core can publish their difference. Only the sum over all cores means something.

use std::cell::Cell;

thread_local! {
    static BYTES: Cell<isize> = const { Cell::new(0) };
}

/// So many bytes are in flight for as long as this value lives.
#[derive(Debug, Default)]
pub struct InFlight(usize);

impl InFlight {
    /// What this thread has added, less what it has taken away.
    pub fn thread_bytes() -> isize {
        BYTES.get()
    }

    pub fn bytes(&self) -> usize {
        self.0
    }

    pub fn set(&mut self, bytes: usize) {
        BYTES.set(BYTES.get() + bytes as isize - self.0 as isize);
        self.0 = bytes;
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.set(0);
    }
}
