//! The steps of FT.AGGREGATE and FT.HYBRID: LOAD, APPLY, FILTER, GROUPBY, SORTBY and LIMIT.

pub mod columns;
pub mod expression;
mod functions;
mod groups;
pub mod ranking;
mod reducers;
pub mod run;

use columns::{Column, Load};
use expression::Expression;
use groups::{Grouping, Stage};
use reducers::Reducer;
use ringfort_resp::error::Error;

use crate::schema::Definition;
use crate::value::{Row, Value};
use crate::words::{Words, invalid, shown};

const STEPS_MAX: usize = 256;
const COLUMNS_MAX: usize = 2048;
const SORT_KEYS_MAX: usize = 8;

/// The rows that SORTBY keeps without MAX or LIMIT.
const SORTED_ROWS: usize = 10;

#[derive(Clone)]
pub struct Pipeline {
    /// The columns of the documents' rows, and then those after each GROUPBY.
    scopes: Vec<Vec<Column>>,
    pub loads_all: bool,
    steps: Vec<Step>,
    full_values: Vec<FullValue>,
}

/// A shown column that has only the `first` value of a JSON path, and a hidden one with `all`.
#[derive(Clone, Copy)]
struct FullValue {
    first: usize,
    all: usize,
}

/// A pipeline for several shards.
pub struct Stages {
    /// The steps that each shard runs on its own rows.
    pub on_shards: Pipeline,
    /// The steps that the coordinator runs on all shards' results.
    pub on_coordinator: Pipeline,
}

#[derive(Clone)]
enum Step {
    Evaluate(Evaluation),
    Group(Grouping),
    Arrange(Arrangement),
}

/// APPLY or FILTER.
#[derive(Clone)]
struct Evaluation {
    expression: Expression,
    /// The length of the expression's text, as a measure of its cost.
    bytes: usize,
    /// Where the value is stored. Without a column, it filters the rows.
    column: Option<usize>,
}

/// Sorts rows, if it has keys, and keeps a range of them.
#[derive(Clone, Default)]
struct Arrangement {
    keys: Vec<SortKey>,
    offset: usize,
    count: Option<usize>,
}

#[derive(Clone, Copy)]
struct SortKey {
    column: usize,
    is_descending: bool,
}

impl Step {
    fn changes_total(&self) -> bool {
        matches!(self, Step::Group(_) | Step::Evaluate(Evaluation { column: None, .. }))
    }
}

impl Arrangement {
    /// Returns the number of rows up to the last one that is kept.
    fn end(&self) -> usize {
        let default_count = if self.keys.is_empty() { usize::MAX } else { SORTED_ROWS };
        self.offset.saturating_add(self.count.unwrap_or(default_count))
    }
}

/// Parses the arguments of LIMIT.
pub fn limit(words: &mut Words) -> Result<(usize, usize), Error> {
    match (words.count("LIMIT")?, words.count("LIMIT")?) {
        (1.., 0) => Err(invalid("The `offset` of the LIMIT must be 0 when `num` is 0")),
        limit => Ok(limit),
    }
}

impl Pipeline {
    pub fn new(columns: Vec<Column>) -> Pipeline {
        Pipeline {
            scopes: vec![columns],
            loads_all: false,
            steps: Vec::new(),
            full_values: Vec::new(),
        }
    }

    /// The columns that are loaded from each document.
    pub fn input(&self) -> &[Column] {
        &self.scopes[0]
    }

    pub fn output(&self) -> &[Column] {
        &self.scopes[self.scopes.len() - 1]
    }

    /// Whether each step needs only one row at a time, and none ends the rows early.
    pub fn only_evaluates(&self) -> bool {
        self.steps.iter().all(|step| matches!(step, Step::Evaluate(_)))
    }

