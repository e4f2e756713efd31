//! A simulation of seven real nodes in cluster mode.
//!
//! In each episode an operator migrates a slot, atomically or key by key, while nodes fail, restart,
//! are partitioned and fail over. Clients keep incrementing [counters](counter), in some runs
//! beside keys that are evicted. No acknowledged increment may be lost, and after each episode the
//! healed cluster must serve every key again.
//!
//! Most runs replicate synchronously. The others have only faults that lose no write without that.
//!
//! Two *hazards* are known to lose writes, and occur only with `HAZARDS=1`: a failover during a
//! key-by-key migration, and CLUSTER FAILOVER TAKEOVER.

mod counter;
mod request;

use std::ops::Range;

use counter::Counter;
use request::Request;
use ringfort_engine::SlotMap;
use ringfort_net::simulation;
use ringfort_resp::slot::{Slot, slot_of};
use ringfort_simulation::Partitions;

use super::Random;
use super::fleet::{Fleet, run_for, trace};
use super::host::{Host, Listening, port_of};
use super::node::now_us;
use super::resp::Frame;

/// The hosts of each shard. The last one has no keys, and completes the majority.
const SHARDS: [Range<usize>; 3] = [0..3, 3..6, 6..7];
const HOSTS: usize = 7;

const CONFIGURATION: &str = "cluster-enabled yes
bind 127.0.0.1
cluster-node-timeout 1000
cluster-allow-replica-migration no
cluster-replica-validity-factor 0
cluster-require-full-coverage no
maxmemory-policy volatile-lru
repl-backlog-size 16kb
latency-tracking no
slowlog-log-slower-than -1";

/// The hash tags of the keys. The first two shards start with one each.
const TAGS: [&str; 2] = ["{b}", "{c}"];
const SLOT_RANGES: [&str; 3] = ["0 5000", "5001 16382", "16383 16383"];

/// The room for evictable keys that a node gets in each episode.
const CACHE_BYTES: u64 = 200_000;

/// The time in which a cluster without faults must reach a goal.
const GOAL_US_MAX: u64 = 90_000_000;

/// Runs and checks one seed on the current thread, in an empty current directory.
pub fn run(mut random: Random) {
    let (is_synchronous, evicts) = (random.percent(80), random.percent(40));
    eprintln!("synchronous: {is_synchronous}, evicts: {evicts}");
    let (listening, mut fleet_random) = (Listening::default(), random.fork());
    let hosts = (0..HOSTS).map(|number| {
        let mut host = Host::new(number, None, listening.clone(), fleet_random.fork());
        host.configure(&format!("{CONFIGURATION}\ncluster-announce-port {}\n", port_of(number)));
        if is_synchronous && number < HOSTS - 1 { host.synchronous() } else { host }
    });
    let mut run = Run {
        fleet: Fleet::new(hosts.collect(), 0),
        partitions: Partitions::default(),
        fleet_random,
        random,
        is_synchronous,
        has_hazards: std::env::var("HAZARDS").is_ok_and(|it| !it.is_empty()),
        ids: Vec::new(),
        counters: Vec::new(),
    };
    run.create_cluster();
    let keys = TAGS.iter().flat_map(|tag| (0..3).map(move |number| format!("{tag}{number}")));
    run.counters = keys.map(|key| Counter::new(key, evicts)).collect();
    run.recover();
    for _ in 0..3 {
        if evicts {
            run.limit_memory(|counted_bytes| counted_bytes + CACHE_BYTES);
        }
        run.run_episode();
    }
}

struct Run {
    fleet: Fleet,
    partitions: Partitions,
    /// Decides the timing and the faults of links.
    fleet_random: Random,
    random: Random,
    is_synchronous: bool,
    has_hazards: bool,
    /// The node ID of each host.
    ids: Vec<String>,
    counters: Vec<Counter>,
}

