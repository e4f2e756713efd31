//! Asks one process for its state, and for the addresses of the others.

use std::net::IpAddr;
use std::time::Duration;

use ringfort_client::{
    Access, Address, Connection, Failure, Info, attribute, error_text, field, text,
};
use ringfort_cluster::sentinel::{CHANNEL, Hello};
use ringfort_health::{Check, DIRECTIVES, Problem, ProcessKind, Severity};
use ringfort_net::clock::wall_clock_ms;
use ringfort_resp::{RemoteError, Value};

use crate::members::{self, Member};
use crate::server::{integer, is_unavailable, is_unknown_command};

/// Each sentinel announces itself this often on the nodes that it monitors.
const HELLO_PERIOD: Duration = Duration::from_secs(2);

/// The directives that are compared between a shard's nodes. No report contains their values.
const COMPARED_DIRECTIVES: [&str; 4] =
    ["repl-protect-data", "requirepass", "masterauth", "masteruser"];

/// A process that the user or another process has named.
#[derive(Clone)]
pub struct Lead {
    /// The addresses to try, in order. There is at least one.
    pub addresses: Vec<Address>,
    /// Its kind, according to the process that has named it.
    pub kind: Option<ProcessKind>,
    /// How bad it is if it does not answer.
    pub absence: Severity,
    /// Whether it may have sentinels that no other process will name.
    pub seeks_sentinels: bool,
}

pub struct Prober {
    pub access: Access,
    pub sentinel_access: Option<Access>,
    pub timeout: Duration,
    /// How many events to ask for.
    pub events: u32,
}

/// A process's report on itself and the others.
pub struct State {
    /// With a node's directives and CLUSTER INFO.
    pub info: Info,
    pub ip: IpAddr,
    /// How far its clock is ahead of the local one.
    pub clock_skew_ms: i64,
    /// Its view of its cluster, with itself first. Empty outside a cluster.
    pub cluster: Vec<Member>,
    /// A sentinel's primaries.
    pub monitored: Vec<Monitored>,
    /// One of the sentinels that monitor this node.
    pub sentinel: Option<Address>,
    pub events: Vec<Event>,
    /// The problems of the probe itself, such as a refused command.
    pub problems: Vec<Problem>,
}

/// A sentinel's view of one primary.
pub struct Monitored {
    pub name: String,
    pub primary: Address,
    pub quorum: usize,
    pub replicas: Vec<Peer>,
    /// The other sentinels.
    pub sentinels: Vec<Peer>,
}

pub struct Peer {
    pub address: Address,
    pub is_up: bool,
}

pub struct Event {
    /// By the process's own clock.
    pub at_ms: i64,
    pub kind: String,
    pub text: String,
}

impl Lead {
    pub fn new(address: Address, kind: Option<ProcessKind>) -> Lead {
        let absence = match kind {
            Some(ProcessKind::Replica | ProcessKind::Sentinel) => Severity::Risk,
            _ => Severity::Outage,
        };
        Lead { addresses: vec![address], kind, absence, seeks_sentinels: kind.is_none() }
    }

    /// Describes why the process could not be asked.
    pub fn problem(&self, failure: &Failure) -> Problem {
        let text = failure.to_string();
        match failure {
            _ if RemoteError::of(text.as_bytes()) == RemoteError::Busy => {
                Check::BusyScript.problem(self.absence, "runs a long script, and answers BUSY")
            }
            _ if text.contains("max number of clients") => {
                Check::TooManyClients.problem(self.absence, "refuses new clients")
            }
            Failure::Fatal(_) => {
                Check::Unreachable.problem(self.absence, format!("does not answer: {text}"))
            }
            Failure::Denied(_) => Check::Denied.risk(format!("cannot be checked: {text}")),
            Failure::Refused(_) => Check::Unchecked.risk(format!("cannot be checked: {text}")),
        }
    }
}

impl Prober {
    /// The time after which a probe that still trickles along counts as failed.
    pub fn patience(&self) -> Duration {
        4 * self.timeout + HELLO_PERIOD
    }

