//! The write commands of Valkey's JSON module.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use ringfort_core::command::cost;
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_sort::ColdSort;

use super::UNCERTAIN;
use super::select::{Purpose, Selection, select};
use crate::commands::access::{self, APPEND_NS_PER_BYTE, NO_KEY};
use crate::commands::arrays::{clamp, values};
use crate::commands::set::{create, without_nested};
use crate::document::Document;
use crate::draft::{Draft, Limits, TOO_LARGE};
use crate::path::{Hop, Match, Path, order_of_changes};
use crate::value::{Change, Kind, Node, Number, Value, packed};

/// Calls `plan` with a draft of the command's document, and commits its changes.
fn update(
    keys: &mut Keys,
    args: &Args,
    event: &'static str,
    plan: impl FnOnce(&mut Draft) -> CommandResult,
) -> CommandResult {
    let key = keys.key(args.at(1));
    let mut draft = Draft::new(access::write(keys, &key)?.ok_or(NO_KEY)?, Limits::NONE);
    plan(&mut draft)?;
    let edits = draft.finish();
    if access::commit(keys, &key, edits, event) {
        keys.propagate_value(&key);
    }
    Ok(())
}

/// Valkey does not replicate a write whose search has failed.
fn complete<'a>(path: Path, root: Node<'a>, purpose: Purpose) -> Result<Selection<'a>, Error> {
    let found = select(path.text, root, purpose)?;
    if found.has_failed { Err(UNCERTAIN) } else { Ok(found) }
}

/// Refuses the options of a later version.
fn check_arguments(args: &Args, count_max: usize) -> CommandResult {
    if args.len() > count_max { Err(Error::SYNTAX) } else { Ok(()) }
}

/// Valkey finds a value again by a JSON Pointer, which may end at a zero byte.
fn check_names(hops: &[Hop]) -> CommandResult {
    let has_zero = hops.iter().any(|hop| matches!(hop, Hop::Name(name) if name.contains(&0)));
    if has_zero { Err(UNCERTAIN) } else { Ok(()) }
}

/// JSON.SET. Replacing the root also removes the key's expiry.
pub fn set(keys: &mut Keys, args: &Args) -> CommandResult {
    // A write with a condition is replicated only if that has held.
    check_arguments(args, 4 + usize::from(args.is(4, "nx") || args.is(4, "xx")))?;
    let path = access::path(args, 2)?;
    let value = access::value(args.at(3), None)?;
    if path.is_root() {
        access::write(keys, &keys.key(args.at(1)))?;
        install(keys, args.at(1), Replacement { root: value, is_new: true }, "json.set");
        return Ok(());
    }
    update(keys, args, "json.set", |draft| {
        store(draft, complete(path, draft.original(), Purpose::Set)?, &value)
    })
}

/// The next state of a key.
struct Replacement {
    root: Value,
    /// The document is another one, which does not inherit the expiry.
    is_new: bool,
}

/// The key's type must have been checked.
fn install(keys: &mut Keys, name: &[u8], replacement: Replacement, event: &'static str) {
    let key = keys.key(name);
    let Replacement { root, is_new } = replacement;
    if keys.peek(&key).is_none() {
        create(keys, &key, root, event, || true);
    } else {
        keys.edit_extension_untouched(&key, |document: &mut Document| document.root = root);
        if is_new {
            keys.set_expiry(&key, None);
        }
        keys.changed(&key, EventClasses::MODULE, event);
    }
    keys.propagate_value(&key);
}

fn store(draft: &mut Draft, found: Selection, value: &Value) -> CommandResult {
    // After a single update, Valkey adds the replaced value instead of the new one, by mistake.
    if found.matches.len() == 1 && !found.additions.is_empty() {
        return Err(UNCERTAIN);
    }
    // A later match can then lead into the value that an earlier one has stored.
    let may_nest = found.matches.len() > 1 && value.node().items().next().is_some();
    for Match { mut hops, .. } in found.matches {
        check_names(&hops)?;
        if may_nest {
            draft.change(&[], |root| {
                adapt_hops(&mut hops, root);
                Ok((None, ()))
            })?;
        }
        draft.change(&hops, |_| Ok((Some(Change::Replace(value.clone())), ())))?;
    }
    for (hops, name) in found.additions {
        check_names(&hops)?;
        let name = decoded_name(&name).ok_or(UNCERTAIN)?.into_bytes();
        let existing = draft.change(&hops, |object| {
            if object.member(&name).is_some() {
                return Ok((None, true));
            }
            Ok((Some(Change::Add(name.clone(), value.clone())), false))
        })?;
        if existing == Some(true) {
            let hops = [&hops[..], &[Hop::Name(name.into())]].concat();
            draft.change(&hops, |_| Ok((Some(Change::Replace(value.clone())), ())))?;
        }
    }
    Ok(())
}

