//! What `ringfort import` checks before it reports success.

use super::follow::{FOLLOWING, follow, stop, with_events};
use super::import::{hosted, import};
use super::import_sources::rewriting_relay;
use super::support::*;
use crate::common::append_only::run_all;
use crate::common::check::CheckDirectory;
use crate::common::client::words;
use crate::common::cluster::OURS;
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
    writer.stop();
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
