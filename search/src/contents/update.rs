//! Adds, replaces and removes the documents of an index.

use std::sync::Arc;

use ringfort_collections::cow::SharedSlice;
use ringfort_heap::Scope;
use ringfort_resp::error::Error;
use roaring::RoaringBitmap;

use super::analysis::{Analysis, Failure, Values, analyze};
use super::entries::{Entries, EntriesBuilder, STEM};
use super::{Contents, Document, ValueIndex};
use crate::budget::Budget;
use crate::source::{Reader, Source};

/// A key with its new value, or `None` if the index has no document for it now.
pub type Change = (Box<[u8]>, Option<Source>);

/// The number of documents that one thread analyses before they are stored.
const CHUNK: usize = 256;

/// The estimated time to index a byte of a document.
const INDEXING_NS: usize = 50;

type Analyzed = Result<Option<Analysis>, Failure>;

impl Contents {
    /// Applies `changes`. Up to `threads` threads analyse the documents.
    pub fn apply(&mut self, changes: Vec<Change>, threads: usize) {
        let mut changes = changes.into_iter();
        while changes.len() > 0 {
            let next: Vec<_> = changes.by_ref().take(CHUNK * threads).collect();
            let analyzed = self.analyze_all(&next, threads);
            // Queries read an index at random, so it needs that heap's huge pages.
            let _scope = Scope::data();
            next.into_iter()
                .zip(analyzed)
                .for_each(|(change, analyzed)| self.store(change, analyzed));
        }
    }

    /// Returns a copy that can be changed for one query.
    pub fn private(self: &mut Arc<Self>) -> &mut Contents {
        let contents = Arc::make_mut(self);
        contents.is_private = true;
        contents
    }

    fn analyze_all(&self, changes: &[Change], threads: usize) -> Vec<Analyzed> {
        let analyze = |chunk: &[Change]| {
            chunk.iter().map(|it| self.analyze(it, i64::MIN)).collect::<Vec<_>>()
        };
        if threads == 1 || changes.len() <= CHUNK {
            return analyze(changes);
        }
        std::thread::scope(|scope| {
            let start = |chunk| {
                (chunk, std::thread::Builder::new().spawn_scoped(scope, move || analyze(chunk)))
            };
            let started: Vec<_> = changes.chunks(CHUNK).map(start).collect();
            // If a thread cannot be started, this one does its work.
            let results = started.into_iter().map(|(chunk, thread)| match thread {
                Ok(thread) => thread.join().expect("an analysis does not panic"),
                Err(_) => analyze(chunk),
            });
            results.flatten().collect()
        })
    }

    fn analyze(&self, (key, source): &Change, now: i64) -> Analyzed {
        let Some(source) = source else { return Ok(None) };
        analyze(&self.definition, key, Reader { source, hasher: &self.hasher, now })
    }

    /// Returns the contents as a query at `now` must see them, and the documents that it must hide.
    /// Keys and hash fields are deleted some time after they have expired.
    pub(crate) fn at(
        self: &Arc<Self>,
        now: i64,
        budget: &mut Budget,
    ) -> Result<(Arc<Contents>, RoaringBitmap), Error> {
        let (mut contents, mut expired) = (Arc::clone(self), RoaringBitmap::new());
        for number in self.due(now) {
            budget.spend(1, 100)?;
            let Document { key, source, .. } = self.document(number);
            if source.has_expired(now) || self.reader(number, now).is_empty() {
                expired.insert(number);
                continue;
            }
            budget.spend(source.bytes().0, INDEXING_NS)?;
            let change = (key.clone(), Some(source.clone()));
            let analyzed = self.analyze(&change, now);
            contents.private().store(change, analyzed);
        }
        Ok((contents, expired))
    }

