//! The IDs of one consumer's pending entries.

use std::ops::RangeBounds;

use super::id::StreamId;
use crate::sorted_chunks::SortedChunks;

/// The number of entries or IDs per B+tree leaf in a consumer group's pending entry lists. A write
/// to a leaf that a clone shares copies this many.
pub(super) const PENDING_PER_CHUNK: usize = 64;

type Tree = SortedChunks<StreamId, (), PENDING_PER_CHUNK>;

/// Many consumers take one entry at a time, so a single ID needs no allocation.
#[derive(Clone, Debug, Default)]
pub(super) enum PendingIds {
    #[default]
    None,
    One(StreamId),
    Many(Box<Tree>),
}

impl PendingIds {
    pub fn len(&self) -> usize {
        match self {
            PendingIds::None => 0,
            PendingIds::One(_) => 1,
            PendingIds::Many(tree) => tree.len(),
        }
    }

    pub fn range(
        &self,
        range: impl RangeBounds<StreamId>,
    ) -> impl DoubleEndedIterator<Item = StreamId> {
        let (one, many) = match self {
            PendingIds::One(id) if range.contains(id) => (Some(*id), None),
            PendingIds::Many(tree) => (None, Some(tree.range(range))),
            _ => (None, None),
        };
        many.into_iter().flatten().map(|(id, ())| id).chain(one)
    }

    pub fn insert(&mut self, id: StreamId) {
        match self {
            PendingIds::None => *self = PendingIds::One(id),
            PendingIds::One(first) => {
                let mut tree = Box::<Tree>::default();
                tree.insert(*first, ());
                tree.insert(id, ());
                *self = PendingIds::Many(tree);
            }
            PendingIds::Many(tree) => _ = tree.insert(id, ()),
        }
    }

    pub fn remove(&mut self, id: StreamId) {
        match self {
            PendingIds::One(only) if *only == id => *self = PendingIds::None,
            PendingIds::Many(tree) => _ = tree.remove(id),
            _ => {}
        }
    }

    pub fn memory_bytes(&self) -> usize {
        match self {
            PendingIds::Many(tree) => size_of::<Tree>() + tree.memory_bytes(),
            _ => 0,
        }
    }

    /// See [`SortedChunks::drop_some`].
    pub fn drop_some(&mut self, budget: &mut usize) -> bool {
        match self {
            PendingIds::Many(tree) => tree.drop_some(budget),
            _ => false,
        }
    }
}
