//! Snapshots do not depend on how sysfs describes the disks.

use crate::common::append_only::{assert_survives_a_kill, rewrite};
use crate::common::preload::with_preloaded;
use crate::common::replication::write_bytes;
use crate::common::{Reply, Start};

/// Regression: SAVE and the AOF work when sysfs shows block device MAJOR:0 as a partition instead
/// of a whole disk. A preloaded library simulates this.
#[test]
fn snapshots_are_written_when_the_first_block_device_is_a_partition() {
    for (workers, appendonly) in [(1, "no"), (4, "yes")] {
        let start = Start::ringfort(workers).option("--appendonly", appendonly);
        let mut node = with_preloaded(start, "persistence/disk_geometry.c").node();
        let maps = std::fs::read_to_string(format!("/proc/{}/maps", node.pid())).unwrap();
        assert!(maps.contains("disk_geometry.so"), "the library is not loaded");
        // Enough for several direct writes and a tail.
        write_bytes(&node, 2 << 20);
        assert_eq!(node.connect().run("SAVE"), Reply::ok());
        if appendonly == "yes" {
            assert_eq!(rewrite(&mut node.connect()), "ok");
        }
        assert_survives_a_kill(&mut node);
    }
}
