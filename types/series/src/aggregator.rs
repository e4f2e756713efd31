//! Reduces the samples of a bucket to one value.
//!
//! A rule's unfinished bucket is stored in RDB files, so each [`State`] has what Redis stores. The
//! arithmetic is in Redis's order too: a replica of the other kind then gets the same bits.

use crate::samples::{Sample, Time};

/// In the order of their numbers in RDB files, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregator {
    Min = 1,
    Max,
    Sum,
    Avg,
    Count,
    First,
    Last,
    Range,
    StdP,
    StdS,
    VarP,
    VarS,
    Twa,
    CountNan,
    CountAll,
}

const NAMES: [(&str, Aggregator); 15] = [
    ("min", Aggregator::Min),
    ("max", Aggregator::Max),
    ("sum", Aggregator::Sum),
    ("avg", Aggregator::Avg),
    ("count", Aggregator::Count),
    ("first", Aggregator::First),
    ("last", Aggregator::Last),
    ("range", Aggregator::Range),
    ("std.p", Aggregator::StdP),
    ("std.s", Aggregator::StdS),
    ("var.p", Aggregator::VarP),
    ("var.s", Aggregator::VarS),
    ("twa", Aggregator::Twa),
    ("countnan", Aggregator::CountNan),
    ("countall", Aggregator::CountAll),
];

impl Aggregator {
    pub fn named(word: &[u8]) -> Option<Aggregator> {
        let found = NAMES.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, aggregator)| *aggregator)
    }

    pub fn all() -> impl Iterator<Item = Aggregator> {
        NAMES.iter().map(|(_, aggregator)| *aggregator)
    }

    pub fn numbered(number: u64) -> Option<Aggregator> {
        Aggregator::all().find(|it| *it as u64 == number)
    }

    /// Returns its name in lower case.
    pub fn name(self) -> &'static str {
        NAMES[self as usize - 1].0
    }

    /// Whether it takes `value` into account.
    #[inline]
    pub fn accepts(self, value: f64) -> bool {
        match self {
            Aggregator::CountNan => value.is_nan(),
            Aggregator::CountAll => true,
            _ => !value.is_nan(),
        }
    }

    pub fn counts(self) -> bool {
        matches!(self, Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll)
    }
}

/// An aggregator's work on one bucket.
#[derive(Clone, Copy, Debug)]
pub struct Accumulator {
    pub aggregator: Aggregator,
    pub state: State,
    /// Whether it has accepted a sample.
    pub has_samples: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum State {
    Extremes {
        min: f64,
        max: f64,
    },
    /// A sum, a count, or the first or last value.
    Value(f64),
    Mean(Mean),
    Spread(Spread),
    Area(Area),
}

impl Accumulator {
    pub fn new(aggregator: Aggregator) -> Accumulator {
        use Aggregator::*;
        let state = match aggregator {
            Min | Max | Range => State::Extremes { min: f64::MAX, max: f64::MIN },
            Sum | Count | CountNan | CountAll | First | Last => State::Value(0.0),
            Avg => State::Mean(Mean::default()),
            StdP | StdS | VarP | VarS => State::Spread(Spread::default()),
            Twa => State::Area(Area::default()),
        };
        Accumulator { aggregator, state, has_samples: false }
    }

    /// Starts a bucket from `start` to `end`, which follows the sample `previous`.
    pub fn for_bucket(
        aggregator: Aggregator,
        start: Time,
        end: Time,
        previous: Option<Sample>,
    ) -> Accumulator {
        let mut accumulator = Accumulator::new(aggregator);
        if let State::Area(area) = &mut accumulator.state {
            *area = Area { start, end, previous, ..Area::default() };
        }
        accumulator
    }