    /// Splits the steps at the first one that needs all rows. Each shard does a part of that step,
    /// so it returns only its best rows, or one row for each of its groups.
    pub fn split(&self) -> Stages {
        let is_evaluation = |step: &&Step| matches!(step, Step::Evaluate(_));
        let mut first = self.steps.iter().take_while(is_evaluation).cloned().collect::<Vec<_>>();
        let mut rest = self.steps[first.len()..].to_vec();
        match rest.first_mut() {
            Some(Step::Group(grouping)) => {
                first.push(Step::Group(Grouping { stage: Stage::Partial, ..grouping.clone() }));
                grouping.stage = Stage::Merge;
            }
            Some(Step::Arrange(arrangement)) => {
                let count = Some(arrangement.end());
                first.push(Step::Arrange(Arrangement { offset: 0, count, ..arrangement.clone() }));
            }
            _ => {}
        }
        let with_steps = |steps| Pipeline { steps, ..self.clone() };
        Stages { on_shards: with_steps(first), on_coordinator: with_steps(rest) }
    }

    /// Steps compute with a JSON path's first value, but a reply in dialect 3 must have all values.
    /// This loads them into hidden columns. Those come last, so that the rows of an earlier
    /// release's shard still fit. Call it after [`Pipeline::parse`].
    pub fn load_full_values(&mut self, definition: &Definition) {
        // The rows of groups have no document's values.
        let [columns] = &mut self.scopes[..] else { return };
        for first in 0..columns.len() {
            let path = match &columns[first].load {
                Load::First(path) => path.clone(),
                Load::Column(field) | Load::Folded(field) => definition.fields[*field].path.clone(),
                _ => continue,
            };
            let is_computed = self.steps.iter().any(|step| match step {
                Step::Evaluate(evaluation) => evaluation.column == Some(first),
                _ => false,
            });
            if is_computed {
                continue;
            }
            self.full_values.push(FullValue { first, all: columns.len() });
            let load = Load::Several(path);
            columns.push(Column { name: String::new(), load, is_shown: false });
        }
    }

    /// Moves the [full values](Pipeline::load_full_values) into the shown columns of a `row` that
    /// has passed all steps.
    fn show_full_values(&self, row: &mut Row) {
        for FullValue { first, all } in &self.full_values {
            if *row.get(*all) != Value::Missing {
                row.values.swap(*first, *all);
            }
        }
    }

    /// Keeps at most `count` rows, unless the last steps have their own limit.
    pub fn limit_by_default(&mut self, count: usize) {
        self.arrangement().count.get_or_insert(count);
    }

    /// Returns the column `name` of the current scope, which is added with `load` if it is new.
    fn column(
        &mut self,
        name: &str,
        load: impl FnOnce() -> Result<Load, Error>,
    ) -> Result<usize, Error> {
        let columns = self.scopes.last_mut().expect("there is a first scope");
        if let Some(position) = columns.iter().position(|column| column.name == name) {
            return Ok(position);
        }
        if columns.len() >= COLUMNS_MAX {
            return Err(invalid(format!("ERR a row is limited to {COLUMNS_MAX} properties")));
        }
        columns.push(Column { name: name.to_owned(), load: load()?, is_shown: true });
        Ok(columns.len() - 1)
    }

    fn column_mut(&mut self, position: usize) -> &mut Column {
        &mut self.scopes.last_mut().expect("there is a first scope")[position]
    }

    fn shown_column(&mut self, name: &str, load: Load) -> Result<usize, Error> {
        let position = self.column(name, || Ok(load.clone()))?;
        let column = self.column_mut(position);
        column.is_shown = true;
        if let (Load::Folded(_), Load::Path(path)) = (&column.load, load) {
            column.load = Load::First(path);
        }
        Ok(position)
    }

