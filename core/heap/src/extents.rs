//! Extents: blocks of any size, placed by best fit and merged with their neighbors when freed.
//!
//! This file computes with addresses and never touches the memory. Free memory is *dirty* (still
//! resident) or *clean* (whole pages that the kernel has not supplied, or has taken back). Blocks
//! are only cut from dirty memory; when nothing fits, clean pages become dirty first. So the
//! resident size is the allocated plus the dirty bytes.
//!
//! Dirty pages are *purged*, that is, returned to the kernel, on two occasions: when the heap
//! would grow although it has many, and when they have been idle for a while. Memory that is freed
//! and soon needed again costs no system call.

mod set;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Range;

use set::RangeSet;

pub(crate) const HUGE_PAGE_BYTES: usize = 2 << 20;

/// The allocator switches transparent huge pages off and on for address ranges (zones) of this
/// size. Each zone may become a mapping of its own, and a process may have only 65,530 by default.
const ZONE_BYTES: usize = 16 << 20;

/// Roughly the most free memory that one system call returns to the kernel, because the allocator's
/// lock is held meanwhile.
const PURGE_STEP_BYTES: usize = 4 << 20;

/// The free but resident (dirty) bytes that the allocator keeps when it returns idle pages to the
/// kernel: this much, or 1/64 of the allocated bytes if that is more. It exceeds a huge page, so
/// that the one being filled is not split.
const DIRTY_BYTES_KEPT: usize = 3 << 20;

/// If the free but resident (dirty) bytes exceed both this and 1/32 of the allocated bytes, the
/// heap returns some to the kernel whenever it grows.
const DIRTY_BYTES_TOLERATED: usize = 4 << 20;

/// The shortest range of free, non-resident memory that the heap grows into. Shorter ones wait
/// until their neighbors are freed, because a few blocks in each would leave many partial pages.
const GROWTH_BYTES_MIN: usize = 256 << 10;

/// The size in bytes of the largest heap block that defragmentation moves. The partial pages at the
/// ends of a larger one are at most 3 % of its size.
const MOVED_BYTES_MAX: usize = 256 << 10;

/// The allocator's source of memory pages: the kernel, or a mock in tests.
pub(crate) trait Pages {
    fn page_bytes(&self) -> usize;

    /// Maps a new region of address space for the heap, with huge pages allowed. Returns its usable
    /// range, which ends at a multiple of [`ZONE_BYTES`], or `None` if mapping fails.
    fn map(&mut self) -> Option<Range<usize>>;

    /// Releases the physical memory of the whole pages in `range` to the kernel. They stay mapped.
    fn purge(&mut self, range: Range<usize>);

    fn allow_huge_pages(&mut self, range: Range<usize>, is_allowed: bool);

    /// Called before the first use of a huge page's range, in which huge pages are allowed.
    fn prepare(&mut self, _huge_page: Range<usize>) {}
}

pub(crate) struct Extents<P> {
    pages: P,
    dirty: RangeSet,
    clean: RangeSet,
    allocated_bytes: usize,
    /// The lowest amount of free but resident memory since the last [`Self::schedule_idle_pages`],
    /// that is, the bytes that were not needed in that time.
    idle_bytes: usize,
    /// The free bytes that [`Self::purge_step`] has yet to return to the kernel.
    scheduled_bytes: usize,
    /// The start addresses of the heap's ranges (zones) in which huge pages are disabled, because
    /// part of a huge page was returned to the kernel. Collapsing their pages would make that part
    /// resident again.
    small_page_zones: BTreeSet<usize>,
}

impl<P: Pages> Extents<P> {
    pub(crate) const fn new(pages: P) -> Self {
        Extents {
            pages,
            dirty: RangeSet::new(),
            clean: RangeSet::new(),
            allocated_bytes: 0,
            idle_bytes: 0,
            scheduled_bytes: 0,
            small_page_zones: BTreeSet::new(),
        }
    }

    pub(crate) fn allocated_bytes(&self) -> usize {
        self.allocated_bytes
    }

    pub(crate) fn resident_bytes(&self) -> usize {
        self.allocated_bytes + self.dirty.bytes()
    }

    /// Allocates a block and returns its address, or `None` if out of memory. The block must not
    /// exceed one of the heap's mapped regions.
    pub(crate) fn allocate(&mut self, bytes: usize, align: usize) -> Option<usize> {
        self.reuse(bytes, align).or_else(|| {
            let free = self.grow(bytes, align)?;
            Some(self.cut(free, bytes, align))
        })
    }

    /// Like [`Self::allocate`], but only from free memory that is resident.
    pub(crate) fn reuse(&mut self, bytes: usize, align: usize) -> Option<usize> {
        let free = self.dirty.best_fit(bytes, align)?;
        Some(self.cut(free, bytes, align))
    }

    fn cut(&mut self, free: Range<usize>, bytes: usize, align: usize) -> usize {
        let start = free.start.next_multiple_of(align);
        self.dirty.remove(free, start..start + bytes);
        self.allocated_bytes += bytes;
        self.idle_bytes = self.idle_bytes.min(self.dirty.bytes());
        start
    }

    pub(crate) fn free(&mut self, start: usize, bytes: usize) {
        self.allocated_bytes -= bytes;
        self.dirty.insert(start..start + bytes);
    }

