//! Short commands stay on the fast path, also in a script or transaction. These tests count waits,
//! restarts and jobs, which cost many times a command's own work.

use crate::common::append_only::run_all;
use crate::common::client::frame;
use crate::common::documented_commands::{Known, SHORT_TEXTS, Values, known_commands};
use crate::common::replication::{Stopped, config_set, info_number_with, number};
use crate::common::{Client, Node, Random, Reply, eventually};

const SCRIPT: &str = "redis.call('INCR', 'counter') redis.pcall(unpack(ARGV)) return 1";

const VALUES: Values = Values { keys: &["a", "b"], integers: &["0", "1"], texts: SHORT_TEXTS };

#[derive(Clone, Copy, Debug)]
enum Unit {
    Script,
    ScriptWithUndeclaredKeys,
    Transaction,
    ScriptInTransaction,
}

impl Unit {
    const ALL: [Unit; 4] = [
        Unit::Script,
        Unit::ScriptWithUndeclaredKeys,
        Unit::Transaction,
        Unit::ScriptInTransaction,
    ];

    /// Returns the commands of a unit that increments a counter, and then runs `command`.
    fn around<'a>(self, command: &[&'a str]) -> Vec<Vec<&'a str>> {
        let script = |keys: &[&'a str]| [&["EVAL", SCRIPT], keys, command].concat();
        match self {
            Unit::Script => vec![script(&["3", "counter", "a", "b"])],
            Unit::ScriptWithUndeclaredKeys => vec![script(&["0"])],
            Unit::Transaction => {
                vec![vec!["MULTI"], vec!["INCR", "counter"], command.to_vec(), vec!["EXEC"]]
            }
            Unit::ScriptInTransaction => {
                vec![vec!["MULTI"], script(&["1", "counter"]), vec!["EXEC"]]
            }
        }
    }
}

/// Returns the commands that applications repeat. Those that administer the node, or leave a
/// connection in another state, are left out.
fn everyday_commands(client: &mut Client) -> Vec<Known> {
    let mut commands = known_commands(client);
    commands.retain(|known| {
        let name = known.name();
        let is_left_out = has_flag(client, known, "admin")
            || has_flag(client, known, "noscript")
            || ["ft.", "flush", "command", "memory|purge"]
                .iter()
                .any(|start| name.starts_with(start));
        !is_left_out
    });
    commands
}

fn has_flag(client: &mut Client, known: &Known, flag: &str) -> bool {
    let info = client.call(&["COMMAND", "INFO", &known.name()]);
    info.members()[0].members()[2].texts().iter().any(|each| each == flag)
}

/// Returns a call of `known` that keeps succeeding on an empty node, if there is one.
fn repeatable_call(client: &mut Client, known: &Known) -> Option<String> {
    const ATTEMPTS: usize = 40;
    let values = Values { texts: &["a", "1", "0-1", "-", "+"], ..VALUES };
    let mut random = Random::new(1);
    (0..ATTEMPTS).find_map(|_| {
        let call = known.generate(&mut random, values);
        run_all(client, &["SELECT 0", "FLUSHALL"]);
        let replies = client.pipeline(&vec![call.clone(); 3]);
        (!replies.iter().any(Reply::is_error)).then(|| call.join(" "))
    })
}

/// `make compare WHAT=commands` times the commands that the next test only counts. The peers may lack
/// the modules, whose names have a dot.
#[test]
fn the_benchmark_has_every_everyday_command() {
    const LIST: &str = include_str!("../../../perf/src/scenarios/commands/every_command.txt");
    let node = Node::ringfort(1);
    let mut client = node.connect();
    let mut missing = Vec::new();
    for known in everyday_commands(&mut client) {
        let start = known.name().replace('|', " ") + " ";
        let mut calls = LIST.lines().map(|line| line.trim_start_matches("# "));
        let is_listed = calls.any(|call| format!("{call} ").starts_with(&start));
        if !is_listed && !start.contains('.') && !has_flag(&mut client, &known, "blocking") {
            missing.extend(repeatable_call(&mut client, &known));
        }
    }
    assert!(missing.is_empty(), "add these lines to every_command.txt:\n{}", missing.join("\n"));
}

