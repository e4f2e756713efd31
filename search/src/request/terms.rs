//! The commands that list an index's terms: FT.TAGVALS and FT.SPELLCHECK.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfort_resp::Reply;
use ringfort_resp::error::Error;
use ringfort_sort::ColdSort;

use super::options::Options;
use crate::budget::Budget;
use crate::catalog::{Catalog, WordSet};
use crate::contents::dictionary::{Dictionary, Term};
use crate::matching::View;
use crate::replies::Keys;
use crate::schema::{Definition, FieldKind};
use crate::text::pattern::Pattern;
use crate::value::{Part, Row, Value};
use crate::words::{Words, invalid, shown};

/// The estimated time to collect one word of an included dictionary.
const INCLUDED_WORD_NS: usize = 100;

/// The estimated time to test a short word against a fuzzy pattern. The time grows with the product
/// of their lengths, which [`Pattern::matches_within`] charges in addition.
const FUZZY_MATCH_NS: usize = 300;

/// Returns a row for each term that matches `pattern`, with the number of its visible documents.
fn rows_of(
    dictionary: &Dictionary,
    pattern: &Pattern,
    view: &View,
    budget: &mut Budget,
) -> Result<Vec<Row>, Error> {
    const ROW_BYTES: usize = 300;
    let mut rows = Vec::new();
    for number in dictionary.expand(pattern, budget)? {
        budget.hold(ROW_BYTES)?;
        let Term { text, postings } = dictionary.term(number);
        let count = match &view.visible {
            Some(visible) => postings.count_among(visible),
            None => postings.len(),
        };
        if count > 0 {
            let row = Row::of(vec![Value::Number(count as f64)]);
            rows.push(Row { key: Arc::clone(text), ..row });
        }
    }
    Ok(rows)
}

/// FT.TAGVALS, with the number of its field.
pub struct TagValues {
    field: usize,
}

impl TagValues {
    /// Parses the field's name. Fails unless it is a TAG field.
    pub fn parse(mut words: Words, definition: &Definition) -> Result<TagValues, Error> {
        let field = definition
            .field_named(words.bytes("the field")?)
            .ok_or_else(|| invalid("No such field"))?;
        match definition.fields[field].kind {
            FieldKind::Tag { .. } => Ok(TagValues { field }),
            _ => Err(invalid("Not a tag field")),
        }
    }

    /// Returns a row for each tag of a visible document. Visits all tags of the field.
    pub fn gather(&self, view: &View, budget: &mut Budget) -> Result<Part, Error> {
        view.contents.check_built(self.field)?;
        let tags = view.contents.tags(self.field);
        Ok(Part { total: 0, rows: rows_of(tags, &Pattern::Prefix(Vec::new()), view, budget)? })
    }

    /// Writes the tags of all shards in byte order, each once.
    pub fn finish(&self, part: Part, reply: &mut Reply) {
        let tags: BTreeSet<_> = part.rows.into_iter().map(|row| row.key).collect();
        reply.set(tags.len());
        tags.iter().for_each(|tag| reply.bulk(tag));
    }
}

/// FT.SPELLCHECK: suggests terms for the words of a query that no document contains.
pub struct Spellcheck {
    /// A fuzzy pattern for each word of the query that no dictionary excludes.
    patterns: Vec<Pattern>,
    included: Vec<WordSet>,
}

impl Spellcheck {
    /// Parses the query and its options. Fails for a DISTANCE outside 1 to 4, and for a dictionary
    /// that `catalog` lacks.
    pub fn parse<'a>(
        mut words: Words<'a>,
        options: &mut Options<'a>,
        catalog: &Catalog,
    ) -> Result<Spellcheck, Error> {
        let text = words.bytes("the query")?;
        let mut distance = 1;
        let mut included = Vec::new();
        let mut excluded = Vec::new();
        while let Some(keyword) = words.keyword() {
            match keyword.as_str() {
                "DISTANCE" => {
                    let given = words.count(&keyword).ok().filter(|edits| (1..=4).contains(edits));
                    distance = given.ok_or_else(|| {
                        invalid(
                            "bad distance given, distance must be a natural number between 1 to 4",
                        )
                    })?;
                }
                "TERMS" => {
                    let includes =
                        words.choice(&keyword, &[("INCLUDE", true), ("EXCLUDE", false)])?;
                    let name = words.bytes(&keyword)?;
                    let dictionary = catalog
                        .dictionary(name)
                        .ok_or_else(|| invalid(format!("Dict does not exist: {}", shown(name))))?;
                    let list = if includes { &mut included } else { &mut excluded };
                    list.push(dictionary.clone());
                }
                _ => options.parse(&keyword, &mut words)?,
            }
        }
        let root = options.select(text)?.query.root;
        let is_checked = |pattern: &&Pattern| match pattern {
            Pattern::Exact(word) => !excluded.iter().any(|set| set.contains(word)),
            _ => false,
        };
        let patterns = root
            .words()
            .into_iter()
            .filter(is_checked)
            .map(|word| Pattern::Fuzzy(word.text().to_vec(), distance));
        Ok(Spellcheck { patterns: patterns.collect(), included })
    }

    /// Returns a row for each term that is close to a word of the query, with its number of
    /// documents. The total is the number of all visible documents.
    pub fn gather(&self, view: &View, budget: &mut Budget) -> Result<Part, Error> {
        let contents = &view.contents;
        if let Some(field) =
            contents.definition.fields.iter().rposition(|field| field.kind.is_text())
        {
            contents.check_built(field)?;
        }
        let mut terms = BTreeMap::new();
        for pattern in &self.patterns {
            for row in rows_of(&contents.words, pattern, view, budget)? {
                terms.insert(Arc::clone(&row.key), row);
            }
        }
        Ok(Part { total: view.all().len(), rows: terms.into_values().collect() })
    }

    /// Writes the suggestions for each unknown word, with the share of the documents that contain
    /// each, highest first. Each unknown word is compared with all rows and included words. If the
    /// budget runs out, the reply may be partly written.
    pub fn finish(&self, part: Part, reply: &mut Reply, budget: &mut Budget) -> Result<(), Error> {
        budget.spend(self.included.iter().map(WordSet::size).sum(), INCLUDED_WORD_NS)?;
        let mut shares: BTreeMap<&[u8], f64> =
            self.included.iter().flat_map(|set| set.iter()).map(|word| (&word[..], 0.0)).collect();
        for row in &part.rows {
            *shares.entry(&row.key).or_default() += row.number_at(0) / part.total.max(1) as f64;
        }
        let unknown: Vec<_> = self
            .patterns
            .iter()
            .filter(|pattern| shares.get(pattern.text()).is_none_or(|share| *share == 0.0))
            .collect();
        let is_resp3 = reply.is_resp3();
        if is_resp3 {
            reply.map(1);
            reply.key("results").map(unknown.len());
        } else {
            reply.array(unknown.len());
        }
        for pattern in unknown {
            budget.spend(shares.len(), FUZZY_MATCH_NS)?;
            let mut similar = Vec::new();
            for (word, share) in &shares {
                if pattern.matches_within(word, budget)? {
                    similar.push((word, share));
                }
            }
            similar.cold_sort_by(|(_, share), (_, other_share)| other_share.total_cmp(share));
            if !is_resp3 {
                reply.array(3);
                reply.simple("TERM");
            }
            reply.bulk(pattern.text());
            reply.array_of(similar, |reply, (word, share)| {
                reply.map(1);
                if is_resp3 {
                    reply.bulk(word);
                }
                reply.double(*share);
                if !is_resp3 {
                    reply.bulk(word);
                }
            });
        }
        Ok(())
    }
}
