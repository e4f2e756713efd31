//! COMMAND and its subcommands. All replies are generated from the command table.
//!
//! The reply formats follow the COMMAND pages of redis.io and a running Redis 7.

use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::glob::{self, Case};

use super::call::Command;
use super::keys;
use super::lookup::{find, lookup_full};
use super::rows::{ALL, commands};
use super::spec::{
    Acl, Argument, ArgumentKind, BeginSearch, FindKeys, Flags, KeyFlags, KeySpec, ProcessRole,
    SessionCommand, Spec,
};
use crate::modules::Module;

/// Runs COMMAND or its subcommand `which`, over the commands available in the process role `whom`.
/// Panics if `which` is any other command.
pub fn run(
    which: SessionCommand,
    whom: ProcessRole,
    reply: &mut Reply,
    args: &Args,
) -> CommandResult {
    match which {
        SessionCommand::Command => command_info(whom, reply, &args.from(args.len())),
        SessionCommand::CommandCount => reply.int(commands_for(whom).count() as i64),
        SessionCommand::CommandInfo => command_info(whom, reply, &args.from(2)),
        SessionCommand::CommandDocs => command_docs(whom, reply, &args.from(2)),
        SessionCommand::CommandList => command_list(whom, reply, &args.from(2))?,
        SessionCommand::CommandGetkeys => command_getkeys(whom, reply, &args.from(2), false)?,
        SessionCommand::CommandGetkeysandflags => {
            command_getkeys(whom, reply, &args.from(2), true)?
        }
        other => unreachable!("{other:?} is not a subcommand of COMMAND"),
    }
    Ok(())
}

fn commands_for(whom: ProcessRole) -> impl Iterator<Item = &'static Spec> {
    commands().iter().filter(move |spec| spec.is_for(whom))
}

/// Writes the COMMAND INFO reply for `names`, or for all commands if `names` is empty. A name that
/// is unknown in the process role `whom` yields null.
fn command_info(whom: ProcessRole, reply: &mut Reply, names: &Args) {
    if names.is_empty() {
        reply.array(commands_for(whom).count());
        commands_for(whom).for_each(|spec| write_info(reply, spec));
        return;
    }
    reply.array_of(names.iter(), |reply, name| reply.or_null(lookup_full(whom, name), write_info));
}

/// Writes the COMMAND DOCS reply for `names`, or for all commands if `names` is empty. Names that
/// are unknown in the process role `whom` are skipped.
fn command_docs(whom: ProcessRole, reply: &mut Reply, names: &Args) {
    let named: Vec<&Spec> = if names.is_empty() {
        commands_for(whom).collect()
    } else {
        names.iter().filter_map(|name| lookup_full(whom, name)).collect()
    };
    reply.map(named.len());
    for spec in named {
        write_docs(reply.field(spec.name), spec);
    }
}

/// Runs COMMAND LIST over the commands and subcommands available in the process role `whom`.
/// `options` are the arguments after `LIST`: none, or a FILTERBY clause.
fn command_list(whom: ProcessRole, reply: &mut Reply, options: &Args) -> CommandResult {
    let is_filter = |kind| options.len() == 3 && options.is(0, "filterby") && options.is(1, kind);
    let is_wanted: &dyn Fn(&Spec) -> bool = match options.get(2) {
        None if options.is_empty() => &|_| true,
        Some(name) if is_filter("module") => {
            &move |spec| Module::of(spec).is_some_and(|it| it.name.as_bytes() == name)
        }
        Some(name) if is_filter("aclcat") => {
            &move |spec| Acl::named(name).is_some_and(|it| spec.acl.intersects(it))
        }
        Some(pattern) if is_filter("pattern") => {
            &move |spec| glob::matches(pattern, spec.name.as_bytes(), Case::Insensitive)
        }
        _ => return Err(Error::SYNTAX),
    };
    let listed = |spec: &&Spec| spec.is_for(whom) && is_wanted(spec);
    reply.array(ALL.iter().filter(listed).count());
    ALL.iter().filter(listed).for_each(|spec| reply.text(spec.name));
    Ok(())
}