/// One migration, and the two nodes that its faults affect.
struct Episode {
    slot: Slot,
    /// The shard that owns the slot. The other shard with keys is the target.
    source: usize,
    primary: usize,
    replica: usize,
    may_fail_over: bool,
    /// A synchronous shard survives the crash of one node.
    may_crash: bool,
}

impl Run {
    fn step(&mut self) {
        self.counters.iter_mut().for_each(|it| it.step(&self.fleet, &mut self.random));
        let mut has_moved = false;
        for link in &mut self.fleet.links {
            let is_blocked = self.partitions.blocks(link.ends[0].host, link.ends[1].host);
            link.stalled_until_us = if is_blocked { u64::MAX } else { 0 };
            has_moved |= link.step();
        }
        self.fleet.links.retain(|link| !link.is_over());
        for host in 0..HOSTS {
            let Some(node) = self.fleet.node(host) else { continue };
            // Most nodes sleep in most steps. Only their disks could use the turn.
            if node.sleep_us() == 0 || self.fleet_random.percent(20) {
                self.fleet.step_host(host, &mut self.fleet_random);
            }
            if node.has_stopped() {
                self.fleet.stop(host, false);
            }
        }
        simulation::advance_us(self.fleet_random.up_to(if has_moved { 1000 } else { 4000 }));
    }

    /// Returns the hosts of `shard` whose nodes consider themselves its primary.
    fn primaries(&self, shard: usize) -> Vec<usize> {
        let is_primary = |host| self.fleet.node(host).is_some_and(|it| it.slot_map().is_primary);
        SHARDS[shard].clone().filter(|host| is_primary(*host)).collect()
    }

    fn partition(&mut self, host: usize, others: Range<usize>) {
        trace(host, format_args!("is partitioned from {others:?}"));
        self.partitions.isolate(host, others);
    }

    fn retry(&mut self, goal: &str, mut is_reached: impl FnMut(&mut Run) -> bool) {
        let deadline_us = now_us() + GOAL_US_MAX;
        while !is_reached(self) {
            assert!(now_us() < deadline_us, "timeout: {goal}");
            run_for(100_000, || self.step());
        }
    }

    /// Runs a command as the operator. Returns `None` if it fails.
    fn call(&mut self, host: usize, line: &str) -> Option<Frame> {
        let mut request = Request::send(self.fleet.node(host)?, &[line]);
        loop {
            self.step();
            if let Some(reply) = request.poll() {
                trace(host, format_args!("> {line}: {reply:?}"));
                return Some(reply).filter(|it| !matches!(it, Frame::Error(_)));
            }
        }
    }

    fn insist(&mut self, host: usize, line: &str) {
        self.retry(line, |run| run.call(host, line).is_some());
    }

    fn create_cluster(&mut self) {
        (0..HOSTS).for_each(|host| self.fleet.start(host));
        for host in 0..HOSTS {
            self.insist(host, &format!("CLUSTER SET-CONFIG-EPOCH {}", host + 1));
            let Some(Frame::Text(id)) = self.call(host, "CLUSTER MYID") else { panic!("no ID") };
            self.ids.push(String::from_utf8_lossy(&id).into_owned());
            (0..host).for_each(|other| {
                self.insist(host, &format!("CLUSTER MEET 127.0.0.1 {}", port_of(other)))
            });
        }
        for (shard, slots) in SHARDS.into_iter().zip(SLOT_RANGES) {
            self.insist(shard.start, &format!("CLUSTER ADDSLOTSRANGE {slots}"));
            let replicate = format!("CLUSTER REPLICATE {}", self.ids[shard.start]);
            shard.skip(1).for_each(|replica| self.insist(replica, &replicate));
        }
    }

    fn limit_memory(&mut self, limit_of: fn(u64) -> u64) {
        for host in 0..HOSTS - 1 {
            let node = self.fleet.node(host).expect("the fleet is healed");
            let limit = limit_of(node.counted_bytes());
            if node.shared.config.current().server_settings().maxmemory_bytes != limit {
                self.insist(host, &format!("CONFIG SET maxmemory {limit}"));
            }
        }
    }

