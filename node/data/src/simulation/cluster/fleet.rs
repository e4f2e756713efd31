//! The hosts of a simulated cluster, the network between them, and requests to their nodes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use ringfort_net::simulation::{self, PipeId};

use crate::simulation::host::{Host, Listening, port_of};
use crate::simulation::node::{Node, now_us};
use crate::simulation::random::Random;
use crate::simulation::resp::{Frame, encode, words};
use crate::simulation::trace::{SharedLog, trace};
use crate::simulation::wire::Wire;

/// The hosts of each shard. The last one has no keys, and completes the majority.
pub const SHARDS: [Range<usize>; 3] = [0..3, 3..6, 6..7];
pub const HOSTS: usize = 7;

/// The time after which a client gives up a request.
const REQUEST_US_MAX: u64 = 2_000_000;

pub struct Fleet {
    hosts: Vec<Host>,
    wires: Vec<Wire>,
    /// The pairs of hosts between which nothing arrives, in both orders.
    partitions: BTreeSet<[usize; 2]>,
    log: SharedLog,
    random: Random,
}

impl Fleet {
    pub fn new(is_synchronous: bool, mut random: Random) -> Fleet {
        let listening = Listening::default();
        let hosts = (0..HOSTS).map(|number| {
            let mut host = Host::new(number, None, listening.clone(), random.fork());
            host.configure(&format!(
                "cluster-enabled yes
                cluster-announce-port {}
                bind 127.0.0.1
                cluster-node-timeout 1000
                cluster-allow-replica-migration no
                cluster-replica-validity-factor 0
                cluster-require-full-coverage no
                maxmemory-policy volatile-lru
                repl-backlog-size 16kb
                latency-tracking no
                slowlog-log-slower-than -1
                ",
                port_of(number)
            ));
            if is_synchronous && number < HOSTS - 1 { host.synchronous() } else { host }
        });
        let (hosts, log) = (hosts.collect(), SharedLog::open());
        Fleet { hosts, wires: Vec::new(), partitions: BTreeSet::new(), log, random }
    }

    pub fn node(&self, host: usize) -> Option<&Rc<Node>> {
        self.hosts[host].node.as_ref()
    }

    /// Returns the hosts of `shard` whose nodes consider themselves its primary.
    pub fn primaries(&self, shard: usize) -> Vec<usize> {
        let is_primary = |host: &usize| self.node(*host).is_some_and(|it| it.slot_map().is_primary);
        SHARDS[shard].clone().filter(is_primary).collect()
    }

    pub fn step(&mut self) {
        let mut has_moved = false;
        for wire in &mut self.wires {
            let is_cut = self.partitions.contains(&wire.ends.each_ref().map(|end| end.host));
            wire.stalled_until_us = if is_cut { u64::MAX } else { 0 };
            has_moved |= wire.step();
        }
        self.wires.retain(|wire| !wire.is_over());
        for host in 0..HOSTS {
            for dial in self.hosts[host].step() {
                self.wires.push(Wire::new(&self.hosts, host, dial, self.random.fork()));
            }
            self.log.trace(host);
            if self.node(host).is_some_and(|node| node.has_stopped()) {
                self.stop(host, false);
            }
        }
        simulation::advance_us(self.random.within(0..=if has_moved { 1000 } else { 4000 }) as u64);
    }

    pub fn stop(&mut self, host: usize, loses_power: bool) {
        trace(host, format_args!("stops (loses power: {loses_power})"));
        self.hosts[host].stop(loses_power);
        self.wires.iter_mut().for_each(|wire| wire.kill(host, loses_power));
    }

    pub fn partition(&mut self, host: usize, others: Range<usize>) {
        trace(host, format_args!("is cut off from {others:?}"));
        self.partitions.extend(others.flat_map(|other| [[host, other], [other, host]]));
    }

    /// Breaks one of the newest connections soon.
    pub fn break_wire(&mut self) {
        let at = self.wires.len() - self.random.within(1..=5);
        trace(self.wires[at].ends[0].host, format_args!("a connection breaks"));
        self.wires[at].break_after(self.random.within(0..=2000));
    }

    /// Ends all partitions, and starts the nodes that are not running.
    pub fn heal(&mut self) {
        self.partitions.clear();
        for (number, host) in self.hosts.iter_mut().enumerate().filter(|it| it.1.node.is_none()) {
            trace(number, format_args!("starts"));
            host.start();
            self.log.trace(number);
        }
    }

    /// Sends commands on a new connection. Returns `None` if the node is not running.
    pub fn send(&self, host: usize, lines: &[&str]) -> Option<Request> {
        let (node, mut bytes) = (Rc::clone(self.node(host)?), Vec::new());
        lines.iter().for_each(|line| encode(&words(line), &mut bytes));
        let (pipe, deadline_us) = (node.network.connect(), now_us() + REQUEST_US_MAX);
        node.network.write(pipe, &bytes);
        Some(Request { node, pipe, commands: lines.len(), received: Vec::new(), deadline_us })
    }
}

/// Commands that wait for their replies. Dropping it closes the connection.
pub struct Request {
    node: Rc<Node>,
    pipe: PipeId,
    commands: usize,
    received: Vec<u8>,
    deadline_us: u64,
}

impl Request {
    /// Returns the reply to the last command, or an error if none will arrive in time.
    pub fn poll(&mut self) -> Option<Frame> {
        self.node.network.read(self.pipe, usize::MAX, &mut self.received);
        let mut rest = &self.received[..];
        let reply = std::iter::from_fn(|| Frame::parse(&mut rest)).nth(self.commands - 1);
        let is_lost = now_us() > self.deadline_us || self.node.network.is_closed_by_node(self.pipe);
        reply.or_else(|| is_lost.then(|| Frame::Error("no reply".to_owned())))
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.node.network.close(self.pipe);
    }
}
