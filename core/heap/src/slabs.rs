//! Slabs: extents of 64 KiB that are divided into blocks of one size class.
//!
//! Blocks come from the fullest slab that has room, so sparse slabs drain. An empty slab returns
//! to the extents at once, where it can serve any size.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ptr::{self, NonNull};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::arenas;
use crate::class::{Class, SLAB_BYTES};
use crate::local::Scope;
use crate::system::{HEADER_BYTES, REGION_BYTES};

/// Slabs are sorted into this many ranks by their share of free blocks. More ranks would choose
/// better, but move slabs in the index more often.
const RANKS: usize = 8;

/// A list of free memory blocks of one size class, linked through their first words.
#[derive(Clone, Copy)]
pub(crate) struct FreeList {
    /// The address of the free list's first block, or 0 if the list is empty.
    head: usize,
}

impl FreeList {
    pub(crate) const EMPTY: FreeList = FreeList { head: 0 };

    /// Adds a free memory block to the front of the list.
    ///
    /// # Safety
    ///
    /// `block` is a small block of the list's size class that nothing else refers to.
    #[inline]
    pub(crate) unsafe fn push(&mut self, block: NonNull<u8>) {
        // SAFETY: every block is aligned to 8 and at least 8 bytes long, and the list owns it.
        unsafe { block.cast::<usize>().write(self.head) };
        self.head = block.addr().get();
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<NonNull<u8>> {
        let block = block_at(self.head)?;
        // SAFETY: the list owns the block, and `push` wrote this word.
        self.head = unsafe { block.cast::<usize>().read() };
        Some(block)
    }
}

/// Converts the address of a heap block to a pointer. Returns `None` for address 0.
#[inline]
pub(crate) fn block_at(address: usize) -> Option<NonNull<u8>> {
    NonNull::new(ptr::with_exposed_provenance_mut(address))
}

/// The allocator's bookkeeping for one slab: its free list and block counts. It changes only under
/// the lock of the slab's size class. The fields are atomic because [`is_worth_moving`] reads
/// without the lock.
struct Header {
    /// The address of the first block in the slab's [`FreeList`], or 0 if that list is empty.
    free: AtomicUsize,
    /// The number of this slab's blocks that are in use or in a worker's cache.
    used: AtomicU32,
    /// The number of this slab's blocks that were ever handed out. The others are untouched, and in
    /// no free list.
    carved: AtomicU32,
}

const _: () = assert!(REGION_BYTES / SLAB_BYTES * size_of::<Header>() <= HEADER_BYTES);

/// Returns the header of the slab that contains `address`. Headers lie together at the start of
/// each mapped region: they share cache lines, and leave the whole slab to blocks.
///
/// # Safety
///
/// `address` is in one of the heap's mapped regions.
unsafe fn header(address: usize) -> &'static Header {
    let headers = ptr::with_exposed_provenance::<Header>(address / REGION_BYTES * REGION_BYTES);
    // SAFETY: a region starts with zeroed memory for these headers, and is never unmapped.
    unsafe { &*headers.add(address % REGION_BYTES / SLAB_BYTES) }
}

/// The allocator's slabs of one size class.
struct Slabs {
    /// Each slab that has free blocks, as its rank (its share of free blocks, coarsely) and its
    /// address, so the fullest come first.
    partial: BTreeSet<(usize, usize)>,
    free_blocks: usize,
    /// The arena that is asked first for a new slab.
    arena: Cell<usize>,
}

/// The allocator's slabs of one size class, behind their mutex. It has its own cache line, so that
/// workers that use different classes do not contend.
#[repr(align(64))]
struct Lock(Mutex<Slabs>);

static SLABS: [Lock; Class::COUNT] = [const {
    Lock(Mutex::new(Slabs { partial: BTreeSet::new(), free_blocks: 0, arena: Cell::new(0) }))
}; _];

fn lock(class: Class) -> MutexGuard<'static, Slabs> {
    SLABS[class.index()].0.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Slabs {
    /// Sets the number of used blocks of the slab at address `slab`, which has `capacity` blocks,
    /// and updates the index of slabs by fullness. A slab is in that index while it is neither
    /// empty nor full.
    fn set_used(&mut self, slab: usize, header: &Header, used: usize, capacity: usize) {
        let rank =
            |used| (0 < used && used < capacity).then(|| (capacity - used) * RANKS / capacity);
        let (old, new) = (rank(header.used.load(Relaxed) as usize), rank(used));
        header.used.store(used as u32, Relaxed);
        if old != new {
            if let Some(rank) = old {
                self.partial.remove(&(rank, slab));
            }
            if let Some(rank) = new {
                self.partial.insert((rank, slab));
            }
        }
    }
}

