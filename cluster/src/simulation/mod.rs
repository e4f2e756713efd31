//! Simulates clusters of many nodes in one thread, with real state machines and virtual time. The
//! network delays, drops and duplicates messages, and partitions. Processes are killed between two
//! actions and restarted from what was on disk. A run is determined by its seed.
//!
//! - `rules`: invariants that are checked after every step and at the end
//! - `scenarios`: tests of individual behaviours
//! - `new_shards`: replicas that join a primary without slots
//! - `seeds`: a thousand small clusters with random faults
//! - `slot_moves`: the same, while slots migrate with their keys
//! - `fleets`: clusters with data that lose one node at a time
//! - `synchronous`: a shard with synchronous replication, under overlapping faults
//! - `large`: a large cluster that loses a third of its primaries
//! - `fuzz`: random messages

mod data;
mod fleets;
mod fuzz;
mod large;
mod network;
mod new_shards;
mod rules;
mod scenarios;
mod seeds;
mod slot_moves;
pub(crate) mod synchronous;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use network::{Network, Packet, SocketId};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;
use ringfort_simulation::{Clock, Faults, Partitions, Random, Simulation, run_seeds, test_bugs};
use rules::{GROUP_SLOTS, Rules};

use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::machine::{
    Action, Config, DataFacts, InjectedBug, KeyspaceInfo, LinkId, Machine, Reply, missed_after_ms,
};
use crate::message::{Body, Message, NodeFlags, Ports};
use crate::slots::SlotSet;
use crate::state::{ClusterState, Node};

/// The index of a simulated cluster node's process, in order of creation.
type Host = usize;
type CommandResult = Result<Reply, Error>;

const BUS_PORT: u16 = 16_379;
const SEEDS: u64 = 1000;

#[derive(Default)]
struct World {
    clock: Clock<Event>,
    random: Random,
    hosts: Vec<Process>,
    network: Network,
    rules: Rules,
    /// The chance, in thousandths, that a simulated node is killed after each action that it
    /// carries out.
    kills_per_mille: u64,
    /// The minimum time before a randomly killed simulated node restarts.
    restart_ms_min: u64,
    /// Whether the simulation occasionally partitions a slot migration's target from its source
    /// just before it claims the slots.
    partitions_claims: bool,
    fault: Option<InjectedBug>,
    writes: writes::Writes,
    /// The chance, in thousandths, that a simulated node saves its data to disk at each step of
    /// writes and replication.
    saves_per_mille: u64,
    /// The upper bound of the random time that a simulated full sync or file load takes.
    sync_ms_max: u64,
    /// How long a simulated node's fsynced write of nodes.conf takes.
    sync_disk_ms: u64,
    /// Whether losing a simulated write that all replicas had confirmed fails the test. It requires
    /// faults that leave the nodes time to recover.
    is_strict: bool,
    /// Whether the simulation models each node's nodes.conf and checks its invariants. That is too
    /// expensive with thousands of nodes.
    is_watched: bool,
}

struct Process {
    machine: Option<Machine>,
    /// The cluster state that the simulated node last persisted: its nodes.conf.
    disk: ClusterState,
    config: Config,
    ip: IpAddr,
    /// The cluster state that the simulated node is writing to disk, if any. No other action runs
    /// until that finishes.
    writing: Option<ClusterState>,
    /// The number of times the simulated process has started, used to drop events for an earlier
    /// incarnation.
    life: u32,
    links: BTreeMap<LinkId, (SocketId, usize)>,
    tick_ms: u64,
    /// The simulated time until which the process is frozen.
    frozen_until_ms: u64,
    data: data::Data,
}

impl Process {
    fn announced_ip(&self) -> IpOrName {
        self.config.ip.unwrap_or(self.ip.into())
    }
}

#[derive(Debug)]
enum Event {
    Tick(Host),
    /// A packet arrives at one end of a simulated connection. The number is 0 for the client and 1
    /// for the server.
    Arrive(SocketId, usize, Packet),
    /// A simulated DNS lookup completes: the first host learns the second host's IP address.
    LookedUp(Host, Host),
    Start(Host),
    Thawed(Host),
    /// A simulated host's fsynced write of nodes.conf completes. The number is the incarnation of
    /// the process that started it.
    Written(Host, u32),
    Copy(slot_moves::Copy),
    /// A periodic simulation event at which all nodes write and replicate data.
    Work,
}

/// Returns the IP address that the simulated host with this index starts with.
fn address(host: Host) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, (host / 250) as u8, (host % 250) as u8 + 1))
}

fn new_node(host: Host, id: NodeId) -> Node {
    let mut node = Node::new(id, NodeFlags::PRIMARY);
    node.ip = Some(address(host).into());
    node.ports = Ports { client: 6379, client_tls: 0, bus: BUS_PORT };
    node
}

