//! A compaction rule, which writes the aggregate of each finished bucket to another series.
//!
//! The bucket of the newest sample is **open**: it has only an accumulator, because the source's
//! retention may be shorter than a bucket. A rule does not know its destination, and works the same
//! whether or not that exists.

use std::ops::RangeInclusive;

use crate::aggregator::{Accumulator, Aggregator, Spread, State};
use crate::buckets::{Bucket, Buckets};
use crate::range::Selection;
use crate::samples::{Order, Sample, Samples, Time};

#[derive(Clone, Copy, Debug)]
pub struct Rule {
    pub buckets: Buckets,
    /// The start of the open bucket, or `None` until a sample has arrived.
    pub open: Option<Time>,
    pub accumulator: Accumulator,
}

/// What a write to a source does to one destination.
#[derive(Clone, Debug, PartialEq)]
pub enum Compaction {
    /// The open bucket has ended.
    Finished(Sample),
    /// An earlier bucket has a new value.
    Corrected(Sample),
    Emptied(RangeInclusive<Time>),
}

impl Rule {
    pub fn new(aggregator: Aggregator, buckets: Buckets) -> Rule {
        Rule { buckets, open: None, accumulator: Accumulator::new(aggregator) }
    }

    pub fn aggregator(&self) -> Aggregator {
        self.accumulator.aggregator
    }

    /// Returns the value that the open bucket has so far.
    pub fn latest(&self, source: &Samples) -> Option<Sample> {
        self.result(source, None)
    }

    /// Follows a `sample` that is the newest of the `source`.
    pub fn append(&mut self, source: &Samples, sample: Sample) -> Option<Compaction> {
        let bucket = self.buckets.of(sample.time);
        let mut finished = None;
        if self.open.is_none_or(|start| bucket.start > start) {
            finished = self.result(source, Some(sample).filter(|it| !it.value.is_nan()));
            let previous = match self.accumulator.state {
                State::Area(area) if self.accumulator.has_samples => area.previous,
                _ => None,
            };
            self.open = Some(bucket.start);
            self.accumulator =
                Accumulator::for_bucket(self.aggregator(), bucket.start, bucket.end, previous);
        }
        self.accumulator.add(&[sample]);
        finished.map(Compaction::Finished)
    }

    /// Follows a late sample at `time`. `newest` is the time of the source's last one.
    pub fn correct(&mut self, source: &Selection, time: Time, newest: Time) -> Option<Compaction> {
        let bucket = self.buckets.of(time);
        if bucket != self.buckets.of(newest) {
            return self.recompute(source, bucket);
        }
        self.reopen(source, bucket);
        None
    }

    /// Follows the removal of the samples at these `times`. The source's last sample was at `newest`
    /// before, and is at `newest_now`.
    pub fn remove(
        &mut self,
        source: &Selection,
        times: &RangeInclusive<Time>,
        newest: Time,
        newest_now: Option<Time>,
    ) -> Vec<Compaction> {
        let mut changes = Vec::new();
        let open = self.buckets.of(newest);
        let first = self.buckets.of(*times.start());
        let last = self.buckets.of(*times.end());
        if first.start < open.start {
            let end = if last.start < open.start { last.start } else { last.start - 1 };
            changes.push(Compaction::Emptied(first.start..=end));
            changes.extend(self.recompute(source, first));
            if last != first && last.start < open.start {
                changes.extend(self.recompute(source, last));
            }
        }
        if last.start < open.start || self.open.is_none() {
            return changes;
        }
        match newest_now.map(|time| self.buckets.of(time)) {
            None => *self = Rule::new(self.aggregator(), self.buckets),
            Some(bucket) => {
                if bucket != open {
                    changes.push(Compaction::Emptied(bucket.start..=bucket.start));
                }
                self.reopen(source, bucket);
            }
        }
        changes
    }

    pub fn reopen(&mut self, source: &Selection, bucket: Bucket) {
        self.open = Some(bucket.start);
        self.accumulator = self.accumulate(source, bucket);
    }

    fn recompute(&self, source: &Selection, bucket: Bucket) -> Option<Compaction> {
        let next = self.neighbour(source, bucket.end..=Time::MAX, Order::OldestFirst);
        let value = self.accumulate(source, bucket).result(next)?;
        Some(Compaction::Corrected(Sample { time: bucket.start, value }))
    }

    fn accumulate(&self, source: &Selection, Bucket { start, end }: Bucket) -> Accumulator {
        let before = start.checked_sub(1);
        let previous = before.and_then(|to| self.neighbour(source, 0..=to, Order::NewestFirst));
        let mut accumulator = Accumulator::for_bucket(self.aggregator(), start, end, previous);
        let mut batches = source.batches(start..=end - 1, Order::OldestFirst);
        while let Some(batch) = batches.next_batch() {
            accumulator.add(batch);
        }
        accumulator
    }

    /// Returns the nearest number outside a bucket, if the aggregator needs it.
    fn neighbour(
        &self,
        source: &Selection,
        times: RangeInclusive<Time>,
        order: Order,
    ) -> Option<Sample> {
        if self.aggregator() != Aggregator::Twa {
            return None;
        }
        source.first_number(times, order, &|_| Ok(())).expect("it has no limit")
    }

    fn result(&self, source: &Samples, next: Option<Sample>) -> Option<Sample> {
        let time = self.open?;
        let mut accumulator = self.accumulator;
        if let State::Spread(spread) = accumulator.state
            && !spread.is_plain_precise()
        {
            // A replica that has loaded this bucket has only the plain sums, and must get the same
            // result. So the precise ones come from the samples, if the source still has those.
            accumulator.state = State::Spread(Spread::of_plain(spread.count, spread.plain));
            accumulator = self.repeat(source, time, spread.count).unwrap_or(accumulator);
        }
        Some(Sample { time, value: accumulator.result(next)? })
    }

    /// Accumulates the last `count` numbers of the bucket at `start` again. Any earlier ones are older
    /// than the rule.
    fn repeat(&self, source: &Samples, start: Time, count: u64) -> Option<Accumulator> {
        let mut accumulator = Accumulator::new(self.aggregator());
        let mut left = count;
        let mut batches =
            source.batches(start..=self.buckets.of(start).end - 1, Order::NewestFirst);
        while left > 0 {
            let numbers = batches.next_batch()?.iter().rev().filter(|it| !it.value.is_nan());
            for sample in numbers.take(left as usize) {
                accumulator.add(&[*sample]);
                left -= 1;
            }
        }
        Some(accumulator)
    }
}
