//! The handlers of the data commands, with one module per command group.
//!
//! A handler parses its arguments, accesses keys through `ringfort_core::keyspace::keys::Keys`,
//! writes one reply, and records the command to propagate. `crate::table::rows` maps commands to
//! their handlers.

#[cfg(test)]
mod access_clock_tests;
#[cfg(test)]
mod algebra_tests;
pub mod bitfield;
pub mod bitop;
pub mod bits;
pub mod blocking;
pub mod counters;
pub mod dry_run;
pub mod dump;
pub mod expire;
pub mod geo;
pub mod hashes;
pub mod hyperloglogs;
pub mod increx;
pub mod keys;
pub mod lcs;
pub mod lists;
mod multi_pop;
#[cfg(test)]
mod newer_command_tests;
#[cfg(test)]
mod newer_option_tests;
pub mod object;
pub mod set_algebra;
pub mod sets;
#[cfg(test)]
mod size_limit_tests;
pub mod sort;
pub mod sorted_sets;
pub mod streams;
mod string_options;
pub mod string_ranges;
pub mod strings;

use std::ops::Range;

use context::Cx;
use ringfort_core::command::growth;
use ringfort_core::keyspace::extensions::LinkedKeys;
use ringfort_core::keyspace::keys::{EditOutcome, Keys};
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_series::commands::follow;
use ringfort_sort::ColdSort;
use ringfort_store::Hasher;
use ringfort_store::values::algebra::{Operand, Probe};
use ringfort_store::values::set::MemberLookup;
use ringfort_store::{Collection, Key, OwnedEntry};

use crate::cost;
use crate::handlers::set_algebra::Operation;
use crate::table::spec::Links;
use crate::table::{Command, Flags, Handler, OwnedCommand, WaitsFor};

const MUST_BE_POSITIVE: Error = Error::new("ERR value is out of range, must be positive");

impl Command<'_> {
    /// Returns whether the command can block on its keys, given these arguments.
    #[inline]
    pub fn waits_for_keys(&self) -> bool {
        match self.spec.waits_for {
            WaitsFor::Nothing => false,
            WaitsFor::List | WaitsFor::ListToMove | WaitsFor::SortedSet => true,
            WaitsFor::Entries | WaitsFor::EntriesForGroup | WaitsFor::Samples => self.has_block(),
        }
    }

    fn has_block(&self) -> bool {
        (1..self.args.len()).any(|at| self.args.is(at, "block"))
    }

    /// Returns whether the current value of `key` would let this blocked command reply. Modifies no
    /// data, except to delete the key if it has expired.
    pub fn is_ready(&self, keys: &mut Keys, key: &Key) -> bool {
        match self.spec.waits_for {
            WaitsFor::Nothing => false,
            WaitsFor::List | WaitsFor::ListToMove => lists::is_ready(self, keys, key),
            WaitsFor::SortedSet => sorted_sets::pop::is_ready(keys, key),
            WaitsFor::Entries | WaitsFor::EntriesForGroup => {
                streams::read::is_ready(self, keys, key)
            }
            WaitsFor::Samples => follow::is_ready(keys, &self.args),
        }
    }

    /// Returns whether the blocked command can become ready without any write, as XREADGROUP with
    /// CLAIM does when a pending entry has been idle for long enough.
    pub fn becomes_ready_over_time(&self) -> bool {
        self.spec.waits_for == WaitsFor::EntriesForGroup
            && streams::read::claims_idle_entries(&self.args)
    }

    /// Returns the command to store while its client is blocked. Arguments that depend on the
    /// current state, such as `$` in XREAD, are resolved to their current values.
    pub fn settled(&self, keys: &mut Keys) -> OwnedCommand {
        match self.spec.waits_for {
            WaitsFor::Entries => {
                let args = streams::read::resolve_last_ids(keys, &self.args);
                OwnedCommand { spec: self.spec, args }
            }
            WaitsFor::Samples => {
                OwnedCommand { spec: self.spec, args: follow::settled(keys, &self.args) }
            }
            _ => OwnedCommand::from(*self),
        }
    }

    /// Returns the form of a blocked command that replies with whatever data there is, if it does so
    /// when its wait ends.
    pub fn without_wait(&self) -> Option<OwnedCommand> {
        if !self.spec.waits_for.is_served_at_timeout() {
            return None;
        }
        Some(OwnedCommand { spec: self.spec, args: follow::without_wait(&self.args) })
    }

    /// Returns the keys that the command may use besides its own, which must be locked. They are
    /// locked, loaded and captured like those, but the user needs no permission for them.
    #[inline]
    pub fn linked_keys(&self, keys: &Keys) -> LinkedKeys {
        let mut linked = LinkedKeys::new();
        if let Some(links) = self.followed_links() {
            (links.find)(keys, &self.args, &mut linked);
        }
        linked
    }

    /// Returns whether the command uses the keys that its values link to, if there are any.
    #[inline]
    pub fn follows_links(&self) -> bool {
        self.followed_links().is_some()
    }

    #[inline]
    fn followed_links(&self) -> Option<Links> {
        self.spec.links.filter(|links| (links.applies)(&self.args))
    }

    /// Like [`Command::follows_links`], but also true for a script, whose commands are unknown.
    pub fn may_follow_links(&self) -> bool {
        self.follows_links() || matches!(self.spec.handler, Handler::Script(_))
    }

    /// Returns whether the reply of a read can depend on keys that it does not name.
    pub fn reads_unnamed_keys(&self) -> bool {
        self.has_pattern_keys() || self.follows_links()
    }

    /// Returns whether the command can read keys that are not among its arguments, as SORT does
    /// through its patterns.
    #[inline]
    pub fn has_pattern_keys(&self) -> bool {
        self.spec.flags.contains(Flags::PATTERN_KEYS) && sort::has_patterns(&self.args)
    }
}

