//! Adds, replaces and removes the documents of an index.

use std::sync::Arc;

use ringfort_collections::cow::SharedSlice;
use ringfort_heap::{Scope, rounded_size};
use ringfort_resp::error::Error;
use roaring::RoaringBitmap;

use super::analysis::{Analysis, Failure, Values, Word, analyze};
use super::dictionary::shared_bytes;
use super::entries::{AFTER_PUNCTUATION, Entries, EntriesBuilder, STEM, TERM};
use super::postings::{FieldMask, Occurrences};
use super::{Contents, Document, Norm, ValueIndex};
use crate::budget::Budget;
use crate::source::{Reader, Source};
use crate::value::Value;

/// A key with its new value.
#[derive(Clone)]
pub struct Change {
    pub key: Box<[u8]>,
    /// `None` if the key is gone or has another type.
    pub source: Option<Source>,
    /// Whether only the value's address has changed. A key that the index has left out then stays out.
    pub is_move: bool,
}

impl Change {
    pub fn new(key: &[u8], source: Option<Source>) -> Change {
        Change { key: key.into(), source, is_move: false }
    }
}

/// The number of documents that one thread analyses before they are stored. Fewer than the minimum
/// are not worth a thread.
const CHUNK_LEN_MAX: usize = 256;
const CHUNK_LEN_MIN: usize = 16;

/// The estimated times to index a byte of a document, and to check whether one has expired.
const INDEXING_NS: usize = 50;
const EXPIRY_CHECK_NS: usize = 100;

type Analyzed = Result<Option<Analysis>, Failure>;

/// A document's node in the vector index of a field.
struct VectorNode {
    field: usize,
    node: u32,
}

/// The parts of a document that stay in the index for its next version.
#[derive(Default)]
struct Kept {
    /// A vector that the next version also has keeps its place in the graph.
    vectors: Vec<VectorNode>,
    /// The sections of its TEXT fields and their length, if those have not changed.
    words: EntriesBuilder,
    length: u32,
}

fn vector_bytes(values: &[(usize, Values)]) -> usize {
    let vectors = values.iter().flat_map(|(_, values)| match values {
        Values::Vectors(list) => &list[..],
        _ => &[],
    });
    vectors.map(|vector| shared_bytes(vector)).sum()
}

impl Contents {
    /// Applies `changes`. Up to `threads` threads analyse the documents.
    pub fn apply(&mut self, mut changes: Vec<Change>, threads: usize) {
        changes.retain(|change| !change.is_move || self.find(&change.key).is_some());
        let mut changes = changes.into_iter();
        while changes.len() > 0 {
            let next: Vec<_> = changes.by_ref().take(CHUNK_LEN_MAX * threads).collect();
            let analyzed = self.analyze_all(&next, threads);
            // Queries read an index at random, so it needs that heap's huge pages.
            let _scope = Scope::data();
            for (change, analyzed) in next.into_iter().zip(analyzed) {
                self.store(change, analyzed);
            }
        }
    }

    /// Returns a copy that can be changed for one query.
    pub fn private(self: &mut Arc<Self>) -> &mut Contents {
        let contents = Arc::make_mut(self);
        contents.is_private = true;
        contents
    }

    /// Returns the size of the entries that `changes` would remove, to which that work is
    /// proportional.
    pub(crate) fn replaced_bytes(&self, changes: &[Change]) -> usize {
        let replaced = changes.iter().filter_map(|change| self.find(&change.key));
        replaced.map(|number| self.document(number).entries.memory_bytes()).sum()
    }

    fn analyze_all(&self, changes: &[Change], threads: usize) -> Vec<Analyzed> {
        let analyze = |chunk: &[Change]| -> Vec<Analyzed> {
            let analyze = |change| self.analyze(change, i64::MIN, self.earlier_version(change));
            chunk.iter().map(analyze).collect()
        };
        let chunk_len = changes.len().div_ceil(threads).max(CHUNK_LEN_MIN);
        if changes.len() <= chunk_len {
            return analyze(changes);
        }
        std::thread::scope(|scope| {
            let start = |chunk| {
                (chunk, std::thread::Builder::new().spawn_scoped(scope, move || analyze(chunk)))
            };
            let started: Vec<_> = changes.chunks(chunk_len).map(start).collect();
            // If a thread cannot be started, this one does its work.
            let results = started.into_iter().map(|(chunk, thread)| match thread {
                Ok(thread) => thread.join().expect("an analysis does not panic"),
                Err(_) => analyze(chunk),
            });
            results.flatten().collect()
        })
    }

