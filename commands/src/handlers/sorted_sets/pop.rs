//! The commands that pop the lowest or highest scoring members: ZPOPMIN, ZPOPMAX, ZMPOP and their
//! blocking variants.

use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::values::sorted_set::{self, SortedSetView};
use ringfort_store::{Key, Type};

use super::read;
use crate::cost;
use crate::handlers::MUST_BE_POSITIVE;
use crate::handlers::blocking::deadline_in_seconds;
use crate::handlers::context::{Cx, TimeoutReply};
use crate::handlers::multi_pop::MultiPop;

/// The end of a sorted set to pop from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Lowest,
    Highest,
}

impl End {
    fn event(self) -> &'static str {
        match self {
            End::Lowest => "zpopmin",
            End::Highest => "zpopmax",
        }
    }

    fn command(self) -> &'static [u8] {
        match self {
            End::Lowest => b"ZPOPMIN",
            End::Highest => b"ZPOPMAX",
        }
    }

    fn parse(word: &[u8]) -> Option<End> {
        match word {
            _ if word.eq_ignore_ascii_case(b"min") => Some(End::Lowest),
            _ if word.eq_ignore_ascii_case(b"max") => Some(End::Highest),
            _ => None,
        }
    }
}

/// Pops up to `count` members from `end` of the sorted set at `key`, records the change, and
/// returns how many were popped. Calls `head` with that number to start the reply, then writes each
/// member and score, as a two-element array if `nested`. Writes nothing if the key does not exist.
fn pop(
    cx: &mut Cx,
    key: &Key,
    end: End,
    count: usize,
    nested: bool,
    head: impl FnOnce(&mut Reply, usize),
) -> Result<usize, Error> {
    let Cx { keys, reply, .. } = cx;
    let edited = keys.try_edit(key, Type::SortedSet, |entry, hasher| {
        let view = SortedSetView::of(entry.get().value());
        let len = view.len();
        let count = count.min(len);
        cost::check_elements(count, cost::EDIT, view.element_bytes())?;
        head(reply, count);
        let ranks = match end {
            End::Lowest => 0..count,
            End::Highest => len - count..len,
        };
        view.walk(ranks.clone(), end == End::Highest, |member, score| {
            if nested {
                reply.array(2);
            }
            reply.element(member);
            reply.double(score);
        });
        sorted_set::remove_ranks(entry, hasher, ranks);
        Ok(count)
    })?;
    let Some(edited) = edited else { return Ok(0) };
    if edited.result > 0 {
        keys.changed_many(key, EventClasses::ZSET, end.event(), edited.result as u64);
        keys.notify_if_emptied(key, edited.removed);
    }
    Ok(edited.result)
}

/// Implements `ZPOPMIN key [count]`.
pub fn zpopmin(cx: &mut Cx, args: &Args) -> CommandResult {
    pop_of_one(cx, args, End::Lowest)
}

/// Implements `ZPOPMAX key [count]`.
pub fn zpopmax(cx: &mut Cx, args: &Args) -> CommandResult {
    pop_of_one(cx, args, End::Highest)
}

fn pop_of_one(cx: &mut Cx, args: &Args, end: End) -> CommandResult {
    if args.len() > 3 {
        return Err(Error::SYNTAX);
    }
    let count = args.get(2).map_or(Some(1), number::parse_count).ok_or(MUST_BE_POSITIVE)?;
    let key = cx.keys.key(args.at(1));
    // If a count is given, the RESP3 reply is an array of pairs.
    let nested = args.len() == 3 && cx.reply.is_resp3();
    if count == 0 {
        read(&mut cx.keys, &key)?;
        cx.reply.array(0);
        return Ok(());
    }
    let popped = pop(cx, &key, end, count, nested, |reply, count| {
        reply.array(if nested { count } else { count * 2 });
    })?;
    if popped > 0 {
        cx.keys.propagate_verbatim(args);
    } else {
        cx.reply.array(0);
    }
    Ok(())
}

/// Implements `BZPOPMIN key [key …] timeout`.
pub fn bzpopmin(cx: &mut Cx, args: &Args) -> CommandResult {
    pop_or_wait(cx, args, End::Lowest)
}

/// Implements `BZPOPMAX key [key …] timeout`.
pub fn bzpopmax(cx: &mut Cx, args: &Args) -> CommandResult {
    pop_or_wait(cx, args, End::Highest)
}

fn pop_or_wait(cx: &mut Cx, args: &Args, end: End) -> CommandResult {
    let last = args.len() - 1;
    let deadline = deadline_in_seconds(args.at(last), cx.keys.now)?;
    for at in 1..last {
        let key = cx.keys.key(args.at(at));
        let popped = pop(cx, &key, end, 1, false, |reply, _| {
            reply.array(3);
            reply.bulk(key.bytes);
        })?;
        if popped > 0 {
            cx.keys.propagate(&[end.command(), key.bytes]);
            return Ok(());
        }
    }
    cx.wait(deadline, TimeoutReply::NullArray);
    Ok(())
}

/// Parses the arguments of ZMPOP or BZMPOP. `at` is the position of `numkeys`.
fn multi_pop(args: &Args, at: usize) -> Result<MultiPop<End>, Error> {
    MultiPop::parse(args, at, |index| End::parse(args.at(index)).ok_or(Error::SYNTAX))
}

/// Pops from the first existing key for ZMPOP and BZMPOP, replies, and propagates it as ZPOPMIN or
/// ZPOPMAX. Fails with WRONGTYPE if that key is not a sorted set. Returns `false` without writing a
/// reply if none of the keys exists.
fn pop_first(cx: &mut Cx, args: &Args, options: &MultiPop<End>) -> Result<bool, Error> {
    for index in options.keys.clone() {
        let key = cx.keys.key(args.at(index));
        let popped = pop(cx, &key, options.end, options.count, true, |reply, count| {
            reply.array(2);
            reply.bulk(key.bytes);
            reply.array(count);
        })?;
        if popped > 0 {
            let mut digits = itoa::Buffer::new();
            let digits = digits.format(popped).as_bytes();
            cx.keys.propagate(&[options.end.command(), key.bytes, digits]);
            return Ok(true);
        }
    }
    Ok(false)
}

/// Implements `ZMPOP numkeys key [key …] MIN | MAX [COUNT count]`.
pub fn zmpop(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = multi_pop(args, 1)?;
    if !pop_first(cx, args, &options)? {
        cx.reply.null_array();
    }
    Ok(())
}

/// Implements `BZMPOP timeout numkeys key [key …] MIN | MAX [COUNT count]`.
pub fn bzmpop(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = multi_pop(args, 2)?;
    let deadline = deadline_in_seconds(args.at(1), cx.keys.now)?;
    if !pop_first(cx, args, &options)? {
        cx.wait(deadline, TimeoutReply::NullArray);
    }
    Ok(())
}

/// Returns whether `key` can serve a blocked pop, because it holds a sorted set.
pub fn is_ready(keys: &mut Keys, key: &Key) -> bool {
    keys.peek(key).is_some_and(|entry| entry.value_type() == Type::SortedSet)
}
