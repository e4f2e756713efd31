//! Snapshots to permanent files: SAVE, BGSAVE and the AOF base.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_config::RdbCompat;
use ringfort_replication::log::Reader;
use ringfort_replication::snapshot::Owner;
use ringfort_server::holds::Cause;
use ringfort_server::{Handle, lock};

use crate::load::is_data_partial;
use crate::snapshot::point::SnapshotPoint;
use crate::snapshot::sinks::Sink;
use crate::snapshot::timeline::SnapshotPurpose;
use crate::snapshot::{
    FrozenDataset, SnapshotOptions, cancel, capture_options, file_sink, interrupt, release,
    snapshot_frozen, stream, take_point, try_reserve,
};
use crate::{Context, PersistenceError};

/// Saves the dataset to the configured RDB file. Fails if a load or another snapshot is in
/// progress.
pub async fn save(cx: &Handle<impl Context>) -> Result<(), PersistenceError> {
    if is_data_partial(&*cx.borrow()) {
        return Err(PersistenceError::Loading);
    }
    if !try_reserve(&*cx.borrow(), Owner::Task) {
        return Err(PersistenceError::OtherSnapshot);
    }
    let result = save_locked(cx, None).await;
    release(cx);
    result
}

/// Saves the RDB file immediately, cancelling any running snapshot. That snapshot's replicas must
/// request a new sync.
pub async fn save_before_all(cx: &Handle<impl Context>) -> Result<(), PersistenceError> {
    interrupt(cx).await;
    let result = save_locked(cx, None).await;
    release(cx);
    result
}

/// Like [`save_before_all`], but includes the keys of running slot imports, because those may
/// complete before the process exits.
pub async fn save_at_shutdown(cx: &Handle<impl Context>) -> Result<(), PersistenceError> {
    interrupt(cx).await;
    let plain = snapshot_options_for_file(&*cx.borrow(), SnapshotPurpose::Save, false);
    let result = save_with(cx, None, SnapshotOptions { keeps_imports: true, ..plain }).await;
    release(cx);
    result
}

/// Saves the RDB file. The caller must hold the exclusive right to take a snapshot, and passes
/// `frozen` if it has also locked all stripes.
pub async fn save_locked(
    cx: &Handle<impl Context>,
    frozen: Option<&FrozenDataset>,
) -> Result<(), PersistenceError> {
    let snapshot_options = snapshot_options_for_file(&*cx.borrow(), SnapshotPurpose::Save, false);
    save_with(cx, frozen, snapshot_options).await
}

async fn save_with<C: Context>(
    cx: &Handle<C>,
    frozen: Option<&FrozenDataset>,
    snapshot_options: SnapshotOptions<C>,
) -> Result<(), PersistenceError> {
    let path = PathBuf::from(cx.borrow().config().persistence.dbfilename.to_string());
    note_save_started(&*cx.borrow());
    let point = match frozen {
        Some(frozen) => snapshot_frozen(cx, frozen, snapshot_options).await,
        None => take_point(cx, snapshot_options).await,
    };
    warn_of_omitted_data(&*cx.borrow(), &point, "RDB file");
    let dirty = point.dirty;
    let (sink, answer) = file_sink(&mut *cx.borrow_mut(), path);
    if let Some(frozen) = frozen {
        frozen.set_readable(cx, true).await;
    }
    stream(cx, point, vec![Sink::File(Some(sink))]).await;
    if let Some(frozen) = frozen {
        frozen.set_readable(cx, false).await;
    }
    let done = answer.await;
    let cx = cx.borrow();
    let shared = Arc::clone(&cx.persistence().shared);
    let mut report = lock(&shared.snapshot);
    let now = cx.now();
    report.since_snapshot_point().end(done.is_ok());
    let saved_changes = if done.is_ok() { Some(dirty) } else { None };
    report.saves.handle_ended(saved_changes, now.mono_ms(), now.wall_ms / 1000);
    match &done {
        Ok(_) => ringfort_server::notice!("Snapshot saved"),
        Err(_) if report.schedule.is_cancelled() => {}
        Err(error) => ringfort_server::warning!("Cannot save the snapshot: {error}"),
    }
    drop(report);
    update_save_restriction(&*cx);
    done.map(drop)
}

/// Warns if `rdb-compat` keeps data out of the node's own `file`. Refusing the save would lose more
/// than that data, and would prevent a migration to an older server.
fn warn_of_omitted_data(cx: &impl Context, point: &SnapshotPoint, file: &str) {
    let Some(omitted) = point.omitted_data() else { return };
    let warning = format!(
        "The {file} omits {omitted} because of rdb-compat, so a restart loses that data. To keep \
         it, set rdb-compat to auto and write the file again"
    );
    let limiter = &cx.persistence().shared.omission_warnings;
    if lock(limiter).should_warn(&warning, cx.now().mono_ms()) {
        ringfort_server::warning!("{warning}");
    }
}

fn note_save_started(cx: &impl Context) {
    let now = cx.now();
    let snapshot = &cx.persistence().shared.snapshot;
    lock(snapshot).saves.handle_started(now.mono_ms(), now.wall_ms / 1000);
}

/// A callback that runs at the snapshot point of an AOF base, while the data is frozen. It receives
/// a log reader at that point and the database selected in a replica's stream.
pub trait AtSnapshotPoint<C>:
    FnOnce(&C, Option<Reader>, Option<u32>) -> Result<(), PersistenceError>
{
}

impl<C, F: FnOnce(&C, Option<Reader>, Option<u32>) -> Result<(), PersistenceError>>
    AtSnapshotPoint<C> for F
{
}

