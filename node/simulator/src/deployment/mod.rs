//! Simulations of real nodes with automatic failover: in a [`cluster`], during a slot's
//! [`handover`], under a [`sentinel`], and with a [`busy`] node.
//!
//! Clients keep incrementing and reading [counters](counter). No acknowledged increment may be lost,
//! no read may be stale, and after each episode of faults the healed nodes must serve every key
//! again. A run may end with a fault that never heals, after which the other members must serve.

pub mod busy;
pub mod cluster;
mod counter;
mod delivery;
mod faults;
pub mod handover;
mod load;
pub mod lost_data;
pub mod races;
mod request;
pub mod sentinel;

use std::ops::Range;
use std::rc::Rc;

use counter::Counter;
use faults::Victims;
use request::Request;
use ringfort_net::simulation;
use ringfort_simulation::Partitions;
use sentinel::Sentinel;

use super::Random;
use super::fleet::{Fleet, run_for, trace};
use super::host::{Host, Listening, port_of};
use super::node::{Node, now_us};
use super::resp::Frame;

/// An output limit could keep a full sync from ever finishing under the constant writes.
const CONFIGURATION: &str = "client-output-buffer-limit replica 0 0 0
latency-tracking no
slowlog-log-slower-than -1
";

/// The time in which nodes without faults must reach a goal.
const GOAL_US_MAX: u64 = 90_000_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    Asynchronous,
    Synchronous,
    /// Synchronous with `appendfsync always`, so that any number of members may crash.
    Durable,
}

struct Run {
    fleet: Fleet,
    /// The hosts of each shard. Those with three hosts have keys.
    shards: &'static [Range<usize>],
    mode: Mode,
    /// Blocks the connections that the first host opens to the second.
    partitions: Partitions,
    /// Decides the timing and the faults of links.
    fleet_random: Random,
    random: Random,
    /// The cluster node ID of each host.
    ids: Vec<String>,
    sentinel: Option<Sentinel>,
    counters: Vec<Counter>,
    /// Requests whose replies do not matter, but whose connections must stay open.
    open_requests: Vec<Request>,
    /// Set while every promotion must keep the writes that its replica has received.
    deliveries: Option<delivery::Deliveries>,
}

impl Run {
    fn new(
        shards: &'static [Range<usize>],
        mode: Mode,
        mut random: Random,
        configuration: impl Fn(usize) -> String,
    ) -> Run {
        let (listening, mut fleet_random) = (Listening::default(), random.fork());
        let numbers = shards.iter().flat_map(|shard| shard.clone().map(|it| (it, shard.len())));
        let hosts = numbers.map(|(number, members)| {
            let mut host = Host::new(number, None, listening.clone(), fleet_random.fork());
            host.configure(&format!("{CONFIGURATION}{}", configuration(number)));
            match mode {
                Mode::Synchronous if members > 1 => host.synchronous(),
                Mode::Durable if members > 1 => host.synchronous().durable(),
                _ => host,
            }
        });
        let fleet = Fleet::new(hosts.collect(), 0);
        Run {
            fleet,
            shards,
            mode,
            partitions: Partitions::default(),
            fleet_random,
            random,
            ids: Vec::new(),
            sentinel: None,
            counters: Vec::new(),
            open_requests: Vec::new(),
            deliveries: None,
        }
    }

    fn hosts(&self) -> Range<usize> {
        0..self.fleet.hosts.len()
    }

    fn shards_with_keys(&self) -> Range<usize> {
        0..self.shards.iter().filter(|shard| shard.len() > 1).count()
    }

    fn member_hosts(&self) -> Range<usize> {
        0..self.shards[self.shards_with_keys().end - 1].end
    }

    fn node(&self, host: usize) -> Rc<Node> {
        self.fleet.node(host).expect("the node is running")
    }

    fn step(&mut self) {
        self.check_promotions();
        let mut has_moved = false;
        if let Some(sentinel) = &mut self.sentinel {
            has_moved |= sentinel.step(&self.fleet, &self.partitions);
        }
        let route = self.route();
        self.counters.iter_mut().for_each(|it| it.step(&self.fleet, route, &mut self.random));
        for link in &mut self.fleet.links {
            let is_blocked = self.partitions.blocks(link.ends[0].host, link.ends[1].host);
            link.stalled_until_us = if is_blocked { u64::MAX } else { 0 };
            has_moved |= link.step();
        }
        self.fleet.links.retain(|link| !link.is_over());
        for host in self.hosts() {
            self.fleet.step_host(host, &mut self.fleet_random);
            if self.fleet.hosts[host].node.as_ref().is_some_and(|node| node.has_stopped()) {
                self.fleet.stop(host, false);
            }
        }
        simulation::advance_us(self.fleet_random.up_to(if has_moved { 1000 } else { 4000 }));
    }

