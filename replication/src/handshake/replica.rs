//! The replica's side of the replication handshake.
//!
//! The replica sends PING. After the reply, it pipelines AUTH and all REPLCONF commands, and after
//! their replies it sends PSYNC. [`Handshake::poll_send`] returns the bytes to send.
//! [`Handshake::receive`] consumes replies, and stops directly after the one to PSYNC: what follows
//! is the payload (`bulk`) or the replication stream.
//!
//! Like Redis, the replica falls back to SYNC if the primary does not know PSYNC. If the primary is
//! temporarily unable to sync, the caller should retry later ([`HandshakeError::TryLater`]).
//!
//! The replica may offer three ways to receive the log during a full sync. The primary picks one in
//! its reply to PSYNC:
//!
//! | reply | what follows |
//! | --- | --- |
//! | `+INTERLEAVED` | Ringfort's [interleaved sync](crate::interleaved) |
//! | `+RDBCHANNELSYNC` (Redis 8) | a second connection asks for the RDB; the log arrives on the first |
//! | `+DUALCHANNELSYNC` (Valkey) | the same, but the first must ask for the log ([`Handshake::join`]) |
//!
//! The reply to `REPLCONF version` tells the [`Dialect`] of the stream: Valkey replies `+OK`, and
//! Ringfort with the dialect's name. Redis rejects that option. Redis and Valkey are then asked for
//! their release with HELLO, which unlike INFO needs no permission. That, and some of Redis's
//! directives, determine the other [`PrimaryFacts`].
//!
//! Redis and Valkey acknowledge replicated commands that they have discarded, such as those of a
//! missing module. Before PSYNC FAILOVER, they are therefore asked with INFO whether they have.
//!
//! The socket, timeouts and acting on the outcome are up to the caller.
//!
//! Source: captured handshakes of Redis 7.0, 8.0 and Valkey 9.1 replicas; their `src/replication.c`
//! for which replies are errors.

use std::collections::VecDeque;

use ringfort_core::propagation::dialect::Dialect;
use ringfort_resp::log_text;
use ringfort_resp::text::number::parse_integer;
use ringfort_resp::{RemoteError, ReplyLimits, ReplyParser, Value};

use super::{PrimaryFacts, ReplicaCapabilities, release};
use crate::identity::Replid;
use crate::interleaved::{ResumePoint, Token};
use crate::replica::SyncOffer;
use crate::synchronous::{Ticket, Words};

/// The maximum length in bytes of a primary's reply line in the replication handshake.
const LINE_BYTES_MAX: usize = 1024;

/// A primary disconnects an unauthenticated client that sends more than ten arguments. The replica
/// would then never see the NOAUTH that explains the failure. So one REPLCONF has at most this
/// many words after its name.
const CAPA_WORDS_MAX: usize = 8;

const VERSION: &str = "REPLCONF version";

/// The reply to HELLO lists each module with its path and arguments.
const HELLO_LIMITS: ReplyLimits = ReplyLimits { bytes_max: 1 << 20, depth_max: 8 };

/// The replica's credentials and the details it announces in the handshake. Not `Debug`, because it
/// holds a password.
#[derive(Clone)]
pub struct ReplicaHandshakeConfig {
    pub user: Option<Vec<u8>>,
    /// The password with which the replica authenticates to its primary. `None` skips AUTH.
    pub password: Option<Vec<u8>>,
    pub listening_port: u16,
    /// The address that the replica announces to its primary. With `None`, the primary uses the
    /// connection's source address.
    pub announce_ip: Option<String>,
    /// The server version to announce. It determines which RDB format a Valkey primary sends.
    pub version: &'static str,
    /// This node's cluster node ID, to announce to its primary. A Valkey 9.1 or later primary uses
    /// it to name the replica that takes over when it shuts down.
    pub cluster_node_id: Option<String>,
    /// The capabilities to announce in addition to `eof` and `psync2`.
    pub offers: ReplicaCapabilities,
    pub ask: SyncRequest,
    /// Send PSYNC FAILOVER: the peer is a replica that should replace this node as primary.
    pub failover: bool,
    /// Set in a synchronous shard. The handshake then fails unless the peer accepts it.
    pub ticket: Option<Ticket>,
}