/// Runs COMMAND GETKEYS, or GETKEYSANDFLAGS if `with_flags`. `args` is the command to inspect.
fn command_getkeys(
    whom: ProcessRole,
    reply: &mut Reply,
    args: &Args,
    with_flags: bool,
) -> CommandResult {
    let spec = find(whom, args).ok_or(Error::new("ERR Invalid command specified"))?;
    if !keys::may_have_keys(spec) {
        return Err(Error::new("ERR The command has no key arguments"));
    }
    if !spec.takes(args.len()) {
        return Err(Error::new("ERR Invalid number of arguments specified for command"));
    }
    let positions = match (Command { spec, args: *args }).checked_key_positions() {
        Ok(positions) if positions.len() > 0 => positions,
        _ if spec.flags.contains(Flags::NO_MANDATORY_KEYS) => keys::KeyPositions::default(),
        _ => return Err(Error::new("ERR Invalid arguments specified for command")),
    };
    reply.array(positions.len());
    for (position, flags) in positions.with_flags() {
        if with_flags {
            reply.array(2);
        }
        reply.bulk(args.at(position));
        if with_flags {
            write_words(reply, flags.words());
        }
    }
    Ok(())
}

fn write_info(reply: &mut Reply, spec: &Spec) {
    let range = LegacyRange::of(spec.keys);
    let movable = if range.incomplete { Flags::MOVABLEKEYS } else { Flags::empty() };
    reply.array(10);
    reply.text(spec.name);
    reply.int(spec.arity.into());
    write_words(reply, ((spec.flags - Flags::INTERNAL) | movable).words());
    reply.int(range.first);
    reply.int(range.last);
    reply.int(range.step);
    reply.set(spec.acl.words().count());
    spec.acl.words().for_each(|word| reply.flag("@", word));
    reply.set(spec.docs.tips.len());
    spec.docs.tips.iter().for_each(|tip| reply.text(tip));
    reply.set(spec.keys.len());
    spec.keys.iter().for_each(|key_spec| write_key_spec(reply, key_spec));
    if spec.is_container() {
        reply.array_of(spec.subcommands(), write_info);
    } else {
        reply.set(0);
    }
}

/// The first key, last key and step in COMMAND INFO, which clients used before key specs existed.
#[derive(Debug, Default, PartialEq, Eq)]
struct LegacyRange {
    first: i64,
    last: i64,
    step: i64,
    /// Whether the command can have keys outside the first-key, last-key and step range that
    /// COMMAND INFO reports.
    incomplete: bool,
}

impl LegacyRange {
    fn of(key_specs: &[KeySpec]) -> LegacyRange {
        let mut range = LegacyRange::default();
        for key_spec in key_specs {
            let &KeySpec { flags, begin, find, .. } = key_spec;
            range.incomplete |= flags.contains(KeyFlags::INCOMPLETE);
            let (BeginSearch::Index(first), FindKeys::Range { last, step, .. }) = (begin, find)
            else {
                range.incomplete = true;
                continue;
            };
            let (first, step) = (i64::from(first), i64::from(step));
            let last = if last < 0 { last.into() } else { first + i64::from(last) };
            if range.first == 0 && (step == 1 || key_specs.len() == 1) {
                (range.first, range.last, range.step) = (first, last, step);
            } else if step == 1 && range.last == first - 1 {
                range.last = last;
            } else {
                range.incomplete = true;
            }
        }
        range
    }
}

