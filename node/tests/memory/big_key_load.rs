//! Loading a big key needs the memory of its value and of bounded buffers, not twice its size.

use std::fs;

use crate::common::append_only::{kill, rewrite};
use crate::common::replication::{Server, follow, wait_for_link};
use crate::common::{Node, Random, Reply, Start};

const ELEMENTS: usize = 32_000;
const ELEMENT_BYTES: usize = 2000;
const VALUE_BYTES: usize = ELEMENTS * ELEMENT_BYTES;

/// The most that RSS may grow while one big key is loaded. It covers the value, the overhead of its
/// data structure and of the allocator, and the input buffers.
const PEAK_BYTES_MAX: u64 = VALUE_BYTES as u64 * 3 / 2;

/// One type of big test key: the command that adds an element to it, and the command that returns
/// its length.
struct BigKey {
    add: &'static str,
    length: &'static str,
}

const STRING: BigKey = BigKey { add: "APPEND big ELEMENT", length: "STRLEN big" };
const HASH: BigKey = BigKey { add: "HSET big NUMBER ELEMENT", length: "HLEN big" };
const JSON: BigKey = BigKey { add: "JSON.ARRAPPEND big $ QUOTED", length: "JSON.ARRLEN big $" };
const OTHER_KEYS: [BigKey; 5] = [
    BigKey { add: "RPUSH big ELEMENT", length: "LLEN big" },
    BigKey { add: "SADD big ELEMENT", length: "SCARD big" },
    BigKey { add: "ZADD big NUMBER ELEMENT", length: "ZCARD big" },
    BigKey { add: "HSETEX big EX 9999 FIELDS 1 NUMBER ELEMENT", length: "HLEN big" },
    BigKey { add: "XADD big * field ELEMENT", length: "XLEN big" },
];

impl BigKey {
    /// Fills the big test key on `node` with about 64 MB, and returns the reply to its length
    /// command, such as STRLEN or HLEN.
    fn fill(&self, node: &Node) -> Reply {
        let mut client = node.connect();
        // A prime number of random bytes, so that compression saves little.
        let noise = Random::new(43).bytes(100_003);
        for first in (0..ELEMENTS).step_by(500) {
            let command = |number: usize| {
                let from = number * ELEMENT_BYTES % (noise.len() - ELEMENT_BYTES);
                let word = |word: &str| match word {
                    "NUMBER" => number.to_string().into_bytes(),
                    "ELEMENT" => {
                        let unique = format!("{number:0100}");
                        [unique.as_bytes(), &noise[from..from + ELEMENT_BYTES - 100]].concat()
                    }
                    "QUOTED" => format!("\"{number:0width$}\"", width = ELEMENT_BYTES).into(),
                    word => word.into(),
                };
                self.add.split(' ').map(word).collect::<Vec<_>>()
            };
            let commands: Vec<_> = (first..first + 500).map(command).collect();
            assert!(!client.pipeline(&commands).iter().any(Reply::is_error), "{}", self.add);
        }
        client.run(self.length)
    }

    /// Asserts that the big key's length command replies `length`, and that the node's peak RSS
    /// grew by nearly the value's size at least, but by less than `PEAK_BYTES_MAX`. The baseline is
    /// `empty_bytes`, the peak of an empty node.
    #[track_caller]
    fn assert_loaded(&self, node: &Node, length: &Reply, empty_bytes: u64) {
        assert_eq!(node.connect().run(self.length), *length);
        let bytes = peak_resident_bytes(node) - empty_bytes;
        assert!(bytes > VALUE_BYTES as u64 * 9 / 10, "{}: only {bytes} bytes", self.add);
        assert!(bytes < PEAK_BYTES_MAX, "{}: {bytes} bytes for {VALUE_BYTES}", self.add);
    }

    fn check_restart(&self, start: Start, save: impl FnOnce(&Node)) {
        self.check_restart_after(start, |node| self.fill(node), save);
    }

    fn check_restart_after(
        &self,
        start: Start,
        fill: impl FnOnce(&Node) -> Reply,
        save: impl FnOnce(&Node),
    ) {
        let mut node = start.node();
        let empty_bytes = peak_resident_bytes(&node);
        let length = fill(&node);
        save(&node);
        kill(&mut node);
        node.start_again();
        self.assert_loaded(&node, &length, empty_bytes);
    }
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
    for key in OTHER_KEYS {
        key.check_restart(uncompressed(1), save);
    }
    for key in [STRING, HASH] {
        key.check_restart(uncompressed(1), save);
        key.check_restart(uncompressed(4), save);
    }
}

#[test]
fn a_big_filter_or_document_is_loaded_without_a_second_copy() {
    const BLOOM: BigKey = BigKey { add: "BF.ADD big NUMBER", length: "BF.CARD big" };
    const SKETCH: BigKey = BigKey { add: "CMS.INCRBY big NUMBER 1", length: "CMS.INFO big" };
    for (create, key) in [
        ("BF.RESERVE big 0.001 32500000", BLOOM),
        ("CMS.INITBYDIM big 4000000 4", SKETCH),
        ("JSON.SET big $ []", JSON),
    ] {
        let fill = |node: &Node| {
            assert_eq!(node.connect().run(create), Reply::ok());
            key.fill(node)
        };
        key.check_restart_after(uncompressed(1), fill, save);
    }
}

#[test]
fn a_big_key_is_loaded_from_an_aof_base_without_a_second_copy() {
    let start = uncompressed(4).option("--appendonly", "yes");
    HASH.check_restart(start.option("--auto-aof-rewrite-percentage", "0"), |node| {
        assert_eq!(rewrite(&mut node.connect()), "ok");
    });
}

#[test]
fn a_big_key_is_loaded_in_a_full_sync_without_a_second_copy() {
    for key in [STRING, HASH] {
        let primary = uncompressed(1).node();
        let length = key.fill(&primary);
        for (workers, how) in [(1, "disabled"), (4, "disabled"), (1, "swapdb"), (4, "swapdb")] {
            let replica = uncompressed(workers).option("--repl-diskless-load", how).node();
            let empty_bytes = peak_resident_bytes(&replica);
            follow(&replica, &primary);
            wait_for_link(&replica);
            key.assert_loaded(&replica, &length, empty_bytes);
        }
    }
}