/// Returns the configuration of a cluster with few slots. All slots of one owner behave alike.
fn config(node_timeout_ms: u64) -> Config {
    Config { node_timeout_ms, require_full_coverage: false, ..Config::default() }
}

fn run_command(machine: &mut Machine, now_ms: u64, line: &str, is_empty: bool) -> CommandResult {
    let words = OwnedArgs::new(line.split(' ').map(str::as_bytes));
    let data = KeyspaceInfo { is_empty, has_keys_in: &|_| false };
    machine.command(now_ms, &words.args(), &data).expect("a command")
}

impl World {
    /// Creates a simulation of `hosts` running cluster nodes that do not know each other. `seed`
    /// determines all its randomness.
    fn new(seed: u64, hosts: usize, config: &Config) -> World {
        let mut random = Random::new(seed);
        let nodes = (0..hosts).map(|host| new_node(host, NodeId::from_random(random.bytes())));
        let mut world = World::with_disks(seed, nodes.map(ClusterState::new).collect(), config);
        world.start_all();
        world
    }

    /// Creates a simulation with one cluster node for each nodes.conf state in `disks`, without
    /// starting them.
    fn with_disks(seed: u64, disks: Vec<ClusterState>, config: &Config) -> World {
        let make = |(host, disk): (Host, ClusterState)| Process {
            machine: None,
            config: Config { ports: disk.myself().ports, ..config.clone() },
            disk,
            ip: address(host),
            writing: None,
            life: 0,
            links: BTreeMap::new(),
            tick_ms: 0,
            frozen_until_ms: 0,
            data: data::Data::default(),
        };
        let hosts = disks.into_iter().enumerate().map(make).collect();
        World { random: Random::new(!seed), hosts, is_watched: true, ..World::default() }
    }

    fn start_all(&mut self) {
        (0..self.hosts.len()).for_each(|host| self.start(host));
        self.clock.after(0, Event::Work);
    }

    /// Creates a simulated cluster of `primaries` primaries with `replicas` replicas each, formed
    /// as redis-cli does.
    fn cluster(seed: u64, primaries: usize, replicas: usize, config: &Config) -> World {
        let mut world = World::new(seed, primaries * (replicas + 1), config);
        world.form(world.hosts.len(), primaries);
        world
    }

    /// Injects the bug `fault` into the cluster state machines of all current and future simulated
    /// nodes. `None` removes it.
    fn plant(&mut self, fault: Option<InjectedBug>) {
        self.fault = fault;
        self.hosts
            .iter_mut()
            .flat_map(|process| &mut process.machine)
            .for_each(|machine| machine.plant(fault));
    }

    /// Forms a cluster from the first `hosts` simulated processes, of which the first `primaries`
    /// get slots and the rest become their replicas. Further processes stay standalone.
    fn form(&mut self, hosts: usize, primaries: usize) {
        self.begin_forming(hosts, 0..primaries);
        self.run_until_met(hosts);
        (primaries..hosts).for_each(|host| self.make_replica(host, host % primaries));
        let others = (hosts < self.hosts.len()).then_some(hosts);
        self.run_until("all agree", |world| world.convergence_without(others).is_ok());
    }

    /// Assigns slots to each of `primaries`, and tells the first `hosts` nodes to meet.
    fn begin_forming(&mut self, hosts: usize, primaries: impl IntoIterator<Item = Host>) {
        for (first, host) in (0..).step_by(GROUP_SLOTS.into()).zip(primaries) {
            let last = first + GROUP_SLOTS - 1;
            self.command(host, &format!("CLUSTER ADDSLOTSRANGE {first} {last}")).unwrap();
        }
        (1..hosts).for_each(|host| self.meet(0, host));
    }

    fn make_replica(&mut self, host: Host, primary: Host) {
        let line = format!("CLUSTER REPLICATE {}", self.id(primary));
        self.run_until("it knows the primary", |world| world.command(host, &line).is_ok());
    }

    fn meet(&mut self, host: Host, other: Host) {
        let ip = self.hosts[other].ip;
        self.command(host, &format!("CLUSTER MEET {ip} 6379 {BUS_PORT}")).unwrap();
    }

    /// Runs until the first `hosts` nodes know each other.
    fn run_until_met(&mut self, hosts: usize) {
        self.run_until("all know each other", |world| {
            world.machines().take(hosts).all(|(_, machine)| machine.state().nodes_len() == hosts)
        });
    }

    fn id(&self, host: Host) -> NodeId {
        self.hosts[host].disk.myself().id
    }

    fn machine(&self, host: Host) -> &Machine {
        self.hosts[host].machine.as_ref().expect("it runs")
    }

    fn myself(&self, host: Host) -> &Node {
        self.machine(host).state().myself()
    }

