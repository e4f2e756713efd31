//! The columns of a query's rows, and how they are loaded from a document.

use std::sync::Arc;

use ringfort_resp::Reply;
use ringfort_resp::error::Error;

use crate::budget::Budget;
use crate::matching::Matches;
use crate::matching::score::{BLOCK_LEN, Scores, Scoring};
use crate::replies::Keys;
use crate::schema::{Definition, FieldKind, KeyType};
use crate::source::{JsonStyle, is_costly_path};
use crate::value::{Row, Value};

/// Estimated times: to begin a row, to read a column, to look up a stored field, for each byte of
/// its path, and to copy a byte of a document.
const ROW_NS: usize = 40;
const COLUMN_NS: usize = 20;
const FIELD_NS: usize = 200;
const PATH_BYTE_NS: usize = 20;
const COPIED_BYTE_NS: usize = 4;

/// A property of a query's rows.
#[derive(Clone)]
pub struct Column {
    pub name: String,
    pub load: Load,
    pub is_shown: bool,
}

/// Where the values of a [`Column`] come from.
#[derive(Clone)]
pub enum Load {
    /// A later step computes the value.
    Nothing,
    Key,
    Score,
    /// The distance with this position in [`Query::yields`](crate::query::Query::yields).
    Distance(usize),
    /// A hash's field or a JSON path, as it is stored.
    Path(String),
    /// The same to be computed with. Even dialect 3 then takes only a JSON path's first match.
    First(String),
    /// All values at a JSON path, or a missing value unless there are several.
    Several(String),
    /// A SORTABLE field of a JSON document, as it is stored and to be computed with.
    Sortable(String),
    /// The index's column of a NUMERIC or SORTABLE field.
    Column(usize),
    /// The same for a field whose column is in lower case.
    Folded(usize),
}

impl Load {
    /// Returns how a field of the schema is loaded to be computed with or, `as_sorted`, sorted by.
    pub fn of_field(definition: &Definition, number: usize, as_sorted: bool) -> Load {
        let field = &definition.fields[number];
        if matches!(field.kind, FieldKind::Numeric) {
            return Load::Column(number);
        }
        match Load::stored(definition, &field.name) {
            Load::Path(_) | Load::Sortable(_) if as_sorted && field.has_column() => {
                if field.is_folded { Load::Folded(number) } else { Load::Column(number) }
            }
            Load::Path(path) | Load::Sortable(path) if as_sorted => Load::First(path),
            load => load,
        }
    }

    /// Returns how a field of the schema, or any other field or path, is loaded for a reply.
    pub fn stored(definition: &Definition, name: &str) -> Load {
        let path = definition.path_of(name).to_owned();
        let field = definition.field_named(name.as_bytes());
        let is_sortable = field.is_some_and(|field| definition.fields[field].is_sortable());
        match definition.key_type {
            _ if path == "__key" => Load::Key,
            KeyType::Json if is_sortable => Load::Sortable(path),
            _ => Load::Path(path),
        }
    }
}

/// Loads the columns of a query's matches.
pub struct Loader {
    pub matches: Matches,
    pub scores: Scores,
    style: JsonStyle,
    /// The last documents that have been scored, in ascending order, and their scores.
    scored: Vec<u32>,
    known_scores: Vec<f64>,
}

impl Loader {
    /// `style` applies to the values of JSON documents.
    pub fn new(
        matches: Matches,
        scoring: &Scoring,
        style: JsonStyle,
        budget: &mut Budget,
    ) -> Result<Loader, Error> {
        let scores = Scores::new(scoring, &matches, budget)?;
        Ok(Loader { matches, scores, style, scored: Vec::new(), known_scores: Vec::new() })
    }

    /// Scores the documents that are about to be loaded. Without this, they should be loaded in
    /// ascending order.
    pub fn score(&mut self, mut documents: Vec<u32>, budget: &mut Budget) -> Result<(), Error> {
        documents.sort_unstable();
        self.known_scores = self.scores.of(&self.matches, &documents, budget)?;
        self.scored = documents;
        Ok(())
    }

    fn score_of(&mut self, document: u32, budget: &mut Budget) -> Result<f64, Error> {
        if let Ok(position) = self.scored.binary_search(&document) {
            return Ok(self.known_scores[position]);
        }
        self.score(self.matches.documents.range(document..).take(BLOCK_LEN).collect(), budget)?;
        Ok(self.known_scores[0])
    }

