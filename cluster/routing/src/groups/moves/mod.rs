//! Moves slots between groups.
//!
//! At any time, one proxy is responsible for moving slots away from a given group. That role is
//! granted with the lease and passes to another proxy when the lease expires. No other state is
//! handed over, because the slot records determine the next step. Slots with the same stage, source
//! and target move as a batch through a sequence of steps. All steps are idempotent, and two
//! proxies may take them concurrently.

mod steps;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

#[cfg(test)]
use super::InjectedBug;
use super::action::{Action, Call};
use super::record::{Epoch, Group, Location, MoveStage, SlotRecord};
use super::scripts::TableVersion;
use super::slot::Slot;
use super::{CALM_MS, LEASE_MS, Machine, RETRY_MS};

use steps::MoveStep;

/// The prefix of the CLIENT SETNAME name of a proxy's backend connections that carry client
/// commands. The proxy's ID follows it.
pub(super) const NAME_PREFIX: &str = "ringfort-proxy:";

/// The longest time that clients wait while a slot closes for a move, that is, while all proxies
/// drain its commands. After that, the slot is reopened for a while.
const CLOSING_MS_MAX: u64 = 500;
/// The number of failed attempts to close a slot (drain its commands before a move) after which the
/// timeout for that doubles, at most twice. A silent proxy's lease has expired by then, so the
/// cause is slow or distant nodes, whose slots would otherwise never close.
const ATTEMPTS_PER_LIMIT: u32 = 5;
/// The round trips that closing a slot may take: seven steps, and the renewals that they wait for.
const CLOSING_ROUND_TRIPS: u64 = 12;
/// How long a slot serves clients again after draining its commands for a move has timed out.
/// Doubles with each further timeout.
const OPEN_MS: u64 = 1000;
const OPEN_MS_MAX: u64 = 60_000;

#[derive(Default)]
pub(super) struct Mover {
    batch: Option<Batch>,
    plan: VecDeque<MoveStep>,
    asked: Option<Call>,
    wake_ms: u64,
    /// Whether the last check found no slots to move away from the backend group. Only a new input
    /// to the state machine can change that.
    is_idle: bool,
    /// The deadline for draining the commands of the slots about to move, which bounds how long
    /// clients wait. `None` unless slots are closing.
    limit_ms: Option<u64>,
    /// The epoch (version number) of the slot ownership records in this slot move's most recent
    /// write request.
    epoch: Epoch,
    /// For each backend group, the version of its slot table that was seen to contain the records
    /// of the slots being moved.
    versions: BTreeMap<Group, TableVersion>,
    /// For each backend group, the IDs of the proxies that held a lease there when all of them had
    /// acknowledged the records of the slots being moved.
    holders: BTreeMap<Group, Vec<String>>,
    /// The slots for which a move's target group is known to have no stale keys, with the
    /// incarnation ID of its slot table at that time. `None` until a scan has finished.
    clean: Option<(String, BTreeSet<Slot>)>,
    /// How many times slots were reopened because draining them for a move timed out, since the
    /// move last advanced a stage. Each one doubles the delay before the next attempt.
    openings: u32,
    /// How many attempts to drain slots for a move have timed out since keys last began to move.
    /// Repeated failures lengthen the timeout.
    failed_closings: u32,
    pub trouble: Option<String>,
    pub keys_moved: u64,
}

#[derive(Clone, Debug)]
struct Batch {
    stage: MoveStage,
    from: Group,
    to: Group,
    slots: BTreeMap<Slot, SlotRecord>,
}

impl Batch {
    /// Whether commands for this batch of moving slots are being held back, so that clients are
    /// waiting.
    fn is_closed(&self) -> bool {
        matches!(self.stage, MoveStage::Closing | MoveStage::Reversing)
    }

