//! Tests of individual behaviours.

use ringfort_simulation::panics;

use super::*;

fn settled(proxies: usize) -> World {
    let mut world = World::new(1, proxies, 2);
    world.start_all();
    world.run_until_converged();
    // Let the groups' initial grace period for unknown leases expire.
    world.run_ms(2 * LEASE_MS);
    world
}

impl World {
    fn move_all(&mut self, proxy: usize, to: usize) {
        self.with(proxy, |machine, now_ms| {
            machine.move_slots(now_ms, 0..=1023, group(to)).unwrap()
        });
    }

    fn run_until_moved(&mut self) {
        self.run_ms(10);
        self.run_until_converged();
        self.check_outcome();
    }

    fn run_until_closing(&mut self) {
        self.step_until(|world| world.nodes[0].record(slot(0)).is_some_and(SlotRecord::is_closing));
    }

    fn has_moved(&self) -> bool {
        let record = self.nodes[1].record(slot(0));
        record.is_some_and(|record| record.place == Location::At(group(1)))
    }
}

#[test]
fn slots_move_with_low_client_latency() {
    let mut world = settled(3);
    world.slowest_ms = 0;
    world.move_all(0, 1);
    world.run_until_moved();
    assert!(world.nodes[0].data.keys.is_empty() && !world.nodes[1].data.keys.is_empty());
    assert!(world.slowest_ms < 50, "a client has waited for {} ms", world.slowest_ms);
}

#[test]
fn clients_do_not_wait_for_a_frozen_proxy() {
    let mut world = settled(3);
    world.answered = 0;
    world.slowest_ms = 0;
    world.move_all(0, 1);
    world.run_until_closing();
    world.pause(1, 3 * LEASE_MS);
    world.run_ms(3 * LEASE_MS - 100);
    assert!(world.has_moved() && world.answered > 0);
    assert!(world.slowest_ms < 700, "a client has waited for {} ms", world.slowest_ms);
    world.run_until_moved();
}

#[test]
fn slot_reopens_if_its_target_is_unreachable() {
    let mut world = settled(2);
    world.move_all(0, 1);
    world.run_until_closing();
    world.partitions.extend((0..2).flat_map(|proxy| [(proxy, 1, true), (proxy, 1, false)]));
    world.run_ms(4 * LEASE_MS);
    for proxy in &world.proxies {
        assert!(proxy.workers[0].routes_to(slot(0), world.clock.now_ms, group(0)));
    }
    world.heal();
    world.run_until_moved();
}

#[test]
fn another_proxy_resumes_the_moves_of_a_dead_proxy() {
    let mut world = settled(2);
    world.move_all(0, 1);
    world.run_until_closing();
    world.kill(0);
    world.run_until("the slot has moved", |world| world.has_moved());
    world.start(0);
    world.run_until_moved();
}

#[test]
fn no_move_waits_for_a_proxy_that_has_left() {
    let mut world = settled(2);
    world.with(1, Machine::leave);
    world.run_ms(5);
    world.kill(1);
    world.move_all(0, 1);
    world.run_within(500, "the slot has moved", |world| world.has_moved());
}

/// Asserts that the proxy's slot status (`describe`) reports `text` for the slots that started at
/// backend group 0, and group 1 for the others.
fn check_told(world: &World, text: &str) {
    let told = world.machine(0).describe(world.clock.now_ms);
    for tag in 0..TAGS {
        let text = if tag % 2 == 0 { text } else { "at group 1" };
        let line = format!("slot {}: {text}", slot(tag));
        assert!(told.contains(&line), "{line} is not in {told:#?}");
    }
}

#[test]
fn describe_reports_slot_locations() {
    let mut world = settled(1);
    check_told(&world, "at group 0");
    world.move_all(0, 1);
    check_told(&world, "at group 0, move to group 1 requested");
    world.run_until_closing();
    world.run_ms(5);
    check_told(&world, "closing at group 0, to move to group 1");
    world.run_until_moved();
    check_told(&world, "at group 1");
}

