//! An inverted index: words or tags, each with the documents that contain it.

use std::sync::Arc;

use ringfort_collections::sorted_chunks::SortedChunks;
use ringfort_resp::error::Error;
use ringfort_store::Hasher;
use roaring::RoaringBitmap;

use super::Pairs;
use super::slab::Slab;
use crate::budget::Budget;
use crate::text::pattern::Pattern;

/// A set of document numbers, which contents and queries share.
pub type Documents = Arc<RoaringBitmap>;

#[derive(Clone)]
pub struct Dictionary {
    hasher: Hasher,
    terms: Slab<Term>,
    /// The terms' numbers, after 32 bits of their hashes.
    by_hash: SortedChunks<(u32, u32), (), 256>,
    /// The terms' numbers, after their first eight bytes.
    by_start: Pairs,
    text_bytes: usize,
    /// The number of pairs of a term and a document.
    postings: usize,
}

#[derive(Clone)]
pub struct Term {
    pub text: Arc<[u8]>,
    documents: Postings,
}

#[derive(Clone)]
enum Postings {
    /// Most terms are in one document, for which a bitmap would need three allocations.
    One(u32),
    Many(Documents),
}

impl Term {
    pub fn documents(&self) -> Documents {
        match &self.documents {
            Postings::One(document) => Arc::new([*document].into()),
            Postings::Many(documents) => Arc::clone(documents),
        }
    }

    pub fn count(&self) -> u64 {
        match &self.documents {
            Postings::One(_) => 1,
            Postings::Many(documents) => documents.len(),
        }
    }
}

/// Returns the first eight bytes as a number with the same order. A shorter text is padded.
fn start_of(text: &[u8], padding: u8) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| text.get(at).copied().unwrap_or(padding)))
}

impl Dictionary {
    pub fn new(hasher: Hasher) -> Dictionary {
        let (terms, by_hash, by_start) = Default::default();
        Dictionary { hasher, terms, by_hash, by_start, text_bytes: 0, postings: 0 }
    }

    pub fn len(&self) -> usize {
        self.terms.len()
    }

    pub fn postings(&self) -> usize {
        self.postings
    }

    /// An estimate, as a posting takes between one bit and a few bytes.
    pub fn memory_bytes(&self) -> usize {
        let maps = self.by_hash.memory_bytes() + self.by_start.memory_bytes();
        self.terms.memory_bytes() + maps + self.text_bytes + 32 * self.len() + 2 * self.postings
    }

    #[inline]
    pub fn term(&self, number: u32) -> &Term {
        self.terms.get(number)
    }

    fn hash(&self, text: &[u8]) -> u32 {
        self.hasher.hash(text) as u32
    }

    pub fn find(&self, text: &[u8]) -> Option<u32> {
        let hash = self.hash(text);
        let mut numbers =
            self.by_hash.range((hash, 0)..=(hash, u32::MAX)).map(|((_, number), ())| number);
        numbers.find(|number| *self.term(*number).text == *text)
    }

    /// Returns the numbers of the terms that match `pattern`.
    pub fn expand(&self, pattern: &Pattern, budget: &mut Budget) -> Result<Vec<u32>, Error> {
        if let Pattern::Exact(text) = pattern {
            return Ok(self.find(text).into_iter().collect());
        }
        let (start, mut found) = (pattern.start(), Vec::new());
        for ((_, number), ()) in
            self.by_start.range((start_of(start, 0), 0)..=(start_of(start, 0xff), u32::MAX))
        {
            let text = &self.term(number).text;
            budget.spend(1, pattern.cost_ns(text))?;
            found.extend(pattern.matches(text).then_some(number));
        }
        Ok(found)
    }

    /// Records that `document` contains `text`, and returns the term's number.
    pub fn add(&mut self, text: &[u8], document: u32) -> u32 {
        let Some(number) = self.find(text) else {
            let number =
                self.terms.insert(Term { text: text.into(), documents: Postings::One(document) });
            self.by_hash.insert((self.hash(text), number), ());
            self.by_start.insert((start_of(text, 0), number), ());
            self.text_bytes += text.len();
            self.postings += 1;
            return number;
        };
        let postings = &mut self.terms.get_mut(number).documents;
        let is_new = match postings {
            Postings::One(only) if *only == document => false,
            Postings::One(only) => {
                *postings = Postings::Many(Arc::new([*only, document].into()));
                true
            }
            Postings::Many(documents) => Arc::make_mut(documents).insert(document),
        };
        self.postings += usize::from(is_new);
        number
    }

    /// Removes `document` from the terms that it contains, which may be repeated.
    pub fn remove(&mut self, numbers: impl Iterator<Item = u32>, document: u32) {
        for number in &numbers.collect::<RoaringBitmap>() {
            self.postings -= 1;
            if let Postings::Many(documents) = &mut self.terms.get_mut(number).documents
                && documents.len() > 1
            {
                Arc::make_mut(documents).remove(document);
                continue;
            }
            let text = self.terms.remove(number).text;
            self.by_hash.remove((self.hash(&text), number));
            self.by_start.remove((start_of(&text, 0), number));
            self.text_bytes -= text.len();
        }
    }
}
