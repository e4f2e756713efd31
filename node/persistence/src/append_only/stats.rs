//! The sizes and latencies that the appender's threads record and the workers report.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// AOF statistics for INFO and LATENCY.
#[derive(Default)]
pub struct AppenderStats {
    /// The size of the open incremental AOF file.
    pub open_bytes: AtomicU64,
    /// The total size of the AOF's base file and its earlier incremental files.
    pub closed_bytes: AtomicU64,
    /// The number of fsyncs that were slow, for `aof_delayed_fsync`.
    pub delayed_syncs: AtomicU64,
    /// The durations of the slowest AOF writes since they were last taken: of those that began
    /// during an fsync, during a snapshot, and during neither.
    pub(super) slowest_write_in_sync_us: AtomicU64,
    pub(super) slowest_write_in_snapshot_us: AtomicU64,
    pub(super) slowest_write_alone_us: AtomicU64,
    /// The same for the fsyncs that replies waited for.
    pub(super) slowest_sync_us: AtomicU64,
    pub(super) is_in_sync: AtomicBool,
    pub(super) is_in_snapshot: AtomicBool,
}

impl AppenderStats {
    /// Returns each latency event with its longest duration since the last call, in microseconds.
    pub(super) fn take_latencies(&self) -> [(&'static str, u64); 5] {
        let in_sync_us = self.slowest_write_in_sync_us.swap(0, Relaxed);
        let in_snapshot_us = self.slowest_write_in_snapshot_us.swap(0, Relaxed);
        let alone_us = self.slowest_write_alone_us.swap(0, Relaxed);
        [
            ("aof-write", in_sync_us.max(in_snapshot_us).max(alone_us)),
            ("aof-write-pending-fsync", in_sync_us),
            ("aof-write-active-child", in_snapshot_us),
            ("aof-write-alone", alone_us),
            ("aof-fsync-always", self.slowest_sync_us.swap(0, Relaxed)),
        ]
    }

    /// Returns the maximum that a write counts towards if it begins now.
    pub(super) fn slowest_write_us(&self) -> &AtomicU64 {
        match (self.is_in_sync.load(Relaxed), self.is_in_snapshot.load(Relaxed)) {
            (true, _) => &self.slowest_write_in_sync_us,
            (false, true) => &self.slowest_write_in_snapshot_us,
            (false, false) => &self.slowest_write_alone_us,
        }
    }
}
