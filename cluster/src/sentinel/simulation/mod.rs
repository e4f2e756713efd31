//! Simulates sentinels and the data nodes they monitor in one thread, with real state machines and
//! virtual time. Connections can be slow, partitioned or reset, and disks can be slow. Processes
//! can be frozen, or killed between two actions and restarted from what was on disk. A run is
//! determined by its seed.
//!
//! - `rules`: invariants that are checked after every step and at the end
//! - `scenarios`: tests of individual behaviours
//! - `seeds`: a thousand groups of sentinels with random faults
//! - `synchronous`: sentinels that monitor a shard with synchronous replication
//! - `data`: a simulated data node

mod data;
mod network;
mod rules;
mod scenarios;
mod seeds;
mod synchronous;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr};

use data::{Node, ok};
use network::{Message, Network, SocketId};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::{Protocol, Reply, ReplyLimits, ReplyParser, Value};
use ringfort_simulation::{Clock, Faults, Partitions, Random, Simulation};
use rules::Rules;

use super::election::Vote;
use super::failover::{FailoverKind, FailoverStep};
use super::{Action, ConnectionId, InjectedBug, Line, Machine, SentinelOptions};

/// The index of a simulated process. Sentinels come first, then data nodes.
type Host = usize;

/// The name of the first monitored primary in the sentinel simulation.
const NAME: &str = "m0";
const PORT: u16 = 6379;

/// Returns the name of the monitored primary with this index. Only the first is valid UTF-8.
fn name_of(primary: usize) -> Vec<u8> {
    match primary {
        0 => NAME.as_bytes().to_vec(),
        _ => vec![b'm', 0x80 + primary as u8],
    }
}

/// The topology and initial sentinel configuration of a simulation.
#[derive(Clone, Copy, Debug)]
struct Settings {
    sentinels: usize,
    primaries: usize,
    /// The number of simulated data nodes per monitored primary, including the primary, which is
    /// initially the first.
    nodes: usize,
    quorum: usize,
    down_after_ms: u64,
    failover_timeout_ms: u64,
    /// Arguments for SENTINEL DEBUG, which set the simulated sentinels' intervals at every startup.
    periods: &'static str,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            sentinels: 3,
            primaries: 1,
            nodes: 3,
            quorum: 2,
            down_after_ms: 1000,
            failover_timeout_ms: 10_000,
            periods: "",
        }
    }
}

#[derive(Default)]
struct World {
    clock: Clock<Event>,
    random: Random,
    settings: Settings,
    processes: Vec<Process>,
    sentinels: Vec<Sentinel>,
    nodes: Vec<Node>,
    network: Network,
    rules: Rules,
    /// The chance, in thousandths, that a simulated sentinel is killed after each action that it
    /// carries out.
    kills_per_mille: u64,
    /// The upper bound of the random time that a simulated sentinel takes to write its
    /// configuration file.
    save_ms_max: u64,
    fault: Option<InjectedBug>,
    /// Whether a synchronous shard takes the place of the simulation's own writes and replication.
    has_shard: bool,
}

struct Process {
    ip: IpAddr,
    is_running: bool,
    /// Whether the simulated process is frozen. Data sent to it waits until it resumes.
    is_stopped: bool,
    /// The number of times the simulated process has been killed, used to drop events for an
    /// earlier incarnation.
    life: u32,
}

impl Process {
    fn is_active(&self) -> bool {
        self.is_running && !self.is_stopped
    }
}

type Lines = Vec<Vec<Vec<u8>>>;

#[derive(Default)]
struct Sentinel {
    machine: Option<Machine>,
    /// The simulated sentinel's configuration file, as it was last written.
    disk: Lines,
    is_saving: bool,
    /// The latest version of its configuration that a simulated sentinel has asked to persist.
    /// `saved` is the version on disk.
    wanted: u64,
    saved: u64,
    /// A simulated sentinel's pending actions and replies in order, each with the configuration
    /// version that must be on disk first. That is 0 for a task that reveals no unsaved state.
    tasks: VecDeque<(u64, Task)>,
    links: BTreeMap<ConnectionId, SocketId>,
    tick_ms: u64,
}

