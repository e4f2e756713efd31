//! Small collections that are not listpacks take little more memory than their elements.

use crate::common::append_only::run_all;
use crate::common::replication::{Server, assert_same_data, replica_of};
use crate::common::{Client, Node, Reply};

/// A command that adds an element, the number and size of the elements, and the encoding.
const SHAPES: [(&str, usize, usize, &str); 7] = [
    ("HSETEX KEY EX 9000 FIELDS 1 NUMBER ELEMENT", 1, 20, "hashtable"),
    ("HSETEX KEY EX 9000 FIELDS 1 NUMBER ELEMENT", 50, 20, "hashtable"),
    ("HSETEX KEY EX 9000 FIELDS 1 NUMBER ELEMENT", 500, 60, "hashtable"),
    ("SADD KEY ELEMENT", 3, 80, "hashtable"),
    ("SADD KEY ELEMENT", 16, 400, "hashtable"),
    ("ZADD KEY NUMBER ELEMENT", 3, 80, "skiplist"),
    ("ZADD KEY NUMBER ELEMENT", 16, 400, "skiplist"),
];

fn fill(client: &mut Client, line: &str, key: &str, len: usize, element_bytes: usize) {
    for number in 0..len {
        let line = line.replace("KEY", key).replace("NUMBER", &number.to_string());
        run_all(client, &[&line.replace("ELEMENT", &format!("{number:x>element_bytes$}"))]);
    }
}

#[track_caller]
fn assert_small(client: &mut Client, key: &str, len: usize, element_bytes: usize) {
    let header_bytes = if key.starts_with("ZADD") { 450 } else { 150 };
    let bytes = client.call(&["MEMORY", "USAGE", key]).number() as usize;
    assert!(bytes <= header_bytes + len * (element_bytes + 14), "{key}: {bytes} bytes");
}

#[test]
fn they_are_small_when_written_loaded_and_replicated() {
    let node = Server::Ours(4).start().option("--enable-debug-command", "yes").node();
    let mut client = node.connect();
    let key_of = |line: &str, len| format!("{}:{len}", &line[..4]);
    for (line, len, element_bytes, _) in SHAPES {
        fill(&mut client, line, &key_of(line, len), len, element_bytes);
    }
    let check = |node: &Node| {
        let mut client = node.connect();
        for (line, len, element_bytes, encoding) in SHAPES {
            let key = key_of(line, len);
            assert_small(&mut client, &key, len, element_bytes);
            assert_eq!(client.call(&["OBJECT", "ENCODING", &key]).text(), encoding);
        }
    };
    check(&node);
    let replica = replica_of(&node, Server::Ours(1));
    assert_same_data(&[&node, &replica]);
    check(&replica);
    assert_eq!(client.run("DEBUG RELOAD"), Reply::ok());
    check(&node);
}

#[test]
fn a_listpack_stays_small_when_a_field_gets_a_ttl() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    fill(&mut client, "HSET KEY NUMBER ELEMENT", "hash", 50, 20);
    run_all(&mut client, &["HEXPIRE hash 9000 FIELDS 1 49"]);
    assert_small(&mut client, "hash", 50, 20);
}

/// Random commands take each collection across the limits of its small form.
#[test]
fn sets_and_sorted_sets_of_long_members_reply_as_in_redis() {
    let nodes = [Node::ringfort(1), Server::Redis.node()];
    let mut clients = nodes.each_ref().map(Node::connect);
    let mut random = crate::common::Random::new(7);
    for step in 0..6000 {
        let bytes = [70, 70, 600, 3000][step / 150 % 4];
        let member = format!("{:x>bytes$}", random.below(24));
        let score = random.below(40) as f64 / 4.0;
        let line = match random.below(14) {
            _ if step % 150 == 0 => "DEL set sorted".to_owned(),
            0..=2 => format!("ZADD sorted {score} {member}"),
            3 => format!("ZINCRBY sorted {score} {member}"),
            4 => format!("ZREM sorted {member}"),
            5 => format!("ZRANK sorted {member}"),
            6 => format!("ZREMRANGEBYSCORE sorted {score} {score}"),
            7 => "ZRANGE sorted 0 -1 WITHSCORES".to_owned(),
            8 => "OBJECT ENCODING sorted".to_owned(),
            9..=11 => format!("SADD set {member}"),
            12 => format!("SREM set {member}"),
            _ => "SORT set ALPHA".to_owned(),
        };
        let [ours, theirs] = clients.each_mut().map(|client| client.run(&line));
        assert!(ours == theirs, "step {step}: {line}");
    }
}

#[test]
fn a_long_member_keeps_a_negative_zero() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    let long = "m".repeat(65);
    for lines in [
        "ZADD z -0 LONG",
        "ZADD z 1 LONG; ZADD z -0 LONG",
        "ZADD z 1 LONGER; ZINCRBY z -0 LONG",
        "ZADD y 0 LONG; ZUNIONSTORE z 1 y WEIGHTS -1",
    ] {
        let commands = format!("DEL z; {}", lines.replace("LONG", &long));
        run_all(&mut client, &commands.split("; ").collect::<Vec<_>>());
        assert_eq!(client.call(&["ZSCORE", "z", &long]).text(), "-0", "{lines}");
    }
}
