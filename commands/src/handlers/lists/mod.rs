//! The list commands and their shared helpers.
//!
//! Source: redis.io, "Commands", group list. The order of checks, the events, the propagated
//! commands and the change counts follow `src/t_list.c` of Redis 7.2.

mod blocking;
mod elements;
mod ends;
mod move_many;
mod moves;
mod positions;

pub use blocking::{blmove, blmpop, blpop, brpop, brpoplpush, is_ready};
pub use elements::{lindex, linsert, llen, lrange, lrem, lset, ltrim};
pub use ends::{lmpop, lpop, lpush, lpushx, rpop, rpush, rpushx};
pub use move_many::{blmovem, lmovem};
pub use moves::{lmove, rpoplpush};
pub use positions::lpos;
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_store::Key;
use ringfort_store::values::list::{End, Limit};

#[inline]
pub(super) fn limit(keys: &Keys) -> Limit {
    Limit::of(&keys.keyspace.settings.limits)
}

/// Parses argument `index` as LEFT or RIGHT.
fn end(args: &Args, index: usize) -> Result<End, Error> {
    args.choice(index, &[("left", End::Left), ("right", End::Right)]).ok_or(Error::SYNTAX)
}

/// Returns the name of the keyspace event for a push at `end`.
fn push_event(end: End) -> &'static str {
    match end {
        End::Left => "lpush",
        End::Right => "rpush",
    }
}

fn pop_event(end: End) -> &'static str {
    match end {
        End::Left => "lpop",
        End::Right => "rpop",
    }
}

/// Returns the name of the list command that pops from `end`: LPOP or RPOP.
fn pop_name(end: End) -> &'static [u8] {
    match end {
        End::Left => b"LPOP",
        End::Right => b"RPOP",
    }
}

/// Records that `count` elements were popped from the list at `key`: counts the changes,
/// invalidates WATCHes and client caches, and emits `lpop` or `rpop`. Also emits `del` if the
/// emptied list was `removed`.
#[inline]
fn popped(keys: &mut Keys, key: &Key, end: End, count: usize, removed: bool) {
    keys.changed_many(key, EventClasses::LIST, pop_event(end), count as u64);
    keys.notify_if_emptied(key, removed);
}

#[cfg(test)]
mod tests;
