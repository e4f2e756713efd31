//! B+tree insertion. A full leaf moves elements to a neighbour if possible, and is split otherwise.

use std::ops::Range;

use super::node::{Child, INNER, Inner, LEAF, Leaf, before_member};
use super::{Element, Members, NIL, RankTree};

/// A full B+tree leaf shares elements with a neighbour that has fewer than this many, instead of
/// splitting. The margin keeps this from happening on every insert.
const LEAF_SHARE_MAX: usize = LEAF - LEAF / 8;

impl RankTree {
    /// Inserts a sorted set element, its `score` and record `id`, into the B+tree, which must not
    /// contain it. `members` must already resolve `id` to its member, to break ties.
    pub fn insert<M: Members + ?Sized>(&mut self, score: f64, id: u32, members: &M) {
        debug_assert!(!score.is_nan());
        if self.len == 0 {
            return self.begin(score, id);
        }
        // The member is fetched only to break ties, and at most once.
        let mut member = None;
        let mut count_through = |ties: Range<usize>, ids: &[u32]| {
            if ties.is_empty() {
                return ties.start;
            }
            let member = *member.get_or_insert_with(|| members.member(id));
            ties.start + before_member(&ids[ties], member, true, members)
        };
        let mut node = self.root;
        for _ in 0..self.height {
            let inner = &mut self.inners[node];
            let at = match count_through(inner.ties(score), inner.ids()) {
                0 => {
                    inner.set_first(0, score, id);
                    0
                }
                begun => begun - 1,
            };
            inner.add(at, 1);
            node = inner.children()[at];
        }
        let leaf = &self.leaves[node];
        let at = count_through(leaf.ties(score), leaf.ids());
        self.len += 1;
        self.insert_into(node, at, score, id);
    }

    /// Appends a sorted set element, its `score` and record `id`, to the B+tree. It must sort after
    /// all others.
    pub fn push_back(&mut self, score: f64, id: u32) {
        debug_assert!(!score.is_nan());
        if self.len == 0 {
            return self.begin(score, id);
        }
        debug_assert!(self.last().is_some_and(|last| last.score <= score));
        let mut node = self.root;
        for _ in 0..self.height {
            let inner = &mut self.inners[node];
            let at = inner.len() - 1;
            inner.add(at, 1);
            node = inner.children()[at];
        }
        self.len += 1;
        let at = self.leaves[node].len();
        self.insert_into(node, at, score, id);
    }

    /// Changes the score of the B+tree's element with record `id` from `old` to `new`: in place if
    /// its order does not change, otherwise by removing and reinserting it.
    pub fn update<M: Members + ?Sized>(&mut self, old: f64, new: f64, id: u32, members: &M) {
        debug_assert!(!new.is_nan());
        let located = self.locate(old, id, members);
        debug_assert!(located.is_some(), "element is not in the tree");
        let Some((place, _)) = located else { return };
        let leaf = &self.leaves[place.leaf];
        let behind = if place.at + 1 < leaf.len() {
            Some(leaf.scores()[place.at + 1])
        } else {
            (leaf.next != NIL).then(|| self.leaves[leaf.next].scores()[0])
        };
        let before = if place.at > 0 {
            Some(leaf.scores()[place.at - 1])
        } else {
            let before = leaf.previous;
            (before != NIL).then(|| *self.leaves[before].scores().last().expect("an element"))
        };
        // A tie with a neighbour depends on the member order, so it takes the slow path.
        if before.is_none_or(|before| before < new) && behind.is_none_or(|behind| new < behind) {
            self.leaves[place.leaf].set_score(place.at, new);
            if place.at == 0 {
                self.first_changed(place.leaf);
            }
            return;
        }
        self.remove_at(place, 1);
        self.insert(new, id, members);
    }

    fn begin(&mut self, score: f64, id: u32) {
        let mut leaf = Leaf::default();
        leaf.insert(0, score, id);
        let index = self.leaves.push(leaf);
        (self.root, self.height, self.first, self.last, self.len) = (index, 0, index, index, 1);
    }

    /// Inserts an element at index `at` of a B+tree leaf. A full leaf shares elements with a
    /// neighbour or is split. The ancestors' counts and first elements must already include the
    /// element.
    fn insert_into(&mut self, leaf: u32, at: usize, score: f64, id: u32) {
        if self.leaves[leaf].len() < LEAF {
            return self.leaves[leaf].insert(at, score, id);
        }
        let element = Element { score, id };
        if at == LEAF && leaf == self.last {
            return self.extend(leaf, true, element);
        }
        if at == 0 && leaf == self.first {
            return self.extend(leaf, false, element);
        }
        let [before, behind] = self.siblings(leaf);
        if before != NIL && self.leaves[before].len() < LEAF_SHARE_MAX {
            return self.share_and_insert(before, leaf, true, at, element);
        }
        if behind != NIL && self.leaves[behind].len() < LEAF_SHARE_MAX {
            return self.share_and_insert(leaf, behind, false, at, element);
        }
        let behind = self.link_after(leaf, Leaf::default());
        let (one, other) = self.leaves.pair(leaf, behind);
        one.share(other, LEAF / 2);
        if at <= LEAF / 2 {
            one.insert(at, score, id);
        } else {
            other.insert(at - LEAF / 2, score, id);
        }
        self.add_leaf(leaf, behind);
    }

