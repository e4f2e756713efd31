//! Garbage collection for an arena: moves live records out of pages with many dead ones, so that
//! those pages can be freed.
//!
//! Collection starts when more than about a quarter of all bytes are dead. It picks the emptiest
//! page of a sample and moves a few records per call.
//!
//! The work per call is proportional to the bytes freed. A page is collected only once a quarter of
//! it is dead, so at most three live bytes are moved per byte reclaimed. Scanning four bytes per
//! freed byte therefore keeps up with any load. If record lengths vary widely, that can be many
//! records, so each call is bounded and leaves the rest to later calls.

use super::page::Page;
use super::{Arena, RecordId};

/// An arena's garbage collection starts when its freed records exceed a quarter of all record bytes
/// by this many bytes.
const DEAD_FREE: usize = 512;

/// The minimum number of records that one step of an arena's garbage collection scans.
/// `RECORDS_MAX` is the maximum.
const RECORDS_MIN: usize = 8;
const RECORDS_MAX: usize = 512;

/// The bytes that an arena's garbage collection scans for each byte freed.
const PACE: usize = 4;

/// The number of arena pages sampled when choosing the next page to garbage collect.
const CHOICE: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct CollectorState {
    /// The index of the arena page being garbage collected and the offset reached in it, or `None`
    /// if there is no such page.
    page: Option<(usize, usize)>,
    /// Bytes that the arena's garbage collection still has to scan, to keep pace with the bytes
    /// freed.
    owed: usize,
    /// The index of the arena page at which garbage collection next starts sampling for a page to
    /// collect.
    from: usize,
}

impl Arena {
    /// Runs a bounded step of garbage collection if there is enough garbage. Calls `moved` with the
    /// payload, old ID and new ID of each moved record. The old ID becomes invalid and may be
    /// reused.
    ///
    /// Call it after freeing or pushing records.
    #[inline]
    pub fn tidy(&mut self, moved: impl FnMut(&[u8], RecordId, RecordId)) {
        if self.tidying.page.is_some() || self.is_wasteful() {
            self.collect_step(moved);
        } else {
            self.tidying.owed = 0;
        }
    }

    #[inline]
    fn is_wasteful(&self) -> bool {
        self.used - self.live > self.used / 4 + DEAD_FREE
    }

    #[inline]
    pub(super) fn owe(&mut self, freed_bytes: usize) {
        self.tidying.owed += freed_bytes * PACE;
    }

    /// Stops garbage collecting arena page `number`, which was just freed.
    pub(super) fn on_page_freed(&mut self, number: usize) {
        if self.tidying.page.is_some_and(|(page, _)| page == number) {
            self.tidying.page = None;
        }
    }

    fn collect_step(&mut self, mut moved: impl FnMut(&[u8], RecordId, RecordId)) {
        let (mut records, mut bytes) = (0, 0);
        while records < RECORDS_MAX && (records < RECORDS_MIN || bytes < self.tidying.owed) {
            if self.tidying.page.is_none() && !(self.is_wasteful() && self.choose_page()) {
                break;
            }
            let (walked_records, walked_bytes) =
                self.walk(RECORDS_MAX - records, RECORDS_MIN.saturating_sub(records), &mut moved);
            records += walked_records;
            bytes += walked_bytes;
            self.tidying.owed = self.tidying.owed.saturating_sub(walked_bytes);
        }
    }

    /// Chooses the next arena page to garbage collect: the emptiest in a sample that is at least a
    /// quarter dead. If new records go to that page, starts another for them. Returns `false` if no
    /// page qualifies.
    fn choose_page(&mut self) -> bool {
        let count = self.pages.len();
        let looked_at = (0..CHOICE.min(count)).map(|index| (self.tidying.from + index) % count);
        let is_sparse = |page: &Page| page.dead() > 0 && page.dead() * 4 >= page.len();
        let sparse = looked_at.filter(|&number| is_sparse(&self.pages[number]));
        let emptiest = sparse.min_by_key(|&number| self.pages[number].live());
        self.tidying.from = (self.tidying.from + CHOICE.min(count)) % count;
        let Some(number) = emptiest else { return false };
        if number == self.head {
            // New records must not go to the page being collected.
            self.open_page(self.pages[number].live() + self.live / 8);
        }
        self.tidying.page = Some((number, 0));
        true
    }

    /// Continues moving live records out of the arena page being garbage collected, calling `moved`
    /// with each one's payload, old ID and new ID. Within that page, it scans at least
    /// `records_min` records, and more to keep pace with freed bytes, up to `records_max`. Returns
    /// the records and bytes scanned.
    fn walk(
        &mut self,
        records_max: usize,
        records_min: usize,
        moved: &mut impl FnMut(&[u8], RecordId, RecordId),
    ) -> (usize, usize) {
        let Some((number, begin)) = self.tidying.page else { return (0, 0) };
        let mut page = std::mem::take(&mut self.pages[number]);
        let (mut records, mut at, mut moved_bytes) = (0, begin, 0);
        while at < page.len()
            && records < records_max
            && (records < records_min || at - begin < self.tidying.owed)
        {
            let header = page.header(at);
            let size = header.size();
            if !header.is_dead() {
                let place = self.page_for(size).push_record(&page.record(at)[..size]);
                let new = RecordId::new(self.head, place);
                self.live += size;
                self.used += size;
                moved(self.get(new), RecordId::new(number, at), new);
                page.mark_dead(at);
                moved_bytes += size;
            }
            at += size;
            records += 1;
        }
        self.pages[number] = page;
        self.tidying.page = Some((number, at));
        // This frees the page if its last live record was moved.
        self.count_dead(number, moved_bytes);
        (records, at - begin)
    }
}
