//! A list node: either a listpack of elements, or a single element that is too large for one.

use std::borrow::Cow;
use std::sync::Arc;

use super::compressed::Compressed;
use super::{Limit, NodeRef};
use crate::buffer::Buffer;
use crate::cow::COUNTS_BYTES;
use crate::defrag::{Defragment, Mover};
use crate::listpack::{self, Element, Listpack, ListpackMut, Needle};

/// The capacity of a list node's buffer is rounded up to a multiple of this.
const ROOM_BYTES: usize = 16;

/// A node that grows gets this fraction of its size as headroom.
const HEADROOM_DIVISOR: usize = 16;

/// A list node's buffer of up to this capacity is not shrunk when elements are removed.
const ROOM_BYTES_KEPT: usize = 256;

#[derive(Clone, Debug)]
pub(super) enum Node {
    Packed(Packed),
    /// A list node that holds a single large element. Clones share it, because its size is
    /// unbounded.
    Plain(Arc<[u8]>),
    Compressed(Compressed),
}

const _: () = assert!(size_of::<Node>() == 32);

impl Node {
    /// Creates a list node with one element: a plain node if the element is too large for `limit`,
    /// otherwise a listpack with at least `bytes_hint` bytes preallocated for growth.
    pub fn new(element: Element, limit: Limit, bytes_hint: usize) -> Node {
        let bytes = listpack::EMPTY_BYTES + element.stored_bytes();
        match element {
            Element::Bytes(text) if bytes > limit.bytes_max() => Node::Plain(text.into()),
            _ => {
                let mut packed = Packed::with_room(bytes.max(bytes_hint));
                packed.buffer.extend_from_slice(&listpack::new_empty());
                packed.edit(|listpack| listpack.push_back(element));
                Node::Packed(packed)
            }
        }
    }

    pub fn from_listpack(bytes: &[u8]) -> Node {
        let mut packed = Packed::with_room(bytes.len());
        packed.buffer.extend_from_slice(bytes);
        packed.edit(|_| ());
        Node::Packed(packed)
    }

    /// Creates an empty placeholder node, which the caller must remove from the list.
    pub fn empty() -> Node {
        Node::from_listpack(&listpack::new_empty())
    }

