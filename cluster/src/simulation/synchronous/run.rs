//! The course of a run: the shard forms, suffers overlapping faults, and must recover.
//!
//! A run with any faults may need an operator. A run with tolerated faults must not.

use std::sync::Mutex;

use ringfort_replication::synchronous::Machine;
use ringfort_simulation::{Faults, Partitions, Random, run_seeds};

use super::rules::Counts;
use super::{FaultRates, Node, NodeIndex, Orders, Shard};

/// How long the shard may take to form or to recover.
const PATIENCE_MS: u64 = 60_000;

/// How long the shard is without a quorum before the operator uses QUORUM FORCE.
const OPERATOR_MS: u64 = 2000;

/// The parameters of a run that both simulations share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    /// Whether the last node is added to the shard only during the faults.
    pub(crate) has_spare: bool,
    pub(crate) delay_max_ms: u64,
    pub(super) k: usize,
}

/// The simulation whose machines choose the shard's primary.
pub(crate) trait Control: Faults {
    /// Whether a replica may follow another primary than the one it was given.
    const FOLLOWS_REDIRECTS: bool;
    /// The host number of the first data node.
    const FIRST_HOST: usize;

    fn for_shard(plan: &Plan) -> Self;

    /// Copies the state of a data node from the shard.
    fn observe(&mut self, index: NodeIndex, node: &Node);

    /// Returns `None` if the node's process is not running.
    fn orders(&self, node: NodeIndex) -> Option<Orders>;

    /// Tells a node to replicate. Returns false if that is not possible now.
    fn add_replica(&mut self, node: NodeIndex) -> bool;

    /// Returns whether the setup is finished, once all initial replicas have been added.
    fn finish_setup(&mut self) -> bool;

    /// Injects one of the simulation's own faults: a kill, a partition or a manual failover.
    fn inject_fault(&mut self, plan: &Plan, random: &mut Random);
}

struct Run<C> {
    control: C,
    shard: Shard,
    random: Random,
    plan: Plan,
    /// The spare node, until it has been made a replica.
    spare: Option<NodeIndex>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Asynchronous,
    AnyFaults,
    /// The shard has 2K + 1 nodes, of which at most K lose data between two recoveries.
    ToleratedFaults,
}

impl Plan {
    fn draw(seed: u64, random: &mut Random, kind: Kind) -> Plan {
        let (k, members) =
            random.pick(&[(1, 2), (1, 3), (1, 3), (1, 3), (1, 4), (2, 3), (2, 4), (2, 5)]);
        let has_spare = members < 5 && random.one_in(3);
        let nodes = members + usize::from(has_spare);
        let delay_max_ms = random.below(30);
        let plan = Plan { seed, nodes, has_spare, delay_max_ms, k };
        match kind {
            Kind::Asynchronous => Plan { k: 0, ..plan },
            Kind::AnyFaults => plan,
            Kind::ToleratedFaults => Plan { nodes: 2 * k + 1, has_spare: false, ..plan },
        }
    }
}

impl<C: Control> Run<C> {
    fn new(seed: u64, kind: Kind, is_loud: bool) -> Run<C> {
        let mut random = Random::new(seed ^ 0x5c40);
        let plan = Plan::draw(seed, &mut random, kind);
        let mut shard = Shard::new(&plan);
        let mut control = C::for_shard(&plan);
        shard.clock.is_loud = is_loud;
        control.clock().is_loud = is_loud;
        shard.trace(0, || format!("{plan:?}"));
        shard.rules.allows_loss = kind == Kind::Asynchronous;
        shard.network.follows_redirects = C::FOLLOWS_REDIRECTS;
        Run { control, shard, random, plan, spare: plan.has_spare.then_some(plan.nodes - 1) }
    }

    /// Calls `act` on the other simulation, and keeps the two consistent.
    fn with_control<T>(&mut self, act: impl FnOnce(&mut C, &mut Random) -> T) -> T {
        self.control.clock().now_ms = self.shard.clock.now_ms;
        self.shard.nodes.iter().enumerate().for_each(|(at, node)| self.control.observe(at, node));
        let result = act(&mut self.control, &mut self.random);
        for node in 0..self.plan.nodes {
            self.shard.update(node, self.control.orders(node).unwrap_or_default());
        }
        result
    }

