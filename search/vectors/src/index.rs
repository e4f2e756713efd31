//! The vector index: its slots, and the choice between a graph search and an exact scan.

use ringfort_collections::cow::SharedSlice;
use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_collections::pool::Pool;

use crate::hnsw::{BEAM_MAX, Beam, Hnsw, Stop};
use crate::nodes::{Node, Nodes};
use crate::ranking::Ranking;
use crate::renumbering::Renumbering;
use crate::space::Distance;
use crate::{Done, HnswOptions, NodeId, Probe, SavedGraph, Space, Work};

/// An index with at most this many linked vectors is scanned, which is exact and no slower.
const SCANNED_MAX: usize = 300;
/// A graph search computes at least about this many distances for each entry of its beam.
const DISTANCES_PER_ENTRY: usize = 8;
/// The number of slots that a scan visits between two calls of `proceed`.
const SCAN_STEP: usize = 256;
/// An index is compacted when more than this fraction of its slots is free.
const FREE_SHARE: usize = 4;
/// Fewer free slots than this are not worth a compaction.
const FREE_SLOTS_MIN: usize = 256;
/// A compaction keeps the slots that await a repair, so it waits until they are at most this
/// fraction of the free ones.
const REPAIRS_SHARE: usize = 16;

type Filter<'a> = Option<&'a dyn Fn(u32) -> bool>;
type Proceed<'a> = &'a mut dyn FnMut(usize) -> bool;

/// A vector that [`VectorIndex::compact`] has given another number.
pub struct MovedNode {
    pub owner: u32,
    pub from: NodeId,
    pub to: NodeId,
}

/// The vectors of one field of a search index. Each has an owner, the number of its document.
///
/// The slots of removed vectors are reused. Their memory is freed by [`VectorIndex::compact`], or
/// when the index becomes empty.
///
/// A clone is a snapshot of the vectors that shares the graph's links with the original. Only one
/// of the two should be modified afterwards. The other returns only its own vectors, but its recall
/// falls as the graph changes.
#[derive(Clone)]
pub struct VectorIndex {
    nodes: Nodes,
    len: usize,
    /// The highest `len` that the present slots have had.
    peak_len: usize,
    /// Empty slots that the graph no longer needs.
    free: Pool<NodeId>,
    hnsw: Option<Hnsw>,
}

/// The graph stays in place, because readers take no lock. A compaction replaces it.
impl Defragment for VectorIndex {
    fn defragment(&mut self, mover: &mut Mover) {
        self.nodes.defragment(mover);
        self.free.defragment(mover, |_, _| {});
    }
}

impl VectorIndex {
    /// Creates an empty index, which is FLAT if `hnsw` is `None`.
    ///
    /// # Panics
    /// If `hnsw.m` is not in `2..=256`.
    pub fn new(space: Space, hnsw: Option<HnswOptions>) -> VectorIndex {
        let hnsw = hnsw.map(Hnsw::new);
        VectorIndex { nodes: Nodes::new(space), len: 0, peak_len: 0, free: Pool::default(), hnsw }
    }

