//! Interrupts a slot migration between synchronous shards at each of its steps, with each of a list
//! of failures. Every other simulation draws its faults at random, and rarely hits those few
//! milliseconds.
//!
//! A seed stands for a step, a failure and a schedule. [`CASES`] consecutive seeds have all pairs of
//! a step and a failure.

use ringfort_resp::slot::{Slot, slot_of};

use super::cluster::TAGS;
use super::request::Request;
use super::{Mode, Run};
use crate::Random;
use crate::fleet::{run_for, trace};
use crate::node::now_us;
use crate::resp::Frame;

/// A migration changes the nodes' states at most this often. It has no common factor with the number
/// of failures.
const STEPS: u64 = 41;
pub const CASES: u64 = STEPS * FAILURES.len() as u64;

/// What happens to the primary at one end of the migration.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    Restart,
    /// It stays down until the slot is served again, and so does a partition.
    Crash,
    Partition,
    /// It is cut off from the primary at the other end for some seconds.
    CutLink,
}

/// How a replica at that end is promoted.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Promotion {
    /// By a vote, if one is needed.
    Automatic,
    Force,
    Takeover,
    /// By a takeover of a replica that has heard nothing since before the migration.
    StaleTakeover,
}

/// The failures at the source and at the target.
const FAILURES: [[(Fault, Promotion); 2]; 24] = {
    use Fault::{Crash, CutLink, Partition, Restart};
    use Promotion::{Automatic, Force, StaleTakeover, Takeover};
    let healthy = (Fault::None, Automatic);
    [
        [(Crash, Takeover), (Crash, Automatic)],
        [(Crash, Automatic), (Crash, Takeover)],
        [(Crash, Takeover), (Crash, Takeover)],
        [(Crash, StaleTakeover), (Crash, Automatic)],
        [(Crash, Automatic), (Crash, StaleTakeover)],
        [(Crash, StaleTakeover), (Crash, StaleTakeover)],
        [(Restart, Automatic), (Restart, Automatic)],
        [(Partition, Takeover), (Partition, Takeover)],
        [(Fault::None, Force), (Fault::None, Force)],
        [(Fault::None, Takeover), (Fault::None, Takeover)],
        [(Restart, Automatic), (Crash, Takeover)],
        [(CutLink, Automatic), healthy],
        [(Restart, Automatic), healthy],
        [healthy, (Restart, Automatic)],
        [(Crash, Automatic), healthy],
        [healthy, (Crash, Automatic)],
        [(Crash, StaleTakeover), healthy],
        [healthy, (Crash, StaleTakeover)],
        [(Partition, Takeover), healthy],
        [healthy, (Partition, Takeover)],
        [(Fault::None, Force), healthy],
        [healthy, (Fault::None, Force)],
        [(Fault::None, StaleTakeover), healthy],
        [healthy, (Fault::None, StaleTakeover)],
    ]
};

/// One end of the migration.
#[derive(Clone, Copy, Debug)]
struct End {
    primary: usize,
    replica: usize,
    fault: Fault,
    promotion: Promotion,
}

/// Runs and checks one seed on the current thread, in an empty current directory.
pub fn run(seed: u64, mut random: Random) {
    let step = seed % STEPS;
    let failures = FAILURES[(seed % FAILURES.len() as u64) as usize];
    let mode = random.pick(&[Mode::Synchronous, Mode::Durable]);
    eprintln!("mode: {mode:?}, step: {step}, failures: {failures:?}");
    let mut run = Run::of_cluster(mode, random);
    run.start_cluster(false);
    let ends = [0, 1].map(|shard| {
        let victims = run.choose_victims(shard);
        let (fault, promotion) = failures[shard];
        End { primary: victims.primary, replica: victims.replica, fault, promotion }
    });
    let slot = slot_of(TAGS[0].as_bytes());
    for end in ends.iter().filter(|end| end.promotion == Promotion::StaleTakeover) {
        run.partition(end.replica, run.everyone());
    }
    run.migrate_up_to(step, slot, &ends);
    run.partitions.heal();
    run.fail(&ends);
    let has_advanced = run.progress(2);
    run.retry("the slot is served before the failed nodes return", |run| has_advanced(run));
    run.recover();
    run.retry("one shard has the keys", |run| run.has_one_copy(slot));
}

impl Run {
    /// Starts the migration, and returns at its `step`, or at its end.
    fn migrate_up_to(&mut self, step: u64, slot: Slot, [source, target]: &[End; 2]) {
        let line = self.migration_command(slot, target.primary);
        let _request = Request::send(self.node(source.primary), &[&line]);
        let deadline_us = now_us() + super::GOAL_US_MAX;
        let mut before = self.migration_states();
        let mut steps = 0;
        let mut has_begun = false;
        let mut ended_us = None;
        // The last messages and records follow the end.
        while steps < step && ended_us.is_none_or(|at_us| now_us() < at_us + 200_000) {
            self.step();
            let states = self.migration_states();
            steps += u64::from(states != before);
            before = states;
            let is_migrating = self.node(source.primary).is_migrating();
            has_begun |= is_migrating;
            if has_begun && !is_migrating {
                ended_us.get_or_insert(now_us());
            }
            assert!(now_us() < deadline_us, "the migration does not end");
        }
        trace(source.primary, format_args!("has migrated for {steps} steps"));
        assert!(step < STEPS - 1 || ended_us.is_some(), "the migration has more steps");
        // Without its stale replica, a shard loses its quorum if the other one is slow.
        let is_whole = [source, target].iter().all(|it| it.promotion != Promotion::StaleTakeover);
        assert!(
            ended_us.is_none() || !is_whole || self.serves(1, slot),
            "the migration has failed"
        );
    }

    fn migration_states(&self) -> Vec<String> {
        self.member_hosts().map(|host| self.node(host).migration_state()).collect()
    }

    fn fail(&mut self, ends: &[End; 2]) {
        for end in ends {
            match end.fault {
                Fault::None => {}
                Fault::Restart | Fault::Crash => self.crash(end.primary, false),
                Fault::Partition => self.partition(end.primary, self.everyone()),
                Fault::CutLink => self.partition(ends[0].primary, vec![ends[1].primary]),
            }
        }
        // Both commands arrive at the same step.
        let promote = |end: &End| {
            let line = match end.promotion {
                Promotion::Automatic => return None,
                Promotion::Force => "CLUSTER FAILOVER FORCE",
                Promotion::Takeover | Promotion::StaleTakeover => "CLUSTER FAILOVER TAKEOVER",
            };
            trace(end.replica, format_args!("> {line}"));
            Some(Request::send(self.node(end.replica), &[line]))
        };
        let _requests: Vec<_> = ends.iter().filter_map(promote).collect();
        run_for(300_000, || self.step());
        for end in ends {
            match end.fault {
                Fault::Restart => self.fleet.start(end.primary),
                Fault::CutLink => {
                    run_for(4_000_000, || self.step());
                    self.partitions.heal();
                }
                Fault::None | Fault::Crash | Fault::Partition => {}
            }
        }
    }

    /// Returns whether one shard serves `slot`, and no member of the other has keys in it.
    pub(super) fn has_one_copy(&mut self, slot: Slot) -> bool {
        let other = match (self.serves(0, slot), self.serves(1, slot)) {
            (true, false) => 1,
            (false, true) => 0,
            _ => return false,
        };
        let line = format!("CLUSTER COUNTKEYSINSLOT {}", slot.number());
        self.shards[other].clone().all(|host| self.call(host, &line) == Some(Frame::Integer(0)))
    }
}
