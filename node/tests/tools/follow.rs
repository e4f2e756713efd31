//! `ringfort import --follow`.

use std::os::unix::process::ExitStatusExt;

use super::import::hosted;
use super::support::*;
use crate::common::append_only::run_all;
use crate::common::check::CheckDirectory;
use crate::common::cluster::{OURS, cluster, fail_over_to};
use crate::common::node::Process;
use crate::common::replication::{
    Server, Stopped, Writer, config_set, digest, wait_until_caught_up,
};
use crate::common::{Node, Reply, Start, eventually};

pub const FOLLOWING: &str = "Following the source's changes";

pub fn with_events(start: Start) -> [Node; 1] {
    [hosted(start.option("--notify-keyspace-events", "EAm"), &[])]
}

pub fn follow(directory: &CheckDirectory, source: &Node, target: &Node) -> Process {
    let mut tool =
        spawn_in(directory, &format!("import {} {} --follow", source.address(), target.address()));
    await_line(&mut tool, FOLLOWING);
    tool
}

/// Stops the import, which must first copy all earlier writes.
#[track_caller]
pub fn stop(mut tool: Process, source: &[Node], target: &[Node]) -> String {
    tool.signal(libc::SIGINT);
    assert!(tool.wait().success() && tool.log().contains("has every write"), "{}", tool.log());
    assert_same_contents(source, target);
    tool.log()
}

/// Also deletes the writer's HyperLogLogs, whose cached counts PFCOUNT changes without an event.
pub fn stop_writing(writer: Writer, source: &Node) {
    writer.stop();
    for database in 0..16 {
        run_all(&mut source.connect(), &[&format!("SELECT {database}"), "DEL hll hll:2 {tag}hll"]);
    }
}

fn check_random_writes(start: Start) {
    // These would cause new scans, which would hide any change that the events miss.
    let start = start.option("--notify-keyspace-events", "EA");
    let source = [hosted(start, &["FLUSHALL", "FLUSHDB", "SWAPDB"])];
    let (target, directory) = ([Server::Ours(4).node()], CheckDirectory::new());
    write_strings(&source, 3000);
    let writer = Writer::start(&source[0], 72);
    writer.wait_for_more(500);
    let mut tool = spawn_in(
        &directory,
        &format!("import {} {} --follow", source[0].address(), target[0].address()),
    );
    await_line(&mut tool, "Copied");
    writer.wait_for_more(5000);
    stop_writing(writer, &source[0]);
    stop(tool, &source, &target);
}

#[test]
fn random_writes_to_redis_during_and_after_the_scan_arrive() {
    check_random_writes(Start::redis());
}

#[test]
fn random_writes_to_ringfort_during_and_after_the_scan_arrive() {
    check_random_writes(Start::ringfort(4));
}

#[test]
fn ordinary_writes_need_no_second_scan_and_the_lag_is_reported() {
    let (source, target, directory) =
        (with_events(Start::redis()), [OURS.node()], CheckDirectory::new());
    write_every_type(&source);
    let mut tool = follow(&directory, &source[0], &target[0]);
    write_lines(
        &source,
        ["RENAME list renamed", "DEL key:1", "PERSIST later", "MOVE hash 2"].map(String::from),
    );
    await_line(&mut tool, "Following: lag");
    // This write has no event.
    write_lines(&source, ["XACK stream readers 2-1".to_owned()]);
    assert!(!stop(tool, &source, &target).contains("Scanning again"));
}

#[test]
fn changes_of_documents_and_filters_arrive() {
    let (source, target, directory) =
        (with_events(Start::ringfort(2)), [OURS.node()], CheckDirectory::new());
    write_lines(&source, ["JSON.SET document $ [1]", "BF.ADD old a"].map(String::from));
    let library = "#!lua name=own\nredis.register_function('own', function() return 1 end)";
    target[0].connect().call(&["FUNCTION", "LOAD", library]);
    let mut tool = follow(&directory, &source[0], &target[0]);
    let lines = ["JSON.ARRAPPEND document $ 2", "BF.ADD old b", "CF.ADD new a"];
    write_lines(&source, lines.map(String::from));
    tool.signal(libc::SIGINT);
    assert!(tool.wait().success(), "{}", tool.log());
    assert_eq!(digest(&target[0]), digest(&source[0]));
    // The second scan has kept the target's library.
    assert_eq!(target[0].connect().run("FUNCTION DELETE own"), Reply::ok());
    run(&format!("import {} {} --verify", source[0].address(), target[0].address())).is(0, &[]);
}

#[test]
fn a_flush_or_swap_has_no_events_but_arrives() {
    for line in ["FLUSHDB", "SWAPDB 0 1"] {
        let (source, target, directory) =
            (with_events(Start::redis()), [OURS.node()], CheckDirectory::new());
        write_strings(&source, 100);
        let tool = follow(&directory, &source[0], &target[0]);
        write_lines(&source, [line, "SET after 1"].map(String::from));
        assert!(stop(tool, &source, &target).contains("flushed or swapped"));
    }
}

