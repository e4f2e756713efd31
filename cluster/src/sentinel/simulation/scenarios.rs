//! Single behaviours, each from a quiet start. Unless a test says otherwise, sentinels 0 to 2 monitor primary 3 with its
//! replicas 4 and 5.

use super::*;

const DOWN_AFTER_MS: u64 = 1000;

fn quiet(settings: Settings) -> World {
    let mut world = World::new(1, settings);
    // Tests that pass keep it to themselves.
    world.is_loud = true;
    world.network.delay_max_ms = 2;
    world.save_ms_max = 5;
    world.form();
    world.run_ms(5000);
    world
}

impl World {
    /// What a client is told that asks this sentinel for the primary.
    fn primary_at(&mut self, host: Host) -> Host {
        let reply = self.command(host, &format!("SENTINEL get-master-addr-by-name {NAME}"));
        let ip = reply.members()[0].bytes().expect("an address");
        self.host_of(std::str::from_utf8(ip).unwrap().parse().unwrap()).expect("a data node")
    }

    /// All running sentinels name a primary other than this one.
    fn is_replaced(&mut self, old: Host) -> bool {
        let sentinels: Vec<Host> = self.machines().map(|(host, _)| host).collect();
        sentinels.into_iter().all(|host| self.primary_at(host) != old)
    }

    /// Sentinels in the order in which they stand for election.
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

    fn cut(&mut self, one: Host, other: Host) {
        self.network.cuts.extend([(one, other), (other, one)]);
    }

    fn heal(&mut self) {
        self.network.cuts.clear();
        self.release_held();
    }
}

#[test]
fn clients_are_told_of_a_new_primary_soon_after_the_old_one_died() {
    for seed in 0..50 {
        let mut world = World::new(seed, Settings::default());
        world.network.delay_max_ms = 2;
        world.save_ms_max = 5;
        world.form();
        world.run_ms(5000 + 37 * seed);
        // It is silent with its host, or its host says that it is gone.
        if seed % 2 == 0 {
            world.kill(3)
        } else {
            world.stop(3)
        }
        let took_ms = world.run_until("all name another", |world| world.is_replaced(3));
        assert!((DOWN_AFTER_MS - 100..DOWN_AFTER_MS + 400).contains(&took_ms), "{took_ms} ms");
    }
}

#[test]
fn a_primary_that_returns_follows_its_successor_soon() {
    let mut world = quiet(Settings::default());
    world.kill(3);
    world.run_until("all name another", |world| world.is_replaced(3));
    world.run_ms(20_000);
    world.start(3);
    let took_ms = world.run_until("it follows", |world| world.nodes[0].follows.is_some());
    assert!(took_ms < 1500, "{took_ms} ms");
    world.run_until("all agree", |world| world.disagreement().is_none());
}

#[test]
fn a_minority_replaces_nobody() {
    let mut world = quiet(Settings { sentinels: 5, quorum: 2, ..Settings::default() });
    // Two sentinels with a replica, which together would be a quorum.
    let apart = [0, 1, 6];
    for host in apart {
        (0..8).filter(|other| !apart.contains(other)).for_each(|other| world.cut(host, other));
    }
    world.run_ms(60_000);
    assert!((0..5).all(|host| world.primary_at(host) == 5));
    assert!(world.nodes[1].follows.is_some());
    // They have tried, and not so often that it would be a burden.
    assert!((1..10).contains(&world.epoch()));
    world.heal();
    world.run_until("all agree", |world| world.disagreement().is_none());
}

#[test]
fn a_primary_cut_off_with_a_minority_is_replaced_by_the_others_and_follows_in_the_end() {
    let mut world = quiet(Settings { sentinels: 5, quorum: 2, ..Settings::default() });
    for host in [0, 1, 5] {
        [2, 3, 4, 6, 7].into_iter().for_each(|other| world.cut(host, other));
    }
    world.run_ms(20_000);
    assert!((0..5).all(|host| (world.primary_at(host) == 5) == (host < 2)));
    world.heal();
    let took_ms = world.run_until("all agree", |world| world.disagreement().is_none());
    assert!(took_ms < 5000, "{took_ms} ms");
}

