//! Replaces a primary that has restarted with less data than a replica.
//!
//! A quick restart goes unnoticed by failure detection. The replicas would then sync from the
//! primary, and lose everything that it has not stored. So a restarted primary counts as down while
//! a replica has more, and that replica is promoted.

use super::action::Level;
use super::info::Role;
use super::lineage::Standing;
use super::own::LocalSentinel;
use super::primary::Primary;

/// How long after its load a primary may be replaced for that reason. A group whose best replica
/// cannot be promoted continues with the primary's data afterwards.
pub const RESTART_PATIENCE_MS: u64 = 60_000;

/// A restart of the primary that not all replicas have followed yet.
#[derive(Debug)]
pub(super) struct Restart {
    /// When the primary was last seen to start or load.
    since_ms: u64,
    /// Its replication IDs from before. Empty if this sentinel has not seen them.
    replids: Vec<String>,
}

impl Primary {
    /// Starts to compare the primary with its replicas. `replid` is its ID before the restart.
    pub fn note_restart(&mut self, own: &mut LocalSentinel, replid: Option<String>) {
        let mut replids = self.restart.take().map_or_else(Vec::new, |earlier| earlier.replids);
        // In a crash loop, only the first IDs belong to any data.
        const REPLIDS_MAX: usize = 64;
        if replids.len() < REPLIDS_MAX {
            replids.extend(replid);
        }
        self.restart = Some(Restart { since_ms: own.now_ms(), replids });
        // A hello tells the node that it is monitored.
        self.process.published_ms = None;
        for replica in &mut self.replicas {
            replica.process.ask_info(&mut own.out, &self.settings.renames);
        }
    }

    /// Whether the primary's first INFO shows a restart that has happened while this sentinel was
    /// down. The replicas that it knows then come from its file.
    pub fn has_restarted_unseen(&self) -> bool {
        let info = &self.process.info;
        let is_recent = info.uptime_s.is_some_and(|uptime_s| uptime_s < RESTART_PATIENCE_MS / 1000);
        info.has_started_as_primary && is_recent && !self.replicas.is_empty()
    }

    /// The back-off after an earlier failover attempt would outlast the replicas' protection.
    pub fn shorten_back_off(&mut self, own: &LocalSentinel) {
        /// Lets an attempt finish that another sentinel is still running.
        const BACK_OFF_MS: u64 = 10_000;
        self.failover.retry_ms.get_or_insert(own.now_ms() + BACK_OFF_MS);
    }

    /// Ends the comparison once every replica has the primary's history, or the time is up.
    pub fn follow_restart(&mut self, own: &mut LocalSentinel) {
        let info = &self.process.info;
        let Some(restart) = &mut self.restart else { return };
        if info.is_loading {
            restart.since_ms = own.now_ms();
            return;
        }
        let is_late = own.now_ms() > restart.since_ms + RESTART_PATIENCE_MS;
        let all_follow =
            self.replicas.iter().all(|replica| replica.process.info.replid == info.replid);
        if !is_late && (!all_follow || info.is_outranked) {
            return;
        }
        if self.has_successor() && !self.failover.is_under_way() {
            let more = " #no replica has taken over, so they will lose their newer data";
            self.event(own, Level::Warning, "-data-loss-failover", more);
        }
        self.restart = None;
    }

    /// Whether the primary has restarted, and a replica should take its place.
    pub fn has_successor(&self) -> bool {
        (0..self.replicas.len()).any(|at| self.is_successor(at))
    }

    /// Whether the replica at index `at` has data of the group that the restarted primary lacks.
    pub fn is_successor(&self, at: usize) -> bool {
        let Some(restart) = &self.restart else { return false };
        let primary = &self.process.info;
        let replica = &self.replicas[at].process;
        let info = &replica.info;
        // A former primary may have a high offset without the latest writes.
        let has_latest_history = match restart.replids.is_empty() {
            true => replica.role == Role::Replica,
            false => info.ids().any(|id| restart.replids.contains(id)),
        };
        // Hellos advance the offsets of an empty group too. An outranked primary cannot know that.
        let has_more = (info.keys > 0 || primary.is_outranked)
            && primary.lacks_data(info.log_offset, info.keys)
            && !primary.has_overtaken(info.log_offset);
        let is_candidate = replica.standing == Standing::Member
            && replica.down_ms.is_none()
            && info.priority != Some(0)
            && !info.is_loading
            && has_latest_history;
        // Synchronous members compare their logs in their own election.
        is_candidate
            && primary.member_id.is_none()
            && primary.replid != info.replid
            && (self.process.standing == Standing::Stranger || has_more)
    }
}
