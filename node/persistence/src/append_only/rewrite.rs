//! Rewrites the AOF: a snapshot becomes the new base, and the log continues from the snapshot point
//! in a new incremental file. The manifest lists the old files until the new base is complete.
//!
//! With `aof-use-rdb-preamble no`, the snapshot goes to a temporary file, which a background thread
//! converts into a base of commands.
//!
//! An RDB file that a replica has received in a full sync is used as the base unchanged
//! ([`begin_with`]).

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_config::disk::rename;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_net::clock::monotonic_us;
use ringfort_replication::append_only::rewrites::{GrowthLimit, RewriteOutcome, RewriteReason};
use ringfort_replication::append_only::{Manifest, ManifestEntry};
use ringfort_replication::log::Reader;
use ringfort_replication::snapshot::Owner;
use ringfort_resp::encode::write_command;
use ringfort_resp::log_text;
use ringfort_server::conditions::{until, wake_all};
use ringfort_server::tasks::{blocking, blocking_io, on_worker};
use ringfort_server::{Handle, lock};

use crate::append_only::directory::Temporary;
use crate::append_only::output::{self, IncrementWriter};
use crate::append_only::{AofDirectory, Appender, checksum, open_append_only};
use crate::load::is_data_partial;
use crate::snapshot::{self, AtSnapshotPoint};
use crate::{Context, PersistenceError};

/// Starts a background AOF rewrite. Returns false if another snapshot or a load is in progress.
pub fn start_rewrite(cx: &mut impl Context) -> bool {
    if is_data_partial(cx) || !snapshot::try_reserve(cx, Owner::Task) {
        return false;
    }
    let handle = cx.task_handle();
    let rewrite = Rewrite::begin(cx);
    cx.spawn(async move {
        // A failure is logged and shown in INFO.
        let _ = rewrite.run(&handle).await;
    });
    true
}

/// Starts an AOF rewrite if one was scheduled, the AOF has grown enough, an fsync has failed,
/// the AOF lacks a replica's own writes, or it is enabled but not yet started. Does nothing during
/// the backoff after a failed rewrite.
pub fn rewrite_if_due(cx: &mut impl Context) {
    let file = &cx.persistence().shared.append_only;
    let persistence = &cx.config().persistence;
    let appender = file.appender();
    let may_repair = lock(&file.rewrites).may_repair(cx.now().mono_ms());
    let is_unusable = match &appender {
        Some(appender) => may_repair && appender.needs_rewrite(),
        None => persistence.appendonly,
    };
    if !persistence.appendonly || !cx.history().has_local_writes() {
        lock(&file.rewrites).forget_local_writes();
    } else if cx.history().take_new_local_write() {
        lock(&file.rewrites).handle_local_write(cx.now().mono_ms());
        if !file.has_warned_of_local_writes.swap(true, Relaxed) {
            warn_of_local_writes();
        }
    }
    let bytes = appender.map_or(0, |appender| appender.bytes());
    let limit = GrowthLimit {
        bytes_min: persistence.auto_aof_rewrite_min_size_bytes as u64,
        percent: persistence.auto_aof_rewrite_percentage.into(),
    };
    let due = lock(&file.rewrites).due(is_unusable, bytes, limit, cx.now().mono_ms());
    let Some(reason) = due else { return };
    if !start_rewrite(cx) {
        return;
    }
    match reason {
        RewriteReason::Growth { percent } => {
            ringfort_server::notice!("The AOF has grown by {percent}%, which triggers a rewrite");
        }
        RewriteReason::LocalWrites => {
            ringfort_server::notice!("Rewriting the AOF, to store this replica's own writes");
        }
        RewriteReason::Needed => {}
    }
}

/// An operator would expect the AOF to treat these writes like all others.
fn warn_of_local_writes() {
    ringfort_server::warning!(
        "A client has written to this replica. Only a rewrite stores such writes in the AOF. With \
         appendfsync always, each waits for one. Otherwise a crash before it loses them, and with \
         auto-aof-rewrite-percentage 0 you must run BGREWRITEAOF yourself. Send writes that must be \
         durable to the primary"
    );
}

