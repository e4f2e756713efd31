//! The commands that read the series that they name.

use std::cell::Cell;

use ringfort_core::command::context::Cx;
use ringfort_core::command::{cost, growth};
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number::parse_count;
use ringfort_store::extension::ExtensionValue;

use super::{found, links, read};
use crate::range::{NUMBER_NS, QUERY_BYTES_MAX, RangeQuery, Stop, TOO_LARGE, Table, Words};
use crate::samples::{Extent, Order, Sample, Samples, Time};
use crate::series::Series;
use crate::text::{self, write_row};

/// Implements `TS.GET key [LATEST]`.
pub fn get(cx: &mut Cx, args: &Args) -> CommandResult {
    if args.len() > 3 {
        return Err(Error::arity("ts.get"));
    }
    let key = cx.keys.key(args.at(1));
    let mut last = read(&mut cx.keys, &key)?.samples().last();
    if args.is(2, "latest") {
        last = links::latest(&cx.keys, &key, found(&cx.keys, &key)).or(last);
    } else if args.len() == 3 {
        return Err(Error::syntax("ERR TSDB: wrong 3rd argument"));
    }
    text::write_sample(&mut cx.reply, last);
    Ok(())
}

/// Implements `TS.RANGE key from to [option …]`.
pub fn range(cx: &mut Cx, args: &Args) -> CommandResult {
    range_in(cx, args, Order::OldestFirst)
}

/// Implements TS.REVRANGE, with the arguments of TS.RANGE.
pub fn reverse_range(cx: &mut Cx, args: &Args) -> CommandResult {
    range_in(cx, args, Order::NewestFirst)
}

fn range_in(cx: &mut Cx, args: &Args, order: Order) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    read(&mut cx.keys, &key)?;
    let query = RangeQuery::parse(&mut Words::new(args, 2), 1, order, skip_word)?;
    let series = found(&cx.keys, &key);
    let latest = if query.has_latest { links::latest(&cx.keys, &key, series) } else { None };
    write_range(&mut cx.reply, &query, series, latest)
}

fn skip_word(words: &mut Words) -> CommandResult {
    words.next();
    Ok(())
}

/// Returns a meter that makes a command a job once it has taken too long.
fn cost_meter() -> impl Fn(usize) -> CommandResult {
    let spent_ns = Cell::new(0);
    move |ns| {
        spent_ns.set(spent_ns.get() + ns);
        cost::check(spent_ns.get(), 1)
    }
}

pub(super) fn write_range(
    reply: &mut Reply,
    query: &RangeQuery,
    series: &Series,
    latest: Option<Sample>,
) -> CommandResult {
    let meter = cost_meter();
    let rows = query.rows(0, series, latest, &meter)?;
    let write = |reply: &mut Reply| {
        rows.for_each(
            |time, values| if write_row(reply, time, values) { Ok(()) } else { Err(Stop::Enough) },
        )
    };
    // A reply can leave in parts only after its length. Reading twice keeps its memory bounded.
    if reply.is_streamed() {
        reply.array(rows.for_each(|_, _| Ok(()))?);
        return write(reply).map(drop);
    }
    let header = reply.deferred();
    let count = write(reply)?;
    reply.finish_array(header, count);
    Ok(())
}

/// Implements `TS.NRANGE count key … from to [option …]`.
pub fn joined_range(cx: &mut Cx, args: &Args) -> CommandResult {
    join(cx, args, Order::OldestFirst)
}

/// Implements TS.NREVRANGE, with the arguments of TS.NRANGE.
pub fn joined_reverse_range(cx: &mut Cx, args: &Args) -> CommandResult {
    join(cx, args, Order::NewestFirst)
}

pub(super) fn key_count(args: &Args) -> Result<usize, Error> {
    let count = parse_count(args.at(1)).filter(|count| *count > 0);
    let count = count.ok_or(Error::syntax("ERR TSDB: numkeys must be a positive integer"))?;
    if count > args.len() - 4 { Err(Words::new(args, 0).arity_error()) } else { Ok(count) }
}

fn join(cx: &mut Cx, args: &Args, order: Order) -> CommandResult {
    let count = key_count(args)?;
    let query = RangeQuery::parse(&mut Words::new(args, 2 + count), count, order, skip_word)?;
    let keys = Vec::from_iter(args.iter().skip(2).take(count).map(|name| cx.keys.key(name)));
    for key in &keys {
        read(&mut cx.keys, key)?;
    }
    let meter = cost_meter();
    let mut tables = Vec::new();
    let mut earlier_bytes = 0;
    for (index, key) in keys.iter().enumerate() {
        let series = found(&cx.keys, key);
        let latest = if query.has_latest { links::latest(&cx.keys, key, series) } else { None };
        let mut table = Table::new(query.width(index));
        let mut reserved_bytes = 0;
        query.rows(index, series, latest, &meter)?.for_each(|time, values| {
            table.push(time, values);
            if table.memory_bytes() > reserved_bytes {
                reserved_bytes = table.memory_bytes();
                reserve_joined(earlier_bytes + reserved_bytes)?;
            }
            Ok(())
        })?;
        earlier_bytes += table.memory_bytes();
        tables.push(table);
    }
    let width: usize = tables.iter().map(Table::width).sum();
    let mut rows_len = 0;
    each_joined_row(&tables, &query, |_, _| {
        rows_len += 1;
        !cost::exceeds(rows_len, width * NUMBER_NS)
    });
    cost::check(rows_len, width * NUMBER_NS)?;
    let reply = &mut cx.reply;
    reply.array(rows_len);
    each_joined_row(&tables, &query, |time, values| {
        if !text::reserve_row(reply, width) {
            return false;
        }
        reply.array(2);
        reply.int(time as i64);
        reply.array_of(values, |reply, value| text::write_value(reply, *value));
        true
    });
    Ok(())
}

