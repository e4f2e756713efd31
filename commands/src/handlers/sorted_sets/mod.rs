//! The sorted set commands.
//!
//! Replies, keyspace events and propagated commands follow the redis.io command reference. They
//! were checked against redis-server 7.0.15, and against Valkey 9 for the additions in 7.2 and for
//! score formatting.

pub mod combine;
pub mod pop;
pub mod range;
pub mod read;
pub mod write;

#[cfg(test)]
mod tests;

use ringfort_collections::Growth;
use ringfort_collections::listpack::Element;
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::Reply;
use ringfort_resp::error::Error;
use ringfort_resp::text::score;
use ringfort_store::values::sorted_set::{ScoredMembers, SortedSetView, collect};
use ringfort_store::{Key, Type};

use crate::handlers::context::Cx;
use crate::handlers::store_result;

/// Looks up the sorted set at `key` for reading. Fails if the key holds another type.
#[inline]
fn read<'a>(keys: &'a mut Keys, key: &Key) -> Result<Option<SortedSetView<'a>>, Error> {
    Ok(keys.read_collection(key, Type::SortedSet)?.map(SortedSetView::of))
}

/// Writes the array header for `count` calls of [`reply_pair`].
fn start_pairs(reply: &mut Reply, count: usize) {
    reply.array(if reply.is_resp3() { count } else { count * 2 });
}

/// Writes a member and its score, which RESP3 nests in an array.
#[inline]
fn reply_pair(reply: &mut Reply, member: Element, score: f64) {
    let is_resp3 = reply.is_resp3();
    if is_resp3 {
        reply.array(2);
    }
    reply.element(member);
    match score::whole(score) {
        // This saves copying the digits through a `ScoreText`. Zero may need its sign.
        Some(whole) if whole != 0 && !is_resp3 => reply.bulk_int(whole),
        _ => reply.double(score),
    }
}

/// Replaces the value at `key` with a sorted set of `members` and emits the
/// keyspace event `event`, or deletes the key if there are none. Returns whether anything changed.
/// Fails if the members exceed the collection size limit.
pub(super) fn store(
    cx: &mut Cx,
    key: &Key,
    members: &ScoredMembers,
    event: &'static str,
) -> Result<bool, Error> {
    let limits = cx.keys.keyspace.settings.limits;
    limits.check_room(0, Growth::of(members.len(), members.text_bytes()))?;
    let hasher = &cx.keys.keyspace.hasher;
    let result = (!members.is_empty()).then(|| collect(members.pairs(), hasher, &limits));
    store_result(&mut cx.keys, key, EventClasses::ZSET, event, result)
}
