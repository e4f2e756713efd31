//! An index of keys by expiry time, for active expiry.
//!
//! Each stripe has two:
//!
//! - The hashes that have fields with a TTL, each with its earliest field expiry. Every write keeps
//!   the index exact, so active expiry finds expired fields without scanning. If no field has a
//!   TTL, the cost is one check of an empty map. Each hash tracks its individual fields itself.
//!   Cold hashes are ordered separately, because they must be loaded before a field can be removed.
//! - The keys that a replica must delete itself. See [`super::Database::note_own_expiry`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The bytes that an expiry index uses per key in addition to the key itself: its items in two
/// B-trees, and the `Arc`'s counts.
pub(super) const OVERHEAD_BYTES: usize = 96;

/// The next expiry time of a key or of its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Deadline {
    pub(super) at: i64,
    /// Whether the value is in the tier, and must be loaded before its fields can expire.
    pub(super) is_cold: bool,
}

/// Keys with their next expiry times, ordered both by key and by time.
#[derive(Clone, Debug, Default)]
pub struct ExpiryIndex {
    by_key: BTreeMap<Arc<[u8]>, i64>,
    by_time: BTreeSet<(i64, Arc<[u8]>)>,
    cold_by_time: BTreeSet<(i64, Arc<[u8]>)>,
    key_bytes: usize,
    /// The most keys that it has had since it was built.
    len_max: usize,
}

impl ExpiryIndex {
    /// Returns the number of keys in the expiry index.
    #[inline]
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Returns the estimated memory use of the expiry index, in bytes.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.len() * OVERHEAD_BYTES + self.key_bytes
    }

    /// Returns the earliest key that is not cold, if it expired before `now`.
    #[inline]
    pub fn due(&self, now: i64) -> Option<&[u8]> {
        self.by_time.first().filter(|(at, _)| *at < now).map(|(_, key)| &**key)
    }

    /// Returns the cold keys that expired before `now`, the earliest first.
    pub(super) fn cold_due(&self, now: i64) -> impl Iterator<Item = &[u8]> {
        self.cold_by_time.iter().take_while(move |(at, _)| *at < now).map(|(_, key)| &**key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], Deadline)> {
        let sets = [(&self.by_time, false), (&self.cold_by_time, true)];
        sets.into_iter().flat_map(|(set, is_cold)| {
            set.iter().map(move |(at, key)| (&**key, Deadline { at: *at, is_cold }))
        })
    }

    /// Sets the next expiry time for `key`. `None` removes the key from the index.
    pub(super) fn set(&mut self, key: &[u8], next: Option<Deadline>) {
        let known = self.remove_from_order(key);
        let Some(Deadline { at, is_cold }) = next else {
            if self.by_key.remove(key).is_some() {
                self.key_bytes -= key.len();
            }
            return;
        };
        if known.is_none() {
            self.key_bytes += key.len();
        }
        let key = known.unwrap_or_else(|| key.into());
        let by_time = if is_cold { &mut self.cold_by_time } else { &mut self.by_time };
        by_time.insert((at, key.clone()));
        self.by_key.insert(key, at);
        self.len_max = self.len_max.max(self.len());
    }

    /// Removals leave the nodes of a B-tree scattered, and they cannot be moved one by one. So this
    /// rebuilds the index once a quarter of its keys have left.
    pub(super) fn defragment(&mut self) {
        if self.len() < self.len_max / 4 * 3 {
            let scattered = std::mem::take(self);
            scattered.iter().for_each(|(key, deadline)| self.set(key, Some(deadline)));
        }
    }

    /// Removes `key` from the set that is ordered by time, and returns its shared copy.
    fn remove_from_order(&mut self, key: &[u8]) -> Option<Arc<[u8]>> {
        let (key, at) = self.by_key.get_key_value(key)?;
        let place = (*at, key.clone());
        if !self.by_time.remove(&place) {
            self.cold_by_time.remove(&place);
        }
        let (_, key) = place;
        Some(key)
    }

    /// Frees about `entries` keys of an expiry index that is being discarded. Returns whether any
    /// are left.
    pub(super) fn drop_some(&mut self, entries: usize) -> bool {
        for _ in 0..entries {
            if self.by_key.pop_first().is_none() {
                return false;
            }
            self.by_time.pop_first().or_else(|| self.cold_by_time.pop_first());
        }
        !self.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn earliest_key_matches_a_reference_map(
            steps in prop::collection::vec(
                (0..20u8, prop::option::of((0..50i64, any::<bool>()))),
                0..200,
            ),
        ) {
            const NOW: i64 = 25;
            let mut expiries = ExpiryIndex::default();
            let mut model = BTreeMap::new();
            for (key, next) in steps {
                let next = next.map(|(at, is_cold)| Deadline { at, is_cold });
                expiries.set(&vec![b'k'; key.into()], next);
                expiries.defragment();
                match next {
                    Some(next) => model.insert(key, next),
                    None => model.remove(&key),
                };
                let due = |is_cold| -> BTreeSet<(i64, usize)> {
                    let is_due = |next: &Deadline| next.is_cold == is_cold && next.at < NOW;
                    let due = model.iter().filter(|(_, deadline)| is_due(deadline));
                    due.map(|(key, deadline)| (deadline.at, usize::from(*key))).collect()
                };
                let first = due(false).first().map(|(_, key)| *key);
                prop_assert_eq!(expiries.due(NOW).map(<[u8]>::len), first);
                let cold = due(true).into_iter().map(|(_, key)| key);
                prop_assert!(expiries.cold_due(NOW).map(<[u8]>::len).eq(cold));
                prop_assert_eq!(expiries.len(), model.len());
                let key_bytes: usize = model.keys().map(|key| usize::from(*key)).sum();
                prop_assert_eq!(expiries.memory_bytes(), model.len() * OVERHEAD_BYTES + key_bytes);
            }
        }
    }
}
