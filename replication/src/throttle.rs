//! When a primary delays its clients' writes, so that a slow replica catches up instead of being
//! disconnected.
//!
//! Writers wait while too much of the log is unsent, so they run at the rate of the link. They do
//! not wait for a replica that has stalled: the output limit or the timeout ends that link. If it
//! recovers, writers get half of its rate until the excess is gone.
//!
//! *Old values* are the values of changed keys that a running snapshot has yet to send.

use crate::interleaved::Priority;

/// While old values pile up, writers wait once this much of the log is unsent. The log gets a small
/// fraction of the link then, so a wait is still short.
const SHORT_QUEUE_BYTES: u64 = 64 << 10;

/// The old values get priority only while less than this much of the log is unsent.
const SHORT_QUEUE_BYTES_MAX: u64 = 512 << 10;

/// A replica counts as stalled unless it takes this many bytes within [`Limits::stall_ms`].
const PROGRESS_BYTES: u64 = 128 << 10;

/// The time for that progress during an interleaved sync, and in the live stream.
const SYNC_STALL_MS: u64 = 250;
const STREAM_STALL_MS: u64 = 2000;

/// The lower bound of the limits that are a fraction of the dataset.
const SYNC_BYTES_MIN: u64 = 8 << 20;

/// How much unsent log makes writers wait, and when the replica counts as stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    bytes_max: u64,
    stall_ms: u64,
    counts_old_values: bool,
    /// The offset up to which the log goes before the snapshot.
    log_leads_to: u64,
}

impl Limits {
    /// The limits during an interleaved sync of `dataset_bytes`: 2 % of the dataset, but at least
    /// 8 MiB. `output_limit_bytes` is the lower of the replica's limits, if it has any.
    ///
    /// The replica buffers the log from the snapshot point, `offset`. After a quarter of the
    /// dataset's size, that grows half as fast as the snapshot, so it stays below that size.
    pub fn for_sync(offset: u64, dataset_bytes: u64, output_limit_bytes: Option<u64>) -> Limits {
        let below_limit = output_limit_bytes.map_or(u64::MAX, |bytes| bytes / 4);
        let bytes_max = (dataset_bytes / 50).max(SYNC_BYTES_MIN).min(below_limit);
        let log_leads_to = offset + (dataset_bytes / 4).max(SYNC_BYTES_MIN);
        Limits { bytes_max, stall_ms: SYNC_STALL_MS, counts_old_values: true, log_leads_to }
    }

    /// The limits with `repl-throttling-enabled`: a quarter of the output limit, as in Valkey.
    pub fn for_stream(output_limit_bytes: u64) -> Limits {
        Limits {
            bytes_max: output_limit_bytes / 4,
            stall_ms: STREAM_STALL_MS,
            counts_old_values: false,
            log_leads_to: u64::MAX,
        }
    }

    /// The limits after QUORUM FORCE. The guarantee resumes only once a replica has caught up, which
    /// it would never do behind faster writers.
    pub fn for_catching_up() -> Limits {
        Limits { bytes_max: SHORT_QUEUE_BYTES, ..Limits::for_stream(0) }
    }
}

/// What the primary has produced so far.
#[derive(Clone, Copy, Debug)]
pub struct Produced {
    pub log_end: u64,
    /// The old values of changed keys that the running snapshot has yet to send.
    pub old_value_bytes: u64,
}

/// Whether writers must wait for a replica. They do at `Full`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    None,
    /// Writes may run, but each must check again.
    Rising,
    Full,
}

/// The throttle for one replica. Without limits it delays nothing.
#[derive(Debug, Default)]
pub struct Throttle {
    limits: Option<Limits>,
    /// The offset up to which the log has been sent.
    offset: u64,
    progress_ms: u64,
    /// The bytes that the replica has taken since `progress_ms`.
    taken_bytes: u64,
    /// The unsent log that built up during a stall, and that writers need not wait for.
    tolerated_bytes: u64,
    is_snapshot_shrinking: bool,
}

impl Throttle {
    pub fn set_limits(&mut self, limits: Option<Limits>) {
        self.limits = limits;
    }

    /// Records whether overwrites are shrinking the snapshot. Their log then replaces it, and keeps
    /// its priority.
    pub fn set_snapshot_shrinking(&mut self, is_shrinking: bool) {
        self.is_snapshot_shrinking = is_shrinking;
    }

    /// Records that the log has been sent up to `offset`.
    pub fn handle_sent(&mut self, offset: u64) {
        let bytes = offset.saturating_sub(std::mem::replace(&mut self.offset, offset));
        self.tolerated_bytes = self.tolerated_bytes.saturating_sub(bytes.div_ceil(2));
    }

    /// Records that the replica has taken `bytes` more, of any kind.
    pub fn handle_taken(&mut self, bytes: u64, log_end: u64, now_ms: u64) {
        self.taken_bytes += bytes;
        if self.taken_bytes < PROGRESS_BYTES {
            return;
        }
        if self.active_limits(now_ms).is_none() {
            self.tolerated_bytes = log_end.saturating_sub(self.offset);
        }
        self.taken_bytes = 0;
        self.progress_ms = now_ms;
    }

