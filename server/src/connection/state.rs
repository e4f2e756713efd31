//! One connection: its session, its unprocessed input and its output.
//!
//! A connection is a state machine in its worker's event loop, not a task. Replies are sent in
//! command order.

mod portable;

use std::num::NonZeroU64;

use bytes::Bytes;
pub(crate) use portable::PortableClient;
use ringfort_core::clients::pubsub::Subscriber;
use ringfort_net::{ConnectionSlot, Sockets, Token};
use ringfort_resp::{INSERTED_BYTES_MIN, Insertions, Parser, Reply};

use crate::connection::id::ConnectionId;
use crate::connection::input_buffer::InputBuffer;
use crate::connection::invalidations::Invalidations;
use crate::connection::kind::ConnectionKind;
use crate::connection::peer_handler::{Peers, PendingReplies};
use crate::connection::session::{ReplyMode, Session};
use crate::support::activity::{Activity, ConnectionActivity};

/// The length of an incomplete command from which it is cheaper to read its last argument with an
/// extra system call than to copy it from receive buffers.
const LONG_INPUT_BYTES_MIN: usize = 32 << 10;

/// The reason why a connection's input is not being processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The connection is not waiting.
    None,
    /// The connection waits for the replies to its commands that were forwarded to other nodes.
    Remote,
    /// The connection's next command needs a stripe lock that is not available.
    Stripes,
    /// The connection waits for the async task that is running its last command.
    Task,
    /// The connection's next command waits for a pause to end, such as that of CLIENT PAUSE.
    Paused,
    /// The connection runs no commands because its client is not reading its replies fast enough.
    Output,
    /// The connection waits because of backpressure, such as a full mailbox of another worker or a
    /// lagging slot migration.
    Backlog,
    /// The connection has used up its time for this event loop iteration.
    NextIteration,
}

/// How a blocked client is unblocked early, by CLIENT UNBLOCK or by the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unblock {
    /// The blocked client gets the same reply as if it had timed out.
    Timeout,
    Error,
    /// The client is unblocked because the node became a replica.
    RoleChanged,
}

/// Rarely used parts are boxed, to keep a data node's connection within mimalloc's size class of 448
/// bytes.
pub struct Connection<R: Peers> {
    /// The client ID.
    id: u64,
    /// Identifies the connection on its worker. Later connections never get the same token.
    token: Token,
    slot: ConnectionSlot,
    session: Session,
    parser: Parser,
    /// Input that was received but has not run yet.
    input: InputBuffer,
    /// The length of the input after the last direct read of a long argument.
    long_input_bytes: usize,
    /// The connection's output buffer: the bytes for its next send.
    output: Vec<u8>,
    /// The long strings that `output` leaves out.
    insertions: Option<Box<Insertions>>,
    pending_replies: R::PendingReplies,
    /// Pushes held back until a reply is written, so that a subscription is confirmed before its
    /// first message.
    #[expect(clippy::box_collection, reason = "most connections never hold any")]
    held_pushes: Option<Box<Vec<u8>>>,
    invalidations: Option<Box<Invalidations>>,
    wait: Wait,
    /// Whether a task has ended while further input was waiting.
    follows_task: bool,
    /// Whether a task's reply is being sent in parts, between which nothing else may come.
    is_mid_reply: bool,
    /// The number of bytes in the send in flight, or 0 if there is none.
    sending_bytes: usize,
    is_sending: bool,
    /// Whether the connection is scheduled for the output flush at the end of the event loop
    /// iteration.
    is_dirty: bool,
    /// The connection closes once all output has been sent.
    is_closing: bool,
    /// The peer has shut down its sending side. Close once all its commands are answered.
    has_ended: bool,
    is_receiving_paused: bool,
    /// The client has connected to its worker's own port, so it never moves to another worker.
    is_bound: bool,
    /// The peer's address, whose length is `peer_bytes`, followed by the local one.
    addresses: Box<str>,
    peer_bytes: u16,
    file: i32,
    /// When the connection was created, in monotonic milliseconds.
    created_ms: u64,
    /// When the peer last sent something or, if it is a client, received something, in monotonic
    /// milliseconds.
    active_ms: u64,
    /// A number that changes whenever the peer receives more output, as last read from
    /// [`Sockets::send_progress`](ringfort_net::Sockets::send_progress).
    send_progress: u64,
    activity: ConnectionActivity,
    /// Whether the output is over the soft `client-output-buffer-limit`, and if so, since when.
    is_over_soft_limit: bool,
    over_soft_limit_since_ms: u64,
    last_command: &'static str,
    kind: ConnectionKind<R>,
    /// Whether the connection became a replica with PSYNC, and not with SYNC.
    has_used_psync: bool,
    /// While the client is blocked, the ID of the one-shot wait that CLIENT UNBLOCK completes.
    /// `unblocked` records how the wait was ended.
    blocked_on: Option<NonZeroU64>,
    unblocked: Option<Unblock>,
    /// The client has run a write that WAIT can wait for.
    has_written: bool,
    /// The pending output may acknowledge a write by this client, so it may have to wait for the
    /// AOF. For transactions and scripts, the role sets this.
    acknowledges_writes: bool,
    /// The connection's memory use when it was last measured for `maxmemory-clients`.
    measured_bytes: usize,
    /// This connection's part of [`Connections::deferred_input_bytes`].
    ///
    /// [`Connections::deferred_input_bytes`]: super::table::Connections::deferred_input_bytes
    deferred_input_bytes: usize,
    /// The number of times that a command was dispatched, and how many of them were in vain.
    commands: u64,
    retries: u64,
    input_bytes: u64,
    /// The bytes of completed sends.
    output_bytes: u64,
}