/// The kind of resynchronization that the replica requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncRequest {
    /// A full sync, because the replica has no replication history.
    Fresh,
    /// A partial resync, after the first `offset` bytes of the history `replid`.
    Continue { replid: Replid, offset: u64 },
    /// The rest of an interleaved sync.
    Resume(ResumePoint),
    /// Only the RDB, for the Redis 8 connection with this client ID.
    RdbChannel { main_client_id: u64 },
    /// Only the RDB, from Valkey.
    DualChannel,
}

/// The result of a successful handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeOutcome {
    /// A full sync follows, with the data of the history `replid` at `offset`.
    FullResync { replid: Replid, offset: u64 },
    /// The replication stream continues from the replica's offset. `replid` is the primary's
    /// current replication ID, if it sent one.
    Continue { replid: Option<Replid> },
    /// A full sync follows in reply to SYNC. The primary sends no replication ID or offset, so a
    /// later partial resync is impossible.
    Sync,
    /// An interleaved sync follows, with the data of the history `replid` at `offset`.
    Interleaved { replid: Replid, offset: u64, token: Token },
    /// The interleaved sync continues at the requested point.
    Resumed(ResumePoint),
    /// The primary no longer has that sync.
    ResumeRefused,
    /// The caller must open a second connection with this request. This one carries the log.
    SecondChannel(SyncRequest),
    /// Valkey's RDB follows on this connection. The caller must pass the details to
    /// [`Handshake::join`] of the main connection.
    DualChannelSnapshot { replid: Replid, offset: u64, client_id: u64 },
}

impl HandshakeOutcome {
    /// Returns the full sync that follows, if the primary has named its history.
    pub fn offer(&self) -> Option<SyncOffer> {
        match *self {
            HandshakeOutcome::FullResync { replid, offset }
            | HandshakeOutcome::Interleaved { replid, offset, .. }
            | HandshakeOutcome::DualChannelSnapshot { replid, offset, .. } => {
                Some(SyncOffer { replid, offset })
            }
            _ => None,
        }
    }
}

