//! Glob patterns, as used by KEYS, SCAN, PSUBSCRIBE and CONFIG GET.
//!
//! `*` matches any bytes and `?` any one byte. `[abc]`, `[a-c]` and `[^a]` match one byte in or
//! outside a class. `\` escapes the next byte. Edge cases (an unclosed class, a reversed range, an
//! empty text) match a running Redis 7. Matching takes at most pattern length × text length steps.

use std::convert::Infallible;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Case {
    Sensitive,
    /// In a glob pattern, ASCII letters match in either case.
    Insensitive,
}

/// Whether the glob `pattern` matches all of `text`. As in Redis, only the empty pattern matches an
/// empty text.
pub fn matches(pattern: &[u8], text: &[u8], case: Case) -> bool {
    let Ok(is_match) = try_matches(pattern, text, case, || Ok::<(), Infallible>(()));
    is_match
}

/// Like [`matches()`], but ends at an error of `before_retry`. That is called before each further
/// pass over the pattern.
#[inline]
pub fn try_matches<E>(
    pattern: &[u8],
    text: &[u8],
    case: Case,
    mut before_retry: impl FnMut() -> Result<(), E>,
) -> Result<bool, E> {
    if text.is_empty() {
        // As in Redis, even `*` does not match an empty text. Callers that need it to must check
        // first.
        return Ok(pattern.is_empty());
    }
    // Most patterns start with literal bytes, and most texts already differ there.
    let mut at = 0;
    while case == Case::Sensitive
        && let (Some(&literal), Some(&byte)) = (pattern.get(at), text.get(at))
        && !is_special(literal)
    {
        if literal != byte {
            return Ok(false);
        }
        at += 1;
    }
    let mut read = at;
    // The pattern offset after the last `*`, and the text offset at which the rest was last tried.
    // Every other element consumes exactly one byte, so backtracking to an earlier `*` cannot help.
    let mut retry: Option<(usize, usize)> = None;
    loop {
        if read == text.len() {
            return Ok(pattern[at..].iter().all(|&byte| byte == b'*'));
        }
        if pattern.get(at) == Some(&b'*') {
            while pattern.get(at) == Some(&b'*') {
                at += 1;
            }
            if at == pattern.len() {
                return Ok(true);
            }
            retry = Some((at, read));
        } else if let Some(next) = element(pattern, at, text[read], case) {
            at = next;
            read += 1;
        } else if let Some((rest, tried)) = retry {
            before_retry()?;
            at = rest;
            read = tried + 1;
            if case == Case::Sensitive && !is_special(pattern[at]) {
                read += text[read..].iter().take_while(|byte| **byte != pattern[at]).count();
            }
            retry = Some((rest, read));
        } else {
            return Ok(false);
        }
    }
}

#[inline]
fn is_special(byte: u8) -> bool {
    matches!(byte, b'*' | b'?' | b'[' | b'\\')
}

/// Whether the glob pattern is exactly `*`, which callers treat as "no filter".
pub fn is_everything(pattern: &[u8]) -> bool {
    pattern == b"*"
}

/// Matches `byte` against the glob pattern's element at offset `at`: a literal, an escape, `?` or a
/// character class. Returns the next element's offset on success.
fn element(pattern: &[u8], at: usize, byte: u8, case: Case) -> Option<usize> {
    match *pattern.get(at)? {
        b'?' => Some(at + 1),
        b'[' => {
            let (matched, next) = class(pattern, at + 1, byte, case);
            matched.then_some(next)
        }
        b'\\' if at + 1 < pattern.len() => equal(pattern[at + 1], byte, case).then_some(at + 2),
        literal => equal(literal, byte, case).then_some(at + 1),
    }
}

/// Matches `byte` against the character class whose contents start at `at`. Returns the result and
/// the offset after the class.
fn class(pattern: &[u8], mut at: usize, byte: u8, case: Case) -> (bool, usize) {
    let negated = pattern.get(at) == Some(&b'^');
    at += usize::from(negated);
    let mut found = false;
    loop {
        match pattern[at.min(pattern.len())..] {
            // An unclosed class ends with the pattern.
            [] => return (found != negated, at),
            [b'\\', literal, ..] => {
                found |= literal == byte;
                at += 2;
            }
            [b']', ..] => return (found != negated, at + 1),
            [start, b'-', end, ..] => {
                found |= in_range(start, end, byte, case);
                at += 3;
            }
            [literal, ..] => {
                found |= equal(literal, byte, case);
                at += 1;
            }
        }
    }
}

