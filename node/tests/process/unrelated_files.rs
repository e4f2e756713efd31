//! The node must not modify unrelated files that happen to have a name that it uses.

use std::fs;
use std::os::unix::fs::symlink;

use crate::common::append_only::kill;
use crate::common::{Client, Node, Start};

fn stop(node: &mut Node) {
    node.signal(15);
    assert!(node.wait().success());
}

/// Regression: a mistyped `pidfile` or `unixsocket` must not destroy the file that it names.
#[test]
fn a_pid_file_or_a_socket_does_not_replace_another_file() {
    let mut node =
        Start::ringfort(1).with_file("notes", b"keep").option("--pidfile", "notes").node();
    assert!(node.log().contains("does not hold a process ID"), "{}", node.log());
    stop(&mut node);
    let (_, log) =
        Start::ringfort(1).in_directory_of(&node).option("--unixsocket", "notes").refused();
    assert!(log.contains("the path exists and is not a socket"), "{log}");
    assert_eq!(fs::read(node.directory().join("notes")).unwrap(), b"keep");
}

/// Regression: a second start that failed deleted the PID file of the running node.
#[test]
fn a_second_start_leaves_the_pid_file_of_a_running_node() {
    let start = || Start::ringfort(1).option("--unixsocket", "socket").option("--pidfile", "pid");
    let node = start().node();
    let mut second =
        start().in_directory_of(&node).node_after_log_line("Failed opening Unix socket");
    assert!(!second.wait().success());
    let pid = fs::read_to_string(node.directory().join("pid")).unwrap();
    assert_eq!(pid.trim(), node.pid().to_string());
}

/// Regression: a second node must fail to start instead of taking the Unix socket of a running one.
/// A stale socket file from a killed node is replaced.
#[test]
fn only_a_stale_socket_is_replaced() {
    let start = || Start::ringfort(1).option("--unixsocket", "socket");
    let mut node = start().node();
    let path = node.directory().join("socket");
    let mut second =
        start().in_directory_of(&node).node_after_log_line("Failed opening Unix socket");
    assert!(!second.wait().success());
    assert!(!Client::connect_unix(&path).run("PING").is_error());
    kill(&mut node);
    node.start_again();
    assert!(!Client::connect_unix(&path).run("PING").is_error());
}

/// Regression: a node must not overwrite or delete an existing temporary file just because its name
/// has the node's PID. Containers that share a volume can have the same process ID.
#[test]
fn temporary_files_with_the_same_process_id_are_kept() {
    let mut node = Node::ringfort(1);
    let path = node.directory().join(format!("temp-{}-0.rdb", node.pid()));
    fs::write(&path, "keep").unwrap();
    assert!(!node.connect().run("SAVE").is_error());
    stop(&mut node);
    assert_eq!(fs::read(path).unwrap(), b"keep");
    node.start_again();
    assert!(node.log().contains("is a temporary file of another process"), "{}", node.log());
}

/// Regression: an inaccessible RDB must not be treated as missing. The node must not start empty
/// and overwrite it with its next save.
#[test]
fn an_inaccessible_snapshot_stops_startup() {
    let node = Node::ringfort(1);
    symlink("dump.rdb", node.directory().join("dump.rdb")).unwrap();
    let (_, log) = Start::ringfort(1).in_directory_of(&node).refused();
    assert!(log.contains("dump.rdb: Too many levels of symbolic links"), "{log}");
}
