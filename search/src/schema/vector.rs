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

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Algorithm {
    Flat,
    Hnsw,
    /// Served by an HNSW graph of the same degree, without compression.
    Vamana,
}

pub struct VectorField {
    pub algorithm: Algorithm,
    pub space: Space,
    graph: HnswOptions,
    pub ef_runtime: usize,
    pub epsilon: f64,
}

fn name_of<T: PartialEq>(names: &[(&'static str, T)], value: T) -> &'static str {
    names.iter().find(|it| it.1 == value).expect("each value has a name").0
}

impl VectorField {
    pub(super) fn parse(words: &mut Words) -> Result<VectorField, Error> {
        use Algorithm::*;
        let algorithm = words.choice("vector similarity algorithm", &ALGORITHMS)?;
        let mut options = words.list("vector similarity")?;
        let name = name_of(&ALGORITHMS, algorithm);
        let mut element = None;
        let mut dimension = None;
        let mut metric = None;
        let mut graph = HnswOptions { m: 16, ef_construction: 200 };
        let mut ef_runtime = 10;
        let mut epsilon = 0.01;
        while let Some(option) = options.keyword() {
            let mut count = |range: std::ops::RangeInclusive<usize>| {
                Some(options.count(&option)?).filter(|it| range.contains(it)).ok_or_else(|| {
                    invalid(format!(
                        "Bad arguments for {option}: Value is outside acceptable bounds"
                    ))
                })
            };
            match (option.as_str(), algorithm) {
                ("TYPE", _) => element = Some(options.choice(&option, &ELEMENT_TYPES)?),
                ("DIM", _) => dimension = Some(count(1..=DIMENSION_MAX)?),
                ("DISTANCE_METRIC", _) => metric = Some(options.choice(&option, &METRICS)?),
                ("M", Hnsw) => graph.m = count(1..=usize::MAX)?.clamp(2, 256),
                ("GRAPH_MAX_DEGREE", Vamana) => {
                    graph.m = (count(1..=usize::MAX)? / 2).clamp(2, 256)
                }
                ("EF_CONSTRUCTION", Hnsw) | ("CONSTRUCTION_WINDOW_SIZE", Vamana) => {
                    graph.ef_construction = count(1..=usize::MAX)?;
                }
                ("EF_RUNTIME", Hnsw) | ("SEARCH_WINDOW_SIZE", Vamana) => {
                    ef_runtime = count(1..=usize::MAX)?
                }
                ("EPSILON", Hnsw | Vamana) => {
                    epsilon = Some(options.number(&option)?)
                        .filter(|it| *it > 0.0)
                        .ok_or_else(|| bad_value(&option))?;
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

    pub fn graph(&self) -> Option<HnswOptions> {
        Some(self.graph).filter(|_| self.algorithm != Algorithm::Flat)
    }

    /// Writes the options for FT.INFO, and returns their number.
    pub(crate) fn describe(&self, reply: &mut Reply) -> usize {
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
        options.iter().for_each(|(name, value)| reply.key(name).int(*value as i64));
        4 + options.len()
    }
}
