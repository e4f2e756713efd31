//! What `ringfort import` checks before it reports success.

use super::follow::{FOLLOWING, follow, stop, stop_writing, with_events};
use super::import::{hosted, import};
use super::import_sources::rewriting_relay;
use super::support::*;
use crate::common::append_only::run_all;
use crate::common::check::CheckDirectory;
use crate::common::client::words;
use crate::common::cluster::OURS;
use crate::common::newer_peers::NewerPeer;
use crate::common::replication::{Server, Writer};
use crate::common::{Start, eventually};

/// Regression: a target that accepted a write and lost the key passed as complete.
#[test]
fn a_key_that_the_target_has_lost_is_named() {
    let source = [Server::Redis.node()];
    let target = OURS.node();
    write_strings(&source, 2000);
    let losing = rewriting_relay(&[&target], |command| {
        if command[0] == b"SET" && command[1] == b"key:77" {
            *command = words("PING");
        }
    });
    let line = format!("import {} {losing}", source[0].address());
    run(&line).is(1, &["has lost 1 key", "key:77"]);
    run(&format!("{line} --merge")).is(0, &["Warning: the target has lost 1 key"]);
}

#[test]
fn a_loss_while_following_fails_the_switch_over() {
    let source = with_events(Start::redis());
    let target = OURS.node();
    let directory = CheckDirectory::new();
    write_every_type(&source);
    let mut tool = follow(&directory, &source[0], &target);
    run_all(&mut source[0].connect(), &["DEL key:1"]);
    run_all(&mut target.connect(), &["DEL hash"]);
    tool.signal(libc::SIGINT);
    assert_eq!(tool.wait().code(), Some(1));
    assert!(tool.log().contains("has lost 1 key"), "{}", tool.log());
}

/// Regression: the copy and the comparison both trusted a scan that left out keys.
#[test]
fn a_scan_that_hides_keys_is_noticed() {
    let source = [Server::Redis.node()];
    let target = OURS.node();
    write_strings(&source, 100);
    let hiding = rewriting_relay(&[&source[0]], |command| {
        if command[0] == b"SCAN" {
            command.extend(words("MATCH key:1*"));
        }
    });
    for option in ["", "--verify"] {
        run(&format!("import {hiding} {} {option}", target.address()))
            .is(1, &["counts 100 keys", "only 11"]);
    }
}

#[test]
fn equal_counts_do_not_hide_a_key_that_only_the_target_has() {
    let nodes = [Server::Redis.node(), OURS.node()];
    run_all(&mut nodes[0].connect(), &["MSET both 1 source 1"]);
    run_all(&mut nodes[1].connect(), &["MSET both 1 target 1"]);
    run(&format!("{} --verify", import(&nodes[0], &nodes[1])))
        .is(1, &["missing from the target", "only in the target"]);
}

#[test]
fn a_comparison_while_following_covers_the_writes_until_the_stop() {
    let start = Start::redis().option("--notify-keyspace-events", "EA");
    let source = [hosted(start, &["FLUSHALL", "FLUSHDB", "SWAPDB"])];
    let target = [Server::Ours(4).node()];
    let directory = CheckDirectory::new();
    write_strings(&source, 3000);
    let writer = Writer::start(&source[0], 85);
    let line = format!("{} --follow --verify", import(&source[0], &target[0]));
    let mut tool = spawn_in(&directory, &line);
    await_line(&mut tool, FOLLOWING);
    writer.wait_for_more(3000);
    stop_writing(writer, &source[0]);
    assert!(stop(tool, &source, &target).contains("found no differences"));
}

#[test]
fn a_wrong_copy_is_reported_before_and_after_the_stop() {
    let source = with_events(Start::redis());
    let target = OURS.node();
    let directory = CheckDirectory::new();
    write_strings(&source, 100);
    let damaging = rewriting_relay(&[&target], |command| {
        if command[0] == b"SET" && command[1].starts_with(b"damaged") {
            command[2].push(b'!');
        }
    });
    run_all(&mut source[0].connect(), &["SET damaged:early 1"]);
    let line = format!("import {} {damaging} --follow --verify", source[0].address());
    let mut tool = spawn_in(&directory, &line);
    await_line(&mut tool, "damaged:early");
    run_all(&mut source[0].connect(), &["SET damaged:late 1"]);
    tool.signal(libc::SIGINT);
    assert_eq!(tool.wait().code(), Some(1));
    assert!(tool.log().contains("found 2 differences"), "{}", tool.log());
}