/// Converts the inclusive `start` and `stop` to an index range clamped to `len`. Negative values
/// count from the end.
fn index_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let from_front = |index: i64| if index < 0 { index + len } else { index };
    let start = from_front(start).max(0);
    let stop = from_front(stop).min(len - 1);
    if start > stop { 0..0 } else { start as usize..stop as usize + 1 }
}

/// Returns how many of `len` elements a command such as SRANDMEMBER returns for its `count`.
fn draws(count: i64, len: usize) -> usize {
    if count < 0 { count.unsigned_abs() as usize } else { len.min(count as usize) }
}

/// Checks the [`cost`] of combining sets or sorted sets. An intersection visits only the members of
/// the smallest, and a missing key makes it empty. A difference need visit only those of the first.
fn check_algebra<'a>(
    operands: impl ExactSizeIterator<Item = Option<Operand<'a>>>,
    operation: Operation,
) -> CommandResult {
    let lookups = operands.len().div_ceil(2);
    let each_ns = |it: Operand| cost::EDIT + cost::copying_ns(it.element_bytes());
    let mut all_ns = operands.map(|operand| operand.map_or(0, |it| it.len() * each_ns(it)));
    match operation {
        Operation::Intersection => cost::check(all_ns.min().unwrap_or(0), lookups),
        Operation::Difference => cost::check(all_ns.next().unwrap_or(0), lookups),
        Operation::Union => cost::check(all_ns.fold(0, usize::saturating_add), 1),
    }
}

/// Counts the members that all `operands` have, up to `limit`. `None` is a missing key.
///
/// The [`cost`] depends on how soon enough members are found, so it is also checked meanwhile.
fn count_common_members<'a>(
    operands: impl Iterator<Item = Option<Operand<'a>>>,
    limit: usize,
    hasher: &Hasher,
) -> Result<usize, Error> {
    let Some(mut operands) = operands.collect::<Option<Vec<_>>>() else { return Ok(0) };
    operands.cold_sort_by_key(|operand| operand.len());
    let Some((smallest, others)) = operands.split_first() else { return Ok(0) };
    let lookup_ns = cost::LOOKUP + cost::copying_ns(smallest.element_bytes());
    let member_ns = lookup_ns * others.len().max(1);
    cost::check(smallest.len().min(limit), member_ns)?;
    let visited_max = cost::steps_max(member_ns);
    let mut probes = Probe::each(others.iter().copied());
    let mut visited = 0;
    let mut found = 0;
    smallest.each_while(|member, _| {
        let mut sought = MemberLookup::new(member, hasher);
        found += usize::from(probes.iter_mut().all(|probe| probe.score(&mut sought).is_some()));
        visited += 1;
        found < limit && visited < visited_max
    });
    cost::check(visited, member_ns)?;
    Ok(found)
}

