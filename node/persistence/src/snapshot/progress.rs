//! How far one worker has got with a snapshot, and whether it may continue. There is no I/O here:
//! [`producer`](super::producer) takes the steps, and defines the terms.

use ringfort_store::SnapshotPart;

use crate::pace::Pace;
use crate::snapshot::CREDIT_BYTES;

/// A worker goes through the stages in this order, and may skip any of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The streamer scans the tier's segments. No worker sweeps yet, because each cold entry that a
    /// sweep meets costs a random read.
    SegmentScan,
    Sweep,
    /// The snapshot has been cancelled. The sweep only marks the remaining entries, at full speed.
    Discard,
}

/// Why a worker that has credit does not produce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delay {
    /// It is ahead of `rdb-key-save-delay`.
    Pace,
    /// All its remaining work depends on a read from the tier.
    Read,
}

pub(super) struct Progress {
    stage: Stage,
    /// The bytes that this worker may still send before the sinks have caught up.
    credit: i64,
    pace: Pace,
    delay: Option<Delay>,
    /// Whether the last part ended in the middle of a large entry. Only its rest may follow.
    is_inside_entry: bool,
}

impl Progress {
    pub(super) fn new(stage: Stage, credit: i64) -> Progress {
        Progress { stage, credit, pace: Pace::begin(), delay: None, is_inside_entry: false }
    }

    pub(super) fn stage(&self) -> Stage {
        self.stage
    }

    pub(super) fn is_inside_entry(&self) -> bool {
        self.is_inside_entry
    }

    pub(super) fn may_produce(&self) -> bool {
        self.credit > 0 && self.delay.is_none()
    }

    /// Records that the sinks have sent `bytes` of this worker's chunks.
    pub(super) fn add_credit(&mut self, bytes: usize) {
        self.credit += bytes as i64;
    }

    /// Lends the streamer the credit of all workers for its segment scan. The others hardly use
    /// theirs meanwhile.
    pub(super) fn borrow_credit(&mut self) {
        self.credit += CREDIT_BYTES;
    }

    pub(super) fn repay_credit(&mut self) {
        self.credit -= CREDIT_BYTES;
    }

    /// Records that this worker, which is one of `workers`, sends `part`.
    pub(super) fn count(&mut self, part: &SnapshotPart, workers: usize) {
        self.is_inside_entry = part.is_open;
        self.credit -= part.bytes.len() as i64;
        // The delay per key applies to the whole node, whose workers produce in parallel.
        self.pace.count(part.entries * workers as u64);
    }

    pub(super) fn start_sweep(&mut self) {
        if self.stage == Stage::SegmentScan {
            self.stage = Stage::Sweep;
        }
    }

    pub(super) fn discard(&mut self) {
        self.stage = Stage::Discard;
        self.delay = None;
    }

    /// Pauses or resumes according to `key_delay`, the value of `rdb-key-save-delay`.
    pub(super) fn keep_pace(&mut self, key_delay: i32) {
        if self.stage != Stage::Discard && self.pace.is_ahead(key_delay) {
            self.delay = Some(Delay::Pace);
        } else {
            self.end(Delay::Pace);
        }
    }

    /// Pauses until [`Progress::end_read_wait`]. Returns `false` if the worker is already paused.
    pub(super) fn begin_read_wait(&mut self) -> bool {
        if self.delay.is_some() {
            return false;
        }
        self.delay = Some(Delay::Read);
        true
    }

    pub(super) fn end_read_wait(&mut self) {
        self.end(Delay::Read);
    }

    fn end(&mut self, delay: Delay) {
        if self.delay == Some(delay) {
            self.delay = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the progress of a worker that is hours ahead of the largest `rdb-key-save-delay`.
    fn far_ahead() -> Progress {
        let mut progress = Progress::new(Stage::SegmentScan, 1);
        progress.count(&SnapshotPart { entries: 100, ..SnapshotPart::default() }, 1);
        progress
    }

    #[test]
    fn the_end_of_a_read_does_not_end_the_delay_per_key() {
        let mut progress = far_ahead();
        assert!(progress.begin_read_wait());
        progress.keep_pace(i32::MAX);
        progress.end_read_wait();
        assert!(!progress.may_produce());
        progress.keep_pace(0);
        assert!(progress.may_produce());
    }

    #[test]
    fn a_cancelled_snapshot_is_never_delayed_or_resumed() {
        let mut progress = far_ahead();
        progress.discard();
        progress.start_sweep();
        progress.keep_pace(i32::MAX);
        assert_eq!(progress.stage(), Stage::Discard);
        assert!(progress.may_produce());
    }
}