impl<R: Peers> Connection<R> {
    #[expect(clippy::too_many_arguments, reason = "there is one caller, which names each argument")]
    pub(crate) fn new(
        id: u64,
        token: Token,
        slot: ConnectionSlot,
        session: Session,
        file: i32,
        peer: String,
        local: String,
        now_ms: u64,
    ) -> Self {
        Connection {
            id,
            token,
            slot,
            session,
            parser: Parser::default(),
            input: InputBuffer::default(),
            long_input_bytes: 0,
            output: Vec::new(),
            insertions: None,
            pending_replies: Default::default(),
            held_pushes: None,
            invalidations: None,
            wait: Wait::None,
            follows_task: false,
            is_mid_reply: false,
            sending_bytes: 0,
            is_sending: false,
            is_dirty: false,
            is_closing: false,
            has_ended: false,
            is_receiving_paused: false,
            is_bound: false,
            peer_bytes: peer.len().try_into().expect("a socket address is short"),
            addresses: [peer, local].concat().into(),
            file,
            created_ms: now_ms,
            active_ms: now_ms,
            send_progress: 0,
            activity: ConnectionActivity::default(),
            is_over_soft_limit: false,
            over_soft_limit_since_ms: 0,
            last_command: "NULL",
            kind: ConnectionKind::Client,
            has_used_psync: false,
            blocked_on: None,
            unblocked: None,
            has_written: false,
            acknowledges_writes: false,
            measured_bytes: 0,
            deferred_input_bytes: 0,
            commands: 0,
            retries: 0,
            input_bytes: 0,
            output_bytes: 0,
        }
    }

    /// Creates a connection without a socket.
    pub fn detached() -> Self {
        let (slot, session) = (ConnectionSlot::NONE, Session::default());
        Connection::new(1, Token(0), slot, session, -1, String::new(), String::new(), 0)
    }

    /// Returns the connection's index in the worker's connection table.
    pub fn index(&self) -> ConnectionId {
        ConnectionId(self.token.0 as u32)
    }

    /// Returns whether the client counts as blocked: it is paused, in a blocking command, or
    /// waiting for SHUTDOWN.
    pub fn is_blocked(&self) -> bool {
        let shuts_down = self.wait == Wait::Task && self.last_command == "shutdown";
        self.wait == Wait::Paused || self.blocked_on.is_some() || shuts_down
    }

    pub fn is_unix(&self) -> bool {
        self.peer().starts_with('/')
    }

