//! An ordered map with O(1) clones: a copy-on-write B+tree.
//!
//! Key-value pairs are stored in sorted leaves, called chunks, of up to `N` pairs. Every node is a
//! [`CopyOnWrite`], and a clone shares the root. The first write to a shared chunk copies it and
//! its ancestors: a few hundred pairs and child pointers at any map size. (A flat array of chunks
//! would have to be copied whole. For a million pairs that means updating about ten thousand
//! reference counts, each a cache miss.)
//!
//! Inserting keys in ascending order, the usual case, leaves all chunks full. A full chunk in the
//! middle is split. A chunk that is at most a quarter full is merged with a neighbour if the result
//! is at most half full.
//!
//! The map is modified only through `&mut`; clones may be on other threads. Deliberately absent:
//! parent and sibling pointers, which a node shared by several trees cannot have, so moving to the
//! next chunk takes one descent. The caller accounts for any memory that values own.

use std::ops::{Bound, RangeBounds};

use super::cow::{COUNTS_BYTES, CopyOnWrite};
use crate::defrag::Mover;

/// The maximum number of children of an inner node of the copy-on-write B+tree.
const CHILDREN_MAX: usize = 128;

/// The capacity below which a B+tree node does not shrink, in key-value pairs or children.
const ROOM_MIN: usize = 4;

#[derive(Clone, Debug)]
pub struct SortedChunks<K, V, const N: usize> {
    /// The root node of the B+tree, or `None` until the first insert. An empty root leaf is kept,
    /// so that a map that alternates between zero and one pair does not allocate each time.
    root: Option<CopyOnWrite<Node<K, V, N>>>,
    len: usize,
    /// Bytes allocated for all nodes of the B+tree.
    bytes: usize,
}

/// A node of the copy-on-write B+tree. All leaves (chunks) are at the same depth, and only the root
/// may be empty.
#[derive(Debug)]
enum Node<K, V, const N: usize> {
    Chunk(Vec<(K, V)>),
    /// A B+tree inner node's children, each with a separator key: at most the child's first key,
    /// and greater than all keys of the previous child.
    Inner(Vec<Child<K, V, N>>),
}

type Child<K, V, const N: usize> = (K, CopyOnWrite<Node<K, V, N>>);

/// The result of inserting into a B+tree node: the key's previous value, if any, and the new right
/// sibling with its first key if the node was split.
type Inserted<K, V, const N: usize> = (Option<V>, Option<Child<K, V, N>>);

impl<K, V, const N: usize> Default for SortedChunks<K, V, N> {
    fn default() -> Self {
        SortedChunks { root: None, len: 0, bytes: 0 }
    }
}

impl<K: Copy + Ord, V: Clone, const N: usize> SortedChunks<K, V, N> {
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub fn first_key(&self) -> Option<K> {
        let mut node = &**self.root.as_ref()?;
        loop {
            match node {
                Node::Chunk(pairs) => return Some(pairs.first()?.0),
                Node::Inner(children) => node = &children[0].1,
            }
        }
    }

    pub fn get(&self, key: K) -> Option<&V> {
        let mut node = &**self.root.as_ref()?;
        loop {
            match node {
                Node::Chunk(pairs) => return Some(&pairs[find(pairs, key).ok()?].1),
                Node::Inner(children) => node = &children[child_of(children, key)].1,
            }
        }
    }

