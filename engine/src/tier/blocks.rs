//! Allocates the file system's blocks for the tier's places (the ranges of its file that each hold
//! one segment), and returns those that it no longer needs.
//!
//! Only the writing thread does this. So if a free place is taken while its blocks are being
//! released, its write comes afterwards, and allocates them again.

use std::collections::BTreeSet;
use std::io;

use ringfort_net::disk::ScratchFile;
use ringfort_tier::Tier;

/// Allocating and releasing delay reads, so this many free places keep their blocks, plus this
/// fraction of the used ones.
const SPARE_PLACES: usize = 4;
const SPARE_FRACTION: usize = 16;

/// The most places that are released between two writes.
const RELEASED_PLACES_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Blocks {
    /// The offsets of the places that have blocks.
    allocated: BTreeSet<u64>,
}

impl Blocks {
    /// Call this before writing to the place at `offset`.
    pub(super) fn allocate(
        &mut self,
        offset: u64,
        file: &ScratchFile,
        tier: &Tier,
    ) -> io::Result<()> {
        if !self.allocated.contains(&offset) {
            file.allocate(offset, tier.segment_bytes())?;
            self.allocated.insert(offset);
        }
        Ok(())
    }

    pub(super) fn surplus_places(&self, tier: &Tier) -> usize {
        let usage = tier.usage();
        let used_places = usage.used_bytes as usize / tier.segment_bytes();
        // On a full disk, the place that is written next may need the blocks of another one.
        let spare_places =
            if usage.has_write_failed { 0 } else { SPARE_PLACES + used_places / SPARE_FRACTION };
        self.allocated.len().saturating_sub(used_places + spare_places)
    }

    /// Releases some surplus places. It takes the highest, which would be reused last.
    pub(super) fn release_surplus(&mut self, file: &ScratchFile, tier: &Tier) {
        let count = self.surplus_places(tier).min(RELEASED_PLACES_MAX);
        let free = self.allocated.iter().rev().filter(|offset| tier.is_freed(**offset));
        let surplus: Vec<u64> = free.take(count).copied().collect();
        for offset in surplus {
            // A file system that cannot do this keeps the blocks, as it would anyway.
            let _ = file.release(offset, tier.segment_bytes());
            self.allocated.remove(&offset);
        }
    }
}
