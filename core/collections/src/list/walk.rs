//! Visits a list's elements. A compressed node exists only during its visit, so elements cannot
//! be borrowed from the list, as an iterator would.

use std::ops::Range;

use super::{List, NodeRef};
use crate::listpack::{Element, Listpack};

impl List {
    /// Calls `f` with the elements in `range`, from its end if `is_backwards`, until `f` returns
    /// `false`. The range must lie within the list.
    #[inline]
    pub fn walk_while(
        &self,
        range: Range<usize>,
        is_backwards: bool,
        mut f: impl FnMut(Element) -> bool,
    ) {
        let mut left = range.len();
        if left == 0 {
            return;
        }
        let first = if is_backwards { range.end - 1 } else { range.start };
        let mut place = self.seek(first).expect("the range is within the list");
        loop {
            let node = &self.chunks[place.chunk].nodes[place.node];
            let in_node = match is_backwards {
                true => (place.index + 1).saturating_sub(left)..place.index + 1,
                false => place.index..node.len().min(place.index + left),
            };
            left -= in_node.len();
            let continues = match node.expanded().content() {
                NodeRef::Packed(listpack) => walk_listpack(listpack, in_node, is_backwards, &mut f),
                NodeRef::Plain(text) => f(Element::Bytes(text)),
            };
            if !continues || left == 0 {
                return;
            }
            let next = if is_backwards {
                self.node_before(place.chunk, place.node)
            } else {
                self.node_after(place.chunk, place.node)
            };
            (place.chunk, place.node) = next.expect("the range is within the list");
            place.index =
                if is_backwards { self.chunks[place.chunk].nodes[place.node].len() - 1 } else { 0 };
        }
    }
}

/// Like [`List::walk_while`], for one listpack. Returns whether `f` has accepted all elements.
#[inline]
pub fn walk_listpack(
    listpack: Listpack,
    range: Range<usize>,
    is_backwards: bool,
    f: &mut impl FnMut(Element) -> bool,
) -> bool {
    let position_of = |index: usize| listpack.seek(index as i64).unwrap_or(listpack.end());
    if is_backwards {
        let before = listpack.iter_between(listpack.first(), position_of(range.end));
        before.rev().take(range.len()).all(f)
    } else {
        listpack.iter_from(position_of(range.start)).take(range.len()).all(f)
    }
}
