//! One connection: its session, its unprocessed input and its output.
//!
//! A connection is a state machine in its worker's event loop, not a task. Replies are sent in
//! command order.

use ringfort_core::clients::session::{ReplyMode, Session};
use ringfort_core::resp::Parser;
use ringfort_net::{ConnectionSlot, Token};

use crate::input_buffer::InputBuffer;
use crate::outgoing::Peer;
use crate::peer_handler::{PeerHandler, PendingReplies};
use crate::tracking::Invalidations;

/// Identifies a connection among the open ones of its worker. A later connection may get the same
/// ID, so anything that can outlive the connection keeps its generation or [`Token`] too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionId(pub(crate) u32);

impl ConnectionId {
    /// Returns a small number, for spreading connections over some resource.
    pub fn number(self) -> usize {
        self.0 as usize
    }
}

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

/// The kind of a connection, with the state specific to that kind.
pub enum ConnectionKind<R: PeerHandler> {
    /// A client, whose commands are run and answered.
    Client,
    /// A client that has announced itself as a replica (REPLCONF). Its commands are still run and
    /// answered.
    Announced(Box<R::Replica>),
    /// A replica of this node. It receives the replication stream instead of replies.
    Replica(Box<R::Replica>),
    /// A link, whose bytes the role reads and writes itself: to the primary, on the cluster bus, or
    /// from a sentinel or proxy.
    Link(Box<R::Link>),
    /// An outgoing connection on which this process is the client of another server; see
    /// [`crate::outgoing`].
    Peer(Box<Peer>),
}

impl<R: PeerHandler> ConnectionKind<R> {
    #[inline]
    pub fn is_replica(&self) -> bool {
        matches!(self, ConnectionKind::Replica(_))
    }

    #[inline]
    pub fn is_peer(&self) -> bool {
        matches!(self, ConnectionKind::Peer(_))
    }

    /// Returns whether the peer is a client, which expects replies to its commands.
    #[inline]
    pub fn is_client(&self) -> bool {
        matches!(self, ConnectionKind::Client | ConnectionKind::Announced(_))
    }

    pub fn link(&self) -> Option<&R::Link> {
        match self {
            ConnectionKind::Link(link) => Some(link),
            _ => None,
        }
    }

    pub fn link_mut(&mut self) -> Option<&mut R::Link> {
        match self {
            ConnectionKind::Link(link) => Some(link),
            _ => None,
        }
    }

    pub fn replica(&self) -> Option<&R::Replica> {
        match self {
            ConnectionKind::Replica(replica) => Some(replica),
            _ => None,
        }
    }

    pub fn replica_mut(&mut self) -> Option<&mut R::Replica> {
        match self {
            ConnectionKind::Replica(replica) => Some(replica),
            _ => None,
        }
    }

    /// Turns a replica back into a plain client and returns its replica state. Returns `None` for
    /// other connections.
    pub fn take_replica(&mut self) -> Option<Box<R::Replica>> {
        match std::mem::replace(self, ConnectionKind::Client) {
            ConnectionKind::Replica(replica) => Some(replica),
            other => {
                *self = other;
                None
            }
        }
    }

    /// Turns an internal link, such as the one to the primary, into a plain client and returns its
    /// link state. Returns `None` for other connections.
    pub fn take_link(&mut self) -> Option<Box<R::Link>> {
        match std::mem::replace(self, ConnectionKind::Client) {
            ConnectionKind::Link(link) => Some(link),
            other => {
                *self = other;
                None
            }
        }
    }

    /// Returns the replica state that a client builds up with REPLCONF, creating it on first use.
    /// Returns `None` if the connection is not a client.
    pub fn announced(&mut self) -> Option<&mut R::Replica> {
        if matches!(self, ConnectionKind::Client) {
            *self = ConnectionKind::Announced(Box::default());
        }
        match self {
            ConnectionKind::Announced(replica) => Some(replica),
            _ => None,
        }
    }

    /// Turns a client into a replica, keeping what it announced with REPLCONF.
    pub fn become_replica(&mut self) {
        if let ConnectionKind::Client | ConnectionKind::Announced(_) = self {
            *self = match std::mem::replace(self, ConnectionKind::Client) {
                ConnectionKind::Announced(replica) => ConnectionKind::Replica(replica),
                _ => ConnectionKind::Replica(Box::default()),
            };
        }
    }
}

