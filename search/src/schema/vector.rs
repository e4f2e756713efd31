//! The options of a VECTOR field.

use ringfort_resp::Reply;
use ringfort_resp::error::Error;
use ringfort_vectors::{ElementType, HnswOptions, Metric, Space};

use crate::replies::Keys;
use crate::words::{Words, bad_value, invalid};

/// In the order of their numbers in Redis's RDB files, as are the metrics.
pub(super) const ELEMENT_TYPES: [(&str, ElementType); 6] = [
    ("FLOAT32", ElementType::Float32),
    ("FLOAT64", ElementType::Float64),
    ("BFLOAT16", ElementType::BFloat16),
    ("FLOAT16", ElementType::Float16),
    ("INT8", ElementType::Int8),
    ("UINT8", ElementType::Uint8),
];

pub(super) const METRICS: [(&str, Metric); 3] =
    [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

const ALGORITHMS: [(&str, Algorithm); 3] =
    [("FLAT", Algorithm::Flat), ("HNSW", Algorithm::Hnsw), ("SVS-VAMANA", Algorithm::Vamana)];

const DIMENSION_MAX: usize = 32_768;

/// A graph's M is clamped to these limits, without an error.
const M_MIN: usize = 2;
const M_MAX: usize = 256;

const DEFAULT_GRAPH: HnswOptions = HnswOptions { m: 16, ef_construction: 200 };
const DEFAULT_EF_RUNTIME: usize = 10;
const DEFAULT_EPSILON: f64 = 0.01;

/// How the nearest vectors are found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Algorithm {
    /// Compares the query with every vector, so the result is exact.
    Flat,
    /// Searches a graph, so the result is approximate.
    Hnsw,
    /// Served by an HNSW graph of the same degree, without compression.
    Vamana,
}

/// The options that follow VECTOR in a schema.
pub struct VectorField {
    pub algorithm: Algorithm,
    pub space: Space,
    graph: HnswOptions,
    /// The width of a graph search, unless the query sets its own.
    pub ef_runtime: usize,
    /// A range search in a graph visits the nodes up to `1 + epsilon` times its radius.
    pub epsilon: f64,
}

fn name_of<T: PartialEq>(names: &[(&'static str, T)], value: T) -> &'static str {
    let (name, _) = names.iter().find(|(_, named)| *named == value).expect("each value has a name");
    name
}

impl VectorField {
    /// Parses the algorithm and its counted list of options. TYPE, DIM and DISTANCE_METRIC are
    /// required.
    pub(super) fn parse(words: &mut Words) -> Result<VectorField, Error> {
        use Algorithm::*;
        let algorithm = words.choice("vector similarity algorithm", &ALGORITHMS)?;
        let mut options = words.list("vector similarity")?;
        let name = name_of(&ALGORITHMS, algorithm);
        let mut element = None;
        let mut dimension = None;
        let mut metric = None;
        let mut graph = DEFAULT_GRAPH;
        let mut ef_runtime = DEFAULT_EF_RUNTIME;
        let mut epsilon = DEFAULT_EPSILON;
        while let Some(option) = options.keyword() {
            let mut count = |range: std::ops::RangeInclusive<usize>| {
                let count = options.count(&option)?;
                if range.contains(&count) {
                    Ok(count)
                } else {
                    Err(invalid(format!(
                        "Bad arguments for {option}: Value is outside acceptable bounds"
                    )))
                }
            };
            match (option.as_str(), algorithm) {
                ("TYPE", _) => element = Some(options.choice(&option, &ELEMENT_TYPES)?),
                ("DIM", _) => dimension = Some(count(1..=DIMENSION_MAX)?),
                ("DISTANCE_METRIC", _) => metric = Some(options.choice(&option, &METRICS)?),
                ("M", Hnsw) => graph.m = count(1..=usize::MAX)?.clamp(M_MIN, M_MAX),
                ("GRAPH_MAX_DEGREE", Vamana) => {
                    graph.m = (count(1..=usize::MAX)? / 2).clamp(M_MIN, M_MAX)
                }
                ("EF_CONSTRUCTION", Hnsw) | ("CONSTRUCTION_WINDOW_SIZE", Vamana) => {
                    graph.ef_construction = count(1..=usize::MAX)?;
                }
                ("EF_RUNTIME", Hnsw) | ("SEARCH_WINDOW_SIZE", Vamana) => {
                    ef_runtime = count(1..=usize::MAX)?
                }
                ("EPSILON", Hnsw | Vamana) => {
                    let given = options.number(&option)?;
                    epsilon = if given > 0.0 { given } else { return Err(bad_value(&option)) };
                }
                // These tune Redis's memory use.
                ("INITIAL_CAP" | "BLOCK_SIZE", _) | ("TRAINING_THRESHOLD" | "REDUCE", Vamana) => {
                    count(0..=usize::MAX)?;
                }
                ("RERANK", Hnsw) | ("COMPRESSION", Vamana) => _ = options.bytes(&option)?,
                _ => return Err(invalid(format!("Bad arguments for algorithm {name}: {option}"))),
            }
        }
        let missing = |option| {
            invalid(format!(
                "Missing mandatory parameter: cannot create {name} index without specifying {option} argument"
            ))
        };
        let space = Space {
            element: element.ok_or_else(|| missing("TYPE"))?,
            dimension: dimension.ok_or_else(|| missing("DIM"))?,
            metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
        };
        Ok(VectorField { algorithm, space, graph, ef_runtime, epsilon })
    }

    /// Returns the parameters of the graph, or `None` for a FLAT field.
    pub fn graph(&self) -> Option<HnswOptions> {
        if self.algorithm == Algorithm::Flat { None } else { Some(self.graph) }
    }

    /// Writes the options for FT.INFO, and returns their number.
    pub(crate) fn describe(&self, reply: &mut Reply) -> usize {
        const COMMON_OPTIONS: usize = 4;
        reply.key("algorithm").simple(name_of(&ALGORITHMS, self.algorithm));
        reply.key("data_type").simple(name_of(&ELEMENT_TYPES, self.space.element));
        reply.key("dim").int(self.space.dimension as i64);
        reply.key("distance_metric").simple(name_of(&METRICS, self.space.metric));
        let HnswOptions { m, ef_construction } = self.graph;
        let options: &[_] = match self.algorithm {
            Algorithm::Flat => &[],
            Algorithm::Hnsw => &[("M", m), ("ef_construction", ef_construction)],
            Algorithm::Vamana => {
                &[("graph_max_degree", 2 * m), ("construction_window_size", ef_construction)]
            }
        };
        for (name, value) in options {
            reply.key(name).int(*value as i64);
        }
        COMMON_OPTIONS + options.len()
    }
}
