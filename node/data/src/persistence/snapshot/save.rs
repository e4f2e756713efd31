//! Snapshots to permanent files: SAVE, BGSAVE and the AOF base.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_engine::restriction;
use ringfort_replication::log::Reader;
use ringfort_replication::snapshot::Owner;
use ringfort_server::lock;

use crate::persistence::PersistenceError;
use crate::persistence::load::is_data_partial;
use crate::persistence::snapshot::sinks::Sink;
use crate::persistence::snapshot::timeline::SnapshotPurpose;
use crate::persistence::snapshot::{
    FrozenDataset, SnapshotOptions, capture_options, cut, file_sink, give_up, interrupt, release,
    snapshot_frozen, stream, try_reserve,
};
use crate::worker::{Worker, WorkerHandle};

/// Saves the dataset to the configured RDB file. Fails if a load or another snapshot is in
/// progress.
pub async fn save(worker: &WorkerHandle) -> Result<(), PersistenceError> {
    if is_data_partial(&worker.borrow()) {
        return Err(PersistenceError::Loading);
    }
    if !try_reserve(&worker.borrow(), Owner::Task) {
        return Err(PersistenceError::OtherSnapshot);
    }
    let result = save_locked(worker, None).await;
    release(worker);
    result
}

/// Saves the RDB file immediately, cancelling any running snapshot. That snapshot's replicas must
/// request a new sync.
pub async fn save_before_all(worker: &WorkerHandle) -> Result<(), PersistenceError> {
    interrupt(worker).await;
    let result = save_locked(worker, None).await;
    release(worker);
    result
}

/// Saves the RDB file. The caller must hold the exclusive right to take a snapshot, and passes
/// `still` if it has also locked all stripes.
pub async fn save_locked(
    worker: &WorkerHandle,
    still: Option<&FrozenDataset>,
) -> Result<(), PersistenceError> {
    let (snapshot_options, path) = {
        let worker = worker.borrow();
        let persistence = &worker.node().config.persistence;
        let path = PathBuf::from(std::ffi::OsStr::new(&*persistence.dbfilename.to_string()));
        note_save_started(&worker);
        (snapshot_options_for_file(&worker, SnapshotPurpose::Save, false), path)
    };
    let cut = match still {
        Some(still) => snapshot_frozen(worker, still, snapshot_options).await,
        None => cut(worker, snapshot_options).await,
    };
    let dirty = cut.dirty;
    let (sink, answer) = file_sink(&mut worker.borrow_mut(), path);
    if let Some(still) = still {
        still.lend(worker, true).await;
    }
    stream(worker, cut, vec![Sink::File(Some(sink))]).await;
    if let Some(still) = still {
        still.lend(worker, false).await;
    }
    let done = answer.await;
    let worker = worker.borrow();
    let shared = Arc::clone(&worker.node().shared);
    let mut report = lock(&shared.persistence.snapshot);
    let now = worker.server().now();
    report.since_snapshot_point().end(done.is_ok());
    report.saves.handle_ended(done.is_ok().then_some(dirty), now.mono_ms(), now.wall_ms / 1000);
    match &done {
        Ok(_) => ringfort_server::notice!("DB saved on disk"),
        Err(_) if report.schedule.is_cancelled() => {}
        Err(error) => ringfort_server::warning!("Write error while saving DB to the disk: {error}"),
    }
    drop(report);
    update_save_restriction(&worker);
    done.map(drop)
}

fn note_save_started(worker: &Worker) {
    let (now, snapshot) = (worker.server().now(), &worker.node().shared.persistence.snapshot);
    lock(snapshot).saves.handle_started(now.mono_ms(), now.wall_ms / 1000);
}

/// A callback that runs at the snapshot point of an AOF base, while the data is frozen. It receives
/// a log reader at that point and the database selected in a replica's stream.
pub trait AtSnapshotPoint:
    FnOnce(&Worker, Option<Reader>, Option<u32>) -> Result<(), PersistenceError>
{
}

impl<F: FnOnce(&Worker, Option<Reader>, Option<u32>) -> Result<(), PersistenceError>>
    AtSnapshotPoint for F
{
}

