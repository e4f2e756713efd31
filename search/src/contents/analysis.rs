//! Extracts the words, tags, numbers and vectors of a document. That needs no access to the index,
//! so several threads can do it.

use ringfort_collections::cow::SharedSlice;
use ringfort_json::read::{Kind, Node};
use ringfort_resp::text::number::parse_double;
use ringfort_vectors::Space;

use super::entries::{number_key, number_of};
use crate::schema::{Definition, Field, FieldKind};
use crate::source::{JsonStyle, Reader};
use crate::text::{self, Language};
use crate::value::{Row, Value};
use crate::words::shown;

/// Everything that an index stores for one document, before its terms have numbers.
#[derive(Default)]
pub struct Analysis {
    /// The values of each field that has any, in the order of the schema.
    pub values: Vec<(usize, Values)>,
    /// The value of each field that [has a column](Field::has_column).
    pub columns: Vec<(usize, Value)>,
    /// The number of words, weighted by their fields.
    pub length: u32,
    /// Whether the texts are those of the earlier version. `values` and `length` then lack them.
    pub keeps_words: bool,
    /// From the document's SCORE_FIELD, or else the index's SCORE.
    pub score: f32,
}

/// Values of one field. A JSON field with several values can have several of these.
pub enum Values {
    /// The field has INDEXMISSING, and the document lacks it.
    Missing,
    /// One text's terms.
    Words(Vec<Word>),
    Tags(Vec<Vec<u8>>),
    /// Keys of numbers, or geohashes.
    Numbers(Vec<u64>),
    Vectors(Vec<SharedSlice>),
}

/// A term of a text. A stem follows its word.
pub struct Word {
    pub text: Vec<u8>,
    pub is_stem: bool,
    /// Only a Chinese text records this.
    pub follows_punctuation: bool,
}

/// Why a document cannot be indexed.
pub type Failure = String;

/// Returns `None` if the index's filter excludes the document. Fails if a value does not suit its
/// field's type, or if a field's JSON path takes too much work.
///
/// `earlier` is the version whose words the index has. Most writes, such as those of a counter or a
/// TTL, change no text, and words are by far the most work.
pub fn analyze(
    definition: &Definition,
    key: &[u8],
    reader: Reader,
    earlier: Option<Reader>,
) -> Result<Option<Analysis>, Failure> {
    let property = |name: &str| match name {
        "__key" => Value::text(key),
        _ => reader.value(definition.path_of(name), JsonStyle::Typed),
    };
    if let Some(filter) = &definition.filter {
        let row = Row::of(filter.properties.iter().map(|name| property(name)).collect());
        if !filter.expression.evaluate(&row).is_ok_and(|value| value.is_true()) {
            return Ok(None);
        }
    }
    let score = definition.score_field.as_deref().and_then(|name| property(name).to_number());
    let language = definition
        .language_field
        .as_deref()
        .and_then(|name| Language::named(&property(name).to_text()));
    let analysis = Analysis {
        score: score.map_or(definition.score, |score| score as f32),
        keeps_words: earlier.is_some_and(|earlier| has_same_texts(definition, reader, earlier)),
        ..Analysis::default()
    };
    let mut analyzer =
        Analyzer { definition, language: language.unwrap_or(definition.language), analysis };
    for (number, field) in definition.fields.iter().enumerate() {
        if !field.is_indexed {
            continue;
        }
        let is_present = match reader.matches(&field.path).map_err(|error| error.0.into_owned())? {
            Some(matches) => {
                analyzer.add_json(number, field, &matches).map(|()| !matches.is_empty())
            }
            None => analyzer.add_hash_field(number, field, reader),
        };
        if !is_present? && field.indexes_missing {
            analyzer.analysis.values.push((number, Values::Missing));
        }
    }
    let mut analysis = analyzer.analysis;
    for (number, field) in definition.fields.iter().enumerate() {
        if field.has_column() {
            let value = column_value(&analysis, number, field, reader);
            analysis.columns.push((number, value));
        }
    }
    Ok(Some(analysis))
}

