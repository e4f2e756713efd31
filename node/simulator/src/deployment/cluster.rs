//! Seven nodes in cluster mode. In each episode an operator migrates a slot, atomically or key by
//! key, while nodes fail, restart, are partitioned and fail over. In some runs keys are evicted.
//!
//! Most runs replicate synchronously. The others have only faults that lose no write without that.

use std::ops::Range;

use ringfort_engine::SlotMap;
use ringfort_resp::slot::{Slot, slot_of};

use super::counter::Counter;
use super::{Mode, Run, Victims};
use crate::Random;
use crate::fleet::run_for;
use crate::host::port_of;
use crate::resp::Frame;

/// The hosts of each shard. The last one has no keys, and completes the majority.
const SHARDS: [Range<usize>; 3] = [0..3, 3..6, 6..7];
const HOSTS: usize = 7;

const CONFIGURATION: &str = "cluster-enabled yes
bind 127.0.0.1
cluster-node-timeout 1000
cluster-allow-replica-migration no
cluster-require-full-coverage no
maxmemory-policy volatile-lru
repl-backlog-size 16kb";

/// The hash tags of the keys. The first two shards start with one each.
pub const TAGS: [&str; 2] = ["{b}", "{c}"];
const SLOT_RANGES: [&str; 3] = ["0 5000", "5001 16382", "16383 16383"];

/// The room for evictable keys that a node gets in each episode.
const CACHE_BYTES: u64 = 200_000;

/// Runs and checks one seed on the current thread, in an empty current directory.
pub fn run(mut random: Random) {
    let modes =
        [Mode::Asynchronous, Mode::Synchronous, Mode::Synchronous, Mode::Durable, Mode::Durable];
    let (mode, evicts) = (random.pick(&modes), random.percent(40));
    eprintln!("mode: {mode:?}, evicts: {evicts}");
    let mut run = Run::of_cluster(mode, random);
    run.start_cluster(evicts);
    for _ in 0..3 {
        if evicts {
            run.limit_memory(|counted_bytes| counted_bytes + CACHE_BYTES);
        }
        run.migrate_under_faults();
    }
    if mode != Mode::Asynchronous && run.random.percent(30) {
        run.survive_lasting_fault();
    }
}

/// One migration, and the nodes that its faults affect.
struct Episode {
    slot: Slot,
    /// The shard that owns the slot. The other shard with keys is the target.
    source: usize,
    /// Those of one shard, or of both.
    victims: Vec<Victims>,
    may_fail_over: bool,
}

impl Run {
    pub(super) fn of_cluster(mode: Mode, random: Random) -> Run {
        // A slow disk can make an asynchronous primary look failed, and replacing it loses writes.
        let no_failover = if mode == Mode::Asynchronous { "yes" } else { "no" };
        Run::new(&SHARDS, mode, random, |host| {
            format!(
                "{CONFIGURATION}\ncluster-announce-port {}\ncluster-replica-no-failover {no_failover}\n",
                port_of(host)
            )
        })
    }

    /// Starts a healthy cluster and its clients. If it `evicts`, they also write evictable keys.
    pub(super) fn start_cluster(&mut self, evicts: bool) {
        self.create_cluster();
        let keys = TAGS.iter().flat_map(|tag| (0..3).map(move |number| format!("{tag}{number}")));
        self.counters = keys.map(|key| Counter::new(key, evicts)).collect();
        self.recover();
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
            let (line, node) = (format!("CLUSTER ADDSLOTSRANGE {slots}"), self.node(shard.start));
            let all = Slot::all().collect();
            self.retry(&line, |run| {
                node.slot_map().has_any(&all) || run.call(shard.start, &line).is_some()
            });
            let replicate = format!("CLUSTER REPLICATE {}", self.ids[shard.start]);
            shard.skip(1).for_each(|replica| self.insist(replica, &replicate));
        }
    }

    /// Returns whether a primary of `shard` serves `slot` without redirections.
    pub(super) fn serves(&self, shard: usize, slot: Slot) -> bool {
        let mut primaries = self.primaries(shard).into_iter().filter_map(|it| self.fleet.node(it));
        primaries.any(|node| node.slot_map().serves(slot))
    }

    fn migrate_under_faults(&mut self) {
        let slot = slot_of(self.random.pick(&TAGS).as_bytes());
        self.retry("one shard serves the slot", |run| {
            // The last episode's migration could still change the source.
            let is_migrating = run.fleet.nodes().any(|node| node.is_migrating());
            !is_migrating
                && run.serves(0, slot) != run.serves(1, slot)
                && (0..2).all(|it| run.is_healthy(it))
        });
        let shards = self.random.pick(&[&[0][..], &[1], &[0, 1]]);
        let is_atomic = self.random.percent(50);
        let episode = &mut Episode {
            slot,
            source: usize::from(self.serves(1, slot)),
            victims: shards.iter().map(|shard| self.choose_victims(*shard)).collect(),
            may_fail_over: is_atomic || self.mode != Mode::Asynchronous,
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

    /// Lets some time pass, and injects a fault in each affected shard with a chance of `percent`.
    fn disturb(&mut self, episode: &mut Episode, percent: usize) {
        run_for(self.random.below_one_of(&[1, 30_001, 300_001]), || self.step());
        for victims in &mut episode.victims {
            if self.random.percent(percent) {
                self.disturb_shard(victims, episode.may_fail_over);
            }
        }
    }

    fn disturb_shard(&mut self, victims: &mut Victims, may_fail_over: bool) {
        let replica = victims.replica;
        let is_synchronous = self.mode != Mode::Asynchronous;
        match self.random.within(0..=8) {
            // An asynchronous replica must not fail once it may have become the primary.
            0..=4 if is_synchronous || !may_fail_over => self.inject_fault(victims),
            5 if is_synchronous => drop(self.call(replica, "CLUSTER FAILOVER FORCE")),
            6 if is_synchronous => drop(self.call(replica, "CLUSTER FAILOVER TAKEOVER")),
            0..=7 if may_fail_over => drop(self.call(replica, "CLUSTER FAILOVER")),
            _ => self.break_connection(),
        }
    }

    /// Returns the hosts of the source's and the target's primary.
    fn ends(&self, episode: &Episode) -> Option<(usize, usize)> {
        let primary = |shard| self.primaries(shard).pop();
        primary(episode.source).zip(primary(1 - episode.source))
    }

    fn migrate_atomically(&mut self, episode: &Episode) -> Option<()> {
        let (source, target) = self.ends(episode)?;
        let line = self.migration_command(episode.slot, target);
        self.call(source, &line).map(drop)
    }

    pub(super) fn migration_command(&self, slot: Slot, target: usize) -> String {
        let number = slot.number();
        format!("CLUSTER MIGRATESLOTS SLOTSRANGE {number} {number} NODE {}", self.ids[target])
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
        self.pause_clients();
        let ((source, target), slot) = (self.ends(episode).expect("it is healed"), episode.slot);
        self.insist(
            target,
            &format!("CLUSTER SETSLOT {} NODE {}", slot.number(), self.ids[target]),
        );
        let node = self.node(source);
        self.retry("the source learns of the claim", |_| node.slot_map().has_left(slot));
        self.retry("the keys move", |run| run.move_keys(episode, 1_000_000).is_some());
        self.resume_clients();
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
