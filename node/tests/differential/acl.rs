//! Random ACL rules and commands get the same replies as from Redis, and ACL files are compatible
//! in both directions.
//!
//! Debian's redis-server is 7.0, while Ringfort uses the permission errors of 7.2.
//! [`translate_acl_errors`] translates them.

use std::collections::BTreeSet;

use crate::common::client::words;
use crate::common::{Client, Node, Random, Reply, Start};

const RULES: &str = "~a* ~b ~? ~[a-b]1 %R~a* %W~a* %R~b* %w~c* %RW~c %R~* ~* allkeys resetkeys &a* &b &* allchannels resetchannels \
    +@all +@all -@all +@read +@write -@write +@string -@fast +@fast +@slow -@slow +@pubsub -@dangerous +@scripting +@transaction +@keyspace \
    -@connection +get -GET +set -set +sort +mset -del +eval +publish +object +object|encoding -object|encoding -config +config|get \
    +select|0 -select +echo|A -module +client|tracking";

const OTHER_RULES: &str = "on off nopass resetpass >one >two <one !00 #AB reset clearselectors skip-sanitize-payload nosuch +nosuch -@nosuch \
    +config|nosuch +config|get|x -select|0 +get| %X~a %RR~a +set) + -";

/// Templates of the commands that the ACL test sends to Redis and Ringfort to compare their
/// permission checks. `K` is replaced by a random key or channel name.
const COMMANDS: &[&str] = &[
    "GET K",
    "SET K 1",
    "SET K 1 GET",
    "DEL K K",
    "MSET K 1 K 2",
    "MGET K K",
    "EXISTS K",
    "INCR K",
    "RENAME K K",
    "COPY K K DB 1",
    "LPUSH K 1",
    "LMOVE K K LEFT LEFT",
    "SORT K STORE K",
    "SORT K BY nosort",
    "SORT K BY a*",
    "SORT_RO K GET #",
    "ZUNIONSTORE K 2 K K",
    "BITOP AND K K K",
    "BITFIELD K GET u8 0",
    "BITFIELD K SET u8 0 1",
    "XREAD COUNT 1 STREAMS K K 0 0",
    "GEORADIUS K 0 0 1 km STORE K",
    "OBJECT HELP x",
    "PUBLISH K x",
    "SPUBLISH K x",
    "CONFIG GET hz",
    "SELECT 0",
    "SELECT 1",
    "ECHO a",
    "ECHO b",
    "DBSIZE",
    "FLUSHALL",
    "MULTI",
    "EXEC",
    "EXEC",
    "DISCARD",
    "ACL WHOAMI",
    "EVAL return 1 K",
    "EVAL return 3 K",
    "EVAL return -1 K",
    r#"EVAL "return redis.call('GET', ARGV[1])" 0 K"#,
    r#"EVAL "return redis.pcall('SET', ARGV[1], 1)" 1 K K"#,
    r#"EVAL "return redis.acl_check_cmd('DEL', ARGV[1])" 0 K"#,
    r#"EVAL "return redis.call('PUBLISH', ARGV[1], 1)" 0 K"#,
];

/// Command templates that would block or take over the connection, so they are only used with ACL
/// DRYRUN.
const DRY_RUN_ONLY: &[&str] = &[
    "SUBSCRIBE K K",
    "PSUBSCRIBE K",
    "SSUBSCRIBE K",
    "BLPOP K K 0",
    "MIGRATE h 1 K 0 0",
    r#"MIGRATE h 1 "" 0 0 KEYS K K"#,
];

fn one_of(random: &mut Random, all: &str) -> String {
    random.pick(&all.split(' ').collect::<Vec<_>>()).to_string()
}

fn set_user(random: &mut Random, name: &str) -> Vec<Vec<u8>> {
    let mut line = format!("ACL SETUSER {name}");
    for _ in 0..1 + random.below(4) {
        line += &match random.below(8) {
            0 => format!(" {}", one_of(random, OTHER_RULES)),
            1 => format!(" ({})", [0; 3].map(|_| one_of(random, RULES)).join(" ")),
            _ => format!(" {}", one_of(random, RULES)),
        };
    }
    words(&line)
}

fn command(random: &mut Random, from: &[&str]) -> Vec<Vec<u8>> {
    let form = words(random.pick::<&str>(from));
    form.into_iter()
        .map(|word| if word == b"K" { one_of(random, "a a1 a* b b1 c").into() } else { word })
        .collect()
}

