//! One partition of the tracking table: a hash table from key names to their readers.
//!
//! The standard library's table is not used, because pipelines need to prefetch entries. This one
//! uses linear probing without tombstones (Knuth, volume 3, section 6.4, algorithm R).

use ringfort_store::random::next_random;
use ringfort_store::{DropSome, Key, prefetch};

use super::names::{NameBuffer, NameBufferFull, NameOffset};
use super::readers::{Readers, RetiredTrackers, TrackerId};

#[derive(Debug, Default)]
pub(super) struct TablePartition {
    /// The cells of the open-addressing hash table in one partition of the client-side caching
    /// tracking table. At most four fifths are occupied.
    places: Vec<PartitionCell>,
    names: NameBuffer,
    len: usize,
    /// The number of (key, client) pairs in one partition of the client-side caching tracking
    /// table.
    items: usize,
}

pub(super) type PartitionCell = Option<Entry>;
const _: () = assert!(size_of::<PartitionCell>() == 24);

#[derive(Debug)]
pub(super) struct Entry {
    /// The upper 32 bits of a tracked key's hash ([`Key::position`]), which determine its cell in
    /// the tracking table.
    position: u32,
    name: NameOffset,
    readers: Readers,
}

/// Returns the cell at which probing for the key hash `position` starts, in a partition of the
/// client-side caching tracking table that has `places` cells.
#[inline]
pub(super) fn home(position: u32, places: usize) -> usize {
    ((u64::from(position) * places as u64) >> 32) as usize
}

/// Prefetches the tracking table cell `first` and the cache line after it, because a probe sequence
/// often continues there.
#[inline]
pub(super) fn prefetch_run(first: *const PartitionCell) {
    prefetch(first);
    prefetch(first.wrapping_byte_add(64));
}

impl TablePartition {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn items(&self) -> usize {
        self.items
    }

    /// Estimates the partition's memory. A key's readers are a sparse bitmap, of which each reader after
    /// the first is taken to need a byte.
    pub fn memory_bytes(&self) -> usize {
        size_of_val(&self.places[..]) + self.names.memory_bytes() + (self.items - self.len)
    }

    #[inline]
    pub fn places(&self) -> &[PartitionCell] {
        &self.places
    }

    /// Prefetches the stored key name of the tracking table entry with the hash `position`. Returns
    /// `true` if that entry's readers are in a separate allocation, so that
    /// [`TablePartition::prefetch_readers`] is worth calling afterwards.
    #[inline]
    pub fn prefetch_name(&self, position: u32) -> bool {
        let entry = self.probe(position, |_| true).map(|(_, entry)| entry);
        self.names.prefetch(entry.map(|entry| entry.name));
        entry.is_some_and(|entry| entry.readers.prefetch())
    }

    pub fn prefetch_readers(&self, position: u32) {
        self.probe(position, |_| true).inspect(|(_, entry)| entry.readers.prefetch_words());
    }

    /// Records that the tracking client `id` has read `key`. Returns whether the key is new to the
    /// tracking table.
    #[inline]
    pub fn insert(&mut self, key: &Key, id: TrackerId) -> Result<bool, NameBufferFull> {
        match self.find(key).and_then(|at| self.places[at].as_mut()) {
            Some(entry) => {
                self.items += usize::from(entry.readers.insert(id));
                Ok(false)
            }
            None => self.add(key, id).map(|()| true),
        }
    }

    pub fn remove(&mut self, key: &Key) -> Option<Readers> {
        let entry = self.take(self.find(key)?)?;
        self.shrink_if_sparse();
        Some(entry.readers)
    }

    /// Removes `count` uniformly random keys from a partition of the tracking table, and passes
    /// each with its readers to `evicted`. The partition must have that many. It retries on an
    /// empty cell, because taking the next entry instead would cluster the remaining ones into ever
    /// longer runs.
    pub fn evict(
        &mut self,
        count: usize,
        random: &mut u64,
        mut evicted: impl FnMut(&[u8], &Readers),
    ) {
        let places = self.places.len();
        let draw = move |random: &mut u64| home((next_random(random) >> 32) as u32, places);
        // Prefetch the same random draws first, so that their cache misses overlap.
        let ahead = (0..count * places / self.len)
            .scan(*random, |random, _| Some(&self.places[draw(random)]));
        ahead.clone().for_each(|place| prefetch_run(place));
        ahead.flatten().for_each(|entry| self.names.prefetch(Some(entry.name)));
        let (left, mut buffer) = (self.len - count, Vec::new());
        while self.len > left {
            if let Some(entry) = self.take(draw(random)) {
                evicted(self.names.get(entry.name, &mut buffer), &entry.readers);
            }
        }
        self.shrink_if_sparse();
    }

    /// Removes the keys for which `goes` returns `true` from a partition of the client-side caching
    /// tracking table, and returns their number.
    pub fn remove_if(&mut self, mut goes: impl FnMut(&[u8], &Readers) -> bool) -> usize {
        let mut buffer = Vec::new();
        self.retain(|names, entry| !goes(names.get(entry.name, &mut buffer), &entry.readers))
    }

    /// Removes former CLIENT TRACKING clients from the readers of all keys in a partition of the
    /// tracking table. Returns the number of keys that were removed because no reader was left.
    pub fn remove_readers(&mut self, retired: &RetiredTrackers) -> usize {
        self.retain(|_, entry| entry.readers.remove_retired(retired))
    }

