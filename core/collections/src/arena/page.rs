//! One page of an arena, and the encoding of records in it.

use std::ops::Range;

use crate::cow::{COUNTS_BYTES, CopyOnWrite};
use crate::defrag::{Defragment, Mover};

/// The maximum size of a page in a collection's arena. Every offset in a page is less than this.
pub(super) const PAGE_BYTES: usize = 1 << 16;

/// The alignment of records in an arena page, in bytes.
pub(super) const UNIT_BYTES: usize = 4;

/// The longest record payload stored inside an arena page, in bytes. Longer ones are *external*:
/// each has its own allocation, whose overhead is less than their share of a page's spare capacity.
pub(super) const PAYLOAD_MAX: usize = 1 << 10;

/// The size of an arena record that only refers to a long payload stored outside the page.
pub(super) const EXTERNAL_RECORD_BYTES: usize = 8;

/// In an arena record whose payload is stored outside the page, the byte range that holds the
/// payload's index.
const EXTERNAL_INDEX: Range<usize> = 4..8;

const DEAD: u8 = 1 << 7;
const LONG: u8 = 1 << 6;
const LOW_BITS: u32 = 6;
const SHORT_MAX: usize = (1 << LOW_BITS) - 1;
const LENGTH_EXTERNAL: u16 = (1 << 14) - 1;

const _: () = assert!(PAYLOAD_MAX < LENGTH_EXTERNAL as usize);

/// The smallest allocation for an arena page, in bytes.
const ALLOCATED_MIN: usize = 64;

/// An arena record's header: its payload length and whether it was freed.
#[derive(Clone, Copy)]
pub(super) struct Header {
    length: u16,
    is_dead: bool,
}

impl Header {
    /// Creates the header of a live arena record whose payload of `length` bytes is stored inside
    /// the page.
    #[inline]
    pub(super) fn new(length: usize) -> Header {
        debug_assert!(length <= PAYLOAD_MAX);
        Header { length: length as u16, is_dead: false }
    }

    /// Returns the payload's byte range within an arena record whose first byte is `first`, or
    /// `None` unless that byte is a one-byte header.
    #[inline]
    pub(super) fn short(first: u8) -> Option<Range<usize>> {
        (first & LONG == 0).then(|| 1..1 + (first as usize & SHORT_MAX))
    }

    #[inline]
    pub(super) fn read(record: &[u8]) -> Header {
        let first = record[0];
        let mut length = u16::from(first) & SHORT_MAX as u16;
        if first & LONG != 0 {
            length |= u16::from(record[1]) << LOW_BITS;
        }
        Header { length, is_dead: first & DEAD != 0 }
    }

    #[inline]
    pub(super) fn is_dead(self) -> bool {
        self.is_dead
    }

    #[inline]
    fn header_bytes(self) -> usize {
        if self.length as usize > SHORT_MAX { 2 } else { 1 }
    }

    /// The byte range of the payload within an arena record that stores it inline, after the
    /// header.
    #[inline]
    pub(super) fn payload(self) -> Range<usize> {
        self.header_bytes()..self.header_bytes() + self.length as usize
    }

    /// If the arena `record` with this header refers to a long payload stored outside the pages,
    /// returns that payload's index. Returns `None` if the payload is inline.
    #[inline]
    pub(super) fn away(self, record: &[u8]) -> Option<u32> {
        if self.length != LENGTH_EXTERNAL {
            return None;
        }
        record[EXTERNAL_INDEX].first_chunk().map(|bytes| u32::from_le_bytes(*bytes))
    }

    /// The bytes that the record occupies in its page, including header and padding.
    #[inline]
    pub(super) fn size(self) -> usize {
        if self.length == LENGTH_EXTERNAL {
            return EXTERNAL_RECORD_BYTES;
        }
        self.payload().end.next_multiple_of(UNIT_BYTES)
    }

    #[inline]
    fn bytes(self) -> [u8; 2] {
        let low = self.length as u8 & SHORT_MAX as u8;
        let long = if self.length as usize > SHORT_MAX { LONG } else { 0 };
        [low | long, (self.length >> LOW_BITS) as u8]
    }
}

/// Encodes an arena record into `record`, which must have exactly its size: the header, the
/// concatenation of `parts` as payload, and zero padding.
pub(super) fn write(record: &mut [u8], header: Header, parts: &[&[u8]]) {
    let Range { start, end } = header.payload();
    record[..start].copy_from_slice(&header.bytes()[..start]);
    let mut at = start;
    for part in parts {
        record[at..at + part.len()].copy_from_slice(part);
        at += part.len();
    }
    record[end..].fill(0);
}

/// The bytes of records that an arena page of the maximum size can hold.
pub(super) const PAGE_RECORDS_BYTES: usize = PAGE_BYTES - COUNTS_BYTES;

/// Returns the capacity for an arena page that is to hold `bytes`, capped at the maximum page size.
/// It rounds up to a size that the heap can allocate without waste.
pub(super) fn capacity_for(bytes: usize) -> usize {
    let allocated = (bytes + COUNTS_BYTES).clamp(ALLOCATED_MIN, PAGE_BYTES);
    ringfort_heap::rounded_size(allocated) - COUNTS_BYTES
}

/// One page of a collection's arena: a byte buffer of consecutive records (members or fields). It
/// grows only through [`Page::grow`]. Clones share its bytes, copy-on-write.
#[derive(Clone, Debug, Default)]
pub(super) struct Page {
    /// An arena page's whole allocation, including unused capacity.
    memory: CopyOnWrite<[u8]>,
    /// Bytes of this arena page that records occupy, including freed ones.
    len: u32,
    /// Bytes of this arena page's records that have not been freed.
    live: u32,
    /// The records that were freed while the page was [frozen](Page::is_frozen): one bit per unit,
    /// set for the first of each.
    freed: Option<Box<[u64; PAGE_BYTES / UNIT_BYTES / 64]>>,
}

