//! The columns of a query's rows, and how they are loaded from a document.

use std::sync::Arc;

use ringfort_resp::Reply;
use ringfort_resp::error::Error;

use crate::budget::Budget;
use crate::contents::entries::number_of;
use crate::matching::Matches;
use crate::matching::score::{Scores, Scoring};
use crate::replies::Keys;
use crate::schema::{Definition, FieldKind, KeyType};
use crate::source::JsonStyle;
use crate::text::lower_case;
use crate::value::{Row, Value};

#[derive(Clone)]
pub struct Column {
    pub name: String,
    pub load: Load,
    pub is_shown: bool,
}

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
    /// A SORTABLE field of a JSON document, as it is stored and to be computed with.
    Sortable(String),
    Item(String),
    /// A NUMERIC field.
    Number(usize),
    /// A field in lower case.
    Folded(String),
}

impl Load {
    /// Returns how a field of the schema is loaded to be computed with or, `as_sorted`, sorted by.
    pub fn of_field(definition: &Definition, number: usize, as_sorted: bool) -> Load {
        let field = &definition.fields[number];
        match field.kind {
            FieldKind::Numeric => Load::Number(number),
            _ if as_sorted && field.is_folded => Load::Folded(field.path.clone()),
            _ => match Load::stored(definition, &field.name) {
                Load::Path(path) if as_sorted => Load::First(path),
                Load::Sortable(path) if as_sorted => Load::Item(path),
                load => load,
            },
        }
    }

    /// Returns how a field of the schema, or any other field or path, is loaded for a reply.
    pub fn stored(definition: &Definition, name: &str) -> Load {
        let path = definition.path_of(name).to_owned();
        let is_sortable = |field: usize| definition.fields[field].flags.contains(&"SORTABLE");
        let is_sortable = definition.field_named(name.as_bytes()).is_some_and(is_sortable);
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
}

impl Loader {
    pub fn new(
        matches: Matches,
        scoring: &Scoring,
        style: JsonStyle,
        budget: &mut Budget,
    ) -> Result<Loader, Error> {
        Ok(Loader { scores: Scores::new(scoring, &matches, budget)?, matches, style })
    }

    pub fn value(
        &mut self,
        load: &Load,
        document: u32,
        budget: &mut Budget,
    ) -> Result<Value, Error> {
        let view = &self.matches.view;
        let stored = |path: &str, style, budget: &mut Budget| {
            let reader = view.contents.reader(document, view.now);
            budget.spend(1, 200 + 20 * path.len() + reader.source.bytes().0 / 4)?;
            // With a descent, a filter or a union, the work can far exceed the document's size.
            if path.contains("..") || path.contains(['?', ',']) {
                budget.spend_unknown()?;
            }
            reader.try_value(path, style)
        };
        let (first, sortable) = match self.style {
            JsonStyle::Array => (JsonStyle::Item, JsonStyle::ArrayOrScalar),
            style => (style, style),
        };
        Ok(match load {
            Load::Nothing => Value::Missing,
            Load::Key => Value::text(&view.contents.document(document).key),
            Load::Score => Value::Number(self.scores.of(&self.matches, document, budget)?),
            Load::Distance(position) => self.matches.distances[*position]
                .get(&document)
                .map_or(Value::Missing, |it| Value::Number(*it)),
            Load::Path(path) => stored(path, self.style, budget)?,
            Load::First(path) => stored(path, first, budget)?,
            Load::Sortable(path) => stored(path, sortable, budget)?,
            Load::Item(path) => stored(path, JsonStyle::Item, budget)?,
            Load::Number(number) => {
                budget.spend(1, 50)?;
                let field = &view.contents.definition.fields[*number];
                let number = match field.is_indexed {
                    true => view
                        .contents
                        .document(document)
                        .entries
                        .numbers(*number)
                        .next()
                        .map(number_of),
                    false => stored(&field.path, JsonStyle::Item, budget)?.to_number(),
                };
                number.map_or(Value::Missing, Value::Number)
            }
            Load::Folded(path) => match stored(path, first, budget)? {
                Value::Text(text) => Value::text(lower_case(text.to_vec())),
                other => other,
            },
        })
    }

    /// Returns a document's row with its `columns`, and with all its fields if `loads_all`.
    pub fn row(
        &mut self,
        columns: &[Column],
        loads_all: bool,
        document: u32,
        budget: &mut Budget,
    ) -> Result<Row, Error> {
        let mut bytes = 0;
        let values = columns.iter().map(|column| {
            let value = self.value(&column.load, document, budget)?;
            bytes += value.memory_bytes();
            budget.check_room(bytes).map(|()| value)
        });
        let (values, view) = (values.collect::<Result<_, _>>()?, &self.matches.view);
        let (reader, mut fields) = (view.contents.reader(document, view.now), Vec::new());
        budget.spend(1, 200)?;
        if loads_all {
            budget.spend(reader.source.bytes().0, 4)?;
            let definition = &view.contents.definition;
            let special =
                [&definition.language_field, &definition.score_field, &definition.payload_field];
            let shown = columns.iter().filter(|it| it.is_shown).map(|it| &it.name);
            let is_left_out = |name: &Arc<[u8]>| {
                special
                    .into_iter()
                    .flatten()
                    .chain(shown.clone())
                    .any(|it| *it.as_bytes() == **name)
            };
            fields = reader.all(self.style);
            fields.retain(|(name, _)| !is_left_out(name));
        }
        Ok(Row {
            key: view.contents.document(document).key[..].into(),
            number: document,
            values,
            fields,
        })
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
