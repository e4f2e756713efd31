//! Outgoing connections, on which this process sends commands to other servers.
//!
//! - Each core has one pipelined connection per [`Target`], shared by all tasks of the core that need it.
//! - A caller sets a timeout. Within that time it gets a reply, or an error that says whether the command may have run.
//! - After a failed attempt to connect, the target is not tried again for a while, which grows (backoff). Until then callers
//!   get an error at once.
//! - A connection is closed if something arrives on it that is not a reply, or if the server is silent for a caller's whole
//!   timeout.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ringfort_core::clients::session::Session;
use ringfort_core::propagation::commands::write_command;
use ringfort_core::resp::{Protocol, ReplyLimits, ReplyParser, Value};
use ringfort_net::{Stream, connect};

use crate::connection::{Connection, Purpose};
use crate::role::Role;
use crate::server::Server;
use crate::tasks::{Handle, blocking};

/// The server to ask, and how to log in there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Target {
    pub host: String,
    pub port: u16,
    pub is_tls: bool,
    /// The default user where there is none.
    pub user: Option<Vec<u8>>,
    /// `None`: the target asks for none.
    pub password: Option<Vec<u8>>,
    pub database: u64,
    /// What clients ask goes over a connection of its own.
    pub is_for_clients: bool,
    pub protocol: Protocol,
}

/// Why there is no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AskError {
    /// There is no connection: the command was not sent.
    Unreachable(String),
    /// Too many wait for this target already: the command was not sent.
    Busy,
    /// The target answered AUTH or SELECT with this error: the command has not run.
    Refused(String),
    /// The time is up; the command may have run.
    TimedOut,
    /// The connection ended before the reply came; the command may have run.
    Lost(String),
}

impl fmt::Display for AskError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AskError::Unreachable(reason) => write!(out, "not reachable: {reason}"),
            AskError::Busy => out.write_str("too many commands wait for its replies"),
            AskError::Refused(error) => out.write_str(error),
            AskError::TimedOut => out.write_str("no reply in time"),
            AskError::Lost(reason) => write!(out, "connection lost: {reason}"),
        }
    }
}

impl std::error::Error for AskError {}

/// Commands that wait for one target at most.
const WAITING_MAX: usize = 10_000;

/// Pauses between failed attempts, which grow.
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

    /// How long to wait before the next attempt.
    pub fn pause_ms(&self) -> u64 {
        self.next_ms
    }

    /// The attempt failed: the pause after the next one is twice as long, up to the limit.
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

/// Connects to another process, away from the core: a name may have to be looked up, and a handshake made. Connecting and the
/// handshake have `timeout` each. From `source`, if given.
pub async fn open<R: Role>(
    core: &Handle<R>,
    host: &str,
    port: u16,
    is_tls: bool,
    source: Option<IpAddr>,
    timeout: Duration,
) -> io::Result<Stream> {
    let context =
        is_tls.then(|| core.borrow().server().shared.certificates.current()).transpose()?;
    let name = host.to_owned();
    let opened = blocking(core, move || {
        connect::connect(&name, port, source, timeout).map(|socket| match context {
            Some(context) => connect::shake_hands(socket, context.connect(&name)?, timeout),
            None => Ok(socket.into()),
        })
    });
    opened.await??.map_err(|fault| {
        // Most callers take a failure for a node that is down, and say nothing of it.
        core.borrow_mut().server_mut().complain_of_tls(&format!("{host}:{port}"), &fault);
        io::Error::other(format!("TLS: {fault}"))
    })
}

/// The outgoing connections of a core, by target.
#[derive(Debug, Default)]
pub(crate) struct Outgoing(HashMap<Target, TargetLink>);

#[derive(Debug, Default)]
struct TargetLink {
    state: State,
    backoff: Backoff,
    /// Commands that wait for the connection.
    unsent: Vec<(Vec<u8>, u64)>,
}

#[derive(Clone, Debug, Default)]
enum State {
    #[default]
    Closed,
    Connecting,
    Open {
        index: u32,
        generation: u32,
    },
    /// There is no further attempt before this time of the monotonic clock.
    Resting {
        until_ms: u64,
        reason: String,
    },
}

/// The state of a connection on which others are asked.
#[derive(Debug)]
pub struct Peer {
    target: Target,
    parser: ReplyParser,
    /// Replies due to AUTH and SELECT, and commands that wait for these: sent earlier, they might run as another user or in
    /// another database.
    greetings: usize,
    held: Vec<(Vec<u8>, u64)>,
    /// The calls whose replies are due, in order, and when each was sent, in milliseconds of the monotonic clock.
    waiting: VecDeque<(u64, u64)>,
    heard_ms: u64,
    /// Why it is being closed.
    fault: Option<AskError>,
}

type Answered = Result<Value, AskError>;

