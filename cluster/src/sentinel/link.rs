//! The connections to one process: one for commands and, to a data node, another one that listens to hello messages.
//!
//! Replies arrive in the order of the commands, so the link remembers what each command was for. It also keeps the times that
//! failure detection needs: of the last ping, and of the last answer.

use std::collections::{BTreeMap, VecDeque};

use ringfort_core::resp::Value;

use super::action::{Action, ConnectionId};
use super::hello;
use super::own::{Out, Owner, Periods};

/// What a reply will be to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// What comes of it shows in INFO.
    Order,
    /// The end of a transaction with FAILOVER.
    HandOver,
    /// The end of one that lets clients go.
    Release,
    Auth,
    Ping {
        sent_ms: u64,
    },
    Info,
    /// For the primary of this name.
    Publish(String),
    /// Its number is that of the process that was the primary then.
    IsDown {
        primary: String,
        number: u64,
    },
    WhereIs(String),
}

/// Commands that a data node has under other names.
pub(super) type Renames = BTreeMap<String, String>;

/// Where a question names the sentinel that wants a vote: it only wants to know.
pub(super) const NO_CANDIDATE: &str = "*";

/// How a connection begins.
#[derive(Clone, Debug)]
pub(super) struct Login {
    name: String,
    user: String,
    password: String,
    pub renames: Renames,
}

impl Login {
    /// `id`: the sentinel's.
    pub fn new(id: &str, user: &str, password: &str, renames: Renames) -> Login {
        let name = format!("sentinel-{}", id.get(..8).unwrap_or(id));
        let (user, password) = (user.to_owned(), password.to_owned());
        Login { name, user, password, renames }
    }
}

/// A command as it is to be sent: its name may be another there.
pub(super) fn words(renames: &Renames, command: &[&str]) -> Vec<Vec<u8>> {
    let name = renames.get(&command[0].to_ascii_lowercase());
    let name = name.map_or(command[0], String::as_str);
    std::iter::once(name).chain(command[1..].iter().copied()).map(Into::into).collect()
}

/// Whether a command promises other sentinels something that this one must not forget: its epochs, or its vote for itself.
fn is_promise(command: &[&str], request: &Request) -> bool {
    match request {
        Request::Publish(_) => true,
        Request::IsDown { .. } => command.last() != Some(&NO_CANDIDATE),
        _ => false,
    }
}

#[derive(Debug)]
enum LinkState {
    /// There is no attempt to connect before this time.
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

    fn close(&mut self, out: &mut Out) {
        if let Some(connection) = self.connection() {
            out.disconnect(connection);
        }
        *self = LinkState::Closed { until_ms: out.now_ms };
    }
}

/// Commands that wait for their replies, at most: a process that does not answer is not sent more.
const WAITING_MAX: usize = 100;

#[derive(Debug)]
pub(super) struct Link {
    owner: Owner,
    commands: LinkState,
    /// Other sentinels publish nothing.
    hellos: Option<LinkState>,
    waiting: VecDeque<Request>,
    /// Attempts to connect that have failed since the process last answered.
    failures: u32,
    /// Since when it owes an answer to a ping.
    pub unanswered_ms: Option<u64>,
    pub pinged_ms: Option<u64>,
    /// When it last said that it is there, and when it last said anything.
    pub alive_ms: u64,
    pub replied_ms: u64,
    /// When the last ping that got a valid reply was sent. Unlike `alive_ms`, this is not moved
    /// forward by a reply that waited in the socket while this sentinel was frozen.
    pub valid_ping_ms: u64,
    /// Our end's address.
    pub local_ip: Option<String>,
}

impl Link {
    pub fn new(owner: Owner, now_ms: u64) -> Link {
        let closed = || LinkState::Closed { until_ms: now_ms };
        Link {
            hellos: matches!(owner, Owner::Data { .. }).then(closed),
            owner,
            commands: closed(),
            waiting: VecDeque::new(),
            failures: 0,
            // It has to answer in time from now on, even if there will never be a connection.
            unanswered_ms: Some(now_ms),
            pinged_ms: None,
            alive_ms: now_ms,
            replied_ms: now_ms,
            valid_ping_ms: now_ms,
            local_ip: None,
        }
    }

    fn links(&mut self) -> impl Iterator<Item = &mut LinkState> {
        std::iter::once(&mut self.commands).chain(&mut self.hellos)
    }

    pub fn is_connected(&self) -> bool {
        let is_open = |link: &LinkState| matches!(link, LinkState::Open { .. });
        is_open(&self.commands) && self.hellos.as_ref().is_none_or(is_open)
    }

    pub fn takes_commands(&self) -> bool {
        matches!(self.commands, LinkState::Open { .. })
    }

    /// Whether there may still be an answer to such a request.
    pub fn awaits(&self, request: &Request) -> bool {
        self.waiting.contains(request)
    }

    pub fn waiting_len(&self) -> usize {
        self.waiting.len()
    }

