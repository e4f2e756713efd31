//! FT.HYBRID: runs a text query and a vector query, and fuses their rankings.

use std::collections::HashMap;

use ringfort_resp::Reply;
use ringfort_resp::error::Error;
use ringfort_vectors::Metric;

use super::aggregate::steps_among_options;
use super::options::Options;
use crate::budget::Budget;
use crate::matching::score::Scoring;
use crate::matching::{Selection, View};
use crate::pipeline::Pipeline;
use crate::pipeline::columns::{Column, Load, Loader, write_row};
use crate::pipeline::ranking::{self, Direction};
use crate::pipeline::run::Running;
use crate::query::{Test, VectorClause, parameter};
use crate::replies::Keys;
use crate::schema::FieldKind;
use crate::source::JsonStyle;
use crate::value::{Part, Row, Value};
use crate::words::{Words, invalid, shown, unsupported};

// The columns that each row starts with, after its key.
const FUSED: usize = 1;
const TEXT: usize = 2;
const VECTOR: usize = 3;

// The values of the options that a command leaves out.
const DEFAULT_NEAREST: usize = 10;
const DEFAULT_RESULTS: usize = 10;
const DEFAULT_WINDOW: usize = 20;
const DEFAULT_RANK_CONSTANT: f64 = 60.0;
const DEFAULT_TEXT_WEIGHT: f64 = 0.3;
const DEFAULT_VECTOR_WEIGHT: f64 = 0.7;

/// A parsed FT.HYBRID. Each shard ranks the matches of both queries. The rankings are merged before
/// they are fused, because a document's rank depends on all shards.
pub struct Hybrid {
    text: Selection,
    vector: Selection,
    scoring: Scoring,
    metric: Metric,
    fusion: Fusion,
    /// How many of each query's best matches are fused.
    window: usize,
    pipeline: Pipeline,
}

enum Fusion {
    /// Reciprocal rank fusion, with this constant.
    Ranks(f64),
    /// The weights of the text's and the vector's score.
    Linear { text_weight: f64, vector_weight: f64 },
}

/// The COMBINE clause.
struct Combination<'a> {
    fusion: Fusion,
    window: usize,
    /// The name under which the fused score is returned.
    alias: Option<&'a str>,
}

/// The VSIM clause, before its parameter and its filter can be resolved.
struct Similarity<'a> {
    field: &'a [u8],
    parameter: &'a [u8],
    count: usize,
    radius: Option<f64>,
    filter: &'a [u8],
    options: Vec<[&'a [u8]; 2]>,
    alias: Option<&'a str>,
}

fn score_alias<'a>(words: &mut Words<'a>) -> Result<Option<&'a str>, Error> {
    if words.accept("YIELD_SCORE_AS") { words.text("YIELD_SCORE_AS").map(Some) } else { Ok(None) }
}

