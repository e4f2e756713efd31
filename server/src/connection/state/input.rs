//! A connection's input, and the waits that suspend it.

use ringfort_net::Sockets;
use ringfort_resp::Parser;

use super::{Connection, Unblock, Wait};
use crate::connection::input_buffer::InputBuffer;
use crate::connection::peer_handler::Peers;

/// The length of an incomplete command from which it is cheaper to read its last argument with an
/// extra system call than to copy it from receive buffers.
const LONG_INPUT_BYTES_MIN: usize = 32 << 10;

impl<R: Peers> Connection<R> {
    /// Whether newly received commands can run at once, without being buffered.
    #[inline]
    pub fn is_ready_for_input(&self) -> bool {
        self.wait == Wait::None && self.input.is_empty() && !self.is_closing
    }

    /// Appends received bytes to the input that has yet to run.
    pub fn keep_input(&mut self, data: &[u8]) {
        self.reserve_input(data.len());
        self.input.keep(data);
    }

    /// Whether the connection is in the middle of an argument that is best received with
    /// [`Connection::receive_long_argument`].
    ///
    /// Read that way, a command longer than the query buffer limit, `bytes_max`, could arrive whole
    /// and run before the limit is checked. Such a command is therefore excluded.
    #[inline]
    pub(crate) fn awaits_long_argument(&self, bytes_max: usize) -> bool {
        let wanted = self.parser.wanted();
        (LONG_INPUT_BYTES_MIN..=bytes_max).contains(&wanted)
            && wanted > self.input.len()
            && self.wait == Wait::None
            && !self.is_closing
    }

    /// Receives what the socket already has of a long argument, straight into the input buffer.
    /// Returns the number of bytes.
    pub(crate) fn receive_long_argument(&mut self, sockets: &mut Sockets) -> usize {
        self.reserve_input(1);
        let bytes = sockets.receive_into(self.slot, self.input.bytes_mut());
        self.long_input_bytes = self.input.len().try_into().unwrap_or(u32::MAX);
        bytes
    }

    fn reserve_input(&mut self, bytes: usize) {
        if self.parser.wanted() >= self.input.len() + bytes {
            self.input.reserve_for(
                self.parser.expected_bytes(),
                bytes,
                self.long_input_bytes as usize,
            );
        }
    }

    #[inline]
    pub fn input(&self) -> &InputBuffer {
        &self.input
    }

    #[inline]
    pub(crate) fn input_mut(&mut self) -> &mut InputBuffer {
        &mut self.input
    }

    #[inline]
    pub fn parser(&self) -> &Parser {
        &self.parser
    }

    #[inline]
    pub fn parser_mut(&mut self) -> &mut Parser {
        &mut self.parser
    }

    /// Removes the first `bytes` of the input, whole commands that the role runs by other means,
    /// and passes them to `each`.
    pub fn consume_input(&mut self, bytes: usize, each: impl FnOnce(&mut Self, &[u8])) {
        let mut input = std::mem::take(&mut self.input);
        each(self, &input[..bytes]);
        input.has_run(bytes);
        self.input = input;
        self.parser.restart();
    }

    #[inline]
    pub fn wait(&self) -> Wait {
        self.wait
    }

    #[inline]
    pub fn set_wait(&mut self, wait: Wait) {
        self.wait = wait;
    }

    /// Whether the connection can make progress as soon as its client sends or reads.
    #[inline]
    pub(crate) fn waits_only_for_client(&self) -> bool {
        matches!(self.wait, Wait::None | Wait::Output) || self.is_mid_reply
    }

    /// Ends the wait for a task.
    pub(crate) fn end_task(&mut self) {
        self.wait = Wait::None;
        self.follows_task = !self.input.is_empty();
    }

    /// Returns whether the next command is the first that has waited behind a task.
    #[inline]
    pub(crate) fn take_follows_task(&mut self) -> bool {
        std::mem::take(&mut self.follows_task)
    }

    #[inline]
    pub fn is_receiving_paused(&self) -> bool {
        self.is_receiving_paused
    }

    /// Pauses or resumes receiving from the socket.
    #[inline]
    pub fn pause_receiving(&mut self, sockets: &mut Sockets, pauses: bool) {
        if pauses != self.is_receiving_paused {
            self.is_receiving_paused = pauses;
            if pauses { sockets.pause(self.slot) } else { sockets.resume(self.slot) }
        }
    }

    #[inline]
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(crate) fn note_end_of_input(&mut self) {
        self.has_ended = true;
    }

    #[inline]
    pub fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// Runs no more commands, and closes the connection once its output has been sent.
    pub fn close_after_reply(&mut self) {
        self.is_closing = true;
    }

    /// Returns the one-shot wait that CLIENT UNBLOCK would complete, while the client is blocked.
    pub fn blocked_on(&self) -> Option<u64> {
        self.blocked_on.map(u64::from)
    }

    pub fn block_on(&mut self, call: u64) {
        self.blocked_on = Some(call.try_into().expect("no call has the number 0"));
    }

    /// Ends the client's blocked state. Returns its one-shot wait, if it was blocked.
    pub fn end_blocking(&mut self) -> Option<u64> {
        self.blocked_on.take().map(u64::from)
    }

    /// Like [`Connection::end_blocking`], but ends the wait early, and records `how` for the reply.
    #[must_use = "the caller completes the wait"]
    pub fn unblock(&mut self, how: Unblock) -> Option<u64> {
        self.end_blocking().inspect(|_| self.unblocked = Some(how))
    }

    /// Returns how the last wait was ended by [`Connection::unblock`], if it was.
    pub fn take_unblocked(&mut self) -> Option<Unblock> {
        self.unblocked.take()
    }
}