    /// Returns the value of `key` for writing. Copies any shared nodes on the path to it.
    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let mut node = self.root.as_mut()?.to_mut();
        loop {
            match node {
                Node::Chunk(pairs) => {
                    let at = find(pairs, key).ok()?;
                    return Some(&mut pairs[at].1);
                }
                Node::Inner(children) => {
                    let at = child_of(children, key);
                    node = children[at].1.to_mut();
                }
            }
        }
    }

    /// Sets the value of `key` and returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let root = self.root.get_or_insert_with(|| {
            let empty = Node::Chunk(Vec::new());
            self.bytes += empty.bytes();
            CopyOnWrite::new(empty)
        });
        let (old, next) = root.to_mut().insert(key, value, &mut self.bytes);
        if let Some(next) = next {
            let first = (root.first_key(), root.clone());
            let mut children = Vec::with_capacity(ROOM_MIN);
            children.extend([first, next]);
            let above = Node::Inner(children);
            self.bytes += above.bytes();
            *root = CopyOnWrite::new(above);
        }
        self.len += usize::from(old.is_none());
        old
    }

    pub fn remove(&mut self, key: K) -> Option<V> {
        let root = self.root.as_mut()?;
        let removed = root.to_mut().remove(key, &mut self.bytes)?;
        self.len -= 1;
        while let Node::Inner(children) = &**root
            && let [(_, only)] = &children[..]
        {
            self.bytes -= root.bytes();
            *root = only.clone();
        }
        Some(removed)
    }

    /// Iterates over the pairs with keys in `range`, in order. An inverted range is empty.
    pub fn range(&self, range: impl RangeBounds<K>) -> Range<'_, K, V, N> {
        let (start, end) = (range.start_bound().cloned(), range.end_bound().cloned());
        Range { root: self.root.as_deref(), start, end, front: &[], back: &[] }
    }

    /// Allocated memory in bytes, counting shared nodes in full. O(1).
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Frees B+tree leaves with about `budget` key-value pairs in total, to drop the map
    /// incrementally, and subtracts them from `budget`. Returns whether any remain. After the first
    /// call, no other method may be used.
    pub fn drop_some(&mut self, budget: &mut usize) -> bool {
        (self.len, self.bytes) = (0, 0);
        while *budget > 0
            && let Some(root) = &mut self.root
        {
            let dropped = match &**root {
                Node::Chunk(_) => self.root.take(),
                Node::Inner(_) => root.to_mut().pop_chunk(),
            };
            match dropped {
                Some(chunk) => *budget = budget.saturating_sub(chunk.len().max(1)),
                None => self.root = None,
            }
        }
        self.root.is_some()
    }
}

impl<K: Copy + Ord, V: Clone, const N: usize> Node<K, V, N> {
    #[inline]
    fn len(&self) -> usize {
        match self {
            Node::Chunk(pairs) => pairs.len(),
            Node::Inner(children) => children.len(),
        }
    }

    /// The maximum number of key-value pairs or children that this B+tree node can hold.
    fn len_max(&self) -> usize {
        match self {
            Node::Chunk(_) => N,
            Node::Inner(_) => CHILDREN_MAX,
        }
    }

    #[inline]
    fn bytes(&self) -> usize {
        let items = match self {
            Node::Chunk(pairs) => pairs.capacity() * size_of::<(K, V)>(),
            Node::Inner(children) => children.capacity() * size_of::<Child<K, V, N>>(),
        };
        COUNTS_BYTES + size_of::<Self>() + items
    }

    /// The B+tree node's first key, or first separator key in an inner node: a lower bound on all
    /// keys under it. The node must not be empty.
    fn first_key(&self) -> K {
        match self {
            Node::Chunk(pairs) => pairs[0].0,
            Node::Inner(children) => children[0].0,
        }
    }

    fn insert(&mut self, key: K, value: V, bytes: &mut usize) -> Inserted<K, V, N> {
        let before = self.bytes();
        let (old, next) = match self {
            Node::Chunk(pairs) => match find_from_end(pairs, key) {
                Ok(at) => return (Some(std::mem::replace(&mut pairs[at].1, value)), None),
                Err(at) => (None, place(pairs, at, (key, value), N).map(Node::Chunk)),
            },
            Node::Inner(children) => {
                let at = child_of(children, key);
                let (first, child) = &mut children[at];
                *first = key.min(*first);
                match child.to_mut().insert(key, value, bytes) {
                    (old, None) => return (old, None),
                    (old, Some(next)) => {
                        (old, place(children, at + 1, next, CHILDREN_MAX).map(Node::Inner))
                    }
                }
            }
        };
        *bytes = *bytes + self.bytes() - before;
        let next = next.map(|node| {
            *bytes += node.bytes();
            (node.first_key(), CopyOnWrite::new(node))
        });
        (old, next)
    }