    /// Adds a B+tree leaf that holds only `element`: after the last leaf if `back`, otherwise
    /// before the first. `leaf` is that full end leaf. This keeps leaves full when elements are
    /// inserted in order.
    fn extend(&mut self, leaf: u32, back: bool, element: Element) {
        let mut new = Leaf::default();
        new.insert(0, element.score, element.id);
        if back {
            let new = self.link_after(leaf, new);
            self.add_leaf(leaf, new);
            return;
        }
        // At the front, the new leaf takes the first leaf's index, and the old contents move after
        // it.
        std::mem::swap(&mut self.leaves[leaf], &mut new);
        let first = &mut self.leaves[leaf];
        (first.parent, first.previous, first.next) = (new.parent, NIL, new.next);
        let behind = self.link_after(leaf, new);
        self.add_leaf(leaf, behind);
    }

    /// Evens out the adjacent B+tree leaves `one` and `other`, one of them full, and inserts `new`.
    /// `at` is its index before that: in `other` if `in_other`, otherwise in `one`.
    fn share_and_insert(&mut self, one: u32, other: u32, in_other: bool, at: usize, new: Element) {
        let (left, right) = self.leaves.pair(one, other);
        let at = if in_other { left.len() + at } else { at };
        let len = (left.len() + right.len()) / 2;
        left.share(right, len);
        if at <= len {
            left.insert(at, new.score, new.id);
        } else {
            right.insert(at - len, new.score, new.id);
        }
        self.refresh_leaf(one);
        self.refresh_leaf(other);
    }

    /// Returns the B+tree leaves before and after `leaf`. Each is [`NIL`] if it does not exist or
    /// has another parent.
    fn siblings(&self, leaf: u32) -> [u32; 2] {
        let leaf = &self.leaves[leaf];
        [leaf.previous, leaf.next].map(|beside| match beside {
            NIL => NIL,
            _ if self.leaves[beside].parent == leaf.parent => beside,
            _ => NIL,
        })
    }

    /// Stores the B+tree leaf `new`, links it after `leaf` in the list of leaves, and returns its
    /// index. The caller must add it to a parent.
    fn link_after(&mut self, leaf: u32, new: Leaf) -> u32 {
        let next = self.leaves[leaf].next;
        let index = self.leaves.push(new);
        self.link(leaf, index);
        self.link(index, next);
        index
    }

    /// Makes two B+tree leaves neighbours. [`NIL`] stands for the start or the end of the list.
    pub(super) fn link(&mut self, previous: u32, next: u32) {
        match previous {
            NIL => self.first = next,
            previous => self.leaves[previous].next = next,
        }
        match next {
            NIL => self.last = previous,
            next => self.leaves[next].previous = previous,
        }
    }

    /// Adds the B+tree leaf `new`, already linked after `leaf`, to the parent of `leaf`, or to a
    /// new root if there is none. Also refreshes the parent's entry for `leaf`, which may have lost
    /// elements.
    fn add_leaf(&mut self, leaf: u32, new: u32) {
        let child = self.leaves[new].as_child(new);
        if self.leaves[leaf].parent == NIL {
            let first = self.leaves[leaf].as_child(leaf);
            return self.new_root(first, child);
        }
        let (parent, at) = self.refresh_leaf(leaf);
        self.add_child(parent, at + 1, child);
    }

    /// Refreshes a leaf's count and first element in its parent. Returns the parent and the leaf's
    /// index in it.
    pub(super) fn refresh_leaf(&mut self, leaf: u32) -> (u32, usize) {
        let child = self.leaves[leaf].as_child(leaf);
        let parent = self.leaves[leaf].parent;
        let inner = &mut self.inners[parent];
        let at = inner.place_of(leaf);
        inner.set(at, child);
        (parent, at)
    }

    /// Inserts `child` at index `at` of the B+tree inner node `parent`. A full node is split,
    /// recursively up to the root. The element counts in the ancestors of `parent` must already
    /// include the child.
    fn add_child(&mut self, parent: u32, at: usize, child: Child) {
        let level = self.inners[parent].level;
        if self.inners[parent].len() < INNER {
            self.inners[parent].insert(at, child);
            self.set_parent(level - 1, child.node, parent);
            return;
        }
        let new = self.inners.push(Inner::new(level));
        // At either end of the tree, split unevenly, so that ordered inserts leave nodes full.
        let keep = if at == INNER && self.is_at_end(parent, true) {
            INNER
        } else if at <= 1 && self.is_at_end(parent, false) {
            1
        } else {
            INNER / 2
        };
        let (one, other) = self.inners.pair(parent, new);
        one.share(other, keep);
        let holder = if at <= keep && keep < INNER {
            one.insert(at, child);
            parent
        } else {
            other.insert(at - keep, child);
            new
        };
        self.adopt(new, 0..self.inners[new].len());
        self.set_parent(level - 1, child.node, holder);
        let above = self.inners[parent].parent;
        let (one, other) = (self.inners[parent].as_child(parent), self.inners[new].as_child(new));
        if above == NIL {
            return self.new_root(one, other);
        }
        let at = self.inners[above].place_of(parent);
        self.inners[above].set(at, one);
        self.add_child(above, at + 1, other);
    }

    /// Whether a B+tree inner node is the last on its level or, if `last` is false, the first.
    fn is_at_end(&self, mut node: u32, last: bool) -> bool {
        loop {
            let parent = self.inners[node].parent;
            if parent == NIL {
                return true;
            }
            let children = self.inners[parent].children();
            let end = if last { children.last() } else { children.first() };
            if end != Some(&node) {
                return false;
            }
            node = parent;
        }
    }

    fn new_root(&mut self, one: Child, other: Child) {
        let mut root = Inner::new(self.height + 1);
        root.insert(0, one);
        root.insert(1, other);
        self.root = self.inners.push(root);
        self.height += 1;
        self.adopt(self.root, 0..2);
    }
}
