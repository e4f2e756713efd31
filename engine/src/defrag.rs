//! Decides when a worker runs a defragmentation pass ([`ringfort_core::maintenance::defrag`]), and
//! how fast.
//!
//! Each worker decides independently, based on the state of the shared heap, and scans its own
//! stripes.
//!
//! Writes of new sizes can scatter a full cache faster than a pass at its usual CPU percentage
//! compacts it. Near the resident size that the manual promises, passes are therefore **urgent**:
//! they follow each other at once, and take most of the worker's time.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::maintenance::defrag::{DefragPass, DefragStats};
use ringfort_heap::{Scope, Usage};
use ringfort_net::clock::monotonic_us;
use ringfort_server::Scheduler;
use ringfort_server::tasks::{next_iteration, sleep_us};

use crate::node::Node;
use crate::settings::DefragSettings;
use crate::worker::{Worker, WorkerHandle};

/// The units of defragmentation work between two clock readings. They take some tens of
/// microseconds.
const STEP_WORK: usize = 200;

/// The CPU percentage from which a time slice lasts all of `active-defrag-cycle-us`. A smaller
/// percentage gets shorter slices instead of longer pauses, so that it does not show in clients'
/// latency.
const FULL_SLICE_PERCENT: u64 = 20;

/// The minimum pause after a defragmentation pass. Freed pages need this long to return to the
/// kernel.
const PAUSE_MS_MIN: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 3_600_000;

/// Passes are urgent when this fraction of `maxmemory`, plus the bytes, is wasted on top of it.
const URGENT_FRACTION: usize = 20;
const URGENT_BYTES: usize = 4 << 20;

/// An urgent slice takes this many times as long as the clients had before it, up to the maximum.
const URGENT_FACTOR: u64 = 3;
const URGENT_SLICE_US_MAX: u64 = 20_000;

/// A worker that evicts checks the heap this often, because the periodic check may be too late.
const CHECK_MS: u64 = 10;
/// The waste counts as changed if it differs from that before the last pass by more than this
/// fraction.
const CHANGE_FRACTION: usize = 10;
/// An urgent pass is repeated if it has moved more than one allocation for this many that it has
/// left in place.
const MISSES_PER_HIT: u64 = 16;

