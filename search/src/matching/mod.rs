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
use crate::contents::dictionary::Documents;
use crate::contents::entries::Token;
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
    /// Their numbers in ascending order, each with the number of documents that have it.
    list: Vec<(u32, u64)>,
    scope: Scope,
    /// Whether they match a pattern. Only one of those counts for a document's score.
    are_alternatives: bool,
}

impl Terms {
    #[inline]
    fn position(&self, term: u32) -> Option<usize> {
        match self.list.len() {
            ..=4 => self.list.iter().position(|it| it.0 == term),
            _ => self.list.binary_search_by_key(&term, |it| it.0).ok(),
        }
    }

    #[inline]
    fn has(&self, token: Token) -> bool {
        self.position(token.term).is_some() && self.is_in_scope(token)
    }

    #[inline]
    fn is_in_scope(&self, token: Token) -> bool {
        self.scope.as_ref().is_none_or(|it| it.contains(&token.field))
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

    pub fn run(&self, view: &View, budget: &mut Budget) -> Result<Matches, Error> {
        let contents = &*view.contents;
        budget.spend(self.keys.as_ref().map_or(0, Vec::len), 300)?;
        let given = self
            .keys
            .as_ref()
            .map(|keys| keys.iter().filter_map(|key| contents.find(key)).collect());
        let within = given
            .map(|given: RoaringBitmap| Arc::new(given & &**view.all()))
            .or(view.visible.clone());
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
    /// Returns the terms of the words that make a document match, in any field.
    pub fn terms_of(&self, document: u32, budget: &mut Budget) -> Result<HashSet<u32>, Error> {
        let (mut nodes, mut found) = (vec![&self.tree], HashSet::new());
        while let Some(node) = nodes.pop() {
            budget.spend(1, 20)?;
            match &node.kind {
                _ if !node.documents.contains(document) => {}
                MatchedKind::And(children) | MatchedKind::Or(children) => nodes.extend(children),
                MatchedKind::Words(terms) => {
                    budget.spend(1, self.view.contents.tokens_ns(document))?;
                    self.view
                        .contents
                        .tokens(document, |it| found.extend(terms.has(it).then_some(it.term)));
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
            MatchedKind::Words(Terms { list, scope: None, .. }) => {
                all.extend(list.iter().map(|it| (it.0, None)))
            }
            MatchedKind::Words(Terms { list, scope: Some(fields), .. }) => {
                fields
                    .iter()
                    .for_each(|field| all.extend(list.iter().map(|it| (it.0, Some(*field)))));
            }
            MatchedKind::And(children) | MatchedKind::Or(children) => {
                children.iter().for_each(|child| child.add_terms(all));
            }
            _ => {}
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
