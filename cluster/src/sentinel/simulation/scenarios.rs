//! Tests of individual behaviours, each starting from a stable system. Unless a test says
//! otherwise, sentinels 0 to 2 monitor primary 3 and its replicas 4 and 5.

use super::*;
use crate::sentinel::primary::Primary;

const DOWN_AFTER_MS: u64 = 1000;

fn formed(seed: u64, settings: Settings, is_loud: bool) -> World {
    let mut world = World::new(seed, settings);
    world.clock.is_loud = is_loud;
    world.network.delay_max_ms = 2;
    world.save_ms_max = 5;
    world.form();
    world.run_ms(5000);
    world
}

fn quiet(settings: Settings) -> World {
    // The output is shown only if the test fails.
    formed(1, settings, true)
}

impl World {
    /// Returns the simulated host that the sentinel `host` reports to clients as the primary.
    fn primary_at(&mut self, host: Host) -> Host {
        let reply = self.command(host, &format!("SENTINEL get-master-addr-by-name {NAME}"));
        let ip = reply.members()[0].bytes().expect("an address");
        self.host_of(std::str::from_utf8(ip).unwrap().parse().unwrap()).expect("a data node")
    }

    /// Whether all running simulated sentinels report a primary other than the host `old`.
    fn is_replaced(&mut self, old: Host) -> bool {
        let sentinels: Vec<Host> = self.machines().map(|(host, _)| host).collect();
        sentinels.into_iter().all(|host| self.primary_at(host) != old)
    }

    /// Kills the primary on the host `old`, and runs until it is replaced.
    fn replace(&mut self, old: Host) {
        self.kill(old);
        self.run_until("the primary is replaced", |world| world.is_replaced(old));
    }

    /// Returns the first primary as the sentinel `host` sees it.
    fn view(&self, host: Host) -> &Primary {
        &self.machine(host).primaries[NAME.as_bytes()]
    }

    /// Returns the running simulated sentinels sorted by ID, which is the order in which they start
    /// elections.
    fn by_rank(&self) -> Vec<Host> {
        let mut hosts: Vec<Host> = self.machines().map(|(host, _)| host).collect();
        hosts.sort_by_key(|host| self.machine(*host).id().to_owned());
        hosts
    }

    fn machine(&self, host: Host) -> &Machine {
        self.sentinels[host].machine.as_ref().expect("it runs")
    }

    fn epoch(&self) -> u64 {
        self.machines().map(|(_, machine)| machine.own.current_epoch).max().unwrap_or(0)
    }
}

#[test]
fn failover_completes_soon_after_the_primary_dies() {
    for seed in 0..50 {
        let mut world = formed(seed, Settings::default(), false);
        world.run_ms(37 * seed);
        // The primary either closes its connections or goes silent.
        if seed % 2 == 0 {
            world.kill(3)
        } else {
            world.stop(3)
        }
        let took_ms = world.run_until("the primary is replaced", |world| world.is_replaced(3));
        assert!((DOWN_AFTER_MS - 100..DOWN_AFTER_MS + 400).contains(&took_ms), "{took_ms} ms");
    }
}

#[test]
fn a_primary_that_returns_follows_its_successor_soon() {
    let mut world = quiet(Settings::default());
    world.replace(3);
    world.run_ms(20_000);
    world.start(3);
    world.run_within(1500, "it follows", |world| world.nodes[0].follows.is_some());
    world.run_until_converged();
}

/// A pair whose first node has just started again, long after the second, which has the
/// replication ID `a`, replaced it as the primary.
fn with_returned_primary() -> World {
    let mut world = quiet(Settings { nodes: 2, ..Settings::default() });
    world.replace(3);
    world.nodes[1].more_info = "master_replid:a\r\n";
    world.run_ms(20_000);
    world.start(3);
    world
}

/// Regression: a sentinel that has not seen the old primary as a replica does not undo a failover
/// back to it, whose leader has yet to announce it.
#[test]
fn a_former_primary_that_has_been_promoted_again_is_converted_only_after_the_delay() {
    let promoted = "master_replid:b\r\nmaster_replid2:a\r\n";
    let restarted = "master_replid:b\r\nmaster_replid2:a\r\nrestart_status:ok\r\n";
    for (info, is_converted_soon) in [(promoted, false), (restarted, true)] {
        let mut world = with_returned_primary();
        world.nodes[0].more_info = info;
        world.run_ms(4000);
        assert_eq!(world.nodes[0].follows.is_some(), is_converted_soon, "{info}");
        world.run_until_converged();
    }
}

