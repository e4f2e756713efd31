//! Makes one node busy at each step of a failover or a slot's handover.
//!
//! A busy node still sends heartbeats, so nothing treats it as failed. The invariants are:
//!
//! - A promoted asynchronous replica has every write that was delivered to it ([`super::delivery`]).
//! - A load that has not written prevents no promotion or demotion, even if it never ends.
//! - An asynchronous shard with an idle, complete replica recovers, whatever the other one does.
//! - A slot keeps its keys, and each shard ends with one primary.
//!
//! A seed stands for an event, a load and a schedule. [`CASES`] consecutive seeds have all pairs of
//! an event and a load. The schedule decides the busy node and the step.

use ringfort_resp::slot::{Slot, slot_of};

use super::cluster::TAGS;
use super::load::{BusyNode, Load};
use super::request::Request;
use super::{Mode, Run};
use crate::Random;
use crate::fleet::run_for;
use crate::host::port_of;
use crate::node::{HAS_TIER, now_us};
use crate::resp::Frame;

pub const CASES: u64 = (EVENTS.len() * Load::ALL.len()) as u64;

/// The time in which an event must complete. A failure takes a second to detect, and a first
/// election may fail.
const EVENT_US_MAX: u64 = 20_000_000;
/// An event has had its last step if no node's state changes for this long.
const QUIET_US: u64 = 2_500_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    /// The primary crashes, and the sentinel or the cluster replaces it.
    Crash(Fleet),
    /// The primary crashes, and an operator promotes a replica at once.
    Promotion(Fleet),
    /// FAILOVER, or CLUSTER FAILOVER.
    Switchover(Fleet),
    Handover,
    /// The primary of the target, which has no other slots, crashes during the handover.
    TargetCrash,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fleet {
    Watched,
    Cluster,
}

/// Their number has no common factor with that of the loads.
const EVENTS: [Event; 8] = [
    Event::Crash(Fleet::Watched),
    Event::Promotion(Fleet::Watched),
    Event::Switchover(Fleet::Watched),
    Event::Crash(Fleet::Cluster),
    Event::Promotion(Fleet::Cluster),
    Event::Switchover(Fleet::Cluster),
    Event::Handover,
    Event::TargetCrash,
];

/// A load, and where and when it starts.
#[derive(Clone, Copy, Debug)]
struct Plan {
    load: Load,
    host: usize,
    /// The number of state changes since the event began, or `None` for a start before the event.
    step: Option<u64>,
}

/// Runs and checks one seed on the current thread, in an empty current directory.
pub fn run(seed: u64, mut random: Random) {
    let event = EVENTS[seed as usize % EVENTS.len()];
    let load = Load::ALL[seed as usize % Load::ALL.len()];
    let mode = random.pick(&[Mode::Asynchronous, Mode::Asynchronous, Mode::Synchronous]);
    eprintln!("mode: {mode:?}, event: {event:?}, load: {load:?}");
    HAS_TIER.set(load == Load::ColdRead);
    let mut run = match event {
        Event::Crash(Fleet::Watched)
        | Event::Promotion(Fleet::Watched)
        | Event::Switchover(Fleet::Watched) => Run::start_watched(mode, random),
        _ => {
            let mut run = Run::of_cluster(mode, random);
            run.start_cluster(false);
            run
        }
    };
    match event {
        Event::Crash(_) => run.replace_crashed_primary(load, false),
        Event::Promotion(_) => run.replace_crashed_primary(load, true),
        Event::Switchover(_) => run.switch_over(load),
        Event::Handover => run.hand_over(load),
        Event::TargetCrash => run.hand_over_to_crashing_target(load),
    }
    run.recover();
}