    /// Pairs `key` with the epoch of its slot's ownership record. Returns `None` if the slot is not
    /// in this batch of moving slots.
    fn with_epoch(&self, key: Vec<u8>) -> Option<(Vec<u8>, Epoch)> {
        let epoch = self.slots.get(&Slot::of(&key))?.epoch;
        Some((key, epoch))
    }
}

impl Mover {
    pub fn due_ms(&self) -> u64 {
        let waits = self.asked.is_some() || self.is_idle;
        let wake_ms = if waits { u64::MAX } else { self.wake_ms };
        wake_ms.min(self.limit_ms.unwrap_or(u64::MAX))
    }

    fn rest(&mut self, now_ms: u64, ms: u64) {
        self.wake_ms = now_ms + ms;
    }

    /// Delays the next attempt at a slot move, after its slots were reopened because their commands
    /// did not drain in time.
    fn reopened(&mut self, now_ms: u64) {
        let open_ms = OPEN_MS << self.openings.min(10);
        self.openings += 1;
        self.failed_closings += 1;
        self.rest(now_ms, open_ms.min(OPEN_MS_MAX));
    }

    /// Discards the current batch of moving slots and its planned steps, so that they are rebuilt
    /// from the slot ownership records.
    fn begin_again(&mut self) {
        self.batch = None;
        self.limit_ms = None;
        self.plan.clear();
    }

    /// Plans the steps that take a batch of moving slots to its next stage. `life` identifies the
    /// incarnation of the target group's slot table.
    fn plan(&mut self, batch: Batch, life: &str, round_trip_ms: u64, now_ms: u64) {
        let from = batch.from;
        let to = batch.to;
        let steps = match batch.stage {
            // A failover may have resurrected old keys at the target. They must be deleted before
            // the moved keys arrive. The surveys then ensure that all proxies renew often enough to
            // notice promptly when the slots close.
            MoveStage::Leaving => vec![
                MoveStep::WriteRecords(to),
                MoveStep::Clean { cursor: b"0".to_vec() },
                MoveStep::WriteRecords(to),
                MoveStep::WriteRecords(from),
                MoveStep::Survey(from),
                MoveStep::Survey(to),
                MoveStep::Advance(MoveStage::Closing),
            ],
            // Close at the target too: if the slots were there before, proxies may still be
            // migrating keys away from it.
            MoveStage::Closing | MoveStage::Reversing => vec![
                MoveStep::WriteRecords(from),
                MoveStep::WriteRecords(to),
                MoveStep::Survey(from),
                MoveStep::Survey(to),
                MoveStep::Sweep(from),
                MoveStep::Sweep(to),
                MoveStep::Advance(MoveStage::Moving),
            ],
            // Sharing with the source a second time detects a new `life`: a failover may have
            // brought keys back.
            MoveStage::Moving => vec![
                MoveStep::WriteRecords(from),
                MoveStep::Empty { cursor: b"0".to_vec() },
                MoveStep::WriteRecords(from),
                MoveStep::WriteRecords(to),
                MoveStep::Settle,
            ],
        };
        self.plan = steps.into();
        let is_clean = self.clean.as_ref().is_some_and(|(then, slots)| {
            then == life && batch.slots.keys().all(|slot| slots.contains(slot))
        });
        self.plan.retain(|step| !is_clean || !matches!(step, MoveStep::Clean { .. }));
        let is_closing = batch.stage == MoveStage::Closing;
        let mut closing_ms = CLOSING_MS_MAX << (self.failed_closings / ATTEMPTS_PER_LIMIT).min(2);
        // One slow renewal is no reason to let clients wait longer, so the first attempt ignores it.
        if self.failed_closings > 0 {
            closing_ms = closing_ms.max(LEASE_MS.min(CLOSING_ROUND_TRIPS * round_trip_ms));
        }
        self.limit_ms = is_closing.then_some(now_ms + closing_ms);
        if batch.stage == MoveStage::Moving {
            self.failed_closings = 0;
        }
        self.versions.clear();
        self.holders.clear();
        self.batch = Some(batch);
    }
}