/// Waits until the AOF has the writes that clients have made on this replica so far, or no longer
/// needs them. Returns false if the rewrite has failed.
pub async fn wait_for_local_writes<C: Context>(cx: &Handle<C>) -> bool {
    let number = lock(&cx.borrow().persistence().shared.append_only.rewrites).await_next();
    let outcome = move |cx: &C| {
        let is_needed = cx.config().persistence.appendonly && cx.history().has_local_writes();
        let rewrites = lock(&cx.persistence().shared.append_only.rewrites);
        rewrites.is_written(number).or((!is_needed).then_some(true))
    };
    on_worker(cx, 0, rewrite_if_due).await;
    until(cx, move |cx| outcome(cx).is_some()).await;
    outcome(&cx.borrow()) == Some(true)
}

/// Restarts the AOF with the just-loaded RDB file of a full sync as its base. Call this on the
/// worker with the link to the primary, while holding the exclusive right to take a snapshot,
/// before the stream resumes. Returns false if the file was not used; an enabled AOF then gets a
/// rewrite.
pub async fn begin_with(cx: &Handle<impl Context>, received: &Path) -> bool {
    let config = Arc::clone(cx.borrow().config());
    if !config.persistence.appendonly || !config.persistence.aof_use_rdb_preamble {
        return false;
    }
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    let mut rewrite = Rewrite::new(&*cx.borrow());
    match rewrite.write(cx, Some(received)).await {
        Ok(bytes) => {
            let mut rewrites = lock(&shared.append_only.rewrites);
            rewrites.schedule(false);
            rewrites.handle_base(bytes);
            if let Some(appender) = rewrite.appender {
                appender.note_base();
            }
            ringfort_server::notice!("The RDB file of the full sync is now the AOF's base");
            true
        }
        Err(error) => {
            shared.append_only.close();
            ringfort_server::warning!(
                "Cannot use the RDB file from the primary as the AOF base: {error}"
            );
            false
        }
    }
}

/// One AOF rewrite. Its creator must hold the exclusive right to take a snapshot.
pub(super) struct Rewrite {
    directory: AofDirectory,
    /// Whether later writes are appended to an incremental AOF file after the rewritten base.
    is_logged: bool,
    /// The appender that writes the AOF during this rewrite. The rewrite that starts an AOF has one
    /// only from its snapshot point on.
    appender: Option<Arc<Appender>>,
    is_first: bool,
    /// The value of the counter of AOF appender changes when the rewrite began. If it has changed
    /// by the snapshot point, the AOF was closed meanwhile, and a first rewrite is cancelled.
    generation: u64,
    /// Whether the log has moved on to the new incremental file.
    has_snapshot_point: bool,
}

impl Rewrite {
    pub(super) fn begin(cx: &impl Context) -> Rewrite {
        let rewrite = Rewrite::new(cx);
        let rewrites = &cx.persistence().shared.append_only.rewrites;
        lock(rewrites).handle_started(cx.now().mono_ms());
        rewrite
    }

    fn new(cx: &impl Context) -> Rewrite {
        let file = &cx.persistence().shared.append_only;
        let generation = file.generation();
        let appender = file.appender();
        Rewrite {
            directory: AofDirectory::of(cx),
            is_logged: appender.is_some() || cx.config().persistence.appendonly,
            is_first: appender.is_none(),
            appender,
            generation,
            has_snapshot_point: false,
        }
    }

    /// Runs the AOF rewrite, records its outcome, and releases the exclusive right to take a
    /// snapshot.
    pub(super) async fn run(mut self, cx: &Handle<impl Context>) -> Result<(), PersistenceError> {
        ringfort_server::notice!("AOF rewrite started");
        let result = self.write(cx, None).await;
        let shared = Arc::clone(&cx.borrow().persistence().shared);
        let file = &shared.append_only;
        if result.is_err() && self.is_first {
            // The new incremental file is useless without a base.
            file.close();
        }
        let was_preempted = lock(&shared.snapshot).schedule.was_preempted();
        // Another worker could otherwise see the new base while the rewrite still counts as
        // running. So the lock is taken before the base is announced.
        let mut rewrites = lock(&file.rewrites);
        let outcome = match &result {
            Ok(bytes) => {
                if let Some(appender) = self.appender {
                    appender.note_base();
                }
                ringfort_server::notice!("{}", log_text::AOF_REWRITE_FINISHED);
                RewriteOutcome::Written { bytes: *bytes }
            }
            Err(_) if was_preempted => {
                ringfort_server::notice!("AOF rewrite was cancelled");
                RewriteOutcome::Cancelled
            }
            Err(error) => {
                ringfort_server::warning!("AOF rewrite failed: {error}");
                RewriteOutcome::Failed { has_snapshot_point: self.has_snapshot_point }
            }
        };
        rewrites.handle_ended(outcome, monotonic_us() / 1000);
        drop(rewrites);
        wake_all(&mut *cx.borrow_mut());
        snapshot::release(cx);
        result.map(drop)
    }

