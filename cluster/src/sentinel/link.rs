//! The connections to one process: one for commands and, for a data node, a second one that
//! subscribes to hello messages.
//!
//! Replies arrive in command order, so the link queues the purpose of each command. It also records
//! the ping and reply times that failure detection needs.

use std::collections::{BTreeMap, VecDeque};

use ringfort_resp::{RemoteError, Value};

use super::action::{Action, ConnectionId};
use super::hello;
use super::own::{ConnectionPeer, Periods, SentinelOutput};

/// The purpose of a command that the sentinel has sent and that is waiting for its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// A command from the sentinel to a data node whose reply is ignored, because its result shows
    /// in INFO.
    Order,
    /// The sentinel's EXEC of a transaction that pauses a primary's clients and sends it FAILOVER.
    HandOver,
    /// The sentinel's EXEC of a transaction that unpauses a data node's clients after a coordinated
    /// failover.
    Release,
    Auth,
    Ping {
        sent_ms: u64,
    },
    Info,
    /// The PUBLISH of a sentinel hello message about the primary with this name.
    Publish(Vec<u8>),
    /// SENTINEL IS-MASTER-DOWN-BY-ADDR about the primary named `primary`. `number` is the internal
    /// ID of the node that was the primary when it was sent.
    IsDown {
        primary: Vec<u8>,
        number: u64,
    },
    /// SENTINEL GET-MASTER-ADDR-BY-NAME about the primary with this name.
    WhereIs(Vec<u8>),
}

/// Maps lower-case command names to the names that a data node uses for them (`rename-command`).
pub(super) type Renames = BTreeMap<Vec<u8>, Vec<u8>>;

/// The candidate argument of IS-MASTER-DOWN-BY-ADDR that asks for the down state without requesting
/// a vote.
pub(super) const NO_CANDIDATE: &str = "*";

/// The client name, credentials and command renames with which a sentinel sets up an outgoing
/// connection.
#[derive(Clone, Debug)]
pub(super) struct Login {
    name: String,
    user: Vec<u8>,
    password: Vec<u8>,
    pub renames: Renames,
}

impl Login {
    /// Creates the client name and credentials for a sentinel's outgoing connections. The name is
    /// `sentinel-` and the first eight characters of its `id`.
    pub fn new(id: &str, user: &[u8], password: &[u8], renames: Renames) -> Login {
        let name = format!("sentinel-{}", id.get(..8).unwrap_or(id));
        let user = user.to_owned();
        let password = password.to_owned();
        Login { name, user, password, renames }
    }
}

/// Converts a command to its arguments for sending, applying any rename of the command's name.
pub(super) fn words(renames: &Renames, command: &[impl AsRef<[u8]>]) -> Vec<Vec<u8>> {
    let mut words: Vec<Vec<u8>> = command.iter().map(|word| word.as_ref().to_vec()).collect();
    if let Some(name) = renames.get(&words[0].to_ascii_lowercase()) {
        words[0].clone_from(name);
    }
    words
}

/// Whether a command tells other sentinels state that must be persisted first: this sentinel's
/// epochs, or its vote for itself.
fn reveals_epoch_or_vote(command: &[Vec<u8>], request: &Request) -> bool {
    match request {
        Request::Publish(_) => true,
        Request::IsDown { .. } => {
            command.last().map(Vec::as_slice) != Some(NO_CANDIDATE.as_bytes())
        }
        _ => false,
    }
}

#[derive(Debug)]
enum LinkState {
    /// The sentinel's connection is closed. The next attempt to open it is not before `until_ms`.
    Closed {
        until_ms: u64,
    },
    Opening(ConnectionId),
    Open {
        connection: ConnectionId,
        since_ms: u64,
        heard_ms: u64,
    },
}

impl LinkState {
    fn connection(&self) -> Option<ConnectionId> {
        match self {
            LinkState::Closed { .. } => None,
            LinkState::Opening(connection) | LinkState::Open { connection, .. } => {
                Some(*connection)
            }
        }
    }

