//! An index at one time: its documents, and the structures that find them.
//!
//! All parts are copy-on-write. A clone is a snapshot, which costs one step per 1,024 documents.

pub(crate) mod analysis;
pub(crate) mod column;
mod defrag;
pub(crate) mod dictionary;
pub(crate) mod entries;
pub mod graphs;
pub(crate) mod postings;
mod slab;
pub(crate) mod snapshot;
mod update;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use column::Column;
use dictionary::Dictionary;
use entries::{Entries, Token};
use postings::Documents;
use ringfort_collections::sorted_chunks::SortedChunks;
use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_store::Hasher;
use ringfort_vectors::VectorIndex;
use roaring::RoaringBitmap;
use slab::Slab;
pub use update::Change;

use crate::budget::Budget;
use crate::schema::{Definition, Field, FieldKind};
use crate::source::{Reader, Source};
use crate::value::Value;

/// The error of a query that needs a field which FT.ALTER has added, until the keys are scanned.
pub const FIELD_BEING_BUILT: Error = Error::new("TRYAGAIN a field of the index is being built");

/// Numbers of documents, each after a value that orders them.
pub(crate) type Pairs = SortedChunks<(u64, u32), (), 128>;

/// The documents of an index at one time.
#[derive(Clone)]
pub struct Contents {
    pub(crate) definition: Arc<Definition>,
    hasher: Hasher,
    documents: Slab<Document>,
    norms: Column<Norm>,
    pub(crate) all: Documents,
    /// The documents' numbers, after the slots and hashes of their keys.
    by_key: SortedChunks<(u16, u32, u32), (), 256>,
    /// The documents that have a [`Source::deadline`].
    deadlines: SortedChunks<(i64, u32), (), 128>,
    /// The words and stems of all TEXT fields.
    pub(crate) words: Dictionary,
    pub(crate) fields: Vec<FieldIndex>,
    /// The fields from this number on lack some documents.
    built_fields_len: usize,
    total_length: u64,
    /// The memory that the documents own, and that which they share with their keys.
    document_bytes: usize,
    shared_value_bytes: usize,
    /// The number of documents that have been removed or replaced.
    removals: u64,
    failures: Failures,
    /// Whether this is one query's copy, whose changes must not reach the graphs that it shares.
    is_private: bool,
    /// The last field, so that its references also count the snapshots that are being freed.
    removal_counter: Arc<AtomicU64>,
}

#[derive(Clone)]
pub(crate) struct Document {
    pub key: Box<[u8]>,
    pub source: Source,
    pub entries: Entries,
    /// What it has allocated, including its values in the columns.
    own_bytes: usize,
    /// The number of fields that the index had when it stored this version.
    fields_len: u16,
}

/// What a score depends on besides the terms. See [`Analysis`](analysis::Analysis).
#[derive(Clone, Copy, Default)]
pub(crate) struct Norm {
    pub length: u32,
    pub score: f32,
}

#[derive(Clone)]
pub(crate) struct FieldIndex {
    /// The documents that lack the field, if it has INDEXMISSING.
    pub missing: Documents,
    pub values: ValueIndex,
    /// The values to sort and group by, if it [has a column](Field::has_column).
    column: Column<Value>,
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

/// The sizes of an index.
#[derive(Clone, Default)]
pub struct Statistics {
    pub documents: usize,
    pub terms: usize,
    pub postings: usize,
    /// Without the values that are shared with the keys, as are the next two.
    pub document_bytes: usize,
    pub inverted_bytes: usize,
    pub vector_bytes: usize,
    /// The part of `vector_bytes` that a compaction will free.
    pub reclaimable_bytes: usize,
    /// The values that are shared with the keys.
    pub shared_value_bytes: usize,
    /// The number of documents that have been removed or replaced since the index was created.
    pub removals: u64,
    /// The vectors that are not in their graph yet, and that each search therefore compares.
    pub unlinked_vectors: usize,
    pub failures: Failures,
}

impl Statistics {
    /// Returns the memory that the index needs besides that of its keys.
    pub fn memory_bytes(&self) -> usize {
        self.document_bytes + self.inverted_bytes + self.vector_bytes
    }

    /// Returns the part of that which counts against `maxmemory`.
    ///
    /// A graph shrinks only after its repairs. Until then its unused slots count, or new keys would
    /// take their room. But if the graph is larger than the documents, eviction would free too
    /// little and remove all keys. So a slot counts for at most half the rest of a document.
    pub(crate) fn lasting_bytes(&self) -> usize {
        let used_bytes = (self.vector_bytes - self.reclaimable_bytes).max(1);
        let other_bytes = self.shared_value_bytes + self.document_bytes + self.inverted_bytes;
        let counted_share = (other_bytes as f64 / 2.0 / used_bytes as f64).min(1.0);
        self.memory_bytes() - (self.reclaimable_bytes as f64 * (1.0 - counted_share)) as usize
    }
}

impl FieldIndex {
    fn new(field: &Field, hasher: &Hasher) -> FieldIndex {
        let values = match &field.kind {
            FieldKind::Text { .. } | FieldKind::Shape => ValueIndex::None,
            FieldKind::Tag { .. } => ValueIndex::Tags(Dictionary::of_tags(hasher.clone())),
            FieldKind::Numeric | FieldKind::Geo => ValueIndex::Numbers(Pairs::default()),
            FieldKind::Vector(options) => {
                ValueIndex::Vectors(VectorIndex::new(options.space, options.graph()))
            }
        };
        FieldIndex { missing: Documents::default(), values, column: Column::default() }
    }
}

impl Contents {
    /// Returns contents without documents. `hasher` must be that of the key space.
    pub fn new(definition: Arc<Definition>, hasher: Hasher) -> Contents {
        Contents {
            fields: definition.fields.iter().map(|field| FieldIndex::new(field, &hasher)).collect(),
            built_fields_len: definition.fields.len(),
            words: Dictionary::of_words(hasher.clone()),
            definition,
            hasher,
            documents: Slab::default(),
            norms: Column::default(),
            all: Documents::default(),
            by_key: SortedChunks::default(),
            deadlines: SortedChunks::default(),
            total_length: 0,
            document_bytes: 0,
            shared_value_bytes: 0,
            removals: 0,
            removal_counter: Arc::default(),
            failures: Failures::default(),
            is_private: false,
        }
    }

