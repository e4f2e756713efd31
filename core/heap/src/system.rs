//! Regions of address space, and the system calls on them.
//!
//! A region is aligned to its size and is never unmapped. Its first [`HEADER_BYTES`] hold the
//! headers of its slabs.

use std::ops::Range;
use std::ptr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8};

use crate::extents::{HUGE_PAGE_BYTES, Pages};

pub(crate) const REGION_BYTES: usize = 256 << 20;
pub(crate) const HEADER_BYTES: usize = 64 << 10;

/// The start of the heap that has no huge pages. So little memory gains nothing from them, and a
/// node that has only some large buffers would pay for all their untouched parts.
const SMALL_PAGE_BYTES: usize = 2 * HUGE_PAGE_BYTES;

/// The width of a virtual address, in bits. Linux maps nothing higher unless a process asks for it.
const ADDRESS_BITS: u32 = 48;

/// One byte per aligned range of the address space: 0, or 1 plus the arena that has mapped the range
/// as one of its regions. Only a page or two of this table are touched.
static REGIONS: [AtomicU8; (1 << ADDRESS_BITS) / REGION_BYTES] = [const { AtomicU8::new(0) }; _];

static USES_HUGE_PAGES: AtomicBool = AtomicBool::new(true);
static AVOIDS_NEXT_HUGE_FAULT: AtomicBool = AtomicBool::new(false);

/// Has the heap grow by small pages the next time, for a caller whose clients would wait meanwhile.
/// Clearing a huge page takes milliseconds in a virtual machine whose host has yet to back it. The
/// kernel joins the small pages later.
pub fn avoid_next_huge_fault() {
    // Reading first keeps the cache line shared.
    if !AVOIDS_NEXT_HUGE_FAULT.load(Relaxed) {
        AVOIDS_NEXT_HUGE_FAULT.store(true, Relaxed);
    }
}

/// Whether `address` is in the data heap. A relaxed load is enough: a thread that has a block's
/// address received it, directly or not, through the lock under which the region was mapped.
#[inline]
pub(crate) fn owns(address: usize) -> bool {
    REGIONS[address / REGION_BYTES % REGIONS.len()].load(Relaxed) != 0
}

/// Returns the arena of an address that the data heap [`owns`].
pub(crate) fn arena_of(address: usize) -> usize {
    usize::from(REGIONS[address / REGION_BYTES].load(Relaxed)) - 1
}

/// Whether the kernel's huge pages exceed the size that the heap grows by. They have 32 or 512 MiB
/// on aarch64 kernels with larger base pages, and the first write would make that much resident.
pub(crate) fn are_huge_pages_too_large() -> bool {
    let size = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size");
    size.is_ok_and(|size| size.trim().parse().is_ok_and(|bytes: usize| bytes > HUGE_PAGE_BYTES))
}

/// Turns transparent huge pages off for the whole process.
pub(crate) fn disable_huge_pages() {
    USES_HUGE_PAGES.store(false, Relaxed);
    // SAFETY: this operation takes only numbers.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0) };
}

/// Tells the kernel whether to back a mapped range with huge pages: only if `is_wanted` and they
/// are not turned off for the process. A kernel without them refuses, which is harmless.
pub(crate) fn advise_huge_pages(range: Range<usize>, is_wanted: bool) {
    let is_wanted = is_wanted && USES_HUGE_PAGES.load(Relaxed);
    let advice = if is_wanted { libc::MADV_HUGEPAGE } else { libc::MADV_NOHUGEPAGE };
    // SAFETY: neither advice changes the contents of memory.
    unsafe { libc::madvise(ptr::without_provenance_mut(range.start), range.len(), advice) };
}

/// The kernel as the source of an arena's pages.
pub(crate) struct Kernel {
    arena: u8,
    /// Whether the next region is the start of the heap.
    is_first: bool,
}

impl Kernel {
    pub(crate) const fn new(arena: u8) -> Kernel {
        Kernel { arena, is_first: arena == 0 }
    }
}

impl Pages for Kernel {
    fn page_bytes(&self) -> usize {
        // SAFETY: sysconf takes and returns numbers.
        unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
    }

    fn map(&mut self) -> Option<Range<usize>> {
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: a new anonymous mapping at an address that the kernel chooses aliases nothing.
        let mapped =
            unsafe { libc::mmap(ptr::null_mut(), 2 * REGION_BYTES, protection, flags, -1, 0) };
        if mapped == libc::MAP_FAILED {
            return None;
        }
        let first = mapped.expose_provenance();
        let start = first.next_multiple_of(REGION_BYTES);
        let end = start + REGION_BYTES;
        for excess in [first..start, end..first + 2 * REGION_BYTES] {
            if !excess.is_empty() {
                // SAFETY: the range is part of the new mapping, and nothing refers to it.
                unsafe { libc::munmap(mapped.with_addr(excess.start), excess.len()) };
            }
        }
        REGIONS.get(start / REGION_BYTES)?.store(self.arena + 1, Relaxed);
        advise_huge_pages(start..end, true);
        if std::mem::take(&mut self.is_first) {
            advise_huge_pages(start..start + SMALL_PAGE_BYTES, false);
        }
        Some(start + HEADER_BYTES..end)
    }

    fn purge(&mut self, range: Range<usize>) {
        let start = ptr::with_exposed_provenance_mut(range.start);
        // SAFETY: `Extents` purges only free pages of its regions, and holds its lock meanwhile.
        unsafe { libc::madvise(start, range.len(), libc::MADV_DONTNEED) };
    }

    fn allow_huge_pages(&mut self, range: Range<usize>, is_allowed: bool) {
        advise_huge_pages(range, is_allowed);
    }

    fn prepare(&mut self, huge_page: Range<usize>) {
        if !AVOIDS_NEXT_HUGE_FAULT.swap(false, Relaxed) || !USES_HUGE_PAGES.load(Relaxed) {
            return;
        }
        // A range that has one small page gets no huge one from a fault.
        advise_huge_pages(huge_page.clone(), false);
        // SAFETY: the range is in one of the heap's regions, and not part of any block yet. `Extents`
        // holds its lock meanwhile.
        unsafe { ptr::with_exposed_provenance_mut::<u8>(huge_page.start).write_volatile(0) };
        advise_huge_pages(huge_page, true);
    }
}