    /// Opens what is closed.
    pub fn connect(&mut self, out: &mut Out, ip: Option<&str>, port: u16) {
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

    /// A connection is there: introduces this sentinel.
    pub fn connected(
        &mut self,
        out: &mut Out,
        connection: ConnectionId,
        local_ip: String,
        login: &Login,
    ) {
        let now_ms = out.now_ms;
        let is_new = |link: &&mut LinkState| link.connection() == Some(connection);
        let Some(link) = self.links().find(is_new) else { return };
        *link = LinkState::Open { connection, since_ms: now_ms, heard_ms: now_ms };
        let listens = self.commands.connection() != Some(connection);
        let auth = ["AUTH", &login.user, &login.password];
        let auth = match (login.user.is_empty(), login.password.is_empty()) {
            (_, true) => None,
            (true, _) => Some(vec!["AUTH", &login.password]),
            (false, _) => Some(auth.to_vec()),
        };
        let name = format!("{}-{}", login.name, if listens { "pubsub" } else { "cmd" });
        let renames = &login.renames;
        let mut send = |command: &[&str]| {
            out.push(Action::Send { connection, command: words(renames, command) });
        };
        if let Some(auth) = &auth {
            send(auth);
        }
        send(&["CLIENT", "SETNAME", &name]);
        if listens {
            send(&["SUBSCRIBE", hello::CHANNEL]);
            return;
        }
        self.local_ip = Some(local_ip);
        self.waiting.clear();
        self.waiting.extend(auth.map(|_| Request::Auth));
        self.waiting.push_back(Request::Order);
        self.ping(out, renames);
    }

    /// A connection has ended, or could not be made.
    pub fn disconnected(&mut self, out: &mut Out, connection: ConnectionId) {
        /// After the first failure; then always twice as long.
        const PAUSE_MS: u64 = 50;
        const PAUSE_MS_MAX: u64 = 1000;
        let pause_ms = (PAUSE_MS << self.failures.min(8)).min(PAUSE_MS_MAX);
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
        // What it said last is from before the connection went.
        self.unanswered_ms.get_or_insert(self.alive_ms);
    }

    /// The process does not let this sentinel listen: there is no use in asking often.
    pub fn refused(&mut self, out: &mut Out, connection: ConnectionId) {
        const PAUSE_MS: u64 = 1000;
        if let Some(link) = self.links().find(|link| link.connection() == Some(connection)) {
            link.close(out);
            *link = LinkState::Closed { until_ms: out.now_ms + PAUSE_MS };
        }
    }

    /// Ends both connections; new ones are made at the next occasion.
    pub fn close(&mut self, out: &mut Out) {
        self.links().for_each(|link| link.close(out));
        self.lose_replies();
    }

    /// Gives up connections on which nothing comes though it should.
    pub fn close_hung(&mut self, out: &mut Out, periods: &Periods, down_after_ms: u64) {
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
            // It hears at least what this sentinel publishes.
            && now_ms > heard_ms + periods.publish * 3
        {
            link.close(out);
        }
    }

    /// `false`: there is no connection, it is full, or the disk has to be waited for.
    pub fn ask(
        &mut self,
        out: &mut Out,
        renames: &Renames,
        command: &[&str],
        request: Request,
    ) -> bool {
        let LinkState::Open { connection, .. } = self.commands else { return false };
        if self.waiting.len() >= WAITING_MAX || out.is_unsaved && is_promise(command, &request) {
            return false;
        }
        out.push(Action::Send { connection, command: words(renames, command) });
        self.waiting.push_back(request);
        true
    }

    pub fn ping(&mut self, out: &mut Out, renames: &Renames) {
        if self.ask(out, renames, &["PING"], Request::Ping { sent_ms: out.now_ms }) {
            self.pinged_ms = Some(out.now_ms);
            self.unanswered_ms.get_or_insert(out.now_ms);
        }
    }

    /// Pings once in `period_ms`.
    pub fn ping_if_due(&mut self, out: &mut Out, renames: &Renames, period_ms: u64) {
        if self.pinged_ms.is_none_or(|ms| out.now_ms >= ms + period_ms) {
            self.ping(out, renames);
        }
    }

    /// What the reply is to that has just come. `None`: it came on the connection for hellos.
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
        // More replies than commands: they mean nothing.
        Some(self.waiting.pop_front().unwrap_or(Request::Order))
    }

    /// It has answered a ping. `false`: not as one that works.
    pub fn handle_pong(&mut self, now_ms: u64, sent_ms: u64, reply: &Value) -> bool {
        let words = [&b"PONG"[..], b"LOADING", b"MASTERDOWN"];
        let text = reply.bytes().unwrap_or_default();
        if !words.iter().any(|word| text.starts_with(word)) {
            return false;
        }
        self.failures = 0;
        self.alive_ms = now_ms;
        self.valid_ping_ms = sent_ms;
        self.unanswered_ms = None;
        true
    }

    /// Whatever it has owed until now, it has its time from now on.
    pub fn forgive(&mut self, now_ms: u64) {
        self.unanswered_ms = self.unanswered_ms.map(|_| now_ms);
        (self.alive_ms, self.replied_ms) = (now_ms, now_ms);
    }

    /// For how long it has owed an answer.
    pub fn silent_ms(&self, now_ms: u64) -> u64 {
        self.unanswered_ms.map_or(0, |ms| now_ms - ms)
    }
}
