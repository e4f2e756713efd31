//! Helpers to start and kill nodes with an AOF, and to inspect their files.

use std::fs;
use std::path::{Path, PathBuf};

use super::client::Client;
use super::node::{Node, Start, eventually, info_field};
use super::replication::digest;

/// Configures a node with two workers, an AOF and the given `appendfsync` policy.
pub fn appending(appendfsync: &str) -> Start {
    Start::ringfort(2).option("--appendonly", "yes").option("--appendfsync", appendfsync)
}

/// Kills the node with SIGKILL and waits for it to exit.
pub fn kill(node: &mut Node) {
    node.signal(9);
    node.wait();
}

pub fn aof_directory(node: &Node) -> PathBuf {
    node.directory().join("appendonlydir")
}

/// Returns the base and incremental files of an AOF directory, in manifest order.
pub fn files(aof_directory: &Path) -> Vec<PathBuf> {
    let manifest =
        fs::read_to_string(aof_directory.join("appendonly.aof.manifest")).expect("a manifest");
    let lines = manifest.lines().filter(|line| !line.ends_with("type h"));
    lines.map(|line| aof_directory.join(line.split(' ').nth(1).expect("a name"))).collect()
}

/// Returns the last incremental file, which the node appends to.
pub fn last_file(node: &Node) -> PathBuf {
    files(&aof_directory(node)).pop().expect("an incremental file")
}

/// Kills and restarts the node, and asserts that its data is unchanged.
#[track_caller]
pub fn assert_survives_a_kill(node: &mut Node) {
    let before = digest(node);
    kill(node);
    node.start_again();
    assert_eq!(digest(node), before, "{}", node.log());
}

/// Runs BGREWRITEAOF to completion and returns its status, `ok` or `err`.
pub fn rewrite(client: &mut Client) -> String {
    assert!(!client.run("BGREWRITEAOF").is_error());
    wait_for_rewrite(client)
}

pub fn wait_for_rewrite(client: &mut Client) -> String {
    eventually("the rewrite ends", || {
        let info = client.run("INFO persistence").text();
        let is_done = ["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"];
        is_done.iter().all(|line| info.contains(line)).then_some(())
    });
    info_field(client, "aof_last_bgrewrite_status")
}

pub fn wait_for_info(node: &Node, field: &str, value: &str) {
    eventually(&format!("{field} is {value}"), || (node.info(field) == value).then_some(()));
}

/// Runs each line as a command and panics on an error reply.
#[track_caller]
pub fn run_all(client: &mut Client, lines: &[&str]) {
    for line in lines {
        let reply = client.run(line);
        assert!(!reply.is_error(), "{line}: {reply}");
    }
}

pub const LOAD_FUNCTION: &str = r##"FUNCTION LOAD "#!lua name=counting\nredis.register_function('count', function(keys) return redis.call('INCR', keys[1]) end)""##;
