//! Outgoing connections, on which this process sends commands to other servers.
//!
//! - Each worker has one pipelined connection per [`Target`], shared by all its tasks.
//! - A caller sets a timeout. Within that time it gets a reply, or an error that says whether the
//!   command may have run.
//! - After a failed connection attempt, the target is retried with exponential backoff. Until then
//!   callers get an error immediately.
//! - A connection is closed if it receives anything but a valid reply, or if the server is silent
//!   for a caller's whole timeout.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ringfort_core::clients::session::Session;
use ringfort_core::propagation::commands::write_command;
use ringfort_core::resp::{Protocol, ReplyLimits, ReplyParser, Value};
use ringfort_net::{Stream, connect};

use crate::connection::{Connection, ConnectionId, ConnectionKind};
use crate::role::Role;
use crate::server::Server;
use crate::tasks::{Handle, blocking};

/// A server to send commands to, with the credentials and session options to use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Target {
    pub host: String,
    pub port: u16,
    pub is_tls: bool,
    /// The user to authenticate as, or `None` for the default user.
    pub user: Option<Vec<u8>>,
    /// The password to authenticate with at the other server. `None` if it needs none.
    pub password: Option<Vec<u8>>,
    pub database: u64,
    /// Whether the commands are forwarded on behalf of clients. Those get a separate connection
    /// from this process's own commands to the same server.
    pub is_for_clients: bool,
    pub protocol: Protocol,
}

/// The reason why an outgoing command got no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutgoingError {
    /// No connection could be made. The command was not sent.
    Unreachable(String),
    /// Too many commands are already waiting for this target. The command was not sent.
    Busy,
    /// The target answered AUTH or SELECT with this error. The command has not run.
    Refused(String),
    /// The timeout expired. The command may have run.
    TimedOut,
    /// The connection closed before the reply arrived. The command may have run.
    Lost(String),
}

impl fmt::Display for OutgoingError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OutgoingError::Unreachable(reason) => write!(out, "not reachable: {reason}"),
            OutgoingError::Busy => out.write_str("busy: too many commands are waiting for replies"),
            OutgoingError::Refused(error) => out.write_str(error),
            OutgoingError::TimedOut => out.write_str("timed out waiting for a reply"),
            OutgoingError::Lost(reason) => write!(out, "connection lost: {reason}"),
        }
    }
}

impl std::error::Error for OutgoingError {}

/// The maximum number of outgoing commands from one worker that may wait to be sent to one server
/// or answered by it. Further ones fail as busy.
const WAITING_MAX: usize = 10_000;

/// Exponential backoff between failed attempts.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first_ms: u64,
    max_ms: u64,
    next_ms: u64,
}

impl Backoff {
    pub fn new(first_ms: u64, max_ms: u64) -> Self {
        Backoff { first_ms, max_ms, next_ms: first_ms }
    }

    /// Returns the milliseconds to wait before the next attempt.
    pub fn pause_ms(&self) -> u64 {
        self.next_ms
    }

    /// Records a failed attempt, which doubles the next delay up to the limit.
    pub fn failed(&mut self) {
        self.next_ms = (self.next_ms * 2).min(self.max_ms);
    }

    pub fn succeeded(&mut self) {
        self.next_ms = self.first_ms;
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Backoff::new(100, 5_000)
    }
}

/// Connects to another server on a background thread, because name resolution and the TLS handshake
/// block. Connecting and the handshake may each take `timeout`. `source` is the local address to
/// bind, if any.
pub async fn open<R: Role>(
    worker: &Handle<R>,
    host: &str,
    port: u16,
    is_tls: bool,
    source: Option<IpAddr>,
    timeout: Duration,
) -> io::Result<Stream> {
    let context =
        is_tls.then(|| worker.borrow().server().shared.certificates.current()).transpose()?;
    let name = host.to_owned();
    let opened = blocking(worker, move || {
        connect::connect(&name, port, source, timeout).map(|socket| match context {
            Some(context) => connect::perform_handshake(socket, context.connect(&name)?, timeout),
            None => Ok(socket.into()),
        })
    });
    opened.await??.map_err(|fault| {
        // Log TLS errors here, because most callers silently treat a failure as a node that is
        // down.
        worker.borrow_mut().server_mut().log_tls_failure(&format!("{host}:{port}"), &fault);
        io::Error::other(format!("TLS: {fault}"))
    })
}

/// One worker's outgoing connections to other servers, one per address and set of session options.
#[derive(Debug, Default)]
pub(crate) struct Outgoing(HashMap<Target, TargetLink>);

