//! Pushing and popping at the ends: LPUSH, RPUSH, LPUSHX, RPUSHX, LPOP, RPOP, LMPOP.

use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::values::list::{self, End};
use ringfort_store::{Key, Type};

use super::{limit, pop_name, popped, push_event};
use crate::cost;
use crate::handlers::MUST_BE_POSITIVE;
use crate::handlers::context::Cx;
use crate::handlers::multi_pop::MultiPop;

/// Implements `LPUSH key element [element …]`.
pub fn lpush(cx: &mut Cx, args: &Args) -> CommandResult {
    push(cx, args, End::Left, true)
}

/// Implements `RPUSH key element [element …]`.
pub fn rpush(cx: &mut Cx, args: &Args) -> CommandResult {
    push(cx, args, End::Right, true)
}

/// Implements `LPUSHX key element [element …]`.
pub fn lpushx(cx: &mut Cx, args: &Args) -> CommandResult {
    push(cx, args, End::Left, false)
}

/// Implements `RPUSHX key element [element …]`.
pub fn rpushx(cx: &mut Cx, args: &Args) -> CommandResult {
    push(cx, args, End::Right, false)
}

#[inline]
fn push(cx: &mut Cx, args: &Args, end: End, creates: bool) -> CommandResult {
    cost::check(args.len(), cost::READ)?;
    let key = cx.keys.key(args.at(1));
    let texts = args.from(2);
    let Some(len) = push_texts(&mut cx.keys, &key, end, texts.iter(), creates)? else {
        cx.reply.int(0);
        return Ok(());
    };
    cx.keys.changed_many(&key, EventClasses::LIST, push_event(end), texts.len() as u64);
    cx.keys.propagate_verbatim(args);
    cx.reply.int(len as i64);
    Ok(())
}

/// Pushes the elements `texts` onto `end` of the list at `key`, without recording a change or
/// propagating. A missing list is created if `creates` is set. Returns the new length, or `None` if
/// the list is missing and was not created.
#[inline]
pub(super) fn push_texts<'t>(
    keys: &mut Keys,
    key: &Key,
    end: End,
    texts: impl ExactSizeIterator<Item = &'t [u8]> + Clone,
    creates: bool,
) -> Result<Option<usize>, Error> {
    let limit = limit(keys);
    let pushed =
        keys.edit(key, Type::List, |entry, _| list::push(entry, end, texts.clone(), limit));
    if let Some(edited) = pushed? {
        return Ok(Some(edited.result));
    }
    if !creates {
        return Ok(None);
    }
    let count = texts.len();
    keys.create(key, list::created(end, texts, limit));
    Ok(Some(count))
}

/// Implements `LPOP key [count]`.
pub fn lpop(cx: &mut Cx, args: &Args) -> CommandResult {
    pop(cx, args, End::Left)
}

/// Implements `RPOP key [count]`.
pub fn rpop(cx: &mut Cx, args: &Args) -> CommandResult {
    pop(cx, args, End::Right)
}

#[inline]
fn pop(cx: &mut Cx, args: &Args, end: End) -> CommandResult {
    match args.len() {
        2 => {}
        3 => return pop_count(cx, args, end),
        _ => return Err(Error::arity(super::pop_event(end))),
    }
    let key = cx.keys.key(args.at(1));
    let limit = limit(&cx.keys);
    let reply = &mut cx.reply;
    let edited = cx.keys.edit(&key, Type::List, |entry, _| {
        list::pop(entry, end, limit, |element| reply.element(element));
    })?;
    match edited {
        None => cx.reply.null(),
        Some(edited) => {
            popped(&mut cx.keys, &key, end, 1, edited.removed);
            cx.keys.propagate_verbatim(args);
        }
    }
    Ok(())
}

fn pop_count(cx: &mut Cx, args: &Args, end: End) -> CommandResult {
    let count = number::parse_count(args.at(2)).ok_or(MUST_BE_POSITIVE)?;
    let key = cx.keys.key(args.at(1));
    if count == 0 {
        match cx.keys.write_collection(&key, Type::List)? {
            None => cx.reply.null_array(),
            Some(_) => cx.reply.array(0),
        }
        return Ok(());
    }
    match pop_into(&mut cx.keys, &mut cx.reply, &key, end, count, |_| {})? {
        None => cx.reply.null_array(),
        Some(_) => cx.keys.propagate_verbatim(args),
    }
    Ok(())
}

/// Pops up to `count` elements from the list at `key` and records the change. Calls `head` to write
/// any reply prefix, then writes the elements as an array. Returns the number popped, or `None`,
/// without writing anything, if the list does not exist.
fn pop_into(
    keys: &mut Keys,
    reply: &mut Reply,
    key: &Key,
    end: End,
    count: usize,
    head: impl FnOnce(&mut Reply),
) -> Result<Option<usize>, Error> {
    let limit = limit(keys);
    let edited = keys.try_edit(key, Type::List, |entry, _| {
        let view = list::ListRef::of(entry.get().value());
        let count = count.min(view.len());
        cost::check_elements(count, cost::READ, view.element_bytes())?;
        head(reply);
        reply.array(count);
        list::pop_many(entry, end, count, limit, |element| reply.element(element));
        Ok(count)
    })?;
    let Some(edited) = edited else { return Ok(None) };
    popped(keys, key, end, edited.result, edited.removed);
    Ok(Some(edited.result))
}

/// Implements `LMPOP numkeys key [key …] LEFT | RIGHT [COUNT count]`.
pub fn lmpop(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = multi_pop(args, 1)?;
    if !pop_first(cx, args, &options)? {
        cx.reply.null_array();
    }
    Ok(())
}

/// Parses the arguments of LMPOP or BLMPOP. `at` is the position of `numkeys`.
pub(super) fn multi_pop(args: &Args, at: usize) -> Result<MultiPop<End>, Error> {
    MultiPop::parse(args, at, |index| super::end(args, index))
}

/// Runs LMPOP: pops from the first key that holds a list, replies and propagates. Returns `false`
/// without writing a reply if none of the keys exists.
pub(super) fn pop_first(cx: &mut Cx, args: &Args, options: &MultiPop<End>) -> Result<bool, Error> {
    for index in options.keys.clone() {
        let key = cx.keys.key(args.at(index));
        let head = |reply: &mut Reply| {
            reply.array(2);
            reply.bulk(key.bytes);
        };
        let Cx { keys, reply, .. } = cx;
        if let Some(count) = pop_into(keys, reply, &key, options.end, options.count, head)? {
            let mut digits = itoa::Buffer::new();
            let count = digits.format(count).as_bytes();
            cx.keys.propagate(&[pop_name(options.end), key.bytes, count]);
            return Ok(true);
        }
    }
    Ok(false)
}
