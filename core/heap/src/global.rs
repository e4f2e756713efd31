//! The global allocator. It chooses between the data heap and mimalloc, and counts the bytes that
//! they really use.
//!
//! The data heap gets what is allocated in [`Scope::data`](crate::Scope::data), and large buffers:
//! mimalloc would keep those for each thread that ever needed one. The rest is small and mostly
//! freed by the thread that allocated it, which mimalloc does best. A block's address tells which
//! heap frees it.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ffi::c_void;
use std::ptr::{self, NonNull};

use mimalloc::MiMalloc;

use crate::class::allocated_bytes;
use crate::local::{LOCAL, Local};
use crate::system::{self, REGION_BYTES};

/// Allocations larger than this come from the data heap (the allocator for keys and values), even
/// where the thread has selected mimalloc. mimalloc's size classes end here.
const GENERAL_BYTES_MAX: usize = 64 << 10;

/// The largest allocation that the data heap (the allocator for keys and values) serves. Larger
/// ones would fill its mapped regions poorly, so mimalloc gives each a mapping of its own.
const DATA_BYTES_MAX: usize = REGION_BYTES / 4;

/// The process's global allocator. It sends each allocation to the data heap (for keys and values)
/// or to mimalloc, and counts the bytes. See the module documentation.
#[cfg(not(feature = "sanitize"))]
pub struct Allocator;

/// Computes the bytes that mimalloc really uses for an allocation of `size` bytes, by rounding up
/// to its size classes, four per doubling.
#[inline]
fn general_bytes(size: usize) -> isize {
    let step = match size {
        ..=8 => 8,
        9..=128 => 16,
        129..=GENERAL_BYTES_MAX => 1 << ((size - 1).ilog2() - 2),
        _ => 1,
    };
    ((size + step - 1) & !(step - 1)) as isize
}

/// Returns the bytes that are counted for the block at `address`: its size, rounded up by its heap.
#[inline]
pub fn counted_bytes(address: usize, layout: Layout) -> usize {
    match system::owns(address) {
        true => allocated_bytes(layout),
        false => general_bytes(layout.size()) as usize,
    }
}

/// Returns the bytes that are counted for a buffer of `size` bytes outside the data heap.
#[inline]
pub fn buffer_bytes(size: usize) -> usize {
    general_bytes(size) as usize
}

#[inline]
fn fits_data_heap(layout: Layout) -> bool {
    allocated_bytes(layout) <= DATA_BYTES_MAX
}

/// Allocates from mimalloc. Its path for a given alignment takes twice as long as the plain one.
///
/// # Safety
///
/// The layout is not empty.
#[inline]
unsafe fn allocate_general(layout: Layout) -> *mut u8 {
    // SAFETY: the caller guarantees a non-empty layout, and all blocks are aligned to a word.
    unsafe {
        match layout.align() <= size_of::<usize>() {
            true => libmimalloc_sys::mi_malloc(layout.size()).cast(),
            false => MiMalloc.alloc(layout),
        }
    }
}

/// Allocates from the data heap if `is_data` and the layout fits it, otherwise from mimalloc, and
/// counts the bytes. Returns null if out of memory.
///
/// # Safety
///
/// The layout is not empty.
#[inline]
unsafe fn allocate_in(local: &Local, layout: Layout, is_data: bool) -> *mut u8 {
    let (block, bytes) = if is_data && fits_data_heap(layout) {
        let block = local.cache.allocate(layout);
        (block.map_or(ptr::null_mut(), NonNull::as_ptr), allocated_bytes(layout) as isize)
    } else {
        // SAFETY: the caller guarantees a non-empty layout, as mimalloc requires.
        (unsafe { allocate_general(layout) }, general_bytes(layout.size()))
    };
    if !block.is_null() {
        local.count(bytes);
    }
    block
}

/// Allocates from the data heap (for keys and values), whichever heap the thread has selected. Only
/// a block that is too large for it comes from mimalloc. Returns null if out of memory.
///
/// # Safety
///
/// The layout is not empty.
#[inline]
pub unsafe fn allocate(layout: Layout) -> *mut u8 {
    if cfg!(feature = "sanitize") {
        // SAFETY: the caller guarantees a non-empty layout.
        return unsafe { System.alloc(layout) };
    }
    // SAFETY: the caller guarantees a non-empty layout.
    LOCAL.with(|local| unsafe { allocate_in(local, layout, true) })
}

/// Frees a block to the heap that it came from (the data heap or mimalloc), and subtracts it from
/// the count of allocated bytes.
///
/// # Safety
///
/// `block` came from [`allocate`] or [`Allocator`] with this layout, and is not used again.
#[inline]
pub unsafe fn deallocate(block: *mut u8, layout: Layout) {
    if cfg!(feature = "sanitize") {
        // SAFETY: with this feature, every block comes from `allocate`, which uses `System`.
        return unsafe { System.dealloc(block, layout) };
    }
    // SAFETY: the caller guarantees a live block with this layout, and it returns to the heap that
    // allocated it.
    LOCAL.with(|local| unsafe {
        if system::owns(block.addr()) {
            local.count(-(allocated_bytes(layout) as isize));
            local.cache.free(NonNull::new_unchecked(block), layout);
        } else {
            local.count(-general_bytes(layout.size()));
            MiMalloc.dealloc(block, layout);
        }
    });
}

