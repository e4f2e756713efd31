//! Parses the arguments of FT.CREATE.

use std::collections::BTreeSet;

use ringfort_json::read::check_path;
use ringfort_resp::error::{Error, ErrorKind};

use super::{Definition, Field, FieldKind, KeyFilter, KeyType, VectorField};
use crate::pipeline::expression::Expression;
use crate::text::{Language, STEMMED_BYTES_MIN, lower_case};
use crate::words::{Words, invalid, is, shown, unknown_argument};

/// A document's entries have ten bits for the number of a field.
const FIELDS_MAX: usize = 1024;

/// The default of Valkey's PUNCTUATION.
const VALKEY_PUNCTUATION: &[u8] = br#",.<>{}[]"':;!@#$%^&*()-+=~/\|?"#;

impl Definition {
    /// Parses the arguments after the name. Also returns whether they have SKIPINITIALSCAN, which
    /// is not part of the definition.
    pub fn parse(name: &str, all: &[&[u8]]) -> Result<(Definition, bool), Error> {
        let mut definition = Definition {
            name: name.to_owned(),
            score: 1.0,
            stemmed_bytes_min: STEMMED_BYTES_MIN,
            ..Definition::default()
        };
        let mut words = Words::new(all);
        let mut skips_scan = false;
        while !words.accept("SCHEMA") {
            let before = words.rest();
            match words.keyword().ok_or_else(|| invalid("No schema found"))?.as_str() {
                "SKIPINITIALSCAN" => skips_scan = true,
                option => {
                    definition.parse_option(option, &mut words)?;
                    let taken = &before[..before.len() - words.rest().len()];
                    definition.words.extend(taken.iter().map(|word| word.to_vec()));
                }
            }
        }
        definition.words.push(b"SCHEMA".to_vec());
        definition.words.extend(words.rest().iter().map(|word| word.to_vec()));
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Box::default());
        }
        if words.is_empty() {
            return Err(invalid("Fields arguments are missing"));
        }
        while !words.is_empty() {
            let mut field = Field::parse(&mut words, definition.key_type)?;
            if let FieldKind::Text { is_stemmed, .. } = &mut field.kind {
                *is_stemmed &= !definition.stems_nothing;
            }
            if definition.field_named(field.name.as_bytes()).is_some() {
                let text = format!("Duplicate field in schema - {}", field.name);
                return Err(Error::text(text).with_kind(ErrorKind::State));
            }
            if definition.fields.len() == FIELDS_MAX {
                return Err(invalid(format!("Schema is limited to {FIELDS_MAX} fields")));
            }
            definition.fields.push(field);
        }
        Ok((definition, skips_scan))
    }

    /// Returns this definition with the further fields of an FT.ALTER.
    pub fn with_fields(&self, fields: &[&[u8]]) -> Result<Definition, Error> {
        // On their own, the words must not be read as options of the last existing field.
        Field::parse(&mut Words::new(fields), self.key_type)?;
        let words: Vec<_> =
            self.words.iter().map(Vec::as_slice).chain(fields.iter().copied()).collect();
        let (definition, _skips_scan) = Definition::parse(&self.name, &words)?;
        Ok(definition)
    }

    fn parse_option(&mut self, option: &str, words: &mut Words) -> Result<(), Error> {
        match option {
            "ON" => {
                self.key_type =
                    words.choice(option, &[("HASH", KeyType::Hash), ("JSON", KeyType::Json)])?
            }
            "PREFIX" => {
                let prefixes = words.list(option)?.rest();
                self.prefixes = prefixes.iter().map(|prefix| Box::from(*prefix)).collect();
            }
            "FILTER" => {
                let text = words.text(option)?.to_owned();
                let mut properties = Vec::new();
                let expression = Expression::parse(&text, &mut |name| {
                    properties.push(name.to_owned());
                    Ok(properties.len() - 1)
                })?;
                self.filter = Some(KeyFilter { text, expression, properties });
            }
            "LANGUAGE" => {
                self.language = Language::named(words.bytes(option)?)
                    .ok_or_else(|| invalid("Invalid language"))?;
            }
            "LANGUAGE_FIELD" => self.language_field = Some(words.text(option)?.to_owned()),
            "SCORE" => {
                let score = words.number(option)?;
                if !(0.0..=1.0).contains(&score) {
                    return Err(invalid("Invalid score"));
                }
                self.score = score as f32;
            }
            "SCORE_FIELD" => self.score_field = Some(words.text(option)?.to_owned()),
            "PAYLOAD_FIELD" => self.payload_field = Some(words.text(option)?.to_owned()),
            "STOPWORDS" => {
                let list = words.list(option)?.rest().iter();
                self.stop_words = Some(list.map(|word| lower_case(word.to_vec())).collect());
            }
            "TEMPORARY" => {
                words.count(option)?;
                self.is_temporary = true;
            }
            "INDEXALL" => words.choice(option, &[("ENABLE", ()), ("DISABLE", ())])?,
            "ASYNC" | "NOSCOREIDX" => {}
            "MAXTEXTFIELDS" | "NOOFFSETS" | "NOHL" | "NOFIELDS" | "NOFREQS" => {
                self.options.push(option.to_owned())
            }
            // The remaining options are Valkey's.
            "WITHOFFSETS" => {}
            "NOSTOPWORDS" => self.stop_words = Some(BTreeSet::new()),
            "NOSTEM" => self.stems_nothing = true,
            "MINSTEMSIZE" => self.stemmed_bytes_min = words.count(option)?,
            "PUNCTUATION" => {
                let given = BTreeSet::from_iter(words.bytes(option)?);
                self.has_own_punctuation = given != BTreeSet::from_iter(VALKEY_PUNCTUATION);
            }
            _ => return Err(unknown_argument(option.as_bytes())),
        }
        Ok(())
    }
}

