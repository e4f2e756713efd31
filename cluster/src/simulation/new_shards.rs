//! Shards that get their replicas before their slots, as in `ringfort cluster create` and `add`.
//! Two nodes share two connections, so a heartbeat can arrive after a later one.

use super::*;

/// Returns `hosts` nodes without slots that have just met, and may still be resolving the collision
/// of their config epochs.
fn just_met(seed: u64, hosts: usize) -> World {
    let mut world = World::new(seed, hosts, &config(2000));
    world.network.delay_max_ms = 1 + world.random.up_to(50);
    world.begin_forming(hosts, []);
    world.run_until_met(hosts);
    // A handshake whose messages are lost times out, and is not repeated.
    world.network.is_rough = seed % 2 == 1;
    let pause_ms = world.random.up_to(3 * world.network.delay_max_ms);
    world.run_ms(pause_ms);
    world
}

/// Regression: a replica's late heartbeat from before CLUSTER REPLICATE looked like that of a
/// successor, so its primary followed it.
#[test]
fn a_primary_without_slots_does_not_follow_its_new_replica() {
    // Few seeds have that order of messages, so the short form of the tests runs all of them too.
    for seed in 0..200 {
        let hosts = 2 + seed as usize % 3;
        let mut world = just_met(seed, hosts);
        (1..hosts).for_each(|host| world.make_replica(host, 0));
        world.run_ms(3000);
        assert!(world.myself(0).is_primary());
        assert!((1..hosts).all(|host| world.follows(host, 0)));
        assert_eq!(world.hosts[0].data.follows, None);
    }
}

/// Regression: one of them reported the role of a primary, but kept replicating the other.
#[test]
fn two_empty_nodes_that_replicate_each_other_end_with_a_working_primary() {
    run_seeds(200, |seed, _| {
        let mut world = just_met(seed, 2);
        world.run_until("both handshakes have ended", |world| {
            (0..2).all(|host| world.machine(host).state().member(&world.id(1 - host)).is_some())
        });
        world.make_replica(0, 1);
        world.make_replica(1, 0);
        world.run_ms(3000);
        assert!((0..2).any(|host| world.myself(host).is_primary()));
        for host in 0..2 {
            assert_eq!(world.hosts[host].data.follows.is_some(), world.myself(host).is_replica());
        }
    });
}

const SOURCE: Host = 0;
const PRIMARY: Host = 1;
const REPLICA: Host = 2;

/// The ways in which a shard gets its first slots.
#[derive(Clone, Copy, Debug)]
enum Arrival {
    AddSlots,
    SetSlot,
    MigrateSlots,
}

/// Returns a cluster in which only `SOURCE` has slots. The other hosts are a shard led by
/// `PRIMARY`.
fn with_empty_shard(seed: u64, hosts: usize) -> World {
    // Otherwise replicas join the source if their shard returns its only slot.
    let config = Config { allow_replica_migration: false, ..config(2000) };
    let mut world = World::new(seed, hosts, &config);
    world.begin_forming(hosts, [SOURCE]);
    world.run_until_met(hosts);
    (REPLICA..hosts).for_each(|host| world.make_replica(host, PRIMARY));
    world.run_ms(3000);
    world.network.delay_max_ms = 1 + world.random.up_to(20);
    world
}

/// Starts to give `PRIMARY` a slot. That may fail, because it may be a replica by now.
fn give_first_slot(world: &mut World, arrival: Arrival) {
    let source = world.id(SOURCE);
    let target = world.id(PRIMARY);
    let commands = match arrival {
        Arrival::AddSlots => vec![(PRIMARY, format!("CLUSTER ADDSLOTS {GROUP_SLOTS}"))],
        // The simulation does not move single keys, so this slot must be one without any.
        Arrival::SetSlot => vec![
            (PRIMARY, format!("CLUSTER SETSLOT {GROUP_SLOTS} IMPORTING {source}")),
            (PRIMARY, format!("CLUSTER SETSLOT {GROUP_SLOTS} NODE {target}")),
        ],
        Arrival::MigrateSlots => {
            vec![(SOURCE, format!("CLUSTER MIGRATESLOTS SLOTSRANGE 1 1 NODE {target}"))]
        }
    };
    for (host, line) in commands {
        let reply = world.command(host, &line);
        world.clock.trace(|| format!("{host} {line}: {reply:?}"));
    }
}

