//! Data larger than memory. With `RINGFORT_EAGER_TIER` set, the nodes of all other tests get a tier
//! that takes every value at once.

mod commands;
mod disk;
mod disk_errors;
mod hot_values;
mod limits;
mod transfers;

use std::path::PathBuf;
use std::sync::LazyLock;

use crate::common::replication::number;
use crate::common::{Client, Node, Random, Reply, Start, eventually};

const MB: u64 = 1 << 20;

/// The limit of [`limited`] nodes.
const MAXMEMORY: u64 = 12 * MB;

/// Adds a tier with segments of 256 KiB. Its directory is on a disk, unlike `/tmp` on some systems.
fn with_tier(start: Start, size: &str) -> Start {
    start
        .option("--tier-dir", env!("CARGO_TARGET_TMPDIR"))
        .option("--tier-size", size)
        .option("--tier-max-value-size", "64kb")
        .option("--repl-diskless-sync-delay", "0")
}

fn limited(workers: usize) -> Start {
    with_tier(Start::ringfort(workers), "256mb").option("--maxmemory", &MAXMEMORY.to_string())
}

/// Returns a node whose values all move to the disk at once.
fn eager(workers: usize) -> Start {
    with_tier(Start::ringfort(workers), "256mb")
        .option("--tier-eager", "yes")
        .option("--tier-min-value-size", "0")
}

fn wait_until_cold(node: &Node, keys: i64) {
    eventually("the values are cold", || (number(node, "tier_keys") == keys).then_some(()));
}

/// Returns bytes that do not compress, and that differ for each number below 65,536.
fn value(number: u64, bytes: usize) -> Vec<u8> {
    static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| Random::new(1).bytes(2 << 16));
    POOL[number as usize..][..bytes].to_vec()
}

/// Sends one command for each of `numbers` in pipelines, and returns the replies.
fn for_each_key(
    client: &mut Client,
    numbers: std::ops::Range<u64>,
    command: impl Fn(u64, Vec<u8>) -> Vec<Vec<u8>>,
) -> Vec<Reply> {
    let numbers: Vec<u64> = numbers.collect();
    let with_key = |number: &u64| command(*number, format!("key:{number}").into_bytes());
    let batches = numbers.chunks(50).map(|batch| batch.iter().map(with_key).collect::<Vec<_>>());
    batches.flat_map(|commands| client.pipeline(&commands)).collect()
}

fn set_all(client: &mut Client, numbers: std::ops::Range<u64>, bytes: usize) -> Vec<Reply> {
    for_each_key(client, numbers, |number, key| vec![b"SET".to_vec(), key, value(number, bytes)])
}

fn fill(node: &Node, count: u64, bytes: usize) {
    let replies = set_all(&mut node.connect(), 0..count, bytes);
    assert_eq!(replies.iter().find(|reply| **reply != Reply::ok()), None);
}

/// Stores `count` sets of one member with 60 KB. Intersecting 50 of them is a long command.
fn fill_with_sets(node: &Node, count: u64) {
    let add = |number, key| vec![b"SADD".to_vec(), key, value(number, 60_000)];
    let replies = for_each_key(&mut node.connect(), 0..count, add);
    assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
}

fn key_names(numbers: impl Iterator<Item = u64>) -> String {
    numbers.map(|number| format!(" key:{number}")).collect()
}

fn assert_filled(node: &Node, count: u64, bytes: usize) {
    let replies = for_each_key(&mut node.connect(), 0..count, |_, key| vec![b"GET".to_vec(), key]);
    for (number, reply) in (0..).zip(replies) {
        assert!(reply == Reply::bulk(value(number, bytes)), "key:{number} is {reply:.60}");
    }
}

/// Allows for the tier's buffers and for a load, whose batches for other workers exist twice for a time.
fn assert_within_memory(node: &Node) {
    let peak_bytes = number(node, "used_memory_peak") as u64;
    assert!(peak_bytes <= MAXMEMORY + 24 * MB, "a peak of {peak_bytes} bytes");
}

/// Returns a path to the tier's file, which has no name.
fn file_of(node: &Node) -> PathBuf {
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap();
    let is_tier = |path: &PathBuf| {
        let size = std::fs::metadata(path).map(|it| it.len() as i64);
        size.is_ok_and(|bytes| bytes == number(node, "tier_size_bytes"))
    };
    descriptors.map(|entry| entry.unwrap().path()).find(is_tier).expect("the tier is open")
}
