//! Computes the bitmap of each node of a query.

use std::collections::{BTreeMap, HashMap};
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use ringfort_collections::geo::{Position, cover};
use ringfort_resp::error::Error;
use ringfort_sort::ColdSort;
use roaring::{MultiOps, RoaringBitmap};

use super::{FieldSet, Matched, MatchedKind, Selection, Terms, proximity};
use crate::budget::Budget;
use crate::contents::dictionary::Dictionary;
use crate::contents::entries::number_key;
use crate::contents::postings::{Documents, FieldMask, Postings, bitmap_of};
use crate::contents::{Contents, ValueIndex};
use crate::query::{Node, Proximity, Scope, Test};
use crate::text::pattern::Pattern;
use crate::text::sound;

/// Estimated times: for a node of the query, to look up a word, to read a term or a synonym, to
/// begin an operation on bitmaps, to check a field, and for a step through a numeric index.
const NODE_NS: usize = 300;
const LOOKUP_NS: usize = 300;
const TERM_NS: usize = 200;
const BITMAP_NS: usize = 100;
const FIELD_NS: usize = 20;
const NUMBER_NS: usize = 30;

/// The state of one query's evaluation.
pub struct Evaluator<'a> {
    pub selection: &'a Selection,
    pub contents: &'a Contents,
    pub budget: &'a mut Budget,
    pub distances: Vec<HashMap<u32, f64>>,
}

/// The documents that a node's result is restricted to. `None` stands for all.
type Within<'a> = Option<&'a Documents>;

/// Ranks the operands of an intersection. The later ones only check the earlier ones' matches.
fn cost_rank(node: &Node) -> u8 {
    match node.test {
        Test::Nothing | Test::Tags { .. } | Test::Missing { .. } => 0,
        Test::Text { .. } => 1,
        Test::And { .. } | Test::Or(_) => 2,
        Test::Range { .. } | Test::Area { .. } => 3,
        Test::Not(_) | Test::Within { .. } => 4,
        Test::All | Test::Optional(_) => 5,
    }
}

/// Returns the keys of the numbers between two bounds.
fn keys_between(low: Bound<f64>, high: Bound<f64>) -> RangeInclusive<u64> {
    let first = match low {
        Bound::Included(number) => number_key(number),
        Bound::Excluded(number) => number_key(number).wrapping_add(1),
        Bound::Unbounded => 0,
    };
    let last = match high {
        Bound::Included(number) => number_key(number),
        Bound::Excluded(number) => number_key(number).wrapping_sub(1),
        Bound::Unbounded => u64::MAX,
    };
    first..=last
}

