//! The encoding for large lists, with O(1) push and pop at both ends.
//!
//! Elements are stored in **nodes**: listpacks of a few kilobytes ([`Limit`]). An element too large
//! for a listpack gets a plain node of its own. Nodes are grouped into **chunks** of up to 64,
//! which are kept in a deque. Chunks and nodes store their element counts.
//!
//! A lookup by index scans the chunks from the nearer end, then the nodes of one chunk, then the
//! elements of one node. With 8 KiB nodes, a 1 GB list has about 2,000 chunks. (A tree would find
//! indexes faster, but would slow down push and pop, which matter most for lists.) Adding or
//! removing a node shifts only the pointers in its chunk, and adding or removing a chunk shifts
//! only the chunk pointers. Edits within a node move as few bytes as possible ([`node`]).
//!
//! A clone shares all chunks, copy-on-write, and costs one step per chunk. A later write copies one
//! chunk: half a megabyte with 8 KiB nodes.
//!
//! Nodes are filled as in Redis, so they can be written to an RDB unchanged. Reported memory is
//! allocated capacity. Only the nodes that were pushed to most recently keep spare capacity.
//!
//! Nodes away from the ends may be compressed ([`compression`]).
//!
//! Deliberately absent: keys, replies, and the decision to use a single listpack instead (see
//! [`Limit`]).
//!
//! Source: `src/quicklist.c` of Redis 7.2 for the node limits.

mod compressed;
mod compression;
mod insert;
mod limit;
mod node;
mod remove;
#[cfg(test)]
mod tests;
mod walk;

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};

pub use limit::Limit;
use node::Node;
pub use walk::walk_listpack;

use super::cow::{COUNTS_BYTES, CopyOnWrite};
use super::listpack::Listpack;
use crate::defrag::{Defragment, Mover};

/// The maximum number of nodes (listpacks) that a large list groups into one chunk.
const CHUNK_NODES_MAX: usize = 64;

/// Adjacent chunks (groups of nodes) of a large list are merged when they have at most this many
/// nodes in total.
const CHUNK_NODES_JOINED: usize = 32;

/// The largest listpack that a large list adopts as a node unchanged, in bytes. It equals the
/// largest size that `list-max-listpack-size` can set.
const NODE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, Default)]
pub struct List {
    chunks: VecDeque<Chunk>,
    /// The number of elements in the list.
    len: usize,
    /// Bytes allocated for a large list's nodes and for the arrays that hold them.
    allocated: usize,
    /// The bytes that compression saves.
    saved_bytes: usize,
}

#[derive(Clone, Debug, Default)]
struct Chunk {
    /// The nodes (listpacks or single large elements) in this chunk of a large list. Never empty.
    nodes: CopyOnWrite<Nodes>,
    /// The number of list elements in all nodes of this chunk of a large list.
    len: usize,
}

/// The nodes in one chunk of a large list. Cloning preserves the capacity, so that memory
/// accounting stays correct.
#[derive(Debug, Default)]
struct Nodes(VecDeque<Node>);

/// The location of an element in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ElementLocation {
    chunk: usize,
    node: usize,
    /// A list element's index within its node (listpack).
    index: usize,
}

/// The location of a node (listpack) within a large list, valid until the list is modified. The
/// default is the first node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeLocation {
    chunk: usize,
    node: usize,
}

/// A borrowed node of a large list, either a listpack or one plain element, for writing the list to
/// an RDB.
#[derive(Clone, Copy, Debug)]
pub enum NodeRef<'l> {
    Packed(Listpack<'l>),
    Plain(&'l [u8]),
}

/// A node of a large list, which may be compressed.
#[derive(Clone, Copy)]
pub struct StoredNode<'l>(&'l Node);

impl StoredNode<'_> {
    pub fn read<T>(self, f: impl FnOnce(NodeRef) -> T) -> T {
        f(self.0.expanded().content())
    }
}