/// Sends a command to `target` and waits for its reply, for `timeout_ms` in all. An error that the target answers with is a
/// reply like any other.
pub async fn ask<'a, R: Role>(
    core: &Handle<R>,
    target: &Target,
    command: impl IntoIterator<Item = &'a [u8]>,
    timeout_ms: u64,
) -> Answered {
    let bytes = encoded(command);
    let (number, answer, connects) = {
        let mut role = core.borrow_mut();
        let server = role.server_mut();
        let (number, answer) = server.calls.expect();
        let limit_us = ringfort_net::clock::monotonic_us() + timeout_ms * 1000;
        server.calls.limit(number, limit_us);
        match server.send_to_peer(target, bytes, number) {
            Ok(connects) => (number, answer, connects),
            Err(error) => {
                server.calls.forget(number);
                return Err(error);
            }
        }
    };
    if connects {
        let (handle, target) = (core.clone(), target.clone());
        core.borrow_mut().server_mut().spawn(open_way(handle, target, timeout_ms));
    }
    match answer.await.downcast::<Answered>() {
        Ok(answered) => *answered,
        // The call ended by itself.
        Err(_) => {
            let mut role = core.borrow_mut();
            let (error, hung) = role.server_mut().gave_up(target, number);
            if let Some(index) = hung {
                role.close_connection(index);
            }
            Err(error)
        }
    }
}

/// A command as an array of bulk strings.
pub fn encoded<'a>(command: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let parts: Vec<&[u8]> = command.into_iter().collect();
    /// What stands around a part.
    const FRAME_BYTES: usize = 32;
    let length: usize = parts.iter().map(|part| part.len() + FRAME_BYTES).sum();
    let mut bytes = Vec::with_capacity(length + FRAME_BYTES);
    write_command(&mut bytes, parts.into_iter());
    bytes
}

/// Connects and introduces this process, then sends what waits.
async fn open_way<R: Role>(core: Handle<R>, target: Target, timeout_ms: u64) {
    let timeout = Duration::from_millis(timeout_ms);
    let opened = open(&core, &target.host, target.port, target.is_tls, None, timeout).await;
    let mut role = core.borrow_mut();
    let server = role.server_mut();
    match opened {
        Ok(stream) => server.way_opened(target, stream),
        Err(error) => server.way_closed(&target, &crate::os_error_text(&error)),
    }
}

