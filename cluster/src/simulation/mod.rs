//! Simulates clusters of many nodes in one thread, with real state machines and virtual time. The
//! network delays, drops and duplicates messages, and partitions. Processes are killed between two
//! actions and restarted from what was on disk. A run is determined by its seed.
//!
//! - `rules`: invariants that are checked after every step and at the end
//! - `scenarios`: tests of individual behaviours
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
mod rules;
mod scenarios;
mod seeds;
mod slot_moves;
pub(crate) mod synchronous;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use network::{Network, Wire};
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_simulation::{Clock, Random, Simulation, check_found, run_seeds};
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

const BUS_PORT: u16 = 16_379;
const SEEDS: u64 = 1000;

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
    /// How long a simulated node's fsynced write of nodes.conf takes.
    sync_disk_ms: u64,
    /// The cluster state that the simulated node is writing to disk, if any. No other action runs
    /// until that finishes.
    writing: Option<ClusterState>,
    /// The number of times the simulated process has started, used to drop events for an earlier
    /// incarnation.
    life: u32,
    links: BTreeMap<LinkId, (Wire, usize)>,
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
    /// A simulated connection request reaches its destination.
    Dial(Wire),
    /// The simulated node that opened this connection learns whether it succeeded (`true`).
    Dialled(Wire, bool),
    /// A bus message arrives at one end of a simulated connection. The number is 0 for the client
    /// and 1 for the server.
    Arrive(Wire, usize, Box<Message>),
    HangUp(Wire, usize),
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
            sync_disk_ms: 0,
            writing: None,
            life: 0,
            links: BTreeMap::new(),
            tick_ms: 0,
            frozen_until_ms: 0,
            data: data::Data::default(),
        };
        World {
            clock: Clock::new(false),
            random: Random::new(!seed),
            hosts: disks.into_iter().enumerate().map(make).collect(),
            network: Network::default(),
            rules: Rules::default(),
            kills_per_mille: 0,
            restart_ms_min: 0,
            partitions_claims: false,
            fault: None,
            writes: writes::Writes::default(),
            saves_per_mille: 0,
            sync_ms_max: 0,
            is_strict: false,
            is_watched: true,
        }
    }

    fn start_all(&mut self) {
        (0..self.hosts.len()).for_each(|host| self.start(host));
        self.clock.after(0, Event::Work);
    }

    /// Creates a simulated cluster of `primaries` primaries with `replicas` replicas each, formed
    /// as redis-cli does. It uses few slots, because all slots of one owner behave alike.
    fn cluster(seed: u64, primaries: usize, replicas: usize, config: &Config) -> World {
        let config = Config { require_full_coverage: false, ..config.clone() };
        let mut world = World::new(seed, primaries * (replicas + 1), &config);
        world.form(primaries);
        world
    }

    /// Injects the bug `fault` into the cluster state machines of all current and future simulated
    /// nodes. `None` removes it.
    fn plant(&mut self, fault: Option<InjectedBug>) {
        self.fault = fault;
        self.hosts
            .iter_mut()
            .filter_map(|process| process.machine.as_mut())
            .for_each(|machine| machine.plant(fault));
    }

    fn form(&mut self, primaries: usize) {
        self.form_with(self.hosts.len(), primaries);
    }

    /// Forms a cluster from the first `hosts` simulated processes, of which the first `primaries`
    /// get slots and the rest become their replicas. Further processes stay standalone.
    fn form_with(&mut self, hosts: usize, primaries: usize) {
        for host in 0..primaries {
            let first = host * usize::from(GROUP_SLOTS);
            let last = first + usize::from(GROUP_SLOTS) - 1;
            self.command(host, &format!("CLUSTER ADDSLOTSRANGE {first} {last}")).unwrap();
        }
        (1..hosts).for_each(|host| self.meet(0, host));
        self.run_until_met(hosts);
        for host in primaries..hosts {
            let primary = self.id(host % primaries);
            self.run_until("the primary is known as a primary", |world| {
                world.command(host, &format!("CLUSTER REPLICATE {primary}")).is_ok()
            });
        }
        let others = (hosts < self.hosts.len()).then_some(hosts);
        self.run_until("all agree", |world| world.disagreement_but(others).is_none());
    }

    fn meet(&mut self, host: Host, other: Host) {
        let ip = self.hosts[other].ip;
        self.command(host, &format!("CLUSTER MEET {ip} 6379 {BUS_PORT}")).unwrap();
    }

    /// Runs until the first `hosts` nodes know each other.
    fn run_until_met(&mut self, hosts: usize) {
        self.run_until("all know each other", |world| {
            world.machines().take(hosts).all(|(_, it)| it.state().nodes_len() == hosts)
        });
    }

    /// Repairs the network, and starts all processes.
    fn end_faults(&mut self) {
        self.network.partitions.heal();
        (self.network.is_rough, self.partitions_claims, self.kills_per_mille) = (false, false, 0);
        (0..self.hosts.len()).for_each(|host| self.start(host));
    }

    fn id(&self, host: Host) -> NodeId {
        self.hosts[host].disk.myself().id
    }

    fn machine(&self, host: Host) -> &Machine {
        self.hosts[host].machine.as_ref().expect("it runs")
    }

    fn machines(&self) -> impl Iterator<Item = (Host, &Machine)> {
        self.hosts
            .iter()
            .enumerate()
            .filter_map(|(host, process)| Some((host, process.machine.as_ref()?)))
    }

    fn command(&mut self, host: Host, line: &str) -> Result<Reply, Error> {
        let words = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        let args: Args<'_> = words.args();
        let now_ms = self.clock.now_ms;
        let process = &mut self.hosts[host];
        let data =
            KeyspaceInfo { is_empty: process.data.now.keys.is_empty(), has_keys_in: &|_| false };
        let reply = process.machine.as_mut().expect("it runs").command(now_ms, &args, &data);
        if line.starts_with("CLUSTER RESET") {
            self.rules.reset(host);
        }
        self.carry_out(host);
        reply.expect("a command")
    }

    /// Returns the simulated host that handles `event`, which must wait while that host is frozen.
    /// Returns `None` if there is no such host.
    fn concerned(&self, event: &Event) -> Option<Host> {
        match event {
            Event::Tick(host) | Event::LookedUp(host, _) | Event::Thawed(host) => Some(*host),
            Event::Dial(wire) => self.network.host_at(*wire, 1),
            Event::Dialled(wire, _) => self.network.host_at(*wire, 0),
            Event::Arrive(wire, side, _) | Event::HangUp(wire, side) => {
                self.network.host_at(*wire, *side)
            }
            Event::Start(_) | Event::Written(..) | Event::Copy(_) | Event::Work => None,
        }
    }

    fn is_frozen(&self, host: Host) -> bool {
        self.hosts[host].frozen_until_ms > self.clock.now_ms
    }

    /// Freezes a simulated node for `for_ms`. It then handles the events that arrived meanwhile.
    fn freeze(&mut self, host: Host, for_ms: u64) {
        self.clock.trace(|| format!("{host} is frozen for {for_ms} ms"));
        self.hosts[host].frozen_until_ms = self.clock.now_ms + for_ms;
        if for_ms >= missed_after_ms(self.hosts[host].config.node_timeout_ms) {
            // The data side notices the long pause, and serves nothing until it gets a new slot
            // map.
            self.hosts[host].data.served = SlotSet::default();
            self.clock.after(for_ms, Event::Thawed(host));
        }
    }

    /// Applies `input` to a simulated host's cluster state machine and carries out its actions.
    /// Returns `None` if the host is not running.
    fn with<T>(&mut self, host: Host, input: impl FnOnce(&mut Machine) -> T) -> Option<T> {
        let process = &mut self.hosts[host];
        let machine = process.machine.as_mut()?;
        // The machine samples the facts only when it is woken, and may miss intermediate values.
        machine.set_facts(self.clock.now_ms, process.data.facts());
        let output = input(machine);
        self.carry_out(host);
        Some(output)
    }

    fn start(&mut self, host: Host) {
        let load_ms = self.random.below(self.sync_ms_max + 1);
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
        process.machine = Some(machine);
        if self.is_watched {
            self.rules.started(host, self.hosts[host].machine.as_ref().expect("just made"));
        }
        self.carry_out(host);
        self.finish_loading(host);
        let now_ms = self.clock.now_ms;
        self.with(host, |machine| machine.tick(now_ms));
    }

    /// Saves a simulated host's data as the snapshot that a restart would load.
    fn save(&mut self, host: Host) {
        self.hosts[host].data.save();
    }

    /// Kills a simulated node and closes its connections. Confirmed writes that die with it are no
    /// longer required to survive.
    fn kill(&mut self, host: Host) {
        self.clock.trace(|| format!("{host} dies"));
        (self.hosts[host].machine, self.hosts[host].writing) = (None, None);
        self.forgive_owned(host);
        self.forgive_lost();
        let links = std::mem::take(&mut self.hosts[host].links);
        links.into_values().for_each(|(wire, side)| self.hang_up(wire, side));
    }

    fn carry_out(&mut self, host: Host) {
        while self.hosts[host].writing.is_none()
            && let Some(action) = self.hosts[host].machine.as_mut().and_then(Machine::poll_action)
        {
            if !matches!(action, Action::Send { .. } | Action::SlotsChanged) {
                self.clock.trace(|| format!("{host} {action:?}"));
            }
            self.perform(host, action);
            if self.random.below(1000) < self.kills_per_mille {
                self.kill(host);
                let pause_ms = self.restart_ms_min + self.random.below(3000);
                self.clock.after(pause_ms, Event::Start(host));
            }
        }
        let Some(machine) = &self.hosts[host].machine else { return };
        if self.is_watched {
            self.rules.check(host, machine);
        }
        let tick_ms = machine.next_timeout_ms().max(self.clock.now_ms + 1);
        if self.hosts[host].tick_ms != tick_ms {
            self.hosts[host].tick_ms = tick_ms;
            self.clock.at(tick_ms, Event::Tick(host));
        }
    }

    fn perform(&mut self, host: Host, action: Action) {
        let process = &mut self.hosts[host];
        let machine = process.machine.as_ref().expect("the machine is running");
        match action {
            Action::Persist { synced: true } if process.sync_disk_ms > 0 => {
                process.writing = Some(machine.state().clone());
                let (life, sync_ms) = (process.life, process.sync_disk_ms);
                self.clock.after(sync_ms, Event::Written(host, life));
            }
            Action::Persist { .. } if self.is_watched => process.disk = machine.state().clone(),
            Action::Connect { link, ip, .. } => self.dial(host, link, ip),
            Action::Disconnect(link) => {
                if let Some((wire, side)) = process.links.remove(&link) {
                    self.hang_up(wire, side);
                }
            }
            Action::Send { link, message } => {
                let Some((wire, side)) = process.links.get(&link).copied() else { return };
                if self.network.hides_family && !self.is_sent_by_peers(host, wire, side, &message) {
                    return;
                }
                if matches!(message.body, Body::Meet(_)) {
                    assert!(self.rules.met.insert((wire, side)), "{host} sends MEET twice");
                }
                if self.is_watched {
                    self.rules.sent(
                        host,
                        &self.hosts[host].disk,
                        &message,
                        self.network.host_at(wire, 1 - side).expect("the connection exists"),
                    );
                }
                self.transmit(wire, 1 - side, message);
            }
            Action::BecomePrimary => {
                self.rules.promoted(host, machine);
                process.data.become_primary(self.random.next());
            }
            Action::Follow { ip, .. } => process.data.follow(ip),
            Action::PauseWrites { until_ms } => {
                process.data.paused_until_ms = until_ms;
                let (now_ms, offset) = (self.clock.now_ms, process.data.now.offset);
                process.machine.as_mut().expect("it runs").writes_paused(now_ms, offset);
            }
            Action::Resolve { host_name, .. } => {
                let other = host_name.parse().expect("hosts are named by their numbers");
                self.clock.after(1, Event::LookedUp(host, other));
            }
            Action::ResumeWrites => process.data.paused_until_ms = 0,
            Action::DropAllKeys => self.lose_data(host),
            Action::SlotsChanged
            | Action::DropKeys(_)
            | Action::CopySlots { .. }
            | Action::EndCopy { .. }
            | Action::DropReceived { .. } => self.move_keys(host, action),
            Action::Persist { .. } | Action::Deliver { .. } | Action::Log { .. } => {}
        }
    }

    /// Describes the first way in which the running simulated nodes are unhealthy or disagree about
    /// slot owners or roles, or returns `None`. Ignores the host `alone`, which is not in the
    /// cluster.
    fn disagreement_but(&self, alone: Option<Host>) -> Option<String> {
        rules::disagreement(self, alone)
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
            Event::Tick(host) => {
                if self.hosts[host].tick_ms == at_ms {
                    self.with(host, |machine| machine.tick(at_ms));
                }
            }
            Event::LookedUp(host, other) => {
                let (id, ip) = (self.id(other), self.hosts[other].ip);
                self.with(host, |machine| machine.handle_resolved(at_ms, id, ip));
            }
            Event::Start(host) => self.start(host),
            Event::Thawed(host) => {
                if self.with(host, |machine| machine.tick(at_ms)).is_some() {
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
            _ => self.carry(event),
        }
    }

    fn disagreement(&self) -> Option<String> {
        self.disagreement_but(None)
    }
}
