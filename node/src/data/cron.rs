//! What a core does by the clock: expiry in small slices, idle clients, the end of a pause, memory.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::maintenance::active_expiry;

use crate::data::core::Core;

/// When the core's periodic work is due, in microseconds of the monotonic clock.
#[derive(Default)]
pub struct CronState {
    /// Active expiry stopped at its budget with keys still due.
    pub expiry_unfinished: bool,
    /// Detached tables that are freed a little at a time.
    pub detached: Vec<ringfort_core::store::Detached>,
    /// The node may be over its memory: a command has taken more, the limit is another, or this core's last turn of evicting was not enough.
    pub eviction_is_due: bool,
    /// The lowest excess over `maxmemory` at which this worker's eviction has run out of time, since
    /// the node was last under its limit.
    pub unevicted_bytes: Option<u64>,
}

/// Entries looked at between two looks at the clock.
const EXPIRY_STEP_ENTRIES: usize = 400;

/// The share of a busy core that expiry may take: microseconds per turn, with turns this far apart at least.
const EXPIRY_SLICE_US: u64 = 1_000;

/// Entries freed per round of a table that was flushed.
const FREED_PER_ROUND: usize = 2_000;

impl CronState {
    /// Whether it wants another round at once.
    pub fn has_work(&self) -> bool {
        self.eviction_is_due || !self.detached.is_empty()
    }
}

impl Core {
    /// Called every round: signals, and what could not be finished in the last one.
    #[inline]
    pub fn run_cron(&mut self) {
        if self.server.id == 0
            && let Some(signal) = self.shared.signals.take()
        {
            self.signalled(signal);
        }
        if !self.cron.detached.is_empty() {
            self.free_detached();
        }
        if self.cron.expiry_unfinished {
            self.run_active_expiry();
        }
        if self.cron.eviction_is_due {
            self.evict_if_over_memory();
        }
    }

    /// Called by the clock.
    pub fn run_periodic_cron(&mut self) {
        self.run_active_expiry();
        self.evict_if_over_memory();
        self.run_replication_cron();
        self.shared.peak_memory_bytes.fetch_max(self.memory_bytes() as i64, Relaxed);
        self.sample_memory_use();
        self.defragment_if_due();
        self.shard.databases.iter_mut().for_each(|database| database.measure());
        let counters = &self.shared.shards[self.server.id];
        counters.keys.store(self.shard.len() as u64, Relaxed);
        counters.changes.store(self.shard.stats.dirty, Relaxed);
    }

    /// Removes keys whose time has passed, for a bounded time.
    fn run_active_expiry(&mut self) {
        self.cron.expiry_unfinished = false;
        // In an append-only file that is being loaded, commands may still come for keys that have expired since.
        let rests = self.server.pause.holds_writes() || self.is_data_partial();
        if !self.shard.settings.active_expire || rests {
            return;
        }
        let from = ringfort_net::clock::monotonic_us();
        loop {
            let step =
                active_expiry::step(&mut self.shard, self.server.now.wall_ms, EXPIRY_STEP_ENTRIES);
            self.end_unit();
            self.shard.stats.active_expired_keys += step.expired as u64;
            if step.finished_round {
                break;
            }
            if ringfort_net::clock::monotonic_us() - from > EXPIRY_SLICE_US {
                self.shard.stats.expired_time_cap_reached += 1;
                self.cron.expiry_unfinished = true;
                break;
            }
        }
        let took_us = ringfort_net::clock::monotonic_us() - from;
        self.shard.stats.expire_cycle_cpu_us += took_us;
        self.server.note_latency("expire-cycle", took_us);
        if !self.shard.events.list.is_empty() {
            self.publish_key_events();
        }
    }

    fn free_detached(&mut self) {
        if let Some(detached) = self.cron.detached.last_mut()
            && !detached.drop_some(FREED_PER_ROUND)
        {
            self.cron.detached.pop();
        }
    }
}
