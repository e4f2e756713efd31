//! Splits texts into words and tags, in the same way for documents and queries.

pub mod fuzzy;
mod language;
pub mod markup;
pub mod pattern;

use std::ops::Range;

use ringfort_collections::geo::Position;
use ringfort_resp::text::number::parse_double;

pub use language::{Language, sound};

/// A stem is indexed as a word with this prefix, which no other word has unless it is escaped.
pub const STEM_PREFIX: u8 = b'+';

/// Shorter words of a document are not stemmed.
pub const STEMMED_BYTES_MIN: usize = 4;

/// The words that an index without STOPWORDS leaves out. They are sorted, for binary search.
pub const DEFAULT_STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

/// Whether `byte` is part of a word without an escape. All bytes beyond ASCII are.
pub fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Whether a character of a [word](words) separates the clauses of a Chinese text. An ASCII
/// character does not, because it is in a word only if it is a letter, a digit, `_` or escaped.
pub fn is_chinese_punctuation(character: char) -> bool {
    !character.is_ascii() && !character.is_alphanumeric() && !character.is_whitespace()
}

/// Whether `word` has [such a character](is_chinese_punctuation) between two others.
pub fn has_inner_punctuation(word: &[u8]) -> bool {
    let word = String::from_utf8_lossy(word);
    word.trim_matches(is_chinese_punctuation).contains(is_chinese_punctuation)
}

/// Returns the length of the word at the start of `text`. A backslash makes any byte part of it.
pub fn word_len(text: &[u8]) -> usize {
    let mut len = 0;
    loop {
        len += match text[len..] {
            [b'\\', _, ..] => 2,
            [byte, ..] if is_word_byte(byte) => 1,
            _ => return len,
        };
    }
}

/// Iterates over the ranges of the words in `text`.
pub fn words(text: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let start =
            (end..text.len()).find(|at| word_len(&text[*at..text.len().min(at + 2)]) > 0)?;
        end = start + word_len(&text[start..]);
        Some(start..end)
    })
}

/// Removes each backslash, and keeps the byte after it. A backslash at the very end is kept.
pub fn unescaped(text: &[u8]) -> Vec<u8> {
    let mut bytes = text.iter().copied();
    let mut out = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        out.push(if byte == b'\\' { bytes.next().unwrap_or(byte) } else { byte });
    }
    out
}

/// Converts UTF-8 to Unicode's lower case. In any other text, only ASCII letters change.
pub fn lower_case(mut text: Vec<u8>) -> Vec<u8> {
    match str::from_utf8(&text) {
        Ok(unicode) if !text.is_ascii() => {
            unicode.chars().flat_map(char::to_lowercase).collect::<String>().into_bytes()
        }
        _ => {
            text.make_ascii_lowercase();
            text
        }
    }
}

/// Returns a word in the form in which it is indexed.
pub fn normalized(word: &[u8]) -> Vec<u8> {
    lower_case(unescaped(word))
}

/// Returns a tag in the form in which it is indexed.
pub fn normalized_tag(tag: &[u8], is_case_sensitive: bool) -> Vec<u8> {
    let tag = tag.to_vec();
    if is_case_sensitive { tag } else { lower_case(tag) }
}

/// Parses a longitude and a latitude, with a comma or a space between them.
pub fn parse_position(text: &[u8]) -> Option<Position> {
    let mut parts =
        text.splitn(2, |byte| b", ".contains(byte)).map(|part| parse_double(part.trim_ascii()));
    let longitude = parts.next()??;
    let latitude = parts.next()??;
    let position = Position { longitude, latitude };
    if position.is_valid() { Some(position) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_splits_words_unless_it_is_escaped() {
        let text = "Grüße, a\\-b\nx_1 (ÄÖ).\\".as_bytes();
        let found: Vec<_> = words(text).map(|range| normalized(&text[range])).collect();
        assert_eq!(found, ["grüße", "a-b", "x_1", "äö"].map(str::as_bytes));
    }
}