    /// Returns the host that clients are sent to, or `None` if they follow a cluster's redirections.
    fn route(&self) -> Option<usize> {
        match &self.sentinel {
            Some(sentinel) => Some(sentinel.primary),
            None if self.ids.is_empty() => Some(self.primaries(0).pop().unwrap_or(0)),
            None => None,
        }
    }

    /// Returns the hosts of `shard` whose nodes consider themselves its primary.
    fn primaries(&self, shard: usize) -> Vec<usize> {
        let is_primary = |node: Rc<Node>| match self.ids.is_empty() {
            true => !node.shared.history.restrictions.shows_replica(),
            false => node.slot_map().is_primary,
        };
        self.shards[shard]
            .clone()
            .filter(|it| self.fleet.node(*it).is_some_and(is_primary))
            .collect()
    }

    fn retry(&mut self, goal: &str, is_reached: impl FnMut(&mut Run) -> bool) {
        self.retry_for(GOAL_US_MAX, goal, is_reached);
    }

    fn retry_for(&mut self, us: u64, goal: &str, mut is_reached: impl FnMut(&mut Run) -> bool) {
        let deadline_us = now_us() + us;
        while !is_reached(self) {
            assert!(now_us() < deadline_us, "timeout: {goal}");
            run_for(100_000, || self.step());
        }
    }

    /// Runs a command as the operator. Returns `None` if it fails.
    fn call(&mut self, host: usize, line: &str) -> Option<Frame> {
        self.reply_to(host, line).filter(|reply| !matches!(reply, Frame::Error(_)))
    }

    /// Runs a command as the operator. Returns `None` if the node is not running.
    fn reply_to(&mut self, host: usize, line: &str) -> Option<Frame> {
        let mut request = Request::send(self.fleet.node(host)?, &[line]);
        loop {
            self.step();
            if let Some(reply) = request.poll() {
                trace(host, format_args!("> {line}: {reply:?}"));
                return Some(reply);
            }
        }
    }

    fn insist(&mut self, host: usize, line: &str) {
        self.retry(line, |run| run.call(host, line).is_some());
    }

    fn limit_memory(&mut self, limit_of: fn(u64) -> u64) {
        for host in self.member_hosts() {
            let node = self.node(host);
            let limit = limit_of(node.counted_bytes());
            if node.shared.config.current().server_settings().maxmemory_bytes != limit {
                self.insist(host, &format!("CONFIG SET maxmemory {limit}"));
            }
        }
    }

    fn pause_clients(&mut self) {
        self.counters.iter_mut().for_each(|it| it.is_paused = true);
        self.retry("the clients pause", |run| run.counters.iter().all(Counter::is_idle));
    }

    fn resume_clients(&mut self) {
        self.counters.iter_mut().for_each(|it| it.is_paused = false);
    }

    /// Returns a test of whether each counter has been incremented `count` times from now on.
    fn progress(&self, count: u64) -> impl Fn(&Run) -> bool + use<> {
        let goals: Vec<_> = self.counters.iter().map(|it| it.increments + count).collect();
        move |run| run.counters.iter().zip(&goals).all(|(it, goal)| it.increments >= *goal)
    }

    /// Ends all faults, and waits until every key is served and the shards can survive new faults.
    fn recover(&mut self) {
        self.partitions.heal();
        self.hosts().for_each(|host| self.fleet.start(host));
        // Buffers alone can exceed such a tight limit, and would keep refusing writes.
        self.limit_memory(|_| 0);
        let has_advanced = self.progress(1);
        self.retry("the nodes recover", |run| {
            has_advanced(run) && run.shards_with_keys().all(|shard| run.is_healthy(shard))
        });
    }

    fn is_healthy(&self, shard: usize) -> bool {
        let [primary] = self.primaries(shard)[..] else { return false };
        let is_healthy = |host| {
            let shared = &self.node(host).shared;
            let (machine, follower) =
                (shared.replication.synchronous().machine(), shared.replication.follower());
            let follows = follower.is_up() && follower.report().port == port_of(primary);
            // Until the third member's addition is committed, both of the others are needed.
            let membership = machine.state().membership.as_ref();
            let is_member = machine.is_complete()
                && membership.is_some_and(|it| it.current.members().len() == 3)
                && machine.is_stored()
                && (self.mode != Mode::Durable
                    || machine.survives_crash() && shared.persistence.aof().synced().is_some());
            (host == primary || follows && !shared.replication.is_syncing())
                && (self.mode == Mode::Asynchronous || is_member)
        };
        self.shards[shard].clone().all(is_healthy)
            && self.sentinel.as_ref().is_none_or(|it| it.primary == primary)
    }
}