    fn active_limits(&self, now_ms: u64) -> Option<Limits> {
        self.limits.filter(|limits| now_ms.saturating_sub(self.progress_ms) <= limits.stall_ms)
    }

    fn has_old_values(&self, produced: Produced) -> bool {
        self.limits.is_some_and(|limits| {
            limits.counts_old_values && produced.old_value_bytes > limits.bytes_max
        })
    }

    /// Returns whether writers must wait for this replica. They never wait for a stalled one.
    pub fn pressure(&self, produced: Produced, now_ms: u64) -> Pressure {
        let Some(limits) = self.active_limits(now_ms) else { return Pressure::None };
        let has_old_values = self.has_old_values(produced);
        let bytes_max = if has_old_values { SHORT_QUEUE_BYTES } else { limits.bytes_max };
        match produced.log_end.saturating_sub(self.offset) {
            unsent if unsent > bytes_max.max(self.tolerated_bytes) => Pressure::Full,
            unsent if unsent > bytes_max || has_old_values => Pressure::Rising,
            _ => Pressure::None,
        }
    }

    /// Returns whether an interleaved sync should send the log or the snapshot first.
    pub fn priority(&self, produced: Produced) -> Priority {
        let is_short = produced.log_end.saturating_sub(self.offset) < SHORT_QUEUE_BYTES_MAX;
        if is_short && self.has_old_values(produced) {
            Priority::Snapshot
        } else if !self.is_snapshot_shrinking
            && self.limits.is_some_and(|limits| self.offset > limits.log_leads_to)
        {
            Priority::MostlySnapshot
        } else {
            Priority::Log
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    /// Returns a throttle whose limit is 10 MB, for a replica that made progress at time 0.
    fn throttle() -> Throttle {
        Throttle {
            limits: Some(Limits::for_sync(0, 500 * MB, Some(64 * MB))),
            ..Throttle::default()
        }
    }

    fn check(log_end: u64, old_value_bytes: u64, now_ms: u64) -> (Pressure, Priority) {
        let produced = Produced { log_end, old_value_bytes };
        (throttle().pressure(produced, now_ms), throttle().priority(produced))
    }

    #[test]
    fn writers_wait_for_unsent_log_unless_the_replica_has_stalled() {
        assert_eq!(check(10 * MB, 10 * MB, 0), (Pressure::None, Priority::Log));
        assert_eq!(check(11 * MB, 0, 0), (Pressure::Full, Priority::Log));
        assert_eq!(check(11 * MB, 0, 300), (Pressure::None, Priority::Log));
    }

    #[test]
    fn old_values_slow_writers_down_but_never_stop_them() {
        assert_eq!(check(0, 400 * MB, 0), (Pressure::Rising, Priority::Snapshot));
        assert_eq!(check(MB / 8, 400 * MB, 0), (Pressure::Full, Priority::Snapshot));
        assert_eq!(check(5 * MB, 400 * MB, 0), (Pressure::Full, Priority::Log));
    }

    #[test]
    fn after_a_stall_writers_get_half_of_the_link() {
        let mut throttle = throttle();
        throttle.handle_taken(MB, 100 * MB, 5000);
        throttle.handle_sent(8 * MB);
        let pressure = |log_end| throttle.pressure(Produced { log_end, old_value_bytes: 0 }, 5100);
        assert_eq!([104 * MB, 105 * MB].map(pressure), [Pressure::Rising, Pressure::Full]);
    }

    #[test]
    fn a_trickle_is_a_stall() {
        let mut throttle = throttle();
        throttle.handle_taken(1000, 0, 200);
        let produced = Produced { log_end: 50 * MB, old_value_bytes: 0 };
        assert_eq!(throttle.pressure(produced, 300), Pressure::None);
    }

    #[test]
    fn writers_wait_well_before_the_output_limit() {
        assert_eq!(Limits::for_sync(0, 500 * MB, Some(4 * MB)).bytes_max, MB);
        assert_eq!(Limits::for_sync(0, 0, None).bytes_max, 8 * MB);
    }

    #[test]
    fn the_log_yields_once_the_replica_has_buffered_a_quarter_of_the_dataset() {
        let mut throttle = Throttle::default();
        throttle.set_limits(Some(Limits::for_sync(1000 * MB, 100 * MB, None)));
        for (sent, priority) in [(1025 * MB, Priority::Log), (1026 * MB, Priority::MostlySnapshot)]
        {
            throttle.handle_sent(sent);
            assert_eq!(throttle.priority(Produced { log_end: sent, old_value_bytes: 0 }), priority);
        }
        throttle.set_snapshot_shrinking(true);
        assert_eq!(
            throttle.priority(Produced { log_end: 1026 * MB, old_value_bytes: 0 }),
            Priority::Log
        );
    }

    #[test]
    fn throttling_of_the_stream_starts_at_a_quarter_of_the_output_limit() {
        assert_eq!(Limits::for_stream(64 * MB).bytes_max, 16 * MB);
    }
}
