//! A stored replication offset is trusted only while the data matches the replication stream at
//! that offset. Editing a file or writing to a replica invalidates it.

use std::fs;
use std::path::Path;

use crate::common::append_only::{
    LOAD_FUNCTION, aof_directory, assert_survives_a_kill, files, last_file, rewrite, run_all,
    wait_for_rewrite,
};
use crate::common::client::{frame, words};
use crate::common::replication::{
    Server, assert_same_data, config_set, follow, number, promote, replica_of, syncs,
};
use crate::common::{Node, Start, eventually};

fn durable(workers: usize) -> Start {
    Server::Ours(workers).start().option("--appendonly", "yes").in_memory()
}

fn stop(node: &mut Node) {
    node.signal(15);
    assert!(node.wait().success());
}

fn replace(path: &Path, old: &[u8], new: &[u8]) {
    let mut bytes = fs::read(path).unwrap();
    let at = bytes.windows(old.len()).position(|found| found == old).expect("the bytes to replace");
    bytes.splice(at..at + old.len(), new.iter().copied());
    fs::write(path, bytes).unwrap();
}

/// Stops the primary, calls `edit` to change its files, and starts it again. Returns true if the
/// replica then needed a full sync.
#[track_caller]
fn restart(primary: &mut Node, replica: &Node, edit: impl FnOnce(&Node)) -> bool {
    assert_same_data(&[primary, replica]);
    stop(primary);
    edit(primary);
    primary.start_again();
    let is_full = eventually("the replica reconnects", || {
        let syncs = syncs(primary);
        (syncs.full + syncs.partial > 0).then_some(syncs.full > 0)
    });
    if is_full {
        assert_same_data(&[primary, replica]);
    }
    is_full
}

/// Regression: after any edit of the AOF, replicas must get the edited data.
#[test]
fn an_edited_aof_causes_a_full_sync() {
    for (workers, preamble, checksum) in [(1, "yes", "no"), (4, "no", "yes")] {
        let start = durable(workers).option("--aof-use-rdb-preamble", preamble);
        let mut primary = start.option("--rdbchecksum", checksum).node();
        let replica = replica_of(&primary, Server::Ours(1));
        run_all(&mut primary.connect(), &["SET key first", "FLUSHALL"]);
        let undo = |node: &Node| replace(&last_file(node), &frame(&["FLUSHALL"]), b"");
        assert!(restart(&mut primary, &replica, undo));
        assert_eq!(replica.connect().run("GET key").text(), "first");
        // The length stays the same.
        assert!(restart(&mut primary, &replica, |it| replace(&last_file(it), b"first", b"other")));

        assert_eq!(rewrite(&mut primary.connect()), "ok");
        run_all(&mut primary.connect(), &["SET later value"]);
        assert!(!restart(&mut primary, &replica, |_| ()), "unchanged files resume");
        // Shutdown must not certify an edit that was made while the node was running.
        replace(&files(&aof_directory(&primary))[0], b"other", b"third");
        assert!(restart(&mut primary, &replica, |_| ()));
        assert_eq!(replica.connect().run("GET key").text(), "third");
    }
}

/// Regression: the replication offset stored in an AOF is valid only if every file of the manifest
/// is unchanged, not only the last one.
#[test]
fn a_restored_base_or_a_dropped_increment_causes_a_full_sync() {
    let mut primary = durable(2).node();
    let replica = replica_of(&primary, Server::Ours(1));
    let base = |node: &Node| files(&aof_directory(node)).remove(0);
    let mut client = primary.connect();
    run_all(&mut client, &["SET key old"]);
    assert_eq!(rewrite(&mut client), "ok");
    let backup = fs::read(base(&primary)).unwrap();
    run_all(&mut client, &["SET key new"]);
    assert_eq!(rewrite(&mut client), "ok");
    assert!(restart(&mut primary, &replica, |node| fs::write(base(node), backup).unwrap()));

    // A failed rewrite leaves an extra incremental file.
    fs::create_dir(aof_directory(&primary).join("appendonly.aof.4.base.rdb")).unwrap();
    run_all(&mut primary.connect(), &["SET dropped value"]);
    assert_eq!(rewrite(&mut primary.connect()), "err");
    run_all(&mut primary.connect(), &["SET kept value"]);
    assert!(!restart(&mut primary, &replica, |_| ()), "unchanged files resume");
    let line = b"file appendonly.aof.3.incr.aof seq 3 type i\n";
    let drop_line =
        |node: &Node| replace(&aof_directory(node).join("appendonly.aof.manifest"), line, b"");
    assert!(restart(&mut primary, &replica, drop_line));
}

/// Regression: an RDB without a checksum may have been edited, so its replication offset must be
/// ignored.
#[test]
fn an_rdb_without_a_checksum_causes_a_full_sync() {
    let start = Server::Ours(1).start().option("--rdbchecksum", "no");
    let mut primary = start.option("--save", "3600 1").node();
    let replica = replica_of(&primary, Server::Ours(1));
    run_all(&mut primary.connect(), &["SET key first"]);
    let edit = |node: &Node| replace(&node.directory().join("dump.rdb"), b"first", b"other");
    assert!(restart(&mut primary, &replica, edit));
}