/// Takes up to `count` free blocks of size class `class` from the fullest slabs, allocating a new
/// slab if none has any. Returns them and their count, which is 0 only if out of memory.
pub(crate) fn take(class: Class, count: usize) -> (FreeList, usize) {
    let _scope = Scope::general();
    let (mut slabs, capacity) = (lock(class), class.blocks_per_slab());
    let (mut list, mut taken) = (FreeList::EMPTY, 0);
    while taken < count {
        let slab = match slabs.partial.first() {
            Some(&(_, slab)) => slab,
            None if taken > 0 => break,
            None => {
                let Some(slab) = arenas::allocate(SLAB_BYTES, SLAB_BYTES, &slabs.arena) else {
                    break;
                };
                slabs.free_blocks += capacity;
                slab
            }
        };
        // SAFETY: the slab came from the extents.
        let header = unsafe { header(slab) };
        let used = header.used.load(Relaxed) as usize;
        let wanted = (count - taken).min(capacity - used);
        let mut free = FreeList { head: header.free.load(Relaxed) };
        let carved = header.carved.load(Relaxed) as usize;
        let fresh = wanted.saturating_sub(carved - used);
        // In descending order, so that the list hands them out in ascending order.
        let fresh_blocks = (carved..carved + fresh).rev().map(|index| slab + index * class.bytes());
        let reused_blocks = std::iter::from_fn(|| free.pop()).take(wanted - fresh);
        for block in fresh_blocks.filter_map(block_at).chain(reused_blocks) {
            // SAFETY: the block was in the slab's free list or was never handed out.
            unsafe { list.push(block) };
        }
        header.free.store(free.head, Relaxed);
        header.carved.store((carved + fresh) as u32, Relaxed);
        slabs.set_used(slab, header, used + wanted, capacity);
        slabs.free_blocks -= wanted;
        taken += wanted;
    }
    (list, taken)
}

/// Removes the first `count` blocks from `list` and returns them to their slabs. A slab that
/// becomes empty is freed.
///
/// # Safety
///
/// The blocks came from [`take`] with this class.
pub(crate) unsafe fn release(class: Class, list: &mut FreeList, count: usize) {
    let _scope = Scope::general();
    let (mut slabs, capacity) = (lock(class), class.blocks_per_slab());
    for block in std::iter::from_fn(|| list.pop()).take(count) {
        let slab = block.addr().get() / SLAB_BYTES * SLAB_BYTES;
        // SAFETY: the caller guarantees that the block is in a slab.
        let header = unsafe { header(slab) };
        let used = header.used.load(Relaxed) as usize - 1;
        slabs.set_used(slab, header, used, capacity);
        slabs.free_blocks += 1;
        if used == 0 {
            header.free.store(0, Relaxed);
            header.carved.store(0, Relaxed);
            slabs.free_blocks -= capacity;
            arenas::lock_at(slab, &slabs.arena).free(slab, SLAB_BYTES);
        } else {
            let mut free = FreeList { head: header.free.load(Relaxed) };
            // SAFETY: the block has left the caller's list.
            unsafe { free.push(block) };
            header.free.store(free.head, Relaxed);
        }
    }
}

/// The bytes of free blocks in all slabs.
pub(crate) fn unused_bytes() -> usize {
    Class::all().map(|class| lock(class).free_blocks * class.bytes()).sum()
}

/// Whether defragmentation should move the block at `address`: its slab has free blocks and is not
/// the one being filled, and its size class has at least a slab's worth of free blocks. Moving all
/// such blocks once, in any order, leaves at most one partial slab per class.
pub(crate) fn is_worth_moving(class: Class, address: usize) -> bool {
    assert!(crate::system::owns(address));
    // SAFETY: the assertion above checks that the address is in a region.
    let used = unsafe { header(address) }.used.load(Relaxed) as usize;
    let capacity = class.blocks_per_slab();
    if used >= capacity {
        return false;
    }
    let (slabs, slab) = (lock(class), address / SLAB_BYTES * SLAB_BYTES);
    slabs.free_blocks >= capacity && slabs.partial.first().is_some_and(|first| first.1 != slab)
}
