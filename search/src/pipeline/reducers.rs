//! The reducers of GROUPBY.

use std::collections::HashSet;

use ringfort_resp::error::Error;

use super::SortKey;
use super::expression::Resolve;
use crate::value::{Cells, Value};
use crate::words::{Words, bad_value, invalid, unsupported};

#[derive(Clone)]
pub struct Reducer {
    kind: Kind,
    column: usize,
}

#[derive(Clone, Copy)]
enum Kind {
    Count,
    Sum,
    Average,
    Minimum,
    Maximum,
    Deviation,
    Quantile(f64),
    CountDistinct,
    List,
    /// With the key that decides which row is first.
    First(Option<SortKey>),
    Sample(usize),
}

/// What a reducer has seen of one group.
#[derive(Default)]
pub struct Reduction {
    count: u64,
    /// The sum, the extreme, or the mean.
    number: f64,
    /// The sum of the squared differences from the mean.
    squares: f64,
    values: Vec<Value>,
    seen: HashSet<Vec<u8>>,
}

impl Reduction {
    /// Keeps `value` for FIRST_VALUE if its `key` is the first so far.
    fn offer_first(&mut self, order: Option<SortKey>, key: &Value, value: &Value) {
        let is_better = |best: &Value| {
            order.is_some_and(|order| key.sort_order(best, order.is_descending).is_lt())
        };
        if self.values.first().is_none_or(is_better) {
            self.values = vec![key.clone(), value.clone()];
        }
    }

    /// Merges a sample of `other_count` rows into this one, so that each row has the same chance.
    fn merge_sample(&mut self, len: usize, other_count: u64, mut other: Vec<Value>) {
        let mut own = std::mem::take(&mut self.values);
        let mut own_left = self.count;
        self.count = self.count.saturating_add(other_count);
        for left in (1..=self.count).rev().take(len) {
            let is_own = arbitrary(left) % left < own_left;
            own_left -= u64::from(is_own);
            let source = if is_own { &mut own } else { &mut other };
            if source.is_empty() {
                return;
            }
            let position = arbitrary(!left) % source.len() as u64;
            self.values.push(source.swap_remove(position as usize));
        }
    }

    /// Returns the state as one shard sends it to [`Reducer::merge`].
    pub fn into_value(self) -> Value {
        Value::List(vec![
            Value::Number(self.count as f64),
            Value::Number(self.number),
            Value::Number(self.squares),
            Value::List(self.values),
            Value::List(self.seen.iter().map(Value::text).collect()),
        ])
    }
}

impl Reducer {
    /// Parses the arguments of the reducer with this upper-case name.
    pub fn parse(name: &str, mut words: Words, resolve: Resolve) -> Result<Reducer, Error> {
        let mut property =
            |words: &mut Words| words.text(name).and_then(|it| resolve(it.trim_start_matches('@')));
        if name == "COUNT" {
            return words.end().map(|()| Reducer { kind: Kind::Count, column: 0 });
        }
        let column = property(&mut words);
        let kind = match name {
            "SUM" => Kind::Sum,
            "AVG" => Kind::Average,
            "MIN" => Kind::Minimum,
            "MAX" => Kind::Maximum,
            "STDDEV" => Kind::Deviation,
            "QUANTILE" => Kind::Quantile(
                Some(words.number(name)?)
                    .filter(|it| (0.0..=1.0).contains(it))
                    .ok_or_else(|| bad_value(name))?,
            ),
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Kind::CountDistinct,
            "TOLIST" => Kind::List,
            "FIRST_VALUE" if words.accept("BY") => {
                let column = property(&mut words)?;
                Kind::First(Some(SortKey { column, is_descending: words.is_descending() }))
            }
            "FIRST_VALUE" => Kind::First(None),
            "RANDOM_SAMPLE" => Kind::Sample(words.count(name)?),
            "HLL" | "HLL_SUM" | "COLLECT" => {
                return Err(unsupported(&format!("the reducer {name}")));
            }
            _ => return Err(invalid(format!("No such reducer: {name}"))),
        };
        words.end().and(column).map(|column| Reducer { kind, column })
    }

    /// Returns at most how much the state has grown.
    #[inline]
    pub fn add(&self, state: &mut Reduction, row: &impl Cells) -> usize {
        if matches!(self.kind, Kind::Count) {
            state.count += 1;
            return 0;
        }
        let value = row.cell(self.column);
        let kept = state.values.len() + state.seen.len();
        match self.kind {
            Kind::First(order) => {
                let key = order.map_or(&Value::Null, |order| row.cell(order.column));
                state.offer_first(order, key, value);
            }
            _ => value.items().iter().for_each(|item| self.add_item(state, item)),
        }
        if state.values.len() + state.seen.len() > kept { 2 * value.memory_bytes() } else { 0 }
    }