#[derive(Debug, Default)]
struct TargetLink {
    state: TargetState,
    backoff: Backoff,
    /// Encoded commands that wait for the outgoing connection to be established, each with the ID
    /// of its caller's one-shot wait.
    unsent: Vec<(Vec<u8>, u64)>,
}

#[derive(Clone, Debug, Default)]
enum TargetState {
    #[default]
    Closed,
    Connecting,
    Open {
        index: ConnectionId,
        generation: u32,
    },
    /// Connecting to the other server has failed, and no new attempt is made before `until_ms` on
    /// the monotonic clock.
    Resting {
        until_ms: u64,
        reason: String,
    },
}

/// The state of an outgoing connection, on which this process is the client.
#[derive(Debug)]
pub struct Peer {
    target: Target,
    parser: ReplyParser,
    /// The number of outstanding replies to AUTH, SELECT and HELLO. Commands wait in `held` until
    /// then, or they might run as another user or in another database.
    greetings: usize,
    held: Vec<(Vec<u8>, u64)>,
    /// The IDs of the requests that await a reply on this outgoing connection, in order, each with
    /// its send time in monotonic milliseconds.
    waiting: VecDeque<(u64, u64)>,
    heard_ms: u64,
    /// The reason why the outgoing connection is being closed, if it is.
    fault: Option<OutgoingError>,
}

pub(crate) type Answered = Result<Value, OutgoingError>;

/// Sends a command to `target` and waits at most `timeout_ms` for its reply. An error reply from
/// the target is returned as a normal value.
pub async fn ask<'a, R: Role>(
    worker: &Handle<R>,
    target: &Target,
    command: impl IntoIterator<Item = &'a [u8]>,
    timeout_ms: u64,
) -> Answered {
    let bytes = encoded(command);
    let (number, answer, connects) = {
        let mut role = worker.borrow_mut();
        let server = role.server_mut();
        let (number, answer) = server.outgoing_calls.expect();
        let limit_us = ringfort_net::clock::monotonic_us() + timeout_ms * 1000;
        server.outgoing_calls.limit(number, limit_us);
        match server.send_to_peer(target, bytes, number) {
            Ok(connects) => (number, answer, connects),
            Err(error) => {
                server.outgoing_calls.forget(number);
                return Err(error);
            }
        }
    };
    if connects {
        let (handle, target) = (worker.clone(), target.clone());
        worker.borrow_mut().server_mut().spawn(connect_target(handle, target, timeout_ms));
    }
    match answer.await {
        Some(answered) => answered,
        None => {
            let mut role = worker.borrow_mut();
            let (error, hung) = role.server_mut().handle_call_timeout(target, number);
            if let Some(index) = hung {
                role.close_connection(index);
            }
            Err(error)
        }
    }
}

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

/// Connects and authenticates to `target`, then sends the queued commands.
async fn connect_target<R: Role>(worker: Handle<R>, target: Target, timeout_ms: u64) {
    let timeout = Duration::from_millis(timeout_ms);
    let opened = open(&worker, &target.host, target.port, target.is_tls, None, timeout).await;
    let mut role = worker.borrow_mut();
    let server = role.server_mut();
    match opened {
        Ok(stream) => server.target_connected(target, stream),
        Err(error) => server.target_failed(&target, &crate::os_error_text(&error)),
    }
}

impl<R: Role> Server<R> {
    /// Sends or queues the encoded command `bytes` for `target`. Its reply completes the one-shot
    /// wait `number`. Returns true if the caller must start connecting.
    fn send_to_peer(
        &mut self,
        target: &Target,
        bytes: Vec<u8>,
        number: u64,
    ) -> Result<bool, OutgoingError> {
        let now_ms = ringfort_net::clock::monotonic_us() / 1000;
        let link = self.outgoing.0.entry(target.clone()).or_default();
        match &link.state {
            TargetState::Resting { until_ms, reason } if now_ms < *until_ms => {
                return Err(OutgoingError::Unreachable(reason.clone()));
            }
            TargetState::Open { index, generation } => {
                let (index, generation) = (*index, *generation);
                let connection = self.connection_of(index, generation);
                if let Some(connection) = connection
                    && let ConnectionKind::Peer(peer) = &mut connection.purpose
                {
                    if peer.waiting.len() + peer.held.len() >= WAITING_MAX {
                        return Err(OutgoingError::Busy);
                    }
                    if peer.greetings > 0 {
                        peer.held.push((bytes, number));
                        return Ok(false);
                    }
                    peer.waiting.push_back((number, now_ms));
                    match connection.output.is_empty() {
                        true => connection.output = bytes,
                        false => connection.output.extend_from_slice(&bytes),
                    }
                    self.list_dirty(index);
                    return Ok(false);
                }
                // The connection has just closed.
            }
            TargetState::Closed | TargetState::Connecting | TargetState::Resting { .. } => {}
        }
        let link = self.outgoing.0.get_mut(target).expect("inserted above");
        if link.unsent.len() >= WAITING_MAX {
            return Err(OutgoingError::Busy);
        }
        link.unsent.push((bytes, number));
        let connects = !matches!(link.state, TargetState::Connecting);
        link.state = TargetState::Connecting;
        Ok(connects)
    }

