//! The node's files on disk: which ones startup and DEBUG RELOAD load, and where the file of a full
//! sync is kept.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_apply::history::{log_own_writes, resume_replication_at};
use ringfort_config::disk;
use ringfort_engine::locks::lock_all;
use ringfort_process::temporary_files;
use ringfort_replication::synchronous::Term;
use ringfort_resp::error::Error;
use ringfort_resp::log_text;
use ringfort_server::Handle;
use ringfort_server::tasks::blocking_io;

use crate::load::{
    Duplicates, LoadGuard, LoadPass, commit, commit_with, drop_load, open, read_file,
    try_begin_load,
};
use crate::snapshot::{self, FrozenDataset};
use crate::{Context, PersistenceError, append_only};

/// Keeps the RDB file of a completed full sync for the next startup, as the AOF base or as
/// `dbfilename`. The caller must hold the exclusive right to take a snapshot.
pub async fn keep_received(cx: &Handle<impl Context>, path: &Path) {
    if append_only::begin_with(cx, path).await {
        return;
    }
    let name = PathBuf::from(cx.borrow().config().persistence.dbfilename.to_string());
    let path = path.to_owned();
    let rename = move || {
        disk::rename(&path, &name).inspect_err(|_| {
            let _ = std::fs::remove_file(&path);
        })
    };
    if let Err(error) = blocking_io(cx, rename).await {
        ringfort_server::warning!("Cannot keep the RDB file received from the MASTER: {error}");
    }
}

/// DEBUG RELOAD: saves if `saves` is set, then replaces the dataset with the configured RDB file.
/// Writes are blocked throughout, because any between the save and the load would be lost.
pub async fn reload(cx: &Handle<impl Context>, saves: bool) -> Result<(), Error> {
    let load_guard = try_begin_load(&*cx.borrow());
    let load_guard = load_guard.ok_or(Error::new("ERR Another load is in progress"))?;
    snapshot::interrupt(cx).await;
    let frozen = FrozenDataset::begin(cx).await;
    let result = reload_frozen(cx, &load_guard, &frozen, saves).await;
    frozen.end(cx).await;
    snapshot::release(cx);
    result
}

async fn reload_frozen<C: Context>(
    cx: &Handle<C>,
    load_guard: &LoadGuard,
    frozen: &FrozenDataset,
    saves: bool,
) -> Result<(), Error> {
    if saves {
        let saved = snapshot::save_locked(cx, Some(frozen)).await;
        saved.map_err(|error| Error::text(format!("ERR {error}")))?;
    }
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    let path = PathBuf::from(cx.borrow().config().persistence.dbfilename.to_string());
    let loaded = async {
        let file = open(cx, &path).await?;
        // This only resets the load counters. Clients wait for the locks, so they need not be
        // rejected.
        shared.begin_loading(None, 0, 0);
        read_file(cx, &file, load_guard, false, LoadPass::Load).await?;
        let anew = |_: &mut C| {
            if !saves {
                // The AOF does not contain this data, so it must start afresh.
                shared.append_only.close();
            }
        };
        commit_with(cx, frozen.locked(), load_guard, Duplicates::Refuse, anew).await
    };
    let loaded: Result<(), PersistenceError> = loaded.await;
    loaded.map_err(|error| {
        ringfort_server::warning!("DEBUG RELOAD: {error}");
        drop_load(&mut *cx.borrow_mut(), load_guard.number());
        Error::new("ERR Error trying to load the RDB dump, check server logs.")
    })
}

/// The files that a node has loaded at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartupData {
    Nothing,
    /// `log_term` is the term of a synchronous member's data.
    Snapshot {
        log_term: Option<Term>,
    },
    /// `offset` is the last replication offset that the AOF records for a primary under Sentinel.
    Aof {
        offset: Option<u64>,
    },
}

/// Loads the AOF or the RDB file at startup, and awaits `before_serving` while clients still get
/// LOADING errors. After an error the node must not start.
pub async fn load_at_start(
    cx: &Handle<impl Context>,
    before_serving: impl AsyncFnOnce(StartupData),
) -> Result<StartupData, PersistenceError> {
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    // The cluster may make this node a replica meanwhile; its full sync has to wait for this load.
    let load_guard = try_begin_load(&*cx.borrow()).ok_or(PersistenceError::OtherLoad)?;
    let data = load_files(cx, &load_guard).await?;
    before_serving(data).await;
    shared.set_loading_mode(None);
    shared.loading.has_started.store(true, Relaxed);
    Ok(data)
}

