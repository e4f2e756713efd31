//! Parses the arguments of a range query.

use std::ops::RangeInclusive;

use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number::{parse_double, parse_integer};

use super::RangeQuery;
use super::aggregation::{Grid, RowTime};
use crate::aggregator::Aggregator;
use crate::buckets::Buckets;
use crate::samples::{Order, Time};
use crate::text::parse_time;

/// Redis's limits.
const FILTERED_TIMES_MAX: usize = 128;
const AGGREGATORS_MAX: usize = 16;

const INVALID_AGGREGATION: Error = Error::syntax("ERR TSDB: Couldn't parse AGGREGATION");
const WRONG_NUMBER_OF_LISTS: Error =
    Error::syntax("ERR TSDB: the number of AGGREGATION arguments must be equal to numkeys");

/// The arguments of a command that have yet to be read.
pub struct Words<'a> {
    args: Args<'a>,
    at: usize,
}

impl<'a> Words<'a> {
    pub fn new(args: &Args<'a>, first: usize) -> Words<'a> {
        Words { args: *args, at: first }
    }

    pub fn peek(&self) -> Option<&'a [u8]> {
        self.args.get(self.at)
    }

    /// Takes the next word if it is `keyword`.
    pub fn accept(&mut self, keyword: &str) -> bool {
        let is_next = self.args.is(self.at, keyword);
        self.at += usize::from(is_next);
        is_next
    }

    /// Takes the words before the next of these `keywords`.
    pub fn until(&mut self, keywords: &[&str]) -> Vec<&'a [u8]> {
        let is_keyword = |at: &usize| keywords.iter().any(|keyword| self.args.is(*at, keyword));
        let end = (self.at..self.args.len()).find(is_keyword).unwrap_or(self.args.len());
        let len = end - self.at;
        self.take(len).collect()
    }

    /// Takes the next word, or fails with the error for a wrong number of arguments.
    pub fn required(&mut self) -> Result<&'a [u8], Error> {
        self.next().ok_or_else(|| self.arity_error())
    }

    pub fn arity_error(&self) -> Error {
        Error::arity(&String::from_utf8_lossy(self.args.at(0)).to_ascii_lowercase())
    }
}

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        self.peek().inspect(|_| self.at += 1)
    }
}

/// Parses the two ends of a range, which may be `-` and `+`.
pub fn parse_times(from: &[u8], to: &[u8]) -> Result<RangeInclusive<Time>, Error> {
    let from = if from == b"-" { Some(0) } else { parse_time(from) };
    let to = if to == b"+" { Some(i64::MAX as Time) } else { parse_time(to) };
    let from = from.ok_or(Error::syntax("ERR TSDB: wrong fromTimestamp"))?;
    Ok(from..=to.ok_or(Error::syntax("ERR TSDB: wrong toTimestamp"))?)
}

/// Parses what follows AGGREGATION: a list of aggregators for each of `keys`, and the duration.
pub fn parse_aggregation(
    words: &mut Words,
    keys: usize,
) -> Result<(Vec<Vec<Aggregator>>, u64), Error> {
    let lists = Vec::from_iter(words.take(keys));
    let duration = words.next();
    let has_too_few = lists.len() < keys || lists.iter().any(|list| parse_integer(list).is_some());
    if keys > 1 && (has_too_few || duration.and_then(Aggregator::named).is_some()) {
        return Err(WRONG_NUMBER_OF_LISTS);
    }
    let duration_ms = duration.and_then(parse_integer).ok_or(INVALID_AGGREGATION)?;
    let lists = lists.into_iter().map(parse_list).collect::<Result<_, _>>()?;
    if duration_ms <= 0 {
        return Err(Error::syntax("ERR TSDB: bucketDuration must be greater than zero"));
    }
    Ok((lists, duration_ms as u64))
}

fn parse_list(list: &[u8]) -> Result<Vec<Aggregator>, Error> {
    let parse = |(index, name): (usize, &[u8])| match Aggregator::named(name) {
        _ if name.is_empty() => Err(Error::syntax("ERR TSDB: Empty aggregation type in list")),
        _ if index >= AGGREGATORS_MAX => Err(Error::syntax("ERR TSDB: Too many aggregation types")),
        found => found.ok_or(Error::syntax("ERR TSDB: Unknown aggregation type")),
    };
    list.split(|byte| *byte == b',').enumerate().map(parse).collect()
}

