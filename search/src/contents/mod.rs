//! An index at one time: its documents, and the structures that find them.
//!
//! All parts are copy-on-write. A clone is a snapshot, which costs one step per 4,096 documents.

pub(crate) mod analysis;
pub(crate) mod dictionary;
pub(crate) mod entries;
pub mod graphs;
mod slab;
mod update;

use std::sync::Arc;

use dictionary::{Dictionary, Documents};
use entries::{Entries, Token};
use ringfort_collections::sorted_chunks::SortedChunks;
use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_store::Hasher;
use ringfort_vectors::VectorIndex;
use roaring::RoaringBitmap;
use slab::Slab;
pub use update::Change;

use crate::budget::Budget;
use crate::schema::{Definition, FieldKind};
use crate::source::{Reader, Source};

/// Numbers of documents or terms, each after a value that orders them.
pub(crate) type Pairs = SortedChunks<(u64, u32), (), 128>;

#[derive(Clone)]
pub struct Contents {
    pub(crate) definition: Arc<Definition>,
    hasher: Hasher,
    documents: Slab<Document>,
    pub(crate) all: Documents,
    /// The documents' numbers, after the slots and hashes of their keys.
    by_key: SortedChunks<(u16, u32, u32), (), 256>,
    /// The documents that have a [`Source::deadline`].
    deadlines: SortedChunks<(i64, u32), (), 128>,
    /// The words and stems of all TEXT fields.
    pub(crate) words: Dictionary,
    pub(crate) fields: Vec<FieldIndex>,
    total_length: u64,
    /// The memory that the documents own.
    document_bytes: usize,
    failures: Failures,
    /// Whether this is one query's copy, whose changes must not reach the graphs that it shares.
    is_private: bool,
}

#[derive(Clone)]
pub(crate) struct Document {
    pub key: Box<[u8]>,
    pub source: Source,
    pub entries: Entries,
    /// See [`Analysis`](analysis::Analysis).
    pub length: u32,
    pub score: f32,
}

#[derive(Clone)]
pub(crate) struct FieldIndex {
    /// The documents that lack the field, if it has INDEXMISSING.
    pub missing: Documents,
    pub values: ValueIndex,
}

#[derive(Clone)]
pub(crate) enum ValueIndex {
    None,
    Tags(Dictionary),
    Numbers(Pairs),
    Vectors(VectorIndex),
}

/// The documents that could not be indexed.
#[derive(Clone, Default)]
pub struct Failures {
    pub count: u64,
    /// The key and the reason.
    pub last: Option<(Arc<[u8]>, Arc<str>)>,
}

#[derive(Clone, Default)]
pub struct Statistics {
    pub documents: usize,
    pub terms: usize,
    pub postings: usize,
    /// Without the values that are shared with the keys, as are the next two.
    pub document_bytes: usize,
    pub inverted_bytes: usize,
    pub vector_bytes: usize,
    /// The vectors that are not in their graph yet, and that each search therefore compares.
    pub unlinked_vectors: usize,
    pub failures: Failures,
}

impl Statistics {
    pub fn memory_bytes(&self) -> usize {
        self.document_bytes + self.inverted_bytes + self.vector_bytes
    }
}

impl Contents {
    pub fn new(definition: Arc<Definition>, hasher: Hasher) -> Contents {
        let fields = definition.fields.iter().map(|field| FieldIndex {
            missing: Documents::default(),
            values: match &field.kind {
                FieldKind::Text { .. } | FieldKind::Shape => ValueIndex::None,
                FieldKind::Tag { .. } => ValueIndex::Tags(Dictionary::new(hasher.clone())),
                FieldKind::Numeric | FieldKind::Geo => ValueIndex::Numbers(Pairs::default()),
                FieldKind::Vector(options) => {
                    ValueIndex::Vectors(VectorIndex::new(options.space, options.graph()))
                }
            },
        });
        Contents {
            fields: fields.collect(),
            words: Dictionary::new(hasher.clone()),
            definition,
            hasher,
            documents: Slab::default(),
            all: Documents::default(),
            by_key: SortedChunks::default(),
            deadlines: SortedChunks::default(),
            total_length: 0,
            document_bytes: 0,
            failures: Failures::default(),
            is_private: false,
        }
    }

    #[inline]
    pub(crate) fn document(&self, number: u32) -> &Document {
        self.documents.get(number)
    }

