//! Keeps the node below `maxmemory` by moving values to the tier.
//!
//! A worker whose memory has grown demotes values, as a task, until the node is a **margin** below
//! its limit.
//!
//! For the memory's sake, keys are evicted or writes refused only if the tier is full, or the keys
//! themselves fill the memory. Evicting a cold key frees so little that any other cause, such as
//! the replies to slow clients, would empty the node. A tier that fails or stays blocked is no
//! reason to delete keys either; see [`super::backpressure`].
//!
//! Unlike eviction, this also runs on replicas, during loads and while writes are paused. Only one
//! worker can reach the databases that it is **staging** for a load or an import, so the others
//! rely on it when they have found nothing themselves.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::maintenance::demotion::{Demoter, Demotion, DemotionPass};
use ringfort_net::clock::monotonic_us;
use ringfort_server::Scheduler;
use ringfort_server::tasks::next_iteration;
use ringfort_store::{Database, thread_dataset_bytes};
use ringfort_tier::Room;

use super::WorkerTier;
use super::backpressure::MemorySum;
use super::eager::EagerPace;
use crate::ledger::Ledger;
use crate::node::Node;
use crate::worker::{Worker, WorkerHandle};

/// The margin is this fraction of `maxmemory`, up to [`MARGIN_BYTES_MAX`].
const MARGIN_FRACTION: u64 = 64;
const MARGIN_BYTES_MAX: u64 = 16 << 20;

/// A worker adds up the node's memory again when its own has grown by this much.
const GROWTH_BYTES: isize = 16 << 10;

/// The time for demotion in one event loop iteration. Clients wait for it.
const SLICE_US: u64 = 100;

/// The most that is demoted between two checks of the clock and of the tier's room.
const STEP_BYTES_MAX: u64 = 128 << 10;

/// After a pass that found nothing, the next one starts at the latest after this many times its
/// duration, but not before [`REST_US_MIN`] for that reason.
const REST_FACTOR: u64 = 100;
const REST_US_MIN: u64 = 100_000;

/// The keys fill the memory if they take this percentage of it, with the values that cannot move.
const FILLED_PERCENT: u64 = 75;

#[derive(Default)]
pub(super) struct DemotionState {
    demoter: Demoter,
    has_task: bool,
    /// Whether this worker counts among the tier's staging workers.
    is_staging: bool,
    /// The worker's memory at the last sum, or its lowest since then.
    summed_bytes: isize,
    /// The time that the current pass has taken.
    pass_us: u64,
    eager: EagerPace,
    /// Set while nothing is left to demote.
    rest: Option<Rest>,
}

/// The pause after a pass that found nothing. It ends at `until_us`, or when `bytes_left` is used
/// up.
struct Rest {
    until_us: u64,
    /// The bytes that the worker may add before they are worth a pass.
    bytes_left: u64,
    /// Whether the keys fill the memory.
    is_filled: bool,
}

impl DemotionState {
    fn note_added(&mut self, bytes: u64) {
        if let Some(rest) = &mut self.rest {
            rest.bytes_left = rest.bytes_left.saturating_sub(bytes);
        }
        self.rest.take_if(|rest| rest.bytes_left == 0 || rest.until_us <= monotonic_us());
    }
}

/// The task's next step after a time slice.
pub(super) enum Next {
    Continue,
    Wait,
    End,
}

impl WorkerTier {
    /// Whether another worker may have values to demote that this one cannot reach.
    fn is_staged_elsewhere(&self) -> bool {
        self.shared.staging_workers().load(Relaxed) > usize::from(self.demotion.is_staging)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.shared.tier().room() == Room::Full
    }

    /// Whether the last pass has found nothing to demote.
    pub(super) fn is_resting(&self) -> bool {
        self.demotion.rest.is_some() && !self.is_staged_elsewhere()
    }

    pub(crate) fn can_demote(&self) -> bool {
        !self.is_resting() && !self.is_full()
    }

    fn prevents_eviction(&self) -> bool {
        let is_filled = self.demotion.rest.as_ref().is_some_and(|rest| rest.is_filled);
        (!is_filled || self.is_staged_elsewhere()) && !self.is_full()
    }

    /// Returns the next step after a pass of an [eager](super::eager) tier, or `None` if memory is
    /// short, so that the usual rules decide.
    fn end_eager_pass(&mut self, pass: DemotionPass, pass_us: u64) -> Option<Next> {
        self.demotion.eager.note_pass(pass, pass_us);
        if pass.demoted_keys > 0 {
            self.shared.tier().seal();
            return Some(Next::Continue);
        }
        (!self.is_behind()).then_some(Next::End)
    }

