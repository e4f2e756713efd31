//! Watches (WATCH) and queues of blocked clients (BLPOP and its kin) for all keys, shared by the cores of a node.
//!
//! They are kept by blocks of slots, each behind a mutex that is held for a moment. A core that changes a key has claimed the
//! key's block, as had the one that began a watch or a wait. So no change falls between a look at the key and the watch or wait
//! that follows it.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::clients::waiters::{WaitedKey, Waiter, Waiters};
use crate::clients::watch::{Presence, Watcher, Watches};
use crate::slot::{BLOCKS, slot_of};
use crate::store::Key;
use crate::store::number_set::NumberSet;

#[derive(Debug)]
pub struct Followers {
    /// Blocks that have watches or blocked clients.
    followed: AtomicUsize,
    blocks: Box<[Mutex<OfBlock>]>,
}

#[derive(Debug, Default)]
struct OfBlock {
    watches: Watches,
    waiters: Waiters,
}

impl OfBlock {
    fn is_empty(&self) -> bool {
        self.watches.is_empty() && self.waiters.is_empty()
    }
}

impl Default for Followers {
    fn default() -> Followers {
        let blocks = (0..BLOCKS).map(|_| Mutex::default()).collect();
        Followers { followed: AtomicUsize::new(0), blocks }
    }
}

impl Followers {
    /// Whether any key is watched or waited for. Costs one load: all that a write pays while there is none.
    #[inline]
    pub fn are_there(&self) -> bool {
        self.followed.load(Relaxed) > 0
    }

    fn lock(&self, block: usize) -> MutexGuard<'_, OfBlock> {
        self.blocks[block].lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<R>(&self, block: usize, change: impl FnOnce(&mut OfBlock) -> R) -> R {
        let mut of_block = self.lock(block);
        let was_empty = of_block.is_empty();
        let result = change(&mut of_block);
        match (was_empty, of_block.is_empty()) {
            (true, false) => _ = self.followed.fetch_add(1, Relaxed),
            (false, true) => _ = self.followed.fetch_sub(1, Relaxed),
            _ => {}
        }
        result
    }

    /// A write changed `key`; `now` is what is there now. Returns whether a blocked client waits for it.
    #[cold]
    pub fn touch(&self, database: usize, key: &Key, now: Presence) -> bool {
        let mut of_block = self.lock(key.slot.block());
        if !of_block.watches.is_empty() {
            of_block.watches.touch(database, key.bytes, now);
        }
        of_block.waiters.has(database, key.bytes)
    }

    /// A whole database changed in a block (FLUSHDB, SWAPDB); `change` tells what was and what is at a key. Returns the keys that
    /// blocked clients wait for.
    pub fn touch_all(
        &self,
        database: usize,
        block: usize,
        change: impl Fn(&[u8]) -> (Presence, Presence),
    ) -> Vec<WaitedKey> {
        let mut of_block = self.lock(block);
        of_block.watches.touch_all(database, change);
        of_block.waiters.keys_of(database)
    }

    // --- Watches ------------------------------------------------------------------------------------------------

    /// `expired`: the key is there, but its time has passed.
    pub fn watch(&self, watcher: Watcher, database: usize, key: &Key, expired: bool) {
        self.change(key.slot.block(), |it| it.watches.watch(watcher, database, key.bytes, expired));
    }

    /// Removes all watches of `watcher` in these blocks.
    pub fn unwatch(&self, watcher: Watcher, blocks: &NumberSet) {
        blocks.iter().for_each(|block| self.change(block, |it| it.watches.unwatch(watcher)));
    }

    /// Whether nothing that `watcher` watches in these blocks has changed; see [`Watches::is_clean`].
    pub fn is_clean(
        &self,
        watcher: Watcher,
        blocks: &NumberSet,
        mut is_expired: impl FnMut(usize, &[u8]) -> bool,
    ) -> bool {
        let is_clean = |block| self.lock(block).watches.is_clean(watcher, &mut is_expired);
        blocks.iter().all(is_clean)
    }

    // --- Waits --------------------------------------------------------------------------------------------------

    /// See [`Waiters::add`].
    pub fn add_waiter(&self, database: usize, key: &[u8], waiter: Waiter) {
        self.change(slot_of(key).block(), |it| it.waiters.add(database, key, waiter));
    }

    pub fn remove_waiter(&self, database: usize, key: &[u8], waiter: Waiter) {
        self.change(slot_of(key).block(), |it| it.waiters.remove(database, key, waiter));
    }

    /// The queue of a key.
    pub fn waiters_of(&self, database: usize, key: &[u8]) -> Vec<Waiter> {
        self.lock(slot_of(key).block()).waiters.of_key(database, key)
    }

    /// How many keys have a queue.
    pub fn waited_keys(&self) -> usize {
        match self.are_there() {
            true => (0..BLOCKS).map(|block| self.lock(block).waiters.keys()).sum(),
            false => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Hasher;

    #[test]
    fn a_change_reaches_who_follows_its_key_and_nobody_else() {
        let (followers, hasher) = (Followers::default(), Hasher::new([1, 2, 3, 4]));
        let [watched, waited, other] = [b"a", b"b", b"c"].map(|key| hasher.key(key));
        let all = NumberSet::all(BLOCKS);
        assert!(!followers.are_there());
        followers.watch(Watcher(1), 0, &watched, false);
        followers.add_waiter(2, waited.bytes, Waiter(7));
        assert!(!followers.touch(0, &other, Presence::Live));
        assert!(!followers.touch(0, &waited, Presence::Live));
        assert!(followers.is_clean(Watcher(1), &all, |_, _| false));
        assert!(followers.touch(2, &waited, Presence::Live));
        assert!(!followers.touch(0, &watched, Presence::Live));
        assert!(!followers.is_clean(Watcher(1), &all, |_, _| false));
        assert_eq!((followers.waiters_of(2, b"b"), followers.waited_keys()), (vec![Waiter(7)], 1));
        followers.unwatch(Watcher(1), &all);
        assert!(followers.are_there());
        followers.remove_waiter(2, b"b", Waiter(7));
        assert!(!followers.are_there());
    }
}