    /// Ends all faults, and waits until the cluster serves every key and can survive new faults.
    fn recover(&mut self) {
        self.partitions.heal();
        (0..HOSTS).for_each(|host| self.fleet.start(host));
        // Buffers alone can exceed such a tight limit, and would keep refusing writes.
        self.limit_memory(|_| 0);
        let before: Vec<_> = self.counters.iter().map(|it| it.value).collect();
        self.retry("the cluster recovers", |run| {
            run.counters.iter().zip(&before).all(|(counter, before)| counter.value > *before)
                && (0..2).all(|shard| run.is_healthy(shard))
        });
    }

    fn is_healthy(&self, shard: usize) -> bool {
        let [primary] = self.primaries(shard)[..] else { return false };
        SHARDS[shard].clone().all(|host| {
            let shared = &self.fleet.node(host).expect("the fleet is healed").shared;
            let (machine, follower) =
                (shared.replication.synchronous().machine(), shared.replication.follower());
            let follows = follower.is_up() && follower.report().port == port_of(primary);
            (host == primary || follows && !shared.replication.is_syncing())
                && (!self.is_synchronous || machine.is_complete() && machine.members().len() == 3)
        })
    }

    /// Returns whether a primary of `shard` serves `slot` without redirections.
    fn serves(&self, shard: usize, slot: Slot) -> bool {
        let mut primaries = self.primaries(shard).into_iter().filter_map(|it| self.fleet.node(it));
        primaries.any(|node| node.slot_map().serves(slot))
    }

    fn run_episode(&mut self) {
        let slot = slot_of(self.random.pick(&TAGS).as_bytes());
        self.retry("one shard serves the slot", |run| {
            run.serves(0, slot) != run.serves(1, slot) && (0..2).all(|it| run.is_healthy(it))
        });
        let (shard, is_atomic) = (self.random.within(0..=1), self.random.percent(50));
        let primary = self.primaries(shard)[0];
        let replicas: Vec<_> = SHARDS[shard].clone().filter(|host| *host != primary).collect();
        let episode = &mut Episode {
            slot,
            source: usize::from(self.serves(1, slot)),
            primary,
            replica: self.random.pick(&replicas),
            may_fail_over: is_atomic || self.has_hazards,
            may_crash: true,
        };
        self.disturb(episode, 70);
        let _ = if is_atomic {
            self.migrate_atomically(episode)
        } else {
            self.migrate_keys(episode, 2)
        };
        (0..3).for_each(|_| self.disturb(episode, 60));
        run_for(self.random.pick(&[0, 500_000, 2_500_000]), || self.step());
        self.recover();
        if !is_atomic {
            if self.random.percent(25) {
                self.fix(episode);
            }
            self.retry("the migration ends", |run| run.finish_key_migration(episode).is_some());
            self.recover();
        }
    }

    /// Injects a fault with a chance of `percent`, and lets some time pass.
    fn disturb(&mut self, episode: &mut Episode, percent: usize) {
        run_for(self.random.below_one_of(&[1, 30_001, 300_001]), || self.step());
        if !self.random.percent(percent) {
            return;
        }
        let Episode { primary, replica, may_fail_over, .. } = *episode;
        let may_lose_primary = may_fail_over && self.is_synchronous;
        let host = if may_lose_primary && self.random.percent(50) { primary } else { replica };
        // An asynchronous replica must not fail once it may have become the primary.
        let is_planned_only = may_fail_over && !self.is_synchronous;
        match self.random.within(0..=7) {
            0 | 1 if !is_planned_only => self.partition(host, 0..HOSTS),
            2 if !is_planned_only => self.partition(replica, primary..primary + 1),
            3 if !is_planned_only && std::mem::take(&mut episode.may_crash) => {
                self.fleet.stop(host, self.random.percent(50));
            }
            4 if may_lose_primary => drop(self.call(replica, "CLUSTER FAILOVER FORCE")),
            5 if may_lose_primary && self.has_hazards => {
                self.call(replica, "CLUSTER FAILOVER TAKEOVER");
            }
            0..=6 if may_fail_over => drop(self.call(replica, "CLUSTER FAILOVER")),
            _ => {
                // One of the newest connections breaks soon.
                let at = self.fleet.links.len() - self.fleet_random.within(1..=5);
                trace(self.fleet.links[at].ends[0].host, format_args!("a connection breaks"));
                self.fleet.links[at].bytes_left = self.fleet_random.within(0..=2000);
            }
        }
    }

