//! The node's files on disk: which ones startup and DEBUG RELOAD load, and where the file of a full
//! sync is kept.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_config::disk;
use ringfort_engine::locks::lock_all;
use ringfort_process::temporary_files;
use ringfort_resp::error::Error;
use ringfort_server::tasks::blocking_io;

use crate::history::{log_own_writes, resume_replication_at};
use crate::persistence::load::{
    Duplicates, LoadGuard, commit, commit_with, drop_load, open, read_file, try_begin_load,
};
use crate::persistence::snapshot::{self, FrozenDataset};
use crate::persistence::{Loading, PersistenceError, append_only};
use crate::worker::{Worker, WorkerHandle};

/// Keeps the RDB file of a completed full sync for the next startup, as the AOF base or as
/// `dbfilename`. The caller must hold the exclusive right to take a snapshot.
pub async fn keep_received(worker: &WorkerHandle, path: &Path) {
    if append_only::begin_with(worker, path).await {
        return;
    }
    let name = PathBuf::from(worker.borrow().node().config.persistence.dbfilename.to_string());
    let path = path.to_owned();
    let rename = move || {
        disk::rename(&path, &name).inspect_err(|_| {
            let _ = std::fs::remove_file(&path);
        })
    };
    if let Err(error) = blocking_io(worker, rename).await {
        ringfort_server::warning!("Cannot keep the RDB file received from the MASTER: {error}");
    }
}

/// DEBUG RELOAD: saves if `saves` is set, then replaces the dataset with the configured RDB file.
/// Writes are blocked throughout, because any between the save and the load would be lost.
pub async fn reload(worker: &WorkerHandle, saves: bool) -> Result<(), Error> {
    let load_guard = try_begin_load(&worker.borrow());
    let load_guard = load_guard.ok_or(Error::new("ERR Another load is in progress"))?;
    snapshot::interrupt(worker).await;
    let still = FrozenDataset::begin(worker).await;
    let result = reload_still(worker, &load_guard, &still, saves).await;
    still.end(worker).await;
    snapshot::release(worker);
    result
}

async fn reload_still(
    worker: &WorkerHandle,
    load_guard: &LoadGuard,
    still: &FrozenDataset,
    saves: bool,
) -> Result<(), Error> {
    if saves {
        let saved = snapshot::save_locked(worker, Some(still)).await;
        saved.map_err(|error| Error::text(format!("ERR {error}")))?;
    }
    let shared = Arc::clone(&worker.borrow().node().shared);
    let path = PathBuf::from(worker.borrow().node().config.persistence.dbfilename.to_string());
    let loaded = async {
        let file = open(worker, &path).await?;
        // This only resets the load counters. Clients wait for the locks, so they need not be
        // rejected.
        shared.persistence.loading.begin(Loading::NO, 0, 0);
        read_file(worker, &file, load_guard, false, false).await?;
        let anew = |_: &mut Worker| {
            if !saves {
                // The AOF does not contain this data, so it must start afresh.
                shared.persistence.append_only.close();
            }
        };
        commit_with(worker, still.locked(), load_guard, Duplicates::Refuse, anew).await
    };
    let loaded: Result<(), PersistenceError> = loaded.await;
    loaded.map_err(|error| {
        ringfort_server::warning!("DEBUG RELOAD: {error}");
        drop_load(&mut worker.borrow_mut(), load_guard.number);
        Error::new("ERR Error trying to load the RDB dump, check server logs.")
    })
}

/// Loads the AOF or the RDB file at startup. After an error the node must not start.
pub async fn load_at_start(worker: &WorkerHandle) -> Result<(), PersistenceError> {
    let shared = Arc::clone(&worker.borrow().node().shared);
    // The cluster may make this node a replica meanwhile; its full sync has to wait for this load.
    let load_guard = try_begin_load(&worker.borrow()).ok_or(PersistenceError::OtherLoad)?;
    load_files(worker, &load_guard).await?;
    shared.persistence.loading.end();
    shared.persistence.update_loading();
    Ok(())
}

async fn load_files(worker: &WorkerHandle, load_guard: &LoadGuard) -> Result<(), PersistenceError> {
    temporary_files::warn_of_leftovers();
    if worker.borrow().node().config.persistence.appendonly {
        return append_only::begin(worker, load_guard).await;
    }
    if let Some(found) = append_only::AofDirectory::of(&worker.borrow()).found() {
        ringfort_server::warning!(
            "{} is not loaded because 'appendonly' is 'no'. Data that exists only there is missing: \
             start with 'appendonly yes' to load it",
            found.display()
        );
    }
    load_snapshot(worker, load_guard).await
}

/// Loads the configured RDB file, if it exists. A replid and offset in the file avoid full syncs: a
/// replica asks its primary to continue from there, and a primary keeps them as its secondary
/// replid. After an error the node must not start.
pub async fn load_snapshot(
    worker: &WorkerHandle,
    load_guard: &LoadGuard,
) -> Result<(), PersistenceError> {
    let path = PathBuf::from(worker.borrow().node().config.persistence.dbfilename.to_string());
    let shared = Arc::clone(&worker.borrow().node().shared);
    let follows = shared.history.is_replica();
    let metadata = match std::fs::metadata(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        // After any other error the file may exist, and the next save would replace it.
        metadata => metadata.map_err(|error| PersistenceError::in_file(&path, error))?,
    };
    let at_fault = |error: PersistenceError| PersistenceError::in_file(&path, error);
    let started = std::time::Instant::now();
    ringfort_server::notice!("Loading RDB file {}, {} bytes", path.display(), metadata.len());
    shared.persistence.loading.total_bytes.store(metadata.len(), Relaxed);
    let file = open(worker, &path).await.map_err(at_fault)?;
    let (position, end) =
        read_file(worker, &file, load_guard, !follows, false).await.map_err(at_fault)?;
    let stored =
        blocking_io(worker, move || append_only::checksum::stored_in_rdb(&file, end.offset)).await;
    let has_checksum =
        stored.map_err(|error| at_fault(error.into()))?.is_some() || end.has_frame_checksum;
    // No snapshot can be running, because none starts during a blocking load.
    commit(worker, load_guard, Duplicates::Refuse, |worker| {
        let (Some(replid), Some(offset)) = (position.replid, position.offset) else { return };
        if has_checksum {
            return resume_replication_at(worker, replid, offset, position.database.unwrap_or(0));
        }
        shared.history.update(|it| it.mark_whole());
        ringfort_server::notice!(
            "The RDB has no checksum, so an edit would go unnoticed. Its replication offset is \
             ignored, and replication resumes with a full sync"
        );
    })
    .await
    .map_err(at_fault)?;
    // Enable logging before clients are served and before any key expires.
    let locked = lock_all(worker).await;
    locked.on_all_workers(worker, log_own_writes).await;
    locked.release(worker);
    let keys = shared.persistence.loading.keys_loaded.load(Relaxed);
    let expired = shared.persistence.loading.keys_expired.load(Relaxed);
    let empty = shared.persistence.loading.keys_empty.load(Relaxed);
    ringfort_server::notice!(
        "Done loading RDB, keys loaded: {keys}, keys expired: {expired}, empty keys skipped: {empty}."
    );
    ringfort_server::notice!("DB loaded from disk: {:.3} seconds", started.elapsed().as_secs_f64());
    Ok(())
}
