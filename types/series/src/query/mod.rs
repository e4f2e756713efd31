//! The commands that find series by their labels, in steps that the caller can spread over time,
//! threads and shards.
//!
//! 1. A [`Scan`] finds the series under their stripes' locks, and copies what the query needs.
//! 2. [`Query::evaluate`] turns those copies into a [`Row`] each.
//! 3. A coordinator collects the rows of all shards.
//! 4. [`Query::write_reply`] sorts and groups them.

mod filter;
mod parse;
mod reply;
mod scan;

use std::collections::HashSet;

use filter::Filter;
use ringfort_resp::error::Error;
use ringfort_resp::{Reply, Value};
use ringfort_store::Descriptor;
pub use scan::Scan;

use crate::aggregator::Aggregator;
pub use crate::range::Meter;
use crate::range::{QUERY_BYTES_MAX, TOO_LARGE};
use crate::range::{RangeQuery, Table};
use crate::samples::Sample;
use crate::series::Series;

pub struct Query {
    kind: Kind,
    filter: Filter,
    shown: Shown,
}

enum Kind {
    /// TS.QUERYINDEX.
    Keys,
    /// TS.QUERYLABELS.
    LabelNames,
    LabelValues(Box<[u8]>),
    /// TS.MGET.
    Last {
        has_latest: bool,
    },
    /// TS.MRANGE and TS.MREVRANGE.
    Ranges(Box<Ranges>),
}

struct Ranges {
    range: RangeQuery,
    grouping: Option<Grouping>,
    omits_empty: bool,
}

struct Grouping {
    label: Box<[u8]>,
    reducer: Aggregator,
}

/// The labels that the reply has for each series.
enum Shown {
    Nothing,
    All,
    Selected(Vec<Box<[u8]>>),
}

/// What a [`Scan`] has copied of one series.
pub struct Found {
    descriptor: Descriptor,
    /// A copy that shares its blocks, if the query reads a range.
    series: Option<Box<Series>>,
    /// The last sample for TS.MGET, and otherwise the open bucket for LATEST.
    sample: Option<Sample>,
}

/// One series' part of a query's result.
pub struct Row {
    descriptor: Descriptor,
    table: Table,
}

impl Found {
    /// Returns the memory that it may keep alive, once its series has changed or left for the tier.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Found>() + self.series.as_ref().map_or(0, |it| it.samples().memory_bytes())
    }

    pub fn key(&self) -> &[u8] {
        self.descriptor.key()
    }
}

impl Row {
    /// The estimated time to make, sort or write a row, apart from its samples.
    pub const COST_NS: usize = 200;

    pub fn key(&self) -> &[u8] {
        self.descriptor.key()
    }

    /// Leaves out the descriptor, which its key usually shares.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Row>() + self.table.memory_bytes()
    }
}

impl Query {
    /// Whether it returns samples, and not only names.
    pub fn reads_samples(&self) -> bool {
        matches!(self.kind, Kind::Last { .. } | Kind::Ranges(_))
    }

    fn has_latest(&self) -> bool {
        match &self.kind {
            Kind::Last { has_latest } => *has_latest,
            Kind::Ranges(ranges) => ranges.range.has_latest,
            Kind::Keys | Kind::LabelNames | Kind::LabelValues(_) => false,
        }
    }

    fn width(&self) -> usize {
        match &self.kind {
            Kind::Ranges(ranges) => ranges.range.width(0),
            _ => 1,
        }
    }

    /// Returns the names or values that a series contributes to TS.QUERYLABELS.
    fn label_texts<'a>(&'a self, descriptor: &'a Descriptor) -> impl Iterator<Item = &'a [u8]> {
        descriptor.labels().filter_map(|(name, value)| match &self.kind {
            Kind::LabelValues(wanted) => (**wanted == *name).then_some(value),
            _ => Some(name),
        })
    }

    /// For TS.QUERYLABELS, drops the series that add nothing to the texts that have been `seen`. A
    /// million series may have only a few.
    pub fn drop_repeated(&self, found: &mut Vec<Found>, seen: &mut HashSet<Box<[u8]>>) {
        if !matches!(self.kind, Kind::LabelNames | Kind::LabelValues(_)) {
            return;
        }
        found.retain(|found| {
            let len_before = seen.len();
            for text in self.label_texts(&found.descriptor) {
                if !seen.contains(text) {
                    seen.insert(text.into());
                }
            }
            seen.len() > len_before
        });
    }

    pub fn evaluate(&self, found: &[Found], meter: Meter) -> Result<Vec<Row>, Error> {
        meter(found.len() * Row::COST_NS)?;
        let mut rows = Vec::with_capacity(found.len());
        let mut room_bytes = QUERY_BYTES_MAX;
        for Found { descriptor, series, sample } in found {
            let mut table = Table::new(self.width());
            if let (Kind::Ranges(ranges), Some(series)) = (&self.kind, series) {
                ranges.range.rows(0, series, *sample, meter)?.for_each(|time, values| {
                    table.push(time, values);
                    if table.memory_bytes() > room_bytes { Err(TOO_LARGE.into()) } else { Ok(()) }
                })?;
            } else if let Some(Sample { time, value }) = sample {
                table.push(*time, &[*value]);
            }
            table.shrink_to_fit();
            room_bytes = room_bytes.saturating_sub(table.memory_bytes());
            rows.push(Row { descriptor: descriptor.clone(), table });
        }
        Ok(rows)
    }

    /// Writes a shard's `rows` for its coordinator: each as its key, its samples, and its labels.
    pub fn write_rows(&self, reply: &mut Reply, rows: &[&Row], meter: Meter) -> Result<(), Error> {
        reply.array(rows.len());
        for Row { descriptor, table } in rows {
            meter(Row::COST_NS + table.memory_bytes())?;
            reply.array(2 + 2 * descriptor.labels().count());
            reply.bulk(descriptor.key());
            reply.bulk(&table.to_bytes());
            descriptor.labels().flat_map(<[&[u8]; 2]>::from).for_each(|text| reply.bulk(text));
        }
        Ok(())
    }

    /// Reads the rows that [`Query::write_rows`] has written.
    pub fn read_rows(&self, written: &[Value], meter: Meter) -> Result<Vec<Row>, Error> {
        let read = |row| {
            let row =
                self.read_row(row).ok_or(Error::new("ERR a shard has sent an invalid reply"))?;
            meter(Row::COST_NS + row.table.memory_bytes())?;
            Ok(row)
        };
        written.iter().map(read).collect()
    }

    fn read_row(&self, row: &Value) -> Option<Row> {
        let words = row.members().iter().map(Value::bytes).collect::<Option<Vec<_>>>()?;
        let [key, cells, labels @ ..] = &words[..] else { return None };
        let labels = labels.chunks_exact(2).map(|pair| (pair[0], pair[1]));
        Some(Row {
            descriptor: Descriptor::new(key, &[], labels),
            table: Table::from_bytes(self.width(), cells)?,
        })
    }
}
