//! Sorts and groups a query's rows, and writes the reply.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use ringfort_resp::Reply;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_store::{Descriptor, Label};

use super::{Grouping, Kind, Meter, Query, Ranges, Row, Shown};
use crate::aggregator::{Accumulator, Aggregator};
use crate::range::{NUMBER_NS, RangeQuery, Table};
use crate::samples::{Order, Sample, Time};
use crate::text;

impl Query {
    /// Writes the reply for the `rows` of all shards. Of several rows for one key, the first counts.
    pub fn write_reply(
        &self,
        reply: &mut Reply,
        mut rows: Vec<&Row>,
        meter: Meter,
    ) -> CommandResult {
        rows.sort_by_cached_key(|row| (prefix_of(row.key()), row.key()));
        rows.dedup_by_key(|row| row.key());
        match &self.kind {
            Kind::Keys => write_set(reply, rows.iter().map(|row| row.key())),
            Kind::LabelNames | Kind::LabelValues(_) => {
                let texts = BTreeSet::from_iter(
                    rows.iter().flat_map(|row| self.label_texts(&row.descriptor)),
                );
                write_set(reply, texts.into_iter());
            }
            Kind::Last { .. } => return self.write_last_samples(reply, &rows, meter),
            Kind::Ranges(ranges) => return self.write_ranges(reply, rows, ranges, meter),
        }
        Ok(())
    }

    fn write_last_samples(&self, reply: &mut Reply, rows: &[&Row], meter: Meter) -> CommandResult {
        text::begin_entries(reply, rows.len());
        for Row { descriptor, table } in rows {
            text::begin_entry(reply, descriptor.key(), 2);
            self.write_labels(reply, descriptor.labels(), meter)?;
            let sample =
                table.rows().next().map(|(time, values)| Sample { time, value: values[0] });
            text::write_sample(reply, sample);
        }
        Ok(())
    }

    fn write_ranges(
        &self,
        reply: &mut Reply,
        mut rows: Vec<&Row>,
        ranges: &Ranges,
        meter: Meter,
    ) -> CommandResult {
        if let Some(grouping) = &ranges.grouping {
            return self.write_groups(reply, &rows, &ranges.range, grouping, meter);
        }
        rows.retain(|row| !ranges.omits_empty || row.table.len() > 0);
        text::begin_entries(reply, rows.len());
        for Row { descriptor, table } in rows {
            text::begin_entry(reply, descriptor.key(), if reply.is_resp3() { 3 } else { 2 });
            self.write_labels(reply, descriptor.labels(), meter)?;
            let aggregators = ranges.range.aggregators(0).iter();
            write_note(reply, "aggregators", aggregators.map(|it| it.name().as_bytes()));
            write_table(reply, table, meter)?;
        }
        Ok(())
    }

    fn write_groups(
        &self,
        reply: &mut Reply,
        rows: &[&Row],
        range: &RangeQuery,
        Grouping { label, reducer }: &Grouping,
        meter: Meter,
    ) -> CommandResult {
        let mut groups = BTreeMap::<&[u8], Vec<&Row>>::new();
        for row in rows {
            if let Some(value) = value_of(&row.descriptor, label) {
                groups.entry(value).or_default().push(row);
            }
        }
        text::begin_entries(reply, groups.len());
        for (value, members) in groups {
            let sources = Vec::from_iter(members.iter().map(|row| row.key()));
            let joined_sources = sources.join(&b',');
            let reducer_name = reducer.name().as_bytes();
            let labels: [Label; 3] =
                [(label, value), (b"__reducer__", reducer_name), (b"__source__", &joined_sources)];
            // RESP3 has notes for the last two.
            let shown_len =
                if reply.is_resp3() && matches!(self.shown, Shown::All) { 1 } else { 3 };
            text::begin_entry(
                reply,
                &[label, &b"="[..], value].concat(),
                if reply.is_resp3() { 4 } else { 2 },
            );
            self.write_labels(reply, labels[..shown_len].iter().copied(), meter)?;
            write_note(reply, "reducers", [reducer_name].into_iter());
            write_note(reply, "sources", sources.into_iter());
            write_table(reply, &reduce(&members, *reducer, range, meter)?, meter)?;
        }
        Ok(())
    }

