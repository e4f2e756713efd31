//! One connection: its session, input that has not run yet, and output.
//!
//! A connection is a state machine in the loop of its core, not a task. Replies leave in the order of the commands. While a
//! command runs elsewhere, the replies behind it wait in `owed`.

use std::cell::RefCell;
use std::collections::VecDeque;

use ringfort_core::clients::session::{ReplyMode, Session};
use ringfort_core::resp::Parser;
use ringfort_net::{ConnectionSlot, Token};

use crate::kept_input::KeptInput;
use crate::outgoing::Peer;
use crate::role::Role;
use crate::tracking::Invalidations;

/// Why a connection's input is not being run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// It is.
    None,
    /// Its commands that run elsewhere must answer first.
    Remote,
    /// Others have what its next command needs.
    Blocks,
    /// A task answers its last command.
    Task,
    /// CLIENT PAUSE.
    Paused,
    /// The client does not read what it is owed.
    Output,
    /// The way to another core is full.
    Backlog,
}

/// How a wait is ended before its time, by CLIENT UNBLOCK or the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unblock {
    /// As if its time were up.
    Timeout,
    Error,
    /// The node became a replica.
    RoleChanged,
}

/// A reply that is due, in order.
#[derive(Debug)]
pub enum Owed {
    /// A command runs elsewhere. `silent`: the client does not want the reply (CLIENT REPLY).
    Waiting {
        silent: bool,
    },
    Ready(Vec<u8>),
}

/// What a connection is for.
pub enum Purpose<R: Role> {
    /// A client: its commands are run and answered.
    Client,
    /// A client that has announced itself as a replica (REPLCONF). Its commands are still run and answered.
    Announced(Box<R::Replica>),
    /// A replica of this node: it is sent the replication stream, not replies.
    Replica(Box<R::Replica>),
    /// A link, whose bytes the role reads and writes itself: to the primary, on the cluster bus, from a sentinel or from a
    /// proxy.
    Link(Box<R::Link>),
    /// An outgoing connection of [`crate::outgoing`].
    Peer(Box<Peer>),
}

impl<R: Role> Purpose<R> {
    #[inline]
    pub fn is_link(&self) -> bool {
        matches!(self, Purpose::Link(_))
    }

    #[inline]
    pub fn is_replica(&self) -> bool {
        matches!(self, Purpose::Replica(_))
    }

    #[inline]
    pub fn is_peer(&self) -> bool {
        matches!(self, Purpose::Peer(_))
    }

    /// Whether it takes what it is sent as the replies to its commands.
    #[inline]
    pub fn is_client(&self) -> bool {
        matches!(self, Purpose::Client | Purpose::Announced(_))
    }

    pub fn link(&self) -> Option<&R::Link> {
        match self {
            Purpose::Link(link) => Some(link),
            _ => None,
        }
    }

    pub fn link_mut(&mut self) -> Option<&mut R::Link> {
        match self {
            Purpose::Link(link) => Some(link),
            _ => None,
        }
    }

    pub fn replica(&self) -> Option<&R::Replica> {
        match self {
            Purpose::Replica(replica) => Some(replica),
            _ => None,
        }
    }

    pub fn replica_mut(&mut self) -> Option<&mut R::Replica> {
        match self {
            Purpose::Replica(replica) => Some(replica),
            _ => None,
        }
    }

    /// It is a replica no more: what was kept for it.
    pub fn take_replica(&mut self) -> Option<Box<R::Replica>> {
        match std::mem::replace(self, Purpose::Client) {
            Purpose::Replica(replica) => Some(replica),
            other => {
                *self = other;
                None
            }
        }
    }

    /// The link has ended: what was kept for it.
    pub fn take_link(&mut self) -> Option<Box<R::Link>> {
        match std::mem::replace(self, Purpose::Client) {
            Purpose::Link(link) => Some(link),
            other => {
                *self = other;
                None
            }
        }
    }

    /// What a client has announced; it begins to here. `None`: it is no client.
    pub fn announced(&mut self) -> Option<&mut R::Replica> {
        if matches!(self, Purpose::Client) {
            *self = Purpose::Announced(Box::default());
        }
        match self {
            Purpose::Announced(replica) => Some(replica),
            _ => None,
        }
    }

    /// The client is a replica from now on, as it announced.
    pub fn become_replica(&mut self) {
        if let Purpose::Client | Purpose::Announced(_) = self {
            *self = match std::mem::replace(self, Purpose::Client) {
                Purpose::Announced(replica) => Purpose::Replica(replica),
                _ => Purpose::Replica(Box::default()),
            };
        }
    }
}