    pub fn probe(&self, lead: &Lead) -> Result<State, Failure> {
        let mut connection = self.connect(lead)?;
        let mut probe = Probe::begin(&mut connection)?;
        match probe.state.info.kind() {
            ProcessKind::Sentinel => probe.read_monitored()?,
            ProcessKind::Proxy => {}
            ProcessKind::Primary | ProcessKind::Replica => probe.read_node(&COMPARED_DIRECTIVES)?,
        }
        if self.events > 0 && probe.state.info.is_ringfort() {
            probe.read_events(self.events)?;
        }
        let is_standalone = probe.state.info.mode() == "standalone"
            && probe.state.info.kind() != ProcessKind::Proxy;
        if lead.seeks_sentinels && is_standalone {
            let has_secret = self.access.password.is_some() || self.sentinel_access.is_some();
            probe.seek_sentinel(HELLO_PERIOD + self.timeout, has_secret)?;
        }
        Ok(probe.state)
    }

    fn connect(&self, lead: &Lead) -> Result<Connection, Failure> {
        let mut result = self.log_in(&lead.addresses[0], lead.kind);
        for address in &lead.addresses[1..] {
            result = result.or_else(|failure| self.log_in(address, lead.kind).or(Err(failure)));
        }
        result
    }

    /// Tries each set of credentials that may apply, and then none. Often only the nodes or only
    /// the sentinels have a password.
    fn log_in(&self, address: &Address, kind: Option<ProcessKind>) -> Result<Connection, Failure> {
        let (first, second) = match (&self.sentinel_access, kind) {
            (Some(own), Some(ProcessKind::Sentinel)) => (own, None),
            (Some(own), None) => (&self.access, Some(own)),
            _ => (&self.access, None),
        };
        let failure = match Connection::open(address, first) {
            Err(failure) if is_about_credentials(&failure) => failure,
            result => return result,
        };
        let anonymous = self.access.with_credentials(None, None);
        let mut others = second.into_iter().chain([&anonymous]);
        others.find_map(|access| Connection::open(address, access).ok()).ok_or(failure)
    }
}

fn is_about_credentials(failure: &Failure) -> bool {
    matches!(failure, Failure::Denied(_)) || failure.to_string().contains("without any password")
}

/// Returns the problems that a data node has by its own account.
pub fn node_problems(connection: &mut Connection) -> Result<Vec<Problem>, Failure> {
    let mut probe = Probe::begin(connection)?;
    probe.read_node(&[])?;
    let mut problems = probe.state.problems;
    problems.extend(ringfort_health::problems(&probe.state.info));
    Ok(problems)
}

struct Probe<'c> {
    connection: &'c mut Connection,
    state: State,
}

