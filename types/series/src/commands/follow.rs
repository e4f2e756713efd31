//! TS.READ, which can wait for new samples.

use ringfort_core::command::context::{Cx, TimeoutReply};
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number::parse_count;

use super::read::write_range;
use super::visible;
use crate::range::{RangeQuery, Words};
use crate::samples::{Order, Time};
use crate::series::Series;
use crate::text::parse_time;

const TIME_MAX: Time = i64::MAX as Time;

struct Request {
    from: Time,
    /// The timeout, which is 0 for none, and the number of samples to wait for.
    wait: Option<(u64, usize)>,
    count_max: usize,
}

impl Request {
    /// Resolves `+` and `$` for this `series`.
    fn parse(args: &Args, series: Option<&Series>) -> Result<Request, Error> {
        let count =
            |word, error| parse_count(word).filter(|it| *it > 0).ok_or(Error::syntax(error));
        let mut wait = None;
        let mut count_max = None;
        let words = &mut Words::new(args, 3);
        while words.peek().is_some() {
            if wait.is_none() && words.accept("block") {
                let timeout_ms = parse_time(words.required()?).ok_or(Error::syntax(
                    "TSDB: BLOCK milliseconds must be a non-negative integer",
                ))?;
                let count_min =
                    count(words.required()?, "TSDB: BLOCK min_count must be a positive integer")?;
                wait = Some((timeout_ms, count_min));
            } else if count_max.is_none() && words.accept("max_count") {
                count_max =
                    Some(count(words.required()?, "TSDB: MAX_COUNT must be a positive integer")?);
            } else {
                return Err(words.arity_error());
            }
        }
        let count_max = count_max.unwrap_or(usize::MAX);
        if wait.is_some_and(|(_, count_min)| count_min > count_max) {
            return Err(Error::syntax("TSDB: BLOCK min_count must be <= MAX_COUNT"));
        }
        let last = series.and_then(|series| series.samples().last());
        let from = match args.at(2) {
            b"-" => 0,
            b"+" => last.map_or(0, |last| last.time.min(TIME_MAX)),
            b"$" => last.map_or(0, |last| last.time.saturating_add(1).min(TIME_MAX)),
            word => parse_time(word).ok_or(Error::syntax("TSDB: invalid timestamp"))?,
        };
        Ok(Request { from, wait, count_max })
    }

    fn has_enough(&self, series: &Series) -> bool {
        let times = self.from.max(series.retained_from())..=TIME_MAX;
        self.wait.is_none_or(|(_, count_min)| series.samples().count(times, count_min) >= count_min)
    }
}

/// Implements `TS.READ key time [BLOCK milliseconds count] [MAX_COUNT count]`.
pub fn read(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let now = cx.keys.now;
    let series = cx.keys.read_extension::<Series>(&key)?;
    let request = Request::parse(args, series)?;
    if let Some((timeout_ms, _)) = request.wait
        && !series.is_some_and(|series| request.has_enough(series))
    {
        let deadline = (timeout_ms > 0).then(|| now.saturating_add_unsigned(timeout_ms));
        cx.wait(deadline, TimeoutReply::Refusal);
        return Ok(());
    }
    let Some(series) = series else {
        cx.reply.array(0);
        return Ok(());
    };
    let mut query = RangeQuery::new(request.from..=TIME_MAX, Order::OldestFirst);
    query.count_max = request.count_max;
    write_range(&mut cx.reply, &query, series, None)
}

/// Whether a blocked TS.READ ends, because its key has enough samples or is no longer a series.
pub fn is_ready(keys: &Keys, args: &Args) -> bool {
    visible(keys, &keys.key(args.at(1))).is_none_or(|series| {
        Request::parse(args, Some(series)).is_ok_and(|request| request.has_enough(series))
    })
}

/// Returns the arguments of a valid TS.READ with a number for its time.
pub fn settled(keys: &Keys, args: &Args) -> OwnedArgs {
    let series = visible(keys, &keys.key(args.at(1)));
    let from = Request::parse(args, series).map_or(0, |request| request.from).to_string();
    OwnedArgs::new(args.first(2).iter().chain([from.as_bytes()]).chain(args.from(3).iter()))
}

/// Returns the arguments of a valid TS.READ without BLOCK.
pub fn without_wait(args: &Args) -> OwnedArgs {
    let block_at = (3..args.len()).find(|at| args.is(*at, "block")).unwrap_or(args.len());
    OwnedArgs::new(args.first(block_at).iter().chain(args.iter().skip(block_at + 3)))
}
