//! The output barrier: one worker's queue of output that waits for an offset of the log.
//!
//! A write is logged, then written to the AOF and committed by the quorum, and only then is its
//! reply sent. The AOF and the replicas read the log concurrently, so either may be first.
//! "Written" includes the fsync with `appendfsync always`.
//!
//! A connection has at most one entry, so entries may overtake each other. Holding one takes
//! constant time, and a release scans the queue.

/// The steps that remain between "logged" and "sent". An uncommitted entry can fail only with the
/// quorum, and any other only with the AOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// A write on a synchronous primary. Its commit turns this into [`Until::Written`].
    WrittenAndCommitted { deadline_ms: u64 },
    /// A write that is committed, or needs no quorum. With `appendfsync always` and no quorum, also
    /// a read.
    Written,
    /// A read or a keyspace event that reveals an uncommitted write.
    Committed { deadline_ms: u64 },
}

pub struct OutputBarrier<T> {
    /// In the order of arrival.
    entries: Vec<Entry<T>>,
    awaited: AwaitedOffsets,
}

struct Entry<T> {
    offset: u64,
    until: Until,
    output: T,
}

/// The lowest offsets at which the AOF and the quorum advance an entry, if any waits for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AwaitedOffsets {
    pub written: Option<u64>,
    pub committed: Option<u64>,
}

impl<T> Default for OutputBarrier<T> {
    fn default() -> Self {
        OutputBarrier { entries: Vec::new(), awaited: AwaitedOffsets::default() }
    }
}

impl<T> OutputBarrier<T> {
    #[inline]
    pub fn awaited(&self) -> AwaitedOffsets {
        self.awaited
    }

    /// Holds `output`, which depends on the log up to `offset`.
    #[inline]
    pub fn hold(&mut self, offset: u64, until: Until, output: T) {
        self.awaited.add(offset, until);
        self.entries.push(Entry { offset, until, output });
    }

    /// Releases the entries that waited only for the AOF to reach `written`.
    pub fn release_written(&mut self, written: u64, send: impl FnMut(T)) {
        self.remove(|entry| entry.until == Until::Written && entry.offset <= written, send);
    }

    /// Releases the entries that waited for a commit up to `committed`, except writes beyond
    /// `written`. Returns the number of those. They stay committed even if the node is deposed.
    pub fn release_committed(&mut self, committed: u64, written: u64, send: impl FnMut(T)) -> u64 {
        let mut unwritten = 0;
        let is_released = |entry: &mut Entry<T>| match entry.until {
            _ if entry.offset > committed => false,
            Until::WrittenAndCommitted { .. } if entry.offset > written => {
                entry.until = Until::Written;
                unwritten += 1;
                false
            }
            until => until != Until::Written,
        };
        self.remove(is_released, send);
        unwritten
    }

    /// Returns the deadline of the oldest uncommitted entry.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.entries.iter().find_map(Entry::deadline_ms)
    }

    /// Removes the uncommitted entries whose deadline has come. Their outcome is unknown.
    pub fn take_overdue(&mut self, now_ms: u64) -> Vec<T> {
        let mut overdue = Vec::new();
        self.remove(
            |entry| entry.deadline_ms().is_some_and(|ms| ms <= now_ms),
            |output| overdue.push(output),
        );
        overdue
    }

    fn remove(&mut self, is_due: impl FnMut(&mut Entry<T>) -> bool, take: impl FnMut(T)) {
        self.entries.extract_if(.., is_due).map(|entry| entry.output).for_each(take);
        self.awaited = AwaitedOffsets::default();
        self.entries.iter().for_each(|entry| self.awaited.add(entry.offset, entry.until));
    }
}

impl<T> Entry<T> {
    fn deadline_ms(&self) -> Option<u64> {
        match self.until {
            Until::WrittenAndCommitted { deadline_ms } => Some(deadline_ms),
            Until::Written => None,
            Until::Committed { deadline_ms } => Some(deadline_ms),
        }
    }
}