impl RangeQuery {
    /// Parses the times and the options of a command with this many `keys`.
    ///
    /// `other` is called at any word that is not an option of a range, and must take at least that. It
    /// should ignore one that it does not know, as Redis does: Grafana sends a stray number.
    pub fn parse(
        words: &mut Words,
        keys: usize,
        order: Order,
        mut other: impl FnMut(&mut Words) -> CommandResult,
    ) -> Result<RangeQuery, Error> {
        let from = words.required()?;
        let to = words.required()?;
        let mut query = RangeQuery::new(parse_times(from, to)?, order);
        let mut duration_ms = None;
        let mut alignment = None;
        let mut row_time = RowTime::Start;
        let mut has_empty = false;
        while words.peek().is_some() {
            if words.accept("aggregation") {
                let (lists, ms) = parse_aggregation(words, keys)?;
                query.lists = lists;
                duration_ms = Some(ms);
            } else if words.accept("count") {
                query.count_max = parse_count(words)?;
            } else if words.accept("latest") {
                query.has_latest = true;
            } else if words.accept("align") {
                alignment = Some(parse_alignment(words.required()?)?);
            } else if words.accept("buckettimestamp") {
                row_time = parse_row_time(words.required()?)?;
            } else if words.accept("empty") {
                has_empty = true;
            } else if words.accept("filter_by_ts") {
                query.filter.times = parse_filtered_times(words)?;
            } else if words.accept("filter_by_value") {
                query.filter.values = Some(parse_filtered_values(words)?);
            } else {
                other(words)?;
            }
        }
        let alignment = match alignment {
            None => 0,
            Some(_) if duration_ms.is_none() => {
                return Err(Error::syntax(
                    "ERR TSDB: ALIGN parameter can only be used with AGGREGATION",
                ));
            }
            Some(Alignment::At(time)) => time,
            Some(Alignment::Start) => parse_time(from).ok_or(Error::syntax(
                "ERR TSDB: start alignment can only be used with explicit start timestamp",
            ))?,
            Some(Alignment::End) => parse_time(to).ok_or(Error::syntax(
                "ERR TSDB: end alignment can only be used with explicit end timestamp",
            ))?,
        };
        let buckets = duration_ms.map(|duration_ms| Buckets { duration_ms, alignment });
        query.grid = buckets.map(|buckets| Grid { buckets, row_time, has_empty });
        Ok(query)
    }
}

enum Alignment {
    Start,
    End,
    At(Time),
}

fn parse_alignment(word: &[u8]) -> Result<Alignment, Error> {
    match &word.to_ascii_lowercase()[..] {
        b"start" | b"-" => Ok(Alignment::Start),
        b"end" | b"+" => Ok(Alignment::End),
        _ => parse_time(word)
            .map(Alignment::At)
            .ok_or(Error::syntax("ERR TSDB: unknown ALIGN parameter")),
    }
}

fn parse_row_time(word: &[u8]) -> Result<RowTime, Error> {
    match &word.to_ascii_lowercase()[..] {
        b"start" | b"-" => Ok(RowTime::Start),
        b"mid" | b"~" => Ok(RowTime::Middle),
        b"end" | b"+" => Ok(RowTime::End),
        _ => Err(Error::syntax("ERR TSDB: unknown BUCKETTIMESTAMP parameter")),
    }
}

fn parse_count(words: &mut Words) -> Result<usize, Error> {
    let word = words.next().ok_or(Error::syntax("ERR TSDB: COUNT argument is missing"))?;
    match parse_integer(word) {
        Some(count @ 1..) => Ok(count as usize),
        Some(_) => Err(Error::syntax("ERR TSDB: Invalid COUNT value")),
        None => Err(Error::syntax("ERR TSDB: Couldn't parse COUNT")),
    }
}

fn parse_filtered_times(words: &mut Words) -> Result<Vec<Time>, Error> {
    let mut times = Vec::new();
    while let Some(time) = words.peek().and_then(parse_time) {
        // Redis would ignore the further times, and so omit their samples.
        if times.len() == FILTERED_TIMES_MAX {
            return Err(Error::syntax("ERR TSDB: FILTER_BY_TS takes at most 128 timestamps"));
        }
        times.insert(times.partition_point(|earlier| *earlier < time), time);
        words.next();
    }
    if times.is_empty() {
        return Err(Error::syntax("ERR TSDB: FILTER_BY_TS one or more arguments are missing"));
    }
    Ok(times)
}

fn parse_filtered_values(words: &mut Words) -> Result<RangeInclusive<f64>, Error> {
    let Some((min, max)) = words.next().zip(words.next()) else {
        return Err(Error::syntax("ERR TSDB: FILTER_BY_VALUE one or more arguments are missing"));
    };
    let min = parse_double(min).ok_or(Error::syntax("ERR TSDB: Couldn't parse MIN"))?;
    Ok(min..=parse_double(max).ok_or(Error::syntax("ERR TSDB: Couldn't parse MAX"))?)
}
