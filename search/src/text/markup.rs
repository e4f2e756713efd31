//! HIGHLIGHT and SUMMARIZE: marks the matching words of a text, and cuts it down to them.

use std::ops::Range;

use super::words;

/// The texts before and after each match.
pub type Tags = [Vec<u8>; 2];

/// The options of SUMMARIZE. A text without a match is cut down to its first fragment.
pub struct Summary {
    /// The most fragments that are returned.
    pub fragments: usize,
    /// The number of words in a fragment.
    pub len: usize,
    /// It follows each fragment, including the last, unless the text has no match.
    pub separator: Vec<u8>,
}

struct Word {
    is_match: bool,
    /// Its bytes in the text.
    range: Range<usize>,
}

/// Applies the options to `text`. `is_match` is called with each word as it is written there.
pub fn apply(
    text: &[u8],
    tags: Option<&Tags>,
    summary: Option<&Summary>,
    is_match: impl Fn(&[u8]) -> bool,
) -> Vec<u8> {
    let words: Vec<_> =
        words(text).map(|range| Word { is_match: is_match(&text[range.clone()]), range }).collect();
    let mut out = Vec::new();
    let Some(summary) = summary else {
        write(&mut out, text, 0..text.len(), &words, tags);
        return out;
    };
    let len = summary.len.max(1);
    let mut rest = &words[..];
    let has_match = words.iter().any(|word| word.is_match);
    let fragments = if has_match { summary.fragments } else { 1 };
    for _ in 0..fragments {
        let Some(first) = rest.iter().position(|word| word.is_match || !has_match) else { break };
        let start = first.saturating_sub(len / 2);
        let fragment = &rest[start..rest.len().min(start.saturating_add(len))];
        let range = fragment[0].range.start..fragment[fragment.len() - 1].range.end;
        write(&mut out, text, range, fragment, tags);
        if has_match {
            out.extend_from_slice(&summary.separator);
        }
        rest = &rest[start + fragment.len()..];
    }
    out
}

/// Writes `range` of the text, which contains `words`.
fn write(
    out: &mut Vec<u8>,
    text: &[u8],
    mut range: Range<usize>,
    words: &[Word],
    tags: Option<&Tags>,
) {
    if let Some([open, close]) = tags {
        for Word { range: word, .. } in words.iter().filter(|word| word.is_match) {
            out.extend([&text[range.start..word.start], open, &text[word.clone()], close].concat());
            range.start = word.end;
        }
    }
    out.extend_from_slice(&text[range]);
}