/// The options without a value, in the order of FT.INFO, and the types of field that have each.
const FLAGS: [(&str, &str); 8] = [
    ("CASESENSITIVE", "TAG"),
    ("SORTABLE", "TEXT TAG NUMERIC GEO GEOSHAPE"),
    ("UNF", "TEXT TAG NUMERIC GEO GEOSHAPE"),
    ("NOSTEM", "TEXT"),
    ("NOINDEX", "TEXT TAG NUMERIC GEO GEOSHAPE"),
    ("WITHSUFFIXTRIE", "TEXT TAG"),
    ("INDEXEMPTY", "TEXT TAG"),
    ("INDEXMISSING", "TEXT TAG NUMERIC GEO GEOSHAPE VECTOR"),
];

impl Field {
    fn parse(words: &mut Words, key_type: KeyType) -> Result<Field, Error> {
        let path = words.text("SCHEMA")?.to_owned();
        let name = words.alias()?.unwrap_or(&path).to_owned();
        if key_type == KeyType::Json {
            check_path(&path)
                .map_err(|_| invalid(format!("Invalid JSONPath '{path}' in attribute '{name}'")))?;
        }
        let mut kind = match words.keyword().as_deref() {
            Some("TEXT") => FieldKind::Text { weight: 1.0, is_stemmed: true, is_phonetic: false },
            Some("TAG") => {
                let separator = if key_type == KeyType::Hash { Some(b',') } else { None };
                FieldKind::Tag { separator, is_case_sensitive: false }
            }
            Some("NUMERIC") => FieldKind::Numeric,
            Some("GEO") => FieldKind::Geo,
            Some("VECTOR") => FieldKind::Vector(VectorField::parse(words)?),
            Some("GEOSHAPE") => {
                _ = words.accept("FLAT") || words.accept("SPHERICAL");
                FieldKind::Shape
            }
            Some(_) => return Err(invalid(format!("Invalid field type for field `{name}`"))),
            None => return Err(invalid(format!("Field `{name}` does not have a type"))),
        };
        let mut given = Vec::new();
        while !starts_with_flag_as_name(words.rest()) {
            let applies = |types: &str| types.split(' ').any(|type_name| type_name == kind.name());
            if let Some((flag, _)) =
                FLAGS.iter().find(|(flag, types)| applies(types) && words.accept(flag))
            {
                given.push(*flag);
            } else if !kind.parse_option(words)? {
                break;
            }
        }
        let has = |flag: &str| given.contains(&flag);
        if has("NOINDEX") && has("INDEXMISSING") {
            return Err(invalid(format!(
                "Field cannot be defined with both `NOINDEX` and `INDEXMISSING` `{name}`"
            )));
        }
        match &mut kind {
            FieldKind::Text { is_stemmed, .. } => *is_stemmed = !has("NOSTEM"),
            FieldKind::Tag { is_case_sensitive, .. } => *is_case_sensitive = has("CASESENSITIVE"),
            _ => {}
        }
        let is_never_folded =
            key_type == KeyType::Json || has("CASESENSITIVE") || matches!(kind, FieldKind::Numeric);
        let is_shown =
            |flag: &&str| has(flag) || *flag == "UNF" && has("SORTABLE") && is_never_folded;
        Ok(Field {
            flags: FLAGS.iter().map(|(flag, _)| *flag).filter(is_shown).collect(),
            is_indexed: !has("NOINDEX"),
            indexes_empty: has("INDEXEMPTY"),
            indexes_missing: has("INDEXMISSING"),
            is_folded: has("SORTABLE") && !has("UNF") && !is_never_folded,
            path,
            name,
            kind,
        })
    }
}

/// Whether `word` is one that follows the name of a field: a type, or the start of an alias.
fn follows_name(word: &&[u8]) -> bool {
    ["TEXT", "TAG", "NUMERIC", "GEO", "VECTOR", "GEOSHAPE", "AS"]
        .iter()
        .any(|keyword| is(word, keyword))
}

/// Whether `words` start with a field that is named like a flag, as in `unf TAG`. Redis reads most
/// flags only in a certain order, so its indexes can have such fields. In `UNF tag TAG`, the first
/// word is a flag.
fn starts_with_flag_as_name(words: &[&[u8]]) -> bool {
    let [name, second, rest @ ..] = words else { return false };
    let is_always_flag = is(name, "SORTABLE") || is(name, "NOINDEX");
    !is_always_flag && follows_name(second) && !rest.first().is_some_and(follows_name)
}

impl FieldKind {
    /// Takes an option that has a value. Returns whether there was one.
    fn parse_option(&mut self, words: &mut Words) -> Result<bool, Error> {
        match self {
            // Valkey's name for the default.
            FieldKind::Text { .. } if words.accept("NOSUFFIXTRIE") => {}
            // A field may be called `weight`, but then a type or an alias follows.
            _ if words.rest().get(1).is_some_and(follows_name) => return Ok(false),
            FieldKind::Text { weight, .. } if words.accept("WEIGHT") => {
                *weight = words.number("weight")?
            }
            FieldKind::Text { is_phonetic, .. } if words.accept("PHONETIC") => {
                *is_phonetic = words.choice(
                    "PHONETIC",
                    &["dm:en", "dm:fr", "dm:pt", "dm:es"].map(|matcher| (matcher, true)),
                )?;
            }
            FieldKind::Tag { separator, .. } if words.accept("SEPARATOR") => {
                match words.bytes("SEPARATOR")? {
                    [0] => *separator = None,
                    [byte] => *separator = Some(*byte),
                    other => {
                        return Err(invalid(format!(
                            "Tag separator must be a single character. Got `{}`",
                            shown(other)
                        )));
                    }
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}