fn write_key_spec(reply: &mut Reply, key_spec: &KeySpec) {
    reply.map(3 + usize::from(key_spec.notes.is_some()));
    if let Some(notes) = key_spec.notes {
        reply.field("notes").text(notes);
    }
    write_words(reply.field("flags"), key_spec.flags.words());
    reply.field("begin_search");
    match key_spec.begin {
        BeginSearch::Index(index) => write_numbers(reply, "index", &[("index", index)]),
        BeginSearch::Keyword { word, start_from } => {
            begin_search_step(reply, "keyword", 2);
            reply.field("keyword").text(word);
            reply.field("startfrom").int(start_from.into());
        }
        BeginSearch::Unknown => begin_search_step(reply, "unknown", 0),
    }
    reply.field("find_keys");
    match key_spec.find {
        FindKeys::Range { last, step, limit } => {
            let numbers = [("lastkey", last), ("keystep", step.into()), ("limit", limit.into())];
            write_numbers(reply, "range", &numbers);
        }
        FindKeys::Count { count, first, step } => {
            let numbers = [("keynumidx", count), ("firstkey", first), ("keystep", step)];
            write_numbers(reply, "keynum", &numbers);
        }
        FindKeys::SortDestination | FindKeys::Unknown => begin_search_step(reply, "unknown", 0),
    }
}

fn write_docs(reply: &mut Reply, spec: &Spec) {
    let docs = &spec.docs;
    let place = reply.deferred();
    let mut pairs = 3;
    reply.field("summary").text(docs.summary);
    reply.field("since").text(docs.since);
    let module = Module::of(spec);
    reply.field("group").text(if module.is_some() { "module" } else { docs.group });
    if let Some(module) = module {
        pairs += 1;
        reply.field("module").text(module.name);
    }
    if !docs.complexity.is_empty() {
        pairs += 1;
        reply.field("complexity").text(docs.complexity);
    }
    let deprecated = docs.deprecated_since.map(|_| "deprecated");
    let system = docs.system.then_some("syscmd");
    if deprecated.or(system).is_some() {
        pairs += 1;
        write_words(reply.field("doc_flags"), deprecated.into_iter().chain(system));
    }
    pairs += write_optional_pair(reply, "deprecated_since", docs.deprecated_since);
    pairs += write_optional_pair(reply, "replaced_by", docs.replaced_by);
    if !docs.history.is_empty() {
        pairs += 1;
        reply.field("history").set(docs.history.len());
        for (version, change) in docs.history {
            reply.array_of([*version, *change], Reply::text);
        }
    }
    if !docs.arguments.is_empty() {
        pairs += 1;
        write_arguments(reply.field("arguments"), docs.arguments);
    }
    if spec.is_container() {
        pairs += 1;
        reply.field("subcommands").map(spec.subcommands().len());
        for sub in spec.subcommands() {
            write_docs(reply.field(sub.name), sub);
        }
    }
    reply.finish_map(place, pairs);
}

fn write_arguments(reply: &mut Reply, arguments: &[Argument]) {
    reply.array(arguments.len());
    for argument in arguments {
        let place = reply.deferred();
        let mut pairs = 2;
        reply.field("name").text(argument.name);
        reply.field("type").text(argument.kind.word());
        let group = matches!(argument.kind, ArgumentKind::OneOf | ArgumentKind::Block);
        if !group {
            pairs += 1;
            reply.field("display_text").text(argument.display.unwrap_or(argument.name));
        }
        if let Some(index) = argument.key_spec_index {
            pairs += 1;
            reply.field("key_spec_index").int(index.into());
        }
        pairs += write_optional_pair(reply, "token", argument.token);
        pairs += write_optional_pair(reply, "since", argument.since);
        pairs += write_optional_pair(reply, "deprecated_since", argument.deprecated_since);
        let flags = [
            argument.optional.then_some("optional"),
            argument.multiple.then_some("multiple"),
            argument.multiple_token.then_some("multiple_token"),
        ];
        if flags.iter().any(Option::is_some) {
            pairs += 1;
            write_words(reply.field("flags"), flags.into_iter().flatten());
        }
        if group {
            pairs += 1;
            write_arguments(reply.field("arguments"), argument.children);
        }
        reply.finish_map(place, pairs);
    }
}

