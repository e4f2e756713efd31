//! Checks a history against the final content of its keys.
//!
//! The writes must be linearizable. A read must return a prefix of the final content that could have
//! existed when the read completed, and that has everything which a client had seen when it began.
//! The final content fixes the order of the writes to each key, so the check needs no search.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::time::Duration;

use super::history::{History, Outcome, Read, Value, Write};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Anomaly {
    /// An acknowledged write is missing.
    LostWrite,
    /// A key has a value that no client sent to it.
    UnknownValue,
    DuplicateWrite,
    RefusedWriteRan,
    /// Only some keys of a transaction or script have its value.
    PartialWrite,
    /// A write is not at the position that its reply stated.
    MovedWrite,
    /// Keys disagree about the order of writes.
    CyclicOrder,
    /// A write is ordered after one that was invoked only after it had completed.
    RealTimeOrder,
    /// A read returned data that was taken back.
    RevokedRead,
    /// A read returned a write that cannot have run yet.
    FutureRead,
    /// A read lacks a write that was acknowledged or read before it was invoked.
    StaleRead,
}

#[derive(Debug)]
pub struct Violation {
    pub anomaly: Anomaly,
    pub evidence: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?}: {}", self.anomaly, self.evidence)
    }
}

fn violation<T>(anomaly: Anomaly, evidence: String) -> Result<T, Violation> {
    Err(Violation { anomaly, evidence })
}

type Writes<'a> = HashMap<Value, &'a Write>;

/// Returns the first violation. `contents` has the values of each key, read after the history.
pub fn check(history: &History, contents: &[Vec<Value>]) -> Result<(), Violation> {
    let writes: Writes = history.writes.iter().map(|write| (write.value, write)).collect();
    assert_eq!(writes.len(), history.writes.len(), "each write has its own value");
    let present = check_values(&writes, contents)?;
    let is_present = |write: &Write, key: usize| present[key].contains(&write.value);

    let lost = history.writes.iter().filter(|write| {
        matches!(write.outcome, Outcome::Acknowledged(_))
            && !write.keys.iter().all(|key| is_present(write, *key))
    });
    if let lost @ [first, ..] = &lost.collect::<Vec<_>>()[..] {
        return violation(Anomaly::LostWrite, format!("{} in all, such as {first:?}", lost.len()));
    }
    for write in &history.writes {
        let copies = write.keys.iter().filter(|key| is_present(write, **key)).count();
        check_outcome(write, copies, contents)?;
    }
    let times = linearize(&writes, contents)?;
    history.reads.iter().try_for_each(|read| check_read(read, &contents[read.key], &times))?;
    (0..contents.len()).try_for_each(|key| check_freshness(history, key))
}

fn check_freshness(history: &History, key: usize) -> Result<(), Violation> {
    let reads = || history.reads.iter().filter(|read| read.key == key);
    let written = history.writes.iter().filter_map(|write| {
        let Outcome::Acknowledged(lengths) = &write.outcome else { return None };
        Some((write.call.completed, lengths[write.keys.iter().position(|it| *it == key)?]))
    });
    let seen: Vec<_> = written.chain(reads().map(|it| (it.call.completed, it.length))).collect();
    for read in reads() {
        let newer =
            |(at, length): &&(Duration, usize)| *at < read.call.invoked && *length > read.length;
        if let Some((at, length)) = seen.iter().find(newer) {
            return violation(
                Anomaly::StaleRead,
                format!("{read:?}, but it had {length} at {at:?}"),
            );
        }
    }
    Ok(())
}

/// Checks that each value was sent to its key, and occurs once. Returns the values of each key.
fn check_values(
    writes: &Writes,
    contents: &[Vec<Value>],
) -> Result<Vec<HashSet<Value>>, Violation> {
    let mut present = vec![HashSet::new(); contents.len()];
    for (key, values) in contents.iter().enumerate() {
        for value in values {
            let Some(write) = writes.get(value).filter(|write| write.keys.contains(&key)) else {
                return violation(Anomaly::UnknownValue, format!("{value} in key {key}"));
            };
            if !present[key].insert(*value) {
                return violation(Anomaly::DuplicateWrite, format!("{write:?} in key {key}"));
            }
        }
    }
    Ok(present)
}

