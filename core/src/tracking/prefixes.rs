//! The prefixes of all broadcast-mode trackers. Matching a key costs one lookup per distinct prefix
//! length.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::readers::TrackerId;

#[derive(Default)]
pub(super) struct Prefixes {
    by_length: BTreeMap<usize, OfOneLength>,
}

type OfOneLength = HashMap<Arc<[u8]>, BTreeSet<TrackerId>, ahash::RandomState>;

impl Prefixes {
    pub fn add(&mut self, prefix: &[u8], id: TrackerId) -> Arc<[u8]> {
        let entry = self.by_length.entry(prefix.len()).or_default().entry(prefix.into());
        let shared = Arc::clone(entry.key());
        entry.or_default().insert(id);
        shared
    }

    pub fn remove(&mut self, prefix: &[u8], id: TrackerId) {
        let Some(all) = self.by_length.get_mut(&prefix.len()) else { return };
        if all.get_mut(prefix).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            all.remove(prefix);
        }
        if all.is_empty() {
            self.by_length.remove(&prefix.len());
        }
    }

    pub fn len(&self) -> usize {
        self.by_length.values().map(HashMap::len).sum()
    }

    /// Iterates over the clients in CLIENT TRACKING's BCAST mode that subscribed to a prefix of the
    /// key `name`, each with that prefix's length.
    pub fn matching(&self, name: &[u8]) -> impl Iterator<Item = (TrackerId, usize)> {
        self.by_length.range(..=name.len()).flat_map(move |(&length, all)| {
            all.get(&name[..length]).into_iter().flatten().map(move |id| (*id, length))
        })
    }
}
