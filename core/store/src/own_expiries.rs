//! The keys of a stripe that a replica must delete itself, ordered by their expiry time. See
//! [`super::Database::note_own_expiry`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The bytes per key in addition to the key itself: its items in two B-trees, and the `Arc`'s counts.
const OVERHEAD_BYTES: usize = 96;

#[derive(Debug, Default)]
pub(super) struct OwnExpiries {
    by_key: BTreeMap<Arc<[u8]>, i64>,
    by_time: BTreeSet<(i64, Arc<[u8]>)>,
    key_bytes: usize,
}

impl OwnExpiries {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Returns the estimated memory use, in bytes.
    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        self.len() * OVERHEAD_BYTES + self.key_bytes
    }

    /// Returns the earliest key, if it expired before `now`.
    #[inline]
    pub(super) fn due(&self, now: i64) -> Option<&[u8]> {
        self.by_time.first().filter(|(at, _)| *at < now).map(|(_, key)| &**key)
    }

    /// Sets the expiry time of `key`. `None` removes the key.
    pub(super) fn set(&mut self, key: &[u8], expire_at: Option<i64>) {
        if let Some((known, at)) = self.by_key.remove_entry(key) {
            self.by_time.remove(&(at, known));
            self.key_bytes -= key.len();
        }
        if let Some(at) = expire_at {
            self.key_bytes += key.len();
            let key = Arc::<[u8]>::from(key);
            self.by_time.insert((at, key.clone()));
            self.by_key.insert(key, at);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn earliest_key_matches_a_reference_map(
            steps in prop::collection::vec((0..20usize, prop::option::of(0..50i64)), 0..200),
        ) {
            const NOW: i64 = 25;
            let mut expiries = OwnExpiries::default();
            let mut model = BTreeMap::new();
            for (key_bytes, expire_at) in steps {
                expiries.set(&vec![b'k'; key_bytes], expire_at);
                match expire_at {
                    Some(at) => model.insert(key_bytes, at),
                    None => model.remove(&key_bytes),
                };
                let first = model.iter().map(|(key_bytes, at)| (*at, *key_bytes)).min();
                let due = first.filter(|(at, _)| *at < NOW).map(|(_, key_bytes)| key_bytes);
                prop_assert_eq!(expiries.due(NOW).map(<[u8]>::len), due);
                let key_bytes: usize = model.keys().sum();
                prop_assert_eq!(expiries.memory_bytes(), model.len() * OVERHEAD_BYTES + key_bytes);
            }
        }
    }
}
