//! Simulates slots that migrate with their keys while processes die and messages are lost. A write
//! must survive as long as any process has it, and must end up at its slot's owner.

use ringfort_resp::slot::Slot;

use super::data::Image;
use super::writes::{Keys, Write};
use super::*;
use crate::machine::{MigrationStage, Service};
use crate::slots::SlotSet;

/// The slots and keys that a simulated node has received in a slot migration, and does not own yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Arriving {
    slots: SlotSet,
    pub(super) keys: Keys,
}

/// A simulated node's state for sending the keys of outgoing slot migrations.
#[derive(Debug, Default)]
pub(super) struct Giving {
    sent: BTreeSet<NodeId>,
    /// The name of the slot migration for which the simulated node has paused writes, if any.
    held_for: Option<NodeId>,
}

impl Giving {
    pub(super) fn holds_writes(&self) -> bool {
        self.held_for.is_some()
    }
}

/// A simulated slot migration's transfer of keys in progress, from one incarnation of `host` to
/// `target`.
#[derive(Clone, Debug)]
pub(super) struct Copy {
    host: Host,
    life: u32,
    name: NodeId,
    slots: SlotSet,
    /// The simulated host that receives a slot migration, or `None` if no host has the target's
    /// address.
    target: Option<Host>,
    step: Step,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Begin,
    Hold,
    Finish,
}

impl World {
    /// Carries out a cluster state machine action that affects a simulated host's keys, such as
    /// copying or dropping slots.
    pub(super) fn move_keys(&mut self, host: Host, action: Action) {
        let data = &mut self.hosts[host].data;
        match action {
            Action::CopySlots { name, slots, ip, .. } => {
                data.giving.sent.insert(name);
                data.now.leaving.insert(name, slots.clone());
                let (life, target) = (self.hosts[host].life, self.host_of(ip));
                let copy = Copy { host, life, name, slots, target, step: Step::Begin };
                self.clock.after(1, Event::Copy(copy));
            }
            Action::EndCopy { name } => {
                data.giving.sent.remove(&name);
                data.giving.held_for.take_if(|held| *held == name);
            }
            Action::DropReceived { name } => {
                data.now.arriving.remove(&name);
            }
            // A replica's keys are determined by its primary.
            Action::DropKeys(slots) if data.follows.is_none() => {
                slots.iter().for_each(|slot| data.now.keys.set(slot, Write::default()));
                data.now.leaving.retain(|_, leaving| !leaving.without(&slots).is_empty());
                self.check_copies(&format!("{host} has deleted keys of another node's slots"));
            }
            Action::DropKeys(_) => {}
            Action::SlotsChanged => self.take_map(host),
            _ => unreachable!("not an action on keys"),
        }
    }

    /// Updates which slots a simulated host accepts writes for, from its cluster state, and adopts
    /// the migrated keys of slots that it now owns. After a failover, also reports which slots have
    /// keys.
    pub(super) fn take_map(&mut self, host: Host) {
        let process = &mut self.hosts[host];
        let machine = process.machine.as_ref().expect("the machine is running");
        let owned = machine.state().myself().slots();
        let may_write = machine.service() == Service::Everything && !machine.is_unconfirmed();
        let served = owned.without(&machine.withheld());
        process.data.served = if may_write { served } else { SlotSet::default() };
        if process.data.follows.is_some() {
            return;
        }
        let has_taken_over = std::mem::take(&mut process.data.has_taken_over);
        let Image { keys, arriving, leaving, .. } = &mut process.data.now;
        arriving.retain(|_, each| {
            let is_over = has_taken_over || each.slots.without(owned).is_empty();
            for slot in each.slots.iter().filter(|_| is_over) {
                keys.set(slot, each.keys.last(slot));
            }
            !is_over
        });
        if has_taken_over {
            leaving.clear();
            let (now_ms, slots) = (self.clock.now_ms, keys.slots().collect());
            self.with(host, |machine| machine.keys_found(now_ms, &slots));
        }
    }

