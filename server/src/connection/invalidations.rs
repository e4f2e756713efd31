//! The connection side of client-side caching: writes the invalidations in its inbox to the output,
//! between replies.

use std::sync::Arc;

use ringfort_core::tracking::{BACKLOG_BYTES_MAX, ConnectionAddress, Inbox};
use ringfort_resp::{Protocol, Reply};

use crate::connection::peer_handler::Peers;
use crate::connection::session::ReplyMode;
use crate::connection::state::{Connection, Wait};

/// The state of client-side caching invalidations for a connection that has enabled CLIENT TRACKING
/// or is a redirect target.
pub(crate) struct Invalidations {
    inbox: Arc<Inbox>,
    /// The offset in the pending output after the last invalidate-all message that replaced
    /// individual invalidations for a slow tracking client. `None` if there is none.
    collapsed_at: Option<usize>,
    /// Whether the pending output contains invalidations.
    is_waiting: bool,
    /// Whether the output in flight does.
    is_sending: bool,
}

impl<R: Peers> Connection<R> {
    #[inline]
    pub fn inbox(&self) -> Option<&Arc<Inbox>> {
        self.invalidations().map(|invalidations| &invalidations.inbox)
    }

    /// Returns the connection's inbox for client tracking invalidations, creating it if necessary.
    /// `worker` serves the connection.
    pub(crate) fn open_inbox(&mut self, worker: usize) -> Arc<Inbox> {
        let address = ConnectionAddress { worker, client: self.id() };
        let new = || Invalidations {
            inbox: Arc::new(Inbox::new(address)),
            collapsed_at: None,
            is_waiting: false,
            is_sending: false,
        };
        Arc::clone(&self.invalidations_mut().get_or_insert_with(|| Box::new(new())).inbox)
    }

    /// Writes pending client tracking invalidations ahead of the next reply. The role calls this
    /// after locking a command's keys and before running it. Does nothing if replies are off,
    /// because the output would be discarded; `dispatch` has written them then.
    #[inline]
    pub fn invalidate_before_reply(&mut self) {
        if self.has_pending_invalidations() && self.session().reply_mode == ReplyMode::On {
            self.write_pending_invalidations();
        }
    }

    /// Holds back later client tracking invalidations until the pending reply is written; see
    /// [`Inbox::hold`].
    pub fn hold_invalidations(&self) {
        if let Some(inbox) = self.inbox() {
            inbox.hold();
        }
    }

    /// Writes the connection's pending client tracking invalidations to its output, except those
    /// held back until a running command replies.
    #[inline]
    pub(crate) fn write_invalidations(&mut self) {
        if self.has_pending_invalidations() {
            self.write_pending_invalidations();
        }
    }

    #[inline]
    fn has_pending_invalidations(&self) -> bool {
        self.inbox().is_some_and(|inbox| inbox.has_news())
    }

    #[cold]
    fn write_pending_invalidations(&mut self) {
        // Leave a closing connection's invalidations in its inbox, so that clients that redirect to
        // it learn of their loss.
        if self.is_closing() || self.is_mid_reply() {
            return;
        }
        let Some(inbox) = self.inbox() else { return };
        let mut notices =
            if self.wait() == Wait::Task { inbox.take_due() } else { inbox.take_all() };
        // A replica would mistake invalidations for part of its stream.
        if notices.is_empty() || !self.kind().is_client() {
            return;
        }
        self.session_mut().note_broken_redirect(&notices);
        let waiting_bytes = self.waiting_output_bytes();
        // An unsent flush message with no reply after it already covers these invalidations.
        if self
            .invalidations()
            .is_some_and(|invalidations| invalidations.collapsed_at == Some(waiting_bytes))
        {
            return;
        }
        let is_too_slow =
            self.sending_bytes() + waiting_bytes + notices.bytes() > BACKLOG_BYTES_MAX;
        if is_too_slow {
            notices.collapse();
        }
        let mut messages = Vec::new();
        let session = self.session();
        let user = session.restricted_user().map(Arc::as_ref);
        let mut reply = Reply::new(&mut messages, session.protocol);
        notices.write(&mut reply, user, session.is_subscriber_only());
        match self.session().protocol {
            // In RESP2 they are channel messages, which must not precede the confirmation of
            // SUBSCRIBE.
            Protocol::Resp2 => self.push_buffer().extend(messages),
            Protocol::Resp3 => self.reply_buffer().extend(messages),
        }
        let end = self.waiting_output_bytes();
        if end > waiting_bytes
            && let Some(invalidations) = self.invalidations_mut()
        {
            invalidations.collapsed_at = is_too_slow.then_some(end);
            invalidations.is_waiting = true;
        }
    }
}

impl Invalidations {
    /// Records that the pending output is now being sent.
    pub fn note_send(&mut self) {
        self.collapsed_at = None;
        self.is_sending = std::mem::take(&mut self.is_waiting);
    }

    /// Returns whether the output in flight contains invalidations.
    pub fn is_sending(&self) -> bool {
        self.is_sending
    }

    /// Returns whether any output that the client has not received contains invalidations.
    pub fn are_unsent(&self) -> bool {
        self.is_waiting || self.is_sending
    }

    pub fn note_sent(&mut self) {
        self.is_sending = false;
    }
}