impl Run {
    fn replace_crashed_primary(&mut self, load: Load, is_by_operator: bool) {
        self.wait_for_sentinel();
        let victims = self.choose_victims(0);
        let plan = self.plan(load, victims.replica, 12);
        let is_asynchronous = self.mode == Mode::Asynchronous;
        self.deliveries = is_asynchronous.then(|| self.watch_deliveries(0, victims.primary));
        let promotion =
            if self.ids.is_empty() { "REPLICAOF NO ONE" } else { "CLUSTER FAILOVER TAKEOVER" };
        self.allow_failovers(0);
        let busy = self.load_during(plan, |run| {
            run.crash(victims.primary, false);
            is_by_operator.then(|| Request::send(run.node(victims.replica), &[promotion]))
        });
        // A stream that has only just got stuck cannot be told from a healthy one.
        let has_idle_successor = is_asynchronous
            && !is_by_operator
            && plan.step.is_none()
            && matches!(load, Load::LongRead | Load::LongWrite);
        let busy = self.end_unless(busy, load.must_yield() || has_idle_successor);
        // If such a script starts after the promotion, it locks the whole node, as on any primary.
        let may_block_writes = load == Load::UndeclaredScript && plan.step.is_some();
        self.retry_for(EVENT_US_MAX, "a replica takes over", |run| {
            if may_block_writes { run.has_promoted_replica(0) } else { run.accepts_write(0) }
        });
        self.end_deliveries();
        self.end(busy, plan);
    }

    fn switch_over(&mut self, load: Load) {
        let victims = self.choose_victims(0);
        let host = self.random.pick(&[victims.primary, victims.replica]);
        let plan = self.plan(load, host, 16);
        let (receiver, line) = match self.ids.is_empty() {
            true => {
                let port = port_of(victims.replica);
                (victims.primary, format!("FAILOVER TO 127.0.0.1 {port} TIMEOUT 10000"))
            }
            false => (victims.replica, "CLUSTER FAILOVER".to_owned()),
        };
        // The sentinel would undo a switchover that it has not ordered, and lose writes by that.
        self.sentinel = None;
        let busy = self.load_during(plan, |run| Some(Request::send(run.node(receiver), &[&line])));
        // The replica must catch up first, and its stream waits for a script.
        let must_complete = load.must_yield() && host == victims.primary;
        let busy = self.end_unless(busy, must_complete);
        if must_complete {
            self.retry_for(EVENT_US_MAX, "the switchover completes", |run| {
                run.primaries(0) == [victims.replica] && run.accepts_write(0)
            });
        }
        self.end(busy, plan);
        if self.ids.is_empty() {
            self.retry("the switchover ends", |run| !run.node(victims.primary).is_failing_over());
            // The other replica would stay with the former primary.
            let primary = self.primaries(0)[0];
            for host in self.hosts().filter(|host| *host != primary) {
                self.insist(host, &format!("REPLICAOF 127.0.0.1 {}", port_of(primary)));
            }
        }
    }

    fn hand_over(&mut self, load: Load) {
        let [source, target] = [0, 1].map(|shard| self.choose_victims(shard));
        let host =
            self.random.pick(&[source.primary, source.replica, target.primary, target.replica]);
        let plan = self.plan(load, host, 40);
        let slot = slot_of(TAGS[0].as_bytes());
        let line = self.migration_command(slot, target.primary);
        let busy =
            self.load_during(plan, |run| Some(Request::send(run.node(source.primary), &[&line])));
        // The transfer of the keys waits for a script on either primary.
        let must_complete = load.must_yield() && [source.replica, target.replica].contains(&host);
        let busy = self.end_unless(busy, must_complete);
        if must_complete {
            self.retry_for(EVENT_US_MAX, "the handover completes", |run| run.serves(1, slot));
        }
        self.end(busy, plan);
        self.retry("one shard has the keys", |run| run.has_one_copy(slot));
    }

    fn hand_over_to_crashing_target(&mut self, load: Load) {
        self.empty_second_shard();
        let [source, target] = [0, 1].map(|shard| self.choose_victims(shard));
        let witness = format!("{}witness", TAGS[0]);
        self.insist(source.primary, &format!("RPUSH {witness} 1"));
        let plan = self.plan(load, target.replica, 20);
        let slot = slot_of(TAGS[0].as_bytes());
        let line = self.migration_command(slot, target.primary);
        self.allow_failovers(1);
        let busy =
            self.load_during(plan, |run| Some(Request::send(run.node(source.primary), &[&line])));
        let steps = self.random.up_to(20);
        self.take_steps(steps);
        self.crash(target.primary, false);
        let busy = self.end_unless(busy, load.must_yield());
        // Without a replica that knows of the claim, the slot waits for the crashed node.
        run_for(self.random.pick(&[2_500_000, 4_000_000]), || self.step());
        self.end(busy, plan);
        self.recover();
        self.retry("one shard has the keys", |run| run.has_one_copy(slot));
        let owner = usize::from(self.serves(1, slot));
        let mut length = None;
        self.retry("the slot is served", |run| {
            let primary = run.primaries(owner).pop();
            length = primary.and_then(|host| run.call(host, &format!("LLEN {witness}")));
            length.is_some()
        });
        assert_eq!(length, Some(Frame::Integer(1)), "the slot has lost its keys");
    }

