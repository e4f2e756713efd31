//! The commands that access list elements by index or by value: LLEN, LINDEX, LRANGE, LSET,
//! LINSERT, LTRIM and LREM.

use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::Type;
use ringfort_store::values::list::{self, ListRef};

use super::limit;
use super::positions::check_search;
use crate::cost;
use crate::handlers::context::Cx;
use crate::handlers::{finish_removal, index_range};

/// Implements `LLEN key`.
pub fn llen(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let len = cx.keys.read_collection(&key, Type::List)?.map_or(0, |it| ListRef::of(it).len());
    cx.reply.int(len as i64);
    Ok(())
}

/// Implements `LINDEX key index`. The key's existence and type are checked before the index is
/// parsed.
pub fn lindex(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let Some(value) = cx.keys.read_collection(&key, Type::List)? else {
        cx.reply.null();
        return Ok(());
    };
    let index = number::integer(args.at(2))?;
    if ListRef::of(value).with_element(index, |element| cx.reply.element(element)).is_none() {
        cx.reply.null();
    }
    Ok(())
}

/// Implements `LRANGE key start stop`.
pub fn lrange(cx: &mut Cx, args: &Args) -> CommandResult {
    let (start, stop) = (number::integer(args.at(2))?, number::integer(args.at(3))?);
    let key = cx.keys.key(args.at(1));
    let Some(value) = cx.keys.read_collection(&key, Type::List)? else {
        cx.reply.array(0);
        return Ok(());
    };
    let list = ListRef::of(value);
    let range = index_range(start, stop, list.len());
    cost::check_elements(range.len(), cost::READ, list.element_bytes())?;
    cx.reply.array(range.len());
    list.walk(range, false, |element| cx.reply.element(element));
    Ok(())
}

/// Implements `LSET key index element`. The key's existence and type are checked before the index
/// is parsed.
pub fn lset(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let limit = limit(&cx.keys);
    let edited = cx.keys.edit(&key, Type::List, |entry, _| {
        let index = number::integer(args.at(2))?;
        if list::set(entry, index, args.at(3), limit) { Ok(()) } else { Err(Error::OUT_OF_RANGE) }
    })?;
    edited.ok_or(Error::NO_SUCH_KEY)?.result?;
    cx.keys.changed(&key, EventClasses::LIST, "lset");
    cx.keys.propagate_verbatim(args);
    cx.reply.ok();
    Ok(())
}

/// Implements `LINSERT key BEFORE | AFTER pivot element`.
pub fn linsert(cx: &mut Cx, args: &Args) -> CommandResult {
    let is_before = args.is(2, "before");
    if !is_before && !args.is(2, "after") {
        return Err(Error::SYNTAX);
    }
    let key = cx.keys.key(args.at(1));
    let limit = limit(&cx.keys);
    let edited = cx.keys.try_edit(&key, Type::List, |entry, _| {
        check_search(ListRef::of(entry.get().value()), args.at(3), false, 1)?;
        Ok(list::insert(entry, args.at(3), is_before, args.at(4), limit))
    })?;
    match edited.map(|edited| edited.result) {
        None => cx.reply.int(0),
        Some(None) => cx.reply.int(-1),
        Some(Some(len)) => {
            cx.keys.changed(&key, EventClasses::LIST, "linsert");
            cx.keys.propagate_verbatim(args);
            cx.reply.int(len as i64);
        }
    }
    Ok(())
}

/// Implements `LTRIM key start stop`.
pub fn ltrim(cx: &mut Cx, args: &Args) -> CommandResult {
    let (start, stop) = (number::integer(args.at(2))?, number::integer(args.at(3))?);
    let key = cx.keys.key(args.at(1));
    let limit = limit(&cx.keys);
    let edited = cx.keys.edit(&key, Type::List, |entry, _| {
        let kept = index_range(start, stop, ListRef::of(entry.get().value()).len());
        list::trim(entry, kept, limit)
    })?;
    if let Some(edited) = edited {
        // The event is emitted even if nothing was removed, but then no change is counted.
        cx.keys.changed_many(&key, EventClasses::LIST, "ltrim", edited.result as u64);
        cx.keys.notify_if_emptied(&key, edited.removed);
        if edited.result > 0 {
            cx.keys.propagate_verbatim(args);
        }
    }
    cx.reply.ok();
    Ok(())
}

/// Implements `LREM key count element`.
pub fn lrem(cx: &mut Cx, args: &Args) -> CommandResult {
    let count = number::integer(args.at(2))?;
    let key = cx.keys.key(args.at(1));
    let limit = limit(&cx.keys);
    let edited = cx.keys.try_edit(&key, Type::List, |entry, _| {
        let wanted = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
        check_search(ListRef::of(entry.get().value()), args.at(3), count < 0, wanted)?;
        Ok(list::remove(entry, count, args.at(3), limit))
    })?;
    finish_removal(cx, args, &key, EventClasses::LIST, "lrem", edited, &[])
}
