//! An upstream: one connection to a node, shared by many clients.
//!
//! - Pipelining: the commands of all clients are sent together, once per event loop iteration.
//!   Replies return in the same order.
//! - Replies are only framed (`ringfort_resp::frame`), and are passed on without being
//!   parsed.
//! - A command is kept until it is answered, so that it can be retried (see `retry`).
//! - Backpressure: if too many commands are unanswered, clients wait.
//!
//! This module does no routing and has no sockets.

use std::collections::{HashSet, VecDeque};

use ringfort_resp::text::number;
use ringfort_resp::{Protocol, ReplyError, ReplyFrame};
use ringfort_server::ConnectionId;
use ringfort_server::conditions::Signal;

use super::audience::Correction;
use super::routing::NodeNumber;
use super::scripts::ScriptId;

/// The settings of a proxy's backend connection (upstream). Clients share one only if all of these
/// match, because the protocol, the database and READONLY are per-connection state at the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UpstreamKind {
    pub node: NodeNumber,
    pub protocol: Protocol,
    pub database: u16,
    /// Whether the connection uses READONLY, so that a replica serves its reads.
    pub reads_replicas: bool,
    /// Distinguishes the proxy's parallel connections to one backend node that otherwise have the
    /// same settings.
    pub number: u8,
}

/// Who receives a backend's reply in the proxy: a client, a split multi-key command, a key
/// migration, or nobody.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Client {
        index: ConnectionId,
        generation: u32,
        /// The position of this reply in the client's reply order.
        sequence: u64,
    },
    /// The reply belongs to part `part` of the multi-key command `gather`, which the proxy has
    /// split across backends.
    Part {
        gather: u32,
        part: u32,
    },
    /// The reply belongs to the MIGRATE, or the read at the source of a moving slot, that has this
    /// number.
    Mover(u64),
    /// The reply belongs to request `call` of a task in `across`. A pop has the connection index and
    /// generation of the client that gets the element.
    Task {
        call: u64,
        taker: Option<(ConnectionId, u32)>,
    },
    Nobody,
}

/// What the proxy does for a command besides forwarding it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extra {
    Nothing,
    /// It has a script, which may have to be loaded first.
    LoadScripts,
    /// It publishes a message, and its reply counts this proxy's connections.
    CountReceivers(Correction),
}

/// Whether, and why, a proxied command needs a backend connection that no other client shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusivity {
    No,
    /// The command blocks while it waits for keys, so it needs a backend connection of its own.
    Blocked,
    /// The command is a WATCH, after which the client keeps the backend connection to itself.
    Watch,
    /// The command is the EXEC that ends the client's WATCH, so it must use the same backend
    /// connection.
    Exec,
}

