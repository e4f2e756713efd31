//! The data that the node has on its disk: which files the start and DEBUG RELOAD load, and where that of a full sync goes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::error::Error;
use ringfort_server::tasks::blocking_io;

use super::load::{Claim, Duplicates, Fault, commit, commit_with, open, read_file};
use super::snapshot::{self, Still};
use super::{Loading, append_only};
use crate::data::claims::claim_all;
use crate::data::core::{Core, CoreHandle};
use crate::disk;
use crate::startup::temporary_files;

/// The file of a full sync, whose data is in place, becomes what the next start loads. The caller has the streamer.
pub async fn keep_received(core: &CoreHandle, path: &Path) {
    if append_only::begin_with(core, path).await {
        return;
    }
    let name = PathBuf::from(core.borrow().config.persistence.dbfilename.to_string());
    let path = path.to_owned();
    let rename = move || {
        disk::rename(&path, &name).inspect_err(|_| {
            let _ = std::fs::remove_file(&path);
        })
    };
    if let Err(error) = blocking_io(core, rename).await {
        crate::warning!("The snapshot of the MASTER could not be kept as a file: {error}");
    }
}

/// DEBUG RELOAD: saves, if asked to, and puts the configured file in the place of the data. Nothing is written meanwhile, or
/// what came between the cut and the commit would be lost.
pub async fn reload(core: &CoreHandle, saves: bool) -> Result<(), Error> {
    let claim = core.borrow().claim_load();
    let claim = claim.ok_or(Error::new("ERR Data is being loaded already"))?;
    snapshot::interrupt(core).await;
    let still = Still::begin(core).await;
    let result = reload_still(core, &claim, &still, saves).await;
    still.end(core).await;
    snapshot::release(core);
    result
}

async fn reload_still(
    core: &CoreHandle,
    claim: &Claim,
    still: &Still,
    saves: bool,
) -> Result<(), Error> {
    if saves {
        let saved = snapshot::save_claimed(core, Some(still)).await;
        saved.map_err(|error| Error::text(format!("ERR {error}")))?;
    }
    let replication = Arc::clone(&core.borrow().shared.replication);
    let path = PathBuf::from(core.borrow().config.persistence.dbfilename.to_string());
    let loaded = async {
        let file = open(core, &path).await?;
        // For what it counts. Clients wait, so they need not be refused.
        replication.loading.begin(Loading::NO, 0, 0);
        read_file(core, &file, claim, false, false).await?;
        let anew = |_: &mut Core| {
            if !saves {
                // An append-only file knows nothing of this data: it begins anew.
                replication.append_only.close(&replication);
            }
        };
        Ok(commit_with(core, still.claimed(), claim, Duplicates::Refuse, anew).await?)
    };
    let loaded: Result<(), Fault> = loaded.await;
    loaded.map_err(|error| {
        crate::warning!("DEBUG RELOAD: {error}");
        core.borrow_mut().drop_load(claim.number);
        Error::new("ERR Error trying to load the RDB dump, check server logs.")
    })
}

/// At the start: loads the append-only files, or the snapshot. Error: what is wrong; the node must not go on.
pub async fn load_at_start(core: &CoreHandle) -> Result<(), String> {
    let replication = Arc::clone(&core.borrow().shared.replication);
    // A cluster may tell this node meanwhile to follow another, whose data has to wait.
    let claim = core.borrow().claim_load().ok_or("Data is being loaded already")?;
    load_files(core, &claim).await?;
    replication.loading.end();
    replication.update_loading();
    Ok(())
}

async fn load_files(core: &CoreHandle, claim: &Claim) -> Result<(), String> {
    temporary_files::warn_of_leftovers();
    if core.borrow().config.persistence.appendonly {
        return append_only::begin(core, claim).await;
    }
    if let Some(found) = append_only::Folder::of(&core.borrow()).found() {
        crate::warning!(
            "{} is not read, as 'appendonly' is 'no'. Data that stands only there is missing: start with 'appendonly yes' to have it",
            found.display()
        );
    }
    load_snapshot(core, claim).await
}

/// Loads the configured file, if there is one. A file that has a replid and an offset spares full syncs: a replica
/// asks its primary to go on from there, and a primary keeps them as its second replid, for its replicas. Error: what is wrong
/// with the file; the node must not go on.
pub async fn load_snapshot(core: &CoreHandle, claim: &Claim) -> Result<(), String> {
    let path = PathBuf::from(core.borrow().config.persistence.dbfilename.to_string());
    let replication = Arc::clone(&core.borrow().shared.replication);
    let follows = replication.is_replica();
    let metadata = match std::fs::metadata(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        // After any other error the file may exist, and the next save would replace it.
        metadata => metadata.map_err(|error| format!("{}: {error}", path.display()))?,
    };
    let at_fault = |fault: Fault| format!("{}: {fault}", path.display());
    let started = std::time::Instant::now();
    crate::notice!("Loading RDB file {}, {} bytes", path.display(), metadata.len());
    let now_s = core.borrow().server.now.wall_ms / 1000;
    // Before anything is awaited: no client must take a node for empty that has not loaded yet, nor load before it.
    replication.loading.begin(Loading::REFUSING, metadata.len(), now_s);
    replication.update_loading();
    let file = open(core, &path).await.map_err(|error| at_fault(error.into()))?;
    let (position, end) = read_file(core, &file, claim, !follows, false).await.map_err(at_fault)?;
    let stored = blocking_io(core, move || append_only::checksum::stored_in_rdb(&file, end)).await;
    let has_checksum = stored.map_err(|error| at_fault(error.into()))?.is_some();
    // No snapshot is under way: none begins while clients are refused.
    commit(core, claim, Duplicates::Refuse, |core| {
        let (Some(replid), Some(offset)) = (position.replid, position.offset) else { return };
        if has_checksum {
            return core.go_on_from(replid, offset, position.database.unwrap_or(0));
        }
        replication.is_whole.store(true, Relaxed);
        crate::notice!(
            "The RDB has no checksum, so an edit would go unnoticed. Its replication offset is \
             ignored, and replication resumes with a full sync"
        );
    })
    .await
    .map_err(|error| at_fault(error.into()))?;
    // Before clients come, and before anything expires.
    let claimed = claim_all(core).await;
    claimed.on_all_cores(core, Core::log_own_writes).await;
    claimed.release(core);
    let keys = replication.loading.keys_loaded.load(Relaxed);
    let expired = replication.loading.keys_expired.load(Relaxed);
    let empty = replication.loading.keys_empty.load(Relaxed);
    crate::notice!(
        "Done loading RDB, keys loaded: {keys}, keys expired: {expired}, empty keys skipped: {empty}."
    );
    crate::notice!("DB loaded from disk: {:.3} seconds", started.elapsed().as_secs_f64());
    Ok(())
}
