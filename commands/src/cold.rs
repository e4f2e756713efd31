//! Finds the cold values that a command needs, so that they can be loaded before its handler runs.
//!
//! A command needs the values of all its keys, except those that it only overwrites or removes, and
//! unless it has [`Flags::IGNORES_VALUES`]. It also needs those of its [linked keys](Command::linked_keys).

use ringfort_core::keyspace::keys::Keys;
use ringfort_tier::Extent;

use crate::handlers::sort;
use crate::table::spec::KeyFlags;
use crate::table::{Command, Flags, Handler};

/// A value in the tier. Its record has the key.
#[derive(Clone, Debug)]
pub struct ColdValue {
    pub database: usize,
    pub extent: Extent,
}

/// Returns the cold values that `command` needs first. Loading them may reveal more: the elements of
/// SORT name further keys. All keys that the command may use must be locked.
///
/// For a script, these are the values of its declared keys.
pub fn needed_by(keys: &mut Keys, command: &Command) -> Vec<ColdValue> {
    let mut cold = values_used_by(keys, command);
    if command.spec.flags.contains(Flags::IGNORES_VALUES | Flags::WRITE) {
        cold = documents_among(keys, command);
    }
    if cold.is_empty() && command.has_pattern_keys() {
        cold = values_of(keys, sort::weight_keys(keys, &command.args));
        if cold.is_empty() {
            let names = sort::result_keys(keys, &command.args);
            cold = values_of(keys, names);
        }
    }
    cold
}

/// Returns the cold values of the keys that `command` names, and of the keys that those link to.
pub fn values_used_by(keys: &Keys, command: &Command) -> Vec<ColdValue> {
    let mut cold = values_of(keys, value_keys(command));
    cold.extend(values_of(keys, command.linked_keys(keys)));
    cold
}

fn values_of(keys: &Keys, names: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<ColdValue> {
    names.into_iter().filter_map(|name| value_of(keys, name.as_ref())).collect()
}

/// Returns the cold documents whose TTL `command` may change. That adds them to an index which has
/// skipped its initial scan.
fn documents_among(keys: &Keys, command: &Command) -> Vec<ColdValue> {
    let database = &keys.keyspace.databases[keys.database];
    let is_document =
        |name: &&[u8]| keys.visible(&keys.key(name)).is_some_and(|it| database.is_document(it));
    let kept = command.key_uses().filter(|(_, flags)| !flags.contains(KeyFlags::RM));
    values_of(keys, kept.map(|(at, _)| command.args.at(at)).filter(is_document))
}

/// Returns the keys among the arguments whose values `command` uses.
pub fn value_keys<'a>(command: &Command<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let args = command.args;
    let uses_values = matches!(command.spec.handler, Handler::Keys(_) | Handler::Script(_))
        && !command.spec.flags.contains(Flags::IGNORES_VALUES);
    // Redis does not count a comparison of SET as an access.
    let comparisons = ["ifeq", "ifne", "ifdeq", "ifdne"];
    let compares = command.spec.name == "set"
        && (3..args.len()).any(|at| comparisons.iter().any(|word| args.is(at, word)));
    let is_used = move |flags: KeyFlags| {
        uses_values && (compares || !flags.intersects(KeyFlags::OW | KeyFlags::RM))
    };
    command.key_uses().filter(move |(_, flags)| is_used(*flags)).map(move |(at, _)| args.at(at))
}

/// Returns the keys that `command` deletes or overwrites, unless a condition fails.
pub fn replaced_keys<'a>(command: &Command<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let args = command.args;
    let uses = command.key_uses();
    let replaced = uses.filter(|(_, flags)| flags.intersects(KeyFlags::OW | KeyFlags::RM));
    replaced.map(move |(at, _)| args.at(at))
}

/// Returns the value of the key `name`, if it is cold.
pub fn value_of(keys: &Keys, name: &[u8]) -> Option<ColdValue> {
    let extent = keys.visible(&keys.key(name))?.extent()?;
    Some(ColdValue { database: keys.database, extent })
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    fn check(line: &str, expected: &[&str]) {
        let args = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        let command = Command::of(args.args()).unwrap();
        let names: Vec<_> = value_keys(&command).map(|it| str::from_utf8(it).unwrap()).collect();
        assert_eq!(names, expected, "{line}");
    }

    #[test]
    fn inspecting_deleting_and_overwriting_need_no_value() {
        let lines = ["EXISTS a b", "TYPE a", "PTTL a", "EXPIRE a 1", "PERSIST a", "TOUCH a"];
        check("OBJECT IDLETIME a", &[]);
        lines.iter().for_each(|line| check(line, &[]));
        let lines = ["DEL a b", "UNLINK a", "DELEX a", "SET a 1 NX EX 5", "MSET a 1 b 2"];
        lines.iter().for_each(|line| check(line, &[]));
    }

    #[test]
    fn any_other_use_needs_the_value() {
        let lines = ["STRLEN a", "SET a 1 GET", "SET a 1 IFEQ 2", "DELEX a IFEQ 2", "APPEND a 1"];
        lines.iter().for_each(|line| check(line, &["a"]));
        check("RENAME a b", &["a"]);
        check("SUNIONSTORE a a b", &["a", "b"]);
        check("EVAL script 2 a b c", &["a", "b"]);
    }
}