impl<R: Role> Server<R> {
    /// Returns whether the caller has to connect first.
    fn send_to_peer(
        &mut self,
        target: &Target,
        bytes: Vec<u8>,
        number: u64,
    ) -> Result<bool, AskError> {
        let now_ms = ringfort_net::clock::monotonic_us() / 1000;
        let link = self.outgoing.0.entry(target.clone()).or_default();
        match &link.state {
            State::Resting { until_ms, reason } if now_ms < *until_ms => {
                return Err(AskError::Unreachable(reason.clone()));
            }
            State::Open { index, generation } => {
                let (index, generation) = (*index, *generation);
                let connection = self.connection_of(index, generation);
                if let Some(connection) = connection
                    && let Purpose::Peer(peer) = &mut connection.purpose
                {
                    if peer.waiting.len() + peer.held.len() >= WAITING_MAX {
                        return Err(AskError::Busy);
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
                // It has just ended.
            }
            State::Closed | State::Connecting | State::Resting { .. } => {}
        }
        let link = self.outgoing.0.get_mut(target).expect("made above");
        if link.unsent.len() >= WAITING_MAX {
            return Err(AskError::Busy);
        }
        link.unsent.push((bytes, number));
        let connects = !matches!(link.state, State::Connecting);
        link.state = State::Connecting;
        Ok(connects)
    }

    fn way_opened(&mut self, target: Target, stream: Stream) {
        let now_ms = ringfort_net::clock::monotonic_us() / 1000;
        let link = self.outgoing.0.entry(target.clone()).or_default();
        let unsent = std::mem::take(&mut link.unsent);
        let mut waiting = VecDeque::new();
        let mut output = Vec::new();
        // Replies with number 0 belong to no call. If one is an error, the commands behind it fail.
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
            self.attach_own(stream, session, Purpose::Peer(Box::new(peer)));
        connection.output = output;
        self.insert_connection(index, connection);
        self.list_dirty(index);
        let generation = self.generation(index);
        self.outgoing.0.entry(target).or_default().state = State::Open { index, generation };
    }

    /// The target cannot be reached. Callers that wait get this error, and so do all others until the next attempt.
    fn way_closed(&mut self, target: &Target, reason: &str) {
        let Some(link) = self.outgoing.0.get_mut(target) else { return };
        let now_ms = ringfort_net::clock::monotonic_us() / 1000;
        let until_ms = now_ms + link.backoff.pause_ms();
        link.backoff.failed();
        link.state = State::Resting { until_ms, reason: reason.to_owned() };
        for (_, number) in std::mem::take(&mut link.unsent) {
            let error = AskError::Unreachable(reason.to_owned());
            self.calls.finish(number, Box::new(Answered::Err(error)));
        }
    }

    /// The timeout of call `number` has passed. If the server has sent nothing since it was asked, it counts as hung: its
    /// connection is to be closed, which ends all other calls on it too. A server that is only slow keeps its connection.
    fn gave_up(&mut self, target: &Target, number: u64) -> (AskError, Option<u32>) {
        let Some(link) = self.outgoing.0.get_mut(target) else { return (AskError::TimedOut, None) };
        if let Some(at) = link.unsent.iter().position(|(_, unsent)| *unsent == number) {
            link.unsent.remove(at);
            return (AskError::Unreachable("no connection in time".to_owned()), None);
        }
        if let State::Open { index, generation } = link.state
            && let Some(connection) = self.connection_of(index, generation)
            && let Purpose::Peer(peer) = &mut connection.purpose
            // What is held waits for the first reply that is due.
            && let Some((_, asked_ms)) = {
                let is_held = peer.held.iter().any(|(_, held)| *held == number);
                peer.held.retain(|(_, held)| *held != number);
                peer.waiting.iter().find(|(waits, _)| is_held || *waits == number)
            }
            && peer.heard_ms <= *asked_ms
        {
            peer.fault = Some(AskError::Lost("it does not answer".to_owned()));
            return (AskError::TimedOut, Some(index));
        }
        (AskError::TimedOut, None)
    }
}

/// Replies came. `false`: among them was what is none, so the connection is to be closed.
pub(crate) fn received<R: Role>(
    server: &mut Server<R>,
    connection: &mut Connection<R>,
    mut data: &[u8],
) -> bool {
    let now_ms = server.now.mono_ms();
    let Purpose::Peer(peer) = &mut connection.purpose else { return true };
    peer.heard_ms = now_ms;
    let mut has_output = false;
    while peer.fault.is_none() {
        let value = match peer.parser.next(&mut data) {
            Ok(None) => break,
            Ok(Some(Value::Push(_))) => continue,
            Ok(Some(value)) => value,
            Err(error) => {
                peer.fault = Some(AskError::Lost(error.to_string()));
                break;
            }
        };
        match peer.waiting.pop_front() {
            None => {
                let reason = "it answered what nobody asked".to_owned();
                peer.fault = Some(AskError::Lost(reason));
            }
            Some((0, _)) => {
                if let Value::Error(text) = &value {
                    let text = String::from_utf8_lossy(text).into_owned();
                    peer.fault = Some(AskError::Refused(text));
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
                server.calls.finish(number, Box::new(Answered::Ok(value)));
                if let Some(link) = server.outgoing.0.get_mut(&peer.target) {
                    link.backoff.succeeded();
                }
            }
        }
    }
    let stays = peer.fault.is_none();
    if has_output {
        server.mark_dirty(connection.token.0 as u32, connection);
    }
    stays
}

/// Called by the clock.
pub(crate) fn close_unused<R: Role>(role: &mut R) {
    let server = role.server_mut();
    let (now_ms, timeout_ms) = (server.now.mono_ms(), server.settings.outgoing_timeout_ms);
    let links = server.outgoing.0.values();
    let open: Vec<u32> = links
        .filter_map(|link| match link.state {
            State::Open { index, .. } => Some(index),
            _ => None,
        })
        .collect();
    for index in open {
        let connection = role.server_mut().connection(index);
        let is_unused = connection.is_some_and(|connection| match &connection.purpose {
            Purpose::Peer(peer) => {
                peer.waiting.is_empty() && now_ms.saturating_sub(peer.heard_ms) >= timeout_ms
            }
            _ => false,
        });
        if is_unused {
            role.close_connection(index);
        }
    }
}

/// The connection has ended: calls that wait for a reply fail.
pub(crate) fn closed<R: Role>(server: &mut Server<R>, connection: &mut Connection<R>) {
    let Purpose::Peer(peer) = &mut connection.purpose else { return };
    let is_idle = peer.waiting.is_empty() && peer.fault.is_none();
    let closed = || AskError::Lost("it closed the connection".to_owned());
    let fault = peer.fault.take().unwrap_or_else(closed);
    for (number, _) in peer.waiting.drain(..) {
        server.calls.finish(number, Box::new(Answered::Err(fault.clone())));
    }
    for (_, number) in peer.held.drain(..) {
        let error = match &fault {
            AskError::Refused(_) => fault.clone(),
            other => AskError::Unreachable(other.to_string()),
        };
        server.calls.finish(number, Box::new(Answered::Err(error)));
    }
    if is_idle {
        // Servers close idle connections.
        server.outgoing.0.remove(&peer.target);
    } else {
        server.way_closed(&peer.target, &fault.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_limit_and_begin_anew_after_a_success() {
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
