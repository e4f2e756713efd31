//! One worker's part of FLUSHDB, FLUSHALL, SWAPDB and loading a dataset, on the stripes it owns.
//!
//! The node locks all stripes, lets every worker do its part, and propagates a single command.
//! Nothing in this module is propagated or emits keyspace events.

use crate::clients::waiters::WaitedKey;
use crate::clients::watch::Presence;
use crate::keyspace::keys::presence;
use crate::keyspace::view::Keyspace;
use crate::store::{Cursor, Database, DetachedTables};

/// Empties a database and returns its old contents. Dropping them frees everything at once;
/// [`DetachedTables::drop_some`] frees incrementally. Every removed key counts as a change and
/// invalidates any WATCH on it.
pub fn flush_database(shard: &mut Keyspace, database: usize, now: i64) -> DetachedTables {
    invalidate_all(shard);
    empty(shard, database, now)
}

fn empty(shard: &mut Keyspace, database: usize, now: i64) -> DetachedTables {
    let Keyspace { databases, hasher, .. } = &*shard;
    let change =
        |key: &[u8]| (presence(&databases[database], &hasher.key(key), now), Presence::Absent);
    let waited = notify_followers(shard, database, change);
    let (removed, detached) = shard.databases[database].clear();
    touch(shard, waited);
    shard.stats.dirty += removed as u64;
    detached
}

/// Empties all databases.
pub fn flush_all(shard: &mut Keyspace, now: i64) -> Vec<DetachedTables> {
    invalidate_all(shard);
    let filled =
        (0..shard.databases.len()).filter(|&database| !shard.databases[database].is_empty());
    let filled: Vec<usize> = filled.collect();
    filled.into_iter().map(|database| empty(shard, database, now)).collect()
}

/// Replaces all data with the loaded `databases`, and returns the old contents like [`flush_all`].
/// Invalidates any WATCH on a key that exists in the old or the new data.
pub fn replace_all(
    shard: &mut Keyspace,
    databases: Vec<Database>,
    now: i64,
) -> Vec<DetachedTables> {
    let old = flush_all(shard, now);
    for (index, database) in databases.iter().enumerate() {
        let hasher = &shard.hasher;
        let change = |key: &[u8]| (Presence::Absent, presence(database, &hasher.key(key), now));
        notify_followers(shard, index, change);
    }
    for (own, loaded) in shard.databases.iter_mut().zip(databases) {
        own.replace(loaded);
    }
    shard.expire_cursor = (0, Cursor::START);
    old
}

/// Swaps two databases, and invalidates any WATCH on a key that exists in either. The node counts
/// the change, once for all workers.
pub fn swap_databases(shard: &mut Keyspace, one: usize, other: usize, now: i64) {
    if one == other {
        return;
    }
    invalidate_all(shard);
    let mut waited = Vec::new();
    for (before, after) in [(one, other), (other, one)] {
        let Keyspace { databases, hasher, .. } = &*shard;
        let change = |key: &[u8]| {
            let key = hasher.key(key);
            (presence(&databases[before], &key, now), presence(&databases[after], &key, now))
        };
        waited.extend(notify_followers(shard, before, change));
    }
    let pair = shard.databases.get_disjoint_mut([one, other]);
    let [one_of_them, its_partner] = pair.expect("two distinct, valid database indexes");
    one_of_them.exchange(its_partner);
    touch(shard, waited);
}

/// Tells tracking clients to flush their caches, for all databases. Only the owner of stripe 0
/// sends the message, so that it is sent once.
fn invalidate_all(shard: &mut Keyspace) {
    if shard.own.has(0) {
        shard.tracking.invalidate_all();
    }
}

/// Notifies clients that watch or are blocked on keys of a database. Returns the keys that have
/// blocked clients.
fn notify_followers(
    shard: &Keyspace,
    database: usize,
    change: impl Fn(&[u8]) -> (Presence, Presence),
) -> Vec<WaitedKey> {
    if !shard.followers.are_there() {
        return Vec::new();
    }
    let blocks = shard.own.iter();
    blocks.flat_map(|block| shard.followers.touch_all(database, block, &change)).collect()
}

