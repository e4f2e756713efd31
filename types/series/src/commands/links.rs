//! Follows the links between the sources and destinations of rules.
//!
//! The `of_*` functions tell the engine which keys a command may reach in that way, so that it locks
//! them first.

use ringfort_core::command::context::Cx;
use ringfort_core::keyspace::extensions::LinkedKeys;
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::CommandResult;
use ringfort_store::Key;

use super::visible;
use crate::options::Defaults;
use crate::rule::{Compaction, Rule};
use crate::samples::Sample;
use crate::series::{Compactions, Series};

pub fn of_key(keys: &Keys, args: &Args, linked: &mut LinkedKeys) {
    keys.add_links(args.at(1), linked);
}

pub fn of_two_keys(keys: &Keys, args: &Args, linked: &mut LinkedKeys) {
    keys.add_links(args.at(1), linked);
    keys.add_links(args.at(2), linked);
}

/// For a command that creates a missing series, with the rules of `ts-compaction-policy`.
pub fn of_created_key(keys: &Keys, args: &Args, linked: &mut LinkedKeys) {
    add_with_default_rules(keys, args.at(1), linked);
}

fn add_with_default_rules(keys: &Keys, name: &[u8], linked: &mut LinkedKeys) {
    keys.add_links(name, linked);
    let rules = &Defaults::of(keys).rules;
    if rules.is_empty() {
        return;
    }
    let key = keys.key(name);
    let destinations = rules.iter().map(|rule| rule.destination(name));
    linked.extend(destinations.filter(|destination| keys.may_link(&key, destination)));
}

pub fn of_samples(keys: &Keys, args: &Args, linked: &mut LinkedKeys) {
    args.iter().skip(1).step_by(3).for_each(|name| keys.add_links(name, linked));
}

/// For the keys after a count.
pub fn of_counted_keys(keys: &Keys, args: &Args, linked: &mut LinkedKeys) {
    if let Ok(count) = super::read::key_count(args) {
        args.iter().skip(2).take(count).for_each(|name| keys.add_links(name, linked));
    }
}

/// A read needs a series' source only for LATEST.
pub fn has_latest(args: &Args) -> bool {
    (2..args.len()).any(|at| args.is(at, "latest"))
}

/// Implements `_TS.LINKS key [key …]`, which a proxy uses to migrate both ends of a rule before a
/// command. Unlike TS.INFO, it also lists the keys that are missing on this node.
pub fn list(cx: &mut Cx, args: &Args) -> CommandResult {
    cx.reply.array(args.len() - 1);
    for name in args.iter().skip(1) {
        let mut linked = LinkedKeys::new();
        add_with_default_rules(&cx.keys, name, &mut linked);
        cx.reply.array(linked.len());
        linked.iter().for_each(|name| cx.reply.bulk(name));
    }
    Ok(())
}

fn linked<'k>(keys: &'k Keys, key: &Key, name: &[u8]) -> Option<&'k Series> {
    if keys.may_link(key, name) { visible(keys, &keys.key(name)) } else { None }
}

/// Whether the series `name` has the series at `key` as its source.
fn is_destination(keys: &Keys, key: &Key, name: &[u8]) -> bool {
    linked(keys, key, name).is_some_and(|other| other.source() == Some(key.bytes))
}

/// Returns those rules of the `series` at `key` that are in effect, with their destinations.
pub(super) fn rules(keys: &Keys, key: &Key, series: &Series) -> Vec<(Box<[u8]>, Rule)> {
    let rules = series.rules().filter(|(name, _)| is_destination(keys, key, name));
    rules.map(|(name, rule)| (name.into(), *rule)).collect()
}

/// Returns the source of the `series` at `key`, if that has a rule for it.
pub(super) fn source<'k>(keys: &'k Keys, key: &Key, series: &Series) -> Option<&'k Series> {
    linked(keys, key, series.source()?).filter(|source| source.rule_to(key.bytes).is_some())
}

/// Returns the open bucket of the rule that writes to the `series` at `key`.
pub(crate) fn latest(keys: &Keys, key: &Key, series: &Series) -> Option<Sample> {
    let source = source(keys, key, series)?;
    source.rule_to(key.bytes)?.latest(source.samples())
}

/// Writes the changes that a write to `key` has caused. They are not propagated, because a replica
/// computes them too.
#[cold]
pub(super) fn apply(keys: &mut Keys, key: &Key, compactions: Compactions) {
    for (name, compaction) in compactions {
        if !keys.may_link(key, &name) {
            continue;
        }
        // This deletes an expired destination, which a replica would otherwise write to.
        let destination = keys.key(&name);
        if keys.write(&destination).is_none() || !is_destination(keys, key, &name) {
            continue;
        }
        let is_finished = matches!(compaction, Compaction::Finished(_));
        keys.edit_extension_untouched(&destination, |series: &mut Series| series.apply(compaction));
        let class = if is_finished { EventClasses::MODULE } else { EventClasses::default() };
        keys.changed(&destination, class, "ts.add:dest");
        keys.note_link(key.bytes, &name);
    }
}
