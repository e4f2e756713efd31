//! The memory of a log block: 64 KiB, page-aligned. It is written and read concurrently, but never
//! at the same byte.
//!
//! The alignment lets a registered or zero-copy send pin whole pages of the log and nothing else.
//! [`chain`](super::chain) decides which bytes may be accessed when.
//!
//! **Small pages.** The memory does not come from the allocator, which uses huge pages. A log grows
//! while clients wait, especially during a full sync, and the first touch of a huge page clears 2
//! MiB at once. That takes 0.2 ms, or 4 to 5 ms on a virtual machine whose host must first find the
//! memory. Small pages spread the same cost out.
//!
//! **Large regions.** `mmap` waits for any process that is reading this process's memory map, which
//! takes tens of milliseconds if the map is large. So memory is mapped in large regions, and a
//! freed page releases its memory but stays mapped.
//!
//! The allocator does not count this memory. The log counts its blocks, and `used_memory` in INFO
//! includes them.

use std::ptr::NonNull;
use std::sync::{Mutex, MutexGuard, PoisonError};

use memmap2::{Advice, MmapOptions, MmapRaw, UncheckedAdvice};

pub(in crate::log) const PAGE_BYTES: usize = 64 * 1024;

/// The size of one memory mapping from which replication log pages are taken. It is never unmapped,
/// and uses only address space until it is touched.
const REGION_BYTES: usize = 64 << 20;

/// The maximum number of free replication log pages that keep their memory (8 MiB). A log whose
/// size varies by this much, as replicas fall behind and catch up, makes no system calls.
const WARM_MAX: usize = 128;

/// The location of a replication log page in a memory mapping.
#[derive(Clone, Copy)]
struct PageLocation {
    region: &'static MmapRaw,
    offset: usize,
}

/// The pool of free memory pages, shared by all replication logs of the process.
struct FreePages {
    warm: Vec<PageLocation>,
    /// Free replication log pages whose memory was returned to the system.
    cold: Vec<PageLocation>,
    /// The first never-used page in the replication log's newest memory mapping. `None` if there is
    /// none.
    fresh: Option<PageLocation>,
}

static UNUSED: Mutex<FreePages> =
    Mutex::new(FreePages { warm: Vec::new(), cold: Vec::new(), fresh: None });

fn unused() -> MutexGuard<'static, FreePages> {
    UNUSED.lock().unwrap_or_else(PoisonError::into_inner)
}

impl FreePages {
    fn take(&mut self) -> PageLocation {
        self.warm.pop().or_else(|| self.cold.pop()).unwrap_or_else(|| self.take_fresh())
    }

    fn take_fresh(&mut self) -> PageLocation {
        let place =
            self.fresh.take().unwrap_or_else(|| PageLocation { region: map_region(), offset: 0 });
        let next = place.offset + PAGE_BYTES;
        self.fresh = (next < REGION_BYTES).then_some(PageLocation { offset: next, ..place });
        place
    }
}

/// Creates a memory mapping for more replication log pages. Panics if the system is out of memory.
fn map_region() -> &'static MmapRaw {
    let region = MmapOptions::new()
        .len(REGION_BYTES)
        .map_anon()
        .expect("cannot map memory for the replication log");
    // This fails on a kernel without huge pages, which is fine.
    let _ = region.advise(Advice::NoHugePage);
    Box::leak(Box::new(region.into()))
}

pub(in crate::log) struct Page(PageLocation);

impl Page {
    pub(in crate::log) fn new() -> Page {
        Page(unused().take())
    }

    fn start(&self) -> NonNull<u8> {
        let region =
            NonNull::new(self.0.region.as_mut_ptr()).expect("a mapping is never at address zero");
        // SAFETY: a page lies within its region.
        unsafe { region.add(self.0.offset) }
    }

    /// Writes `bytes` at offset `at` of this replication log page. Panics if they do not fit.
    ///
    /// # Safety
    ///
    /// No other thread may read or write this range during the call.
    pub(in crate::log) unsafe fn write(&self, at: usize, bytes: &[u8]) {
        assert!(
            at <= PAGE_BYTES && bytes.len() <= PAGE_BYTES - at,
            "write past the end of the page"
        );
        let from = NonNull::from(bytes).cast();
        // SAFETY: the range is within the page, as just checked, and `self` owns the page. The
        // caller guarantees that no reference to the range exists, so `bytes` does not overlap it
        // either.
        unsafe { self.start().add(at).copy_from_nonoverlapping(from, bytes.len()) }
    }

    /// Returns the bytes in `from..to`. Panics if that range is not within the page.
    ///
    /// # Safety
    ///
    /// The writes to these bytes must be visible to the caller, and the bytes must not be written
    /// again while the page lives.
    pub(in crate::log) unsafe fn slice(&self, from: usize, to: usize) -> &[u8] {
        assert!(from <= to && to <= PAGE_BYTES, "read past the end of the page");
        // SAFETY: the range is within the page, as just checked. The caller guarantees that it is
        // initialised and not written again.
        unsafe { std::slice::from_raw_parts(self.start().add(from).as_ptr(), to - from) }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        let place = self.0;
        let mut unused = unused();
        if unused.warm.len() < WARM_MAX {
            unused.warm.push(place);
            return;
        }
        drop(unused);
        let PageLocation { region, offset } = place;
        // SAFETY: no slice of the page outlives a borrow of `self`, and the next user writes before
        // reading. If the call fails, the memory just stays resident for that user.
        let _ =
            unsafe { region.unchecked_advise_range(UncheckedAdvice::DontNeed, offset, PAGE_BYTES) };
        self::unused().cold.push(place);
    }
}
