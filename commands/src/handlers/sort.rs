//! SORT and SORT_RO: sort the elements of a list, set or sorted set, optionally using values from
//! other keys.
//!
//! A BY or GET pattern is a key name in which `*` is replaced with the element. A `->field` suffix
//! selects a hash field. These keys are not among the arguments, so a command with patterns locks
//! all stripes.
//!
//! Source: redis.io, "SORT", checked against redis-server 7.0.15, whose sort is not stable. STORE
//! is propagated as its result, because a set's iteration order differs between nodes.

use std::cmp::Ordering;
use std::ops::Range;

use ringfort_collections::listpack::Element;
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::slot::{hash_tag, slot_of};
use ringfort_resp::text::number::{integer, parse_double};
use ringfort_store::values::algebra::Operand;
use ringfort_store::values::hash::HashView;
use ringfort_store::values::list::{self, End, ListRef};
use ringfort_store::values::set::SetView;
use ringfort_store::values::sorted_set::SortedSetView;
use ringfort_store::{EntryRef, Key, OwnedEntry, StringValue, Type, Value};

use crate::cost;
use crate::handlers::context::Cx;

/// The maximum number of elements per RPUSH when the result of SORT with STORE is propagated.
const ELEMENTS_PER_COMMAND: usize = 4096;

/// Implements `SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA]
/// [STORE destination]`.
pub fn sort(cx: &mut Cx, args: &Args) -> CommandResult {
    run(cx, args, true)
}

/// Implements `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA]`.
pub fn sort_ro(cx: &mut Cx, args: &Args) -> CommandResult {
    run(cx, args, false)
}

fn run(cx: &mut Cx, args: &Args, may_store: bool) -> CommandResult {
    let options = SortOptions::parse(args, may_store)?;
    let keys = &mut cx.keys;
    let key = keys.key(args.at(1));
    let mut text = Vec::new();
    let sorted = sorted(&mut Lookup::new(keys), &key, &options, &mut text)?;
    if let Some(destination) = options.store {
        let stored = store(keys, destination, &sorted, &options.gets)?;
        cx.reply.int(stored as i64);
        return Ok(());
    }
    if options.gets.is_empty() {
        cx.reply.array_of(sorted, Reply::element);
        return Ok(());
    }
    cx.reply.array(sorted.len() * options.gets.len());
    let mut lookup = Lookup::new(keys);
    for element in sorted {
        for pattern in &options.gets {
            cx.reply.or_null(lookup.value(pattern, element), Reply::element);
        }
    }
    Ok(())
}

/// Whether a SORT command has BY or GET patterns that may read keys that are not among its
/// arguments.
pub fn has_patterns(args: &Args) -> bool {
    SortOptions::parse(args, true).is_ok_and(|options| options.patterns().next().is_some())
}

/// Returns the keys that the BY pattern of a SORT command will read, without any effect on the key
/// space. The sorted key's value must be in memory.
pub fn weight_keys(keys: &Keys, args: &Args) -> Vec<Vec<u8>> {
    let Ok(options) = SortOptions::parse(args, true) else { return Vec::new() };
    let Some(by) = options.by.filter(|_| !options.is_unsorted) else { return Vec::new() };
    let source = keys.visible(&keys.key(args.at(1)));
    let mut text = Vec::new();
    let elements = source.and_then(|entry| copy_elements(entry.value(), None, &mut text).ok());
    named_keys(&[by], &elements.unwrap_or_default())
}

/// Like [`weight_keys`], for the GET patterns. The weights must be in memory too.
pub fn result_keys(keys: &mut Keys, args: &Args) -> Vec<Vec<u8>> {
    let Ok(options) = SortOptions::parse(args, true) else { return Vec::new() };
    if options.gets.is_empty() {
        return Vec::new();
    }
    let key = keys.key(args.at(1));
    let mut lookup = Lookup { is_access: false, ..Lookup::new(keys) };
    let mut text = Vec::new();
    named_keys(&options.gets, &sorted(&mut lookup, &key, &options, &mut text).unwrap_or_default())
}