/// Writes a snapshot to `path` as an AOF base. The caller must hold the exclusive right to take a
/// snapshot. `is_logged` says whether later writes are appended after it.
pub async fn write_base<C: Context>(
    cx: &Handle<C>,
    path: PathBuf,
    is_logged: bool,
    at_snapshot_point: impl AtSnapshotPoint<C>,
) -> Result<(), PersistenceError> {
    let snapshot_options =
        snapshot_options_for_file(&*cx.borrow(), SnapshotPurpose::Rewrite, is_logged);
    let frozen = FrozenDataset::begin(cx).await;
    let mut point = snapshot_frozen(cx, &frozen, snapshot_options).await;
    let begun = at_snapshot_point(&*cx.borrow(), point.readers.pop().flatten(), point.database);
    if begun.is_err() {
        cancel(&mut *cx.borrow_mut());
    }
    frozen.end(cx).await;
    warn_of_omitted_data(&*cx.borrow(), &point, "AOF base");
    let (sink, answer) = file_sink(&mut *cx.borrow_mut(), path);
    stream(cx, point, vec![Sink::File(Some(sink))]).await;
    let done = answer.await;
    cx.borrow().persistence().shared.note_snapshot_ended(done.is_ok());
    begun.and(done.map(drop))
}

/// Returns the options for a snapshot to a file. `is_logged` means that it is an AOF base after
/// which later writes are appended, so it needs a replication log reader.
fn snapshot_options_for_file<C: Context>(
    cx: &C,
    purpose: SnapshotPurpose,
    is_logged: bool,
) -> SnapshotOptions<C> {
    let compat = if cx.is_member() { RdbCompat::Auto } else { cx.config().own_rdb_compat() };
    let options =
        capture_options(cx, cx.config().persistence.rdbcompression, compat.newer_versions());
    SnapshotOptions {
        purpose,
        options,
        newer_versions: compat.newer_versions(),
        starts_log: is_logged,
        readers: usize::from(is_logged),
        keeps_imports: is_logged,
        omits: false,
        log_end: |cx| match cx.persistence().shared.append_only.checkpoint() {
            Some(checkpoint) => (checkpoint.offset, checkpoint.summary),
            None => (cx.history().log.end(), None),
        },
    }
}

/// Starts a BGSAVE. Returns false if another snapshot or a load is in progress.
pub fn start_save(cx: &mut impl Context) -> bool {
    let may_start = !is_data_partial(cx) && try_reserve(cx, Owner::BackgroundSave);
    if may_start {
        spawn_save(cx);
    }
    may_start
}

fn spawn_save(cx: &mut impl Context) {
    let handle = cx.task_handle();
    ringfort_server::notice!("Background save started");
    note_save_started(cx);
    {
        let keys = cx.counters().iter().map(|counters| counters.keys.load(Relaxed));
        let mut report = lock(&cx.persistence().shared.snapshot);
        // This is an estimate until the snapshot point gives the exact count.
        report.keys_done = 0;
        report.keys_total = keys.sum();
    }
    cx.spawn(async move {
        // Only a background save has no caller to report a failure to, so clients learn of it
        // through rejected writes.
        if save_locked(&handle, None).await.is_ok() {
            ringfort_server::notice!("Background save finished");
        } else if lock(&handle.borrow().persistence().shared.snapshot).schedule.was_preempted() {
            ringfort_server::notice!("Background save was cancelled");
        } else {
            ringfort_server::warning!("Background save failed");
            let cx = handle.borrow();
            let mut state = lock(&cx.persistence().shared.snapshot);
            // If an unreadable cold value has failed the save, only a write can remove that value.
            // Refusing writes would then block the repair, even on a replica once it is promoted.
            let stops_writes = !state.schedule.lets_writes_continue();
            state.saves.handle_background_failure(stops_writes);
            drop(state);
            update_save_restriction(&*cx);
        }
        release(&handle);
    });
}

/// Starts a scheduled BGSAVE, which could not start earlier because of EXEC or a full sync.
pub fn start_scheduled_save(cx: &mut impl Context) {
    let scheduled = lock(&cx.persistence().shared.snapshot).saves.take_scheduled();
    if scheduled && !start_save(cx) {
        lock(&cx.persistence().shared.snapshot).saves.schedule();
    }
}

/// Rejects writes while the last BGSAVE has failed (`stop-writes-on-bgsave-error`).
pub fn update_save_restriction(cx: &impl Context) {
    let report = lock(&cx.persistence().shared.snapshot);
    let persistence = &cx.config().persistence;
    let unsaved = persistence.stop_writes_on_bgsave_error
        && !persistence.save.0.is_empty()
        && report.saves.report().stops_writes;
    cx.history().restrictions.set(Cause::Unsaved, unsaved);
}

/// Starts a background save if one of the `save` points has been reached.
pub fn save_if_due(cx: &mut impl Context) {
    let points = &cx.config().persistence.save.0;
    if points.is_empty() || is_data_partial(cx) {
        return;
    }
    let changes: u64 = cx.counters().iter().map(|counters| counters.changes.load(Relaxed)).sum();
    let now_s = cx.now().wall_ms / 1000;
    let due = lock(&cx.persistence().shared.snapshot).saves.due(points, changes, now_s);
    if let Some(point) = due
        && try_reserve(cx, Owner::BackgroundSave)
    {
        ringfort_server::notice!(
            "Reached the save point of {} changes and {} seconds",
            point.changes,
            point.seconds
        );
        spawn_save(cx);
    }
}