    /// Returns the hosts of the source's and the target's primary.
    fn ends(&self, episode: &Episode) -> Option<(usize, usize)> {
        let primary = |shard| self.primaries(shard).pop();
        primary(episode.source).zip(primary(1 - episode.source))
    }

    fn migrate_atomically(&mut self, episode: &Episode) -> Option<()> {
        let ((source, target), slot) = (self.ends(episode)?, episode.slot.number());
        let line =
            format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", self.ids[target]);
        self.call(source, &line).map(drop)
    }

    fn set_slot(&mut self, host: usize, slot: Slot, state: &str, other: usize) -> Option<Frame> {
        self.call(host, &format!("CLUSTER SETSLOT {} {state} {}", slot.number(), self.ids[other]))
    }

    /// Opens the slot, and moves up to `count` keys.
    fn migrate_keys(&mut self, episode: &Episode, count: usize) -> Option<()> {
        let ((source, target), slot) = (self.ends(episode)?, episode.slot);
        self.set_slot(target, slot, "IMPORTING", source)?;
        self.set_slot(source, slot, "MIGRATING", target)?;
        self.move_keys(episode, count)
    }

    fn move_keys(&mut self, episode: &Episode, count: usize) -> Option<()> {
        let ((source, target), slot) = (self.ends(episode)?, episode.slot);
        let keys =
            self.call(source, &format!("CLUSTER GETKEYSINSLOT {} {count}", slot.number()))?;
        for keys in keys.into_words().chunks(20) {
            let keys = String::from_utf8(keys.join(&b' ')).unwrap();
            // The two spaces enclose the empty key argument.
            let line = format!("MIGRATE host {}  0 1500 REPLACE KEYS {keys}", port_of(target));
            self.call(source, &line)?;
        }
        Some(())
    }

    /// Repairs a migration as `redis-cli --cluster fix` does: the target claims the slot before the
    /// remaining keys move. Those are unreachable in between, so the clients pause.
    fn fix(&mut self, episode: &Episode) {
        self.retry("the slot is open", |run| run.migrate_keys(episode, 0).is_some());
        self.counters.iter_mut().for_each(|it| it.is_paused = true);
        self.retry("the clients pause", |run| run.counters.iter().all(Counter::is_idle));
        let ((source, target), slot) = (self.ends(episode).expect("it is healed"), episode.slot);
        self.insist(
            target,
            &format!("CLUSTER SETSLOT {} NODE {}", slot.number(), self.ids[target]),
        );
        let node = self.fleet.node(source).expect("it is healed");
        self.retry("the source learns of the claim", |_| node.slot_map().has_left(slot));
        self.retry("the keys move", |run| run.move_keys(episode, 1_000_000).is_some());
        self.counters.iter_mut().for_each(|it| it.is_paused = false);
    }

    fn finish_key_migration(&mut self, episode: &Episode) -> Option<()> {
        let ((source, target), slot) = (self.ends(episode)?, episode.slot);
        if !self.serves(1 - episode.source, slot) {
            self.migrate_keys(episode, 1_000_000)?;
            self.set_slot(target, slot, "NODE", target)?;
        }
        self.set_slot(source, slot, "NODE", target).map(drop)
    }
}
