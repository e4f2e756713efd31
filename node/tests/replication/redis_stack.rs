//! Writes of other servers that Ringfort's own commands would evaluate differently. Redis Stack
//! keeps a document whose last member is deleted, and Redis 8 deletes the key.

use super::valkey_json::{link, primary_with, valkey_snapshot};
use crate::common::append_only::{appending, assert_survives_a_kill, kill, rewrite, run_all};
use crate::common::check::CheckDirectory;
use crate::common::client::{frame, words};
use crate::common::fake_primary::{FakePrimary, MockSettings, snapshot, wait_for_offset};
use crate::common::replication::{
    Server, assert_same_data, offset, promote, replica_of, wait_until_caught_up,
};
use crate::common::{Node, Reply, eventually};

pub fn frames(lines: &[&str]) -> Vec<u8> {
    lines.iter().flat_map(|line| frame(&words(line))).collect()
}

pub fn send(primary: &FakePrimary, replica: &Node, bytes: &[u8]) {
    let end = offset(replica) + bytes.len() as i64;
    primary.send(bytes);
    wait_for_offset(replica, end);
}

pub fn reconnect(primary: &FakePrimary) {
    primary.cut();
    eventually("the replica links again", || primary.link.lock().unwrap().as_ref().map(drop));
}

fn emptying(key: &str) -> Vec<u8> {
    frames(&[&format!("JSON.SET {key} $ [1]"), &format!("JSON.DEL {key} $[0]")])
}

fn exists(node: &Node, key: &str) -> bool {
    node.connect().call(&["EXISTS", key]) == Reply::Integer(1)
}

pub fn redis(version: &'static str) -> FakePrimary {
    let primary = primary_with(snapshot());
    primary.become_redis(version);
    primary
}

/// Regression: a replica of Redis Stack deleted the key, and skipped all later writes to it.
#[test]
fn an_emptied_document_follows_the_primarys_release() {
    let primary = redis("7.4.0");
    let mut replica = appending("always").node();
    link(&replica, &primary);
    let second = replica_of(&replica, Server::Ours(4));
    send(&primary, &replica, &emptying("stack"));
    assert_eq!(rewrite(&mut replica.connect()), "ok");
    send(&primary, &replica, &emptying("rewritten"));

    primary.become_redis("8.2.1");
    reconnect(&primary);
    send(&primary, &replica, &emptying("upgraded"));
    let keys = ["stack", "rewritten", "upgraded"];
    assert_eq!(keys.map(|key| exists(&replica, key)), [true, true, false]);
    wait_until_caught_up(&replica, &second);
    assert_same_data(&[&replica, &second]);
    run_all(&mut replica.connect(), &["DEBUG LOADAOF"]);
    assert_eq!(keys.map(|key| exists(&replica, key)), [true, true, false]);
    assert_survives_a_kill(&mut replica);
}

