//! Tests of individual behaviours, each starting from a stable cluster. Nodes 0 to 2 are primaries,
//! and 3 to 5 are their first replicas.

use super::*;
use crate::machine::Service;
use crate::state::{FailReason, Health};

const NODE_TIMEOUT_MS: u64 = 2000;

fn cluster(replicas: usize) -> World {
    let mut world = World::cluster(1, 3, replicas, &config(NODE_TIMEOUT_MS));
    world.network.delay_max_ms = 2;
    world.run_ms(5000);
    world
}

impl World {
    /// Whether all running simulated nodes see `host` as the owner of slot 0.
    fn all_see_owner(&self, host: Host) -> bool {
        self.machines().all(|(other, _)| self.owner(other, 0) == Some(self.id(host)))
    }

    fn all_see_address(&self, host: Host, ip: Option<IpOrName>) -> bool {
        self.machines().all(|(_, machine)| {
            machine.state().node(&self.id(host)).is_some_and(|node| node.ip == ip)
        })
    }

    fn takes_writes(&self, host: Host) -> bool {
        let machine = self.machine(host);
        machine.service() == Service::Everything && machine.state().myself().may_vote()
    }

    fn restart(&mut self, host: Host) {
        self.kill(host);
        self.start(host);
    }

    fn reconfigure(&mut self, host: Host, change: impl FnOnce(&mut Config)) {
        change(&mut self.hosts[host].config);
        let config = self.hosts[host].config.clone();
        self.with(host, |machine, _| machine.set_config(config));
    }

    /// Restarts six nodes at new addresses, some of which other nodes had before.
    fn restart_at_new_addresses(&mut self) {
        (0..6).for_each(|host| self.kill(host));
        (0..6).for_each(|host| self.hosts[host].ip = address(host + 2));
        (0..6).for_each(|host| self.start(host));
    }

    /// Returns the running nodes that know the node `id`.
    fn knowing(&self, id: NodeId) -> Vec<Host> {
        let knowing = self.machines().filter(|(_, machine)| machine.state().node(&id).is_some());
        knowing.map(|(host, _)| host).collect()
    }
}

#[test]
fn replica_replaces_a_dead_primary() {
    let mut world = cluster(1);
    world.kill(0);
    let took_ms = world.run_until("the replica owns the slots", |world| world.all_see_owner(3));
    // The node timeout, plus a few messages and a vote.
    assert!((NODE_TIMEOUT_MS..NODE_TIMEOUT_MS + 100).contains(&took_ms), "{took_ms} ms");
}

/// Regression: a failover succeeds although slow disks delay the votes. Late votes must count,
/// because Redis nodes vote for a shard only once in two node timeouts.
#[test]
fn votes_delayed_by_slow_disks_count() {
    for hides_family in [false, true] {
        let mut world = cluster(1);
        world.network.hides_family = hides_family;
        world.sync_disk_ms = 700;
        world.kill(0);
        world.run_within(3 * NODE_TIMEOUT_MS, "the replica takes writes", |world| {
            world.takes_writes(3)
        });
    }
}

#[test]
fn the_replica_with_the_most_data_wins() {
    let mut world = cluster(3);
    // Let the first two replicas fall behind.
    world.network.partitions.blocked.extend([(0, 3), (0, 6)]);
    world.run_ms(500);
    world.kill(0);
    world.run_until("the last one owns the slots", |world| world.all_see_owner(9));
}

#[test]
fn primaries_that_die_together_are_all_replaced_soon() {
    let mut world = World::cluster(1, 7, 1, &config(NODE_TIMEOUT_MS));
    world.run_ms(5000);
    (0..3).for_each(|host| world.kill(host));
    world.run_within(NODE_TIMEOUT_MS + 500, "all have successors", |world| {
        (7..10).all(|host| world.takes_writes(host))
    });
}

#[test]
fn manual_failover_loses_no_write() {
    let mut world = cluster(1);
    world.command(3, "CLUSTER FAILOVER").unwrap();
    world.run_until("the replica takes writes", |world| {
        assert!(
            !(world.takes_writes(0) && world.takes_writes(3))
                || world.hosts[0].data.paused_until_ms > world.clock.now_ms
        );
        world.takes_writes(3)
    });
    assert!(world.hosts[3].data.now.offset >= world.hosts[0].data.now.offset);
    world.run_until("the old primary follows", |world| world.follows(0, 3));
    assert_eq!(world.hosts[0].data.paused_until_ms, 0);
}

