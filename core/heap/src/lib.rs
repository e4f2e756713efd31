//! The data heap: the allocator for keys and values.
//!
//! A general-purpose allocator does not keep a cache near `maxmemory`, for three reasons. It has a
//! heap per thread, but any worker frees what any other allocated. Its size classes waste up to a
//! quarter of a value. And it does not say which blocks are worth moving. The data heap is shared
//! by all threads, rounds by at most 15 bytes, and supports defragmentation.
//!
//! ```text
//! global.rs    the global allocator: chooses between this heap and mimalloc, counts bytes
//! cache.rs     a worker's free blocks; most calls end here, without a lock
//! slabs.rs     blocks of up to 2 KiB, in slabs of 64 KiB; one lock per size class
//! arenas.rs    one set of extents for every four workers, each with a lock
//! extents.rs   slabs and larger blocks, by best fit; returns free pages to the kernel
//! system.rs    regions of address space, and system calls
//! ```
//!
//! Blocks have no header, because Rust passes the size to `dealloc`. The heap's own indexes are
//! ordinary collections in mimalloc's memory.

#![cfg_attr(feature = "sanitize", allow(dead_code, unused_imports))]

mod arenas;
mod cache;
mod class;
mod extents;
mod global;
mod local;
pub mod prefetch;
mod slabs;
mod system;
#[cfg(test)]
mod tests;

use std::alloc::Layout;

pub use arenas::prepare_for_workers;
pub use class::{SMALL_BYTES_MAX, rounded_size};
#[cfg(not(feature = "sanitize"))]
pub use global::Allocator;
pub use global::{allocate, buffer_bytes, collect_general, configure, counted_bytes, deallocate};
pub use local::{
    Scope, adjust_count, background_thread_bytes, bytes_of_other_threads, flush_cache,
    register_worker, thread_bytes,
};
pub use system::avoid_next_huge_fault;

use class::{Class, allocated_bytes};

/// The allocated and resident bytes of the data heap, the allocator for keys and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes of the key and value allocator's blocks that are in use or in a worker's cache of free
    /// blocks.
    pub allocated_bytes: usize,
    /// Bytes that the heap has taken from the kernel and not returned.
    pub resident_bytes: usize,
}

impl Usage {
    /// The heap's resident bytes that are not allocated: its fragmentation overhead.
    pub fn wasted_bytes(&self) -> usize {
        self.resident_bytes.saturating_sub(self.allocated_bytes)
    }
}

/// Returns the data heap's allocated and resident bytes. Takes each of the heap's locks in turn, so
/// the two figures are not from one instant.
pub fn usage() -> Usage {
    let unused_bytes = slabs::unused_bytes();
    let mut usage = Usage::default();
    for extents in arenas::each() {
        usage.allocated_bytes += extents.allocated_bytes();
        usage.resident_bytes += extents.resident_bytes();
    }
    Usage { allocated_bytes: usage.allocated_bytes.saturating_sub(unused_bytes), ..usage }
}

/// Whether defragmentation should move the block at `address`: whether copying it inside
/// [`Scope::compacting`] and freeing the original helps to free pages. False for a block outside
/// the heap for keys and values. The block itself is not read.
pub fn is_worth_moving(address: usize, layout: Layout) -> bool {
    if layout.size() == 0 || !system::owns(address) {
        return false;
    }
    match Class::of(layout) {
        Some(class) => slabs::is_worth_moving(class, address),
        None => local::LOCAL.with(|local| {
            arenas::lock_at(address, &local.cache.arena)
                .is_worth_moving(address, allocated_bytes(layout))
        }),
    }
}

/// Schedules the free pages that were not needed since the last call to be returned to the kernel
/// by [`purge_step`]. Call it at a fixed interval.
pub fn schedule_idle_pages() {
    arenas::schedule_idle_pages();
}

/// Schedules all free pages to be returned to the kernel by [`purge_step`].
pub fn schedule_all_pages() {
    arenas::each().for_each(|mut extents| extents.schedule_all_pages());
}

/// Returns about `bytes` of free pages to the kernel, if there are that many.
pub fn purge_now(mut bytes: usize) {
    while bytes > 0 {
        let Some(purged) = arenas::each().find_map(|mut extents| extents.purge_longest()) else {
            return;
        };
        bytes = bytes.saturating_sub(purged);
    }
}

/// Returns a few megabytes of scheduled pages to the kernel. Returns whether there were any.
pub fn purge_step() -> bool {
    let scheduled = arenas::each().find(|extents| extents.has_scheduled_pages());
    scheduled.map(|mut extents| extents.purge_step()).is_some()
}
