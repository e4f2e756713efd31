//! One value for each document, stored densely, so that sorting and scoring read no document.

use ringfort_collections::cow::CopyOnWrite;
use ringfort_collections::defrag::Mover;

/// A change copies this many values if a query has a snapshot.
const CHUNK: usize = 1024;

#[derive(Clone, Default)]
pub struct Column<T> {
    /// A chunk is empty until one of its values is set, and grows with them.
    chunks: Vec<CopyOnWrite<Vec<T>>>,
    /// The default, for a document without a value.
    absent: T,
}

impl<T: Clone + Default> Column<T> {
    #[inline]
    pub fn get(&self, document: u32) -> &T {
        let chunk = self.chunks.get(document as usize / CHUNK);
        chunk.and_then(|values| values.get(document as usize % CHUNK)).unwrap_or(&self.absent)
    }

    pub fn set(&mut self, document: u32, value: T) {
        let chunk = document as usize / CHUNK;
        let position = document as usize % CHUNK;
        if self.chunks.len() <= chunk {
            self.chunks.resize_with(chunk + 1, CopyOnWrite::default);
        }
        let values = self.chunks[chunk].to_mut();
        if values.len() <= position {
            values.resize((position + 1).next_power_of_two(), T::default());
        }
        values[position] = value;
    }

    /// Frees the chunks that hold only documents from `end` on.
    pub fn truncate(&mut self, end: u32) {
        self.chunks.truncate((end as usize).div_ceil(CHUNK));
    }

    /// `visit` moves what a value owns.
    pub fn defragment(&mut self, mover: &mut Mover, visit: impl Fn(&mut Mover, &mut T)) {
        mover.parts(self.chunks.iter_mut(), |mover, chunk| {
            if let Some(values) = chunk.defragment(mover) {
                mover.vec(values);
                values.iter_mut().for_each(|value| visit(mover, value));
            }
        });
    }

    /// Returns the allocated bytes, without those that the values own.
    pub fn memory_bytes(&self) -> usize {
        let Some((last, others)) = self.chunks.split_last() else { return 0 };
        (others.len() * CHUNK + last.len()) * size_of::<T>()
    }
}
