//! Keeps the indexes up to date: queues the changed keys, scans the existing ones, and runs the
//! threads that empty the queues.
//!
//! Each worker has at most one indexing thread, and only while there is work.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use ringfort_commands::table::Command;
use ringfort_engine::locks::lock;
use ringfort_net::clock::monotonic_us;
use ringfort_search::contents::Change;
use ringfort_search::index::{Backlog, Index};
use ringfort_search::schema::Definition;
use ringfort_search::source::Source;
use ringfort_server::compute::Work;
use ringfort_server::tasks::{Steps, blocking, executor};
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Cursor, KeyChanges, epoch};

use crate::worker::{Connection, Worker, WorkerHandle};

/// The entries that a scan examines each time it has locked a stripe.
const SCAN_STEP: usize = 128;

/// After this time, an indexing thread makes way for one that knows the latest indexes.
const TURN_US: u64 = 100_000;

/// Returns the current values of those `keys` that the index covers. Their stripes must be locked.
pub fn values_of(worker: &Worker, definition: &Definition, keys: &[Box<[u8]>]) -> Vec<Change> {
    let database = &worker.keyspace().databases[0];
    let source = |key| Source::of(database.get(&database.hasher().key(key))?, definition.key_type);
    let mut seen = HashSet::new();
    let mut is_new = |key| keys.len() == 1 || seen.insert(key);
    keys.iter()
        .filter(|key| definition.covers(key) && is_new(*key))
        .map(|key| Change { key: key.clone(), source: source(key) })
        .collect()
}

/// Returns the documents among the next `limit` keys of `slots`, and the cursor after them.
pub fn scan_some(
    worker: &Worker,
    definition: &Definition,
    slots: Range<usize>,
    from: Cursor,
    limit: usize,
) -> (Vec<Change>, Cursor) {
    let mut found = Vec::new();
    let next = worker.keyspace().databases[0].scan_slots(slots, from, limit, |entry| {
        if definition.covers(entry.key()) {
            found.extend(
                Source::of(entry, definition.key_type)
                    .map(|it| Change { key: entry.key().into(), source: Some(it) }),
            );
        }
    });
    (found, next)
}

/// Queues the changes of one atomic unit.
#[cold]
pub fn observe(
    worker: &mut Worker,
    KeyChanges { keys, is_replaced, merged, released }: KeyChanges,
) {
    let (released, mut fullest) =
        ((released.get() > 0).then(|| Arc::new(released)), Backlog::Small);
    let database = &worker.keyspace().databases[0];
    let is_removed = |key: &[u8]| database.get(&database.hasher().key(key)).is_none();
    for index in worker.node().search.indexes.iter() {
        if is_replaced {
            index.rebuild();
            continue;
        }
        if !merged.is_empty() {
            index.scan_slots(&merged);
        }
        let changes = values_of(worker, &index.definition, &keys);
        if !changes.is_empty() {
            fullest = fullest.max(index.push(changes, released.as_ref(), is_removed));
        }
    }
    worker.node_mut().search.is_behind |= fullest == Backlog::Full;
    if is_replaced || !merged.is_empty() {
        start_scans(worker);
    }
    if fullest >= Backlog::Large {
        start_indexer(worker);
    }
}

/// Returns whether the write `command` must wait, because an index of its keys is behind.
pub fn delays(worker: &mut Worker, connection: &Connection, command: &Command) -> bool {
    let search = &mut worker.node_mut().search;
    let behind: Vec<_> =
        search.indexes.iter().filter(|index| index.backlog() == Backlog::Full).collect();
    search.is_behind = !behind.is_empty();
    let is_covered = |key: &[u8]| behind.iter().any(|index| index.definition.covers(key));
    connection.session().database == 0
        && connection.session().runs_any(command, |it| it.keys().any(is_covered))
}

pub fn start_scans(worker: &mut Worker) {
    let indexes = Arc::clone(&worker.node().search.indexes);
    for index in indexes.iter().filter(|index| index.claim_scan()) {
        let task = scan(worker.server().handle(), Arc::clone(index));
        worker.server_mut().spawn(task);
    }
}

async fn scan(worker: WorkerHandle, index: Arc<Index>) {
    let mut steps = Steps::begin();
    while let Some(stripe) = index.next_stripe() {
        if let Some(progress) = index.wait_if(Backlog::Large) {
            start_indexer(&mut worker.borrow_mut());
            progress.wait().await;
            continue;
        }
        lock(&worker, NumberSet::of(stripe)).await.use_once(&worker, |worker| {
            index.scan(stripe, |slots, from| {
                scan_some(worker, &index.definition, slots, from, SCAN_STEP)
            });
        });
        steps.next().await;
    }
    if index.backlog() > Backlog::Small {
        start_indexer(&mut worker.borrow_mut());
    }
}

/// Starts this worker's indexing thread, if there is work for it.
pub fn start_indexer(worker: &mut Worker) {
    let search = &mut worker.node_mut().search;
    if search.has_indexer || !search.indexes.iter().any(|index| index.has_work()) {
        return;
    }
    search.has_indexer = true;
    let indexes = Arc::clone(&search.indexes);
    let workers = worker.server().workers();
    let handle = worker.server().handle();
    worker.server_mut().spawn(async move {
        let executor = executor(&handle);
        let mut turns = vec![executor.turn(Work::Indexing).await];
        if indexes.iter().any(|index| index.backlog() > Backlog::Small) {
            turns.extend((1..workers).map_while(|_| executor.try_turn(Work::Indexing)));
        }
        let threads = turns.len();
        let work = move || {
            let until_us = monotonic_us() + TURN_US;
            while indexes.iter().filter(|index| index.work(threads)).count() > 0
                && monotonic_us() < until_us
            {}
            epoch::collect();
        };
        let has_run = blocking(&handle, work).await.is_ok();
        drop(turns);
        let worker = &mut *handle.borrow_mut();
        worker.node_mut().search.has_indexer = false;
        // If no thread could be started, the periodic work tries again.
        if has_run {
            start_indexer(worker);
        }
    });
}
