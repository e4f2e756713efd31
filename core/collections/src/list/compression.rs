//! `list-compress-depth`: decides which nodes of a list are compressed.
//!
//! A node is compressed when it comes to be `depth` nodes from both ends, and again after an edit.
//! It is expanded for good only when it becomes the first or last node, so that pushes and pops never
//! meet a compressed one.

use super::node::Node;
use super::{Limit, List};

impl List {
    /// Compresses the nodes that a new one has moved away from the ends.
    #[inline]
    pub(super) fn compress_near_ends(&mut self, limit: Limit) {
        if limit.compress_depth() > 0 {
            self.compress_at_depth(limit.compress_depth());
        }
    }

    fn compress_at_depth(&mut self, depth: usize) {
        let Some(first) = self.node_from_front(depth) else { return };
        let Some(last) = self.node_from_back(depth) else { return };
        if first <= last {
            self.edit(first.0, first.1, Node::compress);
            self.edit(last.0, last.1, Node::compress);
        }
    }

    /// Compresses the nodes that an edit of the element at `index` has expanded or added.
    pub(super) fn compress_around(&mut self, index: usize, limit: Limit) {
        let depth = limit.compress_depth();
        if depth == 0 {
            return;
        }
        self.compress_at_depth(depth);
        let Some(first) = self.node_from_front(depth) else { return };
        let Some(last) = self.node_from_back(depth) else { return };
        let mut previous = None;
        for index in index.saturating_sub(1)..=index + 1 {
            let Some(place) = self.seek(index) else { return };
            let location = (place.chunk, place.node);
            if (first..=last).contains(&location) && previous.replace(location) != Some(location) {
                self.edit(place.chunk, place.node, Node::compress);
            }
        }
    }

    /// Expands the first and the last node, after nodes have been removed.
    #[inline]
    pub(super) fn expand_ends(&mut self) {
        if self.saved_bytes > 0 {
            for (chunk, node) in
                [self.node_from_front(0), self.node_from_back(0)].into_iter().flatten()
            {
                if self.chunks[chunk].nodes[node].is_compressed() {
                    self.edit(chunk, node, Node::expand);
                }
            }
        }
    }

    /// Returns the chunk and the index of the node that `skipped` others precede.
    fn node_from_front(&self, mut skipped: usize) -> Option<(usize, usize)> {
        for (number, chunk) in self.chunks.iter().enumerate() {
            if skipped < chunk.nodes.len() {
                return Some((number, skipped));
            }
            skipped -= chunk.nodes.len();
        }
        None
    }

    fn node_from_back(&self, mut skipped: usize) -> Option<(usize, usize)> {
        for (number, chunk) in self.chunks.iter().enumerate().rev() {
            if skipped < chunk.nodes.len() {
                return Some((number, chunk.nodes.len() - 1 - skipped));
            }
            skipped -= chunk.nodes.len();
        }
        None
    }
}