fn translate_acl_errors(reply: &Reply) -> String {
    const OF_SCRIPT: &str = "The user executing the script can't";
    [
        (
            "this user has no permissions to access one of the keys used as arguments",
            "No permissions to access a key",
        ),
        (
            "this user has no permissions to access one of the channels used as arguments",
            "No permissions to access a channel",
        ),
        ("this user has", "User ann has"),
        ("This user has", "User ann has"),
        (OF_SCRIPT, "ACL failure in script:"),
        (
            "access at least one of the keys mentioned in the command arguments",
            "No permissions to access a key",
        ),
        ("publish to the channel mentioned in the command", "No permissions to access a channel"),
        // Redis 7.0 does not name the command.
        (
            "script: User ann has no permissions to run the 'get' command",
            "script: run this command or subcommand",
        ),
        (
            "script: User ann has no permissions to run the 'set' command",
            "script: run this command or subcommand",
        ),
        (
            "script: User ann has no permissions to run the 'publish' command",
            "script: run this command or subcommand",
        ),
    ]
    .into_iter()
    .fold(reply.to_string(), |text, (old, new)| text.replace(old, new))
}

/// A connection to Redis and one to Ringfort, in that order.
struct Both([Client; 2]);

impl Both {
    fn to(nodes: &[Node; 2]) -> Both {
        Both(nodes.each_ref().map(Node::connect))
    }

    #[track_caller]
    fn call(&mut self, words: &[Vec<u8>]) -> String {
        let [expected, got] =
            self.0.each_mut().map(|client| translate_acl_errors(&client.call(words)));
        assert_eq!(
            got,
            expected,
            "{}\n{}",
            crate::common::client::show(words),
            self.0[1].run("ACL LIST")
        );
        got
    }

    #[track_caller]
    fn run(&mut self, line: &str) -> String {
        self.call(&words(line))
    }

    /// Asserts that ACL DRYRUN of `command` for the test user gives the same reply on Redis and
    /// Ringfort. SORT is skipped, because Redis's DRYRUN allows patterns that the real command
    /// rejects.
    fn dry_run(&mut self, command: Vec<Vec<u8>>) {
        if !command[0].starts_with(b"SORT") {
            self.call(&[words("ACL DRYRUN ann"), command].concat());
        }
    }

    /// Asserts that ACL GETUSER shows the same flags, passwords, and key and channel patterns on
    /// Redis and Ringfort. Skips the command rules, which Redis 7.0 regenerates in its own form.
    /// Those rules are tested by running commands.
    fn compare_user(&mut self) {
        let [expected, got] = self.0.each_mut().map(|client| {
            let user = client.run("ACL GETUSER ann");
            let selectors = user.field("selectors");
            let all = std::iter::once(&user).chain(selectors.members());
            let patterns: Vec<_> = all.map(|it| (it.field("keys"), it.field("channels"))).collect();
            let flags: Vec<_> = user
                .field("flags")
                .texts()
                .into_iter()
                .filter(|it| it != "sanitize-payload")
                .collect();
            (flags, user.field("passwords"), patterns)
        });
        assert_eq!(got, expected);
    }
}

fn nodes() -> [Node; 2] {
    [Start::redis(), Start::ringfort(3)].map(|it| {
        it.in_memory().with_file("users.acl", b"").option("--aclfile", "users.acl").node()
    })
}

#[test]
fn random_acl_rules_match_redis() {
    let nodes = nodes();
    let mut admin = Both::to(&nodes);
    let (mut allowed, mut refused) = (0, 0);
    for seed in 0..60 {
        let random = &mut Random::new(seed);
        admin.run(&format!(
            "CONFIG SET acl-pubsub-default {}",
            one_of(random, "allchannels resetchannels")
        ));
        admin.run("ACL DELUSER ann");
        admin.run("ACL LOG RESET");
        admin.run("ACL SETUSER ann on nopass +@all ~a*");
        let mut ann = Both::to(&nodes);
        ann.run("AUTH ann any");
        for _ in 0..200 {
            match random.below(12) {
                0 => {
                    admin.call(&set_user(random, "ann"));
                    admin.compare_user();
                }
                1 => admin.dry_run(command(random, DRY_RUN_ONLY)),
                2 => admin.dry_run(command(random, COMMANDS)),
                3 => drop(ann.run(&format!("AUTH ann {}", one_of(random, "one two")))),
                _ if ann.call(&command(random, COMMANDS)).contains("NOPERM") => refused += 1,
                _ => allowed += 1,
            }
        }
        let [expected, got] = admin.0.each_mut().map(|client| {
            let log = client.run("ACL LOG 1000");
            let told = log.members().iter().map(|it| {
                ["reason", "context", "object", "username"].map(|name| it.field(name).text())
            });
            told.collect::<BTreeSet<_>>()
        });
        assert_eq!(got, expected, "seed {seed}");
    }
    assert!(allowed > 2000 && refused > 2000, "{allowed} allowed, {refused} refused");
}

