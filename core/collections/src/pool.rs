//! A dense, chunked array of items addressed by `u32` index.
//!
//! The pool has no gaps: the caller moves the last item into a removed item's slot, so memory
//! tracks the number of items. It grows and shrinks by chunks, and growing never copies more than
//! one chunk. A clone shares all chunks, copy-on-write.
//!
//! Deliberately absent: the meaning of items, and references between them.

use std::ops::{Index, IndexMut};

use super::cow::{COUNTS_BYTES, CopyOnWrite};
use crate::defrag::Mover;

const CHUNK_BITS: u32 = 6;
/// The number of items in a full chunk of a pool, an array that is allocated in chunks.
const CHUNK: usize = 1 << CHUNK_BITS;
/// The initial capacity in items of a chunked array's second and later chunks. The first chunk
/// starts with one item.
const CHUNK_FIRST: usize = CHUNK / 4;

#[derive(Clone, Default)]
pub struct Pool<T> {
    /// The array's items, in copy-on-write chunks. Each chunk's length is its capacity: positions
    /// after the last item hold placeholders.
    chunks: Vec<CopyOnWrite<[T]>>,
    len: u32,
    /// Bytes allocated for the array's chunks of items, excluding the `chunks` vector itself.
    bytes: usize,
}

fn allocated_bytes<T>(chunk: &CopyOnWrite<[T]>) -> usize {
    COUNTS_BYTES + size_of_val(&**chunk)
}

impl<T> Pool<T> {
    /// The bytes allocated for one full chunk of the pool's items, including its reference counts.
    /// Allocators waste least on a power of two or slightly less.
    pub const CHUNK_BYTES: usize = COUNTS_BYTES + CHUNK * size_of::<T>();
}

impl<T: Clone + Default> Pool<T> {
    #[inline]
    pub fn len(&self) -> u32 {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the item at `index`, or `None` beyond the end.
    #[inline]
    pub fn get(&self, index: u32) -> Option<&T> {
        (index < self.len).then(|| &self[index])
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes + self.chunks.capacity() * size_of::<CopyOnWrite<[T]>>()
    }

    /// The number of items in the last chunk. The pool must not be empty.
    fn last_len(&self) -> usize {
        (self.len as usize - 1) % CHUNK + 1
    }

    /// Appends an item and returns its index.
    pub fn push(&mut self, item: T) -> u32 {
        let index = self.len;
        let place = index as usize % CHUNK;
        if place == 0 {
            let first = if index < CHUNK as u32 { 1 } else { CHUNK_FIRST };
            let chunk = CopyOnWrite::filled(T::default(), first);
            self.bytes += allocated_bytes(&chunk);
            if self.chunks.is_empty() {
                self.chunks.reserve_exact(1);
            }
            self.chunks.push(chunk);
        } else if place == self.chunks.last().expect("the pool is not empty").len() {
            self.resize_last((2 * place).min(CHUNK));
        }
        self.len += 1;
        self[index] = item;
        index
    }

    /// Removes and returns the last item.
    pub fn pop(&mut self) -> Option<T> {
        let index = self.len.checked_sub(1)?;
        let item = std::mem::take(&mut self[index]);
        let len = self.last_len() - 1;
        let capacity = self.chunks.last().expect("the pool is not empty").len();
        if len == 0 {
            self.drop_chunk();
        } else {
            self.len = index;
            if len <= capacity / 4 {
                self.resize_last(capacity / 2);
            }
        }
        Some(item)
    }

    /// Reallocates the pool's last chunk with room for `capacity` items, keeping its items.
    fn resize_last(&mut self, capacity: usize) {
        let len = self.last_len();
        let chunk = self.chunks.last_mut().expect("the pool is not empty");
        let mut resized = CopyOnWrite::filled(T::default(), capacity);
        resized.to_mut()[..len].clone_from_slice(&chunk[..len]);
        self.bytes = self.bytes + allocated_bytes(&resized) - allocated_bytes(chunk);
        *chunk = resized;
    }

    /// Frees the last chunk and its items. Returns `false` if the pool is empty.
    pub fn drop_chunk(&mut self) -> bool {
        let Some(chunk) = self.chunks.pop() else { return false };
        self.len = (self.chunks.len() * CHUNK) as u32;
        self.bytes -= allocated_bytes(&chunk);
        if self.chunks.len() <= self.chunks.capacity() / 4 {
            self.chunks.shrink_to(self.chunks.capacity() / 2);
        }
        true
    }

    /// Returns mutable references to two items.
    ///
    /// # Panics
    ///
    /// If the indexes are equal.
    pub fn pair(&mut self, one: u32, other: u32) -> (&mut T, &mut T) {
        let chunk = |index: u32| (index >> CHUNK_BITS) as usize;
        let place = |index: u32| index as usize % CHUNK;
        if chunk(one) == chunk(other) {
            let items =
                self.chunks[chunk(one)].to_mut().get_disjoint_mut([place(one), place(other)]);
            return items.expect("the indexes must differ").into();
        }
        let chunks = self.chunks.get_disjoint_mut([chunk(one), chunk(other)]);
        let [first, second] = chunks.expect("both items exist");
        (&mut first.to_mut()[place(one)], &mut second.to_mut()[place(other)])
    }
}

impl<T> std::fmt::Debug for Pool<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.debug_struct("Pool").field("len", &self.len).finish_non_exhaustive()
    }
}

