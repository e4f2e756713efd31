//! Names the keys whose values cannot be read, so that an operator can delete them.
//!
//! A damaged record cannot tell its key. So after a failed read, a task scans the key space for the
//! entries in that segment, and reads each one. That also finds the neighbours that are damaged.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_resp::slot::STRIPE_SLOTS;
use ringfort_server::Scheduler;
use ringfort_server::tasks::Steps;
use ringfort_store::Cursor;
use ringfort_store::number_set::NumberSet;

use super::read_ahead::ReadAhead;
use crate::conflicts::Requester;
use crate::locks::lock_for;
use crate::node::Node;
use crate::worker::{Worker, WorkerHandle};

/// The entries that are examined under one lock.
const STEP_ENTRIES: usize = 256;

/// A search ends when it has named this many keys.
const NAMED_KEYS_MAX: usize = 1000;

/// A segment is searched again after this time, if reads still fail there.
const REPEAT_MS: u64 = 600_000;

#[derive(Default)]
pub(super) struct DamageSearch {
    is_running: bool,
    /// When each segment was last searched.
    searched_ms: BTreeMap<u64, u64>,
}

impl<N: Node> Worker<N> {
    /// Starts a search if reads have failed in further segments. Runs periodically.
    pub(super) fn search_for_damage(&mut self) {
        let now_ms = self.now().mono_ms();
        let tier = self.own_tier();
        let search = &mut tier.damage_search;
        if search.is_running {
            return;
        }
        search.searched_ms.retain(|_, searched_ms| now_ms < *searched_ms + REPEAT_MS);
        let mut segments = tier.reads.take_failed_segments();
        segments.retain(|segment| !search.searched_ms.contains_key(segment));
        if segments.is_empty() {
            return;
        }
        search.searched_ms.extend(segments.iter().map(|segment| (*segment, now_ms)));
        search.is_running = true;
        let handle = self.task_handle();
        self.spawn(async move {
            name_damaged_keys(&handle, &segments).await;
            handle.borrow_mut().own_tier().damage_search.is_running = false;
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

async fn name_damaged_keys<N: Node>(worker: &WorkerHandle<N>, segments: &BTreeSet<u64>) {
    let mut suspects = ReadAhead::new(&worker.borrow_mut().own_tier().reads);
    let mut named_keys = 0;
    let mut steps = Steps::begin();
    let stripes = worker.borrow().filled_stripes();
    for (database, stripe) in stripes {
        let slots = stripe * STRIPE_SLOTS..(stripe + 1) * STRIPE_SLOTS;
        let mut cursor = Cursor::START;
        while cursor < Cursor::at_slot(slots.end) {
            let locked = lock_for(worker, NumberSet::of(stripe), Requester::Scan).await;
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
                    key.escape_ascii()
                );
                named_keys += 1;
                if named_keys == NAMED_KEYS_MAX {
                    return ringfort_server::warning!("The tier may have more unreadable values");
                }
            }
            steps.next().await;
        }
    }
}
