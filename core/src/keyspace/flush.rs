//! One worker's part of FLUSHDB, FLUSHALL, SWAPDB and loading a dataset, on the stripes it owns.
//!
//! The node locks all stripes, lets every worker do its part, and propagates a single command.
//! Nothing in this module is propagated or emits keyspace events.

use ringfort_store::{Cursor, Database, DetachedTables};

use crate::clients::waiters::WaitedKey;
use crate::clients::watch::Presence;
use crate::keyspace::keys::presence;
use crate::keyspace::view::Keyspace;

/// Empties this worker's part of a database, for FLUSHDB, and returns its old contents. Dropping
/// them frees everything at once; [`DetachedTables::drop_some`] frees incrementally. Every removed
/// key counts as a change and invalidates any WATCH on it. Tracking clients are told to flush their
/// caches.
pub fn flush_database(keyspace: &mut Keyspace, database: usize, now: i64) -> DetachedTables {
    invalidate_all(keyspace);
    empty(keyspace, database, now)
}

fn empty(keyspace: &mut Keyspace, database: usize, now: i64) -> DetachedTables {
    let Keyspace { databases, hasher, .. } = &*keyspace;
    let change =
        |key: &[u8]| (presence(&databases[database], &hasher.key(key), now), Presence::Absent);
    let waited = notify_followers(keyspace, database, change);
    let omits = keyspace.may_omit();
    let (removed, detached) = keyspace.databases[database].clear_omitting(omits);
    touch(keyspace, waited);
    keyspace.stats.dirty += removed as u64;
    detached
}

/// Empties this worker's part of all databases, for FLUSHALL. Returns the old contents of each
/// non-empty database, so that they can be freed incrementally.
pub fn flush_all(keyspace: &mut Keyspace, now: i64) -> Vec<DetachedTables> {
    invalidate_all(keyspace);
    let filled =
        (0..keyspace.databases.len()).filter(|&database| !keyspace.databases[database].is_empty());
    let filled: Vec<usize> = filled.collect();
    filled.into_iter().map(|database| empty(keyspace, database, now)).collect()
}

/// Replaces this worker's part of all databases with the loaded `databases`, and returns the old
/// contents like [`flush_all`]. Invalidates any WATCH on a key that exists in the old or the new
/// data.
pub fn replace_all(
    keyspace: &mut Keyspace,
    databases: Vec<Database>,
    now: i64,
) -> Vec<DetachedTables> {
    let old = flush_all(keyspace, now);
    for (index, database) in databases.iter().enumerate() {
        let hasher = &keyspace.hasher;
        let change = |key: &[u8]| (Presence::Absent, presence(database, &hasher.key(key), now));
        notify_followers(keyspace, index, change);
    }
    for (own, loaded) in keyspace.databases.iter_mut().zip(databases) {
        own.replace(loaded);
    }
    keyspace.expire_cursor = (0, Cursor::START);
    old
}

/// Swaps this worker's part of two databases, for SWAPDB. Invalidates any WATCH on a key that
/// exists in either, flushes client-side caches, and schedules their blocked clients to be checked.
/// The node counts the change, once for all workers.
pub fn swap_databases(keyspace: &mut Keyspace, one: usize, other: usize, now: i64) {
    if one == other {
        return;
    }
    invalidate_all(keyspace);
    let mut waited = Vec::new();
    for (before, after) in [(one, other), (other, one)] {
        let Keyspace { databases, hasher, .. } = &*keyspace;
        let change = |key: &[u8]| {
            let key = hasher.key(key);
            (presence(&databases[before], &key, now), presence(&databases[after], &key, now))
        };
        waited.extend(notify_followers(keyspace, before, change));
    }
    let pair = keyspace.databases.get_disjoint_mut([one, other]);
    let [one_of_them, its_partner] = pair.expect("two distinct, valid database indexes");
    one_of_them.exchange(its_partner);
    touch(keyspace, waited);
}

/// Tells tracking clients to flush their caches, for all databases. Only the owner of stripe 0
/// sends the message, so that it is sent once.
fn invalidate_all(keyspace: &mut Keyspace) {
    if keyspace.own.has(0) {
        keyspace.tracking.invalidate_all();
    }
}

/// Invalidates the WATCHes on this worker's keys that a flush, swap or load of `database` changes.
/// `change` returns a key's state before and after. Returns the keys that have blocked clients,
/// which the caller must wake.
fn notify_followers(
    keyspace: &Keyspace,
    database: usize,
    change: impl Fn(&[u8]) -> (Presence, Presence),
) -> Vec<WaitedKey> {
    if !keyspace.followers.are_there() {
        return Vec::new();
    }
    let stripes = keyspace.own.iter();
    stripes.flat_map(|stripe| keyspace.followers.touch_all(database, stripe, &change)).collect()
}

