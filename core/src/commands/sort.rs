//! SORT and SORT_RO: sort the elements of a list, set or sorted set, optionally using values from
//! other keys.
//!
//! A BY or GET pattern is a key name in which `*` is replaced with the element. A `->field` suffix
//! selects a hash field. These keys are not among the arguments, so a command with patterns locks
//! all stripes.
//!
//! Source: redis.io, "SORT", checked against redis-server 7.0.15, whose sort is not stable. STORE
//! is propagated as its result, because a set's iteration order differs between nodes.

use crate::collections::listpack::Element;
use crate::commands::context::Cx;
use crate::error::{CommandResult, Error};
use crate::keyspace::keys::Keys;
use crate::keyspace::notify::EventClasses;
use crate::resp::args::Args;
use crate::store::{Key, OwnedEntry, Type, Value};
use crate::text::number::{integer, parse_double};
use crate::values::hash::HashView;
use crate::values::list::{self, End, ListRef};
use crate::values::set::SetView;
use crate::values::sorted_set;
use std::ops::Range;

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
    let sorted = sorted(keys, &key, &options)?;
    if let Some(destination) = options.store {
        let stored = store(keys, destination, sorted, &options.gets);
        cx.reply.int(stored as i64);
        return Ok(());
    }
    if options.gets.is_empty() {
        cx.reply.array(sorted.len());
        sorted.iter().for_each(|element| cx.reply.bulk(element));
        return Ok(());
    }
    cx.reply.array(sorted.len() * options.gets.len());
    for element in &sorted {
        for pattern in &options.gets {
            match pattern.look_up(keys, element) {
                Some(found) => cx.reply.bulk(&found),
                None => cx.reply.null(),
            }
        }
    }
    Ok(())
}

/// Whether a SORT command has BY or GET patterns that may read keys that are not among its
/// arguments.
pub fn has_patterns(args: &Args) -> bool {
    SortOptions::parse(args, true).is_ok_and(|options| options.patterns().next().is_some())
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

    fn key(&self, element: &[u8]) -> Option<Vec<u8>> {
        match self {
            Pattern::Key { before, behind, .. } => Some([before, element, behind].concat()),
            Pattern::Element | Pattern::Nothing => None,
        }
    }

    /// Returns the value that this BY or GET pattern of SORT yields for `element`: the string or
    /// hash field named by replacing `*` with the element, or for `#` the element itself. Returns
    /// `None` if the pattern has no `*`, the key or field is missing, or the key has the wrong
    /// type.
    fn look_up(&self, keys: &mut Keys, element: &[u8]) -> Option<Vec<u8>> {
        let (name, field) = match self {
            Pattern::Element => return Some(element.to_vec()),
            Pattern::Nothing => return None,
            Pattern::Key { field, .. } => (self.key(element)?, *field),
        };
        let key = keys.key(&name);
        let seen_from = super::hashes::seen_from(keys);
        let hasher = keys.keyspace.hasher.clone();
        match (keys.read(&key)?.value(), field) {
            (Value::String(string), None) => Some(string.to_vec()),
            (value, Some(field)) => {
                let found = HashView::new(value, seen_from)?.get(&hasher, field)?;
                Some(found.value.to_vec())
            }
            _ => None,
        }
    }
}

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
        let mut options = SortOptions {
            by: None,
            is_unsorted: false,
            gets: Vec::new(),
            offset: 0,
            count: -1,
            descending: false,
            alpha: false,
            store: None,
        };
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
/// numeric sort meets a non-number.
fn sorted(keys: &mut Keys, key: &Key, options: &SortOptions) -> Result<Vec<Vec<u8>>, Error> {
    let Some(entry) = keys.read(key) else { return Ok(Vec::new()) };
    let value = entry.value();
    let value_type = value.value_type();
    if options.is_unsorted && matches!(value_type, Type::List | Type::SortedSet) {
        return Ok(unsorted(value, options));
    }
    let mut elements = elements_of(value).ok_or(Error::WRONG_TYPE)?;
    // A set's iteration order is not deterministic, so sort it anyway if the result is stored or
    // goes to a script.
    let is_set_ordered = options.is_unsorted && (options.store.is_some() || keys.caller.is_script);
    if !options.is_unsorted || is_set_ordered {
        let by = options.by.filter(|_| !is_set_ordered);
        let mut weighed: Vec<(Weight, Vec<u8>)> = Vec::with_capacity(elements.len());
        let alpha = options.alpha || is_set_ordered;
        for element in elements {
            let weight = match by {
                None if alpha => Weight::Itself,
                None => Weight::Number(number(&element)?),
                Some(pattern) => match (pattern.look_up(keys, &element), alpha) {
                    (text, true) => Weight::Text(text),
                    (Some(text), false) => Weight::Number(number(&text)?),
                    (None, false) => Weight::Number(0.0),
                },
            };
            weighed.push((weight, element));
        }
        weighed.sort_by(|one, other| {
            let order = Weight::compare(one, other);
            if options.descending { order.reverse() } else { order }
        });
        elements = weighed.into_iter().map(|(_, element)| element).collect();
    }
    let range = options.range(elements.len());
    elements.truncate(range.end);
    Ok(elements.split_off(range.start))
}

