//! The course of a run: the shard forms, suffers overlapping faults, and must recover.
//!
//! A run with any faults may need an operator. A run with tolerated faults must not.

use std::sync::Mutex;

use ringfort_replication::synchronous::Machine;
use ringfort_simulation::{Partitions, Random, run_seeds};

use super::rules::Counts;
use super::{FaultRates, NodeIndex, Shard};

/// How long the shard may take to form or to recover.
const PATIENCE_MS: u64 = 60_000;

/// How long the shard is without a quorum before the operator uses QUORUM FORCE.
const OPERATOR_MS: u64 = 2000;

/// The parameters of a run that both simulations share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) nodes: usize,
    /// Whether the last node is added to the shard only during the faults.
    pub(crate) has_spare: bool,
    pub(crate) delay_max_ms: u64,
    pub(super) k: usize,
}

/// The simulation whose machines choose the shard's primary.
pub(crate) trait Control {
    /// Whether a replica may follow another primary than the one it was given.
    const FOLLOWS_REDIRECTS: bool;

    fn new(seed: u64, plan: &Plan, is_loud: bool) -> Self;

    fn next_event_ms(&self) -> u64;

    fn run_next_event(&mut self);

    /// Sets the clock, and copies the state of the data nodes from `shard`.
    fn observe(&mut self, now_ms: u64, shard: &Shard);

    /// Passes each node's orders to [`Shard::update`].
    fn apply_orders(&self, shard: &mut Shard);

    /// Does the next step of the setup. Returns whether the setup is finished.
    fn set_up(&mut self) -> bool;

    /// Tells the spare node to replicate, unless that has been done or is not possible now.
    fn add_spare(&mut self);

    /// Injects one of the simulation's own faults: a kill, a partition or a manual failover.
    fn inject_fault(&mut self, random: &mut Random);

    fn kill(&mut self, node: NodeIndex, restart_ms: u64);

    fn freeze(&mut self, node: NodeIndex, for_ms: u64);

    /// Returns the partitions, and the host number of the first data node.
    fn partitions(&mut self) -> (&mut Partitions, usize);

    /// Ends all partitions, and starts all processes.
    fn heal(&mut self);
}

struct Run<C> {
    control: C,
    shard: Shard,
    random: Random,
    plan: Plan,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Asynchronous,
    AnyFaults,
    /// The shard has 2K + 1 nodes, of which at most K lose data between two recoveries.
    ToleratedFaults,
}

impl Plan {
    fn draw(random: &mut Random, kind: Kind) -> Plan {
        let (k, members) =
            random.pick(&[(1, 2), (1, 3), (1, 3), (1, 3), (1, 4), (2, 3), (2, 4), (2, 5)]);
        let has_spare = members < 5 && random.below(3) == 0;
        let (nodes, delay_max_ms) = (members + usize::from(has_spare), random.below(30));
        match kind {
            Kind::Asynchronous => Plan { nodes, has_spare, delay_max_ms, k: 0 },
            Kind::AnyFaults => Plan { nodes, has_spare, delay_max_ms, k },
            Kind::ToleratedFaults => Plan { nodes: 2 * k + 1, has_spare: false, delay_max_ms, k },
        }
    }
}

impl<C: Control> Run<C> {
    fn new(seed: u64, kind: Kind, is_loud: bool) -> Run<C> {
        let mut random = Random::new(seed ^ 0x5c40);
        let plan = Plan::draw(&mut random, kind);
        let mut shard = Shard::new(seed, &plan, is_loud);
        shard.trace(0, || format!("{plan:?}"));
        shard.rules.allows_loss = kind == Kind::Asynchronous;
        shard.network.follows_redirects = C::FOLLOWS_REDIRECTS;
        Run { control: C::new(seed, &plan, is_loud), shard, random, plan }
    }

    /// Calls `act` on the other simulation, and keeps the two consistent.
    fn with_control<T>(&mut self, act: impl FnOnce(&mut C, &mut Random) -> T) -> T {
        self.control.observe(self.shard.clock.now_ms, &self.shard);
        let result = act(&mut self.control, &mut self.random);
        self.control.apply_orders(&mut self.shard);
        result
    }

    fn run_ms(&mut self, ms: u64) {
        let end_ms = self.shard.clock.now_ms + ms;
        loop {
            while let Some(node) = self.shard.crashed.first().copied() {
                self.with_control(|control, random| control.kill(node, random.below(2000)));
                self.shard.crashed.remove(&node);
                self.with_control(|_, _| {});
            }
            let (control_ms, shard_ms) =
                (self.control.next_event_ms(), self.shard.clock.next_event_ms());
            if control_ms.min(shard_ms) > end_ms {
                break;
            } else if shard_ms < control_ms {
                self.shard.run_next_event();
            } else {
                self.shard.clock.now_ms = control_ms;
                self.with_control(|control, _| control.run_next_event());
            }
        }
        self.shard.clock.now_ms = end_ms;
    }