impl AwaitedOffsets {
    #[inline]
    fn add(&mut self, offset: u64, until: Until) {
        let lowest = if until == Until::Written { &mut self.written } else { &mut self.committed };
        *lowest = Some(lowest.map_or(offset, |known| known.min(offset)));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const WRITE: Until = Until::WrittenAndCommitted { deadline_ms: 100 };
    const READ: Until = Until::Committed { deadline_ms: 200 };

    /// Returns a barrier whose outputs are their own offsets.
    fn holding(entries: &[(u64, Until)]) -> OutputBarrier<u64> {
        let mut barrier = OutputBarrier::default();
        for &(offset, until) in entries {
            barrier.hold(offset, until, offset);
        }
        barrier
    }

    #[test]
    fn a_read_overtakes_a_write_that_waits_for_the_aof() {
        let mut barrier = holding(&[(1, WRITE), (2, READ)]);
        let mut sent = Vec::new();
        assert_eq!(barrier.release_committed(2, 0, |output| sent.push(output)), 1);
        assert_eq!(barrier.release_committed(2, 0, |output| sent.push(output)), 0);
        barrier.release_written(1, |output| sent.push(output));
        assert_eq!(sent, [2, 1]);
    }

    #[test]
    fn the_end_of_the_aof_releases_nothing_uncommitted() {
        let mut barrier = holding(&[(1, WRITE), (2, READ), (3, Until::Written)]);
        barrier.release_written(u64::MAX, |output| assert_eq!(output, 3));
        assert_eq!(barrier.awaited(), AwaitedOffsets { written: None, committed: Some(1) });
    }

    #[test]
    fn a_committed_write_survives_a_deposition() {
        let mut barrier = holding(&[(1, WRITE), (2, READ)]);
        barrier.release_committed(1, 0, |output| panic!("sent {output}"));
        assert_eq!(barrier.next_deadline_ms(), Some(200));
        assert_eq!(barrier.take_overdue(u64::MAX), [2]);
        // The next term's commit offset starts at 0.
        barrier.release_committed(0, 0, |output| panic!("sent {output}"));
        assert_eq!(barrier.awaited(), AwaitedOffsets { written: Some(1), committed: None });
    }

    /// The model of an entry: the offsets that it requires, and its deadline.
    struct Held {
        id: u64,
        written: u64,
        committed: u64,
        deadline_ms: u64,
    }

    proptest! {
        /// The barrier is called only at its awaited offsets, so a lost wake-up fails this too.
        #[test]
        fn output_leaves_exactly_when_its_offsets_are_reached(
            steps in prop::collection::vec((0..6u8, 0..8u64), 1..200),
        ) {
            let mut barrier = OutputBarrier::<u64>::default();
            let mut model: Vec<Held> = Vec::new();
            let mut written = 0u64;
            let mut committed = 0u64;
            let mut now_ms = 0u64;
            for (id, (step, amount)) in (0u64..).zip(steps) {
                let offset = written.min(committed) + 2 * amount;
                let deadline_ms = now_ms + amount;
                match step {
                    0 => {
                        barrier.hold(offset, Until::WrittenAndCommitted { deadline_ms }, id);
                        model.push(Held { id, written: offset, committed: offset, deadline_ms });
                    }
                    1 => {
                        barrier.hold(offset, Until::Written, id);
                        model.push(Held { id, written: offset, committed: 0, deadline_ms });
                    }
                    2 => {
                        barrier.hold(offset, Until::Committed { deadline_ms }, id);
                        model.push(Held { id, written: 0, committed: offset, deadline_ms });
                    }
                    3 => written += amount,
                    4 => committed += amount,
                    _ => now_ms += amount / 2,
                }
                let mut sent = Vec::new();
                if barrier.awaited().committed.is_some_and(|offset| offset <= committed) {
                    barrier.release_committed(committed, written, |output| sent.push(output));
                }
                if barrier.awaited().written.is_some_and(|offset| offset <= written) {
                    barrier.release_written(written, |output| sent.push(output));
                }
                let due = model.extract_if(.., |held| {
                    held.written <= written && held.committed <= committed
                });
                prop_assert_eq!(sent, due.map(|held| held.id).collect::<Vec<_>>());
                let late = model.extract_if(.., |held| {
                    held.committed > committed && held.deadline_ms <= now_ms
                });
                let late: Vec<_> = late.map(|held| held.id).collect();
                prop_assert_eq!(barrier.take_overdue(now_ms), late);
                // An offset that is already reached would keep the worker from sleeping.
                prop_assert!(barrier.awaited().written.is_none_or(|offset| offset > written));
                prop_assert!(barrier.awaited().committed.is_none_or(|offset| offset > committed));
            }
        }
    }
}
