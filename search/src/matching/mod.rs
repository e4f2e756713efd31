//! Finds the documents that match a query.
//!
//! Each node of the query becomes a bitmap. The tree of those is kept, because scores and the
//! distances between words depend on which nodes a document matches.

mod evaluate;
mod proximity;
pub mod score;
mod vectors;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use evaluate::Evaluator;
use ringfort_resp::error::Error;
use roaring::RoaringBitmap;

use crate::budget::Budget;
use crate::catalog::Synonyms;
use crate::contents::Contents;
use crate::contents::entries::Token;
use crate::contents::postings::{Documents, FieldMask, Occurrences};
use crate::query::{Proximity, Query, Scope};
use crate::text::Language;

/// A query with the options that decide what it matches.
pub struct Selection {
    pub query: Query,
    pub is_verbatim: bool,
    pub language: Language,
    pub synonyms: Synonyms,
    /// For the intersections that have none of their own.
    pub proximity: Proximity,
    /// INFIELDS
    pub scope: Scope,
    /// INKEYS
    pub keys: Option<Vec<Vec<u8>>>,
}

/// The documents that a query may see.
#[derive(Clone)]
pub struct View {
    pub contents: Arc<Contents>,
    /// `None` stands for all.
    pub visible: Option<Documents>,
    pub now: i64,
}

/// The result of a query on one index.
pub struct Matches {
    pub view: View,
    pub documents: Documents,
    tree: Matched,
    /// For each of [`Query::yields`], the documents' distances.
    pub distances: Vec<HashMap<u32, f64>>,
}

/// A node of the query, with the documents that it matches.
struct Matched {
    documents: Documents,
    weight: f64,
    kind: MatchedKind,
    /// The terms of an intersection or union, each with a field of its scope.
    terms: OnceLock<HashSet<(u32, Option<usize>)>>,
}

enum MatchedKind {
    All,
    /// It adds nothing to a score.
    Filter,
    /// A range or an area, which only the older scorers count.
    Range,
    Words(Terms),
    Tags(usize, Terms),
    And(Vec<Matched>),
    Or(Vec<Matched>),
}

/// Terms of which a document has at least one.
struct Terms {
    /// In ascending order.
    numbers: Vec<u32>,
    /// `None` means all TEXT fields.
    scope: Option<FieldSet>,
    /// If they match a pattern, the same in the order of their texts. Only the first one that a
    /// document has counts for its score.
    alternatives: Option<Vec<u32>>,
}

struct FieldSet {
    fields: Vec<usize>,
    mask: FieldMask,
}

impl Terms {
    #[inline]
    fn has(&self, token: Token) -> bool {
        const LINEAR_SEARCH_LEN_MAX: usize = 4;
        let has_term = if self.numbers.len() <= LINEAR_SEARCH_LEN_MAX {
            self.numbers.contains(&token.term)
        } else {
            self.numbers.binary_search(&token.term).is_ok()
        };
        has_term && self.scope.as_ref().is_none_or(|scope| scope.fields.contains(&token.field))
    }

    /// Whether one of the `occurrences` of `term` in a document is in scope. All then count.
    #[inline]
    fn counts(
        &self,
        contents: &Contents,
        document: u32,
        term: u32,
        occurrences: Occurrences,
    ) -> bool {
        let Some(scope) = &self.scope else { return true };
        if scope.mask.meets(occurrences.fields) {
            return true;
        }
        let mut is_there = false;
        if scope.mask.may_meet(occurrences.fields) {
            contents.tokens(document, |token| is_there |= token.term == term && self.has(token));
        }
        is_there
    }
}

impl View {
    /// Returns the documents that have not expired by `now`, and are in none of the `hidden_slots`.
    pub fn new(
        contents: &Arc<Contents>,
        now: i64,
        hidden_slots: &RoaringBitmap,
        budget: &mut Budget,
    ) -> Result<View, Error> {
        let (contents, mut hidden) = contents.at(now, budget)?;
        hidden |= contents.in_slots(hidden_slots, budget)?;
        let visible = (!hidden.is_empty()).then(|| Arc::new(&*contents.all - hidden));
        Ok(View { contents, visible, now })
    }

    /// Returns the documents of `slots` that have not expired by `now`.
    pub fn of_slots(
        contents: &Arc<Contents>,
        now: i64,
        slots: &RoaringBitmap,
        budget: &mut Budget,
    ) -> Result<View, Error> {
        let (contents, expired) = contents.at(now, budget)?;
        let visible = Some(Arc::new(contents.in_slots(slots, budget)? - expired));
        Ok(View { contents, visible, now })
    }

    pub fn all(&self) -> &Documents {
        self.visible.as_ref().unwrap_or(&self.contents.all)
    }
}