impl<'a> Similarity<'a> {
    fn parse(words: &mut Words<'a>) -> Result<Similarity<'a>, Error> {
        if !words.accept("VSIM") {
            return Err(invalid("VSIM argument is required"));
        }
        let field = words
            .bytes("VSIM")?
            .strip_prefix(b"@")
            .ok_or_else(|| invalid("Missing @ prefix for vector field name"))?;
        let parameter = words.bytes("VSIM")?.strip_prefix(b"$");
        let parameter = parameter.ok_or_else(|| {
            invalid("Invalid vector argument, expected a parameter name starting with $")
        })?;
        let mut clause = Similarity {
            field,
            parameter,
            count: DEFAULT_NEAREST,
            radius: None,
            filter: b"*",
            options: Vec::new(),
            alias: None,
        };
        let is_range = words.accept("RANGE");
        if is_range || words.accept("KNN") {
            clause.parse_options(words.list("VSIM")?)?;
        }
        if is_range != clause.radius.is_some() {
            return Err(invalid("RANGE requires RADIUS, which KNN does not take"));
        }
        if words.accept("FILTER") {
            let mut counted = *words;
            match counted.list("FILTER") {
                Ok(mut list) => {
                    clause.filter = list.bytes("FILTER")?;
                    *words = counted;
                    clause.parse_options(list)?;
                }
                Err(_) => clause.filter = words.bytes("FILTER")?,
            }
        }
        clause.alias = score_alias(words)?.or(clause.alias);
        Ok(clause)
    }

    fn parse_options(&mut self, mut list: Words<'a>) -> Result<(), Error> {
        while !list.is_empty() {
            if list.accept("K") {
                self.count = list.count("K")?;
            } else if list.accept("RADIUS") {
                self.radius = Some(list.number("RADIUS")?);
            } else if list.accept("YIELD_SCORE_AS") {
                self.alias = Some(list.text("YIELD_SCORE_AS")?);
            } else {
                let name = list.bytes("VSIM")?;
                let value = list.bytes("VSIM")?;
                self.options.push([name, value]);
            }
        }
        Ok(())
    }

    fn select(&self, options: &Options) -> Result<(Selection, Metric), Error> {
        let definition = options.definition();
        let field = definition
            .field_named(self.field)
            .ok_or_else(|| invalid(format!("Unknown field `{}` in VSIM", shown(self.field))))?;
        let query_vector = parameter(&options.parameters, self.parameter)?.to_vec();
        let mut clause = VectorClause::new(definition, field, query_vector)?;
        self.options.iter().try_for_each(|[name, value]| clause.set(name, value))?;
        let mut selection = without_vectors(options.select(self.filter)?)?;
        selection.query.yields = vec![String::new()];
        clause.yields = Some(0);
        match self.radius {
            Some(radius) => selection.query.restrict(vec![Test::Within { radius, clause }]),
            None => selection.query.nearest = Some((self.count, clause)),
        }
        let FieldKind::Vector(vector) = &definition.fields[field].kind else {
            unreachable!("the clause has checked it")
        };
        Ok((selection, vector.space.metric))
    }
}

fn without_vectors(selection: Selection) -> Result<Selection, Error> {
    if !selection.query.yields.is_empty() {
        return Err(invalid("Vector expressions are not allowed in FT.HYBRID SEARCH or FILTER"));
    }
    Ok(selection)
}

/// Parses what follows COMBINE.
fn parse_combination<'a>(words: &mut Words<'a>) -> Result<Combination<'a>, Error> {
    let is_linear = words.choice("COMBINE", &[("RRF", false), ("LINEAR", true)])?;
    let mut list = words.list("COMBINE")?;
    let mut window = DEFAULT_WINDOW;
    let mut constant = DEFAULT_RANK_CONSTANT;
    let mut alpha = None;
    let mut beta = None;
    let mut alias = None;
    while let Some(keyword) = list.keyword() {
        match (keyword.as_str(), is_linear) {
            ("WINDOW", _) => window = list.count(&keyword)?,
            ("YIELD_SCORE_AS", _) => alias = Some(list.text(&keyword)?),
            ("CONSTANT", false) => constant = list.number(&keyword)?,
            ("ALPHA", true) => alpha = Some(list.number(&keyword)?),
            ("BETA", true) => beta = Some(list.number(&keyword)?),
            _ => return Err(invalid(format!("Unknown argument `{keyword}` in COMBINE"))),
        }
    }
    let fusion = match (alpha, beta) {
        _ if !is_linear => Fusion::Ranks(constant),
        (Some(text_weight), Some(vector_weight)) => Fusion::Linear { text_weight, vector_weight },
        (None, None) => Fusion::Linear {
            text_weight: DEFAULT_TEXT_WEIGHT,
            vector_weight: DEFAULT_VECTOR_WEIGHT,
        },
        (Some(_), None) => return Err(invalid("Missing value for BETA")),
        (None, Some(_)) => return Err(invalid("Missing value for ALPHA")),
    };
    let alias = score_alias(words)?.or(alias);
    Ok(Combination { fusion, window, alias })
}