    /// Returns one value of a match.
    #[inline]
    pub fn value(
        &mut self,
        load: &Load,
        document: u32,
        budget: &mut Budget,
    ) -> Result<Value, Error> {
        let (first_style, sortable_style) = match self.style {
            JsonStyle::Array => (JsonStyle::Item, JsonStyle::ArrayOrScalar),
            style => (style, style),
        };
        Ok(match load {
            Load::Nothing => Value::Missing,
            Load::Key => Value::Text(self.key(document)),
            Load::Score => Value::Number(self.score_of(document, budget)?),
            Load::Distance(position) => {
                let distance = self.matches.distances[*position].get(&document);
                distance.copied().map_or(Value::Missing, Value::Number)
            }
            Load::Path(path) => self.stored(path, self.style, document, budget)?,
            Load::First(path) => self.stored(path, first_style, document, budget)?,
            Load::Several(path) => self.stored(path, JsonStyle::Several, document, budget)?,
            Load::Sortable(path) => self.stored(path, sortable_style, document, budget)?,
            Load::Column(field) | Load::Folded(field) => {
                budget.spend(1, COLUMN_NS)?;
                self.matches.view.contents.column(*field)?.get(document).clone()
            }
        })
    }

    fn key(&self, document: u32) -> Arc<[u8]> {
        self.matches.view.contents.document(document).key[..].into()
    }

    fn stored(
        &self,
        path: &str,
        style: JsonStyle,
        document: u32,
        budget: &mut Budget,
    ) -> Result<Value, Error> {
        let view = &self.matches.view;
        let reader = view.contents.reader(document, view.now);
        budget.spend(1, FIELD_NS + PATH_BYTE_NS * path.len() + reader.source.value_bytes() / 4)?;
        if view.contents.definition.key_type == KeyType::Json && is_costly_path(path) {
            budget.spend_unknown()?;
        }
        reader.try_value(path, style)
    }

    /// Returns a document's row with its `columns`, and with all its fields if `loads_all`.
    pub fn row(
        &mut self,
        columns: &[Column],
        loads_all: bool,
        document: u32,
        budget: &mut Budget,
    ) -> Result<Row, Error> {
        let row = self.row_without_key(columns, loads_all, document, budget)?;
        Ok(Row { key: self.key(document), ..row })
    }

    /// Like [`Loader::row`], but it reads no document for the values that the index has in columns.
    #[inline]
    pub fn row_without_key(
        &mut self,
        columns: &[Column],
        loads_all: bool,
        document: u32,
        budget: &mut Budget,
    ) -> Result<Row, Error> {
        budget.spend(1, ROW_NS)?;
        let mut values = Vec::with_capacity(columns.len());
        let mut bytes = 0;
        for column in columns {
            let value = self.value(&column.load, document, budget)?;
            bytes += value.memory_bytes();
            budget.check_room(bytes)?;
            values.push(value);
        }
        let mut row = Row { number: document, ..Row::of(values) };
        if loads_all {
            self.add_other_fields(columns, &mut row, budget)?;
        }
        Ok(row)
    }

    fn add_other_fields(
        &self,
        columns: &[Column],
        row: &mut Row,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let view = &self.matches.view;
        let reader = view.contents.reader(row.number, view.now);
        budget.spend(1, FIELD_NS + COPIED_BYTE_NS * reader.source.value_bytes())?;
        let Definition { language_field, score_field, payload_field, .. } =
            &*view.contents.definition;
        let special = language_field.iter().chain(score_field).chain(payload_field);
        let shown = columns.iter().filter(|column| column.is_shown).map(|column| &column.name);
        let left_out = special.chain(shown);
        row.fields = reader.all(self.style);
        row.fields.retain(|(name, _)| left_out.clone().all(|other| *other.as_bytes() != **name));
        Ok(())
    }
}

/// Returns the size of the names that [`write_row`] repeats in each row.
pub fn names_bytes(columns: &[Column]) -> usize {
    columns.iter().filter(|it| it.is_shown).map(|it| it.name.len()).sum()
}

/// Writes a row's shown values and its fields as a map.
pub fn write_row(reply: &mut Reply, columns: &[Column], row: &Row) {
    let named = columns
        .iter()
        .zip(&row.values)
        .filter(|(column, value)| column.is_shown && **value != Value::Missing);
    let pairs = named
        .map(|(column, value)| (column.name.as_bytes(), value))
        .chain(row.fields.iter().map(|it| (&*it.0, &it.1)));
    reply.map(pairs.clone().count());
    for (name, value) in pairs {
        reply.bulk(name);
        value.write(reply);
    }
}

/// Writes the reply of FT.SEARCH or FT.AGGREGATE. For each row, `write` writes this many `parts`,
/// and in RESP3 their names.
pub fn write_results(
    reply: &mut Reply,
    total: u64,
    rows: &[Row],
    parts: usize,
    write: impl Fn(&mut Reply, &Row),
) {
    if !reply.is_resp3() {
        reply.array(1 + rows.len() * parts);
        reply.int(total as i64);
        return rows.iter().for_each(|row| write(reply, row));
    }
    reply.map(5);
    reply.key("attributes").array(0);
    reply.key("format").simple("STRING");
    reply.key("results").array_of(rows, |reply, row| {
        reply.map(parts + 1);
        write(reply, row);
        reply.key("values").array(0);
    });
    reply.key("total_results").int(total as i64);
    reply.key("warning").array(0);
}