impl Evaluator<'_> {
    pub(super) fn evaluate(&mut self, node: &Node, within: Within) -> Result<Matched, Error> {
        let contents = self.contents;
        let all = within.unwrap_or(&contents.all);
        self.budget.spend(1, NODE_NS)?;
        let result = match &node.test {
            Test::All => (Arc::clone(all), MatchedKind::All),
            Test::Nothing => (Documents::default(), MatchedKind::Filter),
            Test::Text { pattern, scope, is_expanded, is_phonetic } => {
                self.text(pattern, scope, *is_expanded, *is_phonetic, within)?
            }
            Test::Tags { field, patterns } => {
                contents.check_built(*field)?;
                let tags = contents.tags(*field);
                let (documents, terms) = self.look_up(tags, patterns, None, within)?;
                (documents, MatchedKind::Tags(*field, terms))
            }
            Test::Range { field, low, high } => {
                let keys = keys_between(*low, *high);
                (self.numbers(*field, &[keys], |_| true, within)?, MatchedKind::Range)
            }
            Test::Area { field, shape } => {
                let cells = cover(shape);
                let scores = cells.iter().map(|cell| cell.scores());
                let ranges: Vec<_> = scores.map(|(first, end)| first..=end - 1).collect();
                let is_inside =
                    |score| shape.distance_within(Position::of_score(score as f64)).is_some();
                (self.numbers(*field, &ranges, is_inside, within)?, MatchedKind::Range)
            }
            Test::Missing { field } => {
                contents.check_built(*field)?;
                let missing = Arc::clone(&contents.fields[*field].missing);
                (self.restricted(missing, within)?, MatchedKind::Filter)
            }
            Test::Within { radius, clause } => {
                (self.within_radius(*radius, clause, all)?, MatchedKind::Filter)
            }
            Test::And { children, proximity } => self.intersection(children, *proximity, within)?,
            Test::Or(children) => {
                let children = children.iter().map(|child| self.evaluate(child, within));
                let children = children.collect::<Result<_, _>>()?;
                self.union(children)?
            }
            Test::Not(child) => {
                self.spend_on(all)?;
                let excluded = self.evaluate(child, within)?.documents;
                (Arc::new(&**all - &*excluded), MatchedKind::Filter)
            }
            Test::Optional(child) => {
                (Arc::clone(all), MatchedKind::Or(vec![self.evaluate(child, within)?]))
            }
        };
        self.matched(result, node.weight)
    }

    fn matched(
        &mut self,
        (documents, kind): (Documents, MatchedKind),
        weight: f64,
    ) -> Result<Matched, Error> {
        let is_new = Arc::strong_count(&documents) == 1;
        self.budget.keep(if is_new { documents.serialized_size() } else { 0 })?;
        Ok(Matched { documents, weight, kind, terms: Default::default() })
    }

    fn spend_on(&mut self, documents: &RoaringBitmap) -> Result<(), Error> {
        self.budget.spend(1, BITMAP_NS + documents.serialized_size())
    }

    fn restricted(&mut self, documents: Documents, within: Within) -> Result<Documents, Error> {
        let Some(within) = within else { return Ok(documents) };
        self.spend_on(&documents)?;
        Ok(Arc::new(&*documents & &**within))
    }

    fn union(&mut self, children: Vec<Matched>) -> Result<(Documents, MatchedKind), Error> {
        for child in &children {
            self.spend_on(&child.documents)?;
        }
        let documents = children.iter().map(|child| &*child.documents).union();
        Ok((Arc::new(documents), MatchedKind::Or(children)))
    }

    /// Returns the `documents` that pass `test`, which reads their entries `factor` times.
    fn filter(
        &mut self,
        documents: &RoaringBitmap,
        factor: usize,
        mut test: impl FnMut(u32) -> bool,
    ) -> Result<Documents, Error> {
        let mut passed = Vec::new();
        for document in self.contents.read_ahead(documents.iter()) {
            self.budget.spend(factor, self.contents.tokens_ns(document))?;
            if test(document) {
                passed.push(document);
            }
        }
        Ok(Arc::new(bitmap_of(passed)))
    }

    /// Returns the terms that match one of `patterns`, and the documents that may have one in `scope`.
    fn look_up(
        &mut self,
        dictionary: &Dictionary,
        patterns: &[Pattern],
        scope: Option<FieldSet>,
        within: Within,
    ) -> Result<(Documents, Terms), Error> {
        let mut numbers = Vec::new();
        for pattern in patterns {
            self.budget.spend(1, LOOKUP_NS)?;
            let expanded = dictionary.expand(pattern, self.budget)?;
            self.budget.spend(expanded.len(), TERM_NS)?;
            self.budget.keep(2 * size_of_val(&*expanded))?;
            numbers.extend(expanded);
        }
        let mut alternatives = None;
        if matches!(patterns, [only] if !matches!(only, Pattern::Exact(_))) {
            // They are in order already, except for those with a long common start.
            numbers.sort_by_key(|number| &dictionary.term(*number).text);
            alternatives = Some(numbers.clone());
        }
        numbers.sort_unstable();
        numbers.dedup();
        let mask = scope.as_ref().map(|scope| scope.mask);
        let lists: Vec<_> = numbers.iter().map(|term| &dictionary.term(*term).postings).collect();
        self.budget.spend(1, lists.iter().map(|postings| postings.union_ns(mask)).sum())?;
        let documents = self.restricted(Postings::union(&lists, mask), within)?;
        Ok((documents, Terms { numbers, scope, alternatives }))
    }

    fn text(
        &mut self,
        pattern: &Pattern,
        scope: &Scope,
        is_expanded: bool,
        is_phonetic: bool,
        within: Within,
    ) -> Result<(Documents, MatchedKind), Error> {
        let fields = &self.contents.definition.fields;
        let selection = self.selection;
        self.budget.spend(fields.len(), FIELD_NS)?;
        let is_in_scope = |field: usize| {
            [scope, &selection.scope].into_iter().flatten().all(|scope| scope.contains(&field))
        };
        let mut patterns = vec![pattern.clone()];
        if !is_expanded {
            return self.words(&patterns, is_in_scope, within);
        }
        self.budget.spend(selection.synonyms.count_of(pattern.text()), TERM_NS)?;
        let [synonyms, stems] = selection.expansions(pattern.text());
        let stems: Vec<_> = stems.into_iter().map(Pattern::Exact).collect();
        patterns.extend(synonyms.into_iter().map(Pattern::Exact));
        let has_sounds = fields.iter().any(|field| field.kind.is_phonetic());
        if is_phonetic && !selection.is_verbatim && has_sounds {
            patterns.extend(sound(pattern.text()).map(Pattern::Exact));
        }
        // As in Redis, a stem also matches in a NOSTEM field unless the query names that.
        let is_stemmed = |field: usize| fields[field].kind.is_stemmed();
        if scope.as_ref().is_none_or(|scope| scope.iter().copied().all(is_stemmed)) {
            patterns.extend(stems);
            return self.words(&patterns, is_in_scope, within);
        }
        let of_word = self.words(&patterns, is_in_scope, within)?;
        let of_stems =
            self.words(&stems, |field| is_in_scope(field) && is_stemmed(field), within)?;
        let children = vec![self.matched(of_word, 1.0)?, self.matched(of_stems, 1.0)?];
        self.union(children)
    }

    fn words(
        &mut self,
        patterns: &[Pattern],
        is_in_scope: impl Fn(usize) -> bool,
        within: Within,
    ) -> Result<(Documents, MatchedKind), Error> {
        let contents = self.contents;
        let mut fields = Vec::new();
        let mut has_all_fields = true;
        for (number, field) in contents.definition.fields.iter().enumerate() {
            if !field.kind.is_text() || !field.is_indexed {
                continue;
            }
            if is_in_scope(number) {
                contents.check_built(number)?;
                fields.push(number);
            } else {
                has_all_fields = false;
            }
        }
        let mask = FieldMask::of(fields.iter().copied());
        let scope = if has_all_fields { None } else { Some(FieldSet { fields, mask }) };
        let (mut documents, terms) = self.look_up(&contents.words, patterns, scope, within)?;
        if !has_all_fields && !mask.is_exact() {
            documents = self.filter(&documents, 1, |document| {
                let mut is_there = false;
                contents.tokens(document, |token| is_there |= terms.has(token));
                is_there
            })?;
        }
        Ok((documents, MatchedKind::Words(terms)))
    }

    /// Returns the documents with a value in one of `ranges` that passes `test`.
    fn numbers(
        &mut self,
        field: usize,
        ranges: &[RangeInclusive<u64>],
        test: impl Fn(u64) -> bool,
        within: Within,
    ) -> Result<Documents, Error> {
        /// Reading a document takes about as long as this many steps through the index.
        const STEPS_PER_DOCUMENT: usize = 8;
        let contents = self.contents;
        contents.check_built(field)?;
        let ValueIndex::Numbers(numbers) = &contents.fields[field].values else {
            unreachable!("a NUMERIC or GEO field")
        };
        let pairs = ranges
            .iter()
            .flat_map(|keys| numbers.range((*keys.start(), 0)..=(*keys.end(), u32::MAX)));
        let steps_max = within.map_or(0, |within| within.len() as usize * STEPS_PER_DOCUMENT);
        let mut found = Vec::new();
        for (steps, ((key, document), ())) in pairs.enumerate() {
            if let Some(within) = within
                && steps == steps_max
            {
                let is_match = |key| ranges.iter().any(|keys| keys.contains(&key)) && test(key);
                return self.filter(within, 1, |document| {
                    contents.document(document).entries.numbers(field).any(is_match)
                });
            }
            self.budget.spend(1, NUMBER_NS)?;
            if test(key) {
                found.push(document);
            }
        }
        self.restricted(Arc::new(bitmap_of(found)), within)
    }

    fn intersection(
        &mut self,
        nodes: &[Node],
        proximity: Proximity,
        within: Within,
    ) -> Result<(Documents, MatchedKind), Error> {
        let mut by_cost: Vec<_> = nodes.iter().enumerate().collect();
        by_cost.cold_sort_by_key(|(_, node)| cost_rank(node));
        let mut documents = within.cloned();
        let mut by_position = BTreeMap::new();
        for (position, node) in by_cost {
            let child = self.evaluate(node, documents.as_ref())?;
            documents = Some(Arc::clone(&child.documents));
            by_position.insert(position, child);
        }
        let mut documents = documents.unwrap_or_default();
        let children = Vec::from_iter(by_position.into_values());
        let general = self.selection.proximity;
        let proximity = Proximity {
            slop: proximity.slop.or(general.slop),
            is_ordered: proximity.is_ordered || general.is_ordered,
            is_word: proximity.is_word,
        };
        if proximity != Proximity::default() {
            let contents = self.contents;
            let mut positions = proximity::Positions::new(children.iter().collect());
            positions.counts_punctuation = proximity.is_word;
            let is_close =
                |document| proximity::is_close(positions.of(contents, document), proximity);
            documents = self.filter(&documents, children.len(), is_close)?;
        }
        Ok((documents, MatchedKind::And(children)))
    }
}