    fn remove(&mut self, key: K, bytes: &mut usize) -> Option<V> {
        let before = self.bytes();
        let removed = match self {
            Node::Chunk(pairs) => {
                let (_, value) = pairs.remove(find_from_start(pairs, key).ok()?);
                give_back(pairs);
                value
            }
            Node::Inner(children) => {
                let at = child_of(children, key);
                let child = children[at].1.to_mut();
                let value = child.remove(key, bytes)?;
                let len = child.len();
                // Reading the neighbours misses the cache, so try to merge only when the length has
                // halved. Two quarter-full nodes merge when the second one gets there.
                if len > child.len_max() / 4 || !(len == 0 || len.is_power_of_two()) {
                    return Some(value);
                }
                tidy(children, at, bytes);
                give_back(children);
                value
            }
        };
        *bytes = *bytes + self.bytes() - before;
        Some(removed)
    }

    /// Moves all entries of the B+tree node `next`, this node's right sibling and of the same kind,
    /// to the end of this node.
    fn append(&mut self, next: &mut Self) {
        match (self, next) {
            (Node::Chunk(pairs), Node::Chunk(more)) => pairs.append(more),
            (Node::Inner(children), Node::Inner(more)) => children.append(more),
            _ => unreachable!("all chunks are at the same depth"),
        }
    }

    /// Removes and returns the last leaf (chunk) under this B+tree inner node, or `None` if there
    /// is none. Emptied inner nodes are removed on the way.
    fn pop_chunk(&mut self) -> Option<CopyOnWrite<Self>> {
        let Node::Inner(children) = self else { unreachable!("a chunk has no children") };
        while let Some((_, last)) = children.last_mut() {
            if let Node::Inner(_) = **last
                && let Some(chunk) = last.to_mut().pop_chunk()
            {
                return Some(chunk);
            }
            let (_, last) = children.pop()?;
            if let Node::Chunk(_) = *last {
                return Some(last);
            }
        }
        None
    }

    /// Returns the pairs at or after `start` from a single B+tree leaf: the first one that has any.
    fn part_from(&self, start: Bound<K>) -> &[(K, V)] {
        match self {
            Node::Chunk(pairs) => &pairs[pairs.partition_point(|&(key, _)| !after(start, key))..],
            Node::Inner(children) => {
                let at = match start {
                    Bound::Unbounded => 0,
                    Bound::Included(key) | Bound::Excluded(key) => child_of(children, key),
                };
                let part = children[at].1.part_from(start);
                match children.get(at + 1) {
                    Some((_, next)) if part.is_empty() => next.part_from(start),
                    _ => part,
                }
            }
        }
    }

    /// Returns the pairs up to `end` from a single B+tree leaf: the last one that has any.
    fn part_to(&self, end: Bound<K>) -> &[(K, V)] {
        match self {
            Node::Chunk(pairs) => &pairs[..pairs.partition_point(|&(key, _)| before(key, end))],
            Node::Inner(children) => {
                let at = match end {
                    Bound::Unbounded => children.len() - 1,
                    Bound::Included(key) | Bound::Excluded(key) => child_of(children, key),
                };
                let part = children[at].1.part_to(end);
                match at.checked_sub(1) {
                    Some(at) if part.is_empty() => children[at].1.part_to(end),
                    _ => part,
                }
            }
        }
    }
}

/// Copies a B+tree node with its capacity, so that memory accounting stays correct when a shared
/// node is copied, and capacities stay powers of two.
impl<K: Copy, V: Clone, const N: usize> Clone for Node<K, V, N> {
    fn clone(&self) -> Self {
        fn copy<T: Clone>(items: &Vec<T>) -> Vec<T> {
            let mut copy = Vec::with_capacity(items.capacity());
            copy.extend_from_slice(items);
            copy
        }
        match self {
            Node::Chunk(pairs) => Node::Chunk(copy(pairs)),
            Node::Inner(children) => Node::Inner(copy(children)),
        }
    }
}

