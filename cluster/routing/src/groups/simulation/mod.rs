//! Simulates proxies, groups and clients in one thread, with real state machines and virtual time.
//! Commands may arrive long after their sender has timed out. A run is determined by its seed.
//!
//! - `proxy`: the parts of a proxy that the state machine leaves to its caller
//! - `node`: a group's primary
//! - `network`: connections
//! - `rules`: invariants that are checked whenever a command runs
//! - `seeds`: many small systems with random faults
//! - `scenarios`: tests of individual behaviours

mod network;
mod node;
mod proxy;
mod rules;
mod scenarios;
mod seeds;
mod tables;

use std::collections::{BTreeMap, BTreeSet};

use ringfort_resp::Value;
use ringfort_simulation::{Clock, Random, Simulation};

use super::{
    Group, GroupsConfig, InjectedBug, LEASE_MS, Location, Machine, MoveStage, Slot, SlotRecord,
};

use network::{Connection, ConnectionId, NODE, PROXY};
use node::Node;
use proxy::{Proxy, ProxyEvent};

/// The number of slots that contain test keys in the proxy simulation. Each has `KEYS_OF_TAG` keys.
const TAGS: usize = 4;
const KEYS_OF_TAG: usize = 3;

type Command = Vec<Vec<u8>>;

fn key(number: usize) -> Vec<u8> {
    format!("{{tag{}}}{}", number / KEYS_OF_TAG, number % KEYS_OF_TAG).into_bytes()
}

fn slot(tag: usize) -> Slot {
    Slot::of(format!("tag{tag}").as_bytes())
}

fn group(number: usize) -> Group {
    Group::new(number as u16).expect("few")
}

#[derive(Debug)]
enum Event {
    /// Delivers a simulated connection's next message to its end [`NODE`] or [`PROXY`].
    Arrive(ConnectionId, usize),
    /// An event for one incarnation of a proxy.
    Proxy(usize, u32, ProxyEvent),
    Continue(usize),
    Start(usize),
    /// A periodic simulation event that copies each backend primary's data to its replica.
    Replicate,
}

#[derive(Default)]
struct World {
    clock: Clock<Event>,
    random: Random,
    proxies: Vec<Proxy>,
    nodes: Vec<Node>,
    connections: BTreeMap<ConnectionId, Connection>,
    last_connection: ConnectionId,
    /// The simulated network partitions, as (proxy index, backend group index, flag). The flag says
    /// whether the resharding state machine's connections (`true`) or the workers' (`false`) are
    /// blocked.
    partitions: BTreeSet<(usize, usize, bool)>,
    /// Whether the simulated backend groups are unable to reach each other, so that MIGRATE fails.
    is_migration_blocked: bool,
    delay_ms_max: u64,
    /// The expected value of each simulated key, given the commands that have run.
    truth: BTreeMap<Vec<u8>, u64>,
    /// Whether the proxy simulation checks its invariants. Cleared by a failover, which may lose
    /// writes.
    is_strict: bool,
    fault: Option<InjectedBug>,
    /// The number of simulated client commands that were answered.
    answered: u64,
    /// The highest latency of any simulated client command so far, in milliseconds.
    slowest_ms: u64,
    /// The number of simulated reads that the source group served while their slot was moving.
    source_reads: u64,
    warnings: Vec<String>,
}

impl World {
    fn new(seed: u64, proxies: usize, groups: usize) -> World {
        let mut world = World {
            random: Random::new(!seed),
            proxies: (0..proxies).map(|_| Proxy::default()).collect(),
            nodes: (0..groups).map(|_| Node::default()).collect(),
            delay_ms_max: 1,
            is_strict: true,
            ..World::default()
        };
        world.clock.after(0, Event::Replicate);
        world
    }

    fn start_all(&mut self) {
        (0..self.proxies.len()).for_each(|proxy| self.start(proxy));
    }

    fn config(&self, id: String) -> GroupsConfig {
        let groups = (0..self.nodes.len()).map(group);
        let home = (0..TAGS).map(|tag| (slot(tag), group(tag % self.nodes.len())));
        GroupsConfig { id, groups: groups.collect(), home: home.collect() }
    }

    /// Freezes the simulated proxy with this index for `ms` milliseconds. Its events and incoming
    /// data wait until it resumes.
    fn pause(&mut self, proxy: usize, ms: u64) {
        if self.proxies[proxy].machine.is_some() && !self.proxies[proxy].is_paused {
            self.clock.trace(|| format!("proxy {proxy} is paused for {ms} ms"));
            self.proxies[proxy].is_paused = true;
            self.clock.after(ms, Event::Continue(proxy));
        }
    }

    fn resume(&mut self, proxy: usize) {
        if !std::mem::take(&mut self.proxies[proxy].is_paused) {
            return;
        }
        self.clock.trace(|| format!("proxy {proxy} resumes"));
        self.release_held();
        // Choose at random whether the received data or the missed events are handled first.
        let ms = if self.random.one_in(2) { 0 } else { self.delay_ms_max + 1 };
        for event in std::mem::take(&mut self.proxies[proxy].missed) {
            self.later(proxy, ms, event);
        }
    }

    /// Simulates a failover of backend group `at`, which loses the most recent writes, or all data
    /// if `loses_all` is set. Breaks the group's connections and turns off the invariant checks.
    fn fail_over(&mut self, at: usize, loses_all: bool) {
        self.clock.trace(|| format!("group {at} fails over, losing all data: {loses_all}"));
        self.is_strict = false;
        self.nodes[at].fail_over(loses_all);
        self.close_connections(NODE, |connection| connection.group == at);
    }
}

impl Simulation for World {
    type Event = Event;
    const PATIENCE_MS: u64 = 200_000;

    fn clock(&mut self) -> &mut Clock<Event> {
        &mut self.clock
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Arrive(connection, side) => self.arrive(connection, side),
            Event::Proxy(at, life, _) if self.proxies[at].life != life => {}
            Event::Proxy(at, _, event) if self.proxies[at].is_paused => {
                self.proxies[at].missed.push(event)
            }
            Event::Proxy(at, _, event) => self.handle(at, event),
            Event::Continue(proxy) => self.resume(proxy),
            Event::Start(proxy) => self.start(proxy),
            Event::Replicate => {
                self.nodes.iter_mut().for_each(|node| node.replicated = node.data.clone());
                self.clock.after(20 + self.random.below(200), Event::Replicate);
            }
        }
    }

    fn convergence(&self) -> Result<(), String> {
        (0..TAGS).try_for_each(|tag| self.slot_convergence(slot(tag)))
    }
}