/// Whether `byte` is in the inclusive range from `start` to `end` of a glob character class. Bytes
/// compare as signed characters, and the range may be reversed.
fn in_range(start: u8, end: u8, byte: u8, case: Case) -> bool {
    let (start, end) = if start as i8 > end as i8 { (end, start) } else { (start, end) };
    let fold = |byte: u8| match case {
        Case::Sensitive => byte as i8,
        Case::Insensitive => byte.to_ascii_lowercase() as i8,
    };
    (fold(start)..=fold(end)).contains(&fold(byte))
}

fn equal(a: u8, b: u8, case: Case) -> bool {
    match case {
        Case::Sensitive => a == b,
        Case::Insensitive => a.eq_ignore_ascii_case(&b),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[track_caller]
    fn check(pattern: &str, text: &str, expected: bool) {
        let found = matches(pattern.as_bytes(), text.as_bytes(), Case::Sensitive);
        assert_eq!(found, expected, "{pattern} against {text}");
    }

    #[test]
    fn wildcards_classes_and_escapes_match() {
        check("h?llo", "hello", true);
        check("h?llo", "hllo", false);
        check("h*llo", "heeeello", true);
        check("h*llo", "hllo", true);
        check("h[ae]llo", "hallo", true);
        check("h[ae]llo", "hillo", false);
        check("h[^e]llo", "hallo", true);
        check("h[^e]llo", "hello", false);
        check("h[a-c]llo", "hbllo", true);
        check("h[c-a]llo", "hbllo", true);
        check("h[a-c]llo", "hdllo", false);
        check("a\\*b", "a*b", true);
        check("a\\*b", "axb", false);
        check("[\\]]", "]", true);
        check("*", "x", true);
        check("***", "x", true);
        check("a**", "a", true);
        check("", "", true);
        check("", "a", false);
        check("a", "", false);
    }

    #[test]
    fn edge_cases_match_redis() {
        check("*", "", false);
        check("[abc", "a", true);
        check("[", "a", false);
        check("[^", "a", true);
        check("[]a", "a", false);
        check("[a-]", "a", true);
        check("[a-]]", "b", false);
        check("\\", "\\", true);
        check("a\\", "a\\", true);
    }

    #[test]
    fn case_insensitive_mode_ignores_ascii_case() {
        let check = |pattern: &str, text: &str, expected| {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes(), Case::Insensitive), expected);
        };
        check("HeL*", "hELLO", true);
        check("[A-C]x", "bX", true);
        check("[xyZ]", "z", true);
        // An escaped byte in a class is case-sensitive.
        check("[\\Z]", "z", false);
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        let text = "a".repeat(20_000);
        check(&("a*".repeat(40) + "b"), &text, false);
        check(&("*a".repeat(40) + "*"), &text, true);
    }

    /// Whether the glob `pattern` matches `text`, by naive backtracking, as a reference for tests.
    fn model(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|skip| model(rest, &text[skip..])),
            (_, []) => false,
            ([b'?', rest @ ..], [_, text @ ..]) => model(rest, text),
            ([b'[', inside @ ..], [byte, text @ ..]) => {
                let (negated, mut inside) = match inside {
                    [b'^', inside @ ..] => (true, inside),
                    _ => (false, inside),
                };
                let mut members = Vec::new();
                loop {
                    match inside {
                        [] => break,
                        [b']', rest @ ..] => {
                            inside = rest;
                            break;
                        }
                        [b'\\', literal, rest @ ..] => {
                            members.push(*literal);
                            inside = rest;
                        }
                        [start, b'-', end, rest @ ..] => {
                            members.extend((*start.min(end))..=(*start.max(end)));
                            inside = rest;
                        }
                        [literal, rest @ ..] => {
                            members.push(*literal);
                            inside = rest;
                        }
                    }
                }
                members.contains(byte) != negated && model(inside, text)
            }
            ([b'\\', literal, rest @ ..], [byte, text @ ..]) => {
                literal == byte && model(rest, text)
            }
            ([literal, rest @ ..], [byte, text @ ..]) => literal == byte && model(rest, text),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]
        #[test]
        fn the_matcher_agrees_with_the_plain_model(
            pattern in "[abc*?\\[\\]^\\\\-]{0,9}",
            text in "[abc\\]^*-]{1,7}",
        ) {
            prop_assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes(), Case::Sensitive),
                model(pattern.as_bytes(), text.as_bytes())
            );
        }

        #[test]
        fn arbitrary_patterns_never_panic(
            pattern in prop::collection::vec(any::<u8>(), 0..20),
            text in prop::collection::vec(any::<u8>(), 0..20),
        ) {
            matches(&pattern, &text, Case::Insensitive);
        }
    }
}