#[test]
fn a_takeover_needs_no_majority() {
    let mut world = cluster(1);
    world.kill(0);
    world.kill(1);
    world.run_ms(2 * NODE_TIMEOUT_MS);
    assert!(world.machine(3).state().why_no_failover.contains("1 of 3 primaries"));
    world.command(3, "CLUSTER FAILOVER TAKEOVER").unwrap();
    world.command(4, "CLUSTER FAILOVER TAKEOVER").unwrap();
    world.run_until("both own the slots", |world| world.all_see_owner(3) && world.takes_writes(4));
}

#[test]
fn replaced_primary_accepts_no_write_when_it_returns() {
    let mut world = cluster(1);
    world.kill(0);
    world.run_until("the replica owns the slots", |world| world.all_see_owner(3));
    world.start(0);
    world.run_until("the old primary follows", |world| {
        assert!(!world.takes_writes(0));
        world.follows(0, 3)
    });
}

/// Regression: a primary that died before persisting its replica still becomes a replica of its
/// successor, even though it learns only later that the new owner is in its shard.
#[test]
fn primary_follows_a_successor_that_it_did_not_know() {
    let config = Config { allow_replica_migration: false, ..config(NODE_TIMEOUT_MS) };
    let mut world = World::cluster(1, 3, 1, &config);
    world.run_ms(5000);
    world.kill(0);
    let successor = world.id(3);
    world.hosts[0].disk.remove(&successor);
    world.run_until("the replica owns the slots", |world| world.all_see_owner(3));
    world.start(0);
    world.run_until("the old primary follows", |world| world.follows(0, 3));
}

/// A primary that restarts without its data, before its failure is detected, accepts no writes and
/// is replaced by a replica. In Redis, the replicas would instead copy its empty data.
#[test]
fn primary_that_lost_data_in_a_restart_is_replaced() {
    let mut world = cluster(2);
    let offset = world.hosts[0].data.now.offset;
    world.kill(0);
    world.run_ms(100);
    world.start(0);
    world.run_within(NODE_TIMEOUT_MS, "a replica owns the slots", |world| {
        assert!(!world.takes_writes(0));
        world.all_see_owner(3) || world.all_see_owner(6)
    });
    world.run_ms(1000);
    assert!(world.hosts.iter().step_by(3).all(|process| process.data.now.offset >= offset));
}

/// Returns a simulated cluster of three primaries with one replica each, plus host 6, which has
/// just become a replica of host 0 and has no data yet. Losing a confirmed write in it fails the
/// test.
fn joined() -> World {
    let mut world = World::new(1, 7, &config(NODE_TIMEOUT_MS));
    world.form(6, 3);
    world.network.delay_max_ms = 2;
    world.sync_ms_max = 2000;
    world.run_ms(5000);
    world.is_strict = true;
    let id = world.id(0);
    world.meet(6, 0);
    world.run_until_met(7);
    world.command(6, &format!("CLUSTER REPLICATE {id}")).unwrap();
    world
}

/// Regression: CLUSTER FAILOVER right after adding a replica waits for its first sync. An empty
/// replica that was elected would wipe the shard.
#[test]
fn new_replica_takes_over_only_after_its_first_sync() {
    let mut world = joined();
    for how in ["FORCE", "TAKEOVER"] {
        let refused = world.command(6, &format!("CLUSTER FAILOVER {how}")).unwrap_err();
        assert!(refused.0.contains("has not finished a sync"), "{}", refused.0);
    }
    world.command(6, "CLUSTER FAILOVER").unwrap();
    // Clients are not paused during the sync.
    assert_eq!(world.hosts[0].data.paused_until_ms, 0);
    world.run_until("it owns the slots", |world| world.all_see_owner(6));
    world.run_until_converged();
    world.check_data();
}

