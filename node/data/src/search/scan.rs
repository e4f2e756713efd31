//! Reads the existing keys into indexes. Those that begin together share one pass.

use std::sync::Arc;

use ringfort_engine::locks::lock;
use ringfort_resp::slot::SLOTS;
use ringfort_search::contents::Change;
use ringfort_search::index::{Backlog, Index, ScanPosition};
use ringfort_search::routes::Routes;
use ringfort_search::schema::Definition;
use ringfort_search::source::Source;
use ringfort_server::tasks::Steps;
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Cursor, EntryRef, Type};

use super::feed::start_indexer;
use crate::worker::{Worker, WorkerHandle};

/// Each time it has locked a stripe, a scan examines at most this many keys, and fewer if they could
/// yield more than this many documents.
const STEP_KEYS_MAX: usize = 128;
const STEP_DOCUMENTS_MAX: usize = 4096;

/// Starts a task for all scans that are due.
pub fn start(worker: &mut Worker) {
    let indexes = &worker.node().search.indexes;
    let claimed: Vec<_> = indexes.iter().filter(|index| index.claim_scan()).cloned().collect();
    if !claimed.is_empty() {
        let task = run(worker.server().handle(), claimed);
        worker.server_mut().spawn(task);
    }
}

/// Returns all documents of an index at once. All stripes must be locked.
pub fn all_documents(worker: &Worker, definition: &Definition) -> Vec<Change> {
    let mut found = Vec::new();
    worker.keyspace().databases[0].scan_slots(0..SLOTS, Cursor::START, usize::MAX, |entry| {
        if definition.covers(entry.key()) {
            found.extend(document_of(entry, definition));
        }
    });
    found
}

fn document_of(entry: EntryRef, definition: &Definition) -> Option<Change> {
    let source = Source::of(entry, definition.key_type)?;
    Some(Change { key: entry.key().into(), source: Some(source) })
}

async fn run(worker: WorkerHandle, claimed: Vec<Arc<Index>>) {
    let mut routes = Routes::new(claimed);
    let mut steps = Steps::begin();
    while let Some(position) = next_position(&mut routes) {
        let full = routes.indexes().iter().find_map(|index| index.wait_if(Backlog::Large));
        if let Some(progress) = full {
            start_indexer(&mut worker.borrow_mut());
            progress.wait().await;
            continue;
        }
        let locked = lock(&worker, NumberSet::of(position.stripe())).await;
        locked.use_once(&worker, |worker| step(worker, &routes, position));
        steps.next().await;
    }
    // A query applies a small queue itself, which spares a new empty index a thread.
    let worker = &mut *worker.borrow_mut();
    if worker.node().search.indexes.iter().any(|index| index.backlog() > Backlog::Small) {
        start_indexer(worker);
    }
}

/// Removes the indexes whose scans have ended, and returns the earliest position of the others.
fn next_position(routes: &mut Routes) -> Option<ScanPosition> {
    let positions: Vec<_> = routes.indexes().iter().map(|index| index.scan_position()).collect();
    if positions.contains(&None) {
        let pairs = routes.indexes().iter().zip(&positions);
        let scanning = pairs.filter(|(_, position)| position.is_some());
        *routes = Routes::new(scanning.map(|(index, _)| Arc::clone(index)).collect());
    }
    positions.into_iter().flatten().min()
}

/// Reads some keys for the indexes that are at `position`, whose stripe is locked.
fn step(worker: &Worker, routes: &Routes, position: ScanPosition) {
    let indexes = routes.indexes();
    let mut found: Vec<Option<Vec<Change>>> = Vec::new();
    for index in indexes {
        found.push(if index.is_scan_at(position) { Some(Vec::new()) } else { None });
    }
    let limit = (STEP_DOCUMENTS_MAX / routes.overlap().max(1)).clamp(1, STEP_KEYS_MAX);
    let database = &worker.keyspace().databases[0];
    let next = database.scan_slots(position.slots(), position.cursor, limit, |entry| {
        if !matches!(entry.value_type(), Type::Hash | Type::Extension) {
            return;
        }
        for number in routes.covering(entry.key()) {
            if let Some(changes) = &mut found[number] {
                changes.extend(document_of(entry, &indexes[number].definition));
            }
        }
    });
    for (index, changes) in indexes.iter().zip(found) {
        if let Some(changes) = changes {
            index.add_scanned(changes, next);
        }
    }
}
