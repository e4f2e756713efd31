//! Bounds the memory of the values that clients' commands read at the same time.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A command may read this much without a share. Its connection's buffers are of that order.
pub(super) const FREE_BYTES: usize = 16 << 10;

/// A command that reads more than this is **large**. Those take turns apart from the others, which
/// they would otherwise delay.
pub(super) const LARGE_BYTES: usize = 8 << 20;

/// A part of the [`ReadBudget`], which gets it back when this is dropped.
pub(super) type Share = OwnedSemaphorePermit;

pub(super) struct ReadBudget {
    bytes: Arc<Semaphore>,
    large_turn: Arc<Semaphore>,
}

impl ReadBudget {
    pub(super) fn new() -> ReadBudget {
        ReadBudget {
            bytes: Arc::new(Semaphore::new(LARGE_BYTES)),
            large_turn: Arc::new(Semaphore::new(1)),
        }
    }

    /// Waits until `bytes` may be read. The result must be kept until they are freed.
    pub(super) async fn share(&self, bytes: usize) -> Option<Share> {
        let (semaphore, permits) = match bytes {
            _ if bytes <= FREE_BYTES => return None,
            _ if bytes <= LARGE_BYTES => (&self.bytes, bytes as u32),
            _ => (&self.large_turn, 1),
        };
        let permit = Arc::clone(semaphore).acquire_many_owned(permits).await;
        Some(permit.expect("the budget is never closed"))
    }
}
