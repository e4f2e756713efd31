//! The blocking list commands: BLPOP, BRPOP, BLMPOP, BLMOVE and BRPOPLPUSH.
//!
//! If an element is available, each behaves like its non-blocking variant and is propagated as that
//! variant.

use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::args::Args;
use ringfort_resp::error::CommandResult;
use ringfort_store::values::list::{self, End, ListRef};
use ringfort_store::{Key, Type};

use super::ends::{multi_pop, pop_first};
use super::{limit, move_many, moves, pop_name, popped};
use crate::handlers::blocking::deadline_in_seconds;
use crate::handlers::context::{Cx, TimeoutReply};
use crate::table::{Command, WaitsFor};

/// Implements `BLPOP key [key …] timeout`.
pub fn blpop(cx: &mut Cx, args: &Args) -> CommandResult {
    pop(cx, args, End::Left)
}

/// Implements `BRPOP key [key …] timeout`.
pub fn brpop(cx: &mut Cx, args: &Args) -> CommandResult {
    pop(cx, args, End::Right)
}

fn pop(cx: &mut Cx, args: &Args, end: End) -> CommandResult {
    let last = args.len() - 1;
    let deadline = deadline_in_seconds(args.at(last), cx.keys.now)?;
    let limit = limit(&cx.keys);
    for index in 1..last {
        let key = cx.keys.key(args.at(index));
        let reply = &mut cx.reply;
        let edited = cx.keys.edit(&key, Type::List, |entry, _| {
            reply.array(2);
            reply.bulk(key.bytes);
            list::pop(entry, end, limit, |element| reply.element(element));
        })?;
        if let Some(edited) = edited {
            popped(&mut cx.keys, &key, end, 1, edited.removed);
            cx.keys.propagate(&[pop_name(end), key.bytes]);
            return Ok(());
        }
    }
    cx.wait(deadline, TimeoutReply::NullArray);
    Ok(())
}

/// Implements `BLMPOP timeout numkeys key [key …] LEFT | RIGHT [COUNT count]`.
pub fn blmpop(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = multi_pop(args, 2)?;
    let deadline = deadline_in_seconds(args.at(1), cx.keys.now)?;
    if !pop_first(cx, args, &options)? {
        cx.wait(deadline, TimeoutReply::NullArray);
    }
    Ok(())
}

/// Implements `BLMOVE source destination LEFT | RIGHT LEFT | RIGHT timeout`.
pub fn blmove(cx: &mut Cx, args: &Args) -> CommandResult {
    let (from, to) = (super::end(args, 3)?, super::end(args, 4)?);
    let deadline = deadline_in_seconds(args.at(5), cx.keys.now)?;
    if moves::moved(cx, args, from, to)? {
        let parts = [&b"LMOVE"[..], args.at(1), args.at(2), args.at(3), args.at(4)];
        cx.keys.propagate(&parts);
    } else {
        cx.wait(deadline, TimeoutReply::Null);
    }
    Ok(())
}

/// Implements `BRPOPLPUSH source destination timeout`.
pub fn brpoplpush(cx: &mut Cx, args: &Args) -> CommandResult {
    let deadline = deadline_in_seconds(args.at(3), cx.keys.now)?;
    if moves::moved(cx, args, End::Right, End::Left)? {
        cx.keys.propagate(&[b"RPOPLPUSH", args.at(1), args.at(2)]);
    } else {
        cx.wait(deadline, TimeoutReply::Null);
    }
    Ok(())
}

/// Returns whether `key` can serve the blocked list command, because it holds a list that the
/// command pops from, with enough elements. A value of another type does not unblock the client.
/// Modifies no data, except to delete the key if it has expired.
pub fn is_ready(command: &Command, keys: &mut Keys, key: &Key) -> bool {
    let moves = command.spec.waits_for == WaitsFor::ListToMove;
    if moves && command.args.at(1) != key.bytes {
        return false;
    }
    let awaited = if moves { move_many::elements_awaited(&command.args) } else { 1 };
    let list = keys.peek(key).filter(|entry| entry.value_type() == Type::List);
    list.is_some_and(|entry| ListRef::of(entry.value()).len() >= awaited)
}
