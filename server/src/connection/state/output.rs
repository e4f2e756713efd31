//! A connection's output: replies, pushes, and the send in flight.

use bytes::Bytes;
use ringfort_resp::{INSERTED_BYTES_MIN, Insertions, Reply};

use super::{Connection, SendState, Wait};
use crate::connection::kind::ConnectionKind;
use crate::connection::peer_handler::{Peers, PendingReplies};
use crate::connection::session::ReplyMode;

impl<R: Peers> Connection<R> {
    /// Returns whether the reply to the command that has just finished should be sent, and ends a
    /// CLIENT REPLY SKIP.
    pub fn take_wants_reply(&mut self) -> bool {
        match self.session.reply_mode {
            ReplyMode::On | ReplyMode::Skip => true,
            ReplyMode::Off => false,
            ReplyMode::Skipping => {
                self.session.reply_mode = ReplyMode::On;
                false
            }
        }
    }

    /// Returns the memory held by output that the client has not yet received, in bytes.
    pub fn output_memory_bytes(&self) -> usize {
        let held = self.held_pushes.as_deref().map_or(0, Vec::capacity);
        let waiting = self.output.capacity() + self.inserted_bytes();
        waiting + self.sending_bytes + held + self.pending_replies.memory_bytes()
    }

    /// Returns the buffer for the reply of a command that runs locally now: the connection's
    /// output, or a queue entry behind any pending replies from other nodes.
    #[inline]
    pub fn reply_buffer(&mut self) -> &mut Vec<u8> {
        self.pending_replies.buffer().unwrap_or(&mut self.output)
    }

    /// Returns the buffer for an out-of-band push, such as a pub/sub message: the reply buffer, or
    /// a separate one while pushes are held back.
    pub fn push_buffer(&mut self) -> &mut Vec<u8> {
        if self.held_pushes.is_none() {
            return self.reply_buffer();
        }
        self.held_pushes.as_mut().expect("checked above")
    }

    /// Appends a push that other connections get too. A long one is sent by reference.
    #[inline]
    pub(crate) fn push_shared(&mut self, push: &Bytes) {
        if push.len() < INSERTED_BYTES_MIN || self.held_pushes.is_some() || !self.takes_insertions()
        {
            return self.push_buffer().extend_from_slice(push);
        }
        // An empty buffer would be mistaken for having no output, so the last byte is copied into
        // it.
        let last = push.len() - 1;
        self.insertions.get_or_insert_default().push(self.output.len(), push.slice(..last));
        self.output.push(push[last]);
    }

    /// Returns whether long strings may be sent by reference. Their offsets would become wrong if
    /// the reply buffer were truncated or moved before it is sent.
    fn takes_insertions(&self) -> bool {
        self.kind.is_client()
            && self.session.reply_mode == ReplyMode::On
            && self.pending_replies.count() == 0
    }

    /// Holds back a subscriber's pushes until the current command has replied, because the command
    /// may publish to its own client.
    pub fn hold_pushes(&mut self) {
        if self.is_subscriber() {
            self.hold_future_pushes();
        }
    }

    /// Like [`Connection::hold_pushes`], for a client that is about to subscribe.
    pub fn hold_future_pushes(&mut self) {
        self.held_pushes.get_or_insert_default();
    }

    /// Appends the pub/sub messages that were held back to the output, and stops holding them. Call
    /// this after writing the reply that they waited for.
    pub fn release_pushes(&mut self) {
        if let Some(held) = self.held_pushes.take() {
            self.reply_buffer().extend_from_slice(&held);
        }
    }

    /// Returns the bytes of output and queued replies that wait to be sent, excluding any send in
    /// flight.
    #[inline]
    pub fn waiting_output_bytes(&self) -> usize {
        self.unsent_output_bytes() + self.pending_replies.bytes()
    }

    /// Returns the length of the next send.
    #[inline]
    pub fn unsent_output_bytes(&self) -> usize {
        self.output.len() + self.inserted_bytes()
    }

    #[inline]
    pub(super) fn inserted_bytes(&self) -> usize {
        self.insertions.as_deref().map_or(0, Insertions::bytes)
    }

    /// Returns the bytes for the next send.
    #[inline]
    pub fn output(&self) -> &[u8] {
        &self.output
    }

