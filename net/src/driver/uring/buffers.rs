//! The provided-buffer ring: receive buffers that belong to the worker, not to a connection.
//!
//! The kernel takes a buffer from the ring when bytes arrive and names it in the completion. The
//! event loop gets it as a [`ReceiveBuffer`], and returns it by dropping that.
//!
//! The kernel cycles through all buffers in the ring, so each one is resident. The ring therefore
//! starts with a few, adds more when the kernel runs out, and frees those that recent event loop
//! iterations did not need.
//!
//! One thread owns all of it. Returned buffers become visible to the kernel at
//! [`BufferRing::publish`], once per iteration.
//!
//! The layout is that of io_uring_register_buf_ring(3): a page-aligned array of 16-byte entries
//! (address, length, buffer ID). The first entry's reserved field is the ring's tail.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::cell::{Cell, RefCell};
use std::io;
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::Submitter;
use io_uring::types::BufRingEntry;

use crate::driver::Trim;
use crate::driver::receive_buffer::{Lender, ReceiveBuffer};

/// The io_uring buffer group ID of the receive buffers. Each ring has only one group.
pub(super) const GROUP: u16 = 0;

/// The number of receive buffers that an io_uring starts with and never frees.
const BUFFERS_MIN: usize = 4;

/// An io_uring provided-buffer ring, and the receive buffers that it offers to the kernel.
pub(super) struct BufferRing {
    entries: NonNull<BufRingEntry>,
    entries_layout: Layout,
    /// The number of entries in the io_uring buffer ring, and so the maximum number of receive
    /// buffers.
    capacity: usize,
    buffer_bytes: u32,
    /// The tail index of the io_uring buffer ring, including returned buffers that the kernel
    /// cannot see yet.
    tail: Cell<u16>,
    /// The receive buffers that are offered to the kernel, by buffer ID. An entry is `Some` from
    /// when the buffer enters the ring until a completion names it; the kernel may write to its
    /// spare capacity during that time.
    offered: RefCell<Vec<Option<Vec<u8>>>>,
    /// The IDs of freed receive buffers, available for reuse.
    unused_ids: RefCell<Vec<u16>>,
    /// The number of receive buffers that the application currently holds as a [`ReceiveBuffer`],
    /// and that the kernel therefore cannot fill.
    held: Cell<usize>,
    /// The io_uring buffer ring does not grow beyond this many receive buffers.
    limit: Cell<usize>,
    /// The number of receives that found no free buffer since buffers were last handed to the
    /// kernel.
    starved: Cell<usize>,
    /// The number of receive buffers in use during this cycle: those still held when buffers were
    /// last handed to the kernel, plus those filled since.
    demand: Cell<usize>,
    /// The most receive buffers that were in use at once since the last
    /// [`BufferRing::take_surplus`].
    peak_demand: Cell<usize>,
}

/// Returns a page-aligned allocation layout for `bytes`, rounded up to whole pages. The kernel
/// requires an io_uring buffer ring to be page-aligned, and pins all of its last page, which should
/// therefore hold nothing else.
fn pages_for(bytes: usize, page_bytes: usize) -> io::Result<Layout> {
    Layout::from_size_align(bytes.next_multiple_of(page_bytes), page_bytes)
        .map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))
}

impl BufferRing {
    /// Creates an io_uring provided-buffer ring and registers it with the kernel. It starts with a
    /// few receive buffers of `buffer_bytes` each, and may grow to `capacity` (a power of two, at
    /// most 32,768).
    pub(super) fn register(
        submitter: &Submitter<'_>,
        capacity: u16,
        buffer_bytes: u32,
    ) -> io::Result<Rc<BufferRing>> {
        assert!(capacity.is_power_of_two(), "buffers must be a power of two up to 32768");
        assert!(buffer_bytes > 0, "a buffer holds at least one byte");
        let entries_bytes = usize::from(capacity) * size_of::<BufRingEntry>();
        let entries_layout = pages_for(entries_bytes, rustix::param::page_size())?;
        // SAFETY: the layout's size is nonzero, because `capacity` is nonzero.
        let Some(entries) = NonNull::new(unsafe { alloc_zeroed(entries_layout) }) else {
            handle_alloc_error(entries_layout)
        };
        let ring = BufferRing {
            entries: entries.cast(),
            entries_layout,
            capacity: capacity.into(),
            buffer_bytes,
            tail: Cell::new(0),
            offered: RefCell::default(),
            unused_ids: RefCell::default(),
            held: Cell::new(0),
            limit: Cell::new(capacity.into()),
            starved: Cell::new(0),
            demand: Cell::new(0),
            peak_demand: Cell::new(0),
        };
        ring.grow_to(BUFFERS_MIN);
        ring.publish();
        // SAFETY: the entries are page-aligned, `capacity` long, and live as long as `BufferRing`,
        // which `Uring::drop` frees only when no operation is in flight and the io_uring is closed.
        unsafe {
            submitter.register_buf_ring_with_flags(
                ring.entries.as_ptr() as u64,
                capacity,
                GROUP,
                0,
            )?;
        }
        Ok(Rc::new(ring))
    }

    /// Hands the receive buffers that were returned since the last call back to the kernel, and
    /// allocates more if the kernel ran out.
    pub(super) fn publish(&self) {
        let starved = self.starved.take();
        if starved > 0 {
            // Grow for all waiting connections at once, so that their commands run in one batch.
            self.grow_to((self.allocated() + starved).next_power_of_two());
        }
        self.record_demand();
        // SAFETY: the tail lives in the first entry of our allocation, is 2-byte aligned, and apart
        // from this store is only read (by the kernel); AtomicU16 has the layout of u16.
        let tail = unsafe { &*BufRingEntry::tail(self.entries.as_ptr()).cast::<AtomicU16>() };
        tail.store(self.tail.get(), Ordering::Release);
    }

