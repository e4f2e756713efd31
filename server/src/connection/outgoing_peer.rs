//! The client's side of an outgoing connection: its setup commands, and matching replies to
//! requests.
//!
//! A request is an encoded command with the number of the [call](crate::calls) that its reply
//! completes.

use std::collections::VecDeque;

use ringfort_resp::encode::write_command;
use ringfort_resp::{Protocol, ReplyLimits, ReplyParser, Value};

/// A server to send commands to, with the credentials and session options to use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Target {
    pub host: String,
    pub port: u16,
    pub is_tls: bool,
    /// The local address to connect from, if any.
    pub source: Option<std::net::IpAddr>,
    /// The user to authenticate as, or `None` for the default user.
    pub user: Option<Vec<u8>>,
    /// The password to authenticate with at the other server. `None` if it needs none.
    pub password: Option<Vec<u8>>,
    pub database: u64,
    /// Whether the commands are forwarded on behalf of clients. Those get a separate connection
    /// from this process's own commands to the same server.
    pub is_for_clients: bool,
    /// Tells several connections to one server apart.
    pub lane: usize,
    pub protocol: Protocol,
    /// Whether a failure starts no backoff, for a caller that paces its own attempts.
    pub skips_backoff: bool,
}

/// The reason why an outgoing command got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OutgoingError {
    /// No connection could be made. The command was not sent.
    #[error("not reachable: {0}")]
    Unreachable(String),
    /// Too many commands are already waiting for this target. The command was not sent.
    #[error("busy: too many commands are waiting for replies")]
    Busy,
    /// The target answered AUTH or SELECT with this error. The command has not run.
    #[error("{0}")]
    Refused(String),
    /// The timeout expired. The command may have run.
    #[error("timed out waiting for a reply")]
    TimedOut,
    /// The connection closed before the reply arrived. The command may have run.
    #[error("connection lost: {0}")]
    Lost(String),
    /// The caller's [`Meter`] has refused the reply. The command has run.
    #[error("its reply is too large")]
    TooLarge,
}

/// A callback that limits the size of a reply. While the reply arrives, it gets the reply's memory
/// use so far, and returns whether that is acceptable.
pub type Meter = Box<dyn FnMut(usize) -> bool>;

/// The consumer of an outgoing connection's replies.
pub(crate) trait Receiver {
    /// Returns whether the reply to `call` may take `bytes` of memory. If not, it is discarded.
    fn accepts(&mut self, call: u64, bytes: usize) -> bool;

    fn answer(&mut self, call: u64, reply: Value);
}

/// The maximum number of outgoing commands from one worker that may wait to be sent to one server
/// or answered by it. Further ones fail as busy.
pub(crate) const WAITING_MAX: usize = 10_000;

/// The call number of the setup commands AUTH, SELECT and HELLO. No real call has it.
const SETUP_CALL: u64 = 0;

/// The state of an outgoing connection, on which this process is the client.
#[derive(Debug)]
pub struct Peer {
    target: Target,
    parser: ReplyParser,
    /// The number of outstanding replies to AUTH, SELECT and HELLO. If one of those fails, a
    /// command sent behind it would run as another user or in another database. Commands therefore
    /// wait in `held` until this is zero.
    pending_setup_replies: usize,
    held: Vec<(Vec<u8>, u64)>,
    /// The IDs of the requests that await a reply on this outgoing connection, in order, each with
    /// its send time in monotonic milliseconds.
    waiting: VecDeque<(u64, u64)>,
    /// When the server last sent something, in monotonic milliseconds.
    received_ms: u64,
    /// The reason why the outgoing connection is being closed, if it is.
    fault: Option<OutgoingError>,
}

pub(crate) type Answered = Result<Value, OutgoingError>;

/// Encodes a command as a RESP array of bulk strings.
pub fn encoded<'a>(command: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let parts: Vec<&[u8]> = command.into_iter().collect();
    /// An upper bound on the RESP framing around one argument.
    const FRAME_BYTES: usize = 32;
    let length: usize = parts.iter().map(|part| part.len() + FRAME_BYTES).sum();
    let mut bytes = Vec::with_capacity(length + FRAME_BYTES);
    write_command(&mut bytes, parts.into_iter());
    bytes
}

impl Peer {
    /// Returns the state of a new connection to `target`, with its first output: the setup commands
    /// or, if there are none, the `queued` requests.
    pub(crate) fn new(target: Target, queued: Vec<(Vec<u8>, u64)>, now_ms: u64) -> (Peer, Vec<u8>) {
        let mut setup = Vec::new();
        if let Some(password) = &target.password {
            let words = [Some(&b"AUTH"[..]), target.user.as_deref(), Some(password)];
            setup.push(encoded(words.into_iter().flatten()));
        }
        if target.database > 0 {
            setup.push(encoded([&b"SELECT"[..], target.database.to_string().as_bytes()]));
        }
        if target.protocol == Protocol::Resp3 {
            setup.push(encoded([&b"HELLO"[..], b"3"]));
        }
        let mut peer = Peer {
            target,
            parser: ReplyParser::new(ReplyLimits::default()),
            pending_setup_replies: setup.len(),
            held: queued,
            waiting: setup.iter().map(|_| (SETUP_CALL, now_ms)).collect(),
            received_ms: now_ms,
            fault: None,
        };
        let mut output = setup.concat();
        peer.release_held(&mut output, now_ms);
        (peer, output)
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.fault.is_some()
    }

