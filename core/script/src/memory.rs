//! The allocator of one Lua state, which counts its memory and enforces its limit.
//!
//! Scripts create many small strings, tables and closures, which the collector frees in bursts. Such
//! blocks are kept for reuse in one list per size. By then they have left the CPU's nearest caches,
//! so each allocation prefetches the next block.

use std::alloc::{Layout, alloc, dealloc, realloc};
use std::ptr::null_mut;

use ringfort_heap::prefetch::prefetch_to_write;
use ringfort_heap::{buffer_bytes, counted_bytes};

/// The alignment that Lua needs: that of a number or a pointer.
const ALIGN: usize = 8;

/// Small blocks are rounded up to a multiple of this.
const STEP_BYTES: usize = 16;
/// The size of a table's hash part with 16 entries.
const SMALL_BYTES_MAX: usize = 640;

/// Bounds the free blocks. They were garbage before, which a state has about as much of as live data.
const FREE_BYTES_MAX: usize = 512 << 10;

pub struct LuaMemory {
    /// The blocks that Lua holds, as the heap counts them.
    pub used_bytes: usize,
    pub limit_bytes: usize,
    /// Whether the limit is suspended because Rust code is running.
    pub is_limit_suspended: bool,
    /// For each size, a list of free blocks. Each starts with the address of the next one.
    free: [*mut u8; SMALL_BYTES_MAX / STEP_BYTES],
    free_bytes: usize,
}

/// A size of small blocks, as an index of [`LuaMemory::free`].
#[derive(Clone, Copy, PartialEq)]
struct Class(usize);

impl Class {
    /// Returns `None` for zero, and for a large block.
    #[inline]
    fn of(bytes: usize) -> Option<Class> {
        (1..=SMALL_BYTES_MAX).contains(&bytes).then(|| Class((bytes - 1) / STEP_BYTES))
    }

    fn bytes(self) -> usize {
        (self.0 + 1) * STEP_BYTES
    }

    #[inline]
    fn counted_bytes(self) -> usize {
        buffer_bytes(self.bytes())
    }
}

fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, ALIGN).expect("size was checked or allocated before")
}

impl LuaMemory {
    pub fn new(limit_bytes: usize) -> LuaMemory {
        let free = [null_mut(); _];
        LuaMemory { used_bytes: 0, limit_bytes, is_limit_suspended: true, free, free_bytes: 0 }
    }

    /// Returns all memory that the state has taken from the heap.
    pub fn total_bytes(&self) -> usize {
        self.used_bytes + self.free_bytes
    }

    pub fn available_bytes(&self) -> usize {
        self.limit_bytes.saturating_sub(self.used_bytes)
    }

    pub fn is_exceeded(&self) -> bool {
        self.used_bytes > self.limit_bytes
    }

    /// Allocates, resizes or frees a block, as `lua_Alloc` does. Returns null if it is refused.
    ///
    /// # Safety
    ///
    /// `old` is null, or is a block of `old_bytes` from this allocator. It is not used after a success.
    #[inline]
    pub unsafe fn resize(&mut self, old: *mut u8, old_bytes: usize, new_bytes: usize) -> *mut u8 {
        if new_bytes == 0 {
            // Lua also frees the absent parts of each table.
            if !old.is_null() {
                // SAFETY: the caller's guarantee.
                unsafe { self.release(old, old_bytes) };
            }
            return null_mut();
        }
        let growth = if old.is_null() { new_bytes } else { new_bytes.saturating_sub(old_bytes) };
        let is_refused = growth > self.available_bytes() && !self.is_limit_suspended;
        if is_refused || new_bytes > isize::MAX as usize - ALIGN {
            return null_mut();
        }
        if old.is_null() {
            return self.allocate(new_bytes);
        }
        // SAFETY: the caller's guarantee, and the size is valid.
        unsafe { self.replace(old, old_bytes, new_bytes) }
    }

    #[inline]
    fn allocate(&mut self, bytes: usize) -> *mut u8 {
        let Some(class) = Class::of(bytes).filter(|class| !self.free[class.0].is_null()) else {
            return self.allocate_from_heap(bytes);
        };
        let block = self.free[class.0];
        // SAFETY: a free block is owned by its list, and starts with an aligned address.
        self.free[class.0] = unsafe { block.cast::<*mut u8>().read() };
        prefetch_to_write(self.free[class.0]);
        self.free_bytes -= class.counted_bytes();
        self.used_bytes += class.counted_bytes();
        block
    }

    #[inline(never)]
    fn allocate_from_heap(&mut self, bytes: usize) -> *mut u8 {
        assert!(bytes > 0);
        // SAFETY: the size is not zero.
        let block = unsafe { alloc(heap_layout(bytes)) };
        if !block.is_null() {
            self.used_bytes += counted(block, bytes);
        }
        block
    }

