//! The state machine of a sentinel. It monitors primaries, discovers their replicas and the other
//! sentinels, agrees with those on failures by quorum, and replaces a failed primary with one of
//! its replicas.
//!
//! Inputs are connections that open and close, replies, the time, and SENTINEL commands. Outputs
//! are [`Action`]s, which the caller takes from [`Machine::poll_action`] and carries out in order.
//!
//! A reply takes effect immediately, not at the next tick. For example, the vote that decides an
//! election starts the failover, and an INFO that shows the new role ends a step. The clock is only
//! for timeouts, and [`Machine::next_timeout_ms`] returns when the next one is due.
//!
//! | Module | Part |
//! | --- | --- |
//! | `link`, `watch` | connections to other processes, and the periodic commands sent on them |
//! | `reports` | handling of a data node's INFO |
//! | `hello`, `discovery` | discovery of other sentinels, and their messages |
//! | `down`, `restart` | failure detection, including a primary that returns with less data |
//! | `lineage` | nodes of other groups at this group's addresses |
//! | `election`, `failover` | leader election and the failover steps |
//! | `commands`, `settings`, `view` | replies to clients |
//! | `conf` | the configuration file |
//!
//! One thread owns the machine. It has no sockets, files or clocks, and no randomness other than
//! from the seed. Primary names, credentials, renamed commands and script paths are bytes, which
//! need not be UTF-8.
//!
//! Source: the Sentinel documentation on redis.io, and `src/sentinel.c` of Redis 7.2 and Valkey
//! 9.1. Redis, Valkey and Ringfort sentinels can form one quorum. Where this code differs from
//! theirs, the module says so and why.

mod action;
mod address;
mod commands;
mod conf;
mod discovery;
mod down;
mod election;
mod failover;
mod hello;
mod info;
mod lineage;
mod link;
mod own;
mod primary;
mod process;
mod reports;
mod restart;
mod scripts;
mod settings;
#[cfg(test)]
mod simulation;
mod view;
mod watch;

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use action::{Action, ConnectionId, Level};
pub use address::is_ip;
pub use commands::CommandEnv;
pub use conf::{
    BadLine, Line, NAMES, current_name, is_unique, monitored_name, subject, unset_line,
};
pub use hello::{CHANNEL, Hello};
pub use info::{Info, Role};
use lineage::Standing;
pub use lineage::group_tag;
use link::{Login, Request};
pub use own::SentinelOptions;
use own::{ConnectionPeer, LocalSentinel};
use primary::Primary;
use process::Process;
pub use restart::RESTART_PATIENCE_MS;
use ringfort_resp::{RemoteError, Value};
pub use scripts::ScriptExit;

/// The interval between runs of the sentinel's timers, unless a timeout is due earlier.
const TICK_MS: u64 = 100;

/// The state machine of one sentinel. After each input, the caller must carry out all actions from
/// [`Machine::poll_action`].
pub struct Machine {
    own: LocalSentinel,
    primaries: BTreeMap<Vec<u8>, Primary>,
}

/// Deliberately injected bugs that the simulation must detect.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InjectedBug {
    VotesTwice,
    VoteSentBeforePersisted,
    NeedsNoMajority,
    NeedsNoQuorum,
}

impl Machine {
    /// Returns this sentinel's ID, which is forty letters and digits.
    pub fn id(&self) -> &str {
        &self.own.id
    }