    fn follows(&self, host: Host, primary: Host) -> bool {
        self.myself(host).primary == Some(self.id(primary))
    }

    /// Returns the owner of `slot` according to `host`.
    fn owner(&self, host: Host, slot: u16) -> Option<NodeId> {
        self.machine(host).state().owner(Slot::new(slot)?).map(|node| node.id)
    }

    fn machines(&self) -> impl Iterator<Item = (Host, &Machine)> {
        self.hosts
            .iter()
            .enumerate()
            .filter_map(|(host, process)| Some((host, process.machine.as_ref()?)))
    }

    fn command(&mut self, host: Host, line: &str) -> CommandResult {
        let Process { machine, data, .. } = &mut self.hosts[host];
        let machine = machine.as_mut().expect("it runs");
        let reply = run_command(machine, self.clock.now_ms, line, data.now.keys.is_empty());
        if line.starts_with("CLUSTER RESET") {
            self.rules.reset(host);
        }
        self.carry_out(host);
        reply
    }

    /// Returns the simulated host that handles `event`, which must wait while that host is frozen.
    /// Returns `None` if there is no such host.
    fn concerned(&self, event: &Event) -> Option<Host> {
        match event {
            Event::Tick(host) | Event::LookedUp(host, _) | Event::Thawed(host) => Some(*host),
            Event::Arrive(socket, side, _) => self.network.host_at(*socket, *side),
            Event::Start(_) | Event::Written(..) | Event::Copy(_) | Event::Work => None,
        }
    }

    fn is_frozen(&self, host: Host) -> bool {
        self.hosts[host].frozen_until_ms > self.clock.now_ms
    }

    /// Calls `input` with a host's cluster state machine and the time, and carries out its actions.
    /// Returns `None` if the host is not running.
    fn with<T>(&mut self, host: Host, input: impl FnOnce(&mut Machine, u64) -> T) -> Option<T> {
        let process = &mut self.hosts[host];
        let machine = process.machine.as_mut()?;
        // The machine samples the facts only when it is woken, and may miss intermediate values.
        machine.set_facts(self.clock.now_ms, process.data.facts());
        let output = input(machine, self.clock.now_ms);
        self.carry_out(host);
        Some(output)
    }

    fn start(&mut self, host: Host) {
        let load_ms = self.random.up_to(self.sync_ms_max);
        let process = &mut self.hosts[host];
        if process.machine.is_some() {
            return;
        }
        process.life += 1;
        process.frozen_until_ms = 0;
        process.data.load_file(self.clock.now_ms + load_ms);
        let facts = process.data.facts();
        let seed = self.random.next();
        let small = ClusterState::new(process.disk.myself().clone());
        let mut state = if self.is_watched {
            process.disk.clone()
        } else {
            std::mem::replace(&mut process.disk, small)
        };
        state.unix_zero_ms = 1_700_000_000_000;
        let mut machine =
            Machine::new(state, process.config.clone(), facts, seed, self.clock.now_ms);
        machine.plant(self.fault);
        if self.is_watched {
            self.rules.started(host, &machine);
        }
        process.machine = Some(machine);
        self.carry_out(host);
        self.finish_loading(host);
        self.with(host, Machine::tick);
    }

    /// Kills a simulated node and closes its connections. Confirmed writes that die with it are no
    /// longer required to survive.
    fn kill(&mut self, host: Host) {
        self.clock.trace(|| format!("{host} dies"));
        self.hosts[host].machine = None;
        self.hosts[host].writing = None;
        self.forgive_owned(host);
        self.forgive_returned();
        self.forgive_lost();
        let links = std::mem::take(&mut self.hosts[host].links);
        links.into_values().for_each(|(socket, side)| self.hang_up(socket, side));
    }

    fn carry_out(&mut self, host: Host) {
        while self.hosts[host].writing.is_none()
            && let Some(action) = self.hosts[host].machine.as_mut().and_then(Machine::poll_action)
        {
            if !matches!(action, Action::Send { .. } | Action::SlotsChanged) {
                self.clock.trace(|| format!("{host} {action:?}"));
            }
            self.perform(host, action);
            if self.random.per_mille(self.kills_per_mille) {
                self.kill(host);
                self.clock.after(self.restart_ms_min + self.random.below(3000), Event::Start(host));
            }
        }
        let Process { machine: Some(machine), tick_ms, .. } = &mut self.hosts[host] else { return };
        if self.is_watched {
            self.rules.check(host, machine);
        }
        self.clock.set_timer(tick_ms, machine.next_timeout_ms(), Event::Tick(host));
    }

