//! The commands that create series and rules, and change their options.

use ringfort_core::command::context::Cx;
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_store::extension::ExtensionValue;
use ringfort_store::{Descriptor, Key, Label};

use super::arguments::{Arguments, explicit};
use super::{found, links, write};
use crate::buckets::Buckets;
use crate::options::{DefaultRule, Defaults, Options};
use crate::range::{Words, parse_aggregation};
use crate::rule::Rule;
use crate::series::Series;
use crate::text::parse_time;

/// Implements `TS.CREATE key [option …] [LABELS name value …]`.
pub fn create(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let arguments = Arguments::new(&cx.keys, args, 2)?;
    let labels = arguments.labels()?.unwrap_or_default();
    let options = arguments.applied_to(Defaults::of(&cx.keys).options)?;
    if cx.keys.write(&key).is_some() {
        return Err(Error::state("ERR TSDB: key already exists"));
    }
    store_new(&mut cx.keys, &key, options, &labels);
    cx.keys.changed(&key, EventClasses::MODULE, "ts.create");
    cx.reply.ok();
    Ok(())
}

/// Creates the missing series of a command that adds a sample, with the rules of
/// `ts-compaction-policy`.
#[cold]
pub(super) fn create_for_sample(
    keys: &mut Keys,
    key: &Key,
    arguments: &Arguments,
) -> CommandResult {
    let labels = arguments.labels()?.unwrap_or_default();
    let options = arguments.applied_to(Defaults::of(keys).options)?;
    store_new(keys, key, options, &labels);
    for rule in Defaults::of(keys).rules.clone() {
        add_default_rule(keys, key, &labels, rule);
    }
    Ok(())
}

fn add_default_rule(keys: &mut Keys, source: &Key, labels: &[Label], rule: DefaultRule) {
    let name = rule.destination(source.bytes);
    let destination = keys.key(&name);
    if !keys.may_link(source, &name) || keys.write(&destination).is_some() {
        return;
    }
    let DefaultRule { aggregator, buckets, retention_ms } = rule;
    let own_labels = rule.labels();
    let own_labels: [Label; 2] =
        own_labels.each_ref().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    let defaults = Defaults::of(keys).options;
    let options = Options { retention_ms, ignored_ms: 0, ignored_difference: 0.0, ..defaults };
    store_new(keys, &destination, options, &[labels, &own_labels].concat());
    link(keys, source, &destination, Rule::new(aggregator, buckets));
    keys.changed(&destination, EventClasses::default(), "");
}

/// Stores an empty series, and propagates that.
fn store_new(keys: &mut Keys, key: &Key, options: Options, labels: &[Label]) {
    let descriptor = Descriptor::new(key.bytes, &[], labels.iter().copied());
    if keys.keyspace.propagated.enabled {
        let command = explicit("TS.CREATE", key.bytes, &options, Some(descriptor.labels()));
        keys.propagate_verbatim(&command.args());
    }
    keys.create_extension(key, Box::new(Series::new(descriptor, options)));
}

/// Implements `TS.ALTER key [option …] [LABELS name value …]`.
pub fn alter(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let arguments = Arguments::new(&cx.keys, args, 2)?;
    let labels = arguments.labels()?;
    let defaults = Defaults::of(&cx.keys).options;
    // A syntax error takes precedence over a missing key.
    arguments.applied_to(defaults)?;
    let old = write(&mut cx.keys, &key)?.options;
    let mut options = Options { is_compressed: old.is_compressed, ..arguments.applied_to(old)? };
    if !cx.keys.caller.is_primary {
        options.duplicate_policy = options.duplicate_policy.or(defaults.duplicate_policy);
        let labels = labels.as_ref().map(|labels| labels.iter().copied());
        cx.keys.propagate_verbatim(&explicit("TS.ALTER", key.bytes, &options, labels).args());
    } else {
        cx.keys.propagate_verbatim(args);
    }
    cx.keys.edit_extension_untouched(&key, |series: &mut Series| {
        series.options = options;
        if let Some(labels) = labels {
            series.set_descriptor(series.description().with_labels(labels));
        }
    });
    cx.keys.changed(&key, EventClasses::MODULE, "ts.alter");
    cx.reply.ok();
    Ok(())
}

