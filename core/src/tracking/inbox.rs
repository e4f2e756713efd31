//! The notices on their way to one connection. Any core posts; the connection's core takes.
//!
//! Built twice: with std's types for use, and with loom's in `model`.

use std::sync::PoisonError;

use super::sync::Ordering::Relaxed;
use super::sync::{AtomicBool, Mutex, MutexGuard};
use crate::tracking::notices::{Address, Notice, Notices, Round};

pub struct Inbox {
    pub address: Address,
    /// Written under the lock. A reader has claimed the key's block after the writer, and so sees it set.
    has_news: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    due: Notices,
    /// See [`Inbox::hold`].
    held: Option<Notices>,
    last_round: Option<Round>,
    is_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Posted {
    /// The sender has to wake the connection when its round ends. Said again if another core has posted in between.
    FirstOfRound,
    OneMore,
    Closed,
}

impl Inbox {
    pub fn new(address: Address) -> Inbox {
        Inbox { address, has_news: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Whether [`Inbox::take_all`] has something to do.
    #[inline]
    pub fn has_news(&self) -> bool {
        self.has_news.load(Relaxed)
    }

    /// A command whose reply is written later has claimed its keys. What is posted from now on belongs behind that reply.
    pub fn hold(&self) {
        let mut state = self.lock();
        state.release();
        state.held = Some(Notices::default());
        self.has_news.store(true, Relaxed);
    }

    /// While a reply is owed: what may come in front of it.
    pub fn take_due(&self) -> Notices {
        std::mem::take(&mut self.lock().due)
    }

    /// When no reply is owed.
    pub fn take_all(&self) -> Notices {
        let mut state = self.lock();
        state.release();
        self.has_news.store(false, Relaxed);
        std::mem::take(&mut state.due)
    }

    pub(super) fn post(&self, notice: Notice, round: Round) -> Posted {
        let state = &mut *self.lock();
        if state.is_closed {
            return Posted::Closed;
        }
        state.held.as_mut().unwrap_or(&mut state.due).push(notice);
        self.has_news.store(true, Relaxed);
        if state.last_round.replace(round) == Some(round) {
            Posted::OneMore
        } else {
            Posted::FirstOfRound
        }
    }

    /// Returns whether there were notices for other connections' trackers.
    pub(super) fn close(&self) -> bool {
        self.lock().is_closed = true;
        self.take_all().iter().any(|notice| notice.is_redirected)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn release(&mut self) {
        self.held.take().iter().flat_map(Notices::iter).for_each(|notice| self.due.push(notice));
    }
}