/// Regression: if the primary dies before the first sync ends, the empty replica is not elected, so
/// the returning primary keeps its data.
#[test]
fn a_primary_is_not_replaced_by_a_replica_without_its_data() {
    let mut world = joined();
    world.kill(3);
    world.hosts[0].data.save();
    world.kill(0);
    world.run_ms(5 * NODE_TIMEOUT_MS);
    assert!(world.machine(6).state().why_no_failover.contains("has not finished a sync"));
    world.start(0);
    world.start(3);
    world.run_until("it takes writes", |world| world.takes_writes(0));
    world.run_until_converged();
    world.run_ms(world.sync_ms_max);
    world.check_data();
}

#[test]
fn the_only_primary_votes_for_its_successor_when_it_lost_its_data() {
    let mut world = World::cluster(1, 1, 2, &config(NODE_TIMEOUT_MS));
    world.run_ms(5000);
    world.restart(0);
    world.run_within(1000, "a replica takes writes", |world| {
        world.takes_writes(1) || world.takes_writes(2)
    });
}

#[test]
fn primary_that_kept_its_data_resumes_soon_after_a_restart() {
    let mut world = cluster(1);
    world.hosts[0].data.save();
    world.kill(0);
    world.run_ms(100);
    world.start(0);
    world.run_within(500, "it takes writes", |world| world.takes_writes(0));
    assert!(world.all_see_owner(0));
}

/// Regression: the replica began an election while its primary was loading. The primary resumed
/// after its load, and lost its next writes when the replica won.
#[test]
fn a_primary_that_resumes_after_loading_is_not_replaced() {
    let mut world = cluster(1);
    world.hosts[0].data.save();
    world.kill(0);
    world.run_ms(100);
    // The replica's requests for votes arrive late.
    world.network.partitions.blocked.extend([(3, 1), (3, 2)]);
    let epoch = world.machine(3).state().current_epoch;
    world.sync_ms_max = 1000;
    world.start(0);
    world.run_until("it takes writes", |world| world.takes_writes(0));
    assert!(world.machine(3).state().current_epoch > epoch, "the replica has asked for votes");
    world.network.partitions.heal();
    world.run_ms(NODE_TIMEOUT_MS);
    assert!(world.all_see_owner(0));
}

#[test]
fn dead_replica_delays_a_restarted_primary_only_briefly() {
    let mut world = cluster(1);
    world.hosts[0].data.save();
    world.kill(3);
    world.restart(0);
    world.run_within(2500, "it takes writes", |world| world.takes_writes(0));
}

/// Regression: a primary that restarts with less data does not wait for a replica with
/// `cluster-replica-no-failover`, which never starts an election.
#[test]
fn a_no_failover_replica_does_not_delay_a_restarted_primary() {
    let mut world = cluster(1);
    world.reconfigure(3, |config| config.replica_no_failover = true);
    world.restart(0);
    assert!(world.hosts[3].data.now.offset > world.hosts[0].data.now.offset);
    world.run_within(500, "it takes writes", |world| world.takes_writes(0));
}

#[test]
fn a_restarted_primary_still_waits_for_the_sibling_of_a_no_failover_replica() {
    for (forbidden, successor) in [(3, 6), (6, 3)] {
        let mut world = cluster(2);
        world.reconfigure(forbidden, |config| config.replica_no_failover = true);
        world.restart(0);
        world.run_until("the sibling owns the slots", |world| {
            assert!(!world.takes_writes(0));
            world.all_see_owner(successor)
        });
    }
}

/// Regression: a restarted primary stops waiting for a replica that reported more data and then
/// failed.
#[test]
fn a_replica_that_dies_before_its_election_does_not_delay_a_restarted_primary() {
    let mut world = cluster(1);
    // The replica can answer its primary, but cannot collect a majority.
    world.network.partitions.blocked.extend([(3, 1), (3, 2)]);
    world.restart(0);
    world.run_ms(500);
    assert!(world.machine(0).state().node(&world.id(3)).unwrap().offset > 0);
    assert!(!world.takes_writes(0));
    world.kill(3);
    world.run_within(2 * NODE_TIMEOUT_MS, "it takes writes", |world| world.takes_writes(0));
}

