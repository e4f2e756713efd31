//! An inverted index: words or tags, each with the documents that contain it.
//!
//! The terms are ordered by their first 15 bytes, which the tree holds itself. So a pattern reads a
//! term only if it is longer.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use ringfort_collections::cow::COUNTS_BYTES;
use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_collections::sorted_chunks::SortedChunks;
use ringfort_heap::rounded_size;
use ringfort_resp::error::Error;
use ringfort_store::Hasher;

use super::postings::{Occurrences, Postings};
use super::slab::Slab;
use crate::budget::Budget;
use crate::text::STEM_PREFIX;
use crate::text::fuzzy::{Automaton, Verdict};
use crate::text::pattern::Pattern;

#[derive(Clone)]
pub struct Dictionary {
    hasher: Hasher,
    /// Whether the terms with [`STEM_PREFIX`] are stems, which no pattern matches.
    has_stems: bool,
    terms: Slab<Term>,
    /// The terms' numbers, after 32 bits of their hashes.
    by_hash: SortedChunks<(u32, u32), (), 256>,
    /// The terms' numbers, after their starts.
    by_start: SortedChunks<(Start, u32), (), 128>,
    /// The memory of the terms' texts and postings.
    term_bytes: usize,
    /// The number of pairs of a term and a document.
    postings: usize,
}

#[derive(Clone)]
pub struct Term {
    pub text: Arc<[u8]>,
    pub postings: Postings,
}

/// The first bytes of a term, padded, and then its length, or 16 for any longer term.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Start([u8; Start::TEXT_BYTES + 1]);

impl Start {
    const TEXT_BYTES: usize = 15;

    fn of(text: &[u8]) -> Start {
        let mut start = Start::padded(text, 0);
        start.0[Start::TEXT_BYTES] = text.len().min(Start::TEXT_BYTES + 1) as u8;
        start
    }

    /// With the padding 0 or 0xff, returns a bound of the terms that begin with `prefix`.
    fn padded(prefix: &[u8], padding: u8) -> Start {
        let len = prefix.len().min(Start::TEXT_BYTES);
        let mut bytes = [padding; Start::TEXT_BYTES + 1];
        bytes[..len].copy_from_slice(&prefix[..len]);
        Start(bytes)
    }

    fn is_whole(&self) -> bool {
        usize::from(self.0[Start::TEXT_BYTES]) <= Start::TEXT_BYTES
    }

    fn text(&self) -> &[u8] {
        &self.0[..usize::from(self.0[Start::TEXT_BYTES]).min(Start::TEXT_BYTES)]
    }
}

