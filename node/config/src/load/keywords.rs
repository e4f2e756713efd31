//! The words that can start a configuration line, and suggestions for misspelled ones.

use crate::Directive;
use crate::table::directives;

/// Obsolete directives that are accepted and ignored.
pub(super) const RETIRED: [&str; 3] =
    ["list-max-ziplist-entries", "list-max-ziplist-value", "lua-replicate-commands"];
/// Directives that abort startup because ignoring them would be unsafe, each with its minimum word
/// count and the error message.
pub(super) const GUARDS: [(&str, usize, &str); 2] = [
    (
        "loadmodule",
        2,
        "Cannot start with 'loadmodule': the built-in JSON, Bloom, search and time series take no \
         arguments",
    ),
    ("sentinel", 1, "Cannot start with 'sentinel' lines unless --sentinel is given"),
];

/// Whether `word` is a directive or keyword that can start a configuration line of a data node,
/// sentinel or proxy, ignoring case.
pub fn is_first_word(word: &[u8]) -> bool {
    first_words().any(|name| name.as_bytes().eq_ignore_ascii_case(word))
}

fn first_words() -> impl Iterator<Item = &'static str> {
    let keywords = ["include", "user", "rename-command", "backend"].into_iter().chain(RETIRED);
    directives().flat_map(Directive::names).chain(keywords).chain(GUARDS.map(|(name, ..)| name))
}

/// Returns the directive or keyword of which the lower-case `word` is probably a misspelling.
pub(super) fn intended_word(word: &[u8]) -> Option<&'static str> {
    const EDITS_MAX: usize = 3;
    let word = str::from_utf8(word).ok()?.replace('_', "-");
    // A short word is within a few edits of many unrelated names.
    let edits_max = (word.len() / 4).min(EDITS_MAX);
    let candidates = first_words().filter(|name| name.len().abs_diff(word.len()) <= edits_max);
    let ranked = candidates.map(|name| (strsim::osa_distance(name, &word), name));
    ranked.min().filter(|(edits, _)| *edits <= edits_max).map(|(_, name)| name)
}
