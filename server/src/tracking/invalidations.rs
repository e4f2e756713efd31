//! A connection's end of client-side caching: what is in its inbox becomes output, between two replies.

use std::sync::Arc;

use ringfort_core::resp::Protocol;
use ringfort_core::session::ReplyMode;
use ringfort_core::tracking::{Address, BACKLOG_BYTES_MAX, InFlight, Inbox, Notices};

use crate::connection::{Connection, Wait};
use crate::eviction;
use crate::role::Role;

/// Of a connection that has tracked, or to which another one has redirected.
pub(crate) struct Invalidations {
    inbox: Arc<Inbox>,
    /// Where in all its output the last flush ends that stood for notices which the client was too slow for.
    collapsed_at: u64,
    /// By how much they have made its output buffers grow.
    in_flight: InFlight,
}

impl<R: Role> Connection<R> {
    #[inline]
    pub fn inbox(&self) -> Option<&Arc<Inbox>> {
        self.invalidations.as_ref().map(|it| &it.inbox)
    }

    /// Its inbox, a new one if it has none. `core`: the connection's.
    pub(super) fn open_inbox(&mut self, core: usize) -> Arc<Inbox> {
        let address = Address { core, client: self.id };
        let new = || Invalidations {
            inbox: Arc::new(Inbox::new(address)),
            collapsed_at: 0,
            in_flight: InFlight::default(),
        };
        Arc::clone(&self.invalidations.get_or_insert_with(new).inbox)
    }

    /// For the role to call before it runs a command, when it has claimed the keys. Not if the reply is cut off afterwards, with all
    /// that was written: `dispatch` has looked then.
    #[inline]
    pub fn invalidate_before_reply(&mut self) {
        if self.has_notices() && self.session.reply_mode == ReplyMode::On {
            self.take_notices();
        }
    }

    /// See [`Inbox::hold`].
    pub fn hold_invalidations(&self) {
        if let Some(inbox) = self.inbox() {
            inbox.hold();
        }
    }

    /// Writes the invalidations that need not wait for a reply.
    #[inline]
    pub(crate) fn write_invalidations(&mut self) {
        if self.has_notices() {
            self.take_notices();
        }
    }

    #[inline]
    fn has_notices(&self) -> bool {
        self.inbox().is_some_and(|inbox| inbox.has_news())
    }

    #[cold]
    fn take_notices(&mut self) {
        // Those of one that is closing stay, so that the trackers which redirect to it hear of their loss.
        let Some(inbox) = self.inbox().filter(|_| !self.close_after_reply) else { return };
        let mut notices = if self.wait == Wait::Task { inbox.take_due() } else { inbox.take_all() };
        // A replica would take them for a part of its stream.
        if notices.is_empty() || !self.purpose.is_client() {
            return;
        }
        self.session.note_broken_redirect(&notices);
        if self.waiting_output_bytes() <= BACKLOG_BYTES_MAX {
            return self.write_notices(&notices);
        }
        // A flush that has not left yet, and has no reply behind it, says all that there is to say.
        if self.invalidations.as_ref().is_some_and(|it| it.collapsed_at != self.output_end()) {
            notices.collapse();
            let before = self.output_end();
            self.write_notices(&notices);
            let end = self.output_end();
            if let Some(invalidations) = self.invalidations.as_mut().filter(|_| end > before) {
                invalidations.collapsed_at = end;
            }
        }
    }

    fn write_notices(&mut self, notices: &Notices) {
        let mut messages = Vec::new();
        notices.write(&self.session, &mut messages);
        let before = self.output_memory_bytes();
        match self.session.protocol {
            // There they are messages of a channel, which must not come before SUBSCRIBE is confirmed.
            Protocol::Resp2 => self.push_buffer().extend(messages),
            Protocol::Resp3 => self.reply_buffer().extend(messages),
        }
        let grown = self.output_memory_bytes() - before;
        if let Some(Invalidations { in_flight, .. }) = &mut self.invalidations {
            in_flight.set(in_flight.bytes() + grown);
        }
    }

    /// A send is over: only what is in the next output is still in flight.
    #[inline]
    pub(crate) fn note_invalidations_sent(&mut self) {
        if let Some(Invalidations { in_flight, .. }) = &mut self.invalidations {
            let left = if self.output.is_empty() { 0 } else { self.output.capacity() };
            in_flight.set(in_flight.bytes().min(left));
        }
    }

    fn output_end(&self) -> u64 {
        self.output_bytes + self.waiting_output_bytes() as u64
    }
}

/// Notices were posted for the client with this id.
pub(super) fn deliver<R: Role>(role: &mut R, client: u64) {
    let server = role.server_mut();
    let Some(index) = server.client_index(client) else { return };
    let Some(mut connection) = server.take_connection(index) else { return };
    connection.write_invalidations();
    server.mark_dirty(index, &mut connection);
    let is_too_much =
        eviction::seems_too_much(server, &connection, connection.waiting_output_bytes());
    server.put_connection(index, connection);
    if is_too_much {
        eviction::evict_clients(role);
    }
}