pub struct Connection<R: PeerHandler> {
    /// The client ID.
    pub id: u64,
    /// Identifies the connection on its worker. Later connections never get the same token.
    pub token: Token,
    pub slot: ConnectionSlot,
    pub session: Session,
    pub parser: Parser,
    /// Input that was received but has not run yet.
    pub input: InputBuffer,
    /// The connection's output buffer: the bytes for its next send.
    pub output: Vec<u8>,
    pub pending_replies: R::PendingReplies,
    /// Pushes held back until a reply is written, so that a subscription is confirmed before its
    /// first message.
    pub held_pushes: Option<Vec<u8>>,
    pub(crate) invalidations: Option<Invalidations>,
    pub wait: Wait,
    /// The number of bytes in the send in flight, or 0 if there is none.
    pub sending_bytes: usize,
    pub is_sending: bool,
    /// Whether the connection is scheduled for the output flush at the end of the event loop
    /// iteration.
    pub is_dirty: bool,
    /// Close the connection once all output has been sent.
    pub close_after_reply: bool,
    /// The peer has shut down its sending side. Close once all its commands are answered.
    pub ended: bool,
    pub receiving_paused: bool,
    pub peer: String,
    pub local: String,
    pub file: i32,
    /// When the connection was created, in monotonic milliseconds.
    pub created_ms: u64,
    /// When the peer last sent something or, if it is a client, received something, in monotonic
    /// milliseconds.
    pub active_ms: u64,
    /// A number that changes whenever the peer receives more output, as last read from
    /// [`Sockets::send_progress`](ringfort_net::Sockets::send_progress).
    pub(crate) send_progress: u64,
    /// The time window in which this connection was last counted as active; see
    /// [`crate::activity`].
    pub(crate) active_window: u32,
    /// Since when the output has been over the soft `client-output-buffer-limit`. `None` while it
    /// is not.
    pub over_soft_limit_since_ms: Option<u64>,
    pub last_command: &'static str,
    pub purpose: ConnectionKind<R>,
    /// The command (`sync` or `psync`) with which the connection became a replica, if it did.
    pub synced_by: &'static str,
    /// While the client is blocked, the ID of the one-shot wait that CLIENT UNBLOCK completes.
    /// `unblocked` records how the wait was ended.
    pub blocked_on: Option<u64>,
    pub unblocked: Option<Unblock>,
    /// The client has run a write that WAIT can wait for.
    pub wrote: bool,
    /// The pending output may acknowledge a write by this client, so it may have to wait for the
    /// AOF. For transactions and scripts, the role sets this.
    pub acknowledges_writes: bool,
    /// The connection's memory use when it was last measured for `maxmemory-clients`.
    pub measured_bytes: usize,
    pub commands: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
}

impl<R: PeerHandler> Connection<R> {
    #[expect(clippy::too_many_arguments, reason = "there is one caller, which names each argument")]
    pub fn new(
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
            output: Vec::new(),
            pending_replies: Default::default(),
            held_pushes: None,
            invalidations: None,
            wait: Wait::None,
            sending_bytes: 0,
            is_sending: false,
            is_dirty: false,
            close_after_reply: false,
            ended: false,
            receiving_paused: false,
            peer,
            local,
            file,
            created_ms: now_ms,
            active_ms: now_ms,
            send_progress: 0,
            active_window: 0,
            over_soft_limit_since_ms: None,
            last_command: "NULL",
            purpose: ConnectionKind::Client,
            synced_by: "",
            blocked_on: None,
            unblocked: None,
            wrote: false,
            acknowledges_writes: false,
            measured_bytes: 0,
            commands: 0,
            input_bytes: 0,
            output_bytes: 0,
        }
    }

    /// Creates a connection without a socket, for tests.
    pub fn for_test() -> Self {
        Connection::new(
            1,
            Token(0),
            ConnectionSlot::NONE,
            Session::default(),
            -1,
            String::new(),
            String::new(),
            0,
        )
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
        self.peer.starts_with('/')
    }

    /// Returns whether the peer is on this machine, over loopback or a Unix socket.
    pub fn is_local(&self) -> bool {
        self.peer.starts_with("127.")
            || self.peer.starts_with("[::1]")
            || self.peer.starts_with('/')
    }

    /// Whether newly received commands can run at once, without being buffered.
    #[inline]
    pub fn is_ready_for_input(&self) -> bool {
        self.wait == Wait::None && self.input.is_empty() && !self.close_after_reply
    }

    /// Appends received bytes to the input that has yet to run.
    pub fn keep_input(&mut self, data: &[u8]) {
        self.input.keep(data, self.parser.wanted());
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
        let held = self.held_pushes.as_ref().map_or(0, Vec::capacity);
        self.output.capacity() + self.sending_bytes + held + self.pending_replies.memory_bytes()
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

    /// Holds back a subscriber's pushes until the current command has replied, because the command
    /// may publish to its own client.
    pub fn hold_pushes(&mut self) {
        if self.session.subscriptions + self.session.shard_subscriptions > 0 {
            self.held_pushes.get_or_insert_default();
        }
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
        self.output.len() + self.pending_replies.bytes()
    }
}
