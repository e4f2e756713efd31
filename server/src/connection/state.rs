//! One connection: its session, its unprocessed input and its output.
//!
//! A connection is a state machine in its worker's event loop, not a task. Replies are sent in
//! command order.

mod input;
mod output;
mod portable;
mod statistics;

use std::num::NonZeroU64;

pub(crate) use portable::PortableClient;
use ringfort_commands::table::NodeCommand;
use ringfort_core::clients::pubsub::Subscriber;
use ringfort_net::{ConnectionSlot, Token};
use ringfort_resp::{Insertions, Parser};
pub use statistics::Charge;
pub(crate) use statistics::LastCommand;

use crate::connection::id::ConnectionId;
use crate::connection::input_buffer::InputBuffer;
use crate::connection::invalidations::Invalidations;
use crate::connection::kind::ConnectionKind;
use crate::connection::peer_handler::Peers;
use crate::connection::session::Session;
use crate::stats::waits::WaitCause;
use crate::support::activity::ConnectionActivity;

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
    /// The connection's next command is a long read, and waits for a permit to compute.
    Executor,
    /// The connection's next command needs values that are being read from the tier.
    Disk,
    /// The connection has used up its time for this event loop iteration.
    NextIteration,
}

impl Wait {
    /// Returns what a command that has yet to start is waiting for. A proxy's wait for its backends
    /// is measured for each reply instead.
    pub(crate) fn cause(self) -> Option<WaitCause> {
        match self {
            Wait::Stripes => Some(WaitCause::Lock),
            Wait::Executor => Some(WaitCause::Thread),
            Wait::Disk => Some(WaitCause::Tier),
            Wait::Backlog => Some(WaitCause::Throttle),
            Wait::Paused => Some(WaitCause::Hold),
            Wait::None | Wait::Remote | Wait::Task | Wait::Output | Wait::NextIteration => None,
        }
    }

    /// Returns whether the server has postponed the connection's input for its own reasons, and not
    /// because of the client or its command.
    pub(crate) fn defers_input(self) -> bool {
        match self {
            Wait::Stripes | Wait::Backlog | Wait::Executor | Wait::Disk | Wait::NextIteration => {
                true
            }
            Wait::None | Wait::Remote | Wait::Task | Wait::Paused | Wait::Output => false,
        }
    }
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendState {
    Idle,
    InFlight,
    /// The role has held the send back, until its writes are durable.
    Held,
}

/// A socket's session, buffers and counters.
///
/// Rarely used parts are boxed, to keep a data node's connection within mimalloc's size class of
/// 448 bytes.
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
    long_input_bytes: u32,
    /// The connection's output buffer: the bytes for its next send.
    output: Vec<u8>,
    /// Long strings that belong at certain offsets of `output`. They are sent by reference, to
    /// avoid copying them.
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
    /// Whether a task's reply is being sent in parts. Other output between two parts would corrupt
    /// the reply, so it must wait.
    is_mid_reply: bool,
    /// The number of bytes in the send in flight, or 0 if there is none.
    sending_bytes: usize,
    send: SendState,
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
    last_command: LastCommand,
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
    /// The last [`Connection::charge`] that was added to its worker's sum. To keep a connection
    /// small, these two fields and `sending_capacity` saturate at 4 GiB.
    charged_own_bytes: u32,
    charged_referenced_bytes: u32,
    /// The capacity of the buffer that is being sent.
    sending_capacity: u32,
    /// The number of times that a command was dispatched. `retries` counts the dispatches after
    /// which the command had to wait and be dispatched again.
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
            send: SendState::Idle,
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
            last_command: LastCommand::None,
            kind: ConnectionKind::Client,
            has_used_psync: false,
            blocked_on: None,
            unblocked: None,
            has_written: false,
            acknowledges_writes: false,
            measured_bytes: 0,
            charged_own_bytes: 0,
            charged_referenced_bytes: 0,
            sending_capacity: 0,
            commands: 0,
            retries: 0,
            input_bytes: 0,
            output_bytes: 0,
        }
    }

    /// Creates a connection without a socket.
    pub fn detached() -> Self {
        let slot = ConnectionSlot::NONE;
        let session = Session::default();
        Connection::new(1, Token(0), slot, session, -1, String::new(), String::new(), 0)
    }

    /// Returns the connection's index in the worker's connection table.
    pub fn index(&self) -> ConnectionId {
        ConnectionId(self.token.0 as u32)
    }

    /// Returns whether the client counts as blocked: it is paused, in a blocking command, or
    /// waiting for SHUTDOWN.
    pub fn is_blocked(&self) -> bool {
        let shuts_down = self.wait == Wait::Task && self.last_command.is(NodeCommand::Shutdown);
        self.wait == Wait::Paused || self.blocked_on.is_some() || shuts_down
    }

    pub(crate) fn is_blocked_on_keys(&self) -> bool {
        let command = self.last_command;
        let waits_for_log = command.is(NodeCommand::Wait) || command.is(NodeCommand::Waitaof);
        self.blocked_on.is_some() && !waits_for_log
    }

    pub fn is_unix(&self) -> bool {
        self.peer().starts_with('/')
    }

    /// Returns whether the peer is on this machine, over loopback or a Unix socket.
    pub fn is_local(&self) -> bool {
        self.peer().starts_with("127.") || self.peer().starts_with("[::1]") || self.is_unix()
    }

    /// Returns the total memory held by the connection, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let buffers = self.input.capacity() + self.output_memory_bytes();
        size_of_val(self) + buffers + self.session.memory_bytes()
    }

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

    /// Returns the command with which the connection became a replica, for ACL checks.
    #[inline]
    pub(crate) fn synced_by(&self) -> &'static str {
        if self.has_used_psync { "psync" } else { "sync" }
    }
}