/// Simulates moving slots to a group that has stale keys for them, as a failover can cause, and
/// asserts that those keys do not reappear. `fault` is a bug to inject into the proxy.
fn move_to_where_old_keys_are(fault: Option<InjectedBug>) {
    let mut world = settled(2);
    world.proxies[0].machine.as_mut().expect("it runs").fault = fault;
    for key in (0..TAGS * KEYS_OF_TAG).map(key) {
        if world.nodes[1].record(Slot::of(&key)).unwrap().place == Location::At(group(0)) {
            world.nodes[1].data.keys.insert(key, u64::MAX);
        }
    }
    world.move_all(0, 1);
    world.run_until_moved();
}

#[test]
fn stale_keys_at_the_target_do_not_reappear() {
    move_to_where_old_keys_are(None);
    assert!(panics(|| move_to_where_old_keys_are(Some(InjectedBug::LeavesTargetsUnclean))));
}

/// Delays the reply that grants a lease, then partitions the proxy while slots move away, and
/// asserts that no command runs at the wrong group. The proxy cannot reach the other group either,
/// so it cannot learn of the move there. `fault` is a bug to inject into it.
fn grant_a_lease_late(fault: Option<InjectedBug>) {
    let mut world = settled(2);
    world.proxies[1].machine.as_mut().expect("it runs").fault = fault;
    world.partitions.insert((1, 1, true));
    let until_ms = |world: &World| world.machine(1).links[&group(0)].until_ms;
    let is_asked = |world: &World| {
        let mut all = world
            .connections
            .values()
            .filter(|connection| (connection.proxy, connection.group) == (1, 0));
        all.any(|connection| connection.is_machines && !connection.expected.is_empty())
    };
    world.step_until(is_asked);
    let before_ms = until_ms(&world);
    world.pause(1, 1800);
    world.step_until(|world| until_ms(world) != before_ms);
    world.partitions.insert((1, 0, true));
    world.move_all(0, 1);
    world.run_ms(2 * LEASE_MS);
    world.heal();
    world.run_until_moved();
}

#[test]
fn lease_starts_when_it_is_requested() {
    grant_a_lease_late(None);
    assert!(panics(|| grant_a_lease_late(Some(InjectedBug::LeaseFromReply))));
}

/// Regression: slots move even if network latency makes draining their commands take longer than
/// the initial timeout.
#[test]
fn slots_move_between_distant_groups() {
    let mut world = settled(2);
    world.delay_ms_max = 150;
    world.move_all(0, 1);
    world.run_until_moved();
}

/// Returns a simulation of one proxy and three backend groups in which all slots have moved to
/// group 1.
fn moved_to_group_1() -> World {
    let mut world = World::new(1, 1, 3);
    world.start_all();
    world.run_until_converged();
    world.move_all(0, 1);
    world.run_until_moved();
    world.run_ms(LEASE_MS);
    world.warnings.clear();
    world
}

impl World {
    fn evict(&mut self, groups: &[usize], keys: &[&str]) {
        for at in groups {
            keys.iter().for_each(|key| self.nodes[*at].data.tables.evict(key));
        }
    }

    /// Starts the simulated proxy, which was killed earlier, and asserts that it finds all slots at
    /// backend group 1.
    fn check_map_after_start(&mut self) {
        self.start(0);
        self.run_until_moved();
        check_told(self, "at group 1");
    }
}

/// Regression: when groups evict the proxies' keys, the slot map survives as long as a running
/// proxy or a key at any group has it.
#[test]
fn an_evicted_map_is_restored() {
    let all = ["slots", "leases", "state"];
    for (groups, keys) in [(&[0, 1, 2][..], &all[..1]), (&[0, 1, 2], &all[1..]), (&[0, 1], &all)] {
        let mut world = moved_to_group_1();
        world.kill(0);
        world.run_ms(10);
        world.evict(groups, keys);
        world.check_map_after_start();
    }
    for leaves in [false, true] {
        let mut world = moved_to_group_1();
        world.evict(&[0, 1, 2], &all);
        if leaves {
            world.with(0, Machine::leave);
        }
        world.run_ms(if leaves { 5 } else { LEASE_MS });
        world.kill(0);
        world.check_map_after_start();
    }
}

