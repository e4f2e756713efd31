//! Compares definitions by their meaning.
//!
//! Client libraries and RDB files spell one index differently: in another case or order, or with
//! its default options. Options that only tune speed or memory do not count either.

use std::collections::BTreeSet;

use super::{Definition, Field, FieldKind};
use crate::text::DEFAULT_STOP_WORDS;

impl Definition {
    /// Whether both have the same documents and fields, however they are spelled.
    pub(crate) fn is_equivalent(&self, other: &Definition) -> bool {
        self.fields.len() == other.fields.len() && self.includes(other)
    }

    /// Whether this is equivalent to `other`, apart from further fields.
    pub(crate) fn includes(&self, other: &Definition) -> bool {
        let has_field = |field: &Field| self.fields.iter().any(|own| own.is_equivalent(field));
        self.is_same(other) || self.has_same_options(other) && other.fields.iter().all(has_field)
    }

    fn has_same_options(&self, other: &Definition) -> bool {
        self.key_type == other.key_type
            && self.covers_prefixes_of(other)
            && other.covers_prefixes_of(self)
            && self.filter_text() == other.filter_text()
            && self.language == other.language
            && self.language_field == other.language_field
            && self.stemmed_bytes_min == other.stemmed_bytes_min
            && self.has_own_punctuation == other.has_own_punctuation
            && self.score == other.score
            && self.score_field == other.score_field
            && self.payload_field == other.payload_field
            && self.all_stop_words() == other.all_stop_words()
    }

    fn covers_prefixes_of(&self, other: &Definition) -> bool {
        other.prefixes.iter().all(|prefix| self.prefixes.iter().any(|own| prefix.starts_with(own)))
    }

    /// Returns the FILTER without the spaces before its first and after its last string.
    fn filter_text(&self) -> Option<String> {
        const QUOTES: [char; 2] = ['"', '\''];
        let text = &self.filter.as_ref()?.text;
        let start = text.find(QUOTES).unwrap_or(text.len());
        let end = text.rfind(QUOTES).unwrap_or(text.len());
        let before = text[..start].replace(' ', "");
        let after = text[end..].replace(' ', "");
        Some(format!("{before}{}{after}", &text[start..end]))
    }

    fn all_stop_words(&self) -> BTreeSet<&[u8]> {
        match &self.stop_words {
            Some(words) => words.iter().map(Vec::as_slice).collect(),
            None => DEFAULT_STOP_WORDS.into_iter().map(str::as_bytes).collect(),
        }
    }
}

impl Field {
    fn is_equivalent(&self, other: &Field) -> bool {
        self.name == other.name
            && self.path == other.path
            && self.kind.is_equivalent(&other.kind)
            && self.is_indexed == other.is_indexed
            && self.indexes_empty == other.indexes_empty
            && self.indexes_missing == other.indexes_missing
            && self.is_sortable() == other.is_sortable()
            && self.is_folded == other.is_folded
    }
}

impl FieldKind {
    fn is_equivalent(&self, other: &FieldKind) -> bool {
        use FieldKind::{Tag, Text, Vector};
        match (self, other) {
            (Text { weight, .. }, Text { weight: other_weight, .. }) => {
                weight == other_weight
                    && self.is_stemmed() == other.is_stemmed()
                    && self.is_phonetic() == other.is_phonetic()
            }
            (
                Tag { separator, is_case_sensitive },
                Tag { separator: other_separator, is_case_sensitive: is_other_case_sensitive },
            ) => separator == other_separator && is_case_sensitive == is_other_case_sensitive,
            (Vector(own), Vector(options)) => {
                own.space == options.space && self.has_graph() == other.has_graph()
            }
            _ => self.name() == other.name(),
        }
    }
}
