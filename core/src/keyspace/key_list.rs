//! The keys of a multi-key command, hashed and prefetched in groups so that their cache misses
//! overlap.

use ringfort_store::Key;

use crate::keyspace::keys::Keys;

/// The number of keys that are prefetched together. Their memory fits the first-level cache.
const GROUP_KEYS: usize = 32;

/// Yields a [`Key`] for each of a command's key names. It is not an `Iterator`, because the handler
/// uses the key space between two keys.
pub struct KeyList<'k, I> {
    names: I,
    is_started: bool,
    group: Vec<Key<'k>>,
    /// The index in `group` of the next key.
    next: usize,
}

impl<'k, I: Iterator<Item = &'k [u8]>> KeyList<'k, I> {
    #[inline]
    pub fn new(names: I) -> Self {
        KeyList { names, is_started: false, group: Vec::new(), next: 0 }
    }

    #[inline]
    pub fn next(&mut self, keys: &Keys) -> Option<Key<'k>> {
        // The first key was prefetched with its pipeline, and is often the only one.
        if !std::mem::replace(&mut self.is_started, true) {
            return Some(keys.key(self.names.next()?));
        }
        if self.next == self.group.len() {
            if self.names.size_hint().1 == Some(0) {
                return None;
            }
            self.prefetch_group(keys);
        }
        let key = *self.group.get(self.next)?;
        self.next += 1;
        Some(key)
    }

    fn prefetch_group(&mut self, keys: &Keys) {
        self.next = 0;
        self.group.clear();
        self.group.extend(self.names.by_ref().take(GROUP_KEYS).map(|name| keys.key(name)));
        keys.keyspace.databases[keys.database].prefetch_keys(&self.group, true);
    }
}

#[cfg(test)]
mod tests {
    use ringfort_store::Hasher;

    use super::*;

    use crate::keyspace::view::Keyspace;

    #[test]
    fn every_name_is_yielded_once_and_in_order() {
        let keyspace = &mut Keyspace::new(Hasher::new([1, 2, 3, 4]), 1, 1);
        let keys = Keys::internal(keyspace, 0, 0);
        for count in 0..3 * GROUP_KEYS {
            let names: Vec<String> = (0..count).map(|number| number.to_string()).collect();
            let mut list = KeyList::new(names.iter().map(String::as_bytes));
            for name in &names {
                let key = list.next(&keys).unwrap();
                assert_eq!(key.bytes, name.as_bytes());
                assert_eq!(key.fingerprint(), keys.key(key.bytes).fingerprint());
            }
            assert!(list.next(&keys).is_none());
        }
    }
}