/// In a JSON Pointer, an index and the name with the same digits are one step.
fn adapt_hops(hops: &mut [Hop], mut node: Node) {
    for hop in hops {
        match hop {
            Hop::Index(index) if node.is_object() => {
                *hop = Hop::Name(index.to_string().into_bytes().into());
            }
            Hop::Name(name) if node.is_array() => {
                let index = access::integer(name).ok().and_then(|index| index.try_into().ok());
                *hop = Hop::Index(index.unwrap_or(usize::MAX));
            }
            _ => {}
        }
        let Some((_, child)) = hop.follow(node) else { return };
        node = child;
    }
}

/// Valkey reads the name of a new member as a part of a JSON Pointer. Returns `None` unless that is
/// one valid step.
fn decoded_name(name: &str) -> Option<String> {
    let is_valid = name.split('~').skip(1).all(|escaped| escaped.starts_with(['0', '1']));
    if !is_valid || name.contains(['/', '\0']) {
        return None;
    }
    Some(name.replace("~1", "/").replace("~0", "~"))
}

/// JSON.MSET. Evaluates each path after the earlier changes, and skips one that fails by then.
pub fn mset(keys: &mut Keys, args: &Args) -> CommandResult {
    if args.len() % 3 != 1 {
        return Err(Error::arity("json.mset"));
    }
    let mut documents = HashMap::new();
    for index in (1..args.len()).step_by(3) {
        let name = args.at(index);
        let path = access::path(args, index + 1)?;
        let value = access::value(args.at(index + 2), None)?;
        let stored = access::write(keys, &keys.key(name))?;
        if path.is_root() {
            documents.insert(name, Replacement { root: value, is_new: true });
            continue;
        }
        let document = match documents.entry(name) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(Replacement { root: stored.ok_or(NO_KEY)?.clone(), is_new: false })
            }
        };
        let found = select(path.text, document.root.node(), Purpose::Set)?;
        if !found.has_failed {
            let mut draft = Draft::new(&document.root, Limits::NONE);
            store(&mut draft, found, &value)?;
            draft.finish().commit(&mut document.root);
        }
    }
    for name in args.from(1).iter().step_by(3) {
        if let Some(document) = documents.remove(name) {
            install(keys, name, document, "json.mset");
        }
    }
    Ok(())
}

/// JSON.DEL. Only the root's own path deletes the key.
pub fn del(keys: &mut Keys, args: &Args) -> CommandResult {
    check_arguments(args, 3)?;
    let path = access::path(args, 2)?;
    let key = keys.key(args.at(1));
    if access::write(keys, &key)?.is_none() {
        return Ok(());
    }
    if path.is_root() {
        keys.remove(&key);
        keys.changed(&key, EventClasses::MODULE, "json.del");
        keys.propagate_removal(&key, false);
        return Ok(());
    }
    update(keys, args, "json.del", |draft| {
        let matches = complete(path, draft.original(), Purpose::Delete)?.matches;
        let inner = matches.into_iter().map(|found| found.hops).filter(|hops| !hops.is_empty());
        for hops in without_nested(inner.collect())? {
            check_names(&hops)?;
            let (last, parents) = hops.split_last().expect("it is not the root");
            draft.change(parents, |parent| {
                let removal = last.follow(parent).map(|(position, _)| Change::Remove(position));
                Ok((removal, ()))
            })?;
        }
        Ok(())
    })
}

