//! Numbered items, in copy-on-write chunks. A new item gets the lowest free number.

use std::sync::Arc;

use ringfort_collections::cow::{COUNTS_BYTES, CopyOnWrite};
use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_heap::rounded_size;
use roaring::RoaringBitmap;

/// The numbers in a chunk. It is small, because shrinking or growing one moves all its items.
const CHUNK: u32 = 31;
const ALL_PLACES: u32 = (1 << CHUNK) - 1;

/// The second level keeps a clone cheap: it takes one step for this many chunks.
const GROUP: u32 = 128;

/// The items of consecutive numbers. Eviction removes items at random, and would rarely empty a
/// chunk. So a chunk gives up its empty places once they are a quarter of it.
#[derive(Clone)]
struct Chunk<T> {
    /// A bit for each number that has a place in `items`.
    places: u32,
    items: CopyOnWrite<[Option<T>]>,
}

impl<T: Clone> Chunk<T> {
    fn new(places: u32) -> Chunk<T> {
        Chunk { places, items: CopyOnWrite::filled(None, places.count_ones() as usize) }
    }

    fn memory_bytes(&self) -> usize {
        rounded_size(COUNTS_BYTES + size_of_val(&*self.items))
    }

    fn has_place(&self, item: usize) -> bool {
        self.places & (1 << item) != 0
    }

    #[inline]
    fn place_of(&self, item: usize) -> usize {
        if self.places == ALL_PLACES {
            return item;
        }
        assert!(self.has_place(item), "the number is in use");
        (self.places & ((1 << item) - 1)).count_ones() as usize
    }

    fn place_mut(&mut self, item: usize) -> &mut Option<T> {
        let place = self.place_of(item);
        &mut self.items.to_mut()[place]
    }

    /// Returns a bit for each number that has an item.
    fn used_places(&self) -> u32 {
        let placed = (0..CHUNK as usize).filter(|item| self.has_place(*item));
        let used = placed.zip(self.items.iter()).filter(|(_, place)| place.is_some());
        used.fold(0, |bits, (item, _)| bits | (1 << item))
    }

    /// Moves the items to a chunk with these `places`, which must include the used ones.
    fn resize(&mut self, places: u32) {
        let mut resized = Chunk::new(places);
        for item in 0..CHUNK as usize {
            if self.has_place(item) && resized.has_place(item) {
                *resized.place_mut(item) = self.place_mut(item).take();
            }
        }
        *self = resized;
    }
}

#[derive(Clone)]
pub struct Slab<T> {
    groups: Vec<CopyOnWrite<Vec<Option<Chunk<T>>>>>,
    /// The numbers below `end` that have no item.
    free: Arc<RoaringBitmap>,
    end: u32,
    len: usize,
    chunk_bytes: usize,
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
        Slab { groups: Vec::new(), free: Arc::default(), end: 0, len: 0, chunk_bytes: 0 }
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
        let pointer_bytes = self.end.div_ceil(CHUNK) as usize * size_of::<Option<Chunk<T>>>();
        self.chunk_bytes + pointer_bytes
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
            let chunk = Chunk::new(ALL_PLACES);
            self.chunk_bytes += chunk.memory_bytes();
            chunk
        });
        if !chunk.has_place(position.item) {
            self.chunk_bytes -= chunk.memory_bytes();
            chunk.resize(ALL_PLACES);
            self.chunk_bytes += chunk.memory_bytes();
        }
        *chunk.place_mut(position.item) = Some(item);
        self.len += 1;
        number
    }

    /// Panics unless `number` is in use, as do the other methods that take one.
    pub fn remove(&mut self, number: u32) -> T {
        let position = Position::of(number);
        let slot = &mut self.groups[position.group].to_mut()[position.chunk];
        let chunk = slot.as_mut().expect("the number is in use");
        let item = chunk.place_mut(position.item).take().expect("the number is in use");
        let used_len = chunk.items.iter().flatten().count();
        // The last chunk is still being filled.
        let is_last = number / CHUNK == (self.end - 1) / CHUNK;
        if used_len == 0 {
            self.chunk_bytes -= chunk.memory_bytes();
            *slot = None;
        } else if !is_last && 4 * used_len <= 3 * chunk.items.len() {
            self.chunk_bytes -= chunk.memory_bytes();
            chunk.resize(chunk.used_places());
            self.chunk_bytes += chunk.memory_bytes();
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
        chunk
            .and_then(|chunk| chunk.items[chunk.place_of(position.item)].as_ref())
            .expect("the number is in use")
    }

    pub fn get_mut(&mut self, number: u32) -> &mut T {
        let position = Position::of(number);
        let chunk = self.chunk_mut(&position).as_mut();
        chunk
            .and_then(|chunk| chunk.place_mut(position.item).as_mut())
            .expect("the number is in use")
    }
}

impl<T: Clone + Defragment> Defragment for Slab<T> {
    fn defragment(&mut self, mover: &mut Mover) {
        mover.parts(self.groups.iter_mut(), |mover, group| {
            if let Some(chunks) = group.defragment(mover) {
                mover.vec(chunks);
            }
        });
        for group in self.groups.iter_mut().filter(|group| !group.is_shared()) {
            mover.parts(group.to_mut().iter_mut(), |mover, chunk| {
                // Moving the chunk itself would clone its items.
                if let Some(chunk) = chunk.as_mut().filter(|chunk| !chunk.items.is_shared()) {
                    if chunk.items.is_worth_moving(mover) {
                        chunk.resize(chunk.places);
                    }
                    chunk
                        .items
                        .to_mut()
                        .iter_mut()
                        .flatten()
                        .for_each(|item| item.defragment(mover));
                }
            });
        }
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

    /// Regression: the memory must shrink although no chunk becomes empty.
    #[test]
    fn removing_scattered_items_frees_their_memory() {
        let mut slab = Slab::default();
        for item in 0..10_000_u32 {
            slab.insert([item; 16]);
        }
        let full_bytes = slab.memory_bytes();
        let (kept, removed): (Vec<u32>, Vec<u32>) = (0..10_000).partition(|number| number % 5 == 4);
        for &number in &removed {
            assert_eq!(slab.remove(number), [number; 16]);
        }
        assert!(slab.memory_bytes() < full_bytes / 3, "{} bytes remain", slab.memory_bytes());
        let snapshot = slab.clone();
        for &number in &removed {
            assert_eq!(slab.insert([number; 16]), number);
        }
        assert!((0..10_000).all(|number| *slab.get(number) == [number; 16]));
        assert!(kept.iter().all(|&number| *snapshot.get(number) == [number; 16]));
        assert_eq!(slab.memory_bytes(), full_bytes);
    }
}