fn named_keys(patterns: &[Pattern], elements: &[Element]) -> Vec<Vec<u8>> {
    let mut names = Vec::new();
    for pattern in patterns.iter().filter(|pattern| matches!(pattern, Pattern::Key { .. })) {
        for &element in elements {
            let mut name = Vec::new();
            pattern.write_key(element, &mut name);
            names.push(name);
        }
    }
    names
}

/// Returns the error of cluster mode if a pattern of SORT may name a key outside the sorted key's
/// slot. That is so unless the pattern has a hash tag of that slot before its `*`.
pub fn cross_slot_error(args: &Args) -> Option<Error> {
    let options = SortOptions::parse(args, true).ok()?;
    let slot = slot_of(args.at(1));
    let leaves_slot = |pattern: &&Pattern| match pattern {
        Pattern::Key { before, .. } => hash_tag(before) == *before || slot_of(before) != slot,
        Pattern::Element | Pattern::Nothing => false,
    };
    let pattern = options.patterns().find(leaves_slot)?;
    let option = if !options.is_unsorted && options.by == Some(*pattern) { "BY" } else { "GET" };
    Some(Error::text(format!(
        "ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may be \
         in different slots."
    )))
}

/// A parsed BY or GET pattern of SORT, which maps an element to a value: usually that of another
/// key or hash field, named by replacing `*` with the element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pattern<'a> {
    /// The SORT pattern `#`, which yields the element itself.
    Element,
    /// A BY or GET pattern of SORT without `*`, which never yields a value.
    Nothing,
    Key {
        before: &'a [u8],
        behind: &'a [u8],
        field: Option<&'a [u8]>,
    },
}

impl<'a> Pattern<'a> {
    fn parse(text: &'a [u8]) -> Pattern<'a> {
        if text == b"#" {
            return Pattern::Element;
        }
        let Some(star) = memchr::memchr(b'*', text) else { return Pattern::Nothing };
        let (before, rest) = (&text[..star], &text[star + 1..]);
        // A trailing `->` without a field name is part of the key name.
        match memchr::memmem::find(rest, b"->").filter(|arrow| arrow + 2 < rest.len()) {
            Some(arrow) => {
                let (behind, field) = (&rest[..arrow], Some(&rest[arrow + 2..]));
                Pattern::Key { before, behind, field }
            }
            None => Pattern::Key { before, behind: rest, field: None },
        }
    }

    /// Sets `name` to the key that this pattern names for `element`, if it names keys.
    fn write_key(&self, element: Element, name: &mut Vec<u8>) {
        let Pattern::Key { before, behind, .. } = self else { return };
        name.clear();
        name.extend_from_slice(before);
        element.with_bytes(|element| name.extend_from_slice(element));
        name.extend_from_slice(behind);
    }
}

/// Reads the keys of a SORT command.
struct Lookup<'l, 'a> {
    keys: &'l mut Keys<'a>,
    /// Whether a read counts in the statistics and clocks, and deletes an expired key.
    is_access: bool,
    /// A buffer for the names that patterns form.
    name: Vec<u8>,
}

impl<'l, 'a> Lookup<'l, 'a> {
    fn new(keys: &'l mut Keys<'a>) -> Lookup<'l, 'a> {
        Lookup { keys, is_access: true, name: Vec::new() }
    }