#[derive(Debug)]
enum Task {
    Do(Action),
    /// A reply, and the failover vote that it contains, if any, with the primary's name.
    Answer(SocketId, Value, Option<(Vec<u8>, Vote)>),
}

#[derive(Debug)]
enum Event {
    Tick(Host),
    /// A simulated sentinel's configuration write finishes. Holds the host, its incarnation, the
    /// configuration version and the lines written.
    Saved(Host, u32, u64, Lines),
    /// A simulated connection request reaches its destination.
    Dial(SocketId),
    /// A simulated connection attempt times out, unless it has succeeded.
    ConnectTimeout(SocketId),
    /// Delivers the next message on a simulated connection to its client (0) or server (1) end.
    Arrive(SocketId, usize),
    Start(Host),
    Continue(Host),
    /// A periodic simulation event at which data nodes write and replicate data.
    Work,
}

impl World {
    fn new(seed: u64, settings: Settings) -> World {
        let address = |host: Host| match host.checked_sub(settings.sentinels) {
            None => IpAddr::V4(Ipv4Addr::new(10, 0, 0, host as u8 + 1)),
            Some(node) => IpAddr::V4(Ipv4Addr::new(10, 0, 1, node as u8 + 1)),
        };
        let process =
            |host| Process { ip: address(host), is_running: false, is_stopped: false, life: 0 };
        let primary_of = |node: usize| settings.sentinels + node - node % settings.nodes;
        let lines = |primary: usize| {
            let ip = address(primary_of(primary * settings.nodes));
            let line = |line: String| {
                let mut words: Vec<Vec<u8>> = line.split(' ').map(Vec::from).collect();
                words.insert(1, name_of(primary));
                words
            };
            [
                line(format!("monitor {ip} {PORT} {}", settings.quorum)),
                line(format!("down-after-milliseconds {}", settings.down_after_ms)),
                line(format!("failover-timeout {}", settings.failover_timeout_ms)),
            ]
        };
        let disk: Lines = (0..settings.primaries).flat_map(lines).collect();
        let sentinel = || Sentinel { disk: disk.clone(), ..Sentinel::default() };
        let nodes = settings.primaries * settings.nodes;
        let node = |node: usize| {
            Node::new((!node.is_multiple_of(settings.nodes)).then(|| address(primary_of(node))))
        };
        let hosts = settings.sentinels + nodes;
        let mut world = World {
            random: Random::new(!seed),
            processes: (0..hosts).map(process).collect(),
            sentinels: std::iter::repeat_with(sentinel).take(settings.sentinels).collect(),
            nodes: (0..nodes).map(node).collect(),
            rules: Rules::new(&settings),
            settings,
            ..World::default()
        };
        (0..hosts).rev().for_each(|host| world.start(host));
        world.clock.after(0, Event::Work);
        world
    }

    /// Runs the simulation until all sentinels have discovered each other and the replicas, and
    /// have saved that.
    fn form(&mut self) {
        self.run_until_converged();
        // Let the configurations reach the disk, so that a restarted sentinel remembers the others.
        self.run_ms(4 * self.save_ms_max);
    }

    fn data_host(&self, node: usize) -> Host {
        self.settings.sentinels + node
    }

    fn node_ip(&self, node: usize) -> IpAddr {
        self.processes[self.data_host(node)].ip
    }

    /// Returns the data node index of `host`, or `None` if it is a sentinel.
    fn node_at(&self, host: Host) -> Option<usize> {
        host.checked_sub(self.settings.sentinels)
    }

    fn host_of(&self, ip: IpAddr) -> Option<Host> {
        self.processes.iter().position(|process| process.ip == ip)
    }

    fn machines(&self) -> impl Iterator<Item = (Host, &Machine)> {
        let sentinels = self.sentinels.iter().enumerate();
        sentinels.filter_map(|(host, sentinel)| Some((host, sentinel.machine.as_ref()?)))
    }

