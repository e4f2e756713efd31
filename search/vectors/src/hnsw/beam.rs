//! The nearest nodes that a graph search has found, in one sorted array.
//!
//! Equal vectors need care, because they could fill the beam and hide the rest of the graph. The
//! beam limits entries of equal distance, and orders them so that a search among equal vectors
//! still has a direction: see [`TieBreak`].

use crate::NodeId;
use crate::space::Distance;

/// The length beyond which inserting into a sorted array is too slow.
pub const BEAM_MAX: usize = 1 << 14;

/// The order of nodes at equal distances.
///
/// Lower numbers come first, so all searches reach a group of equal vectors at the same node. The
/// members of a group instead prefer the numbers next to their own, which links them into a chain
/// in each layer.
#[derive(Clone, Copy, Default)]
pub struct TieBreak {
    /// The node whose neighbours are sought, and its distance from itself.
    pub origin: Option<(NodeId, Distance)>,
}

impl TieBreak {
    #[inline]
    pub fn key(self, distance: Distance, id: NodeId) -> (Distance, u32) {
        match self.origin {
            Some((origin, own)) if own == distance => (distance, id.abs_diff(origin)),
            _ => (distance, id),
        }
    }
}

#[derive(Clone, Copy)]
pub struct BeamEntry {
    pub distance: Distance,
    pub id: NodeId,
    /// Whether the entry counts towards the width. One that a filter rejects does not.
    pub counts: bool,
    expanded: bool,
}

pub struct Beam {
    entries: Vec<BeamEntry>,
    width: usize,
    ties_max: usize,
    len_max: usize,
    /// The number of entries that count. If it equals the width, the last entry counts.
    counted: usize,
    /// All entries before this index are expanded.
    cursor: usize,
}

impl Beam {
    /// Creates a beam of `width` entries that count, which must be at least one. It keeps at most
    /// `ties_max` entries of one distance, and overflows beyond `len_max` entries.
    pub fn new(width: usize, ties_max: usize, len_max: usize) -> Beam {
        let entries = Vec::with_capacity(width + 1);
        Beam { entries, width, ties_max, len_max, counted: 0, cursor: 0 }
    }

    /// Returns the entries, nearest first.
    pub fn entries(&self) -> &[BeamEntry] {
        &self.entries
    }

    pub fn width(&self) -> usize {
        self.width
    }

    pub fn is_full(&self) -> bool {
        self.counted == self.width
    }

    pub fn overflows(&self) -> bool {
        self.entries.len() > self.len_max
    }

    /// Whether a node at this distance may be near enough to enter.
    #[inline]
    pub fn admits(&self, distance: Distance) -> bool {
        !self.is_full() || self.entries.last().is_some_and(|last| distance <= last.distance)
    }

    pub fn insert(&mut self, distance: Distance, id: NodeId, counts: bool, order: TieBreak) {
        let first_tie = self.entries.partition_point(|entry| entry.distance < distance);
        let key = order.key(distance, id);
        let precedes = |entry: &&BeamEntry| order.key(entry.distance, entry.id) < key;
        let at = first_tie + self.entries[first_tie..].iter().take_while(precedes).count();
        self.entries.insert(at, BeamEntry { distance, id, counts, expanded: false });
        self.counted += usize::from(counts);
        self.cursor = self.cursor.min(at);

        let excess = first_tie.saturating_add(self.ties_max);
        if self.entries.get(excess).is_some_and(|entry| entry.distance == distance) {
            self.counted -= usize::from(self.entries.remove(excess).counts);
        }
        while let Some(last) = self.entries.last()
            && self.counted - usize::from(last.counts) >= self.width
        {
            self.counted -= usize::from(last.counts);
            self.entries.pop();
        }
    }

    /// Returns the nearest node that it has not returned before.
    #[inline]
    pub fn expand_next(&mut self) -> Option<NodeId> {
        while self.entries.get(self.cursor)?.expanded {
            self.cursor += 1;
        }
        self.entries[self.cursor].expanded = true;
        Some(self.entries[self.cursor].id)
    }
}
