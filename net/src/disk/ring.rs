//! Reads through an io_uring. It is apart from the driver's, whose completions it would delay and
//! whose queue it would share, and tells the worker of completions through its waker.

use std::io;
use std::os::fd::AsRawFd;

use bytes::Bytes;
use io_uring::types::Fd;
use io_uring::{IoUring, opcode};

use super::file::{ReadBuffer, ScratchFile};
use crate::park::Waker;

pub(super) struct Ring {
    uring: IoUring,
    /// The buffers of the reads in flight, by their tags. The kernel owns their memory.
    buffers: Vec<Option<ReadBuffer>>,
}

impl Ring {
    /// Creates a ring for reads with tags below `depth`, which must be a power of two.
    pub(super) fn new(depth: usize, waker: &Waker) -> io::Result<Ring> {
        let uring = IoUring::new(depth as u32)?;
        uring.submitter().register_eventfd(waker.eventfd().as_raw_fd())?;
        Ok(Ring { uring, buffers: (0..depth).map(|_| None).collect() })
    }

    /// Queues a read. No other with this `tag` may be in flight.
    pub(super) fn start(&mut self, file: &ScratchFile, tag: usize, buffer: ReadBuffer) {
        assert!(self.buffers[tag].is_none(), "the tag is in use");
        let buffer = self.buffers[tag].insert(buffer);
        let offset = buffer.offset;
        let target = buffer.target();
        let read = opcode::Read::new(Fd(file.raw_fd()), target.as_mut_ptr(), target.len() as u32);
        let entry = read.offset(offset).build().user_data(tag as u64);
        // SAFETY: `buffers` keeps the memory, unused, until the completion is seen, and leaks it if
        // the ring is dropped before.
        let pushed = unsafe { self.uring.submission().push(&entry) };
        pushed.expect("the queue has room for all tags");
    }

    /// Whether the kernel has yet to take a queued read.
    pub(super) fn has_unsubmitted(&mut self) -> bool {
        !self.uring.submission().is_empty()
    }

    pub(super) fn submit(&mut self) {
        if self.has_unsubmitted() {
            // It fails only for a lack of resources, and the reads then stay queued.
            let _ = self.uring.submit();
        }
    }

    pub(super) fn has_completions(&mut self) -> bool {
        !self.uring.completion().is_empty()
    }

    /// Returns the tag of a read that has ended, and its bytes if it has got all of them.
    pub(super) fn next_completion(&mut self) -> Option<(usize, Option<Bytes>)> {
        let completion = self.uring.completion().next()?;
        let tag = completion.user_data() as usize;
        let mut buffer = self.buffers[tag].take().expect("the read is in flight");
        let is_complete = usize::try_from(completion.result()) == Ok(buffer.target().len());
        Some((tag, is_complete.then(|| buffer.into_wanted())))
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        // Closing a ring does not wait for the disk.
        self.buffers.drain(..).flatten().for_each(std::mem::forget);
    }
}
