//! The options that the commands with a query have in common.

use ringfort_resp::error::Error;

use crate::catalog::Entry;
use crate::matching::Selection;
use crate::matching::score::{Scorer, Scoring};
use crate::query::{Parameters, Proximity, Query, Scope, scope_of};
use crate::schema::Definition;
use crate::source::JsonStyle;
use crate::text::Language;
use crate::words::{Words, invalid, shown, unsupported};

/// From this dialect on, a JSON path returns all its matches as an array.
const JSON_ARRAY_DIALECT: usize = 3;

/// The configured values of the options that a command leaves out.
#[derive(Clone, Copy)]
pub struct Defaults {
    /// The query dialect, from 1 to 4.
    pub dialect: usize,
    /// 0 means no timeout.
    pub timeout_ms: u64,
}

/// The common options of one command on one index. They can follow the query's text, so the query
/// is parsed last.
pub struct Options<'a> {
    entry: &'a Entry,
    pub dialect: usize,
    pub timeout_ms: u64,
    /// The values that `$name` stands for in the query.
    pub parameters: Parameters<'a>,
    pub scoring: Scoring,
    is_verbatim: bool,
    keeps_stop_words: bool,
    language: Language,
    proximity: Proximity,
    scope: Scope,
    keys: Option<Vec<Vec<u8>>>,
}

impl<'a> Options<'a> {
    /// Starts with the configured defaults and the index's language.
    pub fn new(entry: &'a Entry, Defaults { dialect, timeout_ms }: Defaults) -> Options<'a> {
        Options {
            entry,
            dialect,
            timeout_ms,
            parameters: Parameters::new(),
            scoring: Scoring::default(),
            is_verbatim: false,
            keeps_stop_words: false,
            language: entry.definition.language,
            proximity: Proximity::default(),
            scope: None,
            keys: None,
        }
    }

    /// Returns the definition of the index, which outlives these options.
    pub fn definition(&self) -> &'a Definition {
        &self.entry.definition
    }

    /// Returns how JSON values are returned, if the dialect does not ask for arrays.
    pub fn json_style(&self, usual: JsonStyle) -> JsonStyle {
        if self.dialect >= JSON_ARRAY_DIALECT { JsonStyle::Array } else { usual }
    }

    /// Parses the arguments of the option `keyword`. Fails if there is no such option.
    pub fn parse(&mut self, keyword: &str, words: &mut Words<'a>) -> Result<(), Error> {
        match keyword {
            "DIALECT" => {
                let dialect = words.count(keyword).ok().filter(|number| (1..=4).contains(number));
                self.dialect = dialect.ok_or_else(|| {
                    invalid("DIALECT requires a non negative integer >=1 and <= 4")
                })?;
            }
            "TIMEOUT" => self.timeout_ms = words.count(keyword)? as u64,
            "PARAMS" => self.parse_parameters(words.list(keyword)?.rest())?,
            "SCORER" => self.scoring.scorer = Scorer::named(words.bytes(keyword)?)?,
            "PAYLOAD" => self.scoring.payload = words.bytes(keyword)?.to_vec(),
            "VERBATIM" => self.is_verbatim = true,
            "NOSTOPWORDS" => self.keeps_stop_words = true,
            "LANGUAGE" => {
                let name = words.bytes(keyword)?;
                let language = Language::named(name).ok_or_else(|| invalid("No such language"))?;
                if !language.is_supported() {
                    return Err(unsupported(&format!("LANGUAGE {}", shown(name))));
                }
                self.language = language;
            }
            "SLOP" if words.accept("-1") => self.proximity.slop = None,
            "SLOP" => {
                self.proximity.slop = Some(words.count(keyword)?.try_into().unwrap_or(u32::MAX))
            }
            "INORDER" => self.proximity.is_ordered = true,
            "INFIELDS" => {
                let names = words.list(keyword)?.rest();
                let definition = self.definition();
                let fields = names.iter().filter_map(|name| definition.field_named(name));
                self.scope = if names.is_empty() { None } else { Some(scope_of(fields)) };
            }
            "INKEYS" => {
                let keys = words.list(keyword)?.rest();
                self.keys = Some(keys.iter().map(|key| key.to_vec()).collect());
            }
            // Stems and synonyms are always expanded, and the total is always exact.
            "EXPANDER" => _ = words.bytes(keyword)?,
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "FORMAT" if words.accept("STRING") => {}
            "FORMAT" => {
                return Err(unsupported(&format!(
                    "FORMAT {}",
                    words.keyword().unwrap_or_default()
                )));
            }
            "EXPLAINSCORE" => return Err(unsupported(keyword)),
            _ => return Err(invalid(format!("Unknown argument `{keyword}`"))),
        }
        Ok(())
    }

    fn parse_parameters(&mut self, words: &[&'a [u8]]) -> Result<(), Error> {
        let (pairs, []) = words.as_chunks() else {
            return Err(invalid("Parameters must be specified in PARAM VALUE pairs"));
        };
        for [name, value] in pairs {
            if self.parameters.insert(name, value).is_some() {
                return Err(invalid(format!("Duplicate parameter `{}`", shown(name))));
            }
        }
        Ok(())
    }

    /// Parses a query. All options must have been parsed.
    pub fn select(&self, text: &[u8]) -> Result<Selection, Error> {
        Ok(Selection {
            query: Query::parse(
                text,
                self.definition(),
                &self.parameters,
                self.dialect,
                self.keeps_stop_words,
                self.language,
            )?,
            is_verbatim: self.is_verbatim,
            language: self.language,
            synonyms: self.entry.synonyms.clone(),
            proximity: self.proximity,
            scope: self.scope.clone(),
            keys: self.keys.clone(),
        })
    }
}