/// Regression: the write did nothing, and the replica acknowledged it.
#[test]
fn a_write_that_depends_on_the_release_breaks_the_link() {
    let primary = redis("8.4.0");
    let mut replica = Server::Ours(2).node();
    link(&replica, &primary);
    send(&primary, &replica, &frame(&["JSON.SET", "k", "$", r#"{"stock":1}"#]));
    let before = offset(&replica);
    primary.send(&frames(&["JSON.NUMINCRBY k $.stock[?(@>0)] -1"]));
    assert_eq!(primary.wait_for_psync(2).1, before + 1);
    assert!(replica.wait_for_log("'json.numincrby' cannot be applied"));
}

/// Regression: a write that a later Redis has read differently is not acknowledged.
#[test]
fn an_uncertain_write_of_a_later_redis_breaks_the_link() {
    for (version, uncertain) in [
        ("8.10.0", &["JSON.DEL", "k", r#"$.t[?(@ in ["a","b"])]"#][..]),
        ("8.12.0", &["JSON.SET", "absent", "$.a.b", "1"]),
        ("9.0.0", &["LSET", "absent", "0", "a"]),
    ] {
        let primary = redis(version);
        let replica = Server::Ours(2).node();
        link(&replica, &primary);
        send(&primary, &replica, &frame(&["JSON.SET", "k", "$", r#"{"t":["a","c"]}"#]));
        send(&primary, &replica, &frame(&["JSON.DEL", "k", r#"$.t[?(@=="c")]"#]));
        let before = offset(&replica);
        primary.send(&frame(uncertain));
        primary.wait_for_close();
        assert_eq!(offset(&replica), before, "{version}");
        assert_eq!(replica.connect().run("JSON.GET k").text(), r#"{"t":["a"]}"#);
    }
}

/// Regression: the snapshot tells the release of a primary that does not answer HELLO with it.
#[test]
fn a_primary_that_refuses_hello_has_the_dialect_of_its_snapshot() {
    let primary = primary_with(aof(&[("redis-ver", "6.0.20")], &[]));
    primary.become_redis("");
    let replica = Server::Ours(2).node();
    link(&replica, &primary);
    send(&primary, &replica, &emptying("k"));
    assert!(exists(&replica, "k"));
}

/// Regression: a primary whose snapshot names Redis 8.8 is not doubted, also after a reconnect.
#[test]
fn a_primary_that_refuses_hello_is_not_taken_for_a_later_release() {
    let primary = primary_with(aof(&[("redis-ver", "8.8.0")], &[]));
    primary.become_redis("");
    let replica = Server::Ours(2).node();
    link(&replica, &primary);
    send(&primary, &replica, &frames(&["JSON.SET k $ {}", "JSON.SET k $.a.b 1"]));
    reconnect(&primary);
    send(&primary, &replica, &frames(&["JSON.SET k $.a.b 2"]));
    assert_eq!(primary.asked().len(), 2);
}

/// Regression: a primary that closes the connection at CONFIG GET is followed, with the doubt.
#[test]
fn a_primary_may_close_the_connection_at_config_get() {
    let primary = redis("8.12.0");
    primary.answer_settings(MockSettings::Close);
    let mut replica = Server::Ours(2).node();
    link(&replica, &primary);
    send(&primary, &replica, &frames(&["JSON.SET k $ {}"]));
    primary.send(&frames(&["JSON.SET k $.a.b 1"]));
    assert!(replica.wait_for_log("json-auto-create-deep-paths"));
}

/// Regression: the AOF of a later Redis does not load without a write that it may have made.
#[test]
fn an_uncertain_write_of_a_later_redis_stops_the_load() {
    let start = |commands: &[u8]| {
        let file = aof(&[("redis-ver", "8.12.0"), ("aof-base", "1")], commands);
        appending("always").with_file("appendonly.aof", &file)
    };
    let commands = frames(&["JSON.SET k $ {}", "JSON.SET k $.a.b 1"]);
    let (_, log) = start(&commands).refused();
    assert!(log.contains("json-auto-create-deep-paths"), "{log}");
    assert!(exists(&start(&[&b"#DIALECT:redis\r\n"[..], &commands].concat()).node(), "k"));
}

#[test]
fn a_promoted_replica_of_redis_stack_serves_clients_as_redis_8_does() {
    let primary = redis("7.2.4");
    let mut node = appending("always").node();
    link(&node, &primary);
    let replica = replica_of(&node, Server::Ours(1));
    send(&primary, &node, &frames(&["BF.RESERVE old 0.5 1000"]));
    promote(&node);
    let mut client = node.connect();
    run_all(&mut client, &["JSON.SET k $ [1]", "JSON.DEL k $[0]", "JSON.SET names $ {}"]);
    run_all(&mut client, &["BF.RESERVE later 0.5 1000", "BF.INSERT inserted ERROR 0.5 ITEMS a"]);
    for path in [r#"$["it's"]"#, r"$['a\\b']"] {
        assert_eq!(client.call(&["JSON.SET", "names", path, "1"]).text(), "OK");
    }
    assert!(!exists(&node, "k"));
    // Only Redis 8 lowers the error rate, which takes more memory.
    let sizes =
        ["old", "later"].map(|key| client.call(&["BF.INFO", key, "SIZE"]).members()[0].integer());
    assert!(sizes[0] < sizes[1], "{sizes:?}");
    wait_until_caught_up(&node, &replica);
    assert_same_data(&[&node, &replica]);
    assert_survives_a_kill(&mut node);
}

/// Returns an AOF whose RDB preamble has the auxiliary `fields`.
fn aof(fields: &[(&str, &str)], commands: &[u8]) -> Vec<u8> {
    let mut file = snapshot();
    for (name, value) in fields.iter().rev() {
        let lengths = [name.len() as u8, value.len() as u8];
        let field = [&[0xfa, lengths[0]], name.as_bytes(), &lengths[1..], value.as_bytes()];
        file.splice(9..9, field.concat());
    }
    [&file, commands].concat()
}

#[test]
fn an_aof_is_evaluated_as_the_server_that_wrote_its_base() {
    let start = |is_base, commands: &[u8]| {
        let file = aof(&[("redis-ver", "7.4.0"), ("aof-base", is_base)], commands);
        appending("always").with_file("appendonly.aof", &file)
    };
    assert!(exists(&start("1", &emptying("k")).node(), "k"));
    // These are the fields of Ringfort's own files.
    assert!(!exists(&start("0", &emptying("k")).node(), "k"));

    let (_, log) = start("1", &frames(&["JSON.SET k $ 1", "JSON.DEL k $[?(@>0)]"])).refused();
    assert!(log.contains("json.del") && log.contains("differs between"), "{log}");
    // An earlier release of Ringfort may have appended this.
    let escaped = [frames(&["JSON.SET k $ {}"]), frame(&["JSON.SET", "k", r"$['it\'s']", "1"])];
    let node = start("1", &escaped.concat()).node();
    assert_eq!(node.connect().run("JSON.GET k").text(), r#"{"it's":1}"#);
}

/// Regression: the JSON writes of an unknown server were evaluated without a word.
#[test]
fn json_writes_in_an_aof_that_names_no_writer_cause_a_warning() {
    // The load logs the warning before it opens the incremental file.
    let warns = |node: &mut Node| {
        assert!(node.wait_for_log("AOF file appendonly.aof."));
        node.log().contains("does not say which server wrote it")
    };
    let start = |file: &[u8]| appending("always").with_file("appendonly.aof", file);
    let json = frames(&["JSON.SET k $ {}", "JSON.CLEAR k"]);
    assert!(!warns(&mut start(&frames(&["SET k v"])).node()));
    assert!(!warns(&mut start(&aof(&[], &json)).node()));

    let mut node = start(&json).option("--aof-use-rdb-preamble", "no").node();
    assert!(warns(&mut node));
    assert_eq!(rewrite(&mut node.connect()), "ok");
    run_all(&mut node.connect(), &["JSON.SET k $.a 1"]);
    kill(&mut node);
    assert!(!warns(&mut appending("always").in_directory_of(&node).node()));
}

/// Regression: a dialect that only a later release has is not taken for Redis's.
#[test]
fn a_file_with_an_unknown_dialect_is_refused() {
    for file in [aof(&[("ringfort-dialect", "new")], &[]), aof(&[], b"#DIALECT:new\r\n")] {
        let (_, log) = appending("always").with_file("appendonly.aof", &file).refused();
        assert!(log.contains("the dialect 'new'"), "{log}");
    }
}

/// Regression: Valkey's options stopped the start, and its other indexes vanished without a word.
#[test]
fn valkeys_indexes_are_created_or_reported() {
    let commands = frames(&[
        "FT.CREATE plain NOSTOPWORDS WITHOFFSETS NOSTEM SCHEMA t TEXT NOSUFFIXTRIE",
        "FT.CREATE tuned MINSTEMSIZE 6 PUNCTUATION ,. SCHEMA t TEXT",
        "FT.INTERNAL_UPDATE clustered entry header",
        "HSET document t the",
        "SELECT 1",
        "FT.CREATE elsewhere SCHEMA t TAG",
        "FT.DROPINDEX plain",
    ]);
    let file = [valkey_snapshot(), commands.clone()].concat();
    CheckDirectory::new()
        .check("appendonly.aof", &file)
        .is(0, &["clustered", "elsewhere", "PUNCTUATION"]);

    let primary = primary_with(valkey_snapshot());
    let replica = Server::Ours(2).node();
    link(&replica, &primary);
    send(&primary, &replica, &commands);
    for mut node in [replica, appending("always").with_file("appendonly.aof", &file).node()] {
        let found = node.connect().run("FT.SEARCH plain the NOCONTENT");
        assert_eq!(found.members()[0], Reply::Integer(1));
        for text in ["PUNCTUATION is not supported", "\"clustered\"", "\"elsewhere\" in database 1"]
        {
            assert!(node.wait_for_log(text), "{text}");
        }
    }
}

/// Regression: an index of Redis Stack with these was left out.
#[test]
fn a_field_may_be_named_like_a_flag_and_a_graph_may_have_any_beam() {
    let node = Server::Ours(1).node();
    let vector = "v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 EF_CONSTRUCTION 100000";
    let create =
        format!("FT.CREATE i SCHEMA a TEXT unf TAG b TEXT UNF text TEXT nostem TAG {vector}");
    run_all(&mut node.connect(), &[&create, "HSET k unf x nostem y text z"]);
    let found =
        node.connect().call(&["FT.SEARCH", "i", "@unf:{x} @nostem:{y} @text:z", "NOCONTENT"]);
    assert_eq!(found.members()[0], Reply::Integer(1));
}

/// Regression: the command broke the link.
#[test]
fn redis_stack_may_create_a_filter_of_any_capacity() {
    let primary = redis("7.4.1");
    let replica = Server::Ours(1).node();
    link(&replica, &primary);
    send(&primary, &replica, &frames(&["BF.RESERVE large 0.99 1073741825 NONSCALING"]));
    assert!(exists(&replica, "large"));
}

/// Regression: `check` advised restoring a backup, although these files are intact.
#[test]
fn a_file_of_redis_enterprise_or_of_redisjson_1_is_not_called_corrupt() {
    const ENTERPRISE_OPCODE: &[u8] = &[107, 0];
    // A module value, its key, the 64-bit ID of `ReJSON-RL` in encoding 0, and no fields.
    const EARLY_DOCUMENT: &[u8] = b"\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x00\x00";
    for (bytes, message) in [(ENTERPRISE_OPCODE, "107"), (EARLY_DOCUMENT, "encoding version")] {
        let mut file = snapshot();
        file.splice(11..11, bytes.iter().copied());
        CheckDirectory::new().check("dump.rdb", &file).is(1, &[message, "may be intact"]);
    }
}
