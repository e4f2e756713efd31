//! Counts the memory of the running queries, and refuses it beyond a limit.

use std::sync::Arc;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_resp::error::Error;

pub const NO_ROOM: Error =
    Error::new("OOM the query needs more memory than 'maxmemory' leaves for it");

/// A query that takes no more than this does not fail because of the others.
const SMALL_BYTES: isize = 1 << 20;

/// The memory of one query, which counts until this is dropped.
pub struct QueryMemory {
    /// The memory of all running queries, which includes `own_bytes`.
    all_bytes: Arc<AtomicIsize>,
    all_bytes_max: AtomicIsize,
    own_bytes: AtomicIsize,
}

impl QueryMemory {
    pub fn new(all_bytes: &Arc<AtomicIsize>, all_bytes_max: isize) -> QueryMemory {
        QueryMemory {
            all_bytes: Arc::clone(all_bytes),
            all_bytes_max: AtomicIsize::new(all_bytes_max),
            own_bytes: AtomicIsize::new(0),
        }
    }

    /// Changes the limit, which follows the node's free memory.
    pub fn set_limit(&self, all_bytes_max: isize) {
        self.all_bytes_max.store(all_bytes_max, Relaxed);
    }

    /// Counts `own_bytes` in place of the earlier number. Fails if that is too much.
    pub fn set(&self, own_bytes: isize) -> Result<(), Error> {
        let growth = own_bytes - self.own_bytes.swap(own_bytes, Relaxed);
        let all_bytes = self.all_bytes.fetch_add(growth, Relaxed) + growth;
        if own_bytes > SMALL_BYTES && all_bytes > self.all_bytes_max.load(Relaxed) {
            return Err(NO_ROOM);
        }
        Ok(())
    }

    /// Counts nothing any more.
    pub fn clear(&self) {
        self.all_bytes.fetch_sub(self.own_bytes.swap(0, Relaxed), Relaxed);
    }

    /// Returns the number that was last set.
    pub fn bytes(&self) -> isize {
        self.own_bytes.load(Relaxed)
    }
}

impl Drop for QueryMemory {
    fn drop(&mut self) {
        self.clear();
    }
}
