//! The commands on a single set, and SMOVE. Intersection, union and difference are in
//! `set_algebra`.
//!
//! Replies, keyspace events and propagated commands follow the redis.io command reference, and were
//! checked against redis-server 7.0.15.

use ringfort_collections::Growth;
use ringfort_collections::listpack::Element;
use ringfort_core::keyspace::keys::{Keys, NewCollection};
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_core::keyspace::scan::{ScanOptions, parse_cursor};
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::random::next_random;
use ringfort_store::values::set::{self, SetView};
use ringfort_store::{Key, Type};

use super::draws;
use crate::cost;
use crate::handlers::context::Cx;
use crate::handlers::{MUST_BE_POSITIVE, begin_scan_reply, finish_removal};

/// Implements `SADD key member [member ...]`.
pub fn sadd(cx: &mut Cx, args: &Args) -> CommandResult {
    cost::check(args.len(), cost::EDIT)?;
    let key = cx.keys.key(args.at(1));
    let added = add_all(&mut cx.keys, &key, &args.from(2))?;
    if added > 0 {
        cx.keys.changed_many(&key, EventClasses::SET, "sadd", added);
        cx.keys.propagate_verbatim(args);
    }
    cx.reply.int(added as i64);
    Ok(())
}

/// Adds `members` to the set at `key`, creating it if needed. Returns the number of new members.
#[inline]
fn add_all(keys: &mut Keys, key: &Key, members: &Args) -> Result<u64, Error> {
    let limits = keys.keyspace.settings.limits;
    let new = NewCollection::Packed(set::packing_for(members.at(0)));
    let edited = keys.edit_or_create(key, new, Growth::of_args(members), |entry, hasher| {
        if members.len() > 1 {
            set::expect_more(entry, hasher, &limits, members.len());
        }
        members.iter().filter(|member| set::add(entry, hasher, &limits, member)).count()
    })?;
    Ok(edited.result as u64)
}

/// Implements `SREM key member [member ...]`.
pub fn srem(cx: &mut Cx, args: &Args) -> CommandResult {
    cost::check(args.len(), cost::EDIT)?;
    let key = cx.keys.key(args.at(1));
    let members = args.from(2);
    let edited = cx.keys.edit(&key, Type::Set, |entry, hasher| {
        members.iter().filter(|member| set::remove(entry, hasher, member)).count()
    })?;
    finish_removal(cx, args, &key, EventClasses::SET, "srem", edited, &[])
}

/// Implements `SMOVE source destination member`.
pub fn smove(cx: &mut Cx, args: &Args) -> CommandResult {
    let (source, destination) = (cx.keys.key(args.at(1)), cx.keys.key(args.at(2)));
    let member = args.at(3);
    let hasher = cx.keys.keyspace.hasher.clone();
    let Some(there) = cx.keys.write_collection(&source, Type::Set)? else {
        cx.reply.int(0);
        return Ok(());
    };
    let is_there = SetView::of(there).contains(&hasher, member);
    let target = cx.keys.write_collection(&destination, Type::Set)?;
    let target_bytes = target.map_or(0, |set| set.arena_bytes());
    if !is_there || source.bytes == destination.bytes {
        cx.reply.int(is_there.into());
        return Ok(());
    }
    cx.keys.keyspace.settings.limits.check_room(target_bytes, Growth::of_args(&args.from(3)))?;
    let edited = cx.keys.edit(&source, Type::Set, |entry, hasher| {
        set::remove(entry, hasher, member);
    })?;
    cx.keys.changed(&source, EventClasses::SET, "srem");
    cx.keys.notify_if_emptied(&source, edited.is_some_and(|edited| edited.removed));
    if add_all(&mut cx.keys, &destination, &args.from(3))? > 0 {
        cx.keys.changed(&destination, EventClasses::SET, "sadd");
    }
    cx.keys.propagate_verbatim(args);
    cx.reply.int(1);
    Ok(())
}