    /// Tells the spare node to replicate, unless that has been done or is not possible now.
    fn add_spare(&mut self) {
        let spare = self.spare;
        self.spare =
            self.with_control(|control, _| spare.filter(|node| !control.add_replica(*node)));
    }

    fn run_ms(&mut self, ms: u64) {
        let end_ms = self.shard.clock.now_ms + ms;
        loop {
            while let Some(node) = self.shard.crashed.first().copied() {
                self.with_control(|control, random| {
                    control.kill_for(C::FIRST_HOST + node, random.below(2000))
                });
                self.shard.crashed.remove(&node);
                self.with_control(|_, _| {});
            }
            let control_ms = self.control.clock().next_event_ms();
            let shard_ms = self.shard.clock.next_event_ms();
            if control_ms.min(shard_ms) > end_ms {
                break;
            } else if shard_ms < control_ms {
                self.shard.run_next_event();
            } else {
                self.shard.clock.now_ms = control_ms;
                self.with_control(|control, _| control.step());
            }
        }
        self.shard.clock.now_ms = end_ms;
    }

    fn run_until(&mut self, what: &str, mut is_so: impl FnMut(&mut Self) -> bool) {
        let end_ms = self.shard.clock.now_ms + PATIENCE_MS;
        while !is_so(self) {
            let has_time = self.shard.clock.now_ms < end_ms;
            assert!(has_time, "the shard does not {what}:{}", self.shard.describe());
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
        let mut replicas: Vec<_> = (1..self.spare.unwrap_or(self.plan.nodes)).collect();
        let mut set_up = |control: &mut C, _: &mut Random| {
            replicas.retain(|node| !control.add_replica(*node));
            replicas.is_empty() && control.finish_setup()
        };
        self.run_until("form", |run| run.with_control(&mut set_up));
        self.run_until("form", |run| run.shard.is_healthy(0, run.spare));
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
        let primary = self.shard.nodes.iter().position(|node| node.is_leading && node.has_writes);
        let node = match primary {
            Some(primary) if self.random.one_in(2) => primary,
            _ => any,
        };
        let host = C::FIRST_HOST + node;
        let for_ms = self.random.below(3000);
        let plan = self.plan;
        let delegate = |control: &mut C, random: &mut Random| control.inject_fault(&plan, random);
        match self.random.below(16) {
            // A quick restart goes unnoticed, so the node returns in its old role.
            0 | 1 if self.shard.nodes[node].is_running() => {
                self.with_control(|control, _| control.kill_for(host, for_ms / 10))
            }
            2 => self.with_control(|control, _| control.freeze_for(host, for_ms)),
            // The logs of the replicas come to differ.
            3 | 4 => {
                let from = primary.unwrap_or(0);
                self.control.partitions().block(C::FIRST_HOST + from, C::FIRST_HOST + any);
            }
            5 if self.shard.nodes[any].is_active() => self.shard.reconnect(any, 0),
            // A run that must recover automatically skips the next three faults. Each can cost a
            // vote in addition to the data losses that the run allows.
            6..=8 if self.shard.losses_left.is_some() => self.with_control(delegate),
            6 => self.shard.nodes[node].disk_fails_until_ms = self.shard.clock.now_ms + for_ms,
            7 => self.change_k(),
            8 => self.forget_member(node),
            _ => self.with_control(delegate),
        }
        if self.random.one_in(4) {
            self.add_spare();
        }
        self.copy_partitions();
    }

    fn copy_partitions(&mut self) {
        let partitions = self.control.partitions();
        let first = C::FIRST_HOST;
        let of_nodes = |(from, to): &(usize, usize)| {
            if from == to {
                return None;
            }
            Some((from.checked_sub(first)?, to.checked_sub(first)?))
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
            machine.members().iter().any(|known| machine.handle_forget(known.member.id).is_ok())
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
        self.with_control(|control, _| control.end_faults());
        self.copy_partitions();
        self.shard.clock.now_ms
    }

    /// Ends the faults, and checks that the shard recovers. An operator helps only if more was lost
    /// than the protocol tolerates.
    fn recover(&mut self) {
        let healed_ms = self.end_faults();
        let mut is_forced = false;
        let mut had_quorum_ms = healed_ms;
        self.run_until("recover", |run| {
            run.add_spare();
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
            let is_in_shard = data.state_file.iter().any(|file| !self.shard.is_blank_shard(file));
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
