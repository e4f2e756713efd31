//! The change feed: which hashes and extension values of a database have changed.
//!
//! It is recorded where entries are stored, edited and removed. So it covers every cause: commands,
//! expiry, eviction, rollback, flushes, loads and slot imports. Each worker's handle records its own
//! changes, and only while it has a feed. The observer takes them before the stripes are unlocked,
//! and reads the keys' current values itself.

use std::sync::Arc;

use ringfort_resp::slot::{STRIPE_SLOTS, Slot, slot_of};

use crate::number_set::NumberSet;
use crate::{Database, EntryRef, Key, Type};

/// Selects the keys whose changes are recorded.
pub trait KeyFilter: Send + Sync {
    fn covers(&self, key: &[u8]) -> bool;
}

pub(super) struct ChangeFeed {
    filter: Arc<dyn KeyFilter>,
    changes: KeyChanges,
}

/// The changes that one worker has made to the observed keys of a database.
#[derive(Default)]
pub struct KeyChanges {
    /// The keys that may have been created, modified or removed. A key may be repeated.
    pub keys: Vec<Box<[u8]>>,
    /// The keys whose values are unchanged, but have been copied by defragmentation.
    pub moved: Vec<Box<[u8]>>,
    /// Whether all keys have been flushed, or exchanged for others.
    pub is_replaced: bool,
    /// The slots that have received keys in bulk.
    pub merged: Vec<Slot>,
    /// The size of the removed values, which the observer may be the last to hold.
    pub released_bytes: usize,
}

impl KeyChanges {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.moved.is_empty() && !self.is_replaced && self.merged.is_empty()
    }

    pub fn append(&mut self, mut other: KeyChanges) {
        self.keys.append(&mut other.keys);
        self.moved.append(&mut other.moved);
        self.is_replaced |= other.is_replaced;
        self.merged.append(&mut other.merged);
        self.released_bytes += other.released_bytes;
    }

    /// Removes and returns the changes of single keys outside `stripes`.
    pub fn split_off_outside(&mut self, stripes: &NumberSet) -> KeyChanges {
        let keys = self.keys.extract_if(.., |key| !stripes.contains(slot_of(key).stripe()));
        KeyChanges { keys: keys.collect(), ..KeyChanges::default() }
    }
}

impl ChangeFeed {
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.filter.covers(key)
    }

    /// Records a change of `entry`, whose value leaves the database if `is_released`.
    #[cold]
    pub(super) fn record(&mut self, entry: EntryRef, is_released: bool) {
        let key = entry.key();
        if !matches!(entry.value_type(), Type::Hash | Type::Extension) || !self.filter.covers(key) {
            return;
        }
        if self.changes.keys.last().is_none_or(|last| **last != *key) {
            self.changes.keys.push(key.into());
        }
        if is_released && !entry.is_cold() {
            self.changes.released_bytes += entry.value().outside_bytes();
        }
    }
}

impl Database {
    /// Records the changes of the keys that `filter` covers from now on. `None` stops the
    /// recording.
    pub fn observe(&mut self, filter: Option<Arc<dyn KeyFilter>>) {
        let changes = self.take_changes().unwrap_or_default();
        self.feed = filter.map(|filter| Box::new(ChangeFeed { filter, changes }));
    }

    /// Returns the filter of [`Database::observe`].
    pub fn observed_keys(&self) -> Option<Arc<dyn KeyFilter>> {
        self.feed.as_ref().map(|feed| Arc::clone(&feed.filter))
    }

    /// Takes the changes that this worker has made since the last call, if there are any.
    #[inline]
    pub fn take_changes(&mut self) -> Option<KeyChanges> {
        let changes = &mut self.feed.as_mut()?.changes;
        (!changes.is_empty()).then(|| std::mem::take(changes))
    }

    /// Undoes [`Database::take_changes`].
    pub fn restore_changes(&mut self, changes: KeyChanges) {
        if let Some(feed) = &mut self.feed {
            feed.changes.append(changes);
        }
    }