/// JSON.CLEAR. Unlike Redis, it also clears booleans and strings, and a float stays a float.
pub fn clear(keys: &mut Keys, args: &Args) -> CommandResult {
    check_arguments(args, 3)?;
    let path = access::path(args, 2)?;
    update(keys, args, "json.clear", |draft| {
        let matches = complete(path, draft.original(), Purpose::Update)?.matches;
        for hops in without_nested(matches.into_iter().map(|found| found.hops).collect())? {
            draft.change(&hops, |node| {
                let empty = match node.kind() {
                    Kind::Boolean(_) => Kind::Boolean(false),
                    Kind::String(_) => Kind::String(b""),
                    Kind::Number(Number::Float(it)) if it != 0.0 => {
                        Kind::Number(Number::Float(0.0))
                    }
                    Kind::Number(Number::Integer(_) | Number::Unsigned(_)) => {
                        Kind::Number(Number::Integer(0))
                    }
                    kind => kind,
                };
                let is_changed = empty != node.kind() || node.items().next().is_some();
                let change =
                    if is_changed { Some(Change::Replace(Value::of(empty))) } else { None };
                Ok((change, ()))
            })?;
        }
        Ok(())
    })
}

/// Replaces each match for which `decide` returns a value.
fn replace_scalars(
    draft: &mut Draft,
    found: Selection,
    decide: impl Fn(Kind) -> Result<Option<Value>, Error>,
) -> CommandResult {
    for found in found.matches {
        if let Some(new) = decide(found.node.kind())? {
            draft.change(&found.hops, |_| Ok((Some(Change::Replace(new)), ())))?;
        }
    }
    Ok(())
}

/// JSON.TOGGLE. It skips the selected values that are not booleans.
pub fn toggle(keys: &mut Keys, args: &Args) -> CommandResult {
    let path = access::path(args, 2)?;
    update(keys, args, "json.toggle", |draft| {
        // This command alone uses what a search has found before it failed.
        replace_scalars(draft, select(path.text, draft.original(), Purpose::Update)?, |kind| {
            let Kind::Boolean(old) = kind else { return Ok(None) };
            Ok(Some(Value::of(Kind::Boolean(!old))))
        })
    })
}

/// JSON.STRAPPEND. It cuts both the string and the suffix at their first zero byte.
pub fn strappend(keys: &mut Keys, args: &Args) -> CommandResult {
    fn before_zero(string: &[u8]) -> &[u8] {
        &string[..memchr::memchr(0, string).unwrap_or(string.len())]
    }
    check_arguments(args, 4)?;
    let path = if args.len() == 4 { access::path(args, 2)? } else { Path::DEFAULT };
    let suffix = access::value(args.at(args.len() - 1), None)?;
    let Kind::String(suffix) = suffix.node().kind() else { return Err(UNCERTAIN) };
    update(keys, args, "json.strappend", |draft| {
        replace_scalars(draft, complete(path, draft.original(), Purpose::Update)?, |kind| {
            let Kind::String(old) = kind else { return Ok(None) };
            if old.len() + suffix.len() > packed::STRING_BYTES_MAX {
                return Err(TOO_LARGE);
            }
            cost::check(old.len() + suffix.len(), APPEND_NS_PER_BYTE)?;
            Ok(Some(Value::of(Kind::String(&[before_zero(old), before_zero(suffix)].concat()))))
        })
    })
}

/// JSON.NUMINCRBY. The sum is a float unless both numbers and the result are signed 64-bit
/// integers.
pub fn numincrby(keys: &mut Keys, args: &Args) -> CommandResult {
    calculate(keys, args, "json.numincrby", |old, operand| {
        let exact = match (old, operand) {
            (Number::Integer(a), Number::Integer(b)) => a.checked_add(b),
            _ => None,
        };
        exact.map_or(Number::Float(old.to_float() + operand.to_float()), Number::Integer)
    })
}

/// JSON.NUMMULTBY. It multiplies as floats, and stores a whole product as an integer if it fits.
pub fn nummultby(keys: &mut Keys, args: &Args) -> CommandResult {
    calculate(keys, args, "json.nummultby", |old, operand| {
        let product = old.to_float() * operand.to_float();
        let is_integer =
            product.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&product);
        if is_integer { Number::Integer(product as i64) } else { Number::Float(product) }
    })
}

