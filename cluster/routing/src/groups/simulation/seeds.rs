//! Simulates many small systems with random faults.
//!
//! `SEED=n` runs one seed and prints a trace. `SEEDS=n` runs the first `n` seeds.

use ringfort_simulation::{run_seeds, test_bugs};

use super::*;
use crate::groups::{MoveError, scripts};

const SEEDS: u64 = 300;

fn run(seed: u64, fault: Option<InjectedBug>, has_failovers: bool, is_loud: bool) {
    let mut random = Random::new(seed ^ 0x6709);
    let proxies = 2 + random.index(2);
    let groups = 2 + random.index(2);
    let mut world = World::new(seed, proxies, groups);
    world.fault = fault;
    world.clock.is_loud = is_loud;
    world.delay_ms_max = random.below(4);
    world.start_all();
    // Often long enough for the groups' grace period for unknown leases to expire.
    world.run_ms(random.below(2 * LEASE_MS));
    for _ in 0..3 + random.below(8) {
        if random.one_in(2) {
            world.request_move(&mut random);
        }
        world.trouble(&mut random, has_failovers);
        world.run_ms(random.below_one_of(&[100, 1000, 3000]));
    }
    world.calm_down();
    if has_failovers {
        world.be_strict_again();
        for _ in 0..2 {
            world.request_move(&mut random);
            world.run_ms(random.below(500));
        }
        world.calm_down();
    } else {
        world.check_outcome();
    }
}

impl World {
    fn calm_down(&mut self) {
        self.clock.trace(|| "all faults are healed".to_owned());
        self.repair_nodes();
        self.partitions.clear();
        for proxy in 0..self.proxies.len() {
            self.start(proxy);
            self.resume(proxy);
        }
        self.release_held();
        self.run_until_converged();
    }

    fn repair_nodes(&mut self) {
        self.is_migration_blocked = false;
        for node in &mut self.nodes {
            node.data.tables.is_shut = false;
            node.is_full = false;
        }
    }

    fn request_move(&mut self, random: &mut Random) {
        let proxy = random.index(self.proxies.len());
        let slot = slot(random.index(TAGS)).number();
        let slots = if random.one_in(2) { slot..=slot } else { 0..=1023 };
        let to = random.index(self.nodes.len());
        let keeps = random.one_in(5);
        if self.proxies[proxy].is_paused || self.proxies[proxy].machine.is_none() {
            return;
        }
        self.clock.trace(|| {
            format!("proxy {proxy} is asked to move {slots:?} to {to} (keep instead: {keeps})")
        });
        self.with(proxy, |machine, now_ms| {
            let done = if keeps {
                machine.keep_slots(now_ms, slots)
            } else {
                machine.move_slots(now_ms, slots, group(to))
            };
            let is_too_late = keeps && done == Err(MoveError::AlreadyMoving);
            assert!(is_too_late || matches!(done, Ok(()) | Err(MoveError::NotClaimed)), "{done:?}");
        });
    }

    fn trouble(&mut self, random: &mut Random, has_failovers: bool) {
        let proxy = random.index(self.proxies.len());
        let group = random.index(self.nodes.len());
        match random.below(if has_failovers { 18 } else { 16 }) {
            0..=3 => self.request_move(random),
            4 | 5 => self.pause(proxy, random.below_one_of(&[50, 1000, 8000])),
            6 => {
                self.kill(proxy);
                self.clock.after(random.below(6000), Event::Start(proxy));
            }
            7 | 8 => {
                let which = [&[true][..], &[false], &[true, false]][random.index(3)];
                self.clock.trace(|| format!("proxy {proxy} cannot reach group {group}: {which:?}"));
                self.partitions
                    .extend(which.iter().map(|is_machines| (proxy, group, *is_machines)));
            }
            9 => {
                self.clock.trace(|| format!("proxy {proxy} is disconnected from group {group}"));
                self.close_connections(NODE, |connection| {
                    connection.proxy == proxy && connection.group == group
                });
            }
            10 => self.is_migration_blocked = true,
            11 => {
                self.clock.trace(|| "all partitions are healed".to_owned());
                self.repair_nodes();
                self.heal();
            }
            12 => {
                self.clock.trace(|| format!("group {group} rejects writes"));
                self.nodes[group].data.tables.is_shut = true;
            }
            13 | 14 => {
                self.clock.trace(|| format!("group {group} is out of memory"));
                self.nodes[group].is_full = true;
            }
            15 => {
                let key = random.pick(&["slots", "leases", "state"]);
                self.clock.trace(|| format!("group {group} evicts its {key}"));
                self.nodes[group].data.tables.evict(key);
                // Let the group repair this loss before the next eviction.
                self.run_command(group, &scripts::change(LEASE_MS, &[]));
            }
            _ => self.fail_over(group, random.one_in(4)),
        }
    }
}

#[test]
fn slot_moves_are_invisible_to_clients() {
    run_seeds(SEEDS, |seed, is_loud| run(seed, None, false, is_loud));
}

#[test]
fn moves_complete_and_recover_after_failovers() {
    run_seeds(SEEDS, |seed, is_loud| run(seed, None, true, is_loud));
}

test_bugs! {
    10 * SEEDS, |seed, bug, _| run(seed, bug, false, false),
    acknowledging_before_draining_is_detected: InjectedBug::AcknowledgesUndrained,
    moving_without_acknowledgements_is_detected: InjectedBug::WaitsForNobody,
    connections_that_outlive_their_lease_are_detected: InjectedBug::EndsNoConnections,
    forgetting_abandoned_connections_is_detected: InjectedBug::ForgetsGivenUp,
}