    /// Adds samples, oldest first.
    #[inline]
    pub fn add(&mut self, samples: &[Sample]) {
        let aggregator = self.aggregator;
        let Some(first) = samples.iter().find(|it| aggregator.accepts(it.value)) else { return };
        let had_samples = std::mem::replace(&mut self.has_samples, true);
        let numbers = samples.iter().filter(|it| !it.value.is_nan());
        let mut values = numbers.clone().map(|it| it.value);
        match (&mut self.state, aggregator) {
            (State::Extremes { min, max }, _) => {
                // A comparison with NaN is false.
                let all = samples.iter().map(|it| it.value);
                if aggregator != Aggregator::Max {
                    *min = all.clone().fold(*min, |min, it| if it < min { it } else { min });
                }
                if aggregator != Aggregator::Min {
                    *max = all.fold(*max, |max, it| if it > max { it } else { max });
                }
            }
            (State::Value(sum), Aggregator::Sum) => *sum = values.fold(*sum, |sum, it| sum + it),
            (State::Value(_), Aggregator::First) if had_samples => {}
            (State::Value(value), Aggregator::First) => *value = first.value,
            (State::Value(value), Aggregator::Last) => {
                *value = values.next_back().unwrap_or(*value)
            }
            (State::Value(count), _) => {
                *count += samples.iter().filter(|it| aggregator.accepts(it.value)).count() as f64;
            }
            (State::Mean(mean), _) => mean.add(values),
            (State::Spread(spread), _) => *spread = values.fold(*spread, Spread::with),
            (State::Area(area), _) => *area = numbers.copied().fold(*area, Area::with),
        }
    }

    /// Returns the bucket's value, if it has samples. `next` is the first sample after the bucket.
    #[inline]
    pub fn result(&self, next: Option<Sample>) -> Option<f64> {
        self.has_samples.then(|| match (&self.state, self.aggregator) {
            (State::Extremes { min, .. }, Aggregator::Min) => *min,
            (State::Extremes { max, .. }, Aggregator::Max) => *max,
            (State::Extremes { min, max }, _) => max - min,
            (State::Value(value), _) => *value,
            (State::Mean(mean), _) => mean.result(),
            (State::Spread(spread), aggregator) => spread.result(aggregator),
            (State::Area(area), _) => area.result(next),
        })
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Mean {
    /// The sum, or the mean itself once the sum has overflowed.
    pub total: f64,
    pub count: f64,
    pub has_overflowed: bool,
}

impl Mean {
    #[inline]
    fn add(&mut self, values: impl Iterator<Item = f64> + Clone) {
        let add = |(sum, count), value| (sum + value, count + 1u32);
        let (sum, count) = values.clone().fold((self.total, 0), add);
        if sum.is_finite() && !self.has_overflowed {
            self.total = sum;
            self.count += f64::from(count);
        } else {
            values.for_each(|value| self.add_large(value));
        }
    }

    fn add_large(&mut self, value: f64) {
        self.count += 1.0;
        if self.has_overflowed {
            self.total = self.total / self.count * (self.count - 1.0) + value / self.count;
        } else if (self.total + value).is_finite() {
            self.total += value;
        } else {
            self.total = self.total / self.count + value / self.count;
            self.has_overflowed = true;
        }
    }

    fn result(&self) -> f64 {
        if self.has_overflowed { self.total } else { self.total / self.count }
    }
}

/// The sums from which a variance follows.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sums {
    pub values: f64,
    pub squares: f64,
}

impl Sums {
    fn with(self, value: f64) -> Sums {
        Sums { values: self.values + value, squares: self.squares + value * value }
    }

    fn variance(self, count: f64) -> f64 {
        let Sums { values, squares } = self;
        let mean = values / count;
        (squares - 2.0 * values * values / count + mean * mean * count) / count
    }
}

/// The squares of large values lose the digits in which those differ. The distances from the first
/// value keep them, but RDB files have no place for those.
#[derive(Clone, Copy, Debug, Default)]
pub struct Spread {
    pub count: u64,
    pub plain: Sums,
    first: f64,
    distances: Sums,
}

impl Spread {
    /// Below this share of the mean square, the plain variance has fewer than ten correct digits.
    const PRECISE_SHARE: f64 = 1e-6;

    /// Returns a state that is only as precise as the `plain` sums.
    pub fn of_plain(count: u64, plain: Sums) -> Spread {
        Spread { count, plain, first: 0.0, distances: plain }
    }