fn writable_replica(primary: &Node, workers: usize) -> Node {
    let replica = durable(workers).option("--replica-read-only", "no").node();
    follow(&replica, primary);
    assert_same_data(&[primary, &replica]);
    wait_for_rewrite(&mut replica.connect());
    replica
}

/// Regression: writes that clients made directly on a writable replica must, after its promotion,
/// be in its AOF and reach its replicas.
#[test]
fn a_promoted_writable_replica_keeps_its_own_writes() {
    let primary = Server::Ours(1).node();
    run_all(&mut primary.connect(), &["SET count 1"]);
    let ways: [(usize, &[&str]); 5] = [
        (1, &["SET count 100"]),
        (4, &["SET count 100", "CONFIG SET replica-read-only yes"]),
        (4, &["MULTI", "INCR count", "EXEC"]),
        (4, &["EVAL \"redis.call('DEL', 'count')\" 0"]),
        (1, &["FLUSHALL", LOAD_FUNCTION]),
    ];
    for (workers, writes) in ways {
        let mut replica = writable_replica(&primary, workers);
        let sibling = replica_of(&primary, Server::Ours(1));
        run_all(&mut replica.connect(), writes);
        promote(&replica);
        run_all(&mut replica.connect(), &["INCR count"]);
        follow(&sibling, &replica);
        assert_same_data(&[&replica, &sibling]);
        assert_survives_a_kill(&mut replica);
    }
}

/// Regression: a clean shutdown keeps the writes that clients made on a writable replica.
#[test]
fn a_writable_replica_stores_its_own_writes_at_shutdown() {
    let primary = Server::Ours(1).node();
    let mut replica = writable_replica(&primary, 4);
    run_all(&mut replica.connect(), &["SET local value"]);
    replica.signal(libc::SIGTERM);
    assert!(replica.wait().success());
    replica.start_again();
    assert_eq!(replica.connect().run("GET local").text(), "value");
}

/// Regression: a writable replica stores its clients' writes without a shutdown or a command.
#[test]
fn a_writable_replica_stores_its_own_writes_in_the_background() {
    let primary = Server::Ours(1).node();
    let mut replica = writable_replica(&primary, 4);
    let before = number(&replica, "aof_rewrites");
    run_all(&mut replica.connect(), &["SET local value"]);
    eventually("a rewrite starts", || (number(&replica, "aof_rewrites") > before).then_some(()));
    assert_eq!(wait_for_rewrite(&mut replica.connect()), "ok");
    replica.signal(libc::SIGKILL);
    replica.wait();
    replica.start_again();
    assert_eq!(replica.connect().run("GET local").text(), "value");
}

/// Regression: with `appendfsync always`, a write that a writable replica has acknowledged survives
/// its crash.
#[test]
fn a_writable_replica_stores_its_own_write_before_the_reply() {
    for line in ["SET local value", "EVAL \"redis.call('SET','local','value')\" 0"] {
        let primary = Server::Ours(1).node();
        let mut replica = writable_replica(&primary, 4);
        config_set(&replica, "appendfsync", "always");
        config_set(&replica, "auto-aof-rewrite-percentage", "0");
        run_all(&mut replica.connect(), &[line]);
        replica.signal(libc::SIGKILL);
        replica.wait();
        replica.start_again();
        assert_eq!(replica.connect().run("GET local").text(), "value");
    }
}

#[test]
fn a_writable_replica_warns_that_a_crash_can_lose_its_own_writes() {
    let primary = Server::Ours(1).node();
    let mut replica = writable_replica(&primary, 4);
    config_set(&replica, "auto-aof-rewrite-percentage", "0");
    let warning = "A client has written to this replica";
    assert!(!replica.log().contains(warning));
    run_all(&mut replica.connect(), &["SET local value"]);
    assert!(replica.wait_for_log(warning));
}

#[test]
fn writes_wait_while_a_promotion_stores_the_earlier_ones() {
    let primary = Server::Ours(1).node();
    let mut replica = writable_replica(&primary, 4);
    let (mut promoter, mut writer) = (replica.connect(), replica.connect());
    run_all(&mut writer, &["SET count 100", "CONFIG SET rdb-key-save-delay 100000000"]);
    promoter.send_command(&words("REPLICAOF NO ONE"));
    assert!(replica.wait_for_log("Starting the new AOF file appendonly.aof.3"));
    writer.send_command(&words("INCR count"));
    assert_eq!(replica.connect().run("GET count").text(), "100");
    config_set(&replica, "rdb-key-save-delay", "0");
    assert_eq!(writer.read().integer(), 101);
    assert!(!promoter.read().is_error());
    assert_survives_a_kill(&mut replica);
}

#[test]
fn a_writable_replica_that_was_only_read_is_promoted_without_a_rewrite_or_a_full_sync() {
    let primary = Server::Ours(1).node();
    let replica = writable_replica(&primary, 2);
    run_all(&mut primary.connect(), &["SET key value", "WAIT 1 0"]);
    run_all(&mut replica.connect(), &["GET key", "EVAL \"return redis.call('GET', 'key')\" 0"]);
    promote(&replica);
    assert_eq!(number(&replica, "aof_rewrites"), 0);
    assert_eq!(replica.info("master_replid2"), primary.info("master_replid"));
}
