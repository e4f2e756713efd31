//! The command line of `ringfort check`, and files of unknown type.

use std::process::Command;

use crate::common::check::{CheckDirectory, fixture};
use crate::common::node::{Process, ringfort_binary};
use crate::common::ports::free_port;

#[test]
fn invalid_arguments_are_reported() {
    let desk = CheckDirectory::new();
    desk.ours("ringfort", &["check", "--help"], "")
        .is(0, &["Usage: ringfort check", "Exit status"]);
    desk.ours("ringfort", &["--help"], "").is(0, &["ringfort check FILE"]);
    for (arguments, told) in [
        (&["check"][..], "No file specified"),
        (&["check", "--fixx", "a"], "Unknown option '--fixx'"),
        (&["check", "a", "b"], "Only one file can be checked at a time"),
        (&["check", "--truncate-to-timestamp", "noon", "a"], "Invalid timestamp"),
        (&["check", "--fix", "--truncate-to-timestamp", "5", "a"], "mutually exclusive"),
    ] {
        desk.ours("ringfort", arguments, "").is(1, &[told, "Usage: ringfort check"]);
    }
    desk.ours("redis-check-rdb", &["--fix", "a"], "").is(1, &["Usage: redis-check-rdb"]);
    desk.ours("redis-check-aof", &[], "").is(1, &["Usage: redis-check-aof"]);
    desk.ours("redis-check-aof", &["gone"], "").is(1, &["Cannot open file gone: No such file"]);
}

#[test]
fn uncheckable_paths_fail_with_a_reason() {
    let desk = CheckDirectory::new();
    desk.run(Command::new("mkfifo").arg("pipe"), "").is(0, &[]);
    for (name, told) in
        [("gone", "gone: No such file"), (".", "has no manifest"), ("pipe", "not a regular file")]
    {
        desk.ours("ringfort", &["check", name], "").is(1, &[told]);
    }
    desk.check("letter", "Dear Sir\n").is(1, &["unknown file type"]);
    desk.check("nothing", "").is(1, &["the file is empty"]);
}

#[test]
fn type_of_an_empty_file_is_inferred_from_its_name() {
    let desk = CheckDirectory::new();
    desk.check("dump.rdb.1", "").is(1, &["a snapshot", "RDB truncated"]);
    desk.check("appendonly.aof", "").is(0, &["an append-only file"]);
    desk.check("appendonly.aof.manifest", "").is(1, &["empty AOF manifest"]);
    desk.check("users.acl", "").is(0, &["an ACL file"]);
}

#[test]
fn a_configuration_that_is_called_check_still_starts_a_node() {
    let desk = CheckDirectory::new();
    desk.put("check", "port 0\nunixsocket socket\nshards 1\nsave ''\nbind 127.0.0.1\n");
    for options in [&[][..], &["--port", &free_port().to_string()]] {
        let mut command = Command::new(ringfort_binary());
        command.current_dir(desk.path(".")).arg("check").args(options);
        let mut node = Process::spawn(command);
        assert!(node.wait_for_log("Configuration loaded"), "{}", node.log());
    }
    desk.ours("ringfort", &["check", "check"], "").is(0, &["unixsocket socket"]);
}

#[test]
fn exit_status_is_correct_when_stdout_is_closed() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(ringfort_binary());
    command.arg("check").arg(fixture("released/35cfc23/redis10.rdb"));
    assert_eq!(command.stdout(writer).status().unwrap().code(), Some(0));
}
