//! The order of a large sorted set: a B+tree of scores and record IDs with rank queries (an
//! order-statistic tree).
//!
//! An element is a score and the ID of the record that holds the member. Elements are ordered by
//! score, and then by member bytes, which the caller supplies ([`Members`]). Inner nodes store each
//! child's element count, so one descent finds an element's rank or the element at a rank.
//!
//! A leaf is about one kilobyte. It is split only when its neighbours are full too, so leaves are
//! about 80% full after random inserts and completely full after ascending or descending inserts.
//! Nodes are stored in dense pools ([`pool`](super::pool)) and link to their parents; leaves also
//! link to their neighbours. Cloning the tree clones the pools, copy-on-write.
//!
//! Deliberately absent: the members themselves, and membership tests. Inserting an element twice or
//! removing an absent one is a bug in the caller.

mod grow;
mod iter;
mod node;
mod shrink;
#[cfg(test)]
mod tests;

pub use iter::{Backward, Forward};
use node::{Inner, Leaf, before_member};

use super::pool::Pool;
use crate::defrag::{Defragment, Mover};

/// The node index that means "no node" in a sorted set's B+tree.
const NIL: u32 = u32::MAX;

/// Resolves the record IDs in a sorted set's B+tree to the members' bytes.
pub trait Members {
    fn member(&self, id: u32) -> &[u8];
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Element {
    pub score: f64,
    pub id: u32,
}

/// A sorted set element whose member record was moved by garbage collection from ID `old` to ID
/// `new`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Moved {
    pub score: f64,
    pub old: u32,
    pub new: u32,
}

#[derive(Clone)]
pub struct RankTree {
    leaves: Pool<Leaf>,
    inners: Pool<Inner>,
    /// The index of the B+tree's root: a leaf if `height` is 0, otherwise an inner node. [`NIL`] if
    /// the tree is empty.
    root: u32,
    /// The number of levels of inner nodes in the B+tree.
    height: u32,
    first: u32,
    last: u32,
    len: usize,
}

/// The location of a sorted set element in the B+tree: its leaf and its index in that leaf.
#[derive(Clone, Copy, Debug, PartialEq)]
struct LeafSlot {
    leaf: u32,
    at: usize,
}

impl Default for RankTree {
    fn default() -> Self {
        let (leaves, inners) = (Pool::default(), Pool::default());
        RankTree { leaves, inners, root: NIL, height: 0, first: NIL, last: NIL, len: 0 }
    }
}

