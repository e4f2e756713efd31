//! Iterators over a stream's entries, in either direction.
//!
//! Any range is allowed. An inverted range is empty.

use std::ops::RangeInclusive;

use super::id::StreamId;
use super::node::{Entry, Master, Node, RawEntry};
use super::nodes::Nodes;

/// An iterator over the live entries in a range, in ascending order.
#[derive(Clone, Debug)]
pub struct Range<'a> {
    nodes: &'a Nodes,
    start: StreamId,
    end: StreamId,
    /// The stream node being iterated, its master entry, and the listpack offset of the next entry.
    current: Option<(Node<'a>, Master, usize)>,
}

impl<'a> Range<'a> {
    pub(super) fn new(nodes: &'a Nodes, range: RangeInclusive<StreamId>) -> Self {
        let (start, end) = range.into_inner();
        let first = nodes.at_or_before(start).or_else(|| nodes.first());
        Range { nodes, start, end, current: first.map(|node| enter_near(node, start)) }
    }

    /// Advances to the next live stream entry in the range and returns its node, that node's master
    /// entry, and the entry's header. Returns `None` at the end.
    pub(super) fn next_raw(&mut self) -> Option<(Node<'a>, Master, RawEntry)> {
        loop {
            let (node, master, at) = self.current.as_mut()?;
            let Some(raw) = node.entry_at(master, *at) else {
                self.current = self.nodes.after(node.key()).map(enter);
                continue;
            };
            *at = node.behind(&raw);
            if raw.is_deleted() || raw.id < self.start {
                continue;
            }
            if raw.id > self.end {
                self.current = None;
                return None;
            }
            return Some((*node, *master, raw));
        }
    }
}

fn enter(node: Node<'_>) -> (Node<'_>, Master, usize) {
    let master = node.master();
    (node, master, master.entries_at)
}

/// Like [`enter`], but skips the entries before `start` if few follow it. Consumers mostly read the
/// newest entries.
fn enter_near(node: Node<'_>, start: StreamId) -> (Node<'_>, Master, usize) {
    const TAIL_ENTRIES_MAX: usize = 3;
    let master = node.master();
    if start > node.key() {
        let mut behind = node.end();
        for _ in 0..TAIL_ENTRIES_MAX {
            match node.entry_before(&master, behind) {
                Some(raw) if raw.id >= start => behind = raw.at,
                _ => return (node, master, behind),
            }
        }
    }
    (node, master, master.entries_at)
}

impl<'a> Iterator for Range<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        self.next_raw().map(|(node, master, raw)| node.open(&master, &raw))
    }
}

/// An iterator over the live entries in a range, in descending order.
#[derive(Clone, Debug)]
pub struct RangeBack<'a> {
    nodes: &'a Nodes,
    start: StreamId,
    end: StreamId,
    /// The stream node being iterated backwards, its master entry, and the listpack offset at which
    /// the next entry ends.
    current: Option<(Node<'a>, Master, usize)>,
}

impl<'a> RangeBack<'a> {
    pub(super) fn new(nodes: &'a Nodes, range: RangeInclusive<StreamId>) -> Self {
        let (start, end) = range.into_inner();
        RangeBack { nodes, start, end, current: nodes.at_or_before(end).map(enter_back) }
    }
}

fn enter_back(node: Node<'_>) -> (Node<'_>, Master, usize) {
    (node, node.master(), node.end())
}

impl<'a> Iterator for RangeBack<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        loop {
            let (node, master, behind) = self.current.as_mut()?;
            let Some(raw) = node.entry_before(master, *behind) else {
                self.current = self.nodes.before(node.key()).map(enter_back);
                continue;
            };
            *behind = raw.at;
            if raw.is_deleted() || raw.id > self.end {
                continue;
            }
            if raw.id < self.start {
                self.current = None;
                return None;
            }
            return Some(node.open(master, &raw));
        }
    }
}