/// Regression: primaries that all restart together without their data vote for each other's
/// replicas, which then take over. Each replica needs more votes than that of its own primary.
#[test]
fn primaries_that_all_lost_their_data_are_replaced() {
    let mut world = cluster(1);
    (0..3).for_each(|host| world.kill(host));
    (0..3).for_each(|host| world.start(host));
    world.run_within(NODE_TIMEOUT_MS, "the replicas take writes", |world| {
        assert!((0..3).all(|host| !world.takes_writes(host)));
        (3..6).all(|host| world.takes_writes(host))
    });
}

#[test]
fn minority_partition_stops_serving_and_recovers() {
    let mut world = cluster(0);
    world.network.partitions.isolate(0, [1, 2]);
    world.run_until("it stops", |world| !world.takes_writes(0));
    assert_eq!(world.machine(0).state().health, Health::Failed(FailReason::NoMajority));
    assert!(world.takes_writes(1) && world.takes_writes(2));
    world.network.partitions.heal();
    world.run_until("it takes writes again", |world| world.takes_writes(0));
}

#[test]
fn a_node_with_a_new_address_is_found() {
    let mut world = cluster(1);
    world.kill(1);
    world.hosts[1].ip = "10.9.9.9".parse().unwrap();
    world.start(1);
    world.run_until_converged();
    assert!(world.all_see_address(1, Some(world.hosts[1].ip.into())));
}

/// Regression: a host name in `cluster-announce-ip` is propagated and used. Redis and Valkey
/// announce it to clients and resolve it on each connection.
#[test]
fn host_name_can_be_announced_as_the_address() {
    let mut world = cluster(1);
    let name = IpOrName::parse("db_1.example");
    for ip in ["10.9.9.1", "10.9.9.2"] {
        world.kill(1);
        world.hosts[1].ip = ip.parse().unwrap();
        world.hosts[1].config.ip = name;
        world.start(1);
        world.run_until("all know it by its name", |world| {
            world.convergence().is_ok() && world.all_see_address(1, name)
        });
    }
    world.kill(1);
    world.run_until("its replica takes over", |world| {
        world.machines().all(|(other, _)| world.owner(other, 4) == Some(world.id(4)))
    });
}

#[test]
fn nodes_with_new_addresses_reconnect_through_a_seed() {
    let mut world = cluster(1);
    world.restart_at_new_addresses();
    world.run_ms(1000);
    let ip = world.hosts[0].ip;
    let ports = world.hosts[0].config.ports;
    for host in 1..6 {
        world.with(host, |machine, now_ms| machine.search(now_ms, ip.into(), ports));
    }
    world.run_until_converged();
}

#[test]
fn nodes_that_all_have_new_addresses_find_each_other_by_name() {
    let mut world = World::new(1, 6, &config(NODE_TIMEOUT_MS));
    for host in 0..6 {
        world.reconfigure(host, |config| config.announced.host_name = host.to_string());
    }
    world.form(6, 3);
    world.run_ms(5000);
    world.restart_at_new_addresses();
    world.run_until_converged();
}

#[test]
fn a_forgotten_node_stays_forgotten_until_it_is_met() {
    let mut world = cluster(1);
    let forgotten = world.id(5);
    // One node is down and misses the FORGET.
    world.kill(1);
    world.command(0, &format!("CLUSTER FORGET {forgotten}")).unwrap();
    world.run_ms(90_000);
    world.start(1);
    world.run_ms(90_000);
    let knowing = world.knowing(forgotten);
    assert!([0, 2, 3, 4].iter().all(|host| !knowing.contains(host)), "{knowing:?} know the node");
    world.meet(0, 5);
    world.run_until("all know it again", |world| world.knowing(forgotten).len() == 6);
}

/// Regression: a node that is forgotten soon after CLUSTER MEET readmitted it stays forgotten.
/// Gossip about the MEET must not appear newer with each hop and override the FORGET.
#[test]
fn a_node_that_is_forgotten_soon_after_it_was_met_stays_forgotten() {
    for seed in 1..6 {
        let mut world = World::cluster(seed, 3, 1, &config(NODE_TIMEOUT_MS));
        world.network.delay_max_ms = 2;
        let id = world.id(5);
        world.command(0, &format!("CLUSTER FORGET {id}")).unwrap();
        world.run_ms(5000);
        world.meet(1, 5);
        world.run_until("all know it again", |world| world.knowing(id).len() == 6);
        world.run_ms(5000);
        world.command(0, &format!("CLUSTER FORGET {id}")).unwrap();
        world.run_ms(90_000);
        let knowing = world.knowing(id);
        assert!(
            [0, 1, 3, 4].iter().all(|host| !knowing.contains(host)),
            "seed {seed}: {knowing:?}"
        );
    }
}