/// Binary search: returns `Ok` with the key's index, or `Err` with the index at which to insert it.
#[inline]
fn find<K: Ord, V>(pairs: &[(K, V)], key: K) -> Result<usize, usize> {
    pairs.binary_search_by(|(other, _)| other.cmp(&key))
}

/// Binary search like [`find`], with a fast path for the first key. Returns `Ok` with the key's
/// index, or `Err` with the index at which to insert it.
#[inline]
fn find_from_start<K: Ord, V>(pairs: &[(K, V)], key: K) -> Result<usize, usize> {
    match pairs.first() {
        Some((first, _)) if *first == key => Ok(0),
        _ => find(pairs, key),
    }
}

/// Binary search like [`find`], with a fast path for a key that sorts after all others. Returns
/// `Ok` with the key's index, or `Err` with the index at which to insert it.
#[inline]
fn find_from_end<K: Ord, V>(pairs: &[(K, V)], key: K) -> Result<usize, usize> {
    match pairs.last() {
        Some((last, _)) if *last >= key => find(pairs, key),
        _ => Err(pairs.len()),
    }
}

/// Returns the index of the child whose range covers `key`. It has fast paths for the last child,
/// where keys are usually added, and the first, where they are usually removed.
#[inline]
fn child_of<K: Ord, C>(children: &[(K, C)], key: K) -> usize {
    match children {
        [.., (last, _)] if *last <= key => children.len() - 1,
        [_, (second, _), ..] if key < *second => 0,
        _ => children.partition_point(|(first, _)| *first <= key).saturating_sub(1),
    }
}

/// Whether `key` satisfies the lower bound `start`.
#[inline]
fn after<K: Ord>(start: Bound<K>, key: K) -> bool {
    (start, Bound::Unbounded).contains(&key)
}

/// Whether `key` satisfies the upper bound `end`.
#[inline]
fn before<K: Ord>(key: K, end: Bound<K>) -> bool {
    (Bound::Unbounded, end).contains(&key)
}

/// Inserts `item` at index `at` of a B+tree node's `items`. If the node already has `len_max`,
/// splits it and returns the items for the new right sibling: half of them, or only the new item if
/// it is the last.
fn place<T>(items: &mut Vec<T>, at: usize, item: T, len_max: usize) -> Option<Vec<T>> {
    if items.len() < len_max {
        grow_if_full(items, len_max);
        items.insert(at, item);
        return None;
    }
    let half = len_max / 2;
    let mut next = if at == len_max { Vec::new() } else { items.split_off(half) };
    if at <= half {
        items.insert(at, item);
    } else {
        grow_if_full(&mut next, len_max);
        next.insert(at - (len_max - next.len()), item);
    }
    Some(next)
}

/// Doubles the capacity if `items` is full, up to `len_max`.
#[inline]
fn grow_if_full<T>(items: &mut Vec<T>, len_max: usize) {
    let room = items.capacity();
    if items.len() == room {
        items.reserve_exact((2 * room).clamp(1, len_max) - room);
    }
}

/// Halves the capacity if at most a quarter of it is used.
#[inline]
fn give_back<T>(items: &mut Vec<T>) {
    let room = items.capacity();
    if items.len() <= room / 4 && room > ROOM_MIN {
        items.shrink_to((room / 2).max(ROOM_MIN));
    }
}

/// Removes the B+tree child at index `at` if it is empty, or merges it with a neighbour if both are
/// small. Updates `bytes`, the tree's count of allocated memory.
fn tidy<K: Copy + Ord, V: Clone, const N: usize>(
    children: &mut Vec<Child<K, V, N>>,
    at: usize,
    bytes: &mut usize,
) {
    let child = &children[at].1;
    if child.len() == 0 {
        *bytes -= child.bytes();
        children.remove(at);
        return;
    }
    for left in [Some(at), at.checked_sub(1)].into_iter().flatten() {
        let Some([(_, one), (_, two)]) = children.get(left..left + 2) else { continue };
        if one.len() + two.len() > one.len_max() / 2 {
            continue;
        }
        *bytes -= one.bytes() + two.bytes();
        let (_, mut next) = children.remove(left + 1);
        let joined = children[left].1.to_mut();
        joined.append(next.to_mut());
        *bytes += joined.bytes();
        return;
    }
}

