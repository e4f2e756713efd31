//! The places where the AOF differs from the replication log, because of `redis.set_repl` or an
//! annotation.
//!
//! A substitute is queued before its range is committed, so the AOF's writer cannot miss it. The
//! script's reply waits until it is written.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Commands that the AOF gets instead of a range of the log.
pub struct Substitute {
    pub range: Range<u64>,
    pub bytes: Vec<u8>,
}

/// The substitutes that are not written yet, in the order of the log.
#[derive(Default)]
pub struct Substitutes {
    queue: Mutex<VecDeque<Substitute>>,
    bytes: AtomicU64,
}

impl Substitutes {
    pub(super) fn push(&self, substitute: Substitute) {
        self.bytes.fetch_add(substitute.bytes.len() as u64, Relaxed);
        self.lock().push_back(substitute);
    }

    /// Returns the total size of the queued commands.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Returns the offset of the next substitute.
    pub fn next_offset(&self) -> Option<u64> {
        self.lock().front().map(|next| next.range.start)
    }

    /// Takes the next substitute, if it starts before `end`.
    pub fn take_before(&self, end: u64) -> Option<Substitute> {
        let mut queue = self.lock();
        let next = queue.front().filter(|next| next.range.start < end)?;
        self.bytes.fetch_sub(next.bytes.len() as u64, Relaxed);
        queue.pop_front()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Substitute>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