    fn add_item(&self, state: &mut Reduction, item: &Value) {
        match self.kind {
            Kind::CountDistinct | Kind::List => {
                let mut identity = Vec::new();
                item.write_identity(&mut identity);
                if state.seen.insert(identity) && matches!(self.kind, Kind::List) {
                    state.values.push(item.clone());
                }
            }
            Kind::Sample(len) => {
                // Reservoir sampling.
                state.count += 1;
                let at = (arbitrary(state.count) % state.count) as usize;
                if state.values.len() < len {
                    state.values.push(item.clone());
                } else if at < len {
                    state.values[at] = item.clone();
                }
            }
            _ => item.to_number().into_iter().for_each(|number| self.add_number(state, number)),
        }
    }

    fn add_number(&self, state: &mut Reduction, number: f64) {
        state.count += 1;
        match self.kind {
            Kind::Minimum | Kind::Maximum if state.count == 1 => state.number = number,
            Kind::Minimum => state.number = state.number.min(number),
            Kind::Maximum => state.number = state.number.max(number),
            // Welford's method, which does not cancel digits.
            Kind::Deviation => {
                let before = number - state.number;
                state.number += before / state.count as f64;
                state.squares += before * (number - state.number);
            }
            Kind::Quantile(_) => state.values.push(Value::Number(number)),
            _ => state.number += number,
        }
    }

    /// Adds the rows behind `partial`, which [`Reduction::into_value`] has returned.
    pub fn merge(&self, state: &mut Reduction, partial: &Value) {
        use Value::{List, Number};
        let [Number(count), Number(number), Number(squares), List(values), List(seen)] =
            partial.items()
        else {
            return;
        };
        match self.kind {
            Kind::First(order) => {
                if let [key, value] = &values[..] {
                    state.offer_first(order, key, value);
                }
            }
            Kind::CountDistinct => {
                state.seen.extend(seen.iter().map(|identity| identity.to_text().into_owned()));
            }
            Kind::Sample(len) => state.merge_sample(len, *count as u64, values.clone()),
            Kind::List | Kind::Quantile(_) => {
                values.iter().for_each(|item| self.add_item(state, item));
            }
            _ if *count < 1.0 => {}
            Kind::Minimum | Kind::Maximum => self.add_number(state, *number),
            // The method of Chan, Golub and LeVeque (1979).
            Kind::Deviation => {
                let own_count = state.count as f64;
                let difference = number - state.number;
                let share = count / (own_count + count);
                state.squares += squares + difference * difference * own_count * share;
                state.number += difference * share;
                state.count = state.count.saturating_add(*count as u64);
            }
            Kind::Count | Kind::Sum | Kind::Average => {
                state.number += number;
                state.count = state.count.saturating_add(*count as u64);
            }
        }
    }

    /// Returns the reducer's result for a group.
    pub fn finish(&self, mut state: Reduction) -> Value {
        let count = state.count as f64;
        Value::Number(match self.kind {
            Kind::Count => count,
            Kind::CountDistinct => state.seen.len() as f64,
            Kind::List | Kind::Sample(_) => return Value::List(state.values),
            Kind::First(_) => {
                return state.values.pop().filter(|it| !it.is_absent()).unwrap_or(Value::Null);
            }
            Kind::Deviation => (state.squares / (count - 1.0).max(1.0)).sqrt(),
            Kind::Minimum if state.count == 0 => f64::INFINITY,
            Kind::Maximum if state.count == 0 => f64::NEG_INFINITY,
            _ if state.count == 0 => f64::NAN,
            Kind::Average => state.number / count,
            Kind::Quantile(share) => {
                let rank = ((share * count).ceil() as usize).saturating_sub(1);
                return state.values.select_nth_unstable_by(rank, Value::compare).1.clone();
            }
            Kind::Sum | Kind::Minimum | Kind::Maximum => state.number,
        })
    }
}

/// Returns a number that looks random, but is the same in each run.
fn arbitrary(seed: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Row;

    #[test]
    fn a_merged_sample_follows_the_sizes_of_the_shards() {
        let reducer = Reducer { kind: Kind::Sample(100), column: 0 };
        let mut merged = Reduction::default();
        for rows in [100, 9900] {
            let mut partial = Reduction::default();
            let row = Row::of(vec![Value::Number(rows.into())]);
            (0..rows).for_each(|_| _ = reducer.add(&mut partial, &row));
            reducer.merge(&mut merged, &partial.into_value());
        }
        let sample = reducer.finish(merged);
        assert_eq!(sample.items().len(), 100);
        let of_small = sample.items().iter().filter(|item| **item == Value::Number(100.0)).count();
        assert!(of_small < 10, "{of_small} of 100 are from the small shard");
    }
}
