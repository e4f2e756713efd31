//! The stored form of a rule, with its open bucket.

use ringfort_store::extension::{Field, Fields, INVALID_FIELDS, LoadError};

use super::{WITH_ALIGNMENT, WITH_NAN, WITHOUT_RESET_FLAG, duration};
use crate::aggregator::{Accumulator, Aggregator, Area, Mean, Spread, State, Sums};
use crate::buckets::Buckets;
use crate::rule::Rule;
use crate::samples::Sample;

/// Stands for the start of the open bucket if there is none.
const NO_BUCKET: u64 = u64::MAX;

/// Whether earlier versions lack its aggregator, or would take a bucket of NaNs for one with a value.
pub fn needs_nan_version(rule: &Rule) -> bool {
    matches!(rule.aggregator(), Aggregator::CountNan | Aggregator::CountAll)
        || rule.open.is_some() && !rule.accumulator.has_samples
}

pub fn save(rule: &Rule, version: u16, fields: &mut Vec<Field>) {
    use Field::{Double, Integer};
    let Accumulator { aggregator, state, has_samples } = rule.accumulator;
    let Buckets { duration_ms, alignment } = rule.buckets;
    let open = rule.open.unwrap_or(NO_BUCKET);
    fields.extend([duration_ms, alignment, aggregator as u64, open].map(Integer));
    if version >= WITH_NAN {
        fields.push(Integer(has_samples.into()));
    }
    match state {
        State::Extremes { min, max } => fields.extend([Double(max), Double(min)]),
        State::Value(value) if aggregator == Aggregator::First => {
            fields.extend([Double(value), Integer((!has_samples).into())]);
        }
        State::Value(value) => fields.push(Double(value)),
        State::Mean(Mean { total, count, has_overflowed }) => {
            fields.extend([Double(total), Double(count), Integer(has_overflowed.into())]);
        }
        State::Spread(Spread { count, plain, .. }) => {
            fields.extend([Double(plain.values), Double(plain.squares), Integer(count)]);
        }
        State::Area(Area { start, end, previous, count, since, total }) => {
            let last = previous.unwrap_or(Sample { time: 0, value: 0.0 });
            let is_first = previous.is_none().into();
            let is_reversed = 0;
            fields.extend([Double(total), Integer(last.time), Double(last.value)]);
            fields
                .extend([start, end, since, last.time, is_first, count, is_reversed].map(Integer));
        }
    }
}

pub fn load(version: u16, fields: &mut Fields) -> Result<Rule, LoadError> {
    let duration_ms = Some(duration(fields)?).filter(|ms| *ms > 0).ok_or(INVALID_FIELDS)?;
    let alignment = if version >= WITH_ALIGNMENT { duration(fields)? } else { 0 };
    let aggregator = Aggregator::numbered(fields.integer()?).ok_or(INVALID_FIELDS)?;
    let open = Some(fields.integer()?).filter(|start| *start != NO_BUCKET);
    let has_samples = version < WITH_NAN || fields.integer()? != 0;
    let state = load_state(aggregator, version, fields)?;
    let mut rule = Rule::new(aggregator, Buckets { duration_ms, alignment });
    if open.is_some() {
        rule.open = open;
        rule.accumulator = Accumulator { aggregator, state, has_samples };
    }
    Ok(rule)
}

fn load_state(
    aggregator: Aggregator,
    version: u16,
    fields: &mut Fields,
) -> Result<State, LoadError> {
    Ok(match Accumulator::new(aggregator).state {
        State::Extremes { .. } => {
            let max = fields.double()?;
            let min = fields.double()?;
            if version < WITH_ALIGNMENT {
                fields.bytes()?;
            }
            State::Extremes { min, max }
        }
        State::Value(_) => {
            let value = fields.double()?;
            if aggregator == Aggregator::First || version < WITHOUT_RESET_FLAG {
                fields.integer()?;
            }
            State::Value(value)
        }
        State::Mean(_) => State::Mean(Mean {
            total: fields.double()?,
            count: fields.double()?,
            has_overflowed: fields.integer()? != 0,
        }),
        State::Spread(_) => {
            let plain = Sums { values: fields.double()?, squares: fields.double()? };
            State::Spread(Spread::of_plain(fields.integer()?, plain))
        }
        State::Area(_) => State::Area(load_area(fields)?),
    })
}

fn load_area(fields: &mut Fields) -> Result<Area, LoadError> {
    let total = fields.double()?;
    let last = Sample { time: fields.integer()?, value: fields.double()? };
    let mut numbers = [0; 7];
    for number in &mut numbers {
        *number = fields.integer()?;
    }
    let [start, end, since, _until, is_first, count, _is_reversed] = numbers;
    let previous = (is_first == 0 || count > 0).then_some(last);
    Ok(Area { start, end, previous, count, since, total })
}