    /// Returns the node in its uncompressed form.
    #[inline]
    pub fn expanded(&self) -> Cow<'_, Node> {
        match self {
            Node::Compressed(compressed) => Cow::Owned(Node::of_compressed(compressed)),
            _ => Cow::Borrowed(self),
        }
    }

    #[cold]
    fn of_compressed(compressed: &Compressed) -> Node {
        let buffer = compressed.expand();
        match compressed.is_plain() {
            true => Node::Plain(buffer.into()),
            false => Node::Packed(Packed { buffer, start: 0, count: compressed.len() as u32 }),
        }
    }

    #[inline]
    pub fn expand(&mut self) {
        if let Node::Compressed(compressed) = self {
            *self = Node::of_compressed(compressed);
        }
    }

    /// Compresses the node, if that saves memory.
    pub fn compress(&mut self) {
        if !self.is_compressed()
            && let Some(compressed) = Compressed::of(self.content())
        {
            *self = Node::Compressed(compressed);
        }
    }

    #[inline]
    pub fn is_compressed(&self) -> bool {
        matches!(self, Node::Compressed(_))
    }

    /// Borrows the contents of a node that is not compressed.
    #[inline]
    pub fn content(&self) -> NodeRef<'_> {
        match self {
            Node::Packed(packed) => NodeRef::Packed(packed.view()),
            Node::Plain(text) => NodeRef::Plain(text),
            Node::Compressed(_) => unreachable!("the caller has expanded the node"),
        }
    }

    /// Expands the node and returns its listpack for editing. Panics on a plain node, which callers
    /// rule out because it never admits more elements.
    #[inline]
    pub fn packed_mut(&mut self) -> &mut Packed {
        self.expand();
        let Node::Packed(packed) = self else { unreachable!("a plain node cannot be edited") };
        packed
    }

    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Node::Packed(packed) => packed.count as usize,
            Node::Plain(_) => 1,
            Node::Compressed(compressed) => compressed.len(),
        }
    }

    /// The bytes allocated for this list node, both used and spare.
    #[inline]
    pub fn room(&self) -> usize {
        match self {
            Node::Packed(packed) => packed.buffer.capacity(),
            Node::Plain(text) => COUNTS_BYTES + text.len(),
            Node::Compressed(compressed) => compressed.memory_bytes(),
        }
    }

    /// The bytes that compression saves. They are positive exactly if the node is compressed.
    #[inline]
    pub fn saved_bytes(&self) -> usize {
        match self {
            Node::Compressed(compressed) => compressed.expanded_bytes() - compressed.memory_bytes(),
            _ => 0,
        }
    }

    /// The uncompressed size of the node's listpack, or `None` for a plain node.
    #[inline]
    pub fn listpack_bytes(&self) -> Option<usize> {
        match self {
            Node::Packed(packed) => Some(packed.bytes().len()),
            Node::Compressed(compressed) if !compressed.is_plain() => {
                Some(compressed.expanded_bytes())
            }
            _ => None,
        }
    }

    /// The number of elements in this list node that equal `needle`.
    pub fn count(&self, needle: &Needle) -> usize {
        match self.expanded().content() {
            NodeRef::Packed(listpack) => {
                listpack.iter().filter(|&element| needle.is(element)).count()
            }
            NodeRef::Plain(text) => usize::from(needle.is(Element::Bytes(text))),
        }
    }

    /// Releases the spare capacity of a node that will not grow, unless it is small.
    pub fn shrink_capacity(&mut self) {
        if let Node::Packed(packed) = self {
            let len = packed.bytes().len();
            if packed.buffer.capacity() - len > ROOM_BYTES + len / (2 * HEADROOM_DIVISOR) {
                packed.move_to(len);
            }
        }
    }

    /// Whether `element` can be added to this list node without exceeding `limit`. Always false for
    /// a plain node (one large element).
    #[inline]
    pub fn admits(&self, element: Element, limit: Limit) -> bool {
        self.listpack_bytes()
            .is_some_and(|bytes| limit.admits(bytes + element.stored_bytes(), self.len() + 1))
    }

    /// Whether this list node and `other` are both listpacks and can be merged without exceeding
    /// `limit`.
    pub fn admits_node(&self, other: &Node, limit: Limit) -> bool {
        let Some((own, others)) = self.listpack_bytes().zip(other.listpack_bytes()) else {
            return false;
        };
        limit.admits(own + others - listpack::EMPTY_BYTES, self.len() + other.len())
    }

    /// Returns the first element of a node that is not compressed.
    #[inline]
    pub fn first(&self) -> Element<'_> {
        match self.content() {
            NodeRef::Packed(listpack) => listpack.at(listpack.first()),
            NodeRef::Plain(text) => Element::Bytes(text),
        }
    }

    #[inline]
    pub fn last(&self) -> Element<'_> {
        match self.content() {
            NodeRef::Packed(listpack) => listpack.at(listpack.previous(listpack.end())),
            NodeRef::Plain(text) => Element::Bytes(text),
        }
    }
}

/// A large list's node that holds a listpack of at most about 64 KiB.
///
/// Its buffer can have spare capacity on both sides. An insert or removal near the front therefore
/// moves only the bytes before it, such as the listpack header, and not everything after it.
#[derive(Debug)]
pub(super) struct Packed {
    /// The buffer of a list node. It holds the node's listpack, from offset `start` to the end.
    buffer: Vec<u8>,
    start: u32,
    /// The number of elements in this list node's listpack, cached here to avoid a cache miss on
    /// the buffer.
    count: u32,
}

impl Packed {
    fn with_room(bytes: usize) -> Packed {
        let room = bytes.next_multiple_of(ROOM_BYTES);
        Packed { buffer: Vec::with_capacity(room), start: 0, count: 0 }
    }

