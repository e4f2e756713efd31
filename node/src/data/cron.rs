//! What a core does by the clock: expiry in small slices, idle clients, the end of a pause, memory.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::error::Error;
use ringfort_core::keys::Caller;
use ringfort_core::shard::Policy;
use ringfort_core::{active_expiry, eviction};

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
}

/// Entries looked at between two looks at the clock.
const EXPIRY_STEP_ENTRIES: usize = 400;

/// The share of a busy core that expiry may take: microseconds per turn, with turns this far apart at least.
const EXPIRY_SLICE_US: u64 = 1_000;

/// Entries freed per round of a table that was flushed.
const FREED_PER_ROUND: usize = 2_000;

/// Keys evicted by one command before it goes on to be refused, and per round in the background.
const EVICTIONS_PER_STEP: usize = 64;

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

    fn evict_if_over_memory(&mut self) {
        self.cron.eviction_is_due = false;
        if self.settings.maxmemory > 0 && !self.is_data_partial() && self.is_over_memory() {
            self.evict_in_background();
        }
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

    // --- Memory ------------------------------------------------------------------------------------------

    /// A replica holds what its primary holds.
    fn leaves_memory_to_primary(&self) -> bool {
        self.shard.settings.is_replica && self.config.replication.replica_ignore_maxmemory
    }

    pub fn is_over_memory(&self) -> bool {
        self.counted_memory_bytes() > self.settings.maxmemory
    }

    /// [`Core::make_room`] for a command of `caller`. A primary's writes are never refused, but
    /// a replica with its own limit evicts for them.
    pub fn make_room_for(&mut self, caller: Caller) -> Result<(), Error> {
        if self.settings.maxmemory == 0 {
            return Ok(());
        }
        if !caller.is_primary {
            return self.make_room();
        }
        if self.may_evict_as_replica() {
            self.cron.eviction_is_due = true;
            let _ = self.make_room();
        }
        Ok(())
    }

    /// Evicts until the node is under its limit. Error: it is over it and nothing can go.
    ///
    /// Call this before locking stripes. Eviction unlocks every stripe that the worker holds, and
    /// logs its deletions at once, ahead of the writes of an unfinished transaction.
    pub fn make_room(&mut self) -> Result<(), Error> {
        debug_assert!(!self.is_inside, "eviction in the middle of a transaction");
        if !self.is_over_memory() || self.leaves_memory_to_primary() {
            return Ok(());
        }
        if self.shard.settings.maxmemory_policy == Policy::NoEviction {
            return Err(Error::OUT_OF_MEMORY);
        }
        if self.evict() { Ok(()) } else { Err(Error::OUT_OF_MEMORY) }
    }

    /// Evicts for a bounded time. `true`: the node is under its limit, or some keys went, or will when their blocks are free.
    fn evict(&mut self) -> bool {
        let is_replica = self.shard.settings.is_replica;
        if self.server.pause.holds_writes() || is_replica && !self.may_evict_as_replica() {
            return false;
        }
        let from = ringfort_net::clock::monotonic_us();
        let mut evicted = false;
        let may_write = loop {
            // One look decides: other cores take and free memory all the time.
            let excess = self.counted_memory_bytes().saturating_sub(self.settings.maxmemory);
            if excess == 0 {
                break true;
            }
            let now = self.server.now.wall_ms;
            let done =
                eviction::evict_some(&mut self.shard, now, EVICTIONS_PER_STEP, excess as usize);
            if is_replica && done.is_some() {
                self.note_replica_eviction();
            }
            self.end_unit();
            if done.is_none() {
                break evicted || eviction::has_victims(&self.shard) || !self.is_over_memory();
            }
            evicted = true;
            if ringfort_net::clock::monotonic_us() - from > self.settings.eviction_slice_us {
                self.cron.eviction_is_due = self.is_over_memory();
                break true;
            }
        };
        self.server.refresh_wall_clock();
        self.server.note_latency("eviction-cycle", ringfort_net::clock::monotonic_us() - from);
        if !self.shard.events.list.is_empty() {
            self.publish_key_events();
        }
        may_write
    }

    fn evict_in_background(&mut self) {
        if self.shard.settings.maxmemory_policy != Policy::NoEviction {
            self.evict();
        }
    }
}