    /// Returns the value that a BY or GET pattern yields for `element`: the string or hash field
    /// named by replacing `*` with the element, or for `#` the element itself. Returns `None` if the
    /// pattern has no `*`, the key or field is missing, or the key has the wrong type.
    fn value<'k>(&'k mut self, pattern: &Pattern, element: Element<'k>) -> Option<Element<'k>> {
        let field = match *pattern {
            Pattern::Element => return Some(element),
            Pattern::Nothing => return None,
            Pattern::Key { field, .. } => field,
        };
        pattern.write_key(element, &mut self.name);
        let key = self.keys.key(&self.name);
        let Some(field) = field else {
            return Some(match read(self.keys, &key, self.is_access)?.string()? {
                StringValue::Bytes(bytes) => Element::Bytes(bytes),
                StringValue::Integer(integer) => Element::Integer(integer),
            });
        };
        let seen_from = super::hashes::seen_from(self.keys);
        let hasher = self.keys.keyspace.hasher.clone();
        let hash = read(self.keys, &key, self.is_access)?.value();
        Some(HashView::new(hash, seen_from)?.get(&hasher, field)?.value)
    }
}

fn read<'k>(keys: &'k mut Keys, key: &Key, is_access: bool) -> Option<EntryRef<'k>> {
    if is_access { keys.read(key) } else { keys.visible(key) }
}

#[derive(Default)]
struct SortOptions<'a> {
    by: Option<Pattern<'a>>,
    /// Whether SORT was given a BY pattern without `*`, such as `BY nosort`, which disables
    /// sorting.
    is_unsorted: bool,
    gets: Vec<Pattern<'a>>,
    offset: i64,
    /// The count of SORT's LIMIT option. A negative count means no limit.
    count: i64,
    descending: bool,
    alpha: bool,
    store: Option<&'a [u8]>,
}

impl<'a> SortOptions<'a> {
    fn parse(args: &Args<'a>, may_store: bool) -> Result<SortOptions<'a>, Error> {
        let mut options = SortOptions { count: -1, ..SortOptions::default() };
        let mut at = 2;
        while at < args.len() {
            let value = args.get(at + 1);
            match (value, args.get(at + 2)) {
                _ if args.is(at, "asc") => options.descending = false,
                _ if args.is(at, "desc") => options.descending = true,
                _ if args.is(at, "alpha") => options.alpha = true,
                (Some(offset), Some(count)) if args.is(at, "limit") => {
                    (options.offset, options.count) = (integer(offset)?, integer(count)?);
                    at += 2;
                }
                (Some(destination), _) if may_store && args.is(at, "store") => {
                    options.store = Some(destination);
                    at += 1;
                }
                (Some(pattern), _) if args.is(at, "by") => {
                    // A later BY option does not turn sorting back on.
                    options.is_unsorted |= !pattern.contains(&b'*');
                    options.by = Some(Pattern::parse(pattern));
                    at += 1;
                }
                (Some(pattern), _) if args.is(at, "get") => {
                    options.gets.push(Pattern::parse(pattern));
                    at += 1;
                }
                _ => return Err(Error::SYNTAX),
            }
            at += 1;
        }
        Ok(options)
    }

    /// Returns the BY and GET patterns of a SORT command that read other keys.
    fn patterns(&self) -> impl Iterator<Item = &Pattern<'a>> {
        let by = self.by.iter().filter(|_| !self.is_unsorted);
        by.chain(&self.gets).filter(|pattern| matches!(pattern, Pattern::Key { .. }))
    }

    /// Returns the index range that SORT's `LIMIT offset count` selects from `len` elements.
    fn range(&self, len: usize) -> Range<usize> {
        let start = usize::try_from(self.offset).unwrap_or(0).min(len);
        let count = usize::try_from(self.count).unwrap_or(usize::MAX);
        start..start.saturating_add(count).min(len)
    }
}

