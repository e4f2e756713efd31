//! Shards that get their replicas before their slots, as in `ringfort cluster create` and `add`.
//! Two nodes share two connections, so a heartbeat can arrive after a later one.

use super::*;

/// Returns `hosts` nodes without slots that have just met, and may still be resolving the collision
/// of their config epochs.
fn just_met(seed: u64, hosts: usize) -> World {
    let mut world = World::new(seed, hosts, &config(2000));
    world.network.delay_max_ms = 1 + world.random.up_to(50);
    world.network.is_rough = seed % 2 == 1;
    world.begin_forming(hosts, []);
    world.run_until_met(hosts);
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