impl Machine {
    /// Returns the interval at which the proxy renews its lease at a backend group. It is shorter
    /// while slots are moving to or from the group.
    pub(super) fn pace_ms(&self, group: Group) -> u64 {
        let moves = self.moves.iter().filter(|(from, to, _)| group == *from || group == *to);
        let paces = moves.map(|(.., stage)| match stage {
            MoveStage::Leaving => 50,
            MoveStage::Closing | MoveStage::Reversing => 10,
            MoveStage::Moving => 250,
        });
        paces.fold(CALM_MS, u64::min)
    }

    /// Whether the group has slots to move away and this proxy is able to move them.
    pub(super) fn would_move(&self, group: Group) -> bool {
        let mut moves = self.moves.iter();
        moves.any(|(from, to, stage)| *from == group && self.can_move(*from, *to, *stage))
    }

    /// Whether this proxy holds the leases at both backend groups that a slot move needs. In the
    /// `Closing` stage the source's lease is enough, because the slot can be reopened without the
    /// target.
    fn can_move(&self, from: Group, to: Group, stage: MoveStage) -> bool {
        let holds =
            |group: Group| self.links.get(&group).is_some_and(|link| self.now_ms < link.until_ms);
        holds(from) && (holds(to) || stage == MoveStage::Closing)
    }

    /// Whether a slot move that has not started yet must wait, with its slots open, for a running
    /// or higher-priority move whose target is its source, or whose source is its target. MIGRATE
    /// blocks the node that runs it, so nodes that send each other keys would deadlock until one
    /// times out.
    pub(super) fn waits_for_others(&self, from: Group, to: Group, stage: MoveStage) -> bool {
        let is_first = |other: (Group, Group), under_way| under_way || other < (from, to);
        stage == MoveStage::Leaving
            && self.moves.iter().any(|&(source, target, stage)| {
                (source == to || target == from)
                    && is_first((source, target), stage > MoveStage::Leaving)
                    && self.can_move(source, target, stage)
            })
    }

    pub(super) fn note_moves(&mut self) {
        let moves = self.table.iter().filter_map(|(_, record)| match record.place {
            Location::Between { stage, from, to } => Some((from, to, stage)),
            Location::At(_) => None,
        });
        self.moves = moves.collect();
    }

    pub(super) fn advance_moves(&mut self) {
        let links = self.links.iter().filter(|(_, link)| link.is_mover);
        let groups: BTreeSet<Group> = links.map(|(group, _)| *group).collect();
        self.movers.retain(|group, _| groups.contains(group));
        for group in groups {
            let mut mover = self.movers.remove(&group).unwrap_or_default();
            self.advance_mover(group, &mut mover);
            self.movers.insert(group, mover);
        }
    }