/// Checks a write whose value is in `copies` of its keys.
fn check_outcome(write: &Write, copies: usize, contents: &[Vec<Value>]) -> Result<(), Violation> {
    let is_in_place = |(key, length): (&usize, &usize)| {
        length.checked_sub(1).and_then(|at| contents[*key].get(at)) == Some(&write.value)
    };
    let anomaly = match &write.outcome {
        Outcome::Refused if copies > 0 => Anomaly::RefusedWriteRan,
        Outcome::Indeterminate if copies > 0 && copies < write.keys.len() => Anomaly::PartialWrite,
        Outcome::Acknowledged(lengths) if !write.keys.iter().zip(lengths).all(is_in_place) => {
            Anomaly::MovedWrite
        }
        _ => return Ok(()),
    };
    violation(anomaly, format!("{write:?}"))
}

/// Gives each surviving write the earliest time at which it can have run: after its invocation, and
/// after its predecessor in each key. A linearization exists exactly if no such time is after the
/// write's acknowledgement.
fn linearize(
    writes: &Writes,
    contents: &[Vec<Value>],
) -> Result<HashMap<Value, Duration>, Violation> {
    let mut times = HashMap::new();
    let mut remaining: Vec<&[Value]> = contents.iter().map(Vec::as_slice).collect();
    let mut key_times = vec![Duration::ZERO; contents.len()];
    loop {
        let next: Vec<&Write> =
            remaining.iter().filter_map(|values| Some(writes[values.first()?])).collect();
        let is_ready = |write: &&&Write| {
            write.keys.iter().all(|key| remaining[*key].first() == Some(&write.value))
        };
        let write = match next.iter().find(is_ready) {
            Some(write) => write,
            None if next.is_empty() => return Ok(times),
            None => return violation(Anomaly::CyclicOrder, format!("{next:?}")),
        };
        let time = write.keys.iter().fold(write.call.invoked, |at, key| at.max(key_times[*key]));
        if write.outcome != Outcome::Indeterminate && time > write.call.completed {
            let evidence = format!("{write:?} follows a write that was invoked at {time:?}");
            return violation(Anomaly::RealTimeOrder, evidence);
        }
        for key in &write.keys {
            (remaining[*key], key_times[*key]) = (&remaining[*key][1..], time);
        }
        times.insert(write.value, time);
    }
}

fn check_read(
    read: &Read,
    values: &[Value],
    times: &HashMap<Value, Duration>,
) -> Result<(), Violation> {
    let Some(at) = read.length.checked_sub(1) else { return Ok(()) };
    let Some(value) = values.get(at).filter(|it| read.last.is_none_or(|last| last == **it)) else {
        let evidence = format!("{read:?}, but the key has {:?} there", values.get(at));
        return violation(Anomaly::RevokedRead, evidence);
    };
    if times[value] > read.call.completed {
        let evidence = format!("{read:?}, but {value} ran at {:?} or later", times[value]);
        return violation(Anomaly::FutureRead, evidence);
    }
    Ok(())
}

mod tests {
    use super::super::history::Call;
    use super::Outcome::{Indeterminate, Refused};
    use super::*;

    fn call([invoked, completed]: [u64; 2]) -> Call {
        let [invoked, completed] = [invoked, completed].map(Duration::from_millis);
        Call { node: 0, invoked, completed }
    }

    fn write(value: Value, keys: &[usize], interval: [u64; 2], outcome: Outcome) -> Write {
        Write { call: call(interval), value, keys: keys.to_vec(), outcome }
    }

    fn at(lengths: &[usize]) -> Outcome {
        Outcome::Acknowledged(lengths.to_vec())
    }

    fn read(length: usize, last: Option<Value>, interval: [u64; 2]) -> Read {
        Read { call: call(interval), key: 0, length, last }
    }