/// Regression: a unit that became a task for a moment made all other clients of its keys queue, and
/// each of those did the same in turn.
#[test]
fn no_everyday_command_makes_the_other_clients_of_a_key_queue() {
    let node = Node::ringfort(1);
    let mut observer = node.connect();
    let mut clients = [(); 3].map(|()| node.connect());
    let commands = everyday_commands(&mut observer);
    assert!(commands.len() > 250, "{}", commands.len());
    let mut random = Random::new(1);
    for known in &commands {
        let command = known.generate(&mut random, VALUES);
        let command: Vec<&str> = command.iter().map(String::as_str).collect();
        let request = Unit::ALL.map(|unit| unit.around(&command)).concat();
        let bytes: Vec<u8> = request.iter().flat_map(|words| frame(words)).collect();
        // A unit is also suspended if the node's thread is preempted, but not every time.
        eventually(&format!("{command:?} runs without a wait"), || {
            let waits = info_number_with(&mut observer, "claim_waits");
            // The node then finds all requests in one iteration.
            let stopped = Stopped::stop(&node);
            clients.iter_mut().for_each(|client| client.send(&bytes));
            drop(stopped);
            for client in &mut clients {
                request.iter().for_each(|_| drop(client.read()));
            }
            (info_number_with(&mut observer, "claim_waits") == waits).then_some(())
        });
    }
}

/// Regression: each call of such a script started twice.
#[test]
fn a_script_that_needs_the_whole_node_rarely_starts_again() {
    const CALLS: i64 = 66;
    let node = Node::ringfort(4);
    let mut client = node.connect();
    let request = Unit::Script.around(&["DBSIZE"]);
    for _ in 0..CALLS {
        assert_eq!(client.pipeline(&request), [Reply::Integer(1)]);
    }
    assert_eq!(client.run("GET counter").number(), CALLS);
    // Each worker has its own hints, and the client may have moved.
    assert!(number(&node, "multi_shard_commands") <= 8);
}

/// Regression: these became jobs because of the size of a value that they hardly read.
#[test]
fn a_command_that_ends_early_on_a_large_value_is_not_long() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    let fill = "for i = 1, 100000 do redis.call('SADD', 'set', 'm' .. i)
        redis.call('ZADD', 'zset', i, 'm' .. i) redis.call('RPUSH', 'list', i) end";
    config_set(&node, "busy-reply-threshold", "0");
    client.call(&["EVAL", fill, "3", "set", "zset", "list"]);
    run_all(&mut client, &["SETBIT bits 100000000 1", "SETBIT bits 3 1", "SADD few m1 other"]);
    for (line, reply, is_long) in [
        ("BITPOS bits 1", ":3", false),
        ("BITPOS bits 1 1", ":100000000", true),
        ("SDIFF few set", r#"["other"]"#, false),
        ("ZDIFF 2 few zset", r#"["other"]"#, false),
        ("SDIFFSTORE result few set", ":1", false),
        ("SDIFFCARD 2 set few LIMIT 5", ":5", false),
        ("SDIFFCARD 2 set few", ":99999", true),
        ("SUNIONCARD 2 set few", ":100001", false),
        ("SUNIONCARD 2 set set", ":100000", true),
        ("SORT list BY nosort LIMIT 0 1", r#"["1"]"#, false),
        ("LPOS list 1000", ":999", false),
        ("LPOS list 99999", ":99998", true),
    ] {
        let jobs = number(&node, "long_commands");
        assert_eq!(client.run(line).to_string(), reply, "{line}");
        assert_eq!(number(&node, "long_commands") > jobs, is_long, "{line}");
    }
}
