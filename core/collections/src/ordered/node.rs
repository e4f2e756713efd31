//! The B+tree's leaf and inner nodes. Each consists of parallel arrays whose first `len` entries
//! are in use.
//!
//! A search counts the smaller scores instead of bisecting. That loop is branch-free, is
//! vectorized, and loads all of a node's cache lines in parallel, whereas a binary search would
//! wait for each in turn.

use std::ops::Range;

use super::{Members, NIL, Pool};

/// The maximum number of elements in a leaf of a sorted set's B+tree. It makes a leaf just under 1
/// KiB, so a pool chunk of 64 leaves and its reference counts fits in 64 KiB. Allocators would
/// round anything larger up by a quarter.
pub(super) const LEAF: usize = 83;
/// The maximum number of children of an inner node in a sorted set's B+tree.
pub(super) const INNER: usize = 64;

const _: () = assert!(Pool::<Leaf>::CHUNK_BYTES <= 1 << 16);

/// A leaf of a sorted set's B+tree: scores and member record IDs in order, with links to the parent
/// and the adjacent leaves.
#[derive(Clone)]
pub(super) struct Leaf {
    scores: [f64; LEAF],
    ids: [u32; LEAF],
    len: u32,
    pub(super) parent: u32,
    pub(super) previous: u32,
    pub(super) next: u32,
}

/// An inner node of a sorted set's B+tree: its children in order, each with its subtree's first
/// element and element count.
#[derive(Clone)]
pub(super) struct Inner {
    scores: [f64; INNER],
    ids: [u32; INNER],
    children: [u32; INNER],
    counts: [u32; INNER],
    len: u32,
    pub(super) parent: u32,
    /// A B+tree inner node's height above the leaves: 1 for a parent of leaves.
    pub(super) level: u32,
}

/// A B+tree inner node's entry for one child: the child's node index, and its subtree's first
/// element and element count.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Child {
    pub(super) node: u32,
    pub(super) score: f64,
    pub(super) id: u32,
    pub(super) count: u32,
}

/// Returns the index range of the sorted `scores` that equal `score`. All earlier scores are
/// smaller.
#[inline]
fn ties(scores: &[f64], score: f64) -> Range<usize> {
    // An RDB lists members in descending order, so this is the case for every loaded member.
    if scores.first().is_some_and(|&first| score < first) {
        return 0..0;
    }
    let smaller: usize = scores.iter().map(|&each| usize::from(each < score)).sum();
    let mut end = smaller;
    while end < scores.len() && scores[end] == score {
        end += 1;
        if end == smaller + 8 {
            // With many ties, count the rest in a vectorized loop.
            let rest: usize = scores[end..].iter().map(|&each| usize::from(each == score)).sum();
            end += rest;
            break;
        }
    }
    smaller..end
}

/// The number of `ids`, sorted by member, whose member is less than `member`, or also equal if
/// `through`.
pub(super) fn before_member<M: Members + ?Sized>(
    ids: &[u32],
    member: &[u8],
    through: bool,
    members: &M,
) -> usize {
    ids.partition_point(|&id| {
        let other = members.member(id);
        if through { other <= member } else { other < member }
    })
}

fn insert<T: Copy>(array: &mut [T], len: usize, at: usize, value: T) {
    array.copy_within(at..len, at + 1);
    array[at] = value;
}

/// Moves items between one array of a B+tree node and the same array of its right neighbour, which
/// hold `before` and `behind` items, until the first holds `len`.
fn share<T: Copy>(own: &mut [T], next: &mut [T], (before, behind): (usize, usize), len: usize) {
    if len < before {
        next.copy_within(..behind, before - len);
        next[..before - len].copy_from_slice(&own[len..before]);
    } else {
        own[before..len].copy_from_slice(&next[..len - before]);
        next.copy_within(len - before..behind, 0);
    }
}

impl Default for Leaf {
    fn default() -> Leaf {
        Leaf { scores: [0.0; LEAF], ids: [0; LEAF], len: 0, parent: NIL, previous: NIL, next: NIL }
    }
}

impl Default for Inner {
    /// Creates an empty B+tree inner node for the level just above the leaves.
    fn default() -> Inner {
        Inner::new(1)
    }
}

impl Leaf {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    #[inline]
    pub(super) fn scores(&self) -> &[f64] {
        &self.scores[..self.len as usize]
    }

    #[inline]
    pub(super) fn ids(&self) -> &[u32] {
        &self.ids[..self.len as usize]
    }

    #[inline]
    pub(super) fn ties(&self, score: f64) -> Range<usize> {
        ties(self.scores(), score)
    }

    #[inline]
    pub(super) fn insert(&mut self, at: usize, score: f64, id: u32) {
        let len = self.len();
        insert(&mut self.scores, len, at, score);
        insert(&mut self.ids, len, at, id);
        self.len += 1;
    }

    pub(super) fn remove(&mut self, range: Range<usize>) {
        let len = self.len();
        self.scores.copy_within(range.end..len, range.start);
        self.ids.copy_within(range.end..len, range.start);
        self.len -= range.len() as u32;
    }

