//! Computes the bitmap of each node of a query.

use std::collections::{BTreeMap, HashMap};
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use ringfort_collections::geo::{Position, cover};
use ringfort_resp::error::Error;
use roaring::{MultiOps, RoaringBitmap};

use super::{Matched, MatchedKind, Selection, Terms, proximity};
use crate::budget::Budget;
use crate::contents::dictionary::{Dictionary, Documents};
use crate::contents::entries::number_key;
use crate::contents::{Contents, ValueIndex};
use crate::query::{Node, Proximity, Scope, Test};
use crate::text::pattern::Pattern;
use crate::text::{STEM_PREFIX, sound};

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

impl Evaluator<'_> {
    pub(super) fn evaluate(&mut self, node: &Node, within: Within) -> Result<Matched, Error> {
        let contents = self.contents;
        let all = within.unwrap_or(&contents.all);
        self.budget.spend(1, 300)?;
        let result = match &node.test {
            Test::All => (Arc::clone(all), MatchedKind::All),
            Test::Nothing => (Documents::default(), MatchedKind::Filter),
            Test::Text { pattern, scope, is_expanded, is_phonetic } => {
                self.text(pattern, scope, *is_expanded, *is_phonetic, within)?
            }
            Test::Tags { field, patterns } => {
                let (documents, terms) =
                    self.look_up(contents.tags(*field), patterns, false, within)?;
                (documents, MatchedKind::Tags(*field, terms))
            }
            Test::Range { field, low, high } => {
                let key = |bound: &Bound<f64>, open: u64, step: i64| match *bound {
                    Bound::Included(number) => number_key(number),
                    Bound::Excluded(number) => number_key(number).wrapping_add_signed(step),
                    Bound::Unbounded => open,
                };
                let keys = key(low, 0, 1)..=key(high, u64::MAX, -1);
                (self.numbers(*field, &[keys], |_| true, within)?, MatchedKind::Range)
            }
            Test::Area { field, shape } => {
                let cells: Vec<_> = cover(shape)
                    .iter()
                    .map(|cell| cell.scores())
                    .map(|it| it.0..=it.1 - 1)
                    .collect();
                let is_inside =
                    |score| shape.distance_within(Position::of_score(score as f64)).is_some();
                (self.numbers(*field, &cells, is_inside, within)?, MatchedKind::Range)
            }
            Test::Missing { field } => (
                self.restricted(Arc::clone(&contents.fields[*field].missing), within)?,
                MatchedKind::Filter,
            ),
            Test::Within { radius, clause } => {
                (self.within_radius(*radius, clause, all)?, MatchedKind::Filter)
            }
            Test::And { children, proximity } => self.intersection(children, *proximity, within)?,
            Test::Or(children) => {
                let children = children.iter().map(|child| self.evaluate(child, within));
                let children = children.collect::<Result<Vec<_>, _>>()?;
                (
                    self.union(children.iter().map(|it| Arc::clone(&it.documents)).collect())?,
                    MatchedKind::Or(children),
                )
            }
            Test::Not(child) => {
                self.spend_on(all)?;
                (Arc::new(&**all - &*self.evaluate(child, within)?.documents), MatchedKind::Filter)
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
        self.budget.spend(1, 100 + documents.serialized_size())
    }

    fn restricted(&mut self, documents: Documents, within: Within) -> Result<Documents, Error> {
        let Some(within) = within else { return Ok(documents) };
        self.spend_on(&documents).map(|()| Arc::new(&*documents & &**within))
    }

    fn union(&mut self, mut all: Vec<Documents>) -> Result<Documents, Error> {
        if all.len() <= 1 {
            return Ok(all.pop().unwrap_or_default());
        }
        all.iter().try_for_each(|documents| self.spend_on(documents))?;
        Ok(Arc::new(all.iter().map(|documents| &**documents).union()))
    }

    /// Returns the `documents` that pass `test`, which reads their entries `factor` times.
    fn filter(
        &mut self,
        documents: &RoaringBitmap,
        factor: usize,
        test: impl Fn(u32) -> bool,
    ) -> Result<Documents, Error> {
        let mut passed = Vec::new();
        for document in self.contents.read_ahead(documents.iter()) {
            self.budget.spend(factor, self.contents.tokens_ns(document))?;
            passed.extend(test(document).then_some(document));
        }
        Ok(Arc::new(passed.into_iter().collect()))
    }

    /// Returns the documents that have a term that matches one of `patterns`, and those terms.
    fn look_up(
        &mut self,
        dictionary: &Dictionary,
        patterns: &[Pattern],
        has_stems: bool,
        within: Within,
    ) -> Result<(Documents, Terms), Error> {
        let mut numbers = RoaringBitmap::new();
        for pattern in patterns {
            self.budget.spend(1, 300)?;
            let is_word = |number: &u32| {
                !has_stems
                    || matches!(pattern, Pattern::Exact(_))
                    || dictionary.term(*number).text.first() != Some(&STEM_PREFIX)
            };
            numbers.extend(dictionary.expand(pattern, self.budget)?.into_iter().filter(is_word));
        }
        self.budget.spend(numbers.len() as usize, 200)?;
        self.budget.keep(numbers.len() as usize * size_of::<(u32, u64)>())?;
        let documents =
            self.union(numbers.iter().map(|number| dictionary.term(number).documents()).collect())?;
        let list = numbers.iter().map(|number| (number, dictionary.term(number).count())).collect();
        let are_alternatives = !matches!(patterns, [Pattern::Exact(_), ..] | [_, _, ..]);
        Ok((self.restricted(documents, within)?, Terms { list, scope: None, are_alternatives }))
    }

    fn text(
        &mut self,
        pattern: &Pattern,
        scope: &Scope,
        is_expanded: bool,
        is_phonetic: bool,
        within: Within,
    ) -> Result<(Documents, MatchedKind), Error> {
        let (fields, selection) = (&self.contents.definition.fields, self.selection);
        self.budget.spend(fields.len() + 10 * selection.synonyms.count_of(pattern.text()), 20)?;
        let is_in_scope = |field: usize| {
            [scope, &selection.scope].into_iter().flatten().all(|it| it.contains(&field))
        };
        let mut patterns = vec![pattern.clone()];
        if !is_expanded {
            return self.words(&patterns, is_in_scope, within);
        }
        let [synonyms, stems] =
            selection.expansions(pattern.text()).map(|it| it.into_iter().map(Pattern::Exact));
        patterns.extend(synonyms);
        if is_phonetic && !selection.is_verbatim && fields.iter().any(|it| it.kind.is_phonetic()) {
            patterns.extend(sound(pattern.text()).map(Pattern::Exact));
        }
        // As in Redis, a stem also matches in a NOSTEM field unless the query names that.
        let is_stemmed = |field: usize| fields[field].kind.is_stemmed();
        if scope.as_ref().is_none_or(|it| it.iter().copied().all(is_stemmed)) {
            patterns.extend(stems);
            return self.words(&patterns, is_in_scope, within);
        }
        let parts = [
            self.words(&patterns, is_in_scope, within)?,
            self.words(&Vec::from_iter(stems), |it| is_in_scope(it) && is_stemmed(it), within)?,
        ];
        let documents = self.union(parts.iter().map(|it| Arc::clone(&it.0)).collect())?;
        let children = parts.into_iter().map(|part| self.matched(part, 1.0));
        Ok((documents, MatchedKind::Or(children.collect::<Result<_, _>>()?)))
    }

    fn words(
        &mut self,
        patterns: &[Pattern],
        is_in_scope: impl Fn(usize) -> bool,
        within: Within,
    ) -> Result<(Documents, MatchedKind), Error> {
        let (contents, fields) = (self.contents, &self.contents.definition.fields);
        let texts =
            (0..fields.len()).filter(|it| fields[*it].kind.is_text() && fields[*it].is_indexed);
        let (mut documents, mut terms) = self.look_up(&contents.words, patterns, true, within)?;
        if !texts.clone().all(&is_in_scope) {
            terms.scope = Some(texts.filter(|it| is_in_scope(*it)).collect());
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
        let ValueIndex::Numbers(numbers) = &contents.fields[field].values else {
            unreachable!("a NUMERIC or GEO field")
        };
        let mut found = Vec::new();
        let pairs = ranges
            .iter()
            .flat_map(|keys| numbers.range((*keys.start(), 0)..=(*keys.end(), u32::MAX)));
        let steps_max = within.map_or(usize::MAX, |it| it.len() as usize * STEPS_PER_DOCUMENT);
        for (steps, ((key, document), ())) in pairs.enumerate() {
            if let Some(within) = within.filter(|_| steps == steps_max) {
                let is_match = |key| ranges.iter().any(|keys| keys.contains(&key)) && test(key);
                return self.filter(within, 1, |it| {
                    contents.document(it).entries.numbers(field).any(is_match)
                });
            }
            self.budget.spend(1, 30)?;
            found.extend(test(key).then_some(document));
        }
        found.sort_unstable();
        self.restricted(Arc::new(found.into_iter().collect()), within)
    }

    fn intersection(
        &mut self,
        nodes: &[Node],
        proximity: Proximity,
        within: Within,
    ) -> Result<(Documents, MatchedKind), Error> {
        let (mut documents, mut children) = (within.cloned(), BTreeMap::new());
        for rank in 0..=5 {
            for (position, node) in nodes.iter().enumerate().filter(|it| cost_rank(it.1) == rank) {
                let child = self.evaluate(node, documents.as_ref())?;
                documents = Some(Arc::clone(&child.documents));
                children.insert(position, child);
            }
        }
        let (mut documents, children) =
            (documents.unwrap_or_default(), Vec::from_iter(children.into_values()));
        let general = self.selection.proximity;
        let proximity = Proximity {
            slop: proximity.slop.or(general.slop),
            is_ordered: proximity.is_ordered || general.is_ordered,
        };
        if proximity != Proximity::default() {
            let contents = self.contents;
            let is_close = |document| {
                proximity::is_close(&proximity::positions(contents, &children, document), proximity)
            };
            documents = self.filter(&documents, 2 * children.len(), is_close)?;
        }
        Ok((documents, MatchedKind::And(children)))
    }
}
