//! A query for a range of times, as in TS.RANGE, and the rows that it returns for one series.

mod aggregation;
mod parse;
mod selection;
mod table;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use aggregation::{Aggregation, Grid};
pub use parse::{Words, parse_aggregation, parse_times};
use ringfort_resp::error::{CommandResult, Error};
pub use selection::Selection;
use selection::{BATCH_NS, SampleFilter};
pub use table::Table;

use crate::aggregator::Aggregator;
use crate::samples::{Order, Sample, Time};
use crate::series::Series;

/// Takes the estimated nanoseconds of the next step of a query. An error ends the query.
pub type Meter<'a> = &'a dyn Fn(usize) -> CommandResult;

/// The estimated time to write one number of a reply.
pub const NUMBER_NS: usize = 30;

/// The most memory that one query takes for the rows that it joins or groups.
pub const QUERY_BYTES_MAX: usize = 1 << 30;
pub const TOO_LARGE: Error = Error::new("ERR the query would take more than 1 GiB of memory");

/// Takes the next row.
type Emit<'a> = &'a mut dyn FnMut(Time, &[f64]) -> Result<(), Stop>;

/// Why a query has ended before its last row.
pub enum Stop {
    Enough,
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Failed(error)
    }
}

#[derive(Debug)]
pub struct RangeQuery {
    times: RangeInclusive<Time>,
    pub order: Order,
    /// Whether the open bucket of a series' source counts as its last sample.
    pub has_latest: bool,
    filter: SampleFilter,
    pub count_max: usize,
    grid: Option<Grid>,
    /// The aggregators of each key that the command names. It is empty without AGGREGATION.
    lists: Vec<Vec<Aggregator>>,
}

impl RangeQuery {
    /// Returns a query for the samples at these `times`, which must fit in an `i64`.
    pub fn new(times: RangeInclusive<Time>, order: Order) -> RangeQuery {
        RangeQuery {
            times,
            order,
            has_latest: false,
            filter: SampleFilter::default(),
            count_max: usize::MAX,
            grid: None,
            lists: Vec::new(),
        }
    }

    /// Returns the aggregators of the command's key with this `index`.
    pub fn aggregators(&self, index: usize) -> &[Aggregator] {
        self.lists.get(index).map_or(&[], Vec::as_slice)
    }

    /// Returns the number of values in each row of that key.
    pub fn width(&self, index: usize) -> usize {
        self.aggregators(index).len().max(1)
    }

    /// Prepares the rows of `series`, which is the command's key with this `index`. After that, only
    /// `meter` can fail the query.
    pub fn rows<'a>(
        &'a self,
        index: usize,
        series: &'a Series,
        latest: Option<Sample>,
        meter: Meter<'a>,
    ) -> Result<Rows<'a>, Error> {
        let selection = series.retained().with_latest(latest).filtered(&self.filter);
        let aggregators = self.aggregators(index);
        let asked = self.times.clone();
        let aggregation =
            self.grid.map(|grid| Aggregation { selection, aggregators, grid, asked, meter });
        let times = match &aggregation {
            Some(aggregation) => aggregation.covered_times(self.count_max)?,
            None => Some(self.times.clone()),
        };
        Ok(Rows { query: self, selection, aggregation, times, meter })
    }
}

/// The result of a query for one series, which can be read repeatedly.
pub struct Rows<'a> {
    query: &'a RangeQuery,
    selection: Selection<'a>,
    aggregation: Option<Aggregation<'a>>,
    times: Option<RangeInclusive<Time>>,
    meter: Meter<'a>,
}

impl Rows<'_> {
    /// Calls `take` with each row until it fails, and returns their number. The meter is charged for
    /// writing them.
    pub fn for_each(
        &self,
        mut take: impl FnMut(Time, &[f64]) -> Result<(), Stop>,
    ) -> Result<usize, Error> {
        const ROWS_PER_CHARGE: usize = 64;
        let Some(times) = self.times.clone() else { return Ok(0) };
        let mut count = 0;
        let mut emit = |time, values: &[f64]| {
            take(time, values)?;
            count += 1;
            if count % ROWS_PER_CHARGE == 0 {
                (self.meter)(ROWS_PER_CHARGE * (1 + values.len()) * NUMBER_NS)?;
            }
            if count < self.query.count_max { Ok(()) } else { Err(Stop::Enough) }
        };
        let ended = match &self.aggregation {
            Some(aggregation) => aggregation.run(times, self.query.order, &mut emit),
            None => self.samples(times, emit),
        };
        match ended {
            Ok(()) | Err(Stop::Enough) => Ok(count),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    fn samples(
        &self,
        times: RangeInclusive<Time>,
        mut emit: impl FnMut(Time, &[f64]) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let mut batches = self.selection.batches(times, self.query.order);
        while let Some(batch) = batches.next_batch() {
            (self.meter)(BATCH_NS)?;
            let emit = |sample: &Sample| emit(sample.time, &[sample.value]);
            match self.query.order {
                Order::OldestFirst => batch.iter().try_for_each(emit)?,
                Order::NewestFirst => batch.iter().rev().try_for_each(emit)?,
            }
        }
        Ok(())
    }
}
