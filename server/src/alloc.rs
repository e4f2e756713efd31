//! The allocator: mimalloc, with the bytes in use counted per thread.
//!
//! `maxmemory` and INFO want the node's memory often and exactly; a thread-local counter costs about a
//! nanosecond an allocation. A block freed by another thread than the one that made it counts negative there:
//! only the sum over all threads means something. Threads that are no core come and go and allocate seldom: they share one counter.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;

thread_local! {
    /// `None`: this thread is no core.
    static BYTES: Cell<Option<isize>> = const { Cell::new(None) };
}

static BYTES_BESIDE_CORES: AtomicIsize = AtomicIsize::new(0);

/// See the file head.
pub struct Counting;

#[inline]
fn count(bytes: isize) {
    match BYTES.get() {
        Some(before) => BYTES.set(Some(before + bytes)),
        None => drop(BYTES_BESIDE_CORES.fetch_add(bytes, Relaxed)),
    }
}

// SAFETY: every call goes to mimalloc with the arguments unchanged; counting touches no memory it manages.
unsafe impl GlobalAlloc for Counting {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller's promise is mimalloc's.
        unsafe { mimalloc::MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: the caller's promise is mimalloc's.
        unsafe { mimalloc::MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller's promise is mimalloc's.
        unsafe { mimalloc::MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size as isize - layout.size() as isize);
        // SAFETY: the caller's promise is mimalloc's.
        unsafe { mimalloc::MiMalloc.realloc(block, layout, size) }
    }
}

/// An option of mimalloc 2 that its Rust declarations leave out: its place in `mi_option_t`.
const OPTION_PURGE_EXTEND_DELAY: libmimalloc_sys::mi_option_t = 25;

/// Has memory that was freed go back to the system while more is being freed. As mimalloc is set by itself, each free puts
/// that off, and after a pause it takes another one, which after a FLUSHALL never came. To be called before the cores start.
pub fn give_back_as_freed() {
    // SAFETY: it only sets a number, which no other thread reads yet.
    unsafe { libmimalloc_sys::mi_option_set(OPTION_PURGE_EXTEND_DELAY, 0) };
}

/// Gives pages that this thread's heap does not use back to the system. Costs a step for each page in use.
pub fn give_back() {
    // SAFETY: mi_collect takes a flag and works on the calling thread's heap; no block in use moves.
    unsafe { libmimalloc_sys::mi_collect(true) };
}

/// This thread is a core: from now on it counts by itself, and tells the others.
pub fn count_as_core() {
    BYTES.set(Some(0));
}

/// Bytes this core allocated less those it freed.
#[inline]
pub fn thread_bytes() -> isize {
    BYTES.get().unwrap_or(0)
}

/// The same of all threads that are no core.
pub fn bytes_beside_cores() -> isize {
    BYTES_BESIDE_CORES.load(Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Options are known by their place, which another mimalloc may change. This one's neighbours differ in what they are by
    /// themselves.
    #[test]
    fn the_option_is_where_it_is_expected() {
        // SAFETY: it only reads a number.
        let option = |at| unsafe { libmimalloc_sys::mi_option_get(at) };
        let around = [-1, 0, 1].map(|by| option(OPTION_PURGE_EXTEND_DELAY + by));
        assert_eq!(around, [10, 1, 0]);
    }
}