    fn run_until(&mut self, what: &str, mut is_so: impl FnMut(&mut Self) -> bool) {
        let end_ms = self.shard.clock.now_ms + PATIENCE_MS;
        while !is_so(self) {
            assert!(
                self.shard.clock.now_ms < end_ms,
                "the shard does not {what}:{}",
                self.shard.describe()
            );
            self.run_ms(50);
        }
    }

    /// Runs all phases, and returns the shard at the end.
    fn complete(mut self) -> Shard {
        self.form();
        let mut rate = |high: u64| self.random.pick(&[0, 0, high]);
        self.shard.faults = FaultRates { crash: rate(12), disk: rate(60), loss: rate(60) };
        self.inject_faults();
        self.recover();
        self.shard
    }

    /// Like [`Run::complete`], for [`Kind::ToleratedFaults`].
    fn complete_without_operator(mut self) -> Shard {
        const ROUNDS: usize = 3;
        self.form();
        for _ in 0..ROUNDS {
            let mut rate = |high: u64| self.random.pick(&[0, high]);
            self.shard.faults = FaultRates { crash: rate(30), disk: 0, loss: rate(60) };
            self.shard.losses_left = Some(self.plan.k);
            self.inject_faults();
            let healed_ms = self.end_faults();
            self.run_until("recover by itself", |run| {
                run.shard.is_healthy(healed_ms, None) && !run.shard.has_stale_member()
            });
        }
        self.shard
    }

    fn form(&mut self) {
        self.run_until("form", |run| run.with_control(|control, _| control.set_up()));
        let spare = self.plan.has_spare.then_some(self.plan.nodes - 1);
        self.run_until("form", |run| run.shard.is_healthy(0, spare));
        self.shard.rules.is_formed = true;
    }

    fn inject_faults(&mut self) {
        for _ in 0..3 + self.random.below(8) {
            self.inject_fault();
            let pause_ms = self.random.below_one_of(&[30, 500, 2000]);
            self.run_ms(pause_ms);
        }
    }

    fn inject_fault(&mut self) {
        let any = self.random.index(self.plan.nodes);
        let primary = self.shard.nodes.iter().position(|it| it.is_leading && it.has_writes);
        let node = primary.filter(|_| self.random.below(2) == 0).unwrap_or(any);
        let for_ms = self.random.below(3000);
        match self.random.below(16) {
            // A quick restart goes unnoticed, so the node returns in its old role.
            0 | 1 if self.shard.nodes[node].is_running() => {
                self.with_control(|control, _| control.kill(node, for_ms / 10))
            }
            2 => self.with_control(|control, _| control.freeze(node, for_ms)),
            // The logs of the replicas come to differ.
            3 | 4 => {
                let (partitions, first) = self.control.partitions();
                partitions.blocked.insert((first + primary.unwrap_or(0), first + any));
            }
            5 if self.shard.nodes[any].is_active() => self.shard.reconnect(any, 0),
            // A run that must recover automatically skips the next three faults. Each can cost a
            // vote in addition to the data losses that the run allows.
            6..=8 if self.shard.losses_left.is_some() => self.with_control(C::inject_fault),
            6 => self.shard.nodes[node].disk_fails_until_ms = self.shard.clock.now_ms + for_ms,
            7 => self.change_k(),
            8 => self.forget_member(node),
            _ => self.with_control(C::inject_fault),
        }
        if self.random.below(4) == 0 {
            self.with_control(|control, _| control.add_spare());
        }
        self.copy_partitions();
    }

    fn copy_partitions(&mut self) {
        let (partitions, first) = self.control.partitions();
        let of_nodes = |(from, to): &(usize, usize)| {
            Some((from.checked_sub(first)?, to.checked_sub(first)?)).filter(|_| from != to)
        };
        let blocked = partitions.blocked.iter().filter_map(of_nodes).collect();
        self.shard.network.partitions = Partitions { blocked };
        self.shard.release_held_messages();
    }