    fn anomaly(writes: &[Write], reads: &[Read], contents: &[&[Value]]) -> Option<Anomaly> {
        let history = History { writes: writes.to_vec(), reads: reads.to_vec() };
        let contents: Vec<_> = contents.iter().map(|values| values.to_vec()).collect();
        check(&history, &contents).err().map(|violation| violation.anomaly)
    }

    #[test]
    fn concurrent_operations_and_late_indeterminate_writes_are_valid() {
        let writes = [
            write(1, &[0], [0, 9], at(&[2])),
            write(2, &[0, 1], [1, 2], at(&[1, 1])),
            write(3, &[0], [3, 4], Indeterminate),
            write(4, &[0, 1], [3, 4], Indeterminate),
            write(5, &[0], [5, 6], Refused),
            write(6, &[0], [10, 11], at(&[3])),
        ];
        let reads = [read(0, None, [1, 21]), read(1, Some(2), [8, 21]), read(4, None, [9, 12])];
        assert_eq!(anomaly(&writes, &reads, &[&[2, 1, 6, 3], &[2]]), None);
    }

    #[test]
    fn the_contents_must_match_the_replies() {
        let writes = [
            write(1, &[0], [0, 9], at(&[1])),
            write(2, &[0, 1], [0, 9], Indeterminate),
            write(3, &[0], [0, 9], Refused),
        ];
        let found = |contents: [&[Value]; 2]| anomaly(&writes, &[], &contents);
        assert_eq!(found([&[1], &[]]), None);
        assert_eq!(found([&[2], &[2]]), Some(Anomaly::LostWrite));
        assert_eq!(found([&[1, 7], &[]]), Some(Anomaly::UnknownValue));
        assert_eq!(found([&[1], &[1]]), Some(Anomaly::UnknownValue));
        assert_eq!(found([&[1, 1], &[]]), Some(Anomaly::DuplicateWrite));
        assert_eq!(found([&[1, 3], &[]]), Some(Anomaly::RefusedWriteRan));
        assert_eq!(found([&[1], &[2]]), Some(Anomaly::PartialWrite));
        assert_eq!(found([&[2, 1], &[2]]), Some(Anomaly::MovedWrite));
    }

    #[test]
    fn keys_must_agree_on_the_order() {
        let writes =
            [write(1, &[0, 1], [0, 9], at(&[1, 2])), write(2, &[0, 1], [0, 9], at(&[2, 1]))];
        assert_eq!(anomaly(&writes, &[], &[&[1, 2], &[2, 1]]), Some(Anomaly::CyclicOrder));
    }

    #[test]
    fn the_order_must_respect_real_time() {
        let writes = [write(1, &[0], [0, 1], at(&[2])), write(2, &[0], [2, 3], Indeterminate)];
        assert_eq!(anomaly(&writes, &[], &[&[2, 1]]), Some(Anomaly::RealTimeOrder));

        // Each key is valid by itself, but the transaction puts 3 before 1.
        let writes = [
            write(1, &[1], [0, 1], at(&[2])),
            write(2, &[0, 1], [0, 9], at(&[2, 1])),
            write(3, &[0], [2, 3], at(&[1])),
        ];
        assert_eq!(anomaly(&writes, &[], &[&[3, 2], &[2, 1]]), Some(Anomaly::RealTimeOrder));
    }

    #[test]
    fn a_read_must_return_a_prefix_that_existed() {
        let writes = [write(1, &[0], [0, 1], Indeterminate), write(2, &[0], [4, 5], at(&[1]))];
        let found = |read: Read| anomaly(&writes, &[read], &[&[2]]);
        assert_eq!(found(read(1, Some(1), [2, 3])), Some(Anomaly::RevokedRead));
        assert_eq!(found(read(2, None, [6, 7])), Some(Anomaly::RevokedRead));
        assert_eq!(found(read(1, None, [2, 3])), Some(Anomaly::FutureRead));
        assert_eq!(found(read(0, None, [6, 7])), Some(Anomaly::StaleRead));
    }
}
