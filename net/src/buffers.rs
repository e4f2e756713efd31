//! The provided-buffer ring: receive buffers that belong to the core, not to a connection.
//!
//! The kernel takes a buffer from the ring when bytes arrive and names it in the completion; the loop reads it
//! and gives it back. So an idle connection holds no receive memory. A [`ReceiveBuffer`] is the proof that a
//! buffer is in user hands: it derefs to the bytes and gives the buffer back when dropped.
//!
//! One thread owns all of it. Given-back buffers become visible to the kernel at [`BufferRing::publish`], once
//! per round.
//!
//! The layout is io_uring_register_buf_ring(3): a page-aligned array of 16-byte entries (address, length, buffer
//! id) whose first entry's reserved field is the ring's tail.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::cell::Cell;
use std::io;
use std::ops::{Deref, Range};
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::Submitter;
use io_uring::types::BufRingEntry;

/// The buffer group id; a ring has one group.
pub(crate) const GROUP: u16 = 0;

/// The memory of the ring and of its buffers.
pub(crate) struct BufferRing {
    entries: NonNull<BufRingEntry>,
    entries_layout: Layout,
    memory: NonNull<u8>,
    memory_layout: Layout,
    buffers: u16,
    buffer_bytes: u32,
    /// Tail including buffers that were given back but are not published yet.
    tail: Cell<u16>,
    /// Buffers in user hands.
    held: Cell<u16>,
}

/// Whole pages of the system with room for `bytes`. The kernel takes the ring of buffers only at the beginning of a page, and
/// pins all of its last one, which should then hold nothing else.
fn pages_for(bytes: usize, page_bytes: usize) -> io::Result<Layout> {
    Layout::from_size_align(bytes.next_multiple_of(page_bytes), page_bytes)
        .map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))
}

impl BufferRing {
    /// Allocates `buffers` (a power of two, at most 32,768) of `buffer_bytes` each and offers them to the ring.
    ///
    /// All of it is resident from the start.
    pub(crate) fn register(
        submitter: &Submitter<'_>,
        buffers: u16,
        buffer_bytes: u32,
    ) -> io::Result<Rc<BufferRing>> {
        assert!(
            buffers.is_power_of_two() && buffers <= 1 << 15,
            "buffers must be a power of two up to 32768"
        );
        assert!(buffer_bytes > 0, "a buffer holds at least one byte");
        let page_bytes = rustix::param::page_size();
        let entries_layout =
            pages_for(usize::from(buffers) * size_of::<BufRingEntry>(), page_bytes)?;
        let memory_layout = pages_for(usize::from(buffers) * buffer_bytes as usize, page_bytes)?;
        // SAFETY: both layouts have a size above zero (asserted above).
        let (entries, memory) =
            unsafe { (alloc_zeroed(entries_layout), alloc_zeroed(memory_layout)) };
        let (Some(entries), Some(memory)) = (NonNull::new(entries), NonNull::new(memory)) else {
            handle_alloc_error(memory_layout)
        };
        // The kernel goes through all buffers in turn, so each page will be used: have them now, rather than as
        // page faults of the first requests.
        for page in (0..memory_layout.size()).step_by(page_bytes) {
            // Volatile, or the compiler makes one zeroed allocation of it that touches nothing.
            // SAFETY: the byte is inside our block, which nobody else knows yet.
            unsafe { memory.add(page).write_volatile(0) };
        }
        let ring = BufferRing {
            entries: entries.cast(),
            entries_layout,
            memory,
            memory_layout,
            buffers,
            buffer_bytes,
            tail: Cell::new(0),
            held: Cell::new(buffers),
        };
        for id in 0..buffers {
            ring.give_back(id);
        }
        ring.publish();
        // SAFETY: the entries are page-aligned, `buffers` long, and live as long as `BufferRing`, which the socket
        // ring frees only after no operation is in flight and its file is closed (Ring::drop).
        unsafe {
            submitter.register_buf_ring_with_flags(
                ring.entries.as_ptr() as u64,
                buffers,
                GROUP,
                0,
            )?;
        }
        Ok(Rc::new(ring))
    }

    /// Makes buffers given back since the last call available to the kernel.
    pub(crate) fn publish(&self) {
        // SAFETY: the tail lives in the first entry of our allocation, is 2-byte aligned, and apart from this
        // store is only read (by the kernel); AtomicU16 has the layout of u16.
        let tail = unsafe { &*BufRingEntry::tail(self.entries.as_ptr()).cast::<AtomicU16>() };
        tail.store(self.tail.get(), Ordering::Release);
    }

    /// True while at least one buffer is in the kernel's hands or on the way back to it.
    pub(crate) fn has_free(&self) -> bool {
        self.held.get() < self.buffers
    }