    /// # Safety
    ///
    /// `block` has `bytes`, is from this allocator, and is not used again.
    #[inline]
    unsafe fn release(&mut self, block: *mut u8, bytes: usize) {
        self.used_bytes -= counted(block, bytes);
        match Class::of(bytes).filter(|_| self.free_bytes < FREE_BYTES_MAX) {
            Some(class) => {
                // SAFETY: the block is unused, aligned, and at least as large as an address.
                unsafe { block.cast::<*mut u8>().write(self.free[class.0]) };
                self.free[class.0] = block;
                self.free_bytes += class.counted_bytes();
            }
            // SAFETY: it was allocated with this layout.
            None => unsafe { dealloc(block, heap_layout(bytes)) },
        }
    }

    /// # Safety
    ///
    /// As for [`LuaMemory::resize`]. `old` is not null, and `new_bytes` is a valid size above zero.
    #[inline(never)]
    unsafe fn replace(&mut self, old: *mut u8, old_bytes: usize, new_bytes: usize) -> *mut u8 {
        match (Class::of(old_bytes), Class::of(new_bytes)) {
            (None, None) => {
                let old_counted = counted(old, old_bytes);
                // SAFETY: a large block has the layout of its exact size.
                let new = unsafe { realloc(old, layout(old_bytes), new_bytes) };
                if !new.is_null() {
                    self.used_bytes = self.used_bytes - old_counted + counted(new, new_bytes);
                }
                new
            }
            (old_class, new_class) if old_class == new_class => old,
            _ => {
                let new = self.allocate(new_bytes);
                if !new.is_null() {
                    // SAFETY: both blocks are live and distinct, and have at least the smaller size.
                    unsafe {
                        new.copy_from_nonoverlapping(old, old_bytes.min(new_bytes));
                        self.release(old, old_bytes);
                    }
                }
                new
            }
        }
    }

    /// Returns the free blocks to the heap.
    pub fn trim(&mut self) {
        for (index, list) in self.free.iter_mut().enumerate() {
            while !list.is_null() {
                // SAFETY: the list owns the block, which has its class's layout.
                unsafe {
                    let block = std::mem::replace(list, list.cast::<*mut u8>().read());
                    dealloc(block, layout(Class(index).bytes()));
                }
            }
        }
        self.free_bytes = 0;
    }
}

impl Drop for LuaMemory {
    fn drop(&mut self) {
        self.trim();
    }
}

fn heap_layout(bytes: usize) -> Layout {
    layout(Class::of(bytes).map_or(bytes, Class::bytes))
}

/// Counts as the heap does, so that INFO attributes its rounding to Lua.
#[inline]
fn counted(block: *mut u8, bytes: usize) -> usize {
    match Class::of(bytes) {
        Some(class) => class.counted_bytes(),
        None => counted_bytes(block.addr(), layout(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Each block is filled with its number, so an overlap or a lost byte shows.
        #[test]
        fn blocks_keep_their_bytes_and_are_counted(
            steps in prop::collection::vec((0..16_usize, prop_oneof![Just(0), 0..1500_usize]), 300),
        ) {
            let mut memory = LuaMemory::new(usize::MAX);
            let mut blocks = [(null_mut::<u8>(), 0); 16];
            for (number, bytes) in steps.into_iter().chain((0..16).map(|number| (number, 0))) {
                let (old, old_bytes) = blocks[number];
                // SAFETY: `blocks` has the address and size of each live block.
                unsafe {
                    let new = memory.resize(old, old_bytes, bytes);
                    prop_assert_eq!(new.is_null(), bytes == 0);
                    for at in 0..bytes {
                        let byte = new.add(at);
                        prop_assert!(at >= old_bytes || byte.read() == number as u8);
                        byte.write(number as u8);
                    }
                    blocks[number] = (new, bytes);
                }
                prop_assert!(memory.used_bytes >= blocks.iter().map(|(_, bytes)| bytes).sum());
            }
            prop_assert_eq!(memory.used_bytes, 0);
            memory.trim();
            prop_assert_eq!(memory.total_bytes(), 0);
        }
    }

    #[test]
    fn the_free_blocks_are_bounded() {
        let mut memory = LuaMemory::new(usize::MAX);
        let blocks: Vec<_> = (0..FREE_BYTES_MAX / 16).map(|_| memory.allocate(64)).collect();
        // SAFETY: each block has this size, and is released once.
        blocks.into_iter().for_each(|block| unsafe { memory.release(block, 64) });
        assert_eq!(memory.total_bytes(), FREE_BYTES_MAX);
    }
}
