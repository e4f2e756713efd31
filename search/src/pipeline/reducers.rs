//! The reducers of GROUPBY.

use std::collections::HashSet;

use ringfort_resp::error::Error;

use super::expression::Resolve;
use crate::value::{Row, Value};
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
    /// With the column and the direction that decide which row is first.
    First(Option<(usize, bool)>),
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
                Kind::First(Some((property(&mut words)?, words.is_descending())))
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
    pub fn add(&self, state: &mut Reduction, row: &Row) -> usize {
        let (value, kept) = (row.get(self.column), state.values.len() + state.seen.len());
        match self.kind {
            Kind::Count => state.count += 1,
            Kind::First(order) => {
                let key = order.map_or(&Value::Null, |(column, _)| row.get(column));
                let is_better =
                    |best: &Value| order.is_some_and(|it| key.sort_order(best, it.1).is_lt());
                if state.values.first().is_none_or(is_better) {
                    state.values = vec![key.clone(), value.clone()];
                }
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
                // Reservoir sampling. The choice is arbitrary, but the same in each run.
                state.count += 1;
                let at =
                    (xxhash_rust::xxh3::xxh3_64(&state.count.to_le_bytes()) % state.count) as usize;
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
