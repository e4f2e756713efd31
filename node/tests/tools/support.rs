//! Runs the tools, and fills and compares deployments without them.

use std::collections::BTreeMap;
use std::process::Command;

use crate::common::check::{CheckDirectory, CheckOutput};
use crate::common::client::words;
use crate::common::node::{Process, ringfort_binary};
use crate::common::{Client, Node, Reply, eventually};

pub const LIBRARY: &str =
    "#!lua name=numbers\nredis.register_function('seven', function() return 7 end)";

/// Runs `ringfort` with the words of `line` in `directory`.
pub fn run_in(directory: &CheckDirectory, line: &str) -> CheckOutput {
    directory.ours("ringfort", &line.split_whitespace().collect::<Vec<_>>(), "")
}

pub fn run(line: &str) -> CheckOutput {
    run_in(&CheckDirectory::new(), line)
}

pub fn spawn_in(directory: &CheckDirectory, line: &str) -> Process {
    let mut command = Command::new(ringfort_binary());
    command.args(line.split_whitespace()).current_dir(directory.path(""));
    Process::spawn(command)
}

#[track_caller]
pub fn await_line(process: &mut Process, text: &str) {
    assert!(process.wait_for_log(text), "no \"{text}\" in:\n{}", process.log());
}

/// Joins the addresses of `nodes`.
pub fn listed<'a>(nodes: impl IntoIterator<Item = &'a Node>, separator: &str) -> String {
    nodes.into_iter().map(|node| node.address().to_string()).collect::<Vec<_>>().join(separator)
}

/// Runs `commands` on each of `nodes`, and lets a cluster's nodes refuse those of other slots.
pub fn write_all(nodes: &[Node], commands: &[Vec<Vec<u8>>]) {
    let mut accepted = 0;
    for node in nodes {
        for reply in node.connect().pipeline(commands) {
            assert!(!reply.is_error() || reply.error().starts_with("MOVED"), "{reply}");
            accepted += usize::from(!reply.is_error());
        }
    }
    assert_eq!(accepted, commands.len());
}

pub fn write_lines(nodes: &[Node], lines: impl IntoIterator<Item = String>) {
    write_all(nodes, &lines.into_iter().map(|line| words(&line)).collect::<Vec<_>>());
}

pub fn write_strings(nodes: &[Node], count: usize) {
    write_lines(nodes, (0..count).map(|number| format!("SET key:{number} value:{number}")));
}

/// Writes small keys of all types, with and without TTLs.
pub fn write_every_type(nodes: &[Node]) {
    write_strings(nodes, 1500);
    let lines = "SET number 42
        SET later value PXAT 32503680000123
        RPUSH list a b 3 a
        PEXPIREAT list 32503680000456
        SADD numbers 1 2 70000
        SADD words one two
        HSET hash field value other 7
        ZADD sorted -inf low 0.1 tenth 1e300 high
        PFADD visitors a b c
        XADD stream 1-1 name first
        XADD stream 2-1 name second
        XADD stream 3-1 name third
        XADD stream 4-1 name fourth
        XGROUP CREATE stream readers 0
        XGROUP CREATECONSUMER stream readers idle
        XREADGROUP GROUP readers me COUNT 3 STREAMS stream >
        XTRIM stream MINID 2-1
        XDEL stream 3-1
        XGROUP CREATE unused readers $ MKSTREAM
        SETRANGE medium 20000 end";
    write_lines(nodes, lines.lines().map(|line| line.trim().to_owned()));
    let set = |key: &[u8], value: &[u8]| vec![b"SET".to_vec(), key.to_vec(), value.to_vec()];
    write_all(nodes, &[set(b"", b"unnamed"), set(b"empty", b""), set(b"\xff\r\n{", b"\0\xfe")]);
    for node in nodes.iter().filter(|node| node.info("role") == "master") {
        assert_eq!(node.connect().call(&["FUNCTION", "LOAD", LIBRARY]).text(), "numbers");
    }
}

