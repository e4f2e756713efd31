//! The log's chain of blocks, with its writers and readers, and the committed end that separates
//! them.
//!
//! Invariant: **a byte is written only through the one [`Reservation`] that covers it, and read
//! only before the committed end.** The [`Chain`] hands out consecutive ranges through `&mut`, with
//! their blocks linked. The end passes a range with Release after its bytes are in place, and a
//! [`Reader`] loads the end with Acquire before it reads any.
//!
//! This file is compiled twice: with std's atomics and real pages for production, and with loom's
//! atomics and tracked bytes in `model`. (Both use std's `Arc` and `OnceLock`, whose guarantees
//! need no model.)

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::AtomicU64 as Counter;
use std::sync::{Arc, OnceLock};

use ringfort_resp::copy::PIECE_BYTES;

use super::commit::CommittedEnd;
use super::sync::{AtomicU64, Ordering, PAGE_BYTES, Page};

const BLOCK_BYTES: u64 = PAGE_BYTES as u64;

/// The maximum number of replication log blocks that one trim releases, because freeing a block
/// takes a few microseconds.
const TRIM_BLOCKS_MAX: usize = 64;

struct Block {
    /// The replication offset at which this log block starts.
    start: u64,
    page: Page,
    /// The next block of the replication log. It is set before the committed end offset passes the
    /// end of this one.
    next: OnceLock<Arc<Block>>,
    /// The total size in bytes of the replication log's allocated blocks.
    memory: Arc<Counter>,
}

impl Block {
    fn new(start: u64, memory: &Arc<Counter>) -> Arc<Block> {
        memory.fetch_add(BLOCK_BYTES, Ordering::Relaxed);
        let memory = memory.clone();
        Arc::new(Block { start, page: Page::new(), next: OnceLock::new(), memory })
    }

    fn end(&self) -> u64 {
        self.start + BLOCK_BYTES
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        self.memory.fetch_sub(BLOCK_BYTES, Ordering::Relaxed);
        // A slow reader may keep thousands of blocks alive through the first. Drop them
        // iteratively, because recursive drops would overflow the stack.
        let mut next = self.next.take();
        while let Some(mut block) = next.and_then(Arc::into_inner) {
            next = block.next.take();
        }
    }
}

/// The end up to which the readers of one chain may read.
struct ReadableEnd {
    /// The log's end, which a later chain takes over.
    committed: Arc<CommittedEnd>,
    /// The chain's last offset once it is dropped, and `u64::MAX` before.
    closed_at: AtomicU64,
}

impl ReadableEnd {
    fn get(&self) -> u64 {
        // A later chain moves the same committed end, which this chain's readers must not follow. A
        // chain is closed before the next one moves it, so load the end first.
        let committed = self.committed.get();
        match self.closed_at.load(Ordering::Acquire) {
            u64::MAX => committed,
            closed_at => closed_at,
        }
    }
}

/// The writers' side of the replication log's linked list of blocks.
pub(super) struct Chain {
    end: Arc<ReadableEnd>,
    /// The replication offset after the last reservation.
    reserved: u64,
    /// The last of `blocks`, so that a reservation need not look it up.
    last: Arc<Block>,
    /// The blocks that the replication log keeps. Never empty. Each starts where the previous one
    /// ends, and is its `next`. The last may start past the committed end.
    blocks: VecDeque<Arc<Block>>,
}

/// A range of the log that one append fills. Later ones become readable only after it.
#[must_use]
pub(super) struct Reservation {
    range: Range<u64>,
    written: u64,
    /// The block that contains `written`, or ends there.
    block: Arc<Block>,
}

impl Reservation {
    pub(super) fn range(&self) -> Range<u64> {
        self.range.clone()
    }

    /// Fills the next part of the range. Panics if `bytes` do not fit.
    #[inline]
    pub(super) fn write(&mut self, mut bytes: &[u8]) {
        assert!(
            bytes.len() as u64 <= self.range.end - self.written,
            "the reservation is too short"
        );
        while !bytes.is_empty() {
            if self.written == self.block.end() {
                self.block = self.block.next.get().expect("a reserved block is linked").clone();
            }
            let at = (self.written - self.block.start) as usize;
            // No copy exceeds a block, so none is long enough to bypass the cache.
            let (now, later) = bytes.split_at(bytes.len().min(PAGE_BYTES - at).min(PIECE_BYTES));
            // SAFETY: the bytes are in this reservation's range, which no other one overlaps. The
            // committed end passes it only after `commit` has consumed the reservation.
            unsafe { self.block.page.write(at, now) };
            self.written += now.len() as u64;
            bytes = later;
        }
    }

