//! List operations that add or replace elements.

use super::node::Node;
use super::{ElementLocation, Limit, List};
use crate::listpack::Element;

/// A node at either end of a large list allocates ahead by the list's allocated bytes divided by
/// this. With only its own headroom, it would be copied at each push of a long element.
const AHEAD_DIVISOR: usize = 32;

impl List {
    #[inline]
    pub fn push_back(&mut self, element: Element, limit: Limit) {
        let last = self.chunks.back().and_then(|chunk| chunk.nodes.back());
        if last.is_some_and(|node| node.admits(element, limit)) {
            let chunk = self.chunks.len() - 1;
            let at = self.chunks[chunk].nodes.len() - 1;
            let ahead_bytes = self.allocated / AHEAD_DIVISOR;
            self.edit(chunk, at, |node| node.packed_mut().push_back(element, ahead_bytes, limit));
        } else {
            let node = Node::new(element, limit, self.preallocation_bytes(last));
            if let Some(chunk) = self.chunks.len().checked_sub(1) {
                self.edit(chunk, self.chunks[chunk].nodes.len() - 1, Node::shrink_capacity);
            }
            self.push_node_back(node);
            self.compress_near_ends(limit);
        }
    }

    #[inline]
    pub fn push_front(&mut self, element: Element, limit: Limit) {
        let first = self.chunks.front().and_then(|chunk| chunk.nodes.front());
        if first.is_some_and(|node| node.admits(element, limit)) {
            let ahead_bytes = self.allocated / AHEAD_DIVISOR;
            self.edit(0, 0, |node| node.packed_mut().push_front(element, ahead_bytes, limit));
        } else {
            let node = Node::new(element, limit, self.preallocation_bytes(first));
            if !self.is_empty() {
                self.edit(0, 0, Node::shrink_capacity);
            }
            self.push_node_front(node);
            self.compress_near_ends(limit);
        }
    }

    /// The bytes to preallocate for a new node at an end of a large list: the size of the `full`
    /// node next to it (0 if there is none), capped at a fraction of the list's memory.
    fn preallocation_bytes(&self, full: Option<&Node>) -> usize {
        full.and_then(Node::listpack_bytes).unwrap_or(0).min(self.allocated / AHEAD_DIVISOR)
    }

    /// Replaces the list element at `index`, keeping the list's nodes within the size `limit`.
    ///
    /// Panics if `index` is out of range.
    pub fn set(&mut self, index: usize, element: Element, limit: Limit) {
        let place = self.seek(index).expect("list index is in range");
        if self.saved_bytes > 0 {
            self.edit(place.chunk, place.node, Node::expand);
        }
        let fits = match &self.chunks[place.chunk].nodes[place.node] {
            Node::Packed(node) => {
                let old = node.view().at(node.seek(place.index)).stored_bytes();
                limit.admits(node.view().bytes().len() - old + element.stored_bytes(), 1)
            }
            _ => false,
        };
        if fits {
            self.edit(place.chunk, place.node, |node| {
                node.packed_mut().set(place.index, element, limit);
            });
            self.compress_around(index, limit);
        } else {
            self.remove_some(place, 1);
            self.expand_ends();
            self.insert(index, element, limit);
        }
    }

    /// Inserts an element before `index`, or appends it if `index` equals the length.
    ///
    /// Panics if `index` is greater than the length.
    pub fn insert(&mut self, index: usize, element: Element, limit: Limit) {
        if index == 0 {
            return self.push_front(element, limit);
        }
        if index == self.len() {
            return self.push_back(element, limit);
        }
        let place = self.seek(index).expect("list index is at most the length");
        self.insert_at(place, element, limit);
        self.compress_around(index, limit);
    }

    fn insert_at(&mut self, place: ElementLocation, element: Element, limit: Limit) {
        let ElementLocation { chunk, node, index } = place;
        if self.chunks[chunk].nodes[node].admits(element, limit) {
            self.edit(chunk, node, |node| node.packed_mut().insert(index, element, limit));
        } else if index > 0 {
            self.insert_between_halves(place, element, limit);
        } else {
            let before =
                self.node_before(chunk, node).expect("an index above 0 has a previous node");
            if self.chunks[before.0].nodes[before.1].admits(element, limit) {
                self.edit(before.0, before.1, |node| {
                    node.packed_mut().push_back(element, 0, limit)
                });
            } else {
                self.insert_node(chunk, node, Node::new(element, limit, 0));
            }
        }
    }

    /// Inserts `element` into the middle of a full list node, by splitting the node at `place`. The
    /// halves are merged with their neighbours if they fit within `limit`, because repeated inserts
    /// could otherwise leave many nearly empty nodes.
    fn insert_between_halves(&mut self, place: ElementLocation, element: Element, limit: Limit) {
        let half =
            self.edit(place.chunk, place.node, |node| node.packed_mut().split_off(place.index));
        let second = self.insert_node(place.chunk, place.node + 1, Node::Packed(half));
        let first = self.node_before(second.0, second.1).expect("the first half");
        if self.chunks[first.0].nodes[first.1].admits(element, limit) {
            self.edit(first.0, first.1, |node| node.packed_mut().push_back(element, 0, limit));
        } else if self.chunks[second.0].nodes[second.1].admits(element, limit) {
            self.edit(second.0, second.1, |node| node.packed_mut().push_front(element, 0, limit));
        } else {
            self.insert_node(second.0, second.1, Node::new(element, limit, 0));
            return;
        }
        self.join_nodes(second.0, second.1, limit);
        if let Some(before) = first.1.checked_sub(1) {
            self.join_nodes(first.0, before, limit);
        }
    }

    /// Merges the list node at index `at` of chunk (group of nodes) `chunk` with the next node in
    /// that chunk, if there is one and the result is within `limit`.
    fn join_nodes(&mut self, chunk: usize, at: usize, limit: Limit) {
        let nodes = &self.chunks[chunk].nodes;
        let joins = |next: &Node| nodes[at].admits_node(next, limit);
        if nodes.get(at + 1).is_some_and(joins) {
            let mut next = self.take_node(chunk, at + 1);
            self.edit(chunk, at, |node| node.packed_mut().append(next.packed_mut(), limit));
        }
    }
}
