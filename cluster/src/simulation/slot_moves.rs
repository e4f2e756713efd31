//! Simulates slots that migrate with their keys while processes die and messages are lost. A write
//! must survive as long as any process has it, and must end up at its slot's owner.

use super::data::Image;
use super::writes::{Keys, Write};
use super::*;
use crate::machine::{MigrationStage, Service};

/// The slots and keys that a simulated node has received in a slot migration, and does not own yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Arriving {
    pub(super) slots: SlotSet,
    pub(super) keys: Keys,
}

/// A simulated node's state for sending the keys of outgoing slot migrations.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    sent: BTreeSet<NodeId>,
    /// The name of the slot migration for which the simulated node has paused writes, if any.
    held_for: Option<NodeId>,
}

impl Outgoing {
    pub(super) fn holds_writes(&self) -> bool {
        self.held_for.is_some()
    }

    pub(super) fn end(&mut self, name: NodeId) {
        self.sent.remove(&name);
        self.held_for.take_if(|held| *held == name);
    }
}

pub(super) fn has_ended_moves(machine: &Machine) -> bool {
    machine.slot_moves().iter().all(|each| each.stage.has_ended())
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
    pub(super) fn begin_copy(&mut self, host: Host, name: NodeId, slots: SlotSet, ip: IpOrName) {
        let life = self.hosts[host].life;
        let target = self.host_of(ip);
        self.hosts[host].data.outgoing.sent.insert(name);
        let copy = Copy { host, life, name, slots, target, step: Step::Begin };
        self.clock.after(1, Event::Copy(copy));
    }

    pub(super) fn drop_keys(&mut self, host: Host, slots: &SlotSet) {
        let data = &mut self.hosts[host].data;
        // A replica's keys are determined by its primary.
        if data.follows.is_none() {
            slots.iter().for_each(|slot| data.now.keys.set(slot, Write::default()));
            self.check_copies(&format!("{host} has deleted keys of another node's slots"));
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
        let Image { keys, arriving, .. } = &mut process.data.now;
        arriving.retain(|_, each| {
            let is_over = has_taken_over || each.slots.without(owned).is_empty();
            if is_over {
                for slot in each.slots.iter() {
                    keys.set(slot, each.keys.last(slot));
                }
            }
            !is_over
        });
        if has_taken_over {
            let slots = keys.slots().collect();
            self.with(host, |machine, now_ms| machine.keys_found(now_ms, &slots));
        }
    }

    pub(super) fn copy(&mut self, copy: Copy) {
        let Copy { host, life, name, target, .. } = copy;
        if self.hosts[host].life != life || !self.hosts[host].data.outgoing.sent.contains(&name) {
            return;
        }
        if self.is_frozen(host) || target.is_some_and(|target| self.is_frozen(target)) {
            return self.clock.after(50, Event::Copy(copy));
        }
        if let Err(reason) = self.advance_copy(copy) {
            self.with(host, |machine, now_ms| machine.copy_failed(now_ms, name, reason));
        }
    }

    fn advance_copy(&mut self, copy: Copy) -> Result<(), &'static str> {
        let Copy { host, name, ref slots, target, step, .. } = copy;
        let target = target.filter(|target| !self.network.partitions.separates(host, *target));
        let target =
            target.filter(|target| self.hosts[*target].machine.is_some()).ok_or("unreachable")?;
        let step = match step {
            Step::Begin => {
                let from = self.id(host);
                let told = slots.clone();
                let begun = self.with(target, |machine, now_ms| {
                    machine.receive_slots(now_ms, name, from, told)
                });
                begun.transpose().map_err(|_| "refused")?;
                let arriving = Arriving { slots: slots.clone(), keys: Keys::default() };
                self.hosts[target].data.now.arriving.insert(name, arriving);
                Step::Hold
            }
            Step::Hold => {
                let stage = MigrationStage::Receiving;
                self.with(target, |machine, now_ms| {
                    machine.report_copy_progress(now_ms, name, stage, 0)
                });
                self.hosts[host].data.outgoing.held_for = Some(name);
                Step::Finish
            }
            Step::Finish => {
                let keys = self.hosts[host].data.now.keys.clone();
                let arriving = self.hosts[target].data.now.arriving.get_mut(&name).ok_or("lost")?;
                slots.iter().for_each(|slot| arriving.keys.set(slot, keys.last(slot)));
                self.hosts[target].data.now.offset += 1;
                self.feed_replicas(target);
                self.with(target, |machine, now_ms| machine.slots_received(now_ms, name));
                if self.partitions_claims && self.random.one_in(10) {
                    // Keep the source from hearing the claim.
                    self.network.partitions.block(target, host);
                }
                self.with(host, |machine, now_ms| machine.slots_copied(now_ms, name));
                return Ok(());
            }
        };
        self.clock.after(self.random.below(300), Event::Copy(Copy { step, ..copy }));
        Ok(())
    }

    /// Starts migrating a random slot from the simulated `host` to `target`, if `host` is running
    /// and owns more than one.
    pub(super) fn move_a_slot(&mut self, random: &mut Random, host: Host, target: Host) {
        let Some(machine) = &self.hosts[host].machine else { return };
        let slots: Vec<Slot> = machine.state().myself().slots().iter().collect();
        // Migrating its last slot would make this node a replica.
        if slots.len() > 1 {
            let _ = self.migrate(random.pick(&slots).number(), host, target);
        }
    }

    /// Returns the stage of the first slot migration that `host` knows.
    fn stage(&self, host: Host) -> Option<MigrationStage> {
        self.machine(host).slot_moves().first().map(|each| each.stage)
    }

    fn migrate(&mut self, slot: u16, source: Host, target: Host) -> CommandResult {
        let id = self.id(target);
        self.command(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {id}"))
    }
}

fn run(seed: u64, fault: Option<InjectedBug>, is_loud: bool) {
    let mut random = Random::new(seed ^ 0x0110_7e5d);
    let primaries = 3 + random.index(2);
    let config = config(1000);
    let mut world = World::cluster(seed, primaries, 0, &config);
    world.clock.is_loud = is_loud;
    world.network.delay_max_ms = random.below(30);
    world.plant(fault);
    world.run_ms(3000);
    let is_rough = random.one_in(4);
    world.network.is_rough = is_rough;
    // Corrections precede the pong on the same connection, so the guarantee holds only if messages
    // stay in order.
    world.is_strict = !is_rough;
    world.saves_per_mille = 100;
    let calm = random.below(4) + 1;
    // No process restarts before the messages of its previous incarnation have arrived.
    world.restart_ms_min = 200;
    world.kills_per_mille = random.below(8);
    world.partitions_claims = true;
    for _ in 0..5 + random.below(20) {
        let host = random.index(primaries);
        let other = random.index(primaries);
        match random.below(4 + calm) {
            0 => world.kill_for(host, world.restart_ms_min + random.below(4000)),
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
    world.run_until_converged();
    world.run_until("all moves end", |world| {
        world.machines().all(|(_, machine)| has_ended_moves(machine))
    });
    // Allow time for the owners' heartbeats that let nodes delete stray keys.
    world.run_ms(2 * config.node_timeout_ms);
    if !is_rough {
        world.check_data();
    }
}

/// Returns three primaries, of which host 0 has started to migrate slot 0 to host 1.
fn migrating() -> World {
    let mut world = World::cluster(1, 3, 0, &config(1000));
    world.run_ms(3000);
    world.migrate(0, 0, 1).unwrap();
    world
}

/// A migration target that restarts right after claiming the slots returns them. Only the source
/// still has the keys, so the claim in the target's nodes.conf must not take effect.
#[test]
fn target_that_restarts_after_claiming_returns_the_slots() {
    let mut world = migrating();
    world.step_until(|world| world.stage(0) == Some(MigrationStage::Granted));
    // Keep all other nodes from hearing the claim.
    world.network.partitions.blocked.extend([(1, 0), (1, 2)]);
    world.step_until(|world| world.owner(1, 0) == Some(world.id(1)));
    world.kill(1);
    world.run_ms(300);
    world.network.partitions.heal();
    world.start(1);
    world.run_until_converged();
    assert_eq!(world.owner(0, 0), Some(world.id(0)));
    world.check_data();
}

/// Regression: no node served the slots if the source had restarted too, and had no keys in them.
#[test]
fn restarted_source_takes_back_returned_slots_that_are_empty() {
    let mut world = migrating();
    world.step_until(|world| world.owner(1, 0) == Some(world.id(1)));
    // The target hears no confirmation.
    world.network.partitions.blocked.extend([(0, 1), (2, 1)]);
    world.step_until(|world| {
        world.hosts[0].disk.owner(Slot::new(0).unwrap()).unwrap().id == world.id(1)
    });
    for host in [0, 1] {
        world.kill(host);
        world.hosts[host].data = Default::default();
    }
    world.run_ms(300);
    world.network.partitions.heal();
    world.start_all();
    world.run_until_converged();
    assert_eq!(world.owner(1, 0), Some(world.id(0)));
    assert!(world.machine(0).state().given.is_empty());
}

/// Returns three primaries, of which host 1 has died just before it could hear host 0's grant.
fn granted_to_a_dead_target() -> World {
    let mut world = migrating();
    world.is_strict = true;
    world.step_until(|world| world.stage(0) == Some(MigrationStage::Granted));
    world.kill(1);
    world.run_ms(60_000);
    assert_eq!(world.stage(0), Some(MigrationStage::Granted));
    assert!(!world.hosts[0].data.served.contains(Slot::new(0).unwrap()));
    world
}

/// No timeout can tell the source whether the target has accepted writes.
#[test]
fn source_waits_until_the_target_refuses() {
    let mut world = granted_to_a_dead_target();
    world.start(1);
    world.run_until("the move fails", |world| world.stage(0) == Some(MigrationStage::Failed));
    world.run_until_converged();
    assert_eq!(world.owner(1, 0), Some(world.id(0)));
    world.check_data();
}

#[test]
fn source_takes_its_slots_back_from_a_forgotten_shard() {
    let mut world = granted_to_a_dead_target();
    world.command(0, &format!("CLUSTER FORGET {}", world.id(1))).unwrap();
    let slot = Slot::new(0).unwrap();
    world.run_until("the source serves", |world| world.hosts[0].data.served.contains(slot));
    let last = world.hosts[0].data.now.keys.last(slot);
    world.writes.check_confirmed(slot, last, format_args!("the source serves"));
}

/// Regression: if both ends crash before the claim is confirmed, the source gets the slot, whichever
/// restarts first. Their timers used to race.
#[test]
fn source_gets_the_slot_after_both_ends_crash() {
    for order in [[0, 1], [1, 0]] {
        let mut world = migrating();
        world.step_until(|world| world.owner(1, 0) == Some(world.id(1)));
        world.network.partitions.blocked.extend([(0, 1), (2, 1)]);
        world.step_until(|world| !world.hosts[0].disk.given.is_empty());
        for host in [0, 1] {
            world.hosts[host].data.save();
            world.kill(host);
        }
        world.network.partitions.heal();
        for host in order {
            world.run_ms(10_000);
            world.start(host);
        }
        world.run_until("the source claims it", |world| world.owner(2, 0) == Some(world.id(0)));
        world.run_until_converged();
        world.run_ms(3000);
        assert_eq!(world.owner(1, 0), Some(world.id(0)));
        world.check_data();
    }
}

/// Returns a simulated cluster in which host 1 has claimed a slot migrated from host 0, and is
/// partitioned before any node hears of it. Host `i` has host `i + 3` as its replica.
fn claimed_unheard() -> World {
    let config = Config { allow_replica_migration: false, ..config(1000) };
    let mut world = World::cluster(1, 3, 1, &config);
    world.run_ms(3000);
    world.is_strict = true;
    world.migrate(0, 0, 1).unwrap();
    world.step_until(|world| world.owner(1, 0) == Some(world.id(1)));
    world.isolate(1);
    world
}

/// Runs the simulation until all nodes agree. Asserts that each slot's owner has its keys, and that
/// each of the three primaries has a replica.
fn check_settled(mut world: World) {
    world.run_until_converged();
    world.run_ms(3000);
    assert_eq!(world.convergence(), Ok(()));
    world.check_data();
    let state = world.machine(0).state();
    let primaries = state.nodes().filter(|node| node.is_primary());
    let replicas: Vec<_> = primaries.map(|node| state.replicas_of(node.id).count()).collect();
    assert_eq!(replicas, [1; 3]);
}

/// Regression: a slot migration's target claims the slot and dies, and its successor does not know
/// of the slot. When the claim arrives late, the source keeps the keys.
#[test]
fn late_claim_from_a_replaced_target_loses_no_keys() {
    let mut world = claimed_unheard();
    world.run_ms(600);
    world.kill(1);
    world.run_until("its replica owns its slots", |world| world.owner(0, 4) == Some(world.id(4)));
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
    world.freeze_for(1, 4000);
    world.network.partitions.heal();
    world.run_ms(4000);
    check_settled(world);
}

/// Regression: the primary of a new shard becomes a replica of its successor, also if it restarts
/// without slots because its claim to the first ones was unconfirmed.
#[test]
fn restarted_target_without_slots_follows_its_successor() {
    let mut world = World::new(1, 5, &config(1000));
    world.begin_forming(5, 0..3);
    world.run_until_met(5);
    world.make_replica(4, 3);
    world.run_until_converged();
    world.run_ms(3000);
    world.migrate(0, 0, 3).unwrap();
    world.step_until(|world| world.owner(3, 0) == Some(world.id(3)));
    // The target hears no confirmation.
    world.network.partitions.blocked.extend([(0, 3), (1, 3), (2, 3)]);
    world.run_ms(200);
    assert!(world.machine(3).is_unconfirmed());
    world.kill(3);
    world.network.partitions.heal();
    world.run_until("the replica takes over", |world| world.owner(0, 0) == Some(world.id(4)));
    world.start(3);
    world.run_until("the former primary follows it", |world| world.follows(3, 4));
    world.run_until_converged();
    assert_eq!(world.owner(0, 0), Some(world.id(4)));
}

/// Returns three shards, of which host 0 has started to migrate slot 0 to host 1. Host `i` has host
/// `i + 3` as its replica, but host 4 does not receive the replication stream.
fn migrating_past_a_broken_link() -> World {
    let config = Config { allow_replica_migration: false, ..config(1000) };
    let mut world = World::cluster(1, 3, 1, &config);
    world.run_ms(3000);
    world.is_strict = true;
    world.hosts[4].data.is_link_broken = true;
    world.run_ms(100);
    world.migrate(0, 0, 1).unwrap();
    world
}

/// Kills host 1, and waits until its replica has taken over.
fn replace_target(world: &mut World) {
    world.kill(1);
    world.step_until(|world| world.myself(4).is_primary());
    world.hosts[4].data.is_link_broken = false;
}

/// Asserts that slot 0 returns to host 0 with its keys, and that host 4 never serves it.
fn check_slot_returns(mut world: World) {
    let slot = Slot::new(0).unwrap();
    world.run_until("the source serves the slot", |world| {
        assert!(!world.hosts[4].data.served.contains(slot));
        world.hosts[0].data.served.contains(slot)
    });
    assert_eq!(world.stage(0), Some(MigrationStage::Failed));
    world.network.partitions.heal();
    world.start(1);
    check_settled(world);
}

/// Regression: a replica that inherits an unconfirmed claim without its keys returns the slot.
#[test]
fn successor_without_the_keys_returns_an_unconfirmed_slot() {
    let mut world = migrating_past_a_broken_link();
    world.step_until(|world| world.owner(1, 0) == Some(world.id(1)));
    // The target hears no confirmation.
    world.network.partitions.blocked.extend([(0, 1), (2, 1)]);
    world.step_until(|world| world.owner(4, 0) == Some(world.id(1)));
    replace_target(&mut world);
    check_slot_returns(world);
}

/// Regression: the same if the replica learns of the claim only from the voters.
#[test]
fn successor_that_missed_the_claim_returns_the_slot() {
    let mut world = migrating_past_a_broken_link();
    world.step_until(|world| world.owner(1, 0) == Some(world.id(1)));
    world.network.partitions.block(1, 4);
    world.run_ms(200);
    replace_target(&mut world);
    check_slot_returns(world);
}

/// Returns such a cluster once the target serves the slot.
fn accepted_past_a_broken_link() -> World {
    let mut world = migrating_past_a_broken_link();
    let slot = Slot::new(0).unwrap();
    world
        .run_until("the target serves the slot", |world| world.hosts[1].data.served.contains(slot));
    world.run_ms(1000);
    assert_eq!(world.stage(0), Some(MigrationStage::Claimed));
    world
}

/// Regression: the source keeps the keys of an accepted slot while a replica of the target lacks
/// them, so that the slot can still return.
#[test]
fn successor_without_the_keys_returns_an_accepted_slot() {
    let mut world = accepted_past_a_broken_link();
    replace_target(&mut world);
    check_slot_returns(world);
}

/// Regression: the same if that replica is at offset 0, because its shard has had no writes.
#[test]
fn successor_at_offset_0_returns_an_accepted_slot() {
    let mut world = World::new(1, 5, &config(1000));
    world.begin_forming(5, [0, 2, 3]);
    world.run_until_met(5);
    world.make_replica(4, 1);
    world.run_until_converged();
    world.run_ms(3000);
    assert_eq!(world.hosts[4].data.now.offset, 0);
    world.is_strict = true;
    world.hosts[4].data.is_link_broken = true;
    world.run_ms(100);
    world.migrate(0, 0, 1).unwrap();
    world.run_ms(2000);
    assert_eq!(world.stage(0), Some(MigrationStage::Claimed));
    replace_target(&mut world);
    world.run_until("the slot returns", |world| world.stage(0) == Some(MigrationStage::Failed));
    world.start(1);
    world.run_until_converged();
    world.check_data();
}

/// Regression: a successor that restarts before the source has answered still returns the slot.
#[test]
fn restarted_successor_without_the_keys_returns_the_slot() {
    let mut world = accepted_past_a_broken_link();
    replace_target(&mut world);
    world.hosts[4].data.save();
    world.kill(4);
    world.start(4);
    check_slot_returns(world);
}

/// Regression: a target that restarts without the keys returns the slot too, whether or not its
/// replica takes over.
#[test]
fn target_that_restarts_without_the_keys_returns_an_accepted_slot() {
    for is_replica_heard in [false, true] {
        let mut world = accepted_past_a_broken_link();
        if !is_replica_heard {
            world.network.partitions.isolate(4, 0..4);
        }
        let slot = Slot::new(0).unwrap();
        let kept = world.hosts[0].data.now.keys.last(slot);
        world.is_strict = false;
        world.kill(1);
        world.run_ms(100);
        world.start(1);
        world.run_until("the move fails", |world| world.stage(0) == Some(MigrationStage::Failed));
        world.run_until("the source serves it", |world| world.hosts[0].data.served.contains(slot));
        let served = world.hosts[0].data.now.keys.last(slot);
        assert_eq!(world.writes.common(served, kept), kept);
    }
}

/// Regression: the replica of a source without slots did not take over, so nothing served them.
#[test]
fn last_slots_return_to_the_successor_of_a_dead_source() {
    let mut world = World::cluster(1, 4, 1, &config(1000));
    let source = 0;
    let target = 1;
    let successor = 4;
    world.run_ms(3000);
    world.hosts[target + 4].data.is_link_broken = true;
    world.run_ms(100);
    let last = GROUP_SLOTS - 1;
    let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 {last} NODE {}", world.id(target));
    world.command(source, &line).unwrap();
    world.run_ms(2000);
    assert_eq!(world.stage(source), Some(MigrationStage::Claimed));
    let slot = Slot::new(0).unwrap();
    let kept = world.hosts[successor].data.now.keys.last(slot);
    world.kill(source);
    world.kill(target);
    world.start(target);
    world.run_until("it serves them", |world| world.hosts[successor].data.served.contains(slot));
    let served = world.hosts[successor].data.now.keys.last(slot);
    assert_ne!(kept, Write::default());
    assert_eq!(world.writes.common(served, kept), kept);
}

/// The target may have accepted writes to the slot, which its file has.
#[test]
fn target_that_restarts_with_the_keys_keeps_the_slot_and_waits_again() {
    let mut world = accepted_past_a_broken_link();
    world.hosts[1].data.save();
    world.kill(1);
    world.start(1);
    let slot = Slot::new(0).unwrap();
    world.run_until("the target serves it", |world| world.hosts[1].data.served.contains(slot));
    world.run_ms(1000);
    assert_eq!(world.stage(0), Some(MigrationStage::Claimed));
    world.hosts[4].data.is_link_broken = false;
    world.run_until("the move ends", |world| world.stage(0) == Some(MigrationStage::Done));
    check_settled(world);
}

#[test]
fn migration_ends_when_the_replica_has_caught_up() {
    let mut world = accepted_past_a_broken_link();
    world.hosts[4].data.is_link_broken = false;
    world.run_within(1000, "the move ends", |world| world.stage(0) == Some(MigrationStage::Done));
    assert!(world.machine(4).state().awaited_keys.is_empty());
    replace_target(&mut world);
    world.run_until("the successor has the slot", |world| world.owner(0, 0) == Some(world.id(4)));
    world.start(1);
    check_settled(world);
}

/// A broken replica must not block migrations for good, and a slot without keys needs an owner too.
#[test]
fn successor_serves_a_slot_whose_keys_the_source_has_deleted() {
    let mut world = accepted_past_a_broken_link();
    world.run_until("the move ends", |world| world.stage(0) == Some(MigrationStage::Done));
    world.is_strict = false;
    replace_target(&mut world);
    let slot = Slot::new(0).unwrap();
    world.run_until("the successor serves", |world| world.hosts[4].data.served.contains(slot));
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
        world.step_until(|world| world.stage(host) == Some(reached));
        world.with(host, |machine, now_ms| machine.report_copy_progress(now_ms, name, late, 0));
        assert_eq!(world.stage(host), Some(reached));
    }
    world.run_until("the move ends", |world| world.stage(0) == Some(MigrationStage::Done));
}

/// Regression: two nodes that migrate slots to each other at the same time do not wait for each
/// other's claim, which would leave the slots unserved for a node timeout.
#[test]
fn mutual_slot_grants_do_not_deadlock() {
    let config = config(10_000);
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
        world.run_until_converged();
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
        assert!(has_ended_moves(machine));
        assert!(world.hosts[host].data.outgoing.sent.is_empty());
    }
}

#[test]
fn migrating_slots_keep_their_keys_when_nodes_die() {
    run_seeds(SEEDS / 3, |seed, is_loud| run(seed, None, is_loud));
}

test_bugs! {
    SEEDS, run,
    claiming_slots_without_their_keys_is_detected: InjectedBug::SlotsTakenWithoutKeys,
    forgotten_grant_is_detected: InjectedBug::GrantForgotten,
}
