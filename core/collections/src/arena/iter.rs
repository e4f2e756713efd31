//! An iterator over an arena's live records, in memory order.

use super::{Arena, RecordId};

/// Yields the ID and payload of each live record. Iterator adapters would cost three calls per
/// record, because the compiler does not inline them here.
pub(super) struct LiveRecords<'a> {
    pub(super) arena: &'a Arena,
    /// The page number and the offset of the next record to examine.
    pub(super) page: usize,
    pub(super) at: usize,
}

impl<'a> Iterator for LiveRecords<'a> {
    type Item = (RecordId, &'a [u8]);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let page = self.arena.pages.get(self.page)?;
            if self.at >= page.len() {
                self.page += 1;
                self.at = 0;
                continue;
            }
            let at = self.at;
            let header = page.header(at);
            self.at += header.size();
            if !header.is_dead() {
                return Some((RecordId::new(self.page, at), self.arena.payload(page.record(at))));
            }
        }
    }
}
