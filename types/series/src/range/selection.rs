//! The samples of a series that a query or a rule can see.

use std::ops::RangeInclusive;

use ringfort_resp::error::Error;

use super::Meter;
use crate::samples::{self, Order, Sample, Samples, Time};

/// The estimated time to decompress and aggregate one block.
pub const BATCH_NS: usize = 600;

/// FILTER_BY_TS and FILTER_BY_VALUE.
#[derive(Debug, Default)]
pub struct SampleFilter {
    /// In ascending order. It is empty if all pass.
    pub times: Vec<Time>,
    pub values: Option<RangeInclusive<f64>>,
}

impl SampleFilter {
    fn is_set(&self) -> bool {
        !self.times.is_empty() || self.values.is_some()
    }

    fn passes(&self, sample: &Sample) -> bool {
        (self.times.is_empty() || self.times.binary_search(&sample.time).is_ok())
            && self.values.as_ref().is_none_or(|values| values.contains(&sample.value))
    }
}

#[derive(Clone, Copy)]
pub struct Selection<'a> {
    samples: &'a Samples,
    from: Time,
    to: Time,
    filter: Option<&'a SampleFilter>,
    /// The open bucket of the series' source, which follows its own samples.
    latest: Option<Sample>,
}

impl<'a> Selection<'a> {
    /// Selects the samples at `from` and later.
    pub fn new(samples: &'a Samples, from: Time) -> Selection<'a> {
        Selection { samples, from, to: Time::MAX, filter: None, latest: None }
    }

    pub fn filtered(self, filter: &'a SampleFilter) -> Selection<'a> {
        let from = filter.times.first().map_or(self.from, |first| self.from.max(*first));
        let to = filter.times.last().copied().unwrap_or(self.to);
        Selection { from, to, filter: filter.is_set().then_some(filter), ..self }
    }

    pub fn with_latest(self, latest: Option<Sample>) -> Selection<'a> {
        let is_last = |it: &Sample| self.samples.last().is_none_or(|last| last.time < it.time);
        Selection { latest: latest.filter(is_last), ..self }
    }

    /// Returns an upper bound of the number of samples.
    pub fn len_max(&self) -> usize {
        self.samples.len() + 1
    }

    /// Like [`Samples::batches`].
    pub fn batches(&self, times: RangeInclusive<Time>, order: Order) -> Batches<'a> {
        let times = self.from.max(*times.start())..=self.to.min(*times.end());
        Batches {
            latest: self.latest.filter(|latest| times.contains(&latest.time)),
            stored: self.samples.batches(times, order),
            order,
            filter: self.filter,
            buffer: Vec::new(),
        }
    }

    /// Returns the first sample at these `times`, in this `order`, whose value is not NaN.
    pub fn first_number(
        &self,
        times: RangeInclusive<Time>,
        order: Order,
        meter: Meter,
    ) -> Result<Option<Sample>, Error> {
        self.find(times, order, meter, |value| !value.is_nan())
    }

    pub fn find(
        &self,
        times: RangeInclusive<Time>,
        order: Order,
        meter: Meter,
        is_wanted: fn(f64) -> bool,
    ) -> Result<Option<Sample>, Error> {
        let mut batches = self.batches(times, order);
        while let Some(batch) = batches.next_batch() {
            meter(BATCH_NS)?;
            let mut wanted = batch.iter().filter(|sample| is_wanted(sample.value));
            let first =
                if order == Order::OldestFirst { wanted.next() } else { wanted.next_back() };
            if first.is_some() {
                return Ok(first.copied());
            }
        }
        Ok(None)
    }
}

pub struct Batches<'a> {
    stored: samples::Batches<'a>,
    latest: Option<Sample>,
    order: Order,
    filter: Option<&'a SampleFilter>,
    buffer: Vec<Sample>,
}

impl Batches<'_> {
    /// See [`samples::Batches::next_batch`].
    pub fn next_batch(&mut self) -> Option<&[Sample]> {
        let is_latest_next = self.order == Order::NewestFirst && self.latest.is_some();
        let stored = if is_latest_next { None } else { self.stored.next_batch() };
        self.buffer.clear();
        match (stored, self.filter) {
            (Some(batch), None) => return Some(batch),
            (Some(batch), Some(filter)) => {
                self.buffer.extend(batch.iter().filter(|sample| filter.passes(sample)));
            }
            (None, filter) => {
                let latest = self.latest.take()?;
                if filter.is_none_or(|filter| filter.passes(&latest)) {
                    self.buffer.push(latest);
                }
            }
        }
        Some(&self.buffer)
    }
}