    fn start(&mut self, host: Host) {
        let process = &mut self.processes[host];
        if process.is_running {
            return;
        }
        process.is_running = true;
        self.clock.trace(|| format!("{host} starts"));
        if let Some(node) = self.node_at(host) {
            return self.start_node(node);
        }
        let sentinel = &mut self.sentinels[host];
        let options = SentinelOptions::default();
        let seed = self.random.next();
        let now_ms = self.clock.now_ms;
        let made = Machine::new(&sentinel.disk, options, seed, now_ms, &|_| true);
        let mut machine = made.expect("a saved configuration can be read");
        machine.own.fault = self.fault;
        self.rules.started(host, &machine);
        sentinel.machine = Some(machine);
        if !self.settings.periods.is_empty() {
            let line = format!("SENTINEL DEBUG {}", self.settings.periods);
            assert_eq!(self.command(host, &line), ok());
        }
        self.with(host, Machine::tick);
    }

    /// Kills a simulated sentinel or data node and closes its connections. A sentinel loses its
    /// unsaved state.
    fn kill(&mut self, host: Host) {
        let process = &mut self.processes[host];
        if !process.is_running {
            return;
        }
        process.is_running = false;
        process.is_stopped = false;
        process.life += 1;
        self.clock.trace(|| format!("{host} dies"));
        if let Some(sentinel) = self.sentinels.get_mut(host) {
            let disk = std::mem::take(&mut sentinel.disk);
            let tick_ms = sentinel.tick_ms;
            *sentinel = Sentinel { disk, tick_ms, ..Sentinel::default() };
        }
        self.hang_up_all(host);
    }

    fn heal(&mut self) {
        self.network.partitions.heal();
        self.release_held();
    }

    fn stop(&mut self, host: Host) {
        self.clock.trace(|| format!("{host} is frozen"));
        self.processes[host].is_stopped = self.processes[host].is_running;
    }

    fn resume(&mut self, host: Host) {
        if !std::mem::take(&mut self.processes[host].is_stopped) {
            return;
        }
        self.clock.trace(|| format!("{host} resumes"));
        self.release_held();
        if host < self.settings.sentinels {
            self.with(host, Machine::tick);
        }
    }

    /// Calls `input` with a sentinel's state machine and the time, and carries out its actions.
    /// Does nothing if the sentinel is not running.
    fn with(&mut self, host: Host, input: impl FnOnce(&mut Machine, u64)) {
        let Some(machine) = &mut self.sentinels[host].machine else { return };
        input(machine, self.clock.now_ms);
        self.collect(host);
        self.carry_out(host);
    }

    /// Runs the SENTINEL command in `line` on the simulated sentinel `host`, and returns the reply.
    fn command(&mut self, host: Host, line: &str) -> Value {
        let reply = self.ask_machine(host, OwnedArgs::new(line.split(' ').map(str::as_bytes)));
        self.carry_out(host);
        reply
    }

    fn fail_over(&mut self, host: Host, kind: FailoverKind) -> Value {
        self.rules.asked = Some(kind);
        let how = if kind == FailoverKind::Coordinated { " COORDINATED" } else { "" };
        let reply = self.command(host, &format!("SENTINEL FAILOVER {NAME}{how}"));
        self.rules.asked = None;
        reply
    }

    fn retry_failover(&mut self, host: Host, kind: FailoverKind) {
        self.run_until("the failover starts", |world| !world.fail_over(host, kind).is_error());
    }

