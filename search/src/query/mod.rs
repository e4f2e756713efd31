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

/// A parsed query. Its parameters are substituted, and its fields are numbers in the schema.
pub struct Query {
    pub root: Node,
    /// The KNN clause, which keeps only the nearest of the root's matches.
    pub nearest: Option<(usize, VectorClause)>,
    /// The names under which the vector clauses return their distances.
    pub yields: Vec<String>,
}

/// A condition in the tree of a query.
pub struct Node {
    pub test: Test,
    /// The `$weight` attribute, a factor of the node's score. The default is 1.
    pub weight: f64,
}

/// The TEXT fields that a word is looked up in. `None` stands for all.
pub type Scope = Option<Arc<[usize]>>;

/// What a document must satisfy. Each `field` is a position in the schema.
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
    /// `@field:{a | b}`: any of the patterns matches a tag.
    Tags {
        field: usize,
        patterns: Vec<Pattern>,
    },
    /// `@field:[low high]`, or a comparison with a number.
    Range {
        field: usize,
        low: Bound<f64>,
        high: Bound<f64>,
    },
    /// `@field:[longitude latitude radius unit]`.
    Area {
        field: usize,
        shape: Shape,
    },
    /// `ismissing(@field)`.
    Missing {
        field: usize,
    },
    /// `@field:[VECTOR_RANGE radius $vector]`.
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
    /// Whether they must be in the order of the query.
    pub is_ordered: bool,
    /// Whether they are the characters of one Chinese word. Punctuation then counts as a word.
    pub is_word: bool,
}

/// The vector and the options of a KNN or VECTOR_RANGE clause.
pub struct VectorClause {
    pub field: usize,
    /// In the field's element type and dimension.
    pub vector: Vec<u8>,
    /// The width of a graph search.
    pub ef: usize,
    /// A range search in a graph visits the nodes up to `1 + epsilon` times its radius.
    pub epsilon: f64,
    /// Whether each document that passes the filter is compared, whatever their number.
    pub is_exhaustive: bool,
    /// The position in [`Query::yields`].
    pub yields: Option<usize>,
}

impl Proximity {
    /// Adjacent words in the order of the query, as in quotes.
    pub const PHRASE: Proximity = Proximity { slop: Some(0), is_ordered: true, is_word: false };

    /// A phrase without punctuation between its terms.
    pub const WORD: Proximity = Proximity { is_word: true, ..Proximity::PHRASE };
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
                children.iter_mut().for_each(|child| child.set_phonetic(is_wanted))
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
    /// Returns a clause with the field's default options. Fails unless `field` is a VECTOR field
    /// and `vector` has the size of its vectors.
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

/// Returns the value of `$name`, given without the `$`. Fails if PARAMS does not define it.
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
