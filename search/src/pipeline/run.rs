//! Runs the steps of a pipeline. Each step pulls rows from the one before it, so only SORTBY and
//! GROUPBY hold more than one row, and a cursor can pause between any two.

use std::cmp::Ordering;
use std::collections::VecDeque;

use ringfort_resp::Reply;
use ringfort_resp::error::Error;

use super::columns::{Load, Loader, names_bytes, write_results, write_row};
use super::groups::{Grouping, Groups};
use super::{Arrangement, Evaluation, Pipeline, Step};
use crate::best::Best;
use crate::budget::Budget;
use crate::contents::snapshot::SnapshotCost;
use crate::value::Row;

/// The estimated times for a byte of an expression, and to compare two rows by one key.
const EXPRESSION_BYTE_NS: usize = 5;
const SORT_KEY_NS: usize = 50;

type Next = Result<Option<Row>, Error>;

/// A pipeline with its input and the states of its steps.
pub struct Running {
    pub pipeline: Pipeline,
    input: Input,
    states: Vec<State>,
    /// The number of rows or groups, before any limit, as far as it is known.
    pub total: u64,
}

/// The rows that enter a pipeline.
enum Input {
    Rows(Buffer),
    /// They are loaded when they are needed.
    Matches(Box<MatchInput>),
}

struct MatchInput {
    loader: Loader,
    documents: roaring::bitmap::IntoIter,
    cost: SnapshotCost,
}

/// Rows that are yet to be read.
#[derive(Default)]
struct Buffer {
    rows: VecDeque<Row>,
    bytes: usize,
}

#[derive(Default)]
struct State {
    /// The rest of the step's result, once it has read all its input.
    result: Option<Buffer>,
    /// The rows that a limit has read.
    seen: usize,
}

impl Buffer {
    fn of(rows: Vec<Row>) -> Buffer {
        Buffer { bytes: rows.iter().map(Row::memory_bytes).sum(), rows: rows.into() }
    }

    fn next(&mut self) -> Option<Row> {
        let row = self.rows.pop_front()?;
        self.bytes -= row.memory_bytes();
        Some(row)
    }
}

impl Running {
    fn new(pipeline: Pipeline, input: Input, total: u64) -> Running {
        let states = pipeline.steps.iter().map(|_| State::default()).collect();
        Running { pipeline, input, states, total }
    }

    /// Runs `pipeline` on the matches of `loader`, in the order of their documents.
    pub fn of_matches(pipeline: Pipeline, loader: Loader) -> Running {
        let total = loader.matches.documents.len();
        let documents = (*loader.matches.documents).clone().into_iter();
        let cost = SnapshotCost::of(&loader.matches.view.contents);
        let input = Input::Matches(Box::new(MatchInput { loader, documents, cost }));
        Running::new(pipeline, input, total)
    }

    /// Runs `pipeline` on rows that have been loaded.
    pub fn of_rows(pipeline: Pipeline, rows: Vec<Row>) -> Running {
        let total = rows.len() as u64;
        Running::new(pipeline, Input::Rows(Buffer::of(rows)), total)
    }

    /// Returns the number of loaded rows that have not entered the pipeline yet.
    pub fn input_len(&self) -> usize {
        match &self.input {
            Input::Rows(buffer) => buffer.rows.len(),
            Input::Matches(_) => 0,
        }
    }

    /// Appends a row to the input of [`Running::of_rows`].
    pub fn push_input(&mut self, row: Row) {
        let Input::Rows(buffer) = &mut self.input else { unreachable!("the input is loaded rows") };
        buffer.bytes += row.memory_bytes();
        buffer.rows.push_back(row);
    }

    /// Whether it has a snapshot of an index that no longer exists.
    pub fn keeps_dropped_index(&self) -> bool {
        matches!(&self.input, Input::Matches(input) if input.cost.is_index_dropped())
    }

    /// Estimates the memory that dropping it would free.
    pub fn memory_bytes(&self) -> usize {
        let input_bytes = match &self.input {
            Input::Rows(buffer) => buffer.bytes,
            Input::Matches(input) => input.cost.outdated_bytes(),
        };
        let results = self.states.iter().filter_map(|state| state.result.as_ref());
        input_bytes + results.map(|buffer| buffer.bytes).sum::<usize>()
    }

    /// Returns the next `count` rows, or fewer at the end.
    pub fn take(&mut self, count: usize, budget: &mut Budget) -> Result<Vec<Row>, Error> {
        let Running { pipeline, input, states, total } = self;
        let names_bytes = names_bytes(pipeline.output());
        let mut puller = Puller { pipeline, input, total, budget };
        let mut rows = Vec::new();
        while rows.len() < count
            && let Some(row) = puller.next(states)?
        {
            puller.budget.hold(row.memory_bytes() + names_bytes)?;
            rows.push(row);
        }
        Ok(rows)
    }

    /// Writes the next `count` rows as the reply of FT.AGGREGATE, and returns how many there were.
    pub fn write(
        &mut self,
        count: usize,
        reply: &mut Reply,
        budget: &mut Budget,
    ) -> Result<usize, Error> {
        let mut rows = self.take(count, budget)?;
        for row in &mut rows {
            self.pipeline.show_full_values(row);
        }
        write_results(reply, self.total, &rows, 1, |reply, row| {
            if reply.is_resp3() {
                reply.simple("extra_attributes");
            }
            write_row(reply, self.pipeline.output(), row);
        });
        Ok(rows.len())
    }
}

