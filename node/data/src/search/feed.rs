//! Keeps the indexes up to date: queues the changed keys, and runs the threads that empty the queues.
//!
//! Each worker has at most one indexing thread, and only while there is work.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use ringfort_commands::table::{Command, Handler};
use ringfort_net::clock::monotonic_us;
use ringfort_search::contents::Change;
use ringfort_search::index::{Backlog, Index};
use ringfort_search::schema::Definition;
use ringfort_search::source::Source;
use ringfort_server::compute::Work;
use ringfort_server::tasks::{blocking, executor};
use ringfort_store::{Database, KeyChanges, epoch};

use super::{memory, scan};
use crate::worker::{Connection, Worker};

/// After this time, an indexing thread makes way for one that knows the latest indexes.
const TURN_US: u64 = 100_000;

/// Returns the current values of those `keys` that the index covers. Their stripes must be locked.
pub fn values_of(worker: &Worker, definition: &Definition, keys: &[Box<[u8]>]) -> Vec<Change> {
    let database = &worker.keyspace().databases[0];
    let covered = distinct(keys).filter(|key| definition.covers(key));
    covered.map(|key| change_of(database, definition, key)).collect()
}

fn distinct(keys: &[Box<[u8]>]) -> impl Iterator<Item = &[u8]> {
    let mut seen = HashSet::new();
    keys.iter().map(|key| &**key).filter(move |key| keys.len() == 1 || seen.insert(*key))
}

fn change_of(database: &Database, definition: &Definition, key: &[u8]) -> Change {
    let entry = database.get(&database.hasher().key(key));
    let source = entry.and_then(|entry| Source::of(entry, definition.key_type));
    Change::new(key, source)
}

/// Queues the changes of one atomic unit.
#[cold]
pub fn observe(worker: &mut Worker, changes: KeyChanges) {
    if changes.is_replaced {
        let indexes = Arc::clone(&worker.node().search.indexes);
        indexes.iter().for_each(|index| index.rebuild());
        return scan::start(worker, indexes.iter());
    }
    if !changes.merged.is_empty() {
        let indexes = Arc::clone(&worker.node().search.indexes);
        indexes.iter().for_each(|index| index.scan_slots(&changes.merged));
        scan::start(worker, indexes.iter());
    }
    let Queued { fullest, has_removal } = queue_keys(worker, changes);
    worker.node_mut().search.is_behind |= fullest == Backlog::Full;
    if fullest >= Backlog::Large {
        start_indexer(worker);
    }
    // The periodic check would come too late for eviction.
    if has_removal {
        memory::close_large_cursors(worker);
    }
}

struct Queued {
    /// The level of the fullest queue that has received a change.
    fullest: Backlog,
    has_removal: bool,
}

fn queue_keys(
    worker: &Worker,
    KeyChanges { keys, moved, released_bytes, .. }: KeyChanges,
) -> Queued {
    let database = &worker.keyspace().databases[0];
    let routes = &worker.node().search.indexes.routes;
    let mut by_index: BTreeMap<&str, Vec<Change>> = BTreeMap::new();
    let written = distinct(&keys).map(|key| (key, false));
    for (key, is_move) in written.chain(distinct(&moved).map(|key| (key, true))) {
        for index in routes.covering(key) {
            let change = Change { is_move, ..change_of(database, &index.definition, key) };
            by_index.entry(&index.definition.name).or_default().push(change);
        }
    }
    let is_removed = |key: &[u8]| database.get(&database.hasher().key(key)).is_none();
    let has_removal = by_index.values().flatten().any(|change| change.source.is_none());
    let mut fullest = Backlog::Small;
    for (name, changes) in by_index {
        let index = routes.get(name).expect("it covers a key");
        let backlog = index.push(changes, released_bytes, is_removed);
        fullest = fullest.max(backlog);
    }
    Queued { fullest, has_removal }
}

/// Returns what the write `command` must wait for, if an index of its keys is behind.
pub fn delay(
    worker: &mut Worker,
    connection: &Connection,
    command: &Command,
) -> Option<impl Future<Output = ()> + use<>> {
    let search = &mut worker.node_mut().search;
    search.is_behind = search.indexes.iter().any(|index| index.backlog() == Backlog::Full);
    let session = connection.session();
    if !search.is_behind || session.database != 0 {
        return None;
    }
    let wait_if_full = |index: &Arc<Index>| index.wait_if(Backlog::Full);
    session.with_queued(command).find_map(|command| {
        // A script without declared keys may write any.
        if matches!(command.spec.handler, Handler::Script(_)) && command.keys().next().is_none() {
            return search.indexes.iter().find_map(wait_if_full);
        }
        command.keys().find_map(|key| search.indexes.routes.covering(key).find_map(wait_if_full))
    })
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
        let mut permits = vec![executor.permit(Work::Indexing).await];
        if indexes.iter().any(|index| index.backlog() > Backlog::Small) {
            permits.extend((1..workers).map_while(|_| executor.try_permit(Work::Indexing)));
        }
        let threads = permits.len();
        let work = move || {
            let until_us = monotonic_us() + TURN_US;
            let mut has_work = true;
            while has_work && monotonic_us() < until_us {
                has_work = false;
                for index in indexes.iter() {
                    has_work |= index.work(threads, monotonic_us);
                }
            }
            epoch::collect();
        };
        let has_run = blocking(&handle, work).await.is_ok();
        drop(permits);
        let worker = &mut *handle.borrow_mut();
        worker.node_mut().search.has_indexer = false;
        // If no thread could be started, the periodic work tries again.
        if has_run {
            start_indexer(worker);
        }
    });
}

/// Starts a thread for the indexes whose compaction is due, unless this worker has one.
pub fn start_compactor(worker: &mut Worker) {
    let search = &mut worker.node_mut().search;
    let due = search.indexes.iter().filter(|index| index.is_compaction_due());
    let due: Vec<_> = due.cloned().collect();
    if search.has_compactor || due.is_empty() {
        return;
    }
    search.has_compactor = true;
    let handle = worker.server().handle();
    worker.server_mut().spawn(async move {
        let work = move || {
            due.iter().for_each(|index| index.compact());
            epoch::collect();
        };
        // If no thread could be started, the periodic work tries again.
        let _ = blocking(&handle, work).await;
        handle.borrow_mut().node_mut().search.has_compactor = false;
    });
}
