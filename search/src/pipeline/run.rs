//! Runs the steps of a pipeline. Each step pulls rows from the one before it, so only SORTBY and
//! GROUPBY hold more than one row, and a cursor can pause between any two.

use std::collections::HashMap;

use ringfort_resp::Reply;
use ringfort_resp::error::Error;

use super::columns::{names_bytes, write_results, write_row};
use super::reducers::{Reducer, Reduction};
use super::{Arrangement, Pipeline, SORTED_ROWS, Step};
use crate::best::Best;
use crate::budget::Budget;
use crate::value::{Row, Value};

type Next = Result<Option<Row>, Error>;

/// Returns the rows that enter the pipeline.
pub type Input = Box<dyn FnMut(&mut Budget) -> Next + Send>;

pub struct Running {
    pub pipeline: Pipeline,
    input: Input,
    states: Vec<State>,
    /// The number of rows or groups, before any limit, as far as it is known.
    pub total: u64,
}

#[derive(Default)]
struct State {
    /// The rest of the step's result, once it has read all its input.
    rows: Option<std::vec::IntoIter<Row>>,
    /// The rows that a limit has read.
    seen: usize,
}

impl Running {
    pub fn new(pipeline: Pipeline, input: Input, total: u64) -> Running {
        let states = pipeline.steps.iter().map(|_| State::default()).collect();
        Running { pipeline, input, states, total }
    }

    pub fn of_rows(pipeline: Pipeline, rows: Vec<Row>) -> Running {
        let (total, mut rows) = (rows.len() as u64, rows.into_iter());
        Running::new(pipeline, Box::new(move |_| Ok(rows.next())), total)
    }

    /// Returns the next `count` rows, or fewer at the end.
    pub fn take(&mut self, count: usize, budget: &mut Budget) -> Result<Vec<Row>, Error> {
        let (mut puller, mut rows) =
            (Puller { input: &mut self.input, total: &mut self.total, budget }, Vec::new());
        while rows.len() < count
            && let Some(row) = puller.next(&self.pipeline.steps, &mut self.states)?
        {
            puller.budget.hold(row.memory_bytes() + names_bytes(self.pipeline.output()))?;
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
        let rows = self.take(count, budget)?;
        write_results(reply, self.total, &rows, 1, |reply, row| {
            if reply.is_resp3() {
                reply.simple("extra_attributes");
            }
            write_row(reply, self.pipeline.output(), row);
        });
        Ok(rows.len())
    }
}

struct Puller<'a> {
    input: &'a mut Input,
    total: &'a mut u64,
    budget: &'a mut Budget,
}

impl Puller<'_> {
    /// Returns the next row of the last of `steps`.
    fn next(&mut self, steps: &[Step], states: &mut [State]) -> Next {
        let (Some((step, steps)), Some((state, states))) =
            (steps.split_last(), states.split_last_mut())
        else {
            self.budget.spend(1, 50)?;
            return (self.input)(self.budget);
        };
        if let Some(rows) = &mut state.rows {
            return Ok(rows.next());
        }
        let rows = match step {
            Step::Evaluate { expression, bytes, column } => {
                while let Some(mut row) = self.next(steps, states)? {
                    self.budget.spend(*bytes, 5 + row.memory_bytes() / 32)?;
                    match (expression.evaluate(&row)?, column) {
                        (value, Some(column)) => row.set(*column, value),
                        (value, None) if value.is_true() => {}
                        _ => {
                            *self.total = self.total.saturating_sub(1);
                            continue;
                        }
                    }
                    return Ok(Some(row));
                }
                return Ok(None);
            }
            Step::Arrange(Arrangement { keys, offset, count }) if keys.is_empty() => {
                let end = offset.saturating_add(count.unwrap_or(usize::MAX));
                // The total is exact only once these steps have seen all rows.
                let changes_total =
                    |it: &Step| matches!(it, Step::Group(..) | Step::Evaluate { column: None, .. });
                while state.seen < end || steps.iter().any(changes_total) {
                    let Some(row) = self.next(steps, states)? else { break };
                    state.seen += 1;
                    if state.seen > *offset && state.seen <= end {
                        return Ok(Some(row));
                    }
                }
                return Ok(None);
            }
            Step::Arrange(Arrangement { keys, offset, count }) => {
                let compare = |one: &Row, other: &Row| {
                    let mut orders = keys.iter().map(|(column, is_descending)| {
                        one.get(*column).sort_order(other.get(*column), *is_descending)
                    });
                    orders.find(|it| it.is_ne()).unwrap_or_else(|| match keys[keys.len() - 1].1 {
                        true => other.tie_order(one),
                        false => one.tie_order(other),
                    })
                };
                let end = offset.saturating_add(count.unwrap_or(SORTED_ROWS));
                let mut best = Best::new(end, compare);
                while let Some(row) = self.next(steps, states)? {
                    self.budget.spend(keys.len(), 200)?;
                    self.budget.hold(if state.seen < end { row.memory_bytes() } else { 0 })?;
                    state.seen += 1;
                    best.push(row);
                }
                best.into_sorted().into_iter().skip(*offset).collect()
            }
            Step::Group(keys, reducers) => {
                let mut groups =
                    Groups { keys, reducers, positions: HashMap::new(), list: Vec::new() };
                while let Some(row) = self.next(steps, states)? {
                    groups.add(&row, self.budget)?;
                }
                *self.total = groups.list.len() as u64;
                groups.into_rows()
            }
        };
        Ok(state.rows.insert(rows.into_iter()).next())
    }
}

/// The groups in the order of their first rows.
struct Groups<'a> {
    keys: &'a [usize],
    reducers: &'a [Reducer],
    positions: HashMap<Vec<u8>, usize>,
    list: Vec<(Vec<Value>, Vec<Reduction>)>,
}

impl Groups<'_> {
    /// Adds a row to its group. A row whose keys are lists is in one for each combination.
    fn add(&mut self, row: &Row, budget: &mut Budget) -> Result<(), Error> {
        const NULL: &[Value] = &[Value::Null];
        let lists = || {
            self.keys.iter().map(|column| {
                Some(row.get(*column).items()).filter(|it| !it.is_empty()).unwrap_or(NULL)
            })
        };
        for combination in 0..lists().fold(1, |count: usize, list| count.saturating_mul(list.len()))
        {
            budget.spend(1 + self.reducers.len(), 50 + row.memory_bytes() / 4)?;
            let choices = lists().scan(combination, |rest, list| {
                Some(&list[std::mem::replace(rest, *rest / list.len()) % list.len()])
            });
            let (values, mut identity): (Vec<_>, _) = (choices.collect(), Vec::new());
            values.iter().for_each(|value| value.write_identity(&mut identity));
            if !self.positions.contains_key(&identity) {
                budget.hold(
                    200 + 2 * identity.len() + self.reducers.len() * size_of::<Reduction>(),
                )?;
                self.positions.insert(identity.clone(), self.list.len());
                self.list.push((
                    values.into_iter().cloned().collect(),
                    self.reducers.iter().map(|_| Reduction::default()).collect(),
                ));
            }
            let states = &mut self.list[self.positions[&identity]].1;
            for (reducer, state) in self.reducers.iter().zip(states) {
                budget.hold(reducer.add(state, row))?;
            }
        }
        Ok(())
    }

    fn into_rows(self) -> Vec<Row> {
        let rows = self.list.into_iter().map(|(mut values, states)| {
            values.extend(
                self.reducers.iter().zip(states).map(|(reducer, state)| reducer.finish(state)),
            );
            Row::of(values)
        });
        rows.collect()
    }
}
