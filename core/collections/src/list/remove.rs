//! Operations that remove elements from a list.

use super::node::Node;
use super::{ElementLocation, List};
use crate::listpack::{Element, Needle};

impl List {
    /// Passes the first element to `f`, removes it, and returns the result of `f`. Returns `None`
    /// if the list is empty.
    #[inline]
    pub fn pop_front<T>(&mut self, f: impl FnOnce(Element) -> T) -> Option<T> {
        let node = self.chunks.front()?.nodes.front()?;
        let result = f(node.first());
        if node.len() == 1 {
            self.remove_node(0, 0);
            self.expand_ends();
        } else {
            self.edit(0, 0, |node| node.packed_mut().pop_front());
        }
        Some(result)
    }

    /// Passes the last element to `f`, removes it, and returns the result of `f`. Returns `None` if
    /// the list is empty.
    #[inline]
    pub fn pop_back<T>(&mut self, f: impl FnOnce(Element) -> T) -> Option<T> {
        let chunk = self.chunks.len().checked_sub(1)?;
        let at = self.chunks[chunk].nodes.len() - 1;
        let node = &self.chunks[chunk].nodes[at];
        let result = f(node.last());
        if node.len() == 1 {
            self.remove_node(chunk, at);
            self.expand_ends();
        } else {
            self.edit(chunk, at, |node| node.packed_mut().pop_back());
        }
        Some(result)
    }

    /// Removes up to `count` elements, starting at index `from`. Returns the nodes that were
    /// removed whole as a list, so that the caller can free them incrementally.
    pub fn remove_range(&mut self, from: usize, count: usize) -> List {
        let mut removed = List::new();
        let mut left = count.min(self.len().saturating_sub(from));
        while let (Some(place), 1..) = (self.seek(from), left) {
            let chunk = &self.chunks[place.chunk];
            let is_first = (place.node, place.index) == (0, 0);
            if is_first && left >= chunk.len {
                let chunk = self.remove_chunk(place.chunk);
                left -= chunk.len;
                removed.push_chunk(chunk);
            } else if place.index == 0 && left >= chunk.nodes[place.node].len() {
                let node = self.remove_node(place.chunk, place.node);
                left -= node.len();
                removed.push_node_back(node);
            } else {
                left -= self.remove_some(place, left);
            }
        }
        self.expand_ends();
        removed
    }

    /// Removes up to `count` elements of one node, starting at `place`. Returns the number removed.
    pub(super) fn remove_some(&mut self, place: ElementLocation, count: usize) -> usize {
        let len = self.chunks[place.chunk].nodes[place.node].len();
        let count = count.min(len - place.index);
        if count == len {
            self.remove_node(place.chunk, place.node);
        } else {
            self.edit(place.chunk, place.node, |node| {
                node.packed_mut().remove_many(place.index, count);
            });
        }
        count
    }

    /// Removes the first `count` elements equal to `text` and returns the number removed. Scans all
    /// elements up to the last one removed.
    pub fn remove_first(&mut self, text: &[u8], count: usize) -> usize {
        let needle = Needle::new(text);
        let mut left = count;
        for chunk in 0..self.chunks.len() {
            let mut at = 0;
            while at < self.chunks[chunk].nodes.len() && left > 0 {
                // Skip nodes without a match: editing would copy a chunk that a clone shares.
                if self.chunks[chunk].nodes[at].count(&needle) == 0 {
                    at += 1;
                    continue;
                }
                left -= self.edit(chunk, at, |node| remove_matching(node, &needle, 0, left));
                match self.chunks[chunk].nodes[at].len() {
                    0 => drop(self.take_node(chunk, at)),
                    _ => at += 1,
                }
            }
        }
        self.settle_all();
        count - left
    }

    /// Removes the last `count` elements equal to `text` and returns the number removed.
    pub fn remove_last(&mut self, text: &[u8], count: usize) -> usize {
        let needle = Needle::new(text);
        let mut left = count;
        for chunk in (0..self.chunks.len()).rev() {
            for at in (0..self.chunks[chunk].nodes.len()).rev() {
                if left == 0 {
                    break;
                }
                let matching = self.chunks[chunk].nodes[at].count(&needle);
                if matching == 0 {
                    continue;
                }
                let kept = matching.saturating_sub(left);
                left -= self.edit(chunk, at, |node| remove_matching(node, &needle, kept, left));
                if self.chunks[chunk].nodes[at].len() == 0 {
                    self.take_node(chunk, at);
                }
            }
        }
        self.settle_all();
        count - left
    }

    /// Removes a large list's empty chunks (groups of nodes) and merges small ones, after nodes
    /// were removed throughout the list.
    fn settle_all(&mut self) {
        for chunk in (0..self.chunks.len()).rev() {
            self.settle(chunk);
        }
        self.expand_ends();
    }
}

/// Skips the first `kept` matches of `needle` in a node, then removes up to `count` matches.
/// Returns the number removed. The node may become empty.
fn remove_matching(node: &mut Node, needle: &Needle, kept: usize, count: usize) -> usize {
    let was_compressed = node.is_compressed();
    node.expand();
    let removed = match node {
        Node::Packed(packed) => {
            packed.edit(|listpack| listpack.remove_matching(needle, kept, count))
        }
        Node::Plain(text) if kept == 0 && count > 0 && needle.is(Element::Bytes(text)) => {
            *node = Node::empty();
            1
        }
        _ => 0,
    };
    if was_compressed {
        node.compress();
    }
    removed
}
