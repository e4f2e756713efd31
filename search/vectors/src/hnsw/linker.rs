//! The choice of links for new nodes, and for the neighbours of removed ones.
//!
//! Batches run concurrently, each with its own snapshot of the vectors. Three rules keep the graph
//! connected:
//!
//! - A new node is compared directly with the unfinished nodes that were handed out before it,
//!   because a search may not find them yet.
//! - Lists are merged under their lock, never overwritten.
//! - A link to a node that is newer than the snapshot is always kept.
//!
//! A slot may be reused while a batch still has its previous vector. That batch then chooses a few
//! poor links, which costs less than delaying the reuse of every slot.
//!
//! There are no reverse links, so a repair looks for links to the removed node within two hops of
//! it. A link that it misses becomes stale, and is dropped when its list is next pruned.

use std::cell::Cell;

use xxhash_rust::xxh3::xxh3_64;

use super::HnswOptions;
use super::beam::{BEAM_MAX, Beam, TieBreak};
use super::graph::{Graph, Presence};
use super::walk::Walk;
use crate::NodeId;
use crate::nodes::{Node, Nodes};
use crate::space::{Distance, Operand};

pub struct Linker<'a> {
    nodes: &'a Nodes,
    graph: &'a Graph,
    options: HnswOptions,
    distances: Cell<usize>,
}

/// A possible neighbour, with its distance from the node whose links are chosen.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    id: NodeId,
    vector: Operand<'a>,
    distance: Distance,
}

