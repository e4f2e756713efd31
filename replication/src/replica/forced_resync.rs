//! Decides when a replica asks for a full sync to get past a command that it cannot apply.
//!
//! Such a command stays in a quiet primary's backlog for days, and fails on every partial resync. A
//! snapshot has its result. But a snapshot is costly, and the application may repeat the command,
//! so the pause between two such **forced resyncs** doubles. The replica keeps its replication ID
//! meanwhile: if the snapshot is refused, it can still continue from its offset. A later snapshot
//! may lack the key that was refused, so it is requested after the same pause.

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
}

#[derive(Debug, Default)]
pub(super) struct ForcedResync {
    stage: Stage,
    /// How many links have failed at a command since the data last advanced.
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

    /// Returns whether a command has failed, and the replica has not got past it yet.
    pub fn is_stuck(&self) -> bool {
        self.failures > 0
    }

    /// Returns when [`ForcedResync::tick`] makes a resync wanted, if one is needed.
    pub fn due_at_ms(&self) -> Option<u64> {
        let is_needed = self.failures >= FAILURES_MIN && !self.is_wanted();
        is_needed.then_some(self.allowed_at_ms)
    }

    pub fn handle_failed_command(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Skips the pause, and starts the next one at its minimum.
    pub fn want_now(&mut self, now_ms: u64) {
        self.pause_ms = PAUSE_MS_MIN;
        self.allowed_at_ms = now_ms + self.pause_ms;
        self.stage = Stage::Wanted;
    }

    /// Makes a resync wanted if it is due. No sync may be under way.
    pub fn tick(&mut self, now_ms: u64) {
        if self.due_at_ms().is_none_or(|due_at_ms| now_ms < due_at_ms) {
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
        if self.is_wanted() {
            self.stage = Stage::Syncing;
        } else {
            // The primary cannot continue from this node's offset, so the command will not recur.
            self.handle_applied();
        }
    }

    /// Handles the end of any full sync. A long sync would use up the pause before the next forced
    /// resync, so the pause starts again here.
    pub fn handle_sync_ended(&mut self, is_installed: bool, now_ms: u64) {
        if self.is_syncing() {
            self.allowed_at_ms = now_ms + self.pause_ms;
            self.stage = Stage::Unneeded;
        }
        if is_installed {
            self.handle_applied();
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
            resync.handle_failed_command();
            resync.tick(now_ms);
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
            resync.handle_sync_ended(true, now_ms);
        }
        now_ms = next_resync_ms(&mut resync, now_ms + 2 * PAUSE_MS_MAX);
        resync.handle_applied();
        assert_eq!(next_resync_ms(&mut resync, now_ms), now_ms + PAUSE_MS_MIN);
    }
}
