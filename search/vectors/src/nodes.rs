//! The table of an index's vectors.
//!
//! Every batch of graph work takes a snapshot of the table, so cloning takes constant time. The
//! table is a copy-on-write tree of three levels: with ten million nodes, the first write after a
//! clone copies about a thousand references.

use ringfort_collections::cow::{CopyOnWrite, SharedSlice};
use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_collections::pool::Pool;

use crate::kernels::{ROWS_MAX, prefetch};
use crate::space::{Distance, Measure, Operand, Space};

/// Identifies a vector in its index until it is removed or moved. Then the number is reused.
pub type NodeId = u32;

const POOL_NODES: u32 = 1 << 14;

/// How much of each vector is prefetched. The CPU continues from there by itself.
const PREFETCH_BYTES: usize = 64;

/// A vector and the number of its document.
#[derive(Clone)]
pub struct Node {
    pub vector: SharedSlice,
    pub owner: u32,
    inverse_norm: f32,
}

impl Node {
    #[inline]
    pub fn operand(&self) -> Operand<'_> {
        Operand { bytes: &self.vector, inverse_norm: self.inverse_norm }
    }
}

#[derive(Clone)]
pub struct Nodes {
    pub measure: Measure,
    pools: CopyOnWrite<Vec<CopyOnWrite<Pool<Option<Node>>>>>,
    slots: u32,
    pool_bytes: usize,
}

impl Nodes {
    pub fn new(space: Space) -> Nodes {
        Nodes { measure: Measure::new(space), pools: Default::default(), slots: 0, pool_bytes: 0 }
    }

    /// The number of slots, including empty ones.
    pub fn slots(&self) -> u32 {
        self.slots
    }

    pub fn memory_bytes(&self) -> usize {
        self.pool_bytes
    }

    /// Appends an empty slot.
    pub fn push(&mut self) -> NodeId {
        assert!(self.slots < NodeId::MAX, "an index has fewer than 2^32 - 1 vectors");
        let pools = self.pools.to_mut();
        if self.slots.is_multiple_of(POOL_NODES) {
            pools.push(Default::default());
        }
        let pool = pools.last_mut().expect("the last pool has room").to_mut();
        self.pool_bytes -= pool.memory_bytes();
        pool.push(None);
        self.pool_bytes += pool.memory_bytes();
        self.slots += 1;
        self.slots - 1
    }

    /// Frees the slots from number `slots` on.
    pub fn truncate(&mut self, slots: u32) {
        let pools = self.pools.to_mut();
        pools.truncate(slots.div_ceil(POOL_NODES) as usize);
        if let Some(last) = pools.last_mut() {
            let last = last.to_mut();
            while last.len() > (slots - 1) % POOL_NODES + 1 {
                last.pop();
            }
        }
        self.pool_bytes = pools.iter().map(|pool| pool.memory_bytes()).sum();
        self.slots = slots;
    }

    /// # Panics
    /// If `vector` does not have the size of the space's vectors.
    pub fn new_node(&self, owner: u32, vector: SharedSlice) -> Node {
        assert_eq!(vector.len(), self.measure.space.vector_bytes(), "the dimension was checked");
        Node { inverse_norm: self.measure.operand(&vector).inverse_norm, vector, owner }
    }

    /// Returns `None` if the slot is empty or beyond the end.
    #[inline]
    pub fn get(&self, id: NodeId) -> Option<&Node> {
        self.slot(id)?.as_ref()
    }

    #[inline]
    fn slot(&self, id: NodeId) -> Option<&Option<Node>> {
        self.pools.get((id / POOL_NODES) as usize)?.get(id % POOL_NODES)
    }

    pub fn slot_mut(&mut self, id: NodeId) -> &mut Option<Node> {
        &mut self.pools.to_mut()[(id / POOL_NODES) as usize].to_mut()[id % POOL_NODES]
    }

    #[inline]
    pub fn prefetch(&self, id: NodeId) {
        if let Some(slot) = self.slot(id) {
            prefetch(slot);
        }
    }

    /// Calls `each` with the distance from `query` to each of `nodes`.
    #[inline]
    pub fn measure_all<'a>(
        &self,
        query: Operand,
        nodes: &[(NodeId, &'a Node)],
        mut each: impl FnMut(NodeId, &'a Node, Distance),
    ) {
        let head = query.bytes.len().min(PREFETCH_BYTES);
        let load = |(_, node): &(NodeId, &Node)| prefetch(&node.vector[..head]);
        let mut ahead = nodes.iter();
        ahead.by_ref().take(ROWS_MAX).for_each(load);
        // Groups of equal size leave no row to be loaded alone.
        let group_len = nodes.len().div_ceil(nodes.len().div_ceil(ROWS_MAX).max(1));
        for group in nodes.chunks(group_len.max(1)) {
            ahead.by_ref().take(group_len).for_each(load);
            let mut rows = [&[][..]; ROWS_MAX];
            rows.iter_mut().zip(group).for_each(|(row, (_, node))| *row = &node.vector);
            let sums = self.measure.sums(query.bytes, &rows[..group.len()]);
            for (&(id, node), sum) in group.iter().zip(sums) {
                each(id, node, self.measure.distance_from_sum(query, node.operand(), sum));
            }
        }
    }
}

impl Defragment for Nodes {
    fn defragment(&mut self, mover: &mut Mover) {
        for pool in self.pools.defragment(mover).into_iter().flatten() {
            let Some(pool) = pool.defragment(mover) else { continue };
            pool.defragment(mover, |mover, node| {
                if let Some(node) = node {
                    node.vector.defragment(mover);
                }
            });
        }
    }
}