/// Regression: if every group has lost the slot map while no proxy ran, the next proxy logs a
/// warning when it falls back to the configured slots.
#[test]
fn a_map_that_is_lost_everywhere_is_reported() {
    let mut world = moved_to_group_1();
    world.kill(0);
    world.run_ms(10);
    world.nodes.iter_mut().for_each(|node| node.fail_over(true));
    world.truth.clear();
    world.start(0);
    world.run_until_moved();
    assert!(world.warnings[0].starts_with("No group stores a slot map"), "{:?}", world.warnings);
}

/// Regression: if every group has evicted the slot map while no proxy ran, the next proxy finds the
/// keys of the slots that had been moved.
#[test]
fn a_map_that_is_lost_everywhere_is_rebuilt_from_the_keys() {
    let mut world = moved_to_group_1();
    world.kill(0);
    world.run_ms(10);
    for key in (0..TAGS * KEYS_OF_TAG).map(key) {
        world.nodes[1].data.keys.insert(key.clone(), 1);
        world.truth.insert(key, 1);
    }
    world.evict(&[0, 1, 2], &["slots", "leases", "state"]);
    world.check_map_after_start();
}

/// Regression: a slot move waits for a silent proxy even if the backend has evicted the key that
/// recorded its lease.
#[test]
fn evicted_leases_are_waited_for() {
    let mut world = settled(2);
    world.partitions.extend([(1, 0, true), (1, 1, true)]);
    world.evict(&[0, 1], &["leases"]);
    world.move_all(0, 1);
    world.run_until("the slot has moved", |world| world.has_moved());
    world.heal();
    world.run_until_moved();
}

/// Returns a proxy simulation in which a slot move is stuck: backend group 1 ran out of memory
/// after receiving some of group 0's keys.
fn stuck_move(seed: u64) -> World {
    let mut world = World::new(seed, 2, 2);
    world.start_all();
    world.run_ms(2 * LEASE_MS);
    world.move_all(0, 1);
    let is_moving = |record: SlotRecord| {
        matches!(record.place, Location::Between { stage: MoveStage::Moving, .. })
    };
    world.step_until(|world| world.nodes[0].record(slot(0)).is_some_and(is_moving));
    let arrived = world.nodes[0].data.keys.keys().next().expect("clients have written").clone();
    world.run_command(0, &[b"MIGRATE".to_vec(), b"1".to_vec(), arrived]);
    world.nodes[1].is_full = true;
    assert!(!world.nodes[0].data.keys.is_empty());
    world
}

/// Regression: when a slot move is stuck because its target is out of memory, the source serves
/// reads, and the move can be reversed.
#[test]
fn a_move_to_a_full_group_serves_reads_and_can_be_reversed() {
    for seed in 0..10 {
        let mut world = stuck_move(seed);
        world.run_until("the source answers reads", |world| world.source_reads > 0);
        world.move_all(1, 0);
        world.run_until_moved();
        assert!(world.nodes[1].data.keys.is_empty());
    }
}

/// Regression: the source of a stuck slot move serves reads while the proxies cannot reach the
/// target.
#[test]
fn a_move_to_an_unreachable_group_serves_reads() {
    let mut world = stuck_move(1);
    world.partitions.extend((0..2).flat_map(|proxy| [(proxy, 1, true), (proxy, 1, false)]));
    world.run_ms(2 * LEASE_MS);
    world.source_reads = 0;
    world.run_until("the source answers reads", |world| world.source_reads > 0);
}

#[test]
fn a_move_is_not_reversed_in_part() {
    let mut world = stuck_move(1);
    let number = slot(0).number();
    world.with(0, |machine, now_ms| machine.move_slots(now_ms, number..=number, group(0)).unwrap());
    world.run_ms(LEASE_MS);
    assert_eq!(world.nodes[1].record(slot(0)), world.nodes[1].record(slot(2)));
    world.nodes[1].is_full = false;
    world.run_until_moved();
    assert_eq!(world.nodes[0].record(slot(0)).unwrap().place, Location::At(group(0)));
}
