//! Builds, compacts, saves and restores the HNSW graphs of an index.
//!
//! A saved graph is only a hint. After a load, a node keeps its links if its key still has the same
//! vector. So a graph need not be from the same instant as the keys that are saved with it.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_heap::Scope;
use ringfort_vectors::{Done, MovedNode, SavedGraph, VectorIndex, Work};

use super::{Contents, ValueIndex};
use crate::schema::FieldKind;

/// The name of the RDB's auxiliary fields that hold parts of graphs. Other servers skip them.
pub const AUX_FIELD: &str = "ringfort-graph";

/// A part ends with the node that reaches this size.
const PART_BYTES: usize = 16 << 10;

/// Writes the graphs of one index in parts.
///
/// A part has the length of the index's name in four bytes, the name, the field's number in two
/// bytes, and the nodes. The numbers are little-endian.
pub struct GraphWriter {
    contents: Arc<Contents>,
    field: usize,
    node: u32,
}

/// The graphs of a file that is being loaded, by index and field.
#[derive(Default)]
pub struct SavedGraphs(BTreeMap<(Vec<u8>, usize), SavedGraph>);

impl GraphWriter {
    /// Starts at the first graph. The writer keeps `contents` alive until it is dropped.
    pub fn new(contents: Arc<Contents>) -> GraphWriter {
        GraphWriter { contents, field: 0, node: 0 }
    }

    /// Returns about 16 KiB of one graph, or `None` after the last graph.
    pub fn next_part(&mut self) -> Option<Vec<u8>> {
        let contents = &self.contents;
        let name = contents.definition.name.as_bytes();
        let fields = &contents.definition.fields;
        self.field = (self.field..fields.len()).find(|at| fields[*at].kind.has_graph())?;
        let mut part =
            [&(name.len() as u32).to_le_bytes(), name, &(self.field as u16).to_le_bytes()].concat();
        let mut label =
            |number, out: &mut Vec<u8>| out.extend_from_slice(&contents.document(number).key);
        let next = contents.vectors(self.field)?.save(self.node, PART_BYTES, &mut label, &mut part);
        match next {
            Some(node) => self.node = node,
            None => {
                self.field += 1;
                self.node = 0;
            }
        }
        Some(part)
    }
}

impl SavedGraphs {
    /// Returns `None` if the part is invalid. The rest of the graph remains usable.
    pub fn add(&mut self, part: &[u8]) -> Option<()> {
        let (name_bytes, rest) = part.split_first_chunk()?;
        let (name, rest) = rest.split_at_checked(u32::from_le_bytes(*name_bytes) as usize)?;
        let (field, nodes) = rest.split_first_chunk()?;
        let graph = self.0.entry((name.to_vec(), u16::from_le_bytes(*field).into())).or_default();
        if nodes.is_empty() { Some(()) } else { graph.add_part(nodes).ok() }
    }
}

impl Contents {
    fn vectors_mut(&mut self) -> impl Iterator<Item = (usize, &mut VectorIndex)> {
        self.fields.iter_mut().enumerate().filter_map(|(field, index)| match &mut index.values {
            ValueIndex::Vectors(vectors) => Some((field, vectors)),
            _ => None,
        })
    }

    /// Takes this index's graphs from `saved`. It must have no documents yet.
    pub(crate) fn restore_graphs(&mut self, saved: &mut SavedGraphs) {
        let definition = Arc::clone(&self.definition);
        let _scope = Scope::data();
        for (field, vectors) in self.vectors_mut() {
            if let FieldKind::Vector(options) = &definition.fields[field].kind
                && let Some(graph) = options.graph()
                && let Some(saved) = saved.0.remove(&(definition.name.as_bytes().to_vec(), field))
            {
                *vectors = VectorIndex::restore(options.space, graph, saved);
            }
        }
    }

    pub(crate) fn end_restore(&mut self) {
        self.vectors_mut().for_each(|(_, vectors)| vectors.end_restore());
    }

    pub(crate) fn has_graph_work(&self) -> bool {
        (0..self.fields.len()).any(|field| self.vectors(field).is_some_and(VectorIndex::has_work))
    }

    pub(crate) fn needs_compaction(&self) -> bool {
        let mut all = (0..self.fields.len()).filter_map(|field| self.vectors(field));
        all.any(VectorIndex::needs_compaction)
    }

    /// Frees the slots of removed vectors in the fields that have many.
    pub(crate) fn compact_vectors(&mut self) {
        self.compact_vectors_if(VectorIndex::needs_compaction);
    }

    /// Returns a copy in which all vector fields are compacted. It shares no graph with the original,
    /// so both can be changed. No graph may be being restored.
    pub(crate) fn into_compacted(self: Arc<Self>) -> Contents {
        let mut copy = Arc::unwrap_or_clone(self);
        copy.compact_vectors_if(|_| true);
        copy
    }

    fn compact_vectors_if(&mut self, is_due: fn(&VectorIndex) -> bool) {
        let _scope = Scope::data();
        for (field, index) in self.fields.iter_mut().enumerate() {
            if let ValueIndex::Vectors(vectors) = &mut index.values
                && is_due(vectors)
            {
                for MovedNode { owner, from, to } in vectors.compact() {
                    self.documents.get_mut(owner).entries.replace(field, from, to);
                }
            }
        }
    }

    /// Returns work of the first field that has any, with the field's number.
    pub(crate) fn take_graph_work(&mut self) -> Option<(usize, Work)> {
        self.vectors_mut().find_map(|(field, vectors)| Some((field, vectors.take_work()?)))
    }

    /// Applies the result of the work from [`Contents::take_graph_work`].
    pub(crate) fn finish_graph_work(&mut self, field: usize, done: Done) {
        if let ValueIndex::Vectors(vectors) = &mut self.fields[field].values {
            vectors.finish(done);
        }
    }
}
