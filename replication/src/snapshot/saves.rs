//! Decides when the RDB file is saved, and keeps the statistics for INFO and LASTSAVE.

/// The pause between a failed BGSAVE and the next automatic one.
const RETRY_S: i64 = 5;

/// One pair of the `save` directive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SavePoint {
    pub seconds: i64,
    pub changes: i64,
}

/// The state and statistics of saves, for INFO and LASTSAVE.
#[derive(Clone, Copy, Debug, Default)]
pub struct SaveReport {
    /// When the running SAVE or BGSAVE started, in monotonic milliseconds.
    pub since_ms: Option<u64>,
    /// The Unix time of the last save or, as in Redis, of startup if there has been none.
    pub last_save_s: i64,
    /// The last BGSAVE failed, and nothing has been saved since.
    pub has_failed: bool,
    /// The number of BGSAVEs that have failed since the last successful save.
    pub failures_in_a_row: u64,
    /// Whether `stop-writes-on-bgsave-error` applies to such a failure.
    pub stops_writes: bool,
    pub last_took_s: Option<u64>,
    pub saves: u64,
    /// The node's total number of changes at the snapshot point of the last successful save.
    pub saved_changes: u64,
}

/// Decides when a BGSAVE is due. The caller runs it, and reports its start and end.
#[derive(Debug)]
pub struct Saves {
    report: SaveReport,
    /// A BGSAVE waits for the running snapshot or transaction.
    is_scheduled: bool,
    last_try_s: i64,
}

impl Saves {
    pub fn new(now_s: i64) -> Saves {
        let report = SaveReport { last_save_s: now_s, ..SaveReport::default() };
        Saves { report, is_scheduled: false, last_try_s: 0 }
    }

    pub fn report(&self) -> SaveReport {
        self.report
    }

    pub fn schedule(&mut self) {
        self.is_scheduled = true;
    }

    /// Returns whether a BGSAVE was scheduled since the last call.
    pub fn take_scheduled(&mut self) -> bool {
        std::mem::take(&mut self.is_scheduled)
    }

    /// Returns the first of `points` that is reached, given the node's total number of `changes`.
    pub fn due(&self, points: &[SavePoint], changes: u64, now_s: i64) -> Option<SavePoint> {
        if self.report.has_failed && now_s - self.last_try_s <= RETRY_S {
            return None;
        }
        let changes = changes.saturating_sub(self.report.saved_changes);
        let seconds = now_s - self.report.last_save_s;
        points
            .iter()
            .find(|point| changes >= point.changes as u64 && seconds > point.seconds)
            .copied()
    }

    pub fn handle_started(&mut self, now_ms: u64, now_s: i64) {
        self.report.since_ms = Some(now_ms);
        self.last_try_s = now_s;
    }

    /// Handles the end of a save. If it has succeeded, `saved_changes` is the node's total at its
    /// snapshot point.
    pub fn handle_ended(&mut self, saved_changes: Option<u64>, now_ms: u64, now_s: i64) {
        let report = &mut self.report;
        report.last_took_s = report.since_ms.take().map(|since_ms| (now_ms - since_ms) / 1000);
        if let Some(changes) = saved_changes {
            report.has_failed = false;
            report.last_save_s = now_s;
            report.saved_changes = changes;
            report.stops_writes = false;
            report.failures_in_a_row = 0;
            report.saves += 1;
        }
    }

    /// Handles a failed BGSAVE. Any other save reports its failure to its caller.
    pub fn handle_background_failure(&mut self, stops_writes: bool) {
        self.report.has_failed = true;
        self.report.failures_in_a_row += 1;
        self.report.stops_writes = stops_writes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_counted_until_a_save_succeeds() {
        let mut saves = Saves::new(0);
        saves.handle_background_failure(false);
        saves.handle_background_failure(false);
        assert_eq!(saves.report().failures_in_a_row, 2);
        saves.handle_ended(Some(0), 0, 0);
        assert_eq!(saves.report().failures_in_a_row, 0);
    }

    const POINTS: [SavePoint; 2] =
        [SavePoint { seconds: 60, changes: 1 }, SavePoint { seconds: 10, changes: 100 }];

    #[test]
    fn points_count_from_the_snapshot_point_of_the_last_save() {
        let mut saves = Saves::new(1000);
        assert_eq!(saves.due(&POINTS, 100, 1010), None);
        assert_eq!(saves.due(&POINTS, 100, 1011), Some(POINTS[1]));
        saves.handle_started(0, 1011);
        saves.handle_ended(Some(100), 0, 1020);
        assert_eq!(saves.due(&POINTS, 100, 2000), None);
        assert_eq!(saves.due(&POINTS, 101, 1080), None);
        assert_eq!(saves.due(&POINTS, 101, 1081), Some(POINTS[0]));
    }

    #[test]
    fn a_failed_save_is_retried_after_a_pause() {
        let mut saves = Saves::new(0);
        saves.handle_started(0, 100);
        saves.handle_ended(None, 0, 100);
        saves.handle_background_failure(true);
        assert_eq!([105, 106].map(|now_s| saves.due(&POINTS, 1, now_s)), [None, Some(POINTS[0])]);
    }
}