/// Implements `SCARD key`.
pub fn scard(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let found = cx.keys.read_collection(&key, Type::Set)?;
    cx.reply.int(found.map_or(0, |value| SetView::of(value).len()) as i64);
    Ok(())
}

/// Implements `SISMEMBER key member`.
pub fn sismember(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let found = cx.keys.read_collection(&key, Type::Set)?;
    let is_there = found.is_some_and(|value| SetView::of(value).contains(&hasher, args.at(2)));
    cx.reply.int(is_there.into());
    Ok(())
}

/// Implements `SMISMEMBER key member [member ...]`.
pub fn smismember(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let found = cx.keys.read_collection(&key, Type::Set)?.map(SetView::of);
    cost::check(args.len(), cost::LOOKUP)?;
    let is_there = |member| found.is_some_and(|set| set.contains(&hasher, member));
    cx.reply.array_of(args.from(2).iter(), |reply, member| reply.int(is_there(member).into()));
    Ok(())
}

/// Implements `SMEMBERS key`.
pub fn smembers(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let found = cx.keys.read_collection(&key, Type::Set)?.map(SetView::of);
    let len = found.map_or(0, SetView::len);
    cost::check_elements(len, cost::READ, found.map_or(0, SetView::element_bytes))?;
    cx.reply.set(len);
    if let Some(set) = found {
        set.for_each(|member| cx.reply.element(member));
    }
    Ok(())
}

/// Implements `SPOP key [count]`.
pub fn spop(cx: &mut Cx, args: &Args) -> CommandResult {
    match args.len() {
        2 => spop_one(cx, args),
        3 => spop_many(cx, args),
        _ => Err(Error::SYNTAX),
    }
}

fn spop_one(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let random = cx.keys.keyspace.next_random();
    let mut digits = itoa::Buffer::new();
    let mut member = Vec::new();
    let edited = cx.keys.edit(&key, Type::Set, |entry, hasher| {
        let Some(chosen) = SetView::of(entry.get().value()).random(random) else { return };
        member.extend_from_slice(chosen.text(&mut digits));
        set::remove(entry, hasher, &member);
    })?;
    let Some(edited) = edited else {
        cx.reply.null();
        return Ok(());
    };
    cx.keys.changed(&key, EventClasses::SET, "spop");
    cx.keys.notify_if_emptied(&key, edited.removed);
    cx.keys.propagate(&[b"SREM", key.bytes, &member]);
    cx.reply.bulk(&member);
    Ok(())
}

fn spop_many(cx: &mut Cx, args: &Args) -> CommandResult {
    let count = number::parse_count(args.at(2)).ok_or(MUST_BE_POSITIVE)?;
    let key = cx.keys.key(args.at(1));
    let Some(value) = cx.keys.write_collection(&key, Type::Set)?.filter(|_| count > 0) else {
        cx.reply.set(0);
        return Ok(());
    };
    let len = SetView::of(value).len();
    cost::check_elements(count.min(len), cost::EDIT, SetView::of(value).element_bytes())?;
    if count >= len {
        cx.reply.set(len);
        SetView::of(value).for_each(|member| cx.reply.element(member));
        cx.keys.remove(&key);
        cx.keys.changed_many(&key, EventClasses::SET, "spop", len as u64);
        cx.keys.notify(&key, EventClasses::GENERIC, "del");
        cx.keys.propagate_removal(&key, false);
        return Ok(());
    }
    let mut state = cx.keys.keyspace.next_random() | 1;
    let mut chosen: Vec<Vec<u8>> = Vec::new();
    cx.keys.edit(&key, Type::Set, |entry, hasher| {
        let view = SetView::of(entry.get().value());
        let random = || next_random(&mut state);
        set::choose(view, count, hasher, random, |member| chosen.push(member.to_vec()));
        for member in &chosen {
            set::remove(entry, hasher, member);
        }
    })?;
    cx.keys.changed_many(&key, EventClasses::SET, "spop", count as u64);
    if cx.keys.keyspace.propagated.enabled {
        /// The maximum number of members in each SREM that SPOP with a count propagates. A replica
        /// rejects a command that exceeds its `client-query-buffer-limit`.
        const MEMBERS_MAX: usize = 1024;
        for members in chosen.chunks(MEMBERS_MAX) {
            cx.keys.propagate_list(&[b"SREM", key.bytes], members.iter().map(Vec::as_slice));
        }
    }
    cx.reply.set(count);
    for member in &chosen {
        cx.reply.bulk(member);
    }
    Ok(())
}