/// Returns two nodes, of which host 0 has just been told to meet host 1.
fn meeting(seed: u64) -> World {
    let config = Config { node_timeout_ms: NODE_TIMEOUT_MS, ..Config::default() };
    let mut world = World::new(seed, 2, &config);
    world.network.delay_max_ms = 2;
    world.meet(0, 1);
    world
}

fn knows(world: &World, host: Host, other: Host) -> bool {
    world.machine(host).state().member(&world.id(other)).is_some()
}

/// Regression: if the handshake succeeds on one node and times out on the other, the first repeats
/// the MEET until both know each other.
#[test]
fn a_one_sided_meet_is_retried() {
    for (deaf, hides_family) in [(0, false), (1, false), (1, true)] {
        let mut world = meeting(1);
        world.network.hides_family = hides_family;
        while world.clock.now_ms < 5 * NODE_TIMEOUT_MS {
            match world.clock.pop().expect("an event is scheduled") {
                Event::Arrive(socket, side, Packet::Message(message))
                    if matches!(message.body, Body::Pong(_))
                        && world.network.host_at(socket, side) == Some(deaf) => {}
                event => world.dispatch(event),
            }
        }
        assert!(knows(&world, 1 - deaf, deaf) && !knows(&world, deaf, 1 - deaf));
        world.run_until("both know each other", |world| knows(world, deaf, 1 - deaf));
    }
}

#[test]
fn a_completed_meet_is_not_retried_after_forget_or_reset() {
    for seed in 1..9 {
        for (host, resets) in [(0, false), (0, true), (1, false), (1, true)] {
            let mut world = meeting(seed);
            world.run_ms(50);
            assert!(knows(&world, 0, 1) && knows(&world, 1, 0), "seed {seed}");
            let forget = format!("CLUSTER FORGET {}", world.id(1 - host));
            world.command(host, if resets { "CLUSTER RESET" } else { &forget }).unwrap();
            world.run_ms(5 * NODE_TIMEOUT_MS);
            assert!(!knows(&world, host, 1 - host), "seed {seed}: {host} was met again");
        }
    }
}

#[test]
fn orphaned_primary_gets_a_spare_replica() {
    let mut world = cluster(2);
    world.kill(3);
    world.kill(6);
    world.run_until("a spare replica follows it", |world| {
        let state = world.machine(0).state();
        state.replicas_of(world.id(0)).any(|node| !node.is_suspect())
    });
}

#[test]
fn hard_reset_clears_all_state() {
    let mut world = cluster(1);
    let before = world.id(5);
    world.command(5, "CLUSTER RESET HARD").unwrap();
    let state = world.machine(5).state();
    assert!(state.nodes_len() == 1 && state.myself().id != before && state.myself().is_primary());
    assert_eq!((state.current_epoch, state.slots_assigned()), (0, 0));
    world.run_until("the others suspect the old ID", |world| {
        world.machine(0).state().node(&before).is_some_and(|node| node.is_suspect())
    });
}

/// Regression: after CLUSTER RESET, a primary stops claiming its slots. With a higher epoch it
/// would take them from their new owners, which would delete the keys.
#[test]
fn reset_primary_stops_claiming_its_slots() {
    let mut world = World::new(1, 2, &config(NODE_TIMEOUT_MS));
    world.command(0, "CLUSTER SET-CONFIG-EPOCH 9").unwrap();
    for host in 0..2 {
        world.command(host, "CLUSTER ADDSLOTSRANGE 0 5460").unwrap();
    }
    world.run_until("both take writes", |world| world.takes_writes(0) && world.takes_writes(1));
    world.lose_data(0);
    world.command(0, "CLUSTER RESET").unwrap();
    assert_eq!(world.hosts[0].disk.myself().slots_len(), 0);
    world.meet(1, 0);
    world.run_until_met(2);
    world.run_until_converged();
    assert!(world.all_see_owner(1));
}