    /// Returns the stored version of a changed key, if the index has its words in all TEXT fields.
    fn earlier_version(&self, change: &Change) -> Option<Reader<'_>> {
        let number = self.find(&change.key)?;
        let later_fields = &self.definition.fields[self.document(number).fields_len.into()..];
        if later_fields.iter().any(|field| field.kind.is_text()) {
            return None;
        }
        Some(self.reader(number, i64::MIN))
    }

    fn analyze(&self, change: &Change, now: i64, earlier: Option<Reader>) -> Analyzed {
        let Some(source) = &change.source else { return Ok(None) };
        let reader = Reader { source, hasher: &self.hasher, now };
        analyze(&self.definition, &change.key, reader, earlier)
    }

    /// Returns the contents as a query at `now` must see them, and the documents that it must hide.
    /// Keys and hash fields are deleted some time after they have expired.
    pub(crate) fn at(
        self: &Arc<Self>,
        now: i64,
        budget: &mut Budget,
    ) -> Result<(Arc<Contents>, RoaringBitmap), Error> {
        let mut contents = Arc::clone(self);
        let mut expired = RoaringBitmap::new();
        for number in self.due(now) {
            budget.spend(1, EXPIRY_CHECK_NS)?;
            let Document { key, source, .. } = self.document(number);
            if source.has_expired(now) || self.reader(number, now).is_empty() {
                expired.insert(number);
                continue;
            }
            budget.spend(source.value_bytes(), INDEXING_NS)?;
            let change = Change::new(key, Some(source.clone()));
            let analyzed = self.analyze(&change, now, None);
            contents.private().store(change, analyzed);
        }
        Ok((contents, expired))
    }

    fn store(&mut self, Change { key, source, .. }: Change, analyzed: Analyzed) {
        let analysis = analyzed.unwrap_or_else(|reason| {
            self.failures.count += 1;
            self.failures.last = Some((key[..].into(), reason.into()));
            None
        });
        let existing = self.find(&key);
        let keeps_words = analysis.as_ref().is_some_and(|analysis| analysis.keeps_words);
        let mut kept = existing.map(|number| self.unindex(number, keeps_words)).unwrap_or_default();
        match (source.zip(analysis), existing) {
            (Some((source, analysis)), Some(number)) => {
                let document = self.index(number, key, source, analysis, &mut kept);
                *self.documents.get_mut(number) = document;
            }
            (Some((source, analysis)), None) => {
                let number = self.documents.next_number();
                self.by_key.insert(self.place_of(&key, number), ());
                Arc::make_mut(&mut self.all).insert(number);
                let document = self.index(number, key, source, analysis, &mut kept);
                self.documents.insert(document);
            }
            (None, Some(number)) => self.remove_document(number),
            (None, None) => {}
        }
        for VectorNode { field, node } in kept.vectors {
            if let ValueIndex::Vectors(vectors) = &mut self.fields[field].values {
                if self.is_private {
                    vectors.leave_graph();
                }
                vectors.remove(node);
            }
        }
    }

    fn remove_document(&mut self, number: u32) {
        let document = self.documents.remove(number);
        self.by_key.remove(self.place_of(&document.key, number));
        Arc::make_mut(&mut self.all).remove(number);
        let end = self.documents.end();
        self.norms.truncate(end);
        self.fields.iter_mut().for_each(|index| index.column.truncate(end));
    }

    /// Removes a document from the structures that find it, except for what it returns.
    fn unindex(&mut self, number: u32, keeps_words: bool) -> Kept {
        let Document { source, entries, own_bytes, .. } = self.documents.get(number);
        self.total_length -= u64::from(self.norms.get(number).length);
        self.document_bytes -= own_bytes;
        self.shared_value_bytes -= source.shared_bytes();
        self.removals += 1;
        if let Some(at) = source.deadline() {
            self.deadlines.remove((at, number));
        }
        let mut kept = Kept::default();
        if keeps_words {
            kept.length = self.norms.get(number).length;
            for (field, words) in entries.sections() {
                if self.definition.fields[field].kind.is_text() {
                    kept.words.push(field, words);
                }
            }
        }
        let mut words = Vec::new();
        for (field, index) in self.fields.iter_mut().enumerate() {
            if index.missing.contains(number) {
                Arc::make_mut(&mut index.missing).remove(number);
            }
            if *index.column.get(number) != Value::Missing {
                index.column.set(number, Value::Missing);
            }
            match &mut index.values {
                ValueIndex::None if keeps_words => {}
                ValueIndex::None => words.extend(entries.words(field).map(|word| word & TERM)),
                ValueIndex::Tags(tags) => tags.remove(entries.words(field).collect(), number),
                ValueIndex::Numbers(numbers) => {
                    for key in entries.numbers(field) {
                        numbers.remove((key, number));
                    }
                }
                ValueIndex::Vectors(_) => {
                    kept.vectors.extend(entries.words(field).map(|node| VectorNode { field, node }))
                }
            }
        }
        self.words.remove(words, number);
        kept
    }

    /// Adds a document to the structures that find it, and returns what is to be stored for it.
    fn index(
        &mut self,
        number: u32,
        key: Box<[u8]>,
        source: Source,
        Analysis { values, columns, length, score, .. }: Analysis,
        kept: &mut Kept,
    ) -> Document {
        let length = length + kept.length;
        let copied_bytes = if source.shares_vectors() { 0 } else { vector_bytes(&values) };
        let entries = self.index_values(number, &key, values, kept);
        let mut own_bytes = copied_bytes
            + rounded_size(key.len())
            + rounded_size(entries.memory_bytes())
            + source.own_bytes();
        for (field, value) in columns {
            own_bytes += self.set_column(field, number, value);
        }
        self.norms.set(number, Norm { length, score });
        self.total_length += u64::from(length);
        self.document_bytes += own_bytes;
        self.shared_value_bytes += source.shared_bytes();
        if let Some(at) = source.deadline() {
            self.deadlines.insert((at, number), ());
        }
        Document { key, source, entries, own_bytes, fields_len: self.fields.len() as u16 }
    }

    /// Returns the bytes that the value allocates. One that equals a tag shares the tag's text.
    fn set_column(&mut self, field: usize, number: u32, mut value: Value) -> usize {
        let index = &mut self.fields[field];
        let mut bytes = 0;
        if let Value::Text(text) = &mut value {
            if let ValueIndex::Tags(tags) = &index.values
                && let Some(tag) = tags.find(text)
            {
                *text = Arc::clone(&tags.term(tag).text);
            } else {
                // The analysis has allocated it outside the data heap.
                *text = text[..].into();
                bytes = shared_bytes(text);
            }
        }
        index.column.set(number, value);
        bytes
    }

    fn index_values(
        &mut self,
        number: u32,
        key: &[u8],
        values: Vec<(usize, Values)>,
        kept: &mut Kept,
    ) -> Entries {
        let mut entries = std::mem::take(&mut kept.words);
        let old_vectors = &mut kept.vectors;
        let mut has_words = false;
        for (field, values) in values {
            let index = &mut self.fields[field];
            match (values, &mut index.values) {
                (Values::Missing, _) => _ = Arc::make_mut(&mut index.missing).insert(number),
                (Values::Words(words), _) => {
                    let intern = |word: &Word| {
                        let stem = if word.is_stem { STEM } else { 0 };
                        let punctuation =
                            if word.follows_punctuation { AFTER_PUNCTUATION } else { 0 };
                        self.words.intern(&word.text) | stem | punctuation
                    };
                    entries.push(field, &words.iter().map(intern).collect::<Vec<_>>());
                    has_words = true;
                }
                (Values::Tags(list), ValueIndex::Tags(tags)) => {
                    let terms: Vec<_> = list.iter().map(|tag| tags.intern(tag)).collect();
                    entries.push(field, &terms);
                }
                (Values::Numbers(keys), ValueIndex::Numbers(numbers)) => {
                    for key in &keys {
                        numbers.insert((*key, number), ());
                    }
                    entries.push_numbers(field, &keys);
                }
                (Values::Vectors(list), ValueIndex::Vectors(_)) => {
                    let add = |vector| self.add_vector(field, number, key, vector, old_vectors);
                    entries.push(field, &list.into_iter().map(add).collect::<Vec<_>>());
                }
                _ => unreachable!("a field's values have its type"),
            }
        }
        let entries = entries.finish();
        if has_words {
            self.add_word_postings(number, &entries);
        }
        self.add_tag_postings(number, &entries);
        entries
    }

    fn add_word_postings(&mut self, number: u32, entries: &Entries) {
        let fields = &self.definition.fields;
        let mut found = Vec::new();
        entries.tokens(
            |field| fields[field].kind.is_text(),
            |token| {
                let frequency = fields[token.field].kind.frequency(token.is_stem);
                let fields = FieldMask::of([token.field]);
                found.push((token.term, Occurrences { frequency, fields }));
            },
        );
        found.sort_unstable_by_key(|(term, _)| *term);
        for same_term in found.chunk_by(|(one, _), (other, _)| one == other) {
            let (term, mut sum) = same_term[0];
            same_term[1..].iter().for_each(|(_, occurrences)| sum.add(*occurrences));
            self.words.add_posting(term, number, sum);
        }
    }

    fn add_tag_postings(&mut self, number: u32, entries: &Entries) {
        for (field, index) in self.fields.iter_mut().enumerate() {
            let ValueIndex::Tags(tags) = &mut index.values else { continue };
            let mut terms: Vec<_> = entries.words(field).collect();
            terms.sort_unstable();
            terms.dedup();
            for term in terms {
                tags.add_posting(term, number, Occurrences::OF_TAG);
            }
        }
    }

    /// Returns the vector's node, which is one of `old_vectors` if that has the same vector.
    fn add_vector(
        &mut self,
        field: usize,
        number: u32,
        key: &[u8],
        vector: SharedSlice,
        old_vectors: &mut Vec<VectorNode>,
    ) -> u32 {
        let ValueIndex::Vectors(vectors) = &mut self.fields[field].values else {
            unreachable!("a VECTOR field")
        };
        let is_same = |old: &VectorNode| old.field == field && *vectors.vector(old.node) == *vector;
        if let Some(position) = old_vectors.iter().position(is_same) {
            let node = old_vectors.remove(position).node;
            vectors.rebind(node, vector);
            return node;
        }
        if self.is_private {
            vectors.leave_graph();
        }
        vectors.insert_labelled(number, vector, key)
    }
}
