//! The sentinel state that is independent of the monitored primaries: its identity, its settings,
//! its connections to other sentinels, and its pending actions.

use std::collections::{BTreeMap, VecDeque};

use crate::random::Random;

use super::action::{Action, ConnectionId, Level};
use super::address::{Address, NameCache};
use super::link::{Link, Login, Renames};
use super::scripts::Scripts;

/// The sentinel's global settings, named after their `sentinel …` directives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentinelOptions {
    /// The address that this sentinel announces to others. If empty, the local address of each
    /// connection is announced.
    pub announce_ip: String,
    /// The port that this sentinel announces to others. If 0, the listening port is announced.
    pub announce_port: u16,
    pub resolve_hostnames: bool,
    pub deny_scripts_reconfig: bool,
    pub sentinel_user: Vec<u8>,
    pub sentinel_pass: Vec<u8>,
    /// The port on which this sentinel listens.
    pub port: u16,
    /// `requirepass`, which is also used to authenticate to other sentinels if `sentinel_pass` is
    /// empty.
    pub own_password: Vec<u8>,
    pub log_level: String,
}

impl Default for SentinelOptions {
    fn default() -> Self {
        SentinelOptions {
            announce_ip: String::new(),
            announce_port: 0,
            resolve_hostnames: false,
            deny_scripts_reconfig: true,
            sentinel_user: Vec::new(),
            sentinel_pass: Vec::new(),
            port: 26379,
            own_password: Vec::new(),
            log_level: "notice".to_owned(),
        }
    }
}

/// Intervals and timeouts in milliseconds, which SENTINEL DEBUG can change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Periods {
    pub info: u64,
    /// The sentinel's maximum ping interval, in milliseconds. Pings are more frequent when
    /// `down-after-milliseconds` is short.
    pub ping: u64,
    /// The interval between questions to another sentinel whether a primary is down.
    pub ask: u64,
    /// The interval between hello messages.
    pub publish: u64,
    pub default_down_after: u64,
    pub default_failover_timeout: u64,
    /// A sentinel that was frozen for longer than this many milliseconds enters TILT mode.
    pub tilt_trigger: u64,
    /// How long TILT mode lasts, in milliseconds.
    pub tilt: u64,
    pub replica_reconf_timeout: u64,
    pub min_link_reconnect: u64,
    pub election_timeout: u64,
    pub script_max_runtime: u64,
    pub script_retry_delay: u64,
}

impl Default for Periods {
    fn default() -> Self {
        Periods {
            info: 10_000,
            ping: 1000,
            ask: 1000,
            publish: 2000,
            default_down_after: 30_000,
            default_failover_timeout: 180_000,
            tilt_trigger: 2000,
            tilt: 30_000,
            replica_reconf_timeout: 10_000,
            min_link_reconnect: 5000,
            election_timeout: 10_000,
            script_max_runtime: 60_000,
            script_retry_delay: 30_000,
        }
    }
}

/// The data node or other sentinel at the other end of one of this sentinel's connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ConnectionPeer {
    /// A connection to a data node, identified by the name of its monitored primary and the
    /// sentinel's internal ID for it.
    Data { primary: Vec<u8>, number: u64 },
    /// Another sentinel, identified by its ID.
    Sentinel(String),
}

/// The sentinel state machine's output: its queued actions and its next wakeup time.
#[derive(Debug, Default)]
pub(super) struct SentinelOutput {
    pub now_ms: u64,
    pub actions: VecDeque<Action>,
    /// Whether the sentinel's state has changes that are not in its configuration file yet.
    pub is_unsaved: bool,
    /// The time by which the sentinel state machine's `tick` must next be called.
    pub wake_ms: u64,
    pub owners: BTreeMap<ConnectionId, ConnectionPeer>,
    last_number: u64,
}

impl SentinelOutput {
    pub fn new(now_ms: u64) -> SentinelOutput {
        SentinelOutput { now_ms, ..SentinelOutput::default() }
    }

    pub fn push(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    /// Emits the sentinel event `kind`, such as `+sdown`, for the log and for Pub/Sub.
    pub fn event(&mut self, level: Level, kind: &'static str, text: impl Into<Vec<u8>>) {
        self.push(Action::Event { level, kind, text: text.into() });
    }

    pub fn log(&mut self, level: Level, text: String) {
        self.push(Action::Log { level, text });
    }

    /// Requests that the sentinel's state be written to its configuration file before other
    /// sentinels hear of it or clients see its consequences.
    pub fn persist(&mut self) {
        self.is_unsaved = true;
        if self.actions.back() != Some(&Action::Persist) {
            self.push(Action::Persist);
        }
    }

    /// Requests a tick no later than `ms`. A time that has passed means the next millisecond.
    pub fn wake_at(&mut self, ms: u64) {
        self.wake_ms = self.wake_ms.min(ms.max(self.now_ms + 1));
    }

    /// Returns a new number, unique within this sentinel, to identify a monitored node, a
    /// connection or a script run.
    pub fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub fn connect(&mut self, owner: &ConnectionPeer, ip: &str, port: u16) -> ConnectionId {
        let connection = ConnectionId(self.number());
        self.owners.insert(connection, owner.clone());
        self.push(Action::Connect { connection, ip: ip.to_owned(), port });
        connection
    }

    pub fn disconnect(&mut self, connection: ConnectionId) {
        self.owners.remove(&connection);
        self.push(Action::Disconnect(connection));
    }
}

/// Another sentinel. There is one link to it, however many primaries both monitor.
#[derive(Debug)]
pub(super) struct PeerSentinel {
    pub address: Address,
    pub link: Link,
}

/// When the current TILT mode began, if any, and how many times it has been entered.
#[derive(Debug, Default)]
pub(super) struct Tilt {
    pub since_ms: Option<u64>,
    pub total: u64,
}

/// This sentinel's state apart from its primaries. Methods of a primary take it as `own`.
#[derive(Debug, Default)]
pub(super) struct LocalSentinel {
    pub id: String,
    pub current_epoch: u64,
    pub options: SentinelOptions,
    pub periods: Periods,
    pub names: NameCache,
    pub peer_sentinels: BTreeMap<String, PeerSentinel>,
    pub tilt: Tilt,
    pub scripts: Scripts,
    pub crash_after_election: bool,
    pub crash_after_promotion: bool,
    pub random: Random,
    pub out: SentinelOutput,
    #[cfg(test)]
    pub fault: Option<super::InjectedBug>,
}

impl LocalSentinel {
    pub fn now_ms(&self) -> u64 {
        self.out.now_ms
    }

    /// Requests a DNS lookup of `host`, unless one was done less than `age_ms` ago.
    pub fn look_up(&mut self, host: &str, age_ms: u64) {
        if self.names.begin_look_up(host, self.out.now_ms, age_ms) {
            self.out.push(Action::LookUp { host: host.to_owned() });
        }
    }

    /// Returns the client name and credentials that this sentinel uses for connections to other
    /// sentinels: `sentinel-user` and `sentinel-pass`, or else its own `requirepass`.
    pub fn login_for_peers(&self) -> Login {
        let SentinelOptions { sentinel_user, sentinel_pass, own_password, .. } = &self.options;
        let (user, password) = match sentinel_pass.is_empty() {
            true => (&b""[..], own_password),
            false => (sentinel_user.as_slice(), sentinel_pass),
        };
        Login::new(&self.id, user, password, Renames::new())
    }
}