// SAFETY: each block belongs to one heap, which returns it aligned, large enough and exclusive.
// The data heap's own indexes allocate small blocks in the general scope, so it is not re-entered.
#[cfg(not(feature = "sanitize"))]
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        LOCAL.with(|local| {
            let is_data = local.is_in_data_scope() || layout.size() > GENERAL_BYTES_MAX;
            // SAFETY: the caller guarantees a non-empty layout.
            unsafe { allocate_in(local, layout, is_data) }
        })
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller guarantees a live block of this allocator with this layout.
        unsafe { deallocate(block, layout) }
    }

    /// Allocates a zeroed block and counts its bytes. It comes from the heap for keys and values if
    /// the thread has selected that heap and the block fits it. Otherwise it comes from mimalloc at
    /// any size, which leaves fresh pages untouched.
    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller guarantees a non-empty layout, and a non-null block has the layout's
        // size.
        LOCAL.with(|local| unsafe {
            if local.is_in_data_scope() && fits_data_heap(layout) {
                let block = allocate_in(local, layout, true);
                if !block.is_null() {
                    block.write_bytes(0, layout.size());
                }
                return block;
            }
            let block = MiMalloc.alloc_zeroed(layout);
            if !block.is_null() {
                local.count(general_bytes(layout.size()));
            }
            block
        })
    }

    /// Resizes a block, ignoring the heap that the thread has selected: a stored value stays in the
    /// data heap, and a small reply buffer that grows during a write command stays in mimalloc. A
    /// block changes heaps only if its new size is too large for its current one.
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller promises a valid block, and a size that makes a valid layout. A moved
        // block is copied up to the smaller size before the old one is freed.
        LOCAL.with(|local| unsafe {
            let new = Layout::from_size_align_unchecked(size, layout.align());
            let was_data = system::owns(block.addr());
            let is_data = (was_data || size > GENERAL_BYTES_MAX) && fits_data_heap(new);
            if was_data && allocated_bytes(new) == allocated_bytes(layout) {
                return block;
            }
            if !was_data && !is_data {
                let moved = MiMalloc.realloc(block, layout, size);
                if !moved.is_null() {
                    local.count(general_bytes(size) - general_bytes(layout.size()));
                }
                return moved;
            }
            let moved = allocate_in(local, new, is_data);
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                deallocate(block, layout);
            }
            moved
        })
    }
}

/// The index in `mi_option_t` of mimalloc 2's `purge_extend_delay` option, which the Rust bindings
/// omit.
const OPTION_PURGE_EXTEND_DELAY: libmimalloc_sys::mi_option_t = 25;

unsafe extern "C" {
    fn mi_arena_area(arena: libc::c_int, size: *mut usize) -> *mut c_void;
}

/// Tunes mimalloc at startup, and turns transparent huge pages off for the whole process unless
/// `uses_huge_pages` and they are small enough. Call it before the workers start.
pub fn configure(uses_huge_pages: bool) {
    if !uses_huge_pages || system::are_huge_pages_too_large() {
        system::disable_huge_pages();
    }
    // By default each free postpones mimalloc's purge, so a busy thread never purges.
    // SAFETY: this only sets a number, which no other thread writes.
    unsafe { libmimalloc_sys::mi_option_set(OPTION_PURGE_EXTEND_DELAY, 0) };
    // Each thread uses a little of several segments. Where the system's setting is `always`, each
    // of those would cost a huge page. The first arena has 1 GiB, and exists since the first
    // allocation.
    let mut size = 0;
    // SAFETY: mimalloc checks the number, and writes only to `size`.
    let start = unsafe { mi_arena_area(1, &mut size) }.addr();
    system::advise_huge_pages(start..start + size, false);
}

/// Returns the free pages of this thread's mimalloc heap to the kernel, including those whose
/// blocks other threads freed. The cost grows with the pages in use.
pub fn collect_general() {
    // SAFETY: this works on the calling thread's heap, and moves no block.
    unsafe { libmimalloc_sys::mi_collect(true) };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the hard-coded index of a mimalloc option, which another version may renumber, by the
    /// default values at and around that index. They differ, so a shift is detected.
    #[test]
    fn purge_option_has_the_expected_index() {
        // SAFETY: this only reads a number.
        let option = |at| unsafe { libmimalloc_sys::mi_option_get(at) };
        let around = [-1, 0, 1].map(|by| option(OPTION_PURGE_EXTEND_DELAY + by));
        assert_eq!(around, [10, 1, 0]);
    }

    #[test]
    fn the_first_arena_holds_ordinary_allocations() {
        let (block, mut size) = (Box::new(0u64), 0);
        // SAFETY: mimalloc checks the number, and writes only to `size`.
        let start = unsafe { mi_arena_area(1, &mut size) }.addr();
        assert!((start..start + size).contains(&(&raw const *block).addr()));
    }

    #[test]
    fn general_blocks_are_counted_with_their_real_size() {
        for size in (1..5000).chain((5000..=GENERAL_BYTES_MAX).step_by(997)) {
            // SAFETY: this only computes a number.
            let real = unsafe { libmimalloc_sys::mi_good_size(size) };
            assert_eq!(general_bytes(size), real as isize, "{size}");
        }
    }
}