    pub fn space(&self) -> Space {
        self.nodes.measure.space
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The number of vectors that wait for [`Work`] to link them. Every search scans them.
    pub fn unlinked_len(&self) -> usize {
        self.hnsw.as_ref().map_or(0, Hnsw::unlinked_len)
    }

    /// The allocated bytes, without the vectors. Takes constant time.
    pub fn memory_bytes(&self) -> usize {
        let graph = self.hnsw.as_ref().map_or(0, Hnsw::memory_bytes);
        self.nodes.memory_bytes() + self.free.memory_bytes() + graph
    }

    /// Estimates the part of [`VectorIndex::memory_bytes`] that a compaction will free once the
    /// repairs are done. Replaced vectors do not add to it, because their repairs may never end.
    pub fn reclaimable_bytes(&self) -> usize {
        let unused_slots = self.peak_len - self.len;
        if !self.is_worth_compacting(unused_slots) {
            return 0;
        }
        self.memory_bytes() / self.nodes.slots() as usize * unused_slots
    }

    fn is_worth_compacting(&self, free_slots: usize) -> bool {
        free_slots > (self.nodes.slots() as usize / FREE_SHARE).max(FREE_SLOTS_MIN)
            && !self.hnsw.as_ref().is_some_and(Hnsw::is_restoring)
    }

    /// Whether it is time to call [`VectorIndex::compact`].
    pub fn needs_compaction(&self) -> bool {
        let free_slots = self.free.len() as usize;
        let repairs = self.hnsw.as_ref().map_or(0, Hnsw::repairs_len);
        self.is_worth_compacting(free_slots) && repairs <= free_slots / REPAIRS_SHARE
    }

    /// Frees the empty slots, in time proportional to all slots. Returns the vectors whose numbers
    /// have changed. Unfinished [`Work`] is handed out again. It must not be called during a restore.
    pub fn compact(&mut self) -> Vec<MovedNode> {
        let hnsw = self.hnsw.as_ref();
        let is_kept =
            |id| self.nodes.get(id).is_some() || hnsw.is_some_and(|hnsw| hnsw.awaits_repair(id));
        let level = |id| hnsw.map_or(0, |hnsw| hnsw.level(id));
        let renumbering = Renumbering::new(self.nodes.slots(), is_kept, level);
        self.hnsw = hnsw.map(|hnsw| hnsw.compacted(&renumbering));
        let mut moved = Vec::new();
        for (from, to) in renumbering.pairs().filter(|(from, to)| from != to) {
            if let Some(node) = self.nodes.slot_mut(from).take() {
                moved.push(MovedNode { owner: node.owner, from, to });
                *self.nodes.slot_mut(to) = Some(node);
            }
        }
        self.nodes.truncate(renumbering.slots());
        self.free = Pool::default();
        self.peak_len = self.len;
        moved
    }

    /// Makes this index FLAT. A clone can then be modified without affecting the original.
    pub fn leave_graph(&mut self) {
        self.hnsw = None;
    }

    /// Adds a vector, which searches find at once. An owner may have several vectors.
    ///
    /// # Panics
    /// If `vector` does not have [`Space::vector_bytes`] bytes.
    pub fn insert(&mut self, owner: u32, vector: SharedSlice) -> NodeId {
        let node = self.nodes.new_node(owner, vector);
        let id = self.free.pop().unwrap_or_else(|| self.nodes.push());
        if let Some(hnsw) = &mut self.hnsw {
            let own_distance = self.nodes.measure.distance(node.operand(), node.operand());
            hnsw.insert(id, own_distance != Distance::NAN);
        }
        self.occupy(id, node)
    }

    /// Like [`VectorIndex::insert`], but during a restore it adopts the saved node with the same
    /// label and vector, which is already linked.
    pub fn insert_labelled(&mut self, owner: u32, vector: SharedSlice, label: &[u8]) -> NodeId {
        match self.hnsw.as_mut().and_then(|hnsw| hnsw.adopt(label, &vector)) {
            Some(id) => self.occupy(id, self.nodes.new_node(owner, vector)),
            None => self.insert(owner, vector),
        }
    }

    fn occupy(&mut self, id: NodeId, node: Node) -> NodeId {
        *self.nodes.slot_mut(id) = Some(node);
        self.len += 1;
        self.peak_len = self.peak_len.max(self.len);
        id
    }

    /// Replaces a node's vector with the same bytes at another address.
    ///
    /// # Panics
    /// If `node` is not in the index.
    pub fn rebind(&mut self, node: NodeId, vector: SharedSlice) {
        let node = self.nodes.slot_mut(node).as_mut().expect("the node is in the index");
        debug_assert!(*node.vector == *vector);
        node.vector = vector;
    }

    /// Removes a node and drops its vector. Only clones and unfinished [`Work`] keep it alive.
    ///
    /// # Panics
    /// If `node` is not in the index.
    pub fn remove(&mut self, node: NodeId) {
        self.nodes.slot_mut(node).take().expect("the node is in the index");
        self.len -= 1;
        match &mut self.hnsw {
            Some(hnsw) => hnsw.remove(node, &mut self.free),
            None => _ = self.free.push(node),
        }
        self.release_if_empty();
    }

    fn release_if_empty(&mut self) {
        if self.len == 0 && !self.hnsw.as_ref().is_some_and(Hnsw::is_restoring) {
            *self = VectorIndex::new(self.space(), self.hnsw.as_ref().map(Hnsw::options));
        }
    }

    /// # Panics
    /// If `node` is not in the index.
    pub fn vector(&self, node: NodeId) -> &[u8] {
        &self.node(node).vector
    }

    /// # Panics
    /// If `node` is not in the index.
    pub fn distance(&self, probe: &Probe, node: NodeId) -> f64 {
        self.nodes.measure.distance(probe.operand(), self.node(node).operand()).value()
    }

    fn node(&self, id: NodeId) -> &Node {
        self.nodes.get(id).expect("the node is in the index")
    }

    /// Whether [`VectorIndex::take_work`] would return a batch.
    pub fn has_work(&self) -> bool {
        self.hnsw.as_ref().is_some_and(Hnsw::has_work)
    }

    /// Takes a few milliseconds of linking or repairs. The caller must run the batch and pass the
    /// result to [`VectorIndex::finish`]. Any number of batches may be unfinished.
    pub fn take_work(&mut self) -> Option<Work> {
        self.hnsw.as_mut()?.take_work(&self.nodes)
    }

    /// Records a finished batch. Ignores one from another index, or from before this one was empty
    /// or compacted.
    pub fn finish(&mut self, done: Done) {
        if let Some(hnsw) = &mut self.hnsw {
            hnsw.finish(done, &self.nodes, &mut self.free);
        }
    }

    /// Returns the `k` nearest owners that pass `filter`, or all of them if there are fewer.
    ///
    /// Each owner appears once, with its smallest distance. The order is by distance with NaN last,
    /// then by owner. `ef` is the width of a graph search. `proceed` is called regularly with the
    /// number of distances computed since its last call; if it returns false, the result is `None`.
    pub fn nearest(
        &self,
        probe: &Probe,
        k: usize,
        ef: usize,
        filter: Option<&dyn Fn(u32) -> bool>,
        proceed: &mut dyn FnMut(usize) -> bool,
    ) -> Option<Vec<(u32, f64)>> {
        if k == 0 {
            return Some(Vec::new());
        }
        let passes = |node: &Node, _| filter.is_none_or(|filter| filter(node.owner));
        let mut width = ef.max(k);
        while let Some((hnsw, len_max)) = self.graph_for(width) {
            // A filter may reject any of several equal vectors, so the search must see them all.
            let ties_max = if filter.is_some() { usize::MAX } else { k.max(width / 2) };
            let mut beam = Beam::new(width, ties_max, len_max);
            match hnsw.search(&self.nodes, probe, &mut beam, passes, proceed) {
                Err(Stop::Cancelled) => return None,
                Err(Stop::TooWide) => break,
                Ok(()) => {}
            }
            let mut ranking = Ranking::new(k, Distance::NAN);
            for entry in beam.entries().iter().filter(|entry| entry.counts) {
                ranking.offer(self.node(entry.id).owner, entry.distance);
            }
            if ranking.is_full() {
                return self.scan(hnsw.unlinked(), probe, ranking, filter, proceed);
            }
            // Owners have several vectors in the beam, or the graph leads to too few nodes.
            width *= 4;
        }
        self.scan(0..self.nodes.slots(), probe, Ranking::new(k, Distance::NAN), filter, proceed)
    }

    /// Returns the owners at a distance of at most `radius`, like [`VectorIndex::nearest`].
    ///
    /// A graph search visits the nodes up to `1 + epsilon` times the radius, and `ef` more.
    pub fn within(
        &self,
        probe: &Probe,
        radius: f64,
        epsilon: f64,
        ef: usize,
        proceed: &mut dyn FnMut(usize) -> bool,
    ) -> Option<Vec<(u32, f64)>> {
        if radius.is_nan() {
            return Some(Vec::new());
        }
        let mut ranking = Ranking::new(usize::MAX, Distance::new(radius));
        if let Some((hnsw, len_max)) = self.graph_for(ef) {
            let horizon = Distance::new(radius.max(radius + radius.abs() * epsilon));
            let is_beyond = |_: &Node, distance| distance > horizon;
            let mut beam = Beam::new(ef.max(1), usize::MAX, len_max);
            match hnsw.search(&self.nodes, probe, &mut beam, is_beyond, proceed) {
                Err(Stop::Cancelled) => return None,
                Ok(()) if beam.is_full() => {
                    for entry in beam.entries() {
                        ranking.offer(self.node(entry.id).owner, entry.distance);
                    }
                    return self.scan(hnsw.unlinked(), probe, ranking, None, proceed);
                }
                Ok(()) | Err(Stop::TooWide) => {}
            }
        }
        self.scan(0..self.nodes.slots(), probe, ranking, None, proceed)
    }

    /// Returns the graph if a search of this width is cheaper than a scan, and the length of the
    /// beam at which it no longer is.
    fn graph_for(&self, width: usize) -> Option<(&Hnsw, usize)> {
        let linked = self.len - self.unlinked_len();
        let len_max = (linked / DISTANCES_PER_ENTRY).min(BEAM_MAX);
        let hnsw = self.hnsw.as_ref()?;
        (linked > SCANNED_MAX && width <= len_max).then_some((hnsw, len_max))
    }

    /// Adds the nodes in the slots `ids` to `ranking`, and returns the result.
    fn scan(
        &self,
        ids: impl Iterator<Item = NodeId>,
        probe: &Probe,
        mut ranking: Ranking,
        filter: Filter,
        proceed: Proceed,
    ) -> Option<Vec<(u32, f64)>> {
        let mut ids = ids.peekable();
        let mut step = Vec::new();
        while ids.peek().is_some() {
            let nodes =
                ids.by_ref().take(SCAN_STEP).filter_map(|id| Some((id, self.nodes.get(id)?)));
            step.clear();
            step.extend(nodes.filter(|(_, node)| filter.is_none_or(|filter| filter(node.owner))));
            self.nodes.measure_all(probe.operand(), &step, |_, node, distance| {
                ranking.offer(node.owner, distance);
            });
            proceed(step.len()).then_some(())?;
        }
        Some(ranking.finish())
    }

    /// Appends one part of the graph to `out`, and returns the `from` of the next part, if any.
    ///
    /// The first part is from 0. A part ends with the node that reaches `bytes_max`. `label`
    /// appends an owner's name to an empty buffer; the name must be the same after a restart. The
    /// graph may change between the calls. A FLAT index writes nothing.
    pub fn save(
        &self,
        from: NodeId,
        bytes_max: usize,
        label: &mut dyn FnMut(u32, &mut Vec<u8>),
        out: &mut Vec<u8>,
    ) -> Option<NodeId> {
        self.hnsw.as_ref()?.save(&self.nodes, from, bytes_max, label, out)
    }

    /// Creates an empty index whose saved nodes wait for [`VectorIndex::insert_labelled`]. It has
    /// no work until [`VectorIndex::end_restore`]. A graph with other parameters is ignored.
    pub fn restore(space: Space, hnsw: HnswOptions, saved: SavedGraph) -> VectorIndex {
        let mut index = VectorIndex::new(space, None);
        index.hnsw = Some(Hnsw::restore(hnsw, saved, &mut index.nodes));
        index
    }

    /// Treats the saved nodes that were not adopted as removed.
    pub fn end_restore(&mut self) {
        if let Some(hnsw) = &mut self.hnsw {
            hnsw.end_restore();
            self.release_if_empty();
        }
    }
}
