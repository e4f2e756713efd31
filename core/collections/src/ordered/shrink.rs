//! B+tree removal. An underfull node is merged with a neighbour or borrows from it.

use super::node::{INNER, LEAF, Leaf};
use super::{Element, LeafSlot, Members, NIL, RankTree};

/// A B+tree leaf with fewer elements than this is merged or rebalanced with a neighbour.
/// `INNER_MIN` is the same for inner nodes.
const LEAF_MIN: usize = LEAF / 3;
const INNER_MIN: usize = INNER / 3;
/// Two B+tree leaves are merged if they total at most this many elements, which leaves room for
/// inserts before the next split. `INNER_JOINED` is the same for inner nodes.
const LEAF_JOINED: usize = LEAF / 4 * 3;
const INNER_JOINED: usize = INNER / 4 * 3;

impl RankTree {
    /// Removes the element with `score` and record `id` from a sorted set's B+tree. Returns `false`
    /// if it is not there. `members` resolves IDs to members, to break ties.
    pub fn remove<M: Members + ?Sized>(&mut self, score: f64, id: u32, members: &M) -> bool {
        let Some((place, _)) = self.locate(score, id, members) else { return false };
        self.remove_at(place, 1);
        true
    }

    /// Removes up to `count` elements in ascending order, starting at `rank`, and passes each to
    /// `removed`.
    pub fn remove_range(&mut self, rank: usize, count: usize, mut removed: impl FnMut(Element)) {
        let mut rest = count.min(self.len.saturating_sub(rank));
        while rest > 0 {
            let Some(place) = self.place_at(rank) else { break };
            let leaf = &self.leaves[place.leaf];
            let here = (leaf.len() - place.at).min(rest);
            for at in place.at..place.at + here {
                removed(Element { score: leaf.scores()[at], id: leaf.ids()[at] });
            }
            self.remove_at(place, here);
            rest -= here;
        }
    }

    /// Removes `count` elements from one B+tree leaf, starting at `place`, updates the ancestors,
    /// and rebalances.
    pub(super) fn remove_at(&mut self, place: LeafSlot, count: usize) {
        let leaf = &mut self.leaves[place.leaf];
        leaf.remove(place.at..place.at + count);
        self.len -= count;
        let len = leaf.len();
        let (mut node, mut parent) = (place.leaf, leaf.parent);
        while parent != NIL {
            let inner = &mut self.inners[parent];
            inner.subtract(inner.place_of(node), count as u32);
            (node, parent) = (parent, inner.parent);
        }
        if len == 0 {
            return self.remove_leaf(place.leaf);
        }
        if place.at == 0 {
            self.first_changed(place.leaf);
        }
        if len < LEAF_MIN {
            self.fill_leaf(place.leaf);
        }
    }

    /// Merges an underfull B+tree leaf with a sibling, or borrows elements from it. Does nothing if
    /// it has no sibling.
    fn fill_leaf(&mut self, leaf: u32) {
        let parent = self.leaves[leaf].parent;
        if parent == NIL || self.inners[parent].len() == 1 {
            return;
        }
        let children = self.inners[parent].children();
        let at = self.inners[parent].place_of(leaf).saturating_sub(1);
        let (one, other) = (children[at], children[at + 1]);
        let (left, right) = self.leaves.pair(one, other);
        let sum = left.len() + right.len();
        if sum <= LEAF_JOINED {
            left.share(right, sum);
            self.refresh_leaf(one);
            self.remove_leaf(other);
        } else {
            left.share(right, sum / 2);
            self.refresh_leaf(one);
            self.refresh_leaf(other);
        }
    }

    /// Unlinks and frees an empty B+tree leaf, and rebalances its parent.
    fn remove_leaf(&mut self, leaf: u32) {
        debug_assert_eq!(self.leaves[leaf].len(), 0);
        let Leaf { parent, previous, next, .. } = self.leaves[leaf];
        self.link(previous, next);
        if parent == NIL {
            self.root = NIL;
            self.free_leaf(leaf);
        } else {
            self.take_child(parent, leaf);
            self.free_leaf(leaf);
            self.settle(parent);
        }
    }