    fn close(&mut self, out: &mut SentinelOutput) {
        if let Some(connection) = self.connection() {
            out.disconnect(connection);
        }
        *self = LinkState::Closed { until_ms: out.now_ms };
    }
}

/// The maximum number of a sentinel's commands that await replies on one connection. No more are
/// sent to a process that does not answer.
const WAITING_MAX: usize = 100;

/// The connections to one data node or sentinel, and the times of its replies.
#[derive(Debug)]
pub(super) struct Link {
    owner: ConnectionPeer,
    commands: LinkState,
    /// The sentinel's connection to a data node that is subscribed to hello messages. `None` for a
    /// link to another sentinel.
    hellos: Option<LinkState>,
    waiting: VecDeque<Request>,
    /// The number of connection failures since the process last answered a ping, which determines
    /// the reconnection backoff.
    failures: u32,
    /// Since when a monitored process has left the sentinel's ping unanswered, or `None` if no ping
    /// is pending.
    pub unanswered_ms: Option<u64>,
    pub pinged_ms: Option<u64>,
    /// When the monitored process last gave the sentinel a valid ping reply.
    pub alive_ms: u64,
    pub replied_ms: u64,
    /// When the last ping that got a valid reply was sent. Unlike `alive_ms`, this is not moved
    /// forward by a reply that waited in the socket while this sentinel was frozen.
    pub valid_ping_ms: u64,
    /// The local IP address of the sentinel's command connection to a monitored process, if known.
    /// Hello messages announce it unless `announce-ip` is set.
    pub local_ip: Option<String>,
    /// The IP address that the connections lead to.
    ip: Option<String>,
}

impl Link {
    pub fn new(owner: ConnectionPeer, now_ms: u64) -> Link {
        let closed = || LinkState::Closed { until_ms: now_ms };
        Link {
            hellos: matches!(owner, ConnectionPeer::Data { .. }).then(closed),
            owner,
            commands: closed(),
            waiting: VecDeque::new(),
            failures: 0,
            // Start the timeout now, even if a connection is never established.
            unanswered_ms: Some(now_ms),
            pinged_ms: None,
            alive_ms: now_ms,
            replied_ms: now_ms,
            valid_ping_ms: now_ms,
            local_ip: None,
            ip: None,
        }
    }

    fn links(&mut self) -> impl Iterator<Item = &mut LinkState> {
        std::iter::once(&mut self.commands).chain(&mut self.hellos)
    }

    pub fn is_connected(&self) -> bool {
        let is_open = |link: &LinkState| matches!(link, LinkState::Open { .. });
        is_open(&self.commands) && self.hellos.as_ref().is_none_or(is_open)
    }

    /// Whether the connection is open, and has room for `count` more pending commands.
    pub fn takes_commands(&self, count: usize) -> bool {
        matches!(self.commands, LinkState::Open { .. }) && self.waiting.len() + count <= WAITING_MAX
    }

    /// Whether the sentinel has sent a command for `request` on this link and is still waiting for
    /// its reply.
    pub fn awaits(&self, request: &Request) -> bool {
        self.waiting.contains(request)
    }

    pub fn waiting_len(&self) -> usize {
        self.waiting.len()
    }

    /// Opens the sentinel's closed connections to a monitored process, if their retry delay has
    /// passed. Does nothing if `ip` is unknown.
    pub fn connect(&mut self, out: &mut SentinelOutput, ip: Option<&str>, port: u16) {
        if self.ip.as_deref() != ip {
            // The host name has a new address, so the open connections may lead to another process.
            if self.links().any(|link| link.connection().is_some()) {
                self.close(out);
            }
            self.ip = ip.map(str::to_owned);
        }
        let Some(ip) = ip else { return };
        let owner = self.owner.clone();
        for link in self.links() {
            match link {
                LinkState::Closed { until_ms } if *until_ms <= out.now_ms => {
                    *link = LinkState::Opening(out.connect(&owner, ip, port));
                }
                LinkState::Closed { until_ms } => out.wake_at(*until_ms),
                _ => {}
            }
        }
    }

