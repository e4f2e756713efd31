//! The best-first search of the graph, for queries and for linking.
//!
//! A walk reads one snapshot of the vectors and the current links. A linked slot without a vector
//! in the snapshot was removed, or is newer. It has no distance, so the walk takes a detour through
//! it: the slot's neighbours count as neighbours of the node that led to it.

use std::cell::Cell;
use std::collections::VecDeque;

use super::beam::{Beam, TieBreak};
use super::graph::{Graph, Presence};
use crate::NodeId;
use crate::nodes::{Node, Nodes};
use crate::space::{Distance, Operand};

/// The most postponed detours that a search takes for each unit of its width.
const DETOURS_PER_ENTRY: usize = 64;

/// The reason why a search ended early.
#[derive(Debug)]
pub enum Stop {
    Cancelled,
    /// The beam overflowed with entries that do not count.
    TooWide,
}

pub struct Walk<'a> {
    nodes: &'a Nodes,
    graph: &'a Graph,
    query: Operand<'a>,
    pub order: TieBreak,
    proceed: &'a mut dyn FnMut(usize) -> bool,
    entry: Option<NodeId>,
    /// The result of the layer above.
    seeds: Vec<NodeId>,
    visited: Visited,
    /// The slots that the current step has reached for the first time.
    reached: Vec<NodeId>,
    /// Those of them that have a vector.
    step: Vec<(NodeId, &'a Node)>,
    /// Detours that are taken only if the beam does not fill without them.
    postponed: VecDeque<NodeId>,
}

impl<'a> Walk<'a> {
    pub fn new(
        nodes: &'a Nodes,
        graph: &'a Graph,
        query: Operand<'a>,
        proceed: &'a mut dyn FnMut(usize) -> bool,
    ) -> Walk<'a> {
        Walk {
            nodes,
            graph,
            query,
            order: TieBreak::default(),
            proceed,
            entry: graph.entry(),
            seeds: Vec::new(),
            visited: SPARE_VISITED.take(),
            reached: Vec::with_capacity(2 * graph.capacity(0)),
            step: Vec::with_capacity(2 * graph.capacity(0)),
            postponed: VecDeque::new(),
        }
    }

    /// Searches the layers above `layer` greedily.
    pub fn descend_to(&mut self, layer: usize) -> Result<(), Stop> {
        let top = self.entry.map_or(0, |entry| self.graph.levels.of(entry));
        (layer + 1..=top)
            .rev()
            .try_for_each(|layer| self.search(layer, &mut Beam::new(1, 1, 1), |_, _| true))
    }

    /// Fills `beam` with the nearest members of `layer`. Layers must be searched from the top down.
    pub fn search(
        &mut self,
        layer: usize,
        beam: &mut Beam,
        counts: impl Fn(&Node, Distance) -> bool,
    ) -> Result<(), Stop> {
        let Some(entry) = self.entry.filter(|&entry| self.graph.levels.of(entry) >= layer) else {
            return Ok(());
        };
        self.visited.clear();
        self.postponed.clear();
        // The entry point is a seed of every layer, in case the others are dead ends.
        self.seeds.push(entry);
        self.reached.extend(self.seeds.drain(..).filter(|&id| self.visited.insert(id)));

        let mut detours_left = beam.width() * DETOURS_PER_ENTRY;
        loop {
            self.collect_step(layer);
            self.nodes.measure_all(self.query, &self.step, |id, node, distance| {
                if !beam.admits(distance) {
                    return;
                }
                if let Presence::Linked | Presence::Removed = self.graph.presence(id) {
                    self.graph.prefetch_links(id, layer);
                    beam.insert(distance, id, counts(node, distance), self.order);
                } else {
                    self.postponed.push_back(id);
                }
            });
            if !(self.proceed)(self.step.len()) {
                return Err(Stop::Cancelled);
            }
            if beam.overflows() {
                return Err(Stop::TooWide);
            }

            while self.reached.is_empty()
                && let Some(id) = beam.expand_next()
            {
                self.expand(id, layer);
            }
            while self.reached.is_empty() {
                let detour = self.postponed.pop_front();
                let Some(id) = detour.filter(|_| !beam.is_full() && detours_left > 0) else {
                    self.seeds.extend(beam.entries().iter().map(|entry| entry.id));
                    return Ok(());
                };
                detours_left -= 1;
                self.expand(id, layer);
            }
        }
    }

    #[inline]
    fn expand(&mut self, id: NodeId, layer: usize) {
        for link in self.graph.links(id, layer) {
            if self.visited.insert(link) {
                self.nodes.prefetch(link);
                self.reached.push(link);
            }
        }
    }

    /// Moves the reached nodes to `step`, with a bounded number of detours. Without the bound, one
    /// step would flood a graph with many removed nodes.
    fn collect_step(&mut self, layer: usize) {
        self.step.clear();
        let capacity = self.graph.capacity(layer);
        let (mut next, mut detours) = (0, 0);
        while let Some(&id) = self.reached.get(next) {
            next += 1;
            if let Some(node) = self.nodes.get(id) {
                self.step.push((id, node));
            } else if detours < 2 * capacity
                && self.step.len() < capacity
                && self.graph.presence(id) != Presence::Vacant
            {
                detours += 1;
                self.expand(id, layer);
            } else {
                self.postponed.push_back(id);
            }
        }
        self.reached.clear();
    }
}

impl Drop for Walk<'_> {
    fn drop(&mut self) {
        SPARE_VISITED.set(std::mem::take(&mut self.visited));
    }
}

thread_local! {
    static SPARE_VISITED: Cell<Visited> = Cell::default();
}

/// A bitmap of slots. Clearing it takes time for its members, not for the size of the graph.
#[derive(Default)]
struct Visited {
    words: Vec<u64>,
    members: Vec<NodeId>,
}

impl Visited {
    /// Returns whether `id` is new.
    #[inline]
    fn insert(&mut self, id: NodeId) -> bool {
        let (word, bit) = (id as usize / 64, 1 << (id % 64));
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        let is_new = self.words[word] & bit == 0;
        if is_new {
            self.words[word] |= bit;
            self.members.push(id);
        }
        is_new
    }

    fn clear(&mut self) {
        self.members.drain(..).for_each(|id| self.words[id as usize / 64] = 0);
    }
}
