//! `ringfort import` with values that are hard to copy or to compare.

use std::slice::from_ref;

use super::import::{hosted, import};
use super::support::*;
use crate::common::append_only::run_all;
use crate::common::cluster::OURS;
use crate::common::replication::Server;
use crate::common::{Node, Start};

fn calls(node: &Node, command: &str) -> u64 {
    let statistics = node.connect().run("INFO commandstats").text();
    let Some((_, rest)) = statistics.split_once(&format!("cmdstat_{command}:calls=")) else {
        return 0;
    };
    rest.split(',').next().unwrap().parse().unwrap()
}

/// Regression: a key that cannot be read from the source keeps its value in the target.
#[test]
fn a_merge_keeps_the_targets_value_of_an_unreadable_key() {
    let source = Server::Redis.node();
    let target = OURS.node();
    // The user may ask for the type of `typed`, but not for its value.
    let user = "ACL SETUSER reader on >secret ~open %W~typed +@all";
    run_all(&mut source.connect(), &["MSET open 1 hidden 1 typed 1", user]);
    run_all(&mut target.connect(), &["MSET hidden own typed own"]);
    run(&format!("import reader:secret@{} {} --merge", source.address(), target.address()))
        .is(1, &["\"hidden\"", "\"typed\"", "2 keys could not be copied"]);
    assert_eq!(target.connect().run("MGET open hidden typed").texts(), ["1", "own", "own"]);
}

/// Regression: a key that the target refuses is named, leaves no fragment, and ends no import.
#[test]
fn a_key_that_the_target_refuses_does_not_end_the_import() {
    let source = hosted(Start::redis(), &["DUMP"]);
    let target = hosted(Start::redis(), &["XSETID"]);
    run_all(&mut source.connect(), &["XADD stream 1-1 a b", "SELECT 1", "SET later 1"]);
    run(&import(&source, &target)).is(1, &["key \"stream\"", "1 key could not be copied"]);
    assert_eq!(keys_len(&target), 0);
    let mut client = target.connect();
    client.run("SELECT 1");
    assert_eq!(client.run("GET later").text(), "1");
}

/// Regression: a stream is copied in parts even if its count of added entries leaves out trimmed
/// ones that are still pending, as it does after an upgrade from Redis 6.
#[test]
fn a_stream_with_uncounted_pending_entries_is_copied() {
    let source = [hosted(Start::redis(), &["DUMP"])];
    write_lines(&source, (1..=5).map(|number| format!("XADD stream {number}-0 a b")));
    let lines = [
        "XGROUP CREATE stream readers 0",
        "XREADGROUP GROUP readers me STREAMS stream >",
        "XTRIM stream MAXLEN 2",
        "XSETID stream 5-0 ENTRIESADDED 2",
    ];
    run_all(&mut source[0].connect(), &lines);
    for target in [OURS.node(), Server::Redis.node()] {
        run(&import(&source[0], &target)).is(0, &["Copied 1 key"]);
        assert_same_contents(&source, from_ref(&target));
        run(&format!("{} --verify", import(&source[0], &target))).is(0, &[]);
    }
}

/// Regression: a large list is read in small parts even if its first elements are short.
#[test]
fn a_list_with_short_first_elements_is_read_in_parts() {
    const LONG_ELEMENTS: u64 = 12;
    let source = [Server::Redis.node()];
    let target = [OURS.node()];
    let mut client = source[0].connect();
    write_lines(&source, (0..600).map(|number| format!("RPUSH list {number:0100}")));
    for _ in 0..LONG_ELEMENTS {
        client.call(&["RPUSH", "list", &"x".repeat(1 << 20)]);
    }
    run(&import(&source[0], &target[0])).is(0, &[]);
    assert_eq!(calls(&source[0], "dump"), 0);
    assert!(calls(&source[0], "lrange") >= LONG_ELEMENTS);
    assert_same_contents(&source, &target);
}

/// Regression: the result that PFCOUNT caches in a value is not a difference.
#[test]
fn verify_ignores_the_cached_count_of_a_hyperloglog() {
    let source = Server::Redis.node();
    let target = OURS.node();
    source.connect().run("PFADD visitors a b c");
    run(&import(&source, &target)).is(0, &[]);
    let verify = format!("{} --verify", import(&source, &target));
    source.connect().run("PFCOUNT visitors");
    run(&verify).is(0, &[]);
    target.connect().run("PFADD visitors d");
    run(&verify).is(1, &["the values differ"]);
}

/// Regression: the import says that a stream which is copied in parts loses its idempotent IDs.
#[test]
fn the_loss_of_idempotent_ids_is_reported() {
    let source = OURS.node();
    let user = "ACL SETUSER reader on >secret ~* +@all -dump";
    run_all(&mut source.connect(), &[user, "XADD plain * a b"]);
    let target = OURS.node();
    let line = format!("import reader:secret@{} {} --merge", source.address(), target.address());
    run(&line).is(0, &["Copied 1 key"]).lacks("idempotent");
    run_all(&mut source.connect(), &["XADD once IDMP producer 1 * a b"]);
    run(&line).is(0, &["such as \"once\", lose their idempotent IDs", "Copied 2 keys"]);
}

#[test]
fn verify_lets_expiry_times_differ_by_a_second() {
    const EXPIRY_MS: i64 = 32_503_680_000_000;
    let [source, target] = [OURS; 2].map(Server::node);
    run_all(&mut source.connect(), &[&format!("SET key value PXAT {EXPIRY_MS}")]);
    let verify = format!("{} --verify", import(&source, &target));
    for (later_ms, status) in [(500, 0), (600_000, 1)] {
        run_all(&mut target.connect(), &[&format!("SET key value PXAT {}", EXPIRY_MS + later_ms)]);
        run(&verify).is(status, &[]);
    }
}

#[test]
fn a_stream_that_is_copied_in_parts_loses_its_xcfgset_limits() {
    let [source, target] = [OURS; 2].map(Server::node);
    let user = "ACL SETUSER reader on >secret ~* +@all -dump";
    run_all(&mut source.connect(), &[user, "XADD log * a b", "XCFGSET log IDMP-MAXSIZE 5"]);
    run(&format!("import reader:secret@{} {}", source.address(), target.address()))
        .is(0, &["Copied 1 key"]);
    let limit = |node: &Node| {
        let mut client = node.connect();
        run_all(&mut client, &["XADD log IDMP producer 1 * a b"]);
        client.run("XINFO STREAM log").field("idmp-maxsize").integer()
    };
    assert_eq!([limit(&source), limit(&target)], [5, 100]);
}