impl ArgumentKind {
    /// Returns the name of this argument type in COMMAND DOCS.
    fn word(self) -> &'static str {
        match self {
            ArgumentKind::String => "string",
            ArgumentKind::Integer => "integer",
            ArgumentKind::Double => "double",
            ArgumentKind::Key => "key",
            ArgumentKind::Pattern => "pattern",
            ArgumentKind::UnixTime => "unix-time",
            ArgumentKind::PureToken => "pure-token",
            ArgumentKind::OneOf => "oneof",
            ArgumentKind::Block => "block",
        }
    }
}

/// Writes `words` as a set of simple strings.
fn write_words(reply: &mut Reply, words: impl Iterator<Item = &'static str>) {
    let place = reply.deferred();
    let mut count = 0;
    for word in words {
        reply.flag("", word);
        count += 1;
    }
    reply.finish_set(place, count);
}

/// Writes a name-value pair if `value` is present. Returns the number of pairs written, 0 or 1.
fn write_optional_pair(reply: &mut Reply, name: &str, value: Option<&str>) -> usize {
    if let Some(value) = value {
        reply.field(name).text(value);
    }
    usize::from(value.is_some())
}

/// Writes a key spec's `begin_search` or `find_keys` of type `kind`, up to its `spec`'s `pairs`.
fn begin_search_step(reply: &mut Reply, kind: &str, pairs: usize) {
    reply.map(2);
    reply.field("type").text(kind);
    reply.field("spec").map(pairs);
}

