//! Decides when a replica asks for a full sync to get past a command that it cannot apply.
//!
//! Such a command stays in a quiet primary's backlog for days, and fails on every partial resync. A
//! snapshot has its result. But a snapshot is costly, and the application may repeat the command,
//! so the pause between two such **forced resyncs** doubles. The replica keeps its replication ID
//! meanwhile: if the snapshot is refused, it can still continue from its offset.

/// How many links in a row must fail, without applying anything, before a resync is forced.
const FAILURES_MIN: u32 = 2;

const PAUSE_MS_MIN: u64 = 60_000;
const PAUSE_MS_MAX: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Unneeded,
    /// The next link asks for the snapshot.
    Wanted,
    /// The last full sync that began is a forced resync.
    Syncing,
    /// The snapshot cannot be loaded, so another one would not help either.
    Refused,
}

#[derive(Debug, Default)]
pub(super) struct ForcedResync {
    stage: Stage,
    failures: u32,
    pause_ms: u64,
    allowed_at_ms: u64,
}

impl ForcedResync {
    pub fn is_wanted(&self) -> bool {
        self.stage == Stage::Wanted
    }

    pub fn is_syncing(&self) -> bool {
        self.stage == Stage::Syncing
    }

    pub fn handle_failed_command(&mut self, now_ms: u64) {
        self.failures = self.failures.saturating_add(1);
        let is_due = self.failures >= FAILURES_MIN && now_ms >= self.allowed_at_ms;
        if !is_due || self.stage == Stage::Refused {
            return;
        }
        let is_recent = now_ms - self.allowed_at_ms < PAUSE_MS_MAX;
        let doubled_ms = if is_recent { 2 * self.pause_ms } else { 0 };
        self.pause_ms = doubled_ms.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        self.allowed_at_ms = now_ms + self.pause_ms;
        self.stage = Stage::Wanted;
    }

    pub fn handle_applied(&mut self) {
        self.failures = 0;
        self.stage = Stage::Unneeded;
    }

    /// Handles the start of any full sync.
    pub fn handle_sync_began(&mut self) {
        self.failures = 0;
        self.stage = if self.is_wanted() { Stage::Syncing } else { Stage::Unneeded };
    }

    /// Handles the end of any full sync. A long sync would use up the pause before the next forced
    /// resync, so the pause starts again here.
    pub fn handle_sync_ended(&mut self, is_refused: bool, now_ms: u64) {
        if self.is_syncing() {
            self.allowed_at_ms = now_ms + self.pause_ms;
            self.stage = if is_refused { Stage::Refused } else { Stage::Unneeded };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails a link every second from `now_ms` on, and returns when a forced resync is wanted.
    fn next_resync_ms(resync: &mut ForcedResync, mut now_ms: u64) -> u64 {
        while !resync.is_wanted() {
            now_ms += 1000;
            resync.handle_failed_command(now_ms);
        }
        now_ms
    }

    #[test]
    fn repeated_commands_double_the_pause_after_each_sync() {
        const SYNC_MS: u64 = 600_000;
        let mut resync = ForcedResync::default();
        let mut now_ms = 0;
        for pause_s in [2, 60, 120, 240, 480, 960, 1920, 3600, 3600] {
            assert_eq!(next_resync_ms(&mut resync, now_ms), now_ms + pause_s * 1000);
            now_ms += pause_s * 1000 + SYNC_MS;
            resync.handle_sync_began();
            resync.handle_sync_ended(false, now_ms);
            resync.handle_applied();
        }
        now_ms = next_resync_ms(&mut resync, now_ms + 2 * PAUSE_MS_MAX);
        resync.handle_applied();
        assert_eq!(next_resync_ms(&mut resync, now_ms), now_ms + PAUSE_MS_MIN);
    }

    #[test]
    fn a_refused_snapshot_is_not_requested_again() {
        let mut resync = ForcedResync::default();
        next_resync_ms(&mut resync, 0);
        resync.handle_sync_began();
        resync.handle_sync_ended(true, 0);
        (1..10).for_each(|hours| resync.handle_failed_command(hours * PAUSE_MS_MAX));
        assert!(!resync.is_wanted());
    }
}