    fn store(&mut self, (key, source): Change, analyzed: Analyzed) {
        let analysis = analyzed.unwrap_or_else(|reason| {
            self.failures.count += 1;
            self.failures.last = Some((key[..].into(), reason.into()));
            None
        });
        let (existing, new) = (self.find(&key), source.zip(analysis));
        let number = existing.unwrap_or_else(|| self.documents.next_number());
        let mut old_vectors = existing.map(|number| self.unindex(number)).unwrap_or_default();
        match (new, existing) {
            (Some((source, analysis)), _) => {
                let Analysis { values, length, score } = analysis;
                let entries = self.index(number, &key, values, &mut old_vectors);
                let (place, document) =
                    (self.place_of(&key, number), Document { key, source, entries, length, score });
                self.total_length += u64::from(length);
                self.document_bytes += document.memory_bytes();
                if let Some(at) = document.source.deadline() {
                    self.deadlines.insert((at, number), ());
                }
                if existing.is_some() {
                    *self.documents.get_mut(number) = document;
                } else {
                    self.documents.insert(document);
                    self.by_key.insert(place, ());
                    Arc::make_mut(&mut self.all).insert(number);
                }
            }
            (None, Some(_)) => {
                self.documents.remove(number);
                self.by_key.remove(self.place_of(&key, number));
                Arc::make_mut(&mut self.all).remove(number);
            }
            (None, None) => {}
        }
        for (field, node) in old_vectors {
            if let ValueIndex::Vectors(vectors) = &mut self.fields[field].values {
                if self.is_private {
                    vectors.leave_graph();
                }
                vectors.remove(node);
            }
        }
    }

    /// Removes a document from all structures but the vector indexes, and returns its nodes in
    /// those. A vector that the next version also has then keeps its place in the graph.
    fn unindex(&mut self, number: u32) -> Vec<(usize, u32)> {
        let (document, mut nodes, mut words) = (self.documents.get(number), Vec::new(), Vec::new());
        self.total_length -= u64::from(document.length);
        self.document_bytes -= document.memory_bytes();
        if let Some(at) = document.source.deadline() {
            self.deadlines.remove((at, number));
        }
        for (field, index) in self.fields.iter_mut().enumerate() {
            if index.missing.contains(number) {
                Arc::make_mut(&mut index.missing).remove(number);
            }
            match &mut index.values {
                ValueIndex::None => {
                    words.extend(document.entries.words(field).map(|it| it & !STEM))
                }
                ValueIndex::Tags(tags) => tags.remove(document.entries.words(field), number),
                ValueIndex::Numbers(numbers) => {
                    document
                        .entries
                        .numbers(field)
                        .for_each(|key| _ = numbers.remove((key, number)));
                }
                ValueIndex::Vectors(_) => {
                    nodes.extend(document.entries.words(field).map(|node| (field, node)))
                }
            }
        }
        self.words.remove(words.into_iter(), number);
        nodes
    }

    fn index(
        &mut self,
        number: u32,
        key: &[u8],
        values: Vec<(usize, Values)>,
        old_vectors: &mut Vec<(usize, u32)>,
    ) -> Entries {
        let mut entries = EntriesBuilder::default();
        for (field, values) in values {
            let index = &mut self.fields[field];
            match (values, &mut index.values) {
                (Values::Missing, _) => _ = Arc::make_mut(&mut index.missing).insert(number),
                (Values::Words(terms), _) => {
                    let add = |(text, is_stem): &(Vec<u8>, bool)| {
                        self.words.add(text, number) | if *is_stem { STEM } else { 0 }
                    };
                    entries.push(field, &terms.iter().map(add).collect::<Vec<_>>());
                }
                (Values::Tags(list), ValueIndex::Tags(tags)) => {
                    entries.push(
                        field,
                        &list.iter().map(|tag| tags.add(tag, number)).collect::<Vec<_>>(),
                    );
                }
                (Values::Numbers(keys), ValueIndex::Numbers(numbers)) => {
                    keys.iter().for_each(|key| _ = numbers.insert((*key, number), ()));
                    entries.push_numbers(field, &keys);
                }
                (Values::Vectors(list), ValueIndex::Vectors(vectors)) => {
                    let add = |vector: SharedSlice| {
                        let is_same =
                            |it: &(usize, u32)| it.0 == field && *vectors.vector(it.1) == *vector;
                        let Some(at) = old_vectors.iter().position(is_same) else {
                            if self.is_private {
                                vectors.leave_graph();
                            }
                            return vectors.insert_labelled(number, vector, key);
                        };
                        let (_, node) = old_vectors.remove(at);
                        vectors.rebind(node, vector);
                        node
                    };
                    entries.push(field, &list.into_iter().map(add).collect::<Vec<_>>());
                }
                _ => unreachable!("a field's values have its type"),
            }
        }
        entries.finish()
    }
}

impl Document {
    fn memory_bytes(&self) -> usize {
        self.key.len() + self.entries.memory_bytes() + self.source.bytes().1
    }
}