/// Returns the elements at `key`, ordered and limited by SORT's `options`, before any GET pattern
/// is applied. A missing key has none. Fails if the key is not a list, set or sorted set, or if a
/// numeric sort meets a non-number. The elements' strings are stored in `text`.
fn sorted<'t>(
    lookup: &mut Lookup,
    key: &Key,
    options: &SortOptions,
    text: &'t mut Vec<u8>,
) -> Result<Vec<Element<'t>>, Error> {
    let is_script = lookup.keys.caller.is_script;
    let Some(entry) = read(lookup.keys, key, lookup.is_access) else { return Ok(Vec::new()) };
    let value = entry.value();
    // A job would not have the keys that patterns name.
    if options.patterns().next().is_none() {
        let (len, element_bytes) = match value.value_type() {
            Type::List => (ListRef::of(value).len(), ListRef::of(value).element_bytes()),
            Type::Set | Type::SortedSet => {
                (Operand::of(value).len(), Operand::of(value).element_bytes())
            }
            Type::String | Type::Hash | Type::Stream | Type::Extension => (0, 0),
        };
        let is_range = options.is_unsorted && value.value_type() != Type::Set;
        let len = if is_range { options.range(len).len() } else { len };
        cost::check_elements(len * options.gets.len().max(1), cost::EDIT, element_bytes)?;
    }
    let is_range =
        options.is_unsorted && matches!(value.value_type(), Type::List | Type::SortedSet);
    let mut elements = copy_elements(value, is_range.then_some(options), text)?;
    if is_range {
        return Ok(elements);
    }
    // A set's iteration order is not deterministic, so sort it anyway if the result is stored or
    // goes to a script.
    let is_set_ordered = options.is_unsorted && (options.store.is_some() || is_script);
    if is_set_ordered {
        sort_by_text(lookup, &mut elements, Pattern::Element, options.descending);
    } else if !options.is_unsorted {
        let by = options.by.unwrap_or(Pattern::Element);
        if options.alpha {
            sort_by_text(lookup, &mut elements, by, options.descending);
        } else {
            sort_by_number(lookup, &mut elements, by, options.descending)?;
        }
    }
    let range = options.range(elements.len());
    elements.truncate(range.end);
    elements.drain(..range.start);
    Ok(elements)
}

/// An element whose string, if it has one, has been copied to a buffer.
enum CopiedElement {
    Bytes { len: usize },
    Integer(i64),
}

/// Returns the elements of a list, set or sorted set. Their strings are copied to the empty buffer
/// `text`, because looking up a pattern may modify the key space.
///
/// With the options of an `unsorted` SORT, returns only its LIMIT range, backwards for DESC.
fn copy_elements<'t>(
    value: Value,
    unsorted: Option<&SortOptions>,
    text: &'t mut Vec<u8>,
) -> Result<Vec<Element<'t>>, Error> {
    let is_backwards = unsorted.is_some_and(|options| options.descending);
    let range_of = |len: usize| {
        let range = unsorted.map_or(0..len, |options| options.range(len));
        if is_backwards { len - range.end..len - range.start } else { range }
    };
    let mut copies = Vec::new();
    let copy = |element: Element| match element {
        Element::Bytes(bytes) => {
            text.extend_from_slice(bytes);
            copies.push(CopiedElement::Bytes { len: bytes.len() });
        }
        Element::Integer(integer) => copies.push(CopiedElement::Integer(integer)),
    };
    match value.value_type() {
        Type::List => {
            let list = ListRef::of(value);
            list.walk(range_of(list.len()), is_backwards, copy);
        }
        Type::Set => SetView::of(value).for_each(copy),
        Type::SortedSet => {
            let set = SortedSetView::of(value);
            set.walk_members(range_of(set.len()), is_backwards, copy);
        }
        Type::String | Type::Hash | Type::Stream | Type::Extension => {
            return Err(Error::WRONG_TYPE);
        }
    }
    let mut rest = text.as_slice();
    let borrow = |copy| match copy {
        CopiedElement::Bytes { len } => {
            Element::Bytes(rest.split_off(..len).expect("every string was copied"))
        }
        CopiedElement::Integer(integer) => Element::Integer(integer),
    };
    Ok(copies.into_iter().map(borrow).collect())
}

