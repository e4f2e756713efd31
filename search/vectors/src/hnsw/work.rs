//! Batches of graph updates, which run without the caller's lock on the index.

use std::sync::Arc;

use super::HnswOptions;
use super::graph::Graph;
use super::linker::Linker;
use crate::nodes::Nodes;
use crate::{NodeId, Space};

/// The cost of a batch in bytes of compared vectors, which is a few milliseconds.
const BATCH_BYTES: usize = 32 << 20;
/// The fixed cost of a distance, in the same unit.
const DISTANCE_OVERHEAD_BYTES: usize = 512;
/// The approximate number of distances for each unit of `ef_construction` when a node is linked.
const DISTANCES_PER_ENTRY: usize = 16;

/// A batch of graph updates. It may run concurrently with other batches and with any use of the
/// index. It keeps a snapshot of the vectors alive until it has run.
#[must_use = "the batch's nodes stay unlinked until it is run and finished"]
pub struct Work {
    nodes: Nodes,
    graph: Arc<Graph>,
    options: HnswOptions,
    task: Task,
}

pub enum Task {
    /// Links the nodes from index `first` on. Those before belong to other unfinished batches.
    Link {
        linking: Vec<NodeId>,
        first: usize,
    },
    Repair(Vec<NodeId>),
}

/// The result of a batch, for [`crate::VectorIndex::finish`].
#[must_use = "the batch's nodes stay unlinked until it is finished"]
pub struct Done {
    pub(super) graph: Arc<Graph>,
    pub(super) linked: Vec<NodeId>,
    pub(super) repaired: Vec<NodeId>,
    /// Removed nodes that the batch had no time for.
    pub(super) postponed: Vec<NodeId>,
}

impl Work {
    pub(super) fn new(nodes: Nodes, graph: Arc<Graph>, options: HnswOptions, task: Task) -> Work {
        Work { nodes, graph, options, task }
    }

    pub fn run(self) -> Done {
        let linker = Linker::new(&self.nodes, &self.graph, self.options);
        let (mut linked, mut repaired, mut postponed) = (Vec::new(), Vec::new(), Vec::new());
        match self.task {
            Task::Link { mut linking, first } => {
                (first..linking.len()).for_each(|at| linker.link(linking[at], &linking[..at]));
                linked = linking.split_off(first);
            }
            Task::Repair(removed) => {
                let budget = batch_distances(self.nodes.measure.space);
                postponed = removed;
                while linker.distances() <= budget
                    && let Some(id) = postponed.pop()
                {
                    linker.repair_around(id);
                    repaired.push(id);
                }
            }
        }
        Done { graph: self.graph, linked, repaired, postponed }
    }
}

/// The number of nodes to link in one batch.
pub fn link_batch_len(space: Space, options: HnswOptions) -> usize {
    (batch_distances(space) / DISTANCES_PER_ENTRY / options.ef_construction.max(1)).clamp(1, 32)
}

fn batch_distances(space: Space) -> usize {
    BATCH_BYTES / (space.vector_bytes() + DISTANCE_OVERHEAD_BYTES)
}