impl<'c> Probe<'c> {
    fn begin(connection: &'c mut Connection) -> Result<Probe<'c>, Failure> {
        let asked_ms = wall_clock_ms();
        let info = match connection.pipeline(&[vec![b"INFO", b"all"]])?.remove(0) {
            Value::Error(error) => return Err(Failure::Refused(error_text(&error))),
            reply => Info::of(&reply),
        };
        if info.field("run_id").is_none() {
            return Err(Failure::Refused("its INFO has no run_id".to_owned()));
        }
        let clock_skew_ms = match (info.number("server_time_usec") / 1000) as i64 {
            0 => 0,
            // Any time between the request and the reply is correct.
            own_ms => own_ms - own_ms.min(wall_clock_ms()).max(asked_ms),
        };
        let state = State {
            info,
            ip: connection.peer_ip(),
            clock_skew_ms,
            cluster: Vec::new(),
            monitored: Vec::new(),
            sentinel: None,
            events: Vec::new(),
            problems: Vec::new(),
        };
        Ok(Probe { connection, state })
    }

    /// Returns the reply, which is [`Value::Null`] if the command is refused.
    fn ask(&mut self, words: &[&str]) -> Result<Value, Failure> {
        let command = words.iter().map(|word| word.as_bytes()).collect();
        let error = match self.connection.pipeline(&[command])?.remove(0) {
            Value::Error(error) => error,
            reply => return Ok(reply),
        };
        // Releases up to 0.3.0 have no events. INFO shows why a node is unavailable.
        let is_expected =
            words[0] == "EVENTLOG" && is_unknown_command(&error) || is_unavailable(&error);
        if !is_expected {
            let text = format!("refuses {}: {}", words[0], error_text(&error));
            self.state.problems.push(Check::Unchecked.risk(text));
        }
        Ok(Value::Null)
    }

    /// Reads what the health checks need, and `more_directives`.
    fn read_node(&mut self, more_directives: &[&str]) -> Result<(), Failure> {
        // Redis 6 takes only one name at a time.
        for name in DIRECTIVES.iter().chain(more_directives) {
            let reply = self.ask(&["CONFIG", "GET", name])?;
            if reply == Value::Null {
                break;
            }
            if let Some(value) = field(&reply, name) {
                self.state.info.add(name, text(value));
            }
        }
        if self.state.info.mode() != "cluster" {
            return Ok(());
        }
        for (name, value) in Info::of(&self.ask(&["CLUSTER", "INFO"])?).fields() {
            self.state.info.add(name, value);
        }
        let nodes = self.ask(&["CLUSTER", "NODES"])?;
        if nodes != Value::Null {
            let invalid = || Failure::Refused("invalid reply to CLUSTER NODES".to_owned());
            self.state.cluster = members::parse(&text(&nodes)).ok_or_else(invalid)?;
        }
        Ok(())
    }

    fn read_monitored(&mut self) -> Result<(), Failure> {
        for primary in self.ask(&["SENTINEL", "MASTERS"])?.members() {
            let Some(Peer { address, .. }) = peer(primary) else { continue };
            let name = field(primary, "name").map(text).unwrap_or_default().into_owned();
            let quorum = field(primary, "quorum").and_then(|it| text(it).parse().ok()).unwrap_or(0);
            let replicas = self.peers("REPLICAS", &name)?;
            let sentinels = self.peers("SENTINELS", &name)?;
            self.state.monitored.push(Monitored {
                name,
                primary: address,
                quorum,
                replicas,
                sentinels,
            });
        }
        Ok(())
    }

    fn peers(&mut self, kind: &str, name: &str) -> Result<Vec<Peer>, Failure> {
        Ok(self.ask(&["SENTINEL", kind, name])?.members().iter().filter_map(peer).collect())
    }

    fn read_events(&mut self, count: u32) -> Result<(), Failure> {
        let event = |entry: &Value| {
            let [at_ms, kind, message] = entry.members() else { return None };
            Some(Event {
                at_ms: integer(at_ms)?,
                kind: text(kind).into(),
                text: text(message).into(),
            })
        };
        let reply = self.ask(&["EVENTLOG", &count.to_string()])?;
        self.state.events = reply.members().iter().rev().filter_map(event).collect();
        Ok(())
    }

    /// Listens for a sentinel's hello, because a node does not know its sentinels' ports. The
    /// connection is a subscriber afterwards.
    fn seek_sentinel(&mut self, patience: Duration, has_secret: bool) -> Result<(), Failure> {
        let counts = self.ask(&["PUBSUB", "NUMSUB", CHANNEL])?;
        let Some(subscribers) = field(&counts, CHANNEL).and_then(integer) else { return Ok(()) };
        if subscribers == 0 && self.state.info.field("sentinel_group").is_none() {
            return Ok(());
        }
        if subscribers > 0 {
            if has_secret && self.may_have_forged_hellos()? {
                let text = "has sentinels, but any of its users could forge their addresses";
                self.state.problems.push(Check::UnknownSentinels.risk(text));
                return Ok(());
            }
            if self.ask(&["SUBSCRIBE", CHANNEL])? == Value::Null {
                return Ok(());
            }
            if self.connection.has_input_within(patience) {
                self.state.sentinel = hello_sender(&self.connection.receive()?);
            }
        }
        if self.state.sentinel.is_none() {
            let text = "has had sentinels, but hears from none of them";
            self.state.problems.push(Check::SentinelsGone.risk(text));
        }
        Ok(())
    }

    /// Whether a less privileged user could publish a hello, and so be sent the credentials.
    /// Ringfort accepts hellos only from administrators.
    fn may_have_forged_hellos(&mut self) -> Result<bool, Failure> {
        if self.state.info.is_ringfort() {
            return Ok(false);
        }
        Ok(self.ask(&["ACL", "USERS"])?.members().len() != 1)
    }
}

impl State {
    /// Returns the address of a replica's primary.
    pub fn primary(&self) -> Option<Address> {
        address(self.info.field("master_host")?, self.info.field("master_port")?)
    }

