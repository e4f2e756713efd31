//! The addresses through which other workers find a table's buckets without the stripe's lock.
//!
//! A [`TableAddress`] fits in one atomic word. For a table with one segment it is that segment's
//! [`BucketAddress`]. For a split table it points to a copy of the directory in which each element
//! is such an address ([`SegmentAddresses`]). Bits 48 to 53 hold the depth of the directory or the
//! segment.

use std::ops::Range;
use std::ptr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};

use super::buckets::BucketAddress;
use super::epoch;

const DEPTH_SHIFT: u32 = 48;
const DEPTH_MASK: u32 = 63;
const ADDRESS: u64 = (1 << DEPTH_SHIFT) - 1;
const SPLIT: u64 = 1 << 62;

/// The published form of a table. Its top bit is never set, and 0 is a table without buckets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TableAddress(pub(super) u64);

impl TableAddress {
    pub(super) fn of_segment(buckets: BucketAddress) -> TableAddress {
        TableAddress(buckets.to_word())
    }

    /// Returns the buckets for the hash `position`, and the position within their segment.
    ///
    /// # Safety
    /// The caller has held an epoch guard since a time when the address was current.
    #[inline]
    pub(super) unsafe fn buckets(self, position: u32) -> (BucketAddress, u32) {
        if self.0 & SPLIT == 0 {
            return (BucketAddress::from_word(self.0), position);
        }
        let depth = |word: u64| (word >> DEPTH_SHIFT) as u32 & DEPTH_MASK;
        let first: *const AtomicU64 = ptr::with_exposed_provenance((self.0 & ADDRESS) as usize);
        let index = u64::from(position) >> (u32::BITS - depth(self.0));
        // SAFETY: the array has 2^depth elements, and is retired when it is dropped.
        let word = unsafe { (*first.add(index as usize)).load(Acquire) };
        (BucketAddress::from_word(word & ADDRESS), position << depth(word))
    }
}

/// The buckets and depth of the segment for each element of a split table's directory.
pub(super) struct SegmentAddresses(Box<[AtomicU64]>);

impl SegmentAddresses {
    /// Creates the array from a power of two of segments' buckets and depths.
    pub(super) fn new(segments: impl Iterator<Item = (BucketAddress, u32)>) -> SegmentAddresses {
        let _scope = ringfort_heap::Scope::data();
        let words: Box<[_]> = segments.map(|segment| AtomicU64::new(word_of(segment))).collect();
        assert!(words.len().is_power_of_two());
        SegmentAddresses(words)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.0)
    }

    pub(super) fn set(&self, elements: Range<usize>, segment: (BucketAddress, u32)) {
        self.0[elements].iter().for_each(|element| element.store(word_of(segment), Release));
    }

    pub(super) fn address(&self) -> TableAddress {
        let depth = u64::from(self.len().ilog2());
        TableAddress(SPLIT | depth << DEPTH_SHIFT | self.0.as_ptr().expose_provenance() as u64)
    }
}

impl Drop for SegmentAddresses {
    fn drop(&mut self) {
        let bytes = self.memory_bytes();
        epoch::retire(std::mem::take(&mut self.0), bytes);
    }
}

fn word_of((buckets, depth): (BucketAddress, u32)) -> u64 {
    buckets.to_word() | u64::from(depth) << DEPTH_SHIFT
}