    /// Returns the number of receive buffers that are offered to the kernel or in an unhandled
    /// completion.
    pub(super) fn available(&self) -> usize {
        self.allocated() - self.held.get()
    }

    pub(super) fn allocated_bytes(&self) -> usize {
        self.allocated() * self.buffer_bytes as usize
    }

    /// Records that a receive found no free buffer (ENOBUFS), so that the buffer pool grows in the
    /// next event loop iteration.
    pub(super) fn note_exhaustion(&self) {
        self.starved.set(self.starved.get() + 1);
    }

    /// Whether the kernel has run out of receive buffers since they were last handed to it, and the
    /// limit allows no more.
    pub(super) fn is_exhausted_at_limit(&self) -> bool {
        self.starved.get() > 0 && self.allocated() >= self.limit.get()
    }

    /// Limits the total size of the receive buffers to `bytes`, but always allows the minimum
    /// number of buffers.
    pub(super) fn set_limit(&self, bytes: usize) {
        self.limit.set((bytes / self.buffer_bytes as usize).max(BUFFERS_MIN).min(self.capacity));
    }

    /// Returns how many receive buffers can be freed, because they exceed the limit or `trim` does
    /// not keep them. Resets the recorded peak demand, but frees nothing.
    pub(super) fn take_surplus(&self, trim: Trim) -> usize {
        self.record_demand();
        let peak = self.peak_demand.take();
        let demand = if trim == Trim::ToMinimum { self.held.get() } else { peak };
        let needed = demand.next_power_of_two().max(BUFFERS_MIN);
        self.allocated().saturating_sub(needed.min(self.limit.get()))
    }

    /// Takes buffer `id`, into which the kernel has received `bytes` bytes according to a
    /// completion.
    ///
    /// Panics if the kernel reports a buffer or length that it was never given.
    #[inline(always)]
    pub(super) fn take(self: &Rc<Self>, id: u16, bytes: usize) -> ReceiveBuffer {
        assert!(bytes <= self.buffer_bytes as usize);
        let mut memory = self.withdraw(id);
        // SAFETY: the capacity is at least `buffer_bytes`, and the kernel has initialized the first
        // `bytes`. It does not write again until the buffer is offered again.
        unsafe { memory.set_len(bytes) };
        self.held.set(self.held.get() + 1);
        self.demand.set(self.demand.get() + 1);
        ReceiveBuffer::lent(memory, Rc::<Self>::clone(self), id)
    }

    /// Frees receive buffer `id`, which the kernel returned in a completion. Offers it again
    /// instead if only the minimum number of buffers is left.
    pub(super) fn retire(&self, id: u16) {
        let memory = self.withdraw(id);
        if self.allocated() > BUFFERS_MIN {
            self.unused_ids.borrow_mut().push(id);
        } else {
            self.offer(id, memory);
        }
    }

    fn record_demand(&self) {
        let demand = self.demand.replace(self.held.get());
        self.peak_demand.set(self.peak_demand.get().max(demand));
    }

    fn allocated(&self) -> usize {
        self.offered.borrow().len() - self.unused_ids.borrow().len()
    }

    #[cold]
    fn grow_to(&self, buffers: usize) {
        for _ in self.allocated()..buffers.min(self.limit.get()) {
            let id = self.unused_ids.borrow_mut().pop().unwrap_or_else(|| {
                let mut offered = self.offered.borrow_mut();
                offered.push(None);
                (offered.len() - 1) as u16
            });
            // Left uninitialized, so that short requests make only the first page resident.
            self.offer(id, Vec::with_capacity(self.buffer_bytes as usize));
        }
    }

    fn withdraw(&self, id: u16) -> Vec<u8> {
        self.offered.borrow_mut()[usize::from(id)].take().expect("the buffer was in the ring")
    }

    #[inline]
    fn offer(&self, id: u16, mut memory: Vec<u8>) {
        memory.clear();
        let tail = self.tail.get();
        let at = usize::from(tail) & (self.capacity - 1);
        // SAFETY: `at` < `capacity`. At most `capacity` buffers exist and this one is not in the
        // ring, so the kernel does not read this entry until the tail passes it. The fields are
        // written one by one, because the first entry's reserved field is the ring's tail.
        unsafe {
            let entry = &mut *self.entries.as_ptr().add(at);
            entry.set_addr(memory.as_mut_ptr() as u64);
            entry.set_len(self.buffer_bytes);
            entry.set_bid(id);
        }
        self.offered.borrow_mut()[usize::from(id)] = Some(memory);
        self.tail.set(tail.wrapping_add(1));
    }
}

impl Drop for BufferRing {
    fn drop(&mut self) {
        // SAFETY: allocated in `register` with this layout. `Uring::drop` releases its reference
        // only when the kernel has no operation left that could use the entries or the buffers.
        unsafe { dealloc(self.entries.as_ptr().cast(), self.entries_layout) };
    }
}

impl Lender for BufferRing {
    fn take_back(&self, id: u16, memory: Vec<u8>) {
        self.offer(id, memory);
        self.held.set(self.held.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the ring is aligned to the system's page size. Many arm64 kernels have 16 or 64
    /// KiB pages, and reject a ring aligned to 4 KiB.
    #[test]
    fn ring_memory_is_aligned_to_the_system_page_size() {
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
