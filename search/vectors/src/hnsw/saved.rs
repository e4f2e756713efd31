//! Saving and restoring the links, so that a restart need not rebuild the graph.
//!
//! A saved node is identified by a hash of its owner's label and its vector. The saved graph is
//! only a hint: a vector without a saved node is linked as usual, and a saved node without a vector
//! is repaired like a removed one.
//!
//! A part is a header and any number of nodes. All numbers are little-endian.
//!
//! ```text
//! header: version u8, element type u8, metric u8, M u16, dimension u64
//! node:   number u32, identity u64 (0 if removed), level u8, a list for each layer from 0 up
//! list:   length u16, that many node numbers u32
//! ```

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use ringfort_collections::cow::CopyOnWrite;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::graph::Presence;
use super::{Hnsw, HnswOptions, SKIPPED_MAX, Stage};
use crate::nodes::Nodes;
use crate::{NodeId, Space};

const VERSION: u8 = 1;
const NO_IDENTITY: u64 = 0;

type Header = [u8; 13];

/// Why a part of a saved graph cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidGraph {
    #[error("the saved vector graph has the unknown version {0}")]
    UnknownVersion(u8),
    #[error("the saved vector graph is truncated")]
    Truncated,
    #[error("the parts of the saved vector graph have different parameters")]
    MixedParameters,
    #[error("the nodes of the saved vector graph are out of order")]
    OutOfOrder,
}

/// The parts of a saved graph that have been read.
#[derive(Default)]
pub struct SavedGraph {
    header: Option<Header>,
    /// In ascending order of their numbers.
    nodes: Vec<SavedNode>,
    /// The lists of all nodes, each preceded by its length.
    lists: Vec<u32>,
}

struct SavedNode {
    number: NodeId,
    identity: u64,
    level: u8,
    lists_start: usize,
}

/// The slots of a restored graph that wait for their vectors.
#[derive(Clone)]
pub struct Reserved {
    /// Each after its identity.
    slots: CopyOnWrite<BTreeSet<(u64, NodeId)>>,
    /// The identity that each slot was saved with.
    identities: Arc<[u64]>,
}

impl Reserved {
    pub fn memory_bytes(&self) -> usize {
        self.slots.len() * size_of::<(u64, NodeId)>() + size_of_val(&*self.identities)
    }
}

impl SavedGraph {
    /// Adds the next part that [`crate::VectorIndex::save`] wrote. The bytes need not be trusted.
    ///
    /// # Errors
    /// If the part is malformed or does not continue the earlier ones. It is then ignored.
    pub fn add_part(&mut self, part: &[u8]) -> Result<(), InvalidGraph> {
        let (nodes, lists) = (self.nodes.len(), self.lists.len());
        self.parse(part).inspect_err(|_| {
            self.nodes.truncate(nodes);
            self.lists.truncate(lists);
        })
    }

    fn parse(&mut self, mut part: &[u8]) -> Result<(), InvalidGraph> {
        if let Some(&version) = part.first().filter(|&&version| version != VERSION) {
            return Err(InvalidGraph::UnknownVersion(version));
        }
        let header = take(&mut part)?;
        if self.header.is_some_and(|first| first != header) {
            return Err(InvalidGraph::MixedParameters);
        }
        while !part.is_empty() {
            let number = u32::from_le_bytes(take(&mut part)?);
            if self.nodes.last().is_some_and(|last| last.number >= number) {
                return Err(InvalidGraph::OutOfOrder);
            }
            let identity = u64::from_le_bytes(take(&mut part)?);
            let [level] = take(&mut part)?;
            self.nodes.push(SavedNode { number, identity, level, lists_start: self.lists.len() });
            for _ in 0..=level {
                let len = u16::from_le_bytes(take(&mut part)?);
                self.lists.push(len.into());
                for _ in 0..len {
                    self.lists.push(u32::from_le_bytes(take(&mut part)?));
                }
            }
        }
        self.header = Some(header);
        Ok(())
    }

    /// Returns a node's lists from layer 0 up.
    fn lists(&self, node: &SavedNode) -> impl Iterator<Item = &[NodeId]> {
        let mut rest = &self.lists[node.lists_start..];
        (0..=node.level).map(move |_| {
            let list;
            (list, rest) = rest[1..].split_at(rest[0] as usize);
            list
        })
    }
}