/// Regression: the ID that a restarted node takes from its file does not count as a promotion, which
/// would leave that node accepting writes for the whole delay.
#[test]
fn a_former_primary_that_was_seen_loading_is_converted_without_the_delay() {
    let mut world = with_returned_primary();
    world.nodes[0].more_info = "loading:1\r\n";
    world.run_ms(2000);
    assert!(world.nodes[0].follows.is_none());
    world.nodes[0].more_info = "master_replid:b\r\nmaster_replid2:a\r\nrestart_status:waiting\r\n";
    world.run_within(1500, "it follows", |world| world.nodes[0].follows.is_some());
    world.run_until_converged();
}

/// Regression: the sentinels need not remember the failover, or the node's earlier run ID.
#[test]
fn restarted_sentinels_convert_a_former_primary_without_the_delay() {
    let mut world = quiet(Settings { nodes: 2, ..Settings::default() });
    world.replace(3);
    world.run_ms(5000);
    (0..3).for_each(|sentinel| world.kill(sentinel));
    (0..3).for_each(|sentinel| world.start(sentinel));
    world.run_ms(5000);
    world.start(3);
    world.nodes[0].more_info = "restart_status:waiting\r\n";
    world.run_within(1500, "it follows", |world| world.nodes[0].follows.is_some());
    world.run_until_converged();
}

/// The delay starts at the last promotion, even if no INFO has shown the node as a replica before it.
#[test]
fn a_promotion_between_two_infos_restarts_the_delay_of_a_conversion() {
    for (replid2, is_converted) in [("master_replid2:a\r\n", true), ("master_replid2:c\r\n", false)]
    {
        let mut world = with_returned_primary();
        world.nodes[0].more_info = "master_replid2:a\r\n";
        world.run_ms(6000);
        world.nodes[0].more_info = replid2;
        world.run_ms(7000);
        assert_eq!(world.nodes[0].follows.is_some(), is_converted, "{replid2}");
        world.run_until_converged();
    }
}

#[test]
fn minority_cannot_fail_over() {
    let mut world = quiet(Settings { sentinels: 5, quorum: 2, ..Settings::default() });
    // Isolate a replica with two sentinels, which are enough for the quorum.
    world.network.partitions.separate(&[0, 1, 6], &[2, 3, 4, 5, 7]);
    world.run_ms(60_000);
    assert!((0..5).all(|host| world.primary_at(host) == 5));
    assert!(world.nodes[1].follows.is_some());
    // They have attempted a failover, but not excessively often.
    assert!((1..10).contains(&world.epoch()));
    world.heal();
    world.run_until_converged();
}

#[test]
fn primary_in_a_minority_partition_is_replaced_and_becomes_a_replica() {
    let mut world = quiet(Settings { sentinels: 5, quorum: 2, ..Settings::default() });
    world.network.partitions.separate(&[0, 1, 5], &[2, 3, 4, 6, 7]);
    world.run_ms(20_000);
    assert!((0..5).all(|host| (world.primary_at(host) == 5) == (host < 2)));
    world.heal();
    world.run_within(5000, "all agree", |world| world.convergence().is_ok());
}

#[test]
fn split_vote_is_retried_soon() {
    let mut world = quiet(Settings { sentinels: 4, ..Settings::default() });
    let [one, other, friend, foe] = world.by_rank()[..] else { unreachable!() };
    // Both will start an election first, because they cannot see each other.
    world.network.partitions.isolate(one, [other]);
    world.run_ms(10_000);
    world.kill(4);
    world.run_ms(DOWN_AFTER_MS - 100);
    // Each candidate reaches one voter before its rival does.
    world.network.partitions.blocked.extend([(one, foe), (other, friend)]);
    world.run_until("both stand", |world| world.epoch() > 0);
    world.run_ms(10);
    world.heal();
    world.network.partitions.isolate(one, [other]);
    world.run_ms(10);
    assert_eq!(world.rules.leaders(), 0);
    world.run_within(1000, "the primary is replaced", |world| world.is_replaced(4));
}

