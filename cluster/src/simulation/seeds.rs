//! Simulates a thousand small clusters with random faults. The faults are defined here, and the
//! invariants in `rules`.
//!
//! `make sim SEED=n` runs one seed and prints a trace. `make sim SEEDS=n` runs the first `n` seeds.

use std::fmt::Debug;
use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::*;

pub(crate) const SEEDS: u64 = 1000;

fn run(seed: u64, fault: Option<InjectedBug>, is_loud: bool) {
    let mut random = Random::new(seed ^ 0x5eed);
    let primaries = 3 + random.below(3) as usize;
    let replicas = random.below(3) as usize;
    let config = Config {
        node_timeout_ms: [500, 1000, 2000][random.below(3) as usize],
        require_full_coverage: false,
        manual_failover_timeout_ms: 2000,
        ..Config::default()
    };
    let mut world = World::new(seed, primaries * (replicas + 1), &config);
    world.is_loud = is_loud;
    world.network.delay_max_ms = random.below(30);
    world.network.hides_family = random.below(4) == 0;
    world.plant(fault);
    world.form(primaries);
    world.network.is_rough = random.below(2) == 0;
    world.kills_per_mille = random.below(3);
    // Repeated failovers in one shard produce the most stale messages.
    let hosts: Vec<Host> = (0..world.hosts.len()).collect();
    let group: Vec<Host> = hosts.iter().copied().filter(|host| host % primaries == 0).collect();
    let victims = if random.below(2) == 0 { hosts } else { group };
    let mut choices = Random::new(!seed);
    (world.saves_per_mille, world.sync_ms_max) = ([0, 20, 300][choices.below(3) as usize], 100);
    for _ in 0..2 + random.below(6) {
        world.trouble(&mut random, &victims);
        if fault.is_none() && choices.below(3) == 0 {
            let mut host = || choices.below(world.hosts.len() as u64) as usize;
            let (source, target) = (host(), host());
            world.move_a_slot(&mut choices, source, target);
        }
        world.run_ms(random.below(3 * config.node_timeout_ms));
    }
    world.kills_per_mille = 0;
    world.network.cuts.clear();
    world.network.is_rough = false;
    (0..world.hosts.len()).for_each(|host| world.start(host));
    world.run_until("all agree after the faults", |world| world.disagreement().is_none());
    world.rules.check_outcome(world.machine(0).state());
}

impl World {
    pub(super) fn trouble(&mut self, random: &mut Random, victims: &[Host]) {
        let hosts = self.hosts.len();
        let host = victims[random.below(victims.len() as u64) as usize];
        if self.is_loud {
            println!("{:>6} fault at {host}", self.now_ms);
        }
        match random.below(11) {
            0 | 1 | 8 | 9 => {
                // Prefer the slot owner, so that its successors are replaced in turn.
                let mut owners = victims
                    .iter()
                    .copied()
                    .filter(|host| self.hosts[*host].disk.myself().may_vote());
                let host =
                    if random.below(2) == 0 { owners.next_back().unwrap_or(host) } else { host };
                self.kill(host);
                if random.below(3) == 0 {
                    let octet = 1 + random.below(250) as u8;
                    self.hosts[host].ip = IpAddr::V4(Ipv4Addr::new(10, 1, host as u8, octet));
                }
                self.after(random.below(8000), Event::Start(host));
            }
            2 => {
                let other = random.below(hosts as u64) as usize;
                self.network.cuts.insert((host, other));
            }
            10 => {
                // Isolate a witness from the victims, so that it keeps spreading stale slot
                // ownership.
                self.network.cuts.extend(victims.iter().flat_map(|victim| {
                    let witness = (victims[0] + 1) % hosts;
                    [(witness, *victim), (*victim, witness)]
                }));
                self.network.cuts.retain(|(from, to)| *from != host && *to != host);
            }
            7 => {
                // Partition the host from some nodes, which can still reach each other.
                let others: Vec<Host> = (0..hosts).filter(|_| random.below(3) == 0).collect();
                self.network
                    .cuts
                    .extend(others.iter().flat_map(|other| [(host, *other), (*other, host)]));
            }
            3 => {
                let side: BTreeSet<Host> = (0..hosts).filter(|_| random.below(2) == 0).collect();
                let pairs = (0..hosts).flat_map(|from| (0..hosts).map(move |to| (from, to)));
                self.network
                    .cuts
                    .extend(pairs.filter(|(from, to)| side.contains(from) != side.contains(to)));
            }
            4 => self.network.cuts.clear(),
            5 | 6 => {
                let line = ["CLUSTER FAILOVER", "CLUSTER FAILOVER FORCE"][random.below(2) as usize];
                if self.hosts[host].machine.is_some() {
                    let _ = self.command(host, line);
                }
            }
            _ => unreachable!(),
        }
    }
}

/// Calls `run` with each seed and whether to print a trace, then panics with a list of those that
/// failed. The environment variable `SEED` runs one seed with a trace, and `SEEDS` runs that many
/// on all CPUs. Otherwise the first `usual` seeds run on one thread.
pub(crate) fn seeds(usual: u64, run: impl Fn(u64, bool) + Sync) {
    let told = |name: &str| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    if let Some(seed) = told("SEED") {
        return run(seed, true);
    }
    let asked = told("SEEDS");
    let (seeds, next) = (asked.unwrap_or(usual), AtomicU64::new(0));
    let failed = Mutex::new(BTreeSet::new());
    let work = || {
        while let seed = next.fetch_add(1, Relaxed)
            && seed < seeds
        {
            if catch_unwind(AssertUnwindSafe(|| run(seed, false))).is_err() {
                eprintln!("seed {seed} fails");
                failed.lock().expect("the mutex is not poisoned").insert(seed);
            }
        }
    };
    let threads = asked.and(std::thread::available_parallelism().ok()).map_or(1, NonZero::get);
    std::thread::scope(|scope| {
        (1..threads).for_each(|_| drop(scope.spawn(work)));
        work();
    });
    let failed = failed.into_inner().expect("the mutex is not poisoned");
    let first = failed.first().copied().unwrap_or_default();
    assert!(
        failed.is_empty(),
        "{} of {seeds} seeds failed; rerun with SEED={first} for a trace: {failed:?}",
        failed.len()
    );
}

#[test]
fn a_thousand_clusters_keep_their_invariants() {
    seeds(SEEDS, |seed, is_loud| run(seed, None, is_loud));
}

pub(crate) fn check_found<F: Copy + Debug>(fault: F, run: fn(u64, Option<F>, bool)) {
    let found = (0..SEEDS)
        .find(|seed| catch_unwind(AssertUnwindSafe(|| run(*seed, Some(fault), false))).is_err());
    assert!(found.is_some(), "no seed finds {fault:?}");
    println!("seed {} finds {fault:?}", found.unwrap_or(0));
}

#[test]
fn vote_sent_before_it_is_persisted_is_detected() {
    check_found(InjectedBug::VoteSentBeforePersisted, run);
}

#[test]
fn unresolved_epoch_collision_is_detected() {
    check_found(InjectedBug::CollisionsStay, run);
}

#[test]
fn accepting_a_stale_update_is_detected() {
    check_found(InjectedBug::StaleUpdateBelieved, run);
}
