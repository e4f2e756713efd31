//! Simulates clusters with data in which one node at a time dies, freezes or is partitioned, mostly
//! while slots migrate or a new replica joins. At the end every confirmed write must exist, each
//! slot must have one primary, and each primary must have its replicas.
//!
//! `make sim-fleets SEED=n` shows the faults of one seed. Faults come one at a time, because two at
//! once may hit the only nodes that have some write.

use super::slot_moves::has_ended_moves;
use super::*;
use crate::machine::MigrationStage;

struct Fleet {
    world: World,
    random: Random,
    primaries: usize,
    /// A simulated node that has not joined the cluster yet, or `None` once it has.
    spare: Option<Host>,
    node_timeout_ms: u64,
}

fn run(seed: u64, fault: Option<InjectedBug>, is_loud: bool) {
    let mut random = Random::new(seed ^ 0xf1ee7);
    let primaries = 3;
    let replicas = 1 + usize::from(random.one_in(4));
    let node_timeout_ms = random.pick(&[500, 1000, 2000]);
    let config = Config {
        allow_replica_migration: false,
        manual_failover_timeout_ms: 2000,
        replica_validity_factor: random.pick(&[10, 10, 0]),
        ..config(node_timeout_ms)
    };
    let members = primaries * (replicas + 1);
    let mut world = World::new(seed, members + 1, &config);
    world.clock.is_loud = is_loud;
    world.network.delay_max_ms = random.below(10);
    world.plant(fault);
    world.form(members, primaries);
    world.sync_ms_max = random.below(1500);
    world.saves_per_mille = random.pick(&[0, 5, 50]);
    if random.one_in(4) {
        world.sync_disk_ms = random.below(100);
    }
    world.run_ms(2000);
    world.is_strict = true;
    let mut fleet = Fleet { world, random, primaries, spare: Some(members), node_timeout_ms };
    for _ in 0..3 + fleet.random.below(4) {
        fleet.trouble();
        fleet.settle();
    }
    if fleet.spare.is_some() {
        fleet.join();
    }
    fleet.settle();
    fleet.world.check_data();
}

impl Fleet {
    fn members(&self) -> Vec<Host> {
        (0..self.world.hosts.len()).filter(|host| self.spare != Some(*host)).collect()
    }

    fn owners(&self) -> Vec<Host> {
        self.members().into_iter().filter(|host| self.world.myself(*host).may_vote()).collect()
    }

    /// Runs the simulation until all nodes agree, no migration is in progress, and all replicas are
    /// in sync. Then asserts that the number of primaries is unchanged and that each has a replica.
    fn settle(&mut self) {
        let spare = self.spare;
        let is_settled = |world: &mut World| {
            let follows =
                |process: &Process| process.data.follows.is_none() || process.data.is_in_step();
            world.convergence_without(spare).is_ok()
                && world
                    .machines()
                    .all(|(_, machine)| has_ended_moves(machine) && !machine.is_unconfirmed())
                && world.hosts.iter().all(follows)
        };
        self.world.run_until("all agree, and replicas follow", is_settled);
        // Allow time for any pending role changes.
        self.world.run_ms(2000);
        self.world.run_until("all agree again", is_settled);
        let owners = self.owners();
        assert_eq!(owners.len(), self.primaries, "{owners:?} own slots");
        for owner in owners {
            let id = self.world.id(owner);
            let state = self.world.machine(owner).state();
            assert!(state.replicas_of(id).next().is_some(), "{owner} has lost its replicas");
        }
    }