#[test]
fn a_leader_that_dies_is_replaced_by_another() {
    for point in ["crash-after-election", "crash-after-promotion"] {
        let mut world = quiet(Settings::default());
        let leader = world.by_rank()[0];
        world.command(leader, &format!("SENTINEL SIMULATE-FAILURE {point}"));
        world.kill(3);
        world.run_within(2 * DOWN_AFTER_MS + 500, "the others replace the primary", |world| {
            world.sentinels[leader].machine.is_none() && world.is_replaced(3)
        });
        world.start(leader);
        world.start(3);
        world.run_until_converged();
    }
}

#[test]
fn another_replica_is_promoted_if_the_chosen_one_dies() {
    let mut world = quiet(Settings::default());
    world.kill(3);
    let leader = world.by_rank()[0];
    let chosen = |world: &World| {
        let Primary { failover, replicas, .. } = world.view(leader);
        let is_told = failover.step == FailoverStep::Promotion;
        let chosen = replicas
            .iter()
            .find(|replica| is_told && failover.is_promoted(replica.process.number))?;
        world.host_of(chosen.process.address.host.parse().unwrap())
    };
    world.step_until(|world| chosen(world).is_some());
    let chosen = chosen(&world).unwrap();
    world.kill(chosen);
    world.run_within(DOWN_AFTER_MS + 1000, "the primary is replaced", |world| world.is_replaced(3));
    assert_ne!(world.primary_at(0), chosen);
}

/// Regression: if the promoted replica dies while the others are being reconfigured, the leader
/// ends its failover, so that it is replaced too, instead of waiting for it to return.
#[test]
fn new_primary_that_dies_during_reconfiguration_is_replaced() {
    let mut world = quiet(Settings::default());
    // Keep the replicas apart, so that reconfiguration takes a long time.
    world.network.partitions.isolate(4, [5]);
    world.replace(3);
    let successor = world.primary_at(0);
    assert!((0..3).any(|host| world.view(host).failover.step == FailoverStep::Reconfiguration));
    world.kill(successor);
    world.run_within(2 * DOWN_AFTER_MS + 1000, "both primaries are replaced", |world| {
        world.is_replaced(3) && world.is_replaced(successor)
    });
}

#[test]
fn replicas_are_reconfigured_once() {
    let mut world = quiet(Settings { nodes: 6, ..Settings::default() });
    // Let the replicas follow the old primary for longer than the failover timeout.
    world.run_ms(15_000);
    world.replace(3);
    world.run_ms(5000);
    let orders = world.nodes[1..].iter().filter(|node| node.follows.is_some());
    assert_eq!(orders.map(|node| node.orders).collect::<Vec<_>>(), [1; 4]);
}

#[test]
fn quickly_restarted_primary_is_not_marked_down() {
    let mut world = quiet(Settings { quorum: 1, ..Settings::default() });
    for host in 0..3 {
        let line = format!("SENTINEL SET {NAME} master-reboot-down-after-period 2000");
        assert_eq!(world.command(host, &line), ok());
    }
    world.kill(3);
    world.start(3);
    for _ in 0..2000 {
        world.run_ms(10);
        assert!((0..3).all(|host| world.view(host).process.down_ms.is_none()));
    }
}

#[test]
fn hung_disk_marks_no_process_down() {
    let mut world = quiet(Settings { quorum: 1, ..Settings::default() });
    world.save_ms_max = 1_000_000_000;
    assert_eq!(world.command(0, "SENTINEL FLUSHCONFIG"), ok());
    world.run_ms(20_000);
    assert!(world.sentinels[0].is_saving);
    assert_eq!(world.convergence(), Ok(()));
    assert_eq!(world.epoch(), 0);
}

/// Regression: the best replica was not waited for if its last INFO was older than five seconds.
#[test]
fn a_lagging_replica_that_answers_first_is_not_promoted() {
    for seed in 0..10 {
        let mut world = formed(seed, Settings::default(), false);
        world.run_ms(1000 * seed);
        world.network.partitions.isolate(3, [4]);
        world.run_ms(500);
        world.kill(3);
        assert!(world.nodes[2].offset > world.nodes[1].offset);
        world.run_ms(DOWN_AFTER_MS - 200);
        world.stop(5);
        world.run_ms(400);
        world.resume(5);
        world.run_until("the primary is replaced", |world| world.is_replaced(3));
        assert_eq!(world.primary_at(0), 5, "seed {seed}");
    }
}

