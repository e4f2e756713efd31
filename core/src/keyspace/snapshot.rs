//! One worker's part of a point-in-time snapshot: the stripes it owns, in all databases, as they
//! were at the snapshot point.
//!
//! The node locks all stripes at the snapshot point, and every worker calls [`begin`]. Each worker
//! then calls [`step`] between commands until it is done. The old versions of overwritten entries
//! are returned before the sweep continues, so that little is buffered.
//!
//! A large collection spans several parts. While [`SnapshotPart::is_open`] is set, the next part
//! must follow directly.
//!
//! Not in this module: how old versions are preserved (`ringfort_store::capture`), where the bytes
//! go, their framing, and how often to step.

pub use ringfort_store::CaptureOptions as Options;
use ringfort_store::SnapshotPart;

use crate::keyspace::view::Keyspace;

/// The number of keys, and of keys with a TTL, in one worker's part of a database when a snapshot
/// starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSize {
    pub keys: u64,
    pub expiring: u64,
}

/// Starts this worker's part of a point-in-time snapshot. Returns, for each database, its numbers
/// of keys and of keys with a TTL.
///
/// # Panics
/// If the previous snapshot is still in progress ([`is_under_way`]).
pub fn begin(keyspace: &mut Keyspace, options: Options) -> Vec<DatabaseSize> {
    let Keyspace { databases, settings, .. } = keyspace;
    let databases = databases.iter_mut().enumerate();
    databases
        .map(|(number, database)| {
            database.begin_capture(number, options, settings.access_clock());
            DatabaseSize { keys: database.len() as u64, expiring: database.expiring_len() as u64 }
        })
        .collect()
}

/// Whether a snapshot is in progress, including an aborted one whose sweep has not finished.
pub fn is_under_way(keyspace: &Keyspace) -> bool {
    keyspace.databases.iter().any(|database| database.is_captured())
}

/// Returns the bytes of old entry versions that writes have buffered for the running snapshot, and
/// that [`step`] has not returned yet.
pub fn handed_over_bytes(keyspace: &Keyspace) -> usize {
    keyspace.databases.iter().map(|database| database.handed_over_bytes()).sum()
}

/// Returns the next part of the snapshot, from one database, after examining at most about
/// `entries_max` entries. A part may be empty. Returns `None` when the snapshot is complete.
pub fn step(keyspace: &mut Keyspace, entries_max: usize) -> Option<SnapshotPart> {
    step_scaled(keyspace, entries_max, 1)
}

/// Like [`step`], but does `scale` times as much.
pub fn step_scaled(
    keyspace: &mut Keyspace,
    entries_max: usize,
    scale: usize,
) -> Option<SnapshotPart> {
    while let Some(next) = next_database(keyspace) {
        let entries_max = entries_max.saturating_mul(scale);
        let captured = keyspace.databases[next].capture_some(entries_max, scale);
        if captured.is_some() {
            return captured;
        }
    }
    None
}

/// Picks the database for the next step of a snapshot: the one whose last output part ended in the
/// middle of an entry, otherwise the one with the most buffered bytes. Buffered entries cost extra
/// memory; entries that are not serialized yet do not.
fn next_database(keyspace: &Keyspace) -> Option<usize> {
    let databases = keyspace.databases.iter().enumerate().filter(|(_, each)| each.is_captured());
    let next = databases.max_by_key(|(_, each)| (each.is_capture_open(), each.handed_over_bytes()));
    next.map(|(number, _)| number)
}

/// Aborts the snapshot. The caller must still call [`step`], which then returns no data, until it
/// returns `None`. Only then may it call [`begin`] again.
pub fn abandon(keyspace: &mut Keyspace) {
    keyspace.databases.iter_mut().for_each(|database| database.abort_capture());
}