fn reserve_joined(bytes: usize) -> CommandResult {
    if bytes > QUERY_BYTES_MAX {
        return Err(TOO_LARGE);
    }
    growth::reserve(bytes)
}

/// Calls `take` with each time that any table has, and all tables' values, until it returns `false`.
fn each_joined_row(
    tables: &[Table],
    query: &RangeQuery,
    mut take: impl FnMut(Time, &[f64]) -> bool,
) {
    let mut rests = Vec::from_iter(tables.iter().map(|table| table.rows().peekable()));
    let mut row = Vec::new();
    for _ in 0..query.count_max {
        let times = rests.iter_mut().filter_map(|rest| rest.peek().map(|(time, _)| *time));
        let next = if query.order == Order::OldestFirst { times.min() } else { times.max() };
        let Some(time) = next else { return };
        row.clear();
        for (rest, table) in rests.iter_mut().zip(tables) {
            match rest.next_if(|(own, _)| *own == time) {
                Some((_, values)) => row.extend_from_slice(values),
                None => row.resize(row.len() + table.width(), f64::NAN),
            }
        }
        if !take(time, &row) {
            return;
        }
    }
}

/// Implements `TS.INFO key [DEBUG]`.
pub fn info(cx: &mut Cx, args: &Args) -> CommandResult {
    if args.len() > 3 {
        return Err(Error::arity("ts.info"));
    }
    let key = cx.keys.key(args.at(1));
    read(&mut cx.keys, &key)?;
    let series = found(&cx.keys, &key);
    let samples = series.samples();
    let is_debug = args.is(2, "debug");
    if is_debug {
        cost::check(samples.extents_len(), 10 * cost::READ)?;
    }
    let expired = series.retained_from().checked_sub(1);
    let expired = expired.map_or(0, |until| samples.count(0..=until, cost::steps_max(1)));
    cost::check(expired, 1)?;
    let options = &series.options;
    let memory_bytes =
        size_of::<Series>() + series.memory_bytes() + series.description().memory_bytes();
    let reply = &mut cx.reply;
    reply.map(if is_debug { 16 } else { 14 });
    field(reply, "totalSamples").int((samples.len() - expired) as i64);
    field(reply, "memoryUsage").int(memory_bytes as i64);
    field(reply, "firstTimestamp").int(samples.time_at(expired).unwrap_or(0) as i64);
    field(reply, "lastTimestamp").int(samples.last().map_or(0, |last| last.time) as i64);
    field(reply, "retentionTime").int(options.retention_ms as i64);
    field(reply, "chunkCount").int(samples.extents_len().max(1) as i64);
    field(reply, "chunkSize").int(options.chunk_bytes.into());
    field(reply, "chunkType").simple(if options.is_compressed {
        "compressed"
    } else {
        "uncompressed"
    });
    field(reply, "duplicatePolicy")
        .or_null(options.duplicate_policy.map(|it| it.name()), Reply::simple);
    text::write_labels(field(reply, "labels"), series.description().labels());
    let source = links::source(&cx.keys, &key, series).and(series.source());
    field(reply, "sourceKey").or_null(source, Reply::bulk);
    let rules = links::rules(&cx.keys, &key, series);
    text::begin_entries(field(reply, "rules"), rules.len());
    for (destination, rule) in rules {
        text::begin_entry(reply, &destination, 3);
        reply.int(rule.buckets.duration_ms as i64);
        reply.simple(&rule.aggregator().name().to_ascii_uppercase());
        reply.int(rule.buckets.alignment as i64);
    }
    field(reply, "ignoreMaxTimeDiff").int(options.ignored_ms as i64);
    field(reply, "ignoreMaxValDiff").double(options.ignored_difference);
    if is_debug {
        field(reply, "keySelfName").bulk(key.bytes);
        write_chunks(field(reply, "Chunks"), samples);
    }
    Ok(())
}

/// Lists the blocks. As in Redis, an empty series has one chunk, whose times are -1.
fn write_chunks(reply: &mut Reply, samples: &Samples) {
    let empty = Extent { times: Time::MAX..=Time::MAX, len: 0, bytes: 0 };
    reply.array(samples.extents_len().max(1));
    for Extent { times, len, bytes } in
        samples.extents().chain((samples.len() == 0).then_some(empty))
    {
        reply.map(5);
        field(reply, "startTimestamp").int(*times.start() as i64);
        field(reply, "endTimestamp").int(*times.end() as i64);
        field(reply, "samples").int(len as i64);
        field(reply, "size").int(bytes as i64);
        field(reply, "bytesPerSample").double(bytes as f64 / len.max(1) as f64);
    }
}

fn field<'r, 'a>(reply: &'r mut Reply<'a>, name: &str) -> &'r mut Reply<'a> {
    reply.simple(name);
    reply
}