    /// Writes the new files and manifest of an AOF rewrite, and returns the AOF's total size in
    /// bytes. `received` is an existing RDB file to use as the base instead of a new snapshot.
    /// Leftovers are deleted after a failure.
    async fn write(
        &mut self,
        cx: &Handle<impl Context>,
        received: Option<&Path>,
    ) -> Result<u64, PersistenceError> {
        let result = self.write_files(cx, received).await;
        if result.is_err() {
            let directory = self.directory.clone();
            let _ = blocking(cx, move || directory.close_journal()).await;
        }
        result
    }

    async fn write_files<C: Context>(
        &mut self,
        cx: &Handle<C>,
        received: Option<&Path>,
    ) -> Result<u64, PersistenceError> {
        let config = Arc::clone(cx.borrow().config());
        let is_rdb = config.persistence.aof_use_rdb_preamble;
        let directory = self.directory.clone();
        let is_logged = self.is_logged;
        let appender = self.appender.clone();
        let begun =
            blocking_io(cx, move || begin(&directory, is_rdb, is_logged, appender.as_deref()));
        let RewriteFiles { mut manifest, base, increment } = begun.await?;
        let (first, file) = increment.unzip();
        let directory = self.directory.clone();
        let at_snapshot_point = |cx: &C, reader, database| {
            file.map_or(Ok(()), |file| self.resume_appending(cx, reader, database, file))
        };
        let path = directory.path(&base.name);
        match received {
            Some(received) => take_received(cx, received.to_owned(), path, at_snapshot_point).await,
            None if is_rdb => snapshot::write_base(cx, path, is_logged, at_snapshot_point).await,
            None => write_commands(cx, &directory, &base, is_logged, at_snapshot_point).await,
        }?;
        let appender = if self.has_snapshot_point { self.appender.clone() } else { None };
        let keeps_history = config.persistence.aof_disable_auto_gc;
        let finish = move || {
            let file = File::open(directory.path(&base.name))?;
            let base_bytes = file.metadata()?.len();
            let base_checksum = match is_rdb {
                true => checksum::of_rdb(&file, base_bytes)?,
                false => checksum::extend(0, &file, 0..base_bytes)?,
            };
            directory.mark_known(&base);
            let unknown = directory.preserve_unknown(&manifest)?;
            manifest.replace(base, first.map_or(u64::MAX, |first| first.sequence));
            manifest.history.retain(|entry| unknown.iter().all(|kept| kept.name != entry.name));
            // If the flush fails, the appender rejects writes. The new base is still better than
            // the old files.
            if let Some(appender) = &appender {
                let _ = appender.flush();
            }
            directory.write(&manifest)?;
            if let Some(appender) = appender {
                appender.rebase(base_bytes, base_checksum);
            }
            directory.close_journal();
            directory.unlock_others();
            let bytes = directory.bytes(manifest.files());
            if !keeps_history {
                directory.delete_history(&mut manifest);
            }
            Ok(bytes)
        };
        Ok(blocking_io(cx, finish).await?)
    }

    /// Makes `file` the incremental AOF file for the writes after a rewrite's snapshot point.
    /// Called at that point, with a log `reader` positioned there and, on a replica, the `database`
    /// that its stream has selected.
    fn resume_appending(
        &mut self,
        cx: &impl Context,
        reader: Option<Reader>,
        database: Option<u32>,
        file: File,
    ) -> Result<(), PersistenceError> {
        let reader = reader.ok_or(PersistenceError::LogEnded)?;
        let mut output = IncrementWriter::new(file, 0, reader);
        // Neither a base of commands nor the RDB of a Redis primary names the dialect. After a base
        // of commands, even the default is named, or the files would look like another server's.
        let dialect = cx.history().dialect();
        if dialect != Dialect::default() || !cx.config().persistence.aof_use_rdb_preamble {
            output.add(dialect.annotation());
        }
        let filter_defaults = cx.history().filter_defaults();
        if !filter_defaults.is_standard() {
            output.add(filter_defaults.annotation());
        }
        // A primary's log emits SELECT by itself. A replica's stream continues in its current
        // database.
        if let Some(database @ 1..) = database {
            let database = database.to_string();
            let mut select = Vec::new();
            write_command(&mut select, [b"SELECT", database.as_bytes()].into_iter());
            output.add(select);
        }
        self.has_snapshot_point = true;
        match &self.appender {
            Some(appender) => appender.switch_increment(output),
            None => self.appender = Some(open_append_only(cx, output, self.generation)?),
        }
        Ok(())
    }
}