/// For every command that both servers have, ACL DRYRUN gives the same answer as Redis for a user
/// restricted to each category, or to reading or writing a key. Every argument is `1`.
#[test]
fn categories_and_key_permissions_of_every_command_match_redis() {
    let nodes = nodes();
    let mut admin = Both::to(&nodes);
    let [theirs, ours] =
        admin.0.each_mut().map(|it| BTreeSet::from_iter(it.run("COMMAND LIST").texts()));
    let mut calls = Vec::new();
    for name in theirs.intersection(&ours) {
        let arity = |client: &mut Client| {
            client.call(&["COMMAND", "INFO", name]).members()[0].members()[1].integer()
        };
        let mut call = words(&name.replace('|', " "));
        call.resize(
            admin.0.iter_mut().map(|it| arity(it).unsigned_abs() as usize).max().unwrap(),
            b"1".to_vec(),
        );
        // Redis checks no key if PFMERGE has only a destination.
        call.extend((name == "pfmerge").then(|| b"1".to_vec()));
        calls.push(call);
    }
    assert!(calls.len() > 350);
    let [theirs, ours] = admin.0.each_mut().map(|it| it.run("ACL CAT").texts());
    // The peer has no modules.
    let of_modules = ["json", "bloom", "cuckoo", "cms", "topk", "tdigest", "search", "timeseries"]
        .map(String::from);
    assert_eq!(ours, [&theirs[..], &of_modules].concat());
    let categories = theirs.into_iter().map(|name| format!("~* &* +@{name}"));
    for rules in categories.chain(["+@all", "+@all %R~1", "+@all %W~1"].map(String::from)) {
        admin.run(&format!("ACL SETUSER ann reset {rules}"));
        calls.iter().for_each(|call| admin.dry_run(call.clone()));
    }
}

#[test]
fn acl_errors_match_redis() {
    let nodes = [Start::redis().node(), Node::ringfort(1)];
    let mut admin = Both::to(&nodes);
    let lines = r#"nosuch,CAT nosuch,CAT a b,DELUSER a default,GENPASS 0,GENPASS 4097,GENPASS x,GENPASS 1 2,LOG x,LOG 1 2,SAVE,LOAD,SETUSER "a b",SETUSER a (+get ~b,SETUSER a "~b\r\nc",DRYRUN a GET b,DRYRUN default nosuch,DRYRUN default GET,DRYRUN default CONFIG nosuch,WHOAMI x"#;
    lines
        .split(',')
        .for_each(|line| assert!(admin.run(&format!("ACL {line}")).starts_with('-'), "{line}"));
    for line in ["ACL GETUSER a", "ACL USERS", "ACL LOG -1", "CLIENT KILL USER a"] {
        admin.run(line);
    }
    let made = ["", "", " 5"].map(|bits| admin.0[1].run(&format!("ACL GENPASS{bits}")).text());
    assert!(made[0] != made[1] && made.map(|it| it.len()) == [64, 64, 2]);
}

#[test]
fn acl_files_are_interchangeable_with_redis() {
    let nodes = nodes();
    let mut admin = Both::to(&nodes);
    for seed in 0..40 {
        let random = &mut Random::new(seed);
        let (from, to) = (seed as usize % 2, 1 - seed as usize % 2);
        admin.0[from].run("ACL SETUSER ann reset on >one");
        (0..8).for_each(|_| drop(admin.0[from].call(&set_user(random, "ann"))));
        assert_eq!(admin.0[from].run("ACL SAVE"), Reply::ok());
        std::fs::copy(
            nodes[from].directory().join("users.acl"),
            nodes[to].directory().join("users.acl"),
        )
        .unwrap();
        assert_eq!(admin.0[to].run("ACL LOAD"), Reply::ok());
        admin.compare_user();
        (0..100).for_each(|_| admin.dry_run(command(random, COMMANDS)));
    }
}
