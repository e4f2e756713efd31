//! A growing array of fixed-width rows of atomics, which threads read without a lock.
//!
//! Rows are allocated in chunks and never move. Each directory of chunks is twice as long as the
//! one before.

use std::sync::OnceLock;

const CHUNK_BITS: u32 = 7;
const CHUNK_ROWS: usize = 1 << CHUNK_BITS;
const DIRECTORIES: usize = (u32::BITS - CHUNK_BITS + 1) as usize;

type Chunk<T> = OnceLock<Box<[T]>>;

pub struct SharedArray<T> {
    width: usize,
    directories: [OnceLock<Box<[Chunk<T>]>>; DIRECTORIES],
}

impl<T: Default> SharedArray<T> {
    pub fn new(width: usize) -> SharedArray<T> {
        SharedArray { width, directories: Default::default() }
    }

    /// Makes sure that `row` exists, and returns the number of bytes that this allocated.
    pub fn allocate(&self, row: u32) -> usize {
        let (directory, chunk) = locate(row);
        let mut bytes = 0;
        let chunks = self.directories[directory].get_or_init(|| filled(1 << directory, &mut bytes));
        chunks[chunk].get_or_init(|| filled(CHUNK_ROWS * self.width, &mut bytes));
        bytes
    }

    /// # Panics
    /// If the row was not allocated.
    #[inline]
    pub fn row(&self, row: u32) -> &[T] {
        let (directory, chunk) = locate(row);
        let chunk = self.directories[directory].get().and_then(|chunks| chunks[chunk].get());
        &chunk.expect("the row exists")[row as usize % CHUNK_ROWS * self.width..][..self.width]
    }
}

#[inline]
fn locate(row: u32) -> (usize, usize) {
    let number = (row >> CHUNK_BITS) + 1;
    (number.ilog2() as usize, (number - (1 << number.ilog2())) as usize)
}

fn filled<T: Default>(len: usize, bytes: &mut usize) -> Box<[T]> {
    *bytes += len * size_of::<T>();
    std::iter::repeat_with(T::default).take(len).collect()
}