fn has_same_texts(definition: &Definition, reader: Reader, earlier: Reader) -> bool {
    let texts = definition.fields.iter().filter(|field| field.is_indexed && field.kind.is_text());
    let language = definition.language_field.as_deref().map(|name| definition.path_of(name));
    let mut paths = texts.map(|field| field.path.as_str()).chain(language);
    paths.all(|path| reader.has_same(earlier, path))
}

/// Returns the value by which a document is sorted: the first, if the field has several.
fn column_value(analysis: &Analysis, number: usize, field: &Field, reader: Reader) -> Value {
    let stored = || reader.value(&field.path, JsonStyle::Item);
    if !matches!(field.kind, FieldKind::Numeric) {
        return match stored() {
            Value::Text(text) if field.is_folded => Value::text(text::lower_case(text.to_vec())),
            other => other,
        };
    }
    if !field.is_indexed {
        return stored().to_number().map_or(Value::Missing, Value::Number);
    }
    // The values are in the order of their fields.
    let first = analysis.values.partition_point(|(other, _)| *other < number);
    match analysis.values.get(first) {
        Some((other, Values::Numbers(keys))) if *other == number => {
            Value::Number(number_of(keys[0]))
        }
        _ => Value::Missing,
    }
}

struct Analyzer<'a> {
    definition: &'a Definition,
    language: Language,
    analysis: Analysis,
}

