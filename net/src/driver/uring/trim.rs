//! Frees the receive buffers that are not needed.
//!
//! A buffer that is in the ring belongs to the kernel, and io_uring has no operation that removes
//! one. The kernel gives a buffer up only by reading into it. So for each surplus buffer the ring
//! submits one read from an eventfd that is always readable, and frees the buffer that the
//! completion names.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use io_uring::types::Fd;
use io_uring::{cqueue, opcode, squeue};
use rustix::event::{EventfdFlags, eventfd};

use super::buffers::GROUP;
use super::{Operation, Uring};

/// Creates an eventfd that is always readable: a semaphore at the largest possible count, from
/// which each read takes 1.
pub(super) fn always_readable() -> io::Result<OwnedFd> {
    let semaphore = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::SEMAPHORE)?;
    rustix::io::write(&semaphore, &(u64::MAX - 1).to_ne_bytes())?;
    Ok(semaphore)
}

impl Uring {
    /// Queues the reads that take `count` receive buffers away from the kernel.
    pub(super) fn free_buffers(&mut self, count: usize) {
        for _ in 0..count {
            let source = Fd(self.always_readable.as_raw_fd());
            let entry = opcode::Read::new(source, std::ptr::null_mut(), size_of::<u64>() as u32)
                .buf_group(GROUP)
                .build()
                .flags(squeue::Flags::BUFFER_SELECT)
                .user_data(Operation::Trim.user_data(0));
            self.in_flight += 1;
            // SAFETY: the eventfd and the buffers live as long as the ring, and `Uring::drop` waits
            // for every operation that `in_flight` counts.
            unsafe { self.push(entry) };
        }
    }

    /// Handles the completion of a dummy read that was submitted to shrink the receive buffer pool:
    /// frees the buffer that the kernel picked. If it found none, all buffers are in use and
    /// nothing is freed.
    pub(super) fn complete_trim(&mut self, completion: &cqueue::Entry) {
        self.in_flight -= 1;
        if let Some(id) = cqueue::buffer_select(completion.flags()) {
            self.buffers.retire(id);
        }
    }
}
