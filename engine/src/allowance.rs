//! Lets a worker write under `maxmemory` without adding up the memory of all workers each time.
//!
//! After each sum, the worker gets an **allowance**: an equal quota of the room below the limit, up
//! to a few kilobytes. In a full cache there is no room, so it evicts as much as it adds instead.
//! Until the allowance ends, it reads only its own counters and the node's [`Fill`], which rarely
//! changes.
//!
//! An allowance grows with the number of workers, as the cost of a sum does. A single worker has
//! none.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

/// The writes that an allowance covers, per other worker.
const WRITES_PER_WORKER: usize = 16;

/// A node counts as full until each worker's quota of the room is this large.
const FULL_QUOTA_BYTES: isize = 1 << 10;

/// An allowance ends when the worker's clients have grown by this much, as by a large argument.
const CLIENT_GROWTH_BYTES_MAX: usize = 64 << 10;

/// Returns the most that a worker adds, removes or logs between two sums.
fn bytes_max(workers: usize) -> isize {
    const BASE_BYTES: isize = 4 << 10;
    const BYTES_PER_WORKER: isize = 512;
    BASE_BYTES + BYTES_PER_WORKER * workers as isize
}

/// The node's memory relative to `maxmemory`, as of the last sum on any worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fill {
    HasRoom,
    /// Eviction holds it at the limit.
    Full,
    /// No allowance is valid.
    Over,
}

#[derive(Debug, Default)]
pub(crate) struct SharedFill(AtomicU8);

impl SharedFill {
    #[inline]
    fn get(&self) -> Fill {
        match self.0.load(Relaxed) {
            0 => Fill::HasRoom,
            1 => Fill::Full,
            _ => Fill::Over,
        }
    }

    fn set(&self, fill: Fill) {
        if self.get() != fill {
            self.0.store(fill as u8, Relaxed);
        }
    }

    /// Records that there may be room again. Workers would otherwise keep evicting as much as they
    /// add, without a new sum.
    pub(crate) fn note_freed(&self) {
        if self.get() == Fill::Full {
            self.set(Fill::HasRoom);
        }
    }
}

/// What one worker may write before it must add up the node's memory again.
#[derive(Debug, Default)]
pub(crate) struct Allowance {
    writes_left: usize,
    /// The bytes of the worker's keys at the last sum.
    summed: isize,
    /// What the worker has appended to the replication log since then.
    logged_bytes: isize,
    /// The worker's part of the room that the sum found below the limit.
    quota_bytes: isize,
    bytes_max: isize,
    /// The memory of the worker's clients from which a write needs a new sum.
    client_bytes_max: usize,
}

impl Allowance {
    /// Starts a new allowance after a sum that found `room_bytes` below the limit.
    pub(crate) fn renew(
        &mut self,
        fill: &SharedFill,
        own: isize,
        workers: usize,
        room_bytes: isize,
        has_evicted: bool,
    ) {
        let bytes_max = bytes_max(workers);
        let quota_bytes = (room_bytes / workers as isize).min(bytes_max);
        let is_full = quota_bytes < FULL_QUOTA_BYTES && (has_evicted || fill.get() == Fill::Full);
        fill.set(match is_full {
            _ if room_bytes < 0 => Fill::Over,
            true => Fill::Full,
            false => Fill::HasRoom,
        });
        let writes_left = if room_bytes < 0 { 0 } else { WRITES_PER_WORKER * (workers - 1) };
        *self = Allowance {
            writes_left,
            summed: own,
            quota_bytes,
            bytes_max,
            logged_bytes: 0,
            ..*self
        };
    }

    /// Notes the memory of the worker's clients at the last sum.
    pub(crate) fn note_clients(&mut self, bytes: usize) {
        self.client_bytes_max = bytes + CLIENT_GROWTH_BYTES_MAX;
    }

    #[inline]
    pub(crate) fn covers_clients(&self, bytes: usize) -> bool {
        bytes <= self.client_bytes_max
    }

    /// Covers one write. Returns the bytes to evict for it, or `None` if it needs a new sum.
    #[inline]
    pub(crate) fn spend(&mut self, fill: &SharedFill, own: isize) -> Option<usize> {
        self.writes_left = self.writes_left.checked_sub(1)?;
        let added_bytes = own - self.summed;
        let grown_bytes = added_bytes + self.logged_bytes;
        match fill.get() {
            Fill::HasRoom => (grown_bytes <= self.quota_bytes).then_some(0),
            Fill::Full => (grown_bytes <= self.bytes_max)
                .then_some((added_bytes - self.quota_bytes).max(0) as usize),
            Fill::Over => None,
        }
    }

    /// Counts bytes that the worker has appended to the replication log, which has its own memory.
    #[inline]
    pub(crate) fn note_logged(&mut self, bytes: usize) {
        self.logged_bytes = self.logged_bytes.saturating_add(bytes as isize);
    }

    /// Whether the worker has added so much that the node may be over its limit, or removed so
    /// much that it may no longer be full. The other workers must then learn that.
    #[inline]
    pub(crate) fn is_outdated(&self, fill: &SharedFill, own: isize) -> bool {
        let added_bytes = own - self.summed;
        added_bytes > self.bytes_max || added_bytes < -self.bytes_max && fill.get() == Fill::Full
    }

    pub(crate) fn end(&mut self) {
        self.writes_left = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn renewed(fill: &SharedFill, workers: usize, room: isize, has_evicted: bool) -> Allowance {
        let mut allowance = Allowance::default();
        allowance.renew(fill, 0, workers, room, has_evicted);
        allowance
    }

    #[test]
    fn a_worker_uses_only_its_quota_of_the_room() {
        let fill = SharedFill::default();
        let mut allowance = renewed(&fill, 4, 4000, false);
        assert_eq!(allowance.spend(&fill, 1000), Some(0));
        assert_eq!(allowance.spend(&fill, 1001), None);
        allowance.note_logged(600);
        assert_eq!(allowance.spend(&fill, 500), None);
        assert_eq!(renewed(&fill, 4, 1 << 30, false).spend(&fill, bytes_max(4) + 1), None);
        assert_eq!(renewed(&fill, 1, 1 << 30, false).spend(&fill, 0), None);
    }

    #[test]
    fn a_worker_evicts_what_it_adds_only_while_the_node_is_full() {
        let fill = SharedFill::default();
        let mut allowance = renewed(&fill, 4, 40, true);
        assert_eq!(allowance.spend(&fill, 110), Some(100));
        let is_outdated = [-10_000, -100, 100, 10_000].map(|own| allowance.is_outdated(&fill, own));
        assert_eq!(is_outdated, [true, false, false, true]);
        renewed(&fill, 4, 400, false);
        assert_eq!(allowance.spend(&fill, 110), Some(100));
        // Another worker has evicted a large value.
        renewed(&fill, 4, 1 << 20, true);
        assert_eq!(allowance.spend(&fill, 110), None);
    }

    #[test]
    fn a_node_over_its_limit_ends_all_allowances() {
        let fill = SharedFill::default();
        let mut allowance = renewed(&fill, 4, 1 << 20, false);
        renewed(&fill, 4, -1, false);
        assert_eq!(allowance.spend(&fill, 0), None);
    }
}
