//! The regular expressions of one command, each compiled once.
//!
//! Matching takes time in proportion to the text and to the pattern with its repetitions written
//! out, so the work is known in advance.

use std::collections::BTreeMap;

use regex_automata::meta::Regex;
use regex_automata::nfa::thompson::WhichCaptures;
use regex_syntax::hir::{Class, Hir, HirKind};
use ringfort_resp::error::{CommandResult, Error};

/// The work to parse one byte of a pattern, which may name a large Unicode class.
const PARSE_WORK: usize = 200;
/// The work to compile a byte of a literal, or a range of a class.
const COMPILE_WORK: usize = 50;

/// The work to add the other case to a range, which may span all of Unicode.
const FOLD_WORK: usize = 100_000;

/// The states that one unit of work advances by a byte of the text.
const STATES_PER_WORK: usize = 8;

/// A cache of compiled patterns. It evicts nothing, so the command's budget of work bounds it.
#[derive(Default)]
pub struct Regexes {
    /// `None` for an invalid pattern, which matches nothing, as in Redis.
    by_pattern: BTreeMap<Vec<u8>, Option<Compiled>>,
}

struct Compiled {
    regex: Regex,
    /// An estimate of the number of states of its automaton.
    states: usize,
}

impl Regexes {
    /// Whether `pattern` matches a part of `text`. It calls `spend` with the work before parsing,
    /// compiling and matching, and fails only if `spend` does.
    pub fn is_match(
        &mut self,
        pattern: &[u8],
        text: &[u8],
        mut spend: impl FnMut(usize) -> CommandResult,
    ) -> Result<bool, Error> {
        if !self.by_pattern.contains_key(pattern) {
            spend(PARSE_WORK * (1 + pattern.len()) + FOLD_WORK * wide_ranges_max(pattern))?;
            let parsed =
                str::from_utf8(pattern).ok().and_then(|source| regex_syntax::parse(source).ok());
            let ranges = |class: &Class| match class {
                Class::Unicode(class) => class.ranges().len(),
                Class::Bytes(class) => class.ranges().len(),
            };
            let compiled_size = parsed.as_ref().map_or(0, |hir| size(hir, &ranges));
            spend(compiled_size.saturating_mul(COMPILE_WORK))?;
            // With groups, a search would need memory for each of them in each state.
            let config = Regex::config().which_captures(WhichCaptures::Implicit);
            let compile = |hir: Hir| {
                let regex = Regex::builder().configure(config).build_from_hir(&hir).ok()?;
                let states = size(&hir, &|_| 1);
                Some(Compiled { regex, states })
            };
            self.by_pattern.insert(pattern.to_vec(), parsed.and_then(compile));
        }
        let Some(Compiled { regex, states }) = &self.by_pattern[pattern] else { return Ok(false) };
        spend((1 + text.len()).saturating_mul(1 + states / STATES_PER_WORK))?;
        Ok(regex.is_match(text))
    }
}

/// Returns an upper bound on the case-insensitive ranges that reach beyond ASCII.
fn wide_ranges_max(pattern: &[u8]) -> usize {
    let has_flags = pattern.windows(2).any(|pair| pair == b"(?") && pattern.contains(&b'i');
    let is_wide = |pair: &&[u8]| {
        matches!(pair, [b'-', b'\\' | 0x80..] | [b'\\', b'p' | b'P' | b'W' | b'S' | b'D'])
    };
    if has_flags { pattern.windows(2).filter(is_wide).count() } else { 0 }
}

fn size(pattern: &Hir, class_size: &impl Fn(&Class) -> usize) -> usize {
    let parts = pattern.kind().subs().iter().map(|part| size(part, class_size));
    let parts = parts.fold(1, usize::saturating_add);
    match pattern.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(class) => class_size(class),
        HirKind::Repetition(it) => parts.saturating_mul(it.max.unwrap_or(it.min).max(1) as usize),
        _ => parts,
    }
}
