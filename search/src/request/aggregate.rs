//! FT.AGGREGATE.

use std::sync::Arc;

use ringfort_resp::Reply;
use ringfort_resp::error::Error;

use super::options::Options;
use super::{Extent, Request};
use crate::budget::Budget;
use crate::cursors::{Cursor, CursorOptions, IDLE_MS_MAX, Page};
use crate::matching::score::Scoring;
use crate::matching::{Selection, View};
use crate::pipeline::columns::{Column, Load, Loader};
use crate::pipeline::run::Running;
use crate::pipeline::{Pipeline, Stages};
use crate::schema::KeyType;
use crate::source::JsonStyle;
use crate::value::Part;
use crate::words::{Words, invalid};

pub struct Aggregate {
    selection: Selection,
    scoring: Scoring,
    style: JsonStyle,
    pipeline: Pipeline,
    cursor: Option<CursorOptions>,
}

/// Parses options until the end, and returns the words of the pipeline's steps among them. `other`
/// parses any other option.
pub(super) fn steps_among_options<'a>(
    mut words: Words<'a>,
    mut other: impl FnMut(&str, &mut Words<'a>) -> Result<(), Error>,
) -> Result<Vec<&'a [u8]>, Error> {
    let mut steps = Vec::new();
    let mut before = words.rest();
    while let Some(keyword) = words.keyword() {
        if Pipeline::skip_step(&keyword, &mut words)? {
            steps.extend(&before[..before.len() - words.rest().len()]);
        } else {
            other(&keyword, &mut words)?;
        }
        before = words.rest();
    }
    Ok(steps)
}

fn cursor_options(words: &mut Words) -> Result<CursorOptions, Error> {
    let mut options = CursorOptions { count: 1000, idle_ms: IDLE_MS_MAX };
    loop {
        if words.accept("COUNT") {
            options.count = words.count("COUNT")?.max(1);
        } else if words.accept("MAXIDLE") {
            options.idle_ms = (words.count("MAXIDLE")? as u64).clamp(1, IDLE_MS_MAX);
        } else {
            return Ok(options);
        }
    }
}