/// The proxy's record of a command that has been queued for or sent to a backend, and is awaiting
/// its reply.
#[derive(Clone, Copy, Debug)]
pub struct PendingCommand {
    pub origin: Origin,
    /// The length in bytes of a forwarded command's RESP encoding.
    pub bytes: usize,
    /// The number of replies to skip before the one for the client: those to MULTI and the queued
    /// commands of a transaction.
    pub before: u32,
    /// Whether the command is read-only, and so safe to send twice.
    pub is_read: bool,
    /// Whether a later WAIT must cover the command.
    pub is_write: bool,
    pub alone: Exclusivity,
    pub extra: Extra,
    /// Whether this blocking command has been unblocked by the proxy because its keys are about to
    /// move.
    pub is_unblocked_for_move: bool,
    /// When the client sent the command to the proxy, in microseconds on the monotonic clock.
    pub began_us: u64,
    /// When the proxy queued the command on a backend connection, in microseconds.
    pub sent_us: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub enum UpstreamState {
    #[default]
    Closed,
    Connecting,
    Open {
        index: ConnectionId,
        generation: u32,
    },
    /// The node could not be reached. No new attempt is made before `until_ms` on the monotonic
    /// clock.
    Resting {
        until_ms: u64,
        reason: String,
    },
}

#[derive(Default)]
pub struct Upstream {
    pub kind: UpstreamKind,
    pub state: UpstreamState,
    /// The number of attempts to open this backend connection, used to recognize the result of an
    /// abandoned one.
    pub attempts: u32,
    /// The RESP-encoded commands queued on a backend connection. Those from `head` on are
    /// unanswered, and those before `sent` have been handed to the socket.
    bytes: Vec<u8>,
    head: usize,
    sent: usize,
    waiting: VecDeque<PendingCommand>,
    /// The total number of commands ever queued on this backend connection, used to tell when those
    /// before a slot move have drained.
    pushed: u64,
    /// The connection's CLIENT ID at the node, for CLIENT UNBLOCK and CLIENT KILL. It is requested
    /// with backend groups, and on exclusive connections.
    pub client_id: Option<i64>,
    /// Whether the last setup command is a CLIENT ID that the node may refuse.
    pub is_id_optional: bool,
    /// The number of replies still expected for the connection's setup commands.
    pub greetings: usize,
    frame: ReplyFrame,
    /// The bytes received so far of a backend's incomplete reply.
    partial: Vec<u8>,
    /// The number of replies to MULTI and queued commands skipped so far for the oldest pending
    /// transaction on a backend connection. `first_error` is the first error among them.
    passed_over: u32,
    first_error: Option<Vec<u8>>,
    /// Whether this backend connection is listed for flushing at the end of the event loop
    /// iteration.
    pub is_listed: bool,
    /// Raised when the backlog has shrunk.
    pub room: Signal,
    /// Since when the node has been silent with replies pending, in milliseconds on the monotonic
    /// clock.
    pub quiet_since_ms: u64,
    /// The error for which the proxy is closing this backend connection, if any.
    pub fault: Option<String>,
    /// Whether the connection is being closed because no client uses it.
    pub is_dropped: bool,
    /// The client whose blocking command the proxy is withdrawing from this connection, and the
    /// reply that it gets once the node has closed the connection.
    pub withdrawal_reply: Option<(Origin, Vec<u8>)>,
    /// The scripts that need not be loaded on this connection.
    pub scripts: HashSet<ScriptId>,
}

impl PendingCommand {
    /// Creates the record of a command that begins now, is unsafe to repeat, and can share a connection.
    #[inline]
    pub fn new(origin: Origin, now_us: u64) -> PendingCommand {
        PendingCommand {
            origin,
            bytes: 0,
            before: 0,
            is_read: false,
            is_write: false,
            alone: Exclusivity::No,
            extra: Extra::Nothing,
            is_unblocked_for_move: false,
            began_us: now_us,
            sent_us: 0,
        }
    }

    /// Returns this proxied command's state for a retry. A blocking command's start time is moved
    /// forward by the time it waited at the node, which does not count against the proxy's retry
    /// timeout.
    pub fn for_retry(self, now_us: u64) -> PendingCommand {
        let waited_us = if self.alone == Exclusivity::Blocked {
            now_us.saturating_sub(self.sent_us)
        } else {
            0
        };
        PendingCommand { began_us: self.began_us + waited_us, is_unblocked_for_move: false, ..self }
    }
}

/// The forwarded command that a backend's reply has been matched to.
pub struct Answered {
    pub waiting: PendingCommand,
    /// The first error among the replies to MULTI and the queued commands, which the proxy skips
    /// before a transaction's final reply. `None` if there was none.
    pub error: Option<Vec<u8>>,
}

/// The number of unanswered commands on one backend connection at which clients must wait.
/// `BYTES_MAX` is the same limit in bytes.
const WAITING_MAX: usize = 20_000;
const BYTES_MAX: usize = 64 << 20;

impl Upstream {
    pub fn new(kind: UpstreamKind) -> Upstream {
        Upstream { kind, ..Upstream::default() }
    }

    #[inline]
    pub fn is_full(&self) -> bool {
        self.waiting.len() >= WAITING_MAX || self.bytes.len() - self.head >= BYTES_MAX
    }