    fn write_labels<'a>(
        &self,
        reply: &mut Reply,
        labels: impl Iterator<Item = Label<'a>> + Clone,
        meter: Meter,
    ) -> CommandResult {
        let bytes: usize = match &self.shown {
            Shown::Nothing => 0,
            Shown::All => labels.clone().map(|(name, value)| name.len() + value.len()).sum(),
            Shown::Selected(names) => names.iter().map(|name| name.len()).sum(),
        };
        meter(Row::COST_NS + bytes)?;
        match &self.shown {
            Shown::Nothing => text::begin_entries(reply, 0),
            Shown::All => text::write_labels(reply, labels),
            Shown::Selected(names) => {
                text::begin_entries(reply, names.len());
                for selected in names {
                    match labels.clone().find(|(name, _)| name.eq_ignore_ascii_case(selected)) {
                        Some((name, value)) => text::write_label(reply, name, Some(value)),
                        None => text::write_label(reply, selected, None),
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns the start of a key. Comparing those needs no access to the keys, which are scattered in
/// memory.
fn prefix_of(key: &[u8]) -> [u8; 32] {
    std::array::from_fn(|at| key.get(at).copied().unwrap_or(0))
}

fn value_of<'a>(descriptor: &'a Descriptor, label: &[u8]) -> Option<&'a [u8]> {
    descriptor.labels().find(|(name, _)| *name == label).map(|(_, value)| value)
}

/// Reduces the values that the `members` of a group have at each time.
fn reduce(
    members: &[&Row],
    reducer: Aggregator,
    range: &RangeQuery,
    meter: Meter,
) -> Result<Table, Error> {
    let rank = |time: Time| if range.order == Order::OldestFirst { time } else { !time };
    let mut rests = Vec::from_iter(members.iter().map(|row| row.table.rows().peekable()));
    let mut heads = BinaryHeap::new();
    for (index, rest) in rests.iter_mut().enumerate() {
        heads.extend(rest.peek().map(|(time, _)| Reverse((rank(*time), index))));
    }
    let mut reduced = Table::new(1);
    while let Some(&Reverse((next_rank, _))) = heads.peek()
        && reduced.len() < range.count_max
    {
        let mut accumulator = Accumulator::new(reducer);
        while let Some(&Reverse((own_rank, index))) = heads.peek()
            && own_rank == next_rank
        {
            meter(2 * NUMBER_NS)?;
            heads.pop();
            let (time, values) = rests[index].next().expect("a head has a row");
            accumulator.add(&[Sample { time, value: values[0] }]);
            heads.extend(rests[index].peek().map(|(time, _)| Reverse((rank(*time), index))));
        }
        let empty = if reducer.counts() { 0.0 } else { f64::NAN };
        reduced.push(rank(next_rank), &[accumulator.result(None).unwrap_or(empty)]);
    }
    Ok(reduced)
}

fn write_set<'a>(reply: &mut Reply, texts: impl ExactSizeIterator<Item = &'a [u8]>) {
    reply.set(texts.len());
    texts.for_each(|text| reply.bulk(text));
}

/// Writes a named list that only RESP3 has.
fn write_note<'a>(reply: &mut Reply, name: &str, texts: impl ExactSizeIterator<Item = &'a [u8]>) {
    if reply.is_resp3() {
        reply.map(1);
        reply.field(name).array_of(texts, Reply::bulk);
    }
}

fn write_table(reply: &mut Reply, table: &Table, meter: Meter) -> CommandResult {
    reply.array(table.len());
    for (time, values) in table.rows() {
        meter((1 + values.len()) * NUMBER_NS)?;
        text::write_row(reply, time, values);
    }
    meter(Row::COST_NS)
}