async fn load_files(
    cx: &Handle<impl Context>,
    load_guard: &LoadGuard,
) -> Result<StartupData, PersistenceError> {
    temporary_files::warn_of_leftovers();
    if cx.borrow().config().persistence.appendonly {
        return append_only::begin(cx, load_guard).await;
    }
    if let Some(found) = append_only::AofDirectory::of(&*cx.borrow()).found() {
        ringfort_server::warning!(
            "{} is not loaded because 'appendonly' is 'no'. Data that exists only there is missing: \
             start with 'appendonly yes' to load it",
            found.display()
        );
    }
    load_snapshot(cx, load_guard).await
}

/// Loads the configured RDB file, if it exists. A replid and offset in the file avoid full syncs: a
/// replica asks its primary to continue from there, and a primary keeps them as its secondary
/// replid. After an error the node must not start.
pub async fn load_snapshot(
    cx: &Handle<impl Context>,
    load_guard: &LoadGuard,
) -> Result<StartupData, PersistenceError> {
    let path = PathBuf::from(cx.borrow().config().persistence.dbfilename.to_string());
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    let is_replica = shared.history.is_replica();
    let metadata = match std::fs::metadata(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Ok(StartupData::Nothing);
        }
        // After any other error the file may exist, and the next save would replace it.
        metadata => metadata.map_err(|error| PersistenceError::in_file(&path, error))?,
    };
    let at_fault = |error: PersistenceError| PersistenceError::in_file(&path, error);
    let started = std::time::Instant::now();
    ringfort_server::notice!("Loading RDB file {}, {} bytes", path.display(), metadata.len());
    shared.loading.total_bytes.store(metadata.len(), Relaxed);
    let file = open(cx, &path).await.map_err(at_fault)?;
    let (position, end) =
        read_file(cx, &file, load_guard, !is_replica, LoadPass::Load).await.map_err(at_fault)?;
    let stored =
        blocking_io(cx, move || append_only::checksum::stored_in_rdb(&file, end.offset)).await;
    let has_checksum =
        stored.map_err(|error| at_fault(error.into()))?.is_some() || end.has_frame_checksum;
    // No snapshot can be running, because none starts during a blocking load.
    commit(cx, load_guard, Duplicates::Refuse, |cx| {
        shared.history.update(|history| position.describe_to(history));
        let (Some(replid), Some(offset)) = (position.replid, position.offset) else { return };
        if has_checksum {
            resume_replication_at(cx, replid, offset, position.database.unwrap_or(0));
            if position.has_diverged {
                let new = ringfort_process::random::replid();
                shared.history.update(|history| history.inherit_divergence(new));
            }
            return;
        }
        shared.history.update(|history| history.mark_whole());
        ringfort_server::notice!(
            "The RDB has no checksum, so an edit would go unnoticed. Its replication offset is \
             ignored, and replication resumes with a full sync"
        );
    })
    .await
    .map_err(at_fault)?;
    // A write or an expiry that the log lacks would never reach the replicas that resume from it.
    // So logging starts before clients are served and before any key expires.
    let locked = lock_all(cx).await;
    locked.on_all_workers(cx, log_own_writes).await;
    locked.release(cx);
    let keys = shared.loading.keys_loaded.load(Relaxed);
    let expired = shared.loading.keys_expired.load(Relaxed);
    let empty = shared.loading.keys_empty.load(Relaxed);
    ringfort_server::notice!(
        "{}, keys loaded: {keys}, keys expired: {expired}, {}: {empty}.",
        log_text::RDB_LOADED,
        log_text::EMPTY_KEYS_SKIPPED
    );
    ringfort_server::notice!(
        "Loaded the RDB file in {:.3} seconds",
        started.elapsed().as_secs_f64()
    );
    Ok(StartupData::Snapshot { log_term: position.log_summary.map(|summary| summary.log_term) })
}