    /// Whether this backend connection's backlog of unanswered commands has dropped enough for
    /// waiting clients to resume.
    pub fn has_room(&self) -> bool {
        self.waiting.len() <= WAITING_MAX / 2 && self.bytes.len() - self.head <= BYTES_MAX / 2
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn is_open(&self) -> bool {
        matches!(self.state, UpstreamState::Open { .. })
    }

    /// Whether the connection is open and its setup has finished, so that commands can be written
    /// immediately.
    pub fn is_ready(&self) -> bool {
        self.is_open() && self.greetings == 0
    }

    pub fn pushed(&self) -> u64 {
        self.pushed
    }

    /// Returns the bytes and state of the oldest pending command on this backend connection, if it
    /// is a blocking one such as BLPOP.
    pub fn blocked_command(&self) -> Option<(&[u8], PendingCommand)> {
        let front = self.waiting.front()?;
        (front.alone == Exclusivity::Blocked).then(|| (self.answered_command(front), *front))
    }

    /// Marks the oldest pending command on this backend connection as unblocked by the proxy,
    /// because its keys are about to move. See [`PendingCommand::is_unblocked_for_move`].
    pub fn call_back(&mut self) {
        if let Some(front) = self.waiting.front_mut() {
            front.is_unblocked_for_move = true;
        }
    }

    /// Removes the commands that have not been handed to the socket, and returns them.
    pub fn take_back_unsent(&mut self) -> Vec<(Vec<u8>, PendingCommand)> {
        let mut unsent = Vec::new();
        while self.bytes.len() > self.sent
            && let Some(waiting) = self.waiting.pop_back()
        {
            let command = self.bytes.split_off(self.bytes.len() - waiting.bytes);
            unsent.push((command, waiting));
        }
        unsent.reverse();
        self.scripts.clear();
        unsent
    }

    /// Returns why the last attempt to use this backend connection failed, if it is backing off
    /// before reconnecting.
    pub fn trouble(&self) -> Option<&str> {
        match &self.state {
            UpstreamState::Resting { reason, .. } => Some(reason),
            _ => None,
        }
    }

    /// Whether silence is expected, because setup has finished and a blocking command is waiting at
    /// the node and has not been withdrawn.
    pub fn may_wait_for_long(&self) -> bool {
        self.greetings == 0 && self.blocked_command().is_some() && !self.is_dropped
    }

    /// Returns the unanswered commands, oldest first.
    pub fn pending(&self) -> impl Iterator<Item = &PendingCommand> {
        self.waiting.iter()
    }

    /// Whether a command whose reply belongs to `origin` is unanswered.
    pub fn has_pending(&self, origin: Origin) -> bool {
        self.pending().any(|waiting| waiting.origin == origin)
    }

    pub fn waiting_len(&self) -> usize {
        self.waiting.len()
    }

    #[inline]
    pub fn push(&mut self, command: &[u8], waiting: PendingCommand, now_us: u64) {
        if self.waiting.is_empty() {
            self.quiet_since_ms = now_us / 1000;
        }
        self.pushed += 1;
        self.bytes.extend_from_slice(command);
        self.waiting.push_back(PendingCommand { bytes: command.len(), sent_us: now_us, ..waiting });
    }

    /// Returns the bytes that have not been handed to the socket yet, and marks them as sent.
    pub fn take_unsent(&mut self) -> &[u8] {
        let from = std::mem::replace(&mut self.sent, self.bytes.len());
        &self.bytes[from..]
    }

    /// Splits bytes received from a backend into RESP replies and calls `answer` for each. An
    /// incomplete reply is buffered. Fails on invalid RESP, or if `answer` does.
    pub fn receive(
        &mut self,
        data: &[u8],
        mut answer: impl FnMut(&mut Upstream, &[u8]) -> Result<(), String>,
    ) -> Result<(), String> {
        let text = |error: ReplyError| format!("sent an invalid RESP reply ({error})");
        if self.partial.is_empty() {
            let mut rest = data;
            while !rest.is_empty() {
                let Some(length) = self.frame.length(rest).map_err(text)? else {
                    self.partial.extend_from_slice(rest);
                    break;
                };
                answer(self, &rest[..length])?;
                rest = &rest[length..];
            }
            return Ok(());
        }
        let mut partial = std::mem::take(&mut self.partial);
        partial.extend_from_slice(data);
        let mut at = 0;
        while at < partial.len() {
            let Some(length) = self.frame.length(&partial[at..]).map_err(text)? else { break };
            answer(self, &partial[at..at + length])?;
            at += length;
        }
        partial.drain(..at);
        // Free the buffer after a large reply.
        const KEPT_BYTES: usize = 1 << 18;
        if !partial.is_empty() || partial.capacity() <= KEPT_BYTES {
            self.partial = partial;
        }
        Ok(())
    }

    /// Matches a backend's reply to the oldest pending command on this connection, and dequeues it.
    /// Returns `Ok(None)` for push messages, setup replies and skipped transaction replies. Fails
    /// if setup was rejected or no command was sent.
    #[inline]
    pub fn answered(&mut self, reply: &[u8]) -> Result<Option<Answered>, String> {
        if reply[0] == b'>' {
            return Ok(None);
        }
        let is_error = reply[0] == b'-';
        if self.greetings > 0 {
            self.greetings -= 1;
            if is_error && !(self.is_id_optional && self.greetings == 0) {
                let error = String::from_utf8_lossy(&reply[1..]).trim_end().to_owned();
                return Err(format!("rejected the proxy's connection: {error}"));
            }
            if let Some(number) = reply.strip_prefix(b":") {
                self.client_id = number::parse_integer(number.trim_ascii_end());
            }
            return Ok(None);
        }
        let Some(front) = self.waiting.front() else {
            return Err("sent an unexpected reply".to_owned());
        };
        if self.head + front.bytes > self.sent {
            return Err("replied before the command was sent".to_owned());
        }
        if self.passed_over < front.before {
            self.passed_over += 1;
            if is_error && self.first_error.is_none() {
                self.first_error = Some(reply.to_vec());
            }
            return Ok(None);
        }
        self.passed_over = 0;
        let waiting = self.waiting.pop_front().expect("checked above");
        let error = self.first_error.take();
        Ok(Some(Answered { waiting, error }))
    }

    /// Returns the bytes of the command that was just answered. Valid until
    /// [`Upstream::forget_answered`].
    pub fn answered_command(&self, waiting: &PendingCommand) -> &[u8] {
        &self.bytes[self.head..self.head + waiting.bytes]
    }

    #[inline]
    pub fn forget_answered(&mut self, waiting: &PendingCommand) {
        /// How many bytes of answered commands a backend connection's send buffer may hold before
        /// it is compacted.
        const SLACK_BYTES: usize = 1 << 16;
        self.head += waiting.bytes;
        if self.head == self.bytes.len() {
            // Free the buffer after a large command.
            if self.bytes.capacity() > 4 * SLACK_BYTES {
                self.bytes = Vec::new();
            }
            self.bytes.clear();
        } else if self.head > SLACK_BYTES && self.head > self.bytes.len() / 2 {
            self.bytes.drain(..self.head);
        } else {
            return;
        }
        self.sent -= self.head;
        self.head = 0;
    }

    /// Marks all pending commands of this backend connection so that their replies are discarded on
    /// arrival.
    pub fn forget_waiting(&mut self) {
        self.waiting.iter_mut().for_each(|waiting| waiting.origin = Origin::Nobody);
    }

    /// Resets this backend connection's state after it has ended. Returns the unanswered commands,
    /// each with whether the node may have received it.
    pub fn end(&mut self) -> Vec<(Vec<u8>, PendingCommand, bool)> {
        let mut at = self.head;
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        let unanswered = waiting.map(|waiting| {
            let start = at;
            at += waiting.bytes;
            (self.bytes[start..at].to_vec(), waiting, start < self.sent)
        });
        let unanswered = unanswered.collect();

        *self = Upstream {
            attempts: self.attempts,
            pushed: self.pushed,
            is_listed: self.is_listed,
            room: self.room.clone(),
            ..Upstream::new(self.kind)
        };
        unanswered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upstream() -> Upstream {
        let kind = UpstreamKind {
            node: 0,
            protocol: Protocol::Resp2,
            database: 0,
            reads_replicas: false,
            number: 0,
        };
        Upstream::new(kind)
    }

    fn waiting(part: u32, before: u32) -> PendingCommand {
        let origin = Origin::Part { gather: 0, part };
        PendingCommand { before, ..PendingCommand::new(origin, 0) }
    }

    /// Feeds the backend replies in `data` to the upstream in pieces of `step` bytes. For each
    /// matched command, returns its part number and a string of the command, its reply and any
    /// skipped error, with CRLF shown as a dot.
    fn answers(
        upstream: &mut Upstream,
        data: &[u8],
        step: usize,
    ) -> Result<Vec<(u32, String)>, String> {
        let mut found = Vec::new();
        for piece in data.chunks(step) {
            upstream.receive(piece, |upstream, reply| {
                let Some(answered) = upstream.answered(reply)? else { return Ok(()) };
                let command = upstream.answered_command(&answered.waiting).to_vec();
                let Origin::Part { part, .. } = answered.waiting.origin else { panic!() };
                let error = answered.error.unwrap_or_default();
                let text = [&command, &b" "[..], reply, &error].concat();
                found.push((part, String::from_utf8(text).unwrap().replace("\r\n", ".")));
                upstream.forget_answered(&answered.waiting);
                Ok(())
            })?;
        }
        Ok(found)
    }

    #[test]
    fn replies_are_matched_to_commands_in_order() {
        for step in 1..40 {
            let mut upstream = upstream();
            upstream.greetings = 1;
            upstream.push(b"GET a", waiting(1, 0), 0);
            upstream.push(b"MULTI..EXEC", waiting(2, 2), 0);
            assert_eq!(upstream.take_unsent(), b"GET aMULTI..EXEC");
            upstream.push(b"GET b", waiting(3, 0), 0);
            assert_eq!(upstream.take_unsent(), b"GET b");
            let data =
                b"+OK\r\n$1\r\nx\r\n>1\r\n+hi\r\n+OK\r\n-ERR no\r\n-EXECABORT\r\n$2\r\nyz\r\n";
            let expected = [
                (1, "GET a $1.x.".to_owned()),
                (2, "MULTI..EXEC -EXECABORT.-ERR no.".to_owned()),
                (3, "GET b $2.yz.".to_owned()),
            ];
            assert_eq!(answers(&mut upstream, data, step).unwrap(), expected);
            assert!(upstream.is_idle());
            assert!(answers(&mut upstream, b":1\r\n", step).is_err(), "no command is pending");
        }
    }

    #[test]
    fn unanswered_commands_are_returned_on_disconnect() {
        let mut upstream = upstream();
        upstream.push(b"SET a 1", waiting(1, 0), 0);
        upstream.push(b"SET b 1", waiting(2, 0), 0);
        upstream.take_unsent();
        upstream.push(b"SET c 1", waiting(3, 0), 0);
        answers(&mut upstream, b"+OK\r\n+O", 3).unwrap();
        let ended: Vec<_> =
            upstream.end().into_iter().map(|(command, _, was_sent)| (command, was_sent)).collect();
        assert_eq!(ended, [(b"SET b 1".to_vec(), true), (b"SET c 1".to_vec(), false)]);
        upstream.push(b"GET d", waiting(4, 0), 0);
        assert_eq!(upstream.take_unsent(), b"GET d");
        assert_eq!(answers(&mut upstream, b"$-1\r\n", 9).unwrap(), [(4, "GET d $-1.".to_owned())]);
    }
}
