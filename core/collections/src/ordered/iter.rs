//! Iterators over the B+tree's leaves, in either direction.

use super::{Element, LeafSlot, NIL, RankTree};

/// An iterator over the elements of a sorted set's B+tree, in ascending order.
#[derive(Clone)]
pub struct Forward<'a> {
    tree: &'a RankTree,
    leaf: u32,
    at: usize,
}

/// An iterator over the elements of a sorted set's B+tree, in descending order.
#[derive(Clone)]
pub struct Backward<'a> {
    tree: &'a RankTree,
    leaf: u32,
    /// The index in the current B+tree leaf of the next element in descending order, plus one.
    end: usize,
}

impl<'a> Forward<'a> {
    pub(super) fn new(tree: &'a RankTree, place: Option<LeafSlot>) -> Self {
        let place = place.unwrap_or(LeafSlot { leaf: NIL, at: 0 });
        Forward { tree, leaf: place.leaf, at: place.at }
    }
}

impl<'a> Backward<'a> {
    pub(super) fn new(tree: &'a RankTree, place: Option<LeafSlot>) -> Self {
        let place = place.unwrap_or(LeafSlot { leaf: NIL, at: 0 });
        Backward { tree, leaf: place.leaf, end: place.at + 1 }
    }
}

impl Iterator for Forward<'_> {
    type Item = Element;

    #[inline]
    fn next(&mut self) -> Option<Element> {
        if self.leaf == NIL {
            return None;
        }
        let leaf = &self.tree.leaves[self.leaf];
        let element = Element { score: leaf.scores()[self.at], id: leaf.ids()[self.at] };
        self.at += 1;
        if self.at == leaf.len() {
            (self.leaf, self.at) = (leaf.next, 0);
        }
        Some(element)
    }
}

impl Iterator for Backward<'_> {
    type Item = Element;

    #[inline]
    fn next(&mut self) -> Option<Element> {
        if self.leaf == NIL {
            return None;
        }
        let leaf = &self.tree.leaves[self.leaf];
        let at = self.end - 1;
        let element = Element { score: leaf.scores()[at], id: leaf.ids()[at] };
        self.end = at;
        if at == 0 {
            self.leaf = leaf.previous;
            if self.leaf != NIL {
                self.end = self.tree.leaves[self.leaf].len();
            }
        }
        Some(element)
    }
}
