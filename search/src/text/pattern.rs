//! The patterns that select words or tags from an index.

use ringfort_resp::text::glob::{self, Case};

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
    pub fn cost_ns(&self, term: &[u8]) -> usize {
        const CALL_NS: usize = 15;
        match self {
            Pattern::Exact(_) | Pattern::Prefix(_) | Pattern::Suffix(_) => CALL_NS,
            Pattern::Infix(text) => CALL_NS + term.len() * text.len().div_ceil(16),
            _ => CALL_NS + self.text().len() + term.len() * self.text().len().min(term.len() + 16),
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