#[test]
fn replica_that_returns_late_is_promoted() {
    let mut world = quiet(Settings::default());
    (3..6).for_each(|host| world.kill(host));
    world.run_ms(15_000);
    assert!(!world.is_replaced(3));
    world.start(5);
    world.run_within(3000, "it is the primary", |world| world.is_replaced(3));
}

/// Regression: a primary that dies while sentinels are in TILT mode is replaced when TILT ends.
#[test]
fn a_primary_that_dies_during_tilt_is_replaced_afterwards() {
    for tilted in [2, 3] {
        let mut world = quiet(Settings::default());
        let frozen = world.by_rank()[..tilted].to_vec();
        frozen.iter().for_each(|host| world.stop(*host));
        world.run_ms(3000);
        frozen.iter().for_each(|host| world.resume(*host));
        world.run_ms(500);
        assert!(frozen.iter().all(|host| world.machine(*host).own.tilt.since_ms.is_some()));
        world.kill(3);
        world.run_within(32_000, "the primary is replaced", |world| world.is_replaced(3));
    }
}

/// Regression: a primary that dies while the sentinel is frozen is replaced afterwards. A ping
/// reply that was queued meanwhile does not prove that it was still alive when the sentinel read
/// it.
#[test]
fn a_primary_that_dies_while_the_sentinels_are_frozen_is_replaced_afterwards() {
    let mut world = quiet(Settings { sentinels: 1, quorum: 1, ..Settings::default() });
    world.step_until(|world| world.view(0).process.link.unanswered_ms.is_some());
    world.stop(0);
    world.run_ms(100);
    world.kill(1);
    world.run_ms(60_000);
    world.resume(0);
    world.run_within(32_000, "the primary is replaced", |world| world.is_replaced(1));
}

/// Regression: sentinels that start long after the primary died find every replica too stale. They
/// must not keep winning the elections against a sentinel that saw it die.
#[test]
fn a_sentinel_that_has_a_replica_to_promote_gets_elected() {
    let mut world = quiet(Settings::default());
    let restarted = world.by_rank()[..2].to_vec();
    restarted.iter().for_each(|host| world.kill(*host));
    world.kill(3);
    world.run_ms(30_000);
    restarted.iter().for_each(|host| world.start(*host));
    world.run_within(25_000, "the primary is replaced", |world| world.is_replaced(3));
}

#[test]
fn a_replica_that_was_disconnected_long_before_the_primary_died_is_not_promoted() {
    let mut world = quiet(Settings::default());
    world.network.partitions.isolate(3, [4, 5]);
    world.run_ms(120_000);
    assert!(!world.nodes[1].is_linked && !world.nodes[2].is_linked);
    world.kill(3);
    world.run_ms(60_000);
    assert!((0..3).all(|host| world.primary_at(host) == 3));
}

#[test]
fn coordinated_failover_swaps_roles_and_unpauses_clients() {
    let mut world = quiet(Settings::default());
    assert_eq!(world.fail_over(0, FailoverKind::Coordinated), ok());
    world.run_within(500, "the primary is replaced", |world| world.is_replaced(3));
    world.run_until_converged();
    assert_eq!(rules::paused(&world), None);
}

/// Regression: a coordinated failover releases the old primary's clients even with a single
/// replica, where the failover ends, and the connection closes, as soon as that replica is
/// promoted.
#[test]
fn repeated_coordinated_failovers_leave_no_client_paused() {
    let mut world = quiet(Settings { nodes: 2, ..Settings::default() });
    for old in [3, 4, 3] {
        world.retry_failover(0, FailoverKind::Coordinated);
        world.run_until("the primary is replaced", |world| world.is_replaced(old));
        world.run_until_converged();
        assert_eq!(rules::paused(&world), None);
    }
}

