//! Chooses the faults of each round from a seed.
//!
//! A round has at most one fault that loses a member's data. With K = 1, a shard that has two
//! incomplete members rightly refuses to elect a primary.

use super::migrator::Migration;
use crate::common::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// SIGKILL, and a restart with the node's files.
    Crash,
    /// SIGKILL, and a restart without the data and `quorum.conf`.
    Wipe,
    /// SIGTERM, and a restart.
    CleanRestart,
    /// SIGSTOP and SIGCONT for a member.
    Freeze,
    FreezeArbiter,
    /// A member is cut off from all other hosts.
    Isolation,
    /// A member is cut off from the arbiters, which may replace a primary that still commits.
    CutFromArbiters,
    /// A member is cut off from the two others, while the arbiters see no reason to act.
    CutFromMembers,
    /// The link between two members is cut, so that one replica falls behind.
    CutOneLink,
    /// A member receives everything, but nothing that it sends arrives.
    CutOutgoing,
    /// FAILOVER, or CLUSTER FAILOVER.
    CoordinatedFailover,
    /// SENTINEL FAILOVER, or CLUSTER FAILOVER FORCE.
    ForcedFailover,
    /// REPLICAOF NO ONE, or CLUSTER FAILOVER TAKEOVER.
    Takeover,
    /// A member starts BGSAVE or BGREWRITEAOF. Until the round ends, it saves and loads slowly, so
    /// that other faults hit its snapshots and full syncs.
    SlowSnapshots,
}

use FaultKind::*;

/// Each kind occurs this often in a shuffled deck, so that a run of a few minutes has all of them.
const DECK: [(FaultKind, usize); 14] = [
    (Crash, 4),
    (Wipe, 2),
    (CleanRestart, 2),
    (Freeze, 2),
    (FreezeArbiter, 1),
    (Isolation, 2),
    (CutFromArbiters, 1),
    (CutFromMembers, 1),
    (CutOneLink, 2),
    (CutOutgoing, 1),
    (CoordinatedFailover, 1),
    (ForcedFailover, 1),
    (Takeover, 1),
    (SlowSnapshots, 4),
];

impl FaultKind {
    fn loses_data(self) -> bool {
        matches!(self, Crash | Wipe)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub kind: FaultKind,
    /// Whether the victim is the member that last acknowledged a write, or another one.
    pub hits_primary: bool,
    /// Selects one of the two other members, or an arbiter.
    pub choice: usize,
    /// Whether a partition closes connections instead of stalling them.
    pub resets: bool,
    pub start_ms: u64,
    pub duration_ms: u64,
}

impl Fault {
    pub fn on_primary(kind: FaultKind, duration_ms: u64) -> Fault {
        Fault { kind, hits_primary: true, choice: 0, resets: false, start_ms: 0, duration_ms }
    }
}

#[derive(Debug)]
pub enum Round {
    /// One fault on the primary, which lasts until another member has acknowledged a write.
    Failover(Fault),
    /// Faults that start and end at fixed times.
    Timed(Vec<Fault>),
    /// The same, while a cluster migrates the keys under test.
    Migrating(Migration, Vec<Fault>),
    /// All members are switched to `appendfsync always`, and then killed at once.
    ShardCrash,
}

impl Round {
    pub fn failover(kind: FaultKind) -> Round {
        Round::Failover(Fault::on_primary(kind, 0))
    }
}

/// An endless sequence of rounds. The first four are the same for every seed, so that even a short
/// run has a failover, and a primary that returns without its data before any failover.
pub struct Schedule {
    random: Random,
    deck: Vec<FaultKind>,
    rounds: usize,
}

impl Schedule {
    pub fn new(seed: u64) -> Schedule {
        Schedule { random: Random::new(seed), deck: Vec::new(), rounds: 0 }
    }

    fn draw(&mut self, may_lose_data: bool) -> FaultKind {
        let is_allowed = |kind: &FaultKind| may_lose_data || !kind.loses_data();
        if !self.deck.iter().any(is_allowed) {
            self.deck.extend(DECK.iter().flat_map(|(kind, count)| [*kind].repeat(*count)));
        }
        loop {
            let at = self.random.below(self.deck.len());
            if is_allowed(&self.deck[at]) {
                return self.deck.swap_remove(at);
            }
        }
    }

    fn overlapping_faults(&mut self) -> Vec<Fault> {
        let mut faults: Vec<Fault> = Vec::new();
        let mut start_ms = 0;
        for _ in 0..self.random.between(1, 4) {
            let kind = self.draw(!faults.iter().any(|fault| fault.kind.loses_data()));
            let random = &mut self.random;
            let duration_ms = match random.below(4) {
                0 if matches!(kind, Crash | Wipe | CleanRestart) => 0,
                // Too short for a failover, or ending in the middle of one.
                0 | 1 => random.between(100, 1500) as u64,
                _ => random.between(1500, 4000) as u64,
            };
            let (hits_primary, choice) = (!random.one_in(3), random.below(6));
            let resets = random.one_in(3);
            faults.push(Fault { kind, hits_primary, choice, resets, start_ms, duration_ms });
            start_ms += random.between(0, duration_ms.max(500) as i64) as u64;
        }
        faults
    }
}

impl Iterator for Schedule {
    type Item = Round;

    fn next(&mut self) -> Option<Round> {
        self.rounds += 1;
        Some(match self.rounds {
            1 => Round::failover(Isolation),
            2 => Round::Timed(vec![Fault::on_primary(Crash, 0)]),
            3 => Round::Timed(vec![Fault::on_primary(Wipe, 0)]),
            4 => Round::ShardCrash,
            _ if self.random.one_in(10) => Round::ShardCrash,
            _ if self.random.one_in(3) => {
                let kind = *self.random.pick(&[Migration::Atomic, Migration::KeyByKey]);
                Round::Migrating(kind, self.overlapping_faults())
            }
            _ if self.random.one_in(5) => {
                Round::failover(*self.random.pick(&[Crash, Wipe, CleanRestart, Freeze, Isolation]))
            }
            _ => Round::Timed(self.overlapping_faults()),
        })
    }
}
