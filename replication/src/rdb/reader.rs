//! A streaming RDB reader.
//!
//! [`Reader::push`] accepts bytes in chunks of any size. [`Reader::next`] returns one item at a
//! time, borrowed from the reader's buffer. A large value is built while it arrives, so the buffer
//! holds only the last chunk and one incomplete element, or up to 8 MB of a long string, whose
//! declared length is not trusted until a part has arrived. `push` allocates only that buffer and
//! `next` allocates the values, so a caller can account for them separately.
//!
//! The buffer is contiguous. Consumed bytes stay at its front until they are at least half of it.
//! The checksum is computed over consumed bytes, in chunks that are still in the CPU cache.

use std::borrow::Cow;

use ringfort_store::rdb::{DecodeContext, Input, StoredValue, crc64};

use super::error::{RdbError, RdbErrorKind};
use super::frame::{ParseStop, ParsedStep, RdbParser};
use super::item::{Entry, RdbItem};

/// The number of RDB bytes parsed between checksum updates. It is less than the L1 cache holds.
const CHECKSUM_STRIDE_BYTES: usize = 16 << 10;

/// If the RDB input buffer grew beyond this many bytes for a long value, it is shrunk again.
const BUFFER_BYTES_KEPT: usize = 1 << 20;

/// A streaming parser for one RDB, fed with chunks of bytes. It detects the RDB's end, and leaves
/// any following bytes [unread](Reader::unread).
#[derive(Debug)]
pub struct Reader {
    builder: DecodeContext,
    buffer: Vec<u8>,
    /// The number of bytes at the front of the RDB input buffer that have been consumed, and so the
    /// index of the next byte to parse.
    at: usize,
    /// The number of RDB bytes that were consumed and removed from the front of the input buffer.
    dropped: usize,
    /// The RDB parser cannot make progress with fewer unread bytes than this.
    needs: usize,
    sum: Sum,
    parser: RdbParser,
    outcome: Option<Result<(), RdbError>>,
}

/// The running checksum of the RDB bytes consumed so far.
#[derive(Debug, Default)]
struct Sum {
    checksum: u64,
    /// The index in the input buffer up to which bytes are included in the RDB checksum.
    counted: usize,
}

impl Sum {
    /// Extends the checksum up to index `end` of `buffer`.
    fn count(&mut self, buffer: &[u8], end: usize) {
        self.checksum = crc64::checksum(self.checksum, &buffer[self.counted..end]);
        self.counted = end;
    }
}

impl Reader {
    /// Creates an RDB reader that builds collections with the hasher and encoding limits in
    /// `builder`.
    pub fn new(builder: DecodeContext) -> Self {
        Reader {
            builder,
            buffer: Vec::new(),
            at: 0,
            dropped: 0,
            needs: 0,
            sum: Sum::default(),
            parser: RdbParser::default(),
            outcome: None,
        }
    }

    /// Creates a reader that only checks whether the RDB is valid. It needs no memory for large
    /// values, and returns them incomplete. In a collection of more than 1 MB, it may miss a
    /// duplicate element.
    pub fn validating(builder: DecodeContext) -> Self {
        Reader { parser: RdbParser::validating(), ..Reader::new(builder) }
    }

    /// Creates a reader for an RDB that [`Reader::validating`] has accepted. It merges the
    /// duplicate elements that validation has missed, instead of failing, because the node has
    /// discarded its old data by then.
    pub fn after_validation(builder: DecodeContext) -> Self {
        Reader { parser: RdbParser::after_validation(), ..Reader::new(builder) }
    }

    /// Appends RDB input for parsing. Copies `bytes`, and occasionally also moves the unread part
    /// of the buffer.
    pub fn push(&mut self, bytes: &[u8]) {
        let unread_bytes = self.buffer.len() - self.at;
        if self.at >= unread_bytes {
            self.sum.count(&self.buffer, self.at);
            self.sum.counted = 0;
            self.buffer.drain(..self.at);
            self.dropped += self.at;
            self.at = 0;
            if self.buffer.capacity() > BUFFER_BYTES_KEPT.max(4 * (unread_bytes + bytes.len())) {
                self.buffer.shrink_to(unread_bytes + bytes.len());
            }
        }
        ringfort_resp::copy::extend(&mut self.buffer, bytes);
    }

