//! Received bytes, in memory that is borrowed from the driver.
//!
//! Receive buffers belong to the worker, so an idle connection holds no receive memory.

use std::ops::{Deref, Range};
use std::rc::Rc;

/// The owner of receive buffers, to which each returns when it is dropped.
pub(super) trait Lender {
    fn take_back(&self, id: u16, memory: Vec<u8>);
}

/// Received bytes in one of the worker's buffers. Drop it within the event loop iteration: io_uring
/// receives nothing while all buffers are held.
pub struct ReceiveBuffer {
    memory: Vec<u8>,
    range: Range<usize>,
    /// The buffer's owner, and its ID there. `None` for a TLS record that was reassembled from
    /// parts.
    origin: Option<(Rc<dyn Lender>, u16)>,
}

impl ReceiveBuffer {
    pub(super) fn lent(memory: Vec<u8>, lender: Rc<dyn Lender>, id: u16) -> ReceiveBuffer {
        ReceiveBuffer { range: 0..memory.len(), memory, origin: Some((lender, id)) }
    }

    pub(crate) fn owning(memory: Vec<u8>) -> ReceiveBuffer {
        ReceiveBuffer { range: 0..memory.len(), memory, origin: None }
    }

    /// Restricts the received bytes that this buffer exposes to `part`, a range relative to those
    /// it exposes now. Nothing is copied.
    pub(crate) fn narrowed(mut self, part: Range<usize>) -> ReceiveBuffer {
        let start = self.range.start;
        self.range = start + part.start..start + part.end;
        self
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.range.clone()]
    }
}

impl Deref for ReceiveBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.memory[self.range.clone()]
    }
}

impl Drop for ReceiveBuffer {
    #[inline]
    fn drop(&mut self) {
        if let Some((lender, id)) = &self.origin {
            lender.take_back(*id, std::mem::take(&mut self.memory));
        }
    }
}

impl std::fmt::Debug for ReceiveBuffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ReceiveBuffer({} bytes)", self.len())
    }
}
