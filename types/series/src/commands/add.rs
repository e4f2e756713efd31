//! The commands that add and delete samples.
//!
//! They are propagated with explicit times and without options for a new series, which has a
//! TS.CREATE of its own. So a replica needs neither its clock nor its directives.

use ringfort_core::command::context::Cx;
use ringfort_core::command::cost;
use ringfort_core::keyspace::key_list::KeyList;
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::{CommandResult, Error, ErrorKind};
use ringfort_resp::text::number::{parse_double, parse_integer};
use ringfort_store::Key;

use super::arguments::Arguments;
use super::define::create_for_sample;
use super::{WRONG_TYPE, found, links, write};
use crate::options::{Defaults, DuplicatePolicy};
use crate::range::parse_times;
use crate::samples::{Sample, Time};
use crate::series::{Added, Compactions, Series};
use crate::text::parse_value;

const NOT_A_SERIES: Error = Error::state("ERR TSDB: the key is not a TSDB key");
const INVALID_TIME: Error = Error::syntax("ERR TSDB: invalid timestamp");
const NEGATIVE_TIME: Error =
    Error::syntax("ERR TSDB: invalid timestamp, must be a nonnegative integer");

/// The estimated time to delete a sample, most of which go in whole blocks.
const REMOVAL_NS: usize = 2;

/// A sample that a series has taken.
struct Accepted {
    added: Added,
    /// The policy that has applied, if it is not the series' own.
    policy: Option<DuplicatePolicy>,
}

impl Added {
    /// Returns the reply for a sample at `time`.
    fn reply(self, time: Time) -> i64 {
        match self {
            Added::Stored => time as i64,
            Added::Ignored(newest) => newest as i64,
        }
    }
}

/// Implements `TS.ADD key time value [ON_DUPLICATE policy] [option …] [LABELS name value …]`.
pub fn add(cx: &mut Cx, args: &Args) -> CommandResult {
    let keys = &mut cx.keys;
    let key = keys.key(args.at(1));
    let sample = parse_sample(keys, args.at(2), args.at(3))?;
    let arguments = Arguments::new(keys, args, 4)?;
    let policy = arguments.policy("ON_DUPLICATE")?;
    let accepted = loop {
        match store(keys, &key, sample, policy)? {
            Some(accepted) => break accepted,
            None => create_for_sample(keys, &key, &arguments)?,
        }
    };
    if accepted.added == Added::Stored {
        keys.changed(&key, EventClasses::MODULE, "ts.add");
        propagate_add(keys, &key, sample.time, args.at(3), accepted.policy);
    }
    cx.reply.int(accepted.added.reply(sample.time));
    Ok(())
}

/// Implements `TS.MADD key time value [key time value …]`. Each sample fails on its own.
pub fn madd(cx: &mut Cx, args: &Args) -> CommandResult {
    if args.len() % 3 != 1 {
        return Err(Error::arity("ts.madd"));
    }
    let count = args.len() / 3;
    cost::check(count, cost::LOOKUP)?;
    let keys = &mut cx.keys;
    let mut command = OwnedArgs::default();
    cx.reply.array(count);
    let mut list = KeyList::new(args.iter().skip(1).step_by(3));
    for at in (1..args.len()).step_by(3) {
        let key = list.next(keys).expect("each sample has a key");
        let value = args.at(at + 2);
        let stored = parse_sample(keys, args.at(at + 1), value).and_then(|sample| {
            Ok((sample.time, store(keys, &key, sample, None)?.ok_or(NOT_A_SERIES)?))
        });
        let (time, Accepted { added, policy }) = match stored {
            Ok(stored) => stored,
            Err(error) => {
                cx.reply.error(&error);
                continue;
            }
        };
        cx.reply.int(added.reply(time));
        if added != Added::Stored {
            continue;
        }
        keys.changed(&key, EventClasses::MODULE, "ts.add");
        if policy.is_some() {
            propagate_samples(keys, &mut command);
            propagate_add(keys, &key, time, value, policy);
        } else if keys.keyspace.propagated.enabled {
            command.push(key.bytes);
            command.push(itoa::Buffer::new().format(time).as_bytes());
            command.push(value);
        }
    }
    propagate_samples(keys, &mut command);
    Ok(())
}

/// Propagates the arguments of a TS.MADD, if there are any, and clears them.
fn propagate_samples(keys: &mut Keys, samples: &mut OwnedArgs) {
    if !samples.args().is_empty() {
        keys.propagate(&Vec::from_iter([&b"TS.MADD"[..]].into_iter().chain(samples.args().iter())));
        samples.clear();
    }
}

#[inline]
fn propagate_add(
    keys: &mut Keys,
    key: &Key,
    time: Time,
    value: &[u8],
    policy: Option<DuplicatePolicy>,
) {
    if !keys.keyspace.propagated.enabled {
        return;
    }
    let mut digits = itoa::Buffer::new();
    let time = digits.format(time).as_bytes();
    match policy.map(|policy| policy.name().as_bytes()) {
        Some(policy) => {
            keys.propagate(&[b"TS.ADD", key.bytes, time, value, b"ON_DUPLICATE", policy])
        }
        None => keys.propagate(&[b"TS.ADD", key.bytes, time, value]),
    }
}