    /// Parses and returns the next RDB item, or `None` if more bytes are needed or the RDB has
    /// ended. After an error, every call returns that error.
    // Items borrow from the reader, which `Iterator` cannot express.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<RdbItem<'_>>, RdbError> {
        loop {
            if self.outcome.is_some() || self.buffer.len() - self.at < self.needs {
                return self.outcome.clone().unwrap_or(Ok(())).map(|()| None);
            }
            if self.at - self.sum.counted >= CHECKSUM_STRIDE_BYTES {
                self.sum.count(&self.buffer, self.at);
            }
            let start = self.at;
            // The fast path, for a complete entry with a short, verbatim key and string value.
            if let Some(plain) = self.parser.plain_entry(&self.buffer[start..]) {
                self.at += plain.bytes;
                self.needs = 1;
                let (expire_at, access) = self.parser.take_attributes();
                let key = Cow::Borrowed(plain.key);
                let value = Cow::Borrowed(plain.value);
                let value = StoredValue::String(value);
                return Ok(Some(RdbItem::Entry(Entry { key, value, expire_at, access })));
            }
            let mut input = Input::at_offset(&self.buffer[start..], self.dropped + start);
            let step = match self.parser.step(&mut input, &self.builder) {
                Ok(step) => step,
                Err(ParseStop::CutShort { needs }) => {
                    // The parser has consumed the elements before the checkpoint, and resumes
                    // there.
                    self.at = input.checkpoint() - self.dropped;
                    self.needs = needs - input.checkpoint();
                    return Ok(None);
                }
                Err(ParseStop::Wrong { at, reason }) => {
                    let error = RdbError { offset: at as u64, reason };
                    self.outcome = Some(Err(error.clone()));
                    return Err(error);
                }
            };
            self.at = input.position() - self.dropped;
            self.needs = 1;
            match step {
                ParsedStep::Item(item) => return Ok(Some(item)),
                ParsedStep::Passed => {}
                ParsedStep::End { checksum } => {
                    // The checksum includes the one-byte end opcode. A stored 0 is not checked.
                    self.sum.count(&self.buffer, start + 1);
                    let outcome = match checksum {
                        Some(stored) if stored != 0 && stored != self.sum.checksum => {
                            let counted = self.sum.checksum;
                            let reason = RdbErrorKind::Checksum { counted, stored };
                            Err(RdbError { offset: (self.dropped + start + 1) as u64, reason })
                        }
                        _ => Ok(()),
                    };
                    self.outcome = Some(outcome.clone());
                    return outcome.map(|()| Some(RdbItem::End));
                }
            }
        }
    }

    /// Returns the number of duplicate elements merged so far; see [`Reader::after_validation`].
    pub fn merged_elements(&self) -> u64 {
        self.parser.merged_elements()
    }

    /// Returns the number of RDB bytes consumed so far.
    pub fn offset(&self) -> u64 {
        (self.dropped + self.at) as u64
    }

    /// Returns a lower bound for the RDB's size, from the lengths read so far. A caller that knows
    /// the input is shorter can stop early.
    pub fn claimed_bytes(&self) -> u64 {
        self.offset().saturating_add(self.needs.max(self.parser.announced_bytes()) as u64)
    }

    /// Returns the bytes that were pushed but not consumed. After the end, these are the bytes that
    /// follow the RDB.
    pub fn unread(&self) -> &[u8] {
        &self.buffer[self.at..]
    }

    /// Call this at the end of the input. Fails if the RDB is invalid or incomplete.
    pub fn finish(&self) -> Result<(), RdbError> {
        let offset = (self.dropped + self.buffer.len()) as u64;
        let cut = Err(RdbError { offset, reason: RdbErrorKind::CutShort });
        self.outcome.clone().unwrap_or(cut)
    }

    /// Returns the capacity of the input buffer, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.buffer.capacity()
    }
}