impl List {
    pub fn new() -> List {
        List::default()
    }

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
        let nodes_bytes = COUNTS_BYTES + size_of::<Nodes>();
        self.allocated
            + self.chunks.capacity() * size_of::<Chunk>()
            + self.chunks.len() * nodes_bytes
    }

    /// The memory that the list would have without compression.
    #[inline]
    pub fn expanded_bytes(&self) -> usize {
        self.memory_bytes() + self.saved_bytes
    }

    /// Appends all elements of a validated listpack. Up to 64 KiB it becomes one node unchanged; a
    /// larger one is split into nodes within `limit`.
    pub fn push_listpack(&mut self, listpack: Listpack, limit: Limit) {
        if listpack.bytes().len() > NODE_BYTES_MAX {
            listpack.iter().for_each(|element| self.push_back(element, limit));
        } else if !listpack.is_empty() {
            self.push_node_back(Node::from_listpack(listpack.bytes()));
            self.compress_near_ends(limit);
        }
    }

    /// Returns the listpack if the list consists of exactly one packed node.
    pub fn only_listpack(&self) -> Option<Listpack<'_>> {
        let is_one = self.chunks.len() == 1 && self.chunks[0].nodes.len() == 1;
        match self.chunks.front()?.nodes.front()? {
            Node::Packed(packed) if is_one => Some(packed.view()),
            _ => None,
        }
    }

    /// Iterates over the nodes in order.
    pub fn nodes(&self) -> impl Iterator<Item = StoredNode<'_>> {
        self.nodes_from(NodeLocation::default()).map(|(_, node)| node)
    }

    /// Iterates over the nodes and their locations, starting at `first`.
    pub fn nodes_from(
        &self,
        first: NodeLocation,
    ) -> impl Iterator<Item = (NodeLocation, StoredNode<'_>)> {
        (first.chunk..self.chunks.len()).flat_map(move |chunk| {
            let from = if chunk == first.chunk { first.node } else { 0 };
            let nodes = self.chunks[chunk].nodes.iter().enumerate().skip(from);
            nodes.map(move |(node, content)| (NodeLocation { chunk, node }, StoredNode(content)))
        })
    }

    /// The number of nodes in the list. Costs one step per chunk of up to 64 nodes.
    pub fn node_count(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.nodes.len()).sum()
    }

    /// Frees about `budget` nodes, in whole chunks, and returns whether any remain. After the first
    /// call, no other method may be used.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        for _ in 0..budget.div_ceil(CHUNK_NODES_MAX) {
            self.chunks.pop_back();
        }
        let is_left = !self.chunks.is_empty();
        if !is_left {
            *self = List::new();
        }
        is_left
    }

    /// Locates the element at `index`, searching from the nearer end.
    fn seek(&self, index: usize) -> Option<ElementLocation> {
        if index >= self.len {
            return None;
        }
        let (chunk, index) = locate(self.len, index, self.chunks.iter().map(|chunk| chunk.len));
        let nodes = &self.chunks[chunk].nodes;
        let (node, index) = locate(self.chunks[chunk].len, index, nodes.iter().map(Node::len));
        Some(ElementLocation { chunk, node, index })
    }

    /// Returns the previous node of a large list, as the index of its chunk (group of nodes) and
    /// its index there, or `None` for the first node.
    fn node_before(&self, chunk: usize, node: usize) -> Option<(usize, usize)> {
        match node.checked_sub(1) {
            Some(before) => Some((chunk, before)),
            None => Some((chunk.checked_sub(1)?, self.chunks[chunk - 1].nodes.len() - 1)),
        }
    }

    fn node_after(&self, chunk: usize, node: usize) -> Option<(usize, usize)> {
        match node + 1 < self.chunks[chunk].nodes.len() {
            true => Some((chunk, node + 1)),
            false => (chunk + 1 < self.chunks.len()).then_some((chunk + 1, 0)),
        }
    }

    /// Applies `f` to the list node at index `node` of chunk (group of nodes) `chunk`, updates the
    /// length and memory counts, and returns the result of `f`. The caller must remove a node that
    /// becomes empty.
    #[inline]
    fn edit<T>(&mut self, chunk: usize, node: usize, f: impl FnOnce(&mut Node) -> T) -> T {
        let chunk = &mut self.chunks[chunk];
        let node = &mut chunk.nodes.to_mut()[node];
        let len = node.len();
        let room = node.room();
        let saved_bytes = node.saved_bytes();
        let result = f(node);
        chunk.len = chunk.len + node.len() - len;
        self.len = self.len + node.len() - len;
        self.allocated = self.allocated + node.room() - room;
        self.saved_bytes = self.saved_bytes + node.saved_bytes() - saved_bytes;
        result
    }

    /// Inserts a list node at index `at` of chunk (group of nodes) `chunk`, splitting the chunk if
    /// it is full. Returns the node's final chunk and index.
    fn insert_node(&mut self, mut chunk: usize, mut at: usize, node: Node) -> (usize, usize) {
        if self.chunks[chunk].nodes.len() == CHUNK_NODES_MAX {
            self.split_chunk(chunk);
            let first = self.chunks[chunk].nodes.len();
            if at > first {
                (chunk, at) = (chunk + 1, at - first);
            }
        }
        self.len += node.len();
        self.allocated += node.room();
        self.saved_bytes += node.saved_bytes();
        let Chunk { nodes, len } = &mut self.chunks[chunk];
        *len += node.len();
        let nodes = nodes.to_mut();
        let places = nodes.capacity();
        nodes.insert(at, node);
        self.allocated += (nodes.capacity() - places) * size_of::<Node>();
        (chunk, at)
    }

    fn push_node_back(&mut self, node: Node) {
        if self.chunks.is_empty() {
            // Most lists never get a second chunk.
            self.chunks.reserve_exact(1);
        }
        if self.chunks.back().is_none_or(|chunk| chunk.nodes.len() == CHUNK_NODES_MAX) {
            self.chunks.push_back(Chunk::default());
        }
        let chunk = self.chunks.len() - 1;
        self.insert_node(chunk, self.chunks[chunk].nodes.len(), node);
    }

    fn push_node_front(&mut self, node: Node) {
        if self.chunks.front().is_none_or(|chunk| chunk.nodes.len() == CHUNK_NODES_MAX) {
            self.chunks.push_front(Chunk::default());
        }
        self.insert_node(0, 0, node);
    }

    fn remove_node(&mut self, chunk: usize, at: usize) -> Node {
        let node = self.take_node(chunk, at);
        self.settle(chunk);
        node
    }

    /// Removes and returns the list node at index `at` of chunk (group of nodes) `chunk`. The
    /// caller must then call `settle`, which removes or merges a chunk that has become empty or
    /// small.
    fn take_node(&mut self, chunk: usize, at: usize) -> Node {
        let chunk = &mut self.chunks[chunk];
        let node = chunk.nodes.to_mut().remove(at).expect("a node");
        chunk.len -= node.len();
        self.len -= node.len();
        self.allocated -= node.room();
        self.saved_bytes -= node.saved_bytes();
        node
    }

    /// Removes the list's chunk (group of nodes) at index `at` if it is empty, or merges it with a
    /// neighbour if both are small.
    fn settle(&mut self, at: usize) {
        if self.chunks[at].nodes.is_empty() {
            self.remove_chunk(at);
        } else {
            self.join_chunks(at);
        }
    }

    fn push_chunk(&mut self, chunk: Chunk) {
        self.len += chunk.len;
        self.allocated += chunk.allocated();
        self.saved_bytes += chunk.saved_bytes();
        self.chunks.push_back(chunk);
    }

    /// Removes and returns the list's chunk (group of nodes) at index `at`, with all its nodes.
    fn remove_chunk(&mut self, at: usize) -> Chunk {
        let chunk = self.chunks.remove(at).expect("a chunk");
        self.len -= chunk.len;
        self.allocated -= chunk.allocated();
        self.saved_bytes -= chunk.saved_bytes();
        chunk
    }

    fn split_chunk(&mut self, at: usize) {
        let chunk = &mut self.chunks[at];
        self.allocated -= chunk.nodes.capacity() * size_of::<Node>();
        let half = chunk.nodes.len() / 2;
        let nodes = chunk.nodes.to_mut().split_off(half);
        let len = nodes.iter().map(Node::len).sum();
        chunk.len -= len;
        self.allocated += (chunk.nodes.capacity() + nodes.capacity()) * size_of::<Node>();
        self.chunks.insert(at + 1, Chunk { nodes: CopyOnWrite::new(Nodes(nodes)), len });
    }

    /// Merges the list's chunk (group of nodes) at index `at` with a neighbour if both are small.
    fn join_chunks(&mut self, at: usize) {
        let joins = |at: usize| match (self.chunks.get(at), self.chunks.get(at + 1)) {
            (Some(one), Some(next)) => one.nodes.len() + next.nodes.len() <= CHUNK_NODES_JOINED,
            _ => false,
        };
        let at = match at {
            at if joins(at) => at,
            1.. if joins(at - 1) => at - 1,
            _ => return,
        };
        let mut next = self.chunks.remove(at + 1).expect("a neighbour");
        let chunk = &mut self.chunks[at];
        self.allocated -= (chunk.nodes.capacity() + next.nodes.capacity()) * size_of::<Node>();
        chunk.nodes.to_mut().append(next.nodes.to_mut());
        chunk.len += next.len;
        self.allocated += chunk.nodes.capacity() * size_of::<Node>();
    }
}

