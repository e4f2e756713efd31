//! An iterator over a list, from any index in either direction.

use super::List;
use super::node::Node;
use crate::listpack::{self, Element};

/// An iterator over a list's elements, forwards or backwards.
#[derive(Clone, Debug)]
pub struct Iter<'l> {
    list: &'l List,
    chunk: usize,
    node: usize,
    /// The elements of the current list node that the iterator has yet to return.
    elements: Elements<'l>,
    is_backwards: bool,
    /// The number of list elements that the iterator has yet to return.
    left: usize,
}

#[derive(Clone, Debug)]
enum Elements<'l> {
    Packed(listpack::Iter<'l>),
    Plain(Option<&'l [u8]>),
}

impl<'l> Iter<'l> {
    /// Returns an iterator over `left` elements, starting at `index`.
    pub(super) fn at(list: &'l List, index: usize, left: usize, is_backwards: bool) -> Iter<'l> {
        let (mut chunk, mut node, mut elements) = (0, 0, Elements::Plain(None));
        if let Some(place) = list.seek(index) {
            (chunk, node) = (place.chunk, place.node);
            elements = match &list.chunks[chunk].nodes[node] {
                Node::Packed(packed) => {
                    let (view, at) = (packed.view(), packed.seek(place.index));
                    Elements::Packed(match is_backwards {
                        false => view.iter_from(at),
                        true => view.iter_between(view.first(), view.next(at)),
                    })
                }
                Node::Plain(text) => Elements::Plain(Some(text)),
            };
        }
        Iter { list, chunk, node, elements, is_backwards, left }
    }

    /// Moves the list iterator to the next node (listpack or single large element) in its
    /// direction. That node must exist.
    #[inline(never)]
    fn step(&mut self) {
        if self.is_backwards {
            if self.node == 0 {
                self.chunk -= 1;
                self.node = self.list.chunks[self.chunk].nodes.len();
            }
            self.node -= 1;
        } else {
            self.node += 1;
            if self.node == self.list.chunks[self.chunk].nodes.len() {
                (self.chunk, self.node) = (self.chunk + 1, 0);
            }
        }
        self.elements = match &self.list.chunks[self.chunk].nodes[self.node] {
            Node::Packed(packed) => Elements::Packed(packed.view().iter()),
            Node::Plain(text) => Elements::Plain(Some(text)),
        };
    }
}

impl<'l> Iterator for Iter<'l> {
    type Item = Element<'l>;

    #[inline(always)]
    fn next(&mut self) -> Option<Element<'l>> {
        if self.left == 0 {
            return None;
        }
        self.left -= 1;
        loop {
            let element = match &mut self.elements {
                Elements::Packed(elements) if self.is_backwards => elements.next_back(),
                Elements::Packed(elements) => elements.next(),
                Elements::Plain(text) => text.take().map(Element::Bytes),
            };
            if element.is_some() {
                return element;
            }
            self.step();
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Iter<'_> {}