    fn target_connected(&mut self, target: Target, stream: Stream) {
        let now_ms = ringfort_net::clock::monotonic_us() / 1000;
        let link = self.outgoing.0.entry(target.clone()).or_default();
        let unsent = std::mem::take(&mut link.unsent);
        let mut waiting = VecDeque::new();
        let mut output = Vec::new();
        // Call number 0 marks the replies to these setup commands. If one is an error, the queued
        // commands fail.
        if let Some(password) = &target.password {
            waiting.push_back((0, now_ms));
            let user = target.user.as_deref();
            let words = [Some(&b"AUTH"[..]), user, Some(password)];
            output = encoded(words.into_iter().flatten());
        }
        if target.database > 0 {
            waiting.push_back((0, now_ms));
            let database = target.database.to_string();
            output.extend(encoded([&b"SELECT"[..], database.as_bytes()]));
        }
        if target.protocol == Protocol::Resp3 {
            waiting.push_back((0, now_ms));
            output.extend(encoded([&b"HELLO"[..], b"3"]));
        }
        let (greetings, mut held) = (waiting.len(), unsent);
        if greetings == 0 {
            for (bytes, number) in held.drain(..) {
                output.extend_from_slice(&bytes);
                waiting.push_back((number, now_ms));
            }
        }
        let parser = ReplyParser::new(ReplyLimits::default());
        let peer = Peer { target, parser, greetings, held, waiting, heard_ms: now_ms, fault: None };
        let session = Session::own();
        let target = peer.target.clone();
        let (index, mut connection) =
            self.attach_own(stream, session, ConnectionKind::Peer(Box::new(peer)));
        connection.output = output;
        self.insert_connection(index, connection);
        self.list_dirty(index);
        let generation = self.generation(index);
        self.outgoing.0.entry(target).or_default().state = TargetState::Open { index, generation };
    }

    /// Marks another server as unreachable and starts its backoff. Callers that wait for the
    /// connection get this error, and so do all others until the next attempt.
    fn target_failed(&mut self, target: &Target, reason: &str) {
        let Some(link) = self.outgoing.0.get_mut(target) else { return };
        let now_ms = ringfort_net::clock::monotonic_us() / 1000;
        let until_ms = now_ms + link.backoff.pause_ms();
        link.backoff.failed();
        link.state = TargetState::Resting { until_ms, reason: reason.to_owned() };
        for (_, number) in std::mem::take(&mut link.unsent) {
            let error = OutgoingError::Unreachable(reason.to_owned());
            self.outgoing_calls.finish(number, Err(error));
        }
    }

    /// Handles the timeout of request `number` to `target`. Returns its error, and the index of the
    /// connection to close if the server has sent nothing since the request. Closing fails all
    /// other requests on it too. A server that is merely slow keeps its connection.
    fn handle_call_timeout(
        &mut self,
        target: &Target,
        number: u64,
    ) -> (OutgoingError, Option<ConnectionId>) {
        let Some(link) = self.outgoing.0.get_mut(target) else {
            return (OutgoingError::TimedOut, None);
        };
        if let Some(at) = link.unsent.iter().position(|(_, unsent)| *unsent == number) {
            link.unsent.remove(at);
            return (OutgoingError::Unreachable("connection timed out".to_owned()), None);
        }
        if let TargetState::Open { index, generation } = link.state
            && let Some(connection) = self.connection_of(index, generation)
            && let ConnectionKind::Peer(peer) = &mut connection.purpose
            // A held command is waiting for the first outstanding reply.
            && let Some((_, asked_ms)) = {
                let is_held = peer.held.iter().any(|(_, held)| *held == number);
                peer.held.retain(|(_, held)| *held != number);
                peer.waiting.iter().find(|(waits, _)| is_held || *waits == number)
            }
            && peer.heard_ms <= *asked_ms
        {
            peer.fault = Some(OutgoingError::Lost("the server is not responding".to_owned()));
            return (OutgoingError::TimedOut, Some(index));
        }
        (OutgoingError::TimedOut, None)
    }
}

