//! Scores a query's matches, with the formulas of Redis 8.8.

use ringfort_resp::error::Error;

use super::{Matched, MatchedKind, Matches, Terms, proximity};
use crate::budget::Budget;
use crate::contents::dictionary::Dictionary;
use crate::source::JsonStyle;
use crate::words::{choice, invalid, shown};

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Scorer {
    #[default]
    Bm25Std,
    Bm25StdTanh,
    /// Divided by the best score on the shard.
    Bm25StdNorm,
    Bm25,
    Tfidf,
    TfidfDocNorm,
    DisMax,
    DocScore,
    Hamming,
}

/// Redis computes with this in single precision.
const K1: f32 = 1.2;
const B: f64 = 0.75;

impl Scorer {
    pub fn named(name: &[u8]) -> Result<Scorer, Error> {
        use Scorer::*;
        const NAMES: [(&str, Scorer); 9] = [
            ("BM25STD", Bm25Std),
            ("BM25STD.TANH", Bm25StdTanh),
            ("BM25STD.NORM", Bm25StdNorm),
            ("BM25", Bm25),
            ("TFIDF", Tfidf),
            ("TFIDF.DOCNORM", TfidfDocNorm),
            ("DISMAX", DisMax),
            ("DOCSCORE", DocScore),
            ("HAMMING", Hamming),
        ];
        choice(name, &NAMES).ok_or_else(|| invalid(format!("No such scorer {}", shown(name))))
    }

    fn is_standard(self) -> bool {
        matches!(self, Scorer::Bm25Std | Scorer::Bm25StdTanh | Scorer::Bm25StdNorm)
    }
}

/// The options that decide the scores.
#[derive(Clone, Default)]
pub struct Scoring {
    pub scorer: Scorer,
    /// What HAMMING compares each document's payload with.
    pub payload: Vec<u8>,
}

/// A term, its frequency in one field, and whether that field is in the node's scope.
type Occurrence = (usize, u32, bool);

/// Computes the scores of one query.
pub struct Scores {
    scoring: Scoring,
    documents: f64,
    average_length: f64,
    divisor: f64,
    /// The occurrences of one node's terms in a document.
    found: Vec<Occurrence>,
    /// Some numbers of documents with a term, each with its inverse document frequency.
    idfs: [(u64, f64); 16],
}

impl Scores {
    pub fn new(scoring: &Scoring, matches: &Matches, budget: &mut Budget) -> Result<Scores, Error> {
        let contents = &matches.view.contents;
        let (documents, average_length) = (contents.all.len() as f64, contents.average_length());
        let mut scores = Scores {
            scoring: scoring.clone(),
            documents,
            average_length,
            divisor: 1.0,
            found: Vec::new(),
            idfs: Default::default(),
        };
        if scoring.scorer == Scorer::Bm25StdNorm {
            let best = matches.documents.iter().try_fold(0.0, |best: f64, it| {
                scores.of(matches, it, budget).map(|it| it.max(best))
            })?;
            scores.divisor = if best > 0.0 { best } else { 1.0 };
        }
        Ok(scores)
    }

    /// Whether all matches have the same score, so that the first ones are the best.
    pub fn are_equal(&self, matches: &Matches) -> bool {
        let depends_on_length =
            |kind: &MatchedKind| matches!(kind, MatchedKind::All | MatchedKind::Tags(..));
        let varies = |kind: &MatchedKind| match kind {
            MatchedKind::Words(_) | MatchedKind::Or(_) => true,
            MatchedKind::Tags(_, terms) => terms.list.len() > 1,
            _ => false,
        };
        let definition = &matches.view.contents.definition;
        self.scoring.scorer.is_standard()
            && definition.score_field.is_none()
            && definition.payload_field.is_none()
            && !matches.tree.any(&varies)
            && (self.average_length == 0.0 || !matches.tree.any(&depends_on_length))
    }

    pub fn of(
        &mut self,
        matches: &Matches,
        document: u32,
        budget: &mut Budget,
    ) -> Result<f64, Error> {
        let contents = &matches.view.contents;
        let (stored, sum) =
            (contents.document(document), self.sum(matches, &matches.tree, document, budget)?);
        let weighted = f64::from(stored.score) * sum;
        if let MatchedKind::And(children) | MatchedKind::Or(children) = &matches.tree.kind
            && matches!(self.scoring.scorer, Scorer::Bm25 | Scorer::Tfidf | Scorer::TfidfDocNorm)
        {
            budget.spend(2 * children.len(), contents.tokens_ns(document))?;
        }
        let penalty = || match &matches.tree.kind {
            MatchedKind::And(children) | MatchedKind::Or(children) => {
                proximity::penalty(&proximity::positions(contents, children, document))
            }
            _ => 1.0,
        };
        let divided = |by: u32| if by == 0 { 0.0 } else { weighted / f64::from(by) / penalty() };
        Ok(match self.scoring.scorer {
            Scorer::Bm25Std | Scorer::Bm25StdNorm => weighted / self.divisor,
            Scorer::Bm25StdTanh => (weighted / 4.0).tanh(),
            Scorer::Bm25 => weighted / penalty(),
            Scorer::Tfidf => {
                budget.spend(10, contents.tokens_ns(document))?;
                self.found.clear();
                contents.tokens(document, |it| {
                    self.found.push((
                        it.term as usize,
                        contents.definition.fields[it.field].kind.frequency(it.is_stem),
                        true,
                    ));
                });
                self.found.sort_unstable();
                divided(frequencies(&self.found).map(|it| it.1).max().unwrap_or(0))
            }
            Scorer::TfidfDocNorm => divided(stored.length),
            Scorer::DisMax => sum,
            Scorer::DocScore => stored.score.into(),
            Scorer::Hamming => {
                let (field, wanted) =
                    (contents.definition.payload_field.as_ref(), &self.scoring.payload);
                let payload = field
                    .map(|it| {
                        contents.reader(document, matches.view.now).value(it, JsonStyle::Text)
                    })
                    .unwrap_or_default();
                let payload = payload.to_text();
                budget.spend(1, 200 + payload.len())?;
                let bits: u64 = payload
                    .iter()
                    .zip(wanted)
                    .map(|(one, other)| u64::from((one ^ other).count_ones()))
                    .sum();
                if wanted.is_empty() || payload.len() != wanted.len() {
                    0.0
                } else {
                    1.0 / (bits + 1) as f64
                }
            }
        })
    }