impl Ord for Start {
    /// The order of the bytes, without a call of `memcmp`.
    #[inline]
    fn cmp(&self, other: &Start) -> Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for Start {
    #[inline]
    fn partial_cmp(&self, other: &Start) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Defragment for Dictionary {
    fn defragment(&mut self, mover: &mut Mover) {
        self.terms.defragment(mover);
        self.by_hash.defragment(mover, &mut |_, ()| {});
        self.by_start.defragment(mover, &mut |_, ()| {});
    }
}

impl Defragment for Term {
    fn defragment(&mut self, mover: &mut Mover) {
        mover.arc_slice(&mut self.text);
        self.postings.defragment(mover);
    }
}

impl Dictionary {
    /// Returns an empty dictionary for the words and stems of TEXT fields.
    pub fn of_words(hasher: Hasher) -> Dictionary {
        Dictionary { has_stems: true, ..Dictionary::of_tags(hasher) }
    }

    /// Returns an empty dictionary for one TAG field.
    pub fn of_tags(hasher: Hasher) -> Dictionary {
        Dictionary {
            hasher,
            has_stems: false,
            terms: Slab::default(),
            by_hash: SortedChunks::default(),
            by_start: SortedChunks::default(),
            term_bytes: 0,
            postings: 0,
        }
    }

    /// Returns the number of terms.
    pub fn len(&self) -> usize {
        self.terms.len()
    }

    /// Returns the number of pairs of a term and a document.
    pub fn postings(&self) -> usize {
        self.postings
    }

    /// Returns the allocated bytes.
    pub fn memory_bytes(&self) -> usize {
        let tree_bytes = self.by_hash.memory_bytes() + self.by_start.memory_bytes();
        self.terms.memory_bytes() + tree_bytes + self.term_bytes
    }

    #[inline]
    pub fn term(&self, number: u32) -> &Term {
        self.terms.get(number)
    }

    fn hash(&self, text: &[u8]) -> u32 {
        self.hasher.hash(text) as u32
    }

    /// Returns the number of the term `text`.
    pub fn find(&self, text: &[u8]) -> Option<u32> {
        let hash = self.hash(text);
        let same_hash = self.by_hash.range((hash, 0)..=(hash, u32::MAX));
        let mut numbers = same_hash.map(|((_, number), ())| number);
        numbers.find(|number| *self.term(*number).text == *text)
    }

    /// Returns the numbers of the terms that match `pattern`. Only an exact one matches a stem.
    pub fn expand(&self, pattern: &Pattern, budget: &mut Budget) -> Result<Vec<u32>, Error> {
        if let Pattern::Exact(text) = pattern {
            return Ok(self.find(text).into_iter().collect());
        }
        if let Pattern::Fuzzy(word, edits) = pattern
            && let Some(automaton) = Automaton::new(word, *edits)
        {
            return self.expand_fuzzy(pattern, automaton, budget);
        }
        let first = (Start::padded(pattern.start(), 0), 0);
        let last = (Start::padded(pattern.start(), 0xff), u32::MAX);
        let mut found = Vec::new();
        for ((start, number), ()) in self.by_start.range(first..=last) {
            if self.is_stem(&start) {
                continue;
            }
            let text = if start.is_whole() { start.text() } else { &self.term(number).text };
            if pattern.matches_within(text, budget)? {
                found.push(number);
            }
        }
        Ok(found)
    }

    #[inline]
    fn is_stem(&self, start: &Start) -> bool {
        self.has_stems && start.0[0] == STEM_PREFIX
    }

    /// Walks the terms in order, and skips those whose starts are too far from the word.
    fn expand_fuzzy(
        &self,
        pattern: &Pattern,
        mut automaton: Automaton,
        budget: &mut Budget,
    ) -> Result<Vec<u32>, Error> {
        /// A search from the tree's root takes longer than this many steps.
        const STEPS_BEFORE_SEEK: usize = 16;
        let mut found = Vec::new();
        let mut entries = self.by_start.range(..).map(entry_of);
        let mut next = entries.next();
        while let Some((start, number)) = next {
            budget.spend(1, automaton.step_ns())?;
            let verdict = if self.is_stem(&start) {
                Verdict::SkipTo(&[STEM_PREFIX + 1])
            } else {
                automaton.read(start.text(), start.is_whole())
            };
            match verdict {
                Verdict::Match => found.push(number),
                Verdict::Mismatch => {}
                Verdict::Unknown => {
                    let text = &self.term(number).text;
                    if pattern.matches_within(text, budget)? {
                        found.push(number);
                    }
                }
                Verdict::SkipTo(text) => {
                    let target = (Start::padded(text, 0), 0);
                    next = entries.by_ref().take(STEPS_BEFORE_SEEK).find(|entry| *entry >= target);
                    if next.is_none() && target > (start, number) {
                        let rest = (Bound::Included(target), Bound::Unbounded);
                        entries = self.by_start.range(rest).map(entry_of);
                        next = entries.next();
                    }
                    continue;
                }
            }
            next = entries.next();
        }
        Ok(found)
    }

    /// Returns the number of the term `text`, which is added if it is new. The caller must then
    /// [add a posting](Dictionary::add_posting) to it.
    pub fn intern(&mut self, text: &[u8]) -> u32 {
        if let Some(number) = self.find(text) {
            return number;
        }
        let number = self.terms.insert(Term { text: text.into(), postings: Postings::default() });
        self.by_hash.insert((self.hash(text), number), ());
        self.by_start.insert((Start::of(text), number), ());
        self.term_bytes += shared_bytes(text);
        number
    }

    /// Records that `document` contains a term. It must be called once for each such pair.
    pub fn add_posting(&mut self, term: u32, document: u32, occurrences: Occurrences) {
        self.change_postings(term, |postings| postings.insert(document, occurrences));
        self.postings += 1;
    }

    /// Removes `document` from the terms that it contains, which may be repeated.
    pub fn remove(&mut self, mut terms: Vec<u32>, document: u32) {
        terms.sort_unstable();
        terms.dedup();
        self.postings -= terms.len();
        for number in terms {
            if self.term(number).postings.len() > 1 {
                self.change_postings(number, |postings| postings.remove(document));
                continue;
            }
            let Term { text, postings } = self.terms.remove(number);
            self.by_hash.remove((self.hash(&text), number));
            self.by_start.remove((Start::of(&text), number));
            self.term_bytes -= shared_bytes(&text) + postings.memory_bytes();
        }
    }

    fn change_postings(&mut self, term: u32, change: impl FnOnce(&mut Postings)) {
        let postings = &mut self.terms.get_mut(term).postings;
        self.term_bytes -= postings.memory_bytes();
        change(postings);
        self.term_bytes += postings.memory_bytes();
    }
}

fn entry_of((entry, ()): ((Start, u32), &())) -> (Start, u32) {
    entry
}

/// Returns the bytes that an `Arc` of `text` allocates.
pub fn shared_bytes(text: &[u8]) -> usize {
    rounded_size((COUNTS_BYTES + text.len()).next_multiple_of(align_of::<usize>()))
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    /// Texts with long common starts, letters of several bytes, and invalid UTF-8.
    fn text() -> impl Strategy<Value = Vec<u8>> {
        const PARTS: &[&[u8]] =
            &[b"a", b"b", b"c", b"\0", b"\xc3\xa4", b"\xc3", b"\xff", b"aaaaaaaaaaaaa"];
        vec(select(PARTS), 0..5).prop_map(|parts| parts.concat())
    }

    proptest! {
        #[test]
        fn a_pattern_finds_the_terms_that_it_matches(
            texts in btree_set(text(), 0..400),
            word in text(),
        ) {
            let mut dictionary = Dictionary::of_tags(Hasher::new([1, 2, 3, 4]));
            let texts = Vec::from_iter(texts);
            texts.iter().for_each(|text| _ = dictionary.intern(text));
            let fuzzy = (1..=3).map(|edits| Pattern::Fuzzy(word.clone(), edits));
            for pattern in fuzzy.chain([Pattern::Prefix(word.clone()), Pattern::Suffix(word.clone())]) {
                let mut found = dictionary.expand(&pattern, &mut Budget::new(|| 0)).unwrap();
                found.sort_unstable();
                let numbers = 0..texts.len() as u32;
                let expected = numbers.filter(|number| pattern.matches(&texts[*number as usize]));
                prop_assert_eq!(found, expected.collect::<Vec<_>>(), "{:?}", pattern);
            }
        }
    }
}