thread_local! {
    /// Empty buffers for [`Owed::Ready`], of which there is one for nearly every command that runs elsewhere.
    static SPARE_REPLIES: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Such buffers are kept from this capacity to that, in bytes, and so many: a mebibyte for a core at most.
const SPARE_REPLY_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;
const SPARE_REPLIES_MAX: usize = 1024;

fn spare_reply() -> Vec<u8> {
    let spare = SPARE_REPLIES.with_borrow_mut(Vec::pop);
    spare.unwrap_or_else(|| Vec::with_capacity(*SPARE_REPLY_BYTES.start()))
}

fn reuse_reply(mut reply: Vec<u8>) {
    if SPARE_REPLY_BYTES.contains(&reply.capacity()) {
        SPARE_REPLIES.with_borrow_mut(|spare| {
            if spare.len() < SPARE_REPLIES_MAX {
                reply.clear();
                spare.push(reply);
            }
        });
    }
}

/// Output that waits a little for replies from elsewhere.
#[derive(Clone, Copy, Debug)]
pub struct Held {
    /// The sequence number behind the last reply it waits for.
    end: u64,
    /// Microseconds of the monotonic clock.
    pub until_us: u64,
}

pub struct Connection<R: Role> {
    /// CLIENT ID.
    pub id: u64,
    /// Names it on its core, and nobody after it.
    pub token: Token,
    pub slot: ConnectionSlot,
    pub session: Session,
    pub parser: Parser,
    /// Received and not yet run.
    pub input: KeptInput,
    /// To be sent next.
    pub output: Vec<u8>,
    /// Replies behind a command that runs elsewhere.
    pub owed: VecDeque<Owed>,
    /// Pushes that wait for a reply to come first: a subscription is confirmed before its first message.
    pub held_pushes: Option<Vec<u8>>,
    pub(crate) invalidations: Option<Invalidations>,
    /// Bytes of replies in `owed`, but for the last of it.
    pub owed_bytes: usize,
    /// How long the last reply from elsewhere was.
    pub last_remote_reply_bytes: usize,
    /// The sequence number of the first of `owed`.
    pub owed_first: u64,
    /// Commands running elsewhere.
    pub remote: u32,
    pub held: Option<Held>,
    pub wait: Wait,
    /// Bytes of the send in flight.
    pub sending_bytes: usize,
    pub is_sending: bool,
    /// Listed for the flush at the end of the round.
    pub is_dirty: bool,
    /// Close once everything was sent.
    pub close_after_reply: bool,
    /// The peer sends nothing more: close when all it asked for was answered.
    pub ended: bool,
    pub receiving_paused: bool,
    pub peer: String,
    pub local: String,
    pub file: i32,
    /// Milliseconds of the monotonic clock.
    pub created_ms: u64,
    /// When the peer last sent something or, if it is a client, received something.
    pub active_ms: u64,
    /// The last reading of [`Ring::send_progress`](ringfort_net::Ring::send_progress).
    pub(crate) send_progress: u64,
    /// See [`crate::activity`].
    pub(crate) active_window: u32,
    /// Since when the output is over its soft limit.
    pub over_soft_limit_since_ms: Option<u64>,
    pub last_command: &'static str,
    pub purpose: Purpose<R>,
    /// The command by which it has become a replica, if it has.
    pub synced_by: &'static str,
    /// A command of it waits for something that CLIENT UNBLOCK can end: the call to finish, and how it was ended.
    pub blocked_on: Option<u64>,
    pub unblocked: Option<Unblock>,
    /// It wrote something that WAIT can wait for.
    pub wrote: bool,
    /// What it is to be sent may tell of something that it wrote. Of transactions and scripts the role says it.
    pub tells_of_writes: bool,
    /// What it held when it was last weighed for `maxmemory-clients`.
    pub weighed_bytes: usize,
    pub commands: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
}

impl<R: Role> Connection<R> {
    #[expect(clippy::too_many_arguments, reason = "one caller, which names each")]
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
            input: KeptInput::default(),
            output: Vec::new(),
            owed: VecDeque::new(),
            held_pushes: None,
            invalidations: None,
            owed_bytes: 0,
            last_remote_reply_bytes: 0,
            owed_first: 0,
            remote: 0,
            held: None,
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
            purpose: Purpose::Client,
            synced_by: "",
            blocked_on: None,
            unblocked: None,
            wrote: false,
            tells_of_writes: false,
            weighed_bytes: 0,
            commands: 0,
            input_bytes: 0,
            output_bytes: 0,
        }
    }

    /// One without a socket, for tests.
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

    /// Its place in the worker's connection table.
    pub fn index(&self) -> u32 {
        self.token.0 as u32
    }

    /// It waits for something other than the node's work on its command.
    pub fn is_blocked(&self) -> bool {
        let shuts_down = self.wait == Wait::Task && self.last_command == "shutdown";
        self.wait == Wait::Paused || self.blocked_on.is_some() || shuts_down
    }

    pub fn is_unix(&self) -> bool {
        self.peer.starts_with('/')
    }

    /// Connected from this machine: over loopback or a Unix socket.
    pub fn is_local(&self) -> bool {
        self.peer.starts_with("127.")
            || self.peer.starts_with("[::1]")
            || self.peer.starts_with('/')
    }

    /// If it waited for replies from elsewhere and has them now, ends the wait.
    pub fn may_resume(&mut self) -> bool {
        let over = match self.wait {
            Wait::Remote => self.remote == 0,
            // Otherwise the end of the send goes on with it.
            Wait::Output => !self.is_sending && self.waiting_output_bytes() == 0,
            _ => false,
        };
        if over {
            self.wait = Wait::None;
        }
        over
    }

    /// Whether the client wants the reply of the command that is done now; ends CLIENT REPLY SKIP.
    pub fn take_reply_wish(&mut self) -> bool {
        match self.session.reply_mode {
            ReplyMode::On | ReplyMode::Skip => true,
            ReplyMode::Off => false,
            ReplyMode::Skipping => {
                self.session.reply_mode = ReplyMode::On;
                false
            }
        }
    }

    /// Bytes that wait to be taken by the client.
    pub fn output_memory_bytes(&self) -> usize {
        let owed = self.owed.iter().map(|owed| match owed {
            Owed::Waiting { .. } => 0,
            Owed::Ready(bytes) => bytes.capacity(),
        });
        let held = self.held_pushes.as_ref().map_or(0, Vec::capacity);
        self.output.capacity() + self.sending_bytes + held + owed.sum::<usize>()
    }

    /// Bytes that the connection holds in all.
    pub fn memory_bytes(&self) -> usize {
        let buffers = self.input.capacity() + self.output_memory_bytes();
        size_of_val(self) + buffers + self.session.memory_bytes()
    }

    /// Where the reply of a command that runs here and now goes.
    #[inline]
    pub fn reply_buffer(&mut self) -> &mut Vec<u8> {
        if self.owed.is_empty() {
            return &mut self.output;
        }
        if !matches!(self.owed.back(), Some(Owed::Ready(_))) {
            self.owed.push_back(Owed::Ready(spare_reply()));
        }
        match self.owed.back_mut() {
            Some(Owed::Ready(bytes)) => bytes,
            _ => unreachable!("just pushed"),
        }
    }

    /// Where a push goes.
    pub fn push_buffer(&mut self) -> &mut Vec<u8> {
        if self.held_pushes.is_none() {
            return self.reply_buffer();
        }
        self.held_pushes.as_mut().expect("checked above")
    }

    /// Pushes wait for the reply of the command that begins now: it may bring its own client some.
    pub fn hold_pushes(&mut self) {
        if self.session.subscriptions + self.session.shard_subscriptions > 0 {
            self.held_pushes.get_or_insert_default();
        }
    }

    /// The reply that pushes waited for has been written.
    pub fn release_pushes(&mut self) {
        if let Some(held) = self.held_pushes.take() {
            self.reply_buffer().extend_from_slice(&held);
        }
    }

    /// Keeps a place for the reply of a command that runs elsewhere, since replies from several nodes may arrive in any
    /// order. Returns its sequence number.
    pub fn owe(&mut self, silent: bool) -> u64 {
        if let Some(Owed::Ready(last)) = self.owed.back() {
            self.owed_bytes += last.len();
        }
        self.owed.push_back(Owed::Waiting { silent });
        self.owed_first + self.owed.len() as u64 - 1
    }

    /// Whether the reply for place `sequence` is still to come.
    #[inline]
    pub fn awaits(&self, sequence: u64) -> bool {
        let index = sequence.checked_sub(self.owed_first);
        let owed = index.and_then(|index| self.owed.get(index as usize));
        matches!(owed, Some(Owed::Waiting { .. }))
    }

    /// The reply for place `sequence` has come; moves what is due to the output.
    pub fn settle(&mut self, sequence: u64, reply: &[u8]) {
        self.last_remote_reply_bytes = reply.len();
        let index = (sequence - self.owed_first) as usize;
        let silent = matches!(self.owed[index], Owed::Waiting { silent: true });
        let reply = if silent { &[] } else { reply };
        if index > 0 {
            if index + 1 < self.owed.len() {
                self.owed_bytes += reply.len();
            }
            let mut kept = spare_reply();
            kept.extend_from_slice(reply);
            self.owed[index] = Owed::Ready(kept);
            return;
        }
        self.owed.pop_front();
        self.owed_first += 1;
        self.output.extend_from_slice(reply);
        while let Some(Owed::Ready(bytes)) = self.owed.front_mut() {
            let bytes = std::mem::take(bytes);
            self.output.extend_from_slice(&bytes);
            if self.owed.len() > 1 {
                self.owed_bytes -= bytes.len();
            }
            self.owed.pop_front();
            self.owed_first += 1;
            reuse_reply(bytes);
        }
    }

    /// Whether output waits for a short time, for replies from elsewhere that are due now. So the replies to a pipeline leave
    /// in one send, not in one for every node that answers.
    pub fn holds_output(&mut self, now_us: u64) -> bool {
        /// Some times what a node on the same machine takes.
        const HELD_US_MAX: u64 = 500;
        /// There is no point in gathering more for one send.
        const HELD_BYTES_MAX: usize = 16 << 10;
        let end = self.owed_first + self.owed.len() as u64;
        // More of the same pipeline comes before anybody reads these replies.
        let stalls = self.wait == Wait::Remote;
        let held = self.held.get_or_insert(Held { end, until_us: now_us + HELD_US_MAX });
        let holds = self.remote > 0
            && (stalls || self.owed_first < held.end)
            && now_us < held.until_us
            && self.output.len() < HELD_BYTES_MAX;
        if !holds {
            self.held = None;
        }
        holds
    }

    /// Bytes that wait to be sent after the send under way.
    #[inline]
    pub fn waiting_output_bytes(&self) -> usize {
        let last = match self.owed.back() {
            Some(Owed::Ready(last)) => last.len(),
            _ => 0,
        };
        self.output.len() + self.owed_bytes + last
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::tests::Bare;

    /// Replies in the order of commands, however they come in.
    #[test]
    fn replies_leave_in_order_and_are_counted() {
        let mut connection = Connection::<Bare>::for_test();
        connection.reply_buffer().extend_from_slice(b"a");
        let first = connection.owe(false);
        connection.reply_buffer().extend_from_slice(b"c");
        connection.reply_buffer().extend_from_slice(b"d");
        let second = connection.owe(false);
        let silent = connection.owe(true);
        connection.reply_buffer().extend_from_slice(b"g");
        assert_eq!((&connection.output[..], connection.waiting_output_bytes()), (&b"a"[..], 4));
        connection.settle(silent, b"never");
        connection.settle(second, b"ef");
        assert_eq!((&connection.output[..], connection.waiting_output_bytes()), (&b"a"[..], 6));
        connection.settle(first, b"b");
        assert_eq!(connection.output, b"abcdefg");
        assert_eq!((connection.owed.len(), connection.owed_bytes), (0, 0));
        connection.reply_buffer().extend_from_slice(b"h");
        assert_eq!(connection.output, b"abcdefgh");
    }

    #[test]
    fn output_is_held_for_the_replies_that_were_due_when_it_came_and_not_for_long() {
        let mut connection = Connection::<Bare>::for_test();
        assert!(!connection.holds_output(0), "nothing is due");
        let owe = |connection: &mut Connection<Bare>| {
            connection.remote += 1;
            connection.owe(false)
        };
        let first = owe(&mut connection);
        assert!(connection.holds_output(0));
        let second = owe(&mut connection);
        connection.settle(first, b"a");
        connection.remote -= 1;
        assert!(!connection.holds_output(1), "the second was not due yet");
        assert!(connection.holds_output(2) && connection.holds_output(400));
        assert!(!connection.holds_output(1000), "the time is up");
        // More of a pipeline that waits for the second is to be run.
        connection.wait = Wait::Remote;
        assert!(connection.holds_output(2000));
        connection.settle(second, &[b'b'; 20_000]);
        assert!(!connection.holds_output(2001), "there is enough for a send");
    }
}