/// Implements `SRANDMEMBER key [count]`.
pub fn srandmember(cx: &mut Cx, args: &Args) -> CommandResult {
    match args.len() {
        2 => {}
        3 => return srandmember_many(cx, args),
        _ => return Err(Error::SYNTAX),
    }
    let key = cx.keys.key(args.at(1));
    let random = cx.keys.keyspace.next_random();
    let found = cx.keys.read_collection(&key, Type::Set)?;
    cx.reply.or_null(found.and_then(|value| SetView::of(value).random(random)), Reply::element);
    Ok(())
}

/// Implements SRANDMEMBER with a count. A positive count returns up to that many distinct members.
/// A negative count returns exactly that many, possibly with repeats.
fn srandmember_many(cx: &mut Cx, args: &Args) -> CommandResult {
    let count = number::negatable(args.at(2))?;
    let key = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let mut state = cx.keys.keyspace.next_random() | 1;
    let Some(value) = cx.keys.read_collection(&key, Type::Set)? else {
        cx.reply.array(0);
        return Ok(());
    };
    let view = SetView::of(value);
    cost::check_elements(draws(count, view.len()), cost::LOOKUP, view.element_bytes())?;
    if count < 0 {
        let count = count.unsigned_abs() as usize;
        cx.reply.array(count);
        cx.reply.repeat(count, |reply| {
            if let Some(member) = view.random(next_random(&mut state)) {
                reply.element(member);
            }
        });
        return Ok(());
    }
    let count = view.len().min(count as usize);
    cx.reply.array(count);
    let random = || next_random(&mut state);
    set::choose(view, count, &hasher, random, |member| cx.reply.element(member));
    Ok(())
}

/// Implements `SSCAN key cursor [MATCH pattern] [COUNT count]`.
pub fn sscan(cx: &mut Cx, args: &Args) -> CommandResult {
    parse_cursor(args.at(2))?;
    let key = cx.keys.key(args.at(1));
    let Some(value) = cx.keys.read_collection(&key, Type::Set)? else {
        // For a missing key, invalid options are ignored.
        begin_scan_reply(&mut cx.reply, 0, 0);
        return Ok(());
    };
    let options = ScanOptions::parse(&args.from(1))?;
    if options.filter.type_name.is_some() {
        return Err(Error::SYNTAX);
    }
    let view = SetView::of(value);
    cost::check_elements(options.count.min(view.len()), cost::LOOKUP, view.element_bytes())?;
    let mut found = Vec::new();
    let mut count = 0;
    let mut reply = Reply::new(&mut found, cx.reply.protocol());
    let mut visit = |member: Element| {
        member.with_bytes(|member| {
            if options.filter.matches(member) {
                reply.bulk(member);
                count += 1;
            }
        });
    };
    let cursor = match view {
        SetView::Large(set) => {
            set.scan(options.cursor, options.count, |member| visit(Element::Bytes(member)))
        }
        // A set in a compact encoding is returned in one call.
        packed => {
            packed.for_each(visit);
            0
        }
    };
    cx.reply.array(2);
    cx.reply.bulk_int(cursor as i64);
    cx.reply.array(count);
    cx.reply.raw(&found);
    Ok(())
}