/// Writes a snapshot to `path` as an AOF base. The caller must hold the exclusive right to take a
/// snapshot. `is_logged` says whether later writes are appended after it.
pub async fn write_base(
    worker: &WorkerHandle,
    path: PathBuf,
    is_logged: bool,
    at_snapshot_point: impl AtSnapshotPoint,
) -> Result<(), PersistenceError> {
    let snapshot_options =
        snapshot_options_for_file(&worker.borrow(), SnapshotPurpose::Rewrite, is_logged);
    let still = FrozenDataset::begin(worker).await;
    let mut cut = snapshot_frozen(worker, &still, snapshot_options).await;
    let begun = at_snapshot_point(&worker.borrow(), cut.readers.pop().flatten(), cut.database);
    if begun.is_err() {
        give_up(&mut worker.borrow_mut());
    }
    still.end(worker).await;
    let (sink, answer) = file_sink(&mut worker.borrow_mut(), path);
    stream(worker, cut, vec![Sink::File(Some(sink))]).await;
    let done = answer.await;
    lock(&worker.borrow().node().shared.persistence.snapshot)
        .since_snapshot_point()
        .end(done.is_ok());
    begun.and(done.map(drop))
}

/// Returns the options for a snapshot to a file. `is_logged` means that it is an AOF base after
/// which later writes are appended, so it needs a replication log reader.
fn snapshot_options_for_file(
    worker: &Worker,
    purpose: SnapshotPurpose,
    is_logged: bool,
) -> SnapshotOptions {
    let options = capture_options(worker, worker.node().config.persistence.rdbcompression);
    SnapshotOptions {
        purpose,
        options,
        newer_versions: worker.node().config.persistence.rdb_compat.newer_versions(),
        log_it: is_logged,
        readers: usize::from(is_logged),
        omits: false,
    }
}

/// Starts a BGSAVE. Returns false if another snapshot or a load is in progress.
pub fn start_save(worker: &mut Worker) -> bool {
    let may_start = !is_data_partial(worker) && try_reserve(worker, Owner::BackgroundSave);
    if may_start {
        spawn_save(worker);
    }
    may_start
}

fn spawn_save(worker: &mut Worker) {
    let handle = worker.server().handle();
    ringfort_server::notice!("Background saving started");
    note_save_started(worker);
    {
        let keys = worker.shared().workers.iter().map(|worker| worker.keys.load(Relaxed));
        let mut report = lock(&worker.node().shared.persistence.snapshot);
        // This is an estimate until the snapshot point gives the exact count.
        (report.keys_done, report.keys_total) = (0, keys.sum());
    }
    worker.server_mut().spawn(async move {
        // Only a background save has no caller to report a failure to, so clients learn of it
        // through rejected writes.
        if save_locked(&handle, None).await.is_ok() {
            ringfort_server::notice!("Background saving terminated with success");
        } else if lock(&handle.borrow().node().shared.persistence.snapshot).schedule.was_preempted()
        {
            ringfort_server::notice!("Background saving was cancelled");
        } else {
            ringfort_server::warning!("Background saving error");
            let worker = handle.borrow();
            lock(&worker.node().shared.persistence.snapshot).saves.handle_background_failure();
            update_save_restriction(&worker);
        }
        release(&handle);
    });
}

/// Starts a scheduled BGSAVE, which could not start earlier because of EXEC or a full sync.
pub fn start_scheduled_save(worker: &mut Worker) {
    let scheduled = lock(&worker.node().shared.persistence.snapshot).saves.take_scheduled();
    if scheduled && !start_save(worker) {
        lock(&worker.node().shared.persistence.snapshot).saves.schedule();
    }
}

/// Rejects writes while the last BGSAVE has failed (`stop-writes-on-bgsave-error`).
pub fn update_save_restriction(worker: &Worker) {
    let report = lock(&worker.node().shared.persistence.snapshot);
    let persistence = &worker.node().config.persistence;
    let unsaved = persistence.stop_writes_on_bgsave_error
        && !persistence.save.0.is_empty()
        && report.saves.report().has_failed;
    worker.shared().restrictions.set(restriction::UNSAVED, unsaved);
}

/// Starts a background save if one of the `save` points has been reached.
pub fn save_if_due(worker: &mut Worker) {
    let points = &worker.node().config.persistence.save.0;
    if points.is_empty() || is_data_partial(worker) {
        return;
    }
    let changes: u64 =
        worker.shared().workers.iter().map(|worker| worker.changes.load(Relaxed)).sum();
    let now_s = worker.server().now().wall_ms / 1000;
    let due = lock(&worker.node().shared.persistence.snapshot).saves.due(points, changes, now_s);
    if let Some(point) = due
        && try_reserve(worker, Owner::BackgroundSave)
    {
        ringfort_server::notice!(
            "{} changes in {} seconds. Saving...",
            point.changes,
            point.seconds
        );
        spawn_save(worker);
    }
}
