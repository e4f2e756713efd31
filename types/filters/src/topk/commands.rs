//! The TOPK commands.

use std::cmp::Reverse;

use ringfort_core::command::context::Cx;
use ringfort_core::command::cost;
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number::{parse_double, parse_integer};

use super::format::ENTRY_BYTES;
use super::heap::{Entry, Heap};
use super::{TopK, fingerprint};
use crate::command::{self, integer_in};
use crate::limits;
use crate::paged::Paged;

const MISSING: Error = Error::state("TopK: key does not exist");
/// The run of spaces is Redis's.
const BAD_INCREMENT: Error = Error::new(
    "TopK: increment must be an integer greater or equal to 0                            \
     and smaller or equal to 100,000",
);
const INCREMENT_MAX: u32 = 100_000;

/// Implements `TOPK.RESERVE key k [width depth decay]`.
pub fn reserve(cx: &mut Cx, args: &Args) -> CommandResult {
    if !matches!(args.len(), 3 | 6) {
        return Err(Error::arity("topk.reserve"));
    }
    let key = cx.keys.key(args.at(1));
    if cx.keys.write(&key).is_some() {
        return Err(Error::state("TopK: key already exists"));
    }
    let size = |index, error| integer_in(args.at(index), 1..=u32::MAX.into(), error);
    let k = size(2, "TopK: invalid k")?;
    let (mut width, mut depth, mut decay) = (8, 7, 0.9);
    if args.len() == 6 {
        (width, depth) = (size(3, "TopK: invalid width")?, size(4, "TopK: invalid depth")?);
        decay = parse_double(args.at(5))
            .filter(|it| *it > 0.0 && *it <= 1.0)
            .ok_or(Error::syntax("TopK: invalid decay value. must be '<= 1' & '> 0'"))?;
    }
    let bytes = (width * depth).saturating_mul(8).saturating_add(k * ENTRY_BYTES as u64);
    let error = "ERR Insufficient memory to create topk data structure";
    limits::check_new_array(&cx.keys, bytes, error)?;
    cost::check(k as usize, cost::SCAN)?;
    let top = TopK {
        width: width as u32,
        depth: depth as u32,
        decay,
        buckets: Paged::zeroed((width * depth) as usize),
        heap: Heap::new(vec![Entry::default(); k as usize]),
        random_state: 0,
    };
    command::create(cx, &key, args, top)
}

/// Implements `TOPK.ADD key item [item ...]`.
pub fn add(cx: &mut Cx, args: &Args) -> CommandResult {
    add_all(cx, args, args.from(2).iter().map(|item| (item, Some(1))))
}

/// Implements `TOPK.INCRBY key item increment [item increment ...]`.
pub fn incrby(cx: &mut Cx, args: &Args) -> CommandResult {
    if !args.len().is_multiple_of(2) {
        return Err(Error::arity("topk.incrby"));
    }
    let pairs = (2..args.len()).step_by(2).map(|index| {
        let increment = parse_integer(args.at(index + 1)).and_then(|it| u32::try_from(it).ok());
        (args.at(index), increment.filter(|it| *it <= INCREMENT_MAX))
    });
    add_all(cx, args, pairs)
}

/// Adds the items before the first invalid increment, as a Redis primary or replica does. The reply
/// has an error for each of the others.
fn add_all<'a>(
    cx: &mut Cx,
    args: &Args,
    pairs: impl ExactSizeIterator<Item = (&'a [u8], Option<u32>)> + Clone,
) -> CommandResult {
    let (key, count) = (cx.keys.key(args.at(1)), pairs.len());
    let valid = pairs.map_while(|(item, increment)| Some((item, increment?)));
    let added = cx.keys.edit_extension(&key, |top: &mut TopK| {
        check_cost(top, &args.from(2))?;
        let draws = valid.clone().map(|(_, increment)| increment as usize).sum();
        cost::check(draws, top.depth as usize * cost::SCAN)?;
        command::reserve_pages(top, count * top.depth as usize, || 0)?;
        cx.reply.array(count);
        let mut added = 0;
        for (item, increment) in valid {
            cx.reply.or_null(top.add(item, increment), |reply, expelled| reply.bulk(&expelled));
            added += 1;
        }
        (added..count).for_each(|_| cx.reply.error(&BAD_INCREMENT));
        Ok(added)
    });
    if added?.ok_or(MISSING)? > 0 {
        command::changed(cx, &key, args);
    }
    Ok(())
}

/// Implements `TOPK.QUERY key item [item ...]`.
pub fn query(cx: &mut Cx, args: &Args) -> CommandResult {
    let (top, items) = (lookup(&mut cx.keys, args)?, args.from(2));
    check_cost(top, &items)?;
    cx.reply.array_of(items.iter(), |reply, item| {
        reply.boolean(top.heap.contains(item, fingerprint(item)));
    });
    Ok(())
}

/// Implements `TOPK.COUNT key item [item ...]`.
pub fn count(cx: &mut Cx, args: &Args) -> CommandResult {
    let (top, items) = (lookup(&mut cx.keys, args)?, args.from(2));
    check_cost(top, &items)?;
    cx.reply.array_of(items.iter(), |reply, item| reply.int(top.count(item).into()));
    Ok(())
}

fn check_cost(top: &TopK, items: &Args) -> CommandResult {
    let depth = top.depth as usize;
    command::check_items(items, depth + 1, depth * cost::READ + 2 * top.heap.entries().len())
}

/// Implements `TOPK.LIST key [WITHCOUNT]`. As in Redis, the option may be abbreviated.
pub fn list(cx: &mut Cx, args: &Args) -> CommandResult {
    if args.len() > 3 {
        return Err(Error::arity("topk.list"));
    }
    if args.get(2).is_some_and(|word| !b"withcount".starts_with(&word.to_ascii_lowercase())) {
        return Err(Error::syntax("WITHCOUNT keyword expected"));
    }
    let (heap, has_counts) = (&lookup(&mut cx.keys, args)?.heap, args.len() == 3);
    cost::check(heap.entries().len(), cost::LOOKUP)?;
    cost::check_bytes(heap.memory_bytes())?;
    let mut entries: Vec<_> = heap.entries().iter().filter(|entry| entry.count > 0).collect();
    entries.sort_by_key(|entry| Reverse(entry.count));
    cx.reply.array(entries.len() * if has_counts { 2 } else { 1 });
    for entry in entries {
        cx.reply.bulk(entry.text());
        if has_counts {
            cx.reply.int(entry.count.into());
        }
    }
    Ok(())
}

/// Implements `TOPK.INFO key`.
pub fn info(cx: &mut Cx, args: &Args) -> CommandResult {
    let top = lookup(&mut cx.keys, args)?;
    let k = top.heap.entries().len() as u64;
    let sizes = [("k", k), ("width", top.width.into()), ("depth", top.depth.into())];
    cx.reply.map(sizes.len() + 1);
    command::info_fields(&mut cx.reply, &sizes);
    cx.reply.simple("decay");
    cx.reply.double(top.decay);
    Ok(())
}

fn lookup<'a>(keys: &'a mut Keys, args: &Args) -> Result<&'a TopK, Error> {
    let key = keys.key(args.at(1));
    keys.read_extension(&key)?.ok_or(MISSING)
}
