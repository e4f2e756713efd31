//! Numbered items, in copy-on-write chunks. A new item gets the lowest free number.

use std::sync::Arc;

use ringfort_collections::cow::{COUNTS_BYTES, CopyOnWrite};
use ringfort_heap::rounded_size;
use roaring::RoaringBitmap;

/// A chunk is freed with its last item. It is small, so that eviction soon empties some.
const CHUNK: u32 = 31;

/// The second level keeps a clone cheap: it takes one step for this many chunks.
const GROUP: u32 = 128;

type Chunk<T> = CopyOnWrite<[Option<T>]>;

#[derive(Clone)]
pub struct Slab<T> {
    groups: Vec<CopyOnWrite<Vec<Option<Chunk<T>>>>>,
    /// The numbers below `end` that have no item.
    free: Arc<RoaringBitmap>,
    end: u32,
    len: usize,
    chunks_len: usize,
}

/// Where an item is stored.
struct Position {
    group: usize,
    chunk: usize,
    item: usize,
}

impl Position {
    #[inline]
    fn of(number: u32) -> Position {
        let chunk = number / CHUNK;
        Position {
            group: (chunk / GROUP) as usize,
            chunk: (chunk % GROUP) as usize,
            item: (number % CHUNK) as usize,
        }
    }
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Slab { groups: Vec::new(), free: Arc::default(), end: 0, len: 0, chunks_len: 0 }
    }
}

impl<T: Clone> Slab<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns a number that is greater than those of all items.
    pub fn end(&self) -> u32 {
        self.end
    }

    /// Returns the allocated bytes, without those that the items own.
    pub fn memory_bytes(&self) -> usize {
        let chunk_bytes = rounded_size(COUNTS_BYTES + CHUNK as usize * size_of::<Option<T>>());
        let pointer_bytes = self.end.div_ceil(CHUNK) as usize * size_of::<Option<Chunk<T>>>();
        self.chunks_len * chunk_bytes + pointer_bytes
    }

    /// Returns the number that the next item will get.
    pub fn next_number(&self) -> u32 {
        self.free.min().unwrap_or(self.end)
    }

    /// Stores `item`, and returns its number.
    pub fn insert(&mut self, item: T) -> u32 {
        let number = self.next_number();
        if number < self.end {
            Arc::make_mut(&mut self.free).remove(number);
        } else {
            self.end += 1;
        }
        let position = Position::of(number);
        if position.group == self.groups.len() {
            self.groups.push(CopyOnWrite::default());
        }
        let group = self.groups[position.group].to_mut();
        if position.chunk == group.len() {
            group.push(None);
        }
        let chunk = group[position.chunk].get_or_insert_with(|| {
            self.chunks_len += 1;
            CopyOnWrite::filled(None, CHUNK as usize)
        });
        chunk.to_mut()[position.item] = Some(item);
        self.len += 1;
        number
    }

    /// Panics unless `number` is in use, as do the other methods that take one.
    pub fn remove(&mut self, number: u32) -> T {
        let position = Position::of(number);
        let chunk = self.chunk_mut(&position);
        let items = chunk.as_mut().expect("the number is in use").to_mut();
        let item = items[position.item].take().expect("the number is in use");
        if items.iter().all(Option::is_none) {
            *chunk = None;
            self.chunks_len -= 1;
        }
        self.len -= 1;
        let free = Arc::make_mut(&mut self.free);
        free.insert(number);
        while self.end > 0 && free.remove(self.end - 1) {
            self.end -= 1;
        }
        self.groups.truncate(self.end.div_ceil(CHUNK * GROUP) as usize);
        item
    }

    fn chunk_mut(&mut self, position: &Position) -> &mut Option<Chunk<T>> {
        &mut self.groups[position.group].to_mut()[position.chunk]
    }

    #[inline]
    pub fn get(&self, number: u32) -> &T {
        let position = Position::of(number);
        let chunk = self.groups[position.group][position.chunk].as_ref();
        chunk.and_then(|items| items[position.item].as_ref()).expect("the number is in use")
    }

    pub fn get_mut(&mut self, number: u32) -> &mut T {
        let position = Position::of(number);
        let chunk = self.chunk_mut(&position).as_mut();
        chunk
            .and_then(|items| items.to_mut()[position.item].as_mut())
            .expect("the number is in use")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_the_oldest_items_frees_their_memory() {
        let mut slab = Slab::default();
        for item in 0..10_000_u64 {
            assert_eq!(u64::from(slab.insert(item)), item);
        }
        let full_bytes = slab.memory_bytes();
        let snapshot = slab.clone();
        for number in 0..9000 {
            assert_eq!(slab.remove(number), u64::from(number));
        }
        assert!(slab.memory_bytes() < full_bytes / 6, "{} bytes remain", slab.memory_bytes());
        assert_eq!(slab.insert(7), 0);
        assert_eq!(*slab.get(9999), 9999);
        assert_eq!(*snapshot.get(0), 0);
    }
}
