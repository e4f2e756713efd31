//! Turns the samples of a query into one row per bucket.
//!
//! A bucket's row depends only on the query and the series, not on the buckets before it. So the
//! newest-first order can work backwards through windows of time, each of which is read forwards.

use std::ops::RangeInclusive;

use ringfort_resp::error::Error;

use super::selection::BATCH_NS;
use super::{Emit, Meter, Selection, Stop, Table};
use crate::aggregator::{Accumulator, Aggregator, between};
use crate::buckets::{Bucket, Buckets};
use crate::samples::{Order, Sample, Time};

/// A query may return this many more buckets than its series has samples.
const EMPTY_BUCKETS_MAX: u64 = 10_000_000;

const TOO_MANY_BUCKETS: Error = Error::new(
    "ERR TSDB: the query would return more than 10 million empty buckets; use longer buckets or COUNT",
);

/// A window of the newest-first order has one block of samples, but at most this many buckets.
const WINDOW_BUCKETS_MAX: u64 = 1024;

/// The estimated time to begin and finish a bucket, for each aggregator.
const BUCKET_NS: usize = 20;

/// The point of its bucket that a row has as its time.
#[derive(Clone, Copy, Debug, Default)]
pub enum RowTime {
    #[default]
    Start,
    Middle,
    End,
}

/// The options that go with AGGREGATION.
#[derive(Clone, Copy, Debug)]
pub struct Grid {
    pub buckets: Buckets,
    pub row_time: RowTime,
    /// Whether buckets without samples have rows too, between the series' first and last sample.
    pub has_empty: bool,
}

pub struct Aggregation<'a> {
    pub selection: Selection<'a>,
    pub aggregators: &'a [Aggregator],
    pub grid: Grid,
    /// The times that the client has asked for.
    pub asked: RangeInclusive<Time>,
    pub meter: Meter<'a>,
}

impl Aggregation<'_> {
    /// Returns the times that have rows. Fails if even the first `count_max` of those are too many.
    pub fn covered_times(&self, count_max: usize) -> Result<Option<RangeInclusive<Time>>, Error> {
        if !self.grid.has_empty {
            return Ok(Some(self.asked.clone()));
        }
        let edge = |order| self.selection.find(0..=Time::MAX, order, self.meter, |_| true);
        let edges = edge(Order::OldestFirst)?.zip(edge(Order::NewestFirst)?);
        let Some((first, last)) = edges else { return Ok(None) };
        let times = first.time.max(*self.asked.start())..=last.time.min(*self.asked.end());
        let buckets = times.end().saturating_sub(*times.start()) / self.grid.buckets.duration_ms;
        if buckets.min(count_max as u64) > EMPTY_BUCKETS_MAX + self.selection.len_max() as u64 {
            return Err(TOO_MANY_BUCKETS);
        }
        Ok(Some(times))
    }

    /// Emits the rows of [`Self::covered_times`].
    pub fn run(&self, times: RangeInclusive<Time>, order: Order, emit: Emit) -> Result<(), Stop> {
        if order == Order::OldestFirst {
            return self.run_forwards(times, emit);
        }
        let mut window = Table::new(self.aggregators.len());
        let mut rest = times;
        while let Some(start) = self.last_window(rest.clone())? {
            window.clear();
            self.run_forwards(start..=*rest.end(), &mut |time, values| {
                window.push(time, values);
                Ok(())
            })?;
            window.rows().rev().try_for_each(|(time, values)| emit(time, values))?;
            let Some(end) = start.checked_sub(1) else { break };
            rest = *rest.start()..=end;
        }
        Ok(())
    }

    /// Returns the start of the last window of these `times`, or `None` if they have no rows.
    fn last_window(&self, times: RangeInclusive<Time>) -> Result<Option<Time>, Error> {
        if times.is_empty() {
            return Ok(None);
        }
        let mut start = None;
        if self.grid.has_empty {
            let span_ms = self.grid.buckets.duration_ms.saturating_mul(WINDOW_BUCKETS_MAX);
            start = Some(times.end().saturating_sub(span_ms));
        }
        let searched = start.unwrap_or(0).max(*times.start())..=*times.end();
        let mut batches = self.selection.batches(searched, Order::NewestFirst);
        while let Some(batch) = batches.next_batch() {
            (self.meter)(BATCH_NS)?;
            if let Some(first) = batch.first() {
                start = Some(first.time);
                break;
            }
        }
        Ok(start.map(|time| self.grid.buckets.of(time).start.max(*times.start())))
    }

    fn run_forwards(&self, times: RangeInclusive<Time>, emit: Emit) -> Result<(), Stop> {
        if times.is_empty() {
            return Ok(());
        }
        let mut pass = Pass::new(self, *times.start(), emit)?;
        let mut batches = self.selection.batches(times.clone(), Order::OldestFirst);
        while let Some(batch) = batches.next_batch() {
            (self.meter)(BATCH_NS)?;
            pass.add(batch)?;
        }
        pass.end(*times.end())
    }

    fn has(&self, aggregator: Aggregator) -> bool {
        self.aggregators.contains(&aggregator)
    }
}