    /// Records the stored entry of `key`, if there is one, in the feed. Call it before changing
    /// that entry. `is_released` says that its value leaves the database.
    #[inline]
    pub(super) fn before_change(&mut self, key: &Key, is_released: bool) {
        if self.feed.is_some() {
            self.record_stored(key, is_released);
        }
    }

    #[cold]
    fn record_stored(&mut self, key: &Key, is_released: bool) {
        if let Some(feed) = self.feed.as_mut().filter(|feed| feed.filter.covers(key.bytes))
            && let Some((_, entry)) =
                self.stripes.get(key.slot.stripe()).and_then(|data| data.find(key))
        {
            feed.record(entry, is_released);
        }
    }

    pub(super) fn record_move(&mut self, key: &Key) {
        if let Some(feed) = &mut self.feed {
            feed.changes.moved.push(key.bytes.into());
        }
    }

    pub(super) fn record_replacement(&mut self) {
        if let Some(feed) = &mut self.feed {
            feed.changes.is_replaced = true;
        }
    }

    /// Records that the keys of `other` in `stripe` are about to be merged into this database.
    pub(super) fn record_merge(&mut self, other: &Database, stripe: usize) {
        if let Some(feed) = &mut self.feed {
            let slots = (stripe * STRIPE_SLOTS..)
                .take(STRIPE_SLOTS)
                .filter_map(|number| Slot::new(number as u16));
            feed.changes.merged.extend(slots.filter(|slot| other.slot_len(*slot) > 0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cursor, Expiry, Hasher, OwnedEntry, Packing};

    struct Documents;

    impl KeyFilter for Documents {
        fn covers(&self, key: &[u8]) -> bool {
            key.starts_with(b"doc:")
        }
    }

    fn observed() -> Database {
        let mut database = Database::new(Hasher::new([1, 2, 3, 4]));
        database.observe(Some(Arc::new(Documents)));
        database
    }

    fn insert_hash(database: &mut Database, name: &[u8]) {
        let key = database.hasher().key(name);
        let packed = Packing::Hash.empty();
        database.insert(&key, OwnedEntry::packed(name, Packing::Hash, packed, Some(5), 0));
    }

    #[test]
    fn every_way_to_change_a_hash_is_recorded() {
        let changes: [fn(&mut Database, &Key); 8] = [
            |database, key| _ = database.edit(key, |_, _| ()),
            |database, key| _ = database.set_expiry(key, None),
            |database, key| _ = database.remove(key),
            |database, key| database.set_string(key, b"text", Expiry::Clear, 0),
            |database, key| database.set_plain_string(key, b"text", Expiry::Clear, 0),
            |database, key| database.set_integer(key, 1, Expiry::Clear, 0),
            |database, key| _ = database.insert(key, OwnedEntry::integer(key.bytes, 1, None, 0)),
            |database, _| _ = database.expire_step(&mut { Cursor::START }, 6, 100, false, drop),
        ];
        for change in changes {
            for (name, is_observed) in [(&b"doc:1"[..], true), (b"other", false)] {
                let mut database = observed();
                let key = database.hasher().key(name);
                let wanted = is_observed.then(|| vec![name.into()]);
                insert_hash(&mut database, name);
                assert_eq!(database.take_changes().map(|changes| changes.keys), wanted);
                change(&mut database, &key);
                assert_eq!(database.take_changes().map(|changes| changes.keys), wanted);
            }
        }
    }

    #[test]
    fn changes_in_bulk_are_recorded() {
        let mut database = observed();
        let mut other = Database::new(Hasher::new([1, 2, 3, 4]));
        database.clear();
        assert!(database.take_changes().unwrap().is_replaced);
        other.exchange(&mut database);
        assert!(database.take_changes().unwrap().is_replaced);
        insert_hash(&mut other, b"doc:1");
        database.absorb(other);
        assert_eq!(database.take_changes().unwrap().merged, [slot_of(b"doc:1")]);
    }
}