/// One worker's running defragmentation pass, and when its next may start.
#[derive(Debug, Default)]
pub struct DefragSchedule {
    running: Option<Running>,
    last: Option<Finished>,
    checked_evictions: u64,
    checked_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Running {
    since_ms: u64,
    cpu_percent: u32,
    wasted_bytes: usize,
    /// The milliseconds to wait after this defragmentation pass before starting another.
    pause_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Finished {
    at_ms: u64,
    /// The bytes lost to fragmentation when the last finished defragmentation pass started.
    wasted_bytes: usize,
    pause_ms: u64,
}

impl DefragSchedule {
    /// Returns the percentage of the worker's time that the running defragmentation pass may use,
    /// or 0 if none is running.
    pub fn cpu_percent(&self) -> u32 {
        self.running.map_or(0, |running| running.cpu_percent)
    }

    pub fn running_ms(&self, now_ms: u64) -> u64 {
        self.running.map_or(0, |running| now_ms.saturating_sub(running.since_ms))
    }

    /// Requests a defragmentation pass that uses `cpu_percent` of the worker's time, given the
    /// `wasted_bytes` now lost to fragmentation. Returns whether a new pass starts now.
    ///
    /// Some fragmentation cannot be removed. While passes do not change the waste, the pause
    /// between them doubles, so an idle node stays idle.
    fn request(&mut self, cpu_percent: u32, wasted_bytes: usize, now_ms: u64) -> bool {
        if let Some(running) = &mut self.running {
            running.cpu_percent = running.cpu_percent.max(cpu_percent);
            return false;
        }
        let (waited_ms, pause_ms) = match self.last {
            None => (0, PAUSE_MS_MIN),
            Some(last)
                if wasted_bytes.abs_diff(last.wasted_bytes)
                    > last.wasted_bytes / CHANGE_FRACTION =>
            {
                (PAUSE_MS_MIN, PAUSE_MS_MIN)
            }
            Some(last) => (last.pause_ms, (2 * last.pause_ms).min(PAUSE_MS_MAX)),
        };
        if self.last.is_some_and(|last| now_ms < last.at_ms + waited_ms) {
            return false;
        }
        self.running = Some(Running { since_ms: now_ms, cpu_percent, wasted_bytes, pause_ms });
        true
    }

    fn finish(&mut self, now_ms: u64) {
        self.last = self.running.take().map(|Running { wasted_bytes, pause_ms, .. }| Finished {
            at_ms: now_ms,
            wasted_bytes,
            pause_ms,
        });
    }
}

/// The percentage of a worker's time that defragmentation should take. `None` if none is needed.
fn wanted_cpu_percent(
    settings: &DefragSettings,
    maxmemory: u64,
    heap: Usage,
    is_urgent: bool,
) -> Option<u32> {
    let percent = (heap.wasted_bytes() * 100 / heap.allocated_bytes.max(1)) as u64;
    let lower = u64::from(settings.threshold_lower);
    let upper = u64::from(settings.threshold_upper).max(lower + 1);
    if percent < lower && !is_urgent || (heap.wasted_bytes() as i64) < settings.ignore_bytes {
        return None;
    }
    let min = settings.cycle_min;
    let max = settings.cycle_max.max(min);
    // The container of a cache has little room above `maxmemory`.
    if maxmemory > 0 && heap.resident_bytes as u64 > maxmemory {
        return Some(max);
    }
    Some(min + (u64::from(max - min) * (percent.min(upper) - lower) / (upper - lower)) as u32)
}

/// Whether the resident memory is too far above `maxmemory`. `stuck_bytes` is the waste that passes
/// cannot remove.
fn is_urgent(maxmemory: usize, heap: Usage, stuck_bytes: usize) -> bool {
    let allowed_bytes = maxmemory / URGENT_FRACTION + URGENT_BYTES + stuck_bytes;
    maxmemory > 0 && heap.resident_bytes > heap.allocated_bytes.max(maxmemory) + allowed_bytes
}

/// The length of a time slice for a pass that may use `cpu_percent` of the worker's time.
fn slice_us(settings: &DefragSettings, cpu_percent: u64) -> u64 {
    u64::from(settings.slice_us) * cpu_percent.min(FULL_SLICE_PERCENT) / FULL_SLICE_PERCENT
}

impl<N: Node> Worker<N> {
    /// Starts a defragmentation pass if one is needed. Called periodically.
    pub(crate) fn defragment_if_due(&mut self) {
        if !self.may_defragment() {
            return;
        }
        let heap = ringfort_heap::usage();
        let now_ms = self.server().now().mono_ms();
        let maxmemory = self.settings().maxmemory;
        let is_urgent = self.is_defrag_urgent(heap);
        if is_urgent {
            self.defrag_mut().last = None;
        }
        let Some(percent) = wanted_cpu_percent(&self.settings().defrag, maxmemory, heap, is_urgent)
        else {
            return;
        };
        if !self.defrag_mut().request(percent, heap.wasted_bytes(), now_ms) {
            return;
        }
        self.spawn(run_pass(self.task_handle()));
        if self.id() == 0 {
            N::on_defragmentation(self);
        }
    }

    #[inline]
    pub(crate) fn defragment_after_evictions(&mut self) {
        let evictions = self.keyspace().stats.evicted_keys;
        let now_ms = self.server().now().mono_ms();
        let schedule = self.defrag_mut();
        if evictions != schedule.checked_evictions && now_ms >= schedule.checked_ms + CHECK_MS {
            schedule.checked_evictions = evictions;
            schedule.checked_ms = now_ms;
            if self.defrag().running.is_none() && self.is_defrag_urgent(ringfort_heap::usage()) {
                self.post_all(Self::defragment_if_due);
            }
        }
    }

    /// A page is free only when every worker has moved its keys away, so waste is stuck only if all
    /// have found that.
    fn is_defrag_urgent(&self, heap: Usage) -> bool {
        let workers = &self.shared().workers;
        workers[self.id()].stuck_bytes.fetch_min(heap.wasted_bytes(), Relaxed);
        let stuck_bytes = workers.iter().map(|worker| worker.stuck_bytes.load(Relaxed)).min();
        is_urgent(self.settings().maxmemory as usize, heap, stuck_bytes.unwrap_or(0))
    }

    /// Ends a pass. If defragmentation is still urgent, starts another, or else records that the
    /// remaining waste cannot be removed. `before` has the statistics from the start of the pass.
    fn end_defrag_pass(&mut self, before: DefragStats) {
        let now_ms = self.server().now().mono_ms();
        self.defrag_mut().finish(now_ms);
        if !self.is_defrag_urgent(ringfort_heap::usage()) {
            return;
        }
        // The pages that the pass has emptied would otherwise look like waste that it cannot
        // remove.
        ringfort_heap::schedule_all_pages();
        let is_purged = ringfort_server::memory::purge_for(URGENT_SLICE_US_MAX);
        let after = self.keyspace().stats.defrag;
        let moved = after.hits.saturating_sub(before.hits);
        if !is_purged || moved > after.misses.saturating_sub(before.misses) / MISSES_PER_HIT {
            return self.defragment_if_due();
        }
        let wasted_bytes = ringfort_heap::usage().wasted_bytes();
        self.shared().workers[self.id()].stuck_bytes.store(wasted_bytes, Relaxed);
    }

    fn may_defragment(&self) -> bool {
        self.settings().defrag.is_enabled && !N::is_data_partial(self)
    }

    /// Runs the defragmentation `pass` for one time slice. Returns the microseconds to sleep to
    /// stay within its CPU percentage, or `None` if the pass has ended.
    fn defragment_slice(&mut self, pass: &mut DefragPass, rested_us: u64) -> Option<u64> {
        let percent = u64::from(self.defrag().cpu_percent());
        let mut slice_us = slice_us(&self.settings().defrag, percent);
        let is_urgent =
            self.settings().maxmemory > 0 && self.is_defrag_urgent(ringfort_heap::usage());
        if is_urgent {
            slice_us = slice_us.max((URGENT_FACTOR * rested_us).min(URGENT_SLICE_US_MAX));
        }
        let started_us = monotonic_us();
        let mut has_more = self.may_defragment();
        while has_more {
            // The guard passes the values that have moved to the indexes.
            let mut worker = self.guard();
            has_more = Scope::compacting(|| pass.step(worker.keyspace_mut(), STEP_WORK));
            if monotonic_us() - started_us >= slice_us {
                break;
            }
        }
        let took_us = monotonic_us() - started_us;
        self.keyspace_mut().stats.defrag.cpu_us += took_us;
        self.server_mut().note_latency("active-defrag-cycle", took_us);
        has_more.then(|| if is_urgent { 0 } else { took_us * (100 - percent) / percent })
    }
}

async fn run_pass<N: Node>(worker: WorkerHandle<N>) {
    // Short passes that follow each other must not keep the worker from its clients.
    next_iteration().await;
    let mut pass = DefragPass::default();
    let before = worker.borrow().keyspace().stats.defrag;
    let mut rested_us = 0;
    loop {
        let Some(rest_us) = worker.borrow_mut().defragment_slice(&mut pass, rested_us) else {
            break;
        };
        let since_us = monotonic_us();
        sleep_us(&worker, rest_us).await;
        rested_us = (monotonic_us() - since_us).saturating_sub(rest_us);
    }
    worker.borrow_mut().end_defrag_pass(before);
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULTS: DefragSettings = DefragSettings {
        is_enabled: true,
        threshold_lower: 10,
        threshold_upper: 100,
        ignore_bytes: 6 << 20,
        cycle_min: 1,
        cycle_max: 25,
        slice_us: 500,
    };

    #[test]
    fn a_small_cpu_percentage_is_used_in_short_slices() {
        let slices = [1, 2, 10, 25, 99].map(|percent| slice_us(&DEFAULTS, percent));
        assert_eq!(slices, [25, 50, 250, 500, 500]);
    }

    #[test]
    fn cpu_percentage_grows_with_fragmentation() {
        const MB: usize = 1 << 20;
        let percent = |allocated: usize, resident: usize, maxmemory: usize| {
            let heap = Usage { allocated_bytes: allocated * MB, resident_bytes: resident * MB };
            wanted_cpu_percent(&DEFAULTS, (maxmemory * MB) as u64, heap, false)
        };
        assert_eq!(percent(1, 6, 0), None);
        assert_eq!(percent(1000, 1099, 0), None);
        assert_eq!(percent(1000, 1100, 0), Some(1));
        assert_eq!(percent(1000, 1550, 0), Some(13));
        assert_eq!(percent(1000, 5000, 0), Some(25));
        assert_eq!(percent(1000, 1100, 1000), Some(25));
    }

    #[test]
    fn only_removable_waste_above_the_limit_is_urgent() {
        const MB: usize = 1 << 20;
        let heap = |allocated: usize, resident: usize| Usage {
            allocated_bytes: allocated * MB,
            resident_bytes: resident * MB,
        };
        assert!(is_urgent(100 * MB, heap(100, 110), 0));
        assert!(!is_urgent(100 * MB, heap(100, 110), 5 * MB));
        assert!(!is_urgent(0, heap(100, 200), 0));
        assert!(!is_urgent(100 * MB, heap(10, 105), 0));
        assert!(!is_urgent(100 * MB, heap(150, 155), 0));
    }

    #[test]
    fn ineffective_passes_back_off_until_fragmentation_changes() {
        let mut schedule = DefragSchedule::default();
        let mut starts = Vec::new();
        for second in 0..100 {
            let wasted_bytes = if second < 98 { 1000 } else { 2000 };
            if schedule.request(5, wasted_bytes, second * 1000) {
                starts.push(second);
                assert!(!schedule.request(9, wasted_bytes, second * 1000));
                assert_eq!(schedule.cpu_percent(), 9);
                schedule.finish(second * 1000);
            }
        }
        assert_eq!(starts, [0, 1, 3, 7, 15, 31, 63, 98, 99]);
    }
}