    /// Sets up a sentinel's newly established connection: authenticates and sets the client name.
    /// Then subscribes to hello messages on the Pub/Sub connection, or pings on the command
    /// connection.
    pub fn connected(
        &mut self,
        out: &mut SentinelOutput,
        connection: ConnectionId,
        local_ip: String,
        login: &Login,
    ) {
        let now_ms = out.now_ms;
        let is_new = |link: &&mut LinkState| link.connection() == Some(connection);
        let Some(link) = self.links().find(is_new) else { return };
        *link = LinkState::Open { connection, since_ms: now_ms, heard_ms: now_ms };
        let listens = self.commands.connection() != Some(connection);
        let user = login.user.as_slice();
        let password = login.password.as_slice();
        let auth = match (user.is_empty(), password.is_empty()) {
            (_, true) => None,
            (true, _) => Some(vec![&b"AUTH"[..], password]),
            (false, _) => Some(vec![&b"AUTH"[..], user, password]),
        };
        let name = format!("{}-{}", login.name, if listens { "pubsub" } else { "cmd" });
        let renames = &login.renames;
        let mut send = |command: &[&[u8]]| {
            out.push(Action::Send { connection, command: words(renames, command) });
        };
        if let Some(auth) = &auth {
            send(auth);
        }
        send(&[b"CLIENT", b"SETNAME", name.as_bytes()]);
        if listens {
            send(&[b"SUBSCRIBE", hello::CHANNEL.as_bytes()]);
            return;
        }
        self.local_ip = Some(local_ip);
        self.waiting.clear();
        self.waiting.extend(auth.map(|_| Request::Auth));
        self.waiting.push_back(Request::Order);
        self.ping(out, renames);
    }

    /// Marks one of the sentinel's connections to a monitored process as closed, and schedules a
    /// reconnect with exponential backoff.
    pub fn disconnected(
        &mut self,
        out: &mut SentinelOutput,
        connection: ConnectionId,
        is_primary: bool,
    ) {
        /// The sentinel's delay before it reconnects after the first connection failure. It doubles
        /// with each further failure.
        const PAUSE_MS: u64 = 50;
        const PAUSE_MS_MAX: u64 = 1000;
        /// A primary that returns without its files learns only from a hello that it must wait.
        const PRIMARY_PAUSE_MS_MAX: u64 = 100;
        let pause_ms_max = if is_primary { PRIMARY_PAUSE_MS_MAX } else { PAUSE_MS_MAX };
        let pause_ms = (PAUSE_MS << self.failures.min(8)).min(pause_ms_max);
        let until_ms = out.now_ms + pause_ms;
        if self.commands.connection() == Some(connection) {
            self.failures += 1;
            self.lose_replies();
        }
        if let Some(link) = self.links().find(|link| link.connection() == Some(connection)) {
            *link = LinkState::Closed { until_ms };
            out.wake_at(until_ms);
        }
    }

    fn lose_replies(&mut self) {
        self.waiting.clear();
        // Count the silence from the last valid reply before the disconnect.
        self.unanswered_ms.get_or_insert(self.alive_ms);
    }

    /// Closes a sentinel's connection on which SUBSCRIBE was denied, and delays the next attempt by
    /// a second because frequent retries are pointless.
    pub fn refused(&mut self, out: &mut SentinelOutput, connection: ConnectionId) {
        const PAUSE_MS: u64 = 1000;
        if let Some(link) = self.links().find(|link| link.connection() == Some(connection)) {
            link.close(out);
            *link = LinkState::Closed { until_ms: out.now_ms + PAUSE_MS };
        }
    }

    /// Closes the sentinel's command and Pub/Sub connections to a monitored process. They are
    /// reopened at the next opportunity.
    pub fn close(&mut self, out: &mut SentinelOutput) {
        self.links().for_each(|link| link.close(out));
        self.lose_replies();
    }