    fn retain(&mut self, mut stays: impl FnMut(&NameBuffer, &mut Entry) -> bool) -> usize {
        let mut removed = 0;
        self.items = 0;
        for place in &mut self.places {
            let Some(entry) = place else { continue };
            if stays(&self.names, entry) {
                self.items += entry.readers.len();
            } else {
                self.names.release(entry.name);
                removed += 1;
                *place = None;
            }
        }
        if removed > 0 {
            self.len -= removed;
            self.resize();
            self.shrink_if_sparse();
        }
        removed
    }

    #[inline]
    fn find(&self, key: &Key) -> Option<usize> {
        let is_it = |entry: &Entry| self.names.is(entry.name, key.bytes);
        self.probe(key.position(), is_it).map(|(at, _)| at)
    }

    #[inline]
    fn probe(&self, position: u32, is_it: impl Fn(&Entry) -> bool) -> Option<(usize, &Entry)> {
        let mut at = home(position, self.places.len());
        loop {
            let entry = self.places.get(at)?.as_ref()?;
            if entry.position == position && is_it(entry) {
                return Some((at, entry));
            }
            at = self.after(at);
        }
    }

    #[inline]
    fn after(&self, at: usize) -> usize {
        if at + 1 == self.places.len() { 0 } else { at + 1 }
    }

    fn add(&mut self, key: &Key, id: TrackerId) -> Result<(), NameBufferFull> {
        let name = self.names.add(key.bytes)?;
        self.len += 1;
        self.items += 1;
        if self.len * 5 > self.places.len() * 4 {
            self.resize();
        }
        self.put(Entry { position: key.position(), name, readers: Readers::of(id) });
        Ok(())
    }

    fn put(&mut self, entry: Entry) {
        let mut at = home(entry.position, self.places.len());
        while self.places[at].is_some() {
            at = self.after(at);
        }
        self.places[at] = Some(entry);
    }

    /// Removes the tracking table entry in cell `gap`, if any, and shifts the later entries of its
    /// probe sequence back. Its key name stays readable until the next compaction.
    fn take(&mut self, mut gap: usize) -> Option<Entry> {
        let taken = self.places[gap].take()?;
        let mut at = self.after(gap);
        while let Some(entry) = &self.places[at] {
            // Wrapping subtraction keeps distances in order when the run wraps around the table's
            // end.
            let way = |from: usize| at.wrapping_sub(from);
            if way(home(entry.position, self.places.len())) >= way(gap) {
                self.places.swap(gap, at);
                gap = at;
            }
            at = self.after(at);
        }
        self.len -= 1;
        self.items -= taken.readers.len();
        self.names.release(taken.name);
        Some(taken)
    }

    fn shrink_if_sparse(&mut self) {
        if self.len * 6 < self.places.len() {
            self.resize();
        }
        self.names.compact(self.places.iter_mut().flatten().map(|entry| &mut entry.name));
    }

    #[cold]
    fn resize(&mut self) {
        let places = std::iter::repeat_with(|| None).take((self.len * 7).div_ceil(4)).collect();
        let old = std::mem::replace(&mut self.places, places);
        old.into_iter().flatten().for_each(|it| self.put(it));
    }
}

impl DropSome for TablePartition {
    fn drop_some(&mut self, budget: usize) -> bool {
        self.places.truncate(self.places.len().saturating_sub(budget));
        !self.places.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    /// Creates a test key with one of only a few hash values, some at the end of the hash table, so
    /// that keys collide and probe sequences wrap around.
    fn key(bytes: &[u8]) -> Key<'_> {
        let hash = u64::MAX - (bytes.len() as u64 % 7) * (u64::MAX / 9);
        Key { bytes, slot: Default::default(), hash }
    }

    proptest! {
        #[test]
        fn a_part_is_a_map_from_names_to_sets(
            steps in prop::collection::vec((0..12, 0usize..40, 0usize..8), 1..300),
        ) {
            let (mut part, mut random) = (TablePartition::default(), 1);
            let mut plain = BTreeMap::<Vec<u8>, BTreeSet<TrackerId>>::new();
            for (what, name, id) in steps {
                let (name, id) = ([vec![255; name / 2 * 17], vec![name as u8; name % 4 * 85]].concat(), TrackerId::at(id * 21));
                match what {
                    0..=2 => {
                        let readers = part.remove(&key(&name)).map(|it| it.iter().collect());
                        assert_eq!(readers, plain.remove(&name));
                    }
                    3 if !plain.is_empty() => part.evict(1, &mut random, |name, readers| {
                        assert_eq!(Some(readers.iter().collect()), plain.remove(name));
                    }),
                    4 => {
                        let mut retired = RetiredTrackers::default();
                        retired.insert(id);
                        part.remove_readers(&retired);
                        plain.retain(|_, readers| !readers.remove(&id) || !readers.is_empty());
                    }
                    _ => {
                        assert_eq!(part.insert(&key(&name), id).unwrap(), !plain.contains_key(&name));
                        plain.entry(name).or_default().insert(id);
                    }
                }
                let items = plain.values().map(BTreeSet::len).sum();
                assert_eq!((part.len(), part.items()), (plain.len(), items));
            }
            for name in plain.keys() {
                assert!(part.remove(&key(name)).is_some());
            }
            assert_eq!(part.places.capacity(), 0);
        }
    }
}
