//! A worker's periodic work: active expiry, eviction, incremental freeing and statistics.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::keyspace::guards::ParkedRef;
use ringfort_core::maintenance::active_expiry;
use ringfort_resp::slot::STRIPES;
use ringfort_store::{DetachedTables, epoch};

use crate::allowance::Allowance;
use crate::background::{self, BackgroundWork};
use crate::ledger::Ledger;
use crate::node::Node;
use crate::worker::Worker;

/// Background work that a worker has yet to finish: active expiry, eviction and freeing flushed
/// tables.
#[derive(Default)]
pub struct CronState {
    /// Active expiry used up its time slice while expired keys remained.
    pub expiry_unfinished: bool,
    /// For each flush, the key tables that are being freed incrementally.
    pub detached: Vec<Vec<DetachedTables>>,
    /// Whether to compare the memory with `maxmemory` at the end of this iteration.
    eviction_is_due: bool,
    /// The smallest number of bytes by which the node was still over `maxmemory` when an eviction
    /// time slice of this worker ended. `None` again once the node is under its limit. Writes evict
    /// for longer while the excess is above this.
    pub unevicted_bytes: Option<u64>,
    pub(crate) allowance: Allowance,
    /// The last sum of the node's memory, until the node has been told.
    pub(crate) unreported_memory: Option<Ledger>,
    /// The least memory that the accounts which reads can raise have had since this worker's last
    /// write. Eviction counts them at that value.
    pub(crate) reader_bytes_at_write: u64,
    next_ticket_stripe: usize,
}

/// The number of entries that active expiry examines between clock readings.
const EXPIRY_STEP_ENTRIES: usize = 400;

/// The time slice of one active expiry run, in microseconds.
const EXPIRY_SLICE_US: u64 = 1_000;

/// The number of entries of a flushed table that are freed per event loop iteration.
const FREED_PER_ITERATION: usize = 2_000;

impl CronState {
    /// Has keys evicted at the end of this iteration, if the node is over `maxmemory` by then.
    #[inline]
    pub(crate) fn request_eviction(&mut self) {
        self.eviction_is_due = true;
    }

    /// Returns whether eviction is due or flushed tables remain to be freed, so that the event loop
    /// must not sleep.
    pub fn has_work(&self) -> bool {
        self.eviction_is_due || !self.detached.is_empty()
    }
}

impl<N: Node> Worker<N> {
    /// Continues unfinished expiry, eviction and freeing of flushed
    /// tables. Runs in every event loop iteration.
    #[inline]
    pub(crate) fn run_cron(&mut self) {
        if !self.cron().detached.is_empty() {
            self.free_detached();
        }
        if self.cron().expiry_unfinished {
            self.run_active_expiry(None);
        }
        if std::mem::take(&mut self.cron_mut().eviction_is_due) {
            self.evict_after_writes();
            self.defragment_after_evictions();
        }
    }

    /// Runs the timer-driven work: expiry, eviction, defragmentation and statistics.
    pub(crate) fn run_periodic_cron(&mut self) {
        self.review_lock_queue();
        self.report_conflicts();
        self.report_uncertain_float();
        self.run_active_expiry(None);
        epoch::collect();
        if self.server().id() == 0 {
            self.measure_slow_accounts();
        }
        self.maintain_tier();
        self.evict_if_over_memory();
        self.shared().raise_memory_peak(self.memory_bytes() as i64, self.server().now().wall_ms);
        // This releases libraries that have been deleted since the last FCALL.
        self.functions();
        self.scripts_mut().collect_if_idle();
        self.defragment_if_due();
        if self.server().id() == 0 {
            self.free_deleted_libraries();
            self.expire_tickets();
        }
        self.keyspace_mut().databases.iter_mut().for_each(|database| database.measure());
        let counters = &self.shared().workers[self.server().id()];
        counters.keys.store(self.keyspace().len() as u64, Relaxed);
        counters.changes.store(self.keyspace().stats.dirty, Relaxed);
    }

    /// Warns only once, because an application that makes such a write repeats it.
    fn report_uncertain_float(&mut self) {
        if std::mem::take(&mut self.keyspace_mut().has_uncertain_float)
            && !self.shared().has_reported_uncertain_float.swap(true, Relaxed)
        {
            ringfort_server::warning!(
                "A JSON.NUMINCRBY, JSON.NUMMULTBY or JSON.NUMPOWBY from the primary or the AOF may \
                 have changed a float in an array. Redis can round such a result to 16 or 32 bits \
                 and Ringfort does not, so their copies may differ. Use JSON.SET for these \
                 elements while Redis is the primary. This is logged only once"
            );
        }
    }

    /// Drops the abandoned RESTORE tickets of one stripe, another one each time.
    fn expire_tickets(&mut self) {
        let stripe = self.cron().next_ticket_stripe;
        self.cron_mut().next_ticket_stripe = (stripe + 1) % STRIPES;
        self.keyspace().followers.expire_tickets(stripe, self.server().now().wall_ms);
    }

    /// Removes expired keys for at most one time slice, from the free stripes and those of
    /// `parked_ref`.
    fn run_active_expiry(&mut self, parked_ref: Option<&ParkedRef>) {
        let is_backlogged = self.pubsub().are_events_backlogged();
        self.cron_mut().expiry_unfinished = is_backlogged;
        // An AOF that is being loaded may still contain commands for keys that have since expired.
        let rests = self.keyspace().settings.writes_held || N::is_data_partial(self);
        if !self.keyspace().settings.active_expire || rests || is_backlogged {
            return;
        }
        let from = ringfort_net::clock::monotonic_us();
        loop {
            let now = self.expiry_horizon_ms();
            let step = background::step(self, parked_ref, |worker| {
                active_expiry::step(worker.keyspace_mut(), now, EXPIRY_STEP_ENTRIES)
            });
            if step.finished_pass {
                self.load_expiring_hashes(parked_ref, now);
                break;
            }
            if ringfort_net::clock::monotonic_us() - from > EXPIRY_SLICE_US {
                self.keyspace_mut().stats.expired_time_cap_reached += 1;
                self.cron_mut().expiry_unfinished = true;
                break;
            }
        }
        let took_us = ringfort_net::clock::monotonic_us() - from;
        self.keyspace_mut().stats.expire_cycle_cpu_us += took_us;
        self.server_mut().note_latency("expire-cycle", took_us);
        background::queue_for_missed_stripes(self, BackgroundWork::Expiry, |worker, parked_ref| {
            worker.run_active_expiry(Some(parked_ref));
        });
        self.publish_key_events();
    }

    /// Frees the tables of flushed databases in steps, over the next iterations.
    pub fn free_later(&mut self, tables: impl IntoIterator<Item = DetachedTables>) {
        self.shared().fill.note_freed();
        self.cron_mut().detached.push(tables.into_iter().collect());
    }

    /// Returns how many of the tables given to [`Worker::free_later`] are not freed yet.
    pub fn tables_to_free(&self) -> usize {
        self.cron().detached.iter().map(Vec::len).sum()
    }

    /// Frees a part of each flush, so that freeing keeps pace with any number of them.
    fn free_detached(&mut self) {
        self.cron_mut().detached.retain_mut(|tables| {
            while tables.pop_if(|last| !last.drop_some(FREED_PER_ITERATION)).is_some() {}
            !tables.is_empty()
        });
    }
}