/// Checks the [`cost`] and the [`growth`] of [`Keys::string_mut`]. The `given_bytes` count
/// already, as the client's input.
#[inline]
fn check_resize(keys: &mut Keys, key: &Key, len: usize, given_bytes: usize) -> CommandResult {
    if len <= growth::UNRESERVED_BYTES_MAX && !cost::exceeds(cost::copying_ns(len), 1) {
        return Ok(());
    }
    cost::check_bytes(keys.peek(key).map_or(len, |entry| entry.bytes_to_resize(len)))?;
    reserve_replacement(keys, key, len.saturating_sub(given_bytes))
}

/// Reserves the [`growth`] of a write that leaves a value of `bytes` at `key`.
fn reserve_replacement(keys: &mut Keys, key: &Key, bytes: usize) -> CommandResult {
    Replacement::of(keys, key).reserve(bytes)
}

/// Does [`reserve_replacement`] repeatedly, for a value whose size shows only as it is built.
struct Replacement {
    old_bytes: usize,
}

impl Replacement {
    fn of(keys: &mut Keys, key: &Key) -> Replacement {
        Replacement { old_bytes: keys.peek(key).map_or(0, |entry| entry.memory_bytes()) }
    }

    /// Raises the reservation to what a new value of `bytes` adds.
    fn reserve(&self, bytes: usize) -> CommandResult {
        growth::reserve(bytes.saturating_sub(self.old_bytes))
    }
}

/// Ends a command such as SREM, whose edit has returned the number of elements that it removed:
/// replies with that number and, unless it is 0, records the change and propagates the command. The
/// event names the `subkeys`, if there are any.
#[inline]
fn finish_removal(
    cx: &mut Cx,
    args: &Args,
    key: &Key,
    class: EventClasses,
    event: &'static str,
    edited: Option<EditOutcome<usize>>,
    subkeys: &[&[u8]],
) -> CommandResult {
    if let Some(EditOutcome { result: count @ 1.., removed }) = edited {
        cx.keys.changed_many(key, class, event, count as u64);
        if !subkeys.is_empty() {
            cx.keys.name_subkeys(subkeys.iter().copied());
        }
        cx.keys.notify_if_emptied(key, removed);
        cx.keys.propagate_verbatim(args);
    }
    cx.reply.int(edited.map_or(0, |edited| edited.result) as i64);
    Ok(())
}

/// Stores the result of a command such as SUNIONSTORE: replaces the value at `key` with `result`
/// and emits `event`, or only deletes the key if there is none. Returns whether anything changed.
fn store_result(
    keys: &mut Keys,
    key: &Key,
    class: EventClasses,
    event: &'static str,
    result: Option<Collection>,
) -> Result<bool, Error> {
    reserve_replacement(keys, key, result.as_ref().map_or(0, Collection::memory_bytes))?;
    let access = keys.access_of_replacement(key);
    let replaced = keys.before_replacement(key);
    let was_there = keys.remove(key);
    let Some(collection) = result else {
        if was_there {
            keys.changed(key, EventClasses::GENERIC, "del");
        }
        return Ok(was_there);
    };
    keys.put(key, OwnedEntry::collection(key.bytes, collection, None, access));
    if !was_there {
        keys.notify(key, EventClasses::NEW, "new");
    }
    keys.notify_replaced(key, replaced);
    keys.changed(key, class, event);
    Ok(true)
}

/// Writes a reply of the SCAN family up to its `elements`.
fn begin_scan_reply(reply: &mut Reply, cursor: u64, elements: usize) {
    reply.array(2);
    reply.text(itoa::Buffer::new().format(cursor));
    reply.array(elements);
}

#[cfg(test)]
mod any_worker_tests;
#[cfg(test)]
pub mod replay;

pub use ringfort_core::command::context;
