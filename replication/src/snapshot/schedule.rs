//! The exclusive right to take a snapshot, and the cancellation of the running one.
//!
//! A snapshot tells from a flag in each entry whether it has scanned that entry. After a partial
//! scan the flags would differ, and the next snapshot would miss entries. So a cancelled snapshot
//! keeps the right until the workers have finished their scan. The methods that may cancel return
//! whether they did; the caller must then tell the workers.

/// The requester of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// A task that waits for the result.
    Task,
    BackgroundSave,
    /// A full sync, with the client IDs of the replicas that still want it.
    Replicas(Vec<u64>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cancellation {
    /// In favour of another operation, or because the result is no longer needed.
    Preempted,
    Failed,
    /// A failure to which `stop-writes-on-bgsave-error` does not apply.
    FailedWithoutStop,
}

/// Allows one snapshot at a time, and records why it was cancelled.
#[derive(Debug, Default)]
pub struct Schedule {
    /// `None` while no snapshot runs.
    owner: Option<Owner>,
    /// How the running snapshot, or else the last one, was cancelled.
    cancellation: Option<Cancellation>,
    is_awaited: bool,
}

impl Schedule {
    /// Gives `owner` the right to take a snapshot. Returns false if another one has it.
    pub fn try_begin(&mut self, owner: Owner) -> bool {
        self.is_awaited = self.is_busy();
        if !self.is_awaited {
            self.owner = Some(owner);
            self.cancellation = None;
        }
        !self.is_awaited
    }

    pub fn end(&mut self) {
        self.owner = None;
    }

    /// Cancels the running snapshot without counting that as a failure.
    pub fn cancel(&mut self) -> bool {
        self.cancel_as(Cancellation::Preempted)
    }

    /// Cancels the snapshot in a way that counts as its failure.
    pub fn abort(&mut self) -> bool {
        self.cancel_as(Cancellation::Failed)
    }

    /// Like [`Schedule::abort`], for a cause that refusing writes would not remove.
    pub fn abort_without_stopping_writes(&mut self) -> bool {
        self.cancel_as(Cancellation::FailedWithoutStop)
    }

    /// Handles FLUSHALL and BGSAVE CANCEL. After FLUSHALL, a BGSAVE would keep the flushed data in
    /// memory, and restore it at the next startup.
    pub fn handle_flush(&mut self) -> bool {
        self.owner == Some(Owner::BackgroundSave) && self.cancel()
    }

    /// Cancels a full sync's snapshot once its last replica is lost.
    pub fn handle_replica_lost(&mut self, id: u64) -> bool {
        let Some(Owner::Replicas(ids)) = &mut self.owner else { return false };
        ids.retain(|other| *other != id);
        ids.is_empty() && self.cancel()
    }

    fn cancel_as(&mut self, cancellation: Cancellation) -> bool {
        let is_wanted = self.is_wanted();
        if is_wanted {
            self.cancellation = Some(cancellation);
        }
        is_wanted
    }

    pub fn is_busy(&self) -> bool {
        self.owner.is_some()
    }

    fn is_wanted(&self) -> bool {
        self.is_busy() && !self.is_cancelled()
    }

    /// Returns whether the running snapshot, or else the last one, was cancelled.
    pub fn is_cancelled(&self) -> bool {
        self.cancellation.is_some()
    }

    /// Returns whether a cancelled snapshot has yet to end.
    pub fn is_winding_down(&self) -> bool {
        self.is_busy() && self.is_cancelled()
    }

    /// Like [`Schedule::is_cancelled`], for a cancellation that is not a failure.
    pub fn was_preempted(&self) -> bool {
        self.cancellation == Some(Cancellation::Preempted)
    }

    /// Returns whether the snapshot failed in a way that must not stop writes.
    pub fn lets_writes_continue(&self) -> bool {
        self.cancellation == Some(Cancellation::FailedWithoutStop)
    }

    /// Returns the client IDs of the running full sync's replicas.
    pub fn replicas(&self) -> Option<&[u64]> {
        match &self.owner {
            Some(Owner::Replicas(ids)) => Some(ids),
            _ => None,
        }
    }

    /// Returns whether a snapshot was refused since the last call.
    pub fn take_awaited(&mut self) -> bool {
        std::mem::take(&mut self.is_awaited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(owner: Owner) -> Schedule {
        let mut schedule = Schedule::default();
        assert!(schedule.try_begin(owner));
        schedule
    }

    #[test]
    fn a_cancelled_snapshot_excludes_others_until_it_ends() {
        let mut schedule = running(Owner::Task);
        assert!(schedule.cancel() && !schedule.cancel());
        assert!(!schedule.try_begin(Owner::Task) && schedule.take_awaited());
        schedule.end();
        assert!(!schedule.cancel() && !schedule.take_awaited());
        assert!(schedule.try_begin(Owner::Task) && !schedule.is_cancelled());
    }

    #[test]
    fn a_full_sync_lasts_as_long_as_any_of_its_replicas() {
        let mut schedule = running(Owner::Replicas(vec![1, 2]));
        assert_eq!(
            [3, 1, 1, 2].map(|id| schedule.handle_replica_lost(id)),
            [false, false, false, true]
        );
    }

    #[test]
    fn a_flush_cancels_only_a_background_save() {
        let owners = [Owner::Task, Owner::Replicas(vec![1]), Owner::BackgroundSave];
        assert_eq!(owners.map(|owner| running(owner).handle_flush()), [false, false, true]);
    }

    #[test]
    fn the_first_cancellation_decides_whether_the_snapshot_has_failed() {
        let mut aborted = running(Owner::Task);
        let mut preempted = running(Owner::Task);
        assert!(aborted.abort() && !aborted.cancel() && !aborted.was_preempted());
        assert!(preempted.cancel() && !preempted.abort() && preempted.was_preempted());
    }
}
