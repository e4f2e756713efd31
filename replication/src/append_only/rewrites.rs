//! The state machine that decides when the AOF is rewritten, and keeps the statistics for INFO.

/// The first pause after a failed rewrite.
const RETRY_MS: u64 = 1000;

/// How often that pause doubles after further failures.
const DOUBLINGS_MAX: u64 = 6;

/// A replica's own writes wait at least this long for their rewrite, and this many times as long
/// as the last one took. That bounds the fraction of time that such rewrites take.
const LOCAL_WRITES_DELAY_MS_MIN: u64 = 5000;
const LOCAL_WRITES_DELAY_FACTOR: u64 = 20;

/// The state and statistics of AOF rewrites, for INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct RewriteReport {
    /// When the running rewrite started, in monotonic milliseconds. `None` if none is running.
    pub since_ms: Option<u64>,
    /// A rewrite is to start as soon as possible.
    pub is_scheduled: bool,
    pub last_took_s: Option<u64>,
    pub rewrites: u64,
    pub failures_in_a_row: u64,
    /// The total size of all AOF files after the last rewrite or at startup.
    pub base_bytes: u64,
}

/// The settings `auto-aof-rewrite-min-size` and `auto-aof-rewrite-percentage`.
#[derive(Clone, Copy, Debug)]
pub struct GrowthLimit {
    pub bytes_min: u64,
    /// 0 turns automatic rewrites off.
    pub percent: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewriteReason {
    /// It was scheduled, or the AOF is unusable without it.
    Needed,
    Growth {
        percent: u64,
    },
    /// Clients have written to this replica. Its log, and so its AOF, lacks those writes.
    LocalWrites,
}

#[derive(Clone, Copy, Debug)]
pub enum RewriteOutcome {
    Written { bytes: u64 },
    Cancelled,
    Failed { has_snapshot_point: bool },
}

/// Decides when the next AOF rewrite starts. The caller runs it, and reports its start and end.
#[derive(Debug, Default)]
pub struct Rewrites {
    report: RewriteReport,
    retry_at_ms: u64,
    repair_at_ms: u64,
    /// How long the last successful rewrite took.
    took_ms: u64,
    /// The time of the first local write that no rewrite has begun to store.
    local_write_ms: Option<u64>,
    /// The running rewrite stores local writes.
    has_local_writes: bool,
    /// The numbers of the last rewrite that has started, that a reply waits for, that has been
    /// written, and that has failed.
    started: u64,
    awaited: u64,
    written: u64,
    failed: u64,
}

impl Rewrites {
    pub fn report(&self) -> RewriteReport {
        self.report
    }

    /// Schedules or unschedules a rewrite, and ends the pause after earlier failures.
    pub fn schedule(&mut self, is_scheduled: bool) {
        self.report.is_scheduled = is_scheduled;
        self.retry_at_ms = 0;
    }

    /// Returns why a rewrite should start now, if one should. The AOF has `bytes`, and
    /// `is_unusable` if it is enabled but not open, or if a sync has failed.
    pub fn due(
        &self,
        is_unusable: bool,
        bytes: u64,
        limit: GrowthLimit,
        now_ms: u64,
    ) -> Option<RewriteReason> {
        let RewriteReport { is_scheduled, base_bytes, .. } = self.report;
        let percent = bytes.saturating_sub(base_bytes) * 100 / base_bytes.max(1);
        if now_ms < self.retry_at_ms {
            None
        } else if is_scheduled || is_unusable {
            Some(RewriteReason::Needed)
        } else if self.awaited > self.written.max(self.failed)
            || limit.percent > 0 && self.are_local_writes_due(now_ms)
        {
            Some(RewriteReason::LocalWrites)
        } else {
            let has_grown = bytes > limit.bytes_min && (1..=percent).contains(&limit.percent);
            has_grown.then_some(RewriteReason::Growth { percent })
        }
    }

    fn are_local_writes_due(&self, now_ms: u64) -> bool {
        let delay_ms = LOCAL_WRITES_DELAY_MS_MIN.max(LOCAL_WRITES_DELAY_FACTOR * self.took_ms);
        self.local_write_ms.is_some_and(|written_ms| now_ms >= written_ms + delay_ms)
    }

    /// Handles a client's write to this replica, which has an AOF.
    pub fn handle_local_write(&mut self, now_ms: u64) {
        self.local_write_ms.get_or_insert(now_ms);
    }

    /// Makes a rewrite due that stores all writes so far, and returns its number.
    pub fn await_next(&mut self) -> u64 {
        self.awaited = self.started + 1;
        self.awaited
    }

    /// Returns whether rewrite `number` or a later one has been written, once that is decided.
    pub fn is_written(&self, number: u64) -> Option<bool> {
        (self.written.max(self.failed) >= number).then_some(self.written >= number)
    }

    /// Handles a node that has no AOF, or no local writes any more.
    pub fn forget_local_writes(&mut self) {
        self.local_write_ms = None;
        self.awaited = 0;
    }

    /// Returns whether a failed fsync may cause a rewrite now. A disk may accept each base, and
    /// still fail each fsync of the next incremental file. Rewrites would then run back to back, so
    /// a pause separates them.
    pub fn may_repair(&self, now_ms: u64) -> bool {
        now_ms >= self.repair_at_ms
    }

    pub fn handle_started(&mut self, now_ms: u64) {
        self.report.since_ms = Some(now_ms);
        self.report.is_scheduled = false;
        self.report.rewrites += 1;
        self.started += 1;
        self.has_local_writes = self.local_write_ms.take().is_some();
    }