    #[inline]
    pub fn view(&self) -> Listpack<'_> {
        Listpack::new(self.bytes())
    }

    /// Returns the byte offset in this list node's listpack of the element at `index`, or the end
    /// offset if it is out of range.
    pub fn seek(&self, index: usize) -> usize {
        self.view().seek(index as i64).unwrap_or(self.view().end())
    }

    /// Applies `f` to this list node's listpack, refreshes the cached element count, and returns
    /// the result of `f`. All edits must use this.
    #[inline]
    pub fn edit<T>(&mut self, f: impl FnOnce(&mut ListpackMut<Packed>) -> T) -> T {
        let result = f(&mut ListpackMut::new(self));
        self.count = self.view().len() as u32;
        result
    }

    #[inline]
    pub fn push_back(&mut self, element: Element, ahead_bytes: usize, limit: Limit) {
        self.make_room(element.stored_bytes(), ahead_bytes, limit);
        self.edit(|listpack| listpack.push_back(element));
    }

    #[inline]
    pub fn push_front(&mut self, element: Element, ahead_bytes: usize, limit: Limit) {
        self.make_room(element.stored_bytes(), ahead_bytes, limit);
        self.edit(|listpack| listpack.push_front(element));
    }

    pub fn insert(&mut self, index: usize, element: Element, limit: Limit) {
        self.make_room(element.stored_bytes(), 0, limit);
        let position = self.seek(index);
        self.edit(|listpack| listpack.insert(position, element));
    }

    pub fn set(&mut self, index: usize, element: Element, limit: Limit) {
        let position = self.seek(index);
        let old = self.view().at(position).stored_bytes();
        self.make_room(element.stored_bytes().saturating_sub(old), 0, limit);
        self.edit(|listpack| listpack.replace(position, element));
    }

    /// Removes the first element of this list node, which must not be empty, as for `pop_back`.
    #[inline]
    pub fn pop_front(&mut self) {
        self.edit(|listpack| listpack.remove(listpack.view().first()));
    }

    #[inline]
    pub fn pop_back(&mut self) {
        self.edit(|listpack| {
            let view = listpack.view();
            listpack.remove(view.previous(view.end()));
        });
    }

    pub fn remove_many(&mut self, index: usize, count: usize) {
        let position = self.seek(index);
        self.edit(|listpack| listpack.remove_many(position, count));
    }

    /// Ensures that this list node's buffer has capacity for `bytes` more bytes. If it must grow,
    /// it gets some headroom, at least `ahead_bytes`, as far as `limit` allows.
    #[inline]
    fn make_room(&mut self, bytes: usize, ahead_bytes: usize, limit: Limit) {
        let needed = self.bytes().len() + bytes;
        if needed > self.buffer.capacity() {
            let headroom = ahead_bytes.max(needed / HEADROOM_DIVISOR);
            self.move_to(needed.max((needed + headroom).min(limit.bytes_max())));
        }
    }

    #[cold]
    fn move_to(&mut self, room: usize) {
        let mut moved = Packed::with_room(room);
        moved.buffer.extend_from_slice(self.bytes());
        moved.count = self.count;
        *self = moved;
    }

    /// Moves the listpack within its buffer so that at least `before` bytes are free in front and
    /// `behind` bytes at the back. Most other free space goes to the side that needs some.
    #[cold]
    fn recenter(&mut self, before: usize, behind: usize) {
        let len = self.bytes().len();
        self.buffer.reserve_exact((len + before + behind).saturating_sub(self.buffer.len()));
        let rest = self.buffer.capacity() - len - before - behind;
        let from = self.start as usize;
        let other_side = (rest / 8) / ROOM_BYTES_KEPT * ROOM_BYTES_KEPT;
        let to = if before > 0 { before + rest - other_side } else { other_side };
        if self.buffer.len() < to + len {
            self.buffer.resize(to + len, 0);
        }
        self.buffer.copy_within(from..from + len, to);
        self.buffer.truncate(to + len);
        self.start = to as u32;
    }

    /// Moves the elements from `index` onwards into a new node and returns it.
    pub fn split_off(&mut self, index: usize) -> Packed {
        let position = self.seek(index);
        let count = self.count as usize - index;
        let moved = &self.bytes()[position..];
        let mut other = Packed::with_room(listpack::EMPTY_BYTES + moved.len());
        other.buffer.extend_from_slice(&listpack::new_empty());
        other.append_raw(&moved[..moved.len() - 1], count);
        self.edit(|listpack| listpack.remove_many(position, count));
        other
    }

    pub fn append(&mut self, other: &Packed, limit: Limit) {
        let view = other.view();
        let elements = &view.bytes()[view.first()..view.end()];
        self.make_room(elements.len(), 0, limit);
        self.append_raw(elements, other.count as usize);
    }

    fn append_raw(&mut self, elements: &[u8], count: usize) {
        self.edit(|listpack| listpack.append_raw(elements, count));
    }
}