impl Analyzer<'_> {
    fn add_hash_field(
        &mut self,
        number: usize,
        field: &Field,
        reader: Reader,
    ) -> Result<bool, Failure> {
        let FieldKind::Vector(options) = &field.kind else {
            let added = reader.field(&field.path, |bytes| self.add_text(number, field, bytes));
            return Ok(added.transpose()?.is_some());
        };
        let Some(vector) = reader.shared_field(&field.path) else { return Ok(false) };
        let bytes = vector.len();
        let expected = options.space.vector_bytes();
        if bytes != expected {
            return Err(format!(
                "Could not add vector with blob size {bytes} (expected size {expected})"
            ));
        }
        self.analysis.values.push((number, Values::Vectors(vec![vector])));
        Ok(true)
    }

    fn add_json(&mut self, number: usize, field: &Field, matches: &[Node]) -> Result<(), Failure> {
        let wrong_type =
            || format!("Invalid JSON type for the {} field `{}`", field.kind.name(), field.name);
        if let FieldKind::Vector(options) = &field.kind {
            let vectors = matches
                .iter()
                .filter(|node| node.kind() != Kind::Null)
                .map(|node| json_vector(options.space, *node));
            let vectors = vectors.collect::<Option<_>>().ok_or_else(wrong_type)?;
            self.analysis.values.push((number, Values::Vectors(vectors)));
            return Ok(());
        }
        let items: Vec<_> = match matches {
            [only] if only.is_array() => only.items().map(|item| item.value).collect(),
            _ => matches.to_vec(),
        };
        for item in items {
            match (item.kind(), &field.kind) {
                (Kind::Null, _) => {}
                (Kind::Number(value), FieldKind::Numeric) => {
                    let key = number_key(value.to_float());
                    self.analysis.values.push((number, Values::Numbers(vec![key])));
                }
                (Kind::String(_), FieldKind::Numeric) => return Err(wrong_type()),
                (Kind::String(text), _) => self.add_text(number, field, text)?,
                (Kind::Boolean(value), FieldKind::Tag { .. }) => {
                    self.add_text(number, field, value.to_string().as_bytes())?
                }
                _ => return Err(wrong_type()),
            }
        }
        Ok(())
    }

    fn add_text(&mut self, number: usize, field: &Field, text: &[u8]) -> Result<(), Failure> {
        let values = match field.kind {
            FieldKind::Text { .. } if self.analysis.keeps_words => return Ok(()),
            FieldKind::Text { is_stemmed, .. } => {
                Values::Words(self.words(field, text, is_stemmed))
            }
            FieldKind::Tag { separator, is_case_sensitive } => {
                let tags = text.split(|byte| Some(*byte) == separator);
                let tags = tags.map(|tag| if separator.is_some() { tag.trim_ascii() } else { tag });
                let tags = tags.filter(|tag| field.indexes_empty || !tag.is_empty());
                Values::Tags(tags.map(|tag| text::normalized_tag(tag, is_case_sensitive)).collect())
            }
            FieldKind::Numeric => {
                let value = parse_double(text)
                    .ok_or_else(|| format!("Invalid numeric value: '{}'", shown(text)))?;
                Values::Numbers(vec![number_key(value)])
            }
            FieldKind::Geo => {
                let position = text::parse_position(text).ok_or("Invalid geo string")?;
                Values::Numbers(vec![position.to_score()])
            }
            FieldKind::Vector(_) | FieldKind::Shape => return Ok(()),
        };
        self.analysis.values.push((number, values));
        Ok(())
    }

    fn words(&mut self, field: &Field, text: &[u8], is_stemmed: bool) -> Vec<Word> {
        let mut found = Vec::new();
        if text.is_empty() && field.indexes_empty {
            self.add_word(field, Vec::new(), is_stemmed, &mut found);
        }
        if self.language.is_chinese() {
            self.add_chinese_terms(field, text, &mut found);
            return found;
        }
        for range in text::words(text) {
            self.add_word(field, text::normalized(&text[range]), is_stemmed, &mut found);
        }
        found
    }

    /// A query's word is a phrase of characters, which would also match the end of one clause and
    /// the start of the next. So the first term after punctuation is marked. Spaces do not count,
    /// because they also occur inside words, such as at line breaks.
    fn add_chinese_terms(&mut self, field: &Field, text: &[u8], found: &mut Vec<Word>) {
        let mut follows_punctuation = false;
        let mut previous_end = 0;
        for range in text::words(text) {
            follows_punctuation |= !text[previous_end..range.start].trim_ascii().is_empty();
            previous_end = range.end;
            let word = text::normalized(&text[range]);
            let word = String::from_utf8_lossy(&word);
            for (number, clause) in word.split(text::is_chinese_punctuation).enumerate() {
                follows_punctuation |= number > 0;
                if clause.is_empty() {
                    continue;
                }
                let first = found.len();
                for term in self.language.terms(clause.as_bytes().to_vec()) {
                    // Chinese has no stemmer.
                    self.add_word(field, term, false, found);
                }
                if let Some(term) = found.get_mut(first) {
                    term.follows_punctuation = std::mem::take(&mut follows_punctuation);
                }
            }
        }
    }

    fn add_word(&mut self, field: &Field, word: Vec<u8>, is_stemmed: bool, found: &mut Vec<Word>) {
        if self.definition.is_stop_word(&word) {
            return;
        }
        let mut stem = None;
        if is_stemmed && word.len() >= self.definition.stemmed_bytes_min {
            stem = self.language.stem(&word).filter(|stem| stem[1..] != word);
        }
        let sound = if field.kind.is_phonetic() { text::sound(&word) } else { None };
        found.push(Word { text: word, is_stem: false, follows_punctuation: false });
        for text in stem.into_iter().chain(sound) {
            found.push(Word { text, is_stem: true, follows_punctuation: false });
        }
        self.analysis.length = self.analysis.length.saturating_add(field.kind.frequency(false));
    }
}

fn json_vector(space: Space, array: Node) -> Option<SharedSlice> {
    if !array.is_array() {
        return None;
    }
    let mut bytes = Vec::with_capacity(space.vector_bytes());
    for item in array.items() {
        let Kind::Number(number) = item.value.kind() else { return None };
        space.element.push(number.to_float(), &mut bytes);
    }
    if bytes.len() == space.vector_bytes() { Some(SharedSlice::copy_of(&bytes)) } else { None }
}