/// Writes a key spec's `begin_search` or `find_keys` whose `spec` is the named integers `numbers`.
fn write_numbers(reply: &mut Reply, kind: &str, numbers: &[(&str, impl Copy + Into<i64>)]) {
    begin_search_step(reply, kind, numbers.len());
    for (name, number) in numbers {
        reply.field(name).int((*number).into());
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::Protocol;
    use ringfort_resp::args::OwnedArgs;

    use super::*;
    use crate::table::build::KEY;
    use crate::table::lookup::resolve;
    use crate::table::spec::Handler;

    /// Runs `line`, a COMMAND call with arguments separated by spaces, and returns the raw RESP
    /// reply with `|` in place of each CRLF.
    fn ask(protocol: Protocol, line: &str) -> String {
        let owned = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        let args = owned.args();
        let Handler::Session(which) = resolve(&args).unwrap().handler else {
            panic!("{line} is not a session command")
        };
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, protocol);
        if let Err(error) = run(which, ProcessRole::OfData, &mut reply, &args) {
            reply.error(&error);
        }
        String::from_utf8(out).unwrap().trim_end().replace("\r\n", "|")
    }

    #[track_caller]
    fn check(line: &str, expected: &str) {
        assert_eq!(ask(Protocol::Resp2, line), expected, "{line}");
    }

    #[test]
    fn info_describes_a_command_in_ten_elements() {
        check(
            "command info get",
            "*1|*10|$3|get|:2|*2|+readonly|+fast|:1|:1|:1|*3|+@read|+@string|+@fast|*0|*1|*6|$5|flags|\
             *2|+RO|+access|$12|begin_search|*4|$4|type|$5|index|$4|spec|*2|$5|index|:1|$9|find_keys|*4|\
             $4|type|$5|range|$4|spec|*6|$7|lastkey|:0|$7|keystep|:1|$5|limit|:0|*0",
        );
        assert_eq!(
            ask(Protocol::Resp3, "command info ping"),
            "*1|*10|$4|ping|:-1|~1|+fast|:0|:0|:0|~2|+@fast|+@connection|~2|$25|\
             request_policy:all_shards|$29|response_policy:all_succeeded|~0|~0"
        );
        check("command info nosuch config|nosuch", "*2|$-1|$-1");
    }

    #[test]
    fn docs_describe_a_command_as_a_map() {
        assert_eq!(
            ask(Protocol::Resp3, "command docs get nosuch"),
            "%1|$3|get|%5|$7|summary|$15|Reads a string.|$5|since|$5|1.0.0|$5|group|$6|string|$10|\
             complexity|$4|O(1)|$9|arguments|*1|%4|$4|name|$3|key|$4|type|$3|key|$12|display_text|$3|key|\
             $14|key_spec_index|:0"
        );
        check("command docs nosuch", "*0");
        assert!(ask(Protocol::Resp2, "command docs substr").contains("doc_flags|*1|+deprecated|"));
        assert!(ask(Protocol::Resp2, "command docs debug").contains("doc_flags|*1|+syscmd"));
    }

    #[test]
    fn list_filters_by_category_and_pattern() {
        check("command list filterby pattern MGE*", "*1|$4|mget");
        assert!(
            ask(Protocol::Resp2, "command list filterby aclcat scripting")
                .contains("$13|function|dump")
        );
        check("command list filterby aclcat nosuch", "*0");
        check("command list filterby module m", "*0");
        check("command list filterby pattern", "-ERR syntax error");
        check("command list filterby nosuch x", "-ERR syntax error");
        check("command list nosuch", "-ERR syntax error");
        assert!(ask(Protocol::Resp2, "command list").contains("|config|get|"));
        let transactions = ask(Protocol::Resp2, "command list filterby aclcat Transaction");
        assert!(transactions.starts_with("*5|") && transactions.contains("|watch"));
    }

    #[test]
    fn getkeys_extracts_the_keys() {
        check("command getkeys mset a 1 b 2", "*2|$1|a|$1|b");
        check("command getkeys object freq k", "*1|$1|k");
        check("command getkeys nosuch k", "-ERR Invalid command specified");
        check("command getkeys config nosuch", "-ERR Invalid command specified");
        check("command getkeys ping", "-ERR The command has no key arguments");
        check("command getkeys spublish c m", "-ERR The command has no key arguments");
        check("command getkeys get", "-ERR Invalid number of arguments specified for command");
    }

    #[test]
    fn getkeysandflags_reflects_the_options() {
        let flags = |line: &str| ask(Protocol::Resp2, &format!("command getkeysandflags {line}"));
        assert_eq!(flags("get k"), "*1|*2|$1|k|*2|+RO|+access");
        assert_eq!(flags("set k v"), "*1|*2|$1|k|*2|+OW|+update");
        assert_eq!(flags("set k v GET"), "*1|*2|$1|k|*3|+RW|+access|+update");
        assert_eq!(flags("bitfield k overflow sat get u8 0"), "*1|*2|$1|k|*2|+RO|+access");
        assert_eq!(flags("bitfield k set u8 0 1"), "*1|*2|$1|k|*3|+RW|+access|+update");
    }

    #[test]
    fn the_legacy_range_covers_neighbouring_key_specs_only() {
        let range = LegacyRange::of;
        let expected =
            |first, last, step, incomplete| LegacyRange { first, last, step, incomplete };
        assert_eq!(range(&[]), expected(0, 0, 0, false));
        assert_eq!(range(&[KeySpec::all_from(1, "RO").step(2)]), expected(1, -1, 2, false));
        assert_eq!(
            range(&[KeySpec::at(2, "OW"), KeySpec::all_from(3, "RO")]),
            expected(2, -1, 1, false)
        );
        assert_eq!(
            range(&[KeySpec::at(1, "OW"), KeySpec::all_from(3, "RO")]),
            expected(1, 1, 1, true)
        );
        let mut counted = KeySpec::at(1, "RO");
        counted.find = FindKeys::Count { count: 0, first: 1, step: 1 };
        assert_eq!(range(&[counted]), expected(0, 0, 0, true));
    }

    #[test]
    fn each_key_argument_names_a_key_spec() {
        fn check(spec: &Spec, arguments: &[Argument]) {
            for argument in arguments {
                let index = argument.key_spec_index.map(usize::from);
                // Key patterns (SORT) may also refer to a key spec.
                let is_key = argument.kind == KEY.kind;
                let may = is_key || argument.kind == ArgumentKind::Pattern;
                assert!(index.is_some() && may || index.is_none() && !is_key, "{}", spec.name);
                assert!(index.is_none_or(|index| index < spec.keys.len()), "{}", spec.name);
                check(spec, argument.children);
            }
        }
        ALL.iter().for_each(|spec| check(spec, spec.docs.arguments));
    }
}
