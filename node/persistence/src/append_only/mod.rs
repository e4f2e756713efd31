//! The append-only file (AOF). It is one more reader of the replication log, like a replica, so no
//! worker writes a record twice, and replicas and the AOF see the same order.
//!
//! | module | purpose |
//! | --- | --- |
//! | `directory` | the files and their manifest |
//! | `checksum` | binds the replication offset in the last file to the content of all files |
//! | `output` | copies the log to the open file |
//! | `appender` | the threads and system calls that write and sync |
//! | `helper_thread`, `stats` | how those threads sleep; the appender's sizes and latencies |
//! | `group_commit` | group commit: one sync for many replies |
//! | `progress` | a worker's view of how much is stored and synced |
//! | `rewrite` | BGREWRITEAOF and the initial base |
//! | `maintenance` | configuration changes, periodic work and shutdown |
//! | `load` | startup and DEBUG LOADAOF |
//!
//! Any code that changes the data without the log, such as a full sync, must call
//! [`AppendOnly::close`]. The AOF then starts afresh, from a rewrite or from the received snapshot.

pub(crate) mod appender;
pub(crate) mod checksum;
pub(crate) mod directory;
pub(crate) mod group_commit;
mod helper_thread;
pub mod load;
pub mod maintenance;
pub(crate) mod output;
pub mod progress;
pub mod rewrite;
mod stats;

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};

pub use appender::{Appender, CheckpointSource};
pub use directory::AofDirectory;
pub use load::{begin, reload};
pub use maintenance::{
    end, is_awaiting_base, reconfigure, store_local_writes, store_local_writes_at_shutdown, sync,
    wait_for_base,
};
use output::IncrementWriter;
pub use progress::AofProgress;
pub use rewrite::{begin_with, wait_for_local_writes};
use ringfort_engine::Restrictions;
use ringfort_replication::append_only::checkpoints::Checkpoint;
use ringfort_replication::append_only::rewrites::{RewriteReport, Rewrites};
use ringfort_resp::error::Error;
use ringfort_server::holds::Cause;
use ringfort_server::lock;

use crate::{Context, PersistenceError, configure_appender};

/// The AOF state that all workers share.
#[derive(Default)]
pub struct AppendOnly {
    restrictions: Arc<Restrictions>,
    appender: Mutex<Option<Arc<Appender>>>,
    /// A counter incremented, under the lock of `appender`, whenever the AOF appender changes. Each
    /// worker caches both.
    generation: AtomicU64,
    /// The last AOF error because of which writes were refused.
    failure: Mutex<String>,
    pub(crate) rewrites: Mutex<Rewrites>,
    /// The absolute paths of the AOF files that this process has loaded or written. A rewrite makes
    /// only these obsolete: the data of any other file was never in memory.
    known_files: Arc<Mutex<HashSet<PathBuf>>>,
    locked: Arc<directory::LockedDirectories>,
    checkpoints: OnceLock<CheckpointSource>,
    /// The last checkpoint of the AOF that was loaded at startup, if the log continues from there.
    loaded_checkpoint: OnceLock<Checkpoint>,
    was_truncated: AtomicBool,
    /// Whether the log has said that a crash can lose a replica's own writes.
    has_warned_of_local_writes: AtomicBool,
}

impl AppendOnly {
    pub(super) fn new(restrictions: Arc<Restrictions>) -> AppendOnly {
        AppendOnly { restrictions, ..AppendOnly::default() }
    }

    /// Sets where the appender gets its checkpoints. Call it once, before the
    /// workers start. A second call panics.
    pub fn set_checkpoint_source(&self, source: CheckpointSource) {
        assert!(self.checkpoints.set(source).is_ok(), "the AOF has one source of checkpoints");
    }

    /// Returns the node's current position, if its files are to record that.
    pub(crate) fn checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoints.get()?()
    }

    /// Returns the last checkpoint of the AOF that startup loaded, if the log continues from there.
    pub fn loaded_checkpoint(&self) -> Option<&Checkpoint> {
        self.loaded_checkpoint.get()
    }

    /// Returns whether a tool has truncated the AOF that startup loaded, after its last checkpoint.
    pub fn was_truncated(&self) -> bool {
        self.was_truncated.load(Acquire)
    }

    /// Returns the current appender, or `None` if no AOF is being written.
    pub fn appender(&self) -> Option<Arc<Appender>> {
        lock(&self.appender).clone()
    }

    /// Returns the log offset up to which the AOF is synced, or `None` if there is no AOF or it has
    /// no base yet.
    pub fn synced(&self) -> Option<u64> {
        self.appender()?.synced()
    }

    /// With `appendfsync everysec`, starts the next fsync now, because a client waits for it.
    pub fn hurry(&self) {
        if let Some(appender) = self.appender() {
            appender.hurry();
        }
    }

    pub(crate) fn rewrite_report(&self) -> RewriteReport {
        lock(&self.rewrites).report()
    }

    /// Returns the number of log bytes not yet written to the AOF.
    pub fn unwritten_bytes(&self) -> u64 {
        self.appender().map_or(0, |appender| appender.unwritten_bytes())
    }

    /// Returns the MISCONF error with which writes are rejected while the AOF is failing.
    pub fn error(&self) -> Error {
        Error::text(format!("MISCONF Errors writing to the AOF file: {}", lock(&self.failure)))
    }

    /// Stops the AOF: detaches and returns its appender, if any, and stops rejecting writes for AOF
    /// errors. The appender still writes the log up to its current end, but replies no longer wait
    /// for it.
    pub fn close(&self) -> Option<Arc<Appender>> {
        let mut appender = lock(&self.appender);
        self.generation.fetch_add(1, Release);
        self.restrictions.set(Cause::Unwritten, false);
        appender.take().inspect(|appender| appender.close())
    }

    /// Unlocks the AOF at shutdown, after its last write, so that a successor need not wait until
    /// this process has freed its memory. A running rewrite keeps the lock until the exit.
    pub fn unlock(&self) {
        let rewrites = lock(&self.rewrites);
        if rewrites.report().since_ms.is_none() {
            lock(&self.locked).clear();
        }
    }

    fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    /// Rejects or allows client writes, depending on whether the AOF is currently failing.
    fn update_restriction(&self) {
        let appender = lock(&self.appender);
        let failure = appender.as_ref().and_then(|appender| appender.failure());
        if let Some(failure) = &failure {
            lock(&self.failure).clone_from(failure);
        }
        self.restrictions.set(Cause::Unwritten, failure.is_some());
    }
}

/// Starts and installs the AOF appender, which writes the replication log to `output`. Fails if
/// the AOF was closed since `generation`, its change counter, was read. All stripes must be
/// locked.
fn open_append_only(
    cx: &impl Context,
    output: IncrementWriter,
    generation: u64,
) -> Result<Arc<Appender>, PersistenceError> {
    let shared = Arc::clone(&cx.persistence().shared);
    let file = &cx.persistence().shared.append_only;
    let mut current = lock(&file.appender);
    if file.generation() != generation {
        return Err(PersistenceError::Cancelled);
    }
    let workers = (0..cx.workers()).map(|to| cx.waker_of(to).clone()).collect();
    let log = Arc::clone(&shared.history.log);
    let notify = move || shared.append_only.update_restriction();
    let checkpoints = Arc::clone(file.checkpoints.get().expect("it is set at startup"));
    let appender = Appender::start(log, checkpoints, output, workers, Box::new(notify))?;
    *current = Some(Arc::clone(&appender));
    file.generation.fetch_add(1, Release);
    drop(current);
    configure_appender(cx);
    Ok(appender)
}