/// Runs SORT with `BY nosort` on a list or sorted set: returns the elements in the LIMIT range in
/// their stored order, or in reverse order for DESC.
fn unsorted(value: Value, options: &SortOptions) -> Vec<Vec<u8>> {
    let mut elements = Vec::new();
    match value.value_type() {
        Type::List => {
            let list = ListRef::of(value);
            let range = options.range(list.len());
            let (start, count) = (range.start, range.len());
            if options.descending && count > 0 {
                let from_end = list.iter_back_from(list.len() - 1 - start).take(count);
                elements.extend(from_end.map(Element::to_vec));
            } else if count > 0 {
                elements.extend(list.iter_from(start).take(count).map(Element::to_vec));
            }
        }
        _ => {
            let set = sorted_set::SortedSetView::of(value);
            let range = options.range(set.len());
            let ranks = if options.descending {
                set.len() - range.end..set.len() - range.start
            } else {
                range
            };
            set.walk(ranks, options.descending, |member, _| elements.push(member.to_vec()));
        }
    }
    elements
}

/// Returns all elements of a list, set or sorted set, or `None` for other types.
fn elements_of(value: Value) -> Option<Vec<Vec<u8>>> {
    Some(match value.value_type() {
        Type::List => ListRef::of(value).iter().map(Element::to_vec).collect(),
        Type::Set => {
            let set = SetView::of(value);
            let mut elements = Vec::with_capacity(set.len());
            set.for_each(|member| elements.push(member.to_vec()));
            elements
        }
        Type::SortedSet => {
            let set = sorted_set::SortedSetView::of(value);
            let mut elements = Vec::with_capacity(set.len());
            set.walk(0..set.len(), false, |member, _| elements.push(member.to_vec()));
            elements
        }
        Type::String | Type::Hash | Type::Stream => return None,
    })
}

/// The value by which SORT orders an element. All elements in one command use the same variant.
enum Weight {
    Itself,
    Number(f64),
    /// The string by which SORT orders an element, looked up with BY. `None`, for a missing value,
    /// sorts first.
    Text(Option<Vec<u8>>),
}

impl Weight {
    fn compare(
        (one, element): &(Weight, Vec<u8>),
        (other, other_element): &(Weight, Vec<u8>),
    ) -> std::cmp::Ordering {
        match (one, other) {
            (Weight::Number(one), Weight::Number(other)) => {
                // Unlike `total_cmp`, this treats -0 and +0 as equal.
                let order = one.partial_cmp(other).unwrap_or(std::cmp::Ordering::Equal);
                order.then_with(|| element.cmp(other_element))
            }
            (Weight::Text(one), Weight::Text(other)) => one.cmp(other),
            _ => element.cmp(other_element),
        }
    }
}

/// Parses an element or BY value for a numeric SORT, as `strtod` does: leading whitespace is
/// allowed, and the empty string is 0.
fn number(text: &[u8]) -> Result<f64, Error> {
    if text.is_empty() {
        return Ok(0.0);
    }
    let digits = text.iter().position(|byte| !matches!(byte, b' ' | b'\t'..=b'\r'));
    digits
        .and_then(|at| parse_double(&text[at..]))
        .ok_or(Error::new("ERR One or more scores can't be converted into double"))
}

/// Implements SORT's STORE option: replaces `destination` with a list of the `sorted` elements, or
/// of the values that the GET patterns `gets` yield for them. Deletes it if the result is empty.
/// Returns the number of elements stored.
fn store(keys: &mut Keys, destination: &[u8], sorted: Vec<Vec<u8>>, gets: &[Pattern]) -> usize {
    let elements = if gets.is_empty() {
        sorted
    } else {
        let mut found = Vec::with_capacity(sorted.len() * gets.len());
        for element in &sorted {
            // A missing value is stored as an empty string.
            found.extend(gets.iter().map(|get| get.look_up(keys, element).unwrap_or_default()));
        }
        found
    };
    let key = keys.key(destination);
    let access = keys.access_of_replacement(&key);
    let replaced = keys.remove(&key);
    if replaced {
        keys.propagate_removal(&key, false);
    }
    if elements.is_empty() {
        if replaced {
            keys.changed(&key, EventClasses::GENERIC, "del");
        }
        return 0;
    }
    let limit =
        list::Limit::of_setting(keys.keyspace.settings.limits.list_max_listpack_size.into());
    let texts = elements.iter().map(Vec::as_slice);
    let list = list::created(End::Right, texts, limit);
    keys.put(&key, OwnedEntry::collection(key.bytes, list, None, access));
    keys.notify(&key, EventClasses::NEW, "new");
    keys.changed_many(&key, EventClasses::LIST, "sortstore", elements.len() as u64);
    if keys.keyspace.propagated.enabled {
        for part in elements.chunks(ELEMENTS_PER_COMMAND) {
            let front = [&b"RPUSH"[..], key.bytes];
            let parts: Vec<&[u8]> =
                front.into_iter().chain(part.iter().map(Vec::as_slice)).collect();
            keys.propagate(&parts);
        }
    }
    elements.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::testing::{TestKeyspace, words};
    use crate::resp::args::OwnedArgs;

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
