//! References to records. Each keeps its segment's place from being reused.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::segment::Segment;

/// An entry's reference to its value. The record counts as live until this is dropped.
pub struct Record {
    segment: Arc<Segment>,
    /// The record's offset in its segment, and [`WAS_READ`].
    offset_and_flag: u32,
    /// The record's length, shifted left by eight, and its tag.
    bytes_and_tag: u32,
}

const WAS_READ: u32 = 1 << 31;

// Every cold key has one.
const _: () = assert!(size_of::<Record>() == 16);

impl Record {
    pub(crate) const BYTES_MAX: usize = (1 << 24) - 1;

    pub(crate) fn new(segment: Arc<Segment>, offset: u32, bytes: u32, tag: u8) -> Record {
        segment.add_live(bytes);
        Record { segment, offset_and_flag: offset, bytes_and_tag: bytes << 8 | u32::from(tag) }
    }

    /// Returns the byte that the record's owner wants to know without a read.
    #[inline]
    pub fn tag(&self) -> u8 {
        self.bytes_and_tag as u8
    }

    pub fn id(&self) -> ExtentId {
        ExtentId { serial: self.segment.serial(), offset: self.offset(), bytes: self.bytes() }
    }

    pub fn extent(&self) -> Extent {
        Extent { segment: Arc::clone(&self.segment), offset: self.offset(), bytes: self.bytes() }
    }

    /// Whether [`Record::mark_read`] has been called.
    pub fn was_read(&self) -> bool {
        self.offset_and_flag & WAS_READ != 0
    }

    pub fn mark_read(&mut self) {
        self.offset_and_flag |= WAS_READ;
    }

    fn offset(&self) -> u32 {
        self.offset_and_flag & !WAS_READ
    }

    fn bytes(&self) -> u32 {
        self.bytes_and_tag >> 8
    }
}

impl Clone for Record {
    fn clone(&self) -> Record {
        self.segment.add_live(self.bytes());
        Record { segment: Arc::clone(&self.segment), ..*self }
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        self.segment.remove_live(self.bytes());
    }
}

/// A record, or a whole segment, that stays readable while this exists.
#[derive(Clone)]
pub struct Extent {
    segment: Arc<Segment>,
    offset: u32,
    bytes: u32,
}

/// Identifies an [`Extent`]. No later one of the same tier has the same ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ExtentId {
    pub(crate) serial: u64,
    pub(crate) offset: u32,
    pub(crate) bytes: u32,
}

impl ExtentId {
    /// Returns the serial number of its segment.
    pub fn segment(self) -> u64 {
        self.serial
    }

    pub fn bytes(self) -> usize {
        self.bytes as usize
    }
}

/// Where an extent's bytes are.
pub enum Location {
    /// Its segment has not been written yet.
    Memory(Bytes),
    File(Range<u64>),
}

impl Extent {
    pub(crate) fn of_segment(segment: Arc<Segment>) -> Extent {
        Extent { offset: 0, bytes: segment.filled_bytes(), segment }
    }

    pub fn id(&self) -> ExtentId {
        ExtentId { serial: self.segment.serial(), offset: self.offset, bytes: self.bytes }
    }

    /// Whether any entry refers to a record in its segment.
    pub fn has_live_records(&self) -> bool {
        self.segment.live_bytes() > 0
    }

    pub fn locate(&self) -> Location {
        let start = self.offset as usize;
        self.segment.locate(start..start + self.bytes as usize)
    }
}

impl PartialEq for Extent {
    fn eq(&self, other: &Extent) -> bool {
        self.id() == other.id()
    }
}

impl Eq for Extent {}

impl std::fmt::Debug for Extent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.id().fmt(f)
    }
}
