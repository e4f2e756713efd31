//! The query language, in dialects 1 and 2.

mod clauses;
mod explain;
mod parse;
mod scanner;

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;

pub use clauses::{geo_area, numeric_bound};
use ringfort_collections::geo::Shape;
use ringfort_resp::error::Error;

use crate::schema::{Definition, FieldKind};
use crate::text::pattern::Pattern;
use crate::words::{invalid, shown};

/// The values of PARAMS.
pub type Parameters<'a> = HashMap<&'a [u8], &'a [u8]>;

pub struct Query {
    pub root: Node,
    /// The KNN clause, which keeps only the nearest of the root's matches.
    pub nearest: Option<(usize, VectorClause)>,
    /// The names under which the vector clauses return their distances.
    pub yields: Vec<String>,
}

pub struct Node {
    pub test: Test,
    pub weight: f64,
}

/// The TEXT fields that a word is looked up in. `None` stands for all.
pub type Scope = Option<Arc<[usize]>>;

pub enum Test {
    All,
    Nothing,
    /// A word that `is_expanded` also matches its stem and its synonyms.
    Text {
        pattern: Pattern,
        scope: Scope,
        is_expanded: bool,
        /// Whether such a word also matches by its sound, in PHONETIC fields.
        is_phonetic: bool,
    },
    Tags {
        field: usize,
        patterns: Vec<Pattern>,
    },
    Range {
        field: usize,
        low: Bound<f64>,
        high: Bound<f64>,
    },
    Area {
        field: usize,
        shape: Shape,
    },
    Missing {
        field: usize,
    },
    Within {
        radius: f64,
        clause: VectorClause,
    },
    And {
        children: Vec<Node>,
        proximity: Proximity,
    },
    Or(Vec<Node>),
    Not(Box<Node>),
    /// It matches everything, but adds to the score of its child's matches.
    Optional(Box<Node>),
}

/// How close the words of an intersection must be.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Proximity {
    /// The most other words between them, in total.
    pub slop: Option<u32>,
    pub is_ordered: bool,
}

pub struct VectorClause {
    pub field: usize,
    pub vector: Vec<u8>,
    pub ef: usize,
    pub epsilon: f64,
    /// Whether each document that passes the filter is compared, whatever their number.
    pub is_exhaustive: bool,
    /// The position in [`Query::yields`].
    pub yields: Option<usize>,
}

impl Proximity {
    pub const PHRASE: Proximity = Proximity { slop: Some(0), is_ordered: true };
}

impl From<Test> for Node {
    fn from(test: Test) -> Node {
        Node { test, weight: 1.0 }
    }
}

impl Node {
    fn set_phonetic(&mut self, is_wanted: bool) {
        match &mut self.test {
            Test::Text { is_phonetic, .. } => *is_phonetic = is_wanted,
            Test::And { children, .. } | Test::Or(children) => {
                children.iter_mut().for_each(|it| it.set_phonetic(is_wanted))
            }
            Test::Not(child) | Test::Optional(child) => child.set_phonetic(is_wanted),
            _ => {}
        }
    }

    /// Makes tags only filter, except the optional ones.
    pub fn unweight_tags(&mut self) {
        match &mut self.test {
            Test::Tags { .. } => self.weight = 0.0,
            Test::And { children, .. } | Test::Or(children) => {
                children.iter_mut().for_each(Node::unweight_tags)
            }
            _ => {}
        }
    }

    /// Returns the words and patterns that add to a score.
    pub fn words(&self) -> Vec<&Pattern> {
        match &self.test {
            Test::Text { pattern, .. } => vec![pattern],
            Test::And { children, .. } | Test::Or(children) => {
                children.iter().flat_map(Node::words).collect()
            }
            Test::Optional(child) => child.words(),
            _ => Vec::new(),
        }
    }
}

impl Query {
    /// Restricts the query to the documents that also pass `filters`.
    pub fn restrict(&mut self, filters: Vec<Test>) {
        if !filters.is_empty() {
            let root = std::mem::replace(&mut self.root, Test::Nothing.into());
            let children = [root].into_iter().chain(filters.into_iter().map(Node::from)).collect();
            self.root = Test::And { children, proximity: Proximity::default() }.into();
        }
    }
}

impl VectorClause {
    pub fn new(
        definition: &Definition,
        field: usize,
        vector: Vec<u8>,
    ) -> Result<VectorClause, Error> {
        let FieldKind::Vector(options) = &definition.fields[field].kind else {
            return Err(invalid(format!(
                "Expected a VECTOR field near {}",
                definition.fields[field].name
            )));
        };
        let bytes = vector.len();
        let expected = options.space.vector_bytes();
        if bytes != expected {
            return Err(invalid(format!(
                "Error parsing vector similarity query: query vector blob size ({bytes}) does not match index's expected size ({expected})."
            )));
        }
        let ef = options.ef_runtime;
        let epsilon = options.epsilon;
        Ok(VectorClause { field, vector, ef, epsilon, is_exhaustive: false, yields: None })
    }
}

pub fn parameter<'a>(parameters: &Parameters<'a>, name: &[u8]) -> Result<&'a [u8], Error> {
    parameters
        .get(name)
        .copied()
        .ok_or_else(|| invalid(format!("No such parameter `{}`", shown(name))))
}

/// Returns the fields without repetitions, which would multiply the work for each word.
pub fn scope_of(fields: impl IntoIterator<Item = usize>) -> Arc<[usize]> {
    BTreeSet::from_iter(fields).into_iter().collect()
}
