//! Scores a query's matches, with the formulas of Redis 8.8.
//!
//! It scores a block of documents at once, one term at a time, from the postings. Only the older
//! scorers read the documents.

use ringfort_resp::error::Error;

use super::{Matched, MatchedKind, Matches, Terms, proximity};
use crate::budget::Budget;
use crate::contents::Contents;
use crate::contents::dictionary::Dictionary;
use crate::contents::postings::visit_common;
use crate::source::JsonStyle;
use crate::words::{choice, invalid, shown};

/// The most documents that are scored at once. Their sums fit in a CPU's cache.
pub const BLOCK_LEN: usize = 8192;

/// The parameters of BM25. Redis computes with the first in single precision.
const K1: f32 = 1.2;
const B: f64 = 0.75;

/// BM25STD.TANH divides a score by this first.
const TANH_STRETCH: f64 = 4.0;

/// The estimated times to score one posting, to begin with a term, and to read a payload.
const POSTING_NS: usize = 8;
const TERM_NS: usize = 100;
const PAYLOAD_NS: usize = 200;

/// Sorting a document's tokens takes about as long as this many passes over them.
const SORTING_PASSES: usize = 10;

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

/// The options that decide the scores.
#[derive(Clone, Default)]
pub struct Scoring {
    pub scorer: Scorer,
    /// What HAMMING compares each document's payload with.
    pub payload: Vec<u8>,
}

/// Computes the scores of one query.
pub struct Scores {
    scoring: Scoring,
    documents_len: f64,
    average_length: f64,
    divisor: f64,
}

/// Scores one term. Most documents have it once, and many have the same length, so those scores
/// are remembered.
struct TermScorer<'a> {
    scores: &'a Scores,
    idf: f64,
    /// By the document's length, or NaN until it is needed.
    of_single: [f64; 64],
}

impl<'a> TermScorer<'a> {
    fn new(scores: &'a Scores, idf: f64) -> TermScorer<'a> {
        TermScorer { scores, idf, of_single: [f64::NAN; 64] }
    }

    #[inline]
    fn score(&mut self, frequency: u32, length: u32) -> f64 {
        match self.of_single.get_mut(length as usize) {
            Some(known) if frequency == 1 => {
                if known.is_nan() {
                    *known = self.scores.term(self.idf, 1, length);
                }
                *known
            }
            _ => self.scores.term(self.idf, frequency, length),
        }
    }
}

impl Scorer {
    /// Parses the argument of SCORER.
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

impl Scores {
    /// For BM25STD.NORM, this scores all matches.
    pub fn new(scoring: &Scoring, matches: &Matches, budget: &mut Budget) -> Result<Scores, Error> {
        let contents = &matches.view.contents;
        let mut scores = Scores {
            scoring: scoring.clone(),
            documents_len: contents.all.len() as f64,
            average_length: contents.average_length(),
            divisor: 1.0,
        };
        if scoring.scorer == Scorer::Bm25StdNorm {
            let mut best = 0.0;
            for block in matches.blocks() {
                best = scores.of(matches, &block, budget)?.into_iter().fold(best, f64::max);
            }
            if best > 0.0 {
                scores.divisor = best;
            }
        }
        Ok(scores)
    }

    /// Whether all matches have the same score, so that the first ones are the best.
    pub fn are_equal(&self, matches: &Matches) -> bool {
        let depends_on_length =
            |kind: &MatchedKind| matches!(kind, MatchedKind::All | MatchedKind::Tags(..));
        let varies = |kind: &MatchedKind| match kind {
            MatchedKind::Words(_) | MatchedKind::Or(_) => true,
            MatchedKind::Tags(_, terms) => terms.numbers.len() > 1,
            _ => false,
        };
        let definition = &matches.view.contents.definition;
        self.scoring.scorer.is_standard()
            && definition.score_field.is_none()
            && definition.payload_field.is_none()
            && !matches.tree.any(&varies)
            && (self.average_length == 0.0 || !matches.tree.any(&depends_on_length))
    }