/// Writes a key of each type that is too large for one command.
pub fn write_large_keys(nodes: &[Node]) {
    let mut lines = vec!["SETRANGE large:string 5000000 end".to_owned()];
    // Random digits, so that a server cannot compress them.
    let mut random = crate::common::Random::new(1);
    let filler: String = (0..500).map(|_| format!("{:010}", random.below(1 << 32))).collect();
    for number in 1..=1100 {
        lines.extend([
            format!("RPUSH large:list {number}{filler}"),
            format!("SADD large:set {number}{filler}"),
            format!("HSET large:hash {number} {filler}"),
            format!("ZADD large:sorted 0.{number} {number}{filler}"),
            format!("XADD large:stream {number}-0 field {filler}"),
        ]);
    }
    lines.push("PEXPIREAT large:hash 32503680000789".to_owned());
    write_lines(nodes, lines);
}

/// Returns the digest and expiry time of every key of the primaries among `nodes`, and the state of
/// each stream's groups.
pub fn contents(nodes: &[Node]) -> BTreeMap<String, String> {
    let mut contents = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.info("role") == "master") {
        let mut client = node.connect();
        let keyspace = client.run("INFO keyspace").text();
        for (database, _) in
            keyspace.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':'))
        {
            client.call(&["SELECT", database]);
            let keys = client.run("KEYS *");
            let keys: Vec<&[u8]> = keys
                .members()
                .iter()
                .map(|key| if let Reply::Bulk(key) = key { &key[..] } else { panic!("{key}") })
                .collect();
            let commands = keys.iter().flat_map(|key| {
                [
                    vec![&b"DEBUG"[..], b"DIGEST-VALUE", key],
                    vec![b"PEXPIRETIME", key],
                    vec![b"TYPE", key],
                ]
            });
            let replies = client.pipeline(&commands.collect::<Vec<_>>());
            for (key, replies) in keys.iter().zip(replies.chunks(3)) {
                let groups = if replies[2].text() == "stream" {
                    groups(&mut client, key)
                } else {
                    String::new()
                };
                let name = format!("{database} {}", key.escape_ascii());
                assert!(
                    contents
                        .insert(name, format!("{} {} {groups}", replies[0], replies[1]))
                        .is_none()
                );
            }
        }
    }
    contents
}

fn groups(client: &mut Client, key: &[u8]) -> String {
    let info = client.call(&[&b"XINFO"[..], b"STREAM", key]);
    let mut facts = ["last-generated-id", "entries-added", "max-deleted-entry-id"]
        .map(|it| info.field(it).to_string())
        .to_vec();
    for group in client.call(&[&b"XINFO"[..], b"GROUPS", key]).members() {
        facts.extend(
            ["name", "consumers", "last-delivered-id"].map(|it| group.field(it).to_string()),
        );
        let Reply::Bulk(name) = group.field("name") else { panic!("{group}") };
        for entry in client.call(&[&b"XPENDING"[..], key, &name, b"-", b"+", b"100000"]).members() {
            facts.extend([0, 1, 3].map(|at| entry.members()[at].to_string()));
        }
    }
    facts.join(" ")
}

#[track_caller]
pub fn assert_same_contents(source: &[Node], target: &[Node]) {
    let (source, target) = (contents(source), contents(target));
    assert!(!source.is_empty());
    let keys =
        source.keys().chain(target.keys()).filter(|key| source.get(*key) != target.get(*key));
    let differences: Vec<_> =
        keys.take(10).map(|key| (key, source.get(key), target.get(key))).collect();
    assert!(differences.is_empty(), "{differences:#?}");
}

pub fn keys_len(node: &Node) -> i64 {
    node.connect().run("DBSIZE").integer()
}

pub fn await_keys(node: &Node, count: i64) {
    eventually("the target has some keys", || (keys_len(node) >= count).then_some(()));
}
