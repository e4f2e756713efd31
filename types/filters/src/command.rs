//! Steps that the handlers of all types share.

use std::ops::RangeInclusive;

use ringfort_core::command::context::Cx;
use ringfort_core::command::{cost, growth};
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_core::propagation::doubts::Doubts;
use ringfort_core::propagation::filter_defaults::FilterDefaults;
use ringfort_resp::Reply;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number::{parse_double, parse_integer};
use ringfort_store::Key;
use ringfort_store::extension::ExtensionValue;

use crate::chunks::HEADER_ITERATOR;
use crate::paged::PAGE_BYTES;

/// Records a change and propagates its command. As in Redis, these types have no keyspace events.
#[inline]
pub fn changed(cx: &mut Cx, key: &Key, args: &Args) {
    cx.keys.changed(key, EventClasses::default(), "");
    cx.keys.propagate_verbatim(args);
}

/// Ends a write whose reply is OK.
pub fn changed_ok(cx: &mut Cx, key: &Key, args: &Args) -> CommandResult {
    changed(cx, key, args);
    cx.reply.ok();
    Ok(())
}

/// Ends a write that stores `value` at a missing key.
pub fn create(cx: &mut Cx, key: &Key, args: &Args, value: impl ExtensionValue) -> CommandResult {
    cx.keys.create_extension(key, Box::new(value));
    changed_ok(cx, key, args)
}

/// Returns the parameters of a new filter whose command omits them.
#[inline]
pub fn defaults(keys: &Keys) -> FilterDefaults {
    if keys.caller.is_primary {
        keys.keyspace.settings.filter_defaults
    } else {
        FilterDefaults::STANDARD
    }
}

/// Returns the LOADCHUNK command `name` that creates an empty filter with this `header`, if it must
/// be propagated. The replicas and the AOF of a promoted node keep the defaults of its former
/// primary, so they would build another filter from a client's command.
pub fn exact_creation(
    keys: &Keys,
    key: &Key,
    name: &str,
    header: impl FnOnce() -> Vec<u8>,
) -> Option<OwnedArgs> {
    if !keys.keyspace.propagated.enabled || keys.keyspace.settings.filter_defaults.is_standard() {
        return None;
    }
    let iterator = HEADER_ITERATOR.to_string();
    let header = header();
    Some(OwnedArgs::new([name.as_bytes(), key.bytes, iterator.as_bytes(), header.as_slice()]))
}

/// Checks the cost of hashing each of `items` `passes` times, and of `each_ns` more for each.
#[inline]
pub fn check_items(items: &Args, passes: usize, each_ns: usize) -> CommandResult {
    let hashing_ns = cost::copying_ns(items.frame_bytes_max()).saturating_mul(passes);
    cost::check(items.len().saturating_mul(each_ns).saturating_add(hashing_ns), 1)
}

/// Reserves the pages that this many `writes` to random places of `value` may allocate. `new_bytes`
/// estimates the arrays that they add.
#[inline]
pub fn reserve_pages(
    value: &impl ExtensionValue,
    writes: usize,
    new_bytes: impl FnOnce() -> u64,
) -> CommandResult {
    let written_bytes = writes.saturating_mul(PAGE_BYTES);
    if written_bytes <= growth::UNRESERVED_BYTES_MAX {
        return Ok(());
    }
    let missing_bytes = value.expanded_bytes().saturating_sub(value.memory_bytes());
    growth::reserve(written_bytes.min(missing_bytes.saturating_add(new_bytes() as usize)))
}

/// Returns the index of the first argument that is `word`. Redis looks for most options of these
/// commands in this way, even in the key, and ignores the words that it does not know.
pub fn find(args: &Args, word: &str) -> Option<usize> {
    args.iter().position(|it| it.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns a letter of an option in lower case. The INSERT commands accept any word with the right
/// distinguishing letters.
pub fn letter(word: &[u8], index: usize) -> Option<u8> {
    word.get(index).map(u8::to_ascii_lowercase)
}

/// Refuses a later release's write unless its `options` are numbers and `known` words. A new option
/// would otherwise be ignored, or be taken for one with the same letters.
#[inline]
pub fn check_options(keys: &Keys, options: &Args, known: &[&str]) -> CommandResult {
    let is_known = |word: &[u8]| {
        known.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
            || parse_double(word).is_some()
    };
    if keys.doubts().contains(Doubts::LATER_SERVER) && !options.iter().all(is_known) {
        return Err(Error::syntax("ERR unknown option of a later release"));
    }
    Ok(())
}

pub fn integer(text: &[u8], error: &'static str) -> Result<i64, Error> {
    parse_integer(text).ok_or(Error::syntax(error))
}

pub fn in_range(
    number: i64,
    range: RangeInclusive<u64>,
    error: &'static str,
) -> Result<u64, Error> {
    u64::try_from(number).ok().filter(|it| range.contains(it)).ok_or(Error::syntax(error))
}

pub fn integer_in(
    text: &[u8],
    range: RangeInclusive<u64>,
    error: &'static str,
) -> Result<u64, Error> {
    in_range(integer(text, error)?, range, error)
}

/// Writes fields of an INFO command's map.
pub fn info_fields(reply: &mut Reply, fields: &[(&str, u64)]) {
    for (name, number) in fields {
        reply.simple(name);
        reply.int(*number as i64);
    }
}
