//! LMOVE and RPOPLPUSH, which move an element between lists.

use ringfort_core::keyspace::keys::EditOutcome;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_store::values::list::{self, End};
use ringfort_store::{OwnedEntry, Type};

use super::ends::push_texts;
use super::{limit, pop_event, push_event};
use crate::handlers::context::Cx;

/// Implements `LMOVE source destination LEFT | RIGHT LEFT | RIGHT`.
pub fn lmove(cx: &mut Cx, args: &Args) -> CommandResult {
    move_or_null(cx, args, super::end(args, 3)?, super::end(args, 4)?)
}

/// Implements `RPOPLPUSH source destination`.
pub fn rpoplpush(cx: &mut Cx, args: &Args) -> CommandResult {
    move_or_null(cx, args, End::Right, End::Left)
}

fn move_or_null(cx: &mut Cx, args: &Args, from: End, to: End) -> CommandResult {
    if moved(cx, args, from, to)? {
        cx.keys.propagate_verbatim(args);
    } else {
        cx.reply.null();
    }
    Ok(())
}

/// Pops an element from the source list (argument 1), pushes it onto the destination (argument 2)
/// and replies with it. Returns `false` and does nothing if the source does not exist.
pub(super) fn moved(cx: &mut Cx, args: &Args, from: End, to: End) -> Result<bool, Error> {
    let Cx { keys, reply, .. } = cx;
    let (source, target) = (keys.key(args.at(1)), keys.key(args.at(2)));
    let limit = limit(keys);
    let pop = |entry: &mut OwnedEntry| {
        list::pop(entry, from, limit, |it| it.to_vec()).expect("stored lists are never empty")
    };
    if source.bytes == target.bytes {
        let edited = keys.edit(&source, Type::List, |entry, _| {
            let element = pop(entry);
            list::push_one(entry, to, &element, limit);
            reply.bulk(&element);
        })?;
        if edited.is_some() {
            keys.changed_many(&target, EventClasses::LIST, push_event(to), 0);
            keys.changed(&source, EventClasses::LIST, pop_event(from));
        }
        return Ok(edited.is_some());
    }
    if keys.write_collection(&source, Type::List)?.is_none() {
        return Ok(false);
    }
    keys.write_collection(&target, Type::List)?;
    let edited = keys.edit(&source, Type::List, |entry, _| pop(entry))?;
    let Some(EditOutcome { result: element, removed }) = edited else { return Ok(false) };
    push_texts(keys, &target, to, std::iter::once(&element[..]), true)?;
    // The push event precedes the pop event. The pop counts one change for the whole move.
    keys.changed_many(&target, EventClasses::LIST, push_event(to), 0);
    reply.bulk(&element);
    super::popped(keys, &source, from, 1, removed);
    Ok(true)
}