    /// Iterates over `numbers`, and reads the documents ahead in groups. Their cache misses then
    /// overlap.
    pub(crate) fn read_ahead(
        &self,
        mut numbers: impl Iterator<Item = u32>,
    ) -> impl Iterator<Item = u32> {
        let groups = std::iter::from_fn(move || {
            let group: Vec<_> = numbers.by_ref().take(32).collect();
            let documents = || group.iter().map(|number| self.document(*number));
            std::hint::black_box(documents().fold(0, |all, it| all ^ it.length));
            std::hint::black_box(documents().fold(0, |all, it| {
                all ^ it.entries.first() ^ u32::from(it.key.first().copied().unwrap_or(0))
            }));
            (!group.is_empty()).then_some(group)
        });
        groups.flatten()
    }

    pub(crate) fn reader(&self, number: u32, now: i64) -> Reader<'_> {
        Reader { source: &self.document(number).source, hasher: &self.hasher, now }
    }

    /// Calls `visit` with the words and stems of a document.
    #[inline]
    pub(crate) fn tokens(&self, document: u32, visit: impl FnMut(Token)) {
        self.document(document)
            .entries
            .tokens(|field| self.definition.fields[field].kind.is_text(), visit);
    }

    /// Estimates the time to visit the tokens of a document.
    pub(crate) fn tokens_ns(&self, document: u32) -> usize {
        50 + self.document(document).entries.memory_bytes()
    }

    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.all.iter().map(|number| &*self.document(number).key)
    }

    fn place_of(&self, key: &[u8], number: u32) -> (u16, u32, u32) {
        (slot_of(key).number(), self.hasher.hash(key) as u32, number)
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<u32> {
        let first = self.place_of(key, 0);
        let mut numbers =
            self.by_key.range(first..=(first.0, first.1, u32::MAX)).map(|(place, ())| place.2);
        numbers.find(|number| *self.document(*number).key == *key)
    }

    /// Returns the documents whose keys are in `slots`.
    pub(crate) fn in_slots(
        &self,
        slots: &RoaringBitmap,
        budget: &mut Budget,
    ) -> Result<RoaringBitmap, Error> {
        let (mut found, mut slots) = (RoaringBitmap::new(), slots.iter());
        while let Some(range) = slots.next_range() {
            let places = (*range.start() as u16, 0, 0)..=(*range.end() as u16, u32::MAX, u32::MAX);
            for (place, ()) in self.by_key.range(places) {
                budget.spend(1, 50)?;
                found.insert(place.2);
            }
        }
        Ok(found)
    }

    /// Returns the documents that have expired by `now`, or that have a field that has.
    fn due(&self, now: i64) -> impl Iterator<Item = u32> {
        self.deadlines.range(..(now, 0)).map(|((_, number), ())| number)
    }

    pub(crate) fn average_length(&self) -> f64 {
        self.total_length as f64 / self.documents.len().max(1) as f64
    }

    pub(crate) fn tags(&self, field: usize) -> &Dictionary {
        let ValueIndex::Tags(tags) = &self.fields[field].values else {
            unreachable!("a TAG field")
        };
        tags
    }

    pub(crate) fn vectors(&self, field: usize) -> Option<&VectorIndex> {
        let ValueIndex::Vectors(vectors) = &self.fields[field].values else { return None };
        Some(vectors)
    }

    pub fn statistics(&self) -> Statistics {
        let tables = self.documents.memory_bytes()
            + self.by_key.memory_bytes()
            + self.deadlines.memory_bytes();
        let mut sum = Statistics {
            documents: self.documents.len(),
            terms: self.words.len(),
            postings: self.words.postings(),
            document_bytes: self.document_bytes + tables,
            inverted_bytes: self.words.memory_bytes(),
            failures: self.failures.clone(),
            ..Statistics::default()
        };
        for field in &self.fields {
            match &field.values {
                ValueIndex::None => {}
                ValueIndex::Tags(tags) => {
                    sum.postings += tags.postings();
                    sum.inverted_bytes += tags.memory_bytes();
                }
                ValueIndex::Numbers(numbers) => {
                    sum.postings += numbers.len();
                    sum.inverted_bytes += numbers.memory_bytes();
                }
                ValueIndex::Vectors(vectors) => {
                    sum.vector_bytes += vectors.memory_bytes();
                    sum.unlinked_vectors += vectors.unlinked_len();
                }
            }
        }
        sum
    }
}