    /// Returns the column of a property that a step uses. A field is loaded if it needs to be.
    fn property(&mut self, definition: &Definition, name: &str) -> Result<usize, Error> {
        let has_documents = self.scopes.len() == 1;
        let loads_all = self.loads_all;
        let position = self.column(name, || match definition.field_named(name.as_bytes()) {
            Some(field) if has_documents => Ok(Load::of_field(definition, field, !loads_all)),
            None if has_documents && name == "__key" => Ok(Load::Key),
            None if has_documents && loads_all => Ok(Load::Path(name.to_owned())),
            _ => Err(invalid(format!("Property `{name}` not loaded nor in schema"))),
        })?;
        let load = &mut self.column_mut(position).load;
        if let Load::Path(path) | Load::Sortable(path) = load {
            *load = Load::First(std::mem::take(path));
        }
        Ok(position)
    }

    /// Returns the sorting step of the current scope, adding one if needed. As in Redis, SORTBY and
    /// LIMIT are one step, even with others between them.
    fn arrangement(&mut self) -> &mut Arrangement {
        let last = self.steps.iter().rposition(|step| !matches!(step, Step::Evaluate(_)));
        let position =
            last.filter(|it| matches!(self.steps[*it], Step::Arrange(_))).unwrap_or_else(|| {
                self.steps.push(Step::Arrange(Arrangement::default()));
                self.steps.len() - 1
            });
        let Step::Arrange(arrangement) = &mut self.steps[position] else {
            unreachable!("it has been checked")
        };
        arrangement
    }

