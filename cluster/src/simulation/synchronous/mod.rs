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

use rules::{Counts, Rules};

pub(crate) use node::{Node, Orders};
pub(crate) use run::{Control, Plan, check_seeds, check_tolerated_faults, count_lost_writes};

/// The index of a data node in its shard. Node 0 is the first primary.
pub(crate) type NodeIndex = usize;

/// An index into [`Shard::entries`]. A log is a list of these, and an offset counts them.
type EntryId = u32;

const CRON_MS: u64 = 100;
const HEARTBEAT_MS: u64 = 1000;

#[derive(Debug)]
enum Entry {
    Write { key: u64 },
    Record(Record),
}

#[derive(Default)]
struct Shard {
    clock: Clock<Event>,
    random: Random,
    nodes: Vec<Node>,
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
    Arrive(Box<Envelope>),
    /// The request with this number times out, unless it has been answered.
    Timeout(NodeIndex, u64),
    /// The node connects to its primary, unless it has left this attempt.
    Connect(NodeIndex, u64),
}

fn address(ip: IpAddr) -> Address {
    Address::new(&ip.to_string(), 6379)
}

impl Shard {
    fn new(plan: &Plan) -> Shard {
        let nodes = (0..plan.nodes).map(|_| Node::new(plan.k)).collect();
        let random = Random::new(plan.seed ^ 0x5ba2d);
        let mut shard = Shard { random, nodes, ..Shard::default() };
        shard.network.delay_max_ms = plan.delay_max_ms;
        for node in 0..plan.nodes {
            shard.clock.after(shard.random.below(CRON_MS), Event::Cron(node));
        }
        shard.clock.after(0, Event::Client);
        shard
    }

    fn chance(&mut self, per_mille: u64) -> bool {
        per_mille > 0 && self.random.per_mille(per_mille)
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
                    if self.clock.now_ms >= self.nodes[node].acknowledged_ms + HEARTBEAT_MS {
                        self.acknowledge(node);
                    }
                    self.tick(node);
                }
            }
            Event::Timer(node) => {
                if self.nodes[node].is_active() && self.nodes[node].timer_ms == self.clock.now_ms {
                    self.tick(node);
                }
            }
            Event::Client => self.run_clients(),
            Event::Arrive(envelope) => self.arrive(*envelope),
            Event::Timeout(node, _) | Event::Connect(node, _)
                if self.nodes[node].orders.is_frozen =>
            {
                self.clock.after(CRON_MS, event)
            }
            Event::Timeout(node, call) => self.end_call(node, call, None),
            Event::Connect(node, attempt) => self.connect(node, attempt),
        }
    }
}
