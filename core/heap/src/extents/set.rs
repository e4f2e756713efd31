//! A set of address ranges, in which adjacent ranges are merged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// How many of the shortest sufficient free ranges a best-fit search tries before it takes one that
/// is certain to fit. They may be too short once their start is aligned.
const UNALIGNED_TRIES: usize = 8;

pub(super) struct RangeSet {
    /// Maps the start of each free address range to its end.
    by_start: BTreeMap<usize, usize>,
    /// The length and start of each free address range, ordered for best-fit search.
    by_length: BTreeSet<(usize, usize)>,
    bytes: usize,
}

impl RangeSet {
    pub(super) const fn new() -> RangeSet {
        RangeSet { by_start: BTreeMap::new(), by_length: BTreeSet::new(), bytes: 0 }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the address `range` extended by the set's ranges directly before and after it,
    /// without changing the set. `range` must not overlap them.
    pub(super) fn with_neighbors(&self, range: Range<usize>) -> Range<usize> {
        let mut merged = range.clone();
        for (&start, &end) in self.by_start.range(..=range.end).rev().take(2) {
            debug_assert!(start == range.end || end <= range.start, "a block was freed twice");
            if start == range.end {
                merged.end = end;
            } else if end == range.start {
                merged.start = start;
            }
        }
        merged
    }

    /// Adds a free address range, merging it with adjacent ones, and returns the merged range.
    pub(super) fn insert(&mut self, range: Range<usize>) -> Range<usize> {
        let merged = self.with_neighbors(range.clone());
        self.unlink(merged.start..range.start);
        self.unlink(range.end..merged.end);
        self.link(merged.clone());
        self.bytes += range.len();
        merged
    }

    /// Removes the addresses in `part` from the set. `whole` is the set's range that contains
    /// `part`; the rest of it stays in the set.
    pub(super) fn remove(&mut self, whole: Range<usize>, part: Range<usize>) {
        self.unlink(whole.clone());
        self.link(whole.start..part.start);
        self.link(part.end..whole.end);
        self.bytes -= part.len();
    }

    /// Finds the shortest free address range with room for a block of `bytes` at alignment `align`,
    /// and of those the lowest. Returns `None` if it finds none.
    pub(super) fn best_fit(&self, bytes: usize, align: usize) -> Option<Range<usize>> {
        let fits = |range: &Range<usize>| range.start.next_multiple_of(align) + bytes <= range.end;
        let tight = self.at_least(bytes).take(UNALIGNED_TRIES).find(fits);
        tight.or_else(|| self.at_least(bytes + align).next())
    }

    /// Iterates over the free address ranges that are at least `bytes` long, shortest first.
    pub(super) fn at_least(&self, bytes: usize) -> impl DoubleEndedIterator<Item = Range<usize>> {
        self.by_length.range((bytes, 0)..).map(|&(length, start)| start..start + length)
    }

    fn link(&mut self, range: Range<usize>) {
        if !range.is_empty() {
            self.by_start.insert(range.start, range.end);
            self.by_length.insert((range.len(), range.start));
        }
    }

    fn unlink(&mut self, range: Range<usize>) {
        if !range.is_empty() {
            self.by_start.remove(&range.start);
            self.by_length.remove(&(range.len(), range.start));
        }
    }
}