#[test]
fn a_split_vote_is_followed_by_another_soon() {
    let mut world = quiet(Settings { sentinels: 4, ..Settings::default() });
    let [one, other, friend, foe] = world.by_rank()[..] else { unreachable!() };
    // Both go first, because they do not see each other.
    world.cut(one, other);
    world.run_ms(10_000);
    world.kill(4);
    world.run_ms(DOWN_AFTER_MS - 100);
    // Each is heard by one of the others before its rival is.
    world.network.cuts.extend([(one, foe), (other, friend)]);
    world.run_until("both stand", |world| world.epoch() > 0);
    world.run_ms(10);
    world.heal();
    world.cut(one, other);
    world.run_ms(10);
    assert_eq!(world.rules.leaders(), 0);
    let took_ms = world.run_until("all name another", |world| world.is_replaced(4));
    assert!(took_ms < 1000, "{took_ms} ms");
}

/// Returns how long it takes until the primary is replaced if the first leader dies at this point.
fn replace_leader(point: &str) -> u64 {
    let mut world = quiet(Settings::default());
    let leader = world.by_rank()[0];
    world.command(leader, &format!("SENTINEL SIMULATE-FAILURE {point}"));
    world.kill(3);
    let took_ms = world.run_until("the others name another", |world| {
        world.sentinels[leader].machine.is_none() && world.is_replaced(3)
    });
    world.start(leader);
    world.start(3);
    world.run_until("all agree", |world| world.disagreement().is_none());
    took_ms
}

#[test]
fn a_leader_that_dies_is_replaced_by_another() {
    for point in ["crash-after-election", "crash-after-promotion"] {
        let took_ms = replace_leader(point);
        assert!(took_ms < 2 * DOWN_AFTER_MS + 500, "{took_ms} ms");
    }
}

#[test]
fn another_replica_is_promoted_if_the_chosen_one_dies() {
    let mut world = quiet(Settings::default());
    world.kill(3);
    let chosen = |world: &World| {
        let leader = world.by_rank()[0];
        let primary = &world.machine(leader).primaries[NAME];
        let is_told = primary.failover.step == Step::Promotion;
        let processes = primary.replicas.iter().map(|replica| &replica.process);
        let mut chosen = processes.filter(|it| is_told && primary.failover.is_promoted(it.number));
        chosen.next().and_then(|process| world.host_of(process.address.host.parse().unwrap()))
    };
    let chosen = loop {
        world.step();
        if let Some(chosen) = chosen(&world) {
            break chosen;
        }
    };
    world.kill(chosen);
    let took_ms = world.run_until("all name another", |world| world.is_replaced(3));
    assert!(took_ms < DOWN_AFTER_MS + 1000, "{took_ms} ms");
    assert_ne!(world.primary_at(0), chosen);
}

/// The sentinel that leads waited for it to return, and agreed with nobody that it was down.
#[test]
fn a_new_primary_that_dies_while_replicas_are_told_of_it_is_replaced_too() {
    let mut world = quiet(Settings::default());
    // This one cannot follow the other, so that the failover takes its time.
    world.cut(4, 5);
    world.kill(3);
    world.run_until("all name another", |world| world.is_replaced(3));
    let successor = world.primary_at(0);
    let leads = |machine: &Machine| machine.primaries[NAME].failover.step == Step::Reconfiguration;
    assert!(world.machines().any(|(_, machine)| leads(machine)));
    world.kill(successor);
    let took_ms = world.run_until("all name the last one", |world| {
        world.is_replaced(3) && world.is_replaced(successor)
    });
    assert!(took_ms < 2 * DOWN_AFTER_MS + 1000, "{took_ms} ms");
}

#[test]
fn replicas_are_told_once_whom_to_follow() {
    let mut world = quiet(Settings { nodes: 6, ..Settings::default() });
    // They have followed the old primary for longer than a failover may take.
    world.run_ms(15_000);
    world.kill(3);
    world.run_until("all name another", |world| world.is_replaced(3));
    world.run_ms(5000);
    let orders = world.nodes[1..].iter().filter(|node| node.follows.is_some());
    assert_eq!(orders.map(|node| node.orders).collect::<Vec<_>>(), [1; 4]);
}