/// Sorts `elements` by the strings that `by` yields for them. A missing string sorts first, and
/// elements with equal strings keep their order.
fn sort_by_text(lookup: &mut Lookup, elements: &mut [Element], by: Pattern, descending: bool) {
    let directed = |order: Ordering| if descending { order.reverse() } else { order };
    if by == Pattern::Element {
        return elements.sort_unstable_by(|&one, &other| directed(compare_text(one, other)));
    }
    let mut weighed: Vec<_> = elements
        .iter()
        .map(|&element| (lookup.value(&by, element).map(Element::to_vec), element))
        .collect();
    weighed.sort_by(|(one, _), (other, _)| directed(one.cmp(other)));
    elements.iter_mut().zip(weighed).for_each(|(place, (_, element))| *place = element);
}

/// Sorts `elements` by the numbers that `by` yields for them, and then by their own text. A missing
/// number is 0.
fn sort_by_number(
    lookup: &mut Lookup,
    elements: &mut [Element],
    by: Pattern,
    descending: bool,
) -> Result<(), Error> {
    let mut weighed = Vec::with_capacity(elements.len());
    for &element in &*elements {
        let weight = lookup.value(&by, element).map_or(Ok(0.0), number)?;
        weighed.push((ordered_bits(weight), element));
    }
    // Ties are broken afterwards, so that the main sort compares integers without branches.
    weighed.sort_unstable_by_key(|&(weight, _)| weight);
    for ties in weighed.chunk_by_mut(|one, other| one.0 == other.0) {
        ties.sort_unstable_by(|one, other| compare_text(one.1, other.1));
    }
    elements.iter_mut().zip(weighed).for_each(|(place, (_, element))| *place = element);
    if descending {
        elements.reverse();
    }
    Ok(())
}

fn compare_text(one: Element, other: Element) -> Ordering {
    one.with_bytes(|one| other.with_bytes(|other| one.cmp(other)))
}

/// Maps a number other than NaN to an integer with the same order. Both zeros become 0.
fn ordered_bits(number: f64) -> i64 {
    let magnitude = number.abs().to_bits() as i64;
    if number < 0.0 { -magnitude } else { magnitude }
}

/// Parses an element or BY value for a numeric SORT, as `strtod` does: leading whitespace is
/// allowed, and the empty string is 0.
fn number(element: Element) -> Result<f64, Error> {
    let text = match element {
        Element::Integer(integer) => return Ok(integer as f64),
        Element::Bytes([]) => return Ok(0.0),
        Element::Bytes(text) => text,
    };
    let digits = text.iter().position(|byte| !matches!(byte, b' ' | b'\t'..=b'\r'));
    digits
        .and_then(|at| parse_double(&text[at..]))
        .ok_or(Error::new("ERR One or more scores can't be converted into double"))
}