    /// Takes the arguments of the step `keyword` without parsing them, if it is one. A step can be
    /// parsed only after the query, whose options may follow it.
    pub fn skip_step(keyword: &str, words: &mut Words) -> Result<bool, Error> {
        match keyword {
            "LOAD" if words.accept("*") => {}
            "LOAD" | "GROUPBY" => _ = words.list(keyword)?,
            "SORTBY" => {
                _ = (
                    words.list(keyword)?,
                    words.accept("MAX").then(|| words.count("MAX")).transpose()?,
                )
            }
            "REDUCE" => _ = (words.bytes(keyword)?, words.list(keyword)?, words.alias()?),
            "APPLY" => _ = (words.bytes(keyword)?, words.alias()?),
            "FILTER" => _ = words.bytes(keyword)?,
            "LIMIT" => _ = limit(words)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Parses steps that [`Pipeline::skip_step`] has taken.
    pub fn parse(&mut self, definition: &Definition, mut words: Words) -> Result<(), Error> {
        while let Some(keyword) = words.keyword() {
            match keyword.as_str() {
                "LOAD" => self.load(definition, &mut words)?,
                "GROUPBY" => self.group(definition, &mut words)?,
                "SORTBY" => self.sort(definition, &mut words)?,
                "LIMIT" => {
                    let (offset, count) = limit(&mut words)?;
                    let arrangement = self.arrangement();
                    arrangement.offset = offset;
                    arrangement.count = Some(count);
                }
                "APPLY" | "FILTER" => {
                    let text = words.text(&keyword)?;
                    let expression =
                        Expression::parse(text, &mut |name| self.property(definition, name))?;
                    let mut column = None;
                    if keyword == "APPLY" {
                        let name = words.alias()?.unwrap_or(text);
                        column = Some(self.shown_column(name, Load::Nothing)?);
                    }
                    let evaluation = Evaluation { expression, bytes: text.len(), column };
                    self.steps.push(Step::Evaluate(evaluation));
                }
                _ => return Err(invalid(format!("{keyword} must follow GROUPBY"))),
            }
            if self.steps.len() > STEPS_MAX {
                return Err(invalid(format!("ERR a query is limited to {STEPS_MAX} steps")));
            }
        }
        Ok(())
    }

    fn load(&mut self, definition: &Definition, words: &mut Words) -> Result<(), Error> {
        if self.scopes.len() > 1 {
            return Err(invalid("LOAD cannot be applied after projectors or reducers"));
        }
        if words.accept("*") {
            self.loads_all = true;
            return Ok(());
        }
        let mut list = words.list("LOAD")?;
        while !list.is_empty() {
            let path = list.text("LOAD")?.trim_start_matches('@');
            let name = list.alias()?.unwrap_or(path);
            let is_stored = |column: &&Column| !matches!(column.load, Load::Folded(_));
            let earlier = self.input().iter().filter(is_stored).find(|column| column.name == path);
            if name != path && earlier.is_some_and(|it| matches!(it.load, Load::Nothing)) {
                let expression =
                    Expression::Property(self.property(definition, path)?, path.into());
                let column = Some(self.shown_column(name, Load::Nothing)?);
                self.steps.push(Step::Evaluate(Evaluation {
                    expression,
                    bytes: path.len(),
                    column,
                }));
                continue;
            }
            let load = match (earlier, definition.field_named(path.as_bytes())) {
                (Some(column), _) => column.load.clone(),
                (None, Some(field)) => Load::of_field(definition, field, false),
                (None, None) => Load::stored(definition, path),
            };
            self.shown_column(name, load)?;
        }
        Ok(())
    }

    fn sort(&mut self, definition: &Definition, words: &mut Words) -> Result<(), Error> {
        let mut list = words.list("SORTBY")?;
        let mut keys = Vec::new();
        while !list.is_empty() {
            let word = list.text("SORTBY")?;
            let name = word
                .strip_prefix('@')
                .ok_or_else(|| invalid(format!("MISSING ASC or DESC after sort field ({word})")))?;
            let column = self.property(definition, name)?;
            keys.push(SortKey { column, is_descending: list.is_descending() });
        }
        let most = words.accept("MAX").then(|| words.count("MAX")).transpose()?;
        if keys.len() > SORT_KEYS_MAX {
            return Err(invalid(format!("ERR SORTBY is limited to {SORT_KEYS_MAX} properties")));
        }
        self.arrangement();
        let mut later = self.steps.iter().rev().map_while(|step| match step {
            Step::Evaluate(evaluation) => Some(evaluation.column),
            _ => None,
        });
        if later.any(|column| keys.iter().any(|key| Some(key.column) == column)) {
            return Err(invalid("ERR SORTBY cannot use a property that is computed after LIMIT"));
        }
        let arrangement = self.arrangement();
        if !arrangement.keys.is_empty() {
            return Err(invalid(
                "Multiple SORTBY steps are not allowed. Sort multiple fields in a single step",
            ));
        }
        arrangement.keys = keys;
        if let Some(most @ 1..) = most {
            arrangement.count = Some(most);
        }
        Ok(())
    }

    fn group(&mut self, definition: &Definition, words: &mut Words) -> Result<(), Error> {
        let mut list = words.list("GROUPBY")?;
        let mut names = Vec::new();
        let mut keys = Vec::new();
        let mut reducers = Vec::new();
        while !list.is_empty() {
            let name = list.text("GROUPBY")?.trim_start_matches('@');
            keys.push(self.property(definition, name)?);
            names.push(name.to_owned());
        }
        while words.accept("REDUCE") {
            let function = words.keyword().unwrap_or_default();
            let arguments = words.list("REDUCE")?;
            reducers.push(Reducer::parse(&function, arguments, &mut |name| {
                self.property(definition, name)
            })?);
            let texts: Vec<_> = arguments
                .rest()
                .iter()
                .map(|it| shown(it.strip_prefix(b"@").unwrap_or(it)))
                .collect();
            let generated =
                format!("__generated_alias{function}{}", texts.join(",")).to_lowercase();
            names.push(words.alias()?.map_or(generated, str::to_owned));
        }
        self.scopes.push(Vec::new());
        for (position, name) in names.iter().enumerate() {
            if self.column(name, || Ok(Load::Nothing))? != position {
                return Err(invalid(format!("Property `{name}` specified more than once")));
            }
        }
        self.steps.push(Step::Group(Grouping { keys, reducers, stage: Stage::Whole }));
        Ok(())
    }
}
