//! The progress and timing of the latest snapshot, for INFO and thus for metrics and the dashboard.

use ringfort_net::clock::{monotonic_us, wall_clock_ms};
use ringfort_server::fields;
use ringfort_server::info::write_field;

/// What a snapshot is taken for: an RDB file, a full sync or the base of an AOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotPurpose {
    Save,
    Sync,
    Rewrite,
}

/// The progress of one snapshot. Times ending in `_us` are monotonic microseconds.
#[derive(Debug)]
pub struct Timeline {
    purpose: SnapshotPurpose,
    /// The replication offset at the snapshot point.
    offset: u64,
    began_s: i64,
    began_us: u64,
    sweeps: Vec<Sweep>,
    /// When the snapshot ended, in monotonic microseconds, and whether any replica or file received
    /// all of it. `None` while it runs.
    end: Option<(u64, bool)>,
}

/// The keys and bytes that one worker has contributed to the snapshot.
#[derive(Clone, Debug, Default)]
struct Sweep {
    keys: u64,
    bytes: usize,
    ended_us: Option<u64>,
}

impl Timeline {
    pub(super) fn new(
        purpose: SnapshotPurpose,
        began_us: u64,
        offset: u64,
        workers: usize,
    ) -> Timeline {
        let sweeps = vec![Sweep::default(); workers];
        Timeline { purpose, offset, began_s: wall_clock_ms() / 1000, began_us, sweeps, end: None }
    }

    pub(super) fn note_chunk(&mut self, worker: usize, keys: u64, bytes: usize) {
        self.sweeps[worker].keys += keys;
        self.sweeps[worker].bytes += bytes;
    }

    pub(super) fn swept(&mut self, worker: usize) {
        self.sweeps[worker].ended_us = Some(monotonic_us());
    }

    /// Records the end of the snapshot, and whether any replica or file received all of it.
    pub fn end(&mut self, is_taken: bool) {
        self.end = Some((monotonic_us(), is_taken));
    }

    /// Appends the snapshot's INFO fields. Durations are measured from when locking for the
    /// snapshot point began.
    pub fn write_info(&self, text: &mut String) {
        let (until_us, state) = match self.end {
            None => (monotonic_us(), "running"),
            Some((ended_us, true)) => (ended_us, "done"),
            Some((ended_us, false)) => (ended_us, "failed"),
        };
        fields!(text,
            "snapshot_last_purpose": ["save", "sync", "rewrite"][self.purpose as usize],
            "snapshot_last_state": state,
            "snapshot_last_start_time": self.began_s,
            "snapshot_last_offset": self.offset,
            "snapshot_last_usec": until_us - self.began_us,
        );
        for (worker, Sweep { keys, bytes, ended_us }) in self.sweeps.iter().enumerate() {
            let us = ended_us.unwrap_or(until_us) - self.began_us;
            write_field(
                text,
                &format!("snapshot_core{worker}"),
                &format_args!("keys={keys},bytes={bytes},usec={us}"),
            );
        }
    }
}