/// Regression: a new sentinel that has accepted SENTINEL FAILOVER … COORDINATED does not treat the
/// election as lost before it has discovered the others.
#[test]
fn new_sentinel_discovers_the_others_before_abandoning_an_election() {
    let mut world = World::new(1, Settings::default());
    world.kill(1);
    world.kill(2);
    world.run_ms(3000);
    assert_eq!(world.fail_over(0, FailoverKind::Coordinated), ok());
    world.run_ms(100);
    world.start(1);
    world.start(2);
    world.run_within(3000, "the primary is replaced", |world| world.is_replaced(3));
}

/// Starts a coordinated failover from a primary to its only replica, which is frozen, and runs
/// `meanwhile` during it. Asserts that the primary's clients then stay paused for less than
/// `limit_ms`.
fn interrupt_hand_over(limit_ms: u64, meanwhile: impl FnOnce(&mut World)) {
    let mut world = quiet(Settings { nodes: 2, ..Settings::default() });
    // Freeze the replica. No sentinel has noticed yet.
    world.stop(4);
    assert_eq!(world.fail_over(0, FailoverKind::Coordinated), ok());
    world.run_until("it hands over", |world| rules::paused(world).is_some());
    world.run_ms(200);
    meanwhile(&mut world);
    world.run_within(limit_ms, "the clients resume", |world| rules::paused(world).is_none());
    world.start(0);
    world.resume(4);
    world.run_until_converged();
}

#[test]
fn clients_resume_when_the_replica_fails_during_a_handover() {
    interrupt_hand_over(DOWN_AFTER_MS + 100, |_| {});
}

/// Regression: if the primary itself aborts a coordinated failover to a frozen replica, its clients
/// resume soon, not after the whole failover timeout.
#[test]
fn clients_resume_soon_after_the_primary_aborts_a_handover() {
    interrupt_hand_over(1100, |world| world.stay_primary(0));
}

/// Regression: if the sentinel dies during its coordinated failover to a frozen replica, the
/// primary's clients do not stay paused until the replica returns.
#[test]
fn clients_resume_when_both_sentinel_and_replica_fail() {
    interrupt_hand_over(25_000, |world| world.kill(0));
}

/// Regression: if the sentinel dies during its coordinated failover and the primary aborts it, the
/// clients' pause expires soon, not after the whole failover timeout.
#[test]
fn clients_resume_soon_after_the_pausing_sentinel_dies() {
    interrupt_hand_over(3000, |world| {
        world.kill(0);
        world.stay_primary(0);
    });
}

#[test]
fn refused_handover_unpauses_clients_immediately() {
    let mut world = quiet(Settings::default());
    world.nodes[0].refuses_failover = true;
    assert_eq!(world.fail_over(0, FailoverKind::Coordinated), ok());
    world.step_until(|world| rules::paused(world).is_some());
    world.run_within(100, "the clients resume", |world| rules::paused(world).is_none());
    world.run_until_converged();
    assert_eq!(world.primary_at(0), 3);
}

/// Regression: after a coordinated failover that the primary has refused or aborted, a crash of that
/// primary does not wait for twice the failover timeout.
#[test]
fn failed_handover_does_not_delay_the_next_failover() {
    for is_refused in [true, false] {
        let mut world = quiet(Settings { nodes: 2, ..Settings::default() });
        world.nodes[0].refuses_failover = is_refused;
        // The handover cannot complete while the replica is frozen.
        world.stop(4);
        assert_eq!(world.fail_over(0, FailoverKind::Coordinated), ok());
        world.step_until(|world| rules::paused(world).is_some());
        world.run_ms(50);
        world.stay_primary(0);
        world.resume(4);
        world.run_ms(2000);
        assert_eq!(world.primary_at(0), 3);
        world.kill(3);
        world.run_within(DOWN_AFTER_MS + 1000, "it is replaced", |world| world.is_replaced(3));
    }
}

/// Regression: the leader waited for the failover timeout, and the others for twice as long.
#[test]
fn a_primary_that_fails_during_a_handover_is_replaced_soon() {
    for fail in [World::kill, World::stop] {
        let mut world = quiet(Settings::default());
        assert_eq!(world.fail_over(0, FailoverKind::Coordinated), ok());
        fail(&mut world, 3);
        world.run_within(DOWN_AFTER_MS + 1500, "it is replaced", |world| world.is_replaced(3));
    }
}