    /// Returns the next action, if any. See [`Action`] for which ones must wait for the disk.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.own.out.actions.pop_front()
    }

    /// Returns the time at which [`Machine::tick`] should next be called.
    pub fn next_timeout_ms(&self) -> u64 {
        self.own.out.wake_ms
    }

    /// Advances the sentinel's clock to `now_ms`. If the jump shows a long freeze, after which all
    /// processes would seem silent, enters TILT mode, in which the sentinel takes no action for a
    /// while.
    fn begin(&mut self, now_ms: u64) {
        let frozen_ms = now_ms.saturating_sub(self.own.out.now_ms);
        self.own.out.now_ms = now_ms;
        if frozen_ms > self.own.periods.tilt_trigger {
            self.own.tilt.since_ms = Some(now_ms);
            self.own.tilt.total += 1;
            self.own.out.event(Level::Warning, "+tilt", "#tilt mode entered");
        }
    }

    /// Runs the sentinel's timers. Must be called no later than [`Machine::next_timeout_ms`].
    pub fn tick(&mut self, now_ms: u64) {
        self.begin(now_ms);
        let own = &mut self.own;
        let periods = &own.periods;
        let pings = self
            .primaries
            .values()
            .map(|primary| down::ping_period_ms(periods, primary.settings.down_after_ms));
        own.out.wake_ms = now_ms + pings.fold(TICK_MS, u64::min);
        if own.tilt.since_ms.is_some_and(|ms| now_ms >= ms + own.periods.tilt) {
            own.tilt.since_ms = None;
            own.out.event(Level::Warning, "-tilt", "#tilt mode exited");
        }
        for primary in self.primaries.values_mut() {
            primary.watch(own);
            act(primary, own);
        }
        own.scripts.tick(&mut own.out, &own.periods);
    }

    /// Tells the sentinel state machine that an outgoing connection has been established, so that
    /// it sends the setup commands. `local_ip` is the address of its local end.
    pub fn connected(&mut self, now_ms: u64, connection: ConnectionId, local_ip: IpAddr) {
        self.begin(now_ms);
        let local_ip = local_ip.to_canonical().to_string();
        let Some(owner) = self.own.out.owners.get(&connection).cloned() else { return };
        match owner {
            ConnectionPeer::Sentinel(id) => {
                let login = self.own.login_for_peers();
                if let Some(peer) = self.own.peer_sentinels.get_mut(&id) {
                    peer.link.connected(&mut self.own.out, connection, local_ip, &login);
                }
            }
            ConnectionPeer::Data { primary, number } => {
                let Some(primary) = self.primaries.get_mut(&primary) else { return };
                let settings = &primary.settings;
                let renames = settings.renames.clone();
                let user = &settings.auth_user;
                let password = &settings.auth_pass;
                let login = Login::new(&self.own.id, user, password, renames);
                if let Some((_, process)) = primary.process_of(number) {
                    process.link.connected(&mut self.own.out, connection, local_ip, &login);
                    // Another process may have the address now.
                    if process.standing != Standing::Stranger {
                        process.standing = Standing::Unknown;
                    }
                    process.ask_info(&mut self.own.out, &login.renames);
                }
            }
        }
    }

    /// Tells the sentinel state machine that an outgoing connection was closed or could not be
    /// opened, so that it schedules a reconnect.
    pub fn disconnected(&mut self, now_ms: u64, connection: ConnectionId) {
        self.begin(now_ms);
        match self.own.out.owners.remove(&connection) {
            Some(ConnectionPeer::Sentinel(id)) => {
                if let Some(peer) = self.own.peer_sentinels.get_mut(&id) {
                    peer.link.disconnected(&mut self.own.out, connection, false);
                }
            }
            Some(ConnectionPeer::Data { primary, number }) => {
                let primary = self.primaries.get_mut(&primary);
                if let Some((replica, process)) =
                    primary.and_then(|primary| primary.process_of(number))
                {
                    process.link.disconnected(&mut self.own.out, connection, replica.is_none());
                }
            }
            None => {}
        }
    }

    /// Handles a reply or Pub/Sub message on an outgoing connection. Those on closed connections
    /// are ignored.
    pub fn handle_reply(&mut self, now_ms: u64, connection: ConnectionId, reply: &Value) {
        self.begin(now_ms);
        match self.own.out.owners.get(&connection).cloned() {
            Some(ConnectionPeer::Sentinel(id)) => {
                let peer = self.own.peer_sentinels.get_mut(&id);
                let request = peer.and_then(|peer| peer.link.take_reply(now_ms, connection));
                if let Some(request) = request {
                    self.handle_peer_reply(&id, request, reply);
                }
            }
            Some(ConnectionPeer::Data { primary, number }) => {
                self.handle_data(&primary, number, connection, reply);
            }
            None => {}
        }
    }

    fn handle_data(&mut self, name: &[u8], number: u64, connection: ConnectionId, reply: &Value) {
        let own = &mut self.own;
        let Some(primary) = self.primaries.get_mut(name) else { return };
        let renames = primary.settings.renames.clone();
        let Some((replica, process)) = primary.process_of(number) else { return };
        match process.link.take_reply(own.out.now_ms, connection) {
            None => {
                let text = if reply.is_error() { reply.bytes().unwrap_or_default() } else { &[] };
                if RemoteError::of(text).is_denial() {
                    process.link.refused(&mut own.out, connection);
                }
                if let [kind, _, message] = reply.members()
                    && process.standing.is_trusted()
                    && kind.bytes() == Some(b"message")
                    && let Some(message) = message.bytes()
                {
                    self.meet(message);
                }
            }
            Some(Request::Ping { sent_ms }) => {
                let is_back = process.handle_pong(&mut own.out, &renames, sent_ms, reply);
                if replica.is_none() && reply.bytes() == Some(b"PONG") {
                    // The primary has finished loading its data.
                    primary.rebooted_ms = None;
                }
                if is_back {
                    act(primary, own);
                }
            }
            Some(Request::Info) => {
                if let Value::Bulk(text) = reply {
                    let text = String::from_utf8_lossy(text);
                    primary.handle_info(own, replica, &text);
                    act(primary, own);
                    if replica.is_none() {
                        primary.publish_if_due(own);
                    }
                }
            }
            Some(Request::Publish(_)) => {
                if reply.is_error() {
                    // Retry the hello soon.
                    process.published_ms = None;
                }
            }
            Some(Request::Auth) => {
                if let Value::Error(error) = reply {
                    let error = String::from_utf8_lossy(error);
                    let names = &own.names;
                    let text = format!(
                        "Authentication to {} failed, check sentinel auth-pass: {error}",
                        names.shown_with_port(&process.address)
                    );
                    own.out.log(Level::Warning, text);
                }
            }
            Some(Request::HandOver) => primary.handle_hand_over(own, reply),
            // The failover may have been waiting for this reply.
            Some(Request::Release) => act(primary, own),
            Some(Request::Order | Request::IsDown { .. } | Request::WhereIs(_)) => {}
        }
    }

    /// Reports that the sentinel's latest configuration file write ([`Action::Persist`]) has
    /// finished, successfully or not.
    pub fn saved(&mut self, now_ms: u64) {
        self.begin(now_ms);
        let own = &mut self.own;
        own.out.is_unsaved = false;
        for primary in self.primaries.values_mut() {
            act(primary, own);
            primary.publish_if_due(own);
        }
    }

    /// Gives the sentinel state machine the result of resolving `host`, and drops replicas that
    /// turn out to be duplicates. `ips` is empty if the lookup failed.
    pub fn looked_up(&mut self, now_ms: u64, host: &str, ips: &[IpAddr]) {
        self.begin(now_ms);
        self.own.names.looked_up(host, ips, now_ms);
        for primary in self.primaries.values_mut() {
            primary.drop_duplicate_replicas(&mut self.own);
        }
        self.own.out.wake_at(now_ms);
    }

    /// Reports the process ID of the script of an [`Action::RunScript`].
    pub fn script_started(&mut self, now_ms: u64, job: u64, pid: u32) {
        self.begin(now_ms);
        self.own.scripts.started(&mut self.own.out, job, pid);
    }

    /// Reports how the script of an [`Action::RunScript`] has ended. It may be scheduled again.
    pub fn script_ended(&mut self, now_ms: u64, job: u64, ending: ScriptExit) {
        self.begin(now_ms);
        self.own.scripts.ended(&mut self.own.out, &self.own.periods, job, ending);
    }
}

/// Runs failure detection, election and failover for one primary. Does nothing in TILT mode.
fn act(primary: &mut Primary, own: &mut LocalSentinel) {
    if own.tilt.since_ms.is_some() {
        return;
    }
    primary.follow_restart(own);
    primary.check_all(own);
    primary.check_agreement(own);
    primary.start_failover_if_due(own);
    primary.advance_failover(own);
    primary.ask_peers(own, false);
    primary.finish_failover(own);
}

impl Primary {
    /// Finds the monitored primary or one of its replicas by the sentinel's internal ID. Also
    /// returns the index if it is a replica.
    fn process_of(&mut self, number: u64) -> Option<(Option<usize>, &mut Process)> {
        if self.process.number == number {
            return Some((None, &mut self.process));
        }
        let at = self.replica(number)?;
        Some((Some(at), &mut self.replicas[at].process))
    }
}
