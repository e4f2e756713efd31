//! Runs the KNN and VECTOR_RANGE clauses of a query.

use std::sync::Arc;

use ringfort_resp::error::Error;
use ringfort_vectors::{Probe, VectorIndex};
use roaring::RoaringBitmap;

use super::evaluate::Evaluator;
use crate::best::Best;
use crate::contents::postings::Documents;
use crate::query::VectorClause;
use crate::value::Value;

/// Documents with their distances.
type Neighbours = Vec<(u32, f64)>;

/// About how many distances a graph search computes for each result that it keeps.
const DISTANCES_PER_RESULT: u64 = 16;

/// The estimated time of a distance has a fixed part, and one that grows with the vector's size.
const DISTANCE_BASE_NS: usize = 20;
const VECTOR_BYTES_PER_NS: usize = 24;

/// The estimated time to find a document's vectors.
const DOCUMENT_NS: usize = 50;

/// The estimated time to store a result with its distance.
const RESULT_NS: usize = 100;

fn distance_ns(vectors: &VectorIndex) -> usize {
    DISTANCE_BASE_NS + vectors.space().vector_bytes() / VECTOR_BYTES_PER_NS
}

impl<'a> Evaluator<'a> {
    fn prepare(&self, clause: &VectorClause) -> (&'a VectorIndex, Probe) {
        let vectors = self.contents.vectors(clause.field).expect("a VECTOR field");
        (vectors, vectors.space().probe(&clause.vector))
    }

    /// Returns the `count` nearest of the `candidates`.
    pub fn nearest(
        &mut self,
        count: usize,
        clause: &VectorClause,
        candidates: &RoaringBitmap,
    ) -> Result<Documents, Error> {
        self.contents.check_built(clause.field)?;
        let (vectors, probe) = self.prepare(clause);
        let passed = candidates.len();
        let all = self.contents.all.len();
        // A graph search also visits the nodes that fail the filter.
        let graph_distances =
            (clause.ef.max(count) as u64).saturating_mul(DISTANCES_PER_RESULT).saturating_mul(all)
                / passed.max(1);
        let has_graph = self.contents.definition.fields[clause.field].kind.has_graph();
        let found =
            if clause.is_exhaustive || passed < all && (!has_graph || passed <= graph_distances) {
                self.compare_each(clause, candidates, count, |_| true)?
            } else {
                let is_candidate = |document| candidates.contains(document);
                let filter: Option<&dyn Fn(u32) -> bool> =
                    if passed < all { Some(&is_candidate) } else { None };
                self.search(vectors, |proceed| {
                    vectors.nearest(&probe, count, clause.ef, filter, proceed)
                })?
            };
        self.keep(clause, found)
    }

    /// Returns the `candidates` at a distance of at most `radius`.
    pub fn within_radius(
        &mut self,
        radius: f64,
        clause: &VectorClause,
        candidates: &RoaringBitmap,
    ) -> Result<Documents, Error> {
        /// So few documents are compared faster than the index is searched.
        const FEW: u64 = 1000;
        self.contents.check_built(clause.field)?;
        let (vectors, probe) = self.prepare(clause);
        let mut found = if candidates.len() <= FEW {
            self.compare_each(clause, candidates, usize::MAX, |distance| distance <= radius)?
        } else {
            self.search(vectors, |proceed| {
                vectors.within(&probe, radius, clause.epsilon, clause.ef, proceed)
            })?
        };
        found.retain(|(document, _)| candidates.contains(*document));
        self.keep(clause, found)
    }

    fn search(
        &mut self,
        vectors: &VectorIndex,
        run: impl FnOnce(&mut dyn FnMut(usize) -> bool) -> Option<Neighbours>,
    ) -> Result<Neighbours, Error> {
        let mut spent = Ok(());
        let found = run(&mut |distances| {
            spent = self.budget.spend(distances, distance_ns(vectors));
            spent.is_ok()
        });
        spent.map(|()| found.unwrap_or_default())
    }

    fn compare_each(
        &mut self,
        clause: &VectorClause,
        candidates: &RoaringBitmap,
        count: usize,
        is_kept: impl Fn(f64) -> bool,
    ) -> Result<Neighbours, Error> {
        let (vectors, probe) = self.prepare(clause);
        let mut best = Best::new(count, |(_, one): &(u32, f64), (_, other): &(u32, f64)| {
            Value::Number(*one).compare(&Value::Number(*other))
        });
        for document in self.contents.read_ahead(candidates.iter()) {
            let mut nodes = 0;
            let mut nearest = f64::NAN;
            for node in self.contents.document(document).entries.words(clause.field) {
                nodes += 1;
                nearest = nearest.min(vectors.distance(&probe, node));
            }
            self.budget.spend(1, DOCUMENT_NS + nodes * distance_ns(vectors))?;
            if nodes > 0 && is_kept(nearest) {
                best.push((document, nearest));
            }
        }
        Ok(best.into_sorted())
    }

    fn keep(&mut self, clause: &VectorClause, found: Neighbours) -> Result<Documents, Error> {
        self.budget.spend(found.len(), RESULT_NS)?;
        let documents = Arc::new(found.iter().map(|(document, _)| *document).collect());
        if let Some(position) = clause.yields {
            self.distances[position].extend(found);
        }
        Ok(documents)
    }
}