    fn trouble(&mut self) {
        if self.spare.is_some() && self.random.one_in(4) {
            return self.join();
        }
        let victims = self.victims();
        let host = self.random.pick(&victims);
        self.world.clock.trace(|| format!("fault at {host}"));
        let for_ms = 50 + self.random.below(4 * self.node_timeout_ms);
        match self.random.below(8) {
            0 | 1 => self.kill(host),
            2 => {
                self.world.freeze_for(host, for_ms);
                self.world.run_ms(for_ms);
            }
            3 => {
                self.world.isolate(host);
                self.world.run_ms(for_ms);
                self.world.network.partitions.heal();
            }
            4 | 5 => {
                // Partition the node before killing it, so that its last messages arrive late.
                self.world.isolate(host);
                self.world.run_ms(self.random.below(1000));
                self.kill(host);
                self.world.network.partitions.heal();
            }
            _ => {
                let replica =
                    self.members().into_iter().find(|member| self.world.follows(*member, host));
                let host = replica.unwrap_or(host);
                let how = self.random.pick(&["", "", " FORCE"]);
                let _ = self.world.command(host, &format!("CLUSTER FAILOVER{how}"));
            }
        }
    }

    /// Returns the simulated hosts that the next fault may hit. Usually starts a random slot
    /// migration, runs it partway, and returns its two ends and their replicas. Otherwise returns
    /// all members.
    fn victims(&mut self) -> Vec<Host> {
        let members = self.members();
        let owners = self.owners();
        let source = self.random.pick(&owners);
        let target = self.random.pick(&owners);
        if source == target {
            return members;
        }
        self.world.move_a_slot(&mut self.random, source, target);
        let ids = [source, target].map(|host| self.world.id(host));
        if self.random.one_in(2) {
            // The last steps take only a few milliseconds, so advance one event at a time.
            let is_granted = |world: &World| {
                let mut moves = world.machine(source).slot_moves().iter();
                moves.all(|migration| {
                    migration.stage.has_ended() || migration.stage == MigrationStage::Granted
                })
            };
            self.world.step_until(is_granted);
            (0..self.random.below(12)).for_each(|_| self.world.step());
        } else {
            self.world.run_ms(self.random.below(700));
        }
        let is_concerned = |host: &Host| {
            let myself = self.world.myself(*host);
            ids.contains(&myself.id) || myself.primary.is_some_and(|primary| ids.contains(&primary))
        };
        members.into_iter().filter(is_concerned).collect()
    }

    /// Kills a simulated host as with `kill -9`, runs the simulation for a short while or until the
    /// host has been replaced, and restarts it.
    fn kill(&mut self, host: Host) {
        let id = self.world.id(host);
        let had_slots = self.world.myself(host).may_vote();
        self.world.kill(host);
        let witness = self.members().into_iter().find(|other| *other != host).expect("others");
        if had_slots && self.random.below(3) > 0 {
            self.world.run_until("the primary is replaced", |world| {
                world.machine(witness).state().node(&id).is_none_or(|node| !node.may_vote())
            });
        } else {
            self.world.run_ms(self.random.below(1500));
        }
        self.world.start(host);
    }

    /// Adds the spare simulated node to the cluster as an empty replica of a random primary, then
    /// may request a failover to it or kill that primary.
    fn join(&mut self) {
        let spare = self.spare.take().expect("checked by the caller");
        let owners = self.owners();
        let primary = self.random.pick(&owners);
        self.world.meet(spare, primary);
        self.world.run_until_met(self.world.hosts.len());
        self.world.make_replica(spare, primary);
        self.world.run_ms(self.random.below(2) * self.random.below(1000));
        match self.random.below(4) {
            0 => drop(self.world.command(spare, "CLUSTER FAILOVER")),
            1 => drop(self.world.command(spare, "CLUSTER FAILOVER FORCE")),
            2 => self.kill(primary),
            _ => {}
        }
    }
}

#[test]
fn confirmed_writes_survive_faults() {
    run_seeds(600, |seed, is_loud| run(seed, None, is_loud));
}

test_bugs! {
    SEEDS, run,
    failover_to_an_empty_replica_is_detected: InjectedBug::EmptyReplicaStands,
    deleting_keys_on_an_unconfirmed_claim_is_detected: InjectedBug::KeysRemovedAtClaim,
}