    /// Returns the scores of `documents`, which are matches in ascending order.
    pub fn of(
        &self,
        matches: &Matches,
        documents: &[u32],
        budget: &mut Budget,
    ) -> Result<Vec<f64>, Error> {
        let contents = &*matches.view.contents;
        let mut scores = self.sums(contents, &matches.tree, documents, budget)?;
        if self.scoring.scorer == Scorer::Bm25Std && contents.definition.score_field.is_none() {
            let document_score = f64::from(contents.definition.score);
            scores.iter_mut().for_each(|score| *score *= document_score);
            return Ok(scores);
        }
        for (score, document) in scores.iter_mut().zip(documents) {
            *score = self.finish(matches, *document, *score, budget)?;
        }
        Ok(scores)
    }

    /// Returns a document's score, from the `sum` of its terms' scores.
    fn finish(
        &self,
        matches: &Matches,
        document: u32,
        sum: f64,
        budget: &mut Budget,
    ) -> Result<f64, Error> {
        let contents = &matches.view.contents;
        let norm = contents.norm(document);
        let weighted = f64::from(norm.score) * sum;
        let divisor = match self.scoring.scorer {
            Scorer::Bm25Std | Scorer::Bm25StdNorm => return Ok(weighted / self.divisor),
            Scorer::Bm25StdTanh => return Ok((weighted / TANH_STRETCH).tanh()),
            Scorer::DisMax => return Ok(sum),
            Scorer::DocScore => return Ok(norm.score.into()),
            Scorer::Hamming => return self.hamming(matches, document, budget),
            Scorer::Bm25 => 1,
            Scorer::Tfidf => highest_frequency(contents, document, budget)?,
            Scorer::TfidfDocNorm => norm.length,
        };
        if divisor == 0 {
            return Ok(0.0);
        }
        Ok(weighted / f64::from(divisor) / distance_penalty(matches, document, budget)?)
    }

    fn hamming(&self, matches: &Matches, document: u32, budget: &mut Budget) -> Result<f64, Error> {
        let contents = &matches.view.contents;
        let Some(field) = &contents.definition.payload_field else { return Ok(0.0) };
        let payload = contents.reader(document, matches.view.now).value(field, JsonStyle::Text);
        let payload = payload.to_text();
        budget.spend(1, PAYLOAD_NS + payload.len())?;
        let wanted = &self.scoring.payload;
        if wanted.is_empty() || payload.len() != wanted.len() {
            return Ok(0.0);
        }
        let differences = payload.iter().zip(wanted).map(|(one, other)| one ^ other);
        let bits: u64 = differences.map(|byte| u64::from(byte.count_ones())).sum();
        Ok(1.0 / (bits + 1) as f64)
    }

    /// Returns what `node` adds to the score of each of `documents`, which all match it.
    fn sums(
        &self,
        contents: &Contents,
        node: &Matched,
        documents: &[u32],
        budget: &mut Budget,
    ) -> Result<Vec<f64>, Error> {
        budget.spend(1, TERM_NS + documents.len())?;
        let mut sums = vec![0.0; documents.len()];
        match &node.kind {
            MatchedKind::Range if !self.scoring.scorer.is_standard() => {
                sums.fill(self.term(1.0, 1, 0));
            }
            MatchedKind::Filter | MatchedKind::Range => {}
            MatchedKind::All => {
                budget.spend(documents.len(), POSTING_NS)?;
                let mut scorer = TermScorer::new(self, 1.0);
                for (sum, document) in sums.iter_mut().zip(documents) {
                    *sum = scorer.score(1, contents.norm(*document).length);
                }
            }
            MatchedKind::Words(terms) => {
                self.add_terms(contents, &contents.words, terms, documents, &mut sums, budget)?;
            }
            MatchedKind::Tags(field, terms) => {
                let tags = contents.tags(*field);
                self.add_terms(contents, tags, terms, documents, &mut sums, budget)?;
            }
            MatchedKind::And(children) => {
                for child in children {
                    let scores = self.sums(contents, child, documents, budget)?;
                    sums.iter_mut().zip(scores).for_each(|(sum, score)| *sum += score);
                }
            }
            MatchedKind::Or(children) => {
                for child in children {
                    self.add_alternative(contents, child, documents, &mut sums, budget)?;
                }
            }
        }
        sums.iter_mut().for_each(|sum| *sum *= node.weight);
        Ok(sums)
    }