/// Implements SORT's STORE option: replaces `destination` with a list of the `sorted` elements, or
/// of the values that the GET patterns `gets` yield for them. Deletes it if the result is empty.
/// Returns the number of elements stored.
fn store(
    keys: &mut Keys,
    destination: &[u8],
    sorted: &[Element],
    gets: &[Pattern],
) -> Result<usize, Error> {
    let gets = if gets.is_empty() { &[Pattern::Element] } else { gets };
    let key = keys.key(destination);
    let replacement = super::Replacement::of(keys, &key);
    let mut lookup = Lookup::new(keys);
    let mut elements = Vec::with_capacity(sorted.len() * gets.len());
    let mut bytes = 0;
    for &element in sorted {
        for get in gets {
            // A missing value is stored as an empty string.
            let value = lookup.value(get, element).map_or(Vec::new(), Element::to_vec);
            bytes += value.len() + 2;
            replacement.reserve(bytes)?;
            elements.push(value);
        }
    }

    let access = keys.access_of_replacement(&key);
    let old = keys.before_replacement(&key);
    let replaced = keys.remove(&key);
    if replaced {
        keys.propagate_removal(&key, false);
    }
    if elements.is_empty() {
        if replaced {
            keys.changed(&key, EventClasses::GENERIC, "del");
        }
        return Ok(0);
    }
    let limit = super::lists::limit(keys);
    let texts = elements.iter().map(Vec::as_slice);
    let list = list::created(End::Right, texts, limit);
    keys.put(&key, OwnedEntry::collection(key.bytes, list, None, access));
    keys.notify(&key, EventClasses::NEW, "new");
    keys.notify_replaced(&key, old);
    keys.changed_many(&key, EventClasses::LIST, "sortstore", elements.len() as u64);
    for part in elements.chunks(ELEMENTS_PER_COMMAND) {
        keys.propagate_list(&[b"RPUSH", key.bytes], part.iter().map(Vec::as_slice));
    }
    Ok(elements.len())
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;
    use crate::testing::{TestKeyspace, words};

    const SYNTAX: &str = "-ERR syntax error";
    const NO_NUMBER: &str = "-ERR One or more scores can't be converted into double";

    /// SORT orders a list numerically or with ALPHA, and honours DESC, LIMIT and `BY nosort`. The
    /// expected replies and errors are from redis-server 7.0.15.
    #[test]
    fn elements_are_sorted_as_in_redis() {
        TestKeyspace::default().check(&[
            ("RPUSH l 3 1 2 10 x", "5"),
            ("SORT l", NO_NUMBER),
            ("SORT l ALPHA", r#"["1" "10" "2" "3" "x"]"#),
            ("SORT l alpha desc limit 1 2", r#"["3" "2"]"#),
            ("LREM l 0 x", "1"),
            ("SORT l", r#"["1" "2" "3" "10"]"#),
            ("SORT l desc limit 0 2", r#"["10" "3"]"#),
            ("SORT l limit -1 2", r#"["1" "2"]"#),
            ("SORT l limit 1 -1", r#"["2" "3" "10"]"#),
            ("SORT l limit 10 5", "[]"),
            ("SORT l limit 1", SYNTAX),
            ("SORT l limit a b", "-ERR value is not an integer or out of range"),
            ("SORT l by", SYNTAX),
            ("SORT l foo", SYNTAX),
            ("SORT l asc desc asc", r#"["1" "2" "3" "10"]"#),
            ("SORT l by nosort limit 1 2", r#"["1" "2"]"#),
            ("SORT l by nosort desc", r#"["10" "2" "1" "3"]"#),
            ("SORT l by nosort desc limit 1 2", r#"["2" "1"]"#),
            ("SORT none", "[]"),
            ("SET s v", "OK"),
            ("SORT s", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("RPUSH f 1.5 1e3 0x10 inf -inf", "5"),
            ("SORT f", r#"["-inf" "1.5" "0x10" "1e3" "inf"]"#),
            ("RPUSH f nan", "6"),
            ("SORT f", NO_NUMBER),
            (r#"RPUSH g " 1" 2 "" "#, "3"),
            ("SORT g", r#"["" " 1" "2"]"#),
            (r#"RPUSH h " " 2"#, "2"),
            ("SORT h", NO_NUMBER),
        ]);
    }

    #[test]
    fn equal_numbers_are_ordered_by_their_text() {
        TestKeyspace::default().check(&[
            ("RPUSH l 1.0 0 -2 1 -0 01 -1.5 +0", "8"),
            ("SORT l", r#"["-2" "-1.5" "+0" "-0" "0" "01" "1" "1.0"]"#),
            ("SORT l DESC LIMIT 1 4", r#"["1" "01" "0" "-0"]"#),
            ("RPUSH n 9 10 -9007199254740992 -9007199254740993", "4"),
            ("SORT n", r#"["-9007199254740992" "-9007199254740993" "9" "10"]"#),
            ("SORT n BY none_* LIMIT 2 2", r#"["10" "9"]"#),
            ("SORT n BY none_* ALPHA DESC LIMIT 0 2", r#"["9" "10"]"#),
        ]);
    }

    #[test]
    fn sets_and_sorted_sets_can_be_sorted() {
        TestKeyspace::default().check(&[
            ("ZADD z 3 a 1 b 2 c", "3"),
            ("SORT z ALPHA", r#"["a" "b" "c"]"#),
            ("SORT z BY nosort", r#"["b" "c" "a"]"#),
            ("SORT z BY nosort DESC LIMIT 0 2", r#"["a" "c"]"#),
            ("SORT z BY nosort LIMIT 1 1", "[\"c\"]"),
            ("SADD st 5 3 1", "3"),
            ("SORT st", r#"["1" "3" "5"]"#),
            ("SORT_RO st DESC", r#"["5" "3" "1"]"#),
            ("SORT_RO st STORE d", SYNTAX),
            ("SADD many x c a b", "4"),
            ("SORT many BY nosort STORE d", "4"),
            ("LRANGE d 0 -1", r#"["a" "b" "c" "x"]"#),
        ]);
    }

    /// When a script runs SORT with `BY nosort` on a set, the members are sorted alphabetically
    /// anyway, so that the result does not depend on a node's set iteration order.
    #[test]
    fn script_gets_set_members_in_deterministic_order() {
        let mut test = TestKeyspace::default();
        test.run("SADD s c b d a e 10 9");
        test.caller.is_script = true;
        test.check(&[
            ("SORT s BY nosort", r#"["10" "9" "a" "b" "c" "d" "e"]"#),
            ("SORT_RO s BY nosort LIMIT 0 2", r#"["10" "9"]"#),
        ]);
    }

    #[test]
    fn patterns_read_other_keys() {
        TestKeyspace::default().check(&[
            ("RPUSH l 3 1 2 10", "4"),
            ("MSET w_1 5 w_2 4 w_3 3 w_10 x", "OK"),
            ("SORT l BY w_*", NO_NUMBER),
            ("SET w_10 1", "OK"),
            ("SORT l BY w_*", r#"["10" "3" "2" "1"]"#),
            ("SORT l BY w_* GET # GET w_*", r#"["10" "1" "3" "3" "2" "4" "1" "5"]"#),
            ("SORT l BY w_* BY nosort", r#"["3" "1" "2" "10"]"#),
            ("HSET h_1 f 9 g a", "2"),
            ("HSET h_2 f 8", "1"),
            (
                "SORT l BY h_*->f GET h_*->g GET h_*->none GET h_*",
                "[nil nil nil nil nil nil nil nil nil \"a\" nil nil]",
            ),
            ("SORT l GET h_*->", "[nil nil nil nil]"),
            ("SORT l GET nostar GET * LIMIT 0 1", "[nil nil]"),
            ("SORT l BY w_* GET none_* GET # STORE dst", "8"),
            ("LRANGE dst 0 -1", r#"["" "10" "" "3" "" "2" "" "1"]"#),
            ("SORT none STORE dst", "0"),
            ("EXISTS dst", "0"),
            ("SORT l STORE l", "4"),
            ("LRANGE l 0 -1", r#"["1" "2" "3" "10"]"#),
        ]);
    }

    #[test]
    fn store_is_propagated_as_its_result() {
        let mut test = TestKeyspace::with_events("KEA");
        test.run("RPUSH l 3 1 2");
        test.check_propagated("SORT l", &[]);
        test.check_propagated("SORT l STORE d", &["RPUSH d 1 2 3"]);
        test.check_propagated("SORT l DESC STORE d", &["DEL d", "RPUSH d 3 2 1"]);
        test.check_propagated("SORT none STORE d", &["DEL d"]);
        test.check_propagated("SORT none STORE d", &[]);
        test.check_events("SORT l STORE d", &["sortstore d"]);
        test.check_events("SORT none STORE d", &["del d"]);
    }

    #[test]
    fn key_patterns_are_detected_before_execution() {
        let has_some = |line: &str| {
            let args = OwnedArgs::new(words(line).iter().map(Vec::as_slice));
            has_patterns(&args.args())
        };
        assert!(has_some("SORT l BY w_*"));
        assert!(has_some("SORT l BY nosort GET a*b->f GET # GET none"));
        assert!(!has_some("SORT l BY nosort GET # GET none"));
        assert!(!has_some("SORT l BY"));
    }
}
