//! The patterns that select words or tags from an index.

use ringfort_resp::error::Error;
use ringfort_resp::text::glob::{self, Case};

use crate::budget::Budget;

/// A comparison with a higher estimate checks the query's limits as it proceeds.
const UNCHECKED_NS_MAX: usize = 1_000_000;

/// The bytes that `memcmp` compares in a nanosecond.
const COMPARED_PER_NS: usize = 16;

#[derive(Clone, Debug, PartialEq)]
pub enum Pattern {
    Exact(Vec<u8>),
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    /// With `*`, `?` and backslash escapes.
    Wildcard(Vec<u8>),
    /// A word and the greatest Levenshtein distance from it.
    Fuzzy(Vec<u8>, usize),
}

impl Pattern {
    /// Returns the pattern for `text` with an optional `*` before and after it.
    pub fn affix(has_star_before: bool, text: Vec<u8>, has_star_after: bool) -> Pattern {
        match (has_star_before, has_star_after) {
            (false, false) => Pattern::Exact(text),
            (false, true) => Pattern::Prefix(text),
            (true, false) => Pattern::Suffix(text),
            (true, true) => Pattern::Infix(text),
        }
    }

    /// Returns the pattern without its stars or percent signs.
    pub fn text(&self) -> &[u8] {
        let (Pattern::Exact(text)
        | Pattern::Prefix(text)
        | Pattern::Suffix(text)
        | Pattern::Infix(text)
        | Pattern::Wildcard(text)
        | Pattern::Fuzzy(text, _)) = self;
        text
    }

    /// Returns the start that all matches share.
    pub fn start(&self) -> &[u8] {
        match self {
            Pattern::Exact(text) | Pattern::Prefix(text) => text,
            Pattern::Wildcard(text) => text.split(|it| b"*?\\".contains(it)).next().unwrap_or(b""),
            _ => b"",
        }
    }

    /// Estimates the time of [`Pattern::matches`].
    #[inline]
    fn cost_ns(&self, term: &[u8]) -> usize {
        const CALL_NS: usize = 15;
        match self {
            Pattern::Exact(_) | Pattern::Prefix(_) | Pattern::Suffix(_) => {
                CALL_NS + self.text().len().min(term.len()) / COMPARED_PER_NS
            }
            Pattern::Infix(text) => CALL_NS + term.len() * text.len().div_ceil(COMPARED_PER_NS),
            _ => CALL_NS + self.text().len() + term.len() * self.text().len().min(term.len() + 16),
        }
    }

    /// Like [`Pattern::matches`], but charges `budget`. A tag can be so long that one comparison
    /// outlasts the query's timeout.
    #[inline]
    pub fn matches_within(&self, term: &[u8], budget: &mut Budget) -> Result<bool, Error> {
        let cost_ns = self.cost_ns(term);
        budget.spend(1, cost_ns)?;
        if cost_ns <= UNCHECKED_NS_MAX {
            return Ok(self.matches(term));
        }
        self.matches_in_steps(term, budget)
    }

    #[cold]
    fn matches_in_steps(&self, term: &[u8], budget: &mut Budget) -> Result<bool, Error> {
        match self {
            Pattern::Infix(text) if !text.is_empty() => {
                for part in term.windows(text.len()) {
                    if part[0] == text[0] {
                        budget.spend(1, text.len().div_ceil(COMPARED_PER_NS))?;
                        if part == text {
                            return Ok(true);
                        }
                    }
                }
                Ok(false)
            }
            Pattern::Wildcard(text) => {
                glob::try_matches(text, term, Case::Sensitive, || budget.spend(text.len(), 1))
            }
            // The others take one pass over the pattern, or compare only short words.
            _ => Ok(self.matches(term)),
        }
    }

    /// Compares the first or last bytes before the others, which spares most calls of `memcmp`.
    #[inline]
    pub fn matches(&self, term: &[u8]) -> bool {
        match self {
            Pattern::Exact(text) => term == text,
            Pattern::Prefix(text) => term.starts_with(text),
            Pattern::Suffix(text) | Pattern::Infix(text) if text.is_empty() => true,
            Pattern::Suffix(text) => term.last() == text.last() && term.ends_with(text),
            Pattern::Infix(text) => {
                term.windows(text.len()).any(|part| part[0] == text[0] && part == text)
            }
            Pattern::Wildcard(text) => glob::matches(text, term, Case::Sensitive),
            Pattern::Fuzzy(text, most) => distance(text, term, *most).is_some(),
        }
    }
}

/// Returns the Levenshtein distance in characters, if it is at most `most`.
fn distance(one: &[u8], other: &[u8], most: usize) -> Option<usize> {
    const BYTES_MAX: usize = 1024;
    if one.len().abs_diff(other.len()) > most * 4 || one.len() > BYTES_MAX {
        return (one == other).then_some(0);
    }
    let one = String::from_utf8_lossy(one);
    let other = String::from_utf8_lossy(other);
    let distance = strsim::levenshtein(&one, &other);
    if distance <= most { Some(distance) } else { None }
}
