//! A HOTKEYS session: its options, each worker's counts, and their sum.
//!
//! The workers share the [`HotKeySession`]. Each owns its [`HotKeyCounts`].

use std::sync::{Arc, OnceLock};

use ringfort_cluster::slots::SlotSet;
use ringfort_commands::table::Command;
use ringfort_net::clock::{monotonic_us, wall_clock_ms};
use ringfort_resp::slot::slot_of;
use ringfort_server::process::{CpuTimes, cpu_times};
use ringfort_server::tasks::on_all_workers;
use ringfort_server::{CommandCost, lock};

use super::top_keys::{TopKeys, merge};
use crate::worker::{Worker, WorkerHandle};

/// The highest COUNT of HOTKEYS START.
pub const COUNT_MAX: usize = 64;

/// The arguments of HOTKEYS START.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotKeyOptions {
    pub tracks_cpu: bool,
    pub tracks_net: bool,
    /// The number of keys to report per metric.
    pub count: usize,
    /// `None` tracks until HOTKEYS STOP.
    pub duration_s: Option<u64>,
    /// One in this many commands is attributed to its keys.
    pub sample_ratio: u64,
    /// `None` selects all slots.
    pub slots: Option<SlotSet>,
}

pub struct HotKeySession {
    pub options: HotKeyOptions,
    pub started_unix_ms: i64,
    start: ClockReading,
    end: OnceLock<ClockReading>,
}

#[derive(Clone, Copy)]
struct ClockReading {
    mono_us: u64,
    /// The CPU time of the whole process.
    cpu: CpuTimes,
}

/// The cost of a group of commands with keys.
#[derive(Clone, Copy, Default)]
pub struct CostSum {
    pub cpu_ns: u64,
    /// The size of the requests and the replies.
    pub net_bytes: u64,
}

#[derive(Clone, Copy, Default)]
pub struct CostTotals {
    pub all_slots: CostSum,
    pub selected_slots: CostSum,
    /// The sampled commands of the selected slots, which are those attributed to keys.
    pub sampled: CostSum,
}

pub struct HotKeyCounts {
    session: Arc<HotKeySession>,
    totals: CostTotals,
    by_cpu_ns: TopKeys,
    by_net_bytes: TopKeys,
}

/// The results of a session so far. Keys are in descending order of their amounts.
pub struct HotKeyReport {
    pub session: Arc<HotKeySession>,
    pub totals: CostTotals,
    pub by_cpu_us: Vec<(Box<[u8]>, u64)>,
    pub by_net_bytes: Vec<(Box<[u8]>, u64)>,
}

impl HotKeySession {
    pub fn start(options: HotKeyOptions) -> HotKeySession {
        let (started_unix_ms, start) = (wall_clock_ms(), ClockReading::now());
        HotKeySession { options, started_unix_ms, start, end: OnceLock::new() }
    }

    /// Returns whether commands are being counted. Ends the session if its DURATION is over.
    pub fn is_active(&self) -> bool {
        let is_over = |seconds| monotonic_us() >= self.start.mono_us + seconds * 1_000_000;
        if self.options.duration_s.is_some_and(is_over) {
            self.stop();
        }
        self.end.get().is_none()
    }

    pub fn stop(&self) {
        self.end.get_or_init(ClockReading::now);
    }

    /// Returns the session's length in milliseconds, and the process's CPU time during it.
    pub fn elapsed(&self) -> (u64, CpuTimes) {
        let (start, end) = (self.start, self.end.get().copied().unwrap_or_else(ClockReading::now));
        let (user, system) = (end.cpu.user - start.cpu.user, end.cpu.system - start.cpu.system);
        (end.mono_us.saturating_sub(start.mono_us) / 1000, CpuTimes { user, system })
    }
}

impl ClockReading {
    fn now() -> ClockReading {
        ClockReading { mono_us: monotonic_us(), cpu: cpu_times(libc::RUSAGE_SELF) }
    }
}

impl CostSum {
    fn add(&mut self, other: CostSum) {
        self.cpu_ns += other.cpu_ns;
        self.net_bytes += other.net_bytes;
    }
}

impl HotKeyCounts {
    pub(super) fn new(session: Arc<HotKeySession>) -> HotKeyCounts {
        let (by_cpu_ns, by_net_bytes) = Default::default();
        HotKeyCounts { session, totals: CostTotals::default(), by_cpu_ns, by_net_bytes }
    }

    pub(super) fn session(&self) -> &HotKeySession {
        &self.session
    }

    pub(super) fn is_of(&self, session: &Arc<HotKeySession>) -> bool {
        Arc::ptr_eq(&self.session, session)
    }

    /// Divides a command's cost evenly among its keys. `random` decides whether it is sampled.
    pub(super) fn add_command(
        &mut self,
        command: &Command,
        cost: CommandCost,
        random: impl FnOnce() -> u64,
    ) {
        let options = &self.session.options;
        let Some(first) = command.keys().next().filter(|_| self.session.end.get().is_none()) else {
            return;
        };
        let cost = CostSum { cpu_ns: cost.ns, net_bytes: cost.request_bytes + cost.reply_bytes };
        self.totals.all_slots.add(cost);
        if options.slots.as_ref().is_some_and(|slots| !slots.contains(slot_of(first))) {
            return;
        }
        self.totals.selected_slots.add(cost);
        if !random().is_multiple_of(options.sample_ratio) {
            return;
        }
        self.totals.sampled.add(cost);
        let keys = command.keys().len() as u64;
        for key in command.keys() {
            if options.tracks_cpu {
                self.by_cpu_ns.add(key, cost.cpu_ns / keys);
            }
            if options.tracks_net {
                self.by_net_bytes.add(key, cost.net_bytes / keys);
            }
        }
    }
}

/// Adds up the counts of all workers. Returns `None` if there is no session.
pub async fn report(worker: &WorkerHandle) -> Option<HotKeyReport> {
    /// Any worker may run a key's commands, so the node's top keys need not be a worker's.
    const KEYS_PER_WORKER: usize = 4 * COUNT_MAX;
    let session = lock(&worker.borrow().node().shared.hot_keys).clone()?;
    let wanted = Arc::clone(&session);
    let copy = move |worker: &mut Worker| {
        let counts = worker.node().usage.hot_keys.as_ref().filter(|it| it.is_of(&wanted))?;
        let keys = [&counts.by_cpu_ns, &counts.by_net_bytes].map(|it| it.heaviest(KEYS_PER_WORKER));
        Some((counts.totals, keys))
    };
    let parts: Vec<_> = on_all_workers(worker, copy).await.into_iter().flatten().collect();
    let mut totals = CostTotals::default();
    for (part, _) in &parts {
        totals.all_slots.add(part.all_slots);
        totals.selected_slots.add(part.selected_slots);
        totals.sampled.add(part.sampled);
    }
    let count = session.options.count;
    let mut by_cpu_us = merge(parts.iter().flat_map(|(_, [by_cpu_ns, _])| by_cpu_ns), count);
    by_cpu_us.iter_mut().for_each(|(_, amount)| *amount /= 1000);
    let by_net_bytes = merge(parts.iter().flat_map(|(_, [_, by_net_bytes])| by_net_bytes), count);
    Some(HotKeyReport { session, totals, by_cpu_us, by_net_bytes })
}
