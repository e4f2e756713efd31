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

/// The configured values of the options that a command leaves out.
#[derive(Clone, Copy)]
pub struct Defaults {
    pub dialect: usize,
    pub timeout_ms: u64,
}

pub struct Options<'a> {
    entry: &'a Entry,
    pub dialect: usize,
    pub timeout_ms: u64,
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

    pub fn definition(&self) -> &'a Definition {
        &self.entry.definition
    }

    /// Returns how JSON values are returned, if the dialect does not ask for arrays.
    pub fn json_style(&self, usual: JsonStyle) -> JsonStyle {
        if self.dialect >= 3 { JsonStyle::Array } else { usual }
    }

    /// Parses the arguments of the option `keyword`. Fails if there is no such option.
    pub fn parse(&mut self, keyword: &str, words: &mut Words<'a>) -> Result<(), Error> {
        match keyword {
            "DIALECT" => {
                let dialect = words.count(keyword).ok().filter(|it| (1..=4).contains(it));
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
                self.language = Some(language)
                    .filter(|it| it.is_supported())
                    .ok_or_else(|| unsupported(&format!("LANGUAGE {}", shown(name))))?;
            }
            "SLOP" if words.accept("-1") => self.proximity.slop = None,
            "SLOP" => {
                self.proximity.slop = Some(words.count(keyword)?.try_into().unwrap_or(u32::MAX))
            }
            "INORDER" => self.proximity.is_ordered = true,
            "INFIELDS" => {
                let names = Some(words.list(keyword)?.rest()).filter(|it| !it.is_empty());
                self.scope = names.map(|it| {
                    scope_of(it.iter().filter_map(|name| self.definition().field_named(name)))
                });
            }
            "INKEYS" => {
                self.keys = Some(words.list(keyword)?.rest().iter().map(|it| it.to_vec()).collect())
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
        pairs.iter().try_for_each(|[name, value]| match self.parameters.insert(name, value) {
            Some(_) => Err(invalid(format!("Duplicate parameter `{}`", shown(name)))),
            None => Ok(()),
        })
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