    /// Takes over buffer `id`, of which the kernel filled `bytes`.
    ///
    /// Panics if the kernel names a buffer or length that it was never given.
    pub(crate) fn take(self: &Rc<Self>, id: u16, bytes: usize) -> ReceiveBuffer {
        assert!(id < self.buffers && bytes <= self.buffer_bytes as usize);
        self.held.set(self.held.get() + 1);
        ReceiveBuffer { memory: Memory::Lent(Loan { ring: Rc::clone(self), id }), range: 0..bytes }
    }

    fn buffer(&self, id: u16) -> *mut u8 {
        // SAFETY: id < buffers (checked in `take`, iterated in `register`), so the offset is inside the allocation.
        unsafe { self.memory.as_ptr().add(usize::from(id) * self.buffer_bytes as usize) }
    }

    fn give_back(&self, id: u16) {
        let tail = self.tail.get();
        let at = usize::from(tail & (self.buffers - 1));
        // SAFETY: `at` < buffers. At most `buffers` entries lie between the kernel's head and our tail because each
        // id is given back once per take; so this entry is not the kernel's until the tail passes it. The fields
        // are written one by one: the first entry's reserved field is the ring's tail and must be left alone.
        unsafe {
            let entry = &mut *self.entries.as_ptr().add(at);
            entry.set_addr(self.buffer(id) as u64);
            entry.set_len(self.buffer_bytes);
            entry.set_bid(id);
        }
        self.tail.set(tail.wrapping_add(1));
        self.held.set(self.held.get() - 1);
    }
}

impl Drop for BufferRing {
    fn drop(&mut self) {
        // SAFETY: allocated in `register` with these layouts. The last owner is gone: no ReceiveBuffer is alive, and
        // Ring::drop lets go of its share only when the kernel has no operation left that could write here.
        unsafe {
            dealloc(self.entries.as_ptr().cast(), self.entries_layout);
            dealloc(self.memory.as_ptr(), self.memory_layout);
        }
    }
}

/// Received bytes, lent by the core's buffer ring. Dropping it gives the buffer back: do so within the round,
/// because the kernel receives nothing once all buffers are held.
pub struct ReceiveBuffer {
    memory: Memory,
    range: Range<usize>,
}

enum Memory {
    Lent(Loan),
    /// A record of TLS that came in parts.
    Owned(Vec<u8>),
}

impl ReceiveBuffer {
    pub(crate) fn owning(bytes: Vec<u8>) -> ReceiveBuffer {
        ReceiveBuffer { range: 0..bytes.len(), memory: Memory::Owned(bytes) }
    }

    /// Only this part of its bytes.
    pub(crate) fn narrowed(self, part: Range<usize>) -> ReceiveBuffer {
        let start = self.range.start;
        ReceiveBuffer { range: start + part.start..start + part.end, ..self }
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        let all = match &mut self.memory {
            // SAFETY: as in `deref`, and the loan is borrowed exclusively for as long.
            Memory::Lent(loan) => unsafe { &mut *loan.bytes() },
            Memory::Owned(bytes) => bytes,
        };
        &mut all[self.range.clone()]
    }
}

impl Deref for ReceiveBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let all = match &self.memory {
            // SAFETY: from `take` to `drop` this id belongs to the loan alone: the kernel writes to a buffer only between
            // our offering it in the ring and its completion, and one completion makes one loan. The memory was zeroed
            // once, so it is initialised.
            Memory::Lent(loan) => unsafe { &*loan.bytes() },
            Memory::Owned(bytes) => bytes,
        };
        &all[self.range.clone()]
    }
}

impl std::fmt::Debug for ReceiveBuffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ReceiveBuffer({} bytes)", self.len())
    }
}

struct Loan {
    ring: Rc<BufferRing>,
    id: u16,
}

impl Loan {
    fn bytes(&self) -> *mut [u8] {
        std::ptr::slice_from_raw_parts_mut(
            self.ring.buffer(self.id),
            self.ring.buffer_bytes as usize,
        )
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.ring.give_back(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ring began at a multiple of 4 KiB, which kernels with larger pages refuse: many for arm64 have 16 or 64 KiB.
    #[test]
    fn memory_begins_and_ends_with_pages_of_the_system() {
        for page_bytes in [4 << 10, 16 << 10, 64 << 10] {
            for bytes in [1, 8 << 10, 64 << 10, (64 << 10) + 1] {
                let layout = pages_for(bytes, page_bytes).unwrap();
                assert_eq!(layout.align(), page_bytes);
                assert_eq!(layout.size() % page_bytes, 0);
                assert!((bytes..bytes + page_bytes).contains(&layout.size()));
            }
        }
        assert!(pages_for(isize::MAX as usize, 4 << 10).is_err());
    }
}
