//! FT.AGGREGATE.

use std::sync::Arc;

use ringfort_resp::Reply;
use ringfort_resp::error::Error;

use super::Request;
use super::options::Options;
use crate::budget::Budget;
use crate::cursors::{Cursor, CursorOptions, IDLE_MS_MAX, Page};
use crate::matching::score::Scoring;
use crate::matching::{Selection, View};
use crate::pipeline::Pipeline;
use crate::pipeline::columns::{Column, Load, Loader};
use crate::pipeline::run::Running;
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
    let (mut steps, mut before) = (Vec::new(), words.rest());
    while let Some(keyword) = words.keyword() {
        match Pipeline::skip_step(&keyword, &mut words)? {
            true => steps.extend(&before[..before.len() - words.rest().len()]),
            false => other(&keyword, &mut words)?,
        }
        before = words.rest();
    }
    Ok(steps)
}

fn cursor_options(words: &mut Words) -> Result<CursorOptions, Error> {
    let mut options = CursorOptions { count: 1000, idle_ms: IDLE_MS_MAX };
    loop {
        match () {
            _ if words.accept("COUNT") => options.count = words.count("COUNT")?.max(1),
            _ if words.accept("MAXIDLE") => {
                options.idle_ms = (words.count("MAXIDLE")? as u64).clamp(1, IDLE_MS_MAX)
            }
            _ => return Ok(options),
        }
    }
}

impl Aggregate {
    pub fn parse<'a>(
        mut words: Words<'a>,
        options: &mut Options<'a>,
        is_profiled: bool,
    ) -> Result<Aggregate, Error> {
        let (text, mut adds_scores, mut cursor) = (words.bytes("the query")?, false, None);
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
        Ok(Aggregate {
            selection,
            scoring: options.scoring.clone(),
            style: options.json_style(JsonStyle::Typed),
            pipeline,
            cursor,
        })
    }

    fn loader(&self, view: &View, budget: &mut Budget) -> Result<Loader, Error> {
        Loader::new(self.selection.run(view, budget)?, &self.scoring, self.style, budget)
    }

    pub fn gather(&self, view: &View, budget: &mut Budget) -> Result<Part, Error> {
        let mut loader = self.loader(view, budget)?;
        let documents = Arc::clone(&loader.matches.documents);
        let rows = documents.iter().map(|document| {
            let row =
                loader.row(self.pipeline.input(), self.pipeline.loads_all, document, budget)?;
            budget.hold(row.memory_bytes()).map(|()| row)
        });
        Ok(Part { total: documents.len(), rows: rows.collect::<Result<_, _>>()? })
    }

    /// Returns the pipeline for the rows of all shards.
    pub fn merged(&self, Part { mut rows, .. }: Part) -> Running {
        if let Some((count, clause)) = &self.selection.query.nearest {
            let column = clause.yields.expect("a KNN clause yields its distances");
            rows.sort_by(|one, other| one.get(column).compare(other.get(column)));
            rows.truncate(*count);
        }
        Running::of_rows(self.pipeline.clone(), rows)
    }

    /// Returns the pipeline for one index, whose documents are loaded when they are needed.
    pub fn stream(&self, view: &View, budget: &mut Budget) -> Result<Running, Error> {
        if self.selection.query.nearest.is_some() {
            return Ok(self.merged(self.gather(view, budget)?));
        }
        let mut loader = self.loader(view, budget)?;
        let (total, mut documents) =
            (loader.matches.documents.len(), (*loader.matches.documents).clone().into_iter());
        let (columns, loads_all) = (self.pipeline.input().to_vec(), self.pipeline.loads_all);
        let input = move |budget: &mut Budget| {
            documents.next().map(|it| loader.row(&columns, loads_all, it, budget)).transpose()
        };
        Ok(Running::new(self.pipeline.clone(), Box::new(input), total))
    }

    /// Writes the reply, or returns its first part if it has a cursor.
    pub fn write(
        &self,
        mut rows: Running,
        request: &Request,
        reply: &mut Reply,
        budget: &mut Budget,
    ) -> Result<Option<Page>, Error> {
        let Some(options) = self.cursor else {
            return rows.write(usize::MAX, reply, budget).map(|_| None);
        };
        let cursor = Cursor {
            definition: Arc::clone(&request.definition),
            rows,
            options,
            timeout_ms: request.timeout_ms,
            retention: None,
        };
        cursor.read(None, reply.protocol(), budget).map(Some)
    }
}