    /// Returns whether the peer is on this machine, over loopback or a Unix socket.
    pub fn is_local(&self) -> bool {
        self.peer().starts_with("127.") || self.peer().starts_with("[::1]") || self.is_unix()
    }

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
    /// [`Connection::receive_long_argument`]. A command beyond the query buffer limit of
    /// `bytes_max` is not, because it could arrive at once and escape the limit.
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
        self.long_input_bytes = self.input.len();
        bytes
    }

    fn reserve_input(&mut self, bytes: usize) {
        if self.parser.wanted() >= self.input.len() + bytes {
            self.input.reserve_for(self.parser.expected_bytes(), bytes, self.long_input_bytes);
        }
    }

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

    /// Returns the total memory held by the connection, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let buffers = self.input.capacity() + self.output_memory_bytes();
        size_of_val(self) + buffers + self.session.memory_bytes()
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
        // The last byte is copied, because an empty buffer means that there is no output.
        let last = push.len() - 1;
        self.insertions.get_or_insert_default().push(self.output.len(), push.slice(..last));
        self.output.push(push[last]);
    }

    /// Whether the reply buffer is sent as it is. Otherwise it may be truncated or moved first.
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
    fn inserted_bytes(&self) -> usize {
        self.insertions.as_deref().map_or(0, Insertions::bytes)
    }
}

/// Identity and parts.
impl<R: Peers> Connection<R> {
    /// Returns the client ID.
    #[inline]
    pub fn id(&self) -> u64 {
        self.id
    }

    #[inline]
    pub fn token(&self) -> Token {
        self.token
    }

    #[inline]
    pub fn slot(&self) -> ConnectionSlot {
        self.slot
    }

    #[inline]
    pub fn file(&self) -> i32 {
        self.file
    }

    #[inline]
    pub fn peer(&self) -> &str {
        &self.addresses[..self.peer_bytes.into()]
    }

    #[inline]
    pub fn local(&self) -> &str {
        &self.addresses[self.peer_bytes.into()..]
    }

    #[inline]
    pub fn session(&self) -> &Session {
        &self.session
    }

    #[inline]
    pub fn session_mut(&mut self) -> &mut Session {
        &mut self.session
    }

    #[inline]
    pub fn kind(&self) -> &ConnectionKind<R> {
        &self.kind
    }

    #[inline]
    pub fn kind_mut(&mut self) -> &mut ConnectionKind<R> {
        &mut self.kind
    }

    #[inline]
    pub fn pending_replies(&self) -> &R::PendingReplies {
        &self.pending_replies
    }

    #[inline]
    pub fn pending_replies_mut(&mut self) -> &mut R::PendingReplies {
        &mut self.pending_replies
    }

    #[inline]
    pub(crate) fn invalidations(&self) -> Option<&Invalidations> {
        self.invalidations.as_deref()
    }

    #[inline]
    pub(crate) fn invalidations_mut(&mut self) -> &mut Option<Box<Invalidations>> {
        &mut self.invalidations
    }

    /// Returns the ID of this connection in the pub/sub subscription registries.
    pub fn subscriber(&self) -> Subscriber {
        Subscriber(self.token.0)
    }

    #[inline]
    pub fn is_subscriber(&self) -> bool {
        self.session.subscriptions + self.session.shard_subscriptions > 0
    }

    /// Turns a client into a replica that has sent `command`, which is `sync` or `psync`.
    pub fn become_replica(&mut self, command: &'static str) {
        self.kind.become_replica();
        self.has_used_psync = command == "psync";
    }

    #[inline]
    pub(crate) fn synced_by(&self) -> &'static str {
        if self.has_used_psync { "psync" } else { "sync" }
    }
}

/// Input, and the waits that suspend it.
impl<R: Peers> Connection<R> {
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

    /// Drops the input that has not run.
    pub fn discard_input(&mut self) {
        self.input.clear();
        self.parser.restart();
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
        (self.wait, self.follows_task) = (Wait::None, !self.input.is_empty());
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

    /// Like [`Connection::end_blocking`], before the client has got what it waits for.
    #[must_use = "the caller completes the wait"]
    pub fn unblock(&mut self, how: Unblock) -> Option<u64> {
        self.end_blocking().inspect(|_| self.unblocked = Some(how))
    }

    /// Returns how the last wait was ended by [`Connection::unblock`], if it was.
    pub fn take_unblocked(&mut self) -> Option<Unblock> {
        self.unblocked.take()
    }
}

/// Output.
impl<R: Peers> Connection<R> {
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