/// Regression: reports that the old primary is down do not count against the new one, so a single
/// sentinel that loses sight of the new one cannot replace it.
#[test]
fn down_reports_do_not_carry_over_to_the_new_primary() {
    for lonely in 0..3 {
        let mut world = quiet(Settings { quorum: 3, ..Settings::default() });
        world.replace(3);
        let successor = world.primary_at(0);
        world.network.partitions.isolate(lonely, [successor]);
        world.run_ms(4000);
        assert_eq!((world.epoch(), world.primary_at(lonely)), (1, successor));
    }
}

/// Regression: a newly promoted primary gets a fresh timeout, even from a sentinel that could not
/// reach it as a replica. Otherwise failovers would cascade.
#[test]
fn new_primary_gets_a_fresh_timeout() {
    let mut world = quiet(Settings { quorum: 1, ..Settings::default() });
    let lonely = world.by_rank()[2];
    world.network.partitions.isolate(lonely, [4, 5]);
    world.run_ms(5000);
    world.replace(3);
    world.run_ms(DOWN_AFTER_MS - 200);
    assert_eq!(world.epoch(), 1);
}

/// Regression: after forced failovers in the same epoch on both sides of a partition, the sentinels
/// converge on one primary, instead of each side demoting the other's until there is none.
#[test]
fn two_forced_failovers_in_one_epoch_converge() {
    let mut world = quiet(Settings { sentinels: 5, nodes: 4, quorum: 3, ..Settings::default() });
    world.network.partitions.separate(&[0, 1, 6], &[2, 3, 4, 5, 7, 8]);
    world.run_ms(2000);
    for sentinel in [0, 4] {
        world.fail_over(sentinel, FailoverKind::Forced);
    }
    world.run_ms(500);
    assert_ne!(world.primary_at(0), world.primary_at(4));
    assert_eq!(world.epoch(), 1);
    world.heal();
    world.run_within(5000, "all agree", |world| world.convergence().is_ok());
}

/// Regression: a leader that is still reconfiguring replicas accepts a newer failover back to the
/// old primary, instead of announcing its own choice as the newer one.
#[test]
fn leader_accepts_a_newer_failover_back_to_the_old_primary() {
    let mut world = quiet(Settings::default());
    world.nodes[2].priority = 0;
    world.run_ms(10_000);
    // Keep the replicas apart, so that reconfiguration takes a long time.
    world.network.partitions.isolate(4, [5]);
    world.fail_over(0, FailoverKind::Forced);
    world.run_until("the old primary follows", |world| world.nodes[0].is_linked);
    assert_eq!(world.view(0).failover.step, FailoverStep::Reconfiguration);
    world.retry_failover(1, FailoverKind::Forced);
    world.run_until("all report the old primary", |world| {
        (0..3).all(|host| world.primary_at(host) == 3)
    });
    world.heal();
    world.run_until_converged();
    assert_eq!(world.primary_at(0), 3);
}

/// Regression: a sentinel aborts its forced failover when a hello announces a newer config epoch.
/// Promoting a replica for the outdated epoch would lower the config epoch.
#[test]
fn failover_is_aborted_by_a_newer_config_epoch() {
    let mut world = quiet(Settings::default());
    world.fail_over(0, FailoverKind::Forced);
    let other = world.machine(1).id().to_owned();
    let hello = format!("10.0.0.2,26379,{other},5,{NAME},10.0.1.1,{PORT},5");
    world.with(0, |machine, now_ms| machine.handle_hello(now_ms, hello.as_bytes()));
    world.run_until_converged();
    assert!((0..3).all(|host| world.primary_at(host) == 3));
}

/// Ten primaries that die together, as when their machine is lost, are all replaced within two
/// seconds. Each failover is elected in its own epoch.
#[test]
fn many_primaries_that_die_together_are_all_replaced_soon() {
    let primaries = 10;
    let mut world = quiet(Settings { primaries, nodes: 2, ..Settings::default() });
    (0..primaries).for_each(|primary| world.kill(3 + 2 * primary));
    world.run_within(2000, "all primaries are replaced", |world| {
        world
            .machines()
            .flat_map(|(_, machine)| machine.primaries.values())
            .all(|primary| primary.config_epoch > 0)
    });
}