impl Deref for Nodes {
    type Target = VecDeque<Node>;

    #[inline]
    fn deref(&self) -> &VecDeque<Node> {
        &self.0
    }
}

impl DerefMut for Nodes {
    #[inline]
    fn deref_mut(&mut self) -> &mut VecDeque<Node> {
        &mut self.0
    }
}

impl Clone for Nodes {
    fn clone(&self) -> Nodes {
        let mut nodes = VecDeque::with_capacity(self.capacity());
        nodes.extend(self.iter().cloned());
        Nodes(nodes)
    }
}

impl Chunk {
    fn saved_bytes(&self) -> usize {
        self.nodes.iter().map(Node::saved_bytes).sum()
    }

    /// Bytes allocated for this chunk (group of nodes) of a large list. Costs one step per node.
    fn allocated(&self) -> usize {
        self.nodes.iter().map(Node::room).sum::<usize>() + self.nodes.capacity() * size_of::<Node>()
    }
}

/// Finds element `index` among parts with the lengths `lens`, which sum to `total`. Returns the
/// part's index and the element's index within it.
fn locate(
    total: usize,
    index: usize,
    lens: impl DoubleEndedIterator<Item = usize> + ExactSizeIterator,
) -> (usize, usize) {
    if index < total / 2 {
        let mut index = index;
        for (part, len) in lens.enumerate() {
            if index < len {
                return (part, index);
            }
            index -= len;
        }
    } else {
        let mut start = total;
        for (part, len) in lens.enumerate().rev() {
            start -= len;
            if start <= index {
                return (part, index - start);
            }
        }
    }
    unreachable!("index {index} not found in parts with {total} elements");
}

impl Defragment for List {
    fn defragment(&mut self, mover: &mut Mover) {
        mover.deque(&mut self.chunks);
        mover.parts(self.chunks.iter_mut(), |mover, chunk| {
            if let Some(Nodes(nodes)) = chunk.nodes.defragment(mover) {
                mover.deque(nodes);
                nodes.iter_mut().for_each(|node| node.defragment(mover));
            }
        });
    }
}