impl Selection {
    /// Returns the terms other than itself that `word` matches: its synonyms, and its stem.
    pub fn expansions(&self, word: &[u8]) -> [Vec<Vec<u8>>; 2] {
        if self.is_verbatim {
            return Default::default();
        }
        let stem = self.language.stem(word);
        let bare = stem.as_ref().map(|stem| stem[1..].to_vec()).filter(|bare| bare != word);
        [self.synonyms.of(word), stem.into_iter().chain(bare).collect()]
    }

    /// Finds the matches among the documents of `view`.
    pub fn run(&self, view: &View, budget: &mut Budget) -> Result<Matches, Error> {
        const KEY_NS: usize = 300;
        let contents = &*view.contents;
        let mut within = view.visible.clone();
        if let Some(keys) = &self.keys {
            budget.spend(keys.len(), KEY_NS)?;
            let given: RoaringBitmap = keys.iter().filter_map(|key| contents.find(key)).collect();
            within = Some(Arc::new(given & &**view.all()));
        }
        let distances = vec![HashMap::new(); self.query.yields.len()];
        let mut evaluator = Evaluator { selection: self, contents, budget, distances };
        let tree = evaluator.evaluate(&self.query.root, within.as_ref())?;
        let documents = match &self.query.nearest {
            Some((count, clause)) => evaluator.nearest(*count, clause, &tree.documents)?,
            None => Arc::clone(&tree.documents),
        };
        Ok(Matches { view: view.clone(), documents, tree, distances: evaluator.distances })
    }
}

impl Matches {
    /// Iterates over the documents in ascending order, in blocks to be scored.
    pub fn blocks(&self) -> impl Iterator<Item = Vec<u32>> {
        let first_ranks = (0..self.documents.len()).step_by(score::BLOCK_LEN);
        first_ranks.map(|rank| {
            let len = (self.documents.len() - rank).min(score::BLOCK_LEN as u64);
            let at = |rank: u64| self.documents.select(rank as u32).expect("the rank is in range");
            let mut block = Vec::with_capacity(len as usize);
            // This is several times faster than calling `next`.
            self.documents.range(at(rank)..=at(rank + len - 1)).for_each(|it| block.push(it));
            block
        })
    }

    /// Returns the terms of the words that make a document match, in any field.
    pub fn terms_of(&self, document: u32, budget: &mut Budget) -> Result<HashSet<u32>, Error> {
        const NODE_NS: usize = 20;
        let contents = &self.view.contents;
        let mut nodes = vec![&self.tree];
        let mut found = HashSet::new();
        while let Some(node) = nodes.pop() {
            budget.spend(1, NODE_NS)?;
            match &node.kind {
                _ if !node.documents.contains(document) => {}
                MatchedKind::And(children) | MatchedKind::Or(children) => nodes.extend(children),
                MatchedKind::Words(terms) => {
                    budget.spend(1, contents.tokens_ns(document))?;
                    contents.tokens(document, |token| {
                        if terms.has(token) {
                            found.insert(token.term);
                        }
                    });
                }
                _ => {}
            }
        }
        Ok(found)
    }
}

impl Matched {
    fn any(&self, test: &dyn Fn(&MatchedKind) -> bool) -> bool {
        match &self.kind {
            MatchedKind::And(children) | MatchedKind::Or(children) => {
                test(&self.kind) || children.iter().any(|child| child.any(test))
            }
            kind => test(kind),
        }
    }

    fn add_terms(&self, all: &mut HashSet<(u32, Option<usize>)>) {
        match &self.kind {
            MatchedKind::Words(Terms { numbers, scope: None, .. }) => {
                all.extend(numbers.iter().map(|term| (*term, None)))
            }
            MatchedKind::Words(Terms { numbers, scope: Some(scope), .. }) => {
                for field in &scope.fields {
                    all.extend(numbers.iter().map(|term| (*term, Some(*field))));
                }
            }
            MatchedKind::And(children) | MatchedKind::Or(children) => {
                children.iter().for_each(|child| child.add_terms(all));
            }
            _ => {}
        }
    }

    /// Returns a bit for each of its terms, by their numbers modulo 64.
    fn term_bits(&self) -> u64 {
        match &self.kind {
            MatchedKind::Words(terms) => {
                terms.numbers.iter().fold(0, |bits, term| bits | 1 << (term % u64::BITS))
            }
            MatchedKind::And(children) | MatchedKind::Or(children) => {
                children.iter().fold(0, |bits, child| bits | child.term_bits())
            }
            _ => 0,
        }
    }

    fn has(&self, token: Token) -> bool {
        if let MatchedKind::Words(terms) = &self.kind {
            return terms.has(token);
        }
        let terms = self.terms.get_or_init(|| {
            let mut all = HashSet::new();
            self.add_terms(&mut all);
            all
        });
        [None, Some(token.field)].into_iter().any(|field| terms.contains(&(token.term, field)))
    }
}