    /// Removes the entry for the node `child` from the B+tree inner node `parent`, and updates the
    /// ancestors' separator keys if it was the first. It neither frees nor rebalances.
    fn take_child(&mut self, parent: u32, child: u32) {
        let inner = &mut self.inners[parent];
        let at = inner.place_of(child);
        inner.remove(at..at + 1);
        if at == 0 && inner.len() > 0 {
            let (score, id, above) = (inner.scores()[0], inner.ids()[0], inner.parent);
            self.copy_first_up(parent, above, Element { score, id });
        }
    }

    /// Rebalances a B+tree inner node that has lost a child, or removes it if it is empty.
    fn settle(&mut self, node: u32) {
        if self.inners[node].len() > 0 {
            return self.fill_inner(node);
        }
        match self.inners[node].parent {
            NIL => {
                (self.root, self.height) = (NIL, 0);
                self.free_inner(node);
            }
            parent => self.remove_inner(node, parent),
        }
    }

    /// Removes a childless B+tree inner node from `parent`, frees it, and rebalances the parent.
    fn remove_inner(&mut self, node: u32, parent: u32) {
        self.take_child(parent, node);
        let moved = self.free_inner(node);
        self.settle(if parent == moved { node } else { parent });
    }

    /// If a B+tree inner node is underfull, merges it with a sibling or borrows children from it. A
    /// root with one child is replaced by that child.
    fn fill_inner(&mut self, node: u32) {
        let parent = self.inners[node].parent;
        if parent == NIL {
            return self.lower_root();
        }
        if self.inners[node].len() >= INNER_MIN || self.inners[parent].len() == 1 {
            return;
        }
        let children = self.inners[parent].children();
        let at = self.inners[parent].place_of(node).saturating_sub(1);
        let (one, other) = (children[at], children[at + 1]);
        let (left, right) = self.inners.pair(one, other);
        let (before, sum) = (left.len(), left.len() + right.len());
        if sum <= INNER_JOINED {
            left.share(right, sum);
            let child = left.as_child(one);
            self.adopt(one, before..sum);
            self.inners[parent].set(at, child);
            self.remove_inner(other, parent);
        } else {
            left.share(right, sum / 2);
            let (of_one, of_other) = (left.as_child(one), right.as_child(other));
            self.adopt(one, 0..self.inners[one].len());
            self.adopt(other, 0..self.inners[other].len());
            self.inners[parent].set(at, of_one);
            self.inners[parent].set(at + 1, of_other);
        }
    }

    fn lower_root(&mut self) {
        while self.height > 0 && self.inners[self.root].len() == 1 {
            let child = self.inners[self.root].children()[0];
            self.set_parent(self.height - 1, child, NIL);
            let freed = std::mem::replace(&mut self.root, child);
            self.height -= 1;
            self.free_inner(freed);
        }
    }

    /// Frees an unlinked B+tree leaf. To keep the array of leaves dense, moves its last leaf to the
    /// freed index and updates the links to it.
    fn free_leaf(&mut self, leaf: u32) {
        let moved = self.leaves.len() - 1;
        let last = self.leaves.pop().expect("a leaf");
        if moved == leaf {
            return;
        }
        let Leaf { parent, previous, next, .. } = last;
        self.leaves[leaf] = last;
        self.link(previous, leaf);
        self.link(leaf, next);
        self.replace_child(parent, moved, leaf);
    }

    /// Frees an unlinked B+tree inner node. To keep the array of inner nodes dense, moves its last
    /// node to the freed index and updates the links to it. Returns that last node's former index.
    fn free_inner(&mut self, node: u32) -> u32 {
        let moved = self.inners.len() - 1;
        let last = self.inners.pop().expect("an inner node");
        if moved == node {
            return moved;
        }
        self.replace_child(last.parent, moved, node);
        self.inners[node] = last;
        self.adopt(node, 0..self.inners[node].len());
        moved
    }

    /// Records in `parent`, or in the root link for [`NIL`], that node `old` has moved to `new`.
    fn replace_child(&mut self, parent: u32, old: u32, new: u32) {
        if parent == NIL {
            self.root = new;
        } else {
            let at = self.inners[parent].place_of(old);
            self.inners[parent].set_child(at, new);
        }
    }
}