    #[inline]
    pub(super) fn set_score(&mut self, at: usize, score: f64) {
        self.scores[at] = score;
    }

    #[inline]
    pub(super) fn set_id(&mut self, at: usize, id: u32) {
        self.ids[at] = id;
    }

    /// Moves elements between this B+tree leaf and its right neighbour `next`, keeping their order,
    /// until this one has `len` elements.
    pub(super) fn share(&mut self, next: &mut Leaf, len: usize) {
        let lens = (self.len(), next.len());
        share(&mut self.scores, &mut next.scores, lens, len);
        share(&mut self.ids, &mut next.ids, lens, len);
        (self.len, next.len) = (len as u32, self.len + next.len - len as u32);
    }

    /// Builds the entry that a parent stores for this B+tree leaf: its index `node`, first element
    /// and element count.
    #[inline]
    pub(super) fn as_child(&self, node: u32) -> Child {
        Child { node, score: self.scores[0], id: self.ids[0], count: self.len }
    }
}

impl Inner {
    pub(super) fn new(level: u32) -> Inner {
        Inner {
            scores: [0.0; INNER],
            ids: [0; INNER],
            children: [NIL; INNER],
            counts: [0; INNER],
            len: 0,
            parent: NIL,
            level,
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    #[inline]
    pub(super) fn scores(&self) -> &[f64] {
        &self.scores[..self.len as usize]
    }

    #[inline]
    pub(super) fn ids(&self) -> &[u32] {
        &self.ids[..self.len as usize]
    }

    #[inline]
    pub(super) fn children(&self) -> &[u32] {
        &self.children[..self.len as usize]
    }

    #[inline]
    pub(super) fn counts(&self) -> &[u32] {
        &self.counts[..self.len as usize]
    }

    #[inline]
    pub(super) fn ties(&self, score: f64) -> Range<usize> {
        ties(self.scores(), score)
    }

    /// Returns the index of `child` among this node's children.
    ///
    /// # Panics
    ///
    /// If it is not a child of this node.
    #[inline]
    pub(super) fn place_of(&self, child: u32) -> usize {
        let place = self.children().iter().position(|&each| each == child);
        place.expect("a node is among its parent's children")
    }

    /// The number of sorted set elements in the subtrees of this B+tree node's first `end`
    /// children.
    #[inline]
    pub(super) fn count_before(&self, end: usize) -> usize {
        self.counts[..end].iter().map(|&count| count as usize).sum()
    }

    #[inline]
    pub(super) fn add(&mut self, at: usize, count: u32) {
        self.counts[at] += count;
    }

    #[inline]
    pub(super) fn subtract(&mut self, at: usize, count: u32) {
        self.counts[at] -= count;
    }

    /// Sets the separator key of this B+tree node's child at index `at`: the `score` and record
    /// `id` of that child's first element.
    #[inline]
    pub(super) fn set_first(&mut self, at: usize, score: f64, id: u32) {
        self.scores[at] = score;
        self.ids[at] = id;
    }

    pub(super) fn set_child(&mut self, at: usize, node: u32) {
        self.children[at] = node;
    }

    pub(super) fn set(&mut self, at: usize, child: Child) {
        self.set_first(at, child.score, child.id);
        self.children[at] = child.node;
        self.counts[at] = child.count;
    }

    pub(super) fn insert(&mut self, at: usize, child: Child) {
        let len = self.len();
        insert(&mut self.scores, len, at, child.score);
        insert(&mut self.ids, len, at, child.id);
        insert(&mut self.children, len, at, child.node);
        insert(&mut self.counts, len, at, child.count);
        self.len += 1;
    }

    pub(super) fn remove(&mut self, range: Range<usize>) {
        let len = self.len();
        self.scores.copy_within(range.end..len, range.start);
        self.ids.copy_within(range.end..len, range.start);
        self.children.copy_within(range.end..len, range.start);
        self.counts.copy_within(range.end..len, range.start);
        self.len -= range.len() as u32;
    }

    /// Moves children between this B+tree inner node and its right neighbour `next` until this one
    /// has `len`. The caller must update the parent links of the moved children.
    pub(super) fn share(&mut self, next: &mut Inner, len: usize) {
        let lens = (self.len(), next.len());
        share(&mut self.scores, &mut next.scores, lens, len);
        share(&mut self.ids, &mut next.ids, lens, len);
        share(&mut self.children, &mut next.children, lens, len);
        share(&mut self.counts, &mut next.counts, lens, len);
        (self.len, next.len) = (len as u32, self.len + next.len - len as u32);
    }

    /// Builds the entry that a parent stores for this B+tree inner node: its index `node`, and its
    /// subtree's first element and element count.
    pub(super) fn as_child(&self, node: u32) -> Child {
        let count = self.counts().iter().sum();
        Child { node, score: self.scores[0], id: self.ids[0], count }
    }
}
