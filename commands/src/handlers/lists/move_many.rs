//! LMOVEM and BLMOVEM, which move several elements between lists.
//!
//! Both are propagated as a pop and a push. Source: redis.io, "LMOVEM", and the tests of Redis
//! 8.10.

use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::values::list::{self, End, ListRef};
use ringfort_store::{Key, Type};

use super::ends::push_texts;
use super::{limit, pop_name, popped, push_event};
use crate::cost;
use crate::handlers::blocking::deadline_in_seconds;
use crate::handlers::context::{Cx, TimeoutReply};

/// The maximum number of elements in one propagated push.
const ELEMENTS_PER_COMMAND: usize = 4096;

/// The argument positions of COUNT or EXACTLY.
const LMOVEM_OPTION_AT: usize = 5;
const BLMOVEM_OPTION_AT: usize = 6;

struct MoveOptions {
    from: End,
    to: End,
    /// Nothing is moved unless the source has this many elements.
    count_min: usize,
    count_max: usize,
    /// BULK: the elements keep their order. With OBO they are pushed in the order of their popping.
    keeps_order: bool,
}

impl MoveOptions {
    /// Parses the two ends, and `[COUNT | EXACTLY n OBO | BULK]` at position `at`.
    fn parse(args: &Args, at: usize) -> Result<MoveOptions, Error> {
        let (from, to) = (super::end(args, 3)?, super::end(args, 4)?);
        if args.len() == at {
            return Ok(MoveOptions { from, to, count_min: 1, count_max: 1, keeps_order: true });
        }
        let (is_exact, keeps_order) = (args.is(at, "exactly"), args.is(at + 2, "bulk"));
        let is_valid = args.len() == at + 3
            && (is_exact || args.is(at, "count"))
            && (keeps_order || args.is(at + 2, "obo"));
        if !is_valid {
            return Err(Error::SYNTAX);
        }
        let count = number::parse_integer(args.at(at + 1)).filter(|count| *count > 0);
        let count = count.ok_or(Error::new("ERR count should be greater than 0"))? as usize;
        let count_min = if is_exact { count } else { 1 };
        Ok(MoveOptions { from, to, count_min, count_max: count, keeps_order })
    }
}

/// Implements `LMOVEM source destination LEFT | RIGHT LEFT | RIGHT [COUNT | EXACTLY n OBO | BULK]`.
pub fn lmovem(cx: &mut Cx, args: &Args) -> CommandResult {
    if !move_elements(cx, args, &MoveOptions::parse(args, LMOVEM_OPTION_AT)?)? {
        cx.reply.null_array();
    }
    Ok(())
}

/// Implements `BLMOVEM source destination LEFT | RIGHT LEFT | RIGHT timeout [COUNT | EXACTLY n OBO
/// | BULK]`.
pub fn blmovem(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = MoveOptions::parse(args, BLMOVEM_OPTION_AT)?;
    let deadline = deadline_in_seconds(args.at(5), cx.keys.now)?;
    if !move_elements(cx, args, &options)? {
        cx.wait(deadline, TimeoutReply::NullArray);
    }
    Ok(())
}

/// Returns the number of elements that a blocked BLMOVE, BLMOVEM or BRPOPLPUSH needs.
pub(super) fn elements_awaited(args: &Args) -> usize {
    match args.len() > BLMOVEM_OPTION_AT {
        true => MoveOptions::parse(args, BLMOVEM_OPTION_AT).map_or(1, |it| it.count_min),
        false => 1,
    }
}

/// Moves the elements, and replies with them in the destination's order. Returns `false` and does
/// nothing if the source has too few.
fn move_elements(cx: &mut Cx, args: &Args, options: &MoveOptions) -> Result<bool, Error> {
    let (keys, &MoveOptions { from, to, .. }) = (&mut cx.keys, options);
    let (source, target) = (keys.key(args.at(1)), keys.key(args.at(2)));
    let list = keys.write_collection(&source, Type::List)?.map(ListRef::of);
    let (len, element_bytes) = list.map_or((0, 0), |it| (it.len(), it.element_bytes()));
    if len < options.count_min {
        return Ok(false);
    }
    keys.write_collection(&target, Type::List)?;
    let (count, limit) = (len.min(options.count_max), limit(keys));
    cost::check_elements(count, cost::LOOKUP, 3 * element_bytes)?;
    let is_rotation = source.bytes == target.bytes;
    // The elements in the order in which they are pushed.
    let mut elements = Vec::with_capacity(count);
    let edited = keys.edit(&source, Type::List, |entry, _| {
        list::pop_many(entry, from, count, limit, |element| elements.push(element.to_vec()));
        if options.keeps_order && from == to {
            elements.reverse();
        }
        // Pushing here keeps the key and its TTL even if all elements move.
        if is_rotation {
            list::push(entry, to, elements.iter().map(Vec::as_slice), limit);
        }
    })?;
    if !is_rotation {
        push_texts(keys, &target, to, elements.iter().map(Vec::as_slice), true)?;
    }
    keys.changed_many(&target, EventClasses::LIST, push_event(to), 0);
    popped(keys, &source, from, count, edited.is_some_and(|edited| edited.removed));
    match is_rotation && count == len {
        true => keys.propagate_value(&source),
        false => propagate(keys, [&source, &target], options, &elements),
    }
    if to == End::Left {
        elements.reverse();
    }
    cx.reply.array_of(&elements, |reply, element| reply.bulk(element));
    Ok(true)
}

fn propagate(
    keys: &mut Keys,
    [source, target]: [&Key; 2],
    options: &MoveOptions,
    pushed: &[Vec<u8>],
) {
    if !keys.keyspace.propagated.enabled {
        return;
    }
    keys.propagate(&[pop_name(options.from), source.bytes, pushed.len().to_string().as_bytes()]);
    let name: &[u8] = if options.to == End::Left { b"LPUSH" } else { b"RPUSH" };
    for elements in pushed.chunks(ELEMENTS_PER_COMMAND) {
        keys.propagate_list(&[name, target.bytes], elements.iter().map(Vec::as_slice));
    }
}
