//! Reads the existing keys into indexes. Those that begin together share one pass.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use ringfort_commands::cold::ColdValue;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_engine::KeyAccess;
use ringfort_engine::cold::{NotLoaded, when_loaded};
use ringfort_engine::locks::lock_for;
use ringfort_engine::{Requester, RoomToGrow};
use ringfort_resp::slot::SLOTS;
use ringfort_search::contents::Change;
use ringfort_search::index::{Backlog, Index, ScanPosition};
use ringfort_search::routes::Routes;
use ringfort_search::schema::Definition;
use ringfort_search::source::Source;
use ringfort_server::conditions::until;
use ringfort_server::tasks::{Steps, sleep_ms};
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Cursor, EntryRef};

use super::feed::start_indexer;
use crate::worker::{Worker, WorkerHandle};

/// Each time it has locked a stripe, a scan examines at most this many keys, and fewer if they could
/// yield more than this many documents.
const STEP_KEYS_MAX: usize = 128;
const STEP_DOCUMENTS_MAX: usize = 4096;

/// A step loads at most this fraction of `maxmemory`, which is well within demotion's margin.
const STEP_COLD_SHARE: u64 = 256;
const STEP_COLD_BYTES_MAX: u64 = 4 << 20;

/// The pause after a cold document could not be read.
const RETRY_MS: u64 = 1000;

/// Starts a task for the scans of these indexes that are due.
pub fn start<'a>(worker: &mut Worker, indexes: impl Iterator<Item = &'a Arc<Index>>) {
    let mut claimed = Routes::default();
    for index in indexes.filter(|index| index.claim_scan()) {
        claimed.add(index);
    }
    if claimed.iter().len() > 0 {
        let task = run(worker.server().handle(), claimed);
        worker.server_mut().spawn(task);
    }
}

/// Returns all documents of an index at once. All stripes must be locked.
pub fn all_documents(
    worker: &mut Worker,
    definition: &Definition,
) -> Result<Vec<Change>, NotLoaded> {
    let covers = |key: &[u8]| definition.covers(key);
    worker
        .load(|keyspace| cold_documents(keyspace, 0..SLOTS, Cursor::START, usize::MAX, covers))?;
    let mut found = Vec::new();
    worker.keyspace().databases[0].scan_slots(0..SLOTS, Cursor::START, usize::MAX, |entry| {
        if definition.covers(entry.key()) {
            found.extend(document_of(entry, definition));
        }
    });
    Ok(found)
}

/// Returns the cold documents among those that a scan with these arguments visits.
fn cold_documents(
    keyspace: &Keyspace,
    slots: Range<usize>,
    from: Cursor,
    limit: usize,
    covers: impl Fn(&[u8]) -> bool,
) -> Vec<ColdValue> {
    let mut cold = Vec::new();
    keyspace.databases[0].scan_slots(slots, from, limit, |entry| {
        if entry.value_type().can_be_document() && covers(entry.key()) {
            cold.extend(entry.extent().map(|extent| ColdValue { database: 0, extent }));
        }
    });
    cold
}

fn document_of(entry: EntryRef, definition: &Definition) -> Option<Change> {
    let source = Source::of(entry, definition.key_type)?;
    Some(Change::new(entry.key(), Some(source)))
}

async fn run(worker: WorkerHandle, claimed: Routes) {
    let mut routes = claimed.clone();
    let mut steps = Steps::begin();
    while let Some(position) = next_position(&mut routes) {
        let full = routes.iter().find_map(|index| index.wait_if(Backlog::Large));
        if let Some(progress) = full {
            start_indexer(&mut worker.borrow_mut());
            progress.await;
            continue;
        }
        if !has_room(&mut worker.borrow_mut(), &routes) {
            let waiting = routes.clone();
            until(&worker, move |worker| has_room(worker, &waiting)).await;
            continue;
        }
        let attempt = async || {
            let locked =
                lock_for(&worker, NumberSet::of(position.stripe()), Requester::Maintenance).await;
            locked.use_once(&worker, |worker| step(worker, &routes, position))
        };
        // The index stays incomplete, and says so, until the key is deleted or overwritten.
        if when_loaded(attempt).await.is_err() {
            sleep_ms(&worker, RETRY_MS).await;
        }
        steps.next().await;
    }
    // A query applies a small queue itself, which spares a new empty index a thread.
    let worker = &mut *worker.borrow_mut();
    if claimed.iter().any(|index| index.backlog() > Backlog::Small) {
        start_indexer(worker);
    }
}

/// Returns whether the scan may continue, and tells its indexes if it has stopped.
fn has_room(worker: &mut Worker, routes: &Routes) -> bool {
    let is_restored = routes.iter().any(|index| index.is_restoring());
    let room = worker.room_to_grow(is_restored);
    if room != RoomToGrow::Later {
        routes.iter().for_each(|index| note_stopped(index, room == RoomToGrow::None));
    }
    room == RoomToGrow::Free || routes.iter().all(|index| index.is_retired())
}

fn note_stopped(index: &Index, is_stopped: bool) {
    let was_stopped = index.set_out_of_memory(is_stopped);
    if is_stopped && !was_stopped {
        ringfort_server::warning!(
            "Building the index {:?} has stopped, because it does not fit 'maxmemory'. Its queries fail until there is room",
            index.definition.name
        );
    }
}

/// Removes the indexes whose scans have ended, and returns the earliest position of the others.
fn next_position(routes: &mut Routes) -> Option<ScanPosition> {
    let mut positions = Vec::new();
    for index in routes.clone().iter() {
        match index.scan_position() {
            Some(position) => positions.push(position),
            None => routes.remove(index),
        }
    }
    positions.into_iter().min()
}

/// Reads some keys for the indexes that are at `position`, whose stripe is locked.
fn step(worker: &mut Worker, routes: &Routes, position: ScanPosition) -> Result<(), NotLoaded> {
    let reading: Vec<_> = routes.iter().filter(|index| index.is_scan_at(position)).collect();
    let mut found: BTreeMap<&str, Vec<Change>> =
        reading.iter().map(|index| (index.definition.name.as_str(), Vec::new())).collect();
    let mut limit = (STEP_DOCUMENTS_MAX / routes.overlap().max(1)).clamp(1, STEP_KEYS_MAX);
    let covers = |key: &[u8]| routes.covering(key).next().is_some();
    let cold = |keyspace: &Keyspace, limit| {
        cold_documents(keyspace, position.slots(), position.cursor, limit, covers)
    };
    let bytes_of = |values: Vec<ColdValue>| {
        values.iter().map(|value| value.extent.id().bytes()).sum::<usize>()
    };
    let cold_bytes_max =
        (worker.settings().maxmemory / STEP_COLD_SHARE).min(STEP_COLD_BYTES_MAX) as usize;
    while worker.cold_reads().is_some()
        && cold_bytes_max > 0
        && limit > 1
        && bytes_of(cold(worker.keyspace(), limit)) > cold_bytes_max
    {
        limit /= 2;
    }
    worker.load(|keyspace| cold(keyspace, limit))?;
    let database = &worker.keyspace().databases[0];
    let next = database.scan_slots(position.slots(), position.cursor, limit, |entry| {
        if !entry.value_type().can_be_document() {
            return;
        }
        for index in routes.covering(entry.key()) {
            if let Some(changes) = found.get_mut(index.definition.name.as_str()) {
                changes.extend(document_of(entry, &index.definition));
            }
        }
    });
    // Both are in the order of the names.
    for (index, changes) in reading.iter().zip(found.into_values()) {
        index.add_scanned(changes, next);
    }
    Ok(())
}
