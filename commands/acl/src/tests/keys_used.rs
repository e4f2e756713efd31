//! Tests that a command accesses only the keys that the ACL check covers. Each key command is
//! called with arguments generated from the command table, including repeated and reordered options
//! and option names used as keys. The store records which keys were looked up.

use std::collections::BTreeSet;

use ringfort_collections::key::LOOKED_UP;
use ringfort_commands::table::spec::{Argument, ArgumentKind, KeyFlags};
use ringfort_commands::table::{Command, Handler, Spec, rows};
use ringfort_commands::testing::TestKeyspace;
use ringfort_resp::args::OwnedArgs;
use ringfort_store::random::next_random;

use super::{SCOPE, user};
use crate::DenialReason;

const CALLS: usize = 400;

/// Test fixtures: each command group's name, with the commands that create a key of its type. `K`
/// stands for the key's name.
const FILLINGS: [(&str, &[&str]); 16] = [
    ("string", &["set K 1"]),
    ("bitmap", &["set K 1"]),
    ("list", &["rpush K 1 2"]),
    ("hash", &["hset K 1 1"]),
    ("set", &["sadd K 1 2"]),
    ("sorted-set", &["zadd K 1 1 2 2"]),
    ("geo", &["geoadd K 1 1 1 2 2 2"]),
    ("hyperloglog", &["pfadd K 1"]),
    ("stream", &["xadd K 1 f v", "xgroup create K 1 0"]),
    ("json", &["json.set K $ [1]"]),
    ("bf", &["bf.add K 1"]),
    ("cf", &["cf.add K 1"]),
    ("cms", &["cms.initbydim K 1 1"]),
    ("topk", &["topk.reserve K 1"]),
    ("tdigest", &["tdigest.create K"]),
    ("timeseries", &["ts.add K 1 1"]),
];

struct Caller {
    random: u64,
    /// The option keywords seen so far while generating random calls of a command. The test also
    /// uses them as key names and values.
    tokens: Vec<&'static str>,
}

impl Caller {
    fn below(&mut self, bound: usize) -> usize {
        next_random(&mut self.random) as usize % bound
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }

    fn call(&mut self, spec: &Spec) -> Vec<&'static str> {
        let arguments = spec.docs.arguments;
        let mut parts: Vec<Vec<&str>> = arguments.iter().map(|it| self.words(it)).collect();
        for _ in 0..self.below(3) {
            let (at, more) = (self.below(parts.len() + 1), self.pick(arguments));
            let more = self.words(&more);
            parts.insert(at, more);
        }
        spec.name.split('|').chain(parts.concat()).collect()
    }

    fn words(&mut self, argument: &Argument) -> Vec<&'static str> {
        if argument.optional && self.below(2) == 0 {
            return Vec::new();
        }
        self.tokens.extend(argument.token.filter(|token| !self.tokens.contains(token)));
        let mut words = Vec::from_iter(argument.token);
        for _ in 0..if argument.multiple { 1 + self.below(2) } else { 1 } {
            match argument.kind {
                ArgumentKind::PureToken => {}
                ArgumentKind::OneOf => {
                    let child = self.pick(argument.children);
                    words.extend(self.words(&child));
                }
                ArgumentKind::Block => {
                    argument.children.iter().for_each(|it| words.extend(self.words(it)))
                }
                ArgumentKind::Key | ArgumentKind::String if self.below(4) == 0 => {
                    words.push(self.pick(&self.tokens.clone()))
                }
                ArgumentKind::Key => words.push(self.pick(&["a", "b", "c"])),
                ArgumentKind::Pattern => words.push(self.pick(&["w*", "a", "#"])),
                ArgumentKind::String if argument.token == Some("AGGREGATION") => words.push("sum"),
                ArgumentKind::String => words.push(self.pick(&["1", "1", "2", "-", "+"])),
                ArgumentKind::Double => words.push(self.pick(&["0", "0.5", "1", "2"])),
                _ => words.push(self.pick(&["0", "1", "1", "2"])),
            }
        }
        words
    }
}

#[test]
fn commands_access_only_the_keys_that_are_checked() {
    for spec in rows::ALL
        .iter()
        .filter(|spec| matches!(spec.handler, Handler::Keys(_)) && !spec.keys.is_empty())
    {
        let mut caller = Caller { random: spec.id() as u64 + 1, tokens: vec!["d"] };
        let mut test = TestKeyspace::default();
        let mut looked_up = 0;
        for _ in 0..CALLS {
            let words = caller.call(spec);
            let args = OwnedArgs::new(words.iter().map(|word| word.as_bytes()));
            let Ok(command) = Command::of(args.args()) else { continue };
            if !is_allowed_with_its_keys_alone(&command, &words) {
                continue;
            }
            let own = FILLINGS.into_iter().find(|(group, _)| *group == spec.docs.group);
            test.run("del a b c");
            for line in own.unwrap_or_else(|| caller.pick(&FILLINGS)).1 {
                test.run(&line.replace('K', "a"));
                test.run(&line.replace('K', "b"));
            }
            LOOKED_UP.set(Some(Vec::new()));
            test.run_words(&words);
            for key in LOOKED_UP.take().unwrap() {
                assert!(
                    command.keys().any(|named| named == key),
                    "{words:?} used {}",
                    key.escape_ascii()
                );
                looked_up += 1;
            }
        }
        assert!(looked_up > 0, "no call of {} reached a key lookup", spec.name);
    }
}

/// Returns whether ACL permission for the keys that the command names is enough to run it, which
/// fails only for SORT patterns. Also asserts that each key's permission is required. `words` is
/// the same command as text.
fn is_allowed_with_its_keys_alone(command: &Command, words: &[&str]) -> bool {
    let keys: BTreeSet<&str> = command.key_positions().map(|at| words[at]).collect();
    let reason = |sign: &str, without: &str| {
        let rules = keys
            .iter()
            .filter(|key| **key != without)
            .map(|key| format!(" {sign}{}", key.replace('*', "[*]")));
        let user = user(&format!("+@all{}", rules.collect::<String>()));
        let denial = user.check(command, SCOPE).err();
        assert!(denial.is_none() || !user.surely_allows(command, 0), "{words:?}");
        denial.map(|it| it.reason)
    };
    keys.iter().for_each(|key| assert_eq!(reason("~", key), Some(DenialReason::Key), "{words:?}"));
    let reads = command.key_uses().any(|(_, access_flags)| access_flags.contains(KeyFlags::ACCESS));
    assert_eq!(reason("%W~", "") == Some(DenialReason::Key), reads, "{words:?}");
    let with_all = reason("~", "");
    assert!(matches!(with_all, None | Some(DenialReason::SortPattern)), "{words:?}");
    with_all.is_none()
}
