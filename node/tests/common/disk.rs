//! Injects write errors, hangs and power loss into a node's incremental AOF files, using `disk.c`.

use std::fs::{self, File};

use super::append_only::{aof_directory, files, kill};
use super::preload::with_preloaded;
use super::{Node, Random, Start};

#[derive(Clone, Copy, Debug)]
pub enum InjectedDiskFault {
    WriteFails,
    SyncFails,
    SyncHangs,
    /// Affects nodes.conf instead of the AOF.
    ClusterStateSyncHangs,
    DirectorySyncUnsupported,
}

impl InjectedDiskFault {
    pub fn begin(self, node: &Node) {
        File::create(node.directory().join(format!("{self:?}"))).unwrap();
    }

    pub fn end(self, node: &Node) {
        fs::remove_file(node.directory().join(format!("{self:?}"))).unwrap();
    }
}

pub fn on_faulty_disk(start: Start) -> Start {
    with_preloaded(start.in_memory(), "common/disk.c")
}

/// Simulates power loss: kills the node and discards all AOF data that was not synced.
pub fn cut_power(node: &mut Node) {
    kill(node);
    lose_unsynced(node, None);
}

/// Truncates a killed node's incremental AOF files to their synced length, or with `random` to a
/// random point in the unsynced tail. Returns the number of bytes lost.
pub fn lose_unsynced(node: &Node, mut random: Option<&mut Random>) -> usize {
    let notes = fs::read_to_string(node.directory().join("synced")).unwrap_or_default();
    let mut lost = 0;
    for path in &files(&aof_directory(node))[1..] {
        let name = path.file_name().unwrap().to_str().unwrap();
        let synced =
            notes.lines().rev().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        let (synced, length) = (synced.unwrap_or(0), fs::metadata(path).unwrap().len() as usize);
        let more = random.as_mut().filter(|_| lost == 0).map(|it| it.below(length - synced + 1));
        let kept = synced + more.unwrap_or(0);
        File::options().write(true).open(path).unwrap().set_len(kept as u64).unwrap();
        lost += length - kept;
    }
    lost
}