#[inline]
fn parse_sample(keys: &Keys, time: &[u8], value: &[u8]) -> Result<Sample, Error> {
    let value = parse_value(value).ok_or(Error::syntax("ERR TSDB: invalid value"))?;
    let time = parse_time(keys, time)?.try_into().map_err(|_| NEGATIVE_TIME)?;
    Ok(Sample { time, value })
}

#[inline]
fn parse_time(keys: &Keys, time: &[u8]) -> Result<i64, Error> {
    if time == b"*" { Ok(keys.now) } else { parse_integer(time).ok_or(INVALID_TIME) }
}

/// Adds a sample, and writes what its rules produce. Returns `None` if the key is missing.
#[inline]
fn store(
    keys: &mut Keys,
    key: &Key,
    sample: Sample,
    given: Option<DuplicatePolicy>,
) -> Result<Option<Accepted>, Error> {
    let default = Defaults::of(keys).duplicate_policy();
    let mut compactions = Compactions::new();
    let add = |series: &mut Series| {
        let own = series.options.duplicate_policy;
        let policy = given.or(own).unwrap_or(default);
        let added = series.add(sample, policy, &mut compactions);
        Ok(added.map(|added| Accepted { added, policy: (own != Some(policy)).then_some(policy) }))
    };
    let accepted = keys.edit_extension(key, add).map_err(|_| NOT_A_SERIES)?.transpose()?;
    if !compactions.is_empty() {
        links::apply(keys, key, compactions);
    }
    Ok(accepted)
}

/// Implements `TS.INCRBY key amount [TIMESTAMP time] [option …] [LABELS name value …]`.
pub fn increment(cx: &mut Cx, args: &Args) -> CommandResult {
    step(cx, args, 1.0, "ts.incrby")
}

/// Implements TS.DECRBY, with the arguments of TS.INCRBY.
pub fn decrement(cx: &mut Cx, args: &Args) -> CommandResult {
    step(cx, args, -1.0, "ts.decrby")
}

fn step(cx: &mut Cx, args: &Args, sign: f64, name: &'static str) -> CommandResult {
    let keys = &mut cx.keys;
    let key = keys.key(args.at(1));
    let series = keys.write_extension::<Series>(&key).map_err(|_| WRONG_TYPE)?;
    let last = series.map(|series| series.samples().last());
    let amount = parse_double(args.at(2))
        .ok_or(Error::syntax("ERR TSDB: invalid increase/decrease value"))?;
    let arguments = Arguments::new(keys, args, 3)?;
    let time = match arguments.after("TIMESTAMP") {
        Some(rest) => parse_time(keys, rest.get(0).ok_or(INVALID_TIME)?)?,
        None => keys.now,
    };
    // Redis takes a negative time for a very late one.
    if time < 0 && !keys.caller.is_primary {
        return Err(NEGATIVE_TIME.with_kind(ErrorKind::PrimaryOnlySyntax));
    }
    if last.is_none() {
        create_for_sample(keys, &key, &arguments)?;
    }
    let last = last.flatten().unwrap_or(Sample { time: 0, value: 0.0 });
    let sample = Sample { time: time as Time, value: last.value + sign * amount };
    if sample.time < last.time {
        return Err(Error::state(
            "TSDB: timestamp must be equal to or higher than the maximum existing timestamp",
        ));
    }
    if last.value.is_nan() {
        return Err(Error::state("ERR TSDB: cannot increment/decrement NaN value"));
    }
    let accepted =
        store(keys, &key, sample, Some(DuplicatePolicy::Last))?.expect("the series exists");
    if accepted.added == Added::Stored {
        keys.changed(&key, EventClasses::GENERIC, name);
        let mut digits = itoa::Buffer::new();
        keys.propagate(&[
            args.at(0),
            key.bytes,
            args.at(2),
            b"TIMESTAMP",
            digits.format(time).as_bytes(),
        ]);
    }
    cx.reply.int(accepted.added.reply(sample.time));
    Ok(())
}

/// Implements `TS.DEL key from to`.
pub fn delete(cx: &mut Cx, args: &Args) -> CommandResult {
    let keys = &mut cx.keys;
    let key = keys.key(args.at(1));
    let times = parse_times(args.at(2), args.at(3))?;
    let samples = write(keys, &key)?.samples();
    cost::check(samples.count(times.clone(), cost::steps_max(REMOVAL_NS)), REMOVAL_NS)?;
    if !keys.caller.is_primary {
        check_buckets_retained(keys, &key, *times.start())?;
    }
    let mut compactions = Compactions::new();
    let mut removed = 0;
    keys.edit_extension_untouched(&key, |series: &mut Series| {
        removed = series.remove(times, &mut compactions);
    });
    links::apply(keys, &key, compactions);
    keys.changed(&key, EventClasses::MODULE, "ts.del");
    keys.propagate_verbatim(args);
    cx.reply.int(removed as i64);
    Ok(())
}

/// Fails if a deletion from the time `from` on would recompute a bucket from a part of its samples.
fn check_buckets_retained(keys: &Keys, key: &Key, from: Time) -> CommandResult {
    let series = found(keys, key);
    let rules = links::rules(keys, key, series);
    if rules.iter().any(|(_, rule)| rule.buckets.of(from).start < series.retained_from()) {
        return Err(Error::state(
            "ERR TSDB: When a series has compactions, deleting samples or compaction buckets beyond \
             the series retention period is not possible",
        ));
    }
    Ok(())
}