fn touch(keyspace: &mut Keyspace, waited: Vec<WaitedKey>) {
    waited.iter().for_each(|(database, key)| keyspace.note_touched(*database, key));
}

#[cfg(test)]
mod tests {
    use ringfort_resp::slot::STRIPES;
    use ringfort_store::number_set::NumberSet;
    use ringfort_store::{Expiry, Hasher};

    use super::*;
    use crate::clients::watch::Watcher;

    const WATCHER: Watcher = Watcher(1);

    fn keyspace_with(entries: &[(usize, &str)]) -> Keyspace {
        let mut keyspace = Keyspace::new(Hasher::new([1, 2, 3, 4]), 16, 7);
        for &(database, key) in entries {
            let key = keyspace.hasher.key(key.as_bytes());
            keyspace.databases[database].set_string(&key, b"v", Expiry::Clear, 0);
        }
        keyspace
    }

    #[track_caller]
    fn check_spoiled(
        keyspace: &mut Keyspace,
        watched: (usize, &str),
        change: impl Fn(&mut Keyspace),
        spoiled: bool,
    ) {
        let (followers, all) = (keyspace.followers.clone(), NumberSet::all(STRIPES));
        followers.unwatch(WATCHER, &all);
        followers.watch(WATCHER, watched.0, &keyspace.hasher.key(watched.1.as_bytes()), false);
        change(keyspace);
        let is_clean = followers.is_clean(WATCHER, &all, |_, _| false);
        assert_eq!(!is_clean, spoiled, "{watched:?}");
    }

    #[test]
    fn flush_counts_removed_keys_and_keeps_other_databases() {
        let mut keyspace = keyspace_with(&[(0, "a"), (0, "b"), (1, "a")]);
        assert_eq!(flush_database(&mut keyspace, 0, 0).len(), 2);
        assert_eq!((keyspace.databases[0].len(), keyspace.databases[1].len()), (0, 1));
        assert_eq!(keyspace.stats.dirty, 2);
        assert_eq!(flush_all(&mut keyspace, 0).len(), 1);
        assert!(keyspace.is_empty());
    }

    #[test]
    fn flush_invalidates_watches_on_existing_keys() {
        let flush = |keyspace: &mut Keyspace| drop(flush_database(keyspace, 0, 0));
        check_spoiled(&mut keyspace_with(&[(0, "a")]), (0, "a"), flush, true);
        check_spoiled(&mut keyspace_with(&[(0, "a")]), (0, "absent"), flush, false);
        check_spoiled(&mut keyspace_with(&[(0, "a"), (1, "a")]), (1, "a"), flush, false);
    }

    #[test]
    fn load_invalidates_watches_on_old_and_new_keys() {
        let load = |keyspace: &mut Keyspace| {
            let loaded = keyspace_with(&[(0, "new"), (1, "b")]).databases;
            assert_eq!(replace_all(keyspace, loaded, 0).len(), 2);
            assert_eq!((keyspace.databases[0].len(), keyspace.databases[1].len()), (1, 1));
        };
        let keyspace = || keyspace_with(&[(0, "old"), (1, "b")]);
        check_spoiled(&mut keyspace(), (0, "old"), load, true);
        check_spoiled(&mut keyspace(), (1, "b"), load, true);
        check_spoiled(&mut keyspace(), (0, "new"), load, true);
        check_spoiled(&mut keyspace(), (1, "new"), load, false);
        check_spoiled(&mut keyspace(), (0, "absent"), load, false);
    }

    #[test]
    fn swap_invalidates_watches_on_keys_in_either_database() {
        let swap = |keyspace: &mut Keyspace| swap_databases(keyspace, 0, 1, 0);
        let keyspace = || keyspace_with(&[(0, "a"), (1, "b"), (2, "c")]);
        check_spoiled(&mut keyspace(), (0, "a"), swap, true);
        check_spoiled(&mut keyspace(), (0, "b"), swap, true);
        check_spoiled(&mut keyspace(), (1, "a"), swap, true);
        check_spoiled(&mut keyspace(), (0, "c"), swap, false);
        check_spoiled(&mut keyspace(), (2, "c"), swap, false);
        check_spoiled(
            &mut keyspace(),
            (0, "a"),
            |keyspace| swap_databases(keyspace, 0, 0, 0),
            false,
        );
        let mut swapped = keyspace();
        swap_databases(&mut swapped, 0, 1, 0);
        assert!(swapped.databases[1].get(&swapped.hasher.key(b"a")).is_some());
    }
}