    /// Closes the sentinel's hung connections to a monitored process: the command connection after
    /// half of `down_after_ms` without a reply, and the Pub/Sub one after three hello periods of
    /// silence. Recently opened ones are kept.
    pub fn close_hung(&mut self, out: &mut SentinelOutput, periods: &Periods, down_after_ms: u64) {
        let now_ms = out.now_ms;
        let is_old = |since_ms: u64| now_ms > since_ms + periods.min_link_reconnect;
        if let LinkState::Open { since_ms, .. } = self.commands
            && is_old(since_ms)
            && self.unanswered_ms.is_some_and(|ms| now_ms > ms + down_after_ms / 2)
            && now_ms > self.replied_ms + down_after_ms / 2
        {
            self.commands.close(out);
            self.lose_replies();
        }
        if let Some(link @ &mut LinkState::Open { since_ms, heard_ms, .. }) = self.hellos.as_mut()
            && is_old(since_ms)
            // The connection should receive at least this sentinel's own hellos.
            && now_ms > heard_ms + periods.publish * 3
        {
            link.close(out);
        }
    }

    /// Sends a command from the sentinel to a monitored process, and records `request` as its
    /// purpose. Returns `false`, without sending, if there is no connection, too many replies are
    /// pending, or it would reveal an epoch or vote that is not on disk yet.
    pub fn ask(
        &mut self,
        out: &mut SentinelOutput,
        renames: &Renames,
        command: &[impl AsRef<[u8]>],
        request: Request,
    ) -> bool {
        let LinkState::Open { connection, .. } = self.commands else { return false };
        let command = words(renames, command);
        if self.waiting.len() >= WAITING_MAX
            || out.is_unsaved && reveals_epoch_or_vote(&command, &request)
        {
            return false;
        }
        out.push(Action::Send { connection, command });
        self.waiting.push_back(request);
        true
    }

    pub fn ping(&mut self, out: &mut SentinelOutput, renames: &Renames) {
        if self.ask(out, renames, &["PING"], Request::Ping { sent_ms: out.now_ms }) {
            self.pinged_ms = Some(out.now_ms);
            self.unanswered_ms.get_or_insert(out.now_ms);
        }
    }

    /// Sends a ping if none was sent in the last `period_ms`.
    pub fn ping_if_due(&mut self, out: &mut SentinelOutput, renames: &Renames, period_ms: u64) {
        if self.pinged_ms.is_none_or(|ms| out.now_ms >= ms + period_ms) {
            self.ping(out, renames);
        }
    }

    /// Returns the sentinel's request that a newly arrived reply answers, or `None` if it arrived
    /// on the Pub/Sub connection for hello messages.
    pub fn take_reply(&mut self, now_ms: u64, connection: ConnectionId) -> Option<Request> {
        for link in self.links() {
            if let LinkState::Open { connection: own, heard_ms, .. } = link
                && *own == connection
            {
                *heard_ms = now_ms;
            }
        }
        if self.commands.connection() != Some(connection) {
            return None;
        }
        self.replied_ms = now_ms;
        // Surplus replies are ignored.
        Some(self.waiting.pop_front().unwrap_or(Request::Order))
    }

    /// Records a monitored process as alive if its `reply` to the ping sent at `sent_ms` is valid:
    /// PONG, LOADING or MASTERDOWN. Returns whether it was.
    pub fn handle_pong(&mut self, now_ms: u64, sent_ms: u64, reply: &Value) -> bool {
        let text = reply.bytes().unwrap_or_default();
        if !text.starts_with(b"PONG")
            && !matches!(RemoteError::of(text), RemoteError::Loading | RemoteError::PrimaryDown)
        {
            return false;
        }
        self.failures = 0;
        self.alive_ms = now_ms;
        self.valid_ping_ms = sent_ms;
        self.unanswered_ms = None;
        true
    }

    /// Restarts a monitored process's `down-after-milliseconds` timeout from `now_ms`, discarding
    /// any silence so far.
    pub fn restart_timeout(&mut self, now_ms: u64) {
        self.unanswered_ms = self.unanswered_ms.map(|_| now_ms);
        self.alive_ms = now_ms;
        self.replied_ms = now_ms;
    }

    /// Returns how long a monitored process has left the sentinel's ping unanswered, or 0 if none
    /// is pending.
    pub fn silent_ms(&self, now_ms: u64) -> u64 {
        self.unanswered_ms.map_or(0, |ms| now_ms - ms)
    }
}
