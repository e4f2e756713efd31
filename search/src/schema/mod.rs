//! The definition of an index: which keys it covers, and how their fields are indexed.

mod comparison;
mod parse;
pub mod redis_rdb;
mod vector;

use std::collections::BTreeSet;

use ringfort_resp::error::Error;
use ringfort_resp::slot::PROXY_KEY_PREFIX;
pub use vector::{Algorithm, VectorField};

use crate::pipeline::expression::Expression;
use crate::source::is_costly_path;
use crate::text::{DEFAULT_STOP_WORDS, Language};
use crate::words::unsupported;

/// The weight of a stem, relative to that of its word.
const STEM_WEIGHT: f64 = 0.2;

/// The length of the longest of the [`DEFAULT_STOP_WORDS`].
const DEFAULT_STOP_WORD_BYTES_MAX: usize = 5;

/// The ON option. An index ignores keys of any other type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyType {
    #[default]
    Hash,
    Json,
}

/// The parsed arguments of FT.CREATE. A field's number is its position in the schema.
#[derive(Default)]
pub struct Definition {
    /// The name from FT.CREATE, never an alias.
    pub name: String,
    /// The arguments of FT.CREATE after the name, followed by the fields of each FT.ALTER.
    pub(crate) words: Vec<Vec<u8>>,
    /// The type of the keys that are indexed.
    pub key_type: KeyType,
    /// Without a PREFIX option this has one empty prefix, which every key matches.
    pub prefixes: Vec<Box<[u8]>>,
    pub(crate) filter: Option<KeyFilter>,
    pub(crate) language: Language,
    pub(crate) language_field: Option<String>,
    /// The score of a document without a `score_field`, from 0 to 1.
    pub(crate) score: f32,
    pub(crate) score_field: Option<String>,
    pub(crate) payload_field: Option<String>,
    /// `None` for the default ones.
    pub(crate) stop_words: Option<BTreeSet<Vec<u8>>>,
    /// Options such as NOFREQS, which save memory in Redis and change nothing here.
    pub(crate) options: Vec<String>,
    pub(crate) is_temporary: bool,
    /// Valkey's NOSTEM for the whole index.
    pub(crate) stems_nothing: bool,
    /// Valkey's MINSTEMSIZE: shorter words of a document are not stemmed.
    pub(crate) stemmed_bytes_min: usize,
    /// Whether Valkey's PUNCTUATION splits words at other bytes than its default does.
    pub(crate) has_own_punctuation: bool,
    pub(crate) fields: Vec<Field>,
}

/// The FILTER option: a key is indexed only if this is true.
pub(crate) struct KeyFilter {
    /// The expression as the client wrote it, for FT.INFO.
    pub text: String,
    pub expression: Expression,
    /// The names of the expression's columns.
    pub properties: Vec<String>,
}

/// One entry of the SCHEMA.
pub(crate) struct Field {
    /// The name in the hash, or a JSON path.
    pub path: String,
    /// The name in queries.
    pub name: String,
    pub kind: FieldKind,
    /// Its options without a value, such as SORTABLE, in the order of FT.INFO.
    pub flags: Vec<&'static str>,
    /// False with NOINDEX.
    pub is_indexed: bool,
    /// INDEXEMPTY: a query can find the empty string.
    pub indexes_empty: bool,
    /// INDEXMISSING: `ismissing` can find the documents that lack the field.
    pub indexes_missing: bool,
    /// Whether it is sorted in lower case.
    pub is_folded: bool,
}

/// The type of a field, with the options that only this type has.
pub(crate) enum FieldKind {
    Text {
        weight: f64,
        is_stemmed: bool,
        is_phonetic: bool,
    },
    Tag {
        separator: Option<u8>,
        is_case_sensitive: bool,
    },
    Numeric,
    Geo,
    Vector(VectorField),
    /// It can be defined by a primary or a file, but not searched.
    Shape,
}

impl Field {
    /// Whether it was declared SORTABLE. A NUMERIC field has a column even without that.
    pub fn is_sortable(&self) -> bool {
        self.flags.contains(&"SORTABLE")
    }

    /// Whether the index keeps each document's value for sorting and grouping.
    pub fn has_column(&self) -> bool {
        match self.kind {
            FieldKind::Numeric => true,
            FieldKind::Vector(_) | FieldKind::Shape => false,
            _ => self.is_sortable(),
        }
    }
}