    /// Adds the scores of one operand of a union to the `sums` of the documents that match it.
    fn add_alternative(
        &self,
        contents: &Contents,
        child: &Matched,
        documents: &[u32],
        sums: &mut [f64],
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let mut positions = Vec::new();
        visit_common(documents, &child.documents, |position| positions.push(position));
        budget.spend(positions.len(), POSTING_NS)?;
        let matching: Vec<_> = positions.iter().map(|position| documents[*position]).collect();
        let scores = self.sums(contents, child, &matching, budget)?;
        for (position, score) in positions.into_iter().zip(scores) {
            sums[position] = self.combined(sums[position], score);
        }
        Ok(())
    }

    fn add_terms(
        &self,
        contents: &Contents,
        dictionary: &Dictionary,
        terms: &Terms,
        documents: &[u32],
        sums: &mut [f64],
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let mut is_scored = vec![false; documents.len()];
        // In a loop of their own, the cache misses overlap.
        let lengths: Vec<_> =
            documents.iter().map(|number| contents.norm(*number).length).collect();
        for term in terms.alternatives.as_ref().unwrap_or(&terms.numbers) {
            let postings = &dictionary.term(*term).postings;
            let postings_len = postings.len();
            budget.spend(1, TERM_NS + POSTING_NS * documents.len().min(postings_len as usize))?;
            let mut scorer = TermScorer::new(self, self.idf(postings_len));
            postings.visit_among(documents, |position, occurrences| {
                let document = documents[position];
                if is_scored[position] || !terms.counts(contents, document, *term, occurrences) {
                    return;
                }
                is_scored[position] = terms.alternatives.is_some();
                let score = scorer.score(occurrences.frequency, lengths[position]);
                sums[position] = self.combined(sums[position], score);
            });
        }
        Ok(())
    }

    #[inline]
    fn combined(&self, sum: f64, score: f64) -> f64 {
        if self.scoring.scorer == Scorer::DisMax { sum.max(score) } else { sum + score }
    }

    /// Returns the inverse document frequency of a term that this many documents have.
    fn idf(&self, with_term: u64) -> f64 {
        let with_term = with_term as f64;
        match self.scoring.scorer {
            Scorer::Bm25 | Scorer::Tfidf | Scorer::TfidfDocNorm => {
                (1.0 + (self.documents_len + 1.0) / with_term).log2().floor()
            }
            _ => (1.0 + (self.documents_len - with_term + 0.5) / (with_term + 0.5)).ln(),
        }
    }

    /// Returns the score of one term in a document of this `length`.
    #[inline]
    fn term(&self, idf: f64, frequency: u32, length: u32) -> f64 {
        let frequency = f64::from(frequency);
        let average = self.average_length;
        let k1 = f64::from(K1);
        match self.scoring.scorer {
            Scorer::Bm25 => idf * frequency / (frequency + k1 * (0.5 + 0.5 * average)),
            Scorer::Tfidf | Scorer::TfidfDocNorm => idf * frequency,
            Scorer::DisMax => frequency,
            _ => {
                let relative_length = if average > 0.0 { f64::from(length) / average } else { 1.0 };
                let saturation = k1 * (1.0 - B + B * relative_length);
                idf * frequency * f64::from(K1 + 1.0) / (frequency + saturation)
            }
        }
    }
}

/// Returns the divisor with which the older scorers penalise words that are far apart.
fn distance_penalty(matches: &Matches, document: u32, budget: &mut Budget) -> Result<f64, Error> {
    let (MatchedKind::And(children) | MatchedKind::Or(children)) = &matches.tree.kind else {
        return Ok(1.0);
    };
    let contents = &matches.view.contents;
    budget.spend(2 * children.len(), contents.tokens_ns(document))?;
    let matched = children.iter().filter(|child| child.documents.contains(document));
    let mut positions = proximity::Positions::new(matched.collect());
    Ok(proximity::penalty(positions.of(contents, document)))
}

/// Returns the frequency of a document's most frequent term.
fn highest_frequency(
    contents: &Contents,
    document: u32,
    budget: &mut Budget,
) -> Result<u32, Error> {
    budget.spend(SORTING_PASSES, contents.tokens_ns(document))?;
    let mut tokens = Vec::new();
    contents.tokens(document, |token| tokens.push(token));
    tokens.sort_unstable_by_key(|token| token.term);
    let fields = &contents.definition.fields;
    let frequencies = tokens.chunk_by(|one, other| one.term == other.term).map(|same_term| {
        let each = same_term.iter().map(|token| fields[token.field].kind.frequency(token.is_stem));
        each.fold(0, u32::saturating_add)
    });
    Ok(frequencies.max().unwrap_or(0))
}