impl<T> Index<u32> for Pool<T> {
    type Output = T;

    #[inline]
    fn index(&self, index: u32) -> &T {
        &self.chunks[(index >> CHUNK_BITS) as usize][index as usize % CHUNK]
    }
}

impl<T: Clone> IndexMut<u32> for Pool<T> {
    #[inline]
    fn index_mut(&mut self, index: u32) -> &mut T {
        &mut self.chunks[(index >> CHUNK_BITS) as usize].to_mut()[index as usize % CHUNK]
    }
}

impl<T: Clone> Pool<T> {
    /// Defragments the pool's chunks of items, and calls `f` to defragment the allocations that
    /// each item owns. Skips chunks that a clone shares.
    pub fn defragment(&mut self, mover: &mut Mover, mut f: impl FnMut(&mut Mover, &mut T)) {
        mover.vec(&mut self.chunks);
        mover.parts(self.chunks.iter_mut(), |mover, chunk| {
            chunk.defragment(mover).into_iter().flatten().for_each(|item| f(mover, item));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allocated<T>(pool: &Pool<T>) -> usize {
        let chunks: usize = pool.chunks.iter().map(allocated_bytes).sum();
        chunks + pool.chunks.capacity() * size_of::<CopyOnWrite<[T]>>()
    }

    #[test]
    fn memory_tracks_the_number_of_items() {
        let mut pool = Pool::default();
        for number in 0..10 * CHUNK as u64 {
            assert_eq!(u64::from(pool.push([number; 16])), number);
            assert_eq!(pool.memory_bytes(), allocated(&pool));
        }
        assert!(pool.memory_bytes() < 10 * CHUNK * 128 * 11 / 10);
        assert_eq!(pool.clone().memory_bytes(), allocated(&pool.clone()));
        for number in (1..10 * CHUNK as u64).rev() {
            assert_eq!(pool.pop(), Some([number; 16]));
            assert_eq!(pool.memory_bytes(), allocated(&pool));
            assert_eq!(pool[number as u32 - 1], [number - 1; 16]);
        }
        assert!(pool.memory_bytes() < 1024);
        assert_eq!((pool.pop(), pool.pop(), pool.len()), (Some([0; 16]), None, 0));
    }

    #[test]
    fn pair_works_within_and_across_chunks() {
        let mut pool = Pool::default();
        (0..200).for_each(|number| {
            pool.push(number);
        });
        for (one, other) in [(0, 1), (1, 0), (3, 190), (190, 3), (70, 120)] {
            assert_eq!(pool.pair(one, other), (&mut { one }, &mut { other }));
        }
    }

    #[test]
    fn clone_is_unaffected_by_writes() {
        let mut pool = Pool::default();
        (0..300).for_each(|number| assert_eq!(pool.push(number), number));
        let clone = pool.clone();
        pool[70] = 0;
        *pool.pair(10, 200).1 = 0;
        while pool.len() > 100 {
            pool.pop();
            assert_eq!(pool.memory_bytes(), allocated(&pool));
        }
        pool.push(7);
        assert!((0..300).all(|number| clone[number] == number));
        assert_eq!(clone.memory_bytes(), allocated(&clone));
    }
}