impl Clone for Packed {
    /// Copies a list node with its spare capacity, so that memory accounting stays correct.
    fn clone(&self) -> Packed {
        let mut buffer = Vec::with_capacity(self.buffer.capacity());
        buffer.extend_from_slice(&self.buffer);
        Packed { buffer, ..*self }
    }
}

impl Buffer for Packed {
    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.buffer[self.start as usize..]
    }

    #[inline]
    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.buffer[self.start as usize..]
    }

    #[inline]
    fn splice(&mut self, at: usize, removed: usize, inserted: usize) {
        let before = at;
        let behind = self.bytes().len() - at - removed;
        let is_at_front = before < behind;
        if inserted > removed {
            let more = inserted - removed;
            if is_at_front {
                if (self.start as usize) < more {
                    self.recenter(more, 0);
                }
                let start = self.start as usize;
                self.buffer.copy_within(start..start + before, start - more);
                self.start -= more as u32;
            } else {
                if self.buffer.capacity() - self.buffer.len() < more {
                    self.recenter(0, more);
                }
                let start = self.start as usize;
                Buffer::splice(&mut self.buffer, start + at, removed, inserted);
            }
        } else {
            let less = removed - inserted;
            let start = self.start as usize;
            if is_at_front {
                self.buffer.copy_within(start..start + before, start + less);
                self.start += less as u32;
            } else {
                Buffer::splice(&mut self.buffer, start + at, removed, inserted);
            }
            let (len, room) = (self.bytes().len(), self.buffer.capacity());
            if len < room / 4 && room > ROOM_BYTES_KEPT {
                self.move_to(len * 2);
            }
        }
    }
}

impl Defragment for Node {
    fn defragment(&mut self, mover: &mut Mover) {
        match self {
            Node::Packed(packed) => mover.vec(&mut packed.buffer),
            Node::Plain(element) => _ = mover.arc_slice(element),
            Node::Compressed(compressed) => compressed.defragment(mover),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn splices_match_a_vector(
            edits in prop::collection::vec((any::<prop::sample::Index>(), 0u8..8, 0usize..9, 0usize..9), 0..200),
        ) {
            let mut vector = vec![0; 7];
            let mut packed = Packed::with_room(0);
            packed.buffer.extend_from_slice(&vector);
            for (number, (at, end, removed, inserted)) in edits.into_iter().enumerate() {
                let at = match end {
                    0..3 => 0,
                    3..6 => vector.len(),
                    _ => at.index(vector.len() + 1),
                };
                let removed = removed.min(vector.len() - at);
                // The node first grows and then shrinks.
                let (removed, inserted) =
                    if number < 100 { (removed / 2, inserted) } else { (removed, inserted / 2) };
                Buffer::splice(&mut vector, at, removed, inserted);
                packed.splice(at, removed, inserted);
                for bytes in [vector.bytes_mut(), packed.bytes_mut()] {
                    bytes[at..at + inserted].fill(number as u8);
                }
                prop_assert_eq!(packed.bytes(), &vector[..]);
            }
        }
    }

    /// Checks that repeated pushes at either end of a list node rarely move its whole listpack in
    /// memory.
    #[test]
    fn pushes_at_either_end_rarely_move_the_listpack() {
        for is_front in [false, true] {
            let limit = Limit::bytes(8192);
            let Node::Packed(mut node) = Node::new(Element::Bytes(b"first"), limit, 0) else {
                panic!("a small element must be packed");
            };
            let mut moves = 0;
            while limit.admits(node.bytes().len() + 12, 1) {
                node.make_room(12, 0, limit);
                // Watch the address of the end that is not pushed to.
                let far = |node: &Packed| node.bytes().as_ptr_range();
                let before = far(&node);
                let element = Element::Bytes(b"0123456789");
                node.edit(|listpack| match is_front {
                    false => listpack.push_back(element),
                    true => listpack.push_front(element),
                });
                let after = far(&node);
                moves += usize::from(match is_front {
                    false => before.start != after.start,
                    true => before.end != after.end,
                });
            }
            assert!(moves < 80, "{moves} moves for about 600 pushes");
        }
    }
}