impl RankTree {
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Allocated memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.leaves.memory_bytes() + self.inners.memory_bytes()
    }

    /// Frees about `budget` of the B+tree's allocations, to drop it incrementally. Returns whether
    /// any remain. After the first call, no other method may be used.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        for _ in 0..budget {
            if !self.leaves.drop_chunk() && !self.inners.drop_chunk() {
                break;
            }
        }
        (self.root, self.height, self.first, self.last, self.len) = (NIL, 0, NIL, NIL, 0);
        self.leaves.len() + self.inners.len() > 0
    }

    /// Returns the zero-based ascending rank of the sorted set element with `score` and record
    /// `id`, or `None` if it is not in the tree. `members` resolves IDs to members, to break ties.
    pub fn rank<M: Members + ?Sized>(&self, score: f64, id: u32, members: &M) -> Option<usize> {
        let (place, before) = self.locate(score, id, members)?;
        Some(before + place.at)
    }

    /// The number of elements with a score less than `score`.
    pub fn count_below(&self, score: f64) -> usize {
        let smaller = |scores: &[f64]| scores.iter().map(|&each| usize::from(each < score)).sum();
        self.count(|leaf| smaller(leaf.scores()), |inner| smaller(inner.scores()))
    }

    /// The number of elements with a score less than or equal to `score`.
    pub fn count_through(&self, score: f64) -> usize {
        let smaller = |scores: &[f64]| scores.iter().map(|&each| usize::from(each <= score)).sum();
        self.count(|leaf| smaller(leaf.scores()), |inner| smaller(inner.scores()))
    }

    /// The number of sorted set members that are lexicographically less than `member`. `members`
    /// resolves their record IDs. The result is unspecified unless all scores are equal.
    pub fn count_members_below<M: Members + ?Sized>(&self, member: &[u8], members: &M) -> usize {
        self.count(
            |leaf| before_member(leaf.ids(), member, false, members),
            |inner| before_member(inner.ids(), member, false, members),
        )
    }

    /// The number of sorted set members that are lexicographically less than or equal to `member`.
    /// `members` resolves their record IDs. The result is unspecified unless all scores are equal.
    pub fn count_members_through<M: Members + ?Sized>(&self, member: &[u8], members: &M) -> usize {
        self.count(
            |leaf| before_member(leaf.ids(), member, true, members),
            |inner| before_member(inner.ids(), member, true, members),
        )
    }

    /// Returns the score and record ID of the sorted set element at the zero-based `rank`, or
    /// `None` if it is out of range.
    pub fn nth(&self, rank: usize) -> Option<Element> {
        self.place_at(rank).map(|place| self.element(place))
    }

    pub fn last(&self) -> Option<Element> {
        let leaf = self.last;
        (self.len > 0).then(|| self.element(LeafSlot { leaf, at: self.leaves[leaf].len() - 1 }))
    }

    /// Iterates over the sorted set's elements in ascending order, starting at the zero-based
    /// `rank`.
    pub fn from(&self, rank: usize) -> Forward<'_> {
        Forward::new(self, self.place_at(rank))
    }

    /// Iterates over the sorted set's elements from the ascending, zero-based `rank` down to
    /// rank 0. Yields nothing if `rank` is out of range.
    pub fn down_from(&self, rank: usize) -> Backward<'_> {
        Backward::new(self, self.place_at(rank))
    }

    /// Updates the record IDs in a sorted set's B+tree after garbage collection made the `moves`.
    /// `members` must still resolve the old IDs to their members.
    pub fn replace_ids<M: Members + ?Sized>(&mut self, moves: &[Moved], members: &M) {
        // Locate all elements before replacing any ID, because one record's old ID may be another's
        // new one.
        let places = moves.iter().map(|moved| self.locate(moved.score, moved.old, members));
        let places: Vec<_> = places.collect();
        for (located, moved) in places.into_iter().zip(moves) {
            debug_assert!(located.is_some(), "element is not in the tree");
            let Some((place, _)) = located else { continue };
            self.leaves[place.leaf].set_id(place.at, moved.new);
            if place.at == 0 {
                self.first_changed(place.leaf);
            }
        }
    }

    fn element(&self, place: LeafSlot) -> Element {
        let leaf = &self.leaves[place.leaf];
        Element { score: leaf.scores()[place.at], id: leaf.ids()[place.at] }
    }

    /// Counts the B+tree's elements that sort before a bound. `in_leaf` returns how many of a
    /// leaf's elements do, and `in_inner` how many of an inner node's children start before the
    /// bound.
    #[inline]
    fn count(&self, in_leaf: impl Fn(&Leaf) -> usize, in_inner: impl Fn(&Inner) -> usize) -> usize {
        if self.len == 0 {
            return 0;
        }
        let (mut node, mut before) = (self.root, 0);
        for _ in 0..self.height {
            let inner = &self.inners[node];
            let Some(at) = in_inner(inner).checked_sub(1) else { return before };
            before += inner.count_before(at);
            node = inner.children()[at];
        }
        before + in_leaf(&self.leaves[node])
    }

    fn place_at(&self, rank: usize) -> Option<LeafSlot> {
        if rank >= self.len {
            return None;
        }
        let (mut node, mut rest) = (self.root, rank);
        for _ in 0..self.height {
            let inner = &self.inners[node];
            let mut at = 0;
            for &count in inner.counts() {
                if rest < count as usize {
                    break;
                }
                rest -= count as usize;
                at += 1;
            }
            node = inner.children()[at];
        }
        Some(LeafSlot { leaf: node, at: rest })
    }

    /// Finds the element with `score` and record `id` in the B+tree. Returns its leaf and slot and
    /// the number of elements in earlier leaves, or `None` if it is absent. Members are compared
    /// only if equal scores span several leaves.
    fn locate<M: Members + ?Sized>(
        &self,
        score: f64,
        id: u32,
        members: &M,
    ) -> Option<(LeafSlot, usize)> {
        if self.len == 0 {
            return None;
        }
        let (mut node, mut before) = (self.root, 0);
        for _ in 0..self.height {
            let inner = &self.inners[node];
            let ties = inner.ties(score);
            let behind = match inner.ids()[ties.clone()].iter().position(|&each| each == id) {
                Some(at) => ties.start + at + 1,
                None if ties.is_empty() => ties.start,
                None => {
                    let member = members.member(id);
                    ties.start + before_member(&inner.ids()[ties], member, true, members)
                }
            };
            let at = behind.checked_sub(1)?;
            before += inner.count_before(at);
            node = inner.children()[at];
        }
        let leaf = &self.leaves[node];
        let ties = leaf.ties(score);
        let at = leaf.ids()[ties.clone()].iter().position(|&each| each == id)?;
        Some((LeafSlot { leaf: node, at: ties.start + at }, before))
    }

    /// Copies a B+tree leaf's changed first element into the ancestors that hold it as a separator
    /// key.
    fn first_changed(&mut self, leaf: u32) {
        let first = self.element(LeafSlot { leaf, at: 0 });
        self.copy_first_up(leaf, self.leaves[leaf].parent, first);
    }

    /// Like [`Self::first_changed`], for any `node`, given its `parent` and its `first` element.
    fn copy_first_up(&mut self, mut node: u32, mut parent: u32, first: Element) {
        while parent != NIL {
            let inner = &mut self.inners[parent];
            let at = inner.place_of(node);
            inner.set_first(at, first.score, first.id);
            if at > 0 {
                break;
            }
            (node, parent) = (parent, inner.parent);
        }
    }

    fn set_parent(&mut self, level: u32, node: u32, parent: u32) {
        if level == 0 {
            self.leaves[node].parent = parent;
        } else {
            self.inners[node].parent = parent;
        }
    }

    /// Points the parent links of some children of the B+tree inner node `parent` to it: those in
    /// the index range `places`.
    fn adopt(&mut self, parent: u32, places: std::ops::Range<usize>) {
        let level = self.inners[parent].level - 1;
        for at in places {
            let child = self.inners[parent].children()[at];
            self.set_parent(level, child, parent);
        }
    }
}

impl Defragment for RankTree {
    fn defragment(&mut self, mover: &mut Mover) {
        self.leaves.defragment(mover, |_, _| {});
        self.inners.defragment(mover, |_, _| {});
    }
}
