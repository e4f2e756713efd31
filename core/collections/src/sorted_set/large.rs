//! A sorted set that exceeds the limits of a listpack, and reports the encoding `skiplist`.

use super::SortedSet;
use super::packed::{Packed, PackedMut};
use crate::defrag::{Defragment, Mover};
use crate::flat::{BYTES_MAX, RECORDS_MAX};
use crate::{Limits, listpack};

/// A tree takes 1.5 KB even for one member. So a few long members stay in a listpack.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would cost each command a cache miss")]
pub enum LargeSortedSet {
    Packed(Vec<u8>),
    Tree(SortedSet),
}

impl Default for LargeSortedSet {
    fn default() -> Self {
        LargeSortedSet::Tree(SortedSet::default())
    }
}

impl LargeSortedSet {
    /// Whether `len` members that have about `bytes` stay packed.
    pub fn may_pack(limits: &Limits, len: usize, bytes: usize) -> bool {
        len <= RECORDS_MAX.min(limits.zset_max_listpack_entries) && bytes <= BYTES_MAX
    }

    /// Whether a listpack can store `score`. It would drop the sign of a negative zero.
    #[inline]
    pub fn may_pack_score(score: f64) -> bool {
        score != 0.0 || score.is_sign_positive()
    }

    /// Returns the smaller form of `tree`.
    pub fn of(tree: SortedSet, limits: &Limits) -> LargeSortedSet {
        let bytes = || tree.from(0).map(|(member, _)| member.len()).sum();
        let may_pack = tree.len() <= RECORDS_MAX
            && Self::may_pack(limits, tree.len(), bytes())
            && tree.from(0).all(|(_, score)| Self::may_pack_score(score));
        if !may_pack {
            return LargeSortedSet::Tree(tree);
        }
        let mut packed = listpack::new_empty().to_vec();
        for (member, score) in tree.from(0) {
            PackedMut::new(&mut packed).push_back(member, score);
        }
        packed.shrink_to_fit();
        LargeSortedSet::Packed(packed)
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        match self {
            LargeSortedSet::Packed(packed) => Packed::new(packed).is_empty(),
            LargeSortedSet::Tree(tree) => tree.is_empty(),
        }
    }

    /// Allocated memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        match self {
            LargeSortedSet::Packed(packed) => packed.len(),
            LargeSortedSet::Tree(tree) => tree.memory_bytes(),
        }
    }

    /// See [`SortedSet::arena_bytes`].
    #[inline]
    pub fn arena_bytes(&self) -> usize {
        match self {
            LargeSortedSet::Packed(packed) => packed.len(),
            LargeSortedSet::Tree(tree) => tree.arena_bytes(),
        }
    }

    /// See [`SortedSet::drop_some`].
    pub fn drop_some(&mut self, budget: usize) -> bool {
        match self {
            LargeSortedSet::Packed(_) => false,
            LargeSortedSet::Tree(tree) => tree.drop_some(budget),
        }
    }
}

impl Defragment for LargeSortedSet {
    fn defragment(&mut self, mover: &mut Mover) {
        match self {
            LargeSortedSet::Packed(packed) => mover.vec(packed),
            LargeSortedSet::Tree(tree) => tree.defragment(mover),
        }
    }
}