#[test]
fn changes_during_a_disconnect_or_between_two_runs_arrive() {
    let (source, target, directory) =
        (with_events(Start::redis()), [OURS.node()], CheckDirectory::new());
    write_strings(&source, 100);
    let mut tool = follow(&directory, &source[0], &target[0]);
    tool.signal(libc::SIGSTOP);
    write_lines(
        &source,
        ["CLIENT KILL TYPE pubsub", "DEL key:1", "SET key:2 changed"].map(String::from),
    );
    tool.signal(libc::SIGCONT);
    eventually("the deletion arrives", || (keys_len(&target[0]) == 99).then_some(()));
    await_line(&mut tool, "Reconnecting");
    tool.signal(libc::SIGKILL);
    tool.wait();
    write_lines(&source, ["DEL key:3", "SET key:4 changed"].map(String::from));
    stop(follow(&directory, &source[0], &target[0]), &source, &target);
}

#[test]
fn a_source_without_events_is_refused_or_scanned_again() {
    let (target, directory) = ([OURS.node()], CheckDirectory::new());
    let open = Server::Redis.node();
    run(&format!("import {} {} --follow", open.address(), target[0].address()))
        .is(1, &["needs 'notify-keyspace-events EA'"]);

    let source = [hosted(Start::redis(), &[])];
    let tool = follow(&directory, &source[0], &target[0]);
    write_strings(&source, 10);
    assert!(stop(tool, &source, &target).contains("changed without keyspace events"));
}

#[test]
fn a_cluster_is_followed_through_a_failover() {
    let (source, target) =
        (cluster(&[Server::Redis; 2], &[(Server::Redis, 0)]), cluster(&[OURS; 3], &[]));
    source.iter().for_each(|node| config_set(node, "notify-keyspace-events", "EA"));
    write_strings(&source, 500);
    let directory = CheckDirectory::new();
    let mut tool = follow(&directory, &source[0], &target[0]);
    wait_until_caught_up(&source[0], &source[2]);
    fail_over_to(&source[2]);
    assert_eq!(source[2].connect().run("SET {b}after 1"), Reply::ok());
    eventually("the scan has been repeated", || {
        assert!(tool.is_running(), "{}", tool.log());
        (tool.log().matches(FOLLOWING).count() >= 2).then_some(())
    });
    assert_eq!(source[2].connect().run("SET {b}last 1"), Reply::ok());
    stop(tool, &source, &target);
}

#[test]
fn a_stop_during_the_first_scan_is_a_failure() {
    let (source, target, directory) =
        (with_events(Start::redis()), OURS.node(), CheckDirectory::new());
    write_strings(&source, 10_000);
    let mut tool = spawn_in(
        &directory,
        &format!("import {} {} --follow --rate 50", source[0].address(), target.address()),
    );
    await_keys(&target, 1);
    tool.signal(libc::SIGTERM);
    assert!(
        tool.wait().code() == Some(1) && tool.log().contains("before the target was complete"),
        "{}",
        tool.log()
    );
}

/// Regression: a stop during a later scan lets that scan finish.
#[test]
fn a_stop_during_a_later_scan_completes_the_target() {
    let source = with_events(Start::redis());
    let target = [OURS.node()];
    let directory = CheckDirectory::new();
    write_strings(&source, 200);
    let line =
        format!("import {} {} --follow --rate 100", source[0].address(), target[0].address());
    let mut tool = spawn_in(&directory, &line);
    await_line(&mut tool, FOLLOWING);
    source[0].connect().run("SWAPDB 0 1");
    await_line(&mut tool, "Scanning again");
    stop(tool, &source, &target);
}

/// Regression: the delivery count of a pending entry that is read again arrives.
#[test]
fn a_second_delivery_of_a_pending_entry_arrives() {
    let source = with_events(Start::ringfort(1));
    let target = [OURS.node()];
    let directory = CheckDirectory::new();
    write_every_type(&source);
    let tool = follow(&directory, &source[0], &target[0]);
    write_lines(&source, ["XREADGROUP GROUP readers me STREAMS stream 0".to_owned()]);
    stop(tool, &source, &target);
}

/// Regression: a write arrives although a source that hides its setting sends no events of its class.
#[test]
fn a_class_of_events_that_is_turned_off_causes_a_last_scan() {
    let source = [hosted(Start::redis().option("--notify-keyspace-events", "Eg$"), &[])];
    let target = [OURS.node()];
    let directory = CheckDirectory::new();
    let tool = follow(&directory, &source[0], &target[0]);
    // The event of the string seems to explain both changes.
    run_all(
        &mut source[0].connect(),
        &["EVAL \"redis.call('set', 'a', 1) redis.call('hset', 'b', 1, 1) return 1\" 0"],
    );
    assert!(stop(tool, &source, &target).contains("Scanning again"));
}

#[test]
fn a_second_signal_ends_an_import_that_cannot_finish() {
    let source = with_events(Start::redis());
    let (target, directory) = (OURS.node(), CheckDirectory::new());
    let mut tool = follow(&directory, &source[0], &target);
    let _stopped = Stopped::stop(&target);
    write_strings(&source, 10);
    // Signals that are sent in quick succession may arrive as one.
    eventually("the import ends", || {
        tool.signal(libc::SIGINT);
        (!tool.is_running()).then_some(())
    });
    assert_eq!(tool.wait().signal(), Some(libc::SIGINT), "{}", tool.log());
}