fn touch(shard: &mut Keyspace, waited: Vec<WaitedKey>) {
    waited.iter().for_each(|(database, key)| shard.note_touched(*database, key));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::watch::Watcher;
    use crate::slot::BLOCKS;
    use crate::store::number_set::NumberSet;
    use crate::store::{Expiry, Hasher};

    const WATCHER: Watcher = Watcher(1);

    fn shard_with(entries: &[(usize, &str)]) -> Keyspace {
        let mut shard = Keyspace::new(Hasher::new([1, 2, 3, 4]), 16, 7);
        for &(database, key) in entries {
            let key = shard.hasher.key(key.as_bytes());
            shard.databases[database].set_string(&key, b"v", Expiry::Clear, 0);
        }
        shard
    }

    #[track_caller]
    fn check_spoiled(
        shard: &mut Keyspace,
        watched: (usize, &str),
        change: impl Fn(&mut Keyspace),
        spoiled: bool,
    ) {
        let (followers, all) = (shard.followers.clone(), NumberSet::all(BLOCKS));
        followers.unwatch(WATCHER, &all);
        followers.watch(WATCHER, watched.0, &shard.hasher.key(watched.1.as_bytes()), false);
        change(shard);
        let is_clean = followers.is_clean(WATCHER, &all, |_, _| false);
        assert_eq!(!is_clean, spoiled, "{watched:?}");
    }

    #[test]
    fn flush_counts_removed_keys_and_keeps_other_databases() {
        let mut shard = shard_with(&[(0, "a"), (0, "b"), (1, "a")]);
        assert_eq!(flush_database(&mut shard, 0, 0).len(), 2);
        assert_eq!((shard.databases[0].len(), shard.databases[1].len()), (0, 1));
        assert_eq!(shard.stats.dirty, 2);
        assert_eq!(flush_all(&mut shard, 0).len(), 1);
        assert!(shard.is_empty());
    }

    #[test]
    fn flush_invalidates_watches_on_existing_keys() {
        let flush = |shard: &mut Keyspace| drop(flush_database(shard, 0, 0));
        check_spoiled(&mut shard_with(&[(0, "a")]), (0, "a"), flush, true);
        check_spoiled(&mut shard_with(&[(0, "a")]), (0, "absent"), flush, false);
        check_spoiled(&mut shard_with(&[(0, "a"), (1, "a")]), (1, "a"), flush, false);
    }

    #[test]
    fn load_invalidates_watches_on_old_and_new_keys() {
        let load = |shard: &mut Keyspace| {
            let loaded = shard_with(&[(0, "new"), (1, "b")]).databases;
            assert_eq!(replace_all(shard, loaded, 0).len(), 2);
            assert_eq!((shard.databases[0].len(), shard.databases[1].len()), (1, 1));
        };
        let shard = || shard_with(&[(0, "old"), (1, "b")]);
        check_spoiled(&mut shard(), (0, "old"), load, true);
        check_spoiled(&mut shard(), (1, "b"), load, true);
        check_spoiled(&mut shard(), (0, "new"), load, true);
        check_spoiled(&mut shard(), (1, "new"), load, false);
        check_spoiled(&mut shard(), (0, "absent"), load, false);
    }

    #[test]
    fn swap_invalidates_watches_on_keys_in_either_database() {
        let swap = |shard: &mut Keyspace| swap_databases(shard, 0, 1, 0);
        let shard = || shard_with(&[(0, "a"), (1, "b"), (2, "c")]);
        check_spoiled(&mut shard(), (0, "a"), swap, true);
        check_spoiled(&mut shard(), (0, "b"), swap, true);
        check_spoiled(&mut shard(), (1, "a"), swap, true);
        check_spoiled(&mut shard(), (0, "c"), swap, false);
        check_spoiled(&mut shard(), (2, "c"), swap, false);
        check_spoiled(&mut shard(), (0, "a"), |shard| swap_databases(shard, 0, 0, 0), false);
        let mut swapped = shard();
        swap_databases(&mut swapped, 0, 1, 0);
        assert!(swapped.databases[1].get(&swapped.hasher.key(b"a")).is_some());
    }
}