/// The reason why a replica's handshake with its primary failed. The link is unusable afterwards.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The primary does not accept commands. Holds its reply to PING.
    #[error("The primary answered PING with an error: '{0}'")]
    Ping(String),
    /// The primary rejected the user or password, so this node's configuration must be fixed.
    #[error("The primary rejected AUTH: {0}")]
    Auth(String),
    /// The primary is temporarily unable to sync. Holds its reply to PSYNC.
    #[error("The primary is not ready for a sync yet: {0}")]
    TryLater(String),
    /// The primary denied PSYNC for lack of permissions. Holds its reply.
    #[error("Master refuses PSYNC: {0}")]
    Refused(String),
    /// The primary replicates synchronously, and wants this replica to join its shard first.
    #[error("The master replicates synchronously")]
    Invited,
    /// A later release has named a dialect that this one lacks. Holds its reply.
    #[error("The primary's writes have the unknown dialect '{0}'. Upgrade this node")]
    UnknownDialect(String),
    /// The target refused to take over. Holds its error reply.
    #[error("{}: {}", log_text::FAILOVER_REJECTED, .0)]
    FailoverRefused(String),
    /// The target of a failover has not applied this many commands of its replication stream. A full
    /// sync does not reset that count.
    #[error(
        "The target of the FAILOVER reports {0} failed commands, which its log marks as CRITICAL. \
         Unless it has had a full sync since, it may lack writes. First delete the keys here whose \
         types it lacks, or it will exit. Then give it a full sync, and run CONFIG RESETSTAT on it"
    )]
    TargetLacksWrites(u64),
    /// The primary's reply to the replication handshake command `to` was not understood.
    #[error("The primary's reply to {to} is invalid: {answer}")]
    Unexpected { to: &'static str, answer: String },
    /// The primary's reply to the replication handshake command `to` exceeded the maximum line
    /// length.
    #[error("Reply to {to} from master is longer than {LINE_BYTES_MAX} bytes")]
    LineTooLong { to: &'static str },
}

/// A replication handshake command whose reply from the primary is pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Ping,
    Auth,
    /// A REPLCONF that awaits the primary's reply. Holds the command and option name, for messages.
    Replconf(&'static str),
    /// A REPLCONF that the following PSYNC depends on, so an error reply ends the handshake.
    Required(&'static str),
    Hello,
    Settings,
    Statistics,
    Psync,
}

impl Command {
    fn name(self) -> &'static str {
        match self {
            Command::Ping => "PING",
            Command::Auth => "AUTH",
            Command::Replconf(name) | Command::Required(name) => name,
            Command::Hello => "HELLO",
            Command::Settings => "CONFIG GET",
            Command::Statistics => "INFO",
            Command::Psync => "PSYNC",
        }
    }
}

/// The replica's state machine for one handshake attempt on one connection.
pub struct Handshake {
    config: ReplicaHandshakeConfig,
    /// The replication handshake commands that await a reply, whether sent or only queued, oldest
    /// first. Empty once the handshake has ended.
    awaited: VecDeque<Command>,
    send: Vec<u8>,
    outcome: Option<HandshakeOutcome>,
    primary: PrimaryFacts,
    skips_settings: bool,
    /// Parses the replies that are not a line.
    parser: ReplyParser,
}

impl Handshake {
    /// Starts a replica's handshake on a new connection to its primary, and queues the PING.
    pub fn new(config: ReplicaHandshakeConfig) -> Handshake {
        let mut handshake = Handshake {
            config,
            awaited: VecDeque::new(),
            send: Vec::new(),
            outcome: None,
            primary: PrimaryFacts::default(),
            skips_settings: false,
            parser: ReplyParser::new(HELLO_LIMITS),
        };
        handshake.command(Command::Ping, &["PING"]);
        handshake
    }

    /// Asks Valkey for the log from the snapshot point, on the main connection of a dual-channel
    /// sync. `client_id` identifies the other connection. The outcome is
    /// [`HandshakeOutcome::Continue`].
    pub fn join(&mut self, replid: Replid, offset: u64, client_id: u64) {
        self.config.ask = SyncRequest::Continue { replid, offset };
        self.config.failover = false;
        self.require("REPLCONF set-rdb-client-id", &["set-rdb-client-id", &client_id.to_string()]);
    }

    /// Takes the replication handshake bytes to send to the primary, if any. Call it after `new`
    /// and after every `receive`, before polling the outcome.
    pub fn poll_send(&mut self) -> Option<Vec<u8>> {
        (!self.send.is_empty()).then(|| std::mem::take(&mut self.send))
    }

    /// Takes the outcome once the handshake is complete. Returns it only once.
    pub fn poll_outcome(&mut self) -> Option<HandshakeOutcome> {
        self.outcome.take()
    }

    /// Leaves out CONFIG GET, for a primary that closes the connection instead of answering it.
    pub fn skip_settings(&mut self) {
        self.skips_settings = true;
    }

    /// Returns whether the next expected reply is the one to CONFIG GET.
    pub fn awaits_settings(&self) -> bool {
        self.awaited.front() == Some(&Command::Settings)
    }

    /// Returns what the primary has told about its writes, once there is an outcome.
    pub fn primary(&self) -> PrimaryFacts {
        self.primary
    }

    /// Returns the name of the replication handshake command whose reply is pending, or `None` once
    /// the handshake has ended.
    pub fn awaits(&self) -> Option<&'static str> {
        self.awaited.front().map(|command| command.name())
    }

    /// Advances the replication handshake with the primary's complete reply lines in `bytes`, and
    /// queues the next commands. Returns the number of bytes consumed; the caller must pass the
    /// rest again when more has arrived. Consumes nothing after the reply to PSYNC.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<usize, HandshakeError> {
        let mut taken = 0;
        while let Some(&awaited) = self.awaited.front() {
            let mut rest = &bytes[taken..];
            if matches!(awaited, Command::Hello | Command::Settings | Command::Statistics) {
                let reply = self.parser.next(&mut rest).map_err(|error| {
                    HandshakeError::Unexpected { to: awaited.name(), answer: error.to_string() }
                })?;
                taken = bytes.len() - rest.len();
                let Some(reply) = reply else { break };
                self.handle_description(awaited, &reply)?;
                continue;
            }
            let end = memchr::memchr(b'\n', &rest[..rest.len().min(LINE_BYTES_MAX)]);
            let Some(end) = end else {
                if rest.len() >= LINE_BYTES_MAX {
                    return Err(HandshakeError::LineTooLong { to: awaited.name() });
                }
                break;
            };
            taken += end + 1;
            let line = rest[..end].strip_suffix(b"\r").unwrap_or(&rest[..end]);
            // The primary sends newlines as keep-alives while it prepares its reply.
            if line.is_empty() && awaited == Command::Psync {
                continue;
            }
            self.awaited.pop_front();
            self.handle_answer(awaited, line)?;
        }
        Ok(taken)
    }

    /// Handles the reply to HELLO, CONFIG GET or INFO.
    fn handle_description(&mut self, to: Command, reply: &Value) -> Result<(), HandshakeError> {
        if to == Command::Statistics {
            self.handle_statistics(reply)?;
        } else if to == Command::Settings {
            self.primary.handle_settings(reply);
        } else if self.primary.dialect == Some(Dialect::Valkey) {
            self.primary = PrimaryFacts::of_valkey(reply);
        } else {
            self.primary = PrimaryFacts::of_redis(reply);
            if self.primary.needs_settings() && !self.skips_settings {
                self.command(Command::Settings, &release::SETTINGS_REQUEST);
            }
        }
        self.awaited.pop_front();
        if self.awaited.is_empty() {
            self.ask();
        }
        Ok(())
    }

    fn handle_statistics(&mut self, reply: &Value) -> Result<(), HandshakeError> {
        // The script could end before PSYNC arrives, which would then succeed without the check.
        if let Value::Error(text) = reply
            && RemoteError::of(text) == RemoteError::Busy
        {
            return Err(HandshakeError::FailoverRefused(text.escape_ascii().to_string()));
        }
        match discarded_commands(reply) {
            Some(0) => {}
            Some(count) => return Err(HandshakeError::TargetLacksWrites(count)),
            None => self.primary.hides_discarded_writes = true,
        }
        Ok(())
    }

    fn handle_answer(&mut self, to: Command, line: &[u8]) -> Result<(), HandshakeError> {
        let text = || String::from_utf8_lossy(line).escape_debug().to_string();
        let unexpected = || HandshakeError::Unexpected { to: to.name(), answer: text() };
        let is_error = match line.first() {
            Some(b'$') if self.config.ask == SyncRequest::DualChannel => false,
            Some(b'+') => false,
            Some(b'-') => true,
            _ => return Err(unexpected()),
        };
        match to {
            Command::Ping => {
                let code = RemoteError::of(&line[1..]);
                // These errors are fine: the primary wants AUTH, which comes next, or this user may
                // not PING.
                let passes = code.is_denial() || code == RemoteError::NotPermitted;
                // A candidate may fetch the log from a member that has no primary. That member may
                // refuse PING because its data is stale, which must not end the fetch.
                let is_stale_source = code == RemoteError::PrimaryDown
                    && self.config.ticket.is_some_and(|ticket| ticket.is_fetch);
                if is_error && !is_stale_source && !passes {
                    return Err(HandshakeError::Ping(text()));
                }
                self.introduce();
            }
            Command::Auth if is_error => return Err(HandshakeError::Auth(text())),
            Command::Auth => {}
            Command::Required(_) | Command::Psync
                if is_error && matches!(self.config.ask, SyncRequest::Resume(_)) =>
            {
                self.awaited.clear();
                self.outcome = Some(HandshakeOutcome::ResumeRefused);
            }
            Command::Required(_) if is_error => return Err(unexpected()),
            Command::Replconf(name) | Command::Required(name) => {
                if name == VERSION && is_error {
                    self.command(Command::Hello, &["HELLO", "2"]);
                } else if name == VERSION && line == b"+OK" {
                    self.primary.dialect = Some(Dialect::Valkey);
                    // HELLO tells Valkey's release. Only a replica that offers `redis_dialects`
                    // uses that.
                    if self.config.offers.redis_dialects {
                        self.command(Command::Hello, &["HELLO", "2"]);
                    }
                } else if name == VERSION {
                    let unknown = || HandshakeError::UnknownDialect(text());
                    self.primary = PrimaryFacts::of_ringfort(&line[1..]).ok_or_else(unknown)?;
                }
                let is_other_product = name == VERSION && (is_error || line == b"+OK");
                if is_other_product && self.config.failover {
                    self.command(Command::Statistics, &["INFO", "stats"]);
                }
                if self.awaited.is_empty() {
                    self.ask();
                }
            }
            Command::Hello | Command::Settings | Command::Statistics => {
                unreachable!("its reply is not a line")
            }
            Command::Psync if is_error => self.handle_refusal(line, text())?,
            Command::Psync => {
                let outcome = parse_outcome(line).filter(|outcome| self.is_expected(*outcome));
                self.outcome = Some(outcome.ok_or_else(unexpected)?);
            }
        }
        Ok(())
    }

    /// Returns whether `outcome` answers the request, and uses only what the replica has offered.
    fn is_expected(&self, outcome: HandshakeOutcome) -> bool {
        use {HandshakeOutcome as Outcome, SyncRequest as Request};
        let offers = self.config.offers;
        match (self.config.ask, outcome) {
            (Request::Resume(point), _) => outcome == Outcome::Resumed(point),
            (Request::RdbChannel { .. }, _) => matches!(outcome, Outcome::FullResync { .. }),
            (Request::DualChannel, _) => matches!(outcome, Outcome::DualChannelSnapshot { .. }),
            (Request::Continue { .. }, Outcome::Continue { .. }) => true,
            (_, Outcome::FullResync { .. }) => true,
            (_, Outcome::Interleaved { .. }) => offers.interleaved,
            (_, Outcome::SecondChannel(Request::DualChannel)) => offers.dual_channel,
            (_, Outcome::SecondChannel(_)) => offers.rdb_channel_repl,
            _ => false,
        }
    }

    /// Queues the replication handshake's AUTH, if there is a password, and all its REPLCONF
    /// commands as one pipeline.
    fn introduce(&mut self) {
        let config = self.config.clone();
        match (&config.user, &config.password) {
            (Some(user), Some(password)) => {
                self.command(Command::Auth, &[&b"AUTH"[..], user, password])
            }
            (None, Some(password)) => self.command(Command::Auth, &[&b"AUTH"[..], password]),
            (_, None) => {}
        }
        let port = config.listening_port.to_string();
        self.replconf("REPLCONF listening-port", &["listening-port", &port]);
        if let Some(ip) = &config.announce_ip {
            self.replconf("REPLCONF ip-address", &["ip-address", ip]);
        }
        let offers = ReplicaCapabilities { eof: true, psync2: true, ..self.config.offers };
        let words: Vec<_> = offers.names().flat_map(|name| ["capa", name]).collect();
        words.chunks(CAPA_WORDS_MAX).for_each(|words| self.replconf("REPLCONF capa", words));
        self.replconf(VERSION, &["version", config.version]);
        if let Some(id) = &config.cluster_node_id {
            self.replconf("REPLCONF set-cluster-node-id", &["set-cluster-node-id", id]);
        }
        if let Some(ticket) = self.config.ticket {
            self.require("REPLCONF ringfort-ticket", &["ringfort-ticket", &ticket.encode()]);
        }
        let channel = ["rdb-only", "1", "rdb-channel", "1"];
        match self.config.ask {
            SyncRequest::Fresh | SyncRequest::Continue { .. } => {}
            SyncRequest::Resume(ResumePoint { token, position }) => {
                let point = format!("{token}:{position}");
                self.require("REPLCONF ringfort-resume", &["ringfort-resume", &point]);
            }
            SyncRequest::RdbChannel { main_client_id } => {
                let main = ["main-ch-client-id", &main_client_id.to_string()];
                self.require("REPLCONF rdb-channel", &[&channel[..], &main].concat());
            }
            SyncRequest::DualChannel => self.require("REPLCONF rdb-channel", &channel),
        }
    }

    /// Queues the PSYNC, or the SYNC of Valkey's RDB channel.
    fn ask(&mut self) {
        let (replid, next) = match self.config.ask {
            SyncRequest::DualChannel => return self.command(Command::Psync, &["SYNC"]),
            SyncRequest::Fresh | SyncRequest::Resume(_) | SyncRequest::RdbChannel { .. } => {
                ("?".to_string(), "-1".to_string())
            }
            // PSYNC names the next byte wanted, whereas `offset` counts the bytes received.
            SyncRequest::Continue { replid, offset } => {
                (replid.to_string(), (offset + 1).to_string())
            }
        };
        let words = ["PSYNC", &replid, &next, "FAILOVER"];
        let count = if self.config.failover { 4 } else { 3 };
        self.command(Command::Psync, &words[..count]);
    }

    fn handle_refusal(&mut self, line: &[u8], text: String) -> Result<(), HandshakeError> {
        use RemoteError::{Busy, JoinQuorum, Loading, NoPrimaryLink, PrimaryDown, TryAgain};
        let code = RemoteError::of(&line[1..]);
        if code == JoinQuorum {
            return Err(HandshakeError::Invited);
        }
        if self.config.failover {
            return Err(HandshakeError::FailoverRefused(text));
        }
        if matches!(code, NoPrimaryLink | Loading | PrimaryDown | Busy | TryAgain) {
            return Err(HandshakeError::TryLater(text));
        }
        // Fall back to SYNC, unless it would be denied too, or cannot replace this request.
        let is_main = matches!(self.config.ask, SyncRequest::Fresh | SyncRequest::Continue { .. });
        if code.is_denial() || !is_main || self.config.ticket.is_some() {
            return Err(HandshakeError::Refused(text));
        }
        self.send.extend_from_slice(b"SYNC\r\n");
        self.outcome = Some(HandshakeOutcome::Sync);
        Ok(())
    }

    fn replconf(&mut self, name: &'static str, words: &[&str]) {
        self.command(Command::Replconf(name), &[&["REPLCONF"], words].concat());
    }

    fn require(&mut self, name: &'static str, words: &[&str]) {
        self.command(Command::Required(name), &[&["REPLCONF"], words].concat());
    }

    fn command(&mut self, command: Command, words: &[impl AsRef<[u8]>]) {
        self.awaited.push_back(command);
        ringfort_resp::encode::write_command(&mut self.send, words.iter().map(AsRef::as_ref));
    }
}

