//! The tier shares its file system with other files.

use std::os::unix::fs::MetadataExt;

use super::*;
use crate::common::check::CheckDirectory;

/// No disk has this much space.
const HUGE_SIZE: &str = "1000000gb";

fn allocated_bytes(node: &Node) -> u64 {
    std::fs::metadata(file_of(node)).unwrap().blocks() * 512
}

/// Regression: only a restart freed it.
#[test]
fn freed_space_returns_to_the_file_system() {
    let node = limited(4).node();
    for _ in 0..2 {
        fill(&node, 10_000, 4000);
        assert_filled(&node, 10_000, 4000);
        assert!(allocated_bytes(&node) > 25 * MB);
        assert_eq!(node.connect().run("FLUSHALL"), Reply::ok());
        eventually("the space is free", || (allocated_bytes(&node) < 2 * MB).then_some(()));
    }
}

#[test]
fn a_tier_is_limited_to_the_free_space() {
    let mut node = limited(1).option("--tier-size", HUGE_SIZE).node();
    assert!(node.wait_for_log("tier-size exceeds the"));
    assert!(number(&node, "tier_size_bytes") < 1_000_000 << 30);
    fill(&node, 6000, 4000);
    assert_filled(&node, 6000, 4000);
}

#[test]
fn check_warns_about_an_unsuitable_file_system() {
    let directory = CheckDirectory::new();
    let check = |text: &str| directory.check("node.conf", format!("port 0\nunixsocket s\n{text}"));
    check(&format!("tier-dir .\ntier-size {HUGE_SIZE}\n")).is(0, &["The tier is limited to"]);
    check("tier-dir /dev/shm\ntier-size 1mb\ntier-max-value-size 1kb\n").is(0, &["is in memory"]);
}

#[test]
fn a_tier_works_without_direct_io() {
    let start = eager(1).option("--tier-dir", "/dev/shm").option("--tier-size", "16mb");
    let mut node = start.node();
    assert!(node.wait_for_log("is in memory"));
    fill(&node, 200, 4000);
    wait_until_cold(&node, 200);
    assert_filled(&node, 200, 4000);
}

#[test]
fn several_nodes_can_share_a_tier_directory() {
    let nodes = [1000, 2000].map(|bytes| (eager(1).node(), bytes));
    for (node, bytes) in &nodes {
        fill(node, 100, *bytes);
        wait_until_cold(node, 100);
    }
    for (node, bytes) in &nodes {
        assert_filled(node, 100, *bytes);
    }
}
