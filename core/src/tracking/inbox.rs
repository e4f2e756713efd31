//! The queue of pending invalidations for one connection. Any worker may post to it; only the
//! connection's worker drains it.
//!
//! This file is compiled twice: with std's types for production, and with loom's in `model`.

use std::sync::PoisonError;

use super::sync::Ordering::Relaxed;
use super::sync::{AtomicBool, Mutex, MutexGuard};
use crate::tracking::notices::{ConnectionAddress, IterationId, Notice, Notices};

pub struct Inbox {
    pub address: ConnectionAddress,
    /// Set while there is something to drain. It is written under the mutex. A reader that locks
    /// the key's stripe after the writer is guaranteed to see it set.
    has_news: AtomicBool,
    state: Mutex<InboxState>,
}

#[derive(Default)]
struct InboxState {
    due: Notices,
    /// Notices that must wait for a pending reply. See [`Inbox::hold`].
    held: Option<Notices>,
    last_iteration: Option<IterationId>,
    is_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PostOutcome {
    /// The sender must wake the connection at the end of its event loop iteration. Returned again
    /// if another worker has posted in between.
    FirstOfIteration,
    OneMore,
    Closed,
}

impl Inbox {
    pub fn new(address: ConnectionAddress) -> Inbox {
        Inbox { address, has_news: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Whether [`Inbox::take_all`] needs to be called.
    #[inline]
    pub fn has_news(&self) -> bool {
        self.has_news.load(Relaxed)
    }

    /// Holds back later notices until a pending reply is written. Call it when a command whose
    /// reply is deferred has locked its keys.
    pub fn hold(&self) {
        let mut state = self.lock();
        state.release();
        state.held = Some(Notices::default());
        self.has_news.store(true, Relaxed);
    }

    /// Takes the notices that may be sent before the pending reply.
    pub fn take_due(&self) -> Notices {
        std::mem::take(&mut self.lock().due)
    }

    /// Takes all notices, including those held back. Call it only when no reply is pending.
    pub fn take_all(&self) -> Notices {
        let mut state = self.lock();
        state.release();
        self.has_news.store(false, Relaxed);
        std::mem::take(&mut state.due)
    }

    pub(super) fn post(&self, notice: Notice, iteration: IterationId) -> PostOutcome {
        let state = &mut *self.lock();
        if state.is_closed {
            return PostOutcome::Closed;
        }
        state.held.as_mut().unwrap_or(&mut state.due).push(notice);
        self.has_news.store(true, Relaxed);
        if state.last_iteration.replace(iteration) == Some(iteration) {
            PostOutcome::OneMore
        } else {
            PostOutcome::FirstOfIteration
        }
    }

    /// Closes the inbox. Returns whether it contained notices redirected from other connections.
    pub(super) fn close(&self) -> bool {
        self.lock().is_closed = true;
        self.take_all().iter().any(|notice| notice.is_redirected)
    }

    fn lock(&self) -> MutexGuard<'_, InboxState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl InboxState {
    fn release(&mut self) {
        self.held.take().iter().flat_map(Notices::iter).for_each(|notice| self.due.push(notice));
    }
}
