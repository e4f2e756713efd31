//! Finds the indexes that cover a key, in a time that does not grow with their number.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_resp::slot::PROXY_KEY_PREFIX;
use ringfort_store::Prefixes;

use crate::index::Index;

/// Some indexes, by their prefixes.
#[derive(Default)]
pub struct Routes {
    indexes: Vec<Arc<Index>>,
    /// Positions in `indexes`, by the length of a prefix and then by that prefix.
    positions: BTreeMap<usize, BTreeMap<Box<[u8]>, Vec<usize>>>,
}

impl Routes {
    /// Takes one step for each prefix.
    pub fn new(indexes: Vec<Arc<Index>>) -> Routes {
        let mut routes = Routes { indexes, ..Routes::default() };
        for (position, index) in routes.indexes.iter().enumerate() {
            for prefix in shortest(index.definition.prefixes.clone()) {
                let of_length = routes.positions.entry(prefix.len()).or_default();
                of_length.entry(prefix).or_default().push(position);
            }
        }
        routes
    }

    /// Returns the indexes in the order in which they were given.
    pub fn indexes(&self) -> &[Arc<Index>] {
        &self.indexes
    }

    /// Iterates over the positions of the indexes that cover `key`, each once.
    pub fn covering(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        let lengths = if key.starts_with(PROXY_KEY_PREFIX) { 0..0 } else { 0..key.len() + 1 };
        let lists =
            self.positions.range(lengths).filter_map(|(len, lists)| lists.get(&key[..*len]));
        lists.flatten().copied()
    }

    /// Returns at most how many indexes cover one key.
    pub fn overlap(&self) -> usize {
        let longest_lists = self.positions.values().map(|lists| lists.values().map(Vec::len).max());
        longest_lists.flatten().sum()
    }

    /// Returns the prefixes of all covered keys.
    pub fn prefixes(&self) -> Prefixes {
        shortest(self.positions.values().flat_map(BTreeMap::keys).cloned().collect()).into()
    }
}

/// Sorts `prefixes`, and removes those that begin with another.
fn shortest(mut prefixes: Vec<Box<[u8]>>) -> Vec<Box<[u8]>> {
    prefixes.sort_unstable();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    prefixes
}
