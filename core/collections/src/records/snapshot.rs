//! A snapshot of a collection's records, which can be serialized while the collection keeps
//! changing.
//!
//! It has no hash index: records are iterated in memory order or accessed by ID.

use std::marker::PhantomData;

use super::{Layout, RecordId};
use crate::arena::Arena;

pub struct RecordsSnapshot<L> {
    arena: Arena,
    len: usize,
    layout: PhantomData<L>,
}

impl<L: Layout> RecordsSnapshot<L> {
    pub(super) fn new(arena: Arena, len: usize) -> RecordsSnapshot<L> {
        RecordsSnapshot { arena, len, layout: PhantomData }
    }

    /// Creates a snapshot of records that are not in an arena.
    pub(crate) fn copy_of<'a>(records: impl Iterator<Item = &'a [u8]>) -> RecordsSnapshot<L> {
        let mut arena = Arena::default();
        let len = records.map(|record| arena.push(&[record])).count();
        RecordsSnapshot::new(arena, len)
    }

    pub fn count(&self) -> usize {
        self.len
    }

    /// Frees about `budget` allocations of this snapshot of a collection, to drop it incrementally.
    /// Returns whether more remain. See [`Records::drop_some`](super::Records::drop_some).
    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.arena.drop_some(budget)
    }

    /// Returns the bytes of the record `id`.
    pub fn record(&self, id: RecordId) -> &[u8] {
        self.arena.get(id)
    }

    /// Iterates over the records in memory order, starting at `first`, or at the beginning for
    /// `None`.
    pub fn iter_from(&self, first: Option<RecordId>) -> impl Iterator<Item = (RecordId, &[u8])> {
        self.arena.iter_from(first.unwrap_or(RecordId::from_bits(0)))
    }
}