    /// Grows the heap: moves non-resident (clean) pages to the resident (dirty) free ranges,
    /// mapping a new region if necessary, and returns a range with room for the block. If too much
    /// free memory is resident, first releases some to the kernel. Returns `None` if out of memory.
    fn grow(&mut self, bytes: usize, align: usize) -> Option<Range<usize>> {
        let tolerated = DIRTY_BYTES_TOLERATED.max(self.allocated_bytes / 32);
        let excess = self.dirty.bytes().saturating_sub(tolerated);
        let mut left = excess.min(bytes + HUGE_PAGE_BYTES);
        while left > 0
            && let Some(purged) = self.purge_longest()
        {
            left = left.saturating_sub(purged);
        }
        let clean = match self.clean.best_fit(bytes.max(GROWTH_BYTES_MIN), align) {
            Some(clean) => clean,
            None => self.clean.insert(self.pages.map()?),
        };
        // The first touch makes a whole huge page resident.
        let end = (clean.start.next_multiple_of(align) + bytes).next_multiple_of(HUGE_PAGE_BYTES);
        let taken = clean.start..end.min(clean.end);
        self.clean.remove(clean, taken.clone());
        let last_page = end - HUGE_PAGE_BYTES..end;
        let is_whole = taken.start <= last_page.start && taken.end == end;
        let zone = last_page.start - last_page.start % ZONE_BYTES;
        if is_whole && !self.small_page_zones.contains(&zone) {
            self.pages.prepare(last_page);
        }
        Some(self.dirty.insert(taken))
    }

    /// `has_newest_page` says that this arena has the huge page that is being filled.
    pub(crate) fn schedule_idle_pages(&mut self, has_newest_page: bool) {
        let idle_bytes = std::mem::replace(&mut self.idle_bytes, self.dirty.bytes());
        let kept_bytes = if has_newest_page { DIRTY_BYTES_KEPT } else { 0 };
        let excess = idle_bytes.saturating_sub(kept_bytes.max(self.allocated_bytes / 64));
        self.scheduled_bytes = self.scheduled_bytes.max(excess);
    }

    pub(crate) fn schedule_all_pages(&mut self) {
        self.scheduled_bytes = self.dirty.bytes();
    }

    pub(crate) fn has_scheduled_pages(&self) -> bool {
        self.scheduled_bytes > 0
    }

    /// Returns one range of free pages to the kernel, and counts it against the scheduled ones.
    pub(crate) fn purge_step(&mut self) {
        let purged = self.purge_longest().unwrap_or(usize::MAX);
        self.scheduled_bytes = self.scheduled_bytes.saturating_sub(purged);
    }

    /// Releases the end of the longest free, resident range to the kernel; best-fit allocation
    /// would use it last. Returns the bytes released, or `None` if the longest ranges contain no
    /// whole page.
    pub(crate) fn purge_longest(&mut self) -> Option<usize> {
        const TRIES: usize = 32;
        let page_bytes = self.pages.page_bytes();
        let mut longest = self.dirty.at_least(page_bytes).rev().take(TRIES);
        let dirty = longest.find(|range| !whole_units(range, page_bytes).is_empty())?;
        drop(longest);
        let mut pages = whole_units(&dirty, page_bytes);
        if pages.len() > PURGE_STEP_BYTES {
            pages.start = (pages.end - PURGE_STEP_BYTES).next_multiple_of(HUGE_PAGE_BYTES);
        }
        self.dirty.remove(dirty, pages.clone());
        self.idle_bytes = self.idle_bytes.min(self.dirty.bytes());
        let clean = self.clean.insert(pages.clone());
        self.pages.purge(pages.clone());
        self.choose_page_sizes(&clean);
        Some(pages.len())
    }

    /// After pages were returned to the kernel (purged), disables huge pages in partly purged
    /// address zones and enables them in fully purged ones. `clean` is the merged non-resident
    /// range that contains the purged pages.
    fn choose_page_sizes(&mut self, clean: &Range<usize>) {
        for edge in [clean.start, clean.end] {
            let zone = edge / ZONE_BYTES * ZONE_BYTES;
            if !edge.is_multiple_of(HUGE_PAGE_BYTES) && self.small_page_zones.insert(zone) {
                self.pages.allow_huge_pages(zone..zone + ZONE_BYTES, false);
            }
        }
        let zones = whole_units(clean, ZONE_BYTES);
        while let Some(&zone) = self.small_page_zones.range(zones.clone()).next() {
            self.small_page_zones.remove(&zone);
            // This frees the empty page tables, which would prevent huge page faults.
            self.pages.purge(zone..zone + ZONE_BYTES);
            self.pages.allow_huge_pages(zone..zone + ZONE_BYTES, true);
        }
    }

    /// Whether defragmentation should move the heap block of `bytes` at address `start`: true if it
    /// would fill a smaller hole than it leaves, or release partial pages that it keeps resident.
    /// Very large blocks never move.
    ///
    /// Each pass over all blocks shortens the runs between holes. Some blocks move in every pass,
    /// so the caller must stop when the waste is low, not when nothing moves.
    pub(crate) fn is_worth_moving(&self, start: usize, bytes: usize) -> bool {
        if bytes > MOVED_BYTES_MAX {
            return false;
        }
        let hole = self.dirty.with_neighbors(start..start + bytes);
        if hole.len() == bytes {
            return false;
        }
        let page_bytes = self.pages.page_bytes();
        let stuck = |range: Range<usize>| range.len() - whole_units(&range, page_bytes).len();
        let is_wasteful = stuck(hole.start..start) + stuck(start + bytes..hole.end) > bytes / 4;
        match self.dirty.best_fit(bytes, 1) {
            Some(target) if hole.contains(&target.start) => false,
            Some(target) => is_wasteful || target.len() < hole.len(),
            None => is_wasteful,
        }
    }
}

/// Shrinks `range` so that both ends are multiples of `unit_bytes`. The result may be empty.
fn whole_units(range: &Range<usize>, unit_bytes: usize) -> Range<usize> {
    let start = range.start.next_multiple_of(unit_bytes);
    start..(range.end / unit_bytes * unit_bytes).max(start)
}