impl Aggregate {
    pub fn parse<'a>(
        mut words: Words<'a>,
        options: &mut Options<'a>,
        is_profiled: bool,
    ) -> Result<Aggregate, Error> {
        let text = words.bytes("the query")?;
        let mut adds_scores = false;
        let mut cursor = None;
        let steps = steps_among_options(words, |keyword, words| {
            match keyword {
                "ADDSCORES" => adds_scores = true,
                "WITHCURSOR" if is_profiled => {
                    return Err(invalid("FT.PROFILE does not support cursor"));
                }
                "WITHCURSOR" => cursor = Some(cursor_options(words)?),
                _ => options.parse(keyword, words)?,
            }
            Ok(())
        })?;
        let selection = options.select(text)?;
        // The distances are the first columns, at their positions among the query's yields.
        let distances = selection
            .query
            .yields
            .iter()
            .enumerate()
            .map(|(at, name)| (name.as_str(), Load::Distance(at)));
        let columns = distances.chain(adds_scores.then_some(("__score", Load::Score)));
        let mut pipeline = Pipeline::new(
            columns
                .map(|(name, load)| Column { name: name.to_owned(), load, is_shown: true })
                .collect(),
        );
        pipeline.parse(options.definition(), Words::new(&steps))?;
        let style = options.json_style(JsonStyle::Typed);
        if style == JsonStyle::Array && options.definition().key_type == KeyType::Json {
            pipeline.load_full_values(options.definition());
        }
        Ok(Aggregate { selection, scoring: options.scoring.clone(), style, pipeline, cursor })
    }

    fn loader(&self, view: &View, budget: &mut Budget) -> Result<Loader, Error> {
        // A cursor may load its first row long after the query could have waited for a field.
        for column in self.pipeline.input() {
            if let Load::Column(field) | Load::Folded(field) = column.load {
                view.contents.check_built(field)?;
            }
        }
        Loader::new(self.selection.run(view, budget)?, &self.scoring, self.style, budget)
    }

    /// Returns the matches as they enter the pipeline and, if the shard does its part of that, the
    /// result instead, as a second part.
    pub fn gather(
        &self,
        view: &View,
        extent: Extent,
        budget: &mut Budget,
    ) -> Result<Vec<Part>, Error> {
        let mut loader = self.loader(view, budget)?;
        // The nearest documents of all shards are chosen before any step applies.
        if extent == Extent::Reduced && self.selection.query.nearest.is_none() {
            let running = Running::of_matches(self.pipeline.split().on_shards, loader);
            return Ok(vec![Part::default(), result_of(running, budget)?]);
        }
        let documents = Arc::clone(&loader.matches.documents);
        let mut rows = Vec::new();
        for document in documents.iter() {
            let row =
                loader.row(self.pipeline.input(), self.pipeline.loads_all, document, budget)?;
            budget.hold(row.memory_bytes())?;
            rows.push(row);
        }
        Ok(vec![Part { total: documents.len(), rows }])
    }

    /// Returns the rest of the pipeline for the two parts that all shards have gathered.
    pub fn merged(
        &self,
        Part { mut rows, .. }: Part,
        mut reduced: Part,
        budget: &mut Budget,
    ) -> Result<Running, Error> {
        if let Some((count, clause)) = &self.selection.query.nearest {
            let column = clause.yields.expect("a KNN clause yields its distances");
            rows.sort_by(|one, other| one.get(column).compare(other.get(column)));
            rows.truncate(*count);
            return Ok(Running::of_rows(self.pipeline.clone(), rows));
        }
        let Stages { on_shards, on_coordinator } = self.pipeline.split();
        let own = result_of(Running::of_rows(on_shards, rows), budget)?;
        reduced.rows.extend(own.rows);
        let mut running = Running::of_rows(on_coordinator, reduced.rows);
        running.total = reduced.total + own.total;
        Ok(running)
    }

    /// Returns the pipeline for one index, whose documents are loaded when they are needed.
    pub fn stream(&self, view: &View, budget: &mut Budget) -> Result<Running, Error> {
        if self.selection.query.nearest.is_some() {
            let nearest = self.gather(view, Extent::Final, budget)?.swap_remove(0);
            return self.merged(nearest, Part::default(), budget);
        }
        Ok(Running::of_matches(self.pipeline.clone(), self.loader(view, budget)?))
    }

    /// Writes the reply, or returns its first part if it has a cursor.
    pub fn write(
        &self,
        mut rows: Running,
        request: &Request,
        reply: &mut Reply,
        budget: &mut Budget,
    ) -> Result<Option<Page>, Error> {
        if self.cursor.is_none() {
            rows.write(usize::MAX, reply, budget)?;
            return Ok(None);
        }
        let cursor = self.cursor_of(rows, request);
        cursor.map(|cursor| cursor.read(reply.protocol(), budget)).transpose()
    }

    /// Returns `None` unless the command has WITHCURSOR.
    pub fn cursor_of(&self, rows: Running, request: &Request) -> Option<Cursor> {
        Some(Cursor {
            definition: Arc::clone(&request.definition),
            rows,
            options: self.cursor?,
            timeout_ms: request.timeout_ms,
            on_shards: Vec::new(),
            is_for_coordinator: false,
        })
    }

    /// Returns a cursor from which a coordinator can read a shard's rows, unless all of them are
    /// needed at once or fit in one part.
    pub fn shard_cursor(
        &self,
        view: &View,
        request: &Request,
        budget: &mut Budget,
    ) -> Result<Option<Cursor>, Error> {
        let Some(options) = self.cursor else { return Ok(None) };
        if self.selection.query.nearest.is_some() || !self.pipeline.only_evaluates() {
            return Ok(None);
        }
        let rows = self.stream(view, budget)?;
        if rows.total <= options.count as u64 {
            return Ok(None);
        }
        let cursor = self.cursor_of(rows, request);
        Ok(cursor.map(|cursor| Cursor { is_for_coordinator: true, ..cursor }))
    }
}

fn result_of(mut running: Running, budget: &mut Budget) -> Result<Part, Error> {
    let rows = running.take(usize::MAX, budget)?;
    Ok(Part { total: running.total, rows })
}