/// One pass over a range of times, oldest first.
struct Pass<'a, 'e> {
    query: &'a Aggregation<'a>,
    emit: Emit<'e>,
    /// The bucket that is taking samples. It may have none so far.
    bucket: Bucket,
    accumulators: Vec<Accumulator>,
    row: Vec<f64>,
    /// Whether a result can depend on the samples around its bucket.
    uses_neighbours: bool,
    /// The last number before the bucket, and the last so far.
    previous: Option<Sample>,
    newest: Option<Sample>,
    /// The last result of [`Pass::next_number`]. A run of NaNs must not be searched repeatedly.
    found_ahead: Option<Option<Sample>>,
}

impl<'a, 'e> Pass<'a, 'e> {
    fn new(query: &'a Aggregation, from: Time, emit: Emit<'e>) -> Result<Pass<'a, 'e>, Error> {
        let uses_neighbours =
            query.has(Aggregator::Twa) || query.grid.has_empty && query.has(Aggregator::Last);
        let newest = match from.checked_sub(1) {
            Some(before) if uses_neighbours => {
                query.selection.first_number(0..=before, Order::NewestFirst, query.meter)?
            }
            _ => None,
        };
        let mut pass = Pass {
            query,
            emit,
            bucket: query.grid.buckets.of(from),
            accumulators: Vec::new(),
            row: Vec::new(),
            uses_neighbours,
            previous: None,
            newest,
            found_ahead: None,
        };
        pass.begin(from);
        Ok(pass)
    }

    fn add(&mut self, mut batch: &[Sample]) -> Result<(), Stop> {
        while let Some(first) = batch.first() {
            if first.time >= self.bucket.end {
                let next = self.next_number(first.time, Some(*first))?;
                self.advance_to(first.time, next)?;
            }
            let end = self.bucket.end;
            let len = match batch.last() {
                Some(last) if last.time < end => batch.len(),
                _ => batch.iter().take_while(|sample| sample.time < end).count(),
            };
            let (own, rest) = batch.split_at(len);
            self.accumulators.iter_mut().for_each(|accumulator| accumulator.add(own));
            if self.uses_neighbours {
                self.newest = own.iter().rfind(|it| !it.value.is_nan()).copied().or(self.newest);
            }
            batch = rest;
        }
        Ok(())
    }

    /// Emits the remaining rows up to the time `to`.
    fn end(mut self, to: Time) -> Result<(), Stop> {
        let next = self.next_number(to + 1, None)?;
        self.advance_to(to, next)?;
        self.finish(next)
    }

    /// Returns the first number from `time` on, if it is needed. `first` is the first such sample.
    fn next_number(&mut self, time: Time, first: Option<Sample>) -> Result<Option<Sample>, Error> {
        if !self.uses_neighbours || first.is_some_and(|first| !first.value.is_nan()) {
            return Ok(first);
        }
        if self.found_ahead.is_none_or(|found| found.is_some_and(|found| found.time < time)) {
            let Aggregation { selection, meter, .. } = self.query;
            let found = selection.first_number(time..=Time::MAX, Order::OldestFirst, *meter)?;
            self.found_ahead = Some(found);
        }
        Ok(self.found_ahead.flatten())
    }

    /// Emits the rows before the bucket of `time`, and begins that.
    fn advance_to(&mut self, time: Time, next: Option<Sample>) -> Result<(), Stop> {
        while time >= self.bucket.end {
            self.finish(next)?;
            self.begin(if self.query.grid.has_empty { self.bucket.end } else { time });
        }
        Ok(())
    }

    fn begin(&mut self, time: Time) {
        self.bucket = self.query.grid.buckets.of(time);
        self.previous = self.newest;
        let Bucket { start, end } = self.asked_part();
        let new = |it: &Aggregator| Accumulator::for_bucket(*it, start, end, self.previous);
        self.accumulators.clear();
        self.accumulators.extend(self.query.aggregators.iter().map(new));
    }

    fn finish(&mut self, next: Option<Sample>) -> Result<(), Stop> {
        let Grid { buckets, row_time, has_empty } = self.query.grid;
        if !has_empty && !self.accumulators.iter().any(|accumulator| accumulator.has_samples) {
            return Ok(());
        }
        (self.query.meter)(BUCKET_NS * self.accumulators.len())?;
        self.row.clear();
        for accumulator in &self.accumulators {
            let result = accumulator.result(next);
            self.row.push(result.unwrap_or_else(|| self.empty_value(accumulator.aggregator, next)));
        }
        let offset_ms = match row_time {
            RowTime::Start => 0,
            RowTime::Middle => buckets.duration_ms / 2,
            RowTime::End => buckets.duration_ms,
        };
        (self.emit)((self.bucket.start + offset_ms).min(i64::MAX as Time), &self.row)
    }

    fn empty_value(&self, aggregator: Aggregator, next: Option<Sample>) -> f64 {
        match (aggregator, self.previous, next) {
            _ if aggregator.counts() => 0.0,
            (Aggregator::Sum, ..) => 0.0,
            (Aggregator::Last, Some(previous), _) => previous.value,
            (Aggregator::Twa, Some(previous), Some(next)) => {
                let Bucket { start, end } = self.asked_part();
                (between(previous, next, start).value + between(previous, next, end).value) / 2.0
            }
            _ => f64::NAN,
        }
    }

    /// Returns the part of the bucket over which a time-weighted average is taken.
    fn asked_part(&self) -> Bucket {
        let asked = &self.query.asked;
        Bucket {
            start: self.bucket.start.max(*asked.start()),
            end: self.bucket.end.min(*asked.end()),
        }
    }
}