    fn ask_machine(&mut self, host: Host, words: OwnedArgs) -> Value {
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, Protocol::Resp2);
        let machine = self.sentinels[host].machine.as_mut().expect("it runs");
        let world = super::CommandEnv { is_executable: &|_| true };
        if let Err(error) = machine.command(self.clock.now_ms, &words.args(), &mut reply, &world) {
            reply.error(&error);
        }
        self.collect(host);
        let parsed = ReplyParser::new(ReplyLimits::default()).next(&mut &bytes[..]);
        parsed.expect("the reply is valid").expect("the reply is complete")
    }

    /// Runs a command that has arrived on `socket` at the simulated sentinel `host`, and queues the
    /// reply, which may wait for the disk.
    fn answer(&mut self, host: Host, socket: SocketId, command: &[Vec<u8>]) {
        let (reply, waits) = match &command[0][..] {
            b"PING" => (Value::Simple(b"PONG".to_vec()), false),
            b"PUBLISH" => {
                self.with(host, |machine, now_ms| machine.handle_hello(now_ms, &command[2]));
                (Value::Integer(1), false)
            }
            b"SENTINEL" => {
                let waits = self.fault != Some(InjectedBug::VoteSentBeforePersisted);
                (self.ask_machine(host, OwnedArgs::new(command.iter().map(Vec::as_slice))), waits)
            }
            _ => (ok(), false),
        };
        // The sentinel may have been killed while handling the hello.
        if self.processes[host].is_running {
            let vote = self.vote_in(command, &reply);
            let version = if waits { self.sentinels[host].wanted } else { 0 };
            self.sentinels[host].tasks.push_back((version, Task::Answer(socket, reply, vote)));
            self.carry_out(host);
        }
    }

    /// Extracts the vote from a sentinel's reply to the IS-MASTER-DOWN-BY-ADDR `command`, with the
    /// name of the primary it concerns. Returns `None` if the reply has no vote.
    fn vote_in(&self, command: &[Vec<u8>], reply: &Value) -> Option<(Vec<u8>, Vote)> {
        let [Value::Integer(_), leader, Value::Integer(epoch)] = reply.members() else {
            return None;
        };
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("plain text");
        let leader = text(leader.bytes().expect("an id"));
        let node = self.node_at(self.host_of(text(&command[2]).parse().ok()?)?)?;
        let vote = Vote { leader, epoch: *epoch as u64 };
        (vote.leader != "*").then(|| (name_of(node / self.settings.nodes), vote))
    }

    /// Checks the invariants, moves the pending actions of a simulated sentinel's state machine
    /// into its task queue, and schedules its next tick.
    fn collect(&mut self, host: Host) {
        let sentinel = &mut self.sentinels[host];
        let machine = sentinel.machine.as_mut().expect("the sentinel is running");
        self.rules.check(self.clock.now_ms, host, machine);
        while let Some(action) = machine.poll_action() {
            self.rules.decided(self.clock.now_ms, host, machine, &action);
            match action {
                Action::Persist => sentinel.wanted += 1,
                Action::Connect { .. } | Action::Disconnect(_) | Action::Send { .. } => {
                    sentinel.tasks.push_back((0, Task::Do(action)))
                }
                action => sentinel.tasks.push_back((sentinel.wanted, Task::Do(action))),
            }
        }
        self.clock.set_timer(&mut sentinel.tick_ms, machine.next_timeout_ms(), Event::Tick(host));
    }

    /// Performs a simulated sentinel's queued actions and replies, except those that must wait for
    /// the disk, then starts any pending save. May kill it at random after each one.
    fn carry_out(&mut self, host: Host) {
        let mut held = VecDeque::new();
        let mut held_sockets = BTreeSet::new();
        while let Some((version, task)) = self.sentinels[host].tasks.pop_front() {
            // Replies on one connection must stay in order.
            let socket = if let Task::Answer(socket, ..) = task { Some(socket) } else { None };
            let is_behind = socket.is_some_and(|socket| held_sockets.contains(&socket));
            if version > self.sentinels[host].saved || is_behind {
                held_sockets.extend(socket);
                held.push_back((version, task));
                continue;
            }
            self.perform(host, task);
            if self.random.per_mille(self.kills_per_mille) {
                self.kill(host);
                self.clock.after(self.random.below(3000), Event::Start(host));
            }
            if !self.processes[host].is_running {
                return;
            }
        }
        self.sentinels[host].tasks = held;
        self.save(host);
    }

    fn perform(&mut self, host: Host, task: Task) {
        let sentinel = &mut self.sentinels[host];
        let action = match task {
            Task::Do(action) => action,
            Task::Answer(socket, reply, vote) => {
                if let Some((name, vote)) = vote {
                    self.rules.told_vote(host, &sentinel.disk, &name, &vote);
                }
                return self.send(socket, 0, Message::Reply(reply));
            }
        };
        match action {
            Action::Connect { connection, ip, .. } => self.dial(host, connection, &ip),
            Action::Disconnect(connection) => {
                if let Some(socket) = sentinel.links.remove(&connection) {
                    self.abandon(socket);
                }
            }
            Action::Send { connection, command } => {
                self.rules.sent(host, &command);
                if let Some(socket) = sentinel.links.get(&connection).copied() {
                    self.send(socket, 1, Message::Command(command));
                }
            }
            Action::Event { kind, text, .. } => {
                self.clock.trace(|| format!("{host} {kind} {}", text.escape_ascii()));
            }
            Action::Log { text, .. } => self.clock.trace(|| format!("{host} {text}")),
            Action::Crash => self.kill(host),
            action => unreachable!("the simulation never triggers {action:?}"),
        }
    }

    /// Starts a simulated write of the sentinel's configuration file, which takes a random time, if
    /// it has unsaved changes and no write is running.
    fn save(&mut self, host: Host) {
        let sentinel = &mut self.sentinels[host];
        let version = sentinel.wanted;
        if sentinel.is_saving || sentinel.saved == version {
            return;
        }
        let save_ms = self.random.up_to(self.save_ms_max);
        let lines = sentinel.machine.as_ref().expect("it runs").lines().into_iter();
        let lines: Lines = lines.map(Line::into_words).collect();
        sentinel.is_saving = true;
        self.clock.after(save_ms, Event::Saved(host, self.processes[host].life, version, lines));
    }

    fn saved(&mut self, host: Host, life: u32, version: u64, lines: Lines) {
        /// How long the simulation waits before it tries again to tell a frozen sentinel that its
        /// configuration write has finished.
        const PAUSE_MS: u64 = 50;
        if self.processes[host].life != life {
            return;
        }
        if self.processes[host].is_stopped {
            return self.clock.after(PAUSE_MS, Event::Saved(host, life, version, lines));
        }
        let sentinel = &mut self.sentinels[host];
        sentinel.disk = lines;
        sentinel.saved = version;
        sentinel.is_saving = false;
        if version == sentinel.wanted {
            self.with(host, Machine::saved);
        } else {
            self.carry_out(host);
        }
    }
}

