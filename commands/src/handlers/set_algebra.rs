//! The set operations: intersection, union and difference, with the result returned, counted or
//! stored.
//!
//! Replies, keyspace events and propagated commands follow the redis.io command reference, and were
//! checked against redis-server 7.0.15.

use ringfort_collections::listpack::Element;
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_sort::ColdSort;
use ringfort_store::values::algebra::{Operand, Probe, each_in_difference};
use ringfort_store::values::member_map::MemberMap;
use ringfort_store::values::set::{MemberLookup, SetBuilder, SetView};
use ringfort_store::{Hasher, Type};

use super::store_result;
use crate::cost;
use crate::handlers::context::Cx;

/// The operation that a command applies to its input sets or sorted sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Intersection,
    Union,
    Difference,
}

/// Implements `SINTER key [key ...]`.
pub fn sinter(cx: &mut Cx, args: &Args) -> CommandResult {
    answer(cx, &args.from(1), Operation::Intersection)
}

/// Implements `SUNION key [key ...]`.
pub fn sunion(cx: &mut Cx, args: &Args) -> CommandResult {
    answer(cx, &args.from(1), Operation::Union)
}

/// Implements `SDIFF key [key ...]`.
pub fn sdiff(cx: &mut Cx, args: &Args) -> CommandResult {
    answer(cx, &args.from(1), Operation::Difference)
}

/// Implements `SINTERSTORE destination key [key ...]`.
pub fn sinterstore(cx: &mut Cx, args: &Args) -> CommandResult {
    store(cx, args, Operation::Intersection, "sinterstore")
}

/// Implements `SUNIONSTORE destination key [key ...]`.
pub fn sunionstore(cx: &mut Cx, args: &Args) -> CommandResult {
    store(cx, args, Operation::Union, "sunionstore")
}

/// Implements `SDIFFSTORE destination key [key ...]`.
pub fn sdiffstore(cx: &mut Cx, args: &Args) -> CommandResult {
    store(cx, args, Operation::Difference, "sdiffstore")
}

/// Implements `SINTERCARD numkeys key [key ...] [LIMIT limit]`.
pub fn sintercard(cx: &mut Cx, args: &Args) -> CommandResult {
    count(cx, args, Operation::Intersection)
}

/// Implements `SUNIONCARD numkeys key [key ...] [APPROX] [LIMIT limit]`. The result is exact even
/// with APPROX.
pub fn sunioncard(cx: &mut Cx, args: &Args) -> CommandResult {
    count(cx, args, Operation::Union)
}

/// Implements `SDIFFCARD numkeys key [key ...] [LIMIT limit]`.
pub fn sdiffcard(cx: &mut Cx, args: &Args) -> CommandResult {
    count(cx, args, Operation::Difference)
}

/// Replies with the size of the operation's result, without building it. Stops at the LIMIT.
fn count(cx: &mut Cx, args: &Args, operation: Operation) -> CommandResult {
    let (names, limit) = parse_count_options(args, operation)?;
    let hasher = cx.keys.keyspace.hasher.clone();
    let sets = read_unchecked(&mut cx.keys, names.iter())?;
    // The cost depends on how soon the LIMIT is reached, so it is checked meanwhile.
    let element_bytes = sets.iter().flatten().map(|set| set.element_bytes()).max().unwrap_or(0);
    let member_ns = (cost::EDIT + cost::copying_ns(element_bytes)) * sets.len().div_ceil(2);
    let visited_max = cost::steps_max(member_ns);
    let mut visited = 0;
    let mut found = 0;
    match (operation, &sets[..]) {
        (Operation::Intersection, _) => {
            found = super::count_common_members(operands(&sets), limit, &hasher)?
        }
        (Operation::Union, _) => {
            // The largest set is probed, so only the other members need to be remembered.
            let mut sets: Vec<_> = sets.iter().flatten().copied().collect();
            sets.cold_sort_by_key(|set| set.len());
            let largest = sets.pop();
            found = largest.map_or(0, |set| set.len());
            let mut largest = Probe::each(largest.map(Operand::Set));
            let mut seen = MemberMap::with_capacity(&hasher, 0);
            for set in sets {
                set.each_while(|member| {
                    let is_new = is_in_none(&mut largest, member, &hasher)
                        && seen.get_or_insert(member, ()).is_none();
                    found += usize::from(is_new);
                    visited += 1;
                    found < limit && visited < visited_max
                });
            }
        }
        (Operation::Difference, [Some(first), others @ ..]) => {
            let mut others = Probe::each(others.iter().flatten().copied().map(Operand::Set));
            first.each_while(|member| {
                found += usize::from(is_in_none(&mut others, member, &hasher));
                visited += 1;
                found < limit && visited < visited_max
            });
        }
        (Operation::Difference, _) => {}
    }
    cost::check(visited, member_ns)?;
    cx.reply.int(found.min(limit) as i64);
    Ok(())
}