impl FieldKind {
    /// Returns the type's keyword in FT.CREATE and FT.INFO.
    pub fn name(&self) -> &'static str {
        match self {
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Vector(_) => "VECTOR",
            FieldKind::Shape => "GEOSHAPE",
        }
    }

    pub fn is_text(&self) -> bool {
        matches!(self, FieldKind::Text { .. })
    }

    /// Whether it is a TEXT field without NOSTEM.
    pub fn is_stemmed(&self) -> bool {
        matches!(self, FieldKind::Text { is_stemmed: true, .. })
    }

    /// Whether it is a TEXT field that also indexes the sound of each word.
    pub fn is_phonetic(&self) -> bool {
        matches!(self, FieldKind::Text { is_phonetic: true, .. })
    }

    /// Whether it is a VECTOR field with an algorithm other than FLAT.
    pub fn has_graph(&self) -> bool {
        matches!(self, FieldKind::Vector(options) if options.graph().is_some())
    }

    /// Returns how much an occurrence of a word or of a stem adds to its frequency.
    pub fn frequency(&self, is_stem: bool) -> u32 {
        match self {
            FieldKind::Text { weight, .. } => {
                let factor = if is_stem { STEM_WEIGHT } else { 1.0 };
                ((weight * factor) as u32).max(1)
            }
            _ => 1,
        }
    }
}

impl Definition {
    /// Whether both index the same keys in the same way.
    pub fn is_same(&self, other: &Definition) -> bool {
        self.name == other.name && self.words == other.words
    }

    /// Whether this is `other` after FT.ALTER.
    pub(crate) fn extends(&self, other: &Definition) -> bool {
        let has_same_start = self.name == other.name && self.words.starts_with(&other.words);
        if !has_same_start || self.fields.len() <= other.fields.len() {
            return false;
        }
        // The first further word could be an option of the last existing field.
        let added: Vec<_> = self.words[other.words.len()..].iter().map(Vec::as_slice).collect();
        let mut pairs = self.fields.iter().zip(&other.fields);
        other.with_fields(&added).is_ok() && pairs.all(|(one, other)| one.flags == other.flags)
    }

    /// Whether analysing even a small document can take long.
    pub(crate) fn has_costly_path(&self) -> bool {
        let filtered = self.filter.iter().flat_map(|filter| &filter.properties);
        let special = self.language_field.iter().chain(&self.score_field);
        let mut paths = self.fields.iter().map(|field| &field.path).chain(filtered).chain(special);
        self.key_type == KeyType::Json && paths.any(|path| is_costly_path(path))
    }

    /// Whether `key` has one of the prefixes.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
            && !key.starts_with(PROXY_KEY_PREFIX)
    }

    /// Whether it has an HNSW field.
    pub fn has_graph(&self) -> bool {
        self.fields.iter().any(|field| field.kind.has_graph())
    }

    /// Returns the number of the field with this name in queries. The search is linear and
    /// case-sensitive.
    pub(crate) fn field_named(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name.as_bytes() == name)
    }

    /// Returns the path of the field called `name`, or else the name itself.
    pub(crate) fn path_of<'a>(&'a self, name: &'a str) -> &'a str {
        self.field_named(name.as_bytes()).map_or(name, |number| &self.fields[number].path)
    }

    /// Whether a lower-case word is left out of the index.
    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        match &self.stop_words {
            Some(words) => words.contains(word),
            None => {
                word.len() <= DEFAULT_STOP_WORD_BYTES_MAX
                    && DEFAULT_STOP_WORDS.binary_search_by(|stop| stop.as_bytes().cmp(word)).is_ok()
            }
        }
    }

    /// Fails if the index uses a feature that this server lacks. Clients cannot create such an
    /// index. A primary or a file can, and then only the queries that need the feature fail.
    pub fn check_supported(&self) -> Result<(), Error> {
        if self.is_temporary {
            return Err(unsupported("TEMPORARY"));
        }
        if self.has_own_punctuation {
            return Err(unsupported("PUNCTUATION"));
        }
        if !self.language.is_supported() {
            return Err(unsupported(&format!("LANGUAGE {}", self.language.name())));
        }
        let has_shape = self.fields.iter().any(|field| matches!(field.kind, FieldKind::Shape));
        if has_shape { Err(unsupported("GEOSHAPE")) } else { Ok(()) }
    }
}