    /// Publishes the filled range to readers as a whole. `end` is the one that its chain was
    /// created with.
    #[inline]
    pub(super) fn commit(self, end: &CommittedEnd) {
        assert_eq!(self.written, self.range.end, "the reservation is not filled");
        end.commit(self.range);
    }
}

impl Drop for Chain {
    fn drop(&mut self) {
        self.end.closed_at.store(self.end.committed.get(), Ordering::Release);
    }
}

impl Chain {
    /// Moves `committed` to `offset`, and starts a chain there. An earlier chain with the same
    /// `committed` must be settled and dropped.
    pub(super) fn new(offset: u64, committed: Arc<CommittedEnd>, memory: &Arc<Counter>) -> Chain {
        committed.reset(offset);
        let end = Arc::new(ReadableEnd { committed, closed_at: AtomicU64::new(u64::MAX) });
        let last = Block::new(offset, memory);
        Chain { end, reserved: offset, blocks: VecDeque::from([last.clone()]), last }
    }

    fn end(&self) -> u64 {
        self.end.committed.get()
    }

    /// Whether all reservations are committed.
    pub(super) fn is_settled(&self) -> bool {
        self.end() == self.reserved
    }

    pub(super) fn first(&self) -> u64 {
        self.blocks[0].start
    }

    /// Reserves the next `bytes` bytes. An empty range must not be committed.
    #[inline]
    pub(super) fn reserve(&mut self, bytes: u64) -> Reservation {
        let start = self.reserved;
        let block = self.last.clone();
        self.reserved += bytes;
        while self.last.end() < self.reserved {
            self.grow();
        }
        Reservation { range: start..self.reserved, written: start, block }
    }

    #[cold]
    fn grow(&mut self) {
        let block = Block::new(self.last.end(), &self.last.memory);
        if self.last.next.set(block.clone()).is_err() {
            unreachable!("the last block has no next");
        }
        self.blocks.push_back(block.clone());
        self.last = block;
    }

    /// Removes the replication log blocks that end at least `keep` bytes before the committed end,
    /// and returns them for the caller to drop. Removes at most [`TRIM_BLOCKS_MAX`], so that a call
    /// is short.
    pub(super) fn trim(&mut self, keep: u64) -> impl Sized + use<> {
        let from = self.end().saturating_sub(keep);
        let mut gone = 0;
        // Always keep the last block, even if it is full, because it will link to the next.
        while gone + 1 < self.blocks.len().min(TRIM_BLOCKS_MAX + 1)
            && self.blocks[gone + 1].start <= from
        {
            gone += 1;
        }
        self.blocks.drain(..gone).collect::<Vec<_>>()
    }

    /// Returns a replication log reader at `offset`, or `None` if that is before the first block or
    /// past the committed end.
    pub(super) fn reader_at(&self, offset: u64) -> Option<Reader> {
        if offset < self.first() || offset > self.end() {
            return None;
        }
        // If `offset` is at the end of a full last block, the next block does not exist yet.
        let number = ((offset - self.first()) / BLOCK_BYTES) as usize;
        let block = self.blocks[number.min(self.blocks.len() - 1)].clone();
        Some(Reader { end: self.end.clone(), block, offset })
    }
}

/// A reader's position in the replication log's linked list of blocks.
#[derive(Clone)]
pub(super) struct Reader {
    end: Arc<ReadableEnd>,
    /// The replication log block that contains the reader's offset, or ends at it.
    block: Arc<Block>,
    offset: u64,
}

impl Reader {
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads up to `max` committed bytes of the replication log, but not beyond the current block.
    /// `None` if there are none.
    pub(super) fn read(&mut self, max: usize) -> Option<Slice> {
        let committed = self.end.get();
        if committed <= self.offset || max == 0 {
            return None;
        }
        if self.offset == self.block.end() {
            let next = self.block.next.get().expect("a block is linked before it is committed");
            self.block = next.clone();
        }
        let from = (self.offset - self.block.start) as usize;
        let to = committed.min(self.block.end()) - self.block.start;
        let to = (to as usize).min(from.saturating_add(max));
        self.offset += (to - from) as u64;
        let slice = Slice { block: self.block.clone(), from, to };
        // Release a finished block early, if the next one exists.
        if self.offset == self.block.end()
            && let Some(next) = self.block.next.get()
        {
            self.block = next.clone();
        }
        Some(slice)
    }
}

/// A range of committed bytes in one replication log block. It keeps the block alive.
pub(super) struct Slice {
    block: Arc<Block>,
    from: usize,
    to: usize,
}

impl AsRef<[u8]> for Slice {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: only readers create slices, and the reader loaded a committed end of at least
        // `to` with Acquire. The bytes are therefore initialised and never written again.
        unsafe { self.block.page.slice(self.from, self.to) }
    }
}