    /// Moves all slots of the second shard to the first.
    fn empty_second_shard(&mut self) {
        let slots: Vec<Slot> = Slot::all().filter(|slot| self.serves(1, *slot)).collect();
        let [first, last] = [slots[0], slots[slots.len() - 1]].map(Slot::number);
        self.retry("the second shard has no slots", |run| {
            let [target, source] = [0, 1].map(|shard| run.choose_victims(shard).primary);
            if run.node(source).is_migrating() {
                return false;
            }
            let has_moved = run.serves(0, slots[0]);
            if !has_moved {
                let id = &run.ids[target];
                run.call(
                    source,
                    &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {id}"),
                );
            }
            has_moved
        });
    }

    /// Lets the replicas of an asynchronous `shard` replace its primary, which may lose writes.
    fn allow_failovers(&mut self, shard: usize) {
        if self.mode != Mode::Asynchronous {
            return;
        }
        self.counters.iter_mut().for_each(|counter| counter.may_lose_writes = true);
        for host in self.shards[shard].clone() {
            self.insist(host, "CONFIG SET cluster-replica-no-failover no");
        }
    }

    /// Chooses when `load` starts, in an event that has about this many `steps`.
    fn plan(&mut self, load: Load, host: usize, steps: u64) -> Plan {
        self.prepare_load(host, load);
        let step = self.random.percent(60).then(|| self.random.up_to(steps));
        let plan = Plan { load, host, step };
        eprintln!("{plan:?}");
        plan
    }

    /// Starts the load and an event. `begin` starts the event, and returns its request, if any.
    fn load_during(
        &mut self,
        plan: Plan,
        begin: impl FnOnce(&mut Run) -> Option<Request>,
    ) -> BusyNode {
        let mut busy = None;
        if plan.step.is_none() {
            busy = Some(self.start_load(plan.host, plan.load));
            run_for(1_500_000 + self.random.up_to(500_000), || self.step());
        }
        let request = begin(self);
        self.open_requests.extend(request);
        self.take_steps(plan.step.unwrap_or(0));
        busy.unwrap_or_else(|| self.start_load(plan.host, plan.load))
    }

    /// Runs until the members' states have changed `count` times, or have stopped changing.
    fn take_steps(&mut self, count: u64) {
        let states = |run: &Run| -> Vec<_> {
            let nodes = run.member_hosts().map(|host| run.fleet.node(host));
            nodes.map(|node| node.map(|node| node.failover_state())).collect()
        };
        for _ in 0..count {
            let before = states(self);
            let deadline_us = now_us() + QUIET_US;
            while states(self) == before {
                if now_us() > deadline_us {
                    return;
                }
                self.step();
            }
        }
    }

    /// Ends the load after a while, unless it `is_lasting`.
    fn end_unless(&mut self, busy: BusyNode, is_lasting: bool) -> Option<BusyNode> {
        if is_lasting {
            return Some(busy);
        }
        run_for(self.random.pick(&[200_000, 1_200_000, 2_500_000]), || self.step());
        self.end_load(busy);
        None
    }

    fn end(&mut self, busy: Option<BusyNode>, plan: Plan) {
        if let Some(busy) = busy {
            self.end_load(busy);
        }
        self.kill_scripts(plan.host);
    }

    fn has_promoted_replica(&self, shard: usize) -> bool {
        let mut nodes = self.primaries(shard).into_iter().map(|host| self.node(host));
        nodes.any(|node| !node.shared.history.is_replica() && !node.is_paused_for_failover())
    }

    fn accepts_write(&mut self, shard: usize) -> bool {
        let line = format!("SET {}probe 1", TAGS[shard]);
        self.primaries(shard).into_iter().any(|host| self.call(host, &line).is_some())
    }
}