    /// Takes the long strings that the last reply in the reply buffer has left out.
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

    /// Takes the long strings that the output leaves out, when its send begins.
    #[inline]
    pub fn take_sent_insertions(&mut self) -> Option<Insertions> {
        self.insertions.take().map(|insertions| *insertions).filter(|it| !it.is_empty())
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
        self.is_sending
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
        (self.is_sending, self.sending_bytes) = (true, output.len() + self.inserted_bytes());
        if let Some(invalidations) = &mut self.invalidations {
            invalidations.note_send(output.capacity());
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
        self.is_sending = true;
    }

    /// Records that the send in flight has completed.
    #[inline]
    pub fn end_send(&mut self) {
        self.output_bytes += self.sending_bytes as u64;
        (self.is_sending, self.sending_bytes) = (false, 0);
        if let Some(invalidations) = &mut self.invalidations {
            invalidations.note_sent();
        }
    }

    pub(crate) fn is_over_soft_limit(&self) -> bool {
        self.is_over_soft_limit
    }

    /// Records whether the output is over the soft limit now, and returns for how long it has been.
    pub(crate) fn time_over_soft_limit_ms(&mut self, is_over: bool, now_ms: u64) -> u64 {
        if !(std::mem::replace(&mut self.is_over_soft_limit, is_over) && is_over) {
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

    /// Records that the client runs a command which WAIT must wait for if it `may_write`, and whose
    /// reply must wait for the AOF if it `writes`.
    #[inline]
    pub fn note_writes(&mut self, may_write: bool, writes: bool) {
        self.has_written |= may_write;
        self.acknowledges_writes |= writes;
    }
}

/// Activity and statistics.
impl<R: Peers> Connection<R> {
    #[inline]
    pub fn created_ms(&self) -> u64 {
        self.created_ms
    }

    #[inline]
    pub fn active_ms(&self) -> u64 {
        self.active_ms
    }

    #[inline]
    pub fn input_bytes(&self) -> u64 {
        self.input_bytes
    }

    pub(crate) fn output_bytes(&self) -> u64 {
        self.output_bytes
    }

    /// Returns the number of commands that have started. One that had to wait counts once.
    pub(crate) fn started_commands(&self) -> u64 {
        self.commands.saturating_sub(self.retries)
    }

    /// Records that the last command has to wait, and will be dispatched again.
    pub(crate) fn note_retry(&mut self) {
        self.retries += 1;
    }

    #[inline]
    pub fn last_command(&self) -> &'static str {
        self.last_command
    }

    #[inline]
    pub(crate) fn has_run_command(&self) -> bool {
        self.commands > 0
    }

    #[inline]
    pub(crate) fn note_command(&mut self, name: &'static str) {
        self.commands += 1;
        self.last_command = name;
    }

    #[inline]
    pub(crate) fn note_active(&mut self, now_ms: u64) {
        self.active_ms = now_ms;
    }

    #[inline]
    pub(crate) fn note_received(
        &mut self,
        bytes: usize,
        now_ms: u64,
        activity: &mut Activity,
        sockets: &mut Sockets,
    ) {
        self.input_bytes += bytes as u64;
        self.active_ms = now_ms;
        // A replica must keep up with its primary, whatever its clients do.
        if activity.note_received(&mut self.activity, bytes) && self.kind.is_client() {
            sockets.read_in_steps(self.slot);
        }
    }

    /// Counts the connection as active if its peer has received more of the send in flight.
    pub(crate) fn note_send_progress(&mut self, progress: u64, now_ms: u64) {
        if std::mem::replace(&mut self.send_progress, progress) != progress {
            self.active_ms = now_ms;
        }
    }

    #[inline]
    pub(crate) fn measured_bytes(&self) -> usize {
        self.measured_bytes
    }

    pub(crate) fn set_measured_bytes(&mut self, bytes: usize) {
        self.measured_bytes = bytes;
    }

    /// Returns the previous value.
    pub(crate) fn replace_deferred_input_bytes(&mut self, bytes: usize) -> usize {
        std::mem::replace(&mut self.deferred_input_bytes, bytes)
    }
}
