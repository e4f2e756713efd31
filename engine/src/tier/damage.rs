//! Names the keys whose values cannot be read, so that an operator can delete them.
//!
//! A damaged record cannot tell its key. So after a failed read, a task scans the key space for the
//! entries in that segment, and reads each one. That also finds the neighbours that are damaged.
//! Snapshots and the collector report each damaged segment that they walk over, so one failed
//! snapshot names the keys of all segments.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringfort_resp::slot::STRIPE_SLOTS;
use ringfort_server::tasks::Steps;
use ringfort_server::{Scheduler, lock};
use ringfort_store::Cursor;
use ringfort_store::number_set::NumberSet;

use super::SharedTier;
use super::read_ahead::ReadAhead;
use crate::conflicts::Requester;
use crate::locks::lock_for;
use crate::node::Node;
use crate::worker::{Worker, WorkerHandle};

/// The entries that are examined under one lock.
const STEP_ENTRIES: usize = 256;

/// A broken disk must not flood the log, so each period names at most this many keys.
const NAMED_KEYS_MAX: usize = 1000;
const PERIOD_MS: u64 = 600_000;

/// Longer keys are truncated in the log.
const NAME_BYTES_MAX: usize = 1024;

/// The node's state of the search.
#[derive(Default)]
pub(super) struct DamageSearch {
    is_running: bool,
    /// The segments in which reads have failed, until their search.
    failed: BTreeSet<u64>,
    period_end_ms: u64,
    /// The segments that have been searched in this period.
    searched: BTreeSet<u64>,
    named_keys: usize,
}

impl DamageSearch {
    /// Adds `failed` segments. Returns those to search now, if any.
    fn begin(&mut self, failed: BTreeSet<u64>, now_ms: u64) -> Option<BTreeSet<u64>> {
        if now_ms >= self.period_end_ms && !self.is_running {
            self.period_end_ms = now_ms + PERIOD_MS;
            self.searched.clear();
            self.named_keys = 0;
        }
        if self.named_keys >= NAMED_KEYS_MAX {
            return None;
        }
        self.failed.extend(failed.difference(&self.searched));
        if self.is_running || self.failed.is_empty() {
            return None;
        }
        self.is_running = true;
        self.searched.extend(&self.failed);
        Some(std::mem::take(&mut self.failed))
    }

    /// Counts a key that has been named. Returns whether more may follow.
    fn count_named(&mut self) -> bool {
        self.named_keys += 1;
        self.named_keys < NAMED_KEYS_MAX
    }
}

impl<N: Node> Worker<N> {
    /// Starts a search if reads have failed in further segments. Runs periodically.
    pub(super) fn search_for_damage(&mut self) {
        let now_ms = self.now().mono_ms();
        let tier = self.own_tier();
        let failed = tier.reads.take_failed_segments();
        let Some(segments) = lock(&tier.shared.damage_search).begin(failed, now_ms) else { return };
        let shared = Arc::clone(&tier.shared);
        let handle = self.task_handle();
        self.spawn(async move {
            name_damaged_keys(&handle, &shared, &segments).await;
            lock(&shared.damage_search).is_running = false;
        });
    }

    /// Returns each stripe that has keys, after its database's number.
    fn filled_stripes(&self) -> Vec<(usize, usize)> {
        let mut stripes = Vec::new();
        for (number, database) in self.keyspace().databases.iter().enumerate() {
            stripes.extend(database.stripe_lens(false).map(|(stripe, _)| (number, stripe)));
        }
        stripes
    }
}

async fn name_damaged_keys<N: Node>(
    worker: &WorkerHandle<N>,
    shared: &SharedTier,
    segments: &BTreeSet<u64>,
) {
    let mut suspects = ReadAhead::new(&worker.borrow_mut().own_tier().reads);

    let mut steps = Steps::begin();
    let stripes = worker.borrow().filled_stripes();
    for (database, stripe) in stripes {
        let slots = stripe * STRIPE_SLOTS..(stripe + 1) * STRIPE_SLOTS;
        let mut cursor = Cursor::START;
        while cursor < Cursor::at_slot(slots.end) {
            let locked = lock_for(worker, NumberSet::of(stripe), Requester::Maintenance).await;
            cursor = locked.use_once(worker, |worker| {
                let keys = &worker.keyspace().databases[database];
                keys.scan_slots(slots.clone(), cursor, STEP_ENTRIES, |entry| {
                    if let Some(extent) = entry.extent()
                        && segments.contains(&extent.id().segment())
                    {
                        suspects.push(entry.key().to_vec(), extent);
                    }
                })
            });
            while let Some((key, read)) = suspects.pop().await {
                if read.with_record(|_| Ok(())).is_ok() {
                    continue;
                }
                ringfort_server::warning!(
                    "The tier cannot read the value of \"{}\" in database {database}. Snapshots and \
                     migrations fail until that key is deleted or overwritten",
                    key[..key.len().min(NAME_BYTES_MAX)].escape_ascii()
                );
                if !lock(&shared.damage_search).count_named() {
                    return ringfort_server::warning!("The tier may have more unreadable values");
                }
            }
            steps.next().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_search_runs_at_a_time_and_repeats_no_segment() {
        let mut search = DamageSearch::default();
        assert_eq!(search.begin([1].into(), 0), Some([1].into()));
        assert_eq!(search.begin([1, 2].into(), 1), None);
        search.is_running = false;
        assert_eq!(search.begin([].into(), 2), Some([2].into()));
    }

    #[test]
    fn a_broken_disk_is_searched_again_only_in_the_next_period() {
        let mut search = DamageSearch::default();
        search.begin([1].into(), 0);
        while search.count_named() {}
        search.is_running = false;
        assert_eq!(search.begin([2].into(), PERIOD_MS - 1), None);
        assert_eq!(search.begin([1].into(), PERIOD_MS), Some([1].into()));
    }
}
