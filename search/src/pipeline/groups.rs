//! GROUPBY. Across shards, each shard reduces its rows to partial groups, which are then merged.

use std::collections::HashMap;

use ringfort_resp::error::Error;

use super::reducers::{Reducer, Reduction};
use crate::budget::Budget;
use crate::contents::column::Column;
use crate::value::{Cells, Row, Value};

/// The estimated time for a row's key or reducer, and the memory of a group besides its values.
const STEP_NS: usize = 20;
const GROUP_BYTES: usize = 200;

/// The arguments of a GROUPBY step.
#[derive(Clone)]
pub struct Grouping {
    /// The columns that are grouped by.
    pub keys: Vec<usize>,
    pub reducers: Vec<Reducer>,
    pub stage: Stage,
}

/// A partial group is a row with the values of the keys, and then the states of the reducers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// From rows to groups.
    Whole,
    /// From rows to partial groups.
    Partial,
    /// From partial groups to groups.
    Merge,
}

struct DocumentCells<'a> {
    columns: &'a [&'a Column<Value>],
    document: u32,
}

impl Cells for DocumentCells<'_> {
    #[inline]
    fn cell(&self, column: usize) -> &Value {
        self.columns.get(column).map_or(&Value::Missing, |column| column.get(self.document))
    }
}

struct Group {
    keys: Vec<Value>,
    states: Vec<Reduction>,
}

/// The groups in the order of their first rows.
pub struct Groups<'a> {
    grouping: &'a Grouping,
    /// By the identities of their keys.
    positions: HashMap<Vec<u8>, usize, ahash::RandomState>,
    list: Vec<Group>,
    identity: Vec<u8>,
}

impl<'a> Groups<'a> {
    pub fn new(grouping: &'a Grouping) -> Groups<'a> {
        Groups { grouping, positions: HashMap::default(), list: Vec::new(), identity: Vec::new() }
    }

    /// Adds a row, which is a partial group in the stage [`Stage::Merge`].
    pub fn add_row(&mut self, row: &Row, budget: &mut Budget) -> Result<(), Error> {
        let each_ns = STEP_NS + row.values.iter().map(Value::memory_bytes).sum::<usize>() / 4;
        if self.grouping.stage != Stage::Merge {
            return self.add(row, each_ns, budget);
        }
        budget.spend(row.values.len(), each_ns)?;
        self.merge(row, budget)
    }

    /// Adds `documents` straight from the index's `columns`, without making rows of them.
    pub fn add_documents(
        &mut self,
        columns: &[&Column<Value>],
        documents: &[u32],
        budget: &mut Budget,
    ) -> Result<(), Error> {
        for document in documents {
            let cells = DocumentCells { columns, document: *document };
            let texts = columns.iter().map(|column| match column.get(*document) {
                Value::Text(text) => text.len(),
                _ => 0,
            });
            self.add(&cells, STEP_NS + texts.sum::<usize>() / 4, budget)?;
        }
        Ok(())
    }

    /// A row whose keys are lists is in one group for each combination.
    #[inline]
    fn add(&mut self, row: &impl Cells, each_ns: usize, budget: &mut Budget) -> Result<(), Error> {
        let Grouping { keys, reducers, .. } = self.grouping;
        let lens = keys.iter().map(|column| key_items(row.cell(*column)).len());
        for combination in 0..lens.fold(1, usize::saturating_mul) {
            budget.spend(1 + reducers.len(), each_ns)?;
            let group = self.group_of(combination_of(row, keys, combination), budget)?;
            for (reducer, state) in reducers.iter().zip(&mut group.states) {
                budget.hold(reducer.add(state, row))?;
            }
        }
        Ok(())
    }

    fn merge(&mut self, partial: &Row, budget: &mut Budget) -> Result<(), Error> {
        let Grouping { keys, reducers, .. } = self.grouping;
        let group = self.group_of((0..keys.len()).map(|column| partial.get(column)), budget)?;
        for (position, reducer) in reducers.iter().enumerate() {
            let other = partial.get(keys.len() + position);
            budget.hold(other.memory_bytes())?;
            reducer.merge(&mut group.states[position], other);
        }
        Ok(())
    }

    #[inline]
    fn group_of<'v>(
        &mut self,
        keys: impl Iterator<Item = &'v Value> + Clone,
        budget: &mut Budget,
    ) -> Result<&mut Group, Error> {
        self.identity.clear();
        keys.clone().for_each(|key| key.write_identity(&mut self.identity));
        if let Some(position) = self.positions.get(&self.identity) {
            return Ok(&mut self.list[*position]);
        }
        let reducers = &self.grouping.reducers;
        let states_bytes = reducers.len() * size_of::<Reduction>();
        budget.hold(GROUP_BYTES + 2 * self.identity.len() + states_bytes)?;
        let position = self.list.len();
        self.positions.insert(self.identity.clone(), position);
        let states = reducers.iter().map(|_| Reduction::default()).collect();
        self.list.push(Group { keys: keys.cloned().collect(), states });
        Ok(&mut self.list[position])
    }

    pub fn into_rows(self) -> Vec<Row> {
        let Grouping { reducers, stage, .. } = self.grouping;
        let row_of = |Group { keys: mut values, states }| {
            for (reducer, state) in reducers.iter().zip(states) {
                values.push(match stage {
                    Stage::Partial => Reduction::into_value(state),
                    Stage::Whole | Stage::Merge => reducer.finish(state),
                });
            }
            Row::of(values)
        };
        self.list.into_iter().map(row_of).collect()
    }
}

/// Returns the items of a list, or the value itself. An absent value or an empty list is a null.
#[inline]
fn key_items(value: &Value) -> &[Value] {
    match value.items() {
        [] => &[Value::Null],
        items => items,
    }
}

/// Iterates over one item of each of a row's `keys`. The first key's changes fastest with `number`.
fn combination_of<'a>(
    row: &'a impl Cells,
    keys: &'a [usize],
    number: usize,
) -> impl Iterator<Item = &'a Value> + Clone {
    keys.iter().scan(number, |rest, column| {
        let items = key_items(row.cell(*column));
        if let [only] = items {
            return Some(only);
        }
        let item = &items[*rest % items.len()];
        *rest /= items.len();
        Some(item)
    })
}
