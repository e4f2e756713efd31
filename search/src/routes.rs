//! Finds the indexes that cover a key, in a time that does not grow with their number.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_resp::slot::PROXY_KEY_PREFIX;
use ringfort_sort::ColdSort;
use ringfort_store::KeyFilter;
use rpds::RedBlackTreeMapSync;

use crate::index::Index;

type IndexesByPrefix = RedBlackTreeMapSync<Box<[u8]>, Vec<Arc<Index>>>;

/// Some indexes, by their names and by their prefixes. A clone shares the trees.
#[derive(Clone, Default)]
pub struct Routes {
    by_name: RedBlackTreeMapSync<String, Arc<Index>>,
    by_prefix_len: BTreeMap<usize, IndexesByPrefix>,
}

impl Routes {
    /// Adds an index whose name is new.
    pub fn add(&mut self, index: &Arc<Index>) {
        self.by_name.insert_mut(index.definition.name.clone(), Arc::clone(index));
        for prefix in shortest_prefixes(index) {
            let by_prefix = self.by_prefix_len.entry(prefix.len()).or_default();
            match by_prefix.get_mut(&prefix) {
                Some(indexes) => indexes.push(Arc::clone(index)),
                None => by_prefix.insert_mut(prefix, vec![Arc::clone(index)]),
            }
        }
    }

    /// Removes one of these indexes.
    pub fn remove(&mut self, index: &Arc<Index>) {
        self.by_name.remove_mut(&index.definition.name);
        for prefix in shortest_prefixes(index) {
            let by_prefix = self.by_prefix_len.get_mut(&prefix.len()).expect("it was added");
            let indexes = by_prefix.get_mut(&prefix).expect("it was added");
            indexes.retain(|other| !Arc::ptr_eq(other, index));
            if indexes.is_empty() {
                by_prefix.remove_mut(&prefix);
            }
            if by_prefix.is_empty() {
                self.by_prefix_len.remove(&prefix.len());
            }
        }
    }

    /// Looks up an index by its name, which is not an alias.
    pub fn get(&self, name: &str) -> Option<&Arc<Index>> {
        self.by_name.get(name)
    }

    /// Iterates over the indexes in the order of their names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Index>> {
        self.by_name.values()
    }

    /// Iterates over the indexes that cover `key`, each once.
    pub fn covering(&self, key: &[u8]) -> impl Iterator<Item = &Arc<Index>> {
        let lengths = if key.starts_with(PROXY_KEY_PREFIX) { 0..0 } else { 0..key.len() + 1 };
        let candidates = self.by_prefix_len.range(lengths);
        candidates.filter_map(|(len, by_prefix)| by_prefix.get(&key[..*len])).flatten()
    }

    /// Returns at most how many indexes cover one key.
    pub fn overlap(&self) -> usize {
        let most_indexes = |by_prefix: &IndexesByPrefix| by_prefix.values().map(Vec::len).max();
        self.by_prefix_len.values().filter_map(most_indexes).sum()
    }
}

impl KeyFilter for Routes {
    fn covers(&self, key: &[u8]) -> bool {
        self.covering(key).next().is_some()
    }
}

/// Returns the prefixes of an index, without those that begin with another.
fn shortest_prefixes(index: &Index) -> Vec<Box<[u8]>> {
    let mut prefixes = index.definition.prefixes.clone();
    prefixes.cold_sort();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    prefixes
}
