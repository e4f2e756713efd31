//! The log's chain of blocks: one writer, any number of readers, and the committed end that
//! separates them.
//!
//! Invariant: **a byte is written only at or past the committed end, and read only before it; the
//! end never decreases.** There is one [`Chain`], and it writes through `&mut`, so writes are
//! ordered. It stores the end with Release after the bytes and the links to their blocks are in
//! place. A [`Reader`] loads the end with Acquire before it reads any. Committed bytes are never
//! written again.
//!
//! This file is compiled twice: with std's atomics and real pages for production, and with loom's
//! atomics and tracked bytes in `model`. (Both use std's `Arc` and `OnceLock`, whose guarantees
//! need no model.)

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64 as Counter;
use std::sync::{Arc, OnceLock};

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

/// The writer's side of the replication log's linked list of blocks.
pub(super) struct Chain {
    committed: Arc<AtomicU64>,
    /// The replication offset after the last written byte. Bytes past the committed end belong to
    /// the append in progress.
    written: u64,
    /// The blocks that the replication log keeps. Never empty. Each starts where the previous one
    /// ends, and is its `next`. The last may start past the committed end.
    blocks: VecDeque<Arc<Block>>,
    memory: Arc<Counter>,
}

impl Chain {
    pub(super) fn new(offset: u64, memory: Arc<Counter>) -> Chain {
        Chain {
            committed: Arc::new(AtomicU64::new(offset)),
            written: offset,
            blocks: VecDeque::from([Block::new(offset, &memory)]),
            memory,
        }
    }

    fn end(&self) -> u64 {
        // Relaxed is enough, because only this chain stores the value.
        self.committed.load(Ordering::Relaxed)
    }

    #[cfg_attr(test, allow(dead_code, reason = "the loom model does not use it"))]
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    pub(super) fn first(&self) -> u64 {
        self.blocks[0].start
    }

    /// Appends bytes to the replication log. Readers do not see them until [`Chain::commit`].
    pub(super) fn write(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let at = self.written - self.first();
            let (number, at) = ((at / BLOCK_BYTES) as usize, (at % BLOCK_BYTES) as usize);
            if number == self.blocks.len() {
                self.grow();
            }
            let (now, later) = bytes.split_at(bytes.len().min(PAGE_BYTES - at));
            // SAFETY: `written` is at or past the committed end, which only this chain moves, and
            // the chain is borrowed exclusively. Readers stay before that end, and there is no
            // other writer.
            unsafe { self.blocks[number].page.write(at, now) };
            self.written += now.len() as u64;
            bytes = later;
        }
    }

    fn grow(&mut self) {
        let last = self.blocks.back().expect("a chain has a block");
        let block = Block::new(last.end(), &self.memory);
        if last.next.set(block.clone()).is_err() {
            unreachable!("the last block has no next");
        }
        self.blocks.push_back(block);
    }

    /// Atomically publishes all written bytes to the replication log's readers. Returns the new end
    /// offset.
    pub(super) fn commit(&mut self) -> u64 {
        self.committed.store(self.written, Ordering::Release);
        self.written
    }

    /// Discards the bytes written to the replication log since the last commit.
    pub(super) fn abandon(&mut self) {
        self.written = self.end();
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
        Some(Reader { committed: self.committed.clone(), block, offset })
    }
}

/// A reader's position in the replication log's linked list of blocks.
#[derive(Clone)]
pub(super) struct Reader {
    committed: Arc<AtomicU64>,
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
        let committed = self.committed.load(Ordering::Acquire);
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