    pub(super) fn copy(&mut self, copy: Copy) {
        let Copy { host, life, name, ref slots, target, step } = copy;
        let (now_ms, source) = (self.clock.now_ms, self.id(host));
        let process = &self.hosts[host];
        if process.life != life || !process.data.giving.sent.contains(&name) {
            return;
        }
        if self.is_frozen(host) || target.is_some_and(|target| self.is_frozen(target)) {
            return self.clock.after(50, Event::Copy(copy));
        }
        let is_reachable = |target: &Host| {
            !self.network.partitions.separates(host, *target)
                && self.hosts[*target].machine.is_some()
        };
        let Some(target) = target.filter(is_reachable) else {
            self.with(host, |machine| machine.copy_failed(now_ms, name, "cut"));
            return;
        };
        let next = match step {
            Step::Begin => {
                let slots = slots.clone();
                let told = slots.clone();
                let begin =
                    |machine: &mut Machine| machine.receive_slots(now_ms, name, source, told);
                if self.with(target, begin).is_some_and(|begun| begun.is_err()) {
                    self.with(host, |machine| machine.copy_failed(now_ms, name, "refused"));
                    return;
                }
                let arriving = Arriving { slots, keys: Keys::default() };
                self.hosts[target].data.now.arriving.insert(name, arriving);
                Step::Hold
            }
            Step::Hold => {
                self.with(target, |it| {
                    it.report_copy_progress(now_ms, name, MigrationStage::Receiving, 0)
                });
                self.hosts[host].data.giving.held_for = Some(name);
                Step::Finish
            }
            Step::Finish => {
                let keys = self.hosts[host].data.now.keys.clone();
                let Some(arriving) = self.hosts[target].data.now.arriving.get_mut(&name) else {
                    self.with(host, |machine| machine.copy_failed(now_ms, name, "lost"));
                    return;
                };
                slots.iter().for_each(|slot| arriving.keys.set(slot, keys.last(slot)));
                self.hosts[target].data.now.offset += 1;
                self.feed_replicas(target);
                self.with(target, |machine| machine.slots_received(now_ms, name));
                if self.partitions_claims && self.random.below(10) == 0 {
                    // Keep the source from hearing the claim.
                    self.network.partitions.blocked.insert((target, host));
                }
                self.with(host, |machine| machine.slots_copied(now_ms, name));
                return;
            }
        };
        let pause_ms = self.random.below(300);
        self.clock.after(pause_ms, Event::Copy(Copy { step: next, ..copy }));
    }

    /// Starts migrating a random slot from the simulated `host` to `target`, if `host` is running
    /// and owns more than one.
    pub(super) fn move_a_slot(&mut self, random: &mut Random, host: Host, target: Host) {
        let Some(machine) = &self.hosts[host].machine else { return };
        let slots: Vec<Slot> = machine.state().myself().slots().iter().collect();
        // Giving away its last slot would make this node a replica.
        if slots.len() > 1 {
            let _ = self.migrate(random.pick(&slots).number(), host, target);
        }
    }