/// Returns the number of failed commands of the replication stream in a reply to INFO, or `None` if
/// INFO was refused.
fn discarded_commands(info: &Value) -> Option<u64> {
    let mut lines = str::from_utf8(info.bytes()?).ok()?.lines();
    lines.find_map(|line| line.strip_prefix("unexpected_error_replies:"))?.parse().ok()
}

/// Parses a positive reply to PSYNC, or the line with which Valkey answers SYNC on its RDB channel.
fn parse_outcome(line: &[u8]) -> Option<HandshakeOutcome> {
    let words: Vec<_> = line.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).collect();
    let number = |word| u64::try_from(parse_integer(word)?).ok();
    let token = |word| Replid::parse(word).map(Token);
    Some(match words[..] {
        [b"+FULLRESYNC", replid, offset] => {
            HandshakeOutcome::FullResync { replid: Replid::parse(replid)?, offset: number(offset)? }
        }
        [b"+CONTINUE"] => HandshakeOutcome::Continue { replid: None },
        [b"+CONTINUE", replid] => {
            HandshakeOutcome::Continue { replid: Some(Replid::parse(replid)?) }
        }
        [b"+INTERLEAVED", replid, offset, name] => HandshakeOutcome::Interleaved {
            replid: Replid::parse(replid)?,
            offset: number(offset)?,
            token: token(name)?,
        },
        [b"+RESUME", name, position] => HandshakeOutcome::Resumed(ResumePoint {
            token: token(name)?,
            position: number(position)?,
        }),
        [b"+RDBCHANNELSYNC", id] => {
            HandshakeOutcome::SecondChannel(SyncRequest::RdbChannel { main_client_id: number(id)? })
        }
        [b"+DUALCHANNELSYNC"] => HandshakeOutcome::SecondChannel(SyncRequest::DualChannel),
        [first, replid, _database, id] => HandshakeOutcome::DualChannelSnapshot {
            replid: Replid::parse(replid)?,
            offset: number(first.strip_prefix(b"$ENDOFF:")?)?,
            client_id: number(id)?,
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
