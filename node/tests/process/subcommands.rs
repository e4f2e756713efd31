//! The first word of the command line: a subcommand, a mistyped one, or a configuration file.

use std::fs;
use std::process::Command;

use crate::common::node::{TemporaryDirectory, ringfort_binary};

/// Runs the program in a directory with `files`, and returns its success and all its output.
fn run(line: &str, files: &[(&str, &str)]) -> (bool, String) {
    let directory = TemporaryDirectory::new();
    for (name, text) in files {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let mut command = Command::new(ringfort_binary());
    let output = command.args(line.split(' ')).current_dir(directory.path()).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn help_and_version_equal_their_options() {
    for (words, options) in [
        ("help", "--help"),
        ("help sentinel", "--help"),
        ("sentinel --help", "--help"),
        ("help check", "check --help"),
        ("help cluster add", "cluster add --help"),
        ("version", "--version"),
    ] {
        let expected = run(options, &[]);
        assert!(expected.0, "{options}: {}", expected.1);
        assert_eq!(run(words, &[]), expected, "{words}");
    }
}

#[test]
fn every_listed_subcommand_has_help() {
    let (is_success, message) = run("start", &[]);
    assert!(!is_success && !message.contains("FATAL"), "{message}");
    let list = message.split_once("are: ").unwrap().1.split_once('.').unwrap().0;
    for name in list.split(", ") {
        let (is_success, help) = run(&format!("help {name}"), &[]);
        assert!(is_success && help.contains("Usage: ringfort"), "{name}: {help}");
    }
}

#[test]
fn the_sentinel_subcommand_reads_its_file_as_a_sentinel() {
    let files = [("a.conf", "sentinel monitor main 127.0.0.1 1 0\n")];
    let expected = run("a.conf --sentinel", &files);
    assert!(!expected.0 && expected.1.contains("Quorum must be"), "{}", expected.1);
    assert_eq!(run("sentinel a.conf", &files).1.lines().nth(4), expected.1.lines().nth(4));
}

#[test]
fn a_file_with_a_subcommands_name_is_a_configuration_file() {
    for name in ["help", "sentinel", "version", "clutser"] {
        let (is_success, message) = run(name, &[(name, "port none\n")]);
        assert!(!is_success && message.contains(">>> 'port none'"), "{name}: {message}");
    }
}
