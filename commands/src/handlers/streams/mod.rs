//! The stream commands.
//!
//! The data structure is in `ringfort_collections::stream`. This module handles arguments, replies,
//! keyspace events and propagation.
//!
//! These follow the redis.io command reference, and were checked against redis-server 7.0.15. The
//! changes in 7.2 were checked against Valkey 9.1: consumers are created on their first attempt,
//! and XINFO has `inactive` and `active-time`. The additions of Redis 8.2 to 8.8 were checked
//! against redis-server 8.8.

pub mod add;
pub mod claim;
pub mod consumers;
pub mod delete;
pub mod group;
pub mod idempotence;
mod ids;
pub mod info;
pub mod pending;
mod propagation;
pub mod range;
pub mod read;
mod read_options;
pub mod release;
mod reply;
pub mod set_id;
/// Checks the [`cost`] of visiting up to `count` entries of `range`, for `each_ns` per entry apart
/// from its size.
#[inline]
fn check_entries(
    log: &EntryLog,
    range: RangeInclusive<StreamId>,
    count: usize,
    each_ns: usize,
) -> CommandResult {
    let len = log.len() as usize;
    let each_ns = each_ns + cost::copying_ns(log.memory_bytes() / len.max(1));
    if !cost::exceeds(count.min(len), each_ns) {
        return Ok(());
    }
    cost::check(log.len_bound(range, cost::steps_max(each_ns)), each_ns)
}

/// Checks the [`cost`] of a trim, which removes whole nodes unless it follows `references`.
#[inline]
fn check_trim(log: &EntryLog, trim: &Trim, references: Option<References>) -> CommandResult {
    let each_ns = if references.unwrap_or_default() == References::Keep { 5 } else { cost::EDIT };
    let limit = reply::limit(trim.limit as usize);
    match trim.keep {
        TrimThreshold::Newest(kept) => {
            cost::check(limit.min(log.len().saturating_sub(kept) as usize), each_ns)
        }
        TrimThreshold::From(id) => check_entries(log, StreamId::MIN..=id, limit, each_ns),
    }
}

#[cfg(test)]
mod tests;
pub mod trim;
mod trim_options;

use std::ops::RangeInclusive;

use ringfort_collections::Stream;
use ringfort_collections::stream::{ConsumerId, GroupMut};
use ringfort_collections::stream::{EntryLog, References, StreamId, Trim, TrimThreshold};
use ringfort_core::keyspace::keys::{EditOutcome, Keys};
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::error::CommandResult;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_store::{Key, OwnedEntry, Type, Value, ValueMut};

use crate::cost;

const NO_SUCH_KEY_FOR_GROUP: Error = Error::state(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
     option to create an empty stream automatically.",
);

/// Looks up the stream at `key` for reading.
fn read<'k>(keys: &'k mut Keys, key: &Key) -> Result<Option<&'k Stream>, Error> {
    Ok(keys.read_collection(key, Type::Stream)?.and_then(stream_of))
}

/// Looks up the stream at `key` in preparation for a write.
fn look<'k>(keys: &'k mut Keys, key: &Key) -> Result<Option<&'k Stream>, Error> {
    Ok(keys.write_collection(key, Type::Stream)?.and_then(stream_of))
}

/// Calls `f` to modify the stream at `key`. Returns `None` if the key does not exist.
fn edit<R>(
    keys: &mut Keys,
    key: &Key,
    f: impl FnOnce(&mut Stream) -> R,
) -> Result<Option<R>, Error> {
    let edited = keys.edit(key, Type::Stream, |entry, _| with_stream(entry, f))?;
    Ok(edited.map(|EditOutcome { result, .. }| result))
}

/// Calls `f` to modify the stream in `entry`. Panics if the entry holds another type.
#[inline]
fn with_stream<R>(entry: &mut OwnedEntry, f: impl FnOnce(&mut Stream) -> R) -> R {
    match entry.value_mut() {
        ValueMut::Stream(stream) => f(stream),
        _ => unreachable!("the entry's type was checked"),
    }
}

fn stream_of(value: Value<'_>) -> Option<&Stream> {
    match value {
        Value::Stream(stream) => Some(stream),
        _ => None,
    }
}

/// Returns the group's consumer `name`, and sets its last-seen time to `now`. Creates it if needed,
/// and notes that in `created`.
fn seen_consumer(group: &mut GroupMut, name: &[u8], now: i64, created: &mut bool) -> ConsumerId {
    let consumer = group.find_consumer(name).unwrap_or_else(|| {
        *created = true;
        group.create_consumer(name, now).expect("the consumer does not exist yet")
    });
    group.consumer_seen(consumer, now);
    consumer
}

/// Counts `changes` changes to a stream's consumer groups. As in Redis, these do not affect WATCH.
/// Unlike Redis, this invalidates the key for client-side caching, because clients can cache
/// XPENDING and XINFO replies.
fn count_group_changes(keys: &mut Keys, key: &Key, changes: usize) {
    keys.keyspace.stats.dirty += changes as u64;
    if changes > 0 {
        keys.invalidate(key);
    }
}

/// Counts one change to a stream's consumer groups, and emits the keyspace event `event`.
fn group_changed(keys: &mut Keys, key: &Key, event: &'static str) {
    count_group_changes(keys, key, 1);
    keys.notify(key, EventClasses::STREAM, event);
}

/// Lets the clients that are blocked on the stream check it again, without affecting WATCH.
fn wake_readers(keys: &mut Keys, key: &Key) {
    if keys.keyspace.followers.are_there() {
        keys.keyspace.note_touched(keys.database, key.bytes);
    }
}

fn no_group(key: &[u8], group: &[u8]) -> Error {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    Error::text(format!("NOGROUP No such key '{key}' or consumer group '{group}'"))
        .with_kind(ErrorKind::State)
}

fn no_group_of_key(key: &[u8], group: &[u8]) -> Error {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    Error::text(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
        .with_kind(ErrorKind::State)
}
