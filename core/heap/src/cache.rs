//! A thread's cache of free blocks.
//!
//! A freed block goes to the cache of the thread that frees it, whichever thread allocated it. So
//! a worker that evicts a key reuses that memory for its next write. Only workers enable their
//! caches, because they flush them periodically and live as long as the process.

use std::alloc::Layout;
use std::cell::Cell;
use std::ptr::NonNull;

use crate::arenas;
use crate::class::{Class, STEP, allocated_bytes};
use crate::slabs::{self, FreeList, block_at};

/// A thread's allocator cache fetches or returns about this many bytes of one size class at a time,
/// and holds up to twice as many.
const BATCH_BYTES: usize = 4 << 10;
const BATCH_BLOCKS_MAX: usize = 64;

/// Between two flushes, a thread may raise its bins' limits by this much in total. Retired entries
/// are freed in bursts, and the next writes need those blocks again.
const EXTRA_BYTES_MAX: usize = 96 << 10;

/// A thread's allocator cache keeps its last few freed large blocks (extents) of up to this size,
/// for requests of exactly the same size.
const EXTENT_BYTES_MAX: usize = 64 << 10;
const EXTENTS: usize = 4;

#[derive(Clone, Copy)]
struct Bin {
    list: FreeList,
    len: u32,
    /// The most free blocks of one size class that a thread's allocator cache may hold. It is 0
    /// while the cache is disabled, and until the class is first used.
    limit: u32,
}

const EMPTY_BIN: Bin = Bin { list: FreeList::EMPTY, len: 0, limit: 0 };

pub(crate) struct Cache {
    bins: [Cell<Bin>; Class::COUNT],
    /// The address and size of each freed large block (extent) in a thread's allocator cache, the
    /// most recent first. Unused entries have size 0.
    extents: Cell<[(usize, usize); EXTENTS]>,
    is_enabled: Cell<bool>,
    /// See [`EXTRA_BYTES_MAX`].
    extra_bytes: Cell<usize>,
    /// The arena from which the thread allocates first.
    pub(crate) arena: Cell<usize>,
}

impl Cache {
    pub(crate) const fn new() -> Cache {
        Cache {
            bins: [const { Cell::new(EMPTY_BIN) }; _],
            extents: Cell::new([(0, 0); _]),
            is_enabled: Cell::new(false),
            extra_bytes: Cell::new(0),
            arena: Cell::new(0),
        }
    }

    /// Flushes a thread's cache of free memory blocks and enables or disables it. Returns the
    /// previous setting.
    pub(crate) fn set_enabled(&self, is_enabled: bool) -> bool {
        self.flush();
        self.is_enabled.replace(is_enabled)
    }

    /// Allocates a block from this thread's cache of free blocks, or else from the shared heap.
    /// Returns `None` if out of memory. The layout must not be empty, and must fit one of the
    /// heap's mapped regions.
    #[inline]
    pub(crate) fn allocate(&self, layout: Layout) -> Option<NonNull<u8>> {
        let Some(class) = Class::of(layout) else { return self.allocate_extent(layout) };
        let cell = &self.bins[class.index()];
        let mut bin = cell.get();
        let Some(block) = bin.list.pop() else { return self.refill(class) };
        bin.len -= 1;
        cell.set(bin);
        Some(block)
    }

    /// Frees a block into this thread's cache, which passes any excess on to the shared heap.
    ///
    /// # Safety
    ///
    /// `block` came from [`Self::allocate`] of any cache with this layout, and is not used again.
    #[inline]
    pub(crate) unsafe fn free(&self, block: NonNull<u8>, layout: Layout) {
        let Some(class) = Class::of(layout) else { return self.free_extent(block, layout) };
        let cell = &self.bins[class.index()];
        let mut bin = cell.get();
        // SAFETY: the caller gives the block up, and its layout determines its class.
        unsafe { bin.list.push(block) };
        bin.len += 1;
        cell.set(bin);
        if bin.len > bin.limit {
            self.trim(class);
        }
    }

    fn batch(&self, class: Class) -> usize {
        if self.is_enabled.get() { (BATCH_BYTES / class.bytes()).min(BATCH_BLOCKS_MAX) } else { 0 }
    }

    #[cold]
    fn refill(&self, class: Class) -> Option<NonNull<u8>> {
        let batch = self.batch(class);
        let (mut list, taken) = slabs::take(class, batch + 1);
        let block = list.pop()?;
        let cell = &self.bins[class.index()];
        cell.set(Bin {
            list,
            len: taken as u32 - 1,
            limit: cell.get().limit.max(2 * batch as u32),
        });
        Some(block)
    }

    #[cold]
    fn trim(&self, class: Class) {
        let (batch, cell) = (self.batch(class) as u32, &self.bins[class.index()]);
        let Bin { limit, .. } = cell.get();
        let extra_bytes = self.extra_bytes.get() + batch as usize * class.bytes();
        if limit > 0 && extra_bytes <= EXTRA_BYTES_MAX {
            self.extra_bytes.set(extra_bytes);
            return cell.set(Bin { limit: limit + batch, ..cell.get() });
        }
        let limit = limit.max(2 * batch);
        self.shrink(class, limit - batch, limit);
    }

    fn shrink(&self, class: Class, len_max: u32, limit: u32) {
        let Bin { mut list, len, .. } = self.bins[class.index()].get();
        if len > len_max {
            // SAFETY: a bin holds only blocks of its class.
            unsafe { slabs::release(class, &mut list, (len - len_max) as usize) };
        }
        self.bins[class.index()].set(Bin { list, len: len.min(len_max), limit });
    }

    #[inline(never)]
    fn allocate_extent(&self, layout: Layout) -> Option<NonNull<u8>> {
        let bytes = allocated_bytes(layout);
        let align = layout.align().max(STEP);
        let mut cached = self.extents.get();
        let fits = |&(start, size): &(usize, usize)| size == bytes && start.is_multiple_of(align);
        let Some(index) = cached.iter().position(fits) else {
            return block_at(arenas::allocate(bytes, align, &self.arena)?);
        };
        let (start, _) = std::mem::take(&mut cached[index]);
        cached[index..].rotate_left(1);
        self.extents.set(cached);
        block_at(start)
    }

    #[inline(never)]
    fn free_extent(&self, block: NonNull<u8>, layout: Layout) {
        let mut extent = (block.addr().get(), allocated_bytes(layout));
        if self.is_enabled.get() && extent.1 <= EXTENT_BYTES_MAX {
            let mut cached = self.extents.get();
            cached.rotate_right(1);
            extent = std::mem::replace(&mut cached[0], extent);
            self.extents.set(cached);
        }
        self.release_extent(extent);
    }

    /// Returns all free blocks in a thread's allocator cache to the shared heap.
    pub(crate) fn flush(&self) {
        Class::all().for_each(|class| self.shrink(class, 0, 0));
        self.extra_bytes.set(0);
        self.extents.take().into_iter().for_each(|extent| self.release_extent(extent));
    }

    fn release_extent(&self, (start, bytes): (usize, usize)) {
        if bytes > 0 {
            arenas::lock_at(start, &self.arena).free(start, bytes);
        }
    }
}