fn fail_over(world: &mut World, option: &str) {
    let line = format!("CLUSTER FAILOVER {option}");
    world.command(REPLICA, line.trim_end()).unwrap();
    world.clock.trace(|| format!("{REPLICA} {line}"));
}

/// Returns a shard that is partitioned. Its replica has taken over, and its primary has got a slot.
fn split_by_a_takeover() -> World {
    let mut world = with_empty_shard(1, 3);
    world.network.partitions.isolate(REPLICA, [SOURCE, PRIMARY]);
    fail_over(&mut world, "TAKEOVER");
    give_first_slot(&mut world, Arrival::AddSlots);
    world.run_ms(500);
    world
}

/// Regression: the successor stayed an empty primary, so the shard had no replica.
#[test]
fn a_takeover_that_missed_the_first_slots_is_undone() {
    let mut world = split_by_a_takeover();
    world.network.partitions.heal();
    world.run_until("it follows again", |world| world.follows(REPLICA, PRIMARY));
    world.run_until_converged();
    assert_eq!(world.owner(SOURCE, GROUP_SLOTS), Some(world.id(PRIMARY)));
}

/// A full sync would delete the keys that the successor has received meanwhile.
#[test]
fn a_takeover_stands_if_the_successor_may_have_keys_of_its_own() {
    let source = split_by_a_takeover().id(SOURCE);
    let has_had_a_slot = vec!["CLUSTER ADDSLOTS 9".to_owned(), "CLUSTER DELSLOTS 9".to_owned()];
    let imports = vec![format!("CLUSTER SETSLOT 0 IMPORTING {source}")];
    for lines in [has_had_a_slot, imports] {
        let mut world = split_by_a_takeover();
        for line in &lines {
            world.command(REPLICA, line).unwrap();
        }
        world.network.partitions.heal();
        world.run_until_converged();
        world.run_ms(3000);
        assert!(world.myself(REPLICA).is_primary(), "{lines:?}");
    }
}

/// Regression: the replica learned of the slots only from the next periodic heartbeat.
#[test]
fn a_replica_hears_of_added_slots_at_once() {
    let mut world = with_empty_shard(1, 3);
    give_first_slot(&mut world, Arrival::AddSlots);
    world.run_ms(world.network.delay_max_ms + 1);
    assert_eq!(world.owner(REPLICA, GROUP_SLOTS), Some(world.id(PRIMARY)));
}

/// Regression: a replica owned slots, or the shard ended with two primaries.
#[test]
fn a_shard_that_gets_its_first_slots_during_a_failover_keeps_one_primary() {
    run_seeds(400, |seed, is_loud| {
        let mut random = Random::new(seed ^ 0xf125);
        let hosts = 3 + random.index(2);
        let mut world = with_empty_shard(seed, hosts);
        world.clock.is_loud = is_loud;
        let arrival = random.pick(&[Arrival::AddSlots, Arrival::SetSlot, Arrival::MigrateSlots]);
        let option = random.pick(&["", "FORCE", "TAKEOVER"]);
        let pause_ms = match arrival {
            Arrival::MigrateSlots => random.up_to(600),
            Arrival::AddSlots | Arrival::SetSlot => random.up_to(4 * world.network.delay_max_ms),
        };
        world.network.is_rough = random.one_in(4);
        if random.one_in(4) {
            world.network.partitions.isolate(PRIMARY, [REPLICA]);
        }
        if random.one_in(2) {
            give_first_slot(&mut world, arrival);
            world.run_ms(pause_ms);
            fail_over(&mut world, option);
        } else {
            fail_over(&mut world, option);
            world.run_ms(pause_ms);
            give_first_slot(&mut world, arrival);
        }
        world.run_ms(random.up_to(1000));
        world.end_faults();
        world.run_ms(15_000);
        world.run_until_converged();
        let primaries = (PRIMARY..hosts).filter(|host| world.myself(*host).is_primary());
        assert_eq!(primaries.count(), 1, "{arrival:?}, FAILOVER {option}");
        assert!((PRIMARY..hosts).all(|host| !world.follows(host, SOURCE)));
        world.check_data();
    });
}
