//! Only one process at a time writes an AOF.

use std::fs;

use crate::common::append_only::{
    aof_directory, appending, assert_survives_a_kill, kill, last_file, rewrite, run_all,
    wait_for_rewrite,
};
use crate::common::check::CheckDirectory;
use crate::common::{Node, Reply, Start};

const LOCKED: &str = "locked by another process";

#[track_caller]
fn assert_startup_is_refused_in(node: &Node) {
    let (status, log) = appending("no").in_directory_of(node).refused();
    assert!(!status.success() && log.contains(LOCKED), "{log}");
}

/// Regression: a second node does not start on an AOF, whether its owner created or loaded it.
#[test]
fn a_second_node_starts_only_after_the_first_has_shut_down() {
    let mut owner = appending("no").in_memory().node();
    run_all(&mut owner.connect(), &["SET key value"]);
    assert_startup_is_refused_in(&owner);
    assert_survives_a_kill(&mut owner);
    assert_startup_is_refused_in(&owner);

    let mut client = owner.connect();
    client.send_command(&["SHUTDOWN"]);
    client.read_to_close();
    let successor = appending("no").in_directory_of(&owner).node();
    assert_eq!(successor.connect().run("GET key").text(), "value");
    assert!(owner.wait().success());
}

#[test]
fn nodes_with_different_file_names_share_a_directory() {
    let first = appending("no").in_memory().node();
    let second = appending("no").option("--appendfilename", "other.aof");
    let second = second.in_directory_of(&first).node();
    for node in [&first, &second] {
        assert_eq!(rewrite(&mut node.connect()), "ok");
    }
}

/// Regression: a running node neither replaces another's AOF nor cleans up after its rewrite.
#[test]
fn a_running_node_does_not_write_the_aof_of_another() {
    let mut owner = appending("no").in_memory().node();
    let journal = aof_directory(&owner).join("temp-appendonly.aof.rewrite");
    fs::write(&journal, "").unwrap();
    let mut other = Start::ringfort(4).in_directory_of(&owner).node();
    let mut client = other.connect();
    assert!(client.run("CONFIG SET appendonly yes").is_error());
    assert!(other.wait_for_log(LOCKED));
    assert_eq!(rewrite(&mut client), "err");
    assert!(journal.exists());

    kill(&mut owner);
    run_all(&mut client, &["CONFIG SET appendonly yes"]);
    assert_eq!(wait_for_rewrite(&mut client), "ok");
    assert_startup_is_refused_in(&owner);
}

/// Regression: CONFIG SET dir does not enter another node's AOF. The old directory stays locked
/// while the node still appends to a file there.
#[test]
fn the_lock_follows_config_set_dir() {
    let mut owner = appending("no").in_memory().node();
    let mover = appending("no").option("--enable-protected-configs", "yes").in_memory().node();
    let mut client = mover.connect();
    let change = format!("CONFIG SET dir {}", owner.directory().display());
    assert!(client.run(&change).error().contains(LOCKED));
    kill(&mut owner);
    assert_eq!(client.run(&change), Reply::ok());
    assert_startup_is_refused_in(&mover);
    assert_eq!(rewrite(&mut client), "ok");
    assert_startup_is_refused_in(&owner);
    appending("no").in_directory_of(&mover).node();
}

/// Regression: a repair does not truncate the AOF of a running node.
#[test]
fn a_repair_is_refused_while_the_node_runs() {
    let mut node = appending("no").in_memory().node();
    let (desk, path) = (CheckDirectory::new(), last_file(&node));
    fs::write(&path, "*1\r\n$4\r\nPI").unwrap();
    let fix = || desk.ours("ringfort", &["check", "--fix", path.to_str().unwrap()], "y\n");
    fix().is(1, &[LOCKED]);
    kill(&mut node);
    fix().is(0, &["Successfully truncated"]);
}
