//! The right to take the one snapshot that may run, its cancellation, and the state that all
//! workers share.

use ringfort_replication::snapshot::{Merger, Owner, Saves, Schedule};
use ringfort_server::conditions::{self, until};
use ringfort_server::tasks::next_iteration;
use ringfort_server::{Handle, lock};

use crate::snapshot::sinks::update_merger;
use crate::snapshot::timeline::Timeline;
use crate::{Context, PersistenceShared, configure_appender};

/// The state and statistics of snapshots that all workers share.
#[derive(Debug)]
pub(crate) struct SnapshotState {
    pub schedule: Schedule,
    pub saves: Saves,
    /// How long commands were blocked while the last snapshot was started, in microseconds.
    pub pause_us: u64,
    pub snapshots: u64,
    pub keys_done: u64,
    pub keys_total: u64,
    /// The progress and timing of the latest snapshot, for INFO. `None` before the first one.
    pub timeline: Option<Timeline>,
}

impl SnapshotState {
    pub(crate) fn new(now_s: i64) -> SnapshotState {
        SnapshotState {
            schedule: Schedule::default(),
            saves: Saves::new(now_s),
            pause_us: 0,
            snapshots: 0,
            keys_done: 0,
            keys_total: 0,
            timeline: None,
        }
    }

    /// Returns the timeline of the latest snapshot. Panics before the first snapshot point.
    pub fn since_snapshot_point(&mut self) -> &mut Timeline {
        self.timeline.as_mut().expect("the timeline is created at the snapshot point")
    }
}

impl PersistenceShared {
    /// Returns whether anything holds the exclusive right to take a snapshot.
    pub fn is_snapshot_running(&self) -> bool {
        lock(&self.snapshot).schedule.is_busy()
    }

    /// Returns whether the running snapshot has been cancelled.
    pub fn is_snapshot_cancelled(&self) -> bool {
        lock(&self.snapshot).schedule.is_cancelled()
    }

    /// Returns the keys that the running snapshot has scanned, and their total.
    pub fn snapshot_progress(&self) -> Option<(u64, u64)> {
        let state = lock(&self.snapshot);
        if state.schedule.is_busy() { Some((state.keys_done, state.keys_total)) } else { None }
    }

    /// Returns the client IDs of the replicas that own the running snapshot, if any do.
    pub fn snapshot_replicas(&self) -> Option<Vec<u64>> {
        lock(&self.snapshot).schedule.replicas().map(<[u64]>::to_vec)
    }

    /// Returns whether a snapshot could not start since the last call, because one was running.
    pub fn take_snapshot_awaited(&self) -> bool {
        lock(&self.snapshot).schedule.take_awaited()
    }

    /// Records the end of a snapshot, and whether any recipient got all of it.
    pub fn note_snapshot_ended(&self, is_taken: bool) {
        lock(&self.snapshot).since_snapshot_point().end(is_taken);
    }

    /// Schedules a BGSAVE, which starts once no other snapshot is running.
    pub fn schedule_save(&self) {
        lock(&self.snapshot).saves.schedule();
    }
}

/// Takes the exclusive right to take a snapshot. Returns false if a snapshot is in progress.
pub fn try_reserve(cx: &impl Context, owner: Owner) -> bool {
    let is_reserved = lock(&cx.persistence().shared.snapshot).schedule.try_begin(owner);
    if is_reserved {
        configure_appender(cx);
    }
    is_reserved
}

/// Cancels the running snapshot, if any. It ends asynchronously.
pub fn cancel(cx: &mut impl Context) {
    cancel_if(cx, Schedule::cancel);
}

/// Aborts the running snapshot, which counts as a failure. Returns whether there was one.
pub fn abort(cx: &mut impl Context) -> bool {
    cancel_if(cx, Schedule::abort)
}

/// Like [`abort`], but the failure stops no writes.
pub fn abort_without_stopping_writes(cx: &mut impl Context) -> bool {
    cancel_if(cx, Schedule::abort_without_stopping_writes)
}

/// Cancels a running BGSAVE for FLUSHALL or BGSAVE CANCEL. Returns whether there was one.
pub fn cancel_background_save(cx: &mut impl Context) -> bool {
    cancel_if(cx, Schedule::handle_flush)
}

/// Removes the replica with client ID `id` from the running snapshot, and cancels the snapshot if
/// no replica is left.
pub fn forget_sink(cx: &mut impl Context, id: u64) {
    cancel_if(cx, |schedule| schedule.handle_replica_lost(id));
}

fn cancel_if(cx: &mut impl Context, input: impl FnOnce(&mut Schedule) -> bool) -> bool {
    let is_cancelled = input(&mut lock(&cx.persistence().shared.snapshot).schedule);
    if is_cancelled {
        // Defer this: it closes connections, and the caller may be serving one of them.
        let handle = cx.task_handle();
        cx.spawn(async move { handle.borrow_mut().post_all(drop_cancelled_sinks) });
    }
    is_cancelled
}

pub(super) fn drop_cancelled_sinks(cx: &mut impl Context) {
    if lock(&cx.persistence().shared.snapshot).schedule.is_cancelled() {
        update_merger(cx, Merger::cancel);
    }
}

/// Waits until a cancelled snapshot has ended, if there is one.
pub async fn wait_for_cancelled(cx: &Handle<impl Context>) {
    until(cx, |cx| !lock(&cx.persistence().shared.snapshot).schedule.is_winding_down()).await;
}

/// Cancels any running snapshot and takes the exclusive right to start one, for example before the
/// databases are replaced. Replicas that were receiving the snapshot are disconnected, and a
/// partial file is deleted. Call [`release`] afterwards.
pub async fn interrupt(cx: &Handle<impl Context>) {
    while !try_reserve(&*cx.borrow(), Owner::Task) {
        cancel(&mut *cx.borrow_mut());
        next_iteration().await;
        // Another snapshot may begin as soon as this one has ended, and must be cancelled too.
        wait_for_cancelled(cx).await;
    }
}

/// Releases the exclusive right to take a snapshot, and starts a pending full sync, BGSAVE or AOF
/// rewrite. Call this once all workers have finished scanning their keys.
pub fn release<C: Context>(cx: &Handle<C>) {
    let mut cx = cx.borrow_mut();
    lock(&cx.persistence().shared.snapshot).schedule.end();
    conditions::wake_all(&mut *cx);
    configure_appender(&*cx);
    cx.post(0, C::start_next_snapshot);
}