/// Renames `received`, the RDB file of a full sync, to the AOF base file `base`. Then calls
/// `at_snapshot_point` with the end of the replication log, which is the file's snapshot point
/// because the stream has not resumed yet.
async fn take_received<C: Context>(
    cx: &Handle<C>,
    received: PathBuf,
    base: PathBuf,
    at_snapshot_point: impl AtSnapshotPoint<C>,
) -> Result<(), PersistenceError> {
    blocking_io(cx, move || rename(&received, &base)).await?;
    let cx = cx.borrow();
    let log = &cx.history().log;
    at_snapshot_point(&*cx, log.reader_at(log.end()), Some(cx.stream().database as u32))
}

/// Writes an AOF base in command format by converting a temporary RDB snapshot, so that clients are
/// delayed no more than by any other snapshot. `is_logged` says whether later writes are appended
/// after it.
async fn write_commands<C: Context>(
    cx: &Handle<C>,
    directory: &AofDirectory,
    base: &ManifestEntry,
    is_logged: bool,
    at_snapshot_point: impl AtSnapshotPoint<C>,
) -> Result<(), PersistenceError> {
    let snapshot = Temporary::new();
    let is_stamped = cx.borrow().config().persistence.aof_timestamp_enabled;
    let now_s = is_stamped.then(|| cx.borrow().now().wall_ms / 1000);
    snapshot::write_base(cx, snapshot.path().to_owned(), is_logged, at_snapshot_point).await?;
    let builder = cx.borrow().keyspace().builder();
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    let directory = directory.clone();
    let base = base.clone();
    let write = move || {
        let is_unwanted = || lock(&shared.snapshot).schedule.is_cancelled();
        directory.write_commands(&base, &snapshot, builder, now_s, is_unwanted)
    };
    Ok(blocking_io(cx, write).await?)
}

struct RewriteFiles {
    /// The AOF manifest during a rewrite: with the new incremental file, but without the new base.
    manifest: Manifest,
    base: ManifestEntry,
    /// The new incremental file of an AOF rewrite. `None` if no writes are appended after the base.
    increment: Option<(ManifestEntry, File)>,
}

/// Names the new files of an AOF rewrite, with the base in RDB format if `is_rdb`. Creates the
/// incremental file if `is_logged`, that is, if later writes are appended. `appender` is `None` for
/// the rewrite that starts an AOF.
fn begin(
    directory: &AofDirectory,
    is_rdb: bool,
    is_logged: bool,
    appender: Option<&Appender>,
) -> std::io::Result<RewriteFiles> {
    directory.make()?;
    directory.close_journal();
    let mut manifest = directory.read().map_err(std::io::Error::other)?;
    directory.skip_taken_names(&mut manifest);
    // The increment's first write may come at any time, so the manifest on disk must list it from
    // now on. The exception is a manifest whose files hold other data: before a first rewrite, or
    // after `CONFIG SET dir`.
    let continues_manifest = appender.is_some()
        && manifest.increments.last().is_some_and(|last| directory.is_known(last));
    let base = manifest.next_base(&directory.layout.file, is_rdb);
    let increment = is_logged.then(|| manifest.add_increment(&directory.layout.file));
    // A failed rewrite deletes the files in its journal. A running appender stays in the new
    // increment even then, so the journal names that file only if there is no appender yet.
    let journaled_increment = if appender.is_none() { increment.as_ref() } else { None };
    directory.open_journal(&base, journaled_increment)?;
    let Some(increment) = increment else {
        return Ok(RewriteFiles { manifest, base, increment: None });
    };
    let file = directory.create(&increment)?;
    let room_bytes = output::affordable_room(&file).max(appender.map_or(0, Appender::room_bytes));
    output::reserve(&file, 0, room_bytes)?;
    ringfort_server::notice!("Starting the new AOF file {} for the rewrite", increment.name);
    if continues_manifest {
        directory.write(&manifest)?;
    }
    Ok(RewriteFiles { manifest, base, increment: Some((increment, file)) })
}
