//! Simulates one synchronous shard: data nodes with the real
//! [`Machine`](ringfort_replication::synchronous::Machine), their logs, disks and clients.
//!
//! The real cluster or sentinel machines choose the primary. Their simulation runs on the same
//! clock, and supplies the kills and partitions. The shard has its own events and random numbers.
//!
//! `make sim-synchronous SEED=n` runs one seed and prints a trace.
//!
//! - `run`: the course of a run, and the [`Control`] trait that connects the two simulations
//! - `cluster`: that trait for the cluster; `sentinel::simulation::synchronous` has the other
//! - `node`: a node's data, and its crashes and restarts
//! - `driver`: passing inputs to the machine, and performing its actions
//! - `links`: joins, resynchronization, the stream and acknowledgements
//! - `network`: delayed and lost messages
//! - `clients`: writes and reads with held replies
//! - `rules`: the safety and liveness checks

mod clients;
mod cluster;
mod driver;
mod links;
mod network;
mod node;
mod rules;
mod run;

use std::collections::BTreeSet;
use std::net::IpAddr;

use ringfort_replication::synchronous::{Address, Record};
use ringfort_simulation::{Clock, Random};

use network::{Envelope, Network};
use node::Node;
use rules::{Counts, Rules};

pub(crate) use node::Orders;
pub(crate) use run::{Control, Plan, check_seeds, check_tolerated_faults, count_lost_writes};

/// The index of a data node in its shard. Node 0 is the first primary.
pub(crate) type NodeIndex = usize;

/// An index into [`Shard::entries`]. A log is a list of these, and an offset counts them.
type EntryId = u32;

const CRON_MS: u64 = 100;

#[derive(Debug)]
enum Entry {
    Write { key: u64 },
    Record(Record),
}

pub(crate) struct Shard {
    clock: Clock<Event>,
    random: Random,
    pub(crate) nodes: Vec<Node>,
    /// All entries that any node has ever appended.
    entries: Vec<Entry>,
    network: Network,
    rules: Rules,
    counts: Counts,
    faults: FaultRates,
    /// How many more nodes may lose data, if that is limited.
    losses_left: Option<usize>,
    /// The nodes that have crashed here, and that the other simulation has yet to kill.
    crashed: BTreeSet<NodeIndex>,
}

/// The chances of the faults that strike in the middle of the protocol, in thousandths.
#[derive(Clone, Copy, Debug, Default)]
struct FaultRates {
    /// A crash before an action of the machine, or after a reply to a client.
    crash: u64,
    /// A write of the state file or the loading of a snapshot fails.
    disk: u64,
    /// A request or its reply is lost.
    loss: u64,
}

#[derive(Debug)]
enum Event {
    Cron(NodeIndex),
    /// The time that the node's machine has asked for.
    Timer(NodeIndex),
    Client,
    Arrive(Envelope),
    /// The request with this number times out, unless it has been answered.
    Timeout(NodeIndex, u64),
    /// The node connects to its primary, unless it has left this attempt.
    Connect(NodeIndex, u64),
}

fn address(ip: IpAddr) -> Address {
    Address::new(&ip.to_string(), 6379)
}

impl Shard {
    fn new(seed: u64, plan: &Plan, is_loud: bool) -> Shard {
        let mut shard = Shard {
            clock: Clock::new(is_loud),
            random: Random::new(seed ^ 0x5ba2d),
            nodes: (0..plan.nodes).map(|_| Node::new(plan.k)).collect(),
            entries: Vec::new(),
            network: Network::new(plan.delay_max_ms),
            rules: Rules::default(),
            counts: Counts::default(),
            faults: FaultRates::default(),
            losses_left: None,
            crashed: BTreeSet::new(),
        };
        for node in 0..plan.nodes {
            let phase_ms = shard.random.below(CRON_MS);
            shard.clock.after(phase_ms, Event::Cron(node));
        }
        shard.clock.after(0, Event::Client);
        shard
    }

    fn chance(&mut self, per_mille: u64) -> bool {
        per_mille > 0 && self.random.below(1000) < per_mille
    }

    fn trace(&self, node: NodeIndex, text: impl FnOnce() -> String) {
        self.clock.trace(|| format!("node {node}: {}", text()));
    }

    fn run_next_event(&mut self) {
        let Some(event) = self.clock.pop() else { return };
        match event {
            Event::Cron(node) => {
                self.clock.after(CRON_MS, Event::Cron(node));
                if self.nodes[node].is_active() {
                    self.cron(node);
                }
            }
            Event::Timer(node) => {
                if self.nodes[node].is_active() && self.nodes[node].timer_ms == self.clock.now_ms {
                    self.tick(node);
                }
            }
            Event::Client => self.run_clients(),
            Event::Arrive(envelope) => self.arrive(envelope),
            Event::Timeout(node, _) | Event::Connect(node, _)
                if self.nodes[node].orders.is_frozen =>
            {
                self.clock.after(CRON_MS, event)
            }
            Event::Timeout(node, call) => self.end_call(node, call, None),
            Event::Connect(node, attempt) => self.connect(node, attempt),
        }
    }

    fn cron(&mut self, node: NodeIndex) {
        const HEARTBEAT_MS: u64 = 1000;
        if self.clock.now_ms >= self.nodes[node].acknowledged_ms + HEARTBEAT_MS {
            self.acknowledge(node);
        }
        self.tick(node);
    }
}