#[test]
fn a_primary_that_restarts_quickly_is_not_taken_for_down_later() {
    let mut world = quiet(Settings { quorum: 1, ..Settings::default() });
    for host in 0..3 {
        let line = format!("SENTINEL SET {NAME} master-reboot-down-after-period 2000");
        assert_eq!(world.command(host, &line), Value::Simple(b"OK".to_vec()));
    }
    world.kill(3);
    world.start(3);
    for _ in 0..2000 {
        world.run_ms(10);
        let is_down = |machine: &Machine| machine.primaries[NAME].process.down_ms.is_some();
        assert!(!world.machines().any(|(_, machine)| is_down(machine)));
    }
}

#[test]
fn a_disk_that_hangs_makes_nobody_look_dead() {
    let mut world = quiet(Settings { quorum: 1, ..Settings::default() });
    world.save_ms_max = 1_000_000_000;
    assert_eq!(world.command(0, "SENTINEL FLUSHCONFIG"), Value::Simple(b"OK".to_vec()));
    world.run_ms(20_000);
    assert!(world.sentinels[0].is_saving);
    assert_eq!(world.disagreement(), None);
    assert_eq!(world.epoch(), 0);
}

#[test]
fn a_replica_that_returns_later_is_promoted_then() {
    let mut world = quiet(Settings::default());
    (3..6).for_each(|host| world.kill(host));
    world.run_ms(15_000);
    assert!(!world.is_replaced(3));
    world.start(5);
    let took_ms = world.run_until("it is the primary", |world| world.is_replaced(3));
    assert!(took_ms < 3000, "{took_ms} ms");
}

/// Regression: a primary that dies while sentinels are in TILT mode is replaced when TILT ends.
#[test]
fn a_primary_that_dies_during_tilt_is_replaced_afterwards() {
    for tilted in [2, 3] {
        let mut world = quiet(Settings::default());
        let frozen = world.by_rank()[..tilted].to_vec();
        frozen.iter().for_each(|host| world.stop(*host));
        world.run_ms(3000);
        frozen.iter().for_each(|host| world.go_on(*host));
        world.run_ms(500);
        assert!(frozen.iter().all(|host| world.machine(*host).own.tilt.since_ms.is_some()));
        world.kill(3);
        let took_ms = world.run_until("the primary is replaced", |world| world.is_replaced(3));
        assert!(took_ms < 32_000, "{took_ms} ms");
    }
}

/// Regression: a reply that waited for a frozen sentinel does not prove that the primary was still
/// alive when the sentinel read it.
#[test]
fn a_primary_that_dies_while_the_sentinels_are_frozen_is_replaced_afterwards() {
    let mut world = quiet(Settings { sentinels: 1, quorum: 1, ..Settings::default() });
    let is_pinging = |world: &World| {
        let link = &world.machine(0).primaries[NAME].process.link;
        link.unanswered_ms.is_some()
    };
    while !is_pinging(&world) {
        world.step();
    }
    world.stop(0);
    world.run_ms(100);
    world.kill(1);
    world.run_ms(60_000);
    world.go_on(0);
    let took_ms = world.run_until("the primary is replaced", |world| world.is_replaced(1));
    assert!(took_ms < 32_000, "{took_ms} ms");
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
    let took_ms = world.run_until("the primary is replaced", |world| world.is_replaced(3));
    assert!(took_ms < 25_000, "{took_ms} ms");
}

#[test]
fn a_replica_that_was_disconnected_long_before_the_primary_died_is_not_promoted() {
    let mut world = quiet(Settings::default());
    [4, 5].into_iter().for_each(|replica| world.cut(3, replica));
    world.run_ms(120_000);
    assert!(!world.nodes[1].is_linked && !world.nodes[2].is_linked);
    world.kill(3);
    world.run_ms(60_000);
    assert!((0..3).all(|host| world.primary_at(host) == 3));
}

#[test]
fn a_primary_that_hands_over_changes_places_with_its_replica_and_lets_its_clients_go() {
    let mut world = quiet(Settings::default());
    assert_eq!(world.fail_over(0, Kind::Coordinated), Value::Simple(b"OK".to_vec()));
    let took_ms = world.run_until("all name another", |world| world.is_replaced(3));
    assert!(took_ms < 500, "{took_ms} ms");
    world.run_until("all agree", |world| world.disagreement().is_none());
    assert_eq!(rules::paused(&world), None);
}