    /// Returns whether no request is waiting, and nothing has been received since `since_ms`.
    pub(crate) fn is_unused_since(&self, since_ms: u64) -> bool {
        self.waiting.is_empty() && self.received_ms <= since_ms
    }

    /// Appends a request to `output`, or holds it until the setup commands are answered.
    pub(crate) fn send(
        &mut self,
        bytes: Vec<u8>,
        call: u64,
        output: &mut Vec<u8>,
        now_ms: u64,
    ) -> Result<(), OutgoingError> {
        if self.waiting.len() + self.held.len() >= WAITING_MAX {
            return Err(OutgoingError::Busy);
        }
        self.held.push((bytes, call));
        self.release_held(output, now_ms);
        Ok(())
    }

    fn release_held(&mut self, output: &mut Vec<u8>, now_ms: u64) {
        if self.pending_setup_replies > 0 {
            return;
        }
        for (bytes, call) in self.held.drain(..) {
            self.waiting.push_back((call, now_ms));
            match output.is_empty() {
                true => *output = bytes,
                false => output.extend_from_slice(&bytes),
            }
        }
    }

    /// Parses received replies, and passes each to `receiver` with the number of its call. Stops if
    /// the connection [has failed](Peer::has_failed).
    pub(crate) fn receive(
        &mut self,
        mut data: &[u8],
        output: &mut Vec<u8>,
        now_ms: u64,
        receiver: &mut impl Receiver,
    ) {
        self.received_ms = now_ms;
        while self.fault.is_none() {
            let value = match self.parser.next(&mut data) {
                Ok(None) if self.parser.is_idle() => return,
                Ok(None) => return self.measure_reply(receiver),
                Ok(Some(Value::Push(_))) => continue,
                Ok(Some(value)) => value,
                Err(error) => {
                    self.fault = Some(OutgoingError::Lost(error.to_string()));
                    return;
                }
            };
            self.measure_reply(receiver);
            match (self.waiting.pop_front(), value) {
                (None, _) => {
                    let reason = "the server sent an unsolicited reply".to_owned();
                    self.fault = Some(OutgoingError::Lost(reason));
                }
                (Some((SETUP_CALL, _)), Value::Error(text)) => {
                    let text = String::from_utf8_lossy(&text).into_owned();
                    self.fault = Some(OutgoingError::Refused(text));
                }
                (Some((SETUP_CALL, _)), _) => {
                    self.pending_setup_replies -= 1;
                    self.release_held(output, now_ms);
                }
                (Some((call, _)), value) => receiver.answer(call, value),
            }
        }
    }

    fn measure_reply(&mut self, receiver: &mut impl Receiver) {
        if let Some((call, _)) = self.waiting.front()
            && !receiver.accepts(*call, self.parser.reply_bytes())
        {
            self.parser.discard_reply();
        }
    }

    /// Handles the timeout of `call`. Fails the connection, and returns true, if the server has
    /// sent nothing since the request. A server that is merely slow keeps its connection.
    pub(crate) fn time_out(&mut self, call: u64) -> bool {
        // A held command is waiting for the first outstanding reply.
        let is_held = self.held.iter().any(|(_, held)| *held == call);
        self.held.retain(|(_, held)| *held != call);
        let request = self.waiting.iter().find(|(waits, _)| is_held || *waits == call);
        let is_silent = request.is_some_and(|(_, sent_ms)| self.received_ms <= *sent_ms);
        if is_silent {
            self.fault = Some(OutgoingError::Lost("the server is not responding".to_owned()));
        }
        is_silent
    }

    /// Passes the error of each unanswered request to `fail`, because the connection has closed.
    /// Returns the reason, unless the connection was idle.
    pub(crate) fn close(
        &mut self,
        mut fail: impl FnMut(u64, OutgoingError),
    ) -> Option<OutgoingError> {
        let is_idle = self.waiting.is_empty() && self.fault.is_none();
        let closed = || OutgoingError::Lost("the server closed the connection".to_owned());
        let fault = self.fault.take().unwrap_or_else(closed);
        self.waiting.drain(..).for_each(|(call, _)| fail(call, fault.clone()));
        let unsent = match &fault {
            OutgoingError::Refused(_) => fault.clone(),
            other => OutgoingError::Unreachable(other.to_string()),
        };
        self.held.drain(..).for_each(|(_, call)| fail(call, unsent.clone()));
        (!is_idle).then_some(fault)
    }
}