    fn sum(
        &mut self,
        matches: &Matches,
        node: &Matched,
        document: u32,
        budget: &mut Budget,
    ) -> Result<f64, Error> {
        let contents = &matches.view.contents;
        let (stored, takes_best) =
            (contents.document(document), self.scoring.scorer == Scorer::DisMax);
        let sum = match &node.kind {
            MatchedKind::Range if !self.scoring.scorer.is_standard() => self.term(1.0, 1, 0),
            MatchedKind::Filter | MatchedKind::Range => 0.0,
            MatchedKind::All => {
                budget.spend(1, 30)?;
                self.term(1.0, 1, stored.length)
            }
            MatchedKind::Words(terms) => {
                budget.spend(1, contents.tokens_ns(document))?;
                self.found.clear();
                contents.tokens(document, |token| {
                    if let Some(position) = terms.position(token.term) {
                        let kind = &contents.definition.fields[token.field].kind;
                        self.found.push((
                            position,
                            kind.frequency(token.is_stem),
                            terms.is_in_scope(token),
                        ));
                    }
                });
                self.terms(terms, &contents.words, stored.length, u32::MAX)
            }
            MatchedKind::Tags(field, terms) => {
                budget.spend(1, 50)?;
                self.found.clear();
                match terms.list.len() {
                    1 => self.found.push((0, 1, true)),
                    _ => self.found.extend(
                        stored
                            .entries
                            .words(*field)
                            .filter_map(|it| Some((terms.position(it)?, 1, true))),
                    ),
                }
                self.terms(terms, contents.tags(*field), stored.length, 1)
            }
            MatchedKind::And(children) | MatchedKind::Or(children) => {
                let (is_union, mut sum) = (matches!(node.kind, MatchedKind::Or(_)), 0.0f64);
                budget.spend(children.len(), 20)?;
                for child in
                    children.iter().filter(|child| !is_union || child.documents.contains(document))
                {
                    let score = self.sum(matches, child, document, budget)?;
                    sum = if is_union && takes_best { sum.max(score) } else { sum + score };
                }
                sum
            }
        };
        Ok(node.weight * sum)
    }

    /// Adds up the scores of the terms in `self.found`.
    fn terms(
        &mut self,
        terms: &Terms,
        dictionary: &Dictionary,
        length: u32,
        frequency_max: u32,
    ) -> f64 {
        let (mut found, mut sum) = (std::mem::take(&mut self.found), 0.0f64);
        found.sort_unstable();
        let text = |it: &(usize, u32)| &dictionary.term(terms.list[it.0].0).text;
        let first = terms.are_alternatives.then(|| frequencies(&found).min_by_key(text)).flatten();
        for (position, frequency) in
            frequencies(&found).filter(|it| first.is_none_or(|first| first == *it))
        {
            let idf = self.idf(terms.list[position].1);
            let score = self.term(idf, frequency.min(frequency_max), length);
            sum = if self.scoring.scorer == Scorer::DisMax { sum.max(score) } else { sum + score };
        }
        self.found = found;
        sum
    }

    fn idf(&mut self, with_term: u64) -> f64 {
        let known = &mut self.idfs[with_term as usize % 16];
        if known.0 != with_term {
            let (all, count) = (self.documents, with_term as f64);
            let idf = match self.scoring.scorer {
                Scorer::Bm25 | Scorer::Tfidf | Scorer::TfidfDocNorm => {
                    (1.0 + (all + 1.0) / count).log2().floor()
                }
                _ => (1.0 + (all - count + 0.5) / (count + 0.5)).ln(),
            };
            *known = (with_term, idf);
        }
        known.1
    }

    fn term(&self, idf: f64, frequency: u32, length: u32) -> f64 {
        let (frequency, average, k1) = (f64::from(frequency), self.average_length, f64::from(K1));
        match self.scoring.scorer {
            Scorer::Bm25 => idf * frequency / (frequency + k1 * (0.5 + 0.5 * average)),
            Scorer::Tfidf | Scorer::TfidfDocNorm => idf * frequency,
            Scorer::DisMax => frequency,
            _ => {
                let relative_length = if average > 0.0 { f64::from(length) / average } else { 1.0 };
                idf * frequency * f64::from(K1 + 1.0)
                    / (frequency + k1 * (1.0 - B + B * relative_length))
            }
        }
    }
}

/// Adds up the occurrences of each term in a sorted list. If one is in scope, all count.
fn frequencies(found: &[Occurrence]) -> impl Iterator<Item = (usize, u32)> {
    let groups =
        found.chunk_by(|one, other| one.0 == other.0).filter(|group| group.iter().any(|it| it.2));
    groups.map(|group| (group[0].0, group.iter().fold(0, |sum: u32, it| sum.saturating_add(it.1))))
}