impl Hnsw {
    pub fn save(
        &self,
        nodes: &Nodes,
        from: NodeId,
        bytes_max: usize,
        label: &mut dyn FnMut(u32, &mut Vec<u8>),
        out: &mut Vec<u8>,
    ) -> Option<NodeId> {
        let end = out.len().saturating_add(bytes_max);
        out.extend(header(nodes.measure.space, self.options));
        let (mut name, mut links, mut skipped) = (Vec::new(), Vec::new(), 0);
        for id in from..self.stages.len() {
            if id > from && (out.len() >= end || skipped == SKIPPED_MAX) {
                return Some(id);
            }
            // In a clone, the slot may since have been repaired and given to another vector.
            let node = nodes.get(id).map(|node| (node.owner, xxh3_64(&node.vector)));
            let identity = match node {
                Some((owner, checksum)) if self.graph.is_linked_for(id, checksum) => {
                    name.clear();
                    label(owner, &mut name);
                    identity(&name, checksum)
                }
                // During a restore, its vector may be yet to come.
                _ if self.graph.presence(id) == Presence::Removed => {
                    let saved =
                        self.reserved.as_ref().and_then(|it| it.identities.get(id as usize));
                    saved.copied().unwrap_or(NO_IDENTITY)
                }
                _ => {
                    skipped += 1;
                    continue;
                }
            };
            let level = self.graph.levels.of(id);
            out.extend(id.to_le_bytes());
            out.extend(identity.to_le_bytes());
            out.push(level as u8);
            for layer in 0..=level {
                links.clear();
                links.extend(self.graph.links(id, layer).map(u32::to_le_bytes));
                out.extend((links.len() as u16).to_le_bytes());
                out.extend(links.as_flattened());
            }
        }
        None
    }

    /// Gives each saved node a slot in `nodes`, which must be empty.
    pub fn restore(options: HnswOptions, mut saved: SavedGraph, nodes: &mut Nodes) -> Hnsw {
        if saved.header != Some(header(nodes.measure.space, options)) {
            saved = SavedGraph::default();
        }
        let mut hnsw = Hnsw::new(options);
        let mut slots: Vec<_> = saved.nodes.iter().map(|_| nodes.push()).collect();
        slots.iter().for_each(|_| hnsw.push_slot(Stage::Tombstone));
        let graph = &hnsw.graph;

        // The saved numbers have gaps, and a slot's level is fixed. Pairing nodes and slots in the
        // order of their levels closes the gaps and preserves almost all levels.
        saved.nodes.sort_by_key(|node| Reverse(node.level));
        slots.sort_by_cached_key(|&id| Reverse(graph.levels.of(id)));
        let pairs = || saved.nodes.iter().zip(slots.iter().copied());
        let slot_of: HashMap<_, _> = pairs().map(|(node, id)| (node.number, id)).collect();

        let mut is_reachable = vec![false; slots.len()];
        let (mut reserved, mut links) = (Vec::new(), Vec::new());
        for (node, id) in pairs() {
            graph.set_presence(id, Presence::Removed);
            for (layer, list) in saved.lists(node).enumerate().take(graph.levels.of(id) + 1) {
                links.clear();
                links.extend(list.iter().filter_map(|number| slot_of.get(number).copied()));
                links.retain(|&link| link != id && (layer == 0 || graph.levels.of(link) >= layer));
                graph.set_links(id, layer, &links);
                if layer == 0 {
                    links.iter().for_each(|&link| is_reachable[link as usize] = true);
                    if node.identity != NO_IDENTITY && 2 * links.len() > list.len() {
                        reserved.push((node.identity, id));
                    }
                }
            }
        }
        // A node that has lost most of its links, or all links to it, is better linked again.
        reserved.retain(|&(_, id)| is_reachable[id as usize]);
        let mut identities = vec![NO_IDENTITY; slots.len()];
        reserved.iter().for_each(|&(identity, id)| identities[id as usize] = identity);
        let slots = CopyOnWrite::new(reserved.into_iter().collect());
        hnsw.reserved = Some(Reserved { slots, identities: identities.into() });
        hnsw
    }

    pub fn is_restoring(&self) -> bool {
        self.reserved.is_some()
    }

    /// Returns the slot that is reserved for this vector, and marks it as linked.
    pub fn adopt(&mut self, label: &[u8], vector: &[u8]) -> Option<NodeId> {
        let reserved = &mut self.reserved.as_mut()?.slots;
        let checksum = xxh3_64(vector);
        let identity = identity(label, checksum);
        let &(_, id) = reserved.range((identity, 0)..=(identity, NodeId::MAX)).next()?;
        reserved.to_mut().remove(&(identity, id));
        self.graph.publish(id, checksum);
        self.mark_linked(id);
        Some(id)
    }

    pub fn end_restore(&mut self) {
        if self.reserved.take().is_some() {
            // No repair has run, so every tombstone needs one.
            self.to_repair = Default::default();
            for id in (0..self.stages.len()).filter(|&id| self.stages[id] == Stage::Tombstone) {
                self.to_repair.push(id);
            }
        }
    }
}

fn header(space: Space, options: HnswOptions) -> Header {
    let mut header = Header::default();
    header[..3].copy_from_slice(&[VERSION, space.element as u8, space.metric as u8]);
    header[3..5].copy_from_slice(&(options.m as u16).to_le_bytes());
    header[5..].copy_from_slice(&(space.dimension as u64).to_le_bytes());
    header
}

fn identity(label: &[u8], checksum: u64) -> u64 {
    xxh3_64_with_seed(label, checksum).max(NO_IDENTITY + 1)
}

fn take<const BYTES: usize>(input: &mut &[u8]) -> Result<[u8; BYTES], InvalidGraph> {
    let (bytes, rest) = input.split_first_chunk().ok_or(InvalidGraph::Truncated)?;
    *input = rest;
    Ok(*bytes)
}