impl<'a> Linker<'a> {
    pub fn new(nodes: &'a Nodes, graph: &'a Graph, options: HnswOptions) -> Linker<'a> {
        Linker { nodes, graph, options, distances: Cell::new(0) }
    }

    /// The number of distances computed so far. A list that a repair examines counts as one.
    pub fn distances(&self) -> usize {
        self.distances.get()
    }

    /// Links a new node to the graph and to the unfinished nodes `peers`.
    pub fn link(&self, id: NodeId, peers: &[NodeId]) {
        let Some(node) = self.nodes.get(id) else { return };
        let level = self.graph.levels.of(id);
        let layers = self.find_neighbours(id, node, 0, level, peers);
        layers.iter().for_each(|(layer, neighbours)| self.add_links(id, *layer, neighbours));
        self.graph.publish(id, xxh3_64(&node.vector));
        layers.iter().for_each(|(layer, neighbours)| self.link_back(id, *layer, neighbours));
    }

    /// Searches the graph for a node's neighbours in each layer from `top` down to `bottom`.
    fn find_neighbours(
        &self,
        id: NodeId,
        node: &Node,
        bottom: usize,
        top: usize,
        peers: &[NodeId],
    ) -> Vec<(usize, Vec<NodeId>)> {
        let mut count = |distances| {
            self.count(distances);
            true
        };
        let mut walk = Walk::new(self.nodes, self.graph, node.operand(), &mut count);
        let order = self.order(id, node);
        walk.order = order;
        walk.descend_to(top).expect("the search has no limit");
        let width = self.options.ef_construction.clamp(self.options.m.max(8), BEAM_MAX);
        let in_layer = |layer| {
            let mut beam = Beam::new(width, width / 2, width);
            walk.search(layer, &mut beam, |_, _| true).expect("the search has no limit");
            let peers = peers.iter().copied();
            let peers = peers.filter(|&peer| layer == 0 || self.graph.levels.of(peer) >= layer);
            let mut candidates = self.candidates(node, peers);
            candidates.retain(|peer| beam.admits(peer.distance));
            candidates.extend(beam.entries().iter().filter_map(|entry| {
                let vector = self.live(entry.id).filter(|_| entry.id != id)?.operand();
                Some(Candidate { id: entry.id, vector, distance: entry.distance })
            }));
            (layer, self.select(order, &[], candidates, self.options.m))
        };
        (bottom..=top).rev().map(in_layer).collect()
    }

    /// Replaces the links to and from a removed node.
    pub fn repair_around(&self, removed: NodeId) {
        for layer in 0..=self.graph.levels.of(removed) {
            let is_linked = |&id: &NodeId| self.graph.presence(id) == Presence::Linked;
            let neighbours: Vec<_> = self.graph.links(removed, layer).filter(is_linked).collect();
            let mut nearby: Vec<_> =
                neighbours.iter().flat_map(|&id| self.graph.links(id, layer)).collect();
            nearby.sort_unstable();
            nearby.dedup();
            self.count(nearby.len());
            nearby.iter().for_each(|&id| self.graph.prefetch_links(id, layer));
            nearby.retain(|&id| self.graph.links(id, layer).any(|link| link == removed));
            nearby.retain(|id| is_linked(id) && !neighbours.contains(id));
            for &id in neighbours.iter().chain(&nearby) {
                if let Some(node) = self.nodes.get(id) {
                    self.replace_dead_links(id, node, layer);
                    self.keep_reachable(id, node, layer);
                }
            }
        }
        self.graph.set_presence(removed, Presence::Vacant);
    }

    fn replace_dead_links(&self, id: NodeId, node: &Node, layer: usize) {
        let (dead, kept): (Vec<_>, Vec<_>) =
            self.graph.links(id, layer).partition(|&link| self.is_dead(link));
        if dead.is_empty() {
            return;
        }
        let added = if dead.len() > kept.len() {
            // Too little of the neighbourhood is left to choose from.
            self.find_neighbours(id, node, layer, layer, &[]).remove(0).1
        } else {
            let mut beyond: Vec<_> =
                dead.iter().flat_map(|&link| self.graph.links(link, layer)).collect();
            beyond.sort_unstable();
            beyond.dedup();
            beyond.retain(|link| *link != id && !kept.contains(link));
            let kept = self.candidates(node, kept);
            self.select(self.order(id, node), &kept, self.candidates(node, beyond), dead.len())
        };
        let guard = self.graph.lock(id);
        let links: Vec<_> =
            self.graph.links(id, layer).filter(|&link| !self.is_dead(link)).collect();
        self.graph.set_links(id, layer, &links);
        drop(guard);
        self.add_links(id, layer, &added);
        self.link_back(id, layer, &added);
    }

    /// Links a node again if none of its neighbours links to it.
    fn keep_reachable(&self, id: NodeId, node: &Node, layer: usize) {
        let neighbours = || self.graph.links(id, layer).filter(|&link| !self.is_dead(link));
        if !neighbours().any(|link| self.graph.links(link, layer).any(|back| back == id)) {
            let added = self.find_neighbours(id, node, layer, layer, &[]).remove(0).1;
            self.add_links(id, layer, &added);
            self.link_back(id, layer, &added);
        }
    }

    fn link_back(&self, id: NodeId, layer: usize, neighbours: &[NodeId]) {
        neighbours.iter().for_each(|&neighbour| self.add_links(neighbour, layer, &[id]));
    }

    /// Adds links to a node's list, and prunes the list if it overflows.
    fn add_links(&self, id: NodeId, layer: usize, added: &[NodeId]) {
        let Some(node) = self.live(id) else { return };
        let capacity = self.graph.capacity(layer);
        let _guard = self.graph.lock(id);
        let mut links = Vec::with_capacity(capacity + added.len());
        links.extend(self.graph.links(id, layer));
        for link in added {
            if *link != id && !links.contains(link) {
                links.push(*link);
            }
        }
        if links.len() > capacity {
            links.retain(|&link| !self.is_dead(link));
        }
        if links.len() > capacity {
            let candidates = self.candidates(node, links.iter().copied());
            links.retain(|&link| self.nodes.get(link).is_none());
            let room = capacity.saturating_sub(links.len());
            links.extend(self.select(self.order(id, node), &[], candidates, room));
        }
        self.graph.set_links(id, layer, &links);
    }

    /// Chooses up to `limit` candidates, nearest first. Skips one that is nearer to a chosen or
    /// `kept` neighbour than to the node, so that the links point in different directions. Among
    /// duplicates of the node, the difference of their numbers takes the place of the distance.
    fn select(
        &self,
        order: TieBreak,
        kept: &[Candidate<'a>],
        mut candidates: Vec<Candidate<'a>>,
        limit: usize,
    ) -> Vec<NodeId> {
        let key = |candidate: &Candidate| order.key(candidate.distance, candidate.id);
        candidates.sort_unstable_by_key(|candidate| (key(candidate), candidate.id));
        candidates.dedup_by_key(|candidate| candidate.id);
        let mut chosen: Vec<Candidate> = Vec::with_capacity(limit);
        for candidate in candidates {
            if chosen.len() == limit {
                break;
            }
            let is_duplicate = order.origin.is_some_and(|(_, own)| own == candidate.distance);
            let covers = |neighbour: &Candidate| {
                self.count(1);
                let between = self.nodes.measure.distance(candidate.vector, neighbour.vector);
                between < candidate.distance
                    || is_duplicate
                        && (between, candidate.id.abs_diff(neighbour.id)) < key(&candidate)
            };
            let nearer = kept.iter().filter(|kept| kept.distance <= candidate.distance);
            if !chosen.iter().chain(nearer).any(covers) {
                chosen.push(candidate);
            }
        }
        chosen.iter().map(|candidate| candidate.id).collect()
    }

    /// Measures the distances from `node` to the live nodes among `ids`.
    fn candidates(&self, node: &Node, ids: impl IntoIterator<Item = NodeId>) -> Vec<Candidate<'a>> {
        let live: Vec<_> = ids.into_iter().filter_map(|id| Some((id, self.live(id)?))).collect();
        let mut candidates = Vec::with_capacity(live.len());
        self.nodes.measure_all(node.operand(), &live, |id, other, distance| {
            candidates.push(Candidate { id, vector: other.operand(), distance });
        });
        self.count(live.len());
        candidates
    }

    fn order(&self, id: NodeId, node: &Node) -> TieBreak {
        TieBreak { origin: Some((id, self.nodes.measure.distance(node.operand(), node.operand()))) }
    }

    /// Returns a node that is in the snapshot and still in the graph.
    fn live(&self, id: NodeId) -> Option<&'a Node> {
        self.nodes.get(id).filter(|_| !self.is_dead(id))
    }

    fn is_dead(&self, id: NodeId) -> bool {
        matches!(self.graph.presence(id), Presence::Vacant | Presence::Removed)
    }

    fn count(&self, distances: usize) {
        self.distances.set(self.distances.get() + distances);
    }
}