    fn advance_mover(&mut self, from: Group, mover: &mut Mover) {
        if mover.limit_ms.is_some_and(|limit_ms| self.now_ms >= limit_ms) {
            if (mover.failed_closings + 1).is_power_of_two() {
                self.warn_of_reopening(from, mover);
            }
            // Reopen the slots, whichever step is pending. If that was the last step and it has
            // succeeded, this change fails its epoch check.
            mover.plan = [MoveStep::Advance(MoveStage::Leaving)].into();
            mover.asked = None;
            mover.limit_ms = None;
            mover.wake_ms = 0;
        }
        if mover.asked.is_some() {
            return;
        }
        let mut moves = self.moves.iter();
        if moves.any(|&(source, to, stage)| {
            source == from && stage == MoveStage::Reversing && self.can_move(from, to, stage)
        }) {
            // Clients are waiting for the reversing slots, and the current batch may be stuck.
            if mover.batch.as_ref().is_some_and(|batch| !batch.is_closed()) {
                mover.begin_again();
            }
            mover.wake_ms = mover.wake_ms.min(self.now_ms + RETRY_MS);
        }
        if let Some(batch) = &mut mover.batch {
            // Drop slots whose move was cancelled, or advanced by another proxy.
            batch.slots.retain(|slot, record| self.table.get(*slot) == Some(*record));
            if batch.slots.is_empty() {
                mover.begin_again();
            }
        }
        if self.now_ms < mover.wake_ms {
            return;
        }
        if mover.plan.is_empty() {
            let batch = self.next_batch(from);
            mover.is_idle = batch.is_none();
            let Some(batch) = batch else { return };
            let life = self.links.get(&batch.to).map_or("", |link| &link.known.life);
            let round_trip_ms = self.round_trip_ms(&batch);
            mover.plan(batch, life, round_trip_ms, self.now_ms);
            #[cfg(test)]
            mover.plan.retain(|step| match self.fault {
                Some(InjectedBug::WaitsForNobody) => {
                    !matches!(step, MoveStep::Survey(_) | MoveStep::Sweep(_))
                }
                Some(InjectedBug::EndsNoConnections) => !matches!(step, MoveStep::Sweep(_)),
                Some(InjectedBug::LeavesTargetsUnclean) => !matches!(step, MoveStep::Clean { .. }),
                _ => true,
            });
        }
        self.take_step(from, mover);
    }

    /// Returns the round trip to the slower of a batch's two groups.
    fn round_trip_ms(&self, batch: &Batch) -> u64 {
        let links = [batch.from, batch.to].map(|group| self.links.get(&group));
        links.into_iter().flatten().map(|link| link.round_trip_ms).max().unwrap_or(0)
    }

    fn warn_of_reopening(&mut self, from: Group, mover: &Mover) {
        let Some(batch) = &mover.batch else { return };
        let cause = match (&mover.trouble, mover.plan.front()) {
            (Some(trouble), _) => trouble.as_str(),
            (None, Some(MoveStep::Survey(_))) => "not every proxy has confirmed it",
            (None, _) => "a group has not answered",
        };
        let text = format!(
            "Slots of group {from} did not close in time to move to group {}: {cause}, with a round \
             trip of {} ms. They serve clients until the next attempt",
            batch.to,
            self.round_trip_ms(batch)
        );
        self.out.actions.push_back(Action::Warn(text));
    }

    /// Selects the next batch of slots to move away from the backend group, if any. Moves in later
    /// stages come first, because clients wait for them.
    fn next_batch(&self, group: Group) -> Option<Batch> {
        let moves = self.table.iter().filter_map(|(slot, record)| match record.place {
            Location::Between { stage, from, to } if from == group => {
                Some((stage, to, slot, record))
            }
            _ => None,
        });
        let moves = moves.filter(|(stage, to, ..)| {
            self.can_move(group, *to, *stage) && !self.waits_for_others(group, *to, *stage)
        });
        let moves: Vec<_> = moves.collect();
        let (stage, to) = moves.iter().map(|(stage, to, ..)| (*stage, *to)).max()?;
        let slots =
            moves.iter().filter(|(own_stage, target, ..)| *own_stage == stage && *target == to);
        let slots = slots.map(|(_, _, slot, record)| (*slot, *record)).collect();
        Some(Batch { stage, from: group, to, slots })
    }
}

#[test]
fn the_time_to_close_follows_the_round_trip_after_a_failure() {
    let limit_ms = |failed_closings, round_trip_ms| {
        let [from, to] = [0, 1].map(|number| Group::new(number).unwrap());
        let batch = Batch { stage: MoveStage::Closing, from, to, slots: BTreeMap::new() };
        let mut mover = Mover { failed_closings, ..Mover::default() };
        mover.plan(batch, "", round_trip_ms, 0);
        mover.limit_ms.unwrap()
    };
    assert_eq!([limit_ms(0, 400), limit_ms(1, 1)], [CLOSING_MS_MAX; 2]);
    assert_eq!([limit_ms(1, 400), limit_ms(1, 4000)], [4800, LEASE_MS]);
}