/// Parses replies received on an outgoing connection and passes them to the waiting tasks. Once the
/// setup commands (AUTH, SELECT, HELLO) are answered, sends the commands held back for them.
/// Returns false if the connection must be closed, for example after an invalid reply.
pub(crate) fn received<R: Role>(
    server: &mut Server<R>,
    connection: &mut Connection<R>,
    mut data: &[u8],
) -> bool {
    let now_ms = server.now.mono_ms();
    let ConnectionKind::Peer(peer) = &mut connection.purpose else { return true };
    peer.heard_ms = now_ms;
    let mut has_output = false;
    while peer.fault.is_none() {
        let value = match peer.parser.next(&mut data) {
            Ok(None) => break,
            Ok(Some(Value::Push(_))) => continue,
            Ok(Some(value)) => value,
            Err(error) => {
                peer.fault = Some(OutgoingError::Lost(error.to_string()));
                break;
            }
        };
        match peer.waiting.pop_front() {
            None => {
                let reason = "the server sent an unsolicited reply".to_owned();
                peer.fault = Some(OutgoingError::Lost(reason));
            }
            Some((0, _)) => {
                if let Value::Error(text) = &value {
                    let text = String::from_utf8_lossy(text).into_owned();
                    peer.fault = Some(OutgoingError::Refused(text));
                    break;
                }
                peer.greetings -= 1;
                if peer.greetings == 0 {
                    for (bytes, number) in std::mem::take(&mut peer.held) {
                        connection.output.extend_from_slice(&bytes);
                        peer.waiting.push_back((number, now_ms));
                        has_output = true;
                    }
                }
            }
            Some((number, _)) => {
                server.outgoing_calls.finish(number, Ok(value));
                if let Some(link) = server.outgoing.0.get_mut(&peer.target) {
                    link.backoff.succeeded();
                }
            }
        }
    }
    let stays = peer.fault.is_none();
    if has_output {
        server.mark_dirty(connection.index(), connection);
    }
    stays
}

/// Closes outgoing connections that have been idle for too long. Called periodically.
pub(crate) fn close_unused<R: Role>(role: &mut R) {
    let server = role.server_mut();
    let (now_ms, timeout_ms) = (server.now.mono_ms(), server.settings.outgoing_timeout_ms);
    let links = server.outgoing.0.values();
    let open: Vec<ConnectionId> = links
        .filter_map(|link| match link.state {
            TargetState::Open { index, .. } => Some(index),
            _ => None,
        })
        .collect();
    for index in open {
        let connection = role.server_mut().connection(index);
        let is_unused = connection.is_some_and(|connection| match &connection.purpose {
            ConnectionKind::Peer(peer) => {
                peer.waiting.is_empty() && now_ms.saturating_sub(peer.heard_ms) >= timeout_ms
            }
            _ => false,
        });
        if is_unused {
            role.close_connection(index);
        }
    }
}

/// Fails the requests that wait on an outgoing connection that has closed and, unless it was idle,
/// starts the backoff for that server. Does nothing for other connections.
pub(crate) fn closed<R: Role>(server: &mut Server<R>, connection: &mut Connection<R>) {
    let ConnectionKind::Peer(peer) = &mut connection.purpose else { return };
    let is_idle = peer.waiting.is_empty() && peer.fault.is_none();
    let closed = || OutgoingError::Lost("the server closed the connection".to_owned());
    let fault = peer.fault.take().unwrap_or_else(closed);
    for (number, _) in peer.waiting.drain(..) {
        server.outgoing_calls.finish(number, Err(fault.clone()));
    }
    for (_, number) in peer.held.drain(..) {
        let error = match &fault {
            OutgoingError::Refused(_) => fault.clone(),
            other => OutgoingError::Unreachable(other.to_string()),
        };
        server.outgoing_calls.finish(number, Err(error));
    }
    if is_idle {
        // Servers close idle connections routinely, so do not back off.
        server.outgoing.0.remove(&peer.target);
    } else {
        server.target_failed(&peer.target, &fault.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_a_limit_and_resets_on_success() {
        let mut backoff = Backoff::new(100, 350);
        let mut pauses = Vec::new();
        for _ in 0..4 {
            pauses.push(backoff.pause_ms());
            backoff.failed();
        }
        assert_eq!(pauses, [100, 200, 350, 350]);
        backoff.succeeded();
        assert_eq!(backoff.pause_ms(), 100);
    }
}