impl Hybrid {
    /// Parses the arguments after the index's name: SEARCH, VSIM, and then options and aggregation
    /// steps. Both queries are read in dialect 2 unless DIALECT follows.
    pub fn parse<'a>(mut words: Words<'a>, options: &mut Options<'a>) -> Result<Hybrid, Error> {
        if !words.accept("SEARCH") {
            return Err(invalid("SEARCH argument is required"));
        }
        let text = words.bytes("SEARCH")?;
        let mut text_alias = None;
        loop {
            match score_alias(&mut words)? {
                Some(alias) => text_alias = Some(alias),
                None if words.accept("SCORER") => options.parse("SCORER", &mut words)?,
                None => break,
            }
        }
        let similarity = Similarity::parse(&mut words)?;
        let mut combination = Combination {
            fusion: Fusion::Ranks(DEFAULT_RANK_CONSTANT),
            window: DEFAULT_WINDOW,
            alias: None,
        };
        options.dialect = 2;
        let steps = steps_among_options(words, |keyword, words| match keyword {
            "COMBINE" => {
                combination = parse_combination(words)?;
                Ok(())
            }
            "NOSORT" => Ok(()),
            "WITHCURSOR" => Err(unsupported("WITHCURSOR in FT.HYBRID")),
            _ => options.parse(keyword, words),
        })?;
        let Combination { fusion, window, alias } = combination;
        let mut has_load = false;
        let mut rest = Words::new(&steps);
        while let Some(keyword) = rest.keyword() {
            has_load |= Pipeline::skip_step(&keyword, &mut rest)? && keyword == "LOAD";
        }
        let column = |name: Option<&str>, default: Option<&str>, load| Column {
            name: name.or(default).unwrap_or_default().to_owned(),
            load,
            is_shown: name.is_some() || default.is_some() && !has_load,
        };
        let mut pipeline = Pipeline::new(vec![
            column(None, Some("__key"), Load::Key),
            column(alias, Some("__score"), Load::Nothing),
            column(text_alias, None, Load::Nothing),
            column(similarity.alias, None, Load::Nothing),
        ]);
        pipeline.parse(options.definition(), Words::new(&steps))?;
        pipeline.limit_by_default(DEFAULT_RESULTS);
        let (vector, metric) = similarity.select(options)?;
        let mut text = without_vectors(options.select(text)?)?;
        text.query.root.unweight_tags();
        Ok(Hybrid {
            text,
            vector,
            scoring: options.scoring.clone(),
            metric,
            fusion,
            window,
            pipeline,
        })
    }

    /// Returns how many of the vector query's matches are fused.
    fn vector_window(&self) -> usize {
        self.vector.query.nearest.as_ref().map_or(self.window, |(count, _)| self.window.min(*count))
    }

    /// Returns two parts: the best matches of the text query, and those of the vector query.
    pub fn gather(&self, view: &View, budget: &mut Budget) -> Result<Vec<Part>, Error> {
        let sides = [
            (&self.text, Load::Score, TEXT, self.window),
            (&self.vector, Load::Distance(0), VECTOR, self.vector_window()),
        ];
        let parts = sides.into_iter().map(|(selection, load, column, window)| {
            let mut loader =
                Loader::new(selection.run(view, budget)?, &self.scoring, JsonStyle::Typed, budget)?;
            let direction =
                if column == TEXT { Direction::BestScoreFirst } else { Direction::Ascending };
            let chosen = ranking::best(&mut loader, &load, direction, window, budget)?;
            if column == TEXT {
                loader.score(chosen.clone(), budget)?;
            }
            let rows = chosen.into_iter().map(|document| {
                let mut row =
                    loader.row(self.pipeline.input(), self.pipeline.loads_all, document, budget)?;
                row.set(column, loader.value(&load, document, budget)?);
                budget.hold(row.memory_bytes())?;
                Ok(row)
            });
            Ok(Part { total: 0, rows: rows.collect::<Result<_, Error>>()? })
        });
        parts.collect()
    }

    /// Fuses the best rows of the two parts, runs the aggregation steps, and writes the reply. If a
    /// step fails, nothing is written.
    pub fn finish(
        &self,
        text: Part,
        vector: Part,
        reply: &mut Reply,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let sort = |rows: &mut [Row], column| {
            rows.sort_by(|one, other| {
                one.get(column)
                    .sort_order(other.get(column), column != VECTOR)
                    .then_with(|| one.tie_order(other))
            });
        };
        let mut fused: HashMap<_, Row> = HashMap::new();
        for (Part { mut rows, .. }, column, window) in
            [(text, TEXT, self.window), (vector, VECTOR, self.vector_window())]
        {
            sort(&mut rows, column);
            for (rank, row) in (1..).zip(rows).take(window) {
                let score = match (row.number_at(column), self.metric) {
                    (score, _) if column == TEXT => score,
                    (distance, Metric::L2) => 1.0 / (1.0 + distance),
                    (distance, Metric::Cosine | Metric::InnerProduct) => (2.0 - distance) / 2.0,
                };
                let share = match self.fusion {
                    Fusion::Ranks(constant) => 1.0 / (constant + f64::from(rank)),
                    Fusion::Linear { text_weight, .. } if column == TEXT => score * text_weight,
                    Fusion::Linear { vector_weight, .. } => score * vector_weight,
                };
                let row = fused.entry(row.key.clone()).or_insert(row);
                row.set(column, Value::Number(score));
                row.set(FUSED, Value::Number(row.number_at(FUSED) + share));
            }
        }
        let mut rows: Vec<_> = fused.into_values().collect();
        sort(&mut rows, FUSED);
        let mut running = Running::of_rows(self.pipeline.clone(), rows);
        let rows = running.take(usize::MAX, budget)?;
        reply.map(4);
        reply.key("total_results").int(running.total as i64);
        reply
            .key("results")
            .array_of(&rows, |reply, row| write_row(reply, self.pipeline.output(), row));
        reply.key("warnings").array(0);
        reply.key("execution_time").double(budget.elapsed_ms());
        Ok(())
    }
}