/// A double-ended iterator over the pairs in a key range.
#[derive(Debug)]
pub struct Range<'a, K, V, const N: usize> {
    root: Option<&'a Node<K, V, N>>,
    /// The lower bound of the keys that the range iterator has not yet looked up in the tree; `end`
    /// is the upper bound. `front` and `back` hold the pairs already looked up.
    start: Bound<K>,
    end: Bound<K>,
    front: &'a [(K, V)],
    back: &'a [(K, V)],
}

impl<'a, K: Copy + Ord, V: Clone, const N: usize> Iterator for Range<'a, K, V, N> {
    type Item = (K, &'a V);

    #[inline]
    fn next(&mut self) -> Option<(K, &'a V)> {
        if self.front.is_empty() {
            self.find_front();
        }
        let part = if self.front.is_empty() { &mut self.back } else { &mut self.front };
        let ((key, value), rest) = part.split_first()?;
        *part = rest;
        Some((*key, value))
    }
}

impl<'a, K: Copy + Ord, V: Clone, const N: usize> DoubleEndedIterator for Range<'a, K, V, N> {
    #[inline]
    fn next_back(&mut self) -> Option<(K, &'a V)> {
        if self.back.is_empty() {
            self.find_back();
        }
        let part = if self.back.is_empty() { &mut self.front } else { &mut self.back };
        let ((key, value), rest) = part.split_last()?;
        *part = rest;
        Some((*key, value))
    }
}

impl<K: Copy + Ord, V: Clone, const N: usize> Range<'_, K, V, N> {
    fn find_front(&mut self) {
        let Some(root) = self.root else { return };
        let part = root.part_from(self.start);
        match part.last() {
            Some(&(last, _)) if before(last, self.end) => {
                self.front = part;
                self.start = Bound::Excluded(last);
            }
            _ => {
                let end = self.end;
                self.front = &part[..part.partition_point(|&(key, _)| before(key, end))];
                self.root = None;
            }
        }
    }

    fn find_back(&mut self) {
        let Some(root) = self.root else { return };
        let part = root.part_to(self.end);
        match part.first() {
            Some(&(first, _)) if after(self.start, first) => {
                self.back = part;
                self.end = Bound::Excluded(first);
            }
            _ => {
                let start = self.start;
                self.back = &part[part.partition_point(|&(key, _)| !after(start, key))..];
                self.root = None;
            }
        }
    }
}

impl<K, V, const N: usize> Default for Node<K, V, N> {
    fn default() -> Self {
        Node::Chunk(Vec::new())
    }
}

impl<K: Copy, V: Clone, const N: usize> SortedChunks<K, V, N> {
    /// Defragments the B+tree's nodes, and calls `f` to defragment the allocations that each value
    /// owns. Skips nodes that a clone shares.
    pub fn defragment(&mut self, mover: &mut Mover, f: &mut impl FnMut(&mut Mover, &mut V)) {
        if let Some(root) = &mut self.root {
            Self::defragment_node(root, mover, f);
        }
    }

    fn defragment_node(
        node: &mut CopyOnWrite<Node<K, V, N>>,
        mover: &mut Mover,
        f: &mut impl FnMut(&mut Mover, &mut V),
    ) {
        match node.defragment(mover) {
            None => {}
            Some(Node::Chunk(pairs)) => {
                mover.vec(pairs);
                pairs.iter_mut().for_each(|(_, value)| f(mover, value));
            }
            Some(Node::Inner(children)) => {
                mover.vec(children);
                // Chunks are the unit of incremental work. The few higher nodes are visited in
                // every step.
                let is_lowest = matches!(*children[0].1, Node::Chunk(_));
                let mut visit = |mover: &mut Mover, (_, child): &mut Child<K, V, N>| {
                    Self::defragment_node(child, mover, f);
                };
                if is_lowest {
                    mover.parts(children.iter_mut(), visit);
                } else {
                    children.iter_mut().for_each(|child| visit(mover, child));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
