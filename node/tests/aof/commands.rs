//! With `aof-use-rdb-preamble no`, BGREWRITEAOF writes a base file of commands that Redis can load
//! too.

use std::fs;
use std::path::Path;

use crate::common::append_only::rewrite;
use crate::common::replication::{Server, digest, fill};
use crate::common::{Client, Node, Reply, Start};

const LIBRARY: &str =
    "#!lua name=library\nredis.register_function('answer', function() return 42 end)";

fn start(workers: usize) -> Start {
    let start = Start::ringfort(workers).option("--appendonly", "yes");
    start.option("--aof-use-rdb-preamble", "no")
}

fn names(directory: &Path) -> Vec<String> {
    let entries =
        fs::read_dir(directory).expect("a folder").map(|entry| entry.unwrap().file_name());
    entries.map(|name| name.into_string().unwrap()).collect()
}

fn assert_nothing_temporary(node: &Node) {
    let names = names(node.directory());
    assert!(!names.iter().any(|name| name.starts_with("temp-")), "{names:?}");
}

/// Returns the contents of the AOF base file.
fn base(node: &Node) -> Vec<u8> {
    let directory = node.directory().join("appendonlydir");
    let found = names(&directory);
    let bases: Vec<&String> = found.iter().filter(|name| name.contains(".base.")).collect();
    assert!(bases.len() == 1 && bases[0].ends_with(".base.aof"), "{found:?}");
    fs::read(directory.join(bases[0])).expect("the base")
}

/// Creates a list, sets, a sorted set, a hash and a stream with a consumer group, some with TTLs:
/// small ones in database 0 and large ones in database 3.
fn add_collections(client: &mut Client) {
    for (database, count) in [(0, 10), (3, 5000)] {
        client.run(&format!("SELECT {database}"));
        let mut commands: Vec<Vec<String>> = Vec::new();
        for number in 0..count {
            let (text, long) =
                (number.to_string(), format!("{number}:{}", "x".repeat(number % 90)));
            let id = format!("{}-1", number + 1);
            for words in [
                &["RPUSH", "list", &text, &long][..],
                &["SADD", "integers", &text],
                &["SADD", "texts", &long],
                &["ZADD", "scores", &format!("{}.1", number % 7), &long],
                &["HSET", "hash", &text, &long],
                &["XADD", "stream", &id, "field", &long],
            ] {
                commands.push(words.iter().map(|word| word.to_string()).collect());
            }
        }
        for line in [
            "PEXPIREAT list 32503680000123",
            "PEXPIREAT stream 32503680000456",
            "XGROUP CREATE stream group 0",
            "XREADGROUP GROUP group consumer COUNT 3 STREAMS stream >",
            "XDEL stream 2-1",
        ] {
            commands.push(line.split(' ').map(str::to_owned).collect());
        }
        for reply in client.pipeline(&commands) {
            assert!(!reply.is_error(), "{reply}");
        }
    }
    client.run("SELECT 0");
}

/// Returns the dataset digest plus state that DEBUG DIGEST omits: expiry times, consumer groups and
/// functions.
fn contents(node: &Node) -> Vec<String> {
    let mut client = node.connect();
    client.run("SELECT 3");
    let answers =
        ["PEXPIRETIME list", "XINFO GROUPS stream", "XPENDING stream group", "FCALL answer 0"];
    let answers = answers.map(|line| client.run(line).to_string());
    [&[digest(node)][..], &answers].concat()
}

fn end(node: &mut Node) {
    let mut client = node.connect();
    client.send_command(&["SHUTDOWN"]);
    assert_eq!(client.read_to_close(), b"");
    assert!(node.wait().success());
}

#[test]
fn command_format_base_contains_all_data() {
    for workers in [1, 3] {
        let mut node = start(workers).node();
        fill(&node);
        let mut client = node.connect();
        add_collections(&mut client);
        assert_eq!(client.call(&["FUNCTION", "LOAD", LIBRARY]), Reply::bulk("library"));
        assert_eq!(rewrite(&mut client), "ok");
        assert_nothing_temporary(&node);
        let base = base(&node);
        let has = |text: &str| base.windows(text.len()).any(|found| found == text.as_bytes());
        assert!(base.starts_with(b"*") && has("\r\nRPUSH\r\n") && has("\r\nZADD\r\n"));
        // Writes after the rewrite go to the incremental file.
        for line in ["SELECT 3", "RPUSH list last", "SELECT 0", "SET behind 1"] {
            assert!(!client.run(line).is_error());
        }
        let expected = contents(&node);

        assert_eq!(client.run("DEBUG LOADAOF"), Reply::ok());
        assert_eq!(contents(&node), expected);
        end(&mut node);
        node.start_again();
        assert_eq!(contents(&node), expected);
        end(&mut node);
        let redis = Server::Redis.start().option("--appendonly", "yes").in_directory_of(&node);
        assert_eq!(contents(&redis.node()), expected);
    }
}

/// An AOF base that is written as commands keeps hash field TTLs. Not compared with Redis, because
/// Redis 7.0 has none.
#[test]
fn command_format_base_keeps_hash_field_ttls() {
    let mut node = start(2).node();
    let mut client = node.connect();
    client.run("HSET hash a 1 b 2");
    client.run("HPEXPIREAT hash 32503680000123 FIELDS 1 a");
    assert_eq!(rewrite(&mut client), "ok");
    assert!(base(&node).starts_with(b"*6\r\n$7\r\nRESTORE\r\n"));
    end(&mut node);
    node.start_again();
    let times = node.connect().run("HPEXPIRETIME hash FIELDS 2 a b");
    assert_eq!(times, Reply::Array(vec![Reply::Integer(32_503_680_000_123), Reply::Integer(-1)]));
}

#[test]
fn failed_rewrite_leaves_only_the_old_files() {
    let mut node = start(2).node();
    let mut client = node.connect();
    client.run("SET key value");
    let in_its_place = node.directory().join("appendonlydir/appendonly.aof.2.base.aof");
    fs::create_dir(&in_its_place).expect("a folder");
    assert_eq!(rewrite(&mut client), "err");
    assert_nothing_temporary(&node);
    client.run("SET behind 1");
    fs::remove_dir(&in_its_place).expect("remove the directory");
    end(&mut node);
    node.start_again();
    let mut client = node.connect();
    assert_eq!(client.run("MGET key behind").texts(), ["value", "1"]);
    assert_eq!(rewrite(&mut client), "ok");
    assert!(base(&node).ends_with(b"\r\n") && in_its_place.is_file());
}

/// DEBUG LOADAOF cancels a running AOF rewrite, whether it is writing the snapshot or the commands.
/// The data stays the same, and no temporary file remains.
#[test]
fn loading_data_cancels_a_rewrite() {
    let node = start(2).node();
    let mut client = node.connect();
    client.run("DEBUG POPULATE 20000 key 100");
    client.run("SET counter 1");
    assert_eq!(rewrite(&mut client), "ok");
    for _ in 0..3 {
        client.run("INCR counter");
        let expected = digest(&node);
        assert!(!client.run("BGREWRITEAOF").is_error());
        assert_eq!(client.run("DEBUG LOADAOF"), Reply::ok());
        assert_eq!(digest(&node), expected);
        assert_nothing_temporary(&node);
    }
}