    /// Returns the nodes to which a proxy sends writes.
    pub fn backends(&self) -> impl Iterator<Item = Address> {
        self.info.records("proxy_node_").filter_map(|it| Address::parse(attribute(it, "address")?))
    }

    /// Returns the processes that this one names.
    pub fn leads(&self) -> Vec<Lead> {
        // A cluster node's replication links use other addresses than its clients may.
        if !self.cluster.is_empty() {
            return self.cluster.iter().filter_map(lead_of_member).collect();
        }
        let mut leads = Vec::new();
        let mut add = |kind, address| leads.push(Lead::new(address, Some(kind)));
        for group in &self.monitored {
            add(ProcessKind::Primary, group.primary.clone());
            group.replicas.iter().for_each(|it| add(ProcessKind::Replica, it.address.clone()));
            group.sentinels.iter().for_each(|it| add(ProcessKind::Sentinel, it.address.clone()));
        }
        self.sentinel.iter().for_each(|it| add(ProcessKind::Sentinel, it.clone()));
        let replicas = self.info.records("slave").chain(self.info.records("quorum_member"));
        for replica in replicas.filter(|it| attribute(it, "state") != Some("myself")) {
            address_in(replica).into_iter().for_each(|it| add(ProcessKind::Replica, it));
        }
        for address in self.backends().chain(self.primary()) {
            leads.push(Lead {
                // The sentinels may not know this replica.
                seeks_sentinels: self.sentinel.is_none(),
                ..Lead::new(address, Some(ProcessKind::Primary))
            });
        }
        leads
    }
}

fn lead_of_member(member: &Member) -> Option<Lead> {
    let addresses: Vec<Address> = member.addresses().collect();
    let kind = if member.primary.is_some() { ProcessKind::Replica } else { ProcessKind::Primary };
    let absence = if member.slots.is_empty() { Severity::Risk } else { Severity::Outage };
    (!addresses.is_empty()).then_some(Lead {
        addresses,
        kind: Some(kind),
        absence,
        seeks_sentinels: false,
    })
}

/// Returns `None` for the port 0, which a backup tool has while it takes a snapshot.
fn address(host: &str, port: &str) -> Option<Address> {
    let port = port.parse().ok().filter(|port| *port != 0)?;
    Some(Address { host: host.to_owned(), port })
}

/// Returns the address in an INFO record of a replica.
pub fn address_in(record: &str) -> Option<Address> {
    address(attribute(record, "ip")?, attribute(record, "port")?)
}

fn peer(reply: &Value) -> Option<Peer> {
    let address = address(&text(field(reply, "ip")?), &text(field(reply, "port")?))?;
    let flags = text(field(reply, "flags")?);
    let is_up = !flags.split(',').any(|flag| matches!(flag, "s_down" | "disconnected"));
    Some(Peer { address, is_up })
}

fn hello_sender(message: &Value) -> Option<Address> {
    let hello = Hello::read(text(message.members().get(2)?).as_bytes())?;
    Some(Address { host: hello.host, port: hello.port })
}