fn is_in_none(sets: &mut [Probe], member: Element, hasher: &Hasher) -> bool {
    let mut sought = MemberLookup::new(member, hasher);
    sets.iter_mut().all(|set| set.score(&mut sought).is_none())
}

/// Returns the keys and the limit of SINTERCARD, SUNIONCARD or SDIFFCARD.
fn parse_count_options<'a>(
    args: &Args<'a>,
    operation: Operation,
) -> Result<(Args<'a>, usize), Error> {
    const COUNT: Error = Error::new("ERR numkeys should be greater than 0");
    const TOO_MANY: Error = Error::new("ERR Number of keys can't be greater than number of args");
    const LIMIT: Error = Error::new("ERR LIMIT can't be negative");
    let count = number::parse_count(args.at(1)).filter(|count| *count > 0).ok_or(COUNT)?;
    if count > args.len() - 2 {
        return Err(TOO_MANY);
    }
    let mut limit = usize::MAX;
    let mut at = 2 + count;
    while at < args.len() {
        if operation == Operation::Union && args.is(at, "approx") {
            at += 1;
            continue;
        }
        let value = args.get(at + 1).filter(|_| args.is(at, "limit")).ok_or(Error::SYNTAX)?;
        limit = match number::integer(value) {
            Ok(0) => usize::MAX,
            Ok(limit @ 1..) => limit as usize,
            _ => return Err(LIMIT),
        };
        at += 2;
    }
    Ok((args.from(2).first(count), limit))
}

fn answer(cx: &mut Cx, names: &Args, operation: Operation) -> CommandResult {
    let hasher = cx.keys.keyspace.hasher.clone();
    let limits = cx.keys.keyspace.settings.limits;
    let sets = read_all(&mut cx.keys, names.iter(), operation)?;
    let (reply, mut count) = (&mut cx.reply, 0);
    if operation == Operation::Intersection {
        let place = reply.deferred();
        each_in_all(&sets, &hasher, |member| {
            reply.element(member);
            count += 1;
            true
        });
        reply.finish_set(place, count);
        return Ok(());
    }
    let mut found = SetBuilder::new(&hasher, limits);
    collect(&sets, operation, &hasher, &mut found)?;
    reply.set(found.view().len());
    found.view().for_each(|member| reply.element(member));
    Ok(())
}

fn store(cx: &mut Cx, args: &Args, operation: Operation, event: &'static str) -> CommandResult {
    let destination = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let limits = cx.keys.keyspace.settings.limits;
    let mut found = SetBuilder::new(&hasher, limits);
    let sets = read_all(&mut cx.keys, args.from(2).iter(), operation)?;
    collect(&sets, operation, &hasher, &mut found)?;
    let count = found.view().len();
    let set = (count > 0).then(|| found.finish());
    if store_result(&mut cx.keys, &destination, EventClasses::SET, event, set)? {
        cx.keys.propagate_verbatim(args);
    }
    cx.reply.int(count as i64);
    Ok(())
}

/// Like [`read_unchecked`], and checks the cost of building the operation's result.
fn read_all<'k, 'n>(
    keys: &'k mut Keys,
    names: impl Iterator<Item = &'n [u8]> + Clone,
    operation: Operation,
) -> Result<Vec<Option<SetView<'k>>>, Error> {
    let sets = read_unchecked(keys, names)?;
    super::check_algebra(operands(&sets), operation)?;
    Ok(sets)
}

