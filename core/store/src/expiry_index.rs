//! An index of keys by expiry time, for active expiry.
//!
//! Each stripe has two:
//!
//! - The hashes that have fields with a TTL, each with its earliest field expiry. Every write keeps
//!   the index exact, so active expiry finds expired fields without scanning. If no field has a
//!   TTL, the cost is one check of an empty map. Each hash tracks its individual fields itself.
//! - The keys that a replica must delete itself. See [`super::Database::note_own_expiry`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The bytes that an expiry index uses per key in addition to the key itself: its items in two
/// B-trees, and the `Arc`'s counts.
const OVERHEAD_BYTES: usize = 96;

#[derive(Clone, Debug, Default)]
pub struct ExpiryIndex {
    by_key: BTreeMap<Arc<[u8]>, i64>,
    by_time: BTreeSet<(i64, Arc<[u8]>)>,
    key_bytes: usize,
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

    /// Returns the key with the earliest expiry time, if that time is before `now`.
    #[inline]
    pub fn due(&self, now: i64) -> Option<&[u8]> {
        self.first().filter(|(at, _)| *at < now).map(|(_, key)| key)
    }

    /// Returns the earliest expiry time in the index and its key, or `None` if the index is empty.
    #[inline]
    pub fn first(&self) -> Option<(i64, &[u8])> {
        self.by_time.first().map(|(at, key)| (*at, &**key))
    }

    /// Iterates over the indexed keys and their expiry times, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], i64)> {
        self.by_key.iter().map(|(key, at)| (&**key, *at))
    }

    /// Sets the next expiry time for `key`. `None` removes the key from the index.
    pub(super) fn set(&mut self, key: &[u8], next: Option<i64>) {
        match (self.by_key.get_key_value(key), next) {
            (None, None) => {}
            (None, Some(next)) => {
                let key: Arc<[u8]> = key.into();
                self.key_bytes += key.len();
                self.by_time.insert((next, key.clone()));
                self.by_key.insert(key, next);
            }
            (Some((key, at)), next) => {
                let (key, at) = (key.clone(), *at);
                let mut place = (at, key);
                self.by_time.remove(&place);
                match next {
                    Some(next) => {
                        *self.by_key.get_mut(&place.1).expect("the key was just found") = next;
                        place.0 = next;
                        self.by_time.insert(place);
                    }
                    None => {
                        self.by_key.remove(&place.1);
                        self.key_bytes -= place.1.len();
                    }
                }
            }
        }
    }

    /// Frees about `entries` keys of an expiry index that is being discarded. Returns whether any
    /// are left.
    pub(super) fn drop_some(&mut self, entries: usize) -> bool {
        for _ in 0..entries {
            if let (None, None) = (self.by_key.pop_first(), self.by_time.pop_first()) {
                return false;
            }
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
            steps in prop::collection::vec((0..20u8, prop::option::of(0..50i64)), 0..200),
        ) {
            let (mut expiries, mut model) = (ExpiryIndex::default(), BTreeMap::new());
            for (key, next) in steps {
                expiries.set(&vec![b'k'; key.into()], next);
                match next {
                    Some(next) => model.insert(key, next),
                    None => model.remove(&key),
                };
                let first = model.iter().map(|(key, at)| (*at, *key)).min();
                let found = expiries.first().map(|(at, key)| (at, key.len() as u8));
                prop_assert_eq!(found, first);
                prop_assert_eq!(expiries.len(), model.len());
                let key_bytes: usize = model.keys().map(|key| usize::from(*key)).sum();
                prop_assert_eq!(expiries.memory_bytes(), model.len() * OVERHEAD_BYTES + key_bytes);
            }
        }
    }
}
