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
    /// Set while a connection's inbox has client-side caching invalidations to drain. It is written
    /// under the mutex. A reader that locks the key's stripe after the writer is guaranteed to see
    /// it set.
    has_news: AtomicBool,
    state: Mutex<InboxState>,
}

#[derive(Default)]
struct InboxState {
    due: Notices,
    /// Client-side caching invalidations that must not be sent before the connection's pending
    /// reply, or `None` if none are being held back. See [`Inbox::hold`].
    held: Option<Notices>,
    last_iteration: Option<IterationId>,
    is_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PostOutcome {
    /// The invalidation is the first that the sending worker posted to this connection in its
    /// current event loop iteration, so it must wake the connection when the iteration ends.
    /// Returned again if another worker has posted in between.
    FirstOfIteration,
    OneMore,
    Closed,
}

impl Inbox {
    pub fn new(address: ConnectionAddress) -> Inbox {
        Inbox { address, has_news: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Whether the connection has client-side caching invalidations to take with
    /// [`Inbox::take_all`].
    #[inline]
    pub fn has_news(&self) -> bool {
        self.has_news.load(Relaxed)
    }

    /// Holds back a connection's later client-side caching invalidations until its pending reply is
    /// written. Call it when a command whose reply is deferred has locked its keys.
    pub fn hold(&self) {
        let mut state = self.lock();
        state.release();
        state.held = Some(Notices::default());
        self.has_news.store(true, Relaxed);
    }

    /// Takes the client-side caching invalidations that may be sent before the connection's pending
    /// reply.
    pub fn take_due(&self) -> Notices {
        std::mem::take(&mut self.lock().due)
    }

    /// Takes all of a connection's client-side caching invalidations, including those held back for
    /// a reply. Call it only when no reply is pending.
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

    /// Closes a connection's inbox of client-side caching invalidations. Returns whether it
    /// contained any that other connections had redirected to it.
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