/// With one replica a failover is over as soon as that one is promoted. Then the connection to the old primary was closed, and
/// what it had just been sent was lost: to let its clients go, who waited for as long as a failover may take.
#[test]
fn two_nodes_change_places_again_and_again_and_no_client_is_left_waiting() {
    let mut world = quiet(Settings { nodes: 2, ..Settings::default() });
    for old in [3, 4, 3] {
        world.run_until("it can hand over", |world| {
            !world.fail_over(0, Kind::Coordinated).is_error()
        });
        world.run_until("all name another", |world| world.is_replaced(old));
        world.run_until("all agree", |world| world.disagreement().is_none());
        assert_eq!(rules::paused(&world), None);
    }
}

/// It took the election for lost before it had met the others, having told the operator that all was well.
#[test]
fn a_sentinel_that_has_just_started_meets_the_others_before_it_gives_up_an_election() {
    let mut world = World::new(1, Settings::default());
    world.kill(1);
    world.kill(2);
    world.run_ms(3000);
    assert_eq!(world.fail_over(0, Kind::Coordinated), Value::Simple(b"OK".to_vec()));
    world.run_ms(100);
    world.start(1);
    world.start(2);
    let took_ms = world.run_until("all name another", |world| world.is_replaced(3));
    assert!(took_ms < 3000, "{took_ms} ms");
}

/// Makes a primary begin to hand over to its only replica. `meanwhile` happens in the middle. Returns how long the primary's
/// clients have to wait from then on.
fn interrupt_hand_over(meanwhile: impl FnOnce(&mut World)) -> u64 {
    let mut world = quiet(Settings { nodes: 2, ..Settings::default() });
    // It hangs, and nobody has noticed yet.
    world.stop(4);
    assert_eq!(world.fail_over(0, Kind::Coordinated), Value::Simple(b"OK".to_vec()));
    world.run_until("it hands over", |world| rules::paused(world).is_some());
    world.run_ms(200);
    meanwhile(&mut world);
    let took_ms = world.run_until("they go on", |world| rules::paused(world).is_none());
    world.start(0);
    world.go_on(4);
    world.run_until("all agree", |world| world.disagreement().is_none());
    took_ms
}

#[test]
fn clients_do_not_wait_for_a_replica_that_dies_while_it_is_to_take_over() {
    let took_ms = interrupt_hand_over(|_| {});
    assert!(took_ms < DOWN_AFTER_MS + 100, "{took_ms} ms");
}

/// They waited for as long as a failover may take.
#[test]
fn clients_go_on_soon_after_a_primary_has_given_up_handing_over() {
    let took_ms = interrupt_hand_over(|world| world.stay_primary(0));
    assert!(took_ms < 1100, "{took_ms} ms");
}

/// They waited until the replica was back.
#[test]
fn clients_go_on_in_the_end_when_the_sentinel_dies_and_the_replica_too() {
    let took_ms = interrupt_hand_over(|world| world.kill(0));
    assert!(took_ms < 25_000, "{took_ms} ms");
}

/// They waited for as long as a failover may take.
#[test]
fn clients_go_on_soon_though_the_sentinel_that_paused_them_has_died() {
    let took_ms = interrupt_hand_over(|world| {
        world.kill(0);
        world.stay_primary(0);
    });
    assert!(took_ms < 3000, "{took_ms} ms");
}

#[test]
fn a_primary_that_refuses_to_hand_over_lets_its_clients_go_at_once() {
    let mut world = quiet(Settings::default());
    world.nodes[0].refuses_failover = true;
    assert_eq!(world.fail_over(0, Kind::Coordinated), Value::Simple(b"OK".to_vec()));
    while rules::paused(&world).is_none() {
        world.step();
    }
    let took_ms = world.run_until("they go on", |world| rules::paused(world).is_none());
    assert!(took_ms < 100, "{took_ms} ms");
    world.run_until("all agree", |world| world.disagreement().is_none());
    assert_eq!(world.primary_at(0), 3);
}