/// Regression: Dragonfly's documents could not be imported, because their payloads are its own.
#[test]
fn a_document_without_a_usable_payload_is_read_as_text() {
    let source = OURS.node();
    let target = OURS.node();
    source.connect().call(&["JSON.SET", "document", "$", r#"{"a":[1,2.5,"x"]}"#]);
    let foreign = rewriting_relay(&[&source], |command| {
        if command[0] == b"DUMP" {
            *command = vec![b"ECHO".to_vec(), b"\x1ea payload of another format".to_vec()];
        }
    });
    let line = format!("import {foreign} {}", target.address());
    run(&line).is(0, &["Copied 1 key"]);
    assert_eq!(target.connect().run("JSON.GET document").text(), r#"{"a":[1,2.5,"x"]}"#);
    run(&format!("{line} --verify")).is(0, &[]);
}

/// Regression: reading every key made them all look equally hot to the source's eviction.
#[test]
fn the_source_keeps_its_idle_times() {
    let source = OURS.node();
    let target = OURS.node();
    let mut client = source.connect();
    run_all(&mut client, &["SET cold 1"]);
    eventually("the key is idle", || {
        (client.run("OBJECT IDLETIME cold").integer() > 1).then_some(())
    });
    run(&import(&source, &target)).is(0, &[]);
    assert!(client.run("OBJECT IDLETIME cold").integer() > 1);
}

/// Regression: a large key was deleted and rebuilt while it was being read through the proxy.
#[test]
fn a_proxy_is_not_copied_onto_its_own_backend() {
    let backend = [OURS.node()];
    let proxy = Start::proxy(&[format!("server {}", backend[0].address())]).node();
    run_all(&mut proxy.connect(), &["SET key value"]);
    let before = keys_len(&backend[0]);
    for (source, target) in [(&proxy, &backend[0]), (&backend[0], &proxy)] {
        run(&format!("{} --mirror", import(source, target))).is(1, &["behind a proxy"]);
    }
    assert_eq!(keys_len(&backend[0]), before);
}

/// Regression: such a hash counted as lost, although it was gone from the source too.
#[test]
fn a_hash_whose_fields_have_all_expired_does_not_exist() {
    let Some(redis) = NewerPeer::Redis.start() else { return };
    let source = redis.node();
    let target = OURS.node();
    let lines =
        ["DEBUG SET-ACTIVE-EXPIRE 0", "HSET hash field 1", "HPEXPIRE hash 1 FIELDS 1 field"];
    run_all(&mut source.connect(), &lines);
    eventually("the field has expired", || {
        source.connect().run("HKEYS hash").members().is_empty().then_some(())
    });
    for option in ["", "--verify"] {
        run(&format!("{} {option}", import(&source, &target))).is(0, &[]);
    }
}

/// Regression: a released entry was given to a new consumer without a name.
#[test]
fn an_entry_that_was_released_has_no_consumer_after_a_copy_in_parts() {
    let source = [hosted(Start::ringfort(1), &["DUMP"])];
    let target = [OURS.node()];
    let lines = [
        "XADD stream 1-1 a 1",
        "XADD stream 2-1 a 2",
        "XGROUP CREATE stream readers 0",
        "XREADGROUP GROUP readers me STREAMS stream >",
        "XNACK stream readers FAIL IDS 1 1-1",
    ];
    run_all(&mut source[0].connect(), &lines);
    run(&import(&source[0], &target[0])).is(0, &[]);
    assert_same_contents(&source, &target);
}

/// Regression: the second run counted the keys of the first, although the target had lost some.
#[test]
fn a_resumed_import_copies_the_keys_that_the_target_has_lost_since() {
    let source = [OURS.node()];
    let target = [OURS.node()];
    let directory = CheckDirectory::new();
    write_strings(&source, 3000);
    let line = import(&source[0], &target[0]);
    let mut tool = spawn_in(&directory, &format!("{line} --rate 300"));
    await_keys(&target[0], 700);
    tool.signal(libc::SIGKILL);
    tool.wait();
    let mut client = target[0].connect();
    for key in client.run("KEYS key:*7").texts() {
        client.call(&["DEL", &key]);
    }
    run_in(&directory, &line).is(0, &["Resuming", "that the target lacked"]);
    assert_same_contents(&source, &target);
}

/// Regression: they were deleted without a word, even for the import of one database.
#[test]
fn the_targets_own_function_libraries_are_deleted_only_by_a_whole_mirror() {
    let source = OURS.node();
    let target = OURS.node();
    target.connect().call(&["FUNCTION", "LOAD", LIBRARY]);
    let one_database = format!("import {}/3 {}/1", source.address(), target.address());
    for option in ["--mirror", "--verify"] {
        run(&format!("{one_database} {option}")).is(0, &[]).lacks("library");
    }
    let whole = format!("{} --mirror", import(&source, &target));
    run(&format!("{whole} --dry-run")).is(0, &["Would delete the function library"]);
    run(&whole).is(0, &["Deleting the function library"]);
}