fn operands<'a>(
    sets: &[Option<SetView<'a>>],
) -> impl ExactSizeIterator<Item = Option<Operand<'a>>> {
    sets.iter().map(|set| set.map(Operand::Set))
}

/// Returns the set at each key in `names`, with `None` for a missing key. Fails if a key holds
/// another type.
fn read_unchecked<'k, 'n>(
    keys: &'k mut Keys,
    names: impl Iterator<Item = &'n [u8]> + Clone,
) -> Result<Vec<Option<SetView<'k>>>, Error> {
    // Two passes: first do the regular read lookups, which need mutable access, then borrow all the
    // sets at once.
    let mut there = Vec::new();
    for name in names.clone() {
        let key = keys.key(name);
        there.push(keys.read_collection(&key, Type::Set)?.is_some());
    }
    let database = &keys.keyspace.databases[keys.database];
    let views = names.zip(there).map(|(name, is_there)| {
        let entry = is_there.then(|| database.get(&database.hasher().key(name)))??;
        Some(SetView::of(entry.value()))
    });
    Ok(views.collect())
}

/// Adds the union, intersection or difference of `sets` to `found`. Fails if the result exceeds the
/// size limit of a set.
fn collect(
    sets: &[Option<SetView>],
    operation: Operation,
    hasher: &Hasher,
    found: &mut SetBuilder,
) -> Result<(), Error> {
    match (operation, sets) {
        (Operation::Intersection, _) => each_in_all(sets, hasher, |member| add(found, member)),
        (Operation::Union, _) => unite(sets, hasher, found),
        (Operation::Difference, [Some(first), others @ ..]) => {
            let others = others.iter().flatten().copied().map(Operand::Set).collect();
            each_in_difference(Operand::Set(*first), others, hasher, |member, _| {
                add(found, member);
            });
        }
        (Operation::Difference, _) => {}
    }
    if found.is_over_limit() { Err(Error::COLLECTION_FULL) } else { Ok(()) }
}

/// Adds a member as [`SetBuilder::add_distinct`] does. Returns `false` instead if `found` exceeds
/// the size limit.
fn add(found: &mut SetBuilder, member: Element) -> bool {
    let has_room = !found.is_over_limit();
    if has_room {
        found.add_distinct(member);
    }
    has_room
}

/// Adds the members of all `sets` to `found`.
fn unite(sets: &[Option<SetView>], hasher: &Hasher, found: &mut SetBuilder) {
    // A listpack would find duplicates by linear search, so they are filtered out beforehand for as
    // long as the result is or may become one.
    const EXPECTED_MAX: usize = 128;
    let mut sets: Vec<_> = sets.iter().flatten().collect();
    let largest = (0..sets.len()).max_by_key(|position| sets[*position].len());
    if let Some(largest) = largest
        && found.start_from(*sets[largest])
    {
        sets.remove(largest);
    }
    let has_text = sets.iter().any(|set| !matches!(set, SetView::Intset(_)));
    let expected = if has_text { sets.iter().map(|set| set.len()).sum() } else { 0 };
    let mut seen = MemberMap::with_capacity(hasher, EXPECTED_MAX.min(expected));
    for set in sets {
        set.each_while(|member| {
            let filters = has_text && !matches!(found.view(), SetView::Large(_));
            (filters && seen.get_or_insert(member, ()).is_some()) || add(found, member)
        });
    }
}

/// Calls `f` with each member of the intersection of `sets`, until `f` returns `false`. `None` is a
/// missing key, which makes the intersection empty. Iterates over the smallest set.
fn each_in_all<'a>(
    sets: &[Option<SetView<'a>>],
    hasher: &Hasher,
    mut f: impl FnMut(Element<'a>) -> bool,
) {
    let Some(mut sets) = sets.iter().copied().collect::<Option<Vec<SetView>>>() else { return };
    sets.cold_sort_by_key(|set| set.len());
    let Some((smallest, others)) = sets.split_first() else { return };
    let mut others = Probe::each(others.iter().copied().map(Operand::Set));
    smallest.each_while(|member| {
        let mut sought = MemberLookup::new(member, hasher);
        !others.iter_mut().all(|set| set.score(&mut sought).is_some()) || f(member)
    });
}
