//! Empties the segments that are mostly garbage. One worker at a time does this, as a task.
//!
//! It reads a whole segment, looks up the key of each record, and appends the record again if the
//! key still refers to it. The segment's place is free once nothing else refers to it.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, select};
use ringfort_resp::slot::slot_of;
use ringfort_server::Scheduler;
use ringfort_server::tasks::{Steps, next_iteration, sleep_ms, task_on_worker};
use ringfort_store::Database;
use ringfort_store::number_set::NumberSet;
use ringfort_tier::{ExtentId, RecordContent, Records, Tier};

use crate::conflicts::Requester;
use crate::locks::lock_for;
use crate::node::Node;
use crate::worker::{Worker, WorkerHandle};

/// A script may hold a key for minutes. So after this many attempts to lock a record's key, the
/// record stays for a later collection.
const LOCK_ATTEMPTS_MAX: usize = 4;

/// How long the collector queues for a stripe that is locked as a whole. Writers may be waiting for
/// the collector, so it must not wait for a long script.
const STRIPE_WAIT_MS: u64 = 500;

impl<N: Node> Worker<N> {
    /// Starts the collector if the tier needs it. See [`Tier::wants_collection`].
    pub(super) fn collect_if_due(&mut self, is_retry: bool) {
        let shared = &self.own_tier().shared;
        if shared.tier().wants_collection(is_retry) && shared.begin_collecting() {
            self.spawn(collect(self.task_handle()));
        }
    }

    /// Appends a record again if its key refers to it. Returns `false` if the key is locked.
    fn relocate(&mut self, id: ExtentId, content: &RecordContent, tier: &Tier) -> bool {
        let keys = || std::iter::once(content.key);
        let Some(mut worker) = self.lock_keys(&stripe_of(content), keys) else { return false };
        relocate_in(worker.keyspace_mut().databases.iter_mut(), id, content, tier);
        true
    }

    /// Whether it is worth queueing for the stripe of a record that could not be relocated. That
    /// would only delay the stripe's other keys if a unit has locked just this one. A load holds
    /// all stripes until its end.
    fn should_queue_for(&mut self, content: &RecordContent) -> bool {
        !N::is_data_partial(self) && self.lock_keys(&stripe_of(content), std::iter::empty).is_none()
    }
}

async fn collect<N: Node>(worker: WorkerHandle<N>) {
    let shared = Arc::clone(&worker.borrow_mut().own_tier().shared);
    let reads = worker.borrow_mut().own_tier().reads.clone();
    let now_ms = || worker.borrow().now().mono_ms();
    while let Some(segment) = shared.tier().next_to_collect(now_ms()) {
        let read = reads.start(&segment);
        read.done().await;
        // The error is counted and logged. The records stay where they are.
        if let Ok(records) = read.records() {
            let mut walk = records.clone();
            relocate_all(&worker, &mut walk, shared.tier()).await;
            if segment.has_live_records() {
                reads.report_damage(&walk);
                relocate_all_staged(&worker, &records).await;
            }
            reads.count(|counters| counters.collected_segments += 1);
        }
        drop(read);
        drop(segment);
        shared.progress.raise();
        shared.start_writing(false);
    }
    shared.end_collecting();
}

async fn relocate_all<N: Node>(worker: &WorkerHandle<N>, records: &mut Records, tier: &Tier) {
    let mut steps = Steps::begin();
    let mut may_queue = true;
    while let Some((id, content)) = records.next_record() {
        let is_done = try_to_relocate(worker, id, &content, tier).await;
        if !is_done && may_queue && worker.borrow_mut().should_queue_for(&content) {
            may_queue = queue_to_relocate(worker, id, &content, tier).await;
        }
        steps.next().await;
    }
}

/// Returns `false` if the record's key has stayed locked.
async fn try_to_relocate<N: Node>(
    worker: &WorkerHandle<N>,
    id: ExtentId,
    content: &RecordContent<'_>,
    tier: &Tier,
) -> bool {
    for _ in 0..LOCK_ATTEMPTS_MAX {
        if worker.borrow_mut().relocate(id, content, tier) {
            return true;
        }
        next_iteration().await;
    }
    false
}

/// Scripts that each lock all keys can follow each other without a gap, and the tier would fill with
/// garbage. So this takes its place in their queue. Unlike the work in [`crate::background`], it
/// waits at most [`STRIPE_WAIT_MS`], and returns `false` if the wait has timed out.
async fn queue_to_relocate<N: Node>(
    worker: &WorkerHandle<N>,
    id: ExtentId,
    content: &RecordContent<'_>,
    tier: &Tier,
) -> bool {
    let lock = pin!(lock_for(worker, stripe_of(content), Requester::Maintenance));
    let timeout = pin!(sleep_ms(worker, STRIPE_WAIT_MS));
    let Either::Left((locked, _)) = select(lock, timeout).await else { return false };
    locked.use_once(worker, |worker| {
        relocate_in(worker.keyspace_mut().databases.iter_mut(), id, content, tier);
    });
    true
}

fn stripe_of(content: &RecordContent) -> NumberSet {
    NumberSet::of(slot_of(content.key).stripe())
}

/// Relocates the records of the keys that are staged for a load or an import.
///
/// Only its own worker can reach a staged database, and one record that stays keeps the whole
/// segment in use. So this asks every worker. The tier's count of staging workers cannot spare the
/// requests, because it omits those that have nothing left to demote.
async fn relocate_all_staged<N: Node>(worker: &WorkerHandle<N>, records: &Records) {
    let workers = worker.borrow().workers();
    for id in 0..workers {
        let mut records = records.clone();
        let relocate = async move |worker: WorkerHandle<N>| {
            let shared = Arc::clone(&worker.borrow_mut().own_tier().shared);
            let tier = shared.tier();
            let has_staged = || worker.borrow_mut().node_mut().staged_databases().next().is_some();
            let mut steps = Steps::begin();
            while has_staged()
                && let Some((id, content)) = records.next_record()
            {
                relocate_in(worker.borrow_mut().node_mut().staged_databases(), id, &content, tier);
                steps.next().await;
            }
        };
        task_on_worker(worker, id, relocate).await;
    }
}

/// Appends a record again if its key refers to it. After SWAPDB, the key may be in any of
/// `databases`. Unless they are staged, the caller must have locked the key.
fn relocate_in<'a>(
    databases: impl Iterator<Item = &'a mut Database>,
    id: ExtentId,
    content: &RecordContent,
    tier: &Tier,
) {
    let mut databases = databases.peekable();
    let Some(first) = databases.peek() else { return };
    // All databases of a node have the same hasher.
    let key = first.hasher().key(content.key);
    databases.any(|database| database.relocate(&key, id, content, tier));
}