/// Implements `TS.CREATERULE source destination AGGREGATION aggregator duration [alignment]`.
pub fn create_rule(cx: &mut Cx, args: &Args) -> CommandResult {
    let rule = parse_rule(args)?;
    let keys = &mut cx.keys;
    let source = keys.key(args.at(1));
    let destination = keys.key(args.at(2));
    if source.bytes == destination.bytes {
        return Err(Error::syntax(
            "ERR TSDB: the source key and destination key should be different",
        ));
    }
    look_up_with_links(keys, &source)?;
    if links::source(keys, &source, found(keys, &source)).is_some() {
        return Err(Error::state("ERR TSDB: the source key already has a source rule"));
    }
    look_up_with_links(keys, &destination)?;
    let series = found(keys, &destination);
    if !links::rules(keys, &destination, series).is_empty() {
        return Err(Error::state("ERR TSDB: the destination key already has a dst rule"));
    }
    if links::source(keys, &destination, series).is_some() {
        return Err(Error::state("ERR TSDB: the destination key already has a src rule"));
    }
    link(keys, &source, &destination, rule);
    keys.changed(&source, EventClasses::MODULE, "ts.createrule:src");
    keys.changed(&destination, EventClasses::MODULE, "ts.createrule:dest");
    cx.reply.ok();
    Ok(())
}

fn parse_rule(args: &Args) -> Result<Rule, Error> {
    let words = &mut Words::new(args, 3);
    if args.len() > 7 || !words.accept("aggregation") {
        return Err(words.arity_error());
    }
    let (lists, duration_ms) = parse_aggregation(words, 1)?;
    let alignment = words.next().map_or(Some(0), parse_time);
    let alignment = alignment.ok_or(Error::syntax("ERR TSDB: Couldn't parse alignTimestamp"))?;
    let [aggregator] = lists[0][..] else {
        return Err(Error::syntax("ERR TSDB: CREATERULE requires exactly one aggregation type"));
    };
    Ok(Rule::new(aggregator, Buckets { duration_ms, alignment }))
}

/// Looks up a series for a change of its rules, and deletes its expired linked keys.
fn look_up_with_links(keys: &mut Keys, key: &Key) -> CommandResult {
    write(keys, key)?;
    keys.drop_expired_links(key.bytes);
    Ok(())
}

/// Adds a rule, drops the links of both ends that are not in effect, and propagates that.
fn link(keys: &mut Keys, source: &Key, destination: &Key, rule: Rule) {
    let mut rules = links::rules(keys, source, found(keys, source));
    rules.iter().for_each(|(name, _)| keys.note_link(source.bytes, name));
    rules.push((destination.bytes.into(), rule));
    keys.edit_extension_untouched(source, |series: &mut Series| series.set_links(None, &rules));
    keys.edit_extension_untouched(destination, |series: &mut Series| {
        series.set_links(Some(source.bytes), &[]);
    });
    keys.propagate(&[
        b"TS.CREATERULE",
        source.bytes,
        destination.bytes,
        b"AGGREGATION",
        rule.aggregator().name().as_bytes(),
        rule.buckets.duration_ms.to_string().as_bytes(),
        rule.buckets.alignment.to_string().as_bytes(),
    ]);
}

/// Implements `TS.DELETERULE source destination`.
pub fn delete_rule(cx: &mut Cx, args: &Args) -> CommandResult {
    let keys = &mut cx.keys;
    let source = keys.key(args.at(1));
    let destination = keys.key(args.at(2));
    look_up_with_links(keys, &source)?;
    let mut rules = links::rules(keys, &source, found(keys, &source));
    let at = rules.iter().position(|(name, _)| **name == *destination.bytes);
    rules.remove(at.ok_or(Error::state("ERR TSDB: compaction rule does not exist"))?);
    rules.iter().for_each(|(name, _)| keys.note_link(source.bytes, name));
    keys.edit_extension_untouched(&source, |series: &mut Series| series.set_links(None, &rules));
    keys.edit_extension_untouched(&destination, |series: &mut Series| series.set_links(None, &[]));
    keys.changed(&source, EventClasses::MODULE, "ts.deleterule:src");
    keys.changed(&destination, EventClasses::MODULE, "ts.deleterule:dest");
    keys.propagate_verbatim(args);
    cx.reply.ok();
    Ok(())
}