impl Simulation for World {
    type Event = Event;
    const PATIENCE_MS: u64 = 300_000;

    fn clock(&mut self) -> &mut Clock<Event> {
        &mut self.clock
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Tick(host) if self.sentinels[host].tick_ms != self.clock.now_ms => {}
            Event::Tick(host) if self.processes[host].is_stopped => {}
            Event::Tick(host) => self.with(host, Machine::tick),
            Event::Saved(host, life, version, lines) => self.saved(host, life, version, lines),
            Event::Start(host) => self.start(host),
            Event::Continue(host) => self.resume(host),
            Event::Work => self.work(),
            Event::Dial(socket) => self.accept(socket),
            Event::ConnectTimeout(socket) => self.time_out(socket),
            Event::Arrive(socket, side) => self.arrive(socket, side),
        }
    }

    fn convergence(&self) -> Result<(), String> {
        rules::convergence(self)
    }
}

impl Faults for World {
    fn kill_for(&mut self, host: Host, ms: u64) {
        self.kill(host);
        self.clock.after(ms, Event::Start(host));
    }

    fn freeze_for(&mut self, host: Host, ms: u64) {
        self.stop(host);
        self.clock.after(ms, Event::Continue(host));
    }

    fn partitions(&mut self) -> &mut Partitions {
        &mut self.network.partitions
    }

    fn end_faults(&mut self) {
        self.heal();
        for host in 0..self.processes.len() {
            self.start(host);
            self.resume(host);
        }
    }
}
