//! Loading a big key needs the memory of its value and of bounded buffers, not twice its size.

use std::fs;

use super::types::{HASH, STRING, TYPES, ValueType};
use crate::common::append_only::{kill, rewrite};
use crate::common::replication::{Server, follow, wait_for_link};
use crate::common::{Node, Reply, Start};

const ELEMENTS: usize = 32_000;
const ELEMENT_BYTES: usize = 2000;
const VALUE_BYTES: usize = ELEMENTS * ELEMENT_BYTES;

/// The most that RSS may grow while one big key is loaded. It covers the value, the overhead of its
/// data structure and of the allocator, and the input buffers.
const PEAK_BYTES_MAX: u64 = VALUE_BYTES as u64 * 3 / 2;

/// Fills the key `big` with about 64 MB, and returns the reply to its length command.
fn fill(key: &ValueType, node: &Node) -> Reply {
    key.fill(&mut node.connect(), &["big".to_owned()], ELEMENTS, ELEMENT_BYTES);
    key.length_of(node, "big")
}

/// Asserts that the big key's length command replies `length`, and that the node's peak RSS grew by
/// nearly the value's size at least, but by less than `PEAK_BYTES_MAX`. The baseline is `empty_bytes`,
/// the peak of an empty node.
#[track_caller]
fn assert_loaded(key: &ValueType, node: &Node, length: &Reply, empty_bytes: u64) {
    assert_eq!(key.length_of(node, "big"), *length);
    let bytes = peak_resident_bytes(node) - empty_bytes;
    assert!(bytes > VALUE_BYTES as u64 * 9 / 10, "{}: only {bytes} bytes", key.add);
    assert!(bytes < PEAK_BYTES_MAX, "{}: {bytes} bytes for {VALUE_BYTES}", key.add);
}

fn check_restart(key: &ValueType, start: Start, save: impl FnOnce(&Node)) {
    let mut node = start.node();
    let empty_bytes = peak_resident_bytes(&node);
    let length = fill(key, &node);
    save(&node);
    kill(&mut node);
    node.start_again();
    assert_loaded(key, &node, &length, empty_bytes);
}

fn peak_resident_bytes(node: &Node) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}

/// Configures a node without RDB compression, which would take most of the time of an unoptimized
/// build.
fn uncompressed(workers: usize) -> Start {
    Server::Ours(workers).start().option("--rdbcompression", "no")
}

fn save(node: &Node) {
    assert_eq!(node.connect().run("SAVE"), Reply::ok());
}

/// Regression: a node that holds one big key of any type restarts in about the memory it ran in.
#[test]
fn a_big_key_is_loaded_from_an_rdb_without_a_second_copy() {
    // These types do not grow with the size of their elements.
    for key in TYPES.iter().filter(|key| !["tdigest", "timeseries"].contains(&key.category)) {
        check_restart(key, uncompressed(1), save);
    }
    for key in [STRING, HASH] {
        check_restart(&key, uncompressed(4), save);
    }
}

#[test]
fn a_big_key_is_loaded_from_an_aof_base_without_a_second_copy() {
    let start = uncompressed(4).option("--appendonly", "yes");
    check_restart(&HASH, start.option("--auto-aof-rewrite-percentage", "0"), |node| {
        assert_eq!(rewrite(&mut node.connect()), "ok");
    });
}

#[test]
fn a_big_key_is_loaded_in_a_full_sync_without_a_second_copy() {
    for key in [STRING, HASH] {
        let primary = uncompressed(1).node();
        let length = fill(&key, &primary);
        for (workers, how) in [(1, "disabled"), (4, "disabled"), (1, "swapdb"), (4, "swapdb")] {
            let replica = uncompressed(workers).option("--repl-diskless-load", how).node();
            let empty_bytes = peak_resident_bytes(&replica);
            follow(&replica, &primary);
            wait_for_link(&replica);
            assert_loaded(&key, &replica, &length, empty_bytes);
        }
    }
}
