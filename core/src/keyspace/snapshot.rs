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
//! Not in this module: how old versions are preserved (`store::capture`), where the bytes go, their
//! framing, and how often to step.

use crate::keyspace::view::Keyspace;
use crate::store::{DetachedTables, SnapshotPart};

pub use crate::store::CaptureOptions as Options;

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
            database.begin_capture(number, options, settings);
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
/// Flushed tables that the snapshot no longer needs are added to `freed`, for the caller to free.
pub fn step(
    keyspace: &mut Keyspace,
    entries_max: usize,
    freed: &mut Vec<DetachedTables>,
) -> Option<SnapshotPart> {
    step_scaled(keyspace, entries_max, 1, freed)
}

/// Like [`step`], but does `scale` times as much.
pub fn step_scaled(
    keyspace: &mut Keyspace,
    entries_max: usize,
    scale: usize,
    freed: &mut Vec<DetachedTables>,
) -> Option<SnapshotPart> {
    while let Some(next) = next_database(keyspace) {
        let entries_max = entries_max.saturating_mul(scale);
        let captured = keyspace.databases[next].capture_scaled(entries_max, scale, freed);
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
pub fn give_up(keyspace: &mut Keyspace) {
    keyspace.databases.iter_mut().for_each(|database| database.abort_capture());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::testing::{NOW, TestKeyspace};
    use crate::keyspace::view::MaxmemoryPolicy;
    use crate::rdb::Format;
    use crate::rdb::opcode;

    /// Regression: a snapshot stores each LFU counter decayed to the snapshot point, as OBJECT FREQ
    /// shows it. Otherwise an idle key would be loaded as a hot one.
    #[test]
    fn snapshot_stores_decayed_lfu_counters() {
        let mut test = TestKeyspace::default();
        test.keyspace.settings.maxmemory_policy = MaxmemoryPolicy::AllKeysLfu;
        test.run("SET a b");
        let later = NOW + 3 * 60_000;
        let options = Options {
            format: Format { version: 10, compress: false },
            reference_bytes_min: 1024,
            held_bytes_min: 1024,
            part_bytes: 1024,
            now: later,
        };
        begin(&mut test.keyspace, options);
        let captured = step(&mut test.keyspace, 100, &mut Vec::new()).expect("one key");
        let bytes = captured.bytes.into_list().concat();
        test.now = later;
        let counter = test.run("OBJECT FREQ a");
        assert_eq!(counter, "2");
        assert_eq!(bytes[..2], [opcode::FREQUENCY, 2], "{bytes:?}");
    }

    /// Regression: if all keys are overwritten during a snapshot, their buffered old versions are
    /// returned in parts of about the requested size, not in one large part.
    #[test]
    fn overwritten_entries_are_split_into_bounded_parts() {
        let mut test = TestKeyspace::default();
        for number in 0..100 {
            test.run(&format!("SET key:{number} {}", "x".repeat(100)));
        }
        let options = Options {
            format: Format { version: 10, compress: false },
            reference_bytes_min: 1 << 20,
            held_bytes_min: 1 << 20,
            part_bytes: 1000,
            now: NOW,
        };
        begin(&mut test.keyspace, options);
        for number in 0..100 {
            test.run(&format!("SET key:{number} new"));
        }
        assert!(handed_over_bytes(&test.keyspace) > 100 * 100);
        let (mut entries, mut parts) = (0, 0);
        while let Some(captured) = step(&mut test.keyspace, 100, &mut Vec::new()) {
            assert!(captured.bytes.len() < 1000 + 150, "{}", captured.bytes.len());
            entries += captured.entries;
            parts += 1;
        }
        assert_eq!((entries, handed_over_bytes(&test.keyspace)), (100, 0));
        assert!(parts >= 10, "{parts}");
    }
}