    /// Switches `min-sync-replicas` between 1 and 2 on all nodes.
    fn change_k(&mut self) {
        let strangers = self.shard.nodes.iter().filter(|node| !node.knows_members()).count();
        let k = match self.shard.lowest_k() {
            1 if self.plan.nodes > 2 => 2,
            // Two nodes that do not know the members could found a new shard.
            2 if strangers < 2 => 1,
            _ => return,
        };
        self.shard.trace(0, || format!("min-sync-replicas is now {k} on all nodes"));
        self.shard.nodes.iter_mut().for_each(|node| node.k = k);
        self.shard.counts.add("changes of K");
    }

    /// Runs QUORUM FORGET on `node`, for a member that is not connected.
    fn forget_member(&mut self, node: NodeIndex) {
        let forget = |machine: &mut Machine, _: &_| {
            machine.members().iter().any(|it| machine.handle_forget(it.member.id).is_ok())
        };
        if self.shard.nodes[node].is_active() && self.shard.step(node, forget) == Some(true) {
            self.shard.counts.add("forgotten members");
        }
    }

    /// Returns the time at which the faults have ended.
    fn end_faults(&mut self) -> u64 {
        self.shard.trace(0, || "the faults end".to_owned());
        self.shard.faults = FaultRates::default();
        self.shard.nodes.iter_mut().for_each(|node| node.disk_fails_until_ms = 0);
        self.run_ms(0);
        self.with_control(|control, _| control.heal());
        self.copy_partitions();
        self.shard.clock.now_ms
    }

    /// Ends the faults, and checks that the shard recovers. An operator helps only if more was lost
    /// than the protocol tolerates.
    fn recover(&mut self) {
        let (healed_ms, mut is_forced) = (self.end_faults(), false);
        let mut had_quorum_ms = healed_ms;
        self.run_until("recover", |run| {
            run.with_control(|control, _| control.add_spare());
            if run.plan.k == 0 || !run.shard.has_lost_quorum() {
                had_quorum_ms = run.shard.clock.now_ms;
            } else if run.shard.clock.now_ms > had_quorum_ms + OPERATOR_MS {
                is_forced |= run.force();
                had_quorum_ms = run.shard.clock.now_ms;
            }
            run.shard.is_healthy(healed_ms, None)
        });
        self.shard.counts.add(if is_forced { "forced recoveries" } else { "automatic recoveries" });
    }

    /// Runs QUORUM FORCE on the first node that accepts it. Returns whether there was one.
    fn force(&mut self) -> bool {
        (0..self.plan.nodes).any(|node| {
            let data = &self.shard.nodes[node];
            let is_in_shard = data.state_file.iter().any(|it| !self.shard.is_blank_shard(it));
            let is_chosen = data.is_active() && data.orders.may_lead && is_in_shard;
            let is_forced = is_chosen && self.shard.step(node, Machine::handle_force) == Some(true);
            self.shard.rules.allows_loss |= is_forced;
            is_forced
        })
    }
}

/// Runs `usual` seeds, or those that the environment asks for. Asserts that many seeds together
/// exercise the whole protocol, including the events named in `also`.
pub(crate) fn check_seeds<C: Control>(usual: u64, also: &[&str]) {
    let total = Mutex::new(Counts::default());
    run_seeds(usual, |seed, is_loud| {
        let shard = Run::<C>::new(seed, Kind::AnyFaults, is_loud).complete();
        let mut total = total.lock().expect("the mutex is not poisoned");
        total.add("runs");
        for (name, count) in shard.counts.0 {
            *total.0.entry(name).or_default() += count;
        }
    });
    let total = total.into_inner().expect("the mutex is not poisoned");
    println!("{:#?}", total.0);
    let runs = total.get("runs");
    if runs < usual {
        return;
    }
    let always = [
        "adoptions",
        "changes of K",
        "crashes",
        "crashes between actions",
        "depositions",
        "failed stores",
        "fetches",
        "forced recoveries",
        "forgotten members",
        "joint memberships",
        "shutdowns",
        "uncommitted replies",
        "wiped disks",
    ];
    for name in always.iter().chain(also) {
        assert!(total.get(name) > 0, "the runs had no {name}");
    }
    assert!(total.get("automatic recoveries") * 4 > runs * 3, "too many runs lose their quorum");
}

/// Asserts that faults within the protocol's tolerance never cost the shard its quorum.
pub(crate) fn check_tolerated_faults<C: Control>(usual: u64) {
    run_seeds(usual, |seed, is_loud| {
        Run::<C>::new(seed, Kind::ToleratedFaults, is_loud).complete_without_operator();
    });
}

/// Returns the number of acknowledged writes that a run with `min-sync-replicas 0` loses.
pub(crate) fn count_lost_writes<C: Control>(seed: u64) -> usize {
    Run::<C>::new(seed, Kind::Asynchronous, false).complete().rules.lost_writes
}