    pub fn handle_ended(&mut self, outcome: RewriteOutcome, now_ms: u64) {
        if matches!(outcome, RewriteOutcome::Written { .. }) {
            self.took_ms = self.report.since_ms.map_or(0, |since_ms| now_ms - since_ms);
        } else if self.has_local_writes {
            self.handle_local_write(now_ms);
        }
        let report = &mut self.report;
        report.last_took_s = report.since_ms.take().map(|since_ms| (now_ms - since_ms) / 1000);
        match outcome {
            RewriteOutcome::Written { bytes } => {
                self.handle_base(bytes);
                self.written = self.started;
                self.repair_at_ms = now_ms + RETRY_MS;
            }
            RewriteOutcome::Cancelled => {}
            RewriteOutcome::Failed { has_snapshot_point } => {
                self.failed = self.started;
                report.failures_in_a_row += 1;
                // A rewrite that fails after its snapshot point has cost a snapshot and left an
                // extra incremental file. Only such a failure lengthens the pause.
                let doublings = if has_snapshot_point { report.failures_in_a_row } else { 0 };
                self.retry_at_ms = now_ms + (RETRY_MS << doublings.min(DOUBLINGS_MAX));
            }
        }
    }

    /// Handles a new base, with which the AOF has `bytes`: loaded, rewritten or received.
    pub fn handle_base(&mut self, bytes: u64) {
        self.report.base_bytes = bytes;
        self.report.failures_in_a_row = 0;
        self.retry_at_ms = 0;
    }

    /// Resets the statistics after the rewrite at startup, which no user has requested.
    pub fn reset_statistics(&mut self) {
        self.report.rewrites = 0;
        self.report.last_took_s = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: GrowthLimit = GrowthLimit { bytes_min: 1000, percent: 100 };

    #[test]
    fn growth_counts_from_the_last_base_and_above_the_minimum() {
        let mut rewrites = Rewrites::default();
        assert_eq!(rewrites.due(false, 1000, LIMIT, 0), None);
        rewrites.handle_base(2000);
        assert_eq!(rewrites.due(false, 3999, LIMIT, 0), None);
        let growth = RewriteReason::Growth { percent: 100 };
        assert_eq!(rewrites.due(false, 4000, LIMIT, 0), Some(growth));
        assert_eq!(rewrites.due(false, 4000, GrowthLimit { percent: 0, ..LIMIT }, 0), None);
    }

    #[test]
    fn a_reply_waits_for_a_rewrite_that_starts_after_its_write() {
        let never = GrowthLimit { bytes_min: 0, percent: 0 };
        let mut rewrites = Rewrites::default();
        rewrites.handle_started(0);
        let number = rewrites.await_next();
        for outcome in [RewriteOutcome::Written { bytes: 1 }, RewriteOutcome::Cancelled] {
            rewrites.handle_ended(outcome, 0);
            assert_eq!(rewrites.is_written(number), None);
            assert_eq!(rewrites.due(false, 1, never, 0), Some(RewriteReason::LocalWrites));
            rewrites.handle_started(0);
        }
        rewrites.handle_ended(RewriteOutcome::Written { bytes: 1 }, 0);
        assert_eq!(rewrites.is_written(number), Some(true));
        assert_eq!(rewrites.due(false, 1, never, 0), None);

        let number = rewrites.await_next();
        rewrites.handle_started(0);
        rewrites.handle_ended(RewriteOutcome::Failed { has_snapshot_point: true }, 0);
        assert_eq!(rewrites.is_written(number), Some(false));
    }

    #[test]
    fn local_writes_wait_in_proportion_to_a_rewrite_until_one_succeeds() {
        let mut rewrites = Rewrites::default();
        rewrites.handle_started(0);
        rewrites.handle_ended(RewriteOutcome::Written { bytes: 10 }, 1000);
        rewrites.handle_local_write(2000);
        let due = [21_999, 22_000].map(|now_ms| rewrites.due(false, 0, LIMIT, now_ms));
        assert_eq!(due, [None, Some(RewriteReason::LocalWrites)]);
        assert_eq!(rewrites.due(false, 0, GrowthLimit { percent: 0, ..LIMIT }, 22_000), None);
        rewrites.handle_started(22_000);
        rewrites.handle_ended(RewriteOutcome::Cancelled, 22_000);
        assert_eq!(rewrites.due(false, 0, LIMIT, 42_000), Some(RewriteReason::LocalWrites));
        rewrites.handle_started(42_000);
        rewrites.handle_ended(RewriteOutcome::Written { bytes: 10 }, 43_000);
        assert_eq!(rewrites.due(false, 0, LIMIT, 99_000), None);
    }

    #[test]
    fn an_aof_that_stays_unusable_is_not_rewritten_in_a_loop() {
        let mut rewrites = Rewrites::default();
        rewrites.handle_ended(RewriteOutcome::Written { bytes: 10 }, 0);
        assert_eq!([999, 1000].map(|now_ms| rewrites.may_repair(now_ms)), [false, true]);
    }

    #[test]
    fn expensive_failures_back_off_until_a_user_asks() {
        let mut rewrites = Rewrites::default();
        for (has_snapshot_point, pause_ms) in [(true, 2000), (true, 4000), (false, 1000)] {
            rewrites.handle_started(0);
            rewrites.handle_ended(RewriteOutcome::Failed { has_snapshot_point }, 0);
            let due = [pause_ms - 1, pause_ms].map(|now_ms| rewrites.due(true, 0, LIMIT, now_ms));
            assert_eq!(due, [None, Some(RewriteReason::Needed)]);
        }
        rewrites.schedule(true);
        assert_eq!(rewrites.due(false, 0, LIMIT, 0), Some(RewriteReason::Needed));
    }
}