impl Page {
    pub(super) fn memory(&self) -> &CopyOnWrite<[u8]> {
        &self.memory
    }

    /// The bytes of all records in this arena page.
    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        &self.memory[..self.len()]
    }

    /// Bytes of this arena page that records occupy, including freed ones.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    /// Returns the page's bytes from the record at offset `at` to the end.
    #[inline]
    pub(super) fn record(&self, at: usize) -> &[u8] {
        &self.memory[at..]
    }

    #[inline]
    pub(super) fn record_mut(&mut self, at: usize) -> &mut [u8] {
        &mut self.memory.to_mut()[at..]
    }

    /// Whether a clone shares the page, and it is too large to be copied for one write.
    #[inline]
    pub(super) fn is_frozen(&self) -> bool {
        self.memory.is_shared() && self.capacity() > PAGE_BYTES / 4
    }

    /// Returns the header of the record at offset `at`.
    #[inline(always)]
    pub(super) fn header(&self, at: usize) -> Header {
        let mut header = Header::read(self.record(at));
        if let Some(freed) = &self.freed {
            let unit = at / UNIT_BYTES;
            header.is_dead |= freed[unit / 64] >> (unit % 64) & 1 == 1;
        }
        header
    }

    /// Marks the record at offset `at` as dead.
    #[inline]
    pub(super) fn mark_dead(&mut self, at: usize) {
        if self.is_frozen() {
            let unit = at / UNIT_BYTES;
            self.freed.get_or_insert_with(|| Box::new([0; _]))[unit / 64] |= 1 << (unit % 64);
        } else {
            self.record_mut(at)[0] |= DEAD;
            if self.freed.is_some() {
                self.move_marks_to_headers();
            }
        }
    }

    #[cold]
    fn move_marks_to_headers(&mut self) {
        for (word, mut bits) in self.freed.take().into_iter().flat_map(|it| *it).enumerate() {
            while bits != 0 {
                let unit = word * 64 + bits.trailing_zeros() as usize;
                self.record_mut(unit * UNIT_BYTES)[0] |= DEAD;
                bits &= bits - 1;
            }
        }
    }

    #[inline]
    pub(super) fn live(&self) -> usize {
        self.live as usize
    }

    #[inline]
    pub(super) fn dead(&self) -> usize {
        self.len() - self.live()
    }

    #[inline]
    pub(super) fn capacity(&self) -> usize {
        self.memory.len()
    }

    /// Bytes allocated for the page.
    pub(super) fn allocated_bytes(&self) -> usize {
        if self.memory.is_empty() { 0 } else { self.memory.len() + COUNTS_BYTES }
    }

    /// Bytes of unused capacity in this arena page.
    #[inline]
    pub(super) fn room(&self) -> usize {
        self.capacity() - self.len()
    }

    /// Reallocates the arena page with `capacity` bytes, keeping its records.
    pub(super) fn grow(&mut self, capacity: usize) {
        let mut memory = CopyOnWrite::filled(0, capacity);
        memory.to_mut()[..self.len()].copy_from_slice(self.bytes());
        self.memory = memory;
    }

    /// Appends a record to the arena page, with the concatenation of `parts` as its payload, and
    /// returns its byte offset. It must fit.
    #[inline]
    pub(super) fn push(&mut self, header: Header, parts: &[&[u8]]) -> usize {
        self.push_with(header.size(), |record| write(record, header, parts))
    }

    pub(super) fn push_external(&mut self, number: u32) -> usize {
        let header = Header { length: LENGTH_EXTERNAL, is_dead: false };
        self.push_with(EXTERNAL_RECORD_BYTES, |record| {
            record[..EXTERNAL_INDEX.start].fill(0);
            record[..2].copy_from_slice(&header.bytes());
            record[EXTERNAL_INDEX].copy_from_slice(&number.to_le_bytes());
        })
    }

    /// Appends an encoded record copied from another page, and returns its offset.
    #[inline]
    pub(super) fn push_record(&mut self, bytes: &[u8]) -> usize {
        self.push_with(bytes.len(), |record| record.copy_from_slice(bytes))
    }

    #[inline]
    fn push_with(&mut self, size: usize, write: impl FnOnce(&mut [u8])) -> usize {
        let at = self.len();
        write(&mut self.memory.to_mut()[at..at + size]);
        self.len += size as u32;
        self.live += size as u32;
        at
    }

    /// Subtracts `size` bytes of newly freed records from this arena page's count of live bytes.
    #[inline]
    pub(super) fn count_dead(&mut self, size: usize) {
        self.live -= size as u32;
    }

    /// Empties a page whose records are all dead, keeping its memory.
    pub(super) fn clear(&mut self) {
        debug_assert_eq!(self.live, 0);
        (self.len, self.freed) = (0, None);
    }

    /// Iterates over live and dead records. Yields each record's offset, its header, and the bytes
    /// from its start to the end of the page.
    #[cfg(test)]
    pub(super) fn all_records(&self) -> impl Iterator<Item = (usize, Header, &[u8])> {
        let mut at = 0;
        std::iter::from_fn(move || {
            let record = &self.bytes()[at..];
            if record.is_empty() {
                return None;
            }
            let begin = at;
            let header = self.header(at);
            at += header.size();
            Some((begin, header, record))
        })
    }
}

impl Defragment for Page {
    fn defragment(&mut self, mover: &mut Mover) {
        self.memory.defragment(mover);
    }
}