    /// Tells the other workers whether this one, which `has_staged` databases or not, demotes
    /// there.
    fn publish_staging(&mut self, has_staged: bool) {
        let state = &mut self.demotion;
        let is_staging = has_staged && state.rest.is_none();
        match (std::mem::replace(&mut state.is_staging, is_staging), is_staging) {
            (false, true) => _ = self.shared.staging_workers().fetch_add(1, Relaxed),
            (true, false) => _ = self.shared.staging_workers().fetch_sub(1, Relaxed),
            _ => {}
        }
    }
}

impl<N: Node> Worker<N> {
    /// Whether the node has a tier, and `maxmemory-policy` does not apply for now.
    #[inline]
    pub(crate) fn does_tier_prevent_eviction(&self) -> bool {
        self.tier().is_some_and(WorkerTier::prevents_eviction)
    }

    /// Notes that eviction has made room for `bytes` of new data, which may be movable. That can
    /// end eviction until the next pass, so the node must be within its limit.
    pub(crate) fn note_room_made(&mut self, bytes: isize) {
        if let Some(tier) = self.tier_mut() {
            tier.demotion.note_added(bytes.max(0) as u64);
        }
    }

    /// Returns a number that grows with the data that this worker adds. Another worker may have
    /// allocated the values that this one stages, so they are added even if that counts some twice.
    fn growing_bytes(&mut self) -> isize {
        let staged = self.node_mut().staged_databases().map(|database| database.memory_bytes());
        staged.sum::<usize>() as isize + thread_dataset_bytes()
    }

    pub(super) fn demote_if_grown(&mut self, has_written: bool) {
        let own_bytes = self.growing_bytes();
        let is_eager = self.settings().tier.is_eager;
        // The worker that reads an RDB must pause in time, although others store the keys.
        let is_staged_elsewhere = self.own_tier().is_staged_elsewhere();
        let state = &mut self.own_tier().demotion;
        state.summed_bytes = state.summed_bytes.min(own_bytes);
        let has_changed = is_eager && has_written;
        if own_bytes - state.summed_bytes >= GROWTH_BYTES || has_changed || is_staged_elsewhere {
            self.demote_if_due();
        }
    }

    /// Starts to demote values if the node is near its limit.
    pub(crate) fn demote_if_due(&mut self) {
        let is_due = self.bytes_to_demote() > 0;
        let state = &mut self.own_tier().demotion;
        if is_due && !std::mem::replace(&mut state.has_task, true) {
            self.spawn(demote(self.task_handle()));
        }
    }

    /// Wakes the workers whose demotion waits for the stripes that a unit has just unlocked.
    pub(crate) fn resume_demotion(&self) {
        if let Some(tier) = self.tier() {
            tier.shared.progress.raise();
        }
    }

    pub(crate) fn margin_bytes(&self) -> u64 {
        (self.settings().maxmemory / MARGIN_FRACTION).min(MARGIN_BYTES_MAX)
    }

    fn memory_sum(&self, ledger: &Ledger) -> MemorySum {
        let limit_bytes = self.settings().maxmemory;
        MemorySum {
            counted_bytes: ledger.counted_bytes(),
            limit_bytes: if limit_bytes == 0 { u64::MAX } else { limit_bytes },
            margin_bytes: self.margin_bytes(),
        }
    }

    /// Adds up the node's memory, and returns how much this worker should demote.
    fn bytes_to_demote(&mut self) -> u64 {
        let ledger = self.ledger();
        let sum = self.memory_sum(&ledger);
        if sum.counted_bytes <= sum.limit_bytes {
            // The values that reads load from now on must not count as those of the last write.
            self.note_ledger(ledger);
        }
        let own_bytes = self.growing_bytes();
        let has_staged = self.node_mut().staged_databases().next().is_some();
        let is_eager = self.settings().tier.is_eager;
        let tier = self.own_tier();
        let state = &mut tier.demotion;
        state.note_added((own_bytes - state.summed_bytes).max(0) as u64);
        state.summed_bytes = own_bytes;
        let wants_all = is_eager && state.eager.is_pass_due();
        let excess_bytes = if wants_all { u64::MAX } else { sum.excess_bytes() };
        tier.publish_staging(has_staged);
        let can_demote = excess_bytes > 0 && tier.can_demote();
        tier.backpressure.note_sum(sum, can_demote, tier.shared.tier());
        if can_demote { excess_bytes } else { 0 }
    }

