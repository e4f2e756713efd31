//! The level of each slot: the highest layer that it belongs to.
//!
//! A hash promotes one of every `m` consecutive positions in a layer to the next layer. So a level
//! needs no storage, each layer is a dense array, and a stale link to a reused slot still leads to
//! a member of its layer.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::NodeId;

const LEVEL_MAX: u32 = 15;

pub struct Levels {
    m: u32,
    /// The highest possible level. `m` to this power fits in a `u32`.
    top: usize,
}

impl Levels {
    pub fn new(m: usize) -> Levels {
        Levels { m: m as u32, top: u32::MAX.ilog(m as u32).min(LEVEL_MAX) as usize }
    }

    pub fn layers(&self) -> usize {
        self.top + 1
    }

    pub fn of(&self, id: NodeId) -> usize {
        let is_promoted = |layer| {
            self.promoted(layer, self.position(id, layer + 1)) == self.position(id, layer).into()
        };
        (0..self.top).take_while(|&layer| is_promoted(layer)).count()
    }

    /// Returns the position of a member of `layer` in that layer's array.
    #[inline]
    pub fn position(&self, id: NodeId, layer: usize) -> u32 {
        if layer == 0 { id } else { id / self.m.pow(layer as u32) }
    }

    /// Returns the position in `layer` of the slot that has position `above` in the next layer.
    fn promoted(&self, layer: usize, above: u32) -> u64 {
        let m = u64::from(self.m);
        u64::from(above) * m + xxh3_64_with_seed(&above.to_le_bytes(), layer as u64) % m
    }

    /// Returns the members below `slots` of each layer of `id`, from its highest layer down. Each
    /// layer starts at `id` and wraps around, which suits nodes that are removed in order.
    pub fn successors(&self, id: NodeId, slots: u32) -> impl Iterator<Item = NodeId> {
        (0..=self.of(id)).rev().flat_map(move |layer| {
            let (start, last) = (self.position(id, layer), self.position(slots - 1, layer));
            (start..=last).chain(0..start).filter_map(move |position| {
                let below = |above, layer| u32::try_from(self.promoted(layer, above)).ok();
                (0..layer).rev().try_fold(position, below).filter(|&id| id < slots)
            })
        })
    }
}