    pub fn is_plain_precise(&self) -> bool {
        let count = self.count as f64;
        self.plain.variance(count) * count > Spread::PRECISE_SHARE * self.plain.squares
    }

    #[inline]
    fn with(self, value: f64) -> Spread {
        let first = if self.count == 0 { value } else { self.first };
        let distances = self.distances.with(value - first);
        Spread {
            count: self.count.saturating_add(1),
            plain: self.plain.with(value),
            first,
            distances,
        }
    }

    fn result(&self, aggregator: Aggregator) -> f64 {
        let count = self.count as f64;
        let sums = if self.is_plain_precise() { self.plain } else { self.distances };
        let variance = sums.variance(count);
        // Rounding can make it negative.
        let variance = if self.count == 1 || variance < 0.0 { 0.0 } else { variance };
        let of_sample = variance * count / (count - 1.0).max(1.0);
        match aggregator {
            Aggregator::VarP => variance,
            Aggregator::VarS => of_sample,
            Aggregator::StdP => variance.sqrt(),
            _ => of_sample.sqrt(),
        }
    }
}

/// The area under the straight lines between samples, for the time-weighted average.
#[derive(Clone, Copy, Debug, Default)]
pub struct Area {
    /// The part of the bucket that counts.
    pub start: Time,
    pub end: Time,
    /// The last sample so far, which may precede the bucket.
    pub previous: Option<Sample>,
    /// The number of samples in the bucket.
    pub count: u64,
    /// The area so far reaches from this time to that of `previous`.
    pub since: Time,
    pub total: f64,
}

impl Area {
    #[inline]
    fn with(mut self, sample: Sample) -> Area {
        match self.previous {
            None => self.since = sample.time,
            Some(previous) if self.count == 0 => {
                self.since = self.start;
                self.total += trapezoid(between(previous, sample, self.start), sample);
            }
            Some(previous) => self.total += trapezoid(previous, sample),
        }
        Area { previous: Some(sample), count: self.count.saturating_add(1), ..self }
    }

    fn result(&self, next: Option<Sample>) -> f64 {
        let Some(last) = self.previous else { return f64::NAN };
        let end = next.map_or(last, |next| between(last, next, self.end));
        if end.time == self.since {
            return last.value;
        }
        (self.total + trapezoid(last, end)) / end.time.abs_diff(self.since) as f64
    }
}

fn trapezoid(from: Sample, to: Sample) -> f64 {
    (from.value + to.value) * to.time.abs_diff(from.time) as f64 / 2.0
}

/// Returns the point at `time` on the straight line between two samples.
pub fn between(earlier: Sample, later: Sample, time: Time) -> Sample {
    let rise = time.abs_diff(earlier.time) as f64 * (later.value - earlier.value);
    Sample { time, value: earlier.value + rise / later.time.abs_diff(earlier.time) as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(name: &str, values: &[f64]) -> Option<f64> {
        let mut accumulator = Accumulator::new(Aggregator::named(name.as_bytes()).unwrap());
        for (time, value) in (0..).zip(values) {
            accumulator.add(&[Sample { time, value: *value }]);
        }
        accumulator.result(None)
    }

    #[test]
    fn only_two_aggregators_count_nan() {
        let values = [f64::NAN, 4.0, 1.0, f64::NAN, 7.0, f64::NAN];
        let found = NAMES.map(|(name, _)| result(name, &values).unwrap());
        let std = 6f64.sqrt();
        assert_eq!(
            found,
            [1.0, 7.0, 12.0, 4.0, 3.0, 4.0, 7.0, 6.0, std, 3.0, 6.0, 9.0, 3.5, 3.0, 6.0]
        );
        assert_eq!(result("sum", &[f64::NAN]), None);
        assert_eq!(result("countnan", &[1.0]), None);
    }

    #[test]
    fn large_values_have_their_variance_and_mean() {
        assert_eq!(result("var.s", &[1e9, 1e9 + 1.0, 1e9 + 2.0]), Some(1.0));
        assert_eq!(result("std.p", &[1e200, 1e200]), Some(0.0));
        assert_eq!(result("avg", &[f64::MAX, f64::MAX]), Some(f64::MAX));
    }
}