fn calculate(
    keys: &mut Keys,
    args: &Args,
    event: &'static str,
    operation: fn(Number, Number) -> Number,
) -> CommandResult {
    let path = access::path(args, 2)?;
    let operand = access::value(args.at(3), None)?;
    let Kind::Number(operand) = operand.node().kind() else { return Err(UNCERTAIN) };
    update(keys, args, event, |draft| {
        replace_scalars(draft, complete(path, draft.original(), Purpose::Update)?, |kind| {
            let Kind::Number(old) = kind else { return Ok(None) };
            let new = operation(old, operand);
            if !new.to_float().is_finite() {
                return Err(UNCERTAIN);
            }
            Ok(Some(Value::of(Kind::Number(new))))
        })
    })
}

/// Changes each selected array as `decide` does for its length.
fn change_arrays(
    keys: &mut Keys,
    args: &Args,
    event: &'static str,
    decide: impl Fn(usize) -> Result<Option<Change>, Error>,
) -> CommandResult {
    let path = access::path(args, 2)?;
    update(keys, args, event, |draft| {
        let mut matches = complete(path, draft.original(), Purpose::Update)?.matches;
        check_stable(&matches)?;
        matches.retain(|found| found.node.is_array());
        matches.cold_sort_by(|a, b| order_of_changes(&a.hops, &b.hops));
        for found in matches {
            draft.change(&found.hops, |array| Ok((decide(array.len())?, ())))?;
        }
        Ok(())
    })
}

/// Valkey keeps the addresses of its matches. Its result is therefore undefined if it changes an
/// array of arrays, and has also selected an element of it.
fn check_stable(matches: &[Match]) -> CommandResult {
    if matches.len() < 2 {
        return Ok(());
    }
    let parents: HashSet<_> = matches
        .iter()
        .filter_map(|found| found.hops.split_last())
        .map(|(_, parent)| parent)
        .collect();
    let is_unstable = |found: &Match| {
        found.node.is_array()
            && parents.contains(&found.hops[..])
            && found.node.items().any(|item| item.value.is_array())
    };
    if matches.iter().any(is_unstable) { Err(UNCERTAIN) } else { Ok(()) }
}

/// JSON.ARRAPPEND. It skips the selected values that are not arrays.
pub fn arrappend(keys: &mut Keys, args: &Args) -> CommandResult {
    let values = values(args.from(3))?;
    change_arrays(keys, args, "json.arrappend", |len| Ok(Some(Change::Insert(len, values.clone()))))
}

/// JSON.ARRINSERT. In an empty array, any negative index means 0. Any other index out of range
/// fails.
pub fn arrinsert(keys: &mut Keys, args: &Args) -> CommandResult {
    let index = access::integer(args.at(3))?;
    let values = values(args.from(4))?;
    change_arrays(keys, args, "json.arrinsert", |len| {
        let position = match index {
            ..0 if len == 0 => 0,
            ..0 => index + len as i64,
            _ => index,
        };
        let position = usize::try_from(position).ok().filter(|at| *at <= len).ok_or(UNCERTAIN)?;
        Ok(Some(Change::Insert(position, values.clone())))
    })
}

/// JSON.ARRPOP. An index out of range means the nearest end, and an empty array is skipped.
pub fn arrpop(keys: &mut Keys, args: &Args) -> CommandResult {
    check_arguments(args, 4)?;
    let index = args.get(3).map_or(Ok(-1), access::integer)?;
    change_arrays(keys, args, "json.arrpop", |len| {
        if len == 0 { Ok(None) } else { Ok(Some(Change::Remove(clamp(index, len)))) }
    })
}

/// JSON.ARRTRIM. Negative indexes do not count from the end.
pub fn arrtrim(keys: &mut Keys, args: &Args) -> CommandResult {
    let start = access::integer(args.at(3))?;
    let stop = access::integer(args.at(4))?;
    change_arrays(keys, args, "json.arrtrim", |len| {
        let start = start.clamp(0, len as i64) as usize;
        let end = stop.saturating_add(1).clamp(0, len as i64) as usize;
        Ok(Some(Change::Keep(start.min(end)..end)))
    })
}