    fn migrate(&mut self, slot: u16, source: Host, target: Host) -> Result<Reply, Error> {
        let id = self.id(target);
        self.command(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {id}"))
    }
}

fn run(seed: u64, fault: Option<InjectedBug>, is_loud: bool) {
    let mut random = Random::new(seed ^ 0x0110_7e5d);
    let primaries = 3 + random.index(2);
    let config = Config { node_timeout_ms: 1000, ..Config::default() };
    let mut world = World::cluster(seed, primaries, 0, &config);
    world.clock.is_loud = is_loud;
    world.network.delay_max_ms = random.below(30);
    world.plant(fault);
    world.run_ms(3000);
    let is_rough = random.below(4) == 0;
    world.network.is_rough = is_rough;
    // Corrections precede the pong on the same connection, so the guarantee holds only if messages
    // stay in order.
    (world.is_strict, world.saves_per_mille) = (!is_rough, 100);
    let calm = random.below(4) + 1;
    // No process restarts before the messages of its previous incarnation have arrived.
    (world.restart_ms_min, world.kills_per_mille) = (200, random.below(8));
    world.partitions_claims = true;
    for _ in 0..5 + random.below(20) {
        let host = random.index(primaries);
        let other = random.index(primaries);
        match random.below(4 + calm) {
            0 => {
                world.kill(host);
                world.clock.after(world.restart_ms_min + random.below(4000), Event::Start(host));
            }
            1 => world.network.partitions.isolate(host, [other]),
            2 => world.network.partitions.heal(),
            3 if world.hosts[host].machine.is_some() => {
                let _ = world.command(host, "CLUSTER CANCELSLOTMIGRATIONS");
            }
            _ => world.move_a_slot(&mut random, host, other),
        }
        world.run_ms(random.below(1500));
    }
    world.end_faults();
    world.run_until("all agree after the faults", |world| world.disagreement().is_none());
    world.run_until("all moves have ended", |world| {
        let mut moves = world.machines().flat_map(|(_, machine)| machine.slot_moves());
        moves.all(|each| each.stage.has_ended())
    });
    // Allow time for the owners' heartbeats that let nodes delete stray keys.
    world.run_ms(2 * config.node_timeout_ms);
    if !is_rough {
        world.check_data();
    }
}

/// Returns three primaries, of which host 0 has started to migrate slot 0 to host 1.
fn migrating() -> World {
    let mut world = World::cluster(1, 3, 0, &Config { node_timeout_ms: 1000, ..Config::default() });
    world.run_ms(3000);
    world.migrate(0, 0, 1).unwrap();
    world
}

/// A migration target that restarts right after claiming the slots gives them back. Only the source
/// still has the keys, so the claim in the target's nodes.conf must not take effect.
#[test]
fn target_that_restarts_after_claiming_returns_the_slots() {
    let mut world = migrating();
    let slot = Slot::new(0).unwrap();
    world.step_until(|world| world.machine(0).slot_moves()[0].stage == MigrationStage::Granted);
    // Keep all other nodes from hearing the claim.
    world.network.partitions.blocked.extend([(1, 0), (1, 2)]);
    world.step_until(|world| world.machine(1).state().myself().slots().contains(slot));
    world.kill(1);
    world.run_ms(300);
    world.network.partitions.heal();
    world.start(1);
    world.run_until("all agree", |world| world.disagreement().is_none());
    assert!(world.machine(0).state().myself().slots().contains(slot));
    world.check_data();
}

/// Returns a simulated cluster in which host 1 has claimed a slot migrated from host 0, and is
/// partitioned before any node hears of it. Host `i` has host `i + 3` as its replica.
fn claimed_unheard() -> World {
    let config =
        Config { node_timeout_ms: 1000, allow_replica_migration: false, ..Config::default() };
    let mut world = World::cluster(1, 3, 1, &config);
    world.run_ms(3000);
    world.is_strict = true;
    world.migrate(0, 0, 1).unwrap();
    let slot = Slot::new(0).unwrap();
    world.step_until(|world| world.machine(1).state().myself().slots().contains(slot));
    world.isolate(1);
    world
}

/// Runs the simulation until all nodes agree. Asserts that each slot's owner has its keys, and that
/// each of the three primaries has a replica.
fn check_settled(mut world: World) {
    world.run_until("all agree", |world| world.disagreement().is_none());
    world.run_ms(3000);
    assert_eq!(world.disagreement(), None);
    world.check_data();
    let state = world.machine(0).state();
    let primaries = state.nodes().filter(|node| node.is_primary());
    assert_eq!(
        primaries.map(|node| state.replicas_of(node.id).count()).collect::<Vec<_>>(),
        [1; 3]
    );
}

/// Regression: a slot migration's target claims the slot and dies, and its successor does not know
/// of the slot. When the claim arrives late, the source keeps the keys.
#[test]
fn late_claim_from_a_replaced_target_loses_no_keys() {
    let mut world = claimed_unheard();
    world.run_ms(600);
    world.kill(1);
    world.run_until("its replica owns its slots", |world| {
        world.machine(0).state().owner(Slot::new(4).unwrap()).map(|node| node.id)
            == Some(world.id(4))
    });
    world.network.partitions.heal();
    world.run_ms(200);
    world.start(1);
    check_settled(world);
}

/// Regression: a slot migration's target that freezes right after claiming the slot, and is
/// replaced meanwhile, becomes a replica. It does not remain an unreplicated primary of that one
/// slot.
#[test]
fn target_replaced_while_frozen_becomes_a_replica() {
    let mut world = claimed_unheard();
    world.freeze(1, 4000);
    world.network.partitions.heal();
    world.run_ms(4000);
    check_settled(world);
}

/// Regression: a late progress report from another worker does not move a migration back a stage.
/// That would leave the source's slots withheld, or make the target refuse the grant.
#[test]
fn late_progress_report_does_not_revert_the_stage() {
    let mut world = migrating();
    let name = world.machine(0).slot_moves()[0].name;
    for (host, reached, late) in [
        (1, MigrationStage::Ready, MigrationStage::Receiving),
        (0, MigrationStage::Granted, MigrationStage::Copying),
    ] {
        while world.machine(host).slot_moves().first().is_none_or(|each| each.stage != reached) {
            world.step();
        }
        let now_ms = world.clock.now_ms;
        world.with(host, |machine| machine.report_copy_progress(now_ms, name, late, 0));
        assert_eq!(world.machine(host).slot_moves()[0].stage, reached);
    }
    world.run_until("the move ends", |world| {
        world.machine(0).slot_moves()[0].stage == MigrationStage::Done
    });
}

/// Regression: two nodes that migrate slots to each other at the same time do not wait for each
/// other's claim, which would leave the slots unserved for a node timeout.
#[test]
fn mutual_slot_grants_do_not_deadlock() {
    let config = Config { node_timeout_ms: 10_000, ..Config::default() };
    let mut crossed = 0;
    for seed in 0..30 {
        let mut world = World::cluster(seed, 3, 0, &config);
        world.run_ms(3000);
        // Make grants slow compared with copies.
        world.network.delay_max_ms = 300;
        world.migrate(0, 0, 1).unwrap();
        world.migrate(GROUP_SLOTS, 1, 0).unwrap();
        let mut is_crossed = false;
        let took_ms = world.run_until("both moves end", |world| {
            let ours = [0, 1].map(|host| world.id(host));
            let mut moves = ours.iter().zip([0, 1]).flat_map(|(id, host)| {
                world.machine(host).slot_moves().iter().filter(move |each| each.source == *id)
            });
            is_crossed |= moves.clone().all(|each| each.stage == MigrationStage::Granted);
            moves.all(|each| each.stage.has_ended())
        });
        assert!(took_ms < config.node_timeout_ms / 2, "{took_ms} ms with seed {seed}");
        crossed += usize::from(is_crossed);
        world.run_until("all agree", |world| world.disagreement().is_none());
        world.check_data();
    }
    assert!(crossed > 0);
}

/// Regression: after CLUSTER RESET, a slot migration's target drops its unconfirmed claim, instead
/// of keeping writes paused for a confirmation from the cluster that it has left.
#[test]
fn reset_target_drops_its_unconfirmed_claim() {
    let mut world = migrating();
    world.migrate(1, 0, 1).unwrap();
    world.step_until(|world| world.machine(1).is_unconfirmed());
    for host in 0..2 {
        world.lose_data(host);
        world.command(host, "CLUSTER RESET").unwrap();
        let machine = world.machine(host);
        assert!(!machine.is_unconfirmed() && machine.state().taken.is_none());
        assert!(machine.slot_moves().iter().all(|each| each.stage.has_ended()));
        assert!(world.hosts[host].data.giving.sent.is_empty());
    }
}

#[test]
fn migrating_slots_keep_their_keys_when_nodes_die() {
    run_seeds(SEEDS / 3, |seed, is_loud| run(seed, None, is_loud));
}

#[test]
fn claiming_slots_without_their_keys_is_detected() {
    check_found(SEEDS, InjectedBug::SlotsTakenWithoutKeys, run);
}

#[test]
fn forgotten_grant_is_detected() {
    check_found(SEEDS, InjectedBug::GrantForgotten, run);
}
