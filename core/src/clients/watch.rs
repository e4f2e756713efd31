//! The WATCH state of one stripe: the watched keys, and the watchers that a write has marked dirty.
//!
//! Each session lists the keys that it watches. This module holds the reverse mapping, from key to
//! watchers. EXEC locks all stripes involved and checks in each that the watcher is still clean.

use ahash::{HashMap, HashSet};

use super::remove_and_shrink;

/// The ID of a connection that uses WATCH, unique within the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Watcher(pub u64);

/// Whether a key exists, and whether it has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Absent,
    /// The key has expired but has not been deleted yet.
    Expired,
    Live,
}

#[derive(Debug)]
struct Watch {
    watcher: Watcher,
    /// The key had already expired when it was watched, so deleting it does not invalidate the
    /// watch.
    was_expired: bool,
}

impl Watch {
    /// Returns whether the key's change from `before` to `after` invalidates this watch. A change
    /// between absent and expired does not, because clients cannot observe it.
    fn is_invalidated(&mut self, before: Presence, after: Presence) -> bool {
        use Presence::*;
        match (before, after) {
            (Absent, Absent) => false,
            (_, Absent) if self.was_expired => {
                self.was_expired = false;
                false
            }
            (_, Expired) if self.was_expired => false,
            (Absent, Expired) => {
                self.was_expired = true;
                false
            }
            _ => true,
        }
    }
}

type WatchedKey = (usize, Box<[u8]>);

#[derive(Debug, Default)]
pub struct Watches {
    by_key: HashMap<WatchedKey, Vec<Watch>>,
    by_watcher: HashMap<Watcher, Vec<WatchedKey>>,
    dirty: HashSet<Watcher>,
}

impl Watches {
    /// Whether no key of this stripe is under WATCH.
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub fn has(&self, database: usize, key: &[u8]) -> bool {
        !self.is_empty() && self.by_key.contains_key(&(database, key.into()))
    }

    /// Registers a client's WATCH of `key`. `expired` means that the key exists but has already
    /// expired.
    pub fn watch(&mut self, watcher: Watcher, database: usize, key: &[u8], expired: bool) {
        let watched: WatchedKey = (database, key.into());
        let watches = self.by_key.entry(watched.clone()).or_default();
        if watches.iter().any(|watch| watch.watcher == watcher) {
            return;
        }
        watches.push(Watch { watcher, was_expired: expired });
        self.by_watcher.entry(watcher).or_default().push(watched);
    }

    /// Removes all of a client's WATCHes in this stripe, and forgets whether one was invalidated.
    pub fn unwatch(&mut self, watcher: Watcher) {
        self.dirty.remove(&watcher);
        for watched in self.by_watcher.remove(&watcher).unwrap_or_default() {
            if let Some(watches) = self.by_key.get_mut(&watched) {
                watches.retain(|watch| watch.watcher != watcher);
                if watches.is_empty() {
                    remove_and_shrink(&mut self.by_key, &watched);
                }
            }
        }
    }

    /// Invalidates the WATCHes of `key` after a write, so that their clients' EXEC fails. `now`
    /// says whether the write left the key absent, expired or live. Deleting a key that had already
    /// expired when it was watched does not count.
    #[cold]
    pub fn touch(&mut self, database: usize, key: &[u8], now: Presence) {
        let watched: WatchedKey = (database, key.into());
        if let Some(watches) = self.by_key.get_mut(&watched) {
            // A key that was written or deleted counts as having existed.
            let spoiled = watches.iter_mut().filter_map(|watch| {
                watch.is_invalidated(Presence::Live, now).then_some(watch.watcher)
            });
            self.dirty.extend(spoiled);
        }
    }

    /// Invalidates the WATCH of each key that a change of the whole database (FLUSHDB, SWAPDB)
    /// affects. `change` returns a key's state before and after.
    pub fn touch_all(&mut self, database: usize, change: impl Fn(&[u8]) -> (Presence, Presence)) {
        for ((watched, key), watches) in &mut self.by_key {
            if *watched == database {
                let (before, after) = change(key);
                for watch in watches {
                    if watch.is_invalidated(before, after) {
                        self.dirty.insert(watch.watcher);
                    }
                }
            }
        }
    }

    /// Invalidates the WATCHes of the keys for which `is_affected` holds, in all databases, whether
    /// the keys exist or not.
    pub fn invalidate_where(&mut self, is_affected: impl Fn(&[u8]) -> bool) {
        for ((_, key), watches) in &self.by_key {
            if is_affected(key) {
                self.dirty.extend(watches.iter().map(|watch| watch.watcher));
            }
        }
    }

    /// Returns whether all keys that `watcher` watches in this stripe are unchanged. `is_expired`
    /// reports keys that have expired but still exist. Expiry counts as a change, unless the key
    /// had already expired when it was watched.
    pub fn is_clean(
        &self,
        watcher: Watcher,
        mut is_expired: impl FnMut(usize, &[u8]) -> bool,
    ) -> bool {
        if self.dirty.contains(&watcher) {
            return false;
        }
        self.by_watcher.get(&watcher).is_none_or(|keys| {
            keys.iter().all(|watched| {
                let was_expired = self.by_key[watched]
                    .iter()
                    .any(|watch| watch.watcher == watcher && watch.was_expired);
                was_expired || !is_expired(watched.0, &watched.1)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Watcher = Watcher(1);
    const B: Watcher = Watcher(2);

    #[test]
    fn write_invalidates_only_watches_of_its_key() {
        let mut watches = Watches::default();
        watches.watch(A, 0, b"x", false);
        watches.watch(B, 1, b"x", false);
        watches.touch(0, b"x", Presence::Live);
        assert!(!watches.is_clean(A, |_, _| false));
        assert!(watches.is_clean(B, |_, _| false));
        watches.unwatch(A);
        assert!(watches.is_clean(A, |_, _| false));
        watches.unwatch(B);
        assert!(watches.is_empty());
    }

    #[test]
    fn expiry_after_watch_invalidates_it() {
        let mut watches = Watches::default();
        watches.watch(A, 0, b"x", false);
        watches.watch(B, 0, b"x", true);
        assert!(!watches.is_clean(A, |_, _| true));
        assert!(watches.is_clean(B, |_, _| true));
    }

    #[test]
    fn deleting_an_already_expired_key_keeps_the_watch_valid() {
        let mut watches = Watches::default();
        watches.watch(A, 0, b"x", false);
        watches.watch(B, 0, b"x", true);
        watches.touch(0, b"x", Presence::Absent);
        assert!(!watches.is_clean(A, |_, _| false));
        assert!(watches.is_clean(B, |_, _| false));
        watches.touch(0, b"x", Presence::Live);
        assert!(!watches.is_clean(B, |_, _| false));
    }

    #[test]
    fn database_change_invalidates_watches_of_changed_keys() {
        use Presence::*;
        for (before, after, spoiled, spoiled_if_was_expired) in [
            (Live, Absent, true, false),
            (Absent, Absent, false, false),
            (Absent, Live, true, true),
            (Absent, Expired, false, false),
            (Live, Expired, true, false),
            (Expired, Live, true, true),
        ] {
            let mut watches = Watches::default();
            watches.watch(A, 0, b"x", false);
            watches.watch(B, 0, b"x", true);
            watches.touch_all(0, |_| (before, after));
            assert_eq!(!watches.is_clean(A, |_, _| false), spoiled, "{before:?} {after:?}");
            assert_eq!(!watches.is_clean(B, |_, _| false), spoiled_if_was_expired);
        }
    }
}