    fn demote_for_one_slice(&mut self) -> Next {
        let started_us = monotonic_us();
        let shared = Arc::clone(&self.own_tier().shared);
        let mut wanted_bytes = self.bytes_to_demote();
        let next = loop {
            if wanted_bytes == 0 {
                break Next::End;
            }
            if self.own_tier().demotion.rest.is_some() || shared.tier().room() != Room::Free {
                break Next::Wait;
            }
            let step_began_us = monotonic_us();
            let (freed_bytes, ended_pass) = self.demote_some(wanted_bytes.min(STEP_BYTES_MAX));
            let now_us = monotonic_us();
            self.own_tier().demotion.pass_us += now_us - step_began_us;
            if let Some(next) = ended_pass.and_then(|pass| self.end_pass(pass)) {
                break next;
            }
            wanted_bytes = wanted_bytes.saturating_sub(freed_bytes);
            if wanted_bytes == 0 || now_us - started_us >= SLICE_US {
                break Next::Continue;
            }
        };
        shared.start_writing(false);
        self.collect_if_due(false);
        next
    }

    /// Returns the bytes that it has freed, and the pass that has ended.
    fn demote_some(&mut self, bytes_max: u64) -> (u64, Option<DemotionPass>) {
        let shared = Arc::clone(&self.own_tier().shared);
        let settings = self.settings().tier.clone();
        let now = self.now().wall_ms;
        let mut demoter = std::mem::take(&mut self.own_tier().demotion.demoter);
        let mut worker = self.guard();
        let (node, _, keyspace) = worker.parts();
        let mut databases: Vec<&mut Database> = keyspace.databases.iter_mut().collect();
        databases.extend(node.staged_databases());
        let demotion = Demotion {
            tier: shared.tier(),
            sizes: settings.value_sizes,
            is_eager: settings.is_eager,
            settings: &keyspace.settings,
            now,
        };
        let demoted = demoter.step(&mut databases, &demotion, bytes_max as usize);
        drop(worker);
        if let Some(threshold) = demoted.threshold {
            shared.set_threshold(threshold);
        }
        shared.note_demoted(demoted.bytes as u64);
        let tier = self.own_tier();
        tier.demotion.demoter = demoter;
        tier.reads.count(|counters| counters.demotions += demoted.keys as u64);
        (demoted.bytes as u64, demoted.ended_pass)
    }

    /// Returns the node's data that cannot move to the tier, after a pass that has found no other.
    fn fixed_bytes(&mut self, pass: DemotionPass) -> u64 {
        if !pass.is_partial && self.node_mut().staged_databases().next().is_some() {
            // The pass lacks what the other workers stage.
            let ledger = self.ledger();
            return ledger.keys + ledger.indexes;
        }
        pass.unmovable.total_bytes() as u64 + N::index_bytes(self).max(0) as u64
    }

    /// Returns the task's next step, unless it begins the next pass at once.
    fn end_pass(&mut self, pass: DemotionPass) -> Option<Next> {
        let pass_us = std::mem::take(&mut self.own_tier().demotion.pass_us);
        // A rest would let writers continue. Scripts that each lock all keys while they load a value
        // could then keep every pass out, and bring the whole tier into memory. A load must rest,
        // because it waits for room while it holds the locks.
        let was_locked_out = pass.is_partial && pass.visited_keys == 0;
        if was_locked_out && self.own_tier().is_behind() && !N::is_data_partial(self) {
            return Some(Next::Wait);
        }
        self.own_tier().shared.set_unmovable(pass.unmovable);
        if self.settings().tier.is_eager
            && let Some(next) = self.own_tier().end_eager_pass(pass, pass_us)
        {
            return Some(next);
        }
        let margin_bytes = self.margin_bytes();
        if pass.demoted_keys > 0 && pass.movable_bytes as u64 >= margin_bytes / 2 {
            return None;
        }
        let rest = Rest {
            until_us: monotonic_us() + (REST_FACTOR * pass_us).max(REST_US_MIN),
            bytes_left: (margin_bytes / self.workers() as u64).max(1),
            is_filled: fills_memory(self.fixed_bytes(pass), self.settings().maxmemory),
        };
        self.own_tier().demotion.rest = Some(rest);
        self.evict_if_over_memory();
        Some(Next::Continue)
    }
}

/// Whether so much memory cannot move that `maxmemory-policy` applies.
pub(super) fn fills_memory(unmovable_bytes: u64, maxmemory: u64) -> bool {
    unmovable_bytes >= maxmemory / 100 * FILLED_PERCENT
}

async fn demote<N: Node>(worker: WorkerHandle<N>) {
    let signal = worker.borrow_mut().own_tier().shared.progress.clone();
    loop {
        let progress = signal.next();
        let next = worker.borrow_mut().demote_for_one_slice();
        match next {
            Next::Continue => {
                signal.raise();
                next_iteration().await
            }
            Next::Wait => progress.await,
            Next::End => break,
        }
    }
    worker.borrow_mut().own_tier().demotion.has_task = false;
}