/// What others had said of the old primary was taken for the new one's: a sentinel that lost sight of that one alone would
/// replace it.
#[test]
fn what_was_said_of_a_primary_does_not_count_for_its_successor() {
    for lonely in 0..3 {
        let mut world = quiet(Settings { quorum: 3, ..Settings::default() });
        world.kill(3);
        world.run_until("all name another", |world| world.is_replaced(3));
        let successor = world.primary_at(0);
        world.cut(lonely, successor);
        world.run_ms(4000);
        assert_eq!((world.epoch(), world.primary_at(lonely)), (1, successor));
    }
}

/// A replica that a sentinel did not reach was down for it in the moment in which others made it the primary, so that it was
/// replaced at once, and its successor in its turn by the next one who did not reach that.
#[test]
fn a_new_primary_has_its_time_to_answer() {
    let mut world = quiet(Settings { quorum: 1, ..Settings::default() });
    let lonely = world.by_rank()[2];
    world.cut(lonely, 4);
    world.cut(lonely, 5);
    world.run_ms(5000);
    world.kill(3);
    world.run_until("all name another", |world| world.is_replaced(3));
    world.run_ms(DOWN_AFTER_MS - 200);
    assert_eq!(world.epoch(), 1);
}

/// Neither side believed the other, each made the other's primary a replica, and in the end there was none.
#[test]
fn two_primaries_made_by_hand_in_one_epoch_become_one() {
    let mut world = quiet(Settings { sentinels: 5, nodes: 4, quorum: 3, ..Settings::default() });
    for host in [0, 1, 6] {
        [2, 3, 4, 5, 7, 8].into_iter().for_each(|other| world.cut(host, other));
    }
    world.run_ms(2000);
    for sentinel in [0, 4] {
        world.fail_over(sentinel, Kind::Forced);
    }
    world.run_ms(500);
    assert_ne!(world.primary_at(0), world.primary_at(4));
    assert_eq!(world.epoch(), 1);
    world.heal();
    let took_ms = world.run_until("all agree", |world| world.disagreement().is_none());
    assert!(took_ms < 5000, "{took_ms} ms");
}

/// The first sentinel was still busy with the replicas when the old primary got its place back. It took that for no change,
/// and told everybody that its own choice was the newer one.
#[test]
fn a_leader_learns_that_the_old_primary_is_back_in_its_place() {
    let mut world = quiet(Settings::default());
    world.nodes[2].priority = 0;
    world.run_ms(10_000);
    // This one cannot follow the other, so that this failover takes its time.
    world.cut(4, 5);
    world.fail_over(0, Kind::Forced);
    world.run_until("the old primary follows", |world| world.nodes[0].is_linked);
    assert_eq!(world.machine(0).primaries[NAME].failover.step, Step::Reconfiguration);
    world.run_until("the next can begin", |world| !world.fail_over(1, Kind::Forced).is_error());
    world.run_until("all name it", |world| (0..3).all(|host| world.primary_at(host) == 3));
    world.heal();
    world.run_until("all agree", |world| world.disagreement().is_none());
    assert_eq!(world.primary_at(0), 3);
}

/// A replica that was promoted for an epoch long gone would have taken the config epoch back with it.
#[test]
fn a_failover_is_given_up_when_others_have_agreed_on_the_primary_since() {
    let mut world = quiet(Settings::default());
    world.fail_over(0, Kind::Forced);
    let other = world.machine(1).id().to_owned();
    let hello = format!("10.0.0.2,26379,{other},5,{NAME},10.0.1.1,{PORT},5");
    let now_ms = world.now_ms;
    world.with(0, |machine| machine.handle_hello(now_ms, hello.as_bytes()));
    world.run_until("all agree", |world| world.disagreement().is_none());
    assert!((0..3).all(|host| world.primary_at(host) == 3));
}

/// They are on one machine that died. Sentinels vote for each of them in an epoch of its own.
#[test]
fn many_primaries_that_die_together_are_all_replaced_soon() {
    let primaries = 10;
    let mut world = quiet(Settings { primaries, nodes: 2, ..Settings::default() });
    (0..primaries).for_each(|primary| world.kill(3 + 2 * primary));
    let took_ms = world.run_until("all name others", |world| {
        world
            .machines()
            .all(|(_, machine)| machine.primaries.values().all(|primary| primary.config_epoch > 0))
    });
    assert!(took_ms < 2000, "{took_ms} ms");
}