    /// Returns contents without documents that continue this one's count of removals.
    pub(crate) fn emptied(&self) -> Contents {
        let empty = Contents::new(Arc::clone(&self.definition), self.hasher.clone());
        let removals = self.removals + self.documents.len() as u64;
        Contents { removals, removal_counter: self.removal_counter(), ..empty }
    }

    /// Continues the counts of `original`, whose documents this has got by fewer changes.
    pub(crate) fn take_counts_of(&mut self, original: &Contents) {
        self.removals = original.removals;
        self.failures = original.failures.clone();
    }

    /// Returns what all snapshots of an index share: its latest number of removals, including the
    /// queued ones.
    pub(crate) fn removal_counter(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.removal_counter)
    }

    /// Whether an earlier snapshot of the index, or a query's copy, still takes memory.
    pub(crate) fn has_other_versions(&self) -> bool {
        /// This version's, and the queue's.
        const OWN_REFERENCES: usize = 2;
        Arc::strong_count(&self.removal_counter) > OWN_REFERENCES
    }

    pub(crate) fn hasher(&self) -> &Hasher {
        &self.hasher
    }

    /// Adds the further fields of `definition`. No query can use them until all documents have been
    /// stored again, and [`Contents::note_built`] has been called.
    pub(crate) fn extend(&mut self, definition: Arc<Definition>) {
        let added = &definition.fields[self.fields.len()..];
        self.fields.extend(added.iter().map(|field| FieldIndex::new(field, &self.hasher)));
        self.definition = definition;
    }

    /// Records that this many fields have all documents.
    pub(crate) fn note_built(&mut self, fields_len: usize) {
        self.built_fields_len = self.built_fields_len.max(fields_len);
    }

    /// Fails with [`FIELD_BEING_BUILT`] if the field lacks some documents.
    #[inline]
    pub(crate) fn check_built(&self, field: usize) -> Result<(), Error> {
        if field < self.built_fields_len { Ok(()) } else { Err(FIELD_BEING_BUILT) }
    }

    /// Returns the values of a field that [has a column](Field::has_column).
    #[inline]
    pub(crate) fn column(&self, field: usize) -> Result<&Column<Value>, Error> {
        self.check_built(field)?;
        Ok(&self.fields[field].column)
    }

    #[inline]
    pub(crate) fn norm(&self, number: u32) -> Norm {
        *self.norms.get(number)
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
            std::hint::black_box(documents().fold(0, |all, it| all ^ it.own_bytes));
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

    /// Iterates over the keys of all documents.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.all.iter().map(|number| &*self.document(number).key)
    }

    fn place_of(&self, key: &[u8], number: u32) -> (u16, u32, u32) {
        (slot_of(key).number(), self.hasher.hash(key) as u32, number)
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<u32> {
        let (slot, hash, _) = self.place_of(key, 0);
        let same_hash = self.by_key.range((slot, hash, 0)..=(slot, hash, u32::MAX));
        let mut numbers = same_hash.map(|((_, _, number), ())| number);
        numbers.find(|number| *self.document(*number).key == *key)
    }

    /// Returns the documents whose keys are in `slots`.
    pub(crate) fn in_slots(
        &self,
        slots: &RoaringBitmap,
        budget: &mut Budget,
    ) -> Result<RoaringBitmap, Error> {
        const DOCUMENT_NS: usize = 50;
        let mut found = RoaringBitmap::new();
        let mut slots = slots.iter();
        while let Some(range) = slots.next_range() {
            let places = (*range.start() as u16, 0, 0)..=(*range.end() as u16, u32::MAX, u32::MAX);
            for ((_, _, number), ()) in self.by_key.range(places) {
                budget.spend(1, DOCUMENT_NS)?;
                found.insert(number);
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

    /// Takes one step for each field.
    pub fn statistics(&self) -> Statistics {
        let tables = self.documents.memory_bytes()
            + self.norms.memory_bytes()
            + self.by_key.memory_bytes()
            + self.deadlines.memory_bytes();
        let mut sum = Statistics {
            documents: self.documents.len(),
            terms: self.words.len(),
            postings: self.words.postings(),
            document_bytes: self.document_bytes + tables,
            inverted_bytes: self.words.memory_bytes(),
            shared_value_bytes: self.shared_value_bytes,
            removals: self.removals,
            failures: self.failures.clone(),
            ..Statistics::default()
        };
        for field in &self.fields {
            sum.document_bytes += field.column.memory_bytes();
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
                    sum.reclaimable_bytes += vectors.reclaimable_bytes();
                    sum.unlinked_vectors += vectors.unlinked_len();
                }
            }
        }
        sum
    }
}