    #[inline]
    pub fn output_mut(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    #[inline]
    pub(crate) fn output_capacity(&self) -> usize {
        self.output.capacity()
    }

    /// Takes over the long strings that the last reply refers to instead of containing them. They
    /// are copied into the reply buffer if they cannot be sent by reference.
    #[cold]
    pub fn take_insertions(&mut self, insertions: &mut Insertions) {
        if self.takes_insertions() {
            self.insertions.get_or_insert_default().append(insertions);
        } else {
            std::mem::take(insertions).copy_into(self.reply_buffer());
        }
    }

    /// Drops the output that is not being sent yet.
    pub fn discard_output(&mut self) {
        self.output.clear();
        self.insertions = None;
    }

    /// Takes the long strings that are to be sent by reference, when the output's send begins.
    #[inline]
    pub fn take_sent_insertions(&mut self) -> Option<Insertions> {
        self.insertions
            .take()
            .map(|insertions| *insertions)
            .filter(|insertions| !insertions.is_empty())
    }

    /// Returns the kind and the output together, for a link that writes its own protocol.
    #[inline]
    pub fn kind_and_output(&mut self) -> (&mut ConnectionKind<R>, &mut Vec<u8>) {
        (&mut self.kind, &mut self.output)
    }

    /// Returns the pending replies with the output, to which they move when they are complete.
    #[inline]
    pub fn pending_replies_and_output(&mut self) -> (&mut R::PendingReplies, &mut Vec<u8>) {
        (&mut self.pending_replies, &mut self.output)
    }

    /// Returns a writer for the next reply.
    #[inline]
    pub fn reply(&mut self) -> Reply<'_> {
        let protocol = self.session.protocol;
        Reply::new(self.reply_buffer(), protocol)
    }

    /// Sets whether the connection is in its table's flush list, and returns the previous value.
    #[inline]
    pub(crate) fn set_dirty(&mut self, is_dirty: bool) -> bool {
        std::mem::replace(&mut self.is_dirty, is_dirty)
    }

    #[inline]
    pub fn is_sending(&self) -> bool {
        self.send != SendState::Idle
    }

    /// Whether the output may begin or end in the middle of a reply.
    pub fn is_mid_reply(&self) -> bool {
        self.is_mid_reply
    }

    pub(crate) fn set_mid_reply(&mut self, is_mid_reply: bool) {
        self.is_mid_reply = is_mid_reply;
    }

    #[inline]
    pub fn sending_bytes(&self) -> usize {
        self.sending_bytes
    }

    /// Takes the output for a send, and returns whether it may acknowledge a write.
    #[inline]
    pub(crate) fn begin_send(&mut self) -> (Vec<u8>, bool) {
        let output = std::mem::take(&mut self.output);
        self.send = SendState::InFlight;
        self.sending_bytes = output.len() + self.inserted_bytes();
        self.sending_capacity = u32::try_from(output.capacity()).unwrap_or(u32::MAX);
        if let Some(invalidations) = &mut self.invalidations {
            invalidations.note_send();
        }
        let acknowledges_writes = self.acknowledges_writes;
        if acknowledges_writes {
            // Replies that are still outstanding may acknowledge further writes.
            self.acknowledges_writes = self.wait == Wait::Task || self.pending_replies.count() > 0;
        }
        (output, acknowledges_writes)
    }

    /// Records that `bytes` of output have been handed to the driver.
    #[inline]
    pub(crate) fn note_submitted(&mut self, bytes: usize) {
        self.sending_bytes = bytes;
    }

    /// Records that the role has started a vectored send itself.
    pub fn begin_own_send(&mut self) {
        self.send = SendState::InFlight;
    }

    /// Records that the send in flight has completed.
    #[inline]
    pub fn end_send(&mut self) {
        self.output_bytes += self.sending_bytes as u64;
        self.send = SendState::Idle;
        self.sending_bytes = 0;
        self.sending_capacity = 0;
        if let Some(invalidations) = &mut self.invalidations {
            invalidations.note_sent();
        }
    }

    pub(crate) fn is_over_soft_limit(&self) -> bool {
        self.is_over_soft_limit
    }

    /// Records whether the output is over the soft limit now, and returns for how long it has been.
    pub(crate) fn time_over_soft_limit_ms(&mut self, is_over: bool, now_ms: u64) -> u64 {
        let was_over = std::mem::replace(&mut self.is_over_soft_limit, is_over);
        if !(was_over && is_over) {
            self.over_soft_limit_since_ms = now_ms;
        }
        now_ms - self.over_soft_limit_since_ms
    }

    #[inline]
    pub fn has_written(&self) -> bool {
        self.has_written
    }

    /// Returns whether the unsent or upcoming replies may acknowledge a write.
    pub fn acknowledges_writes(&self) -> bool {
        self.acknowledges_writes
    }

    pub(crate) fn note_send_held(&mut self) {
        self.send = SendState::Held;
    }

    /// Returns whether the client may have made a write that is not acknowledged yet.
    pub fn awaits_acknowledgement(&self) -> bool {
        self.acknowledges_writes || self.send == SendState::Held
    }

    /// Records that the client runs a command. If it `may_write`, a later WAIT must cover it. If it
    /// `writes`, or may reveal a write that is not synced yet, its reply must wait for the AOF.
    #[inline]
    pub fn note_writes(&mut self, may_write: bool, writes: bool) {
        self.has_written |= may_write;
        self.acknowledges_writes |= writes;
    }
}
