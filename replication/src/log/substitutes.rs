//! The places where the AOF differs from the replication log, because of `redis.set_repl`.
//!
//! A substitute is queued before its range is committed, so the AOF's writer cannot miss it. The
//! script's reply waits until it is written.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Commands that the AOF gets instead of a range of the log.
pub struct Substitute {
    pub range: Range<u64>,
    pub bytes: Vec<u8>,
}

/// The substitutes that are not written yet, in the order of the log.
#[derive(Default)]
pub struct Substitutes(Mutex<VecDeque<Substitute>>);

impl Substitutes {
    pub(super) fn push(&self, substitute: Substitute) {
        self.lock().push_back(substitute);
    }

    /// Returns the offset of the next substitute.
    pub fn next_offset(&self) -> Option<u64> {
        self.lock().front().map(|it| it.range.start)
    }

    /// Takes the substitute that starts at `offset`, and drops earlier ones, whose writes a rewrite
    /// has covered.
    pub fn take_at(&self, offset: u64) -> Option<Substitute> {
        let mut queue = self.lock();
        let count = queue.partition_point(|it| it.range.start <= offset);
        queue.drain(..count).find(|it| it.range.start == offset)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Substitute>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