    fn perform(&mut self, host: Host, action: Action) {
        let process = &mut self.hosts[host];
        let machine = process.machine.as_ref().expect("the machine is running");
        match action {
            Action::Persist { synced: true } if self.sync_disk_ms > 0 => {
                process.writing = Some(machine.state().clone());
                self.clock.after(self.sync_disk_ms, Event::Written(host, process.life));
            }
            Action::Persist { .. } if self.is_watched => process.disk = machine.state().clone(),
            Action::Connect { link, ip, .. } => self.dial(host, link, ip),
            Action::Disconnect(link) => {
                if let Some((socket, side)) = process.links.remove(&link) {
                    self.hang_up(socket, side);
                }
            }
            Action::Send { link, message } => self.send(host, link, message),
            Action::BecomePrimary => {
                self.rules.promoted(host, machine);
                process.data.become_primary(self.random.next());
            }
            Action::Follow { ip, .. } => process.data.follow(ip),
            Action::PauseWrites { until_ms } => {
                process.data.paused_until_ms = until_ms;
                let now_ms = self.clock.now_ms;
                let offset = process.data.now.offset;
                process.machine.as_mut().expect("it runs").writes_paused(now_ms, offset);
            }
            Action::Resolve { host_name, .. } => {
                let other = host_name.parse().expect("hosts are named by their numbers");
                self.clock.after(1, Event::LookedUp(host, other));
            }
            Action::ResumeWrites => process.data.paused_until_ms = 0,
            Action::DropAllKeys => self.lose_data(host),
            Action::SlotsChanged => self.take_map(host),
            Action::DropKeys(slots) => self.drop_keys(host, &slots),
            Action::CopySlots { name, slots, ip, .. } => self.begin_copy(host, name, slots, ip),
            Action::EndCopy { name } => process.data.outgoing.end(name),
            Action::KeepReceived { name } => {
                let image = &mut process.data.now;
                let completed = machine.slot_moves().iter().find(|each| each.name == name);
                image.imported = completed.map(|each| (name, each.slots.clone()));
                if let Some(it) = image.arriving.remove(&name) {
                    it.slots.iter().for_each(|slot| image.keys.set(slot, it.keys.last(slot)));
                }
            }
            Action::DropReceived { name } => drop(process.data.now.arriving.remove(&name)),
            Action::Persist { .. } | Action::Deliver { .. } | Action::Log { .. } => {}
        }
    }
}

impl Simulation for World {
    type Event = Event;
    const PATIENCE_MS: u64 = 120_000;

    fn clock(&mut self) -> &mut Clock<Event> {
        &mut self.clock
    }

    fn dispatch(&mut self, event: Event) {
        let at_ms = self.clock.now_ms;
        if let Some(host) = self.concerned(&event).filter(|host| self.is_frozen(*host)) {
            return self.clock.at(self.hosts[host].frozen_until_ms, event);
        }
        match event {
            Event::Tick(host) if self.hosts[host].tick_ms != at_ms => {}
            Event::Tick(host) => _ = self.with(host, Machine::tick),
            Event::LookedUp(host, other) => {
                let id = self.id(other);
                let ip = self.hosts[other].ip;
                self.with(host, |machine, now_ms| machine.handle_resolved(now_ms, id, ip));
            }
            Event::Start(host) => self.start(host),
            Event::Thawed(host) => {
                if self.with(host, Machine::tick).is_some() {
                    self.take_map(host);
                }
            }
            Event::Written(host, life) if self.hosts[host].life == life => {
                if let Some(state) = self.hosts[host].writing.take() {
                    self.hosts[host].disk = state;
                    self.carry_out(host);
                }
            }
            Event::Written(..) => {}
            Event::Work => self.work(),
            Event::Copy(copy) => self.copy(copy),
            Event::Arrive(socket, side, packet) => self.arrive(socket, side, packet),
        }
    }

    fn convergence(&self) -> Result<(), String> {
        self.convergence_without(None)
    }
}

impl Faults for World {
    fn kill_for(&mut self, host: Host, ms: u64) {
        self.kill(host);
        self.clock.after(ms, Event::Start(host));
    }

    fn freeze_for(&mut self, host: Host, ms: u64) {
        self.clock.trace(|| format!("{host} is frozen for {ms} ms"));
        self.hosts[host].frozen_until_ms = self.clock.now_ms + ms;
        if ms >= missed_after_ms(self.hosts[host].config.node_timeout_ms) {
            // The data side notices the long pause, and serves nothing until it gets a new slot
            // map.
            self.hosts[host].data.served = SlotSet::default();
            self.clock.after(ms, Event::Thawed(host));
        }
    }

    fn partitions(&mut self) -> &mut Partitions {
        &mut self.network.partitions
    }

    fn end_faults(&mut self) {
        self.network.partitions.heal();
        self.network.is_rough = false;
        self.partitions_claims = false;
        self.kills_per_mille = 0;
        (0..self.hosts.len()).for_each(|host| self.start(host));
    }
}