/// Each method takes the `states` of the first steps, and reads rows from the last of those.
struct Puller<'a> {
    pipeline: &'a Pipeline,
    input: &'a mut Input,
    total: &'a mut u64,
    budget: &'a mut Budget,
}

impl Puller<'_> {
    #[inline]
    fn next(&mut self, states: &mut [State]) -> Next {
        match states.split_last_mut() {
            None => self.next_input(),
            Some((state, earlier)) => self.next_of_step(state, earlier),
        }
    }

    #[inline]
    fn next_input(&mut self) -> Next {
        let input = match self.input {
            Input::Rows(buffer) => return Ok(buffer.next()),
            Input::Matches(input) => input,
        };
        let Some(document) = input.documents.next() else {
            // A cursor over sorted rows or groups must not keep the snapshot.
            *self.input = Input::Rows(Buffer::default());
            return Ok(None);
        };
        let columns = self.pipeline.input();
        let loads_all = self.pipeline.loads_all;
        input.loader.row_without_key(columns, loads_all, document, self.budget).map(Some)
    }

    fn next_of_step(&mut self, state: &mut State, earlier: &mut [State]) -> Next {
        if let Some(result) = &mut state.result {
            return Ok(result.next());
        }
        let rows = match &self.pipeline.steps[earlier.len()] {
            Step::Evaluate(evaluation) => return self.evaluate(evaluation, earlier),
            Step::Arrange(arrangement) if arrangement.keys.is_empty() => {
                return self.limit(arrangement, &mut state.seen, earlier);
            }
            Step::Arrange(arrangement) => self.sort(arrangement, earlier)?,
            Step::Group(grouping) => self.group(grouping, earlier)?,
        };
        Ok(state.result.insert(Buffer::of(rows)).next())
    }

    fn evaluate(&mut self, evaluation: &Evaluation, states: &mut [State]) -> Next {
        while let Some(mut row) = self.next(states)? {
            self.budget.spend(evaluation.bytes, EXPRESSION_BYTE_NS + row.memory_bytes() / 32)?;
            let value = evaluation.expression.evaluate(&row)?;
            if let Some(column) = evaluation.column {
                row.set(column, value);
            } else if !value.is_true() {
                *self.total = self.total.saturating_sub(1);
                continue;
            }
            return Ok(Some(row));
        }
        Ok(None)
    }

    fn limit(&mut self, arrangement: &Arrangement, seen: &mut usize, states: &mut [State]) -> Next {
        let end = arrangement.end();
        // The total is exact only once these steps have seen all rows.
        let reads_all = self.pipeline.steps[..states.len()].iter().any(Step::changes_total);
        while *seen < end || reads_all {
            let Some(row) = self.next(states)? else { break };
            *seen += 1;
            if *seen > arrangement.offset && *seen <= end {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    fn sort(&mut self, arrangement: &Arrangement, states: &mut [State]) -> Result<Vec<Row>, Error> {
        let end = arrangement.end();
        let mut best = Best::new(end, |one: &Row, other: &Row| arrangement.compare(one, other));
        let mut seen = 0;
        while let Some(row) = self.next(states)? {
            self.budget.spend(arrangement.keys.len(), SORT_KEY_NS)?;
            if seen < end {
                self.budget.hold(row.memory_bytes())?;
            }
            seen += 1;
            best.push(row);
        }
        Ok(best.into_sorted().into_iter().skip(arrangement.offset).collect())
    }

    fn group(&mut self, grouping: &Grouping, states: &mut [State]) -> Result<Vec<Row>, Error> {
        let mut groups = Groups::new(grouping);
        if states.is_empty() {
            self.group_from_columns(&mut groups)?;
        }
        while let Some(row) = self.next(states)? {
            groups.add_row(&row, self.budget)?;
        }
        let rows = groups.into_rows();
        *self.total = rows.len() as u64;
        Ok(rows)
    }

    /// Takes the whole input, if the index has all its values in columns.
    fn group_from_columns(&mut self, groups: &mut Groups) -> Result<(), Error> {
        let Input::Matches(input) = self.input else { return Ok(()) };
        let matches = &input.loader.matches;
        let mut columns = Vec::new();
        for column in self.pipeline.input() {
            let (Load::Column(field) | Load::Folded(field)) = column.load else { return Ok(()) };
            columns.push(matches.view.contents.column(field)?);
        }
        for block in matches.blocks() {
            groups.add_documents(&columns, &block, self.budget)?;
        }
        *self.input = Input::Rows(Buffer::default());
        Ok(())
    }
}

impl Arrangement {
    /// Ties are in the direction of the last key.
    #[inline]
    fn compare(&self, one: &Row, other: &Row) -> Ordering {
        let mut is_descending = false;
        for key in &self.keys {
            is_descending = key.is_descending;
            let order = one.get(key.column).sort_order(other.get(key.column), is_descending);
            if order.is_ne() {
                return order;
            }
        }
        if is_descending { other.tie_order(one) } else { one.tie_order(other) }
    }
}
